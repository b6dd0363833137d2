//! [`Daemon`] and the order of its start: it starts its threads, joins the lock directory, takes
//! over the sessions of the previous process, and only then accepts connections.

use std::os::fd::BorrowedFd;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::bind::SocketFile;
use super::listen::{Listeners, Registered};
use super::start_error::StartError;
use super::{clean_up, hand_over, keeper, reload, report};
use crate::base::spawn;
use crate::daemon::locks::{lease_watch, remount};
use crate::daemon::monitors::{clash_watch, hold_limits};
use crate::daemon::queue::wake::WakeUpService;
use crate::daemon::server::{Endpoint, SessionThreads, accept};
use crate::daemon::shared::Shared;
use crate::daemon::storage::FileId;
use crate::daemon::storage::directory::Directory;
use crate::daemon::storage::mount::Mount;
use crate::daemon::{boards, queue};
use crate::systemd::notify::Notifier;
use crate::systemd::sockets;
use crate::systemd::store::Store;

/// A daemon that serves.
pub(super) struct Daemon {
    pub(super) shared: Arc<Shared>,
    /// The wake-ups between daemons, on a local file system.
    wake_ups: Option<Arc<WakeUpService>>,
    pub(super) threads: Arc<SessionThreads>,
    pub(super) directory: Directory,
    /// The device and inode of the lock directory. They are looked up at the start, because the
    /// file server might not answer at the end.
    pub(super) directory_id: FileId,
    /// Directories whose BSD locks keep systemd-tmpfiles out.
    pub(super) locked_directories: Vec<BorrowedFd<'static>>,
    /// Carries the sessions to the next process. Without a store, they end with this one.
    pub(super) store: Option<Store>,
    pub(super) notifier: Arc<Notifier>,
    accept_tasks: Vec<JoinHandle<()>>,
    /// The other tasks of the main thread: monitors, and reports to systemd.
    background_tasks: Vec<JoinHandle<()>>,
    /// The path of the file with which this daemon announces itself on a file server.
    pub(super) own_file: Option<Arc<Mutex<PathBuf>>>,
    /// Receives a description if another file system is mounted under the lock directory.
    pub(super) remounted: oneshot::Receiver<String>,
    /// The Unix sockets that this process has created. Dropping one removes it.
    pub(super) socket_files: Vec<SocketFile>,
}

/// What systemd's file descriptor store had for this process.
pub(super) struct Stored {
    store: Option<Store>,
    /// The names of descriptors that this release cannot use, and that systemd should drop.
    unknown_fds: Vec<String>,
}

impl Stored {
    /// Descriptors that are not the socket pair of a [`Store`] count as unknown.
    pub(super) fn take_from(passed: &mut sockets::Passed) -> Self {
        let descriptors = std::mem::take(&mut passed.stored);
        let mut unknown_fds = std::mem::take(&mut passed.unknown_fds);
        let store = match Store::from_passed(descriptors) {
            Ok(store) => store,
            Err(names) => {
                unknown_fds.extend(names);
                None
            }
        };
        Self { store, unknown_fds }
    }
}

impl Daemon {
    /// Connections are accepted last, so that new requests find the inherited holders and waiters
    /// in place.
    pub(super) fn start(
        shared: Arc<Shared>,
        threads: Arc<SessionThreads>,
        directory: Directory,
        mut listeners: Listeners,
        stored: Stored,
    ) -> Result<Self, StartError> {
        let notifier = Arc::new(Notifier::from_env()?);
        notifier.forget(&stored.unknown_fds);
        let directory_id = shared.locks.storage.lock_dir.directory_id()?;
        if let Some(server) = listeners.server_for_others(&shared.node) {
            shared.boards.server.set(server).expect("the daemon starts only once");
        }

        // Everything that may fail for lack of resources comes before the sessions of the previous
        // process are taken from the store: if this process ends, the next one still finds them
        // there.
        queue::start(Arc::clone(&shared.locks), Arc::clone(&shared.peers), listeners.wake.take())?;
        let registered = listeners.register(shared.tls.get())?;
        start_worker_threads(&shared)?;
        let remounted =
            remount::remounted(Arc::clone(&shared.telemetry), directory.path.clone(), directory.mount.clone())?;
        let prepared_watch = prepare_lease_watch(&shared, &directory, &notifier)?;

        let OpenedStore { store, taken } = open_store(&shared, stored.store, directory_id, &notifier);
        // This follows `open_store`, which has closed what the previous process left if that was of
        // an earlier release.
        directory.exclude_earlier_releases()?;
        directory.log_and_check_delegations();
        // These steps can take long: a file server that has just started makes everybody wait until
        // its grace period is over.
        let own_file = prepared_watch.map(|watch| notifier.while_starting(|| watch.start()));
        let crashed = notifier.while_starting(|| keeper::prepare_directory(&shared));
        // The store has the previous process's locks on the directories, so this process takes its
        // own before the store is emptied.
        let locked_directories = notifier.while_starting(|| directory.exclude_cleaners());
        notifier.while_starting(|| shared.settings_store.read());
        // A directory without settings has no pools, and the engine has to know that as well.
        shared.locks.set_pools(&shared.locks.name_settings.current());
        if let Some(tls) = shared.tls.get() {
            notifier.while_starting(|| tls.remember_clients(shared.locks.storage.lock_dir.dir.clone()));
        }
        if let Ok(id) = shared.locks.storage.lock_dir.shared_id() {
            shared.locks.storage.shared_id.set(id).expect("the daemon starts only once");
        }
        if let Some(store) = &store
            && let Some(taken) = taken
        {
            notifier.while_starting(|| hand_over::take_over(&shared, &threads, store, taken));
            apply_rules_to_inherited_sessions(&shared);
        }

        let Registered { endpoints, socket_files } = registered;
        let mut daemon = Self {
            shared,
            wake_ups: None,
            threads,
            directory,
            directory_id,
            locked_directories,
            store,
            notifier,
            accept_tasks: Vec::new(),
            background_tasks: Vec::new(),
            own_file,
            remounted,
            socket_files,
        };
        daemon.start_accepting(endpoints);
        daemon.start_background_tasks();
        clean_up::start(&daemon.shared.locks, crashed);
        Ok(daemon)
    }

