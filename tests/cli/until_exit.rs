//! `distrilock lock --until-exit`, as scripts use it.

use std::{fs, thread};

use distrilock_testing::{Daemon, Keyboard, V1, eventually, lacks_namespace, not_run, write_program};
use nix::sys::signal::{Signal, killpg};
use serde_json::json;

use crate::script_place::{FUNCTIONS, IN_CONTAINER, Place, in_each_shell};

in_each_shell!(
    ["busybox sh", "zsh", "ksh93", "mksh"];
    the_line_waits_for_the_lock,
    a_refusal_has_its_status,
    the_lock_belongs_to_the_shell_that_runs_the_line,
    traps_run_under_the_lock,
    a_cancelled_wait_leaves_the_queue,
    what_outlives_the_script_keeps_the_lock,
    subshells_take_turns,
    a_loss_ends_the_script,
    copies_of_a_script_exclude_each_other,
    a_scripts_own_arguments_are_not_ours,
    a_step_does_not_wait_for_its_script,
);

/// The script works only once it has the lock. The line prints nothing, and `wait` returns.
fn the_line_waits_for_the_lock(shell: &'static str) {
    let place = Place::new(shell);
    let mut competitor = place.competitor();
    competitor.acquire("x");
    let mut script = place.start("set -eu; distrilock lock --until-exit x || exit\necho works; true & wait; state");
    place.has_waiters(1);
    assert_eq!(script.out(), "", "{shell}");
    competitor.release("x");
    let run = script.end();
    assert_eq!((run.code(), run.out.as_str(), run.err.as_str()), (0, "works\nheld\n", ""), "{shell}");
    script.tree.goes();
    assert!(competitor.gets("x"), "{shell}");
}

/// The script does not work without the lock.
fn a_refusal_has_its_status(shell: &'static str) {
    let place = Place::new(shell);
    let mut competitor = place.competitor();
    competitor.acquire("x");
    for (line, status) in [
        ("lock --until-exit -n x", 1),
        ("try --until-exit x", 1),
        ("lock --until-exit -w 0.1 -E 75 x", 75),
        ("lock --until-exit --server unix:/nonexistent x", 68),
        ("lock --unlock x", 1),
        ("run y distrilock lock --until-exit z", 64),
        ("run y -c 'distrilock lock --until-exit y || exit'", 65),
    ] {
        let run = place.run(&format!("distrilock {line} || exit\necho works"));
        assert_eq!((run.code(), run.out.as_str()), (status, ""), "{shell}, {line}: {}", run.err);
    }
    // As cron and sshd run a line: the shell becomes the command, and nothing follows.
    let alone = place.run("exec distrilock lock --until-exit y");
    assert!(alone.code() == 64 && alone.err.contains("distrilock run"), "{shell}: {}", alone.err);
}

/// However the line is wrapped, the script has the lock when it goes on.
fn the_lock_belongs_to_the_shell_that_runs_the_line(shell: &'static str) {
    let place = Place::new(shell);
    let line = "distrilock lock --until-exit x";
    // It outlasts a release that is merely late.
    let state = "distrilock run -w 0.2 x echo free || echo held";
    let mut forms = vec![
        (format!("take() {{ {line} || exit; }}; take; take; {state}"), "held\n"),
        (format!("timeout 50 {line}; {state}"), "held\n"),
        (format!("{line} 2>&1 | cat; {state}"), "held\n"),
        (format!("error=$({line} 2>&1) || exit; {state}"), "held\n"),
        (format!("error=$({line} 2>&1 >/dev/null || exit); {state}"), "held\n"),
        (format!("n=$({line} --fence --json | grep -c fence); echo $n; {state}"), "1\nheld\n"),
        (format!("take() {{ {line} --pid $$; }}; take | cat; {state}"), "held\n"),
        (format!("{line}; exec sh -c '{state}'"), "held\n"),
        (format!("{line}; distrilock lock -u x; state; {line} -n; state"), "free\nheld\n"),
        (format!("({line}; exec distrilock lock -u x) | cat; state"), "free\n"),
        (format!("({line}; exec {line}) | cat; freed"), "freed\n"),
        (format!("{line} -s; {line} 2>/dev/null; echo $?"), "65\n"),
        (format!("$SH -c '{line} || exit; {state}'; freed"), "held\nfreed\n"),
        (format!("out=$(exec $SH -c '{line} || exit; {state}'); echo $out; freed"), "held\nfreed\n"),
        (format!("({line} || exit; {state}) | cat; freed"), "held\nfreed\n"),
        (format!("for n in 1 2 3 4 5; do ({line} -n || echo busy; :); done"), ""),
    ];
    // ksh93 makes no process for this subshell.
    if shell != "ksh93" {
        forms.push((format!("({line} || exit; {state}); freed"), "held\nfreed\n"));
    }
    for (text, out) in forms {
        let run = place.run(&text);
        assert_eq!((run.out.as_str(), run.err.as_str()), (out, ""), "{shell}: {text}");
    }
}

