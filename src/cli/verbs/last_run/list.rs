//! `distrilock last-run` without a name, or with `--json`: a row or a line for each job.

use std::io::{self, IsTerminal};

use super::slips::point_to_options;
use super::survey::{Survey, SurveyedJob, unreadable};
use crate::cli::error::CommandError;
use crate::cli::lock::{holders, lists};
use crate::cli::options::LastRunOptions;
use crate::cli::options::names::{Names, shown};
use crate::cli::status;
use crate::cli::text::jobs::{Job, Row};
use crate::cli::text::output::{escaped, message, print};
use crate::cli::text::table::{Limit, columns};
use crate::cli::text::terminal::size;
use distrilock_client::Client;

/// Prints the jobs. With names, the status is chosen as in `named`, with two differences: an
/// incomplete list comes before all else, and only the runs of scheduled jobs count as recorded
/// (`LockView::keep_only_job_runs`).
pub(super) async fn main(client: &Client, options: &LastRunOptions) -> Result<u8, CommandError> {
    let mut is_held = false;
    if let Some(names) = &options.names {
        is_held = is_any_held(client, names).await?;
    }
    let Survey { jobs, incomplete } = Survey::take(client, options.names.as_ref()).await?;
    point_to_options(&jobs);
    if options.json {
        print(&jobs.iter().map(SurveyedJob::to_json).collect::<String>())?;
    } else if !jobs.is_empty() {
        print(&table(&jobs))?;
    } else if incomplete.is_none() && io::stdout().is_terminal() {
        message("no scheduled job is on record");
    }
    lists::warn(incomplete.as_deref());
    if incomplete.is_some() {
        Ok(status::SYSTEM)
    } else if is_held {
        Ok(status::BUSY)
    } else if jobs.iter().all(SurveyedJob::has_run) {
        Ok(status::DONE)
    } else {
        Ok(options.no_run_exit_code.unwrap_or(status::DONE))
    }
}

/// Whether any of the names is held. Unlike a list, this fails if the client may not look at one.
async fn is_any_held(client: &Client, names: &Names) -> Result<bool, CommandError> {
    let mut is_held = false;
    for name in &names.0 {
        is_held |= holders::peek(client, names, name).await.map_err(CommandError::request(client))?.is_locked();
    }
    Ok(is_held)
}

fn table(jobs: &[SurveyedJob]) -> String {
    let mut rows = vec![["JOB", "STATE", "HOST", "LAST RUN", "NOTE"].map(str::to_owned)];
    for job in jobs {
        // The row's `state` fills the column LAST RUN. The column STATE comes from `job.state`.
        let Row { state: last_run, host, mut note } = match Job::from_view(&job.lock, job.is_held()) {
            Some(described) => described.row(),
            None => Row { state: String::new(), host: String::new(), note: String::new() },
        };
        if let Some(why) = unreadable(&job.lock) {
            why.clone_into(&mut note);
        }
        let cells = [shown(&job.lock.lock), job.state.word().to_owned(), host, last_run, note];
        rows.push(cells.map(|cell| escaped(&cell)));
    }
    let mut limit = None;
    if io::stdout().is_terminal() {
        limit = Some(Limit { columns_max: size(io::stdout()).columns, cut_first: 1 });
    }
    columns(&rows, limit)
}
