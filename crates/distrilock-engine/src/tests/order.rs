//! Scenarios of the order in a queue: priorities, and waiters at other daemons.

use distrilock_protocol::limits::PRIORITY_STEP_MS;

use super::*;
use crate::limits::{NETWORK_BACK_OFF_AFTER_MS, NETWORK_RECHECK_MS};
use crate::time::{Millis, Moment};

impl Scenario {
    fn wait_at(&mut self, now_ms: u64, session: u64, mode: Mode, priority: i8) -> Effects {
        self.input(Input::Now(Moment(now_ms)));
        self.input(Input::Acquire { asked: asked(session), want: Want { priority, ..mode.into() }, wait: true })
    }

    fn remote_waiter(&mut self, first: i64, unshared: Option<i64>) -> Effects {
        self.input(Input::RemoteWaiter(
            name("n"),
            Some(RemoteWaiter { ranks: Ranks { first, unshared }, slack: Millis(10), until: Moment(1000) }),
        ))
    }
}

/// Higher priorities go first, equal ones in the order in which they came, and waiting raises one.
#[test]
fn higher_priorities_go_first() {
    let mut n = Scenario::new();
    n.held(9, Exclusive);
    let later_ms = PRIORITY_STEP_MS.cast_unsigned() + 10;
    for (session, (now_ms, priority)) in (1..).zip([(1, -1), (2, 0), (3, 1), (3, 1), (4, 5), (later_ms, 1)]) {
        assert_eq!(n.wait_at(now_ms, session, Exclusive, priority), [], "the holder keeps the lock");
    }
    assert_eq!(n.engine.count(None, 9).found.oldest_arrival, Some(Moment(1)));
    for pair in [9, 5, 3, 4, 2, 6, 1].windows(2) {
        n.release(pair[0]);
        assert!(n.done(Outcome::Locked).contains(&granted(pair[1], Exclusive)), "{pair:?}");
    }
}

/// A waiter advances to an earlier place, but never to a later one, and a holder has none.
#[test]
fn a_waiter_advances() {
    let mut n = Scenario::new();
    n.held(9, Exclusive);
    for session in 1..=3 {
        n.wait_at(10 * session, session, Exclusive, 0);
    }
    for (session, since_ms) in [(3, 15), (1, 99), (9, 0), (7, 0)] {
        assert_eq!(
            n.input(Input::Advance { asked: asked(session), since: Moment(since_ms) }),
            [],
            "the holder keeps the lock"
        );
    }
    for pair in [9, 1, 3, 2].windows(2) {
        n.release(pair[0]);
        assert!(n.done(Outcome::Locked).contains(&granted(pair[1], Exclusive)), "{pair:?}");
    }
}

/// A newcomer finds the file free, but somebody else is next. It tries again when that turn
/// expires.
#[test]
fn a_newcomer_defers() {
    let mut n = Scenario::new();
    n.wait_at(100, 1, Exclusive, 0);
    assert_eq!(n.remote_waiter(99, Some(99)), [Effect::Arm(Timer::RemoteWaiter(name("n")), Millis(901))]);
    assert_eq!(n.done(Outcome::Locked), [file(FileOp::Unlock)]);
    assert_eq!(n.done(UNLOCKED), []);
    n.unmoved_by(&Timer::RemoteWaiter(name("n")));
    n.input(Input::Now(Moment(1001)));
    assert_eq!(n.elapsed(Timer::RemoteWaiter(name("n"))), [file(FileOp::Retry(Exclusive))]);
    assert_eq!(n.done(Outcome::Locked), [granted(1, Exclusive)]);
}

/// A request that does not wait gets a free lock, whatever other daemons say.
#[test]
fn a_try_does_not_defer() {
    let mut n = Scenario::new();
    n.try_it(1, Exclusive);
    n.remote_waiter(-50, Some(-50));
    assert_eq!(n.done(Outcome::Locked), [granted(1, Exclusive)]);
}

/// A reader waits for earlier writers at other daemons, but not for earlier readers.
#[test]
fn readers_defer_to_writers() {
    let mut n = Scenario::new();
    n.held(1, Shared);
    n.wait_at(100, 2, Shared, 0);
    n.remote_waiter(50, Some(60));
    assert_eq!(n.done(Outcome::Real), []);
    assert_eq!(n.remote_waiter(50, Some(150)), [probe(Shared)]);
    assert_eq!(n.done(Outcome::Real), [granted(2, Shared)]);
}

/// A waiter that is slightly behind the remote waiter follows a short hold, but not a long one.
#[test]
fn slack_is_for_short_holds() {
    for (came_ms, held_ms, next) in
        [(60, 5, FileOp::Try(Exclusive)), (61, 5, FileOp::Unlock), (60, TURN_MS, FileOp::Unlock)]
    {
        let mut n = Scenario::new();
        n.wait_at(40, 1, Exclusive, 0);
        n.wait_at(came_ms, 2, Exclusive, 0);
        n.remote_waiter(50, Some(50));
        assert_eq!(n.done(Outcome::Locked), [granted(1, Exclusive)]);
        n.input(Input::Now(Moment(came_ms + held_ms)));
        assert_eq!(n.release(1).last(), Some(&file(next)));
    }
}

/// On a file server, a name that has not moved for long is tried rarely, but at once after word.
#[test]
fn backed_off_names_are_tried_rarely_until_a_wake_up() {
    let mut n = Scenario::with(Config { pace: Pace::NETWORK, emits_heads: true, ..Scenario::new().engine.config });
    n.wait(1, Exclusive);
    n.done(Outcome::Refused);
    n.input(Input::Now(Moment(NETWORK_BACK_OFF_AFTER_MS)));
    n.elapsed(Timer::Retry);
    assert_eq!(
        n.done(Outcome::Refused),
        [Effect::Arm(Timer::Recheck, Millis(NETWORK_RECHECK_MS)), Effect::Contended(name("n"))]
    );
    assert_eq!(n.input(Input::Hint(name("n"))), [file(FileOp::Retry(Exclusive))]);
}
