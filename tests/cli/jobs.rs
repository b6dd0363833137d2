//! Jobs that run only so often: what others see of a run that failed, was cut off or does not
//! count, and that telling it harms no run.

use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};

use distrilock_testing::{DISTRILOCK, Daemon, Running, V1, command, ended, eventually};
use nix::sys::signal::{Signal, kill};
use serde_json::{Value, json};

/// What is printed, on both streams.
fn says(server: &str, arguments: &[&str]) -> String {
    let run = ended(command(server, arguments));
    run.out + &run.err
}

/// How the latest run went, as `ls --json` has it.
fn attempt(server: &str, name: &str) -> Value {
    let line = says(server, &["ls", "--json", name]);
    serde_json::from_str::<Value>(&line).map_or(Value::Null, |lock| lock["last_attempt"].clone())
}

/// A job fails without a word. Every host sees that it did, where, and when the next run is due;
/// and no other host runs it again.
#[test]
fn a_run_that_failed() {
    let daemon = Daemon::start();
    let other = Daemon::setup().directory(daemon.directory()).start();
    let run = ended(command(&daemon.tcp(), &["run", "--once-per", "1d", "x", "-c", "sleep 0.3; exit 3"]));
    assert_eq!((run.code(), run.out + &run.err), (3, String::new()));
    for server in [daemon.tcp(), other.tcp()] {
        let said = says(&server, &["last-run", "x"]);
        let (begun, ended) = said.split_once(" and failed after ").expect(&said);
        assert!(begun.starts_with("x: the last run began ") && begun.contains(" ago on "), "{said}");
        assert!(ended.contains(" with status 3, next in 23 h 5"), "{said}");
        let row = says(&server, &["ls", "x"]);
        assert!(row.contains(" ago and failed, next in 23 h 5") && row.contains(" with status 3\n"), "{row}");
        let attempt = attempt(&server, "x");
        assert_eq!((&attempt["status"], &attempt["period_ms"]), (&json!(3), &json!(86_400_000)), "{attempt}");
        assert!(attempt["took_ms"].as_u64() >= Some(300) && attempt["host"].is_string(), "{attempt}");
    }
    assert_eq!(says(&other.tcp(), &["run", "--once-per", "1d", "x", "echo", "again"]), "");
    assert_eq!(attempt(&daemon.tcp(), "x")["status"], 3);
}

/// A run is ended by a signal, by --max-hold, by an administrator; or nothing of it is left that
/// could tell its end.
#[test]
fn a_run_that_was_cut_off() {
    let daemon = Daemon::start();
    let server = daemon.tcp();
    let start = |options: &[&str]| {
        let arguments = [&["run", "--once-per", "10ms", "x"][..], options, &["sleep", "1000"]].concat();
        let running = Running::start(command(&server, &arguments));
        running.tree.waits_for("sleep 1000");
        running
    };
    let mut running = start(&[]);
    assert!(says(&server, &["last-run", "x"]).contains(" and is running"));
    assert_eq!(attempt(&server, "x").get("status"), None);
    kill(running.tree.find("sleep 1000").unwrap(), Signal::SIGKILL).unwrap();
    assert_eq!(running.end().code(), 137);
    assert!(says(&server, &["last-run", "x"]).contains(" with status 137 (SIGKILL)"));

    let run = ended(command(&server, &["run", "--once-per", "10ms", "--max-hold", "0.2", "x", "sleep", "1000"]));
    assert_eq!((run.code(), &attempt(&server, "x")["status"]), (124, &json!(124)));

    // The launcher is killed, and the guard ends CMD.
    let running = start(&[]);
    running.signal(Signal::SIGKILL);
    eventually("its end is told", || attempt(&server, "x")["status"] == 137);

    let mut running = start(&[]);
    kill(running.tree.guard(), Signal::SIGKILL).unwrap();
    running.end();
    eventually("the lock is free", || V1::connect(&server).gets("x"));
    let said = says(&server, &["last-run", "x"]);
    assert!(said.contains(" ago on ") && said.contains(", no end known, the next one is due"), "{said}");
}

/// Only runs that succeed count. One that fails is shown nevertheless, and the next host runs the
/// job; until then the last success is still known.
#[test]
fn a_run_that_does_not_count() {
    let daemon = Daemon::start();
    let server = daemon.tcp();
    let run = |script: &str| ended(command(&server, &["run", "--once-per-success", "1d", "x", "-c", script])).code();
    let lock = || serde_json::from_str::<Value>(&says(&server, &["ls", "--json", "x"])).expect("a line");
    assert_eq!(run("exit 4"), 4);
    let said = says(&server, &["last-run", "x"]);
    assert!(said.contains(" and failed after ") && said.ends_with(" with status 4, the next one is due\n"), "{said}");
    assert_eq!((lock().get("last_run"), &lock()["last_attempt"]["status"]), (None, &json!(4)));
    assert_eq!(run("exit 0"), 0);
    assert!(says(&server, &["last-run", "x"]).contains(" and succeeded after "));
    assert_eq!(run("exit 5"), 0, "it is not due");
    assert_eq!((&lock()["last_run"]["period_ms"], &lock()["last_attempt"]["status"]), (&json!(86_400_000), &json!(0)));
    assert_eq!(says(&server, &["last-run", "--forget", "x"]), "x: the next run is due at once\n");
    assert_eq!(says(&server, &["last-run", "x"]), "x: no run is recorded\n");
}

