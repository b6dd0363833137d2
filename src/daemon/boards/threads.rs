//! Runs the two threads of the boards. One writes this daemon's board and reads those of others.
//! The other takes snapshots of all locks for the sessions that watch them.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, Instant};

use super::board_file::{OwnBoard, ReadBoards, read_boards};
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
use crate::daemon::views::remote::RemoteLocks;
use crate::daemon::views::shard_cache::{CachedLock, ShownShards};
use crate::daemon::views::snapshot::Snapshot;
use crate::daemon::views::waits::{ShownWaits, Waits};
use crate::explain::LockView;
use crate::limits::{
    BOARD_EVERY_MS, BOARD_LOCKS_PER_SHARD_MAX, BOARD_PAUSE_FACTOR, BOARD_PAUSE_MS_MAX, BOARD_RENEWED_MS,
    BOARD_WAIT_MS_MAX, WATCH_LOCKS_PER_SHARD_MAX,
};
use distrilock_protocol::v1::{DelayWord, LockDelay};

/// How long each thread rests after a round.
const DUTY_CYCLE: DutyCycle = DutyCycle {
    factor: BOARD_PAUSE_FACTOR,
    shortest: Duration::ZERO,
    longest: Duration::from_millis(BOARD_PAUSE_MS_MAX),
};

/// Starts both threads and those of the runs, before there are sessions.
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

/// Shows all locks to the watchers, as long as there are any.
fn take_snapshots(boards: &Boards) {
    let every = Duration::from_millis(BOARD_EVERY_MS);
    let mut shards: ShownShards = ShownShards::new();
    while !boards.has_ended() {
        let are_old_ones_left = boards.watchers.drop_old_snapshots();
        if !boards.watchers.is_watched() {
            shards = ShownShards::new();
            // Wake up again only if there are old snapshots still to drop.
            if are_old_ones_left {
                thread::park_timeout(every)
            } else {
                thread::park()
            }
            continue;
        }
        // The first snapshot has the locks of other daemons as well, if the storage answers.
        let deadline = Instant::now() + Duration::from_millis(BOARD_WAIT_MS_MAX);
        rest(boards, Instant::now(), deadline, || !boards.watchers.has_new_watcher() || boards.is_fresh());
        let begun = Instant::now();
        shards.collect(&boards.locks, WATCH_LOCKS_PER_SHARD_MAX);
        let elsewhere = boards.last_read();
        let snapshot = Snapshot::new(
            &boards.watchers.snapshot(),
            shards.locks().cloned(),
            shards.unlisted(),
            &elsewhere,
            &Conditions::now(&boards.locks),
        );
        // The other thread waits for this before it reads again.
        drop(elsewhere);
        boards.watchers.show(snapshot, &boards.locks.mailboxes);
        let earliest = Instant::now() + DUTY_CYCLE.after(begun.elapsed());
        rest(boards, earliest, begun + every, || boards.watchers.has_new_watcher());
    }
}

/// The thread that writes this daemon's board and reads the others.
struct BoardThread {
    boards: Arc<Boards>,
    state: Arc<PeerState>,
    shards: ShownShards<LockText>,
    waits: ShownWaits,
    own: Option<OwnBoard>,
    /// What is shown has changed since it was written.
    is_unwritten: bool,
    /// Whether the board says that this daemon is drained.
    draining: bool,
    /// When the board last changed, on this host's clock.
    changed_ms: u64,
    /// When the board is written again even without a change, on the same clock.
    renew_at_ms: u64,
    /// Writing failed the last time, which was logged.
    fails: bool,
    /// Whether the waiters here have no place in the queue of all daemons.
    competes: bool,
    /// The boards of others as they were last read.
    read: ReadBoards<Board>,
    /// How many boards of daemons that do not run were found the last time.
    dead: usize,
}

impl BoardThread {
    fn new(boards: Arc<Boards>, state: Arc<PeerState>) -> Self {
        Self {
            boards,
            state,
            shards: ShownShards::new(),
            waits: ShownWaits::default(),
            own: None,
            is_unwritten: false,
            draining: false,
            changed_ms: 0,
            renew_at_ms: 0,
            fails: false,
            competes: false,
            read: ReadBoards::default(),
            dead: 0,
        }
    }

