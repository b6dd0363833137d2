//! [`LockedStep`]: carries out one step of the op `once` on a name's three files, for a holder of
//! the name's lock. The *stamp* has the time of the job's last run that counts, the *key file* the
//! periods or keys that it has served, and the *end file* how the latest run went.
//!
//! A run *counts* if it makes later runs for the same period or key needless. It counts from its
//! `begin`, or with the options `success` or `join` only from an `end` with status 0.
//!
//! | step | stamp | key file | end file |
//! |---|---|---|---|
//! | `check`: is the run due? | read | read | read |
//! | `begin` of a run that will count at its end | room is reserved | room is reserved | running |
//! | `begin` or `end` from which the run counts | written | key is added | running, or ended |
//! | any other `end` | | | ended |
//! | `undo`: the work could not be started | set back | key is removed | ended with status 69 |
//!
//! The files are written in the order of the columns. If only the stamp gets written, a calendar
//! run still counts, as a run without a key. Before all that, a run that replaces a failed or late
//! one keeps it in the key file (`outgoing_run`).
//!
//! Two rules for times keep earlier releases working, which know no keys:
//!
//! - They decide by the stamp. So a daily run at 9:00 *backdates* it to just before midnight, as
//!   they do, while the end file says 9:00. A `check` that skips a calendar run may move the
//!   stamp too ([`LockedStep::advance_stamp`]).
//! - Every release *shows* the end file's run in lists only if it has the stamp's own time, or is
//!   later. So a start that would be hidden is recorded as 1 ms after the stamp.

use std::io;

use super::served_keys::KeyChange;
use super::{NOT_STARTED, OnceCall};
use crate::daemon::scheduled::records::end_text::{ENDS, RunEnd};
use crate::daemon::scheduled::records::keys::{KEYS, KeyFile, Latest};
use crate::daemon::scheduled::records::run_end::{IfMissing, Report, keep_latest_shown, keep_report, update_keys};
use crate::daemon::scheduled::records::run_files::{RunFiles, Runner, read_files};
use crate::daemon::scheduled::records::stamp::{reserve_stamp, write_stamp_at};
use crate::daemon::scheduled::records::stamp_text::STAMPS;
use crate::daemon::storage::daemon_dir::name_file::{NameFile, NameFileKind};
use crate::daemon::storage::lock_directory::LockDirectory;
use crate::due::{CLOCK_ERROR_MS, CLOCK_SKEW_MS_MAX, Serves};
use distrilock_engine::fault::{Cause, Fault, Operation};
use distrilock_protocol::v1::{OnceReply, OnceStep};

/// By how much the key file can grow when a run counts: the longest key in JSON, and a new list.
const SUCCESS_BYTES_MAX: usize = 512;

/// The room that any other write of the key file reserves.
const NO_SPARE_BYTES: usize = 0;

pub(crate) struct LockedStep<'a> {
    pub(crate) call: &'a OnceCall,
    pub(crate) lock_dir: &'a LockDirectory,
    pub(crate) runner: Runner<'a>,
    /// Takes the failures that do not keep the step from counting.
    pub(crate) log: &'a dyn Fn(&Fault),
}

