//! Merges the boards that were read into one view of the other daemons, [`RemoteLocks`].
//!
//! For each lock, the holders of all boards are joined, and the waiters are sorted by their *rank*:
//! the time of the request, shifted by its priority. The lowest rank is served first. The boards of
//! dead daemons contribute only the last known holders, and count for `alias_of`.
//!
//! Each board has times on its own daemon's clock. They are made comparable through the moment at
//! which it was written ([`ReadContext::written_ms`]): if a board was written 2 s ago and shows a
//! waiter that had waited for 5 s, then that request came 7 s ago.

use std::collections::BTreeMap;
use std::time::Instant;

use super::board_file::FoundBoard;
use super::content::Board;
use crate::base::clock::now_ms;
use crate::daemon::storage::keeper_file::KeptLocks;
use crate::daemon::views::listing::{agreed, later, shortened, total_if_cut, total_use};
use crate::daemon::views::queue_position::{Part, Position, Queue};
use crate::daemon::views::remote::RemoteLocks;
use crate::daemon::views::waits::RemoteWaits;
use crate::explain::{Claimant, LockView};
use crate::limits::LAST_KNOWN_MAX;
use distrilock_protocol::limits::LIST_SESSIONS_MAX;
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{DelayWord, LockDelay, ModeWord};
use distrilock_protocol::want::rank;

impl RemoteLocks {
    /// Merges the `boards` that the daemon on the host `node` began to read at `begun_ms`. The
    /// slice has those of running daemons first, and then those of dead ones, the latest first.
    /// The clock by which the queue of all daemons orders waiters is `ahead_ms` ahead of this
    /// process's.
    pub(super) fn from_boards(boards: &[FoundBoard<Board>], node: &str, begun_ms: u64, ahead_ms: Option<i64>) -> Self {
        let mut merged = Self { read: Some(Instant::now()), ..Self::default() };
        let reading = ReadContext {
            node,
            begun_ms,
            ahead_ms,
            competing: competing(boards),
            took_ms: now_ms().saturating_sub(begun_ms),
        };
        merged.waits = boards.iter().filter_map(|found| reading.waits(found)).collect();
        for found in boards.iter().filter(|found| found.runs) {
            merged.unlisted = merged.unlisted.saturating_add(found.board.unlisted);
        }
        let full_boards = boards.iter().filter(|found| is_full(found)).count();
        for (name, entries) in group_by_name(boards) {
            let mut lock = LockView::free(name.to_string());
            reading.add_holders(&entries, &mut lock);
            let queue = reading.add_waiters(&entries, &mut lock);
            // Positions in the queue are known only if every full board shows this lock. One that
            // does not may have left out some of its waiters.
            if entries.iter().filter(|entry| is_full(entry.found)).count() == full_boards {
                merged.queues.insert(name.clone(), queue);
            }
            lock.alias_of = agreed(entries.iter().map(|entry| entry.lock.alias_of.clone()));
            lock.delay = reading.delay(&entries);
            lock.pool = total_use(of_running(&entries).filter_map(|entry| entry.lock.pool.as_deref()));
            merged.locks.insert(name, lock);
        }
        merged
    }

    /// Adds the locks that [keepers](distrilock_keeper) still hold after their daemons have died,
    /// each with the delay that is left.
    pub(super) fn add_kept(&mut self, kept: Vec<KeptLocks>) {
        for KeptLocks { locks, time_left } in kept {
            for name in locks {
                let lock = self.locks.entry(name).or_insert_with_key(|name| LockView::free(name.to_string()));
                lock.contender = true;
                lock.delay = later(lock.delay.take(), Some(LockDelay::new(DelayWord::Crash, time_left.0)));
            }
        }
    }
}

/// What one board shows of one lock.
#[derive(Clone, Copy)]
struct BoardEntry<'a> {
    found: &'a FoundBoard<Board>,
    lock: &'a LockView,
}

/// A waiter on a board, with its rank on this process's clock.
struct RankedWaiter<'a> {
    rank: i64,
    position: Position,
    found: &'a FoundBoard<Board>,
    waiter: &'a Claimant,
}

