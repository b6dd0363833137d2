//! [`DaemonDir`]: where `.distrilock/` is, and how its file system has to be treated.

use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use nix::fcntl::OFlag;
use rustix::fs::{CWD, OFlags};

use super::errors::if_exists;
use super::folder::{Folder, names_in, open_at, refresh, remove, unique_name};
use super::shared_file::{SharedFile, modified_ms};
use super::{CLOCK_PREFIX, NAME};
use crate::daemon::storage::mount::Mount;

/// The permission bits of the lock directory that `.distrilock/` inherits, apart from the
/// set-group-ID bit.
const MODE_BITS: u32 = 0o1777;

/// The set-group-ID bit: new files get the directory's group.
const SET_GROUP_ID: u32 = 0o2000;

/// `.distrilock/` of a lock directory. It need not exist, and each call resolves its path anew.
#[derive(Clone, Debug)]
pub(crate) struct DaemonDir {
    pub(in crate::daemon::storage) lock_directory: PathBuf,
    pub(crate) path: PathBuf,
    /// See [`Mount::open_flags`].
    pub(in crate::daemon::storage) open_flags: OFlag,
    /// It is on a network file system.
    pub(crate) is_remote: bool,
    /// It is mounted with `nocto`: opening a directory does not refresh its listing (nfs(5)).
    is_nocto: bool,
}

impl DaemonDir {
    pub(crate) fn new(lock_directory: impl Into<PathBuf>, mount: &Mount) -> Self {
        let lock_directory = lock_directory.into();
        Self {
            path: lock_directory.join(NAME),
            lock_directory,
            open_flags: mount.open_flags(),
            is_remote: *mount != Mount::Local,
            is_nocto: matches!(mount, Mount::Nfs4(nfs) if nfs.options.iter().any(|option| option == "nocto")),
        }
    }

    /// Creates the directory if there is none.
    pub(crate) fn create(&self) -> io::Result<()> {
        create_like(&self.lock_directory, &self.path)
    }

    /// Creates the directory and one in it, unless they exist.
    pub(in crate::daemon::storage) fn create_subfolder(&self, name: &str) -> io::Result<()> {
        self.create().and_then(|()| create_like(&self.lock_directory, &self.path.join(name)))
    }

    /// Opens the directory, to open files in it.
    pub(crate) fn folder(&self) -> io::Result<Folder> {
        Folder::at(&self.path, OFlags::PATH, self.open_flags)
    }

    /// Opens the directory, and fails unless it may be listed.
    pub(crate) fn readable_folder(&self) -> io::Result<Folder> {
        Folder::at(&self.path, OFlags::RDONLY, self.open_flags)
    }

    pub(crate) fn subfolder(&self, name: &str) -> io::Result<Folder> {
        self.folder()?.subfolder(name)
    }

    /// Opens a subdirectory, if it exists, so that it lists what other hosts have just created.
    pub(crate) fn subfolder_to_list(&self, name: &str) -> io::Result<Option<Folder>> {
        let Some(folder) = if_exists(self.subfolder(name))? else { return Ok(None) };
        self.refresh_listing(&folder.descriptor, "").map(|()| Some(folder))
    }

    /// Refreshes a directory's cached listing, unless opening the directory does that.
    pub(in crate::daemon::storage) fn refresh_listing(
        &self,
        base: impl AsFd,
        path: impl AsRef<Path>,
    ) -> io::Result<()> {
        if self.is_nocto { refresh(base, path) } else { Ok(()) }
    }

    /// The names that begin with one of these prefixes.
    pub(crate) fn names(&self, prefixes: &[&str]) -> io::Result<Vec<String>> {
        self.refresh_listing(CWD, &self.path)?;
        Ok(names_in(&self.path, |name| prefixes.iter().any(|prefix| name.starts_with(prefix)))?.flatten().collect())
    }

    /// The mode for a new file.
    pub(in crate::daemon::storage) fn file_mode(&self) -> io::Result<u32> {
        Ok(file_mode(fs::metadata(&self.lock_directory)?.mode()))
    }

    /// Opens a regular file to read and write.
    pub(crate) fn open(&self, name: &str) -> io::Result<SharedFile> {
        self.folder()?.open(name)
    }

    pub(in crate::daemon::storage) fn open_to_read(&self, name: &str) -> io::Result<SharedFile> {
        self.folder()?.open_checked(name, OFlags::RDONLY, 0)
    }

    /// Opens a file, and creates it only if it is missing: a sticky directory refuses `O_CREAT` for
    /// another user's file (proc_sys_fs(5), protected_regular). Also returns the mode that a new
    /// file would have without the umask.
    pub(crate) fn open_or_create(&self, name: &str) -> io::Result<(SharedFile, Option<u32>)> {
        match if_exists(self.open(name))? {
            Some(file) => Ok((file, None)),
            None => self.create_file(name).map(|(file, mode)| (file, Some(mode))),
        }
    }

    /// Creates a file that was found missing. Also returns its mode before the umask.
    pub(in crate::daemon::storage) fn create_file(&self, name: &str) -> io::Result<(SharedFile, u32)> {
        let mode = self.create().and_then(|()| self.file_mode())?;
        Ok((self.folder()?.create(name, mode)?, mode))
    }

    /// Opens a file, or creates it for all users of the lock directory.
    pub(in crate::daemon::storage) fn open_for_all(&self, name: &str) -> io::Result<SharedFile> {
        self.file_mode().and_then(|mode| self.folder()?.open_for_all(name, mode))
    }

    /// Removes a file whose name nobody uses again; see [`remove`].
    pub(crate) fn remove(&self, name: &str) {
        remove(&self.path.join(name));
    }

