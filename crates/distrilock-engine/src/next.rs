//! What comes next for a name at rest: the requests that can be answered now, and the file
//! operation that follows, if any.

use distrilock_protocol::want::{Extent, Mode};

use crate::context::Context;
use crate::message::{Answer, FileOp};
use crate::record::{File, ProbePriority, Query, Question, Record};
use crate::spans::Spans;
use crate::state::{Contention, Leftover, Quantum};
use crate::waiter::Waiter;

impl Waiter {
    /// The operation that may give it the lock.
    fn first_try(&self, joins: bool) -> FileOp {
        match self.extent {
            Extent::Slots { of, take } => FileOp::Take { of, take, joins, fence: self.fence },
            extent if self.fence => FileOp::TryFence(extent.mode()),
            extent => FileOp::Try(extent.mode()),
        }
    }
}

impl<F> Record<F> {
    /// Answers what the facts answer, and returns the file operation that has to come next, if any.
    pub(crate) fn next(&mut self, cx: &mut Context<'_, F>, lingers: bool) -> Option<FileOp> {
        self.answer_queries(cx);
        let admission = self.admission;
        if admission.is_paused() {
            self.refuse_tries(cx, |waiter, _| admission.stops(waiter.priority, waiter.passes), &Answer::BusyHere(None));
        }
        if self.defers(cx.now_ms) {
            // Nothing is polled meanwhile, and the try comes at once when it is over.
            self.contention.due();
        }
        match self.file {
            File::InFlight { .. } => None,
            File::Locked(..) if self.stopping.is_some() => {
                self.wait_for_stop(cx);
                None
            }
            File::Locked(..) if self.holders.is_empty() => Some(self.next_when_free(cx, lingers)),
            File::Locked(_, mode) => self.next_when_held(cx, mode),
            File::Idle(_) | File::Closed => self.next_when_unlocked(cx, lingers),
        }
    }

    /// Answers the queries that need no file operation: peeks at a name that is held here, and
    /// questions about a lock that the asking session has released or lost in the meantime.
    fn answer_queries(&mut self, cx: &mut Context<'_, F>) {
        if self.queries.is_empty() {
            return;
        }
        let held = !self.holders.is_empty();
        for query in std::mem::take(&mut self.queries) {
            let answer = match query.question {
                Question::Peek if held || self.stopping.is_some() => Answer::Peeked(self.view(false)),
                Question::Verify | Question::Already { .. } | Question::Stamp(_)
                    if self.held_by(query.asker.session).is_none() =>
                {
                    Answer::NotHeld { by_another: held }
                }
                _ => {
                    self.queries.push(query);
                    continue;
                }
            };
            cx.answer(query.asker, answer);
        }
    }

    /// Sessions that have lost the lock may still be about to stop: it is not given up, and nobody
    /// enters.
    fn wait_for_stop(&mut self, cx: &mut Context<'_, F>) {
        let holder = self.stopping.as_deref().cloned();
        self.refuse_tries(cx, |_, _| true, &Answer::BusyHere(holder));
        self.answer_releases(cx, false);
    }

    /// Somebody holds the lock: a shared request in front may join, once a probe has shown that the
    /// lock is real (I3).
    fn next_when_held(&mut self, cx: &mut Context<'_, F>, mode: Mode) -> Option<FileOp> {
        if mode != Mode::Exclusive {
            self.refuse_disagreeing(cx, mode, |_, _| true);
        }
        if mode == Mode::POOL && self.freed.is_empty() {
            return self.next_take(cx).or_else(|| self.next_probe(mode, None));
        }
        if let Mode::Slots(of) = mode {
            return self.next_with_slots(cx, of);
        }
        if !self.head_joins(mode, cx.now_ms) {
            self.refuse_tries_here(cx);
        }
        let joins = self.waiters.front().filter(|_| self.head_joins(mode, cx.now_ms)).map(|head| head.fence);
        self.next_probe(mode, joins)
    }

