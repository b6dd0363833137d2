//! The clash watch: scans for daemons whose hosts and this one introduce themselves to the NFS
//! server by the same name, and so wipe each other's locks. It only reports them, and runs only on
//! NFS 4.1 and later.
//!
//! A scan takes several calls for each daemon of the directory. On a slow server that adds up, so
//! the clash watch has a thread of its own. `locks::lease_watch` must keep probing the server
//! meanwhile, or the daemon would mistake its own scan for silence of the server.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::RecvTimeoutError;
use std::time::Duration;

use crate::base::spawn;
use crate::base::sync::locked;
use crate::daemon::locks::Locks;
use crate::daemon::locks::lease_watch::Announced;
use crate::daemon::storage::network::presence::others;
use crate::daemon::telemetry::Telemetry;
use crate::daemon::telemetry::problem::Problem;
use crate::systemd::ids;

/// There is one scan in this many rounds of `locks::lease_watch`.
const ROUNDS_BETWEEN_SCANS: u32 = 10;

struct ClashWatch {
    locks: Arc<Locks>,
    telemetry: Arc<Telemetry>,
    /// This daemon's presence file.
    own: Announced,
    interval: Duration,
}

/// Starts the thread. It scans now, after each interval, and when the server has forgotten this
/// host. `round` is how often the daemon probes the server.
pub(crate) fn start(locks: Arc<Locks>, telemetry: Arc<Telemetry>, own: Announced, round: Duration) -> io::Result<()> {
    let watch = ClashWatch { locks, telemetry, own, interval: round * ROUNDS_BETWEEN_SCANS };
    spawn::thread("clash-watch", move || watch.run()).map(drop)
}

impl ClashWatch {
    fn run(self) {
        let mut incomplete_in_a_row = 0_u32;
        loop {
            let has_seen_all = self.report_clashes();
            incomplete_in_a_row = if has_seen_all { 0 } else { incomplete_in_a_row.saturating_add(1) };
            // Warn once, at the second incomplete scan in a row. A single one may just have met a
            // daemon that was starting.
            if incomplete_in_a_row == 2 {
                tracing::warn!(
                    MESSAGE_ID = ids::STORAGE_UNPROVEN,
                    "not all files of other daemons can be read, so a host that has this one's name may go unnoticed; \
                     run distrilock doctor on this host"
                );
            }
            // Sleep for the interval, or until the server has forgotten this host.
            match self.own.forgotten.recv_timeout(self.interval) {
                Ok(()) | Err(RecvTimeoutError::Timeout) => {}
                // The lease watch, which has the sender, has ended.
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    /// Scans once, and reports the clashes. Returns whether all other daemons were seen.
    fn report_clashes(&self) -> bool {
        let lock_dir = &self.locks.storage.lock_dir;
        let own_path = locked(&self.own.place).clone();
        let others = match others(&lock_dir.dir, Some(&own_path)) {
            Ok(others) => others,
            Err(error) => {
                tracing::debug!("cannot look for other daemons: {error}");
                return false;
            }
        };
        let mut clash = None;
        for other in others.running.iter().filter(|other| self.own.identity.clashes_with(other)) {
            self.telemetry.log.clash(&other.node, other.pid, &other.client);
            clash = Some(format!("{} (pid {})", other.node, other.pid));
        }
        // Only a complete scan may clear the problem.
        if clash.is_some() || others.is_complete {
            self.telemetry.problems.set(Problem::HostClash, clash);
        }
        others.is_complete
    }
}
