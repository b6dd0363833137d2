//! Background checks. None of them can grant a lock.
//!
//! - `deadlocks` refuses waiting requests, or moves them ahead, by inputs that the engine judges.
//! - `hold_limits` revokes sessions that have held a lock for too long.
//! - `storage_health` tests the storage with a temporary file, and checks that no fence has fallen.
//! - `survey` inspects the lock directory for lost safeguards.
//! - `clash_watch` reports hosts whose NFS client identifiers clash.
//!
//! So a mistake here can refuse or reorder a request, make a holder stop, or misreport the daemon's
//! health, as in `/readyz`.

pub(crate) mod clash_watch;
pub(crate) mod deadlocks;
pub(crate) mod hold_limits;
pub(crate) mod storage_health;
pub(crate) mod survey;
