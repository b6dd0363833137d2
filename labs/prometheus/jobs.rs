//! Scheduled jobs of each kind, from their records in a real daemon through the shipped rules.

use std::fs;
use std::io::{Read, Write};
use std::time::{SystemTime, UNIX_EPOCH};

use distrilock_testing::{Daemon, V1, connect};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::promtool::{promtool, rules};

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;
const DAY_MS: u64 = 24 * HOUR_MS;

/// What has become of a job's latest run.
#[derive(Clone, Copy)]
enum Outcome {
    Ended(u8),
    Running,
    CutOff,
}

/// The kinds of schedules: a name, the options that the manual gives it, and its longest gap, with
/// the hour that the end of summer time adds.
fn schedules() -> [(&'static str, &'static str, u64); 11] {
    [
        ("hourly", "--once-per hour", HOUR_MS + MINUTE_MS),
        ("nightly", "--once-per day", 25 * HOUR_MS),
        ("daily", "--once-per 1d", 25 * HOUR_MS),
        ("weekly", "--once-per week", 7 * DAY_MS + HOUR_MS),
        ("monthly", "--once-per month", 31 * DAY_MS + HOUR_MS),
        ("weekdays", "--once-per day --late-after 76h", 73 * HOUR_MS),
        ("first-monday", "--once-per month --late-after 36d", 35 * DAY_MS + HOUR_MS),
        ("noon-and-evening", "--once-per 5h30m --late-after 20h", 19 * HOUR_MS + 30 * MINUTE_MS),
        ("six-hourly", "--once-per 5h30m --late-after 8h", 7 * HOUR_MS),
        ("used-once", "--once-per day --late-after never", 45 * DAY_MS),
        ("migration", "--once-for v42", 45 * DAY_MS),
    ]
}

/// A time such as `5h30m`, in milliseconds.
fn millis(time: &str) -> u64 {
    let mut total_ms = 0;
    for part in time.split_inclusive(char::is_alphabetic) {
        let (number, unit) = part.split_at(part.len() - 1);
        let unit_ms = match unit {
            "d" => DAY_MS,
            "h" => HOUR_MS,
            _ => MINUTE_MS,
        };
        total_ms += number.parse::<u64>().expect("a number") * unit_ms;
    }
    total_ms
}

/// Describes a run with these options of the command, which began so long ago, for the op `once`.
fn run_of(options: &str, age_ms: u64) -> Value {
    let now_ms =
        u64::try_from(SystemTime::now().duration_since(UNIX_EPOCH).expect("a clock").as_millis()).expect("it fits");
    let words: Vec<&str> = options.split(' ').collect();
    let mut run = match words[..2] {
        ["--once-for", key] => json!({"key": key}),
        [_, unit] if unit.starts_with(char::is_alphabetic) => {
            json!({"per": unit, "at_ms": now_ms - age_ms, "offset_s": 0})
        }
        _ => json!({"every_ms": millis(words[1])}),
    };
    match words.get(3) {
        Some(&"never") => run["never_late"] = json!(true),
        Some(time) => run["late_after_ms"] = json!(millis(time)),
        None => {}
    }
    run
}

/// Records a run that began so long ago.
fn record(host: &mut V1, job: &str, options: &str, age_ms: u64, outcome: Outcome) {
    let mut request =
        json!({"op": "once", "lock": job, "step": "begin", "age_ms": age_ms, "run": run_of(options, age_ms)});
    host.acquire(job);
    let reply = host.request(request.clone());
    assert_eq!(reply["ok"], true, "{job}: {reply}");
    if let Outcome::Ended(status) = outcome {
        request["step"] = json!("end");
        request["status"] = json!(status);
        request["took_ms"] = json!(1000);
        assert_eq!(host.request(request)["ok"], true, "{job}");
    }
    if !matches!(outcome, Outcome::Running) {
        host.release(job);
    }
}

/// The series about jobs and problems that a daemon serves, each constant for 40 minutes.
fn series(daemon: &Daemon) -> Vec<Value> {
    let mut page = connect(&daemon.ws());
    page.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").expect("the daemon reads");
    let mut text = String::new();
    page.read_to_string(&mut text).expect("a page");
    let lines =
        text.lines().filter(|line| line.starts_with("distrilock_job") || line.starts_with("distrilock_problem"));
    let samples = lines.filter_map(|line| line.rsplit_once(' '));
    let now_s = SystemTime::now().duration_since(UNIX_EPOCH).expect("a clock").as_secs_f64();
    let mut all = Vec::new();
    for (series, value) in samples {
        let mut value: f64 = value.parse().expect("a number");
        // promtool's clock starts at 0.
        if series.contains("_timestamp_seconds") {
            value = (value - now_s).round();
        }
        all.push(json!({"series": series, "values": format!("{value}x40")}));
    }
    all
}

