//! A job's own names and its resources: a reserved lock is not held, and a job is skipped only if
//! it has run or is running.

use distrilock_testing::{Daemon, Running, V1, command, ended, eventually};
use serde_json::{Value, json};

/// Two daemons of one directory.
fn daemons() -> (Daemon, Daemon) {
    let one = Daemon::start();
    let other = Daemon::setup().directory(one.directory()).start();
    (one, other)
}

fn start(daemon: &Daemon, line: &str) -> Running {
    Running::start(command(&daemon.tcp(), &line.split(' ').collect::<Vec<_>>()))
}

/// The status, and what is printed on both streams.
fn says(daemon: &Daemon, line: &str) -> (i32, String) {
    let run = start(daemon, line).end();
    (run.code(), run.out + &run.err)
}

fn ran() -> (i32, String) {
    (0, "ran\n".into())
}

fn skipped() -> (i32, String) {
    (0, String::new())
}

fn peek(daemon: &Daemon, lock: &str) -> Value {
    V1::connect(&daemon.tcp()).request(json!({"op": "peek", "lock": lock}))
}

fn holder(daemon: &Daemon, lock: &str) -> V1 {
    let mut holder = V1::connect(&daemon.tcp());
    holder.acquire(lock);
    holder
}

fn until_one_waits(daemon: &Daemon, lock: &str) {
    eventually("it waits", || peek(daemon, lock)["waiters"] == 1);
}

/// A run has gathered `db` and waits for `tape`. Every daemon shows that, and its hold begins with
/// the grant of both.
#[test]
fn a_gathered_lock_is_reserved() {
    let (daemon, other) = daemons();
    let mut tape = holder(&daemon, "tape");
    let running = start(&daemon, "run --lease tape db sleep 1000");
    until_one_waits(&daemon, "tape");
    for at in [&daemon, &other] {
        eventually("it is shown", || says(at, "ls db").1.contains("  reserved, waits for tape  "));
        eventually("who says so", || says(at, "who db").1.starts_with("db is reserved by "));
        let (status, said) = says(at, "peek db");
        assert!(status == 1 && said.contains(", which waits for tape\n"), "{said}");
        let lock: Value = serde_json::from_str(&says(at, "ls --json db").1).unwrap();
        assert_eq!(lock["reserved"][0]["session"], lock["holders"][0]["session"]);
        assert_eq!((&lock["locked"], &lock["reserved"][0]["waits_for"]), (&json!(true), &json!("tape")));
    }
    let status: Value = serde_json::from_str(&says(&daemon, "status --json").1).unwrap();
    assert_eq!(status["locks"], 1, "only tape is held");
    start(&other, "watch db").says("db is reserved by ");
    let is_in_history = || daemon.log().iter().any(|line| line.contains("was granted the lock db"));
    assert!(!is_in_history());
    let released = std::time::Instant::now();
    tape.release("tape");
    running.tree.waits_for("sleep 1000");
    eventually("the grant is in the history", is_in_history);
    let db = peek(&daemon, "db");
    assert_eq!(db.get("reserved"), None);
    let held_ms = db["holders"][0]["since_ms"].as_u64().unwrap();
    // It was reserved for over a second, or the other daemon would not have shown it.
    assert!(u128::from(held_ms) < released.elapsed().as_millis() + 500, "{db}");
}

/// A stranger has the job's name, or a resource, or has only gathered the name. The job waits, says
/// so if it gives up, and runs when it can. Once it has run, it waits for nobody.
#[test]
fn a_stranger_does_not_skip_a_job() {
    let daemon = Daemon::start();
    for (job, in_the_way, gathers) in [("a", "a", false), ("--lease tape b", "tape", false), ("c", "z", true)] {
        let mut stranger = holder(&daemon, in_the_way);
        let gatherer = gathers.then(|| start(&daemon, "run c,z true"));
        gatherer.iter().for_each(|_| until_one_waits(&daemon, "z"));
        for (more, expected) in [("", 1), (" -E 9", 9), (" --ok-if-busy", 0), (" --join", 1)] {
            let (status, said) = says(&daemon, &format!("run --once-per 1d -w 50ms{more} {job} echo ran"));
            assert!(status == expected && said.contains(" was not run: "), "{job}{more}: {status} {said}");
        }
        let line = format!("run --once-per 1d {job} echo ran");
        let mut waiting = start(&daemon, &line);
        until_one_waits(&daemon, if gathers { "c" } else { in_the_way });
        stranger.release(in_the_way);
        assert_eq!(waiting.end().out, "ran\n", "{job}");
        let _stranger = holder(&daemon, if gathers { "c" } else { in_the_way });
        assert_eq!(says(&daemon, &line), skipped(), "{job}");
    }
    assert_eq!(says(&daemon, "last-run tape").1, "tape: no run is recorded\n");
}

