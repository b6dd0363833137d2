//! `run --force` repeats a scheduled job, and overrides nothing else.

use distrilock_testing::{DISTRILOCK, Daemon, Running, V1, command, eventually, unix_ms, write_program};
use serde_json::json;

use super::support::{listed, output, run, with_settings};

#[test]
fn a_forced_run_is_recorded_and_forgets_no_key() {
    let daemon = Daemon::start();
    // It is about noon there, so the month does not end meanwhile.
    let monthly = format!("--once-per month@{:+03}:00", 12 - (unix_ms() / 3_600_000 % 24).cast_signed());
    for (name, options) in [("a", "--once-per 1d"), ("b", monthly.as_str()), ("c", "--once-for v2")] {
        output(&daemon, &format!("run --once-for v1 {name} true"));
        assert_eq!(run(&daemon, &format!("run {options} {name} false")).code(), 1);
        assert_eq!(run(&daemon, &format!("last-run --check {name}")).code(), 2);
        assert_eq!(output(&daemon, &format!("run {options} --force {name} echo ran")), "ran\n");
        assert_eq!(output(&daemon, &format!("last-run --check {name}")), "");
        assert_eq!(output(&daemon, &format!("run {options} {name} echo ran")), "");
        assert_eq!(output(&daemon, &format!("run --once-for v1 {name} echo ran")), "");
    }
}

#[test]
fn a_forced_run_waits_for_the_one_that_is_under_way() {
    let daemon = Daemon::start();
    let step = |step| json!({"op": "once", "lock": "job", "step": step, "run": {"key": "v1"}});
    let mut holder = V1::connect(&daemon.tcp());
    holder.acquire("job");
    assert_eq!(holder.request(step("begin"))["ok"], true);
    let refused = run(&daemon, "run --once-for v1 --force -w 0.2 job echo ran");
    assert!(refused.code() == 1 && refused.out.is_empty() && refused.err.contains("was not run"), "{}", refused.err);

    let mut forced =
        Running::start(command(&daemon.tcp(), &["run", "--once-for", "v1", "--force", "job", "echo", "ran"]));
    eventually("a plain run would have left", || listed(&daemon, "job")["waiters"][0]["since_ms"].as_u64() > Some(500));
    let mut end = step("end");
    end["status"] = json!(0);
    assert_eq!(holder.request(end)["ok"], true);
    holder.release("job");
    assert_eq!(forced.end().out, "ran\n");
}

#[test]
fn force_overrides_neither_a_pause_nor_a_list_of_hosts() {
    let daemon = with_settings(&["pause a --reason freeze", "pool set b --hosts another-host"]);
    for (name, status) in [("a", 1), ("b", 0)] {
        let forced = run(&daemon, &format!("run --once-per 1d --force {name} echo ran"));
        assert_eq!((forced.code(), forced.out.as_str()), (status, ""));
        assert!(forced.err.contains("was not run"), "{}", forced.err);
    }
}

#[test]
fn a_forced_run_that_cannot_start_leaves_its_key_served() {
    let daemon = Daemon::start();
    let folder = tempfile::tempdir().unwrap();
    // Only execve(2) finds out that the second one cannot start.
    let crlf = folder.path().join("crlf");
    let nested = folder.path().join("nested");
    write_program(&crlf, "#!/bin/sh\r\ntrue\r\n");
    write_program(&nested, &format!("#!{}\n", crlf.display()));
    output(&daemon, "run --once-for v1 job true");
    assert_eq!(run(&daemon, &format!("run --once-for v1 --force job {}", nested.display())).code(), 69);
    assert_eq!(output(&daemon, "run --once-for v1 job echo ran"), "");
}

/// Records a daily run that began 24 hours ago, and returns its date. Without a status, it is cut
/// off.
fn run_yesterday(daemon: &Daemon, name: &str, offset_h: i64, status: Option<u8>) -> String {
    const DAY_MS: u64 = 86_400_000;
    let run = json!({"per": "day", "at_ms": unix_ms() - DAY_MS, "offset_s": offset_h * 3600});
    let mut step = json!({"op": "once", "lock": name, "step": "begin", "run": run, "age_ms": DAY_MS});
    let mut session = V1::connect(&daemon.tcp());
    session.acquire(name);
    let begun = session.request(step.clone());
    if let Some(status) = status {
        step["step"] = json!("end");
        step["status"] = json!(status);
        step["took_ms"] = json!(1000);
        assert_eq!(session.request(step)["ok"], true);
    }
    session.release(name);
    begun["key"].as_str().expect("a daily run has a key").to_owned()
}

