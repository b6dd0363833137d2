//! [`QueueFile`]: the system calls on the queue's files in `.distrilock/`. What their bytes mean is
//! not known here.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};

use rustix::fs::OFlags;

use super::lock_directory::Files;
use super::ranges::Range;
use super::{daemon_dir, ofd_lock};
use crate::limits::QUEUE_PAGE_BYTES;
use distrilock_engine::Mode;

/// Where the bytes of the owners begin: beyond the content, and below 2^31 for CephFS (`ranges`).
const OWNERS: i64 = 1 << 24;

/// A file for what does not fit on a page, with the number of that page.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Log {
    /// See `overflow`.
    Heads(usize),
    /// See `news_log`.
    News(usize),
}

/// The calls that the queue makes. The simulation has files of its own.
pub(crate) trait PageFile {
    /// Whether all its daemons are on this host: they share a clock, and calls cost little.
    fn is_local(&self) -> bool;

    /// Reads from the first page on, and returns the number of bytes.
    fn read(&self, buffer: &mut [u8]) -> io::Result<usize>;

    /// Replaces a page.
    fn write(&self, page: usize, text: &[u8]) -> io::Result<()>;

    /// Locks or unlocks the byte of a page's owner. Returns false if another daemon has it.
    fn own(&self, page: usize, owns: bool) -> io::Result<bool>;

    /// Whether another daemon owns a page, and so is not known to have ended.
    fn is_owned(&self, page: usize) -> io::Result<bool>;

    /// Fills the buffer from a log.
    fn read_log(&self, log: Log, offset: u32, buffer: &mut [u8]) -> io::Result<()>;

    /// Continues a log, or replaces its content if the offset is 0.
    fn write_log(&self, log: Log, offset: u32, bytes: &[u8]) -> io::Result<()>;
}

/// The open file of the queues. It is never deleted.
#[derive(Debug)]
pub(crate) struct QueueFile<'a> {
    files: &'a Files,
    file: File,
    /// When it was opened: a lease that is broken later has taken the page away.
    epoch: u64,
}

impl PageFile for QueueFile<'_> {
    fn is_local(&self) -> bool {
        self.files.network().is_none()
    }

    fn read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        self.file.read_at(buffer, 0)
    }

    fn write(&self, page: usize, text: &[u8]) -> io::Result<()> {
        self.file.write_all_at(text, (page * QUEUE_PAGE_BYTES) as u64)
    }

    fn own(&self, page: usize, owns: bool) -> io::Result<bool> {
        Ok(ofd_lock::set(&self.file, owns.then_some(Mode::Exclusive), byte_of(page))?)
    }

    fn is_owned(&self, page: usize) -> io::Result<bool> {
        Ok(ofd_lock::in_the_way(&self.file, Mode::Exclusive, byte_of(page))?.is_some())
    }

    fn read_log(&self, log: Log, offset: u32, buffer: &mut [u8]) -> io::Result<()> {
        open(self.files, Some(log), false)?.read_exact_at(buffer, offset.into())
    }

    fn write_log(&self, log: Log, offset: u32, bytes: &[u8]) -> io::Result<()> {
        let file = open(self.files, Some(log), true)?;
        if offset == 0 {
            file.set_len(bytes.len() as u64)?;
        } else if file.metadata()?.len() < offset.into() {
            return Err(io::Error::other("somebody has deleted or shortened one of them"));
        }
        file.write_all_at(bytes, offset.into())
    }
}

impl<'a> QueueFile<'a> {
    /// Opens the file, and creates it if there is none.
    ///
    /// # Errors
    /// Those of open(2).
    pub(crate) fn open(files: &'a Files) -> io::Result<Self> {
        Ok(Self { files, epoch: files.epoch(), file: open(files, None, true)? })
    }

    /// Whether it is still of use, as far as that is known without asking a file server.
    #[must_use]
    pub(crate) fn is_valid(&self) -> bool {
        match self.files.network() {
            Some(_) => self.files.epoch() == self.epoch,
            None => self.file.metadata().is_ok_and(|metadata| metadata.nlink() > 0),
        }
    }
}

/// Opens the file of the queues, or a log of one of its pages.
fn open(files: &Files, log: Option<Log>, creates: bool) -> io::Result<File> {
    let directory = files.directory();
    let queue = if files.network().is_some() { daemon_dir::QUEUE } else { daemon_dir::LOCAL_QUEUE };
    let name = match log {
        None => queue.to_owned(),
        Some(Log::Heads(page)) => format!("{queue}.{page}"),
        Some(Log::News(page)) => format!("{queue}.{page}.replace"),
    };
    let open = |flags, mode| daemon_dir::open_file(directory, &name, files.folder_flags() | flags, mode);
    // In a sticky directory, O_CREAT is refused for the file of another user (proc_sys_fs(5),
    // protected_regular).
    match open(OFlags::empty(), 0) {
        Err(error) if creates && error.kind() == io::ErrorKind::NotFound => {
            daemon_dir::create(directory)?;
            open(OFlags::CREATE, daemon_dir::file_mode(fs::metadata(directory)?.mode()))
        }
        opened => opened,
    }
}

fn byte_of(page: usize) -> Range {
    (OWNERS + i64::try_from(page).expect("there are few pages"), 1)
}
