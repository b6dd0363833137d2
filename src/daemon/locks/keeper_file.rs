//! Creates this daemon's keeper file, and tries again until that succeeds. The file tells other
//! daemons how long to wait for this one's holders if it is killed together with its keeper, and
//! which revision of the settings it has confirmed.

use std::io;
use std::sync::Arc;

use distrilock_engine::time::Millis;

use super::Locks;
use crate::daemon::storage::keeper_file::KeeperFile;
use crate::daemon::telemetry::problem::Problem;

impl Locks {
    /// `delay` is the lock delay that holders need by default. A failure is reported as a problem,
    /// and the daemon starts nevertheless.
    pub(crate) fn create_keeper_file(&self, delay: Millis) {
        let own = Arc::new(KeeperFile::new(&self.storage.lock_dir, delay));
        let created = own.create(&self.storage.lock_dir);
        // Other threads get the file only after its creation. Otherwise it would lack a revision of
        // the settings that is confirmed while it is being created.
        self.keeper_file.set(Arc::clone(&own)).expect("the daemon starts only once");
        self.report_keeper_file_creation(&created);
        // Grants wait for the end of this, even if there is no file.
        own.sync_soon();
    }

    /// Creates the keeper file again: in place of the existing one, or because earlier attempts
    /// have failed. This may wait for the disk or a file server.
    pub(crate) fn renew_keeper_file(self: &Arc<Self>) {
        let Some(own) = self.keeper_file.get() else { return };
        let created = self.with_room(|| own.create(&self.storage.lock_dir));
        self.report_keeper_file_creation(&created);
        if created.is_ok() {
            own.write_and_sync();
        }
    }

    fn report_keeper_file_creation(&self, created: &io::Result<()>) {
        let Err(error) = created else {
            self.telemetry.problems.set(Problem::KeeperFile, None);
            return;
        };
        let has_failed_before = self.lacks_keeper_file();
        if !has_failed_before {
            tracing::warn!(
                "cannot create the keeper file: {error}; if this daemon is killed together with its keeper, a successor \
                 of an earlier release does not wait for the holders"
            );
        }
        self.telemetry.problems.set(Problem::KeeperFile, Some(format!("it cannot be created: {error}")));
    }

    pub(crate) fn lacks_keeper_file(&self) -> bool {
        self.telemetry.problems.details(Problem::KeeperFile).is_some()
    }
}
