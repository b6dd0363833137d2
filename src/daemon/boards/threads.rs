//! The two background threads behind [`Boards`], which the daemon starts once with [`start`].
//!
//! - In each round, `boards` ([`BoardThread`]) writes this daemon's board if its locks have
//!   changed, and reads the other daemons' boards if somebody needs them. Its next round is brought
//!   forward when somebody waits for a reading.
//! - In each round, `snapshots` ([`take_snapshots`]) joins this daemon's locks and the latest
//!   reading into a [`Snapshot`], for the sessions that watch all locks. Its next round is brought
//!   forward when a session begins to watch.
//!
//! A round is due every [`BOARD_EVERY_MS`]. After a slow one, a thread first takes the pause that
//! [`DUTY_CYCLE`] prescribes.

use std::collections::HashSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, Instant};

use super::board_file::{FoundBoard, OwnBoard, ReadBoards, read_boards};
use super::content::{Board, LockText};
use super::daemons::DaemonList;
use super::{Boards, LastBoard, orphans};
use crate::base::clock::now_ms;
use crate::base::duty_cycle::DutyCycle;
use crate::base::spawn;
use crate::base::sync::locked;
use crate::daemon::membership::live_daemons;
use crate::daemon::queue::peer_state::PeerState;
use crate::daemon::storage::keeper_file::kept_locks;
use crate::daemon::views::conditions::Conditions;
use crate::daemon::views::own_waits::ShownWaits;
use crate::daemon::views::remote::RemoteLocks;
use crate::daemon::views::shard_cache::{CachedLock, ShownShards};
use crate::daemon::views::snapshot::Snapshot;
use crate::daemon::views::waits::Waits;
use crate::explain::LockView;
use crate::limits::{
    BOARD_EVERY_MS, BOARD_LOCKS_PER_SHARD_MAX, BOARD_PAUSE_FACTOR, BOARD_PAUSE_MS_MAX, BOARD_RENEWED_MS,
    BOARD_WAIT_MS_MAX, WATCH_LOCKS_PER_SHARD_MAX,
};
use distrilock_protocol::v1::{DelayWord, LockDelay};

/// The least pause after a round, which keeps each thread to a small share of a CPU.
const DUTY_CYCLE: DutyCycle = DutyCycle {
    factor: BOARD_PAUSE_FACTOR,
    shortest: Duration::ZERO,
    longest: Duration::from_millis(BOARD_PAUSE_MS_MAX),
};

/// Starts both threads, and those of [`Boards::runs`]. Call it before there are sessions.
///
/// # Errors
/// If the system refuses a thread.
pub(crate) fn start(boards: &Arc<Boards>, state: &Arc<PeerState>) -> io::Result<()> {
    let board_thread = BoardThread::new(Arc::clone(boards), Arc::clone(state));
    let watched = Arc::clone(boards);
    let threads = [
        spawn::thread("boards", move || board_thread.run())?,
        spawn::thread("snapshots", move || take_snapshots(&watched))?,
    ];
    boards.watchers.threads.set(threads).expect("the daemon starts only once");
    boards.runs.start()
}

fn take_snapshots(boards: &Boards) {
    let every = Duration::from_millis(BOARD_EVERY_MS);
    let mut shards: ShownShards = ShownShards::new();
    while !boards.has_ended() {
        let are_old_ones_left = boards.watchers.drop_old_snapshots();
        if !boards.watchers.is_watched() {
            // Free the cached locks.
            shards = ShownShards::new();
            // Wake up again only if there are old snapshots still to drop.
            if are_old_ones_left {
                thread::park_timeout(every)
            } else {
                thread::park()
            }
            continue;
        }
        await_reading_for_new_watcher(boards);
        let begun = Instant::now();
        shards.collect(&boards.locks, WATCH_LOCKS_PER_SHARD_MAX);
        let remote = boards.last_read();
        let snapshot = Snapshot::new(
            &boards.watchers.snapshot(),
            shards.locks().cloned(),
            shards.unlisted(),
            &remote,
            &Conditions::now(&boards.locks),
        );
        // Let go of the reading early, since the other thread may be in `await_sole_ownership`.
        drop(remote);
        boards.watchers.show(snapshot, &boards.locks.mailboxes);
        let pause_end = Instant::now() + DUTY_CYCLE.after(begun.elapsed());
        let due = pause_end.max(begun + every);
        park_until(boards, || if boards.watchers.has_new_watcher() { pause_end } else { due });
    }
}

