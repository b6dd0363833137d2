//! The op `once`: the daemon decides whether a run of a scheduled job is due, and records it.
//! docs/reference/protocol.md, section 3, has the details.
//!
//! A run asks `check` once it holds its locks. If it is due, it sends `begin`, does its work, and
//! sends `end`. While its locks are busy, it repeats `look`, to learn whether it can stop waiting.
//! A run *serves* a period or a key: if it counts, no other run is due for that period or key.
//! A run *counts* as soon as it begins, or with [`OnceRun::success`] only once it has succeeded.
//! A job is *late* if its next run has not started in time.

use serde::{Deserialize, Serialize};

use super::{Op, ParseError, RequestObject, missing, name, within};
use crate::limits::{LOCKS_PER_REQUEST_MAX, ONCE_KEY_BYTES_MAX, ONCE_TIME_MS_MAX};
use crate::name::LockName;
use crate::v1::id::{signed_whole, whole};
use crate::v1::{SkipWord, Text};

/// One step of a run, under one of its job's names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OnceRequest {
    /// The name whose record is read or written.
    pub lock: LockName,
    /// The run. It is the same in all its steps.
    pub run: OnceRun,
    /// What is asked.
    pub step: OnceStep,
    /// How long ago the run began, in milliseconds.
    pub age_ms: u64,
}

/// The steps of a run. All but the first need the lock, held exclusively.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnceStep {
    /// Ask, without holding the lock, whether the run can stop waiting because it is not due.
    Look {
        /// For how long the run has waited, in milliseconds.
        waited_ms: u64,
    },
    /// Ask whether the run is due.
    Check {
        /// For how long the run has waited, in milliseconds.
        waited_ms: u64,
    },
    /// Record that its work is about to start.
    Begin,
    /// Record how its work has ended.
    End {
        /// The exit status; 0 is success.
        status: u8,
        /// How long the work took, in milliseconds. 0 marks work that could not be started.
        took_ms: u64,
    },
    /// Take back a `Begin` that has counted, because the work could not be started.
    Undo {
        /// The present age of the stamp that `Check` found, in milliseconds, if there was one. The
        /// stamp is set back to it.
        previous_ms: Option<u64>,
    },
}

/// A part of the calendar.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CalendarUnit {
    /// An hour.
    Hour,
    /// A day.
    Day,
    /// A week. It begins on Monday, as in ISO 8601 and systemd.time(7).
    Week,
    /// A month.
    Month,
}

/// A run of a scheduled job. Exactly one of `per`, `every_ms` and `key` says what it serves.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct OnceRun {
    /// All names of the job. An empty list means that the request's lock is the only one.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub names: Vec<String>,
    /// The job runs once in each such part of the calendar.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub per: Option<CalendarUnit>,
    /// The job runs once in this many milliseconds.
    #[serde(deserialize_with = "whole", skip_serializing_if = "Option::is_none")]
    pub every_ms: Option<u64>,
    /// The job runs once for this key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// With `per`: the client's wall clock when the run began, in milliseconds since 1970.
    #[serde(deserialize_with = "whole", skip_serializing_if = "Option::is_none")]
    pub at_ms: Option<u64>,
    /// With `per`: how many seconds the local time is ahead of UTC at that moment.
    #[serde(deserialize_with = "signed_whole", skip_serializing_if = "Option::is_none")]
    pub offset_s: Option<i32>,
    /// With `per`: the name of the time zone. If `offset_s` is given too, the zone is used only if
    /// the two agree.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// With `offset_s`: when the period starts, on the clock of `at_ms`. If the bounds are absent,
    /// the daemon computes them from the zone.
    #[serde(deserialize_with = "signed_whole", skip_serializing_if = "Option::is_none")]
    pub start_ms: Option<i64>,
    /// With `start_ms`: when it ends.
    #[serde(deserialize_with = "signed_whole", skip_serializing_if = "Option::is_none")]
    pub end_ms: Option<i64>,
    /// Whether the run counts only if it ends with status 0.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub success: bool,
    /// Whether it waits for the result of a run that is under way. This implies `success`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub join: bool,
    /// The job is late this many milliseconds after the start of its latest run.
    #[serde(deserialize_with = "whole", skip_serializing_if = "Option::is_none")]
    pub late_after_ms: Option<u64>,
    /// Whether the job is never late.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub never_late: bool,
}

