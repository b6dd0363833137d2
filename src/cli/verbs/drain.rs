//! `distrilock drain`: makes a daemon grant nothing new, so that it can be stopped without harm
//! once nothing is held any more.
//!
//! It affects the first server that answers. The status is 1 if `--wait` expires, or if granting
//! has resumed meanwhile.

use std::time::Duration;

use nix::unistd::getpgrp;
use tokio::time::{sleep, timeout};

use crate::cli::error::CommandError;
use crate::cli::lock::health::DaemonHealth;
use crate::cli::lock::waiting::{self, Audience};
use crate::cli::options::invocation::DISTRILOCK;
use crate::cli::options::{DrainOptions, ServerOptions};
use crate::cli::status;
use crate::cli::text::output::{escaped, message, print};
use crate::cli::text::sessions;
use distrilock_client::{Client, Listed, RequestError};
use distrilock_protocol::v1::Impact;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

const LOCKS_SHOWN_MAX: usize = 20;

pub(super) async fn main(client: &Client, options: &DrainOptions, servers: &ServerOptions) -> Result<u8, CommandError> {
    let held_count = client.drain(options.end).await.map_err(CommandError::request(client))?.locks;
    let node = escaped(&client.welcome().node);
    if servers.list()?.len() > 1 {
        message(&format!(
            "of the servers that are named, this affects only {}; choose one with --server",
            client.server()
        ));
    }
    if options.end {
        let health = DaemonHealth::ask(client).await;
        // Any problem worse than `Degraded` means that the daemon still grants nothing.
        match health.problems().iter().find(|problem| problem.impact != Impact::Degraded) {
            Some(problem) => message(&format!("the drain of {node} has ended, but {}", escaped(&problem.to_string()))),
            None => print(&format!("the daemon at {node} grants locks again\n"))?,
        }
        return Ok(status::DONE);
    }
    print(&format!(
        "the daemon at {node} grants nothing new until {DISTRILOCK} drain --end, or until it is restarted\n"
    ))?;
    let left = held(client).await?;
    print(&left.iter().take(LOCKS_SHOWN_MAX).map(line).collect::<String>())?;
    // While we wait, a status line shows what is left. That branch never completes.
    let drained = async {
        tokio::select! {
            drained = until_nothing_is_held(client, held_count) => drained,
            never = waiting::show_with(Audience::Job(getpgrp()), async |_| describe(&held(client).await.ok()?)) => match never {},
        }
    };
    let is_drained = match options.wait {
        Some(time) => match timeout(time, drained).await {
            Ok(drained) => drained?,
            Err(_) => return Ok(status::BUSY),
        },
        None => drained.await?,
    };
    if !is_drained {
        message("the daemon grants locks again, since the drain was ended or the daemon restarted; do not stop it yet");
        return Ok(status::BUSY);
    }
    print("nothing is held any more: the daemon can be stopped\n")?;
    Ok(status::DONE)
}

/// Waits until nothing is held, and returns whether the daemon is still drained. The daemon's own
/// count decides, since a list lacks the locks that this client may not look at.
async fn until_nothing_is_held(client: &Client, first_count: usize) -> Result<bool, CommandError> {
    loop {
        let listed_count = held(client).await?.len();
        match progress(client, first_count, listed_count).await.map_err(CommandError::request(client))? {
            Progress::CalledOff => return Ok(false),
            Progress::LocksLeft(0) => return Ok(true),
            Progress::LocksLeft(_) => {}
        }
        sleep(POLL_INTERVAL).await;
    }
}

enum Progress {
    /// Somebody has ended the drain, or the daemon has restarted.
    CalledOff,
    LocksLeft(usize),
}

async fn progress(client: &Client, first_count: usize, listed_count: usize) -> Result<Progress, RequestError> {
    match client.drain_summary().await {
        Ok(summary) if summary.draining => Ok(Progress::LocksLeft(summary.locks.max(listed_count))),
        Ok(_) => Ok(Progress::CalledOff),
        Err(error) if error.may_be_unknown_field() => progress_at_old_daemon(client, first_count, listed_count).await,
        Err(error) => Err(error),
    }
}

/// A daemon up to release 0.7 counts its locks only in the reply to a drain. So this asks first
/// whether the drain still lasts, and then repeats it.
async fn progress_at_old_daemon(
    client: &Client,
    first_count: usize,
    listed_count: usize,
) -> Result<Progress, RequestError> {
    // A daemon that gives no health report is assumed to be still draining.
    if client.health().await.is_ok_and(|health| health.problems.iter().all(|it| it.problem != "draining")) {
        return Ok(Progress::CalledOff);
    }
    // A repeated drain could undo one that somebody ends just now, so it is the last resort.
    if first_count == 0 || listed_count > 0 {
        return Ok(Progress::LocksLeft(listed_count));
    }
    Ok(Progress::LocksLeft(client.drain(false).await?.locks))
}

/// The locks that are held through this daemon.
async fn held(client: &Client) -> Result<Vec<Listed>, CommandError> {
    let mut locks = client.list().await.map_err(CommandError::request(client))?;
    locks.retain(|lock| !lock.holders.is_empty());
    Ok(locks)
}

fn line(lock: &Listed) -> String {
    format!("{}\n", escaped(&sessions::summary(&lock.clone().into())))
}

/// The result is not escaped.
fn describe(left: &[Listed]) -> Option<String> {
    let first = sessions::summary(&left.first()?.clone().into());
    Some(match left.len() {
        1 => format!("1 lock is left: {first}"),
        count => format!("{count} locks are left: {first}"),
    })
}
