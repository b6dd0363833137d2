//! `last-run` lists the jobs with their states, and `--check` tells cron or a monitor of trouble.

use std::fs;
use std::process::Command;

use distrilock_testing::{DISTRILOCK, Daemon, Ended, V1, VacantPort, command, ended, eventually};
use serde_json::json;

use super::support::{metrics_beside, output, run, stamp, state_of};
use crate::json::described;

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;

/// The table, the JSON, the check and the metrics give each job the same state.
#[test]
fn all_views_agree_on_each_state() {
    let daemon = Daemon::start();
    let mut host = V1::connect(&daemon.tcp());
    let jobs = [
        ("a", 26, Some(0), "ok"),
        ("b", 28, Some(0), "late"),
        ("c", 1, Some(3), "failed"),
        ("d", 1, None, "failed"),
        ("e", 26, None, "running"),
        ("f", 28, None, "hung"),
    ];
    for (job, hours, status, _) in jobs {
        stamp(&daemon, job, json!({"age_ms": hours * HOUR_MS, "period_ms": DAY_MS, "status": status}));
    }
    stamp(&daemon, "no-job", json!({"age_ms": DAY_MS}));
    for lock in ["e", "f", "only-held"] {
        host.acquire(lock);
    }
    let table = output(&daemon, "last-run");
    let rows: Vec<Vec<&str>> = table.lines().map(|row| row.split_whitespace().take(2).collect()).collect();
    let objects = described("last-run", &output(&daemon, "last-run --json"));
    let metrics = metrics_beside(&daemon);
    assert_eq!((rows.len(), objects.len()), (7, 6), "{table}");
    for (place, (job, _, _, state)) in jobs.into_iter().enumerate() {
        assert_eq!(rows[place + 1], [job, state], "{table}");
        assert_eq!((&objects[place]["lock"], &objects[place]["state"]), (&json!(job), &json!(state)));
        assert_eq!(state_of(&metrics, job), Some(state));
    }

    let checked = run(&daemon, "last-run --check");
    let named: Vec<_> =
        checked.out.lines().filter_map(|line| Some(line.split_once(": the last run began ")?.0)).collect();
    assert_eq!(named, ["b: late", "c: failed", "d: failed", "f: hung"], "{}", checked.out);
    assert_eq!((checked.code(), checked.out.lines().count(), checked.err.as_str()), (2, 4, ""));
    let checked = run(&daemon, "last-run --check --json");
    assert_eq!((checked.code(), described("last-run", &checked.out).len()), (2, 4));
    assert_eq!(output(&daemon, "last-run --check e,a"), "");
    for (names, status) in [("a", 0), ("a,e", 1), ("a,new", 9)] {
        let named = run(&daemon, &format!("last-run --json --no-run-exit-code 9 {names}"));
        assert_eq!((named.code(), named.out.lines().count()), (status, names.split(',').count()), "{names}");
    }
}

/// The line of the README and of the manual prints nothing until the nightly job stops running.
#[test]
fn cron_mails_only_when_a_job_has_stopped() {
    const LINE: &str = "last-run --check";
    assert!(include_str!("../../../README.md").contains(&format!("0 9 * * *  root  distrilock {LINE}\n")));
    let manual = include_str!("../../../docs/reference/scheduled-jobs.md");
    assert!(manual.contains(&format!("0 9 * * *  root  distrilock {LINE}\n")));
    let daemon = Daemon::start();
    output(&daemon, "run --once-per day nightly true");
    assert_eq!(output(&daemon, LINE), "");
    stamp(&daemon, "nightly", json!({"age_ms": 30 * HOUR_MS, "period_ms": DAY_MS, "status": 0}));
    let mail = run(&daemon, LINE).out;
    assert!(mail.starts_with("nightly: late: the last run began 1 d 6 h ago"), "{mail}");
}

/// Each job is judged by what its own command line says about being late.
#[test]
fn a_job_says_when_it_is_late() {
    let daemon = Daemon::start();
    for options in [
        "--once-per 1ms --late-after never rests",
        "--once-per 1ms --late-after 1h rests-long",
        "--once-for v42 migrate",
        "--once-per day --late-after 1ms hasty",
        "--once-for monday --late-after 1ms keyed",
        "--once-per 1ms plain",
    ] {
        output(&daemon, &format!("run {options} true"));
    }
    eventually("three are late", || run(&daemon, "last-run --check").out.lines().count() >= 3);
    let metrics = metrics_beside(&daemon);
    let jobs = described("last-run", &output(&daemon, "last-run --json"));
    assert_eq!(jobs.len(), 6);
    for job in jobs {
        let name = job["lock"].as_str().unwrap();
        let state = if ["hasty", "keyed", "plain"].contains(&name) { "late" } else { "ok" };
        assert_eq!((job["state"].as_str(), state_of(&metrics, name)), (Some(state), Some(state)), "{name}");
    }
    for line in ["last-run", "last-run migrate"] {
        assert!(output(&daemon, line).contains(" for v42"), "{line}");
    }
}

