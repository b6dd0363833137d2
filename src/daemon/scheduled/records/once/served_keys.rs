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

use super::OnceCall;
use crate::daemon::scheduled::records::keys::{KeyFile, KeyList, KeylessRun};
use crate::daemon::scheduled::records::run_files::RunFiles;
use crate::due::{CLOCK_SKEW_MS_MAX, Stamp};

/// What a step does to the job's keys.
#[derive(Clone, Copy, Debug)]
pub(super) enum KeyChange {
    Add,
    Remove,
}

impl OnceCall {
    /// Whether a list has this job's keys of this run's kind: days, say, or the user's keys.
    /// A run for a length of time has no key, and so no list.
    fn is_own_list(&self, list: &KeyList) -> bool {
        self.serves.key().is_some() && list.job == self.job && list.per == self.request.run.per
    }

    /// The list in which this run's key belongs, unless there is none or it is void.
    fn own_list<'a>(&self, files: &'a RunFiles) -> Option<&'a KeyList> {
        files.keys.lists.iter().find(|list| self.is_own_list(list) && is_valid(files, list))
    }

    /// Whether another run has served this run's key.
    pub(super) fn is_key_served(&self, files: &RunFiles) -> bool {
        self.own_list(files).is_some_and(|list| list.keys.iter().any(|key| Some(key.as_str()) == self.serves.key()))
    }

    /// The job's last run that counts but has left no key in [`Self::own_list`], such as a run at
    /// an earlier release.
    fn keyless_run(&self, files: &RunFiles) -> Option<KeylessRun> {
        let last = files.last_counted_run(self.job)?;
        match self.own_list(files) {
            // The last run wrote the list, so it had a key. It has saved any keyless run there.
            Some(list) if list.stamp_ms == last.stamp_ms => list.keyless,
            _ => Some(last),
        }
    }

    /// The [`Self::keyless_run`] for `crate::due`, with the age that it had when this run began.
    pub(super) fn keyless_stamp(&self, files: &RunFiles) -> Option<Stamp> {
        let run = self.keyless_run(files)?;
        // A stamp in the future counts by its distance, as in `RunFiles::age_ms`.
        let age_ms = files.now_ms.abs_diff(run.stamp_ms).saturating_sub(self.request.age_ms);
        Some(Stamp { age_ms, period_ms: run.period_ms, is_of_calendar: run.is_of_calendar })
    }

    /// Returns the key file with this run's key added or removed, if it has a key. `stamp_ms` is
    /// the time that was just stamped.
    pub(super) fn changed_keys(&self, files: &RunFiles, change: KeyChange, stamp_ms: i64) -> KeyFile {
        let mut key_file = valid_keys(files);
        let Some(key) = self.serves.key() else { return key_file };
        let mut keys = self.own_list(files).map(|list| list.keys.clone()).unwrap_or_default();
        keys.retain(|served| served != key);
        if let KeyChange::Add = change {
            keys.push(key.to_owned());
        }
        key_file.lists.retain(|list| !self.is_own_list(list));
        key_file.lists.push(KeyList {
            job: self.job,
            per: self.request.run.per,
            stamp_ms,
            period_ms: self.serves.period_ms(),
            keys,
            keyless: self.keyless_run(files),
        });
        key_file
    }
}

/// Whether a list of keys still holds. Every release can forget a job's runs, by clearing its stamp
/// or setting it back. So a list is void if the stamp is gone, or clearly earlier than it was.
fn is_valid(files: &RunFiles, list: &KeyList) -> bool {
    let last = files.last_counted_run(list.job);
    last.is_some_and(|last| last.stamp_ms.saturating_add_unsigned(CLOCK_SKEW_MS_MAX) >= list.stamp_ms)
}

/// Returns the key file without its void lists.
pub(super) fn valid_keys(files: &RunFiles) -> KeyFile {
    let mut key_file = files.keys.clone();
    key_file.lists.retain(|list| is_valid(files, list));
    key_file
}
