//! [`Restarts`]: whether an NFS server that grants delegations has restarted.
//!
//! When a server has restarted, hosts open their files there again, and Linux's server may then
//! grant one of them a delegation, although others have the same file open and a lock on it. The
//! host with the delegation locks the file without a call. The others cannot reclaim their locks
//! until the server has revoked the delegation, and that is too late (docs/safety.md). So no lock
//! from before such a restart is believed, and none is granted for a lease time after it.
//!
//! A daemon that starts after a restart need not know of it: it creates a file before it grants
//! anything, and the server answers that only after its grace period.

use std::fs::File;
use std::io::{self, Read, Seek};
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use super::mount::{Nfs4, calls};
use crate::basics::sync::locked;

/// The call with which a host introduces itself to a server that does not know it (RFC 8881,
/// section 18.35).
const INTRODUCTION: &str = "EXCHANGE_ID";

/// The restarts of the server of one mount.
#[derive(Debug)]
pub struct Restarts {
    /// Open all the time, so that the last descriptor does not decide.
    stats: Mutex<File>,
    place: PathBuf,
    /// How often this host had introduced itself when the last restart was noticed.
    noticed: AtomicU64,
    /// Whether the server may grant delegations.
    matter: AtomicBool,
    /// The server's lease time.
    lease: Duration,
}

impl Restarts {
    /// Counts from now on.
    ///
    /// # Errors
    /// If the kernel does not say how often this host has called the server.
    pub fn of(nfs: &Nfs4, lease: Duration) -> io::Result<Self> {
        let restarts = Self {
            stats: Mutex::new(File::open("/proc/self/mountstats")?),
            place: nfs.place.clone(),
            noticed: AtomicU64::new(0),
            matter: AtomicBool::new(false),
            lease,
        };
        restarts.notice(restarts.introductions()?);
        Ok(restarts)
    }

    /// Says whether the server may grant delegations.
    pub fn set_matter(&self, matter: bool) {
        self.matter.store(matter, Ordering::SeqCst);
    }

    /// For how long no lock is to be granted after a restart. All hosts that cannot reclaim their
    /// locks know by then that they have lost them.
    #[must_use]
    pub fn lease(&self) -> Duration {
        self.lease
    }

    /// If the server grants delegations and has restarted: what is to be [noticed](Self::notice)
    /// once nobody believes the locks any more.
    #[must_use]
    pub fn unnoticed(&self) -> Option<u64> {
        if !self.matter.load(Ordering::SeqCst) {
            return None;
        }
        let introductions = self.introductions().ok()?;
        (introductions != self.noticed.load(Ordering::SeqCst)).then_some(introductions)
    }

    /// The restart has had its consequences. Returns false if another thread has said that.
    pub fn notice(&self, introductions: u64) -> bool {
        self.noticed.swap(introductions, Ordering::SeqCst) != introductions
    }

    fn introductions(&self) -> io::Result<u64> {
        let mut text = Vec::new();
        let mut stats = locked(&self.stats);
        stats.rewind()?;
        stats.read_to_end(&mut text)?;
        // NFS 4.0 has no such call.
        Ok(calls(INTRODUCTION, &text, &self.place).unwrap_or(0))
    }
}
