//! Grants locks: joins the engine, which decides, and `storage`, which locks the files. A session
//! is only a number with a mailbox here, and other daemons are only the trait `Peers`.
//!
//! A session submits an input ([`Locks::submit`]), and its own task then does all that follows,
//! except file calls that may block, which go to the storage threads:
//!
//! ```text
//! submit -> decide (the engine, under its shard's mutex) -> notices -> mailboxes
//!             ^                       |
//!             |                       v
//!           Done <- file call <- run the other effects -> timers, peers
//! ```
//!
//! Most requests need none of that: see `fast_path`.
//!
//! A mistake in this module can grant a lock twice. Code that only shows, counts or wakes is
//! elsewhere, and cannot: it reads [`Shards`], or submits inputs, which the engine judges.

pub(crate) mod connection_facts;
mod evict;
mod fast_path;
pub(crate) mod gathering;
mod hand_over;
pub(crate) mod jobs;
mod keeper_file;
pub(crate) mod lease_watch;
pub(crate) mod mailbox;
mod name_settings;
pub(crate) mod peers;
pub(crate) mod remount;
pub(crate) mod replacements;
mod revocation;
mod session_list;
mod shards;
mod stalled;
mod stop_keys;
pub(crate) mod storage;
mod storage_threads;

use std::cell::RefCell;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::task::Waker;
use std::time::{Duration, Instant};

use crate::access::Access;
use crate::base::clock;
use crate::base::time_slice::TimeSlice;
use crate::daemon::history::recorder::Admitted;
use crate::daemon::pools::current_settings::CurrentSettings;
use crate::daemon::scheduled::records::run_end::Runner;
pub(crate) use crate::daemon::storage::Promise;
use crate::daemon::storage::keeper_file::KeeperFile;
use crate::daemon::storage::{OpenFile, Performed, Search};
use crate::daemon::telemetry::Telemetry;
use crate::limits::{self, EFFECTS_AT_ONCE, SHEDS_PER_CALL_MAX};
use crate::settings::Settings;
use distrilock_engine::limits::SHARDS;
use distrilock_engine::pool::PLACES;
use distrilock_engine::{
    Admission, Claim, Config, Effect, FileOp, Input, Mode, Outcome, Pace, Past, Run, SessionId, Timer,
};
use distrilock_protocol::name::LockName;
use distrilock_protocol::want::RunState;
use gathering::Gatherings;
use jobs::Jobs;
use mailbox::{Mailbox, Mailboxes, Notice};
use name_settings::member_queues::{self, MemberQueues};
use peers::Peers;
use replacements::Replacements;
use shards::Shard;
pub(crate) use shards::Shards;
pub(crate) use shards::{CountFrom, ShardIndex};
use storage::Storage;
use storage_threads::{StorageThreads, Task};

/// An input to the engine.
pub(crate) type LockInput = Input<OpenFile>;

type LockEffect = Effect<OpenFile>;

/// Buffers for effects.
#[derive(Default)]
struct Scratch {
    /// What the engine has just queued.
    new: Vec<LockEffect>,
    /// What is still to be carried out.
    due: VecDeque<LockEffect>,
}

thread_local! {
    /// The thread's buffers while it carries out effects: empty in between.
    static SCRATCH: RefCell<Scratch> = RefCell::default();
}

/// Where an input comes from.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Source<'a> {
    /// From a session, whose task reads its mailbox next: it is not woken for its own notices.
    Session(SessionId, &'a Mailbox),
    /// From the daemon itself: a timer, a hint, a watch.
    Daemon,
}

