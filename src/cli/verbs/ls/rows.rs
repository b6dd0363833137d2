//! Builds the table of `ls`: a row for each holder and each waiter of a lock, and further rows for
//! its settings, its lock delay and its last run. If the terminal is too narrow for the commands,
//! each gets a line of its own.

use crate::cli::lock::holders::SHOWN_WITHIN;
use crate::cli::options::invocation::DISTRILOCK;
use crate::cli::options::names::shown;
use crate::cli::text::delay;
use crate::cli::text::jobs::{self, Job};
use crate::cli::text::output::{duration, escaped};
use crate::cli::text::pause;
use crate::cli::text::pools;
use crate::cli::text::restrictions;
use crate::cli::text::sessions::{self, SlotUse};
use crate::cli::text::table::{Limit, aligned_rows, columns, cut};
use crate::explain::{Claimant, LockView};
use distrilock_client::SessionInfo;

const HEADINGS: [&str; 7] = ["LOCK", "STATE", "AGE", "HOLDER", "PID", "COMMAND", "NOTE"];

/// How much of a command has to show. Less hardly tells one job from another.
const COMMAND_CHARS_MIN: usize = 16;

type Row = [String; HEADINGS.len()];

/// The table as lines, the first one with headings. `columns_max` is the width of the terminal.
pub(super) fn table(locks: &[LockView], columns_max: Option<usize>) -> String {
    let mut rows = vec![HEADINGS.map(str::to_owned)];
    for lock in locks {
        add_lock(lock, &mut rows);
    }
    let Some(columns_max) = columns_max else { return columns(&rows, None) };
    // The end of a state may be cut off, so a failure moves to its start.
    for [_, state, ..] in &mut rows {
        if let Some(reordered) = jobs::failure_first(state) {
            *state = reordered;
        }
    }
    // The last two columns, commands and notes, may be long, so they are cut first.
    let lines = aligned_rows(&rows, Some(Limit { columns_max, cut_first: 2 }));
    // Keep this layout only if the start of each command has survived the cut.
    let shows_commands = rows.iter().zip(&lines).skip(1).all(|([.., command, _], line)| {
        line.contains(command.chars().take(COMMAND_CHARS_MIN).collect::<String>().trim_end())
    });
    if shows_commands { lines.concat() } else { folded_table(&rows, columns_max) }
}

/// The table with each command and note on a line of its own, below the rest of its row.
fn folded_table(rows: &[Row], columns_max: usize) -> String {
    let starts: Vec<[String; 5]> = rows.iter().map(|[start @ .., _, _]| start.clone()).collect();
    let mut lines = aligned_rows(&starts, Some(Limit { columns_max, cut_first: 0 }));
    for ([.., command, note], line) in rows.iter().zip(&mut lines).skip(1) {
        for (mark, text) in [('$', command), ('#', note)].into_iter().filter(|(_, text)| !text.is_empty()) {
            line.push_str(&cut(&format!("  {mark} {text}"), columns_max));
            line.push('\n');
        }
    }
    lines.concat()
}

fn add_lock(lock: &LockView, rows: &mut Vec<Row>) {
    let name = escaped(&shown(&lock.lock));
    let used = SlotUse::from_view(lock);
    add_settings(lock, &name, rows);
    rows.extend(lock.holders.iter().map(|holder| row(&name, state(holder, used, lock), holder)));
    rows.extend(row_for_unlisted(&name, "held", lock.holders_total, lock.holders.len()));
    if let Some(delay) = &lock.delay {
        rows.push(with_note(
            row_without_session(&name, delay::length(delay), String::new()),
            delay.reason().to_owned(),
        ));
    } else if lock.contender && lock.holders.iter().all(|holder| holder.node.is_none()) {
        // Another process holds the lock file, and no other daemon shows a holder.
        rows.push(row_without_session(&name, "elsewhere".to_owned(), String::new()));
    }
    let total = lock.waiter_count();
    for waiter in sessions::in_order(&lock.waiters) {
        let wanted = escaped(&pools::wanted_by(waiter));
        rows.push(row(&name, format!("waits{wanted}{}", sessions::how_it_waits(waiter, total)), waiter));
    }
    rows.extend(row_for_unlisted(&name, "waits", lock.waiters_total, lock.waiters.len()));
    // A run that has just begun at another daemon has no visible holder yet. It counts as running.
    let is_new = lock.attempt.as_ref().is_some_and(|attempt| u128::from(attempt.age_ms) < SHOWN_WITHIN.as_millis());
    let is_held = is_new || lock.contender || lock.is_worked_under();
    if let Some(job) = Job::from_view(lock, is_held) {
        let jobs::Row { state, host, note } = job.row();
        rows.push(with_note(row_without_session(&name, state, escaped(&host)), note));
    }
    // The daemons of these holders do not run any more.
    for holder in &lock.last_known {
        let ago = duration(holder.seen_ms.unwrap_or_default());
        rows.push(row(&name, format!("last known, {ago} ago"), holder));
    }
}

