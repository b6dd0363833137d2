//! Explains a lock. [`LockView`] has everything that is known of it, and one function says whether
//! a request would be granted now, and if not, why ([`LockView::obstacle_for`]).
//!
//! The daemon's listings and refusals, and the command's verbs, all go through it. It only
//! explains: the engine decides, and `tests/cli/explain.rs` checks that the two agree. What other
//! daemons hold is as old as their boards, the files in which they show it
//! (docs/internals/decisions/0044).
//!
//! `job` does the same for the state of a scheduled job.

mod job;
mod members;
mod obstacle;
mod pool;
mod request;
pub(crate) mod session_label;
#[cfg(test)]
mod tests;
mod view;
mod waiters_ahead;
mod wire;

pub(crate) use job::{INCIDENT_REPORTED_MS, JobHealth, JobStatus, LockUse};
pub(crate) use obstacle::disagreement;
pub(crate) use pool::paused_members;
pub(crate) use request::LockRequest;
pub(crate) use view::{Claimant, LockView, PoolShare, Reserved};
