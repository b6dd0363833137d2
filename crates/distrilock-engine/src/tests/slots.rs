//! Scenarios with slots and fences.

use super::*;
use crate::limits::GIVE_RETRY_MS;
use crate::time::{Millis, Moment};

const FOUR: Mode = Mode::Slots(4);

fn take(take: u16, joins: bool) -> FileOp {
    FileOp::Take { of: 4, take, joins, fence: false }
}

fn some(take: u16) -> Want {
    Want { extent: Extent::Slots { of: 4, take }, ..Want::PLAIN }
}

fn fenced(want: Want) -> Want {
    Want { fence: true, ..want }
}

fn taken(slots: &[u16]) -> Outcome {
    Outcome::Taken { slots: slots.into(), fence: None }
}

fn has(session: u64, slots: &[u16], fence: Option<u64>) -> Effect<u32> {
    says(session, Answer::Granted { mode: FOUR, already: false, slots: slots.into(), fence })
}

fn give_later() -> Effect<u32> {
    Effect::Arm(Timer::Give(name("n")), Millis(GIVE_RETRY_MS))
}

fn disagrees(session: u64, held: Mode, asked: Mode) -> Effect<u32> {
    says(session, Answer::Disagrees { held, asked })
}

impl Scenario {
    fn asks(&mut self, session: u64, want: Want, wait: bool) -> Effects {
        self.input(Input::Acquire { asked: asked(session), want, wait })
    }

    /// A session takes slots, the first one to do so.
    fn has_slots(&mut self, session: u64, slots: &[u16]) {
        self.asks(session, some(u16::try_from(slots.len()).unwrap()), true);
        assert_eq!(self.done(taken(slots)), [has(session, slots, None)]);
    }
}

/// Two sessions hold slots. One gives its slots back, which is answered when their bytes are
/// unlocked; the last one unlocks all.
#[test]
fn slots_come_and_go() {
    let mut n = Scenario::new();
    assert_eq!(n.asks(1, some(1), false), [Effect::File { name: name("n"), op: take(1, false), file: None }]);
    assert_eq!(n.done(taken(&[0])), [has(1, &[0], None)]);
    assert_eq!(n.asks(2, some(2), false), [file(take(2, true))]);
    assert_eq!(n.done(taken(&[1, 3])), [has(2, &[1, 3], None)]);
    assert_eq!(n.release(2), [file(FileOp::Give { of: 4, first: 1, count: 1 })]);
    assert_eq!(n.done(Outcome::Given), [file(FileOp::Give { of: 4, first: 3, count: 1 })]);
    assert_eq!(n.done(Outcome::Given), [released(2)]);
    assert_eq!(n.release(1), [file(FileOp::Unlock)]);
}

/// Slots cannot be unlocked while another session holds some. Their release is answered with the
/// fault, once, and not as done (I9).
#[test]
fn a_release_whose_slots_stay_locked_is_refused() {
    let fault = Fault::system(Operation::Lock, "n", 37);
    let mut n = Scenario::new();
    n.has_slots(1, &[0]);
    n.has_slots(2, &[1, 3]);
    n.release(2);
    let next_range = file(FileOp::Give { of: 4, first: 3, count: 1 });
    assert_eq!(n.done(Outcome::Failed(fault.clone())), [says(2, Answer::Storage(fault)), give_later(), next_range]);
    assert_eq!(n.done(Outcome::Given), []);
}

