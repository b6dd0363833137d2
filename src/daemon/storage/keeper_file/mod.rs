//! The keeper file: each daemon has one in `.distrilock/`, locked while the daemon or its keeper
//! lives and deleted at a clean end (docs/internals/decisions/0034). It says how long the daemon's
//! holders may work on after its death, and which settings of names the daemon honours.
//!
//! - `record` has the format, and reads the file of another daemon.
//! - `own` creates this daemon's file, and keeps it up to date.
//! - A keeper that has outlived its daemon renames the file, and adds the locks that it keeps
//!   (`kept_file`). `kept_locks` reads such files.
//! - A daemon that starts and finds a file unlocked knows that both were killed (`crashed`). Unless
//!   the roster has the dead daemon's names, it withholds all that may have been in use.

mod crashed;
mod kept_locks;
mod own;
mod record;

pub(crate) use super::withheld::KeptLocks;
pub(crate) use crashed::Crashed;
pub(super) use kept_locks::keepers_of;
pub(crate) use kept_locks::{kept_locks, withheld_for};
pub(crate) use own::KeeperFile;
pub(super) use record::RECORD_NAMES_MAX;
pub(crate) use record::{KeeperRecord, OtherKeeperFile};
