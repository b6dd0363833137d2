//! What the engine keeps in memory.

use crate::claim::Claim;
use crate::record::Record;
use crate::waiter::Waiter;

/// A name with one holder stays small: put what few names need in a box. The benchmark `load`
/// measures what a session with a lock costs.
#[test]
fn a_held_name_is_small() {
    let sizes = [size_of::<Record<()>>(), size_of::<Claim>(), size_of::<Waiter>()];
    assert!(sizes.iter().sum::<usize>() <= 448, "record, claim and waiter have grown to {sizes:?} bytes");
}
