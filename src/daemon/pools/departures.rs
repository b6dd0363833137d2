//! [`Departure`]: members that have left a pool, and that a job may still have from it. The
//! settings keep it until a daemon has found them free (decision 52).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};

use serde::{Deserialize, Serialize};

use crate::daemon::membership;
use crate::daemon::storage::LockDirectory;
use crate::limits::DEPARTURES_CHECKED_MAX;
use distrilock_protocol::name::LockName;

/// The members that one change has taken out of one pool.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Departure {
    pub(super) pool: String,
    /// The first revision without them. A daemon with an earlier one may still grant them.
    pub(super) revision: u64,
    /// The hosts that the pool had.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) hosts: Vec<String>,
    pub(super) members: BTreeSet<String>,
    /// For each member, the other pools that listed it already. They go on granting it, unless a
    /// job turns out to have it from this one.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) also_in: BTreeMap<String, Vec<String>>,
}

/// What a daemon has found out about a [`Departure`], after all daemons had read it.
#[derive(Debug)]
pub(super) struct Finding {
    pub(super) pool: String,
    pub(super) revision: u64,
    /// Those of its members that a job may have. Nobody can get the others from that pool.
    pub(super) in_use: BTreeSet<String>,
}

/// Finds out which members of departures are still in use.
#[derive(Debug, Default)]
pub(super) struct DepartureCheck {
    /// A revision that all daemons are known to honour. One that starts later reads a newer one.
    honoured: AtomicU64,
}

impl DepartureCheck {
    /// Returns a finding for each departure about which something is certain. This may wait for a
    /// file server.
    pub(super) fn run(&self, lock_dir: &LockDirectory, departures: &[&Departure]) -> Vec<Finding> {
        let Some(newest) = departures.iter().map(|departure| departure.revision).max() else { return Vec::new() };
        // First, since a member that is free now could otherwise be granted a moment later.
        let honoured = self.honoured_revision(lock_dir, newest);
        let mut findings = Vec::new();
        for departure in departures.iter().filter(|departure| departure.revision <= honoured) {
            let Ok(pool) = LockName::parse(departure.pool.as_bytes()) else { continue };
            match lock_dir.members_in_use(&pool, &departure.members) {
                Ok(in_use) => {
                    findings.push(Finding { pool: departure.pool.clone(), revision: departure.revision, in_use });
                }
                Err(error) => tracing::debug!("cannot tell which former members of {pool} are in use: {error}"),
            }
        }
        findings
    }

    /// Checks only a few, so that a change does not wait for thousands of files. It begins
    /// anywhere, so that long jobs do not keep it from the others.
    pub(super) fn run_on_some(&self, lock_dir: &LockDirectory, departures: &[Departure]) -> Vec<Finding> {
        let mut some: Vec<&Departure> = departures.iter().collect();
        if some.len() > DEPARTURES_CHECKED_MAX {
            some.rotate_left(rand::random_range(0..departures.len()));
            some.truncate(DEPARTURES_CHECKED_MAX);
        }
        self.run(lock_dir, &some)
    }

    /// A revision up to `wanted` that all daemons honour, or 0 if they cannot be asked.
    fn honoured_revision(&self, lock_dir: &LockDirectory, wanted: u64) -> u64 {
        if self.honoured.load(Ordering::SeqCst) == wanted {
            return wanted;
        }
        // Those without a keeper file come first, since they may create one at any time.
        if !membership::await_unlisted_daemons(lock_dir, wanted, 0, 0) {
            return 0;
        }
        let Ok(daemons) = membership::live_daemons(lock_dir) else { return 0 };
        // Releases that know no settings grant no members.
        let revisions = daemons.iter().filter(|it| it.release.honours_settings()).map(|it| it.settings_revision);
        let honoured = revisions.fold(wanted, u64::min);
        self.honoured.store(honoured, Ordering::SeqCst);
        honoured
    }
}
