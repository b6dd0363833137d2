//! Limits on what protects the holders of a daemon that was killed. They may still be working, so
//! other daemons must not grant their locks yet.
//!
//! They concern the [keeper](distrilock_keeper) and the roster. The *roster* is a file in the lock
//! directory in which the daemons record the names that they hold.

/// How many names are read from a keeper's file, whatever it says: sixteen times `LOCKS_MAX`.
/// The keeper still holds any further names, but listings and kicks do not find them in its file.
pub(crate) const KEPT_NAMES_MAX: usize = 1 << 22;

/// How long the holders of a killed daemon are waited for if its keeper file or its record in the
/// roster does not say, in milliseconds: the default of `--dead-after`, within which every client
/// stops.
pub(crate) const CRASH_DELAY_UNKNOWN_MS: u64 = 45_000;

/// The longest such wait, whatever the file says: anyone who can write the directory can forge it.
/// It cuts a true delay short as well, so a holder that may work for longer, as under a
/// `--dead-after` of over an hour, can overlap with the next one (docs/concepts/safety.md).
pub(crate) const CRASH_DELAY_MS_MAX: u64 = 60 * 60 * 1000;

/// Daemons that the roster has room for, over twice `QUEUE_PAGES_MAX`. It is part of the format.
pub(crate) const ROSTER_DAEMONS_MAX: usize = 512;

/// How long a daemon that has found no other in the roster grants without looking again, in
/// milliseconds. A new daemon waits that long, so all releases have to agree on it.
pub(crate) const ALONE_MS: u64 = 10;
/// `ALONE_MS` on a network file system, where each read of the roster is a call to the server.
pub const ALONE_NETWORK_MS: u64 = 250;

/// The least time between two sweeps, which remove released names from the roster, in milliseconds.
/// A name that is locked again before its removal costs no write. But if the daemon crashes before
/// then, the name is withheld although nobody held it.
pub(crate) const SWEEP_MS: u64 = 100;
/// [`SWEEP_MS`] on a network file system, where each write waits for the server's disk.
pub(crate) const SWEEP_NETWORK_MS: u64 = 1000;

/// How often a daemon looks for dead ones on a local file system, in milliseconds. A delay after a
/// crash lasts that much longer at most.
pub(crate) const ROSTER_CHECK_MS: u64 = 1000;
/// How often it does that on a file server, and writes its heartbeat, in each lease time.
pub const ROSTER_CHECKS_PER_LEASE: u64 = 30;
