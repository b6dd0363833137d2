//! SIGKILL after a loss: it goes out in time, and the lock lasts until it has taken effect.

use distrilock_testing::{eventually, lacks_namespace, lacks_program, not_run};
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
