//! The NFS lab: a virtual machine with a real NFS server and real NFS clients, each a host of its
//! own with its own distrilockd, for the versions 4.0, 4.1 and 4.2 and for two kernels. Hosts are
//! cut off, killed and reconnected, the server is restarted, and a witness outside of the daemons
//! checks that no two sessions have one lock at once. README.md beside this file explains more.
//!
//! Arguments select kernels (`trixie`), versions (`4.1`), and scenarios by parts of their names. On
//! the host this program builds and boots the machines (`machine`); inside, as `payload guest`, it
//! is the lab itself. This is why the test has no harness.

mod board;
mod boot;
mod campaign;
mod command;
#[path = "../common/mod.rs"]
mod common;
mod contention;
mod delegations;
mod hosts;
mod idle;
mod limited;
mod locker;
mod loss;
mod machine;
mod mounts;
mod name_settings;
mod nocto;
mod readme;
mod reclaim;
mod relock;
mod secure;
mod shipped;
mod singleton;
mod thousand;
mod three_hosts;
mod twins;
mod unlink;
mod weights;

use std::env;
use std::iter;
use std::process::ExitCode;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use boot::MATRIX;
use common::{booted, delay, emulated, fighters, host, jobs, order, partition, remote_shell, report, witness};
use hosts::Server;
use machine::{Machine, Suite, Version, on};
use report::Report;

/// Where the programs under test are inside the machine.
const PROGRAMS: &str = "/lab";

/// With what every daemon is started.
const FLAGS: &[&str] = &[];

/// Scenarios at the same time: with more, the machine is too slow to measure times.
const TOGETHER_MAX: usize = 3;

/// What a scenario shows, and how.
struct Scenario {
    name: &'static str,
    /// Whether others may run at the same time: scenarios that mainly wait may, those that count or
    /// disturb the server may not.
    together: bool,
    machines: &'static [Machine],
    run: fn(&Server, &Report),
}

const V40: Machine = on(Suite::Bookworm, Version::V40);
const V42: Machine = on(Suite::Bookworm, Version::V42);
const NEW_V41: Machine = on(Suite::Trixie, Version::V41);
const NEW_V42: Machine = on(Suite::Trixie, Version::V42);

/// 4.1 has the same sessions and locks as 4.2. On it, and on the newer kernel, only scenarios about
/// what exclusion rests on run.
const BOTH: &[Machine] = &[V40, V42, NEW_V42];
const ALL_VERSIONS: &[Machine] = &[V40, V42, NEW_V41];
const BOTH_WITH_SESSIONS: &[Machine] = &[V42, NEW_V42];
const OLD: &[Machine] = &[V40, V42];
const WITH_SESSIONS: &[Machine] = &[V42];
/// Delegations are granted only by the newer kernel.
const NEW: &[Machine] = &[NEW_V41, NEW_V42];

