//! [`LauncherLink`]: the guard's end of its connection to the launcher. Through it the guard
//! receives the signals that the launcher passes on, notices the launcher's death, and sends its
//! report at the end. The parent module has a diagram of these processes.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::RawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::pin::pin;

use nix::errno::Errno;
use nix::libc::O_NONBLOCK;
use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, getpgid, getppid};
use tokio::io::unix::AsyncFd;
use tokio::task::yield_now;

use super::job::UserJob;
use super::process_tree::is_request_of_outer_guard;
use super::report::{GuardAfterwards, Report};
use super::signal_forwarding::{CATCH_UP, EchoTime, Source};
use crate::cli::process::children::Ending;
use crate::cli::process::exec::take_inherited;
use crate::cli::process::signals::{SignalReader, receive};
use distrilock_client::readiness::watched;

/// The signal that the kernel sends when the launcher has died. It is the same signal as
/// [`CATCH_UP`], so only [`LauncherLink::launcher_died`] shows whether the launcher is dead.
pub(super) const LAUNCHER_DIED: Signal = Signal::SIGURG;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ArrivedSignal {
    pub(super) signal: Signal,
    pub(super) source: Source,
    /// How long to wait for the same signal from the other source.
    pub(super) echo_time: EchoTime,
}

impl ArrivedSignal {
    /// Whether this answers [`LauncherLink::catch_up`].
    pub(super) fn is_caught_up(self) -> bool {
        self.signal == CATCH_UP && self.source == Source::Launcher
    }
}

pub(super) struct LauncherLink {
    signals: AsyncFd<SignalReader>,
    /// The signals that the launcher passes on.
    passed_on: AsyncFd<File>,
    passed_on_ended: Cell<bool>,
    /// Signals that were read before anybody could attend to them.
    put_back: RefCell<VecDeque<ArrivedSignal>>,
    user_job: UserJob,
    /// Where the launcher waits for the report, until it has it.
    reports: Option<File>,
}

