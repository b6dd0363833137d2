//! [`DirectoryHistory`]: who held which lock and who waited, through any daemon of the lock
//! directory (docs/internals/decisions/0042). Nothing is granted or refused because of it.
//!
//! ```text
//! engine -> backlog -> thread `history`: writer -> appender -> a segment of this process
//!    '--- what lasts ------^                                         |
//! session, HTTP <- thread `history-reader`: reading <- reader <- all segments
//! ```
//!
//! | file | job |
//! |---|---|
//! | `recorder/` | turns what the engine reports into events, for the journal, memory and the backlog |
//! | `writer`, `event` | turn holds, waits and changes of settings into records |
//! | `ongoing` | scans the locks for the holds and waits that go on |
//! | `appender`, `prune` | append to this process's segment, and delete the oldest segments |
//! | `record` | **format that other releases read**: a line of a segment |
//! | `segment_file` | **format that other releases read**: the names and locks of the files |
//! | `reader`, `segment` | index the segments of all daemons |
//! | `index`, `loader` | the index, and reading the events that it points to |
//! | `open_holds` | pieces together the holds and waits that have no end of their own |
//! | `reading`, `changes` | make pages of events, and of pauses and changes of settings |
//! | `summary`, `usage` | add up how a name or a pool was used |
//! | `earlier` | finds daemons of releases that write no history |
//!
//! **Callers.** `locks` feeds the `recorder`, which `telemetry` owns. `shared` owns
//! [`DirectoryHistory`], and `process` closes it. `session::history` and `server::http::history`
//! ask the questions.
//!
//! **What it may touch.** It reads `locks`, the settings and boards, and writes segments. The
//! `recorder` stands below `locks`, and must use neither that nor `storage`.
//!
//! Neither a session nor the main thread makes a file call for the history. The reader's thread,
//! and its index, exist only while somebody asks, and for 20 s after the last question.
//!
//! # What is recorded, and when
//!
//! - A daemon writes once a second at most, and not at all while nothing begins or ends. An event
//!   is known at its own daemon at once, and at the others within about two seconds.
//! - Failed jobs and replaced waiters are recorded even below a second, up to 120 a minute for each
//!   daemon. Short successes are not, so they are missing from the number of runs.
//! - The daemon that makes a pause or a change records it. Every daemon records the ends of pauses
//!   that it notices, up to 256 at once.
//! - A restart ends no hold and no wait. If a daemon dies, it loses its last second, and its holds
//!   end with `its daemon died`. If its keeper died too, they end at the last sign of life,
//!   `at this time or later`.
//! - A daemon records up to 4,096 ends a second, and 4,096 holds and waits that go on; each of the
//!   two within 1/32 of `--history-bytes`.
//! - On a small file system, the history stops growing when it has as much as is still free.
//! - With `--history-bytes 0`, a daemon writes only its host's name, so that the others can say
//!   what is missing.

mod appender;
mod changes;
mod earlier;
mod event;
mod index;
mod loader;
mod ongoing;
mod open_holds;
mod prune;
mod reader;
mod reading;
mod record;
pub(crate) mod recorder;
mod segment;
pub(crate) mod segment_file;
mod summary;
#[cfg(test)]
mod tests;
mod usage;
mod writer;

use std::io;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::access::{Allowed, Demand, Right};
use crate::base::clock::now_ms;
use crate::base::spawn;
use crate::base::sync::locked;
use crate::base::timeout_scale::stretched_ms;
use crate::base::worker::{Jobs, SubmitError, Worker};
use crate::daemon::locks::Locks;
use crate::daemon::queue::peer_state::PeerState;
use crate::daemon::telemetry::Telemetry;
use crate::limits::{
    BOARD_PAUSE_FACTOR, BOARD_WAIT_MS_MAX, HISTORY_ANSWER_MS_MAX, HISTORY_BYTES, HISTORY_EVERY_MS, HISTORY_QUERIES_MAX,
    HISTORY_READ_KEPT_MS, HISTORY_RETRY_MS,
};
use crate::settings::Settings;
use changes::Changes;
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{HistoryPage, HistoryQuery};
use event::Encoder;
use reader::{Reader, Scope};
use reading::{Reading, since_ms};
pub(crate) use record::Closing;
use record::{Gap, GapCause};
use writer::{Sources, Writer};

