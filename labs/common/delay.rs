//! The lock delay on a file server: a daemon is killed or stopped under a job that needs time to
//! stop, and another host waits for the lock. The CephFS lab plays this as well.

use std::fs;
use std::path::Path;
use std::process::{Child, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use distrilock_testing::{comes_true, eventually};
use serde_json::json;

use crate::fighters::waits;
use crate::host::{SCRATCH, declare_timing};
use crate::hosts::{Host, Node, Server, answered, sh};
use crate::jobs::Jobs;
use crate::programs::PROGRAMS;
use crate::report::Report;

/// The jobs never work at once, and neither daemon nor keeper leaves its keeper file behind.
pub(crate) fn jobs_take_turns(server: &Server, report: &Report) {
    let [a, b] = server.hosts("work", ["ja", "jb"]);
    let other = b.daemon(report, &[]);
    for signal in ["KILL", "TERM"] {
        let (mut node, lock) = (a.daemon(report, &[]), format!("job-{signal}"));
        let jobs = Jobs::new(&lock, Path::new(SCRATCH), SCRATCH);
        let mut first = start(&a, &node, &jobs.first(), report);
        jobs.await_event("begins");
        let mut next = start(&b, &other, &jobs.next(), report);
        waits(&other.address, &lock, || false);
        let before = a.keeper_files();
        jobs.note_mishap();
        sh(&format!("kill -{signal} {}", node.pid()));
        let what = format!("SIG{signal} to the daemon");
        jobs.judge(report, &what);
        let statuses = [&mut first, &mut next].map(|run| run.wait().expect("it is our child").code());
        report.check(
            &format!("{what}: one run reports the loss"),
            statuses == [Some(74), Some(0)],
            format!("{statuses:?}"),
        );
        eventually("the daemon ends", || !node.runs());
        let is_gone = before.len() == 2 && comes_true(|| a.keeper_files().len() == 1);
        report.check(&format!("{what}: its keeper file goes"), is_gone, format!("{before:?} {:?}", a.keeper_files()));
    }
}

/// Each kind of hold: its name, the options of the first job, and those of the next one.
const HOLDS: [(&str, &str, &str); 4] = [
    ("exclusive", "", "--shared"),
    ("shared", "--shared", ""),
    ("slot", "--slots=1", "--slots=1"),
    ("member", "--pool", "--pool"),
];

/// The longest lock delay by default, and time for an emulated host to start a job.
const CLOSED_MAX: Duration = Duration::from_secs(45 + 10);

/// A daemon dies with its keeper, as in a container that is killed. The next holders of its names
/// wait, at another host and at its successor, and no other name does.
pub(crate) fn killed_with_keeper(server: &Server, report: &Report, kill_after_seconds: u64) {
    let [a, b] = server.hosts("crash", ["xa", "xb"]);
    let (mut node, other) = (a.daemon(report, &[]), b.daemon(report, &[]));
    let pool = json!({"do": "set", "name": "member", "members": [{"name": "rig"}]});
    let reply = answered(&mut node.session(), &json!({"op": "configure", "changes": [pool]}));
    assert_eq!(reply["ok"], true, "{reply}");
    eventually("the other host has the pool", || {
        other.session().request(json!({"op": "settings"}))["names"][0]["name"] == "member"
    });
    let run = |host: &Host, node: &Node, mut arguments: Vec<String>, options: &str| {
        let name = arguments.iter().position(|word| word == "--").expect("the command follows it") - 1;
        arguments.splice(name..name, options.split_whitespace().map(str::to_owned));
        start(host, node, &arguments, report)
    };
    let begin = |lock: &str, options: &str| {
        let mut jobs = Jobs::new(lock, Path::new(SCRATCH), SCRATCH);
        jobs.kill_after_seconds = kill_after_seconds;
        let first = run(&a, &node, jobs.first(), options);
        jobs.await_event("begins");
        (jobs, first)
    };
    let mut pairs = Vec::new();
    for (lock, options, next_options) in HOLDS {
        let (jobs, first) = begin(lock, options);
        let next = run(&b, &other, jobs.next(), next_options);
        waits(&other.address, lock, || false);
        pairs.push((lock, jobs, [first, next]));
    }
    let (unawaited, first) = begin("unawaited", "");
    pairs.iter().map(|(_, jobs, _)| jobs).chain([&unawaited]).for_each(Jobs::note_mishap);
    node.kill_with_keeper();

    let successor = a.daemon(report, &[]);
    for (node, whose) in [(&other, "peer"), (&successor, "successor")] {
        let mut session = node.session();
        let [unused, held] =
            [whose, "unawaited"].map(|lock| answered(&mut session, &json!({"op": "acquire", "lock": lock})));
        let is_right = unused["ok"] == true && held["error"] == "busy";
        report.check(&format!("the {whose} grants only other names at once"), is_right, format!("{unused} {held}"));
    }
    let found = Instant::now();
    let next = run(&a, &successor, unawaited.next(), "");
    pairs.push(("at the successor", unawaited, [first, next]));
    for (what, jobs, runs) in pairs {
        jobs.judge(report, what);
        let statuses = runs.map(|mut run| run.wait().expect("it is our child").code());
        let is_reported = statuses == [Some(74), Some(0)];
        report.check(&format!("{what}: one run reports the loss"), is_reported, format!("{statuses:?}"));
    }
    report.check("the delays end in time", found.elapsed() < CLOSED_MAX, format!("{:.1?}", found.elapsed()));
    let reply = answered(&mut successor.session(), &json!({"op": "acquire", "lock": "exclusive", "wait_ms": 5000}));
    report.check("a name is delayed only once", reply["ok"] == true, reply);
    [other, successor].into_iter().for_each(Node::stop);
}

/// A dying process loses its locks one by one. A waiter that gets the name in between must still
/// learn of the death.
pub(crate) fn killed_under_a_rival(server: &Server, report: &Report) {
    const KILLS: usize = 20;
    let [a, b] = server.hosts("race", ["za", "zb"]);
    let other = b.daemon(report, &[]);
    let kill = |number| {
        let (mut node, lock) = (a.daemon(report, &[]), format!("race-{number}"));
        let mut holder = node.session();
        declare_timing(&mut holder, &node.address);
        holder.acquire(&lock);
        let mut rival = other.session();
        let mut gets = || answered(&mut rival, &json!({"op": "acquire", "lock": lock}))["ok"] == true;
        let mut is_early = gets();
        thread::scope(|scope| {
            let killing = scope.spawn(|| node.kill_with_keeper());
            while !killing.is_finished() {
                is_early |= gets();
            }
        });
        (is_early || (0..10).any(|_| gets())).then_some(number)
    };
    let early: Vec<usize> = (0..KILLS).filter_map(kill).collect();
    report.check(&format!("none of {KILLS} kills frees its name at once"), early.is_empty(), format!("{early:?}"));
    other.stop();
}

fn start(host: &Host, node: &Node, arguments: &[String], report: &Report) -> Child {
    let log = node.log.with_extension("run");
    let file = fs::File::options().create(true).append(true).open(&log).expect("memory is left");
    report.show_if_failed(log);
    let mut command = host.command(&format!("{PROGRAMS}/distrilock"));
    command.args(["--server", &node.address]).args(arguments).stdout(Stdio::null()).stderr(file);
    command.spawn().expect("nsenter is there")
}
