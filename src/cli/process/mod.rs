//! What the command asks of the system: other programs, signals, the processes that /proc lists,
//! and the units of the service manager.

pub(super) mod awaiting;
pub(super) mod children;
pub(super) mod descriptor_passing;
pub(super) mod exec;
pub(super) mod given_signals;
pub(super) mod inner;
pub(super) mod local_socket;
mod proc_files;
pub(super) mod process_list;
pub(super) mod signals;
pub(super) mod snapshot;
pub(super) mod stopping;
pub(super) mod units;
