//! Runs the rounds of a seed, and compares for how long each has kept the lock closed.

use std::env;
use std::io;
use std::num::NonZeroUsize;
use std::process::{Command, ExitCode};

use kernel::thread::{MS, SECOND};

use super::round::{CLOSED_US, PAST_LAST_STEP, Round, TRY_EVERY_US, command};
use super::story::Story;
use crate::trace::seconds;

/// Every story frees its lock within this time.
const STORY_S_MAX: u64 = 90;

/// By how much two rounds may differ although they protect the holder equally. A rival finds the
/// lock free up to one try late. And a keeper counts from its daemon's death, but a daemon from the
/// holder's last message, which is a moment earlier.
const TOLERANCE_US: u64 = TRY_EVERY_US + 900 * MS;

/// What a round has reported.
struct Outcome {
    round: Round,
    duration_s: u64,
    closed_us: u64,
    is_past_last_step: bool,
}

/// Plays a seed's story without a restart, and after restarts. With a `stride`, the fault also
/// comes at steps of a restart that are so far apart. Prints the first failure, or its counts.
pub(crate) fn compare(seed: u64, stride: Option<NonZeroUsize>) -> ExitCode {
    match check_rounds(seed, stride) {
        Ok(steps) => {
            println!("stories with {:?}: 1\nfaults during a restart: {steps}", Story::of(seed).fault);
            ExitCode::SUCCESS
        }
        Err(failure) => {
            eprintln!("{failure}");
            ExitCode::FAILURE
        }
    }
}

/// Returns at how many steps it has tried the fault.
fn check_rounds(seed: u64, stride: Option<NonZeroUsize>) -> io::Result<u64> {
    let story = Story::of(seed);
    let mut expected = run(seed, Round::NoRestart, STORY_S_MAX)?;
    if expected.closed_us >= STORY_S_MAX * SECOND {
        let command = command(seed, expected.round, expected.duration_s);
        return Err(io::Error::other(format!("{story:?}: liveness: the lock stays closed\n  to repeat it: {command}")));
    }
    // No round has to go on for longer.
    let duration_s = expected.closed_us / SECOND;
    check(seed, &run(seed, Round::AfterRestarts, duration_s)?, &expected)?;
    let Some(stride) = stride else { return Ok(0) };

    // A fault during a restart may miss the sessions, which are safe in the descriptor store. What
    // happened before then takes its course, and that may free the lock sooner than a crash does.
    if story.fault.hits_daemon() && !story.history.is_empty() {
        let unharmed = run(seed, Round::NoFault, duration_s)?;
        if unharmed.closed_us < duration_s * SECOND {
            expected = unharmed;
        }
    }
    let first_step = if story.fault.hits_daemon() { seed % stride.get() as u64 } else { 0 };
    let mut steps = 0;
    for step in (first_step..).step_by(stride.get()) {
        let outcome = run(seed, Round::AtStep(step), duration_s)?;
        check(seed, &outcome, &expected)?;
        steps += 1;
        if outcome.is_past_last_step || !story.fault.hits_daemon() {
            break;
        }
    }
    Ok(steps)
}

fn check(seed: u64, restarted: &Outcome, expected: &Outcome) -> io::Result<()> {
    if restarted.closed_us + TOLERANCE_US >= expected.closed_us {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "{:?}: hand-over: the lock is free after {} s, but without the restart after {} s\n  \
         to repeat it: {}\n  without the restart: {}",
        Story::of(seed),
        seconds(restarted.closed_us),
        seconds(expected.closed_us),
        command(seed, restarted.round, restarted.duration_s),
        command(seed, expected.round, expected.duration_s),
    )))
}

fn run(seed: u64, round: Round, duration_s: u64) -> io::Result<Outcome> {
    let arguments = [seed.to_string(), format!("--round={round}"), format!("--duration={duration_s}")];
    let output = Command::new(env::current_exe()?).args(arguments).output()?;
    if !output.status.success() {
        return Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim_end().to_owned()));
    }
    let printed = String::from_utf8_lossy(&output.stdout);
    let number = printed.lines().find_map(|line| line.strip_prefix(CLOSED_US)).expect("each round prints it");
    let closed_us = number.parse().map_err(io::Error::other)?;
    Ok(Outcome { round, duration_s, closed_us, is_past_last_step: printed.contains(PAST_LAST_STEP) })
}
