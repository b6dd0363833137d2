//! `health`: the session keeps the question until the lock directory has been checked.

use std::sync::{Arc, OnceLock};
use std::task::Waker;

use super::Session;
use super::question::Question;
use super::work::Work;
use crate::access::{Demand, Right};
use crate::health::Diagnosis;
use crate::limits::BOARD_QUESTIONS_MAX;
use crate::locks::mailbox::Notice;
use crate::monitors::storage_health::Health;
use distrilock_protocol::v1::{ErrorWord, Id, Reply};

impl Session {
    pub(super) fn health(&mut self, id: Option<Id>, out: &mut Vec<u8>) {
        if self.hands_over {
            return self.answer_health(id.as_ref(), None, out);
        }
        if self.work.iter().filter(|work| matches!(work, Work::Answer { .. })).count() >= BOARD_QUESTIONS_MAX {
            let message =
                format!("{BOARD_QUESTIONS_MAX} questions of this session are unanswered; wait for the replies");
            return self.refuse(id.as_ref(), ErrorWord::Limit, &message, out);
        }
        let (checkup, number) = (Arc::new(OnceLock::new()), self.shared.boards.question_number());
        let (slot, locks, session) = (Arc::clone(&checkup), Arc::clone(&self.shared.locks), self.id);
        self.shared.health_check.check_then(move |found| {
            slot.get_or_init(|| found);
            locks.mailboxes.post(session, Notice::BoardsRead(number)).into_iter().for_each(Waker::wake);
        });
        self.begin(Work::Answer { question: Question::Health { id, checkup }.into(), awaited: Some(number) });
    }

    /// There is no checkup yet if the session ends, or is handed over.
    pub(super) fn answer_health(&mut self, id: Option<&Id>, checkup: Option<&Health>, out: &mut Vec<u8>) {
        let Some(checkup) = checkup else {
            let message = "the session ends or the daemon restarts before the lock directory is checked; ask again";
            return self.refuse(id, ErrorWord::Closing, message, out);
        };
        let may_look = self.denial(Demand { right: Right::Look, lock: None, want: None }).is_none();
        let report = Diagnosis::of(&self.shared, checkup, false).report(may_look);
        self.codec.send_v1(&Reply::yes(id, report), out);
    }
}
