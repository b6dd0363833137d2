//! [`PoolState`]: what is kept of a name while sessions hold or want it as a pool.

use std::collections::VecDeque;
use std::sync::Arc;

use super::member_order::MemberOrder;
use super::member_queue::{Gate, MemberQueue};
use crate::contention::Pace;
use crate::context::Context;
use crate::limits::FALLBACK_MS;
use crate::message::Timer;
use crate::pool::{Plan, Pool};
use crate::spans::Spans;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct PoolState {
    /// `None` if the settings have no such pool.
    pub(crate) settings: Option<Arc<Pool>>,
    /// `None` unless it has members.
    pub(crate) members: Option<MemberQueue>,
    pub(crate) order: MemberOrder,
    /// The plan of the take in flight, or of the last one, which was refused.
    pub(crate) tried: Option<Arc<Plan>>,
    /// The tickets of the requests that have yet to be checked against the settings. Nothing is
    /// granted until then.
    pub(crate) unchecked: VecDeque<u64>,
    /// Waiters are collected for a batch until [`Timer::Pool`] runs out, or a try comes.
    pub(crate) collects: bool,
    /// Whether [`Timer::Pool`] is armed.
    pub(crate) is_armed: bool,
    /// The earliest time for which a [`Timer::Misfit`] is armed.
    pub(crate) deadline_ms: Option<u64>,
    /// When a plan last began with a poll.
    polled_ms: Option<u64>,
    /// The places of all holders, so that no step has to go through them.
    held: Spans,
    /// Those of them that were taken before the pool last shrank, or lost its size.
    held_before_shrink: Spans,
}

impl PoolState {
    pub(crate) fn held(&self) -> &Spans {
        &self.held
    }

    pub(crate) fn hold(&mut self, places: &Spans) {
        self.held = self.held.with(places);
        self.members.iter_mut().for_each(|members| members.set_held(places, true));
    }

    pub(crate) fn release(&mut self, places: &Spans) {
        self.held = self.held.without(places);
        if !self.held_before_shrink.is_empty() {
            self.held_before_shrink = self.held_before_shrink.without(places);
        }
        self.members.iter_mut().for_each(|members| members.set_held(places, false));
    }

    /// Takes new settings. Slots that were counted against a larger size may not fit any more.
    pub(crate) fn set_settings(&mut self, settings: Option<&Arc<Pool>>) {
        let has_shrunk = match (self.settings.as_deref(), settings.map(Arc::as_ref)) {
            (Some(Pool::Size(old)), Some(Pool::Size(new))) => new < old,
            (Some(Pool::Size(_)), _) => true,
            _ => false,
        };
        if has_shrunk {
            self.held_before_shrink = self.held.clone();
        }
        self.settings = settings.cloned();
    }

    /// Whether the pool has shrunk since a holder took these places.
    pub(crate) fn has_shrunk_under(&self, places: &Spans) -> bool {
        places.iter().any(|span| self.held_before_shrink.contains(span.start))
    }

    pub(crate) fn plan_members(&mut self, gate: Gate, now_ms: u64) -> Option<Plan> {
        let members = self.members.as_mut()?;
        // Timers poll only between takes, and a busy pool may never be there.
        if now_ms >= *self.polled_ms.get_or_insert(now_ms) + FALLBACK_MS {
            self.polled_ms = Some(now_ms);
            members.poll(Pace::LOCAL.members);
        }
        members.plan(gate, &self.order, &self.held)
    }

    /// Waiters at other daemons may no longer be first in these queues.
    pub(crate) fn wake(&mut self, queues: &[u32]) {
        if let Some(members) = &mut self.members {
            queues.iter().for_each(|queue| members.wake_queue(*queue));
        }
    }

    pub(crate) fn expire_remote<F>(&mut self, cx: &mut Context<'_, F>) {
        let expired = self.order.elapsed(cx);
        self.wake(&expired);
    }

    pub(crate) fn arm<F>(&mut self, cx: &mut Context<'_, F>, after_ms: u64) {
        if !std::mem::replace(&mut self.is_armed, true) {
            cx.arm(Timer::Pool(cx.name.clone()), after_ms);
        }
    }
}
