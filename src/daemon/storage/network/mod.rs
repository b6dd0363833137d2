//! [`Network`]: what all lock files of a directory on a network file system have in common. It
//! decides whether this host's locks can be trusted, and whether it may delete lock files.
//!
//! - `lease` records when the server last answered, and `timing` and `lease_time` say how much
//!   silence is safe. `presence` has the file through which the daemon keeps asking.
//! - `restarts` and `delegations` detect the one kind of server restart that can grant a lock
//!   twice.
//! - `executor` makes the system calls on lock files. `unlink_guard` (the gate) and `unlink_helper`
//!   make their deletion safe.
//! - `earlier_releases` keeps incompatible daemons off a CephFS.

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
use super::ranges::{ByteRange, lowered};
use crate::base::clock;
use crate::base::sync::locked;
use crate::limits::{STORAGE_CHECK_MS, UNLINK_MS_MAX};
use crate::systemd::ids;
use backend::Backend;
use distrilock_engine::Mode;
use distrilock_engine::steps::call::CallResult;
use distrilock_engine::time::Millis;
use distrilock_protocol::name::LockName;
use lease::Lease;
use lease_time::LeaseTime;
use restarts::{Restart, Restarts};
use timing::Timing;
use unlink_guard::{UnlinkGuard, gate_failed};

/// A network file system, as far as lock files are concerned.
#[derive(Debug)]
pub(crate) struct Network {
    /// `None` where a read through a locked descriptor would prove nothing
    /// (docs/internals/mechanisms.md).
    lease: Option<Lease>,
    /// Present exactly if `lease` is.
    lease_time: Option<LeaseTime>,
    /// Present on NFSv4.
    restarts: Option<Arc<Restarts>>,
    backend: Backend,
    server: String,
    deletes: bool,
    permissions: u32,
    gate: Mutex<UnlinkGuard>,
}

/// The server's answer to the question whether it still knows the locks of an open file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Proof {
    /// It does. The proof holds for as long as this [epoch](Lease::epoch) of the lease lasts.
    Held { epoch: u64 },
    /// The locks are gone.
    Lost,
}