/// Why a question about the history has no answer.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum HistoryError {
    #[error("{HISTORY_QUERIES_MAX} questions about the history wait already, which is the limit; ask again later")]
    TooMany,
    #[error("the history was not read in time: the storage is slow, or the daemon restarts; ask again")]
    Slow,
    #[error("cannot read .distrilock/history in the lock directory: {0}; the daemon's user must be able to read it")]
    Failed(Arc<io::Error>),
}

pub(crate) type HistoryAnswer = Result<HistoryPage, HistoryError>;

/// A question about the history.
#[derive(Debug)]
pub(crate) struct HistoryQuestion {
    pub(crate) query: HistoryQuery,
    /// What the asker may see; `None`: everything.
    pub(crate) allowed: Option<Allowed>,
    /// How large its page may be.
    pub(crate) bytes: usize,
}

impl HistoryQuestion {
    /// Makes the page that answers it. The directory's clock is `ahead_ms` ahead of this process's.
    fn page_of(&self, reading: &Reading, ahead_ms: i64) -> HistoryPage {
        let sees = |lock: Option<&LockName>| match &self.allowed {
            Some(allowed) => allowed.allows(Demand { right: Right::Look, lock, want: None }),
            None => true,
        };
        reading.page(&self.query, &sees, self.bytes, now_ms().saturating_add_signed(ahead_ms))
    }
}

/// The history in the lock directory: sessions ask it, one thread writes it, and one reads it.
#[derive(Debug)]
pub(crate) struct DirectoryHistory {
    locks: Arc<Locks>,
    peers: Arc<PeerState>,
    telemetry: Arc<Telemetry>,
    node: String,
    /// How large the history may grow. With 0, this daemon keeps none.
    bytes: u64,
    started_ms: u64,
    reader: Arc<Worker<HistoryAnswer, HistoryQuestion>>,
    state: Mutex<WriterState>,
    /// Signals a change of `state`.
    changed: Condvar,
}

/// How the reader's thread asks the writer's for a round, and learns that it is over. The reader
/// sets `awaited` to the next round, and waits until `finished` has reached it.
#[derive(Debug, Default)]
struct WriterState {
    /// How many rounds the writer has begun.
    begun: u64,
    /// How many it has finished.
    finished: u64,
    /// The round whose end the reader waits for.
    awaited: u64,
    /// Since when the writer fails, if it does.
    fails_since_ms: Option<u64>,
    /// The request for the writer's last round. Dropping the sender reports that it is over.
    closing: Option<(Closing, oneshot::Sender<()>)>,
}

impl DirectoryHistory {
    pub(crate) fn new(
        (locks, peers, telemetry): (Arc<Locks>, Arc<PeerState>, Arc<Telemetry>),
        settings: &Settings,
        node: String,
    ) -> Self {
        let bytes = settings.history_bytes();
        let started_ms = now_ms();
        let keep_alive = Duration::from_millis(HISTORY_READ_KEPT_MS);
        let reader = Worker::new("history-reader", 1, HISTORY_QUERIES_MAX, Some(keep_alive));
        Self {
            locks,
            peers,
            telemetry,
            node,
            bytes,
            started_ms,
            reader,
            state: Mutex::default(),
            changed: Condvar::new(),
        }
    }

    /// Starts the thread that writes.
    ///
    /// # Errors
    /// If the system refuses a thread.
    pub(crate) fn start(self: &Arc<Self>) -> io::Result<()> {
        let history = Arc::clone(self);
        spawn::thread("history", move || history.write()).map(drop)
    }

    /// Writes what is left when the daemon ends. Gives up if the storage is slow.
    pub(crate) async fn close(&self, closing: Closing) {
        let (done, written) = oneshot::channel();
        locked(&self.state).closing = Some((closing, done));
        self.changed.notify_all();
        let _ = timeout(Duration::from_millis(stretched_ms(BOARD_WAIT_MS_MAX)), written).await;
    }

