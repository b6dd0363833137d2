//! `distrilock lock --fd`, in what flock(1) does not have: names, losses and refusals.
//! `flock_twins` has the rest.

use distrilock_testing::{command, ended, eventually, lacks_namespace, lacks_program, not_run, write_program};
use nix::sys::signal::{Signal, killpg};
use serde_json::json;

use crate::script_place::{IN_CONTAINER, Place, in_each_shell};

const GUIDE: &str = include_str!("../../docs/guides/coming-from.md");

in_each_shell!(
    ["busybox sh", "zsh"];
    a_loss_stops_those_with_the_descriptor_and_their_children,
    the_guides_block_outlasts_a_command_that_closes_the_descriptor,
    traps_run_under_the_lock,
    converted_scripts_exclude_each_other,
);

/// The script does not lead its process group. After a kick, its trap runs, and work that has left
/// its session and ignores SIGTERM is killed. Only then does the next job start.
fn a_loss_stops_those_with_the_descriptor_and_their_children(shell: &'static str) {
    let place = Place::new(shell);
    let mut script = place.start(
        "env sleep 1001 &
         ( trap 'echo cleans up; exit 3' TERM
           env sleep 1002 &
           distrilock lock --fd 9 --kill-after 10 x || exit
           setsid sh -c 'trap \"\" TERM; exec sleep 1003' &
           env sleep 1004 9>&- &
           env sleep 1005; echo goes on ) 9>file
         echo status $?",
    );
    let [sibling, earlier, stubborn, without, step] =
        [1001, 1002, 1003, 1004, 1005].map(|number| script.tree.waits_for(&format!("sleep {number}")));
    eventually("who names them, and no others", || {
        let said = ended(command(&place.daemon.tcp(), &["who", "x"])).out;
        let names = |pid| said.contains(&format!("sleep (pid {pid})"));
        let names_all = [earlier, stubborn, step].into_iter().all(names);
        names_all && !names(sibling) && !names(without) && !said.contains("has ended")
    });
    let _kick = place.kick();
    assert_eq!(place.competitor().request(json!({"op": "acquire", "lock": "x", "wait_ms": 40_000}))["ok"], true);
    let left = [1001, 1002, 1003, 1004, 1005].map(|number| script.tree.find(&format!("sleep {number}")).is_some());
    assert_eq!(left, [true, false, false, false, false], "{shell}");
    let run = script.end();
    assert_eq!(run.out, "cleans up\nstatus 3\n", "{shell}: {}", run.err);
    assert!(run.err.contains("a test") && run.err.contains("ending the script"), "{shell}: {}", run.err);
}

/// Every process of the job gets a signal, and the trap then ends its jobs with `kill 0; wait`.
fn traps_run_under_the_lock(shell: &'static str) {
    let place = Place::new(shell);
    let mut script = place.start(
        "trap 'trap \"\" TERM; kill 0; wait; distrilock run -w 0.2 x true || echo held; exit 3' TERM
         exec 9>file; distrilock lock --fd 9 x || exit
         echo works; while :; do sleep 0.05; done",
    );
    script.says("works");
    nix::sys::signal::kill(script.tree.waits_for("lock-holder "), Signal::SIGTERM).expect("it lives");
    killpg(script.pid(), Signal::SIGTERM).expect("it lives");
    let run = script.end();
    assert_eq!((run.code(), run.out.as_str()), (3, "works\nheld\n"), "{shell}: {}", run.err);
    script.tree.goes();
}

/// Three scripts that use flock(1) in different ways get the lines that the guide shows.
fn converted_scripts_exclude_each_other(shell: &'static str) {
    let whole = "set -e\nexec 9>/var/lock/nightly; flock 9\ntrap 'echo ends' EXIT\n./backup.sh";
    let part = "exec 9>/var/lock/nightly; flock 9\n./backup.sh\nflock -u 9\nuntil_exists all";
    let subshell = "until\n( flock -n 9 || exit 1; ./backup.sh ) 9>/var/lock/backup\ndo echo busy; sleep 0.05; done";
    for (original, file) in [(whole, "nightly"), (part, "nightly"), (subshell, "backup")] {
        let converted = converted(original).replace("/var/lock/", "./").replace("./backup.sh", "./work");
        assert!(!converted.contains("flock"), "the guide does not cover this: {converted}");
        let place = Place::new(shell);
        let held = place.run(&format!("distrilock -q lock ./{file}")).out;
        let held: serde_json::Value = serde_json::from_str(&held).expect("lock prints JSON");
        place.assert_copies_take_turns(&converted, held["locks"][0]["lock"].as_str().expect("it has a name"));
    }
}

