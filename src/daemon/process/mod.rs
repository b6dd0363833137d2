//! The daemon's life: start, serve, and stop or hand over to its next process.
//!
//! ```text
//! run: sockets, log, directory, files, threads, what sessions share
//!   Daemon::start: take over, watch the storage, accept, READY=1
//!     Daemon::serve: until a signal
//!       SIGUSR2: hand_over      SIGTERM, SIGINT: let holders stop, stop      death: keeper
//! ```

mod attempt;
mod clean_up;
mod hand_over;
mod keeper;
mod listen;
mod option_warnings;
mod report;

use std::io;
use std::net::SocketAddr;
use std::os::fd::BorrowedFd;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use nix::fcntl::{FcntlArg, fcntl};
use nix::libc::SIGXFSZ;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::stat::{Mode, umask};
use nix::unistd::close;
use tokio::runtime::{Builder, Runtime};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::access::{Access, AccessError};
use crate::base::host::host_name;
use crate::base::shortage::{check_descriptors, is_shortage, remedy};
use crate::base::sync::locked;
use crate::daemon::history::Closing;
use crate::daemon::locks::storage::Storage;
use crate::daemon::locks::{lease_watch, remount};
use crate::daemon::monitors::clash_watch;
use crate::daemon::monitors::hold_limits;
use crate::daemon::queue::wake::WakeUpService;
use crate::daemon::server::{Endpoint, SessionThreads, accept};
use crate::daemon::shared::Shared;
use crate::daemon::storage::directory::{Directory, DirectoryError};
use crate::daemon::storage::mount::{Mount, has_died};
use crate::daemon::storage::network::may_be_dropped;
use crate::daemon::storage::{FileId, daemon_dir};
use crate::daemon::telemetry::Telemetry;
use crate::daemon::telemetry::problem::Problem;
use crate::daemon::{boards, queue};
use crate::limits::{DESCRIPTORS_LOW, DESCRIPTORS_READY, FAREWELL_MS_MAX, START_DESCRIPTORS};
use crate::settings::{Address, Settings};
use crate::systemd::notify::Notifier;
use crate::systemd::store::{self, Store, StoreWriter};
use crate::systemd::{ids, journal, sockets};
use crate::tls::TlsError;
use attempt::Attempt;
use keeper::Keeper;
use listen::{Listeners, MadeSocket, Registered};

/// Why the daemon does not start. Each message names what is wrong and what to do.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Socket(#[from] sockets::SocketError),
    #[error(transparent)]
    Log(#[from] journal::LogError),
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    #[error(
        "cannot listen at {address}: {error}; is another daemon running, or does the address not belong to this host?"
    )]
    Listen { address: Address, error: io::Error },
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error(transparent)]
    Access(#[from] AccessError),
    #[error(
        "everyone who reaches {address} could take locks; write access rules (/etc/distrilock/access.toml, see \
         distrilockd(8)), serve only TLS there and demand certificates of clients (--tls with --tls-client-ca), \
         listen on 127.0.0.1 or a Unix socket, or say --open if that is meant"
    )]
    Open { address: SocketAddr },
    #[error(
        "other hosts cannot send wake-ups to {address}; name the address at which they reach this host, as in \
         192.0.2.7:40800 (--wake-ups, or ListenDatagram=)"
    )]
    WakeUps { address: SocketAddr },
    #[error("cannot announce this daemon in the lock directory {}: {error}{}", path.display(), announce_remedy(.error))]
    Node { path: PathBuf, error: io::Error },
    #[error("another file system lies under the lock directory {}: {what}; stopped, since the locks were on the other one", path.display())]
    Remounted { path: PathBuf, what: String },
    #[error("the file system under the lock directory {} does not work any more; mount it again", path.display())]
    Dead { path: PathBuf },
    #[error("cannot have {count} more files open: {error}{}", remedy(.error))]
    Descriptors { count: usize, error: io::Error },
    #[error("cannot start: {}{remedy}", .0, remedy = remedy(.0))]
    System(#[from] io::Error),
}

