//! Which fence follows which, and when a daemon may count fences in memory (decision 38).
//!
//! A fence is a fencing token: a number that only increases for its name. The name's lock file
//! holds a number that is never below a fence granted from that file. The *mark*, one number for
//! the whole lock directory, is never below any granted fence, so that fences also increase after a
//! lock file has been deleted.

#[cfg(test)]
mod model;

use crate::fault::Cause;
use crate::limits::{BLOCK_FENCES_MAX, FENCES_AHEAD, FENCES_BEFORE_BLOCKS, MARK_MAX};

/// Returns the next fence, and the least value that the directory's mark must have before that
/// fence is granted. `last` is the number in the name's lock file, if it has one, and `mark` is the
/// current mark, which is never below any fence that was granted. A fence must only increase for
/// its name. The mark ensures that even after the lock file has been deleted.
///
/// # Errors
/// If the numbers cannot be trusted: the lock file's is above the mark, or the mark is near the
/// highest number, which no daemon reaches by counting.
pub fn following(last: Option<u64>, mark: u64) -> Result<(u64, u64), Cause> {
    if last.is_some_and(|last| last > mark) {
        return Err(Cause::FenceAboveMark);
    }
    // This also keeps the additions below from overflowing.
    if mark > MARK_MAX {
        return Err(Cause::MarkAtEnd);
    }
    let Some(last) = last else {
        // An earlier file of this name may have granted any fence up to the mark.
        return Ok((mark + 1, mark + 1));
    };
    // A mark that has to be raised goes further than needed, which saves the next fences a write.
    let needed_mark = if last < mark { mark } else { last + FENCES_AHEAD };
    Ok((last + 1, needed_mark))
}

/// Fences that a daemon is about to reserve. It may grant them once the mark, and then the lock
/// file, have their numbers on the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Reservation {
    /// The lowest fence.
    pub first: u64,
    /// The highest fence, which goes into the lock file.
    pub end: u64,
    /// The least value that the mark must have.
    pub mark: u64,
}

impl Reservation {
    /// Computes a reservation of the next `count` fences, so that one write to the disk serves many
    /// grants. `last` is the number in the lock file, and `mark` is the lock directory's upper
    /// bound of all granted fences. It has fewer fences at the end of the numbers, but at least
    /// one.
    ///
    /// # Errors
    /// Those of [`following`].
    pub fn after(last: Option<u64>, mark: u64, count: u64) -> Result<Self, Cause> {
        let (first, mark_for_first) = following(last, mark)?;
        let wanted_end = (first - 1).saturating_add(count);
        let end = wanted_end.min(MARK_MAX).max(first);
        // The mark has to cover every fence of the reservation, not only the first.
        let mark = if end > mark_for_first { end + FENCES_AHEAD } else { mark_for_first };
        Ok(Self { first, end, mark })
    }
}

/// Fences that a daemon has reserved in a lock file. The file has the highest of them, so whoever
/// else takes a fence takes a higher one, and writes it there. The file never has the same number
/// twice: as long as it has this one, nobody else has taken a fence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Block {
    /// The first of the fences that this daemon has taken in a row, possibly from an earlier block.
    streak_start: u64,
    /// The last fence that it has taken.
    taken: u64,
    /// The highest fence of the block, which this daemon has written into the lock file.
    end: u64,
}

impl Block {
    /// Returns how many fences to reserve with one write when the lock file has the number `last`.
    /// A large block saves writes, but its rest is skipped once another daemon takes a fence. So
    /// after a few single fences, it is as many as this daemon has taken in a row up to its
    /// `previous` block, which never skips more numbers than were used.
    #[must_use]
    pub fn count_after(previous: Option<Self>, last: Option<u64>) -> u64 {
        let streak = match previous {
            Some(block) if block.is_current(last) => block.taken - block.streak_start + 1,
            _ => 0,
        };
        if streak < FENCES_BEFORE_BLOCKS { 1 } else { streak.min(BLOCK_FENCES_MAX) }
    }

    /// Creates the block from which this daemon grants fences without further writes, once
    /// `reservation` has replaced the number `last` on the disk. Its first fence counts as taken.
    /// It continues the `previous` block's *streak* of fences in a row, which sizes the next block,
    /// unless another process has taken a fence since.
    #[must_use]
    pub fn new(reservation: Reservation, previous: Option<Self>, last: Option<u64>) -> Self {
        let streak_start = match previous {
            Some(block) if block.is_current(last) => block.streak_start,
            _ => reservation.first,
        };
        Self { streak_start, taken: reservation.first, end: reservation.end }
    }

    /// Returns whether any of the fences that this daemon has reserved in advance is left. If none
    /// is, the next fence needs a write to the disk.
    #[must_use]
    pub fn has_more(&self) -> bool {
        self.taken < self.end
    }

    /// Takes the next fence, if one is left and nobody else has taken any. The caller has locked
    /// the lock file, and has then read `last` in it. This needs no write: the file already has the
    /// highest fence of this reserved block.
    pub fn take(&mut self, last: Option<u64>) -> Option<u64> {
        if !self.has_more() {
            return None;
        }
        // Another process has taken a higher fence, so the rest of this block would go backwards.
        if !self.is_current(last) {
            return None;
        }
        self.taken += 1;
        Some(self.taken)
    }

    /// Returns whether the number `last` in the lock file is still the one that this block wrote,
    /// which shows that no other process has taken a fence since.
    fn is_current(&self, last: Option<u64>) -> bool {
        last == Some(self.end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whatever the numbers, a reservation begins with the next fence, and its mark covers it.
    #[test]
    fn the_mark_covers_a_reservation() {
        let numbers = || (0..10).chain(u64::MAX - 10..=u64::MAX);
        for mark in numbers() {
            for last in numbers().map(Some).chain([None]) {
                for count in [1, 2, 7, u64::MAX] {
                    let reservation = Reservation::after(last, mark, count);
                    assert_eq!(reservation.map(|it| it.first), following(last, mark).map(|(fence, _)| fence));
                    let Ok(it) = reservation else { continue };
                    assert!(it.first <= it.end && it.end - it.first < count, "{it:?} of {count}");
                    assert!(it.mark >= it.end && it.mark >= mark, "{it:?} under {mark}");
                    assert!(count > 1 || following(last, mark) == Ok((it.end, it.mark)), "{it:?}");
                }
            }
        }
    }

    /// Whatever the numbers, the fence is above the last one and not above the mark that it needs,
    /// or there is none.
    #[test]
    fn the_next_fence_never_wraps() {
        let edges = |number: u64| (0..=2 * FENCES_AHEAD).map(move |distance| number.saturating_sub(distance));
        let marks: Vec<u64> = edges(u64::MAX).chain(edges(1 << 63)).chain(edges(2 * FENCES_AHEAD)).collect();
        for mark in &marks {
            for last in marks.iter().map(|last| Some(*last)).chain([None]) {
                match following(last, *mark) {
                    Ok((fence, needed)) => {
                        assert!(fence > last.unwrap_or(*mark), "{last:?} {mark}");
                        assert!(needed >= fence && needed >= *mark && last.is_none_or(|last| last <= *mark));
                    }
                    Err(Cause::FenceAboveMark) => assert!(last > Some(*mark)),
                    Err(cause) => assert!(cause == Cause::MarkAtEnd && *mark > MARK_MAX, "{last:?} {mark} {cause:?}"),
                }
            }
        }
    }
}
