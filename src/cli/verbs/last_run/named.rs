//! `distrilock last-run NAME`: reports when a job's last run began and how it went. With
//! `--forget`, it makes the next run due at once. That takes the lock for a moment, since only a
//! holder can write the record. A mere report takes no lock: a run that started meanwhile would be
//! skipped.

use std::io::{self, IsTerminal};
use std::time::Duration;

use super::forgotten::{self, Keys};
use super::slips::point_to_option;
use super::survey::{retry_while_storage_is_slow, unreadable};
use crate::cli::error::CommandError;
use crate::cli::lock::acquire::UnderAllNames;
use crate::cli::lock::details::{LockDetails, point_to_pools, skipped_runs};
use crate::cli::lock::holders;
use crate::cli::options::LastRunOptions;
use crate::cli::options::invocation::DISTRILOCK;
use crate::cli::options::names::{Names, as_argument, shown};
use crate::cli::status;
use crate::cli::text::delay;
use crate::cli::text::incidents;
use crate::cli::text::jobs::Job;
use crate::cli::text::output::{escaped, message, print};
use crate::cli::text::restrictions;
use crate::explain::LockView;
use distrilock_client::{AcquireError, Client, ErrorWord, LockName, RequestError, Wanted, shell};

/// Reports on each name, or forgets its last run. The status says whether all of them were free,
/// and then whether a run is recorded for each.
pub(super) async fn main(client: &Client, options: &LastRunOptions, names: &Names) -> Result<u8, CommandError> {
    let mut status = status::DONE;
    for name in &names.0 {
        let Outcome { text, is_busy, remarks } =
            if options.forget { forget(client, names, name).await? } else { describe(client, names, name).await? };
        if is_busy {
            status = status::BUSY;
        } else if text.is_none() && status == status::DONE {
            status = options.no_run_exit_code.unwrap_or(status::DONE);
        }
        let text = text.as_deref().unwrap_or("no run is recorded");
        print(&format!("{}: {text}{remarks}\n", escaped(&shown(name.as_str()))))?;
    }
    Ok(status)
}

/// What to report of one name. The texts are escaped.
struct Outcome {
    /// `None` if no run is recorded.
    text: Option<String>,
    is_busy: bool,
    /// What may keep runs from starting, and what has gone wrong before, each after a semicolon.
    remarks: String,
}

impl Outcome {
    fn busy(text: String) -> Self {
        Self { text: Some(text), is_busy: true, remarks: String::new() }
    }
}

async fn describe(client: &Client, names: &Names, name: &LockName) -> Result<Outcome, CommandError> {
    // A peek also fails if this client may not look at the name at all.
    let peeked = holders::peek(client, names, name).await.map_err(CommandError::request(client))?;
    let LockDetails { lock, .. } = LockDetails::fetch(client, peeked).await;
    let listed = retry_while_storage_is_slow(async || client.look_at_job(name.as_str()).await).await;
    let listed = listed.map_err(CommandError::record(client))?.map(LockView::from).unwrap_or_default();
    // The peek gives the holders and settings, and the list gives the recorded runs.
    let lock = LockView { run: listed.run, attempt: listed.attempt, schedule: listed.schedule, ..lock };
    let text = Job::from_view(&lock, lock.is_worked_under()).map(|job| escaped(&job.sentence()));
    if text.is_none() {
        point_to_pools(client, name).await;
        point_to_option(name.as_str());
    }
    let mut reasons = restrictions::each(&lock);
    reasons.extend(lock.delay.as_ref().map(|it| format!("is in a {}", delay::describe(it))));
    reasons.extend(skipped_runs(client, &lock).await.map(|skipped| format!("was {skipped}")));
    let mut remarks: String = reasons.iter().map(|reason| format!("; it {}", escaped(reason))).collect();
    if let Some(why) = unreadable(&lock) {
        remarks += &format!("; {}", escaped(why));
    }
    for incident in incidents::from_view(&lock) {
        remarks += &format!("; {}", escaped(&incident.sentence));
    }
    Ok(Outcome { text, is_busy: lock.is_locked(), remarks })
}

async fn forget(client: &Client, names: &Names, name: &LockName) -> Result<Outcome, CommandError> {
    // Look before taking the lock: a list waits for other daemons, and runs would wait too.
    let listed = client.look_at_job(name.as_str()).await.ok().flatten().map(LockView::from).unwrap_or_default();
    // The first of these is the present name, and the second, if any, the former one.
    let mut both = names.both(name).map(|name| Wanted::new(name.as_str()));
    let acquired = UnderAllNames::new(client, both.next().into_iter(), both, |acquire| acquire).acquire().await;
    let cause = acquired.as_ref().err().and_then(|failure| failure.cause);
    let held = match acquired.map_err(|failure| failure.error) {
        Ok(held) => held,
        Err(error) if error.is_paused() => {
            return Ok(Outcome::busy(escaped(&format!("nothing is forgotten: {error}"))));
        }
        Err(AcquireError::Busy { .. }) => {
            let name = escaped(&shell::word(&as_argument(name.as_str())));
            let text = format!("the lock is held, perhaps by a run; to see by whom: {DISTRILOCK} who {name}");
            return Ok(Outcome::busy(text));
        }
        // Report these two as failed requests. As failed acquires, their messages would recommend
        // `--retry`, which this verb lacks.
        Err(AcquireError::Closing { message, .. }) => {
            return Err(CommandError::request(client)(RequestError::Refused { word: ErrorWord::Closing, message }));
        }
        Err(AcquireError::Disconnected(ended)) => {
            return Err(CommandError::request(client)(RequestError::Disconnected(ended)));
        }
        Err(error) => return Err(CommandError::Acquire { server: client.server().clone(), error, cause }),
    };
    // A job whose runs have all failed may have an attempt, but no run that counts.
    let is_unknown = listed.attempt.is_none() && matches!(held.last_run().await, Ok(None));
    if is_unknown {
        message(&escaped(&format!(
            "no run is recorded under {}; to see the jobs: {DISTRILOCK} last-run",
            shown(name.as_str())
        )));
        point_to_option(name.as_str());
    }
    let rest = forgotten::describe(client, names, name, Keys::from_view(&listed)).await;
    // Scripts may compare the line, so only a person gets the plainer words.
    let text = match (io::stdout().is_terminal(), rest) {
        (true, Some(rest)) => format!("forgotten, along with {rest}"),
        (true, None) if is_unknown => "there is no run to forget".to_owned(),
        (true, None) => "forgotten".to_owned(),
        (false, Some(rest)) => format!("the next run is due at once; also forgotten: {rest}"),
        (false, None) => "the next run is due at once".to_owned(),
    };
    // `Duration::MAX` makes the daemon forget the earlier runs.
    held.record_run(Duration::MAX, None).await.map_err(CommandError::record(client))?;
    held.release().await.map_err(CommandError::request(client))?;
    Ok(Outcome { text: Some(text), is_busy: false, remarks: String::new() })
}
