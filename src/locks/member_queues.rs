//! [`MemberQueues`]: between daemons, each member of a pool has a queue of its own, under a name
//! that is derived from the pool's and has no file (decision 41). Like every such queue, it only
//! says who tries next.

use std::collections::{BTreeSet, HashMap};
use std::ops::Range;
use std::sync::Mutex;

use super::peers::Peers;
use crate::base::checksum::fnv1a;
use crate::base::sync::locked;
use distrilock_engine::pool::{Plan, places_of};
use distrilock_engine::{Input, QueueHead, Taken};
use distrilock_protocol::name::LockName;

/// What the names of these queues begin with.
const PREFIX: &str = "_member-";

/// What this daemon has to do with the queues of members.
#[derive(Debug, Default)]
pub(super) struct MemberQueues {
    /// For each queue in which requests wait here: its pool, and the place of its member.
    waiting: Mutex<HashMap<LockName, (LockName, u32)>>,
    /// For each pool, the places of members that have been released and are still locked.
    released: Mutex<HashMap<LockName, BTreeSet<u32>>>,
}

impl MemberQueues {
    /// Another request is first for a member at this daemon, or none is.
    pub(super) fn head_changed(&self, peers: &dyn Peers, pool: LockName, place: u32, head: Option<QueueHead>) {
        let queue = queue_of(&pool, place);
        match head {
            Some(_) => locked(&self.waiting).insert(queue.clone(), (pool, place)),
            None => locked(&self.waiting).remove(&queue),
        };
        peers.head_changed(queue, head);
    }

    /// A hold has ended, which may have been one of members.
    pub(super) fn released(&self, pool: &LockName, taken: &Taken) {
        if taken.share().is_some_and(|share| !share.members.is_empty()) {
            locked(&self.released).entry(pool.clone()).or_default().extend(places_of(taken).iter().flatten());
        }
    }

    /// The file of a pool has given places back, or has been locked anew: wakes the daemons that
    /// wait for the released members. `given`: `None` if that concerns all of them.
    pub(super) fn freed(&self, peers: Option<&dyn Peers>, pool: &LockName, given: Option<&Range<u32>>) {
        let mut released = locked(&self.released);
        let Some(places) = released.remove(pool) else { return };
        let (free, rest): (BTreeSet<u32>, BTreeSet<u32>) =
            places.into_iter().partition(|place| given.is_none_or(|given| given.contains(place)));
        released.extend((!rest.is_empty()).then(|| (pool.clone(), rest)));
        drop(released);
        if let Some(peers) = peers {
            free.into_iter().for_each(|place| peers.freed(&queue_of(pool, place)));
        }
    }

    /// If an input is news of one of these queues: its pool, and the input for that.
    pub(super) fn redirect<F>(&self, input: &Input<F>) -> Option<(LockName, Input<F>)> {
        let Input::RemoteWaiter(queue, waiter) = input else { return None };
        let (pool, place) = self.member_of(queue)?;
        Some((pool.clone(), Input::RemoteMembers(pool, vec![(place, *waiter)])))
    }

    /// The pool and the place of a member, if this is its queue and requests wait in it here.
    pub(super) fn member_of(&self, queue: &LockName) -> Option<(LockName, u32)> {
        queue.as_str().starts_with(PREFIX).then(|| locked(&self.waiting).get(queue).cloned())?
    }
}

/// Who waits at other daemons for the members that a take may grant, if anybody waits for one that
/// it has taken.
pub(super) fn remote_waiters<F>(peers: &dyn Peers, pool: &LockName, plan: &Plan, taken: &Taken) -> Option<Input<F>> {
    let waiter = |place| (place, peers.remote_waiter(&queue_of(pool, place), &|| true));
    if taken.share()?.members.is_empty() || places_of(taken).iter().flatten().all(|place| waiter(place).1.is_none()) {
        return None;
    }
    let waiters: Vec<_> = plan.members().map(waiter).filter(|(_, waiter)| waiter.is_some()).collect();
    (!waiters.is_empty()).then(|| Input::RemoteMembers(pool.clone(), waiters))
}

fn queue_of(pool: &LockName, place: u32) -> LockName {
    let hash = fnv1a(pool.as_str().as_bytes());
    LockName::parse(format!("{PREFIX}{hash:x}-{place:x}").as_bytes()).expect("it has only bytes of names, and fits")
}
