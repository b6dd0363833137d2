//! The states of a name, apart from those of its file: whose turn it is ([`Quantum`]), whether its
//! next try has to wait ([`Contention`]), whether its file is kept for the next acquire
//! ([`Linger`]), and whether one was left behind ([`Leftover`]).

use crate::limits::{
    DELETE_DOUBLINGS_MAX, DELETE_MS_MAX, DISTURBED_MAX, DISTURBED_MS_MAX, LINGER_TICKS, TURN_EXTENSIONS_MAX,
};
use crate::time::{Millis, Moment};

/// The daemon's turn with a name that it passes on among its own sessions, so that it does not keep
/// other daemons out. A running turn may be extended when its timer expires, and then stays
/// `Running`.
///
/// ```text
///           lock passed on             timer
///   Rested ────────────────▶ Running ─────────▶ Over ──┐ unlocked, or slots given back
///    ▲ ▲ ▲                      │ unlocked       │     │ while sessions wait
///    │ │ └──── timer ─ Broken ◀─┘                │     ▼
///    │ │                 ▲─ nobody waits, a try ─┼── Yielding
///    │ └─ unlocked, and nobody waits ────────────┘      │
///    └──────────────────────── timer ───────────────────┘
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) enum Quantum {
    /// No timer is armed.
    #[default]
    Rested,
    /// The lock is being passed on; the timer is armed.
    Running { extensions: u8 },
    /// The file was unlocked in the meantime, which gave others their chance; the timer is armed.
    Broken,
    /// The time is up: at the next release the file is unlocked although sessions wait.
    Over,
    /// Waiting sessions leave the file alone until the timer, which is armed, expires.
    Yielding,
}

impl Quantum {
    /// Returns whether a turn has begun. The caller then has to arm the timer.
    #[must_use]
    pub(crate) fn begin(&mut self) -> bool {
        if *self != Self::Rested {
            return false;
        }
        *self = Self::Running { extensions: 0 };
        true
    }

    /// Returns whether the turn goes on. The caller then has to arm the timer again.
    #[must_use]
    pub(crate) fn extend(&mut self) -> bool {
        let Self::Running { extensions } = self else { return false };
        if *extensions >= TURN_EXTENSIONS_MAX {
            return false;
        }
        *extensions += 1;
        true
    }

    /// The caller has to arm the timer that ends this (I7).
    pub(crate) fn start_yielding(&mut self) {
        assert_eq!(*self, Self::Over, "only a turn that is over gives way");
        *self = Self::Yielding;
    }

    /// An unlock ends the turn: other daemons have had their chance, so the waiters here need not
    /// yield to them.
    pub(crate) fn file_unlocked(&mut self) {
        *self = match *self {
            Self::Running { .. } => Self::Broken,
            Self::Over => Self::Rested,
            turn => turn,
        };
    }

    /// The timer is still armed and cannot be cancelled, so the state is `Broken` until it expires.
    pub(crate) fn stop_yielding(&mut self) {
        if *self == Self::Yielding {
            *self = Self::Broken;
        }
    }

    /// A late timer changes nothing.
    pub(crate) fn timer_expired(&mut self) {
        *self = match *self {
            Self::Running { .. } | Self::Over => Self::Over,
            Self::Rested | Self::Broken | Self::Yielding => Self::Rested,
        };
    }
}

/// Whether the next try for a name has to wait, and what the last ones met.
///
/// ```text
///                  refused   disturbed        due        undisturbed
///   Clear          Refused   Disturbed(1)     Clear      Clear
///   Refused        Refused   Disturbed(1)     Clear      Refused
///   Disturbed(n)   Refused   Disturbed(n+1)   Again(n)   Refused
///   Again(n)       Refused   Disturbed(n+1)   Again(n)   Clear
/// ```
///
/// Every state becomes `Clear` once slots were taken or given back, or a request disagreed.
///
/// A name is *due* when a timer sweeps the contended names, when word comes from another daemon, or
/// when nobody waits any more. It is *undisturbed* when another operation on the file completes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) enum Contention {
    /// A try may be made at once.
    #[default]
    Clear,
    /// A try was refused: waiting sessions wait for the next sweep of the contended names, or for
    /// word.
    Refused,
    /// The last tries met a process that deletes the file, not one that holds the lock: they wait
    /// for the next sweep.
    Disturbed(Disturbance),
    /// The same, and a try may be made at once.
    Again(Disturbance),
}

/// Tries in a row that met a process which deletes the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Disturbance {
    tries: u8,
    /// The moment of the first of them.
    since: Moment,
}

impl Contention {
    /// Returns whether the last try met another process, so that the next one has to wait.
    pub(crate) fn is_contended(self) -> bool {
        matches!(self, Self::Refused | Self::Disturbed(_))
    }

    /// Returns whether the last attempt to lock the file was blocked by a process that holds
    /// nothing, such as one that deletes the file. Nobody knows then whether the lock is free, so
    /// requests must not be refused as busy. That process sends no wake-up either, so the file has
    /// to be polled.
    pub(crate) fn is_disturbed(self) -> bool {
        matches!(self, Self::Disturbed(_) | Self::Again(_))
    }

