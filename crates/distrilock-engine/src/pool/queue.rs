//! The queue of a pool: which take comes next, and who is granted what it has taken.

use std::sync::Arc;

use distrilock_protocol::pool::{Share, Taken};
use distrilock_protocol::want::Mode;

use super::member_queue::{Gate, MemberQueue};
use crate::contention::Pace;
use crate::context::Context;
use crate::fault::Fault;
use crate::limits::{BATCH_MAX, COLLECT_FROM_HELD, COLLECT_UNTOLD_MS, DEFERRED_TRY_MS, POOL_STEP_MAX, POOL_TELL_MS};
use crate::message::{Answer, Asker, FileOp, Outcome, Timer};
use crate::pool::{Candidate, Plan, Pool, Supply, places_of};
use crate::record::{File, Record};
use crate::state::{Contention, Quantum};
use crate::waiter::Waiter;

impl<F> Record<F> {
    /// Whether the first waiter wants the name as a pool.
    pub(crate) fn head_wants_pool(&self) -> bool {
        self.waiters.front().is_some_and(|head| head.wanted.is_some())
    }

    /// Which requests may be granted now; `None` if none may.
    pub(crate) fn gate(&self, now_ms: u64) -> Option<Gate> {
        let pool = self.waiters.pool.as_ref()?;
        let is_open = pool.unchecked.is_empty() && (!pool.collects || self.has_tries()) && !self.defers(now_ms);
        let yields = self.turn == Quantum::Yielding;
        let rank_max = self.place.as_ref().and_then(|place| place.member_rank_max(now_ms)).unwrap_or(i64::MAX);
        is_open.then_some(Gate { admission: self.admission, fence_is_busy: self.fence_is_busy, yields, rank_max })
    }

    /// What a take may grant now, if anything.
    fn plan(&mut self, gate: Gate, now_ms: u64) -> Option<Plan> {
        let pool = self.waiters.pool.as_deref_mut()?;
        if pool.members.is_some() { pool.plan_members(gate, now_ms) } else { self.plan_slots(gate) }
    }

    /// In a pool with a size, nobody passes a waiter.
    pub(crate) fn plan_slots(&self, gate: Gate) -> Option<Plan> {
        let pool = self.waiters.pool.as_ref()?;
        let supply = Supply::Slots { size: pool.settings.as_ref()?.size(), own: pool.held().clone() };
        for waiter in self.waiters.iter().take_while(|waiter| !waiter.is_parked && !gate.stops(waiter)) {
            if let Some(wanted) = &waiter.wanted {
                let (wanted, offers, batch) = (Arc::clone(&wanted.share), Vec::new(), Vec::new());
                let candidate = Candidate { asker: waiter.asker(), waits: waiter.waits, wanted, offers, batch };
                if candidate.fits(&supply) {
                    return Some(Plan { supply, candidates: vec![candidate] });
                }
            }
            if waiter.waits {
                break;
            }
        }
        None
    }

    /// Members that other processes held may be free.
    pub(crate) fn poll_members(&mut self, pace: Pace) {
        let count = if self.pool().is_some_and(Pool::is_large) { pace.members } else { usize::MAX };
        self.waiters.pool.iter_mut().flat_map(|pool| &mut pool.members).for_each(|members| members.poll(count));
    }

    /// Says who is first here in each queue of a pool. A large one waits until that `is_due`.
    pub(crate) fn tell_pool_heads(&mut self, cx: &mut Context<'_, F>, is_due: bool) {
        let (is_due, awaits_batch) = (is_due || self.waiters.is_empty(), self.awaits_batch(cx.now_ms));
        let Some(pool) = self.waiters.pool.as_deref_mut() else { return };
        // A request whose first take is under way does not wait yet.
        let is_trying = self.file.is_in_flight() && pool.order.told().next().is_none();
        match &mut pool.members {
            Some(members) if members.states.members().is_large() => match members.untold() {
                0 => {}
                1..POOL_STEP_MAX if !is_due || awaits_batch => pool.arm(cx, POOL_TELL_MS),
                _ => members.tell(cx, &mut pool.order),
            },
            Some(members) if !is_trying => members.tell(cx, &mut pool.order),
            _ => {}
        }
    }

