//! What each input does to an [`Acquire`]. A transition changes the state and appends effects.

use super::state::{Acquire, Effect, Fit, Input, Part, Paused, Reason, Rules, Stage, Veto, Waiting};
use crate::daemon::locks::mailbox::SequenceVerdict;
use crate::daemon::sequence::Age;
use distrilock_engine::{Answer, Want};
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::ErrorWord;

impl Acquire {
    /// Advances the acquire by one input, and appends the effects that the driver has to run, in
    /// their order.
    pub(crate) fn step(&mut self, input: Input, rules: &impl Rules, effects: &mut Vec<Effect>) {
        assert!(!self.is_done(), "an acquire that has replied gets no input (A1)");
        match input {
            Input::Start => self.on_start(rules, effects),
            Input::Queued { may_deadlock } => {
                // A request that may still be refused must not end the older ones yet.
                let may_disagree = self.check.as_ref().is_some_and(|check| !check.candidate.modes.is_empty());
                let is_withdrawing = matches!(self.stage, Stage::Withdrawing(_));
                let may_be_refused = may_deadlock || may_disagree || self.has_sequence() || is_withdrawing;
                if !may_be_refused {
                    self.replace_older(effects);
                }
                if self.is_arriving() {
                    effects.push(Effect::CheckArrival);
                }
            }
            Input::Answer(answer) => self.on_answer(answer, rules, effects),
            Input::Verdict(verdict) => self.on_verdict(verdict, rules, effects),
            Input::Recounted { overfull } => self.on_recounted(overfull.as_ref(), rules, effects),
            Input::Replaced(lock, message) => {
                self.withdraw(lock, Reason::rule(ErrorWord::REPLACED.into(), message), effects);
            }
            Input::Inherited(place) => {
                if let Some(check) = &mut self.check {
                    check.place = Some(place);
                    effects.push(Effect::Advance(place));
                }
            }
            Input::SettingsChanged => self.on_settings(rules, effects),
            Input::Gone(lock, why) => self.on_gone(lock, why, effects),
            Input::Cancel if self.is_batch => {
                self.abort(self.current().lock.clone(), Reason::Engine(Answer::Cancelled), effects);
            }
            // If the engine has just granted the one lock, the cancel comes too late, and the grant
            // stands unless `on_verified` has to give it back.
            Input::Cancel => {
                self.is_cancelled = true;
                effects.push(Effect::Withdraw);
            }
        }
    }

    /// A waiting request with a paused lock asks for that one first, so that it reserves nothing
    /// during the pause.
    fn on_start(&mut self, rules: &impl Rules, effects: &mut Vec<Effect>) {
        self.sort();
        if let Some(paused) = self.paused_part(rules) {
            self.restart(Some(&paused), effects);
        } else if self.is_waiting_batch() {
            effects.push(Effect::Publish);
        }
        self.ask(effects);
    }

    /// Refuses the request if a lock that it has been granted is lost or released, since it could
    /// no longer be granted with every part (A3). A lock that it has yet to get does not matter.
    fn on_gone(&mut self, lock: LockName, why: Answer, effects: &mut Vec<Effect>) {
        if self.is_verifying(&lock) {
            // That part is not counted as granted, so it is not released a second time.
            self.refuse_and_release(lock, Reason::Engine(why), effects);
        } else if self.parts[..self.granted].iter().any(|part| part.lock == lock) {
            // This releases the gone lock too, if it was reserved. That does no harm: the engine
            // answers that it is not held, and no client gets that answer.
            self.abort(lock, Reason::Engine(why), effects);
        }
    }

