//! The settings of names, which all daemons of a lock directory share (decision 40). The thread
//! `settings` polls for changes (`reader`). Each `configure` has a thread of its own, which applies
//! it (`edit`) and waits for the other daemons (`write`).

mod edit;
mod reader;
mod stored;
mod write;

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread::{self, Thread};
use std::time::Duration;

use crate::base::clock::now_ms;
use crate::base::sync::locked;
use crate::base::worker::{SubmitError, Worker};
use crate::limits::{CONFIGURE_PARTS_MAX, CONFIGURES_MAX, SETTINGS_POLL_MS, STAGED_KEPT_MS, STAGED_MAX};
use crate::locks::Locks;
use distrilock_engine::SessionId;
use distrilock_protocol::v1::{Change, Configure, Configured, ErrorWord};
pub(crate) use edit::Refused;
use reader::Reader;

/// The result of a change.
pub(crate) type Outcome = Result<Configured, Refused>;

/// Reads and changes the settings in the lock directory.
#[derive(Debug)]
pub(crate) struct SettingsStore {
    locks: Arc<Locks>,
    reader: Mutex<Reader>,
    /// What the reader last found. Its mutex may be held for as long as a file server is silent.
    has_bad_copy: AtomicBool,
    has_lost_pools: AtomicBool,
    thread: OnceLock<Thread>,
    /// Changes of this daemon take turns here, and not by polling the lock of the files.
    writing: Mutex<()>,
    staged: Mutex<BTreeMap<SessionId, Staged>>,
    worker: Arc<Worker<Outcome>>,
}

/// The changes of a session that has more to send.
#[derive(Debug, Default)]
struct Staged {
    changes: Vec<Change>,
    parts: u64,
    last_ms: u64,
}

impl SettingsStore {
    pub(crate) fn new(locks: Arc<Locks>) -> Self {
        Self {
            locks,
            reader: Mutex::default(),
            has_bad_copy: AtomicBool::new(false),
            has_lost_pools: AtomicBool::new(false),
            thread: OnceLock::new(),
            writing: Mutex::default(),
            staged: Mutex::default(),
            worker: Worker::new("configure", CONFIGURES_MAX, 0, Some(Duration::ZERO)),
        }
    }

    /// Starts the thread that polls.
    ///
    /// # Errors
    /// If the system refuses a thread.
    pub(crate) fn start(self: &Arc<Self>) -> io::Result<()> {
        let store = Arc::clone(self);
        let poll = move || {
            let mut pause = Duration::from_millis(SETTINGS_POLL_MS);
            loop {
                thread::park_timeout(pause);
                locked(&store.staged).retain(|_, staged| now_ms() - staged.last_ms < STAGED_KEPT_MS);
                pause = store.read();
            }
        };
        let thread = thread::Builder::new().name("settings".into()).spawn(poll)?;
        self.thread.set(thread.thread().clone()).expect("the daemon starts only once");
        Ok(())
    }

    /// Puts the settings of the directory in force, and returns when to do so again. A daemon calls
    /// it before its first grant, and after it has its keeper file: a change then either is read
    /// here, or waits for this daemon.
    pub(crate) fn read(&self) -> Duration {
        let mut reader = locked(&self.reader);
        let pause = reader.round(&self.locks);
        self.has_bad_copy.store(reader.has_bad_copy, Ordering::Relaxed);
        self.has_lost_pools.store(reader.has_lost_pools, Ordering::Relaxed);
        pause
    }

    /// Whether pools or lists of hosts have vanished with the files, and none has been set since.
    pub(crate) fn has_lost_pools(&self) -> bool {
        self.has_lost_pools.load(Ordering::Relaxed)
    }

    /// Whether exactly one of the two copies of the settings is whole.
    pub(crate) fn has_bad_copy(&self) -> bool {
        self.has_bad_copy.load(Ordering::Relaxed)
    }

    /// Takes one part of a session's changes. Returns all of them after the last one.
    pub(crate) fn collect(&self, session: SessionId, configure: Configure) -> Result<Option<Vec<Change>>, Refused> {
        let mut all = locked(&self.staged);
        let mut staged = all.remove(&session).filter(|_| configure.part > 0).unwrap_or_default();
        if staged.parts != configure.part {
            let message = "the parts before this one are missing: one was refused, they took too long, or the daemon was \
                           restarted; send all of them again";
            return Err((ErrorWord::BadRequest, message.into()));
        }
        staged.changes.extend(configure.changes);
        if !configure.more {
            return Ok(Some(staged.changes));
        }
        if staged.parts + 1 >= CONFIGURE_PARTS_MAX || all.len() >= STAGED_MAX {
            let message = format!(
                "a change has at most {CONFIGURE_PARTS_MAX} parts, and at most {STAGED_MAX} sessions can send parts at a time"
            );
            return Err((ErrorWord::Limit, message));
        }
        all.insert(session, Staged { parts: staged.parts + 1, last_ms: now_ms(), ..staged });
        Ok(None)
    }

    /// Starts a change, and returns its outcome to come.
    pub(crate) fn configure(
        self: &Arc<Self>,
        changes: Vec<Change>,
        by: String,
    ) -> Result<impl Future<Output = Outcome> + use<>, Refused> {
        let store = Arc::clone(self);
        let why = match self.worker.run(move || store.apply(changes, &by)) {
            Ok(outcome) => return Ok(async { outcome.await.expect("a worker answers every job that is awaited") }),
            Err(SubmitError::Full) => {
                format!("{CONFIGURES_MAX} changes of the settings are under way, which is the limit")
            }
            Err(SubmitError::NoThread(error)) => format!("the daemon cannot start a thread for the change: {error}"),
        };
        Err((ErrorWord::Limit, format!("{why}; try again")))
    }

    fn apply(&self, changes: Vec<Change>, by: &str) -> Outcome {
        let turn = locked(&self.writing);
        let written = write::change(&self.locks, changes, by);
        drop(turn);
        // After a refusal, too: its cause may be a change that this daemon has not read yet.
        let mut reader = locked(&self.reader);
        reader.unsettle();
        reader.round(&self.locks);
        drop(reader);
        // A pause may end before the thread's next round.
        self.thread.get().inspect(|thread| thread.unpark());
        let (revision, changed) = written?;
        Ok(Configured::new(revision, changed, write::await_daemons(&self.locks.storage.files, revision)))
    }
}