    /// Whether there are requests that do not wait.
    pub(crate) fn has_tries(&self) -> bool {
        self.waiters.has(|class| !class.waits)
    }

    /// Refuses the requests that do not wait, since sessions of this daemon hold the name.
    fn refuse_tries_here(&mut self, cx: &mut Context<'_, F>) {
        if self.has_tries() {
            let holder = self.holders.front().cloned();
            self.refuse_tries(cx, |_, _| true, &Answer::BusyHere(holder));
        }
    }

    fn head_joins(&self, mode: Mode, now_ms: u64) -> bool {
        mode == Mode::Shared
            && self.waiters.front().is_some_and(|head| head.extent == Extent::Shared)
            && !self.defers(now_ms)
    }

    /// The probe that has to come next, if any: for queries, and for a waiter that `joins`, with a
    /// fence or without.
    fn next_probe(&self, mode: Mode, joins: Option<bool>) -> Option<FileOp> {
        let without = |query: &Query| self.held_by(query.asker.session).is_some_and(|holder| holder.fence.is_none());
        let asks = |query: &Query| query.question == Question::Already { fence: true } && without(query);
        // One after the other, in the order of their arrival.
        let stamp = self.queries.iter().find_map(|query| match query.question {
            Question::Stamp(run) => Some(FileOp::Stamp(mode, query.asker.session, run)),
            _ => None,
        });
        if stamp.is_some() && self.probe_turn == ProbePriority::Stamp {
            return stamp;
        }
        if joins == Some(true) || self.queries.iter().any(asks) {
            return Some(FileOp::ProbeFence(mode));
        }
        if joins.is_some() || self.queries.iter().any(|query| !query.is_about_stamp()) {
            return Some(FileOp::Probe(mode));
        }
        stamp
    }

    /// Nobody holds the lock, but the file is still locked: pass it on or let it go.
    fn next_when_free(&mut self, cx: &mut Context<'_, F>, lingers: bool) -> FileOp {
        // Any operation that can follow gives them back.
        self.freed = Spans::default();
        let Some(head) = self.waiters.front() else {
            let looks = self.releases.iter().any(|release| release.looks);
            return match (lingers, looks) {
                (true, true) => FileOp::UnlockAndLook,
                (true, false) => FileOp::Unlock,
                (false, _) => FileOp::Retire,
            };
        };
        if self.turn == Quantum::Over || self.defers(cx.now_ms) {
            return FileOp::Unlock;
        }
        let op = if self.head_wants_pool() { self.next_take(cx) } else { Some(head.first_try(false)) };
        let Some(op) = op else { return FileOp::Unlock };
        self.begin_turn(cx);
        op
    }

    /// Whether a request waits behind the first one that may want another mode, or another number
    /// of slots, than other processes have the name with: it would wait in vain. What is known
    /// already is not looked at again before the next try. How others share the name, or with how
    /// many slots, a try for the first request shows only if that one shares it, or wants slots as
    /// well, and does not defer.
    fn should_look(&self, now_ms: u64) -> bool {
        let defers = self.defers(now_ms);
        let Some(head) = self.waiters.front().map(Waiter::mode) else { return false };
        let may_disagree = |mode: Mode| match self.elsewhere {
            Some(held) => held.disagrees_with(mode),
            None => mode != Mode::Exclusive && (mode != head || defers),
        };
        (self.contention == Contention::Refused || defers)
            && matches!(self.file, File::Idle(_))
            && self.turn != Quantum::Yielding
            && self.waiters.has_since_look(|class| may_disagree(class.mode))
    }

