//! What a campaign prints, and the file with its history.

use std::collections::BTreeMap;
use std::{env, fs};

use anyhow::Result;
use clap::ValueEnum;

use crate::clock::{Micros, SECOND, seconds};
use crate::daemon::DOES_NOT_START;
use crate::faults;
use crate::judge::Verdict;
use crate::lab::{DAEMONS, Lab};
use crate::lanes::TOO_SLOW;
use crate::options::word;
use crate::order::{Client, Route};
use crate::witness::{Excuse, History, Outcome, Record};

/// The file has all failures.
const FAILURES_SHOWN: usize = 10;

pub(crate) fn opening(lab: &Lab) {
    let options = &lab.options;
    println!("campaign: seed {}, {} s, --dead-after {}", options.seed, options.duration / SECOND, options.dead_after);
    let missing = Client::value_variants().iter().filter(|client| !lab.kinds.contains(client)).map(word);
    let faults = faults::chosen(lab).filter_map(|fault| Some(format!("{} ({})", word(&fault), fault.why_not(lab)?)));
    let previous = options.previous.is_none().then(|| "a previous release (--previous)".to_owned());
    line("left out", missing.chain(faults).chain(previous));
}

pub(crate) fn closing(lab: &Lab, history: &History, verdict: &Verdict) -> Result<()> {
    coverage(lab, history);
    excuses(history, verdict);
    let starts = history.notes.iter().filter(|(_, note)| note.contains(DOES_NOT_START)).count();
    line("starts of a daemon that failed", (starts > 0).then(|| starts.to_string()));
    let slow = history.notes.iter().filter(|(_, note)| note == TOO_SLOW).count();
    line(TOO_SLOW, (slow > 0).then(|| format!("{slow} times")));
    let load = history.loads.iter().map(|(_, load)| *load).max().unwrap_or(0);
    println!("longest wait that no holder or fault explains: {}; load up to {load}", seconds(verdict.idle_max));
    for failure in verdict.failures.iter().take(FAILURES_SHOWN) {
        println!("FAILED at {} ({:?}): {}", since(history, failure.at), failure.rule, failure.text);
        failure.jobs.iter().for_each(|job| println!("    {}", describe(history, &history.jobs[*job])));
    }
    fs::write(lab.scratch.path("history"), file(history, verdict))?;
    if lab.options.keep || !verdict.failures.is_empty() {
        println!("the history and the logs are in {}", lab.scratch.folder().display());
    }
    let seed = lab.options.seed;
    if verdict.failures.is_empty() {
        println!("campaign: seed {seed} kept the promise for {}", since(history, history.ended));
        return Ok(());
    }
    let mut rules = BTreeMap::new();
    verdict.failures.iter().for_each(|failure| *rules.entry(failure.rule).or_insert(0) += 1);
    line(&format!("campaign: seed {seed} FAILED"), rules.iter().map(|(rule, count)| format!("{rule:?} {count}")));
    if lab.is_local() {
        let words: Vec<String> = env::args().skip(1).collect();
        let has_seed = words.iter().any(|word| word.starts_with("--seed"));
        let seed = if has_seed { String::new() } else { format!(" --seed {seed}") };
        let before = env::var("DISTRILOCK_CAMPAIGN_SETTINGS").unwrap_or_default();
        println!("repeat it with: {before}tests/campaign/run{seed} {}", words.join(" "));
    }
    Ok(())
}

fn line(title: &str, items: impl IntoIterator<Item = String>) {
    let items: Vec<String> = items.into_iter().collect();
    if !items.is_empty() {
        println!("{title}: {}", items.join(", "));
    }
}