/// Two ranges of slots cannot be unlocked while another session holds some. One timer has both
/// tried again, for as long as that fails, and then a waiter gets them.
#[test]
fn a_failed_give_is_repeated_until_it_succeeds() {
    let failed = || Outcome::Failed(Fault::system(Operation::Lock, "n", 37));
    let give = |first| file(FileOp::Give { of: 4, first, count: 1 });
    let mut n = Scenario::new();
    n.has_slots(1, &[0]);
    n.has_slots(2, &[1, 3]);
    n.release(2);
    n.done(failed());
    assert_eq!(n.done(failed()), []);
    assert_eq!(n.elapsed(Timer::Give(name("n"))), [give(1)]);
    assert_eq!(n.done(Outcome::Given), [give(3)]);
    assert_eq!(n.done(failed()), [give_later()]);

    n.asks(3, some(3), true);
    n.done(Outcome::Refused);
    assert_eq!(n.elapsed(Timer::Give(name("n"))).last(), Some(&give(3)));
    assert_eq!(n.done(Outcome::Given), [file(take(3, true))]);
    assert_eq!(n.done(taken(&[1, 2, 3])), [has(3, &[1, 2, 3], None)]);
    assert_eq!(n.elapsed(Timer::Give(name("n"))), []);
}

/// A give has failed, and its timer expires while a take is in flight that gets one of the same
/// slots. Only the other slot is unlocked (I2).
#[test]
fn a_repeated_give_spares_slots_that_have_a_holder_again() {
    let mut n = Scenario::new();
    n.has_slots(1, &[0]);
    n.has_slots(2, &[1, 2]);
    n.release(2);
    n.done(Outcome::Failed(Fault::system(Operation::Lock, "n", 37)));
    n.asks(3, some(1), true);
    assert_eq!(n.elapsed(Timer::Give(name("n"))), [give_later()]);
    assert_eq!(n.done(taken(&[1])), [has(3, &[1], None)]);
    assert_eq!(n.elapsed(Timer::Give(name("n"))), [file(FileOp::Give { of: 4, first: 2, count: 1 })]);
}

/// A give has failed, and the name is held exclusively by the time its timer expires. No byte of
/// that lock is unlocked (I2).
#[test]
fn a_failed_give_is_forgotten_once_the_whole_file_was_unlocked() {
    let mut n = Scenario::new();
    n.has_slots(1, &[0]);
    n.has_slots(2, &[1]);
    n.release(2);
    n.done(Outcome::Failed(Fault::system(Operation::Lock, "n", 37)));
    n.release(1);
    n.done(UNLOCKED);
    n.asks(3, Want { extent: Extent::Exclusive, ..Want::PLAIN }, true);
    n.done(Outcome::Locked);
    assert_eq!(n.elapsed(Timer::Give(name("n"))), []);
}

/// Slots cannot be unlocked, but the last holder has released meanwhile. Unlocking the whole file
/// frees them too, so both releases succeed.
#[test]
fn the_last_release_makes_up_for_a_failed_give() {
    let mut n = Scenario::new();
    n.has_slots(1, &[0]);
    n.has_slots(2, &[1]);
    n.release(2);
    n.release(1);
    assert_eq!(n.done(Outcome::Failed(Fault::system(Operation::Lock, "n", 37))), [file(FileOp::Unlock)]);
    let effects = n.done(UNLOCKED);
    assert!(effects.contains(&released(2)) && effects.contains(&released(1)), "{effects:?}");
}

/// A request wants more slots than are free: it waits, and gets its slots as soon as they are
/// there. Requests behind it wait or are refused, although they could have a slot.
#[test]
fn slots_are_first_come_first_served() {
    let mut n = Scenario::new();
    n.has_slots(1, &[0, 1]);
    assert_eq!(n.asks(2, some(3), true), []);
    let holder = Claim { slots: [0, 1].into(), ..Claim::new(SessionId(1), some(2), Moment(0)) };
    assert_eq!(n.asks(3, some(1), false), [says(3, Answer::BusyHere(Some(holder)))]);
    assert_eq!(n.asks(4, some(1), true), []);
    assert_eq!(n.release(1), [Effect::Arm(turn(), Millis(TURN_MS)), file(take(3, false))]);
    assert_eq!(n.done(taken(&[0, 1, 2])), [released(1), has(2, &[0, 1, 2], None), file(take(1, true))]);
    assert_eq!(n.done(taken(&[3])), [has(4, &[3], None)]);
}