/// The locks of a daemon, and all that it takes to grant them.
#[derive(Debug)]
pub(crate) struct Locks {
    /// The engine.
    pub shards: Shards,
    /// The lock directory and what is known of its file system.
    pub storage: Storage,
    /// The sessions' mailboxes.
    pub mailboxes: Mailboxes,
    /// The requests that newer ones may replace.
    pub(crate) replacements: Replacements,
    /// What requests for several locks wait for.
    pub(crate) gatherings: Gatherings,
    /// Which sessions enclose which.
    pub(crate) jobs: Jobs,
    /// The pools, hosts and pauses of the directory.
    pub name_settings: CurrentSettings,
    /// Says who a session is, for reservations.
    access: Arc<Access>,
    /// Held while passes are renewed, so that those of older settings cannot arrive last.
    renewing: Mutex<()>,
    /// The other daemons of the directory.
    peers: Arc<dyn Peers>,
    /// The queues between daemons that are for members of pools.
    member_queues: MemberQueues,
    /// See [`Locks::consult_peers`].
    consults_peers: AtomicBool,
    pub(crate) telemetry: Arc<Telemetry>,
    /// Says how long holders may work on if this daemon is killed with its keeper.
    pub(crate) keeper_file: OnceLock<Arc<KeeperFile>>,
    /// Nothing new is granted.
    draining: AtomicBool,
    /// The main thread's runtime, which has the engine's timers.
    timers: tokio::runtime::Handle,
    /// How many pieces of work are left to the main thread.
    left: AtomicUsize,
}

impl Locks {
    /// No sessions and no locks. `descriptors_max` is the limit of open files.
    pub(crate) fn new(
        settings: &Settings,
        storage: Storage,
        descriptors_max: u64,
        access: Arc<Access>,
        peers: Arc<dyn Peers>,
        telemetry: Arc<Telemetry>,
        timers: tokio::runtime::Handle,
    ) -> Self {
        let files_max = (descriptors_max / limits::LINGER_SHARE_OF_DESCRIPTORS).min(limits::LINGER_FILES_MAX);
        let network = storage.files.network().is_some();
        let default = if network { limits::NETWORK_LINGER } else { limits::LINGER };
        let linger = settings.linger.unwrap_or(default);
        let config = Config {
            pace: if network { Pace::NETWORK } else { Pace::LOCAL },
            linger_ms: clock::millis(linger),
            linger_evicts: network,
            tells_past: true,
            tells_heads: true,
            linger_files_max: usize::try_from(files_max).unwrap_or(usize::MAX).div_ceil(SHARDS),
        };
        Self {
            shards: Shards::new(&config),
            storage,
            mailboxes: Mailboxes::new(settings.sessions),
            jobs: Jobs::default(),
            replacements: Replacements::default(),
            gatherings: Gatherings::default(),
            name_settings: CurrentSettings::default(),
            access,
            renewing: Mutex::default(),
            peers,
            member_queues: MemberQueues::default(),
            consults_peers: AtomicBool::new(false),
            telemetry,
            keeper_file: OnceLock::new(),
            draining: AtomicBool::new(false),
            timers,
            left: AtomicUsize::new(0),
        }
    }

    /// Gives the engine an input about a name and carries out everything that follows. Every notice
    /// goes into a mailbox.
    pub(crate) fn submit(self: &Arc<Self>, name: &LockName, input: LockInput, source: Source<'_>) {
        match self.member_queues.redirect(&input) {
            Some((pool, input)) => self.submit_to_shard(self.shards.index_of(&pool), input, source),
            None => self.submit_to_shard(self.shards.index_of(name), input, source),
        };
    }

    /// From now on, each grant and each release consults the peers. Until then they cost one load
    /// and no call. Call this before recording a remote waiter.
    pub(crate) fn consult_peers(&self) {
        // Every session thread reads this cache line, so write it only once.
        if self.consulted_peers().is_none() {
            self.consults_peers.store(true, Ordering::Relaxed);
        }
    }

    fn consulted_peers(&self) -> Option<&dyn Peers> {
        self.consults_peers.load(Ordering::Relaxed).then_some(&*self.peers)
    }

    /// Gives every shard an input of the daemon.
    pub(crate) fn submit_to_all(self: &Arc<Self>, input: impl Fn() -> LockInput) {
        for shard in Shards::all() {
            self.submit_to_shard(shard, input(), Source::Daemon);
        }
    }

    /// Returns whether a file operation or a timer followed.
    ///
    /// The engine's mutex is held for each input, but not for the file calls in between. Nobody
    /// else can begin another operation on the name meanwhile, since this task has its file (I4).
    fn submit_to_shard(self: &Arc<Self>, shard: ShardIndex, input: LockInput, source: Source<'_>) -> bool {
        // Completions always pass; timers and what other daemons say wait for the next process.
        let stops_when_frozen = matches!(source, Source::Daemon) && !matches!(input, Input::Done { .. });
        self.run_effects(shard, source, |engine, effects| {
            // Asked under the engine's mutex: an engine once seen frozen and at rest stays so.
            if stops_when_frozen && self.shards.is_frozen() {
                return;
            }
            engine.input(Input::Now(clock::now_ms()), effects);
            self.feed(engine, input, effects);
        })
    }

