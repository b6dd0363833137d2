//! Reads the daemon's replies for a job's names: whether they skip the run, and what its user is
//! told. It judges nothing itself.

use super::schedule::Schedule;
use crate::base::clock::millis;
use crate::cli::error::VerbError;
use crate::cli::text::output::{duration, escaped, message};
use crate::due::{Serves, notices};
use distrilock_protocol::v1::{OnceReply, SkipWord};

const HOW_TO_REPEAT: &str = "to run it again, add --force before the name";

/// Why the job is skipped, which is no failure.
#[derive(Debug, thiserror::Error)]
#[error("doing nothing: {reason}; {HOW_TO_REPEAT}")]
pub(super) struct NotDueError {
    reason: String,
    /// Whether the lock's holder is a run of this job.
    pub(super) is_running: bool,
    /// Whether the daemon has warned that this holder is the run around this one.
    pub(super) has_warned_of_nesting: bool,
}

impl VerbError for NotDueError {
    fn status(&self) -> Option<u8> {
        None
    }
}

/// Returns the reply that skips the run, unless it is due.
///
/// A run is recorded under each name of its job, so a record that only some names have is another
/// job's. An end is different: the daemon reports only those of this job.
pub(super) fn deciding_reply(replies: &[OnceReply]) -> Option<&OnceReply> {
    let because_of = |why: SkipWord| replies.iter().find(|reply| reply.why.as_ref() == Some(&why));
    let ended = because_of(SkipWord::Ended);
    if ended.is_some() || replies.iter().any(|reply| reply.due != Some(false)) {
        return ended;
    }
    // Where names are shared, only some of them may still have the outcome of the job's run.
    because_of(SkipWord::Running).or(replies.iter().find(|reply| reply.failed)).or(replies.first())
}

/// Prints the daemon's warnings about a run that `deciding` skips, and returns the skip.
pub(super) fn announce(schedule: &Schedule, replies: &[OnceReply], deciding: &OnceReply) -> NotDueError {
    let names = &schedule.shown_names;
    if let Some(warning) = replies.iter().find_map(|reply| reply.warning.as_ref()) {
        message(&escaped(&format!("warning: {names}: {warning}")));
    }
    pass_on_notices(schedule, replies);
    let reason = match (&deciding.why, &schedule.serves) {
        (Some(SkipWord::Running), _) => format!("another run under {names} is under way"),
        (Some(SkipWord::Ended), _) => format!("another run under {names} has ended while this one waited"),
        (_, Serves::Time(_)) => {
            format!("the last run under {names} began {} ago", duration(last_run_ms(replies).unwrap_or(0)))
        }
        (_, Serves::Calendar(period)) => {
            let left_ms = period.length_ms.saturating_sub(period.elapsed_ms + millis(schedule.age()));
            format!("the job {names} has run in this calendar period, which ends in {}", duration(left_ms))
        }
        (_, Serves::Key(key)) => format!("the job {names} has run for {key}"),
    };
    let reason = match deciding.status {
        _ if !deciding.failed => reason,
        Some(status) => format!("{reason}; its latest run failed with status {status}"),
        None => format!("{reason}; its latest run failed: it was killed or its host died"),
    };
    let has_warned_of_nesting = replies.iter().flat_map(|reply| &reply.notices).any(|notice| notice == notices::NESTED);
    NotDueError { reason, is_running: replies.iter().all(|reply| reply.running), has_warned_of_nesting }
}

pub(super) fn pass_on_notices(schedule: &Schedule, replies: &[OnceReply]) {
    let mut printed = Vec::new();
    for reply in replies {
        for notice in &reply.notices {
            if printed.contains(&notice) {
                continue;
            }
            printed.push(notice);
            let mut text = format!("warning: {}: {notice}", schedule.shown_names);
            let is_about_skip = reply.message.as_ref() == Some(notice);
            if is_about_skip {
                text = format!("{text}; {HOW_TO_REPEAT}");
            }
            message(&escaped(&text));
        }
    }
}

/// The age of the job's last run that counts: that of the oldest, if every name has one.
pub(super) fn last_run_ms(replies: &[OnceReply]) -> Option<u64> {
    let ages_ms: Option<Vec<u64>> = replies.iter().map(|reply| reply.age_ms).collect();
    ages_ms?.into_iter().max()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reply(why: Option<SkipWord>) -> OnceReply {
        let mut reply = OnceReply::default();
        reply.due = Some(why.is_none());
        reply.why = why;
        reply
    }

    /// The job has two names, and is due under the first.
    #[test]
    fn only_an_end_under_one_name_skips_the_job() {
        assert!(deciding_reply(&[reply(None), reply(Some(SkipWord::Served))]).is_none());
        assert!(deciding_reply(&[reply(None), reply(Some(SkipWord::Ended))]).is_some());
    }

    #[test]
    fn a_failure_under_any_name_is_reported() {
        let mut failed = reply(Some(SkipWord::Served));
        failed.failed = true;
        assert!(deciding_reply(&[reply(Some(SkipWord::Served)), failed]).unwrap().failed);
    }
}
