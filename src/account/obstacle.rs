//! Whether a request would be granted now, and if not, why. No sentence here contains a time, so
//! that an unchanged lock has an unchanged account.

use super::view::{Claimant, LockView};
use distrilock_protocol::pool::{Labels, labels_text};
use distrilock_protocol::v1::DelayWord;
use distrilock_protocol::v1::{CauseWord, ModeWord, NameSettings, Obstacle, Pause, PoolMember};
use distrilock_protocol::want::Mode;

/// The reason if nothing that is shown is in the way.
pub(super) const UNSHOWN: &str = "held through another daemon that does not show it yet, or by another program";

/// The reason if a waiter's place is not known exactly, and nothing else is in its way.
const TIED: &str = "a request at another daemon goes first";

/// What a request wants of one lock.
#[derive(Clone, Debug)]
pub(crate) struct LockRequest {
    pub(crate) mode: Mode,
    /// How many slots or members.
    pub(crate) take: u32,
    pub(crate) labels: Labels,
    pub(crate) sequence: Option<u64>,
}

impl LockRequest {
    /// A request for the lock, or for one of its slots or members.
    pub(crate) fn new(mode: Mode) -> Self {
        Self { mode, take: 1, labels: Labels::new(), sequence: None }
    }

    /// How many slots or members it needs; `None`: the whole lock.
    fn need(&self) -> Option<u32> {
        matches!(self.mode, Mode::Slots(_)).then_some(self.take)
    }

    fn accepts(&self, member: &PoolMember) -> bool {
        self.labels.iter().all(|(key, value)| member.labels.get(key) == Some(value))
    }

    /// Its labels after the word "member".
    fn with_labels(&self) -> String {
        if self.labels.is_empty() { String::new() } else { format!(" with {}", labels_text(&self.labels)) }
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
        let mut queue = Queue::new(self, own);
        // Such a request passes the waiters of other daemons.
        self.waiters.iter().filter(|waiter| waiter.node.is_none()).for_each(|waiter| queue.push(&waiter.request()));
        queue.obstacle(request)
    }

    /// The request that listings explain: for one slot or member of a pool, or for the whole lock.
    pub(crate) fn usual_request(&self) -> LockRequest {
        LockRequest::new(if self.settings.pool { Mode::POOL } else { Mode::Exclusive })
    }

    /// Records what is in the way of the usual request, and of each waiter.
    pub(crate) fn explain(&mut self, own: Option<&NameSettings>) {
        self.obstacle = self.obstacle_for(&self.usual_request(), own).map(Box::new);
        if self.waiters.is_empty() {
            return;
        }
        let mut order = Vec::from_iter(0..self.waiters.len());
        order.sort_by_key(|index| self.waiters[*index].place.unwrap_or(usize::MAX));
        let (mut queue, mut obstacles) = (Queue::new(self, own), Vec::new());
        for index in order {
            let request = self.waiters[index].request();
            // A waiter is past the other refusals, which are about one client or one daemon.
            let storage = self.refusal.as_deref().filter(|refusal| refusal.cause == CauseWord::Storage);
            let obstacle = storage.cloned().or_else(|| queue.obstacle_of_lock(&request));
            let tie = self.waiters[index].place_max.map(|_| Obstacle::new(CauseWord::Queue, TIED));
            obstacles.push((index, obstacle.or_else(|| queue.delay()).or(tie).unwrap_or_else(unshown)));
            queue.push(&request);
        }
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
    members: Vec<MemberState<'a>>,
    /// The [need](LockRequest::need) of each request.
    ahead: Vec<Option<u32>>,
}

struct MemberState<'a> {
    member: &'a PoolMember,
    pause: Option<&'a Pause>,
    is_in_use: bool,
    /// The first request in the queue that could use it.
    awaited_by: Option<usize>,
}

