//! The work under `distrilock lock --fd`: what a loss stops, how the work verifies its lock, and
//! how commands within it and after it find that lock.

use std::fs;
use std::process::Command;

use distrilock_testing::{
    Daemon, Running, comes_true, eventually, lacks_namespace, lacks_program, not_run, write_program,
};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::json;

use crate::script_place::Place;

/// Runs the command that follows without capabilities, even for root.
const AS_USER: &str = "unshare --map-user=1000 --map-group=1000";

/// Kicks the holder of `x`, and returns once the next job has the lock.
fn hand_to_next_job(place: &Place) {
    let _kick = place.kick();
    assert_eq!(place.competitor().request(json!({"op": "acquire", "lock": "x", "wait_ms": 40_000}))["ok"], true);
}

/// Waits until the script's worker sleeps in `read`, and returns it. A shell that gets a signal
/// just before that call would not run its trap until the call has returned.
fn idle_worker(script: &Running) -> Pid {
    let worker = script.tree.waits_for("sh -c trap");
    let stat = format!("/proc/{worker}/stat");
    eventually("the worker reads", || fs::read_to_string(&stat).expect("it lives").contains(") S "));
    worker
}

/// SIGTERM ends the script, so its steps lose their parent. They lack the descriptor, ignore the
/// signal, or start after it. The next job starts after all of them, and beside a daemon.
#[test]
fn a_loss_stops_the_descendants_but_no_daemon() {
    let place = Place::new("sh");
    let script = place.start(
        "exec 9>file; distrilock lock --fd 9 --kill-after 0.5 x || exit
         mkfifo idle
         setsid -f sleep 1001 9>&-
         setsid sh -c 'trap \"\" TERM; sleep 1002; :' 9>&- &
         sh -c 'trap \"sleep 1003; :\" TERM; echo traps; read line <>idle' 9>&- &
         ( sh -c 'sleep 1004 9>&-; :' & )
         sh -c 'sleep 1005; :' 9>&-; echo goes on",
    );
    script.says("traps");
    let [daemon, ..] = [1001, 1002, 1004, 1005].map(|number| script.tree.waits_for(&format!("sleep {number}")));
    hand_to_next_job(&place);
    assert_eq!(script.tree.find("sleep 1001"), Some(daemon));
    for work in ["sleep 1002", "sleep 1003", "sleep 1004", "sleep 1005", "sh -c"] {
        assert_eq!(script.tree.find(work), None, "{work}");
    }
    assert_eq!(script.out(), "traps\n");
}

/// The script logs through a process that it has started before the lock. Its clean-up can still
/// write, and an earlier background job is asked to end after that.
#[test]
fn a_loss_stops_earlier_children_last() {
    let place = Place::new("sh");
    let script = place.start(
        "mkfifo log idle; cat log & exec >log
         sh -c 'trap \"echo ended >earlier; exit\" TERM; : >waits; read line <>idle' &
         until [ -e waits ]; do sleep 0.01; done
         exec 9>file; distrilock lock --fd 9 --kill-after 15 x || exit
         trap 'sleep 0.3; ls earlier 2>/dev/null; echo rolled back; touch done; exit 1' TERM
         echo works; sleep 1001",
    );
    script.tree.waits_for("sleep 1001");
    idle_worker(&script);
    hand_to_next_job(&place);
    assert!(place.folder.path().join("done").exists() && place.folder.path().join("earlier").exists());
    assert!(!script.out().contains("earlier"), "{}", script.out());
}

/// The script has started other jobs, each under its own lock. Those that are older than the lost
/// lock and lack its descriptor go on. A child that has only inherited another lock does not.
#[test]
fn a_loss_spares_earlier_jobs_with_their_own_locks() {
    let place = Place::new("sh");
    let script = place.start(
        "distrilock run a sleep 2001 &
         distrilock run -F b sleep 2002 &
         sh -c 'exec 8>c; distrilock lock --fd 8 c && sleep 2003; :' &
         exec 7>d; distrilock lock --fd 7 d || exit
         sleep 1001 &
         exec 9>file; distrilock run e sleep 1002 &
         until_exists go; distrilock lock --fd 9 x || exit
         distrilock run f sleep 1003 9>&-",
    );
    let spared = ["sleep 2001", "sleep 2002", "sleep 2003"];
    let earlier = spared.map(|job| Some(script.tree.waits_for(job)));
    script.tree.waits_for("sleep 1002");
    place.create("go");
    script.tree.waits_for("sleep 1003");
    hand_to_next_job(&place);
    assert_eq!(spared.map(|job| script.tree.find(job)), earlier);
    assert_eq!(["sleep 1001", "sleep 1002", "sleep 1003"].map(|work| script.tree.find(work)), [None; 3]);
}

