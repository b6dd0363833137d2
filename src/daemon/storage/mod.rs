//! Lock files: the only module that knows paths, fcntl(2) and the kind of file system under the
//! lock directory.
//!
//! It carries out the engine's `FileOp`s. [`distrilock_engine::steps`] decides, without a system
//! call, which steps an operation takes, so that models run the very same steps. Two executors make
//! the calls: `local` on a local file system, [`network`] on one that several hosts mount. Both
//! work on an open lock file (`lock_file`, `slots`, `fence`, `runs`). Before a grant, `perform`
//! asks the `roster` whether a dead daemon's holder may still work under the name.
//!
//! [`directory`] finds the lock directory, and refuses one in which locks cannot be trusted:
//! [`mount`] recognises the file system, and [`network`] has the times on which exclusion over a
//! network rests, and tracks the lease and the server's restarts. The daemons keep their own files
//! in `.distrilock/`, through one file layer (`daemon_dir`).

mod cleaners;
mod collect;
pub(crate) mod daemon_dir;
pub(crate) mod directory;
mod fence;
mod file_id;
mod hand_over;
pub(crate) mod keeper_file;
pub(crate) mod kept_file;
mod kick_marker;
mod local;
pub(crate) mod lock_directory;
mod lock_file;
mod members_in_use;
pub(crate) mod mount;
pub(crate) mod network;
mod ofd_lock;
mod perform;
mod pool;
mod probes;
pub(crate) mod ranges;
mod roster;
mod slots;
mod system_calls;
pub(crate) mod trial_lock;
mod withheld;

pub(crate) use collect::{Collected, User};
pub(crate) use file_id::FileId;
pub(crate) use hand_over::HandedFile;
pub(crate) use lock_directory::Files;
pub(crate) use lock_file::{OpenFile, Performed, refuse_to_locks};
pub(crate) use network::unlink_helper::run_as_unlink_helper;
pub(crate) use pool::Search;
pub(crate) use roster::{Promise, leave_as_keeper};