    /// Gives the engine an input. Before one that may grant a name, it learns who else waits, and
    /// whether the name is paused.
    fn feed(&self, engine: &mut Shard, input: LockInput, effects: &mut Vec<LockEffect>) {
        if let Input::Done { name, .. } = &input {
            self.feed_admission(engine, name, effects);
        }
        if let Input::Done { name, .. } = &input
            && let Some(peers) = self.consulted_peers()
            && let Some(remote_waiter) =
                peers.remote_waiter(name, &|| engine.is_wanted(name) || engine.plan(name).is_some())
        {
            engine.input(Input::RemoteWaiter(name.clone(), Some(remote_waiter)), effects);
        }
        if let Input::Done { name, outcome: Outcome::Taken { slots, .. }, .. } = &input
            && let Some((peers, plan)) = self.consulted_peers().zip(engine.plan(name))
            && let Some(remote_waiters) = member_queues::remote_waiters(peers, name, &plan, slots)
        {
            engine.input(remote_waiters, effects);
        }
        engine.input(self.with_pass(input), effects);
    }

    /// Opening is left to the change of the settings, which goes through all names.
    fn feed_admission(&self, engine: &mut Shard, name: &LockName, effects: &mut Vec<LockEffect>) {
        match self.name_settings.admission(name) {
            Admission::Open => {}
            admission => engine.input(Input::Admission(name.clone(), admission), effects),
        }
    }

    /// Lets the engine decide on what `feed` gives it, and carries out the effects until none is
    /// left, or leaves the rest to the main thread.
    fn run_effects(
        self: &Arc<Self>,
        shard: ShardIndex,
        source: Source<'_>,
        feed: impl FnOnce(&mut Shard, &mut Vec<LockEffect>),
    ) -> bool {
        let mut scratch = SCRATCH.take();
        self.decide(shard, source, &mut scratch, feed);
        let anything = !scratch.due.is_empty();
        self.run_due_effects(shard, source, &mut scratch);
        if !scratch.due.is_empty() {
            self.defer_to_main_thread(shard, std::mem::take(&mut scratch.due));
        }
        SCRATCH.set(scratch);
        anything
    }

    /// Carries out due effects for a while: one release can let thousands of sessions in, a batch
    /// after each of many probes, and others do not wait for all of that. A storage thread serves
    /// nobody else and carries out everything.
    fn run_due_effects(self: &Arc<Self>, shard: ShardIndex, source: Source<'_>, scratch: &mut Scratch) {
        let mut slice = if StorageThreads::is_current() { TimeSlice::endless() } else { TimeSlice::begin() };
        let mut effects_run = 0;
        while let Some(effect) = scratch.due.pop_front() {
            match effect {
                Effect::File { name, op, mut file } => {
                    let done = if let Some(outcome) = fenced_at_once(&self.storage, &name, op, file.as_mut()) {
                        Input::Done { name, file, outcome, leaves_file: false }
                    } else {
                        let Some(task) = self.hand_to_threads(Task { shard, name, op, file }) else { continue };
                        self.complete(task)
                    };
                    self.decide(shard, source, scratch, |engine, effects| {
                        // What a session's own task calls takes microseconds.
                        if matches!(source, Source::Daemon) {
                            engine.input(Input::Now(clock::now_ms()), effects);
                        }
                        self.feed(engine, done, effects);
                    });
                }
                Effect::Arm(timer, after_ms) => self.arm(shard, timer, after_ms),
                Effect::Contended(name) => self.peers.contended(name),
                Effect::Answer { .. }
                | Effect::Lost { .. }
                | Effect::Doubt { .. }
                | Effect::Past { .. }
                | Effect::MemberHead(..)
                | Effect::QueueHead(..) => {
                    unreachable!("notices are posted at once, and what is past is logged")
                }
            }
            effects_run += 1;
            if effects_run >= EFFECTS_AT_ONCE && slice.is_over() {
                return;
            }
        }
    }

