//! The calls of a probe, a peek, and a take that fails.

use super::state::DROPPED;
use super::*;
use crate::fault::{Fault, Operation};
use crate::message::Outcome;
use CallResult::{No, Yes};

const MODES: [Mode; 3] = [Mode::Exclusive, Mode::Shared, Mode::Slots(3)];

/// The calls that a probe of a held lock makes when they have these results, and its outcome.
fn probe(mode: Mode, probe_locks: bool, results: &[CallResult]) -> (Vec<Call>, Outcome) {
    let start = Start { open: true, locked: Some(mode), lost: false, deletes: true, locks_twice: true, probe_locks };
    let (mut steps, mut next) = Steps::begin(FileOp::Probe(mode), start);
    let mut calls = Vec::new();
    loop {
        match next {
            Next::Call(call) => {
                next = steps.returned(results[calls.len()].clone());
                calls.push(call);
            }
            Next::End(outcome) => return (calls, outcome),
        }
    }
}

#[test]
fn a_probe_on_nfs_makes_no_call_that_a_kill_turns_into_an_unlock() {
    for mode in MODES {
        let calls = vec![Call::Held(mode), Call::Prove, Call::Check];
        assert_eq!(probe(mode, false, &[No, Yes, Yes]), (calls, Outcome::Real));
    }
}

#[test]
fn a_lock_that_nobody_else_has_may_still_be_lost() {
    for mode in MODES {
        assert_eq!(probe(mode, false, &[No, No]).1, Outcome::Lost(DROPPED));
    }
}

#[test]
fn a_reported_holder_is_another_only_if_the_lock_is_refused() {
    for mode in MODES {
        assert_eq!(probe(mode, false, &[Yes, No]).1, Outcome::Lost("the server gave it to another host"));
        assert_eq!(probe(mode, false, &[Yes, Yes, Yes, Yes]).1, Outcome::Real);
    }
}

#[test]
fn a_probe_elsewhere_locks_again() {
    for mode in MODES {
        let calls = vec![Call::Lock(mode), Call::Prove, Call::Check];
        assert_eq!(probe(mode, true, &[Yes, Yes, Yes]), (calls, Outcome::Real));
    }
}

#[test]
fn a_peek_that_meets_a_deletion_does_not_say_free() {
    let start = Start { open: false, locked: None, lost: false, deletes: true, locks_twice: true, probe_locks: false };
    let (mut steps, next) = Steps::begin(FileOp::Peek, start);
    assert_eq!(next, Next::Call(Call::Gate(Some(Mode::Shared))));
    assert_eq!(steps.returned(No), Next::End(Outcome::Disturbed));
}

/// Sessions hold slots, and one more wants a slot while no proof returns in time. The take fails,
/// and the holders keep their locks.
#[test]
fn a_take_that_gives_up_leaves_the_other_holders_their_slots() {
    let locked = Some(Mode::Slots(3));
    let start = Start { open: true, locked, lost: false, deletes: true, locks_twice: true, probe_locks: false };
    let (mut steps, mut next) = Steps::begin(FileOp::Take { of: 3, take: 1, joins: true, fence: false }, start);
    let mut calls = Vec::new();
    while let Next::Call(call) = next {
        let result = match call {
            Call::LockSlots(..) => CallResult::Slots(crate::Taken::from([1])),
            Call::Recent => No,
            _ => Yes,
        };
        calls.push(call);
        next = steps.returned(result);
    }
    assert!(matches!(next, Next::End(Outcome::Failed(_))), "{next:?}");
    assert!(!calls.contains(&Call::Unlock) && !calls.contains(&Call::Close), "{calls:?}");
    assert_eq!(calls.last(), Some(&Call::UnlockTurn));
}

/// Sessions hold slots, and a take locks three more before it fails. It unlocks those three and no
/// others, even if one of these unlocks fails as well.
#[test]
fn a_failed_take_unlocks_the_slots_that_it_has_locked() {
    let failed = CallResult::Failed(Fault::system(Operation::Lock, "", 13));
    let scenarios = [
        vec![(Call::Recent, No)],
        vec![(Call::Recent, No), (Call::Prove, failed.clone())],
        vec![(Call::UnlockTurn, failed.clone())],
        vec![(Call::Recent, No), (Call::UnlockSlots(1, 2), failed)],
    ];
    for surprises in scenarios {
        let locked = Some(Mode::Slots(5));
        let start = Start { open: true, locked, lost: false, deletes: true, locks_twice: true, probe_locks: false };
        let (mut steps, mut next) = Steps::begin(FileOp::Take { of: 5, take: 3, joins: true, fence: false }, start);
        let mut calls = Vec::new();
        while let Next::Call(call) = next {
            let result = match surprises.iter().find(|(surprising, _)| *surprising == call) {
                Some((_, result)) => result.clone(),
                None if call == Call::LockSlots(5, 3) => CallResult::Slots(crate::Taken::from([1, 2, 4])),
                None => Yes,
            };
            calls.push(call);
            next = steps.returned(result);
        }
        assert!(matches!(next, Next::End(Outcome::Failed(_))), "{surprises:?}: {next:?}");
        assert_eq!(calls.last(), Some(&Call::UnlockTurn), "{surprises:?}");
        calls.retain(|call| matches!(call, Call::UnlockSlots(..) | Call::Unlock | Call::Close));
        assert_eq!(calls, [Call::UnlockSlots(1, 2), Call::UnlockSlots(4, 1)], "{surprises:?}");
    }
}
