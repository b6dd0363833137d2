//! Lends the open table, and decides when it has to be opened again: a file server that breaks the
//! lease drops the liveness lock with it.

use std::io;
use std::sync::atomic::Ordering;

use super::state::OpenTable;
use crate::daemon::storage::lock_directory::Files;

/// Whether the daemon has joined in the lease's current epoch, or has found in it that there is no
/// table to join.
#[inline]
pub(super) fn is_join_current(files: &Files) -> bool {
    files.roster.opened_in.load(Ordering::SeqCst) == files.epoch() + 1
}

/// Makes calls on the open table, which no other thread can close meanwhile. In a directory that
/// cannot have a table, it makes no call and returns the default.
pub(super) fn with_table<T: Default>(files: &Files, calls: impl FnOnce(&OpenTable) -> io::Result<T>) -> io::Result<T> {
    let guard = files.roster.table();
    if let Some(open) = &*guard {
        return calls(open);
    }
    if !is_join_current(files) {
        // Another thread has just failed to open the table again. Other daemons may be in it, so
        // the default would be a wrong answer.
        return Err(rustix::io::Errno::IO.into());
    }
    Ok(T::default())
}

/// Returns whether an error means that the file server has dropped the open table. If so, the next
/// grant or check joins the roster again.
pub(super) fn note_if_table_lost(files: &Files, error: &io::Error) -> bool {
    let Some(network) = files.network() else {
        return false;
    };
    let Some(errno) = error.raw_os_error() else {
        return false;
    };
    let is_lost = network.means_lost(nix::errno::Errno::from_raw(errno));
    if is_lost {
        files.roster.request_rejoin();
    }
    is_lost
}
