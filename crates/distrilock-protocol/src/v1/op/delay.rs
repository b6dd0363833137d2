//! The member `delay` of a lock that is shown: why the lock stays closed although its holder can no
//! longer keep it, and for how long.
//!
//! [`WithDelay`] carries more than its name says. Users of the library build and destructure
//! `Peeked`, `Listed` and `Changes`, so a new field in these would break their code. Every field
//! that was added later, starting with `delay`, is therefore in this wrapper. On the wire, it is
//! all one flat object.

use std::ops::{Deref, DerefMut};

use serde::{Deserialize, Serialize};

use super::account::{LockSettings, Obstacle};
use super::detail::Detail;
use super::once::JobSchedule;
use super::reserved::Reservation;
use super::settings::Pause;
use crate::pool::PoolUse;
use crate::v1::DelayWord;

/// A lock delay: a lock stays closed until its holder has had the time to stop its work.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LockDelay {
    /// Why.
    pub cause: DelayWord,
    /// For how much longer at most, in milliseconds. It ends earlier if the holder is known to have
    /// stopped.
    #[serde(default)]
    pub left_ms: u64,
    /// The address of the proxy or NAT that the broken connection came through, if there was one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proxy: Option<String>,
}

impl LockDelay {
    /// A delay that ends within this time.
    #[must_use]
    pub fn new(cause: DelayWord, left_ms: u64) -> Self {
        Self { cause, left_ms, proxy: None }
    }

    /// The cause, for people.
    #[must_use]
    pub fn reason(&self) -> &'static str {
        match self.cause {
            DelayWord::Connection => "its holder's connection broke",
            DelayWord::Revoked => "its holder has been told to stop",
            DelayWord::Crash => "its holder's daemon died",
            DelayWord::Restart => "its holder's daemon is restarting, and the new process has not taken over",
            DelayWord::Other(_) => "its holder may still be working",
        }
    }
}

/// A lock as `peek` or `list` shows it, with its lock delay and all other later fields. It
/// dereferences to `inner`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct WithDelay<T> {
    /// The older fields: a `Peeked` or a `Listed`.
    #[serde(flatten)]
    pub inner: T,
    /// The delay, if there is one. Of several holders' delays, it is the one that ends last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delay: Option<LockDelay>,
    /// Those of its holders that have only reserved it, in the sense of [`Reservation`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reserved: Vec<Reservation>,
    /// The lock of which this is only a second name, if all its sessions have said so with the op
    /// `alias`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alias_of: Option<String>,
    /// Of the pauses of the whole lock that stop the asking session, the one that ends last.
    /// `settings` lists the others too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pause: Option<Box<Pause>>,
    /// How much of it is in use, if it is a pool.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pool: Option<Box<PoolUse>>,
    /// What its sessions have or want of a pool, and why its waiters wait.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub details: Vec<Detail>,
    /// The settings that apply to it, if any do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub settings: Option<Box<LockSettings>>,
    /// Why it would not be granted now: as one slot or member if it is a pool, or else exclusively.
    /// A lock without settings that is simply held has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<Box<Obstacle>>,
    /// The key of its job's latest run and when that job is late, in a list with runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schedule: Option<Box<JobSchedule>>,
}

impl<T> WithDelay<T> {
    /// Wraps `inner` with a delay, and leaves the other fields empty.
    pub fn new(inner: T, delay: Option<LockDelay>) -> Self {
        Self {
            inner,
            delay,
            reserved: Vec::new(),
            alias_of: None,
            pause: None,
            pool: None,
            details: Vec::new(),
            settings: None,
            obstacle: None,
            schedule: None,
        }
    }

    /// Converts `inner`, and keeps the other fields.
    pub fn map<U>(self, convert: impl FnOnce(T) -> U) -> WithDelay<U> {
        let Self { inner, delay, reserved, alias_of, pause, pool, details, settings, obstacle, schedule } = self;
        WithDelay {
            inner: convert(inner),
            delay,
            reserved,
            alias_of,
            pause,
            pool,
            details,
            settings,
            obstacle,
            schedule,
        }
    }

    /// The same with these reservations.
    #[must_use]
    pub fn with_reserved(self, reserved: Vec<Reservation>) -> Self {
        Self { reserved, ..self }
    }

    /// The same as a second name of this lock.
    #[must_use]
    pub fn with_alias_of(self, alias_of: Option<String>) -> Self {
        Self { alias_of, ..self }
    }

    /// The same with this pause.
    #[must_use]
    pub fn with_pause(self, pause: Option<Pause>) -> Self {
        Self { pause: pause.map(Box::new), ..self }
    }
}

impl<T> From<T> for WithDelay<T> {
    fn from(inner: T) -> Self {
        Self::new(inner, None)
    }
}

impl<T> Deref for WithDelay<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.inner
    }
}

impl<T> DerefMut for WithDelay<T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.inner
    }
}

#[cfg(test)]
mod tests {
    use super::super::look::Listed;
    use super::*;

    /// The delay is one more member of the lock's object: readers that do not know it see the same
    /// lock, and a cause of a later version is kept.
    #[test]
    fn the_delay_is_a_member_of_the_lock() {
        let text = r#"{"lock":"a","holders":[],"waiters":[],"delay":{"cause":"crash","left_ms":9000}}"#;
        let lock = WithDelay::new(Listed::free("a".into()), Some(LockDelay::new(DelayWord::Crash, 9000)));
        assert_eq!(serde_json::to_string(&lock).unwrap(), text);
        assert_eq!(serde_json::from_str::<WithDelay<Listed>>(text).unwrap(), lock);
        assert_eq!(serde_json::from_str::<Listed>(text).unwrap(), lock.inner);
        let plain = WithDelay::from(lock.inner);
        assert_eq!(serde_json::to_string(&plain).unwrap(), serde_json::to_string(&plain.inner).unwrap());
        let later: WithDelay<Listed> = serde_json::from_str(&text.replace("crash", "flood")).unwrap();
        assert_eq!(later.delay.unwrap().cause, "flood");
    }
}
