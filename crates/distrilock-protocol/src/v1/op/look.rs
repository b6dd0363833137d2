//! The replies to `peek` and `list`: locks, and the sessions that hold them or wait for them.
//!
//! Several daemons can share a lock directory. "This daemon" and "here" mean the one that was
//! asked. It knows the sessions of other daemons only as far as these *show* them, in their status
//! files in that directory. A reply lists those sessions, and counts the waiters among them, only
//! if its request has `all`.

use std::ops::Deref;

use serde::{Deserialize, Serialize};

use super::delay::WithDelay;
use super::detail::Detail;
use super::hello::Introduction;
use super::reserved::Reservation;
use crate::v1::ModeWord;
use crate::v1::defaults::{is_zero, or_default};

/// The body of the reply to `peek`: what is known of a name, through any daemon.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peeked {
    /// The name.
    pub lock: String,
    /// Whether any session or process holds it.
    pub locked: bool,
    /// The sessions that hold it through this daemon, and those that other daemons show, with
    /// [`SessionInfo::node`].
    #[serde(default)]
    pub holders: Vec<SessionInfo>,
    /// How many hold it through this daemon, if more do than are listed. Only for a pool that was
    /// asked about with `all` does it include the holders at other daemons.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub holders_total: Option<usize>,
    /// How many wait for it at this daemon.
    #[serde(default)]
    pub waiters: usize,
    /// The position of the asking session in this daemon's queue, counted from 1, if it waits and
    /// is one of the first [`LIST_SESSIONS_MAX`](crate::limits::LIST_SESSIONS_MAX).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub place: Option<usize>,
    /// How many wait for it at other daemons, as far as these show it.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub waiters_elsewhere: usize,
    /// How many of those wait at daemons of other hosts.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub waiters_on_other_hosts: usize,
    /// The place of the session that asks among the waiters of all daemons, as in
    /// [`SessionInfo::place`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub place_everywhere: Option<usize>,
    /// The worst place that it may have there, if its place is not known exactly.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub place_everywhere_max: Option<usize>,
    /// Whether another process holds it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub contender: bool,
    /// The sessions that were last known to hold it through daemons that do not run any more.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub last_known: Vec<SessionInfo>,
}

/// Whether a `list` is also about the runs that are remembered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RunsListed {
    /// It is not.
    #[default]
    No,
    /// Names under which a run is remembered are listed as well.
    Also,
    /// Only scheduled jobs are listed: names whose runs have a period.
    Only,
}

/// The body of the reply to `list`: one page of locks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listing {
    /// The locks, in the order of their names.
    pub locks: Vec<WithDelay<Listed>>,
    /// Whether there are more locks after these.
    #[serde(default)]
    pub more: bool,
    /// How many locks of other daemons are missing from all pages, because a daemon shows only a
    /// limited number.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub unlisted: usize,
    /// Why further locks, sessions or runs may be missing, for people.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub incomplete: Option<String>,
}

/// What is pushed to a session that watches: first all locks, in as many of these as it takes, and
/// then what has changed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Changes {
    /// Whether what was shown before does not count any more.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub reset: bool,
    /// Locks that are new or have changed, in the order of their names.
    #[serde(default)]
    pub locks: Vec<Listed>,
    /// The names of locks that nobody holds or waits for any more.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gone: Vec<String>,
    /// Whether more follows that belongs to the same moment.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub more: bool,
    /// How many locks there are that are not shown.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub unlisted: usize,
}

