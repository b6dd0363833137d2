//! Scenarios of names that another process holds: how often they are tried, and what a word from
//! another daemon changes.

use std::collections::BTreeMap;

use super::*;
use crate::limits::{BACK_OFF_AFTER_MS, FALLBACK_MS, RECHECK_MS, RETRY_US_PER_NAME, SHARDS};
use crate::time::{Millis, Moment};

/// A session waits for a name that another process holds.
fn contended() -> Scenario {
    let mut n = Scenario::new();
    n.wait(1, Exclusive);
    assert_eq!(
        n.done(Outcome::Refused),
        [Effect::Arm(Timer::Retry, Millis(RETRY_MS_MIN)), Effect::Contended(name("n"))]
    );
    n
}

fn retry() -> Effect<u32> {
    file(FileOp::Retry(Exclusive))
}

/// Word that the name is free causes a try at once; if another process was quicker, word is asked
/// for again.
#[test]
fn word_causes_a_try() {
    let mut n = contended();
    assert_eq!(n.input(Input::Hint(name("n"))), [retry()]);
    assert_eq!(n.input(Input::Hint(name("n"))), [], "one is under way");
    assert_eq!(n.done(Outcome::Refused), [Effect::Contended(name("n"))]);
    assert_eq!(n.input(Input::Hint(name("n"))), [retry()]);
    assert_eq!(n.done(Outcome::Locked), [granted(1, Exclusive)]);
}

/// A wake-up for a name that nobody waits for, that a session holds, or that is unknown changes
/// nothing.
#[test]
fn word_that_nobody_waits_for() {
    let mut n = Scenario::new();
    n.held(1, Exclusive);
    n.wait(2, Exclusive);
    let before = n.engine.clone();
    for text in ["n", "unknown"] {
        assert_eq!(n.input(Input::Hint(name(text))), []);
    }
    assert_eq!(n.input(Input::HintAll), []);
    assert_eq!(n.engine, before);
}

/// The same, and nothing has moved for long: the name is left to the slow timer.
fn backed_off() -> Scenario {
    let mut n = Scenario::with(Config { emits_heads: true, ..Scenario::new().engine.config });
    n.wait(1, Exclusive);
    n.done(Outcome::Refused);
    n.input(Input::Now(Moment(BACK_OFF_AFTER_MS)));
    assert_eq!(n.elapsed(Timer::Retry), [retry()]);
    assert_eq!(
        n.done(Outcome::Refused),
        [Effect::Arm(Timer::Recheck, Millis(RECHECK_MS)), Effect::Contended(name("n"))]
    );
    n
}

/// A daemon is killed: backed-off names are tried at once.
#[test]
fn backed_off_names_are_tried_when_a_daemon_ends() {
    let mut n = backed_off();
    assert_eq!(n.input(Input::HintAll), [retry()]);
    assert!(n.done(Outcome::Locked).contains(&granted(1, Exclusive)));
    assert_eq!(n.elapsed(Timer::Recheck), []);
}

/// A name whose holder is going to send a wake-up is tried only in case that is lost. After any
/// hint, even during a try, the holder may be another one, and the name is polled again.
#[test]
fn a_wake_up_is_expected_until_the_next_hint() {
    let armed = |timer, after_ms| [Effect::Arm(timer, Millis(after_ms)), Effect::Contended(name("n"))];
    let hint = || Input::Hint(name("n"));
    for inputs in [vec![hint()], vec![Input::HintAll], vec![Input::Elapsed(Timer::Fallback), hint()]] {
        let mut n = backed_off();
        assert_eq!(n.input(Input::ExpectHint(name("n"))), [Effect::Arm(Timer::Fallback, Millis(FALLBACK_MS))]);
        assert_eq!(n.elapsed(Timer::Recheck), []);
        assert_eq!(n.elapsed(Timer::Fallback), [retry()]);
        assert_eq!(n.done(Outcome::Refused), armed(Timer::Fallback, FALLBACK_MS));
        assert_eq!(inputs.into_iter().flat_map(|input| n.input(input)).collect::<Vec<_>>(), [retry()]);
        assert_eq!(n.done(Outcome::Refused), armed(Timer::Recheck, RECHECK_MS));
    }
}

