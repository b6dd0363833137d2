//! Daemons that go away and come back: `--retry`, and `elect`.

use std::time::{Duration, Instant};

use distrilock_testing::{Daemon, Keyboard, Proxy, Running, V1, command, ended, eventually, in_real_time};
use nix::sys::signal::Signal;

/// A daemon at the same address and on the same directory as one that has ended.
fn again(ended: &Daemon, address: &str) -> Daemon {
    Daemon::setup().directory(ended.directory()).tcp(address).start()
}

/// The daemon is killed while a run waits: it queues again at the next one, and runs. Without
/// `--retry`, the wait ends.
#[test]
fn a_wait_survives() {
    let mut first = Daemon::setup().tcp("127.0.0.1:0").start();
    let server = first.tcp();
    let mut holder = V1::connect(&server);
    holder.acquire("x");
    let mut waiting = Running::start(command(&server, &["run", "--retry", "1m", "x", "echo", "ran"]));
    let waits = |looks: &mut V1| looks.request(serde_json::json!({"op": "peek", "lock": "x"}))["waiters"] == 1;
    eventually("it waits", || waits(&mut holder));
    first.kill();
    eventually("it says so", || waiting.err().contains("trying again"));
    let second = again(&first, &server);
    let run = waiting.end();
    assert_eq!((run.code(), run.out.as_str()), (0, "ran\n"), "{}", run.err);
    drop(second);
    let lost = ended(command(&server, &["run", "--retry", "0.5", "x", "echo", "ran"]));
    assert_eq!((lost.code(), lost.out.as_str()), (68, ""), "{}", lost.err);
}

/// The daemon is too busy to answer the first attempt in time. The run prints nothing, since cron
/// would mail it.
#[test]
fn a_timeout_is_retried_in_silence() {
    let daemon = Daemon::start();
    let busy = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let server = busy.local_addr().unwrap().to_string();
    let words = ["run", "--retry", "1m", "--connect-timeout", "0.2", "x", "echo", "ran"];
    let mut waiting = Running::start(command(&server, &words));
    // Each attempt gets no answer. The second one shows that the first has been given up.
    let attempts = [(); 2].map(|()| busy.accept().unwrap());
    assert_eq!(waiting.err(), "");
    drop((attempts, busy));
    eventually("it reports a refused connection", || waiting.err().contains("trying again"));
    let _next = again(&daemon, &server);
    let run = waiting.end();
    assert_eq!((run.code(), run.out.as_str()), (0, "ran\n"), "{}", run.err);
}

/// Connecting takes longer than the 2 s of a try, as when a name server is down.
#[test]
fn a_scheduled_run_has_as_long_to_connect_as_any_other() {
    let daemon = Daemon::start();
    let proxy = Proxy::start(&daemon.tcp());
    proxy.stall(true);
    let runs = ["run --once-per day a echo ran", "run --once-per-success day --retry 1m b echo ran"].map(|line| {
        let words: Vec<&str> = line.split(' ').collect();
        Running::start(in_real_time(command(&proxy.address(), &words)))
    });
    let began = Instant::now();
    eventually("a try would have given up", || began.elapsed() > Duration::from_secs(3));
    proxy.stall(false);
    for mut running in runs {
        let run = running.end();
        assert_eq!((run.code(), run.out.as_str(), run.err.as_str()), (0, "ran\n", ""));
    }
}

/// README's cron line fires on two hosts while the daemon is down. The job runs once when it is
/// back.
#[test]
fn the_cron_line_of_the_readme_outlasts_a_reboot() {
    let readme = include_str!("../../README.md");
    let line = readme.lines().find_map(|line| line.strip_prefix("    0 3 * * *  root  distrilock "));
    let (options, _job) = line.and_then(|line| line.split_once(" -- ")).expect("a line for cron");
    let words: Vec<&str> = options.split(' ').chain(["echo", "ran"]).collect();
    let mut first = Daemon::setup().tcp("127.0.0.1:0").start();
    let server = first.tcp();
    first.terminate();
    let hosts = [Running::start(command(&server, &words)), Running::start(command(&server, &words))];
    eventually("both have found no daemon", || hosts.iter().all(|host| host.err().contains("trying again")));
    let _second = again(&first, &server);
    let [one, other] = hosts.map(|mut host| host.end());
    assert_eq!((one.code(), other.code()), (0, 0), "{}{}", one.err, other.err);
    assert_eq!(one.out + &other.out, "ran\n");
}

