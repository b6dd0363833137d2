//! The search against examples, and against the plain definition of being stuck.

mod members;

use distrilock_protocol::ids::RequestId;
use proptest::prelude::*;

use super::*;
use crate::time::{Millis, Moment};

static NO_POOLS: Pools = Pools::new();

fn name(text: &str) -> LockName {
    LockName::parse(text.as_bytes()).unwrap()
}

/// Reads queues from texts: the name, its holders and its waiters, as in `a: 1 2 < 3`. A
/// session is its number, after `s` for shared, after `f` for one slot of two. Later waiters
/// are younger.
fn queues(texts: &[&str]) -> Vec<Queue> {
    let mut clock = 0;
    let mut seen = |word: &str| {
        clock += 1;
        let (mode, number) = match (word.strip_prefix('s'), word.strip_prefix('f')) {
            (Some(number), _) => (Mode::Shared, number),
            (_, Some(number)) => (Mode::Slots(2), number),
            _ => (Mode::Exclusive, word),
        };
        let take = u16::from(matches!(mode, Mode::Slots(_)));
        (SessionId(number.parse().unwrap()), mode, take, clock)
    };
    let mut queue = |text: &&str| {
        let (named, rest) = text.split_once(": ").unwrap();
        let (holders, waiters) = rest.split_once('<').unwrap_or((rest, ""));
        let holders: Vec<_> = holders.split_whitespace().map(&mut seen).collect();
        let waiters: Vec<_> = waiters.split_whitespace().map(&mut seen).collect();
        let holder = |(session, mode, slots, since_ms): (_, _, u16, _)| Holder {
            session,
            mode,
            slots: slots.into(),
            members: None,
            since: Moment(since_ms),
        };
        let request = RequestId(0);
        let waiter = |(session, mode, take, since_ms): (_, _, u16, _)| Waiting {
            session,
            request,
            mode,
            take: take.into(),
            room: None,
            wanted: None,
            since: Moment(since_ms),
            rank: 0,
        };
        Queue {
            name: name(named),
            holders: holders.into_iter().map(holder).collect(),
            waiters: waiters.into_iter().map(waiter).collect(),
        }
    };
    texts.iter().map(&mut queue).collect()
}

fn found(texts: &[&str]) -> Vec<String> {
    found_in_jobs(texts, &[])
}

/// `pairs`: an inner session and one that encloses it.
fn nesting(pairs: &[(u64, u64)]) -> Nesting {
    let mut nesting = Nesting::new();
    pairs.iter().for_each(|(inner, outer)| nesting.entry(SessionId(*inner)).or_default().push(SessionId(*outer)));
    nesting
}

fn found_in_jobs(texts: &[&str], pairs: &[(u64, u64)]) -> Vec<String> {
    let edge = |edge: &Edge| format!("{}{}{}", edge.waits.0, edge.name, edge.because_of.0);
    let cycle = |it: Deadlock| it.cycle.iter().map(edge).collect::<Vec<_>>().join(" ");
    deadlocks(&queues(texts), &NO_POOLS, &nesting(pairs), &BTreeSet::new(), usize::MAX).into_iter().map(cycle).collect()
}

/// Two and three sessions wait for each other; one that waits outside the cycle does not close
/// it.
#[test]
fn cycles_are_found() {
    assert!(found(&["a: 1 < 2", "b: 2"]).is_empty());
    assert_eq!(found(&["a: 1 < 2", "b: 2 < 1"]), ["1b2 2a1"]);
    assert_eq!(found(&["a: 1 < 3", "b: 2 < 1", "c: 3 < 2"]), ["2c3 3a1 1b2"]);
    assert_eq!(found(&["a: 1 < 2 4", "b: 2 < 1"]), ["1b2 2a1"]);
    assert_eq!(found(&["a: 1 < 2", "b: 2 < 1", "c: 3 < 4", "d: 4 < 3"]).len(), 2, "each of two is broken");
}

/// A reader is queued behind a writer that waits for another reader, which waits for the first
/// one.
#[test]
fn cycles_through_a_queue() {
    assert_eq!(found(&["b: 3 < 1", "a: s1 < 2 s3"]), ["3a2 2a1 1b3"]);
    assert!(found(&["a: s1 < s3", "b: 3 < 1"]).is_empty(), "it shares, and is about to enter");
}