/// Every process of the job gets signals, and the trap then ends its jobs with `kill 0; wait`.
fn traps_run_under_the_lock(shell: &'static str) {
    let place = Place::new(shell);
    for signal in [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP] {
        let mut script = place.start(
            "trap 'trap \"\" INT TERM HUP; kill 0; wait; distrilock run -w 0.2 x true || echo held; exit 3' INT TERM HUP
             distrilock lock --until-exit x || exit
             echo works; while :; do sleep 0.05; done",
        );
        script.says("works");
        nix::sys::signal::kill(script.tree.waits_for("lock-holder "), signal).expect("it lives");
        killpg(script.pid(), signal).expect("it lives");
        let run = script.end();
        assert_eq!((run.code(), run.out.as_str()), (3, "works\nheld\n"), "{shell} {signal}: {}", run.err);
        script.tree.goes();
    }
}

/// The script gets Ctrl-C while it waits, or only its shell is killed.
fn a_cancelled_wait_leaves_the_queue(shell: &'static str) {
    let place = Place::new(shell);
    let mut competitor = place.competitor();
    competitor.acquire("x");
    for signal in [Signal::SIGINT, Signal::SIGKILL] {
        let mut script = place.start("distrilock lock --until-exit x || exit\necho works");
        place.has_waiters(1);
        if signal == Signal::SIGINT {
            killpg(script.pid(), signal).expect("it lives");
        } else {
            script.signal(signal);
        }
        assert_eq!(script.end().out, "", "{shell}");
        script.tree.goes();
        place.has_waiters(0);
    }
}

/// A background job, or the command of a killed shell, keeps the lock as under flock(1). A reader
/// of the script's output does not wait for that, and a daemon does not count.
fn what_outlives_the_script_keeps_the_lock(shell: &'static str) {
    let place = Place::new(shell);
    let mut competitor = place.competitor();
    let job = "sh -c 'echo >started; until [ -e cue ]; do sleep 0.02; done; rm cue started' >/dev/null 2>&1";
    for rest in [format!("{job} &"), format!("(until_exists started; kill -9 $$) & {job}; :")] {
        let daemon = "setsid sh -c 'echo >apart; exec sleep 1000' >/dev/null 2>&1 & until_exists apart";
        fs::write(
            place.folder.path().join("inner"),
            format!("{FUNCTIONS}distrilock lock --until-exit x; {daemon}; {rest}"),
        )
        .expect("it is our folder");
        let mut script = place.start("$SH inner 2>&1 | cat");
        script.end();
        let asked = competitor.request(json!({"op": "acquire", "lock": "x", "wait_ms": 300}));
        assert_eq!(asked["error"], "timeout", "{shell}: {rest}");
        place.create("cue");
        eventually("the lock is free", || competitor.gets("x"));
        assert!(!place.folder.path().join("started").exists(), "{shell}: the job still works");
        competitor.release("x");
    }
}

/// Background subshells compete for two locks, and their script does not wait for them.
fn subshells_take_turns(shell: &'static str) {
    let place = Place::new(shell);
    let run = place.run(
        "for name in x y x y x y; do
             (distrilock lock --until-exit $name || exit; mkdir $name || exit; sleep 0.05; rmdir $name; echo >>done) &
         done",
    );
    let done = fs::read_to_string(place.folder.path().join("done")).expect("they have worked");
    assert_eq!(done.len(), 6, "{shell}: {}", run.err);
}

