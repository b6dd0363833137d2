//! [`Record`]: what the engine knows of one name. What follows from it stands in
//! [`next`](crate::next), and what a completed file operation changes in [`done`](crate::done).
//!
//! The file goes through these states; every transition goes through `InFlight`, so that one
//! operation is in flight at most (I4):
//!
//! ```text
//!   Closed ──┐                  ┌──▶ Closed        the file is closed, and may be deleted
//!   Idle ────┼──▶ InFlight(op) ─┼──▶ Idle          it is open, and not locked
//!   Locked ──┘                  └──▶ Locked(mode)  a try or a take got the lock, or the file kept it
//! ```

use distrilock_protocol::ids::SessionId;
use distrilock_protocol::limits::LIST_SESSIONS_MAX;
use distrilock_protocol::pool::{PoolUse, Taken};
use distrilock_protocol::want::Mode;

use crate::admission::Admission;
use crate::claim::{Claim, View};
use crate::contention::Pace;
use crate::context::Context;
use crate::fault::Fault;
pub(crate) use crate::file::File;
use crate::limits::{QUERIES_MAX, TURN_MS, YIELD_MS};
use crate::message::{Answer, Asker, FileOp, HoldEnd, WaitEnd};
use crate::pool::{Pool, places_of};
pub(crate) use crate::query::{ProbePriority, Query, Question, Release};
use crate::queue_order::QueueOrder;
use crate::spans::Spans;
use crate::state::{Contention, Leftover, Linger, Quantum};
use crate::wait_list::{Entry, WaitList};
use crate::waiter::Waiter;
use crate::waiters::Waiters;

/// One name: its file, who holds it, who waits, who asks. Each fact is stored once.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Record<F> {
    pub(crate) file: File<F>,
    pub(crate) holders: WaitList<Claim>,
    /// The first of those who lost the lock because the storage was silent, for as long as they may
    /// need to stop. Until then the file stays locked, and nobody enters.
    pub(crate) stopping: Option<Box<Claim>>,
    /// Slots that no holder has and whose bytes are still locked.
    pub(crate) freed: Spans,
    pub(crate) waiters: Waiters,
    pub(crate) queries: Vec<Query>,
    pub(crate) probe_turn: ProbePriority,
    /// Releases that the next completed operation answers.
    pub(crate) releases: Vec<Release>,
    pub(crate) contention: Contention,
    /// How other processes have the name, if a look has shown that since the last try.
    pub(crate) elsewhere: Option<Mode>,
    pub(crate) turn: Quantum,
    /// Another process was in the way of the last fence, and [`Timer::Fence`] is armed.
    pub(crate) fence_is_busy: bool,
    pub(crate) admission: Admission,
    /// Boxed: nobody waits for most names.
    pub(crate) place: Option<Box<QueueOrder>>,
    pub(crate) linger: Linger,
    pub(crate) leftover: Leftover,
}

/// Holders are looked for by their session alone.
impl Entry for Claim {
    type Class = ();

    fn session(&self) -> SessionId {
        self.session
    }

    fn class(&self) {}
}

impl<F> Default for Record<F> {
    fn default() -> Self {
        Self {
            file: File::Closed,
            holders: WaitList::default(),
            stopping: None,
            freed: Spans::default(),
            waiters: Waiters::default(),
            queries: Vec::new(),
            probe_turn: ProbePriority::default(),
            releases: Vec::new(),
            contention: Contention::default(),
            elsewhere: None,
            turn: Quantum::default(),
            fence_is_busy: false,
            admission: Admission::Open,
            place: None,
            linger: Linger::default(),
            leftover: Leftover::default(),
        }
    }
}

/// What the record says.
impl<F> Record<F> {
    pub(crate) fn held_by(&self, session: SessionId) -> Option<&Claim> {
        self.holders.of(session)
    }

