//! Stamps: when the last run began under a name, if the run asked to be remembered. Only a holder
//! of the name reads and writes its stamp here, so an exclusive lock keeps others out meanwhile.
//! Shared holders and holders of slots can overwrite each other's stamps. `run_files` also reads a
//! stamp without the lock. It outlives the run, the session and the daemon (`name_file`).
//!
//! A stamp is `.distrilock/stamps/NAME.run`: one line with a time on the file system's clock, which
//! is the file server's where hosts share the directory. So all hosts compare times of one clock;
//! the daemon gives clients only the age. The line also has the intended time between runs
//! (`stamp_text`). docs/internals/decisions/0023 has the reasons. How a run went is in a file of
//! its own (`end_text`), because earlier releases accept nothing else in a stamp.
//!
//! If that clock jumps, one run may be early or late by the same amount.

use std::io;

use super::run_end::{RUN, preserve_run_of_unknown_job, read_by_job};
use super::stamp_text::{Content, STAMPS, content, text};
use crate::daemon::storage::daemon_dir::name_file::NameFile;
use crate::daemon::storage::lock_directory::LockDirectory;
use distrilock_engine::fault::{Cause, Fault, Operation};
use distrilock_engine::steps::call::CallResult;
use distrilock_engine::time::Millis;
use distrilock_engine::{Run, RunState};
use distrilock_protocol::name::LockName;
use distrilock_protocol::want::JobKey;

/// Performs the engine's `Stamp` call. If `run` counts as a run of the name, it is written to the
/// stamp; otherwise the stamp is only read. Returns the age of the last run that counts. The caller
/// holds the name's lock.
///
/// A `stamp` request names its job by listing the job's `locks`, from which `run_of_job` computes
/// `run.job`. Without `locks`, that is `None`.
pub(crate) fn read_or_write_stamp(lock_dir: &LockDirectory, name: &LockName, run: Option<Run>) -> CallResult {
    let stamp = NameFile::new(lock_dir, &STAMPS, name);
    let result = match run {
        Some(run) if run.counts => write_stamp(lock_dir, name, run),
        // This run will count only if it succeeds. It has to learn now, before it starts its work,
        // if its success could not be recorded. The protocol promises that only to a request that
        // names its job. Any other learns of a lack of room only when it records its success.
        Some(Run { state: Some(RunState::Begun), job: Some(job), .. }) => {
            reserve_stamp(&stamp).and_then(|()| read_age_ms(lock_dir, name, &stamp, Some(job)))
        }
        Some(run) => read_age_ms(lock_dir, name, &stamp, run.job),
        None => read_age_ms(lock_dir, name, &stamp, None),
    };
    match result {
        Ok(age_ms) => CallResult::Stamp(age_ms.map(Millis)),
        Err(cause) => CallResult::Failed(Fault { cause, path: stamp.path().to_string_lossy().into() }),
    }
}

/// Creates a stamp that records no run, unless there is one. It takes a place among the limited
/// number of stamps, and a block of the disk, so that a later write does not fail for lack of room.
pub(super) fn reserve_stamp(stamp: &NameFile<'_>) -> Result<(), Cause> {
    let file = stamp.open_or_create(&RUN)?;
    let bytes = STAMPS.read(&file).map_err(|error| Cause::io(Operation::ReadStamp, &error))?;
    if bytes.is_empty() {
        // Every release reads zeros as a stamp that was never written.
        stamp.write(&file, &[0])?;
    }
    Ok(())
}

/// Returns how long ago the last run under a name began, or `None` if none is remembered. With a
/// `job`, runs that are known to be those of other jobs do not count.
/// Without one, forgotten runs give the time since 1970 instead of `None`, as the protocol
/// specifies (docs/reference/protocol.md, "stamp").
fn read_age_ms(
    lock_dir: &LockDirectory,
    name: &LockName,
    stamp: &NameFile<'_>,
    job: Option<JobKey>,
) -> Result<Option<u64>, Cause> {
    let failed = |error: io::Error| Cause::io(Operation::ReadStamp, &error);
    let Some(bytes) = stamp.read().map_err(failed)? else {
        return Ok(None);
    };
    let stamp_ms = match content(&bytes) {
        Content::Run { began_ms, .. } => began_ms,
        Content::Nothing => return Ok(None),
        Content::Foreign => return Err(Cause::ForeignStamp),
    };
    let began_ms = match job {
        Some(job) => read_by_job(lock_dir, name).began_ms(stamp_ms, job),
        None => Some(stamp_ms),
    };
    let Some(began_ms) = began_ms else {
        return Ok(None);
    };
    let now_ms = lock_dir.time_ms().map_err(failed)?;
    // A clock that was set back may be behind the stamp. The distance then counts as the age, so
    // that no stamp lasts forever.
    Ok(Some(now_ms.abs_diff(began_ms)))
}

