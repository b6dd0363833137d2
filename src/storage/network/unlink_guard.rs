//! [`UnlinkGuard`]: a file in `.distrilock/` that keeps a name's lock file from being opened while
//! it is deleted (see [`distrilock_engine::steps::nfs4`]). It has a byte for each name, and is
//! never deleted.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;

use nix::errno::Errno;
use nix::fcntl::OFlag;
use rustix::fs::OFlags;

use super::backend::Backend;
use super::earlier_releases;
use crate::base::checksum::fnv1a_64;
use crate::storage::{daemon_dir, ofd_lock};
use distrilock_engine::Mode;
use distrilock_engine::fault::{Fault, Operation};
use distrilock_engine::steps::call::CallResult;
use distrilock_protocol::name::LockName;

/// On CephFS the gate is this file, in a directory whose name is [`daemon_dir::GATE`]. Earlier
/// releases lock other ranges there, which do not exclude these. They cannot open a directory, so
/// they grant nothing beside this one.
const LOW_GATE: &str = "low";

/// The bytes of names begin here. Before them, each daemon has an anchor, as it has on lock files.
const FIRST: u64 = 1 << 32;

/// The same on CephFS, where no range may reach 2^31 (`ranges`), and how many bytes there are.
const LOW_FIRST: u64 = 1 << 8;
const LOW_COUNT: u64 = 1 << 30;

/// The unlink guard and the bytes of it that this process locks. One open file cannot lock a byte
/// twice, so two names that share a byte wait for each other.
#[derive(Debug)]
pub(super) struct UnlinkGuard {
    backend: Backend,
    /// The mode of the file, if this process creates it.
    permissions: u32,
    /// What the file is opened with.
    flags: OFlag,
    /// The file, and the lease's [epoch](super::lease::Lease::epoch) in which it was opened: it is
    /// not used in later ones.
    current: Option<(Arc<File>, u64)>,
    /// The locked bytes. The file through which each was locked stays open until it is unlocked.
    locked: HashMap<i64, Arc<File>>,
}

impl UnlinkGuard {
    pub(in crate::storage) fn new(backend: Backend, permissions: u32, flags: OFlag) -> Self {
        Self { backend, permissions, flags, current: None, locked: HashMap::new() }
    }

    /// Returns the file and the byte to lock or unlock; `None` if another name of this process uses
    /// the byte.
    pub(super) fn enter(
        &mut self,
        directory: &Path,
        epoch: u64,
        name: &LockName,
        mode: Option<Mode>,
    ) -> io::Result<Option<(Arc<File>, i64)>> {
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
            None => Arc::new(open(directory, self.backend, self.permissions, self.flags)?),
        };
        self.current = Some((Arc::clone(&file), epoch));
        self.locked.insert(place, Arc::clone(&file));
        Ok(Some((file, place)))
    }

    /// Closes the file, once no byte is locked through it.
    pub(in crate::storage) fn leave(&mut self) {
        self.current = None;
    }

    /// The file through which a name's byte is locked.
    pub(super) fn locked_through(&self, name: &LockName) -> Option<Arc<File>> {
        self.locked.get(&place_of(self.backend, name)).cloned()
    }

    /// The byte was not locked. `forgotten`: the server no longer knows the open file, so the next
    /// call has to open it again.
    pub(in crate::storage) fn refused(&mut self, place: i64, forgotten: bool) {
        self.locked.remove(&place);
        if forgotten {
            self.current = None;
        }
    }
}

fn open(directory: &Path, backend: Backend, permissions: u32, flags: OFlag) -> io::Result<File> {
    daemon_dir::create(directory)?;
    let direct = daemon_dir::with(flags);
    let (folder, name) = if backend == Backend::Ceph {
        earlier_releases::exclude(directory, flags)?;
        (daemon_dir::open_folder(directory, daemon_dir::GATE)?, LOW_GATE)
    } else {
        (daemon_dir::open(directory)?, daemon_dir::GATE)
    };
    let open = |flags| daemon_dir::open_file_in(&folder, name, direct | flags, permissions);
    let file = match open(OFlags::CREATE | OFlags::EXCL) {
        Ok(file) => {
            // A collector runs with its user's umask, which must not matter here.
            file.set_permissions(fs::Permissions::from_mode(permissions))?;
            file
        }
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => open(OFlags::empty())?,
        Err(error) => return Err(error),
    };
    if !ofd_lock::set(&file, Some(Mode::Shared), (0, 1))? {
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

pub(super) fn gate_failed(directory: &Path, errno: Errno) -> CallResult {
    let path = daemon_dir::path(directory).join(daemon_dir::GATE);
    CallResult::Failed(Fault::system(Operation::Lock, path.to_string_lossy(), errno as i32))
}
