//! The signals after a loss: they reach the right processes in time, and the lock lasts until
//! SIGKILL has taken effect.

use std::process::Command;
use std::sync::mpsc;

use distrilock_testing::{eventually, lacks_namespace, lacks_program, not_run, play};
use nix::sys::signal::{Signal, kill};
use serde_json::json;

use crate::script_place::Place;

/// A job whose end a debugger holds up until the file `thaw` exists, as a freezer or a file server
/// would. The debugger runs its arguments, so that it may trace the job (ptrace(2), Yama).
const DEBUGGER: &str = r#"
import ctypes, os, subprocess, sys, time
SEIZE, CONT, TRACE_EXIT, EVENT_EXIT = 0x4206, 7, 0x40, 6
ptrace = ctypes.CDLL(None).ptrace
ptrace.argtypes = [ctypes.c_long] * 4
def until_exists(path):
    while not os.path.exists(path):
        time.sleep(0.01)
holder = subprocess.Popen(sys.argv[1:])
until_exists("pid")
job = int(open("pid").read())
print("untraced" if ptrace(SEIZE, job, 0, TRACE_EXIT) else "is traced", flush=True)
while os.waitpid(job, 0)[1] >> 16 != EVENT_EXIT:
    ptrace(CONT, job, 0, 0)
print("frozen", flush=True)
until_exists("thaw")
ptrace(CONT, job, 0, 0)
os.waitpid(job, 0)
holder.wait()
"#;

/// A killed process stays for a while. Neither does the next job start meanwhile, nor does the
/// caller of `run` go on.
#[test]
fn a_process_that_outlasts_sigkill_keeps_the_lock_and_its_run() {
    if let Some(why) = lacks_program("python3") {
        return not_run(&why);
    }
    for holder in [
        "distrilock run --kill-after 0.1 x sh job; echo returned $?",
        "exec 9>file; distrilock lock --fd 9 --kill-after 0.1 x && sh job",
    ] {
        let place = Place::new("sh");
        std::fs::write(place.folder.path().join("debugger.py"), DEBUGGER).unwrap();
        std::fs::write(place.folder.path().join("job"), "echo $$ >new; mv new pid; exec sleep 1001").unwrap();
        let script = place.start(&format!("python3 debugger.py sh -c '{holder}'"));
        script.says("traced");
        if script.out().contains("untraced") {
            return not_run("this user may not trace processes");
        }
        let _kick = place.kick();
        script.says("frozen");
        let mut competitor = place.competitor();
        let asked = competitor.request(json!({"op": "acquire", "lock": "x", "wait_ms": 1000}));
        assert_eq!(asked["error"], "timeout", "{holder}");
        assert!(!script.out().contains("returned"), "{holder}: {}", script.out());
        place.create("thaw");
        eventually("the lock is free", || competitor.gets("x"));
        script.tree.goes();
        assert_eq!(script.out().contains("returned 74"), holder.contains("returned"), "{}", script.out());
    }
}

/// A replaced job outlasts SIGKILL. Its holder says so, or the daemon would grant the lock anyway.
#[test]
fn a_holder_asks_for_time_while_a_killed_process_stays() {
    if let Some(why) = lacks_program("python3") {
        return not_run(&why);
    }
    for holder in
        ["distrilock run --kill-after 0.1 x sh job", "exec 9>file; distrilock lock --fd 9 --kill-after 0.1 x && sh job"]
    {
        let place = Place::new("sh");
        let (replace, is_replaced) = mpsc::channel();
        let (server, daemon) = play(move |mut peer| {
            peer.welcome("local");
            let acquire = peer.expect("acquire");
            peer.yes(&acquire, &json!({"lock": "x"}));
            is_replaced.recv().ok()?;
            peer.send(&json!({"event": "revoke", "after_ms": 60_000, "by": "joe", "replaced": true}));
            loop {
                let request = peer.request()?;
                if request["op"] == "stopping" {
                    return Some(request);
                }
                peer.yes(&request, &json!({}));
            }
        });
        std::fs::write(place.folder.path().join("debugger.py"), DEBUGGER).unwrap();
        std::fs::write(place.folder.path().join("job"), "echo $$ >new; mv new pid; exec sleep 1001").unwrap();
        let script = place.start(&format!("DISTRILOCK_SERVER={server} python3 debugger.py sh -c '{holder}'"));
        script.says("traced");
        if script.out().contains("untraced") {
            return not_run("this user may not trace processes");
        }
        replace.send(()).unwrap();
        eventually("it asks for time", || daemon.is_finished());
        assert!(daemon.join().unwrap().is_some(), "{holder}");
    }
}

/// The guard is killed while the launcher is stopped, so that only the kernel can end CMD.
#[test]
fn the_command_dies_with_its_guard() {
    let place = Place::new("sh");
    let script = place.start("exec distrilock run x sleep 1001");
    script.tree.waits_for("sleep 1001");
    script.signal(Signal::SIGSTOP);
    kill(script.tree.guard(), Signal::SIGKILL).unwrap();
    eventually("it has ended", || script.tree.find("sleep 1001").is_none());
}