/// After a kick, the script's trap runs, and a child that ignores SIGTERM is killed. Only then does
/// the next job start. What the script has started before the line is left alone.
fn a_loss_ends_the_script(shell: &'static str) {
    let place = Place::new(shell);
    let mut script = place.start(
        "env sleep 1001 &
         trap 'echo cleans up; exit 3' TERM
         distrilock lock --until-exit --kill-after 2 x || exit
         sh -c 'trap \"\" TERM; exec sleep 1002' &
         env sleep 1003; echo goes on",
    );
    script.tree.waits_for("sleep 1002");
    script.tree.waits_for("sleep 1003");
    let mut competitor = place.competitor();
    assert_eq!(competitor.request(json!({"op": "peek", "lock": "x"}))["holders"][0]["pid"], script.pid().as_raw());
    let _kick = place.kick();
    assert_eq!(competitor.request(json!({"op": "acquire", "lock": "x", "wait_ms": 40_000}))["ok"], true);
    assert!(script.tree.find("sleep 1002").is_none() && script.tree.find("sleep 1001").is_some(), "{shell}");
    let run = script.end();
    // ksh93 adds 128 to the status of a trap that follows a killed command.
    assert_eq!((run.code() % 128, run.out.as_str()), (3, "cleans up\n"), "{shell}: {}", run.err);
    assert!(run.err.contains("a test") && run.err.contains("ending the script"), "{shell}: {}", run.err);
}

/// Each copy waits for a competitor, and no two work at once, whether they lock the rest of the
/// script, a part of it, or a subshell.
fn copies_of_a_script_exclude_each_other(shell: &'static str) {
    let line = "distrilock lock --until-exit x || exit";
    for script in [
        format!("set -e\n{line}\ntrap 'echo ends' EXIT\n./work"),
        format!("{line}\n./work\ndistrilock lock --unlock x\nuntil_exists all"),
        "until ( distrilock lock --until-exit -n x || exit 1; ./work ); do echo busy; sleep 0.05; done".to_owned(),
    ] {
        Place::new(shell).assert_copies_take_turns(&script, "x");
    }
}

/// A script that is called with words like ours is no wrapper of our command.
fn a_scripts_own_arguments_are_not_ours(shell: &'static str) {
    let place = Place::new(shell);
    let accounts = "distrilock lock --until-exit x || exit; state; distrilock lock -u x || exit; state
                    distrilock lock --until-exit x || exit; state; exit";
    fs::write(place.folder.path().join("accounts.sh"), format!("{FUNCTIONS}{accounts}")).expect("it is our folder");
    for arguments in ["lock -u alice", "try --unlock x"] {
        let run = place.run(&format!("$SH accounts.sh {arguments}; freed"));
        assert_eq!((run.out.as_str(), run.err.as_str()), ("held\nfree\nheld\nfreed\n", ""), "{shell}: {arguments}");
    }
}

/// A command for which the shell waits is refused its lock, unless the wait has a limit.
fn a_step_does_not_wait_for_its_script(shell: &'static str) {
    let place = Place::new(shell);
    let check = |name: String, step: &str, status: i32| {
        let run = place.run(&format!("distrilock lock --until-exit NAME || exit\n{step}; exit").replace("NAME", &name));
        let is_refused = run.err.contains("wait for itself");
        assert_eq!((run.code(), is_refused), (status, status == 65), "{shell}, {step}: {}", run.err);
    };
    let steps = [
        ("distrilock run NAME true", 65),
        ("distrilock run -F NAME true", 65),
        ("distrilock run --once-per 1h NAME true", 65),
        ("distrilock elect NAME true", 65),
        ("distrilock wait NAME", 65),
        ("distrilock lock NAME", 65),
        ("distrilock lock --fd 8 NAME 8</dev/null", 65),
        ("exec distrilock run NAME true", 65),
        ("sh -c 'distrilock wait NAME; exit'", 65),
        ("distrilock run -w 2 NAME true", 1),
        // busybox has a `timeout` of its own, with another status.
        ("/usr/bin/timeout 2 distrilock wait NAME", 124),
    ];
    thread::scope(|scope| {
        for (index, (step, status)) in steps.into_iter().enumerate() {
            scope.spawn(move || check(format!("x-{index}"), step, status));
        }
    });
}

/// The shell waits for a child, but can still release its lock: a step gets it afterwards.
#[test]
fn a_step_waits_for_a_script_that_can_go_on() {
    // `wait -w` takes longer than a refusal would.
    let scripts = [
        "distrilock run x echo ran & distrilock wait -w 2.5 x; exit",
        "(distrilock wait -w 2.5 x; distrilock lock --unlock --pid $$ x) & distrilock run x echo ran; exit",
        "trap exit USR1; distrilock run x echo ran & ( (distrilock wait -w 2.5 x; kill -USR1 $$) & ); wait",
    ];
    let check = |shell: &'static str, script: &str| {
        let place = Place::new(shell);
        let mut running = place.start(&format!("distrilock lock --until-exit x || exit\n{script}"));
        // An empty tree alone proves no end: a slow search misses what the shell starts meanwhile.
        running.end();
        running.says("ran\n");
        running.tree.goes();
        assert_eq!((running.out().as_str(), running.err().as_str()), ("ran\n", ""), "{shell}: {script}");
    };
    thread::scope(|scope| {
        for script in scripts {
            scope.spawn(move || check("sh", script));
            scope.spawn(move || check("bash", script));
        }
    });
}