    /// If the current part is paused, the batch releases the others, which nobody could use for the
    /// whole pause. If a reserved part is stale, it withdraws its wait in order to ask for that one
    /// again.
    fn on_settings(&mut self, rules: &impl Rules, effects: &mut Vec<Effect>) {
        let is_uncertain = self.is_waiting_batch() && rules.may_sizes_differ();
        for part in &mut self.parts[..self.granted] {
            // Track each pool's largest size, so that shrinking is noticed even after growth.
            if part.pool_size.is_some() {
                part.pool_size = part.pool_size.max(rules.pool_size(&part.lock));
            }
            // Only a recount shows what was granted by a size that this daemon has never seen.
            if is_uncertain && part.has_pool_slots() && part.fit == Fit::Certain {
                part.fit = Fit::Uncertain;
            }
        }
        // A try ends soon, and so does a check. Both look at the settings then.
        let lock = self.current().lock.clone();
        let is_try = self.waiting_for(self.current()) == Waiting::No;
        if self.granted == 0 || is_try || self.is_verifying(&lock) {
            return;
        }
        // The request for this lock stays in the engine's queue, so it is not sent again (A2).
        if rules.is_paused(&lock) && !rules.is_held_by_job(&lock) {
            self.restart(Some(&Paused::Name(lock)), effects);
        } else if self.current().waits_for_paused_member(rules) {
            self.restart(Some(&Paused::Member(lock)), effects);
        }
        if matches!(self.stage, Stage::Asking) && self.first_stale(self.granted, rules).is_some() {
            // If it waited on, it would keep what it cannot use, and then lose its turn for the
            // current part.
            self.stage = Stage::Rewinding;
            effects.push(Effect::Withdraw);
        }
    }

    fn on_answer(&mut self, answer: Answer, rules: &impl Rules, effects: &mut Vec<Effect>) {
        let refusal = match answer {
            Answer::Granted { mode, already, slots, fence } => {
                let is_uncertain = self.is_waiting_batch() && rules.may_sizes_differ();
                let part = &mut self.parts[self.granted];
                part.mode = mode;
                part.already = already;
                part.slots = slots;
                part.fence = fence;
                part.fit = Fit::Certain;
                if part.has_pool_slots() {
                    part.pool_size = rules.pool_size(&part.lock);
                    if is_uncertain {
                        part.fit = Fit::Uncertain;
                    }
                }
                None
            }
            refusal => Some(refusal),
        };
        // We have withdrawn the request because an earlier part is no longer valid, as after a
        // change of its pool. If the withdrawal came in time, we ask again from that part on.
        if matches!(self.stage, Stage::Rewinding) {
            self.stage = Stage::Asking;
            // A session that is closing cancels its requests too, and must not ask again.
            if matches!(refusal, Some(Answer::Cancelled)) && rules.closing().is_none() {
                // If that part now has to wait for a pause, the ones before it must not stay.
                if let Some(paused) = self.paused_part(rules) {
                    self.restart(Some(&paused), effects);
                }
                return self.ask_from_first_stale(rules, effects);
            }
        }
        match &self.stage {
            Stage::Asking => match refusal {
                None => self.on_grant(rules, effects),
                // The answer waits for the first check of the request's sequence number: an
                // outdated request is refused as such, whoever has the lock.
                Some(answer) if is_busy(&answer) && self.is_arriving() && self.has_sequence() => {
                    self.stage = Stage::Deferring(answer.into());
                }
                Some(answer) => self.on_refusal(answer, rules, effects),
            },
            Stage::Withdrawing(veto) => {
                let Veto { lock, reason } = Veto::clone(veto);
                // A grant that has overtaken the withdrawal must be released with the rest (A4).
                if refusal.is_none() {
                    self.granted += 1;
                }
                self.refuse_and_release(lock, reason, effects);
            }
            stage => unreachable!("the engine has no request to answer in {stage:?} (A2)"),
        }
    }