/// Waits for a fresh reading if a session has just begun to watch, so that its first snapshot has
/// the locks of other daemons too. Gives up if the storage is slow.
fn await_reading_for_new_watcher(boards: &Boards) {
    let give_up_at = Instant::now() + Duration::from_millis(BOARD_WAIT_MS_MAX);
    let at_once = Instant::now();
    park_until(boards, || if boards.new_watcher_needs_reading() { give_up_at } else { at_once });
}

struct BoardThread {
    boards: Arc<Boards>,
    state: Arc<PeerState>,
    /// The locks for this daemon's board, as of the last scan.
    shards: ShownShards<LockText>,
    /// Who waits for whom, likewise.
    waits: ShownWaits,
    /// The open and locked file of this daemon's board, if it has one.
    own_board: Option<OwnBoard>,
    /// Whether the board's content has changed since the file was last written.
    is_unwritten: bool,
    /// Whether the board says that this daemon is drained.
    draining: bool,
    /// When the board last changed, on this host's clock.
    changed_ms: u64,
    /// When the board is written again even without a change, on the same clock.
    renew_at_ms: u64,
    /// Writing failed the last time, which was logged.
    is_failing: bool,
    /// Whether the waiters here have no place in the queue of all daemons. Only [`Self::publish`]
    /// updates it, so it stays false with `--no-board`.
    competes: bool,
    /// The boards of others as they were last read.
    read_cache: ReadBoards<Board>,
    /// The boards of dead daemons at the last reading: their node, process and time of writing.
    dead_boards: HashSet<(String, u32, u64)>,
}

impl BoardThread {
    fn new(boards: Arc<Boards>, state: Arc<PeerState>) -> Self {
        Self {
            boards,
            state,
            shards: ShownShards::new(),
            waits: ShownWaits::default(),
            own_board: None,
            is_unwritten: false,
            draining: false,
            changed_ms: 0,
            renew_at_ms: 0,
            is_failing: false,
            competes: false,
            read_cache: ReadBoards::default(),
            dead_boards: HashSet::new(),
        }
    }

    fn run(mut self) {
        let boards = Arc::clone(&self.boards);
        let every = Duration::from_millis(BOARD_EVERY_MS);
        let mut last_scan: Option<Instant> = None;
        orphans::report(&boards);
        while !boards.has_ended() {
            let begun = Instant::now();
            if boards.writes_board && last_scan.is_none_or(|last_scan| last_scan.elapsed() >= every) {
                last_scan = Some(begun);
                self.scan_locks();
                self.publish();
            }
            let needs_reading = boards.is_asked();
            if needs_reading {
                self.read_others();
                // The other thread may be in `await_reading_for_new_watcher`.
                boards.watchers.wake();
            }

            let pause_end = Instant::now() + DUTY_CYCLE.after(begun.elapsed());
            // Counted from the last scan, so that a round that only reads postpones no write.
            let due = pause_end.max(last_scan.unwrap_or(begun) + every);
            // After a round without a reading, the last one may be of any age. A request for a
            // reading is then served at once, without the pause.
            let due_if_awaited = if needs_reading { pause_end } else { begun };
            let is_awaited = || boards.remote.is_wanted() || boards.new_watcher_needs_reading();
            park_until(&boards, || if is_awaited() { due_if_awaited } else { due });
        }
        self.serve_hand_overs()
    }

