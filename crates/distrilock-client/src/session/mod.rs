//! [`ClientSession`]: a session as its client knows it: what was requested, what is held, and until
//! when. It decides without a socket and without a clock. Time is an argument, bytes go into an
//! outbox, and results leave as [`Effect`]s, which the caller carries out once nothing is locked.
//!
//! For example, `ask` gives a request the next id, records it as [`Pending`], and appends its line
//! to the outbox. The driver sends that line, and passes the reply to `receive`, which finds the
//! request by its id and queues [`Effect::Replied`].
//!
//! This file has the session's state, and the sending of requests. The other methods are in:
//!
//! | file | subject |
//! |---|---|
//! | `locks.rs` | the program acquires, verifies and releases locks |
//! | `receive.rs` | the daemon's replies and events |
//! | `deadlines.rs` | heartbeats, and the loss of locks if they are not answered in time |
//! | `ending.rs` | the end of the session, and when its connection is closed |
//! | `overdue.rs` | lost locks that the program keeps beyond its stop time |

mod deadlines;
mod ending;
mod held;
mod locks;
mod overdue;
mod receive;
#[cfg(test)]
mod scripts;
#[cfg(test)]
mod tests;
mod token_mask;
mod watched;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;

use crate::acquire::grant::{GrantGuard, HeldLock};
use crate::acquire::wanted::AcquireRequest;
use crate::cause::WithCause;
use crate::error::{AcquireError, DisconnectedError, LostError, RequestError};
use crate::time::boottime::BootTime;
use crate::time::timing::Timing;
use distrilock_protocol::limits::FRAME_BYTES_MAX;
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{ChangesWithDelays, KeyedTimingReply, Op, RequestObject};
use held::HeldGrant;
pub use held::Standing;
use overdue::StopTimes;
pub(crate) use token_mask::TokenMask;
use watched::Watched;

/// How a request other than an acquire ends: with the bytes of the reply, or an error.
pub(crate) type ReplyResult = Result<Vec<u8>, RequestError>;

/// The same, for a caller that decides by the cause of a refusal.
pub(crate) type ReplyWithCause = Result<Vec<u8>, WithCause<RequestError>>;

pub(crate) type GrantResult = Result<GrantGuard, WithCause<AcquireError>>;

pub(crate) type GrantSender = oneshot::Sender<GrantResult>;

/// What the caller has to do after unlocking the session. It cannot be done earlier: a grant that
/// nobody receives is dropped at once, and its release locks the session again.
#[derive(Debug)]
pub(crate) enum Effect {
    Granted {
        to: GrantSender,
        key: u64,
        locks: Vec<HeldLock>,
    },
    NotGranted {
        to: GrantSender,
        error: WithCause<AcquireError>,
    },
    Replied {
        to: oneshot::Sender<ReplyResult>,
        reply: ReplyResult,
    },
    RepliedWithCause {
        to: oneshot::Sender<ReplyWithCause>,
        reply: ReplyWithCause,
    },
    /// A name can be requested again.
    Freed,
    /// What is watched has changed.
    Changed,
}

/// A request that has not been answered yet.
#[derive(Debug)]
struct Pending {
    sent: BootTime,
    kind: RequestKind,
}

/// What a pending request is for, and where its reply goes.
#[derive(Debug)]
enum RequestKind {
    Ping,
    /// A request whose answer is not needed, even if it is a refusal: `cancel` or `stopping`.
    Notice,
    /// The first hello. Its reply sets the times, before a grant right behind it is read.
    Hello {
        to: oneshot::Sender<ReplyResult>,
    },
    /// The request for a lock delay. A refusal is ignored.
    Timing,
    Acquire {
        asked: AcquireRequest,
        to: GrantSender,
    },
    /// A heartbeat that renews the storage's deadline of a grant, before the program gets it.
    Confirm {
        key: u64,
        locks: Vec<HeldLock>,
        to: GrantSender,
    },
    Verify {
        key: u64,
        lock: LockName,
        to: oneshot::Sender<ReplyResult>,
    },
    Release {
        names: Vec<LockName>,
        to: Option<oneshot::Sender<ReplyResult>>,
        /// Whether the grant was kept at a stop, so that `lost` can be a confirmation.
        is_kept: bool,
    },
    Bye {
        to: oneshot::Sender<ReplyResult>,
    },
    Watch {
        to: oneshot::Sender<ReplyResult>,
    },
    Ask {
        to: oneshot::Sender<ReplyResult>,
    },
    AskWithCause {
        to: oneshot::Sender<ReplyWithCause>,
    },
}

