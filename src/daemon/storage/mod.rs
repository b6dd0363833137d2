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
//! | job | modules |
//! |---|---|
//! | finding the lock directory, and refusing one in which locks cannot be trusted | [`directory`], [`mount`], `system_calls` |
//! | naming the lock files, and holding the state that all of them share | [`lock_directory`] |
//! | carrying out an operation | `perform`, `local`, [`network`] |
//! | the calls on an open lock file | `lock_file`, `slots`, `pool`, `fence`, `ofd_lock` |
//! | the meaning of each byte of a lock file, and the identity of a file | [`ranges`], `file_id` |
//! | delaying the names of a daemon that has died | `roster`, [`keeper_file`], [`kept_file`], `withheld`, `kick_marker` |
//! | letting the members of pools take turns across daemons | `last_used` |
//! | passing locked files to the daemon's next process | `hand_over` |
//! | telling the keeper which descriptors to hold if the daemon dies | [`keeper_tag`] |
//! | deleting unused lock files, and protecting used ones from systemd-tmpfiles | `collect`, `cleaners` |
//! | answering questions of the pools, the health checks and the doctor | `lock_query`, `members_in_use`, `probes`, [`trial_lock`] |
//!
//! [`network`] also has the times on which exclusion over a network rests, and tracks the lease and
//! the server's restarts.
//!
//! These terms are used throughout:
//!
//! | term | meaning | see |
//! |---|---|---|
//! | keeper | the process that keeps a dead daemon's files locked until its holders have stopped | [`keeper_tag`] |
//! | roster | the shared table that shows which daemons live, and which names they use | `roster` |
//! | mark | the directory's upper bound of all granted fences (fencing tokens) | `fence` |
//! | turn | the byte that lets one process at a time take slots | [`ranges`] |
//! | gate | the file whose locks keep openings and deletions of a name apart | [`network`] |
//! | anchor | the shared lock that keeps an open file from being deleted | [`network`] |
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