/// Other daemons have the missing slots: a request that does not wait is refused; one that waits is
/// tried again when the retry timer expires, or at once when a slot is given back here.
#[test]
fn slots_are_held_elsewhere() {
    let mut n = Scenario::new();
    n.has_slots(1, &[0]);
    n.has_slots_beside(2, &[1]);
    n.asks(3, some(2), false);
    assert_eq!(n.done(Outcome::Refused), [says(3, Answer::BusyElsewhere)]);
    n.asks(3, some(2), true);
    assert!(matches!(n.done(Outcome::Refused)[..], [Effect::Arm(Timer::Retry, _), Effect::Contended(_)]));
    assert_eq!(n.elapsed(Timer::Retry), [file(take(2, true))]);
    n.done(Outcome::Refused);
    n.release(1);
    assert_eq!(n.done(Outcome::Given), [released(1), file(take(2, true))]);
    assert_eq!(n.done(taken(&[0, 2])), [has(3, &[0, 2], None)]);
}

/// The file server falls silent while a session joins others that have slots: their slots are lost,
/// and nobody enters before they have stopped.
#[test]
fn silence_while_slots_are_taken() {
    let mut n = Scenario::new();
    n.has_slots(1, &[0]);
    assert_eq!(n.asks(2, some(1), true), [file(take(1, true))]);
    let silence = n.input(Input::Silence { reason: "silent", stop_time: Millis(9) });
    assert!(matches!(
        silence[..],
        [Effect::Arm(Timer::Stopped, Millis(9)), Effect::Lost { session: SessionId(1), .. }]
    ));
    assert_eq!(n.done(taken(&[1])), []);
    n.input(Input::Now(Moment(9)));
    assert_eq!(n.elapsed(Timer::Stopped), [Effect::Arm(turn(), Millis(TURN_MS)), file(take(1, false))]);
    assert_eq!(n.done(taken(&[0])), [has(2, &[0], None)]);
}

impl Scenario {
    fn has_slots_beside(&mut self, session: u64, slots: &[u16]) {
        let count = u16::try_from(slots.len()).unwrap();
        assert_eq!(self.asks(session, some(count), true), [file(take(count, true))]);
        assert_eq!(self.done(taken(slots)), [has(session, slots, None)]);
    }
}

/// Another number of slots, or a shared lock, does not go with slots: it is refused at once,
/// waiting or not, here and elsewhere. An exclusive request waits as for any holder.
#[test]
fn numbers_have_to_agree() {
    let five = Mode::Slots(5);
    let mut n = Scenario::new();
    n.has_slots(1, &[0]);
    assert_eq!(n.asks(2, five.into(), true), [disagrees(2, FOUR, five)]);
    assert_eq!(n.try_it(2, Shared), [disagrees(2, FOUR, Shared)]);
    assert_eq!(n.asks(1, five.into(), true), [disagrees(1, FOUR, five)]);
    assert_eq!(n.asks(1, some(2), true), [says(1, Answer::Mismatch)]);
    assert_eq!(n.wait(3, Exclusive), []);
    let mut n = Scenario::new();
    n.held(1, Shared);
    assert_eq!(n.asks(2, some(1), true), [disagrees(2, Shared, FOUR)]);
    let mut n = Scenario::new();
    n.asks(1, some(1), true);
    assert_eq!(n.done(Outcome::Disagrees(five))[0], disagrees(1, five, FOUR));
    n.wait(2, Shared);
    assert_eq!(n.done(Outcome::Disagrees(five))[0], disagrees(2, five, Shared));
}

