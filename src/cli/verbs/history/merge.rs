//! Joins the rows of this host's journal with the events in the lock directory. What is in both has
//! one row: the journal's, unless only the directory knows the end.

use std::collections::BTreeMap;

use super::directory::Fetched;
use super::row::Row;
use super::rows::{FoundRows, ROWS_MAX};
use crate::base::session_label::label_parts;
use crate::limits::HISTORY_FROM_MS;
use distrilock_client::HistoryEvent;

/// How far the two sources may differ on when something began, in microseconds: the journal has the
/// time at which it got the event.
const SAME_US_MAX: i64 = 10_000_000;

/// With how many rows of a session a row is compared at most.
const COMPARED_MAX: usize = 64;

/// A lock, a session, and the host of its daemon.
type Who = (String, String, String);

fn who(row: &Row) -> Who {
    let Row { lock, session, host, .. } = row;
    // journald has only the first part of a name that was set with its domain.
    let host = host.as_deref().unwrap_or_default().split('.').next().unwrap_or_default();
    (lock.clone(), session.clone(), host.to_owned())
}

/// When the request came, and when the hold or the wait began.
fn began_us(row: &Row) -> (i64, i64) {
    let waited_us = i64::try_from(row.waited_ms.unwrap_or(0)).unwrap_or(i64::MAX).saturating_mul(1000);
    let asked_us = row.from_us.unwrap_or(row.at_us).saturating_sub(waited_us);
    (asked_us, row.from_us.unwrap_or(asked_us))
}

/// The rows of the directory that have no counterpart yet, by when they began.
struct Unmatched(BTreeMap<(Who, i64, usize), Row>);

impl Unmatched {
    /// Takes the row of the same session that fits, and that began closest to a time.
    fn take(&mut self, like: &Row, at_us: i64, fits: impl Fn(&Row) -> bool) -> Option<Row> {
        let key = |offset_us: i64, number| (who(like), at_us.saturating_add(offset_us), number);
        let near = self.0.range(key(-SAME_US_MAX, 0)..=key(SAME_US_MAX, usize::MAX)).take(COMPARED_MAX);
        let (closest, _) =
            near.filter(|(_, row)| fits(row)).min_by_key(|((_, began_us, _), _)| began_us.abs_diff(at_us))?;
        self.0.remove(&closest.clone())
    }
}

pub(super) fn merge(found: &mut FoundRows, mut fetched: Fetched) {
    found.too_many += u64::from(fetched.all.next.is_some());
    let rows = std::mem::take(&mut fetched.all.events).into_iter().map(|event| row_of(event, &fetched));
    let mut unmatched = Unmatched(rows.enumerate().map(|(n, row)| ((who(&row), began_us(&row).1, n), row)).collect());
    if unmatched.0.is_empty() {
        return;
    }
    // Both have the very same durations of what has ended in the usual way.
    for row in &mut found.rows {
        let durations = |row: &Row| (row.to_us.is_some(), row.held_ms, row.waited_ms);
        let same = unmatched.take(row, began_us(row).1, |other| durations(other) == durations(row));
        row.recorded = same.and_then(|same| same.recorded);
    }
    for row in found.rows.iter_mut().filter(|row| row.recorded.is_none() && may_be_recorded(row)) {
        let (asked_us, from_us) = began_us(row);
        match unmatched.take(row, from_us, |other| row.is_hold && other.is_hold) {
            Some(same) if row.to_us.is_some() => row.recorded = same.recorded,
            Some(same) => *row = Row { unit: row.unit.clone(), ..same },
            // The directory was read first, and the wait has ended since.
            None if row.waited_ms >= Some(HISTORY_FROM_MS) => {
                let waits_on = |other: &Row| !other.is_hold && other.to_us.is_none() && other.at_us <= row.at_us;
                unmatched.take(row, asked_us, waits_on);
            }
            None => {}
        }
    }
    found.rows.extend(unmatched.0.into_values());
    found.rows.make_contiguous().sort_by_key(|row| (row.to_us.unwrap_or(i64::MAX), began_us(row)));
    let too_many = found.rows.len().saturating_sub(ROWS_MAX);
    found.rows.drain(..too_many);
    found.too_many += too_many as u64;
}

/// Whether the directory may have a row of the journal, where short holds are as well.
fn may_be_recorded(row: &Row) -> bool {
    row.to_us.is_none() || row.is_late || row.held_ms.max(row.waited_ms) >= Some(HISTORY_FROM_MS)
}

fn row_of(recorded: HistoryEvent, fetched: &Fetched) -> Row {
    let HistoryEvent { asked_at_ms, granted_at_ms, ended_at_ms, .. } = recorded;
    let until_ms = ended_at_ms.unwrap_or(fetched.all.now_ms);
    let mut holder = label_parts(&recorded.introduction, recorded.peer.as_ref().unwrap_or(&recorded.session));
    holder.retain(|part| !part.is_empty());
    Row {
        is_hold: granted_at_ms.is_some(),
        from_us: granted_at_ms.map(|at_ms| fetched.here_us(at_ms)),
        to_us: ended_at_ms.map(|at_ms| fetched.here_us(at_ms)),
        at_us: fetched.here_us(until_ms),
        is_late: false,
        lock: recorded.lock.clone(),
        session: recorded.session.clone(),
        holder: holder.join(", "),
        peer: recorded.peer.clone(),
        mode: Some(match recorded.slots.filter(|_| recorded.mode == "slots") {
            Some(of) => format!("slots of {of}"),
            None => recorded.mode.to_string(),
        }),
        unit: String::new(),
        host: Some(recorded.node.clone()),
        held_ms: granted_at_ms.map(|granted_at_ms| until_ms.saturating_sub(granted_at_ms)),
        waited_ms: Some(granted_at_ms.unwrap_or(until_ms).saturating_sub(asked_at_ms)),
        ended: recorded.ended.clone(),
        recorded: Some(Box::new(recorded)),
    }
}