/// Jobs have names in common. Each runs once, whatever the order of its names, and the stamp of an
/// earlier release counts for those that it may be about.
#[test]
fn jobs_that_share_a_name() {
    let daemon = Daemon::start();
    let run = |names: &str| says(&daemon, &format!("run --once-per 1d {names} echo ran"));
    for names in ["shop,tape", "crm,tape", "tape", "crm,shop"] {
        assert_eq!(run(names), ran(), "{names}");
    }
    for names in ["tape,shop", "tape,crm", "tape", "shop,crm"] {
        assert_eq!(run(names), skipped(), "{names}");
    }
    for lock in ["a", "b"] {
        assert_eq!(holder(&daemon, lock).request(json!({"op": "stamp", "lock": lock, "age_ms": 0}))["ok"], true);
        eventually("it is free", || peek(&daemon, lock)["locked"] == false);
    }
    assert_eq!([run("a,c"), run("a"), run("b,a"), run("a,c")], [ran(), skipped(), skipped(), skipped()]);
    assert_eq!(says(&daemon, "last-run --forget tape").0, 0);
    assert_eq!([run("shop,tape"), run("crm,tape"), run("crm,shop")], [ran(), ran(), skipped()]);
}

/// A job is running, and its run does not count yet. Runs at any daemon are skipped. When it has
/// been cut off, the next holder is a stranger.
#[test]
fn a_job_that_is_running() {
    let (daemon, other) = daemons();
    let mut running = start(&daemon, "run --once-per-success 1d x sleep 1000");
    running.tree.waits_for("sleep 1000");
    for at in [&daemon, &other] {
        assert_eq!(says(at, "run --once-per-success 1d x echo ran"), skipped());
    }
    nix::sys::signal::kill(running.tree.guard(), nix::sys::signal::Signal::SIGKILL).unwrap();
    running.end();
    let mut stranger = V1::connect(&daemon.tcp());
    eventually("the lock is free", || stranger.gets("x"));
    let (status, said) = says(&daemon, "run --once-per-success 1d -w 50ms x echo ran");
    assert!(status == 1 && said.contains("the job x was not run"), "{said}");
}

/// A job has left a process in the background, which keeps the lock. Runs at any daemon are skipped
/// until that has ended, and the next holder is a stranger.
#[test]
fn a_job_runs_as_long_as_its_background_processes() {
    let (daemon, other) = daemons();
    let working = tempfile::NamedTempFile::new().unwrap();
    let script = format!("while [ -e {} ]; do sleep 0.05; done >/dev/null 2>&1 &", working.path().display());
    let jobs = ["--once-per 1ms x", "--once-per-success 1ms y,z"];
    let _runs = jobs.map(|job| {
        let words: Vec<_> = ["run"].into_iter().chain(job.split(' ')).chain(["-c", &script]).collect();
        Running::start(command(&daemon.tcp(), &words))
    });
    for lock in ["x", "z"] {
        eventually("its end is recorded", || says(&daemon, &format!("ls --json {lock}")).1.contains("\"status\":0"));
    }
    // The other daemon takes some seconds, so this one is also asked long after the end.
    for at in [&daemon, &other, &daemon] {
        assert_eq!(jobs.map(|job| says(at, &format!("run {job} echo ran"))), [skipped(), skipped()]);
    }
    drop(working);
    let mut stranger = V1::connect(&daemon.tcp());
    eventually("the lock is free", || stranger.gets("x"));
    assert_eq!(says(&daemon, "run --once-per 0 -w 50ms x echo ran").0, 1);
}

/// A run takes longer than its period. The one that has waited for it does not repeat it, but a
/// later one is due.
#[test]
fn join_does_not_repeat_a_long_run() {
    let daemon = Daemon::start();
    let folder = tempfile::tempdir().unwrap();
    let go = folder.path().join("go");
    // The end comes well after the other run has begun, even if that never gets to look.
    let script = format!("echo begun; until [ -e {} ]; do sleep 0.01; done; sleep 2", go.display());
    let mut first = Running::start(command(&daemon.tcp(), &["run", "--once-per", "0", "--join", "x", "-c", &script]));
    first.says("begun");
    let mut second = start(&daemon, "run --once-per 0 --join x echo ran");
    until_one_waits(&daemon, "x");
    std::fs::write(go, "").unwrap();
    let second = second.end();
    assert_eq!((first.end().code(), second.code(), second.out + &second.err), (0, 0, String::new()));
    assert_eq!(says(&daemon, "run --once-per 0 --join x echo ran"), ran());
}

