//! The rules of scheduled jobs (docs/reference/scheduled-jobs.md), each at the input that is
//! hardest for it. tests/scheduled has the model that mixes them.

use std::fs;

use distrilock_testing::story::Story;
use distrilock_testing::{DISTRILOCK, Daemon, Ended, Running, V1, command, ended, eventually};
use serde_json::{Value, json};

use super::support::{listed, output, run, stamp, with_settings};

/// 1 January 2027, 00:00 UTC.
const NEW_YEAR_S: i64 = 1_798_761_600;
const HOUR_S: i64 = 3600;

/// Hosts at UTC and their daemon, in a story.
struct Site {
    daemon: Daemon,
    story: Story,
}

impl Site {
    fn new() -> Self {
        let story = Story::begin(NEW_YEAR_S);
        Self { daemon: story.daemon().start(), story }
    }

    /// Runs a line this many hours into 2027, on a host whose clock is `ahead_hours` wrong.
    fn run(&mut self, hours: i64, ahead_hours: i64, line: &str) -> Ended {
        self.story.advance(NEW_YEAR_S + hours * HOUR_S);
        let mut host = command(&self.daemon.tcp(), &Vec::from_iter(line.split(' ')));
        self.story.set_clock(host.env("TZ", "UTC"), ahead_hours * HOUR_S);
        ended(host)
    }

    /// Whether the job runs with these options. It has to end without a message.
    #[track_caller]
    fn runs(&mut self, hours: i64, options: &str) -> bool {
        let run = self.run(hours, 0, &format!("run {options} job echo ran"));
        assert_eq!((run.code(), run.err.as_str()), (0, ""), "{options} after {hours} h");
        run.out == "ran\n"
    }
}

fn once(session: &mut V1, step: &str, run: &Value, mut members: Value) -> Value {
    members["op"] = json!("once");
    members["lock"] = json!("job");
    members["step"] = json!(step);
    members["run"] = run.clone();
    session.request(members)
}

#[test]
fn a_failed_attempt_does_not_make_yesterdays_run_count() {
    let mut site = Site::new();
    assert!(site.runs(23, "--once-per 1d"));
    assert_eq!(site.run(27, 0, "run --once-per-success day job false").code(), 1);
    assert!(site.runs(28, "--once-per-success day"));
    assert!(!site.runs(29, "--once-per-success day"));
}

#[test]
fn a_backfill_serves_neither_a_period_nor_a_length() {
    for period in ["day", "1d"] {
        let mut site = Site::new();
        let nightly = format!("--once-per {period}");
        assert!(site.runs(22, &nightly));
        assert!(site.runs(33, "--once-for 2026-12-24 --late-after 26h"));
        assert!(site.runs(46, &nightly), "{period}");
        assert!(site.runs(47, "--once-for 2026-12-25 --late-after 26h"));
        assert!(!site.runs(47, &nightly), "{period}");
        assert!(!site.runs(47, "--once-for 2026-12-24 --late-after 26h"));
    }
}

#[test]
fn a_date_is_one_key_under_both_options() {
    let mut site = Site::new();
    assert!(site.runs(3, "--once-per day"));
    assert!(!site.runs(30, "--once-for 2027-01-01"));
    assert!(site.runs(30, "--once-for 2027-01-02 --late-after 26h"));
    assert!(!site.runs(31, "--once-per day"));
    assert!(site.runs(51, "--once-per day"));
}

#[test]
fn the_nightly_run_waits_for_a_backfill() {
    let daemon = Daemon::start();
    let mut backfill = V1::connect(&daemon.tcp());
    let key = json!({"key": "2026-12-24"});
    backfill.acquire("job");
    assert_eq!(once(&mut backfill, "begin", &key, json!({}))["ok"], true);
    let mut nightly = Running::start(command(&daemon.tcp(), &["run", "--once-per", "month", "job", "echo", "ran"]));
    eventually("it has looked at the record", || listed(&daemon, "job")["waiters"][0]["since_ms"].as_u64() > Some(500));
    assert_eq!(once(&mut backfill, "end", &key, json!({"status": 0}))["ok"], true);
    backfill.release("job");
    assert_eq!(nightly.end().out, "ran\n");
}

