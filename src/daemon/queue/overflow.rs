//! The overflow file of a page: all heads of a daemon whose page has no room for them, as a log of
//! changes. So a change costs the same beside any number of other names. The page says how long the
//! log is and has its checksum, and is written after it.
//!
//! It is a format. A record is three little-endian numbers of 64 bits, those of a [`WrittenHead`].
//! The highest rank stands for a name that nobody waits for any more, and the greatest distance for
//! none.

use std::io;

use super::page::{LogEnd, WrittenHead};
use super::queue_file::{Log, PageFile};
use crate::base::checksum::{fnv1a, fnv1a_after};

const RECORD_BYTES: usize = 24;

/// A key, and its head if it has one.
pub(super) type Change = (u64, Option<WrittenHead>);

/// Writes changes after `end`, or as a new log. Returns the new end.
pub(super) fn write(
    file: &impl PageFile,
    page: usize,
    end: Option<LogEnd>,
    changes: impl Iterator<Item = Change>,
) -> io::Result<LogEnd> {
    let mut bytes = Vec::new();
    for (key, head) in changes {
        let WrittenHead(_, rank, behind) = head.unwrap_or(WrittenHead(key, i64::MAX, None));
        for number in [key, rank.cast_unsigned(), behind.unwrap_or(u64::MAX)] {
            bytes.extend_from_slice(&number.to_le_bytes());
        }
    }
    append(file, Log::Heads(page), end, &bytes)
}

/// Writes bytes after `end`, or as a new log. Returns the new end.
pub(super) fn append(file: &impl PageFile, log: Log, end: Option<LogEnd>, bytes: &[u8]) -> io::Result<LogEnd> {
    let end = end.unwrap_or(LogEnd(0, fnv1a(b"")));
    file.write_log(log, end.0, bytes)?;
    let length = u32::try_from(end.0 as usize + bytes.len()).map_err(io::Error::other)?;
    Ok(LogEnd(length, fnv1a_after(end.1, bytes)))
}

/// The bytes from `start`, or from the beginning, to `end`. `None` if the log does not have them.
pub(super) fn read_bytes(file: &impl PageFile, log: Log, start: Option<LogEnd>, end: LogEnd) -> Option<Vec<u8>> {
    let start = start.unwrap_or(LogEnd(0, fnv1a(b"")));
    let mut bytes = vec![0; end.0.checked_sub(start.0)? as usize];
    file.read_log(log, start.0, &mut bytes).ok()?;
    (fnv1a_after(start.1, &bytes) == end.1).then_some(bytes)
}

/// Whether a log is worth continuing for this many heads: less than half of it is outdated.
pub(super) fn is_compact(end: LogEnd, heads: usize) -> bool {
    end.0 as usize <= 2 * heads * RECORD_BYTES
}

/// The changes from `start`, or from the beginning, to `end`. `None` if the file does not have
/// them.
pub(super) fn read(file: &impl PageFile, page: usize, start: Option<LogEnd>, end: LogEnd) -> Option<Vec<Change>> {
    let bytes = read_bytes(file, Log::Heads(page), start, end)?;
    let change = |record: &[u8; RECORD_BYTES]| {
        let number = |place: usize| u64::from_le_bytes(record.as_chunks().0[place]);
        let head = WrittenHead(number(0), number(1).cast_signed(), Some(number(2)).filter(|it| *it != u64::MAX));
        (head.0, (head.1 != i64::MAX).then_some(head))
    };
    Some(bytes.as_chunks().0.iter().map(change).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::daemon::queue::queue_file::QueueFile;
    use crate::daemon::storage::LockDirectory;

    /// A log is read whole or from where the reader was, but not after it was begun anew.
    #[test]
    fn a_log_is_continued_and_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let files = LockDirectory::new(directory.path().into());
        let file = QueueFile::open(&files).unwrap();
        let changes = [(1, Some(WrittenHead(1, -2, Some(3)))), (4, Some(WrittenHead(4, 5, None))), (1, None)];
        let first = write(&file, 7, None, changes[..1].iter().copied()).unwrap();
        let path = directory.path().join(".distrilock/queue-local.7");
        assert_eq!(std::fs::read(&path).unwrap(), [1_i64, -2, 3].map(i64::to_le_bytes).concat());
        let second = write(&file, 7, Some(first), changes[1..].iter().copied()).unwrap();
        assert_eq!(read(&file, 7, None, second).unwrap(), changes);
        assert_eq!(read(&file, 7, Some(first), second).unwrap(), changes[1..]);
        let anew = write(&file, 7, None, changes.into_iter().rev()).unwrap();
        assert_eq!([read(&file, 7, None, second), read(&file, 7, Some(first), anew)], [None, None]);
        std::fs::remove_file(path).unwrap();
        write(&file, 7, Some(anew), changes.into_iter()).unwrap_err();
    }
}
