//! [`Events`]: waits for all that can happen while `distrilock lock` holds its lock in the
//! foreground. It only reports; the loop in the function `super::hold` acts.

use std::io::{self, BufRead, Read};
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::sleep;

use super::end_signals::EndSignals;
use super::hold_end::HoldEnd;
use super::stuck_wait::StuckWait;
use crate::cli::lock::acquire::AcquiredLock;
use distrilock_client::LostError;

/// How much of an input line is kept: more than the longest command has.
const LINE_BYTES_MAX: u64 = 64;

/// Something that happens during a hold.
pub(super) enum Event {
    Lost(LostError),
    /// The lock is no longer needed: a signal has come, the [`HoldEnd`] is reached, or our input
    /// has ended.
    Over,
    /// The script waits for our end while we wait for its end; see [`StuckWait`].
    ScriptWaitsForUs,
    /// A line of our input, trimmed.
    Line(String),
}

/// The sources of events, apart from the lock itself.
pub(super) struct Events<'a> {
    signals: &'a EndSignals,
    hold_end: &'a mut HoldEnd,
    /// The lines of our input. `None` if it is not read.
    lines: Option<mpsc::Receiver<String>>,
    stuck_wait: StuckWait,
}

impl<'a> Events<'a> {
    pub(super) fn new(signals: &'a EndSignals, hold_end: &'a mut HoldEnd, stuck_wait: StuckWait) -> Self {
        Self { signals, hold_end, lines: None, stuck_wait }
    }

    /// From now on, the lines of stdin and its end are events too.
    pub(super) fn read_input(&mut self) -> io::Result<()> {
        let (sender, lines) = mpsc::channel(1);
        self.lines = Some(lines);
        send_input(sender)
    }

    /// Waits for the next event. A loss comes before all others.
    pub(super) async fn next(&mut self, lock: &AcquiredLock) -> Event {
        tokio::select! {
            biased;
            lost = lock.held.lost() => Event::Lost(lost),
            _ = self.signals.next() => Event::Over,
            () = self.hold_end.wait() => Event::Over,
            () = self.stuck_wait.happens(&lock.client) => Event::ScriptWaitsForUs,
            line = receive(&mut self.lines) => match line {
                Some(line) => Event::Line(line),
                None => Event::Over,
            },
        }
    }

    /// After a loss: waits for what would be [`Event::Over`], but no longer than `time`. Lines of
    /// input are discarded meanwhile.
    pub(super) async fn until_over_within(&mut self, time: Duration) {
        tokio::select! {
            () = sleep(time) => {}
            _ = self.signals.next() => {}
            () = self.hold_end.wait() => {}
            () = until_input_ends(&mut self.lines) => {}
        }
    }
}

/// The next line, or `None` at the end of the input. Waits for ever if the input is not read.
async fn receive(lines: &mut Option<mpsc::Receiver<String>>) -> Option<String> {
    match lines {
        Some(lines) => lines.recv().await,
        None => std::future::pending().await,
    }
}

async fn until_input_ends(lines: &mut Option<mpsc::Receiver<String>>) {
    while receive(lines).await.is_some() {}
}

/// Sends the lines of stdin. A thread reads them, since a read from a terminal cannot be cancelled.
/// A read error counts as the end of the input, and so ends the hold.
fn send_input(sender: mpsc::Sender<String>) -> io::Result<()> {
    let read = move || {
        let mut input = io::stdin().lock();
        while let Ok(Some(line)) = next_line(&mut input) {
            if sender.blocking_send(line).is_err() {
                return;
            }
        }
    };
    std::thread::Builder::new().spawn(read).map(drop)
}

/// Reads a line, and returns the beginning of one that is too long for any command: an endless line
/// takes no more memory. `None` means that the input has ended.
fn next_line(input: &mut impl BufRead) -> io::Result<Option<String>> {
    let mut line = Vec::new();
    if input.take(LINE_BYTES_MAX).read_until(b'\n', &mut line)? == 0 {
        return Ok(None);
    }
    if !line.ends_with(b"\n") {
        input.skip_until(b'\n')?;
    }
    Ok(Some(String::from_utf8_lossy(&line).trim().to_owned()))
}
