//! [`Restarts`] decides whether an NFS server that grants delegations has restarted.
//!
//! When a server has restarted, hosts open their files there again, and Linux's server may then
//! grant one of them a delegation, although others have the same file open and a lock on it. The
//! host with the delegation locks the file without a call. The others cannot reclaim their locks
//! until the server has revoked the delegation, and that is too late
//! (docs/internals/mechanisms.md). So no lock from before such a restart is trusted, and none is
//! granted for a lease time after it.
//!
//! A restart shows in the kernel's statistics as an **introduction**: the call by which this host
//! makes itself known to a server that does not know it.
//!
//! A daemon that starts after a restart need not know of it: it creates a file before it grants
//! anything, and the server answers that only after its grace period.

use std::fs::File;
use std::io::{self, Read, Seek};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use crate::base::clock::millis;
use crate::base::sync::locked;
use crate::daemon::storage::mount::{Nfs4, STATISTICS, calls, lease_seconds};

/// A restart of the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Restart {
    /// The number of this host's introductions has changed to this one.
    Seen(u64),
    /// That number cannot be read, so we have to assume a restart.
    Assumed,
}

/// Whether a server grants write delegations, under which a host locks a file without asking it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Delegations {
    /// It does, or that could not be ruled out.
    Possible,
    /// A check has found none.
    NotGranted,
}

/// The restarts of the server of one mount.
#[derive(Debug)]
pub(crate) struct Restarts {
    /// /proc/self/mountstats. It stays open, so that a shortage of descriptors is not mistaken for
    /// a restart.
    stats: Mutex<File>,
    /// The lock directory.
    pub(super) directory: PathBuf,
    pub(super) nfs: Nfs4,
    /// Whether the kernel showed the introductions at the start.
    are_counted: bool,
    /// The number of introductions when the last restart was handled. After an assumed restart it
    /// is `u64::MAX`, which differs from every real number.
    handled_introductions: AtomicU64,
    /// Whether the server grants delegations, or has to be assumed to.
    may_delegate: AtomicBool,
    /// Whether a thread is checking for delegations.
    is_checking: AtomicBool,
    /// The longest lease time that the server has had.
    longest_lease_ms: AtomicU64,
}

impl Restarts {
    /// Starts to watch the server of `nfs` for restarts. `lease` is its present lease time.
    ///
    /// # Errors
    /// If the kernel's statistics of mounts cannot be read.
    pub(crate) fn new(directory: &Path, nfs: &Nfs4, lease: Duration) -> io::Result<Self> {
        Self::with_statistics(File::open(STATISTICS)?, directory, nfs, lease)
    }

    /// `stats` is /proc/self/mountstats, or a test's substitute.
    fn with_statistics(stats: File, directory: &Path, nfs: &Nfs4, lease: Duration) -> io::Result<Self> {
        let mut restarts = Self {
            stats: Mutex::new(stats),
            directory: directory.to_owned(),
            nfs: nfs.clone(),
            are_counted: false,
            handled_introductions: AtomicU64::new(0),
            may_delegate: AtomicBool::new(false),
            is_checking: AtomicBool::new(false),
            longest_lease_ms: AtomicU64::new(millis(lease)),
        };
        if let Some(introductions) = restarts.introductions()? {
            restarts.are_counted = true;
            // Restarts before the daemon's start do not concern it.
            restarts.mark_handled(Restart::Seen(introductions));
        }
        Ok(restarts)
    }

    #[must_use]
    pub(crate) fn are_counted(&self) -> bool {
        self.are_counted
    }

    pub(super) fn record_delegations(&self, delegations: Delegations) {
        self.may_delegate.store(delegations == Delegations::Possible, Ordering::SeqCst);
    }

    /// A restart is [undecided](Self::is_undecided) until the check has a result.
    pub(super) fn begin_delegation_check(&self) {
        self.is_checking.store(true, Ordering::SeqCst);
    }

    /// The result must have been [recorded](Self::record_delegations) before, or a restart of the
    /// server could pass as harmless in between.
    pub(super) fn end_delegation_check(&self) {
        self.is_checking.store(false, Ordering::SeqCst);
    }

