//! `distrilock history` with the history in the lock directory: beside the journal, and summed up.

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::Stdio;

use distrilock_testing::{Daemon, Ended, V1, ended, eventually, unix_ms, write_history};
use serde_json::{Value, json};

use super::history::{RECORDED, history, journalctl};

/// 2026-11-28 03:00 UTC, when the first hold of the recorded journal began.
const NIGHT_MS: u64 = 1_795_834_800_000;

fn run(daemon: &Daemon, journal: &str, arguments: &[&str]) -> Ended {
    let folder = journalctl(journal);
    let mut command = history(folder.path(), arguments);
    command.env("DISTRILOCK_SERVER", daemon.tcp());
    ended(command)
}

/// An event of the journal as the lock directory has it.
fn recorded(row: &Value) -> Value {
    let at = |member: &str| {
        row[member].as_str().map(|at| at.parse::<jiff::Timestamp>().expect("a time").as_millisecond() + 40)
    };
    let asked_at_ms = at("from").or(at("to")).expect("a time") - row["waited_ms"].as_i64().expect("a wait");
    json!({"lock": row["lock"], "session": row["session"], "node": row["host"].as_str().unwrap_or_default(),
        "mode": "exclusive", "name": "recorded", "asked_at_ms": asked_at_ms, "granted_at_ms": at("from"),
        "ended_at_ms": at("to").or(at("from").map(|at| at + 9000)), "ended": "released", "status": 0})
}

/// All events of the journal are in the lock directory too, and one of another host as well. Each
/// has one row: the journal's, unless it lacks the end. The flags of the journal read only that.
#[test]
fn both_sources_make_one_table() {
    let daemon = Daemon::start();
    let journal = format!("cat {RECORDED}");
    let rows = |arguments: &[&str]| -> Vec<Value> {
        let out = run(&daemon, &journal, &[&["--json"], arguments].concat()).out;
        out.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
    };
    let before = rows(&["--here"]);
    assert_eq!(rows(&[]), before);
    let mut elsewhere = recorded(&before[0]);
    (elsewhere["node"], elsewhere["name"], elsewhere["status"]) = (json!("far"), json!("a\u{1b}[2J"), json!(3));
    write_history(daemon.directory(), NIGHT_MS - 60_000, before.iter().map(recorded).chain([elsewhere]));
    let after = rows(&[]);
    let holders = |rows: &[Value]| Vec::from_iter(rows.iter().map(|row| row["holder"].clone()));
    let mut expected = holders(&before);
    expected[3] = json!("recorded");
    expected.insert(1, json!("a\u{1b}[2J"));
    assert_eq!(holders(&after), expected);
    assert_eq!(
        [&after[0]["to"], &after[0]["status"], &after[4]["held_ms"]],
        [&before[0]["to"], &json!(0), &json!(9000)]
    );
    assert_eq!((rows(&["--here"]), rows(&["-u", "distrilock"])), (before.clone(), before));

    let night = run(&daemon, "exit 1", &["night*", "--since", "2026-11-28 03:05", "--until", "2026-11-28 03:06"]);
    assert_eq!((night.code(), night.out.lines().count()), (0, 3), "{night:?}");
    assert!(night.out.contains("a\\u{1b}[2J") && night.out.contains("released (exit status 3)"), "{night:?}");
    assert!(night.err.contains("journal cannot be read") && !night.err.contains("incomplete"), "{night:?}");
    let month = run(&daemon, &journal, &["--since", "1 month ago"]);
    assert!(month.code() == 0 && month.err.contains("incomplete: only this host's journal"), "{month:?}");
}

/// A lock that is held now has a row.
#[test]
fn what_goes_on() {
    let daemon = Daemon::start();
    let mut holder = V1::connect(&daemon.tcp());
    holder.acquire("db");
    eventually("it has a row", || run(&daemon, "true", &["db"]).out.trim_end().ends_with("still held"));
    let row: Value = serde_json::from_str(&run(&daemon, "true", &["--json"]).out).expect("one line");
    assert_eq!([&row["ongoing"], &row["to"]], [&json!(true), &Value::Null], "{row}");
}

