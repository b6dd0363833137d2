//! [`Acquire`]: the state machine that the folder's diagram shows. Its invariants:
//!
//! - A1: it ends with exactly one [`Effect::Grant`] or [`Effect::Refuse`].
//! - A2: at most one of its requests to the engine is unanswered.
//! - A3: at a grant it has every part, and nothing has outdated it.
//! - A4: a refusal releases all that it has reserved, and nothing that the session held before.

use crate::daemon::locks::mailbox::Verdict;
use crate::daemon::sequence::{Age, Candidate};
use distrilock_engine::{Answer, Extent, Mode, Taken, Want};
use distrilock_protocol::name::LockName;
use distrilock_protocol::pool::Labels;
use distrilock_protocol::v1::ErrorWord;

/// An acquire of one lock or of several.
#[derive(Clone, Debug)]
pub(crate) struct Acquire {
    /// At least one. Sorted by [`Part::order`], except that a paused one comes first.
    pub(crate) parts: Box<[Part]>,
    /// How many of them it has.
    pub(crate) granted: usize,
    stage: Stage,
    /// Whether the client has sent a list (`locks`), even if that has only one name.
    pub(crate) is_batch: bool,
    pub(crate) waits: bool,
    /// When a batch, or a request with a check, arrived. After a restart it has this place in each
    /// queue.
    pub(crate) since_ms: Option<u64>,
    pub(crate) has_restarted: bool,
    pub(crate) check: Option<Box<NewestCheck>>,
}

/// One lock of an acquire.
#[derive(Clone, Debug)]
pub(crate) struct Part {
    pub(crate) lock: LockName,
    pub(crate) want: Want,
    /// The labels that members of a pool must have.
    pub(crate) labels: Labels,
    /// Its position in the request, and so in the reply.
    pub(crate) position: usize,
    /// Whether the session held it before. This and the rest come from the engine's grant.
    pub(crate) already: bool,
    pub(crate) mode: Mode,
    pub(crate) slots: Taken,
    pub(crate) fence: Option<u64>,
    /// For slots of a pool: its largest size since their grant. The engine knows when a pool
    /// shrinks, but the next process of the daemon has only this.
    pub(crate) pool_size: Option<u32>,
}

/// Keeps a request from being granted after a newer one. The lock directory gives a [`Verdict`]
/// when the request arrives, and another when the engine has granted every part.
#[derive(Clone, Debug)]
pub(crate) struct NewestCheck {
    pub(crate) candidate: Candidate,
    /// Whether the first verdict is still to come.
    pub(crate) is_arriving: bool,
    /// Whether the request has yet to replace the older ones.
    pub(crate) is_due_to_replace: bool,
    /// The place in the queues that it has inherited from them.
    pub(crate) place_ms: Option<u64>,
}

#[derive(Clone, Debug)]
enum Stage {
    /// The engine has yet to answer for the current part.
    Asking,
    /// The lock is busy. That answer waits for the first verdict, because a lower sequence number
    /// is refused as such, whoever has the lock.
    Deferring(Box<Answer>),
    /// A reserved part is stale, so the request for the current one has been withdrawn. Once the
    /// engine has answered, it goes back to the stale one.
    Rewinding,
    /// The request will be refused like this, whatever the engine answers.
    Withdrawing(Box<(LockName, Reason)>),
    /// The engine has granted the last part, which does not count before the second verdict.
    Verifying,
    Done,
}

/// Why a request is refused.
#[derive(Clone, Debug)]
pub(crate) enum Reason {
    Engine(Answer),
    Rule(ErrorWord, String),
}

/// What happens to an acquire.
#[derive(Debug)]
pub(crate) enum Input {
    /// It has been admitted.
    Start,
    /// It has had all answers that the engine could give at once.
    Queued { may_deadlock: bool },
    /// The engine answers for the current part.
    Answer(Answer),
    /// The lock directory answers.
    Verdict(Verdict),
    /// A newer request for this lock replaces it, with this message.
    Replaced(LockName, String),
    /// It takes the place of a request that arrived at this time.
    Inherited(u64),
    /// The current part may have been paused, or a reserved one may be stale.
    SettingsChanged,
    /// A lock of the session is lost or released. If the acquire has it, this is the refusal.
    Gone(LockName, Answer),
    /// The client cancels it.
    Cancel,
}