const SCENARIOS: &[Scenario] = &[
    Scenario { name: "witness", together: false, machines: OLD, run: witness::catches_overlaps },
    Scenario { name: "contention", together: false, machines: BOTH, run: contention::many_sessions },
    Scenario { name: "cost", together: false, machines: ALL_VERSIONS, run: contention::cost },
    Scenario { name: "fences", together: false, machines: &[V42], run: contention::fences },
    Scenario { name: "waiting", together: false, machines: OLD, run: contention::waiting },
    Scenario { name: "order", together: false, machines: &[NEW_V41], run: order::of_all_hosts },
    Scenario { name: "work", together: false, machines: &[V40, NEW_V41], run: work },
    Scenario { name: "crash", together: false, machines: &[V40, NEW_V42], run: crash },
    Scenario { name: "pools", together: false, machines: &[V42], run: pools },
    Scenario { name: "nocto", together: false, machines: &[V42], run: nocto::a_job_succeeds_once },
    Scenario { name: "records", together: false, machines: &[V42], run: records },
    Scenario { name: "relock", together: false, machines: OLD, run: relock::tight },
    Scenario { name: "command", together: false, machines: BOTH_WITH_SESSIONS, run: command::short_lease },
    Scenario { name: "unlink", together: true, machines: WITH_SESSIONS, run: unlink::in_flight },
    Scenario { name: "partition", together: true, machines: ALL_VERSIONS, run: partition::longer_than_the_lease },
    Scenario { name: "delegations", together: true, machines: NEW, run: delegations::none },
    Scenario { name: "gone", together: true, machines: OLD, run: loss::gone },
    Scenario { name: "hung", together: true, machines: OLD, run: loss::hung_server },
    Scenario { name: "board", together: true, machines: ALL_VERSIONS, run: board::who_holds },
    Scenario { name: "settings", together: true, machines: ALL_VERSIONS, run: name_settings::on_two_hosts },
    Scenario { name: "weights", together: true, machines: &[V42], run: weights::on_two_hosts },
    Scenario { name: "crowd", together: true, machines: BOTH_WITH_SESSIONS, run: loss::crowd },
    Scenario { name: "mounts", together: true, machines: OLD, run: mounts::refused },
    Scenario { name: "readme", together: true, machines: &[V42], run: readme::several_hosts },
    Scenario { name: "owners", together: true, machines: OLD, run: mounts::owners },
    Scenario { name: "twins", together: true, machines: WITH_SESSIONS, run: twins::reported },
    Scenario { name: "blink", together: true, machines: OLD, run: partition::shorter_than_the_lease },
    Scenario { name: "collector", together: false, machines: WITH_SESSIONS, run: contention::collector },
    Scenario { name: "limited", together: false, machines: WITH_SESSIONS, run: limited::few_files },
    Scenario { name: "thousand", together: false, machines: WITH_SESSIONS, run: thousand::waiters },
    Scenario { name: "tls", together: false, machines: &[V42, NEW_V42], run: secure::sessions },
    Scenario { name: "systemd", together: false, machines: &[V42], run: shipped::three_hosts },
    Scenario { name: "reclaim", together: false, machines: NEW, run: reclaim::beside_delegations },
    Scenario { name: campaign::NAME, together: false, machines: WITH_SESSIONS, run: campaign::play },
    Scenario { name: "restart", together: false, machines: OLD, run: reclaim::without_delegations },
    Scenario { name: "shortened", together: false, machines: OLD, run: reclaim::shortened_lease },
    // It leaves the server as the page sets it up.
    Scenario { name: three_hosts::NAME, together: false, machines: &[NEW_V42], run: three_hosts::follow },
];

/// The lab's usual lease leaves a job no three seconds to stop.
fn work(server: &Server, report: &Report) {
    server.with_lease(60, || delay::jobs_take_turns(server, report));
}

/// The lab's usual lease is too short for ten jobs on an emulated processor.
fn pools(server: &Server, report: &Report) {
    server.with_lease(60, || common::pools::follow(server, report));
}

/// The lab's usual lease is too short for a command on a slow machine.
fn records(server: &Server, report: &Report) {
    server.with_lease(60, || common::records::old_ones_go(server, report, "/export/records".as_ref()));
}

fn crash(server: &Server, report: &Report) {
    server.with_lease(60, || {
        delay::killed_with_keeper(server, report);
        delay::killed_under_a_rival(server, report);
    });
}

/// What every kernel has to show with every version.
const BASICS: [&str; 8] = ["contention", "relock", "unlink", "partition", "delegations", "blink", "reclaim", "restart"];

/// These take some minutes, and are only played if they are asked for.
const BY_NAME: [&str; 4] = [campaign::NAME, "limited", "thousand", three_hosts::NAME];