/// At its SIGTERM, a process outside the job's group makes every search of /proc hang. `run` has
/// seen it by then, so it is killed all the same.
#[test]
fn sigkill_does_not_wait_for_a_search_of_proc() {
    let unshare = "unshare --map-root-user --mount";
    if let Some(why) = lacks_namespace(unshare) {
        return not_run(&why);
    }
    let place = Place::new("sh");
    let job = "mkfifo hangs idle; exec 8<>idle; trap 'mount --bind hangs /proc/1/stat' TERM
               echo works; while :; do read line <&8; done";
    std::fs::write(place.folder.path().join("stubborn"), job).unwrap();
    let script = place.start(&format!("{unshare} distrilock run --kill-after 2 x -c 'setsid sh stubborn & wait'"));
    script.says("works");
    let _kick = place.kick();
    eventually("it is killed", || script.tree.find("sh stubborn").is_none());
}

/// Builds `slow.so`, with which each search of /proc is slow, as on a busy host. It hangs for as
/// long as the file `$HANGS` exists.
fn build_slow_search(place: &Place) {
    const SLOW: &str = r#"#include <dirent.h>
        #include <fcntl.h>
        #include <stdlib.h>
        #include <string.h>
        #include <unistd.h>
        DIR *opendir(const char *path) {
            const char *hangs = getenv("HANGS");
            if (!strcmp(path, "/proc")) do usleep(300000); while (hangs && !access(hangs, F_OK));
            int directory = open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
            return directory < 0 ? NULL : fdopendir(directory);
        }"#;
    std::fs::write(place.folder.path().join("slow.c"), SLOW).expect("there is space");
    let built =
        Command::new("cc").args(["-shared", "-fPIC", "-o", "slow.so", "slow.c"]).current_dir(&place.folder).status();
    assert!(built.expect("there is a C compiler").success());
}

/// The search hangs until the job has had its signal. The job gets no second one when it ends.
#[test]
fn a_search_that_hangs_does_not_keep_the_job_working() {
    let place = Place::new("sh");
    build_slow_search(&place);
    let job = "trap 'echo asked; rm -f hangs' TERM; setsid sleep 1001 & until wait; do :; done";
    std::fs::write(place.folder.path().join("job"), job).unwrap();
    let mut script = place.start("HANGS=$PWD/hangs LD_PRELOAD=$PWD/slow.so distrilock run --kill-after 15 x sh job");
    script.tree.waits_for("sleep 1001");
    place.create("hangs");
    let _kick = place.kick();
    let run = script.end();
    assert_eq!((run.code(), run.out.as_str()), (74, "asked\n"));
}

/// During a slow search, a trap has the time to start a command in a group of its own, which is not
/// asked to end.
#[test]
fn a_kick_spares_the_command_of_a_trap() {
    let place = Place::new("sh");
    build_slow_search(&place);
    let job = "trap 'timeout 50 sleep 1; echo cleaned up with $?; exit' TERM; sleep 1001 & wait";
    std::fs::write(place.folder.path().join("job"), job).unwrap();
    let mut script = place.start("LD_PRELOAD=$PWD/slow.so distrilock run --kill-after 15 x sh job");
    script.tree.waits_for("sleep 1001");
    let _kick = place.kick();
    assert_eq!(script.end().out, "cleaned up with 0\n");
}

/// Runs its arguments under a filter with which pidfd_send_signal(2) fails with ENOSYS. The four
/// instructions load the call's number, compare it, refuse and allow (seccomp(2)).
const SANDBOX: &str = r#"
import ctypes, os, struct, sys
NO_NEW_PRIVS, SET_SECCOMP, FILTER, PIDFD_SEND_SIGNAL = 38, 22, 2, 424
steps = [(0x20, 0, 0, 0), (0x15, 0, 1, PIDFD_SEND_SIGNAL), (6, 0, 0, 0x50000 | 38), (6, 0, 0, 0x7FFF0000)]
code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
program = ctypes.create_string_buffer(struct.pack("HP", len(steps), ctypes.addressof(code)))
prctl = ctypes.CDLL(None).prctl
prctl.argtypes = [ctypes.c_ulong] * 5
if prctl(NO_NEW_PRIVS, 1, 0, 0, 0) or prctl(SET_SECCOMP, FILTER, ctypes.addressof(program), 0, 0):
    sys.exit(print("unfiltered"))
print("is filtered", flush=True)
os.execvp(sys.argv[1], sys.argv[1:])
"#;

#[test]
fn a_job_is_stopped_where_a_pidfd_cannot_signal() {
    if let Some(why) = lacks_program("python3") {
        return not_run(&why);
    }
    for holder in ["distrilock run x setsid -w sleep 1001", "exec 9>file; distrilock lock --fd 9 x && sleep 1001"] {
        let place = Place::new("sh");
        std::fs::write(place.folder.path().join("sandbox.py"), SANDBOX).unwrap();
        let script = place.start(&format!("python3 sandbox.py sh -c '{holder}'"));
        script.says("filtered");
        if script.out().contains("unfiltered") {
            return not_run("this kernel has no filters for system calls");
        }
        script.tree.waits_for("sleep 1001");
        let _kick = place.kick();
        script.tree.goes();
    }
}
