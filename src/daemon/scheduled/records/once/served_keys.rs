//! Finds out from a name's key file which keys a job has served, and works out that file's next
//! content. A *key* says what a run was for, such as the day `2027-01-01`. Nothing here touches a
//! file.
//!
//! Earlier releases know no keys, and write only the *stamp*, the time of the last run. Such a run
//! is *keyless*, and may have served a period too. So a job's [`KeyList`] records the stamp that it
//! was written with, and saves the keyless run whose stamp that has replaced. For a daily job:
//!
//! 1. An earlier release runs it on Monday. The stamp is then Monday's, and the job has no list.
//!    The keyless run is Monday's, from the stamp.
//! 2. This release runs it on Tuesday. The stamp is then Tuesday's, and the list has Tuesday's key
//!    and stamp, and Monday's run. The keyless run is Monday's, from the list.
//! 3. An earlier release runs it on Wednesday. The stamp is then Wednesday's, and the list is
//!    unchanged. The keyless run is Wednesday's, from the stamp.
//! 4. Somebody clears the stamp, which is then 0. The list is unchanged, but *void*. There is no
//!    keyless run.
//!
//! A run for a stated key writes the stamp too, which earlier releases need, but serves no period.
//! Its list saves the run before it in the same way, and that run stands in for it.

use std::collections::BTreeSet;

use super::OnceCall;
use crate::daemon::scheduled::records::keys::{KeyFile, KeyList, KeylessRun};
use crate::daemon::scheduled::records::run_files::RunFiles;
use crate::due::calendar::LENGTH_MS_MAX;
use crate::due::{CLOCK_ERROR_MS, CLOCK_SKEW_MS_MAX, FOREVER_MS, Serves, Stamp};
use distrilock_protocol::v1::OnceRun;

#[derive(Clone, Copy, Debug)]
pub(super) enum KeyChange {
    Add,
    Remove,
    Keep,
}

impl OnceCall {
    /// The key that this run looks up and records. A host with a wrong clock does not know it.
    pub(super) fn trusted_key(&self, files: &RunFiles) -> Option<&str> {
        if self.wrong_clock_ms(files).is_some() { None } else { self.serves.key() }
    }

