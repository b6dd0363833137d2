//! The collector: deletes unused lock files that daemons left behind because they were killed or
//! their host was cut off. It takes the same steps as a daemon that retires a name, so it may run
//! beside daemons and other collectors, and may be killed at any point.

use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, SystemTime};

use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::sys::stat::lstat;

use super::daemon_dir::{SharedFile, safe_options};
use super::fence::text::{Content, content_of};
use super::keeper_file::Crashed;
use super::local::LocalExecutor;
use super::lock_directory::Files;
use super::ranges::ALL;
use distrilock_engine::FileOp;
use distrilock_engine::fault::{Fault, Operation};
use distrilock_engine::steps::call::CallResult;
use distrilock_protocol::name::LockName;

/// What a collector did with one lock file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Collected {
    /// Nobody used it, and it is gone.
    Deleted,
    /// Nobody uses it, but the collector was told to delete nothing.
    Idle,
    /// Somebody uses it, or used it recently.
    Used,
}

/// Who uses a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum User {
    /// Daemons have created `.distrilock/` in it.
    Daemons,
    /// Nothing is in it. Perhaps no daemon has needed it yet.
    Nobody,
    /// Somebody else.
    Others,
}

impl Files {
    /// Deletes the lock files that nobody locks and that contain nothing but a fence, as the files
    /// of daemons do: daemons that were killed left them. Returns how many were deleted. A fence
    /// stays if the mark is missing, as it shows that there was one (`fence::mark`).
    ///
    /// # Errors
    /// If the directory cannot be read.
    pub(crate) fn collect(&self) -> Result<usize, Fault> {
        let mut collected = 0;
        self.each_file(|name, metadata| {
            if self.is_ours(name, metadata) && self.collect_one(name) {
                collected += 1;
            }
        })?;
        Ok(collected)
    }

    /// Deletes the lock files that nobody has open and that were created at least `idle` ago, on
    /// every kind of file system. Reports what became of each file. If a daemon was killed together
    /// with its keeper, this first waits for its holders.
    ///
    /// # Errors
    /// If the directory cannot be read or written.
    pub(crate) fn sweep(&self, idle: Duration, mut report: impl FnMut(&LockName, Collected)) -> Result<(), Fault> {
        self.crashed().into_iter().for_each(Crashed::outwait);
        let now = self.time_ms().map_err(|error| self.failed(Operation::Write, &error))?.div_euclid(1000);
        self.each_file(|name, metadata| {
            let collects = self.may_go(name, metadata, now, idle) && self.collect_one(name);
            report(name, if collects { Collected::Deleted } else { Collected::Used });
        })
    }

    /// Finds the files that [`sweep`](Self::sweep) would try to delete and that nobody has locked,
    /// and writes nothing. Ages are by this host's clock.
    ///
    /// # Errors
    /// If the directory cannot be read.
    pub(crate) fn survey(&self, idle: Duration, mut report: impl FnMut(&LockName, Collected)) -> Result<(), Fault> {
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        self.each_file(|name, metadata| {
            let is_idle = self.may_go(name, metadata, now, idle) && !self.is_locked(name);
            report(name, if is_idle { Collected::Idle } else { Collected::Used });
        })
    }

    /// Whose directory it is. Only in that of daemons, files that look like theirs are theirs.
    ///
    /// # Errors
    /// If the directory cannot be read.
    pub(crate) fn user(&self) -> io::Result<User> {
        if self.dir.path.is_dir() {
            return Ok(User::Daemons);
        }
        let mut entries = self.list()?;
        // A new file system has such a directory.
        let is_used = entries.any(|entry| !matches!(entry, Ok(entry) if entry.file_name() == "lost+found"));
        Ok(if is_used { User::Others } else { User::Nobody })
    }

    /// Whether a file is old enough to be deleted, and one of those that daemons leave behind.
    fn may_go(&self, name: &LockName, metadata: &fs::Metadata, now: i64, idle: Duration) -> bool {
        let latest = now.saturating_sub(i64::try_from(idle.as_secs()).unwrap_or(i64::MAX));
        let is_old = metadata.mtime().max(metadata.ctime()) <= latest;
        is_old && (self.network().is_some() || self.is_ours(name, metadata))
    }

    /// Whether anybody has locked any part of the file. One that cannot be looked at counts as
    /// locked.
    fn is_locked(&self, name: &LockName) -> bool {
        let file = safe_options(self.dir.open_flags).open(self.path(name.as_str()));
        file.and_then(|file| SharedFile(file).is_locked(ALL)).unwrap_or(true)
    }

    fn each_file(&self, mut see: impl FnMut(&LockName, &fs::Metadata)) -> Result<(), Fault> {
        for entry in self.list().map_err(|error| self.failed(Operation::Read, &error))? {
            let entry = entry.map_err(|error| self.failed(Operation::Read, &error))?;
            let file = entry.file_name();
            let Some(name) = Self::name_of(file.as_bytes()) else { continue };
            // The file may have been deleted meanwhile.
            let Ok(metadata) = entry.metadata() else { continue };
            if metadata.is_file() {
                see(&name, &metadata);
            }
        }
        Ok(())
    }

    /// Whether the file contains nothing but what daemons write, and nothing that is still needed.
    fn is_ours(&self, name: &LockName, metadata: &fs::Metadata) -> bool {
        match content_of(&self.path(name.as_str()), metadata.len(), OFlag::empty()) {
            Ok(Content::Nothing) => true,
            Ok(Content::Fence(_)) => self.mark.exists(),
            Ok(Content::Foreign) | Err(_) => false,
        }
    }

    fn collect_one(&self, name: &LockName) -> bool {
        let file = if self.network().is_some() {
            // The steps open the file themselves there.
            None
        } else {
            let mut executor = LocalExecutor::new(self, name, None);
            if executor.open(OFlag::O_RDWR) != CallResult::Yes {
                return false;
            }
            executor.into_file()
        };
        drop(self.perform(name, FileOp::Retire, file));
        lstat(&*self.c_path(name)) == Err(Errno::ENOENT)
    }

    fn failed(&self, operation: Operation, error: &io::Error) -> Fault {
        Fault::io(operation, self.directory().to_string_lossy(), error)
    }
}
