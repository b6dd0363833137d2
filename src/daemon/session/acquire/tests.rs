//! An exhaustive walk over the machine: every input under all rules, in every state that it can
//! reach. A model of the engine and of the lock directory checks the invariants A1 to A4.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::machine::{Acquire, Effect, Input, NewestCheck, Part, Reason, Rules, Veto, Waiting};
use crate::daemon::locks::mailbox::SequenceVerdict;
use crate::daemon::sequence::{Age, Candidate};
use distrilock_engine::time::Moment;
use distrilock_engine::{Answer, Mode, Taken, Want};
use distrilock_protocol::name::LockName;
use distrilock_protocol::pool::{Labels, Share};
use distrilock_protocol::v1::ErrorWord;

/// What the rules say during one step.
#[derive(Clone, Debug, PartialEq)]
enum Condition {
    Open,
    Paused(LockName),
    MemberPaused(LockName),
    Stale,
    SizesDiffer,
    Closing,
    PartDenied,
    BatchDenied,
}

impl Rules for Condition {
    fn is_paused(&self, lock: &LockName) -> bool {
        matches!(self, Self::Paused(paused) if paused == lock)
    }

    fn awaits_paused_member(&self, part: &Part) -> bool {
        matches!(self, Self::MemberPaused(pool) if *pool == part.lock)
    }

    fn is_held_by_job(&self, _: &LockName) -> bool {
        false
    }

    fn is_stale(&self, _: &Part) -> bool {
        *self == Self::Stale
    }

    fn pool_size(&self, _: &LockName) -> Option<u32> {
        None
    }

    fn may_sizes_differ(&self) -> bool {
        *self == Self::SizesDiffer
    }

    fn closing(&self) -> Option<Answer> {
        (*self == Self::Closing).then_some(Answer::Closing)
    }

    fn veto_part(&self, _: &Part) -> Option<Reason> {
        (*self == Self::PartDenied).then(|| Reason::rule(ErrorWord::Denied, String::new()))
    }

    fn veto_batch(&self, _: &Acquire) -> Option<Veto> {
        let reason = Reason::rule(ErrorWord::Denied, String::new());
        (*self == Self::BatchDenied).then(|| Veto { lock: name("a"), reason })
    }
}

fn name(text: &str) -> LockName {
    LockName::parse(text.as_bytes()).unwrap()
}

fn granted(already: bool) -> Input {
    Input::Answer(Answer::Granted { mode: Mode::Exclusive, already, slots: Taken::default(), fence: None })
}

fn granted_slot() -> Input {
    let mut share = Share::wanted(1, Labels::new());
    share.ranges = vec![(0, 1)];
    let slots = Taken::Pool(Arc::new(share));
    Input::Answer(Answer::Granted { mode: Mode::POOL, already: false, slots, fence: None })
}

fn outdated() -> Input {
    Input::Verdict(SequenceVerdict::Refused(name("a"), ErrorWord::REPLACED.into(), String::new()))
}

/// A batch of the locks with these letters. `t` is only tried.
fn batch(letters: &str, waits: bool) -> Acquire {
    let part = |(position, letter): (usize, char)| {
        Part::new(position, name(&letter.to_string()), Want { no_wait: letter == 't', ..Want::PLAIN }, Labels::new())
    };
    Acquire::batch(letters.chars().enumerate().map(part).collect(), waiting(waits), Some(Moment(5)))
}

fn waiting(waits: bool) -> Waiting {
    if waits { Waiting::Yes } else { Waiting::No }
}

fn checked(mut acquire: Acquire, age: Age) -> Acquire {
    let candidate = Candidate { own: vec![name("a")], age, by: String::new(), modes: Vec::new() };
    acquire.check = Some(NewestCheck { candidate, is_arriving: true, is_due_to_replace: true, place: None }.into());
    acquire
}

/// What is known outside of the machine, from its inputs and effects alone.
#[derive(Clone, Debug, Default)]
struct World {
    /// The unanswered request to the engine.
    asked: Option<LockName>,
    granted: BTreeSet<LockName>,
    is_queued: bool,
    owes_first_verdict: bool,
    owes_second_verdict: bool,
    owes_recount: bool,
    has_replaced: bool,
    must_refuse: bool,
    is_cancelled: bool,
    /// It has withdrawn its request only to go back to an earlier part.
    is_rewinding: bool,
}

/// The session held the lock `h` before.
fn was_held(lock: &LockName) -> bool {
    lock.as_str() == "h"
}