    /// How many slots the sessions of this daemon hold.
    pub(crate) fn slots_held(&self) -> usize {
        self.holders.iter().map(|holder| holder.slots.len()).sum()
    }

    /// Nobody holds the name, waits for it or asks about it.
    pub(crate) fn is_unused(&self) -> bool {
        self.holders.is_empty() && self.waiters.is_empty() && self.queries.is_empty() && self.releases.is_empty()
    }

    /// The file is open, and nobody wants it.
    pub(crate) fn idles(&self) -> bool {
        matches!(self.file, File::Idle(_)) && self.is_unused()
    }

    /// The file is closed, and nobody wants it.
    pub(crate) fn is_abandoned(&self) -> bool {
        matches!(self.file, File::Closed) && self.is_unused()
    }

    /// The record says nothing that an absent one would not (I10).
    pub(crate) fn is_void(&self) -> bool {
        self.is_abandoned() && !self.linger.is_listed() && self.leftover == Leftover::Nothing
    }

    pub(crate) fn view(&self, contender: bool) -> View {
        View {
            holders: self.holders.iter().chain(self.stopping.as_deref()).take(LIST_SESSIONS_MAX).cloned().collect(),
            holders_total: self.holders.len() + usize::from(self.stopping.is_some()),
            waiters: self.waiters.iter().take(LIST_SESSIONS_MAX).map(Waiter::claim).collect(),
            waiters_total: self.waiters.len(),
            contender,
            pool: self.pool_use(),
        }
    }

    /// The places of those who hold the name as a pool.
    pub(crate) fn places_held(&self) -> Spans {
        let of_pool = self.holders.iter().take_while(|holder| holder.mode() == Mode::POOL);
        of_pool.flat_map(|holder| places_of(&holder.slots).into_ranges()).collect()
    }

    fn pool_use(&self) -> Option<Box<PoolUse>> {
        let mut shares =
            self.holders.iter().chain(self.stopping.as_deref()).map_while(|it| it.slots.share()).peekable();
        let mut used = shares.peek().map(|_| Box::<PoolUse>::default())?;
        shares.for_each(|share| used.add_share(share));
        Some(used)
    }

    /// What the settings say of the name, while requests want it as a pool.
    pub(crate) fn pool(&self) -> Option<&Pool> {
        self.waiters.pool.as_ref()?.settings.as_deref()
    }
}

/// What inputs, decisions and completions change alike.
impl<F> Record<F> {
    /// Adds a request. If it goes before all others, what they were refused says nothing about it.
    pub(crate) fn enqueue(&mut self, waiter: Waiter) {
        if self.waiters.front().is_some_and(|head| waiter.rank() < head.rank()) {
            self.contention.due();
        }
        self.waiters.add(waiter);
    }

    /// Adds a question, unless there are too many.
    pub(crate) fn ask(&mut self, cx: &mut Context<'_, F>, asker: Asker, question: Question) {
        if self.queries.len() >= QUERIES_MAX {
            return cx.answer(asker, Answer::QueueFull);
        }
        self.queries.push(Query { asker, question });
    }

    /// Nobody has these slots, or this part of a pool: the file is to give them back.
    pub(crate) fn free(&mut self, taken: &Taken) {
        if taken.count() > 0 {
            let places = places_of(taken);
            self.freed = self.freed.with(&places);
            self.waiters.pool.iter_mut().for_each(|pool| pool.release(&places));
        }
    }

    pub(crate) fn remove_holder(&mut self, cx: &mut Context<'_, F>, session: SessionId, end: HoldEnd) -> bool {
        let Some(removed) = self.holders.remove(session, |_| true) else { return false };
        self.free(&removed.slots);
        cx.hold_ended(&removed, end);
        true
    }

    /// A session has ended: nothing that it holds, wants or asks is left.
    pub(crate) fn leave(&mut self, cx: &mut Context<'_, F>, session: SessionId) {
        self.remove_holder(cx, session, HoldEnd::SessionEnded);
        self.waiters.leave(session, |waiter| cx.gave_up(&waiter, WaitEnd::SessionEnded));
        self.releases.retain(|release| release.asker.session != session);
        self.retain_queries(|query| query.asker.session != session);
    }

