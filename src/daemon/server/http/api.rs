//! Answers the JSON pages under `/api/v1/` (docs/reference/protocol.md): locks, sessions, jobs,
//! recent history, and the daemons.
//!
//! The pages are made on the threads that serve sessions, and must not hold those up. So a long one
//! takes a turn from `site.pages`, and yields in two ways: with [`breathe`] when its time slice is
//! used up, and with [`ended`] before a step that cannot be divided, such as encoding the JSON.
//!
//! - `/api/v1/locks` reads other daemons' locks on demand, which can delay an answer by up to
//!   1.5 s (`BOARD_WAIT_MS_MAX`).
//! - `/api/v1/jobs` reuses a reading of the records for up to 10 s. If the next one is slow, it
//!   serves for up to a minute (`Runs::recent`).
//! - `/api/v1/daemons` lists only this daemon if the directory does not answer within 3 s
//!   (`DAEMONS_WAIT_MS_MAX`).

use std::sync::Arc;

use hyper::StatusCode;
use serde::Serialize;

use super::jobs::{JobStates, JudgedJob};
use super::query::Query;
use super::response::{Refusal, Response, json};
use super::site::Site;
use crate::access::Identity;
use crate::base::clock::now_ms;
use crate::base::host::descriptors_max;
use crate::base::time_slice::TimeSlice;
use crate::daemon::boards::daemons::{DaemonHealth, DaemonList, ListedDaemon};
use crate::daemon::health::Diagnosis;
use crate::daemon::locks::storage::Server;
use crate::daemon::monitors::storage_health::Health;
use crate::daemon::server::handshake_slots::DescriptorPool;
use crate::daemon::server::write_batch::{breathe, ended};
use crate::daemon::session::{PartialListing, Scope};
use crate::limits::{JOBS_PER_PAGE_MAX, SESSIONS_PER_PAGE_MAX};
use crate::settings::Address;
use distrilock_engine::{SessionId, Totals};
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{Attempt, HealthReport, Introduction, JobFailure, JobGap, LastRun};

#[derive(Serialize)]
struct Sessions {
    sessions: Vec<SessionEntry>,
    /// Whether there are more after these.
    more: bool,
}

#[derive(Serialize)]
struct SessionEntry {
    session: String,
    #[serde(flatten)]
    introduction: Introduction,
    /// Who it verifiably is, if more than its address is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    identity: Option<String>,
    peer: String,
    transport: &'static str,
    dialect: &'static str,
    since_ms: u64,
    locks: u32,
}

/// A page of jobs that are to run only so often.
#[derive(Serialize)]
struct Jobs {
    jobs: Vec<JobEntry>,
    /// Whether there are more after these.
    more: bool,
    /// Why jobs may be missing.
    #[serde(skip_serializing_if = "Option::is_none")]
    incomplete: Option<String>,
}

#[derive(Serialize)]
struct JobEntry {
    lock: LockName,
    state: &'static str,
    /// The last run that counts, and how the latest one went.
    #[serde(skip_serializing_if = "Option::is_none")]
    run: Option<LastRun>,
    #[serde(skip_serializing_if = "Option::is_none")]
    attempt: Option<Attempt>,
    #[serde(skip_serializing_if = "Option::is_none")]
    last_failure: Option<JobFailure>,
    #[serde(skip_serializing_if = "Option::is_none")]
    last_gap: Option<JobGap>,
}

/// What became of a lock lately, as far as this process knows.
#[derive(Serialize)]
struct HistoryBody {
    /// The latest first.
    ends: Vec<HistoryEntry>,
    /// For how long this process has kept them.
    since_ms: u64,
    /// How long a hold or a wait has to be for it to be kept; `None` if none is kept.
    #[serde(skip_serializing_if = "Option::is_none")]
    from_ms: Option<u64>,
    /// How many are missing, of any lock.
    missed: u64,
}

#[derive(Serialize)]
struct HistoryEntry {
    what: &'static str,
    session: String,
    #[serde(flatten)]
    introduction: Introduction,
    #[serde(skip_serializing_if = "Option::is_none")]
    identity: Option<String>,
    mode: String,
    age_ms: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    held_ms: Option<u64>,
    waited_ms: u64,
    ended: String,
}

/// This daemon.
#[derive(Serialize)]
struct Node {
    node: String,
    pid: u32,
    version: &'static str,
    uptime_ms: u64,
    directory: String,
    /// A Unix socket that its command line names. Clients have to be told of such a path.
    #[serde(skip_serializing_if = "Option::is_none")]
    socket: Option<String>,
    kind: &'static str,
    #[serde(flatten)]
    health: HealthReport,
    draining: bool,
    /// What the caller may do with at least one name.
    rights: Vec<&'static str>,
    sessions: usize,
    sessions_max: usize,
    locks: usize,
    waiters: usize,
    /// How many locks this process has granted, and how many of them after a wait.
    grants: u64,
    waits: u64,
    descriptors: Option<usize>,
    descriptors_max: Option<u64>,
    storage: StorageBody,
}

