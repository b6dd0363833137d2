//! Processes that a job leaves behind, and that keep its lock.

use distrilock_testing::{Daemon, Running, V1, command, eventually};
use nix::sys::signal::{Signal, kill};
use serde_json::json;

use super::support::{output, run};

/// A script that starts an agent, which closes the job's copy of the connection.
const AGENT: &str = "setsid sleep 1001 100>&- &";

const NEXT_NIGHT: &str = "run --once-per-success 10ms nightly echo ran";

/// Runs a night's job to its end.
fn night(daemon: &Daemon, options: &[&str], script: &str) -> Running {
    let arguments = [&["run", "--once-per-success", "10ms"], options, &["nightly", "bash", "-c", script]].concat();
    let mut running = Running::start(command(&daemon.tcp(), &arguments));
    assert_eq!(running.end().code(), 0);
    running
}

fn who_says(daemon: &Daemon, text: &str) {
    eventually(text, || run(daemon, "who nightly").out.contains(text));
}

/// A job leaves an agent. Every host names it, the next run warns, and its remedy works.
#[test]
fn an_agent_that_keeps_the_lock_is_named() {
    let daemon = Daemon::start();
    let other = Daemon::setup().directory(daemon.directory()).start();
    let first = night(&daemon, &[], AGENT);
    let agent = first.tree.waits_for("sleep 1001");
    let named = format!("sleep (pid {agent}, detached)");
    for host in [&other, &daemon] {
        who_says(host, &named);
        let skipped = run(host, NEXT_NIGHT);
        assert_eq!((skipped.code(), skipped.out.as_str()), (0, ""));
        assert!(skipped.err.contains(&named) && skipped.err.contains("add -o"), "{}", skipped.err);
    }
    // A run that is not due says nothing of the agent, only that the periods differ.
    let not_due = run(&daemon, "run --once-per-success 1d nightly echo ran");
    assert_eq!((not_due.code(), not_due.out.as_str(), not_due.err.lines().count()), (0, "", 1));
    assert!(not_due.err.contains("one per 10ms") && !not_due.err.contains(&named), "{}", not_due.err);

    let mut joiner =
        Running::start(command(&daemon.tcp(), &["run", "--once-per=10ms", "--join", "nightly", "echo", "ran"]));
    eventually("the joiner warns", || joiner.err().contains(&named));
    kill(agent, Signal::SIGTERM).unwrap();
    let joined = joiner.end();
    assert_eq!((joined.out.as_str(), joined.err.lines().count()), ("ran\n", 1));
    let _second = night(&daemon, &["-o"], AGENT);
    assert_eq!(output(&daemon, "run -n nightly echo ran"), "ran\n");
}

/// While a worker of the job goes on, the next run is skipped in silence, even beside an agent.
#[test]
fn a_worker_in_the_background_is_a_running_job() {
    let daemon = Daemon::start();
    let first = night(&daemon, &["--no-argv"], &format!("{AGENT} sleep 1002 &"));
    who_says(&daemon, &format!("kept by a process (pid {}), ", first.tree.waits_for("sleep 1002")));
    assert_eq!(output(&daemon, NEXT_NIGHT), "");
}

/// A command that exits with 69 itself has started, so its worker is a running job too.
#[test]
fn a_status_of_69_can_be_the_commands_own() {
    let daemon = Daemon::start();
    let line = ["run", "--once-per-success", "10ms", "nightly", "sh", "-c", "sleep 1002 & exit 69"];
    let mut first = Running::start(command(&daemon.tcp(), &line));
    assert_eq!(first.end().code(), 69);
    assert_eq!(output(&daemon, NEXT_NIGHT), "");
}

/// A list that is too long or not printable is refused, and the session continues.
#[test]
fn the_list_of_processes_has_limits() {
    let daemon = Daemon::start();
    let mut session = V1::connect(&daemon.tcp());
    for (count, name, is_accepted) in [
        (9, "a".to_owned(), false),
        (1, "a".repeat(65), false),
        (1, "a\n".to_owned(), false),
        (8, "a".repeat(64), true),
    ] {
        let processes = vec![json!({"pid": 1, "name": name}); count];
        assert_eq!(session.request(json!({"op": "background", "processes": processes}))["ok"], is_accepted);
    }
}
