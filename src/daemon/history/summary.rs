//! [`Subject`]: sums up how a name, or each member of a pool, was used in a period.
//!
//! Runs, waits and users are counted here. For the busy and the paused share of the time, each
//! hold, pause and change of size goes to a [`Usage`]. `reading` is the caller.
//!
//! A lock's *size* is how many slots or members it has; a plain lock has 1. A member is *absent*
//! before it joins its pool and after it leaves. Pauses and absences have `u64::MAX` as their end
//! while they go on.

use std::collections::{BTreeMap, HashMap};
use std::ops::RangeInclusive;

use super::changes::{Changes, ended_ms};
use super::usage::{Shares, Span, Usage};
use crate::limits::HISTORY_USERS_MAX;
use distrilock_protocol::limits::HELLO_NAME_BYTES_MAX;
use distrilock_protocol::v1::{HistoryChange, HistoryEvent, HistorySummary, HistoryUser};

/// A hold's record has the pool's size as its daemon knew it when writing. That can be the size of
/// up to this many milliseconds before the hold began, or after it ended.
const SIZE_LAG_MS: u64 = 10_000;

/// The name and the period that are summed up.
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
    users: HashMap<String, UserTally>,
    usage: Usage,
}

#[derive(Default)]
struct UserTally {
    totals: HistoryUser,
    /// The time of each hold times its slots. Users are ranked by this.
    slot_ms: f64,
}

/// A hold, a pause, or a member's absence from its pool.
#[derive(Clone, Copy)]
struct Interval {
    from_ms: u64,
    /// `u64::MAX` for a pause or an absence that goes on.
    until_ms: u64,
}

/// A hold, and the size of its lock that it has recorded.
struct SizedHold {
    held: Interval,
    size: u32,
}

/// A change of a lock's size.
struct Resize {
    at_ms: u64,
    before: u32,
    after: u32,
}

