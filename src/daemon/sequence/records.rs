//! What the lock directory remembers of the newest requests that were granted (decision 37).
//!
//! - A [`Sequence`] is the highest number of a name, in `.distrilock/sequences/NAME.seq`. It is on
//!   disk before its grant is answered.
//! - An [`Arrival`] is when a request without a number came that replaces older ones. It matters
//!   only to requests that were waiting then, so all names share one table of a fixed size,
//!   `.distrilock/arrivals`, in which new entries push out old ones. A lost entry refuses nobody.
//!   An older request is then ended only if its daemon learns of the newer one through the queue.
//!
//! Holders can share a name, so a writer locks the record. A reader does not: a daemon that stalls
//! while it only reads must not keep others from granting.

use std::io;
use std::ops::RangeInclusive;
use std::os::unix::fs::FileExt;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::base::timeout_scale::stretched_ms;
use crate::daemon::storage::daemon_dir::framed_text::{content_of, json_of, json_text};
use crate::daemon::storage::daemon_dir::name_file::{NameFile, NameFileKind};
use crate::daemon::storage::daemon_dir::retention::Relevance;
use crate::daemon::storage::daemon_dir::{self, ARRIVALS, DaemonDir, SharedFile, if_exists, poll, reread};
use crate::daemon::storage::lock_directory::LockDirectory;
use crate::daemon::storage::ranges::ByteRange;
use crate::limits::{ARRIVAL_PAGES, RECORD_WAIT_MS_MAX, STAMPS_MAX};
use distrilock_engine::Mode;
use distrilock_engine::fault::{Cause, Fault, Operation, RECORDS_FULL_REMEDY};
use distrilock_engine::time::Millis;
use distrilock_protocol::name::LockName;

/// What a sequence number's file, and a page of the table of arrivals, begin with (`framed_text`).
const SEQUENCE_HEAD: &str = "distrilock sequence 1 ";
const ARRIVALS_HEAD: &str = "distrilock arrivals 1 ";

/// A record is written whole, within one sector of the disk. Its text always fits, since `by` has
/// at most `NEWER_BY_BYTES_MAX` bytes and no control characters.
const SEQUENCE_BYTES: usize = 512;
const PAGE_BYTES: usize = 4096;

/// The first of the bytes that writers lock, one for each record. It lies beyond the content, and
/// below 2^31 for CephFS.
const WRITERS: i64 = 1 << 24;

/// How often a record is read before it counts as damaged, since it may be being written.
const READINGS_MAX: u32 = 3;

const PAUSES: RangeInclusive<Millis> = Millis(2)..=Millis(2);

pub(crate) const SEQUENCES: NameFileKind = NameFileKind {
    folder: daemon_dir::SEQUENCES,
    suffix: ".seq",
    bytes_max: SEQUENCE_BYTES,
    relevance: |bytes| match parse(bytes) {
        Parsed::NoNumber => Relevance::Nothing,
        Parsed::Number(_) => Relevance::Number,
        Parsed::Damaged => Relevance::Unknown,
    },
};

/// The highest number with which a name has been granted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Sequence {
    pub(crate) sequence: u64,
    /// Whose request that was.
    pub(crate) by: String,
}

/// The newest granted request of a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Arrival {
    /// Identifies the pair of the request's lock and identity.
    pub(crate) key: u64,
    /// When it came, on the clock that the daemons have in common.
    pub(crate) time_ms: i64,
    pub(crate) by: String,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum RecordError {
    #[error("{0}: {remedy}", remedy = .0.remedy())]
    System(Fault),
    #[error(
        "{0} is damaged, so the highest sequence number is unknown: make sure that no newer run has been, then reset \
         it (distrilock sequence --reset NAME)"
    )]
    Damaged(Box<str>),
    #[error("another daemon has been writing {0} for too long: look at the daemons of this lock directory")]
    Busy(Box<str>),
    #[error("cannot create {0}: {STAMPS_MAX} names have a sequence number; {remedy}", remedy = RECORDS_FULL_REMEDY)]
    Full(Box<str>),
}