#[derive(Serialize)]
struct StorageBody {
    /// What is wrong with it.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    calls: usize,
    oldest_call_ms: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    server: Option<Server>,
}

/// A page of locks, as the protocol's `list` has it; or one name, even if nobody uses it.
pub(super) async fn locks(site: &Site, who: &Identity, query: &Query<'_>) -> Result<Response, Refusal> {
    let after = query.lock_name("after")?;
    let of_all_daemons = query.get("here").is_none();
    if of_all_daemons {
        site.shared.boards.read_soon().await;
    }
    // Thousands may ask at the same time, so only a few pages are made at once.
    let _turn = site.pages.acquire().await.expect("it is never closed");
    let mut page = match query.lock_name("lock")? {
        Some(lock) => PartialListing::even_idle(lock, Scope::of_flag(of_all_daemons)),
        None => PartialListing::after(after, Scope::of_flag(of_all_daemons)),
    };
    let mut slice = TimeSlice::begin();
    // The page is filled in time slices. The access rules may be reloaded between two, so each
    // slice asks again. `picked` has the caller's rules, which are reused if they are still in
    // force.
    let mut picked = None;
    loop {
        let allowed = site.shared.access.allowed(who, picked.as_ref());
        let sees = |lock: &LockName| allowed.as_ref().is_none_or(|allowed| allowed.sees(lock));
        if let Some(listing) = page.go_on(&site.shared, sees, &mut slice) {
            ended().await;
            return Ok(json(StatusCode::OK, &listing));
        }
        picked = allowed.map(|allowed| Arc::clone(allowed.picked()));
        breathe(&mut slice).await;
    }
}

pub(super) async fn sessions(site: &Site, query: &Query<'_>) -> Result<Response, Refusal> {
    let bad = || (StatusCode::BAD_REQUEST, "after: it must be the name of a session, as in s-1f".to_owned());
    let after = query.get("after").map(|after| after.parse::<SessionId>().map_err(|_| bad())).transpose()?;
    // As for pages of locks: others have their turn between two of these.
    let _turn = site.pages.acquire().await.expect("it is never closed");
    ended().await;
    // One entry too many shows whether there is a further page.
    let mut page = site.shared.locks.mailboxes.page(after, SESSIONS_PER_PAGE_MAX + 1);
    let more = page.len() > SESSIONS_PER_PAGE_MAX;
    page.truncate(SESSIONS_PER_PAGE_MAX);
    let now_ms = now_ms();
    let sessions = page.into_iter().map(|(session, mailbox)| {
        let known = mailbox.description();
        let (dialect, transport) = mailbox.facts.kind();
        SessionEntry {
            session: session.to_string(),
            identity: known.known_identity(),
            introduction: known.introduction.map(Arc::unwrap_or_clone).unwrap_or_default(),
            peer: known.peer.as_deref().unwrap_or_default().to_owned(),
            transport: transport.word(),
            dialect: dialect.word(),
            since_ms: now_ms.saturating_sub(mailbox.facts.connected_at().0),
            locks: mailbox.facts.locks(),
        }
    });
    Ok(json(StatusCode::OK, &Sessions { sessions: sessions.collect(), more }))
}

/// A page of the last runs of jobs, whichever daemon of the directory they used.
pub(super) async fn jobs(site: &Site, who: &Identity, query: &Query<'_>) -> Result<Response, Refusal> {
    let after = query.lock_name("after")?;
    let runs =
        site.shared.boards.runs.recent().await.map_err(|error| (StatusCode::SERVICE_UNAVAILABLE, error.to_string()))?;
    // This waits for the disk, which must not hold up the pages of locks.
    let states = JobStates::new(&site.shared, &site.rechecks, &runs).await;
    let _turn = site.pages.acquire().await.expect("it is never closed");
    let mut page = Jobs { jobs: Vec::new(), more: false, incomplete: runs.incomplete() };
    let mut slice = TimeSlice::begin();
    // Unlike a page of locks, this one keeps the access rules that it began with. So a reload
    // meanwhile takes effect only with the next request.
    let allowed = site.shared.access.allowed(who, None);
    for (lock, known) in runs.after(after.as_ref()).filter(|(_, known)| known.is_of_job()) {
        if allowed.as_ref().is_none_or(|allowed| allowed.sees(lock)) {
            if page.jobs.len() == JOBS_PER_PAGE_MAX {
                page.more = true;
                break;
            }
            let JudgedJob { run, attempt, status, last_failure, last_gap } = states.judge(lock, known);
            page.jobs.push(JobEntry {
                lock: lock.clone(),
                state: status.state.word(),
                run,
                attempt,
                last_failure,
                last_gap,
            });
        }
        breathe(&mut slice).await;
    }
    ended().await;
    Ok(json(StatusCode::OK, &page))
}

