//! Mailboxes: how other tasks reach a session. A notice waits in the mailbox until the session's
//! own task takes it out and writes it, so that only this task touches the session's socket.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};

use tokio::sync::Notify;

use super::connection_facts::ConnectionFacts;
use super::stop_keys::StopKeys;
use crate::access::Identity;
use crate::base::clock::now_ms;
use crate::base::sync::locked;
use crate::daemon::stop_time::{ClientTiming, Delay, Revocation};
use crate::daemon::telemetry::description::{Aliases, Description};
use crate::limits::{MAKE_ROOM_EVERY_MS, UNUSED_AFTER_MS, UNUSED_AT_ONCE};
use distrilock_engine::limits::SHARDS;
use distrilock_engine::{Answer, RequestId, SessionId};
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{ErrorWord, Introduction, RecordedSequence};

/// What a session learns from the engine or from the daemon.
#[derive(Debug)]
pub(crate) enum Notice {
    /// The engine answers a request.
    Answer {
        /// The name that the request was about.
        name: LockName,
        /// The request.
        request: RequestId,
        /// The answer.
        answer: Answer,
    },
    /// A lock that the session held is lost.
    Lost {
        /// Which.
        name: LockName,
        /// Why.
        reason: &'static str,
    },
    /// A lock that the session holds is in doubt, or no longer in doubt.
    Doubt {
        /// Which.
        name: LockName,
        /// For how many milliseconds it is certain to be held; `None`: the doubt is over.
        valid_ms: Option<u64>,
    },
    /// The wait for the disk that has this ticket is over.
    Ready(Ticket),
    /// A request for several locks waits for one that is paused, or one of its pools has changed.
    SettingsChanged(RequestId),
    /// There is a new snapshot for those who watch.
    NewSnapshot,
    /// Somebody ends the session.
    Revoked(Arc<Revocation>),
    /// A newer request replaces one of the session.
    Replaced(Box<Replacement>),
    /// A request of the session takes the place of one that came at this time.
    Inherited(RequestId, u64),
    /// What the lock directory says about a request of the session.
    Checked(RequestId, Box<Verdict>),
    /// The session has never asked anything, and others need its place.
    Unused,
    /// The daemon grants nothing new.
    Draining,
    /// The access rules were read anew, and what they do not allow any more is taken away: of the
    /// locks after this name.
    RulesChanged(Option<LockName>),
    /// The next process of the daemon will continue the session.
    HandOver,
    /// The daemon stops.
    Stop,
}

/// Identifies one wait of a session for the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ticket(pub(crate) u64);

/// Which request is replaced, and by whom.
#[derive(Debug)]
pub(crate) struct Replacement {
    pub(crate) lock: LockName,
    pub(crate) request: RequestId,
    /// Whether it is replaced even if it has been granted.
    pub(crate) all: bool,
    pub(crate) by: Arc<str>,
}

/// What the records of the newest requests say (`peers::newest`).
#[derive(Debug)]
pub(crate) enum Verdict {
    /// An acquire may wait. These recorded arrivals, by their keys, say nothing about it: they are
    /// of the future, so of another clock.
    MayWait(Vec<(u64, i64)>),
    /// An acquire is recorded, and may have its locks.
    MayHold,
    /// A lock is held in a mode that does not go with the one that was asked for.
    Disagrees(LockName, Answer),
    /// The request is refused because of this lock, with this word and this message.
    Refused(LockName, ErrorWord, String),
    /// The answer to the op `sequence`.
    Recorded(RecordedSequence),
}

/// One session's mailbox.
#[derive(Debug, Default)]
pub(crate) struct Mailbox {
    /// What is known of its connection.
    pub facts: ConnectionFacts,
    inbox: Mutex<Inbox>,
}

#[derive(Debug, Default)]
struct Inbox {
    notices: Vec<Notice>,
    waker: Option<Waker>,
    /// Shared with the events of the history, one of which lasts as long as each hold.
    introduction: Option<Arc<Introduction>>,
    host_names: Option<Arc<[String]>>,
    /// Where the session connected from, for logs.
    peer: Option<Arc<str>>,
    identity: Option<Arc<Identity>>,
    revocation: Option<Arc<Revocation>>,
    aliases: Option<Arc<Aliases>>,
    /// When the session connected, in milliseconds, as long as it has not asked anything.
    silent_since_ms: Option<u64>,
}

