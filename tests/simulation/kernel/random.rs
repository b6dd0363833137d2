//! The only source of randomness.

use std::cell::RefCell;
use std::ops::Range;

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

thread_local! {
    // Unlike `StdRng`, a named generator gives the same numbers in every release of rand.
    static GENERATOR: RefCell<Xoshiro256PlusPlus> = RefCell::new(SeedableRng::seed_from_u64(0));
}

/// Restarts the generator.
pub fn seed(seed: u64) {
    GENERATOR.set(SeedableRng::seed_from_u64(seed));
}

/// Lends the generator.
pub fn with<T>(draw: impl FnOnce(&mut Xoshiro256PlusPlus) -> T) -> T {
    GENERATOR.with_borrow_mut(draw)
}

/// A number in this range.
pub fn within(range: Range<u64>) -> u64 {
    with(|generator| generator.random_range(range))
}

/// True once in `count` times, and never if that is 0.
pub fn one_in(count: u64) -> bool {
    count != 0 && within(0..count) == 0
}

/// One of these.
pub fn pick<T: Clone>(choices: &[T]) -> T {
    choices[with(|generator| generator.random_range(0..choices.len()))].clone()
}
