//! What a session checks of a pool beside the engine.

use super::Session;
use distrilock_protocol::name::LockName;
use distrilock_protocol::pool::{Labels, Member, Share, Taken};
use distrilock_protocol::want::{Mode, Want};

impl Session {
    /// Whether one of these members has been paused, removed or given other labels.
    pub(super) fn has_withdrawn_member(&self, pool: &LockName, taken: &Taken) -> bool {
        let Some(share) = taken.share() else { return false };
        let table = self.shared.locks.name_settings.current();
        let is_as_it_was = |member: &Member| {
            table.get(pool.as_str()).is_some_and(|settings| {
                settings.members.iter().any(|it| it.name == member.name && it.labels == member.labels)
                    && settings.member_pause(&member.name).is_none()
            })
        };
        !share.members.iter().all(is_as_it_was)
    }

    /// Why a pool could never grant a request, if that is so. The engine would say that only after
    /// the request has replaced others, or has waited for its other locks.
    pub(super) fn pool_mismatch(&self, lock: &LockName, want: Want, labels: &Labels) -> Option<String> {
        if want.mode() != Mode::POOL || self.held.contains(lock) {
            return None;
        }
        let why = self.shared.locks.shards.misfit(lock, &Share::wanted(want.extent.slots(), labels.clone()))?;
        Some(self.with_pool_of_member(lock, why))
    }

    /// Replaces the advice to make a pool of a name if that is a member of one.
    pub(super) fn with_pool_of_member(&self, lock: &LockName, why: String) -> String {
        let table = self.shared.locks.name_settings.current();
        let is_pool = table.get(lock.as_str()).is_some_and(|own| own.size.is_some() || !own.members.is_empty());
        let mut pools = table.pools_of_member(lock.as_str()).iter().flat_map(|pool| LockName::parse(pool.as_bytes()));
        match pools.find(|pool| !is_pool && self.sees(pool)) {
            Some(pool) => format!("{lock} is not a pool, but a member of the pool {pool}; ask for that pool"),
            None => why,
        }
    }
}
