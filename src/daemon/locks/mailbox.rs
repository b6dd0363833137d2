//! Mailboxes: how other tasks reach a session. A notice waits in the mailbox until the session's
//! own task takes it out and writes it, so that only this task touches the session's socket.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::task::{Context, Poll, Waker};

use distrilock_engine::time::{Millis, Moment};
use tokio::sync::Notify;

use super::connection_facts::ConnectionFacts;
use super::stop_keys::StopKeys;
use crate::access::Identity;
use crate::base::clock;
use crate::base::sync::locked;
use crate::daemon::scheduled::records::once::OnceCall;
use crate::daemon::stop_time::{ClientTiming, Delay, Revocation};
use crate::daemon::telemetry::description::{Aliases, Description};
use crate::limits::{MAKE_ROOM_EVERY_MS, UNUSED_AFTER_MS, UNUSED_AT_ONCE};
use distrilock_engine::limits::SHARDS;
use distrilock_engine::{Answer, RequestId, SessionId};
use distrilock_protocol::limits::LOCKS_PER_REQUEST_MAX;
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{BackgroundProcess, ErrorWord, Introduction, RecordedSequence};

/// What a session learns from the engine or from the daemon.
#[derive(Debug)]
pub(crate) enum Notice {
    Answer {
        name: LockName,
        request: RequestId,
        answer: Answer,
    },
    /// A lock that the session held is lost.
    Lost {
        name: LockName,
        reason: &'static str,
    },
    /// A lock that the session holds is in doubt, or no longer in doubt.
    Doubt {
        name: LockName,
        /// For how much longer it is certain to be held; `None`: the doubt is over.
        valid_for: Option<Millis>,
    },
    /// The wait for the disk that has this ticket is over.
    Ready(Ticket),
    /// A request for several locks waits for one that is paused, or one of its pools has changed.
    SettingsChanged(RequestId),
    /// There is a new snapshot for the sessions that watch.
    NewSnapshot,
    /// The session has to end, after its holder has had time to stop.
    Revoked(Arc<Revocation>),
    /// A newer request replaces one of the session.
    Replaced(Box<Replacement>),
    /// A request of the session inherits the queue place of a replaced one, which arrived at this
    /// moment.
    Inherited(RequestId, Moment),
    /// What the lock directory says about a request of the session.
    Checked(RequestId, Box<SequenceVerdict>),
    /// The slots in use have been counted for a request. If there is a name, it is the first pool
    /// in which the slots that the request has reserved may not fit.
    Recounted(RequestId, Option<LockName>),
    /// The session has never sent a request, and has to make room for new ones.
    Unused,
    /// The daemon grants nothing new.
    Draining,
    /// The access rules were reloaded, and the session loses what they no longer allow. If there is
    /// a name, the check continues with the locks after it.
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

/// The result of checking a request against the records of the newest requests (see `sequence`).
#[derive(Debug)]
pub(crate) enum SequenceVerdict {
    /// An acquire may wait. The listed arrivals, each with its key, must be ignored for it: they
    /// lie in the future, so they come from another clock.
    MayWait(Vec<(u64, i64)>),
    /// An acquire is recorded, and may have its locks.
    MayHold,
    /// A lock is held in a mode that is incompatible with the requested one.
    Disagrees(LockName, Answer),
    /// The request is refused because of this lock, with this word and this message.
    Refused(LockName, ErrorWord, String),
    /// The answer to the op `sequence`.
    Recorded(RecordedSequence),
}

#[derive(Debug, Default)]
pub(crate) struct Mailbox {
    /// What is known of its connection.
    pub facts: ConnectionFacts,
    inbox: Mutex<Inbox>,
}

/// What a session has said about its locks.
#[derive(Debug, Default)]
struct Annotations {
    aliases: Option<Arc<Aliases>>,
    /// What the session has sent in `background`. It is not handed over: the client repeats it.
    background: Vec<BackgroundProcess>,
    /// Its steps of the op `once`. Each lives as long as its request is unanswered.
    once_calls: Vec<Weak<OnceCall>>,
    /// When a `look` under each name last found no ended run. It is not handed over: the clocks
    /// then show whether a run has ended during the wait.
    saw_no_end_ms: BTreeMap<LockName, u64>,
    /// The names under which a scheduled run within this session was skipped. It is not handed
    /// over.
    skipped_within: BTreeSet<LockName>,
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
    /// Boxed, since few sessions have any.
    annotations: Option<Box<Annotations>>,
    /// The moment at which the session connected, until it sends its first request.
    silent_since: Option<Moment>,
}

impl Mailbox {
    fn inbox(&self) -> MutexGuard<'_, Inbox> {
        locked(&self.inbox)
    }

