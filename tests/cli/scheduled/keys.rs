//! A run serves a key, which is a part of the calendar or one that the user states.

use std::fs;

use distrilock_testing::story::Story;
use distrilock_testing::{Daemon, Ended, Running, V1, command, ended, eventually, files, unix_ms, write_program};
use serde_json::json;

use super::support::{WITHOUT_ONCE, listed, output, run, run_through, stamp};

const SHOW_KEY: &str = "printenv DISTRILOCK_PERIOD";

/// 1 January 2027, 00:00 UTC.
const NEW_YEAR_S: i64 = 1_798_761_600;

/// A daemon and its clients, which live in a story.
struct World {
    daemon: Daemon,
    story: Story,
}

impl World {
    fn new() -> Self {
        let story = Story::begin(NEW_YEAR_S);
        Self { daemon: story.daemon().start(), story }
    }

    /// Runs a command line in a zone, this many hours after the start of 2027 in UTC.
    fn run(&mut self, hours: i64, zone: &str, line: &str) -> Ended {
        self.story.advance(NEW_YEAR_S + hours * 3600 + 600);
        let mut host = command(&self.daemon.tcp(), &Vec::from_iter(line.split(' ')));
        self.story.set_clock(host.env("TZ", zone), 0);
        ended(host)
    }

    /// Returns the key that the job serves there and then, or nothing if it is skipped.
    #[track_caller]
    fn serves(&mut self, hours: i64, zone: &str, period: &str) -> String {
        let run = self.run(hours, zone, &format!("run --once-per {period} job {SHOW_KEY}"));
        assert_eq!((run.code(), run.err.as_str()), (0, ""));
        run.out.trim_end().to_owned()
    }
}

/// Hosts are 26 hours apart. A date that comes after a later one runs if nobody has served it.
#[test]
fn each_date_has_one_run_in_whichever_order_it_comes() {
    let mut world = World::new();
    let (east, west) = ("EAST-14", "WEST12");
    let starts = [
        (10, east, "2027-01-02"),
        (12, west, "2027-01-01"),
        (13, "UTC", ""),
        (14, east, ""),
        (34, east, "2027-01-03"),
        (35, west, ""),
        (36, west, ""),
        (60, west, ""),
        (84, west, "2027-01-04"),
    ];
    for (hours, zone, key) in starts {
        assert_eq!(world.serves(hours, zone, "day"), key, "after {hours} h in {zone}");
    }
}

#[test]
fn a_job_finds_its_period_in_a_variable() {
    for (period, key) in [("hour", "2027-01-01T02Z"), ("week", "2026-W53"), ("month", "2027-01")] {
        let mut world = World::new();
        assert_eq!(world.serves(3, "IST-5:30", period), key);
        assert_eq!(listed(&world.daemon, "job")["schedule"], json!({"key": key}));
    }
    let daemon = Daemon::start();
    let mut length = command(&daemon.tcp(), &["run", "--once-per", "1d", "job", "printenv", "DISTRILOCK_PERIOD"]);
    length.env("DISTRILOCK_PERIOD", "of an outer run");
    assert_eq!(ended(length).code(), 1, "a length has no key");
}

/// Tokyo has run the job, which failed. London skips it, and leaves the stamp that an earlier
/// release in London needs to skip it too. The failure is still shown, with its true start.
#[test]
fn a_skip_in_another_zone_leaves_the_stamp_that_earlier_releases_expect() {
    let mut world = World::new();
    assert_eq!(world.run(18, "JST-9", "run --once-per day job false").code(), 1);
    assert_eq!(world.serves(27, "UTC", "day"), "");
    let lock = listed(&world.daemon, "job");
    let hours = |member: &str| lock[member]["age_ms"].as_u64().map(|age_ms| (age_ms + 1_800_000) / 3_600_000);
    assert_eq!((hours("run"), hours("attempt")), (Some(3), Some(9)), "{lock}");
    assert_eq!((&lock["attempt"]["status"], &lock["schedule"]["key"]), (&json!(1), &json!("2027-01-02")), "{lock}");
    assert_eq!(world.serves(42, "JST-9", "day"), "2027-01-03");
}