    /// Whether the waiters have only just come, and their take is under way or about to begin.
    fn awaits_batch(&self, now_ms: u64) -> bool {
        let Some(pool) = self.waiters.pool.as_ref().filter(|it| it.order.told().next().is_none()) else { return false };
        self.holders.len() >= COLLECT_FROM_HELD
            && (pool.collects || self.file.is_in_flight() || self.contention.is_disturbed())
            && self.waiters.front().is_some_and(|head| now_ms < head.since_ms + COLLECT_UNTOLD_MS)
    }

    /// The take that comes next, if any. Otherwise the requests that do not wait are refused.
    pub(crate) fn next_take(&mut self, cx: &mut Context<'_, F>) -> Option<FileOp> {
        let (gate, is_contended) = (self.gate(cx.now_ms), self.contention.is_contended());
        // While a process that holds nothing is in the way, nobody knows what is free.
        if is_contended && self.contention.is_disturbed() && gate.is_some() {
            return None;
        }
        let plan = gate.and_then(|gate| self.plan(gate, cx.now_ms));
        let fence = plan.iter().flat_map(Plan::askers).any(|it| self.waiters.of(it).is_some_and(|waiter| waiter.fence));
        let is_long = self.pool().is_some_and(Pool::is_large);
        match (self.waiters.pool.as_deref_mut(), plan) {
            (Some(pool), _) if !pool.unchecked.is_empty() => return None,
            (Some(pool), Some(plan)) if !is_contended || pool.tried.as_deref() != Some(&plan) => {
                (pool.tried, pool.collects) = (Some(plan.into()), false);
                pool.members.iter_mut().for_each(|members| members.states.hinted.clear());
                self.contention.due();
                return Some(FileOp::TakeFromPool { joins: !self.holders.is_empty(), fence, is_long });
            }
            (Some(pool), None) => {
                let polls = gate.is_some() && pool.members.as_ref().is_some_and(MemberQueue::needs_poll);
                (pool.tried, self.contention) = (None, if polls { Contention::Refused } else { Contention::Clear });
            }
            _ => {}
        }
        // The waiters may be held back only by the end of this daemon's turn, and there may be room
        // for a try behind them. The turn's timer settles the name again in a moment.
        if gate.is_some_and(|gate| gate.yields) && self.waiters.has(|class| class.waits) {
            return None;
        }
        let holder = self.holders.front().cloned();
        self.refuse_tries(cx, |_, _| true, &Answer::BusyHere(holder));
        None
    }

    /// A take is complete.
    pub(crate) fn took_of_pool(&mut self, cx: &mut Context<'_, F>, file: Option<F>, joins: bool, outcome: &Outcome) {
        let locked = joins || matches!(outcome, Outcome::Taken { .. });
        self.file = if locked { File::locked(file, Mode::POOL) } else { File::idle(file) };
        if !joins {
            self.answer_releases(cx, false);
        }
        let pool = self.waiters.pool.as_mut().expect("a take has its plan");
        // After a wake-up, the same plan is worth another take.
        let is_final = matches!(outcome, Outcome::Refused | Outcome::Disagrees(_))
            && pool.members.as_ref().is_none_or(|members| members.states.hinted.is_empty());
        let plan = if is_final { pool.tried.clone() } else { pool.tried.take() };
        let plan = plan.expect("a take has its plan");
        if *outcome == Outcome::Disturbed {
            return self.disturbed(cx);
        }
        self.contention = Contention::Clear;
        let (refused, answer): (Vec<_>, _) = match outcome {
            Outcome::Taken { slots, fence } => {
                for (asker, share) in plan.divide(slots.share().expect("a take of a pool chooses a share")) {
                    self.took_share(cx, &plan, asker, share, fence.as_ref());
                }
                return self.collect_batch(cx, &plan, slots);
            }
            Outcome::Lost(reason) if joins => return self.lose(cx, reason),
            Outcome::Refused => {
                self.contention = Contention::Refused;
                (plan.attempt().into_iter().collect(), Answer::BusyElsewhere)
            }
            Outcome::Disagrees(held) => {
                self.contention = Contention::Refused;
                return self.refuse_disagreeing(cx, *held, |waiter, _| waiter.wanted.is_some());
            }
            Outcome::Failed(fault) => (plan.askers().collect(), Answer::Storage(fault.clone())),
            outcome => panic!("{}: {outcome:?} is no outcome of a take", cx.name),
        };
        for waiter in refused.into_iter().filter_map(|asker| self.waiters.remove(asker)) {
            cx.answer(waiter.asker(), answer.clone());
        }
    }

