//! What runs ask of the queue: `--replace`, `--sequence` and `--priority`, and the same in the
//! library.

use std::time::Duration;

use distrilock_testing::queue::enqueue;
use distrilock_testing::{Daemon, Running, Scripted, TIMEOUT, V1, command, ended, eventually};
use nix::sys::signal::Signal;
use serde_json::json;

use distrilock_client::blocking::Client;
use distrilock_client::{AcquireError, LostError, Replace};

/// Starts the command with these words.
fn start(server: &str, line: &str) -> Running {
    Running::start(command(server, &line.split(' ').collect::<Vec<_>>()))
}

fn until_waiting(server: &str, count: usize) {
    let mut looker = V1::connect(server);
    eventually("they wait", || looker.request(json!({"op": "peek", "lock": "x"}))["waiters"] == count);
}

/// A newer run ends the one that waits, and with `all` the holder too. They say who did it, and
/// neither try again nor run anyway. A run without `--replace` keeps its place.
#[test]
fn newer_runs_replace_older_ones() {
    let daemon = Daemon::start();
    let server = daemon.tcp();
    let mut first = start(&server, "run --replace=waiting x sleep 1000");
    first.tree.waits_for("sleep 1000");
    let mut second = start(&server, "run --replace=waiting --retry 1h --run-anyway x echo second");
    let mut other = start(&server, "run x echo other");
    until_waiting(&server, 2);
    let is_replaced = |running: &mut Running, by: &str| {
        let run = running.end();
        assert!(run.code() == 79 && run.out.is_empty(), "{run:?}");
        assert!(run.err.contains("replaced by a newer request of ") && run.err.contains(by), "{run:?}");
    };
    let mut third = start(&server, "run --replace=waiting --note v3 x echo third");
    is_replaced(&mut second, ", v3");
    let mut fourth = start(&server, "run --replace all --note v4 x echo fourth");
    is_replaced(&mut third, ", v4");
    is_replaced(&mut first, ", v4");
    first.tree.assert_commands_gone();
    assert_eq!([other.end().out, fourth.end().out], ["other\n", "fourth\n"]);
}

/// A lower number exits with 79 and runs nothing, whatever else it says; an equal one runs again. A
/// lease has no number. The verb shows the number and resets it.
#[test]
fn a_lower_sequence_number_runs_nothing() {
    let daemon = Daemon::start();
    let says = |line: &str| {
        let run = start(&daemon.tcp(), line).end();
        (run.code(), run.out)
    };
    assert_eq!(says("sequence x"), (0, "x: no sequence number is recorded\n".into()));
    for _ in 0..2 {
        assert_eq!(says("run --sequence 7 --note v7 --lease pool=1:2 x echo ran"), (0, "ran\n".into()));
    }
    for options in ["-n", "-s", "-F", "--slots 2", "--replace=all", "--run-anyway", "--once-per 1d", "--retry 1h"] {
        assert_eq!(says(&format!("run --sequence 6 {options} x echo ran")), (79, String::new()), "{options}");
    }
    assert_eq!(says("run --sequence 6 a,x echo ran").0, 79);
    assert_eq!(says("run --sequence 1 --lease pool=1:2 a echo ran"), (0, "ran\n".into()));
    assert_eq!(says("run x echo rollback"), (0, "rollback\n".into()));
    let (_, shown) = says("sequence x");
    assert!(shown.starts_with("x: 7, by ") && shown.ends_with(", v7\n"), "{shown}");
    assert_eq!(says("sequence --reset x"), (0, "x: reset; the number was 7\n".into()));
    assert_eq!(says("run --sequence 0 x echo ran"), (0, "ran\n".into()));
}

/// Runs of two names share a pool. The newer one replaces the older run of its own name only.
#[test]
fn a_lease_replaces_nobody() {
    let daemon = Daemon::start();
    let run = |line: &str| start(&daemon.tcp(), &format!("run --replace=all --lease pool=1:4 {line}"));
    let (mut one, mut two) = (run("one sleep 1000"), run("two sleep 1000"));
    one.tree.waits_for("sleep 1000");
    two.tree.waits_for("sleep 1000");
    assert_eq!((run("one true").end().code(), one.end().code()), (0, 79));
    two.signal(Signal::SIGTERM);
    assert_eq!(two.end().code(), 128 + 15);
}

/// A daemon that cannot tell a lease from a name is asked as before, with a warning, unless the run
/// has a number.
#[test]
fn a_lease_at_an_old_daemon() {
    let daemon = Scripted::start(|request| match request["locks"][1]["resource"].is_null() {
        true => json!({"ok": false, "error": "timeout", "message": "too late"}),
        false => {
            let message = "\"locks\": data did not match any variant of untagged enum Entry";
            json!({"ok": false, "error": "bad_request", "message": message})
        }
    });
    let run = start(daemon.server(), "run --replace=all --lease pool=1:2 x true").end();
    assert!(run.code() == 1 && run.err.contains("too old to tell a --lease from NAME"), "{run:?}");
    let run = start(daemon.server(), "run --sequence 1 --lease pool=1:2 x true").end();
    assert!(run.code() == 76 && run.err.contains("too old for the option `--sequence`"), "{run:?}");
}

