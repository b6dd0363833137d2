//! Reads what a name's stamp, end file and key file say about its runs. It writes nothing.
//!
//! - Lists and pages show a [`KnownRun`] for each name ([`read_run`], [`read_all_runs`]).
//! - The ops `once` and `stamp` ask [`RunFiles`] about one job, since jobs can share a name.
//!
//! A name has two runs of interest. The *latest* run is in the end file, and may have failed. The
//! last run that *counts* is in the stamp, and decides whether the job is due, unless the key file
//! does (`keys`). If a daily job that counts only successes succeeded on Monday and failed on
//! Tuesday, Tuesday's run is the latest, and Monday's counts. `end_text` has a table of how the
//! times in the two files relate.

use std::collections::BTreeMap;
use std::io;

use super::damage::{Damage, DamagedFile};
use super::end_text::{Content, ENDS, EndFile, RunEnd, content, is_valid_host};
use super::keys::{KEYS, KeyFile, KeylessRun};
use super::stamp_text::{self, STAMPS};
use crate::daemon::storage::daemon_dir::name_file::{NameFile, NameFileKind};
use crate::daemon::storage::lock_directory::LockDirectory;
use crate::due::FOREVER_MS;
use distrilock_engine::SessionId;
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{JobSchedule, OnceRun};
use distrilock_protocol::want::{JobKey, may_have_begun};

/// A holder of the name: one that reports a run, or that may be the run in the end file.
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
    pub(super) stamp_ms: i64,
    stamp_period_ms: u64,
    /// The content of the end file, even if it is outdated ([`Self::has_latest`]).
    end_file: EndFile,
    /// The content of the key file. A reading of many names leaves out its lists.
    pub(super) keys: KeyFile,
    /// Whether a step of the op `once` goes on without the key file, which it could not read.
    pub(super) are_keys_unread: bool,
}

/// What the files of a name say of one job.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct JobRun<'a> {
    /// How long ago its last run that counts began, in milliseconds.
    pub age_ms: Option<u64>,
    /// How long ago its latest run ended, and with which status.
    pub ended: Option<(u64, u8)>,
    /// Its latest run, and how long ago it began.
    latest: Option<(&'a EndFile, u64)>,
}

