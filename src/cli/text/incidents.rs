//! Describes a scheduled job's last failure and last gap, which a later run has followed.

use super::jobs::signal_of;
use super::output::duration;
use crate::explain::LockView;
use distrilock_client::{JobFailure, JobGap};

pub(crate) struct Incident {
    pub(crate) age_ms: u64,
    /// Whether it is a failure for the period or key of the latest run.
    pub(crate) is_repeated: bool,
    /// Not escaped.
    pub(crate) sentence: String,
}

/// Returns the failure and then the gap, as far as the job has had them.
pub(crate) fn from_view(lock: &LockView) -> Vec<Incident> {
    let Some(schedule) = &lock.schedule else { return Vec::new() };
    let mut incidents = Vec::new();
    if let Some(failure) = &schedule.last_failure {
        let is_repeated = failure.key.is_some() && failure.key == schedule.key;
        incidents.push(Incident { age_ms: failure.age_ms, is_repeated, sentence: describe_failure(failure) });
    }
    if let Some(gap) = &schedule.last_gap {
        incidents.push(Incident { age_ms: gap.age_ms, is_repeated: false, sentence: describe_gap(gap) });
    }
    incidents
}

fn describe_failure(failure: &JobFailure) -> String {
    let mut run = "an earlier run".to_owned();
    if let Some(key) = &failure.key {
        run += &format!(" for {key}");
    }
    if let Some(host) = &failure.host {
        run += &format!(" on {host}");
    }
    let ago = duration(failure.age_ms);
    match failure.status {
        Some(status) => format!("{run} failed {ago} ago with status {status}{}", signal_of(status)),
        None => format!("{run} was killed or lost its host, as the next one found {ago} ago"),
    }
}

fn describe_gap(gap: &JobGap) -> String {
    format!(
        "the job became late {} ago, and no run began for another {}",
        duration(gap.age_ms),
        duration(gap.lasted_ms)
    )
}
