//! Gathers the details of a name that a peek does not give: its full settings, waiters, sequence
//! number and last run, and the pools that have a member of that name. Each is a request of its
//! own, which an earlier daemon may not know.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::timeout;

use super::{holders, lists};
use crate::base::timeout_scale::stretched;
use crate::cli::options::invocation::DISTRILOCK;
use crate::cli::options::names::{Names, as_argument, member_named, shown};
use crate::cli::text::output::{duration, escaped, message};
use crate::cli::text::{pause, sessions};
use crate::explain::{LockRequest, LockView};
use distrilock_client::{
    Client, DelayWord, ErrorWord, HistoryQuery, LockName, NameSettings, Obstacle, RequestError, shell,
};

/// How long the daemon may take for an `optional` fact. Most of those come from the lock directory,
/// which may hang. The value is a choice.
const ANSWERED_WITHIN: Duration = Duration::from_secs(5);

/// How far back the history is searched for skipped runs: far enough for a weekly job.
const SKIPS_WITHIN_MS: u64 = 8 * 24 * 60 * 60 * 1000;

const SKIPS_MAX: usize = 5;

/// A lock with its own settings in full.
pub(crate) struct LockDetails {
    pub(crate) lock: LockView,
    /// The settings that are stored under this very name, if there are any.
    pub(crate) own: Option<NameSettings>,
}

impl LockDetails {
    /// Completes a lock that was peeked at with the settings that a peek has no room for, or that
    /// release 0.4 leaves out. If the daemon does not give them, the lock stays as it is.
    pub(crate) async fn fetch(client: &Client, mut lock: LockView) -> Self {
        let own = client.settings_of(&lock.lock).await.ok().flatten();
        if let Some(own) = &own {
            // The peek also has the pauses of patterns, which must stay. A pattern has no hosts, so
            // the name's own list is complete.
            let pauses = &mut lock.settings.pauses;
            let others: Vec<_> = own.pauses.iter().filter(|pause| !pauses.contains(pause)).cloned().collect();
            pauses.extend(others);
            lock.set_pool_size(own);
            lock.settings.hosts.clone_from(&own.hosts);
        }
        Self { lock, own }
    }

    /// Why this request would not be granted now.
    pub(crate) fn obstacle(&self, request: &LockRequest) -> Option<Obstacle> {
        self.lock.obstacle_for(request, self.own.as_ref())
    }

    /// Adds the waiters, with places and a count of the same moment, and warns if some are missing.
    pub(crate) async fn add_waiters(
        &mut self,
        client: &Client,
        names: &Names,
        name: &LockName,
    ) -> Result<(), RequestError> {
        let lock = &mut self.lock;
        let mut total = 0_usize;
        lock.waiters_on_other_hosts = 0;
        // A path may also have a former name, which has a queue of its own.
        for name in names.both(name) {
            let listed = client.look_with_details(name.as_str()).await.map(Vec::from_iter);
            let (mut listed, missing) = lists::known(listed)?;
            lists::warn(missing.as_deref());
            let Some(listed) = listed.pop() else { continue };
            if listed.waiters.is_empty() {
                continue;
            }
            let is_second_queue = total > 0;
            total = total.saturating_add(listed.waiter_count());
            lock.waiters_total = Some(total);
            lock.waiters_on_other_hosts = lock.waiters_on_other_hosts.saturating_add(listed.waiters_on_other_hosts);
            lock.waiters = holders::each_once(std::mem::take(&mut lock.waiters), listed.waiters);
            if is_second_queue {
                // The queues of two names have no common order.
                for waiter in &mut lock.waiters {
                    waiter.place = None;
                    waiter.place_max = None;
                }
            }
        }
        Ok(())
    }

    /// Adds the sequence number. Returns whether the daemon could tell.
    pub(crate) async fn add_sequence(&mut self, client: &Client) -> bool {
        let recorded = optional("its sequence number", client.sequence(&self.lock.lock)).await;
        let is_known = recorded.is_some();
        self.lock.sequence = recorded.filter(|recorded| recorded.sequence.is_some()).map(Box::new);
        is_known
    }

    pub(crate) async fn add_run(&mut self, client: &Client) {
        if let Some(listed) = optional("its last run", client.look_with_runs(&self.lock.lock)).await.flatten() {
            self.lock.run = listed.run;
            self.lock.attempt = listed.attempt;
            self.lock.keep_only_job_runs();
        }
    }
}

/// Awaits a fact without which the rest is still worth showing, and warns if it is not known.
async fn optional<T>(what: &str, request: impl Future<Output = Result<T, RequestError>>) -> Option<T> {
    let why = match timeout(stretched(ANSWERED_WITHIN), request).await {
        Ok(Ok(fact)) => return Some(fact),
        // An earlier release keeps no such thing.
        Ok(Err(RequestError::Refused { word: ErrorWord::UnknownOp | ErrorWord::BadRequest, .. })) => return None,
        Ok(Err(error)) => error.to_string(),
        Err(_) => "the daemon did not answer in time".to_owned(),
    };
    message(&escaped(&format!("cannot tell {what}: {why}")));
    None
}

