//! Works out whether a request would be granted now, and if not, why.
//!
//! A [`Queue`] replays the lock's waiters in their order. Each request is checked against the
//! pauses, the pool's settings, the holders and the waiters ahead of it, and the first cause that
//! applies is its [`Obstacle`]. No sentence here contains a time, so that an unchanged lock has an
//! unchanged explanation.
//!
//! | cause, in this order | when | found by |
//! |---|---|---|
//! | `Paused` | a pause of the whole lock stops the requester | `LockView::pause_for` |
//! | `Mismatch` | the pool is too small, or the lock is held in a mode that disagrees | `mismatch` |
//! | `Outdated` | a higher sequence number has been granted | `outdated` |
//! | `MemberPaused` | it could be served only with paused members | `needs_paused_members` |
//! | `Held`, `Reserved` | it cannot share the lock with a holder | `holder_in_the_way` |
//! | `Full` | too few slots or members are free | `lack_of_room` |
//! | `Queue` | earlier waiters go first | `lack_of_room` |
//!
//! `Delay` replaces the last three rows if a lock delay is the whole cause. `Elsewhere` means that
//! the view does not show enough to name the cause.
//!
//! Two kinds of requests are explained: the waiters that are listed, and a *try*, which is the
//! request of an imagined `newcomer` that would not wait. A pool has either a `size`, which is a
//! number of anonymous slots, or named [`Members`].

use super::members::{Demand, MemberSet, Members, Shortage};
use super::view::{Claimant, LockView};
use crate::pool_rules::label_index::LabelIndex;
use distrilock_protocol::limits::LIST_SESSIONS_MAX;
use distrilock_protocol::pool::{Labels, labels_text};
use distrilock_protocol::selector::Selector;
use distrilock_protocol::v1::DelayWord;
use distrilock_protocol::v1::{CauseWord, ModeWord, NameSettings, Obstacle, Pause};
use distrilock_protocol::want::Mode;

/// The reason if nothing that is shown is in the way.
pub(super) const UNSHOWN: &str = "held through another daemon that does not show it yet, or by another program";

/// The reason if a waiter's place is not known exactly, and nothing else is in its way.
const TIED: &str = "a request at another daemon goes first";

/// The reason if waiters that are not listed in full may keep the members that are free.
const CROWDED: &str = "too many requests wait to tell whether one of them goes first";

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
    /// A request for the lock, or for one of its slots or members.
    pub(crate) fn new(mode: Mode) -> Self {
        Self { mode, take: 1, labels: Labels::new(), sequence: None }
    }
}

/// A try or a waiter, and who has sent it.
struct Requester<'a> {
    request: LockRequest,
    /// The kinds of member that it wants of a pool. It is empty for other locks, and if they are
    /// not known, as when the reply had no room for the details of this waiter.
    kinds: Vec<Selector>,
    identity: Option<&'a str>,
    /// Whether it is a waiter rather than a try.
    waits: bool,
}

impl<'a> Requester<'a> {
    fn new(request: LockRequest, identity: Option<&'a str>) -> Self {
        let mut kinds = Vec::new();
        if request.mode == Mode::POOL {
            kinds = Selector::parse(request.take, &request.labels).unwrap_or_default();
        }
        Self { request, kinds, identity, waits: false }
    }

    fn of_waiter(waiter: &'a Claimant) -> Self {
        let mut requester = Self { waits: true, ..Self::new(waiter.request(), waiter.identity.as_deref()) };
        if waiter.share.is_none() {
            // The list does not say what it wants, so nothing is assumed.
            requester.kinds.clear();
        }
        requester
    }
}

impl Claimant {
    /// How it holds or wants the lock.
    pub(crate) fn lock_mode(&self) -> Mode {
        match (&self.mode, self.slots) {
            (ModeWord::Slots, Some(of)) => Mode::Slots(of),
            (ModeWord::Shared, _) => Mode::Shared,
            (word, _) if *word == ModeWord::POOL => Mode::POOL,
            _ => Mode::Exclusive,
        }
    }

    fn request(&self) -> LockRequest {
        let plain = LockRequest::new(self.lock_mode());
        match &self.share {
            Some(share) => LockRequest { take: share.take, labels: share.labels.clone(), ..plain },
            None => LockRequest { take: self.take.map_or(1, u32::from), ..plain },
        }
    }
}

