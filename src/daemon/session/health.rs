//! `health`: the session keeps the question until the lock directory has been checked.

use std::sync::Arc;

use super::Session;
use super::question::Question;
use crate::access::{Demand, Right};
use crate::daemon::health::Diagnosis;
use crate::daemon::monitors::storage_health::Health;
use distrilock_protocol::v1::{ErrorWord, Id, Reply};

impl Session {
    pub(super) fn health(&mut self, id: Option<Id>, out: &mut Vec<u8>) {
        if self.hands_over {
            return self.answer_health(id.as_ref(), None, out);
        }
        if let Some(message) = self.refusal_of_question() {
            return self.refuse(id.as_ref(), ErrorWord::Limit, &message, out);
        }
        let check = Arc::clone(&self.shared.health_check);
        self.answer_with(async move { check.health().await }, |checkup| Question::Health { id, checkup });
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