impl Subject<'_> {
    /// Sums up the events that overlap the period, if there are any. They come in the order of
    /// their requests.
    pub(super) fn summary(&self, events: impl Iterator<Item = HistoryEvent>) -> Option<HistorySummary> {
        // A skipped request was refused for its host, so it neither held nor waited.
        let mut events = events.filter(|event| !event.is_skipped()).peekable();
        events.peek()?;
        let mut tally = Tally::default();
        let changes = self.changes.of(self.lock);
        let paused_members = self.add_pauses(&changes, &mut tally.usage);
        let mut sized_holds = Vec::new();
        let mut is_pool = false;
        let mut last_hold_had_slots = false;
        for event in events {
            is_pool |= event.mode == "pool";
            let count = slots_held(&event);
            let Some(held) = self.add_event(&event, count, &mut tally) else { continue };
            last_hold_had_slots = count.is_some();
            if let Some(size) = event.slots {
                sized_holds.push(SizedHold { held, size });
            }
            // While a paused member is still held, its pause keeps no slot idle.
            for number in event.members.iter().filter_map(|member| paused_members.get(member.as_str())) {
                tally.usage.add(Span::MemberTaken(*number), held.from_ms, held.until_ms);
            }
        }
        // Only pools have their size in the settings, so only their changes count.
        let pool_changes = if is_pool { &changes[..] } else { &[] };
        let has_size = add_sizes(pool_changes, sized_holds, &mut tally.usage);
        let mut summary = self.finish(tally);
        // A name that was last held as a whole shows no size, even if it had slots before.
        let shows_size = has_size && (last_hold_had_slots || is_pool);
        if !shows_size {
            summary.slots = None;
        }
        Some(summary)
    }

    /// Returns a summary of each member that the pool had in the period, by name.
    pub(super) fn by_member(&self, events: impl Iterator<Item = HistoryEvent>) -> Vec<HistorySummary> {
        let absences = self.absences();
        let covers_period =
            |absence: &Interval| absence.from_ms <= *self.period.start() && absence.until_ms > *self.period.end();
        // A member that was in the pool during the period gets a summary even if nobody held it.
        let present = absences.iter().filter(|(_, absences)| !absences.iter().any(covers_period));
        let mut tallies: BTreeMap<String, Tally> =
            present.map(|(name, _)| ((*name).into(), Tally::default())).collect();
        for event in events {
            for member in &event.members {
                self.add_event(&event, None, tallies.entry(member.clone()).or_default());
            }
        }
        // By member. The pauses of the whole pool are under `None`.
        let mut pauses = HashMap::<Option<&str>, Vec<Interval>>::new();
        for pause in self.changes.of(self.lock).into_iter().filter(|change| change.is_pause()) {
            let paused = Interval { from_ms: pause.at_ms, until_ms: ended_ms(pause) };
            pauses.entry(pause.member.as_deref()).or_default().push(paused);
        }
        let mut summaries = Vec::new();
        for (member, mut tally) in tallies {
            // A member counts as a lock with one slot, and with none while it is absent.
            tally.usage.resize(0, 1);
            for absence in absences.get(member.as_str()).into_iter().flatten() {
                tally.usage.resize(absence.from_ms, 0);
                tally.usage.resize(absence.until_ms, 1);
            }
            for of in [None, Some(member.as_str())] {
                for pause in pauses.get(&of).into_iter().flatten() {
                    tally.usage.add(Span::Pause, pause.from_ms, pause.until_ms);
                }
            }
            let mut summary = self.finish(tally);
            summary.member = Some(member);
            summary.slots = None;
            summaries.push(summary);
        }
        summaries
    }

    /// Returns the members that the pool has or is known to have had, and when it lacked each.
    fn absences(&self) -> HashMap<&str, Vec<Interval>> {
        let mut all = HashMap::<&str, Vec<Interval>>::new();
        for change in self.changes.memberships(self.lock) {
            for member in &change.members {
                let absences = all.entry(member).or_default();
                // Joining ends the member's last absence. Leaving begins one, unless one is open.
                if change.is_added {
                    match absences.last_mut() {
                        Some(last) => last.until_ms = last.until_ms.min(change.at_ms),
                        // It was absent from the beginning.
                        None => absences.push(Interval { from_ms: 0, until_ms: change.at_ms }),
                    }
                } else if absences.last().is_none_or(|last| last.until_ms != u64::MAX) {
                    absences.push(Interval { from_ms: change.at_ms, until_ms: u64::MAX });
                }
            }
        }
        for member in self.changes.settings.get(self.lock).into_iter().flat_map(|pool| &pool.members) {
            all.entry(&member.name).or_default();
        }
        all
    }

    /// Adds the pauses among these changes to `usage`, which knows members by number. Returns the
    /// number of each member that has a pause.
    fn add_pauses<'a>(&self, changes: &[&'a HistoryChange], usage: &mut Usage) -> HashMap<&'a str, usize> {
        let mut numbers = HashMap::new();
        for pause in changes.iter().copied().filter(|change| change.is_pause()) {
            let span = match pause.member.as_deref() {
                Some(member) => {
                    let next = numbers.len();
                    Span::MemberPaused(*numbers.entry(member).or_insert(next))
                }
                None => Span::Pause,
            };
            usage.add(span, pause.at_ms, ended_ms(pause));
        }
        // A pause outlasts the removal of its member, but keeps no slot idle while the member is
        // absent. So absences count as taken.
        let absences = if numbers.is_empty() { HashMap::new() } else { self.absences() };
        for (member, number) in &numbers {
            let Some(absences) = absences.get(*member) else {
                // The pool is not known to have ever had it.
                usage.add(Span::MemberTaken(*number), 0, u64::MAX);
                continue;
            };
            for absence in absences {
                usage.add(Span::MemberTaken(*number), absence.from_ms, absence.until_ms);
            }
        }
        numbers
    }

    /// Adds an event to a tally. It had `count` slots, or the whole lock for `None`. Returns the
    /// time of its hold, or `None` if it was not granted by the end of the period.
    fn add_event(&self, event: &HistoryEvent, count: Option<u32>, tally: &mut Tally) -> Option<Interval> {
        let Tally { summary, waits, users, usage } = tally;
        let ended_ms = event.ended_at_ms.unwrap_or(self.now_ms);
        let waited_ms = event.granted_at_ms.unwrap_or(ended_ms).saturating_sub(event.asked_at_ms);
        summary.wait_max_ms = summary.wait_max_ms.max(waited_ms);
        summary.replaced += u64::from(event.replaced);
        summary.gave_up += u64::from(event.granted_at_ms.is_none() && event.ended_at_ms.is_some());

        // The rest is about holds. Only the part of a hold within the period counts as held.
        let granted_ms = event.granted_at_ms.filter(|granted_ms| granted_ms <= self.period.end())?;
        let held_ms = ended_ms.min(*self.period.end()).saturating_sub(granted_ms.max(*self.period.start()));
        usage.add(count.map_or(Span::Whole, Span::Slots), granted_ms, ended_ms);
        waits.push(waited_ms);
        summary.runs += 1;
        summary.held_ms = summary.held_ms.saturating_add(held_ms);
        summary.failed += u64::from(event.status.is_some_and(|status| status != 0));
        let user = users.entry(user_of(event)).or_default();
        user.totals.runs += 1;
        user.totals.held_ms = user.totals.held_ms.saturating_add(held_ms);
        user.slot_ms += f64::from(count.unwrap_or(1)) * held_ms as f64;
        Some(Interval { from_ms: granted_ms, until_ms: ended_ms })
    }

    fn finish(&self, Tally { mut summary, waits, users, usage }: Tally) -> HistorySummary {
        let Shares { busy, paused, slots } = usage.shares(self.period);
        summary.lock = self.lock.to_owned();
        summary.busy = busy;
        summary.paused = paused;
        summary.slots = slots;
        summary.wait_median_ms = median(waits);
        summary.users = top_users(users);
        summary
    }
}

