//! The clock of a client, its timers, and for how long it relies on its locks.

pub(crate) mod alarm;
pub(crate) mod boottime;
pub mod silence;
pub(crate) mod timers;
pub(crate) mod timing;
