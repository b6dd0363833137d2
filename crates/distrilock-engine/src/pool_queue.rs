//! The queue of a pool: which take comes next, and who is granted what it has taken.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use distrilock_protocol::pool::Taken;
use distrilock_protocol::want::Mode;

use crate::context::Context;
use crate::fault::Fault;
use crate::message::{Answer, FileOp, Outcome};
use crate::pool::{Plan, Planner, Pool, places_of};
use crate::record::{File, Record};
use crate::spans::Spans;
use crate::state::{Contention, Quantum};
use crate::wait_list::Entry;
use crate::waiters::Waiter;

impl<F> Record<F> {
    /// Takes what the settings say of the name, and refuses the requests that can never be granted
    /// with that.
    pub(crate) fn set_pool(&mut self, cx: &mut Context<'_, F>, pool: Option<&Arc<Pool>>) {
        self.pool.get_or_insert_default().pool = pool.cloned();
        let mut misfits: BTreeMap<(u32, _), Option<String>> = BTreeMap::new();
        let mut refused = Vec::new();
        for (waiter, wanted) in self.waiters.iter().filter_map(|waiter| Some((waiter, waiter.wanted.as_ref()?))) {
            let misfit = || Pool::misfit(pool.map(|pool| &**pool), cx.name, wanted);
            let misfit = misfits.entry((wanted.take, &wanted.labels)).or_insert_with(misfit);
            refused.extend(misfit.as_deref().map(|why| (waiter.asker(), Answer::Misfit(why.into()))));
        }
        for (asker, answer) in refused {
            self.waiters.remove(asker);
            cx.answer(asker, answer);
        }
        self.waiters.queue_by_member(pool.is_some_and(|pool| pool.has_members()));
        let needs_paused = |waiter: &Waiter| {
            waiter.waits && pool.zip(waiter.wanted.as_ref()).is_some_and(|(pool, wanted)| pool.is_paused_for(wanted))
        };
        let moved = self.waiters.iter().filter(|waiter| waiter.needs_paused != needs_paused(waiter));
        for asker in moved.map(Waiter::asker).collect::<Vec<_>>() {
            let Some(waiter) = self.waiters.remove(asker) else { continue };
            self.enqueue(Waiter { needs_paused: !waiter.needs_paused, ..waiter });
        }
    }

    /// Whether the first waiter wants the name as a pool.
    pub(crate) fn head_wants_pool(&self) -> bool {
        self.waiters.front().is_some_and(|head| head.wanted.is_some())
    }

    /// Whether the first waiter wants members, and so is only in the way of requests for those.
    pub(crate) fn queues_by_member(&self) -> bool {
        self.head_wants_pool() && self.pool().is_some_and(Pool::has_members)
    }

    /// What a take may grant now, if anything.
    pub(crate) fn plan(&self, now_ms: u64) -> Option<Plan> {
        let head = self.waiters.front()?;
        if self.defers(now_ms) || self.turn == Quantum::Yielding && head.waits && !self.queues_by_member() {
            return None;
        }
        let own = self.pool.as_ref()?.held.clone();
        Some(self.planner(own)?.finish().0).filter(|plan| !plan.is_empty())
    }