/// The script adopts orphans, and so its holder. That must not kill itself before a later step.
#[test]
fn a_holder_that_the_work_has_adopted_stops_all_of_it() {
    if let Some(why) = lacks_program("python3") {
        return not_run(&why);
    }
    let place = Place::new("sh");
    // The 36 is PR_SET_CHILD_SUBREAPER.
    let adopts = "import ctypes, os, sys; ctypes.CDLL(None).prctl(36, 1, 0, 0, 0); os.execvp('sh', sys.argv[1:])";
    let script = place.start(&format!(
        "trap '' TERM; exec 9>file
        exec python3 -c \"{adopts}\" sh -c 'distrilock lock --fd 9 --kill-after 0.1 x || exit; sleep 1001 & wait'"
    ));
    script.tree.waits_for("sleep 1001");
    hand_to_next_job(&place);
    assert_eq!(script.tree.find("sleep 1001"), None);
}

/// A trap starts a step without the descriptor, and ends before it. The next job waits for that
/// step.
#[test]
fn the_lock_lasts_for_what_a_clean_up_has_started() {
    // On a busy machine, the searches that this waits for take longer than any usual stop time.
    let place = Place::with_daemon("sh", Daemon::setup().flag("--dead-after", "10m"));
    fs::write(place.folder.path().join("step"), "until [ -e finish ]; do sleep 0.02; done").unwrap();
    let mut script = place.start(
        "exec 9>file; distrilock lock --fd 9 --kill-after 5m x || exit
         trap 'echo asked; until_exists signalled; sh step 9>&- & until_exists seen; exit' TERM
         sleep 1001 & wait",
    );
    script.tree.waits_for("sleep 1001");
    let status = format!("/proc/{}/status", script.tree.waits_for("lock-holder "));
    let sleeps = || -> u64 {
        let status = fs::read_to_string(&status).expect("it lives");
        status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:")).unwrap().trim().parse().unwrap()
    };
    // The holder sleeps between two searches.
    let await_searches = || {
        let before = sleeps();
        eventually("the holder has searched", || sleeps() > before + 20);
    };
    let _kick = place.start("distrilock --server unix:$PWD/socket kick --after 6m --reason 'a test' x");
    script.says("asked");
    // The search for SIGCONT would find a step that begins at once.
    await_searches();
    place.create("signalled");
    script.tree.waits_for("sh step");
    await_searches();
    place.create("seen");
    script.end();
    let mut competitor = place.competitor();
    assert_eq!(competitor.request(json!({"op": "acquire", "lock": "x", "wait_ms": 500}))["error"], "timeout");
    place.create("finish");
    eventually("the lock is free", || competitor.gets("x"));
}

/// A program hides its descriptors, as one with a file capability does. It is stopped as a step of
/// the script, and also if it has replaced the shell.
#[test]
fn a_loss_stops_a_program_that_may_not_be_inspected() {
    if let Some(why) = lacks_program("python3").or_else(|| lacks_namespace("unshare --map-root-user --mount")) {
        return not_run(&why);
    }
    let place = Place::new("sh");
    // The 4 is PR_SET_DUMPABLE.
    let program = "#!/usr/bin/env python3\nimport ctypes, os, time\nctypes.CDLL(None).prctl(4, 0, 0, 0, 0)\n\
                   print(os.getpid(), 'hides', flush=True); time.sleep(55)";
    write_program(&place.folder.path().join("hidden"), program);
    for step in ["./hidden; :", "exec ./hidden"] {
        let script = place.start(&format!("{AS_USER} sh -c 'exec 9>file; distrilock lock --fd 9 x || exit; {step}'"));
        script.says("hides");
        let stat = format!("/proc/{}/stat", script.out().split(' ').next().unwrap());
        hand_to_next_job(&place);
        let stat = fs::read_to_string(stat).unwrap_or_default();
        assert!(stat.is_empty() || stat.contains(") Z ") || stat.contains(") X "), "{step}: {stat}");
    }
}

