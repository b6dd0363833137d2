//! `run` and `elect` when a signal or a loss comes on top of another.

use std::fs;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use distrilock_testing::{DISTRILOCK, Daemon, Running, comes_true, command, ended, eventually, play};
use nix::sys::signal::{Signal, kill};
use serde_json::json;
use tempfile::TempDir;

/// The guard gets signals faster than it can read them. It still ends the job after a loss, and
/// after `--max-hold`.
#[test]
fn a_flood_of_signals_hides_neither_a_loss_nor_a_timer() {
    for (max_hold, status) in [("1h", 74), ("1", 124)] {
        let mut daemon = Daemon::start();
        let script = "trap '' HUP USR1 USR2; echo ready; exec sleep 1000";
        let mut job = Running::start(command(&daemon.tcp(), &["run", "--max-hold", max_hold, "x", "-c", script]));
        // On a busy machine, `--max-hold` may be over before the job is ready.
        eventually("it has begun", || job.out().contains("ready") || job.err().contains("--max-hold"));
        let Some(guard) = job.tree.find("lock-guard ") else { continue };
        let is_over = AtomicBool::new(false);
        let has_ended = thread::scope(|scope| {
            scope.spawn(|| {
                for signal in [Signal::SIGHUP, Signal::SIGUSR1, Signal::SIGUSR2].into_iter().cycle() {
                    if is_over.load(Ordering::Relaxed) || kill(guard, signal).is_err() {
                        return;
                    }
                }
            });
            if status == 74 {
                daemon.kill();
            }
            let has_ended = comes_true(|| job.tree.processes().is_empty());
            is_over.store(true, Ordering::Relaxed);
            has_ended
        });
        assert!(has_ended, "{}", job.err());
        assert_eq!(job.end().code(), status, "{}", job.err());
    }
}

/// CMD has succeeded, and a kick or a replacement crosses the last ping. That leaves the success
/// alone, unless the storage has lost one of the locks too, or does not say.
#[test]
fn a_revocation_does_not_hide_a_loss_in_the_storage() {
    // After a revocation, the guard waits only half a second for each answer. A busy machine takes
    // longer, so the guard's timers run a hundred times slower.
    const SLOW_CLOCK: &str = "#include <sys/syscall.h>
        #include <time.h>
        #include <unistd.h>
        int clock_gettime(clockid_t clock, struct timespec *time) {
            if (syscall(SYS_clock_gettime, clock, time) != 0) return -1;
            if (clock == CLOCK_MONOTONIC) {
                long long slow_ns = (time->tv_sec * 1000000000LL + time->tv_nsec) / 100;
                *time = (struct timespec){.tv_sec = slow_ns / 1000000000, .tv_nsec = slow_ns % 1000000000};
            }
            return 0;
        }";
    let library = TempDir::new().unwrap();
    fs::write(library.path().join("slow.c"), SLOW_CLOCK).unwrap();
    let built = Command::new("cc").args(["-shared", "-fPIC", "-o", "slow.so", "slow.c"]).current_dir(&library).status();
    assert!(built.expect("there is a C compiler").success());
    for (is_replaced, refusal, status) in
        [(false, Some("not_held"), 74), (false, Some("storage"), 74), (true, Some("lost"), 79), (false, None, 0)]
    {
        let folder = TempDir::new().unwrap();
        let pid_file = folder.path().join("pid");
        let (server, daemon) = play(move |mut peer| {
            peer.welcome("local");
            let acquire = peer.expect("acquire");
            peer.yes(&acquire, &json!({"locks": [{"lock": "x"}, {"lock": "y"}]}));
            let is_reaped = || {
                let pid = fs::read_to_string(&pid_file).unwrap_or_default();
                pid.ends_with('\n') && !fs::exists(format!("/proc/{}", pid.trim())).unwrap()
            };
            while let Some(request) = peer.request() {
                if request["op"] == "ping" && is_reaped() {
                    peer.send(&json!({"event": "revoke", "after_ms": 60_000, "by": "joe", "replaced": is_replaced}));
                    peer.send(&json!({"event": "lost", "lock": "y"}));
                }
                match refusal {
                    Some(word) if request["op"] == "verify" && request["lock"] == "y" => {
                        peer.no(&request, &json!({"error": word, "message": "its file is gone"}));
                    }
                    _ => peer.yes(&request, &json!({})),
                }
            }
        });
        let mut run = command(&server.to_string(), &["run", "x,y", "-c", "echo $$ >pid"]);
        run.current_dir(&folder).env("LD_PRELOAD", library.path().join("slow.so"));
        let run = ended(run);
        assert_eq!(run.code(), status, "{refusal:?}: {}", run.err);
        daemon.join().unwrap();
    }
}

/// CMD dies of a signal that was meant to make it reload. The host leads again, until TERM.
#[test]
fn a_signal_for_the_command_does_not_end_an_election() {
    let daemon = Daemon::start();
    let elections = [Signal::SIGHUP, Signal::SIGUSR1, Signal::SIGUSR2].map(|signal| {
        let elect =
            Running::start(command(&daemon.tcp(), &["elect", signal.as_str(), "-c", "echo leads; exec sleep 1000"]));
        elect.says("leads\n");
        elect.signal(signal);
        elect
    });
    for mut elect in elections {
        elect.says("leads\nleads\n");
        elect.signal(Signal::SIGTERM);
        assert_eq!(elect.end().code(), 143);
    }
}

/// An inner run has a process that no signal to a process group reaches, or one that is cleaning up
/// after such a signal. When the outer run loses its lock, each has had TERM exactly once.
#[test]
fn every_process_of_an_inner_run_is_asked_to_end_once() {
    // It ends a while after its first TERM, so that a second one would show.
    const WORK: &str = "trap 'echo got TERM; left=${left:-10}' TERM; echo ready; \
                        until [ \"$left\" = 0 ]; do sleep 0.05 & wait $!; left=${left:+$((left - 1))}; done";
    let left_behind = "$D run y -c 'sh -c \"$WORK\" &'";
    let in_own_session = "$D run y -c 'trap : TERM; setsid sh -c \"$WORK\" & wait; wait' &";
    let outlives_command = "$D run y -c 'sh -c \"$WORK\" & wait' &";
    let nested_twice = "export INNER='sh -c \"$WORK\" &'; $D run y -c '$D run z -c \"$INNER\"'";
    for (inner, is_stopping) in [
        (left_behind, true),
        (left_behind, false),
        (in_own_session, true),
        (outlives_command, true),
        (nested_twice, true),
    ] {
        let (mut daemon, inner_daemon) = (Daemon::start(), Daemon::start());
        let script = format!(
            "export DISTRILOCK_SERVER={}; {inner}
             trap 'echo asked' TERM; trap 'wait; exit' CONT; echo started
             while :; do sleep 0.02; done",
            inner_daemon.tcp()
        );
        let mut run = command(&daemon.tcp(), &["run", "--kill-after", "20", "x", "-c", &script]);
        run.env("D", DISTRILOCK).env("WORK", WORK).env("SHELL", "/bin/sh");
        let mut job = Running::start(run);
        job.says("ready");
        job.says("started");
        if is_stopping {
            job.signal(Signal::SIGTERM);
            job.says("asked");
        }
        daemon.kill();
        let run = job.end();
        assert_eq!((run.code(), run.out.matches("got TERM").count()), (74, 1), "{inner} {is_stopping}: {}", run.err);
    }
}