/// The last command of the block closes the descriptor, as ssh does. The shell must not have
/// replaced itself by that command.
fn the_guides_block_outlasts_a_command_that_closes_the_descriptor(shell: &'static str) {
    let place = Place::new(shell);
    let work = "#!/bin/sh\nexec 9>&-\ndistrilock run -n ./backup echo free || echo held\nexit 3";
    write_program(&place.folder.path().join("backup.sh"), work);
    let block = converted("( flock -n 9 || exit 1; ./backup.sh ) 9>/var/lock/backup").replace("/var/lock/", "./");
    assert_eq!(place.run(&format!("{block}; echo $?")).out, "held\n3\n", "{shell}");
}

/// The guide shows lines with flock, and then the same number of lines that replace them.
fn converted(script: &str) -> String {
    let start = GUIDE.find("    exec 9>").expect("the guide has the lines with flock");
    let (before, after) = GUIDE[start..].split_once("\n```sh\n").expect("their replacements follow");
    let mut script = script.to_owned();
    for (old, new) in before.lines().zip(after.lines()) {
        script = script.replace(old.trim(), new);
    }
    script
}

/// Whoever names a replacement for `flock 9` prints the whole line, with its `|| exit`.
#[test]
fn every_place_prints_the_same_line() {
    let manual = include_str!("../../docs/reference/scripts.md");
    let mut texts = vec![GUIDE.to_owned(), manual.to_owned()];
    for arguments in [&["run", "9"][..], &["lock", "--help"], &["lock", "-h"], &["help", "scripts"]] {
        let run = ended(command("", arguments));
        texts.push(run.out + &run.err);
    }
    for text in texts {
        let words: Vec<&str> = text.split_whitespace().collect();
        let is_line = |line: &[&str]| line[..4] == ["distrilock", "lock", "--fd", "9"] && line[4..].contains(&"||");
        assert!(words.windows(6).any(is_line), "{text}");
    }
}

/// The script does not work without the lock, and its descriptor keeps no trace of the attempt.
#[test]
fn a_refusal_has_its_status_and_its_reason() {
    let place = Place::new("sh");
    let mut competitor = place.competitor();
    competitor.acquire("x");
    for (line, status, said) in [
        ("distrilock try --fd 9 x", 1, ""),
        ("distrilock lock --fd 9 -w 0.1 -E 75 --json x >&2", 75, "\"held\":false"),
        ("distrilock lock --fd 9 --server unix:/nonexistent", 68, "cannot connect"),
        ("distrilock lock --fd 9 --pid $$ y", 64, "cannot be used with"),
        ("distrilock lock --fd 9 --until-exit y", 64, "cannot be used with"),
        ("distrilock lock --fd 9 --lease ./file", 64, "twice"),
        ("distrilock lock --fd 3 --json y >&2 3>&-", 65, "\"held\":false"),
        ("distrilock lock --unlock --fd 3 3>&-", 65, "descriptor 3 is not open"),
        ("echo | distrilock lock --fd 0 y", 65, "it is a pipe"),
        ("distrilock lock --fd 8 8</dev/null", 65, "give the lock a name"),
        ("distrilock lock --fd 8 y 8</dev/zero", 65, "or a device"),
        ("distrilock lock --fd 8 y 8</proc/version", 65, "not known to be local"),
        ("distrilock run y distrilock lock --fd 9 y", 65, "around this command"),
    ] {
        let run = place.run(&format!("exec 9>file; {line}; status=$?; grep lock: /proc/$$/fdinfo/9; exit $status"));
        assert_eq!((run.code(), run.out.as_str()), (status, ""), "{line}: {}", run.err);
        assert!(run.err.contains(said), "{line}: {}", run.err);
    }
}

/// Another program's lock on the whole file leaves no byte for us.
#[test]
fn a_file_that_another_program_has_locked_is_refused() {
    if let Some(why) = lacks_program("python3") {
        return not_run(&why);
    }
    let program = "import fcntl, os; f = open('file', 'w'); fcntl.lockf(f, fcntl.LOCK_EX); os.system('sh inner')";
    let script = format!("echo 'distrilock lock --fd 9 9>>file; echo $?' >inner; python3 -c \"{program}\"");
    let run = Place::new("sh").run(&script);
    assert!(run.out == "65\n" && run.err.contains("another program has locked"), "{} {}", run.out, run.err);
}

