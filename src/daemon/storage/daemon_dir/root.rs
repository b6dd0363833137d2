//! [`DaemonDir`]: where `.distrilock/` is, and how its file system has to be treated.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::SystemTime;

use nix::fcntl::OFlag;
use rustix::fs::{CWD, OFlags};
use rustix::io::Errno;

use super::errors::{if_exists, is_no_file, is_one_of};
use super::shared_file::{SharedFile, modified_ms, unix_time};
use super::sub_dir::{SubDir, names_in, open_at, refresh, remove, sync_directory, unique_name};
use super::{CLOCK_PREFIX, NAME};
use crate::base::sync::locked;
use crate::daemon::storage::mount::Mount;
use distrilock_engine::time::UnixTime;

/// The permission bits of the lock directory that `.distrilock/` inherits, apart from the
/// set-group-ID bit.
const MODE_BITS: u32 = 0o1777;

const SET_GROUP_ID: u32 = 0o2000;

/// The directory `.distrilock/` of a lock directory. It need not exist, and each call resolves its
/// path again.
#[derive(Clone, Debug)]
pub(crate) struct DaemonDir {
    pub(in crate::daemon::storage) lock_directory: PathBuf,
    pub(crate) path: PathBuf,
    /// The additional flags with which files are opened; see [`Mount::open_flags`].
    pub(in crate::daemon::storage) open_flags: OFlag,
    pub(crate) is_remote: bool,
    /// It is mounted with `nocto`: opening a directory does not refresh its listing (nfs(5)).
    is_nocto: bool,
    /// For each subfolder, itself and `.distrilock/` as they were when their names were synced.
    synced_folders: Arc<Mutex<BTreeMap<&'static str, [FolderId; 2]>>>,
}

/// Tells a directory from an earlier one at its path, whose inode it may have got.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FolderId {
    inode: u64,
    born: SystemTime,
}

impl FolderId {
    /// Returns `None` if the file system keeps no times of birth, or the call fails.
    fn from_path(path: &Path) -> Option<Self> {
        let metadata = fs::metadata(path).ok()?;
        Some(Self { inode: metadata.ino(), born: metadata.created().ok()? })
    }
}

/// A file of `.distrilock/` that was opened, and created first if it was missing.
#[derive(Debug)]
pub(crate) struct OpenedFile {
    pub(crate) file: SharedFile,
    /// If the file was missing: the mode that it would have without the umask.
    pub(crate) mode_if_new: Option<u32>,
}

impl DaemonDir {
    pub(crate) fn new(lock_directory: impl Into<PathBuf>, mount: &Mount) -> Self {
        let lock_directory = lock_directory.into();
        let is_nocto = match mount {
            Mount::Nfs4(nfs) => nfs.options.iter().any(|option| option == "nocto"),
            _ => false,
        };
        Self {
            path: lock_directory.join(NAME),
            lock_directory,
            open_flags: mount.open_flags(),
            is_remote: *mount != Mount::Local,
            is_nocto,
            synced_folders: Arc::default(),
        }
    }

    pub(crate) fn create(&self) -> io::Result<()> {
        create_like(&self.lock_directory, &self.path)
    }

    pub(in crate::daemon::storage) fn create_subfolder(&self, name: &str) -> io::Result<()> {
        self.create()?;
        create_like(&self.lock_directory, &self.path.join(name))
    }

    /// Makes the name of a new file survive a loss of power. It syncs the file's `subfolder`, if it
    /// is in one, and the directories above up to the lock directory, unless they are known to have
    /// been synced with this very subfolder. A file server has saved a name when it confirms its
    /// creation.
    pub(crate) fn sync_names(&self, subfolder: Option<&'static str>) -> io::Result<()> {
        if self.is_remote {
            return Ok(());
        }
        let Some(name) = subfolder else { return self.sync_top_folders() };
        let path = self.path.join(name);
        // This comes before the syncs, so that a folder which is made meanwhile is not remembered.
        let ids = FolderId::from_path(&path).zip(FolderId::from_path(&self.path)).map(<[FolderId; 2]>::from);
        sync_if_possible(&path)?;
        let Some(ids) = ids else { return self.sync_top_folders() };
        let is_known = locked(&self.synced_folders).get(name) == Some(&ids);
        if !is_known {
            self.sync_top_folders()?;
            locked(&self.synced_folders).insert(name, ids);
        }
        Ok(())
    }

    fn sync_top_folders(&self) -> io::Result<()> {
        sync_if_possible(&self.path)?;
        sync_if_possible(&self.lock_directory)
    }