/// The scenarios of a machine that words select. Without words for suites, for versions or for
/// scenarios, all of these are selected.
fn chosen(machine: Machine, words: &[String]) -> Vec<&'static Scenario> {
    let suites: Vec<Suite> = words.iter().filter_map(|word| word.parse().ok()).collect();
    let versions: Vec<Version> = words.iter().filter_map(|word| word.parse().ok()).collect();
    let is_matrix = words.iter().any(|word| word == MATRIX);
    let is_name =
        |word: &&String| *word != MATRIX && word.parse::<Suite>().is_err() && word.parse::<Version>().is_err();
    let names: Vec<&String> = words.iter().filter(is_name).collect();
    if !(suites.is_empty() || suites.contains(&machine.suite)) {
        return Vec::new();
    }
    if !(versions.is_empty() || versions.contains(&machine.version)) {
        return Vec::new();
    }
    let matches = |name: &str| match &names[..] {
        [] => !BY_NAME.contains(&name),
        words => words.iter().any(|word| name.contains(word.as_str())),
    };
    let applies = |scenario: &&Scenario| {
        if is_matrix {
            // On 4.0, hosts delete no files.
            let can = match scenario.name {
                "unlink" => machine.version != Version::V40,
                "reclaim" => delegations::grants(&machine),
                _ => true,
            };
            can && BASICS.contains(&scenario.name)
        } else {
            scenario.machines.contains(&machine)
        }
    };
    SCENARIOS.iter().filter(applies).filter(|scenario| matches(scenario.name)).collect()
}

fn main() -> ExitCode {
    let words: Vec<String> = env::args().skip(1).filter(|word| !word.starts_with('-')).collect();
    if env::args().any(|word| word == "--list") {
        SCENARIOS.iter().for_each(|scenario| println!("{}: test", scenario.name));
        return ExitCode::SUCCESS;
    }
    let holds = match words.first().map(String::as_str) {
        Some("guest") => guest(),
        Some("locker") => locker::run(&words[1..]),
        _ => boot::run(&words),
    };
    if holds { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Inside the machine: the kernel's command line says which machine it is, and has the words.
fn guest() -> bool {
    let line = std::fs::read_to_string("/proc/cmdline").expect("proc is mounted");
    let setting = |name: &str| {
        let mut values = line.split_whitespace().filter_map(|word| word.strip_prefix("lab.")?.strip_prefix(name));
        values.next().and_then(|value| value.strip_prefix('=')).unwrap_or_default().to_owned()
    };
    let suite = setting("suite").parse().expect("the machine says the suite");
    let server = setting("server").parse().expect("the machine says the server's suite");
    let version = setting("version").parse().expect("the machine says the version");
    let words: Vec<String> = setting("words").split(',').filter(|word| !word.is_empty()).map(str::to_owned).collect();
    let machine = Machine { suite, server, version };
    if setting("part") == "server" {
        Server::connect();
        Server::start(machine);
        remote_shell::serve(remote_shell::run);
    }
    let server = if server == suite { Server::start(machine) } else { Server::elsewhere(machine) };
    let (together, alone): (Vec<_>, Vec<_>) = chosen(machine, &words).into_iter().partition(|one| one.together);
    let perform = |scenario: &Scenario| report::perform(scenario.name, |report| (scenario.run)(&server, report));
    let is_last = |one: &Scenario| one.name == "restart";
    let mut failures = 0;
    for scenario in alone.iter().filter(|one| !is_last(one)) {
        failures += perform(scenario);
    }
    let next = AtomicUsize::new(0);
    failures += thread::scope(|scope| {
        let work = || {
            let turns = iter::from_fn(|| together.get(next.fetch_add(1, Ordering::Relaxed)));
            turns.map(|scenario| perform(scenario)).sum::<u32>()
        };
        let threads: Vec<_> = (0..TOGETHER_MAX).map(|_| scope.spawn(work)).collect();
        threads.into_iter().map(|thread| thread.join().expect("panics are caught")).sum::<u32>()
    });
    for scenario in alone.iter().filter(|one| is_last(one)) {
        failures += perform(scenario);
    }
    failures == 0
}