/// What the check cannot see is never taken for good news, and does not hide a late job.
#[test]
fn what_cannot_be_checked_is_reported() {
    let unknown = |checked: Ended, text: &str| {
        assert!(checked.code() == 3 && checked.out.contains(text), "{}: {}", checked.code(), checked.out);
    };
    let vacant = VacantPort::reserve();
    unknown(ended(command(&vacant.address(), &["last-run", "--check"])), "cannot check the scheduled jobs: ");
    let daemon = Daemon::start();
    assert_eq!(output(&daemon, "last-run"), "");
    unknown(run(&daemon, "last-run --check"), "none has run");
    output(&daemon, "run --once-per day nightly true");
    unknown(run(&daemon, "last-run --check nightly,weekly"), "weekly: unknown: no run is known");

    let directory = daemon.directory();
    fs::hard_link(directory.join(".distrilock/stamps/nightly.run"), directory.join("snapshot")).unwrap();
    unknown(run(&daemon, "last-run --check"), "cannot read 1 of the files");
    assert_eq!(run(&daemon, "last-run").code(), 71);
    stamp(&daemon, "sync", json!({"age_ms": 2 * DAY_MS, "period_ms": DAY_MS}));
    let checked = run(&daemon, "last-run --check");
    assert!(checked.code() == 2 && checked.out.starts_with("sync: late: "), "{}", checked.out);
}

/// A job's start or only its end cannot be recorded. That is a problem until the same job has a
/// record again.
#[test]
fn a_record_that_cannot_be_written_is_a_problem() {
    let daemon = Daemon::start();
    output(&daemon, "run --once-per 1ms --late-after never other true");
    for (job, record, status) in [("a", "stamps/a.run", 71), ("b", "ends/b.end", 0)] {
        let file = daemon.directory().join(".distrilock").join(record);
        fs::write(&file, "my notes").unwrap();
        let line = format!("run --once-per 1ms --late-after never {job} true");
        assert_eq!(run(&daemon, &line).code(), status, "{record}");
        output(&daemon, "run --once-per 1ms --late-after never other true");
        let checked = run(&daemon, "last-run --check other");
        assert!(checked.code() == 2 && checked.out.contains(record), "{record}: {}", checked.out);
        assert!(output(&daemon, "status").contains("could not be recorded"));

        fs::remove_file(&file).unwrap();
        output(&daemon, &line);
        assert_eq!(output(&daemon, "last-run --check"), "");
    }
}

/// NRPE takes a check without output for UNKNOWN. The manual's command always prints a line, and
/// keeps the statuses.
#[test]
fn the_command_for_nrpe_always_prints_a_line() {
    let manual = include_str!("../../../docs/operating/monitoring.md");
    let line = manual.lines().find_map(|line| line.strip_prefix("command[check_jobs]=/usr/bin/distrilock ")).unwrap();
    let daemon = Daemon::start();
    let check = |status: i32, beginning: &str| {
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!(r#""$0" {line}"#), DISTRILOCK]);
        shell.env_clear().env("XDG_CONFIG_HOME", "/nonexistent").env("DISTRILOCK_SERVER", daemon.tcp());
        let checked = ended(shell);
        assert!(checked.out.starts_with(beginning), "{}", checked.out);
        assert_eq!((checked.code(), checked.out.lines().count()), (status, 1), "{}", checked.out);
    };
    check(3, "cannot check");
    output(&daemon, "run --once-per 1d nightly true");
    check(0, "OK");
    run(&daemon, "run --once-per 1d sync false");
    check(2, "sync: failed");
}

/// An option is typed without its dashes. That gets a warning, unless a job has this name.
#[test]
fn an_option_as_a_name_gets_a_warning() {
    let daemon = Daemon::start();
    for (line, option, status) in [
        ("last-run check", "--check", 0),
        ("last-run help", "--help", 0),
        ("last-run --json check", "--check", 0),
        ("last-run --check json", "--json", 3),
        ("last-run --forget forget", "--forget", 0),
    ] {
        let slip = run(&daemon, line);
        assert!(slip.code() == status && slip.err.contains(&format!("write {option}\n")), "{line}: {}", slip.err);
    }
    assert_eq!(output(&daemon, "last-run checks"), "checks: no run is recorded\n");
    output(&daemon, "run --once-per 1d check true");
    assert!(output(&daemon, "last-run check").starts_with("check: the last run began"));
}