/// Returns for each name the boards that show it, in their order.
fn group_by_name(boards: &[FoundBoard<Board>]) -> BTreeMap<LockName, Vec<BoardEntry<'_>>> {
    let mut by_name: BTreeMap<LockName, Vec<BoardEntry<'_>>> = BTreeMap::new();
    for found in boards {
        for lock in &found.board.locks {
            let Ok(name) = LockName::parse(lock.lock.as_bytes()) else { continue };
            let entries = by_name.entry(name).or_default();
            // Only a forged board has a name twice.
            if entries.last().is_none_or(|last| !std::ptr::eq(last.found, found)) {
                entries.push(BoardEntry { found, lock });
            }
        }
    }
    by_name
}

fn of_running<'a>(entries: &[BoardEntry<'a>]) -> impl Iterator<Item = BoardEntry<'a>> {
    entries.iter().copied().filter(|entry| entry.found.runs)
}

/// Whether a running daemon has more locks than its board shows.
fn is_full(found: &FoundBoard<Board>) -> bool {
    found.runs && found.board.unlisted > 0
}

/// Returns the boards of running daemons whose waiters may *compete*: they try for a lock without a
/// place in the queue of all daemons.
///
/// Either the board says so, or its daemon is of release 0.3 (it has waiters, but no `ahead_ms`)
/// and waits for more names than fit on its page of the queue (docs/internals/older-releases.md). A
/// later daemon that cannot read the queue's clock has no `ahead_ms` either, and is treated alike.
fn competing(boards: &[FoundBoard<Board>]) -> Vec<&Board> {
    const PAGE_NAMES: usize = 90;
    let mut competing = Vec::new();
    for found in boards.iter().filter(|found| found.runs) {
        let board = &*found.board;
        let awaited_names = || board.locks.iter().filter(|lock| !lock.waiters.is_empty()).count();
        let overflows_its_page = board.ahead_ms.is_none() && awaited_names() > PAGE_NAMES;
        if !board.queues || overflows_its_page {
            competing.push(board);
        }
    }
    competing
}

/// Where and when boards were read. The first three fields are the arguments of
/// [`RemoteLocks::from_boards`].
struct ReadContext<'a> {
    node: &'a str,
    begun_ms: u64,
    ahead_ms: Option<i64>,
    competing: Vec<&'a Board>,
    /// How long the reading has taken, by which the boards have aged.
    took_ms: u64,
}