/// What a session does with a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NameState {
    /// It is being acquired, or held.
    Taken,
    /// It is being released, or its acquire was abandoned. It can be requested again soon.
    Leaving,
}

/// Whether the session has a lock delay. If its connection breaks, the daemon then grants its locks
/// to nobody else until the program has had time to stop.
#[derive(Debug)]
enum LockDelay {
    /// The daemon has no lock delay, the program wants none, or nothing was acquired yet.
    Off,
    /// The request `timing` has been sent. The state stays even if the daemon refuses it.
    Requested,
}

/// What the event `revoke` has said: the daemon takes all locks away after some time. The client
/// does not know how long the event was under way, so it keeps two estimates of that moment.
///
/// For example, the last answered request was sent at second 100, and at 103 an event comes that
/// allows 8 s. The daemon sent it between 100 and 103. So `stop_by_min` is 108, and `stop_by` and
/// `promised_until` are 111. Neither estimate exceeds the program's own `stop_within`: if that is
/// 2 s, both are 105.
#[derive(Debug)]
struct Revocation {
    lost: LostError,
    /// When the work has to have stopped, if the event came without delay.
    stop_by: BootTime,
    /// The same if the event was delayed as long as possible. The daemon cannot have sent it before
    /// the last request that it answered was sent.
    stop_by_min: BootTime,
    /// Until when the program was told that it keeps its locks, which may be beyond its stop time.
    promised_until: BootTime,
}

/// Why an acquire cannot start now.
#[derive(Debug)]
pub(crate) enum StartError {
    /// A name is still being released: wait for [`Effect::Freed`].
    Leaving,
    Refused(AcquireError),
}

/// The state of one connection: its pending requests, its grants and their deadlines.
#[derive(Debug)]
pub(crate) struct ClientSession {
    timing: Timing,
    /// The last number given to a request as its id, or to a grant as its key.
    last_id: u64,
    pending: BTreeMap<u64, Pending>,
    /// The grants that the program has not released, even lost ones, by their keys.
    held: BTreeMap<u64, HeldGrant>,
    /// The earliest storage deadline of any grant (see `deadlines.rs`). Until then, nothing has to
    /// scan the grants. After a release it may be earlier than necessary.
    next_expiry: Option<BootTime>,
    stop_times: StopTimes,
    names: BTreeMap<LockName, NameState>,
    /// Lines to be sent.
    pub(crate) outbox: Vec<u8>,
    /// When the last answered request was sent, or when the session stopped being idle. The
    /// session's deadline counts from then.
    confirmed_at: BootTime,
    /// Whether a heartbeat waits for its answer.
    is_pinging: bool,
    next_ping: BootTime,
    /// How many replies have come. `probe` returns it, since a rise shows that the daemon is alive.
    replies: u64,
    /// Whether bye has been sent. The daemon releases what it grants after that.
    has_sent_bye: bool,
    /// Set once the event `revoke` has come. Every grant then counts as lost, even a later one.
    revoked: Option<Revocation>,
    lock_delay: LockDelay,
    /// The request for a lock delay. It goes out with the next acquire: most connections that only
    /// query locks never have one.
    unsent_timing: Option<Op>,
    /// The reply to `timing`, if it had a secret for ending the lock delay; see `stop_key`.
    timing_reply: Option<KeyedTimingReply>,
    /// The latest moment that `check` was called with.
    now: BootTime,
    /// What has changed among the locks, for a program that watches them.
    watched: Watched,
    /// A counter of the program's watches: each [`Watch`](crate::Watch) has a clone.
    watchers: Arc<()>,
    pub(crate) mask: TokenMask,
    ended: Option<DisconnectedError>,
    pub(crate) effects: Vec<Effect>,
}

impl ClientSession {
    pub(crate) fn new(timing: Timing, now: BootTime) -> Self {
        Self {
            timing,
            last_id: 0,
            pending: BTreeMap::new(),
            held: BTreeMap::new(),
            next_expiry: None,
            stop_times: StopTimes::default(),
            names: BTreeMap::new(),
            outbox: Vec::new(),
            confirmed_at: now,
            is_pinging: false,
            next_ping: now,
            replies: 0,
            has_sent_bye: false,
            revoked: None,
            lock_delay: LockDelay::Off,
            unsent_timing: None,
            timing_reply: None,
            now,
            watched: Watched::default(),
            watchers: Arc::default(),
            mask: TokenMask::default(),
            ended: None,
            effects: Vec::new(),
        }
    }

