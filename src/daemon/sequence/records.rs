//! What the lock directory remembers of the newest requests that were granted (decision 37).
//!
//! - A [`Sequence`] is the highest number of a name, in `.distrilock/sequences/NAME.seq`. It is on
//!   disk before its grant is answered.
//! - An [`Arrival`] is when a request without a number came that replaces older ones. It matters
//!   only to requests that were waiting then, so all names share one table of a fixed size,
//!   `.distrilock/arrivals`, in which new entries push out old ones.
//!
//! Holders can share a name, so a writer locks the record. A reader does not: a daemon that stalls
//! while it only reads must not keep others from granting.

use std::io;
use std::ops::RangeInclusive;
use std::os::unix::fs::FileExt;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::base::patience::stretched_ms;
use crate::daemon::storage::daemon_dir::framed_text::{content_of, json_of, json_text};
use crate::daemon::storage::daemon_dir::name_file::{NameFile, NameFileKind};
use crate::daemon::storage::daemon_dir::{self, ARRIVALS, SharedFile, if_exists, poll, reread, sync_directory};
use crate::daemon::storage::lock_directory::Files;
use crate::limits::{ARRIVAL_PAGES, ARRIVALS_PER_PAGE, RECORD_WAIT_MS_MAX, STAMPS_MAX};
use distrilock_engine::Mode;
use distrilock_engine::fault::{Cause, Fault, Operation};
use distrilock_protocol::name::LockName;

const SEQUENCE_HEAD: &str = "distrilock sequence 1 ";
const ARRIVALS_HEAD: &str = "distrilock arrivals 1 ";

/// A record is written whole, within one sector of the disk.
const SEQUENCE_BYTES: usize = 512;
const PAGE_BYTES: usize = 4096;

/// Where the bytes begin that writers lock: beyond the content, and below 2^31 for CephFS.
const WRITERS: i64 = 1 << 24;

/// How often a record is read before it counts as damaged, since it may be being written.
const READINGS_MAX: u32 = 3;

/// The pause between two tries of a writer's lock.
const PAUSE_MS: RangeInclusive<u64> = 2..=2;

/// Only a file that has not been written for a year is asked whether it has expired.
const SEQUENCES: NameFileKind = NameFileKind {
    folder: daemon_dir::SEQUENCES,
    suffix: ".seq",
    bytes_max: SEQUENCE_BYTES,
    is_expired: |bytes, _| parse(bytes).is_some(),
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
    /// Stands for its lock and its identity.
    pub(crate) key: u64,
    /// When it came, on the clock that the daemons have in common.
    pub(crate) time_ms: i64,
    pub(crate) by: String,
}

/// Why a record cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RecordError {
    #[error("{0}: {remedy}", remedy = .0.remedy())]
    System(Fault),
    #[error(
        "{0} is damaged, so the highest sequence number is unknown: make sure that no newer run has been, then reset \
         it (distrilock sequence --reset)"
    )]
    Damaged(Box<str>),
    #[error("another daemon has been writing {0} for too long: look at the daemons of this lock directory")]
    Busy(Box<str>),
    #[error("cannot create {0}: {STAMPS_MAX} names have a sequence number; delete the files of those that are unused")]
    Full(Box<str>),
}

fn text_of(path: &Path) -> Box<str> {
    path.to_string_lossy().into()
}

fn failed(operation: Operation, path: &Path) -> impl Fn(io::Error) -> RecordError {
    move |error| RecordError::System(Fault::io(operation, text_of(path), &error))
}

/// `None` if it is damaged. A new file, and one that was reset, has no number.
fn parse(bytes: &[u8]) -> Option<Option<Sequence>> {
    if bytes.len() <= SEQUENCE_BYTES && bytes.iter().all(|byte| *byte == 0) {
        return Some(None);
    }
    json_of(SEQUENCE_HEAD, bytes).map(Some)
}

/// Locks one of a file's records until the file is closed. Returns false if that takes too long.
fn lock_to_write(file: &SharedFile, record: u64) -> io::Result<bool> {
    poll(stretched_ms(RECORD_WAIT_MS_MAX), &PAUSE_MS, || {
        file.lock_range(Mode::Exclusive, (WRITERS + record.cast_signed(), 1))
    })
}