    fn on_grant(&mut self, rules: &impl Rules, effects: &mut Vec<Effect>) {
        // A batch must not be granted a lock that it reserved before a pause, nor keep other locks
        // from everybody while the pause lasts.
        if self.is_waiting_batch() && rules.closing().is_none() {
            let paused = self.paused_part(rules);
            // It asked out of order only to learn when the pause is over.
            if paused.is_some() || self.is_out_of_order() {
                // Count the new part, so that it is released with the others.
                self.granted += 1;
                self.restart(paused.as_ref(), effects);
                return self.ask_from_first_stale(rules, effects);
            }
            if let Some(position) = self.first_stale(self.granted, rules) {
                self.granted += 1;
                return self.ask_again_from(position, effects);
            }
        }
        let is_last_part = self.granted + 1 == self.parts.len();
        // The last part needs no recount, since its take has just counted.
        if is_last_part && self.uncertain_parts().next().is_some() {
            self.stage = Stage::Verifying;
            return effects.push(Effect::Recount);
        }
        if self.check.is_some() && is_last_part {
            self.stage = Stage::Verifying;
            return effects.push(Effect::CheckGrant);
        }
        self.accept_part(rules, effects);
    }

    fn on_refusal(&mut self, answer: Answer, rules: &impl Rules, effects: &mut Vec<Effect>) {
        // With `--run-anyway`, the command runs its job without a lock that is busy, but not
        // without one that is paused. So the refusal names a paused lock if there is one.
        let lock = match self.paused_part(rules) {
            // An earlier run of the job may keep this lock while it waits for the member. This run
            // must then find the lock busy and skip (`--skip-if-busy`), not report the pause.
            Some(Paused::Member(_)) if self.current().want.no_wait => self.current().lock.clone(),
            Some(paused) if is_busy(&answer) => paused.lock().clone(),
            _ => self.current().lock.clone(),
        };
        self.refuse_and_release(lock, Reason::Engine(answer), effects);
    }

    /// The first verdict lets the request wait and replace older requests. The second lets it hold.
    /// Either can refuse it.
    fn on_verdict(&mut self, verdict: SequenceVerdict, rules: &impl Rules, effects: &mut Vec<Effect>) {
        let is_arriving = self.is_arriving();
        let Some(check) = &mut self.check else { return };
        match (verdict, &self.stage) {
            // The sequence number is good, so the deferred `busy` is the answer.
            (SequenceVerdict::MayWait(_), Stage::Deferring(answer)) => {
                self.on_refusal(Answer::clone(answer), rules, effects)
            }
            (SequenceVerdict::MayWait(from_the_future), _) if is_arriving => {
                check.is_arriving = false;
                if let Age::Arrival { ignored, .. } = &mut check.candidate.age {
                    *ignored = from_the_future;
                }
                effects.push(Effect::WatchSequence);
                self.replace_older(effects);
            }
            (SequenceVerdict::MayHold, Stage::Verifying) => self.on_verified(rules, effects),
            (SequenceVerdict::Refused(lock, word, message), _) => {
                self.withdraw(lock, Reason::rule(word, message), effects)
            }
            (SequenceVerdict::Disagrees(lock, answer), _) if is_arriving => {
                self.withdraw(lock, Reason::Engine(answer), effects);
            }
            // The first verdict has been overtaken by the grant, or by a refusal.
            _ => {}
        }
    }

    /// The recount comes before the second verdict, which records the request as granted.
    fn on_recounted(&mut self, overfull: Option<&LockName>, rules: &impl Rules, effects: &mut Vec<Effect>) {
        assert!(matches!(self.stage, Stage::Verifying), "a request waits for its recount, or ends");
        if let Some(part) = self.parts.iter_mut().find(|part| Some(&part.lock) == overfull) {
            part.fit = Fit::Refuted;
        } else if self.check.is_some() {
            return effects.push(Effect::CheckGrant);
        }
        self.on_verified(rules, effects);
    }