/// A background step keeps the script's lock while it waits for another lock, or holds one.
#[test]
fn a_step_that_asks_for_another_lock_keeps_the_scripts() {
    let place = Place::new("sh");
    let mut competitor = place.competitor();
    // A subshell does not lead its process group.
    for (shell, taken, step) in [
        ("LINES", "x", "wait y"),
        ("(LINES); exit", "x", "wait y"),
        ("LINES", "x", "run y echo x"),
        ("LINES", "x", "lock --until-exit y"),
        ("LINES", "x", "run z sh -c 'distrilock wait y' x"),
        ("LINES", "--any x,y", "wait y"),
    ] {
        competitor.acquire("y");
        let lines = format!(
            "distrilock lock --until-exit {taken} || exit; (distrilock {step}; exit) >/dev/null 2>&1 & until_exists cue"
        );
        let mut script = place.start(&shell.replace("LINES", &lines));
        script.tree.waits_for(&format!("distrilock {}", &step[..5]));
        place.create("cue");
        script.end();
        let asked = competitor.request(json!({"op": "acquire", "lock": "x", "wait_ms": 500}));
        assert_eq!(asked["error"], "timeout", "{shell}: {step}");
        competitor.release("y");
        script.tree.goes();
        fs::remove_file(place.folder.path().join("cue")).expect("it is our file");
    }
}

/// A service that the script starts under a lock of its own does not keep the script's lock.
#[test]
fn a_background_job_with_its_own_lock_does_not_keep_the_scripts() {
    for job in ["run y sh -c 'echo >began; exec sleep 600'", "elect y sh -c 'echo >began; exec sleep 600'"] {
        let place = Place::new("sh");
        let mut script = place.start(&format!(
            "distrilock lock --until-exit x || exit; distrilock {job} >/dev/null 2>&1 & until_exists began"
        ));
        script.end();
        let mut competitor = place.competitor();
        eventually("the script's lock is free", || {
            competitor.request(json!({"op": "peek", "lock": "x"}))["locked"] == false
        });
        assert_eq!(competitor.request(json!({"op": "peek", "lock": "y"}))["locked"], true, "{job}");
    }
}

/// A background step that asks for the script's own lock gets it, however it spells the request.
#[test]
fn a_step_that_asks_for_the_scripts_lock_gets_it() {
    let place = Place::new("sh");
    for step in [
        "wait ./lock",
        "run $PWD/lock true",
        "run --ci other,./lock true",
        "run --lease ./lock other true",
        "run other distrilock wait ./lock",
        "lock --fd 9 9>lock",
    ] {
        let script =
            place.start(&format!("distrilock lock --until-exit ./lock || exit; (distrilock {step}; echo $?) &"));
        script.says("\n");
        assert_eq!(script.out(), "0\n", "{step}: {}", script.err());
        script.tree.goes();
    }
}

/// A request that does not wait cannot deadlock with the script, so its step keeps the lock.
#[test]
fn a_step_that_does_not_wait_finds_the_scripts_lock_held() {
    for step in ["run -n x true", "run -w 0 x true", "try --until-exit x"] {
        let place = Place::new("sh");
        let mut script = place.start(&format!(
            "distrilock lock --until-exit x || exit; (until_exists cue; (distrilock {step}); echo $? >status) >/dev/null 2>&1 &"
        ));
        script.end();
        place.create("cue");
        script.tree.goes();
        let status = fs::read_to_string(place.folder.path().join("status")).expect("the step has written it");
        assert_eq!(status, "1\n", "{step}");
    }
}

/// Two subshells end while a sibling waits for each one's lock. Either holder could take the
/// other's waiter for its own background step.
#[test]
fn the_holders_of_siblings_do_not_wait_for_each_other() {
    let place = Place::new("sh");
    let mut script = place.start(
        "for name in x y; do (distrilock lock --until-exit $name || exit; echo >$name; until_exists cue) & done
         until_exists x; until_exists y
         for name in x y; do (distrilock lock --until-exit $name || exit; echo works) & done
         until distrilock peek --json y | grep -q 'waiters_total.:1'; do sleep 0.02; done
         echo >queued",
    );
    place.has_waiters(1);
    eventually("both wait", || place.folder.path().join("queued").exists());
    place.create("cue");
    script.says("works\nworks\n");
    script.end();
    script.tree.goes();
}