/// A lock in a [`Listing`], with the sessions that hold it or wait for it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listed {
    /// Its name.
    pub lock: String,
    /// How it is held, if a session is known to hold it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mode: Option<ModeWord>,
    /// The sessions that hold it: those of this daemon, then those of others.
    #[serde(default)]
    pub holders: Vec<SessionInfo>,
    /// As [`Peeked::holders_total`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub holders_total: Option<usize>,
    /// The sessions that wait for it: those of this daemon in their order, then those of others.
    #[serde(default)]
    pub waiters: Vec<SessionInfo>,
    /// How many wait for it, if more do than are listed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waiters_total: Option<usize>,
    /// How many wait for it at daemons of other hosts.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub waiters_on_other_hosts: usize,
    /// Whether another process holds it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub contender: bool,
    /// The sessions that were last known to hold it through daemons that do not run any more.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub last_known: Vec<SessionInfo>,
    /// The last run that is remembered under this name, if that was asked for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<LastRun>,
    /// How the latest run went, if runs were asked for and that run has reported it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attempt: Option<Attempt>,
}

/// The last run of a job that is remembered under a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastRun {
    /// How long ago it began, in milliseconds.
    pub age_ms: u64,
    /// The time between runs, in milliseconds, if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub period_ms: Option<u64>,
}

/// The latest run of a job under a name. Usually it is the one in [`LastRun`]. If only successful
/// runs count for the job, it may be a later one that has not succeeded.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt {
    /// How long ago it began, in milliseconds.
    pub age_ms: u64,
    /// The time between runs, in milliseconds, if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub period_ms: Option<u64>,
    /// The host that it ran on, as its session says.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// How long it took, in milliseconds, if it is known to have ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub took_ms: Option<u64>,
    /// Its exit status, if it is known to have ended; after a signal, 128 plus the signal's number.
    /// If it is absent and the lock is free, the run was cut off.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<u8>,
}

impl Listed {
    /// A lock that nobody holds or waits for.
    #[must_use]
    pub fn free(lock: String) -> Self {
        Self { lock, ..Self::default() }
    }
}

/// A session that holds a lock or waits for it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionInfo {
    /// Its id at its daemon, such as `s-7f3a`.
    pub session: String,
    /// What it says of itself.
    #[serde(flatten)]
    pub introduction: Introduction,
    /// Who it verifiably is, if its daemon knows more than an address: `unix:joe`,
    /// `cert:db1.example.com`, `token:ci`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub identity: Option<String>,
    /// How it holds the lock or wants to.
    #[serde(default)]
    pub mode: ModeWord,
    /// How many slots the lock has, in [`ModeWord::Slots`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slots: Option<u16>,
    /// The slots that a holder has.
    #[serde(default, deserialize_with = "or_default", skip_serializing_if = "<[u16]>::is_empty")]
    pub taken: Box<[u16]>,
    /// How many slots a waiter wants.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub take: Option<u16>,
    /// The fence of its grant.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fence: Option<u64>,
    /// How long it has held the lock or waited for it, in milliseconds.
    #[serde(default)]
    pub since_ms: u64,
    /// The priority of its request.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub priority: i8,
    /// The place of a waiter among those of all daemons, counted from 1, if these were asked about
    /// and it is known. With [`place_max`](Self::place_max), it is the best place that it may have.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub place: Option<usize>,
    /// The worst place that it may have, if its place is not known exactly.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub place_max: Option<usize>,
    /// The host of its daemon, if that is another one than the one that was asked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// The process of its daemon, in the same case.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_pid: Option<u32>,
    /// The address at which other hosts can reach its daemon, in the same case.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_server: Option<String>,
    /// How long ago that daemon showed it, in milliseconds, if it is silent or no longer runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seen_ms: Option<u64>,
}

impl SessionInfo {
    /// Finds this holder in the `reserved` of its lock. `None` means that it really holds the lock,
    /// and has not merely reserved it.
    #[must_use]
    pub fn reservation<'a>(&self, reserved: &'a [Reservation]) -> Option<&'a Reservation> {
        reserved.iter().find(|it| (&it.session, &it.node, it.node_pid) == (&self.session, &self.node, self.node_pid))
    }
}

