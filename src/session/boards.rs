//! Requests about the locks of all daemons of the directory: `peek` and `list` with `all`. Other
//! daemons' boards tell what is beyond this daemon (`peers::board`). If they were not read
//! just now, the session keeps the question until they are.

use super::Session;
use super::listing::{PartialListing, lock_of_view};
use super::question::Question;
use super::work::Work;
use crate::base::time_slice::TimeSlice;
use crate::limits::BOARD_QUESTIONS_MAX;
use crate::peers::board::cursors::Cursor;
use crate::peers::board::runs::RunsQuestion;
use crate::views::listing::{delay_here, hide_unseen, later, reserved, reserved_by};
use crate::views::queue_position::Part;
use distrilock_engine::{Claim, Mode, View};
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{
    DelayWord, Detail, Drained, ErrorWord, Id, LockDelay, ModeWord, Peeked, Reply, RunsListed, SessionInfo, WithDelay,
};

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
                let peeked = self.with_delay(self.peeked_everywhere(&lock, &view), &lock, &view);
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

    fn peeked_everywhere(&self, name: &LockName, view: &View) -> Peeked {
        let mut peeked = self.peeked(name, view);
        // Waiting commands ask now and then for hours, which must not keep the daemon reading.
        let elsewhere = self.shared.boards.last_read();
        if let (Some(place), Some(queue)) = (peeked.place, elsewhere.queue(name)) {
            (peeked.place_everywhere, peeked.place_everywhere_max) =
                queue.place_of_own(&Part::of_view(view), place - 1);
        }
        let Some(other) = elsewhere.lock(name) else { return peeked };
        let other = other.inner;
        let shares = shared_mode(view);
        // The file says whether anybody else holds the lock; a board may be a second old.
        let others = other.holders.into_iter().filter(|holder| match &shares {
            Some(mode) => holder.mode == *mode,
            None => view.contender,
        });
        Peeked {
            locked: peeked.locked,
            holders: peeked.holders.into_iter().chain(others).collect(),
            waiters_elsewhere: other.waiters_total.unwrap_or(other.waiters.len()),
            waiters_on_other_hosts: other.waiters_on_other_hosts,
            last_known: other.last_known,
            ..peeked
        }
    }

    /// Adds the lock delay, that of a holder here or one that is known of another daemon, and which
    /// holders have only reserved the lock.
    pub(super) fn with_delay(&self, peeked: Peeked, name: &LockName, view: &View) -> WithDelay<Peeked> {
        // The file says whether anybody else holds the lock.
        let may_be_elsewhere = view.contender || shared_mode(view).is_some();
        let elsewhere = may_be_elsewhere.then(|| self.shared.boards.last_read().delay(name)).flatten();
        let withheld = self.shared.locks.storage.files.withheld_ms(name).filter(|_| view.contender);
        let elsewhere = later(elsewhere, withheld.map(|left_ms| LockDelay::new(DelayWord::Crash, left_ms)));
        let mut reserved = reserved(&self.shared.locks, name, &view.holders);
        if peeked.holders.len() > view.holders.len()
            && let Some(other) = self.shared.boards.last_read().locks.get(name)
        {
            reserved.extend(reserved_by(&peeked.holders, &other.reserved));
        }
        hide_unseen(&mut reserved, |lock| self.sees(lock));
        let peeked = WithDelay::new(peeked, later(delay_here(&self.shared.locks, &view.holders), elsewhere))
            .with_reserved(reserved)
            .with_pause(self.pause_of(name));
        self.with_details(peeked, name, view)
    }

    /// Adds the use of a pool and what its holders have, and why this session waits.
    fn with_details(&self, mut peeked: WithDelay<Peeked>, name: &LockName, view: &View) -> WithDelay<Peeked> {
        if peeked.place.is_none() && view.pool.is_none() && !self.shared.locks.name_settings.any() {
            return peeked;
        }
        let elsewhere = Some(self.shared.boards.last_read()).filter(|it| peeked.locked && !it.is_outdated());
        let Some(mut lock) = lock_of_view(&self.shared, &elsewhere.unwrap_or_default(), name, Some(view), None) else {
            return peeked;
        };
        let own = self.id.to_string();
        let is_own = |detail: &Detail| detail.node.is_none() && detail.session == own;
        lock.details.retain(|detail| is_own(detail) || peeked.holders.iter().any(|holder| detail.is_about(holder)));
        (peeked.pool, peeked.details) = (lock.pool, lock.details);
        peeked
    }

    /// What a refusal adds about the lock delay of a holder here.
    pub(super) fn delay_of(&self, holder: &Claim) -> String {
        delay_text(delay_here(&self.shared.locks, std::slice::from_ref(holder)))
    }

    /// What a refusal says of a lock that is held elsewhere.
    pub(super) fn busy_elsewhere(&self, name: &LockName) -> String {
        let elsewhere = self.shared.boards.elsewhere();
        let held = match elsewhere.holder(name) {
            Some(holder) => {
                let is_reserved =
                    elsewhere.locks.get(name).is_some_and(|it| holder.reservation(&it.reserved).is_some());
                let held = if is_reserved { "reserved" } else { "held" };
                let SessionInfo { session, introduction, since_ms, node, .. } = holder;
                let node = node.unwrap_or_default();
                match introduction.name {
                    Some(name) => {
                        format!("{held} by {name} (session {session} of the daemon at {node}) for {since_ms} ms")
                    }
                    None => format!("{held} by session {session} of the daemon at {node} for {since_ms} ms"),
                }
            }
            None => "held through another daemon or by another process".into(),
        };
        held + &delay_text(elsewhere.delay(name))
    }
}

fn delay_text(delay: Option<LockDelay>) -> String {
    let text = |delay: LockDelay| format!("; lock delay, up to {} ms more: {}", delay.left_ms, delay.reason());
    delay.map(text).unwrap_or_default()
}

/// The mode in which sessions hold a lock here and others can hold it at the same time.
fn shared_mode(view: &View) -> Option<ModeWord> {
    let mode = view.holders.first()?.mode();
    (mode != Mode::Exclusive).then(|| ModeWord::from(mode))
}
