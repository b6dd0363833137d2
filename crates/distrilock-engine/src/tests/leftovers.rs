//! Scenarios with a file that could not be deleted.

use super::*;
use crate::limits::{DELETE_MS, DELETE_MS_AT_ONCE};
use crate::time::Millis;

const LINGERS: Effect<u32> = Effect::Arm(Timer::Linger, Millis(2000));

fn due() -> Timer {
    Timer::Delete(name("n"))
}

/// Deletes a file that is closed.
fn delete() -> Effect<u32> {
    Effect::File { name: name("n"), op: FileOp::Retire, file: None }
}

impl Scenario {
    /// The operation in flight has closed the file, and leaves it behind.
    fn leaves(&mut self) -> Effects {
        self.input(Input::Done { name: name("n"), file: None, outcome: UNLOCKED, leaves_file: true })
    }

    /// A file lingers, and then cannot be deleted.
    fn left() -> Self {
        let mut n = Self::new();
        n.held(1, Exclusive);
        n.release(1);
        assert_eq!(n.done(UNLOCKED), [released(1), LINGERS]);
        assert_eq!(n.elapsed(Timer::Linger), [LINGERS]);
        assert_eq!(n.elapsed(Timer::Linger), [file(FileOp::Retire)]);
        assert_eq!(n.leaves(), [Effect::Arm(due(), Millis(DELETE_MS))]);
        n
    }
}

/// Nobody wants the name: the file is tried again, after twice the time when that fails as well,
/// until it is gone.
#[test]
fn tried_until_it_is_gone() {
    let mut n = Scenario::left();
    assert_eq!(n.elapsed(due()), [delete()]);
    assert_eq!(n.leaves(), [Effect::Arm(due(), Millis(2 * DELETE_MS))]);
    assert_eq!(n.elapsed(due()), [delete()]);
    assert!(n.engine.owes_deletions());
    assert_eq!(n.closed(UNLOCKED), []);
    assert_eq!(n.engine, Scenario::new().engine);
}

/// A session uses the name before the file is due: then it is a file like any other, and the timer
/// means nothing.
#[test]
fn a_leftover_that_is_used_again_ignores_its_timer() {
    let mut n = Scenario::left();
    assert_eq!(n.wait(2, Exclusive), [first_try(Exclusive)]);
    assert_eq!(n.done(Outcome::Locked), [granted(2, Exclusive)]);
    assert!(!n.engine.owes_deletions());
    n.unmoved_by(&due());
    let mut n = Scenario::left();
    // A peek says nothing of the file.
    n.input(Input::Peek(asked(2)));
    n.closed(Outcome::Peeked { locked: false });
    assert_eq!(n.elapsed(due()), [delete()]);
}

/// The next process of the daemon deletes what the previous one has left. A daemon that stops does
/// it at once.
#[test]
fn not_forgotten_at_the_end() {
    let mut n = Scenario::left();
    let handed = n.engine.hand_over();
    let mut next = Scenario::new();
    let mut effects = Vec::new();
    handed.into_iter().for_each(|name| next.engine.take_over(name, |_| true, &mut effects));
    assert_eq!(effects, [Effect::Arm(due(), Millis(DELETE_MS))]);
    assert_eq!(next.input(Input::Drain), [delete()]);
    assert_eq!(next.leaves(), [Effect::Arm(due(), Millis(2 * DELETE_MS_AT_ONCE))]);
}
