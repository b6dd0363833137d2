//! [`Table`]: the file `.distrilock/roster`. Each daemon has an index in it, and writes only the
//! bytes of that index, so nobody waits for anybody.
//!
//! | bytes | content |
//! |---|---|
//! | 16 for each index | its [`Record`], or zeros |
//! | then 128 rows, with a byte for each index | a bit for each [`Bucket`] |
//!
//! A daemon sets the bit of each bucket in which it has a name in use.
//!
//! Two bytes of each record are locked: the first by whoever may write it, and the second by its
//! daemon alone, as a **liveness lock**. These are process-associated locks (fcntl_locking(2)),
//! which the keeper shares with the table of descriptors. Linux drops such locks while it closes a
//! dying process's descriptors (`filp_close` in fs/open.c), and the OFD locks of lock files only
//! afterwards (`__fput` in fs/file_table.c). Closing any descriptor of the file drops them too, so
//! a process must never open it twice.
//!
//! # Where that order can fail
//!
//! On NFS, Linux sends the unlocks in that order. But some versions, such as 6.12, do not let a
//! dying process await each reply (`nfs4_proc_unlck` in fs/nfs/nfs4proc.c, `rpc_wait_bit_killable`
//! in net/sunrpc/sched.c), so the server can handle them in another order. An overlap needs another
//! host to lock the file and to test the liveness lock, two round trips, before the first unlock is
//! handled. The scenario `crash` of the NFS lab tries to provoke that, and has not succeeded.
//! Closing the gap would take a second test after a pause, in each grant that follows another
//! daemon's.
//!
//! ceph-fuse could free a lock before the daemon looks dead when its threads overtake each other,
//! or beyond 16,000 open files.

use std::io;
use std::os::unix::fs::FileExt;

use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;

use crate::base::checksum::fnv1a_64;
use crate::daemon::storage::daemon_dir::SharedFile;
use crate::daemon::storage::ofd_lock;
use crate::daemon::storage::ranges::ByteRange;
use crate::limits::{CRASH_DELAY_MS_MAX, CRASH_DELAY_UNKNOWN_MS, ROSTER_DAEMONS_MAX as DAEMONS};
use distrilock_engine::Mode;
use distrilock_engine::time::Millis;
use distrilock_protocol::name::LockName;

const RECORD_BYTES: usize = 16;
const RECORDS_BYTES: usize = DAEMONS * RECORD_BYTES;
pub(super) const ROWS: usize = 128;

/// The size of the file.
pub(super) const BYTES: u64 = row_offset(ROWS, 0);

/// The length of a lock on a record's first byte: the right to write the index.
const WRITE_LOCK_BYTES: i64 = 1;

/// The length of a lock that also covers the second byte, the liveness lock.
const BOTH_LOCKS_BYTES: i64 = 2;

/// A daemon's byte of each row.
pub(super) type Buckets = [u8; ROWS];

/// The hash that stands for a name in the roster. Names with the same key share their delays.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(in crate::daemon::storage) struct Key(pub(in crate::daemon::storage) u64);

/// A class of keys, for which each daemon has one bit in the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Bucket {
    pub(super) row: usize,
    /// Its bit in a daemon's byte of that row.
    pub(super) mask: u8,
}

impl Key {
    /// A key is never all zeros or all ones, which mean a lost page and a gap in a list of names.
    pub(in crate::daemon::storage) fn from_name(name: &LockName) -> Self {
        Self(fnv1a_64(name.as_str().as_bytes()).clamp(1, u64::MAX - 1))
    }

    /// This choice of bytes is part of the file's format.
    pub(super) fn bucket(self) -> Bucket {
        let bytes = self.0.to_le_bytes();
        Bucket { row: usize::from(bytes[0] ^ bytes[4]) % ROWS, mask: 1 << (bytes[5] % 8) }
    }
}

/// What the table says of a daemon.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Record {
    /// A random number, after which its list of names is called; 0 if the index is vacant.
    pub(super) id: u64,
    /// The duration for which its holders may work on once it is dead. Other daemons then count
    /// this down. It is 0 if the daemon has left.
    pub(super) delay: Millis,
    /// On a file server, this keeps changing while the daemon has names in use. Otherwise it is 0.
    pub(super) heartbeat: u16,
    /// Its list could not be written, so its buckets stand for its names.
    pub(super) lacks_list: bool,
    /// It reaches the directory over a network.
    pub(super) is_remote: bool,
}