/// Warns if a fault keeps the daemon from granting any lock, however free.
pub(crate) async fn warn_if_failing(client: &Client) {
    if let Some(report) = optional("whether the daemon is healthy", client.health()).await
        && let Some(problem) = report.failure()
    {
        message(&escaped(&format!("warning: {}; see: {DISTRILOCK} status", problem.message)));
    }
}

/// On which hosts runs were skipped because of the lock's list of hosts. Not escaped.
pub(crate) async fn skipped_runs(client: &Client, lock: &LockView) -> Option<String> {
    if lock.settings.hosts.is_empty() {
        return None;
    }
    let mut query = HistoryQuery::default();
    query.lock = Some(LockName::parse(lock.lock.as_bytes()).ok()?);
    query.age_ms = Some(SKIPS_WITHIN_MS);
    let page = optional("which runs were skipped", client.history(&query)).await?;
    let mut hosts = BTreeSet::new();
    let mut skips = Vec::new();
    // Name each host once, with its latest skip: the latest event comes first.
    for event in page.events.iter().filter(|event| event.is_skipped()) {
        let host = event.introduction.host.as_ref().unwrap_or(&event.node);
        let is_new_host = hosts.insert(host);
        if is_new_host && skips.len() < SKIPS_MAX {
            skips.push(format!("{host} ({} ago)", duration(page.now_ms.saturating_sub(event.asked_at_ms))));
        }
    }
    if skips.is_empty() {
        return None;
    }
    let more = if hosts.len() > skips.len() { " and more" } else { "" };
    Some(format!("skipped on {}{more}", skips.join(", ")))
}

/// Warns if a name that has no records of its own is that of a pool's member.
pub(crate) async fn point_to_pools(client: &Client, name: &LockName) {
    let member = &member_named(name.as_str());
    // A peek finds the pools only if the member's name needs no encoding as a lock name.
    let pools = if member == name.as_str() {
        let peeked = client.peek_with_delay(member, false).await.ok();
        peeked.and_then(|peeked| peeked.settings).unwrap_or_default().member_of
    } else {
        pools_with(client, member).await
    };
    for pool in pools {
        let shown = shown(&pool);
        let typed = as_argument(&pool);
        let advice = format!("{DISTRILOCK} history {} | grep -wFe {}", shell::word(&typed), shell::word(member));
        message(&escaped(&format!("warning: {member} is a member of the pool {shown}; for its use, see: {advice}")));
    }
}

/// The pools that have a member whose name is a text or a path. A peek does not find those, since
/// the name of a lock encodes such a text, and the name of a member does not.
pub(crate) async fn pools_with(client: &Client, member: &str) -> Vec<String> {
    let all = optional("which pools have such a member", client.settings()).await.unwrap_or_default();
    all.into_iter().filter(|pool| pool.member(member).is_some()).map(|pool| pool.name).collect()
}

/// A pool that has a member with the name of a lock.
pub(crate) struct Membership {
    pub(crate) member: String,
    pub(crate) pool: LockView,
}

impl Membership {
    pub(crate) async fn all(client: &Client, member: &str, pools: &[String]) -> Result<Vec<Self>, RequestError> {
        let mut all = Vec::new();
        for pool in pools {
            let peeked = client.peek_with_delay(pool, true).await?;
            all.push(Self { member: member.to_owned(), pool: LockDetails::fetch(client, peeked.into()).await.lock });
        }
        Ok(all)
    }

    pub(crate) fn pool_argument(&self) -> String {
        shell::word(&as_argument(&self.pool.lock)).into_owned()
    }

    /// Which pool it is, and the state of the member there. Not escaped.
    pub(crate) fn describe(&self) -> String {
        let Self { member, pool } = self;
        let mut states = Vec::from_iter(use_of_member(pool, member));
        for pause in &pool.settings.pauses {
            // A pause without a member is one of the whole pool.
            if pause.member.as_ref().is_none_or(|paused| paused == member) {
                states.push(pause::describe_to_asker(pool, pause));
            }
        }
        let state = if states.is_empty() { "not in use".to_owned() } else { states.join(", and ") };
        format!("{member} is a member of the pool {}, and is {state}", shown(&pool.lock))
    }
}

/// Says who has a member of a pool, or that somebody may. `None` if it is not in use. Not escaped.
pub(crate) fn use_of_member(pool: &LockView, member: &str) -> Option<String> {
    if let Some(holder) = pool.holder_of(member) {
        return Some(sessions::held_by(holder));
    }
    if pool.pool.as_ref().is_some_and(|used| used.members_in_use.iter().any(|name| name == member)) {
        return Some("in use".to_owned());
    }
    // The member is not known to be in use, but the answer may not name all that are.
    let has_unknown_holders = pool.is_locked() && pool.holders.is_empty();
    // The members that a killed daemon's jobs have are not listed, whoever holds the others.
    let has_crashed = pool.delay.as_ref().is_some_and(|delay| delay.cause == DelayWord::Crash);
    if pool.unnamed_in_use() > 0 || has_unknown_holders || has_crashed {
        return Some("possibly in use".to_owned());
    }
    None
}
