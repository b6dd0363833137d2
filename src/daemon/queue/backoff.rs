//! How often a daemon reads and writes the file of the queues. Twenty hosts in a queue that stands
//! still make fewer than twenty calls a second together, the tries of the first one included.

/// A daemon that is next writes this often while others wait behind it, in milliseconds.
pub(super) const BEAT_MS: u64 = 300;

/// How late that may be before it counts as hanging. With a beat, and a rest of the daemon behind
/// it, that is below a second.
pub(super) const LATE_MS_MAX: u64 = 350;

/// How often a daemon reads that is next, or has other reasons to keep up.
pub(super) const KEEP_UP_MS: u64 = 1000;

/// The longest rest between two readings.
pub(super) const REST_MS_MAX: u64 = 5000;

/// The shortest one, for each daemon that is ahead.
const REST_MS_MIN: u64 = 20;

/// The longest rest of a daemon that has so many others ahead of it.
pub(super) fn longest_rest_ms(ahead: usize) -> u64 {
    match ahead {
        1 => BEAT_MS,
        0 | 2 => KEEP_UP_MS,
        3 => 2 * KEEP_UP_MS,
        _ => REST_MS_MAX,
    }
}

/// Its rest when the queue has not moved for `still_ms`: those ahead are expected to need a part of
/// that time, each.
pub(super) fn rest_ms(ahead: usize, still_ms: u64) -> u64 {
    let expected_ms = (still_ms / 8).max(REST_MS_MIN).saturating_mul(ahead as u64);
    if ahead == 0 { KEEP_UP_MS } else { expected_ms.min(longest_rest_ms(ahead)) }
}

/// A daemon that has this many others ahead of it for all its names needs no page yet. So the pages
/// suffice for a queue of any length, and a reading costs the same.
pub(super) const SHOWN_DEPTH_MAX: usize = 64;

/// While all pages have owners, each keeps its page for this long, and then leaves it to the
/// daemons that have none, for two of the longest rests.
pub(super) const TENURE_MS: u64 = if cfg!(test) { 10_000 } else { 60_000 };