impl Mailbox {
    fn inbox(&self) -> MutexGuard<'_, Inbox> {
        locked(&self.inbox)
    }

    /// Adds a notice for a session that is about to look.
    pub(crate) fn leave(&self, notice: Notice) {
        let mut inbox = self.inbox();
        if inbox.notices.capacity() == 0 {
            inbox.notices.reserve_exact(1);
        }
        inbox.notices.push(notice);
    }

    /// Moves the first notices out, in their order, at most `count`. Returns whether others stay.
    /// An empty mailbox keeps no room: most sessions are idle, or take the fast path.
    pub(crate) fn drain_into(&self, into: &mut Vec<Notice>, count: usize) -> bool {
        let mut inbox = self.inbox();
        if inbox.notices.len() > count {
            into.extend(inbox.notices.drain(..count));
            return true;
        }
        into.append(&mut inbox.notices);
        inbox.notices = Vec::new();
        false
    }

    /// Ready when there are notices.
    pub(crate) fn poll(&self, cx: &Context<'_>) -> Poll<()> {
        let mut inbox = self.inbox();
        if !inbox.notices.is_empty() {
            return Poll::Ready(());
        }
        match &mut inbox.waker {
            Some(waker) => waker.clone_from(cx.waker()),
            none => *none = Some(cx.waker().clone()),
        }
        Poll::Pending
    }

    /// How the session introduced itself.
    #[must_use]
    pub(crate) fn introduction(&self) -> Option<Arc<Introduction>> {
        self.inbox().introduction.clone()
    }

    /// Whether there are notices.
    #[must_use]
    pub(crate) fn is_empty(&self) -> bool {
        self.inbox().notices.is_empty()
    }

    /// Keeps where the session connected from.
    pub(crate) fn connected_from(&self, peer: Arc<str>) {
        self.inbox().peer = Some(peer);
    }

    /// Keeps who the session verifiably is.
    pub(crate) fn identify(&self, identity: Arc<Identity>) {
        self.inbox().identity = Some(identity);
    }

    /// The session has asked something.
    pub(crate) fn has_spoken(&self) {
        self.is_silent_since(None);
    }

    /// Since when the session has not asked anything, if it never has.
    pub(crate) fn silent_since_ms(&self) -> Option<u64> {
        self.inbox().silent_since_ms
    }

    /// The previous process knows since when the session has not asked anything.
    pub(crate) fn is_silent_since(&self, since_ms: Option<u64>) {
        self.inbox().silent_since_ms = since_ms;
    }

    /// Who the session verifiably is.
    pub(crate) fn identity(&self) -> Arc<Identity> {
        self.inbox().identity.clone().unwrap_or_default()
    }

    /// Keeps who has ended the session, and why.
    pub(crate) fn revoke(&self, revocation: Arc<Revocation>) {
        self.inbox().revocation = Some(revocation);
    }

    /// Why its locks are delayed, and until when, if they are.
    #[must_use]
    pub(crate) fn delay(&self) -> Option<Delay> {
        self.inbox().revocation.as_deref().map(Delay::from)
    }

    /// What is known of the session, for logs and lists.
    pub(crate) fn description(&self) -> Description {
        let inbox = self.inbox();
        Description {
            introduction: inbox.introduction.clone(),
            host_names: inbox.host_names.clone(),
            peer: inbox.peer.clone(),
            identity: inbox.identity.clone(),
            revocation: inbox.revocation.clone(),
            aliases: inbox.aliases.clone(),
        }
    }

    /// The locks that the session takes only as second names.
    pub(crate) fn aliases(&self) -> Aliases {
        self.inbox().aliases.as_deref().cloned().unwrap_or_default()
    }

    pub(crate) fn set_aliases(&self, aliases: Aliases) {
        self.inbox().aliases = (!aliases.is_empty()).then(|| Arc::new(aliases));
    }

    /// Keeps the names of the session's host.
    pub(crate) fn set_host_names(&self, names: Option<Vec<String>>) {
        self.inbox().host_names = names.map(Arc::from);
    }

    /// Keeps how the session introduces itself.
    pub(crate) fn introduce(&self, introduction: Box<Introduction>) {
        self.inbox().introduction = Some(introduction.into());
    }
}

/// The mailboxes of all sessions.
#[derive(Debug)]
pub(crate) struct Mailboxes {
    /// In the order of their sessions, for those who list them.
    pub(super) shards: [Mutex<BTreeMap<u64, Arc<Mailbox>>>; SHARDS],
    pub(crate) stop_keys: StopKeys,
    next: AtomicU64,
    open: AtomicUsize,
    open_max: usize,
    emptied: Notify,
    stopping: AtomicBool,
    handing_over: AtomicBool,
    /// When room was last made for new sessions, in milliseconds.
    made_room_ms: AtomicU64,
}