/// What to do if the daemon cannot announce itself, at the end of a message.
fn announce_remedy(error: &io::Error) -> &'static str {
    match error.kind() {
        _ if is_shortage(error) => remedy(error),
        _ if may_be_dropped(error) => {
            "; the file server may have dropped this host's files: its lease ran out, or somebody else uses its name; \
             run distrilock doctor on this host"
        }
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => "; make room there, or raise the quota",
        _ => "; its user must be able to write there",
    }
}

/// How long a stop or a hand-over waits for file calls that may take long.
const STORAGE_REST: Duration = Duration::from_secs(5);

/// Where this daemon's own file in the lock directory is.
type OwnFile = Arc<Mutex<PathBuf>>;

/// A daemon that serves.
struct Daemon {
    shared: Arc<Shared>,
    /// The wake-ups between daemons, on a local file system.
    wake_ups: Option<Arc<WakeUpService>>,
    threads: Arc<SessionThreads>,
    directory: Directory,
    /// The device and inode of the lock directory. They are looked up once: in the end the file
    /// server might not answer.
    directory_id: FileId,
    /// Directories whose BSD locks keep systemd-tmpfiles out.
    locked_directories: Vec<BorrowedFd<'static>>,
    /// Where sessions go when this process ends; without it they end with it.
    store: Option<Store>,
    notifier: Arc<Notifier>,
    /// What accepts connections.
    accepting: Vec<JoinHandle<()>>,
    /// What else runs beside the sessions.
    tasks: Vec<JoinHandle<()>>,
    own_file: Option<OwnFile>,
    /// Says what else is mounted under the lock directory now.
    remounted: oneshot::Receiver<String>,
    /// The Unix sockets, which go with this.
    made: Vec<MadeSocket>,
}

/// What systemd's file descriptor store had for this process.
struct Stored {
    store: Option<Store>,
    /// Names of descriptors that this version does not know.
    unknown_fds: Vec<String>,
}

/// Why the daemon ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StopCause {
    /// The signal of `RestartKillSignal=` in the unit, SIGUSR2 (systemd.kill(5)): the next process
    /// continues the sessions.
    HandOver,
    /// This signal.
    Stop(&'static str),
}

/// The signals that a daemon listens to.
struct Signals {
    terminate: Signal,
    interrupt: Signal,
    hand_over: Signal,
}

/// Runs the daemon until it is told to stop.
///
/// # Errors
/// If it cannot start.
pub fn run(settings: Settings) -> Result<(), StartError> {
    // The sockets come first: nothing else may have opened a descriptor.
    let (passed, mut attempt) = Attempt::begin(&settings);
    let mut log = None;
    let ran =
        passed.map_err(StartError::from).and_then(|passed| start_and_serve(settings, passed, &mut attempt, &mut log));
    ran.inspect_err(|_| attempt.failed(log))
}

/// What a process does instead of [`run`] if its command line is wrong, or asks for something else:
/// the locks that the previous process has handed over must not wait for ever.
pub(crate) fn decline() {
    let (_, attempt) = Attempt::begin(&Settings::for_directory(None));
    attempt.failed(None);
}