/// A week of a lock with slots and of more names than fit a page, as a table of 80 columns.
#[test]
fn a_summary_of_a_week_fits_80_columns() {
    const DAY_MS: u64 = 86_400_000;
    let (daemon, began_ms) = (Daemon::start(), unix_ms() - 8 * DAY_MS);
    let hold = |lock: &str, user: &str, waited_ms: u64| {
        json!({"lock": lock, "session": "s-1", "node": "db1", "user": user, "mode": "slots", "slots": 4, "taken": [0],
            "asked_at_ms": began_ms + 2 * DAY_MS - waited_ms, "granted_at_ms": began_ms + 2 * DAY_MS,
            "ended_at_ms": began_ms + 5 * DAY_MS + DAY_MS / 2})
    };
    let long = (0..200).map(|number| hold(&format!("{number:x>100}"), &"u".repeat(64), DAY_MS / 30));
    write_history(
        daemon.directory(),
        began_ms,
        [hold("gpu", "ann", 0), hold("gpu", "bob", 90_000)].into_iter().chain(long),
    );
    let table = run(&daemon, "exit 1", &["--summary", "--since", "7d"]);
    assert_eq!((table.code(), table.err.as_str()), (0, ""));
    assert!(table.out.lines().all(|line| line.chars().count() <= 80), "{}", table.out);
    let gpu = run(&daemon, "exit 1", &["--summary", "--since", "7d", "gpu"]).out;
    assert_eq!(
        Vec::from_iter(gpu.lines().skip(1)),
        [
            "LOCK  BUSY      RUNS  MEDIAN WAIT  MAX WAIT    TOP USERS",
            "gpu   25% of 4  2     45 s         1 min 30 s  ann, bob"
        ]
    );
    let json = run(&daemon, "exit 1", &["--summary", "--json", "--since", "30d"]);
    assert_eq!(super::json::described("history --summary", &json.out).len(), 201);
    assert!(
        json.err.contains("incomplete: the history starts 8 d") && json.out.contains("history starts"),
        "{}",
        json.err
    );
    for wrong in [["--since", "soon"], ["--unit", "mine"]] {
        assert_eq!(run(&daemon, "true", &[&["--summary"], &wrong[..]].concat()).code(), 64);
    }
}

/// Ten hours of two pools. One shrinks below what is held. In the other, a member is paused while
/// it is held and then removed, one is added, and a pattern pauses all.
#[test]
fn usage_follows_sizes_and_pauses() {
    let (daemon, at) = (Daemon::start(), |hours: u64| 1_767_225_600_000 + hours * 3_600_000);
    let hold = |lock: &str, take: u32, members: &[&str], until, status: u8| {
        json!({"lock": lock, "session": "s-1", "node": "db1", "user": "ci", "mode": "pool", "slots": 2, "take": take,
            "members": members, "asked_at_ms": at(0), "granted_at_ms": at(0), "ended_at_ms": at(until),
            "ended": "released", "status": status})
    };
    let resize = |lock: &str, hour, before: u32, size: u32| {
        json!({"lock": lock, "what": "changed", "at_ms": at(hour), "by": "joe", "text": "size", "slots": size,
            "slots_before": before})
    };
    let members = |hour, is_added: bool, names: &[&str]| json!({"lock": "rig", "at_ms": at(hour), "is_added": is_added, "members": names});
    let pause = |lock: &str, member: Option<&str>, from| {
        json!({"lock": lock, "member": member, "what": "paused", "at_ms": at(from), "by": "joe", "text": "a\u{1b}[2J",
            "ended_at_ms": at(10), "ended": "resumed", "ended_by": "ann"})
    };
    let events = [
        hold("seat", 4, &[], 6, 0),
        resize("seat", 5, 40, 2),
        resize("seat", 9, 2, 30),
        members(0, true, &["a", "b"]),
        hold("rig", 1, &["a"], 2, 3),
        hold("rig", 1, &["b"], 8, 0),
        pause("rig", Some("a"), 1),
        members(5, false, &["a"]),
        members(5, true, &["c"]),
        pause("r*", None, 9),
    ];
    write_history(daemon.directory(), at(0), events);
    let out = |flags: &[&str]| run(&daemon, "true", &[flags, &["--until", "2026-01-01T10:00:00Z"]].concat()).out;
    let rows =
        |flag| Vec::from_iter(out(&[flag]).lines().skip(2).map(|it| Vec::from_iter(it.split_whitespace()).join(" ")));
    assert_eq!(rows("--summary"), ["rig 67% of 2 25% 2 1 0 s 0 s ci", "seat 10% of 30 0% 1 0 0 s 0 s ci"]);
    assert_eq!(
        rows("--by-member"),
        ["rig (a) 100% 60% 1 1 0 s 0 s ci", "rig (b) 89% 10% 1 0 0 s 0 s ci", "rig (c) 0% 20% 0 0 - 0 s"]
    );
    assert_eq!(out(&["rig"]).matches("paused: a\\u{1b}[2J (resumed by ann)").count(), 2);
    assert_eq!(super::json::described("history", &out(&["--json"])).len(), 3);
    assert_eq!(super::json::described("history --changes", &out(&["--json", "--changes"])).len(), 4);
    assert_eq!(super::json::described("history --summary", &out(&["--json", "--by-member"])).len(), 3);
}

