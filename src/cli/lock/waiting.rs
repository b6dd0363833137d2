//! What people see of a wait: for which lock, for how long, at which place in the queue, and who
//! holds it. In the foreground of a terminal that is a line that erases itself; in the log of a CI
//! job, whose reader may take silence for a hang, it is a line now and then. Elsewhere it is
//! nothing, since cron(8) mails whatever a job prints.
//!
//! The status line appears after a second, and is hidden while the job is in the background. A log
//! gets its first line once the holder is known, after 1 to 4 s, and then one every minute.
//!
//! A full query is costly: the daemon reads the status files (boards) of all other daemons. So a
//! wait asks every second at first, after 5 s every 5 s, after a minute every 15 s, and after ten
//! minutes once a minute. The line shows the age of an old answer, as in `(checked 40 s ago)`. All
//! waits of a host ask at the same ticks of its clock, so they share a reading.

use std::convert::Infallible;
use std::env;
use std::future::pending;
use std::time::Duration;

use nix::unistd::Pid;
use tokio::time::{Instant, sleep};

use super::holders::SHOWN_WITHIN;
use crate::base::clock::{millis, now_ms};
use crate::cli::options::AcquireOptions;
use crate::cli::options::names::{Names, shown};
use crate::cli::text::output::{self, escaped};
use crate::cli::text::terminal::{StatusLine, controls_from_stderr, is_dumb};
use crate::cli::text::{pools, sessions};
use crate::explain::LockView;
use distrilock_client::{CauseWord, Client, Peeked, WithDelay};
use distrilock_protocol::name::LockName;

/// How long a wait lasts before anything is said, and how often the line of a terminal is renewed.
const SHOW_INTERVAL: Duration = Duration::from_secs(1);

/// How often a log is told that the wait goes on.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// How often the status of a service is renewed, and a pool is checked for a log.
const STATUS_INTERVAL: Duration = Duration::from_secs(5);

/// How often a wait sends a full query, as pairs of milliseconds: until the wait has lasted the
/// first, it asks at intervals of the second. After the last pair, [`LOG_INTERVAL`] applies. Each
/// interval divides the next, so that older and younger waits ask at the same ticks.
const ASK_INTERVALS_MS: [(u64, u64); 3] = [(5000, 1000), (60_000, 5000), (600_000, 15_000)];

/// An answer of this age, in milliseconds, is shown with its age.
const OLD_MS: u64 = 6000;

/// Set by the usual CI systems for their jobs.
const CI_VARIABLE: &str = "CI";

/// Who sees a wait.
#[derive(Clone, Copy)]
pub(crate) enum Audience<'a> {
    /// The terminal or the log of a job, which is this process group.
    Job(Pid),
    /// The service manager, which shows one line at a time.
    ServiceManager(&'a dyn Fn(&str)),
}

impl Audience<'_> {
    /// Whether messages go to a file or a pipe rather than to the job's terminal.
    fn is_log(self) -> bool {
        matches!(self, Self::Job(_)) && !controls_from_stderr()
    }
}

/// Whether a log gets lines about a wait.
fn is_log_read(verbose: bool) -> bool {
    verbose || env::var_os(CI_VARIABLE).is_some_and(|value| !value.is_empty())
}

/// Tells a log when a pool has changed so that it cannot serve the request. The daemon may end such
/// a wait before the log's next regular line.
pub(super) async fn log_mismatches(client: &Client, options: &AcquireOptions, audience: Audience<'_>) -> Infallible {
    if options.pool.is_empty() || !audience.is_log() || !is_log_read(options.verbose) {
        return pending().await;
    }
    let began = Instant::now();
    // Each pool, and whether its current mismatch has been logged.
    let mut pools: Vec<_> = options.pool.names().map(|pool| (pool, false)).collect();
    loop {
        sleep(STATUS_INTERVAL).await;
        for (pool, is_logged) in &mut pools {
            let peeked = client.peek_with_delay(pool.as_str(), false).await.ok().filter(is_mismatch);
            // Each mismatch is logged once, when it begins.
            let was_logged = *is_logged;
            *is_logged = peeked.is_some();
            if let Some(peeked) = peeked
                && !was_logged
            {
                output::message(&escaped(&describe(peeked, began.elapsed(), 0)));
            }
        }
    }
}