impl LockView {
    /// Why a request that does not wait would be refused now; `None` if it would be granted. `own`
    /// has the lock's own settings, which requests for a pool need.
    pub(crate) fn obstacle_for(&self, request: &LockRequest, own: Option<&NameSettings>) -> Option<Obstacle> {
        let (waiters, newcomer) = self.requesters(request.clone());
        Queue::new(self, own, None, &waiters, &newcomer).obstacle_of_try(&waiters, &newcomer)
    }

    /// The waiters, and a try of whoever has asked.
    fn requesters(&self, request: LockRequest) -> (Vec<Requester<'_>>, Requester<'_>) {
        let waiters = self.waiters.iter().map(Requester::of_waiter).collect();
        (waiters, Requester::new(request, self.settings.allowed_as.as_deref()))
    }

    /// The request that listings explain: for one slot or member of a pool, or for the whole lock.
    pub(crate) fn usual_request(&self) -> LockRequest {
        LockRequest::new(if self.settings.pool { Mode::POOL } else { Mode::Exclusive })
    }

    /// Records what is in the way of the usual request, and of each waiter. Without an `index` of
    /// the members in `own`, it makes one.
    pub(crate) fn explain(&mut self, own: Option<&NameSettings>, index: Option<&LabelIndex>) {
        let (waiters, newcomer) = self.requesters(self.usual_request());
        let mut queue = Queue::new(self, own, index, &waiters, &newcomer);
        let of_try = queue.obstacle_of_try(&waiters, &newcomer);
        queue.clear();
        let of_waiters = queue.obstacles_of_waiters(&waiters);
        self.obstacle = of_try.map(Box::new);
        for (index, obstacle) in of_waiters {
            self.waiters[index].obstacle = Some(obstacle.into());
        }
    }
}

/// How much of a lock a waiter needs.
#[derive(Clone, Copy)]
enum Need {
    WholeLock,
    /// This many slots or members.
    Slots(u32),
}

impl Need {
    fn exceeds(self, free: u32) -> bool {
        match self {
            Self::WholeLock => true,
            Self::Slots(needed) => needed > free,
        }
    }
}

/// A lock, and the requests that are ahead of the next one.
struct Queue<'a> {
    lock: &'a LockView,
    /// The size of a pool that has one.
    size: Option<u32>,
    members: Members<'a>,
    /// The members that are known to be held.
    in_use: MemberSet,
    /// What each request that is ahead needs.
    ahead: Vec<Need>,
    /// Parallel to `ahead`: the members that this request and all before it could use, and that
    /// later requests therefore must not take. The sets only grow, so the last one covers all.
    awaited: Vec<MemberSet>,
    /// Whether further requests are ahead, and nobody says which members they want.
    has_unknown_waiters: bool,
}