    fn next_when_unlocked(&mut self, cx: &mut Context<'_, F>, lingers: bool) -> Option<FileOp> {
        if self.gives_way(cx.now_ms) && !self.head_wants_pool() {
            self.refuse_tries(cx, |_, _| true, &Answer::BusyHere(None));
        }
        if self.should_look(cx.now_ms) {
            return Some(FileOp::Look);
        }
        if self.head_wants_pool()
            && let Some(take) = self.next_take(cx)
        {
            return Some(take);
        }
        if let Some(head) = self.waiters.front()
            && !self.head_wants_pool()
            && !self.gives_way(cx.now_ms)
        {
            if let Extent::Slots { of, .. } = head.extent {
                return self.next_for_slots(cx, of);
            }
            let again = self.waiters.are_all_tried() && !self.waiters.has(|class| !class.waits);
            if !self.contention.is_contended() || self.waiters.has_new_try() {
                return Some(if again { FileOp::Retry(head.mode()) } else { head.first_try(false) });
            }
        }
        if !self.queries.is_empty() {
            return Some(FileOp::Peek);
        }
        let goes = match self.file {
            File::Idle(_) => !lingers,
            _ => matches!(self.leftover, Leftover::Due(_)),
        };
        (self.waiters.is_empty() && goes).then_some(FileOp::Retire)
    }
}

/// Names with slots. Several sessions hold such a name, each with slots of its own, whose bytes the
/// daemon locks one by one: each grant needs a file operation, and so does a release while others
/// go on holding.
impl<F> Record<F> {
    /// Sessions hold slots: give back what was released, then take more for the first waiter.
    fn next_with_slots(&mut self, cx: &mut Context<'_, F>, of: u16) -> Option<FileOp> {
        if !self.freed.is_empty() {
            return Some(self.give(cx, of));
        }
        let free = usize::from(of).saturating_sub(self.slots_held());
        while let Some(head) = self.waiters.front() {
            if head.mode() != Mode::Slots(of) || head.extent.slots() as usize > free {
                if head.waits {
                    break;
                }
                self.refuse_head(cx, Answer::BusyHere(self.holders.front().cloned()));
                continue;
            }
            if self.gives_way(cx.now_ms) && head.waits
                || self.contention.is_contended() && self.waiters.is_first_tried()
            {
                break;
            }
            return Some(head.first_try(true));
        }
        if self.has_tries() {
            let holder = self.holders.front().cloned();
            self.refuse_tries_behind(cx, of, &Answer::BusyHere(holder));
        }
        self.next_probe(Mode::Slots(of), None)
    }

    /// Nobody holds the name here, and the first waiter wants slots.
    fn next_for_slots(&mut self, cx: &mut Context<'_, F>, of: u16) -> Option<FileOp> {
        let head = self.waiters.front().expect("there is a first waiter");
        if !self.contention.is_contended() || !self.waiters.is_first_tried() {
            return Some(head.first_try(false));
        }
        self.refuse_tries_behind(cx, of, &Answer::BusyHere(None));
        (!self.queries.is_empty()).then_some(FileOp::Peek)
    }

    /// Refuses the requests that do not wait, except a first one that is going to be tried again.
    /// While a process that holds nothing is in the way, nobody knows whether slots are free.
    fn refuse_tries_behind(&mut self, cx: &mut Context<'_, F>, of: u16, answer: &Answer) {
        if self.contention.is_contended() && self.contention.is_disturbed() {
            return;
        }
        let waits = self.contention.is_contended() && self.waiters.is_first_tried();
        let again = |head: &&Waiter| head.mode() == Mode::Slots(of) && waits;
        let kept = self.waiters.front().filter(again).map(Waiter::asker);
        self.refuse_tries(cx, |waiter, _| Some(waiter.asker()) != kept, answer);
    }

    /// Gives back the first of the freed slots, and those that follow it without a gap.
    fn give(&mut self, cx: &mut Context<'_, F>, of: u16) -> FileOp {
        let span = self.freed.pop_first().expect("some slots were freed");
        if !self.waiters.is_empty() {
            self.begin_turn(cx);
        }
        FileOp::Give { of, first: span.start, count: span.end - span.start }
    }
}
