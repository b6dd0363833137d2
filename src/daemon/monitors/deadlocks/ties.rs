//! Keeps the search for deadlocks from relying on an unknown order within a *tie*: requests with
//! the same rank, such as those that came in the same millisecond. Boards say how the queue of all
//! daemons orders them, unless their daemon has no page in that queue, or is of a release up to
//! 0.5.
//!
//! The search for deadlocks needs one order. Where that is unknown, it runs once with each request
//! in front. A session that continues in any of these orders may continue in reality. All ties
//! rotate together, so not every combination of their orders is tried.

use std::collections::BTreeSet;

use crate::limits::TIE_SEARCHES_MAX;
use distrilock_engine::SessionId;
use distrilock_engine::deadlock::{Nesting, Queue, Waiting, only, stuck};
use distrilock_engine::pool::Pools;

/// Requests whose order among each other is known, even if they have the same rank.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Lane {
    /// All requests whose boards give their order.
    Ordered,
    /// A request whose board gives no order, and which is therefore a lane by itself.
    Alone(SessionId),
}

/// Returns the waiting sessions that are not certain to be stuck, given the ties. These include
/// `moving`. In each queue, the requests of one rank and lane must stand together.
pub(super) fn may_continue(
    queues: &[Queue],
    pools: &Pools,
    nesting: &Nesting,
    moving: &BTreeSet<SessionId>,
    lane_of: impl Fn(&Waiting) -> Lane,
) -> BTreeSet<SessionId> {
    // Without a tie between lanes, the order is known.
    if most_lanes(queues, &lane_of) <= 1 {
        return moving.clone();
    }
    let all = waiting_sessions(queues);
    // `stuck` cannot be told that a session is `moving`, so the waits of those are left out.
    let mut left = queues.to_vec();
    for queue in &mut left {
        queue.waiters.retain(|waiter| !moving.contains(&waiter.session));
    }

    // Each search removes the sessions that can continue, and then puts another lane in front.
    let mut suspects = waiting_sessions(&left);
    let mut searches_without_change = 0;
    for _ in 0..TIE_SEARCHES_MAX {
        let still_stuck = stuck(&left, pools, nesting);
        only(&mut left, &still_stuck);
        let remaining = waiting_sessions(&left);
        if remaining == suspects {
            searches_without_change += 1;
        } else {
            searches_without_change = 0;
        }
        suspects = remaining;
        // Each lane has been in front since a session was last removed, so the suspects are stuck
        // in all of these orders.
        if searches_without_change >= most_lanes(&left, &lane_of) {
            return &(&all - &suspects) | moving;
        }
        rotate_lanes(&mut left, &lane_of);
    }
    // The budget of searches is used up, so count nobody as stuck. Missing a deadlock is better
    // than inventing one.
    &all | moving
}

fn waiting_sessions(queues: &[Queue]) -> BTreeSet<SessionId> {
    queues.iter().flat_map(|queue| &queue.waiters).map(|waiter| waiter.session).collect()
}

fn have_one_rank(one: &Waiting, other: &Waiting) -> bool {
    one.rank == other.rank
}

/// The largest number of lanes in any tie.
fn most_lanes(queues: &[Queue], lane_of: &impl Fn(&Waiting) -> Lane) -> usize {
    let mut most = 0;
    for queue in queues {
        for tied in queue.waiters.chunk_by(have_one_rank) {
            let lanes = tied.chunk_by(|one, other| lane_of(one) == lane_of(other)).count();
            most = most.max(lanes);
        }
    }
    most
}

/// Moves the first lane of each tie to its end.
fn rotate_lanes(queues: &mut [Queue], lane_of: &impl Fn(&Waiting) -> Lane) {
    for queue in queues {
        for tied in queue.waiters.chunk_by_mut(have_one_rank) {
            let first_lane = lane_of(&tied[0]);
            let length = tied.iter().take_while(|waiter| lane_of(waiter) == first_lane).count();
            tied.rotate_left(length);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::super::graph::Graph;
    use super::*;
    use crate::daemon::views::waits::{RemoteWaits, Waits};

    /// A session that waits for slots of `gpu`, which has three. All have the same rank.
    fn wants_slots(session: u64, take: u32, tie_break: Option<(usize, u32)>) -> Value {
        let wait = json!({"lock": "gpu", "mode": {"Slots": 3}, "take": take, "since_ms": 0, "request": 0, "rank": 7,
            "tie_break": tie_break});
        json!({"session": session, "waits": [wait]})
    }

    /// The session `small` holds `x` and wants one slot. Another one has a slot and waits for `x`,
    /// so that a request for all three slots cannot be granted. There is a deadlock if `small`
    /// stands behind that request.
    fn is_deadlock(mut small: Value, beside_small: &[Value], elsewhere: &[Value]) -> bool {
        small["holds"] = json!([{"lock": "x", "mode": "Exclusive", "slots": 0, "since_ms": 0}]);
        let holder = json!({"session": 9, "holds": [{"lock": "gpu", "mode": {"Slots": 3}, "slots": 1, "since_ms": 0}],
            "waits": [{"lock": "x", "mode": "Exclusive", "take": 0, "since_ms": 0, "request": 0, "rank": 0}]});
        let waits = |daemon: u64, sessions: Vec<Value>| -> Waits {
            serde_json::from_value(json!({"daemon": daemon, "sessions": sessions})).unwrap()
        };
        let own = waits(2, [beside_small, &[small]].concat());
        let other = waits(1, [elsewhere, &[holder]].concat());
        let boards = [RemoteWaits { node: "db2".into(), written_ms: 0, behind_ms: 0, waits: other }];
        !Graph::new(&own, &boards).deadlocks(&Pools::new(), &|_| false).is_empty()
    }

    /// The order of arrival decides, whichever session has the lower number.
    #[test]
    fn a_tie_at_one_daemon_has_an_order() {
        for (small, large) in [(1, 2), (2, 1)] {
            assert!(is_deadlock(wants_slots(small, 1, Some((0, 1))), &[wants_slots(large, 3, Some((0, 0)))], &[]));
            assert!(!is_deadlock(wants_slots(small, 1, Some((0, 0))), &[wants_slots(large, 3, Some((0, 1)))], &[]));
        }
    }

    #[test]
    fn between_daemons_the_lower_page_is_first() {
        assert!(is_deadlock(wants_slots(1, 1, Some((5, 0))), &[], &[wants_slots(1, 3, Some((4, 0)))]));
        assert!(!is_deadlock(wants_slots(1, 1, Some((4, 0))), &[], &[wants_slots(1, 3, Some((5, 0)))]));
    }

    #[test]
    fn an_unknown_order_refuses_nobody() {
        assert!(!is_deadlock(wants_slots(2, 1, None), &[wants_slots(1, 3, None)], &[]));
        assert!(!is_deadlock(wants_slots(2, 1, None), &[], &[wants_slots(1, 3, Some((0, 0)))]));
    }

    #[test]
    fn an_unknown_order_hides_no_cycle_that_does_not_depend_on_it() {
        let large = [wants_slots(2, 3, Some((0, 0)))];
        assert!(is_deadlock(wants_slots(1, 1, Some((0, 1))), &large, &[wants_slots(1, 3, None)]));
    }
}