impl<'a> Queue<'a> {
    /// An empty queue that is prepared for these requests.
    fn new(
        lock: &'a LockView,
        own: Option<&'a NameSettings>,
        index: Option<&LabelIndex>,
        waiters: &'a [Requester<'a>],
        newcomer: &'a Requester<'a>,
    ) -> Self {
        let of_pool = || waiters.iter().chain([newcomer]).filter(|requester| !requester.kinds.is_empty());
        let selectors = of_pool().flat_map(|requester| &requester.kinds);
        let identities = of_pool().filter_map(|requester| requester.identity);
        let members = Members::new(own, index, selectors, identities);
        let in_use = members.named(lock.pool.as_ref().map_or(&[][..], |pool| &pool.members_in_use));
        let size = own.and_then(|own| own.size);
        Self { lock, size, members, in_use, ahead: Vec::new(), awaited: Vec::new(), has_unknown_waiters: false }
    }

    fn clear(&mut self) {
        self.ahead.clear();
        self.awaited.clear();
        self.has_unknown_waiters = false;
    }

    /// Adds a waiter. One that a pause stops, or that its pool cannot serve, is in nobody's way.
    fn push(&mut self, waiter: &Requester<'_>, demand: &Demand<'_>) {
        let request = &waiter.request;
        let is_paused = self.lock.pause_for(waiter.identity).is_some();
        if is_paused || self.beyond_pool(request, demand).is_some() || self.needs_paused_members(waiter, demand) {
            return;
        }
        // The members that later requests have to leave to this one.
        let keeps = match request.mode {
            Mode::POOL => demand.matching.and(&self.members.in_service(waiter.identity)),
            _ => self.members.all.clone(),
        };
        if request.mode == Mode::POOL && waiter.kinds.is_empty() {
            self.has_unknown_waiters = true;
        }
        let awaited = match self.awaited.last() {
            Some(before) => keeps.or(before),
            None => keeps,
        };
        self.awaited.push(awaited);
        // `Mode::POOL` is a case of `Mode::Slots`.
        let need = if matches!(request.mode, Mode::Slots(_)) { Need::Slots(request.take) } else { Need::WholeLock };
        self.ahead.push(need);
    }

    /// Queues the waiters that a try does not pass, and returns what is in its way.
    fn obstacle_of_try(&mut self, waiters: &'a [Requester<'a>], newcomer: &'a Requester<'a>) -> Option<Obstacle> {
        let lock = self.lock;
        for (waiter, listed) in waiters.iter().zip(&lock.waiters) {
            // Only in a pool does a try queue behind the waiters of other daemons.
            if listed.node.is_none() || newcomer.request.mode == Mode::POOL {
                self.push(waiter, &self.members.demand(&waiter.kinds));
            }
        }
        // The list was cut short, so more waiters are ahead than were queued above.
        if waiters.len() >= LIST_SESSIONS_MAX && lock.waiter_count() > waiters.len() {
            self.has_unknown_waiters = true;
        }
        if let Some(refusal) = lock.refusal.as_deref() {
            return Some(refusal.clone());
        }
        self.obstacle_of_lock(newcomer, &self.members.demand(&newcomer.kinds))
    }

    /// Queues all waiters in the order of their places. Returns what is in the way of each, with
    /// its index in the lock's list, which has another order: this daemon's waiters come first.
    fn obstacles_of_waiters(&mut self, waiters: &'a [Requester<'a>]) -> Vec<(usize, Obstacle)> {
        let lock = self.lock;
        let mut order = Vec::from_iter(0..lock.waiters.len());
        order.sort_by_key(|index| lock.waiters[*index].place.unwrap_or(usize::MAX));
        let mut obstacles = Vec::new();
        for index in order {
            let listed = &lock.waiters[index];
            let waiter = &waiters[index];
            let demand = self.members.demand(&waiter.kinds);
            // A place that is skipped belongs to a waiter that is not listed.
            let next_place = obstacles.len() + 1;
            if listed.place.is_some_and(|place| place > next_place) {
                self.has_unknown_waiters = true;
            }
            obstacles.push((index, self.obstacle_of_waiter(listed, waiter, &demand)));
            self.push(waiter, &demand);
        }
        obstacles
    }

    /// Why the next `waiter`, which the lock has as `listed`, still waits. There is always a cause.
    fn obstacle_of_waiter(&self, listed: &Claimant, waiter: &Requester<'_>, demand: &Demand<'_>) -> Obstacle {
        // Only a fault of the storage holds up a waiter. The other refusals are about one client or
        // one daemon, and a request that waits has passed them already.
        if let Some(refusal) = self.lock.refusal.as_deref()
            && refusal.cause == CauseWord::Storage
        {
            return refusal.clone();
        }
        if let Some(obstacle) = self.obstacle_of_lock(waiter, demand) {
            return obstacle;
        }
        if let Some(delay) = self.delay() {
            return delay;
        }
        // Its place is a range, so a waiter that was replayed after it may really be ahead.
        if listed.place_max.is_some() {
            return Obstacle::new(CauseWord::Queue, TIED);
        }
        unshown()
    }

    /// The first cause that applies, in the order in which the daemon checks them.
    fn obstacle_of_lock(&self, requester: &Requester<'_>, demand: &Demand<'_>) -> Option<Obstacle> {
        let request = &requester.request;
        if let Some(pause) = self.lock.pause_for(requester.identity) {
            return Some(Obstacle::new(CauseWord::Paused, pause.to_string()));
        }
        if let Some(why) = self.mismatch(requester, demand) {
            return Some(Obstacle::new(CauseWord::Mismatch, why));
        }
        if let Some(why) = self.outdated(request) {
            return Some(Obstacle::new(CauseWord::Outdated, why));
        }
        if self.needs_paused_members(requester, demand) {
            let why = self.describe_shortage(&self.members.in_service(requester.identity), requester, demand)?;
            return Some(Obstacle::new(CauseWord::MemberPaused, why));
        }
        // Nobody knows which slots a crashed daemon had, so its delay blocks all of them.
        let has_crashed = self.lock.delay.as_ref().is_some_and(|delay| delay.cause == DelayWord::Crash);
        if has_crashed && matches!(request.mode, Mode::Slots(_)) {
            return self.delay();
        }
        // If neither holders nor waiters are in the way, nothing is.
        let obstacle = self.holder_in_the_way(request).or_else(|| self.lack_of_room(requester, demand))?;
        // The delay is the whole cause only if there is at most one holder. Of several, the others
        // may still be working.
        if self.lock.holders.len() < 2
            && let Some(delay) = self.delay()
        {
            return Some(delay);
        }
        Some(obstacle)
    }

    fn delay(&self) -> Option<Obstacle> {
        let delay = self.lock.delay.as_ref()?;
        Some(Obstacle::new(CauseWord::Delay, format!("in a lock delay: {}", delay.reason())))
    }

    /// Whether the members that are not paused are too few for the request, even if all were free.
    fn needs_paused_members(&self, requester: &Requester<'_>, demand: &Demand<'_>) -> bool {
        self.members.count() > 0 && demand.shortage(&self.members.in_service(requester.identity), 0).is_some()
    }

    /// Why a request asks for more than the pool has at all, even if nothing were held or paused.
    fn beyond_pool(&self, request: &LockRequest, demand: &Demand<'_>) -> Option<String> {
        if request.mode != Mode::POOL {
            return None;
        }
        // `with` is empty, or names the labels in question, as in " with gpu=a100".
        let (found, with, needed) = match self.size {
            Some(size) if request.labels.is_empty() => (size, String::new(), request.take),
            // The slots of a pool with a size have no labels.
            Some(_) => (0, format!(" with {}", labels_text(&request.labels)), request.take),
            None if self.members.count() == 0 => return Some("it is not a pool".to_owned()),
            None => {
                let short = demand.shortage(&self.members.all, 0)?;
                (count(short.matching.count()), short.with(), count(short.needed))
            }
        };
        if found >= needed {
            return None;
        }
        Some(format!("the pool has {found}{with}, and the request needs {needed}"))
    }

    /// Why a request does not fit the pool, or the mode in which the lock is held.
    fn mismatch(&self, Requester { request, waits, .. }: &Requester<'_>, demand: &Demand<'_>) -> Option<String> {
        let beyond_pool = self.beyond_pool(request, demand);
        // A pool can change under a waiter, which is then not refused at once.
        if *waits && request.mode == Mode::POOL {
            return beyond_pool.map(|why| why + "; it is refused unless that changes soon");
        }
        if beyond_pool.is_some() {
            return beyond_pool;
        }
        let held = self.lock.holders.iter().map(Claimant::lock_mode).find(|held| held.disagrees_with(request.mode))?;
        Some(disagreement(held, request.mode))
    }

    /// Why a request's sequence number is too low, if it is.
    fn outdated(&self, request: &LockRequest) -> Option<String> {
        let granted = self.lock.sequence.as_ref()?.sequence?;
        let asked = request.sequence?;
        if granted <= asked {
            return None;
        }
        Some(format!("it has been granted with the higher sequence number {granted}"))
    }

    /// Who holds the lock in a mode that the request cannot join, if anybody does.
    fn holder_in_the_way(&self, request: &LockRequest) -> Option<Obstacle> {
        // No holder is listed. If the lock is held nevertheless, an unknown holder is in the way,
        // unless it is known to be held as a pool, which a request for the pool can join.
        let Some(first) = self.lock.first_holder() else {
            let shares_pool = request.mode == Mode::POOL && self.pool_in_use() > 0;
            return if self.lock.is_locked() && !shares_pool { Some(unshown()) } else { None };
        };
        if request.mode != Mode::Exclusive && first.lock_mode() == request.mode {
            return None;
        }
        let cause = if first.reserved.is_some() { CauseWord::Reserved } else { CauseWord::Held };
        let others = match self.lock.holder_count() - 1 {
            0 => String::new(),
            1 => " and another".to_owned(),
            count => format!(" and {count} others"),
        };
        let why = format!("{cause} by {}{others}", first.name.as_ref().unwrap_or(&first.session));
        Some(Obstacle::new(cause, why))
    }

    fn pool_in_use(&self) -> u32 {
        self.lock.pool.as_ref().map_or(0, |pool| pool.in_use)
    }

    /// Why a request that could join the holders does not: too little is free, or others go first.
    fn lack_of_room(&self, requester: &Requester<'_>, demand: &Demand<'_>) -> Option<Obstacle> {
        let request = &requester.request;
        let why = match (request.mode, self.size) {
            (Mode::POOL, Some(size)) => return self.lack_of_slots(request.take, size, self.pool_in_use()),
            (Mode::POOL, None) => return self.lack_of_members(requester, demand),
            (Mode::Slots(of), _) => return self.lack_of_slots(request.take, of.into(), count(self.lock.slots_taken())),
            _ if self.ahead.is_empty() => return None,
            _ if self.lock.holders.is_empty() => "an earlier request goes first",
            _ => "it is shared, but an earlier request needs it alone",
        };
        Some(Obstacle::new(CauseWord::Queue, why))
    }

    /// Why a request cannot `take` so many of `size` slots, of which some are `in_use`.
    fn lack_of_slots(&self, take: u32, size: u32, in_use: u32) -> Option<Obstacle> {
        let free = size.saturating_sub(in_use);
        let are_free = format!("{free} {} free", if free == 1 { "slot is" } else { "slots are" });
        if free < take {
            let why = match free {
                0 if in_use > size => format!("{in_use} slots are in use, and the pool has shrunk to {size}"),
                0 if size == 1 => "its only slot is in use".to_owned(),
                0 => format!("all {size} slots are in use"),
                _ => format!("{are_free}, but it needs {take}"),
            };
            return Some(Obstacle::new(CauseWord::Full, why));
        }
        let why = match self.ahead.iter().find(|need| need.exceeds(free)) {
            Some(Need::Slots(need)) => format!("{are_free}, but an earlier request needs {need}"),
            Some(Need::WholeLock) => format!("{are_free}, but an earlier request needs the whole lock"),
            None if self.ahead.is_empty() => return None,
            None => format!("{are_free}, but earlier requests go first"),
        };
        Some(Obstacle::new(CauseWord::Queue, why))
    }

    /// Says which kinds are lacking among the `available` members, and which of them are paused.
    fn describe_shortage(
        &self,
        available: &MemberSet,
        requester: &Requester<'_>,
        demand: &Demand<'_>,
    ) -> Option<String> {
        let short = demand.shortage(available, 0)?;
        let free_count = short.matching.and(available).without(&self.in_use).count();
        let lack = match (free_count, &short.which) {
            (0, None) => "no member is free".to_owned(),
            (0, Some(which)) => format!("no free member has {which}"),
            (found, _) => format!("{}{}, but it needs {}", self.at_most(), short.are_free(found), short.needed),
        };
        // Of the paused members that would have helped, the first is named and the rest counted.
        let paused = short.matching.without(&self.members.in_service(requester.identity));
        let pauses = self.members.pauses_of_first(&paused).iter().filter(|pause| pause.stops(requester.identity));
        Some(lack + &paused_members(pauses, 1) + &more_paused(paused.count().saturating_sub(1)))
    }

    /// The words to put before a number of free members. The number is only an upper bound if the
    /// view does not name all members that are in use.
    fn at_most(&self) -> &'static str {
        if self.lock.unnamed_in_use() > 0 { "at most " } else { "" }
    }

    /// Why a request cannot get the members that it wants, if it cannot.
    fn lack_of_members(&self, requester: &Requester<'_>, demand: &Demand<'_>) -> Option<Obstacle> {
        let free = self.members.in_service(requester.identity).without(&self.in_use);
        if let Some(why) = self.describe_shortage(&free, requester, demand) {
            return Some(Obstacle::new(CauseWord::Full, why));
        }
        if let Some(why) = self.lack_by_count(&free, requester.request.take, demand) {
            return Some(Obstacle::new(CauseWord::Full, why));
        }
        self.lack_behind_waiters(&free, requester, demand)
    }

    /// Why the pool has fewer than `take` members free. This also counts the members in use that a
    /// reply has no room to name, which seem to be among the `free` ones.
    fn lack_by_count(&self, free: &MemberSet, take: u32, demand: &Demand<'_>) -> Option<String> {
        let size = self.members.count();
        let unheld = size - self.in_use.count();
        let found = unheld.saturating_sub(self.lock.unnamed_in_use());
        if count(found) >= take {
            return None;
        }
        // "N members are free" is said only if the request could use each of them.
        let can_use_all = demand.matching.and(free).count() == unheld;
        Some(match found {
            0 => "no member is free".to_owned(),
            1 if can_use_all => format!("1 member is free, but it needs {take}"),
            _ if can_use_all => format!("{found} members are free, but it needs {take}"),
            _ => format!("the pool has {size} members, with {} in use, and it needs {take}", self.pool_in_use()),
        })
    }

    /// Why the waiters ahead leave a request too few of the `free` members, or why that is unknown.
    fn lack_behind_waiters(
        &self,
        free: &MemberSet,
        requester: &Requester<'_>,
        demand: &Demand<'_>,
    ) -> Option<Obstacle> {
        let unnamed = self.lock.unnamed_in_use();
        let left = match self.awaited.last() {
            Some(awaited) => free.without(awaited),
            None => free.clone(),
        };
        // The waiters are the cause only if the free members would certainly have been enough.
        if let Some(short) = demand.shortage(&left, 0)
            && demand.shortage(free, unnamed).is_none()
        {
            return self.earlier_request(free, &short);
        }
        // Whether enough are left depends on which members the unnamed ones are.
        if demand.shortage(&left, unnamed).is_some() {
            return Some(Obstacle::new(CauseWord::Elsewhere, "too many members are in use to tell which are free"));
        }
        if self.has_unknown_waiters || requester.kinds.is_empty() {
            return Some(Obstacle::new(CauseWord::Elsewhere, CROWDED));
        }
        None
    }

    /// Says what the first waiter needs that keeps a `free` member of the kinds that are `short`.
    fn earlier_request(&self, free: &MemberSet, short: &Shortage) -> Option<Obstacle> {
        let free = free.and(&short.matching);
        let are_free = format!("{}{}", self.at_most(), short.are_free(free.count()));
        // The sets only grow, so a binary search finds the first that has one of these members.
        let first = self.awaited.partition_point(|awaited| awaited.and(&free).count() == 0);
        let why = match self.ahead.get(first)? {
            Need::Slots(1) => format!("{are_free}, but an earlier request goes first"),
            Need::Slots(need) => format!("{are_free}, but an earlier request needs {need}"),
            Need::WholeLock => format!("{are_free}, but an earlier request needs the whole pool"),
        };
        Some(Obstacle::new(CauseWord::Queue, why))
    }
}

