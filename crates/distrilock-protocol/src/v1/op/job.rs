//! `job`: tells the daemon which sessions are nested.
//!
//! A `distrilock run` keeps its locks until its command has ended, so it *encloses* the sessions
//! that the command opens. It asks for a [`JobKey`] and passes it on, and the inner sessions show
//! that key in `within`. The daemon can then refuse a request that would wait for its own job.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{ParseError, RequestObject, shortened};
use crate::limits::ENCLOSING_MAX;
use crate::name::LockName;
use crate::v1::Text;

/// How the message of a `deadlock` begins if only enclosing sessions are in a request's way.
/// Clients up to 0.7 recognise the case by this text, so it is part of the protocol.
const HELD_AROUND: &str = "the distrilock run around this program holds the lock ";

/// How it begins if an enclosing session is part of a longer cycle. They compare this text too.
pub const JOB_WAITS_FOR_ITSELF: &str = "its job would wait for itself";

/// What proves that a session is within another one. Logs do not show it. Deserializing does not
/// check its form; [`Self::parse`] does.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobKey(Box<str>);

impl JobKey {
    /// The key of these random bits.
    #[must_use]
    pub fn new(bits: u128) -> Self {
        Self(format!("{bits:032x}").into())
    }

    /// Takes 32 lowercase hexadecimal digits. Returns `None` for anything else.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let fits = text.len() == 32 && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
        if fits { Some(Self(text.into())) } else { None }
    }

    /// The key itself.
    #[must_use]
    pub fn secret(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for JobKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JobKey(secret)")
    }
}

/// Whether an enclosing session is certain to keep its locks until the sessions within it have
/// ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Encloses {
    /// It keeps them until all have ended.
    All,
    /// It may release them while some still run. The daemon therefore waits a while before it
    /// refuses their requests for these locks, and counts no cycle through this session.
    Some,
}

/// The members of a `job`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Job {
    /// The keys of the enclosing sessions. `None` keeps those of an earlier `job`.
    pub within: Option<Vec<JobKey>>,
    /// Set if the session wants a key, in order to enclose others.
    pub encloses: Option<Encloses>,
}

/// The body of the reply to `job`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobReply {
    /// The session's key, if it has asked for one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<JobKey>,
    /// Whether other daemons cannot learn of the key, because this one runs with `--no-board`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub local: bool,
}

/// The message of the refusal when only enclosing sessions hold the lock that a request needs.
#[must_use]
pub fn held_around(lock: &LockName) -> String {
    format!("{HELD_AROUND}{lock}, and waits for this program to end; acquire it only once, here or there")
}

/// Whether a refusal has the message of [`held_around`].
#[must_use]
pub fn is_held_around(message: &str) -> bool {
    message.starts_with(HELD_AROUND)
}

/// Whether the message of a `deadlock` is about a cycle through an enclosing session.
#[must_use]
pub fn is_about_job(message: &str) -> bool {
    is_held_around(message) || message.starts_with(JOB_WAITS_FOR_ITSELF)
}

/// The body of a refusal whose cause is that a job would wait for itself. It adds `"job":true`,
/// which tells the client that asking again does not help. It remains for programs that use it;
/// [`WithFlags`](crate::v1::WithFlags) writes any flag.
#[derive(Debug, Serialize)]
pub struct OfJob<B> {
    #[serde(flatten)]
    refusal: B,
    job: bool,
}

impl<B> From<B> for OfJob<B> {
    fn from(refusal: B) -> Self {
        Self { refusal, job: true }
    }
}

impl RequestObject<'_> {
    pub(super) fn job(&mut self) -> Result<Job, ParseError> {
        let bad = |message: String| Err(ParseError::bad_request(message));
        let encloses = match self.encloses.take().as_ref().map(|Text(word)| &**word) {
            None => None,
            Some("all") => Some(Encloses::All),
            Some("some") => Some(Encloses::Some),
            Some(word) => return bad(format!("\"encloses\" is {:?}; it can be \"all\" or \"some\"", shortened(word))),
        };
        match self.within.take() {
            Some(keys) if keys.len() > ENCLOSING_MAX => {
                bad(format!("\"within\" has {} keys; it can have {ENCLOSING_MAX} at most", keys.len()))
            }
            Some(keys) if keys.iter().any(|key| JobKey::parse(key.secret()).is_none()) => {
                bad("each key in \"within\" must have 32 lowercase hexadecimal digits".into())
            }
            within => Ok(Job { within, encloses }),
        }
    }

    pub(super) fn of_nesting(job: &Job) -> Self {
        let word = |encloses| match encloses {
            Encloses::All => "all".into(),
            Encloses::Some => "some".into(),
        };
        Self { within: job.within.clone(), encloses: job.encloses.map(word), ..Self::new("job") }
    }
}
