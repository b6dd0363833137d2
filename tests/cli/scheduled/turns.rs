//! Which runs count, and when the next one is due.

use std::fs;

use distrilock_testing::{
    DISTRILOCK, Daemon, Keyboard, Running, Scripted, V1, command, ended, eventually, unix_ms, write_program,
};
use serde_json::json;

use super::support::{listed, output, run, run_through, stamp};

const HOUR_MS: u64 = 3_600_000;

/// The first host cannot start the script. The failure is shown, the previous run stays the last
/// one, and the next host runs the job.
#[test]
fn a_command_that_never_started_has_not_run() {
    let daemon = Daemon::start();
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name);
    fs::write(path("plain"), "#!/bin/sh\n").unwrap();
    write_program(&path("crlf"), "#!/bin/sh\r\ntrue\r\n");
    // Only execve(2) finds out that this one cannot start.
    write_program(&path("nested"), &format!("#!{}\n", path("crlf").display()));
    for program in ["missing", "plain", "crlf", "nested"] {
        for previous_hours in [None, Some(30)] {
            let job = format!("{program}-{}", previous_hours.unwrap_or(0));
            if let Some(hours) = previous_hours {
                stamp(&daemon, &job, json!({"age_ms": hours * HOUR_MS + 60_000, "period_ms": 24 * HOUR_MS}));
            }
            let sick = run(&daemon, &format!("run --once-per 1d {job} {}", path(program).display()));
            assert_eq!((sick.code(), sick.err.lines().count()), (69, 1), "{job}: {}", sick.err);
            let lock = listed(&daemon, &job);
            assert_eq!(lock["attempt"]["status"], 69, "{lock}");
            assert_eq!(lock["run"]["age_ms"].as_u64().map(|ms| ms / HOUR_MS), previous_hours, "{lock}");
            for expected in ["ran\n", ""] {
                assert_eq!(output(&daemon, &format!("run --once-per 1d {job} echo ran")), expected, "{job}");
            }
        }
    }

    // Another job that shares a name keeps its run.
    output(&daemon, "run --once-per 1d shop,tape true");
    assert_eq!(run(&daemon, &format!("run --once-per 1d crm,tape {}", path("nested").display())).code(), 69);
    assert_eq!(output(&daemon, "run --once-per 1d shop,tape echo ran"), "");
    assert_eq!(output(&daemon, "run --once-per 1d crm,tape echo ran"), "ran\n");
    assert_eq!(output(&daemon, "run --once-per 1d shop,tape echo ran"), "");

    // A command that exits with the same status itself has run.
    write_program(&path("own"), "#!/bin/sh\nexit 69\n");
    assert_eq!(run(&daemon, &format!("run --once-per 1d own {}", path("own").display())).code(), 69);
    assert_eq!(output(&daemon, "run --once-per 1d own echo ran"), "");
}

/// The host dies before it can take a start back, so it must not record one that it can foresee to
/// fail.
#[test]
fn a_command_that_cannot_start_is_never_counted() {
    let daemon = Daemon::start();
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).display().to_string();
    fs::write(path("plain"), "#!/bin/sh\n").unwrap();
    write_program(&folder.path().join("crlf"), "#!/bin/sh\r\ntrue\r\n");
    for program in ["not-installed".to_owned(), path("plain"), path("crlf")] {
        let sick = run_through(&daemon, &format!("run --once-per 1d job {program}"), |request| {
            if request.contains(r#""step":"undo""#) { None } else { Some(request) }
        });
        assert_eq!(listed(&daemon, "job")["run"], json!(null), "{program}: {}", sick.err);
    }
}

/// The script's interpreter is missing, but its name is too long for the kernel, so sh runs it.
#[test]
fn a_command_that_starts_against_the_forecast_counts() {
    let daemon = Daemon::start();
    let folder = tempfile::tempdir().unwrap();
    let script = folder.path().join("script");
    write_program(&script, &format!("#!/{}\necho ran\n", "x".repeat(300)));
    for expected in ["ran\n", ""] {
        assert_eq!(output(&daemon, &format!("run --once-per 1d job {}", script.display())), expected);
    }
}

/// Even with `-n`, a run that is due outlasts somebody who has the lock for a moment.
#[test]
fn a_run_that_must_not_block_waits_a_moment() {
    let daemon = Daemon::start();
    let mut holder = V1::connect(&daemon.tcp());
    holder.acquire("job");
    let words = ["run", "-n", "--once-per", "1d", "--connect-timeout", "30", "job", "echo", "ran"];
    let mut running = Running::start(command(&daemon.tcp(), &words));
    eventually("it waits", || holder.request(json!({"op": "peek", "lock": "job"}))["waiters"] == 1);
    holder.release("job");
    assert_eq!(running.end().out, "ran\n");
}

/// A run waits for as long as its period, but one that joins or is forced waits without limit.
#[test]
fn only_a_plain_run_has_a_limit_for_its_wait() {
    for (options, has_limit) in [(&[][..], true), (&["--join"], false), (&["--force"], false)] {
        let daemon = Scripted::start(|_| json!({"ok": false, "error": "timeout", "message": "it is held"}));
        ended(command(daemon.server(), &[&["run", "--once-per", "1d"], options, &["job", "true"]].concat()));
        let acquire = daemon.heard("acquire").pop().unwrap();
        assert_eq!(acquire["wait_ms"].is_u64(), has_limit, "{options:?}: {acquire}");
    }
}

