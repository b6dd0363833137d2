//! A session as its client knows it: what was requested, what is held, and until when. It decides
//! without a socket and without a clock: time is an argument, bytes go into an outbox, and results
//! leave as effects, which are carried out once nothing is locked.
//!
//! The deadline (docs/internals/decisions/0013): the daemon gives a silent client up, and grants
//! its locks to others. So the client counts from when the last answered request was *sent*, since
//! the daemon cannot have received it earlier, and stops before the daemon gives it up.
//!
//! A grant is lost for one of five causes. Each also sets `stop_by`, the time by which the work has
//! to have stopped. `stop_within` is how long the program needs for that.
//!
//! | cause | found in | `stop_by` at the latest |
//! |---|---|---|
//! | no reply comes before the deadline | `check` | the deadline + `stop_within` |
//! | the connection ends, or the program says bye | `end`, `bye` | now + `stop_within` |
//! | the storage's own deadline (on NFS) passes | `expire_grants` | that deadline + `stop_within` |
//! | the daemon says that one lock is lost | `receive.rs` | now + `stop_within` |
//! | the daemon revokes the session (a kick, its shutdown) | `receive.rs` | see `Revocation` |
//!
//! This file has what the program and the clock do to a session, and `receive.rs` what the daemon's
//! messages do.

mod held;
mod receive;
#[cfg(test)]
mod scripts;
#[cfg(test)]
mod tests;
mod watched;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{oneshot, watch};

use crate::acquire::grant::{GrantGuard, HeldLock};
use crate::acquire::wanted::AcquireRequest;
use crate::driver::plain;
use crate::error::{AcquireError, DisconnectedError, LostError, RequestError};
use crate::time::boottime::BootTime;
use crate::time::timing::Timing;
use distrilock_protocol::limits::FRAME_BYTES_MAX;
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{ChangesWithDelays, Id, KeyedTimingReply, Op, RequestObject};
use held::HeldGrant;
pub use held::Standing;
use watched::Watched;

/// How a request other than an acquire ends: with the bytes of the reply, or an error.
pub(crate) type ReplyResult = Result<Vec<u8>, RequestError>;

/// Where a grant goes.
pub(crate) type GrantSender = oneshot::Sender<Result<GrantGuard, AcquireError>>;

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
        error: AcquireError,
    },
    Replied {
        to: oneshot::Sender<ReplyResult>,
        reply: ReplyResult,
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
    /// A heartbeat.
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
        to: oneshot::Sender<ReplyResult>,
    },
    Release {
        names: Vec<LockName>,
        to: Option<oneshot::Sender<ReplyResult>>,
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
    /// The request `timing` has been sent.
    Requested,
}

