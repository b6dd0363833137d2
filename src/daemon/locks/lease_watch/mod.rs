//! The lease watch decides when the locks on a network file system are in doubt or lost, which the
//! kernel does not report. docs/internals/mechanisms.md explains what it concludes from a silent
//! server, and why that is soon enough.
//!
//! - `prover` is a thread that proves the lock on the daemon's presence file at intervals. Each
//!   answer shows that this host's lease has not expired.
//! - `held_locks` probes the held locks in turn, on that thread, because a server can also drop a
//!   single lock.
//! - `silence` is a task that tells sessions when those answers are overdue. It never waits for the
//!   server, so it keeps running while the thread hangs in a call.
//! - `shutdown` decides what a silent server means for a daemon that stops or hands over.

mod held_locks;
mod prover;
mod shutdown;
mod silence;

pub(crate) use prover::{Announced, Prepared, prepare};
pub(crate) use shutdown::{let_holders_stop, may_hand_over};
pub(crate) use silence::check_silence;
