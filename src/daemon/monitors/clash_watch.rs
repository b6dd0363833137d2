//! The clash watch: looks for daemons whose hosts and this one introduce themselves to the NFS
//! server by the same name, and so wipe each other's locks.
//!
//! A look takes several calls for each daemon of the directory. On a slow server that adds up, so
//! the clash watch has a thread of its own: the watch over the server must keep listening
//! meanwhile, or the daemon would mistake its own looking for silence of the server.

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

/// The clash watch looks for other daemons once in this many rounds of listening to the server.
const ROUNDS_BETWEEN_LOOKS: u32 = 10;

struct ClashWatch {
    locks: Arc<Locks>,
    telemetry: Arc<Telemetry>,
    own: Announced,
    interval: Duration,
}

/// Looks now, after each interval, and when the server has forgotten this host. `round` is how
/// often the daemon listens to the server.
pub(crate) fn start(locks: Arc<Locks>, telemetry: Arc<Telemetry>, own: Announced, round: Duration) -> io::Result<()> {
    let watch = ClashWatch { locks, telemetry, own, interval: round * ROUNDS_BETWEEN_LOOKS };
    spawn::thread("clash-watch", move || watch.run()).map(drop)
}

impl ClashWatch {
    fn run(self) {
        let mut incomplete = 0_u32;
        loop {
            incomplete = if self.report_clashes() { 0 } else { incomplete.saturating_add(1) };
            // A single look may have met a daemon that was just starting.
            if incomplete == 2 {
                tracing::warn!(
                    MESSAGE_ID = ids::STORAGE_UNPROVEN,
                    "not all files of other daemons can be read, so a host that has this one's name may go unnoticed; \
                     run distrilock doctor on this host"
                );
            }
            match self.own.forgotten.recv_timeout(self.interval) {
                Ok(()) | Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    /// Returns whether all other daemons were seen.
    fn report_clashes(&self) -> bool {
        let files = &self.locks.storage.lock_dir;
        let place = locked(&self.own.place).clone();
        let others = match others(&files.dir, Some(&place)) {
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
        if clash.is_some() || others.is_complete {
            self.telemetry.problems.set(Problem::HostClash, clash);
        }
        others.is_complete
    }
}
