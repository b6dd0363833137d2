//! The search in pools with members.

use std::sync::Arc;

use distrilock_protocol::pool::{Labels, Member, Share};
use distrilock_protocol::selector::Selector;
use proptest::collection::vec;

use super::*;
use crate::pool::{GrantOrder, Pool, Service, assign};
use crate::time::Moment;

fn member(number: u64) -> Member {
    Member::new(number.to_string(), Labels::new())
}

/// The pools `p` and `q`, whose members are numbers. Member 0 is paused.
fn pools(size: u64) -> Pools {
    let service = |number| if number == 0 { Service::Paused(Vec::new()) } else { Service::Open };
    let pool = Arc::new(Pool::of_members(
        (0..size).map(|number| (member(number), service(number))),
        GrantOrder::LeastRecentlyUsed,
    ));
    ["p", "q"].map(|text| (name(text), Arc::clone(&pool))).into()
}

fn holder(session: u64, numbers: &[u64]) -> Holder {
    let mut share = Share::wanted(numbers.len().try_into().unwrap(), Labels::new());
    share.members = numbers.iter().copied().map(member).collect();
    let (session, slots) = (SessionId(session), share.take);
    Holder { session, mode: Mode::POOL, slots, members: Some(HeldMembers::Granted(share.into())), since: Moment(0) }
}

/// Wants one member from each list; any, for an empty one. Without lists, it wants the whole name.
fn waiter(session: u64, lists: &[Vec<u64>], rank: i64) -> Waiting {
    let kind = |list: &Vec<u64>| {
        let mut kind = Selector::new(1);
        kind.members = list.iter().map(u64::to_string).collect();
        kind
    };
    let (take, labels) = Selector::encode(&Vec::from_iter(lists.iter().map(kind)));
    let wanted = (take > 0).then(|| Share::wanted(take, labels).into());
    let (mode, rank) = if take > 0 { (Mode::POOL, rank) } else { (Mode::Exclusive, 0) };
    Waiting {
        session: SessionId(session),
        request: RequestId(0),
        mode,
        take,
        room: None,
        wanted,
        since: Moment(0),
        rank,
    }
}

/// Session `n + 10` is within session `n`.
fn jobs() -> Nesting {
    (0..4).map(|outer| (SessionId(outer + 10), vec![SessionId(outer)])).collect()
}

/// The stuck sessions and those around them, by examining everybody until nothing changes.
fn by_definition(queues: &[Queue], pool: &Pool) -> BTreeSet<SessionId> {
    let mut stuck: BTreeSet<_> = queues.iter().flat_map(|queue| &queue.waiters).map(|it| it.session).collect();
    let kinds = |waiter: &Waiting| waiter.wanted.as_ref().map(|wanted| pool.places_for(wanted));
    let paused = holder(0, &[0]).places()[0];
    loop {
        let keeps = &stuck | &jobs().into_iter().filter(|job| stuck.contains(&job.0)).flat_map(|job| job.1).collect();
        let continues = |queue: &Queue, at: usize| {
            let is_ahead = |other: &&Waiting| stuck.contains(&other.session) && queue.waiters[at].rank == 0;
            let ahead: Option<Vec<_>> = queue.waiters[..at].iter().filter(is_ahead).map(kinds).collect();
            let Some(ahead) = ahead else { return false };
            let held =
                Vec::from_iter(queue.holders.iter().filter(|it| keeps.contains(&it.session)).flat_map(Holder::places));
            let Some(own) = kinds(&queue.waiters[at]) else { return held.is_empty() && ahead.is_empty() };
            let is_awaited = |place| place != paused && ahead.iter().flatten().any(|kind| kind.1.contains(&place));
            assign(&own, |_| true).is_none() || assign(&own, |it| !held.contains(&it) && !is_awaited(it)).is_some()
        };
        let mut all = queues.iter().flat_map(|queue| (0..queue.waiters.len()).map(move |at| (queue, at)));
        match all.find(|(queue, at)| stuck.contains(&queue.waiters[*at].session) && continues(queue, *at)) {
            Some((queue, at)) => stuck.remove(&queue.waiters[at].session),
            None => return keeps,
        };
    }
}

fn any_queue(text: &'static str) -> impl Strategy<Value = Queue> {
    let waiters = vec((10..17_u64, vec(vec(0..4_u64, 0..3), 0..3), 0..6), 0..6);
    (vec(0..5_u64, 4), waiters).prop_map(move |(owners, drawn)| {
        let of = |session| Vec::from_iter((0..).zip(&owners).filter(|it| *it.1 == session).map(|it| it.0));
        let holders = (0..4).map(|session| holder(session, &of(session))).filter(|it| it.slots > 0).collect();
        let mut seen = BTreeSet::new();
        let drawn = drawn.into_iter().filter(|it| seen.insert(it.0));
        let mut waiters =
            Vec::from_iter(drawn.map(|(session, lists, n)| waiter(session, &lists, i64::from(n == 0) << 60)));
        waiters.sort_by_key(|waiter| waiter.rank);
        Queue { name: name(text), holders, waiters }
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(4000))]

    /// The search agrees with the definition, and the sessions that it blames suffice.
    #[test]
    fn agrees_with_the_definition(p in any_queue("p"), q in any_queue("q")) {
        let (queues, pools) = (vec![p, q], pools(4));
        let expected = by_definition(&queues, &pools[&name("p")]);
        prop_assert_eq!(&stuck(&queues, &pools, &jobs()), &expected);
        let found = deadlocks(&queues, &pools, &jobs(), &BTreeSet::new(), usize::MAX);
        prop_assert_eq!(found.is_empty(), expected.is_empty());
        for deadlock in found {
            let mut alone = queues.clone();
            only(&mut alone, &deadlock.stuck);
            prop_assert!(by_definition(&alone, &pools[&name("p")]).contains(&deadlock.victim.session));
        }
    }
}

/// Each of 10,000 jobs wants the next one's member, and 10,000 more want any. The budget of the
/// search suffices, and only the closed chain is a deadlock.
#[test]
fn a_chain_through_ten_thousand_members() {
    const JOBS: u64 = 10_000;
    let (pools, nesting) = (pools(JOBS), (0..JOBS).map(|job| (SessionId(JOBS + job), vec![SessionId(job)])).collect());
    for (waiting, count) in [(JOBS - 1, 0), (JOBS, 1)] {
        let inner = (0..waiting).map(|job| waiter(JOBS + job, &[vec![(job + 1) % JOBS]], 0));
        let waiters = inner.chain((2 * JOBS..3 * JOBS).map(|session| waiter(session, &[vec![]], 0))).collect();
        let queues = [Queue { name: name("p"), holders: (0..JOBS).map(|job| holder(job, &[job])).collect(), waiters }];
        assert_eq!(stuck(&queues, &pools, &nesting).len(), 30_000 * count);
        assert_eq!(deadlocks(&queues, &pools, &nesting, &BTreeSet::new(), 64).len(), count);
    }
}

/// Holders whose members are not known are counted; one whose member has left the pool is not.
#[test]
fn holders_of_unknown_and_removed_members() {
    for (members, is_stuck) in [(None, true), (holder(0, &[7, 8]).members, false)] {
        let holders = vec![Holder { members, ..holder(0, &[0, 1]) }];
        let waiters = vec![Waiting { room: Some(1), ..waiter(10, &[vec![]], 0) }];
        assert_eq!(stuck(&[Queue { name: name("p"), holders, waiters }], &pools(2), &jobs()).is_empty(), !is_stuck);
    }
}