fn start_and_serve(
    settings: Settings,
    mut passed: sockets::Passed,
    attempt: &mut Attempt,
    log: &mut Option<journal::Log>,
) -> Result<(), StartError> {
    let descriptors_max = raise_descriptor_limit()?;
    let count = START_DESCRIPTORS;
    check_descriptors(count).map_err(|error| StartError::Descriptors { count, error })?;
    // Before the first thread.
    let keeper = Keeper::start(&settings, descriptors_max);
    let runtime = Builder::new_current_thread().enable_all().build()?;
    survive_file_size_limit(&runtime)?;
    let log = log.insert(journal::start(settings.log)?);
    attempt.note();
    warn_of_few_descriptors(descriptors_max);
    let directory = Directory::find(&settings)?;
    let kept = Stored::of(&mut passed);
    let mut access = Access::open(&settings)?;
    let mut listeners = Listeners::open(&settings, passed)?;
    access.socket = listeners.unix_socket();
    access.warnings().iter().for_each(|warning| tracing::warn!("{warning}"));
    option_warnings::log(&settings, &listeners, &directory, access.has_rules());
    let telemetry = Arc::new(Telemetry::new(&settings));
    let tls = listeners.secure(&settings, settings.open || access.has_rules(), &telemetry.problems)?;
    let files = directory.files()?;
    if files.network().is_some() {
        // The modes of lock files follow the directory's mode: daemons on other hosts have to open
        // them.
        umask(Mode::empty());
    }
    let threads = Arc::new(SessionThreads::start(Arc::clone(&telemetry))?);
    let node = host_name();
    let storage = Storage::new(files, directory.mount.word(), directory.timing, &settings);
    let timers = runtime.handle().clone();
    if let Some(location) = log.place() {
        telemetry.log_place.set(location.to_owned()).expect("nobody else sets it");
    }
    let shared = Arc::new(Shared::new(settings, storage, node, descriptors_max, telemetry, timers, access));
    if let Some(tls) = tls {
        shared.tls.set(tls).expect("the daemon starts only once");
    }
    runtime.block_on(async {
        // Before anything else, so that none of them ends the process by its default action.
        let signals = Signals::listen()?;
        let hang_up = signal(SignalKind::hangup())?;
        let daemon = Daemon::start(shared, threads, directory, listeners, kept)?;
        attempt.succeeded();
        daemon.serve(signals, hang_up, keeper).await
    })
}

impl Stored {
    fn of(passed: &mut sockets::Passed) -> Self {
        let stored = std::mem::take(&mut passed.stored);
        let mut unknown_fds = std::mem::take(&mut passed.unknown_fds);
        let store = Store::of(stored).unwrap_or_else(|names| {
            unknown_fds.extend(names);
            None
        });
        Self { store, unknown_fds }
    }
}

/// What is left when the daemon has stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stopped {
    WithoutHolders,
    /// Some still have time to stop, so their locks must outlast this process.
    WithHolders,
}

impl Signals {
    fn listen() -> io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            hand_over: signal(SignalKind::user_defined2())?,
        })
    }

    /// Waits for a signal that stops the daemon.
    async fn stop(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }

    /// Waits for a signal that ends the daemon, or for something else to be mounted under the lock
    /// directory.
    async fn ending(&mut self, remounted: &mut oneshot::Receiver<String>) -> Result<StopCause, String> {
        tokio::select! {
            _ = self.terminate.recv() => Ok(StopCause::Stop("SIGTERM")),
            _ = self.interrupt.recv() => Ok(StopCause::Stop("SIGINT")),
            _ = self.hand_over.recv() => Ok(StopCause::HandOver),
            // Without /proc its sender is gone. Once a receiver has said so, polling it again
            // panics.
            Ok(what) = &mut *remounted, if !remounted.is_terminated() => Err(what),
        }
    }
}

