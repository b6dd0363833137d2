//! Judges a history. It runs nothing, and reads no clock.

mod combinations;
mod exclusion;
mod keys;
#[cfg(test)]
mod tests;
mod waits;

use std::collections::BTreeMap;

use crate::clock::{MS, Micros, seconds};
use crate::order::{Client, SLOTS};
use crate::witness::{Excuse, History, Outcome, Record};
use crate::work::STEP;

/// Most holders have a reserve of 2 seconds between the time that they need and their stop time. If
/// a step takes longer than this, the machine has used up too much of it.
const STEP_MAX: Micros = 1000 * MS;

/// A job that is thawed too late gets SIGKILL and no SIGTERM. One may have been on its way before
/// the job was frozen, so a few steps of clean-up are allowed; the whole of it has 32.
const CLEAN_UP_STEPS_MAX: usize = 16;

#[derive(Clone, Copy)]
pub(crate) struct Bounds {
    /// How long a lock may stay closed after its holder has ended.
    pub(crate) delay: Micros,
    /// How long a job may wait although nothing explains it.
    pub(crate) patience: Micros,
}

/// What has to hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Rule {
    NoOverlap,
    FencesRise,
    FreeLocksAreGranted,
    DelaysEnd,
    LossesAreReported,
    ThawedJobsAreKilled,
    NewestWins,
    OncePerPeriod,
    OnceForKey,
    JoinersAwaitSuccess,
    /// Daemons and clients neither crash nor hang, and some job works.
    ProgramsRun,
}

pub(crate) struct Failure {
    pub(crate) at: Micros,
    pub(crate) rule: Rule,
    pub(crate) text: String,
    pub(crate) jobs: Vec<usize>,
}

/// A holder that the promise does not cover to the end of its work.
pub(crate) struct Excused {
    pub(crate) job: usize,
    pub(crate) excuse: Excuse,
    /// Whether a rival worked beside it, so that the excuse was needed.
    pub(crate) has_overlapped: bool,
}

#[derive(Default)]
pub(crate) struct Verdict {
    pub(crate) failures: Vec<Failure>,
    pub(crate) excused: Vec<Excused>,
    /// The longest wait that nothing explains.
    pub(crate) idle_max: Micros,
}

impl Verdict {
    fn fail(&mut self, at: Micros, rule: Rule, text: String, jobs: &[&Record]) {
        self.failures.push(Failure { at, rule, text, jobs: jobs.iter().map(|job| job.id).collect() });
    }
}

/// The work of a job.
#[derive(Clone, Copy)]
struct Work<'a> {
    job: &'a Record,
    begin: Micros,
    end: Micros,
    /// From when on the promise does not cover it.
    excuse: Option<(Micros, Excuse)>,
}

impl<'a> Work<'a> {
    fn of(job: &'a Record, history: &History) -> Option<Self> {
        let (begin, end) = job.work()?;
        let starved = job.steps.windows(2).find(|step| step[1] - step[0] > STEP_MAX);
        // A frozen job's last step began before it was frozen.
        let starved = starved.filter(|step| job.excuse.is_none_or(|(from, _)| step[1] < from));
        let starved = starved.map(|step| (step[0], Excuse::Starved));
        let killed = history.keepers_killed.iter().filter(|(at, daemon)| {
            *daemon == job.plan.daemon && !job.plan.has_own_name() && (job.asked.unwrap_or(begin)..=end).contains(at)
        });
        let excuse = killed.map(|(at, _)| (*at, Excuse::KeeperKilled)).chain(job.excuse).chain(starved).min();
        Some(Self { job, begin, end, excuse })
    }

    /// The end of the part that the promise covers, if there is one.
    fn covered_until(&self) -> Option<Micros> {
        Some(self.excuse.map_or(self.end, |(from, _)| from.min(self.end))).filter(|end| *end >= self.begin)
    }

    /// Whether two jobs of one name exclude each other.
    fn excludes(&self, other: &Self) -> bool {
        !(self.job.plan.order.shared && other.job.plan.order.shared) && self.job.slot == other.job.slot
    }
}

