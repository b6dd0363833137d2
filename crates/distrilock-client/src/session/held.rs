//! [`HeldGrant`]: what a session knows about the locks of one acquire, and whether they are lost.
//!
//! A grant is lost for one of five causes. Each also sets `stop_by`, the time by which the work has
//! to have stopped. `stop_within` is how long the program needs for that.
//!
//! | cause | found in | `stop_by` at the latest |
//! |---|---|---|
//! | no reply comes before the session's deadline | `deadlines.rs` | that + `stop_within` |
//! | the storage's deadline passes | `deadlines.rs` | that + `stop_within` |
//! | the connection ends, or the program says bye | `ending.rs` | now + `stop_within` |
//! | the daemon says that one lock is lost | `receive.rs` | now + `stop_within` |
//! | the daemon revokes the session (a kick, its shutdown) | `receive.rs` | see `Revocation` |
//!
//! The *storage* is the lock directory. If it is on a file server, it keeps locks only for a lease,
//! which the daemon has to renew. Only then does a grant have a deadline of its own.

use std::cell::Cell;
use std::collections::BTreeMap;

use tokio::sync::watch;

use crate::error::LostError;
use crate::time::boottime::BootTime;
use distrilock_protocol::name::LockName;

/// Whether a lock is held.
///
/// ```
/// use distrilock_client::{Client, Standing};
///
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let daemon = distrilock_testing::InProcess::start();
/// # let servers = daemon.servers();
/// let client = Client::connect(&servers).await?;
/// let held = client.lock("nightly").acquire().await?;
/// assert_eq!(held.standing(), Standing::Held);
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Standing {
    /// It is held.
    Held,
    /// It is still held, but the daemon cannot reach the storage: unless that changes, it is lost
    /// at the given time, or earlier.
    Suspect(BootTime),
    /// It is lost.
    Lost(LostError),
}

/// Locks that were granted together and have not been released.
#[derive(Debug)]
pub(super) struct HeldGrant {
    /// The locks that the daemon still keeps for the session. One that it reports as lost is
    /// removed.
    pub(super) names: Vec<LockName>,
    /// Until when the storage is certain to keep them, if that is known.
    pub(super) proven_until: Option<BootTime>,
    /// Names that the daemon doubts, and until when they are certain to be held.
    pub(super) suspects: BTreeMap<LockName, BootTime>,
    /// The program's [`Held`](crate::Held) subscribes to this.
    pub(super) standing: watch::Sender<Standing>,
    /// Once they are lost: when the work has to have stopped.
    pub(super) stop_by: Cell<Option<BootTime>>,
}

impl HeldGrant {
    /// When the storage may give the first of the locks away; `None` if it sets no deadline.
    pub(super) fn until(&self) -> Option<BootTime> {
        self.proven_until.into_iter().chain(self.suspects.values().copied()).min()
    }

    /// Marks the locks as lost. After several losses, the first reason and the earliest time to
    /// stop apply.
    pub(super) fn lose(&self, lost: LostError, stop_by: BootTime) {
        let earliest = self.stop_by.get().map_or(stop_by, |before| before.min(stop_by));
        self.stop_by.set(Some(earliest));
        self.standing.send_if_modified(|standing| {
            let holds = !matches!(standing, Standing::Lost(_));
            if holds {
                *standing = Standing::Lost(lost);
            }
            holds
        });
    }

    pub(super) fn is_lost(&self) -> bool {
        matches!(*self.standing.borrow(), Standing::Lost(_))
    }

    /// Updates the standing after a change of the suspects.
    pub(super) fn update_standing(&self) {
        let now = self.suspects.values().min().map_or(Standing::Held, |until| Standing::Suspect(*until));
        self.standing.send_if_modified(|standing| {
            let changes = !matches!(standing, Standing::Lost(_)) && *standing != now;
            if changes {
                *standing = now;
            }
            changes
        });
    }
}
