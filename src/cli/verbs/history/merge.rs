//! Joins the rows of this host's journal with the events in the lock directory. What is in both has
//! one row: the journal's, unless only the directory knows the end.
//!
//! The two sources share no id for an event. Rows count as the same if they have the same lock,
//! session and host, began within [`SAME_US_MAX`] of each other, and pass one of the tests in
//! [`add_details`].

use super::directory::Fetched;
use super::row::Row;
use super::rows::{FoundRows, ROWS_MAX};
use super::spool::{Spool, SpooledRow};
use crate::cli::error::CommandError;
use crate::limits::HISTORY_FROM_MS;

/// How far the two sources may differ on when something began, in microseconds: the journal has the
/// time at which it got the event.
const SAME_US_MAX: i64 = 10_000_000;

/// At most this many rows of the directory are tried as the counterpart of one row of the journal.
const COMPARED_MAX: usize = 64;

/// The rows of the directory, by session and by when they began.
struct Recorded {
    rows: Vec<SpooledRow>,
    /// Which of them have a counterpart in the journal.
    is_taken: Vec<bool>,
}

impl Recorded {
    fn new(mut rows: Vec<SpooledRow>) -> Self {
        number(&mut rows);
        rows.sort_unstable_by_key(|row| (row.who, row.began_us, row.number));
        Self { is_taken: vec![false; rows.len()], rows }
    }

    /// Finds the row that `fits` and began closest to `at_us`, among the untaken ones whose
    /// [`SpooledRow::who`] is `who`. Marks it as taken, and returns it.
    fn take(&mut self, who: u64, at_us: i64, fits: impl Fn(&Row) -> bool) -> Result<Option<Row>, CommandError> {
        let start = self.rows.partition_point(|row| (row.who, row.began_us) < (who, at_us.saturating_sub(SAME_US_MAX)));
        let end = self.rows.partition_point(|row| (row.who, row.began_us) <= (who, at_us.saturating_add(SAME_US_MAX)));
        let mut near = Vec::from_iter((start..end).filter(|index| !self.is_taken[*index]).take(COMPARED_MAX));
        near.sort_by_key(|index| self.rows[*index].began_us.abs_diff(at_us));
        for index in near {
            let row = self.rows[index].load()?;
            if fits(&row) {
                self.is_taken[index] = true;
                return Ok(Some(row));
            }
        }
        Ok(None)
    }

    /// Returns the rows without a counterpart, by their times, and then by lock and session.
    fn into_rest(self) -> Result<Vec<SpooledRow>, CommandError> {
        let Self { mut rows, is_taken } = self;
        let mut is_taken = is_taken.into_iter();
        rows.retain(|_| is_taken.next() == Some(false));
        rows.sort_unstable_by_key(|row| (row.order(), row.number));
        // The names are in the spool, so they are loaded only for rows with equal times.
        for equal in rows.chunk_by_mut(|one, other| one.order() == other.order()).filter(|equal| equal.len() > 1) {
            let mut names = Vec::new();
            for row in &*equal {
                names.push(row.load()?.who().map(str::to_owned));
            }
            // Each row's number becomes its index in `names`.
            number(&mut *equal);
            equal.sort_by_key(|row| &names[row.number as usize]);
        }
        Ok(rows)
    }
}

/// Numbers rows in their present order.
fn number<'a>(rows: impl IntoIterator<Item = &'a mut SpooledRow>) {
    for (number, row) in (0..).zip(rows) {
        row.number = number;
    }
}

/// Adds the rows that were `fetched` from the directory to those `found` in the journal.
pub(super) fn merge(found: &mut FoundRows, fetched: Fetched) -> Result<(), CommandError> {
    // The directory had more rows than were fetched. Only whether the count is 0 matters.
    found.too_many += u64::from(fetched.all.next.is_some());
    if fetched.rows.is_empty() {
        return Ok(());
    }
    let mut recorded = Recorded::new(fetched.rows);
    add_details(found, &mut recorded)?;
    let mut rows = recorded.into_rest()?;
    // Among rows with equal times, those of the journal come first.
    number(found.rows.iter_mut().chain(&mut rows));
    rows.extend(std::mem::take(&mut found.rows));
    rows.sort_unstable_by_key(|row| (row.order(), row.number));
    let too_many = rows.len().saturating_sub(ROWS_MAX);
    rows.drain(..too_many);
    found.rows = rows.into();
    found.too_many += too_many as u64;
    Ok(())
}

/// Marks the counterparts of the journal's rows as taken, and copies into the journal's rows what
/// only the directory knows.
fn add_details(found: &mut FoundRows, recorded: &mut Recorded) -> Result<(), CommandError> {
    let mut spool = Spool::default();
    let mut unmatched = Vec::new();
    // First the exact matches: what has ended in the usual way has the same durations in both.
    for spooled in &mut found.rows {
        let row = spooled.load()?;
        let durations = |row: &Row| (row.to_us.is_some(), row.held_ms, row.waited_ms);
        match recorded.take(spooled.who, spooled.began_us, |other| durations(other) == durations(&row))? {
            Some(same) => *spooled = spool.keep(&Row { recorded: same.recorded, ..row }),
            None if may_be_recorded(&row) => unmatched.push(spooled),
            None => {}
        }
    }
    // Then the holds of which the sources know different ends, or only one knows any.
    for spooled in unmatched {
        let row = spooled.load()?;
        match recorded.take(spooled.who, spooled.began_us, |other| row.is_hold && other.is_hold)? {
            // The journal knows the end, so its row stays.
            Some(same) if row.to_us.is_some() => *spooled = spool.keep(&Row { recorded: same.recorded, ..row }),
            // The journal has only the grant, so the directory's row replaces it.
            Some(same) => *spooled = spool.keep(&Row { unit: row.unit, ..same }),
            // The directory was read before the journal, and may show this request as still
            // waiting. Take that outdated row, so that it is not printed.
            None if row.waited_ms >= Some(HISTORY_FROM_MS) => {
                let waits_on = |other: &Row| !other.is_hold && other.to_us.is_none() && other.at_us <= row.at_us;
                recorded.take(spooled.who, spooled.asked_us, waits_on)?;
            }
            None => {}
        }
    }
    Ok(())
}

/// Whether this row of the journal may have a counterpart in the directory, which lacks holds and
/// waits that are shorter than [`HISTORY_FROM_MS`].
fn may_be_recorded(row: &Row) -> bool {
    row.to_us.is_none() || row.is_late || row.held_ms.max(row.waited_ms) >= Some(HISTORY_FROM_MS)
}
