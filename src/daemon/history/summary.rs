//! [`Subject`]: sums up how a name, or each member of a pool, was used in a period. `reading` calls
//! it for the pages of summaries.
//!
//! It feeds a [`Tally`] with the events, and the tally's [`Usage`] with all else that decides how
//! busy the lock was: its pauses, and its *size*, the number of its slots or members.
//!
//! For example, a pool has the members `a` and `b` for an hour. `a` is paused all the time, but a
//! job that began earlier holds it for the first 20 minutes:
//!
//! | summary | size | spans that its `Usage` gets | minutes used, paused, free |
//! |---|---|---|---|
//! | of the pool | 2 | `MemberPaused`, `Slots(1)` and `MemberTaken` | 20, 40, 60 |
//! | of `a` | 1 | `Pause` and `Whole` | 20, 40, 0 |
//! | of `b` | 1 | none | 0, 0, 60 |
//!
//! `MemberPaused` and `Pause` last for the hour, and the other spans for 20 minutes.

use std::collections::{BTreeMap, HashMap};
use std::ops::RangeInclusive;

use super::absences::absences_by_member;
use super::changes::{Changes, ended_ms};
use super::sizes::{SizedHold, add_sizes};
use super::tally::Tally;
use super::usage::{Interval, Span, Usage};
use distrilock_protocol::v1::{HistoryChange, HistoryEvent, HistorySummary};

/// The name and the period that are summed up.
pub(super) struct Subject<'a> {
    pub(super) lock: &'a str,
    pub(super) changes: &'a Changes,
    pub(super) period: &'a RangeInclusive<u64>,
    pub(super) now_ms: u64,
}

impl Subject<'_> {
    /// Sums up the events that overlap the period, if there are any. They come in the order of
    /// their requests.
    pub(super) fn summary(&self, events: impl Iterator<Item = HistoryEvent>) -> Option<HistorySummary> {
        // A skipped request was refused for its host, so it neither held nor waited.
        let mut events = events.filter(|event| !event.is_skipped()).peekable();
        events.peek()?;
        let mut tally = Tally::default();
        let changes = self.changes.for_lock(self.lock);
        let paused_members = self.add_pauses(&changes, &mut tally.usage);
        let mut sized_holds = Vec::new();
        let mut is_pool = false;
        let mut last_hold_had_slots = false;
        for event in events {
            is_pool |= event.mode == "pool";
            let count = slots_held(&event);
            let Some(held) = tally.add_event(&event, count, self.period, self.now_ms) else { continue };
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
        let mut summary = tally.into_summary(self.lock, self.period);
        // A name that was last held as a whole shows no size, even if it had slots before.
        let shows_size = has_size && (last_hold_had_slots || is_pool);
        if !shows_size {
            summary.slots = None;
        }
        Some(summary)
    }

    /// Returns a summary of each member that the pool had in the period, by name.
    pub(super) fn by_member(&self, events: impl Iterator<Item = HistoryEvent>) -> Vec<HistorySummary> {
        let absences = absences_by_member(self.changes, self.lock);
        let covers_period =
            |absence: &Interval| absence.from_ms <= *self.period.start() && absence.until_ms > *self.period.end();
        // A member that was in the pool during the period gets a summary even if nobody held it.
        let present = absences.iter().filter(|(_, absences)| !absences.iter().any(covers_period));
        let mut tallies: BTreeMap<String, Tally> =
            present.map(|(name, _)| ((*name).into(), Tally::default())).collect();
        for event in events {
            for member in &event.members {
                tallies.entry(member.clone()).or_default().add_event(&event, None, self.period, self.now_ms);
            }
        }
        let pauses = self.pauses_by_member();
        let mut summaries = Vec::new();
        for (member, mut tally) in tallies {
            // A member counts as a lock with one slot, and with none while it is absent.
            tally.usage.resize(0, 1);
            for absence in absences.get(member.as_str()).into_iter().flatten() {
                tally.usage.resize(absence.from_ms, 0);
                tally.usage.resize(absence.until_ms, 1);
            }
            // Both the pauses of the whole pool and its own keep it idle.
            for paused in [None, Some(member.as_str())] {
                for pause in pauses.get(&paused).into_iter().flatten() {
                    tally.usage.add(Span::Pause, pause.from_ms, pause.until_ms);
                }
            }
            let mut summary = tally.into_summary(self.lock, self.period);
            summary.member = Some(member);
            summary.slots = None;
            summaries.push(summary);
        }
        summaries
    }

    /// The pauses of the whole pool are under `None`.
    fn pauses_by_member(&self) -> HashMap<Option<&str>, Vec<Interval>> {
        let mut pauses = HashMap::<Option<&str>, Vec<Interval>>::new();
        for pause in self.changes.for_lock(self.lock).into_iter().filter(|change| change.is_pause()) {
            let paused = Interval { from_ms: pause.at_ms, until_ms: ended_ms(pause) };
            pauses.entry(pause.member.as_deref()).or_default().push(paused);
        }
        pauses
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
        let absences = if numbers.is_empty() { HashMap::new() } else { absences_by_member(self.changes, self.lock) };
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
}

/// Returns how many slots or members a hold had, unless it had the whole lock.
fn slots_held(event: &HistoryEvent) -> Option<u32> {
    // A hold of slots lists them in place of a `take`. Daemons write `members` only together with a
    // `take`, so counting them here is merely cautious.
    if event.take.is_none() && event.slots.is_some() {
        return u32::try_from(event.taken.len().max(event.members.len())).ok();
    }
    event.take
}
