//! Writes a name's end file (`end_text`) and its key file (`keys`), for a holder of the name's
//! lock. A run that is to be shown reports when it begins and again when it ends, so a run that was
//! cut off is known too.
//!
//! | function | called when |
//! |---|---|
//! | [`keep_end`] | a holder reports a run with the op `stamp` |
//! | [`keep_report`], [`update_keys`] | a holder takes a step of the op `once` |
//! | [`keep_latest_shown`] | the op `once` has moved the stamp forward without a run |
//! | [`preserve_run_of_unknown_job`] | a job is about to overwrite the stamp |
//!
//! The end file has two parts: the latest run, and in `jobs` the time at which each job of the name
//! last ran (`by_job`). A new run replaces the first, and only adds to the second. What
//! becomes of the latest run depends on the report:
//!
//! | the report | the recorded run | the latest run afterwards |
//! |---|---|---|
//! | has no state, only a stamp | any | the recorded one |
//! | is an end that writes no stamp | is that run's start | the recorded one, with that end |
//! | any other | any | the reported one |

use std::io;

use super::by_job::ByJob;
use super::end_text::{Content, ENDS, EndFile, RunEnd, content};
use super::keys::{KEYS, KeyFile};
use super::run_files::{RunFiles, Runner};
use super::stamp_text::{self, STAMPS};
use crate::daemon::storage::daemon_dir;
use crate::daemon::storage::daemon_dir::name_file::{NameFile, NameFileKind};
use crate::daemon::storage::lock_directory::LockDirectory;
use crate::due::CLOCK_ERROR_MS;
use distrilock_engine::fault::{Cause, Fault, Operation};
use distrilock_engine::{Run, RunState};
use distrilock_protocol::name::LockName;
use distrilock_protocol::want::JobKey;

/// The files of a name's runs. The stamp is deleted last, because it is a valid record by itself.
pub(crate) const RUN: [&NameFileKind; 3] = [&ENDS, &KEYS, &STAMPS];

