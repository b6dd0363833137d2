//! The requests that `obstacle` explains. There are two kinds: a waiter that a lock lists, and a
//! *try*, which is the request of an imagined newcomer that would not wait. A [`Requester`] is
//! either of them, in one form.

use super::view::Claimant;
use crate::pool_rules::host_list::Host;
use crate::pool_rules::moved_member::OtherHosts;
use distrilock_protocol::pool::Labels;
use distrilock_protocol::selector::Selector;
use distrilock_protocol::v1::{ModeWord, Pause};
use distrilock_protocol::want::Mode;

/// What a request wants of one lock.
#[derive(Clone, Debug)]
pub(crate) struct LockRequest {
    pub(crate) mode: Mode,
    /// How many slots or members.
    pub(crate) take: u32,
    /// Its `where`, as on the wire.
    pub(crate) labels: Labels,
    pub(crate) sequence: Option<u64>,
}

impl LockRequest {
    pub(crate) fn new(mode: Mode) -> Self {
        Self { mode, take: 1, labels: Labels::new(), sequence: None }
    }
}

/// A try or a waiter, and who has sent it.
pub(super) struct Requester<'a> {
    pub(super) request: LockRequest,
    /// The kinds of member that it wants of a pool. It is empty for other locks, and if they are
    /// not known, as when the reply had no room for the details of this waiter.
    pub(super) kinds: Vec<Selector>,
    pub(super) identity: Option<&'a str>,
    pub(super) waits: bool,
}

impl<'a> Requester<'a> {
    pub(super) fn new(request: LockRequest, identity: Option<&'a str>) -> Self {
        let mut kinds = Vec::new();
        if request.mode == Mode::POOL {
            kinds = Selector::parse(request.take, &request.labels).unwrap_or_default();
        }
        Self { request, kinds, identity, waits: false }
    }

    pub(super) fn of_waiter(waiter: &'a Claimant, pauses: &'a [Pause]) -> Self {
        let mut requester = Self { waits: true, ..Self::new(waiter.request(), waiter.identity_under(pauses)) };
        if waiter.share.is_none() {
            // The list does not say what it wants, so nothing is assumed.
            requester.kinds.clear();
        }
        requester
    }
}

impl Claimant {
    /// How it holds or wants the lock. A mode that this release does not know counts as exclusive,
    /// and so does `slots` without their number.
    pub(crate) fn lock_mode(&self) -> Mode {
        match (&self.mode, self.slots) {
            (ModeWord::Slots, Some(of)) => Mode::Slots(of),
            (ModeWord::Shared, _) => Mode::Shared,
            (word, _) if *word == ModeWord::POOL => Mode::POOL,
            _ => Mode::Exclusive,
        }
    }

    /// The identity with which it meets a lock's pauses: its verified name, unless no pause allows
    /// that, and its host passes the pause of a moved member.
    fn identity_under<'a>(&'a self, pauses: &'a [Pause]) -> Option<&'a str> {
        let verified = self.identity.as_deref();
        let allowed = || pauses.iter().flat_map(|pause| &pause.allow);
        if let Some(other_hosts) = OtherHosts::among(allowed()).next()
            && !allowed().any(|identity| Some(identity.as_str()) == verified)
            && let Some(host) = &self.introduction.host
            && other_hosts.includes(&Host::named(&[host]))
        {
            return Some(other_hosts.identity);
        }
        verified
    }

    fn request(&self) -> LockRequest {
        let plain = LockRequest::new(self.lock_mode());
        match &self.share {
            Some(share) => LockRequest { take: share.take, labels: share.labels.clone(), ..plain },
            None => LockRequest { take: self.take.map_or(1, u32::from), ..plain },
        }
    }
}