impl World {
    fn inputs(&self, acquire: &Acquire) -> Vec<Input> {
        let mut inputs = vec![Input::Cancel, Input::SettingsChanged, Input::Replaced(name("a"), String::new())];
        inputs.extend(acquire.locks().map(|lock| Input::Gone(lock.clone(), Answer::Lost("gone"))));
        if let Some(lock) = &self.asked {
            let grant = if lock.as_str() == "p" { granted_slot() } else { granted(was_held(lock)) };
            inputs.extend([grant, Input::Answer(Answer::TimedOut), Input::Answer(Answer::Cancelled)]);
        }
        if acquire.check.is_some() && !self.is_queued {
            inputs.extend([false, true].map(|may_deadlock| Input::Queued { may_deadlock }));
        }
        if self.owes_first_verdict && self.is_queued {
            inputs.extend(
                [SequenceVerdict::MayWait(Vec::new()), SequenceVerdict::Disagrees(name("a"), Answer::Mismatch)]
                    .map(Input::Verdict),
            );
        }
        inputs.extend(self.owes_second_verdict.then_some(Input::Verdict(SequenceVerdict::MayHold)));
        if self.owes_recount {
            inputs.extend([None, Some(name("p"))].map(|overfull| Input::Recounted { overfull }));
        }
        inputs.extend(acquire.check.is_some().then(outdated));
        inputs.extend(self.has_replaced.then_some(Input::Inherited(Moment(1))));
        inputs
    }

    /// Takes a step and checks it. Returns whether the acquire was granted, if it has replied.
    fn step(&mut self, acquire: &mut Acquire, input: Input, rules: &Condition) -> Option<bool> {
        let (mut lost, is_verified) = (None, matches!(input, Input::Verdict(SequenceVerdict::MayHold)));
        let is_overfull = matches!(input, Input::Recounted { overfull: Some(_) });
        let is_change = matches!(input, Input::SettingsChanged);
        let was_rewinding = matches!(input, Input::Answer(_)) && std::mem::take(&mut self.is_rewinding);
        match &input {
            Input::Answer(Answer::Cancelled) if was_rewinding => self.asked = None,
            Input::Answer(Answer::Granted { .. }) => self.granted.extend(self.asked.take()),
            Input::Answer(_) => (self.asked, self.must_refuse) = (None, true),
            Input::Gone(lock, _) => lost = self.granted.take(lock),
            Input::Replaced(..) | Input::Verdict(SequenceVerdict::Refused(..)) => self.must_refuse = true,
            Input::Verdict(SequenceVerdict::MayHold) => self.owes_second_verdict = false,
            Input::Verdict(_) => self.owes_first_verdict = false,
            Input::Recounted { .. } => self.owes_recount = false,
            Input::Cancel => {
                self.is_cancelled = true;
                self.must_refuse |= acquire.is_batch;
            }
            Input::Queued { .. } => self.is_queued = true,
            Input::Start | Input::SettingsChanged | Input::Inherited(_) => {}
        }
        let (mut effects, mut reply) = (Vec::new(), None);
        acquire.step(input, rules, &mut effects);
        let current = &acquire.current().lock;
        for effect in effects {
            match effect {
                Effect::Ask(_) => {
                    assert!(!self.is_cancelled, "it waits again after a cancel: {acquire:?}");
                    // A lock that was held before has to be granted again if it goes back past it.
                    let is_kept = |lock: &LockName| acquire.locks().take(acquire.granted).any(|kept| kept == lock);
                    self.granted.retain(|lock| !was_held(lock) || is_kept(lock));
                    assert_eq!(self.asked.replace(current.clone()), None, "A2");
                    let is_in_order = |lock: &LockName| lock < current || was_held(lock) || lock.as_str() == "t";
                    assert!(self.granted.iter().all(is_in_order), "it could deadlock: {acquire:?}");
                }
                Effect::Abandon => assert_eq!(self.asked.take().as_ref(), Some(current)),
                Effect::Release(lock) => {
                    assert!(!was_held(&lock) && (self.granted.remove(&lock) || lost == Some(lock)), "A4: {acquire:?}");
                }
                // After a restart, even a lock that was held before has to be granted again.
                Effect::Publish => self.granted.retain(|lock| !was_held(lock)),
                Effect::CheckArrival => self.owes_first_verdict = true,
                Effect::CheckGrant => self.owes_second_verdict = true,
                Effect::Recount => self.owes_recount = true,
                Effect::ReplaceOlder => assert!(!self.must_refuse && !std::mem::replace(&mut self.has_replaced, true)),
                Effect::Grant => assert_eq!(reply.replace(true), None, "A1"),
                Effect::Refuse(..) => assert_eq!(reply.replace(false), None, "A1"),
                Effect::Withdraw => self.is_rewinding |= is_change,
                Effect::Advance(_) | Effect::WatchSequence => {}
            }
        }
        assert_eq!(acquire.is_done(), reply.is_some(), "A1: {acquire:?}");
        assert!(self.asked.as_ref().is_none_or(|lock| lock == current && reply.is_none()), "A2: {acquire:?}");
        assert!(lost.is_none() || reply == Some(false), "A3: {acquire:?}");
        let is_checked = acquire.check.is_some();
        let owes_verdict = self.owes_first_verdict || self.owes_second_verdict || is_checked && !self.is_queued;
        let owes_verdict = owes_verdict || self.owes_recount;
        match reply {
            Some(true) => {
                assert!(self.granted.len() == acquire.parts.len() && !self.must_refuse, "A3: {acquire:?}");
                assert!(!self.owes_recount && !is_overfull, "A3: {acquire:?}");
                assert!(!is_checked || is_verified && self.has_replaced, "A3: {acquire:?}");
                if is_verified {
                    let is_outdated = |part: &Part| rules.is_paused(&part.lock) || rules.is_stale(part);
                    assert!(!acquire.reserved().any(is_outdated), "A3: {acquire:?}");
                }
                if acquire.is_batch && !acquire.waits {
                    assert!(!acquire.reserved().any(|part| rules.is_stale(part)), "A3: {acquire:?}");
                }
                assert!(*rules != Condition::PartDenied || was_held(current));
                assert!(!acquire.is_batch || ![Condition::Closing, Condition::BatchDenied].contains(rules));
            }
            Some(false) => assert!(self.granted.iter().all(was_held), "A4: {acquire:?}"),
            None => {
                assert!(self.asked.is_some() || owes_verdict, "it waits for nothing: {acquire:?}");
                assert!(!acquire.is_at_rest() || !(owes_verdict || self.must_refuse), "not at rest: {acquire:?}");
            }
        }
        reply
    }
}

