//! One session: what it holds and asks, and the rules between a client's requests and the engine.
//! It takes decoded messages and notices, and appends replies to a buffer; it knows no socket.
//!
//! Its connection gives it a [`turn`](Session::turn) when something has happened, and learns from
//! that what it waits for. What takes longer than a turn is `Work`, in one queue.
//!
//! Every answer of the engine is a [`Notice`] in the session's mailbox, and `read_notices` is the
//! one loop that handles them, in the order in which the engine decided. What a notice makes the
//! session ask is answered by a later notice. Only what takes the `fast_path` needs no notice.
//!
//! To follow a request for a lock, start with the diagram in `acquire`.

mod acquire;
mod admin;
mod agreement;
mod boards;
mod budgets;
mod bye;
mod configure;
mod delay;
mod fast_path;
mod hand_over;
mod health;
mod held;
mod history;
mod job;
mod listing;
mod peek;
mod pending;
mod question;
mod report;
mod rights;
mod stamps;
#[cfg(test)]
mod tests;
mod turn;
mod v0;
mod v1;
mod watch;
mod work;

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Instant;

use tungstenite::protocol::frame::coding::CloseCode;

use crate::base::time_slice::TimeSlice;
use crate::daemon::locks::mailbox::{Mailbox, Notice};
use crate::daemon::locks::{LockInput, Source};
use crate::daemon::shared::Shared;
use crate::limits::NOTICES_AT_ONCE;
use acquire::machine::Input as AcquireInput;
use acquire::replace::Consent;
use agreement::Agreement;
use budgets::Charged;
use bye::Bye;
pub(crate) use delay::Disconnect;
use delay::Revoked;
use distrilock_engine::{Answer, Asked, Input, RequestId, SessionId, Withdrawal};
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{Event, Rejected};
use distrilock_protocol::{Codec, Dialect, Incoming, Violation};
pub(crate) use hand_over::HandedSession;
use held::Held;
use job::Nesting;
pub(crate) use listing::PartialListing;
use pending::{Pending, PendingRequests, ReplyTo, RequestKind};
use question::Question;
use rights::{Rights, is_about_held};
pub(crate) use turn::{Next, WaitsFor, Wake};
use watch::Watching;
pub(crate) use work::Needs;
use work::Work;

thread_local! {
    /// The thread's buffer for a session's notices while it handles them: empty in between.
    static NOTICES: RefCell<Vec<Notice>> = const { RefCell::new(Vec::new()) };
}

/// A session and what is on its way between its client and the engine.
#[derive(Debug)]
pub(crate) struct Session {
    id: SessionId,
    shared: Arc<Shared>,
    mailbox: Arc<Mailbox>,
    codec: Codec,
    held: Held,
    requests: PendingRequests,
    next_request: u64,
    /// Since it last handled notices, it may have closed a cycle of sessions that wait for each
    /// other, if it waits.
    needs_deadlock_check: bool,
    /// The last request whose wait was cancelled.
    last_cancelled: Option<RequestId>,
    end: Option<End>,
    /// Its client has said goodbye, and has no answer yet.
    bye: Option<Box<Bye>>,
    /// What it could not do in one turn.
    work: VecDeque<Work>,
    /// The next process of the daemon will continue it.
    hands_over: bool,
    reading: Reading,
    /// Notices are left in the mailbox, since handling those before them took long.
    unread: bool,
    /// What it has of the daemon's budgets.
    charged: Charged,
    /// What its client has been shown, if it watches the locks.
    watching: Option<Watching>,
    rights: Rights,
    /// Its client has given up every right but to keep and release what it holds.
    is_restricted: bool,
    nesting: Nesting,
    agreement: Agreement,
    /// Somebody has ended it, and it has some time left.
    revoked: Option<Box<Revoked>>,
    /// The locks for which newer requests may replace its own.
    consents: BTreeMap<LockName, Consent>,
}

