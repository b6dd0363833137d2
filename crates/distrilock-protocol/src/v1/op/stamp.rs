//! The op `stamp` with the member `locks`. A *stamp* records when a job last ran under a name.
//! Several jobs may have a name in common, so `locks` identifies the job by all of its names. With
//! `all`, the request only reads, and does not need the lock.

use serde::{Deserialize, Serialize};

use super::acquire::Entry;
use super::{Op, ParseError, RequestObject, name};
use crate::limits::LOCKS_PER_REQUEST_MAX;
use crate::name::LockName;
use crate::v1::Text;
use crate::want::Run;

/// The body of the reply to `stamp` with `all`: what is known of a job under one of its names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeekedStamp {
    /// Which lock.
    pub lock: String,
    /// How long ago the job's last run that [counts](Run::counts) began, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub age_ms: Option<u64>,
    /// Whether the session that has begun a run of it still holds the lock.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub running: bool,
    /// How long ago its latest run ended, in milliseconds, if no other run has begun since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_ms: Option<u64>,
    /// The exit status of that run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<u8>,
}

impl<'a> RequestObject<'a> {
    pub(super) fn stamp_of_job(&mut self) -> Result<Op, ParseError> {
        let lock = self.lock()?;
        let wrong = || {
            let message =
                format!("\"locks\" of a stamp has 1 to {LOCKS_PER_REQUEST_MAX} names, one of which is \"lock\"");
            ParseError::bad_request(message)
        };
        let names = self.locks.take().unwrap_or_default().into_iter().map(|entry| match entry {
            Entry::Name(Text(lock)) => name(&lock),
            Entry::Object(_) => Err(wrong()),
        });
        let names: Vec<LockName> = names.collect::<Result<_, ParseError>>()?;
        if names.len() > LOCKS_PER_REQUEST_MAX || !names.contains(&lock) {
            return Err(wrong());
        }
        let is_peek = self.all();
        if is_peek {
            // A peek records no run, so `age_ms` and the like are not taken. If the request has
            // any, `read.rs` refuses it.
            return Ok(Op::PeekStamp { lock, names });
        }
        Ok(Op::StampOfJob { lock, names, run: self.run()? })
    }

    pub(super) fn of_job(lock: &'a LockName, names: &'a [LockName], run: Option<&Run>) -> Self {
        let locks = names.iter().map(|name| Entry::Name(name.as_str().into())).collect();
        let stamp = match run {
            Some(run) => Self::of_run(lock, run),
            None => Self::of_lock("stamp", lock),
        };
        Self { locks: Some(locks), ..stamp }
    }
}