    /// Adds a notice without waking the session. Use it only if the session is about to read its
    /// mailbox.
    pub(crate) fn push_without_waking(&self, notice: Notice) {
        let mut inbox = self.inbox();
        // A request usually gets one notice, and `push` alone would allocate room for several.
        if inbox.notices.capacity() == 0 {
            inbox.notices.reserve_exact(1);
        }
        inbox.notices.push(notice);
    }

    /// Moves the oldest notices, at most `count`, to the end of `into`. Returns whether any remain.
    /// The limit lets a session with many notices stop between batches, so that the other sessions
    /// of its thread get their turn.
    pub(crate) fn drain_into(&self, into: &mut Vec<Notice>, count: usize) -> bool {
        let mut inbox = self.inbox();
        if inbox.notices.len() > count {
            into.extend(inbox.notices.drain(..count));
            return true;
        }
        into.append(&mut inbox.notices);
        // An empty mailbox frees its buffer, because most sessions are idle or take the fast path.
        inbox.notices = Vec::new();
        false
    }

    pub(crate) fn poll(&self, cx: &Context<'_>) -> Poll<()> {
        let mut inbox = self.inbox();
        if !inbox.notices.is_empty() {
            return Poll::Ready(());
        }
        match &mut inbox.waker {
            Some(waker) => waker.clone_from(cx.waker()),
            None => inbox.waker = Some(cx.waker().clone()),
        }
        Poll::Pending
    }

    /// Returns what the client has said about itself in `hello`. This is not verified.
    #[must_use]
    pub(crate) fn introduction(&self) -> Option<Arc<Introduction>> {
        self.inbox().introduction.clone()
    }

    #[must_use]
    pub(crate) fn is_empty(&self) -> bool {
        self.inbox().notices.is_empty()
    }

    pub(crate) fn set_peer(&self, peer: Arc<str>) {
        self.inbox().peer = Some(peer);
    }

    pub(crate) fn set_identity(&self, identity: Arc<Identity>) {
        self.inbox().identity = Some(identity);
    }

    pub(crate) fn record_first_request(&self) {
        self.set_silent_since(None);
    }

    pub(crate) fn silent_since(&self) -> Option<Moment> {
        self.inbox().silent_since
    }

    pub(crate) fn set_silent_since(&self, since: Option<Moment>) {
        self.inbox().silent_since = since;
    }

    /// Returns the default identity if the client has proved nothing.
    pub(crate) fn identity(&self) -> Arc<Identity> {
        self.inbox().identity.clone().unwrap_or_default()
    }

    /// This does not notify the session.
    pub(crate) fn set_revocation(&self, revocation: Arc<Revocation>) {
        self.inbox().revocation = Some(revocation);
    }

    /// Returns why and until when the session keeps its locks although it has to stop, or `None` if
    /// it has not been revoked.
    #[must_use]
    pub(crate) fn delay(&self) -> Option<Delay> {
        self.inbox().revocation.as_deref().map(Delay::from)
    }

    pub(crate) fn description(&self) -> Description {
        let inbox = self.inbox();
        Description {
            introduction: inbox.introduction.clone(),
            host_names: inbox.host_names.clone(),
            peer: inbox.peer.clone(),
            identity: inbox.identity.clone(),
            revocation: inbox.revocation.clone(),
            aliases: inbox.annotations.as_ref().and_then(|annotations| annotations.aliases.clone()),
        }
    }

    pub(crate) fn aliases(&self) -> Aliases {
        self.description().aliases.as_deref().cloned().unwrap_or_default()
    }

    pub(crate) fn set_aliases(&self, aliases: Aliases) {
        // A session never loses an alias, so an empty set has none to replace.
        if !aliases.is_empty() {
            self.inbox().annotations.get_or_insert_default().aliases = Some(Arc::new(aliases));
        }
    }

    pub(crate) fn set_host_names(&self, names: Option<Vec<String>>) {
        self.inbox().host_names = names.map(Arc::from);
    }

    pub(crate) fn set_introduction(&self, introduction: Box<Introduction>) {
        self.inbox().introduction = Some(introduction.into());
    }

    /// Leaves a step of the op `once` for the thread that will read its name's stamp.
    pub(crate) fn add_once_call(&self, call: &Arc<OnceCall>) {
        let mut inbox = self.inbox();
        let calls = &mut inbox.annotations.get_or_insert_default().once_calls;
        calls.retain(|call| call.strong_count() > 0);
        calls.push(Arc::downgrade(call));
    }