impl LockedStep<'_> {
    /// Carries out the step on the name's files. It may be repeated after a failure.
    pub(crate) fn take(&self) -> Result<OnceReply, Fault> {
        let call = self.call;
        let mut files = self.read()?;
        let began_ms = call.began_ms(&files);
        self.keep_incidents(&mut files, began_ms);
        let files = &files;
        let counts_at_end = call.request.run.success || call.request.run.join;
        match call.request.step {
            // A `look` does not come here: `session::once` answers it without the lock.
            OnceStep::Look { .. } | OnceStep::Check { .. } => return Ok(self.check(files, began_ms)),
            OnceStep::Begin if counts_at_end => self.begin_without_counting(files, began_ms)?,
            OnceStep::Begin => self.count(files, began_ms, None)?,
            OnceStep::End { status: 0, took_ms } if counts_at_end => {
                self.count(files, began_ms, Some(RunEnd { took_ms, status: 0 }))?;
            }
            OnceStep::End { status, took_ms } => {
                let began_ms = shown_start_ms(began_ms, files.stamp_ms, files);
                self.write_end(&Report { end: Some(RunEnd { took_ms, status }), ..call.report(files, began_ms) });
            }
            OnceStep::Undo { previous_ms } => self.undo(files, began_ms, previous_ms)?,
        }
        let mut reply = call.reply();
        if call.request.step == OnceStep::Begin {
            reply.notices = call.notices_at_start(files);
        }
        Ok(reply)
    }

    /// Writes the name's incidents if this step changes them, and updates `files`. This comes
    /// first, because the other writes erase the outgoing run. A failure does not stop the job.
    fn keep_incidents(&self, files: &mut RunFiles, began_ms: i64) {
        let incidents = self.call.incidents(files, began_ms, self.runner);
        if incidents == files.keys.incidents || files.are_keys_unread {
            return;
        }
        let key_file = KeyFile { incidents, ..files.keys.clone() };
        let lock = &self.call.request.lock;
        match update_keys(self.lock_dir, lock, IfMissing::Create, key_file.clone(), NO_SPARE_BYTES) {
            Ok(()) => files.keys = key_file,
            // The later writes go without them, since it may be just these that find no room.
            Err(cause) => (self.log)(&self.fault(&KEYS)(cause)),
        }
    }

    /// Answers whether the run is due. One that is already served may still move the stamp.
    fn check(&self, files: &RunFiles, began_ms: i64) -> OnceReply {
        // This run has the lock, so no other one does.
        let is_other_running = false;
        let mut reply = self.call.judge(files, is_other_running);
        let (keys, other_jobs) = self.call.count_keys_and_other_jobs(files);
        reply.keys = keys as u64;
        reply.other_jobs = other_jobs as u64;
        if reply.served {
            self.tolerate(self.advance_stamp(files, began_ms));
        }
        reply
    }

    /// Records the start of a run that will count only if it succeeds. It has to learn now if there
    /// is no room to record that success, so the room is reserved.
    fn begin_without_counting(&self, files: &RunFiles, began_ms: i64) -> Result<(), Fault> {
        reserve_stamp(&self.file(&STAMPS)).map_err(self.fault(&STAMPS))?;
        let began_ms = shown_start_ms(began_ms, files.stamp_ms, files);
        let key_file = KeyFile { latest: self.call.as_latest(files, began_ms), ..self.call.keys_before_attempt(files) };
        self.write_keys(files, key_file, SUCCESS_BYTES_MAX)?;
        self.write_end(&self.call.report(files, began_ms));
        Ok(())
    }

    /// Records this run as one that counts, in all three files. `end` is how it ended, if it has.
    fn count(&self, files: &RunFiles, mut began_ms: i64, end: Option<RunEnd>) -> Result<(), Fault> {
        let call = self.call;
        let mut stamp_ms = began_ms.saturating_sub_unsigned(call.serves.backdating_ms()).max(1);
        if let Serves::Calendar(_) = call.serves
            && let Some(last) = files.last_counted_run(call.job)
            && (stamp_ms..=files.now_ms).contains(&last.stamp_ms)
        {
            // The stamp is later already, as after a run further east or for a stated key. It must
            // not move back, or earlier releases would run that period again. It must change,
            // though, or it would still be taken for that of the other run.
            stamp_ms = last.stamp_ms + 1;
            // The run is shown only if it is later than the stamp.
            began_ms = began_ms.max(stamp_ms + 1);
        }
        self.write_stamp(stamp_ms)?;
        let mut key_file = call.changed_keys(files, KeyChange::Add, stamp_ms);
        key_file.latest = call.as_latest(files, began_ms);
        let keys_written = self.write_keys(files, key_file, NO_SPARE_BYTES);
        // Even if the key is not recorded, the end file has to say whose stamp that is.
        self.write_end(&Report { stamp_ms: Some(stamp_ms), end, ..call.report(files, began_ms) });
        keys_written
    }

    /// Takes back a `begin` that has counted. The stamp returns to the job's previous run, which
    /// began `previous_age_ms` ago, or to 0 if there was none.
    fn undo(&self, files: &RunFiles, began_ms: i64, previous_age_ms: Option<u64>) -> Result<(), Fault> {
        let call = self.call;
        let about_ms = previous_age_ms.map_or(0, |age_ms| files.now_ms.saturating_sub_unsigned(age_ms).max(0));
        let stamp_ms = call.exact_stamp_ms(files, about_ms);
        let began_ms = shown_start_ms(began_ms, stamp_ms, files);
        self.write_stamp(stamp_ms)?;
        let mut key_file = call.changed_keys(files, KeyChange::Remove, stamp_ms);
        key_file.latest = call.as_latest(files, began_ms);
        let keys_written = self.write_keys(files, key_file, NO_SPARE_BYTES);
        // Even if the key is not removed, the end file has to say whose stamp that is.
        self.write_end(&Report { stamp_ms: Some(stamp_ms), end: Some(NOT_STARTED), ..call.report(files, began_ms) });
        keys_written
    }

    /// Moves the stamp on to the start of this host's period, when a calendar run is skipped
    /// because a host further east has served that period.
    ///
    /// For example, Tokyo has served 2 January, and stamped its own midnight. That is still
    /// 1 January in Berlin, where an earlier release would therefore run the job again. So a Berlin
    /// host that skips the day stamps Berlin's midnight, as its run would have.
    fn advance_stamp(&self, files: &RunFiles, began_ms: i64) -> Result<(), Fault> {
        let call = self.call;
        if !matches!(call.serves, Serves::Calendar(_)) || call.wrong_clock_ms(files).is_some() {
            return Ok(());
        }
        let Some(last) = files.last_counted_run(call.job) else { return Ok(()) };
        let stamp_ms = began_ms.saturating_sub_unsigned(call.serves.backdating_ms());
        let is_already_stamped = stamp_ms < last.stamp_ms.saturating_add_unsigned(CLOCK_SKEW_MS_MAX);
        if is_already_stamped {
            return Ok(());
        }
        self.write_stamp(stamp_ms)?;
        self.write_keys(files, call.changed_keys(files, KeyChange::Add, stamp_ms), NO_SPARE_BYTES)?;
        keep_latest_shown(self.lock_dir, &call.request.lock, files, call.job, stamp_ms).map_err(self.fault(&ENDS))
    }

    fn read(&self) -> Result<RunFiles, Fault> {
        let stamp = self.read_bytes(&STAMPS)?;
        // An end file that cannot be read is like none: the stamp then counts for every job.
        let end = self.read_bytes(&ENDS).unwrap_or_default();
        let keys = self.read_keys();
        let are_keys_unread = keys.is_err();
        let keys = self.unless_stamp_suffices(keys)?;
        let now_ms = self.lock_dir.time_ms().map_err(|error| self.read_fault(&STAMPS, &error))?;
        let mut files = read_files(now_ms, &stamp, &end, keys);
        files.are_keys_unread = are_keys_unread;
        Ok(files)
    }

    fn read_keys(&self) -> Result<KeyFile, Fault> {
        let bytes = self.read_bytes(&KEYS)?;
        KeyFile::parse(&bytes).ok_or(Cause::ForeignStamp).map_err(self.fault(&KEYS))
    }

    /// A missing file reads as empty.
    fn read_bytes(&self, kind: &'static NameFileKind) -> Result<Vec<u8>, Fault> {
        self.file(kind).read().map(Option::unwrap_or_default).map_err(|error| self.read_fault(kind, &error))
    }

    fn write_stamp(&self, stamp_ms: i64) -> Result<(), Fault> {
        let OnceCall { request, job, serves, .. } = self.call;
        write_stamp_at(self.lock_dir, &request.lock, stamp_ms, serves.period_ms(), Some(*job))
            .map_err(self.fault(&STAMPS))
    }

    /// Replaces the key file, and keeps `spare_bytes` of room for the next write.
    fn write_keys(&self, before: &RunFiles, key_file: KeyFile, spare_bytes: usize) -> Result<(), Fault> {
        let call = self.call;
        let run = &call.request.run;
        // The new content lacks whatever the file has, such as the keys of other jobs.
        if before.are_keys_unread {
            return Ok(());
        }
        // Create no key file for a job that has nothing to put into it.
        let needs_file = call.serves.key().is_some() || run.late_after_ms.is_some() || run.never_late;
        if !needs_file && before.keys == KeyFile::default() {
            return Ok(());
        }
        let written = update_keys(self.lock_dir, &call.request.lock, IfMissing::Create, key_file, spare_bytes);
        self.unless_stamp_suffices(written.map_err(self.fault(&KEYS)))
    }

    /// Writes the end file. A failure is only logged, since the run counts without that file.
    fn write_end(&self, report: &Report) {
        let written = keep_report(self.lock_dir, &self.call.request.lock, report, self.runner);
        self.tolerate(written.map_err(self.fault(&ENDS)));
    }

    /// Passes on a failure of the key file only to a run with the user's key. Any other run can do
    /// with the stamp, as it does at an earlier release, so its failure is only logged.
    fn unless_stamp_suffices<T: Default>(&self, result: Result<T, Fault>) -> Result<T, Fault> {
        match result {
            Err(fault) if !matches!(self.call.serves, Serves::Key(_)) => {
                (self.log)(&fault);
                Ok(T::default())
            }
            result => result,
        }
    }

    fn tolerate(&self, result: Result<(), Fault>) {
        if let Err(fault) = result {
            (self.log)(&fault);
        }
    }

    fn file(&self, kind: &'static NameFileKind) -> NameFile<'_> {
        NameFile::new(self.lock_dir, kind, &self.call.request.lock)
    }

    fn read_fault(&self, kind: &'static NameFileKind, error: &io::Error) -> Fault {
        self.fault(kind)(Cause::io(Operation::ReadStamp, error))
    }

    fn fault(&self, kind: &'static NameFileKind) -> impl Fn(Cause) -> Fault {
        move |cause| Fault { cause, path: self.file(kind).path().to_string_lossy().into() }
    }
}

