//! [`NameList`]: the names that a daemon has in use, and their file `.distrilock/held-ID`. The file
//! consists of whole pages of keys, 8 bytes each and little-endian. Others read it only after the
//! daemon's death.

use std::collections::HashSet;
use std::fs::File;
use std::io::{self, Read};
use std::ops::Range;
use std::os::unix::fs::FileExt;

use super::table::{Buckets, Key, ROWS};
use crate::daemon::storage::daemon_dir::HELD_PREFIX;

const PAGE_KEYS: usize = 512;

/// What stands where no key is. Zeros are a page that was lost.
const GAP: [u8; 8] = [0xff; 8];

/// A longer file counts as damaged: this is room for four million names.
const BYTES_MAX: u64 = 32 << 20;

/// The name of the file of the daemon with this ID.
pub(super) fn file_name(id: u64) -> String {
    format!("{HELD_PREFIX}{id:016x}")
}

/// The keys in a dead daemon's file; `None` if it is not whole.
pub(super) fn read(file: File) -> Option<HashSet<Key>> {
    let mut bytes = Vec::new();
    file.take(BYTES_MAX + 1).read_to_end(&mut bytes).ok()?;
    let (keys, rest) = bytes.as_chunks();
    let is_whole =
        rest.is_empty() && !keys.is_empty() && keys.len().is_multiple_of(PAGE_KEYS) && !keys.contains(&[0; 8]);
    is_whole.then(|| keys.iter().filter(|key| **key != GAP).map(|key| Key(u64::from_le_bytes(*key))).collect())
}

/// The content that this daemon's file should have.
#[derive(Debug, Default)]
pub(super) struct NameList {
    keys: Vec<[u8; 8]>,
    gaps: Vec<usize>,
    /// The positions that have changed since the last write.
    dirty: Range<usize>,
    /// How many names each bucket has.
    counts: Vec<[u32; 8]>,
}

impl NameList {
    /// Adds a key, and returns its position.
    pub(super) fn add(&mut self, key: Key) -> usize {
        self.make_room();
        let position = self.gaps.pop().expect("room has been made");
        self.keys[position] = key.0.to_le_bytes();
        self.touch(position..position + 1);
        *self.count_of(key) += 1;
        position
    }

    pub(super) fn remove(&mut self, position: usize) {
        let key = Key(u64::from_le_bytes(std::mem::replace(&mut self.keys[position], GAP)));
        self.gaps.push(position);
        self.touch(position..position + 1);
        *self.count_of(key) -= 1;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.gaps.len() == self.keys.len()
    }

    /// The buckets that have names.
    pub(super) fn buckets(&self) -> Buckets {
        let byte = |counts: &[u32; 8]| (0..8).map(|bit| u8::from(counts[bit] > 0) << bit).sum();
        std::array::from_fn(|row| self.counts.get(row).map_or(0, byte))
    }

    /// Writes what has changed.
    pub(super) fn write(&mut self, file: &File) -> io::Result<()> {
        let dirty = std::mem::take(&mut self.dirty);
        file.write_all_at(self.keys[dirty.clone()].as_flattened(), dirty.start as u64 * 8)
    }

    /// Writes everything, and at least a page.
    pub(super) fn write_all(&mut self, file: &File) -> io::Result<()> {
        self.make_room();
        self.dirty = 0..self.keys.len();
        self.write(file)
    }

    fn make_room(&mut self) {
        if self.gaps.is_empty() {
            let page = self.keys.len()..self.keys.len() + PAGE_KEYS;
            self.keys.resize(page.end, GAP);
            self.counts.resize(ROWS, [0; 8]);
            self.gaps.extend(page.clone().rev());
            self.touch(page);
        }
    }

    fn touch(&mut self, changed: Range<usize>) {
        let Range { start, end } = if self.dirty.is_empty() { changed.clone() } else { self.dirty.clone() };
        self.dirty = start.min(changed.start)..end.max(changed.end);
    }

    fn count_of(&mut self, key: Key) -> &mut u32 {
        let (row, bit) = key.bucket();
        &mut self.counts[row][bit.trailing_zeros() as usize]
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::StdRng;
    use rand::seq::SliceRandom;

    use super::*;

    /// Names come and go in random order, over several pages. After each write, the file and the
    /// buckets show exactly those that are left.
    #[test]
    fn the_file_follows_the_list() {
        let (file, mut random) = (tempfile::NamedTempFile::new().unwrap(), StdRng::seed_from_u64(1));
        let (mut list, mut listed) = (NameList::default(), Vec::new());
        let mut keys = (1..).map(|number: u64| Key(number.wrapping_mul(0x9e37_79b9_7f4a_7c15)));
        for (added, removed) in [(1, 1), (512, 3), (4, 0), (900, 1), (1, 1400), (7, 20)] {
            listed.extend(keys.by_ref().take(added).map(|key| (key, list.add(key))));
            listed.shuffle(&mut random);
            listed.drain(..removed).for_each(|(_, position)| list.remove(position));
            list.write(file.as_file()).unwrap();
            assert_eq!(read(file.reopen().unwrap()), Some(listed.iter().map(|(key, _)| *key).collect()));
            let mut buckets = [0; ROWS];
            listed.iter().map(|(key, _)| key.bucket()).for_each(|(row, bit)| buckets[row] |= bit);
            assert_eq!((list.buckets(), list.is_empty()), (buckets, listed.is_empty()));
        }
    }
}