#[test]
fn names_and_lock_options_work_on_a_descriptor() {
    let place = Place::new("sh");
    for (script, expected) in [
        ("exec 9</dev/null; distrilock lock --fd 9 x; state; exec 9<&-; freed", "held\nfreed\n"),
        // Each open of a file is another descriptor.
        ("exec 8</dev/null 9</dev/null; distrilock lock --fd 8 x; distrilock lock -n --fd 9 x; echo $?", "1\n"),
        (
            "exec 9>file; distrilock lock --fd 9 x; distrilock lock --fd 9 y
             distrilock lock -u --fd 9 y; distrilock run -n y echo free; state
             distrilock lock -u --fd 9 other 2>/dev/null; echo $?; distrilock lock -u --fd 9; state",
            "free\nheld\n1\nfree\n",
        ),
        ("exec 9>file; for n in 1 2; do distrilock lock --fd 9 --fence --json x | grep -c fence; done", "1\n1\n"),
        ("exec 9>file; distrilock lock --fd 9 x; distrilock lock --fd 9 --fence x 2>/dev/null; echo $?", "65\n"),
        ("exec 9>file; distrilock lock --fd 9 -N 2 --json slots | grep -c taken", "1\n"),
        (
            "distrilock --server unix:$PWD/socket -q pool set rig rig1; exec 9>file
             distrilock lock --fd 9 --json --pool rig | grep -c rig1; distrilock run -n --pool rig true; echo $?",
            "1\n1\n",
        ),
        (
            "exec 9>file; distrilock lock --fd 9 x; distrilock lock --fd 9 -s x; distrilock run -n -s x echo both",
            "both\n",
        ),
        // The script before this one has deleted the file.
        ("exec 9>gone; rm gone; distrilock lock --fd 9; distrilock run -n ./gone true; echo $?", "1\n"),
        ("f=$(printf 'a\\377'); exec 9>$f; distrilock lock --fd 9; distrilock run -n ./$f true; echo $?", "1\n"),
    ] {
        let mut running = place.start(script);
        let run = running.end();
        assert_eq!((run.out.as_str(), run.err.as_str()), (expected, ""), "{script}");
        running.tree.goes();
    }
}

/// After a kick, the script's trap unlocks, one child closes the descriptor, and another has the
/// name of our holder. The next job starts only when all of them have been killed.
#[test]
fn nothing_that_the_work_does_after_a_loss_frees_the_lock() {
    let place = Place::new("sh");
    write_program(&place.folder.path().join("lock-holder"), "#!/bin/sh\ntrap '' TERM; echo named; read line <>idle");
    let script = place.start(
        "exec 9>file; distrilock lock --fd 9 --kill-after 1 x || exit
         trap 'distrilock lock --unlock --fd 9; exit' TERM
         mkfifo idle; ./lock-holder &
         sh -c 'trap \"exec sleep 1001 9>&-\" TERM; echo closes; read line <>idle' &
         wait",
    );
    script.says("named");
    script.says("closes");
    let _kick = place.kick();
    assert_eq!(place.competitor().request(json!({"op": "acquire", "lock": "x", "wait_ms": 40_000}))["ok"], true);
    for work in ["/bin/sh ./lock-holder", "sleep 1001", "sh -c"] {
        assert_eq!(script.tree.find(work), None, "{work}");
    }
}

/// As under flock(1), an unlock does nothing to a line that is still waiting.
#[test]
fn a_waiting_line_keeps_its_lock_after_an_unlock() {
    let place = Place::new("sh");
    let mut competitor = place.competitor();
    competitor.acquire("x");
    let mut script = place.start(
        "exec 9>file; distrilock lock --fd 9 x &
         until_exists waits; distrilock lock --unlock --fd 9; echo unlocked
         wait; distrilock run -w 0.2 x echo free || echo held",
    );
    place.has_waiters(1);
    place.create("waits");
    script.says("unlocked");
    competitor.release("x");
    assert_eq!(script.end().out, "unlocked\nheld\n");
}

/// The shell has redirected its stderr for a while before the loss.
#[test]
fn a_loss_is_reported_after_a_redirected_command() {
    let place = Place::new("sh");
    let mut script =
        place.start("exec 9>file; distrilock lock --fd 9 x; { sleep 0.2; } 2>/dev/null; echo works; sleep 1001; :");
    script.says("works");
    let _kick = place.kick();
    assert!(script.end().err.contains("ending the script"), "{}", script.err());
}

#[test]
fn a_cancelled_wait_leaves_the_queue() {
    let place = Place::new("sh");
    let mut competitor = place.competitor();
    competitor.acquire("x");
    let mut script = place.start("exec 9>file; distrilock lock --fd 9 x || exit; echo works");
    place.has_waiters(1);
    killpg(script.pid(), Signal::SIGINT).unwrap();
    assert_eq!(script.end().out, "");
    script.tree.goes();
    place.has_waiters(0);
}

