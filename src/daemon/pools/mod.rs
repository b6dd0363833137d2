//! The settings of names, which all daemons of a lock directory share (decision 40): pools, hosts
//! and pauses. The thread `settings` polls for changes. Each `configure` has a thread of its own,
//! which applies it and waits for the other daemons.
//!
//! | file | job |
//! |---|---|
//! | `settings_file` | **format that other releases read**: both copies, their lock, the note |
//! | `stored` | **format that other releases read and write**: the text of the settings |
//! | `unknown`, `policies` | keep what a later release has stored, and put back what 0.4 drops |
//! | `reader` | keeps this daemon's settings up to date |
//! | `settings_table`, `current_settings` | the settings as `locks` reads them |
//! | `member_lists`, `abridged` | spare a change the work for members that stay as they are |
//! | `write` | writes one change, and waits until the other daemons confirm it |
//! | `edit`, `draft`, `names` | apply a change to the settings |
//! | `author`, `refused` | who may change what, and why a change is refused |
//! | `moves`, `departures` | pause a moved member until it is found free in its former pool |
//! | `namesakes` | keeps its job's host off a removed `gpu1` in the pools that list that name too |
//! | `moved_pauses` | moves a member's pauses with it |
//! | `ended` | keeps pauses whose time is over for a while |
//! | `failures` | counts the outcomes of jobs in batches, and pauses failing members |
//! | `recount` | checks that reserved slots still fit, after a pool has shrunk |
//! | `listing` | the settings as the op `settings` shows them |
//!
//! **Callers.** `shared` owns the [`SettingsStore`], and `session::queries::configure` submits
//! changes. `locks`, `views` and `history` read the table. The doctor reads `settings_file`.
//!
//! **What it may touch.** It writes the files of the settings, and confirms revisions as
//! `membership` describes. It submits no input to the engine: settings take effect only through the
//! table that it gives to `locks`.

mod abridged;
mod author;
pub(crate) mod current_settings;
mod departures;
mod draft;
mod edit;
mod ended;
mod failures;
mod listing;
mod member_lists;
mod moved_pauses;
mod moves;
mod names;
mod namesakes;
mod policies;
mod reader;
pub(crate) mod recount;
mod refused;
pub(crate) mod settings_file;
pub(crate) mod settings_table;
mod stored;
mod unknown;
mod write;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread::{self, Thread};
use std::time::Duration;

use crate::base::clock::{self, now_ms};
use crate::base::spawn;
use crate::base::sync::locked;
use crate::base::timeout_scale::stretched_ms;
use crate::base::worker::{SubmitError, Worker};
use crate::daemon::locks::Locks;
use crate::limits::{
    CONFIGURE_PARTS_MAX, CONFIGURES_MAX, JOB_OUTCOMES_MAX, MEMBER_QUERIES_MAX, SETTINGS_CONFIRMED_WITHIN_MS,
    SETTINGS_POLL_MS, STAGED_KEPT_MS, STAGED_MAX,
};
use crate::pool_rules::moved_member::DAEMON;
pub(crate) use author::{Author, Permitted, reservable_member};
use departures::{Departure, DepartureCheck, Finding};
use distrilock_engine::SessionId;
use distrilock_engine::time::Moment;
use distrilock_protocol::name::LockName;
use distrilock_protocol::pool::Share;
use distrilock_protocol::v1::{Change, Configured, ErrorWord, Unconfirmed};
use edit::{EndedByAuthor, Scope};
use failures::JobOutcome;
use listing::Listing;
use moves::Moves;
use names::Names;
use policies::Policies;
use reader::Reader;
pub(crate) use refused::Refused;
use write::Written;

/// The time between two looks at whether another daemon has recorded the host of its job.
const HOSTS_POLL: Duration = Duration::from_millis(200);

pub(crate) type Outcome = Result<Configured, Refused>;

/// Which of some members of a pool a job may be holding.
pub(crate) type MembersInUse = io::Result<BTreeSet<String>>;

