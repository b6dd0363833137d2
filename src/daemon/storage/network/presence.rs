//! [`Presence`]: a daemon's own file in `DIR/.distrilock/` on a network file system. It says who
//! the daemon is, for the daemons of other hosts. It is locked for as long as the daemon runs, and
//! the daemon listens to the server through it.

use std::collections::HashSet;
use std::fs;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use rustix::fs::{CWD, OFlags};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use super::Network;
use crate::base::host::host_name;
use crate::base::shortage::{is_shortage, unless_short};
use crate::daemon::storage::daemon_dir::{
    DaemonDir, PRESENCE_PREFIX, SharedFile, if_exists, is_no_file, is_one_of, names_in, refresh, unique_name,
};
use crate::daemon::storage::ranges::ALL;
use distrilock_engine::Mode;

/// How many times a file is created again because another daemon has removed it.
const ATTEMPTS_MAX: u8 = 20;

/// How many files of other daemons are looked at.
const PRESENCES_MAX: usize = 4096;

/// How many times the files are looked at because one has changed, or a call has failed.
const LOOKS_MAX: u8 = 10;

/// Between two looks, a daemon that has just created its file can write it.
const LOOK_PAUSE: Duration = Duration::from_millis(50);

/// A file younger than this belongs to a daemon that runs, locked or not.
const YOUNG_SECONDS: i64 = 60;

/// A file that stays empty for this long is of a process that ended or stalled while creating it.
/// If that one serves at all, it still has its previous file. A change of the settings outwaits
/// this time.
const UNWRITTEN_SECONDS: i64 = 4;

/// The longest content of a file that is read.
const PRESENCE_BYTES_MAX: u64 = 4096;

/// A daemon as others see it: the content of its file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DaemonInfo {
    /// The host's name.
    pub node: String,
    /// What distinguishes two NFS clients that run at the same time: the kernel's boot and the
    /// network namespace.
    pub instance: String,
    /// The kernel's boot and the device of the mount. A daemon in a network namespace of its own
    /// (PrivateNetwork=) still uses the NFS client of the namespace in which the directory was
    /// mounted. Older daemons do not write it; then it is empty.
    #[serde(default)]
    pub mount: String,
    /// The name under which this host's kernel introduces itself to NFSv4 servers (nfs(5),
    /// "nfs4_unique_id").
    pub client: String,
    /// The address of the NFS server, as this host reaches it. Older daemons do not write it; then
    /// it is empty.
    #[serde(default)]
    pub server: String,
    /// The daemon's process.
    pub pid: u32,
    /// The user that it runs as.
    pub user: u32,
    /// Its release. Those up to 0.3 do not write it; then it is empty.
    #[serde(default)]
    pub version: String,
}

impl DaemonInfo {
    /// This process, on a lock directory of this server.
    ///
    /// # Errors
    /// If the system has no resources for it just now. What is missing for another reason is left
    /// out.
    pub(crate) fn of_this_process(directory: &Path, server: &str) -> io::Result<Self> {
        let node = host_name();
        let read = |path: &str| known(fs::read_to_string(path).map(|text| text.trim().to_owned()));
        // libsystemd's `get_boot` drops the errno, by which a shortage is known.
        let boot = read("/proc/sys/kernel/random/boot_id")?;
        let network = known(fs::metadata("/proc/self/ns/net").map(|namespace| namespace.ino()))?;
        let device = known(fs::metadata(directory).map(|directory| directory.dev()))?;
        let unique =
            [read("/sys/fs/nfs/net/nfs_client/identifier")?, read("/sys/module/nfs/parameters/nfs4_unique_id")?];
        let unique = unique.into_iter().find(|text| !text.is_empty() && text != "(null)").unwrap_or_default();
        Ok(Self {
            client: if unique.is_empty() { node.clone() } else { format!("{unique}/{node}") },
            node,
            server: server.to_owned(),
            instance: format!("{boot}/{network}"),
            mount: if boot.is_empty() { boot } else { format!("{boot}/{device}") },
            pid: std::process::id(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            user: nix::unistd::geteuid().as_raw(),
        })
    }

    /// Whether another daemon's host introduces itself to the server by the same name, so that each
    /// wipes the other's locks.
    #[must_use]
    pub(crate) fn clashes_with(&self, other: &Self) -> bool {
        let one_mount = !self.mount.is_empty() && self.mount == other.mount;
        self.client == other.client && self.instance != other.instance && !one_mount
    }
}

/// The value, or an empty one if it cannot be had; an error if there are no resources just now.
fn known<T: Default>(value: io::Result<T>) -> io::Result<T> {
    Ok(unless_short(value)?.unwrap_or_default())
}

/// This daemon's own file, locked.
#[derive(Debug)]
pub(crate) struct Presence {
    path: PathBuf,
    file: SharedFile,
}

/// Whether the server still knows the lock on a daemon's own file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PresenceLock {
    /// It does.
    Known,
    /// It has forgotten the lock: every lock of this host is in doubt.
    Forgotten,
}

