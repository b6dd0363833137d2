//! Whether a request would be granted now, and if not, why. No sentence here contains a time, so
//! that an unchanged lock has an unchanged account.

use super::members::{Demand, MemberSet, Members};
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
    /// What it wants of a pool; none if a list was cut short before that.
    kinds: Vec<Selector>,
    identity: Option<&'a str>,
    waits: bool,
}

impl<'a> Requester<'a> {
    fn new(request: LockRequest, identity: Option<&'a str>) -> Self {
        let kinds = (request.mode == Mode::POOL).then(|| Selector::parse(request.take, &request.labels).ok());
        Self { request, kinds: kinds.flatten().unwrap_or_default(), identity, waits: false }
    }

    fn of_waiter(waiter: &'a Claimant) -> Self {
        let mut applicant = Self { waits: true, ..Self::new(waiter.request(), waiter.identity.as_deref()) };
        applicant.kinds.retain(|_| waiter.share.is_some());
        applicant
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
        let (waiters, attempt) = self.applicants(request.clone());
        Queue::new(self, own, None, &waiters, &attempt).obstacle_of_try(&waiters, &attempt)
    }

    /// The waiters, and a try of whoever has asked.
    fn applicants(&self, request: LockRequest) -> (Vec<Requester<'_>>, Requester<'_>) {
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
        let (waiters, attempt) = self.applicants(self.usual_request());
        let mut queue = Queue::new(self, own, index, &waiters, &attempt);
        let of_try = queue.obstacle_of_try(&waiters, &attempt);
        let mut order = Vec::from_iter(0..self.waiters.len());
        order.sort_by_key(|index| self.waiters[*index].place.unwrap_or(usize::MAX));
        queue.clear();
        let mut obstacles = Vec::new();
        for index in order {
            let (waiter, demand) = (&waiters[index], queue.members.demand(&waiters[index].kinds));
            queue.is_partial |= self.waiters[index].place.is_some_and(|place| place > obstacles.len() + 1);
            // A waiter is past the other refusals, which are about one client or one daemon.
            let storage = self.refusal.as_deref().filter(|refusal| refusal.cause == CauseWord::Storage);
            let obstacle = storage.cloned().or_else(|| queue.obstacle_of_lock(waiter, &demand));
            let tie = self.waiters[index].place_max.map(|_| Obstacle::new(CauseWord::Queue, TIED));
            obstacles.push((index, obstacle.or_else(|| queue.delay()).or(tie).unwrap_or_else(unshown)));
            queue.push(waiter, &demand);
        }
        self.obstacle = of_try.map(Box::new);
        for (index, obstacle) in obstacles {
            self.waiters[index].obstacle = Some(obstacle.into());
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
    /// How many slots or members each request needs; `None`: the whole lock.
    ahead: Vec<Option<u32>>,
    /// For each request: the members that it keeps, together with those before it.
    awaited: Vec<MemberSet>,
    /// Whether further requests are ahead, and nobody says which members they want.
    is_partial: bool,
}

impl<'a> Queue<'a> {
    /// An empty queue that is prepared for these requests.
    fn new(
        lock: &'a LockView,
        own: Option<&'a NameSettings>,
        index: Option<&LabelIndex>,
        waiters: &'a [Requester<'a>],
        attempt: &'a Requester<'a>,
    ) -> Self {
        let of_pool = || waiters.iter().chain([attempt]).filter(|it| !it.kinds.is_empty());
        let members =
            Members::new(own, index, of_pool().flat_map(|it| &it.kinds), of_pool().filter_map(|it| it.identity));
        let in_use = members.named(lock.pool.as_ref().map_or(&[][..], |pool| &pool.members_in_use));
        let size = own.and_then(|own| own.size);
        Self { lock, size, members, in_use, ahead: Vec::new(), awaited: Vec::new(), is_partial: false }
    }

    fn clear(&mut self) {
        (self.ahead, self.awaited, self.is_partial) = (Vec::new(), Vec::new(), false);
    }

    /// Adds a waiter. One that a pause stops, or that its pool cannot serve, is in nobody's way.
    fn push(&mut self, waiter: &Requester<'_>, demand: &Demand<'_>) {
        let (request, is_paused) = (&waiter.request, self.lock.pause_for(waiter.identity).is_some());
        if is_paused || self.misfit(request, demand).is_some() || self.needs_paused(waiter, demand) {
            return;
        }
        let keeps = match request.mode {
            Mode::POOL => demand.matching.and(&self.members.in_service(waiter.identity)),
            _ => self.members.all.clone(),
        };
        self.is_partial |= request.mode == Mode::POOL && waiter.kinds.is_empty();
        self.awaited.push(keeps.or(self.awaited.last().unwrap_or(&keeps)));
        self.ahead.push(matches!(request.mode, Mode::Slots(_)).then_some(request.take));
    }

    /// Queues the waiters that a try does not pass, and returns what is in its way.
    fn obstacle_of_try(&mut self, waiters: &'a [Requester<'a>], attempt: &'a Requester<'a>) -> Option<Obstacle> {
        let lock = self.lock;
        for (waiter, listed) in waiters.iter().zip(&lock.waiters) {
            // Only in a pool does a try queue behind the waiters of other daemons.
            if listed.node.is_none() || attempt.request.mode == Mode::POOL {
                self.push(waiter, &self.members.demand(&waiter.kinds));
            }
        }
        self.is_partial |= waiters.len() >= LIST_SESSIONS_MAX && lock.waiter_count() > waiters.len();
        let of_lock = || self.obstacle_of_lock(attempt, &self.members.demand(&attempt.kinds));
        lock.refusal.as_deref().cloned().or_else(of_lock)
    }

