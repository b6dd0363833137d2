//! Formats and parses the key file of a name, `.distrilock/keys/NAME.key`, for the op `once`.
//!
//! A *key* says what a run was for: a calendar period such as `2027-01-01`, or a text that the user
//! states. A run has *served* its key once it counts, and later runs of the job with that key are
//! skipped. The file lists the keys that each job has served. It also says after how long the
//! latest run wants its job to be reported as late, and has its `incidents`.
//!
//! The name's lock protects the file like the stamp. It is separate from the end file because
//! earlier releases drop what they do not know there. They still write the stamp, so each list of
//! keys records the time that its job's stamp had:
//!
//! | the stamp is now | meaning |
//! |---|---|
//! | the same | the list has the key of the last run |
//! | later | a run without a key has happened since |
//! | clearly earlier, or missing | the runs were forgotten; the list is void |
//!
//! `once::served_keys` makes that comparison.

use serde::{Deserialize, Serialize};

use super::incidents::Incidents;
use crate::base::omit::is_omitted;
use crate::daemon::storage::daemon_dir;
use crate::daemon::storage::daemon_dir::framed_text::{json_of, json_text};
use crate::daemon::storage::daemon_dir::name_file::NameFileKind;
use crate::daemon::storage::daemon_dir::retention::Relevance;
use crate::limits::{KEY_FILE_BYTES_MAX, KEYS_KEPT};
use distrilock_engine::time::{Millis, UnixTime};
use distrilock_protocol::v1::CalendarUnit;
use distrilock_protocol::want::JobKey;

/// How every such file begins. A version follows.
const MAGIC: &str = "distrilock keys ";

/// What this version begins with.
pub(super) const HEAD: &str = "distrilock keys 1 ";

/// Where the key files are, and when they expire.
pub(crate) const KEYS: NameFileKind = NameFileKind {
    folder: daemon_dir::KEYS,
    suffix: ".key",
    bytes_max: KEY_FILE_BYTES_MAX,
    relevance: |bytes| KeyFile::parse(bytes).map_or(Relevance::Unknown, |file| file.relevance()),
};

/// The content of a key file, in JSON. Other releases read it. Times are on the file system's
/// clock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct KeyFile {
    pub(super) latest: Latest,
    /// The list that was written last comes last.
    pub(super) lists: Vec<KeyList>,
    #[serde(skip_serializing_if = "Incidents::is_empty")]
    pub(super) incidents: Incidents,
}

/// What the latest run that has used the op `once` has said, whether it counts or not.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Latest {
    /// Its start, as in the end file.
    pub(super) began_ms: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) key: Option<String>,
    /// After how long without a run the job counts as late, if the run has stated that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) late_after_ms: Option<u64>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) never_late: bool,
}

/// The keys of one kind that one job has served.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct KeyList {
    pub(super) job: JobKey,
    /// `None` for keys that the user states.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) per: Option<CalendarUnit>,
    /// The time in the job's stamp when this list was written.
    pub(super) stamp_ms: i64,
    /// The period of the run that wrote this list. The file is kept at least that long.
    pub(super) period_ms: u64,
    /// The oldest comes first.
    pub(super) keys: Vec<String>,
    /// The last run with neither such a key nor a stated one, when this list was written.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) keyless: Option<KeylessRun>,
}

/// A run of which only the stamp is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct KeylessRun {
    pub(super) stamp_ms: i64,
    pub(super) period_ms: u64,
    /// Whether `stamp_ms` is known to be the start of a calendar period, and not that of the run.
    pub(super) is_of_calendar: bool,
}

impl KeyFile {
    /// Reads the bytes of a key file. One that is blank, torn or of another version has no keys,
    /// and may be overwritten. Returns `None` for somebody else's text, which must be left alone.
    pub(super) fn parse(bytes: &[u8]) -> Option<Self> {
        if bytes.len() > KEY_FILE_BYTES_MAX {
            return None;
        }
        if let Some(file) = json_of(HEAD, bytes) {
            return Some(file);
        }
        let has_magic = bytes.starts_with(MAGIC.as_bytes()) || MAGIC.as_bytes().starts_with(bytes);
        // Blocks that were allocated to a file and never written read as zeros.
        let is_blank = bytes.iter().all(|byte| *byte == 0);
        if has_magic || is_blank { Some(Self::default()) } else { None }
    }