#[test]
fn a_wrong_clock_neither_repeats_a_run_nor_costs_one() {
    let mut site = Site::new();
    assert!(site.runs(12, "--once-per day"));
    let behind = site.run(13, -200 * 24, "run --once-per day job echo ran");
    assert!(behind.code() == 0 && behind.out.is_empty() && behind.err.contains("200 days behind"), "{}", behind.err);

    let ahead = site.run(36, 24, "run --once-per day job echo ran");
    assert!(ahead.out == "ran\n" && ahead.err.contains("24 hours ahead") && ahead.err.lines().count() == 1);
    assert!(!site.runs(37, "--once-per day"));
    assert!(site.runs(60, "--once-per day"));

    // This run's day began 13 hours before 5 January, as one in New Zealand would.
    assert_eq!(site.run(91, 13, "run --once-per day job echo ran").out, "ran\n");
    assert!(site.runs(119, "--once-per day"));
}

#[test]
fn a_clock_that_is_hours_behind_does_not_repeat_the_month() {
    let mut site = Site::new();
    assert!(site.runs(48, "--once-per month"));
    assert_eq!(site.run(96, -13, "run --once-per month job echo ran").out, "");
}

#[test]
fn a_skip_after_a_failure_says_so() {
    let daemon = Daemon::start();
    for (name, option, value) in [("backup", "--once-per", "1d"), ("migrate", "--once-for", "v42")] {
        assert_eq!(run(&daemon, &format!("run {option} {value} {name} false")).code(), 1);
        assert_eq!(output(&daemon, &format!("run {option} {value} {name} echo ran")), "");
        for options in [format!("-v {option}"), format!("{option}-success"), format!("--join {option}")] {
            let skipped = run(&daemon, &format!("run {options} {value} {name} echo ran"));
            assert_eq!((skipped.code(), skipped.out.as_str()), (0, ""));
            assert!(
                skipped.err.contains("failed with status 1; to run it again, add --force before the name"),
                "{}",
                skipped.err
            );
        }
    }
    // The failure of another key is not this one's.
    output(&daemon, "run --once-for-success v43 migrate true");
    assert_eq!(run(&daemon, "run --once-for-success v44 migrate false").code(), 1);
    assert_eq!(output(&daemon, "run --once-for-success v43 migrate echo ran"), "");
}

#[test]
fn a_backfill_for_a_failed_night_says_that_it_is_skipped() {
    let mut site = Site::new();
    assert_eq!(site.run(22, 0, "run --once-per day job false").code(), 1);
    assert!(!site.runs(23, "--once-per day"));
    let skipped = site.run(33, 0, "run --once-for 2027-01-01 --late-after 26h job echo ran");
    assert_eq!((skipped.code(), skipped.out.as_str()), (0, ""));
    assert!(skipped.err.contains("failed with status 1; to run it again, add --force"), "{}", skipped.err);
    assert!(site.runs(33, "--once-for 2027-01-01 --late-after 26h --force"));
    assert!(site.runs(46, "--once-per day"));
}

#[test]
fn a_run_that_ends_the_monitoring_says_so() {
    let daemon = Daemon::start();
    output(&daemon, "run --once-for a --late-after 1d job true");
    let by_hand = run(&daemon, "run --once-for b job echo ran");
    assert!(by_hand.out == "ran\n" && by_hand.err.contains("ends the monitoring"), "{}", by_hand.err);
    output(&daemon, "run --once-for c job true");
    output(&daemon, "run --once-for d --late-after 1d job true");
    output(&daemon, "run --once-for e --late-after never job true");

    output(&daemon, "run --once-per 1d shop,tape true");
    output(&daemon, "run --once-for a crm,tape true");
    output(&daemon, "run --once-per 1d db true");
    assert!(run(&daemon, "run --once-for a db,tape true").err.contains("ends the monitoring"));
}

