//! The steps of the op `once` on a name's files. `crate::due` decides; this tells it what the files
//! say, and writes them.
//!
//! A run that counts writes the stamp exactly as earlier releases do, then the key file, then the
//! end file. If only the stamp is written, a calendar run still counts as a run without a key.
//!
//! A run *counts* if it makes later runs for the same period or key needless. It counts from its
//! `begin`, or with `success` or `join` only from an `end` with status 0. A calendar run's stamp is
//! backdated to the start of its period, while the end file has its true start.
//!
//! | step | what it does |
//! |---|---|
//! | `look`, `check` | say whether the run is due, without and with the lock |
//! | `begin`, `end` | record the run in the end file, and in the stamp and the key file if it now counts |
//! | `undo` | takes back a `begin` that has counted, because the work could not be started |

use std::io;
use std::sync::OnceLock;

use super::by_job::job_key;
use super::keys::{KEYS, KeyFile, KeyList, KeylessRun, Latest};
use super::run_end::{ENDS, IfMissing, Report, RunEnd, RunFiles, Runner};
use super::run_end::{keep_latest_shown, keep_report, read_files, update_keys};
use super::stamp::{reserve_stamp, write_stamp_at};
use super::stamp_text::STAMPS;
use crate::daemon::storage::daemon_dir::name_file::{NameFile, NameFileKind};
use crate::daemon::storage::lock_directory::LockDirectory;
use crate::due::calendar::CalendarError;
use crate::due::{CLOCK_SKEW_MS_MAX, OtherRuns, Serves, Stamp, Waiter};
use distrilock_engine::fault::{Cause, Fault, Operation};
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{OnceReply, OnceRequest, OnceStep, SkipWord};
use distrilock_protocol::want::JobKey;

/// How a run ends whose work could not be started (`EX_UNAVAILABLE` in sysexits.h(3head)).
const NOT_STARTED: RunEnd = RunEnd { took_ms: 0, status: 69 };

/// By how much the key file can grow when a run counts: the longest key in JSON, and a new list.
const SUCCESS_BYTES_MAX: usize = 512;

/// A request `once`, and the place for its result.
#[derive(Debug)]
pub(crate) struct OnceCall {
    pub(crate) request: OnceRequest,
    pub(crate) job: JobKey,
    /// Whether the request's lock is the job's only name.
    pub(crate) is_alone: bool,
    serves: Serves,
    /// The thread that makes the file calls sets it.
    pub(crate) result: OnceLock<Result<OnceReply, Fault>>,
}

/// Answers, which touch no file.
impl OnceCall {
    pub(crate) fn new(request: OnceRequest) -> Result<Self, CalendarError> {
        let serves = Serves::of(&request.run)?;
        let mut names = vec![request.lock.clone()];
        // The protocol has checked the names.
        names.extend(request.run.names.iter().filter_map(|name| LockName::parse(name.as_bytes()).ok()));
        let is_alone = names.iter().all(|name| *name == request.lock);
        Ok(Self { job: job_key(&names), is_alone, serves, request, result: OnceLock::new() })
    }

    /// Answers `look` or `check`: whether the run is due, and if not, why. `is_running` says that
    /// the job's latest run still has the lock.
    pub(crate) fn judge(&self, record: &RunFiles, is_running: bool) -> OnceReply {
        let job = record.of_job(self.job, self.is_alone);
        let mut reply = self.reply();
        // The run is served if its key is recorded, or if a run of which only the stamp is known
        // covers its period.
        reply.served = self.has_key(record);
        if !reply.served
            && let Some(keyless) = self.keyless_run(record)
        {
            let stamp = self.as_stamp(record, keyless);
            reply.served = self.serves.is_served_by(stamp);
            if reply.served {
                reply.warning = self.serves.warning(stamp);
            }
        }

        let is_of_other_key = matches!(&self.serves, Serves::Key(key) if record.latest_key() != Some(key.as_str()));
        let mut others = OtherRuns { have_served: reply.served, ..OtherRuns::default() };
        // The latest run is ignored if it was for another key, or if it could not start: it has
        // then left the job to this one, even while it has the lock.
        if !is_of_other_key && record.latest_end() != Some(NOT_STARTED) {
            others.is_running = is_running;
            others.ended = job.ended;
        }
        let joins = self.request.run.join;
        reply.why = match self.request.step {
            OnceStep::Check { .. } if reply.served => Some(SkipWord::Served),
            OnceStep::Look { waited_ms } | OnceStep::Check { waited_ms } => {
                Waiter { joins, waited_ms, saw_no_end: false }.reason_to_skip(others)
            }
            _ => None,
        };
        reply.due = Some(reply.why.is_none());
        reply.message = reply.why.as_ref().map(|why| self.skip_message(why));
        reply.wait_ms = Some(self.serves.wait_ms());
        reply.age_ms = job.age_ms;
        reply.running = others.is_running;
        reply.ended_ms = others.ended.map(|(ended_ms, _)| ended_ms);
        reply.status = others.ended.map(|(_, status)| status);
        reply
    }