    /// The first cause that applies, in the order in which the daemon checks them.
    fn obstacle_of_lock(&self, applicant: &Requester<'_>, demand: &Demand<'_>) -> Option<Obstacle> {
        let request = &applicant.request;
        if let Some(pause) = self.lock.pause_for(applicant.identity) {
            return Some(Obstacle::new(CauseWord::Paused, pause.to_string()));
        }
        if let Some(why) = self.mismatch(applicant, demand) {
            return Some(Obstacle::new(CauseWord::Mismatch, why));
        }
        if let Some(why) = self.outdated(request) {
            return Some(Obstacle::new(CauseWord::Outdated, why));
        }
        if self.needs_paused(applicant, demand) {
            let why = self.lack_among(&self.members.in_service(applicant.identity), applicant, demand)?;
            return Some(Obstacle::new(CauseWord::MemberPaused, why));
        }
        // Nobody knows which slots a dead daemon had.
        let has_crashed = self.lock.delay.as_ref().is_some_and(|delay| delay.cause == DelayWord::Crash);
        if has_crashed && matches!(request.mode, Mode::Slots(_)) {
            return self.delay();
        }
        let in_use = self.holder_in_the_way(request).or_else(|| self.lack_of_room(applicant, demand))?;
        // Of several holders, only one may be in the delay.
        Some(self.delay().filter(|_| self.lock.holders.len() < 2).unwrap_or(in_use))
    }

    fn delay(&self) -> Option<Obstacle> {
        let delay = self.lock.delay.as_ref()?;
        Some(Obstacle::new(CauseWord::Delay, format!("in a lock delay: {}", delay.reason())))
    }

    /// Whether the request could not be granted even if all holders released their members.
    fn needs_paused(&self, applicant: &Requester<'_>, demand: &Demand<'_>) -> bool {
        self.members.count() > 0 && demand.shortage(&self.members.in_service(applicant.identity), 0).is_some()
    }

    /// Why the pool could not serve a request even if nothing were held or paused.
    fn misfit(&self, request: &LockRequest, demand: &Demand<'_>) -> Option<String> {
        let (found, with, needed) = match self.size {
            _ if request.mode != Mode::POOL => return None,
            Some(size) if request.labels.is_empty() => (size, String::new(), request.take),
            Some(_) => (0, format!(" with {}", labels_text(&request.labels)), request.take),
            None if self.members.count() == 0 => return Some("it is not a pool".to_owned()),
            None => {
                let short = demand.shortage(&self.members.all, 0)?;
                (count(short.matching.count()), short.with(), count(short.needed))
            }
        };
        (found < needed).then(|| format!("the pool has {found}{with}, and the request needs {needed}"))
    }

    fn mismatch(&self, Requester { request, waits, .. }: &Requester<'_>, demand: &Demand<'_>) -> Option<String> {
        let misfit = self.misfit(request, demand);
        if *waits && request.mode == Mode::POOL {
            return misfit.map(|why| why + "; it is refused unless that changes soon");
        } else if misfit.is_some() {
            return misfit;
        }
        let held = self.lock.holders.iter().map(Claimant::lock_mode).find(|held| held.disagrees_with(request.mode))?;
        Some(disagreement(held, request.mode))
    }

    fn outdated(&self, request: &LockRequest) -> Option<String> {
        let (granted, asked) = (self.lock.sequence.as_ref()?.sequence?, request.sequence?);
        (granted > asked).then(|| format!("it has been granted with the higher sequence number {granted}"))
    }