/// An earlier release has served the day an hour further east, and has left only its stamp.
#[test]
fn a_stamp_without_a_key_serves_its_date() {
    let daemon = Daemon::start();
    let hours_until_noon = 12 - (unix_ms() / 3_600_000 % 24).cast_signed();
    let line = |hours: i64| format!("run --once-per day@{hours:+03}:00 job echo ran");
    let earlier = run_through(&daemon, &line(hours_until_noon), WITHOUT_ONCE);
    assert_eq!((earlier.code(), earlier.out.as_str(), earlier.err.as_str()), (0, "ran\n", ""));
    assert!(!daemon.directory().join(".distrilock/keys").exists());
    assert_eq!(output(&daemon, &line(hours_until_noon - 1)), "");
    assert_eq!(run_through(&daemon, &line(hours_until_noon - 1), WITHOUT_ONCE).out, "");
}

/// The zones are those that date(1) understands. With an unknown one, the job runs and says so.
#[test]
fn a_zone_is_used_or_reported() {
    let mut world = World::new();
    assert_eq!(world.serves(23, "CET-1CEST", "day"), "2027-01-02");
    assert_eq!(world.serves(71, "Etc/UTC", "day"), "2027-01-03");
    if fs::exists("/usr/share/zoneinfo/Asia/Tokyo").unwrap() {
        assert_eq!(world.serves(95, "posix/Asia/Tokyo", "day"), "2027-01-05");
        assert_eq!(world.serves(119, ":right/Asia/Tokyo", "day"), "2027-01-06");
    }
    let unknown = world.run(167, "Asia/Nowhere", &format!("run --once-per day job {SHOW_KEY}"));
    assert_eq!((unknown.code(), unknown.out.as_str()), (0, "2027-01-07\n"));
    assert!(
        unknown.err.lines().count() == 1 && unknown.err.contains("no time zone \"Asia/Nowhere\""),
        "{}",
        unknown.err
    );
}

/// An hourly job keeps a nightly one of the same name from running, which says so. Once the
/// nightly one has run, it is quiet.
#[test]
fn a_skip_because_of_another_period_is_reported() {
    let mut world = World::new();
    assert_eq!(world.serves(2, "UTC", "hour"), "2027-01-01T02Z");
    let nightly = world.run(3, "UTC", "run --once-per day job echo ran");
    assert_eq!((nightly.code(), nightly.out.as_str()), (0, ""));
    assert!(nightly.err.contains("once per 1d") && nightly.err.contains("one per 1h"), "{}", nightly.err);
    for (period, key) in [("day", "2027-01-02"), ("day", ""), ("1d", "")] {
        assert_eq!(world.serves(27, "UTC", period), key);
    }
}

/// A host deploys the previous version, and a scheduler fills a gap. One record has all keys.
#[test]
fn each_key_has_one_run() {
    let daemon = Daemon::start();
    let serves = |key: &str| output(&daemon, &format!("run --once-for {key} job {SHOW_KEY}"));
    for (key, expected) in [("v41", "v41\n"), ("v42", "v42\n"), ("v42", ""), ("v41", ""), ("v40", "v40\n")] {
        assert_eq!(serves(key), expected);
    }
    let lock = listed(&daemon, "job");
    assert_eq!(lock["schedule"], json!({"key": "v40", "never_late": true}));
    assert_eq!((lock["run"].get("period_ms"), lock["attempt"].get("period_ms")), (None, None));
    assert_eq!(files(&daemon.directory().join(".distrilock/keys")), ["job.key"]);
    assert!(run(&daemon, "run -v --once-for v41 job true").err.contains("the job job has run for v41"));

    // Another job with that name, and an earlier release, write the other two files.
    assert_eq!(output(&daemon, "run --once-for v42 job,tape echo ran"), "ran\n");
    stamp(&daemon, "job", json!({"age_ms": 0, "status": 0}));
    assert_eq!(serves("v42"), "");
    output(&daemon, "last-run --forget job");
    assert_eq!((serves("v43"), serves("v42")), ("v43\n".to_owned(), "v42\n".to_owned()));
}

#[test]
fn a_key_stays_due_until_a_run_counts() {
    let daemon = Daemon::start();
    let folder = tempfile::tempdir().unwrap();
    // Only execve(2) finds out that the second one cannot start.
    let (crlf, nested) = (folder.path().join("crlf"), folder.path().join("nested"));
    write_program(&crlf, "#!/bin/sh\r\ntrue\r\n");
    write_program(&nested, &format!("#!{}\n", crlf.display()));
    output(&daemon, "run --once-for old job true");
    let failures = [
        ("--once-for-success a", "false".to_owned(), 1),
        ("--once-for b --join", "false".to_owned(), 1),
        ("--once-for c", "/not/installed".to_owned(), 69),
        ("--once-for d", nested.display().to_string(), 69),
    ];
    for (options, program, status) in failures {
        assert_eq!(run(&daemon, &format!("run {options} job {program}")).code(), status, "{options}");
        for expected in ["ran\n", ""] {
            assert_eq!(output(&daemon, &format!("run {options} job echo ran")), expected, "{options}");
        }
    }
    assert_eq!(output(&daemon, "run --once-for old job echo ran"), "");
}

