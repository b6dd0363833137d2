//! [`Files`]: a lock directory, and what its lock files are called.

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
use super::mount::Mount;
use super::network::Network;
use super::roster::state::Roster;
use super::withheld::Withheld;
use distrilock_protocol::name::LockName;

/// A lock file is called after its lock, with this suffix.
const SUFFIX: &str = ".lck";

/// The lock files of a directory.
#[derive(Debug)]
pub(crate) struct Files {
    pub(crate) dir: DaemonDir,
    /// What is known of the server, if the directory is on a network file system.
    network: Option<Network>,
    pub(super) mark: Mark,
    pub(super) roster: Roster,
    pub(super) withheld: Withheld,
}

impl Files {
    /// The lock files in a directory, an absolute path. Paths are resolved at every call. So if the
    /// directory is replaced, or a file system is mounted over it, the checks notice that instead
    /// of locking files that nobody else sees.
    #[must_use]
    pub(crate) fn new(directory: PathBuf) -> Self {
        Self::on(DaemonDir::new(directory, &Mount::Local), None)
    }

    /// The lock files beside `dir`, on a network file system or a local one.
    pub(super) fn on(dir: DaemonDir, network: Option<Network>) -> Self {
        let mark = Mark::new(dir.clone(), SUFFIX);
        Self { dir, network, mark, roster: Roster::default(), withheld: Withheld::default() }
    }

    /// What is known of the server, if the directory is on a network file system. There, every call
    /// may take as long as the server does not answer.
    #[must_use]
    pub(crate) fn network(&self) -> Option<&Network> {
        self.network.as_ref()
    }

    /// Counts the broken leases: a file that was opened in an earlier epoch has lost its locks.
    pub(crate) fn epoch(&self) -> u64 {
        self.network().map_or(0, Network::epoch)
    }

    /// Lists the lock directory, including what other hosts have just created.
    pub(super) fn list(&self) -> io::Result<fs::ReadDir> {
        self.dir.refresh_listing(CWD, self.directory())?;
        fs::read_dir(self.directory())
    }

    /// The names that have lock files.
    pub(super) fn lock_names(&self) -> io::Result<impl Iterator<Item = io::Result<LockName>>> {
        Ok(self
            .list()?
            .filter_map(|entry| entry.map(|it| Self::name_of(it.file_name().as_encoded_bytes())).transpose()))
    }

    /// An inotify(7) instance that reports when a file of the lock directory is closed.
    pub(crate) fn watch_closes(&self) -> io::Result<OwnedFd> {
        let events = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
        let any_close = WatchFlags::CLOSE_WRITE | WatchFlags::CLOSE_NOWRITE | WatchFlags::ONLYDIR;
        inotify::add_watch(&events, self.directory(), any_close)?;
        Ok(events)
    }

    /// The time in milliseconds since 1970 on the clock that stamps files.
    ///
    /// # Errors
    /// If no file can be created.
    pub(crate) fn time_ms(&self) -> io::Result<i64> {
        self.dir.time_ms()
    }

    /// Whether names can be looked up in the lock directory.
    pub(crate) fn is_searchable(&self) -> bool {
        stat(&self.directory().join(".")).is_ok()
    }

    /// The lock directory.
    #[must_use]
    pub(crate) fn directory(&self) -> &Path {
        &self.dir.lock_directory
    }

    /// Which directory it is, whatever its path: locks in another one would exclude nobody.
    ///
    /// # Errors
    /// Those of stat(2).
    pub(crate) fn directory_id(&self) -> io::Result<FileId> {
        Ok(FileId::from(&stat(self.directory())?))
    }

    /// A text that is the same for all daemons which use this directory, on any host, and for no
    /// others. On a network file system, inodes are the server's; those of the directory and of
    /// `.distrilock/` in it tell two directories apart.
    ///
    /// # Errors
    /// Those of stat(2), also if there is no such directory yet.
    pub(crate) fn shared_id(&self) -> io::Result<String> {
        let place = match self.network {
            Some(_) => {
                let (directory, folder) = (stat(self.directory())?, stat(&self.dir.path)?);
                format!("network {} {}", directory.st_ino, folder.st_ino)
            }
            None => {
                let FileId(device, inode) = self.directory_id()?;
                let boot = libsystemd::id128::get_boot().map_err(io::Error::other)?;
                format!("local {} {device} {inode}", boot.dashed_hex())
            }
        };
        let digest = Sha256::digest(place.as_bytes());
        Ok(data_encoding::HEXLOWER.encode(&digest[..8]))
    }

    /// The path of a name's lock file.
    #[must_use]
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        // With room for a slash and a NUL byte: a path is allocated once.
        let mut path = OsString::with_capacity(self.directory().as_os_str().len() + name.len() + SUFFIX.len() + 2);
        path.push(self.directory());
        let mut path = PathBuf::from(path);
        path.push(name);
        path.as_mut_os_string().push(SUFFIX);
        path
    }

    pub(super) fn c_path(&self, name: &LockName) -> CString {
        CString::new(self.path(name.as_str()).into_os_string().into_encoded_bytes())
            .expect("neither a lock name nor a directory's path has a NUL byte")
    }

    /// The lock whose file has this name, if it is the name of a lock file.
    #[must_use]
    pub(crate) fn name_of(file: &[u8]) -> Option<LockName> {
        LockName::parse(file.strip_suffix(SUFFIX.as_bytes())?).ok()
    }
}