/// Records in a name's end file what a run has reported: its state, and which job it belongs to. If
/// the report asks the name to forget its runs, the end file and the key file are cleared. The
/// caller holds the name's lock, and has already written the stamp if the run counts.
///
/// # Errors
/// If the file cannot be written. The stamp stays in force.
pub(crate) fn keep_end(lock_dir: &LockDirectory, name: &LockName, run: &Run, runner: Runner<'_>) -> Result<(), Fault> {
    let file = NameFile::new(lock_dir, &ENDS, name);
    // A run that states whether it has begun or ended wants to be shown.
    let is_shown = run.state.is_some();
    let counts_for_a_job = run.counts && run.job.is_some();
    let result = if !is_shown && run.is_forgotten() {
        forget_runs(lock_dir, name, &file)
    } else if is_shown || counts_for_a_job {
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

/// Both files are tried even if one fails.
fn forget_runs(lock_dir: &LockDirectory, name: &LockName, end_file: &NameFile<'_>) -> Result<(), Cause> {
    let spare_bytes = 0;
    let keys_cleared = update_keys(lock_dir, name, IfMissing::Skip, KeyFile::default(), spare_bytes);
    // Like the stamp of forgotten runs, the cleared file has the time 0.
    let end_cleared = update(end_file, IfMissing::Skip, |_| EndFile { counts: true, ..EndFile::default() });
    end_cleared.and(keys_cleared)
}

/// Returns the new content of an end file, given what it had `recorded` and what `run` has just
/// `reported`. The last runs of other jobs are always kept.
fn merge(recorded: EndFile, reported: EndFile, run: &Run) -> EndFile {
    let mut jobs = recorded.jobs.clone();
    if run.counts
        && let Some(job) = run.job
    {
        jobs.add(reported.began_ms, job);
    }
    // A run that does not report its state is not shown, so the recorded one stays.
    let latest = if run.state.is_none() { recorded } else { complete_or_replace(&recorded, reported) };
    EndFile { jobs, ..latest }
}

/// Returns the latest run after a report. If `reported` is only the end of the `recorded` run, the
/// recorded beginning is kept, because it is more exact than the one in the report: the daemon may
/// have hung meanwhile. Any other report replaces the run.
fn complete_or_replace(recorded: &EndFile, reported: EndFile) -> EndFile {
    let reports_only_an_end = !reported.counts && reported.end.is_some();
    let is_unfinished = recorded.end.is_none() && recorded.began_ms > 0;
    // A program may report the end in another session. But if it also began later than the recorded
    // run, that one was cut off, and this is a run whose start was not recorded.
    let is_on_other_host = recorded.host.is_some() && reported.host.is_some() && recorded.host != reported.host;
    let is_of_other_holder = is_on_other_host || (recorded.by.is_some() && recorded.by != reported.by);
    let began_later = reported.began_ms > recorded.began_ms.saturating_add_unsigned(CLOCK_ERROR_MS);
    let is_of_other_job = recorded.job.zip(reported.job).is_some_and(|(its, own)| its != own);
    let is_other_run = is_of_other_holder && (began_later || is_of_other_job);
    if reports_only_an_end && is_unfinished && !is_other_run {
        EndFile { end: reported.end, ended_ms: reported.ended_ms, by: reported.by, ..recorded.clone() }
    } else {
        reported
    }
}

/// Converts a holder's report of a run to the form of the end file, with its ages turned into times
/// on the file system's clock. The result has no runs of jobs; [`merge`] adds those.
fn describe_run(lock_dir: &LockDirectory, name: &LockName, run: &Run, runner: Runner<'_>) -> Result<EndFile, Cause> {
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
    Ok(EndFile {
        began_ms,
        period_ms: run.period_ms,
        counts: run.counts,
        host: runner.host.map(str::to_owned),
        end,
        ended_ms,
        job: run.job,
        by: Some((runner.session, runner.pid)),
        ..EndFile::default()
    })
}

/// What a step of the op `once` says of its run. Times are on the file system's clock.
pub(super) struct Report {
    pub(super) job: JobKey,
    pub(super) began_ms: i64,
    pub(super) period_ms: u64,
    /// The time that the step has written to the stamp, if it has.
    pub(super) stamp_ms: Option<i64>,
    /// How the run has ended, if it has.
    pub(super) end: Option<RunEnd>,
    pub(super) now_ms: i64,
}

/// Records a step of the op `once` in the end file. The caller holds the name's lock.
pub(super) fn keep_report(
    lock_dir: &LockDirectory,
    name: &LockName,
    report: &Report,
    runner: Runner<'_>,
) -> Result<(), Cause> {
    let reported = EndFile {
        began_ms: report.began_ms,
        period_ms: report.period_ms,
        counts: report.stamp_ms == Some(report.began_ms),
        host: runner.host.map(str::to_owned),
        end: report.end,
        ended_ms: report.end.and(Some(report.now_ms)),
        job: Some(report.job),
        by: Some((runner.session, runner.pid)),
        ..EndFile::default()
    };
    update(&NameFile::new(lock_dir, &ENDS, name), IfMissing::Create, |recorded| {
        let mut jobs = recorded.jobs.clone();
        let latest = match report.stamp_ms {
            Some(stamp_ms) => {
                jobs.add(stamp_ms, report.job);
                reported
            }
            None => complete_or_replace(&recorded, reported),
        };
        EndFile { jobs, ..latest }
    })
}

/// Records that `job` has moved its stamp forward without a run, after `before` was read. Every
/// release shows the latest run only if it is later than the stamp, so a failed run would now be
/// hidden. Its `began_ms` therefore moves to just after the stamp, and `earlier_ms` keeps the
/// difference.
pub(super) fn keep_latest_shown(
    lock_dir: &LockDirectory,
    name: &LockName,
    before: &RunFiles,
    job: JobKey,
    stamp_ms: i64,
) -> Result<(), Cause> {
    update(&NameFile::new(lock_dir, &ENDS, name), IfMissing::Create, |mut run| {
        run.jobs.add(stamp_ms, job);
        if before.has_latest() {
            // The stamp no longer has this run's time.
            run.counts = false;
            if run.began_ms <= stamp_ms {
                run.earlier_ms = Some(run.true_began_ms().abs_diff(stamp_ms + 1));
                run.began_ms = stamp_ms + 1;
            }
        }
        run
    })
}

/// Replaces the content of a name's key file. If the file already has lists of keys, it also keeps
/// `spare_bytes` for the next write. It refuses to overwrite somebody else's text. The caller holds
/// the name's lock.
pub(super) fn update_keys(
    lock_dir: &LockDirectory,
    name: &LockName,
    if_missing: IfMissing,
    keys: KeyFile,
    spare_bytes: usize,
) -> Result<(), Cause> {
    let file = NameFile::new(lock_dir, &KEYS, name);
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

/// Reads from a name's end file when each job last ran. If the file is missing or cannot be read,
/// the result is empty, and so the stamp counts for every job.
pub(super) fn read_by_job(lock_dir: &LockDirectory, name: &LockName) -> ByJob {
    let Ok(Some(bytes)) = NameFile::new(lock_dir, &ENDS, name).read() else {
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
        // The current run is written to the same file afterwards, and that write reports a failure.
        let _ =
            update(&NameFile::new(lock_dir, &ENDS, name), IfMissing::Create, |recorded| EndFile { jobs, ..recorded });
    }
}

/// Returns `None` if there is no whole stamp.
fn read_stamp_ms(lock_dir: &LockDirectory, name: &LockName) -> io::Result<Option<i64>> {
    let Some(bytes) = NameFile::new(lock_dir, &STAMPS, name).read()? else {
        return Ok(None);
    };
    match stamp_text::content(&bytes) {
        stamp_text::Content::Run { began_ms, .. } => Ok(Some(began_ms)),
        stamp_text::Content::Nothing | stamp_text::Content::Foreign => Ok(None),
    }
}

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
fn update(file: &NameFile<'_>, if_missing: IfMissing, change: impl FnOnce(EndFile) -> EndFile) -> Result<(), Cause> {
    let Some(opened) = open_to_write(file, if_missing)? else { return Ok(()) };
    let bytes = ENDS.read(&opened).map_err(|error| Cause::io(Operation::ReadStamp, &error))?;
    let recorded = match content(&bytes) {
        Content::Foreign => return Err(Cause::ForeignStamp),
        Content::Run(run) => run,
        Content::Nothing => EndFile::default(),
    };
    let kept_ms = recorded.kept_ms();
    let mut run = change(recorded);
    // Remember the longest period so far, so that the record is not deleted for its age while a job
    // with that period needs it. Forgotten runs need nothing.
    run.longest_ms = if run.began_ms > 0 && kept_ms > run.period_ms { Some(kept_ms) } else { None };
    file.write(&opened, &run.into_text())
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::*;
    use crate::daemon::scheduled::records::run_files::{KnownRun, read_all_runs, read_run};
    use crate::daemon::scheduled::records::stamp::read_or_write_stamp;
    use crate::daemon::scheduled::records::stamp_text::text_without_period;
    use crate::daemon::storage::daemon_dir::retention::Relevance;
    use distrilock_engine::SessionId;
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
        let mut runs: Vec<_> = read_all_runs(&lock_dir, now_ms + 1000, |_| true).unwrap().0.into_iter().collect();
        runs.retain(|(_, known)| known.has_run());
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
}