/// Visits every state of an acquire, and returns how many there are.
fn walk(start: &Acquire) -> usize {
    use Condition::*;
    let pauses = start.locks().flat_map(|lock| [Paused(lock.clone()), MemberPaused(lock.clone())]);
    let conditions: Vec<_> = pauses.chain([Open, Stale, SizesDiffer, Closing, PartDenied, BatchDenied]).collect();
    let (mut open, mut seen, mut replies) = (vec![(start.clone(), None::<World>)], BTreeSet::new(), BTreeSet::new());
    while let Some((acquire, world)) = open.pop() {
        for rules in &conditions {
            for input in world.as_ref().map_or(vec![Input::Start], |world| world.inputs(&acquire)) {
                let (mut acquire, mut world) = (acquire.clone(), world.clone().unwrap_or_default());
                replies.extend(world.step(&mut acquire, input, rules));
                if !acquire.is_done() && seen.insert(format!("{acquire:?}{world:?}")) {
                    open.push((acquire, Some(world)));
                }
            }
        }
    }
    assert_eq!(replies.len(), 2, "it can be granted, and refused: {start:?}");
    seen.len()
}

/// Each shape of request, waiting or not, with and without a check, meets everything that can
/// happen to it.
#[test]
fn every_acquire_replies_once_and_a_refusal_keeps_nothing() {
    let mut states = 0;
    for waits in [false, true] {
        let singles = ["a", "h"].map(|lock| Acquire::single(name(lock), Want::PLAIN, Labels::new(), waiting(waits)));
        for acquire in
            singles.into_iter().chain(["a", "cab", "zha", "hat", "bat", "pz"].map(|letters| batch(letters, waits)))
        {
            let ages = [Age::Number(1), Age::Arrival { since_ms: 5, keys: vec![1], ignored: Vec::new() }];
            states += walk(&acquire) + ages.map(|age| walk(&checked(acquire.clone(), age))).iter().sum::<usize>();
        }
    }
    assert!(states > 1000, "only {states} states");
}

/// The effects of a step, in words.
fn step(acquire: &mut Acquire, input: Input, rules: &Condition) -> String {
    let mut effects = Vec::new();
    acquire.step(input, rules, &mut effects);
    let words = |effect| match effect {
        Effect::Ask(_) => format!("Ask {}", acquire.current().lock),
        Effect::Release(lock) => format!("Release {lock}"),
        Effect::Refuse(lock, Reason::Engine(answer)) => format!("Refuse {lock} {answer:?}"),
        Effect::Refuse(lock, Reason::Rule(..)) => format!("Refuse {lock} by rule"),
        Effect::Advance(since) => format!("Advance({})", since.0),
        effect => format!("{effect:?}"),
    };
    effects.into_iter().map(words).collect::<Vec<_>>().join(", ")
}

