//! [`Waits`]: a daemon's part of the graph of who waits for whom. Its board shows it, so that
//! daemons find the deadlocks that none of them sees alone.
//!
//! Leaving a session or a hold out can only hide a deadlock. Leaving a wait out could make one up,
//! since a session is stuck only if all of its waits are: a session is shown with all or none.
//!
//! A session can also wait without being in a queue: one `distrilock run` *encloses* another that
//! its command starts, and keeps its locks until that inner one has ended. [`Member`] records this.

use std::collections::{BTreeMap, BTreeSet};

use distrilock_engine::time::Moment;
use serde::{Deserialize, Serialize};

use crate::base::clock::now_ms;
use crate::daemon::locks::jobs::Member;
use crate::daemon::locks::{Locks, Shards};
use crate::limits::{BOARD_AFTER_MS, BOARD_WAITS_MAX, DEADLOCK_BEAT_MS};
use distrilock_engine::deadlock::{HeldMembers, Holder};
use distrilock_engine::{Extent, Mode, RequestId, SessionId};
use distrilock_protocol::name::LockName;
use distrilock_protocol::pool::Labels;

/// The sessions of one daemon that wait, or that hold locks for sessions within them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Waits {
    /// Distinguishes the daemon from all others.
    pub(crate) daemon: u64,
    /// Those that matter most come first.
    pub(crate) sessions: Vec<Party>,
}

/// A session in the graph, with what it holds and waits for. Times are on its daemon's clock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Party {
    pub(crate) session: SessionId,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) name: Option<String>,
    /// Which sessions enclose it, and the key by which sessions inside it refer to it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) job: Option<Member>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) holds: Vec<Hold>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) waits: Vec<Wait>,
    /// Whether one of its waits ends by itself.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_deadline: bool,
}

/// A lock that a [`Party`] holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hold {
    pub(crate) lock: LockName,
    pub(crate) mode: Mode,
    pub(crate) slots: u32,
    /// In a pool: which members it holds, by their places. Boards of release 0.4 lack this.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    places: Vec<u32>,
    pub(crate) since_ms: u64,
}

/// A lock that a [`Party`] waits for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Wait {
    pub(crate) lock: LockName,
    pub(crate) mode: Mode,
    /// How many slots or members it wants.
    pub(crate) take: u32,
    /// In a pool, if any members will do: how much of it others may hold without blocking this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) room: Option<u32>,
    /// The labels that it asks of a pool's members. Boards of release 0.4 lack this.
    #[serde(default, rename = "where", skip_serializing_if = "Option::is_none")]
    labels: Option<Labels>,
    pub(crate) since_ms: u64,
    pub(crate) request: RequestId,
    /// Its moment of arrival, shifted by its priority. The lowest rank goes first.
    pub(crate) rank: i64,
    /// What orders requests with the same rank: its daemon's page in the queue, and then its place
    /// among those of that daemon. Boards of releases up to 0.5 lack this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) tie_break: Option<(usize, u32)>,
}

/// What the board of a running daemon shows.
#[derive(Clone, Debug)]
pub(crate) struct RemoteWaits {
    pub(crate) node: String,
    /// When the board was written, on its daemon's clock.
    pub(crate) written_ms: u64,
    /// What to add to a time on that clock to get one on this host's.
    pub(crate) behind_ms: i64,
    pub(crate) waits: Waits,
}

impl Hold {
    pub(crate) fn holder(&self, session: SessionId) -> Holder {
        let members = Some(HeldMembers::Places(self.places.clone()));
        Holder { session, mode: self.mode, slots: self.slots, members, since: Moment(self.since_ms) }
    }
}

impl Wait {
    /// Returns the labels that it asks of a pool's members, if it wants a pool and they are known.
    /// Release 0.4 sends none, but a `room` shows that any member will do.
    pub(crate) fn labels(&self) -> Option<&Labels> {
        static ANY: Labels = Labels::new();
        match &self.labels {
            Some(labels) => Some(labels),
            None if self.room.is_some() => Some(&ANY),
            None => None,
        }
    }

    pub(crate) fn extent(&self) -> Extent {
        Extent::new(self.mode, self.take)
    }
}