fn add_settings(lock: &LockView, name: &str, rows: &mut Vec<Row>) {
    let mut add = |state: &str, age: &str, by: &str, note: &str| {
        rows.push([
            name.to_owned(),
            escaped(state),
            age.to_owned(),
            escaped(by),
            String::new(),
            String::new(),
            escaped(note),
        ]);
    };
    for paused in &lock.settings.pauses {
        let mut state = match &paused.member {
            Some(member) => format!("{member} paused"),
            None => "paused".to_owned(),
        };
        if !paused.allow.is_empty() {
            state = format!("{state} except for {}", paused.allow.join(","));
        }
        add(&state, &pause::age(paused), &paused.by, &format!("{}{}", paused.reason, pause::until(paused)));
    }
    if let Some(hosts) = restrictions::hosts(lock) {
        add("only on hosts", "", "", &hosts);
    }
    for pool in &lock.settings.member_of {
        add("member", "", "", &format!("of the pool {}", shown(pool)));
    }
    if lock.settings.more {
        add("and more", "", "", &escaped(&format!("see: {DISTRILOCK} pool ls")));
    }
}

fn state(holder: &Claimant, used: Option<SlotUse>, lock: &LockView) -> String {
    let mode = sessions::mode_of_holder(holder).or_else(|| pools::part_of(holder).map(|it| escaped(&it)));
    if let Some(reservation) = &holder.reserved {
        let mode = mode.map(|mode| format!(" {mode}")).unwrap_or_default();
        return format!("reserved{mode}, {}", escaped(&sessions::waits_for(reservation)));
    }
    match (mode, used) {
        (Some(mode), Some(SlotUse { taken, .. })) => format!("{mode}, {taken} used"),
        (Some(mode), None) => match lock.pool.as_ref().filter(|pool| pool.in_use > 0) {
            Some(pool) => format!("{mode}, {}", pools::in_use(pool)),
            None => mode,
        },
        (None, _) => "held".to_owned(),
    }
}

fn row_for_unlisted(name: &str, state: &str, total: Option<usize>, listed: usize) -> Option<Row> {
    let more = total?.checked_sub(listed).filter(|more| *more > 0)?;
    Some(row_without_session(name, state.to_owned(), format!("and {more} more")))
}

fn row_without_session(name: &str, state: String, holder: String) -> Row {
    [name.to_owned(), state, String::new(), holder, String::new(), String::new(), String::new()]
}

fn with_note(mut row: Row, note: String) -> Row {
    let [.., last] = &mut row;
    *last = note;
    row
}