/// The start with which to record a run that leaves another run's time in the stamp. That run may
/// have overtaken this one, during its `--jitter` or its wait for the lock, and would then hide it.
fn shown_start_ms(began_ms: i64, stamp_ms: i64, files: &RunFiles) -> i64 {
    // Another daemon's reading of the clock may be a little ahead of ours.
    let now_at_most_ms = files.now_ms.saturating_add_unsigned(CLOCK_ERROR_MS);
    if (began_ms..=now_at_most_ms).contains(&stamp_ms) { stamp_ms + 1 } else { began_ms }
}

/// What the files record of a run. Times are on the file system's clock.
impl OnceCall {
    /// The start with which the run is recorded.
    fn began_ms(&self, files: &RunFiles) -> i64 {
        // The time 0 means "no run". A stamp is therefore at least 1, and a start at least 2, which
        // is later than any stamp that was raised to 1.
        let began_ms = files.now_ms.saturating_sub_unsigned(self.request.age_ms).max(2);
        if let Serves::Key(_) | Serves::Time(_) = self.serves
            && let Some(last) = files.last_counted_run(self.job)
            && (began_ms..=files.now_ms).contains(&last.stamp_ms)
        {
            // Another run has been stamped since this one began. A run that is not later than the
            // stamp is not shown, so nobody would hear of its failure, and a stamp that moves back
            // voids the keys. So this one is recorded as beginning just after that stamp.
            return last.stamp_ms + 1;
        }
        began_ms
    }

    /// The end file's record of this run, as one that has neither written the stamp nor ended.
    fn report(&self, files: &RunFiles, began_ms: i64) -> Report {
        let period_ms = self.serves.period_ms();
        Report { job: self.job, began_ms, period_ms, stamp_ms: None, end: None, now_ms: files.now_ms }
    }

    fn as_latest(&self, files: &RunFiles, began_ms: i64) -> Latest {
        let run = &self.request.run;
        let key = self.trusted_key(files).map(str::to_owned);
        Latest { began_ms, key, late_after_ms: run.late_after_ms, never_late: run.never_late }
    }
}