impl RunFiles {
    /// Returns what the files say about one job. `is_only_name` says that the job has no other
    /// name than that of these files.
    ///
    /// The end file's run is used even if it is outdated ([`Self::has_latest`]). So `ended` may be
    /// that of an earlier run, and callers go by its age.
    ///
    /// Unlike `LatestRun::from_end_file`, this takes `began_ms` as it is stored, so a run looks
    /// younger if `run_end::keep_latest_shown` has moved that time. This matters only for the
    /// record of an older daemon, which lacks `ended_ms` or `by`.
    #[must_use]
    pub(crate) fn of_job(&self, job: JobKey, is_only_name: bool) -> JobRun<'_> {
        let run = &self.end_file;
        let age_ms = run.jobs.began_ms(self.stamp_ms, job).map(|began_ms| self.age_ms(began_ms));
        let is_forgotten = run.began_ms <= 0;
        let is_of_other_job = run.job.is_some_and(|key| key != job);
        if is_forgotten || is_of_other_job {
            return JobRun { age_ms, ended: None, latest: None };
        }
        // The run is this job's, or does not say whose it is. A job with several names cannot rely
        // on an end of the second kind: it may be that of another job, which shares this one name.
        let is_own_end = is_only_name || run.job.is_some();
        let ended = match run.end {
            Some(end) if is_own_end => {
                // Older daemons record only how long the run took.
                let ended_ms = run.ended_ms.unwrap_or(run.began_ms.saturating_add_unsigned(end.took_ms));
                Some((self.age_ms(ended_ms), end.status))
            }
            _ => None,
        };
        JobRun { age_ms, ended, latest: Some((run, self.age_ms(run.began_ms))) }
    }

    pub(crate) fn aged_by(&self, more_ms: u64) -> Self {
        Self { now_ms: self.now_ms.saturating_add_unsigned(more_ms), ..self.clone() }
    }

    /// Returns a job's last run that counts, as far as it is known without the key file.
    pub(super) fn last_counted_run(&self, job: JobKey) -> Option<KeylessRun> {
        let run = &self.end_file;
        let stamp_ms = run.jobs.began_ms(self.stamp_ms, job)?;
        if stamp_ms != self.stamp_ms || run.jobs.is_of_other_job(stamp_ms, job) {
            // Another job has overwritten the stamp since, so this job's period is unknown.
            return Some(KeylessRun { stamp_ms, period_ms: 0, is_of_calendar: false });
        }
        // A calendar run backdates its stamp to the start of its period. It can be recognized by
        // its end file, which has the true start: later than the stamp, but within the period. An
        // attempt that has not counted looks the same, so only a success shows this.
        let is_in_period = run.began_ms > stamp_ms && run.began_ms.abs_diff(stamp_ms) < self.stamp_period_ms;
        let has_succeeded = run.end.is_some_and(|end| end.status == 0);
        let is_of_calendar = has_succeeded && !run.counts && run.job == Some(job) && is_in_period;
        Some(KeylessRun { stamp_ms, period_ms: self.stamp_period_ms, is_of_calendar })
    }

    pub(super) fn end_file(&self) -> &EndFile {
        &self.end_file
    }

    /// Returns the period of the name's latest run, or 0 if there is none.
    pub(super) fn latest_period_ms(&self) -> u64 {
        if self.has_latest() { self.end_file.period_ms } else { self.stamp_period_ms }
    }

    /// Returns the key of the latest run under the name, unless that had none. The key file may
    /// still be about an earlier run, since only the op `once` records runs there.
    pub(super) fn latest_key(&self) -> Option<&str> {
        let in_key_file = &self.keys.latest;
        let is_same_run = self.has_latest() && in_key_file.began_ms == self.end_file.true_began_ms();
        // Anyone who can write the file may have put anything into it.
        in_key_file.key.as_deref().filter(|key| is_same_run && OnceRun::is_key(key))
    }

    /// Returns whether the end file has the name's latest run. It does not if the runs were
    /// forgotten, or if a later run has written only the stamp.
    pub(super) fn has_latest(&self) -> bool {
        let run = &self.end_file;
        // A run that counts has written the stamp itself. Any other must be later than the stamp.
        let is_latest = if run.counts { run.began_ms == self.stamp_ms } else { run.began_ms > self.stamp_ms };
        is_latest && run.began_ms > 0
    }

    /// Returns the latest run's key, when its job is late, and its incidents, if any is known. The
    /// second is what the last run with the op `once` has stated, even if others have followed.
    pub(super) fn schedule(&self) -> Option<JobSchedule> {
        let stated = &self.keys.latest;
        let runs_once_per_key = self.latest_period_ms() >= FOREVER_MS;
        let mut schedule = JobSchedule::default();
        schedule.key = self.latest_key().map(str::to_owned);
        schedule.late_after_ms = stated.late_after_ms;
        schedule.never_late = stated.late_after_ms.is_none() && (stated.never_late || runs_once_per_key);
        let failure = self.keys.incidents.last_failure(self.end_file().end, self.now_ms);
        schedule.last_failure = failure.map(|failure| failure.shown(self.now_ms));
        schedule.last_gap = self.keys.incidents.gap.map(|gap| gap.shown(self.now_ms));
        if schedule == JobSchedule::default() { None } else { Some(schedule) }
    }

    /// Returns the distance between a time on the file system's clock and the reading of the files.
    /// If that clock was set back, a time may lie in the future. Its distance counts too, as in
    /// `stamp`, so that a record from the far future does not keep its job from being due.
    fn age_ms(&self, time_ms: i64) -> u64 {
        self.now_ms.abs_diff(time_ms)
    }
}

