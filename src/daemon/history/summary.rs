//! How a name, or each member of a pool, was used in a period.

use std::collections::{BTreeMap, HashMap};
use std::ops::RangeInclusive;

use super::changes::{Changes, ended_ms};
use super::usage::{Shares, Span, Usage};
use crate::limits::HISTORY_USERS_MAX;
use distrilock_protocol::limits::HELLO_NAME_BYTES_MAX;
use distrilock_protocol::v1::{HistoryChange, HistoryEvent, HistorySummary, HistoryUser};

/// A hold has the size that its daemon knew when it wrote the record. That may be this many
/// milliseconds behind the settings, or after the end.
const SIZE_LAG_MS: u64 = 10_000;

/// What is summed up.
pub(super) struct Subject<'a> {
    pub(super) lock: &'a str,
    pub(super) changes: &'a Changes,
    pub(super) period: &'a RangeInclusive<u64>,
    pub(super) now_ms: u64,
}

/// A summary while its events are added.
#[derive(Default)]
struct Tally {
    summary: HistorySummary,
    waits: Vec<u64>,
    /// With the slot-milliseconds of each.
    users: HashMap<String, (HistoryUser, f64)>,
    usage: Usage,
}

/// When a hold began and ended, or when a member left its pool and joined it.
type Interval = (u64, u64);

impl Subject<'_> {
    /// Sums up the events that overlap the period, if there are any. They come in the order of
    /// their requests.
    pub(super) fn summary(&self, events: impl Iterator<Item = HistoryEvent>) -> Option<HistorySummary> {
        let mut events = events.filter(|event| !event.is_skipped()).peekable();
        events.peek()?;
        let (mut tally, changes) = (Tally::default(), self.changes.of(self.lock));
        let paused = self.add_pauses(&changes, &mut tally.usage);
        let (mut sizes, mut is_pool, mut has_slots) = (Vec::new(), false, false);
        for event in events {
            is_pool |= event.mode == "pool";
            let count = count_of(&event);
            let Some((from_ms, until_ms)) = self.add(&event, count, &mut tally) else { continue };
            has_slots = count.is_some();
            sizes.extend(event.slots.map(|slots| ((from_ms, until_ms), slots)));
            for member in event.members.iter().filter_map(|member| paused.get(member.as_str())) {
                tally.usage.add(Span::MemberTaken(*member), from_ms, until_ms);
            }
        }
        let has_size = add_sizes(if is_pool { &changes[..] } else { &[] }, sizes, &mut tally.usage);
        let mut summary = self.finish(tally);
        summary.slots = summary.slots.filter(|_| has_size && (has_slots || is_pool));
        Some(summary)
    }

    /// Returns a summary of each member that the pool had in the period, by name.
    pub(super) fn by_member(&self, events: impl Iterator<Item = HistoryEvent>) -> Vec<HistorySummary> {
        let absences = self.absences();
        let covers = |(from_ms, until_ms): &Interval| from_ms <= self.period.start() && until_ms > self.period.end();
        let present = absences.iter().filter(|(_, absences)| !absences.iter().any(covers));
        let mut tallies: BTreeMap<String, Tally> =
            present.map(|(name, _)| ((*name).into(), Tally::default())).collect();
        for event in events {
            for member in &event.members {
                self.add(&event, None, tallies.entry(member.clone()).or_default());
            }
        }
        let mut pauses = HashMap::<Option<&str>, Vec<Interval>>::new();
        for pause in self.changes.of(self.lock).into_iter().filter(|change| change.is_pause()) {
            pauses.entry(pause.member.as_deref()).or_default().push((pause.at_ms, ended_ms(pause)));
        }
        let finish = |(member, mut tally): (String, Tally)| {
            tally.usage.resize(0, 1);
            for (from_ms, until_ms) in absences.get(member.as_str()).into_iter().flatten() {
                tally.usage.resize(*from_ms, 0);
                tally.usage.resize(*until_ms, 1);
            }
            for (from_ms, until_ms) in [None, Some(member.as_str())].iter().filter_map(|of| pauses.get(of)).flatten() {
                tally.usage.add(Span::Pause, *from_ms, *until_ms);
            }
            let mut summary = self.finish(tally);
            (summary.member, summary.slots) = (Some(member), None);
            summary
        };
        tallies.into_iter().map(finish).collect()
    }

    /// Returns the members that the pool has or is known to have had, and when it lacked each.
    fn absences(&self) -> HashMap<&str, Vec<Interval>> {
        let mut all = HashMap::<&str, Vec<Interval>>::new();
        for change in self.changes.memberships(self.lock) {
            for member in &change.members {
                let absences = all.entry(member).or_default();
                match (absences.last_mut(), change.is_added) {
                    (None, true) => absences.push((0, change.at_ms)),
                    (Some((_, until_ms)), true) => *until_ms = change.at_ms.min(*until_ms),
                    (Some((_, u64::MAX)), false) => {}
                    (_, false) => absences.push((change.at_ms, u64::MAX)),
                }
            }
        }
        for member in self.changes.settings.get(self.lock).into_iter().flat_map(|pool| &pool.members) {
            all.entry(&member.name).or_default();
        }
        all
    }

    /// Adds the pauses among these changes. Returns the numbers that it has given their members.
    fn add_pauses<'a>(&self, changes: &[&'a HistoryChange], usage: &mut Usage) -> HashMap<&'a str, usize> {
        let mut numbers = HashMap::new();
        for pause in changes.iter().copied().filter(|change| change.is_pause()) {
            let next = numbers.len();
            let number = pause.member.as_deref().map(|member| *numbers.entry(member).or_insert(next));
            usage.add(number.map_or(Span::Pause, Span::MemberPaused), pause.at_ms, ended_ms(pause));
        }
        // A pause outlasts the removal of its member.
        let absences = if numbers.is_empty() { HashMap::new() } else { self.absences() };
        for (member, number) in &numbers {
            for (from_ms, until_ms) in absences.get(*member).map_or(&[(0, u64::MAX)][..], Vec::as_slice) {
                usage.add(Span::MemberTaken(*number), *from_ms, *until_ms);
            }
        }
        numbers
    }

    /// Adds an event that had `count` slots, or all. Returns its hold, if the period has that.
    fn add(&self, event: &HistoryEvent, count: Option<u32>, tally: &mut Tally) -> Option<Interval> {
        let Tally { summary, waits, users, usage } = tally;
        let ended_ms = event.ended_at_ms.unwrap_or(self.now_ms);
        let waited_ms = event.granted_at_ms.unwrap_or(ended_ms).saturating_sub(event.asked_at_ms);
        summary.wait_max_ms = summary.wait_max_ms.max(waited_ms);
        summary.replaced += u64::from(event.replaced);
        summary.gave_up += u64::from(event.granted_at_ms.is_none() && event.ended_at_ms.is_some());
        let granted_ms = event.granted_at_ms.filter(|granted_ms| granted_ms <= self.period.end())?;
        let held_ms = ended_ms.min(*self.period.end()).saturating_sub(granted_ms.max(*self.period.start()));
        usage.add(count.map_or(Span::Whole, Span::Slots), granted_ms, ended_ms);
        waits.push(waited_ms);
        (summary.runs, summary.held_ms) = (summary.runs + 1, summary.held_ms.saturating_add(held_ms));
        summary.failed += u64::from(event.status.is_some_and(|status| status != 0));
        let (user, used) = users.entry(user_of(event)).or_default();
        (user.runs, user.held_ms) = (user.runs + 1, user.held_ms.saturating_add(held_ms));
        *used += f64::from(count.unwrap_or(1)) * held_ms as f64;
        Some((granted_ms, ended_ms))
    }

    fn finish(&self, Tally { mut summary, waits, users, usage }: Tally) -> HistorySummary {
        let Shares { busy, paused, slots } = usage.shares(self.period);
        (summary.lock, summary.busy, summary.paused, summary.slots) = (self.lock.to_owned(), busy, paused, slots);
        (summary.wait_median_ms, summary.users) = (median(waits), top(users));
        summary
    }
}