    /// Returns the longest lease time that the server has had. No lock is granted for this long
    /// after a restart: by then, all hosts that cannot reclaim their locks know of their loss.
    #[must_use]
    pub(super) fn longest_lease(&self) -> Duration {
        Duration::from_millis(self.longest_lease_ms.load(Ordering::SeqCst))
    }

    /// Reads the lease time, which a restart may have changed, and remembers the longest one: other
    /// hosts may rely on it.
    pub(super) fn read_lease(&self) -> Option<Duration> {
        let statistics = self.statistics().ok()?;
        let lease = Duration::from_secs(lease_seconds(&statistics, &self.nfs.mount_point)?);
        self.longest_lease_ms.fetch_max(millis(lease), Ordering::SeqCst);
        Some(lease)
    }

    /// Returns a restart of the server that has not been handled yet, if the server may grant
    /// delegations: it can then give one lock to two hosts. The caller first stops trusting the
    /// locks, and then calls [`Self::mark_handled`].
    #[must_use]
    pub(super) fn unhandled(&self) -> Option<Restart> {
        // If the kernel has never shown restarts, the daemon has warned of that at its start.
        if !self.are_counted || !self.may_delegate.load(Ordering::SeqCst) {
            return None;
        }
        let Ok(Some(introductions)) = self.introductions() else { return Some(Restart::Assumed) };
        if introductions == self.handled_introductions.load(Ordering::SeqCst) {
            return None;
        }
        Some(Restart::Seen(introductions))
    }

    /// Returns true if the server may have restarted while the check for delegations has no result
    /// yet. It is then unknown whether the restart has cost the locks, and grants have to wait.
    pub(super) fn is_undecided(&self) -> bool {
        let awaits_result = self.is_checking.load(Ordering::SeqCst) && !self.may_delegate.load(Ordering::SeqCst);
        if !awaits_result || !self.are_counted {
            return false;
        }
        // A number that cannot be read counts as a restart.
        let introductions = self.introductions().unwrap_or(None);
        let handled = self.handled_introductions.load(Ordering::SeqCst);
        introductions != Some(handled)
    }

    /// If a server that granted no delegations has restarted, marks that restart as handled and
    /// returns true. The server may have changed its settings, so the caller checks for delegations
    /// again.
    pub(super) fn handle_harmless_restart(&self) -> bool {
        // The order matters: only the checking thread sets `may_delegate`, and it does so before it
        // clears `is_checking`.
        if self.is_checking.load(Ordering::SeqCst) || self.may_delegate.load(Ordering::SeqCst) {
            return false;
        }
        // Without delegations no lock is at risk, so we need not assume a restart.
        let Ok(Some(introductions)) = self.introductions() else { return false };
        self.mark_handled(Restart::Seen(introductions))
    }

    /// Returns false if the restart was marked already, perhaps by another thread.
    pub(super) fn mark_handled(&self, restart: Restart) -> bool {
        let introductions = match restart {
            Restart::Seen(introductions) => introductions,
            Restart::Assumed => u64::MAX,
        };
        let previous = self.handled_introductions.swap(introductions, Ordering::SeqCst);
        previous != introductions
    }

    /// Counts this host's introductions (RFC 7530, section 16.33; RFC 8881, section 18.35). Returns
    /// `None` if the kernel does not show them.
    fn introductions(&self) -> io::Result<Option<u64>> {
        let call = if self.nfs.minor == 0 { "SETCLIENTID" } else { "EXCHANGE_ID" };
        Ok(calls(call, &self.statistics()?, &self.nfs.mount_point))
    }

    /// The mutex protects the file's position.
    fn statistics(&self) -> io::Result<Vec<u8>> {
        let mut text = Vec::new();
        let mut stats = locked(&self.stats);
        stats.rewind()?;
        stats.read_to_end(&mut text)?;
        Ok(text)
    }
}

#[cfg(test)]
pub(in crate::daemon::storage) mod tests {
    use tempfile::NamedTempFile;