impl Party {
    /// Whether it waits while others may wait for it: because it holds a lock, or because a session
    /// encloses it. Every cycle has such a session.
    pub(crate) fn is_entangled(&self) -> bool {
        let is_inner = self.job.as_ref().is_some_and(|job| !job.within.is_empty());
        !self.waits.is_empty() && (is_inner || !self.holds.is_empty())
    }

    /// Returns it with the holds that began by `until_ms`. Returns `None` if nothing is left, or if
    /// any of its waits began later: a session that is shown without one of its waits could seem
    /// stuck although it is not.
    fn older_part(&self, until_ms: u64) -> Option<Self> {
        if self.waits.iter().any(|wait| wait.since_ms > until_ms) {
            return None;
        }
        let mut party = self.clone();
        party.holds.retain(|hold| hold.since_ms <= until_ms);
        if party.holds.is_empty() && party.waits.is_empty() {
            return None;
        }
        Some(party)
    }

    /// How much of [`BOARD_WAITS_MAX`] it takes: one for each hold or wait, and one more for every
    /// `ENTRY_BYTES` that their labels and places are estimated to need.
    fn size(&self) -> usize {
        const ENTRY_BYTES: usize = 128;
        const PLACE_BYTES: usize = 10;
        let labels = self.waits.iter().flat_map(|wait| &wait.labels).flatten();
        let places = self.holds.iter().map(|hold| hold.places.len() * PLACE_BYTES);
        let bytes: usize = labels.map(|(key, value)| key.len() + value.len()).chain(places).sum();
        (self.holds.len() + self.waits.len()).max(1) + bytes / ENTRY_BYTES
    }
}

/// The holds and waits of one session, while they are collected.
#[derive(Default)]
struct Claims {
    holds: Vec<Hold>,
    waits: Vec<Wait>,
}

/// Sorts sessions so that a full board drops those that matter least. Entangled ones come first,
/// then those whose jobs enclose an entangled one, and then the other holders.
fn sort_by_relevance(sessions: &mut [Party]) {
    let entangled_jobs = sessions.iter().filter(|party| party.is_entangled()).flat_map(|party| &party.job);
    // An inner session names the sessions around it by their keys.
    let enclosing_keys: BTreeSet<_> = entangled_jobs.flat_map(|job| &job.within).copied().collect();
    let encloses_entangled =
        |party: &Party| party.job.iter().flat_map(|job| job.key).any(|(key, _)| enclosing_keys.contains(&key));
    // `false` sorts before `true`.
    sessions.sort_by_cached_key(|party| (!party.is_entangled(), !encloses_entangled(party), party.holds.is_empty()));
}

/// Returns the waits of each session that is in a queue. `page` is as in [`Waits::read`].
fn read_waits(locks: &Locks, page: Option<usize>) -> BTreeMap<SessionId, Claims> {
    let mut claims: BTreeMap<SessionId, Claims> = BTreeMap::new();
    for queue in locks.shards.queues(|_| {}) {
        // `turn` numbers the waiters that have the same rank, for their `tie_break`.
        for tied in queue.waiters.chunk_by(|one, other| one.rank == other.rank) {
            for (turn, waiter) in (0..).zip(tied) {
                let wait = Wait {
                    lock: queue.name.clone(),
                    mode: waiter.mode,
                    take: waiter.take,
                    room: waiter.room,
                    labels: waiter.labels().cloned(),
                    since_ms: waiter.since.0,
                    request: waiter.request,
                    rank: waiter.rank,
                    tie_break: page.map(|page| (page, turn)),
                };
                claims.entry(waiter.session).or_default().waits.push(wait);
            }
        }
    }
    claims
}

/// Adds the holds that can be part of a cycle: those of sessions that wait, either in a queue (they
/// are in `claims` already) or for an inner session.
fn add_holds(locks: &Locks, claims: &mut BTreeMap<SessionId, Claims>) {
    let waiting: BTreeSet<SessionId> = claims.keys().copied().chain(locks.jobs.enclosing_any()).collect();
    for (lock, holder) in locks.shards.holds_of(&waiting) {
        let hold =
            Hold { lock, mode: holder.mode, slots: holder.slots, places: holder.places(), since_ms: holder.since.0 };
        claims.entry(holder.session).or_default().holds.push(hold);
    }
}

