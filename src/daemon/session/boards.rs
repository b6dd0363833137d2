//! Answers a [`Question`]. One that needs the disk waits in the session's queue of work until its
//! ticket is ready (decision 47); a long answer takes several turns.

use super::Session;
use super::listing::PartialListing;
use super::question::{Question, Slot};
use super::work::Work;
use crate::base::time_slice::TimeSlice;
use crate::daemon::boards::cursors::Cursor;
use crate::daemon::locks::mailbox::Ticket;
use crate::daemon::scheduled::runs::RunsQuestion;
use crate::limits::BOARD_QUESTIONS_MAX;
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{Drained, ErrorWord, Id, Reply, RunsListed};

impl Session {
    /// Answers `list`. The boards and the runs are read once for all pages of a list.
    pub(super) fn list(
        &mut self,
        id: Option<Id>,
        after: Option<LockName>,
        all: bool,
        runs: RunsListed,
        out: &mut Vec<u8>,
    ) {
        let (boards, has_runs) = (&self.shared.boards, runs != RunsListed::No);
        let cursor = after.clone().filter(|_| all).map(|after| Cursor { session: self.id, after, has_runs });
        let goes_on = cursor.is_some_and(|cursor| boards.cursors.take(&cursor)) && !boards.last_read().is_outdated();
        let mut page = PartialListing::after(after, all);
        if has_runs {
            let read = if goes_on { boards.runs.latest() } else { RunsQuestion::about(None) };
            page = page.with_runs(read, runs == RunsListed::Only);
        }
        let question = Question::List { id, page };
        if all && !goes_on { self.look_everywhere(question, out) } else { self.answer_now(question, out) }
    }

    /// Answers a question, or keeps it until the boards are read.
    pub(super) fn look_everywhere(&mut self, question: Question, out: &mut Vec<u8>) {
        let may_wait = !self.hands_over && self.bye.is_none() && self.refusal_of_question().is_none();
        match self.shared.boards.reading(question.runs().cloned()).filter(|_| may_wait) {
            Some(reading) => self.answer_after(reading, question),
            None => self.answer_now(question, out),
        }
    }

    /// Keeps a question until the `result` is in its slot.
    pub(super) fn answer_with<T: Send + Sync + 'static>(
        &mut self,
        result: impl Future<Output = T> + Send + 'static,
        question: impl FnOnce(Slot<T>) -> Question,
    ) {
        let slot = Slot::default();
        let question = question(Slot::clone(&slot));
        self.answer_after(async move { _ = slot.set(result.await) }, question);
    }

    fn answer_after(&mut self, wait: impl Future<Output = ()> + Send + 'static, question: Question) {
        let awaited = Some(self.shared.await_for(self.id, wait));
        self.begin(Work::Answer { question: question.into(), awaited });
    }

    /// Lets the selected questions be answered.
    pub(super) fn stop_awaiting(&mut self, is_selected: impl Fn(&Question, Ticket) -> bool) {
        for work in &mut self.work {
            if let Work::Answer { awaited, question } = work {
                awaited.take_if(|ticket| is_selected(question, *ticket));
            }
        }
    }

    /// Why no further question may wait, if the session is at its limit.
    pub(super) fn refusal_of_question(&self) -> Option<String> {
        let questions = self.work.iter().filter(|work| matches!(work, Work::Answer { .. })).count();
        (questions >= BOARD_QUESTIONS_MAX)
            .then(|| format!("{BOARD_QUESTIONS_MAX} questions of this session are unanswered; wait for the replies"))
    }

    /// Answers a question with what is known, after those that came before. If that takes long, the
    /// rest waits for the next turn.
    pub(super) fn answer_now(&mut self, question: Question, out: &mut Vec<u8>) {
        let is_first = self.work.is_empty() && self.end.is_none();
        self.begin(Work::Answer { question: question.into(), awaited: None });
        if self.hands_over {
            self.answer_all_questions(out);
        } else if is_first {
            self.step(0, &mut TimeSlice::begin(), out);
            self.say_bye(out);
        }
    }

    /// Answers everything that was asked.
    pub(super) fn answer_all_questions(&mut self, out: &mut Vec<u8>) {
        while let Some(place) = self.work.iter().position(|work| matches!(work, Work::Answer { .. })) {
            self.step(place, &mut TimeSlice::endless(), out);
        }
    }

    /// Returns the question that is left, if this was not all.
    pub(super) fn answer(&mut self, question: Question, out: &mut Vec<u8>) -> Option<Question> {
        match question {
            Question::Peek { id, lock, view } => {
                let peeked = self.peeked(&lock, &view, true);
                self.codec.send_v1(&Reply::yes(id.as_ref(), peeked), out);
                None
            }
            Question::Stamp { id, lock, names, runs } => {
                match runs.answer() {
                    Ok(runs) => self.answer_stamp(id.as_ref(), &lock, &names, &runs, out),
                    Err(error) => self.refuse(id.as_ref(), ErrorWord::Storage, &error.to_string(), out),
                }
                None
            }
            Question::List { id, mut page } => {
                if let Some(Err(error)) = page.runs().map(RunsQuestion::answer) {
                    self.refuse(id.as_ref(), ErrorWord::Storage, &error.to_string(), out);
                    return None;
                }
                let allowed = self.sight();
                let sees = |lock: &LockName| allowed.as_ref().is_none_or(|allowed| allowed.sees(lock));
                let Some(listing) = page.go_on(&self.shared, sees, &mut TimeSlice::begin()) else {
                    return Some(Question::List { id, page });
                };
                let last = listing.locks.last().filter(|_| listing.more && page.all);
                if let Some(after) = last.and_then(|last| LockName::parse(last.lock.as_bytes()).ok()) {
                    self.shared.boards.cursors.keep(Cursor {
                        session: self.id,
                        after,
                        has_runs: page.runs().is_some(),
                    });
                }
                self.codec.send_v1(&Reply::yes(id.as_ref(), listing), out);
                None
            }
            Question::Settings { id, query } => self.answer_settings(id, query, out),
            Question::Configured { id, outcome } => {
                self.answer_configure(id.as_ref(), outcome.get(), out);
                None
            }
            Question::History { id, answer } => {
                self.answer_history(id.as_ref(), answer.get(), out);
                None
            }
            Question::Health { id, checkup } => {
                self.answer_health(id.as_ref(), checkup.get(), out);
                None
            }
            Question::Drained { id, draining, locks, from } => {
                let (totals, next) = self.shared.locks.shards.count_from(from);
                let locks = locks + totals.held;
                if next.is_none() {
                    self.codec.send_v1(&Reply::yes(id.as_ref(), Drained { draining, locks }), out);
                }
                next.map(|from| Question::Drained { id, draining, locks, from })
            }
        }
    }
}
