//! Runs whole daemons, clients, an operator and faults in one thread, from a seed. README.md says
//! what is real, what is simulated, and what is checked.

mod account;
mod client;
mod cluster;
mod faults;
mod job;
mod members;
mod moves;
mod operator;
mod plan;
mod policy;
mod request;
mod scenario;
mod settings;
mod trace;
mod witness;

use std::collections::BTreeMap;
use std::process::{Command, ExitCode};
use std::time::Instant;
use std::{env, io};

use clap::Parser;

/// Simulates daemons of distrilock, and checks what their clients see.
#[derive(Parser)]
struct Options {
    /// The seed, or the first of several
    seed: u64,
    /// Run this many seeds, each in a process of its own
    #[arg(long)]
    count: Option<u64>,
    /// Start no more seeds after this many real seconds
    #[arg(long, requires = "count")]
    time_limit: Option<u64>,
    /// Stop after this many failures
    #[arg(long, default_value_t = 1, requires = "count")]
    failures: u64,
    /// For how many simulated seconds jobs and faults begin
    #[arg(long, default_value_t = 10)]
    duration: u64,
    /// Print every message, fault and log line
    #[arg(long, conflicts_with = "count")]
    trace: bool,
}

fn main() -> io::Result<ExitCode> {
    let options = Options::parse();
    if let Some(count) = options.count {
        return run_many(&options, count);
    }
    let Options { seed, duration, .. } = options;
    trace::start(options.trace, format!("cargo run -p distrilock-simulation -- {seed} --duration {duration} --trace"));
    scenario::run(seed, duration);
    trace::print_summary();
    // The simulated threads must not be unwound.
    std::process::exit(0)
}

/// Prints the failures, and the sums of what the seeds have counted.
fn run_many(options: &Options, count: u64) -> io::Result<ExitCode> {
    let (began, mut sums) = (Instant::now(), BTreeMap::<String, u64>::new());
    let (mut passed, mut failed) = (0, 0);
    for seed in options.seed..options.seed.saturating_add(count) {
        if failed == options.failures || options.time_limit.is_some_and(|limit| began.elapsed().as_secs() >= limit) {
            break;
        }
        let arguments = [seed.to_string(), format!("--duration={}", options.duration)];
        let output = Command::new(env::current_exe()?).args(arguments).output()?;
        if output.status.success() {
            passed += 1;
        } else {
            failed += 1;
            eprint!("FAILED: seed {seed} ({}): {}", output.status, String::from_utf8_lossy(&output.stderr));
        }
        for (what, number) in String::from_utf8_lossy(&output.stdout).lines().filter_map(|line| line.split_once(": ")) {
            *sums.entry(what.to_owned()).or_default() += number.parse::<u64>().map_err(io::Error::other)?;
        }
    }
    sums.iter().for_each(|(what, sum)| println!("{what}: {sum}"));
    println!("{passed} seeds passed and {failed} failed, in {:.1} s", began.elapsed().as_secs_f64());
    Ok(ExitCode::from(u8::from(failed > 0)))
}