/// Another daemon has the slots, and a session waits for one. A request with another number does
/// not wait behind it; one mode check is enough for all requests whose number is right.
#[test]
fn a_wrong_number_does_not_wait_behind_others() {
    let five = Mode::Slots(5);
    let mut n = Scenario::new();
    n.asks(1, some(1), true);
    n.done(Outcome::Refused);
    assert_eq!(n.asks(2, some(2), true), []);
    for (wrong, waits) in [(five, true), (five, false), (Shared, true)] {
        assert_eq!(n.asks(3, wrong.into(), waits), [file(FileOp::CheckMode)]);
        assert_eq!(n.done(Outcome::Seen(Some(FOUR))), [disagrees(3, FOUR, wrong)]);
        assert_eq!(n.asks(4, some(1), true), []);
        n.leave(4);
    }
    // An exclusive request waits as for any holder.
    assert_eq!(n.wait(5, Exclusive), []);
    assert_eq!(n.elapsed(Timer::Retry), [file(take(1, false))]);
    assert_eq!(n.done(taken(&[3])), [has(1, &[3], None), file(take(2, true))]);
}

/// All holders elsewhere have gone, and others came with another number: the first waiter, who was
/// right until then, is refused as soon as that is seen, and the next one has its turn.
#[test]
fn the_number_changes() {
    let five = Mode::Slots(5);
    let mut n = Scenario::new();
    n.asks(1, some(1), true);
    n.done(Outcome::Refused);
    assert_eq!(n.asks(2, five.into(), true), [file(FileOp::CheckMode)]);
    let next = file(FileOp::Take { of: 5, take: 1, joins: false, fence: false });
    assert_eq!(n.done(Outcome::Seen(Some(five))), [disagrees(1, five, FOUR), next]);
}

/// The first waiter wants the name for itself, so its tries do not show how others have it.
#[test]
fn a_wrong_number_behind_an_exclusive_request() {
    let five = Mode::Slots(5);
    let mut n = Scenario::new();
    n.wait(1, Exclusive);
    n.done(Outcome::Refused);
    assert_eq!(n.asks(2, some(1), true), [file(FileOp::CheckMode)]);
    assert_eq!(n.done(Outcome::Seen(Some(Exclusive))), []);
    assert_eq!(n.asks(3, five.into(), true), [file(FileOp::CheckMode)]);
    assert_eq!(n.done(Outcome::Seen(Some(FOUR))), [disagrees(3, FOUR, five)]);
    // After the next try, others may have the name.
    n.elapsed(Timer::Retry);
    assert!(n.done(Outcome::Refused).contains(&file(FileOp::CheckMode)));
    assert_eq!(n.done(Outcome::Seen(Some(five))), [disagrees(2, five, FOUR)]);
}

/// A daemon has passed slots on among its own sessions for long enough: its waiters leave the next
/// slots to others for a while.
#[test]
fn the_turn_with_slots_ends() {
    let mut n = Scenario::new();
    n.has_slots(1, &[0, 1]);
    n.has_slots_beside(2, &[2, 3]);
    n.asks(3, some(1), true);
    n.asks(4, some(2), true);
    n.release(1);
    n.done(Outcome::Given);
    n.done(taken(&[0]));
    assert_eq!(n.elapsed(turn()), []);
    n.release(2);
    assert_eq!(n.done(Outcome::Given), [released(2), Effect::Arm(turn(), Millis(YIELD_MS))]);
    assert_eq!(n.elapsed(turn()), [file(take(2, true))]);
}

/// A session ends while its slots are being taken: they are given back, and other sessions keep
/// theirs.
#[test]
fn the_taker_leaves() {
    let mut n = Scenario::new();
    n.has_slots(1, &[0]);
    n.asks(2, some(2), true);
    n.leave(2);
    assert_eq!(n.done(taken(&[1, 2])), [file(FileOp::Give { of: 4, first: 1, count: 2 })]);
    assert_eq!(n.done(Outcome::Given), []);
}

