//! How the settings of names act on waiters and holders (decision 40).
//!
//! This file puts new settings in force, and keeps the engine's pauses up to date. `hosts` enforces
//! the lists of hosts, `pools` gives the engine its pools, `reservations` says who may pass a
//! pause, and `member_queues` names the queues that the members of a pool have between daemons.

mod hosts;
pub(super) mod member_queues;
mod pools;
mod reservations;

use std::collections::BTreeSet;
use std::sync::Arc;

use super::mailbox::Notice;
use super::{Locks, ShardIndex, Shards, Source};
use crate::daemon::pools::settings_table::SettingsTable;
use crate::limits::SWEPT_AT_ONCE;
use distrilock_engine::time::Moment;
use distrilock_engine::{Admission, Input};
use distrilock_protocol::name::LockName;

impl Locks {
    /// Puts new settings in force, and returns once nothing can be granted under the old ones.
    /// `show` gets the new settings before any waiter is granted under them. Only one thread may
    /// call this at a time.
    pub(crate) fn set_name_settings(self: &Arc<Self>, new: SettingsTable, show: impl FnOnce(Arc<SettingsTable>)) {
        let old = self.name_settings.current();
        let new = Arc::new(new);
        self.name_settings.replace(Arc::clone(&new));
        show(Arc::clone(&new));
        // New pauses begin first, and old ones end only when the engine has the new pools and
        // passes. In between, the engine could otherwise grant what neither the old nor the new
        // settings allow.
        self.update_admissions();
        // Equal sizes prove nothing: this daemon may have missed a revision with a larger one.
        let is_revised = new.revision != old.revision;
        if is_revised {
            self.name_settings.record_possible_shrinking();
        }
        let mut changed_pools = self.set_pools(&new);
        if is_revised {
            changed_pools.extend(pools_with_size(&new));
        }
        self.renew_passes(&old);
        self.name_settings.complete();
        self.update_admissions();
        self.notify_multi_acquires(&new, &changed_pools);
        self.enforce_hosts();
    }

    /// Notifies the requests for several locks that new settings affect: those that wait for a
    /// paused lock while they have others, and those that include a pool that may have changed.
    /// Such a request then gives back what it may no longer be granted, instead of keeping others
    /// from those locks while it waits.
    fn notify_multi_acquires(&self, table: &SettingsTable, changed_pools: &BTreeSet<LockName>) {
        for ((session, request), progress) in self.multi_acquires.all() {
            let awaits_paused_lock = progress.awaited().is_some_and(|awaited| table.pause(awaited).is_some());
            let has_changed_pool = progress.locks.iter().any(|lock| changed_pools.contains(lock));
            if awaits_paused_lock || has_changed_pool {
                self.mailboxes.post_and_wake(session, Notice::SettingsChanged(request));
            }
        }
    }

    /// Records that a call to the file server, which began at the moment `begun_at`, has shown the
    /// settings to be current. While they are stale, names are closed to new grants, because
    /// another daemon may have paused them unnoticed. Such names are opened again here.
    pub(crate) fn settings_checked(self: &Arc<Self>, begun_at: Moment) {
        let were_names_closed = self.name_settings.checked(begun_at.0);
        if were_names_closed {
            self.update_admissions();
        }
    }

    /// The engine keeps its own copy of each name's admission, so without this the waiters of a
    /// name would go on waiting after its pause has ended.
    fn update_admissions(self: &Arc<Self>) {
        for shard in Shards::all() {
            let mut after = None;
            loop {
                // The names are copied in batches, so that patterns are matched while no shard is
                // locked.
                let batch = self.next_admissions(shard, after.as_ref());
                let Some((last_name, _)) = batch.last() else { break };
                after = Some(last_name.clone());
                for (name, old_admission) in batch {
                    let admission = self.name_settings.admission(&name);
                    if admission != old_admission {
                        self.submit_to_shard(shard, Input::Admission(name, admission), Source::Daemon);
                    }
                }
            }
        }
    }

    /// The batch is empty after the last name.
    fn next_admissions(&self, shard: ShardIndex, after: Option<&LockName>) -> Vec<(LockName, Admission)> {
        let engine = self.shards.lock(shard);
        engine.admissions(after).take(SWEPT_AT_ONCE).map(|(name, admission)| (name.clone(), admission)).collect()
    }
}

fn pools_with_size(table: &SettingsTable) -> impl Iterator<Item = LockName> {
    let with_size = table.iter().filter(|settings| settings.size.is_some());
    with_size.filter_map(|settings| LockName::parse(settings.name.as_bytes()).ok())
}
