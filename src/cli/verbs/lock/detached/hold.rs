//! [`Hold`]: what the detached holder (see [`super::holder`]) does from the grant to the release.
//! It keeps the lock while the script's [`Work`] goes on, answers the script's later `lock`
//! commands over a socket, and stops the work if the lock is lost.
//!
//! It notices the end of the work some milliseconds late. So a new `lock -n` with `--fd` or
//! `--until-exit` on this host first sends it a query, which it answers only after releasing the
//! lock of ended work. `run -n` sends none, and may find the lock still busy.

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

/// A lock that has been granted, and under which the script is now working.
pub(super) struct Hold<'a> {
    options: &'a LockOptions,
    lock: AcquiredLock,
    work: Work,
    /// Says how much time the work has to stop after a loss.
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
            let wants_release = caller.query == Query::Unlock && caller.is_trusted();
            if wants_release || self.work.has_ended() {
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

    /// Tells a caller how the lock is held, if it may know that.
    fn answer(&self, caller: Caller) {
        if !caller.is_trusted() {
            return caller.answer(&Answer::Denied);
        }
        let acquire = &self.options.acquire;
        caller.answer(&Answer::Held(EarlierHold { request: acquire.typed(), line: json::held(&self.lock, acquire) }));
    }

    /// Tells the script of the loss, and by default ends it: SIGTERM first, then SIGKILL until
    /// nothing is left. The connection is kept meanwhile, so that a revoked lock stays ours for as
    /// long as the daemon allows (`stop_time`). If the connection has broken, only the lock delay
    /// keeps others out.
    async fn after_loss(mut self, lost: &LostError) {
        let on_lost = self.options.on_lost.unwrap_or(OnLost::Kill);
        let consequence = match on_lost {
            OnLost::Kill => "ending the script",
            OnLost::Signal(_) => "sending the script a signal",
            OnLost::Warn => "the script keeps running",
        };
        let time = self.clock.after(lost);
        output::message(&escaped(&format!(
            "{}; {consequence}; server: {}",
            describe_loss(lost),
            self.lock.client.server()
        )));
        match on_lost {
            OnLost::Kill => {}
            OnLost::Signal(signal) => {
                self.work.notify(signal);
                return self.let_work_stop_by_itself(lost).await;
            }
            OnLost::Warn => return self.let_work_stop_by_itself(lost).await,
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
        // Whoever reads our stderr to its end must not have to wait that long too.
        stderr::close();
        kill_until_gone(&mut self.work).await;
        more_time.end().await;
        self.lock.release_stopped(async |_| {}).await;
    }

    /// Waits for the end of work that we must not kill, but only as long as the daemon may still
    /// keep the lock for us. The work may outlast that, so the caller then merely drops the lock.
    /// `release_stopped` would also end the lock delay that follows a broken connection.
    async fn let_work_stop_by_itself(&mut self, lost: &LostError) {
        let has_former = self.options.acquire.names.all_former().next().is_some();
        let _ = timeout(time_to_stop(&self.lock, has_former, lost), until_stopped(&mut self.work)).await;
    }
}

/// Sends SIGKILL again and again, until nothing of the work is left.
async fn kill_until_gone(work: &mut Work) {
    loop {
        let began = Instant::now();
        work.signal(Signal::SIGKILL);
        let pause = KILL_DUTY_CYCLE.after(began.elapsed());
        // A process has ended only when the kernel says so, however often it was killed.
        if work.has_ended() {
            return;
        }
        sleep(pause).await;
    }
}

async fn until_stopped(work: &mut Work) {
    while !work.has_ended() {
        sleep(STOP_CHECK_INTERVAL).await;
    }
}
