//! The reference model: what a run does in each situation, according to "How options combine" in
//! docs/reference/run.md. It knows nothing of daemons, so their number cannot matter.

use super::options::{Mode, Run};

const REFUSED: i32 = 65;
const REPLACED: i32 = 79;

/// What a run meets.
#[derive(Clone, Copy, Debug)]
pub(super) enum Situation<'a> {
    /// The same run has succeeded a moment ago.
    AfterItself,
    /// The same run has had the lock a moment ago, but could not start its command.
    AfterAFailedStart,
    /// A run with a higher `--sequence` has had the first name.
    AfterANewerBuild,
    /// Another program holds the first name.
    StrangerHasTheName,
    /// Another program holds all of the resource, and has agreed to be replaced.
    StrangerHasTheResource,
    /// The same with all members of the pool.
    StrangerHasTheMembers,
    /// The first name is paused.
    Paused,
    /// The first name is for other hosts.
    OnAnotherHost,
    /// The same run is under way.
    BesideItself,
    /// It is the command of this run, for whose first name an urgent stranger waits.
    Inside(&'a Run),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Runs,
    RunsWithoutTheLock,
    /// It runs when the holder has ended.
    Waits,
    /// It waits, though nobody holds its lock.
    WaitsForResume,
    /// It waits for the holder, and takes the holder's success for its own.
    Joins,
    /// It ends the holder, and runs.
    Replaces,
    /// It ends with this status, and need not say why: it was told not to wait, its job has run, or
    /// the job is for other hosts.
    Leaves(i32),
    /// It ends with this status, and says why.
    IsRefused(i32),
}

pub(super) fn outcome(run: &Run, situation: Situation<'_>) -> Outcome {
    let skipped = Outcome::Leaves(run.busy_status.unwrap_or(0));
    match situation {
        Situation::AfterItself if run.joins => Outcome::Leaves(0),
        Situation::AfterItself if run.once => skipped,
        Situation::AfterANewerBuild if run.numbered => Outcome::IsRefused(REPLACED),
        Situation::AfterItself | Situation::AfterAFailedStart | Situation::AfterANewerBuild => Outcome::Runs,
        Situation::StrangerHasTheName if run.any => Outcome::Runs,
        Situation::StrangerHasTheName => name_is_taken(run),
        Situation::StrangerHasTheResource if run.leases => kept_out(run),
        Situation::StrangerHasTheMembers if run.takes_members => kept_out(run),
        Situation::StrangerHasTheResource | Situation::StrangerHasTheMembers => Outcome::Runs,
        Situation::Paused | Situation::OnAnotherHost if run.any => Outcome::Runs,
        Situation::Paused if run.nonblock || run.skip_if_busy || (run.once && !run.joins && !run.has_time_limit) => {
            Outcome::IsRefused(run.busy_status.unwrap_or(1))
        }
        Situation::Paused => Outcome::WaitsForResume,
        // A pool is a resource: no other host runs the job instead.
        Situation::OnAnotherHost if run.mode == Mode::Pool => Outcome::IsRefused(run.busy_status.unwrap_or(1)),
        Situation::OnAnotherHost => Outcome::Leaves(0),
        Situation::BesideItself if run.replaces_holders => Outcome::Replaces,
        Situation::BesideItself if run.joins => Outcome::Joins,
        Situation::BesideItself if run.once => skipped,
        Situation::BesideItself if run.any || run.mode != Mode::Exclusive => Outcome::Runs,
        Situation::BesideItself => name_is_taken(run),
        Situation::Inside(outer) if run.reenters && covers(outer, run) => Outcome::Runs,
        Situation::Inside(outer) if fits_beside(outer, run) => Outcome::Runs,
        Situation::Inside(outer) if run.once && !run.joins && outer.once => skipped,
        Situation::Inside(_) => match name_is_taken(run) {
            Outcome::Waits if run.run_anyway => Outcome::RunsWithoutTheLock,
            Outcome::Waits => Outcome::IsRefused(REFUSED),
            outcome => outcome,
        },
    }
}

fn name_is_taken(run: &Run) -> Outcome {
    if run.skip_if_busy { Outcome::Leaves(run.busy_status.unwrap_or(0)) } else { kept_out(run) }
}

fn kept_out(run: &Run) -> Outcome {
    let status = run.busy_status.unwrap_or(1);
    match run.nonblock {
        false => Outcome::Waits,
        true if run.run_anyway => Outcome::RunsWithoutTheLock,
        // Its job has not run, which must not pass in silence.
        true if run.once => Outcome::IsRefused(status),
        true => Outcome::Leaves(status),
    }
}

fn holds_both_names(run: &Run) -> bool {
    run.two_names && !run.any
}

/// Whether the outer run's locks can stand for those of the inner one.
fn covers(outer: &Run, inner: &Run) -> bool {
    let is_enough = outer.mode == inner.mode || (outer.mode, inner.mode) == (Mode::Exclusive, Mode::Shared);
    is_enough && (holds_both_names(outer) || !inner.two_names)
}

/// Whether the inner run can have its locks while the outer one has its own.
fn fits_beside(outer: &Run, inner: &Run) -> bool {
    (outer.mode == inner.mode && inner.mode != Mode::Exclusive) || (inner.any && !holds_both_names(outer))
}