impl JobRun<'_> {
    /// Returns whether `holder`, which has held the lock for `held_ms`, is the job's latest run. A
    /// hold outlasts the run's recorded end if the command has left processes in the background.
    #[must_use]
    pub(crate) fn is_run_by(&self, holder: Runner<'_>, held_ms: u64) -> bool {
        /// Holds and runs are timed by different clocks. The size of this margin is a choice.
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

/// What is known of the runs under a name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct KnownRun {
    /// The last run that counts: how long ago it began, and the intended time between runs, both in
    /// milliseconds. The latter is 0 if none was given.
    pub last: Option<(u64, u64)>,
    /// The latest run, whether it counts or not, if it has reported its state.
    pub latest: Option<LatestRun>,
    /// The key of the latest run, when its job is late, and its incidents.
    pub schedule: Option<JobSchedule>,
    /// The content of the files from which these were derived.
    pub files: RunFiles,
    /// Those of the files that cannot be read. A name with such a file is known even without a run.
    pub damaged: Vec<DamagedFile>,
}

impl KnownRun {
    /// Takes in the bytes of the name's stamp, read at `now_ms` on the file system's clock.
    /// Somebody else's text counts as no stamp here, and `stamp` refuses to overwrite it.
    fn add_stamp(&mut self, bytes: &[u8], now_ms: i64) {
        let stamp_text::Content::Run { began_ms, period_ms } = stamp_text::content(bytes) else {
            return;
        };
        // A forgotten run has the time 0.
        if began_ms > 0 {
            self.last = Some((now_ms.abs_diff(began_ms), period_ms));
            self.files.now_ms = now_ms;
            self.files.stamp_ms = began_ms;
            self.files.stamp_period_ms = period_ms;
        }
    }

    /// Takes in the bytes of the name's end file. Call it after [`Self::add_stamp`]: the file's run
    /// is shown only if the stamp does not record a later one.
    fn add_end(&mut self, bytes: &[u8], now_ms: i64) {
        let Content::Run(run) = content(bytes) else {
            return;
        };
        self.files.now_ms = now_ms;
        self.files.end_file = run;
        if self.files.has_latest() {
            self.latest = Some(LatestRun::from_end_file(self.files.end_file.clone(), now_ms));
        }
    }

    /// Returns the bytes of a file that was read. If it was not, this notes why.
    fn bytes_of(&mut self, kind: &NameFileKind, name: &LockName, read: io::Result<Vec<u8>>) -> Option<Vec<u8>> {
        match read {
            Ok(bytes) => Some(bytes),
            Err(error) => {
                self.note(kind, name, Damage::of_error(&error));
                None
            }
        }
    }

    fn note(&mut self, kind: &NameFileKind, name: &LockName, damage: Option<Damage>) {
        if let Some(damage) = damage {
            self.damaged.push(DamagedFile::new(kind, name, damage));
        }
    }

    fn read_stamp(&mut self, name: &LockName, read: io::Result<Vec<u8>>, now_ms: i64) {
        let Some(bytes) = self.bytes_of(&STAMPS, name, read) else { return };
        self.add_stamp(&bytes, now_ms);
        self.note(&STAMPS, name, Damage::of_stamp(&bytes));
    }

    /// Call this after `read_stamp`.
    fn read_end(&mut self, name: &LockName, read: io::Result<Vec<u8>>, now_ms: i64) {
        let Some(bytes) = self.bytes_of(&ENDS, name, read) else { return };
        self.add_end(&bytes, now_ms);
        self.note(&ENDS, name, Damage::of_end_file(&bytes));
    }

    fn read_keys(&mut self, name: &LockName, read: io::Result<Vec<u8>>) -> KeyFile {
        let Some(bytes) = self.bytes_of(&KEYS, name, read) else { return KeyFile::default() };
        let keys = KeyFile::parse(&bytes);
        self.note(&KEYS, name, Damage::of_key_file(&bytes, keys.as_ref()));
        keys.unwrap_or_default()
    }

    /// Completes the reading. Returns false if there is nothing to say of the name.
    fn finish(&mut self) -> bool {
        if !self.has_run() {
            self.files = RunFiles::default();
        }
        self.schedule = self.files.schedule();
        if self.damaged.is_empty() {
            return self.has_run();
        }
        let sentences: Vec<String> = self.damaged.iter().map(DamagedFile::sentence).collect();
        self.schedule.get_or_insert_default().unreadable = Some(sentences.join("; "));
        true
    }

