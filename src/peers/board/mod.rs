//! [`Boards`]: what this daemon shows the other daemons of the directory of its locks, and what
//! they show of theirs. A thread of its own does both (docs/internals/decisions/0024).
//!
//! No request waits for the disk here. The thread looks at the locks once a second, each shard
//! in pieces and only if something has happened in it, and writes its board if that has changed. It
//! reads the boards of others only while somebody asks for them. What it has read is kept, and
//! sessions look into that. A request that wants to know more exactly waits, without its thread,
//! for the next reading.
//!
//! A second thread shows all locks to those who watch (docs/internals/decisions/0026). It makes no
//! file calls: when a file server hangs, they still see which locks are lost. A third one reads
//! the runs of jobs (`runs_reader`).

mod content;
pub(crate) mod cursors;
pub(crate) mod daemons;
mod merge;
mod orphans;
pub(crate) mod runs;
mod runs_reader;
pub(crate) mod threads;

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::task::Waker;
use std::time::{Duration, Instant};

use tokio::runtime::Handle;
use tokio::sync::{Notify, oneshot};
use tokio::time::timeout;

use crate::base::clock::now_ms;
use crate::base::sync::locked;
use crate::limits::{BOARD_ASKED_MS, BOARD_FRESH_MS, BOARD_WAIT_MS_MAX, DAEMONS_WAIT_MS_MAX};
use crate::locks::Locks;
use crate::locks::mailbox::Notice;
use crate::settings::Settings;
use crate::storage::board_file::OwnBoard;
use crate::storage::daemon_dir;
use crate::telemetry::Telemetry;
use crate::views::remote::RemoteLocks;
use crate::views::watchers::Watchers;
use cursors::Cursors;
use daemons::DaemonList;
use distrilock_engine::SessionId;
use runs::{RunsQuestion, RunsState};

/// What sessions and the thread of the boards know of each other.
#[derive(Debug)]
pub struct Boards {
    locks: Arc<Locks>,
    telemetry: Arc<Telemetry>,
    /// This host's name.
    node: String,
    /// Whether this daemon shows its locks to others.
    writes: bool,
    /// The main thread's runtime, which ends the waits of sessions.
    timers: Handle,
    shown: Mutex<Arc<RemoteLocks>>,
    runs: RunsState,
    /// The other daemons, with the time of that reading; and whether somebody waits for the next.
    daemons: Mutex<Option<(Instant, Arc<DaemonList>)>>,
    wants_daemons: AtomicBool,
    pub(crate) cursors: Cursors,
    /// When somebody last asked for the boards of others; 0: never.
    asked_ms: AtomicU64,
    askers: Mutex<Askers>,
    /// Tells those who wait and are no session.
    looked: Notify,
    /// Boards are read as long as somebody watches.
    watchers: Arc<Watchers>,
    /// How often this daemon has written its board, and how often that has failed.
    written: AtomicU64,
    failed: AtomicU64,
    /// This daemon's board.
    own: Mutex<Option<PathBuf>>,
    /// The request for the board that goes with a hand-over.
    last_board: Mutex<Option<LastBoard>>,
    /// Where other hosts can reach this daemon, if they can.
    pub(crate) server: OnceLock<String>,
}

/// A request for the board that goes with a hand-over.
#[derive(Debug)]
struct LastBoard {
    /// When the locks are free if the next process does not take them over.
    free_at_ms: u64,
    to: oneshot::Sender<OwnBoard>,
}

#[derive(Debug, Default)]
struct Askers {
    /// The daemon ends: nobody waits any more.
    ended: bool,
    /// The questions that wait for the next reading.
    questions: Vec<Asked>,
    /// How many questions there ever were.
    asked: u64,
    /// Somebody else waits for it.
    others: bool,
    /// Somebody else waits for the runs that are remembered.
    others_want_runs: bool,
}

/// A session's question.
#[derive(Debug)]
struct Asked {
    session: SessionId,
    number: u64,
    /// Whether it still waits for the boards.
    boards: bool,
    /// The runs that are read for it after them, so that no run is older than its holder.
    runs: Option<RunsQuestion>,
}

impl Askers {
    /// A session's question waits. Returns the question's number.
    fn ask(&mut self, session: SessionId, runs: Option<RunsQuestion>) -> u64 {
        self.asked += 1;
        self.questions.push(Asked { session, number: self.asked, boards: true, runs });
        self.asked
    }

    /// These questions do not wait for the boards any more. Takes out those that need nothing else.
    fn pass_boards(&mut self, which: impl Fn(&Asked) -> bool) -> Vec<Asked> {
        self.questions.iter_mut().filter(|asked| which(asked)).for_each(|asked| asked.boards = false);
        self.questions.extract_if(.., |asked| !asked.boards && asked.runs.is_none()).collect()
    }

