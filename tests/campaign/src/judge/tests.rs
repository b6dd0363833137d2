//! Histories that are made up, so that each rule is seen to fail and to pass.

use super::{Bounds, Rule, judge};
use crate::clock::{MS, SECOND};
use crate::combination::Combination;
use crate::faults::Fault;
use crate::order::{Client, Order, Plan, Route, SLOTS};
use crate::witness::{Excuse, History, Outage, Outcome, Record, Refusal};

/// A `run` that asks at one time, and works from another to a third, in milliseconds.
fn job(asked: u64, begin: u64, end: u64) -> Record {
    let order = Order { names: vec!["a".into()], ..Order::default() };
    let (client, route, combination) = (Client::Run, Route::Unix, Combination::None);
    let mut job = Record::new(0, Plan { client, daemon: 0, route, in_script: false, combination, order });
    job.asked = Some(asked * MS);
    job.steps = (begin..=end).step_by(50).map(|at| at * MS).collect();
    job.ended = Some(((end + 10) * MS, Outcome::Ok));
    job
}

fn with(mut job: Record, change: impl FnOnce(&mut Record)) -> Record {
    change(&mut job);
    job
}

fn lost(job: Record) -> Record {
    with(job, |job| job.ended = job.ended.map(|(at, _)| (at, Outcome::Failed)))
}

fn history(jobs: impl IntoIterator<Item = Record>) -> History {
    let jobs = jobs.into_iter().enumerate().map(|(id, job)| Record { id, ..job }).collect();
    History { jobs, ended: 100 * SECOND, ..History::default() }
}

const BOUNDS: Bounds = Bounds { delay: 8 * SECOND, patience: 5 * SECOND };

fn broken_in(history: &History) -> Vec<Rule> {
    judge(history, BOUNDS).failures.iter().map(|failure| failure.rule).collect()
}

fn broken(jobs: impl IntoIterator<Item = Record>) -> Vec<Rule> {
    broken_in(&history(jobs))
}

#[test]
fn an_overlap_is_found_wherever_the_history_is_cut() {
    let turns = || (0..20).map(|n| lost(job(n * 900, n * 1000, n * 1000 + 900))).chain([job(0, 20_000, 20_100)]);
    assert_eq!(broken(turns()), []);
    for late in 0..20 {
        let mut jobs: Vec<Record> = turns().collect();
        jobs[late].steps.push((late as u64 * 1000 + 1001) * MS);
        assert_eq!(broken(jobs), [Rule::NoOverlap], "job {late}");
    }
}

#[test]
fn only_shared_holders_and_different_slots_work_together() {
    let shared = |job| with(job, |job| job.plan.order.shared = true);
    let slot = |slot, job| with(job, |job| (job.plan.order.slots, job.slot) = (SLOTS, Some(slot)));
    let (first, second) = (|| lost(job(0, 0, 1000)), || job(0, 500, 600));
    assert_eq!(broken([shared(first()), shared(second())]), []);
    assert_eq!(broken([shared(first()), second()]), [Rule::NoOverlap]);
    assert_eq!(broken([first(), shared(second())]), [Rule::NoOverlap]);
    assert_eq!(broken([slot(0, first()), slot(1, second())]), []);
    assert_eq!(broken([slot(1, first()), slot(1, second())]), [Rule::NoOverlap]);
    assert_eq!(broken([slot(0, first()), slot(SLOTS, second())]), [Rule::NoOverlap]);
}

#[test]
fn an_excuse_is_counted_and_covers_nothing_before_it() {
    let frozen = |at| with(lost(job(0, 0, 3000)), |job| job.excuse = Some((at * MS, Excuse::Frozen)));
    let verdict = judge(&history([frozen(1000), job(0, 2000, 2100)]), BOUNDS);
    assert!(verdict.failures.is_empty() && verdict.excused[0].has_overlapped);
    assert_eq!(broken([frozen(2500), job(0, 2000, 2100)]), [Rule::NoOverlap]);
    let starved = with(lost(job(0, 0, 500)), |job| job.steps.push(3 * SECOND));
    assert_eq!(judge(&history([starved, job(0, 2000, 2100)]), BOUNDS).excused[0].excuse, Excuse::Starved);
}

#[test]
fn a_killed_keeper_excuses_only_names_that_a_previous_release_serves() {
    for (name, rules) in [("a", &[][..]), ("own", &[Rule::NoOverlap])] {
        let jobs = [lost(job(0, 0, 3000)), job(0, 2000, 2100)];
        let mut jobs = jobs.map(|job| with(job, |job| job.plan.order.names = vec![name.into()]));
        jobs[1].asked = Some(1500 * MS);
        assert_eq!(broken_in(&History { keepers_killed: vec![(SECOND, 0)], ..history(jobs) }), rules);
    }
}

