//! What a client's handles and the task that drives its connection share: the session in a mutex,
//! and what wakes its users.
//!
//! A connection goes away in two steps. First its session *ends*, and its locks count as lost. The
//! session is *over* once the program has also released them, or has said bye. [`Shared::with`]
//! then closes the connection, which lets the daemon grant the locks to others.

use std::os::fd::{AsRawFd, OwnedFd};
use std::panic::AssertUnwindSafe;
use std::process::id;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use nix::sys::socket::{MsgFlags, Shutdown, recv, shutdown};
use tokio::sync::{Notify, oneshot};

use super::stops::StopNotice;
use crate::acquire::grant::{GrantGuard, Release};
use crate::acquire::wanted::AcquireRequest;
use crate::error::DisconnectedError;
use crate::link::Link;
use crate::session::{ClientSession, Effect, GrantResult};
use crate::time::boottime::BootTime;
use crate::time::timers::{TimerKey, Timers};
use crate::time::timing::Timing;

/// How much is read and discarded at the end of a connection: more than a few late replies.
const UNREAD_BYTES_MAX: usize = 16 * 1024;

/// One connection: its session, its link and its timers. [`Shared::with`] is the only way to reach
/// the session.
#[derive(Debug)]
pub(crate) struct Shared {
    session: Mutex<ClientSession>,
    /// `None` once the connection is closed. It is never locked together with the session.
    link: Mutex<Option<Link>>,
    /// Duplicates the link's descriptor. When the session has ended, whatever the cause, the
    /// program may still be stopping its work. The daemon must not see the connection end, and
    /// grant the locks to others, before the program has stopped relying on them. After that it
    /// must see the end, or it would keep the locks for a session that nobody uses.
    pub(crate) connection: OwnedFd,
    /// The process that has connected.
    process: u32,
    timers: Mutex<Timers>,
    /// Wakes the driver: there is something to send or a new timer, or the session has ended.
    pub(crate) wake: Notify,
    /// Wakes acquires: a name can be asked for again, or the session has ended.
    pub(crate) freed: Notify,
    /// Wakes watches: the locks have changed, or the session has ended.
    pub(crate) changed: Notify,
}

impl Shared {
    pub(crate) fn new(timing: Timing, link: Option<Link>, connection: OwnedFd) -> Self {
        let session = Mutex::new(ClientSession::new(timing, BootTime::now()));
        Self {
            session,
            link: Mutex::new(link),
            connection,
            process: id(),
            timers: Mutex::default(),
            wake: Notify::new(),
            freed: Notify::new(),
            changed: Notify::new(),
        }
    }

    /// Reads or changes the session. Its deadlines are checked first, so `act` never sees a lock as
    /// held beyond its time. The effects are carried out last, with nothing locked.
    pub(crate) fn with<T>(self: &Arc<Self>, act: impl FnOnce(&mut ClientSession, BootTime) -> T) -> T {
        let mut session = locked(&self.session);
        let was_ended = session.ended().is_some();
        let was_over = session.is_over();
        // The clock is read while the session is locked: its moments never go back.
        let now = BootTime::now();
        session.check(now);
        let result = act(&mut session, now);
        let effects = std::mem::take(&mut session.effects);
        let has_output = !session.outbox.is_empty();
        let has_just_ended = session.ended().is_some() && !was_ended;
        let is_just_over = session.is_over() && !was_over;
        let final_bye = if is_just_over { session.final_bye() } else { None };
        drop(session);
        // Only the process that connected may close. A forked child shares the socket, and would
        // end its parent's session.
        if is_just_over && self.process == id() {
            self.close(final_bye);
        }
        if has_output || has_just_ended || is_just_over {
            self.wake.notify_one();
        }
        effects.into_iter().for_each(|effect| self.run_effect(effect));
        result
    }

    pub(crate) fn with_link<T>(&self, act: impl FnOnce(&mut Link) -> T) -> Option<T> {
        locked(&self.link).as_mut().map(act)
    }

