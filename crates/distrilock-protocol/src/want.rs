//! The values that the protocol, the engine and the client all use to describe a request:
//!
//! - [`Want`] is what an acquire asks for. Its [`Extent`] is how much of the lock ("2 of 8 slots"),
//!   and the [`Mode`] of that is what all holders have to agree on ("a lock with 8 slots").
//! - [`rank`] orders the requests that wait for a lock.
//! - [`Run`] is what a scheduled job records under a lock's name, so that it runs once a period.

use std::num::NonZeroI8;

use serde::{Deserialize, Serialize};

use crate::limits::{PRIORITY_MAX, PRIORITY_STEP_MS};
use crate::pool::Take;

/// The head start in [`rank`] for each priority above [`PRIORITY_MAX`], in milliseconds. Only
/// [`nested_priority`] is that high. It is about half a year, so no time of waiting makes up for
/// it.
const NESTED_STEP_MS: i64 = 1 << 34;

/// How a lock is held.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Mode {
    /// Together with other shared holders.
    Shared,
    /// As a lock with this many slots. Each holder has its own slots.
    Slots(u16),
    /// Alone.
    Exclusive,
}

impl Mode {
    /// The mode of a pool. In the lock file it appears as a lock with 0 slots, which no request can
    /// ask for. Daemons of every release, even those without pools, thus see that it disagrees with
    /// their own mode.
    pub const POOL: Self = Self::Slots(0);

    /// Whether requests in these two modes contradict each other about what the name is: shared, or
    /// a lock with a certain number of slots. An exclusive request fits any name.
    #[must_use]
    pub fn disagrees_with(self, other: Self) -> bool {
        self != other && self != Self::Exclusive && other != Self::Exclusive
    }
}

/// How much of a lock an acquire asks for, or a session holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Extent {
    /// All of it, together with other shared holders.
    Shared,
    /// Some of its slots.
    Slots {
        /// How many slots the lock has.
        of: u16,
        /// How many of them to take.
        take: u16,
    },
    /// Some slots or members of a pool.
    Pool(Take),
    /// All of it, alone.
    Exclusive,
}

impl Extent {
    /// The mode in which a lock is held to this extent.
    #[must_use]
    pub fn mode(self) -> Mode {
        match self {
            Self::Shared => Mode::Shared,
            Self::Slots { of, .. } => Mode::Slots(of),
            Self::Pool(_) => Mode::POOL,
            Self::Exclusive => Mode::Exclusive,
        }
    }

    /// The number of slots or members; 0 if the lock has none.
    #[must_use]
    pub fn slots(self) -> u32 {
        match self {
            Self::Slots { take, .. } => take.into(),
            Self::Pool(take) => take.count(),
            Self::Shared | Self::Exclusive => 0,
        }
    }

    /// The extent for this mode; `take` is the number of slots and is ignored in other modes.
    #[must_use]
    pub fn new(mode: Mode, take: u32) -> Self {
        match mode {
            Mode::Shared => Self::Shared,
            Mode::POOL => Self::Pool(Take::new(take)),
            Mode::Slots(of) => Self::Slots { of, take: u16::try_from(take).unwrap_or(u16::MAX) },
            Mode::Exclusive => Self::Exclusive,
        }
    }
}

/// One slot if the lock has slots; otherwise all of the lock.
impl From<Mode> for Extent {
    fn from(mode: Mode) -> Self {
        Self::new(mode, 1)
    }
}

/// A run of a scheduled job, for the daemon to record under a lock's name. Two special values
/// record no run: [`Self::asking_for`] only reads the record, and an `age_ms` of `u32::MAX` erases
/// it ([`Self::is_forgotten`]).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Run {
    /// How long ago it began, in milliseconds.
    pub age_ms: u32,
    /// The time between runs, in milliseconds; 0 if unknown.
    pub period_ms: u64,
    /// Whether it has begun or ended, if the client reports that for others to see.
    pub state: Option<RunState>,
    /// Whether the next run is due only a period after this one. Otherwise it is only shown.
    pub counts: bool,
    /// Whose run it is, if that is known: several jobs may have a name in common.
    pub job: Option<JobKey>,
}

/// Tells apart the jobs that have a name in common: a checksum of all names of one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct JobKey(pub u32);

impl Run {
    /// A run that [counts](Self::counts), without a state or a job.
    #[must_use]
    pub fn new(age_ms: u32, period_ms: u64) -> Self {
        Self { age_ms, period_ms, state: None, counts: true, job: None }
    }

    /// A value that records nothing, and only asks for the last run of a job.
    #[must_use]
    pub fn asking_for(job: JobKey) -> Self {
        Self { counts: false, job: Some(job), ..Self::new(0, 0) }
    }

    /// Whether this is the special value that erases the record of the last run: the largest age.
    #[must_use]
    pub fn is_forgotten(&self) -> bool {
        self.age_ms == u32::MAX
    }
}