/// What an acquire wants done, in this order.
#[derive(Debug)]
pub(crate) enum Effect {
    /// Ask the engine for the current part.
    Ask(Want),
    /// Move that request to the place of one that arrived at this time.
    Advance(u64),
    /// Withdraw that request. Its answer is still an input.
    Withdraw,
    /// Withdraw that request, and release the lock if it is granted all the same.
    Abandon,
    /// Release a reserved lock.
    Release(LockName),
    /// Publish the order of the parts, for listings and pauses.
    Publish,
    /// Ask for the first verdict.
    CheckArrival,
    /// Ask for a verdict whenever a higher sequence number is recorded.
    WatchSequence,
    /// Ask for the second verdict.
    CheckGrant,
    /// Replace the older requests, and record the inherited place in the [`NewestCheck`].
    ReplaceOlder,
    /// Reply that the session holds all parts.
    Grant,
    /// Reply with a refusal because of this lock.
    Refuse(LockName, Reason),
}

/// What the session, the access rules and the settings allow at this moment.
pub(crate) trait Rules {
    fn is_paused(&self, lock: &LockName) -> bool;
    /// Whether the session or an enclosing one holds a lock, so that a pause does not apply.
    fn is_held_by_job(&self, lock: &LockName) -> bool;
    /// Whether the pool of a granted part has shrunk since, or one of its members was paused,
    /// removed or given other labels.
    fn is_stale(&self, part: &Part) -> bool;
    /// The size of a pool, unless it has members or is gone.
    fn pool_size(&self, lock: &LockName) -> Option<u32>;
    /// The refusal for unfinished batches, if the session or the daemon is closing.
    fn closing(&self) -> Option<Answer>;
    /// Why the session may not keep a part that was just granted.
    fn veto_part(&self, part: &Part) -> Option<Reason>;
    /// Why the session may not keep a complete batch.
    fn veto_batch(&self, batch: &Acquire) -> Option<(LockName, Reason)>;
}

impl Part {
    pub(crate) fn new(position: usize, lock: LockName, want: Want, labels: Labels) -> Self {
        Self {
            lock,
            want,
            labels,
            position,
            already: false,
            mode: want.mode(),
            slots: Taken::default(),
            fence: None,
            pool_size: None,
        }
    }

    /// Whether it has been granted slots of a pool with a size.
    pub(crate) fn has_pool_slots(&self) -> bool {
        self.slots.share().is_some_and(|share| !share.ranges.is_empty())
    }

    /// Makes it want what it has been granted. A request for one lock does not keep its wishes in a
    /// hand-over, so it needs this before it asks again.
    fn want_as_granted(&mut self) {
        self.want.extent = Extent::new(self.mode, self.slots.count());
        self.want.fence = self.fence.is_some();
        if let Some(share) = self.slots.share() {
            self.labels = share.labels.clone();
        }
    }

    /// Parts that are only tried come first.
    fn order(&self) -> (bool, &LockName) {
        (!self.want.no_wait, &self.lock)
    }
}

impl Acquire {
    /// A request for one lock.
    pub(crate) fn single(lock: LockName, want: Want, labels: Labels, waits: bool) -> Self {
        Self { is_batch: false, ..Self::batch([Part::new(0, lock, want, labels)].into(), waits, None) }
    }

    /// A request for a list of different locks.
    pub(crate) fn batch(parts: Box<[Part]>, waits: bool, since_ms: Option<u64>) -> Self {
        let stage = Stage::Asking;
        Self { parts, granted: 0, stage, is_batch: true, waits, since_ms, has_restarted: false, check: None }
    }

    pub(crate) fn locks(&self) -> impl Iterator<Item = &LockName> + Clone {
        self.parts.iter().map(|part| &part.lock)
    }

    /// The part that the engine is asked for; the last one if all are granted.
    pub(crate) fn current(&self) -> &Part {
        &self.parts[self.granted.min(self.parts.len() - 1)]
    }

    /// Whether it queues for a part, rather than trying it.
    pub(crate) fn waits_for(&self, part: &Part) -> bool {
        self.waits && !part.want.no_wait
    }

    /// The parts that it has, except those that the session held before.
    pub(crate) fn reserved(&self) -> impl Iterator<Item = &Part> {
        self.parts[..self.granted].iter().filter(|part| !part.already)
    }

    /// Whether the engine's grant of this lock waits for a verdict.
    pub(crate) fn is_verifying(&self, lock: &LockName) -> bool {
        matches!(self.stage, Stage::Verifying) && self.current().lock == *lock
    }

    /// Whether it waits only for the engine, so that it can be handed over.
    pub(crate) fn is_at_rest(&self) -> bool {
        matches!(self.stage, Stage::Asking) && !self.is_arriving()
    }

    pub(crate) fn is_done(&self) -> bool {
        matches!(self.stage, Stage::Done)
    }