    fn run(mut self) {
        let boards = Arc::clone(&self.boards);
        let every = Duration::from_millis(BOARD_EVERY_MS);
        let mut last_scan: Option<Instant> = None;
        orphans::report(&boards);
        while !boards.has_ended() {
            let begun = Instant::now();
            if boards.writes && last_scan.is_none_or(|last_scan| last_scan.elapsed() >= every) {
                last_scan = Some(begun);
                self.scan_locks();
                self.publish();
            }
            let reads = boards.is_asked();
            if reads {
                self.read_others();
                // The first snapshot may wait for it.
                boards.watchers.wake();
            }
            let earliest = Instant::now() + DUTY_CYCLE.after(begun.elapsed());
            // A reading between two writings does not postpone the second one.
            let due = earliest.max(last_scan.unwrap_or(begun) + every);
            // The duty cycle applies only after a reading. After a round without one, the last
            // reading may be of any age, so a request is served at once.
            let earliest = if reads { earliest } else { begun };
            let is_awaited = || boards.shown.is_wanted() || (boards.watchers.has_new_watcher() && !boards.is_fresh());
            rest(&boards, earliest, due, is_awaited);
        }
        // The daemon is ending. This thread stays to serve a hand-over, and to keep the board
        // locked until the process ends: an unlocked one is that of a dead daemon.
        loop {
            let request = locked(&boards.last_board).take();
            let Some(LastBoard { free_at_ms, to }) = request else {
                thread::park();
                continue;
            };
            if let Some(own) = self.last_board(free_at_ms) {
                // The hand-over may have stopped waiting.
                let _ = to.send(own);
            }
        }
    }

    /// Updates the locks and the waits that the board shows, and notes whether they have changed.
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
    /// these compete for nothing until the next process serves them.
    fn last_board(&mut self, free_at_ms: u64) -> Option<OwnBoard> {
        if !self.boards.writes {
            return None;
        }
        let mut shards: ShownShards = ShownShards::new();
        shards.include_young();
        shards.collect(&self.boards.locks, BOARD_LOCKS_PER_SHARD_MAX);
        let handed = |lock: &Arc<LockView>| {
            let mut lock = LockView::clone(lock);
            lock.waiters = Vec::new();
            lock.waiters_total = None;
            // In the file, a delay has the moment of its end, not a duration.
            lock.delay = Some(LockDelay::new(DelayWord::Restart, free_at_ms));
            LockText::cached(lock, &[])
        };
        let locks: Vec<_> = shards.locks().filter(|lock| !lock.holders.is_empty()).map(handed).collect();
        if locks.is_empty() {
            return None;
        }
        let json = Board { handed_over: true, unlisted: shards.unlisted(), waits: Waits::default(), ..self.board() }
            .json(&locks);
        self.write(&json).ok()?;
        self.own.take()
    }