/// The body of the reply to `once`. Only `look` and `check` get a verdict, and the facts behind it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct OnceReply {
    /// Which lock.
    pub lock: String,
    /// The period or key that the run serves. A run with `every_ms` has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Whether the run is due.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub due: Option<bool>,
    /// Why it is not, for programs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub why: Option<SkipWord>,
    /// Why it is not, for people.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// A sentence to pass on to the user, if the run is skipped because of one with another period.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
    /// Sentences for the user. A client passes on those of the replies that skip the run, or those
    /// of `begin` if it runs.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub notices: Vec<String>,
    /// Whether the run is skipped because of one that has failed or was cut off.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub failed: bool,
    /// How long a run that is due should wait for its locks, in milliseconds, unless its user has
    /// given a time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wait_ms: Option<u64>,
    /// Whether a run that counts has served the period or key.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub served: bool,
    /// The age of the job's [stamp](Op::Stamp), in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub age_ms: Option<u64>,
    /// Whether another run is under way.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub running: bool,
    /// How long ago the latest run ended, in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ended_ms: Option<u64>,
    /// The exit status of that run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub status: Option<u8>,
    /// For `check`: how many keys the name's record has, of all its jobs.
    #[serde(skip_serializing_if = "is_zero")]
    pub keys: u64,
    /// For `check`: how many other jobs have runs in the name's record.
    #[serde(skip_serializing_if = "is_zero")]
    pub other_jobs: u64,
    /// For `check`: whether a run within this session was told that it is not due, while this
    /// session held the lock and since its last `begin`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub inner_skipped: bool,
}

fn is_zero(count: &u64) -> bool {
    *count == 0
}

/// The member `schedule` of a listed lock: what its job has said with `once`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct JobSchedule {
    /// The period or key of the latest run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The job is late this many milliseconds after the start of its latest run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub late_after_ms: Option<u64>,
    /// Whether the job is never late.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub never_late: bool,
    /// Which of the name's files cannot be read, why, and what to do, for people. The job's runs
    /// may then be missing or out of date.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unreadable: Option<String>,
    /// The last failed run that a run for another period or key has followed, or whose repair is
    /// overdue.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_failure: Option<JobFailure>,
    /// The last time that the job was late before a run began.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_gap: Option<JobGap>,
}

/// A failed run that is not its job's latest.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct JobFailure {
    /// How many milliseconds ago it ended. If it was cut off, this is when the next run found that.
    pub age_ms: u64,
    /// Its exit status, or `None` if it was cut off.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub status: Option<u8>,
    /// The host that it was on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// Its period or key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
}

/// A time in which a job was late, and which a run has ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct JobGap {
    /// How many milliseconds ago the job became late.
    pub age_ms: u64,
    /// For how many milliseconds it was late.
    pub lasted_ms: u64,
}

impl OnceRun {
    /// Whether a text can be a key.
    #[must_use]
    pub fn is_key(text: &str) -> bool {
        (1..=ONCE_KEY_BYTES_MAX).contains(&text.len()) && !text.chars().any(char::is_control)
    }

    fn check(&self, lock: &LockName) -> Result<(), ParseError> {
        let wrong = |why: &str| Err(ParseError::bad_request(format!("\"run\" {why}")));
        for text in &self.names {
            name(text)?;
        }
        let has_lock = self.names.is_empty() || self.names.iter().any(|text| text == lock.as_str());
        if !has_lock || self.names.len() > LOCKS_PER_REQUEST_MAX {
            return wrong(&format!("has at most {LOCKS_PER_REQUEST_MAX} \"names\", one of which is \"lock\""));
        }
        let kinds = [self.per.is_some(), self.every_ms.is_some(), self.key.is_some()];
        if kinds.into_iter().filter(|is_given| *is_given).count() != 1 {
            return wrong("has exactly one of \"per\", \"every_ms\" and \"key\"");
        }
        if self.key.as_deref().is_some_and(|key| !Self::is_key(key)) {
            return wrong(&format!("has a \"key\" of 1 to {ONCE_KEY_BYTES_MAX} bytes without control characters"));
        }
        let has_zone = self.zone.is_some() || self.offset_s.is_some();
        if self.at_ms.is_some() != self.per.is_some() || has_zone != self.per.is_some() {
            return wrong("has \"at_ms\", and \"zone\" or \"offset_s\", with \"per\" and only then");
        }
        if self.start_ms.is_some() != self.end_ms.is_some() || (self.start_ms.is_some() && self.offset_s.is_none()) {
            return wrong("has \"start_ms\" and \"end_ms\" only together, and with \"offset_s\"");
        }
        let is_too_long = |time: Option<u64>| time.is_some_and(|ms| ms > ONCE_TIME_MS_MAX);
        if is_too_long(self.every_ms) || is_too_long(self.late_after_ms) {
            return wrong(&format!("has an \"every_ms\" or \"late_after_ms\" of at most {ONCE_TIME_MS_MAX}"));
        }
        if self.late_after_ms == Some(0) || (self.late_after_ms.is_some() && self.never_late) {
            return wrong("has a \"late_after_ms\" above 0, or \"never_late\", but not both");
        }
        Ok(())
    }
}