    /// Answers [`Boards::hand_over`] while the daemon ends. It never returns, so that the board
    /// stays locked until the process is gone: an unlocked board is that of a dead daemon.
    fn serve_hand_overs(&mut self) -> ! {
        loop {
            let request = locked(&self.boards.last_board).take();
            let Some(LastBoard { free_at_ms, to }) = request else {
                thread::park();
                continue;
            };
            if let Some(board) = self.write_last_board(free_at_ms) {
                // The hand-over may have stopped waiting.
                let _ = to.send(board);
            }
        }
    }

    fn scan_locks(&mut self) {
        let locks_differ = self.shards.collect(&self.boards.locks, BOARD_LOCKS_PER_SHARD_MAX);
        // The board shows a wait only if it also shows its lock. So if it had no locks and still
        // has none, there are no waits to collect.
        if !locks_differ && self.shards.locks().next().is_none() {
            return;
        }
        let page = self.state.queue_page();
        let waits_are_due = self.waits.collect(&self.boards.locks, page, locks_differ);
        if locks_differ || waits_are_due {
            self.is_unwritten = true;
        }
    }

    /// Writes the board that goes with a hand-over: all locks that are held, and no waiters, since
    /// these compete for nothing until the next process serves them. If the write fails, nothing is
    /// logged, and the hand-over goes on without a board. Other daemons then do not show the locks
    /// as delayed by a restart.
    fn write_last_board(&mut self, free_at_ms: u64) -> Option<OwnBoard> {
        if !self.boards.writes_board {
            return None;
        }
        let mut shards: ShownShards = ShownShards::new();
        shards.include_young();
        shards.collect(&self.boards.locks, BOARD_LOCKS_PER_SHARD_MAX);
        let as_handed_over = |lock: &Arc<LockView>| {
            let mut lock = LockView::clone(lock);
            lock.waiters = Vec::new();
            lock.waiters_total = None;
            // In the file, a delay has the moment of its end, not a duration.
            lock.delay = Some(LockDelay::new(DelayWord::Restart, free_at_ms));
            LockText::cached(lock, &[])
        };
        let locks: Vec<_> = shards.locks().filter(|lock| !lock.holders.is_empty()).map(as_handed_over).collect();
        if locks.is_empty() {
            return None;
        }
        let json = Board { handed_over: true, unlisted: shards.unlisted(), waits: Waits::default(), ..self.board() }
            .json(&locks);
        self.write(&json).ok()?;
        self.own_board.take()
    }

    fn publish(&mut self) {
        // A board that is no longer valid, as after a broken lease, is replaced by a new file.
        if self.own_board.as_ref().is_some_and(|own| !own.is_valid(&self.boards.locks.storage.lock_dir)) {
            self.own_board = None;
            self.boards.leave();
            self.is_unwritten = true;
        }
        let competes = self.state.queue.competes();
        let now_ms = now_ms();
        let draining = self.boards.locks.is_draining();
        if competes != self.competes || draining != self.draining {
            self.competes = competes;
            self.draining = draining;
            self.is_unwritten = true;
        }
        let is_empty = self.shards.locks().next().is_none();
        let needs_renewal = !is_empty && now_ms >= self.renew_at_ms;
        if !self.is_unwritten && !needs_renewal {
            return;
        }
        // A daemon that has nothing to show creates no board.
        if self.own_board.is_none() && is_empty && !draining {
            return;
        }
        if self.is_unwritten {
            self.changed_ms = now_ms;
        }
        self.renew_at_ms = now_ms + renewal_ms(now_ms - self.changed_ms);
        // An empty board is not renewed, so it must not promise that, or it would count as overdue.
        let renew_ms = if is_empty { None } else { Some(self.renew_at_ms - now_ms) };
        let json = Board { renew_ms, ..self.board() }.json(self.shards.locks());
        self.write_and_report(&json);
    }