impl Daemon {
    /// Continues the sessions of the previous process, if it left any, and starts to serve.
    fn start(
        shared: Arc<Shared>,
        threads: Arc<SessionThreads>,
        directory: Directory,
        mut listeners: Listeners,
        kept: Stored,
    ) -> Result<Self, StartError> {
        let notifier = Arc::new(Notifier::from_env()?);
        notifier.forget(&kept.unknown_fds);
        let directory_id = shared.locks.storage.files.directory_id()?;
        if let Some(server) = listeners.server_for_others(&shared.node) {
            shared.boards.server.set(server).expect("the daemon starts only once");
        }
        // Everything that may fail for lack of resources comes before the sessions of the previous
        // process are taken from the store: if this process ends, the next one still finds them
        // there.
        queue::start(Arc::clone(&shared.locks), Arc::clone(&shared.peers), listeners.wake.take())?;
        let registered = listeners.register(shared.tls.get())?;
        shared.locks.start_storage()?;
        let boards = Arc::clone(&shared.boards);
        let peers = Arc::clone(&shared.peers);
        shared.deadlocks.start(move || boards.read_again(), move || peers.queue_page())?;
        boards::threads::start(&shared.boards, &shared.peers)?;
        shared.settings_store.start()?;
        shared.history.start()?;
        keeper::start_roster_thread(&shared.locks, &shared.settings)?;
        let remounted =
            remount::remounted(Arc::clone(&shared.telemetry), directory.path.clone(), directory.mount.clone())?;
        let prepared = prepare_watch(&shared, &directory, &notifier)?;
        let (store, left) = look_into(&shared, kept.store, directory_id, &notifier);
        // What the previous process left is closed by now, if it was of an earlier release.
        directory.exclude_earlier_releases()?;
        directory.log();
        // A file server that has just started makes everybody wait until its grace period is over.
        let own_file = prepared.map(|prepared| notifier.while_starting(|| prepared.start()));
        let crashed = notifier.while_starting(|| keeper::prepare_directory(&shared));
        // Before the store is emptied, which has the previous process's locks on the directories.
        let locked_directories = notifier.while_starting(|| directory.exclude_cleaners());
        notifier.while_starting(|| shared.settings_store.read());
        // A directory without settings has no pools, and the engine has to know that as well.
        shared.locks.set_pools(&shared.locks.name_settings.current());
        if let Ok(id) = shared.locks.storage.files.shared_id() {
            shared.locks.storage.shared_id.set(id).expect("the daemon starts only once");
        }
        if let Some((store, left)) = store.as_ref().zip(left) {
            notifier.while_starting(|| hand_over::take_over(&shared, &threads, store, left));
            // The previous process may have had other rules and settings.
            shared.locks.enforce_hosts();
            shared.locks.identities_changed();
            if shared.settings.revoke {
                shared.locks.revoke_by_rules();
            }
        }
        let Registered { endpoints, made } = registered;
        let mut daemon = Self {
            shared,
            wake_ups: None,
            threads,
            directory,
            directory_id,
            locked_directories,
            store,
            notifier,
            accepting: Vec::new(),
            tasks: Vec::new(),
            own_file,
            remounted,
            made,
        };
        daemon.accept(endpoints);
        daemon.start_tasks();
        clean_up::start(&daemon.shared.locks, crashed);
        Ok(daemon)
    }

    fn accept(&mut self, endpoints: Vec<Endpoint>) {
        for endpoint in endpoints {
            let (shared, threads) = (Arc::clone(&self.shared), Arc::clone(&self.threads));
            self.accepting.push(tokio::spawn(accept(shared, threads, endpoint)));
        }
    }

    fn start_tasks(&mut self) {
        let (shared, threads, notifier) = (&self.shared, &self.threads, &self.notifier);
        if shared.locks.storage.files.network().is_some() {
            self.tasks.push(tokio::spawn(lease_watch::check_silence(Arc::clone(&shared.locks))));
        } else {
            self.wake_ups = Some(WakeUpService::start(Arc::clone(&shared.locks), Arc::clone(&shared.peers)));
        }
        self.tasks.push(tokio::spawn(hold_limits::watch(Arc::clone(&shared.locks), Arc::clone(&shared.access))));
        self.tasks.push(tokio::spawn(report::ping(Arc::clone(shared), Arc::clone(threads), Arc::clone(notifier))));
        if let Some(tls) = shared.tls.get() {
            self.tasks.push(tokio::spawn(report::watch_certificate(Arc::clone(tls))));
        }
        notifier.status(&report::status(shared, false));
        self.tasks.push(tokio::spawn(report::report(Arc::clone(shared), Arc::clone(notifier))));
    }

    fn end_tasks(&self) {
        self.tasks.iter().for_each(JoinHandle::abort);
        self.wake_ups.iter().for_each(|wake_ups| wake_ups.leave());
        self.shared.deadlocks.end();
        self.shared.boards.end();
    }

