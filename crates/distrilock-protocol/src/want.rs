//! The values that the protocol, the engine and the client all use to describe a request:
//!
//! - [`Want`] is what an acquire asks for. Its [`Extent`] is how much of the lock ("2 of 8 slots"),
//!   and the [`Mode`] of that is what all holders have to agree on ("a lock with 8 slots").
//! - [`rank`] orders the requests that wait for a lock.
//!
//! It also exports [`Run`], the record of a scheduled job, from `job_run.rs`.

use std::num::NonZeroI8;

use serde::{Deserialize, Serialize};

pub use crate::job_run::{JobKey, Run, RunState, may_have_begun};
use crate::limits::{PRIORITY_MAX, PRIORITY_STEP_MS};
use crate::pool::Take;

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
/// left out, and reads back as false: the daemon sets it each time it asks the engine for a lock,
/// and the engine's claims are handed over with their own flag.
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

/// The head start in [`rank`] for each priority above [`PRIORITY_MAX`], in milliseconds. Only
/// [`nested_priority`] is that high. It is about half a year, so no time of waiting makes up for
/// it.
const NESTED_STEP_MS: i64 = 1 << 34;

/// The position in the queue of a request that came at `since_ms`; the lowest goes first. It is
/// the time at which the request came, minus a head start for its priority:
///
/// | priority | head start |
/// |---|---|
/// | -3 | minus 30 minutes |
/// | 0 | none |
/// | 3 | 30 minutes: 3 times [`PRIORITY_STEP_MS`] |
/// | 100, the most that a client can ask for | 1,000 minutes |
/// | 101 to 127, from [`nested_priority`] | also half a year for each level above 100 |
///
/// So priority 3 goes before requests of priority 0 that have waited for less than 30 minutes. A
/// rank does not depend on the present time, so waiting alone never reorders a queue.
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

/// Whether a request has a [`nested_priority`], judging by its [`rank`] (`of_request`) and by when
/// it came. That is so if its head start is at least that of the lowest nested priority.
#[must_use]
pub fn is_nested_rank(of_request: i64, since_ms: u64) -> bool {
    of_request <= rank(since_ms, PRIORITY_MAX + 1)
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