    fn write_and_report(&mut self, json: &[u8]) {
        match self.write(json) {
            Ok(()) => {
                self.boards.written.fetch_add(1, Ordering::Relaxed);
                self.is_unwritten = false;
                self.is_failing = false;
            }
            Err(error) => {
                self.boards.failed.fetch_add(1, Ordering::Relaxed);
                if !self.is_failing {
                    tracing::warn!(
                        "other daemons cannot see who holds the locks of this one: cannot write .distrilock/board-...: {error}"
                    );
                }
                self.is_failing = true;
                // The next attempt begins with a new file.
                self.own_board = None;
                self.is_unwritten = true;
                self.boards.leave();
            }
        }
    }

    fn write(&mut self, json: &[u8]) -> io::Result<()> {
        let own = match &self.own_board {
            Some(own) => own,
            None => {
                let new = OwnBoard::create(&self.boards.locks.storage.lock_dir)?;
                *locked(&self.boards.own_path) = Some(new.path().to_owned());
                self.own_board.insert(new)
            }
        };
        own.write(json)
    }

    /// Returns what the board shows now, without its locks.
    fn board(&self) -> Board {
        let has_waiters = self.shards.locks().any(|lock| lock.has_waiters);
        Board {
            node: self.boards.node.clone(),
            pid: std::process::id(),
            history: true,
            server: self.boards.server.get().cloned(),
            version: Some(env!("CARGO_PKG_VERSION").to_owned()),
            draining: self.draining,
            renew_ms: None,
            now_ms: now_ms(),
            queues: !self.competes,
            ahead_ms: if has_waiters { self.queue_ahead_ms() } else { None },
            handed_over: false,
            locks: Vec::new(),
            unlisted: self.shards.unlisted(),
            waits: self.waits.waits.clone(),
        }
    }

    /// How far the clock by which the queue orders waiters is ahead of this process's, or `None` if
    /// that clock cannot be read. Waiters are then ordered by the boards' modification times.
    fn queue_ahead_ms(&self) -> Option<i64> {
        let lock_dir = &self.boards.locks.storage.lock_dir;
        self.state.server_clock.common_ahead_ms(lock_dir, lock_dir.network().is_none()).ok()
    }

    /// Takes one reading of the other daemons' boards, and hands it to the callers that wait for
    /// it.
    fn read_others(&mut self) {
        self.boards.remote.start();
        let begun_ms = now_ms();
        let Ok(found) = self.read_files(begun_ms) else {
            // The previous reading stays.
            self.boards.remote.finish(Instant::now(), None);
            return;
        };
        self.notice_deaths(&found);
        let merged = self.merge(&found, begun_ms);
        let previous = self.boards.remote.finish(Instant::now(), Some(Arc::new(merged)));
        if let Some(previous) = &previous {
            await_sole_ownership(previous);
        }
        if self.boards.daemons.is_wanted() {
            self.list_daemons(&found);
        }
    }

    /// Returns the other daemons' boards, with the ages that they had at `begun_ms`.
    fn read_files(&mut self, begun_ms: u64) -> io::Result<Vec<FoundBoard<Board>>> {
        let lock_dir = &self.boards.locks.storage.lock_dir;
        // A board's age follows from its modification time, so convert to the clock that stamps
        // files. If that clock is unknown, `i64::MIN` makes no board look old.
        let file_clock_ms = match self.state.server_clock.rough_ahead_ms(lock_dir) {
            Ok(ahead_ms) => i64::try_from(begun_ms).unwrap_or(i64::MAX) + ahead_ms,
            Err(_) => i64::MIN,
        };
        read_boards(&lock_dir.dir, self.own_board.as_ref(), file_clock_ms, &mut self.read_cache)
    }