/// Writes the beginning of `run` to a name's stamp, and returns the age that `run` gives. For a
/// request to forget, that is its special value `u32::MAX`, not the age that a later read finds.
fn write_stamp(lock_dir: &LockDirectory, name: &LockName, run: Run) -> Result<Option<u64>, Cause> {
    let failed = |error: io::Error| Cause::io(Operation::WriteStamp, &error);
    // The clock is read first, so that the time that it takes to make room does not move the run.
    let began_ms = if run.is_forgotten() {
        // No period reaches back to 1970.
        0
    } else {
        let now_ms = lock_dir.time_ms().map_err(failed)?;
        now_ms.saturating_sub(run.age_ms.into())
    };
    write_stamp_at(lock_dir, name, began_ms, run.period_ms, run.job)?;
    Ok(Some(run.age_ms.into()))
}

/// Writes a time to a name's stamp. It refuses to overwrite a file that is not a stamp.
/// Without a `job`, the new stamp counts for every job (`by_job`), so no earlier run is saved.
pub(super) fn write_stamp_at(
    lock_dir: &LockDirectory,
    name: &LockName,
    began_ms: i64,
    period_ms: u64,
    job: Option<JobKey>,
) -> Result<(), Cause> {
    let failed = |error: io::Error| Cause::io(Operation::WriteStamp, &error);
    let stamp = NameFile::new(lock_dir, &STAMPS, name);
    let file = stamp.open_or_create(&RUN)?;
    let previous_bytes = STAMPS.read(&file).map_err(failed)?;
    let previous_ms = match content(&previous_bytes) {
        Content::Foreign => return Err(Cause::ForeignStamp),
        Content::Run { began_ms, .. } => began_ms,
        Content::Nothing => 0,
    };
    if job.is_some() {
        // This comes first, because the stamp may be the only record of the previous run.
        preserve_run_of_unknown_job(lock_dir, name, previous_ms);
    }
    stamp.write(&file, text(began_ms, period_ms).as_bytes())
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};

    use super::super::stamp_text::{TEXT_BYTES, text_without_period};
    use super::*;
    use crate::limits::STAMPS_MAX;

    fn stamp(lock_dir: &LockDirectory, age_ms: Option<u32>) -> CallResult {
        read_or_write_stamp(lock_dir, &LockName::parse(b"n").unwrap(), age_ms.map(|age_ms| Run::new(age_ms, 90_000)))
    }

    /// A stamp has the age that it was given, and grows older from there. Another daemon of the
    /// directory finds it.
    #[test]
    fn a_stamp_is_found_again() {
        let directory = tempfile::tempdir().unwrap();
        let lock_dir = LockDirectory::new(directory.path().to_owned());
        assert_eq!(stamp(&lock_dir, None), CallResult::Stamp(None));
        assert_eq!(stamp(&lock_dir, Some(60_000)), CallResult::Stamp(Some(Millis(60_000))));
        let other = LockDirectory::new(directory.path().to_owned());
        let CallResult::Stamp(Some(Millis(age_ms))) = stamp(&other, None) else { panic!("no stamp") };
        assert!((60_000..120_000).contains(&age_ms), "{age_ms}");
        assert_eq!(stamp(&other, Some(0)), CallResult::Stamp(Some(Millis(0))));
        let CallResult::Stamp(Some(Millis(age_ms))) = stamp(&lock_dir, None) else { panic!("no stamp") };
        assert!(age_ms < 60_000, "{age_ms}");
    }

    /// A stamp of the future, left by a clock that was set back, is as old as it is far away. A
    /// torn one counts as none, and the next write completes it.
    #[test]
    fn future_stamps_age_and_torn_ones_do_not_count() {
        let directory = tempfile::tempdir().unwrap();
        let lock_dir = LockDirectory::new(directory.path().to_owned());
        stamp(&lock_dir, Some(0));
        let path = directory.path().join(".distrilock/stamps/n.run");
        let ahead = lock_dir.time_ms().unwrap() + 3_600_000;
        fs::write(&path, text(ahead, 0)).unwrap();
        let CallResult::Stamp(Some(Millis(age_ms))) = stamp(&lock_dir, None) else { panic!("no stamp") };
        assert!((3_000_000..=3_600_000).contains(&age_ms), "{age_ms}");
        for length in 0..TEXT_BYTES {
            let blank = vec![0; length];
            for torn in [&text(ahead, 0).as_bytes()[..length], &blank] {
                fs::write(&path, torn).unwrap();
                assert_eq!(stamp(&lock_dir, None), CallResult::Stamp(None), "{length}");
                assert_eq!(stamp(&lock_dir, Some(7)), CallResult::Stamp(Some(Millis(7))), "{length}");
                assert_eq!(fs::read(&path).unwrap().len(), TEXT_BYTES, "{length}");
            }
        }
        for far in [text(i64::MAX, u64::MAX), text_without_period(i64::MAX)] {
            fs::write(&path, &far).unwrap();
            assert!(matches!(stamp(&lock_dir, None), CallResult::Stamp(Some(_))), "the end of time is far away");
            // The first version's line was replaced by a longer one when the power was lost.
            fs::write(&path, format!("{far}{}", "\0".repeat(TEXT_BYTES - far.len()))).unwrap();
            assert!(matches!(stamp(&lock_dir, None), CallResult::Stamp(_)), "{far}");
        }
    }

    /// What is not a stamp is refused at once, and neither it nor anything outside of the directory
    /// is touched: another program's text, a huge file, a second name of a file that lies
    /// elsewhere, a link, a FIFO that nobody reads, a directory; and a link in the place of the
    /// directory.
    #[test]
    fn what_is_no_stamp_is_refused_and_left_alone() {
        let directory = tempfile::tempdir().unwrap();
        let lock_dir = LockDirectory::new(directory.path().to_owned());
        stamp(&lock_dir, Some(0));
        let path = directory.path().join(".distrilock/stamps/n.run");
        let outside = directory.path().join("outside");
        fs::write(&outside, text(0, 0)).unwrap();
        let refused = |what: &str| {
            let causes = [None, Some(0)].map(|age_ms| match stamp(&lock_dir, age_ms) {
                CallResult::Failed(fault) => fault.cause,
                result => panic!("{what}: {result:?}"),
            });
            assert_eq!(fs::read(&outside).unwrap(), text(0, 0).as_bytes(), "{what}");
            causes
        };
        let huge = format!("{}{}", text(0, 0), "x".repeat(1 << 20));
        for foreign in ["my notes", &huge] {
            fs::write(&path, foreign).unwrap();
            assert_eq!(refused(foreign), [Cause::ForeignStamp, Cause::ForeignStamp]);
            assert_eq!(fs::read(&path).unwrap(), foreign.as_bytes());
        }
        fs::remove_file(&path).unwrap();
        fs::hard_link(&outside, &path).unwrap();
        refused("a second name");
        fs::remove_file(&path).unwrap();
        std::os::unix::fs::symlink(&outside, &path).unwrap();
        refused("a link");
        fs::remove_file(&path).unwrap();
        nix::unistd::mkfifo(&path, nix::sys::stat::Mode::S_IRWXU).unwrap();
        refused("a FIFO");
        fs::remove_file(&path).unwrap();
        fs::create_dir(&path).unwrap();
        refused("a directory");
        let elsewhere = tempfile::tempdir().unwrap();
        fs::remove_dir_all(path.parent().unwrap()).unwrap();
        std::os::unix::fs::symlink(elsewhere.path(), path.parent().unwrap()).unwrap();
        refused("a link in the place of the folder");
        assert_eq!(fs::read_dir(elsewhere.path()).unwrap().count(), 0);
    }

    /// The number of stamps has a limit; those that exist can still be renewed.
    #[test]
    fn stamps_have_a_limit() {
        let directory = tempfile::tempdir().unwrap();
        let lock_dir = LockDirectory::new(directory.path().to_owned());
        stamp(&lock_dir, Some(0));
        for n in 1..STAMPS_MAX {
            File::create(directory.path().join(format!(".distrilock/stamps/x{n}.run"))).unwrap();
        }
        assert_eq!(stamp(&lock_dir, Some(0)), CallResult::Stamp(Some(Millis(0))));
        let new = read_or_write_stamp(&lock_dir, &LockName::parse(b"m").unwrap(), Some(Run::new(0, 0)));
        let CallResult::Failed(fault) = new else { panic!("too many") };
        assert_eq!(fault.cause, Cause::StampsFull);
    }
}
