//! `distrilock run` in `distrilock run`, where the inner one asks for what the outer one has.

use std::{fs, process, thread};

use distrilock_testing::queue::{enqueue, granted};
use distrilock_testing::{DISTRILOCK, Daemon, Running, V1, command, ended, eventually, play};
use nix::sys::signal::Signal;
use serde_json::json;

use crate::script_place::Place;

/// Clears the environment, except for the variable that stretches the command's time limits.
const CLEARED: &str = "env -i DISTRILOCK_TEST_PATIENCE=$DISTRILOCK_TEST_PATIENCE";

/// The inner run would wait for ever for the lock of the outer one: it is refused, also if another
/// run is in between, and where the lock is held through another daemon of the directory.
#[test]
fn the_same_lock_twice() {
    let daemon = Daemon::start();
    let other = Daemon::setup().directory(daemon.directory()).start();
    let server = daemon.tcp();
    for (inner, code) in [
        (&["run", "x", "echo", "ran"][..], 65),
        (&["run", "y", DISTRILOCK, "run", "x", "echo", "ran"], 65),
        (&["--server", &other.tcp(), "run", "x", "echo", "ran"], 65),
        (&["run", "-F", "x", "echo", "ran"], 65),
        (&["run", "-n", "x", "echo", "ran"], 1),
        (&["run", "-w", "0.5", "--ok-if-busy", "x", "echo", "ran"], 0),
        (&["run", "-w", "1h", "--ok-if-busy", "x", "echo", "ran"], 65),
    ] {
        let run = ended(command(&server, &[&["run", "x", DISTRILOCK], inner].concat()));
        assert_eq!((run.code(), run.out.as_str()), (code, ""), "{inner:?}: {}", run.err);
        assert_eq!(run.err.contains("take the lock only once"), code == 65, "{inner:?}: {}", run.err);
        assert_eq!(run.err.contains("--reenter"), code == 65 && !inner.contains(&"-F"), "{inner:?}: {}", run.err);
    }
    let become_cmd = ended(command(&server, &["run", "-F", "x", DISTRILOCK, "run", "x", "echo", "ran"]));
    assert_eq!(become_cmd.code(), 65, "{}", become_cmd.err);
}

/// The ways to hold `NAME` around a command, as far as their processes or their modes differ.
const OUTER_RUNS: [&str; 6] = ["NAME", "-o NAME", "-F NAME", "--ci NAME", "-s NAME", "--lease NAME NAME-outer"];

/// The ways to wait for all of `NAME` without a limit of the user's.
const INNER_WAITS: [&str; 12] = [
    "run NAME true",
    "run -F NAME true",
    "run --ci NAME true",
    "run --ci NAME-inner $D run NAME true",
    "run --once-per 1h NAME true",
    "run --once-per 1h --join NAME true",
    "run --skip-if-busy --lease NAME NAME-inner true",
    "lock NAME",
    "lock --until-exit NAME",
    "lock --fd 8 NAME 8</dev/null",
    "elect NAME true",
    "wait NAME",
];

/// Each kind of wait is refused inside each kind of run, also behind a cleared environment.
#[test]
fn no_wait_for_an_outer_run_is_endless() {
    let daemon = Daemon::start();
    let server = daemon.tcp();
    let check = |name: String, outer: &str, between: &str, inner: &str| {
        let script = format!("D=\"$0 --server {server}\"; {between} $D {inner}; exit $?").replace("NAME", &name);
        let outer = format!("run {outer} -- sh -c").replace("NAME", &name);
        let arguments: Vec<&str> = outer.split(' ').chain([script.as_str(), DISTRILOCK]).collect();
        let run = ended(command(&server, &arguments));
        assert!(run.code() == 65 && run.err.contains("around this command"), "{outer} {script}: {}", run.err);
    };
    // Most of the time is waiting, so the inner commands of one outer run go side by side.
    for (row, outer) in OUTER_RUNS.into_iter().enumerate() {
        thread::scope(|scope| {
            for (column, inner) in INNER_WAITS.into_iter().enumerate() {
                scope.spawn(move || check(format!("kept-{row}-{column}"), outer, "", inner));
                scope.spawn(move || check(format!("cleared-{row}-{column}"), outer, CLEARED, inner));
            }
        });
    }
}

