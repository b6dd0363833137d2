//! The lock directory: where it is, and whether its file system can be trusted with locks.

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
use super::lock_directory::Files;
use super::mount::{Ceph, Doubt, Mount, MountError, Nfs4, has_died};
use super::network::Network;
use super::network::delegations;
use super::network::earlier_releases;
use super::network::restarts::Restarts;
use super::network::timing::{Timing, TimingError};
use super::system_calls;
use crate::settings::Settings;
use crate::systemd::ids;
use distrilock_client::shell;

/// After how much silence of a host CephFS gives its locks away: `mds_reconnect_timeout`, which no
/// client can read, has this default, and the other times are longer (docs/operating/nfs.md).
const CEPH_LEASE: Duration = Duration::from_secs(45);

const RECONNECT_ASSUMED: &str = "the cluster's mds_reconnect_timeout cannot be read, and is assumed to be 45 s or more";
const ALL_ASSUMED: &str = "the cluster's timeouts cannot be read, and are assumed to be 45 s or more";

/// What to do about a lease time that is [assumed](Directory::assumed).
pub(crate) const STATE_LEASE: &str =
    "look them up on the cluster, and give the daemons the shortest as --storage-lease (docs/operating/cephfs.md)";

/// What it means if a directory [hides restarts](Directory::hides_restarts).
pub(crate) const RESTARTS_HIDDEN: &str = "/proc/self/mountstats does not show when the file server restarts";

/// What to do if the kernel [recovers lost locks](Nfs4::recovers_lost_locks).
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
    /// On CephFS: what the lease time takes for granted, unless `--storage-lease` says it.
    pub assumed: Option<&'static str>,
    /// On NFSv4: the restarts of the server.
    restarts: Option<Arc<Restarts>>,
}

impl Directory {
    /// Finds the directory that the settings mean. Creates the default one for a daemon, but not
    /// for `--check`.
    ///
    /// # Errors
    /// If it does not exist, cannot be written, or locks in it cannot be trusted.
    pub(crate) fn find(settings: &Settings) -> Result<Self, DirectoryError> {
        if let Some(call) = system_calls::missing() {
            return Err(DirectoryError::Kernel(call));
        }
        let path = usable(settings)?;
        let (mount, doubt) = Mount::with_doubt(&path)
            .map_err(|error| DirectoryError::Mount { path: path.clone(), error: error.into() })?;
        let timing = timing(settings, &path, &mount)?;
        let restarts = match (&mount, timing) {
            // Other hosts may believe in their locks for as long as the server's own lease.
            (Mount::Nfs4(nfs), Some(timing)) => {
                let lease =
                    nfs.lease_seconds.map_or(timing.lease, |seconds| timing.lease.max(Duration::from_secs(seconds)));
                Restarts::of(&path, nfs, lease).map(Arc::new).map(Some)
            }
            _ => Ok(None),
        };
        let restarts =
            restarts.map_err(|error| DirectoryError::Mount { path: path.clone(), error: Box::new(error.into()) })?;
        let is_assumed = matches!(mount, Mount::Ceph(_)) && settings.storage_lease.is_none();
        let assumed = is_assumed.then(|| if Ceph::lease().is_some() { RECONNECT_ASSUMED } else { ALL_ASSUMED });
        Ok(Self { path, mount, timing, doubt, assumed, restarts })
    }

    /// Whether it is on an NFS server whose restarts the kernel does not show.
    #[must_use]
    pub(crate) fn hides_restarts(&self) -> bool {
        self.restarts.as_ref().is_some_and(|restarts| !restarts.are_counted())
    }

    /// Its lock files.
    ///
    /// # Errors
    /// If its mode cannot be read.
    pub(crate) fn files(&self) -> io::Result<Files> {
        if self.mount == Mount::Local {
            return Ok(Files::new(self.path.clone()));
        }
        let mode = std::fs::metadata(&self.path)?.mode();
        Ok(Files::on(self.daemon_dir(), Some(Network::new(&self.mount, mode, self.timing, self.restarts.clone()))))
    }

    pub(crate) fn daemon_dir(&self) -> DaemonDir {
        DaemonDir::new(&self.path, &self.mount)
    }

    /// Keeps systemd-tmpfiles out until this process and its keeper have ended, and for as long as
    /// copies of the returned descriptors are open. This may wait for a file server.
    pub(crate) fn exclude_cleaners(&self) -> Vec<BorrowedFd<'static>> {
        cleaners::lock_directories(&self.daemon_dir(), &self.mount)
    }

    /// Makes sure that no daemon of an earlier release uses it, where that would grant the same
    /// locks again.
    ///
    /// # Errors
    /// If there is one.
    pub(crate) fn exclude_earlier_releases(&self) -> Result<(), DirectoryError> {
        let Mount::Ceph(_) = self.mount else { return Ok(()) };
        earlier_releases::exclude(&self.daemon_dir())
            .map_err(|error| DirectoryError::Gate { path: self.path.clone(), error })
    }

    /// Logs what an administrator should know about the file system when the daemon starts.
    pub(crate) fn log(&self) {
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
            Mount::Ceph(_) => {
                if let Some(timing) = self.timing {
                    tracing::info!("{}: {timing}", self.mount.describe());
                }
                if let Some(assumed) = self.assumed {
                    tracing::warn!(MESSAGE_ID = ids::STORAGE_UNPROVEN, "{assumed}; {STATE_LEASE}");
                }
            }
            Mount::Nfs4(nfs) => {
                if let Some(timing) = self.timing {
                    tracing::info!("{} (NFS 4.{}): {timing}", nfs.source, nfs.minor);
                }
                if nfs.minor == 0 {
                    tracing::warn!(
                        MESSAGE_ID = ids::STORAGE_UNPROVEN,
                        "the lock directory is on NFS 4.0: waiters are slow to notice a release there, and lock files \
                         stay until distrilock gc runs on the server; mount it with vers=4.2"
                    );
                }
                if let Some(restarts) = &self.restarts {
                    delegations::watch(restarts);
                }
                if self.hides_restarts() {
                    tracing::warn!(
                        MESSAGE_ID = ids::STORAGE_UNPROVEN,
                        "{RESTARTS_HIDDEN}: if it grants delegations, a lock can be granted twice then; {}",
                        delegations::remedy(nfs)
                    );
                }
                if Nfs4::recovers_lost_locks() == Some(true) {
                    tracing::warn!(
                        MESSAGE_ID = ids::STORAGE_UNPROVEN,
                        "the kernel silently takes lost locks again, so that a loss can go unnoticed; {STOP_RECOVERING}"
                    );
                }
                if let Some(errors) = nfs.fatal_errors() {
                    tracing::warn!(
                        MESSAGE_ID = ids::STORAGE_UNPROVEN,
                        "calls to the file server fail at once while the network is down ({errors}), and locks may be \
                         lost that would otherwise be kept; mount it with fatal_neterrors=none"
                    );
                }
            }
        }
    }
}