    fn is_arriving(&self) -> bool {
        matches!(self.stage, Stage::Asking | Stage::Rewinding | Stage::Deferring(_))
            && self.check.as_ref().is_some_and(|it| it.is_arriving)
    }

    fn has_sequence(&self) -> bool {
        self.check.as_ref().is_some_and(|check| matches!(check.candidate.age, Age::Number(_)))
    }

    /// The first part whose pause a waiting batch has to sit out.
    fn paused_part(&self, rules: &impl Rules) -> Option<LockName> {
        let is_paused = |lock: &&LockName| rules.is_paused(lock) && !rules.is_held_by_job(lock);
        (self.is_batch && self.waits).then(|| self.locks().find(is_paused).cloned())?
    }

    /// The position of the first stale part among the first `count`, which are granted.
    fn first_stale(&self, count: usize, rules: &impl Rules) -> Option<usize> {
        self.parts[..count].iter().position(|part| !part.already && rules.is_stale(part))
    }
}

/// Transitions.
impl Acquire {
    /// Takes an input, and appends its effects.
    pub(crate) fn step(&mut self, input: Input, rules: &impl Rules, effects: &mut Vec<Effect>) {
        assert!(!self.is_done(), "an acquire that has replied gets no input (A1)");
        match input {
            Input::Start => {
                self.sort();
                match self.paused_part(rules) {
                    Some(paused) => self.restart(Some(&paused), effects),
                    None => effects.extend((self.is_batch && self.waits).then_some(Effect::Publish)),
                }
                self.ask(effects);
            }
            Input::Queued { may_deadlock } => {
                // A request that may still be refused must not end the older ones yet.
                let may_disagree = self.check.as_ref().is_some_and(|check| !check.candidate.modes.is_empty());
                if !(may_deadlock || may_disagree || self.has_sequence() || matches!(self.stage, Stage::Withdrawing(_)))
                {
                    self.replace_older(effects);
                }
                effects.extend(self.is_arriving().then_some(Effect::CheckArrival));
            }
            Input::Answer(answer) => self.on_answer(answer, rules, effects),
            Input::Verdict(verdict) => self.on_verdict(verdict, rules, effects),
            Input::Replaced(lock, message) => {
                self.withdraw(lock, Reason::Rule(ErrorWord::REPLACED.into(), message), effects);
            }
            Input::Inherited(place_ms) => {
                if let Some(check) = &mut self.check {
                    check.place_ms = Some(place_ms);
                    effects.push(Effect::Advance(place_ms));
                }
            }
            Input::SettingsChanged => self.on_settings(rules, effects),
            Input::Gone(lock, why) if self.is_verifying(&lock) => {
                self.refuse_and_release(lock, Reason::Engine(why), effects);
            }
            Input::Gone(lock, why) => {
                if self.locks().take(self.granted).any(|granted| *granted == lock) {
                    self.abort(lock, Reason::Engine(why), effects);
                }
            }
            Input::Cancel if self.is_batch => {
                self.abort(self.current().lock.clone(), Reason::Engine(Answer::Cancelled), effects);
            }
            // If the engine has just granted the one lock, the cancel comes too late.
            Input::Cancel => effects.push(Effect::Withdraw),
        }
    }

    fn on_settings(&mut self, rules: &impl Rules, effects: &mut Vec<Effect>) {
        for part in &mut self.parts[..self.granted] {
            if part.pool_size.is_some() {
                part.pool_size = part.pool_size.max(rules.pool_size(&part.lock));
            }
        }
        // A try ends soon, and so does a check. Both look at the settings then.
        let lock = self.current().lock.clone();
        if self.granted == 0 || !self.waits_for(self.current()) || self.is_verifying(&lock) {
            return;
        }
        if rules.is_paused(&lock) {
            self.restart(Some(&lock), effects);
        } else if matches!(self.stage, Stage::Asking) && self.first_stale(self.granted, rules).is_some() {
            // If it waited on, it would keep what it cannot use, and then lose its turn for the
            // current part.
            self.stage = Stage::Rewinding;
            effects.push(Effect::Withdraw);
        }
    }