/// The shell waits for the request, but a detached step has the descriptor too, and unlocks it.
#[test]
fn a_wait_for_the_scripts_descriptor_is_not_refused() {
    let place = Place::new("sh");
    let mut script = place.start(
        "exec 9</dev/null; distrilock lock --fd 9 x || exit
         ( (until_exists cue; distrilock lock --unlock --fd 9) & )
         distrilock run x echo ran; exit",
    );
    place.has_waiters(1);
    // This refusal takes as long as one of the script's request would.
    assert_eq!(place.run("distrilock lock --until-exit y; distrilock run y true; exit").code(), 65);
    place.create("cue");
    let run = script.end();
    assert_eq!((run.code(), run.out.as_str()), (0, "ran\n"), "{}", run.err);
}

/// The ways to hold `PART` of a pool around `STEP`.
const OUTER_PARTS: [&str; 6] = [
    "distrilock run PART sh -c 'STEP; exit'",
    "distrilock run -o PART sh -c 'STEP; exit'",
    "distrilock run -o --ci PART sh -c 'STEP; exit'",
    "distrilock run -F PART sh -c 'STEP; exit'",
    "distrilock run -F NAME-outer PART sh -c 'STEP; exit'",
    "distrilock lock --until-exit PART || exit; STEP; exit",
];

/// Defines the pool `name` with the members `NAME-a` and `NAME-b`, and `NAME-size` with two slots.
fn define_pools(place: &Place, name: &str) {
    let members =
        [json!({"name": format!("{name}-a"), "labels": {"fast": "true"}}), json!({"name": format!("{name}-b")})];
    V1::connect(&format!("unix:{}/socket", place.folder.path().display())).configure(&json!([
        {"do": "set", "name": name, "members": members},
        {"do": "set", "name": format!("{name}-size"), "size": 2},
    ]));
}

fn around_step(outer: &str, part: &str, step: &str, name: &str) -> String {
    outer.replace("PART", part).replace("STEP", step).replace("NAME", name)
}

/// A request that only the job's own members or slots could serve is refused, whatever holds them.
#[test]
fn no_wait_for_an_outer_part_of_a_pool_is_endless() {
    let place = Place::new("sh");
    let check = |name: String, outer: &str, part: &str, step: &str| {
        define_pools(&place, &name);
        let script = around_step(outer, part, step, &name);
        let run = place.run(&script);
        assert!(run.code() == 65 && run.err.contains("only once"), "{script}: {}", run.err);
    };
    let member = "--pool NAME --member NAME-a";
    let cleared = format!(
        "{CLEARED} $PWD/distrilock --server $DISTRILOCK_SERVER run --once-per 1h NAME-job --pool NAME --take 2 true"
    );
    let requests = [
        (member, "distrilock run --pool NAME --member NAME-a true"),
        (member, "distrilock run -F --pool NAME --where fast true"),
        (member, "distrilock elect --pool NAME --except NAME-b true"),
        (member, "distrilock lock NAME-job --pool NAME --take 2"),
        (member, "distrilock run --pool NAME distrilock run --pool NAME true"),
        (member, cleared.as_str()),
        ("--pool NAME-size", "distrilock run --pool NAME-size --take 2 true"),
    ];
    for (row, outer) in OUTER_PARTS.into_iter().enumerate() {
        thread::scope(|scope| {
            for (column, (part, step)) in requests.into_iter().enumerate() {
                scope.spawn(move || check(format!("p{row}-{column}"), outer, part, step));
            }
        });
    }
}

