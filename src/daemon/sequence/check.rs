//! [`Checker`]: compares a request with the records in the lock directory. Every call may block.

use serde::{Deserialize, Serialize};

use super::records::{Arrival, RecordError, Sequence};
use crate::base::clock::now_ms;
use crate::base::omit::is_omitted;
use crate::daemon::locks::Locks;
use crate::daemon::locks::mailbox::Verdict;
use crate::daemon::locks::replacements::one_line;
use crate::daemon::server_clock::ServerClock;
use crate::daemon::storage::Files;
use crate::daemon::storage::network::Network;
use crate::daemon::storage::network::backend::Backend;
use distrilock_engine::{Answer, Mode};
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{ErrorWord, RecordedSequence};

/// A request that is younger than this, in milliseconds, may have come after a run that had ended
/// already. It must not be refused merely because two hosts disagree about the time.
const YOUNG_MS: u64 = 1000;

/// By how much two hosts can disagree about the time of an NFS server, in milliseconds: each is
/// wrong by half a round trip at most.
const NFS_CLOCK_ERROR_MS: i64 = 100;

/// The same where each host stamps files by its own clock, as on CephFS.
const HOST_CLOCK_ERROR_MS: i64 = 1000;

/// A request that must not be granted after a newer one.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Candidate {
    /// The locks for which that holds, in the order of their names; at least one.
    pub(crate) own: Vec<LockName>,
    pub(crate) age: Age,
    /// Who has sent it.
    pub(crate) by: String,
    /// If it replaces others: the locks that it wants shared or with slots, which can be refused.
    #[serde(skip)]
    pub(crate) modes: Vec<(LockName, Mode)>,
}

/// What makes one request newer than another.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Age {
    /// Its sequence number.
    Number(u64),
    /// When it came, among the requests of its identity that replace others.
    Arrival {
        since_ms: u64,
        /// The key for each of its own locks.
        keys: Vec<u64>,
        /// See [`Verdict::MayWait`].
        ignored: Vec<(u64, i64)>,
    },
}

impl Candidate {
    pub(super) fn first_lock(&self) -> LockName {
        self.own.first().expect("a request without locks of its own is not checked").clone()
    }
}

/// The refusal of a number that is lower than the recorded one.
pub(super) fn outdated(lock: &LockName, sequence: u64, recorded: &Sequence) -> Verdict {
    let message = format!(
        "replaced by a newer request of {}: the lock has been granted with the sequence number {}, and this is {sequence}",
        one_line(&recorded.by),
        recorded.sequence
    );
    Verdict::Refused(lock.clone(), ErrorWord::REPLACED.into(), message)
}

/// See the module.
pub(super) struct Checker<'a> {
    pub(super) locks: &'a Locks,
    pub(super) clock: &'a ServerClock,
}

