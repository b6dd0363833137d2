//! `stamp` with `locks`: the runs of one job, for a session that holds the lock or waits for it.

use super::Session;
use super::question::Question;
use crate::access::{Demand, Right};
use crate::base::clock::now_ms;
use crate::daemon::scheduled::records::by_job::job_key;
use crate::daemon::scheduled::records::run_end::Runner;
use crate::daemon::scheduled::runs::RunsQuestion;
use crate::daemon::scheduled::runs_read::RunsRead;
use crate::daemon::views::listing::{delay_here, seen};
use crate::daemon::views::remote::RemoteLocks;
use crate::limits::{BOARD_EVERY_MS, BOARD_FRESH_MS};
use distrilock_engine::Run;
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{ErrorWord, Id, ModeWord, PeekedStamp, Reply, SessionInfo};

/// For how long a release at another daemon may go unseen here, in milliseconds.
const BOARD_LAG_MS: u64 = 2 * BOARD_EVERY_MS + BOARD_FRESH_MS;

/// What the storage is told, or asked, for the job with these names.
pub(super) fn of_job(names: &[LockName], run: Option<Run>) -> Run {
    let job = job_key(names);
    run.map_or(Run::asking_for(job), |run| Run { job: Some(job), ..run })
}

impl Session {
    /// Whoever sees a lock may read its stamp.
    pub(super) fn peek_stamp(&mut self, id: Option<Id>, lock: LockName, names: Vec<LockName>, out: &mut Vec<u8>) {
        match self.denial(Demand { right: Right::Look, lock: Some(&lock), want: None }) {
            Some(denial) => self.refuse(id.as_ref(), ErrorWord::Denied, &denial, out),
            None => {
                let runs = RunsQuestion::about(Some(lock.clone()));
                self.look_everywhere(Question::Stamp { id, lock, names, runs }, out);
            }
        }
    }

    /// Answers that with the runs that were read for it.
    pub(super) fn answer_stamp(
        &mut self,
        id: Option<&Id>,
        lock: &LockName,
        names: &[LockName],
        runs: &RunsRead,
        out: &mut Vec<u8>,
    ) {
        let elsewhere = self.shared.boards.elsewhere();
        let (alone, holders) = (names.iter().all(|name| name == lock), self.working_under(lock, &elsewhere));
        let job = runs.known.get(lock).map(|known| known.files.of_job(job_key(names), alone)).unwrap_or_default();
        let runs_it = |holder: &SessionInfo| {
            let (host, pid) = (holder.host.as_deref(), holder.pid);
            // Right after a run's end, another daemon's board still shows a hold that is over.
            let may_be_over = holder.node.is_some() && job.ended.is_some_and(|(age_ms, _)| age_ms < BOARD_LAG_MS);
            !may_be_over
                && holder
                    .session
                    .parse()
                    .is_ok_and(|session| job.is_run_by(Runner { session, host, pid }, holder.since_ms))
        };
        let more_ms = runs.age_ms();
        let reply = PeekedStamp {
            lock: lock.to_string(),
            age_ms: job.age_ms.map(|age_ms| age_ms.saturating_add(more_ms)),
            running: holders.iter().any(runs_it),
            ended_ms: job.ended.map(|(age_ms, _)| age_ms.saturating_add(more_ms)),
            status: job.ended.map(|(_, status)| status),
        };
        self.codec.send_v1(&Reply::yes(id, reply), out);
    }

    /// Who holds a lock alone, at any daemon. A reservation is no hold, and in a lock delay the
    /// work is being ended.
    fn working_under(&self, lock: &LockName, elsewhere: &RemoteLocks) -> Vec<SessionInfo> {
        let locks = &self.shared.locks;
        let here = locks.shards.view(lock).map(|view| view.holders).unwrap_or_default();
        let mut holders: Vec<SessionInfo> = match elsewhere.lock(lock) {
            _ if delay_here(locks, &here).is_some() => Vec::new(),
            Some(other) if here.is_empty() && other.delay.is_none() => {
                other.working().map(|it| it.info.clone()).collect()
            }
            _ => here
                .iter()
                .filter(|holder| !holder.reserved)
                .map(|holder| seen(locks, holder, now_ms().saturating_sub(holder.since_ms)))
                .collect(),
        };
        holders.retain(|holder| holder.mode == ModeWord::Exclusive);
        holders
    }
}
