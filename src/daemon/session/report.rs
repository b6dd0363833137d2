//! What became of a job: the op `report`, and requests that a newer one replaces.

use super::question::Question;
use super::{RequestKind, Session};
use crate::daemon::locks::mailbox::{Notice, Verdict};
use distrilock_engine::Answer;
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{Done, ErrorWord, Id, Reply};

impl Session {
    /// Only the first report of a hold counts, so that one job cannot pause a member by repetition.
    pub(super) fn report(&mut self, id: Option<Id>, lock: &LockName, status: u8, out: &mut Vec<u8>) {
        if !self.held.contains(lock) {
            return self.reply_v1(id.as_ref(), lock, Answer::NotHeld { by_another: false }, out);
        }
        if !self.held.report(lock) {
            return self.codec.send_v1(&Reply::yes(id.as_ref(), Done {}), out);
        }
        self.shared.telemetry.history.reported(lock, self.id, status);
        let share = self.shared.locks.shards.share_of(lock, self.id);
        match share.and_then(|share| self.shared.settings_store.report(lock, share, status)) {
            None => self.codec.send_v1(&Reply::yes(id.as_ref(), Done {}), out),
            Some(Ok(outcome)) => self.answer_with(outcome, |outcome| Question::Configured { id, outcome }),
            Some(Err((word, message))) => self.refuse(id.as_ref(), word, &message, out),
        }
    }

    /// Marks the wait that a notice is about to replace. The engine sees only a cancellation.
    pub(super) fn mark_if_replaced(&self, notice: &Notice) {
        let replaces =
            |verdict: &Verdict| matches!(verdict, Verdict::Refused(_, word, _) if *word == ErrorWord::REPLACED);
        let request = match notice {
            Notice::Replaced(replacement) => replacement.request,
            Notice::Checked(request, verdict) if replaces(verdict) => *request,
            _ => return,
        };
        let waiting = self.requests.get(request).filter(|pending| pending.kind == RequestKind::Wait);
        if let Some(acquire) = waiting.and_then(|pending| pending.acquire.as_ref()) {
            self.shared.telemetry.history.marks.replaced(&acquire.machine.current().lock, self.id);
        }
    }
}
