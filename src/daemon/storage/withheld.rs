//! [`Withheld`]: names that this daemon does not grant for a while, since holders of a daemon that
//! was killed together with its keeper may still work under them. This is the fallback for a daemon
//! whose names the roster does not show, such as one of release 0.4.

use std::collections::HashSet;
use std::sync::{Mutex, OnceLock};

use crate::base::clock::now_ms;
use crate::base::sync::locked;
use distrilock_protocol::name::LockName;

#[derive(Debug, Default)]
pub(super) struct Withheld {
    /// The names, and until when on the clock of [`crate::base::clock`].
    names: OnceLock<(WithheldNames, u64)>,
    /// Those whose delay an administrator has ended.
    exempt: Mutex<HashSet<LockName>>,
}

/// Which names are withheld.
#[derive(Debug)]
pub(super) struct WithheldNames {
    /// Those whose lock files existed.
    pub(super) with_files: HashSet<LockName>,
    /// All others as well.
    pub(super) all: bool,
}

impl Withheld {
    /// A daemon does this once, at its start.
    pub(super) fn begin(&self, names: WithheldNames, until_ms: u64) {
        let _ = self.names.set((names, until_ms));
    }

    /// What is withheld now, and for how many more milliseconds.
    pub(super) fn now(&self) -> Option<(&WithheldNames, u64)> {
        let (names, until_ms) = self.names.get()?;
        Some((names, until_ms.checked_sub(now_ms())?))
    }

    /// For how many more milliseconds this name is withheld, if it is.
    pub(super) fn left_ms(&self, name: &LockName) -> Option<u64> {
        let (names, left_ms) = self.now()?;
        ((names.all || names.with_files.contains(name)) && !locked(&self.exempt).contains(name)).then_some(left_ms)
    }

    /// Stops withholding a name.
    pub(super) fn exempt(&self, name: &LockName) {
        if self.left_ms(name).is_some() {
            locked(&self.exempt).insert(name.clone());
        }
    }
}
