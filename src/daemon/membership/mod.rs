//! Decides which daemons of the lock directory are alive, and of which release they are.
//!
//! Daemons do not talk to each other about that. Each keeps something in the lock directory that
//! ends with its process, mostly a lock on a file of its own:
//!
//! | evidence | who has it | alive if | what else it proves |
//! |---|---|---|---|
//! | keeper file, `keeper-UUID` | releases from 0.4 on, unless they cannot create it | it is locked | host, process, release, and the revision of the settings that the daemon honours |
//! | presence file, `node-UUID` | daemons on a network file system | it is locked | host and process; without a version in it, a release up to 0.3 |
//! | socket, `PID-NUMBER.sock` | daemons on a local file system | it accepts a connection | the process; without a keeper file beside it, a release up to 0.3 is assumed |
//! | [revision lock](unlisted_daemons::RevisionLock) | daemons without a keeper file, on a local file system | it is held | that some daemon does not honour a revision yet, but not which daemon |
//! | board, `board-UUID` | daemons that have had something to show | it is locked | host, process and release, even for some time after the daemon's death |
//!
//! Evidence that exists but cannot be examined gives [`Liveness::Unknown`]. Such a daemon is listed
//! with the living ones, so that a change of the settings waits for it.
//!
//! - `daemon` has the answers: [`Daemon`], [`Liveness`] and [`Release`].
//! - `live_daemons` lists the daemons from the first three kinds of evidence.
//! - `unlisted_daemons` finds those that honour the settings but have no keeper file.
//! - The feature `boards` reads the boards, and [`Liveness::of_board`] judges them.
//!
//! These answers cannot show whether a lock was freed by a daemon's death: the lock on a keeper
//! file often outlasts those on lock files. For that, `storage::roster` has its own proof of death
//! (decision 45).

mod daemon;
mod live_daemons;
pub(crate) mod unlisted_daemons;

pub(crate) use daemon::{Daemon, Liveness, Release};
pub(crate) use live_daemons::{live_daemons, refresh};
pub(crate) use unlisted_daemons::{await_unlisted_daemons, lock_revisions};
