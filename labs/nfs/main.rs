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
mod done;
mod hosts;
mod idle;
mod limited;
mod locker;
mod loss;
mod machine;
mod mounts;
mod name_settings;
mod nocto;
mod programs;
mod readme;
mod reclaim;
mod relock;
mod scenarios;
mod secure;
mod shipped;
mod singleton;
mod stranded;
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

use common::{
    booted, delay, emulated, fighters, host, jobs, order, partition, pools, records, remote_shell, report, witness,
};
use hosts::Server;
use machine::Machine;
use scenarios::{SCENARIOS, Scenario, chosen};

/// Scenarios at the same time: with more, the machine is too slow to measure times.
const TOGETHER_MAX: usize = 3;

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
    emulated::announce_boot();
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
