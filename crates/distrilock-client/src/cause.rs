//! [`RefusalCause`]: what a refusal says beyond its word. Only this file reads that from the
//! message, and only if the daemon has not sent the field (docs/reference/protocol.md, section 5).

use distrilock_protocol::v1::{DAEMON_STOPS, DelayWord, ErrorWord, Flags, LockDelay, is_about_job, is_held_around};

/// A cause of a refusal by which the library or the command decides something.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RefusalCause {
    /// `busy` or `timeout`: the lock is in a lock delay, since its holder's daemon died.
    DelayAfterCrash,
    /// `busy` or `timeout`: it is in a lock delay, since its holder's connection broke.
    DelayAfterBrokenConnection,
    /// `deadlock`: only runs around this program are in the way.
    HeldAround,
    /// `deadlock`: a run around this program is part of a longer cycle.
    CycleThroughJob,
    /// `storage`: the daemon cannot tell whether the lock is paused.
    MayBePaused,
    /// `mismatch`: the lock is held or wanted as a pool.
    Pool,
    /// `wrong_host`: a listed host differs from this one only in its domain.
    OtherDomain,
    /// `bad_request`: another request of the session uses the lock's stamp.
    SecondStamp,
    /// `lost`: a daemon that stops confirms a release.
    Released,
}

impl RefusalCause {
    pub(crate) fn of(word: &ErrorWord, message: &str, flags: &Flags) -> Option<Self> {
        let (cause, flag, by_text) = match word {
            ErrorWord::Busy | ErrorWord::Timeout => return Self::of_delay(message, flags),
            ErrorWord::Deadlock if flags.held_around.unwrap_or(is_held_around(message)) => {
                return Some(Self::HeldAround);
            }
            ErrorWord::Deadlock => (Self::CycleThroughJob, flags.job, is_about_job(message)),
            ErrorWord::Storage => (Self::MayBePaused, flags.may_be_paused, message.contains("may be paused")),
            ErrorWord::Mismatch => (Self::Pool, flags.pool, message.contains(" pool")),
            ErrorWord::BadRequest => {
                (Self::SecondStamp, flags.second_stamp, message.contains("already asks for the stamp"))
            }
            ErrorWord::Lost => (Self::Released, flags.released, message == DAEMON_STOPS),
            ErrorWord::Other(word) if &**word == ErrorWord::WRONG_HOST => {
                (Self::OtherDomain, flags.other_domain, message.contains("differs only in its domain"))
            }
            _ => return None,
        };
        if flag.unwrap_or(by_text) { Some(cause) } else { None }
    }

    /// If members of a pool are paused too, a delay may not be the cause, and does not count.
    fn of_delay(message: &str, flags: &Flags) -> Option<Self> {
        let is_named = |delay: DelayWord| match flags.paused {
            Some(_) => flags.delay_cause == Some(delay) && flags.member_paused != Some(true),
            // Paused members would follow the delay.
            None => message.ends_with(LockDelay::new(delay, 0).reason()),
        };
        if is_named(DelayWord::Crash) {
            Some(Self::DelayAfterCrash)
        } else if is_named(DelayWord::Connection) {
            Some(Self::DelayAfterBrokenConnection)
        } else {
            None
        }
    }
}

/// An error with the cause that the daemon has given. Programs build and destructure the public
/// errors, so those cannot get a field for it.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct WithCause<E> {
    /// What programs see.
    pub error: E,
    /// `None` if it is no refusal, or has none of these causes.
    pub cause: Option<RefusalCause>,
}

impl<E> From<E> for WithCause<E> {
    fn from(error: E) -> Self {
        Self { error, cause: None }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::RefusalCause::{self, *};
    use super::{ErrorWord, Flags};

    fn cause(word: &str, message: &str, flags: Value) -> Option<RefusalCause> {
        RefusalCause::of(&ErrorWord::from(word), message, &serde_json::from_value::<Flags>(flags).unwrap())
    }

    /// The messages are those of release 0.7.
    #[test]
    fn the_text_counts_only_without_the_flag() {
        for (word, flag, message, expected) in [
            ("deadlock", "held_around", "the distrilock run around this program holds the lock a, and", HeldAround),
            ("deadlock", "job", "its job would wait for itself: s-1 waits for a", CycleThroughJob),
            ("storage", "may_be_paused", "the settings have vanished, so any lock may be paused; wait", MayBePaused),
            ("mismatch", "pool", "the pool rig has a size of 2, and 3 are wanted", Pool),
            (
                "wrong_host",
                "other_domain",
                "db1.a is not one of the hosts of x, where db1.b differs only in its domain",
                OtherDomain,
            ),
            (
                "bad_request",
                "second_stamp",
                "a request of this session already asks for the stamp of the lock a",
                SecondStamp,
            ),
            ("lost", "released", "the daemon stops", Released),
        ] {
            assert_eq!(cause(word, message, json!({})), Some(expected));
            assert_eq!(cause(word, "other words", json!({})), None, "{flag}");
            assert_eq!(cause(word, "other words", json!({flag: true})), Some(expected));
            assert_eq!(cause(word, message, json!({flag: false, "job": false})), None, "{flag}");
            assert_eq!(cause("limit", message, json!({flag: true})), None, "{flag}");
        }
    }

    #[test]
    fn a_delay_is_read_from_the_text_only_at_an_older_daemon() {
        let crash = "held by s-1; lock delay, up to 5 ms more: its holder's daemon died";
        assert_eq!(cause("busy", crash, json!({})), Some(DelayAfterCrash));
        assert_eq!(cause("busy", crash, json!({"paused": false})), None);
        let with = |delay: &str, member_paused: bool| {
            cause(
                "timeout",
                "other words",
                json!({"paused": false, "delay_cause": delay, "member_paused": member_paused}),
            )
        };
        assert_eq!(with("crash", false), Some(DelayAfterCrash));
        assert_eq!(with("connection", false), Some(DelayAfterBrokenConnection));
        assert_eq!(with("revoked", false), None);
        assert_eq!(with("crash", true), None);
    }
}