    /// Adds the holds of dead daemons to the history, if one has died since the last reading.
    fn notice_deaths(&mut self, found: &[FoundBoard<Board>]) {
        let dead = found.iter().filter(|found| !found.runs).map(|found| &found.board);
        let dead_boards: HashSet<_> = dead.map(|board| (board.node.clone(), board.pid, board.now_ms)).collect();
        let has_new_death = !dead_boards.is_subset(&self.dead_boards);
        self.dead_boards = dead_boards;
        // Only in a local directory does an unlocked board prove a death. On a file server, a
        // living daemon's board is also unlocked if its lease breaks.
        if has_new_death && self.boards.locks.storage.lock_dir.network().is_none() {
            orphans::report(&self.boards);
        }
    }

    fn merge(&self, found: &[FoundBoard<Board>], begun_ms: u64) -> RemoteLocks {
        // The queue's clock is needed only to order waiters. A board has `ahead_ms` only with some.
        let has_waiters = found.iter().any(|found| found.runs && found.board.ahead_ms.is_some());
        let queue_ahead_ms = if has_waiters { self.queue_ahead_ms() } else { None };
        let mut merged = RemoteLocks::from_boards(found, &self.boards.node, begun_ms, queue_ahead_ms);
        if self.competes {
            // The waiters here are outside the queue, so its order says nothing about them.
            for part in merged.queues.values_mut().flat_map(|queue| &mut queue.parts) {
                part.ranks.clear();
            }
        }
        merged.unread = self.read_cache.unread;
        merged.add_kept(kept_locks(&self.boards.locks.storage.lock_dir));
        merged
    }

    fn list_daemons(&self, found: &[FoundBoard<Board>]) {
        let this_daemon = (self.boards.node.as_str(), std::process::id());
        let live = live_daemons(&self.boards.locks.storage.lock_dir);
        let list = DaemonList::new(found, self.read_cache.unread, live, this_daemon);
        self.boards.daemons.finish(Instant::now(), Some(Arc::new(list)));
    }
}

/// Waits until nobody else uses an outdated reading. Whoever lets go last has to free it, which can
/// take long, so that should not be a session. This wait has no limit, and no board is written or
/// read meanwhile, so nobody may keep a reading for long.
fn await_sole_ownership(reading: &Arc<RemoteLocks>) {
    while Arc::strong_count(reading) > 1 {
        thread::sleep(Duration::from_millis(1));
    }
}

/// Returns how long to wait before renewing a board: a quarter of the time for which it has been
/// unchanged, within [`BOARD_RENEWED_MS`]. If the host crashes, the last write dates its death.
fn renewal_ms(unchanged_ms: u64) -> u64 {
    (unchanged_ms / 4).clamp(*BOARD_RENEWED_MS.start(), *BOARD_RENEWED_MS.end())
}

/// Parks this thread until the `deadline`, or until the daemon ends. The deadline is computed again
/// each time the thread is unparked, so others can bring it forward.
fn park_until(boards: &Boards, deadline: impl Fn() -> Instant) {
    while !boards.has_ended() {
        let left = deadline().saturating_duration_since(Instant::now());
        if left.is_zero() {
            return;
        }
        thread::park_timeout(left);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::clock::millis;

    /// A lock is held for a day: its board is never much behind, and is seldom written.
    #[test]
    fn an_unchanged_board_is_renewed_less_and_less_often() {
        let times = std::iter::successors(Some(0), |at_ms| Some(at_ms + renewal_ms(*at_ms)));
        let times: Vec<u64> = times.take_while(|at_ms| *at_ms < 86_400_000).collect();
        assert_eq!(times[..7], [0, 10_000, 20_000, 30_000, 40_000, 50_000, 62_500]);
        assert!((144..170).contains(&times.len()), "{}", times.len());
    }

    /// A round that was short is followed by a rest that is longer; one that waited long for the
    /// storage is not.
    #[test]
    fn the_pause_after_a_round_is_bounded() {
        let rests = |took_ms| millis(DUTY_CYCLE.after(Duration::from_millis(took_ms)));
        assert_eq!([0, 20, 500, 501, 60_000, u64::MAX].map(rests), [0, 200, 5000, 5000, 5000, 5000]);
    }
}