impl<'a> Queue<'a> {
    fn new(lock: &'a LockView, own: Option<&'a NameSettings>) -> Self {
        let in_use = lock.pool.as_ref().map_or(&[][..], |pool| &pool.members_in_use);
        let state = |member: &'a PoolMember| MemberState {
            member,
            pause: own.and_then(|own| own.member_pause(&member.name)),
            is_in_use: in_use.binary_search(&member.name).is_ok(),
            awaited_by: None,
        };
        let members = own.into_iter().flat_map(|own| &own.members).map(state).collect();
        Self { lock, size: own.and_then(|own| own.size), members, ahead: Vec::new() }
    }

    /// Adds a waiter. One that needs a paused member is in nobody's way.
    fn push(&mut self, request: &LockRequest) {
        if !self.needs_paused(request) {
            let wanted = self.members.iter_mut().filter(|it| it.awaited_by.is_none() && request.accepts(it.member));
            wanted.for_each(|state| state.awaited_by = Some(self.ahead.len()));
            self.ahead.push(request.need());
        }
    }

    fn obstacle(&self, request: &LockRequest) -> Option<Obstacle> {
        self.lock.refusal.as_deref().cloned().or_else(|| self.obstacle_of_lock(request))
    }

    /// The first cause that applies, in the order in which the daemon checks them.
    fn obstacle_of_lock(&self, request: &LockRequest) -> Option<Obstacle> {
        if let Some(pause) = self.lock.pause() {
            return Some(Obstacle::new(CauseWord::Paused, pause.to_string()));
        }
        if let Some(why) = self.mismatch(request) {
            return Some(Obstacle::new(CauseWord::Mismatch, why));
        }
        if let Some(why) = self.outdated(request) {
            return Some(Obstacle::new(CauseWord::Outdated, why));
        }
        if self.needs_paused(request) {
            return self.lack_of_members(request).map(|lack| Obstacle::new(CauseWord::MemberPaused, lack.why));
        }
        // Nobody knows which slots a dead daemon had.
        let has_crashed = self.lock.delay.as_ref().is_some_and(|delay| delay.cause == DelayWord::Crash);
        if has_crashed && matches!(request.mode, Mode::Slots(_)) {
            return self.delay();
        }
        let in_use = self.holder_in_the_way(request).or_else(|| self.lack_of_room(request))?;
        // Of several holders, only one may be in the delay.
        Some(self.delay().filter(|_| self.lock.holders.len() < 2).unwrap_or(in_use))
    }

    fn delay(&self) -> Option<Obstacle> {
        let delay = self.lock.delay.as_ref()?;
        Some(Obstacle::new(CauseWord::Delay, format!("in a lock delay: {}", delay.reason())))
    }

    fn matching(&self, request: &LockRequest) -> impl Iterator<Item = &MemberState<'a>> {
        self.members.iter().filter(|state| request.accepts(state.member))
    }

    /// Whether the request could not be granted even if all holders released their members.
    fn needs_paused(&self, request: &LockRequest) -> bool {
        let mut in_service = self.matching(request).filter(|state| state.pause.is_none());
        request.mode == Mode::POOL
            && !self.members.is_empty()
            && in_service.nth((request.take as usize).saturating_sub(1)).is_none()
    }

    fn mismatch(&self, request: &LockRequest) -> Option<String> {
        if request.mode == Mode::POOL {
            let (take, with) = (request.take as usize, request.with_labels());
            let size = self.size.filter(|_| request.labels.is_empty());
            let found = size.map_or_else(|| self.matching(request).take(take).count(), |size| size as usize);
            if self.size.is_none() && self.members.is_empty() {
                return Some("it is not a pool".to_owned());
            } else if found < take {
                return Some(format!("the pool has {found}{with}, and the request needs {take}"));
            }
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
    fn lack_of_room(&self, request: &LockRequest) -> Option<Obstacle> {
        let why = match (request.mode, self.size) {
            (Mode::POOL, Some(size)) => return self.lack_of_slots(request.take, size, self.pool_in_use()),
            (Mode::POOL, None) => return self.lack_of_members(request),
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

    fn lack_of_members(&self, request: &LockRequest) -> Option<Obstacle> {
        let free: Vec<_> = self.matching(request).filter(|it| !it.is_in_use && it.pause.is_none()).collect();
        let (take, with) = (request.take, request.with_labels());
        let found = count(free.len().saturating_sub(self.lock.unnamed_in_use()));
        if found < take && take <= count(free.len()) && !request.labels.is_empty() {
            return Some(Obstacle::new(CauseWord::Elsewhere, "too many members are in use to tell which are free"));
        }
        let are_free =
            if found == 1 { format!("1 member{with} is free") } else { format!("{found} members{with} are free") };
        if found < take {
            let lack = match found {
                0 if request.labels.is_empty() => "no member is free".to_owned(),
                0 => format!("no free member has {}", labels_text(&request.labels)),
                _ => format!("{are_free}, but it needs {take}"),
            };
            let paused = paused_members(self.matching(request).filter_map(|state| state.pause), 1);
            return Some(Obstacle::new(CauseWord::Full, lack + &paused));
        }
        let awaited = || free.iter().filter_map(|state| state.awaited_by);
        let why = match self.ahead[awaited().min().filter(|_| found.saturating_sub(count(awaited().count())) < take)?] {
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
    match paused.len().saturating_sub(named_max) {
        0 => named,
        more => format!("{named} (and {more} more paused)"),
    }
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