/// The record of a name's sequence number, locked for writing.
pub(crate) struct SequenceFile<'a> {
    files: &'a Files,
    named: NameFile<'a>,
    file: SharedFile,
    bytes: Vec<u8>,
}

impl SequenceFile<'_> {
    /// What it says.
    pub(crate) fn recorded(&self) -> Result<Option<Sequence>, RecordError> {
        parse(&self.bytes).ok_or_else(|| RecordError::Damaged(text_of(&self.named.path())))
    }

    /// Makes it say this, or nothing, and waits for the disk. It is never deleted: on a network
    /// file system that could take effect after another host has written to it (decision 8).
    pub(crate) fn write(&self, sequence: Option<&Sequence>) -> Result<(), RecordError> {
        let mut text = sequence.map(|sequence| json_text(SEQUENCE_HEAD, sequence)).unwrap_or_default();
        text.resize(SEQUENCE_BYTES, 0);
        let write = || {
            self.file.write_all_at(&text, 0)?;
            if self.bytes.len() > SEQUENCE_BYTES {
                self.file.set_len(SEQUENCE_BYTES as u64)?;
            }
            self.file.sync_data()?;
            // The names of a new file and of its directories have to last as well.
            let needs_sync = self.bytes.is_empty() && !self.files.dir.is_remote;
            self.named.path().ancestors().skip(1).take(3).filter(|_| needs_sync).try_for_each(sync_directory)
        };
        write().map_err(failed(Operation::Write, &self.named.path()))
    }
}

impl Files {
    /// The highest sequence number of a name.
    pub(crate) fn sequence(&self, name: &LockName) -> Result<Option<Sequence>, RecordError> {
        let named = NameFile::of(self, &SEQUENCES, name);
        let read = reread(READINGS_MAX, |_| Ok(parse(&named.read()?.unwrap_or_default())));
        let path = named.path();
        read.map_err(failed(Operation::Read, &path))?.ok_or_else(|| RecordError::Damaged(text_of(&path)))
    }

    /// Opens that record to change it, and creates it if there is none.
    pub(crate) fn lock_sequence(&self, name: &LockName) -> Result<SequenceFile<'_>, RecordError> {
        let named = NameFile::of(self, &SEQUENCES, name);
        let path = named.path();
        let file = named.open_or_create().map_err(|cause| match cause {
            Cause::System { errno, .. } => RecordError::System(Fault::system(Operation::Create, text_of(&path), errno)),
            _ => RecordError::Full(text_of(&path)),
        })?;
        if !lock_to_write(&file, 0).map_err(failed(Operation::Lock, &path))? {
            return Err(RecordError::Busy(text_of(&path)));
        }
        let bytes = SEQUENCES.read(&file).map_err(failed(Operation::Read, &path))?;
        Ok(SequenceFile { files: self, named, file, bytes })
    }

    /// The newest granted request of a key, if it is remembered.
    pub(crate) fn arrival(&self, key: u64) -> Result<Option<Arrival>, RecordError> {
        let page = if_exists(self.dir.open(ARRIVALS).and_then(|file| read_page(&file, key)));
        let page = page.map_err(failed(Operation::Read, &self.dir.path.join(ARRIVALS)))?;
        Ok(page.into_iter().flatten().find(|arrival| arrival.key == key))
    }

    /// Records a granted request, unless what is recorded for its key `is_newer`.
    pub(crate) fn record_arrival(&self, own: Arrival, is_newer: impl Fn(&Arrival) -> bool) -> Result<(), RecordError> {
        let record = || {
            let (file, _) = self.dir.open_or_create(ARRIVALS)?;
            // A writer that stalls may be about another name, so this one goes on without the lock.
            let key = own.key;
            lock_to_write(&file, key % ARRIVAL_PAGES)?;
            let mut page = read_page(&file, key)?;
            if page.iter().any(|other| other.key == key && is_newer(other)) {
                return Ok(());
            }
            page.retain(|other| other.key != key);
            page.insert(0, own);
            page.truncate(ARRIVALS_PER_PAGE);
            while json_text(ARRIVALS_HEAD, &page).len() > PAGE_BYTES {
                page.pop();
            }
            file.write_all_at(&json_text(ARRIVALS_HEAD, &page), offset_of(key))?;
            // Nothing that waits on this host outlives its power.
            if self.network().is_some() { file.sync_data() } else { Ok(()) }
        };
        record().map_err(failed(Operation::Write, &self.dir.path.join(ARRIVALS)))
    }
}

