//! What `--forget` drops besides a job's last run. A name has one record, which holds all served
//! keys and the runs of every job that shares the name, and it can only be cleared as a whole.

use std::io::{self, IsTerminal};

use crate::cli::options::names::Names;
use crate::explain::LockView;
use distrilock_client::{Client, LockName};
use distrilock_protocol::v1::{OnceReply, OnceRequest, OnceRun, OnceStep};

/// What the keys in a name's record are, to judge by its latest run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Keys {
    /// The dates of a calendar job, which every such job collects.
    Periods,
    Other,
}

impl Keys {
    pub(super) fn from_view(listed: &LockView) -> Self {
        let has_key = listed.schedule.as_ref().is_some_and(|schedule| schedule.key.is_some());
        let has_period = listed.attempt.as_ref().is_some_and(|attempt| attempt.period_ms.is_some());
        if has_key && has_period { Self::Periods } else { Self::Other }
    }
}

/// Says what else the record of `name` has, if anything. The caller holds its lock. Daemons up to
/// 0.7 do not report that.
pub(super) async fn describe(client: &Client, names: &Names, name: &LockName, keys: Keys) -> Option<String> {
    let mut record = ask(client, name, Vec::new()).await?;
    // `a,b` names either two jobs, or one with two names. The latter is then no other job.
    if names.0.len() > 1
        && record.other_jobs > 0
        && let Some(as_one_job) = ask(client, name, names.0.iter().map(ToString::to_string).collect()).await
    {
        record.other_jobs = record.other_jobs.min(as_one_job.other_jobs);
    }

    let mut parts = Vec::new();
    match record.other_jobs {
        0 => {}
        1 => parts.push("the runs of 1 job with this and other names".to_owned()),
        count => parts.push(format!("the runs of {count} jobs with this and other names")),
    }
    // Scripts may compare the line of an ordinary daily job, so only a person is told of its past
    // dates. They matter if a backfill has served some of them.
    let is_ordinary = keys == Keys::Periods && record.other_jobs == 0;
    let has_past_dates = record.keys > 1;
    if !is_ordinary || (has_past_dates && io::stdout().is_terminal()) {
        match record.keys {
            0 => {}
            1 => parts.push("1 served key, which can run again".to_owned()),
            count => parts.push(format!("{count} served keys, which can all run again")),
        }
    }
    if parts.is_empty() { None } else { Some(parts.join(", and ")) }
}

/// Reads the record for the job with these names, by a check that changes nothing. If that fails,
/// the request to forget still has its turn, and reports its own failure.
async fn ask(client: &Client, lock: &LockName, names: Vec<String>) -> Option<OnceReply> {
    if !client.knows_once() {
        return None;
    }
    let run = OnceRun { names, every_ms: Some(0), ..OnceRun::default() };
    let step = OnceStep::Check { waited_ms: 0 };
    client.once_step(OnceRequest { lock: lock.clone(), run, step, age_ms: 0 }).await.ok()
}