/// A request for a member that an outsider has goes on waiting, and gets it.
#[test]
fn an_outsiders_member_is_waited_for() {
    let place = Place::new("sh");
    let check = |name: String, outer: &str| {
        let lines = |name: &str, step| around_step(outer, "--pool NAME --member NAME-a", step, name);
        define_pools(&place, &name);
        let outsider = place.start(&format!("exec distrilock lock --until-signal --pool {name} --member {name}-b"));
        outsider.says(&format!("{name}-b"));
        let mut script = place.start(&lines(&name, "distrilock run --pool NAME printenv DISTRILOCK_MEMBER"));
        let mut looks = place.competitor();
        eventually("it waits", || looks.request(json!({"op": "peek", "lock": name}))["waiters"] == 1);
        // This refusal takes as long as one of the waiting request would.
        let other = format!("{name}-other");
        define_pools(&place, &other);
        assert_eq!(place.run(&lines(&other, "distrilock run --pool NAME --take 2 true")).code(), 65, "{outer}");
        outsider.signal(Signal::SIGTERM);
        let run = script.end();
        assert_eq!((run.code(), run.out), (0, format!("{name}-b\n")), "{outer}: {}", run.err);
    };
    thread::scope(|scope| {
        for (index, outer) in OUTER_PARTS.into_iter().enumerate() {
            scope.spawn(move || check(format!("p{index}"), outer));
        }
    });
}

/// A request in the background gets the job's own member once the job has let go of it.
#[test]
fn a_request_that_is_left_behind_gets_the_outer_member() {
    let place = Place::new("sh");
    let step = "bash -c 'eval \"exec ${DISTRILOCK_FD:-9}>&-\"; distrilock run --pool $1 --take 2 echo ran' bash $1 &
                until [ -e $1.cue ]; do sleep 0.05; done";
    fs::write(place.folder.path().join("step"), step).expect("it is our folder");
    let check = |name: String, outer: &str| {
        define_pools(&place, &name);
        let script = place.start(&around_step(outer, "--pool NAME", "sh step NAME", &name));
        let mut looks = place.competitor();
        eventually("it waits", || looks.request(json!({"op": "peek", "lock": name}))["waiters"] == 1);
        // This refusal takes as long as one of the waiting request would.
        let refused = around_step(outer, "--pool NAME-size", "distrilock run --pool NAME-size --take 2 true", &name);
        assert_eq!(place.run(&refused.replace("-outer", "-second")).code(), 65, "{outer}");
        place.create(&format!("{name}.cue"));
        script.says("ran");
    };
    let left_behind = OUTER_PARTS.into_iter().filter(|outer| !outer.contains("run PART") && !outer.contains("--ci"));
    thread::scope(|scope| {
        for (index, outer) in left_behind.enumerate() {
            scope.spawn(move || check(format!("p{index}"), outer));
        }
    });
}

/// A program under `-F` closes the connection for its command, and waits for that.
#[test]
fn a_wait_without_the_outer_connection_is_refused() {
    let daemon = Daemon::start();
    let server = daemon.tcp();
    let check = |name: String, inner: &str| {
        let inner = inner.replace("CLEARED", CLEARED);
        let script = format!("eval \"{inner} $DISTRILOCK_FD>&-\"; exit $?").replace("NAME", &name);
        let run = ended(command(&server, &["run", "-F", &name, "--", "bash", "-c", &script, DISTRILOCK]));
        assert!(run.code() == 65 && run.err.contains("waits for this command"), "{inner}: {}", run.err);
    };
    let inner_waits = [
        "$0 wait NAME",
        "$0 elect NAME true",
        "CLEARED $0 --server $DISTRILOCK_SERVER wait NAME",
        "CLEARED $0 --server $DISTRILOCK_SERVER run --once-per 1h NAME true",
    ];
    thread::scope(|scope| {
        for (index, inner) in inner_waits.into_iter().enumerate() {
            scope.spawn(move || check(format!("x-{index}"), inner));
        }
    });
}

/// A scheduled job in the background of `-F`, without the connection, runs after the outer run.
#[test]
fn a_scheduled_job_that_the_outer_run_leaves_behind_runs() {
    let daemon = Daemon::start();
    // The refusal in the foreground takes as long as one in the background would.
    let script = format!(
        "job=\"{CLEARED} $0 --server $DISTRILOCK_SERVER run --once-per 1h x echo\"
         eval \"$job later $DISTRILOCK_FD>&- &\"
         until $0 peek --json x | grep -q 'waiters_total.:1'; do :; done
         $job never; echo $?"
    );
    let running = Running::start(command(&daemon.tcp(), &["run", "-F", "x", "--", "bash", "-c", &script, DISTRILOCK]));
    running.says("later");
    assert_eq!(running.out(), "65\nlater\n");
}

