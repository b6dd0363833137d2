//! Asks the kernel who has locked a name's file, for callers that have no session. It takes no lock
//! on that file.

use nix::fcntl::OFlag;

use super::lock_directory::LockDirectory;
use super::lock_file::OpenFile;
use super::network::executor::NetworkExecutor;
use super::ranges::HELD;
use distrilock_engine::Mode;
use distrilock_engine::steps::call::CallResult;
use distrilock_protocol::name::LockName;

impl LockDirectory {
    /// Returns whether any process holds a name, or `None` if that cannot be found out just now.
    /// This may wait for a file server.
    pub(crate) fn is_name_held(&self, name: &LockName) -> Option<bool> {
        match self.query_locks(name, |file| file.conflicting_lock(Mode::Exclusive, HELD)) {
            Ok(Some(conflict)) => Some(conflict.is_some()),
            // Without a file, nothing is locked.
            Ok(None) => Some(false),
            Err(_) => None,
        }
    }

    /// Opens a name's lock file, and lets `query` read the locks on it. Returns `None` if there is
    /// no file. `Err(No)` means that the file cannot be queried just now.
    ///
    /// The file is opened again because the kernel does not report the locks of the open file that
    /// asks, and this daemon's own locks have to count too.
    pub(super) fn query_locks<T>(
        &self,
        name: &LockName,
        query: impl FnOnce(&OpenFile) -> Result<T, CallResult>,
    ) -> Result<Option<T>, CallResult> {
        if let Some(network) = self.network() {
            // The executor keeps the file from being deleted while it is open.
            return NetworkExecutor::new(self, network, name, None).read_locks(query);
        }
        match OpenFile::open(self.c_path(name), OFlag::O_RDONLY, 0) {
            Ok(file) => query(&file).map(Some),
            Err(CallResult::Gone) => Ok(None),
            Err(failure) => Err(failure),
        }
    }
}