    fn start_accepting(&mut self, endpoints: Vec<Endpoint>) {
        for endpoint in endpoints {
            let shared = Arc::clone(&self.shared);
            let threads = Arc::clone(&self.threads);
            self.accept_tasks.push(spawn::task(accept(shared, threads, endpoint)));
        }
    }

    pub(super) fn stop_accepting(&self) {
        for task in &self.accept_tasks {
            task.abort();
        }
    }

    fn start_background_tasks(&mut self) {
        let Self { shared, threads, notifier, wake_ups, background_tasks: tasks, .. } = self;
        if shared.locks.storage.lock_dir.network().is_some() {
            tasks.push(spawn::task(lease_watch::check_silence(Arc::clone(&shared.locks))));
        } else {
            *wake_ups = Some(WakeUpService::start(Arc::clone(&shared.locks), Arc::clone(&shared.peers)));
        }
        tasks.push(spawn::task(hold_limits::watch(Arc::clone(&shared.locks), Arc::clone(&shared.access))));
        tasks.push(spawn::task(report::ping_watchdog(Arc::clone(shared), Arc::clone(threads), Arc::clone(notifier))));
        if let Some(tls) = shared.tls.get() {
            tasks.push(spawn::task(report::watch_certificate(Arc::clone(tls))));
        }
        notifier.status(&report::status(shared, report::Descriptors::Enough));
        tasks.push(spawn::task(report::report_each_second(Arc::clone(shared), Arc::clone(notifier))));
    }

    /// A stop calls this once the sessions have ended. A restart calls it first, so that no monitor
    /// refuses or revokes a session that is being handed over.
    pub(super) fn end_background_tasks(&self) {
        for task in &self.background_tasks {
            task.abort();
        }
        if let Some(wake_ups) = &self.wake_ups {
            wake_ups.leave();
        }
        self.shared.deadlocks.end();
        self.shared.boards.end();
    }
}

/// Each kind of work that may block has threads of its own, so a hung call delays only work of its
/// kind.
fn start_worker_threads(shared: &Shared) -> Result<(), StartError> {
    shared.locks.start_storage()?;
    let boards = Arc::clone(&shared.boards);
    let peers = Arc::clone(&shared.peers);
    shared.deadlocks.start(move || boards.read_again(), move || peers.queue_page())?;
    boards::threads::start(&shared.boards, &shared.peers)?;
    shared.settings_store.start()?;
    shared.history.start()?;
    keeper::start_roster_thread(&shared.locks, &shared.settings)?;
    Ok(())
}

/// The previous process may have had other access rules and settings, so an inherited holder or
/// waiter may no longer be allowed its lock.
fn apply_rules_to_inherited_sessions(shared: &Shared) {
    shared.locks.enforce_hosts();
    reload::apply_to_sessions(shared);
}

struct OpenedStore {
    /// Without a store, a restart ends the sessions, as a stop does.
    store: Option<Store>,
    /// The sessions and locks of the previous process, if this one can continue them.
    taken: Option<hand_over::Taken>,
}

/// Reads what the previous process left in the store, or creates a store for the next restart. A
/// failure to create one is only a warning: the daemon can serve without it.
fn open_store(shared: &Shared, passed: Option<Store>, directory_id: FileId, notifier: &Notifier) -> OpenedStore {
    if let Some(store) = passed {
        let taken = notifier.while_starting(|| hand_over::take(shared, &store, directory_id));
        return OpenedStore { store: Some(store), taken };
    }
    match Store::new(notifier) {
        Ok(store) => OpenedStore { store, taken: None },
        Err(error) => {
            tracing::warn!("sessions will end with this process: {error}");
            OpenedStore { store: None, taken: None }
        }
    }
}

/// Announces this daemon in the lock directory, and prepares the watch over this host's lease at
/// the file server. The server may drop all locks when the lease expires, and the kernel does not
/// report that. Returns `None` if the directory has no lease to watch.
fn prepare_lease_watch(
    shared: &Shared,
    directory: &Directory,
    notifier: &Notifier,
) -> Result<Option<lease_watch::Prepared>, StartError> {
    let Some(timing) = directory.timing else { return Ok(None) };
    // From NFS 4.1 on, two hosts can introduce themselves to the server by the same name. On NFS
    // 4.0, a host's address is part of that name.
    let names_can_clash = matches!(&directory.mount, Mount::Nfs4(nfs) if nfs.minor > 0);
    let to_start_error = |error| StartError::Node { path: directory.path.clone(), error };
    let locks = Arc::clone(&shared.locks);
    let telemetry = Arc::clone(&shared.telemetry);
    // This may have to wait for the end of the server's grace period.
    let (prepared, announced) =
        notifier.while_starting(|| lease_watch::prepare(Arc::clone(&locks))).map_err(to_start_error)?;
    if names_can_clash {
        clash_watch::start(locks, telemetry, announced, timing.probe_every).map_err(to_start_error)?;
    }
    Ok(Some(prepared))
}
