//! The inputs that come from sessions, and completions.

use std::sync::Arc;

use distrilock_protocol::ids::SessionId;
use distrilock_protocol::pool::{Labels, Share};
use distrilock_protocol::want::{Mode, Want, nested_priority};

use crate::admission::Pass;
use crate::context::Context;
use crate::engine::Engine;
use crate::limits::{POOL_QUEUE_MAX, QUEUE_MAX};
use crate::message::{Answer, Asker, HoldEnd, Outcome, WaitEnd, Withdrawal};
use crate::record::{Question, Release};
use crate::waiter::{Demand, Waiter};

/// Requests of sessions, and completions.
impl<F> Engine<F> {
    pub(crate) fn acquire(
        &mut self,
        cx: &mut Context<'_, F>,
        asker: Asker,
        want: Want,
        waits: bool,
        labels: Labels,
        pass: Pass,
    ) {
        if self.closing {
            return cx.answer(asker, Answer::Closing);
        }
        let record = self.records.entry(cx.name.clone()).or_default();
        let wanted = (want.mode() == Mode::POOL).then(|| Arc::new(Share::wanted(want.extent.slots(), labels)));
        let holder = record.held_by(asker.session);
        let shares = holder.and_then(|holder| holder.slots.share()).zip(wanted.as_ref());
        let is_same_kind = shares.is_none_or(|(held, wanted)| held.labels == wanted.labels);
        let queue_max = if wanted.is_some() { POOL_QUEUE_MAX } else { QUEUE_MAX };
        match holder.map(|holder| holder.extent) {
            Some(held) if held == want.extent && is_same_kind => {
                record.ask(cx, asker, Question::Already { fence: want.fence });
            }
            Some(held) if held.mode().disagrees_with(want.mode()) => {
                cx.answer(asker, Answer::Disagrees { held: held.mode(), asked: want.mode() });
            }
            Some(_) => cx.answer(asker, Answer::Mismatch),
            None if record.waiters.len() >= queue_max => cx.answer(asker, Answer::QueueFull),
            None => {
                let waiter = Waiter {
                    session: asker.session,
                    request: asker.request,
                    since_ms: cx.now_ms,
                    extent: want.extent,
                    fence: want.fence,
                    priority: want.priority,
                    reserves: want.reserves,
                    waits,
                    wanted: wanted.map(|share| Demand::new(share, pass.identity)),
                    by_member: false,
                    is_parked: false,
                    passes: pass.whole,
                    overtakes: pass.overtakes,
                    is_deferred_try: false,
                };
                if let Some(pools) =
                    self.pools.as_ref().filter(|_| waiter.wanted.is_some() && record.waiters.pool.is_none())
                {
                    record.set_pool(cx, pools.get(cx.name), self.lists.idle_pools.remove(cx.name));
                }
                record.admit(cx, waiter);
            }
        }
        let rest = self.lists.settle(&self.config, cx, record, None);
        self.follow(cx, rest);
    }

    /// A reservation becomes a hold. Who may enter does not change, so nothing is settled.
    pub(crate) fn confirm(&mut self, cx: &mut Context<'_, F>, session: SessionId) {
        let Some(record) = self.records.get_mut(cx.name) else { return };
        let Some(mut holder) = record.holders.remove(session, |holder| holder.reserved) else { return };
        holder.waited_ms += cx.now_ms.saturating_sub(holder.since_ms);
        (holder.since_ms, holder.reserved) = (cx.now_ms, false);
        cx.was_granted(&holder);
        // Holders stay in the order of their times.
        record.holders.push_back(holder);
        self.check(cx.name);
    }

