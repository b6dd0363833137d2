//! Names with dates and branches fill the room for records.

use std::fs::{self, File};
use std::time::{Duration, SystemTime};

use distrilock_testing::{Daemon, Keyboard, Running, V1, command, eventually, files};
use serde_json::json;

use super::support::{copy_of, multiply, output, run, run_through, stamp};

/// The operator is warned before the limit. At the limit, no run starts that could not be recorded,
/// and the command that the refusal names makes room.
#[test]
fn full_records_are_reported_and_can_be_removed() {
    let daemon = Daemon::start();
    stamp(&daemon, "report-0", json!({"age_ms": 0, "period_ms": 1}));
    assert!(!run(&daemon, "status").out.contains("--records"));
    multiply(&daemon, "stamps/report-0.run", 12_288);
    eventually("status warns", || run(&daemon, "status").out.contains("12288 names have a run"));

    multiply(&daemon, "stamps/report-0.run", 16_384);
    let mut refusal = String::new();
    for options in ["--once-per 1h", "--once-per 1h --join", "--once-per-success 1h"] {
        let refused = run(&daemon, &format!("run {options} migrate echo ran"));
        assert_eq!((refused.code(), refused.out.as_str()), (71, ""), "{options}");
        refusal = refused.err;
    }
    output(&daemon, "run --sequence 1 branch-0 true");
    multiply(&daemon, "sequences/branch-0.seq", 16_384);
    let refused = run(&daemon, "run --sequence 1 deploy true");
    assert!(refused.code() == 71 && refused.err.contains("--records"), "{}", refused.err);
    eventually("the log has it too", || daemon.log().iter().any(|line| line.contains("as many sequence numbers")));

    let advice = &refusal[refusal.find("gc DIR").unwrap()..refusal.rfind(" 30d").unwrap()];
    let line = advice.replace("PATTERN", "*-1????").replace("DIR", daemon.directory().to_str().unwrap());
    let mut collector = Running::start(command(&daemon.tcp(), &Vec::from_iter(line.split(' ').chain(["0"]))));
    // Each deletion can wait for a busy disk, so each has a deadline of its own.
    for record in ["sequences/branch-0.seq", "stamps/report-0.run"] {
        for number in 10_000..16_384 {
            let file = copy_of(&daemon, record, number);
            eventually(&format!("{} is deleted", file.display()), || !file.exists());
        }
    }
    let collected = collector.end();
    assert_eq!((collected.code(), collected.err.as_str()), (0, ""));
    assert_eq!(collected.out, "records: 12768 deleted, 0 in use or young\n");
    collector.tree.goes();
    for expected in ["ran\n", ""] {
        assert_eq!(output(&daemon, "run --once-per 1h --join migrate echo ran"), expected);
    }
    eventually("the warning ends", || !run(&daemon, "status").out.contains("--records"));
}

/// Hourly jobs with dated names ran 40 days ago. Their runs stay while there is room. Then new
/// names replace them, each with both of its files, and their sequence numbers stay.
#[test]
fn finished_runs_make_room_in_a_crowded_directory() {
    const AGE_MS: u64 = 40 * 86_400_000;
    let daemon = Daemon::start();
    output(&daemon, "run --sequence 5 report-0 true");
    stamp(&daemon, "report-0", json!({"age_ms": AGE_MS, "period_ms": 3_600_000, "status": 0}));
    let records = daemon.directory().join(".distrilock");
    for record in ["stamps/report-0.run", "ends/report-0.end", "sequences/report-0.seq"] {
        multiply(&daemon, record, 1000);
        for entry in fs::read_dir(records.join(record).parent().unwrap()).unwrap() {
            let file = File::open(entry.unwrap().path()).unwrap();
            file.set_modified(SystemTime::now() - Duration::from_millis(AGE_MS)).unwrap();
        }
    }
    // Links take up room too, and are much cheaper to make than files.
    let filler = daemon.directory().join("filler");
    fs::write(&filler, "").unwrap();
    for number in 1000..10_999 {
        fs::hard_link(&filler, records.join(format!("stamps/other-{number}.run"))).unwrap();
    }
    let reports = |folder: &str| -> Vec<String> {
        let files = files(&records.join(folder));
        files.iter().filter_map(|file| Some(file.strip_prefix("report-")?.split_once('.')?.0.to_owned())).collect()
    };
    for (job, runs) in [("first", 1000), ("second", 992)] {
        assert_eq!(output(&daemon, &format!("run --once-per 1h {job} echo ran")), "ran\n");
        assert_eq!((reports("stamps").len(), reports("sequences").len()), (runs, 1000), "{job}");
        assert_eq!(reports("stamps"), reports("ends"), "half of a record is left");
        // Otherwise the daemon would count again only after hundreds of names.
        fs::remove_file(records.join("stamps.count")).unwrap();
    }
    assert_eq!(output(&daemon, "run --once-per 1h first echo ran"), "");
}

