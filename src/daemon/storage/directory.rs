//! Decides where the lock directory is, and whether its file system can be trusted with locks.

use std::borrow::Cow;
use std::io;
use std::os::fd::BorrowedFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use nix::errno::Errno;
use nix::unistd::{AccessFlags, access};

use super::cleaners;
use super::daemon_dir::DaemonDir;
use super::lock_directory::LockDirectory;
use super::mount::{Ceph, Doubt, LostLockRecovery, Mount, MountError, Nfs4, Recognized, has_died};
use super::network::Network;
use super::network::delegations;
use super::network::earlier_releases;
use super::network::restarts::Restarts;
use super::network::timing::{Timing, TimingError};
use super::system_calls;
use crate::settings::Settings;
use crate::systemd::ids;
use distrilock_client::shell;

/// After how much silence of a host CephFS is assumed to give its locks away. This is the default
/// of `mds_reconnect_timeout`, which no client can read; the other timeouts are longer by default
/// (docs/several-daemons/cephfs.md).
const CEPH_LEASE: Duration = Duration::from_secs(45);

const RECONNECT_ASSUMED: &str = "the cluster's mds_reconnect_timeout cannot be read, and is assumed to be 45 s or more";
const ALL_ASSUMED: &str = "the cluster's timeouts cannot be read, and are assumed to be 45 s or more";

/// What to do about a lease time that is [assumed](Directory::assumed).
pub(crate) const STATE_LEASE: &str = "look them up on the cluster, and give the daemons the shortest as --storage-lease (docs/several-daemons/cephfs.md)";

/// What it means if a directory [hides restarts](Directory::hides_restarts).
pub(crate) const RESTARTS_HIDDEN: &str = "/proc/self/mountstats does not show when the file server restarts";

/// What to do if the kernel [recovers lost locks](Nfs4::lost_lock_recovery).
pub(crate) const STOP_RECOVERING: &str =
    "set nfs.recover_lost_locks=N (/etc/modprobe.d: options nfs recover_lost_locks=0) and reboot";

/// Why a directory cannot be used. Each message says what is wrong and what to do.
#[derive(Debug, thiserror::Error)]
pub enum DirectoryError {
    #[error("the lock directory {} {what}: {error}; {remedy}", path.display())]
    Unusable { path: PathBuf, what: &'static str, error: io::Error, remedy: Cow<'static, str> },
    #[error("{} is not there yet; a daemon creates it when it starts", .0.display())]
    NotYet(PathBuf),
    #[error("no lock directory: set -d DIR, since none of $STATE_DIRECTORY, $XDG_STATE_HOME and $HOME gives one")]
    Unknown,
    #[error("the lock directory {} cannot be trusted: {error}", path.display())]
    Mount { path: PathBuf, error: Box<MountError> },
    #[error(
        "the lock directory {} is on NFS, and the kernel does not report the lease time: /proc/self/mountstats has to \
         be readable", path.display()
    )]
    NoLease { path: PathBuf },
    #[error("the lock directory {}: {error}", path.display())]
    Gate { path: PathBuf, error: io::Error },
    #[error("the lock directory {}: {error}", path.display())]
    Timing { path: PathBuf, error: TimingError },
    #[error("this kernel or sandbox lacks {0}; the daemon needs Linux 4.11 or later")]
    Kernel(&'static str),
}

/// The lock directory, and what is known about it.
#[derive(Debug)]
pub(crate) struct Directory {
    /// Where it is, without symbolic links.
    pub path: PathBuf,
    /// The file system that it is on.
    pub mount: Mount,
    /// On NFSv4 and CephFS: the times on which its locks rest.
    pub timing: Option<Timing>,
    /// Why a directory that looks local may not be.
    pub doubt: Option<Doubt>,
    /// On CephFS without `--storage-lease`: the assumption on which the lease time rests.
    pub assumed: Option<&'static str>,
    /// On NFSv4: the restarts of the server.
    restarts: Option<Arc<Restarts>>,
}

