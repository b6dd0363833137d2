//! The pools of the settings, as the engine takes them.

use std::sync::Arc;

use super::Locks;
use super::settings_table::SettingsTable;
use distrilock_engine::Input;
use distrilock_engine::pool::{Pool, Pools};
use distrilock_protocol::name::LockName;
use distrilock_protocol::pool::Member;
use distrilock_protocol::v1::{NameSettings, PoolMember};

impl Locks {
    /// The lock that a queue of all daemons is for: that of its name, or a member's pool.
    pub(crate) fn lock_of_queue(&self, queue: LockName) -> LockName {
        self.member_queues.member_of(&queue).map_or(queue, |(pool, _)| pool)
    }

    /// Whether any pool exists or is still held.
    pub(crate) fn has_pools(&self) -> bool {
        self.shards.each().any(|shard| shard.has_pools())
    }

    /// Gives the engine the pools of these settings. That admits the waiters for which they have
    /// room, and refuses those that they could never grant.
    pub(crate) fn set_pools(self: &Arc<Self>, table: &SettingsTable) {
        // What was last known stays, and nothing is granted meanwhile.
        if table.fault().is_some() {
            return;
        }
        let named =
            |settings: &NameSettings| Some((LockName::parse(settings.name.as_bytes()).ok()?, pool(settings)?.into()));
        let pools: Arc<Pools> = Arc::new(table.iter().filter_map(named).collect());
        self.submit_to_all(|| Input::Pools(Arc::clone(&pools)));
    }
}

fn pool(settings: &NameSettings) -> Option<Pool> {
    let member = |PoolMember { name, labels, .. }: &PoolMember| {
        (Member::new(name.clone(), labels.clone()), settings.member_pause(name).is_some())
    };
    match settings.size {
        Some(size) => Some(Pool::Size(size)),
        None => (!settings.members.is_empty()).then(|| Pool::of_members(settings.members.iter().map(member))),
    }
}
