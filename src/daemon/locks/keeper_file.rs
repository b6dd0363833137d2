//! Creates this daemon's keeper file, and tries again until that succeeds.

use std::io;
use std::sync::Arc;

use super::Locks;
use crate::daemon::telemetry::problem::Problem;

impl Locks {
    /// Creates the file when the daemon starts, with the delay that holders need by default.
    pub(crate) fn create_keeper_file(&self, delay_ms: u64) {
        let own = Arc::new(self.storage.files.keeper_file(delay_ms));
        let created = self.storage.files.create_keeper_file(&own);
        // Not earlier: the file would lack a revision that is confirmed during its creation.
        self.keeper_file.set(Arc::clone(&own)).expect("the daemon starts only once");
        if self.record_creation(created) {
            own.sync_soon();
        }
    }

    /// Replaces the file, or creates it at last. This may wait for the disk or a file server.
    pub(crate) fn renew_keeper_file(self: &Arc<Self>) {
        let Some(own) = self.keeper_file.get() else { return };
        if self.record_creation(self.with_room(|| self.storage.files.create_keeper_file(own))) {
            own.write_and_sync();
        }
    }

    /// Returns whether the file was created. A failure is a problem until the next success.
    fn record_creation(&self, created: io::Result<()>) -> bool {
        let failure = created.err();
        if let Some(error) = failure.as_ref().filter(|_| !self.lacks_keeper_file()) {
            tracing::warn!(
                "cannot create the keeper file: {error}; if this daemon is killed together with its keeper, a successor \
                 of an earlier release does not wait for the holders"
            );
        }
        let details = failure.as_ref().map(|error| format!("it cannot be created: {error}"));
        self.telemetry.problems.set(Problem::KeeperFile, details);
        failure.is_none()
    }

    /// Whether the last attempt to create the file has failed.
    pub(crate) fn lacks_keeper_file(&self) -> bool {
        self.telemetry.problems.details(Problem::KeeperFile).is_some()
    }
}