    /// The main thread carries out what is due, piece by piece. To the engine, the operations are
    /// in flight meanwhile, so nobody else can begin one on their names (I4).
    fn defer_to_main_thread(self: &Arc<Self>, shard: ShardIndex, due: VecDeque<LockEffect>) {
        let mut scratch = Scratch { new: Vec::new(), due };
        self.on_main_thread(move |locks| {
            locks.run_due_effects(shard, Source::Daemon, &mut scratch);
            !scratch.due.is_empty()
        });
    }

    /// The main thread does something piece by piece, as long as `next` returns that there is more.
    fn on_main_thread(self: &Arc<Self>, mut next: impl FnMut(&Arc<Self>) -> bool + Send + 'static) {
        let locks = Arc::clone(self);
        locks.left.fetch_add(1, Ordering::SeqCst);
        self.timers.spawn(async move {
            while next(&locks) {
                tokio::task::yield_now().await;
            }
            locks.left.fetch_sub(1, Ordering::SeqCst);
        });
    }

    /// Waits until the main thread has carried out everything that was left to it.
    pub(crate) async fn effects_done(&self) {
        while self.left.load(Ordering::SeqCst) > 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    /// Waits until no file operation is in flight, and no file is left behind that this daemon
    /// still has to delete.
    pub(crate) async fn deleted(&self) {
        while self.shards.each().any(|shard| shard.owes_deletions() || shard.in_flight().next().is_some()) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Gives an operation that may wait to the storage threads. Returns it if this thread is to
    /// carry it out.
    fn hand_to_threads(self: &Arc<Self>, task: Task) -> Option<Task> {
        if !self.storage.may_wait(task.op) {
            return Some(task);
        }
        let task = if StorageThreads::is_current() {
            self.storage.threads.started(&task.name);
            Some(task)
        } else {
            self.storage.threads.enqueue(task, |number| self.start_storage_thread(number))
        };
        self.watch_local_calls();
        task
    }

    /// Starts what file calls need, where they may take long.
    ///
    /// # Errors
    /// If the system refuses a thread.
    pub(crate) fn start_storage(self: &Arc<Self>) -> std::io::Result<()> {
        let start = |number| self.start_storage_thread(number);
        self.storage.files.network().map_or(Ok(()), |_| self.storage.threads.start_first(start))
    }

    fn start_storage_thread(self: &Arc<Self>, number: usize) -> std::io::Result<()> {
        let locks = Arc::clone(self);
        let serve = move || {
            locks.storage.threads.serve(|task| {
                let shard = task.shard;
                let done = locks.complete(task);
                locks.submit_to_shard(shard, done, Source::Daemon);
            })
        };
        std::thread::Builder::new().name(format!("storage-{number}")).spawn(serve).map(drop)
    }

    /// Makes the file calls of an operation, and tells other daemons if it gave anything back. The
    /// engine has to have the result at once: nobody else can begin another operation on the name.
    fn complete(self: &Arc<Self>, task: Task) -> LockInput {
        let Task { name, op, file, .. } = task;
        let before = file.as_ref().and_then(OpenFile::locked);
        let may_grant = op.tries() || matches!(op, FileOp::Probe(Mode::Shared) | FileOp::ProbeFence(Mode::Shared));
        // In a pool, tries defer to other daemons as well.
        let may_defer = || matches!(op, FileOp::TakeFromPool { .. }) || self.shards.is_wanted(&name);
        if may_grant && self.storage.files.network().is_some() && may_defer() {
            // Before the calls: nothing may come between the proof of a lock and its grant.
            self.peers.await_reading();
        }
        // Other calls take microseconds, and looking at the clock would add to that.
        let begun = self.storage.may_wait(op).then(Instant::now);
        let Performed { file, outcome, leaves_file, .. } = self.call_files(&name, op, file);
        if let (FileOp::Stamp(_, session, Some(run)), Outcome::Stamped(Ok(_))) = (op, &outcome) {
            self.record_run_end(&name, session, &run);
        }
        if let Some(begun) = begun {
            self.storage.threads.completed(&name);
            self.telemetry.counts.called(begun.elapsed());
        }
        // No lock, or a shared one in the place of an exclusive one, or fewer slots.
        let gives = matches!(op, FileOp::Give { .. });
        if gives || file.as_ref().and_then(OpenFile::locked) < before {
            self.freed(&name);
        }
        if before == Some(Mode::POOL) {
            self.freed_of_pool(&name, op);
        }
        if let Outcome::Taken { slots, .. } = &outcome {
            self.member_queues.taken(&name, slots);
        }
        Input::Done { name, file, outcome, leaves_file }
    }

    /// Wakes the daemons that wait for what an operation has given back of a pool.
    fn freed_of_pool(&self, pool: &LockName, op: FileOp) {
        let given = match op {
            FileOp::Give { first, count, .. } => first..first + count,
            _ if op.joins() => return,
            FileOp::Probe(_) | FileOp::ProbeFence(_) | FileOp::Stamp(..) => return,
            _ => PLACES,
        };
        self.member_queues.freed(self.consulted_peers(), pool, given);
    }

    /// Wakes the daemons that wait for a name.
    fn freed(&self, name: &LockName) {
        if let Some(peers) = self.consulted_peers() {
            peers.freed(name, &[]);
        }
    }

    /// Counts a grant or an end, and adds it to the history. Returns the event to log, if any.
    #[inline]
    fn record_past(&self, name: &LockName, past: Past, claim: impl FnOnce() -> Claim) -> Option<Admitted> {
        self.telemetry.counts.past(&past);
        self.telemetry.history.record(name, past, claim, |session| self.mailboxes.description(session))
    }

    /// Keeps how a run goes, and whose it is. The stamp alone keeps a job from running twice, so a
    /// failure is only logged.
    fn record_run_end(&self, name: &LockName, session: SessionId, run: &Run) {
        if let Some(RunState::Ended { status, .. }) = run.state {
            self.telemetry.history.backlog.add_status(name, session, status);
        }
        let introduction = self.mailboxes.description(session).introduction;
        let host = introduction.as_ref().and_then(|introduction| introduction.host.as_deref());
        let pid = introduction.as_ref().and_then(|introduction| introduction.pid);
        if let Err(fault) = self.storage.files.keep_end(name, run, Runner { session, host, pid }) {
            self.telemetry.log.fault(name, &fault);
        }
    }

    /// Lets the engine decide, and posts its notices while the shard's mutex is held: a session
    /// gets them in the order in which the engine decided, whichever thread submitted the input.
    /// The other effects become due.
    fn decide(
        self: &Arc<Self>,
        shard: ShardIndex,
        source: Source<'_>,
        scratch: &mut Scratch,
        feed: impl FnOnce(&mut Shard, &mut Vec<LockEffect>),
    ) {
        let (mut wakers, mut past) = (Vec::new(), Vec::new());
        let mut post = |session, notice| match source {
            Source::Session(own, mailbox) if own == session => mailbox.leave(notice),
            _ => wakers.extend(self.mailboxes.post(session, notice)),
        };
        let mut engine = self.shards.lock(shard);
        feed(&mut engine, &mut scratch.new);
        for effect in scratch.new.drain(..) {
            match effect {
                Effect::Answer { name, session, request, answer } => {
                    post(session, Notice::Answer { name, request, answer });
                }
                Effect::Lost { name, session, reason } => {
                    self.telemetry.log.lost(session, &name, reason);
                    post(session, Notice::Lost { name, reason });
                }
                Effect::Doubt { name, session, valid_ms } => post(session, Notice::Doubt { name, valid_ms }),
                Effect::Past { name, claim, past: what } => {
                    past.extend(self.record_past(&name, what, || claim));
                }
                Effect::QueueHead(name, head) => self.peers.head_changed(name, head),
                Effect::MemberHead(pool, queue, head) => {
                    self.peers.head_changed(member_queues::queue_name(&pool, queue), head)
                }
                effect => scratch.due.push_back(effect),
            }
        }
        drop(engine);
        self.shards.changed(shard);
        wakers.into_iter().for_each(Waker::wake);
        if !past.is_empty() && self.telemetry.history.log(past) {
            self.on_main_thread(|locks| locks.telemetry.history.log_deferred());
        }
    }

    fn arm(self: &Arc<Self>, shard: ShardIndex, timer: Timer, mut after_ms: u64) {
        if let Timer::Delete(_) = timer {
            // Daemons that were in each other's way are not in each other's way again.
            after_ms += rand::random_range(0..after_ms);
        }
        let locks = Arc::clone(self);
        self.timers.spawn(async move {
            tokio::time::sleep(Duration::from_millis(after_ms)).await;
            locks.submit_to_shard(shard, Input::Elapsed(timer), Source::Daemon);
        });
    }

    /// Makes the file calls of an operation. When descriptors run out, or the file system is full,
    /// released files are closed and deleted first.
    fn call_files(self: &Arc<Self>, name: &LockName, mut op: FileOp, mut file: Option<OpenFile>) -> Performed {
        if file.as_ref().is_some_and(|file| self.storage.files.lacks_slots(op, file, || self.shards.is_calm(name))) {
            return Performed { file, outcome: Outcome::Refused, gone_while_held: false, leaves_file: false };
        }
        let mut sheds_left = SHEDS_PER_CALL_MAX;
        // Slots that are taken but lack their fence, and why.
        let mut unfenced = None;
        let slots_mode = op.slots().map(|(of, _)| Mode::Slots(of));
        let plan = matches!(op, FileOp::TakeFromPool { .. }).then(|| self.shards.of(name).plan(name)).flatten();
        loop {
            let search = plan.as_deref().map(Search::new);
            let Performed { file: left, outcome, gone_while_held, leaves_file } =
                self.storage.files.perform_and_look(name, op, file, search.as_ref());
            if let Some(busy) = search.map(Search::into_busy).filter(|busy| !busy.is_empty()) {
                self.shards.of(name).input(Input::HeldElsewhere(name.clone(), busy), &mut Vec::new());
            }
            if gone_while_held {
                self.telemetry.log.deleted(name);
            }
            let outcome = match (unfenced.take(), outcome) {
                (None, outcome) => outcome,
                (Some((slots, _)), Outcome::Fenced(fence)) => Outcome::Taken { slots, fence: Some(fence) },
                (Some((slots, fault)), _) => Outcome::Taken { slots, fence: Some(Err(fault)) },
            };
            let (Outcome::Failed(fault)
            | Outcome::Fenced(Err(fault))
            | Outcome::Stamped(Err(fault))
            | Outcome::Taken { fence: Some(Err(fault)), .. }) = &outcome
            else {
                return Performed { file: left, outcome, gone_while_held, leaves_file };
            };
            if !(sheds_left > 0 && self.shed_for(fault.errno())) {
                self.telemetry.log.fault(name, fault);
                return Performed { file: left, outcome, gone_while_held, leaves_file };
            }
            sheds_left -= 1;
            file = left;
            if let Some(mode) = slots_mode
                && let Outcome::Taken { slots, fence: Some(Err(fault)) } = outcome
            {
                op = FileOp::ProbeFence(mode);
                unfenced = Some((slots, fault));
            }
        }
    }

    /// Refuses the waiting requests since the daemon stops, and deletes each file as soon as it is
    /// released.
    pub(crate) fn drain(self: &Arc<Self>) {
        self.submit_to_all(|| Input::Drain);
    }
}

/// Carries out an exclusive try with a fence, if the file has one in reserve: that needs no storage
/// thread.
fn fenced_at_once(storage: &Storage, name: &LockName, op: FileOp, file: Option<&mut OpenFile>) -> Option<Outcome> {
    let file = file.filter(|_| op == FileOp::TryFence(Mode::Exclusive))?;
    let fence = file.fence_at_once(clock::now_ms())?;
    storage.files.admit_at_once(name, file).then_some(Outcome::Fenced(Ok(fence)))
}

#[cfg(test)]
impl Locks {
    /// The locks of a local directory.
    pub(crate) fn of_directory(directory: &std::path::Path, timers: &tokio::runtime::Handle) -> Arc<Self> {
        let settings = Settings::for_directory(Some(directory.into()));
        let storage = Storage::new(crate::daemon::storage::Files::new(directory.into()), "local", None, &settings);
        let telemetry = Arc::new(Telemetry::new(&settings));
        let peers = Arc::new(crate::daemon::queue::peer_state::PeerState::default());
        Arc::new(Self::new(&settings, storage, 1000, Access::without_rules().into(), peers, telemetry, timers.clone()))
    }

    /// A file operation begins that nobody carries out.
    pub(crate) fn hang(&self, asked: distrilock_engine::Asked, want: distrilock_protocol::want::Want) {
        self.shards.of(&asked.name.clone()).input(Input::Acquire { asked, want, wait: true }, &mut Vec::new());
    }
}
