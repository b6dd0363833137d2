//! Names with dates and branches fill the room for records.

use std::fs;

use distrilock_testing::{Daemon, V1, eventually, files};
use serde_json::json;

use super::support::{multiply, output, run, stamp};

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
    assert_eq!(output(&daemon, &format!("{line} 0")), "records: 12768 deleted, 0 in use or young\n");
    for expected in ["ran\n", ""] {
        assert_eq!(output(&daemon, "run --once-per 1h --join migrate echo ran"), expected);
    }
    eventually("the warning ends", || !run(&daemon, "status").out.contains("--records"));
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
    for (line, row) in [("ls", 1), ("ls --sort name", 102), ("ls --json", 101)] {
        assert_eq!(output(&daemon, line).lines().position(|row| row.contains("vacuum")), Some(row), "{line}");
    }
}