/// All files of a finished name go together. Those that are young, needed, held, foreign or not
/// chosen stay.
#[test]
fn only_obsolete_records_are_removed() {
    let daemon = Daemon::start();
    for (name, period) in [("old.done", "1ms"), ("old.held", "1ms"), ("old.weekly", "1w"), ("other", "1ms")] {
        output(&daemon, &format!("run --once-per {period} --sequence 5 {name} true"));
    }
    let records = daemon.directory().join(".distrilock");
    fs::write(records.join("stamps/old.notes.run"), "my notes").unwrap();
    let mut holder = V1::connect(&daemon.tcp());
    holder.acquire("old.held");

    let gc = format!("gc {} --records old.*", daemon.directory().display());
    assert_eq!(run(&daemon, &gc).code(), 64, "the default of an hour is too short for records");
    assert_eq!(output(&daemon, &format!("{gc} --idle 1h")), "records: 0 deleted, 4 in use or young\n");
    assert_eq!(output(&daemon, &format!("{gc} --idle 0 -n")), "old.done\nold.held\nrecords: 2 idle, 2 young\n");
    assert_eq!(output(&daemon, &format!("{gc} --idle 0")), "records: 1 deleted, 3 in use or young\n");
    assert_eq!(files(&records.join("stamps")), ["old.held.run", "old.notes.run", "old.weekly.run", "other.run"]);
    assert_eq!(files(&records.join("ends")), ["old.held.end", "old.weekly.end", "other.end"]);
    assert_eq!(files(&records.join("sequences")), ["old.held.seq", "old.weekly.seq", "other.seq"]);
    assert_eq!(holder.request(json!({"op": "verify", "lock": "old.held"}))["ok"], true);
    assert_eq!(output(&daemon, "run --sequence 1 old.done echo ran"), "ran\n");
}

/// Many idle jobs do not push a holder off the first screen. Programs still get the names in order.
#[test]
fn holders_come_before_many_idle_jobs() {
    let daemon = Daemon::start();
    output(&daemon, "run --once-per 1h report-0 true");
    multiply(&daemon, "stamps/report-0.run", 101);
    let mut holder = V1::connect(&daemon.tcp());
    holder.acquire("vacuum");
    for (line, row) in [("ls", 102), ("ls --sort name", 102), ("ls --json", 101)] {
        assert_eq!(output(&daemon, line).lines().position(|row| row.contains("vacuum")), Some(row), "{line}");
    }
    for (line, is_first) in [("ls", true), ("ls --sort name", false), ("ls --json", false)] {
        let mut keyboard = Keyboard::with_shell(&daemon.tcp());
        keyboard.press(&format!("$D {line}\n"));
        keyboard.shows("vacuum", 1);
        keyboard.shows("report-0", 1);
        let screen = keyboard.screen();
        assert_eq!(screen.find("vacuum") < screen.find("report-"), is_first, "{line}: {screen}");
    }
}

/// A record cannot be read. That shows in a list only if its patterns match the name, or if the
/// daemon cannot be asked for them. The rows are the same, on every page.
#[test]
fn a_pattern_reads_only_the_records_that_it_matches() {
    let daemon = Daemon::start();
    for name in ["report-0", "name:a:b", "other", "unreadable"] {
        output(&daemon, &format!("run --once-per 1h {name} true"));
    }
    multiply(&daemon, "stamps/report-0.run", 600);
    let directory = daemon.directory();
    fs::hard_link(directory.join(".distrilock/stamps/unreadable.run"), directory.join("snapshot")).unwrap();
    let line = "ls --json report-* a:?";
    assert_eq!(output(&daemon, line).lines().count(), 601);
    output(&daemon, "run --once-per 1h report-new true");
    assert_eq!(output(&daemon, line).lines().count(), 602, "a new list has a new reading");
    assert!(run(&daemon, "ls unread*").err.contains("cannot read 1 of"));

    let at_earlier_daemon = run_through(&daemon, line, |request| Some(request.replace("runs_of", "unknown")));
    let with_many_patterns = run(&daemon, &format!("{line}{}", " x*".repeat(16)));
    for listed in [at_earlier_daemon, with_many_patterns] {
        assert_eq!(listed.out.lines().count(), 602);
        assert!(listed.err.contains("cannot read 1 of"), "{}", listed.err);
    }
    for patterns in [json!(vec!["x"; 17]), json!(["x".repeat(256)])] {
        let mut session = V1::connect(&daemon.tcp());
        assert_eq!(session.request(json!({"op": "list", "all": true, "runs_of": patterns}))["error"], "bad_request");
        assert_eq!(session.request(json!({"op": "ping"}))["ok"], true);
    }
}