/// The daemon in whose queue a run waits is killed, and the next server has another lock directory,
/// where others do not see who holds the lock: the run says so.
#[test]
fn a_wait_moves_to_another_directory() {
    let (mut first, second) = (Daemon::start(), Daemon::start());
    let mut holder = V1::connect(&first.tcp());
    holder.acquire("x");
    let servers = format!("{},{}", first.tcp(), second.tcp());
    let mut waiting = Running::start(command(&servers, &["run", "-v", "--retry", "1m", "x", "echo", "ran"]));
    // A peek can show the waiter before its `hello` is answered, which names the directory.
    eventually("it waits", || waiting.err().contains("waiting for x"));
    first.kill();
    let run = waiting.end();
    assert_eq!((run.code(), run.out.as_str()), (0, "ran\n"), "{}", run.err);
    assert!(run.err.contains(&format!("{} has another lock directory", second.tcp())), "{}", run.err);
}

/// A lock that is held is never acquired again on the quiet: the daemon's end ends CMD.
#[test]
fn a_held_lock_does_not() {
    let mut first = Daemon::setup().tcp("127.0.0.1:0").start();
    let server = first.tcp();
    let mut running = Running::start(command(&server, &["run", "--retry", "1m", "x", "-c", "echo runs; sleep 1000"]));
    running.says("runs");
    first.kill();
    let _second = again(&first, &server);
    assert_eq!(running.end().code(), 74);
    assert_eq!(running.out(), "runs\n");
    running.tree.assert_gone();
}

/// `elect` runs CMD on one host of two; if that one's CMD ends, the other host gets its turn, and a
/// signal ends each for good. But one that asks CMD for something, such as HUP to reload, can be
/// sent to all hosts.
#[test]
fn elect_runs_on_one_host_at_a_time() {
    let daemon = Daemon::start();
    let server = daemon.tcp();
    let script = "trap '' HUP USR1 USR2; echo leads; exec sleep 1000";
    let elect = || Running::start(command(&server, &["elect", "web", "-c", script]));
    let mut first = elect();
    first.says("leads\n");
    let mut second = elect();
    let mut looks = V1::connect(&server);
    eventually("it waits", || looks.request(serde_json::json!({"op": "peek", "lock": "web"}))["waiters"] == 1);
    for signal in [Signal::SIGHUP, Signal::SIGUSR1, Signal::SIGUSR2] {
        second.signal(signal);
    }
    nix::sys::signal::kill(first.tree.waits_for("sleep 1000"), Signal::SIGKILL).expect("it is ours");
    second.says("leads\n");
    // It pauses, or waits again.
    first.signal(Signal::SIGHUP);
    eventually("the first waits again", || {
        looks.request(serde_json::json!({"op": "peek", "lock": "web"}))["waiters"] == 1
    });
    assert_eq!(first.out(), "leads\n");
    second.signal(Signal::SIGTERM);
    assert_eq!(second.end().code(), 143);
    second.tree.assert_gone();
    eventually("the first leads again", || first.out() == "leads\nleads\n");
    first.signal(Signal::SIGTERM);
    assert_eq!(first.end().code(), 143);
    first.tree.assert_gone();
}

/// CMD has no input. At a terminal it would get Ctrl-C, which is meant to end the election.
#[test]
fn an_elected_command_reads_no_input() {
    let daemon = Daemon::start();
    let mut elect = command(&daemon.tcp(), &["elect", "web", "-c", "cat; echo leads; exec sleep 1000"]);
    let (input, _keys) = std::io::pipe().unwrap();
    elect.stdin(input);
    Running::start(elect).says("leads\n");
}

/// The elected CMD crashes, and its helper lives on. The helper may be at work, so it keeps the
/// lock for now. `elect` says that, and the other host takes over after the helper.
#[test]
fn the_helper_of_a_crashed_service_holds_up_the_election() {
    let daemon = Daemon::start();
    let server = daemon.tcp();
    let elect = |script| Running::start(command(&server, &["elect", "web", "-c", script]));
    let first = elect("sleep 2000 & echo leads; exec sleep 1000");
    first.says("leads\n");
    let helper = first.tree.waits_for("sleep 2000");
    let second = elect("echo leads; exec sleep 3000");
    let mut looks = V1::connect(&server);
    eventually("it waits", || looks.request(serde_json::json!({"op": "peek", "lock": "web"}))["waiters"] == 1);
    nix::sys::signal::kill(first.tree.waits_for("sleep 1000"), Signal::SIGKILL).expect("it is ours");
    eventually("it explains", || first.err().contains("no host can take over until the processes"));
    assert!(first.err().contains("what it has left behind gets 30 s to end"), "{}", first.err());
    assert_eq!(second.out(), "");
    nix::sys::signal::kill(helper, Signal::SIGKILL).expect("it is ours");
    second.says("leads\n");
}