fn row(name: &str, state: String, session: &SessionInfo) -> Row {
    let text = |text: &Option<String>| escaped(text.as_deref().unwrap_or_default());
    let called = match (&session.introduction.name, &session.introduction.host) {
        // `sessions::called` would add the host only for a session of another daemon.
        (None, Some(host)) => escaped(&format!("{}@{host}", session.session)),
        _ => escaped(&sessions::called(session)),
    };
    let pid = session.introduction.pid.map(|pid| pid.to_string()).unwrap_or_default();
    let age = duration(session.since_ms);
    [name.to_owned(), state, age, called, pid, text(&session.introduction.command), text(&session.introduction.note)]
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn locks() -> Vec<LockView> {
        let locks = json!([
            {"lock": "gpu", "mode": "slots",
             "holders": [{"session": "s-3", "mode": "slots", "slots": 4, "taken": [0, 2], "since_ms": 0},
                {"session": "s-5", "mode": "slots", "slots": 4, "taken": [1], "since_ms": 0}],
             "waiters": [{"session": "s-4", "mode": "slots", "slots": 4, "take": 3, "since_ms": 0}]},
            {"lock": "x", "mode": "exclusive", "contender": true, "waiters_total": 12,
             "holders": [{"session": "s-1", "name": "a\u{1b}[2J", "pid": 7, "command": "make", "mode": "exclusive", "since_ms": 61_000}],
             "waiters": [{"session": "s-2", "mode": "shared", "since_ms": 0}]},
        ]);
        serde_json::from_value(locks).unwrap()
    }

    /// The table shows what sessions say about themselves, in columns, without anything that a
    /// terminal obeys.
    #[test]
    fn the_table_is_aligned_and_escaped() {
        let text = table(&locks(), None);
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(
            lines,
            [
                "LOCK  STATE                  AGE        HOLDER       PID  COMMAND  NOTE",
                "gpu   slot 0,2 of 4, 3 used  0 s        s-3",
                "gpu   slot 1 of 4, 3 used    0 s        s-5",
                "gpu   waits, 3 of 4 slots    0 s        s-4",
                "x     held                   1 min 1 s  a\\u{1b}[2J   7    make",
                "x     elsewhere",
                "x     waits, shared          0 s        s-2",
                "x     waits                             and 11 more",
            ]
        );
    }

    /// A job that is to run only so often shows when it ran, and when the next run is due.
    #[test]
    fn a_job_shows_its_last_run_and_the_next() {
        let locks = json!([
            {"lock": "nightly", "run": {"age_ms": 27_000, "period_ms": 600_000}},
            {"lock": "weekly", "run": {"age_ms": 27_000, "period_ms": 20_000}},
        ]);
        let locks: Vec<LockView> = serde_json::from_value(locks).unwrap();
        let text = table(&locks, None);
        assert!(text.contains("nightly  ran 27 s ago, next in 9 min 33 s\n"), "{text}");
        assert!(text.contains("weekly   ran 27 s ago, the next one is due\n"), "{text}");
    }

    /// However narrow the terminal, names stay whole and a failure shows.
    #[test]
    fn names_and_failures_are_not_cut() {
        let attempt =
            json!({"age_ms": 27_000, "period_ms": 600_000, "took_ms": 1, "status": 1, "host": "build-host-17"});
        let holder = json!({"session": "s-1", "name": "runner@build-host-17", "pid": 123_456, "since_ms": 61_000,
            "command": "terraform apply -auto-approve", "note": "pipeline 811"});
        let names = ["terraform-eu-west-1".to_owned(), format!("{0}-1-{0}", "x".repeat(50)), "_t-a__b".to_owned()];
        let mut locks: Vec<_> = names.iter().map(|name| json!({"lock": name, "holders": [holder]})).collect();
        locks.push(json!({"lock": "export", "attempt": attempt}));
        let locks: Vec<LockView> = serde_json::from_value(locks.into()).unwrap();
        for columns_max in 30..150 {
            let text = table(&locks, Some(columns_max));
            assert!(text.lines().all(|line| line.chars().count() <= columns_max), "{text}");
            let joined = text.replace('\n', "");
            assert!([&names[0], &names[1], "a/b", "failed"].iter().all(|part| joined.contains(part)), "{text}");
        }
    }

    /// A job's long state leaves no room for commands, so they move below their rows.
    #[test]
    fn commands_stay_readable_at_80_columns() {
        let holder = json!({"session": "s-1", "name": "ci@web1", "pid": 4711, "since_ms": 0,
            "command": "./test.sh --suite smoke", "note": "build 811"});
        let locks = json!([
            {"lock": "nightly", "run": {"age_ms": 27_000, "period_ms": 600_000}},
            {"lock": "rig", "holders": [holder]},
        ]);
        let locks: Vec<LockView> = serde_json::from_value(locks).unwrap();
        let text = table(&locks, Some(80));
        assert!(text.ends_with("  4711\n  $ ./test.sh --suite smoke\n  # build 811\n"), "{text}");
        assert_eq!(table(&locks, Some(120)), table(&locks, None));
    }

    /// On a narrow terminal each row keeps to its line.
    #[test]
    fn rows_fit_a_narrow_terminal() {
        let text = table(&locks(), Some(60));
        assert!(text.lines().all(|line| line.chars().count() <= 60), "{text}");
        assert!(text.contains("\ngpu   slot 0,2 \u{2026}  0 s        s-3\n"), "{text}");
    }
}