    /// Serves until a signal ends the daemon.
    async fn serve(mut self, mut signals: Signals, hang_up: Signal, mut keeper: Keeper) -> Result<(), StartError> {
        let path = self.shared.locks.storage.files.directory().display().to_string();
        tracing::info!(
            MESSAGE_ID = ids::DAEMON_READY,
            DIRECTORY = path,
            "serving the lock directory {path} ({})",
            self.shared.locks.storage.kind()
        );
        self.notifier.ready();
        let reloads = tokio::spawn(reload_on(hang_up, Arc::clone(&self.shared), Arc::clone(&self.notifier)));
        let ending = tokio::select! {
            ending = signals.ending(&mut self.remounted) => ending,
            never = keeper.watch(&self.shared.telemetry.problems) => match never {},
        };
        reloads.abort();
        let ending = match ending {
            Ok(ending) => ending,
            // Locks on the previous file system do not exclude anyone on the new one.
            Err(what) => {
                let (path, may_die) = (self.directory.path, self.directory.mount.may_die());
                return Err(if may_die && has_died(&path) {
                    StartError::Dead { path }
                } else {
                    StartError::Remounted { path, what }
                });
            }
        };
        self.notifier.stopping();
        let mut store = None;
        if ending == StopCause::HandOver {
            store = self.kept_store().await;
            lease_watch::let_holders_stop(&self.shared.locks, &self.notifier).await;
        }
        let may_hand_over = |locks| hand_over::is_understood(locks) && lease_watch::may_hand_over(locks);
        match (ending, store) {
            (StopCause::HandOver, Some(store)) if may_hand_over(&self.shared.locks) => {
                if !self.hand_over(store).await {
                    return Ok(());
                }
            }
            (ending, _) => {
                let signal = if let StopCause::Stop(signal) = ending { signal } else { "SIGUSR2" };
                tokio::select! {
                    stopped = self.stop(signal) => {
                        if stopped == Stopped::WithHolders {
                            // As after a crash, the keeper and the roster protect them.
                            return Ok(());
                        }
                    }
                    () = signals.stop() => {
                        tracing::warn!("ending at once on a second signal");
                        return Ok(());
                    }
                }
            }
        }
        keeper.dismiss();
        self.shared.locks.storage.files.leave_roster();
        self.shared.locks.keeper_file.get().inspect(|file| file.remove());
        self.shared.boards.leave();
        if let Some(path) = self.own_file {
            daemon_dir::remove(&locked(&path));
        }
        Ok(())
    }

    /// Takes the store, if the service manager is known to keep it. In any other, the locks would
    /// be free as soon as this process ends.
    async fn kept_store(&mut self) -> Option<StoreWriter> {
        match self.store.take()?.into_writer().await {
            Ok(store) => Some(store),
            Err(why) => {
                tracing::warn!(MESSAGE_ID = ids::HAND_OVER_FAILED, "the sessions end as in a stop: {why}");
                None
            }
        }
    }

    /// Hands all sessions to the next process. Returns whether it could.
    async fn hand_over(&self, store: StoreWriter) -> bool {
        self.accepting.iter().for_each(JoinHandle::abort);
        self.end_tasks();
        let handed =
            hand_over::hand_over(&self.shared, &self.threads, store, self.directory_id, &self.locked_directories).await;
        match &handed {
            Ok(count) => {
                tracing::info!(
                    MESSAGE_ID = ids::HAND_OVER,
                    "left {} sessions and {} locks to the next process; {} sessions had to end",
                    count.sessions,
                    count.locks,
                    count.ended
                );
                self.shared.history.close(Closing::Restart).await;
            }
            Err(error) => {
                tracing::error!(
                    MESSAGE_ID = ids::HAND_OVER_FAILED,
                    "the sessions end, since they cannot be handed over: {error}"
                );
                // The keeper protects the holders. A part of the hand-over that stayed in the store
                // would make the next process wait for them as well.
                if let Err(error) = self.notifier.drop_kept(store::NAME) {
                    tracing::warn!("cannot ask the service manager to drop what was handed over: {error}");
                }
            }
        }
        // The manager may not know whose messages it reads once this process has ended.
        if let Err(error) = self.notifier.barrier() {
            tracing::warn!("the service manager does not answer: {error}");
        }
        handed.is_ok()
    }