/// The most memory that a process has had (`VmHWM` of proc_pid_status(5)).
fn peak_bytes(pid: impl std::fmt::Display) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).expect("it lives");
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).expect("it has memory");
    1024 * line.trim_end_matches("kB").trim().parse::<u64>().expect("it is a number")
}

/// The history grows by 6 MB, and neither the daemon nor the command keeps that in memory. Without
/// a place for temporary files, the command still prints all rows in their order.
#[test]
fn a_long_history_is_not_kept_in_memory() {
    const HOLDS_PER_FILE: u64 = 250;
    const NOTE_BYTES: usize = 2000;
    let daemon = Daemon::start();
    let began_ms = unix_ms() - 3_600_000;
    let add_file = |file: u64| {
        let hold = |number: u64| {
            let at_ms = began_ms + number;
            json!({"lock": "job", "session": format!("s-{number}"), "node": "db1", "mode": "exclusive",
                "note": "n".repeat(NOTE_BYTES), "asked_at_ms": at_ms, "granted_at_ms": at_ms, "ended_at_ms": at_ms + 1000})
        };
        let first = file * HOLDS_PER_FILE;
        write_history(daemon.directory(), began_ms + first, (first..first + HOLDS_PER_FILE).map(hold));
    };
    let folder = journalctl("true");
    let peaks = |temporary: &str, rows: u64| {
        let mut command = history(folder.path(), &["--json"]);
        command.env("DISTRILOCK_SERVER", daemon.tcp()).env("TMPDIR", folder.path().join(temporary));
        let mut child = command.stdout(Stdio::piped()).spawn().expect("it starts");
        let mut lines = BufReader::new(child.stdout.take().expect("it is a pipe")).lines().peekable();
        // It has all rows once it prints, and cannot end before they are read.
        lines.peek();
        let peaks = [peak_bytes(daemon.pid()), peak_bytes(child.id())];
        for number in 0..rows {
            assert!(lines.next().unwrap().unwrap().contains(&format!("\"s-{number}\"")), "{number}");
        }
        drop(lines);
        assert!(child.wait().expect("it ends").success());
        peaks
    };
    add_file(0);
    let short = peaks("missing", HOLDS_PER_FILE);
    (1..12).for_each(add_file);
    let long = peaks(".", 2 * HOLDS_PER_FILE);
    assert!(short.iter().zip(long).all(|(short, long)| long < short + 3_000_000), "{short:?}, then {long:?}");
}
