//! Prints the result of `distrilock history` as a table or as JSON. There may be very many rows, so
//! each is loaded from the spool only while it is needed, and the output is written in pieces.
//!
//! A path with a link in it is locked under a present and a
//! [former name](crate::cli::lock::former_names). So one hold of `/var/run/job` may have two rows,
//! for `__run__job` and for `__var__run__job`. The table shows only the first; JSON has both. The
//! table recognises such a pair only for the links that `usual_present` knows.

use std::collections::{HashSet, VecDeque};

use jiff::tz::TimeZone;
use serde_json::json;
use unicode_width::UnicodeWidthStr;

use super::changes::ChangeRow;
use super::moment::{exact, local};
use super::row::{Details, Row};
use super::spool::SpooledRow;
use crate::cli::error::CommandError;
use crate::cli::lock::former_names::usual_present;
use crate::cli::options::HistoryOptions;
use crate::cli::options::names::shown;
use crate::cli::text::output::{duration, escaped, json_line, print_while_read};
use crate::cli::text::table::aligned_row;

const HEADINGS: [&str; 7] = ["LOCK", "HOLDER", "FROM", "TO", "HELD", "WAITED", "ENDED"];

/// How many members of a hold the table names, so that one large hold does not widen all rows.
const MEMBERS_MAX: usize = 8;

/// How much is collected for one write: what a pipe holds.
const WRITE_BYTES: usize = 64 * 1024;

type Cells = [String; HEADINGS.len()];

#[derive(PartialEq, Eq, Hash)]
struct HoldKey {
    lock: String,
    session: String,
    /// The host of its daemon.
    host: Option<String>,
}

/// Prints the rows. A table also has the `changes`, each among the rows of its time.
pub(super) fn print_rows(
    options: &HistoryOptions,
    rows: &VecDeque<SpooledRow>,
    changes: &[ChangeRow],
) -> Result<(), CommandError> {
    let mut text = String::new();
    let mut write = |line: &str| -> Result<(), CommandError> {
        text.push_str(line);
        if text.len() >= WRITE_BYTES {
            print_while_read(&text)?;
            text.clear();
        }
        Ok(())
    };
    if options.json {
        rows.iter().try_for_each(|row| write(&to_json(&row.load()?)))?;
    } else {
        table(rows, changes, &TimeZone::system(), &mut write)?;
    }
    print_while_read(&text)
}

fn to_json(row: &Row) -> String {
    let Row { lock, holder, peer, session, mode, unit, host, held_ms, waited_ms, ended, .. } = row;
    let kind = if row.is_hold { "held" } else { "waited" };
    let mut object = json!({
        "lock": lock, "what": kind, "holder": holder, "peer": peer, "session": session, "mode": mode, "unit": unit,
        "host": host, "from": row.from_us.and_then(exact), "to": row.to_us.and_then(exact), "held_ms": held_ms,
        "waited_ms": waited_ms, "ended": ended,
    });
    // A row that the lock directory knows has further fields.
    if let Some(recorded) = &row.recorded {
        object["ongoing"] = json!(row.to_us.is_none());
        for (field, value) in json!(recorded).as_object().into_iter().flatten() {
            object[field] = value.clone();
        }
    }
    json_line(&object)
}

/// Goes through the rows twice: first for the widths of the columns, and then to `write` each line.
fn table(
    rows: &VecDeque<SpooledRow>,
    changes: &[ChangeRow],
    zone: &TimeZone,
    write: &mut dyn FnMut(&str) -> Result<(), CommandError>,
) -> Result<(), CommandError> {
    let repeated = repeated_holds(rows)?;
    let mut widths = [0; HEADINGS.len()];
    each_line(rows, changes, &repeated, zone, &mut |cells| {
        for (width, cell) in widths.iter_mut().zip(&cells) {
            *width = cell.width().max(*width);
        }
        Ok(())
    })?;
    each_line(rows, changes, &repeated, zone, &mut |cells| write(&aligned_row(&cells, &widths, None)))
}

fn each_line(
    rows: &VecDeque<SpooledRow>,
    changes: &[ChangeRow],
    repeated: &HashSet<HoldKey>,
    zone: &TimeZone,
    visit: &mut dyn FnMut(Cells) -> Result<(), CommandError>,
) -> Result<(), CommandError> {
    visit(HEADINGS.map(str::to_owned))?;
    let mut changes = changes.iter().peekable();
    for spooled in rows {
        let row = spooled.load()?;
        if spooled.has_former_name && under_present_name(&row).is_some_and(|hold| repeated.contains(&hold)) {
            continue;
        }
        // A change comes before the rows that ended after it.
        while let Some(change) = changes.next_if(|change| row.to_us.is_none_or(|to_us| change.at_us < to_us)) {
            visit(cells_of_change(change))?;
        }
        visit(cells(&row, zone))?;
    }
    for change in changes {
        visit(cells_of_change(change))?;
    }
    Ok(())
}