/// What the event `revoke` has said: the daemon takes all locks away after some time. The client
/// does not know how long the event was under way, so it keeps two estimates of that moment.
///
/// For example, the last answered request was sent at second 100, and at 103 an event comes that
/// allows 8 s. The daemon sent it between 100 and 103. So `stop_by_min` is 108, and `stop_by` and
/// `promised_until` are 111. For a program that stops within 2 s, both estimates are 105.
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
    /// No grant reaches the storage's deadline before this, so until then nothing has to scan
    /// them. After a release it may be earlier than necessary.
    next_expiry: Option<BootTime>,
    names: BTreeMap<LockName, NameState>,
    /// Lines to be sent.
    pub(crate) outbox: Vec<u8>,
    /// When the last answered request was sent, or when the session stopped being idle.
    confirmed_at: BootTime,
    /// Whether a heartbeat waits for its answer.
    is_pinging: bool,
    next_ping: BootTime,
    /// How many replies have come.
    replies: u64,
    /// Whether bye has been sent. The daemon releases what it grants after that.
    has_sent_bye: bool,
    /// Set once the event `revoke` has come. Every grant then counts as lost, even a later one.
    revoked: Option<Revocation>,
    lock_delay: LockDelay,
    /// The request for a lock delay. It goes out with the next acquire: most connections that only
    /// query locks never have one.
    unsent_timing: Option<Op>,
    /// The reply to `timing`, if it had a stop key.
    timing_reply: Option<KeyedTimingReply>,
    /// The latest moment that `check` was called with.
    now: BootTime,
    /// What has changed among the locks, for a program that watches them.
    watched: Watched,
    /// A counter of the program's watches: each [`Watch`](crate::Watch) has a clone.
    watchers: Arc<()>,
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
            ended: None,
            effects: Vec::new(),
        }
    }

    pub(crate) fn ended(&self) -> Option<&DisconnectedError> {
        self.ended.as_ref()
    }

    /// Whether the session has ended and the program relies on nothing that was granted to it.
    pub(crate) fn is_over(&self) -> bool {
        self.ended.is_some() && (self.held.is_empty() || self.has_sent_bye)
    }

    /// Whether the daemon has closed its side, and keeps the locks until the client closes its own,
    /// which the client has not done yet. Only a session with a lock delay is waited for.
    pub(crate) fn is_waited_for(&self) -> bool {
        matches!(self.lock_delay, LockDelay::Requested)
            && self.ended == Some(DisconnectedError::Closed)
            && !self.is_over()
    }

    /// When to close a connection that has ended just `now`, if the program does not release its
    /// locks: after its stop time. Closing frees the locks, so this also waits out the time that a
    /// revocation has promised.
    pub(crate) fn closes_at(&self, now: BootTime) -> BootTime {
        let stopped_by = now + self.stop_within();
        match &self.revoked {
            Some(revoked) => stopped_by.max(revoked.promised_until),
            None => stopped_by,
        }
    }

    /// What to send before the connection is closed, once the session is over. Without it, a daemon
    /// behind a proxy cannot tell this end from a broken connection, and delays the locks.
    pub(crate) fn final_bye(&self) -> Option<Vec<u8>> {
        let is_owed = matches!(self.lock_delay, LockDelay::Requested) && self.ended != Some(DisconnectedError::Bye);
        if is_owed { Some(RequestObject::from(&Op::Bye).line(self.last_id + 1)) } else { None }
    }

    /// The secret with which a new connection can end this session's lock delay. `None` unless the
    /// session has ended, the program has released everything, and the daemon may not know that.
    pub(crate) fn stop_key(&self) -> Option<KeyedTimingReply> {
        let keyed = self.timing_reply.as_ref()?;
        // The key frees all locks of the session, so no work may still depend on one.
        if !self.held.is_empty() {
            return None;
        }
        // A revoking daemon may be shutting down, and socket activation would start it again.
        if self.revoked.is_some() {
            return None;
        }
        let may_be_delayed = match self.ended.as_ref()? {
            DisconnectedError::Broken { .. } => true,
            // Without a proxy, closing the old connection tells the daemon.
            DisconnectedError::Closed | DisconnectedError::Silent { .. } => !keyed.reply.direct,
            _ => false,
        };
        if may_be_delayed { Some(keyed.clone()) } else { None }
    }

    /// Whether no request waits for its answer, and the program has taken every grant. A grant that
    /// it has taken has a [`Held`](crate::Held), which subscribes to its standing.
    pub(crate) fn is_settled(&self) -> bool {
        self.pending.is_empty() && self.held.values().all(|held| held.standing.receiver_count() > 0)
    }

    /// Sends the first hello. The caller has checked its length.
    pub(crate) fn hello(&mut self, now: BootTime, hello: &RequestObject<'_>) -> oneshot::Receiver<ReplyResult> {
        let (to, answer) = oneshot::channel();
        self.send(now, hello, RequestKind::Hello { to });
        answer
    }

    /// The names of all grants that are held, each with its key.
    pub(crate) fn grants(&self) -> Vec<(u64, Vec<LockName>)> {
        self.held.iter().map(|(key, held)| (*key, held.names.clone())).collect()
    }

    /// Asks for the lock delay with this request, before anything is acquired.
    pub(crate) fn ask_for_lock_delay(&mut self, timing: Op) {
        self.unsent_timing = Some(timing);
    }

    /// How long the program may take to stop.
    pub(crate) fn stop_within(&self) -> Duration {
        self.timing.stop_within()
    }

    /// The silence of the network that the user has named.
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

    /// Whether anything is at stake, so that the session needs heartbeats and has a deadline.
    fn is_busy(&self) -> bool {
        !self.pending.is_empty() || !self.held.is_empty() || self.is_watched()
    }

    fn is_watched(&self) -> bool {
        Arc::strong_count(&self.watchers) > 1
    }

    /// When the session ends if no further reply comes.
    fn deadline(&self) -> BootTime {
        self.confirmed_at + self.timing.silence_max
    }

    /// When the work has to have stopped if a lock is lost at this moment. A process that was
    /// paused finds its deadline long past, and the time counts from there.
    fn stop_by_now(&self) -> BootTime {
        self.now.min(self.deadline()) + self.stop_within()
    }

    /// When `tick` has something to do.
    pub(crate) fn next_tick(&self) -> Option<BootTime> {
        if !self.is_busy() || self.ended.is_some() {
            return None;
        }
        let mut next = self.deadline();
        if let Some(expiry) = self.next_expiry {
            next = next.min(expiry);
        }
        if !self.is_pinging {
            next = next.min(self.next_ping);
        }
        Some(next)
    }

    /// Ends the session and its grants if their deadlines have passed. Everything that reads or
    /// changes the session calls this first. So nothing counts as held after its deadline, even if
    /// the task that drives the connection has not run.
    pub(crate) fn check(&mut self, now: BootTime) {
        self.now = now;
        if self.ended.is_none() && self.is_busy() && now >= self.deadline() {
            self.end(&DisconnectedError::Silent { silence: self.timing.silence_max });
        }
        if self.next_expiry.is_some_and(|due| now >= due) {
            self.expire_grants(now);
        }
    }

    /// Marks the grants as lost whose storage deadline has passed, and finds the next such
    /// deadline. Call it after every change of one.
    fn expire_grants(&mut self, now: BootTime) {
        self.next_expiry = None;
        for held in self.held.values() {
            match held.until() {
                Some(until) if now >= until => held.lose(LostError::Unproven, until + self.timing.stop_within()),
                Some(until) if !held.is_lost() => {
                    let earliest = self.next_expiry.map_or(until, |due| due.min(until));
                    self.next_expiry = Some(earliest);
                }
                _ => {}
            }
        }
    }

    /// Sends the heartbeat that is due. An idle session needs none: it has nothing to lose.
    pub(crate) fn tick(&mut self, now: BootTime) {
        if self.ended.is_none() && self.is_busy() && !self.is_pinging && now >= self.next_ping {
            self.ping(now, RequestKind::Ping);
            self.is_pinging = true;
            self.next_ping = now + self.timing.heartbeat;
        }
    }

    /// Sends a heartbeat unless one is under way. Returns the number of replies so far, which grows
    /// if the daemon is alive.
    pub(crate) fn probe(&mut self, now: BootTime) -> u64 {
        if !self.is_pinging {
            self.next_ping = now;
            self.tick(now);
        }
        self.replies
    }

    /// For how long everything held is certain to stay so. Locks that are lost or need no
    /// confirmation do not count.
    fn certain_for(&self, now: BootTime) -> Duration {
        self.next_expiry.map_or(Duration::MAX, |until| until.saturating_since(now))
    }

    /// Makes the next heartbeat come in time: the storage has just confirmed what is held.
    fn schedule_ping(&mut self, now: BootTime) {
        self.next_ping = self.next_ping.min(now + self.timing.heartbeat_within(self.certain_for(now)));
    }

    fn ping(&mut self, now: BootTime, kind: RequestKind) {
        self.send(now, &RequestObject::from(&Op::Ping), kind);
    }

    /// Ends the session: its locks are lost, and its requests fail.
    pub(crate) fn end(&mut self, why: &DisconnectedError) {
        if self.ended.is_some() {
            return;
        }
        self.ended = Some(why.clone());
        self.lose_all_grants(why);
        self.fail_pending(why);
        self.names.clear();
        self.outbox.clear();
        self.effects.extend([Effect::Freed, Effect::Changed]);
    }

    /// Marks every grant as lost, because the connection has ended.
    fn lose_all_grants(&self, why: &DisconnectedError) {
        let session_stop_by = self.stop_by_after_end();
        for held in self.held.values() {
            let stop_by = match held.until() {
                // The storage may give the lock away even sooner than the daemon.
                Some(until) => session_stop_by.min(until + self.stop_within()),
                None => session_stop_by,
            };
            held.lose(LostError::Disconnected(why.clone()), stop_by);
        }
    }

    /// Answers all pending requests, because the connection has ended.
    fn fail_pending(&mut self, why: &DisconnectedError) {
        let revoked = self.revoked.as_ref().map(|revoked| revoked.lost.clone());
        for (_, Pending { kind, .. }) in std::mem::take(&mut self.pending) {
            match kind {
                RequestKind::Ping | RequestKind::Notice | RequestKind::Timing => {}
                RequestKind::Acquire { to, .. } => self.not_granted(to, why),
                RequestKind::Confirm { key, to, .. } => {
                    self.held.remove(&key);
                    self.not_granted(to, why);
                }
                RequestKind::Bye { to } if *why == DisconnectedError::Closed && self.held.is_empty() => {
                    // What bye asks for has happened, and no work depends on its confirmation.
                    self.effects.push(Effect::Replied { to, reply: Ok(Vec::new()) });
                }
                // The daemon has not confirmed it, so others may have had the lock before it.
                RequestKind::Release { to: Some(to), .. } => {
                    let error = revoked.clone().map_or(RequestError::Disconnected(why.clone()), RequestError::Lost);
                    self.reply_to(to, Err(error));
                }
                RequestKind::Hello { to }
                | RequestKind::Verify { to, .. }
                | RequestKind::Bye { to }
                | RequestKind::Watch { to }
                | RequestKind::Ask { to } => {
                    self.effects.push(Effect::Replied { to, reply: Err(RequestError::Disconnected(why.clone())) });
                }
                RequestKind::Release { to: None, .. } => {}
            }
        }
    }

    /// When the work has to have stopped if the connection ends at this moment.
    fn stop_by_after_end(&self) -> BootTime {
        let stop_by = self.stop_by_now();
        let Some(revoked) = &self.revoked else { return stop_by };
        if matches!(self.lock_delay, LockDelay::Requested) && self.now < revoked.stop_by_min {
            // The revocation's time cannot be over yet, so the connection has ended for another
            // cause. The lock delay keeps others out, and the later estimate is safe.
            return stop_by.min(revoked.stop_by);
        }
        // The daemon may have closed the connection because the revocation's time is over, or no
        // lock delay protects the work. Only the earlier estimate is safe.
        stop_by.min(revoked.stop_by_min)
    }

    fn not_granted(&mut self, to: GrantSender, why: &DisconnectedError) {
        self.effects.push(Effect::NotGranted { to, error: AcquireError::Disconnected(why.clone()) });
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

    /// What has changed among the locks since the last call.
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
        // Measure it with the longest possible id.
        let bytes = request.line(u64::MAX).len();
        match self.unusable() {
            Some(why) => self.reply_to(to, Err(RequestError::Disconnected(why))),
            None if bytes > FRAME_BYTES_MAX => self.reply_to(to, Err(RequestError::TooLong { bytes })),
            None => drop(self.send(now, request, RequestKind::Ask { to })),
        }
        answer
    }

    fn reply_to(&mut self, to: oneshot::Sender<ReplyResult>, reply: ReplyResult) {
        self.effects.push(Effect::Replied { to, reply });
    }

    /// Sends an acquire; its answer comes through `to`.
    ///
    /// # Errors
    /// If the session has ended or already uses one of the names, or the program could not stop in
    /// time.
    pub(crate) fn acquire(
        &mut self,
        now: BootTime,
        asked: &AcquireRequest,
        to: GrantSender,
    ) -> Result<u64, StartError> {
        if let Some(why) = self.unusable() {
            return Err(StartError::Refused(AcquireError::Disconnected(why)));
        }
        if let Some(slow) = self.timing.too_slow {
            return Err(StartError::Refused(slow.into()));
        }
        let names = asked.names();
        let is_in_use = |name: &&LockName| self.names.get(*name) == Some(&NameState::Taken) && !self.is_unwanted(name);
        if let Some(lock) = names.iter().find(is_in_use) {
            return Err(StartError::Refused(AcquireError::AlreadyHeld { lock: lock.clone() }));
        }
        // Any name that the session still knows is on its way out.
        if names.iter().any(|name| self.names.contains_key(name)) {
            return Err(StartError::Leaving);
        }
        self.names.extend(names.iter().map(|name| (name.clone(), NameState::Taken)));
        if let Some(timing) = self.unsent_timing.take() {
            self.send(now, &RequestObject::from(&timing), RequestKind::Timing);
            self.lock_delay = LockDelay::Requested;
        }
        let id = self.expect_reply(now, RequestKind::Acquire { asked: asked.clone(), to });
        asked.append_line(id, &mut self.outbox);
        Ok(id)
    }

    /// Whether a name was granted to an acquire that was abandoned while the grant waited for its
    /// confirming heartbeat. The reply to that releases the grant, so a new acquire can wait for
    /// it.
    fn is_unwanted(&self, name: &LockName) -> bool {
        self.pending.values().any(|pending| match &pending.kind {
            RequestKind::Confirm { key, to, .. } if to.is_closed() => {
                self.held.get(key).is_some_and(|held| held.names.contains(name))
            }
            _ => false,
        })
    }

    /// Abandons an acquire. A grant that is on its way has no receiver any more, and is released.
    pub(crate) fn abandon(&mut self, now: BootTime, id: u64) {
        let Some(Pending { kind: RequestKind::Acquire { asked, .. }, .. }) = self.pending.get(&id) else { return };
        for name in asked.names() {
            self.names.insert(name, NameState::Leaving);
        }
        // A try is answered without waiting in a queue, so there is nothing to cancel.
        if asked.waits() {
            self.send(now, &RequestObject::from(&Op::Cancel(Id::Number(id))), RequestKind::Notice);
        }
    }

    /// Releases what was granted under `key`. Without `to`, nobody waits for the answer.
    pub(crate) fn release(&mut self, now: BootTime, key: u64, mut to: Option<oneshot::Sender<ReplyResult>>) {
        let Some(held) = self.held.get(&key) else { return };
        let standing = held.standing.borrow().clone();
        let names = held.names.clone();
        // No reply of the daemon can undo a loss, so the caller learns of it at once.
        if let Standing::Lost(lost) = standing
            && let Some(to) = to.take()
        {
            self.reply_to(to, Err(RequestError::Lost(lost)));
        }
        // Even a lost grant is released, since the daemon may still keep some of its names.
        if self.ended.is_none() && !names.is_empty() {
            self.send_release(now, &names, to);
        } else if let Some(to) = to {
            self.reply_to(to, Ok(Vec::new()));
        }
        self.held.remove(&key);
    }

    /// Returns the loss of a grant if its only cause is that the daemon stops. The daemon then
    /// still keeps the locks, and waits for their release.
    pub(crate) fn kept_at_stop(&self, now: BootTime, key: u64) -> Option<LostError> {
        let held = self.held.get(&key)?;
        let has_expired = held.until().is_some_and(|until| until <= now);
        if self.ended.is_some() || self.has_sent_bye || held.names.is_empty() || has_expired {
            return None;
        }
        match &*held.standing.borrow() {
            Standing::Lost(lost) if lost.is_stop() => Some(lost.clone()),
            _ => None,
        }
    }

    /// The session's revocation, if its cause is that the daemon stops.
    pub(crate) fn stop(&self) -> Option<LostError> {
        self.revoked.as_ref().map(|revoked| revoked.lost.clone()).filter(LostError::is_stop)
    }

    /// Releases a grant that is [kept at a stop](Self::kept_at_stop). Unlike `release`, it passes
    /// the daemon's answer on, although the grant counts as lost.
    pub(crate) fn release_kept(&mut self, now: BootTime, key: u64, to: oneshot::Sender<ReplyResult>) {
        if let Some(names) = self.held.get(&key).map(|held| held.names.clone()) {
            self.send_release(now, &names, Some(to));
            self.held.remove(&key);
        }
    }

    fn send_release(&mut self, now: BootTime, names: &[LockName], to: Option<oneshot::Sender<ReplyResult>>) {
        self.names.extend(names.iter().map(|name| (name.clone(), NameState::Leaving)));
        let id = self.expect_reply(now, RequestKind::Release { names: names.to_vec(), to });
        if let [lock] = names {
            return plain::append_request(&mut self.outbox, id, "release", lock, "");
        }
        let op = Op::ReleaseAll(names.to_vec());
        let request = RequestObject::from(&op);
        debug_assert!(request.line(0).len() < FRAME_BYTES_MAX, "a release names no more locks than an acquire did");
        request.append_line(id, &mut self.outbox);
    }

    /// Asks whether everything that was granted under `key` is still real, name by name. Each
    /// answer comes through its own receiver.
    pub(crate) fn verify(&mut self, now: BootTime, key: u64) -> Result<Vec<oneshot::Receiver<ReplyResult>>, LostError> {
        let names = match self.held.get(&key) {
            Some(held) if !held.is_lost() => held.names.clone(),
            _ => return Err(self.lost(key)),
        };
        let mut answers = Vec::new();
        for name in names {
            let (to, answer) = oneshot::channel();
            self.send(now, &RequestObject::from(&Op::Verify(name)), RequestKind::Verify { key, to });
            answers.push(answer);
        }
        Ok(answers)
    }

    /// Why a grant is no longer held.
    fn lost(&self, key: u64) -> LostError {
        let standing = self.held.get(&key).map(|held| held.standing.borrow().clone());
        match (standing, &self.ended) {
            (Some(Standing::Lost(lost)), _) => lost,
            (_, Some(why)) => LostError::Disconnected(why.clone()),
            _ => LostError::Disconnected(DisconnectedError::Dropped),
        }
    }

    /// Says goodbye. Everything is as good as released once this is sent, so nothing counts as held
    /// any more.
    pub(crate) fn bye(&mut self, now: BootTime) -> oneshot::Receiver<ReplyResult> {
        let (to, answer) = oneshot::channel();
        if let Some(why) = self.unusable() {
            self.reply_to(to, Err(RequestError::Disconnected(why)));
        } else {
            self.held.values().for_each(|held| held.lose(LostError::Disconnected(DisconnectedError::Bye), now));
            self.send(now, &RequestObject::from(&Op::Bye), RequestKind::Bye { to });
        }
        self.has_sent_bye = true;
        answer
    }

    /// Subscribes to the standing of the grant `key`; `None` once that is released.
    pub(crate) fn watch(&self, key: u64) -> Option<watch::Receiver<Standing>> {
        self.held.get(&key).map(|held| held.standing.subscribe())
    }

    /// When the work under what was granted under `key` has to have stopped, if it is lost.
    pub(crate) fn stop_by(&self, key: u64) -> Option<BootTime> {
        self.held.get(&key)?.stop_by.get()
    }

    /// Until when what was granted under `key` is certain to be held, if nothing more is heard.
    pub(crate) fn valid_until(&self, key: u64) -> Option<BootTime> {
        let held = self.held.get(&key).filter(|held| !held.is_lost())?;
        Some(held.until().map_or(self.deadline(), |until| until.min(self.deadline())))
    }
}