    /// Ends the connection for every process that has a copy of it, after sending the line
    /// `final_bye` if there is one. Errors are ignored: they mean that the daemon has ended it
    /// already.
    pub(crate) fn close(&self, final_bye: Option<Vec<u8>>) {
        let link = locked(&self.link).take();
        let socket = self.connection.as_raw_fd();
        let (Some(link), Some(line)) = (link, final_bye) else {
            let _ = shutdown(socket, Shutdown::Both);
            return;
        };
        link.end_with(line);
        // Bytes that are unread at close(2), or that come after SHUT_RD, cause a reset (RFC 2525,
        // section 2.17), and a proxy may then drop what it has not passed on.
        let _ = shutdown(socket, Shutdown::Write);
        let _ = recv(socket, &mut [0; UNREAD_BYTES_MAX], MsgFlags::MSG_DONTWAIT);
    }

    /// Waits this long. Only the driver fires the timers, so once the session has ended, this waits
    /// forever. Await it beside something that notices that end.
    pub(crate) async fn sleep(&self, time: Duration) {
        let (to, fired) = oneshot::channel();
        let (key, is_first) = locked(&self.timers).set(BootTime::now() + time, to);
        let _timer = Timer { timers: &self.timers, key };
        // The driver has to set its alarm earlier for this timer.
        if is_first {
            self.wake.notify_one();
        }
        let _ = fired.await;
    }

    /// Ends the sleeps that are over, and says when to do that again.
    pub(crate) fn fire_timers(&self, now: BootTime) -> Option<BootTime> {
        let (due, next) = locked(&self.timers).take_due(now);
        for to in due {
            let _ = to.send(());
        }
        next
    }

    /// Carries out an effect of the session. Sending fails if the receiver has gone away, which is
    /// fine: a grant that nobody takes is dropped, and so releases itself.
    fn run_effect(self: &Arc<Self>, effect: Effect) {
        match effect {
            Effect::Granted { to, key, locks } => {
                let releaser: Arc<Self> = Arc::clone(self);
                drop(to.send(Ok(GrantGuard::new(releaser, key, locks))));
            }
            Effect::NotGranted { to, error } => drop(to.send(Err(error))),
            Effect::Replied { to, reply } => drop(to.send(reply)),
            Effect::RepliedWithCause { to, reply } => drop(to.send(reply)),
            Effect::Freed => self.freed.notify_waiters(),
            Effect::Changed => self.changed.notify_waiters(),
        }
    }
}

/// Cancels the timer of a sleep that is dropped.
struct Timer<'a> {
    timers: &'a Mutex<Timers>,
    key: TimerKey,
}

impl Drop for Timer<'_> {
    fn drop(&mut self) {
        locked(self.timers).cancel(self.key);
    }
}

impl Release for Shared {
    fn release(self: Arc<Self>, key: u64) {
        self.with(|session, now| session.release(now, key, None));
    }
}

/// What keeps a connection open: every [`Client`](crate::Client), [`Acquire`](crate::Acquire),
/// [`Held`](crate::Held) and [`Watch`](crate::Watch) has a share. Dropping the last one ends it.
#[derive(Debug)]
pub(crate) struct Handle {
    pub(crate) shared: Arc<Shared>,
    /// Whether the library ends waits at a frozen daemon, and for the lock of an outer run. Only
    /// the command turns it off; `Builder::without_wait_checks` lists all that follows from that.
    pub(crate) checks_waits: bool,
    pub(crate) knows_jobs: bool,
    pub(crate) knows_once: bool,
    /// Whether the daemon was told of runs around this program.
    pub(crate) is_enclosed: bool,
    /// Whether any name had settings when the session began. If none had, `Client::lock_settings`
    /// saves its request.
    pub(crate) has_settings: bool,
    /// A `configure` in several parts locks this exclusively, since the daemon would mix its parts
    /// with any other `configure` of the session. The lock guards no data, so it is unwind-safe.
    pub(crate) configuring: AssertUnwindSafe<tokio::sync::RwLock<()>>,
    /// The acquire that went out with the hello, until the program asks for it.
    pub(crate) pipelined: Mutex<Option<Pipelined>>,
    pub(crate) stop_notice: StopNotice,
}

/// An acquire that went out with the hello.
#[derive(Debug)]
pub(crate) struct Pipelined {
    pub(crate) asked: AcquireRequest,
    pub(crate) id: u64,
    pub(crate) sent: BootTime,
    pub(crate) answer: oneshot::Receiver<GrantResult>,
}

impl Handle {
    pub(crate) fn take_pipelined(&self) -> Option<Pipelined> {
        locked(&self.pipelined).take()
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.shared.with(|session, _| session.end(&DisconnectedError::Dropped));
    }
}

/// Locks a mutex, poisoned or not: a session is whole between any two of its methods.
fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