/// A job has failed in the evening, and is forced on the next morning.
#[test]
fn a_forced_run_says_that_it_takes_the_place_of_the_next_one() {
    let daemon = Daemon::start();
    // It is about noon there, so the day does not end meanwhile.
    let offset_h = 12 - (unix_ms() / 3_600_000 % 24).cast_signed();
    let day = format!("day@{offset_h:+03}:00");
    for (name, status, options, advice) in [
        ("a", Some(1), format!("--once-per {day}"), "--once-for DATE --late-after 27h"),
        ("b", None, format!("--once-per {day} --late-after 76h"), "--once-for DATE --late-after 76h"),
        (
            "c",
            Some(1),
            format!("--once-per-success {day} --late-after never"),
            "--once-for-success DATE --late-after never",
        ),
    ] {
        let date = run_yesterday(&daemon, name, offset_h, status);
        let forced = run(&daemon, &format!("run {options} --force {name} echo ran"));
        assert_eq!((forced.code(), forced.out.as_str()), (0, "ran\n"));
        assert!(forced.err.trim_end().ends_with(&advice.replace("DATE", &date)), "{}", forced.err);
    }

    // The advice ends the alert, and keeps today's run.
    let date = run_yesterday(&daemon, "advised", offset_h, Some(1));
    output(&daemon, &format!("run --once-for {date} --late-after 27h --force advised true"));
    assert_eq!(run(&daemon, "last-run --check advised").code(), 0);
    assert_eq!(output(&daemon, &format!("run --once-per {day} advised echo ran")), "ran\n");

    // Nothing is said after a success, after a failure of today, or without --force.
    run_yesterday(&daemon, "well", offset_h, Some(0));
    output(&daemon, &format!("run --once-per {day} --force well true"));
    run_yesterday(&daemon, "retried", offset_h, Some(1));
    let failed = run(&daemon, &format!("run --once-per-success {day} retried false"));
    assert_eq!((failed.code(), failed.err.as_str()), (1, ""));
    output(&daemon, &format!("run --once-per-success {day} --force retried true"));
}

/// The forced command is a script that has the schedule itself, and so does nothing.
#[test]
fn a_forced_run_whose_inner_run_is_skipped_leaves_the_alert() {
    let daemon = Daemon::start();
    for (name, outer, inner) in [
        ("a", "--once-per 1d", "--once-per 1d"),
        ("b", "--once-for v1", "--once-for v1"),
        ("c", "--once-per-success 1d", "--once-per-success 1d"),
        ("d", "--once-for 2027-01-01 --late-after 27h", "--once-per 1d"),
    ] {
        assert_eq!(run(&daemon, &format!("run {inner} {name} false")).code(), 1);
        let forced = run(&daemon, &format!("run {outer} --force {name} -- {DISTRILOCK} run {inner} {name} echo ran"));
        assert!(forced.out.is_empty() && forced.err.contains("counts as failed"), "{name}: {}", forced.err);
        assert_eq!(run(&daemon, &format!("last-run --check {name}")).code(), 2, "{name}");
    }
    // A period that only a success serves is still due, and one that was served stays so.
    assert_eq!(output(&daemon, "run --once-per-success 1d c echo ran"), "ran\n");
    assert_eq!(output(&daemon, "run --once-per 1d a echo ran"), "");
    // The skip of another job is part of the work.
    output(&daemon, &format!("run --once-per 1d --force a -- {DISTRILOCK} run --once-per-success 1d c false"));
    assert_eq!(run(&daemon, "last-run --check a").code(), 0);
}

#[test]
fn force_needs_a_schedule() {
    let daemon = Daemon::start();
    for line in ["run --force job true", "elect --force job true"] {
        assert_eq!(run(&daemon, line).code(), 64, "{line}");
    }
    assert_eq!(output(&daemon, "run job echo --force"), "--force\n");
}
