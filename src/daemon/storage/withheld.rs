//! [`Withheld`]: names that this daemon does not grant for a while, since holders of a daemon that
//! was killed together with its keeper may still work under them. This is the fallback for a daemon
//! whose names the roster does not show, such as one of release 0.4.

use std::collections::HashSet;
use std::sync::{Mutex, OnceLock};

use crate::base::clock::now_ms;
use crate::base::sync::locked;
use distrilock_protocol::name::LockName;

/// The names that this daemon withholds from its start on, if any.
#[derive(Debug, Default)]
pub(super) struct Withheld {
    period: OnceLock<Period>,
    /// The names whose delay an administrator has ended.
    exempt: Mutex<HashSet<LockName>>,
}

/// What is withheld, and until when.
#[derive(Debug)]
struct Period {
    names: WithheldNames,
    /// The moment at which it ends, on the clock of [`crate::base::clock`].
    until_ms: u64,
}

/// Which names are withheld.
#[derive(Debug)]
pub(super) struct WithheldNames {
    /// The names whose lock files existed when the daemon started.
    pub(super) with_files: HashSet<LockName>,
    /// Whether all other names are withheld as well.
    pub(super) all: bool,
}

/// Locks that nobody gets for a while, since their daemon has died.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KeptLocks {
    /// Their names, as far as they are known.
    pub locks: Vec<LockName>,
    /// For how many more milliseconds at most.
    pub left_ms: u64,
}

impl Withheld {
    /// Withholds these names until the moment `until_ms`.
    pub(super) fn begin(&self, names: WithheldNames, until_ms: u64) {
        // This cannot fail, since a daemon calls it only once, at its start.
        let _ = self.period.set(Period { names, until_ms });
    }

    /// What is withheld now, and for how many more milliseconds. That includes exempt names.
    pub(super) fn now(&self) -> Option<(&WithheldNames, u64)> {
        let period = self.period.get()?;
        let left_ms = period.until_ms.checked_sub(now_ms())?;
        Some((&period.names, left_ms))
    }

    /// For how many more milliseconds this name is withheld, if it is.
    pub(super) fn left_ms(&self, name: &LockName) -> Option<u64> {
        let (names, left_ms) = self.now()?;
        let is_affected = names.all || names.with_files.contains(name);
        if !is_affected || locked(&self.exempt).contains(name) {
            return None;
        }
        Some(left_ms)
    }

    /// The withheld names that have lock files, to show to clients. Returns `None` if nothing is
    /// withheld.
    pub(super) fn kept_locks(&self) -> Option<KeptLocks> {
        let (names, left_ms) = self.now()?;
        let not_exempt = names.with_files.iter().filter(|name| self.left_ms(name).is_some());
        Some(KeptLocks { locks: not_exempt.cloned().collect(), left_ms })
    }

    /// Stops withholding a name, because an administrator has ended its delay.
    pub(super) fn exempt(&self, name: &LockName) {
        if self.left_ms(name).is_some() {
            locked(&self.exempt).insert(name.clone());
        }
    }
}