/// Through `--ci`, a job still passes for a part of an outer run without a guard that adopts it.
#[test]
fn a_detached_run_stays_inside_the_outer_one() {
    let daemon = Daemon::start();
    for outer in ["-F", "-o"] {
        let line = format!("run {outer} x $D run --ci y $D run --ci z $D run --reenter x echo ran");
        let arguments: Vec<&str> = line.split(' ').map(|word| if word == "$D" { DISTRILOCK } else { word }).collect();
        let run = ended(command(&daemon.tcp(), &arguments));
        assert_eq!((run.code(), run.out.as_str()), (0, "ran\n"), "{outer}: {}", run.err);
    }
}

/// What can outlive the outer run's lock goes on waiting for it.
#[test]
fn a_wait_that_the_outer_run_leaves_behind_goes_on() {
    let daemon = Daemon::start();
    // The refusal in the foreground takes longer than those in the background would.
    let script = "(eval \"exec ${DISTRILOCK_FD:-9}>&-\"; $0 wait x && echo free) &
                  $0 run x echo never; echo $?";
    for outer in ["-o", "-F"] {
        let running =
            Running::start(command(&daemon.tcp(), &["run", outer, "x", "--", "bash", "-c", script, DISTRILOCK]));
        running.says("free");
        assert_eq!(running.out(), "65\nfree\n", "{outer}");
    }
}

/// Nested runs that can both have what they want are none of our business: shared locks, other
/// slots, and the same name at an unrelated daemon.
#[test]
fn compatible_nested_runs_are_granted() {
    let (daemon, unrelated) = (Daemon::start(), Daemon::start());
    let server = daemon.tcp();
    for (outer, inner) in [
        (&["run", "-s", "x"][..], &["run", "-s", "x"][..]),
        (&["run", "-N", "2", "x"], &["run", "-N", "2", "x"]),
        (&["run", "x"], &["--server", &unrelated.tcp(), "run", "x"]),
        (&["run", "x"], &["run", "--any", "x,y"]),
    ] {
        let run = ended(command(&server, &[outer, &[DISTRILOCK], inner, &["echo", "ran"]].concat()));
        assert_eq!((run.code(), run.out.as_str()), (0, "ran\n"), "{inner:?}: {}", run.err);
    }
}

/// A writer waits for the outer reader, at either daemon: the inner reader does not wait behind it.
#[test]
fn a_writer_in_between() {
    let daemon = Daemon::start();
    let other = Daemon::setup().directory(daemon.directory()).start();
    for (lock, writers) in [("x", &daemon), ("y", &other)] {
        let folder = tempfile::tempdir().expect("there is room");
        let script = format!("echo holds; until [ -e go ]; do sleep 0.05; done; $0 run -s {lock} echo ran");
        let mut outer = command(&daemon.tcp(), &["run", "-s", lock, "--", "sh", "-c", &script, DISTRILOCK]);
        outer.current_dir(&folder);
        let mut outer = Running::start(outer);
        outer.says("holds");
        let _writer = Running::start(command(&writers.tcp(), &["run", lock, "true"]));
        let reader = || ended(command(&daemon.tcp(), &["run", "-s", "-w", "0.1", lock, "true"]));
        eventually("the writer keeps other readers out", || reader().code() == 1);
        fs::write(folder.path().join("go"), "").expect("it is our folder");
        let run = outer.end();
        assert_eq!((run.code(), run.out.as_str()), (0, "holds\nran\n"), "{}", run.err);
    }
}