impl<'a> RequestObject<'a> {
    pub(super) fn once(&mut self) -> Result<Op, ParseError> {
        let lock = self.lock()?;
        let run = *self.run.take().ok_or_else(|| missing("run"))?;
        run.check(&lock)?;
        let age_ms = self.age_ms.take().unwrap_or_default();
        let Text(step) = self.step.take().ok_or_else(|| missing("step"))?;
        let step = match &*step {
            "look" => OnceStep::Look { waited_ms: self.waited_ms.take().unwrap_or_default() },
            "check" => OnceStep::Check { waited_ms: self.waited_ms.take().unwrap_or_default() },
            "begin" => OnceStep::Begin,
            "end" => {
                let status = self.status.take().flatten().ok_or_else(|| missing("status"))?;
                let took_ms = self.took_ms.take().unwrap_or(age_ms);
                OnceStep::End { status: within("status", status, u8::MAX)?, took_ms }
            }
            "undo" => OnceStep::Undo { previous_ms: self.previous_ms.take() },
            _ => return Err(ParseError::bad_request("\"step\" is look, check, begin, end or undo".to_owned())),
        };
        Ok(Op::Once(Box::new(OnceRequest { lock, run, step, age_ms })))
    }

    pub(super) fn of_once(request: &'a OnceRequest) -> Self {
        let mut object = Self::of_lock("once", &request.lock);
        object.run = Some(Box::new(request.run.clone()));
        object.age_ms = Some(request.age_ms);
        let step = match request.step {
            OnceStep::Look { waited_ms } => {
                object.waited_ms = Some(waited_ms);
                "look"
            }
            OnceStep::Check { waited_ms } => {
                object.waited_ms = Some(waited_ms);
                "check"
            }
            OnceStep::Begin => "begin",
            OnceStep::End { status, took_ms } => {
                object.status = Some(Some(status.into()));
                object.took_ms = Some(took_ms);
                "end"
            }
            OnceStep::Undo { previous_ms } => {
                object.previous_ms = previous_ms;
                "undo"
            }
        };
        object.step = Some(step.into());
        object
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;
    use crate::v1::{ErrorWord, decode};

    fn step() -> impl Strategy<Value = OnceStep> {
        prop_oneof![
            any::<u64>().prop_map(|waited_ms| OnceStep::Look { waited_ms }),
            any::<u64>().prop_map(|waited_ms| OnceStep::Check { waited_ms }),
            Just(OnceStep::Begin),
            any::<(u8, u64)>().prop_map(|(status, took_ms)| OnceStep::End { status, took_ms }),
            any::<Option<u64>>().prop_map(|previous_ms| OnceStep::Undo { previous_ms }),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(57), ..ProptestConfig::default() })]

        /// A request is read as it was written, or is refused because its key is none.
        #[test]
        fn a_step_is_read_as_it_was_written(step in step(), key in "(?s).{0,40}", age_ms: u64, join: bool) {
            let is_valid = OnceRun::is_key(&key);
            let run = OnceRun { key: Some(key), join, ..OnceRun::default() };
            let op = Op::Once(Box::new(OnceRequest { lock: LockName::parse(b"a").unwrap(), run, step, age_ms }));
            match decode(&RequestObject::from(&op).line(1)) {
                Ok(request) => prop_assert!(is_valid && request.op == op),
                Err(rejected) => prop_assert!(!is_valid && rejected.error == ErrorWord::BadRequest),
            }
        }
    }
}
