//! Handles the notices in a session's mailbox, in the order in which they were posted.
//!
//! Handling a notice can submit an input to the engine, whose answer is another notice. That one
//! waits until all earlier ones are handled, so the client learns of events in the engine's order.

use std::cell::RefCell;
use std::sync::Arc;

use distrilock_engine::time::Millis;
use tungstenite::protocol::frame::coding::CloseCode;

use super::acquire::machine::Input as AcquireInput;
use super::pending::{Pending, ReplyTo, RequestKind};
use super::queries::query::Query;
use super::{End, Reading, Session};
use crate::base::time_slice::TimeSlice;
use crate::daemon::locks::mailbox::{Notice, SequenceVerdict};
use crate::limits::NOTICES_AT_ONCE;
use distrilock_engine::{Answer, RequestId};
use distrilock_protocol::Dialect;
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::Event;

thread_local! {
    /// The thread's buffer for a session's notices while it handles them: empty in between.
    static NOTICES: RefCell<Vec<Notice>> = const { RefCell::new(Vec::new()) };
}

impl Session {
    /// Handles notices, including those that this causes, until none is left or the time slice is
    /// over. Then it publishes what the session holds and waits for.
    pub(super) fn read_notices(&mut self, slice: &mut TimeSlice, out: &mut Vec<u8>) {
        assert_eq!(
            self.reading,
            Reading::Idle,
            "a notice never makes the session read the next ones before it is handled"
        );
        let mut notices = NOTICES.take();
        loop {
            self.reading = Reading::Taken;
            let has_more = self.mailbox.drain_into(&mut notices, NOTICES_AT_ONCE);
            for notice in notices.drain(..) {
                self.handle(notice, out);
            }
            let has_submitted = self.reading != Reading::Taken;
            if !has_more && !has_submitted {
                self.unread = false;
                break;
            }
            if slice.is_over() {
                self.unread = !self.mailbox.is_empty();
                break;
            }
        }
        self.reading = Reading::Idle;
        NOTICES.set(notices);

        self.charge();
        self.mailbox.facts.set_lock_count(self.held.len());
        self.mailbox.facts.set_has_deadline(self.requests.deadline().is_some());
        // Only when all answers are in is it certain that a pending request really waits.
        if !self.unread && self.needs_deadlock_check {
            self.needs_deadlock_check = false;
            if self.requests.waits() > 0 {
                self.shared.deadlocks.request_search();
            }
        }
    }

    /// Any notice may be the last thing that a goodbye has been waiting for.
    pub(super) fn handle(&mut self, notice: Notice, out: &mut Vec<u8>) {
        self.mark_if_replaced(&notice);
        match notice {
            Notice::Answer { name, request, answer } => self.on_answer(&name, request, answer, out),
            Notice::Lost { name, reason } => self.on_lost(&name, reason, out),
            Notice::Doubt { name, valid_for } => self.on_doubt(&name, valid_for, out),
            Notice::Ready(ticket) => {
                self.stop_awaiting(|_, awaited| awaited == ticket);
                if let Some(postponed) = &mut self.postponed {
                    postponed.on_ready(ticket);
                }
            }
            Notice::SettingsChanged(request) => self.drive(request, AcquireInput::SettingsChanged, out),
            Notice::NewSnapshot => self.on_new_snapshot(),
            Notice::Revoked(revocation) => self.revoke(&revocation, out),
            Notice::Replaced(replacement) => self.on_replaced(*replacement, out),
            Notice::Inherited(request, place) => self.drive(request, AcquireInput::Inherited(place), out),
            Notice::Checked(request, verdict) => self.on_verdict(request, *verdict, out),
            Notice::Recounted(request, overfull) => self.on_recounted(request, overfull, out),
            // The session has sent its first request since the notice was posted.
            Notice::Unused if self.rights.has_place => {}
            Notice::Unused => {
                let reason = "closed to make room: it has not asked anything";
                self.finish(End::Unused, CloseCode::Policy, reason, out);
            }
            Notice::Draining if self.is_stopped_by_drain() => self.refuse_waits(),
            Notice::Draining => {}
            Notice::RulesChanged(after) => self.recheck_held_locks(after, out),
            Notice::HandOver => {
                self.hands_over = true;
                self.answer_all_queries(out);
            }
            Notice::Stop => self.stop(out),
        }
        self.finish_bye_if_done(out);
    }