impl Directory {
    /// Finds the lock directory that the settings specify, and examines its file system, so that a
    /// daemon refuses to start where a lock could be granted twice. On a file server it also works
    /// out the times by which holders stop before a lease expires. It creates the default directory
    /// for a daemon, but not for `--check`.
    ///
    /// # Errors
    /// If it does not exist, cannot be written, or locks in it cannot be trusted.
    pub(crate) fn find(settings: &Settings) -> Result<Self, DirectoryError> {
        if let Some(call) = system_calls::missing() {
            return Err(DirectoryError::Kernel(call));
        }
        let path = resolve_directory(&choose_path(settings)?)?;
        check_writable(&path)?;
        let Recognized { mount, doubt } = Mount::recognize(&path).map_err(|error| untrusted(&path, error))?;
        let timing = checked_timing(settings, &path, &mount)?;
        let restarts = match (&mount, timing) {
            (Mount::Nfs4(nfs), Some(timing)) => Some(watch_restarts(&path, nfs, timing)?),
            _ => None,
        };
        let assumed = lease_assumption(settings, &mount);
        Ok(Self { path, mount, timing, doubt, assumed, restarts })
    }

    /// Returns whether the directory is on an NFS server whose restarts the kernel does not show.
    /// If that server grants delegations, a lock can then be granted twice unnoticed.
    #[must_use]
    pub(crate) fn hides_restarts(&self) -> bool {
        self.restarts.as_ref().is_some_and(|restarts| !restarts.are_counted())
    }

    /// A file server can drop locks and carry out a call late, which takes more careful steps.
    /// Every file system that is not known to be local gets those, to be safe.
    ///
    /// # Errors
    /// If the directory's mode cannot be read.
    pub(crate) fn lock_dir(&self) -> io::Result<LockDirectory> {
        if self.mount == Mount::Local {
            return Ok(LockDirectory::new(self.path.clone()));
        }
        let mode = std::fs::metadata(&self.path)?.mode();
        let dir = self.daemon_dir();
        let network = Network::new(&self.mount, mode, self.timing, self.restarts.clone());
        Ok(LockDirectory::on(dir, Some(network)))
    }

    pub(crate) fn daemon_dir(&self) -> DaemonDir {
        DaemonDir::new(&self.path, &self.mount)
    }

    /// Keeps systemd-tmpfiles from deleting files here, which could admit a second holder. That
    /// lasts until both this process and its keeper have ended, and for as long as copies of the
    /// returned descriptors are open. This may wait for a file server.
    pub(crate) fn exclude_cleaners(&self) -> Vec<BorrowedFd<'static>> {
        cleaners::lock_directories(&self.daemon_dir(), &self.mount)
    }

    /// On CephFS, makes sure that no daemon of an earlier release uses the directory. Those lock
    /// other byte ranges there, and would grant the same locks again (decision 31).
    ///
    /// # Errors
    /// If such a daemon uses it, or if that cannot be checked.
    pub(crate) fn exclude_earlier_releases(&self) -> Result<(), DirectoryError> {
        let Mount::Ceph(_) = self.mount else { return Ok(()) };
        earlier_releases::exclude(&self.daemon_dir())
            .map_err(|error| DirectoryError::Gate { path: self.path.clone(), error })
    }

    /// Logs what an administrator should know about the file system when the daemon starts. On
    /// NFSv4, it also starts a thread that finds out whether the server grants delegations.
    ///
    /// A daemon must call this before it grants anything. A restart of such a server can give one
    /// lock to two hosts, and until the check has begun, a restart counts as harmless.
    pub(crate) fn log_and_check_delegations(&self) {
        if let Some(Doubt { found, remedy }) = &self.doubt {
            tracing::warn!(MESSAGE_ID = ids::STORAGE_UNPROVEN, "{found}; {remedy}");
        }
        match &self.mount {
            Mount::Local => {}
            Mount::Unknown { kind, known } => tracing::warn!(
                MESSAGE_ID = ids::STORAGE_UNPROVEN,
                "the lock directory is on {kind}: {}; {}",
                known.why,
                known.remedy
            ),
            Mount::Ceph(_) => self.log_ceph(),
            Mount::Nfs4(nfs) => {
                self.log_nfs_version(nfs);
                if let Some(restarts) = &self.restarts {
                    delegations::start_check(restarts);
                }
                self.log_nfs_risks(nfs);
            }
        }
    }

    fn log_ceph(&self) {
        if let Some(timing) = self.timing {
            tracing::info!("{}: {timing}", self.mount.describe());
        }
        if let Some(assumed) = self.assumed {
            tracing::warn!(MESSAGE_ID = ids::STORAGE_UNPROVEN, "{assumed}; {STATE_LEASE}");
        }
    }

    fn log_nfs_version(&self, nfs: &Nfs4) {
        if let Some(timing) = self.timing {
            tracing::info!("{} (NFS 4.{}): {timing}", nfs.source, nfs.minor);
        }
        if nfs.minor == 0 {
            tracing::warn!(
                MESSAGE_ID = ids::STORAGE_UNPROVEN,
                "the lock directory is on NFS 4.0: waiters are slow to notice a release there, and lock files stay \
                 until distrilock gc DIR runs on the server; mount it with vers=4.2"
            );
        }
    }

    fn log_nfs_risks(&self, nfs: &Nfs4) {
        if self.hides_restarts() {
            tracing::warn!(
                MESSAGE_ID = ids::STORAGE_UNPROVEN,
                "{RESTARTS_HIDDEN}: if it grants delegations, a lock can be granted twice then; {}",
                delegations::remedy(nfs)
            );
        }
        if Nfs4::lost_lock_recovery() == LostLockRecovery::On {
            tracing::warn!(
                MESSAGE_ID = ids::STORAGE_UNPROVEN,
                "the kernel silently takes lost locks again, so that a loss can go unnoticed; {STOP_RECOVERING}"
            );
        }
        if let Some(errors) = nfs.fatal_errors() {
            tracing::warn!(
                MESSAGE_ID = ids::STORAGE_UNPROVEN,
                "calls to the file server fail at once while the network is down ({errors}), and locks may be lost \
                 that would otherwise be kept; mount it with fatal_neterrors=none"
            );
        }
    }
}

