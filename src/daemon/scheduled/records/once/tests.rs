//! The steps of the op `once` on real files. The runs lie in the past, since a request says how
//! long ago its run began.

use std::fs;
use std::path::PathBuf;

use tempfile::TempDir;

use super::OnceCall;
use super::locked_step::LockedStep;
use crate::daemon::scheduled::records::keys::KEYS;
use crate::daemon::scheduled::records::run_end::{Report, keep_end, keep_report};
use crate::daemon::scheduled::records::run_files::{RunFiles, Runner, read_run};
use crate::daemon::scheduled::records::stamp::{read_or_write_stamp, write_stamp_at};
use crate::daemon::storage::daemon_dir::retention::Relevance;
use crate::daemon::storage::lock_directory::LockDirectory;
use crate::due::FOREVER_MS;
use distrilock_engine::fault::Fault;
use distrilock_engine::{Run, RunState, SessionId};
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{CalendarUnit, OnceReply, OnceRequest, OnceRun, OnceStep};
use distrilock_protocol::want::JobKey;

const HOUR_MS: i64 = 3_600_000;
const DAY_MS: u64 = 86_400_000;

const CHECK: OnceStep = OnceStep::Check { waited_ms: 0 };

/// The files of the name `job`. Hours count from a midnight at UTC, ten days ago.
struct Site {
    directory: TempDir,
    lock_dir: LockDirectory,
    midnight_ms: i64,
}

fn name() -> LockName {
    LockName::parse(b"job").unwrap()
}

/// Each hour has its own session.
fn runner(hour: i64) -> Runner<'static> {
    Runner { session: SessionId(hour.unsigned_abs()), host: Some("web1"), pid: None }
}

fn for_key(key: &str) -> OnceRun {
    OnceRun { key: Some(key.to_owned()), ..OnceRun::default() }
}

fn every_day() -> OnceRun {
    OnceRun { every_ms: Some(DAY_MS), ..OnceRun::default() }
}

fn per_date(offset_hours: i32) -> OnceRun {
    OnceRun { per: Some(CalendarUnit::Day), offset_s: Some(offset_hours * 3600), ..OnceRun::default() }
}

/// The same run of another job, which has a second name.
fn with_tape(run: OnceRun) -> OnceRun {
    OnceRun { names: vec!["job".to_owned(), "tape".to_owned()], ..run }
}

fn on_success(run: OnceRun) -> OnceRun {
    OnceRun { success: true, ..run }
}

fn end(status: u8) -> OnceStep {
    OnceStep::End { status, took_ms: 1000 }
}

impl Site {
    fn new() -> Self {
        let directory = TempDir::new().unwrap();
        let lock_dir = LockDirectory::new(directory.path().to_owned());
        let today = lock_dir.time_ms().unwrap() / (24 * HOUR_MS);
        Self { directory, lock_dir, midnight_ms: (today - 10) * 24 * HOUR_MS }
    }

    fn time_ms(&self, hour: i64) -> i64 {
        self.midnight_ms + hour * HOUR_MS
    }

    fn age_ms(&self, hour: i64) -> u64 {
        self.lock_dir.time_ms().unwrap().abs_diff(self.time_ms(hour))
    }

    /// The host's clock is right, unless `run` has its own time.
    fn call(&self, hour: i64, run: &OnceRun, step: OnceStep) -> OnceCall {
        let mut run = run.clone();
        if run.per.is_some() && run.at_ms.is_none() {
            run.at_ms = Some(self.time_ms(hour).unsigned_abs());
        }
        OnceCall::new(OnceRequest { lock: name(), run, step, age_ms: self.age_ms(hour) }, false).unwrap()
    }

    fn step_with_log(&self, hour: i64, run: &OnceRun, step: OnceStep, log: &dyn Fn(&Fault)) -> OnceReply {
        let call = &self.call(hour, run, step);
        LockedStep { call, lock_dir: &self.lock_dir, runner: runner(hour), log }.take().unwrap()
    }

    fn step(&self, hour: i64, run: &OnceRun, step: OnceStep) -> OnceReply {
        self.step_with_log(hour, run, step, &|fault| panic!("{fault:?}"))
    }

    fn run(&self, hour: i64, run: &OnceRun, status: u8) {
        self.step(hour, run, OnceStep::Begin);
        self.step(hour, run, end(status));
    }

    fn is_due(&self, hour: i64, run: &OnceRun) -> bool {
        self.step(hour, run, CHECK).due.unwrap()
    }

    /// Writes only the stamp, as an earlier release does.
    fn stamp(&self, time_ms: i64) {
        write_stamp_at(&self.lock_dir, &name(), time_ms, DAY_MS, None).unwrap();
    }