/// A wait for a slot ends if any holder can go on; only when none can, it is part of a cycle.
#[test]
fn slots_need_all_holders_stuck() {
    assert!(found(&["f: f1 f2 < f3", "b: 3 < 1"]).is_empty());
    assert!(found(&["f: f1 < f3", "b: 3 < 1"]).is_empty(), "the other slot is in another daemon");
    assert_eq!(found(&["b: 3 < 1 2", "f: f1 f2 < f3"]), ["3f1 1b3"]);
}

/// A reader began to wait behind a writer at another daemon, whose next holder has slots.
#[test]
fn a_reader_waits_for_slots() {
    assert_eq!(found(&["b: 3 < 1", "f: f1 < s3"]), ["3f1 1b3"]);
}

/// A session with two waits continues if one of them ends.
#[test]
fn one_wait_of_two_ends() {
    assert!(found(&["a: 1 < 2", "b: 2 < 1", "c: 9 < 1"]).is_empty());
}

/// Runs 1 and 2 each enclose a request for the other's lock; siblings only take turns.
#[test]
fn cycles_through_jobs() {
    assert_eq!(found_in_jobs(&["a: 1 < 4", "b: 2 < 3"], &[(3, 1), (4, 2)]), ["3b2 4a1"]);
    assert!(found_in_jobs(&["a: 1 < 9", "b: 2 < 3 4"], &[(2, 1), (3, 1), (4, 1)]).is_empty());
    assert_eq!(found_in_jobs(&["a: 1 < 4", "b: 2 < 3", "c: 9 < 5"], &[(3, 1), (5, 1), (4, 2)]).len(), 1);
    assert!(found_in_jobs(&["a: 1 < 4", "b: 2 < 3", "c: 9 < 3"], &[(3, 1), (4, 2)]).is_empty(), "it has a choice");
}

/// A session that differs between two snapshots is not stuck: it does something.
#[test]
fn what_moves_is_not_stuck() {
    let before = queues(&["a: 1 < 2", "b: 2 < 1"]);
    assert!(changed(&before, &before).is_empty());
    let mut after = before.clone();
    after[1].waiters[0].request = RequestId(7);
    let moving = changed(&before, &after);
    assert_eq!(moving, BTreeSet::from([SessionId(1)]));
    assert!(deadlocks(&after, &NO_POOLS, &Nesting::new(), &moving, 9).is_empty());
    after[1].waiters[0].request = RequestId(0);
    after[0].holders[0].since += Millis(1);
    assert_eq!(changed(&before, &after), BTreeSet::from([SessionId(1)]), "it has released it in between");
}

/// The plain definition: a session stays stuck as long as each of its waits has a stuck session
/// ahead of it in the queue, or is kept by what stuck sessions hold.
fn stuck_by_definition(queues: &[Queue], nesting: &Nesting) -> BTreeSet<SessionId> {
    let mut stuck: BTreeSet<SessionId> =
        queues.iter().flat_map(|queue| &queue.waiters).map(|waiter| waiter.session).collect();
    loop {
        let goes_on = |queue: &Queue, place: usize| {
            let mut kept = Kept::default();
            let encloses = |outer| nesting.iter().any(|(inner, all)| stuck.contains(inner) && all.contains(&outer));
            queue
                .holders
                .iter()
                .filter(|it| stuck.contains(&it.session) || encloses(it.session))
                .for_each(|it| kept.add(it));
            !kept.blocks(&queue.waiters[place])
                && !queue.waiters[..place].iter().any(|ahead| stuck.contains(&ahead.session))
        };
        let places = queues.iter().flat_map(|queue| (0..queue.waiters.len()).map(move |place| (queue, place)));
        let free: Vec<SessionId> = places
            .filter(|(queue, place)| goes_on(queue, *place))
            .map(|(queue, place)| queue.waiters[place].session)
            .collect();
        let before = stuck.len();
        stuck.retain(|session| !free.contains(session));
        if stuck.len() == before {
            return stuck;
        }
    }
}

/// A mode, holders, and waiters with whether their mode is the holders'.
type Drawn = (u8, Vec<u64>, Vec<(u64, u16)>);

