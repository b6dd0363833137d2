//! Describes a scheduled job: when its latest run began, how it went, and when the next one is due.
//! `ls` and `last-run` use the same words, and so does the daemon's status page.
//!
//! - [`Job::row`] has states such as `ran 5 s ago and failed, the next one is due`.
//! - [`Job::sentence`] is `the last run began 5 s ago on db1 and succeeded after 2 s` or the like.

use nix::sys::signal::Signal;

use super::output::duration;
use crate::cli::status;
use crate::explain::LockView;
use distrilock_client::{Attempt, LastRun};

/// What the state of a [`Row`] says of a run that failed.
const FAILED: &str = " and failed";

pub(crate) struct Job<'a> {
    /// The last run that counts for the schedule. With `--once-per-success`, a failed run does not.
    run: Option<LastRun>,
    /// The latest run, whether it counts or not, if it has recorded its start.
    attempt: Option<&'a Attempt>,
    /// The key of the latest run, if the user has chosen it. That of a calendar period adds nothing
    /// to the run's age.
    key: Option<&'a str>,
    /// Whether a run without an end counts as running. Callers judge that by the lock's holders.
    is_held: bool,
}

/// A job as `ls` shows it. Not escaped.
pub(crate) struct Row {
    pub(crate) state: String,
    pub(crate) host: String,
    pub(crate) note: String,
}

impl<'a> Job<'a> {
    /// `None` if no run is remembered.
    pub(crate) fn from_view(lock: &'a LockView, is_held: bool) -> Option<Self> {
        let known = lock.run.is_some() || lock.attempt.is_some();
        if !known {
            return None;
        }
        let mut job = Self { run: lock.run, attempt: lock.attempt.as_ref(), key: None, is_held };
        // Only a job without a period has a key that the user has chosen (`--once-for`).
        if job.due_in_ms().is_none() {
            job.key = lock.schedule.as_ref().and_then(|schedule| schedule.key.as_deref());
        }
        Some(job)
    }

    pub(crate) fn row(&self) -> Row {
        let ago = duration(self.age_ms());
        let state = match self.attempt {
            Some(Attempt { status: None, .. }) if self.is_held => format!("began {ago} ago"),
            Some(Attempt { status: None, .. }) => format!("began {ago} ago, no end known"),
            Some(Attempt { status: Some(1..), .. }) => format!("ran {ago} ago{FAILED}"),
            _ => format!("ran {ago} ago"),
        };
        let notes: Vec<String> = self.key.map(|key| format!("for {key}")).into_iter().chain(self.outcome()).collect();
        Row { state: state + &self.next_run(), host: self.host().to_owned(), note: notes.join(", ") }
    }

    /// Not escaped.
    pub(crate) fn sentence(&self) -> String {
        let mut text = format!("the last run began {} ago", duration(self.age_ms()));
        if let Some(key) = self.key {
            text.push_str(&format!(" for {key}"));
        }
        if !self.host().is_empty() {
            text.push_str(&format!(" on {}", self.host()));
        }
        // Without an `attempt`, only the start of the run is known. An attempt without an end is
        // still running if the lock is held.
        text.push_str(&match (self.attempt, self.outcome()) {
            (Some(Attempt { status: Some(status::DONE), .. }), Some(end)) => format!(" and succeeded {end}"),
            (_, Some(end)) => format!(" and failed {end}"),
            (Some(_), None) if self.is_held => " and is running".to_owned(),
            (Some(_), None) => ", no end known".to_owned(),
            (None, None) => String::new(),
        });
        text += &self.next_run();
        if self.due_in_ms().is_some_and(|left_ms| left_ms > 0) {
            // "Next in" is no promise: distrilock itself starts no job.
            text += " if something starts it";
        }
        text
    }

    fn age_ms(&self) -> u64 {
        let of_run = self.run.map(|run| run.age_ms);
        self.attempt.map(|attempt| attempt.age_ms).or(of_run).unwrap_or_default()
    }

    fn host(&self) -> &str {
        self.attempt.and_then(|attempt| attempt.host.as_deref()).unwrap_or_default()
    }

    /// How long the run took, and its status if that is not 0. `None` if no end is recorded.
    fn outcome(&self) -> Option<String> {
        let Attempt { status, took_ms, .. } = self.attempt?;
        let after = format!("after {}", duration((*took_ms)?));
        Some(match (*status)? {
            status::DONE => after,
            status => format!("{after} with status {status}{}", signal_of(status)),
        })
    }