/// An inner run passes a writer with a slot or a lease. It also passes at a daemon that never
/// learns of the outer run, so it does not depend on the seconds that boards take.
#[test]
fn inner_runs_pass_a_writer() {
    let daemon = Daemon::start();
    let other = Daemon::setup().directory(daemon.directory()).flag("--open", "--no-board").start();
    let folder = tempfile::tempdir().expect("there is room");
    for (lock, outer, inner, at) in [
        ("x", "-N 2 x", "-N 2 x", &daemon),
        ("gpu", "--lease gpu=1:2 a", "--lease gpu=1:2 b", &daemon),
        ("y", "-s y", "-s y", &other),
    ] {
        let go = folder.path().join(lock);
        let script = format!(
            "echo holds; until [ -e '{}' ]; do sleep 0.05; done; $0 --server {} run {inner} echo ran",
            go.display(),
            at.tcp()
        );
        let outer: Vec<&str> = outer.split(' ').collect();
        let arguments = [&["run"], &outer[..], &["--", "sh", "-c", &script, DISTRILOCK]].concat();
        let mut running = Running::start(command(&daemon.tcp(), &arguments));
        running.says("holds");
        let mut writer = enqueue(V1::connect(&at.tcp()), lock, json!({}));
        fs::write(&go, "").expect("it is our folder");
        let run = running.end();
        assert_eq!((run.code(), run.out.as_str()), (0, "holds\nran\n"), "{inner}: {}", run.err);
        granted(&mut writer);
    }
}

/// An inner reader passes a writer although the outer one is of an earlier release, which passes no
/// key on. With the key, even a try does, behind another run.
#[test]
fn a_reader_passes_a_writer_whatever_is_in_between() {
    for inner in ["env -u DISTRILOCK_JOB distrilock run", "distrilock run y distrilock run -n"] {
        let place = Place::new("sh");
        let job = format!("echo holds; until [ -e go ]; do sleep 0.02; done; {inner} -s x echo ran");
        let mut script = place.start(&format!("distrilock run -s x sh -c '{job}'"));
        script.says("holds");
        let mut writer = enqueue(place.competitor(), "x", json!({}));
        place.create("go");
        assert_eq!(script.end().out, "holds\nran\n", "{inner}");
        granted(&mut writer);
    }
}

/// `--reenter` runs CMD under the outer lock, which CMD can verify; without an outer run, or if
/// that has another lock, it takes the lock as usual.
#[test]
fn reenter_runs_under_the_outer_lock() {
    let daemon = Daemon::start();
    let server = daemon.tcp();
    let show = "echo $DISTRILOCK_LOCK $DISTRILOCK_SESSION; $D verify x; echo $?";
    let inner = ["run", "--reenter", "x", "-c", show];
    let run = |outer: &[&str]| {
        let mut run = command(&server, &[outer, &inner].concat());
        run.env("D", DISTRILOCK).env("SHELL", "/bin/sh");
        let run = ended(run);
        assert_eq!(run.code(), 0, "{}", run.err);
        run.out
    };
    assert_eq!(run(&[]), "x s-1\n0\n");
    assert_eq!(run(&["run", "x", DISTRILOCK]), "x s-2\n0\n");
    assert_eq!(run(&["run", "x", DISTRILOCK, "run", "z", DISTRILOCK]).lines().last(), Some("0"));
    assert!(run(&["run", "z", DISTRILOCK]).starts_with("x "));
    // A lock that is shared outside is not exclusive inside.
    let shared = ended(command(&server, &["run", "-s", "x", DISTRILOCK, "run", "--reenter", "x", "echo", "ran"]));
    assert_eq!((shared.code(), shared.out.as_str()), (65, ""), "{}", shared.err);
    assert!(V1::connect(&server).gets("x"));
}

/// The outer lock is lost: that ends a run that has re-entered it, with everything it started.
#[test]
fn a_loss_ends_both() {
    let mut daemon = Daemon::start();
    let inner = ["run", "--reenter", "x", "-c", "setsid sleep 1001 & echo runs; exec sleep 1002"];
    let mut running = Running::start(command(&daemon.tcp(), &[&["run", "x", DISTRILOCK][..], &inner].concat()));
    running.says("runs");
    running.tree.waits_for("sleep 1001");
    daemon.kill();
    assert_eq!(running.end().code(), 74);
    running.tree.assert_gone();
}

/// With `-o`, the outer run waits for its command only: what that leaves in the background gets the
/// lock afterwards, and what it waits for is refused.
#[test]
fn a_run_that_waits_for_its_command_only() {
    let daemon = Daemon::start();
    // The refusal in the foreground takes as long as one in the background would.
    let script = "$0 run x echo later & until $0 peek --json x | grep -q 'waiters_total.:1'; do :; done
                  $0 run x echo never; echo $?";
    let running = Running::start(command(&daemon.tcp(), &["run", "-o", "x", "--", "sh", "-c", script, DISTRILOCK]));
    running.says("later");
    assert_eq!(running.out(), "65\nlater\n");
}