impl Presence {
    /// Creates the file and locks it.
    ///
    /// # Errors
    /// If the directory or the file cannot be created or locked.
    pub(crate) fn announce(dir: &DaemonDir, network: &Network, info: &DaemonInfo) -> io::Result<Self> {
        let folder = dir.create().and_then(|()| dir.folder())?;
        let text = serde_json::to_string(info).expect("it is plain text and numbers") + "\n";
        for _ in 0..ATTEMPTS_MAX {
            let name = unique_name(PRESENCE_PREFIX);
            let new =
                folder.open_unchecked(&name, OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL, network.permissions())?;
            let written = new.write_all_at(text.as_bytes(), 0).and_then(|()| new.sync_all());
            drop(new);
            let file = written.and_then(|()| folder.open_unchecked(&name, OFlags::RDWR, 0));
            let (file, path) = (file.inspect_err(|_| dir.remove(&name))?, dir.path.join(&name));
            if file.lock_range(Mode::Exclusive, ALL).inspect_err(|_| dir.remove(&name))? {
                refresh(CWD, &dir.path)?;
                if if_exists(fs::symlink_metadata(&path))?.is_some() {
                    return Ok(Self { path, file });
                }
            }
            // Before it was locked, another daemon took it for one that was left behind.
            dir.remove(&name);
        }
        Err(io::Error::other("other daemons keep removing this one's file"))
    }

    /// Asks the server whether it still knows the lock on the file. This may take as long as the
    /// server does not answer.
    ///
    /// # Errors
    /// If the answer says nothing about the lock.
    pub(crate) fn listen(&self, network: &Network) -> io::Result<PresenceLock> {
        let proven = network.prove(&self.file.0, Mode::Exclusive, ALL)?;
        Ok(if proven.is_some() { PresenceLock::Known } else { PresenceLock::Forgotten })
    }

    /// Where the file is.
    #[must_use]
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}

/// The daemons of a directory.
#[derive(Debug)]
pub(crate) struct Others {
    /// Those that were found to run.
    pub running: Vec<DaemonInfo>,
    /// False if there may be more. Hosts that wipe each other's locks cause that: their calls fail,
    /// and their daemons keep replacing their files.
    pub is_complete: bool,
}

/// Returns the daemons that run, except for the one whose file is `own`. Removes the files of
/// daemons that do not run any more.
///
/// # Errors
/// If the system has no resources for it just now.
pub(crate) fn others(dir: &DaemonDir, own: Option<&Path>) -> io::Result<Others> {
    let mut seen: HashSet<String> = own.and_then(|own| own.file_name()?.to_str()).map(Into::into).into_iter().collect();
    let mut running = Vec::new();
    let mut look = || {
        let now = dir.time_ms()?.div_euclid(1000);
        let names = names_in(&dir.path, |name| name.starts_with(PRESENCE_PREFIX))?.take(PRESENCES_MAX);
        let mut is_complete = true;
        for name in names.collect::<io::Result<Vec<_>>>()? {
            if seen.contains(&name) {
                continue;
            }
            let Some(state) = look_at(dir, &name, now)? else {
                // A daemon whose lock was dropped has just replaced its file.
                is_complete = false;
                continue;
            };
            if let DaemonState::Runs(info) = state {
                running.push(info);
            }
            seen.insert(name);
        }
        Ok(is_complete)
    };
    for _ in 0..LOOKS_MAX {
        if known(look())? {
            return Ok(Others { running, is_complete: true });
        }
        thread::sleep(LOOK_PAUSE);
    }
    Ok(Others { running, is_complete: false })
}

/// The processes whose files are locked, except those of releases that have no keeper files.
pub(crate) fn locked_pids(dir: &DaemonDir) -> io::Result<Vec<u32>> {
    let mut pids = Vec::new();
    for name in if_exists(dir.names(&[PRESENCE_PREFIX]))?.unwrap_or_default() {
        let file = match dir.open(&name) {
            Err(error) if is_no_file(&error) => continue,
            file => file?,
        };
        if file.is_locked(ALL)?
            && let Ok(info) = serde_json::from_slice::<DaemonInfo>(&file.read_all(0, PRESENCE_BYTES_MAX)?)
            && !info.version.is_empty()
        {
            pids.push(info.pid);
        }
    }
    Ok(pids)
}

