//! What the labs with several hosts share. It is no crate: each lab compiles it against its own
//! `hosts` and `programs`.

pub(crate) mod booted;
pub(crate) mod delay;
pub(crate) mod emulated;
pub(crate) mod fighters;
pub(crate) mod host;
pub(crate) mod jobs;
pub(crate) mod order;
pub(crate) mod partition;
pub(crate) mod pools;
pub(crate) mod records;
pub(crate) mod remote_shell;
pub(crate) mod report;
pub(crate) mod witness;
