//! [`ByJob`]: whose runs the stamp of a name stands for. A job is a set of names, and several jobs
//! may have one in common (docs/internals/decisions/0036). The stamp has only the last run of any
//! of them, and no room for more: earlier releases accept only the text that they know.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::base::checksum::fnv1a;
use distrilock_protocol::name::LockName;
use distrilock_protocol::want::JobKey;

/// The key of the job with these names, in whichever order. It is in files, so it never changes.
#[must_use]
pub(crate) fn job_key(names: &[LockName]) -> JobKey {
    let names: BTreeSet<&str> = names.iter().map(LockName::as_str).collect();
    JobKey(fnv1a(Vec::from_iter(names).join(",").as_bytes()))
}

/// When the last runs under a name began, on the clock that stamps files; 0: never.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct ByJob {
    /// What the stamp said when this was written. If it says something else, somebody who does not
    /// tell the job has written it since.
    stamp_ms: i64,
    /// The last run whose job is unknown. It counts for every job.
    anyone_ms: i64,
    /// The last run of each job.
    runs: Vec<(JobKey, i64)>,
}

impl ByJob {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// When the last run began that counts for a job, given the stamp.
    pub(super) fn began_ms(&self, stamp_ms: i64, job: JobKey) -> Option<i64> {
        let own_ms = self.runs.iter().find(|(key, _)| *key == job).map_or(0, |(_, began_ms)| *began_ms);
        let began_ms = if stamp_ms == self.stamp_ms { own_ms.max(self.anyone_ms) } else { stamp_ms };
        // A stamp of 1970 says that all runs are forgotten.
        (began_ms > 0).then_some(began_ms)
    }

    /// Takes note of a stamp that is about to be overwritten. Returns whether that is news.
    pub(super) fn note(&mut self, stamp_ms: i64) -> bool {
        let is_news = stamp_ms != self.stamp_ms;
        if is_news {
            *self = Self { stamp_ms, anyone_ms: stamp_ms, runs: Vec::new() };
        }
        is_news
    }

    /// A job has just written this stamp.
    pub(super) fn add(&mut self, stamp_ms: i64, job: JobKey) {
        self.runs.retain(|(key, _)| *key != job);
        self.runs.push((job, stamp_ms));
        self.stamp_ms = stamp_ms;
    }

    /// Makes room: the run that was written first counts for every job from now on. The other names
    /// of a job still tell it apart. Returns whether there was one.
    pub(super) fn shorten(&mut self) -> bool {
        if self.runs.is_empty() {
            return false;
        }
        self.anyone_ms = self.anyone_ms.max(self.runs.remove(0).1);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each job finds its own last run, and those of jobs that are unknown or had to make room.
    #[test]
    fn whose_run_counts() {
        let (shop, crm, new) = (JobKey(1), JobKey(2), JobKey(3));
        let mut runs = ByJob::default();
        let all = |runs: &ByJob, stamp_ms| [shop, crm, new].map(|job| runs.began_ms(stamp_ms, job));
        runs.add(10, shop);
        assert!(!runs.note(10));
        runs.add(20, crm);
        assert_eq!(all(&runs, 20), [Some(10), Some(20), None]);
        assert!(runs.shorten());
        assert_eq!(all(&runs, 20), [Some(10), Some(20), Some(10)]);
        // An earlier release writes the stamp, and then a job that is known.
        assert_eq!(all(&runs, 30), [Some(30); 3]);
        assert!(runs.note(30));
        runs.add(40, shop);
        assert_eq!(all(&runs, 40), [Some(40), Some(30), Some(30)]);
        // All are forgotten.
        assert_eq!(all(&runs, 0), [None; 3]);
        assert!(runs.note(0));
        runs.add(50, crm);
        assert_eq!(all(&runs, 50), [None, Some(50), None]);
    }

    /// The order of names does not matter, and later versions get the same key.
    #[test]
    fn keys() {
        let key = |names: &str| {
            job_key(&names.split(',').map(|it| LockName::parse(it.as_bytes()).unwrap()).collect::<Vec<_>>())
        };
        assert_eq!(key("tape,db"), key("db,tape"));
        assert_ne!(key("db,tape"), key("dbtape"));
        assert_eq!(key("foobar"), JobKey(0xbf9c_f968));
    }
}
