//! `history`: another thread reads it and makes the page, and the session keeps the question until
//! then.

use super::Session;
use super::question::Question;
use crate::access::{Demand, Right};
use crate::daemon::history::{HistoryAnswer, HistoryError, HistoryQuestion};
use crate::limits::LIST_BYTES_ENOUGH;
use distrilock_protocol::v1::{ErrorWord, HistoryQuery, Id, Reply};

impl Session {
    pub(super) fn history(&mut self, id: Option<Id>, query: HistoryQuery, out: &mut Vec<u8>) {
        let demand = |lock| Demand { right: Right::Look, lock: Some(lock), want: None };
        if let Some(denial) = query.lock.as_ref().and_then(|lock| self.denial(demand(lock))) {
            return self.refuse(id.as_ref(), ErrorWord::Denied, &denial, out);
        }
        if self.hands_over {
            return self.answer_history(id.as_ref(), None, out);
        }
        if let Some(message) = self.refusal_of_question() {
            return self.refuse(id.as_ref(), ErrorWord::Limit, &message, out);
        }
        let question = HistoryQuestion { query, allowed: self.sight(), bytes: LIST_BYTES_ENOUGH };
        self.answer_with(self.shared.history.ask(question), |answer| Question::History { id, answer });
    }

    /// There is no answer yet if the session is handed over.
    pub(super) fn answer_history(&mut self, id: Option<&Id>, answer: Option<&HistoryAnswer>, out: &mut Vec<u8>) {
        match answer.unwrap_or(&Err(HistoryError::Slow)) {
            Ok(page) => self.codec.send_v1(&Reply::yes(id, page), out),
            Err(error @ HistoryError::TooMany) => self.refuse(id, ErrorWord::Limit, &error.to_string(), out),
            Err(error) => self.refuse(id, ErrorWord::Storage, &error.to_string(), out),
        }
    }
}