    fn on_answer(&mut self, answer: Answer, rules: &impl Rules, effects: &mut Vec<Effect>) {
        let refusal = match answer {
            Answer::Granted { mode, already, slots, fence } => {
                let part = &mut self.parts[self.granted];
                (part.mode, part.already, part.slots, part.fence) = (mode, already, slots, fence);
                if part.has_pool_slots() {
                    part.pool_size = rules.pool_size(&part.lock);
                }
                None
            }
            refusal => Some(refusal),
        };
        if matches!(self.stage, Stage::Rewinding) {
            self.stage = Stage::Asking;
            // A session that is closing cancels its requests too, and must not ask again.
            if matches!(refusal, Some(Answer::Cancelled)) && rules.closing().is_none() {
                let position = self.first_stale(self.granted, rules).unwrap_or(self.granted);
                return self.ask_again_from(position, effects);
            }
        }
        match (&self.stage, refusal) {
            (Stage::Asking, None) => self.on_grant(rules, effects),
            (Stage::Asking, Some(answer)) if is_busy(&answer) && self.is_arriving() && self.has_sequence() => {
                self.stage = Stage::Deferring(answer.into());
            }
            (Stage::Asking, Some(answer)) => self.on_refusal(answer, rules, effects),
            (Stage::Withdrawing(why), refusal) => {
                let (lock, reason) = (**why).clone();
                self.granted += usize::from(refusal.is_none());
                self.refuse_and_release(lock, reason, effects);
            }
            (stage, _) => unreachable!("the engine has no request to answer in {stage:?} (A2)"),
        }
    }

    fn on_grant(&mut self, rules: &impl Rules, effects: &mut Vec<Effect>) {
        // A batch must not be granted a lock that it reserved before a pause, nor keep other locks
        // from everybody while the pause lasts.
        if self.is_batch && self.waits && rules.closing().is_none() {
            let paused = self.paused_part(rules);
            // It asked out of order only to learn when the pause is over.
            let is_resumed = self.granted == 0 && !self.parts.is_sorted_by_key(Part::order);
            if paused.is_some() || is_resumed {
                self.granted += 1;
                self.restart(paused.as_ref(), effects);
                return self.ask(effects);
            }
            if let Some(position) = self.first_stale(self.granted, rules) {
                self.granted += 1;
                return self.ask_again_from(position, effects);
            }
        }
        if self.check.is_some() && self.granted + 1 == self.parts.len() {
            self.stage = Stage::Verifying;
            return effects.push(Effect::CheckGrant);
        }
        self.accept_part(rules, effects);
    }

    fn on_refusal(&mut self, answer: Answer, rules: &impl Rules, effects: &mut Vec<Effect>) {
        // A client may go ahead without a lock that is busy, but not without one that is paused.
        let paused = self.paused_part(rules).filter(|_| is_busy(&answer));
        let lock = paused.unwrap_or_else(|| self.current().lock.clone());
        self.refuse_and_release(lock, Reason::Engine(answer), effects);
    }

    fn on_verdict(&mut self, verdict: Verdict, rules: &impl Rules, effects: &mut Vec<Effect>) {
        let is_arriving = self.is_arriving();
        let Some(check) = &mut self.check else { return };
        match (verdict, &self.stage) {
            (Verdict::MayWait(_), Stage::Deferring(answer)) => self.on_refusal((**answer).clone(), rules, effects),
            (Verdict::MayWait(future), _) if is_arriving => {
                check.is_arriving = false;
                if let Age::Arrival { ignored, .. } = &mut check.candidate.age {
                    *ignored = future;
                }
                effects.push(Effect::WatchSequence);
                self.replace_older(effects);
            }
            (Verdict::MayHold, Stage::Verifying) => self.on_verified(rules, effects),
            (Verdict::Refused(lock, word, message), _) => self.withdraw(lock, Reason::Rule(word, message), effects),
            (Verdict::Disagrees(lock, answer), _) if is_arriving => {
                self.withdraw(lock, Reason::Engine(answer), effects)
            }
            // The first verdict has been overtaken by the grant, or by a refusal.
            _ => {}
        }
    }

    /// The verdict may have waited for a slow disk, so the settings may no longer be those by which
    /// the engine has granted the parts.
    fn on_verified(&mut self, rules: &impl Rules, effects: &mut Vec<Effect>) {
        let is_paused = |part: &&Part| rules.is_paused(&part.lock) && !rules.is_held_by_job(&part.lock);
        let paused = self.parts.iter().find(is_paused).map(|part| part.lock.clone());
        let stale = self.first_stale(self.parts.len(), rules);
        if paused.is_none() && stale.is_none() {
            self.replace_older(effects);
            return self.accept_part(rules, effects);
        }

        self.granted += 1;
        let position = stale.unwrap_or(0);
        // A try asks again too if only its share is stale: another member may be free.
        let must_not_wait = paused.is_some() && !self.waits;
        let refusal = if must_not_wait { Some(Answer::BusyHere(None)) } else { rules.closing() };
        if let Some(answer) = refusal {
            let lock = paused.unwrap_or_else(|| self.parts[position].lock.clone());
            return self.refuse_and_release(lock, Reason::Engine(answer), effects);
        }

        self.stage = Stage::Asking;
        if !self.is_batch {
            self.parts[0].want_as_granted();
        }
        if self.is_batch && paused.is_some() {
            self.restart(paused.as_ref(), effects);
            self.ask(effects);
        } else {
            self.ask_again_from(position, effects);
        }
        // The first verdict was ignored if the grant had overtaken it.
        if self.is_arriving() {
            effects.push(Effect::CheckArrival);
        }
    }