    /// Goes through the queue. Nobody passes a waiter that wants the whole name.
    fn planner(&self, own: Spans) -> Option<Planner<'_>> {
        let (mut planner, order) = (Planner::new(self.pool()?, own), &self.pool.as_ref()?.order);
        let (mut closed, yields) = (BTreeSet::new(), self.turn == Quantum::Yielding);
        for waiter in self.waiters.iter() {
            let turn = waiter.waits.then(|| (waiter.rank(), waiter.since_ms));
            // As for a name, a request that does not wait is only behind waiters here.
            let is_first = |place| turn.is_none_or(|(rank, _)| !yields && order.is_first(place, rank));
            match &waiter.wanted {
                _ if planner.is_complete() => break,
                Some(_) if self.admission.stops(waiter.priority) => break,
                Some(_) if waiter.fence && waiter.waits && self.fence_is_busy => break,
                Some(wanted) => {
                    let is_last_of_kind = planner.add(waiter.asker(), turn, wanted, is_first);
                    // A long queue for one kind of member is not read to its end.
                    if is_last_of_kind
                        && closed.insert(waiter.class().kind)
                        && !self.waiters.has(|class| class.mode == Mode::POOL && !closed.contains(&class.kind))
                    {
                        break;
                    }
                }
                None if waiter.waits => break,
                None => {}
            }
        }
        Some(planner)
    }

    /// Says who is first here for each member. A request whose first take is under way does not
    /// wait yet.
    pub(crate) fn tell_member_heads(&mut self, cx: &mut Context<'_, F>) {
        if self.pool.as_ref().is_some_and(|queue| queue.order.has_told() || !self.file.is_in_flight()) {
            let heads = self.planner(Spans::default()).map(|planner| planner.finish().1).unwrap_or_default();
            self.pool.get_or_insert_default().order.tell(cx, heads);
        }
    }

    /// The take that comes next, if any. Otherwise the requests that do not wait are refused.
    pub(crate) fn next_take(&mut self, cx: &mut Context<'_, F>) -> Option<FileOp> {
        let (plan, is_contended) = (self.plan(cx.now_ms), self.contention.is_contended());
        match plan {
            // While a process that holds nothing is in the way, nobody knows what is free.
            Some(_) if is_contended && self.contention.is_disturbed() => return None,
            Some(plan) => {
                let joins = !self.holders.is_empty();
                let fence = plan.askers().any(|asker| self.waiters.of(asker).is_some_and(|waiter| waiter.fence));
                let tried = &mut self.pool.get_or_insert_default().tried;
                if !is_contended || tried.as_deref() != Some(&plan) {
                    *tried = Some(plan.into());
                    return Some(FileOp::TakeFromPool { joins, fence });
                }
            }
            // No other process is in anybody's way, so nothing is polled.
            None => self.contention = Contention::Clear,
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
        let tried = &mut self.pool.as_mut().expect("a take has its plan").tried;
        let plan = if *outcome == Outcome::Refused { tried.clone() } else { tried.take() };
        let plan = plan.expect("a take has its plan");
        if *outcome == Outcome::Disturbed {
            return self.disturbed(cx);
        }
        self.contention = Contention::Clear;
        let (refused, answer): (Vec<_>, _) = match outcome {
            Outcome::Taken { slots, fence } => return self.took_share(cx, &plan, slots, fence.as_ref()),
            Outcome::Lost(reason) if joins => return self.lose(cx, reason),
            Outcome::Refused => {
                self.contention = Contention::Refused;
                (plan.attempt().into_iter().collect(), Answer::BusyElsewhere)
            }
            Outcome::Disagrees(held) => (plan.askers().collect(), Answer::Disagrees { held: *held, asked: Mode::POOL }),
            Outcome::Failed(fault) => (plan.askers().collect(), Answer::Storage(fault.clone())),
            outcome => panic!("{}: {outcome:?} is no outcome of a take", cx.name),
        };
        for waiter in refused.into_iter().filter_map(|asker| self.waiters.remove(asker)) {
            cx.answer(waiter.asker(), answer.clone());
        }
    }

    /// Grants what was taken, or gives it back.
    fn took_share(&mut self, cx: &mut Context<'_, F>, plan: &Plan, taken: &Taken, fence: Option<&Result<u64, Fault>>) {
        let share = taken.share().expect("a take of a pool chooses a share");
        // Those whom it was to join may have lost their shares, and be about to stop.
        let now = self.plan(cx.now_ms).filter(|_| self.stopping.is_none());
        let waiter = now.and_then(|now| self.waiters.of(plan.recipient(share, &now)?));
        let Some((asker, wants_fence)) = waiter.map(|waiter| (waiter.asker(), waiter.fence)) else {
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
        self.pool.iter_mut().for_each(|queue| queue.held = queue.held.with(&places_of(taken)));
        self.grant_to(cx, &waiter, taken.clone(), fence);
    }
}
