//! Finds out which daemons use the lock directory, whether they are alive, and of which release.
//!
//! The main caller is `pools`. Each change of the settings, such as a pause, has a rising number,
//! its *revision*, and is complete only when every running daemon has confirmed that number. So the
//! writer calls [`await_unlisted_daemons`], lists the daemons with [`live_daemons()`], and calls
//! [`refresh`] on each until it has confirmed or died, or the time is over. `boards` and
//! `monitors::survey` use [`live_daemons()`] too, to report the daemons.
//!
//! Daemons do not ask each other. Each keeps a file locked, or a socket open, in `.distrilock/`,
//! and the kernel undoes that when the process ends:
//!
//! | what is examined | which daemons have it |
//! |---|---|
//! | keeper file, `keeper-UUID` | those from release 0.4 on, unless they cannot create it |
//! | presence file, `node-UUID` | those on a network file system |
//! | socket, `PID-NUMBER.sock` | those on a local file system |
//! | board, `board-UUID` | those that have had locks to show |
//!
//! A daemon is alive if its file is locked, or if its socket accepts a connection. The socket also
//! shows the process. Each of the three files shows the host, the process and the release, and the
//! keeper file shows the confirmed revision as well.
//!
//! The keeper file is the normal source. The others cover the exceptions:
//!
//! - A daemon of a release up to 0.3 has no keeper file. `live_daemons` recognizes it by a presence
//!   file without a version, or by a socket that matches no keeper file.
//! - A later daemon may be unable to create its keeper file, as on a full disk. It is then
//!   *unlisted*, and `unlisted_daemons` says how a change still waits for it. On a local file
//!   system, `live_daemons` finds only its socket, and so takes it for one of a release up to 0.3.
//! - A board outlasts its daemon for a while, so `boards` and `history` use it to name dead daemons
//!   too ([`Liveness::of_board`]).
//!
//! If a file exists but cannot be examined, the result is [`Liveness::Unknown`]. Such a daemon is
//! listed with the living ones, so that a change of the settings waits for it.
//!
//! Do not use this module to decide whether a lock became free because its daemon died. A dead
//! daemon's lock files are often unlocked before its keeper file is, so it would still count as
//! alive here. `storage::roster` answers that question (docs/internals/decisions/0045).

mod daemon;
mod live_daemons;
pub(crate) mod unlisted_daemons;

pub(crate) use daemon::{Daemon, Liveness, Release};
pub(crate) use live_daemons::{live_daemons, refresh};
pub(crate) use unlisted_daemons::{await_unlisted_daemons, lock_revisions};