    /// Returns the bytes to write, after dropping the oldest keys that do not fit. A dropped key no
    /// longer counts as served, so a later run with that key can run again.
    pub(super) fn into_text(mut self) -> Vec<u8> {
        if is_omitted("keys") {
            self.lists.clear();
        }
        for list in &mut self.lists {
            list.keys.drain(..list.keys.len().saturating_sub(KEYS_KEPT));
        }
        loop {
            let text = json_text(HEAD, &self);
            if text.len() <= KEY_FILE_BYTES_MAX {
                return text;
            }
            // Each job keeps its newest key for as long as possible: halve the longest list, and
            // drop the oldest list only when none has more than one key.
            match self.lists.iter_mut().max_by_key(|list| list.keys.len()) {
                Some(longest) if longest.keys.len() > 1 => drop(longest.keys.drain(..longest.keys.len() / 2)),
                Some(_) => drop(self.lists.remove(0)),
                // No list is left, so a single key or host is too long. No daemon writes one.
                None => {
                    self.latest.key = None;
                    self.incidents = Incidents::default();
                }
            }
        }
    }

    /// Returns what may depend on this file, which decides how long it is kept.
    fn relevance(&self) -> Relevance {
        if self.latest.began_ms <= 0 {
            return Relevance::Nothing;
        }
        let began = UnixTime(self.latest.began_ms.cast_unsigned());
        // A job has to be reported as late before its record goes.
        let periods_ms = self.lists.iter().map(|list| list.period_ms).chain(self.latest.late_after_ms);
        let period = Millis(periods_ms.max().unwrap_or(0));
        // A crowded directory deletes a `Scheduled` record early, since its job has long been
        // reported as late by then. A job that is never late would get no such warning.
        if self.latest.never_late {
            Relevance::OpenEnded { began, period }
        } else {
            Relevance::Scheduled { began, period }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { cases: 24, rng_seed: RngSeed::Fixed(57), ..ProptestConfig::default() })]

        /// However many keys there are, the file fits and has each job's newest ones. A write that
        /// was cut off leaves a file without keys, which may be overwritten.
        #[test]
        fn the_newest_keys_stay(jobs in 1..6_u32, count in 1..150_usize, width in 3..=128_usize, cut: usize) {
            let keys: Vec<String> = (0..count).map(|number| format!("{number:\">width$}")).collect();
            let list =
                |job| KeyList { job: JobKey(job), per: None, stamp_ms: 1, period_ms: 1, keys: keys.clone(), keyless: None };
            let text = KeyFile { lists: (0..jobs).map(list).collect(), ..KeyFile::default() }.into_text();
            let read = KeyFile::parse(&text).unwrap();
            prop_assert_eq!(read.lists.len(), jobs as usize);
            for list in &read.lists {
                prop_assert!(!list.keys.is_empty() && keys.ends_with(&list.keys));
                prop_assert!(jobs > 1 || list.keys.len() == count.min(KEYS_KEPT));
            }
            prop_assert_eq!(KeyFile::parse(&text[..cut % text.len()]), Some(KeyFile::default()));
        }
    }

    /// Three jobs have more keys than a list or the file can have. Each keeps its newest.
    #[test]
    fn the_oldest_keys_make_room() {
        let key = |number: usize| format!("{number:0128}");
        let list = |job| {
            let keys = (0..=KEYS_KEPT).map(key).collect();
            KeyList { job: JobKey(job), per: None, stamp_ms: 1, period_ms: 1, keys, keyless: None }
        };
        let text = KeyFile { lists: (0..3).map(list).collect(), ..KeyFile::default() }.into_text();
        let lists = KeyFile::parse(&text).unwrap().lists;
        assert_eq!(lists.len(), 3);
        assert!(lists.iter().all(|list| list.keys.last() == Some(&key(KEYS_KEPT))));
    }
}
