//! The system calls by which a daemon takes slots and gives them back (decision 10).
//!
//! A name with slots is a counting semaphore: each slot is one byte of the lock file, and all
//! holders must agree on the number of slots. Only the process that has locked the *turn* byte may
//! take slots, so other processes can only give slots back while it searches for free ones.

use std::ops::Range;

use nix::fcntl::OFlag;
use nix::libc::{F_RDLCK, flock};

use super::lock_directory::LockDirectory;
use super::lock_file::{LockedSlots, OpenFile};
use super::pool::Search;
use super::ranges::{ByteRange, NUMBERS, SLOTS_HELD, TURN, number, places, slots};
use distrilock_engine::steps::call::CallResult;
use distrilock_engine::{FileOp, Mode};
use distrilock_protocol::name::LockName;

impl LockDirectory {
    /// Returns the mode in which a name is held, as far as its lock file shows that without being
    /// locked. Returns `None` if nobody holds the name, or if that cannot be found out. The caller
    /// uses this to refuse a request early whose mode disagrees with the holders', such as one with
    /// another number of slots.
    pub(crate) fn mode_in_use(&self, name: &LockName) -> Option<Mode> {
        // On a network file system, a lock file must not be open while it is deleted. Only the
        // engine's steps see to that (`unlink_guard`), so only they may open one.
        if self.network().is_some() {
            return None;
        }
        let Ok(file) = OpenFile::open(self.c_path(name), OFlag::O_RDONLY, 0) else { return None };
        match file.mode_held_elsewhere() {
            CallResult::Uses(mode) => Some(mode),
            _ => None,
        }
    }

    /// Returns true if `op` would take slots of a counting semaphore on a network file system and
    /// find too few of them free, so that the caller can refuse it without carrying it out.
    ///
    /// This test costs the file server one call for each run of slots that others hold; a take
    /// costs six more. But it does not lock the turn, and can miss a slot that is freed meanwhile.
    /// It is therefore made only if `is_poll` says that the take is going to be repeated.
    pub(crate) fn lacks_slots(&self, op: FileOp, file: &OpenFile, is_poll: impl FnOnce() -> bool) -> bool {
        let FileOp::Take { of: total, take: wanted, joins, .. } = op else { return false };
        let Some(network) = self.network() else { return false };
        if network.is_in_doubt() {
            return false;
        }
        // The take cannot be skipped if it has more to do than to lock slots.
        let must_reopen = file.lost;
        let must_unlock = file.is_locked() && !joins;
        if must_reopen || must_unlock {
            return false;
        }
        if !is_poll() {
            return false;
        }
        match file.free_slots(total) {
            Ok(free) => free.len() < usize::from(wanted),
            // The take will meet the same failure, and report it.
            Err(_) => false,
        }
    }
}

impl OpenFile {
    pub(super) fn lock_turn(&mut self) -> CallResult {
        self.lock_range(Mode::Exclusive, TURN)
    }

    pub(super) fn unlock_turn(&mut self) -> CallResult {
        self.unlock_range(TURN)
    }

    /// Takes the read lock that all holders of slots share. It includes byte 0, so it shows that
    /// the name is held, and it keeps exclusive holders out.
    pub(super) fn lock_held(&mut self) -> CallResult {
        self.lock_range(Mode::Shared, SLOTS_HELD)
    }

    /// Declares that the name has `total` slots, by a read lock on the byte for that number. All
    /// holders must agree on it, or more jobs could run than one of them allows (I1). If another
    /// process has declared another number, or holds the name in another mode, this locks nothing
    /// and returns `Uses` with that process's mode.
    ///
    /// The caller has locked the turn. So nobody can declare a number between our test and our
    /// lock.
    pub(super) fn lock_number(&mut self, total: u16) -> CallResult {
        let own_number = number(total);
        let lower_numbers = ByteRange { start: NUMBERS.start, length: own_number.start - NUMBERS.start };
        let higher_numbers = ByteRange { start: own_number.end(), length: NUMBERS.end() - own_number.end() };
        for other_numbers in [lower_numbers, higher_numbers] {
            // An empty range must be skipped: to fcntl(2), a length of 0 means "to the end".
            if other_numbers.length <= 0 {
                continue;
            }
            match self.conflicting_lock(Mode::Exclusive, other_numbers) {
                Ok(None) => {}
                Ok(Some(found)) => return CallResult::Uses(mode_of(&found)),
                Err(failure) => return failure,
            }
        }

        let answer = self.lock_range(Mode::Shared, own_number);
        if answer != CallResult::Yes {
            return answer;
        }
        let mode = Mode::Slots(total);
        self.locked = Some(mode);
        if mode == Mode::POOL {
            // The bytes of a pool lie beyond a shared lock, so they do not keep shared holders out.
            return self.lock_guard();
        }
        CallResult::Yes
    }

