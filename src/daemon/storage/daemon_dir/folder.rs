//! [`Folder`]: an open directory, and the calls on directories that have only a path.
//!
//! Anyone who can write a directory can put anything there. So a symbolic link is never followed,
//! and a FIFO is never waited for.

use std::ffi::OsStr;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use nix::fcntl::OFlag;
use rustix::fs::{AtFlags, CWD, Dir, FileType, Mode, OFlags, Stat, StatxFlags, fstat, openat, statat, statx, unlinkat};
use rustix::io::Errno;

use super::errors::if_exists;
use super::shared_file::SharedFile;
use crate::limits::FOLDER_ENTRIES_MAX;

const SAFE: OFlag = OFlag::O_NOFOLLOW.union(OFlag::O_NONBLOCK).union(OFlag::O_NOCTTY);

/// `.distrilock/` or a directory in it, whatever becomes of its name.
#[derive(Debug)]
pub(crate) struct Folder {
    pub(crate) descriptor: File,
    /// What files are opened with on this file system.
    open_flags: OFlag,
}

impl Folder {
    /// `access` is `PATH`, which costs a file server no call, or `RDONLY`.
    pub(super) fn at(path: &Path, access: OFlags, open_flags: OFlag) -> io::Result<Self> {
        Ok(Self { descriptor: open_at(CWD, path, access | OFlags::DIRECTORY, 0)?, open_flags })
    }

    pub(super) fn subfolder(&self, name: &str) -> io::Result<Self> {
        let descriptor = self.uncached(|| open_at(&self.descriptor, name, OFlags::DIRECTORY, 0))?;
        Ok(Self { descriptor, open_flags: self.open_flags })
    }

    /// Makes sure that a lookup's ENOENT does not come from a cache. An NFS client remembers a
    /// missing name until it sees the directory change (nfs(5), "Directory entry caching"). Opening
    /// the directory does not make it look if that is done with `O_PATH`, or under `nocto`.
    fn uncached<T>(&self, look_up: impl Fn() -> io::Result<T>) -> io::Result<T> {
        if_exists(look_up())?.map_or_else(|| refresh(&self.descriptor, "").and_then(|()| look_up()), Ok)
    }

    /// Opens a file with a single call: it may be of any kind, and ENOENT may come from a cache.
    pub(crate) fn open_unchecked(&self, name: &str, flags: OFlags, mode: u32) -> io::Result<SharedFile> {
        let usual = OFlags::from_bits_retain((SAFE | self.open_flags).bits().cast_unsigned());
        open_at(&self.descriptor, name, usual | flags, mode).map(SharedFile)
    }

    /// Fails with EINVAL for a FIFO, a directory, a device, or a hard link to a file elsewhere.
    pub(super) fn open_checked(&self, name: &str, flags: OFlags, mode: u32) -> io::Result<SharedFile> {
        let file = self.uncached(|| self.open_unchecked(name, flags, mode))?;
        let metadata = file.metadata()?;
        if metadata.is_file() && metadata.nlink() <= 1 { Ok(file) } else { Err(Errno::INVAL.into()) }
    }

    /// Opens a regular file to read and write.
    pub(crate) fn open(&self, name: &str) -> io::Result<SharedFile> {
        self.open_checked(name, OFlags::RDWR, 0)
    }

    /// Creates a file, or opens the one that another daemon has just created.
    pub(crate) fn create(&self, name: &str, mode: u32) -> io::Result<SharedFile> {
        self.open_checked(name, OFlags::RDWR | OFlags::CREATE, mode)
    }

    /// Creates a file, or fails with EEXIST.
    pub(crate) fn create_new(&self, name: &str, mode: u32) -> io::Result<SharedFile> {
        self.open_checked(name, OFlags::RDWR | OFlags::CREATE | OFlags::EXCL, mode)
    }