/// Whether a run that began `age_ms` ago can belong to a lock's present holder, which has held the
/// lock for `held_ms`. A run that is much older than the hold belongs to an earlier holder. There
/// is some slack, since a run begins shortly before its hold, and the times are from two clocks.
#[must_use]
pub fn may_have_begun(held_ms: u64, age_ms: u64) -> bool {
    const SLACK_MS: u64 = 10_000;
    age_ms <= held_ms.saturating_add(SLACK_MS)
}

/// How a run goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RunState {
    /// It has begun, and the client will report its end. If it never does, the run was cut off.
    Begun,
    /// It has ended.
    Ended {
        /// How long it took, in milliseconds.
        took_ms: u32,
        /// Its exit status, as in a shell: after a signal, 128 plus the signal's number.
        status: u8,
    },
}

/// What an acquire asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(from = "Written", into = "Written")]
pub struct Want {
    /// How much of the lock.
    pub extent: Extent,
    /// Whether the grant should carry a fence.
    pub fence: bool,
    /// How far it goes before other requests that wait: see [`rank`].
    pub priority: i8,
    /// Whether the grant only reserves the lock, because its request goes on to wait for other
    /// locks. The daemon sets this; a client cannot.
    pub reserves: bool,
    /// Whether a request for several locks tries this one first, and never waits for it.
    pub no_wait: bool,
}

/// The position in the queue of a request that came at `since_ms`; the lowest goes first. Each
/// level of priority counts as having come [`PRIORITY_STEP_MS`] earlier, so priority 3 goes before
/// requests of priority 0 that have waited for less than 30 minutes. A rank does not change while
/// its request waits.
#[must_use]
pub fn rank(since_ms: u64, priority: i8) -> i64 {
    // The levels above those that a client can ask for; 0 for any ordinary request.
    let nested_levels = i64::from(priority.saturating_sub(PRIORITY_MAX).max(0));
    let head_start_ms = i64::from(priority) * PRIORITY_STEP_MS + nested_levels * NESTED_STEP_MS;
    (-head_start_ms).saturating_add_unsigned(since_ms)
}

/// The priority of a *nested* request, which is above any that a client can ask for.
///
/// Suppose that `distrilock run` holds a lock shared, and its command asks for the same lock, also
/// shared. An exclusive request may be waiting for the outer run, which waits for its command. If
/// the command's request queued behind the exclusive one, all three would wait for ever.
///
/// Among nested requests, those for fewer slots go first, since a larger one may need the slots of
/// the outer run. The result is 127 without slots, 126 for one slot, and so on down to 101.
#[must_use]
pub fn nested_priority(extent: Extent) -> i8 {
    let slots = i8::try_from(extent.slots()).unwrap_or(i8::MAX);
    (i8::MAX - slots).max(PRIORITY_MAX + 1)
}

/// Whether `of_request`, the [`rank`] of a request that came at `since_ms`, results from a
/// [`nested_priority`].
#[must_use]
pub fn is_nested_rank(of_request: i64, since_ms: u64) -> bool {
    of_request <= rank(since_ms, PRIORITY_MAX + 1)
}

impl Want {
    /// All of the lock, alone, and nothing else.
    pub const PLAIN: Self =
        Self { extent: Extent::Exclusive, fence: false, priority: 0, reserves: false, no_wait: false };

    /// The mode in which the lock would be held.
    #[must_use]
    pub fn mode(self) -> Mode {
        self.extent.mode()
    }
}

impl From<Mode> for Want {
    fn from(mode: Mode) -> Self {
        Self { extent: mode.into(), ..Self::PLAIN }
    }
}

/// A [`Want`] in the form in which one process of the daemon hands it to the next. `reserves` is
/// not handed over, and reads back as false.
#[derive(Serialize, Deserialize)]
struct Written {
    mode: Mode,
    /// 0 unless the mode has slots.
    take: u32,
    fence: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    priority: Option<NonZeroI8>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    no_wait: bool,
}

impl From<Want> for Written {
    fn from(Want { extent, fence, priority, no_wait, .. }: Want) -> Self {
        Self { mode: extent.mode(), take: extent.slots(), fence, priority: NonZeroI8::new(priority), no_wait }
    }
}

impl From<Written> for Want {
    fn from(Written { mode, take, fence, priority, no_wait }: Written) -> Self {
        Self {
            extent: Extent::new(mode, take),
            fence,
            priority: priority.map_or(0, NonZeroI8::get),
            no_wait,
            ..Self::PLAIN
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The next process of the daemon, which may be another version, can read what this one writes.
    #[test]
    fn the_text_handed_over() {
        for (extent, text) in [
            (Extent::Exclusive, r#"{"mode":"Exclusive","take":0,"fence":true}"#),
            (Extent::Shared, r#"{"mode":"Shared","take":0,"fence":true}"#),
            (Extent::Slots { of: 4, take: 2 }, r#"{"mode":{"Slots":4},"take":2,"fence":true}"#),
        ] {
            let want = Want { extent, fence: true, ..Want::PLAIN };
            assert_eq!(serde_json::to_string(&want).unwrap(), text);
            assert_eq!(serde_json::from_str::<Want>(text).unwrap(), want);
        }
    }
}
