//! All that passes between the daemons of a lock directory. It is advisory: it decides who tries a
//! lock and when, and the lock on the file decides who holds it. The worst that a mistake here can
//! do is that a request waits longer, goes first, is replaced or outlasts a newer one, or that a
//! listing is wrong. Only `queue::supersede` can end a hold: that of a holder that has agreed to be
//! replaced.
//!
//! - `queue` orders the waiters of all daemons, through one file with a page for each daemon.
//! - `newest` refuses a request if the lock directory says that a newer one has been granted.
//! - `wake` carries the queue's wake-ups, over Unix sockets or UDP.
//! - [`board`] publishes who holds and who waits, in one file for each daemon.
//! - `history` records who held and who waited, in files that each have one writer.
//! - `clock` estimates the file server's clock, the only one that hosts have in common.
//!
//! `locks` sees all of it through one trait, `Peers`, which `state` implements.

pub(crate) mod board;
mod clock;
pub(crate) mod history;
pub(crate) mod newest;
pub(crate) mod queue;
mod state;
pub(crate) mod wake;

pub(crate) use state::PeerState;
