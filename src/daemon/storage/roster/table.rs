//! [`Table`]: the file `.distrilock/roster`. Each daemon has an index in it, and writes only the
//! bytes of that index, so nobody waits for anybody.
//!
//! | bytes | content |
//! |---|---|
//! | 16 for each index | its [`Record`], or zeros |
//! | then 128 rows, with a byte for each index | a bit for each [`Key::bucket`] of which that daemon has a name in use |
//!
//! Two bytes of each record are locked: the first by whoever may write it, and the second by its
//! daemon alone, as a **liveness lock**. These are process-associated locks (fcntl_locking(2)),
//! which the keeper shares with the table of descriptors. Linux drops such locks while it closes a
//! dying process's descriptors (`filp_close` in fs/open.c), and the OFD locks of lock files only
//! afterwards (`__fput` in fs/file_table.c). Closing any descriptor of the file drops them too, so
//! a process must never open it twice.

use std::io;
use std::os::unix::fs::FileExt;

use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;

use crate::base::checksum::fnv1a_64;
use crate::daemon::storage::daemon_dir::SharedFile;
use crate::daemon::storage::ofd_lock;
use crate::limits::{CRASH_DELAY_MS_MAX, CRASH_DELAY_UNKNOWN_MS, ROSTER_DAEMONS_MAX as DAEMONS};
use distrilock_engine::Mode;
use distrilock_protocol::name::LockName;

const RECORD_BYTES: usize = 16;
const RECORDS_BYTES: usize = DAEMONS * RECORD_BYTES;
pub(super) const ROWS: usize = 128;
pub(super) const BYTES: u64 = offset(ROWS, 0);

/// A daemon's byte of each row.
pub(super) type Buckets = [u8; ROWS];

/// What stands for a name: a hash that is neither all zeros nor all ones.
/// Names with the same one share their delays.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(in crate::daemon::storage) struct Key(pub(in crate::daemon::storage) u64);

impl Key {
    pub(in crate::daemon::storage) fn of(name: &LockName) -> Self {
        Self(fnv1a_64(name.as_str().as_bytes()).clamp(1, u64::MAX - 1))
    }

    /// The row of its bucket, and the bit in a daemon's byte.
    pub(super) fn bucket(self) -> (usize, u8) {
        let bytes = self.0.to_le_bytes();
        (usize::from(bytes[0] ^ bytes[4]) % ROWS, 1 << (bytes[5] % 8))
    }
}

/// What the table says of a daemon.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Record {
    /// A random number, after which its list of names is called; 0 if the index is vacant.
    pub(super) id: u64,
    /// How long its holders may work on once it is dead. Others then count this down. It is 0 if
    /// the daemon has left.
    pub(super) delay_ms: u64,
    /// On a file server, this keeps changing while the daemon has names in use. Otherwise it is 0.
    pub(super) heartbeat: u16,
    /// Its list could not be written, so its buckets stand for its names.
    pub(super) lacks_list: bool,
    /// It reaches the directory over a network.
    pub(super) is_remote: bool,
}

impl Record {
    /// Decodes the fields in their order, little-endian. A damaged record counts as a long delay.
    fn decode(bytes: &[u8; RECORD_BYTES]) -> Self {
        let [id @ .., d0, d1, d2, d3, h0, h1, lacks_list, is_remote] = *bytes;
        let (id, delay_ms) = (u64::from_le_bytes(id), u32::from_le_bytes([d0, d1, d2, d3]).into());
        if lacks_list > 1 || is_remote > 1 || delay_ms > CRASH_DELAY_MS_MAX || (id == 0 && delay_ms > 0) {
            return Self { id: id.max(1), delay_ms: CRASH_DELAY_UNKNOWN_MS, lacks_list: true, ..Self::default() };
        }
        let heartbeat = u16::from_le_bytes([h0, h1]);
        Self { id, delay_ms, heartbeat, lacks_list: lacks_list == 1, is_remote: is_remote == 1 }
    }

    fn encode(self) -> Vec<u8> {
        let delay = self.delay_ms.min(CRASH_DELAY_MS_MAX).to_le_bytes();
        let flags = [self.lacks_list.into(), self.is_remote.into()];
        [&self.id.to_le_bytes()[..], &delay[..4], &self.heartbeat.to_le_bytes(), &flags].concat()
    }

    /// Whether the daemon runs, or its holders may.
    pub(super) fn is_active(self) -> bool {
        self.delay_ms > 0
    }
}

/// The open file.
#[derive(Debug)]
pub(super) struct Table(pub(super) SharedFile);

impl Table {
    /// Gives the file its size, and its blocks where possible: the disk may be full later.
    pub(super) fn allocate(&self) -> io::Result<()> {
        if self.0.metadata()?.len() >= BYTES {
            return Ok(());
        }
        match fallocate(&*self.0, FallocateFlags::empty(), 0, BYTES) {
            Err(errno @ (Errno::NOSPC | Errno::DQUOT)) => Err(errno.into()),
            Err(_) => self.0.set_len(BYTES),
            Ok(()) => Ok(()),
        }
    }