    pub(crate) fn release(&mut self, cx: &mut Context<'_, F>, asker: Asker, looks: bool) {
        let Some(record) = self.records.get_mut(cx.name) else {
            return cx.answer(asker, Answer::NotHeld { by_another: false });
        };
        record.answer_before_release(cx, asker.session);
        if !record.remove_holder(cx, asker.session, HoldEnd::Released) {
            let by_another = !record.holders.is_empty();
            return cx.answer(asker, Answer::NotHeld { by_another });
        }
        if record.holders.is_empty() || !record.freed.is_empty() {
            let looks = looks && record.holders.is_empty();
            record.releases.push(Release { asker, looks });
        } else {
            cx.answer(asker, Answer::Released { file_gone: false });
        }
        let rest = self.lists.settle(&self.config, cx, record, None);
        self.follow(cx, rest);
    }

    /// A question of a holder about its lock.
    pub(crate) fn question(&mut self, cx: &mut Context<'_, F>, asker: Asker, question: Question) {
        let Some(record) = self.records.get_mut(cx.name) else {
            return cx.answer(asker, Answer::NotHeld { by_another: false });
        };
        record.ask(cx, asker, question);
        self.settle(cx);
    }

    pub(crate) fn peek(&mut self, cx: &mut Context<'_, F>, asker: Asker) {
        self.records.entry(cx.name.clone()).or_default().ask(cx, asker, Question::Peek);
        self.settle(cx);
    }

    pub(crate) fn withdraw(&mut self, cx: &mut Context<'_, F>, asker: Asker, why: Withdrawal) {
        let Some(record) = self.records.get_mut(cx.name) else { return };
        let Some(waiter) = record.waiters.remove(asker) else { return };
        cx.gave_up(&waiter, WaitEnd::from(&why));
        cx.answer(asker, why.into());
        self.settle(cx);
    }

    /// To the record, the request leaves and comes again, so what was tried for it counts no more.
    pub(crate) fn advance(&mut self, cx: &mut Context<'_, F>, asker: Asker, since_ms: u64) {
        let Some(record) = self.records.get_mut(cx.name) else { return };
        let Some(waiter) = record.waiters.remove_if_later(asker, since_ms) else { return };
        record.admit(cx, Waiter { since_ms, ..waiter });
        self.settle(cx);
    }

    /// It leaves the queue and comes again, like any request with a priority.
    pub(crate) fn promote(&mut self, cx: &mut Context<'_, F>, asker: Asker) {
        let Some(record) = self.records.get_mut(cx.name) else { return };
        let Some(waiter) = record.waiters.remove(asker) else { return };
        record.admit(cx, Waiter { priority: nested_priority(waiter.extent), ..waiter });
        self.settle(cx);
    }

    pub(crate) fn pass(&mut self, cx: &mut Context<'_, F>, session: SessionId, Pass { whole, identity, .. }: Pass) {
        let Some(record) = self.records.get_mut(cx.name) else { return };
        let differs = |it: &&Waiter| it.passes != whole || it.wanted.as_ref().is_some_and(|it| it.identity != identity);
        let asker = record.waiters.of_session(session).filter(differs).map(Waiter::asker);
        let Some(waiter) = asker.and_then(|asker| record.waiters.remove(asker)) else { return };
        let wanted = waiter.wanted.as_ref().map(|it| Arc::new(Demand { identity, ..Demand::clone(it) }));
        record.admit(cx, Waiter { passes: whole, wanted, ..waiter });
        self.settle(cx);
    }

    pub(crate) fn leave(&mut self, cx: &mut Context<'_, F>, session: SessionId) {
        let Some(record) = self.records.get_mut(cx.name) else { return };
        record.leave(cx, session);
        self.settle(cx);
    }

    pub(crate) fn done(&mut self, cx: &mut Context<'_, F>, file: Option<F>, outcome: &Outcome, leaves_file: bool) {
        let record = self.records.get_mut(cx.name).expect("a name with an operation in flight has a record (I10)");
        record.done(cx, file, outcome, leaves_file);
        let rest = self.lists.settle(&self.config, cx, record, None);
        self.follow(cx, rest);
    }
}