    /// The recount or the verdict may have waited for a slow disk, so the settings may have changed
    /// since the engine granted the parts. If a part is paused or stale, the request asks again or
    /// is refused.
    fn on_verified(&mut self, rules: &impl Rules, effects: &mut Vec<Effect>) {
        let paused = if self.is_waiting_batch() { self.paused_part(rules) } else { self.first_paused(rules) };
        let stale = self.first_stale(self.parts.len(), rules);
        if paused.is_none() && stale.is_none() {
            self.replace_older(effects);
            return self.accept_part(rules, effects);
        }

        // Count the last part, so that it is released with the others.
        self.granted += 1;
        let position = stale.unwrap_or(0);
        // A try asks again too if only its share is stale: another member may be free.
        let is_paused_try = paused.is_some() && !self.waits;
        let refusal = if is_paused_try {
            Some(Answer::BusyHere(None))
        } else if self.is_cancelled {
            Some(Answer::Cancelled)
        } else {
            rules.closing()
        };
        if let Some(answer) = refusal {
            let lock = paused.as_ref().map_or(&self.parts[position].lock, Paused::lock).clone();
            return self.refuse_and_release(lock, Reason::Engine(answer), effects);
        }

        self.stage = Stage::Asking;
        if !self.is_batch {
            self.parts[0].want_as_granted();
        }
        if self.is_batch && paused.is_some() {
            self.restart(paused.as_ref(), effects);
            self.ask_from_first_stale(rules, effects);
        } else {
            self.ask_again_from(position, effects);
        }
        // The first verdict was ignored if the grant had overtaken it.
        if self.is_arriving() {
            effects.push(Effect::CheckArrival);
        }
    }

    /// Counts the current part as granted, and asks for the next one or grants the request. Rules
    /// that have changed during the wait can still refuse it here.
    fn accept_part(&mut self, rules: &impl Rules, effects: &mut Vec<Effect>) {
        let part = &self.parts[self.granted];
        // Count it first, so that each refusal below releases it (A4).
        self.granted += 1;
        if !part.already
            && let Some(reason) = rules.veto_part(part)
        {
            return self.refuse_and_release(part.lock.clone(), reason, effects);
        }
        if let Some(answer) = rules.closing()
            && self.is_batch
        {
            return self.refuse_and_release(part.lock.clone(), Reason::Engine(answer), effects);
        }

        if self.granted < self.parts.len() {
            self.ask(effects);
            if let Some(check) = &self.check
                && let Some(place) = check.place
            {
                effects.push(Effect::Advance(place));
            }
            return;
        }

        // A batch that waits has checked its shares at each grant, and one with a `check` at the
        // verdict. Any other does so now, and asks again, since the pool may still have room.
        let has_unchecked_shares = self.is_batch && !self.waits && self.check.is_none();
        if has_unchecked_shares && let Some(position) = self.first_stale(self.granted, rules) {
            return self.ask_again_from(position, effects);
        }
        if self.is_batch
            && let Some(Veto { lock, reason }) = rules.veto_batch(self)
        {
            return self.refuse_and_release(lock, reason, effects);
        }
        debug_assert_eq!(self.granted, self.parts.len(), "A3: a grant has every part");
        self.stage = Stage::Done;
        effects.push(Effect::Grant);
    }

    /// A request that has started over takes the place in the queue that its first arrival gave it,
    /// so that later requests do not overtake it.
    fn ask(&self, effects: &mut Vec<Effect>) {
        // The engine marks the hold as a reservation if the request may go on to wait for more.
        let reserves = self.waits && self.granted + 1 < self.parts.len();
        effects.push(Effect::Ask(Want { reserves, ..self.current().want }));
        if self.has_restarted
            && let Some(since) = self.since
        {
            effects.push(Effect::Advance(since));
        }
    }

    /// Several transitions call this, because it happens as soon as the request is unlikely to be
    /// refused itself, and at the latest when it is known to be the newest.
    fn replace_older(&mut self, effects: &mut Vec<Effect>) {
        if let Some(check) = &mut self.check
            && check.is_due_to_replace
        {
            check.is_due_to_replace = false;
            effects.push(Effect::ReplaceOlder);
        }
    }