/// Whether the session handles its notices right now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reading {
    /// It does not.
    Idle,
    /// It handles those that it has taken out of its mailbox.
    Taken,
    /// It does, and has submitted something since: there may be more in the mailbox.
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
    /// Somebody has ended it.
    Revoked,
    /// It has never asked anything, and others need its place.
    Unused,
    /// Its identity has as many sessions as it may have.
    Refused,
    /// The daemon stops.
    Stop,
    /// Its connection is gone.
    Disconnected,
}

impl Session {
    /// A session that has just connected.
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
            consents: BTreeMap::new(),
        }
    }

    /// Its identity.
    #[must_use]
    pub(crate) fn id(&self) -> SessionId {
        self.id
    }

    /// What it shares with all sessions.
    #[must_use]
    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }

    /// Its connection's framing and dialect.
    #[must_use]
    pub(crate) fn codec(&self) -> &Codec {
        &self.codec
    }

    /// Why it ends, if it does: nothing more may be read.
    #[must_use]
    pub(crate) fn ended(&self) -> Option<&End> {
        self.end.as_ref()
    }

    /// Whether it may receive its next message: requests of version 0.1 are answered one after the
    /// other.
    fn can_receive(&self) -> bool {
        self.is_attentive() && !self.requests.any_of_v0() && !self.asks_too_much()
    }

    /// Whether it is not about to end or to go to the next process, and has read its notices.
    fn is_attentive(&self) -> bool {
        self.end.is_none() && self.bye.is_none() && !self.hands_over && !self.unread
    }

    /// Handles the first message of `input`, if all of it is there. Returns how many bytes it had.
    fn receive(&mut self, input: &[u8], out: &mut Vec<u8>) -> Option<usize> {
        match self.codec.next(input, out) {
            Ok(None) => None,
            Ok(Some((bytes, incoming))) => {
                self.count(&incoming);
                match incoming {
                    Incoming::Nothing => {}
                    Incoming::Closed => self.end_by(End::Goodbye),
                    Incoming::V0(..) if self.is_restricted => self.refuse_restricted(None, out),
                    Incoming::V1(Ok(request)) if self.is_restricted && !is_about_held(&request.op) => {
                        self.refuse_restricted(request.id.as_ref(), out);
                    }
                    Incoming::V0(request, form) => self.request_v0(&request, form, out),
                    Incoming::V1(Ok(request)) => {
                        if agreement::is_withdrawn(&request, &input[bytes..], &self.codec) {
                            self.agreement = Agreement::Refused;
                        }
                        self.request_v1(request, out);
                    }
                    Incoming::V1(Err(Rejected { id, error, message })) => {
                        self.refuse(id.as_ref(), error, &message, out)
                    }
                }
                Some(bytes)
            }
            Err(violation) => {
                self.violate(violation, out);
                None
            }
        }
    }

    /// Counts a request, and keeps what the client speaks for those who look.
    fn count(&self, incoming: &Incoming) {
        let op = match incoming {
            Incoming::Nothing | Incoming::Closed => return,
            Incoming::V0(request, _) => v0::op_of(request.command),
            Incoming::V1(Ok(request)) => request.op.word(),
            Incoming::V1(Err(_)) => "",
        };
        let dialect = self.codec.dialect();
        self.shared.telemetry.counts.requested(dialect, op);
        self.mailbox.facts.speaks(dialect);
    }

    /// Ends a session whose client does not read its replies.
    pub(crate) fn give_up(&mut self, bytes: usize, bytes_max: usize) {
        self.end_by(End::Violation(Violation::SlowReader { bytes, bytes_max }));
    }

    /// The peer broke the protocol.
    fn violate(&mut self, violation: Violation, out: &mut Vec<u8>) {
        self.codec.violated(&violation, out);
        self.end_by(End::Violation(violation));
    }

    /// Handles the notices in the mailbox, and those that follow from what they make the session
    /// ask, until none is left or the time is over.
    fn read_notices(&mut self, slice: &mut TimeSlice, out: &mut Vec<u8>) {
        assert_eq!(
            self.reading,
            Reading::Idle,
            "a notice never makes the session read the next ones before it is handled"
        );
        let mut notices = NOTICES.take();
        self.unread = loop {
            self.reading = Reading::Taken;
            let more = self.mailbox.drain_into(&mut notices, NOTICES_AT_ONCE);
            for notice in notices.drain(..) {
                self.handle(notice, out);
            }
            if !more && self.reading == Reading::Taken {
                break false;
            }
            if slice.is_over() {
                break !self.mailbox.is_empty();
            }
        };
        self.reading = Reading::Idle;
        NOTICES.set(notices);
        self.charge();
        self.mailbox.facts.holds(self.held.len());
        self.mailbox.facts.set_has_deadline(self.requests.deadline().is_some());
        // All answers are in: a request that is still pending waits.
        if !self.unread && std::mem::take(&mut self.needs_deadlock_check) && self.requests.waits() > 0 {
            self.shared.deadlocks.look();
        }
    }

    /// Ends the waits whose time is over, as many as this turn has time for, and the session if its
    /// own time is over.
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

    fn withdraw(&mut self, asked: Asked, why: Withdrawal, out: &mut Vec<u8>) {
        self.submit(&asked.name.clone(), Input::Withdraw { asked, why }, out);
    }

    fn handle(&mut self, notice: Notice, out: &mut Vec<u8>) {
        self.mark_if_replaced(&notice);
        match notice {
            Notice::Answer { name, request, answer } => self.answered(&name, request, answer, out),
            Notice::Lost { name, reason } => {
                let was_reserved = self.is_reserved(&name);
                self.forget(&name);
                self.part_gone(&name, Answer::Lost(reason), out);
                if was_reserved {
                    // The client was never told that it holds the lock: the refusal is enough.
                } else if self.codec.dialect() == Dialect::JsonV1 {
                    self.codec.send_v1(&Event::Lost { lock: name.as_str().into(), reason: Some(reason.into()) }, out);
                } else {
                    self.finish(End::LockLost, CloseCode::Error, &format!("the lock {name} is lost: {reason}"), out);
                }
            }
            // Version 0.1 has no message for it.
            Notice::Doubt { name, valid_ms } if self.codec.dialect() == Dialect::JsonV1 => {
                let lock = name.as_str().into();
                let event = match valid_ms {
                    Some(valid_ms) => Event::Suspect { lock, valid_ms },
                    None => Event::Held { lock },
                };
                self.codec.send_v1(&event, out);
            }
            Notice::Doubt { .. } => {}
            Notice::Ready(ticket) => self.stop_awaiting(|_, awaited| awaited == ticket),
            Notice::SettingsChanged(request) => self.drive(request, AcquireInput::SettingsChanged, out),
            Notice::NewSnapshot => self.snapshot_is_new(),
            Notice::Revoked(revocation) => self.revoked(&revocation, out),
            Notice::Replaced(replacement) => self.replaced(*replacement, out),
            Notice::Inherited(request, place_ms) => self.drive(request, AcquireInput::Inherited(place_ms), out),
            Notice::Checked(request, verdict) => match self.requests.get(request).map(|pending| pending.kind) {
                Some(RequestKind::Sequence) => self.reply_to_sequence(request, *verdict, out),
                _ => self.drive(request, AcquireInput::Verdict(*verdict), out),
            },
            // It has asked for something just now.
            Notice::Unused if self.rights.has_place => {}
            Notice::Unused => {
                let reason = "closed to make room: it has not asked anything";
                self.finish(End::Unused, CloseCode::Policy, reason, out);
            }
            Notice::Draining => self.refuse_waits(),
            Notice::RulesChanged(after) => self.check_what_it_holds(after, out),
            Notice::HandOver => {
                self.hands_over = true;
                self.answer_all_questions(out);
            }
            Notice::Stop => self.stop(out),
        }
        self.say_bye(out);
    }

    /// The engine has answered a request.
    fn answered(&mut self, name: &LockName, request: RequestId, answer: Answer, out: &mut Vec<u8>) {
        let acquire = self.requests.acquire_of(name);
        let is_verifying = acquire.is_some_and(|acquire| acquire.machine.is_verifying(name));
        if let Some(number) = acquire.filter(|it| it.engine_request == request).map(|it| it.number) {
            if matches!(answer, Answer::Lost(_)) {
                self.forget(name);
            }
            return self.drive(number, AcquireInput::Answer(answer), out);
        }
        let Some(Pending { kind, to, .. }) = self.requests.remove(request) else { return };
        if kind == RequestKind::Release && is_verifying {
            // It was sent before the grant was read. The older request gets its reply first.
            self.part_gone(name, Answer::Cancelled, out);
        }
        if kind == RequestKind::Release || matches!(answer, Answer::Lost(_)) {
            self.forget(name);
        }
        match (to, answer) {
            (ReplyTo::V0(form, command), answer) => self.reply_v0(form, command, name, answer, out),
            (ReplyTo::V1(id), Answer::Peeked(view)) if kind == RequestKind::PeekAll => {
                self.look_everywhere(Question::Peek { id, lock: name.clone(), view }, out);
            }
            (ReplyTo::V1(id), answer) => self.reply_v1(id.as_ref(), name, answer, out),
            (ReplyTo::ReleaseAll(release), _) => {
                if let Some((id, locks)) = Arc::into_inner(release) {
                    self.reply_to_release_all(id.as_ref(), &locks, out);
                }
            }
            // Its acquire has abandoned it.
            (ReplyTo::Nobody, Answer::Granted { already: false, .. }) => self.release_silently(name, out),
            (ReplyTo::Nobody, _) => {}
        }
        if kind == RequestKind::Release {
            // A batch may have counted on it, since the session held it before.
            self.part_gone(name, Answer::Cancelled, out);
        }
    }

    /// The session does not hold a lock any more.
    fn forget(&mut self, name: &LockName) {
        if self.held.contains(name) {
            self.requests.no_longer_held(name);
            self.held.remove(name);
            self.end_consent_of_holder(name);
        }
    }

    fn submit(&mut self, name: &LockName, input: LockInput, out: &mut Vec<u8>) {
        // Without a consent, a batch that starts over only returns to its own place.
        if matches!(input, Input::Advance { .. }) && !self.consents.is_empty() {
            self.shared.telemetry.history.marks.inherits(name, self.id);
        }
        self.shared.locks.submit(name, input, Source::Session(self.id, &self.mailbox));
        match self.reading {
            // All notices are read: those that others have posted before come first, in the
            // engine's order.
            Reading::Idle => self.read_notices(&mut TimeSlice::begin(), out),
            Reading::Taken | Reading::More => self.reading = Reading::More,
        }
    }

    /// Asks the engine, and remembers how to answer.
    fn ask(
        &mut self,
        name: &LockName,
        kind: RequestKind,
        to: ReplyTo,
        out: &mut Vec<u8>,
        input: impl FnOnce(Asked) -> LockInput,
    ) {
        if kind == RequestKind::Release {
            self.end_consent_of_holder(name);
        }
        let asked = self.pend(name, kind, to);
        self.submit(name, input(asked), out);
    }

    /// Releases a lock without a reply to the client.
    fn release_silently(&mut self, name: &LockName, out: &mut Vec<u8>) {
        self.ask(name, RequestKind::Release, ReplyTo::Nobody, out, Input::Release);
    }

    fn pend(&mut self, name: &LockName, kind: RequestKind, to: ReplyTo) -> Asked {
        let request = self.number();
        self.requests.add(Pending::new(request, name, kind, to));
        Asked { name: name.clone(), session: self.id, request }
    }

    fn number(&mut self) -> RequestId {
        self.next_request += 1;
        RequestId(self.next_request - 1)
    }

    /// Nothing that it has begun matters any more.
    fn end_by(&mut self, end: End) {
        self.end = Some(end);
        self.work.clear();
    }

    fn finish(&mut self, end: End, code: CloseCode, reason: &str, out: &mut Vec<u8>) {
        if self.end.is_none() {
            self.codec.end(code, reason, out);
            self.end_by(end);
        }
    }
}
