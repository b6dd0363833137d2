//! Lock files: the only module that knows paths, fcntl(2) and the kind of file system under the
//! lock directory.
//!
//! It carries out the engine's [`FileOp`]s. [`distrilock_engine::steps`] decides, without a system
//! call, which steps an operation takes, so that models run the very same steps. Two executors make
//! the calls: `local` on a local file system, [`network`] on one that several hosts mount. Both
//! work on an open lock file (`lock_file`, `slots`, `fence`, `runs`).
//!
//! [`directory`] finds the lock directory, and refuses one in which locks cannot be trusted:
//! [`mount`] recognises the file system, and [`network`] has the times on which exclusion over a
//! network rests, and tracks the lease and the server's restarts. The daemons keep their own files
//! in `.distrilock/` (`daemon_dir`).

mod collect;
pub(crate) mod daemon_dir;
pub mod directory;
mod fence;
mod file_id;
pub(crate) mod framed_text;
mod hand_over;
pub(crate) mod history;
pub mod keeper_file;
pub mod live_daemons;
mod local;
mod lock_directory;
mod lock_file;
pub mod mount;
pub mod network;
pub(crate) mod ofd_lock;
mod pool;
mod probes;
pub(crate) mod ranges;
mod runs;
pub mod settings_file;
mod slots;
mod system_calls;
pub mod trial_lock;
mod withheld;

pub use collect::{Collected, User};
pub use file_id::FileId;
pub use hand_over::HandedFile;
pub use lock_directory::Files;
pub use lock_file::{OpenFile, Performed, refuse_to_locks};
pub use network::unlink_helper::run_as_unlink_helper;
pub use runs::by_job::job_key;
pub(crate) use runs::newest::{Arrival, RecordError, Sequence};
pub use runs::run_end::{KnownRun, LatestRun, Runner};

use distrilock_engine::pool::Plan;
use distrilock_engine::{FileOp, Outcome};
use distrilock_protocol::name::LockName;
use local::LocalExecutor;
use network::executor::NetworkExecutor;

impl Files {
    /// Carries out one operation: microseconds on a local file system, unless it takes a fence.
    #[must_use]
    pub fn perform(&self, name: &LockName, op: FileOp, file: Option<OpenFile>) -> (Option<OpenFile>, Outcome) {
        let Performed { file, outcome, .. } = self.perform_and_look(name, op, file, None);
        (file, outcome)
    }

    /// The same, and reports a file that was deleted although it was locked. A take of a pool
    /// follows its `plan`.
    #[must_use]
    pub fn perform_and_look(
        &self,
        name: &LockName,
        op: FileOp,
        file: Option<OpenFile>,
        plan: Option<&Plan>,
    ) -> Performed {
        let is_peek = matches!(op, FileOp::Peek);
        if file.is_none() && (op.tries() || is_peek) && self.withheld_ms(name).is_some() {
            let outcome = if is_peek { Outcome::Peeked { locked: true } } else { Outcome::Refused };
            return Performed { file, outcome, gone_while_held: false, leaves_file: false };
        }
        let performed = match self.network() {
            Some(network) => NetworkExecutor::new(self, network, name, file).perform(op, plan),
            None => LocalExecutor::new(self, name, file).perform(op, plan),
        };
        performed.file.iter().for_each(OpenFile::tell_keeper);
        performed
    }
}