/// A take finds that the file was deleted: sessions that hold slots are told, and the request gets
/// a slot that is real.
#[test]
fn slots_are_lost() {
    let mut n = Scenario::new();
    n.has_slots(1, &[0]);
    n.asks(2, some(1), true);
    let again = file(take(1, false));
    assert_eq!(n.done(Outcome::Lost("gone")), [lost(1, "gone"), Effect::Arm(turn(), Millis(TURN_MS)), again]);
}

/// A grant carries the fence that was taken with it. When the storage fails to keep a fence, only
/// the request that wants it is refused.
#[test]
fn grants_with_fences() {
    let mut n = Scenario::new();
    let exclusive = fenced(Exclusive.into());
    let with = |session, mode, fence| {
        says(session, Answer::Granted { mode, already: false, slots: Taken::default(), fence: Some(fence) })
    };
    let op = FileOp::TryFence(Exclusive);
    assert_eq!(n.asks(1, exclusive, true), [Effect::File { name: name("n"), op, file: None }]);
    assert_eq!(n.done(Outcome::Fenced(Ok(7))), [with(1, Exclusive, 7)]);
    n.asks(2, exclusive, true);
    n.wait(3, Exclusive);
    n.release(1);
    let refused = says(2, Answer::Storage(fault()));
    assert_eq!(n.done(Outcome::Fenced(Err(fault()))), [released(1), refused, granted(3, Exclusive)]);
    n.release(3);
    n.done(UNLOCKED);
    n.held(1, Shared);
    assert_eq!(n.asks(2, fenced(Shared.into()), true), [file(FileOp::ProbeFence(Shared))]);
    assert_eq!(n.done(Outcome::Fenced(Ok(8))), [with(2, Shared, 8)]);
    assert_eq!(n.asks(1, fenced(Shared.into()), true), [file(FileOp::ProbeFence(Shared))]);
    let answer = Answer::Granted { mode: Shared, already: true, slots: Taken::default(), fence: Some(9) };
    assert_eq!(n.done(Outcome::Fenced(Ok(9))), [says(1, answer)]);
    assert_eq!(n.asks(1, fenced(Shared.into()), true), [probe(Shared)], "it has one");
}

/// A waiter that wants a fence meets a contender: it polls as cheaply as others, and takes the
/// fence once it has the lock.
#[test]
fn a_fence_after_a_retry() {
    let mut n = Scenario::new();
    n.asks(1, fenced(Exclusive.into()), true);
    n.done(Outcome::Refused);
    assert_eq!(n.elapsed(Timer::Retry), [file(FileOp::Retry(Exclusive))]);
    let again = file(FileOp::TryFence(Exclusive));
    assert_eq!(n.done(Outcome::Locked), [Effect::Arm(turn(), Millis(TURN_MS)), again]);
}

/// Slots come with a fence.
#[test]
fn slots_with_fences() {
    let mut n = Scenario::new();
    let op = FileOp::Take { of: 4, take: 1, joins: false, fence: true };
    assert_eq!(n.asks(1, fenced(some(1)), true), [Effect::File { name: name("n"), op, file: None }]);
    let outcome = Outcome::Taken { slots: [0].into(), fence: Some(Ok(91)) };
    assert_eq!(n.done(outcome), [has(1, &[0], Some(91))]);
    n.asks(2, fenced(some(1)), true);
    let outcome = Outcome::Taken { slots: [1].into(), fence: Some(Err(fault())) };
    let give = file(FileOp::Give { of: 4, first: 1, count: 1 });
    assert_eq!(n.done(outcome), [says(2, Answer::Storage(fault())), give]);
}

