//! `.distrilock/` in a lock directory, which the daemons keep for themselves: what its files are
//! called, and how it is created.
//!
//! - [`FENCE_MARK`]: the number above which the fences of new lock files start (`fence`). The first
//!   daemon that grants a fence creates it, and with it a note, [`FENCE_NOTE`], that it is needed.
//! - [`GATE`]: has a byte for each name, which keeps the name's file closed while it is deleted
//!   (`unlink_guard`). On a network file system the first daemon that opens a lock file creates it.
//! - [`PRESENCE_PREFIX`]`UUID`: who a daemon is, locked while the daemon runs (`presence`). Each
//!   daemon on NFSv4 has one.
//! - [`BOARD_PREFIX`]`UUID`: what a daemon shows the others of its locks, locked while the daemon
//!   runs (`peers::board`). A daemon creates it when a lock has been held for a while.
//! - [`KEEPER_PREFIX`]`UUID`: how long a daemon's holders may work on if it dies, locked while the
//!   daemon or its keeper runs (`keeper_file`). The keeper of a dead daemon renames it to
//!   [`KEPT_PREFIX`]`UUID`.
//! - [`ROSTER`] and [`HELD_PREFIX`]`ID`: the daemons, and the names that each has in use
//!   (`roster`). [`KICKED_PREFIX`]`FILE-KEY` ends the delay of a dead one's name (`kick_marker`).
//! - [`QUEUE`]: a page for each daemon whose sessions wait (`peers::queue`). The first daemon that
//!   looks for them creates it. `QUEUE.N` has what does not fit into page N.
//! - [`SETTINGS`]: pools, hosts and pauses, in two copies (`settings_file`). The first change
//!   creates them, and [`SETTINGS_NOTE`].
//! - [`STAMPS`]`/NAME.run`: when a run began that asked to be remembered (`stamp`). The first
//!   daemon that writes a stamp creates the directory.
//! - [`ENDS`]`/NAME.end`: how the latest run went, in the same way (`run_end`).
//! - [`HISTORY`]`/START-UUID`: who held and who waited, each file locked while its one process
//!   appends to it (`history`). A daemon creates one when a hold or a wait has lasted a second.
//! - [`SEQUENCES`]`/NAME.seq`: the highest sequence number with which a name was granted, and
//!   [`ARRIVALS`]: when the last granted requests that replace others came (`newest`).
//! - `FOLDER`[`TALLY_SUFFIX`]: how many files one of those directories has, if many (`tally`).
//! - [`CLOCK_PREFIX`]`UUID`: exists for a moment, to read the file server's clock
//!   ([`server_time`]).
//! - [`DELEGATION_PREFIX`]`UUID-N`: exists for a moment, to find out whether an NFS server grants
//!   delegations (`delegations`).
//! - `PID-NUMBER`[`SOCKET_SUFFIX`]: where a daemon listens for the others of its host
//!   (`peers::wake`). Each daemon on a local file system has one.
//!
//! `.distrilock/` has the mode of the lock directory, and shared files in it are readable and
//! writable for those who may read and write the lock directory. So nobody can do more in it than
//! with the lock files themselves, and every daemon that can use the lock files can use
//! `.distrilock/`.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use nix::fcntl::OFlag;
use rustix::fs::{AtFlags, CWD, Mode, OFlags, StatxFlags, openat, statx};
use rustix::io::Errno;

/// Its name, which no lock file can have.
pub(crate) const NAME: &str = ".distrilock";

/// The file of the fence mark.
pub(super) const FENCE_MARK: &str = "fence";

/// The note that fences were granted.
pub(super) const FENCE_NOTE: &str = "fence-note";

/// The file of the unlink guard.
pub(super) const GATE: &str = "gate";

/// The table of the daemons.
pub(super) const ROSTER: &str = "roster";

/// How the names of their lists of names in use begin.
pub(super) const HELD_PREFIX: &str = "held-";

/// How the names of files begin that end a delay after a crash.
pub(super) const KICKED_PREFIX: &str = "kicked-";

/// The file of the queues.
pub(crate) const QUEUE: &str = "queue";

