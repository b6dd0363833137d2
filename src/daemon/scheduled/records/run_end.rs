//! How the latest run under a name went: on which host it was, how long it took, and its exit
//! status. A run that is to be shown says so when it begins, and again when it has ended, so that
//! one that was cut off is known, too. The file also says whose runs the stamp stands for
//! (`by_job`). Without it, the stamp counts for every job.
//!
//! It is in `.distrilock/ends/NAME.end`, beside the stamp and under the same lock (`name_file`):
//! releases that know nothing of it accept only the text of a stamp that they know. It has the
//! moment at which the run began, and belongs to the stamp only if that has the same one. If an
//! older release has stamped the name since, it is about an earlier run, and not shown.

use std::collections::BTreeMap;
use std::io;

use serde::{Deserialize, Serialize};

use super::by_job::ByJob;
use super::stamp_text::{self, STAMPS};
use crate::daemon::storage::daemon_dir;
use crate::daemon::storage::daemon_dir::framed_text::{json_of, json_text};
use crate::daemon::storage::daemon_dir::name_file::{NameFile, NameFileKind};
use crate::daemon::storage::lock_directory::Files;
use crate::limits::STAMP_KEPT_MS;
use distrilock_engine::fault::{Cause, Fault, Operation};
use distrilock_engine::{Run, RunState, SessionId};
use distrilock_protocol::limits::HELLO_HOST_BYTES_MAX;
use distrilock_protocol::name::LockName;
use distrilock_protocol::want::{JobKey, may_have_begun};

/// How every such file begins. A version follows.
const MAGIC: &str = "distrilock end ";

/// What this version begins with.
const HEAD: &str = "distrilock end 1 ";

/// The files.
const ENDS: NameFileKind = NameFileKind {
    folder: daemon_dir::ENDS,
    suffix: ".end",
    // Earlier releases take a longer file for somebody else's.
    bytes_max: 512,
    is_expired: |bytes, now_ms| content(bytes).is_expired(now_ms),
};

/// What is in a file.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Content {
    /// Nothing that this version can read: it was not written completely, or by a later version.
    Nothing,
    Run(Written),
    /// Somebody else's text.
    Foreign,
}

/// A run as it is written, in JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Written {
    /// When it began, on the clock that stamps files; 0: it was forgotten.
    began_ms: i64,
    #[serde(default)]
    period_ms: u64,
    /// Whether the stamp is about it as well.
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
    /// Its session and its process. With the host they tell it from other holders. Releases up to
    /// 0.4 drop them when it ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    by: Option<(SessionId, Option<u32>)>,
    #[serde(default, skip_serializing_if = "ByJob::is_empty")]
    jobs: ByJob,
}

/// Who tells how a run goes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Runner<'a> {
    /// The session.
    pub session: SessionId,
    /// The host that its `hello` has named.
    pub host: Option<&'a str>,
    /// The process, likewise.
    pub pid: Option<u32>,
}

/// The files of a name as they were read, for questions about one job.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RunFiles {
    now_ms: i64,
    stamp_ms: i64,
    latest: Written,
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
    /// What they say of a job that has this name `alone`, or others too.
    #[must_use]
    pub(crate) fn of_job(&self, job: JobKey, alone: bool) -> JobRun<'_> {
        let (run, age_ms) = (&self.latest, |moment_ms: i64| self.now_ms.abs_diff(moment_ms));
        let may_be_ours = run.began_ms > 0 && run.job.is_none_or(|key| key == job);
        // One name is enough to tell of an end, so that it must not be that of another job.
        let end = run.end.filter(|_| may_be_ours && (alone || run.job.is_some()));
        let ended_ms = |end: RunEnd| run.ended_ms.unwrap_or(run.began_ms.saturating_add_unsigned(end.took_ms));
        JobRun {
            age_ms: run.jobs.began_ms(self.stamp_ms, job).map(age_ms),
            ended: end.map(|end| (age_ms(ended_ms(end)), end.status)),
            latest: may_be_ours.then(|| (run, age_ms(run.began_ms))),
        }
    }
}

