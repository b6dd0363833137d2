//! Finds out which members a pool's file has locked, whatever the settings say of them now.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use nix::fcntl::OFlag;

use super::lock_directory::Files;
use super::lock_file::OpenFile;
use super::network::executor::NetworkExecutor;
use super::ranges::{HELD, places};
use distrilock_engine::Mode;
use distrilock_engine::pool::{MEMBERS, place_of};
use distrilock_engine::steps::call::CallResult;
use distrilock_protocol::name::LockName;

/// Up to this many members are asked for one by one. For more, it is cheaper to ask what is held.
const ASKED_SINGLY_MAX: usize = 64;

/// How often the gate of a network file system is tried again, and after what pause. Another thread
/// of this daemon, or a deletion, has it for a few calls.
const GATE_TRIES_MAX: usize = 20;
const GATE_PAUSE: Duration = Duration::from_millis(10);

impl Files {
    /// Those of these members that a job may have from a pool, through any daemon or its keeper.
    /// The file is opened anew, so that this daemon's own locks count too. This may wait for a file
    /// server.
    ///
    /// # Errors
    /// If that cannot be told just now.
    pub(crate) fn members_in_use(&self, pool: &LockName, members: &BTreeSet<String>) -> io::Result<BTreeSet<String>> {
        let mut found = self.read_members(pool, members);
        for _ in 0..GATE_TRIES_MAX {
            if found != Err(CallResult::No) {
                break;
            }
            std::thread::sleep(GATE_PAUSE);
            found = self.read_members(pool, members);
        }
        let in_use = match found {
            Ok(locked) => locked.unwrap_or_default(),
            Err(CallResult::Failed(fault)) => return Err(io::Error::other(fault.to_string())),
            Err(_) => return Err(io::Error::other("its lock file is being deleted, or the lease is in doubt")),
        };
        // The holders of a daemon that died with its keeper have no locks, and may still work. As
        // before a grant, this is asked after the file.
        if self.withheld.left_ms(pool).is_some() || self.is_delayed(pool) || !self.admit(pool, None)? {
            return Ok(members.clone());
        }
        Ok(in_use)
    }

    /// Returns `None` if the pool has no file.
    fn read_members(
        &self,
        pool: &LockName,
        members: &BTreeSet<String>,
    ) -> Result<Option<BTreeSet<String>>, CallResult> {
        let read = |file: &OpenFile| file.locked_members(members);
        if let Some(network) = self.network() {
            return NetworkExecutor::new(self, network, pool, None).read_locks(read);
        }
        match OpenFile::open(self.c_path(pool), OFlag::O_RDONLY, 0) {
            (Some(file), _) => read(&file).map(Some),
            (None, CallResult::Gone) => Ok(None),
            (None, answer) => Err(answer),
        }
    }
}

impl OpenFile {
    fn locked_members(&self, members: &BTreeSet<String>) -> Result<BTreeSet<String>, CallResult> {
        // Whoever holds the whole name exclusively may work on any of its members.
        if self.ask(Mode::Shared, HELD)?.is_some() {
            return Ok(members.clone());
        }
        if members.len() > ASKED_SINGLY_MAX {
            let held = self.held_elsewhere(MEMBERS)?;
            return Ok(members.iter().filter(|member| held.contains(place_of(member))).cloned().collect());
        }
        let mut locked = BTreeSet::new();
        for member in members {
            let place = place_of(member);
            if self.ask(Mode::Exclusive, places(&(place..place + 1)))?.is_some() {
                locked.insert(member.clone());
            }
        }
        Ok(locked)
    }
}