/// Sets the size at each moment, and returns whether any is known. Where no change is recorded, as
/// for locks with slots and with release 0.4, the size that each hold has recorded counts.
fn add_sizes(changes: &[&HistoryChange], mut holds: Vec<(Interval, u32)>, usage: &mut Usage) -> bool {
    let mut steps = Vec::from_iter(changes.iter().filter_map(|it| Some((it.at_ms, it.slots_before?, it.slots?))));
    holds.retain(|((from_ms, until_ms), _)| {
        let next = steps.partition_point(|(at_ms, ..)| at_ms.saturating_add(SIZE_LAG_MS) < *from_ms);
        steps.get(next).is_none_or(|(at_ms, ..)| at_ms.saturating_sub(SIZE_LAG_MS) > *until_ms)
    });
    steps.extend(holds.into_iter().map(|((from_ms, _), size)| (from_ms, size, size)));
    let first = steps.iter().min_by_key(|(at_ms, ..)| *at_ms).map(|(_, before, _)| *before);
    usage.resize(0, first.unwrap_or(1));
    steps.into_iter().for_each(|(at_ms, _, size)| usage.resize(at_ms, size));
    first.is_some()
}

/// Returns how many slots or members a hold had, unless it had the whole lock.
fn count_of(event: &HistoryEvent) -> Option<u32> {
    let listed = u32::try_from(event.taken.len().max(event.members.len())).ok();
    event.take.or(listed.filter(|_| event.slots.is_some()))
}

fn user_of(event: &HistoryEvent) -> String {
    // Each connection has another port.
    let address = event.peer.as_deref().map(|peer| peer.rsplit_once(':').map_or(peer, |(address, _)| address));
    let said = [&event.introduction.user, &event.introduction.name, &event.identity];
    let user = said.into_iter().find_map(Option::as_deref).or(address).unwrap_or("unknown");
    user.chars().take(HELLO_NAME_BYTES_MAX).collect()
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