impl Checker<'_> {
    /// Whether a request that has just come may wait.
    pub(super) fn arrival(&self, candidate: &Candidate) -> Verdict {
        let check = || {
            let ignored = match &candidate.age {
                Age::Number(sequence) => {
                    for lock in &candidate.own {
                        self.compare(lock, *sequence, self.files().sequence(lock))?;
                    }
                    Vec::new()
                }
                Age::Arrival { keys, .. } => self.of_the_future(keys),
            };
            for (lock, asked) in &candidate.modes {
                if let Some(held) = self.locks.mode_in_use(lock).filter(|held| held.disagrees_with(*asked)) {
                    return Err(Verdict::Disagrees(lock.clone(), Answer::Disagrees { held, asked: *asked }));
                }
            }
            Ok(Verdict::MayWait(ignored))
        };
        check().unwrap_or_else(|refusal| refusal)
    }

    /// Whether a request may keep the locks that the engine has granted. If so, it is recorded.
    pub(super) fn grant(&self, candidate: &Candidate) -> Verdict {
        let checked = match &candidate.age {
            Age::Number(sequence) => self.record_number(candidate, *sequence),
            Age::Arrival { since_ms, keys, ignored } => self.record_arrival(candidate, *since_ms, keys, ignored),
        };
        checked.err().filter(|_| !is_omitted("newest")).unwrap_or(Verdict::MayHold)
    }

    /// The answer to the op `sequence`.
    pub(super) fn look(&self, lock: &LockName, reset: bool) -> Verdict {
        let recorded = match self.files().sequence(lock) {
            Ok(Some(_)) | Err(_) if reset => self.files().lock_sequence(lock).and_then(|file| {
                file.write(None)?;
                Ok(file.recorded().unwrap_or_default())
            }),
            recorded => recorded,
        };
        match recorded {
            Ok(recorded) => {
                Verdict::Recorded(RecordedSequence::new(lock, recorded.map(|it| (it.sequence, one_line(&it.by)))))
            }
            Err(error) => self.failure(lock, &error),
        }
    }

    /// Nothing is written unless every lock admits the number.
    fn record_number(&self, candidate: &Candidate, sequence: u64) -> Result<(), Verdict> {
        let mut files = Vec::new();
        for lock in &candidate.own {
            let file = self.files().lock_sequence(lock).map_err(|error| self.failure(lock, &error))?;
            self.compare(lock, sequence, file.recorded())?;
            files.push((lock, file));
        }
        let own = Sequence { sequence, by: candidate.by.clone() };
        files.iter().try_for_each(|(lock, file)| file.write(Some(&own)).map_err(|error| self.failure(lock, &error)))
    }

    fn compare(
        &self,
        lock: &LockName,
        sequence: u64,
        recorded: Result<Option<Sequence>, RecordError>,
    ) -> Result<(), Verdict> {
        match recorded.map_err(|error| self.failure(lock, &error))? {
            Some(recorded) if recorded.sequence > sequence => Err(outdated(lock, sequence, &recorded)),
            _ => Ok(()),
        }
    }

    /// The table only adds to what daemons tell each other, so a failure is logged and refuses
    /// nobody: a full disk must not stop the deployment that would clean it.
    fn record_arrival(
        &self,
        candidate: &Candidate,
        since_ms: u64,
        keys: &[u64],
        ignored: &[(u64, i64)],
    ) -> Result<(), Verdict> {
        let Some(ahead_ms) = self.ahead_ms() else { return Ok(()) };
        let time_ms = ahead_ms.saturating_add_unsigned(since_ms);
        // What is of the future is of another clock: that of the last boot, for example.
        let is_newer = |other: &Arrival| {
            let is_later = time_ms < other.time_ms && other.time_ms <= ahead_ms.saturating_add_unsigned(now_ms());
            is_later && !ignored.contains(&(other.key, other.time_ms))
        };
        let is_young = now_ms() < since_ms + YOUNG_MS;
        let doubt_ms = if is_young { self.clock_error_ms() } else { 0 };
        for (lock, key) in candidate.own.iter().zip(keys) {
            let recorded = self.files().arrival(*key).inspect_err(|error| self.log(lock, error));
            if let Some(newer) = recorded.unwrap_or_default()
                && is_newer(&newer)
                && newer.time_ms > time_ms.saturating_add(doubt_ms)
            {
                let message = format!("replaced by a newer request of {}", one_line(&newer.by));
                return Err(Verdict::Refused(lock.clone(), ErrorWord::REPLACED.into(), message));
            }
        }
        for (lock, key) in candidate.own.iter().zip(keys) {
            let own = Arrival { key: *key, time_ms, by: candidate.by.clone() };
            self.files().record_arrival(own, is_newer).unwrap_or_else(|error| self.log(lock, &error));
        }
        Ok(())
    }

    /// By how much two daemons can disagree about the common clock, in milliseconds.
    fn clock_error_ms(&self) -> i64 {
        match self.files().network().map(Network::backend) {
            None => 0,
            Some(Backend::Nfs4(_)) => NFS_CLOCK_ERROR_MS,
            Some(Backend::Ceph | Backend::Unknown) => HOST_CLOCK_ERROR_MS,
        }
    }

    fn of_the_future(&self, keys: &[u64]) -> Vec<(u64, i64)> {
        let recorded: Vec<Arrival> = keys.iter().filter_map(|key| self.files().arrival(*key).ok()?).collect();
        let Some(ahead_ms) = self.ahead_ms() else { return Vec::new() };
        let now_ms = ahead_ms.saturating_add_unsigned(now_ms());
        recorded.iter().filter(|it| it.time_ms > now_ms).map(|it| (it.key, it.time_ms)).collect()
    }

    /// The queue reads the same clock, and logs it if that fails.
    fn ahead_ms(&self) -> Option<i64> {
        self.clock.common_ahead_ms(self.files(), self.files().network().is_none()).ok()
    }

    fn files(&self) -> &Files {
        &self.locks.storage.files
    }

    fn log(&self, lock: &LockName, error: &RecordError) {
        if let RecordError::System(fault) = error {
            self.locks.log_fault(lock, fault);
        }
    }

    fn failure(&self, lock: &LockName, error: &RecordError) -> Verdict {
        self.log(lock, error);
        Verdict::Refused(lock.clone(), ErrorWord::Storage, error.to_string())
    }
}