/// `--replace` within a run with `--replace` does not end that run, at either daemon.
#[test]
fn a_job_does_not_replace_itself() {
    let daemon = Daemon::start();
    let other = Daemon::setup().directory(daemon.directory()).start();
    let script = "for server; do $0 --server $server run --replace=all x echo never; echo $?; done; $0 verify";
    let outer = ["run", "--replace=all", "x", "--", "sh", "-c", script, DISTRILOCK, &daemon.tcp(), &other.tcp()];
    let run = ended(command(&daemon.tcp(), &outer));
    assert_eq!((run.code(), run.out.as_str()), (0, "65\n65\n"), "{}", run.err);
}

/// An outer run of an earlier release passes no key on: its lock is still recognized.
#[test]
fn an_outer_run_without_a_key() {
    let daemon = Daemon::start();
    for (outer, inner, code) in [
        ("x", "x", 65),
        ("x", "-N 2 x", 65),
        ("x", "--lease x y", 65),
        ("-N 2 x", "--lease x=2:2 y", 65),
        ("-N 2 x", "-N 2 x", 0),
        ("x", "--any x,y", 0),
    ] {
        let line = format!("run {outer} env -u DISTRILOCK_JOB $D run {inner} true");
        let arguments: Vec<&str> = line.split(' ').map(|word| if word == "$D" { DISTRILOCK } else { word }).collect();
        let run = ended(command(&daemon.tcp(), &arguments));
        assert_eq!(run.code(), code, "{line}: {}", run.err);
        assert_eq!(run.err.contains("--reenter"), inner == "x", "{line}: {}", run.err);
    }
}

/// An inner run keeps the variables of an outer run's pool whose name begins like that of its own.
#[test]
fn pools_with_similar_names_keep_their_variables() {
    let rules = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/configure.toml");
    let daemon = Daemon::setup().flag("--access", rules).start();
    let pools = ["rig", "rig-slots", "rig-slot", "rig-members", "rig-member"];
    let changes = pools.map(|pool| json!({"do": "set", "name": pool, "members": [{"name": format!("of-{pool}")}]}));
    V1::connect(&daemon.tcp()).configure(&json!(changes));
    for outer in &pools[1..] {
        let prefix = format!("DISTRILOCK_POOL_{}", outer.to_uppercase().replace('-', "_"));
        let show = format!("echo ${prefix}_TAKE ${prefix}_MEMBER $DISTRILOCK_POOL_RIG_MEMBER");
        let arguments = ["run", "--pool", outer, DISTRILOCK, "run", "--pool", "rig", "sh", "-c", &show];
        let run = ended(command(&daemon.tcp(), &arguments));
        assert_eq!(run.out, format!("1 of-{outer} of-rig\n"), "{}", run.err);
    }
}

/// The environment is cleared between the two runs: the inner one is nested all the same.
#[test]
fn a_cleared_environment_hides_no_outer_run() {
    let daemon = Daemon::start();
    let server = daemon.tcp();
    for (outer, inner, code, out) in [
        ("x", "$C run x echo ran", 65, ""),
        ("x", "$C lock x", 65, ""),
        ("x", "$C run y $C run x echo ran", 65, ""),
        ("-o x", "$C run x echo ran", 65, ""),
        ("-F x", "$C run x echo ran", 65, ""),
        ("x", "$C run --reenter x $0 verify x", 0, ""),
        ("--replace=all x", "$C run --replace=all x echo ran", 65, ""),
        ("x", "$C run y echo ran", 0, "ran\n"),
        // These end by themselves, and keep their statuses.
        ("x", "$C run -w 2.5 -E 9 x echo ran", 9, ""),
        ("x", "$C run y $0 --server $SERVER run -w 2.5 -E 9 x echo ran", 9, ""),
        ("x", "$C run y $0 --server $SERVER run z $0 --server $SERVER lock -w 2.5 -E 9 x", 9, ""),
        ("x", "$C run y $0 --server $SERVER run -w 60 -E 9 y echo ran", 65, ""),
        ("x", "$C run y $0 --server $SERVER run x echo ran", 65, ""),
        ("x", "$C run -n x echo ran", 1, ""),
        ("x", "$C run --skip-if-busy x echo ran", 0, ""),
        ("x", "$C run -n --reenter x echo ran", 0, "ran\n"),
    ] {
        let script = format!("SERVER={server}; C=\"env -i $0 --server {server}\"; {inner}; exit $?");
        let mut arguments = vec!["run"];
        arguments.extend(outer.split(' '));
        arguments.extend(["--", "sh", "-c", &script, DISTRILOCK]);
        let run = ended(command(&server, &arguments));
        assert_eq!((run.code(), run.out.as_str()), (code, out), "{outer}, {inner}: {}", run.err);
    }
}