impl Waits {
    /// Reads them from the engine. `page` is the number of this daemon's page in the file through
    /// which all daemons queue, if it has one.
    pub(crate) fn read(locks: &Locks, page: Option<usize>) -> Self {
        let mut claims = read_waits(locks, page);
        add_holds(locks, &mut claims);
        let mut sessions = Vec::new();
        for (session, Claims { holds, waits }) in claims {
            let description = locks.mailboxes.description(session);
            let job = locks.jobs.member(session).as_deref().cloned();
            let has_deadline = locks.mailboxes.has_deadline(session);
            // A session that was told to stop releases its locks in any case, so it is left out.
            if description.revocation.is_none() {
                let name = description.name().map(str::to_owned);
                sessions.push(Party { session, name, job, holds, waits, has_deadline });
            }
        }
        sort_by_relevance(&mut sessions);
        Self { daemon: locks.jobs.daemon, sessions }
    }

    /// What a board shows of them: what has lasted for a while, as far as there is room.
    pub(crate) fn shown(&self, now_ms: u64) -> Self {
        let until_ms = now_ms.saturating_sub(BOARD_AFTER_MS);
        Self::bounded(self.daemon, self.sessions.iter().filter_map(|party| party.older_part(until_ms)))
    }

    /// Those of these sessions for which a board has room.
    pub(crate) fn bounded(daemon: u64, sessions: impl IntoIterator<Item = Party>) -> Self {
        let mut room = BOARD_WAITS_MAX;
        let mut fitting = Vec::new();
        for party in sessions {
            let size = party.size();
            if size <= room {
                room -= size;
                fitting.push(party);
            }
        }
        Self { daemon, sessions: fitting }
    }

    /// Whether any session is entangled. Such sessions are sorted first.
    fn has_entangled(&self) -> bool {
        self.sessions.first().is_some_and(Party::is_entangled)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.sessions.is_empty()
    }

    /// When the latest hold or wait began.
    fn latest_ms(&self) -> Option<u64> {
        let holds = self.sessions.iter().flat_map(|party| &party.holds).map(|hold| hold.since_ms);
        holds.chain(self.sessions.iter().flat_map(|party| &party.waits).map(|wait| wait.since_ms)).max()
    }
}

/// The [`Waits`] on this daemon's board.
#[derive(Debug, Default)]
pub(crate) struct ShownWaits {
    pub(crate) waits: Waits,
    /// How often locks and jobs had changed before they were read. `None` forces another reading:
    /// some holds or waits were too young to be shown, and they come of age without any change.
    changes: Option<u64>,
    /// The daemon's page in the queue at that time.
    page: Option<usize>,
    /// When they last made a write of the board necessary.
    written_ms: u64,
}

impl ShownWaits {
    /// Reads them again if they may have changed; `may_differ` says that the board's locks have.
    /// Returns whether the board has to be written. While a session is entangled, that is so every
    /// [`DEADLOCK_BEAT_MS`], since other daemons believe that it is stuck only while the board
    /// keeps confirming it.
    pub(crate) fn collect(&mut self, locks: &Locks, page: Option<usize>, may_differ: bool) -> bool {
        let begun_ms = now_ms();
        let changes = Shards::all().map(|shard| locks.shards.changes(shard)).sum::<u64>() + locks.jobs.changes();
        let mut differs = false;
        // While a session is entangled, always read again. It may have been revoked, which takes it
        // out of the graph but changes no shard.
        let had_entangled = self.waits.has_entangled();
        if may_differ || had_entangled || self.changes != Some(changes) || self.page != page {
            self.page = page;
            let all = Waits::read(locks, page);
            let are_all_old = all.latest_ms().is_none_or(|latest_ms| latest_ms + BOARD_AFTER_MS <= begun_ms);
            self.changes = if are_all_old { Some(changes) } else { None };
            let shown = all.shown(begun_ms);
            differs = shown != self.waits;
            self.waits = shown;
        }
        let needs_confirmation = self.waits.has_entangled() && begun_ms >= self.written_ms + DEADLOCK_BEAT_MS;
        let is_due = differs || needs_confirmation;
        if is_due {
            self.written_ms = begun_ms;
        }
        is_due
    }
}