/// Whether this session waits for a pool that cannot serve it as it is now.
fn is_mismatch(peeked: &WithDelay<Peeked>) -> bool {
    peeked.details.iter().any(|detail| detail.cause == Some(CauseWord::Mismatch))
}

/// Shows a wait for these locks until it is dropped. A log gets its first line only when the
/// holders are known, which other daemons show after a moment: its next line comes much later.
///
/// `names` are all locks of the request. `given` are the NAMEs of the command line, by which a
/// former name is shown as its present one. With `verbose`, any log gets the lines, not only CI's.
pub(crate) async fn show(
    client: &Client,
    names: &[LockName],
    given: &Names,
    audience: Audience<'_>,
    verbose: bool,
) -> Infallible {
    let is_logged = audience.is_log();
    if is_logged && !is_log_read(verbose) {
        return pending().await;
    }
    // The last answer, and when it was asked for.
    let mut answer = None;
    let mut asked_ms = 0;
    show_with(audience, async |waited| {
        let now_ms = now_ms();
        let is_old = is_due(asked_ms, now_ms, millis(waited)) || has_delay_ended(answer.as_ref(), now_ms - asked_ms);
        if is_old || has_changed_here(client, answer.as_ref()).await {
            answer = awaited(client, names).await;
            asked_ms = now_ms;
        }
        let mut peeked = answer.clone()?;
        if let Ok(name) = LockName::parse(peeked.lock.as_bytes()) {
            peeked.lock = given.present(&name).to_string();
        }
        // A log's next line comes a minute later, so hold the first one back until it can name the
        // cause.
        let is_early = is_logged && waited < SHOWN_WITHIN && !is_explained(&peeked);
        if is_early { None } else { Some(describe(peeked, waited, now_ms - asked_ms)) }
    })
    .await
}

/// Shows a wait until it is dropped. `describe` gets the time waited so far, and returns the line
/// if there is one. The line is escaped here.
pub(crate) async fn show_with(
    audience: Audience<'_>,
    mut describe: impl AsyncFnMut(Duration) -> Option<String>,
) -> Infallible {
    let began = Instant::now();
    // Only a terminal has a line that is rewritten in place.
    let mut line = match audience {
        Audience::Job(job) if controls_from_stderr() && !is_dumb() => Some(StatusLine::new(job)),
        Audience::Job(_) | Audience::ServiceManager(_) => None,
    };
    let mut pause = SHOW_INTERVAL;
    loop {
        sleep(pause).await;
        pause = SHOW_INTERVAL;
        // While the job is in the background, there is nothing to show and no need to ask.
        if line.as_mut().is_some_and(|line| !line.is_seen()) {
            continue;
        }
        let Some(text) = describe(began.elapsed()).await else { continue };
        match (&mut line, audience) {
            (Some(line), _) => line.show(&text),
            (None, Audience::ServiceManager(status)) => {
                status(&text);
                pause = until_tick(now_ms(), STATUS_INTERVAL);
            }
            (None, Audience::Job(_)) => {
                output::message(&escaped(&text));
                pause = until_tick(now_ms(), LOG_INTERVAL);
            }
        }
    }
}

/// The time until the clock shows a multiple of `interval`, so that all waits of a host ask
/// together. A multiple that is less than half an interval away is skipped.
fn until_tick(now_ms: u64, interval: Duration) -> Duration {
    let interval_ms = millis(interval);
    Duration::from_millis((now_ms + interval_ms / 2).next_multiple_of(interval_ms) - now_ms)
}

/// Whether it is time to ask again: the clock has passed a multiple of the current interval since
/// the last query.
fn is_due(asked_ms: u64, now_ms: u64, waited_ms: u64) -> bool {
    let step = ASK_INTERVALS_MS.into_iter().find(|(until_ms, _)| waited_ms < *until_ms);
    let interval_ms = step.map_or(millis(LOG_INTERVAL), |(_, interval_ms)| interval_ms);
    asked_ms / interval_ms != now_ms / interval_ms
}

