//! The end file of a name: on which host its latest run was, how long it took, and its exit status.
//! A run that is to be shown reports when it begins and again when it ends, so a run that was cut
//! off is known too. The file also says when each job last ran (`by_job`). Without the file, the
//! stamp counts for every job.
//!
//! The file is `.distrilock/ends/NAME.end`, and the name's lock protects it like the stamp
//! (`name_file`). It is separate because earlier releases accept only the stamp text that they
//! know. It has the time at which the run began, and describes the stamp's run only if the stamp
//! has the same time. If an older release has stamped the name since, the file is about an earlier
//! run and is not shown.
//!
//! The file describes the *latest* run, which may have failed. The stamp has the *last run that
//! counts*, which decides whether the job is due.
//!
//! | type | what it is |
//! |---|---|
//! | [`Written`] | the file's JSON |
//! | [`RunFiles`], [`JobRun`] | a name's three files as they were read, and what they say of one job |
//! | [`KnownRun`], [`LatestRun`] | what is shown of a name's runs |
//! | [`Run`], [`Report`] | what a holder reports: by the op `stamp` ([`keep_end`]), or by the op `once` ([`keep_report`]) |

use std::collections::BTreeMap;
use std::io;

use serde::{Deserialize, Serialize};

use super::by_job::ByJob;
use super::keys::{KEYS, KeyFile, KeylessRun};
use super::stamp_text::{self, STAMPS};
use crate::daemon::storage::daemon_dir;
use crate::daemon::storage::daemon_dir::framed_text::{json_of, json_text};
use crate::daemon::storage::daemon_dir::name_file::{NameFile, NameFileKind};
use crate::daemon::storage::daemon_dir::retention::Relevance;
use crate::daemon::storage::lock_directory::LockDirectory;
use crate::due::FOREVER_MS;
use distrilock_engine::fault::{Cause, Fault, Operation};
use distrilock_engine::time::{Millis, UnixTime};
use distrilock_engine::{Run, RunState, SessionId};
use distrilock_protocol::limits::HELLO_HOST_BYTES_MAX;
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{JobSchedule, OnceRun};
use distrilock_protocol::want::{JobKey, may_have_begun};

/// How every such file begins. A version follows.
const MAGIC: &str = "distrilock end ";

/// What this version begins with.
const HEAD: &str = "distrilock end 1 ";

/// Where the end files are, and when they expire.
pub(crate) const ENDS: NameFileKind = NameFileKind {
    folder: daemon_dir::ENDS,
    suffix: ".end",
    // Earlier releases take a longer file for somebody else's.
    bytes_max: 512,
    relevance: |bytes| match content(bytes) {
        Content::Nothing => Relevance::Nothing,
        // Earlier releases do not record the periods of the other jobs, which may be longer.
        Content::Run(run) if run.jobs.are_several() => {
            Relevance::OpenEnded { began: UnixTime(run.began_ms.unsigned_abs()), period: Millis(run.kept_ms()) }
        }
        Content::Run(run) => stamp_text::relevance_of_run(run.began_ms, run.kept_ms()),
        Content::Foreign => Relevance::Unknown,
    },
};

/// The files of a name's runs. The stamp is deleted last, because it is a valid record by itself.
pub(crate) const RUN: [&NameFileKind; 3] = [&ENDS, &KEYS, &STAMPS];

/// What is in a file.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Content {
    /// Nothing that this version can read: it was not written completely, or by a later version.
    Nothing,
    Run(Written),
    /// Somebody else's text.
    Foreign,
}

/// The content of an end file, in JSON. Other releases read it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Written {
    /// When the run began, on the file system's clock. It is 0 if the run was forgotten.
    began_ms: i64,
    #[serde(default)]
    period_ms: u64,
    /// Whether the run counts as the name's last run, and the stamp has the same time. It is false
    /// for a calendar run, whose stamp is backdated.
    counts: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    host: Option<String>,
    #[serde(flatten, default, skip_serializing_if = "Option::is_none")]
    end: Option<RunEnd>,
    /// When it ended, on the same clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    ended_ms: Option<i64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    job: Option<JobKey>,
    /// The run's session and process id. Together with the host, they tell it from other holders.
    /// Releases up to 0.4 drop them when the run ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    by: Option<(SessionId, Option<u32>)>,
    #[serde(default, skip_serializing_if = "ByJob::is_empty")]
    jobs: ByJob,
    /// The longest period of the runs before this one, if that is longer than its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    longest_ms: Option<u64>,
    /// How much earlier than `began_ms` the run really began (see [`keep_latest_shown`]).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    earlier_ms: Option<u64>,
}

/// The holder that reports a run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Runner<'a> {
    /// The session.
    pub session: SessionId,
    /// The host that its `hello` has named.
    pub host: Option<&'a str>,
    /// The process id that its `hello` has named.
    pub pid: Option<u32>,
}

/// The files of a name as they were read, for questions about one job.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RunFiles {
    /// When they were read, on the file system's clock.
    pub(super) now_ms: i64,
    /// The time in the stamp, on the same clock. It is 0 if there is none.
    stamp_ms: i64,
    /// The period in the stamp.
    period_ms: u64,
    /// The content of the end file.
    latest: Written,
    /// The content of the key file. A reading of many names leaves out its lists.
    pub(super) keys: KeyFile,
}

/// What the files of a name say of one job.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct JobRun<'a> {
    /// How long ago its last run that counts began, in milliseconds.
    pub age_ms: Option<u64>,
    /// How long ago its latest run ended, and with which status.
    pub ended: Option<(u64, u8)>,
    /// Its latest run, and how long ago it began.
    latest: Option<(&'a Written, u64)>,
}

