//! [`Restarts`]: whether an NFS server that grants delegations has restarted.
//!
//! When a server has restarted, hosts open their files there again, and Linux's server may then
//! grant one of them a delegation, although others have the same file open and a lock on it. The
//! host with the delegation locks the file without a call. The others cannot reclaim their locks
//! until the server has revoked the delegation, and that is too late
//! (docs/internals/mechanisms.md). So no lock from before such a restart is believed, and none is
//! granted for a lease time after it.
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

/// Stands for the number of introductions when that cannot be read.
pub(super) const UNREAD: u64 = u64::MAX;

/// The restarts of the server of one mount.
#[derive(Debug)]
pub(crate) struct Restarts {
    /// Open all the time, so that the last descriptor does not decide.
    stats: Mutex<File>,
    pub(in crate::daemon::storage) directory: PathBuf,
    pub(in crate::daemon::storage) nfs: Nfs4,
    /// Whether the kernel showed the introductions at the start.
    are_counted: bool,
    /// How often this host had introduced itself when the last restart was noticed.
    noticed: AtomicU64,
    /// Whether the server may grant delegations.
    matter: AtomicBool,
    /// Whether a thread is finding that out.
    pub(super) is_asked: AtomicBool,
    /// The longest lease time that the server has had.
    lease_ms: AtomicU64,
}

impl Restarts {
    /// Counts from now on.
    ///
    /// # Errors
    /// If the kernel's statistics of mounts cannot be read.
    pub(crate) fn of(directory: &Path, nfs: &Nfs4, lease: Duration) -> io::Result<Self> {
        Self::by(File::open(STATISTICS)?, directory, nfs, lease)
    }

    pub(in crate::daemon::storage) fn by(
        stats: File,
        directory: &Path,
        nfs: &Nfs4,
        lease: Duration,
    ) -> io::Result<Self> {
        let mut restarts = Self {
            stats: Mutex::new(stats),
            directory: directory.to_owned(),
            nfs: nfs.clone(),
            are_counted: false,
            noticed: AtomicU64::new(0),
            matter: AtomicBool::new(false),
            is_asked: AtomicBool::new(false),
            lease_ms: AtomicU64::new(millis(lease)),
        };
        if let Some(introductions) = restarts.introductions()? {
            restarts.are_counted = true;
            restarts.notice(introductions);
        }
        Ok(restarts)
    }

    /// Whether the kernel shows restarts at all.
    #[must_use]
    pub(crate) fn are_counted(&self) -> bool {
        self.are_counted
    }

    /// Says whether the server may grant delegations.
    pub(crate) fn set_matter(&self, matter: bool) {
        self.matter.store(matter, Ordering::SeqCst);
    }

    /// For how long no lock is to be granted after a restart. All hosts that cannot reclaim their
    /// locks know by then that they have lost them.
    #[must_use]
    pub(crate) fn lease(&self) -> Duration {
        Duration::from_millis(self.lease_ms.load(Ordering::SeqCst))
    }

    /// The lease time that the kernel shows now.
    pub(super) fn read_lease(&self) -> Option<Duration> {
        let lease = lease_seconds(&self.statistics().ok()?, &self.nfs.mount_point).map(Duration::from_secs)?;
        self.lease_ms.fetch_max(millis(lease), Ordering::SeqCst);
        Some(lease)
    }

    /// If the server grants delegations and may have restarted: what is to be
    /// [noticed](Self::notice) once nobody believes the locks any more.
    #[must_use]
    pub(crate) fn unnoticed(&self) -> Option<u64> {
        if !(self.are_counted && self.matter.load(Ordering::SeqCst)) {
            return None;
        }
        let Ok(Some(introductions)) = self.introductions() else { return Some(UNREAD) };
        (introductions != self.noticed.load(Ordering::SeqCst)).then_some(introductions)
    }

    /// Whether the server has restarted, and it is still being found out whether that matters.
    pub(super) fn is_undecided(&self) -> bool {
        self.is_asked.load(Ordering::SeqCst)
            && !self.matter.load(Ordering::SeqCst)
            && self.are_counted
            && self.introductions().ok().flatten() != Some(self.noticed.load(Ordering::SeqCst))
    }