    /// Allows the next try of the file at once, without waiting for a timer. If the last tries met
    /// a process that deletes the file, their count is kept, so that it can still reach its limit.
    pub(crate) fn due(&mut self) {
        *self = match *self {
            Self::Refused => Self::Clear,
            Self::Disturbed(disturbance) => Self::Again(disturbance),
            contention => contention,
        };
    }

    /// Counts a try that was blocked by a process which is deleting the file. Returns whether that
    /// has gone on for both too many tries and too much time. The caller then refuses the requests
    /// that do not wait with a storage fault, instead of retrying for them forever. Both limits are
    /// needed, since one try can take seconds on a slow server, and a suspended host may have made
    /// only one.
    #[must_use]
    pub(crate) fn count_disturbance(&mut self, now: Moment) -> bool {
        let mut disturbance = match *self {
            Self::Clear | Self::Refused => Disturbance { tries: 0, since: now },
            Self::Disturbed(disturbance) | Self::Again(disturbance) => disturbance,
        };
        disturbance.tries = (disturbance.tries + 1).min(DISTURBED_MAX + 1);
        *self = Self::Disturbed(disturbance);
        let has_tried_enough = disturbance.tries > DISTURBED_MAX;
        has_tried_enough && disturbance.since + Millis(DISTURBED_MS_MAX) <= now
    }

    /// Forgets the tries that were blocked by a process deleting the file, because an operation has
    /// shown that nobody is deleting it. Only an unbroken series of them may lead to refusals for a
    /// stuck deletion. Whether the next try has to wait does not change.
    pub(crate) fn clear_disturbance(&mut self) {
        *self = match *self {
            Self::Disturbed(_) => Self::Refused,
            Self::Again(_) => Self::Clear,
            contention => contention,
        };
    }
}

/// Whether a file of the name may have been left behind that this daemon has to delete: another
/// process was in the way, or the file server did not answer in time. On a local file system no
/// file is left behind.
///
/// ```text
///             left              nobody wants it, timer armed          timer
///   Nothing ───────▶ Left(n) ──────────────────────────────▶ Waits(n) ──────▶ Due(n)
///      ▲                ▲                                                       │
///      │                └─ left again: n + 1 ───────────────────────────────────┤
///      └─ deleted, or opened for somebody who wants the name ───────────────────┘
/// ```
///
/// `n` attempts have failed since the file was left.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) enum Leftover {
    #[default]
    Nothing,
    /// No timer is armed.
    Left(u8),
    Waits(u8),
    /// The file is deleted as soon as nobody wants the name.
    Due(u8),
}

impl Leftover {
    /// Records that an operation could not delete the lock file. A failed retry doubles the next
    /// delay, which spares a struggling file server.
    pub(crate) fn mark_left(&mut self) {
        *self = match *self {
            Self::Nothing => Self::Left(0),
            Self::Due(failed) => Self::Left((failed + 1).min(DELETE_DOUBLINGS_MAX)),
            leftover => leftover,
        };
    }

    /// Returns the delay for the timer that the caller has to arm, or `None` if no file was left
    /// behind or its deletion is scheduled already.
    pub(crate) fn schedule(&mut self, first_delay: Millis) -> Option<Millis> {
        let Self::Left(failed) = *self else { return None };
        *self = Self::Waits(failed);
        Some(first_delay.times(1 << failed).min(Millis(DELETE_MS_MAX)))
    }

    pub(crate) fn make_due(&mut self) {
        if let Self::Left(failed) | Self::Waits(failed) = *self {
            *self = Self::Due(failed);
        }
    }
}

/// Whether the name is in the engine's queue of lingering files; and the file's age, in ticks
/// of the linger timer since it was last used.
///
/// ```text
///                idle
///   Unlisted ─────────────▶ Listed ──┐ tick: older, but within the linger
///       ▲                     │  ▲───┘
///       └── too old, in use, or no room
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Linger {
    Unlisted { age: u8 },
    Listed { age: u8 },
}

impl Default for Linger {
    fn default() -> Self {
        Self::Unlisted { age: 0 }
    }
}

impl Linger {
    /// Every idle file has to be listed, so that it is closed in the end (I10).
    pub(crate) fn is_listed(self) -> bool {
        matches!(self, Self::Listed { .. })
    }

    pub(crate) fn list(&mut self) {
        let Self::Unlisted { age } = *self else { panic!("a name is in the linger queue only once") };
        *self = Self::Listed { age };
    }

    pub(crate) fn unlist(&mut self) {
        let Self::Listed { age } = *self else { panic!("only a listed name leaves the linger queue") };
        *self = Self::Unlisted { age };
    }

    pub(crate) fn reset_age(&mut self) {
        let (Self::Unlisted { age } | Self::Listed { age }) = self;
        *age = 0;
    }

    /// Makes the file one tick older, and returns whether it is still within its linger time.
    #[must_use]
    pub(crate) fn tick(&mut self) -> bool {
        let Self::Listed { age } = self else { panic!("only listed names grow older") };
        *age = age.saturating_add(1);
        *age <= LINGER_TICKS
    }
}
