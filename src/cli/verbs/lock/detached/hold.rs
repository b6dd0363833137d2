//! [`Hold`]: what a detached holder does from the grant to the release.
//!
//! The lock is free some milliseconds after the end of the work. A line with `--fd` or
//! `--until-exit` and `-n` waits for that on the same host; `run -n` does not.

use std::time::Duration;

use nix::sys::signal::Signal;
use tokio::net::UnixListener;
use tokio::time::{Instant, sleep, timeout};

use super::super::json;
use super::super::outcome::time_to_stop;
use super::holder_socket::{Answer, Caller, EarlierHold, Query};
use super::work::Work;
use crate::base::duty_cycle::DutyCycle;
use crate::cli::error::describe_loss;
use crate::cli::lock::acquire::AcquiredLock;
use crate::cli::lock::stop_time::{self, MoreTime, StopClock};
use crate::cli::options::LockOptions;
use crate::cli::options::values::OnLost;
use crate::cli::text::output::{self, escaped};
use crate::cli::text::stderr;
use distrilock_client::LostError;

/// How often work that has been told to stop is checked.
const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The pause between two rounds of SIGKILL. A process that we may not kill may run for hours, and
/// each round searches /proc.
const KILL_DUTY_CYCLE: DutyCycle =
    DutyCycle { factor: 50, shortest: STOP_CHECK_INTERVAL, longest: Duration::from_secs(5) };

/// A lock that its script has been told of.
pub(super) struct Hold<'a> {
    options: &'a LockOptions,
    lock: AcquiredLock,
    work: Work,
    clock: StopClock,
}

impl<'a> Hold<'a> {
    pub(super) fn new(options: &'a LockOptions, lock: AcquiredLock, work: Work) -> Self {
        Self { options, lock, work, clock: StopClock::start() }
    }

    /// Holds the lock until the work has ended, the script releases it, or it is lost.
    pub(super) async fn until_over(mut self, listener: Option<UnixListener>) {
        // The loop ends with the caller, if any, that has to be answered after the release.
        let last_caller = loop {
            let caller = tokio::select! {
                biased;
                lost = self.lock.held.lost() => {
                    // A script that survives this must not be told that it has the lock. Nor may
                    // an unlock in its trap free the lock while the rest of its work is stopping.
                    drop(listener);
                    return self.after_loss(&lost).await;
                }
                () = self.work.until_ended(&self.lock.client) => break None,
                caller = Caller::next(listener.as_ref()) => caller,
            };
            let is_unlocked = caller.query == Query::Unlock && caller.is_trusted();
            if is_unlocked || self.work.has_ended() {
                break Some(caller);
            }
            self.answer(caller);
        };
        // Callers wait in the socket's queue meanwhile, and so continue only after the release.
        self.lock.release_stopped(async |_| {}).await;
        drop(listener);
        if let Some(caller) = last_caller {
            caller.answer(&Answer::Released);
        }
    }

    fn answer(&self, caller: Caller) {
        if !caller.is_trusted() {
            return caller.answer(&Answer::Denied);
        }
        let acquire = &self.options.acquire;
        caller.answer(&Answer::Held(EarlierHold { request: acquire.typed(), line: json::held(&self.lock, acquire) }));
    }

    /// Tells the script of the loss, and by default ends it: SIGTERM first, then SIGKILL until
    /// nothing is left. The connection stays open meanwhile, so that nobody else gets the lock
    /// before the work has stopped.
    async fn after_loss(mut self, lost: &LostError) {
        let on_lost = self.options.on_lost.unwrap_or(OnLost::Kill);
        let then = match on_lost {
            OnLost::Kill => "ending the script",
            OnLost::Signal(_) => "sending the script a signal",
            OnLost::Warn => "the script keeps running",
        };
        let time = self.clock.after(lost);
        output::message(&escaped(&format!("{}; {then}; server: {}", describe_loss(lost), self.lock.client.server())));
        // The script stops by itself or not at all. Wait only while the daemon may keep the lock.
        if on_lost != OnLost::Kill {
            if let OnLost::Signal(signal) = on_lost {
                self.work.notify(signal);
            }
            let has_former = self.options.acquire.names.all_former().next().is_some();
            let _ = timeout(time_to_stop(&self.lock, has_former, lost), until_stopped(&mut self.work)).await;
            return;
        }
        // If no time is left, skip SIGTERM: the clean-up that it starts would run beside the next
        // holder.
        if !time.left(&self.lock.held).is_zero() {
            self.work.signal(Signal::SIGTERM);
            // A stopped process handles SIGTERM only once it continues.
            self.work.signal(Signal::SIGCONT);
            let kill_after = stop_time::kill_after(self.options.kill_after, Some(self.lock.client.stop_within()));
            tokio::select! {
                () = until_stopped(&mut self.work) => {}
                () = sleep(kill_after) => {}
                () = time.over(&self.lock.held) => {}
            }
        }
        // The connection stays open until the work is gone, however long that takes.
        let more_time = MoreTime::ask_for(&self.lock);
        stderr::close();
        loop {
            let began = Instant::now();
            self.work.signal(Signal::SIGKILL);
            let pause = KILL_DUTY_CYCLE.after(began.elapsed());
            // A process has ended only when the kernel says so, however often it was killed.
            if self.work.has_ended() {
                break;
            }
            sleep(pause).await;
        }
        more_time.end().await;
        self.lock.release_stopped(async |_| {}).await;
    }
}

async fn until_stopped(work: &mut Work) {
    while !work.has_ended() {
        sleep(STOP_CHECK_INTERVAL).await;
    }
}