#[test]
fn an_excused_holder_still_has_to_report_its_loss() {
    let kicked = with(job(0, 0, 3000), |job| job.excuse = Some((SECOND, Excuse::ShortKick)));
    assert_eq!(broken([kicked, job(0, 2000, 2100)]), [Rule::LossesAreReported]);
    assert_eq!(broken([with(job(0, 0, 3000), |job| job.told = Some(SECOND))]), [Rule::LossesAreReported]);
}

#[test]
fn a_job_that_is_thawed_too_late_does_not_clean_up() {
    let thawed = |end, told| with(lost(job(0, 0, end)), |job| (job.thawed_late, job.told) = (Some(SECOND), told));
    assert_eq!(broken([thawed(3000, None), job(0, 3100, 3200)]), []);
    assert_eq!(broken([thawed(3000, Some(1400 * MS)), job(0, 3100, 3200)]), [Rule::ThawedJobsAreKilled]);
    assert_eq!(broken([thawed(7000, None), job(0, 7100, 7200)]), [Rule::ThawedJobsAreKilled]);
}

#[test]
fn fences_rise_in_the_order_of_grants() {
    let fence = |fence, job| with(job, |job| (job.plan.order.fence, job.fences) = (true, vec![fence]));
    let shared = |job| with(job, |job| job.plan.order.shared = true);
    let pair = |first, second| [fence(first, job(0, 0, 100)), fence(second, job(0, 200, 300))];
    assert_eq!(broken(pair(Some(1), Some(5))), []);
    assert_eq!(broken(pair(Some(5), Some(1))), [Rule::FencesRise]);
    assert_eq!(broken(pair(Some(5), None)), [Rule::FencesRise]);
    assert_eq!(broken(pair(Some(5), Some(1)).map(shared)), []);
    assert_eq!(broken(pair(Some(5), Some(5)).map(shared)), [Rule::FencesRise]);
}

#[test]
fn a_long_wait_needs_an_explanation() {
    assert_eq!(broken([job(0, 0, 9000), job(0, 10_000, 10_100)]), []);
    let idle = history([job(0, 0, 1000), job(0, 10_000, 10_100)]);
    assert_eq!(broken_in(&idle), [Rule::FreeLocksAreGranted]);
    assert_eq!(broken_in(&History { loads: vec![(2 * SECOND, 5)], ..idle.clone() }), [Rule::FreeLocksAreGranted]);
    assert_eq!(broken_in(&History { loads: vec![(2 * SECOND, 10)], ..idle.clone() }), []);
    let paused = Outage { from: SECOND, until: 9 * SECOND, daemon: Some(1), is_general: true };
    assert_eq!(broken_in(&History { outages: vec![paused], ..idle }), []);
}

#[test]
fn a_lock_is_closed_for_its_delay_unless_its_holder_is_known_to_be_dead() {
    assert_eq!(broken([lost(job(0, 0, 1000)), job(0, 10_000, 10_100)]), []);
    assert_eq!(broken([lost(job(0, 0, 1000)), job(0, 15_000, 15_100)]), [Rule::DelaysEnd]);
    let killed = with(lost(job(0, 0, 1000)), |job| job.fault = Some((SECOND, Fault::KillHolder)));
    assert_eq!(broken([killed, job(0, 8000, 8100)]), [Rule::DelaysEnd]);
}

#[test]
fn a_crash_delays_only_the_names_that_its_daemon_has_just_used() {
    let after = |released, daemon, granted| {
        let crash = Outage { from: 10 * SECOND, until: 11 * SECOND, daemon: Some(daemon), is_general: false };
        broken_in(&History {
            crashes: vec![crash],
            ..history([job(0, 0, released), job(10_000, granted, granted + 100)])
        })
    };
    assert_eq!(after(9900, 0, 19_000), []);
    assert_eq!(after(9900, 0, 25_000), [Rule::FreeLocksAreGranted]);
    assert_eq!(after(9900, 1, 19_000), [Rule::FreeLocksAreGranted]);
    assert_eq!(after(1000, 0, 19_000), [Rule::FreeLocksAreGranted]);
}

#[test]
fn a_campaign_without_a_success_fails() {
    assert_eq!(broken([lost(job(0, 0, 100))]), [Rule::ProgramsRun]);
}