    fn sort(&mut self) {
        self.parts[self.granted..].sort_unstable_by(|one, other| one.order().cmp(&other.order()));
    }

    /// Starts over: releases what is reserved, sorts the parts, and moves the `paused` one to the
    /// front, so that the request keeps no other lock from anybody during the pause. It does not
    /// ask the engine for anything.
    ///
    /// Unless a whole name is paused, the `no_wait` parts stay reserved and in front. They are
    /// first in the usual order too, so keeping them adds no cycle of waits.
    fn restart(&mut self, paused: Option<&Paused>, effects: &mut Vec<Effect>) {
        effects.push(Effect::Publish);
        let keeps_tried = !matches!(paused, Some(Paused::Name(_)));
        let stays = |part: &&Part| keeps_tried && part.want.no_wait;
        // Release before sorting: the reserved parts are known by their positions.
        let kept = self.parts[..self.granted].iter().take_while(stays).count();
        self.go_back_to(kept, effects);
        self.sort();

        let front = self.parts.iter().take_while(stays).count();
        let others = &mut self.parts[front..];
        if let Some(paused) = paused
            && let Some(position) = others.iter().position(|part| part.lock == *paused.lock())
        {
            others[..=position].rotate_right(1);
        }
    }

    fn ask_from_first_stale(&mut self, rules: &impl Rules, effects: &mut Vec<Effect>) {
        let position = self.first_stale(self.granted, rules).unwrap_or(self.granted);
        self.ask_again_from(position, effects);
    }

    /// The earlier parts stay reserved, so the request still takes all in their order.
    fn ask_again_from(&mut self, position: usize, effects: &mut Vec<Effect>) {
        self.go_back_to(position, effects);
        self.ask(effects);
    }

    fn go_back_to(&mut self, position: usize, effects: &mut Vec<Effect>) {
        for part in &self.parts[position..self.granted] {
            if !part.already {
                effects.push(Effect::Release(part.lock.clone()));
            }
        }
        self.granted = position;
        self.has_restarted = true;
    }

    /// Refuses a request that a newer one has replaced, or that the lock directory's check has
    /// rejected. If the engine has yet to answer for the current lock, the refusal waits for that
    /// answer, so that a grant which crosses the withdrawal is released too. If there are several
    /// reasons, the first one counts.
    fn withdraw(&mut self, lock: LockName, reason: Reason, effects: &mut Vec<Effect>) {
        match self.stage {
            Stage::Asking | Stage::Rewinding => {
                self.stage = Stage::Withdrawing(Box::new(Veto { lock, reason }));
                effects.push(Effect::Withdraw);
            }
            Stage::Deferring(_) | Stage::Verifying => self.abort(lock, reason, effects),
            Stage::Withdrawing(_) | Stage::Done => {}
        }
    }

    /// Refuses the request at once. An unanswered request to the engine is abandoned, so that a
    /// late grant is released instead of staying held with no client that knows of it.
    fn abort(&mut self, lock: LockName, reason: Reason, effects: &mut Vec<Effect>) {
        let is_unanswered = matches!(self.stage, Stage::Asking | Stage::Rewinding | Stage::Withdrawing(_));
        // The part that is being verified has been granted, and must be released as well (A4).
        if matches!(self.stage, Stage::Verifying) {
            self.granted += 1;
        }
        self.refuse_and_release(lock, reason, effects);
        if is_unanswered {
            effects.push(Effect::Abandon);
        }
    }

    fn refuse_and_release(&mut self, lock: LockName, reason: Reason, effects: &mut Vec<Effect>) {
        self.stage = Stage::Done;
        effects.push(Effect::Refuse(lock, reason));
        // Those that the session held before stay, since the client still relies on them (A4).
        for part in self.reserved() {
            effects.push(Effect::Release(part.lock.clone()));
        }
    }
}

fn is_busy(answer: &Answer) -> bool {
    matches!(answer, Answer::BusyHere(_) | Answer::BusyElsewhere | Answer::TimedOut)
}