impl JobRun<'_> {
    /// Whether this session's hold is that of the latest run. It outlasts the run's recorded end if
    /// the command has left processes in the background.
    #[must_use]
    pub(crate) fn is_run_by(&self, Runner { session, host, pid }: Runner<'_>, held_ms: u64) -> bool {
        /// Holds and runs are timed by different clocks.
        const CLOCK_ERROR_MS: u64 = 1000;
        let Some((run, age_ms)) = self.latest.filter(|(run, _)| run.host.as_deref() == host) else { return false };
        let is_same_hold = |(ended_ms, _)| ended_ms <= held_ms.saturating_add(CLOCK_ERROR_MS);
        match run.by {
            Some(by) => by == (session, pid) && (run.end.is_none() || self.ended.is_some_and(is_same_hold)),
            // Older daemons keep only the host, so the age of the hold has to rule out a run that
            // was cut off long ago.
            None => run.end.is_none() && may_have_begun(held_ms, age_ms),
        }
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
    /// The last one that counts: how long ago it began, and how often there is to be one, in
    /// milliseconds; 0: nobody has said so.
    pub last: Option<(u64, u64)>,
    /// The latest one, whether it counts or not, if it has said how it goes.
    pub latest: Option<LatestRun>,
    /// What is behind both.
    pub files: RunFiles,
}

impl KnownRun {
    fn add_stamp(&mut self, bytes: &[u8], now_ms: i64) {
        // One of 1970 was forgotten.
        if let stamp_text::Content::Run { began_ms: began_ms @ 1.., period_ms } = stamp_text::content(bytes) {
            self.last = Some((now_ms.abs_diff(began_ms), period_ms));
            (self.files.now_ms, self.files.stamp_ms) = (now_ms, began_ms);
        }
    }

    /// After the stamp.
    fn add_end(&mut self, bytes: &[u8], now_ms: i64) {
        let Content::Run(run) = content(bytes) else { return };
        let last_ms = self.files.stamp_ms;
        let is_latest = if run.counts { run.began_ms == last_ms } else { run.began_ms > last_ms };
        self.latest = (is_latest && run.began_ms > 0).then(|| run.clone().shown(now_ms));
        (self.files.now_ms, self.files.latest) = (now_ms, run);
    }

    fn has_run(&self) -> bool {
        self.last.is_some() || self.latest.is_some()
    }

    /// Whether it has a time between runs. Other programs may remember runs, too.
    #[must_use]
    pub(crate) fn is_of_job(&self) -> bool {
        let of_latest = self.latest.as_ref().map(|latest| latest.period_ms);
        self.last.map(|(_, period_ms)| period_ms).into_iter().chain(of_latest).any(|period_ms| period_ms > 0)
    }
}

/// How the latest run goes or went.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LatestRun {
    /// How long ago it began, in milliseconds.
    pub age_ms: u64,
    /// How often there is to be one, in milliseconds; 0: nobody has said so.
    pub period_ms: u64,
    /// The host that it was on.
    pub host: Option<String>,
    /// How it ended, if that is known.
    pub end: Option<RunEnd>,
}

fn content(bytes: &[u8]) -> Content {
    if bytes.len() > ENDS.bytes_max {
        return Content::Foreign;
    }
    if let Some(written) = json_of(HEAD, bytes) {
        return Content::Run(written);
    }
    // Blocks that were allocated to a file and never written read as zeros.
    let is_ours = bytes.starts_with(MAGIC.as_bytes())
        || MAGIC.as_bytes().starts_with(bytes)
        || bytes.iter().all(|byte| *byte == 0);
    if is_ours { Content::Nothing } else { Content::Foreign }
}

impl Content {
    /// Whether it is about a run that nobody can ask for any more, as with stamps.
    fn is_expired(&self, now_ms: i64) -> bool {
        match self {
            Self::Nothing => true,
            Self::Run(run) => now_ms.abs_diff(run.began_ms) > run.period_ms.max(STAMP_KEPT_MS),
            Self::Foreign => false,
        }
    }
}

impl Written {
    /// The run that has `begun`, with the end that this one tells. Whoever tells it knows less well
    /// when the run began: the daemon may have hung meanwhile.
    fn ends(&self, begun: &Self) -> Option<Self> {
        let is_same = !self.counts && self.end.is_some() && begun.end.is_none() && begun.began_ms > 0;
        is_same.then(|| Self { end: self.end, ended_ms: self.ended_ms, by: self.by, ..begun.clone() })
    }