/// What a run with `-o` leaves in the background waits for its turn, even under `env -i`.
#[test]
fn a_detached_run_without_environment_waits() {
    let daemon = Daemon::start();
    // The refusal in the foreground takes as long as one in the background would.
    let script = "C=\"env -i $0 --server $DISTRILOCK_SERVER\"
                  $C run x echo later &
                  setsid -f $C run x echo later
                  until $0 peek --json x | grep -q 'waiters_total.:2'; do :; done
                  $C run x echo never; echo $?";
    let running = Running::start(command(&daemon.tcp(), &["run", "-o", "x", "--", "sh", "-c", script, DISTRILOCK]));
    running.says("later\nlater");
    assert_eq!(running.out(), "65\nlater\nlater\n");
}

/// The outer run has been kicked and goes on. The daemon still lists it as the holder.
#[test]
fn a_lost_lock_is_not_reentered() {
    let place = Place::new("sh");
    let job = "until [ -e lost ]; do sleep 0.02; done; distrilock run -n --reenter x echo ran; echo status $?";
    let script = place.start(&format!("distrilock run --on-lost warn x sh -c 'echo holds; {job}'"));
    script.says("holds");
    let _kick = place.kick();
    eventually("it is told", || script.err().contains("the command keeps running"));
    place.create("lost");
    script.says("status");
    assert_eq!(script.out(), "holds\nstatus 1\n");
}

/// A daemon without the op `job` shows the outer run only once, as one with `-o` that is ending.
#[test]
fn an_outer_run_that_is_seen_only_once_causes_no_refusal() {
    let (server, _daemon) = play(|mut peer| {
        peer.welcome("local");
        let (mut acquire, mut peeks) = (None, 0);
        while let Some(request) = peer.request() {
            match request["op"].as_str() {
                Some("acquire") => acquire = Some(request),
                Some("peek") if request["all"] == true => {
                    peeks += 1;
                    let holders =
                        if peeks == 1 { json!([{"session": "s-9", "pid": process::id()}]) } else { json!([]) };
                    peer.yes(&request, &json!({"lock": "x", "locked": true, "holders": holders}));
                    if peeks > 2
                        && let Some(acquire) = acquire.take()
                    {
                        peer.yes(&acquire, &json!({"lock": "x"}));
                    }
                }
                Some("ping" | "release" | "bye") => peer.yes(&request, &json!({})),
                _ => peer.no(&request, &json!({"error": "unknown_op", "message": "no such op"})),
            }
        }
    });
    let mut inner = command(&server.to_string(), &["run", "x", "echo", "ran"]);
    inner.envs([("DISTRILOCK_HELD", "1"), ("DISTRILOCK_LOCK", "x"), ("DISTRILOCK_SESSION", "s-9")]);
    let run = ended(inner);
    assert_eq!((run.code(), run.out.as_str()), (0, "ran\n"), "{}", run.err);
}

/// timeout(1) ends a step's wait for the lock of its script, so the step is not refused.
#[test]
fn a_step_under_a_timer_waits_for_its_script() {
    let place = Place::new("sh");
    let step = "distrilock lock --until-exit x || exit; timeout 1000 distrilock run x true; echo status $?";
    let script = place.start(step);
    place.has_waiters(1);
    // This refusal takes as long as one of the waiting step would.
    assert_eq!(place.run("distrilock lock --until-exit y; distrilock run y true; exit").code(), 65);
    assert_eq!(script.out(), "", "{}", script.err());
}
