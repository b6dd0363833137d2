//! [`Question`]: a request that bypasses the engine, and whose answer may take more than one turn.

use std::sync::{Arc, OnceLock};

use super::listing::PartialListing;
use crate::daemon::history::HistoryAnswer;
use crate::daemon::locks::CountFrom;
use crate::daemon::monitors::storage_health::Health;
use crate::daemon::pools::Outcome;
use crate::daemon::scheduled::runs::RunsQuestion;
use distrilock_engine::View;
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{Id, SettingsQuery};

/// Receives a result from the disk. It is still empty if the session has to answer early.
pub(super) type Slot<T> = Arc<OnceLock<T>>;

/// A request that has no reply yet.
#[derive(Debug)]
pub(super) enum Question {
    /// Who holds a lock, which looks like this from here.
    Peek { id: Option<Id>, lock: LockName, view: View },
    /// Which locks there are after a name; and perhaps how jobs last ran under the names.
    List { id: Option<Id>, page: PartialListing },
    /// What is known of the job with these names, under one of them.
    Stamp { id: Option<Id>, lock: LockName, names: Vec<LockName>, runs: RunsQuestion },
    /// Who held what: another thread makes the answer.
    History { id: Option<Id>, answer: Slot<HistoryAnswer> },
    /// How many locks are still held, for a client that drains the daemon: so many up to a place.
    /// This needs no boards, but counting all names takes more than one turn.
    Drained { id: Option<Id>, draining: bool, locks: usize, from: CountFrom },
    /// What is wrong with the daemon: another thread checks the lock directory.
    Health { id: Option<Id>, checkup: Slot<Health> },
    /// Which settings names have.
    Settings { id: Option<Id>, query: SettingsQuery },
    /// What has come of a change of the settings.
    Configured { id: Option<Id>, outcome: Slot<Outcome> },
}

impl Question {
    /// Whether a goodbye waits for its result. Other questions are answered with what is known.
    pub(super) fn delays_bye(&self) -> bool {
        matches!(self, Self::History { .. } | Self::Configured { .. })
    }

    /// The runs that have to be read for it.
    pub(super) fn runs(&self) -> Option<&RunsQuestion> {
        match self {
            Self::List { page, .. } => page.runs(),
            Self::Stamp { runs, .. } => Some(runs),
            Self::Peek { .. }
            | Self::History { .. }
            | Self::Drained { .. }
            | Self::Health { .. }
            | Self::Settings { .. }
            | Self::Configured { .. } => None,
        }
    }
}