impl LauncherLink {
    /// Sets the link up. `launcher` is the process that has to be our parent, and the others are
    /// inherited ends of its pipes.
    ///
    /// # Errors
    /// If a system call fails, or if the launcher is already dead.
    pub(super) fn open(launcher: Pid, report_writer: RawFd, signal_reader: RawFd) -> io::Result<Self> {
        // Our process group is in the background. There SIGTTIN would stop us if we read from the
        // terminal, and SIGTTOU when we give the terminal away (tcsetpgrp(3)).
        let signals = SignalReader::block(&[Signal::SIGCHLD, Signal::SIGTTIN, Signal::SIGTTOU, LAUNCHER_DIED])?;
        set_pdeathsig(LAUNCHER_DIED)?;
        // A launcher that died before that call causes no signal.
        if getppid() != launcher {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        let reports = take_inherited(report_writer, File::options().write(true))?;
        let passed_on = take_inherited(signal_reader, File::options().read(true).custom_flags(O_NONBLOCK))?;
        let user_job = UserJob { launcher, group: getpgid(Some(launcher)).unwrap_or(launcher) };
        Ok(Self {
            signals: watched(signals)?,
            passed_on: watched(passed_on)?,
            passed_on_ended: Cell::new(false),
            put_back: RefCell::default(),
            user_job,
            reports: Some(reports),
        })
    }

    pub(super) fn user_job(&self) -> UserJob {
        self.user_job
    }

    /// Waits for the next signal.
    ///
    /// # Cancel safety
    /// No signal is taken unless it is returned.
    pub(super) async fn next_signal(&self) -> io::Result<ArrivedSignal> {
        if let Some(signal) = self.put_back.borrow_mut().pop_front() {
            return Ok(signal);
        }
        loop {
            tokio::select! {
                biased;
                received = receive(&self.signals) => {
                    let received = received?;
                    // This only wakes us. The same signal is in the pipe, behind earlier ones.
                    if received.signal == Signal::SIGCONT && received.sender == self.user_job.launcher {
                        continue;
                    }
                    let source = if is_request_of_outer_guard(received) { Source::OuterGuard } else { Source::Elsewhere };
                    return Ok(ArrivedSignal { signal: received.signal, source, echo_time: EchoTime::from_signal(received) });
                }
                ready = self.passed_on.readable(), if !self.passed_on_ended.get() => {
                    match self.read_passed_on()? {
                        Some(arrived) => return Ok(arrived),
                        None => ready?.clear_ready(),
                    }
                }
            }
        }
    }

    /// Takes the next signal from the launcher's pipe, if there is one.
    fn read_passed_on(&self) -> io::Result<Option<ArrivedSignal>> {
        let mut byte = [0];
        match self.passed_on.get_ref().read(&mut byte) {
            // The launcher has ended; LAUNCHER_DIED reports it.
            Ok(0) => {
                self.passed_on_ended.set(true);
                Ok(None)
            }
            Ok(_) => {
                let (signal, echo_time) = EchoTime::from_byte(byte[0]).ok_or(Errno::EINVAL)?;
                Ok(Some(ArrivedSignal { signal, source: Source::Launcher, echo_time }))
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns one of `wanted` if it has been sent to the launcher or to us, and is still unread.
    /// This takes a round trip to the launcher, unless that is dead or `give_up` ends first. All
    /// signals are left for [`Self::next_signal`].
    pub(super) async fn find_unread(
        &self,
        wanted: &[Signal],
        give_up: impl Future<Output = ()>,
    ) -> io::Result<Option<Signal>> {
        // An answer that is there already is to an earlier question, and proves nothing.
        let mut unread = Vec::from(self.put_back.take());
        while let Some(arrived) = self.read_passed_on()? {
            unread.push(arrived);
        }
        let mut found = unread.iter().map(|arrived| arrived.signal).find(|signal| wanted.contains(signal));
        self.catch_up();
        let mut give_up = pin!(give_up);
        while found.is_none() && !self.launcher_died() {
            let arrived = tokio::select! {
                biased;
                () = &mut give_up => break,
                arrived = self.next_signal() => arrived?,
            };
            unread.push(arrived);
            if arrived.is_caught_up() {
                break;
            }
            if wanted.contains(&arrived.signal) {
                found = Some(arrived.signal);
            }
            // A flood of other signals must not keep the runtime's timers from running.
            yield_now().await;
        }
        self.put_back(unread);
        Ok(found)
    }

    /// Makes [`Self::next_signal`] return these first. The guard leaves the supervisor the signals
    /// that it has read just before CMD's start.
    pub(super) fn put_back(&self, signals: Vec<ArrivedSignal>) {
        self.put_back.borrow_mut().extend(signals);
    }

    /// Asks the launcher for the signals that it has had so far. A stopped one answers only when it
    /// is continued.
    pub(super) fn catch_up(&self) {
        if !self.launcher_died() {
            let _ = kill(self.user_job.launcher, CATCH_UP);
        }
    }

    /// Whether the launcher died before it had the report. Once it has the report, it may go.
    pub(super) fn launcher_died(&self) -> bool {
        self.reports.is_some() && getppid() != self.user_job.launcher
    }

    /// Stops the user's job, as SIGTSTP would have done without us.
    ///
    /// Unlike `catch_up` and `wake_launcher`, it does not check that the launcher lives. That
    /// matters only if its PID is reused before the guard reads `LAUNCHER_DIED` and gives up.
    pub(super) fn stop_launcher(&self) {
        let _ = kill(self.user_job.launcher, Signal::SIGTSTP);
    }

    /// Continues the launcher, and asks it for an answer that shows that it runs.
    pub(super) fn wake_launcher(&self) {
        if !self.launcher_died() {
            let _ = kill(self.user_job.launcher, Signal::SIGCONT);
        }
        self.catch_up();
    }

    /// Tells the launcher how to end. The launcher then ends, or under `elect` goes on to its next
    /// round, so everything else must be done before. Only the first report counts.
    pub(super) fn report(&mut self, ending: Ending, guard: GuardAfterwards) -> io::Result<()> {
        let Some(mut reports) = self.reports.take() else { return Ok(()) };
        // The launcher's end is expected from here on. Its signal could hide an outer guard's
        // `END_THE_REST`, since the kernel merges two of one kind. The call fails only for an
        // invalid signal (prctl(2)).
        let _ = set_pdeathsig(None);
        reports.write_all(&Report { ending, guard }.to_bytes())
    }
}