/// `--any` leaves a name with free slots to one who waits for all of it at another daemon.
#[test]
fn any_passes_nobody() {
    let one = Daemon::start();
    let two = Daemon::setup().directory(one.directory()).start();
    let mut holder = V1::connect(&one.tcp());
    assert_eq!(holder.request(json!({"op": "acquire", "lock": "x", "slots": 4}))["ok"], true);
    let any = || start(&one.tcp(), "run --slots 4 --any x,y printenv DISTRILOCK_LOCK").end().out;
    assert_eq!(any(), "x\n");
    let _maintenance = enqueue(V1::connect(&two.tcp()), "x", json!({}));
    // Until the first daemon has read of that waiter, a run may pass it.
    eventually("a run takes the other name", || any() == "y\n");
}

/// `--any` finds the free name, although it may not wait for all those before it.
#[test]
fn any_beyond_a_limit() {
    let daemon = Daemon::setup().flag("--waits-per-session", "1").start();
    let mut holder = V1::connect(&daemon.tcp());
    ["a", "b"].into_iter().for_each(|lock| holder.acquire(lock));
    assert_eq!(start(&daemon.tcp(), "run --any a,b,c printenv DISTRILOCK_LOCK").end().out, "c\n");
}

/// Runs get the lock in the order of their priorities, as their fences show.
#[test]
fn higher_priorities_come_first() {
    let daemon = Daemon::start();
    let server = daemon.tcp();
    let mut holder = V1::connect(&server);
    holder.acquire("x");
    let runs = [(1, -1), (2, 0), (3, 5)].map(|(count, priority)| {
        let run = start(&server, &format!("run --fence --priority {priority} x printenv DISTRILOCK_FENCE"));
        until_waiting(&server, count);
        run
    });
    holder.release("x");
    let fences = runs.map(|mut run| run.end().out.trim().parse::<u64>().unwrap());
    assert!(fences[0] > fences[1] && fences[1] > fences[2], "{fences:?}");
}

/// A daemon that does not know an option is called too old. `run` has asked it for the time that
/// `--kill-after` needs.
#[test]
fn an_old_daemon() {
    let daemon = Scripted::start(|request| {
        let member = ["replace", "sequence"].into_iter().find(|it| !request[it].is_null()).unwrap_or("priority");
        json!({"ok": false, "error": "bad_request", "message": format!("unknown field `{member}`, expected one of `op`")})
    });
    for (option, value) in [("replace", "all"), ("priority", "1"), ("sequence", "0")] {
        let run = start(daemon.server(), &format!("run --{option} {value} --kill-after 12 x true")).end();
        assert!(run.code() == 76 && run.err.contains(&format!("too old for the option `--{option}`")), "{run:?}");
    }
    assert_eq!(daemon.heard("acquire")[0]["stop_ms"], 14_000);
}

/// `sequence` calls a daemon too old if it does not know the op, and passes on any other refusal.
#[test]
fn only_an_unknown_op_means_too_old() {
    for (word, part) in [("unknown_op", "too old for the option `--sequence`"), ("bad_request", "its own cause")] {
        let daemon = Scripted::start(move |_| json!({"ok": false, "error": word, "message": "its own cause"}));
        for line in ["sequence x", "sequence --reset x"] {
            let run = start(daemon.server(), line).end();
            assert!(run.code() == 76 && run.err.contains(part), "{run:?}");
            assert_eq!(run.err.contains("too old"), word == "unknown_op", "{run:?}");
        }
    }
}

/// Options that do not fit are refused before any daemon is asked.
#[test]
fn what_does_not_fit() {
    for (line, part) in [
        ("run --priority 101 x true", "-100 to 100"),
        ("run --replace x true", "waiting, all"),
        ("run --replace=all -n x true", "has to wait"),
        ("run --replace=all --once-per 1d x true", "has to wait"),
        ("try --replace=all x", "has to wait"),
        ("run --replace=all -F x true", "--no-fork"),
        ("run --replace=all --any x,y true", "--any"),
        ("run --sequence 1 --any x,y true", "--any"),
        ("run --sequence 9007199254740992 x true", "9007199254740991"),
        ("run --sequence 1.5 x true", "--sequence"),
        ("elect --replace=all x true", "--replace does not fit"),
        ("hold --unit u --replace=all x", "--replace does not fit"),
    ] {
        let run = ended(command("unix:/nonexistent", &line.split(' ').collect::<Vec<_>>()));
        assert!(run.code() == 64 && run.err.contains(part), "{line}: {run:?}");
    }
}

/// A program that is replaced learns of it. If it does not release the lock, the daemon ends its
/// session when its time to stop is over.
#[test]
fn a_program_is_replaced() {
    let daemon = Daemon::start();
    let servers = [daemon.tcp().parse().unwrap()];
    let old = Client::builder().stop_within(Duration::from_millis(50)).connect_blocking(&servers).unwrap();
    let new = Client::connect(&servers).unwrap();
    let held = old.lock("x").replace(Replace::Waiting).wait().acquire().unwrap();
    for wrong in [new.lock("x").replace(Replace::All), new.lock("x").priority(-101)] {
        assert!(matches!(wrong.acquire(), Err(AcquireError::BadRequest { .. })));
    }
    let _next = new.lock("x").priority(1).replace(Replace::All).wait_at_most(TIMEOUT).acquire().unwrap();
    assert!(matches!(held.lost_within(TIMEOUT), Some(LostError::Replaced { after, .. }) if after.as_millis() <= 50));
}