/// Both the cron line and its script have the schedule.
#[test]
fn a_job_that_is_skipped_because_of_itself_says_so() {
    let daemon = Daemon::start();
    let inner = format!("{DISTRILOCK} run --once-per 1d job echo ran");
    let nested = run(&daemon, &format!("run --once-per 1d job -- {inner}"));
    let warnings = nested.err.matches("the run around it is the same job").count();
    assert!(nested.out.is_empty() && warnings == 1, "{}", nested.err);
    assert_eq!(output(&daemon, &format!("run job -- {inner}")), "");
}

#[test]
fn a_period_as_a_key_gets_a_warning() {
    let daemon = Daemon::start();
    for expected in ["ran\n", ""] {
        let slip = run(&daemon, "run --once-for day a,b echo ran");
        assert_eq!((slip.code(), slip.out.as_str(), slip.err.lines().count()), (0, expected, 1), "{}", slip.err);
        assert!(slip.err.contains("--once-per day"), "{}", slip.err);
    }
}

/// Others use up the rate just when the migration ends.
#[test]
fn no_rate_limit_refuses_the_end_of_a_run() {
    let folder = tempfile::tempdir().unwrap();
    let rules = folder.path().join("access.toml");
    let text = "[[rule]]\nwho = [\"local\"]\nmay = [\"lock\"]\n[[limit]]\nwho = [\"local\"]\nrequests_per_second = 5\n";
    fs::write(&rules, text).unwrap();
    let daemon = Daemon::setup().flag("--access", rules.to_str().unwrap()).start();
    let mut session = V1::connect(&daemon.tcp());
    session.acquire("job");
    let by_once = json!({"op": "once", "lock": "job", "step": "end", "status": 0, "run": {"key": "a", "join": true}});
    let by_stamp = json!({"op": "stamp", "lock": "job", "age_ms": 0, "status": 0});
    for end in [by_once, by_stamp] {
        while session.request(json!({"op": "peek", "lock": "job"}))["error"] != "limit" {}
        assert_eq!(session.request(end)["ok"], true);
    }
}

#[test]
fn a_replica_that_may_not_join_says_that_the_key_is_not_served() {
    let daemon = with_settings(&["run --once-for v41 --join job true", "pool set job --hosts another-host"]);
    assert_eq!(output(&daemon, "run --once-for v41 --join job echo ran"), "");
    let replica = run(&daemon, "run --once-for v42 --join job echo ran");
    assert_eq!((replica.code(), replica.out.as_str()), (0, ""));
    assert!(replica.err.contains("not known to have run for v42"), "{}", replica.err);
}

/// The run takes longer than its period, and ends after a client has begun to wait.
#[test]
fn the_daemon_knows_an_end_during_a_short_wait() {
    let Site { daemon, mut story } = Site::new();
    let joined = json!({"every_ms": 0, "join": true});
    let mut first = V1::connect(&daemon.tcp());
    let mut second = V1::connect(&daemon.tcp());
    first.acquire("job");
    once(&mut first, "begin", &joined, json!({}));
    assert_eq!(once(&mut second, "look", &joined, json!({"waited_ms": 0}))["due"], true);
    once(&mut first, "end", &joined, json!({"status": 0}));
    first.release("job");
    // The directory's clock leaps by a day, so by that one the end lies before a wait of an hour.
    story.advance(NEW_YEAR_S + 24 * HOUR_S);
    second.acquire("job");
    let waited_ms = HOUR_S * 1000;
    assert_eq!(once(&mut second, "check", &joined, json!({"waited_ms": waited_ms}))["why"], "ended");
    assert_eq!(once(&mut second, "check", &joined, json!({"waited_ms": 0}))["due"], true);
}