    /// Opens `.distrilock/` in order to open files in it. The descriptor cannot list the directory.
    pub(crate) fn folder(&self) -> io::Result<SubDir> {
        SubDir::at(&self.path, OFlags::PATH, self.open_flags)
    }

    /// Opens `.distrilock/` for reading, for callers that need more than an `O_PATH` descriptor,
    /// for example to lock the directory. This fails unless the directory may be listed.
    pub(crate) fn readable_folder(&self) -> io::Result<SubDir> {
        SubDir::at(&self.path, OFlags::RDONLY, self.open_flags)
    }

    pub(crate) fn subfolder(&self, name: &str) -> io::Result<SubDir> {
        self.folder()?.subfolder(name)
    }

    /// Opens a subdirectory so that its listing includes what other hosts have just created, which
    /// an NFS client's cache could hide. Returns `None` if it does not exist: only the first write
    /// creates it, so there is then nothing to list.
    pub(crate) fn subfolder_to_list(&self, name: &str) -> io::Result<Option<SubDir>> {
        let Some(folder) = if_exists(self.subfolder(name))? else { return Ok(None) };
        self.refresh_listing(&folder.descriptor, "")?;
        Ok(Some(folder))
    }

    /// Makes sure that the next listing of a directory does not come from a stale cache. `path` is
    /// relative to `base`, and may be empty. Only an NFS mount with the option `nocto` needs a call
    /// for that: on others, opening the directory refreshes it.
    pub(in crate::daemon::storage) fn refresh_listing(
        &self,
        base: impl AsFd,
        path: impl AsRef<Path>,
    ) -> io::Result<()> {
        if self.is_nocto {
            refresh(base, path)?;
        }
        Ok(())
    }

