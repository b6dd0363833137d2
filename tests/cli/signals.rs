//! Signals and the terminal: a command under `distrilock run` behaves at the keyboard as it does
//! without. The test runs a real shell with job control on a pseudo-terminal.

use std::os::unix::process::CommandExt;
use std::process::Command;

use distrilock_testing::{
    DISTRILOCK, Daemon, Keyboard, PROMPT, Running, V1, command, ended, eventually, lacks_program, not_run,
};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// The process group that has the terminal, the process's own group and its state
/// (proc_pid_stat(5)).
fn stat(pid: Pid) -> (i32, i32, String) {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).expect("it is there");
    let fields: Vec<&str> = stat.rsplit_once(')').expect("a name").1.split_whitespace().collect();
    (fields[5].parse().expect("a number"), fields[2].parse().expect("a number"), fields[0].to_owned())
}

/// The state, empty if the process has ended.
fn state_of(pid: Pid) -> String {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let state = stat.rsplit_once(')').and_then(|(_, fields)| fields.split_whitespace().next());
    state.unwrap_or_default().to_owned()
}

/// Ctrl-C ends CMD and what it started, the shell sees a command killed by the signal, and the lock
/// is free.
#[test]
fn ctrl_c_ends_the_job_and_frees_the_lock() {
    let daemon = Daemon::start();
    let mut keyboard = Keyboard::with_shell(&daemon.tcp());
    keyboard.press("$D run x sh -c 'sleep 1002; echo not reached'\n");
    let sleep = keyboard.waits_for("sleep 1002");
    let (foreground, group, _) = stat(sleep);
    assert_eq!(foreground, group, "CMD has the terminal");
    keyboard.press("\x03");
    keyboard.shows(PROMPT, 2);
    keyboard.press("echo status $?\n");
    keyboard.shows("status 130", 1);
    assert!(V1::connect(&daemon.tcp()).gets("x"));
    assert_eq!(keyboard.screen().matches("not reached").count(), 1, "only as it was typed");
}

/// Ctrl-C also ends a shell script that runs us.
#[test]
fn ctrl_c_ends_the_script_around_us() {
    let daemon = Daemon::start();
    let mut keyboard = Keyboard::with_shell(&daemon.tcp());
    keyboard.press("bash -c '$D run x sleep 1001; echo not reached'\n");
    keyboard.waits_for("sleep 1001");
    keyboard.press("\x03");
    keyboard.shows(PROMPT, 2);
    keyboard.press("echo status $?\n");
    keyboard.shows("status 130", 1);
    assert_eq!(keyboard.screen().matches("not reached").count(), 1, "only as it was typed");
}

/// Types a line that runs `script` with `shell`. `$JOB` catches SIGINT, and exits with `$STATUS`.
fn type_script(daemon: &Daemon, shell: &str, script: &str) -> Keyboard {
    let mut keyboard = Keyboard::with_shell(&daemon.tcp());
    keyboard.press(
        "export STATUS=20 JOB='trap \"exit $STATUS\" INT; echo works $((6*7)) >&2; while :; do sleep 0.02; done'\n",
    );
    keyboard.press(&format!("{shell} -c '{script}; echo went on with $?.'\n"));
    keyboard
}