/// The second lock of a batch is paused while the batch waits for it, and resumed later.
#[test]
fn a_batch_reserves_nothing_during_a_pause_and_keeps_its_place() {
    let (acquire, open) = (&mut batch("ba", true), &Condition::Open);
    assert_eq!(step(acquire, Input::Start, open), "Publish, Ask a");
    assert_eq!(step(acquire, granted(false), open), "Ask b");
    assert_eq!(step(acquire, Input::SettingsChanged, &Condition::Paused(name("b"))), "Publish, Release a");
    assert_eq!(step(acquire, granted(false), open), "Publish, Release b, Ask a, Advance(5)");
    assert_eq!(step(acquire, granted(false), open), "Ask b, Advance(5)");
    assert_eq!(step(acquire, granted(false), open), "Grant");
}

/// A member of the pool `p` is paused before a batch with a tried lock begins, or while it waits.
/// The batch never lets go of that lock, and takes the others in their order after the pause.
#[test]
fn a_waiter_for_a_paused_member_keeps_only_its_tried_lock() {
    let (open, paused) = (&Condition::Open, &Condition::MemberPaused(name("p")));
    let early = &mut batch("apt", true);
    assert_eq!(step(early, Input::Start, paused), "Publish, Ask t, Advance(5)");
    assert_eq!(step(early, granted(false), paused), "Publish, Ask p, Advance(5)");
    let late = &mut batch("apt", true);
    assert_eq!(step(late, Input::Start, open), "Publish, Ask t");
    assert_eq!([(); 2].map(|()| step(late, granted(false), open)), ["Ask a", "Ask p"]);
    assert_eq!(step(late, Input::SettingsChanged, paused), "Publish, Release a");
    for acquire in [early, late] {
        assert_eq!(step(acquire, granted(false), open), "Publish, Release p, Ask a, Advance(5)");
        assert_eq!(step(acquire, granted(false), open), "Ask p, Advance(5)");
        assert_eq!(step(acquire, granted(false), open), "Grant");
    }
}

/// A pool that a batch has reserved shrinks while the batch waits for its last lock. The lock that
/// its session held before stays.
#[test]
fn a_batch_goes_back_to_a_stale_part_at_once_and_keeps_its_place() {
    let (acquire, open) = (&mut batch("hpz", true), &Condition::Open);
    assert_eq!(step(acquire, Input::Start, open), "Publish, Ask h");
    assert_eq!(step(acquire, granted(true), open), "Ask p");
    assert_eq!(step(acquire, granted(false), open), "Ask z");
    assert_eq!(step(acquire, Input::SettingsChanged, open), "");
    assert_eq!(step(acquire, Input::SettingsChanged, &Condition::Stale), "Withdraw");
    assert_eq!(step(acquire, Input::Answer(Answer::Cancelled), &Condition::Stale), "Release p, Ask p, Advance(5)");
    assert_eq!(step(acquire, granted(false), open), "Ask z, Advance(5)");
    assert_eq!(step(acquire, granted(false), open), "Grant");
}

/// A batch takes a slot while another daemon may know a larger size, and then gets its last lock.
#[test]
fn a_batch_recounts_only_uncertain_slots_and_takes_them_again_if_they_do_not_fit() {
    let (acquire, open) = (&mut batch("pz", true), &Condition::Open);
    assert_eq!(step(acquire, Input::Start, open), "Publish, Ask p");
    assert_eq!(step(acquire, granted_slot(), &Condition::SizesDiffer), "Ask z");
    assert_eq!(step(acquire, granted(false), open), "Recount");
    assert_eq!(step(&mut acquire.clone(), Input::Recounted { overfull: None }, open), "Grant");
    let overfull = Input::Recounted { overfull: Some(name("p")) };
    assert_eq!(step(acquire, overfull, open), "Release p, Release z, Ask p, Advance(5)");
    assert_eq!(step(acquire, granted_slot(), open), "Ask z, Advance(5)");
    assert_eq!(step(acquire, granted(false), open), "Grant");
}