    /// Ends every session, and leaves the directory as clean as it was found, unless a holder has
    /// been promised more time than a stop may take.
    async fn stop(&mut self, signal: &str) -> Stopped {
        tracing::info!(MESSAGE_ID = ids::DAEMON_STOPPING, "stopping on {signal}");
        self.shared.locks.drain();
        self.accepting.iter().for_each(JoinHandle::abort);
        // They are not looked for again at the end: by then the socket of a new daemon may have the
        // same inode number.
        self.made.clear();
        if self.end_sessions().await == Stopped::WithHolders {
            return Stopped::WithHolders;
        }
        lease_watch::let_holders_stop(&self.shared.locks, &self.notifier).await;
        self.end_tasks();
        let _ = timeout(STORAGE_REST, self.shared.locks.effects_done()).await;
        self.shared.history.close(Closing::Stop).await;
        // Several daemons may stop at the same time, and be in each other's way.
        let deleted = timeout(STORAGE_REST, self.shared.locks.deleted()).await;
        if deleted.is_err() && !self.shared.locks.storage.rest(Duration::ZERO) {
            tracing::warn!(
                "the lock directory's storage did not answer in time; the kernel frees the locks now, and lock files may stay"
            );
        }
        // The session threads are writing the farewells; clients that read get them at once.
        tokio::time::sleep(Duration::from_millis(50)).await;
        Stopped::WithoutHolders
    }

    /// Revokes the holders and ends the other sessions, and waits until all have left, for about
    /// the longest lock delay. Only a kick or a previous process can have given a holder more time.
    async fn end_sessions(&self) -> Stopped {
        let mailboxes = &self.shared.locks.mailboxes;
        mailboxes.stop_all();
        // A session releases its locks before it says farewell, which may take a while: twice that
        // is enough for all.
        let seconds = (self.shared.settings.lock_delay_ms() + 2 * FAREWELL_MS_MAX).div_ceil(1000);
        for second in 0..seconds {
            if timeout(Duration::from_secs(1), mailboxes.emptied()).await.is_ok() {
                return Stopped::WithoutHolders;
            }
            if second == 0 {
                tracing::info!(
                    "waiting for {} holders to stop; a second signal ends the daemon at once",
                    mailboxes.count()
                );
            }
            self.notifier.still_stopping();
        }
        if let Some(left_ms) = mailboxes.longest_delay_left_ms() {
            let seconds = left_ms.div_ceil(1000);
            tracing::warn!("a holder has been promised {seconds} s more; the process lock-keeper waits for it");
            return Stopped::WithHolders;
        }
        tracing::warn!("{} sessions did not end in time; the kernel frees their locks now", mailboxes.count());
        Stopped::WithoutHolders
    }
}

/// Reads anew, on SIGHUP, what may change while the daemon runs. The end of a terminal does the
/// same, and no harm. A thread of its own reads, since thousands of rules, or a directory server
/// that has to be asked for users, may take long: the main thread pings the watchdog meanwhile. The
/// process does not wait for that thread when it ends.
async fn reload_on(mut hang_up: Signal, shared: Arc<Shared>, notifier: Arc<Notifier>) {
    while hang_up.recv().await.is_some() {
        notifier.reloading();
        let (done, read) = oneshot::channel();
        let reading = Arc::clone(&shared);
        let read_all = move || {
            let _ = done.send(reload(&reading));
        };
        let are_rules_new = match std::thread::Builder::new().name("reload".into()).spawn(read_all) {
            Ok(_) => read.await.unwrap_or(false),
            // Threads are short.
            Err(_) => reload(&shared),
        };
        shared.locks.identities_changed();
        if are_rules_new && shared.settings.revoke {
            shared.locks.revoke_by_rules();
        }
        notifier.ready();
    }
}

/// Reads anew who may do what, and the certificate. What is wrong with them is logged, and the old
/// ones stay in force. Returns whether there are new rules.
fn reload(shared: &Shared) -> bool {
    let rules = shared.access.reload();
    shared.telemetry.problems.set(Problem::AccessRules, rules.as_ref().err().map(ToString::to_string));
    match &rules {
        Ok(false) => {}
        Ok(true) => {
            shared.access.warnings().iter().for_each(|warning| tracing::warn!("{warning}"));
            tracing::info!("the access rules were read anew");
        }
        Err(error) => tracing::error!(MESSAGE_ID = ids::RELOAD_FAILED, "the old access rules stay in force: {error}"),
    }
    if let Some(tls) = shared.tls.get() {
        let reloaded = tls.reload();
        shared.telemetry.problems.set(Problem::TlsReload, reloaded.as_ref().err().map(ToString::to_string));
        match reloaded {
            Ok(()) => tls.log_validity(false),
            Err(error) => {
                tracing::error!(MESSAGE_ID = ids::CERTIFICATE_UNFIT, "the old certificate stays in use: {error}");
            }
        }
    }
    matches!(rules, Ok(true))
}

