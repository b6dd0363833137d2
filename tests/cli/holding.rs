//! `distrilock lock` in scripts: what ends a hold, and what is said where that is a surprise.

use std::process::{Command, Stdio};

use distrilock_testing::{DISTRILOCK, Daemon, Running, V1, command, ended, eventually, lacks_program, not_run};
use nix::sys::signal::{Signal, kill, killpg};

/// A script with the command in `$D`.
fn script(server: &str, text: &str) -> Command {
    let mut shell = Command::new("sh");
    shell.args(["-c", text]).env("D", DISTRILOCK).env("DISTRILOCK_SERVER", server).stdin(Stdio::null());
    shell
}

/// A job in the background has an empty input: the lock is released at once, which is said, with
/// what to do instead. `-q` keeps that quiet.
#[test]
fn in_the_background() {
    let daemon = Daemon::start();
    let server = daemon.tcp();
    let run = ended(script(&server, "$D lock x & wait $!; echo $?"));
    assert!(run.out.contains("\"held\":true") && run.out.ends_with("\n0\n"), "{}", run.out);
    assert!(run.err.contains("released at once") && run.err.contains("lock --fd 9 x || exit"), "{}", run.err);
    let quiet = ended(script(&server, "$D lock -q x & wait $!; echo $?"));
    assert_eq!((quiet.out.contains("\"held\":true"), quiet.err.as_str()), (true, ""));
    // An input that somebody else ends is the usual way.
    let plain = ended(script(&server, ": | $D lock x"));
    assert_eq!((plain.code(), plain.err.as_str()), (0, ""));
}

/// `--until-signal` holds whatever the input is, and a signal releases.
#[test]
fn until_a_signal() {
    let daemon = Daemon::start();
    let server = daemon.tcp();
    let mut lock = Running::start(command(&server, &["lock", "--until-signal", "x"]));
    lock.says("held");
    assert!(!V1::connect(&server).gets("x"));
    lock.signal(Signal::SIGTERM);
    assert_eq!((lock.end().code(), lock.err()), (0, String::new()));
    assert!(V1::connect(&server).gets("x"));
}

/// `--pid` holds until that process ends, however it ends, and also ends a wait that nobody needs
/// any more. A process that is not there is a mistake.
#[test]
fn until_a_process_ends() {
    let daemon = Daemon::start();
    let server = daemon.tcp();
    let mut process = Command::new("sleep");
    process.arg("1000");
    let mut sleep = Running::start(process);
    let pid = sleep.pid().to_string();
    let mut lock = Running::start(command(&server, &["lock", "--pid", &pid, "x"]));
    lock.says("held");
    let mut waits = Running::start(command(&server, &["lock", "--pid", &pid, "x"]));
    let mut looks = V1::connect(&server);
    eventually("it waits", || looks.request(serde_json::json!({"op": "peek", "lock": "x"}))["waiters"] == 1);
    sleep.signal(Signal::SIGKILL);
    sleep.end();
    assert_eq!((lock.end().code(), waits.end().code(), waits.out()), (0, 0, String::new()));
    assert!(looks.gets("x"));
    let gone = ended(command(&server, &["lock", "--pid", &pid, "x"]));
    assert_eq!(gone.code(), 64, "{}", gone.err);
    assert!(gone.err.contains(&pid), "{}", gone.err);
}

