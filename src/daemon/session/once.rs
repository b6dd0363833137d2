//! The op `once`. A `look` is answered from a reading without the lock. Any other step travels as a
//! request for the stamp, so the engine proves the lock first, and keeps it during the file calls.

use std::sync::Arc;

use super::Session;
use super::pending::{ReplyTo, RequestKind};
use super::queries::query::Query;
use super::queries::stamps;
use crate::daemon::scheduled::records::once::OnceCall;
use crate::daemon::scheduled::runs::RunsQuestion;
use crate::due::notices;
use distrilock_engine::{Answer, Input, RunState};
use distrilock_protocol::v1::{ErrorWord, Id, OnceRequest, OnceStep, Op, Reply};

/// Whether a request reports how a run has ended. Like a release, that must not be refused for its
/// rate, since the job would then run again.
pub(super) fn reports_end(op: &Op) -> bool {
    match op {
        Op::Once(request) => matches!(request.step, OnceStep::End { .. } | OnceStep::Undo { .. }),
        Op::Stamp { run: Some(run), .. } | Op::StampOfJob { run: Some(run), .. } => {
            matches!(run.state, Some(RunState::Ended { .. }))
        }
        _ => false,
    }
}

impl Session {
    pub(super) fn once(&mut self, id: Option<Id>, request: OnceRequest, out: &mut Vec<u8>) {
        let saw_no_end = match request.step {
            OnceStep::Look { waited_ms } | OnceStep::Check { waited_ms } => {
                self.mailbox.saw_no_end(&request.lock, waited_ms)
            }
            _ => false,
        };
        let call = match OnceCall::new(request, saw_no_end) {
            Ok(call) => Arc::new(call),
            Err(error) => return self.refuse(id.as_ref(), ErrorWord::BadRequest, &error.to_string(), out),
        };
        let lock = call.request.lock.clone();
        if let OnceStep::Look { .. } = call.request.step {
            return match stamps::start(self.caller(), &self.shared, &lock) {
                Ok(runs) => self.answer_from_boards(Query::Once { id, call, runs }, out),
                Err(refused) => self.send_refused(id.as_ref(), refused, out),
            };
        }
        // The engine would take a session that has only reserved the lock for a holder.
        if self.may_be_reserved(&lock) {
            return self.reply_v1(id.as_ref(), &lock, Answer::NotHeld { by_another: false }, out);
        }
        if self.refuses_second_stamp(id.as_ref(), &lock, out) {
            return;
        }
        if call.request.step == OnceStep::Begin {
            self.mailbox.forget_skip_within(&lock);
        }
        self.mailbox.add_once_call(&call);
        self.ask(&lock, RequestKind::Stamp, ReplyTo::Once(id, call), out, |asked| Input::Stamp { asked, run: None });
    }

    /// Replies to `look`, once the record has been read.
    pub(super) fn reply_to_look(&mut self, id: Option<&Id>, call: &OnceCall, runs: &RunsQuestion, out: &mut Vec<u8>) {
        let mut reply = stamps::look(&self.shared, call, runs);
        if let Ok(reply) = &mut reply
            && reply.due == Some(false)
        {
            self.note_skip_for_outer_runs(&call.request.lock);
            if reply.running && self.is_held_around(&call.request.lock) {
                reply.notices.push(notices::NESTED.to_owned());
            }
        }
        if reply.as_ref().is_ok_and(|reply| reply.ended_ms.is_none()) {
            self.mailbox.note_no_end(&call.request.lock);
        }
        self.reply(id, reply, out);
    }

    /// Replies to a step that needs the lock, once the engine has answered.
    pub(super) fn reply_to_once(&mut self, id: Option<&Id>, call: &OnceCall, answer: Answer, out: &mut Vec<u8>) {
        let lock = &call.request.lock;
        match (answer, call.result.get()) {
            (Answer::Stamped(_), Some(Ok(reply))) => {
                let mut reply = reply.clone();
                if let OnceStep::Check { .. } = call.request.step {
                    reply.inner_skipped = self.mailbox.has_skip_within(lock);
                }
                self.codec.send_v1(&Reply::yes(id, &reply), out);
            }
            (Answer::Stamped(_), Some(Err(fault))) => self.reply_v1(id, lock, Answer::Storage(fault.clone()), out),
            // The engine has answered with an operation that an earlier request had started.
            (Answer::Stamped(_), None) => {
                self.refuse(id, ErrorWord::Storage, "the record was not read; ask again", out)
            }
            (answer, _) => self.reply_v1(id, lock, answer, out),
        }
    }
}
