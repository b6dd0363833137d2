//! Requests about the locks of all daemons of the directory: `peek` and `list` with `all`. Other
//! daemons' boards tell what is beyond this daemon (`peers::board`). If they were not read
//! just now, the session keeps the question until they are.

use super::Session;
use super::listing::PartialListing;
use super::question::Question;
use super::work::Work;
use crate::base::time_slice::TimeSlice;
use crate::limits::BOARD_QUESTIONS_MAX;
use crate::peers::board::cursors::Cursor;
use crate::peers::board::runs::RunsQuestion;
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
            let read = if goes_on { boards.latest_runs() } else { RunsQuestion::about(None) };
            page = page.with_runs(read, runs == RunsListed::Only);
        }
        let question = Question::List { id, page };
        if all && !goes_on { self.look_everywhere(question, out) } else { self.answer_now(question, out) }
    }

    /// Answers a question, or keeps it until the boards are read.
    pub(super) fn look_everywhere(&mut self, question: Question, out: &mut Vec<u8>) {
        let questions = || self.work.iter().filter(|work| matches!(work, Work::Answer { .. })).count();
        let may_wait = !self.hands_over && self.bye.is_none() && questions() < BOARD_QUESTIONS_MAX;
        let runs = question.runs().cloned();
        let awaited = if may_wait { self.shared.boards.await_reading(self.id, runs) } else { None };
        if awaited.is_some() {
            self.begin(Work::Answer { question: question.into(), awaited });
        } else {
            self.answer_now(question, out);
        }
    }

    /// The questions with these numbers need not wait any more.
    pub(super) fn make_answerable(&mut self, which: impl Fn(u64) -> bool) {
        for work in &mut self.work {
            // Nothing is known of the history before it is read, so a goodbye waits for that.
            if let Work::Answer { awaited, question } = work
                && !matches!(&**question, Question::History { answer, .. } if answer.get().is_none())
            {
                *awaited = awaited.filter(|number| !which(*number));
            }
        }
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
                self.answer_configure(id.as_ref(), &outcome, out);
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
