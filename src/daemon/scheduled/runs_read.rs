//! [`RunsRead`]: runs that are remembered in the lock directory, as they were read for display.

use std::collections::BTreeMap;
use std::io;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Instant;

use super::records::run_files::{KnownRun, LatestRun};
use crate::base::clock::millis;
use crate::due::FOREVER_MS;
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{Attempt, JobSchedule, LastRun};

/// The runs under all names, or under one.
#[derive(Debug)]
pub(crate) struct RunsRead {
    /// The moment to which their ages refer.
    pub(crate) at: Instant,
    pub(crate) known: BTreeMap<LockName, KnownRun>,
    /// How many files could not be read.
    pub(crate) unread: usize,
}

/// Why nothing is known of runs.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum RunsUnknownError {
    #[error("the lock directory does not say in time when jobs ran; ask again")]
    Slow,
    #[error("cannot read from the lock directory when jobs ran: {0}")]
    Failed(Arc<io::Error>),
}

pub(crate) type RunsAnswer = Result<Arc<RunsRead>, RunsUnknownError>;

impl RunsRead {
    pub(crate) fn after(&self, after: Option<&LockName>) -> impl Iterator<Item = (&LockName, &KnownRun)> {
        self.known.range::<LockName, _>((after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded))
    }

    /// How much older all runs are by now, in milliseconds.
    pub(crate) fn age_ms(&self) -> u64 {
        millis(self.at.elapsed())
    }

    /// One of them as clients see it now: the last run that counts, and how the latest one went.
    pub(crate) fn shown(&self, known: &KnownRun) -> (Option<LastRun>, Option<Attempt>) {
        let more_ms = self.age_ms();
        let now = |age_ms: u64| age_ms.saturating_add(more_ms);
        // A period of 0 means that none was given, and `FOREVER_MS` is that of a job that runs once
        // for a key. Neither is shown.
        let shown_period = |period_ms: u64| if (1..FOREVER_MS).contains(&period_ms) { Some(period_ms) } else { None };
        let last =
            known.last.map(|(age_ms, period_ms)| LastRun { age_ms: now(age_ms), period_ms: shown_period(period_ms) });
        let attempt = known.latest.as_ref().map(|LatestRun { age_ms, period_ms, host, end }| Attempt {
            age_ms: now(*age_ms),
            period_ms: shown_period(*period_ms),
            host: host.clone(),
            took_ms: end.map(|end| end.took_ms),
            status: end.map(|end| end.status),
        });
        (last, attempt)
    }

    /// Its schedule as clients see it now.
    pub(crate) fn schedule(&self, known: &KnownRun) -> Option<JobSchedule> {
        let mut schedule = known.schedule.clone()?;
        if let Some(failure) = &mut schedule.last_failure {
            failure.age_ms = failure.age_ms.saturating_add(self.age_ms());
        }
        if let Some(gap) = &mut schedule.last_gap {
            gap.age_ms = gap.age_ms.saturating_add(self.age_ms());
        }
        Some(schedule)
    }

    /// Why runs may be missing.
    pub(crate) fn incomplete(&self) -> Option<String> {
        let unread = self.unread;
        if unread == 0 {
            return None;
        }
        let mut why = format!("the daemon cannot read {unread} of the files in .distrilock/stamps, ends and keys");
        // This does not name the file, since the client may have no right to see its lock.
        let mut files = self.known.values().flat_map(|known| &known.damaged);
        if let Some(file) = files.find(|file| file.damage.is_of_access()) {
            why += "; ";
            why += &file.damage.sentence("one of them");
        }
        Some(why)
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.unread == 0 && self.known.values().all(|known| known.damaged.is_empty())
    }
}