/// A request leaves while its fence is being taken, and another one comes. Holders at other daemons
/// may have had higher fences by then, so the newcomer gets its own.
#[test]
fn a_fence_is_not_older_than_its_request() {
    let shared = || Answer::Granted { mode: Shared, already: false, slots: Taken::default(), fence: Some(9) };
    for joins in [false, true] {
        let mut n = Scenario::new();
        if joins {
            n.held(1, Shared);
        }
        n.asks(2, fenced(Shared.into()), true);
        n.leave(2);
        n.asks(3, fenced(Shared.into()), true);
        let again = if joins { FileOp::ProbeFence(Shared) } else { FileOp::TryFence(Shared) };
        assert_eq!(n.done(Outcome::Fenced(Ok(7))).last(), Some(&file(again)));
        assert_eq!(n.done(Outcome::Fenced(Ok(9))), [says(3, shared())]);
    }

    let mut n = Scenario::new();
    let slot_with = |fence| Outcome::Taken { slots: [1].into(), fence: Some(Ok(fence)) };
    n.has_slots(1, &[0]);
    n.asks(2, fenced(some(1)), true);
    n.leave(2);
    n.asks(3, fenced(some(1)), true);
    assert_eq!(n.done(slot_with(7)).last(), Some(&file(FileOp::Give { of: 4, first: 1, count: 1 })));
    n.done(Outcome::Given);
    assert_eq!(n.done(slot_with(9)), [has(3, &[1], Some(9))]);
}

/// A session releases its slot and asks again, while a take for a waiter that has left is under
/// way. The release is answered first; otherwise the session would think it had lost the grant.
#[test]
fn a_release_is_answered_before_the_next_grant() {
    let mut n = Scenario::new();
    n.has_slots(1, &[0]);
    n.has_slots(2, &[1]);
    assert_eq!(n.asks(3, some(1), true), [file(take(1, true))]);
    n.leave(3);
    n.release(1);
    n.asks(1, some(1), true);
    let mut effects = n.done(taken(&[2]));
    while effects.last() != Some(&file(take(1, true))) {
        effects.extend(n.done(Outcome::Given));
    }
    effects.extend(n.done(taken(&[0])));
    effects.retain(|effect| matches!(effect, Effect::Answer { .. }));
    assert_eq!(effects, [released(1), has(1, &[0], None)]);
}

/// Another process is paused while it takes a fence. A request that may wait leaves the file alone,
/// and is granted after a later try; one that may not is refused.
#[test]
fn a_waiter_outlasts_a_busy_fence() {
    let timer = || Timer::Fence(name("n"));
    let armed = || Effect::Arm(timer(), Millis(limits::FENCE_RETRY_MS));
    for cause in [Cause::MarkBusy, Cause::FenceBusy] {
        let busy = || Fault { cause, path: "n".into() };
        let mut n = Scenario::new();
        n.asks(1, fenced(Exclusive.into()), true);
        n.asks(2, fenced(Exclusive.into()), false);
        let refused = says(2, Answer::Storage(busy()));
        assert_eq!(n.done(Outcome::Fenced(Err(busy()))), [refused, armed(), file(FileOp::Unlock)]);
        assert_eq!(n.done(UNLOCKED), []);
        assert_eq!(n.elapsed(timer()), [file(FileOp::Retry(Exclusive))]);
        n.done(Outcome::Locked);
        let answer = Answer::Granted { mode: Exclusive, already: false, slots: Taken::default(), fence: Some(7) };
        assert_eq!(n.done(Outcome::Fenced(Ok(7))), [says(1, answer)]);

        let mut n = Scenario::new();
        n.held(1, Shared);
        n.asks(2, fenced(Shared.into()), true);
        assert_eq!(n.done(Outcome::Fenced(Err(busy()))), [armed()]);
        assert_eq!(n.elapsed(timer()), [file(FileOp::ProbeFence(Shared))]);

        let mut n = Scenario::new();
        n.has_slots(1, &[0]);
        n.asks(2, fenced(some(1)), true);
        n.done(Outcome::Taken { slots: [1].into(), fence: Some(Err(busy())) });
        assert_eq!(n.done(Outcome::Given), []);
        assert_eq!(n.elapsed(timer()), [file(FileOp::Take { of: 4, take: 1, joins: true, fence: true })]);
    }
}