/// A healthy host waits in the queue behind one that lacks the script, and then runs the job.
#[test]
fn the_waiter_behind_a_sick_host_takes_its_turn() {
    let daemon = Daemon::start();
    let mut stranger = V1::connect(&daemon.tcp());
    stranger.acquire("nightly");
    let mut hosts = Vec::new();
    for program in ["/not/installed", "echo"] {
        hosts.push(Running::start(command(&daemon.tcp(), &["run", "--once-per", "1d", "nightly", program, "ran"])));
        eventually("it waits", || stranger.request(json!({"op": "peek", "lock": "nightly"}))["waiters"] == hosts.len());
    }
    eventually("it has looked at the record", || {
        listed(&daemon, "nightly")["waiters"][1]["since_ms"].as_u64() > Some(1000)
    });
    stranger.release("nightly");
    assert_eq!(hosts[0].end().code(), 69);
    assert_eq!(hosts[1].end().out, "ran\n");
}

/// At noon, a run of last evening leaves the job due, and one of this morning does not.
#[test]
fn a_calendar_day_has_one_run() {
    let daemon = Daemon::start();
    let hours_until_noon = 12 - (unix_ms() / HOUR_MS % 24).cast_signed();
    for option in ["--once-per", "--once-per-success"] {
        let line = format!("run {option} day@{hours_until_noon:+03}:00 nightly echo ran");
        stamp(&daemon, "nightly", json!({"age_ms": 11 * HOUR_MS}));
        assert_eq!(output(&daemon, &line), "");
        stamp(&daemon, "nightly", json!({"age_ms": 14 * HOUR_MS}));
        assert_eq!(output(&daemon, &line), "ran\n");
        assert_eq!(output(&daemon, &line), "");
        let said = output(&daemon, "last-run nightly");
        assert!(said.contains(" s ago on ") && said.contains(" and succeeded "), "{said}");
        assert!(said.contains("next in 11 h") || said.contains("next in 10 h 5"), "{said}");
    }
    for (number, spelling) in ["hour", "Daily", "@weekly", "month@UTC"].iter().enumerate() {
        assert_eq!(output(&daemon, &format!("run --once-per {spelling} job{number} echo ran")), "ran\n");
    }
    for (mistake, remedy) in [("nightly", "hour, day, week or month"), ("day@Paris", "Europe/Paris"), ("day@", "UTC")] {
        let refused = run(&daemon, &format!("run --once-per {mistake} job true"));
        assert!(refused.code() == 64 && refused.err.contains(remedy), "{}", refused.err);
    }
}

/// Somebody repeats a failed job by hand, and learns why nothing happens.
#[test]
fn a_skipped_run_says_why_at_a_terminal() {
    let daemon = Daemon::start();
    assert_eq!(run(&daemon, "run --once-per 1d nightly false").code(), 1);
    let mut keyboard = Keyboard::with_shell(&daemon.tcp());
    keyboard.press(&format!("{DISTRILOCK} run --once-per 1d nightly false; echo status $?\n"));
    keyboard.shows("doing nothing: the last run under nightly began", 1);
    keyboard.shows("status 0", 1);
}

/// Build 6 comes after build 7. The history shows that it was refused, and counts one run.
#[test]
fn an_outdated_build_is_not_a_run() {
    let daemon = Daemon::start();
    output(&daemon, "run --sequence 7 deploy sleep 1.1");
    assert_eq!(run(&daemon, "run --sequence 6 deploy echo build-6").code(), 79);
    eventually("it is recorded", || run(&daemon, "history deploy").out.contains("build-6"));
    let rows = run(&daemon, "history deploy").out;
    assert!(rows.lines().any(|row| row.contains("build-6") && row.ends_with("not granted: replaced")), "{rows}");
    let summary = run(&daemon, "history --summary --json deploy").out;
    assert!(summary.contains("\"runs\":1,") && summary.contains("\"replaced\":1"), "{summary}");
}

/// The summary has short failures but no short successes, and tells its reader so.
#[test]
fn the_summary_says_what_it_leaves_out() {
    let daemon = Daemon::start();
    assert_eq!(run(&daemon, "run flaky false").code(), 1);
    eventually("it is recorded", || run(&daemon, "history --summary").out.contains("FAILED"));
    let mut keyboard = Keyboard::with_shell(&daemon.tcp());
    keyboard.press(&format!("{DISTRILOCK} history --summary\n"));
    keyboard.shows("RUNS leaves out successes", 1);
}

/// The connection ends while a due run gives up its rights. The job stays due.
#[test]
fn a_run_that_is_cut_off_while_it_prepares_has_not_run() {
    let daemon = Daemon::start();
    let cut_off = run_through(&daemon, "run --once-per 1d nightly echo ran", |request| {
        if request.contains(r#""op":"restrict""#) { None } else { Some(request) }
    });
    assert!(cut_off.code() != 0 && cut_off.out.is_empty(), "{}", cut_off.err);
    assert_eq!(listed(&daemon, "nightly")["run"], json!(null));
}