    /// Reports with the op `stamp` that a run has just failed, without saying of which job.
    fn fail_as_unknown_job(&self) {
        let state = Some(RunState::Ended { took_ms: 1, status: 3 });
        keep_end(&self.lock_dir, &name(), &Run { state, counts: false, ..Run::new(0, DAY_MS) }, runner(0)).unwrap();
    }

    fn files(&self) -> RunFiles {
        read_run(&self.lock_dir, &name(), self.lock_dir.time_ms().unwrap()).unwrap().unwrap().files
    }

    /// The hour that is nearest to the stamp.
    fn stamped_hour(&self) -> i64 {
        (self.files().stamp_ms - self.midnight_ms + HOUR_MS / 2).div_euclid(HOUR_MS)
    }

    fn path(&self, record: &str) -> PathBuf {
        self.directory.path().join(".distrilock").join(record)
    }
}

#[test]
fn jobs_that_share_a_name_have_their_own_keys() {
    let site = Site::new();
    site.run(1, &with_tape(for_key("v1")), 0);
    assert!(site.is_due(2, &for_key("v1")));
    site.run(2, &for_key("v1"), 0);
    assert!(!site.is_due(3, &with_tape(for_key("v1"))) && !site.is_due(3, &for_key("v1")));
}

/// The key file cannot be read when a daily run begins, but can be written a moment later.
#[test]
fn keys_that_could_not_be_read_are_not_overwritten() {
    let site = Site::new();
    site.run(1, &for_key("v1"), 3);
    let snapshot = site.directory.path().join("snapshot");
    fs::hard_link(site.path("keys/job.key"), &snapshot).unwrap();
    site.step_with_log(2, &per_date(0), OnceStep::Begin, &|_| fs::remove_file(&snapshot).unwrap());
    assert!(!site.is_due(3, &for_key("v1")));
}

#[test]
fn a_job_runs_without_its_end_file() {
    let site = Site::new();
    site.run(1, &every_day(), 0);
    fs::hard_link(site.path("ends/job.end"), site.directory.path().join("snapshot")).unwrap();
    site.step_with_log(25, &every_day(), OnceStep::Begin, &|_| {});
    assert_eq!(site.step_with_log(26, &every_day(), CHECK, &|_| {}).due, Some(false));
}

/// Another job stamps the start of its month, and its daemon dies before it writes the end file.
/// Only a stamp that goes further back than any month forgets the key.
#[test]
fn a_stated_key_outlasts_a_stamp_that_moves_back_by_a_month() {
    let site = Site::new();
    site.run(1, &for_key("v1"), 0);
    for (days, is_due) in [(31, false), (33, true)] {
        site.stamp(site.time_ms(1 - days * 24));
        assert_eq!(site.is_due(2, &for_key("v1")), is_due, "{days}");
    }
}

#[test]
fn a_date_is_due_again_if_its_stamp_is_set_back() {
    let site = Site::new();
    site.run(27, &per_date(0), 0);
    site.stamp(site.time_ms(3));
    assert!(site.is_due(28, &per_date(0)));
}

/// An earlier release forgets the job by clearing its stamp. The next stamp revives no key.
#[test]
fn forgotten_keys_stay_forgotten() {
    let site = Site::new();
    site.run(1, &for_key("v1"), 0);
    site.stamp(0);
    assert!(site.is_due(2, &for_key("v1")));
    site.run(3, &every_day(), 0);
    assert!(site.is_due(4, &for_key("v1")));
}

#[test]
fn only_a_success_counts_if_the_run_says_so() {
    for run in [on_success(for_key("v1")), OnceRun { join: true, ..for_key("v1") }] {
        let site = Site::new();
        site.run(1, &run, 3);
        assert!(site.is_due(2, &run));
        site.run(2, &run, 0);
        assert!(!site.is_due(3, &run));
    }
}

/// A run that will count at its end takes the room for its stamp when it begins, with either op.
#[test]
fn an_attempt_reserves_its_stamp() {
    let site = Site::new();
    site.step(1, &on_success(every_day()), OnceStep::Begin);
    assert_eq!(fs::read(site.path("stamps/job.run")).unwrap(), [0]);

    let site = Site::new();
    let run = Run { state: Some(RunState::Begun), counts: false, job: Some(JobKey(1)), ..Run::new(0, DAY_MS) };
    read_or_write_stamp(&site.lock_dir, &name(), Some(run));
    assert_eq!(fs::read(site.path("stamps/job.run")).unwrap(), [0]);
}