    /// Remembers that a `look` has just found no ended run under this name.
    pub(crate) fn note_no_end(&self, name: &LockName) {
        let mut inbox = self.inbox();
        let seen = &mut inbox.annotations.get_or_insert_default().saw_no_end_ms;
        // No job has more names, so these are left from earlier waits.
        if seen.len() >= LOCKS_PER_REQUEST_MAX && !seen.contains_key(name) {
            seen.clear();
        }
        seen.insert(name.clone(), clock::now_ms());
    }

    /// Returns whether a `look` has found no ended run under this name in the last `waited_ms`.
    pub(crate) fn saw_no_end(&self, name: &LockName, waited_ms: u64) -> bool {
        let inbox = self.inbox();
        let seen_ms = inbox.annotations.as_ref().and_then(|annotations| annotations.saw_no_end_ms.get(name));
        seen_ms.is_some_and(|seen_ms| clock::now_ms().saturating_sub(*seen_ms) < waited_ms)
    }

    pub(crate) fn has_skip_within(&self, name: &LockName) -> bool {
        self.inbox().annotations.as_ref().is_some_and(|annotations| annotations.skipped_within.contains(name))
    }

    pub(crate) fn forget_skip_within(&self, name: &LockName) {
        if let Some(annotations) = &mut self.inbox().annotations {
            annotations.skipped_within.remove(name);
        }
    }

    /// Returns the session's unanswered step of the op `once` under this name.
    pub(super) fn once_call(&self, name: &LockName) -> Option<Arc<OnceCall>> {
        let inbox = self.inbox();
        let calls = &inbox.annotations.as_ref()?.once_calls;
        calls.iter().filter_map(Weak::upgrade).find(|call| call.request.lock == *name && call.result.get().is_none())
    }

    /// Records which processes keep the session's locks after its command has ended, for listings.
    /// Returns whether they have changed.
    pub(crate) fn set_background(&self, processes: Vec<BackgroundProcess>) -> bool {
        let mut inbox = self.inbox();
        let annotations = inbox.annotations.get_or_insert_default();
        let has_changed = annotations.background != processes;
        annotations.background = processes;
        has_changed
    }
}

#[derive(Debug)]
pub(crate) struct Mailboxes {
    /// The mailboxes by session number. Each shard is ordered, for listings.
    pub(super) shards: [Mutex<BTreeMap<u64, Arc<Mailbox>>>; SHARDS],
    pub(crate) stop_keys: StopKeys,
    next: AtomicU64,
    open: AtomicUsize,
    open_max: usize,
    /// Is notified when the last session has ended.
    emptied: Notify,
    stopping: AtomicBool,
    handing_over: AtomicBool,
    /// The moment at which the session limit last caused a search for unused sessions.
    made_room_ms: AtomicU64,
}

