//! Records what jobs say and what was done to them. It decides nothing.

use std::mem;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::{Context, Result, bail};

use crate::clock::{Micros, now, within};
use crate::combination::Combination;
use crate::faults::Fault;
use crate::order::Plan;

pub(crate) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// What a client has reported in the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Ok,
    /// The daemon has answered that it does not get the lock.
    Refused,
    /// Any other error, or the client was killed.
    Failed,
}

/// A reason for which the daemon has ended a request or a hold, and which the judge looks into.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    Deadlock,
    Replaced,
}

/// Why the promise does not cover a holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Excuse {
    Frozen,
    /// The administrator has named a shorter time than it needs.
    ShortKick,
    /// Its daemon was killed with the keeper, and one of a previous release serves its name.
    KeeperKilled,
    /// The machine did not let it run for longer than its reserve.
    Starved,
}

/// The life of a job.
#[derive(Clone, Debug)]
pub(crate) struct Record {
    pub(crate) id: usize,
    pub(crate) plan: Plan,
    /// Its `run`, or its program.
    pub(crate) pid: Option<u32>,
    pub(crate) asked: Option<Micros>,
    /// The beginning of its work, and the end of each step.
    pub(crate) steps: Vec<Micros>,
    /// One for each name.
    pub(crate) fences: Vec<Option<u64>>,
    pub(crate) slot: Option<u16>,
    pub(crate) told: Option<Micros>,
    /// When its command was about to exit with status 0.
    pub(crate) done: Option<Micros>,
    /// Whether `run` has warned that its success is not recorded.
    pub(crate) is_unrecorded: bool,
    /// Whether `run` has warned that it counts as failed, although its command exited with 0.
    pub(crate) counts_as_failed: bool,
    pub(crate) ended: Option<(Micros, Outcome)>,
    pub(crate) error: String,
    pub(crate) refusal: Option<Refusal>,
    /// The fault for which it was chosen.
    pub(crate) fault: Option<(Micros, Fault)>,
    pub(crate) excuse: Option<(Micros, Excuse)>,
    /// When it was thawed, if its time was over by then.
    pub(crate) thawed_late: Option<Micros>,
    /// When its lock has to be free, whatever it does.
    pub(crate) free_by: Option<Micros>,
}

impl Record {
    pub(crate) fn new(id: usize, plan: Plan) -> Self {
        Self {
            id,
            plan,
            pid: None,
            asked: None,
            steps: Vec::new(),
            fences: Vec::new(),
            slot: None,
            told: None,
            done: None,
            is_unrecorded: false,
            counts_as_failed: false,
            ended: None,
            error: String::new(),
            refusal: None,
            fault: None,
            excuse: None,
            thawed_late: None,
            free_by: None,
        }
    }

    /// When its work began and ended.
    pub(crate) fn work(&self) -> Option<(Micros, Micros)> {
        Some((*self.steps.first()?, *self.steps.last()?))
    }

    pub(crate) fn outcome(&self) -> Option<Outcome> {
        self.ended.map(|(_, outcome)| outcome)
    }

    /// Takes in a line of `work`'s table.
    pub(crate) fn hear(&mut self, line: &str) -> Result<()> {
        let mut words = line.splitn(3, ' ');
        let [word, at, rest] = [(); 3].map(|()| words.next().unwrap_or_default());
        let at = at.parse().with_context(|| format!("a job has said {line:?}"))?;
        let mut end = |outcome| (self.ended, self.error) = (Some((at, outcome)), rest.to_owned());
        match word {
            "ok" => end(Outcome::Ok),
            "refused" => end(Outcome::Refused),
            "failed" => {
                end(Outcome::Failed);
                self.refusal = rest.contains("would wait for itself").then_some(Refusal::Deadlock);
            }
            "got" if self.plan.combination == Combination::Any => self.plan.order.names = vec![rest.to_owned()],
            "got" => {}
            "ask" => self.asked = Some(at),
            "work" => self.steps.push(at),
            "told" => self.told = Some(at),
            "done" => self.done = Some(at),
            "begin" => {
                let (fences, slot) = rest.split_once(' ').unwrap_or_default();
                self.fences = fences.split(',').map(|fence| fence.parse().ok()).collect();
                self.slot = slot.parse().ok();
                self.steps.push(at);
            }
            _ => bail!("a job has said {line:?}"),
        }
        Ok(())
    }
}