impl Record {
    /// Returns the record of a daemon that has ended with no holder left, so that nobody waits for
    /// it. It keeps the ID until another daemon has cleared the bits of its names.
    pub(super) fn left(id: u64) -> Self {
        Self { id, ..Self::default() }
    }

    /// A damaged record may be that of a daemon whose clients still work. So it counts as one for
    /// which others wait a default time, and whose list of names they do not trust.
    fn decode(bytes: &[u8; RECORD_BYTES]) -> Self {
        let [id @ .., d0, d1, d2, d3, h0, h1, lacks_list, is_remote] = *bytes;
        let id = u64::from_le_bytes(id);
        let delay_ms = u64::from(u32::from_le_bytes([d0, d1, d2, d3]));
        let heartbeat = u16::from_le_bytes([h0, h1]);

        let has_invalid_flag = lacks_list > 1 || is_remote > 1;
        let is_vacant_with_delay = id == 0 && delay_ms > 0;
        if has_invalid_flag || is_vacant_with_delay || delay_ms > CRASH_DELAY_MS_MAX {
            return Self { id: id.max(1), delay: Millis(CRASH_DELAY_UNKNOWN_MS), lacks_list: true, ..Self::default() };
        }
        Self { id, delay: Millis(delay_ms), heartbeat, lacks_list: lacks_list == 1, is_remote: is_remote == 1 }
    }

    /// The fields stand in their order, little-endian. The delay is capped, and takes four bytes.
    fn encode(self) -> Vec<u8> {
        let delay = self.delay.0.min(CRASH_DELAY_MS_MAX).to_le_bytes();
        let mut bytes = Vec::with_capacity(RECORD_BYTES);
        bytes.extend_from_slice(&self.id.to_le_bytes());
        bytes.extend_from_slice(&delay[..4]);
        bytes.extend_from_slice(&self.heartbeat.to_le_bytes());
        bytes.push(u8::from(self.lacks_list));
        bytes.push(u8::from(self.is_remote));
        bytes
    }

