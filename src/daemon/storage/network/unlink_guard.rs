//! [`UnlinkGuard`]: a file in `.distrilock/` that keeps a name's lock file from being opened while
//! it is deleted (see [`distrilock_engine::steps::nfs4`]). It has a byte for each name, and is
//! never deleted.

use std::collections::HashMap;
use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;

use nix::errno::Errno;

use super::backend::Backend;
use super::earlier_releases;
use crate::base::checksum::fnv1a_64;
use crate::daemon::storage::daemon_dir::{DaemonDir, GATE, SharedFile};
use distrilock_engine::Mode;
use distrilock_engine::fault::{Fault, Operation};
use distrilock_engine::steps::call::CallResult;
use distrilock_protocol::name::LockName;

/// On CephFS the gate is this file, in a directory whose name is [`GATE`]. Earlier
/// releases lock other ranges there, which do not exclude these. They cannot open a directory, so
/// they grant nothing beside this one.
const LOW_GATE: &str = "low";

/// The bytes of names begin here. Before them, each daemon has an anchor, as it has on lock files.
const FIRST: u64 = 1 << 32;

/// Where they begin on CephFS, whose ranges must stay below 2^31 (`ranges`), and their number.
const LOW_FIRST: u64 = 1 << 8;
const LOW_COUNT: u64 = 1 << 30;

/// The unlink guard and the bytes of it that this process locks. One open file cannot lock a byte
/// twice, so two names that share a byte wait for each other.
#[derive(Debug)]
pub(super) struct UnlinkGuard {
    backend: Backend,
    /// The mode of the file, if this process creates it.
    permissions: u32,
    /// The file, and the lease's [epoch](super::lease::Lease::epoch) in which it was opened: it is
    /// not used in later ones.
    current: Option<(Arc<SharedFile>, u64)>,
    /// The locked bytes. The file through which each was locked stays open until it is unlocked.
    locked: HashMap<i64, Arc<SharedFile>>,
}

impl UnlinkGuard {
    pub(in crate::daemon::storage) fn new(backend: Backend, permissions: u32) -> Self {
        Self { backend, permissions, current: None, locked: HashMap::new() }
    }

    /// Returns the file and the byte to lock or unlock; `None` if another name of this process uses
    /// the byte.
    pub(super) fn enter(
        &mut self,
        dir: &DaemonDir,
        epoch: u64,
        name: &LockName,
        mode: Option<Mode>,
    ) -> io::Result<Option<(Arc<SharedFile>, i64)>> {
        let place = place_of(self.backend, name);
        if mode.is_none() {
            return Ok(self.locked.remove(&place).map(|file| (file, place)));
        }
        if self.locked.contains_key(&place) {
            return Ok(None);
        }
        // The old one is closed first: as long as this host has a lock on the gate that CephFS has
        // dropped, the kernel's client refuses every other one.
        self.current = self.current.take().filter(|(_, opened)| *opened == epoch);
        let file = match &self.current {
            Some((file, _)) => Arc::clone(file),
            None => Arc::new(open(dir, self.backend, self.permissions)?),
        };
        self.current = Some((Arc::clone(&file), epoch));
        self.locked.insert(place, Arc::clone(&file));
        Ok(Some((file, place)))
    }

    /// Closes the file, once no byte is locked through it.
    pub(in crate::daemon::storage) fn leave(&mut self) {
        self.current = None;
    }

    /// The file through which a name's byte is locked.
    pub(super) fn locked_through(&self, name: &LockName) -> Option<Arc<SharedFile>> {
        self.locked.get(&place_of(self.backend, name)).cloned()
    }

    /// The byte was not locked. `forgotten`: the server no longer knows the open file, so the next
    /// call has to open it again.
    pub(in crate::daemon::storage) fn refused(&mut self, place: i64, forgotten: bool) {
        self.locked.remove(&place);
        if forgotten {
            self.current = None;
        }
    }
}

fn open(dir: &DaemonDir, backend: Backend, permissions: u32) -> io::Result<SharedFile> {
    dir.create()?;
    let (folder, name) = if backend == Backend::Ceph {
        earlier_releases::exclude(dir)?;
        (dir.subfolder(GATE)?, LOW_GATE)
    } else {
        (dir.folder()?, GATE)
    };
    // A collector runs with its user's umask, which must not matter here. Unlike `open_for_all`,
    // this fails if the mode cannot be set: other users could then open no lock file.
    let file = match folder.create_new(name, permissions) {
        Ok(file) => file.set_permissions(Permissions::from_mode(permissions)).map(|()| file)?,
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => folder.open(name)?,
        Err(error) => return Err(error),
    };
    if !file.lock_range(Mode::Shared, (0, 1))? {
        return Err(Errno::EAGAIN.into());
    }
    Ok(file)
}

/// The byte of a name: 61 bits of its FNV-1a hash. Daemons of every version have to agree on it.
/// Names that were made to share a byte wait for each other, and nothing worse happens.
fn place_of(backend: Backend, name: &LockName) -> i64 {
    let hash = fnv1a_64(name.as_str().as_bytes());
    let place = if backend == Backend::Ceph { LOW_FIRST + hash % LOW_COUNT } else { FIRST + (hash >> 3) };
    i64::try_from(place).expect("61 bits and a little fit")
}

pub(super) fn gate_failed(dir: &DaemonDir, errno: Errno) -> CallResult {
    let path = dir.path.join(GATE);
    CallResult::Failed(Fault::system(Operation::Lock, path.to_string_lossy(), errno as i32))
}