/// The same for daemons to which the directory is local. One on the file server itself has another
/// clock than those that mount it, and cannot lock a file that they keep open while they defer.
pub(crate) const LOCAL_QUEUE: &str = "queue-local";

/// The two copies of the settings of names.
pub(super) const SETTINGS: [&str; 2] = ["settings", "settings.copy"];

/// The note that settings were written, unless it is empty.
pub(super) const SETTINGS_NOTE: &str = "settings-note";

/// The directory of the stamps.
pub(super) const STAMPS: &str = "stamps";

/// The directory of how runs ended.
pub(super) const ENDS: &str = "ends";

/// The directory of the history.
pub(super) const HISTORY: &str = "history";

/// The directory of the sequence numbers.
pub(super) const SEQUENCES: &str = "sequences";

/// What is added to the name of such a directory for the file that counts its files.
pub(super) const TALLY_SUFFIX: &str = ".count";

/// The table of granted requests that replace others.
pub(super) const ARRIVALS: &str = "arrivals";

/// How the names of presence files begin.
pub(super) const PRESENCE_PREFIX: &str = "node-";

/// How the names of boards begin.
pub(crate) const BOARD_PREFIX: &str = "board-";

/// How the names of keeper files begin.
pub(super) const KEEPER_PREFIX: &str = "keeper-";

/// How they begin once the daemon has died, and the keeper has its locks.
pub(super) const KEPT_PREFIX: &str = "kept-";

/// How the names of files begin that are created only to read the file server's clock.
const CLOCK_PREFIX: &str = "clock-";

/// How the names of files begin for which the server may grant a delegation.
pub(super) const DELEGATION_PREFIX: &str = "delegation-";

/// How the name of a socket ends once a daemon listens on it.
pub(crate) const SOCKET_SUFFIX: &str = ".sock";

/// How the name of a socket ends before that.
pub(crate) const NEW_SOCKET_SUFFIX: &str = ".new";

/// The permission bits of the lock directory that `.distrilock/` inherits, apart from the
/// set-group-ID bit.
const MODE_BITS: u32 = 0o1777;

/// The set-group-ID bit: new files get the directory's group.
const SET_GROUP_ID: u32 = 0o2000;

/// The path of `.distrilock/` in a lock directory.
pub(crate) fn path(directory: &Path) -> PathBuf {
    directory.join(NAME)
}

/// The path of an open file, if /proc shows it.
pub(super) fn path_of(file: &impl AsRawFd) -> Option<PathBuf> {
    fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd())).ok()
}

/// Creates `.distrilock/` if there is none, with the mode of the lock directory.
///
/// # Errors
/// If it cannot be created, or cannot get its mode.
pub(crate) fn create(directory: &Path) -> io::Result<PathBuf> {
    create_like(directory, path(directory))
}

/// Creates a directory if there is none, with the mode of the lock directory.
pub(super) fn create_like(directory: &Path, folder: PathBuf) -> io::Result<PathBuf> {
    let mode = fs::metadata(directory)?.mode() & (MODE_BITS | SET_GROUP_ID);
    // The kernel makes the directory inherit the set-group-ID bit; a unit with RestrictSUIDSGID=
    // may not ask for it.
    match DirBuilder::new().mode(mode & MODE_BITS).create(&folder) {
        Ok(()) => {}
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => return Ok(folder),
        Err(error) => return Err(error),
    }
    let created = fs::metadata(&folder)?.mode() & (MODE_BITS | SET_GROUP_ID);
    if created != mode {
        match fs::set_permissions(&folder, Permissions::from_mode(mode)) {
            // Such a unit cannot undo its umask where the directory has the set-group-ID bit. The
            // umask then narrows the directory as it narrows the lock files.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied && (created ^ mode) & SET_GROUP_ID == 0 => {}
            set => set?,
        }
    }
    Ok(folder)
}

/// Opens `.distrilock/`, to use what is in it whatever becomes of its name. It must not be a
/// symbolic link: that would lead out of the lock directory.
///
/// # Errors
/// Those of open(2); ENOTDIR if it is not a directory.
pub(super) fn open(directory: &Path) -> io::Result<OwnedFd> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    Ok(openat(CWD, path(directory), flags, Mode::empty())?)
}