/// Returns the store, or a new one, and what the previous process left in it. Without a store, a
/// restart ends the sessions, as a stop does.
fn look_into(
    shared: &Arc<Shared>,
    store: Option<Store>,
    directory_id: FileId,
    notifier: &Notifier,
) -> (Option<Store>, Option<hand_over::Taken>) {
    let Some(store) = store else {
        let made = Store::new(notifier);
        let made = made.inspect_err(|error| tracing::warn!("sessions will end with this process: {error}"));
        return (made.ok().flatten(), None);
    };
    let taken = notifier.while_starting(|| hand_over::take(shared, &store, directory_id));
    (Some(store), taken)
}

/// Prepares the watch over an NFS server. Where no lease is known there is nothing to listen for.
fn prepare_watch(
    shared: &Shared,
    directory: &Directory,
    notifier: &Notifier,
) -> Result<Option<lease_watch::Prepared>, StartError> {
    let Some(timing) = directory.timing else { return Ok(None) };
    let by_name = matches!(&directory.mount, Mount::Nfs4(nfs) if nfs.minor > 0);
    let fault = |error| StartError::Node { path: directory.path.clone(), error };
    let (locks, telemetry) = (Arc::clone(&shared.locks), Arc::clone(&shared.telemetry));
    // This may have to wait for the end of the server's grace period, too.
    let (prepared, announced) = notifier.while_starting(|| lease_watch::prepare(Arc::clone(&locks))).map_err(fault)?;
    // On NFS 4.0 a host's address is part of the name by which it introduces itself.
    if by_name {
        clash_watch::start(locks, telemetry, announced, timing.probe_every).map_err(fault)?;
    }
    Ok(Some(prepared))
}

/// A write beyond the limit of file sizes (RLIMIT_FSIZE) fails with EFBIG, and does not end the
/// daemon: once SIGXFSZ has a handler, which stays for good, it no longer kills (setrlimit(2)).
fn survive_file_size_limit(runtime: &Runtime) -> io::Result<()> {
    let _context = runtime.enter();
    signal(SignalKind::from_raw(SIGXFSZ)).map(drop)
}

/// Makes the kernel's table of descriptors as large as it will be. Later, each time it has to grow,
/// opening a file or accepting a connection would take some ten milliseconds: in a process with
/// threads, the kernel waits until no processor reads the old table (expand_fdtable in fs/file.c).
fn make_room_for_descriptors(limit: u64) {
    let last = i32::try_from(limit.min(DESCRIPTORS_READY)).unwrap_or(i32::MAX) - 1;
    // Without room, the table grows later.
    if let Ok(number) = fcntl(io::stderr(), FcntlArg::F_DUPFD_CLOEXEC(last)) {
        let _ = close(number);
    }
}

/// Raises the limit of open files as far as possible. Returns the new limit.
fn raise_descriptor_limit() -> io::Result<u64> {
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, hard, hard)?;
    make_room_for_descriptors(hard);
    Ok(hard)
}

fn warn_of_few_descriptors(hard: u64) {
    if hard < DESCRIPTORS_LOW {
        tracing::warn!(
            MESSAGE_ID = ids::DESCRIPTOR_LIMIT_LOW,
            LIMIT = hard,
            "only {hard} file descriptors: a session with one lock takes two; raise LimitNOFILE= of the service, or ulimit -Hn"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::errno::Errno;

    /// Only a daemon that may lack permissions is told to get them.
    #[test]
    fn the_remedy_fits_the_failed_announcement() {
        for (errno, words) in [
            (Errno::EACCES, "; its user must be able to write there"),
            (Errno::EBADF, "somebody else uses its name"),
            (Errno::EIO, "somebody else uses its name"),
            (Errno::ENOSPC, "make room"),
            (Errno::EAGAIN, "raise TasksMax="),
        ] {
            let message = StartError::Node { path: "locks".into(), error: errno.into() }.to_string();
            assert!(message.contains(words) && message.contains("write") == (errno == Errno::EACCES), "{message}");
        }
    }
}