    fn on_lost(&mut self, name: &LockName, reason: &'static str, out: &mut Vec<u8>) {
        // Ask first: `part_gone` ends the acquire that has reserved the lock.
        let was_reserved = self.is_reserved(name);
        self.forget(name);
        self.part_gone(name, Answer::Lost(reason), out);
        if was_reserved {
            // The client was never told that it holds the lock, so the refusal is enough.
            return;
        }
        if self.codec.dialect() == Dialect::JsonV1 {
            self.codec.send_v1(&Event::Lost { lock: name.as_str().into(), reason: Some(reason.into()) }, out);
        } else {
            // Version 0.1 has no events. Only the end of the connection can tell the client.
            self.finish(End::LockLost, CloseCode::Error, &format!("the lock {name} is lost: {reason}"), out);
        }
    }

    /// Tells the client that a lock is only certain for another `valid_for`, or with `None` that
    /// the doubt is over. Version 0.1 has no message for either. A doubt arises when the file
    /// server stops answering and may drop the lock; the warning lets the client stop its work in
    /// time.
    fn on_doubt(&mut self, name: &LockName, valid_for: Option<Millis>, out: &mut Vec<u8>) {
        if self.codec.dialect() != Dialect::JsonV1 {
            return;
        }
        let lock = name.as_str().into();
        let event = match valid_for {
            Some(valid_for) => Event::Suspect { lock, valid_ms: valid_for.0 },
            None => Event::Held { lock },
        };
        self.codec.send_v1(&event, out);
    }

    fn on_verdict(&mut self, request: RequestId, verdict: SequenceVerdict, out: &mut Vec<u8>) {
        let is_sequence_op = self.requests.get(request).is_some_and(|pending| pending.kind == RequestKind::Sequence);
        if is_sequence_op {
            self.reply_to_sequence(request, verdict, out);
        } else {
            self.drive(request, AcquireInput::Verdict(verdict), out);
        }
    }

    /// An acquire's answer goes to its state machine. Any other answer completes its request, and
    /// may take a lock away from an unfinished acquire.
    fn on_answer(&mut self, name: &LockName, request: RequestId, answer: Answer, out: &mut Vec<u8>) {
        let is_lost = matches!(answer, Answer::Lost(_));
        let mut is_verifying = false;
        if let Some(acquire) = self.requests.acquire_of(name) {
            if acquire.engine_request == request {
                let number = acquire.number;
                if is_lost {
                    self.forget(name);
                }
                return self.drive(number, AcquireInput::Answer(answer), out);
            }
            is_verifying = acquire.machine.is_verifying(name);
        }

        let Some(Pending { kind, to, .. }) = self.requests.remove(request) else { return };
        let is_release = kind == RequestKind::Release;
        if is_release && is_verifying {
            // The release was sent before the grant was read, and has given that grant up. The
            // acquire is the older request, so it gets its reply first.
            self.part_gone(name, Answer::Cancelled, out);
        }
        if is_release || is_lost {
            self.forget(name);
        }
        self.deliver_answer(name, kind, to, answer, out);
        if is_release {
            // A batch may have counted on the lock, since the session held it before.
            self.part_gone(name, Answer::Cancelled, out);
        }
    }

    fn deliver_answer(&mut self, name: &LockName, kind: RequestKind, to: ReplyTo, answer: Answer, out: &mut Vec<u8>) {
        match to {
            ReplyTo::V0(form, command) => self.reply_v0(form, command, name, answer, out),
            ReplyTo::V1(id) => match answer {
                Answer::Peeked(view) if kind == RequestKind::PeekAll => {
                    self.answer_from_boards(Query::Peek { id, lock: name.clone(), view }, out);
                }
                answer => self.reply_v1(id.as_ref(), name, answer, out),
            },
            ReplyTo::Once(id, call) => self.reply_to_once(id.as_ref(), &call, answer, out),
            ReplyTo::ReleaseAll(release) => {
                // Each unanswered release has a reference, so only the last one gets the value.
                if let Some(release) = Arc::into_inner(release) {
                    self.reply_to_release_all(&release, out);
                }
            }
            ReplyTo::Nobody => {
                // The acquire that asked has been refused meanwhile, so nobody would release this.
                if matches!(answer, Answer::Granted { already: false, .. }) {
                    self.release_silently(name, out);
                }
            }
        }
    }
}
