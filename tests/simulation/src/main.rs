//! Runs whole daemons, clients, an operator and faults in one thread, from a seed. README.md says
//! what is real, what is simulated, and what is checked.

mod client;
mod clocks;
mod cluster;
mod delays;
mod excuses;
mod explain;
mod faults;
mod hand_over;
mod hung_call;
mod job;
mod late_waiter;
mod link;
mod members;
mod moves;
mod operator;
mod persistent_fault;
mod plan;
mod policy;
mod replace;
mod request;
mod scenario;
mod scheduled;
mod seeds;
mod settings;
mod trace;
mod witness;

use std::io;
use std::num::NonZeroUsize;
use std::process::ExitCode;

use clap::Parser;

use crate::hand_over::Round;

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
    /// Compare the seed's story with and without a restart before its fault
    #[arg(long, conflicts_with_all = ["trace", "duration"])]
    hand_over: bool,
    /// Also try that fault at every Nth step of the restart
    #[arg(long, value_name = "N", requires = "hand_over")]
    stride: Option<NonZeroUsize>,
    /// Play one round of --hand-over: no-restart, no-fault, after-restarts, or the number of a step
    #[arg(long, conflicts_with_all = ["count", "hand_over"])]
    round: Option<Round>,
    /// Play the scene in which a request begins to wait during the try for another
    #[arg(long, conflicts_with_all = ["count", "hand_over", "round", "duration"])]
    late_waiter: bool,
    /// Play the scene in which a daemon restarts while a call hangs on the file of a held lock
    #[arg(long, conflicts_with_all = ["count", "hand_over", "round", "duration", "late_waiter"])]
    hung_call: bool,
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
    if options.hand_over {
        return Ok(hand_over::compare(seed, options.stride));
    }
    if let Some(round) = options.round {
        trace::start(options.trace, hand_over::command(seed, round, duration));
        hand_over::play(seed, round, duration);
    } else if options.late_waiter {
        trace::start(options.trace, format!("cargo simulate {seed} --late-waiter --trace"));
        late_waiter::play(seed);
    } else if options.hung_call {
        trace::start(options.trace, format!("cargo simulate {seed} --hung-call --trace"));
        hung_call::play(seed);
    } else {
        trace::start(options.trace, format!("cargo simulate {seed} --duration {duration} --trace"));
        scenario::run(seed, duration);
    }
    trace::print_summary();
    // The simulated threads must not be unwound.
    std::process::exit(0)
}
