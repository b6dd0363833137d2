//! `Description`: what is known of a session, for logs and lists.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::access::Identity;
use crate::basics::clock::now_ms;
use distrilock_protocol::v1::Introduction;

/// What is known of a session: what it says of itself, where it connected from, who it verifiably
/// is, and whether somebody has ended it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Description {
    pub(crate) introduction: Option<Box<Introduction>>,
    pub(crate) peer: Option<Arc<str>>,
    pub(crate) identity: Option<Arc<Identity>>,
    pub(crate) revocation: Option<Arc<Revocation>>,
}

/// Knows a session. Whatever is told of the session later is described only then.
pub(crate) trait Describe: fmt::Debug + Send + Sync {
    fn describe(&self) -> Description;
}

/// The end of a session that somebody has ordered. The session has some time to stop its work, and
/// keeps its locks until then.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revocation {
    /// Who has ordered it.
    pub by: String,
    /// Why.
    pub reason: String,
    /// When the session ends, in milliseconds on the clock that all processes share.
    until_ms: u64,
    /// Whether a newer request replaces one of the session.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replaced: bool,
}

impl Revocation {
    /// The end of a session, that many milliseconds from now.
    #[must_use]
    pub fn new(by: String, reason: String, after_ms: u64) -> Self {
        Self { by, reason, until_ms: now_ms().saturating_add(after_ms), replaced: false }
    }

    /// How long the session still has, in milliseconds.
    #[must_use]
    pub fn left_ms(&self) -> u64 {
        self.until_ms.saturating_sub(now_ms())
    }

    /// When the session ends. Each call may return another moment, some microseconds apart.
    #[must_use]
    pub fn deadline(&self) -> Instant {
        Instant::now() + Duration::from_millis(self.left_ms())
    }
}

impl fmt::Display for Revocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ended the session: {}", self.by, self.reason)
    }
}