/// The daemon dies. Work that has outlived its script is told and stopped.
#[test]
fn work_in_the_background_is_stopped_when_the_daemon_dies() {
    let mut place = Place::new("sh");
    let mut script = place.start("exec 9>file; distrilock lock --fd 9 x || exit; setsid sleep 1001 &");
    script.end();
    let work = script.tree.waits_for("sleep 1001");
    eventually("who names it", || {
        let said = ended(command(&place.daemon.tcp(), &["who", "x"])).out;
        said.contains(&format!("has ended, and the lock is kept by sleep (pid {work})"))
    });
    place.daemon.kill();
    script.tree.goes();
    assert!(script.err().contains("ending the script"), "{}", script.err());
}

/// With `--on-lost`, the script survives a loss, and cannot take the lock for held.
#[test]
fn a_script_may_handle_the_loss() {
    let mut place = Place::new("sh");
    // The script polls, since dash misses a signal that arrives just before its `read` blocks.
    let mut script = place.start(
        "trap 'distrilock lock --fd 9 x; exit' USR1
         exec 9>file; distrilock lock --fd 9 --on-lost signal:USR1 x || exit
         echo works; while :; do sleep 0.05; done",
    );
    script.says("works");
    place.daemon.kill();
    let run = script.end();
    assert!(run.err.contains("sending the script a signal") && run.err.contains("cannot connect"), "{}", run.err);
    script.tree.goes();
}

/// A container's entry script cannot be killed. Its subshell can.
#[test]
fn process_1_is_refused() {
    if let Some(why) = lacks_namespace(IN_CONTAINER) {
        return not_run(&why);
    }
    let place = Place::new("sh");
    let entry = |script: &str| place.run(&format!("{IN_CONTAINER} sh -c '{script}; exit'"));
    for script in [
        "exec 9>file; distrilock lock --fd 9 x || exit; echo works",
        "exec 9>file; (timeout 50 distrilock lock --fd 9 x || exit; echo works)",
    ] {
        let run = entry(script);
        assert_eq!((run.code(), run.out.as_str()), (65, ""), "{script}");
        assert!(run.err.contains("use: exec distrilock run x -- CMD"), "{}", run.err);
    }
    for script in [
        "(distrilock lock --fd 9 x || exit; echo works) 9>file",
        "exec 9>file; distrilock lock --fd 9 --on-lost warn y || exit; echo works",
    ] {
        let run = entry(script);
        assert_eq!((run.out.as_str(), run.err.as_str()), ("works\n", ""), "{script}");
    }
}

/// SIGKILL for the script's process group misses a worker in another session, which keeps the lock.
#[test]
fn a_killed_process_group_leaves_the_lock_to_its_worker() {
    let place = Place::new("sh");
    let mut script = place.start("exec 9>file; distrilock lock --fd 9 x || exit; setsid sleep 1001 & wait");
    script.tree.waits_for("sleep 1001");
    killpg(script.pid(), Signal::SIGKILL).unwrap();
    script.end();
    assert_eq!(place.competitor().request(json!({"op": "acquire", "lock": "x", "wait_ms": 300}))["error"], "timeout");
}

/// Two lines wait for the same lock on one descriptor. The first grant serves both.
#[test]
fn two_lines_of_one_descriptor_do_not_wait_for_each_other() {
    let place = Place::new("sh");
    let mut competitor = place.competitor();
    competitor.acquire("x");
    let mut script = place.start("exec 9>file; distrilock lock --fd 9 x & distrilock lock --fd 9 x && wait $!");
    place.has_waiters(2);
    competitor.release("x");
    assert_eq!(script.end().code(), 0, "{}", script.err());
}

/// The holder has inherited the script's descriptors, but keeps none that anybody waits for.
#[test]
fn the_holder_keeps_nothing_of_the_script() {
    let place = Place::new("sh");
    for script in [
        "exec 9>file; distrilock lock --fd 9 x 2>&9; exec 9>&-; distrilock run -n x echo freed",
        "exec 9>file; distrilock lock --fd 9 x 8>&1 | cat; echo freed",
        "(exec 9>file; distrilock lock --fd 9 x; (exec >/dev/null 2>&1; until_exists go) &) 2>&1 | cat; touch go; freed",
    ] {
        let run = place.run(script);
        assert_eq!((run.out.as_str(), run.err.as_str()), ("freed\n", ""), "{script}");
    }
}

/// A holder keeps its stderr for as long as the script has the same one. If that is the lock's
/// descriptor, it would free the lock only after its next search.
#[test]
fn the_holder_closes_a_stderr_that_is_the_descriptor() {
    let place = Place::new("sh");
    let script = place.start("exec 9>file 2>&9; distrilock lock --fd 9 x; echo works; until_exists go");
    script.says("works");
    let stderr = format!("/proc/{}/fd/2", script.tree.waits_for("lock-holder "));
    eventually("it is closed", || !std::fs::read_link(&stderr).is_ok_and(|target| target.ends_with("file")));
}