impl RunFiles {
    /// Returns what the files say about one job. `alone` says that this is the job's only name.
    #[must_use]
    pub(crate) fn of_job(&self, job: JobKey, alone: bool) -> JobRun<'_> {
        let run = &self.latest;
        let age_ms = run.jobs.began_ms(self.stamp_ms, job).map(|began_ms| self.age_ms(began_ms));
        let is_remembered = run.began_ms > 0;
        let is_of_other_job = run.job.is_some_and(|key| key != job);
        if !is_remembered || is_of_other_job {
            return JobRun { age_ms, ended: None, latest: None };
        }
        // An end under any one of its names is reported as the job's end. So a job with several
        // names accepts only an end that carries its key: any other may be another job's.
        let accepts_end = alone || run.job.is_some();
        let ended = match run.end {
            Some(end) if accepts_end => {
                let ended_ms = run.ended_ms.unwrap_or(run.began_ms.saturating_add_unsigned(end.took_ms));
                Some((self.age_ms(ended_ms), end.status))
            }
            _ => None,
        };
        JobRun { age_ms, ended, latest: Some((run, self.age_ms(run.began_ms))) }
    }

    /// Returns the same files as they are this many milliseconds after their reading.
    pub(crate) fn aged_by(&self, more_ms: u64) -> Self {
        Self { now_ms: self.now_ms.saturating_add_unsigned(more_ms), ..self.clone() }
    }

    /// Returns what the stamp says of a job's last run that counts.
    pub(super) fn last_run(&self, job: JobKey) -> Option<KeylessRun> {
        let stamp_ms = self.latest.jobs.began_ms(self.stamp_ms, job)?;
        if stamp_ms != self.stamp_ms {
            // Another job has written its own period since.
            return Some(KeylessRun { stamp_ms, period_ms: 0, is_of_calendar: false });
        }
        // A calendar run backdates its stamp. It can be recognized because the end file has its
        // true start, which is later than the stamp but within its period. Since the two times
        // differ, `counts` is false for it.
        let run = &self.latest;
        let is_in_period = run.began_ms > stamp_ms && run.began_ms.abs_diff(stamp_ms) < self.period_ms;
        let is_of_calendar = !run.counts && run.job == Some(job) && is_in_period;
        Some(KeylessRun { stamp_ms, period_ms: self.period_ms, is_of_calendar })
    }

    /// Returns how the latest run under the name has ended.
    pub(super) fn latest_end(&self) -> Option<RunEnd> {
        self.latest.end
    }

    /// Returns the key of the latest run under the name, unless that had none.
    pub(super) fn latest_key(&self) -> Option<&str> {
        let said = &self.keys.latest;
        let is_same_run = self.has_latest() && said.began_ms == self.latest.true_began_ms();
        // Anyone who can write the file may have put anything into it.
        said.key.as_deref().filter(|key| is_same_run && OnceRun::is_key(key))
    }

    /// Returns whether the end file has a run, and the stamp no later one.
    fn has_latest(&self) -> bool {
        let run = &self.latest;
        // A run that counts has written the stamp itself. Any other must be later than the stamp.
        let is_latest = if run.counts { run.began_ms == self.stamp_ms } else { run.began_ms > self.stamp_ms };
        is_latest && run.began_ms > 0
    }

    /// Returns what the name's job has said of itself, if anything.
    fn schedule(&self) -> Option<JobSchedule> {
        let said = &self.keys.latest;
        let period_ms = if self.has_latest() { self.latest.period_ms } else { self.period_ms };
        let mut schedule = JobSchedule::default();
        schedule.key = self.latest_key().map(str::to_owned);
        schedule.late_after_ms = said.late_after_ms;
        schedule.never_late = said.late_after_ms.is_none() && (said.never_late || period_ms >= FOREVER_MS);
        if schedule == JobSchedule::default() { None } else { Some(schedule) }
    }

    /// Returns the distance between a time on the file system's clock and the reading of the files.
    fn age_ms(&self, time_ms: i64) -> u64 {
        self.now_ms.abs_diff(time_ms)
    }
}

impl JobRun<'_> {
    /// Returns whether `holder`, which has held the lock for `held_ms`, is the job's latest run. A
    /// hold outlasts the run's recorded end if the command has left processes in the background.
    #[must_use]
    pub(crate) fn is_run_by(&self, holder: Runner<'_>, held_ms: u64) -> bool {
        /// Holds and runs are timed by different clocks.
        const CLOCK_ERROR_MS: u64 = 1000;
        let Some((run, age_ms)) = self.latest else {
            return false;
        };
        if run.host.as_deref() != holder.host {
            return false;
        }
        let is_running = run.end.is_none();
        let Some((session, pid)) = run.by else {
            // Older daemons record only the host, so the age of the hold has to rule out a run that
            // was cut off long ago.
            return is_running && may_have_begun(held_ms, age_ms);
        };
        let is_same_holder = session == holder.session && pid == holder.pid;
        let has_ended_during_hold = match self.ended {
            Some((ended_ago_ms, _status)) => ended_ago_ms <= held_ms.saturating_add(CLOCK_ERROR_MS),
            None => false,
        };
        is_same_holder && (is_running || has_ended_during_hold)
    }
}

/// How a run ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RunEnd {
    /// How long it took, in milliseconds.
    pub took_ms: u64,
    /// Its exit status, as a shell has it.
    pub status: u8,
}

/// What is known of the runs under a name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct KnownRun {
    /// The last run that counts: how long ago it began, and the intended time between runs, both in
    /// milliseconds. The latter is 0 if none was given.
    pub last: Option<(u64, u64)>,
    /// The latest run, whether it counts or not, if it has reported its state.
    pub latest: Option<LatestRun>,
    /// The key of the latest run, and when its job is late.
    pub schedule: Option<JobSchedule>,
    /// The content of the files from which these were derived.
    pub files: RunFiles,
}

