//! The command with pools: what a job is given, what people are shown, and what is refused.

use distrilock_client::Change;
use distrilock_client::blocking::Client;
use distrilock_testing::{DISTRILOCK, Daemon, Ended, Running, Scripted, V1, command, ended, eventually};
use serde_json::{Value, json};

const RULES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/configure.toml");

/// A daemon with three rigs and four licences.
fn daemon() -> Daemon {
    let daemon = Daemon::setup().flag("--access", RULES).start();
    let rig = |name, board, tty| json!({"name": name, "labels": {"board": board, "tty": tty}});
    let rigs = [rig("rig1", "x86", "/dev/tty0"), rig("rig2", "rpi4", "/dev/tty1"), rig("rig3", "rpi4", "/dev/tty2")];
    let changes = json!([{"do": "set", "name": "rig", "members": rigs}, {"do": "set", "name": "licence", "size": 4}]);
    configure(&daemon, &changes);
    daemon
}

fn configure(daemon: &Daemon, changes: &Value) {
    V1::connect(&daemon.tcp()).configure(changes);
}

fn waiting(daemon: &Daemon, line: &str) -> Running {
    let running = Running::start(command(&daemon.tcp(), &words(line, &["echo", "ran"])));
    let mut onlooker = V1::connect(&daemon.tcp());
    eventually("it waits", || onlooker.request(json!({"op": "peek", "lock": "rig"}))["waiters"] == 1);
    running
}

