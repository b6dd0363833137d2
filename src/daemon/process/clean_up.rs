//! Deletes what killed daemons left in the directory.

use std::sync::Arc;
use std::time::Duration;

use crate::daemon::locks::Locks;
use crate::daemon::storage::Files;
use crate::daemon::storage::keeper_file::Crashed;
use crate::systemd::ids;

/// How often to check whether the keepers of dead daemons have ended.
const KEEPER_POLL: Duration = Duration::from_millis(250);

/// Does it in a thread of its own: there may be much to delete, and the end of the daemon need not
/// wait.
pub(super) fn start(locks: &Arc<Locks>, crashed: Option<Crashed>) {
    let is_local = locks.storage.files.network().is_none();
    if !is_local && crashed.is_none() {
        return;
    }
    let locks = Arc::clone(locks);
    let work = move || {
        crashed.into_iter().for_each(Crashed::outwait);
        if is_local {
            collect(&locks.storage.files);
        }
    };
    if let Err(error) = std::thread::Builder::new().name("collect".into()).spawn(work) {
        tracing::warn!("cannot delete the lock files that killed daemons left: {error}; the next start tries again");
    }
}

/// Deletes the lock files that nobody holds. After a crash the dead daemon's keeper still has some,
/// and they go when it has ended.
fn collect(files: &Files) {
    let delete = || match files.collect() {
        Ok(0) => {}
        Ok(count) => tracing::info!("deleted {count} lock files that nobody held"),
        Err(fault) => tracing::warn!(MESSAGE_ID = ids::STORAGE_FAULT, "{fault}: {}", fault.remedy()),
    };
    let is_kept = || !files.kept_locks().is_empty();
    let was_kept = is_kept();
    delete();
    if was_kept {
        while is_kept() {
            std::thread::sleep(KEEPER_POLL);
        }
        delete();
    }
}