    /// Whether a server that granted no delegations has restarted since this was last asked.
    pub(super) fn notice_harmless(&self) -> bool {
        // In this order: only the thread that asks makes them matter.
        !self.is_asked.load(Ordering::SeqCst)
            && !self.matter.load(Ordering::SeqCst)
            && matches!(self.introductions(), Ok(Some(introductions)) if self.notice(introductions))
    }

    /// The restart has had its consequences. Returns false if another thread has said that.
    pub(crate) fn notice(&self, introductions: u64) -> bool {
        self.noticed.swap(introductions, Ordering::SeqCst) != introductions
    }

    /// How often this host has introduced itself to a server that did not know it (RFC 7530,
    /// section 16.33; RFC 8881, section 18.35).
    fn introductions(&self) -> io::Result<Option<u64>> {
        let call = if self.nfs.minor == 0 { "SETCLIENTID" } else { "EXCHANGE_ID" };
        Ok(calls(call, &self.statistics()?, &self.nfs.mount_point))
    }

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

    /// Lets the statistics have these lines about the mount.
    pub(in crate::daemon::storage) fn show(stats: &NamedTempFile, lines: &str) {
        std::fs::write(stats, format!("device files:/ mounted on /m with fstype nfs4 statvers=1.1\n\t{lines}"))
            .unwrap();
    }

    pub(in crate::daemon::storage) fn counted(minor: u8, lines: &str) -> (Restarts, NamedTempFile) {
        let stats = NamedTempFile::new().unwrap();
        show(&stats, lines);
        let nfs =
            Nfs4 { minor, source: "files:/".into(), mount_point: "/m".into(), options: vec![], lease_seconds: None };
        (Restarts::by(stats.reopen().unwrap(), &nfs.mount_point, &nfs, Duration::from_secs(30)).unwrap(), stats)
    }

    /// On every version a restart is seen, and statistics that vanish count as one until they are
    /// back.
    #[test]
    fn unreadable_statistics_count_as_a_restart() {
        for (minor, call) in [(0, "SETCLIENTID"), (2, "EXCHANGE_ID")] {
            let (restarts, stats) = counted(minor, &format!(" {call}: 1 1 0"));
            restarts.set_matter(true);
            assert_eq!(restarts.unnoticed(), None);
            show(&stats, &format!(" {call}: 2 2 0"));
            assert_eq!(restarts.unnoticed(), Some(2));
            restarts.notice(2);
            show(&stats, "");
            assert_eq!(restarts.unnoticed(), Some(UNREAD));
            restarts.notice(UNREAD);
            assert_eq!(restarts.unnoticed(), Some(UNREAD));
        }
    }

    /// A restart that costs no lock is a reason to look for delegations again, once.
    #[test]
    fn a_harmless_restart_is_noticed_once() {
        let (restarts, stats) = counted(2, " EXCHANGE_ID: 1 1 0");
        assert!(!restarts.notice_harmless());
        show(&stats, " EXCHANGE_ID: 2 2 0");
        assert!(restarts.notice_harmless() && !restarts.notice_harmless());
        restarts.set_matter(true);
        show(&stats, " EXCHANGE_ID: 3 3 0");
        assert!(!restarts.notice_harmless() && restarts.unnoticed() == Some(3));
    }

    /// A restart during the look for delegations is neither harmless nor a loss until the answer.
    #[test]
    fn a_restart_before_the_answer_is_undecided() {
        for is_granted in [false, true] {
            let (restarts, stats) = counted(2, " EXCHANGE_ID: 1 1 0");
            restarts.is_asked.store(true, Ordering::SeqCst);
            assert!(!restarts.is_undecided());
            show(&stats, " EXCHANGE_ID: 2 2 0");
            assert!(restarts.is_undecided() && !restarts.notice_harmless() && restarts.unnoticed().is_none());
            restarts.set_matter(is_granted);
            restarts.is_asked.store(false, Ordering::SeqCst);
            assert_eq!((restarts.is_undecided(), restarts.unnoticed().is_some()), (false, is_granted));
        }
    }

    /// Other hosts may rely on the longest lease that the server has had.
    #[test]
    fn the_longest_lease_counts() {
        let (restarts, stats) = counted(2, "");
        for (seconds, longest) in [(10, 30), (90, 90), (30, 90)] {
            show(&stats, &format!("nfsv4:\tlease_time={seconds},lease_expired=0"));
            assert_eq!(restarts.read_lease(), Some(Duration::from_secs(seconds)));
            assert_eq!(restarts.lease(), Duration::from_secs(longest));
        }
    }
}
