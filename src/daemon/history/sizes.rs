//! Reconstructs for `summary` how many slots or members a lock had at each time: its *size*.
//!
//! There are two sources. The recorded changes of a pool's size are exact. But locks with slots and
//! daemons of release 0.4 record none, so the size in each hold's record counts too:
//!
//! | the history has | the size is |
//! |---|---|
//! | a change from 2 to 4 at 10:00 | 4 from 10:00 on, and 2 before if nothing earlier is known |
//! | a hold from 11:00 on that has recorded 3 | 3 from 11:00 on |
//! | a hold during a change, or within [`SIZE_LAG_MS`] of one | not taken from that hold |
//! | neither changes nor holds with a size | 1 |

use super::usage::{Interval, Usage};
use distrilock_protocol::v1::HistoryChange;

/// A hold's record has the pool's size as its daemon knew it when writing. That can be a size from
/// shortly before the hold began, or after it ended. This many milliseconds are allowed for that;
/// it is an estimate, which nothing enforces.
const SIZE_LAG_MS: u64 = 10_000;

/// A hold, and the size of its lock that it has recorded.
pub(super) struct SizedHold {
    pub(super) held: Interval,
    pub(super) size: u32,
}

struct Resize {
    at_ms: u64,
    before: u32,
    after: u32,
}

/// Tells `usage` the lock's size over time, and returns whether any size is known; if not, it is 1.
/// The `changes` that have a size must be sorted by time, as `Changes::for_lock` returns them.
pub(super) fn add_sizes(changes: &[&HistoryChange], mut holds: Vec<SizedHold>, usage: &mut Usage) -> bool {
    let mut resizes = Vec::new();
    for change in changes {
        if let Some(before) = change.slots_before
            && let Some(after) = change.slots
        {
            resizes.push(Resize { at_ms: change.at_ms, before, after });
        }
    }
    holds.retain(|hold| !is_near_resize(hold.held, &resizes));
    for SizedHold { held, size } in holds {
        resizes.push(Resize { at_ms: held.from_ms, before: size, after: size });
    }
    // Until the first of these, the lock had the size that this one started from.
    let first_size = resizes.iter().min_by_key(|resize| resize.at_ms).map(|resize| resize.before);
    usage.resize(0, first_size.unwrap_or(1));
    for resize in resizes {
        usage.resize(resize.at_ms, resize.after);
    }
    first_size.is_some()
}

/// Whether the size changed during a hold or close to it, so that the hold may have the wrong one.
fn is_near_resize(held: Interval, resizes: &[Resize]) -> bool {
    let next = resizes.partition_point(|resize| resize.at_ms.saturating_add(SIZE_LAG_MS) < held.from_ms);
    resizes.get(next).is_some_and(|resize| resize.at_ms.saturating_sub(SIZE_LAG_MS) <= held.until_ms)
}