    fn holder_in_the_way(&self, request: &LockRequest) -> Option<Obstacle> {
        let Some(first) = self.lock.first_holder() else {
            let shares_pool = request.mode == Mode::POOL && self.pool_in_use() > 0;
            return (self.lock.is_locked() && !shares_pool).then(unshown);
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
    fn lack_of_room(&self, applicant: &Requester<'_>, demand: &Demand<'_>) -> Option<Obstacle> {
        let request = &applicant.request;
        let why = match (request.mode, self.size) {
            (Mode::POOL, Some(size)) => return self.lack_of_slots(request.take, size, self.pool_in_use()),
            (Mode::POOL, None) => return self.lack_of_members(applicant, demand),
            (Mode::Slots(of), _) => return self.lack_of_slots(request.take, of.into(), count(self.lock.slots_taken())),
            _ if self.ahead.is_empty() => return None,
            _ if self.lock.holders.is_empty() => "an earlier request goes first",
            _ => "it is shared, but an earlier request needs it alone",
        };
        Some(Obstacle::new(CauseWord::Queue, why))
    }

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
        let why = match self.ahead.iter().find(|need| need.is_none_or(|need| need > free)) {
            Some(Some(need)) => format!("{are_free}, but an earlier request needs {need}"),
            Some(None) => format!("{are_free}, but an earlier request needs the whole lock"),
            None if self.ahead.is_empty() => return None,
            None => format!("{are_free}, but earlier requests go first"),
        };
        Some(Obstacle::new(CauseWord::Queue, why))
    }

    /// Says which kinds are lacking among the `available` members, and which of them are paused.
    fn lack_among(&self, available: &MemberSet, applicant: &Requester<'_>, demand: &Demand<'_>) -> Option<String> {
        let short = demand.shortage(available, 0)?;
        let lack = match (short.matching.and(available).without(&self.in_use).count(), &short.which) {
            (0, None) => "no member is free".to_owned(),
            (0, Some(which)) => format!("no free member has {which}"),
            (found, _) => format!("{}{}, but it needs {}", self.at_most(), short.are_free(found), short.needed),
        };
        let paused = short.matching.without(&self.members.in_service(applicant.identity));
        let first = self.members.pauses_of_first(&paused).iter().filter(|pause| pause.stops(applicant.identity));
        Some(lack + &paused_members(first, 1) + &more_paused(paused.count().saturating_sub(1)))
    }

    /// What goes before a number of members that are not known to be held.
    fn at_most(&self) -> &'static str {
        if self.lock.unnamed_in_use() > 0 { "at most " } else { "" }
    }

    fn lack_of_members(&self, applicant: &Requester<'_>, demand: &Demand<'_>) -> Option<Obstacle> {
        let free = self.members.in_service(applicant.identity).without(&self.in_use);
        if let Some(why) = self.lack_among(&free, applicant, demand) {
            return Some(Obstacle::new(CauseWord::Full, why));
        }
        let (size, unnamed, take) = (self.members.count(), self.lock.unnamed_in_use(), applicant.request.take);
        let unheld = size - self.in_use.count();
        if count(unheld.saturating_sub(unnamed)) < take {
            let can_use_all = demand.matching.and(&free).count() == unheld;
            let why = match unheld.saturating_sub(unnamed) {
                0 => "no member is free".to_owned(),
                1 if can_use_all => format!("1 member is free, but it needs {take}"),
                found if can_use_all => format!("{found} members are free, but it needs {take}"),
                _ => format!("the pool has {size} members, with {} in use, and it needs {take}", self.pool_in_use()),
            };
            return Some(Obstacle::new(CauseWord::Full, why));
        }
        let left = self.awaited.last().map_or_else(|| free.clone(), |awaited| free.without(awaited));
        let unknown = Obstacle::new(CauseWord::Elsewhere, "too many members are in use to tell which are free");
        let short = match demand.shortage(&left, 0) {
            Some(short) if demand.shortage(&free, unnamed).is_none() => short,
            _ if demand.shortage(&left, unnamed).is_some() => return Some(unknown),
            _ => {
                let is_unknown = self.is_partial || applicant.kinds.is_empty();
                return is_unknown.then(|| Obstacle::new(CauseWord::Elsewhere, CROWDED));
            }
        };
        let free = free.and(&short.matching);
        let are_free = format!("{}{}", self.at_most(), short.are_free(free.count()));
        let why = match self.ahead.get(self.awaited.partition_point(|awaited| awaited.and(&free).count() == 0))? {
            Some(1) => format!("{are_free}, but an earlier request goes first"),
            Some(need) => format!("{are_free}, but an earlier request needs {need}"),
            None => format!("{are_free}, but an earlier request needs the whole pool"),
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

fn count(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}