    /// The records that are not vacant, with their indexes.
    pub(super) fn records(&self) -> io::Result<Vec<(usize, Record)>> {
        let mut records = [[0; RECORD_BYTES]; DAEMONS];
        self.0.fill(records.as_flattened_mut(), 0)?;
        let used = records.iter().enumerate().filter(|(_, bytes)| **bytes != [0; RECORD_BYTES]);
        Ok(used.map(|(index, bytes)| (index, Record::decode(bytes))).collect())
    }

    pub(super) fn record(&self, index: usize) -> io::Result<Record> {
        let mut bytes = [0; RECORD_BYTES];
        self.0.fill(&mut bytes, record_offset(index))?;
        Ok(Record::decode(&bytes))
    }

    pub(super) fn write_record(&self, index: usize, record: Record) -> io::Result<()> {
        self.0.write_all_at(&record.encode(), record_offset(index))
    }

    /// The daemons but `own` that have a name of this key's bucket in use.
    pub(super) fn users(&self, key: Key, own: usize) -> io::Result<Vec<usize>> {
        let ((row, bit), mut bytes) = (key.bucket(), [0; DAEMONS]);
        self.0.fill(&mut bytes, offset(row, 0))?;
        bytes.get_mut(own).into_iter().for_each(|byte| *byte = 0);
        // The usual case, which the compiler vectorizes.
        if bytes.iter().fold(0, |all, byte| all | byte) & bit == 0 {
            return Ok(Vec::new());
        }
        Ok((0..DAEMONS).filter(|index| bytes[*index] & bit != 0).collect())
    }

    pub(super) fn buckets(&self, index: usize) -> io::Result<Buckets> {
        let mut rows = vec![0; ROWS * DAEMONS];
        self.0.fill(&mut rows, offset(0, 0))?;
        Ok(std::array::from_fn(|row| rows[row * DAEMONS + index]))
    }

    /// Writes the bytes that differ from those `written`, and keeps that up to date.
    pub(super) fn write_buckets(&self, index: usize, written: &mut Buckets, wanted: &Buckets) -> io::Result<()> {
        while written != wanted
            && let Some(row) = (0..ROWS).find(|row| written[*row] != wanted[*row])
        {
            self.0.write_all_at(&[wanted[row]], offset(row, index))?;
            written[row] = wanted[row];
        }
        Ok(())
    }

    /// Takes the right to write an index. Returns false if another process has it.
    pub(super) fn lock_record(&self, index: usize) -> io::Result<bool> {
        self.set(Some(Mode::Exclusive), index, 1)
    }

    /// Takes the liveness lock of an index, besides the right to write it.
    pub(super) fn lock_as_alive(&self, index: usize) -> io::Result<bool> {
        self.set(Some(Mode::Exclusive), index, 2)
    }

    pub(super) fn unlock(&self, index: usize) -> io::Result<()> {
        self.set(None, index, 2).map(drop)
    }

    fn set(&self, mode: Option<Mode>, index: usize, length: i64) -> io::Result<bool> {
        Ok(ofd_lock::set_for_process(&*self.0, mode, (record_offset(index).cast_signed(), length))?)
    }

    pub(super) fn is_alive(&self, index: usize) -> io::Result<bool> {
        Ok(ofd_lock::in_the_way(&*self.0, Mode::Shared, (record_offset(index).cast_signed() + 1, 1))?.is_some())
    }
}

fn record_offset(index: usize) -> u64 {
    (index * RECORD_BYTES) as u64
}

const fn offset(row: usize, index: usize) -> u64 {
    (RECORDS_BYTES + row * DAEMONS + index) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Daemons of all releases read these bytes.
    #[test]
    fn the_format_stays() {
        let record = Record { id: 0x0201, delay_ms: 27_000, heartbeat: 3, lacks_list: false, is_remote: true };
        let bytes = [1, 2, 0, 0, 0, 0, 0, 0, 0x78, 0x69, 0, 0, 3, 0, 0, 1];
        assert_eq!((record.encode(), Record::decode(&bytes)), (bytes.to_vec(), record));
        let key = Key::of(&LockName::parse(b"foobar").unwrap());
        assert_eq!((key.0, key.bucket(), offset(25, 3)), (0x8594_4171_f739_67e8, (25, 2), 20_995));
    }

    /// Whatever byte of a record is damaged, its delay is bounded and can be counted down.
    #[test]
    fn damaged_records_can_be_written_back() {
        for (fill, place) in [0, 1, b'x'].into_iter().flat_map(|fill| (0..RECORD_BYTES).map(move |it| (fill, it))) {
            for byte in 0..=u8::MAX {
                let record = Record::decode(&std::array::from_fn(|at| if at == place { byte } else { fill }));
                assert!(record.delay_ms <= CRASH_DELAY_MS_MAX && (record.id > 0 || !record.is_active()));
                assert_eq!(Record::decode(&record.encode().try_into().unwrap()), record);
            }
        }
    }
}
