//! [`MemberQueues`]: between daemons, each member of a pool and each block of members has a queue
//! of its own, under a name that is derived from the pool's and has no file (decision 51). Like
//! every such queue, it only says who tries next.

use std::collections::{BTreeSet, HashMap};
use std::ops::Range;
use std::sync::{Arc, Mutex};

use crate::base::checksum::fnv1a;
use crate::base::sync::locked;
use crate::daemon::locks::peers::Peers;
use distrilock_engine::pool::{Plan, Pool, Pools, places_of};
use distrilock_engine::{Input, Taken};
use distrilock_protocol::name::LockName;

/// What the names of these queues begin with.
const PREFIX: &str = "_member-";

/// What this daemon has to do with the queues of pools.
#[derive(Debug, Default)]
pub(in crate::daemon::locks) struct MemberQueues {
    /// The pools, by the hashes of their names.
    pools: Mutex<HashMap<u32, (LockName, Arc<Pool>)>>,
    /// For each pool, the places of the members that its file has locked.
    taken: Mutex<HashMap<LockName, BTreeSet<u32>>>,
}

impl MemberQueues {
    pub(in crate::daemon::locks) fn set_pools(&self, pools: &Pools) {
        let by_hash = pools.iter().map(|(name, pool)| (hash(name), (name.clone(), Arc::clone(pool)))).collect();
        *locked(&self.pools) = by_hash;
    }

    /// A file has locked something, which may be members.
    pub(in crate::daemon::locks) fn taken(&self, pool: &LockName, taken: &Taken) {
        if taken.share().is_some_and(|share| !share.members.is_empty()) {
            locked(&self.taken).entry(pool.clone()).or_default().extend(places_of(taken).iter().flatten());
        }
    }

    /// The file of a pool has unlocked places: wakes the daemons that wait for those members.
    pub(in crate::daemon::locks) fn freed(&self, peers: Option<&dyn Peers>, pool: &LockName, given: Range<u32>) {
        let mut taken = locked(&self.taken);
        let Some(places) = taken.get_mut(pool) else { return };
        let free: Vec<u32> = places.range(given).copied().collect();
        free.iter().for_each(|place| _ = places.remove(place));
        if places.is_empty() {
            taken.remove(pool);
        }
        drop(taken);
        let members = locked(&self.pools).get(&hash(pool)).and_then(|(_, pool)| pool.members().cloned());
        let Some((peers, members)) = peers.zip(members) else { return };
        for place in free {
            let blocks = members.queues_at(place).filter(|queue| *queue != place).map(|it| queue_name(pool, it));
            peers.freed(&queue_name(pool, place), &Vec::from_iter(blocks));
        }
    }

    /// If an input is news of one of these queues: its pool, and the input for that.
    pub(in crate::daemon::locks) fn redirect<F>(&self, input: &Input<F>) -> Option<(LockName, Input<F>)> {
        let (Input::RemoteWaiter(name, _) | Input::Hint(name)) = input else { return None };
        let (pool, queue) = self.parse(name)?;
        Some(match input {
            Input::RemoteWaiter(_, waiter) => (pool.clone(), Input::RemoteMembers(pool, vec![(queue, *waiter)])),
            _ => (pool.clone(), Input::MemberHint(pool, queue)),
        })
    }

    /// The pool and the number of a queue, if this is the name of one.
    pub(in crate::daemon::locks) fn parse(&self, name: &LockName) -> Option<(LockName, u32)> {
        let (hash, queue) = name.as_str().strip_prefix(PREFIX)?.split_once('-')?;
        let pool = locked(&self.pools).get(&u32::from_str_radix(hash, 16).ok()?)?.0.clone();
        Some((pool, u32::from_str_radix(queue, 16).ok()?))
    }
}

/// Who waits at other daemons for what a take has taken; if anybody does, also for what the next
/// take would try.
pub(in crate::daemon::locks) fn remote_waiters<F>(
    peers: &dyn Peers,
    pool: &LockName,
    plan: &Plan,
    taken: &Taken,
) -> Option<Input<F>> {
    let waiter = |queue: &u32| peers.remote_waiter(&queue_name(pool, *queue), &|| true).map(|it| (*queue, Some(it)));
    let queues = plan.queues_of(taken);
    let mut waiters: Vec<_> = queues.iter().filter_map(waiter).collect();
    if waiters.is_empty() {
        return None;
    }
    waiters.extend(plan.first_queues().difference(&queues).filter_map(waiter));
    Some(Input::RemoteMembers(pool.clone(), waiters))
}

pub(in crate::daemon::locks) fn queue_name(pool: &LockName, queue: u32) -> LockName {
    LockName::parse(format!("{PREFIX}{:x}-{queue:x}", hash(pool)).as_bytes())
        .expect("it has only bytes of names, and fits")
}

fn hash(pool: &LockName) -> u32 {
    fnv1a(pool.as_str().as_bytes())
}