/// Tells `usage` the lock's size over time, and returns whether any size is known; if not, it is 1.
///
/// There are two sources. Recorded `changes` of a pool's size are exact. But locks with slots and
/// daemons of release 0.4 record none, so the size in each hold's record counts too, from that
/// hold's beginning. A hold that is close to a recorded change is ignored ([`SIZE_LAG_MS`]).
fn add_sizes(changes: &[&HistoryChange], mut holds: Vec<SizedHold>, usage: &mut Usage) -> bool {
    let mut resizes = Vec::new();
    for change in changes {
        if let Some(before) = change.slots_before
            && let Some(after) = change.slots
        {
            resizes.push(Resize { at_ms: change.at_ms, before, after });
        }
    }
    holds.retain(|hold| !is_near_resize(hold.held, &resizes));
    for SizedHold { held, size } in holds {
        resizes.push(Resize { at_ms: held.from_ms, before: size, after: size });
    }
    // Until the first of these, the lock had the size that this one started from.
    let first_size = resizes.iter().min_by_key(|resize| resize.at_ms).map(|resize| resize.before);
    usage.resize(0, first_size.unwrap_or(1));
    for resize in resizes {
        usage.resize(resize.at_ms, resize.after);
    }
    first_size.is_some()
}

/// Whether the size changed during a hold or close to it, so that the hold may have the wrong one.
fn is_near_resize(held: Interval, resizes: &[Resize]) -> bool {
    let next = resizes.partition_point(|resize| resize.at_ms.saturating_add(SIZE_LAG_MS) < held.from_ms);
    resizes.get(next).is_some_and(|resize| resize.at_ms.saturating_sub(SIZE_LAG_MS) <= held.until_ms)
}

/// Returns how many slots or members a hold had, unless it had the whole lock.
fn slots_held(event: &HistoryEvent) -> Option<u32> {
    // A hold of slots lists them in place of a `take`.
    if event.take.is_none() && event.slots.is_some() {
        return u32::try_from(event.taken.len().max(event.members.len())).ok();
    }
    event.take
}

/// Returns whom an event counts for: its user, its name, its identity, or else its address.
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

/// Returns the users who have used the most, in descending order.
fn top_users(users: HashMap<String, UserTally>) -> Vec<HistoryUser> {
    let mut users = Vec::from_iter(users);
    users.sort_by(|(name, one), (other_name, other)| {
        other.slot_ms.total_cmp(&one.slot_ms).then_with(|| name.cmp(other_name))
    });
    let mut top = Vec::new();
    for (name, UserTally { mut totals, .. }) in users.into_iter().take(HISTORY_USERS_MAX) {
        totals.user = name;
        top.push(totals);
    }
    top
}