    use super::*;

    /// Writes a mock /proc/self/mountstats that has these lines about the mount `/m`.
    pub(in crate::daemon::storage) fn show(stats: &NamedTempFile, lines: &str) {
        std::fs::write(stats, format!("device files:/ mounted on /m with fstype nfs4 statvers=1.1\n\t{lines}"))
            .unwrap();
    }

    /// Returns a watch for restarts of an NFS 4.`minor` server, and the mock statistics that it
    /// reads. They begin with `lines`, and a test rewrites them to simulate a restart.
    pub(in crate::daemon::storage) fn counted(minor: u8, lines: &str) -> (Restarts, NamedTempFile) {
        let stats = NamedTempFile::new().unwrap();
        show(&stats, lines);
        let nfs =
            Nfs4 { minor, source: "files:/".into(), mount_point: "/m".into(), options: vec![], lease_seconds: None };
        let restarts =
            Restarts::with_statistics(stats.reopen().unwrap(), &nfs.mount_point, &nfs, Duration::from_secs(30));
        (restarts.unwrap(), stats)
    }

    /// On every version a restart is seen, and statistics that vanish count as one until they are
    /// back.
    #[test]
    fn unreadable_statistics_count_as_a_restart() {
        for (minor, call) in [(0, "SETCLIENTID"), (2, "EXCHANGE_ID")] {
            let (restarts, stats) = counted(minor, &format!(" {call}: 1 1 0"));
            restarts.record_delegations(Delegations::Possible);
            assert_eq!(restarts.unhandled(), None);
            show(&stats, &format!(" {call}: 2 2 0"));
            assert_eq!(restarts.unhandled(), Some(Restart::Seen(2)));
            restarts.mark_handled(Restart::Seen(2));
            show(&stats, "");
            assert_eq!(restarts.unhandled(), Some(Restart::Assumed));
            restarts.mark_handled(Restart::Assumed);
            assert_eq!(restarts.unhandled(), Some(Restart::Assumed));
        }
    }

    /// A restart that costs no lock is a reason to check for delegations again, once.
    #[test]
    fn a_harmless_restart_is_noticed_once() {
        let (restarts, stats) = counted(2, " EXCHANGE_ID: 1 1 0");
        assert!(!restarts.handle_harmless_restart());
        show(&stats, " EXCHANGE_ID: 2 2 0");
        assert!(restarts.handle_harmless_restart() && !restarts.handle_harmless_restart());
        restarts.record_delegations(Delegations::Possible);
        show(&stats, " EXCHANGE_ID: 3 3 0");
        assert!(!restarts.handle_harmless_restart() && restarts.unhandled() == Some(Restart::Seen(3)));
    }

    /// A restart during the check for delegations is neither harmless nor a loss until the answer.
    #[test]
    fn a_restart_before_the_answer_is_undecided() {
        for is_granted in [false, true] {
            let (restarts, stats) = counted(2, " EXCHANGE_ID: 1 1 0");
            restarts.begin_delegation_check();
            assert!(!restarts.is_undecided());
            show(&stats, " EXCHANGE_ID: 2 2 0");
            assert!(restarts.is_undecided() && !restarts.handle_harmless_restart() && restarts.unhandled().is_none());
            restarts.record_delegations(if is_granted { Delegations::Possible } else { Delegations::NotGranted });
            restarts.end_delegation_check();
            assert_eq!((restarts.is_undecided(), restarts.unhandled().is_some()), (false, is_granted));
        }
    }

    /// Other hosts may rely on the longest lease that the server has had.
    #[test]
    fn the_longest_lease_counts() {
        let (restarts, stats) = counted(2, "");
        for (seconds, longest) in [(10, 30), (90, 90), (30, 90)] {
            show(&stats, &format!("nfsv4:\tlease_time={seconds},lease_expired=0"));
            assert_eq!(restarts.read_lease(), Some(Duration::from_secs(seconds)));
            assert_eq!(restarts.longest_lease(), Duration::from_secs(longest));
        }
    }
}