/// A script's whole job gets signals, as from a terminal and from a service manager. The lock lasts
/// until the script ends, or kills the process that holds it.
#[test]
fn signals_to_the_job_leave_the_lock_to_its_cleanup() {
    let daemon = Daemon::start();
    let mut looks = V1::connect(&daemon.tcp());
    for (option, end) in [("--until-closed", "exit"), ("--pid $$", "exit"), ("--until-closed", "kill $!")] {
        let text = format!(
            "exec 9< <(exec $D lock {option} x); read -r held <&9; trap : INT TERM HUP
             trap 'kill 0; echo signalled' USR2; echo ready
             while :; do sleep 0.05; if [ -e \"$CUE\" ]; then CUE=; {end}; fi; done"
        );
        // No further signal: bash can lose a trap that closely follows others.
        let cue = daemon.directory().join(format!("cue{option}{end}"));
        let mut shell = Command::new("setsid");
        shell.args(["bash", "-c", &text]).env("CUE", &cue).env("D", DISTRILOCK).env("DISTRILOCK_SERVER", daemon.tcp());
        let script = Running::start(shell);
        script.says("ready");
        let lock = script.tree.waits_for(DISTRILOCK);
        script.signal(Signal::SIGUSR2);
        script.says("signalled");
        // A process that is releasing its lock would not read the next signal.
        for signal in [Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP] {
            killpg(script.pid(), signal).unwrap();
            kill(lock, signal).unwrap();
            let status = || std::fs::read_to_string(format!("/proc/{lock}/status")).expect("it lives");
            eventually("it has read the signal", || status().contains("ShdPnd:\t0000000000000000"));
        }
        assert!(!looks.gets("x"), "{option}");
        std::fs::write(cue, "").unwrap();
        eventually("the lock is free", || looks.gets("x"));
        looks.release("x");
    }
}

/// The ways to hold a lock while a script runs that the manual of release 0.5 shows.
#[test]
fn a_lock_beside_a_script() {
    let daemon = Daemon::start();
    let in_bash = "exec 9< <($D lock --until-closed x)";
    let in_any_shell = "fifo=$(mktemp -u) && mkfifo -m 600 \"$fifo\" || exit 1
                        $D lock --until-closed x > \"$fifo\" &
                        exec 9< \"$fifo\"; rm \"$fifo\"";
    for (shell, lines) in [("bash", in_bash), ("sh", in_any_shell)] {
        let text = format!(
            "{lines}; read -r held <&9 || exit 1
             $D peek x; echo peeked $?; exec 9<&-
             until $D peek x >/dev/null; do sleep 0.1; done; echo free"
        );
        let mut shell = Command::new(shell);
        shell.args(["-c", &text]).env("D", DISTRILOCK).env("DISTRILOCK_SERVER", daemon.tcp()).stdin(Stdio::null());
        let run = ended(shell);
        assert!(run.out.contains("peeked 1") && run.out.ends_with("free\n"), "{text}{}{}", run.out, run.err);
    }
}

/// A script leads its session, as under cron, and one of its processes is stopped. The end of
/// `lock` does not make the kernel hang the script up.
#[test]
fn the_end_of_a_hold_sends_no_signal_to_the_script() {
    let daemon = Daemon::start();
    for signal in ["TERM", "KILL"] {
        let folder = tempfile::tempdir().unwrap();
        let text = format!(
            "trap 'echo hung up' HUP; mkfifo x
             $D lock --pid $$ x{signal} >x & lock=$!; exec 9<x; read -r held <&9
             witness=$(cat /proc/$lock/task/*/children | tr -d ' ')
             sleep 1000 & stopped=$!; kill -STOP $stopped
             until grep -q 'T (stopped)' /proc/$stopped/status; do :; done
             kill -{signal} $lock; wait $lock
             while grep -qs 'State:.[RSD]' /proc/$witness/status; do :; done
             grep State /proc/$stopped/status; kill -KILL $stopped"
        );
        let mut script = Command::new("setsid");
        script.args(["sh", "-c", &text]).current_dir(&folder).env("D", DISTRILOCK);
        script.env("DISTRILOCK_SERVER", daemon.tcp());
        assert_eq!(ended(script).out, "State:\tT (stopped)\n", "{signal}");
    }
}

/// An exit trap ends the script's background jobs with `kill 0; wait`. The wait returns, and the
/// rest of the trap still has its two locks, and learns of a loss.
#[test]
fn a_trap_that_waits_for_all_jobs_ends_under_the_lock() {
    for (shell, option, is_lost) in [
        ("sh", "--pid $$", false),
        ("bash", "--pid $$", false),
        ("sh", "--until-closed", false),
        ("sh", "--pid $$ --on-lost signal:KILL", true),
    ] {
        let mut daemon = Daemon::start();
        let mut looks = V1::connect(&daemon.tcp());
        let folder = tempfile::tempdir().unwrap();
        let text = format!(
            "trap 'trap : TERM; kill 0; wait; echo cleaning; until [ -e cue ]; do sleep 0.05; done' EXIT
             mkfifo x y; $D lock {option} x >x & $D lock {option} y >y &
             exec 8<x 9<y; read -r held <&8; read -r held <&9; sleep 1000 &
             until [ \"$(cat /proc/$!/comm)\" = sleep ]; do :; done"
        );
        let mut script = Command::new("setsid");
        script.args([shell, "-c", &text]).current_dir(&folder).env("D", DISTRILOCK);
        script.env("DISTRILOCK_SERVER", daemon.tcp());
        let mut script = Running::start(script);
        script.says("cleaning");
        assert!(!looks.gets("x") && !looks.gets("y"), "{shell} {option}");
        if is_lost {
            daemon.kill();
            assert_eq!(script.end().code(), 137);
            continue;
        }
        std::fs::write(folder.path().join("cue"), "").unwrap();
        assert_eq!((script.end().code(), script.err()), (0, String::new()));
        script.tree.goes();
        for name in ["x", "y"] {
            eventually("the lock is free", || looks.gets(name));
            looks.release(name);
        }
    }
}

/// A program survives a signal to its group, and sleeps without waiting for `lock`. So `lock` stays
/// its child: it can be ended, and reports a loss.
#[test]
fn a_program_that_only_sleeps_keeps_its_lock_process() {
    for (option, is_lost) in [("--until-closed", false), ("--pid $$", false), ("--until-closed", true)] {
        let folder = tempfile::tempdir().unwrap();
        let socket = format!("unix:{}/socket", folder.path().display());
        let daemon = Daemon::setup().tcp("127.0.0.1:0").tcp(&socket).start();
        let text = format!(
            "mkfifo lines cue; $D lock {option} x >lines & exec 8<lines; read -r held <&8
             trap '' HUP; kill -HUP 0; echo sleeps; read -r word <cue
             if [ $word = lost ]; then read -r line <&8; echo $line; fi
             kill $!; wait $!; $D run -w 50 x echo free"
        );
        let mut script = Command::new("setsid");
        script.args(["sh", "-c", &text]).current_dir(&folder).env("D", DISTRILOCK);
        script.env("DISTRILOCK_SERVER", daemon.tcp());
        let mut script = Running::start(script);
        script.says("sleeps");
        // Nothing shows that `lock` has looked at the script; it does so ten times a second.
        std::thread::sleep(std::time::Duration::from_millis(500));
        if is_lost {
            let kicked = ended(command(&socket, &["kick", "--after", "0", "--reason", "a test", "x"]));
            assert_eq!(kicked.code(), 0, "{}", kicked.err);
        }
        std::fs::write(folder.path().join("cue"), if is_lost { "lost\n" } else { "end\n" }).unwrap();
        let run = script.end();
        assert!(run.out.ends_with("free\n"), "{option}: {} {}", run.out, run.err);
        assert_eq!(run.out.contains("\"event\":\"lost\""), is_lost, "{option}: {}", run.out);
    }
}

/// `verify` on the input finds that the lock is lost: that is reported like any other loss, in one
/// line, even with `--json`.
#[test]
fn a_loss_that_verify_finds() {
    let daemon = Daemon::start();
    let mut lock = command(&daemon.tcp(), &["lock", "--json", "x"]);
    let (input, lines) = nix::unistd::pipe2(nix::fcntl::OFlag::O_CLOEXEC).unwrap();
    lock.stdin(input);
    let mut lock = Running::start(lock);
    lock.says("\"held\":true");
    std::fs::remove_file(daemon.directory().join("x.lck")).unwrap();
    nix::unistd::write(&lines, b"verify\n").unwrap();
    let run = lock.end();
    let said: Vec<&str> = run.out.lines().collect();
    assert_eq!((run.code(), said.len()), (74, 2), "{} {}", run.out, run.err);
    assert!(said[1].contains("\"event\":\"lost\""), "{}", run.out);
}

/// The lock is lost: the process for which it was held gets the signal that was asked for.
#[test]
fn the_process_learns_of_a_loss() {
    let mut daemon = Daemon::start();
    let server = daemon.tcp();
    let work = "$D lock --pid $$ --on-lost signal:USR1 x & trap 'echo lost; exit 3' USR1; while :; do sleep 0.05; done";
    let mut running = Running::start(script(&server, work));
    running.says("held");
    daemon.kill();
    let run = running.end();
    assert_eq!(run.code(), 3, "{}", run.err);
    assert!(run.out.ends_with("lost\n"), "{}", run.out);
    running.tree.goes();
}

/// The storage does not confirm the lock in time, so `lock` gives it up by its own clock, and the
/// process for which it was held takes a moment to stop. The connection lasts until it has: the
/// daemon may give the lock to others as soon as it ends.
#[test]
fn the_connection_outlives_the_process() {
    let folder = tempfile::tempdir().unwrap();
    let works = folder.path().join("works");
    std::fs::write(&works, "").unwrap();
    let witness = works.clone();
    let (server, script) = distrilock_testing::play(move |mut peer| {
        peer.welcome("nfs4");
        let request = peer.expect("acquire");
        peer.yes(&request, &serde_json::json!({"lock": "x", "valid_ms": 500}));
        peer.rest();
        witness.exists()
    });
    let mut process = Command::new("sh");
    let work = "trap 'sleep 1; rm \"$0\"; exit' TERM; echo ready; while :; do sleep 0.05; done";
    process.args(["-c", work]).arg(&works);
    let process = Running::start(process);
    process.says("ready");
    let pid = process.pid().to_string();
    let arguments = ["try", "--pid", &pid, "--on-lost", "signal:TERM", "x"];
    let lock = ended(command(&server.to_string(), &arguments));
    assert!(lock.code() == 74 && lock.err.contains("did not confirm"), "{}", lock.err);
    assert!(!script.join().unwrap(), "the process was still at work when the connection ended");
}

/// `-q` prints nothing, whatever the answer is; a mistake on the command line is reported.
#[test]
fn quiet_prints_only_usage_errors() {
    let daemon = Daemon::start();
    let server = daemon.tcp();
    for (arguments, code) in [
        (&["peek", "-q", "x"][..], 0),
        (&["-q", "ping"], 0),
        (&["run", "-q", "--max-hold", "0.2", "x", "sleep", "1000"], 124),
        (&["--server", "unix:/nonexistent", "run", "-q", "x", "true"], 68),
    ] {
        let run = ended(command(&server, arguments));
        assert_eq!((run.code(), run.out.as_str(), run.err.as_str()), (code, "", ""), "{arguments:?}");
    }
    let wrong = ended(command(&server, &["run", "-q", "x"]));
    assert!(wrong.code() == 64 && wrong.err.contains("no command"), "{}", wrong.err);
}

/// `--any` takes the first name that is free; if none is, whichever comes first. What comes at the
/// same time is released.
#[test]
fn any_of_several() {
    let daemon = Daemon::start();
    let server = daemon.tcp();
    let show = &["run", "--any", "a,b,c", "-c", "echo $DISTRILOCK_LOCK"][..];
    assert_eq!(ended(command(&server, show)).out, "a\n");
    let mut holders: Vec<V1> = ["a", "b", "c"]
        .map(|name| {
            let mut holder = V1::connect(&server);
            holder.acquire(name);
            holder
        })
        .into();
    let busy = ended(command(&server, &["run", "-n", "--any", "a,b,c", "true"]));
    assert_eq!((busy.code(), busy.err.as_str()), (1, ""));
    for released in ["b", "c"] {
        let mut waiting = Running::start(command(&server, &[&["run", "--any"], &show[2..]].concat()));
        let waits =
            |looks: &mut V1, name: &str| looks.request(serde_json::json!({"op": "peek", "lock": name}))["waiters"] == 1;
        let mut looks = V1::connect(&server);
        eventually("it waits for all", || ["a", "b", "c"].iter().all(|name| waits(&mut looks, name)));
        holders[if released == "b" { 1 } else { 2 }].release(released);
        let run = waiting.end();
        assert_eq!((run.code(), run.out), (0, format!("{released}\n")), "{}", run.err);
        holders[if released == "b" { 1 } else { 2 }].acquire(released);
    }
    let mut waiting = Running::start(command(&server, &[&["run", "--any"], &show[2..]].concat()));
    let mut looks = V1::connect(&server);
    eventually("it waits", || looks.request(serde_json::json!({"op": "peek", "lock": "c"}))["waiters"] == 1);
    holders.clear();
    assert_eq!(waiting.end().code(), 0);
    for name in ["a", "b", "c"] {
        looks.acquire(name);
    }
}

/// Runs its arguments under a filter that answers pidfd_open, call 434, with ENOSYS (seccomp(2)).
const WITHOUT_PIDFD: &str = "
import ctypes, os, struct, sys
LOAD, IF_EQUAL, RETURN, ENOSYS, ALLOW, NO_NEW_PRIVS, SECCOMP = 0x20, 0x15, 6, 0x50026, 0x7fff0000, 38, 22
code = struct.pack('HBBI' * 4, LOAD, 0, 0, 0, IF_EQUAL, 0, 1, 434, RETURN, 0, 0, ENOSYS, RETURN, 0, 0, ALLOW)
code, prctl = ctypes.create_string_buffer(code), ctypes.CDLL(None).prctl
assert prctl(NO_NEW_PRIVS, 1, None, None, None) == prctl(SECCOMP, 2, struct.pack('HP', 4, ctypes.addressof(code))) == 0
os.execv(sys.argv[1], sys.argv[1:])
";

/// The kernel has no descriptors for processes: `--pid` still holds until the process ends.
#[test]
fn a_process_is_watched_without_pidfd() {
    if let Some(why) = lacks_program("python3") {
        return not_run(&why);
    }
    let daemon = Daemon::start();
    let work = Running::start(script("", "exec sleep 1000"));
    let mut lock = Command::new("python3");
    lock.args([
        "-c",
        WITHOUT_PIDFD,
        DISTRILOCK,
        "--server",
        &daemon.tcp(),
        "lock",
        "--pid",
        &work.pid().to_string(),
        "x",
    ]);
    let mut lock = Running::start(lock);
    lock.says("held");
    let mut other = V1::connect(&daemon.tcp());
    assert_eq!(other.request(serde_json::json!({"op": "acquire", "lock": "x", "wait_ms": 300}))["ok"], false);
    work.signal(Signal::SIGKILL);
    assert_eq!(lock.end().code(), 0);
    assert!(other.gets("x"));
}