#[test]
fn a_run_that_was_cut_off_does_not_get_the_end_of_another() {
    let daemon = Daemon::start();
    stamp(&daemon, "job", json!({"age_ms": 3_600_000, "period_ms": 60_000, "status": null}));
    stamp(&daemon, "job", json!({"age_ms": 1000, "period_ms": 60_000, "status": 3, "counts": false}));
    let attempt = &listed(&daemon, "job")["attempt"];
    assert!(attempt["status"] == 3 && attempt["age_ms"].as_u64() < Some(3_600_000), "{attempt}");
}

/// The attempt has begun ten minutes before the other job's run, and has waited for the lock.
#[test]
fn a_failed_attempt_is_shown_although_another_run_has_overtaken_it() {
    let daemon = Daemon::start();
    output(&daemon, "run --once-per 1d job,tape true");
    let attempt = json!({"every_ms": 86_400_000, "success": true});
    let mut session = V1::connect(&daemon.tcp());
    session.request(json!({"op": "acquire", "lock": "job", "wait_ms": null}));
    assert_eq!(once(&mut session, "begin", &attempt, json!({"age_ms": 600_000}))["ok"], true);
    assert_eq!(once(&mut session, "end", &attempt, json!({"age_ms": 600_000, "status": 3}))["ok"], true);
    session.release("job");
    assert_eq!(listed(&daemon, "job")["attempt"]["status"], 3);
    assert_eq!(run(&daemon, "last-run --check job").code(), 2);
}

/// By this host's clock, yesterday's midnight in Los Angeles is today's in New Zealand.
#[test]
fn a_clock_that_is_ahead_does_not_take_yesterday_for_today_further_east() {
    let mut site = Site::new();
    site.story.advance(NEW_YEAR_S + 9 * HOUR_S);
    let mut host = command(&site.daemon.tcp(), &["run", "--once-per", "day", "job", "true"]);
    site.story.set_clock(host.env("TZ", "PST8"), 0);
    assert_eq!(ended(host).code(), 0);
    // Up to 0.6, a run leaves no key.
    fs::remove_file(site.daemon.directory().join(".distrilock/keys/job.key")).unwrap();
    assert_eq!(site.run(34, 3, "run --once-per day job echo ran").out, "ran\n");
}

/// July has begun at UTC and has failed there, while it is still June in New York.
#[test]
fn a_skip_does_not_report_the_failure_of_the_next_period() {
    let mut site = Site::new();
    let july = 181 * 24;
    assert!(site.runs(july - 48, "--once-per day"));
    assert_eq!(site.run(july + 1, 0, "run --once-per month job false").code(), 1);
    let mut host = command(&site.daemon.tcp(), &["run", "-v", "--once-per", "month", "job", "echo", "ran"]);
    site.story.set_clock(host.env("TZ", "EST5"), 0);
    let skipped = ended(host);
    assert!(skipped.out.is_empty() && skipped.err.contains("doing nothing"), "{}", skipped.err);
    assert!(!skipped.err.contains("failed"), "{}", skipped.err);
}

/// New York's clocks have gone forward since its midnight of 14 March.
#[test]
fn a_date_that_was_served_further_east_stays_served_when_the_clocks_change() {
    let mut site = Site::new();
    let march_14_s = NEW_YEAR_S + 72 * 24 * HOUR_S;
    let mut run_in = |zone: &str, hours: i64| {
        site.story.advance(march_14_s + hours * HOUR_S);
        let mut host = command(&site.daemon.tcp(), &["run", "--once-per", "day", "job", "echo", "ran"]);
        site.story.set_clock(host.env("TZ", zone), 0);
        let ended = ended(host);
        assert_eq!(ended.code(), 0, "{}", ended.err);
        // Up to 0.6, a run leaves no key.
        fs::remove_file(site.daemon.directory().join(".distrilock/keys/job.key")).expect("it was written");
        ended.out
    };
    assert_eq!(run_in("NZDT-13", -9), "ran\n");
    assert_eq!(run_in("EST5EDT,M3.2.0,M11.1.0", 14), "");
}