    /// The time until the next run is due. `None` if the job has no period.
    fn due_in_ms(&self) -> Option<u64> {
        let period_ms = self.run.and_then(|run| run.period_ms).or(self.attempt.and_then(|attempt| attempt.period_ms));
        let period_ms = period_ms?;
        // Without a run that counts, the next one is due now.
        Some(self.run.map_or(0, |run| period_ms.saturating_sub(run.age_ms)))
    }

    fn next_run(&self) -> String {
        match self.due_in_ms() {
            None => String::new(),
            Some(0) => ", the next one is due".to_owned(),
            Some(left_ms) => format!(", next in {}", duration(left_ms)),
        }
    }
}

/// The state of a [`Row`] with a failure first, for a column whose end may be cut off.
pub(crate) fn failure_first(state: &str) -> Option<String> {
    state.split_once(FAILED).map(|(ran, next)| format!("failed, {ran}{next}"))
}

/// The signal that ended a command with this status, in brackets. A program can also exit with such
/// a status, as shells do whose last command was ended.
pub(super) fn signal_of(status: u8) -> String {
    let number = status.checked_sub(status::SIGNALLED).map(i32::from);
    let signal = number.and_then(|number| Signal::try_from(number).ok());
    signal.map(|signal| format!(" ({signal})")).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn said(lock: Value, is_held: bool) -> (String, [String; 3]) {
        let lock: LockView = serde_json::from_value(lock).unwrap();
        let job = Job::from_view(&lock, is_held).unwrap();
        let Row { state, host, note } = job.row();
        (job.sentence(), [state, host, note])
    }

    /// Each way in which a run can go is told from the others, in the table and in the sentence.
    #[test]
    fn each_outcome_of_a_run_has_its_own_words() {
        let hour = 3_600_000;
        let run = json!({"age_ms": 3 * hour, "period_ms": 24 * hour});
        let attempt = |more: Value| {
            let mut attempt = json!({"age_ms": 3 * hour, "period_ms": 24 * hour, "host": "web2"});
            attempt.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
            json!({"lock": "nightly", "run": run, "attempt": attempt})
        };
        for (lock, is_held, sentence, row) in [
            (
                json!({"lock": "nightly", "run": run}),
                false,
                "the last run began 3 h 0 min ago, next in 21 h 0 min if something starts it",
                ["ran 3 h 0 min ago, next in 21 h 0 min", "", ""],
            ),
            (
                attempt(json!({"status": 0, "took_ms": 12_000})),
                false,
                "the last run began 3 h 0 min ago on web2 and succeeded after 12 s, next in 21 h 0 min if something starts it",
                ["ran 3 h 0 min ago, next in 21 h 0 min", "web2", "after 12 s"],
            ),
            (
                attempt(json!({"status": 3, "took_ms": 12_000})),
                true,
                "the last run began 3 h 0 min ago on web2 and failed after 12 s with status 3, next in 21 h 0 min if something starts it",
                ["ran 3 h 0 min ago and failed, next in 21 h 0 min", "web2", "after 12 s with status 3"],
            ),
            (
                attempt(json!({"status": 137, "took_ms": 0})),
                false,
                "the last run began 3 h 0 min ago on web2 and failed after 0 s with status 137 (SIGKILL), next in 21 h 0 min if something starts it",
                ["ran 3 h 0 min ago and failed, next in 21 h 0 min", "web2", "after 0 s with status 137 (SIGKILL)"],
            ),
            (
                attempt(json!({})),
                false,
                "the last run began 3 h 0 min ago on web2, no end known, next in 21 h 0 min if something starts it",
                ["began 3 h 0 min ago, no end known, next in 21 h 0 min", "web2", ""],
            ),
            (
                attempt(json!({})),
                true,
                "the last run began 3 h 0 min ago on web2 and is running, next in 21 h 0 min if something starts it",
                ["began 3 h 0 min ago, next in 21 h 0 min", "web2", ""],
            ),
        ] {
            assert_eq!(said(lock, is_held), (sentence.to_owned(), row.map(str::to_owned)));
        }
    }

    /// Only runs that succeed count: the next one is due by the last of those, if there is any.
    #[test]
    fn a_run_that_does_not_count_postpones_nothing() {
        let attempt = json!({"age_ms": 60_000, "period_ms": 600_000, "took_ms": 1000, "status": 1});
        let (sentence, _) = said(json!({"lock": "n", "attempt": attempt}), false);
        assert_eq!(
            sentence,
            "the last run began 1 min 0 s ago and failed after 1 s with status 1, the next one is due"
        );
        let run = json!({"age_ms": 300_000, "period_ms": 600_000});
        let (_, [state, ..]) = said(json!({"lock": "n", "attempt": attempt, "run": run}), false);
        assert_eq!(state, "ran 1 min 0 s ago and failed, next in 5 min 0 s");
    }
}