    /// Counts the current part as granted. Then asks for the next one, or makes the final checks.
    fn accept_part(&mut self, rules: &impl Rules, effects: &mut Vec<Effect>) {
        let part = &self.parts[self.granted];
        self.granted += 1;
        let veto = if part.already { None } else { rules.veto_part(part) };
        let closing = || rules.closing().filter(|_| self.is_batch).map(Reason::Engine);
        if let Some(reason) = veto.or_else(closing) {
            self.refuse_and_release(part.lock.clone(), reason, effects);
        } else if self.granted < self.parts.len() {
            self.ask(effects);
            effects.extend(self.check.as_ref().and_then(|check| check.place_ms).map(Effect::Advance));
        } else if let Some((lock, reason)) = self.is_batch.then(|| rules.veto_batch(self)).flatten() {
            self.refuse_and_release(lock, reason, effects);
        } else {
            self.stage = Stage::Done;
            effects.push(Effect::Grant);
        }
    }

    fn ask(&self, effects: &mut Vec<Effect>) {
        let reserves = self.waits && self.granted + 1 < self.parts.len();
        effects.push(Effect::Ask(Want { reserves, ..self.current().want }));
        effects.extend(self.since_ms.filter(|_| self.has_restarted).map(Effect::Advance));
    }

    fn replace_older(&mut self, effects: &mut Vec<Effect>) {
        if self.check.as_mut().is_some_and(|check| std::mem::take(&mut check.is_due_to_replace)) {
            effects.push(Effect::ReplaceOlder);
        }
    }

    fn sort(&mut self) {
        self.parts.sort_unstable_by(|one, other| one.order().cmp(&other.order()));
    }

    /// Releases what is reserved, and puts `first` before the other parts.
    fn restart(&mut self, first: Option<&LockName>, effects: &mut Vec<Effect>) {
        effects.push(Effect::Publish);
        self.release_reserved(effects);
        self.sort();
        let position = self.locks().position(|lock| Some(lock) == first).unwrap_or(0);
        self.parts[..=position].rotate_right(1);
        (self.granted, self.has_restarted) = (0, true);
    }

    /// Releases the parts from this position on, and asks for the first of them at the request's
    /// old place. It keeps the earlier ones, so it still takes all in their order.
    fn ask_again_from(&mut self, position: usize, effects: &mut Vec<Effect>) {
        for part in &self.parts[position..self.granted] {
            if !part.already {
                effects.push(Effect::Release(part.lock.clone()));
            }
        }
        self.granted = position;
        self.has_restarted = true;
        self.ask(effects);
    }

    /// Refuses as soon as the engine has answered. The first reason counts.
    fn withdraw(&mut self, lock: LockName, reason: Reason, effects: &mut Vec<Effect>) {
        match self.stage {
            Stage::Asking | Stage::Rewinding => {
                self.stage = Stage::Withdrawing((lock, reason).into());
                effects.push(Effect::Withdraw);
            }
            Stage::Deferring(_) | Stage::Verifying => self.abort(lock, reason, effects),
            Stage::Withdrawing(_) | Stage::Done => {}
        }
    }

    /// Refuses at once, even if the engine has yet to answer.
    fn abort(&mut self, lock: LockName, reason: Reason, effects: &mut Vec<Effect>) {
        let is_unanswered = matches!(self.stage, Stage::Asking | Stage::Rewinding | Stage::Withdrawing(_));
        self.granted += usize::from(matches!(self.stage, Stage::Verifying));
        self.refuse_and_release(lock, reason, effects);
        effects.extend(is_unanswered.then_some(Effect::Abandon));
    }

    fn refuse_and_release(&mut self, lock: LockName, reason: Reason, effects: &mut Vec<Effect>) {
        self.stage = Stage::Done;
        effects.push(Effect::Refuse(lock, reason));
        self.release_reserved(effects);
    }

    fn release_reserved(&self, effects: &mut Vec<Effect>) {
        effects.extend(self.reserved().map(|part| Effect::Release(part.lock.clone())));
    }
}

fn is_busy(answer: &Answer) -> bool {
    matches!(answer, Answer::BusyHere(_) | Answer::BusyElsewhere | Answer::TimedOut)
}