/// Works out the timing for a file server that grants leases, and checks that holders stop before
/// their locks can be given away. Returns `None` on other file systems.
///
/// # Errors
/// If the lease time is unknown, or the timing is unsafe.
fn checked_timing(settings: &Settings, path: &Path, mount: &Mount) -> Result<Option<Timing>, DirectoryError> {
    let shown = match mount {
        Mount::Nfs4(nfs) => nfs.lease_seconds.map(Duration::from_secs),
        Mount::Ceph(_) => Ceph::lease(),
        Mount::Local | Mount::Unknown { .. } => return Ok(None),
    };
    let configured = match mount {
        Mount::Ceph(_) => Some(settings.storage_lease.unwrap_or(CEPH_LEASE)),
        _ => settings.storage_lease,
    };
    // Assuming too short a lease is safe, and assuming too long a one is not.
    let lease = match (shown, configured) {
        (Some(shown), Some(configured)) => shown.min(configured),
        (Some(lease), None) | (None, Some(lease)) => lease,
        (None, None) => return Err(DirectoryError::NoLease { path: path.to_owned() }),
    };
    let timing = Timing::new(lease, settings.storage_silence, settings.stop_time, settings.dead_after);
    timing.check().map_err(|error| DirectoryError::Timing { path: path.to_owned(), error })?;
    Ok(Some(timing))
}

/// Starts to watch the NFS server under `path` for restarts. After one, a server that grants
/// delegations can give one lock to two hosts.
///
/// # Errors
/// If the kernel's statistics of mounts cannot be read.
fn watch_restarts(path: &Path, nfs: &Nfs4, timing: Timing) -> Result<Arc<Restarts>, DirectoryError> {
    // `--storage-lease` may have shortened our lease time, but other hosts may trust their locks
    // for as long as the server's own.
    let longest_lease = match nfs.lease_seconds {
        Some(seconds) => timing.lease.max(Duration::from_secs(seconds)),
        None => timing.lease,
    };
    let restarts = Restarts::new(path, nfs, longest_lease).map_err(|error| untrusted(path, error.into()))?;
    Ok(Arc::new(restarts))
}

/// The assumption deserves a warning: a shorter time on the cluster could give a lock away while
/// its holder still works.
fn lease_assumption(settings: &Settings, mount: &Mount) -> Option<&'static str> {
    if !matches!(mount, Mount::Ceph(_)) || settings.storage_lease.is_some() {
        return None;
    }
    Some(if Ceph::lease().is_some() { RECONNECT_ASSUMED } else { ALL_ASSUMED })
}

