//! Correct use prints nothing on stderr, so cron sends no mail.

use super::harness::{check, typed};

/// The ways to write a run.
#[test]
fn jobs_run_in_silence() {
    let lines = [
        "distrilock run deploy ./job",
        "distrilock run deploy -- sh job",
        "distrilock run -- deploy sh job",
        "distrilock run -n -- deploy -- ./job",
        "distrilock run deploy -w 5 -c ./job",
        "distrilock run ./job ./job",
        "distrilock run --once-per 1d deploy ./job",
    ];
    check(lines.map(|line| typed(line).runs_job()));
}

/// The command line asked to skip a job that runs or has run.
#[test]
fn jobs_are_skipped_in_silence() {
    check([
        typed("distrilock run -n deploy ./job").given("holding deploy").status(1),
        typed("distrilock run -n --ok-if-busy deploy ./job").given("holding deploy"),
        typed("distrilock run --skip-if-busy deploy ./job").given("holding deploy"),
        typed("distrilock run --once-per 1d deploy ./job").given("distrilock run --once-per 1d deploy ./job"),
    ]);
}