    /// The job's lists that are not void.
    fn lists<'a>(&self, files: &'a RunFiles) -> impl Iterator<Item = &'a KeyList> {
        let job = self.job;
        files.keys.lists.iter().filter(move |list| list.job == job && is_valid(files, list))
    }

    /// The list in which this run's key belongs: that of days, say, or of stated keys.
    fn own_list<'a>(&self, files: &'a RunFiles) -> Option<&'a KeyList> {
        self.serves.key()?;
        self.lists(files).find(|list| list.per == self.request.run.per)
    }

    fn stated_list<'a>(&self, files: &'a RunFiles) -> Option<&'a KeyList> {
        self.lists(files).find(|list| list.per.is_none())
    }

    /// Whether another run has served this run's key, be it as its period or as a stated key.
    pub(super) fn is_key_served(&self, files: &RunFiles) -> bool {
        let has = |list: &KeyList, key: &str| list.keys.iter().any(|served| served == key);
        if let Some(key) = self.trusted_key(files) {
            return self.lists(files).any(|list| has(list, key));
        }
        // A list from the future shows that the directory's clock is the wrong one.
        let Some(key) = self.key_by_directorys_clock(files) else { return false };
        self.lists(files).any(|list| list.stamp_ms <= files.now_ms && has(list, &key))
    }

    /// The period in which a calendar run has begun, in its host's zone but by the other clock.
    fn key_by_directorys_clock(&self, files: &RunFiles) -> Option<String> {
        let run = &self.request.run;
        run.per?;
        let at_ms = u64::try_from(files.now_ms).ok()?.checked_sub(self.request.age_ms)?;
        let corrected = OnceRun { at_ms: Some(at_ms), start_ms: None, end_ms: None, ..run.clone() };
        Serves::from_run(&corrected).ok()?.key().map(str::to_owned)
    }

    /// The job's last run that counts, other than runs for a stated key.
    fn last_unstated_run(&self, files: &RunFiles) -> Option<KeylessRun> {
        let last = files.last_counted_run(self.job)?;
        match self.stated_list(files) {
            Some(list) if list.stamp_ms == last.stamp_ms => list.keyless,
            // The key file is lost, and with it the run before this one.
            _ if last.period_ms == FOREVER_MS => None,
            _ => Some(last),
        }
    }

    /// The job's last run that counts but has left no key in [`Self::own_list`], such as a run at
    /// an earlier release. For a host with a wrong clock, no run has.
    fn keyless_run(&self, files: &RunFiles) -> Option<KeylessRun> {
        let last = self.last_unstated_run(files)?;
        if self.wrong_clock_ms(files).is_some() {
            // Two hosts that both seem wrong may well agree, and differ only in their zones.
            let saved = self.own_list(files).and_then(|list| list.keyless);
            let is_of_wrong_clock = saved == Some(KeylessRun { is_of_calendar: false, ..last });
            return Some(KeylessRun { is_of_calendar: is_of_wrong_clock, ..last });
        }
        match self.own_list(files) {
            // The list was written by that run or after it, and has saved any keyless run.
            Some(list) if list.stamp_ms >= last.stamp_ms => list.keyless,
            _ => Some(last),
        }
    }

    /// Returns the key file as an attempt that does not count yet has to leave it. The attempt
    /// replaces the end file, which may be all that shows the last run to be a calendar run.
    pub(super) fn keys_before_attempt(&self, files: &RunFiles) -> KeyFile {
        match files.last_counted_run(self.job) {
            Some(last) if last.is_of_calendar && self.keyless_run(files) == Some(last) => {
                self.changed_keys(files, KeyChange::Keep, last.stamp_ms)
            }
            _ => valid_keys(files),
        }
    }

    /// Corrects a stamp that was computed from its age. If it is that of a run for a stated key,
    /// only its exact time shows that.
    pub(super) fn exact_stamp_ms(&self, files: &RunFiles, about_ms: i64) -> i64 {
        match self.stated_list(files) {
            Some(list) if self.request.run.key.is_none() && list.stamp_ms.abs_diff(about_ms) <= CLOCK_ERROR_MS => {
                list.stamp_ms
            }
            _ => about_ms,
        }
    }

    pub(super) fn count_keys_and_other_jobs(&self, files: &RunFiles) -> (usize, usize) {
        let lists = valid_keys(files).lists;
        let jobs = files.end_file().jobs.jobs().chain(lists.iter().map(|list| list.job));
        let others = jobs.filter(|job| *job != self.job && files.last_counted_run(*job).is_some());
        let others: BTreeSet<u32> = others.map(|job| job.0).collect();
        (lists.iter().map(|list| list.keys.len()).sum(), others.len())
    }

    /// The [`Self::keyless_run`] for `crate::due`, with the age that it had when this run began.
    pub(super) fn keyless_stamp(&self, files: &RunFiles) -> Option<Stamp> {
        let run = self.keyless_run(files)?;
        // A stamp in the future counts by its distance, as in `RunFiles::age_ms`.
        let age_ms = files.now_ms.abs_diff(run.stamp_ms).saturating_sub(self.request.age_ms);
        // A wrong clock is only compared with the stamp of another wrong one (`keyless_run`).
        let ahead_ms = if self.wrong_clock_ms(files).is_some() { None } else { self.host_ahead_ms(files) };
        let host_ahead_ms = ahead_ms.unwrap_or(0).max(0).unsigned_abs();
        Some(Stamp { age_ms, period_ms: run.period_ms, is_of_calendar: run.is_of_calendar, host_ahead_ms })
    }

    /// Returns the key file with this run's key added or removed, if it has a key. `stamp_ms` is
    /// the time that was just stamped.
    pub(super) fn changed_keys(&self, files: &RunFiles, change: KeyChange, stamp_ms: i64) -> KeyFile {
        let mut key_file = valid_keys(files);
        if self.serves.key().is_none() {
            return key_file;
        }
        let period_ms = self.serves.period_ms();
        let mut keys = self.own_list(files).map(|list| list.keys.clone()).unwrap_or_default();
        let mut keyless = self.keyless_run(files);
        match (self.trusted_key(files), change) {
            (_, KeyChange::Keep) => {}
            (Some(key), KeyChange::Add) => {
                keys.retain(|served| served != key);
                keys.push(key.to_owned());
            }
            (Some(key), KeyChange::Remove) => keys.retain(|served| served != key),
            // The host's clock is wrong, so this stamp is itself the keyless run. It must not be
            // taken for the midnight of a zone further east.
            (None, KeyChange::Add) => keyless = Some(KeylessRun { stamp_ms, period_ms, is_of_calendar: false }),
            (None, KeyChange::Remove) => keyless = Some(KeylessRun { stamp_ms, period_ms: 0, is_of_calendar: false }),
        }
        key_file.lists.retain(|list| list.job != self.job || list.per != self.request.run.per);
        key_file.lists.push(KeyList { job: self.job, per: self.request.run.per, stamp_ms, period_ms, keys, keyless });
        key_file
    }
}

/// Whether a list of keys still holds. Every release can forget a job's runs, by clearing its stamp
/// or setting it back. So a list is void if the stamp is gone, or clearly earlier than it was.
fn is_valid(files: &RunFiles, list: &KeyList) -> bool {
    // A stamp also moves back if another job of the name runs for its month, and its daemon dies
    // before the end file says whose stamp that is. A migration must not run again for that.
    let margin_ms = if list.per.is_none() { LENGTH_MS_MAX } else { CLOCK_SKEW_MS_MAX };
    let last = files.last_counted_run(list.job);
    last.is_some_and(|last| last.stamp_ms.saturating_add_unsigned(margin_ms) >= list.stamp_ms)
}

fn valid_keys(files: &RunFiles) -> KeyFile {
    let mut key_file = files.keys.clone();
    key_file.lists.retain(|list| is_valid(files, list));
    key_file
}
