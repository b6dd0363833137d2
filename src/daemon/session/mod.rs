//! One session: what it holds and asks, and the rules between a client's requests and the engine.
//! It takes decoded messages and notices, and appends replies to a buffer; it knows no socket.
//!
//! Its connection gives it a [`turn`](Session::turn) when something has happened, and learns from
//! the result what the session waits for. Anything that takes longer than a turn is `Work`, and
//! waits in one queue.
//!
//! Every answer of the engine is a notice in the session's mailbox, and `notices` has the one loop
//! that handles them, in the order in which the engine decided. Only a request that takes the
//! `fast_path` needs no notice.
//!
//! [`Session`] has what concerns its own locks, its waits, the order of its replies and its end.
//! Requests that read or configure the rest of the daemon are plain functions in `queries`.
//!
//! To follow a request for a lock, start with the diagram in `acquire`.

mod acquire;
mod agreement;
mod answers;
mod budgets;
mod bye;
mod caller;
mod delay;
mod fast_path;
mod hand_over;
mod held;
mod job;
mod notices;
mod once;
mod pending;
mod postponed;
mod queries;
mod refused;
mod rights;
#[cfg(test)]
mod tests;
mod turn;
mod v0;
mod v1;
mod watch;
mod work;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Instant;

use tungstenite::protocol::frame::coding::CloseCode;

use crate::base::time_slice::TimeSlice;
use crate::daemon::locks::mailbox::Mailbox;
use crate::daemon::locks::{LockInput, Source};
use crate::daemon::shared::Shared;
use acquire::replace::Preemptible;
use agreement::Agreement;
use budgets::Charged;
use bye::Bye;
use caller::Rights;
pub(crate) use delay::Disconnect;
use delay::Revoked;
use distrilock_engine::{Asked, Input, RequestId, SessionId, Withdrawal};
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::Rejected;
use distrilock_protocol::{Codec, Incoming, Violation};
pub(crate) use hand_over::HandedSession;
use held::Held;
use job::Nesting;
use pending::{Pending, PendingRequests, ReplyTo, RequestKind};
use postponed::Postponed;
pub(crate) use queries::listing::PartialListing;
pub(crate) use queries::peek::Scope;
use rights::is_about_held;
pub(crate) use turn::{Next, WaitsFor, Wake};
use watch::Watching;
pub(crate) use work::Needs;
use work::Work;

