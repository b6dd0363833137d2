//! [`Waiter`]: a request that has not been granted yet.

use std::sync::Arc;

use distrilock_protocol::ids::{RequestId, SessionId};
use distrilock_protocol::pool::{Share, Taken};
use distrilock_protocol::want::{Extent, Mode, Want, rank};

use crate::asker::Asker;
use crate::claim::Claim;
use crate::deadlock::Waiting;
use crate::limits::BEHIND_ALL;
use crate::pool::Pool;
use crate::wait_list::Entry;

/// A request that has not been granted yet.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Waiter {
    pub(crate) session: SessionId,
    pub(crate) request: RequestId,
    /// What `Input::Now` last said when it came.
    pub(crate) since_ms: u64,
    pub(crate) extent: Extent,
    /// Whether the grant should carry a fence.
    pub(crate) fence: bool,
    /// Whether it queues; otherwise it is refused as soon as it cannot enter.
    pub(crate) waits: bool,
    /// Whether it is a try that queues for a moment behind a waiter at another daemon.
    pub(crate) is_deferred_try: bool,
    /// Whether it is a try that is never deferred.
    pub(crate) overtakes: bool,
    pub(crate) priority: i8,
    /// Whether the grant only reserves the lock.
    pub(crate) reserves: bool,
    /// What it wants, if that is a part of a pool.
    pub(crate) wanted: Option<Arc<Demand>>,
    /// Whether it queues with other daemons for members, and not for the name (`member_order`).
    pub(crate) by_member: bool,
    /// Whether it cannot be granted before the pool's settings change. All others go first until
    /// then, or one that wants the whole name would keep them out for as long.
    pub(crate) is_parked: bool,
    /// Whether the name is reserved for its session. It goes before those whom the pause stops.
    pub(crate) passes: bool,
}

/// What a request wants of a pool. Requests with equal demands can use the same members.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Demand {
    pub(crate) share: Arc<Share>,
    /// Who asks, if a reservation names that identity.
    pub(crate) identity: Option<Arc<str>>,
    /// When it is refused, unless the pool can serve it again by then.
    pub(crate) deadline_ms: Option<u64>,
}

impl Demand {
    pub(crate) fn new(share: Arc<Share>, identity: Option<Arc<str>>) -> Arc<Self> {
        Arc::new(Self { share, identity, deadline_ms: None })
    }
}

impl Waiter {
    pub(crate) fn asker(&self) -> Asker {
        Asker { session: self.session, request: self.request }
    }

    pub(crate) fn mode(&self) -> Mode {
        self.extent.mode()
    }

    /// Whether it need not wait for others of its kind at other daemons.
    pub(crate) fn shares(&self) -> bool {
        self.extent == Extent::Shared || self.by_member
    }

    /// What it wants, as others see it.
    pub(crate) fn claim(&self) -> Claim {
        let claim = Claim::new(
            self.session,
            Want {
                extent: self.extent,
                fence: self.fence,
                priority: self.priority,
                reserves: self.reserves,
                ..Want::PLAIN
            },
            self.since_ms,
        );
        Claim { slots: self.wanted.as_ref().map(|it| Taken::Pool(Arc::clone(&it.share))).unwrap_or_default(), ..claim }
    }

    /// The request, if it queues.
    pub(crate) fn waiting(&self, pool: Option<&Pool>) -> Option<Waiting> {
        (self.waits && !self.is_deferred_try).then(|| Waiting::of(&self.claim(), self.request, self.rank(), pool))
    }
}

/// What waiters are looked for by.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Class {
    pub(crate) mode: Mode,
    pub(crate) waits: bool,
    pub(crate) fence: bool,
}

impl Class {
    /// Whether such a request is refused while the name is held in this mode. The settings say that
    /// a name is a pool, so there the holder has made the mistake, and waiters outlast it.
    pub(crate) fn disagrees_with(self, held: Mode) -> bool {
        held.disagrees_with(self.mode) && !(self.mode == Mode::POOL && self.waits)
    }
}

impl Entry for Waiter {
    type Class = Class;

    fn session(&self) -> SessionId {
        self.session
    }

    fn rank(&self) -> i64 {
        /// More than any priority and any wait, and less than the lead of a nested request.
        const BEFORE_PAUSED: i64 = 1 << 33;
        let shift = BEHIND_ALL * i64::from(self.is_parked) - BEFORE_PAUSED * i64::from(self.passes);
        rank(self.since_ms, self.priority).saturating_add(shift)
    }

    fn class(&self) -> Class {
        Class { mode: self.mode(), waits: self.waits, fence: self.fence }
    }
}