/// Opens a subdirectory of `.distrilock/`, to use and to list what is in it. It must not be a
/// symbolic link either.
///
/// # Errors
/// Those of open(2); ENOTDIR if it is not a directory.
pub(super) fn open_folder(directory: &Path, name: &str) -> io::Result<OwnedFd> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    open_in(&open(directory)?, name, flags, Mode::empty())
}

/// Makes an NFS client drop what it has cached of a directory's names, if they have changed.
/// `path` is relative to `base`, and may be empty.
pub(super) fn refresh(base: impl AsFd, path: impl AsRef<Path>) -> io::Result<()> {
    statx(base, path.as_ref(), AtFlags::EMPTY_PATH | AtFlags::STATX_FORCE_SYNC, StatxFlags::BASIC_STATS)?;
    Ok(())
}

/// openat(2), whose ENOENT does not come from a cache. An NFS client remembers a missing name until
/// it sees the directory change (nfs(5), "Directory entry caching"). Opening the directory does not
/// make it look if that is done with `O_PATH`, or on a mount with `nocto`.
fn open_in(folder: &OwnedFd, name: &str, flags: OFlags, mode: Mode) -> io::Result<OwnedFd> {
    match openat(folder, name, flags, mode) {
        Err(Errno::NOENT) => refresh(folder, "")?,
        opened => return Ok(opened?),
    }
    Ok(openat(folder, name, flags, mode)?)
}

/// Flags of open(2) in the form of [`open_file`].
pub(crate) fn with(flags: OFlag) -> OFlags {
    OFlags::from_bits_retain(flags.bits().cast_unsigned())
}

/// Opens a file in `.distrilock/` for reading and writing, with these additional flags. Anyone who
/// can write the directory can put anything there: a symbolic link is not followed, and a FIFO, a
/// directory, a device, or a second name of a file that lies elsewhere is refused.
///
/// # Errors
/// Those of open(2); EINVAL for what is not a file of the directory alone.
pub(crate) fn open_file(directory: &Path, name: &str, flags: OFlags, mode: u32) -> io::Result<File> {
    open_file_in(&open(directory)?, name, flags, mode)
}

/// The same in a directory that is open already.
pub(super) fn open_file_in(folder: &OwnedFd, name: &str, flags: OFlags, mode: u32) -> io::Result<File> {
    open_checked(folder, name, OFlags::RDWR | flags, mode)
}

/// Opens a file in `.distrilock/` like [`open_file`], but only for reading.
pub(super) fn open_to_read(directory: &Path, name: &str, flags: OFlags) -> io::Result<File> {
    open_checked(&open(directory)?, name, flags, 0)
}

fn open_checked(folder: &OwnedFd, name: &str, flags: OFlags, mode: u32) -> io::Result<File> {
    let safe = OFlags::CLOEXEC | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY;
    let file = File::from(open_in(folder, name, safe | flags, Mode::from_raw_mode(mode))?);
    let metadata = file.metadata()?;
    if !metadata.is_file() || metadata.nlink() > 1 {
        return Err(Errno::INVAL.into());
    }
    Ok(file)
}

/// Whether [`open_file`] has failed because no file of a daemon is there, rather than because one
/// cannot be read.
pub(crate) fn is_no_file(error: &io::Error) -> bool {
    let causes = [Errno::NOENT, Errno::INVAL, Errno::LOOP, Errno::ISDIR, Errno::NOTDIR, Errno::NXIO, Errno::STALE];
    Errno::from_io_error(error).is_some_and(|errno| causes.contains(&errno))
}

/// The mode of a file that the daemons of several hosts and users share, for a lock directory of
/// this mode: anyone who may read or write the directory may read or write the file.
pub(crate) fn file_mode(directory_mode: u32) -> u32 {
    0o600 | (directory_mode & 0o066)
}

/// A name that nobody else uses: the prefix, and 128 random bits in the form of a UUID.
pub(crate) fn unique_name(prefix: &str) -> String {
    let hex = format!("{:032x}", rand::random::<u128>());
    format!("{prefix}{}-{}-{}-{}-{}", &hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..])
}