pub(crate) fn judge(history: &History, bounds: Bounds) -> Verdict {
    let mut verdict = Verdict::default();
    for (at, text) in &history.complaints {
        verdict.fail(*at, Rule::ProgramsRun, text.clone(), &[]);
    }
    let mut works: Vec<Work<'_>> = history.jobs.iter().filter_map(|job| Work::of(job, history)).collect();
    works.sort_by_key(|work| work.begin);
    if !works.iter().any(|work| work.job.outcome() == Some(Outcome::Ok)) {
        verdict.fail(history.ended, Rule::ProgramsRun, "no job has succeeded".into(), &[]);
    }
    let mut names: BTreeMap<&str, Vec<Work<'_>>> = BTreeMap::new();
    for work in &works {
        work.job.plan.order.names.iter().for_each(|name| names.entry(name).or_default().push(*work));
    }
    // For each job, a rival that began during its work.
    let mut overlaps = BTreeMap::new();
    for (name, works) in &names {
        exclusion::check(name, works, &mut verdict);
        fences_rise(name, works, &mut verdict);
        for (at, work) in works.iter().enumerate() {
            let mut later = works[at + 1..].iter().take_while(|rival| rival.begin < work.end);
            let rival = later.find(|rival| rival.excludes(work) && rival.covered_until().is_some());
            overlaps.extend(rival.map(|rival| (work.job.id, rival.job)));
        }
    }
    for work in &works {
        check_holder(work, overlaps.get(&work.job.id).copied(), bounds, &mut verdict);
    }
    combinations::check(history, &mut verdict);
    keys::check(history, &mut verdict);
    waits::check(history, bounds, &mut verdict);
    verdict.failures.sort_by_key(|failure| failure.at);
    verdict
}

fn check_holder(work: &Work<'_>, rival: Option<&Record>, bounds: Bounds, verdict: &mut Verdict) {
    let job = work.job;
    if let Some((_, excuse)) = work.excuse {
        verdict.excused.push(Excused { job: job.id, excuse, has_overlapped: rival.is_some() });
    }
    if job.slot.is_some_and(|slot| slot < SLOTS) != (job.plan.order.slots > 0) {
        verdict.fail(work.begin, Rule::NoOverlap, format!("a job was given the slot {:?}", job.slot), &[job]);
    }
    let is_run = job.plan.client == Client::Run;
    // A library may report success after a revocation, if it has released the lock in time.
    let was_ended = is_run && job.told.is_some() && !job.fault.is_some_and(|(_, fault)| fault.signals_the_holder());
    if let Some((at, Outcome::Ok)) = job.ended {
        if let Some(rival) = rival {
            let text = "a holder has reported success, although a rival had its lock during its work";
            verdict.fail(at, Rule::LossesAreReported, text.into(), &[job, rival]);
        } else if was_ended {
            verdict.fail(at, Rule::LossesAreReported, "run has ended its job, and reported success".into(), &[job]);
        } else if job.plan.order.leads && job.told.is_some() {
            verdict.fail(at, Rule::LossesAreReported, "lead has returned after a loss".into(), &[job]);
        }
    }
    if let Some(thawed) = job.thawed_late.filter(|_| is_run) {
        let steps_after = |at: Micros| job.steps.iter().filter(|step| **step > at.max(thawed)).count();
        let steps = steps_after(thawed);
        let cleans_up = job.told.is_some_and(|told| steps_after(told) > CLEAN_UP_STEPS_MAX);
        if cleans_up || steps as u64 * STEP > bounds.patience {
            let text = format!("a job was thawed after its time, and worked for {}", seconds(steps as u64 * STEP));
            verdict.fail(work.end, Rule::ThawedJobsAreKilled, text, &[job]);
        }
    }
}

/// A fence is above those of all grants that are known to be earlier, and equals no other.
fn fences_rise(name: &str, works: &[Work<'_>], verdict: &mut Verdict) {
    let mut fenced = Vec::new();
    for work in works.iter().filter(|work| work.job.plan.order.fence) {
        let place = work.job.plan.order.names.iter().position(|its| its == name);
        match place.and_then(|place| *work.job.fences.get(place)?) {
            Some(fence) => fenced.push((fence, work)),
            None => verdict.fail(work.begin, Rule::FencesRise, format!("{name} came without a fence"), &[work.job]),
        }
    }
    // The grants so far, by their fences.
    let mut earlier: BTreeMap<u64, &Work<'_>> = BTreeMap::new();
    for (fence, work) in fenced {
        let is_before = |other: &Work<'_>| {
            let take_turns = other.excludes(work) && other.excuse.is_none() && work.excuse.is_none();
            take_turns || work.job.asked.is_some_and(|asked| other.begin < asked)
        };
        if let Some((higher, other)) = earlier.range(fence..).find(|(its, other)| **its == fence || is_before(other)) {
            let text = format!("{name} got the fence {fence} after {higher}");
            verdict.fail(work.begin, Rule::FencesRise, text, &[other.job, work.job]);
        }
        earlier.insert(fence, work);
    }
}
