//! Shows people that a verb is waiting for a lock. `wait_query` keeps the facts up to date, and
//! `wait_line` makes a line of them. This file decides where and how often the line appears:
//!
//! | [`Audience`] | form | first after | then every |
//! |---|---|---|---|
//! | a terminal, while the job is in the foreground | a line that erases itself | 1 s | second |
//! | a dumb terminal | ordinary lines | 1 s | minute |
//! | a log, in a CI job or with `--verbose` | ordinary lines | 1 to 4 s | minute |
//! | any other log | nothing, since cron(8) mails whatever a job prints | | |
//! | the service manager | the status of the unit | 1 s | 5 s |
//!
//! The lines in a log are there so that nobody suspects a hang.

use std::env;
use std::future::pending;
use std::time::Duration;

use nix::unistd::Pid;
use tokio::time::{Instant, sleep};

use super::holders::SHOWN_WITHIN;
use super::wait_line::{self, is_explained, is_mismatch};
use super::wait_query::{ASK_INTERVAL_MAX, LastAnswer, until_tick};
use crate::base::clock::now_ms;
use crate::cli::options::AcquireOptions;
use crate::cli::options::names::Names;
use crate::cli::text::output::{self, escaped};
use crate::cli::text::terminal::{StatusLine, controls_from_stderr, is_dumb};
use distrilock_client::Client;
use distrilock_protocol::name::LockName;

/// How long a wait lasts before anything is said, and how often the line of a terminal is renewed.
const SHOW_INTERVAL: Duration = Duration::from_secs(1);

/// How often a log is told that the wait goes on. `wait_query` asks at least this often, so each
/// line has a new answer.
const LOG_INTERVAL: Duration = ASK_INTERVAL_MAX;

/// How often the status of a service is renewed, and `log_mismatches` peeks at the pools.
const STATUS_INTERVAL: Duration = Duration::from_secs(5);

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

fn is_log_read(verbose: bool) -> bool {
    verbose || env::var_os(CI_VARIABLE).is_some_and(|value| !value.is_empty())
}

/// Tells a log when a pool has changed so that it cannot serve the request. The daemon refuses such
/// a request after 30 s (docs/reference/protocol.md), which may be before the next regular line.
pub(super) async fn log_mismatches(client: &Client, options: &AcquireOptions, audience: Audience<'_>) -> ! {
    if options.pool.is_empty() || !audience.is_log() || !is_log_read(options.verbose) {
        pending::<!>().await;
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
                output::message(&escaped(&wait_line::describe(peeked, began.elapsed(), 0)));
            }
        }
    }
}

/// Shows a wait for these locks until it is dropped.
///
/// `names` are all locks of the request. `given` are the NAMEs of the command line, by which a
/// former name is shown as its present one. With `verbose`, any log gets the lines, not only CI's.
pub(crate) async fn show(
    client: &Client,
    names: &[LockName],
    given: &Names,
    audience: Audience<'_>,
    verbose: bool,
) -> ! {
    let is_logged = audience.is_log();
    if is_logged && !is_log_read(verbose) {
        pending::<!>().await;
    }
    let mut answer = LastAnswer::default();
    show_with(audience, async |waited| {
        let now_ms = now_ms();
        answer.refresh(client, names, now_ms, waited).await;
        let mut peeked = answer.peeked.clone()?;
        if let Ok(name) = LockName::parse(peeked.lock.as_bytes()) {
            peeked.lock = given.present(&name).to_string();
        }
        // A log's next line comes a minute later, so hold the first one back until it can name the
        // cause. Other daemons show their holders only after a moment.
        let is_early = is_logged && waited < SHOWN_WITHIN && !is_explained(&peeked);
        if is_early { None } else { Some(wait_line::describe(peeked, waited, answer.age_ms(now_ms))) }
    })
    .await
}

/// Shows a wait until it is dropped. `describe` gets the time waited so far, and returns the line
/// if there is one. The line is escaped here, or by the function of [`Audience::ServiceManager`].
/// Unlike [`show`], this writes to any log; `drain` calls it directly.
pub(crate) async fn show_with(audience: Audience<'_>, mut describe: impl AsyncFnMut(Duration) -> Option<String>) -> ! {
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
