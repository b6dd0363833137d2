//! [`Network`]: what all lock files of a directory on a network file system have in common.

pub(crate) mod backend;
pub(crate) mod delegations;
pub(super) mod earlier_releases;
pub(super) mod executor;
pub(crate) mod lease;
mod lease_time;
pub(crate) mod presence;
pub(crate) mod restarts;
pub(crate) mod timing;
mod unlink_guard;
pub(crate) mod unlink_helper;

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::uio::pread;

use super::daemon_dir::{DaemonDir, file_mode};
use super::mount::{Ceph, Mount};
use super::ofd_lock;
use super::ranges::{Range, lowered};
use crate::base::clock::{millis, now_ms};
use crate::base::sync::locked;
use crate::limits::{STORAGE_CHECK_MS, UNLINK_MS_MAX};
use crate::systemd::ids;
use backend::Backend;
use distrilock_engine::Mode;
use distrilock_engine::steps::call::CallResult;
use distrilock_protocol::name::LockName;
use lease::Lease;
use lease_time::LeaseTime;
use restarts::{Restarts, UNREAD};
use timing::Timing;
use unlink_guard::{UnlinkGuard, gate_failed};

/// A network file system, as far as lock files are concerned.
#[derive(Debug)]
pub(crate) struct Network {
    /// `None` where a read through a locked descriptor would prove nothing
    /// (docs/internals/mechanisms.md).
    lease: Option<Lease>,
    /// Where there is a lease.
    lease_time: Option<LeaseTime>,
    /// On NFSv4.
    restarts: Option<Arc<Restarts>>,
    backend: Backend,
    server: String,
    deletes: bool,
    permissions: u32,
    gate: Mutex<UnlinkGuard>,
}

impl Network {
    /// The file system `mount`. `directory_mode` is the lock directory's mode; `timing` is that of
    /// a server that grants leases.
    #[must_use]
    pub(crate) fn new(
        mount: &Mount,
        directory_mode: u32,
        timing: Option<Timing>,
        restarts: Option<Arc<Restarts>>,
    ) -> Self {
        let backend = match mount {
            Mount::Nfs4(nfs) => Backend::Nfs4(nfs.minor),
            Mount::Ceph(_) => Backend::Ceph,
            Mount::Local | Mount::Unknown { .. } => Backend::Unknown,
        };
        let timing = timing.filter(|_| backend != Backend::Unknown);
        let permissions = file_mode(directory_mode);
        Self {
            lease: timing.map(|timing| Lease::new(now_ms(), millis(timing.silence))),
            lease_time: timing.map(LeaseTime::new),
            restarts,
            backend,
            server: mount.server().to_owned(),
            deletes: backend != Backend::Nfs4(0) && timing.is_some(),
            permissions,
            gate: Mutex::new(UnlinkGuard::new(backend, permissions)),
        }
    }

    /// Locks a name's byte of the gate, or unlocks it.
    pub(super) fn gate(&self, dir: &DaemonDir, name: &LockName, mode: Option<Mode>) -> CallResult {
        let mut reopened = false;
        loop {
            let entered = locked(&self.gate).enter(dir, self.epoch(), name, mode);
            let (file, place) = match entered {
                Ok(Some(entered)) => entered,
                Ok(None) => return CallResult::No,
                Err(error) => return gate_failed(dir, error.raw_os_error().map_or(Errno::EIO, Errno::from_raw)),
            };
            // Not under the mutex: the call may take as long as the server does not answer.
            let set = ofd_lock::set(&file.0, mode, (place, 1));
            if set == Ok(true) {
                return CallResult::Yes;
            }
            let reopen = !reopened && matches!(set, Err(Errno::EIO | Errno::EBADF | Errno::ESTALE));
            locked(&self.gate).refused(place, reopen);
            match set {
                Ok(_) => return CallResult::No,
                Err(_) if reopen => reopened = true,
                Err(errno) => return gate_failed(dir, errno),
            }
        }
    }

