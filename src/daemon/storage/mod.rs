//! Lock files: the only module that locks, opens or deletes them, and that knows the kind of file
//! system under the lock directory.
//!
//! It carries out the engine's `FileOp`s. [`distrilock_engine::steps`] decides, without a system
//! call, which steps an operation takes, so that models run the very same steps. An executor makes
//! the calls:
//!
//! ```text
//! FileOp ──▶ perform ──▶ local or network executor ──▶ OpenFile ──▶ ofd_lock ──▶ fcntl(2)
//!               └──▶ roster, withheld: may a dead daemon's holder still work under the name?
//! ```
//!
//! - [`directory`], [`mount`] and `system_calls` find the lock directory, and refuse one in which
//!   locks cannot be trusted.
//! - [`lock_directory`] names the lock files, and holds the state that all of them share.
//! - `perform`, `local` and [`network`] carry out an operation.
//! - `lock_file`, `slots`, `pool`, `fence` and `ofd_lock` make the calls on an open lock file.
//! - [`ranges`] defines the meaning of each byte of a lock file, and `file_id` the identity of a
//!   file.
//! - `roster`, [`keeper_file`], [`kept_file`], `withheld` and `kick_marker` delay the names of a
//!   daemon that has died.
//! - `last_used` lets the members of pools take turns across daemons.
//! - `hand_over` passes locked files to the daemon's next process.
//! - [`keeper_tag`] tells the [keeper](distrilock_keeper) which descriptors to hold if the daemon
//!   dies.
//! - `collect` deletes unused lock files, and `cleaners` protects used ones from systemd-tmpfiles.
//! - `open_watch` finds out whether other processes use a busy lock file.
//! - `lock_query`, `members_in_use`, `probes` and [`trial_lock`] answer questions of the pools, the
//!   health checks and the doctor.
//!
//! [`network`] also has the times on which exclusion over a network rests, and tracks the lease and
//! the server's restarts.
//!
//! These terms are used throughout:
//!
//! - The *roster* is the shared table that shows which daemons live, and which names they use (see
//!   `roster`).
//! - The *mark* is the directory's upper bound of all granted fences (fencing tokens; see `fence`).
//! - The *turn* is the byte that lets one process at a time take slots (see [`ranges`]).
//! - The *gate* is the file whose locks keep openings and deletions of a name apart (see
//!   [`network`]).
//! - The *anchor* is the shared lock that keeps an open file from being deleted (see [`network`]).
//!
//! The daemons keep their own files in `.distrilock/`, through one file layer, [`daemon_dir`]. The
//! format of a feature's files, such as boards, queues or stamps, is in that feature's module.

mod cleaners;
mod collect;
pub(crate) mod daemon_dir;
pub(crate) mod directory;
mod fence;
mod file_id;
mod hand_over;
pub(crate) mod keeper_file;
pub(crate) mod keeper_tag;
pub(crate) mod kept_file;
mod kick_marker;
mod last_used;
mod local;
pub(crate) mod lock_directory;
mod lock_file;
mod lock_query;
mod members_in_use;
pub(crate) mod mount;
pub(crate) mod network;
mod ofd_lock;
mod open_watch;
mod perform;
mod pool;
mod probes;
pub(crate) mod ranges;
pub(crate) mod roster;
mod slots;
mod system_calls;
pub(crate) mod trial_lock;
mod withheld;

pub(crate) use collect::{Collected, User};
pub(crate) use file_id::FileId;
pub(crate) use hand_over::HandedFile;
pub(crate) use lock_directory::LockDirectory;
pub(crate) use lock_file::{DeletionCheck, OpenFile, Performed, reserve_descriptor};
pub(crate) use network::unlink_helper::run_as_unlink_helper;
pub(crate) use pool::Search;
pub(crate) use roster::{Promise, leave_as_keeper};
