//! Runs whole daemons, clients, an operator and faults in one thread, from a seed. README.md says
//! what is real, what is simulated, and what is checked.

mod account;
mod client;
mod clocks;
mod cluster;
mod delays;
mod excuses;
mod faults;
mod job;
mod lasting;
mod link;
mod members;
mod moves;
mod operator;
mod plan;
mod policy;
mod replace;
mod request;
mod scenario;
mod seeds;
mod settings;
mod trace;
mod witness;

use std::io;
use std::process::ExitCode;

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
    /// Run this many seeds at a time
    #[arg(long, default_value_t = 1, requires = "count")]
    jobs: usize,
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
        return seeds::run_many(&options, count);
    }
    let Options { seed, duration, .. } = options;
    trace::start(options.trace, format!("cargo simulate {seed} --duration {duration} --trace"));
    scenario::run(seed, duration);
    trace::print_summary();
    // The simulated threads must not be unwound.
    std::process::exit(0)
}