/// The session limit is reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this daemon already serves {sessions_max} sessions, its limit; try again later, or raise --sessions")]
pub(crate) struct TooManySessionsError {
    /// The limit.
    pub sessions_max: usize,
}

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

    /// Opens the mailbox of a new session, and gives the session its number.
    ///
    /// # Errors
    /// If the session limit is reached.
    pub(crate) fn open(&self) -> Result<OpenedMailbox, TooManySessionsError> {
        // Counting before the check keeps simultaneous connections from exceeding the limit.
        let open_before = self.open.fetch_add(1, Ordering::SeqCst);
        if open_before >= self.open_max {
            self.uncount();
            return Err(self.refuse_and_make_room());
        }
        let id = SessionId(self.next.fetch_add(1, Ordering::Relaxed));
        let mailbox: Arc<Mailbox> = Arc::default();
        mailbox.inbox().silent_since = Some(clock::now());
        self.shard(id).insert(id.0, Arc::clone(&mailbox));
        // The flags are read after the insertion, and set before their notices are posted. So this
        // session either sees a flag here, or is found by the thread that has set it.
        if self.stopping.load(Ordering::SeqCst) {
            mailbox.push_without_waking(Notice::Stop);
        }
        if self.handing_over.load(Ordering::SeqCst) {
            mailbox.push_without_waking(Notice::HandOver);
        }
        Ok(OpenedMailbox { id, mailbox })
    }

    /// Opens the mailbox of a session that the previous process has handed over, under its old
    /// number. The session limit does not apply, because the session already exists.
    #[must_use]
    pub(crate) fn reopen(&self, session: SessionId, introduction: Option<Box<Introduction>>) -> Arc<Mailbox> {
        self.open.fetch_add(1, Ordering::SeqCst);
        self.next.fetch_max(session.0 + 1, Ordering::Relaxed);
        let mailbox: Arc<Mailbox> = Arc::default();
        mailbox.inbox().introduction = introduction.map(Arc::from);
        self.shard(session).insert(session.0, Arc::clone(&mailbox));
        mailbox
    }

    #[must_use]
    pub(crate) fn is_open(&self, session: SessionId) -> bool {
        self.shard(session).contains_key(&session.0)
    }

    /// A restart passes this to the daemon's next process, so that no number is used twice.
    pub(crate) fn next_id(&self) -> u64 {
        self.next.load(Ordering::Relaxed)
    }

    pub(crate) fn skip_ids_below(&self, next: u64) {
        self.next.fetch_max(next, Ordering::Relaxed);
    }

    /// Checks whether there is room for another session, without reserving it. Call this before a
    /// handshake at whose end the session is opened.
    ///
    /// # Errors
    /// If the session limit is reached.
    pub(crate) fn check_room(&self) -> Result<(), TooManySessionsError> {
        if self.count() < self.open_max { Ok(()) } else { Err(self.refuse_and_make_room()) }
    }

    /// Returns the error for a client that has met the session limit. It also closes sessions that
    /// have never sent a request, to make room for the next clients. Finding those takes some
    /// milliseconds, so that happens at most every [`MAKE_ROOM_EVERY_MS`].
    fn refuse_and_make_room(&self) -> TooManySessionsError {
        let now = clock::now();
        let last_ms = self.made_room_ms.load(Ordering::Relaxed);
        let is_due = now.since(Moment(last_ms)) >= Millis(MAKE_ROOM_EVERY_MS);
        // If several threads find it due, only the one that updates the time searches.
        if is_due && self.made_room_ms.compare_exchange(last_ms, now.0, Ordering::Relaxed, Ordering::Relaxed).is_ok() {
            self.close_unused();
        }
        TooManySessionsError { sessions_max: self.open_max }
    }

    /// Later notices for the session are dropped.
    pub(crate) fn close(&self, session: SessionId) {
        if self.shard(session).remove(&session.0).is_some() {
            self.uncount();
        }
    }

    fn uncount(&self) {
        let open_before = self.open.fetch_sub(1, Ordering::SeqCst);
        if open_before == 1 {
            self.emptied.notify_waiters();
        }
    }

    #[must_use]
    pub(crate) fn count(&self) -> usize {
        self.open.load(Ordering::SeqCst)
    }

    /// Posts a notice, unless the session has ended. The caller has to wake the returned waker, and
    /// can first release any mutex that it holds.
    pub(crate) fn post(&self, session: SessionId, notice: Notice) -> Option<Waker> {
        let mailbox = self.find(session)?;
        deliver(&mailbox, notice)
    }

    pub(super) fn post_and_wake(&self, session: SessionId, notice: Notice) {
        if let Some(waker) = self.post(session, notice) {
            waker.wake();
        }
    }

    /// Makes room for new sessions by ending those that have been connected for [`UNUSED_AFTER_MS`]
    /// without sending a request: the oldest first, and at most [`UNUSED_AT_ONCE`]. Returns whether
    /// there were any.
    pub(crate) fn close_unused(&self) -> bool {
        let connected_by = clock::now() - Millis(UNUSED_AFTER_MS);
        let mut unused = Vec::new();
        for shard in &self.shards {
            for mailbox in locked(shard).values() {
                if let Some(since) = mailbox.silent_since()
                    && since <= connected_by
                {
                    unused.push((since, Arc::clone(mailbox)));
                }
            }
        }
        unused.sort_unstable_by_key(|(since, _)| *since);
        for (_, mailbox) in unused.iter().take(UNUSED_AT_ONCE) {
            // This keeps the next search from picking the same session again.
            mailbox.record_first_request();
            deliver_and_wake(mailbox, Notice::Unused);
        }
        !unused.is_empty()
    }

    /// Tells every session, including those that open later, that the daemon is stopping.
    pub(crate) fn stop_all(&self) {
        self.stopping.store(true, Ordering::SeqCst);
        self.post_to_all(|| Notice::Stop);
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::SeqCst)
    }

    /// Tells every session, including those that open later, that the daemon restarts. Each then
    /// stops between two messages, so that the next process can continue it.
    pub(crate) fn hand_over_all(&self) {
        self.handing_over.store(true, Ordering::SeqCst);
        self.post_to_all(|| Notice::HandOver);
    }

    pub(super) fn is_handing_over(&self) -> bool {
        self.handing_over.load(Ordering::SeqCst)
    }

    pub(super) fn post_to_all(&self, notice: fn() -> Notice) {
        for shard in 0..SHARDS {
            self.post_to_shard(shard, notice);
        }
    }

    pub(super) fn post_to_shard(&self, shard: usize, notice: fn() -> Notice) {
        // The list is copied, so that the shard is not locked while the sessions are woken.
        let mailboxes: Vec<_> = locked(&self.shards[shard]).values().cloned().collect();
        for mailbox in &mailboxes {
            deliver_and_wake(mailbox, notice());
        }
    }

    /// Waits until there are no sessions. A stopping daemon does this so that its holders can
    /// finish before it exits and their locks become free.
    pub(crate) async fn emptied(&self) {
        loop {
            // The future is created before the check, so that a notification in between is not
            // lost.
            let emptied = self.emptied.notified();
            if self.count() == 0 {
                return;
            }
            emptied.await;
        }
    }

    /// The description of a session that has ended is empty.
    pub(crate) fn description(&self, session: SessionId) -> Description {
        match self.find(session) {
            Some(mailbox) => mailbox.description(),
            None => Description::default(),
        }
    }

    /// Remembers that a scheduled run within `session` was skipped under a name that it holds.
    pub(crate) fn note_skip_within(&self, session: SessionId, name: &LockName) {
        let Some(mailbox) = self.find(session) else { return };
        let mut inbox = mailbox.inbox();
        let names = &mut inbox.annotations.get_or_insert_default().skipped_within;
        // No job has more names, so these are left from earlier holds.
        if names.len() >= LOCKS_PER_REQUEST_MAX && !names.contains(name) {
            names.clear();
        }
        names.insert(name.clone());
    }

    pub(crate) fn background(&self, session: SessionId) -> Vec<BackgroundProcess> {
        let Some(mailbox) = self.find(session) else { return Vec::new() };
        match &mailbox.inbox().annotations {
            Some(annotations) => annotations.background.clone(),
            None => Vec::new(),
        }
    }

    #[must_use]
    pub(crate) fn delay(&self, session: SessionId) -> Option<Delay> {
        self.find(session)?.delay()
    }

    pub(crate) fn timing(&self, session: SessionId) -> Option<ClientTiming> {
        self.find(session)?.facts.timing()
    }

    /// Returns after how long the last of the *revoked* holders (those that were told to stop, and
    /// keep their locks meanwhile) loses its locks, or `None` if none has time left. If one has, a
    /// stopping daemon leaves its locks to the keeper instead of freeing them.
    pub(crate) fn longest_delay_left(&self) -> Option<Millis> {
        let mut until = Moment::BOOT;
        for shard in &self.shards {
            let mailboxes: Vec<_> = locked(shard).values().cloned().collect();
            for mailbox in mailboxes {
                if mailbox.facts.locks() > 0
                    && let Some(delay) = mailbox.delay()
                {
                    until = until.max(delay.until);
                }
            }
        }
        let now = clock::now();
        if until < now { None } else { Some(until.since(now)) }
    }

    pub(crate) fn has_deadline(&self, session: SessionId) -> bool {
        self.find(session).is_some_and(|mailbox| mailbox.facts.has_deadline())
    }

    pub(super) fn find(&self, session: SessionId) -> Option<Arc<Mailbox>> {
        self.shard(session).get(&session.0).cloned()
    }

    /// The table is split by session number, so that threads which post to different sessions
    /// rarely wait for each other.
    fn shard(&self, session: SessionId) -> MutexGuard<'_, BTreeMap<u64, Arc<Mailbox>>> {
        let shard_count = SHARDS as u64;
        let index = usize::try_from(session.0 % shard_count).expect("there are few shards");
        locked(&self.shards[index])
    }
}

/// Adds a notice to a mailbox. Returns the session's waker if the session is waiting for notices:
/// the caller has to wake it.
pub(super) fn deliver(mailbox: &Mailbox, notice: Notice) -> Option<Waker> {
    let mut inbox = mailbox.inbox();
    inbox.notices.push(notice);
    inbox.waker.take()
}

fn deliver_and_wake(mailbox: &Mailbox, notice: Notice) {
    if let Some(waker) = deliver(mailbox, notice) {
        waker.wake();
    }
}
