//! Reads from the engine what this daemon's sessions hold and wait for, as its part of the graph in
//! which deadlocks are searched for ([`Waits`]).
//!
//! The deadlock detector calls [`Waits::read`] for each search. The thread that writes this
//! daemon's board keeps a [`ShownWaits`], which reads again only if something may have changed.
//! A session that only holds locks cannot be stuck, so it is left out, unless it may enclose
//! others.

use std::collections::{BTreeMap, BTreeSet};

use super::waits::{Party, PartyHold, Wait, Waits};
use crate::base::clock::now_ms;
use crate::daemon::locks::{Locks, Shards};
use crate::limits::{BOARD_AFTER_MS, DEADLOCK_BEAT_MS};
use distrilock_engine::SessionId;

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
}

#[derive(Default)]
struct Claims {
    holds: Vec<PartyHold>,
    waits: Vec<Wait>,
}

/// Sorts sessions so that a full board drops those that matter least. First come the
/// [entangled](Party::is_entangled) ones, then those that enclose one, and then the other holders.
fn sort_by_relevance(sessions: &mut [Party]) {
    let entangled_jobs = sessions.iter().filter(|party| party.is_entangled()).flat_map(|party| &party.job);
    // An inner session names the sessions around it by their keys.
    let enclosing_keys: BTreeSet<_> = entangled_jobs.flat_map(|job| &job.within).copied().collect();
    let encloses_entangled =
        |party: &Party| party.job.iter().flat_map(|job| job.key).any(|(key, _)| enclosing_keys.contains(&key));
    // `false` sorts before `true`.
    sessions.sort_by_cached_key(|party| (!party.is_entangled(), !encloses_entangled(party), party.holds.is_empty()));
}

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
        let hold = PartyHold {
            lock,
            mode: holder.mode,
            slots: holder.slots,
            places: holder.places(),
            since_ms: holder.since.0,
        };
        claims.entry(holder.session).or_default().holds.push(hold);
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
        // While a session is entangled, always read again. It may have been revoked, which takes it
        // out of the graph but changes no shard.
        let had_entangled = self.waits.has_entangled();
        let is_stale = may_differ || had_entangled || self.changes != Some(changes) || self.page != page;
        let differs = is_stale && self.read_again(locks, page, changes, begun_ms);
        let needs_confirmation = self.waits.has_entangled() && begun_ms >= self.written_ms + DEADLOCK_BEAT_MS;
        let is_due = differs || needs_confirmation;
        if is_due {
            self.written_ms = begun_ms;
        }
        is_due
    }

    /// Reads the waits from the engine, which had counted `changes` at `begun_ms`. Returns whether
    /// the part that the board shows has changed.
    fn read_again(&mut self, locks: &Locks, page: Option<usize>, changes: u64, begun_ms: u64) -> bool {
        self.page = page;
        let all = Waits::read(locks, page);
        let are_all_old = all.latest_ms().is_none_or(|latest_ms| latest_ms + BOARD_AFTER_MS <= begun_ms);
        self.changes = if are_all_old { Some(changes) } else { None };
        let shown = all.shown(begun_ms);
        let differs = shown != self.waits;
        self.waits = shown;
        differs
    }
}
