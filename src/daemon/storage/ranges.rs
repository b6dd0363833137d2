//! What each byte of a lock file means. The offsets lie far beyond the file's content: above 2^61,
//! where the main lock on a network file system ends, and below 2^63, where fcntl(2) can lock no
//! more.
//!
//! | bytes | exclusive | shared | slots |
//! |---|---|---|---|
//! | 0 to 2^61: the name is held | write | read | read |
//! | [`TURN`]: a process is taking slots | write | read | write, for a moment |
//! | [`NUMBERS`] + N: the name has N slots | write | read | read, one byte |
//! | [`SLOTS`] + I: slot I | write | read | write, the slots that the daemon has |
//! | [`FENCE`]: taking a fence | write | write, for a moment | write, for a moment |
//!
//! A pool is a name with 0 slots, whose [`places`] lie beyond [`FENCE`]. Each daemon that holds a
//! part of it also locks one of the [`GUARDS`] for writing.
//!
//! A whole-file lock, which daemons of the original take, therefore excludes all of these and is
//! excluded by each of them. Shared holders and holders of slots exclude each other because slots
//! cannot be locked under a shared lock.

use distrilock_protocol::limits::SLOTS_MAX;
use nix::libc::flock;

/// A range of bytes: the first one and their number; 0 means all that follow.
pub(crate) type Range = (i64, i64);

/// The whole file, whatever its length.
pub(crate) const ALL: Range = (0, 0);

/// Byte 0 alone: a name is held while it is locked.
pub(super) const HELD: Range = (0, 1);

/// What a process locks to delete a file that nobody holds: all but byte 0.
pub(super) const DELETION: Range = (1, 0);

/// What holders of slots lock for reading.
pub(super) const SLOTS_HELD: Range = (0, 1 << 61);

const FAR: i64 = 1 << 62;

/// Locked by the process that is taking slots. There is one such process at a time, so that what it
/// finds can change in one way only: slots are given back.
pub(super) const TURN: Range = (FAR, 1);

/// One byte for each daemon that holds a part of a pool. That keeps shared holders out, whose lock
/// does not reach the pool's places.
pub(super) const GUARDS: Range = (FAR + (1 << 19), 1 << 18);

/// One byte for each number of slots that a name can have.
pub(super) const NUMBERS: Range = (FAR + (1 << 20), SLOTS_MAX as i64 + 1);

/// One byte for each slot.
pub(super) const SLOTS: i64 = FAR + (1 << 21);

/// Locked by a process that takes a fence while others may hold the name as well.
pub(super) const FENCE: Range = (FAR + (1 << 22), 1);

/// What shared holders lock: all but [`FENCE`] and what follows it.
pub(super) const SHARED: Range = (0, FENCE.0);

/// The rest of the file.
pub(super) const BEYOND_SHARED: Range = (FENCE.0, 0);

/// The byte that means `of` slots.
pub(super) const fn number(of: u16) -> Range {
    (NUMBERS.0 + of as i64, 1)
}

/// The bytes of `count` slots, beginning with `first`.
pub(super) const fn slots(first: u16, count: u16) -> Range {
    (SLOTS + first as i64, count as i64)
}

/// The bytes of what the engine calls places: slots, and the slots and members of a pool.
pub(super) const fn places(span: &std::ops::Range<u32>) -> Range {
    (SLOTS + span.start as i64, (span.end - span.start) as i64)
}

/// Where ranges begin on CephFS: their order and the distances between neighbours stay. Its
/// metadata servers lose the end of a range beyond 2^31 when the same owner locks it again
/// (measured).
const LOW: [(i64, i64); 2] = [(FAR, 1 << 30), (1 << 61, 1 << 29)];

/// The range that stands for this one on CephFS.
pub(super) fn lowered((start, length): Range) -> Range {
    let low = |place: i64| moved(place, LOW);
    // A length of 0 means all that follows.
    (low(start), if length < 2 { length } else { low(start + length) - low(start) })
}

/// A lock that was found on CephFS, as it would be elsewhere. The kernel reports one that has no
/// end with an end before its start.
pub(super) fn raised(found: flock) -> flock {
    let high = |place: i64| moved(place, LOW.map(|(high, low)| (low, high)));
    let (start, length) = (found.l_start, found.l_len.max(0));
    let l_len = if length < 2 { length } else { high(start + length) - high(start) };
    flock { l_start: high(start), l_len, ..found }
}

fn moved(place: i64, bounds: [(i64, i64); 2]) -> i64 {
    let bound = bounds.into_iter().find(|(from, _)| place >= *from);
    bound.map_or(place, |(from, to)| place - from + to)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// On CephFS no range reaches 2^31, none meets another that it did not meet before, and what is
    /// found there means the same.
    #[test]
    fn low_ranges() {
        let main = (0, 1 << 61);
        let anchor = (1 << 61, 1);
        let ranges = [HELD, main, anchor, TURN, number(0), number(SLOTS_MAX), slots(0, 7), slots(SLOTS_MAX, 1), FENCE];
        let ranges = [&ranges[..], &[GUARDS, places(&distrilock_engine::pool::PLACES)]].concat();
        let meets = |(a, a_length): Range, (b, b_length): Range| a < b + b_length && b < a + a_length;
        for &one in &ranges {
            let low = lowered(one);
            assert!(low.0 + low.1 < 1 << 31, "{one:?}: {low:?}");
            for &other in &ranges {
                assert_eq!(meets(one, other), meets(low, lowered(other)), "{one:?}, {other:?}");
            }
            let found = flock { l_type: 0, l_whence: 0, l_start: low.0, l_len: low.1, l_pid: 0 };
            let found = raised(found);
            assert_eq!((found.l_start, found.l_len), one);
        }
        assert_eq!((lowered(ALL), lowered(DELETION)), (ALL, DELETION));
    }
}