impl ReadContext<'_> {
    /// Copies a holder or a waiter from a board, adds which daemon has it, and updates its age.
    fn claimant_now(&self, found: &FoundBoard<Board>, session: &Claimant) -> Claimant {
        let age_ms = found.age_ms.saturating_add(self.took_ms);
        // The hold or wait has gone on since the board was written: until now if the daemon runs,
        // and otherwise until it died.
        let lived_ms = if found.runs { age_ms } else { found.lived_ms };
        let mut seen = session.clone();
        seen.node = Some(found.board.node.clone());
        seen.node_pid = Some(found.board.pid);
        seen.node_server.clone_from(&found.board.server);
        seen.since_ms = session.since_ms.saturating_add(lived_ms);
        // Only a dead or a silent daemon needs the time since its last sign of life.
        seen.seen_ms = if !found.runs {
            Some(age_ms.saturating_sub(lived_ms))
        } else if found.board.is_overdue(found.age_ms) {
            Some(age_ms)
        } else {
            None
        };
        seen
    }

    fn waits(&self, found: &FoundBoard<Board>) -> Option<RemoteWaits> {
        let Board { node, now_ms, waits, .. } = &*found.board;
        if !found.runs || waits.is_empty() {
            return None;
        }
        let behind_ms = self.written_ms(found).saturating_sub_unsigned(*now_ms);
        Some(RemoteWaits { node: node.clone(), written_ms: *now_ms, behind_ms, waits: waits.clone() })
    }

    /// The delay that ends last. One that a dead daemon has left on its board has ended with it.
    fn delay(&self, entries: &[BoardEntry<'_>]) -> Option<LockDelay> {
        let mut last = None;
        for BoardEntry { found, lock } in of_running(entries) {
            if let Some(delay) = lock.delay.clone() {
                last = later(last, Some(shortened(delay, found.age_ms.saturating_add(self.took_ms))));
            }
        }
        last
    }

    /// Lists the first holders of all boards. Those of dead daemons count as last known.
    fn add_holders(&self, entries: &[BoardEntry<'_>], merged: &mut LockView) {
        for &BoardEntry { found, lock } in entries {
            if found.runs {
                let room = LIST_SESSIONS_MAX - merged.holders.len();
                merged.holders.extend(lock.holders.iter().take(room).map(|holder| self.claimant_now(found, holder)));
            } else {
                // A reservation ends with its daemon, and nobody has worked under it.
                let room = LAST_KNOWN_MAX - merged.last_known.len();
                merged.last_known.extend(lock.working().take(room).map(|holder| self.claimant_now(found, holder)));
            }
        }
        merged.mode = merged.holders.first().map(|holder| holder.mode.clone());
        // A board lists only some holders, and counts all. One that has the lock in another mode,
        // or a second exclusive holder, only lags behind.
        if merged.mode.as_ref().is_some_and(|mode| *mode != ModeWord::Exclusive) {
            let in_same_mode = of_running(entries).filter(|entry| entry.lock.mode == merged.mode);
            let total = in_same_mode.map(|entry| entry.lock.holder_count()).fold(0, usize::saturating_add);
            merged.holders_total = total_if_cut(total, merged.holders.len());
        }
    }

    /// Returns when a board was written, on this process's clock. If both daemons know their
    /// offsets to the queue's clock, those are used, so that the ranks here match the queue's.
    /// Otherwise the file's modification time is used.
    fn written_ms(&self, found: &FoundBoard<Board>) -> i64 {
        match found.board.ahead_ms.zip(self.ahead_ms) {
            Some((theirs, ours)) => theirs.saturating_sub(ours).saturating_add_unsigned(found.board.now_ms),
            None => self.begun_ms.cast_signed().saturating_sub_unsigned(found.age_ms),
        }
    }

    /// Lists the first waiters of all running daemons in `merged`, and counts all of them. Returns
    /// the ranks by board, from which positions in the queue follow. Competing waiters have none.
    fn add_waiters(&self, entries: &[BoardEntry<'_>], merged: &mut LockView) -> Queue {
        let mut queue = Queue::EMPTY;
        let mut waiters = Vec::new();
        for BoardEntry { found, lock } in of_running(entries).filter(|entry| !entry.lock.waiters.is_empty()) {
            let total = lock.waiter_count();
            merged.waiters_total = Some(merged.waiters_total.unwrap_or(0).saturating_add(total));
            if found.board.node != self.node {
                merged.waiters_on_other_hosts = merged.waiters_on_other_hosts.saturating_add(total);
            }
            let mut ranks = Vec::new();
            let written_ms = self.written_ms(found);
            let is_in_queue = !self.competing.iter().any(|board| std::ptr::eq(*board, &*found.board));
            for (index, waiter) in lock.waiters.iter().enumerate() {
                // `since_ms` is the waiter's age when the board was written. The rank is signed,
                // since the request may have come before this host's clock began.
                let rank = rank(0, waiter.priority).saturating_add(written_ms).saturating_sub_unsigned(waiter.since_ms);
                if is_in_queue {
                    ranks.push(rank);
                }
                let position = Position { part: queue.parts.len(), index };
                waiters.push(RankedWaiter { rank, position, found, waiter });
            }
            queue.parts.push(Part { ranks, total });
        }
        waiters.sort_by_key(|ranked| ranked.rank);
        for RankedWaiter { position, found, waiter, .. } in waiters.into_iter().take(LIST_SESSIONS_MAX) {
            queue.listed.push(position);
            merged.waiters.push(self.claimant_now(found, waiter));
        }
        queue
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::{Value, json};

    use super::*;
    use crate::daemon::boards::board_file::BoardContent;

    /// A board with waiters that came at these times with these priorities, longer ago than this
    /// host has been running.
    fn board(node: &str, waiters: &[(u64, i8)]) -> Value {
        let waiter =
            |(since_ms, priority): &(u64, i8)| json!({"session": "s-1", "since_ms": since_ms, "priority": priority});
        let lock = json!({"lock": "a", "waiters": waiters.iter().map(waiter).collect::<Vec<_>>()});
        json!({"node": node, "pid": 1, "now_ms": 1_u64 << 50, "queues": true, "locks": [lock]})
    }

    fn name() -> LockName {
        LockName::parse(b"a").unwrap()
    }

    /// What a daemon on the host `x` makes of boards.
    fn read(boards: &[Value]) -> RemoteLocks {
        let found = |board: &Value| {
            let board = Arc::new(Board::read(board.to_string().as_bytes()).unwrap());
            FoundBoard { board, runs: true, age_ms: 0, lived_ms: 0 }
        };
        RemoteLocks::from_boards(&boards.iter().map(found).collect::<Vec<_>>(), "x", now_ms(), Some(0))
    }

    fn places(boards: &[Value]) -> String {
        let elsewhere = read(boards);
        let mut lock = elsewhere.lock(&name()).unwrap();
        elsewhere.queue(&name()).unwrap().number(None, &mut lock);
        let texts = lock.waiters.into_iter().map(|waiter| {
            let worst = waiter.place_max.map(|worst| format!("-{worst}")).unwrap_or_default();
            format!("{}{}{worst}", waiter.node.as_ref().unwrap(), waiter.place.unwrap())
        });
        texts.collect::<Vec<_>>().join(" ")
    }

    /// A priority goes before waiters that came up to ten minutes earlier, at whichever daemon.
    #[test]
    fn waiters_of_all_daemons_are_ordered_by_rank() {
        let boards = [board("x", &[(0, 0), (200_000, 0), (200_000, 0)]), board("y", &[(700_000, 1), (0, -1)])];
        assert_eq!(places(&boards), "x1 y2 x3 x4 y5");
        assert_eq!(read(&boards).lock(&name()).unwrap().waiters_on_other_hosts, 2);
    }

    /// Twenty hosts have fifty waiters each: the first ones are listed, and all are counted.
    #[test]
    fn a_thousand_waiters_are_all_counted() {
        let of_host = |host: u64| board("y", &(0..50).map(|n: u64| ((n * 20 + host) * 1000, 0)).collect::<Vec<_>>());
        let boards: Vec<Value> = (0..20).map(of_host).collect();
        assert_eq!(places(&boards), (1..=64).map(|place| format!("y{place}")).collect::<Vec<_>>().join(" "));
        let own = Part { ranks: vec![0], total: 1 };
        let position = read(&boards).queue(&name()).unwrap().place_of_own(&own, 0);
        assert_eq!((position.best, position.worst), (1001, 1001));
    }

    /// Places are ranges for waiters that came together, behind a list that is cut, and beside a
    /// daemon of an earlier release.
    #[test]
    fn an_uncertain_place_is_a_range() {
        let x = || board("x", &[(1000, 0), (5000, 0)]);
        assert_eq!(places(&[x(), board("y", &[(1010, 0)])]), "x1-2 y1-2 x3");
        let mut cut = board("y", &[(3000, 0)]);
        cut["locks"][0]["waiters_total"] = json!(11);
        assert_eq!(places(&[x(), cut.clone()]), "x1 y2 x3-13");
        cut["locks"][0]["waiters_total"] = json!(usize::MAX);
        assert_eq!(places(&[x(), cut]), format!("x1 y2 x3-{}", usize::MAX));
        let mut earlier = board("y", &[(3000, 0)]);
        earlier.as_object_mut().unwrap().remove("queues");
        assert_eq!(places(&[x(), earlier]), "x1-2 y1-3 x2-3");
    }

    /// Boards that say how the queue converts their times are ordered by that, whatever the stamps
    /// of their files. Release 0.3 keeps no order for more names than its page holds.
    #[test]
    fn the_order_is_that_of_the_queue() {
        let [mut x, mut y] = [board("x", &[(1000, 0)]), board("y", &[(3000, 0)])];
        (x["ahead_ms"], y["ahead_ms"]) = (json!(0), json!(-2500));
        let others = (0..90).map(|number| json!({"lock": format!("b{number}"), "waiters": y["locks"][0]["waiters"]}));
        y["locks"] = others.chain([y["locks"][0].clone()]).collect();
        assert_eq!(places(&[x.clone(), y.clone()]), "y1 x2");
        y["ahead_ms"] = Value::Null;
        assert_eq!(places(&[x, y]).matches("1-2").count(), 2);
    }

    /// There are no places before the boards are read, or if one may have left the lock out.
    #[test]
    fn an_unknown_queue_gives_no_places() {
        assert!(RemoteLocks::default().queue(&name()).is_none());
        let mut full = board("y", &[(0, 0)]);
        full["unlisted"] = json!(1);
        assert_eq!(places(&[full.clone()]), "y1");
        full["locks"][0]["lock"] = json!("b");
        assert!(read(&[board("x", &[(0, 0)]), full]).queue(&name()).is_none());
    }
}
