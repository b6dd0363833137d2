//! Correct use prints nothing on stderr, so cron sends no mail.

use super::harness::{Row, check, typed};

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

/// Lines that resemble a mistake, and the forms that warnings recommend, even in a CI job.
#[test]
fn near_misses_are_silent() {
    let lines = [
        "sh -- ./job",
        "-- sh -- ./job",
        "sh -- -c ./job",
        "-- job ./job",
        "-- test ./job",
        "node ./job",
        "env ./job",
        "deploy nice -- ./job",
        "deploy --note sudo -- ./job",
        "name:deploy- ./job",
        "deploy -- ./job --once-per 1d",
        "outer distrilock run --once-per 3600 inner ./job",
        "--once-per 24s often ./job",
        "--fence -N 2 gpu -c './job $DISTRILOCK_FENCE $DISTRILOCK_SLOT'",
        "--fence db distrilock run --reenter --fence db ./job",
    ];
    let rows = lines.map(|line| typed(&format!("CI=1 distrilock run {line}")).runs_job());
    check(rows.into_iter().reduce(Row::then));
}

/// Cron hears nothing about lines that may be right.
#[test]
fn doubts_are_not_mailed() {
    check([typed("distrilock run --once-per 10 deploy- -c './job $DISTRILOCK_SLOT'").runs_job()]);
}
