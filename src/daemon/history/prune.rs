//! The bound of the history. Every daemon that writes deletes the oldest segments, whoever has
//! written them, so that the bound holds however many daemons come and go.

use std::io;

use super::segment_file::{HistoryFolder, ListedSegment};
use crate::limits::{HISTORY_SEGMENT_BYTES_MIN, HISTORY_SEGMENTS_MAX};

/// How many bytes the history may take, and the parts of that.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bound(pub(super) u64);

impl Bound {
    /// A segment is closed once it has this much. The oldest part goes a segment at a time.
    pub(super) fn segment_bytes(self) -> u64 {
        (self.0 / 128).max(HISTORY_SEGMENT_BYTES_MIN)
    }

    /// What a daemon writes at once at most, of what has ended and of what goes on: a flood does
    /// not wipe out the history within seconds.
    pub(super) fn write_bytes(self) -> usize {
        usize::try_from(self.0 / 32).unwrap_or(usize::MAX)
    }

    /// How much a daemon writes before it looks at the directory again.
    pub(super) fn unchecked_bytes(self) -> u64 {
        self.0 / 1024
    }

    /// What is left after pruning: 128 daemons can write unchecked before the bound is reached.
    fn target_bytes(self) -> u64 {
        self.0 - self.0 / 8
    }

    /// The target size, given the `used` and `free` bytes. The history stops growing before it
    /// has more than is left, since fences and stamps need room on the same file system.
    fn target_bytes_beside(self, used: u64, free: Option<u64>) -> u64 {
        let room = |free: u64| (used.saturating_add(free) / 2).max(used.saturating_sub(self.unchecked_bytes()));
        self.target_bytes().min(free.map_or(u64::MAX, room))
    }
}

/// Deletes segments other than `own` until there is room for `needed` bytes. Sets `pruned_ms` to
/// the time up to which the history is incomplete from then on.
///
/// # Errors
/// If the directory cannot be read, or not enough can be deleted.
pub(super) fn prune(
    folder: &HistoryFolder,
    (bound, needed): (Bound, u64),
    own: Option<&str>,
    (now_ms, pruned_ms): (u64, &mut u64),
) -> io::Result<()> {
    // A file takes a block, however little it has.
    let size = |segment: &ListedSegment| segment.bytes.max(HISTORY_SEGMENT_BYTES_MIN);
    let mut listed = folder.list()?;
    let used = listed.iter().map(size).fold(0, u64::saturating_add);
    let (mut bytes, target) = (used.saturating_add(needed), bound.target_bytes_beside(used, folder.free_bytes()));
    let mut count = listed.len();
    // Those that are in use go last: they have what is held now.
    for takes_locked in [false, true] {
        listed.retain(|segment| {
            if bytes <= (if takes_locked { bound.target_bytes() } else { target }) && count < HISTORY_SEGMENTS_MAX
                || own == Some(&segment.name)
            {
                return true;
            }
            let is_locked = folder.open(&segment.name).is_ok_and(|open| open.is_locked);
            if is_locked && !takes_locked || !folder.remove(&segment.name) {
                return true;
            }
            (bytes, count) = (bytes.saturating_sub(size(segment)), count - 1);
            *pruned_ms = (*pruned_ms).max(if is_locked { now_ms } else { segment.written_ms.min(now_ms) });
            false
        });
    }
    if bytes > bound.0 || count > HISTORY_SEGMENTS_MAX {
        return Err(io::Error::other("it is full, and its old files cannot be deleted"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// On a small file system the history takes half of the room. One that others have filled costs
    /// it only as much as it writes.
    #[test]
    fn the_history_leaves_room() {
        let (bound, mib) = (Bound(64 << 20), 1 << 20);
        assert_eq!(bound.target_bytes_beside(mib, None), 56 * mib);
        assert_eq!(bound.target_bytes_beside(mib, Some(1000 * mib)), 56 * mib);
        assert_eq!(bound.target_bytes_beside(mib, Some(3 * mib)), 2 * mib);
        assert_eq!(bound.target_bytes_beside(40 * mib, Some(0)), 40 * mib - bound.unchecked_bytes());
    }
}