    /// Delays the next take if a batch had room for more waiters.
    fn collect_batch(&mut self, cx: &mut Context<'_, F>, plan: &Plan, taken: &Taken) {
        let had_room = plan.is_batch() && (taken.count() as usize) < BATCH_MAX;
        if let Some(pool) = self.waiters.pool.as_mut().filter(|_| had_room && self.holders.len() >= COLLECT_FROM_HELD) {
            pool.collects = true;
            pool.arm(cx, POOL_TELL_MS);
        }
    }

    /// The request for which a share was taken, if it may still have it.
    fn recipient(&mut self, now_ms: u64, plan: &Plan, asker: Asker, share: &Share) -> Option<Waiter> {
        // Those whom it was to join may have lost their shares, and be about to stop.
        let gate = self.gate(now_ms).filter(|_| self.stopping.is_none())?;
        let waiter = self.waiters.of(asker).filter(|waiter| !gate.stops(waiter))?.clone();
        waiter.wanted.as_ref().filter(|it| (it.share.take, &it.share.labels) == (share.take, &share.labels))?;
        let pool = self.waiters.pool.as_deref_mut()?;
        let may_have = match (&plan.supply, &mut pool.members) {
            (Supply::Members { .. }, Some(members)) => members.may_have(&waiter, share, &pool.order),
            (Supply::Slots { size, .. }, None) => {
                *size <= self.pool()?.size() && self.plan_slots(gate)?.askers().eq([waiter.asker()])
            }
            _ => false,
        };
        may_have.then_some(waiter)
    }

    /// Makes a try wait for a moment if it would overtake a waiter at another daemon, and returns
    /// whether it does. A large request needs much to be free at once, which a stream of tries
    /// would never allow. Refusing the try would be wrong if that waiter is gone, and only a daemon
    /// that queues behind it finds that out.
    fn defer_try(&mut self, cx: &mut Context<'_, F>, request: &Waiter, plan: &Plan, taken: &Taken) -> bool {
        let Some(pool) = self.waiters.pool.as_ref().filter(|_| !request.waits && !request.overtakes) else {
            return false;
        };
        let waiter = Waiter { waits: true, is_deferred_try: true, ..request.clone() };
        let is_behind = self.place.as_ref().is_some_and(|place| place.defers(&waiter, cx.now_ms))
            || plan.queues_of(taken).into_iter().any(|queue| !pool.order.is_first(queue, &waiter));
        if is_behind {
            cx.arm(Timer::DeferredTry(cx.name.clone(), waiter.session, waiter.request), DEFERRED_TRY_MS);
            self.waiters.remove(waiter.asker());
            self.enqueue(waiter);
        }
        is_behind
    }

    /// Grants what was taken for a request, or gives it back.
    fn took_share(
        &mut self,
        cx: &mut Context<'_, F>,
        plan: &Plan,
        asker: Asker,
        share: Share,
        fence: Option<&Result<u64, Fault>>,
    ) {
        let waiter = self.recipient(cx.now_ms, plan, asker, &share);
        let taken = &Taken::Pool(share.into());
        let Some(wants_fence) = waiter.filter(|it| !self.defer_try(cx, it, plan, taken)).map(|it| it.fence) else {
            return self.free(taken);
        };
        let fence = match fence.filter(|_| wants_fence) {
            None if wants_fence => return self.free(taken),
            None => None,
            Some(Ok(fence)) => Some(*fence),
            Some(Err(fault)) => {
                if fault.is_fence_busy() {
                    self.refuse_fenced(cx, fault);
                } else {
                    self.waiters.remove(asker);
                    cx.answer(asker, Answer::Storage(fault.clone()));
                }
                return self.free(taken);
            }
        };
        let waiter = self.waiters.remove(asker).expect("it was found just now");
        self.waiters.pool.iter_mut().for_each(|pool| pool.hold(&places_of(taken)));
        self.grant_to(cx, &waiter, taken.clone(), fence);
    }
}