    /// Another descriptor of the open file through which a name's byte of the gate is locked: the
    /// lock lasts until both are closed.
    pub(super) fn share_gate(&self, name: &LockName) -> io::Result<File> {
        let gate = locked(&self.gate).locked_through(name);
        gate.expect("the gate is locked before a file is deleted").try_clone()
    }

    /// This host's locks are gone: closes the gate. On CephFS, as long as one of them stays there,
    /// no daemon of this host can use the gate.
    pub(crate) fn leave_gate(&self) {
        locked(&self.gate).leave();
    }

    /// This host's lease on the server, where it can be watched.
    #[must_use]
    pub(crate) fn lease(&self) -> Option<&Lease> {
        self.lease.as_ref()
    }

    /// The times in force, where there is a lease.
    #[must_use]
    pub(crate) fn timing(&self) -> Option<Timing> {
        self.lease_time.as_ref().map(LeaseTime::timing)
    }

    /// Follows what may have changed with a restart of an NFS server: its lease time, and whether
    /// it grants delegations. This does not wait for the server.
    pub(crate) fn follow_nfs_server(&self) {
        let Some(restarts) = &self.restarts else { return };
        self.read_lease_time(restarts.read_lease());
        delegations::look_again(restarts);
    }

    /// Follows the timeouts of a CephFS where the kernel shows them, but only down: a longer one
    /// may be that of another cluster. This may wait for the kernel's client.
    pub(crate) fn follow_ceph_cluster(&self) {
        if let (Backend::Ceph, Some(timing)) = (self.backend, self.timing())
            && let Some(shown) = Ceph::lease()
        {
            self.read_lease_time(Some(shown.min(timing.lease)));
        }
    }

    fn read_lease_time(&self, shown: Option<Duration>) {
        if let Some((time, lease)) = self.lease_time.as_ref().zip(self.lease.as_ref()) {
            time.read(shown, now_ms(), lease);
        }
    }

    /// Sessions of the previous process were told that they may take this long to stop.
    pub(crate) fn promise_stop_time(&self, stop: Duration) {
        if let Some((time, lease)) = self.lease_time.as_ref().zip(self.lease.as_ref()) {
            time.promise(stop, lease);
        }
    }

    /// The minor version of NFSv4, if it is that.
    #[must_use]
    pub(crate) fn minor(&self) -> Option<u8> {
        if let Backend::Nfs4(minor) = self.backend { Some(minor) } else { None }
    }

    /// What keeps the locks.
    #[must_use]
    pub(crate) fn backend(&self) -> Backend {
        self.backend
    }

    /// The address of the NFS server, if it is one.
    #[must_use]
    pub(crate) fn server(&self) -> &str {
        &self.server
    }

    /// Whether lock files may be deleted from this host.
    pub(super) fn deletes(&self) -> bool {
        self.deletes
    }

    /// How long a deletion may last, in milliseconds, from the last proof that the server knows the
    /// lock under which it deletes. Then the process that makes the deletion is killed.
    pub(super) fn unlink_ms(&self) -> u64 {
        self.lease.as_ref().map_or(UNLINK_MS_MAX, |lease| timing::unlink_ms(lease.silence_ms()))
    }

    /// The mode of a new lock file, whatever the umask: daemons on other hosts have to open it,
    /// possibly as other users.
    pub(super) fn permissions(&self) -> u32 {
        self.permissions
    }

    /// Whether a read through a locked descriptor proves the lock.
    pub(super) fn proves(&self) -> bool {
        self.lease.is_some()
    }

    /// The lease's current [epoch](Lease::epoch).
    pub(super) fn epoch(&self) -> u64 {
        self.lease.as_ref().map_or(0, Lease::epoch)
    }

