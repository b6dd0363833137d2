//! The *stop time*: how long `run`, `hold` and `lock` need to end their work once the lock is lost.
//! It is `--kill-after` plus [`STOP_MARGIN`], by default 5 s + 2 s. The client reports a loss that
//! much earlier than others can get the lock. A verb uses this file in four steps:
//!
//! 1. Before it connects, it tells the client its stop time ([`declare`]).
//! 2. While it holds the lock, a [`StopClock`] notices if this process is paused.
//! 3. After a loss, it signals the work. It sends SIGKILL after [`kill_after`], or sooner if the
//!    [`StopTime`] from that clock is over.
//! 4. If the work survives even that, [`MoreTime`] tells the daemon that it is still stopping.
//!    Only a replaced holder gains time by that, so `hold`, which is never replaced, skips it.
//!
//! Pauses matter because a revocation says only "stop within 10 s". If this process was paused from
//! second 100 to 108 and then reads that, the message may have been sent at second 100. So the time
//! ends at second 110, not 118, and the work is killed a margin before that: at once.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::acquire::AcquiredLock;
use crate::base::omit::is_omitted;
use crate::base::spawn;
use crate::base::sync::locked;
use crate::cli::options::STOP_MARGIN;
use distrilock_client::{BootTime, Builder, Held, LostError};

/// When the daemon stops, the host may be shutting down. The service manager then sends SIGTERM to
/// every process. `run` waits up to this long for that, so that its job does not get a second
/// SIGTERM (`Awaited::Shutdown` in `run::phase`). The time is taken from the margin.
pub(crate) const SHUTDOWN_WAIT: Duration = Duration::from_millis(500);

/// How often a holder notes that it is running.
const AWAKE_INTERVAL: Duration = Duration::from_millis(500);

/// A longer time between two such notes means that the process was paused. A shorter pause fits
/// into the margin.
const PAUSE_MIN: Duration = Duration::from_secs(1);

/// How often the time that is left is polled after a loss: [`Held::stop_by`] can become earlier.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(crate) const KILL_AFTER: Duration = Duration::from_secs(5);

/// When the daemon first hears that killed work has not ended. It fits into the margin.
const STILL_STOPPING_AFTER: Duration = Duration::from_millis(100);

/// How often it hears that from then on.
const STILL_STOPPING_INTERVAL: Duration = Duration::from_millis(500);

/// Tells the client the stop time. A `given` `--kill-after` has to fit the daemon's times; the
/// default is made to fit them.
pub(crate) fn declare(builder: Builder, given: Option<Duration>) -> Builder {
    match given {
        Some(time) => builder.stop_within(time.saturating_add(STOP_MARGIN)),
        None => builder.stop_within_between(STOP_MARGIN, longest(None)),
    }
}

/// The time from the first signal to SIGKILL. `stop_within` is what the client has agreed on with
/// the daemon, if there is a lock.
pub(crate) fn kill_after(given: Option<Duration>, stop_within: Option<Duration>) -> Duration {
    match (given, stop_within) {
        (Some(given), _) => given,
        (None, Some(stop_within)) => stop_within.saturating_sub(STOP_MARGIN),
        (None, None) => KILL_AFTER,
    }
}

/// The longest time that it takes on any host with the same option, whatever its daemon's times.
pub(crate) fn longest(given: Option<Duration>) -> Duration {
    given.unwrap_or(KILL_AFTER).saturating_add(STOP_MARGIN)
}

/// Tells the daemon again and again that the work is still stopping. A replaced holder then keeps
/// its locks beyond its stop time, for processes that SIGKILL does not end. A daemon of release 0.5
/// or earlier ignores that.
pub(crate) struct MoreTime(JoinHandle<()>);

impl MoreTime {
    pub(crate) fn ask_for(lock: &AcquiredLock) -> Self {
        let client = lock.client.clone();
        Self(spawn::task(async move {
            // Nearly every job is gone by then, and the daemon hears nothing of this.
            sleep(STILL_STOPPING_AFTER).await;
            while client.still_stopping().await.is_ok() {
                sleep(STILL_STOPPING_INTERVAL).await;
            }
        }))
    }

    /// Stops asking. Call this before the release: the task has a clone of the client, and the
    /// release of a lost lock may go out only when the last client is gone.
    pub(crate) async fn end(self) {
        self.0.abort();
        let _ = self.0.await;
    }
}

/// Says when work has to be killed after a loss. A revocation does not say when it was sent: one
/// that this process reads right after a pause (`docker pause`, SIGSTOP, a suspended host) may be
/// as old as the pause.
pub(crate) struct StopClock(Arc<Mutex<Awake>>);

impl StopClock {
    /// Begins to watch for pauses, until the clock is dropped.
    pub(crate) fn start() -> Self {
        let awake = Arc::new(Mutex::new(Awake { last: BootTime::now(), pause: None }));
        let watched = Arc::downgrade(&awake);
        spawn::task(async move {
            while let Some(awake) = watched.upgrade() {
                locked(&awake).note(BootTime::now());
                // The task must not keep the clock alive.
                drop(awake);
                sleep(AWAKE_INTERVAL).await;
            }
        });
        Self(awake)
    }