/// `--skip-if-busy` queues for a resource, and later runs are skipped meanwhile, whichever name
/// sorts first. A run that takes the same locks in the usual way causes no deadlock.
#[test]
fn skip_if_busy_waits_for_resources() {
    let (daemon, other) = daemons();
    for licence in ["a-licence", "licence"] {
        let line = format!("run --skip-if-busy --lease {licence}=1:1 build echo ran");
        let mut stranger = holder(&daemon, "build");
        assert_eq!(says(&other, &line), skipped(), "{licence}");
        stranger.release("build");
        stranger.acquire(licence);
        let (status, said) = says(&daemon, &line.replace("run ", "run -w 50ms "));
        assert!(status == 1 && said.contains("the job build was not run"), "{said}");
        eventually("it has left", || {
            ["build", "build.skip-if-busy"].iter().all(|it| peek(&daemon, it)["locked"] == false)
        });
        let mut queued = start(&daemon, &line);
        until_one_waits(&daemon, licence);
        for line in [line.as_str(), "run --skip-if-busy build echo ran"] {
            assert_eq!(says(&other, line), skipped(), "{line}");
        }
        let mut usual = start(&other, &format!("run --lease {licence}=1:1 build echo ran"));
        stranger.release(licence);
        assert_eq!([queued.end().out, usual.end().out], ["ran\n", "ran\n"], "{licence}");
    }
    let _licence = holder(&daemon, "licence");
    let plain = ended(command(&daemon.tcp(), &["run", "-n", "--lease", "licence", "build", "echo", "ran"]));
    assert_eq!((plain.code(), plain.out + &plain.err), (1, String::new()));
}

/// Rules that forbid the marker would let every run queue. The run is denied, and names the marker.
#[test]
fn skip_if_busy_needs_its_marker() {
    let folder = tempfile::tempdir().unwrap();
    let rules = folder.path().join("access.toml");
    let text = "[[rule]]\nwho = [\"anyone\"]\nnames = [\"build\", \"a-licence\"]\nmay = [\"lock\"]\n";
    std::fs::write(&rules, text).unwrap();
    let daemon = Daemon::setup().flag("--access", rules.to_str().unwrap()).start();
    let (status, said) = says(&daemon, "run --skip-if-busy --lease a-licence build echo ran");
    assert!(status == 77 && said.contains("build.skip-if-busy"), "{status} {said}");
}

/// At an older daemon, a holder on the host of a run that was cut off long ago is not that run.
#[test]
fn a_run_that_was_cut_off_at_an_older_daemon() {
    for (held_ms, expected) in [(3_600_000, 0), (1000, 1)] {
        let daemon = distrilock_testing::Scripted::start(move |request| match request["op"].as_str() {
            Some("acquire") => json!({"ok": false, "error": "timeout", "message": "it is held"}),
            Some("list") => json!({"ok": true, "more": false, "locks": [{
                "lock": "x", "mode": "exclusive", "waiters": [],
                "holders": [{"session": "s-1", "host": "db1", "mode": "exclusive", "since_ms": held_ms}],
                "attempt": {"age_ms": 3_600_000, "host": "db1"},
            }]}),
            _ => json!({"ok": false, "error": "bad_request", "message": "unknown field"}),
        });
        let run = ended(command(daemon.server(), &["run", "--once-per-success", "1d", "-w", "1m", "x", "true"]));
        assert_eq!(run.code(), expected, "{}", run.err);
    }
}

/// An older daemon cannot try one lock and wait for another. The run says what to do.
#[test]
fn skip_if_busy_at_an_older_daemon() {
    let daemon = distrilock_testing::Scripted::start(|request| match request.get("locks") {
        Some(_) => json!({"ok": false, "error": "bad_request", "message": "no variant of untagged enum Entry"}),
        None => json!({"ok": true, "lock": request["lock"]}),
    });
    let run = ended(command(daemon.server(), &["run", "--skip-if-busy", "--lease", "licence", "build", "echo", "ran"]));
    assert_eq!((run.code(), run.out.as_str()), (76, ""), "{}", run.err);
    assert!(run.err.contains("`--skip-if-busy`: upgrade distrilockd"), "{}", run.err);
}