fn text_of(path: &Path) -> Box<str> {
    path.to_string_lossy().into()
}

fn failed(operation: Operation, path: &Path) -> impl Fn(io::Error) -> RecordError {
    move |error| RecordError::System(Fault::io(operation, text_of(path), &error))
}

/// The content of a sequence number's file.
#[derive(Debug, PartialEq, Eq)]
enum Parsed {
    /// The file is new, or was reset.
    NoNumber,
    Number(Sequence),
    /// The file is torn or damaged, so the number is unknown.
    Damaged,
}

fn parse(bytes: &[u8]) -> Parsed {
    let is_blank = bytes.len() <= SEQUENCE_BYTES && bytes.iter().all(|byte| *byte == 0);
    if is_blank {
        return Parsed::NoNumber;
    }
    match json_of(SEQUENCE_HEAD, bytes) {
        Some(sequence) => Parsed::Number(sequence),
        None => Parsed::Damaged,
    }
}

impl Parsed {
    /// Returns the recorded number, if any. Damage is an error that names the file: it must never
    /// pass for "no number", which would admit every request.
    fn into_number(self, named: &NameFile<'_>) -> Result<Option<Sequence>, RecordError> {
        match self {
            Self::NoNumber => Ok(None),
            Self::Number(sequence) => Ok(Some(sequence)),
            Self::Damaged => Err(RecordError::Damaged(text_of(&named.path()))),
        }
    }
}

/// Locks the record with this index against other writers, until the file is closed. Returns false
/// if another writer keeps it for too long.
fn lock_to_write(file: &SharedFile, record: u64) -> io::Result<bool> {
    let byte = ByteRange::byte(WRITERS + record.cast_signed());
    poll(Millis(stretched_ms(RECORD_WAIT_MS_MAX)), &PAUSES, || file.lock_range(Mode::Exclusive, byte))
}

/// The record of a name's sequence number, locked for writing.
pub(crate) struct SequenceFile<'a> {
    named: NameFile<'a>,
    file: SharedFile,
    /// The file's content when it was locked.
    bytes: Vec<u8>,
}

impl<'a> SequenceFile<'a> {
    /// Opens or creates the record of a name, locks it against other writers, and reads it. The
    /// lock lasts until the result is dropped.
    pub(crate) fn lock(lock_dir: &'a LockDirectory, name: &LockName) -> Result<Self, RecordError> {
        let named = NameFile::new(lock_dir, &SEQUENCES, name);
        let path = named.path();
        let file = match named.open_or_create(&[&SEQUENCES]) {
            Ok(file) => file,
            Err(Cause::System { errno, .. }) => {
                return Err(RecordError::System(Fault::system(Operation::Create, text_of(&path), errno)));
            }
            // Its only other failure is the limit on the number of files.
            Err(_) => return Err(RecordError::Full(text_of(&path))),
        };
        let is_locked = lock_to_write(&file, 0).map_err(failed(Operation::Lock, &path))?;
        if !is_locked {
            return Err(RecordError::Busy(text_of(&path)));
        }
        // The record is read only under the lock, so that it cannot change before it is written.
        let bytes = SEQUENCES.read(&file).map_err(failed(Operation::Read, &path))?;
        Ok(Self { named, file, bytes })
    }

    /// Returns the number that the record had when it was locked.
    pub(crate) fn recorded(&self) -> Result<Option<Sequence>, RecordError> {
        parse(&self.bytes).into_number(&self.named)
    }

    /// Stores a number durably, or clears the record if `sequence` is `None`. The file stays,
    /// since only an exclusive holder of the name may delete it.
    pub(crate) fn write(&self, sequence: Option<&Sequence>) -> Result<(), RecordError> {
        let mut text = match sequence {
            Some(sequence) => json_text(SEQUENCE_HEAD, sequence),
            None => Vec::new(),
        };
        text.resize(SEQUENCE_BYTES, 0);
        self.write_durably(&text).map_err(failed(Operation::Write, &self.named.path()))
    }