    /// Returns `Uses` with the mode in which other processes hold the name, or `No` if none does. A
    /// single query is enough, because the kinds of holders lock [`NUMBERS`] in different ways.
    pub(super) fn mode_held_elsewhere(&self) -> CallResult {
        let found = match self.conflicting_lock(Mode::Exclusive, NUMBERS) {
            Ok(Some(found)) => found,
            Ok(None) => return CallResult::No,
            Err(failure) => return failure,
        };
        let mode = mode_of(&found);
        // An exclusive lock that leaves out byte 0 is that of a process which is deleting the file.
        // That process does not hold the name (decision 2).
        let is_deletion = mode == Mode::Exclusive && found.l_start > 0;
        if is_deletion { CallResult::No } else { CallResult::Uses(mode) }
    }

    /// Locks the lowest `wanted` free slots of a name that has `total`, one byte each, and returns
    /// them as `Slots`. Locks none and returns `No` if too few are free. The caller has locked the
    /// turn, so a slot that is found free stays free.
    ///
    /// If the name is a pool, `search` decides what to lock, and `wanted` is ignored.
    pub(super) fn lock_slots(&mut self, total: u16, wanted: u16, search: Option<&Search<'_>>) -> CallResult {
        if Mode::Slots(total) == Mode::POOL {
            return match search {
                Some(search) => self.lock_part_of_pool(search),
                None => CallResult::No,
            };
        }

        let mut chosen = match self.free_slots(total) {
            Ok(free) => free,
            Err(failure) => return failure,
        };
        if chosen.len() < usize::from(wanted) {
            return CallResult::No;
        }
        chosen.truncate(usize::from(wanted));

        for (locked_count, &slot) in chosen.iter().enumerate() {
            let answer = self.lock_range(Mode::Exclusive, slots(slot, 1));
            if answer != CallResult::Yes {
                // The call has failed, or another program has locked the slot without the turn. A
                // take gets all of its slots or none. If an unlock fails too, that slot stays
                // locked but is not granted.
                for &locked_slot in &chosen[..locked_count] {
                    self.unlock_range(slots(locked_slot, 1));
                }
                return answer;
            }
        }
        debug_assert!(
            chosen.iter().all(|slot| !self.slots.as_slice().contains(slot)),
            "I1: no slot goes to two sessions of this daemon"
        );
        self.slots = LockedSlots::new([self.slots.as_slice(), &chosen].concat());
        CallResult::Slots(chosen.into())
    }

    /// `first` may also be the place of a pool's member. The file keeps its other locks, on which
    /// other sessions of this daemon rely.
    pub(super) fn unlock_slots(&mut self, first: u32, count: u32) -> CallResult {
        let span = first..first + count;
        let answer = self.unlock_range(places(&span));
        if answer == CallResult::Yes {
            let before = self.slots.as_slice().iter().copied();
            let still_locked = before.filter(|slot| !span.contains(&u32::from(*slot))).collect();
            self.slots = LockedSlots::new(still_locked);
        }
        answer
    }

    /// The result is in ascending order.
    fn free_slots(&self, total: u16) -> Result<Vec<u16>, CallResult> {
        let mut free = Vec::new();
        self.find_slots_not_held_elsewhere(0, total, &mut free)?;
        // The kernel does not report our own locks, and would let us lock those slots again. That
        // would give one slot to two of our sessions (I1).
        free.retain(|slot| !self.slots.as_slice().contains(slot));
        Ok(free)
    }

    /// Appends them to `free` in ascending order. Querying whole ranges saves a call for each slot.
    /// The kernel reports only one conflicting lock for each query, so this recurses into the slots
    /// on both sides of that lock.
    fn find_slots_not_held_elsewhere(&self, from: u16, to: u16, free: &mut Vec<u16>) -> Result<(), CallResult> {
        debug_assert!(from <= to, "the bounds of a search lie within those of its caller");
        if from == to {
            return Ok(());
        }
        let Some(found) = self.conflicting_lock(Mode::Exclusive, slots(from, to - from))? else {
            free.extend(from..to);
            return Ok(());
        };

        let held = slots_covered(&found, from, to);
        assert!(!held.is_empty(), "each query leaves fewer slots to search");
        self.find_slots_not_held_elsewhere(from, held.start, free)?;
        self.find_slots_not_held_elsewhere(held.end, to, free)
    }
}

/// `from..to` must not be empty. The result is never empty, so that the search always ends.
fn slots_covered(found: &flock, from: u16, to: u16) -> Range<u16> {
    // A length of 0 means that the lock has no end.
    let found_end = if found.l_len == 0 { i64::MAX } else { found.l_start.saturating_add(found.l_len) };
    let covered = slot_at(found.l_start, from, to)..slot_at(found_end, from, to);
    if covered.is_empty() {
        // A conflicting lock that seems to lie outside the range was reported wrongly. We cannot
        // tell which slots it covers, so none of them counts as free.
        return from..to;
    }
    covered
}

