//! The ways in which waiters are refused.

use distrilock_protocol::want::Mode;

use crate::context::Context;
use crate::fault::Fault;
use crate::limits::{FENCE_RETRY_MS, REFUSALS_MAX};
use crate::message::{Answer, Timer};
use crate::record::Record;
use crate::waiter::Waiter;

impl<F> Record<F> {
    /// Refuses the first requests, at most `count`, that `these` picks by their values and by
    /// whether they have been tried.
    pub(crate) fn refuse(
        &mut self,
        cx: &mut Context<'_, F>,
        count: usize,
        these: impl Fn(&Waiter, bool) -> bool,
        answer: &Answer,
    ) {
        self.waiters.extract(count, |_| true, these, |waiter| cx.answer(waiter.asker(), answer.clone()));
    }

    /// Refuses requests whose tries failed because of the system. Of a crowd that waits,
    /// only the first ones are refused: the others get another try, and each step stays short.
    pub(crate) fn refuse_tried(&mut self, cx: &mut Context<'_, F>, fault: &Fault) {
        let answer = Answer::Storage(fault.clone());
        self.refuse_tries(cx, |_, tried| tried, &answer);
        self.refuse(cx, REFUSALS_MAX, |_, tried| tried, &answer);
    }

    /// The same for those that want a fence, since none could be taken. If another process was
    /// merely in the way, those that may wait keep their places.
    pub(crate) fn refuse_fenced(&mut self, cx: &mut Context<'_, F>, fault: &Fault) {
        let refuse = |waiter: Waiter| cx.answer(waiter.asker(), Answer::Storage(fault.clone()));
        if !fault.is_fence_busy() {
            return self.waiters.extract(REFUSALS_MAX, |class| class.fence, |_, _| true, refuse);
        }
        self.waiters.extract(usize::MAX, |class| class.fence && !class.waits, |_, _| true, refuse);
        if self.waiters.has(|class| class.fence) && !std::mem::replace(&mut self.fence_is_busy, true) {
            cx.arm(Timer::Fence(cx.name.clone()), FENCE_RETRY_MS);
        }
    }

    /// Refuses the requests that do not wait, among those that `these` picks.
    pub(crate) fn refuse_tries(
        &mut self,
        cx: &mut Context<'_, F>,
        these: impl Fn(&Waiter, bool) -> bool,
        answer: &Answer,
    ) {
        let refuse = |waiter: Waiter| cx.answer(waiter.asker(), answer.clone());
        self.waiters.extract(usize::MAX, |class| !class.waits, these, refuse);
    }

    /// Refuses those among `these` that want the name in a mode, or with a number of slots, that
    /// does not go with how it is held.
    pub(crate) fn refuse_disagreeing(
        &mut self,
        cx: &mut Context<'_, F>,
        held: Mode,
        these: impl Fn(&Waiter, bool) -> bool,
    ) {
        let refuse = |waiter: Waiter| cx.answer(waiter.asker(), Answer::Disagrees { held, asked: waiter.mode() });
        self.waiters.extract(usize::MAX, |class| class.disagrees_with(held), these, refuse);
    }

    /// A look has shown how other processes have the name: requests whose mode or number does not
    /// go with that do not wait behind the first one.
    pub(crate) fn seen(&mut self, cx: &mut Context<'_, F>, held: Mode) {
        // An exclusive holder says nothing of the number that the name has next.
        self.elsewhere = Some(held).filter(|held| *held != Mode::Exclusive);
        let refuse = |waiter: Waiter| cx.answer(waiter.asker(), Answer::Disagrees { held, asked: waiter.mode() });
        self.waiters.extract_looked(|class| class.disagrees_with(held), refuse);
    }

    /// Refuses the first waiter.
    pub(crate) fn refuse_head(&mut self, cx: &mut Context<'_, F>, answer: Answer) {
        let head = self.waiters.pop_front().expect("there is a first waiter");
        cx.answer(head.asker(), answer);
    }
}