#[test]
fn verify_succeeds_only_while_the_lock_is_held() {
    let place = Place::new("sh");
    let file = place.daemon.file("lost");
    let functions = format!(
        "v() {{ distrilock verify --fd \"$@\"; printf '%s ' $?; }}
         take() {{ distrilock lock --fd 9 --on-lost warn \"$@\" || exit; }}
         lose() {{ rm '{}'; }}",
        file.display()
    );
    for (script, expected) in [
        ("v 7; v 9; take; v 9; v 9 ./file; v 8 8>file; distrilock lock -u --fd 9; v 9", "65 1 0 0 1 1 "),
        ("take a,b; take -s c; v 9; v 9 b; v 9 c,a; v 9 d; v 9 a,d", "0 0 0 1 1 "),
        // Only the daemon can find this loss. It counts even after the lock has been taken again.
        ("take lost; take d; lose; v 9 lost; v 9; v 9 d; take lost; v 9 lost; v 9", "74 74 0 0 74 "),
    ] {
        let mut running = place.start(&format!("{functions}\nexec 9>file; {script}"));
        let run = running.end();
        assert_eq!(run.out, expected, "{script}: {}", run.err);
        running.tree.goes();
    }
}

/// Starts a script that survives SIGTERM and then verifies its lock, and waits until it works.
fn start_survivor(place: &Place) -> Running {
    // A longer time would be taken from the silence that the holder tolerates (`--dead-after`).
    let script = place.start(
        "trap : TERM; exec 9>file; distrilock lock --fd 9 --kill-after 20 x || exit
         distrilock verify --fd 9 && echo verified && sleep 1001; distrilock verify --fd 9",
    );
    assert!(comes_true(|| script.out() == "verified\n"), "it does not work: {:?}", script.err());
    script.tree.waits_for("sleep 1001");
    script
}

#[test]
fn verify_fails_in_a_script_that_outlives_a_kick() {
    let place = Place::new("sh");
    let mut script = start_survivor(&place);
    let _kick = place.kick();
    assert_eq!(script.end().code(), 74, "{}", script.err());
}

#[test]
fn verify_fails_in_a_script_whose_holder_is_killed() {
    let place = Place::new("sh");
    let mut script = start_survivor(&place);
    kill(script.tree.waits_for("lock-holder "), Signal::SIGKILL).unwrap();
    kill(script.tree.waits_for("sleep 1001"), Signal::SIGKILL).unwrap();
    assert_eq!(script.end().code(), 74, "{}", script.err());
}

/// The holder reads the descriptors of a server that has very many: here that never ends. It still
/// talks to its daemon, notices a loss, and kills a script that ignores SIGTERM.
#[test]
fn a_slow_search_does_not_hold_up_the_holder() {
    const HANGS: &str = r#"#include <dirent.h>
        #include <fcntl.h>
        #include <stdlib.h>
        #include <string.h>
        #include <unistd.h>
        DIR *opendir(const char *path) {
            if (!strcmp(path, getenv("SLOW")) && write(2, "searches\n", 9)) for (;;) pause();
            int directory = open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
            return directory < 0 ? NULL : fdopendir(directory);
        }"#;
    let place = Place::new("sh");
    fs::write(place.folder.path().join("hangs.c"), HANGS).unwrap();
    let built =
        Command::new("cc").args(["-shared", "-fPIC", "-o", "hangs.so", "hangs.c"]).current_dir(&place.folder).status();
    assert!(built.expect("there is a C compiler").success());
    let mut script = place.start(&format!(
        "trap '' TERM; exec 9>file
         SLOW=/proc/{}/fdinfo LD_PRELOAD=$PWD/hangs.so distrilock lock --fd 9 --kill-after 0.1 x || exit
         until_exists go; distrilock verify --fd 9 && exec sleep 1001",
        place.daemon.pid()
    ));
    eventually("it searches", || script.err().contains("searches"));
    place.create("go");
    script.tree.waits_for("sleep 1001");
    let _kick = place.kick();
    assert_eq!(script.end().code(), 128 + Signal::SIGKILL as i32, "{}", script.err());
}

/// A worker is older than the subshell that takes the lock, and their parent has closed the
/// descriptor. The worker is asked to end too, although it is stopped.
#[test]
fn a_loss_reaches_a_process_that_is_older_than_the_script() {
    let place = Place::new("sh");
    let script = place.start(
        "mkfifo idle; exec 9>file
         sh -c 'trap \"echo cleans up; exit\" TERM; echo traps; read line <>idle' &
         (until_exists closed; distrilock lock --fd 9 --kill-after 20 x && exec sleep 1001) &
         exec 9>&-; touch closed; wait",
    );
    script.says("traps");
    script.tree.waits_for("sleep 1001");
    kill(idle_worker(&script), Signal::SIGSTOP).unwrap();
    hand_to_next_job(&place);
    assert_eq!(script.out(), "traps\ncleans up\n", "{}", script.err());
}

/// The holder checks the descriptor only every 20 ms, which is more than a command needs to start.
#[test]
fn what_follows_a_block_finds_the_lock_free() {
    let place = Place::new("sh");
    for next in [
        "run -n x true",
        "run -n -s x,z true",
        "run -n --server unix:$PWD/socket y true",
        "run --skip-if-busy -E 1 x true",
        "try x",
        "peek x",
        "wait -w 0 y",
    ] {
        let run = place.run(&format!(
            "for round in 1 2 3; do
                 ( distrilock lock --fd 9 x,y ) 9>file || exit
                 : | distrilock {next} >/dev/null || exit
             done"
        ));
        assert_eq!((run.code(), run.out.as_str(), run.err.as_str()), (0, "", ""), "{next}");
    }
}

/// A writer waits for a script that shares the lock. Readers within the script pass the writer,
/// although the rules allow no priority. A reader outside does not.
#[test]
fn a_reader_within_a_reader_passes_a_writer() {
    let mut place = Place::new("sh");
    let rules = place.folder.path().join("access.toml");
    fs::write(&rules, "[[rule]]\nwho = [\"anyone\"]\nmay = [\"lock\", \"look\"]\npriority_max = 0\n").unwrap();
    place.daemon = Daemon::setup().flag("--access", rules.to_str().unwrap()).start();
    // A reader asks all holders of a name on this host within one limit, so this name is unique.
    let name = "passed-by-readers";
    let mut looks = place.competitor();
    for (round, form) in ["--fd 9", "--until-exit"].into_iter().enumerate() {
        let mut script = place.start(&format!(
            "exec 9>file; distrilock lock -s {form} {name} || exit; echo shares; until_exists go{round}
             sh -c 'exec 9>file; distrilock lock -s --fd 9 {name} && echo inner'
             distrilock run -s {name} echo run 9>&-; distrilock run -n -s {name} echo try; exit"
        ));
        script.says("shares");
        let mut writer = place.start(&format!("distrilock run {name} echo writes"));
        eventually("it waits", || looks.request(json!({"op": "peek", "lock": name}))["waiters"] == 1);
        assert_eq!(place.run(&format!("exec 9>file; distrilock lock -n -s --fd 9 {name}")).code(), 1, "{form}");
        place.create(&format!("go{round}"));
        let run = script.end();
        assert_eq!((run.out.as_str(), run.err.as_str()), ("shares\ninner\nrun\ntry\n", ""), "{form}");
        assert_eq!(writer.end().out, "writes\n");
    }
}

/// A writer in the background of a reader is not refused, since the script does not wait for it.
#[test]
fn a_writer_within_a_reader_waits_for_its_end() {
    let place = Place::new("sh");
    let script = place.start(
        "exec 9>file; distrilock lock -s --fd 9 x || exit
         distrilock run x echo writes 9>&- & until_exists go",
    );
    place.has_waiters(1);
    place.create("go");
    eventually("it writes", || script.out() == "writes\n");
}

#[test]
fn a_disk_can_be_unmounted_after_an_unlock() {
    let unshare = "unshare --map-root-user --mount";
    if let Some(why) = lacks_namespace(unshare) {
        return not_run(&why);
    }
    let run = Place::new("sh").run(&format!(
        "mkdir disk; {unshare} sh -ec 'for round in 1 2 3 4 5; do
             mount -t tmpfs none disk
             ( distrilock lock --fd 9; distrilock lock --unlock --fd 9 ) 9>disk/lock
             umount disk
         done'"
    ));
    assert_eq!((run.code(), run.err.as_str()), (0, ""));
}

/// Somebody has replaced `flock` by `distrilock lock`, and has forgotten `--fd`.
#[test]
fn a_number_without_fd_is_taken_for_a_descriptor_in_the_advice() {
    let run = Place::new("sh").run("exec 9>file; distrilock lock -n 9");
    assert!(run.err.ends_with("use: distrilock lock --fd 9 -n || exit\n"), "{}", run.err);
}
