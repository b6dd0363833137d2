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
//! A whole-file lock, which the daemons of the original distrilock take, therefore conflicts with
//! all of these. Shared holders and holders of slots exclude each other because slots cannot be
//! locked under a shared lock.
//!
//! These offsets are a format: daemons of two releases that disagree on them grant a lock twice.

use distrilock_protocol::limits::SLOTS_MAX;
use nix::libc::flock;

/// A range of bytes in a file, as fcntl(2) takes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ByteRange {
    pub(crate) start: i64,
    /// The number of bytes. To fcntl(2), 0 means that the range has no end.
    pub(crate) length: i64,
}

impl ByteRange {
    pub(crate) const fn byte(offset: i64) -> Self {
        Self { start: offset, length: 1 }
    }

    /// All bytes from `start` on, however long the file is or becomes.
    pub(crate) const fn all_from(start: i64) -> Self {
        Self { start, length: 0 }
    }

    /// The offset after the last byte. It means nothing for a range without an end.
    pub(super) const fn end(self) -> i64 {
        self.start + self.length
    }
}

/// The whole file, whatever its length.
pub(crate) const ALL: ByteRange = ByteRange::all_from(0);

/// Byte 0 alone. A name is held while this byte is locked.
pub(super) const HELD: ByteRange = ByteRange::byte(0);

/// What a process locks to delete a file that nobody holds: all but byte 0. That keeps holders out
/// without making the name look held.
pub(super) const DELETION: ByteRange = ByteRange::all_from(1);

/// What holders of slots lock for reading. It includes [`HELD`].
pub(super) const SLOTS_HELD: ByteRange = ByteRange { start: 0, length: 1 << 61 };

/// The offset at which the bytes for slots, pools and fences begin.
const FAR: i64 = 1 << 62;

/// The byte that a process locks while it takes slots. Since only one process at a time takes any,
/// a slot that it finds free stays free.
pub(super) const TURN: ByteRange = ByteRange::byte(FAR);

/// Each daemon that holds a part of a pool write-locks one of these bytes. That keeps shared
/// holders out, whose lock does not reach the pool's places.
pub(super) const GUARDS: ByteRange = ByteRange { start: FAR + (1 << 19), length: 1 << 18 };

/// One byte for each number of slots that a name can have, from 0 to [`SLOTS_MAX`].
pub(super) const NUMBERS: ByteRange = ByteRange { start: FAR + (1 << 20), length: SLOTS_MAX as i64 + 1 };

/// The offset of slot 0. Each slot has one byte.
pub(super) const SLOTS: i64 = FAR + (1 << 21);

/// The byte that a process locks while it takes a fence, if others may hold the name as well.
pub(super) const FENCE: ByteRange = ByteRange::byte(FAR + (1 << 22));

/// What shared holders lock: everything before [`FENCE`].
pub(super) const SHARED: ByteRange = ByteRange { start: 0, length: FENCE.start };

/// Everything that [`SHARED`] leaves out.
pub(super) const BEYOND_SHARED: ByteRange = ByteRange::all_from(FENCE.start);

/// Returns the byte that holders read-lock to declare that the name has `total` slots, so that
/// other daemons can detect a disagreement.
pub(super) const fn number(total: u16) -> ByteRange {
    ByteRange::byte(NUMBERS.start + total as i64)
}

pub(super) const fn slots(first: u16, count: u16) -> ByteRange {
    debug_assert!(count > 0, "a length of 0 would cover all later slots too");
    ByteRange { start: SLOTS + first as i64, length: count as i64 }
}

/// Returns the bytes of a span of places. A *place* is the engine's number for anything that has a
/// byte of its own: a slot of a name, or a slot or member of a pool.
pub(super) const fn places(span: &std::ops::Range<u32>) -> ByteRange {
    let start = SLOTS + span.start as i64;
    let length = (span.end - span.start) as i64;
    ByteRange { start, length }
}

/// A region of the lock file that lies at a lower offset on CephFS.
struct MovedRegion {
    usual_start: i64,
    ceph_start: i64,
}

/// The regions that are moved, the highest first. Their order and the distances within each of them
/// stay the same.
///
/// The metadata servers of CephFS lose the end of a range beyond 2^31 when the same owner locks it
/// again (measured), so all ranges have to stay below that offset there.
const MOVED_REGIONS: [MovedRegion; 2] =
    [MovedRegion { usual_start: FAR, ceph_start: 1 << 30 }, MovedRegion { usual_start: 1 << 61, ceph_start: 1 << 29 }];

/// Translates a range to the one that stands for it on CephFS.
pub(super) fn lowered(range: ByteRange) -> ByteRange {
    let ceph_start = ceph_offset(range.start);
    // A range without an end (length 0) and a single byte keep their length.
    if range.length < 2 {
        return ByteRange { start: ceph_start, length: range.length };
    }
    // A longer range may end in another region than it starts in.
    let ceph_end = ceph_offset(range.end());
    ByteRange { start: ceph_start, length: ceph_end - ceph_start }
}

/// The inverse of [`lowered`], for a lock that the kernel has reported on CephFS.
pub(super) fn raised(found: flock) -> flock {
    // On CephFS, the kernel reports a lock without an end as one that ends before it starts.
    let length = found.l_len.max(0);
    let l_start = usual_offset(found.l_start);
    // A range without an end (length 0) and a single byte keep their length.
    if length < 2 {
        return flock { l_start, l_len: length, ..found };
    }
    let end = usual_offset(found.l_start + length);
    flock { l_start, l_len: end - l_start, ..found }
}

fn ceph_offset(offset: i64) -> i64 {
    for region in &MOVED_REGIONS {
        if offset >= region.usual_start {
            return offset - region.usual_start + region.ceph_start;
        }
    }
    offset
}

fn usual_offset(offset: i64) -> i64 {
    for region in &MOVED_REGIONS {
        if offset >= region.ceph_start {
            return offset - region.ceph_start + region.usual_start;
        }
    }
    offset
}