    /// The time to stop after a loss that was noticed just now.
    pub(crate) fn after(&self, lost: &LostError) -> StopTime {
        let began = locked(&self.0).note(BootTime::now());
        let revoked_until = match lost {
            LostError::Revoked { after, .. } | LostError::Replaced { after, .. } => Some(began + *after),
            _ => None,
        };
        let margin = if lost.is_stop() { STOP_MARGIN - SHUTDOWN_WAIT } else { STOP_MARGIN };
        StopTime { revoked_until, margin }
    }
}

#[derive(Clone, Copy)]
pub(crate) struct StopTime {
    /// When the time ends that a revocation has left us.
    revoked_until: Option<BootTime>,
    /// How long before the end the work is killed, since SIGKILL takes time too.
    margin: Duration,
}

impl StopTime {
    /// How long the work may go on before it has to be killed.
    pub(crate) fn left(self, held: &Held) -> Duration {
        // Only for tests: shows that tests/campaign notices a job that goes on after it was frozen.
        if is_omitted("thaw") {
            return Duration::MAX;
        }
        self.left_before(held.stop_by())
    }

    /// The time until the client's `deadline` or the end of a revocation, whichever comes first,
    /// less the margin.
    fn left_before(self, deadline: Option<BootTime>) -> Duration {
        let stop_by = deadline.into_iter().chain(self.revoked_until).min();
        // Without a deadline, nothing proves that the lock is still ours.
        let Some(stop_by) = stop_by else { return Duration::ZERO };
        stop_by.saturating_since(BootTime::now()).saturating_sub(self.margin)
    }

    pub(crate) async fn over(self, held: &Held) {
        loop {
            let left = self.left(held);
            if left.is_zero() {
                return;
            }
            sleep(left.min(POLL_INTERVAL)).await;
        }
    }
}

/// Detects pauses of this process as gaps between the calls of [`Awake::note`].
struct Awake {
    last: BootTime,
    pause: Option<Pause>,
}

/// A time in which this process did not run.
#[derive(Clone, Copy)]
struct Pause {
    began: BootTime,
    ended: BootTime,
}

impl Awake {
    /// Notes that the process is running. Returns since when a message that it reads now may have
    /// waited.
    fn note(&mut self, now: BootTime) -> BootTime {
        let last = std::mem::replace(&mut self.last, now);
        if now.saturating_since(last) > PAUSE_MIN {
            // A pause right after another one continues it: we may have read nothing in between.
            self.pause = Some(Pause { began: self.unread_since(last), ended: now });
        }
        self.unread_since(now)
    }

    /// The earliest time at which a message may have arrived that is read at `read_at`: the start
    /// of a pause that has just ended, and otherwise `read_at` itself.
    fn unread_since(&self, read_at: BootTime) -> BootTime {
        match self.pause {
            Some(pause) if read_at.saturating_since(pause.ended) <= PAUSE_MIN => pause.began,
            _ => read_at,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A revocation may have been sent long before it was read, and a deadline may come before its
    /// time is over.
    #[test]
    fn the_earlier_of_two_ends_counts() {
        let soon = Some(BootTime::now() + Duration::from_secs(100));
        let late = Some(BootTime::now() + Duration::from_secs(1000));
        for (revoked_until, deadline) in [(soon, late), (late, soon)] {
            let left = StopTime { revoked_until, margin: Duration::ZERO }.left_before(deadline);
            assert!(left <= Duration::from_secs(100), "{left:?}");
        }
    }

    /// What is read right after a pause counts from its beginning, whether or not the pause was
    /// noted first; at other times it counts from when it is read.
    #[test]
    fn news_after_a_pause_is_as_old_as_the_pause() {
        let start = BootTime::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut awake = Awake { last: start, pause: None };
        for (now, since) in [(500, 500), (1000, 1000), (9000, 1000), (9001, 1000), (9900, 1000), (10_400, 10_400)] {
            assert_eq!(awake.note(at(now)), at(since), "{now}");
        }
    }

    /// The process runs for an instant between two pauses, and may have read nothing in it.
    #[test]
    fn two_pauses_in_a_row_are_one() {
        let start = BootTime::now();
        let mut awake = Awake { last: start, pause: None };
        awake.note(start + Duration::from_secs(5));
        assert_eq!(awake.note(start + Duration::from_secs(10)), start);
    }

    /// SIGKILL takes time too, and without any deadline the lock may be another's already.
    #[test]
    fn the_work_is_killed_before_its_time_is_over() {
        let time = StopTime { revoked_until: None, margin: Duration::from_secs(1000) };
        assert_eq!(time.left_before(Some(BootTime::now() + time.margin)), Duration::ZERO);
        assert_eq!(time.left_before(None), Duration::ZERO);
    }
}
