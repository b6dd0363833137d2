//! Decides the steps of each file operation: which system calls it needs, in which order, and what
//! their results mean. Nothing here makes a call. The daemon's `storage` makes them, and the models
//! interleave them with those of other processes.

pub mod call;
pub mod crash;
pub mod local;
pub mod nfs4;
