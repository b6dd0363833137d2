//! The pools of the settings, as the engine takes them.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::daemon::locks::Locks;
use crate::daemon::pools::settings_table::SettingsTable;
use distrilock_engine::Input;
use distrilock_engine::pool::{Pool, Pools, Service};
use distrilock_protocol::name::LockName;
use distrilock_protocol::pool::{Member, natural_order};
use distrilock_protocol::v1::{NameSettings, PoolMember};

impl Locks {
    /// The lock that a queue of all daemons is for: that of its name, or a member's pool.
    pub(crate) fn lock_of_queue(&self, queue: LockName) -> LockName {
        self.member_queues.parse(&queue).map_or(queue, |(pool, _)| pool)
    }

    /// Whether any pool exists or is still held.
    pub(crate) fn has_pools(&self) -> bool {
        self.shards.each().any(|shard| shard.has_pools())
    }

    /// Gives the engine the pools of these settings. That admits the waiters for which they have
    /// room, and parks those that they cannot serve. Returns the pools that have changed or gone.
    pub(crate) fn set_pools(self: &Arc<Self>, table: &SettingsTable) -> BTreeSet<LockName> {
        // What was last known stays, and nothing is granted meanwhile.
        if table.fault().is_some() {
            return BTreeSet::new();
        }
        // Large pools are compared and dropped here, and not under a shard's mutex.
        let old = self.shards.each().next().and_then(|shard| shard.pools()).unwrap_or_default();
        let named = |settings: &NameSettings| {
            let (name, new) = (LockName::parse(settings.name.as_bytes()).ok()?, Arc::new(pool(settings)?));
            let same = old.get(&name).filter(|old| **old == new).cloned();
            Some((name, same.unwrap_or(new)))
        };
        let pools: Arc<Pools> = Arc::new(table.iter().filter_map(named).collect());
        self.member_queues.set_pools(&pools);
        self.submit_to_all(|| Input::Pools(Arc::clone(&pools)));
        let mut changed = BTreeSet::new();
        for (name, before) in old.iter() {
            if !pools.get(name).is_some_and(|now| Arc::ptr_eq(before, now)) {
                changed.insert(name.clone());
            }
        }
        changed
    }
}

fn pool(settings: &NameSettings) -> Option<Pool> {
    let member = |PoolMember { name, labels, .. }: &PoolMember| {
        let service = settings.pauses_of(Some(name)).split_first().map_or(Service::Open, |(first, rest)| {
            let passes_all = |who: &&String| rest.iter().all(|pause| pause.allow.contains(who));
            Service::Paused(first.allow.iter().filter(passes_all).cloned().collect())
        });
        (Member::new(name.clone(), labels.clone()), service)
    };
    let mut members: Vec<_> = settings.members.iter().map(member).collect();
    members.sort_by(|one, other| natural_order(&one.0.name, &other.0.name));
    match settings.size {
        Some(size) => Some(Pool::Size(size)),
        None => (!members.is_empty()).then(|| Pool::of_members(members, settings.fixed_order)),
    }
}