/// What has occurred, so that a campaign that did nothing does not pass for one that found nothing.
fn coverage(lab: &Lab, history: &History) {
    let worked: Vec<&Record> = history.jobs.iter().filter(|job| !job.steps.is_empty()).collect();
    let count = |is_one: &dyn Fn(&Record) -> bool| worked.iter().filter(|job| is_one(job)).count();
    let (succeeded, told) = (count(&|job| job.outcome() == Some(Outcome::Ok)), count(&|job| job.told.is_some()));
    println!(
        "jobs: {} asked, {} worked, {succeeded} succeeded, {told} were told to stop",
        history.jobs.len(),
        worked.len()
    );
    let mut missing = Vec::new();
    let mut show = |title: &str, counts: Vec<(String, usize)>| {
        missing.extend(counts.iter().filter(|(_, count)| *count == 0).map(|(name, _)| name.clone()));
        line(title, counts.iter().filter(|(_, count)| *count > 0).map(|(name, count)| format!("{name} {count}")));
    };
    show("clients", lab.kinds.iter().map(|client| (word(client), count(&|job| job.plan.client == *client))).collect());
    let routes = Route::value_variants().iter().filter(|route| lab.is_local() || **route != Route::Tcp);
    let routes = routes.map(|route| (word(route), count(&|job| job.plan.route == *route)));
    let previous = lab.options.previous.iter().map(|_| count(&|job| job.plan.daemon == DAEMONS));
    show("routes", routes.chain(previous.map(|count| ("to the previous release".into(), count))).collect());
    let modes = history.jobs.first().into_iter().flat_map(|job| job.plan.modes()).enumerate();
    show("modes", modes.map(|(n, (mode, _))| (mode.into(), count(&|job| job.plan.modes()[n].1))).collect());
    let possible = faults::chosen(lab).filter(|fault| fault.why_not(lab).is_none());
    show("faults", possible.map(|one| (word(&one), count(&|job| job.fault.is_some_and(|its| its.1 == one)))).collect());
    line("did not occur", missing);
}

fn excuses(history: &History, verdict: &Verdict) {
    let mut counts: BTreeMap<Excuse, (usize, usize)> = BTreeMap::new();
    for excused in &verdict.excused {
        let (all, overlapped) = counts.entry(excused.excuse).or_default();
        (*all, *overlapped) = (*all + 1, *overlapped + usize::from(excused.has_overlapped));
    }
    let text = |excuse| match excuse {
        Excuse::Frozen => "frozen",
        Excuse::ShortKick => "kicked with no time to stop",
        Excuse::KeeperKilled => "daemon and keeper killed beside a previous release",
        Excuse::Starved => "starved by the machine",
    };
    let counted = |(excuse, (all, overlapped))| format!("{} {all} ({overlapped} overlapped)", text(excuse));
    line("outside the promise", counts.into_iter().map(counted));
    // No fault has asked for these.
    for excused in verdict.excused.iter().filter(|one| one.excuse == Excuse::Starved && one.has_overlapped) {
        println!("    starved: {}", describe(history, &history.jobs[excused.job]));
    }
}

fn since(history: &History, at: Micros) -> String {
    seconds(at.saturating_sub(history.begun))
}

fn describe(history: &History, job: &Record) -> String {
    let (plan, at) = (&job.plan, |at| since(history, at));
    let modes: Vec<&str> = plan.modes().into_iter().filter(|(_, has)| *has).map(|(mode, _)| mode).collect();
    let (client, route, names) = (word(&plan.client), word(&plan.route), plan.order.names.join(","));
    let parts = [
        Some(format!("job-{}: {client}, {route} to daemon {}, {names} ({})", job.id, plan.daemon, modes.join(", "))),
        job.asked.map(|asked| format!("asked {}", at(asked))),
        job.work().map(|(begin, end)| format!("worked {} to {}", at(begin), at(end))),
        job.fault.map(|(when, fault)| format!("{} {}", word(&fault), at(when))),
        job.told.map(|told| format!("told {}", at(told))),
        job.ended.map(|(when, outcome)| format!("{outcome:?} {} {}", at(when), job.error)),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join("; ")
}

fn file(history: &History, verdict: &Verdict) -> String {
    let jobs = history.jobs.iter().map(|job| (job.asked.unwrap_or(history.ended), describe(history, job)));
    let faults = history.jobs.iter().filter_map(|job| {
        job.fault.map(|(at, fault)| (at, format!("FAULT {}: job-{}, daemon {}", word(&fault), job.id, job.plan.daemon)))
    });
    let failures = verdict.failures.iter().map(|one| (one.at, format!("FAILED: {}: jobs {:?}", one.text, one.jobs)));
    let mut lines: Vec<_> = jobs.chain(faults).chain(failures).chain(history.notes.iter().cloned()).collect();
    lines.sort();
    lines.into_iter().map(|(at, text)| format!("{:>9}  {text}\n", since(history, at))).collect()
}