/// Whether the daemon of a file runs.
enum DaemonState {
    Runs(DaemonInfo),
    Ended,
    /// This is not a file that a daemon writes.
    Foreign,
}

/// Looks at a daemon's file. Returns `None` if the file is gone, is not written yet, or cannot be
/// read.
fn look_at(dir: &DaemonDir, name: &str, now: i64) -> io::Result<Option<DaemonState>> {
    let file = match dir.open(name) {
        Ok(file) => file,
        Err(error) if is_shortage(&error) => return Err(error),
        Err(error) => {
            let is_no_file = is_one_of(&error, &[Errno::INVAL, Errno::LOOP, Errno::ISDIR, Errno::NXIO]);
            return Ok(is_no_file.then_some(DaemonState::Foreign));
        }
    };
    let read = file.read_all(0, PRESENCE_BYTES_MAX);
    let (Some(text), Some(metadata)) = (unless_short(read)?, unless_short(file.metadata())?) else {
        return Ok(None);
    };
    // A daemon whose lock was dropped creates a new file at once. So a daemon with a young file
    // runs, even if the file is not locked.
    let young = now - metadata.mtime() < YOUNG_SECONDS;
    if !young && file.lock_range(Mode::Exclusive, ALL).unwrap_or(false) {
        dir.remove(name);
        return Ok(Some(DaemonState::Ended));
    }
    if text.is_empty() && now - metadata.mtime() >= UNWRITTEN_SECONDS {
        return Ok(Some(DaemonState::Ended));
    }
    Ok(serde_json::from_slice(&text).ok().map(DaemonState::Runs))
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::errno::Errno;

    fn daemon(instance: &str, mount: &str) -> DaemonInfo {
        let text = serde_json::json!({
            "node": "files", "instance": instance, "mount": mount, "client": "files", "pid": 1, "user": 0
        });
        serde_json::from_value(text).unwrap()
    }

    /// Daemons of one host use one NFS client, even if their unit gives each its own network
    /// namespace. Two hosts with one name clash, even if one's daemon is older and does not mention
    /// its mount.
    #[test]
    fn hosts_clash_and_daemons_of_a_host_do_not() {
        let one = daemon("boot1/net1", "boot1/mount1");
        for (other, clashes) in [
            (daemon("boot1/net1", "boot1/mount1"), false),
            (daemon("boot1/net2", "boot1/mount1"), false),
            (daemon("boot1/net1", "boot1/mount2"), false),
            (daemon("boot1/net2", "boot1/mount2"), true),
            (daemon("boot2/net1", "boot2/mount1"), true),
            (daemon("boot2/net1", ""), true),
        ] {
            assert_eq!((one.clashes_with(&other), other.clashes_with(&one)), (clashes, clashes), "{other:?}");
        }
        let unknown = daemon("boot1/net2", "");
        assert!(unknown.clashes_with(&daemon("boot1/net1", "")), "two that do not mention it");
    }

    /// Without descriptors nothing is known of this daemon or the others. Without a file, that is
    /// what is known.
    #[test]
    fn a_shortage_is_not_an_answer() {
        assert_eq!(known::<u64>(Err(Errno::EMFILE.into())).unwrap_err().raw_os_error(), Some(Errno::EMFILE as i32));
        assert_eq!(known::<u64>(Err(Errno::ENOENT.into())).unwrap(), 0);
        assert_eq!(known(Ok(7)).unwrap(), 7);
    }

    /// A daemon is killed before it has written its file. That leaves others in doubt only briefly.
    #[test]
    fn a_file_that_stays_empty_hides_no_daemon() {
        let directory = tempfile::tempdir().unwrap();
        let dir = DaemonDir::new(directory.path(), &crate::daemon::storage::mount::Mount::Local);
        dir.create().unwrap();
        let created = fs::File::create(dir.path.join("node-1")).unwrap().metadata().unwrap().mtime();
        let after = |seconds| look_at(&dir, "node-1", created + seconds).unwrap();
        assert!(matches!([1, UNWRITTEN_SECONDS].map(after), [None, Some(DaemonState::Ended)]));
    }

    /// A file that an older daemon wrote is read.
    #[test]
    fn older_files_are_read() {
        let text = r#"{"node":"a","instance":"b/1","client":"a","pid":2,"user":3}"#;
        let older: DaemonInfo = serde_json::from_str(text).unwrap();
        assert_eq!((older.mount.as_str(), older.user), ("", 3));
    }
}