    /// The time in milliseconds since 1970 on the clock that stamps files. A file server's clock
    /// may differ from this host's.
    pub(in crate::daemon::storage) fn time_ms(&self) -> io::Result<i64> {
        self.create()?;
        let (name, flags) = (unique_name(CLOCK_PREFIX), OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL);
        let stamped = open_at(self.folder()?.descriptor, &name, flags, 0o666)?.metadata();
        self.remove(&name);
        Ok(modified_ms(&stamped?))
    }
}

/// Creates a directory if there is none, with the mode of the lock directory.
fn create_like(directory: &Path, folder: &Path) -> io::Result<()> {
    let mode = fs::metadata(directory)?.mode() & (MODE_BITS | SET_GROUP_ID);
    // The kernel makes the directory inherit the set-group-ID bit; a unit with RestrictSUIDSGID=
    // may not ask for it.
    match DirBuilder::new().mode(mode & MODE_BITS).create(folder) {
        Ok(()) => {}
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => return Ok(()),
        Err(error) => return Err(error),
    }
    let created = fs::metadata(folder)?.mode() & (MODE_BITS | SET_GROUP_ID);
    if created != mode {
        match fs::set_permissions(folder, Permissions::from_mode(mode)) {
            // Such a unit cannot undo its umask where the directory has the set-group-ID bit. The
            // umask then narrows the directory as it narrows the lock files.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied && (created ^ mode) & SET_GROUP_ID == 0 => {}
            set => set?,
        }
    }
    Ok(())
}

/// The mode of a file that the daemons of several hosts and users share, for a lock directory of
/// this mode: anyone who may read or write the directory may read or write the file.
pub(crate) fn file_mode(directory_mode: u32) -> u32 {
    0o600 | (directory_mode & 0o066)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn local(directory: &tempfile::TempDir) -> DaemonDir {
        DaemonDir::new(directory.path(), &Mount::Local)
    }

    fn create(directory: &tempfile::TempDir) -> PathBuf {
        local(directory).create().unwrap();
        local(directory).path
    }

    /// Only the daemon that creates a file decides its mode, and nobody truncates it.
    #[test]
    fn an_existing_file_is_left_alone() {
        let directory = tempfile::tempdir().unwrap();
        fs::set_permissions(&directory, Permissions::from_mode(0o1777)).unwrap();
        let dir = local(&directory);
        let (file, mode) = dir.open_or_create("a").unwrap();
        file.replace(b"kept").unwrap();
        file.set_mode(0o600);
        assert_eq!((mode, dir.open_or_create("a").unwrap().1), (Some(0o666), None));
        let found = ["a", "b"].map(|name| dir.open_for_all(name).unwrap().metadata().unwrap());
        assert_eq!(found.map(|found| (found.mode() & 0o777, found.len())), [(0o600, 4), (0o666, 0)]);
        assert_eq!(dir.names(&["b", "c"]).unwrap(), ["b"]);
    }

    /// `.distrilock/` takes the lock directory's mode. Where that includes the set-group-ID bit the
    /// directory inherits it: a unit with RestrictSUIDSGID= may not set it.
    #[test]
    fn the_folder_is_like_the_directory() {
        let directory = tempfile::tempdir().unwrap();
        for mode in [0o2770, 0o2750, 0o1777] {
            fs::set_permissions(&directory, Permissions::from_mode(mode)).unwrap();
            let created = create(&directory);
            assert_eq!(fs::metadata(&created).unwrap().mode() & 0o7777, mode);
            fs::remove_dir(created).unwrap();
        }
    }

    /// A directory that exists keeps its mode, whatever that of the lock directory is.
    #[test]
    fn an_existing_folder_is_left_alone() {
        let directory = tempfile::tempdir().unwrap();
        fs::create_dir(local(&directory).path).unwrap();
        fs::set_permissions(local(&directory).path, Permissions::from_mode(0o755)).unwrap();
        fs::set_permissions(&directory, Permissions::from_mode(0o2770)).unwrap();
        let folder = create(&directory);
        assert_eq!(fs::metadata(folder).unwrap().mode() & 0o7777, 0o755);
    }

    /// Anything other than a regular file of the directory is refused at once, and nothing outside
    /// the directory is opened.
    #[test]
    fn only_files_of_the_folder_are_opened() {
        let directory = tempfile::tempdir().unwrap();
        let outside = directory.path().join("outside");
        fs::write(&outside, "kept").unwrap();
        let folder = create(&directory);
        std::os::unix::fs::symlink(&outside, folder.join("link")).unwrap();
        fs::hard_link(&outside, folder.join("second-name")).unwrap();
        fs::create_dir(folder.join("directory")).unwrap();
        nix::unistd::mkfifo(&folder.join("fifo"), nix::sys::stat::Mode::S_IRWXU).unwrap();
        for name in ["link", "second-name", "directory", "fifo"] {
            let dir = local(&directory);
            for open in [DaemonDir::open, DaemonDir::open_to_read, DaemonDir::open_for_all] {
                open(&dir, name).expect_err(name);
            }
            dir.create_file(name).expect_err(name);
        }
        local(&directory).create_file("new").unwrap();
        let elsewhere = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink(folder, local(&elsewhere).path).unwrap();
        local(&elsewhere).open("new").expect_err("the folder is a link");
    }

    /// Files that daemons share are for the same users as the directory, and never executable.
    #[test]
    fn shared_files_are_for_the_users_of_the_directory() {
        for (directory, file) in [(0o700, 0o600), (0o750, 0o640), (0o755, 0o644), (0o2770, 0o660), (0o1777, 0o666)] {
            assert_eq!(file_mode(directory), file, "{directory:o}");
        }
    }
}