/// Reads and changes the settings in the lock directory.
#[derive(Debug)]
pub(crate) struct SettingsStore {
    locks: Arc<Locks>,
    reader: Mutex<Reader>,
    listing: Arc<Mutex<Listing>>,
    /// This flag and the next are copies of the reader's, for callers that must not wait: the
    /// reader's mutex may be held for as long as a file server is silent.
    has_bad_copy: AtomicBool,
    has_lost_pools: AtomicBool,
    thread: OnceLock<Thread>,
    /// Held during each change, so that this daemon's own changes need not poll for the lock of the
    /// files. Its value is the moment at which the last change succeeded.
    write_turn: Mutex<Moment>,
    /// The changes that sessions have sent so far, while more parts are to come.
    staged: Mutex<BTreeMap<SessionId, Staged>>,
    configure_worker: Arc<Worker<Outcome>>,
    /// Counts the outcomes of jobs. An answer's `changed` is 1 if that job has paused a member.
    outcome_worker: Arc<Worker<Outcome, JobOutcome>>,
    /// Waits until the other daemons honour a revision in which `outcome_worker` paused a member.
    /// It is a worker of its own, so that the counting goes on meanwhile.
    confirm_worker: Arc<Worker<Vec<Unconfirmed>, u64>>,
    departure_check: DepartureCheck,
    /// Ends the pauses of moves. That may wait for other writers, which the poll must not.
    move_worker: Arc<Worker<(), ()>>,
    /// Asks the files of pools which members are locked.
    use_worker: Arc<Worker<MembersInUse>>,
}

/// The changes of a session that has more to send.
#[derive(Debug, Default)]
struct Staged {
    changes: Vec<Permitted>,
    parts: u64,
    last_ms: u64,
}

impl SettingsStore {
    pub(crate) fn new(locks: Arc<Locks>) -> Self {
        let reader = Reader::default();
        Self {
            locks,
            listing: Arc::clone(&reader.listing),
            reader: Mutex::new(reader),
            has_bad_copy: AtomicBool::new(false),
            has_lost_pools: AtomicBool::new(false),
            thread: OnceLock::new(),
            write_turn: Mutex::default(),
            staged: Mutex::default(),
            configure_worker: Worker::new("configure", CONFIGURES_MAX, 0, Some(Duration::ZERO)),
            outcome_worker: Worker::new("failures", 1, JOB_OUTCOMES_MAX, Some(Duration::ZERO)),
            confirm_worker: Worker::new("confirm", 1, JOB_OUTCOMES_MAX, Some(Duration::ZERO)),
            departure_check: DepartureCheck::default(),
            move_worker: Worker::new("moves", 1, 0, Some(Duration::ZERO)),
            use_worker: Worker::new("members", 1, MEMBER_QUERIES_MAX, Some(Duration::ZERO)),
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
                store.watch_moves();
            }
        };
        let thread = spawn::thread("settings", poll)?;
        self.thread.set(thread).expect("the daemon starts only once");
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

    /// The settings that are in force. This never waits for the storage.
    pub(crate) fn listing(&self) -> Listing {
        locked(&self.listing).clone()
    }