/// A run has waited while a later one was stamped. Whatever it records first is shown.
#[test]
fn a_run_that_was_overtaken_is_the_latest() {
    for (run, step) in
        [(on_success(every_day()), OnceStep::Begin), (every_day(), OnceStep::End { status: 69, took_ms: 0 })]
    {
        let site = Site::new();
        site.run(2, &with_tape(every_day()), 0);
        site.step(1, &run, step);
        assert!(site.files().has_latest(), "{step:?}");
    }

    let site = Site::new();
    site.run(3, &every_day(), 0);
    site.step(1, &per_date(0), OnceStep::Begin);
    assert!(site.files().has_latest());
    site.step(1, &per_date(0), OnceStep::Undo { previous_ms: Some(site.age_ms(3)) });
    assert!(site.files().has_latest());
}

/// Earlier releases go by the stamp, and would repeat the run that it no longer shows.
#[test]
fn no_run_moves_the_stamp_back() {
    let site = Site::new();
    site.run(27, &per_date(0), 0);
    assert_eq!(site.stamped_hour(), 24);
    assert!(!site.is_due(28, &per_date(9)));
    assert_eq!(site.stamped_hour(), 24);
    site.run(29, &per_date(9), 0);
    assert_eq!(site.stamped_hour(), 24);

    site.run(32, &for_key("later"), 0);
    site.run(31, &for_key("earlier"), 0);
    assert_eq!(site.stamped_hour(), 32);
}

/// Skips would otherwise keep a job from ever being due.
#[test]
fn only_a_skip_for_a_trusted_date_advances_the_stamp() {
    let site = Site::new();
    site.run(1, &every_day(), 0);
    assert!(!site.is_due(12, &every_day()));
    assert_eq!(site.stamped_hour(), 1);

    site.run(27, &per_date(0), 0);
    let wrong_clock = OnceRun { at_ms: Some(site.time_ms(97).unsigned_abs()), ..per_date(0) };
    assert!(!site.is_due(40, &wrong_clock));
    assert_eq!(site.stamped_hour(), 24);

    // This stamp is no run of an earlier release, so the keys have to know it.
    assert!(!site.is_due(41, &per_date(-8)));
    assert_eq!(site.stamped_hour(), 32);
    assert_eq!(site.files().keys.lists[0].stamp_ms, site.files().stamp_ms);
}

/// Tokyo has served the date without a key. Only its end file shows that, which a failed attempt
/// then replaces.
#[test]
fn a_failed_attempt_keeps_the_date_of_a_run_without_a_key() {
    let site = Site::new();
    site.run(16, &per_date(9), 0);
    fs::remove_file(site.path("keys/job.key")).unwrap();
    site.run(17, &on_success(per_date(9)), 3);
    assert!(!site.is_due(26, &per_date(0)));
}

#[test]
fn a_later_run_of_an_earlier_release_counts_beside_the_keys() {
    let site = Site::new();
    site.run(3, &per_date(0), 0);
    site.stamp(site.time_ms(27));
    assert!(!site.is_due(28, &per_date(0)));
}

#[test]
fn a_run_of_an_unknown_job_still_counts_after_that_of_another() {
    let site = Site::new();
    site.stamp(site.time_ms(1));
    site.run(2, &with_tape(every_day()), 0);
    assert!(!site.is_due(3, &every_day()));
}

#[test]
fn a_stated_key_serves_no_date_even_if_the_key_file_is_lost() {
    let site = Site::new();
    site.run(1, &for_key("v1"), 0);
    fs::remove_file(site.path("keys/job.key")).unwrap();
    assert!(site.is_due(2, &per_date(0)));
}

/// The second job is for a key, and its stamp has the very time of the first.
#[test]
fn two_jobs_can_begin_in_the_same_millisecond() {
    let site = Site::new();
    let began_ms = site.time_ms(1);
    for (run, period_ms) in [(every_day(), DAY_MS), (with_tape(for_key("v1")), FOREVER_MS)] {
        let job = site.call(1, &run, CHECK).job;
        write_stamp_at(&site.lock_dir, &name(), began_ms, period_ms, Some(job)).unwrap();
        let report = Report { job, began_ms, period_ms, stamp_ms: Some(began_ms), end: None, now_ms: began_ms };
        keep_report(&site.lock_dir, &name(), &report, runner(1)).unwrap();
    }
    assert!(!site.is_due(2, &every_day()));
}

