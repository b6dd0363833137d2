//! Every wait needs an explanation: a holder, a lock delay within its bound, or an outage.

use std::collections::BTreeMap;

use super::{Bounds, Rule, Verdict};
use crate::clock::{Micros, SECOND, seconds};
use crate::faults::Fault;
use crate::order::Route;
use crate::witness::{History, Outage, Outcome, Record, Refusal};

/// A time in which a job may have to wait, and for whom.
#[derive(Clone, Copy)]
struct Busy<'a> {
    from: Micros,
    until: Micros,
    job: Option<&'a Record>,
}

pub(super) fn check(history: &History, bounds: Bounds, verdict: &mut Verdict) {
    let mut outages = history.outages.clone();
    outages.sort_by_key(|outage| outage.from);
    let mut groups: BTreeMap<&str, Vec<Busy<'_>>> = BTreeMap::new();
    for job in &history.jobs {
        groups.entry(job.plan.group()).or_default().extend(
            busy(job, history.ended, &outages, bounds)
                .into_iter()
                .chain(deadlock(job))
                .chain(withheld(job, history, bounds)),
        );
    }
    for waiter in &history.jobs {
        let Some(asked) = waiter.asked else { continue };
        let served = waiter.steps.first().copied().or(waiter.ended.map(|(at, _)| at)).unwrap_or(history.ended);
        let its = outages.iter().filter(|outage| outage.is_general || outage.daemon == Some(waiter.plan.daemon));
        let its = its.map(|outage| Busy { from: outage.from, until: outage.until, job: None });
        let all = groups[waiter.plan.group()].iter().copied().chain(its);
        let mut during: Vec<Busy<'_>> = all.filter(|busy| busy.from < served && busy.until > asked).collect();
        during.sort_by_key(|busy| busy.from);
        let mut last = Busy { from: asked, until: asked, job: None };
        for next in during.into_iter().chain([Busy { from: served, until: served, job: None }]) {
            let idle = next.from.saturating_sub(last.until);
            verdict.idle_max = verdict.idle_max.max(idle);
            if idle > bounds.patience && idle > bounds.patience * slowness(history, last.until, next.from) {
                fail(waiter, &last, idle, verdict);
            }
            if next.until > last.until {
                last = next;
            }
        }
    }
}

/// Up to this many threads for each CPU, the usual timeout is enough. With 17, Node.js was
/// seen to take 4 seconds for a program's first lock.
const LOAD_USUAL: u64 = 5;

/// By how much the machine's load at that time stretches the timeout.
fn slowness(history: &History, from: Micros, until: Micros) -> u64 {
    let during = history.loads.iter().filter(|(at, _)| (from..until).contains(at));
    let (sum, count) = during.fold((0, 0), |(sum, count), (_, load)| (sum + load, count + 1));
    sum.div_ceil(LOAD_USUAL * count.max(1)).max(1)
}

fn fail(waiter: &Record, last: &Busy<'_>, idle: Micros, verdict: &mut Verdict) {
    let (name, time) = (waiter.plan.order.names.join(","), seconds(idle));
    let (rule, text) = match last.job.filter(|job| job.outcome() != Some(Outcome::Ok)) {
        Some(_) => (Rule::DelaysEnd, format!("{name} stayed closed for {time} past its bound")),
        None => (Rule::FreeLocksAreGranted, format!("a job waited for {name} for {time} although nobody had it")),
    };
    verdict.fail(last.until + idle, rule, text, &last.job.into_iter().chain([waiter]).collect::<Vec<_>>());
}

/// How long daemons may take to find a deadlock between their jobs.
const DEADLOCK_TIME_MAX: Micros = 15 * SECOND;

/// The time before a job was told of a deadlock, in which nobody in the cycle could get on.
fn deadlock(job: &Record) -> Option<Busy<'_>> {
    let (until, _) = job.ended.filter(|_| job.refusal == Some(Refusal::Deadlock))?;
    Some(Busy { from: until.saturating_sub(DEADLOCK_TIME_MAX), until, job: None })
}

/// For how long after its release a daemon may still list a name as in use.
const LISTED_MAX: Micros = 3 * SECOND;

/// The delays of a name that a job had just used when its daemon was killed with the keeper. The
/// successor finds the death, if no peer has.
fn withheld<'a>(job: &'a Record, history: &'a History, bounds: Bounds) -> impl Iterator<Item = Busy<'a>> {
    // A job that was skipped has held its name without a step.
    let granted = job.steps.first().copied().or(job.asked).unwrap_or(history.ended);
    let listed = granted..job.ended.map_or(history.ended, |(at, _)| at) + LISTED_MAX;
    let its = history
        .crashes
        .iter()
        .filter(move |crash| crash.daemon == Some(job.plan.daemon) && listed.contains(&crash.from));
    its.map(move |crash| Busy { from: crash.from, until: crash.until + bounds.delay, job: Some(job) })
}

/// When a job's lock may be held or closed because of it.
fn busy<'a>(job: &'a Record, end: Micros, outages: &[Outage], bounds: Bounds) -> Option<Busy<'a>> {
    let (ended, outcome) = job.ended.unwrap_or((end, Outcome::Failed));
    // A script ends before its release, and a joiner's status does not depend on its release. So
    // their success does not rule out a lock delay.
    let outcome = if job.plan.combination.is_form() { Outcome::Failed } else { outcome };
    // One that has failed before its work may have been granted the lock without hearing of it.
    let from = job.steps.first().copied().or((outcome == Outcome::Failed).then_some(ended))?;
    // A leader does not say when it pauses, or when it loses a grant before its work has begun.
    let from = job.asked.filter(|_| job.plan.order.leads).unwrap_or(from);
    if outcome == Outcome::Ok {
        return Some(Busy { from, until: ended, job: Some(job) });
    }
    // On TCP, a process that dies with unread bytes resets its connection, which proves nothing.
    let is_known_dead = job.plan.route == Route::Unix && job.fault.is_some_and(|(_, fault)| fault == Fault::KillHolder);
    let mut until = job.free_by.unwrap_or(if is_known_dead { ended } else { ended + bounds.delay });
    // A daemon that was away, or its keeper, counts from when it could last have heard the holder.
    for outage in outages.iter().filter(|outage| outage.daemon == Some(job.plan.daemon)) {
        if outage.from <= until + bounds.patience && outage.until >= job.asked.unwrap_or(from) {
            until = until.max(outage.until + bounds.delay);
        }
    }
    Some(Busy { from, until, job: Some(job) })
}