fn under_present_name(row: &Row) -> Option<HoldKey> {
    Some(HoldKey { lock: usual_present(&row.lock)?, session: row.session.clone(), host: row.host.clone() })
}

/// Returns the holds that have a row under both of their names. Each is given by its present name.
fn repeated_holds(rows: &VecDeque<SpooledRow>) -> Result<HashSet<HoldKey>, CommandError> {
    // For each row with a former name, note which row would duplicate it.
    let mut sought = HashSet::new();
    for spooled in rows.iter().filter(|spooled| spooled.has_former_name) {
        sought.extend(under_present_name(&spooled.load()?));
    }
    // Then find out which of those exist.
    let mut repeated = HashSet::new();
    for spooled in rows {
        if sought.is_empty() {
            break;
        }
        let row = spooled.load()?;
        if row.is_hold
            && let Some(hold) = sought.take(&HoldKey { lock: row.lock, session: row.session, host: row.host })
        {
            repeated.insert(hold);
        }
    }
    Ok(repeated)
}

fn span(ms: Option<u64>) -> String {
    ms.map_or("-".to_owned(), duration)
}

fn cells_of_change(change: &ChangeRow) -> Cells {
    let [lock, by, from, to, what] = change.cells.clone();
    [lock, by, from, to, span(None), span(None), what]
}

fn cells(row: &Row, zone: &TimeZone) -> Cells {
    [
        escaped(&lock_with_members(row)),
        escaped(&row.holder),
        local(row.from_us, zone),
        local(row.to_us, zone),
        span(row.held_ms),
        span(row.waited_ms),
        how_it_ended(row),
    ]
}

/// The column LOCK: the name, and for a pool the members that were held, as in `gpus (gpu0, gpu1)`.
fn lock_with_members(row: &Row) -> String {
    let lock = shown(&row.lock);
    let Some(Details { members, take, .. }) = &row.recorded else { return lock };
    if members.is_empty() {
        return lock;
    }
    if members.len() <= MEMBERS_MAX {
        return format!("{lock} ({})", members.join(", "));
    }
    // `take` is the number of members held, in case the event does not list them all.
    let more = members.len().max(take.unwrap_or(0) as usize) - MEMBERS_MAX;
    format!("{lock} ({} and {more} more)", members[..MEMBERS_MAX].join(", "))
}

/// The column ENDED, escaped.
fn how_it_ended(row: &Row) -> String {
    match (&row.ended, row.is_hold) {
        (Some(ended), true) => match row.recorded.as_ref().and_then(|recorded| recorded.status) {
            Some(status @ 1..) => format!("{} (exit status {status})", escaped(ended)),
            _ => escaped(ended),
        },
        (Some(ended), false) => format!("not granted: {}", escaped(ended)),
        // Only the lock directory knows that a hold goes on. In the journal, its end may be lost.
        (None, true) if row.recorded.is_some() => "still held".to_owned(),
        (None, false) => "still waiting".to_owned(),
        (None, true) => "no end recorded".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::super::event::JournalEntry;
    use super::super::rows::Rows;
    use super::*;

    /// Recorded lines, with a text that would act on a terminal: a row for each hold, and what is
    /// printed acts on none.
    #[test]
    fn each_hold_has_a_row_without_control_characters() {
        let mut rows = Rows::new(&[], &[]);
        for line in include_str!("../../../../tests/cli/history.json").lines() {
            if let Some(entry) = JournalEntry::parse(line.as_bytes()) {
                rows.add(entry);
            }
        }
        let found = rows.finish();
        let mut printed = String::new();
        let mut collect = |line: &str| {
            printed.push_str(line);
            Ok(())
        };
        table(&found.rows, &[], &TimeZone::UTC, &mut collect).unwrap();
        assert_eq!(
            printed,
            "LOCK     HOLDER                         FROM                 TO                   HELD         WAITED  ENDED\n\
             nightly  backup@db1, pid 4711, pg_dump  2026-11-28 03:00:00  2026-11-28 03:12:30  12 min 30 s  0 s     released\n\
             nightly  ci@web2                        -                    2026-11-28 03:12:31  -            5 s     not granted: timed out\n\
             nightly  a\\u{1b}[2Jb\u{fffd}                   2026-11-28 03:12:30  2026-11-28 03:12:32  2 s          1 s     lost: the file was deleted\n\
             gpu      127.0.0.1:5                    2026-11-28 03:13:00  -                    -            2 s     no end recorded\n"
        );
        let json = String::from_iter(found.rows.iter().map(|row| to_json(&row.load().unwrap())));
        let first: serde_json::Value = serde_json::from_str(json.lines().next().unwrap()).unwrap();
        assert_eq!(first["from"], "2026-11-28T03:00:00.000Z");
        assert_eq!(first["to"], "2026-11-28T03:12:30.000Z");
        assert_eq!(first["ended"], "released");
        assert!(!json.contains('\u{1b}') && json.contains("\\u001b"));
        assert_eq!((found.missed, found.strangers, found.stranger.as_deref()), (7, 1, Some("session-3.scope")));
    }
}