/// Nobody waits any more for a backed-off name: nothing of it stays behind.
#[test]
fn a_backed_off_name_is_forgotten() {
    let mut n = backed_off();
    n.withdraw(1, Withdrawal::Cancelled);
    assert_eq!(n.elapsed(Timer::Recheck), []);
    assert_eq!(n.elapsed(Timer::Retry), []);
    n.elapsed(Timer::Linger);
    n.elapsed(Timer::Linger);
    n.closed(UNLOCKED);
    assert!(n.engine.records.is_empty());
    n.engine.check_all();
}

/// A request that does not wait meets a deletion: word does not concern that, and it is tried again
/// soon.
#[test]
fn a_deletion_gives_no_word() {
    let mut n = backed_off();
    assert_eq!(n.try_it(2, Exclusive), [file(FileOp::Try(Exclusive))]);
    assert_eq!(n.done(Outcome::Disturbed), [Effect::Arm(Timer::Retry, Millis(RETRY_MS_MIN))]);
    let before = n.engine.clone();
    assert_eq!(n.input(Input::Hint(name("n"))), []);
    assert_eq!(n.engine, before);
    assert_eq!(n.elapsed(Timer::Retry), [file(FileOp::Try(Exclusive))]);
}

/// A shard with a clock of its own: every try is refused.
struct Clockwork {
    engine: Engine<u32>,
    now_ms: u64,
    /// Timers that are armed, by the time at which they expire.
    timers: BTreeMap<u64, Vec<Timer>>,
    tries: u64,
}

impl Clockwork {
    fn input(&mut self, input: Input<u32>) {
        let mut inputs = VecDeque::from([Input::Now(Moment(self.now_ms)), input]);
        while let Some(input) = inputs.pop_front() {
            let mut effects = Vec::new();
            self.engine.input(input, &mut effects);
            for effect in effects {
                match effect {
                    Effect::File { name, .. } => {
                        self.tries += 1;
                        inputs.push_back(Input::Done {
                            name,
                            file: Some(FILE),
                            outcome: Outcome::Refused,
                            leaves_file: false,
                        });
                    }
                    Effect::Arm(timer, Millis(after_ms)) => {
                        self.timers.entry(self.now_ms + after_ms).or_default().push(timer);
                    }
                    _ => {}
                }
            }
        }
        self.engine.check_all();
    }

    /// How many tries there are in this many seconds, once everything has come into its stride.
    fn tries_in(names: u64, backs_off: bool, seconds: u64) -> u64 {
        let engine = Engine::new(Config { emits_heads: backs_off, ..Scenario::new().engine.config });
        let mut shard = Self { engine, now_ms: 0, timers: BTreeMap::new(), tries: 0 };
        for number in 0..names {
            let asked = Asked { name: name(&format!("n{number}")), ..asked(1) };
            shard.input(Input::Acquire { asked, want: Exclusive.into(), wait: true });
        }
        for end_ms in [10_000, 10_000 + seconds * 1000] {
            shard.tries = 0;
            while let Some(due) = shard.timers.first_entry().filter(|due| *due.key() <= end_ms) {
                shard.now_ms = *due.key();
                due.remove().into_iter().for_each(|timer| shard.input(Input::Elapsed(timer)));
            }
        }
        shard.tries
    }
}

/// However many names are contended, tries have a bounded rate; few names are tried every few
/// milliseconds.
#[test]
fn the_rate_of_tries() {
    let seconds = 100;
    let most = seconds * 1_000_000 / RETRY_US_PER_NAME;
    assert!(most / seconds * SHARDS as u64 <= 4500, "tries a second of all shards");
    assert_eq!(Clockwork::tries_in(1, false, seconds), seconds * 1000 / RETRY_MS_MIN);
    for names in [2, 10, 62, 625] {
        let tries = Clockwork::tries_in(names, false, seconds);
        // A timer is armed for a whole number of milliseconds, and the last sweep may be just in
        // time.
        assert!((most * 8 / 10..=most + names).contains(&tries), "{names} names: {tries} tries");
    }
}

/// Backed-off names cost half as many tries, and a few of them a sixteenth.
#[test]
fn the_rate_of_tries_of_backed_off_names() {
    assert_eq!(Clockwork::tries_in(1, true, 100), 100_000 / RECHECK_MS);
    let most = 100 * 1_000_000 / RETRY_US_PER_NAME / 2;
    for names in [62, 625] {
        let tries = Clockwork::tries_in(names, true, 100);
        assert!((most * 8 / 10..=most + names).contains(&tries), "{names} names: {tries} tries");
    }
}
