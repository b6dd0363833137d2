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
//! `effects` has that loop, and `file_operations` the file calls. Most requests need neither: see
//! `fast_path`.
//!
//! A mistake in this module can grant a lock twice. Code that only shows, counts or wakes is
//! elsewhere, and cannot: it reads [`Shards`], or submits inputs, which the engine judges.

pub(crate) mod connection_facts;
mod direct;
mod draining;
mod effects;
mod evict;
mod fast_path;
mod file_operations;
mod hand_over;
pub(crate) mod jobs;
mod keeper_file;
pub(crate) mod lease_watch;
mod lock_delay;
pub(crate) mod mailbox;
pub(crate) mod multi_acquire;
mod name_settings;
pub(crate) mod peers;
mod polls;
pub(crate) mod remount;
pub(crate) mod replacements;
mod replacing;
mod revocation;
mod session_list;
mod shards;
mod stalled;
mod stop_keys;
pub(crate) mod storage;
mod storage_threads;
mod verdicts;

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use crate::access::Access;
use crate::base::clock;
use crate::daemon::pools::current_settings::CurrentSettings;
use crate::daemon::storage::OpenFile;
pub(crate) use crate::daemon::storage::Promise;
use crate::daemon::storage::keeper_file::KeeperFile;
use crate::daemon::telemetry::Telemetry;
use crate::limits;
use crate::settings::Settings;
use distrilock_engine::limits::SHARDS;
use distrilock_engine::{Admission, Config, Effect, Input, Outcome, Pace, SessionId, Taken, Timer};
use distrilock_protocol::name::LockName;
pub(crate) use draining::Drain;
pub(crate) use fast_path::Fencing;
use jobs::Jobs;
use mailbox::{Mailbox, Mailboxes};
use multi_acquire::MultiAcquires;
use name_settings::member_queues::{self, MemberQueues};
use peers::Peers;
use replacements::Replacements;
use shards::Shard;
pub(crate) use shards::{CountFrom, ShardIndex, Shards};
use storage::Storage;

pub(crate) type LockInput = Input<OpenFile>;

type LockEffect = Effect<OpenFile>;

/// Where an input comes from.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Source<'a> {
    /// From a session whose task reads its mailbox next, and so needs no wake-up for its own
    /// notices.
    Session(SessionId, &'a Mailbox),
    /// From the daemon itself: a timer, a hint, a watch.
    Daemon,
}

/// The locks of a daemon, and everything that is needed to grant them.
///
/// Its methods are in these modules:
///
/// - This module passes inputs to the engine: `submit`, `submit_to_all`, `consult_peers`.
/// - `fast_path` serves uncontended requests: `try_fast_grant`, `try_fast_release`.
/// - `effects` runs the engine's effects: `run_effects`, `record_event`, `on_main_thread`,
///   `effects_done`.
/// - `file_operations` makes the file calls: `start_storage`, `run_or_enqueue`,
///   `run_file_operation`, `wake_remote_waiters`.
/// - `stalled` deals with file calls that do not return: `watch_local_calls`, `refuse_stalled`.
/// - `evict` closes released files to make room: `shed`, `shed_for`, `with_room`.
/// - `polls` distinguishes polls from changes: `kind_of`.
/// - `draining` stops new grants: `set_draining`, `is_draining`, `drain`, `is_ending`,
///   `await_deletions`.
/// - `hand_over` handles a restart: `hand_over`, `take_over`.
/// - `keeper_file` maintains the keeper file: `create_keeper_file`, `renew_keeper_file`,
///   `lacks_keeper_file`.
/// - `lock_delay` sets how long others wait after a crash: `raise_lock_delay`,
///   `is_lock_delay_saved`, `lock_delay_saved`, `save_lock_delay`, `promise_until`.
/// - `revocation` tells holders to stop: `revoke`, `revoke_by_rules`.
/// - `replacing` implements `replace`: `replace_by`, `replace_older`, `keep_replaceable`,
///   `inherit`.
/// - `verdicts` implements `sequence`: `tell_verdict`, `mode_in_use`, `log_fault`.
/// - `name_settings` applies new settings of names: `set_name_settings`, `settings_checked`.
/// - `name_settings::hosts` enforces lists of hosts: `enforce_hosts`, `wrong_host`, `host_of`.
/// - `name_settings::pools` handles pools: `set_pools`, `has_pools`, `lock_of_queue`.
/// - `name_settings::reservations` decides who may pass a pause: `with_pass`, `renew_passes`,
///   `identity_for`, `identities_changed`.
#[derive(Debug)]
pub(crate) struct Locks {
    /// The engine.
    pub shards: Shards,
    /// The lock directory and what is known of its file system.
    pub storage: Storage,
    /// The sessions' mailboxes.
    pub mailboxes: Mailboxes,
    pub(crate) replacements: Replacements,
    pub(crate) multi_acquires: MultiAcquires,
    pub(crate) jobs: Jobs,
    /// The pools, hosts and pauses of the directory.
    pub name_settings: CurrentSettings,
    /// Gives the verified identity of a session, which reservations go by.
    access: Arc<Access>,
    /// Held while passes are renewed, so that those of older settings cannot arrive last.
    renewing: Mutex<()>,
    peers: Arc<dyn Peers>,
    member_queues: MemberQueues,
    /// Whether grants and releases consult `peers`. See [`Locks::consult_peers`].
    consults_peers: AtomicBool,
    pub(crate) telemetry: Arc<Telemetry>,
    /// Tells other daemons how long holders may keep working if this daemon is killed together with
    /// its keeper.
    pub(crate) keeper_file: OnceLock<Arc<KeeperFile>>,
    /// While this is set, nothing new is granted.
    draining: AtomicBool,
    /// Whether the engine has been told that the daemon stops.
    stopping: AtomicBool,
    /// The main thread's runtime, which has the engine's timers.
    timers: tokio::runtime::Handle,
    /// How many tasks of [`Locks::on_main_thread`] have not finished yet.
    main_thread_tasks: AtomicUsize,
}