    /// The boards were read, for the questions up to this number. Later ones about runs wait for
    /// the next reading: a run is asked for right after it has begun.
    fn take_answered(&mut self, until: u64) -> Vec<Asked> {
        self.pass_boards(|asked| asked.runs.is_none() || asked.number <= until)
    }
}

impl Boards {
    /// Nothing is shown yet, and nothing read. `node` is this host's name.
    pub(crate) fn new(
        locks: Arc<Locks>,
        telemetry: Arc<Telemetry>,
        watchers: Arc<Watchers>,
        settings: &Settings,
        node: String,
        timers: Handle,
    ) -> Self {
        Self {
            locks,
            telemetry,
            node,
            writes: !settings.no_board,
            timers,
            shown: Mutex::default(),
            runs: RunsState::default(),
            daemons: Mutex::default(),
            wants_daemons: AtomicBool::new(false),
            cursors: Cursors::default(),
            asked_ms: AtomicU64::new(0),
            askers: Mutex::default(),
            looked: Notify::new(),
            watchers,
            written: AtomicU64::new(0),
            failed: AtomicU64::new(0),
            own: Mutex::default(),
            last_board: Mutex::default(),
            server: OnceLock::new(),
        }
    }

    /// What other daemons show, as far as it has been read. From now on it is read again for a
    /// while.
    #[must_use]
    pub fn elsewhere(&self) -> Arc<RemoteLocks> {
        self.asked_ms.store(now_ms(), Ordering::Relaxed);
        self.last_read()
    }

    /// The same without further readings.
    pub(crate) fn last_read(&self) -> Arc<RemoteLocks> {
        Arc::clone(&locked(&self.shown))
    }

    /// The same, and asks for one more reading, unless there was one just now.
    pub(crate) fn read_again(&self) -> Arc<RemoteLocks> {
        if !self.is_fresh() {
            locked(&self.askers).others = true;
            self.watchers.wake();
        }
        self.last_read()
    }

    /// Asks for the boards of others on behalf of a session; with `runs`, also for the runs that
    /// are remembered. Returns the number of the question, with which the session gets
    /// [`Notice::BoardsRead`]; or `None` if they were read just now, or nobody reads them any more.
    pub(crate) fn await_reading(self: &Arc<Self>, session: SessionId, runs: Option<RunsQuestion>) -> Option<u64> {
        if runs.is_none() && self.is_fresh() {
            return None;
        }
        let mut askers = locked(&self.askers);
        if askers.ended {
            return None;
        }
        let question = askers.ask(session, runs);
        drop(askers);
        self.watchers.wake();
        self.timers.spawn(Arc::clone(self).limit_wait(question));
        Some(question)
    }

    /// A number for a question that somebody else answers with [`Notice::BoardsRead`].
    pub(crate) fn question_number(&self) -> u64 {
        let mut askers = locked(&self.askers);
        askers.asked += 1;
        askers.asked
    }

    /// Ends the wait of a question if the storage hangs.
    async fn limit_wait(self: Arc<Self>, question: u64) {
        let patience = Duration::from_millis(BOARD_WAIT_MS_MAX);
        tokio::time::sleep(patience).await;
        let mut progress = self.runs.progress();
        let passed = locked(&self.askers).pass_boards(|asked| asked.number == question);
        self.tell(passed);
        while locked(&self.askers).questions.iter().any(|asked| asked.number == question) {
            self.runs.wake();
            tokio::time::sleep(patience).await;
            if std::mem::replace(&mut progress, self.runs.progress()) == progress {
                self.end_wait(question);
            }
        }
    }

    /// Has a question answered, unless it has been.
    fn end_wait(&self, question: u64) {
        let asked = locked(&self.askers).questions.extract_if(.., |asked| asked.number == question).collect();
        self.tell(asked);
    }

    fn tell(&self, answered: Vec<Asked>) {
        let tell = |asked: Asked| self.locks.mailboxes.post(asked.session, Notice::BoardsRead(asked.number));
        answered.into_iter().filter_map(tell).for_each(Waker::wake);
    }

    /// Writes the board a last time, after [`end`](Self::end), with every lock that is held, and
    /// returns it, still locked. `None` if there is nothing to show, or the storage is slow.
    pub(crate) async fn hand_over(&self, free_at_ms: u64) -> Option<OwnBoard> {
        let (to, board) = oneshot::channel();
        *locked(&self.last_board) = Some(LastBoard { free_at_ms, to });
        self.watchers.wake();
        let board = timeout(Duration::from_millis(BOARD_WAIT_MS_MAX), board).await.ok()?.ok()?;
        // The next process removes it.
        *locked(&self.own) = None;
        Some(board)
    }

