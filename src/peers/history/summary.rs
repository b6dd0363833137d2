//! How a name was used in a period.

use std::collections::HashMap;
use std::ops::RangeInclusive;

use crate::limits::HISTORY_USERS_MAX;
use distrilock_protocol::limits::HELLO_NAME_BYTES_MAX;
use distrilock_protocol::v1::{HistoryEvent, HistorySummary, HistoryUser};

/// Sums up the events of one name that overlap a period, if there are any. They come in the order
/// of their requests.
pub(super) fn summary(
    events: impl Iterator<Item = HistoryEvent>,
    period: &RangeInclusive<u64>,
    now_ms: u64,
) -> Option<HistorySummary> {
    let mut summary = HistorySummary::default();
    let (mut waits, mut whole, mut parts_ms) = (Vec::new(), Vec::new(), 0.0);
    let mut users: HashMap<String, (HistoryUser, f64)> = HashMap::new();
    for event in events.filter(|event| !event.is_skipped()) {
        summary.lock.clone_from(&event.lock);
        let ended_ms = event.ended_at_ms.unwrap_or(now_ms);
        let waited_ms = event.granted_at_ms.unwrap_or(ended_ms).saturating_sub(event.asked_at_ms);
        summary.wait_max_ms = summary.wait_max_ms.max(waited_ms);
        let Some(granted_ms) = event.granted_at_ms else {
            summary.gave_up += u64::from(event.ended_at_ms.is_some());
            continue;
        };
        if granted_ms > *period.end() {
            continue;
        }
        let (from_ms, until_ms) = (granted_ms.max(*period.start()), ended_ms.min(*period.end()));
        let held_ms = until_ms.saturating_sub(from_ms);
        let used_ms = share(&event).unwrap_or(1.0) * held_ms as f64;
        match share(&event) {
            Some(_) => parts_ms += used_ms,
            None => whole.push((from_ms, until_ms)),
        }
        waits.push(waited_ms);
        (summary.slots, summary.runs) = (event.slots, summary.runs + 1);
        summary.held_ms = summary.held_ms.saturating_add(held_ms);
        summary.failed += u64::from(event.status.is_some_and(|status| status != 0));
        let (user, used) = users.entry(user_of(&event)).or_default();
        (user.runs, user.held_ms, *used) = (user.runs + 1, user.held_ms.saturating_add(held_ms), *used + used_ms);
    }
    let period_ms = period.end().saturating_sub(*period.start()).max(1);
    let busy = (covered_ms(whole) as f64 + parts_ms) / period_ms as f64;
    summary.busy = (busy.min(1.0) * 1e6).round() / 1e6;
    summary.wait_median_ms = median(waits);
    summary.users = top(users);
    (!summary.lock.is_empty()).then_some(summary)
}

/// Which part of the lock's slots a hold had, if the lock has slots.
fn share(event: &HistoryEvent) -> Option<f64> {
    let count = event.take.map_or(event.taken.len().max(event.members.len()) as f64, f64::from);
    event.slots.filter(|slots| *slots > 0).map(|slots| count / f64::from(slots))
}

fn user_of(event: &HistoryEvent) -> String {
    // Each connection has another port.
    let address = event.peer.as_deref().map(|peer| peer.rsplit_once(':').map_or(peer, |(address, _)| address));
    let said = [&event.introduction.user, &event.introduction.name, &event.identity];
    let user = said.into_iter().find_map(Option::as_deref).or(address).unwrap_or("unknown");
    user.chars().take(HELLO_NAME_BYTES_MAX).collect()
}

/// For how long at least one of these holds went on: those who share a lock overlap.
fn covered_ms(mut holds: Vec<(u64, u64)>) -> u64 {
    holds.sort_unstable();
    let (mut covered_ms, mut reached_ms) = (0, 0);
    for (from_ms, until_ms) in holds {
        covered_ms += until_ms.saturating_sub(from_ms.max(reached_ms));
        reached_ms = reached_ms.max(until_ms);
    }
    covered_ms
}

fn median(mut values: Vec<u64>) -> Option<u64> {
    values.sort_unstable();
    let lower = values.len().checked_sub(1)? / 2;
    Some(values[lower].midpoint(values[values.len() / 2]))
}

fn top(users: HashMap<String, (HistoryUser, f64)>) -> Vec<HistoryUser> {
    let mut users = Vec::from_iter(users);
    users.sort_by(|(name, (_, used)), (other, (_, other_used))| other_used.total_cmp(used).then(name.cmp(other)));
    let named = |(name, (mut user, _)): (String, (HistoryUser, f64))| {
        user.user = name;
        user
    };
    users.into_iter().take(HISTORY_USERS_MAX).map(named).collect()
}