/// Whether an answer says what is in the way.
fn is_explained(peeked: &WithDelay<Peeked>) -> bool {
    let needs_paused = peeked.details.iter().any(|detail| detail.cause == Some(CauseWord::MemberPaused));
    !peeked.holders.is_empty()
        || peeked.delay.is_some()
        || peeked.pause.is_some()
        || needs_paused
        || is_mismatch(peeked)
}

/// Whether the lock delay of an answer has ended since the answer came.
fn has_delay_ended(known: Option<&WithDelay<Peeked>>, age_ms: u64) -> bool {
    let Some(delay) = known.and_then(|known| known.delay.as_ref()) else { return false };
    // With a `left_ms` of 0 it was already due to end, which must not cause a query every second.
    delay.left_ms > 0 && delay.left_ms <= age_ms
}

/// Whether the lock has changed since the `known` answer. This is checked only if its holders and
/// waiters are sessions of our own daemon, which can answer cheaply, without reading boards.
async fn has_changed_here(client: &Client, known: Option<&WithDelay<Peeked>>) -> bool {
    let Some(known) = known else { return false };
    // Only the sessions of other daemons have a `node`.
    let is_held_here = known.holders.first().is_some_and(|holder| holder.node.is_none());
    if known.waiters_elsewhere > 0 || !is_held_here {
        return false;
    }
    // The facts whose change is worth a full query.
    let state = |it: &WithDelay<Peeked>| {
        (
            it.place,
            it.waiters,
            it.holders.first().map(|holder| holder.session.clone()),
            it.delay.is_some(),
            it.pool.as_ref().map(|pool| pool.size),
            is_mismatch(it),
        )
    };
    client.peek_with_delay(&known.lock, false).await.is_ok_and(|now| state(&now) != state(known))
}

/// The lock that is in the way: the one in whose queue this session is, or the first that is held.
async fn awaited(client: &Client, names: &[LockName]) -> Option<WithDelay<Peeked>> {
    let mut held = None;
    for name in names {
        // Showing it is a courtesy: if something is wrong, the wait itself reports it.
        let Ok(peeked) = client.peek_with_delay(name.as_str(), true).await else { continue };
        if peeked.place.is_some() {
            return Some(peeked);
        }
        if (peeked.locked || peeked.pause.is_some()) && held.is_none() {
            held = Some(peeked);
        }
    }
    held
}

/// The line for an answer of this age. Not escaped.
fn describe(peeked: WithDelay<Peeked>, waited: Duration, age_ms: u64) -> String {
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
    format!("waiting for {} for {waited}{place}{age}{holder}", shown(&lock.lock))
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

    /// The line says why a lock delay keeps the lock closed, counts its time down, and blames no
    /// other program. When the time is over, the daemon is asked again.
    #[test]
    fn a_lock_delay_is_explained_and_counted_down() {
        let peeked =
            json!({"lock": "a", "locked": true, "contender": true, "delay": {"cause": "crash", "left_ms": 9500}});
        let peeked: WithDelay<Peeked> = serde_json::from_value(peeked).unwrap();
        assert_eq!(
            describe(peeked.clone(), Duration::from_secs(3), 2000),
            "waiting for a for 3 s: in a lock delay, up to 8 s more: its holder's daemon died"
        );
        assert_eq!([9000, 9500].map(|age_ms| has_delay_ended(Some(&peeked), age_ms)), [false, true]);
    }

    /// Long waits ask once a minute and in the same second, whenever they began.
    #[test]
    fn waits_ask_together() {
        for began_ms in [1, 17_300, 59_999] {
            let ticks = (600..3600).map(|second| began_ms + second * 1000);
            let asked: Vec<u64> = ticks.filter(|now_ms| is_due(now_ms - 1000, *now_ms, now_ms - began_ms)).collect();
            assert!(asked.len() == 50 && asked.iter().all(|at_ms| at_ms % 60_000 < 1000), "{asked:?}");
            let pause_ms = millis(until_tick(began_ms, LOG_INTERVAL));
            assert!((30_000..90_000).contains(&pause_ms));
            assert_eq!((began_ms + pause_ms) % 60_000, 0);
        }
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