/// A line that does not find the holder of an earlier one is refused if it would wait for ever.
#[test]
fn a_script_does_not_wait_for_itself() {
    let place = Place::new("sh");
    for (first, second, status) in [
        ("x,y", "x", 65),
        ("-s x", "--server unix:$PWD/socket x", 65),
        ("-s x", "--server unix:$PWD/socket -s x", 0),
        ("x,y", "-w 1.5 x", 1),
    ] {
        let run = place
            .run(&format!("distrilock lock --until-exit {first} || exit; distrilock lock --until-exit {second}; exit"));
        assert_eq!((run.code(), run.err.contains("wait for itself")), (status, status == 65), "{second}: {}", run.err);
    }
}

/// The shell has left its descriptor's lock to a worker, and waits for that like anybody else.
#[test]
fn a_script_waits_for_a_lock_that_it_has_passed_on() {
    let place = Place::new("sh");
    let mut script = place.start(
        "exec 9</dev/null; distrilock lock --fd 9 passed-on || exit
         until_exists cue &
         exec 9<&-; distrilock lock --until-exit y || exit
         (distrilock wait -w 2 y; echo >cue) &
         distrilock lock --until-exit passed-on; exit",
    );
    let run = script.end();
    assert_eq!(run.code(), 0, "{}", run.err);
}

/// The kernel cuts the name of this step within a letter. It keeps the lock after the script's
/// death all the same, and is ended at a loss.
#[test]
fn a_step_whose_name_is_not_utf8_belongs_to_the_script() {
    let place = Place::new("sh");
    let mut competitor = place.competitor();
    let step = "#!/bin/sh\nmkfifo idle; echo works; read line <>idle";
    write_program(&place.folder.path().join("резервная-копия.sh"), step);
    let script = place.start("distrilock lock --until-exit x || exit; ./резервная-копия.sh; exit");
    script.says("works");
    script.signal(Signal::SIGKILL);
    assert_eq!(competitor.request(json!({"op": "acquire", "lock": "x", "wait_ms": 300}))["error"], "timeout");
    let _kick = place.kick();
    assert_eq!(competitor.request(json!({"op": "acquire", "lock": "x", "wait_ms": 40_000}))["ok"], true);
    script.tree.goes();
}

/// A container's entry script cannot be killed, and is told so. It still gets its lock.
#[test]
fn process_1_is_warned() {
    if let Some(why) = lacks_namespace(IN_CONTAINER) {
        return not_run(&why);
    }
    let place = Place::new("sh");
    let run = place.run(&format!("{IN_CONTAINER} sh -c 'distrilock lock --until-exit x || exit; echo works; exit'"));
    assert!(run.out == "works\n" && run.err.contains("use: exec distrilock run x -- CMD"), "{}", run.err);
    let run = place.run(&format!("{IN_CONTAINER} sh -c '(distrilock lock --until-exit y || exit; echo works); exit'"));
    assert_eq!((run.out.as_str(), run.err.as_str()), ("works\n", ""));
}

/// The daemon dies. With `--on-lost`, the script survives that, and cannot take the lock for held.
#[test]
fn a_script_may_handle_the_loss() {
    let mut place = Place::new("sh");
    let mut script = place.start(
        "trap 'distrilock lock --until-exit x; exit' USR1
         distrilock lock --until-exit --on-lost signal:USR1 x || exit
         echo works; while :; do sleep 0.05; done",
    );
    script.says("works");
    place.daemon.kill();
    let run = script.end();
    assert!(run.err.contains("sending the script a signal") && run.err.contains("cannot connect"), "{}", run.err);
    script.tree.goes();
}

/// A person types the line, and learns how to release the lock.
#[test]
fn a_typed_line_says_how_to_release() {
    let daemon = Daemon::start();
    let mut competitor = V1::connect(&daemon.tcp());
    let mut keyboard = Keyboard::with_shell(&daemon.tcp());
    keyboard.press("$D lock --until-exit x; echo $((6*7))\n");
    keyboard.shows("x is held until this shell ends", 1);
    keyboard.shows("42", 1);
    assert!(!competitor.gets("x"));
    keyboard.press("$D lock --unlock x; echo $((6*8)) released\n");
    keyboard.shows("48 released", 1);
    assert!(competitor.gets("x"));
}