/// The session limit is reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this daemon already serves {sessions_max} sessions, its limit; try again later, or raise --sessions")]
pub(crate) struct TooManySessionsError {
    /// The limit.
    pub sessions_max: usize,
}

/// A mailbox for a new session.
#[derive(Debug)]
pub(crate) struct OpenedMailbox {
    /// The session's number.
    pub id: SessionId,
    /// Its mailbox.
    pub mailbox: Arc<Mailbox>,
}

impl Mailboxes {
    pub(crate) fn new(open_max: usize) -> Self {
        Self {
            shards: std::array::from_fn(|_| Mutex::default()),
            stop_keys: StopKeys::new(),
            next: AtomicU64::new(1),
            open: AtomicUsize::new(0),
            open_max,
            emptied: Notify::new(),
            stopping: AtomicBool::new(false),
            handing_over: AtomicBool::new(false),
            made_room_ms: AtomicU64::new(0),
        }
    }

    /// Makes a mailbox for a new session.
    ///
    /// # Errors
    /// If the session limit is reached.
    pub(crate) fn open(&self) -> Result<OpenedMailbox, TooManySessionsError> {
        if self.open.fetch_add(1, Ordering::SeqCst) >= self.open_max {
            self.uncount();
            return Err(self.full());
        }
        let id = SessionId(self.next.fetch_add(1, Ordering::Relaxed));
        let mailbox: Arc<Mailbox> = Arc::default();
        mailbox.inbox().silent_since_ms = Some(now_ms());
        self.shard(id).insert(id.0, Arc::clone(&mailbox));
        if self.stopping.load(Ordering::SeqCst) {
            mailbox.leave(Notice::Stop);
        }
        if self.handing_over.load(Ordering::SeqCst) {
            mailbox.leave(Notice::HandOver);
        }
        Ok(OpenedMailbox { id, mailbox })
    }

    /// Makes the mailbox of a session that the previous process opened. The limit does not apply:
    /// these sessions are already there.
    #[must_use]
    pub(crate) fn reopen(&self, session: SessionId, introduction: Option<Box<Introduction>>) -> Arc<Mailbox> {
        self.open.fetch_add(1, Ordering::SeqCst);
        self.next.fetch_max(session.0 + 1, Ordering::Relaxed);
        let mailbox: Arc<Mailbox> = Arc::default();
        mailbox.inbox().introduction = introduction.map(Arc::from);
        self.shard(session).insert(session.0, Arc::clone(&mailbox));
        mailbox
    }

    /// Whether the session lives.
    #[must_use]
    pub(crate) fn is_open(&self, session: SessionId) -> bool {
        self.shard(session).contains_key(&session.0)
    }

    /// The number of the session that is opened next.
    pub(crate) fn next_id(&self) -> u64 {
        self.next.load(Ordering::Relaxed)
    }

    /// New sessions get numbers from this one on.
    pub(crate) fn number_from(&self, next: u64) {
        self.next.fetch_max(next, Ordering::Relaxed);
    }

    /// Checks whether another session may be opened: before a handshake, at the end of which it is
    /// opened.
    ///
    /// # Errors
    /// If the session limit is reached.
    pub(crate) fn check_room(&self) -> Result<(), TooManySessionsError> {
        if self.count() < self.open_max { Ok(()) } else { Err(self.full()) }
    }

    /// The session limit is reached. Sessions that have never asked anything make room for the next
    /// clients. This is not done for every connection, since looking for them takes some
    /// milliseconds.
    fn full(&self) -> TooManySessionsError {
        let (now_ms, last_ms) = (now_ms(), self.made_room_ms.load(Ordering::Relaxed));
        let is_due = now_ms.saturating_sub(last_ms) >= MAKE_ROOM_EVERY_MS;
        if is_due && self.made_room_ms.compare_exchange(last_ms, now_ms, Ordering::Relaxed, Ordering::Relaxed).is_ok() {
            self.close_unused();
        }
        TooManySessionsError { sessions_max: self.open_max }
    }

    /// The session has ended.
    pub(crate) fn close(&self, session: SessionId) {
        if self.shard(session).remove(&session.0).is_some() {
            self.uncount();
        }
    }

    fn uncount(&self) {
        if self.open.fetch_sub(1, Ordering::SeqCst) == 1 {
            self.emptied.notify_waiters();
        }
    }

    /// How many sessions there are.
    #[must_use]
    pub(crate) fn count(&self) -> usize {
        self.open.load(Ordering::SeqCst)
    }

    /// Puts a notice into a session's mailbox, unless the session has ended. The caller has to wake
    /// the returned waker.
    pub(crate) fn post(&self, session: SessionId, notice: Notice) -> Option<Waker> {
        deliver(&*self.find(session)?, notice)
    }