fn words<'a>(line: &'a str, last: &[&'a str]) -> Vec<&'a str> {
    line.split(' ').chain(last.iter().copied()).collect()
}

fn run(daemon: &Daemon, line: &str, last: &[&str]) -> Ended {
    ended(command(&daemon.tcp(), &words(line, last)))
}

fn holding(daemon: &Daemon, options: &str) -> Running {
    let running = Running::start(command(&daemon.tcp(), &words(options, &["sh", "-c", "echo held; exec sleep 1001"])));
    running.says("held");
    running
}

/// A program removes one member, and the pool keeps the others.
#[test]
fn the_library_removes_one_member() {
    let daemon = daemon();
    let client = Client::connect(&[daemon.tcp().parse().unwrap()]).unwrap();
    client.configure([Change::remove_member("rig", "rig2")]).unwrap();
    let members = client.settings_of("rig").unwrap().unwrap().members;
    let names: Vec<&str> = members.iter().map(|member| member.name.as_str()).collect();
    assert_eq!(names, ["rig1", "rig3"]);
}

/// A job finds its members and their values, or its slots, whether the pool is its name or a
/// resource; an inner run for another pool leaves the members. Members take turns.
#[test]
fn a_job_learns_what_it_has() {
    let daemon = daemon();
    let show = "echo $DISTRILOCK_LOCK $DISTRILOCK_POOL $DISTRILOCK_TAKE $DISTRILOCK_SLOT $DISTRILOCK_MEMBER $DISTRILOCK_MEMBER_TTY";
    let nested = format!("run --pool rig {DISTRILOCK} run --pool licence");
    for (line, expected) in [
        ("run --pool rig --where board=rpi4 --take 2 --", "rig rig 2 rig2,rig3 /dev/tty1,/dev/tty2\n"),
        ("run --take 3 --pool=licence", "licence licence 3 0,1,2\n"),
        ("run -F --fence --priority 5 --pool rig", "rig rig 1 rig1 /dev/tty0\n"),
        ("run --once-per 1d nightly --pool rig --where board=rpi4", "nightly,rig rig 1 rig2 /dev/tty1\n"),
        ("run --skip-if-busy test --pool rig", "test,rig rig 1 rig3 /dev/tty2\n"),
        ("run --replace all --sequence 1 deploy --pool licence", "deploy,licence licence 1 0\n"),
        (&nested, "licence licence 1 0 rig1 /dev/tty0\n"),
    ] {
        let job = run(&daemon, line, &["sh", "-c", show]);
        assert_eq!((job.code(), &*job.out), (0, expected), "{line}: {}", job.err);
    }
    let held: Value = serde_json::from_str(&run(&daemon, "try --pool rig", &[]).out).unwrap();
    assert_eq!(
        held["locks"][0]["members"][0],
        json!({"name": "rig2", "labels": {"board": "rpi4", "tty": "/dev/tty1"}})
    );
}

/// What cannot work is refused at once, with the reason.
#[test]
fn what_cannot_work_is_refused_with_its_reason() {
    let daemon = daemon();
    let _holder = holding(&daemon, "run nightly");
    let own = format!("run --pool rig --where board=x86 {DISTRILOCK} run --pool rig --where board=x86");
    let own_by_name = format!("run --pool rig --member rig2 {DISTRILOCK} run --pool rig --except rig1,rig3");
    let own_shared = format!("run -s rig {DISTRILOCK} run --pool rig");
    let nine_kinds = format!("run{}", " --pool rig --where a".repeat(9));
    let long = format!("run --pool rig --except {}", "x".repeat(2048));
    for (line, status, reason) in [
        ("run --pool rigs", 65, "rigs is not a pool"),
        ("run --pool rig --where board=rpi5", 65, "no member of the pool rig has board=rpi5; board can be rpi4, x86"),
        ("run --pool rig --where colour=red", 65, "none has the label colour"),
        ("run nightly --pool rig --where board=rpi5", 65, "no member of the pool rig"),
        ("run --pool licence --take 5", 65, "has a size of 4, and 5 are wanted"),
        (&own, 65, "rig"),
        (&own_by_name, 65, "rig"),
        (&own_shared, 65, "rig"),
        (&nine_kinds, 64, "at most 8 kinds"),
        (&long, 64, "2048 bytes"),
        ("run --pool rig --member rig9", 65, "rig9"),
        ("run --pool licence --member 1", 65, "no members"),
        ("run --pool rig --member rig1 --pool rig --where board=x86", 65, "rig1"),
        ("run --pool rig --member rig1 --member rig2", 64, "add --take 2"),
        ("run --pool rig --member rig1,rig1 --take 2", 64, "leaves 1"),
        ("run --pool rig --member rig1 --except rig1", 64, "leaves 0"),
        ("run --pool rig --member=", 64, "none is empty"),
        ("run --pool rig --where @member=rig1", 64, "--member"),
        ("run --pool rig --take 1 --take 2", 64, "twice"),
        ("run --take 2 --pool rig --pool licence", 64, "follows its pool"),
        ("run --pool rig --where board!=x86", 64, "only equality"),
        ("run --pool rig --where board=x86 --where board=rpi4", 64, "two values for board"),
        ("run --take 2 rig", 64, "--pool"),
        ("run --pool rig --take 1000001", 64, "1000000"),
        ("run -N 2 --pool rig", 64, "--take"),
        ("run -s --pool rig", 64, "one holder"),
        ("run --once-per 1d --pool rig", 64, "a name of its own"),
        ("run --skip-if-busy --pool rig", 64, "a name of its own"),
        ("run --reenter --pool rig", 64, "--reenter"),
        ("run --pool rig nightly --", 64, "distrilock run nightly --pool"),
    ] {
        let job = run(&daemon, line, &["true"]);
        assert!(job.code() == status && job.err.contains(reason), "{line}: {} {}", job.code(), job.err);
    }
}

/// `ls`, `peek` and `who` show who has which member; `who` and the waiting line explain a wait.
#[test]
fn people_see_why() {
    let daemon = daemon();
    let _holder = holding(&daemon, "run --pool rig --where board=x86");
    let waiter = Running::start(command(&daemon.tcp(), &words("run --verbose --pool rig --where board=x86 true", &[])));
    eventually("the line says why", || waiter.err().contains("no free member has board=x86"));
    for (verb, parts) in [
        ("ls", &["member rig1, 1 of 3 in use", "waits, wants 1 with board=x86"][..]),
        ("peek", &[", member rig1\n", "rig is a pool, 1 of 3 in use\n"]),
        ("who", &[", wants 1 with board=x86\n    why: no free member has board=x86\n"]),
    ] {
        let out = run(&daemon, verb, &["rig"]).out;
        assert!(parts.iter().all(|part| out.contains(part)), "{verb}: {out}");
    }
    for verb in ["ls", "who"] {
        let lock: Value = serde_json::from_str(&run(&daemon, verb, &["--json", "rig"]).out).unwrap();
        assert_eq!(lock["pool"], json!({"size": 3, "in_use": 1, "members_in_use": ["rig1"]}), "{lock}");
        assert_eq!(lock["details"][1]["why"], "no free member has board=x86", "{lock}");
    }
}

/// Members are chosen by name and in kinds, beside other pools, and the job reads each apart.
#[test]
fn a_job_chooses_its_members() {
    let daemon = daemon();
    let phones = json!([{"name": "host:5555"}, {"name": "Pixel 7", "labels": {"os:android": "true"}}]);
    configure(&daemon, &json!([{"do": "set", "name": "lab.phone", "members": phones}]));
    let nested = format!("--pool rig --except rig1 --take 2 {DISTRILOCK} run --pool rig");
    for (options, variables, expected) in [
        ("--pool rig --member rig3", "MEMBER", "rig3"),
        ("--except rig1 --pool rig --except= --except rig2", "MEMBER", "rig3"),
        ("--pool rig --member rig1 --member rig3 --take 2", "MEMBER MEMBER_1 MEMBER_1_TTY", "rig1,rig3 rig3 /dev/tty2"),
        ("--pool rig --member rig1,rig2 --pool rig --where board=x86", "TAKE MEMBER", "2 rig2,rig1"),
        (
            "--pool licence --pool rig --member rig2 --pool licence --take 2",
            "POOL TAKE MEMBER POOL_LICENCE_SLOT",
            "licence 3 rig2 0,1,2",
        ),
        (
            "job --pool rig --member rig1 --pool lab.phone --where os:android",
            "LOCK MEMBER POOL_LAB_PHONE_MEMBER POOL_LAB_PHONE_MEMBER_OS_ANDROID",
            "job,rig,lab.phone rig1 Pixel 7 true",
        ),
        (&nested, "MEMBER_0 MEMBER_1 POOL_RIG_MEMBER_1", "rig1"),
    ] {
        let show = format!("echo {variables}").replace(' ', " $DISTRILOCK_");
        let job = run(&daemon, &format!("run {options}"), &["sh", "-c", &show]);
        assert_eq!((job.code(), job.out.trim(), &*job.err), (0, expected, ""), "{options}");
    }
    let misspelt = run(&daemon, "run --pool rig --except rgi1 true", &[]);
    assert!(misspelt.code() == 0 && misspelt.err.contains("has no member rgi1"), "{}", misspelt.err);
    let _holder = holding(&daemon, "run --pool rig --member rig2");
    for (line, status) in [
        ("try --pool licence --pool rig --member rig2", 1),
        ("peek licence", 0),
        ("peek --member rig2 rig", 1),
        ("peek --member rig2,rig3 rig", 0),
        ("peek --except rig1,rig3 rig", 1),
    ] {
        assert_eq!(run(&daemon, line, &[]).code(), status, "{line}");
    }
}

/// Only failures in a row pause a member: not a job that was cancelled, replaced or never started.
#[test]
fn only_failures_count_against_a_member() {
    let daemon = daemon();
    configure(&daemon, &json!([{"do": "policy", "name": "rig", "pause_after": 2}]));
    let on_rig1 = "run -w 1m --replace all --pool rig --member rig1";
    let ends_with = |cmd: &[&str], status| assert_eq!(run(&daemon, on_rig1, cmd).code(), status, "{cmd:?}");
    let is_paused = || run(&daemon, "pool ls rig", &[]).out.contains("paused");
    ends_with(&["false"], 1);
    ends_with(&["true"], 0);
    ends_with(&["false"], 1);
    let _replaced = holding(&daemon, on_rig1);
    ends_with(&["no-such-program"], 69);
    ends_with(&["sh", "-c", "no-such-program"], 127);
    ends_with(&["sh", "-c", "kill $$"], 143);
    ends_with(&["sh", "-c", "trap 'exit 3' TERM; kill $PPID; while :; do sleep 0.1; done"], 3);
    assert!(!is_paused());
    ends_with(&["--max-hold=10ms", "sleep", "1001"], 124);
    eventually("the member is paused", is_paused);
    assert_eq!(run(&daemon, "run plain sh -c", &["exit 7"]).code(), 7);
    eventually("the history has it", || run(&daemon, "history --json plain", &[]).out.contains(r#""status":7"#));
}

/// A run waits behind a shared holder, and while its rig is swapped, and its log says why.
#[test]
fn a_run_waits_through_changes() {
    let daemon = daemon();
    let board = |name| {
        configure(
            &daemon,
            &json!([{"do": "set", "name": "rig", "members": [{"name": "rig1", "labels": {"board": name}}]}]),
        )
    };
    let mut holder = V1::connect(&daemon.tcp());
    assert_eq!(holder.request(json!({"op": "acquire", "lock": "rig", "mode": "shared"}))["ok"], true);
    let waiter = waiting(&daemon, "run -v --pool rig --where board=x86");
    eventually("it names the holder", || waiter.err().contains("waiting for rig"));
    board("none");
    holder.release("rig");
    eventually("it says what is missing", || waiter.err().contains("board=x86"));
    board("x86");
    waiter.says("ran");
}

/// A job needs all licences and a rig that is paused: before it asks, while it waits for the rig,
/// or while it has the rig and waits for more. It keeps no licence, and starts after the pause.
#[test]
fn a_waiter_for_a_paused_member_keeps_nothing_else() {
    let daemon = daemon();
    let job = "run --pool licence --take 4 --pool rig --member rig1 --lease tape";
    let pause = || assert_eq!(run(&daemon, "pause rig rig1 --reason broken", &[]).code(), 0);
    for awaited in [None, Some(("rig", "run --pool rig --member rig1")), Some(("tape", "run tape"))] {
        let mut waiter;
        if let Some((lock, line)) = awaited {
            let mut holder = holding(&daemon, line);
            waiter = Running::start(command(&daemon.tcp(), &words(job, &["echo", "ran"])));
            let mut onlooker = V1::connect(&daemon.tcp());
            eventually("it waits", || onlooker.request(json!({"op": "peek", "lock": lock}))["waiters"] == 1);
            pause();
            assert_eq!(run(&daemon, "run -w 20 --pool licence true", &[]).code(), 0, "{lock}");
            holder.signal(nix::sys::signal::Signal::SIGTERM);
            holder.end();
        } else {
            pause();
            waiter = waiting(&daemon, job);
        }
        assert_eq!(run(&daemon, "run -w 20 --pool licence --pool rig true", &[]).code(), 0, "{awaited:?}");
        assert_eq!(waiter.out(), "");
        assert_eq!(run(&daemon, "resume rig rig1", &[]).code(), 0);
        assert_eq!(waiter.end().out, "ran\n");
    }
}

/// While one run of a frequent job waits for a paused rig, the later ones are skipped, and others
/// can have its licences. Its name sorts before its resources, or between them.
#[test]
fn runs_do_not_pile_up_behind_a_paused_member() {
    let daemon = daemon();
    for name in ["build", "nightly"] {
        assert_eq!(run(&daemon, "pause rig rig1 --reason broken", &[]).code(), 0);
        let job = &format!("run --skip-if-busy {name} --pool licence --take 4 --pool rig --member rig1");
        let mut first = waiting(&daemon, job);
        let later = run(&daemon, job, &["echo", "ran"]);
        assert_eq!((later.code(), later.out + &later.err), (0, String::new()));
        assert_eq!(run(&daemon, "run -w 20 --pool licence true", &[]).code(), 0, "{name}");
        assert_eq!(run(&daemon, "resume rig rig1", &[]).code(), 0);
        assert_eq!(first.end().out, "ran\n");
    }
}

/// Somebody reserves a rig on which a job of another daemon has just begun. The answer says so, and
/// `--wait` returns only when that job has ended. Jobs on other rigs do not matter.
#[test]
fn a_reservation_shows_the_running_job_and_can_wait_for_it() {
    let daemon = daemon();
    let other = Daemon::setup().directory(daemon.directory()).flag("--access", RULES).start();
    let _neighbour = holding(&daemon, "run --pool rig --member rig2");
    let mut job = holding(&other, "run --pool rig --member rig1");
    let reserve = "pause rig rig1 --allow unix:root --reason rewiring";
    let reserved = run(&daemon, reserve, &[]);
    assert!(reserved.code() == 0 && reserved.out.contains(" still "), "{}{}", reserved.out, reserved.err);
    assert_eq!(run(&daemon, reserve, &["--wait", "0"]).code(), 1);
    assert_eq!(run(&daemon, "pause rig* --reason all --wait 1", &[]).code(), 64);

    let mut person = Running::start(command(&daemon.tcp(), &words(reserve, &["--wait", "1h"])));
    person.says(" still ");
    job.signal(nix::sys::signal::Signal::SIGTERM);
    job.end();
    assert_eq!(person.end().code(), 0);
    assert_eq!(run(&daemon, reserve, &["--wait", "0"]).code(), 0);
}

/// Two names lead to the same byte of the lock file. Adding the second says so, and only then.
#[test]
fn members_that_exclude_each_other_are_named() {
    let daemon = daemon();
    assert_eq!(run(&daemon, "pool set lab device-1760", &[]).err, "");
    let added = run(&daemon, "pool set lab device-3768", &[]);
    assert!(added.code() == 0 && added.err.contains("device-1760 and device-3768 of lab cannot"), "{}", added.err);
    assert_eq!(run(&daemon, "pool set lab device-3768b", &[]).err, "");
    let _holder = holding(&daemon, "run --pool lab --member device-1760");
    assert_eq!(run(&daemon, "run -n --pool lab --member device-3768 true", &[]).code(), 1);
    assert_eq!(run(&daemon, "run -n --pool lab --member device-3768b true", &[]).code(), 0);
}

/// A daemon with these access rules and four rigs, and the address of its Unix socket.
fn lab_with_rules(folder: &std::path::Path, rules: &str) -> (Daemon, String) {
    let file = folder.join("access.toml");
    std::fs::write(&file, rules).expect("it is written");
    let mut admin = Daemon::setup().directory(folder).flag("--access", RULES).start();
    assert_eq!(run(&admin, "pool set rig rig1,rig2,rig3,rig4", &[]).code(), 0);
    admin.terminate();
    let socket = format!("unix:{}/socket", folder.display());
    (Daemon::setup().directory(folder).flag("--access", &file.to_string_lossy()).tcp(&socket).start(), socket)
}

/// A pass for repairs, even a renewed one, draws only the job that names the broken rig. A rig that
/// is reserved for a test is still its owner's first choice.
#[test]
fn a_pass_for_repairs_draws_no_ordinary_job() {
    let folder = tempfile::tempdir().unwrap();
    let (_daemon, socket) = lab_with_rules(folder.path(), &std::fs::read_to_string(RULES).unwrap());
    let says = |line| ended(command(&socket, &words(line, &[]))).out;
    let any_rig = || says("run -n --pool rig printenv DISTRILOCK_MEMBER");
    says("pause rig rig2 --reason broken");
    for _ in 0..2 {
        says("pause rig rig2 --reason broken --allow me");
        assert_eq!([any_rig(), any_rig(), any_rig()], ["rig1\n", "rig3\n", "rig4\n"]);
    }
    assert_eq!(says("run -n --pool rig --member rig2 echo repaired"), "repaired\n");
    says("pause rig rig3 --reason soak --allow me");
    assert_eq!([any_rig(), any_rig()], ["rig3\n"; 2]);
}

/// A tester may reserve two rigs for twelve hours. Renewing and ending stay possible at the limit.
#[test]
fn access_rules_limit_reservations() {
    let folder = tempfile::tempdir().unwrap();
    let rules = r#"
        [[rule]]
        who = ["anyone"]
        may = ["lock", "reserve"]
        [[limit]]
        who = ["anyone"]
        reservations = 2
        reserve_max = "12h"
    "#;
    let (_daemon, socket) = lab_with_rules(folder.path(), rules);
    for (line, refusal) in [
        ("pause --allow me rig rig1", "reserve_max"),
        ("pause --allow me rig rig1 --for 13h", "reserve_max"),
        ("pause --allow me rig rig1,rig2,rig3 --for 1h", "may have 2"),
        ("pause --allow me rig rig1,rig2 --for 12h", ""),
        ("pause --allow me rig rig3 --for 1h", "may have 2"),
        ("pause --allow me rig rig2 --for 1h", ""),
        ("resume rig rig1", ""),
        ("pause --allow me rig rig3 --for 1h", ""),
    ] {
        let tester = ended(command(&socket, &words(line, &["--reason", "soak"])));
        let status = if refusal.is_empty() { 0 } else { 77 };
        assert!(tester.code() == status && tester.err.contains(refusal), "{line}: {}", tester.err);
    }
}

/// `who` finds the holder of a member whose name is a path, a link or a text.
#[test]
fn who_knows_members_of_any_name() {
    let daemon = daemon();
    let link = daemon.directory().join("by-id");
    std::os::unix::fs::symlink("/dev/zero", &link).unwrap();
    let link = link.to_str().unwrap();
    let long = "a long name ".repeat(20) + "indeed";
    let members =
        ["/dev/null", "/dev//full", "/no/such/device", "usb/1-2", "./tty", "Pixel 7", "10.0.0.7:5555", link, &long];
    assert_eq!(run(&daemon, "pool set lab", &members).code(), 0);
    let _holder = holding(&daemon, "run --pool lab --take 9");
    for (verb, typed) in [("who", "Pixel 8"), ("who", "/no/such/thing"), ("peek", "Pixel 7")] {
        assert_eq!(run(&daemon, verb, &[typed]).code(), 64, "{verb} {typed}");
    }
    for typed in members.into_iter().chain(["name:Pixel 7", "name:/no/such/device"]) {
        let said = run(&daemon, "who", &[typed]).out;
        assert!(said.contains("is a member of the pool lab, and is held by"), "{typed}: {said}");
    }
}

/// Somebody wants to work on a rig by hand. `--wait` does not call it free while a job has the
/// whole pool, or has the rig from its former pool, however many other members are paused.
#[test]
fn a_pause_waits_for_a_job_of_any_pool() {
    let daemon = daemon();
    let wait = |what: &str, time: &str| {
        Running::start(command(&daemon.tcp(), &words(&format!("pause --reason repair {what} --wait"), &[time])))
    };
    let spare: Vec<_> = (0..200).map(|number| json!({"name": format!("a{number}")})).collect();
    let mut changes = vec![json!({"do": "set", "name": "large", "members": spare})];
    changes.extend(spare.iter().map(|it| json!({"do": "pause", "name": "large", "member": it["name"], "reason": "x"})));
    changes.push(json!({"do": "set", "name": "whole", "members": [{"name": "w1"}]}));
    configure(&daemon, &json!(changes));
    let mut jobs = ["-x whole", "--pool rig --member rig1", "--pool rig --member rig2"]
        .map(|options| holding(&daemon, &format!("run {options}")));
    let moves = json!([
        {"do": "remove", "name": "rig", "members": ["rig1", "rig2", "rig3"]},
        {"do": "set", "name": "bench", "members": [{"name": "rig1"}, {"name": "rig3"}]},
        {"do": "set", "name": "large", "members": [{"name": "rig2"}]},
    ]);
    configure(&daemon, &moves);

    let targets = ["whole w1", "bench rig1", "bench", "large rig2"];
    for (what, mut person) in targets.map(|what| (what, wait(what, "0"))) {
        let ended = person.end();
        assert!(ended.code() == 1 && ended.err.contains(" is still "), "{what}: {}{}", ended.out, ended.err);
    }
    assert_eq!(wait("bench rig3", "1h").end().code(), 0);

    let mut people = targets.map(|what| wait(what, "1h"));
    people.iter().for_each(|person| person.says(" is still "));
    for job in &mut jobs {
        job.signal(nix::sys::signal::Signal::SIGTERM);
        job.end();
    }
    for person in &mut people {
        assert_eq!(person.end().code(), 0);
    }
}

/// The daemon of a job is killed with its keeper. The job may still be on its rig, although the
/// pool lists only the holder of another one.
#[test]
fn a_pause_waits_for_the_job_of_a_killed_daemon() {
    let daemon = daemon();
    let mut killed = Daemon::setup().directory(daemon.directory()).flag("--access", RULES).start();
    let _neighbour = holding(&daemon, "run --pool rig --member rig2");
    let _job = holding(&killed, "run --on-lost warn --pool rig --member rig1");
    killed.kill();
    let ended = run(&daemon, "pause rig rig1 --reason repair --wait 0", &[]);
    assert!(ended.code() == 1 && ended.err.contains("rig1 of rig is still "), "{}{}", ended.out, ended.err);
}

/// The rig becomes free, but a new job could start on it at once.
#[test]
fn a_wait_fails_if_its_pause_has_ended() {
    let daemon = daemon();
    let mut job = holding(&daemon, "run --pool rig --member rig1");
    let mut pause = Running::start(command(&daemon.tcp(), &words("pause rig rig1 --reason repair --wait 1h", &[])));
    pause.says("is paused");
    assert_eq!(run(&daemon, "resume rig rig1", &[]).code(), 0);
    job.signal(nix::sys::signal::Signal::SIGTERM);
    job.end();
    let ended = pause.end();
    assert!(ended.code() == 1 && ended.err.contains("rig1 of rig has expired or was resumed"), "{}", ended.err);
}

/// The rig was paused all the time, although the reason has changed.
#[test]
fn a_wait_succeeds_if_another_pause_has_taken_over() {
    for other in ["pause rig rig1 --reason cabling", "pause rig --reason cabling", "pause r* --reason cabling"] {
        let daemon = daemon();
        let mut job = holding(&daemon, "run --pool rig --member rig1");
        let mut pause = Running::start(command(&daemon.tcp(), &words("pause rig rig1 --reason repair --wait 1h", &[])));
        pause.says("is paused");
        assert_eq!(run(&daemon, other, &[]).code(), 0);
        run(&daemon, "resume rig rig1 --reason repair", &[]);
        assert!(!run(&daemon, "pool ls rig", &[]).out.contains("repair"));
        job.signal(nix::sys::signal::Signal::SIGTERM);
        job.end();
        let ended = pause.end();
        assert_eq!(ended.code(), 0, "{}", ended.err);
    }
}

/// The job is at a daemon that shows nothing to the others, while another job of the pool is shown.
#[test]
fn a_pause_waits_for_a_job_at_a_daemon_without_a_board() {
    let daemon = daemon();
    let hidden = Daemon::setup().directory(daemon.directory()).flag("--open", "--no-board").start();
    let _neighbour = holding(&daemon, "run --pool rig --member rig1");
    let mut job = holding(&hidden, "run --pool rig --member rig2");
    let wait =
        |time| Running::start(command(&daemon.tcp(), &words("pause rig rig2,rig3 --reason repair --wait", &[time])));
    let mut patient = wait("1h");
    let ended = wait("0").end();
    assert!(ended.code() == 1 && ended.err.contains("rig2 of rig is still in use"), "{}{}", ended.out, ended.err);
    job.signal(nix::sys::signal::Signal::SIGTERM);
    job.end();
    assert_eq!(patient.end().code(), 0);
}

/// A rig leaves its pool while it is busy, alone or with the whole pool. Its bare name still waits
/// for the job, even at a daemon that shows nothing, and a free rig's does not.
#[test]
fn a_pause_waits_for_the_job_of_a_removed_member() {
    for removal in ["pool rm rig rig1 rig2", "pool rm rig"] {
        let daemon = daemon();
        let hidden = Daemon::setup().directory(daemon.directory()).flag("--open", "--no-board").start();
        let mut job = holding(&hidden, "run --pool rig --member rig1");
        assert_eq!(run(&daemon, removal, &[]).code(), 0);
        let ended = run(&daemon, "pause rig1 --reason repair --wait 0", &[]);
        assert!(ended.code() == 1 && ended.err.contains("rig1 of rig is still "), "{}{}", ended.out, ended.err);
        for free in ["rig2", "name:rig1"] {
            assert_eq!(run(&daemon, "pause --reason repair --wait 0", &[free]).code(), 0, "{free}");
        }
        let mut patient = Running::start(command(&daemon.tcp(), &words("pause rig1 --reason repair --wait 1h", &[])));
        patient.says(" is still ");
        job.signal(nix::sys::signal::Signal::SIGTERM);
        job.end();
        assert_eq!(patient.end().code(), 0);
    }
}

/// A daemon that answers as if a job had `rig1` from the pool `rig`, which no longer lists it. Its
/// lock file shows the members `locked`.
fn showing_a_job(locked: &'static [&'static str]) -> Scripted {
    let pool = json!({"in_use": 1, "members_in_use": ["rig1"]});
    Scripted::start(move |request| match request["op"].as_str() {
        Some("peek") if request["members"].is_array() => json!({"ok": true, "lock": "rig", "members_in_use": locked}),
        Some("peek") => json!({"ok": true, "lock": "rig", "locked": true, "holders": [], "waiters": 0, "pool": pool}),
        Some("list") => {
            json!({"ok": true, "more": false, "locks": [{"lock": "rig", "holders": [], "waiters": [], "pool": pool}]})
        }
        Some("settings") => json!({"ok": true, "revision": 1, "names": [], "more": false}),
        Some("configure") => json!({"ok": true, "revision": 2, "changed": 1}),
        _ => json!({"ok": false, "error": "unknown_op", "message": "no"}),
    })
}

/// Other daemons show a job for a moment after its end. The lock file decides whether it is there.
#[test]
fn a_job_that_has_just_ended_stops_no_move() {
    for (daemon, status) in [(showing_a_job(&["rig1"]), 65), (showing_a_job(&[]), 0)] {
        let set = ended(command(daemon.server(), &["pool", "set", "bench", "rig1"]));
        assert_eq!(set.code(), status, "{}", set.err);
    }
}

/// The lock file shows the job, so there is no reason to wait until other daemons show theirs.
#[test]
fn a_pause_waits_no_longer_than_it_is_told_for_a_known_job() {
    let daemon = showing_a_job(&["rig1"]);
    let paused = ended(command(daemon.server(), &words("pause rig rig1 --reason repair --wait 0", &[])));
    assert_eq!(paused.code(), 1, "{}", paused.err);
    // Once for the report, and once for the wait.
    assert_eq!(daemon.heard("peek").iter().filter(|request| request["members"].is_array()).count(), 2);
}

/// A pool is removed, perhaps to return under another name. The command names the pauses that will
/// not follow its members, and none that will.
#[test]
fn removing_a_pool_names_the_pauses_that_stay_behind() {
    for removal in ["pool rm rig", "pool apply FILE", "pool apply --dry-run FILE"] {
        let daemon = daemon();
        let pause = |member: Option<&str>| json!({"do": "pause", "name": "rig", "member": member, "reason": "broken"});
        configure(&daemon, &json!([pause(None), pause(Some("rig1")), pause(Some("rig2"))]));
        assert_eq!(run(&daemon, "pool rm rig rig2", &[]).out, "rig: 2 members\n");
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "licence.size = 4\n").unwrap();
        let removed = run(&daemon, &removal.replace("FILE", file.path().to_str().unwrap()), &[]);
        let left_behind =
            removed.out.lines().filter(|line| line.ends_with(": broken; this pause passes to no other pool"));
        let targets: Vec<_> = left_behind.filter_map(|line| Some(line.split_once(" stays paused")?.0)).collect();
        assert_eq!((targets, &*removed.err), (vec!["rig", "rig1 of rig"], ""), "{removal}: {}", removed.out);
    }
}

/// A busy `gpu1` leaves its pool while other pools list that name. The job is on another host, and
/// at another daemon. `--wait` waits for it where the pool's hosts include the job's, and where
/// nothing tells whether it is the same device. It does not in the pools of other hosts.
#[test]
fn a_pause_waits_for_a_removed_device_number_in_the_pools_of_its_host() {
    let daemon = daemon();
    let at_job = Daemon::setup().directory(daemon.directory()).flag("--access", RULES).start();
    let pool =
        |name: &str, hosts: &[&str]| json!({"do": "set", "name": name, "members": [{"name": "gpu1"}], "hosts": hosts});
    let changes = json!([
        pool("train", &[]),
        pool("anywhere", &[]),
        pool("named", &["jobs-host", "other-host"]),
        pool("grouped", &["@named"]),
        pool("other", &["other-host"]),
        pool("other-group", &["@other"]),
    ]);
    configure(&daemon, &changes);
    let mut job = V1::connect(&at_job.tcp());
    assert_eq!(job.request(json!({"op": "hello", "version": 1, "host": "jobs-host"}))["ok"], true);
    assert_eq!(job.request(json!({"op": "acquire", "lock": "train", "mode": "pool"}))["ok"], true);

    let removed = run(&daemon, "pool rm train gpu1", &[]);
    assert!(removed.out.contains("its host gets no gpu1 from anywhere, grouped, named"), "{}", removed.out);
    assert_eq!((removed.code(), &*removed.err), (0, ""));

    let wait =
        |pool: &str| Running::start(command(&daemon.tcp(), &words("pause --reason repair --wait 1h", &[pool, "gpu1"])));
    for pool in ["other", "other-group"] {
        let ended = wait(pool).end();
        assert_eq!((ended.code(), &*ended.err), (0, ""), "{pool}");
        assert!(!ended.out.contains("in use"), "{}", ended.out);
    }
    let mut in_doubt = wait("anywhere");
    in_doubt.says("gpu1 of anywhere is still possibly in use: a job on another host");
    let mut impatient = Running::start(command(&daemon.tcp(), &words("pause anywhere gpu1 --reason r --wait 0", &[])));
    let mut patient = wait("grouped");
    patient.says("gpu1 of grouped is still possibly in use by a job of train");
    let ended = run(&daemon, "pause named gpu1 --reason repair --wait 0", &[]);
    assert!(ended.code() == 1 && ended.err.contains("by a job of train"), "{}{}", ended.out, ended.err);
    let ended = impatient.end();
    assert!(ended.code() == 1 && ended.err.contains("same name from train"), "{}{}", ended.out, ended.err);
    job.release("train");
    assert_eq!((patient.end().code(), in_doubt.end().code()), (0, 0));
}
