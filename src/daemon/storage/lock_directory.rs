//! [`LockDirectory`]: a lock directory, and what its lock files are called.

use std::ffi::{CString, OsString};
use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use nix::sys::stat::stat;
use rustix::fs::CWD;
use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use sha2::{Digest, Sha256};

use super::daemon_dir::DaemonDir;
use super::fence::mark::Mark;
use super::file_id::FileId;
use super::last_used::LastUsed;
use super::mount::Mount;
use super::network::Network;
use super::open_watch::OpenWatcher;
use super::roster::state::Roster;
use super::withheld::Withheld;
use crate::base::host::boot_id;
use distrilock_protocol::name::LockName;

const SUFFIX: &str = ".lck";

/// A lock directory, and the state that all operations on its lock files share.
#[derive(Debug)]
pub(crate) struct LockDirectory {
    pub(crate) dir: DaemonDir,
    network: Option<Network>,
    pub(super) mark: Mark,
    pub(super) roster: Roster,
    /// The names that are not granted for a while after a crash that the roster does not cover.
    pub(super) withheld: Withheld,
    pub(crate) last_used: LastUsed,
    pub(super) open_watcher: OpenWatcher,
}

impl LockDirectory {
    /// Describes a lock directory on a local file system, given its absolute path.
    ///
    /// The directory is not kept open: every call resolves the path again. So if the directory is
    /// replaced, or a file system is mounted over it, the checks notice that instead of locking
    /// files that nobody else sees.
    #[must_use]
    pub(crate) fn new(directory: PathBuf) -> Self {
        Self::on(DaemonDir::new(directory, &Mount::Local), None)
    }

    /// Describes a local directory as if it were on NFS, with a lease of 90 s.
    #[cfg(test)]
    pub(crate) fn with_lease(directory: PathBuf) -> Self {
        use super::mount::Nfs4;
        use super::network::timing::Timing;
        use std::time::Duration;

        let source = "server:/locks".to_owned();
        let nfs = Nfs4 { minor: 2, source, mount_point: directory.clone(), options: Vec::new(), lease_seconds: None };
        let timing = Timing::new(Duration::from_secs(90), None, None, Duration::from_secs(30));
        let network = Network::new(&Mount::Nfs4(nfs), 0o700, Some(timing), None);
        Self::on(DaemonDir::new(directory, &Mount::Local), Some(network))
    }

    pub(super) fn on(dir: DaemonDir, network: Option<Network>) -> Self {
        let mark = Mark::new(dir.clone(), SUFFIX);
        Self {
            dir,
            network,
            mark,
            roster: Roster::default(),
            withheld: Withheld::default(),
            last_used: LastUsed::default(),
            open_watcher: OpenWatcher::default(),
        }
    }

    /// Returns what is known of the server, if the directory is on a network file system. There,
    /// every call can block for as long as the server does not answer.
    #[must_use]
    pub(crate) fn network(&self) -> Option<&Network> {
        self.network.as_ref()
    }

    pub(crate) fn epoch(&self) -> u64 {
        match self.network() {
            Some(network) => network.epoch(),
            // A local file system has no lease.
            None => 0,
        }
    }

    /// Lists the lock directory, including what other hosts have just created.
    pub(super) fn list(&self) -> io::Result<fs::ReadDir> {
        self.dir.refresh_listing(CWD, self.directory())?;
        fs::read_dir(self.directory())
    }

    /// Lists the names that have lock files, which are those that a crashed daemon may have held.
    /// Other entries are skipped. Errors are passed on, so that a caller which holds these names
    /// back can tell that the list is incomplete.
    pub(super) fn lock_names(&self) -> io::Result<impl Iterator<Item = io::Result<LockName>>> {
        let entries = self.list()?;
        Ok(entries.filter_map(|entry| match entry {
            Ok(entry) => Self::name_of(entry.file_name().as_encoded_bytes()).map(Ok),
            Err(error) => Some(Err(error)),
        }))
    }

    /// Creates a non-blocking inotify(7) instance that reports when a file in the lock directory is
    /// closed. Closing a file frees its lock, so such an event is a reason for waiters to try.
    pub(crate) fn watch_closes(&self) -> io::Result<OwnedFd> {
        let events = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
        let any_close = WatchFlags::CLOSE_WRITE | WatchFlags::CLOSE_NOWRITE | WatchFlags::ONLYDIR;
        inotify::add_watch(&events, self.directory(), any_close)?;
        Ok(events)
    }

    /// Returns the wall-clock time, in milliseconds since 1970, on the clock that stamps the files
    /// of this directory. It creates a temporary file to find that out. The number is signed, as in
    /// the file formats of the features that use it.
    ///
    /// # Errors
    /// If no file can be created.
    pub(crate) fn time_ms(&self) -> io::Result<i64> {
        self.dir.time_ms()
    }

    /// Returns true if the lock directory exists and this process may look up names in it.
    pub(crate) fn is_searchable(&self) -> bool {
        // Resolving "." needs the search permission, which a stat of the directory itself does not.
        stat(&self.directory().join(".")).is_ok()
    }

    #[must_use]
    pub(crate) fn directory(&self) -> &Path {
        &self.dir.lock_directory
    }

    /// Returns the device and inode of the lock directory, which show whether its path still leads
    /// to the same directory. Locks in another one would exclude nobody.
    ///
    /// # Errors
    /// Those of stat(2).
    pub(crate) fn directory_id(&self) -> io::Result<FileId> {
        Ok(FileId::from(&stat(self.directory())?))
    }

    /// Returns an identifier of 16 hexadecimal digits that is the same for all daemons that use
    /// this directory, on any host, and differs for other directories. Clients get it in the reply
    /// to hello, so that one which turns to another daemon can notice that its locks would not
    /// exclude the same jobs.
    ///
    /// # Errors
    /// Those of stat(2), even if the directory merely does not exist yet.
    pub(crate) fn shared_id(&self) -> io::Result<String> {
        let description = if self.network.is_some() {
            // Inode numbers come from the server, so all hosts see the same ones. Those of the lock
            // directory and of `.distrilock/` together tell two directories apart.
            let lock_directory = stat(self.directory())?;
            let daemon_dir = stat(&self.dir.path)?;
            format!("network {} {}", lock_directory.st_ino, daemon_dir.st_ino)
        } else {
            // A device and an inode are unique only on one host, so the boot ID is added.
            let FileId { device, inode } = self.directory_id()?;
            format!("local {} {device} {inode}", boot_id()?)
        };
        let digest = Sha256::digest(description.as_bytes());
        Ok(data_encoding::HEXLOWER.encode(&digest[..8]))
    }

    /// Daemons exclude each other only because all of them derive the same file from a name.
    #[must_use]
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        // The two extra bytes are for the slash and for the NUL that `c_path` appends, so that the
        // path is allocated only once.
        let capacity = self.directory().as_os_str().len() + name.len() + SUFFIX.len() + 2;
        let mut path = OsString::with_capacity(capacity);
        path.push(self.directory());
        let mut path = PathBuf::from(path);
        path.push(name);
        path.as_mut_os_string().push(SUFFIX);
        path
    }

    pub(super) fn c_path(&self, name: &LockName) -> CString {
        let bytes = self.path(name.as_str()).into_os_string().into_encoded_bytes();
        CString::new(bytes).expect("neither a lock name nor a directory's path has a NUL byte")
    }

    #[must_use]
    pub(crate) fn name_of(file: &[u8]) -> Option<LockName> {
        let name = file.strip_suffix(SUFFIX.as_bytes())?;
        LockName::parse(name).ok()
    }
}