impl Network {
    /// `directory_mode` is the lock directory's mode, from which new files get theirs. `timing` is
    /// given for a server that grants leases, whose silence counts from this call. `restarts` is
    /// given on NFSv4.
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
        // On an unknown file system a read proves nothing, so no lease can be watched.
        let timing = if backend == Backend::Unknown { None } else { timing };
        // A deletion must end within the lease, so it needs one. NFS 4.0 has no sessions that
        // would protect against a late request (decision 8).
        let deletes = timing.is_some() && backend != Backend::Nfs4(0);
        let permissions = file_mode(directory_mode);
        Self {
            lease: timing.map(|timing| Lease::new(clock::now(), clock::span(timing.silence))),
            lease_time: timing.map(LeaseTime::new),
            restarts,
            backend,
            server: mount.server().to_owned(),
            deletes,
            permissions,
            gate: Mutex::new(UnlinkGuard::new(backend, permissions)),
        }
    }

    /// Locks a name's byte of the gate in `mode`, or unlocks it if `mode` is `None`. A process
    /// locks the byte shared to open the name's file, and exclusively to delete it.
    ///
    /// Returns `No` if another process, or another thread of this one, is using the byte. If the
    /// server has forgotten the open gate, this reopens it and tries once more.
    pub(super) fn set_gate(&self, dir: &DaemonDir, name: &LockName, mode: Option<Mode>) -> CallResult {
        let mut has_reopened = false;
        loop {
            let prepared = locked(&self.gate).prepare_call(dir, self.epoch(), name, mode);
            let byte = match prepared {
                Ok(Some(byte)) => byte,
                Ok(None) => return CallResult::No,
                Err(error) => return gate_failed(dir, error.raw_os_error().map_or(Errno::EIO, Errno::from_raw)),
            };
            // The mutex is not held here: the call blocks while the server does not answer.
            let result = ofd_lock::set(&byte.file.0, mode, ByteRange::byte(byte.offset));
            let is_unlock = mode.is_none();
            if result == Ok(true) {
                if is_unlock {
                    locked(&self.gate).forget(byte.offset);
                }
                return CallResult::Yes;
            }

            let is_forgotten = matches!(result, Err(Errno::EIO | Errno::EBADF | Errno::ESTALE));
            let should_reopen = is_forgotten && !has_reopened;
            let mut gate = locked(&self.gate);
            gate.forget(byte.offset);
            // After a failed unlock, closing the file is the other way to drop the lock.
            if should_reopen || is_unlock {
                gate.close();
            }
            drop(gate);

            match result {
                Ok(_) => return CallResult::No,
                Err(_) if should_reopen => has_reopened = true,
                Err(errno) => return gate_failed(dir, errno),
            }
        }
    }

    /// Duplicates the gate's descriptor for the helper process that deletes a name's file. The lock
    /// then lasts as long as the helper, even if this process dies.
    pub(super) fn share_gate(&self, name: &LockName) -> io::Result<File> {
        let gate = locked(&self.gate).locked_through(name);
        gate.expect("the gate is locked before a file is deleted").try_clone()
    }

    /// Call this after this host's locks were lost. On CephFS, no daemon of this host can use the
    /// gate while one of the lost locks remains on it.
    pub(crate) fn close_gate(&self) {
        locked(&self.gate).close();
    }

    #[must_use]
    pub(crate) fn lease(&self) -> Option<&Lease> {
        self.lease.as_ref()
    }

    #[must_use]
    pub(crate) fn timing(&self) -> Option<Timing> {
        self.lease_time.as_ref().map(LeaseTime::timing)
    }

    /// Picks up what may change when an NFS server restarts: its lease time, and whether it grants
    /// delegations. Call it periodically. It does not wait for the server.
    pub(crate) fn recheck_nfs_server(&self) {
        let Some(restarts) = &self.restarts else { return };
        self.record_lease_time(restarts.read_lease());
        delegations::recheck_after_restart(restarts);
    }

    /// Shortens the lease time if the kernel shows a shorter timeout of a CephFS, so that holders
    /// still stop before the cluster gives a silent host's locks away. It never grows, because a
    /// longer timeout may belong to another cluster. This may wait for the kernel's client, and
    /// does nothing on other file systems.
    pub(crate) fn recheck_ceph_timeout(&self) {
        let Some(timing) = self.timing() else { return };
        if self.backend == Backend::Ceph
            && let Some(shown) = Ceph::lease()
        {
            self.record_lease_time(Some(shown.min(timing.lease)));
        }
    }

    fn record_lease_time(&self, shown: Option<Duration>) {
        if let Some(lease_time) = &self.lease_time
            && let Some(lease) = &self.lease
        {
            lease_time.record(shown, clock::now(), lease);
        }
    }

    /// Takes over the stop time that the previous process has told its clients.
    pub(crate) fn promise_stop_time(&self, stop: Duration) {
        if let Some(lease_time) = &self.lease_time
            && let Some(lease) = &self.lease
        {
            lease_time.promise(stop, lease);
        }
    }

    /// Returns the minor version of NFSv4.
    #[must_use]
    pub(crate) fn minor(&self) -> Option<u8> {
        match self.backend {
            Backend::Nfs4(minor) => Some(minor),
            Backend::Ceph | Backend::Unknown => None,
        }
    }

    #[must_use]
    pub(crate) fn backend(&self) -> Backend {
        self.backend
    }

    /// Returns the address of the NFS server. It is empty on other file systems.
    #[must_use]
    pub(crate) fn server(&self) -> &str {
        &self.server
    }

    /// Returns whether lock files may be deleted from this host. That is safe only if a delayed
    /// deletion cannot remove a file that another host has locked since, which rules out NFS 4.0
    /// and file systems without a known lease.
    pub(super) fn deletes(&self) -> bool {
        self.deletes
    }

    /// Returns how long the deletion of a lock file may last, counted from the last proof that the
    /// server knows the lock under which it deletes. After that, the deleting process is killed: a
    /// deletion that outlasted the lease could remove a file that another host has locked since.
    pub(super) fn unlink_time_max(&self) -> Millis {
        match &self.lease {
            Some(lease) => timing::unlink_time_max(lease.tolerated_silence()),
            None => Millis(UNLINK_MS_MAX),
        }
    }

    /// Returns the mode of a new lock file, whatever the umask: daemons on other hosts have to open
    /// it, possibly as other users.
    pub(super) fn permissions(&self) -> u32 {
        self.permissions
    }

    /// Returns whether this file system refuses a read through a descriptor whose locks it has
    /// dropped, so that a successful read confirms them.
    pub(super) fn proves(&self) -> bool {
        self.lease.is_some()
    }

    pub(super) fn epoch(&self) -> u64 {
        self.lease.as_ref().map_or(0, Lease::epoch)
    }

    /// Checks whether a server that grants delegations has restarted, after which two hosts can get
    /// the same lock (decision 32). If so, no lock is trusted for one lease time.
    pub(crate) fn check_for_restart(&self) {
        let Some(lease) = &self.lease else { return };
        let Some(restarts) = &self.restarts else { return };
        let Some(restart) = restarts.unhandled() else { return };
        // The server may have come back with a longer lease, on which other hosts rely. If that
        // cannot be read, the longest one seen so far counts.
        restarts.read_lease();
        lease.doubt_until(clock::now() + clock::span(restarts.longest_lease()));
        // The doubt must be set first. Otherwise another thread could find neither a restart nor a
        // doubt, and trust a lock.
        let is_first_to_handle = restarts.mark_handled(restart);
        if !is_first_to_handle {
            return;
        }
        let cause = match restart {
            Restart::Seen(_) => "the file server had forgotten this host, as after a restart, and grants delegations",
            Restart::Assumed => {
                "/proc/self/mountstats does not show whether the file server has restarted, and it may grant \
                 delegations"
            }
        };
        tracing::error!(
            MESSAGE_ID = ids::LEASE_LOST,
            "{cause}: all locks count as lost, and none is granted for {} s; {}",
            restarts.longest_lease().as_secs(),
            delegations::remedy(&restarts.nfs)
        );
    }

    /// Returns true if no lock is trusted at the moment, whatever the server answers: its lease
    /// time is too short or unknown, or it has recently restarted and grants delegations. Holders
    /// are then told that their locks are lost, and no new lock is granted.
    #[must_use]
    pub(crate) fn is_in_doubt(&self) -> bool {
        let Some(lease) = &self.lease else { return false };
        !lease.is_relied_on() || lease.doubted_for(clock::now()) > Millis::ZERO
    }

    /// Returns whether a lock that the server confirmed in `epoch` is certainly still held.
    ///
    /// After a restart of the server, this blocks until it is known whether the server grants
    /// delegations, since only then can a restart give a lock to two hosts.
    pub(super) fn is_unbroken_since(&self, epoch: u64) -> bool {
        if let Some(restarts) = &self.restarts {
            while restarts.is_undecided() {
                std::thread::sleep(Duration::from_millis(STORAGE_CHECK_MS));
            }
        }
        // Since a restart, this host may have granted itself the lock under a delegation. This
        // check catches that before the lock is trusted.
        self.check_for_restart();
        match &self.lease {
            Some(lease) => lease.is_unbroken_since(epoch, clock::now()),
            // Where no lease can be watched, locks are never declared lost (decision 9).
            None => true,
        }
    }

    /// Asks the server whether it still knows the locks of an open file, which has locked `range`
    /// in `mode`. Linux does not report a lock that the server has dropped, so the daemon has to
    /// ask. The answer is recorded in the lease: a confirmation ends the server's silence, and a
    /// loss starts a new epoch, in which earlier proofs do not count. This blocks while the server
    /// does not answer.
    ///
    /// # Errors
    /// If the answer says nothing about the locks.
    fn prove(&self, file: impl AsFd, mode: Mode, range: ByteRange) -> Result<Proof, Errno> {
        // Both are taken before the call. If the epoch ends while the call is under way, the answer
        // must not count for the next one: the server may have given it earlier.
        let epoch = self.epoch();
        let sent_at = clock::now();
        match self.read_through_lock(file, mode, range) {
            Ok(()) => {
                if let Some(lease) = &self.lease {
                    lease.record_answer(sent_at);
                }
                Ok(Proof::Held { epoch })
            }
            Err(errno) if self.means_lost(errno) => {
                // The host's other locks may be gone as well, so each has to be proven again.
                if let Some(lease) = &self.lease {
                    lease.start_new_epoch();
                }
                Ok(Proof::Lost)
            }
            Err(errno) => Err(errno),
        }
    }

    /// Makes the calls that succeed only while the server knows the file's lock on `range`. The
    /// file was opened with `O_DIRECT`, so the read bypasses the caches.
    fn read_through_lock(&self, file: impl AsFd, mode: Mode, range: ByteRange) -> Result<(), Errno> {
        // On CephFS, reads are not answered by the metadata servers, which keep the locks. So we
        // ask those first. The read then shows that the descriptor belongs to this host's present
        // session with them, and not to one that has ended (decision 31).
        if self.backend == Backend::Ceph {
            let conflict = ofd_lock::in_the_way(file.as_fd(), mode, lowered(range))?;
            if conflict.is_some() {
                // Nobody could have a conflicting lock if we still had ours. EIO means "lost".
                return Err(Errno::EIO);
            }
        }
        pread(file, &mut [0; 8], 0)?;
        Ok(())
    }

    /// Returns whether an error means that the server has forgotten the file or this host's locks.
    pub(super) fn means_lost(&self, errno: Errno) -> bool {
        // ceph-fuse returns ESHUTDOWN once its session was ended, and the kernel returns ENOTCONN
        // once ceph-fuse is gone.
        let is_ceph_client_dead = self.backend == Backend::Ceph && matches!(errno, Errno::ESHUTDOWN | Errno::ENOTCONN);
        is_ceph_client_dead || may_be_dropped(&errno.into())
    }
}

/// Returns whether this is one of the errors with which calls fail after a file server has dropped
/// the host's open files.
#[must_use]
pub(crate) fn may_be_dropped(error: &io::Error) -> bool {
    matches!(error.raw_os_error().map(Errno::from_raw), Some(Errno::EIO | Errno::ESTALE | Errno::EBADF))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A holder is told of its loss only after an error that counts as one.
    #[test]
    fn errors_that_mean_a_loss() {
        let mut network = Network::new(&Mount::Local, 0o700, None, None);
        for backend in [Backend::Nfs4(2), Backend::Ceph] {
            network.backend = backend;
            for errno in [Errno::EIO, Errno::ESTALE, Errno::EBADF] {
                assert!(network.means_lost(errno), "{errno} on {backend:?}");
            }
            for errno in [Errno::ESHUTDOWN, Errno::ENOTCONN] {
                assert_eq!(network.means_lost(errno), backend == Backend::Ceph, "{errno} on {backend:?}");
            }
            assert!(!network.means_lost(Errno::ENOMEM), "{backend:?}");
        }
    }
}