    fn write_durably(&self, text: &[u8]) -> io::Result<()> {
        debug_assert_eq!(text.len(), SEQUENCE_BYTES, "a record is written whole");
        // The name comes first, so that whoever finds a record in the file can rely on it.
        if self.bytes.is_empty() {
            self.named.sync_name()?;
        }
        self.file.write_all_at(text, 0)?;
        // A damaged file may be longer than a record.
        if self.bytes.len() > SEQUENCE_BYTES {
            self.file.set_len(SEQUENCE_BYTES as u64)?;
        }
        self.file.sync_data()
    }
}

/// Reads the highest sequence number of a name. It takes no lock, so a record that looks damaged
/// may just be being written, and is read a few times before that is reported.
pub(crate) fn read_sequence(lock_dir: &LockDirectory, name: &LockName) -> Result<Option<Sequence>, RecordError> {
    let named = NameFile::new(lock_dir, &SEQUENCES, name);
    let read = reread(READINGS_MAX, |_| {
        let bytes = named.read()?.unwrap_or_default();
        match parse(&bytes) {
            Parsed::Damaged => Ok(None),
            whole => Ok(Some(whole)),
        }
    });
    let whole = read.map_err(failed(Operation::Read, &named.path()))?;
    whole.unwrap_or(Parsed::Damaged).into_number(&named)
}

/// Reads the newest granted request of a key from the table of arrivals, without a lock. Returns
/// `None` if the table does not remember one.
pub(crate) fn read_arrival(dir: &DaemonDir, key: u64) -> Result<Option<Arrival>, RecordError> {
    let read = dir.open(ARRIVALS).and_then(|file| read_page(&file, key));
    let Some(page) = if_exists(read).map_err(failed(Operation::Read, &dir.path.join(ARRIVALS)))? else {
        return Ok(None);
    };
    Ok(page.into_iter().find(|arrival| arrival.key == key))
}

/// Records a granted request in the table of arrivals, unless `is_newer` is true of the entry that
/// its key already has.
pub(crate) fn record_arrival(
    lock_dir: &LockDirectory,
    own: Arrival,
    is_newer: impl Fn(&Arrival) -> bool,
) -> Result<(), RecordError> {
    update_page(lock_dir, own, is_newer).map_err(failed(Operation::Write, &lock_dir.dir.path.join(ARRIVALS)))
}

/// Puts `own` first on the page of its key, unless the key's entry `is_newer`. If the page is full,
/// the entries that were recorded longest ago are dropped.
fn update_page(lock_dir: &LockDirectory, own: Arrival, is_newer: impl Fn(&Arrival) -> bool) -> io::Result<()> {
    let file = lock_dir.dir.open_or_create(ARRIVALS)?.file;
    let key = own.key;
    // Many names share a page, so a writer that stalls with its lock may be busy with another name.
    // It must not hold up this one, which goes on without the lock after a timeout. The
    // later of the two writes can then undo the other's entry.
    let _is_locked = lock_to_write(&file, key % ARRIVAL_PAGES)?;
    let mut page = read_page(&file, key)?;
    if page.iter().any(|other| other.key == key && is_newer(other)) {
        return Ok(());
    }
    page.retain(|other| other.key != key);
    page.insert(0, own);
    while json_text(ARRIVALS_HEAD, &page).len() > PAGE_BYTES {
        page.pop();
    }
    file.write_all_at(&json_text(ARRIVALS_HEAD, &page), offset_of(key))?;
    // A local table needs no sync: only waiting requests need it, and a power loss ends those.
    if lock_dir.network().is_some() {
        file.sync_data()?;
    }
    Ok(())
}

fn offset_of(key: u64) -> u64 {
    key % ARRIVAL_PAGES * PAGE_BYTES as u64
}

/// Reads the entries on the page of a key, the most recently recorded first. A torn page is read
/// again a few times; one that stays damaged counts as empty.
fn read_page(file: &SharedFile, key: u64) -> io::Result<Vec<Arrival>> {
    let page = reread(READINGS_MAX, |_| read_page_once(file, key))?;
    Ok(page.unwrap_or_default())
}