    /// Ends sessions that have lasted for [`UNUSED_AFTER_MS`] without asking anything, the oldest
    /// first: others need their places. Returns whether there were any.
    pub(crate) fn close_unused(&self) -> bool {
        let latest_ms = now_ms().saturating_sub(UNUSED_AFTER_MS);
        let silent = |mailbox: &Mailbox| mailbox.inbox().silent_since_ms.filter(|since_ms| *since_ms <= latest_ms);
        let mut unused = Vec::new();
        for shard in &self.shards {
            unused.extend(locked(shard).values().filter_map(|it| Some((silent(it)?, Arc::clone(it)))));
        }
        unused.sort_unstable_by_key(|(since_ms, _)| *since_ms);
        for (_, mailbox) in unused.iter().take(UNUSED_AT_ONCE) {
            // Once is enough.
            mailbox.has_spoken();
            deliver(mailbox, Notice::Unused).into_iter().for_each(Waker::wake);
        }
        !unused.is_empty()
    }

    /// Tells every session, including those about to begin, that the daemon stops.
    pub(crate) fn stop_all(&self) {
        self.stopping.store(true, Ordering::SeqCst);
        self.post_to_all(|| Notice::Stop);
    }

    /// Whether the daemon stops.
    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::SeqCst)
    }

    /// Tells every session, including those about to begin, that the next process will continue it.
    pub(crate) fn hand_over_all(&self) {
        self.handing_over.store(true, Ordering::SeqCst);
        self.post_to_all(|| Notice::HandOver);
    }

    /// Puts such a notice into every mailbox.
    pub(super) fn post_to_all(&self, notice: fn() -> Notice) {
        (0..SHARDS).for_each(|shard| self.post_to_shard(shard, notice));
    }

    /// Puts such a notice into every mailbox of a shard, of which there are [`SHARDS`].
    pub(super) fn post_to_shard(&self, shard: usize, notice: fn() -> Notice) {
        let mailboxes: Vec<_> = locked(&self.shards[shard]).values().cloned().collect();
        mailboxes.iter().filter_map(|mailbox| deliver(mailbox, notice())).for_each(Waker::wake);
    }

    /// Waits until there are no sessions.
    pub(crate) async fn emptied(&self) {
        loop {
            let emptied = self.emptied.notified();
            if self.count() == 0 {
                return;
            }
            emptied.await;
        }
    }

    /// What is known of a session, for logs and lists.
    pub(crate) fn description(&self, session: SessionId) -> Description {
        self.find(session).map(|mailbox| mailbox.description()).unwrap_or_default()
    }

    /// Why a session's locks are delayed, and until when, if they are.
    #[must_use]
    pub(crate) fn delay(&self, session: SessionId) -> Option<Delay> {
        self.find(session)?.delay()
    }

    /// The times of a session's client, if it has asked for a lock delay.
    pub(crate) fn timing(&self, session: SessionId) -> Option<ClientTiming> {
        self.find(session)?.facts.timing()
    }

    /// For how many more milliseconds a revoked holder may keep its locks, if one may.
    pub(crate) fn longest_delay_left_ms(&self) -> Option<u64> {
        let mut until_ms = 0;
        for shard in &self.shards {
            let mailboxes: Vec<_> = locked(shard).values().cloned().collect();
            for mailbox in mailboxes {
                if mailbox.facts.locks() > 0
                    && let Some(delay) = mailbox.delay()
                {
                    until_ms = until_ms.max(delay.until_ms);
                }
            }
        }
        until_ms.checked_sub(now_ms())
    }

    /// Whether a wait of this session ends by itself.
    pub(crate) fn has_deadline(&self, session: SessionId) -> bool {
        self.find(session).is_some_and(|mailbox| mailbox.facts.has_deadline())
    }

    /// A session's mailbox, if the session lives.
    pub(super) fn find(&self, session: SessionId) -> Option<Arc<Mailbox>> {
        self.shard(session).get(&session.0).cloned()
    }

    fn shard(&self, session: SessionId) -> MutexGuard<'_, BTreeMap<u64, Arc<Mailbox>>> {
        let places = SHARDS as u64;
        locked(&self.shards[usize::try_from(session.0 % places).expect("there are few shards")])
    }
}

/// Adds a notice. The caller has to wake the session.
pub(super) fn deliver(mailbox: &Mailbox, notice: Notice) -> Option<Waker> {
    let mut inbox = mailbox.inbox();
    inbox.notices.push(notice);
    inbox.waker.take()
}
