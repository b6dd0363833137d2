//! [`Engine::input`]: passes each input to the function that handles it.

use distrilock_protocol::pool::Labels;

use crate::admission::Pass;
use crate::done::Completion;
use crate::engine::Engine;
use crate::message::{Effect, Input};
use crate::query::{QueryKind, ReleaseKind};
use crate::requests::Acquire;

impl<F> Engine<F> {
    /// Handles one input, and appends its effects to `effects`. The caller has to run them in that
    /// order.
    pub fn input(&mut self, input: Input<F>, effects: &mut Vec<Effect<F>>) {
        match input {
            // Requests of sessions.
            Input::Acquire { asked, want, wait } => {
                let request =
                    Acquire { asker: asked.asker(), want, wait, labels: Labels::new(), pass: Pass::default() };
                self.acquire(&mut self.about(&asked.name, effects), request);
            }
            Input::AcquireWith { asked, want, wait, labels, pass } => {
                let pass = match pass {
                    Some(pass) => *pass,
                    None => Pass::default(),
                };
                let request = Acquire { asker: asked.asker(), want, wait, labels, pass };
                self.acquire(&mut self.about(&asked.name, effects), request);
            }
            Input::Confirm { name, session } => self.confirm(&mut self.about(&name, effects), session),
            Input::Release(asked) => {
                self.release(&mut self.about(&asked.name, effects), asked.asker(), ReleaseKind::Plain);
            }
            Input::ReleaseAndCheckFile(asked) => {
                self.release(&mut self.about(&asked.name, effects), asked.asker(), ReleaseKind::CheckFile);
            }
            Input::Verify(asked) => {
                self.ask_as_holder(&mut self.about(&asked.name, effects), asked.asker(), QueryKind::Verify);
            }
            Input::Stamp { asked, run } => {
                self.ask_as_holder(&mut self.about(&asked.name, effects), asked.asker(), QueryKind::Stamp(run));
            }
            Input::Peek(asked) => self.peek(&mut self.about(&asked.name, effects), asked.asker()),
            Input::Withdraw { asked, why } => self.withdraw(&mut self.about(&asked.name, effects), asked.asker(), why),
            Input::Advance { asked, since } => {
                self.advance(&mut self.about(&asked.name, effects), asked.asker(), since);
            }
            Input::Promote(asked) => self.promote(&mut self.about(&asked.name, effects), asked.asker()),
            Input::Pass(name, session, pass) => self.update_pass(&mut self.about(&name, effects), session, pass),
            Input::Leave { name, session } => self.leave(&mut self.about(&name, effects), session),

            // The storage.
            Input::Done { name, file, outcome, leaves_file } => {
                let completion = Completion { file, outcome: &outcome, leaves_file };
                self.complete_operation(&mut self.about(&name, effects), completion);
            }
            Input::HeldElsewhere(name, places) => self.held_elsewhere(&name, &places),
            Input::Stalled { name, fault } => self.refuse_stalled(&mut self.about(&name, effects), &fault),
            Input::Probe(name) => self.probe(&mut self.about(&name, effects)),
            Input::Suspect(valid_for) => self.notify_doubt(Some(valid_for), effects),
            Input::Trust => self.notify_doubt(None, effects),
            Input::Silence { reason, stop_time } => self.lose_all_locks(reason, stop_time, effects),

            // Other daemons.
            Input::Hint(name) => self.wake_up(&mut self.about(&name, effects)),
            Input::HintAll => self.wake_up_all(effects),
            Input::ExpectHint(name) => self.expect_wake_up(&mut self.about(&name, effects)),
            Input::MemberHint(name, queue) => self.member_hint(&mut self.about(&name, effects), queue),
            Input::RemoteWaiter(name, waiter) => self.set_remote_waiter(&mut self.about(&name, effects), waiter),
            Input::RemoteMembers(name, waiters) => self.remote_members(&mut self.about(&name, effects), &waiters),

            // The settings of names.
            Input::Pools(pools) => self.set_pools(&pools, effects),
            Input::Admission(name, admission) => self.set_admission(&mut self.about(&name, effects), admission),

            // The daemon itself.
            Input::Now(now) => self.now = now,
            Input::Elapsed(timer) => self.timer_expired(&timer, effects),
            Input::Shed => self.retire_oldest(effects),
            Input::Drain => self.drain(effects),
        }
    }
}