impl Locks {
    /// `descriptors_max` is the process's limit of open files.
    pub(crate) fn new(
        settings: &Settings,
        storage: Storage,
        descriptors_max: u64,
        access: Arc<Access>,
        peers: Arc<dyn Peers>,
        telemetry: Arc<Telemetry>,
        timers: tokio::runtime::Handle,
    ) -> Self {
        // A released file lingers: it stays open for a while, in case its name is wanted again.
        // Such files may use only a share of the descriptors.
        let files_max = (descriptors_max / limits::LINGER_SHARE_OF_DESCRIPTORS).min(limits::LINGER_FILES_MAX);
        let is_network = storage.lock_dir.network().is_some();
        let default_linger = if is_network { limits::NETWORK_LINGER } else { limits::LINGER };
        let linger = settings.linger.unwrap_or(default_linger);
        let config = Config {
            pace: if is_network { Pace::NETWORK } else { Pace::LOCAL },
            linger_time: clock::span(linger),
            linger_evicts: is_network,
            emits_events: true,
            emits_heads: true,
            linger_files_max: usize::try_from(files_max).unwrap_or(usize::MAX).div_ceil(SHARDS),
        };
        Self {
            shards: Shards::new(&config),
            storage,
            mailboxes: Mailboxes::new(settings.sessions),
            jobs: Jobs::default(),
            replacements: Replacements::default(),
            multi_acquires: MultiAcquires::default(),
            name_settings: CurrentSettings::default(),
            access,
            renewing: Mutex::default(),
            peers,
            member_queues: MemberQueues::default(),
            consults_peers: AtomicBool::new(false),
            telemetry,
            keeper_file: OnceLock::new(),
            draining: AtomicBool::new(false),
            stopping: AtomicBool::new(false),
            timers,
            main_thread_tasks: AtomicUsize::new(0),
        }
    }

    /// Gives the engine an input about a name, and runs all effects that follow. The answers reach
    /// the sessions as notices in their mailboxes.
    pub(crate) fn submit(self: &Arc<Self>, name: &LockName, input: LockInput, source: Source<'_>) {
        // The queue of a pool's member has a name of its own between daemons, but the engine knows
        // only the pool.
        if let Some(redirected) = self.member_queues.redirect(&input) {
            self.submit_to_shard(self.shards.index_of(&redirected.pool), redirected.input, source);
        } else {
            self.submit_to_shard(self.shards.index_of(name), input, source);
        }
    }

    /// Makes every later grant check for earlier waiters at other daemons, and every release wake
    /// them. Until then, they cost one atomic load and no call. Call this before recording a remote
    /// waiter.
    pub(crate) fn consult_peers(&self) {
        // Every session thread reads this cache line, so write it only once.
        if self.consulted_peers().is_none() {
            self.consults_peers.store(true, Ordering::Relaxed);
        }
    }

    fn consulted_peers(&self) -> Option<&dyn Peers> {
        if self.consults_peers.load(Ordering::Relaxed) { Some(&*self.peers) } else { None }
    }

    pub(crate) fn submit_to_all(self: &Arc<Self>, input: impl Fn() -> LockInput) {
        for shard in Shards::all() {
            self.submit_to_shard(shard, input(), Source::Daemon);
        }
    }