impl KnownRun {
    /// Takes in the bytes of the name's stamp, read at `now_ms` on the file system's clock.
    fn add_stamp(&mut self, bytes: &[u8], now_ms: i64) {
        let stamp_text::Content::Run { began_ms, period_ms } = stamp_text::content(bytes) else {
            return;
        };
        // A forgotten run has the time 0.
        if began_ms > 0 {
            self.last = Some((now_ms.abs_diff(began_ms), period_ms));
            self.files.now_ms = now_ms;
            self.files.stamp_ms = began_ms;
            self.files.period_ms = period_ms;
        }
    }

    /// Takes in the bytes of the name's end file. Call it after [`Self::add_stamp`]: the file's run
    /// is shown only if the stamp does not record a later one.
    fn add_end(&mut self, bytes: &[u8], now_ms: i64) {
        let Content::Run(run) = content(bytes) else {
            return;
        };
        self.files.now_ms = now_ms;
        self.files.latest = run;
        if self.files.has_latest() {
            self.latest = Some(self.files.latest.clone().shown(now_ms));
        }
    }

    /// Returns whether either file records a run that can be shown.
    fn has_run(&self) -> bool {
        self.last.is_some() || self.latest.is_some()
    }

    /// Returns whether the runs are those of a scheduled job, which states a time between runs.
    /// Other programs may record runs too, without one.
    #[must_use]
    pub(crate) fn is_of_job(&self) -> bool {
        let last_has_period = self.last.is_some_and(|(_age_ms, period_ms)| period_ms > 0);
        let latest_has_period = self.latest.as_ref().is_some_and(|latest| latest.period_ms > 0);
        last_has_period || latest_has_period
    }
}

/// How the latest run goes or went.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LatestRun {
    /// How long ago it began, in milliseconds.
    pub age_ms: u64,
    /// The intended time between runs, in milliseconds. It is 0 if none was given.
    pub period_ms: u64,
    /// The host that it was on.
    pub host: Option<String>,
    /// How it ended, if that is known.
    pub end: Option<RunEnd>,
}

/// Classifies the bytes of an end file. It tells a torn file or one of another version, which may
/// be overwritten, from somebody else's text, which must be left alone.
fn content(bytes: &[u8]) -> Content {
    if bytes.len() > ENDS.bytes_max {
        return Content::Foreign;
    }
    if let Some(written) = json_of(HEAD, bytes) {
        return Content::Run(written);
    }
    let has_magic = bytes.starts_with(MAGIC.as_bytes());
    let is_cut_in_magic = MAGIC.as_bytes().starts_with(bytes);
    // Blocks that were allocated to a file and never written read as zeros.
    let is_blank = bytes.iter().all(|byte| *byte == 0);
    if has_magic || is_cut_in_magic || is_blank { Content::Nothing } else { Content::Foreign }
}

impl Written {
    /// Returns the longest period for which a job of this name may need the record.
    fn kept_ms(&self) -> u64 {
        self.period_ms.max(self.longest_ms.unwrap_or(0))
    }

    /// When the run really began, even if [`keep_latest_shown`] has moved `began_ms`.
    fn true_began_ms(&self) -> i64 {
        self.began_ms.saturating_sub_unsigned(self.earlier_ms.unwrap_or(0))
    }

    /// If this report is the end of the unfinished run `begun`, returns that run with the end
    /// added. The recorded beginning is kept because it is more exact than the one in this report:
    /// the daemon may have hung meanwhile.
    fn as_end_of(&self, begun: &Self) -> Option<Self> {
        let reports_only_an_end = !self.counts && self.end.is_some();
        let is_unfinished = begun.end.is_none() && begun.began_ms > 0;
        if !reports_only_an_end || !is_unfinished {
            return None;
        }
        Some(Self { end: self.end, ended_ms: self.ended_ms, by: self.by, ..begun.clone() })
    }

    /// Converts the run for display. Anyone who can write the file may have put anything into it,
    /// so a host name that no `hello` could have carried is left out.
    fn shown(self, now_ms: i64) -> LatestRun {
        let is_valid_host = |host: &String| host.len() <= HELLO_HOST_BYTES_MAX && !host.chars().any(char::is_control);
        LatestRun {
            age_ms: now_ms.abs_diff(self.true_began_ms()),
            period_ms: self.period_ms,
            host: self.host.filter(is_valid_host),
            end: self.end,
        }
    }
}

/// Records in a name's end file what a run has reported: its state, and which job it belongs to. If
/// the report asks the name to forget its runs, the end file and the key file are cleared. The
/// caller holds the name's lock, and has already written the stamp.
///
/// # Errors
/// If the file cannot be written. The stamp stays in force.
pub(crate) fn keep_end(lock_dir: &LockDirectory, name: &LockName, run: &Run, runner: Runner<'_>) -> Result<(), Fault> {
    let file = NameFile::of(lock_dir, &ENDS, name);
    let has_state = run.state.is_some();
    let counts_for_a_job = run.counts && run.job.is_some();
    // The holder asks to forget the runs, reports a run, or has only used the stamp.
    let result = if !has_state && run.is_forgotten() {
        let keys = update_keys(lock_dir, name, IfMissing::Skip, KeyFile::default(), 0);
        update(&file, IfMissing::Skip, |_| Written { counts: true, ..Written::default() }).and(keys)
    } else if has_state || counts_for_a_job {
        match describe_run(lock_dir, name, run, runner) {
            Ok(reported) => update(&file, IfMissing::Create, |recorded| merge(recorded, reported, run)),
            Err(cause) => Err(cause),
        }
    } else {
        // The stamp already says all that is known.
        Ok(())
    };
    result.map_err(|cause| Fault { cause, path: file.path().to_string_lossy().into() })
}