/// While one key is served, a run for the same key leaves, and one for the next key waits its turn.
#[test]
fn a_run_for_another_key_waits() {
    let daemon = Daemon::start();
    let go = daemon.directory().join("go");
    let script = format!("echo begun; until [ -e {} ]; do sleep 0.01; done", go.display());
    let mut first = Running::start(command(&daemon.tcp(), &["run", "--once-for-success", "v1", "job", "-c", &script]));
    first.says("begun");
    let mut next = Running::start(command(&daemon.tcp(), &["run", "--once-for", "v2", "job", "echo", "ran"]));
    assert_eq!(output(&daemon, "run --once-for-success v1 job echo again"), "");
    eventually("it has looked at the record", || listed(&daemon, "job")["waiters"][0]["since_ms"].as_u64() > Some(500));
    fs::write(go, "").unwrap();
    assert_eq!((first.end().code(), next.end().out), (0, "ran\n".to_owned()));
}

/// Without its record, a key would be served twice. A daily job can do with its stamp.
#[test]
fn a_key_that_cannot_be_recorded_is_not_run() {
    let daemon = Daemon::start();
    let refused = run_through(&daemon, "run --once-for v1 job echo ran", WITHOUT_ONCE);
    assert_eq!((refused.code(), refused.out.as_str()), (76, ""));
    output(&daemon, "run --once-for v1 job true");
    for name in ["job", "daily"] {
        fs::write(daemon.directory().join(format!(".distrilock/keys/{name}.key")), "my notes").unwrap();
    }
    let refused = run(&daemon, "run --once-for v1 job echo ran");
    assert!(refused.code() == 71 && refused.out.is_empty() && refused.err.contains("job.key"), "{}", refused.err);
    assert_eq!(output(&daemon, "run --once-per month daily echo ran"), "ran\n");
    assert_eq!(fs::read_to_string(daemon.directory().join(".distrilock/keys/daily.key")).unwrap(), "my notes");
}

/// The record needs more room than the disk has. The run that finds that out does not start, and
/// the keys that have been served stay so.
#[test]
fn a_full_disk_costs_no_key() {
    for option in ["--once-for", "--once-for-success"] {
        let daemon = Daemon::setup().script("ulimit -f 3").start();
        let serve = |number: u32| run(&daemon, &format!("run {option} {number:0128} job echo ran"));
        let (number, refused) =
            (0..40).map(|number| (number, serve(number))).find(|(_, run)| run.code() != 0).expect("it is full");
        assert_eq!((refused.code(), refused.out.as_str()), (71, ""), "{option}: {}", refused.err);
        assert!(number > 0 && refused.err.contains("job.key"), "{option}: {}", refused.err);
        for served in [0, number - 1] {
            let again = serve(served);
            assert_eq!((again.code(), again.out.as_str()), (0, ""), "{option} {served}: {}", again.err);
        }
    }
}

/// The stamp is written before the key that finds no room. It must not pass for a run of the other
/// job.
#[test]
fn a_key_without_room_does_not_repeat_another_job() {
    let daemon = Daemon::setup().script("ulimit -f 3").start();
    output(&daemon, "run --once-per 1d job true");
    let serve = |number: u32| run(&daemon, &format!("run --once-for {number:0128} job,tape true"));
    assert!((0..40).any(|number| serve(number).code() == 71));
    assert_eq!(output(&daemon, "run --once-per 1d job echo ran"), "");
}

/// A run waits for a minute, in which one for another key comes and succeeds. Then it fails.
#[test]
fn the_failure_of_a_run_that_was_overtaken_is_shown() {
    let daemon = Daemon::start();
    output(&daemon, "run --once-for-success later job true");
    let mut session = V1::connect(&daemon.tcp());
    assert_eq!(session.request(json!({"op": "acquire", "lock": "job", "wait_ms": null}))["ok"], true);
    let earlier = json!({"key": "earlier", "success": true});
    for request in [
        json!({"op": "once", "lock": "job", "step": "begin", "age_ms": 60_000, "run": earlier}),
        json!({"op": "once", "lock": "job", "step": "end", "status": 3, "age_ms": 60_000, "run": earlier}),
    ] {
        assert_eq!(session.request(request)["ok"], true);
    }
    let check = run(&daemon, "last-run --check job");
    assert!(check.code() == 2 && check.out.contains("for earlier") && check.out.contains("status 3"), "{}", check.out);
}