/// A job that may be under way.
#[derive(Clone)]
pub(crate) struct Job(Arc<Mutex<Record>>);

impl Job {
    pub(crate) fn record(&self) -> MutexGuard<'_, Record> {
        locked(&self.0)
    }

    pub(crate) fn is_working(&self) -> bool {
        let record = self.record();
        !record.steps.is_empty() && record.told.is_none() && record.ended.is_none()
    }

    /// Waits until a condition is true or the job has ended; returns whether that was in time.
    pub(crate) fn wait(&self, time: Micros, is_true: impl Fn(&Record) -> bool) -> bool {
        within(time, || {
            let record = self.record();
            record.ended.is_some() || is_true(&record)
        })
    }
}

/// A time in which jobs may have to wait although nobody holds their lock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Outage {
    pub(crate) from: Micros,
    pub(crate) until: Micros,
    /// The daemon that did not serve.
    pub(crate) daemon: Option<usize>,
    /// Whether it may keep the jobs of other daemons waiting.
    pub(crate) is_general: bool,
}

/// All that has happened.
#[derive(Clone, Default)]
pub(crate) struct History {
    pub(crate) begun: Micros,
    pub(crate) ended: Micros,
    pub(crate) jobs: Vec<Record>,
    pub(crate) outages: Vec<Outage>,
    /// When a daemon was killed with its keeper beside one of a previous release, and which.
    pub(crate) keepers_killed: Vec<(Micros, usize)>,
    /// From the kill of a daemon and its keeper until its successor serves.
    pub(crate) crashes: Vec<Outage>,
    /// How many threads wanted each CPU, a few times a second.
    pub(crate) loads: Vec<(Micros, u64)>,
    /// What is worth a line in the history's file.
    pub(crate) notes: Vec<(Micros, String)>,
    /// What went wrong apart from the jobs' work, such as a daemon that ended by itself.
    pub(crate) complaints: Vec<(Micros, String)>,
}

pub(crate) struct Witness {
    jobs: Mutex<Vec<Job>>,
    rest: Mutex<History>,
}

impl Witness {
    pub(crate) fn new() -> Self {
        Self { jobs: Mutex::default(), rest: Mutex::new(History { begun: now(), ..History::default() }) }
    }

    pub(crate) fn new_job(&self, plan: Plan) -> Job {
        let mut jobs = locked(&self.jobs);
        let job = Job(Arc::new(Mutex::new(Record::new(jobs.len(), plan))));
        jobs.push(job.clone());
        job
    }

    /// A leader has its lock again. The term that it has lost becomes a job of its own.
    pub(crate) fn next_term(&self, leader: &Job) {
        let mut record = leader.record();
        let next = Record {
            pid: record.pid,
            asked: record.steps.last().copied(),
            // A kill can come before we have heard of this term.
            fault: record.fault.filter(|(_, fault)| fault.signals_the_holder()),
            ..Record::new(record.id, record.plan.clone())
        };
        let lost = mem::replace(&mut *record, next);
        drop(record);
        let error = format!("it leads again as job-{}", lost.id);
        let mut jobs = locked(&self.jobs);
        let lost = Record { id: jobs.len(), pid: None, ended: Some((now(), Outcome::Failed)), error, ..lost };
        jobs.push(Job(Arc::new(Mutex::new(lost))));
    }

    pub(crate) fn outage(&self, outage: Outage) {
        locked(&self.rest).outages.push(outage);
    }

    pub(crate) fn crash(&self, outage: Outage) {
        locked(&self.rest).crashes.push(outage);
    }

    pub(crate) fn keeper_killed(&self, from: Micros, daemon: usize) {
        locked(&self.rest).keepers_killed.push((from, daemon));
    }

    pub(crate) fn load(&self, load: u64) {
        locked(&self.rest).loads.push((now(), load));
    }

    pub(crate) fn note(&self, text: &str) {
        locked(&self.rest).notes.push((now(), text.to_owned()));
    }

    pub(crate) fn complain(&self, text: &str) {
        locked(&self.rest).complaints.push((now(), text.to_owned()));
    }

    pub(crate) fn history(&self) -> History {
        let jobs = locked(&self.jobs).iter().map(|job| job.record().clone()).collect();
        History { jobs, ended: now(), ..locked(&self.rest).clone() }
    }
}