/// Each kind of job is scraped just before its next run, when it looks its worst, and none alerts.
/// Those that have missed a run, have failed, were cut off or hang do. The scraped daemon is not
/// the one at which they run, and learns of no holder from it.
#[test]
fn only_jobs_in_trouble_alert() {
    let daemon = Daemon::setup().tcp("127.0.0.1:0").flag("--open", "--no-board").start();
    let mut host = V1::connect(&daemon.tcp());
    let manual = include_str!("../../docs/reference/scheduled-jobs.md");
    let mut expected = Vec::new();
    for (job, options, gap_ms) in schedules() {
        assert!(!options.contains("--late-after") || manual.contains(options), "the manual lacks {options}");
        record(&mut host, job, options, gap_ms, Outcome::Ended(0));
        record(&mut host, &format!("{job}.running"), options, 10 * MINUTE_MS, Outcome::Running);
        let mut troubles = vec![
            ("failed", "DistrilockJobFailed", MINUTE_MS, Outcome::Ended(3)),
            ("cut-off", "DistrilockJobFailed", MINUTE_MS, Outcome::CutOff),
        ];
        if !["used-once", "migration"].contains(&job) {
            troubles.push(("missed", "DistrilockJobLate", gap_ms + gap_ms / 4, Outcome::Ended(0)));
            troubles.push(("hangs", "DistrilockJobHangs", gap_ms + gap_ms / 4, Outcome::Running));
        }
        for (trouble, alert, age_ms, outcome) in troubles {
            let lock = format!("{job}.{trouble}");
            record(&mut host, &lock, options, age_ms, outcome);
            expected.push(json!({"labels": format!("{{alertname=\"{alert}\", lock=\"{lock}\"}}"), "value": 1}));
        }
    }
    assert_firing(&daemon, &expected);
}

/// Each job has run again, so its state is good. A failure or a lost run before that alerts until
/// it is 25 hours old, unless a retry has repaired it.
#[test]
fn trouble_alerts_after_the_next_run_has_begun() {
    let daemon = Daemon::setup().tcp("127.0.0.1:0").flag("--open", "--no-board").start();
    let mut host = V1::connect(&daemon.tcp());
    let mut expected = Vec::new();
    for (job, options, earlier_ms, outcome, alerts) in [
        ("frequent", "--once-per 10m", 11 * MINUTE_MS, Outcome::Ended(1), true),
        ("cut-off", "--once-per day", DAY_MS + MINUTE_MS, Outcome::CutOff, true),
        ("lost-night", "--once-per day", 2 * DAY_MS, Outcome::Ended(0), true),
        ("late-long-ago", "--once-per day", 3 * DAY_MS, Outcome::Ended(0), false),
        ("repaired", "--once-for v42", HOUR_MS, Outcome::Ended(1), false),
        ("healthy", "--once-per day", DAY_MS, Outcome::Ended(0), false),
    ] {
        record(&mut host, job, options, earlier_ms, outcome);
        record(&mut host, job, options, MINUTE_MS, Outcome::Running);
        if alerts {
            let labels = format!("{{alertname=\"DistrilockJobIncident\", lock=\"{job}\"}}");
            expected.push(json!({"labels": labels, "value": 1}));
        }
    }
    assert_firing(&daemon, &expected);
}

/// Scrapes another daemon of the directory, and checks which alerts fire 35 minutes later.
fn assert_firing(daemon: &Daemon, expected: &[Value]) {
    let scraped = Daemon::setup().directory(daemon.directory()).start();
    let firing = "count by (alertname, lock) (ALERTS{alertstate=\"firing\"})";
    // JSON is YAML too.
    let test = json!({
        "rule_files": [rules()],
        "tests": [{
            "interval": "1m",
            "input_series": series(&scraped),
            "promql_expr_test": [{"expr": firing, "eval_time": "35m", "exp_samples": expected}],
        }],
    });
    let folder = TempDir::new().expect("a folder");
    let file = folder.path().join("test.yml");
    fs::write(&file, test.to_string()).expect("a file");
    promtool(&["test", "rules"], &file);
}