    /// Says in words why the run is skipped.
    fn skip_message(&self, why: &SkipWord) -> String {
        match (why, self.serves.key()) {
            (SkipWord::Running, _) => "another run is under way".to_owned(),
            (SkipWord::Ended, _) => "another run has ended while this one waited".to_owned(),
            (_, Some(key)) => format!("the job has run for {key}"),
            (_, None) => "the job has run within its period".to_owned(),
        }
    }

    /// The start with which the run is recorded, on the file system's clock.
    fn began_ms(&self, record: &RunFiles) -> i64 {
        // The time 0 means "no run". A stamp is therefore at least 1, and a start at least 2, which
        // is later than any stamp that was raised to 1.
        let began_ms = record.now_ms.saturating_sub_unsigned(self.request.age_ms).max(2);
        match (&self.serves, record.last_run(self.job)) {
            // A run for another key has been stamped since this one began. A run that is not later
            // than the stamp is not shown, and nobody would hear of its failure. So this one is
            // recorded as beginning just after that stamp.
            (Serves::Key(_), Some(last)) if (began_ms..=record.now_ms).contains(&last.stamp_ms) => last.stamp_ms + 1,
            _ => began_ms,
        }
    }

    /// The part of the reply that is the same for every step.
    fn reply(&self) -> OnceReply {
        let mut reply = OnceReply::default();
        reply.lock = self.request.lock.to_string();
        reply.key = self.serves.key().map(str::to_owned);
        reply
    }

    /// Whether a list is that of this job, with keys of this run's kind.
    fn is_own(&self, list: &KeyList) -> bool {
        self.serves.key().is_some() && list.job == self.job && list.per == self.request.run.per
    }

    /// The job's keys of this run's kind, unless they have been forgotten.
    fn list<'a>(&self, record: &'a RunFiles) -> Option<&'a KeyList> {
        record.keys.lists.iter().find(|list| self.is_own(list) && is_remembered(record, list))
    }

    /// Whether another run has served this run's key.
    fn has_key(&self, record: &RunFiles) -> bool {
        self.list(record).is_some_and(|list| list.keys.iter().any(|key| Some(key.as_str()) == self.serves.key()))
    }

    /// The job's last run that has left no key in [`Self::list`]. If the stamp is still that of the
    /// list, the list remembers that run; otherwise the stamp itself is that run.
    fn keyless_run(&self, record: &RunFiles) -> Option<KeylessRun> {
        let last = record.last_run(self.job)?;
        match self.list(record) {
            Some(list) if list.stamp_ms == last.stamp_ms => list.keyless,
            _ => Some(last),
        }
    }

    /// Converts a run without a key for `crate::due`, with the age that it had when this run began.
    fn as_stamp(&self, record: &RunFiles, run: KeylessRun) -> Stamp {
        let age_ms = record.now_ms.abs_diff(run.stamp_ms).saturating_sub(self.request.age_ms);
        Stamp { age_ms, period_ms: run.period_ms, is_of_calendar: run.is_of_calendar }
    }
}

/// Whether nobody has forgotten the runs of a list's job, or set its stamp back.
fn is_remembered(record: &RunFiles, list: &KeyList) -> bool {
    let last = record.last_run(list.job);
    last.is_some_and(|last| last.stamp_ms.saturating_add_unsigned(CLOCK_SKEW_MS_MAX) >= list.stamp_ms)
}

/// A step that is taken under the name's lock.
pub(crate) struct LockedStep<'a> {
    pub(crate) call: &'a OnceCall,
    pub(crate) lock_dir: &'a LockDirectory,
    pub(crate) runner: Runner<'a>,
    /// Takes the failures that do not keep the step from counting.
    pub(crate) log: &'a dyn Fn(&Fault),
}