/// Names the first few paused members, each after a semicolon, and counts the others.
pub(crate) fn paused_members<'a>(pauses: impl Iterator<Item = &'a Pause>, named_max: usize) -> String {
    let mut paused: Vec<_> = pauses.filter_map(|pause| Some((pause.member.as_ref()?, pause))).collect();
    paused.dedup_by_key(|(member, _)| *member);
    let named: String = paused.iter().take(named_max).map(|(member, pause)| format!("; {member} is {pause}")).collect();
    named + &more_paused(paused.len().saturating_sub(named_max))
}

fn more_paused(count: usize) -> String {
    if count == 0 { String::new() } else { format!(" (and {count} more paused)") }
}

/// Names both sides of a mismatch.
pub(crate) fn disagreement(held: Mode, asked: Mode) -> String {
    let wanted = match asked {
        Mode::POOL => "as a pool".into(),
        Mode::Slots(of) => format!("as one with {of} slots"),
        mode => format!("in {} mode", ModeWord::from(mode)),
    };
    match held {
        Mode::POOL => format!("the lock is held as a pool, and this request wants it {wanted}"),
        Mode::Slots(of) => format!("the lock is held with {of} slots, and this request wants it {wanted}"),
        mode => format!("the lock is held in {} mode, and this request wants it {wanted}", ModeWord::from(mode)),
    }
}

fn unshown() -> Obstacle {
    Obstacle::new(CauseWord::Elsewhere, UNSHOWN)
}

/// Narrows a count to the type of a request's `take`.
fn count(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}