/// `undo` gets only the age of the stamp that it restores.
#[test]
fn an_undo_finds_the_exact_stamp_of_a_stated_key() {
    let site = Site::new();
    site.run(1, &for_key("v1"), 0);
    let files = site.files();
    assert_eq!(site.call(2, &every_day(), CHECK).exact_stamp_ms(&files, files.stamp_ms + 300), files.stamp_ms);
}

/// The stamp of the stated key would make the job look as if it had not run since.
#[test]
fn an_undo_keeps_the_stamp_of_a_run_after_a_stated_key() {
    let site = Site::new();
    site.run(1, &for_key("v1"), 0);
    site.run(30, &every_day(), 0);
    let files = site.files();
    assert_eq!(site.call(60, &every_day(), CHECK).exact_stamp_ms(&files, files.stamp_ms), files.stamp_ms);
}

/// The directory's clock is set back to a date that has been served. The host's date is new.
#[test]
fn a_directory_whose_clock_is_behind_costs_no_date() {
    let site = Site::new();
    for hour in [3, 27, 51] {
        site.run(hour, &per_date(0), 0);
    }
    let mut files = site.files();
    files.now_ms = site.time_ms(4);
    let mut call = site.call(75, &per_date(0), CHECK);
    call.request.age_ms = 0;
    assert!(!call.is_key_served(&files));
}

/// The run has counted from its start, and was cut off. A run that joins it has the lock now.
#[test]
fn a_run_that_was_cut_off_is_not_repeated_but_reported() {
    let site = Site::new();
    site.step(1, &for_key("v1"), OnceStep::Begin);
    let reply = site.step(2, &OnceRun { join: true, ..for_key("v1") }, CHECK);
    assert_eq!((reply.due, reply.failed), (Some(false), true));

    // It may have been running until now, so its failure is news.
    site.run(3, &for_key("v2"), 0);
    assert!(site.files().schedule().unwrap().last_failure.unwrap().age_ms < DAY_MS);
}

#[test]
fn a_run_for_other_work_repairs_no_failure() {
    for failed in [with_tape(every_day()), for_key("v1")] {
        let site = Site::new();
        site.run(1, &failed, 3);
        site.run(2, &every_day(), 0);
        assert!(site.files().keys.incidents.failure.is_some(), "{failed:?}");
    }
}

/// Another job ends while this one waits for their common name.
#[test]
fn the_end_of_another_job_skips_no_run() {
    let after_waiting = OnceStep::Check { waited_ms: DAY_MS };
    let site = Site::new();
    site.run(1, &every_day(), 0);
    assert_eq!(site.step(2, &with_tape(every_day()), after_waiting).due, Some(true));
    site.fail_as_unknown_job();
    assert_eq!(site.step(2, &with_tape(every_day()), after_waiting).due, Some(true));
}

#[test]
fn a_run_of_another_program_has_not_the_key_of_the_one_before() {
    let site = Site::new();
    site.run(1, &on_success(for_key("v1")), 3);
    site.fail_as_unknown_job();
    assert_eq!(site.step(2, &for_key("v1"), OnceStep::Check { waited_ms: DAY_MS }).due, Some(true));
}

/// A run is cut off, and one of another job, which has begun earlier, reports only its end.
#[test]
fn an_end_does_not_complete_the_run_of_another_job() {
    let site = Site::new();
    site.step(2, &on_success(with_tape(every_day())), OnceStep::Begin);
    site.step(1, &every_day(), end(0));
    assert_eq!(site.files().end_file().job, Some(site.call(1, &every_day(), CHECK).job));
}

/// A job is skipped while its own run has the lock, and waits for any other holder.
#[test]
fn no_other_holder_is_taken_for_the_run() {
    let site = Site::new();
    let job = site.call(1, &every_day(), CHECK).job;
    site.step(1, &every_day(), OnceStep::Begin);
    let files = site.files();
    let is_run_by = |holder| files.of_job(job, true).is_run_by(holder, 0);
    assert!(is_run_by(runner(1)));
    assert!(!is_run_by(runner(2)) && !is_run_by(Runner { host: Some("web2"), ..runner(1) }));

    // The same session has taken the lock again, long after its run.
    site.step(1, &every_day(), end(0));
    assert!(!site.files().aged_by(DAY_MS).of_job(job, true).is_run_by(runner(1), 0));
}

/// Nobody would be warned before a crowded directory deleted it.
#[test]
fn the_record_of_a_job_that_is_never_late_is_not_deleted_early() {
    let site = Site::new();
    site.run(1, &OnceRun { never_late: true, ..every_day() }, 0);
    let relevance = (KEYS.relevance)(&fs::read(site.path("keys/job.key")).unwrap());
    assert!(matches!(relevance, Relevance::OpenEnded { .. }));
}