/// CMD exits with status 0, or the user ends the election. Its helper gets no limit.
#[test]
fn the_helper_of_a_service_that_has_not_failed_is_left_alone() {
    let daemon = Daemon::start();
    let elect = |name, script| Running::start(command(&daemon.tcp(), &["elect", name, "-c", script]));
    let finished = elect("finished", "sleep 2000 &");
    eventually("it explains", || finished.err().contains("no host can take over until the processes"));
    let mut ended = elect("ended", "setsid sleep 2000 & exec sleep 1000");
    ended.tree.waits_for("sleep 2000");
    ended.signal(Signal::SIGTERM);
    assert_eq!(ended.end().code(), 143);
    for elect in [finished, ended] {
        assert!(!elect.err().contains("has failed"), "{}", elect.err());
        elect.tree.waits_for("sleep 2000");
    }
}

/// The daemon of an elected host is killed: CMD ends at once, and runs again when there is a
/// daemon.
#[test]
fn elected_through_an_outage() {
    let mut first = Daemon::setup().tcp("127.0.0.1:0").start();
    let server = first.tcp();
    let mut elect = Running::start(command(&server, &["elect", "web", "-c", "echo leads; exec sleep 1000"]));
    elect.says("leads\n");
    let leader = elect.tree.waits_for("sleep 1000");
    first.kill();
    eventually("the leader has ended", || elect.tree.find("sleep 1000") != Some(leader));
    let _second = again(&first, &server);
    eventually("it leads again", || elect.out() == "leads\nleads\n");
    elect.signal(Signal::SIGINT);
    assert_eq!(elect.end().code(), 130);
    elect.tree.assert_gone();
}

/// `kill %1` ends an election that is stopped, even if CMD handles the signal and exits with 0.
#[test]
fn a_stopped_election() {
    let daemon = Daemon::start();
    let mut keyboard = Keyboard::with_shell(&daemon.tcp());
    let script = "trap \"exit 0\" TERM; sleep 1000 & echo leads $((6*7)); wait";
    keyboard.press(&format!("$D elect web -- sh -c '{script}'\n"));
    keyboard.shows("leads 42", 1);
    keyboard.press("\x1a");
    keyboard.shows("Stopped", 1);
    // The shell may take a moment to notice that its job has continued.
    keyboard.press("kill %1; while jobs %1 2>/dev/null | grep -q .; do sleep 0.1; done; echo ended $((6*7))\n");
    keyboard.shows("ended 42", 1);
}

/// The terminal closes, and the shell sends HUP to its jobs: elections in the background end, the
/// one that leads, even if CMD cleans up and exits with 0, and the one that waits.
#[test]
fn an_election_ends_with_its_terminal() {
    let daemon = Daemon::start();
    let mut keyboard = Keyboard::with_shell(&daemon.tcp());
    let script = "trap \"exit 0\" HUP; sleep 1000 & wait";
    // A shell that reads from the terminal may find its end before the signal, and tell nobody.
    keyboard.press(&format!("for host in 1 2; do $D elect web -- sh -c '{script}' & done; wait\n"));
    keyboard.waits_for("sleep 1000");
    let mut looks = V1::connect(&daemon.tcp());
    eventually("one waits", || looks.request(serde_json::json!({"op": "peek", "lock": "web"}))["waiters"] == 1);
    keyboard.hang_up().tree.goes();
}

/// Options that would end an election, or let two hosts lead, are refused.
#[test]
fn what_elect_refuses() {
    for option in [&["-n"][..], &["-w", "1"], &["--on-lost", "warn"], &["--run-anyway"], &["-F"], &["-o"]] {
        let run = ended(command("", &[&["elect"], option, &["web", "true"]].concat()));
        assert_eq!(run.code(), 64, "{option:?}: {}", run.err);
        assert!(run.err.contains("elect"), "{}", run.err);
    }
}