    /// Writes this daemon's board, if it has changed or is due to be renewed.
    fn publish(&mut self) {
        // A board that is no longer valid, as after a broken lease, is replaced by a new file.
        if self.own.as_ref().is_some_and(|own| !own.is_valid(&self.boards.locks.storage.lock_dir)) {
            self.own = None;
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
        if self.own.is_none() && is_empty && !draining {
            return;
        }
        if self.is_unwritten {
            self.changed_ms = now_ms;
        }
        self.renew_at_ms = now_ms + renewal_ms(now_ms - self.changed_ms);
        let renew_ms = if is_empty { None } else { Some(self.renew_at_ms - now_ms) };
        let json = Board { renew_ms, ..self.board() }.json(self.shards.locks());
        match self.write(&json) {
            Ok(()) => {
                self.boards.written.fetch_add(1, Ordering::Relaxed);
                self.is_unwritten = false;
                self.fails = false;
            }
            Err(error) => {
                self.boards.failed.fetch_add(1, Ordering::Relaxed);
                if !self.fails {
                    tracing::warn!(
                        "other daemons cannot see who holds the locks of this one: cannot write .distrilock/board-...: {error}"
                    );
                }
                self.fails = true;
                // The next attempt begins with a new file.
                self.own = None;
                self.is_unwritten = true;
                self.boards.leave();
            }
        }
    }

    /// Writes the board's file, and creates it first if there is none.
    fn write(&mut self, json: &[u8]) -> io::Result<()> {
        let own = match &self.own {
            Some(own) => own,
            None => {
                let new = OwnBoard::create(&self.boards.locks.storage.lock_dir)?;
                *locked(&self.boards.own) = Some(new.path().to_owned());
                self.own.insert(new)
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

    /// How far the clock by which the queue orders waiters is ahead of this process's.
    fn queue_ahead_ms(&self) -> Option<i64> {
        let lock_dir = &self.boards.locks.storage.lock_dir;
        self.state.server_clock.common_ahead_ms(lock_dir, lock_dir.network().is_none()).ok()
    }

    /// Reads the boards of others.
    fn read_others(&mut self) {
        self.boards.shown.start();
        let lock_dir = &self.boards.locks.storage.lock_dir;
        let begun_ms = now_ms();
        let here_ms = i64::try_from(begun_ms).unwrap_or(i64::MAX);
        let ahead_ms = self.state.server_clock.rough_ahead_ms(lock_dir).ok();
        // The time on the clock that stamps files, from which the ages of the boards are computed.
        // If that clock is unknown, `i64::MIN` makes no board look old.
        let now_ms = ahead_ms.map_or(i64::MIN, |ahead_ms| here_ms + ahead_ms);
        // If the boards cannot be read just now, the previous reading stays.
        let Ok(found) = read_boards(&lock_dir.dir, self.own.as_ref(), now_ms, &mut self.read) else {
            self.boards.shown.finish(Instant::now(), None);
            return;
        };
        let dead = found.iter().filter(|found| !found.runs).count();
        let has_new_death = dead > self.dead;
        self.dead = dead;
        // Only in a local directory does an unlocked board prove a death. On a file server, a
        // living daemon's board is also unlocked if its lease breaks.
        if has_new_death && lock_dir.network().is_none() {
            orphans::report(&self.boards);
        }
        let has_waiters = found.iter().any(|found| found.runs && found.board.ahead_ms.is_some());
        let queue_ahead_ms = if has_waiters { self.queue_ahead_ms() } else { None };
        let mut new = RemoteLocks::of(&found, &self.boards.node, begun_ms, queue_ahead_ms);
        if self.competes {
            // The waiters here are outside the queue, so its order says nothing about them.
            for part in new.queues.values_mut().flat_map(|queue| &mut queue.parts) {
                part.ranks.clear();
            }
        }
        new.unread = self.read.unread;
        new.add_kept(kept_locks(lock_dir));
        let old = self.boards.shown.finish(Instant::now(), Some(Arc::new(new)));
        // The old reading can take long to drop. This thread outwaits its other users, so that no
        // session has to drop it.
        while old.as_ref().is_some_and(|old| Arc::strong_count(old) > 1) {
            thread::sleep(Duration::from_millis(1));
        }
        if self.boards.daemons.is_wanted() {
            let own = (self.boards.node.as_str(), std::process::id());
            let list = DaemonList::of(&found, self.read.unread, live_daemons(lock_dir), own);
            self.boards.daemons.finish(Instant::now(), Some(Arc::new(list)));
        }
    }
}

/// Returns how long to wait before renewing a board: a quarter of the time for which it has been
/// unchanged, within [`BOARD_RENEWED_MS`]. If the host crashes, the last write dates its death.
fn renewal_ms(unchanged_ms: u64) -> u64 {
    (unchanged_ms / 4).clamp(*BOARD_RENEWED_MS.start(), *BOARD_RENEWED_MS.end())
}

/// Rests until the next round is due or, if somebody waits for one, until the earliest time for it.
fn rest(boards: &Boards, earliest: Instant, due: Instant, is_awaited: impl Fn() -> bool) {
    while !boards.has_ended() {
        let until = if is_awaited() { earliest } else { earliest.max(due) };
        let left = until.saturating_duration_since(Instant::now());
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