    /// How it is shown. Whoever can write the file may have written anything into it.
    fn shown(self, now_ms: i64) -> LatestRun {
        let is_name = |host: &String| host.len() <= HELLO_HOST_BYTES_MAX && !host.chars().any(char::is_control);
        LatestRun {
            age_ms: now_ms.abs_diff(self.began_ms),
            period_ms: self.period_ms,
            host: self.host.filter(is_name),
            end: self.end,
        }
    }
}

impl Files {
    /// Keeps how a run goes, after the stamp was written, if it has said so, and whose it is. If
    /// the name is to forget its runs, it forgets this, too. The caller holds the name's lock.
    ///
    /// # Errors
    /// If it cannot be written. The stamp is there nevertheless.
    pub(crate) fn keep_end(&self, name: &LockName, run: &Run, runner: Runner<'_>) -> Result<(), Fault> {
        let file = NameFile::of(self, &ENDS, name);
        let kept = match run.state {
            None if run.is_forgotten() => update(&file, false, |_| Written { counts: true, ..Written::default() }),
            None if !run.counts || run.job.is_none() => Ok(()),
            _ => self.written(name, run, runner).and_then(|new| {
                update(&file, true, |old| {
                    let mut jobs = old.jobs.clone();
                    if let Some(job) = run.job.filter(|_| run.counts) {
                        jobs.add(new.began_ms, job);
                    }
                    Written { jobs, ..if run.state.is_none() { old } else { new.ends(&old).unwrap_or(new) } }
                })
            }),
        };
        kept.map_err(|cause| Fault { cause, path: file.path().to_string_lossy().into() })
    }

    fn written(&self, name: &LockName, run: &Run, runner: Runner<'_>) -> Result<Written, Cause> {
        let failed = |error: io::Error| Cause::io(Operation::ReadStamp, &error);
        let now_ms = || self.time_ms().map_err(failed);
        let (end, ended_ms) = match run.state {
            Some(RunState::Ended { took_ms, status }) => {
                (Some(RunEnd { took_ms: took_ms.into(), status }), Some(now_ms()?))
            }
            Some(RunState::Begun) | None => (None, None),
        };
        let began_ms = match run.counts {
            true => self.stamped_ms(name).map_err(failed)?.unwrap_or_default(),
            false => ended_ms.map_or_else(now_ms, Ok)?.saturating_sub(run.age_ms.into()),
        };
        let (host, by) = (runner.host.map(str::to_owned), Some((runner.session, runner.pid)));
        let &Run { period_ms, counts, job, .. } = run;
        Ok(Written { began_ms, period_ms, counts, host, end, ended_ms, job, by, jobs: ByJob::default() })
    }

    /// Whose runs the stamp of a name stands for. What cannot be read says nothing.
    pub(super) fn by_job(&self, name: &LockName) -> ByJob {
        match NameFile::of(self, &ENDS, name).read().ok().flatten().map(|bytes| content(&bytes)) {
            Some(Content::Run(run)) => run.jobs,
            _ => ByJob::default(),
        }
    }

    /// Keeps a stamp that is about to be overwritten, if its job is unknown. Only the other jobs of
    /// the name need that, so a failure does not hold up this one; `keep_end` reports it.
    pub(super) fn keep_stamp(&self, name: &LockName, stamp_ms: i64) {
        let mut jobs = self.by_job(name);
        if jobs.note(stamp_ms) {
            let _ = update(&NameFile::of(self, &ENDS, name), true, |old| Written { jobs, ..old });
        }
    }

    /// When the run began that the stamp of a name is about.
    fn stamped_ms(&self, name: &LockName) -> io::Result<Option<i64>> {
        let stamp = NameFile::of(self, &STAMPS, name).read()?;
        Ok(stamp.and_then(|bytes| match stamp_text::content(&bytes) {
            stamp_text::Content::Run { began_ms, .. } => Some(began_ms),
            stamp_text::Content::Nothing | stamp_text::Content::Foreign => None,
        }))
    }