/// CMD catches Ctrl-C and fails, as rsync does. The script around it ends, as under flock(1),
/// whichever group has the terminal.
#[test]
fn ctrl_c_that_cmd_catches_ends_the_script() {
    let daemon = Daemon::start();
    for shell in ["sh", "bash"] {
        for script in
            [r#"$D run x sh -c "$JOB""#, r#"$D run x sh -c "$JOB" >/dev/null"#, r#"$D run x $D run y sh -c "$JOB""#]
        {
            let mut keyboard = type_script(&daemon, shell, script);
            keyboard.shows("works 42", 1);
            keyboard.press("\x03");
            keyboard.shows(PROMPT, 3);
            keyboard.press("echo status $?\n");
            keyboard.shows("status 130", 1);
            assert_eq!(keyboard.screen().matches("went on").count(), 1, "{shell}: {:?}", keyboard.screen());
        }
    }
}

/// After Ctrl-C, the status stays CMD's if the run was typed at a prompt, or if CMD has succeeded.
#[test]
fn ctrl_c_that_cmd_catches_keeps_its_status() {
    let daemon = Daemon::start();
    let mut keyboard = type_script(&daemon, "sh", r#"trap "echo heard \$((6*7))" INT; STATUS=0 $D run x sh -c "$JOB""#);
    keyboard.shows("works 42", 1);
    keyboard.press("\x03");
    keyboard.shows("heard 42", 1);
    keyboard.shows("went on with 0.", 1);
    keyboard.press("$D run x sh -c \"$JOB\"; echo status $?\n");
    keyboard.shows("works 42", 2);
    keyboard.press("\x03");
    keyboard.shows("status 20", 1);
}

/// These would not reach a script under flock(1) either: a SIGINT for the run alone, one that
/// timeout(1) sends to its own group, and Ctrl-C at the prompt of an interactive CMD.
#[test]
fn an_interrupt_for_cmd_alone_spares_the_script() {
    let daemon = Daemon::start();
    let keyboard = type_script(&daemon, "sh", r#"$D run x sh -c "$JOB""#);
    keyboard.shows("works 42", 1);
    kill(keyboard.waits_for(DISTRILOCK), Signal::SIGINT).unwrap();
    keyboard.shows("went on with 20.", 1);

    type_script(&daemon, "sh", "$D run x timeout -s INT 0.1 sleep 1001").shows("went on with 124.", 1);

    let mut keyboard = type_script(&daemon, "sh", r#"PS1=inner$((6*7)) $D run x bash --norc --noediting -i"#);
    keyboard.shows("inner42", 1);
    keyboard.waits_for("lock-witness");
    keyboard.press("\x03");
    keyboard.shows("inner42", 2);
    eventually("the witness has had it", || keyboard.shell.tree.find("lock-witness").is_none());
    keyboard.press("exit 7\n");
    keyboard.shows("went on with 7.", 1);
}

/// Ctrl-Z stops the job, the shell continues, and the lock stays held; fg gives CMD the terminal
/// back.
#[test]
fn ctrl_z_and_fg() {
    let daemon = Daemon::start();
    let mut keyboard = Keyboard::with_shell(&daemon.tcp());
    keyboard.press("$D run x sh -c 'read line; echo got $line; exit 5'\n");
    let cat = keyboard.waits_for("sh -c read");
    keyboard.press("\x1a");
    keyboard.shows("Stopped", 1);
    eventually("CMD has stopped", || stat(cat).2 == "T");
    assert!(!V1::connect(&daemon.tcp()).gets("x"));
    keyboard.press("fg\n");
    eventually("CMD has the terminal", || stat(cat).0 == stat(cat).1);
    keyboard.press("a line\n");
    keyboard.shows("got a line", 1);
    keyboard.shows(PROMPT, 3);
    keyboard.press("echo status $?\n");
    keyboard.shows("status 5", 1);
}

/// `kill %1` sends SIGTERM and then SIGCONT. If CMD got them in the other order, it would stop
/// again for lack of the terminal, and never handle the first.
#[test]
fn a_suspended_question_ends_at_the_first_kill() {
    let daemon = Daemon::start();
    let mut keyboard = Keyboard::with_shell(&daemon.tcp());
    keyboard.press("$D run x sh -c 'read line'\n");
    let reader = keyboard.waits_for("sh -c read");
    let run = keyboard.waits_for(&format!("{DISTRILOCK} run x"));
    keyboard.press("\x1a");
    keyboard.shows("Stopped", 1);
    eventually("CMD has stopped", || stat(reader).2 == "T");
    keyboard.press("kill %1\n");
    eventually("the run has ended", || ["", "Z"].contains(&state_of(run).as_str()));
    eventually("the lock is free", || V1::connect(&daemon.tcp()).gets("x"));
}

/// In the background, CMD stops when it reads from the terminal, as every command does; `fg` lets
/// it read.
#[test]
fn in_the_background() {
    let daemon = Daemon::start();
    let mut keyboard = Keyboard::with_shell(&daemon.tcp());
    keyboard.press("$D run x sh -c 'read line; echo got $line' &\n");
    let reader = keyboard.waits_for("sh -c read");
    eventually("CMD has stopped", || stat(reader).2 == "T");
    let front = keyboard.waits_for(DISTRILOCK);
    eventually("the user's job has stopped", || state_of(front) == "T");
    keyboard.press("\n");
    keyboard.shows("Stopped", 1);
    keyboard.press("fg\n");
    eventually("CMD has the terminal", || stat(reader).0 == stat(reader).1);
    keyboard.press("a line\n");
    keyboard.shows("got a line", 1);
}

/// A pipeline keeps the terminal as a whole: its last command reads from it, and Ctrl-C reaches all
/// of its commands.
#[test]
fn in_a_pipeline() {
    let daemon = Daemon::start();
    let mut keyboard = Keyboard::with_shell(&daemon.tcp());
    keyboard
        .press("$D run x sh -c 'echo from CMD; sleep 1001' | (read a < /dev/tty; read b; echo $a, $b; sleep 1002)\n");
    keyboard.waits_for("sleep 1001");
    keyboard.press("from the keyboard\n");
    keyboard.shows("from the keyboard, from CMD", 1);
    keyboard.waits_for("sleep 1002");
    keyboard.press("\x03");
    keyboard.shows(PROMPT, 2);
    eventually("CMD has ended", || keyboard.shell.tree.find("sleep 1001").is_none());
    assert!(V1::connect(&daemon.tcp()).gets("x"));
}

/// CMD in a pipeline that asks for the terminal gets it.
#[test]
fn the_terminal_on_demand() {
    let daemon = Daemon::start();
    let mut keyboard = Keyboard::with_shell(&daemon.tcp());
    keyboard.press("$D run x sh -c 'read a < /dev/tty; echo got $a' | cat\n");
    let reader = keyboard.waits_for("sh -c read");
    eventually("CMD has the terminal", || stat(reader).0 == stat(reader).1);
    keyboard.press("a line\n");
    keyboard.shows("got a line", 1);
    keyboard.shows(PROMPT, 2);
}

/// A script starts two runs side by side, and both ask a question. The second asks while the first
/// has the terminal, and gets its answer afterwards.
#[test]
fn parallel_runs_take_turns_at_the_terminal() {
    let daemon = Daemon::start();
    let mut keyboard = Keyboard::with_shell(&daemon.tcp());
    keyboard.press("export D ASK='read a < /dev/tty; echo got $a'; ");
    keyboard.press(r#"sh -c '$D run x sh -c "$ASK" & $D run y sh -c "sleep 1001; $ASK" & wait'"#);
    keyboard.press("\n");
    let first = keyboard.waits_for("sh -c read");
    eventually("the first has the terminal", || stat(first).0 == stat(first).1);
    kill(keyboard.waits_for("sleep 1001"), Signal::SIGKILL).unwrap();
    let second_run = keyboard.waits_for(&format!("{DISTRILOCK} run y"));
    eventually("the second has stopped", || stat(second_run).2 == "T");
    keyboard.press("one\n");
    keyboard.shows("got one", 1);
    keyboard.press("two\n");
    keyboard.shows("got two", 1);
    keyboard.shows(PROMPT, 2);
    let mut other = V1::connect(&daemon.tcp());
    assert!(other.gets("x") && other.gets("y"));
}

/// A run is kicked while it is stopped for lack of the terminal. No shell would continue it.
#[test]
fn a_run_that_awaits_the_terminal_ends_at_a_kick() {
    let folder = tempfile::tempdir().unwrap();
    let socket = format!("unix:{}", folder.path().join("socket").display());
    let daemon = Daemon::setup().tcp("127.0.0.1:0").tcp(&socket).start();
    let mut keyboard = Keyboard::with_shell(&daemon.tcp());
    keyboard.press("export D ASK='read a < /dev/tty; echo got $a'; ");
    keyboard
        .press(r#"sh -c '$D run x sh -c "$ASK" & $D run y sh -c "sleep 1001; $ASK" </dev/null; echo status $?; wait'"#);
    keyboard.press("\n");
    let first = keyboard.waits_for("sh -c read");
    eventually("the first has the terminal", || stat(first).0 == stat(first).1);
    kill(keyboard.waits_for("sleep 1001"), Signal::SIGKILL).unwrap();
    let second_run = keyboard.waits_for(&format!("{DISTRILOCK} run y"));
    eventually("the second has stopped", || stat(second_run).2 == "T");
    assert_eq!(ended(command(&socket, &["kick", "y", "--reason", "test"])).code(), 0);
    keyboard.shows("status 74", 1);
}

/// In a pipeline, a script asks a question behind a wrapper that blocks the terminal's signals and
/// stops itself after its child, as runuser(1) does. The wrapper is CMD, or a command of CMD.
#[test]
fn the_terminal_on_demand_behind_a_wrapper() {
    const WRAPPER: &str = "
import os, signal, sys, time
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTTIN, signal.SIGTTOU])
child = os.posix_spawnp('sh', ['sh', '-c', sys.argv[1]], os.environ, setsigmask=[])
while os.WIFSTOPPED(os.waitpid(child, os.WUNTRACED)[1]):
    # A SIGCONT that comes too early discards the pending signal (signal(7)).
    deadline = time.monotonic() + 0.2
    while signal.sigpending() and time.monotonic() < deadline:
        time.sleep(0.005)
    os.kill(os.getpid(), signal.SIGSTOP)
    os.kill(child, signal.SIGCONT)
";
    if let Some(why) = lacks_program("python3") {
        return not_run(&why);
    }
    let (daemon, directory) = (Daemon::start(), tempfile::tempdir().unwrap());
    std::fs::write(directory.path().join("wrapper"), WRAPPER).unwrap();
    for asks in ["read a", "stty -echo; read a"] {
        for command in [r#"python3 wrapper "$ASKS""#, r#"sh -c 'python3 wrapper "$ASKS"; true'"#] {
            let mut keyboard = Keyboard::with_shell(&daemon.tcp());
            keyboard.press(&format!("cd {}; export ASKS='{asks}; echo got $a'\n", directory.path().display()));
            keyboard.press(&format!("$D run x {command} | cat; echo status $?\nyes\n"));
            keyboard.shows("got yes", 1);
            keyboard.shows("status 0", 1);
        }
    }
}

/// A self-erasing status line shows a wait, and who holds the lock. Ctrl-Z stops the wait, and
/// Ctrl-C ends it.
#[test]
fn a_wait_at_the_terminal() {
    let daemon = Daemon::start();
    let server = daemon.tcp();
    let mut holder = V1::connect(&server);
    holder.request(serde_json::json!({"op": "hello", "version": 1, "name": "backup@db1"}));
    holder.acquire("x");
    let mut keyboard = Keyboard::with_shell(&server);
    keyboard.press("$D run x echo not yet\n");
    keyboard.shows(": held by backup@db1 for", 1);
    keyboard.press("\x1a");
    keyboard.shows("Stopped", 1);
    // A lock that is granted while the job is stopped is handed back, and CMD does not start.
    holder.release("x");
    let mut looks = V1::connect(&server);
    let held = |looks: &mut V1| looks.request(serde_json::json!({"op": "peek", "lock": "x"}))["locked"] == true;
    eventually("it is free", || !held(&mut looks));
    keyboard.press("fg\n");
    keyboard.shows("not yet\r\n", 2);
    keyboard.shows(PROMPT, 3);
    assert!(!held(&mut looks));

    holder.acquire("x");
    keyboard.press("$D run x echo never\n");
    eventually("it waits", || holder.request(serde_json::json!({"op": "peek", "lock": "x"}))["waiters"] == 1);
    keyboard.press("\x03");
    keyboard.shows(PROMPT, 4);
    keyboard.press("echo status $?\n");
    keyboard.shows("status 130", 1);
    eventually("nobody waits", || holder.request(serde_json::json!({"op": "peek", "lock": "x"}))["waiters"] == 0);
}

/// Every signal that is passed on reaches CMD, once each time it is sent.
#[test]
fn signals_are_passed_on() {
    let daemon = Daemon::start();
    let script = "for s in INT TERM HUP QUIT USR1 USR2 WINCH CONT TSTP; do trap \"echo $s\" $s; done; echo ready
        while :; do sleep 0.02; done";
    // bash loses some INTs while it waits for a child.
    let running = Running::start(command(&daemon.tcp(), &["run", "x", "sh", "-c", script]));
    running.says("ready");
    for name in ["INT", "TERM", "HUP", "QUIT", "USR1", "USR2", "WINCH", "CONT"] {
        running.signal(format!("SIG{name}").parse().unwrap());
        running.says(&format!("\n{name}\n"));
    }
    // sh catches TSTP, but waits for sleep, which does not catch it and stops. SIGCONT discards a
    // pending SIGTSTP (signal(7)), so both are sent until sh has handled one.
    eventually("CMD has heard of TSTP", || {
        let stopped = running.tree.find("sleep 0.02").is_some_and(|pid| state_of(pid) == "T");
        running.signal(if stopped { Signal::SIGCONT } else { Signal::SIGTSTP });
        running.out().contains("\nTSTP\n")
    });
    running.signal(Signal::SIGKILL);
    running.tree.goes();
}

/// CMD ignores the signals that were ignored when we started, as nohup(1) needs it, and has those
/// blocked that were blocked.
#[test]
fn what_is_ignored_stays_so() {
    let daemon = Daemon::start();
    let mut nohup = Command::new("sh");
    let script = "trap '' HUP; exec \"$D\" run x sh -c 'grep -E \"Sig(Blk|Ign)\" /proc/self/status; kill -HUP $$; echo alive; sleep 1001'";
    nohup.args(["-c", script]).env("D", DISTRILOCK).env("DISTRILOCK_SERVER", daemon.tcp());
    let running = Running::start(nohup);
    running.says("alive");
    let said = running.out();
    let bits = |name: &str| {
        let digits = said.lines().find_map(|line| line.strip_prefix(name)).unwrap().trim();
        // The bits above are real-time signals, which the C library uses.
        u64::from_str_radix(digits, 16).unwrap() & 0x7fff_ffff
    };
    assert_eq!((bits("SigBlk:"), bits("SigIgn:")), (0, 1), "{said}");
    running.signal(Signal::SIGHUP);
    running.tree.waits_for("sleep 1001");
    running.signal(Signal::SIGTERM);
    running.tree.goes();
}

/// `kill -STOP` for the process that the user started does not stop the guard: when the daemon
/// dies, CMD is still ended.
#[test]
fn a_stopped_launcher() {
    let mut daemon = Daemon::start();
    let mut running = Running::start(command(&daemon.tcp(), &["run", "x", "sleep", "1001"]));
    let sleep = running.tree.waits_for("sleep 1001");
    running.signal(Signal::SIGSTOP);
    daemon.kill();
    eventually("CMD has ended", || kill(sleep, None).is_err());
    running.signal(Signal::SIGCONT);
    assert_eq!(running.end().code(), 74);
}

/// A program that reads the terminal to its end (expect, script, a CI runner) sees the end when CMD
/// has ended, even though a process in the background still keeps the lock.
#[test]
fn the_terminal_ends() {
    let daemon = Daemon::start();
    let mut keyboard = Keyboard::with_shell(&daemon.tcp());
    keyboard.press("exec $D run x sh -c 'setsid sleep 1001 < /dev/null > /dev/null 2>&1 & echo started'\n");
    keyboard.shows("started", 2);
    eventually("the terminal ends", || keyboard.reader.is_finished());
    assert!(!V1::connect(&daemon.tcp()).gets("x"));
    let sleep = keyboard.waits_for("sleep 1001");
    kill(sleep, Signal::SIGKILL).unwrap();
    keyboard.shell.tree.goes();
}

/// Somebody stops CMD itself, and then continues or kills it: `run` continues, too, and passes
/// signals on again.
#[test]
fn run_continues_with_its_command() {
    let daemon = Daemon::start();
    for (stop, next, code) in [
        (Signal::SIGSTOP, Signal::SIGCONT, 143),
        (Signal::SIGTSTP, Signal::SIGCONT, 143),
        (Signal::SIGSTOP, Signal::SIGKILL, 137),
    ] {
        let mut run = command(&daemon.tcp(), &["run", "x", "sleep", "1000"]);
        run.process_group(0);
        let mut run = Running::start(run);
        let job = run.tree.waits_for("sleep 1000");
        kill(job, stop).unwrap();
        eventually("run stops", || state_of(run.pid()) == "T");
        kill(job, next).unwrap();
        if next == Signal::SIGCONT {
            run.signal(Signal::SIGTERM);
        }
        assert_eq!(run.end().code(), code, "{stop}, {next}");
    }
}