/// What a step does to the job's keys.
#[derive(Clone, Copy, Debug)]
enum KeyChange {
    Add,
    Remove,
}

impl LockedStep<'_> {
    /// Carries out the step on the name's files. It may be repeated after a failure.
    pub(crate) fn take(&self) -> Result<OnceReply, Fault> {
        let call = self.call;
        let record = &self.read()?;
        let counts_at_end = call.request.run.success || call.request.run.join;
        let began_ms = call.began_ms(record);
        match call.request.step {
            OnceStep::Look { .. } | OnceStep::Check { .. } => {
                let reply = call.judge(record, false);
                if reply.served {
                    self.tolerate(self.catch_up(record, began_ms));
                }
                return Ok(reply);
            }
            OnceStep::Begin if counts_at_end => {
                // The run has to learn now if its success could not be recorded.
                reserve_stamp(&self.file(&STAMPS)).map_err(self.fault(&STAMPS))?;
                self.write_keys(record, Some(began_ms), None)?;
                self.report(record, began_ms, None, None);
            }
            OnceStep::Begin => self.count(record, began_ms, None)?,
            OnceStep::End { status: 0, took_ms } if counts_at_end => {
                self.count(record, began_ms, Some(RunEnd { took_ms, status: 0 }))?;
            }
            OnceStep::End { status, took_ms } => self.report(record, began_ms, None, Some(RunEnd { took_ms, status })),
            OnceStep::Undo { previous_ms } => {
                // Set the stamp back to the previous run, or to 0 if there was none.
                let stamp_ms = previous_ms.map_or(0, |age_ms| record.now_ms.saturating_sub_unsigned(age_ms).max(0));
                self.write_stamp(stamp_ms)?;
                self.write_keys(record, Some(began_ms), Some((KeyChange::Remove, stamp_ms)))?;
                self.report(record, began_ms, Some(stamp_ms), Some(NOT_STARTED));
            }
        }
        Ok(call.reply())
    }

    /// Reads the name's three files, and the file system's clock.
    fn read(&self) -> Result<RunFiles, Fault> {
        let failed = |kind| move |error: io::Error| self.fault(kind)(Cause::io(Operation::ReadStamp, &error));
        let read = |kind| self.file(kind).read().map(Option::unwrap_or_default).map_err(failed(kind));
        let stamp = read(&STAMPS)?;
        // Without the end file, the stamp counts for every job.
        let end = read(&ENDS).unwrap_or_default();
        let keys =
            read(&KEYS).and_then(|bytes| KeyFile::parse(&bytes).ok_or(Cause::ForeignStamp).map_err(self.fault(&KEYS)));
        let keys = self.unless_stamp_suffices(keys)?;
        let now_ms = self.lock_dir.time_ms().map_err(failed(&STAMPS))?;
        Ok(read_files(now_ms, &stamp, &end, keys))
    }

    /// Records this run as one that counts, in all three files. `end` is how it ended, if it has.
    fn count(&self, record: &RunFiles, mut began_ms: i64, end: Option<RunEnd>) -> Result<(), Fault> {
        let call = self.call;
        let mut stamp_ms = began_ms.saturating_sub_unsigned(call.serves.backdating_ms()).max(1);
        if let Serves::Calendar(_) = call.serves
            && let Some(last) = record.last_run(call.job)
            && (stamp_ms..=record.now_ms).contains(&last.stamp_ms)
        {
            // A host in a time zone further east has already stamped a later period. Keep its
            // stamp, or earlier releases would run that period again.
            stamp_ms = last.stamp_ms;
            began_ms = began_ms.max(stamp_ms + 1);
        }
        self.write_stamp(stamp_ms)?;
        let keys = self.write_keys(record, Some(began_ms), Some((KeyChange::Add, stamp_ms)));
        // Even if the key is not recorded, the end file has to say whose stamp that is.
        self.report(record, began_ms, Some(stamp_ms), end);
        keys
    }

    /// Moves the stamp on to the start of this host's period, if a host in a time zone further east
    /// has served that period. An earlier release would have run the job here, and hosts in this
    /// zone that have such a release rely on that stamp.
    fn catch_up(&self, record: &RunFiles, began_ms: i64) -> Result<(), Fault> {
        let call = self.call;
        let (Serves::Calendar(_), Some(last)) = (&call.serves, record.last_run(call.job)) else { return Ok(()) };
        let stamp_ms = began_ms.saturating_sub_unsigned(call.serves.backdating_ms());
        if stamp_ms < last.stamp_ms.saturating_add_unsigned(CLOCK_SKEW_MS_MAX) {
            return Ok(());
        }
        self.write_stamp(stamp_ms)?;
        self.write_keys(record, None, Some((KeyChange::Add, stamp_ms)))?;
        keep_latest_shown(self.lock_dir, &call.request.lock, record, call.job, stamp_ms).map_err(self.fault(&ENDS))
    }

    fn write_stamp(&self, stamp_ms: i64) -> Result<(), Fault> {
        let OnceCall { request, job, serves, .. } = self.call;
        write_stamp_at(self.lock_dir, &request.lock, stamp_ms, serves.period_ms(), Some(*job))
            .map_err(self.fault(&STAMPS))
    }

    /// Writes the key file. With `began_ms`, this run becomes the latest one. A `change` comes with
    /// the time that was just stamped.
    fn write_keys(
        &self,
        record: &RunFiles,
        began_ms: Option<i64>,
        change: Option<(KeyChange, i64)>,
    ) -> Result<(), Fault> {
        let call = self.call;
        let run = &call.request.run;
        let mut file = record.keys.clone();
        file.lists.retain(|list| is_remembered(record, list));
        if let Some(began_ms) = began_ms {
            let key = call.serves.key().map(str::to_owned);
            file.latest = Latest { began_ms, key, late_after_ms: run.late_after_ms, never_late: run.never_late };
        }
        if let (Some((change, stamp_ms)), Some(key)) = (change, call.serves.key()) {
            let mut keys = call.list(record).map(|list| list.keys.clone()).unwrap_or_default();
            keys.retain(|served| served != key);
            if let KeyChange::Add = change {
                keys.push(key.to_owned());
            }
            let period_ms = call.serves.period_ms();
            file.lists.retain(|list| !call.is_own(list));
            file.lists.push(KeyList {
                job: call.job,
                per: run.per,
                stamp_ms,
                period_ms,
                keys,
                keyless: call.keyless_run(record),
            });
        }
        // Create no key file for a job that has nothing to put into it.
        let has_news = call.serves.key().is_some() || run.late_after_ms.is_some() || run.never_late;
        if !has_news && record.keys == KeyFile::default() {
            return Ok(());
        }
        // A run that does not count yet has to learn now if there is no room for its success.
        let spare_bytes = if change.is_none() { SUCCESS_BYTES_MAX } else { 0 };
        let written = update_keys(self.lock_dir, &call.request.lock, IfMissing::Create, file, spare_bytes);
        self.unless_stamp_suffices(written.map_err(self.fault(&KEYS)))
    }

    /// Writes the end file, which only people and waiting runs read.
    fn report(&self, record: &RunFiles, began_ms: i64, stamp_ms: Option<i64>, end: Option<RunEnd>) {
        let OnceCall { request, job, serves, .. } = self.call;
        let report =
            Report { job: *job, began_ms, period_ms: serves.period_ms(), stamp_ms, end, now_ms: record.now_ms };
        self.tolerate(keep_report(self.lock_dir, &request.lock, &report, self.runner).map_err(self.fault(&ENDS)));
    }

    /// Passes on a failure of the key file only to a run with the user's key. Any other run can do
    /// with the stamp, as it does at an earlier release.
    fn unless_stamp_suffices<T: Default>(&self, result: Result<T, Fault>) -> Result<T, Fault> {
        match result {
            Err(fault) if !matches!(self.call.serves, Serves::Key(_)) => {
                (self.log)(&fault);
                Ok(T::default())
            }
            result => result,
        }
    }

    /// Logs a failure, and lets the step go on.
    fn tolerate(&self, result: Result<(), Fault>) {
        if let Err(fault) = result {
            (self.log)(&fault);
        }
    }

    fn file(&self, kind: &'static NameFileKind) -> NameFile<'_> {
        NameFile::of(self.lock_dir, kind, &self.call.request.lock)
    }

    /// Adds a file's path to the cause of a failure, for `map_err`.
    fn fault(&self, kind: &'static NameFileKind) -> impl Fn(Cause) -> Fault {
        move |cause| Fault { cause, path: self.file(kind).path().to_string_lossy().into() }
    }
}