    /// Takes one part of a change; a large one needs several messages. Parts count from 0, and
    /// all but the last have `more`. Returns the whole change after the last part, and `None`
    /// before. Refuses a part that is out of order or beyond the limits.
    pub(crate) fn collect(
        &self,
        session: SessionId,
        changes: Vec<Permitted>,
        part: u64,
        more: bool,
    ) -> Result<Option<Vec<Permitted>>, Refused> {
        let mut all = locked(&self.staged);
        // Part 0 begins a new change, and discards what the session has sent before.
        let mut staged = match all.remove(&session) {
            Some(earlier) if part > 0 => earlier,
            _ => Staged::default(),
        };
        if staged.parts != part {
            let message = "the parts before this one are missing: one was refused, they took too long, or the daemon was \
                           restarted; send all of them again";
            return Err((ErrorWord::BadRequest, message.into()));
        }
        staged.changes.extend(changes);
        if !more {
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

    pub(crate) fn configure(
        self: &Arc<Self>,
        changes: Vec<Permitted>,
        author: Author,
    ) -> Result<impl Future<Output = Outcome> + use<>, Refused> {
        let store = Arc::clone(self);
        let outcome =
            self.configure_worker.run(move || store.apply(changes, &author)).map_err(overloaded(CONFIGURES_MAX))?;
        Ok(async { outcome.await.expect("a worker answers every job that is awaited") })
    }

    /// Starts to ask a pool's lock file which of `members` are held, through whichever daemon.
    /// Returns `None` if too many such questions wait already, or no thread can start.
    pub(crate) fn members_in_use(
        &self,
        pool: LockName,
        members: BTreeSet<String>,
    ) -> Option<impl Future<Output = MembersInUse> + use<>> {
        let locks = Arc::clone(&self.locks);
        let found = self.use_worker.run(move || locks.storage.lock_dir.members_in_use(&pool, &members)).ok()?;
        Some(async { found.await.expect("a worker answers every job that is awaited") })
    }

    /// Counts the exit status of a job that held this share. The future completes when any
    /// resulting pause is in force. Returns `None` if there is nothing to count: the pool has no
    /// `pause_after`, or the share no members. Refuses if too many outcomes wait already.
    pub(crate) fn report(
        self: &Arc<Self>,
        pool: &LockName,
        share: Share,
        status: u8,
    ) -> Option<Result<impl Future<Output = Outcome> + use<>, Refused>> {
        let counts_failures = self.locks.name_settings.current().get(pool.as_str())?.pause_after.is_some();
        if !counts_failures || share.members.is_empty() {
            return None;
        }
        let store = Arc::clone(self);
        let counting = Arc::clone(self);
        let job = JobOutcome::new(pool.as_str(), share, status);
        let counted = self
            .outcome_worker
            .run_in_batch(job, move |jobs| counting.count(jobs))
            .map_err(overloaded(JOB_OUTCOMES_MAX));
        Some(counted.map(|counted| async move {
            let counted = counted.await.expect("a worker answers every job that is awaited")?;
            store.confirmed(counted).await
        }))
    }

    fn count(&self, jobs: &[JobOutcome]) -> Vec<Outcome> {
        // A member's previous job may have failed at another daemon since the last poll.
        self.read();
        let table = self.locks.name_settings.current();
        let mut pausing = BTreeSet::new();
        let written = if jobs.iter().any(|job| job.changes(&table)) {
            self.write(DAEMON, &Scope::Any, &[], |names, _, now_ms| {
                pausing = failures::count(names, jobs, now_ms);
                Ok(EndedByAuthor::default())
            })
        } else {
            Ok(Written { revision: table.revision, ..Written::default() })
        };
        let outcome_of = |index: usize| {
            let revision = written.clone()?.revision;
            let changed = usize::from(pausing.contains(&index));
            Ok(Configured::new(revision, changed, Vec::new()))
        };
        (0..jobs.len()).map(outcome_of).collect()
    }

    /// Waits for the other daemons if a job has paused a member.
    async fn confirmed(&self, mut counted: Configured) -> Outcome {
        if counted.changed == 0 {
            return Ok(counted);
        }
        let locks = Arc::clone(&self.locks);
        let queued = self.confirm_worker.run_in_batch(counted.revision, move |revisions| {
            let newest = revisions.iter().copied().max().unwrap_or_default();
            vec![write::await_daemons(&locks.storage.lock_dir, newest); revisions.len()]
        });
        let unconfirmed = queued.map_err(overloaded(JOB_OUTCOMES_MAX))?;
        counted.unconfirmed = unconfirmed.await.expect("a worker answers every job that is awaited");
        Ok(counted)
    }

    /// Makes a client's change, and waits until the other daemons honour it.
    fn apply(&self, mut changes: Vec<Permitted>, author: &Author) -> Outcome {
        let owner = author.resolve(&mut changes)?;
        let scope = Scope::from_changes(&changes);
        // `pool apply` of 0.4 knows no `Policies`, so its file cannot mean to remove them, and they
        // are put back. It is recognized by the missing `IfRevision`, which later commands send.
        let names_revision = changes.iter().any(|it| matches!(it.change, Change::IfRevision { .. }));
        let is_old_apply = scope == Scope::Clear && author.may_be_the_command && !names_revision;
        let mut restored = Vec::new();
        let lock_dir = &self.locks.storage.lock_dir;
        // Members that have left a pool earlier, and are free by now, need no pause in another.
        let findings = self.departure_check.run_on_some(&self.locks, &self.listing().moves.departures);
        let written = self.write(&author.by, &scope, &findings, |names, revision, now_ms| {
            let policies = Policies::new(revision, names.values());
            let ended = edit::apply(names, revision, changes, author, owner.as_deref(), now_ms)?;
            if is_old_apply {
                restored = policies.put_back(names);
            }
            Ok(ended)
        })?;
        policies::log_restored(&restored);
        let mut unconfirmed = write::await_daemons(lock_dir, written.revision);
        // A moved member arrives paused. Try to end that pause before replying, so that the new
        // pool grants a free member by then. That needs all daemons to have confirmed, except those
        // of releases without settings. Otherwise the pause stays for now.
        // The host of a job that has a removed member is recorded now too, for the next change.
        let knows_host = |departure: &Departure| !departure.unrecorded_hosts(&self.locks).is_empty();
        let listing = self.listing();
        let has_namesakes = |departure: &Departure| {
            departure.revision == written.revision && departure.with_namesakes(&listing.table).next().is_some()
        };
        let needs_hosts = written.changed > 0 && listing.moves.departures.iter().any(has_namesakes);
        let needs_check = written.has_moved || needs_hosts || listing.moves.departures.iter().any(knows_host);
        if needs_check && unconfirmed.iter().all(|daemon| daemon.cause == Unconfirmed::EARLIER_RELEASE) {
            self.settle_moves();
            if needs_hosts {
                self.await_hosts(written.revision);
            }
            unconfirmed = write::await_daemons(lock_dir, self.listing().table.revision);
        }
        Ok(Configured::new(written.revision, written.changed, unconfirmed))
    }

    /// Waits until other daemons have recorded the hosts of their jobs that have a member such as
    /// `gpu1`, which the change to `revision` has removed. Only then do the other pools with that
    /// name keep those hosts off it. The wait is limited, since daemons up to 0.7 record none.
    fn await_hosts(&self, revision: u64) {
        let end_ms = now_ms() + stretched_ms(SETTINGS_CONFIRMED_WITHIN_MS);
        while self.lacks_host(revision) && now_ms() < end_ms {
            thread::sleep(HOSTS_POLL);
            self.read();
        }
    }

    fn lacks_host(&self, revision: u64) -> bool {
        let listing = self.listing();
        listing.moves.departures.iter().filter(|departure| departure.revision == revision).any(|departure| {
            let findings = self.departure_check.run(&self.locks, &[departure]);
            let is_in_use = |member: &String| findings.iter().any(|finding| finding.in_use.contains(member));
            departure.with_namesakes(&listing.table).any(|it| is_in_use(it) && !departure.held_on.contains_key(it))
        })
    }

    /// Settles moves in the background while there are any. Every daemon does, since the one that
    /// made the change may be gone when the job ends.
    fn watch_moves(self: &Arc<Self>) {
        if self.listing().moves.to_check(&self.locks).is_empty() {
            return;
        }
        let store = Arc::clone(self);
        // If the last check is still under way, or no thread can start, the next poll tries again.
        let _ = self.move_worker.run_in_batch((), move |calls| {
            store.settle_moves();
            vec![(); calls.len()]
        });
    }

    /// Checks whether moved members are still in use in their former pools, and writes the result.
    fn settle_moves(&self) {
        let known = self.listing().moves;
        let findings = self.departure_check.run(&self.locks, &known.to_check(&self.locks));
        // Try the findings on a copy, and write only if they change anything. The copy is thrown
        // away, so the time of its new pauses does not matter.
        let mut settled = Moves::clone(&known);
        settled.apply_findings(&findings, 0);
        if settled.has_same_effect(&known) {
            return;
        }
        if let Err((_, why)) = self.write(DAEMON, &Scope::Any, &findings, |_, _, _| Ok(EndedByAuthor::default())) {
            tracing::debug!("a moved member stays paused for now: {why}");
        }
    }

    /// Makes a [change](write::change), and puts it in force at this daemon. `edit` gets the
    /// settings, their revision, and the wall-clock time in milliseconds.
    fn write(
        &self,
        by: &str,
        scope: &Scope,
        findings: &[Finding],
        edit: impl FnOnce(&mut Names, u64, u64) -> Result<EndedByAuthor, Refused>,
    ) -> Result<Written, Refused> {
        let asked = clock::now();
        let mut last_success = locked(&self.write_turn);
        // The changes before this one may have waited for a daemon that hangs. That time counts
        // for this one too, or each would wait for the whole limit in its turn. A change that has
        // succeeded meanwhile shows that the lock was free, so the time starts again with it.
        let waiting_since = asked.max(*last_success);
        let written = write::change(&self.locks, waiting_since, by, scope, findings, edit);
        if written.is_ok() {
            *last_success = clock::now();
        }
        drop(last_success);
        // Read the files again, even after a refusal: its cause may be a change that this daemon
        // has not read yet.
        let mut reader = locked(&self.reader);
        reader.force_next_read();
        reader.round(&self.locks);
        drop(reader);
        // Wake the polling thread, since a new pause may end before its next planned round. That
        // thread also copies the reader's flags.
        self.thread.get().inspect(|thread| thread.unpark());
        written
    }
}

fn overloaded(limit: usize) -> impl Fn(SubmitError) -> Refused {
    move |error| {
        let why = match error {
            SubmitError::Full => format!("{limit} changes of the settings are under way, which is the limit"),
            SubmitError::NoThread(error) => format!("the daemon cannot start a thread for the change: {error}"),
        };
        (ErrorWord::Limit, format!("{why}; try again"))
    }
}