/// The state of one client's connection: the locks that it holds, and its unanswered requests.
///
/// Its main methods are in these modules:
///
/// - `turn` runs the session once on its thread: `turn`, `waits_for`.
/// - `v0` and `v1` handle the requests and replies of each protocol: `request_v0`, `reply_v0`,
///   `request_v1`, `reply_v1`, `reply`, `refuse`, `send_refused`.
/// - `fast_path` serves uncontended requests: `try_fast_answer`, `try_fast_acquire`,
///   `try_fast_release`, `is_quiet`.
/// - `postponed` keeps an acquire back until the disk has the lock delay: `must_postpone`,
///   `postpone`, `resume_postponed`.
/// - `notices` handles the answers of the engine: `read_notices`, `handle`.
/// - `work` does whatever takes more than a turn: `begin`, `run_work`, `step`, `refuse_waits`.
/// - `acquire::admission` decides what may be acquired: `admit`, `refusal_by_settings`,
///   `pause_in_the_way`.
/// - `acquire::driver` runs an acquire: `acquire`, `start_acquire`, `drive`, `part_gone`.
/// - `acquire::replace` implements `replace` and `sequence`: `newest_check`, `on_replaced`,
///   `remove_preemptible`.
/// - `acquire::reply` words grants and refusals: `reply_granted`, `reply_refused`, `word_refusal`.
/// - `answers` decides when a query is answered: `list`, `history`, `health`, `configure`, `drain`,
///   `answer_now`, `answer`.
/// - `budgets` enforces limits and quotas: `charge`, `discharge`, `refusal_by_limits`,
///   `refusal_by_quota`.
/// - `rights` applies the access rules: `caller`, `present`, `restrict`, `refresh_rights`,
///   `denial_of_lock`, `sees`.
/// - `job` handles sessions that run within others: `job`, `member`, `is_held_around`,
///   `is_blocked_by_job`.
/// - `once` implements the op `once`: `once`, `reply_to_once`.
/// - `watch` implements the op `watch`: `watch`, `on_new_snapshot`, `show`.
/// - `delay` handles revocations and lock delays: `timing`, `revoke`, `stop`, `disconnected`,
///   `keep_locks`, `tell_loss`.
/// - `bye` ends the session: `bye`, `leave`, `finish_bye_if_done`.
/// - `hand_over` handles a restart: `hand_over`, `taken_over`, `is_at_rest`, `close`.
#[derive(Debug)]
pub(crate) struct Session {
    id: SessionId,
    shared: Arc<Shared>,
    mailbox: Arc<Mailbox>,
    codec: Codec,
    /// The locks that the client has been granted. Reserved parts of an acquire are not among them.
    held: Held,
    requests: PendingRequests,
    next_request: u64,
    /// Whether something since the last reading of notices may have closed a cycle of sessions
    /// that wait for each other.
    needs_deadlock_check: bool,
    /// The last request whose wait was cancelled. The box keeps idle sessions small.
    last_cancelled: Option<Box<RequestId>>,
    /// Why the session is over. It may still keep its locks for a lock delay.
    end: Option<End>,
    /// Set while the client's `bye` is unanswered.
    bye: Option<Box<Bye>>,
    /// Work that did not fit into one time slice, and continues in the session's later turns.
    work: VecDeque<Work>,
    /// Set while an acquire waits for the disk to have the session's lock delay.
    postponed: Option<Box<Postponed>>,
    /// Whether the daemon is restarting, and its next process will continue the session.
    hands_over: bool,
    reading: Reading,
    /// Whether the last reading of notices reached its time limit and left some in the mailbox.
    unread: bool,
    /// How much of the daemon's budgets the session uses.
    charged: Charged,
    /// What the client has been shown so far, if it has sent `watch`.
    watching: Option<Watching>,
    rights: Rights,
    /// Whether the client has sent `restrict`, after which it can only keep and release its locks.
    is_restricted: bool,
    /// Whether the session runs within other sessions (the op `job`).
    nesting: Nesting,
    /// Whether an acquire with `if_agreed`, sent right behind the handshake, counts.
    agreement: Agreement,
    /// Set once the session is revoked. It keeps its locks until its time to stop is over.
    revoked: Option<Box<Revoked>>,
    /// The locks that it has asked for with `replace`, and so has agreed to give up to newer
    /// requests.
    preemptibles: BTreeMap<LockName, Preemptible>,
}

/// Whether the session is in the middle of handling its notices. They must be handled in order, so
/// that never starts a second time from within.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reading {
    Idle,
    /// It is handling notices that it has taken out of its mailbox, or an acquire's effects.
    Taken,
    /// Like `Taken`, but it has submitted an input since, so the mailbox may have new notices.
    More,
}

/// Why a session ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// The peer closed, or said bye.
    Goodbye,
    /// The peer broke the protocol.
    Violation(Violation),
    /// A lock is lost, and the peer's protocol has no other way to say so.
    LockLost,
    /// It was revoked, for example by a kick or by a newer request.
    Revoked,
    /// It has never sent a request, and the daemon has reached its limit of sessions.
    Unused,
    /// Its identity has reached its limit of sessions.
    Refused,
    /// The daemon stops.
    Stop,
    /// Its connection is gone.
    Disconnected,
}