    pub(crate) fn has_run(&self) -> bool {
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

impl LatestRun {
    /// Converts an end file for display. Anyone who can write the file may have put anything into
    /// it, so a host name that no `hello` could have carried is left out.
    fn from_end_file(run: EndFile, now_ms: i64) -> Self {
        Self {
            age_ms: now_ms.abs_diff(run.true_began_ms()),
            period_ms: run.period_ms,
            host: run.host.filter(|host| is_valid_host(host)),
            end: run.end,
        }
    }
}

/// Puts together the contents of a name's files, read at `now_ms` on the file system's clock.
pub(super) fn read_files(now_ms: i64, stamp: &[u8], end: &[u8], keys: KeyFile) -> RunFiles {
    let mut known = KnownRun::default();
    known.add_stamp(stamp, now_ms);
    known.add_end(end, now_ms);
    RunFiles { now_ms, keys, ..known.files }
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
    let unread_stamps = STAMPS.read_each(&lock_dir.dir, &is_wanted, |name, read| {
        runs.entry(name.clone()).or_default().read_stamp(name, read, now_ms);
    })?;
    let unread_ends = ENDS.read_each(&lock_dir.dir, &is_wanted, |name, read| {
        runs.entry(name.clone()).or_default().read_end(name, read, now_ms);
    })?;
    let unread_keys = KEYS.read_each(&lock_dir.dir, &is_wanted, |name, read| {
        let known = runs.entry(name.clone()).or_default();
        known.files.keys = KeyFile { lists: Vec::new(), ..known.read_keys(name, read) };
    })?;
    runs.retain(|_, known| known.finish());
    Ok((runs, unread_stamps + unread_ends + unread_keys))
}

/// Reads the remembered runs of one name, without its lock and so for display only. `now_ms` is the
/// time on the file system's clock. Returns `None` if no run is remembered, and no file is damaged.
///
/// # Errors
/// If a file that may be a whole record cannot be read.
pub(crate) fn read_run(lock_dir: &LockDirectory, name: &LockName, now_ms: i64) -> io::Result<Option<KnownRun>> {
    let mut known = KnownRun::default();
    if let Some(read) = read_file(lock_dir, &STAMPS, name)? {
        known.read_stamp(name, read, now_ms);
    }
    if let Some(read) = read_file(lock_dir, &ENDS, name)? {
        known.read_end(name, read, now_ms);
    }
    if let Some(read) = read_file(lock_dir, &KEYS, name)? {
        known.files.keys = known.read_keys(name, read);
    }
    if known.finish() { Ok(Some(known)) } else { Ok(None) }
}

/// Reads a name's file, if it exists. The inner error says that something else has taken its place,
/// such as a symbolic link. That hides no run, so a verdict can do without it.
fn read_file(
    lock_dir: &LockDirectory,
    kind: &'static NameFileKind,
    name: &LockName,
) -> io::Result<Option<io::Result<Vec<u8>>>> {
    match NameFile::new(lock_dir, kind, name).read() {
        Err(error) if Damage::of_error(&error).is_some_and(|damage| damage.is_of_access()) => Err(error),
        read => Ok(read.transpose()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What others write into the directory reaches nobody who looks: no host name that a hello
    /// could not have brought.
    #[test]
    fn forged_hosts_are_left_out() {
        for (host, is_shown) in [("web2", true), ("a\u{1b}[2J", false), (&"x".repeat(65), false)] {
            let run = EndFile { began_ms: 1, host: Some(host.to_owned()), ..EndFile::default() };
            assert_eq!(LatestRun::from_end_file(run, 2).host.is_some(), is_shown, "{host:?}");
        }
    }

    /// An older daemon has recorded a run without its session. A later holder on the same host is
    /// not that run.
    #[test]
    fn a_run_that_an_older_daemon_left_open() {
        let end_file = EndFile { began_ms: 1, host: Some("db1".into()), ..EndFile::default() };
        let files = RunFiles { now_ms: 3_600_000, stamp_ms: 0, end_file, ..RunFiles::default() };
        let holder = Runner { session: SessionId(1), host: Some("db1"), pid: None };
        let job = files.of_job(JobKey(1), true);
        assert!(job.is_run_by(holder, 3_599_000) && !job.is_run_by(holder, 60_000));
    }
}