/// Reads the page of a key once. Returns `None` if it is torn, and so worth reading again.
fn read_page_once(file: &SharedFile, key: u64) -> io::Result<Option<Vec<Arrival>>> {
    let bytes = file.read_record(offset_of(key), PAGE_BYTES)?;
    if let Some(json) = content_of(ARRIVALS_HEAD, &bytes) {
        // The page is whole, so reading it again would not help if it does not parse.
        return Ok(Some(serde_json::from_slice(json).unwrap_or_default()));
    }
    // A page that was never written lies beyond the end of the file, or in a hole.
    let is_unwritten = matches!(bytes.first(), None | Some(0));
    if is_unwritten { Ok(Some(Vec::new())) } else { Ok(None) }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// The daemons of all releases take turns at writing a number by the same byte.
    #[test]
    fn a_writer_locks_the_agreed_byte() {
        let directory = tempfile::tempdir().unwrap();
        let lock_dir = LockDirectory::new(directory.path().to_owned());
        let _writer = SequenceFile::lock(&lock_dir, &LockName::parse(b"n").unwrap()).unwrap();
        let other = SharedFile(fs::File::open(directory.path().join(".distrilock/sequences/n.seq")).unwrap());
        assert!(other.is_locked(ByteRange::byte(1 << 24)).unwrap());
    }

    /// Later releases have to read this text. Whatever is left of it when it is cut or changed is
    /// never taken for a lower number, and a reset repairs it.
    #[test]
    fn a_damaged_number_is_unknown() {
        let directory = tempfile::tempdir().unwrap();
        let (lock_dir, name) = (LockDirectory::new(directory.path().to_owned()), LockName::parse(b"n").unwrap());
        let sequence = Sequence { sequence: 42, by: "ci".into() };
        assert_eq!(read_sequence(&lock_dir, &name).unwrap(), None);
        SequenceFile::lock(&lock_dir, &name).unwrap().write(Some(&sequence)).unwrap();
        assert_eq!(read_sequence(&lock_dir, &name).unwrap(), Some(sequence));
        let path = directory.path().join(".distrilock/sequences/n.seq");
        let text = fs::read_to_string(&path).unwrap().trim_end_matches('\0').to_owned();
        assert!(
            text.starts_with("distrilock sequence 1 0000000025 ") && text.ends_with(r#"{"sequence":42,"by":"ci"}"#)
        );
        assert!((1..text.len()).all(|length| parse(&text.as_bytes()[..length]) == Parsed::Damaged));
        for damaged in [text.replace(":42", ":12"), "x".repeat(5000)] {
            fs::write(&path, damaged).unwrap();
            assert!(matches!(read_sequence(&lock_dir, &name), Err(RecordError::Damaged(_))));
            SequenceFile::lock(&lock_dir, &name).unwrap().write(None).unwrap();
            assert_eq!(read_sequence(&lock_dir, &name).unwrap(), None);
        }
    }

    /// A page forgets a key only when it is full, and then the one that was granted longest ago. An
    /// older arrival never takes the place of a newer one.
    #[test]
    fn the_table_keeps_the_newest_arrivals() {
        let directory = tempfile::tempdir().unwrap();
        let lock_dir = LockDirectory::new(directory.path().to_owned());
        let record = |key, time_ms| {
            record_arrival(&lock_dir, Arrival { key, time_ms, by: "x".repeat(40) }, |other| other.time_ms > time_ms)
                .unwrap();
        };
        let time = |key| read_arrival(&lock_dir.dir, key).unwrap().map(|arrival| arrival.time_ms);
        assert_eq!(time(7), None);
        let keys: Vec<u64> = (0..50).map(|n| u64::MAX - n * ARRIVAL_PAGES).collect();
        keys[..40].iter().chain(&[7]).for_each(|key| record(*key, 50));
        record(7, 40);
        assert_eq!([keys[0], 7].map(time), [Some(50), Some(50)]);
        keys[40..].iter().for_each(|key| record(*key, 50));
        assert_eq!([keys[0], keys[10], keys[49]].map(time), [None, Some(50), Some(50)]);
    }
}
