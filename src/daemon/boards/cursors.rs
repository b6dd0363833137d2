//! [`Cursors`]: remembers which sessions are paging through a list of locks.
//!
//! Only the first page of a list waits for a fresh reading of the boards. A reading for each page
//! would make the cost of a list grow with the square of its length. If a cursor is dropped or has
//! expired, the next page merely waits for a reading as the first one did.

use std::sync::Mutex;
use std::time::Instant;

use crate::base::clock::millis;
use crate::base::sync::locked;
use crate::daemon::scheduled::runs::RunsOf;
use crate::limits::{LIST_CURSOR_MS, LIST_CURSORS_MAX};
use distrilock_engine::SessionId;
use distrilock_protocol::name::LockName;

/// Where a session's next page of a list begins.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Cursor {
    pub(crate) session: SessionId,
    /// The last name on the session's previous page.
    pub(crate) after: LockName,
    /// Whose runs were read for the list, if any.
    pub(crate) runs_of: Option<RunsOf>,
}

/// The latest cursors, and when their pages were made.
#[derive(Debug, Default)]
pub(crate) struct Cursors(Mutex<Vec<(Cursor, Instant)>>);

impl Cursors {
    /// Records that a session was given a page and that more follow. At the limit, the oldest
    /// cursor is dropped.
    pub(crate) fn keep(&self, cursor: Cursor) {
        let mut cursors = locked(&self.0);
        if cursors.len() >= LIST_CURSORS_MAX {
            cursors.remove(0);
        }
        cursors.push((cursor, Instant::now()));
    }

    /// Removes a cursor, and returns whether it was there: whether the session asks for the page
    /// that follows one that it has just been given.
    pub(crate) fn take(&self, cursor: &Cursor) -> bool {
        let mut cursors = locked(&self.0);
        cursors.retain(|(_, given)| millis(given.elapsed()) < LIST_CURSOR_MS);
        let Some(index) = cursors.iter().position(|(kept, _)| kept == cursor) else { return false };
        cursors.remove(index);
        true
    }
}
