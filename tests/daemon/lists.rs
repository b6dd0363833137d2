//! Lists with many jobs, and lists of which a part is missing: these say so.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};

use distrilock_testing::{Daemon, V1, command, ended, eventually, hold_file};
use serde_json::{Value, json};

/// Records a run of a job that has failed.
fn record(session: &mut V1, lock: &str) {
    session.acquire(lock);
    let stamp = json!({"op": "stamp", "lock": lock, "age_ms": 5, "period_ms": 60_000, "status": 3});
    assert_eq!(session.request(stamp)["ok"], true);
    session.release(lock);
}

/// Asks until the daemon has had the time to read: on a busy machine, it may seem to hang.
fn listed(session: &mut V1, request: &Value) -> Value {
    let mut reply = Value::Null;
    eventually("the runs are read", || {
        reply = session.request(request.clone());
        reply["error"] != "storage"
    });
    reply
}

fn names(reply: &Value) -> Vec<&str> {
    reply["locks"].as_array().expect("a list").iter().map(|lock| lock["lock"].as_str().expect("a name")).collect()
}

fn own_folder(daemon: &Daemon) -> PathBuf {
    let folder = daemon.directory().join(".distrilock");
    fs::create_dir_all(&folder).expect("it can be written");
    folder
}

fn copy_job(folder: &Path, from: &str, to: &str) {
    for (kind, suffix) in [("stamps", "run"), ("ends", "end")] {
        let path = |name: &str| folder.join(format!("{kind}/{name}.{suffix}"));
        fs::copy(path(from), path(to)).expect("it can be written");
    }
}

/// Jobs fill several pages. All are listed, one can be asked for alone, and a run that has just
/// been recorded is in the next list.
#[test]
fn jobs_on_several_pages() {
    let daemon = Daemon::start();
    let mut session = V1::connect(&daemon.tcp());
    record(&mut session, "job-0");
    (1..600).for_each(|n| copy_job(&own_folder(&daemon), "job-0", &format!("job-{n}")));
    let failed = |arguments: &[&str]| {
        let mut out = None;
        eventually("the list is complete", || {
            out = Some(ended(command(&daemon.tcp(), arguments))).filter(|run| run.code() == 0).map(|run| run.out);
            out.is_some()
        });
        out.unwrap().lines().filter(|line| line.contains("with status 3")).count()
    };
    assert_eq!([failed(&["ls"]), failed(&["ls", "job-7", "job-599", "job"]), failed(&["ls", "job-7?"])], [600, 2, 10]);
    let one = listed(&mut session, &json!({"op": "list", "all": true, "runs": true, "lock": "job-7"}));
    assert_eq!((names(&one), &one["more"]), (vec!["job-7"], &json!(false)));
    assert_eq!(listed(&mut session, &json!({"op": "list", "all": true, "runs": true}))["more"], true);
    record(&mut session, "new");
    assert_eq!(names(&listed(&mut session, &json!({"op": "list", "all": true, "runs": true, "after": "k"}))), ["new"]);
    assert_eq!(session.request(json!({"op": "list", "lock": "job-7"}))["error"], "bad_request");
}

/// The records of jobs cannot be read. `ls` shows the locks, and fails.
#[test]
fn jobs_that_cannot_be_read() {
    let daemon = Daemon::start();
    let mut session = V1::connect(&daemon.tcp());
    session.acquire("held");
    File::create(own_folder(&daemon).join("stamps")).unwrap();
    for arguments in [&["ls"][..], &["ls", "--json"]] {
        let run = ended(command(&daemon.tcp(), arguments));
        assert!(run.code() == 71 && run.out.contains("held"), "{} {}", run.out, run.err);
        assert!(run.err.contains("the list is incomplete") && run.err.contains("when jobs ran"), "{}", run.err);
    }
    assert_eq!(ended(command(&daemon.tcp(), &["ls", "--here"])).code(), 0);
}

/// A running daemon has a board that this one cannot read. Lists say so for as long as it runs.
#[test]
fn a_board_that_cannot_be_read() {
    // Whoever has a Unix socket to themselves may kick.
    let folder = tempfile::TempDir::new().unwrap();
    let socket = format!("unix:{}", folder.path().join("socket").display());
    let daemon = Daemon::setup().tcp("127.0.0.1:0").tcp(&socket).script("umask 0077").start();
    let path = own_folder(&daemon).join("board-later");
    // Closing any other descriptor of the file would drop this process's lock (fcntl_locking(2)).
    let mut running = hold_file(&path);
    running.write_all(b"distrilock board 9 of a later release").unwrap();
    let says = |arguments: &[&str]| ended(command(&socket, arguments));
    for arguments in [&["ls"][..], &["ls", "nightly"]] {
        eventually("ls fails for that reason", || {
            let run = says(arguments);
            run.code() == 71 && run.err.contains("cannot read 1 of the files .distrilock/board-*")
        });
    }
    assert!(says(&["status", "--json"]).out.contains("\"incomplete\":"));
    let mut session = V1::connect(&daemon.tcp());
    assert!(session.request(json!({"op": "list", "all": true}))["incomplete"].is_string());
    assert!(session.request(json!({"op": "list"}))["incomplete"].is_null());
    session.request(json!({"op": "acquire", "lock": "nightly", "mode": "shared"}));
    for arguments in [&["peek", "nightly"][..], &["who", "nightly"], &["kick", "--reason", "test", "nightly"]] {
        assert!(says(arguments).err.contains("the list is incomplete"), "{arguments:?}");
    }
    drop(running);
    eventually("the list is complete", || says(&["ls"]).code() == 0);
}

/// Another daemon has more locks than it shows. `ls NAME` fails only if a holder may be among them.
#[test]
fn names_beside_a_large_daemon() {
    distrilock_testing::raise_descriptor_limit();
    let large = Daemon::start();
    let _sessions = [0, 1, 2, 3, 4].map(|part| {
        let mut session = V1::connect(&large.tcp());
        (0..820).for_each(|item| session.send(&json!({"op": "acquire", "lock": format!("item-{part}-{item}")})));
        (0..820).for_each(|_| assert_eq!(session.receive()["ok"], true));
        session
    });
    let daemon = Daemon::setup().directory(large.directory()).start();
    let mut session = V1::connect(&daemon.tcp());
    session.acquire("mine");
    session.request(json!({"op": "acquire", "lock": "shared", "mode": "shared"}));
    let _unseen = hold_file(&daemon.file("unseen"));
    let ls = |names: &[&str]| ended(command(&daemon.tcp(), &[&["ls", "--json"], names].concat()));
    for names in [&["shared"][..], &["mine", "unseen"]] {
        eventually("ls fails for that reason", || {
            let run = ls(names);
            println!("ls {names:?} ends with {}: {}", run.code(), run.err);
            run.code() == 71 && run.err.contains("more locks than they show")
        });
    }
    eventually("the lock directory answers in time", || {
        let run = ls(&["mine", "free"]);
        assert!(!run.err.contains("more locks than they show"), "{}", run.err);
        (run.code(), run.out.lines().count(), &*run.err) == (0, 1, "")
    });
}
