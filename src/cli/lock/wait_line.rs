//! Turns a daemon's answer about a lock into the line that `waiting` shows, such as:
//!
//! ```text
//! waiting for a for 1 min 12 s, place 2 of 5 in the queue (checked 9 s ago): held by backup@db1 (pid 7) for 2 s
//! ```
//!
//! The place is left out if nobody else waits, and the age if the answer is recent.

use std::time::Duration;

use crate::base::clock::millis;
use crate::cli::options::names::shown;
use crate::cli::text::{output, pools, sessions};
use crate::explain::LockView;
use distrilock_client::{CauseWord, Peeked, WithDelay};

/// An answer at least this old, in milliseconds, is shown with its age. In the first minute of a
/// wait, answers are renewed sooner than that (see `wait_query`).
const OLD_MS: u64 = 6000;

/// Whether this session waits for a pool that cannot serve it as it is now.
pub(super) fn is_mismatch(peeked: &WithDelay<Peeked>) -> bool {
    peeked.details.iter().any(|detail| detail.cause == Some(CauseWord::Mismatch))
}

/// Whether an answer says what is in the way.
pub(super) fn is_explained(peeked: &WithDelay<Peeked>) -> bool {
    let needs_paused = peeked.details.iter().any(|detail| detail.cause == Some(CauseWord::MemberPaused));
    !peeked.holders.is_empty()
        || peeked.delay.is_some()
        || peeked.pause.is_some()
        || needs_paused
        || is_mismatch(peeked)
}

/// The line for an answer of this age. Not escaped.
pub(super) fn describe(peeked: WithDelay<Peeked>, waited: Duration, age_ms: u64) -> String {
    let waited = output::duration(millis(waited));
    let why = peeked.details.iter().find_map(pools::further_reason).map(str::to_owned);
    let place = describe_place(&peeked);
    let mut lock = LockView::from(peeked);
    lock.age(age_ms);
    let holder = match (why, sessions::obstacle(&lock)) {
        (Some(why), Some(held)) => format!(": {why}; {held}"),
        (Some(cause), None) | (None, Some(cause)) => format!(": {cause}"),
        (None, None) => String::new(),
    };
    let age = if age_ms < OLD_MS { String::new() } else { format!(" (checked {} ago)", output::duration(age_ms)) };
    let left_behind = describe_left_behind(&lock).unwrap_or_default();
    format!("waiting for {} for {waited}{place}{age}{holder}{left_behind}", shown(&lock.lock))
}

/// What keeps the lock for the holder that the line names, if its command has ended.
fn describe_left_behind(lock: &LockView) -> Option<String> {
    let holder = lock.first_holder()?;
    if holder.background.iter().any(|process| Some(process.pid) == holder.pid) {
        return None;
    }
    // Nothing shows whether those processes need the lock: ssh-agent may keep its descriptors.
    Some(format!("; {}; give -o to a run that starts an agent", sessions::kept_by(holder)?))
}

/// The place in the whole queue or, if the daemon does not know that, in its own.
fn describe_place(peeked: &Peeked) -> String {
    let here = peeked.waiters;
    let total = sessions::waiters(peeked);
    let Some(place) = peeked.place else { return String::new() };
    if total <= 1 {
        return String::new();
    }
    match (peeked.place_everywhere, peeked.waiters_elsewhere) {
        // The place among all daemons' waiters may be known only as a range, from `best` on.
        (Some(best), _) => {
            let place = sessions::place(best, peeked.place_everywhere_max, total);
            format!(", {place} in the queue{}", sessions::on_other_hosts(peeked.waiters_on_other_hosts))
        }
        (None, 0) => format!(", place {place} of {here} in the queue of this daemon"),
        (None, others) => format!(", place {place} of {here} in the queue and {others} at other daemons"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn text(peeked: serde_json::Value) -> String {
        describe(serde_json::from_value(peeked).unwrap(), Duration::from_secs(72), 0)
    }

    /// The place is that among the waiters of all hosts. The line admits doubt and age.
    #[test]
    fn the_place_counts_the_waiters_of_all_hosts() {
        let mut peeked = json!({"lock": "a", "locked": false, "waiters": 4, "place": 1, "waiters_elsewhere": 3,
            "waiters_on_other_hosts": 2, "place_everywhere": 3});
        assert_eq!(text(peeked.clone()), "waiting for a for 1 min 12 s, place 3 of 7 in the queue, 2 on other hosts");
        peeked["place_everywhere_max"] = json!(4);
        let old = describe(serde_json::from_value(peeked).unwrap(), Duration::ZERO, 9000);
        assert!(old.ends_with("place 3 to 4 of 7 in the queue, 2 on other hosts (checked 9 s ago)"), "{old}");
    }

    /// The line says how long we wait, where in the queue, and who is in the way.
    #[test]
    fn the_line_has_the_time_the_place_and_the_holder() {
        let holder = json!({"session": "s-1", "name": "backup@db1", "pid": 7, "since_ms": 61_000});
        assert_eq!(
            text(json!({"lock": "a", "locked": true, "holders": [holder], "waiters": 1, "place": 1})),
            "waiting for a for 1 min 12 s: held by backup@db1 (pid 7) for 1 min 1 s"
        );
        assert_eq!(
            text(json!({"lock": "a", "locked": true, "holders": [holder, holder, holder], "waiters": 5, "place": 2,
                "place_everywhere": 2})),
            "waiting for a for 1 min 12 s, place 2 of 5 in the queue: held by backup@db1 (pid 7) for 1 min 1 s and 2 others"
        );
        assert_eq!(
            text(json!({"lock": "a", "locked": false, "waiters": 1, "place": 1, "waiters_elsewhere": 3})),
            "waiting for a for 1 min 12 s, place 1 of 1 in the queue and 3 at other daemons"
        );
        assert_eq!(
            text(json!({"lock": "a", "locked": true, "holders": [], "contender": true, "waiters": 0})),
            "waiting for a for 1 min 12 s: held by another daemon, or a program that locks its file"
        );
        assert_eq!(
            text(json!({"lock": "a", "locked": false, "holders": [], "waiters": 1, "place": 1})),
            "waiting for a for 1 min 12 s"
        );
    }
}