    /// Believes no lock for a lease time, if the server has restarted in such a way that two hosts
    /// may get the same one.
    pub(crate) fn look_for_restart(&self) {
        let Some((lease, restarts)) = self.lease.as_ref().zip(self.restarts.as_ref()) else { return };
        if let Some(restart) = restarts.unnoticed() {
            // The server may have come back with a longer lease, on which other hosts rely.
            restarts.read_lease();
            lease.doubt_until(now_ms() + millis(restarts.lease()));
            // Only now, so that no other thread believes a lock in between.
            if restarts.notice(restart) {
                tracing::error!(
                    MESSAGE_ID = ids::LEASE_LOST,
                    "{}: all locks count as lost, and none is granted for {} s; {}",
                    if restart == UNREAD {
                        "/proc/self/mountstats does not show whether the file server has restarted, and it may grant \
                         delegations"
                    } else {
                        "the file server had forgotten this host, as after a restart, and grants delegations"
                    },
                    restarts.lease().as_secs(),
                    delegations::remedy(&restarts.nfs)
                );
            }
        }
    }

    /// Whether no lock is believed just now, whatever the server says.
    #[must_use]
    pub(crate) fn is_in_doubt(&self) -> bool {
        self.lease.as_ref().is_some_and(|lease| !lease.is_relied_on() || lease.doubted_ms(now_ms()) > 0)
    }

    /// Whether a lock that was proven in that epoch is certainly still held now. After a restart of
    /// the server, this waits until it is known whether the server grants delegations.
    pub(super) fn is_unbroken_since(&self, epoch: u64) -> bool {
        while self.restarts.as_ref().is_some_and(|restarts| restarts.is_undecided()) {
            std::thread::sleep(Duration::from_millis(STORAGE_CHECK_MS));
        }
        // A lock that was granted by the host itself since the restart is noticed here.
        self.look_for_restart();
        self.lease.as_ref().is_none_or(|lease| lease.is_unbroken_since(epoch, now_ms()))
    }

    /// Asks the server whether it still knows the locks of an open file, which has locked `range`
    /// in this mode. This may take as long as the server does not answer. Returns the epoch in
    /// which they are proven, or `None` if they are gone.
    ///
    /// # Errors
    /// If the answer says nothing about the locks.
    pub(super) fn prove(&self, file: impl AsFd, mode: Mode, range: Range) -> Result<Option<u64>, Errno> {
        // If the lease breaks between here and the answer, the answer proves nothing, even if it
        // was given before.
        let (epoch, sent_ms) = (self.epoch(), now_ms());
        // On CephFS a read is answered without the servers that keep the locks. They have to say
        // something first, and the read then shows whether they speak to the client that locked the
        // file, or to one that had to begin anew.
        let asked = match self.backend {
            Backend::Ceph => ofd_lock::in_the_way(file.as_fd(), mode, lowered(range)),
            Backend::Nfs4(_) | Backend::Unknown => Ok(None),
        };
        let answer = match asked {
            // Another host could not have it if this one had its own.
            Ok(Some(_)) => Err(Errno::EIO),
            Ok(None) => pread(file, &mut [0; 8], 0).map(drop),
            Err(errno) => Err(errno),
        };
        match answer {
            Ok(()) => {
                if let Some(lease) = &self.lease {
                    lease.heard(sent_ms);
                }
                Ok(Some(epoch))
            }
            Err(errno) if self.means_lost(errno) => {
                if let Some(lease) = &self.lease {
                    lease.broken();
                }
                Ok(None)
            }
            Err(errno) => Err(errno),
        }
    }

    /// Whether an error means that the server has forgotten the file, or this host's locks.
    pub(super) fn means_lost(&self, errno: Errno) -> bool {
        // ceph-fuse says the first one when its session was ended, and the kernel the second one
        // when ceph-fuse is gone.
        let by_client = self.backend == Backend::Ceph && matches!(errno, Errno::ESHUTDOWN | Errno::ENOTCONN);
        by_client || may_be_dropped(&errno.into())
    }
}

/// Whether calls fail with this error when a file server has dropped what the host had open.
#[must_use]
pub(crate) fn may_be_dropped(error: &io::Error) -> bool {
    matches!(error.raw_os_error().map(Errno::from_raw), Some(Errno::EIO | Errno::ESTALE | Errno::EBADF))
}