/// Returns the new content of an end file, given what it had `recorded` and what `run` has just
/// `reported`. The last runs of other jobs are always kept.
fn merge(recorded: Written, reported: Written, run: &Run) -> Written {
    let mut jobs = recorded.jobs.clone();
    if run.counts
        && let Some(job) = run.job
    {
        jobs.add(reported.began_ms, job);
    }
    let latest = if run.state.is_none() {
        // A run that does not report its state is not shown.
        recorded
    } else {
        reported.as_end_of(&recorded).unwrap_or(reported)
    };
    Written { jobs, ..latest }
}

/// Converts a holder's report of a run to the form of the end file, with its ages turned into times
/// on the file system's clock. The result has no runs of jobs; [`merge`] adds those.
fn describe_run(lock_dir: &LockDirectory, name: &LockName, run: &Run, runner: Runner<'_>) -> Result<Written, Cause> {
    let failed = |error: io::Error| Cause::io(Operation::ReadStamp, &error);
    let mut end = None;
    let mut ended_ms = None;
    if let Some(RunState::Ended { took_ms, status }) = run.state {
        end = Some(RunEnd { took_ms: took_ms.into(), status });
        ended_ms = Some(lock_dir.time_ms().map_err(failed)?);
    }
    let began_ms = if run.counts {
        // Readers match the two files by this time, so it must be exactly that of the stamp.
        read_stamp_ms(lock_dir, name).map_err(failed)?.unwrap_or_default()
    } else {
        let now_ms = match ended_ms {
            Some(just_read_ms) => just_read_ms,
            None => lock_dir.time_ms().map_err(failed)?,
        };
        now_ms.saturating_sub(run.age_ms.into())
    };
    Ok(Written {
        began_ms,
        period_ms: run.period_ms,
        counts: run.counts,
        host: runner.host.map(str::to_owned),
        end,
        ended_ms,
        job: run.job,
        by: Some((runner.session, runner.pid)),
        ..Written::default()
    })
}

/// What a step of the op `once` says of its run. Times are on the file system's clock.
pub(super) struct Report {
    pub(super) job: JobKey,
    pub(super) began_ms: i64,
    pub(super) period_ms: u64,
    /// The time that the step has written to the stamp, if it has.
    pub(super) stamp_ms: Option<i64>,
    pub(super) end: Option<RunEnd>,
    pub(super) now_ms: i64,
}

/// Records such a report in the end file. The caller holds the name's lock.
pub(super) fn keep_report(
    lock_dir: &LockDirectory,
    name: &LockName,
    report: &Report,
    runner: Runner<'_>,
) -> Result<(), Cause> {
    let reported = Written {
        began_ms: report.began_ms,
        period_ms: report.period_ms,
        counts: report.stamp_ms == Some(report.began_ms),
        host: runner.host.map(str::to_owned),
        end: report.end,
        ended_ms: report.end.and(Some(report.now_ms)),
        job: Some(report.job),
        by: Some((runner.session, runner.pid)),
        ..Written::default()
    };
    update(&NameFile::of(lock_dir, &ENDS, name), IfMissing::Create, |recorded| {
        let mut jobs = recorded.jobs.clone();
        let latest = match report.stamp_ms {
            Some(stamp_ms) => {
                jobs.add(stamp_ms, report.job);
                reported
            }
            None => reported.as_end_of(&recorded).unwrap_or(reported),
        };
        Written { jobs, ..latest }
    })
}

/// Records that `job` has moved its stamp forward without a run, after `record` was read. Every
/// release shows the latest run only if it is later than the stamp, so a failed run would now be
/// hidden. Its `began_ms` therefore moves to just after the stamp, and `earlier_ms` keeps the
/// difference.
pub(super) fn keep_latest_shown(
    lock_dir: &LockDirectory,
    name: &LockName,
    record: &RunFiles,
    job: JobKey,
    stamp_ms: i64,
) -> Result<(), Cause> {
    update(&NameFile::of(lock_dir, &ENDS, name), IfMissing::Create, |mut run| {
        run.jobs.add(stamp_ms, job);
        if record.has_latest() {
            run.counts = false;
            if run.began_ms <= stamp_ms {
                run.earlier_ms = Some(run.true_began_ms().abs_diff(stamp_ms + 1));
                run.began_ms = stamp_ms + 1;
            }
        }
        run
    })
}

/// Replaces the content of a name's key file, and keeps `spare_bytes` for the next write. It
/// refuses to overwrite somebody else's text. The caller holds the name's lock.
pub(super) fn update_keys(
    lock_dir: &LockDirectory,
    name: &LockName,
    if_missing: IfMissing,
    keys: KeyFile,
    spare_bytes: usize,
) -> Result<(), Cause> {
    let file = NameFile::of(lock_dir, &KEYS, name);
    let Some(opened) = open_to_write(&file, if_missing)? else { return Ok(()) };
    let mut bytes = KEYS.read(&opened).map_err(|error| Cause::io(Operation::ReadStamp, &error))?;
    let recorded = KeyFile::parse(&bytes).ok_or(Cause::ForeignStamp)?;
    let text = keys.into_text();
    let needed_bytes = KEYS.bytes_max.min(text.len() + spare_bytes);
    if !recorded.lists.is_empty() && bytes.len() < needed_bytes {
        // On a full disk, a longer text would be written only in part, and all keys would be lost.
        // So the file first grows by zeros after its present text, which stays valid.
        bytes.resize(needed_bytes, 0);
        file.write(&opened, &bytes)?;
    }
    file.write(&opened, &text)
}

