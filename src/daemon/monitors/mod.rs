//! Background checks: deadlocks, hold limits, storage health, and hosts whose NFS client
//! identifiers clash. They only submit inputs, which the engine judges, and ask sessions to end. So
//! the worst that a mistake here can do is that a request is refused or a holder has to stop.

pub(crate) mod clash_watch;
pub(crate) mod deadlocks;
pub(crate) mod hold_limits;
pub(crate) mod storage_health;
pub(crate) mod survey;