impl Session {
    #[must_use]
    pub(crate) fn new(id: SessionId, shared: Arc<Shared>, mailbox: Arc<Mailbox>, codec: Codec) -> Self {
        Self {
            id,
            shared,
            mailbox,
            codec,
            held: Held::default(),
            requests: PendingRequests::default(),
            next_request: 0,
            needs_deadlock_check: false,
            last_cancelled: None,
            end: None,
            bye: None,
            work: VecDeque::new(),
            postponed: None,
            hands_over: false,
            reading: Reading::Idle,
            unread: false,
            charged: Charged::default(),
            watching: None,
            rights: Rights::default(),
            is_restricted: false,
            nesting: Nesting::Unsaid,
            agreement: Agreement::New,
            revoked: None,
            preemptibles: BTreeMap::new(),
        }
    }

    #[must_use]
    pub(crate) fn id(&self) -> SessionId {
        self.id
    }

    #[must_use]
    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }

    #[must_use]
    pub(crate) fn codec(&self) -> &Codec {
        &self.codec
    }

    /// Returns why the session is over, if it is. No more input may be read then.
    #[must_use]
    pub(crate) fn ended(&self) -> Option<&End> {
        self.end.as_ref()
    }

    /// Whether the session may handle its next message. It must wait while a request of version 0.1
    /// is unanswered, since those are answered in order, and while too many requests are
    /// unanswered or postponed.
    fn can_receive(&self) -> bool {
        if self.postponed.as_ref().is_some_and(|postponed| !postponed.takes_more()) {
            return false;
        }
        self.is_attentive() && !self.requests.any_of_v0() && !self.asks_too_much()
    }

    /// Whether the session is in normal service: it is not ending or being handed over, and it has
    /// handled all notices from the engine that it began to read. Those have to reach the client
    /// before any later reply.
    fn is_attentive(&self) -> bool {
        self.end.is_none() && self.bye.is_none() && !self.hands_over && !self.unread
    }

    /// Dispatches the first message of `input`, and returns its length in bytes. Returns `None` if
    /// the message is incomplete, or if it breaks the protocol, which ends the session.
    fn receive(&mut self, input: &[u8], out: &mut Vec<u8>) -> Option<usize> {
        let (bytes, incoming) = match self.codec.next(input, out) {
            Ok(Some(message)) => message,
            Ok(None) => return None,
            Err(violation) => {
                self.violate(violation, out);
                return None;
            }
        };
        self.count(&incoming);
        if let Incoming::V1(Ok(request)) = &incoming
            && agreement::is_withdrawn(request, &input[bytes..], &self.codec)
        {
            self.agreement = Agreement::Refused;
        }
        if self.must_postpone(&incoming) {
            self.postpone(incoming);
        } else {
            self.handle_message(incoming, out);
        }
        Some(bytes)
    }

    #[inline]
    fn handle_message(&mut self, incoming: Incoming, out: &mut Vec<u8>) {
        match incoming {
            Incoming::Nothing => {}
            Incoming::Closed => self.end_by(End::Goodbye),
            Incoming::V0(..) if self.is_restricted => self.refuse_restricted(None, out),
            Incoming::V1(Ok(request)) if self.is_restricted && !is_about_held(&request.op) => {
                self.refuse_restricted(request.id.as_ref(), out);
            }
            Incoming::V0(request, form) => self.request_v0(&request, form, out),
            Incoming::V1(Ok(request)) => self.request_v1(request, out),
            Incoming::V1(Err(Rejected { id, error, message })) => self.refuse(id.as_ref(), error, &message, out),
        }
    }

    fn count(&self, incoming: &Incoming) {
        let op = match incoming {
            Incoming::Nothing | Incoming::Closed => return,
            Incoming::V0(request, _) => v0::op_of(request.command),
            Incoming::V1(Ok(request)) => request.op.word(),
            Incoming::V1(Err(_)) => "",
        };
        let dialect = self.codec.dialect();
        self.shared.telemetry.counts.requested(dialect, op);
        self.mailbox.facts.set_dialect(dialect);
    }

    /// Ends a session whose client does not read its replies, so that they cannot fill the daemon's
    /// memory. `bytes` are waiting to be sent, and `bytes_max` is the limit.
    pub(crate) fn give_up(&mut self, bytes: usize, bytes_max: usize) {
        self.end_by(End::Violation(Violation::SlowReader { bytes, bytes_max }));
    }

    fn violate(&mut self, violation: Violation, out: &mut Vec<u8>) {
        self.codec.violated(&violation, out);
        self.end_by(End::Violation(violation));
    }

    fn expire(&mut self, now: Instant, slice: &mut TimeSlice, out: &mut Vec<u8>) {
        self.end_if_revoked(now, out);
        while let Some(pending) = self.requests.take_overdue(now) {
            let asked = pending.asked(self.id);
            self.withdraw(asked, Withdrawal::TimedOut, out);
            if slice.is_over() {
                break;
            }
        }
    }

    /// Asks the engine to take a request out of its queue. The request still gets exactly one
    /// answer (I6), which is a grant if the withdrawal comes too late.
    fn withdraw(&mut self, asked: Asked, why: Withdrawal, out: &mut Vec<u8>) {
        self.submit(&asked.name.clone(), Input::Withdraw { asked, why }, out);
    }

    /// Drops the session's record of a hold. This tells neither the engine nor the client.
    fn forget(&mut self, name: &LockName) {
        if self.held.contains(name) {
            self.requests.no_longer_held(name);
            self.held.remove(name);
            self.remove_preemptible_hold(name);
        }
    }

    /// Gives the engine an input, and handles its answers. If the session is already handling
    /// notices, the loop that does so picks them up instead.
    fn submit(&mut self, name: &LockName, input: LockInput, out: &mut Vec<u8>) {
        // The history marks a request that takes the place of one that it replaces. Without a
        // preemptible request, an advance is only a batch that starts over and returns to its own
        // place.
        if matches!(input, Input::Advance { .. }) && !self.preemptibles.is_empty() {
            self.shared.telemetry.history.marks.inherits(name, self.id);
        }
        self.shared.locks.submit(name, input, Source::Session(self.id, &self.mailbox));
        match self.reading {
            // Read the whole mailbox, not just this answer: notices that were posted earlier must
            // reach the client first.
            Reading::Idle => self.read_notices(&mut TimeSlice::begin(), out),
            Reading::Taken | Reading::More => self.reading = Reading::More,
        }
    }

    /// Sends the engine a request other than an acquire, and remembers where its answer goes.
    /// `input` builds the engine's input once the request has a number. After a release the holder
    /// is no longer [`Preemptible`], so that a newer request does not revoke the session for a lock
    /// that it is giving up.
    fn ask(
        &mut self,
        name: &LockName,
        kind: RequestKind,
        to: ReplyTo,
        out: &mut Vec<u8>,
        input: impl FnOnce(Asked) -> LockInput,
    ) {
        if kind == RequestKind::Release {
            self.remove_preemptible_hold(name);
        }
        let asked = self.add_pending(name, kind, to);
        self.submit(name, input(asked), out);
    }

    fn release_silently(&mut self, name: &LockName, out: &mut Vec<u8>) {
        self.ask(name, RequestKind::Release, ReplyTo::Nobody, out, Input::Release);
    }

    fn add_pending(&mut self, name: &LockName, kind: RequestKind, to: ReplyTo) -> Asked {
        let request = self.new_request_id();
        self.requests.add(Pending::new(request, name, kind, to));
        Asked { name: name.clone(), session: self.id, request }
    }

    fn new_request_id(&mut self) -> RequestId {
        self.next_request += 1;
        RequestId(self.next_request - 1)
    }

    /// Marks the session as over, and drops its unfinished work. Its locks are not released yet,
    /// because its client may still be working: [`Session::leave`] does that later.
    fn end_by(&mut self, end: End) {
        self.end = Some(end);
        self.work.clear();
        self.postponed = None;
    }

    /// If the session is already over, the first reason stands.
    fn finish(&mut self, end: End, code: CloseCode, reason: &str, out: &mut Vec<u8>) {
        if self.end.is_none() {
            self.codec.end(code, reason, out);
            self.end_by(end);
        }
    }
}