/// Puts together the contents of a name's files, read at `now_ms` on the file system's clock.
pub(super) fn read_files(now_ms: i64, stamp: &[u8], end: &[u8], keys: KeyFile) -> RunFiles {
    let mut known = KnownRun::default();
    known.add_stamp(stamp, now_ms);
    known.add_end(end, now_ms);
    RunFiles { now_ms, keys, ..known.files }
}

/// Reads from a name's end file when each job last ran. If the file is missing or cannot be read,
/// the result is empty, and so the stamp counts for every job.
pub(super) fn read_by_job(lock_dir: &LockDirectory, name: &LockName) -> ByJob {
    let Ok(Some(bytes)) = NameFile::of(lock_dir, &ENDS, name).read() else {
        return ByJob::default();
    };
    match content(&bytes) {
        Content::Run(run) => run.jobs,
        Content::Nothing | Content::Foreign => ByJob::default(),
    }
}

/// Copies the time of a stamp that is about to be overwritten to the end file, if an unknown job
/// wrote that stamp. Its run then goes on counting for every job of the name.
pub(super) fn preserve_run_of_unknown_job(lock_dir: &LockDirectory, name: &LockName, stamp_ms: i64) {
    let mut jobs = read_by_job(lock_dir, name);
    let has_changed = jobs.note(stamp_ms);
    if has_changed {
        // Only the name's other jobs need this, so a failure must not hold up the current one.
        // `keep_end` writes the same file next, and reports its failure.
        let _ =
            update(&NameFile::of(lock_dir, &ENDS, name), IfMissing::Create, |recorded| Written { jobs, ..recorded });
    }
}

/// Reads the time in a name's stamp. Returns `None` if there is no whole stamp.
fn read_stamp_ms(lock_dir: &LockDirectory, name: &LockName) -> io::Result<Option<i64>> {
    let Some(bytes) = NameFile::of(lock_dir, &STAMPS, name).read()? else {
        return Ok(None);
    };
    match stamp_text::content(&bytes) {
        stamp_text::Content::Run { began_ms, .. } => Ok(Some(began_ms)),
        stamp_text::Content::Nothing | stamp_text::Content::Foreign => Ok(None),
    }
}

/// Reads the remembered runs of all wanted names. This is for display only, since no lock keeps
/// others from writing meanwhile. `now_ms` is the time on the file system's clock, and `is_wanted`
/// is called before each file. Also returns how many files could not be read.
///
/// # Errors
/// If a directory cannot be read, or the system is short of resources.
pub(crate) fn read_all_runs(
    lock_dir: &LockDirectory,
    now_ms: i64,
    is_wanted: impl Fn(&LockName) -> bool,
) -> io::Result<(BTreeMap<LockName, KnownRun>, usize)> {
    let mut runs = BTreeMap::<LockName, KnownRun>::new();
    // The stamps come first, because `add_end` compares with them.
    let unread_stamps = STAMPS.read_each(&lock_dir.dir, &is_wanted, |name, bytes| {
        runs.entry(name).or_default().add_stamp(bytes, now_ms);
    })?;
    let unread_ends = ENDS.read_each(&lock_dir.dir, &is_wanted, |name, bytes| {
        runs.entry(name).or_default().add_end(bytes, now_ms);
    })?;
    runs.retain(|_, known| known.has_run());
    let unread_keys = KEYS.read_each(&lock_dir.dir, &is_wanted, |name, bytes| {
        if let Some(known) = runs.get_mut(&name) {
            known.files.keys.latest = KeyFile::parse(bytes).unwrap_or_default().latest;
        }
    })?;
    for known in runs.values_mut() {
        known.schedule = known.files.schedule();
    }
    Ok((runs, unread_stamps + unread_ends + unread_keys))
}

/// Reads the remembered runs of one name, without its lock and so for display only. `now_ms` is the
/// time on the file system's clock. Returns `None` if no run is remembered.
///
/// # Errors
/// If one of its files cannot be read.
pub(crate) fn read_run(lock_dir: &LockDirectory, name: &LockName, now_ms: i64) -> io::Result<Option<KnownRun>> {
    let mut known = KnownRun::default();
    known.add_stamp(&read_or_empty(lock_dir, &STAMPS, name)?, now_ms);
    known.add_end(&read_or_empty(lock_dir, &ENDS, name)?, now_ms);
    known.files.keys = KeyFile::parse(&read_or_empty(lock_dir, &KEYS, name)?).unwrap_or_default();
    known.schedule = known.files.schedule();
    if known.has_run() { Ok(Some(known)) } else { Ok(None) }
}