fn choose_path(settings: &Settings) -> Result<PathBuf, DirectoryError> {
    if let Some(path) = &settings.directory {
        return Ok(path.clone());
    }
    if let Some(paths) = std::env::var_os("STATE_DIRECTORY") {
        // systemd.exec(5): several directories are separated by colons.
        return std::env::split_paths(&paths).next().ok_or(DirectoryError::Unknown);
    }
    let path = default_path().ok_or(DirectoryError::Unknown)?;
    let cannot_create = |error| unusable(&path, "cannot be created", error, "set another one with -d");
    if !settings.check {
        std::fs::create_dir_all(&path).map_err(cannot_create)?;
    } else if let Some(parent) = parent_of_missing(&path) {
        // A check creates nothing. It only finds out whether a daemon could.
        access(parent, AccessFlags::W_OK | AccessFlags::X_OK).map_err(|errno| cannot_create(errno.into()))?;
        return Err(DirectoryError::NotYet(path));
    }
    Ok(path)
}

/// The daemon keeps using the resolved path, so a symbolic link that changes later cannot move its
/// locks elsewhere.
fn resolve_directory(path: &Path) -> Result<PathBuf, DirectoryError> {
    let resolved = std::fs::canonicalize(path).map_err(|error| not_found(path, error))?;
    let metadata = std::fs::metadata(&resolved).map_err(|error| not_found(path, error))?;
    if !metadata.is_dir() {
        let error = io::ErrorKind::NotADirectory.into();
        return Err(unusable(&resolved, "is not a directory", error, "set the directory with -d"));
    }
    Ok(resolved)
}

/// Makes a daemon fail at its start rather than at each request. The error names the cause that has
/// to be fixed first.
fn check_writable(directory: &Path) -> Result<(), DirectoryError> {
    let Err(errno) = access(directory, AccessFlags::R_OK | AccessFlags::W_OK | AccessFlags::X_OK) else {
        return Ok(());
    };
    match Mount::under(directory) {
        Ok(_) | Err(MountError::Unreadable(_) | MountError::Nowhere(_)) => {}
        // "Read-only file system" is plainer than the option `ro`.
        Err(MountError::Option_ { .. }) if errno == Errno::EROFS => {}
        // Other permissions would not help below a mount that is missing, or on a file system that
        // is refused anyway.
        Err(error) => return Err(untrusted(directory, error)),
    }
    let remedy = match errno {
        // ProtectSystem= shows a service read-only mounts of writable file systems
        // (systemd.exec(5)).
        Errno::EROFS => "under systemd, add it to the unit's ReadWritePaths=; otherwise mount it read-write",
        _ => "run this as the user that it belongs to, or fix its owner or mode",
    };
    Err(unusable(directory, "cannot be written", errno.into(), remedy))
}

fn not_found(path: &Path, error: io::Error) -> DirectoryError {
    // Neither helps if the kernel does not understand its file server. That has its own remedy.
    if error.raw_os_error() == Some(nix::libc::EREMOTEIO) {
        return untrusted(path, error.into());
    }
    let remedy = if has_died(path) {
        "mount it again".into()
    } else {
        format!("create it, as in: install -d -m 0755 {}", shell::word(&path.to_string_lossy())).into()
    };
    DirectoryError::Unusable { path: path.to_owned(), what: "cannot be found", error, remedy }
}

fn unusable(path: &Path, what: &'static str, error: io::Error, remedy: &'static str) -> DirectoryError {
    DirectoryError::Unusable { path: path.to_owned(), what, error, remedy: remedy.into() }
}

fn untrusted(path: &Path, error: MountError) -> DirectoryError {
    DirectoryError::Mount { path: path.to_owned(), error: Box::new(error) }
}

/// Returns the nearest existing ancestor, or `None` if `path` itself exists.
fn parent_of_missing(path: &Path) -> Option<&Path> {
    let nearest_existing = path.ancestors().find(|ancestor| ancestor.exists())?;
    if nearest_existing == path { None } else { Some(nearest_existing) }
}

/// Returns the lock directory of a daemon that was started by hand without one.
#[must_use]
pub(crate) fn default_path() -> Option<PathBuf> {
    Some(user_state_directory()?.join("distrilock"))
}

/// Relative paths are ignored, since they would make the lock directory depend on where the daemon
/// was started.
fn user_state_directory() -> Option<PathBuf> {
    if let Some(state_home) = std::env::var_os("XDG_STATE_HOME")
        && Path::new(&state_home).is_absolute()
    {
        return Some(state_home.into());
    }
    let home = std::env::var_os("HOME")?;
    let state_home = Path::new(&home).join(".local/state");
    if state_home.is_absolute() { Some(state_home) } else { None }
}