/// How the latest holds of a lock ended, and the latest waits that got no grant.
pub(super) fn history(site: &Site, who: &Identity, query: &Query<'_>) -> Result<Response, Refusal> {
    let lock = query.lock_name("lock")?.ok_or((StatusCode::BAD_REQUEST, "say which lock: ?lock=NAME".to_owned()))?;
    let shared = &site.shared;
    site.may_look(who, Some(&lock))?;
    let now_ms = now_ms();
    let recent = &shared.telemetry.history.recent;
    let ends = recent.ends(&lock).into_iter().map(|end| HistoryEntry {
        what: if end.held_ms.is_some() { "held" } else { "waited" },
        session: end.claim.session.to_string(),
        mode: end.mode_text(),
        introduction: end.introduction.map(Arc::unwrap_or_clone).unwrap_or_default(),
        identity: end.identity,
        // An orphan is a hold that ended with its daemon's process, some time before `at_ms`.
        age_ms: now_ms.saturating_sub(end.at_ms).saturating_add(end.orphan.map_or(0, |orphan| orphan.ago_ms)),
        held_ms: end.held_ms,
        waited_ms: end.waited_ms.unwrap_or(0),
        ended: end.ended.unwrap_or_default(),
    });
    let history = HistoryBody {
        ends: ends.collect(),
        since_ms: now_ms.saturating_sub(site.began_ms),
        // The threshold is `u64::MAX` if the audit is off.
        from_ms: Some(shared.settings.audit.threshold_ms()).filter(|from_ms| *from_ms != u64::MAX),
        missed: recent.missed(),
    };
    Ok(json(StatusCode::OK, &history))
}

/// This daemon, and the others of the lock directory.
pub(super) async fn daemons(site: &Site) -> Response {
    let shared = &site.shared;
    let (health, others) = tokio::join!(shared.health_check.health(), shared.boards.daemons());
    let Totals { held: locks, waiting: waiters, .. } = count(site).await;
    // `Site::may` has checked the right to look at all locks.
    let may_look = true;
    // In this list, `failing` is only about the lock directory and its settings.
    let lacks_descriptors = false;
    let error =
        Diagnosis::new(shared, &health, lacks_descriptors).report(may_look).failure().map(|it| it.message.clone());
    let state = match error {
        Some(_) => DaemonHealth::Failing,
        None if shared.locks.is_draining() => DaemonHealth::Draining,
        None => DaemonHealth::Running,
    };
    let own = ListedDaemon {
        node: shared.node.clone(),
        pid: Some(std::process::id()),
        here: true,
        version: Some(env!("CARGO_PKG_VERSION").to_owned()),
        server: shared.boards.server.get().cloned(),
        state,
        error,
        seen_ms: None,
        locks,
        waiters,
    };
    let mut list = DaemonList::clone(&others);
    list.daemons.insert(0, own);
    json(StatusCode::OK, &list)
}

pub(super) async fn node(site: &Site, who: &Identity, pool: DescriptorPool) -> Response {
    let shared = &site.shared;
    let checkup = shared.health_check.health().await;
    // `Site::may` has checked the right to look at all locks.
    let may_look = true;
    let health = Diagnosis::new(shared, &checkup, pool == DescriptorPool::Reserve).report(may_look);
    let Health { storage, descriptors, .. } = checkup;
    let Totals { held: locks, waiting: waiters, .. } = count(site).await;
    // The histogram of waits has an entry for every grant, even for one without a wait.
    let granted = shared.telemetry.counts.waits();
    let pending = shared.locks.storage.pending();
    let server = shared.locks.storage.server();
    let unix_socket_path = |address: &Address| match address {
        Address::Unix(path) => Some(std::path::absolute(path).ok()?.to_string_lossy().into_owned()),
        Address::Tcp(_) => None,
    };
    let node = Node {
        node: shared.node.clone(),
        pid: std::process::id(),
        version: env!("CARGO_PKG_VERSION"),
        uptime_ms: now_ms().saturating_sub(site.began_ms),
        directory: shared.locks.storage.lock_dir.directory().to_string_lossy().into_owned(),
        socket: shared.settings.tcp.iter().find_map(unix_socket_path),
        kind: shared.locks.storage.kind(),
        health,
        draining: shared.locks.is_draining(),
        rights: shared.access.rights(who),
        sessions: shared.locks.mailboxes.count(),
        sessions_max: shared.settings.sessions,
        locks,
        waiters,
        grants: granted.total(),
        waits: granted.beyond_first(),
        descriptors,
        descriptors_max: descriptors_max(),
        storage: StorageBody {
            error: storage.err().map(|why| why.to_string()),
            calls: pending.count,
            oldest_call_ms: pending.oldest_age.0,
            server,
        },
    };
    json(StatusCode::OK, &node)
}

pub(super) async fn count(site: &Site) -> Totals {
    let mut all = Totals::default();
    let mut slice = TimeSlice::begin();
    for some in site.shared.locks.shards.counts() {
        all = all.with(some);
        breathe(&mut slice).await;
    }
    all
}