fn timing(settings: &Settings, path: &Path, mount: &Mount) -> Result<Option<Timing>, DirectoryError> {
    let (shown, usual) = match mount {
        Mount::Nfs4(nfs) => (nfs.lease_seconds.map(Duration::from_secs), None),
        Mount::Ceph(_) => (Ceph::lease(), Some(CEPH_LEASE)),
        Mount::Local | Mount::Unknown { .. } => return Ok(None),
    };
    let lease = shown.into_iter().chain(settings.storage_lease.or(usual)).min();
    let lease = lease.ok_or_else(|| DirectoryError::NoLease { path: path.to_owned() })?;
    let (silence, stop) = (settings.storage_silence, settings.stop_time);
    let timing = Timing::of(lease, silence, stop, settings.dead_after);
    timing.check().map_err(|error| DirectoryError::Timing { path: path.to_owned(), error })?;
    Ok(Some(timing))
}

fn usable(settings: &Settings) -> Result<PathBuf, DirectoryError> {
    let unusable = |path: &Path, what, error, remedy: &'static str| DirectoryError::Unusable {
        path: path.to_owned(),
        what,
        error,
        remedy: remedy.into(),
    };
    let path = match (&settings.directory, std::env::var_os("STATE_DIRECTORY")) {
        (Some(path), _) => path.clone(),
        // systemd.exec(5): several directories are separated by colons.
        (None, Some(paths)) => std::env::split_paths(&paths).next().ok_or(DirectoryError::Unknown)?,
        (None, None) => {
            let path = default_path().ok_or(DirectoryError::Unknown)?;
            let unfit = |error| unusable(&path, "cannot be created", error, "set another one with -d");
            if !settings.check {
                std::fs::create_dir_all(&path).map_err(unfit)?;
            } else if let Some(parent) = parent_of_missing(&path) {
                // Looking at a directory does not create it.
                access(parent, AccessFlags::W_OK | AccessFlags::X_OK).map_err(|errno| unfit(errno.into()))?;
                return Err(DirectoryError::NotYet(path));
            }
            path
        }
    };
    let unfound = |error: io::Error| {
        let remedy = if has_died(&path) {
            "mount it again".into()
        } else {
            format!("create it, as in: install -d -m 0755 {}", shell::word(&path.to_string_lossy())).into()
        };
        DirectoryError::Unusable { path: path.clone(), what: "cannot be found", error, remedy }
    };
    let resolved = std::fs::canonicalize(&path).map_err(unfound)?;
    if !std::fs::metadata(&resolved).map_err(unfound)?.is_dir() {
        let error = io::ErrorKind::NotADirectory.into();
        return Err(unusable(&resolved, "is not a directory", error, "set the directory with -d"));
    }
    access(&resolved, AccessFlags::R_OK | AccessFlags::W_OK | AccessFlags::X_OK).map_err(|errno| {
        // Other permissions would not help below a mount that is missing, or on a file system that
        // is refused anyway.
        match Mount::under(&resolved) {
            Ok(_) | Err(MountError::Unreadable(_) | MountError::Nowhere(_)) => {}
            // "Read-only file system" is plainer than the option `ro`.
            Err(MountError::Option_ { .. }) if errno == Errno::EROFS => {}
            Err(unfit) => return DirectoryError::Mount { path: resolved.clone(), error: unfit.into() },
        }
        let remedy = match errno {
            Errno::EROFS => "mount it read-write",
            _ => "run this as the user that it belongs to, or fix its owner or mode",
        };
        unusable(&resolved, "cannot be written", errno.into(), remedy)
    })?;
    Ok(resolved)
}

/// The nearest ancestor of a missing directory; `None` if the directory exists.
fn parent_of_missing(path: &Path) -> Option<&Path> {
    path.ancestors().find(|place| place.exists()).filter(|place| *place != path)
}

/// The directory of a daemon that was started by hand without one.
#[must_use]
pub(crate) fn default_path() -> Option<PathBuf> {
    Some(state_folder()?.join("distrilock"))
}

fn state_folder() -> Option<PathBuf> {
    let absolute = |path: &PathBuf| path.is_absolute();
    let state = std::env::var_os("XDG_STATE_HOME").map(PathBuf::from).filter(absolute);
    state.or_else(|| std::env::var_os("HOME").map(|home| Path::new(&home).join(".local/state")).filter(absolute))
}
