//! What the settings of a name mean for a session's requests: pauses and hosts (decision 40). The
//! engine keeps waiters out of a paused name; this refuses early, and says why.

use super::Session;
use crate::base::human_values::time_in_words;
use crate::base::wall_clock::unix_ms;
use distrilock_engine::Answer;
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{Done, ErrorWord, Id, Pause, Reply};

/// Why nothing is granted for a moment after a file server's silence.
const STALE: &str = "the lock directory has not answered for a while, so the lock may be paused; try again";

impl Session {
    /// Why the settings refuse a new request, if they do. One that `waits` queues for a paused
    /// lock. What the session holds is not new, and a pause does not stop what its job holds.
    pub(super) fn refusal_by_settings(&self, lock: &LockName, waits: bool) -> Option<(ErrorWord, String)> {
        let settings = &self.shared.locks.name_settings;
        if !settings.any() || self.held.contains(lock) {
            return None;
        }
        if let Some(refusal) = self.wrong_host(lock) {
            return Some(refusal);
        }
        let table = settings.current();
        let refusal = match table.fault() {
            Some(fault) => Some((ErrorWord::Storage, fault.to_owned())),
            None if waits => None,
            None => table.pause(lock).map(|pause| (ErrorWord::Busy, describe(&pause))),
        };
        refusal.filter(|_| !self.is_held_around(lock))
    }

    /// Why the session's host may not hold a lock, if it may not.
    pub(super) fn wrong_host(&self, lock: &LockName) -> Option<(ErrorWord, String)> {
        let locks = &self.shared.locks;
        let message =
            locks.name_settings.any().then(|| locks.wrong_host(&locks.name_settings.current(), lock, self.id))??;
        Some((ErrorWord::WRONG_HOST.into(), message))
    }

    /// Answers `check_host`. Of a lock that the session may not see, it reveals nothing.
    pub(super) fn check_host(&mut self, id: Option<&Id>, lock: &LockName, out: &mut Vec<u8>) {
        match self.wrong_host(lock).filter(|_| self.sees(lock)) {
            Some((error, message)) => self.refuse(id, error, &message, out),
            None => self.codec.send_v1(&Reply::yes(id, Done {}), out),
        }
    }

    /// The pause of a lock.
    pub(super) fn pause_of(&self, lock: &LockName) -> Option<Pause> {
        let settings = &self.shared.locks.name_settings;
        settings.any().then(|| settings.current().pause(lock))?
    }

    /// What a refusal of the engine means, if the settings explain it.
    pub(super) fn explain_by_settings(&self, lock: &LockName, answer: &Answer) -> Option<(ErrorWord, String)> {
        let settings = &self.shared.locks.name_settings;
        let word = match answer {
            _ if !settings.any() => return None,
            Answer::Closing => return self.wrong_host(lock),
            Answer::BusyHere(None) if settings.is_stale() => return Some((ErrorWord::Storage, STALE.into())),
            Answer::BusyHere(_) | Answer::BusyElsewhere => ErrorWord::Busy,
            Answer::TimedOut => ErrorWord::Timeout,
            _ => return None,
        };
        let table = settings.current();
        match table.fault() {
            Some(fault) => Some((ErrorWord::Storage, fault.to_owned())),
            None => Some((word, describe(&table.pause(lock)?))),
        }
    }
}

/// Times are relative, since the client may be in another time zone.
fn describe(pause: &Pause) -> String {
    let now_ms = unix_ms();
    let pattern = pause.pattern.as_ref().map(|pattern| format!("{pattern}, ")).unwrap_or_default();
    let left = |until_ms: u64| format!(", for another {}", time_in_words(until_ms.saturating_sub(now_ms)));
    let since = time_in_words(now_ms.saturating_sub(pause.since_unix_ms));
    format!("{pause} ({pattern}{since} ago{})", pause.until_unix_ms.map(left).unwrap_or_default())
}