/// Replicas that start together: one runs the script, and the others wait for its result. The first
/// one to run it fails, so the next one does it again, and then all go on.
#[test]
fn one_runs_and_the_others_join() {
    let daemon = Daemon::start();
    let folder = tempfile::tempdir().expect("a folder");
    let (runs, go) = (folder.path().join("runs"), folder.path().join("go"));
    // The first run waits until all the others do.
    let script = format!(
        "echo run >>{runs}; until [ -e {go} ]; do sleep 0.01; done; [ $(wc -l <{runs}) -gt 1 ]",
        runs = runs.display(),
        go = go.display()
    );
    let join = || command(&daemon.tcp(), &["run", "--once-per", "1h", "--join", "migrate", "-c", &script]);
    let replicas: Vec<_> = (0..5).map(|_| join().stdout(Stdio::piped()).spawn().expect("it starts")).collect();
    let mut client = V1::connect(&daemon.tcp());
    eventually("four of them wait", || client.request(json!({"op": "peek", "lock": "migrate"}))["waiters"] == 4);
    std::fs::write(go, "").expect("a file");
    let outputs = replicas.into_iter().map(|replica| replica.wait_with_output().expect("it ends"));
    let mut codes: Vec<Option<i32>> = outputs.map(|output| output.status.code()).collect();
    codes.sort_unstable();
    assert_eq!(codes, [Some(0), Some(0), Some(0), Some(0), Some(1)]);
    assert_eq!(std::fs::read_to_string(&runs).expect("it was run").lines().count(), 2);
    assert_eq!(ended(join()).code(), 0, "a late one has nothing to do");
    client.acquire("other");
    let waits = ["run", "--once-per", "1h", "--join", "-w", "50ms", "other", "true"];
    assert_eq!(ended(command(&daemon.tcp(), &waits)).code(), 1, "nobody knows the result");
    assert_eq!(std::fs::read_to_string(&runs).expect("it was run").lines().count(), 2);
}

/// The manual's line for a crontab: the host that ran the job mails once if it fails. Hosts that
/// have nothing to do say nothing.
#[test]
fn mail_from_cron() {
    let daemon = Daemon::start();
    let manual = include_str!("../../docs/reference/scheduled-jobs.md");
    let (_, chapter) = manual.split_once("\n## Mail from cron\n").expect("the manual has it");
    let line =
        chapter.lines().find_map(|line| line.strip_prefix("    0 3 * * *  root  ")).expect("a line for a crontab");
    assert!(!line.contains('%'), "cron ends the command there");
    let folder = tempfile::tempdir().expect("a folder");
    std::os::unix::fs::symlink(DISTRILOCK, folder.path().join("distrilock")).expect("a link");
    let path = format!("{}:{}", folder.path().display(), std::env::var("PATH").expect("there is one"));
    // All runs have to fall on one day.
    let zone = crate::pages::zone_at_noon();
    let mail = |script: &str| {
        std::fs::write(folder.path().join("backup.sh"), format!("#!/bin/sh\n{script}\n")).expect("a script");
        let mut cron = Command::new("sh");
        cron.args(["-c", &line.replace("/usr/local/bin/backup", "sh ./backup.sh")]);
        cron.current_dir(&folder).stdin(Stdio::null()).env("TZ", &zone);
        cron.env("PATH", &path).env("DISTRILOCK_SERVER", daemon.tcp()).env("XDG_CONFIG_HOME", "/nonexistent");
        let run = ended(cron);
        run.out + &run.err
    };
    let failed = mail("echo much; exit 3");
    assert!(failed.starts_with("backup: status 3 on ") && failed.lines().count() == 1, "{failed}");
    assert_eq!(mail("echo again; exit 3"), "");
    assert_eq!(says(&daemon.tcp(), &["last-run", "--forget", "nightly"]), "nightly: the next run is due at once\n");
    assert_eq!(mail("echo much"), "");
    // Another host is still at it.
    let mut holder = V1::connect(&daemon.tcp());
    holder.acquire("nightly");
    assert_eq!(mail("echo again; exit 3"), "");
}

/// A daemon of release 0.3 refuses to be told how a run goes. The run takes place, counts, and says
/// nothing of that.
#[test]
fn a_daemon_that_is_not_told() {
    for option in ["--once-per", "--once-per-success"] {
        let stamps = Arc::new(Mutex::new(Vec::new()));
        let kept = Arc::clone(&stamps);
        let daemon = distrilock_testing::Scripted::start(move |request| match request["op"].as_str() {
            Some("stamp") if request.get("status").is_some() => {
                json!({"ok": false, "error": "bad_request", "message": "unknown field `status`"})
            }
            Some("stamp") => {
                if request.get("age_ms").is_some() {
                    kept.lock().unwrap().push(request["period_ms"].clone());
                }
                json!({"ok": true, "lock": "x"})
            }
            Some("acquire" | "release") => json!({"ok": true, "lock": "x"}),
            _ => json!({"ok": true}),
        });
        let run = ended(command(daemon.server(), &["run", option, "1d", "x", "echo", "ran"]));
        assert_eq!((run.code(), run.out.as_str(), run.err.as_str()), (0, "ran\n", ""), "{option}");
        assert_eq!(*stamps.lock().unwrap(), [json!(86_400_000)], "{option}");
        let run = ended(command(daemon.server(), &["run", option, "1d", "x", "-c", "exit 3"]));
        assert_eq!((run.code(), run.out + &run.err), (3, String::new()), "{option}");
    }
}