    /// All runs that are remembered, and how the latest ones went, for display only: no lock keeps
    /// others from writing meanwhile. `now_ms` is the time on the clock that stamps files, and
    /// `between` is called after each file. Also returns how many files could not be read.
    ///
    /// # Errors
    /// If a directory cannot be read, or the system has no resources just now.
    pub(crate) fn runs(
        &self,
        now_ms: i64,
        mut between: impl FnMut(),
    ) -> io::Result<(BTreeMap<LockName, KnownRun>, usize)> {
        let mut runs = BTreeMap::<LockName, KnownRun>::new();
        let mut unread = self.each_name_file(&STAMPS, |name, bytes| {
            runs.entry(name).or_default().add_stamp(bytes, now_ms);
            between();
        })?;
        unread += self.each_name_file(&ENDS, |name, bytes| {
            runs.entry(name).or_default().add_end(bytes, now_ms);
            between();
        })?;
        runs.retain(|_, known| known.has_run());
        Ok((runs, unread))
    }

    /// What is known of the runs under one name, for display only.
    ///
    /// # Errors
    /// If one of its files cannot be read.
    pub(crate) fn run(&self, name: &LockName, now_ms: i64) -> io::Result<Option<KnownRun>> {
        let read = |kind| match NameFile::of(self, kind, name).read() {
            Err(error) if daemon_dir::is_no_file(&error) => Ok(Vec::new()),
            read => read.map(Option::unwrap_or_default),
        };
        let mut known = KnownRun::default();
        known.add_stamp(&read(&STAMPS)?, now_ms);
        known.add_end(&read(&ENDS)?, now_ms);
        Ok(known.has_run().then_some(known))
    }
}