    pub(crate) fn ended(&self) -> Option<&DisconnectedError> {
        self.ended.as_ref()
    }

    /// Whether no request waits for its answer, and the program has taken every grant. A grant that
    /// it has taken has a [`Held`](crate::Held), which subscribes to its standing.
    pub(crate) fn is_settled(&self) -> bool {
        self.pending.is_empty() && self.held.values().all(|held| held.standing.receiver_count() > 0)
    }

    /// Sends the first hello. The caller has checked its length.
    pub(crate) fn hello(&mut self, now: BootTime, hello: &RequestObject<'_>) -> oneshot::Receiver<ReplyResult> {
        let (to, answer) = oneshot::channel();
        self.mask = TokenMask::new(hello.token.clone());
        self.send(now, hello, RequestKind::Hello { to });
        answer
    }

    /// Keeps the request for a lock delay, which the next acquire sends ahead of itself.
    pub(crate) fn ask_for_lock_delay(&mut self, timing: Op) {
        self.unsent_timing = Some(timing);
    }

    pub(crate) fn stop_within(&self) -> Duration {
        self.timing.stop_within()
    }

    pub(crate) fn outlasts(&self) -> Option<Duration> {
        self.timing.outlasts
    }

    /// Why nothing new can be requested; None if something can.
    fn unusable(&self) -> Option<DisconnectedError> {
        match &self.ended {
            Some(why) => Some(why.clone()),
            None if self.has_sent_bye => Some(DisconnectedError::Bye),
            None => None,
        }
    }

    fn is_watched(&self) -> bool {
        Arc::strong_count(&self.watchers) > 1
    }

    /// Asks to watch the locks. The program watches them until it drops the returned `Arc`.
    pub(crate) fn start_watch(&mut self, now: BootTime, op: &Op) -> (Arc<()>, oneshot::Receiver<ReplyResult>) {
        let (to, answer) = oneshot::channel();
        match self.unusable() {
            Some(why) => self.reply_to(to, Err(RequestError::Disconnected(why))),
            None => drop(self.send(now, &RequestObject::from(op), RequestKind::Watch { to })),
        }
        (Arc::clone(&self.watchers), answer)
    }

    pub(crate) fn take_changes(&mut self) -> Option<ChangesWithDelays> {
        self.watched.take()
    }

    /// Writes a request. The caller has checked its length.
    fn send(&mut self, now: BootTime, request: &RequestObject<'_>, kind: RequestKind) -> u64 {
        let id = self.expect_reply(now, kind);
        request.append_line(id, &mut self.outbox);
        id
    }

    /// Records a request that the caller appends to the outbox, and returns its id.
    fn expect_reply(&mut self, now: BootTime, kind: RequestKind) -> u64 {
        if !self.is_busy() {
            // Nothing was at stake, so no heartbeat was sent. From now on, something is.
            self.confirmed_at = now;
            self.next_ping = now + self.timing.heartbeat;
        }
        self.last_id += 1;
        let id = self.last_id;
        self.pending.insert(id, Pending { sent: now, kind });
        id
    }

    /// Sends a request whose reply changes nothing in the session.
    pub(crate) fn ask(&mut self, now: BootTime, request: &RequestObject<'_>) -> oneshot::Receiver<ReplyResult> {
        let (to, answer) = oneshot::channel();
        match self.check_sendable(request) {
            Ok(()) => drop(self.send(now, request, RequestKind::Ask { to })),
            Err(error) => self.reply_to(to, Err(error)),
        }
        answer
    }

    pub(crate) fn ask_with_cause(
        &mut self,
        now: BootTime,
        request: &RequestObject<'_>,
    ) -> oneshot::Receiver<ReplyWithCause> {
        let (to, answer) = oneshot::channel();
        match self.check_sendable(request) {
            Ok(()) => drop(self.send(now, request, RequestKind::AskWithCause { to })),
            Err(error) => self.effects.push(Effect::RepliedWithCause { to, reply: Err(error.into()) }),
        }
        answer
    }

    fn check_sendable(&self, request: &RequestObject<'_>) -> Result<(), RequestError> {
        // Measure it with the longest possible id.
        let bytes = request.line(u64::MAX).len();
        match self.unusable() {
            Some(why) => Err(RequestError::Disconnected(why)),
            None if bytes > FRAME_BYTES_MAX => Err(RequestError::TooLong { bytes }),
            None => Ok(()),
        }
    }

    fn reply_to(&mut self, to: oneshot::Sender<ReplyResult>, reply: ReplyResult) {
        self.effects.push(Effect::Replied { to, reply });
    }
}
