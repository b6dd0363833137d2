//! [`Engine::input`]: passes each input to the function that handles it.

use distrilock_protocol::pool::Labels;

use crate::admission::Pass;
use crate::engine::Engine;
use crate::message::{Effect, Input};
use crate::record::Question;

impl<F> Engine<F> {
    /// Takes one input and appends its effects, to be carried out in their order.
    pub fn input(&mut self, input: Input<F>, effects: &mut Vec<Effect<F>>) {
        match input {
            Input::Acquire { asked, want, wait } => {
                self.acquire(
                    &mut self.about(&asked.name, effects),
                    asked.asker(),
                    want,
                    wait,
                    Labels::new(),
                    Pass::default(),
                );
            }
            Input::AcquireWith { asked, want, wait, labels, pass } => {
                let pass = pass.map(|pass| *pass).unwrap_or_default();
                self.acquire(&mut self.about(&asked.name, effects), asked.asker(), want, wait, labels, pass);
            }
            Input::Pass(name, session, pass) => self.pass(&mut self.about(&name, effects), session, pass),
            Input::HeldElsewhere(name, places) => self.held_elsewhere(&name, &places),
            Input::MemberHint(name, queue) => self.member_hint(&mut self.about(&name, effects), queue),
            Input::RemoteMembers(name, waiters) => self.remote_members(&mut self.about(&name, effects), &waiters),
            Input::Pools(pools) => self.set_pools(&pools, effects),
            Input::Release(asked) => self.release(&mut self.about(&asked.name, effects), asked.asker(), false),
            Input::ReleaseAndLook(asked) => self.release(&mut self.about(&asked.name, effects), asked.asker(), true),
            Input::Verify(asked) => {
                self.question(&mut self.about(&asked.name, effects), asked.asker(), Question::Verify);
            }
            Input::Stamp { asked, run } => {
                self.question(&mut self.about(&asked.name, effects), asked.asker(), Question::Stamp(run));
            }
            Input::Peek(asked) => self.peek(&mut self.about(&asked.name, effects), asked.asker()),
            Input::Withdraw { asked, why } => {
                self.withdraw(&mut self.about(&asked.name, effects), asked.asker(), why);
            }
            Input::Confirm { name, session } => self.confirm(&mut self.about(&name, effects), session),
            Input::Advance { asked, since_ms } => {
                self.advance(&mut self.about(&asked.name, effects), asked.asker(), since_ms);
            }
            Input::Promote(asked) => self.promote(&mut self.about(&asked.name, effects), asked.asker()),
            Input::Leave { name, session } => self.leave(&mut self.about(&name, effects), session),
            Input::Done { name, file, outcome, leaves_file } => {
                self.done(&mut self.about(&name, effects), file, &outcome, leaves_file);
            }
            Input::Stalled { name, fault } => self.stalled(&mut self.about(&name, effects), &fault),
            Input::Probe(name) => self.probe(&mut self.about(&name, effects)),
            Input::Suspect(valid_ms) => self.doubt(Some(valid_ms), effects),
            Input::Trust => self.doubt(None, effects),
            Input::Silence { reason, stop_ms } => self.silence(reason, stop_ms, effects),
            Input::Elapsed(timer) => self.elapsed(&timer, effects),
            Input::Hint(name) => self.hint(&mut self.about(&name, effects)),
            Input::RemoteWaiter(name, remote_waiter) => {
                self.remote_waiter(&mut self.about(&name, effects), remote_waiter)
            }
            Input::Admission(name, admission) => self.admission(&mut self.about(&name, effects), admission),
            Input::HintAll => {
                for name in self.lists.contended.rarely_tried() {
                    self.hint(&mut self.about(&name, effects));
                }
            }
            Input::ExpectHint(name) => self.expect_hint(&mut self.about(&name, effects)),
            Input::Now(now_ms) => self.now_ms = now_ms,
            Input::Shed => self.retire_oldest(effects),
            Input::Drain => self.drain(effects),
        }
    }
}