/// Changes a file, unless somebody else's text is there. Creates the file if `create` is set.
fn update(file: &NameFile<'_>, create: bool, change: impl FnOnce(Written) -> Written) -> Result<(), Cause> {
    let opened = match create {
        true => Some(file.open_or_create()?),
        false => file.open().map_err(|error| Cause::io(Operation::WriteStamp, &error))?,
    };
    let Some(opened) = opened else { return Ok(()) };
    let before = ENDS.read(&opened).map_err(|error| Cause::io(Operation::ReadStamp, &error))?;
    let mut run = change(match content(&before) {
        Content::Foreign => return Err(Cause::ForeignStamp),
        Content::Run(run) => run,
        Content::Nothing => Written::default(),
    });
    loop {
        let text = json_text(HEAD, &run);
        if text.len() <= ENDS.bytes_max || !run.jobs.shorten() {
            return file.write(&opened, &text);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::*;
    use crate::daemon::scheduled::records::stamp_text::text_without_period;
    use distrilock_engine::steps::call::CallResult;

    const DAY_MS: u64 = 86_400_000;

    fn on(host: Option<&str>) -> Runner<'_> {
        Runner { session: SessionId(1), host, pid: None }
    }

    /// More jobs share a name than its file has room for. The file stays one that earlier releases
    /// accept, no job forgets its run, and the latest six count for no other job.
    #[test]
    fn many_jobs_under_one_name() {
        let directory = tempfile::tempdir().unwrap();
        let files = Files::new(directory.path().to_owned());
        let job = |number: u32| JobKey(u32::MAX - number);
        let has_run = |job| files.stamp(&name("n"), Some(Run::asking_for(job))) != CallResult::Stamp(None);
        for number in 0..30 {
            tell(&files, "n", Run { job: Some(job(number)), ..ended(1000 + number, 900, 0) });
            assert!((0..=number).map(job).all(has_run), "{number}");
            assert!(number >= 6 || !has_run(JobKey(0)), "{number}");
            assert!(fs::read(directory.path().join(".distrilock/ends/n.end")).unwrap().len() <= 512);
        }
    }

    fn name(text: &str) -> LockName {
        LockName::parse(text.as_bytes()).unwrap()
    }

    fn ended(age_ms: u32, took_ms: u32, status: u8) -> Run {
        Run { state: Some(RunState::Ended { took_ms, status }), ..Run::new(age_ms, DAY_MS) }
    }

    /// A holder tells of a run, as a daemon has it carried out.
    fn tell(files: &Files, lock: &str, run: Run) {
        assert!(matches!(files.stamp(&name(lock), Some(run)), CallResult::Stamp(_)), "{run:?}");
        files.keep_end(&name(lock), &run, on(Some("web2"))).unwrap();
    }

    fn known(directory: &Path, lock: &str) -> Option<KnownRun> {
        let files = Files::new(directory.to_owned());
        let now_ms = files.time_ms().unwrap();
        let known = files.run(&name(lock), now_ms).unwrap();
        let (mut all, unread) = files.runs(now_ms, || ()).unwrap();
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
        let files = Files::new(directory.path().to_owned());
        assert_eq!(known(directory.path(), "n"), None);
        tell(&files, "n", Run { state: Some(RunState::Begun), ..Run::new(1000, DAY_MS) });
        let known_run = known(directory.path(), "n").unwrap();
        let latest = known_run.latest.as_ref().unwrap();
        assert_eq!((latest.host.as_deref(), latest.period_ms, latest.end), (Some("web2"), DAY_MS, None));
        assert_eq!(known_run.last, Some((latest.age_ms, DAY_MS)));
        assert!((1000..60_000).contains(&latest.age_ms) && known_run.is_of_job(), "{latest:?}");
        tell(&files, "n", ended(13_000, 12_000, 3));
        let latest = known(directory.path(), "n").unwrap().latest.unwrap();
        assert_eq!(latest.end, Some(RunEnd { took_ms: 12_000, status: 3 }));
        // Earlier releases accept exactly this.
        let stamp = fs::read_to_string(directory.path().join(".distrilock/stamps/n.run")).unwrap();
        let words: Vec<&str> = stamp.split([' ', '\n']).collect();
        let [_, _, began, "00000000000086400000", ""] = &words[..] else { panic!("{stamp:?}") };
        assert!(stamp.starts_with("distrilock run ") && began.len() == 20, "{stamp:?}");
        assert!((13_000..70_000).contains(&latest.age_ms), "{latest:?}");
        tell(&files, "n", Run::new(0, DAY_MS));
        assert!(matches!(known(directory.path(), "n").unwrap(), KnownRun { last: Some(_), latest: None, .. }));
    }

    /// The daemon has hung for a minute when the end of a run is told: neither the stamp nor the
    /// beginning of the run moves, and the host stays.
    #[test]
    fn a_late_end_moves_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let files = Files::new(directory.path().to_owned());
        tell(&files, "n", Run { state: Some(RunState::Begun), ..Run::new(60_000, DAY_MS) });
        let stamp = fs::read(directory.path().join(".distrilock/stamps/n.run")).unwrap();
        let late = Run { counts: false, ..ended(1000, 900, 3) };
        files.stamp(&name("n"), Some(late));
        files.keep_end(&name("n"), &late, on(None)).unwrap();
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
        let files = Files::new(directory.path().to_owned());
        let failed = Run { counts: false, ..ended(5000, 4000, 1) };
        tell(&files, "n", failed);
        let known_run = known(directory.path(), "n").unwrap();
        assert!(known_run.last.is_none() && known_run.is_of_job());
        assert_eq!(known_run.latest.unwrap().end, Some(RunEnd { took_ms: 4000, status: 1 }));
        assert_eq!(files.stamp(&name("n"), None), CallResult::Stamp(None));
        tell(&files, "n", ended(60_000, 60_000, 0));
        tell(&files, "n", failed);
        let KnownRun { last: Some((last_ms, _)), latest: Some(latest), .. } = known(directory.path(), "n").unwrap()
        else {
            panic!("both are known");
        };
        assert!(last_ms > latest.age_ms && latest.end.is_some_and(|end| end.status == 1), "{last_ms} {latest:?}");
        tell(&files, "n", Run::new(u32::MAX, 0));
        assert_eq!(known(directory.path(), "n"), None);
        files.keep_end(&name("other"), &Run::new(u32::MAX, 0), on(None)).unwrap();
        assert!(!directory.path().join(".distrilock/ends/other.end").exists(), "there was nothing to forget");
    }

    /// A reader without the lock sees the runs that are remembered, with the time between them, and
    /// no other files; a link does not lead out of the directory.
    #[test]
    fn runs_are_shown() {
        let directory = tempfile::tempdir().unwrap();
        let files = Files::new(directory.path().to_owned());
        let now_ms = files.time_ms().unwrap();
        assert!(files.runs(now_ms, || ()).unwrap().0.is_empty());
        files.stamp(&name("n"), Some(Run::new(60_000, 90_000)));
        files.stamp(&name("forgotten"), Some(Run::new(u32::MAX, 1)));
        let folder = directory.path().join(".distrilock/stamps");
        fs::write(folder.join("notes.run"), "my notes").unwrap();
        fs::write(folder.join("a b.run"), stamp_text::text(now_ms, 1)).unwrap();
        fs::write(folder.join("other"), stamp_text::text(now_ms, 1)).unwrap();
        fs::write(directory.path().join("outside"), stamp_text::text(now_ms, 1)).unwrap();
        std::os::unix::fs::symlink(directory.path().join("outside"), folder.join("link.run")).unwrap();
        fs::write(folder.join("old.run"), text_without_period(now_ms)).unwrap();
        let runs: Vec<_> = files.runs(now_ms + 1000, || ()).unwrap().0.into_iter().collect();
        let [(n, KnownRun { last: Some((age_ms, 90_000)), latest: None, .. }), (old, of_old)] = &runs[..] else {
            panic!("{runs:?}")
        };
        assert!(n.as_str() == "n" && (1000..=61_000).contains(age_ms), "{runs:?}");
        assert_eq!((old.as_str(), of_old.last, of_old.is_of_job()), ("old", Some((1000, 0)), false));
    }

    /// A torn text says nothing, and the next run replaces it, as it does one of a later version. A
    /// text that somebody else wrote stays, and so does what a link leads to.
    #[test]
    fn what_is_no_end() {
        let directory = tempfile::tempdir().unwrap();
        let files = Files::new(directory.path().to_owned());
        tell(&files, "n", ended(0, 0, 7));
        let path = end_of(directory.path());
        let whole = fs::read(&path).unwrap();
        let mut forged = whole.clone();
        *forged.last_mut().unwrap() ^= 1;
        let later = String::from_utf8(whole.clone()).unwrap().replace("end 1", "end 2").into_bytes();
        let torn = (0..whole.len()).map(|length| whole[..length].to_vec());
        for bytes in torn.chain([forged, later, vec![0; 100]]) {
            fs::write(&path, &bytes).unwrap();
            assert_eq!(known(directory.path(), "n").unwrap().latest, None, "{bytes:?}");
            tell(&files, "n", ended(0, 0, 8));
            assert!(known(directory.path(), "n").unwrap().latest.is_some(), "{bytes:?}");
        }
        let outside = directory.path().join("outside");
        fs::write(&outside, "").unwrap();
        let refused = |what: &str| {
            let fault = files.keep_end(&name("n"), &ended(0, 0, 9), on(None)).expect_err(what);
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
        refused("a second name");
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
        fn any_bytes(bytes: Vec<u8>) {
            let is_ours = content(&bytes) != Content::Foreign;
            proptest::prop_assert!(!is_ours || bytes.iter().all(|byte| *byte == 0) || b"distrilock end ".starts_with(&bytes));
        }

        /// Every run is read as it was written, whatever was there before, and fits.
        #[test]
        fn round_trip(
            began_ms in 0..i64::MAX,
            period_ms: u64,
            counts: bool,
            host in proptest::option::of("[\"\\\\a-z]{0,64}"),
            end: Option<(u64, u8)>,
        ) {
            let end = end.map(|(took_ms, status)| RunEnd { took_ms, status });
            let (by, mut jobs) = (Some((SessionId(u64::MAX), Some(u32::MAX))), ByJob::default());
            jobs.note(began_ms);
            let run = Written { began_ms, period_ms, counts, host, end, ended_ms: Some(began_ms), job: Some(JobKey(u32::MAX)), by, jobs };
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
        let files = RunFiles { now_ms: 3_600_000, stamp_ms: 0, latest };
        let holder = Runner { session: SessionId(1), host: Some("db1"), pid: None };
        let job = files.of_job(JobKey(1), true);
        assert!(job.is_run_by(holder, 3_599_000) && !job.is_run_by(holder, 60_000));
    }
}