/// The pool may have grown and shrunk back between two readings of the settings.
#[test]
fn a_batch_recounts_slots_that_it_had_reserved_before_a_change_of_the_settings() {
    let (acquire, open) = (&mut batch("pz", true), &Condition::Open);
    assert_eq!(step(acquire, Input::Start, open), "Publish, Ask p");
    assert_eq!(step(acquire, granted_slot(), open), "Ask z");
    assert_eq!(step(&mut acquire.clone(), granted(false), open), "Grant");
    assert_eq!(step(acquire, Input::SettingsChanged, &Condition::SizesDiffer), "");
    assert_eq!(step(acquire, granted(false), open), "Recount");
}

/// A try with a sequence number finds its lock busy before the number has been checked.
#[test]
fn a_lower_number_is_refused_as_such_even_if_the_lock_is_busy() {
    let may_wait = Input::Verdict(SequenceVerdict::MayWait(Vec::new()));
    for (verdict, refusal) in [(outdated(), "Refuse a by rule"), (may_wait, "Refuse a BusyElsewhere")] {
        let (acquire, open) = (&mut checked(batch("a", false), Age::Number(1)), &Condition::Open);
        assert_eq!(step(acquire, Input::Start, open), "Ask a");
        assert_eq!(step(acquire, Input::Answer(Answer::BusyElsewhere), open), "");
        assert_eq!(step(acquire, Input::Queued { may_deadlock: false }, open), "CheckArrival");
        assert_eq!(step(acquire, verdict, open), refusal);
    }
}

/// A request whose mode may disagree with the holders' can still be refused. It must not have ended
/// the older requests by then, or neither job would run.
#[test]
fn older_requests_are_replaced_only_after_the_modes_are_checked() {
    let single = Acquire::single(name("a"), Want::PLAIN, Labels::new(), Waiting::Yes);
    let mut acquire = checked(single, Age::Arrival { since_ms: 5, keys: vec![1], ignored: Vec::new() });
    acquire.check.as_mut().unwrap().candidate.modes.push((name("a"), Mode::Exclusive));
    let open = &Condition::Open;
    assert_eq!(step(&mut acquire, Input::Start, open), "Ask a");
    assert_eq!(step(&mut acquire, Input::Queued { may_deadlock: false }, open), "CheckArrival");
    let may_wait = Input::Verdict(SequenceVerdict::MayWait(Vec::new()));
    assert_eq!(step(&mut acquire, may_wait, open), "WatchSequence, ReplaceOlder");
}

/// A try has been granted a member, which is paused while its number is checked.
#[test]
fn a_try_asks_again_for_a_stale_share_but_not_for_a_paused_lock() {
    for (rules, effects) in [
        (Condition::Stale, "Release a, Ask a, Advance(5), CheckArrival"),
        (Condition::Paused(name("a")), "Refuse a BusyHere(None), Release a"),
    ] {
        let acquire = &mut checked(batch("a", false), Age::Number(1));
        assert_eq!(step(acquire, Input::Start, &Condition::Open), "Ask a");
        assert_eq!(step(acquire, granted(false), &Condition::Open), "CheckGrant");
        assert_eq!(step(acquire, Input::Verdict(SequenceVerdict::MayHold), &rules), effects);
    }
}

/// A cancel comes while the grant of a single lock is checked. The grant stands if it can, and
/// otherwise the request ends.
#[test]
fn a_late_cancel_keeps_a_request_from_waiting_again() {
    for (rules, effects) in [
        (Condition::Open, "ReplaceOlder, Grant"),
        (Condition::Stale, "Refuse a Cancelled, Release a"),
        (Condition::Paused(name("a")), "Refuse a Cancelled, Release a"),
    ] {
        let single = Acquire::single(name("a"), Want::PLAIN, Labels::new(), Waiting::Yes);
        let acquire = &mut checked(single, Age::Number(1));
        assert_eq!(step(acquire, Input::Start, &Condition::Open), "Ask a");
        assert_eq!(step(acquire, granted(false), &Condition::Open), "CheckGrant");
        assert_eq!(step(acquire, Input::Cancel, &Condition::Open), "Withdraw");
        assert_eq!(step(acquire, Input::Verdict(SequenceVerdict::MayHold), &rules), effects);
    }
}

/// A pool shrinks just after a try for several locks has got its part of it.
#[test]
fn a_batch_that_does_not_wait_asks_again_for_a_stale_share() {
    let (acquire, open) = (&mut batch("hp", false), &Condition::Open);
    assert_eq!(step(acquire, Input::Start, open), "Ask h");
    assert_eq!(step(acquire, granted(true), open), "Ask p");
    assert_eq!(step(acquire, granted(false), &Condition::Stale), "Release p, Ask p, Advance(5)");
    assert_eq!(step(acquire, granted(false), open), "Grant");
}