    /// Submits a question to the reader's thread at once, and returns its future answer.
    pub(crate) fn ask(self: &Arc<Self>, question: HistoryQuestion) -> impl Future<Output = HistoryAnswer> + use<> {
        let history = Arc::clone(self);
        let asked = self.reader.submit(question, move |jobs| history.read(jobs)).map_err(|error| match error {
            SubmitError::Full => HistoryError::TooMany,
            SubmitError::NoThread(error) => HistoryError::Failed(Arc::new(error)),
        });
        async move {
            let answer = timeout(Duration::from_millis(stretched_ms(HISTORY_ANSWER_MS_MAX)), asked?).await;
            match answer {
                Ok(Ok(answer)) => answer,
                // The reader's thread has dropped the question, or the time is up.
                Ok(Err(_)) | Err(_) => Err(HistoryError::Slow),
            }
        }
    }

    /// Waits until the state `is_reached`, or at most `until` a time.
    fn wait(&self, until: Instant, is_reached: impl Fn(&WriterState) -> bool) -> MutexGuard<'_, WriterState> {
        let left = until.saturating_duration_since(Instant::now());
        let goes_on = |state: &mut WriterState| !left.is_zero() && !is_reached(state);
        let waited = self.changed.wait_timeout_while(locked(&self.state), left, goes_on);
        waited.unwrap_or_else(PoisonError::into_inner).0
    }

    /// The thread that writes. It runs a round each second, and sooner if the reader waits for one.
    fn write(&self) {
        let Self { locks, peers, telemetry, node, bytes, started_ms, .. } = self;
        let sources = Sources { locks, history: &telemetry.history, peers, node, started_ms: *started_ms };
        let mut writer = Writer::new(sources, *bytes);
        let every = Duration::from_millis(HISTORY_EVERY_MS);
        let mut pause_end = Instant::now();
        loop {
            let due = pause_end.max(Instant::now() + every);
            // First wait until a round is due or asked for, and then for what is left of the pause
            // after the last round. In this order, an idle daemon wakes only once for each round.
            drop(self.wait(due, |state| state.closing.is_some() || state.awaited > state.begun));
            let mut state = self.wait(pause_end, |state| state.closing.is_some());
            let closing = state.closing.take();
            state.begun += 1;
            drop(state);
            let begun = Instant::now();
            let written = writer.round(closing.as_ref().map(|(closing, _)| *closing));
            self.finish_round(&written);
            if closing.is_some() {
                return;
            }
            let pause = match written {
                // There was nothing to write, so a question need not wait a second for its round.
                Ok(false) => begun.elapsed().saturating_mul(BOARD_PAUSE_FACTOR).min(every),
                // It has written, which it does once a second at most.
                Ok(true) => every,
                Err(_) => Duration::from_millis(HISTORY_RETRY_MS),
            };
            pause_end = Instant::now() + pause;
        }
    }

    /// Reports a round's result to the reader, and logs the first of a series of failures.
    fn finish_round(&self, written: &io::Result<bool>) {
        let mut state = locked(&self.state);
        state.finished = state.begun;
        let failed_before = state.fails_since_ms.is_some();
        if written.is_ok() {
            state.fails_since_ms = None;
        } else if !failed_before {
            state.fails_since_ms = Some(now_ms());
        }
        drop(state);
        self.changed.notify_all();
        if !failed_before && let Err(error) = written {
            tracing::warn!("the history will be incomplete: cannot write to .distrilock/history: {error}");
        }
    }

    /// The thread that reads, until nobody has asked for a while.
    fn read(&self, mut jobs: Jobs<HistoryAnswer, HistoryQuestion>) {
        let mut reader = Reader::default();
        let mut reading = None;
        while let Some(questions) = jobs.next_batch() {
            let queries = Vec::from_iter(questions.iter().map(|(question, _)| &question.query));
            let refreshed = self
                .refresh(&mut reader, &mut reading, &queries)
                .map_err(|error| HistoryError::Failed(Arc::new(error)));
            for (question, reply) in questions {
                if reply.is_closed() {
                    continue;
                }
                let answer = match &refreshed {
                    Ok((reading, ahead_ms)) => Ok(question.page_of(reading, *ahead_ms)),
                    Err(error) => Err(error.clone()),
                };
                // The asker may have stopped waiting meanwhile.
                let _ = reply.send(answer);
            }
        }
    }

    /// Updates `reading` to cover the periods of all `queries`. Returns it, and how far the
    /// directory's clock is ahead of this process's. If they all ask for further pages of what was
    /// read, the old reading is used as it is.
    fn refresh<'a>(
        &self,
        reader: &mut Reader,
        reading: &'a mut Option<Reading>,
        queries: &[&HistoryQuery],
    ) -> io::Result<(&'a Reading, i64)> {
        let lock_dir = &self.locks.storage.lock_dir;
        let ahead_ms = self.peers.server_clock.rough_ahead_ms(lock_dir)?;
        let directory_now_ms = || now_ms().saturating_add_signed(ahead_ms);
        // The earliest time that any query asks for; 0 if one asks for everything.
        let asked_ms = queries.iter().map(|query| since_ms(query, directory_now_ms()).unwrap_or(0)).min().unwrap_or(0);
        let are_further_pages = queries.iter().all(|query| query.after.is_some());
        if let Some(known) = reading.take_if(|known| are_further_pages && known.since_ms <= asked_ms) {
            return Ok((reading.insert(known), ahead_ms));
        }
        // If the old reading covers a longer period that was asked for recently, somebody may still
        // be paging through it. The new reading then covers that period too.
        let longer = reading
            .take()
            .filter(|known| known.since_ms < asked_ms && now_ms() - known.needed_ms < HISTORY_READ_KEPT_MS);
        let mut since_ms = asked_ms;
        let mut needed_ms = now_ms();
        if let Some(longer) = longer {
            since_ms = longer.since_ms;
            needed_ms = longer.needed_ms;
        }

        let mut new = self.read_since(reader, since_ms, ahead_ms)?;
        new.needed_ms = needed_ms;
        Ok((reading.insert(new), ahead_ms))
    }

    /// Has the writer bring this daemon's segment up to date, and then reads all segments back to
    /// `since_ms`. That time is on the directory's clock, which is `ahead_ms` ahead.
    fn read_since(&self, reader: &mut Reader, since_ms: u64, ahead_ms: i64) -> io::Result<Reading> {
        let at = |here_ms: u64| here_ms.saturating_add_signed(ahead_ms);
        // Take the settings before the writer's round. A pause that they lack has then ended before
        // the round, which records that end.
        let settings = self.locks.name_settings.current();
        let fails_since_ms = self.await_round();
        // Read up to twice the bound, and at least twice the default one: other daemons may have a
        // larger bound than this one.
        let bytes_max = self.bytes.max(HISTORY_BYTES).saturating_mul(2);
        let scope = Scope { since_ms, now_ms: at(now_ms()), started_ms: at(self.started_ms), bytes_max };
        let mut new = reader.read(&self.locks.storage.lock_dir, scope)?;
        let ahead_of_wall_ms = Encoder { node: &self.node, ahead_ms, settings: &settings }.ahead_of_wall_ms();
        new.changes = Changes::join(reader.segments(), settings, ahead_of_wall_ms, scope.now_ms);

        // No segment can tell of these gaps while this daemon fails to write.
        let gap = |from_ms, cause| Gap { from_ms: at(from_ms), until_ms: u64::MAX, cause, node: self.node.clone() };
        if let Some(from_ms) = fails_since_ms {
            new.gaps.push(gap(from_ms, GapCause::Unwritten));
        }
        if self.bytes == 0 {
            new.gaps.push(gap(self.started_ms, GapCause::Off));
        }
        Ok(new)
    }

    /// Waits until all that has happened at this daemon is written. Returns since when that fails,
    /// if it does.
    fn await_round(&self) -> Option<u64> {
        let mut state = locked(&self.state);
        state.awaited = state.begun + 1;
        drop(state);
        self.changed.notify_all();
        let until = Instant::now() + Duration::from_millis(HISTORY_RETRY_MS);
        let state = self.wait(until, |state| state.finished >= state.awaited || state.fails_since_ms.is_some());
        if state.fails_since_ms.is_none() && state.finished < state.awaited {
            // The writer hangs, and nothing says since when, so assume since this process started.
            return Some(self.started_ms);
        }
        state.fails_since_ms
    }
}