    /// Returns whether the input led to any work outside the engine, such as a file operation or a
    /// timer. `shed` learns from that whether the shard had a released file to close.
    ///
    /// The shard's mutex is held for each input, but not for the file calls in between. Nobody else
    /// can start another operation on the name meanwhile, because this task has its file (I4).
    fn submit_to_shard(self: &Arc<Self>, shard: ShardIndex, input: LockInput, source: Source<'_>) -> bool {
        // The engine is frozen during a hand-over, and has to come to rest. Timers and news from
        // other daemons are then left to the next process, but an operation in flight must still
        // complete.
        let is_completion = matches!(input, Input::Done { .. });
        let is_dropped_when_frozen = matches!(source, Source::Daemon) && !is_completion;
        self.run_effects(shard, source, self.kind_of(&input), |engine, effects| {
            // This is checked under the shard's mutex, so that a shard that was once seen frozen
            // and at rest stays at rest.
            if is_dropped_when_frozen && self.shards.is_frozen() {
                return;
            }
            engine.input(Input::Now(clock::now()), effects);
            self.feed(engine, input, effects);
        })
    }

    /// Gives a locked shard an input, together with the outside facts that the engine needs to
    /// judge it. The engine does no I/O, so it cannot look up the settings or the other daemons'
    /// waiters itself.
    fn feed(&self, engine: &mut Shard, input: LockInput, effects: &mut Vec<LockEffect>) {
        // The call may have returned since it was found stalled. The engine would then refuse the
        // requests that wait for the name's next operation, such as the release of what was just
        // granted.
        if let Input::Stalled { name, .. } = &input
            && !self.storage.threads.is_stalled(name)
        {
            return;
        }
        // A pause after a turn is for other processes. Without any, it would only leave the lock
        // idle.
        if let Input::Elapsed(Timer::Quantum(name)) = &input
            && engine.try_extend_turn(name, effects, |file| self.storage.lock_dir.check_is_private(file))
        {
            tracing::trace!("the turn of {name} is extended");
            return;
        }
        // A completed file operation may lead to a grant (I3). So the engine first has to learn
        // whether the name is paused, and who waits for it at other daemons.
        if let Input::Done { name, outcome, .. } = &input {
            self.feed_admission(engine, name, effects);
            self.feed_remote_waiter(engine, name, effects);
            if let Outcome::Taken { slots, .. } = outcome {
                self.feed_remote_member_waiters(engine, name, slots, effects);
            }
        }
        engine.input(self.with_pass(input), effects);
    }

    fn feed_remote_waiter(&self, engine: &mut Shard, name: &LockName, effects: &mut Vec<LockEffect>) {
        let Some(peers) = self.consulted_peers() else { return };
        // A plan exists while a take from a pool is in flight.
        let is_wanted_here = || engine.is_wanted(name) || engine.plan(name).is_some();
        if let Some(remote_waiter) = peers.remote_waiter(name, &is_wanted_here) {
            engine.input(Input::RemoteWaiter(name.clone(), Some(remote_waiter)), effects);
        }
    }

    /// The engine has to know these waiters before it grants the members that were just locked
    /// (`taken`), so that it can leave a member to a request that came earlier.
    fn feed_remote_member_waiters(
        &self,
        engine: &mut Shard,
        name: &LockName,
        taken: &Taken,
        effects: &mut Vec<LockEffect>,
    ) {
        if let Some(peers) = self.consulted_peers()
            && let Some(plan) = engine.plan(name)
            && let Some(remote_waiters) = member_queues::remote_waiters(peers, name, &plan, taken)
        {
            engine.input(remote_waiters, effects);
        }
    }

    /// Reports only restrictions. Lifting the last one is left to [`Locks::set_name_settings`],
    /// which goes through all names.
    fn feed_admission(&self, engine: &mut Shard, name: &LockName, effects: &mut Vec<LockEffect>) {
        let admission = self.name_settings.admission(name);
        if admission != Admission::Open {
            engine.input(Input::Admission(name.clone(), admission), effects);
        }
    }
}

#[cfg(test)]
impl Locks {
    /// Creates the locks of a local directory with default settings and no access rules, for tests
    /// that need no whole daemon.
    pub(crate) fn of_directory(directory: &std::path::Path, timers: &tokio::runtime::Handle) -> Arc<Self> {
        let settings = Settings::for_directory(Some(directory.into()));
        let storage =
            Storage::new(crate::daemon::storage::LockDirectory::new(directory.into()), "local", None, &settings);
        let telemetry = Arc::new(Telemetry::new(&settings));
        let peers = Arc::new(crate::daemon::queue::peer_state::PeerState::default());
        Arc::new(Self::new(&settings, storage, 1000, Access::without_rules().into(), peers, telemetry, timers.clone()))
    }

    /// Gives the engine an acquire, and drops the file operation that it asks for. Tests use this
    /// to simulate a disk that hangs.
    pub(crate) fn hang(&self, asked: distrilock_engine::Asked, want: distrilock_protocol::want::Want) {
        self.shards.engine_for(&asked.name.clone()).input(Input::Acquire { asked, want, wait: true }, &mut Vec::new());
    }
}