#[test]
fn a_lower_build_neither_runs_later_nor_replaces() {
    let build = |number, job| with(job, |job| job.plan.combination = Combination::Sequence(number));
    assert_eq!(broken([build(1, job(0, 0, 100)), build(2, job(0, 200, 300))]), []);
    assert_eq!(broken([build(2, job(0, 0, 100)), build(1, job(0, 200, 300))]), [Rule::NewestWins]);
    let replaced = |number| with(lost(build(number, job(0, 200, 300))), |job| job.refusal = Some(Refusal::Replaced));
    assert_eq!(broken([replaced(2), build(3, job(250, 400, 500))]), []);
    assert_eq!(broken([build(1, job(0, 0, 100)), replaced(2)]), [Rule::NewestWins]);
}

#[test]
fn a_job_runs_once_in_its_period_and_is_skipped_only_for_itself() {
    let nightly = |job| with(job, |job| job.plan.combination = Combination::OncePer);
    let skipped = || with(nightly(job(200, 200, 200)), |job| job.steps.clear());
    assert_eq!(broken([nightly(job(0, 0, 100)), skipped(), nightly(job(4000, 4000, 4100))]), []);
    assert_eq!(broken([nightly(job(0, 0, 100)), nightly(job(1000, 1000, 1100))]), [Rule::OncePerPeriod]);
    assert_eq!(broken([job(0, 0, 300), skipped()]), [Rule::OncePerPeriod]);
}

/// A run for a key, whose command exits with status 0 if it works.
fn joiner(key: u64, job: Record) -> Record {
    with(job, |job| {
        job.plan.combination = Combination::Join(key);
        job.done = job.steps.last().copied();
    })
}

#[test]
fn the_work_of_a_key_succeeds_once_unless_run_has_warned() {
    let first = || joiner(1, job(0, 0, 100));
    let second = |key| joiner(key, job(0, 200, 300));
    assert_eq!(broken([first(), second(1)]), [Rule::OnceForKey]);
    assert_eq!(broken([first(), second(2)]), []);
    assert_eq!(broken([lost(first()), second(1)]), []);
    assert_eq!(broken([with(first(), |job| job.is_unrecorded = true), second(1)]), []);
}

#[test]
fn an_interrupted_run_serves_no_key() {
    let warned = || with(joiner(1, job(0, 0, 100)), |job| job.counts_as_failed = true);
    let interrupted = || with(warned(), |job| job.fault = Some((50 * MS, Fault::TermRun)));
    let second = || joiner(1, job(0, 200, 300));
    assert_eq!(broken([interrupted(), second()]), []);
    assert_eq!(broken([warned(), second()]), [Rule::OnceForKey]);
    let skipped = joiner(1, with(job(0, 500, 500), |job| job.steps.clear()));
    assert_eq!(broken([interrupted(), skipped, job(0, 2000, 2100)]), [Rule::JoinersAwaitSuccess]);
}

#[test]
fn a_joiner_succeeds_only_after_a_success_for_its_key() {
    let after = |run: Record| {
        let skipped = joiner(1, with(job(0, 500, 500), |job| job.steps.clear()));
        broken([run, skipped, job(0, 2000, 2100)])
    };
    let run = || joiner(1, job(0, 0, 100));
    assert_eq!(after(run()), []);
    assert_eq!(after(lost(run())), []);
    assert_eq!(after(joiner(2, job(0, 0, 100))), [Rule::JoinersAwaitSuccess]);
    assert_eq!(after(joiner(1, job(0, 0, 1000))), [Rule::JoinersAwaitSuccess]);
    assert_eq!(after(with(lost(run()), |job| job.done = None)), [Rule::JoinersAwaitSuccess]);
    assert_eq!(after(with(lost(run()), |job| job.told = Some(50 * MS))), [Rule::JoinersAwaitSuccess]);
}

#[test]
fn lead_does_not_return_after_a_loss() {
    let told = |leads| {
        with(job(0, 0, 3000), |job| {
            job.plan.client = Client::Rust;
            job.plan.order.leads = leads;
            job.told = Some(SECOND);
        })
    };
    assert_eq!(broken([told(false)]), []);
    assert_eq!(broken([told(true)]), [Rule::LossesAreReported]);
}

#[test]
fn a_script_that_has_succeeded_explains_one_lock_delay() {
    let script = || with(job(0, 0, 1000), |job| job.plan.combination = Combination::Script);
    assert_eq!(broken([script(), job(0, 10_000, 10_100)]), []);
    assert_eq!(broken([script(), job(0, 15_000, 15_100)]), [Rule::FreeLocksAreGranted]);
}
