//! The engine's inputs about pools, and what it answers about them.

use std::sync::Arc;

use distrilock_protocol::ids::SessionId;
use distrilock_protocol::name::LockName;
use distrilock_protocol::pool::Share;
use distrilock_protocol::want::Mode;

use super::member_queue::MemberQueue;
use super::member_states::MemberStates;
use crate::claim::Claim;
use crate::context::Context;
use crate::engine::Engine;
use crate::message::{Answer, Asker, Effect, RemoteWaiter, Timer};
use crate::pool::{Plan, Pools, places_of};
use crate::spans::Spans;
use crate::state::Contention;

impl<F> Engine<F> {
    pub(crate) fn set_pools(&mut self, pools: &Arc<Pools>, effects: &mut Vec<Effect<F>>) {
        let before = self.pools.replace(Arc::clone(pools));
        let current = |(name, states)| {
            let states = MemberStates::new(pools.get(&name)?.members()?, &Spans::default(), Some(states));
            Some((name, states))
        };
        self.lists.idle_pools = std::mem::take(&mut self.lists.idle_pools).into_iter().filter_map(current).collect();
        let changed = |name: &&LockName| before.as_ref().is_none_or(|before| before.get(*name) != pools.get(*name));
        let wanted = self.records.iter().filter(|(_, record)| record.waiters.pool.is_some() || before.is_none());
        for name in wanted.map(|it| it.0).filter(changed).cloned().collect::<Vec<_>>() {
            let cx = &mut self.about(&name, effects);
            self.learn_pool(cx);
            self.settle(cx);
        }
    }

    /// Tells the waiters of a name what the settings say of its pool, if they are known.
    pub(crate) fn learn_pool(&mut self, cx: &mut Context<'_, F>) {
        if let (Some(record), Some(pools)) = (self.records.get_mut(cx.name), &self.pools)
            && (record.waiters.pool.is_some() || record.waiters.has(|class| class.mode == Mode::POOL))
        {
            record.set_pool(cx, pools.get(cx.name), None);
        }
    }

    /// Takes news of who waits in a pool's queues at other daemons.
    pub(crate) fn remote_members(&mut self, cx: &mut Context<'_, F>, waiters: &[(u32, Option<RemoteWaiter>)]) {
        let Some(pool) = self.records.get_mut(cx.name).and_then(|record| record.waiters.pool.as_mut()) else { return };
        let changed = waiters.iter().filter(|(queue, waiter)| pool.order.learn(cx, *queue, *waiter));
        let changed: Vec<u32> = changed.map(|(queue, _)| *queue).collect();
        // Most news only renews what is known.
        if !changed.is_empty() {
            pool.wake(&changed);
            self.settle(cx);
        }
    }

    pub(crate) fn held_elsewhere(&mut self, name: &LockName, places: &[u32]) {
        if let Some(members) = self.member_queue(name) {
            places.iter().for_each(|place| members.held_elsewhere(*place));
        }
    }

    pub(crate) fn member_hint(&mut self, cx: &mut Context<'_, F>, queue: u32) {
        self.member_queue(cx.name).into_iter().for_each(|members| members.hint(queue));
        if let Some(record) = self.records.get_mut(cx.name).filter(|record| record.contention == Contention::Refused) {
            record.contention.due();
        }
        self.settle(cx);
    }

    fn member_queue(&mut self, name: &LockName) -> Option<&mut MemberQueue> {
        self.records.get_mut(name)?.waiters.pool.as_mut()?.members.as_mut()
    }

    pub(crate) fn pool_timer(&mut self, cx: &mut Context<'_, F>, timer: &Timer) {
        let Some(record) = self.records.get_mut(cx.name) else { return };
        let Some(pool) = &mut record.waiters.pool else { return };
        if matches!(timer, Timer::Pool(_)) {
            pool.is_armed = false;
            record.recheck_some(cx);
        } else if pool.deadline_ms.take().is_some() {
            record.recheck_all(cx);
        }
        if self.config.tells_heads {
            record.tell_pool_heads(cx, true);
        }
        record.waiters.pool.iter_mut().for_each(|pool| pool.collects = false);
        self.settle(cx);
    }

    /// Refuses a deferred try, unless it has had its answer.
    pub(crate) fn end_try(&mut self, cx: &mut Context<'_, F>, asker: Asker) {
        let Some(record) = self.records.get_mut(cx.name) else { return };
        if record.waiters.of(asker).is_some_and(|waiter| waiter.is_deferred_try) {
            record.waiters.remove(asker);
            cx.answer(asker, Answer::BusyHere(record.holders.front().cloned()));
            self.settle(cx);
        }
    }

    /// Whether the settings have pools, or one that they have lost is still held.
    #[must_use]
    pub fn has_pools(&self) -> bool {
        self.pools.as_ref().is_some_and(|pools| !pools.is_empty())
            || self.records.values().any(|record| record.holders.iter().any(|holder| holder.mode() == Mode::POOL))
    }

    /// The pools of the settings, once those are known.
    #[must_use]
    pub fn pools(&self) -> Option<Arc<Pools>> {
        self.pools.clone()
    }

    /// What the take that is in flight for a pool may grant.
    #[must_use]
    pub fn plan(&self, name: &LockName) -> Option<Arc<Plan>> {
        self.records.get(name)?.waiters.pool.as_ref()?.tried.clone()
    }

    /// What a session holds of a pool.
    #[must_use]
    pub fn share(&self, name: &LockName, session: SessionId) -> Option<&Share> {
        self.records.get(name)?.held_by(session)?.slots.share()
    }

    /// Whether a pool has shrunk, or has lost its size, since a session took its slots.
    #[must_use]
    pub fn has_shrunk_under(&self, name: &LockName, session: SessionId) -> bool {
        let Some(record) = self.records.get(name) else { return false };
        match (&record.waiters.pool, record.held_by(session)) {
            (Some(pool), Some(holder)) => pool.has_shrunk_under(&places_of(&holder.slots)),
            _ => false,
        }
    }

    /// The session of this daemon that holds a member.
    #[must_use]
    pub fn holder_of_member(&self, name: &LockName, member: &str) -> Option<SessionId> {
        let has_it =
            |claim: &&Claim| claim.slots.share().is_some_and(|it| it.members.iter().any(|it| it.name == member));
        self.records.get(name)?.holders.iter().find(has_it).map(|holder| holder.session)
    }
}