impl Detail {
    /// An empty detail for this session.
    #[must_use]
    pub fn about(session: &SessionInfo) -> Self {
        let SessionInfo { session, node, node_pid, .. } = session;
        Self { session: session.clone(), node: node.clone(), node_pid: *node_pid, ..Self::default() }
    }

    /// Whether it is about this session.
    #[must_use]
    pub fn is_about(&self, session: &SessionInfo) -> bool {
        (&self.session, &self.node, self.node_pid) == (&session.session, &session.node, session.node_pid)
    }
}

impl SessionInfo {
    /// What the details of its lock say of this holder or waiter.
    #[must_use]
    pub fn detail<'a>(&self, details: &'a [Detail]) -> Option<&'a Detail> {
        details.iter().find(|detail| detail.is_about(self))
    }
}

/// Lets callers write `info.name` for `info.introduction.name`.
impl Deref for SessionInfo {
    type Target = Introduction;

    fn deref(&self) -> &Introduction {
        &self.introduction
    }
}

impl Listed {
    /// An estimate of its length as JSON. It may be too low, since it leaves out escapes and texts
    /// such as `identity` and `node`. The daemon uses it to decide when a page is full, at a size
    /// that is a target and no hard limit (`LIST_BYTES_ENOUGH` in src/limits/listings.rs).
    #[must_use]
    pub fn bytes(&self) -> usize {
        // Rough lengths of the fixed part of a lock or a session, and of one slot's number.
        const ROW: usize = 100;
        const SLOT: usize = 5;
        let sessions = self.holders.iter().chain(&self.waiters).chain(&self.last_known);
        let bytes = sessions.map(|it| ROW + it.introduction.bytes() + SLOT * it.taken.len());
        ROW + self.lock.len() + bytes.sum::<usize>()
    }
}

impl WithDelay<Listed> {
    /// An estimate of its length as JSON, with its pool, details, settings and schedule.
    #[must_use]
    pub fn bytes(&self) -> usize {
        // Rough lengths of the JSON around a member's name, and around a reason.
        const AROUND_NAME: usize = 3;
        const AROUND_REASON: usize = 40;
        let mut bytes = self.inner.bytes();
        if let Some(pool) = &self.pool {
            bytes += pool.members_in_use.iter().map(|name| name.len() + AROUND_NAME).sum::<usize>();
        }
        if let Some(obstacle) = &self.obstacle {
            bytes += obstacle.why.len() + AROUND_REASON;
        }
        if let Some(pause) = &self.pause {
            bytes += pause.reason.len() + AROUND_REASON;
        }
        if let Some(settings) = &self.settings {
            bytes += serde_json::to_vec(settings).map_or(0, |json| json.len());
        }
        if let Some(schedule) = &self.schedule {
            bytes += serde_json::to_vec(schedule).map_or(0, |json| json.len());
        }
        bytes + self.details.iter().map(Detail::bytes).sum::<usize>()
    }
}

/// [`Changes`] with the fields that it cannot gain without breaking its users (see
/// [`delay`](super::delay)): each lock is a [`WithDelay`], and there is `incomplete`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ChangesWithDelays {
    /// As [`Changes::reset`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub reset: bool,
    /// As [`Changes::locks`].
    #[serde(default)]
    pub locks: Vec<WithDelay<Listed>>,
    /// As [`Changes::gone`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gone: Vec<String>,
    /// As [`Changes::more`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub more: bool,
    /// As [`Changes::unlisted`].
    #[serde(default, skip_serializing_if = "is_zero")]
    pub unlisted: usize,
    /// Why locks or sessions of other daemons may be missing, for people.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub incomplete: Option<String>,
}

impl From<ChangesWithDelays> for Changes {
    fn from(changes: ChangesWithDelays) -> Self {
        let ChangesWithDelays { reset, locks, gone, more, unlisted, .. } = changes;
        Self { reset, locks: locks.into_iter().map(|lock| lock.inner).collect(), gone, more, unlisted }
    }
}
