//! The requests that take no lock: they query locks, change settings, or record runs.

mod background;
mod delays;
mod health;
mod history;
pub(crate) mod job_runs;
pub(crate) mod kick;
mod list;
mod list_requests;
mod members_in_use;
mod name_settings;
mod once_step;
pub(crate) mod run_record;
mod sequence;
pub(crate) mod stamp_queue;
pub(crate) mod watch;
