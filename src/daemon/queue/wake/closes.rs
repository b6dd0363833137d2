//! [`Closes`]: whether it matters to a session that somebody closes a lock file.

use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::Notify;

/// Whether closed lock files matter to a session.
#[derive(Debug, Default)]
pub(crate) struct Closes {
    wanted: AtomicBool,
    first: Notify,
}

impl Closes {
    /// Sessions wait for a name that another process holds.
    pub(crate) fn want(&self) {
        if !self.wanted.swap(true, Ordering::Relaxed) {
            self.first.notify_one();
        }
    }

    /// Waits until closed files matter.
    pub(crate) async fn wanted(&self) {
        self.first.notified().await;
    }

    /// Whether they have mattered since this was last asked.
    pub(crate) fn take_wanted(&self) -> bool {
        self.wanted.swap(false, Ordering::Relaxed)
    }
}