    /// Opens a file, or creates it with this mode whatever the umask.
    pub(crate) fn open_for_all(&self, name: &str, mode: u32) -> io::Result<SharedFile> {
        self.create_new(name, mode).inspect(|file| file.set_mode(mode)).or_else(|error| match error.kind() {
            io::ErrorKind::AlreadyExists => self.open(name),
            // A file server may refuse to create it before it looks whether it exists.
            _ => self.open(name).map_err(|_| error),
        })
    }

    /// Opens a socket for connect(2) by its [`proc_path`]: by name, that would follow a link. Fails
    /// with ENOTSOCK unless it is a socket with this name alone.
    pub(crate) fn open_socket(&self, name: &str) -> io::Result<(File, Stat)> {
        let socket = open_at(&self.descriptor, name, OFlags::PATH, 0)?;
        let stat = fstat(&socket)?;
        let is_socket = FileType::from_raw_mode(stat.st_mode) == FileType::Socket && stat.st_nlink == 1;
        if is_socket { Ok((socket, stat)) } else { Err(Errno::NOTSOCK.into()) }
    }

    /// The names of all entries. One that is not UTF-8 comes as an empty name.
    pub(crate) fn names(&self) -> io::Result<impl Iterator<Item = io::Result<String>>> {
        Ok(Dir::read_from(&self.descriptor)?.map(|entry| Ok(entry?.file_name().to_str().unwrap_or_default().into())))
    }

    pub(crate) fn stat(&self, name: &str) -> Result<Stat, Errno> {
        statat(&self.descriptor, name, AtFlags::SYMLINK_NOFOLLOW)
    }

    pub(crate) fn remove(&self, name: &str) -> Result<(), Errno> {
        unlinkat(&self.descriptor, name, AtFlags::empty())
    }
}

pub(super) fn open_at(base: impl AsFd, path: impl AsRef<Path>, flags: OFlags, mode: u32) -> io::Result<File> {
    Ok(openat(base, path.as_ref(), flags | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::from_raw_mode(mode))?.into())
}

/// The options for reading a lock file by its path, on a file system with these flags.
pub(crate) fn safe_options(open_flags: OFlag) -> OpenOptions {
    File::options().read(true).custom_flags((SAFE | open_flags).bits()).clone()
}

/// Makes an NFS client drop what it has cached of a directory's names, if they have changed.
/// `path` is relative to `base`, and may be empty.
pub(crate) fn refresh(base: impl AsFd, path: impl AsRef<Path>) -> io::Result<()> {
    statx(base, path.as_ref(), AtFlags::EMPTY_PATH | AtFlags::STATX_FORCE_SYNC, StatxFlags::BASIC_STATS)?;
    Ok(())
}

/// The wanted names among a directory's first [`FOLDER_ENTRIES_MAX`] entries.
pub(crate) fn names_in(
    path: &Path,
    is_wanted: impl Fn(&str) -> bool,
) -> io::Result<impl Iterator<Item = io::Result<String>>> {
    let wanted = move |name: &OsStr| name.to_str().filter(|name| is_wanted(name)).map(str::to_owned);
    let entries = fs::read_dir(path)?.take(FOLDER_ENTRIES_MAX);
    Ok(entries.filter_map(move |entry| entry.map(|entry| wanted(&entry.file_name())).transpose()))
}

/// Makes the names in a directory survive a loss of power.
pub(crate) fn sync_directory(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// A short path to an open file, whatever becomes of its name.
pub(crate) fn proc_path(file: &impl AsRawFd) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

/// The path of an open file, if /proc shows it.
pub(crate) fn path_of(file: &impl AsRawFd) -> Option<PathBuf> {
    fs::read_link(proc_path(file)).ok()
}

/// A name that nobody else uses: the prefix, and 128 random bits in the form of a UUID.
pub(crate) fn unique_name(prefix: &str) -> String {
    let hex = format!("{:032x}", rand::random::<u128>());
    format!("{prefix}{}-{}-{}-{}-{}", &hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..])
}

/// Removes a file whose name nobody uses again, so that it does not matter when the deletion takes
/// effect. If it fails, a daemon that looks around later removes the file.
pub(crate) fn remove(path: &Path) {
    let _ = fs::remove_file(path);
}