/// The time in seconds since 1970 on the clock that stamps files. A file server's clock may differ
/// from this host's.
pub(super) fn server_time(directory: &Path) -> io::Result<i64> {
    server_time_ms(directory).map(|time_ms| time_ms.div_euclid(1000))
}

/// The same in milliseconds.
pub(crate) fn server_time_ms(directory: &Path) -> io::Result<i64> {
    create(directory)?;
    let (folder, name) = (open(directory)?, unique_name(CLOCK_PREFIX));
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    let stamped = File::from(openat(&folder, &name, flags, Mode::from_raw_mode(0o666))?).metadata();
    // Nobody else knows the name, so it does not matter when the deletion takes effect.
    let _ = fs::remove_file(path(directory).join(name));
    let stamped = stamped?;
    Ok(stamped.mtime().saturating_mul(1000).saturating_add(stamped.mtime_nsec() / 1_000_000))
}

/// Removes a file whose name nobody uses again, so that it does not matter when the deletion takes
/// effect. If it fails, a daemon that looks around later removes the file.
pub(crate) fn remove(path: &Path) {
    let _ = fs::remove_file(path);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `.distrilock/` takes the lock directory's mode. Where that includes the set-group-ID bit the
    /// directory inherits it: a unit with RestrictSUIDSGID= may not set it.
    #[test]
    fn the_folder_is_like_the_directory() {
        let directory = tempfile::tempdir().unwrap();
        for mode in [0o2770, 0o2750, 0o1777] {
            fs::set_permissions(&directory, Permissions::from_mode(mode)).unwrap();
            let created = create(directory.path()).unwrap();
            assert_eq!(fs::metadata(&created).unwrap().mode() & 0o7777, mode);
            fs::remove_dir(created).unwrap();
        }
    }

    /// A directory that exists keeps its mode, whatever that of the lock directory is.
    #[test]
    fn an_existing_folder_is_left_alone() {
        let directory = tempfile::tempdir().unwrap();
        fs::create_dir(path(directory.path())).unwrap();
        fs::set_permissions(path(directory.path()), Permissions::from_mode(0o755)).unwrap();
        fs::set_permissions(&directory, Permissions::from_mode(0o2770)).unwrap();
        let folder = create(directory.path()).unwrap();
        assert_eq!(fs::metadata(folder).unwrap().mode() & 0o7777, 0o755);
    }

    /// Anything other than a regular file of the directory is refused at once, and nothing outside
    /// the directory is opened.
    #[test]
    fn only_files_of_the_folder_are_opened() {
        let directory = tempfile::tempdir().unwrap();
        let outside = directory.path().join("outside");
        fs::write(&outside, "kept").unwrap();
        let folder = create(directory.path()).unwrap();
        std::os::unix::fs::symlink(&outside, folder.join("link")).unwrap();
        fs::hard_link(&outside, folder.join("second-name")).unwrap();
        fs::create_dir(folder.join("directory")).unwrap();
        nix::unistd::mkfifo(&folder.join("fifo"), nix::sys::stat::Mode::S_IRWXU).unwrap();
        for name in ["link", "second-name", "directory", "fifo"] {
            for flags in [OFlags::empty(), OFlags::CREATE] {
                open_file(directory.path(), name, flags, 0o600).expect_err(name);
            }
        }
        open_file(directory.path(), "new", OFlags::CREATE, 0o600).unwrap();
        let elsewhere = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink(folder, path(elsewhere.path())).unwrap();
        open_file(elsewhere.path(), "new", OFlags::empty(), 0o600).expect_err("the folder is a link");
    }

    /// Files that daemons share are for the same users as the directory, and never executable.
    #[test]
    fn shared_files_are_for_the_users_of_the_directory() {
        for (directory, file) in [(0o700, 0o600), (0o750, 0o640), (0o755, 0o644), (0o2770, 0o660), (0o1777, 0o666)] {
            assert_eq!(file_mode(directory), file, "{directory:o}");
        }
    }
}