fn offset_of(key: u64) -> u64 {
    key % ARRIVAL_PAGES * PAGE_BYTES as u64
}

/// The entries on the page of a key, the last one first. A damaged page has none.
fn read_page(file: &SharedFile, key: u64) -> io::Result<Vec<Arrival>> {
    let read = |_| {
        let bytes = file.read_record(offset_of(key), PAGE_BYTES)?;
        Ok(match content_of(ARRIVALS_HEAD, &bytes) {
            Some(content) => Some(serde_json::from_slice(content).unwrap_or_default()),
            None => matches!(bytes[..], [] | [0, ..]).then(Vec::new),
        })
    };
    reread(READINGS_MAX, read).map(Option::unwrap_or_default)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// The daemons of all releases take turns at writing a number by the same byte.
    #[test]
    fn a_writer_locks_the_agreed_byte() {
        let directory = tempfile::tempdir().unwrap();
        let files = Files::new(directory.path().to_owned());
        let _writer = files.lock_sequence(&LockName::parse(b"n").unwrap()).unwrap();
        let other = SharedFile(fs::File::open(directory.path().join(".distrilock/sequences/n.seq")).unwrap());
        assert!(other.is_locked((1 << 24, 1)).unwrap());
    }

    /// Later releases have to read this text. Whatever is left of it when it is cut or changed is
    /// never taken for a lower number, and a reset repairs it.
    #[test]
    fn a_damaged_number_is_unknown() {
        let directory = tempfile::tempdir().unwrap();
        let (files, name) = (Files::new(directory.path().to_owned()), LockName::parse(b"n").unwrap());
        let sequence = Sequence { sequence: 42, by: "ci".into() };
        assert_eq!(files.sequence(&name).unwrap(), None);
        files.lock_sequence(&name).unwrap().write(Some(&sequence)).unwrap();
        assert_eq!(files.sequence(&name).unwrap(), Some(sequence));
        let path = directory.path().join(".distrilock/sequences/n.seq");
        let text = fs::read_to_string(&path).unwrap().trim_end_matches('\0').to_owned();
        assert!(
            text.starts_with("distrilock sequence 1 0000000025 ") && text.ends_with(r#"{"sequence":42,"by":"ci"}"#)
        );
        assert!((1..text.len()).all(|length| parse(&text.as_bytes()[..length]).is_none()));
        for damaged in [text.replace(":42", ":12"), "x".repeat(5000)] {
            fs::write(&path, damaged).unwrap();
            assert!(matches!(files.sequence(&name), Err(RecordError::Damaged(_))));
            files.lock_sequence(&name).unwrap().write(None).unwrap();
            assert_eq!(files.sequence(&name).unwrap(), None);
        }
    }

    /// A full page forgets the key that was granted longest ago, and an older arrival never takes
    /// the place of a newer one.
    #[test]
    fn the_table_of_arrivals() {
        let directory = tempfile::tempdir().unwrap();
        let files = Files::new(directory.path().to_owned());
        let record = |key, time_ms| {
            files
                .record_arrival(Arrival { key, time_ms, by: "x".repeat(96) }, |other| other.time_ms > time_ms)
                .unwrap();
        };
        let time = |key| files.arrival(key).unwrap().map(|arrival| arrival.time_ms);
        assert_eq!(time(7), None);
        let keys: Vec<u64> = (0..=ARRIVALS_PER_PAGE as u64).map(|n| u64::MAX - n * ARRIVAL_PAGES).collect();
        keys.iter().chain(&[7]).for_each(|key| record(*key, 50));
        record(7, 40);
        assert_eq!([keys[0], keys[1], 7].map(time), [None, Some(50), Some(50)]);
    }
}