    /// Returns whether the daemon runs, or has died and its holders may still work. Otherwise
    /// another daemon may take the index.
    pub(super) fn is_active(self) -> bool {
        self.delay > Millis::ZERO
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct IndexedRecord {
    pub(super) index: usize,
    pub(super) record: Record,
}

#[derive(Debug)]
pub(super) struct Table(pub(super) SharedFile);

impl Table {
    /// Gives the file its full size, and its blocks where possible, so that daemons can still write
    /// if the disk fills up later.
    pub(super) fn allocate(&self) -> io::Result<()> {
        if self.0.metadata()?.len() >= BYTES {
            return Ok(());
        }
        match fallocate(&*self.0, FallocateFlags::empty(), 0, BYTES) {
            Ok(()) => Ok(()),
            Err(errno @ (Errno::NOSPC | Errno::DQUOT)) => Err(errno.into()),
            // Not every file system supports fallocate(2).
            Err(_) => self.0.set_len(BYTES),
        }
    }

    /// Reads all records in the order of their indexes, and leaves out those that are all zeros.
    pub(super) fn entries(&self) -> io::Result<Vec<IndexedRecord>> {
        let mut records = [[0; RECORD_BYTES]; DAEMONS];
        self.0.fill(records.as_flattened_mut(), 0)?;
        let mut entries = Vec::new();
        for (index, bytes) in records.iter().enumerate() {
            if *bytes != [0; RECORD_BYTES] {
                entries.push(IndexedRecord { index, record: Record::decode(bytes) });
            }
        }
        Ok(entries)
    }

    /// The record of a vacant index is the default.
    pub(super) fn record(&self, index: usize) -> io::Result<Record> {
        let mut bytes = [0; RECORD_BYTES];
        self.0.fill(&mut bytes, record_offset(index))?;
        Ok(Record::decode(&bytes))
    }

    /// The caller must have [locked](Self::lock_record) the record.
    pub(super) fn write_record(&self, index: usize, record: Record) -> io::Result<()> {
        self.0.write_all_at(&record.encode(), record_offset(index))
    }

    /// Returns the indexes of the other daemons that have the bit of `key`'s bucket set. All of
    /// them are in one row, so this takes one read.
    pub(super) fn other_users(&self, key: Key, own_index: Option<usize>) -> io::Result<Vec<usize>> {
        let bucket = key.bucket();
        let mut row = [0; DAEMONS];
        self.0.fill(&mut row, row_offset(bucket.row, 0))?;
        if let Some(own_index) = own_index
            && let Some(own_byte) = row.get_mut(own_index)
        {
            *own_byte = 0;
        }
        // Usually there are none. The compiler vectorizes this test.
        let bits_of_all = row.iter().fold(0, |bits, byte| bits | byte);
        if bits_of_all & bucket.mask == 0 {
            return Ok(Vec::new());
        }
        Ok((0..DAEMONS).filter(|index| row[*index] & bucket.mask != 0).collect())
    }

    pub(super) fn buckets(&self, index: usize) -> io::Result<Buckets> {
        let mut rows = vec![0; ROWS * DAEMONS];
        self.0.fill(&mut rows, row_offset(0, 0))?;
        Ok(std::array::from_fn(|row| rows[row * DAEMONS + index]))
    }

    /// The bytes between a daemon's own belong to other daemons, so each byte that differs takes a
    /// write of its own. `written` follows each write, so it matches the file even after an error.
    pub(super) fn write_buckets(&self, index: usize, written: &mut Buckets, wanted: &Buckets) -> io::Result<()> {
        // Comparing the whole arrays first is the fast way to find that nothing is left.
        while written != wanted
            && let Some(row) = (0..ROWS).find(|row| written[*row] != wanted[*row])
        {
            self.0.write_all_at(&[wanted[row]], row_offset(row, index))?;
            written[row] = wanted[row];
        }
        Ok(())
    }

    /// Takes the right to write a record, which does not make its daemon look alive. Returns false
    /// if another process has it.
    pub(super) fn lock_record(&self, index: usize) -> io::Result<bool> {
        self.set_lock(Some(Mode::Exclusive), index, WRITE_LOCK_BYTES)
    }

    /// Takes the liveness lock too. Returns false if another process has either lock.
    pub(super) fn lock_as_alive(&self, index: usize) -> io::Result<bool> {
        self.set_lock(Some(Mode::Exclusive), index, BOTH_LOCKS_BYTES)
    }

    /// Gives up both locks.
    pub(super) fn unlock(&self, index: usize) -> io::Result<()> {
        self.set_lock(None, index, BOTH_LOCKS_BYTES)?;
        Ok(())
    }

    fn set_lock(&self, mode: Option<Mode>, index: usize, length: i64) -> io::Result<bool> {
        let start = record_offset(index).cast_signed();
        Ok(ofd_lock::set_for_process(&*self.0, mode, ByteRange { start, length })?)
    }

    /// Tests the liveness lock. After a crash, the keeper holds it for as long as it keeps the
    /// daemon's lock files locked. If it is gone, a free lock file does not prove that the daemon's
    /// clients have stopped working.
    pub(super) fn is_alive(&self, index: usize) -> io::Result<bool> {
        let liveness_byte = record_offset(index).cast_signed() + WRITE_LOCK_BYTES;
        let lock = ofd_lock::in_the_way(&*self.0, Mode::Shared, ByteRange::byte(liveness_byte))?;
        Ok(lock.is_some())
    }
}

fn record_offset(index: usize) -> u64 {
    (index * RECORD_BYTES) as u64
}

const fn row_offset(row: usize, index: usize) -> u64 {
    (RECORDS_BYTES + row * DAEMONS + index) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Daemons of all releases read these bytes.
    #[test]
    fn the_format_stays() {
        let record = Record { id: 0x0201, delay: Millis(27_000), heartbeat: 3, lacks_list: false, is_remote: true };
        let bytes = [1, 2, 0, 0, 0, 0, 0, 0, 0x78, 0x69, 0, 0, 3, 0, 0, 1];
        assert_eq!((record.encode(), Record::decode(&bytes)), (bytes.to_vec(), record));
        let key = Key::from_name(&LockName::parse(b"foobar").unwrap());
        assert_eq!(
            (key.0, key.bucket(), row_offset(25, 3)),
            (0x8594_4171_f739_67e8, Bucket { row: 25, mask: 2 }, 20_995)
        );
    }

    /// Whatever byte of a record is damaged, its delay is bounded and can be counted down.
    #[test]
    fn damaged_records_can_be_written_back() {
        for (fill, place) in [0, 1, b'x'].into_iter().flat_map(|fill| (0..RECORD_BYTES).map(move |it| (fill, it))) {
            for byte in 0..=u8::MAX {
                let record = Record::decode(&std::array::from_fn(|at| if at == place { byte } else { fill }));
                assert!(record.delay <= Millis(CRASH_DELAY_MS_MAX) && (record.id > 0 || !record.is_active()));
                assert_eq!(Record::decode(&record.encode().try_into().unwrap()), record);
            }
        }
    }
}