/// Reads a name's file. A missing file reads as empty, and so does a symbolic link or anything else
/// that no daemon has put there.
fn read_or_empty(lock_dir: &LockDirectory, kind: &'static NameFileKind, name: &LockName) -> io::Result<Vec<u8>> {
    match NameFile::of(lock_dir, kind, name).read() {
        Ok(bytes) => Ok(bytes.unwrap_or_default()),
        Err(error) if daemon_dir::is_no_file(&error) && !daemon_dir::is_hard_link(&error) => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

/// What a write does if a name has no such file.
#[derive(Clone, Copy, Debug)]
pub(super) enum IfMissing {
    Create,
    Skip,
}

fn open_to_write(file: &NameFile<'_>, if_missing: IfMissing) -> Result<Option<daemon_dir::SharedFile>, Cause> {
    match if_missing {
        IfMissing::Create => file.open_or_create(&RUN).map(Some),
        IfMissing::Skip => file.open().map_err(|error| Cause::io(Operation::WriteStamp, &error)),
    }
}

/// Reads an end file, applies `change` to its content, and writes it back. It refuses to overwrite
/// somebody else's text. The caller holds the name's lock.
fn update(file: &NameFile<'_>, if_missing: IfMissing, change: impl FnOnce(Written) -> Written) -> Result<(), Cause> {
    let Some(opened) = open_to_write(file, if_missing)? else { return Ok(()) };
    let bytes = ENDS.read(&opened).map_err(|error| Cause::io(Operation::ReadStamp, &error))?;
    let recorded = match content(&bytes) {
        Content::Foreign => return Err(Cause::ForeignStamp),
        Content::Run(run) => run,
        Content::Nothing => Written::default(),
    };
    let kept_ms = recorded.kept_ms();
    let mut run = change(recorded);
    // Remember the longest period so far, so that the record is not deleted for its age while a job
    // with that period needs it. Forgotten runs need nothing.
    run.longest_ms = if run.began_ms > 0 && kept_ms > run.period_ms { Some(kept_ms) } else { None };
    // Earlier releases take a longer file for somebody else's, so drop jobs until the text fits.
    let mut text = json_text(HEAD, &run);
    while text.len() > ENDS.bytes_max && run.jobs.shorten() {
        text = json_text(HEAD, &run);
    }
    // If it is still too long, drop these two fields. That takes absurd numbers together with the
    // longest name of a host.
    if text.len() > ENDS.bytes_max {
        text = json_text(HEAD, &Written { longest_ms: None, earlier_ms: None, ..run });
    }
    file.write(&opened, &text)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::*;
    use crate::daemon::scheduled::records::stamp::read_or_write_stamp;
    use crate::daemon::scheduled::records::stamp_text::text_without_period;
    use distrilock_engine::steps::call::CallResult;

    const DAY_MS: u64 = 86_400_000;

    fn on(host: Option<&str>) -> Runner<'_> {
        Runner { session: SessionId(1), host, pid: None }
    }

    /// More jobs share a name than its file has room for. The file stays one that earlier releases
    /// accept, no job forgets its run, and the latest six count for no other job.
    #[test]
    fn many_jobs_under_one_name_keep_their_runs() {
        let directory = tempfile::tempdir().unwrap();
        let lock_dir = LockDirectory::new(directory.path().to_owned());
        let job = |number: u32| JobKey(u32::MAX - number);
        let has_run =
            |job| read_or_write_stamp(&lock_dir, &name("n"), Some(Run::asking_for(job))) != CallResult::Stamp(None);
        for number in 0..30 {
            tell(&lock_dir, "n", Run { job: Some(job(number)), ..ended(1000 + number, 900, 0) });
            assert!((0..=number).map(job).all(has_run), "{number}");
            assert!(number >= 6 || !has_run(JobKey(0)), "{number}");
            assert!(fs::read(directory.path().join(".distrilock/ends/n.end")).unwrap().len() <= 512);
        }
    }

    /// A second job runs under a name. The period in the record no longer says when it may go.
    #[test]
    fn a_shared_name_may_matter_beyond_its_period() {
        let directory = tempfile::tempdir().unwrap();
        let lock_dir = LockDirectory::new(directory.path().to_owned());
        let relevance_after = |job| {
            tell(&lock_dir, "n", Run { job: Some(JobKey(job)), ..ended(1000, 900, 0) });
            (ENDS.relevance)(&fs::read(end_of(directory.path())).unwrap())
        };
        assert!(matches!(relevance_after(1), Relevance::Scheduled { .. }));
        assert!(matches!(relevance_after(1), Relevance::Scheduled { .. }));
        assert!(matches!(relevance_after(2), Relevance::OpenEnded { .. }));
    }

    fn name(text: &str) -> LockName {
        LockName::parse(text.as_bytes()).unwrap()
    }

    fn ended(age_ms: u32, took_ms: u32, status: u8) -> Run {
        Run { state: Some(RunState::Ended { took_ms, status }), ..Run::new(age_ms, DAY_MS) }
    }

    /// A holder tells of a run, as a daemon has it carried out.
    fn tell(lock_dir: &LockDirectory, lock: &str, run: Run) {
        assert!(matches!(read_or_write_stamp(lock_dir, &name(lock), Some(run)), CallResult::Stamp(_)), "{run:?}");
        keep_end(lock_dir, &name(lock), &run, on(Some("web2"))).unwrap();
    }

    fn known(directory: &Path, lock: &str) -> Option<KnownRun> {
        let lock_dir = LockDirectory::new(directory.to_owned());
        let now_ms = lock_dir.time_ms().unwrap();
        let known = read_run(&lock_dir, &name(lock), now_ms).unwrap();
        let (mut all, unread) = read_all_runs(&lock_dir, now_ms, |_| true).unwrap();
        assert_eq!((&all.remove(&name(lock)), unread), (&known, 0), "alone and among all");
        known
    }

    fn end_of(directory: &Path) -> std::path::PathBuf {
        directory.join(".distrilock/ends/n.end")
    }

    /// A run begins, and ends; anybody sees how far it is. A run of an older release, which tells
    /// only that it began, is not taken for one that went the same way.
    #[test]
    fn a_run_tells_how_it_goes() {
        let directory = tempfile::tempdir().unwrap();
        let lock_dir = LockDirectory::new(directory.path().to_owned());
        assert_eq!(known(directory.path(), "n"), None);
        tell(&lock_dir, "n", Run { state: Some(RunState::Begun), ..Run::new(1000, DAY_MS) });
        let known_run = known(directory.path(), "n").unwrap();
        let latest = known_run.latest.as_ref().unwrap();
        assert_eq!((latest.host.as_deref(), latest.period_ms, latest.end), (Some("web2"), DAY_MS, None));
        assert_eq!(known_run.last, Some((latest.age_ms, DAY_MS)));
        assert!((1000..60_000).contains(&latest.age_ms) && known_run.is_of_job(), "{latest:?}");
        tell(&lock_dir, "n", ended(13_000, 12_000, 3));
        let latest = known(directory.path(), "n").unwrap().latest.unwrap();
        assert_eq!(latest.end, Some(RunEnd { took_ms: 12_000, status: 3 }));
        // Earlier releases accept exactly this.
        let stamp = fs::read_to_string(directory.path().join(".distrilock/stamps/n.run")).unwrap();
        let words: Vec<&str> = stamp.split([' ', '\n']).collect();
        let [_, _, began, "00000000000086400000", ""] = &words[..] else { panic!("{stamp:?}") };
        assert!(stamp.starts_with("distrilock run ") && began.len() == 20, "{stamp:?}");
        assert!((13_000..70_000).contains(&latest.age_ms), "{latest:?}");
        tell(&lock_dir, "n", Run::new(0, DAY_MS));
        assert!(matches!(known(directory.path(), "n").unwrap(), KnownRun { last: Some(_), latest: None, .. }));
    }

    /// The daemon has hung for a minute when the end of a run is told: neither the stamp nor the
    /// beginning of the run moves, and the host stays.
    #[test]
    fn a_late_end_moves_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let lock_dir = LockDirectory::new(directory.path().to_owned());
        tell(&lock_dir, "n", Run { state: Some(RunState::Begun), ..Run::new(60_000, DAY_MS) });
        let stamp = fs::read(directory.path().join(".distrilock/stamps/n.run")).unwrap();
        let late = Run { counts: false, ..ended(1000, 900, 3) };
        read_or_write_stamp(&lock_dir, &name("n"), Some(late));
        keep_end(&lock_dir, &name("n"), &late, on(None)).unwrap();
        assert_eq!(fs::read(directory.path().join(".distrilock/stamps/n.run")).unwrap(), stamp);
        let KnownRun { last: Some((last_ms, _)), latest: Some(latest), .. } = known(directory.path(), "n").unwrap()
        else {
            panic!("both are known");
        };
        assert_eq!((latest.age_ms, latest.host.as_deref()), (last_ms, Some("web2")));
        assert!(last_ms >= 60_000 && latest.end == Some(RunEnd { took_ms: 900, status: 3 }), "{latest:?}");
    }

    /// Only runs that succeed count: one that fails is shown, and the stamp stays as it is, whether
    /// there is one or not. Forgetting the runs makes it forget these as well.
    #[test]
    fn a_run_that_does_not_count() {
        let directory = tempfile::tempdir().unwrap();
        let lock_dir = LockDirectory::new(directory.path().to_owned());
        let failed = Run { counts: false, ..ended(5000, 4000, 1) };
        tell(&lock_dir, "n", failed);
        let known_run = known(directory.path(), "n").unwrap();
        assert!(known_run.last.is_none() && known_run.is_of_job());
        assert_eq!(known_run.latest.unwrap().end, Some(RunEnd { took_ms: 4000, status: 1 }));
        assert_eq!(read_or_write_stamp(&lock_dir, &name("n"), None), CallResult::Stamp(None));
        tell(&lock_dir, "n", ended(60_000, 60_000, 0));
        tell(&lock_dir, "n", failed);
        let KnownRun { last: Some((last_ms, _)), latest: Some(latest), .. } = known(directory.path(), "n").unwrap()
        else {
            panic!("both are known");
        };
        assert!(last_ms > latest.age_ms && latest.end.is_some_and(|end| end.status == 1), "{last_ms} {latest:?}");
        tell(&lock_dir, "n", Run::new(u32::MAX, 0));
        assert_eq!(known(directory.path(), "n"), None);
        keep_end(&lock_dir, &name("other"), &Run::new(u32::MAX, 0), on(None)).unwrap();
        assert!(!directory.path().join(".distrilock/ends/other.end").exists(), "there was nothing to forget");
    }

    /// A reader without the lock sees the runs that are remembered, with the time between them, and
    /// no other files; a link does not lead out of the directory.
    #[test]
    fn runs_are_shown() {
        let directory = tempfile::tempdir().unwrap();
        let lock_dir = LockDirectory::new(directory.path().to_owned());
        let now_ms = lock_dir.time_ms().unwrap();
        assert!(read_all_runs(&lock_dir, now_ms, |_| true).unwrap().0.is_empty());
        read_or_write_stamp(&lock_dir, &name("n"), Some(Run::new(60_000, 90_000)));
        read_or_write_stamp(&lock_dir, &name("forgotten"), Some(Run::new(u32::MAX, 1)));
        let folder = directory.path().join(".distrilock/stamps");
        fs::write(folder.join("notes.run"), "my notes").unwrap();
        fs::write(folder.join("a b.run"), stamp_text::text(now_ms, 1)).unwrap();
        fs::write(folder.join("other"), stamp_text::text(now_ms, 1)).unwrap();
        fs::write(directory.path().join("outside"), stamp_text::text(now_ms, 1)).unwrap();
        std::os::unix::fs::symlink(directory.path().join("outside"), folder.join("link.run")).unwrap();
        fs::write(folder.join("old.run"), text_without_period(now_ms)).unwrap();
        let runs: Vec<_> = read_all_runs(&lock_dir, now_ms + 1000, |_| true).unwrap().0.into_iter().collect();
        let [(n, KnownRun { last: Some((age_ms, 90_000)), latest: None, .. }), (old, of_old)] = &runs[..] else {
            panic!("{runs:?}")
        };
        assert!(n.as_str() == "n" && (1000..=61_000).contains(age_ms), "{runs:?}");
        assert_eq!((old.as_str(), of_old.last, of_old.is_of_job()), ("old", Some((1000, 0)), false));
    }

    /// A torn text says nothing, and the next run replaces it, as it does one of a later version. A
    /// text that somebody else wrote stays, and so does what a link leads to.
    #[test]
    fn torn_ends_are_replaced_and_foreign_ones_stay() {
        let directory = tempfile::tempdir().unwrap();
        let lock_dir = LockDirectory::new(directory.path().to_owned());
        tell(&lock_dir, "n", ended(0, 0, 7));
        let path = end_of(directory.path());
        let whole = fs::read(&path).unwrap();
        let mut forged = whole.clone();
        *forged.last_mut().unwrap() ^= 1;
        let later = String::from_utf8(whole.clone()).unwrap().replace("end 1", "end 2").into_bytes();
        let torn = (0..whole.len()).map(|length| whole[..length].to_vec());
        for bytes in torn.chain([forged, later, vec![0; 100]]) {
            fs::write(&path, &bytes).unwrap();
            assert_eq!(known(directory.path(), "n").unwrap().latest, None, "{bytes:?}");
            tell(&lock_dir, "n", ended(0, 0, 8));
            assert!(known(directory.path(), "n").unwrap().latest.is_some(), "{bytes:?}");
        }
        let outside = directory.path().join("outside");
        fs::write(&outside, "").unwrap();
        let refused = |what: &str| {
            let fault = keep_end(&lock_dir, &name("n"), &ended(0, 0, 9), on(None)).expect_err(what);
            assert_eq!(known(directory.path(), "n").unwrap().latest, None, "{what}");
            assert!(fs::read(&outside).unwrap().is_empty() && fault.path.ends_with("ends/n.end"), "{what}");
            fault.cause
        };
        let huge = [&whole[..], &[b' '; 1 << 20]].concat();
        for foreign in [&b"my notes"[..], &huge] {
            fs::write(&path, foreign).unwrap();
            assert_eq!(refused("foreign"), Cause::ForeignStamp);
            assert_eq!(fs::read(&path).unwrap(), foreign);
        }
        fs::remove_file(&path).unwrap();
        std::os::unix::fs::symlink(&outside, &path).unwrap();
        refused("a link");
        fs::remove_file(&path).unwrap();
        fs::hard_link(&outside, &path).unwrap();
        let fault = keep_end(&lock_dir, &name("n"), &ended(0, 0, 9), on(None)).unwrap_err();
        assert!(fs::read(&outside).unwrap().is_empty() && fault.path.ends_with("ends/n.end"));
        // A file with a second name may be a true record, so readers report it.
        assert!(daemon_dir::is_hard_link(&read_run(&lock_dir, &name("n"), 0).unwrap_err()));
        let (all, unread) = read_all_runs(&lock_dir, 0, |_| true).unwrap();
        assert_eq!((&all[&name("n")].latest, unread), (&None, 1));
    }

    /// What others write into the directory reaches nobody who looks: no host name that a hello
    /// could not have brought.
    #[test]
    fn forged_hosts_are_left_out() {
        for (host, is_shown) in [("web2", true), ("a\u{1b}[2J", false), (&"x".repeat(65), false)] {
            let run = Written { began_ms: 1, host: Some(host.to_owned()), ..Written::default() };
            assert_eq!(run.shown(2).host.is_some(), is_shown, "{host:?}");
        }
    }

    proptest::proptest! {
        /// No bytes make it panic, and what begins like no text of ours is left alone.
        #[test]
        fn foreign_bytes_are_left_alone(bytes: Vec<u8>) {
            let is_ours = content(&bytes) != Content::Foreign;
            proptest::prop_assert!(!is_ours || bytes.iter().all(|byte| *byte == 0) || b"distrilock end ".starts_with(&bytes));
        }

        /// Every run is read as it was written, whatever was there before, and fits.
        #[test]
        fn a_run_is_read_as_it_was_written(
            began_ms in 0..i64::MAX,
            period_ms: u64,
            counts: bool,
            host in proptest::option::of("[\"\\\\a-z]{0,64}"),
            end: Option<(u64, u8)>,
        ) {
            let end = end.map(|(took_ms, status)| RunEnd { took_ms, status });
            let (by, mut jobs) = (Some((SessionId(u64::MAX), Some(u32::MAX))), ByJob::default());
            jobs.note(began_ms);
            let run = Written { began_ms, period_ms, counts, host, end, ended_ms: Some(began_ms), job: Some(JobKey(u32::MAX)), by, jobs, ..Written::default() };
            let mut bytes = json_text(HEAD, &run);
            proptest::prop_assert!(bytes.len() <= ENDS.bytes_max);
            bytes.resize(ENDS.bytes_max, b'}');
            proptest::prop_assert_eq!(content(&bytes), Content::Run(run));
        }
    }

    /// An older daemon has recorded a run without its session. A later holder on the same host is
    /// not that run.
    #[test]
    fn a_run_that_an_older_daemon_left_open() {
        let latest = Written { began_ms: 1, host: Some("db1".into()), ..Written::default() };
        let files = RunFiles { now_ms: 3_600_000, stamp_ms: 0, latest, ..RunFiles::default() };
        let holder = Runner { session: SessionId(1), host: Some("db1"), pid: None };
        let job = files.of_job(JobKey(1), true);
        assert!(job.is_run_by(holder, 3_599_000) && !job.is_run_by(holder, 60_000));
    }
}