    /// Lists the names in `.distrilock/` that begin with one of `prefixes`. It fails if the
    /// directory cannot be opened or read: a partial listing could hide a daemon that has crashed.
    pub(crate) fn names(&self, prefixes: &[&str]) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        self.collect_names(prefixes, &mut names)?;
        Ok(names)
    }

    /// Appends to `names` the entries of `.distrilock/` that begin with one of `prefixes`. Unlike
    /// [`Self::names`], it keeps what was read before an error, so that the search for crashed
    /// daemons can still use the files that it has found.
    pub(crate) fn collect_names(&self, prefixes: &[&str], names: &mut Vec<String>) -> io::Result<()> {
        self.refresh_listing(CWD, &self.path)?;
        let has_prefix = |name: &str| prefixes.iter().any(|prefix| name.starts_with(prefix));
        for name in names_in(&self.path, has_prefix)? {
            match name {
                Ok(name) => names.push(name),
                // Callers would take this errno to mean that there is no directory.
                Err(error) if is_no_file(&error) => return Err(io::Error::other(error)),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    pub(in crate::daemon::storage) fn file_mode(&self) -> io::Result<u32> {
        let directory_mode = fs::metadata(&self.lock_directory)?.mode();
        Ok(file_mode(directory_mode))
    }

    pub(crate) fn open(&self, name: &str) -> io::Result<SharedFile> {
        self.folder()?.open(name)
    }

    pub(in crate::daemon::storage) fn open_to_read(&self, name: &str) -> io::Result<SharedFile> {
        self.folder()?.open_checked(name, OFlags::RDONLY, 0)
    }

    /// Nothing sets up the shared files in advance, so the first daemon that needs one creates it.
    /// The result says whether it was missing, so that the caller can undo its umask.
    pub(crate) fn open_or_create(&self, name: &str) -> io::Result<OpenedFile> {
        // The first try is without `O_CREAT`, which a sticky directory refuses for another user's
        // file (proc_sys_fs(5), protected_regular).
        if let Some(file) = if_exists(self.open(name))? {
            return Ok(OpenedFile { file, mode_if_new: None });
        }
        self.create_file(name)
    }

    /// If another daemon was faster, this opens its file, since all have to use the same one.
    pub(in crate::daemon::storage) fn create_file(&self, name: &str) -> io::Result<OpenedFile> {
        self.create()?;
        let mode = self.file_mode()?;
        let file = self.folder()?.create(name, mode)?;
        Ok(OpenedFile { file, mode_if_new: Some(mode) })
    }

    /// Opens a file in `.distrilock/`, or creates it so that all users of the lock directory can
    /// use it, whatever the umask.
    pub(in crate::daemon::storage) fn open_for_all(&self, name: &str) -> io::Result<SharedFile> {
        let mode = self.file_mode()?;
        self.folder()?.open_for_all(name, mode)
    }

    /// Deletes a file in `.distrilock/` whose name is never used again, and ignores a failure; see
    /// [`remove`].
    pub(crate) fn remove(&self, name: &str) {
        remove(&self.path.join(name));
    }

    /// Returns the present time on the clock that stamps files, which may be a file server's. Ages
    /// of files must be measured on that clock. This creates a temporary file.
    pub(in crate::daemon::storage) fn time(&self) -> io::Result<UnixTime> {
        Ok(unix_time(self.time_ms()?))
    }

    /// Like `time`, in milliseconds since 1970.
    pub(in crate::daemon::storage) fn time_ms(&self) -> io::Result<i64> {
        self.create()?;
        let name = unique_name(CLOCK_PREFIX);
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL;
        let file = open_at(self.folder()?.descriptor, &name, flags, 0o666)?;
        let metadata = file.metadata();
        // The file is deleted even if its time could not be read. It is closed first, since NFS
        // would turn the deletion of an open file into a rename.
        drop(file);
        self.remove(&name);
        Ok(modified_ms(&metadata?))
    }
}

fn sync_if_possible(directory: &Path) -> io::Result<()> {
    match sync_directory(directory) {
        // The file system cannot sync directories (fsync(2)), or this one cannot be read.
        Err(error) if is_one_of(&error, &[Errno::INVAL, Errno::ACCESS]) => Ok(()),
        synced => synced,
    }
}

/// Creates the directory `path` with the mode of `lock_directory`, so that the same users can use
/// both. A directory that exists is left as it is.
fn create_like(lock_directory: &Path, path: &Path) -> io::Result<()> {
    let wanted_mode = fs::metadata(lock_directory)?.mode() & (MODE_BITS | SET_GROUP_ID);
    // We do not ask for the set-group-ID bit, which a systemd unit with RestrictSUIDSGID= may not
    // do. The kernel makes the new directory inherit it.
    match DirBuilder::new().mode(wanted_mode & MODE_BITS).create(path) {
        Ok(()) => {}
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => return Ok(()),
        Err(error) => return Err(error),
    }

    // The umask may have removed some bits.
    let created_mode = fs::metadata(path)?.mode() & (MODE_BITS | SET_GROUP_ID);
    if created_mode == wanted_mode {
        return Ok(());
    }
    let set_group_id_is_right = created_mode & SET_GROUP_ID == wanted_mode & SET_GROUP_ID;
    match fs::set_permissions(path, Permissions::from_mode(wanted_mode)) {
        // Such a unit cannot undo its umask where the directory has the set-group-ID bit. The umask
        // then narrows the directory as it narrows the lock files.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied && set_group_id_is_right => Ok(()),
        result => result,
    }
}

/// Returns the mode of a file that the daemons of several hosts and users share, given the mode of
/// the lock directory: anyone who may read or write the directory may read or write the file.
pub(crate) fn file_mode(directory_mode: u32) -> u32 {
    let for_owner = 0o600;
    let for_group_and_others = directory_mode & 0o066;
    for_owner | for_group_and_others
}

#[cfg(test)]
mod tests {
    use nix::sys::wait::{Id, WaitPidFlag, waitid};
    use nix::unistd::Pid;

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
        let OpenedFile { file, mode_if_new: mode } = dir.open_or_create("a").unwrap();
        file.replace(b"kept").unwrap();
        file.set_mode(0o600);
        assert_eq!((mode, dir.open_or_create("a").unwrap().mode_if_new), (Some(0o666), None));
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

    /// A directory can be opened, but not read. That is an error, and not an empty directory.
    #[test]
    fn a_listing_that_fails_is_not_empty() {
        // Linux opens /proc/PID/net of a zombie, and answers getdents(2) on it with EINVAL.
        let mut child = std::process::Command::new("true").spawn().unwrap();
        let pid = Pid::from_raw(child.id().cast_signed());
        waitid(Id::Pid(pid), WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT).unwrap();
        let dir = DaemonDir { path: format!("/proc/{pid}/net").into(), ..DaemonDir::new("/", &Mount::Local) };
        let listed = dir.names(&[""]);
        child.wait().unwrap();
        assert!(!is_no_file(&listed.unwrap_err()));
    }

    /// Files that daemons share are for the same users as the directory, and never executable.
    #[test]
    fn shared_files_are_for_the_users_of_the_directory() {
        for (directory, file) in [(0o700, 0o600), (0o750, 0o640), (0o755, 0o644), (0o2770, 0o660), (0o1777, 0o666)] {
            assert_eq!(file_mode(directory), file, "{directory:o}");
        }
    }
}