/// Queues of a few sessions and names, as an engine could have them: no session twice in a
/// queue.
fn any_queues() -> impl Strategy<Value = Vec<Queue>> {
    let queue = (0..4_u8, prop::collection::vec(0..7_u64, 0..3), prop::collection::vec((0..7_u64, 0..2_u16), 0..5));
    prop::collection::vec(queue, 1..6).prop_map(|all| {
        let mut clock = 0;
        let queue = |(at, (kind, holders, waiters)): (usize, Drawn)| {
            let mut seen = BTreeSet::new();
            let common = match kind {
                0 => Mode::Shared,
                1 => Mode::Slots(2),
                _ => Mode::Exclusive,
            };
            let slots = u16::from(kind == 1);
            let holders: Vec<Holder> = holders
                .into_iter()
                .filter(|session| seen.insert(*session))
                .take(if common == Mode::Exclusive { 1 } else { 2 })
                .map(|session| Holder {
                    session: SessionId(session),
                    mode: common,
                    slots: slots.into(),
                    members: None,
                    since: Moment(0),
                })
                .collect();
            let waiters = waiters
                .into_iter()
                .filter(|(session, _)| seen.insert(*session))
                .map(|(session, own)| {
                    clock += 1;
                    let (mode, take) = if own == 1 { (common, slots) } else { (Mode::Exclusive, 0) };
                    let (session, request) = (SessionId(session), RequestId(clock));
                    Waiting {
                        session,
                        request,
                        mode,
                        take: take.into(),
                        room: None,
                        wanted: None,
                        since: Moment(clock),
                        rank: 0,
                    }
                })
                .collect();
            Queue { name: name(&format!("n{at}")), holders, waiters }
        };
        all.into_iter().enumerate().map(queue).collect()
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(4000))]

    /// The search agrees with the plain definition, every cycle is one, and after the refusals
    /// nobody is stuck.
    #[test]
    fn agrees_with_the_plain_definition(
        mut queues in any_queues(),
        pairs in prop::collection::vec((0..7_u64, 0..7_u64), 0..4),
    ) {
        let nesting = nesting(&pairs);
        let stuck = stuck_by_definition(&queues, &nesting);
        let mut search = Search::new(&queues, &NO_POOLS, &nesting);
        search.settle([]);
        prop_assert_eq!(search.stuck.keys().copied().collect::<BTreeSet<_>>(), stuck.clone());
        let found = deadlocks(&queues, &NO_POOLS, &nesting, &BTreeSet::new(), usize::MAX);
        prop_assert_eq!(found.is_empty(), stuck.is_empty());
        let mut suspects = queues.clone();
        only(&mut suspects, &super::stuck(&queues, &NO_POOLS, &nesting));
        prop_assert_eq!(deadlocks(&suspects, &NO_POOLS, &nesting, &BTreeSet::new(), usize::MAX), found.clone());
        for Deadlock { victim, cycle, stuck: reasons } in &found {
            let mut alone = queues.clone();
            only(&mut alone, reasons);
            prop_assert!(stuck_by_definition(&alone, &nesting).contains(&victim.session));
            prop_assert!(stuck.contains(&victim.session));
            prop_assert_eq!((cycle[0].waits, &cycle[0].name), (victim.session, &victim.name));
            let next = cycle.iter().skip(1).chain(&cycle[..1]);
            let leads_to = |edge: &Edge| edge.inner.unwrap_or(edge.because_of);
            prop_assert!(cycle.iter().zip(next).all(|(edge, next)| leads_to(edge) == next.waits));
            for edge in cycle {
                let queue = queues.iter().find(|queue| queue.name == edge.name).unwrap();
                let place = queue.waiters.iter().position(|it| it.session == edge.waits);
                prop_assert!(place.is_some(), "it waits for the name");
                let ahead = queue.waiters[..place.unwrap()].iter().any(|it| it.session == edge.because_of);
                let holds = queue.holders.iter().any(|it| it.session == edge.because_of);
                prop_assert_eq!((holds, ahead), (edge.holds, !edge.holds));
            }
        }
        // A session that is refused continues, and may also give up its other waits.
        for Deadlock { victim, .. } in &found {
            for queue in &mut queues {
                queue.waiters.retain(|waiter| waiter.session != victim.session);
                queue.holders.retain(|holder| holder.session != victim.session);
            }
        }
        prop_assert!(stuck_by_definition(&queues, &nesting).is_empty());
    }
}

/// A crowd behind a deadlock, and a dense graph without one: time grows with the input alone.
#[test]
fn search_time_grows_only_with_the_input() {
    let names = 300;
    let waiters: Vec<String> = (10..60_u64).map(|session| session.to_string()).collect();
    let mut texts: Vec<String> = (0..names).map(|n| format!("n{n}: 1 < {}", waiters.join(" "))).collect();
    let refs: Vec<&str> = texts.iter().map(String::as_str).collect();
    assert!(found(&refs).is_empty());
    texts.push("own: 10 < 1".into());
    let refs: Vec<&str> = texts.iter().map(String::as_str).collect();
    assert_eq!(found(&refs).len(), 1);
}
