//! [`Waits`]: a daemon's part of the graph of who waits for whom. Its board (the file that other
//! daemons read) shows it, so that daemons find the deadlocks that none of them sees alone.
//! `own_waits` reads this daemon's part, and `monitors::deadlocks` searches the whole graph.
//!
//! For example, these two boards together show a deadlock:
//!
//! | daemon | [`Party`] | its [`PartyHold`] | its [`Wait`] |
//! |---|---|---|---|
//! | on host 1 | the session of a backup | `db` | `tape` |
//! | on host 2 | the session of a restore | `tape` | `db` |
//!
//! Both sessions are [entangled](Party::is_entangled): each waits while it holds something. A
//! session can also wait without being in a queue: one `distrilock run` *encloses* another that its
//! command starts, and keeps its locks until that inner one has ended. [`Member`] records this.
//!
//! A board leaves out what has only just begun, and what it has no room for. Leaving a session or a
//! hold out can only hide a deadlock. Leaving a wait out could make one up, since a session is
//! taken to go on as soon as any one of its waits ends (`distrilock_engine::deadlock`). So a
//! session is shown with all of its waits, or not at all.

use distrilock_engine::time::Moment;
use serde::{Deserialize, Serialize};

use crate::daemon::locks::jobs::Member;
use crate::limits::{BOARD_AFTER_MS, BOARD_WAITS_MAX};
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
    pub(crate) holds: Vec<PartyHold>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) waits: Vec<Wait>,
    /// Whether one of its waits ends by itself.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_deadline: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PartyHold {
    pub(crate) lock: LockName,
    pub(crate) mode: Mode,
    /// How many slots it has.
    pub(crate) slots: u32,
    /// In a pool: which members it holds, by their places. Boards of release 0.4 lack this.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) places: Vec<u32>,
    pub(crate) since_ms: u64,
}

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
    pub(super) labels: Option<Labels>,
    pub(crate) since_ms: u64,
    pub(crate) request: RequestId,
    /// Its moment of arrival, shifted by its priority. The lowest rank goes first.
    pub(crate) rank: i64,
    /// Orders requests with the same rank: first by the number of its daemon's page in the file
    /// through which all daemons queue, and then by its place among that daemon's requests of this
    /// rank. Boards of releases up to 0.5 lack this.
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

impl PartyHold {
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

impl Waits {
    /// What a board shows of them: what has lasted for a while, as far as there is room.
    pub(crate) fn shown(&self, now_ms: u64) -> Self {
        let until_ms = now_ms.saturating_sub(BOARD_AFTER_MS);
        Self::bounded(self.daemon, self.sessions.iter().filter_map(|party| party.older_part(until_ms)))
    }

    /// Keeps the sessions for which a board has room, in their order. One that is too large is
    /// skipped.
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

    pub(super) fn has_entangled(&self) -> bool {
        self.sessions.iter().any(Party::is_entangled)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.sessions.is_empty()
    }

    /// When the latest hold or wait began.
    pub(super) fn latest_ms(&self) -> Option<u64> {
        let holds = self.sessions.iter().flat_map(|party| &party.holds).map(|hold| hold.since_ms);
        holds.chain(self.sessions.iter().flat_map(|party| &party.waits).map(|wait| wait.since_ms)).max()
    }
}