    /// A session gives the lock back before its questions about it are answered: it did hold the
    /// lock when it asked, and what a probe finds out later is not about its lock.
    pub(crate) fn answer_before_release(&mut self, cx: &mut Context<'_, F>, releasing: SessionId) {
        let Some(held) = self.held_by(releasing).cloned() else { return };
        self.retain_queries(|query| {
            let answer = match query.question {
                Question::Already { fence } if !fence || held.fence.is_some() => Answer::granted(&held, true),
                Question::Already { .. } | Question::Verify | Question::Stamp(_) => {
                    Answer::NotHeld { by_another: false }
                }
                Question::Peek => return true,
            };
            if query.asker.session == releasing {
                cx.answer(query.asker, answer);
            }
            query.asker.session != releasing
        });
    }

    /// Keeps the queries that `keep` picks, among those that an operation in flight answers, too.
    fn retain_queries(&mut self, mut keep: impl FnMut(&Query) -> bool) {
        self.queries.retain(&mut keep);
        if let File::InFlight { queries, .. } = &mut self.file {
            queries.retain(&mut keep);
        }
    }

    /// The lock is free, or the try that was to pass it on is complete (I9).
    pub(crate) fn answer_releases(&mut self, cx: &mut Context<'_, F>, file_gone: bool) {
        for release in self.releases.drain(..) {
            cx.answer(release.asker, Answer::Released { file_gone });
        }
    }

    /// The lock is passed on, or slots are given back that sessions wait for: the daemon's turn
    /// begins, unless it has begun.
    pub(crate) fn begin_turn(&mut self, cx: &mut Context<'_, F>) {
        if self.turn.pass_on() {
            cx.arm_turn(TURN_MS);
        }
    }

    /// Whether the first waiter leaves the name to one that came earlier, at another daemon, or to
    /// a process that is in the way of its fence, or is paused.
    pub(crate) fn defers(&self, now_ms: u64) -> bool {
        self.place.as_ref().is_some_and(|place| self.waiters.front().is_some_and(|head| place.defers(head, now_ms)))
            || self.awaits_fence()
            || self.is_paused()
    }

    /// Whether the first waiter waits for the end of a pause.
    pub(crate) fn is_paused(&self) -> bool {
        self.admission.is_paused()
            && self.waiters.front().is_some_and(|head| self.admission.stops(head.priority, head.passes))
    }

    /// Whether the first waiter has been the first of all for long. A poll of a large pool costs
    /// many calls, so it is always as rare as that.
    pub(crate) fn is_calm(&self, pace: Pace, now_ms: u64) -> bool {
        self.place.as_ref().is_some_and(|place| place.first_for_ms(now_ms) >= pace.calm_ms)
            || self.pool().is_some_and(Pool::is_large)
    }

    /// Whether the first waiter waits for [`Timer::Fence`].
    pub(crate) fn awaits_fence(&self) -> bool {
        self.fence_is_busy && self.waiters.front().is_some_and(|head| head.fence && head.waits)
    }

    /// Whether waiting sessions leave the file alone, for the sake of other processes.
    pub(crate) fn gives_way(&self, now_ms: u64) -> bool {
        self.turn == Quantum::Yielding || self.defers(now_ms)
    }

    /// Says who is first here. A request whose first try is under way does not wait yet.
    pub(crate) fn tell_head(&mut self, cx: &mut Context<'_, F>) {
        let waits = !self.waiters.is_empty() && (!self.file.is_in_flight() || !self.holders.is_empty());
        if waits || self.place.is_some() {
            self.place.get_or_insert_default().tell(cx, &self.waiters);
        }
    }