    /// No request waits any more, and this daemon's board stays as it is: the daemon ends.
    pub(crate) fn end(&self) {
        let mut askers = locked(&self.askers);
        askers.ended = true;
        let waiting = std::mem::take(&mut askers.questions);
        drop(askers);
        self.looked.notify_waiters();
        self.tell(waiting);
        self.watchers.wake();
        self.runs.wake();
    }

    /// Removes this daemon's board.
    pub(crate) fn leave(&self) {
        if let Some(own) = locked(&self.own).take() {
            daemon_dir::remove(&own);
        }
    }

    /// How often this daemon has written its board, and how often that has failed.
    #[must_use]
    pub fn writings(&self) -> (u64, u64) {
        (self.written.load(Ordering::Relaxed), self.failed.load(Ordering::Relaxed))
    }

    /// Waits until the boards of others are read, unless that was just now, or takes too long.
    pub async fn read_soon(&self) {
        // Before looking: a reading that ends in between is not missed.
        let looked = self.looked.notified();
        if self.elsewhere().is_fresh() || self.has_ended() {
            return;
        }
        locked(&self.askers).others = true;
        self.watchers.wake();
        // Then what is known has to do.
        let _ = timeout(Duration::from_millis(BOARD_WAIT_MS_MAX), looked).await;
    }

    /// The other daemons, which the thread of the boards looks for only on request.
    pub(crate) async fn daemons(&self) -> Arc<DaemonList> {
        let is_fresh = |read: &Instant| read.elapsed() < Duration::from_millis(BOARD_FRESH_MS);
        let read = async {
            loop {
                // Before looking: a reading that ends in between is not missed.
                let looked = self.looked.notified();
                if let Some((_, list)) = locked(&self.daemons).as_ref().filter(|(read, _)| is_fresh(read)) {
                    return Arc::clone(list);
                }
                self.wants_daemons.store(true, Ordering::Relaxed);
                self.asked_ms.store(now_ms(), Ordering::Relaxed);
                self.read_again();
                looked.await;
            }
        };
        timeout(Duration::from_millis(DAEMONS_WAIT_MS_MAX), read).await.unwrap_or_else(|_| {
            let incomplete = Some("the lock directory does not say in time which daemons use it".to_owned());
            Arc::new(DaemonList { daemons: Vec::new(), incomplete })
        })
    }

    fn has_ended(&self) -> bool {
        locked(&self.askers).ended
    }

    fn is_asked(&self) -> bool {
        let asked_ms = self.asked_ms.load(Ordering::Relaxed);
        let recently = asked_ms > 0 && now_ms().saturating_sub(asked_ms) < BOARD_ASKED_MS;
        recently || self.is_awaited() || self.watchers.is_watched()
    }

    fn is_awaited(&self) -> bool {
        let askers = locked(&self.askers);
        askers.others || askers.questions.iter().any(|asked| asked.boards)
    }

    /// Whether what is known is enough for those who do not ask about runs.
    fn is_fresh(&self) -> bool {
        locked(&self.shown).is_fresh()
    }

    /// Tells those who wait that the boards were read, after the question with this number.
    fn answer(&self, until: u64) {
        let mut askers = locked(&self.askers);
        askers.others = false;
        let answered = askers.take_answered(until);
        let wants_runs = askers.questions.iter().any(|asked| !asked.boards);
        drop(askers);
        self.looked.notify_waiters();
        self.tell(answered);
        if wants_runs {
            self.runs.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A session asks twice: the time of the first question does not end the wait of the second.
    #[test]
    fn each_question_has_its_time() {
        let (mut askers, session) = (Askers::default(), SessionId(1));
        for question in [(); 2].map(|()| askers.ask(session, None)) {
            let mut passed = || askers.pass_boards(|asked| asked.number == question).len();
            assert_eq!([passed(), passed()], [1, 0]);
        }
    }

    /// While the boards are read for two questions, the session asks two more: only the one about
    /// runs waits for the next reading. The first one goes on to wait for its runs.
    #[test]
    fn only_questions_about_runs_wait_again() {
        let (mut askers, session) = (Askers::default(), SessionId(1));
        let [first, second, third, fourth] =
            [true, false, true, false].map(|runs| askers.ask(session, runs.then(|| RunsQuestion::about(None))));
        let answered: Vec<u64> = askers.take_answered(second).iter().map(|asked| asked.number).collect();
        assert_eq!(answered, [second, fourth]);
        let left: Vec<_> = askers.questions.iter().map(|asked| (asked.number, asked.boards)).collect();
        assert_eq!(left, [(first, false), (third, true)]);
    }
}
