//! Runs many seeds, each in a process of its own.

use std::collections::BTreeMap;
use std::ops::Range;
use std::process::{Command, ExitCode, Output};
use std::sync::{Mutex, MutexGuard};
use std::time::Instant;
use std::{env, io, thread};

use crate::Options;

struct Progress {
    began: Instant,
    seeds_left: Range<u64>,
    passed: u64,
    failed: u64,
    /// The sums of what the seeds have counted.
    sums: BTreeMap<String, u64>,
}

impl Progress {
    fn next_seed(&mut self, options: &Options) -> Option<u64> {
        let is_late = options.time_limit.is_some_and(|limit| self.began.elapsed().as_secs() >= limit);
        if is_late || self.failed >= options.failures {
            return None;
        }
        self.seeds_left.next()
    }

    fn add(&mut self, seed: u64, output: &Output) -> io::Result<()> {
        if output.status.success() {
            self.passed += 1;
        } else {
            self.failed += 1;
            eprint!("FAILED: seed {seed} ({}): {}", output.status, String::from_utf8_lossy(&output.stderr));
        }
        for (what, number) in String::from_utf8_lossy(&output.stdout).lines().filter_map(|line| line.split_once(": ")) {
            *self.sums.entry(what.to_owned()).or_default() += number.parse::<u64>().map_err(io::Error::other)?;
        }
        Ok(())
    }
}

fn lock(progress: &Mutex<Progress>) -> MutexGuard<'_, Progress> {
    progress.lock().expect("no worker panics")
}

/// The command line of the process for one seed.
fn arguments(options: &Options, seed: u64) -> Vec<String> {
    let mut arguments = vec![seed.to_string()];
    if options.hand_over {
        arguments.push("--hand-over".to_owned());
    } else {
        arguments.push(format!("--duration={}", options.duration));
    }
    if let Some(stride) = options.stride {
        arguments.push(format!("--stride={stride}"));
    }
    arguments
}

fn work(options: &Options, progress: &Mutex<Progress>) -> io::Result<()> {
    loop {
        let Some(seed) = lock(progress).next_seed(options) else { return Ok(()) };
        let output = Command::new(env::current_exe()?).args(arguments(options, seed)).output()?;
        lock(progress).add(seed, &output)?;
    }
}

/// Prints the failures, and the sums of what the seeds have counted.
pub(crate) fn run_many(options: &Options, count: u64) -> io::Result<ExitCode> {
    let seeds_left = options.seed..options.seed.saturating_add(count);
    let progress =
        Mutex::new(Progress { began: Instant::now(), seeds_left, passed: 0, failed: 0, sums: BTreeMap::new() });
    thread::scope(|scope| {
        let workers: Vec<_> = (0..options.jobs.max(1)).map(|_| scope.spawn(|| work(options, &progress))).collect();
        workers.into_iter().try_for_each(|worker| worker.join().expect("no worker panics"))
    })?;
    let Progress { began, passed, failed, sums, .. } = &*lock(&progress);
    for (what, sum) in sums {
        println!("{what}: {sum}");
    }
    println!("{passed} seeds passed and {failed} failed, in {:.1} s", began.elapsed().as_secs_f64());
    Ok(ExitCode::from(u8::from(*failed > 0)))
}