/// The result is clamped, because a lock may reach beyond the slots being searched.
fn slot_at(offset: i64, from: u16, to: u16) -> u16 {
    let range = slots(from, to - from);
    let distance = offset.saturating_sub(range.start).clamp(0, range.length);
    from + u16::try_from(distance).expect("there are few slots")
}

/// Returns the mode of a process whose lock `found` overlaps [`NUMBERS`].
fn mode_of(found: &flock) -> Mode {
    if i32::from(found.l_type) != F_RDLCK {
        return Mode::Exclusive;
    }
    // A holder of slots read-locks only the byte for its number of slots. The read lock of a shared
    // holder begins before all of these bytes.
    match u16::try_from(found.l_start - NUMBERS.start) {
        Ok(total) => Mode::Slots(total),
        Err(_) => Mode::Shared,
    }
}

#[cfg(test)]
mod tests {
    use super::{flock, slots_covered};
    use crate::daemon::storage::ranges::{ALL, DELETION, SLOTS};
    use crate::daemon::storage::{LockDirectory, OpenFile, ofd_lock};
    use distrilock_engine::{FileOp, Mode, Outcome};
    use distrilock_protocol::name::LockName;

    /// A file system reports a conflict that lies outside the slots that were asked for, or ends
    /// before it starts. All of them count as held, so the search ends.
    #[test]
    fn a_lock_reported_outside_the_range_covers_all_of_it() {
        let covered = |first: i64, l_len| {
            slots_covered(&flock { l_type: 0, l_whence: 0, l_start: SLOTS + first, l_len, l_pid: 0 }, 2, 6)
        };
        assert_eq!([covered(3, 2), covered(0, 3), covered(5, 0)], [3..5, 2..3, 5..6]);
        for (first, length) in [(0, 2), (6, 1), (9, 0), (4, -3)] {
            assert_eq!(covered(first, length), 2..6, "{first} {length}");
        }
    }

    /// Processes take slots between and behind those of others, never one that is taken, and either
    /// all that they asked for or none. Slots that a process gives back, or loses by closing the
    /// file, are free for the next one.
    #[test]
    fn gaps_are_found() {
        let directory = tempfile::tempdir().unwrap();
        let lock_dir = LockDirectory::new(directory.path().into());
        let name = LockName::parse(b"n").unwrap();
        let take = |of, take| lock_dir.perform(&name, FileOp::Take { of, take, joins: false, fence: false }, None);
        let taken = |(file, outcome): (Option<OpenFile>, Outcome)| match outcome {
            Outcome::Taken { slots, .. } => (file.unwrap(), slots.to_vec()),
            outcome => panic!("{outcome:?}"),
        };
        let (a, slots) = taken(take(10, 3));
        assert_eq!(slots, [0, 1, 2]);
        let (b, slots) = taken(take(10, 3));
        assert_eq!(slots, [3, 4, 5]);
        let (a, outcome) = lock_dir.perform(&name, FileOp::Give { of: 10, first: 1, count: 1 }, Some(a));
        assert_eq!(outcome, Outcome::Given);
        let (_c, slots) = taken(take(10, 4));
        assert_eq!(slots, [1, 6, 7, 8]);
        assert_eq!(take(10, 2).1, Outcome::Refused);
        let joined = FileOp::Take { of: 10, take: 1, joins: true, fence: false };
        let (_a, slots) = taken(lock_dir.perform(&name, joined, a));
        assert_eq!(slots, [9]);
        assert_eq!(take(11, 1).1, Outcome::Disagrees(Mode::Slots(10)));
        assert_eq!(take(9, 1).1, Outcome::Disagrees(Mode::Slots(10)));
        drop(b);
        let (_d, slots) = taken(take(10, 3));
        assert_eq!(slots, [3, 4, 5]);
    }

    /// A process that deletes a lock file has an exclusive lock on it too, but holds no name.
    #[test]
    fn a_deletion_is_no_use_of_the_name() {
        let directory = tempfile::tempdir().unwrap();
        let lock_dir = LockDirectory::new(directory.path().into());
        let name = LockName::parse(b"n").unwrap();
        for (range, mode) in [(DELETION, None), (ALL, Some(Mode::Exclusive))] {
            let file = std::fs::File::create(directory.path().join("n.lck")).unwrap();
            assert!(ofd_lock::set(&file, Some(Mode::Exclusive), range).unwrap());
            assert_eq!(lock_dir.mode_in_use(&name), mode);
            // A child that another test has just forked would keep the lock of a closed file.
            assert!(ofd_lock::set(&file, None, range).unwrap());
        }
    }
}