/// Neither a key, nor a job that shares its name with a more frequent one, nor one that is not late
/// yet loses its record.
#[test]
fn cleaning_keeps_what_a_job_needs() {
    let daemon = Daemon::start();
    for job in
        ["--once-for v1 migrate", "--once-per 1w db,tape", "--once-per 1ms tape", "--once-per 1ms --late-after 1d rare"]
    {
        output(&daemon, &format!("run {job} true"));
    }
    let gc = format!("gc {} --records * --idle 0 -n", daemon.directory().display());
    assert_eq!(output(&daemon, &gc), "records: 0 idle, 4 young\n");
    // An earlier release knows nothing of the third file.
    fs::remove_file(daemon.directory().join(".distrilock/keys/migrate.key")).unwrap();
    assert_eq!(output(&daemon, &gc), "records: 0 idle, 4 young\n");
    output(&daemon, "last-run --forget migrate,rare");
    assert_eq!(output(&daemon, &gc), "migrate\nrare\nrecords: 2 idle, 2 young\n");
}

#[test]
fn a_job_says_when_it_is_late() {
    let daemon = Daemon::start();
    let said = [
        ("--late-after 76h", json!({"late_after_ms": 273_600_000})),
        ("--late-after never", json!({"never_late": true})),
        ("--no-argv", json!(null)),
    ];
    for (option, schedule) in said {
        output(&daemon, &format!("run --once-per 0 {option} job true"));
        assert_eq!(listed(&daemon, "job")["schedule"], schedule);
    }
}

#[test]
fn options_that_do_not_fit_a_key_are_refused() {
    let others = "--shared --slots=2 --min-hold=1 --run-anyway --no-fork --reenter --skip-if-busy --once-per=1d \
                  --once-per-success=1d --replace=all --late-after=0";
    let daemon = Daemon::start();
    for option in ["--once-for", "--once-for-success"] {
        for other in others.split(' ') {
            assert_eq!(run(&daemon, &format!("run {option} v1 {other} job true")).code(), 64, "{option} {other}");
        }
        assert_eq!(run(&daemon, &format!("elect {option} v1 job true")).code(), 64);
        for key in ["", "a\nb", &"x".repeat(129)] {
            assert_eq!(ended(command(&daemon.tcp(), &["run", option, key, "job", "true"])).code(), 64, "{key:?}");
        }
    }
}

#[test]
fn the_daemon_refuses_a_run_that_makes_no_sense() {
    let daemon = Daemon::start();
    let mut session = V1::connect(&daemon.tcp());
    session.acquire("job");
    let runs = [
        json!({}),
        json!({"key": "a", "every_ms": 1}),
        json!({"key": "a", "names": ["other"]}),
        json!({"key": "a", "late_after_ms": 1, "never_late": true}),
        json!({"every_ms": u64::MAX}),
        json!({"per": "day", "at_ms": 0}),
        json!({"per": "day", "at_ms": u64::MAX, "offset_s": 0}),
        json!({"per": "month", "at_ms": 253_402_207_200_000_u64, "offset_s": 0}),
        json!({"per": "day", "at_ms": 0, "offset_s": i32::MIN}),
        json!({"per": "day", "at_ms": 0, "offset_s": 0, "start_ms": i64::MIN, "end_ms": i64::MAX}),
        json!({"per": "day", "at_ms": 0, "offset_s": 0, "start_ms": 5, "end_ms": 5}),
        json!({"per": "day", "at_ms": 0, "zone": "../zoneinfo/UTC"}),
    ];
    for run in runs {
        let reply = session.request(json!({"op": "once", "lock": "job", "step": "begin", "run": run}));
        assert_eq!(reply["error"], "bad_request", "{run}");
    }
    for step in ["look", "check", "begin", "undo"] {
        let run = json!({"per": "week", "at_ms": 0, "offset_s": -3600});
        let reply = session.request(json!({"op": "once", "lock": "job", "step": step, "age_ms": u64::MAX, "run": run}));
        assert_eq!(reply["key"], "1970-W01", "{reply}");
    }
}
