//! [`Queue`]: the holders and waiters of one name, as the search for deadlocks sees them.

use std::sync::Arc;

use distrilock_protocol::ids::{RequestId, SessionId};
use distrilock_protocol::name::LockName;
use distrilock_protocol::pool::{Labels, Share, Taken};
use distrilock_protocol::want::Mode;

use crate::claim::Claim;
use crate::limits::BEHIND_ALL;
use crate::pool::{Pool, places_of};

/// A request for a pool with a higher rank than this has no place in the order for now: it needs a
/// paused member, or the pool cannot serve it.
const PARKED: i64 = BEHIND_ALL / 2;

/// One name that sessions wait for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Queue {
    /// The name.
    pub name: LockName,
    /// The sessions of this daemon that hold it.
    pub holders: Vec<Holder>,
    /// The requests that wait for it, first come first.
    pub waiters: Vec<Waiting>,
}

/// A session that holds a name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holder {
    /// The session.
    pub session: SessionId,
    /// How it holds the name.
    pub mode: Mode,
    /// How many slots it has.
    pub slots: u32,
    /// Which members of a pool it has, if that is known.
    pub members: Option<HeldMembers>,
    /// When it was granted.
    pub since_ms: u64,
}

/// The members that a session holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HeldMembers {
    /// As they were granted. Their names are hashed later, while no shard is locked.
    Granted(Arc<Share>),
    /// By their places, as a board shows them.
    Places(Vec<u32>),
}

/// A request that waits for a name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Waiting {
    /// Its session.
    pub session: SessionId,
    /// The session's number for it.
    pub request: RequestId,
    /// How it wants the name.
    pub mode: Mode,
    /// How many slots it wants.
    pub take: u32,
    /// In a pool: how much others can hold while it is granted, if it does not matter which part.
    pub room: Option<u32>,
    /// What it wants of a pool, if that is known.
    pub wanted: Option<Arc<Share>>,
    /// When it came.
    pub since_ms: u64,
    /// Its place in the order of all requests.
    pub rank: i64,
}

impl Holder {
    pub(crate) fn of(claim: &Claim) -> Self {
        let Claim { session, since_ms, .. } = *claim;
        let members = share_of(claim).filter(|share| !share.members.is_empty()).map(HeldMembers::Granted);
        Self { session, mode: claim.mode(), slots: claim.slots.count(), members, since_ms }
    }

    /// The places of its members, as far as they are known.
    #[must_use]
    pub fn places(&self) -> Vec<u32> {
        match self.members.clone() {
            Some(HeldMembers::Granted(share)) => places_of(&Taken::Pool(share)).iter().flatten().collect(),
            Some(HeldMembers::Places(places)) => places,
            None => Vec::new(),
        }
    }
}

impl Waiting {
    pub(crate) fn of(claim: &Claim, request: RequestId, rank: i64, pool: Option<&Pool>) -> Self {
        let Claim { session, extent, since_ms, .. } = *claim;
        let wanted = share_of(claim);
        let room = pool.zip(wanted.as_ref()).and_then(|(pool, wanted)| pool.room_beside(wanted));
        Self { session, request, mode: extent.mode(), take: extent.slots(), room, wanted, since_ms, rank }
    }

    /// Its `where`, if it wants a pool and that is known.
    #[must_use]
    pub fn labels(&self) -> Option<&Labels> {
        self.wanted.as_ref().map(|wanted| &wanted.labels)
    }

    pub(super) fn is_parked(&self) -> bool {
        self.mode == Mode::POOL && self.rank > PARKED
    }
}

fn share_of(claim: &Claim) -> Option<Arc<Share>> {
    if let Taken::Pool(share) = &claim.slots { Some(Arc::clone(share)) } else { None }
}

/// What stuck sessions keep of a name.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Kept {
    pub(super) holders: usize,
    exclusive: usize,
    shared: usize,
    of_pool: usize,
    slots: u64,
}

impl Kept {
    pub(super) fn add(&mut self, holder: &Holder) {
        self.holders += 1;
        self.exclusive += usize::from(holder.mode == Mode::Exclusive);
        self.shared += usize::from(holder.mode == Mode::Shared);
        self.of_pool += usize::from(holder.mode == Mode::POOL);
        self.slots += u64::from(holder.slots);
    }

    pub(super) fn remove(&mut self, holder: &Holder) {
        self.holders -= 1;
        self.exclusive -= usize::from(holder.mode == Mode::Exclusive);
        self.shared -= usize::from(holder.mode == Mode::Shared);
        self.of_pool -= usize::from(holder.mode == Mode::POOL);
        self.slots -= u64::from(holder.slots);
    }

    /// Whether that keeps the name from a waiter.
    pub(super) fn from(self, waiter: &Waiting) -> bool {
        self.excludes(waiter.mode, waiter.take, waiter.room)
    }

    pub(super) fn excludes(self, mode: Mode, take: u32, room: Option<u32>) -> bool {
        match mode {
            Mode::Exclusive => self.holders > 0,
            // A poll does not show that another daemon's holders have slots by now, so a reader can
            // wait for them instead of being refused.
            Mode::Shared => self.holders > self.shared,
            Mode::POOL => self.holders > self.of_pool || room.is_some_and(|room| self.slots > room.into()),
            Mode::Slots(of) => self.exclusive > 0 || self.slots + u64::from(take) > of.into(),
        }
    }
}