    /// Others can have the file, or slots: if the turn is over, waiting sessions leave it alone for
    /// a while. Returns whether they do.
    pub(crate) fn give_way(&mut self, cx: &mut Context<'_, F>) -> bool {
        let gives_way = self.turn == Quantum::Over && !self.waiters.is_empty();
        if gives_way {
            self.turn.give_way();
            cx.arm_turn(YIELD_MS);
        }
        gives_way
    }

    /// Begins a file operation: the file leaves with the effect.
    pub(crate) fn begin(&mut self, cx: &mut Context<'_, F>, op: FileOp) {
        let mut queries = Vec::new();
        if op.tries() {
            self.elsewhere = None;
            self.waiters.look_again();
        }
        match op {
            FileOp::Probe(_) | FileOp::ProbeFence(_) | FileOp::Peek => {
                let stamps;
                (stamps, queries) = std::mem::take(&mut self.queries).into_iter().partition(Query::is_about_stamp);
                self.queries = stamps;
                self.probe_turn = if self.queries.is_empty() { ProbePriority::Others } else { ProbePriority::Stamp };
                if op == FileOp::ProbeFence(Mode::Shared) {
                    self.waiters.all_are_tried();
                }
            }
            FileOp::Stamp(..) => {
                let place = self.queries.iter().position(Query::is_about_stamp);
                queries.push(self.queries.remove(place.expect("a question makes the engine look for a stamp")));
                self.probe_turn = ProbePriority::Others;
            }
            FileOp::Try(_) | FileOp::Retry(_) | FileOp::TryFence(_) => self.waiters.all_are_tried(),
            // Slots are for the first waiter alone: if it leaves in the meantime, the outcome says
            // nothing to those behind it.
            FileOp::Take { .. } | FileOp::TakeFromPool { .. } => self.waiters.first_is_tried(),
            FileOp::Look => self.waiters.look(),
            FileOp::Give { .. } | FileOp::Unlock | FileOp::UnlockAndLook | FileOp::Retire => {}
        }
        let file = self.file.begin(op, queries);
        cx.operate(op, file);
    }

    /// The operation in flight does not come back: every request that waits for it is refused. A
    /// release is not answered as done (I9).
    pub(crate) fn stalled(&mut self, cx: &mut Context<'_, F>, fault: &Fault) {
        let File::InFlight { queries, .. } = &mut self.file else { return };
        for query in queries.drain(..).chain(self.queries.drain(..)) {
            cx.answer(query.asker, Answer::Storage(fault.clone()));
        }
        for release in self.releases.drain(..) {
            cx.answer(release.asker, Answer::Storage(fault.clone()));
        }
        // Behind holders, a request waits for them, not for the storage.
        if self.holders.is_empty() {
            self.refuse(cx, usize::MAX, |_, _| true, &Answer::Storage(fault.clone()));
        } else {
            self.refuse_tries(cx, |_, _| true, &Answer::Storage(fault.clone()));
        }
    }

    /// The lock is gone: nobody holds it any more, and everybody who asks about it is told.
    pub(crate) fn lose(&mut self, cx: &mut Context<'_, F>, reason: &'static str) {
        self.retain_queries(|query| {
            if query.question != Question::Peek {
                cx.answer(query.asker, Answer::Lost(reason));
            }
            query.question == Question::Peek
        });
        for holder in self.holders.take() {
            // A take that joins them may be under way: what the file has of theirs is given back
            // then.
            self.free(&holder.slots);
            cx.hold_ended(&holder, HoldEnd::Lost(reason));
            cx.lost(holder.session, reason);
        }
    }

    /// The storage was silent for too long, so the lock may be gone. If it turns out to be held
    /// when the storage answers again, it is kept until its holders have stopped.
    pub(crate) fn lose_in_silence(&mut self, cx: &mut Context<'_, F>, reason: &'static str) {
        self.stopping = self.holders.front().cloned().map(Box::new);
        self.lose(cx, reason);
    }
}
