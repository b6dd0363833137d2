//! Translates the pools of the settings into the engine's form, and gives them to the engine.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::daemon::locks::Locks;
use crate::daemon::pools::settings_table::SettingsTable;
use distrilock_engine::Input;
use distrilock_engine::pool::{GrantOrder, Pool, Pools, Service};
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{NameSettings, Pause};

impl Locks {
    /// Returns the lock that a queue between daemons belongs to, so that the log of wake-ups shows
    /// a name that users know. The queue of a pool's member has a generated name and belongs to the
    /// pool; any other queue belongs to the lock of the same name.
    pub(crate) fn lock_of_queue(&self, queue: LockName) -> LockName {
        match self.member_queues.parse(&queue) {
            Some(member_queue) => member_queue.pool,
            None => queue,
        }
    }

    /// Returns whether any pool exists or is still held. A restart asks this, because releases up
    /// to 0.3 cannot take over pools.
    pub(crate) fn has_pools(&self) -> bool {
        self.shards.each().any(|shard| shard.has_pools())
    }

    /// Gives the engine the pools of these settings. It admits the waiters for which they have
    /// room, and moves those that they cannot serve behind all others. Returns the names of the
    /// pools that have changed or are gone.
    pub(crate) fn set_pools(self: &Arc<Self>, table: &SettingsTable) -> BTreeSet<LockName> {
        // If the settings cannot be read, the last known pools stay. Nothing is granted meanwhile.
        if table.fault().is_some() {
            return BTreeSet::new();
        }
        // Large pools take long to compare and to drop. This reference makes both happen here, and
        // not under a shard's mutex.
        let known_pools = self.pools_in_engine();
        let old_pools = known_pools.clone().unwrap_or_default();
        let new_pools: Pools = table.iter().filter_map(|settings| named_pool(table, settings, &old_pools)).collect();
        let new_pools = Arc::new(new_pools);
        // A daemon that starts cannot know what the sizes were a moment ago.
        if known_pools.is_none() && !new_pools.is_empty() {
            self.name_settings.record_possible_shrinking();
        }
        self.member_queues.set_pools(&new_pools);
        self.submit_to_all(|| Input::Pools(Arc::clone(&new_pools)));

        let mut changed = BTreeSet::new();
        for (name, old_pool) in old_pools.iter() {
            let is_unchanged = new_pools.get(name).is_some_and(|new_pool| Arc::ptr_eq(old_pool, new_pool));
            if !is_unchanged {
                changed.insert(name.clone());
            }
        }
        changed
    }

    /// Every shard gets all pools, so the first shard is enough. Returns `None` before the first
    /// settings.
    fn pools_in_engine(&self) -> Option<Arc<Pools>> {
        self.shards.each().next()?.pools()
    }
}

/// Returns the name and the pool that a name's settings define, or `None` if they define no pool.
/// An unchanged pool keeps its `Arc` from `old_pools`, so that comparing pointers shows what has
/// changed.
fn named_pool(table: &SettingsTable, settings: &NameSettings, old_pools: &Pools) -> Option<(LockName, Arc<Pool>)> {
    // No request can ask for a name that does not parse.
    let name = LockName::parse(settings.name.as_bytes()).ok()?;
    let pool = Arc::new(pool_of(table, settings)?);
    if let Some(old_pool) = old_pools.get(&name)
        && *old_pool == pool
    {
        return Some((name, Arc::clone(old_pool)));
    }
    Some((name, pool))
}

fn pool_of(table: &SettingsTable, settings: &NameSettings) -> Option<Pool> {
    if let Some(size) = settings.size {
        return Some(Pool::Size(size));
    }
    let members = table.unpaused_members(&settings.name)?;
    let mut services = Vec::new();
    for pauses in settings.pauses.chunk_by(|one, other| one.member == other.member) {
        if let Some(member) = &pauses[0].member {
            services.push((member.as_str(), service_under(pauses)));
        }
    }
    let order = if settings.fixed_order { GrantOrder::Fixed } else { GrantOrder::LeastRecentlyUsed };
    Some(Pool::Members(Arc::new(members.with_services(services, order))))
}

/// An identity has to be allowed by every pause, so that one pause cannot open what another has
/// closed.
fn service_under(pauses: &[Pause]) -> Service {
    let Some((first, others)) = pauses.split_first() else { return Service::Open };
    let mut allowed = Vec::new();
    for identity in &first.allow {
        if others.iter().all(|pause| pause.allow.contains(identity)) {
            allowed.push(identity.clone());
        }
    }
    if pauses.iter().any(|pause| pause.repair) { Service::InRepair(allowed) } else { Service::Paused(allowed) }
}
