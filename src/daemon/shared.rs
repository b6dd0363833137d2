//! [`Shared`]: what all sessions of a daemon share.

use std::os::fd::{AsRawFd, BorrowedFd};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use tokio::runtime::Handle;

use crate::access::Access;
use crate::base::budget::Budget;
use crate::base::spawn;
use crate::daemon::boards::Boards;
use crate::daemon::certificates::Tls;
use crate::daemon::history::DirectoryHistory;
use crate::daemon::locks::Locks;
use crate::daemon::locks::mailbox::{Notice, Ticket};
use crate::daemon::locks::storage::Storage;
use crate::daemon::monitors::deadlocks::Deadlocks;
use crate::daemon::monitors::storage_health::HealthCheck;
use crate::daemon::pools::SettingsStore;
use crate::daemon::pools::recount::Recounts;
use crate::daemon::queue::peer_state::PeerState;
use crate::daemon::sequence::Newest;
use crate::daemon::telemetry::Telemetry;
use crate::daemon::views::watchers::Watchers;
use crate::limits;
use crate::settings::Settings;
use distrilock_engine::SessionId;

/// What all sessions of a daemon share. Each part knows those that it needs: `boards`,
/// `health_check` and `deadlocks` know `locks`, and all of them can log and count. No part knows
/// `Shared` itself.
#[derive(Debug)]
pub(crate) struct Shared {
    /// The command line.
    pub settings: Settings,
    /// The host's name, which clients see.
    pub node: String,
    /// What is allowed to whom.
    pub access: Arc<Access>,
    /// The certificate, if any listener needs one.
    pub(crate) tls: OnceLock<Arc<Tls>>,
    /// Who holds what.
    pub locks: Arc<Locks>,
    /// What this daemon knows of the others.
    pub(crate) peers: Arc<PeerState>,
    /// Checks that no request is granted after a newer one.
    pub(crate) newest: Arc<Newest>,
    /// Checks that reserved slots still fit into a pool that has shrunk.
    pub(crate) recounts: Arc<Recounts>,
    /// Reads and changes the settings of names.
    pub(crate) settings_store: Arc<SettingsStore>,
    /// The deadlock detector.
    pub deadlocks: Arc<Deadlocks>,
    /// What this daemon and others show each other of their locks.
    pub boards: Arc<Boards>,
    /// Who held and who waited, at all daemons.
    pub(crate) history: Arc<DirectoryHistory>,
    /// The sessions that watch the locks.
    pub(crate) watchers: Arc<Watchers>,
    /// Whether the storage answers.
    pub health_check: Arc<HealthCheck>,
    /// What is logged and counted.
    pub telemetry: Arc<Telemetry>,
    /// The limits for all sessions together.
    pub(crate) budgets: Budgets,
    hand_overs: AtomicU64,
    /// Descriptors from this number on are the reserve for lock files.
    reserve_from: u64,
    /// The main thread's runtime.
    timers: Handle,
    next_ticket: AtomicU64,
}

/// The limits for all sessions together. Each session has a guaranteed minimum of each resource;
/// what it uses above that comes out of the budget.
#[derive(Debug)]
pub(crate) struct Budgets {
    /// Locks that are held or being acquired.
    pub(crate) locks: Budget,
    /// Requests that wait.
    pub(crate) waits: Budget,
    /// Requests that do not wait, and are not answered yet.
    pub(crate) unanswered: Budget,
    /// Bytes that are not a whole message yet, or that clients have not read.
    pub(crate) bytes: Budget,
}

impl Budgets {
    fn new(settings: &Settings) -> Self {
        Self {
            locks: Budget::new(settings.locks),
            waits: Budget::new(settings.waits),
            unanswered: Budget::new(limits::UNANSWERED_MAX),
            bytes: Budget::new(settings.buffer_bytes),
        }
    }
}

impl Shared {
    /// Connects the parts of a daemon. `timers` is the main thread's runtime.
    pub(crate) fn new(
        settings: Settings,
        storage: Storage,
        node: String,
        descriptors_max: u64,
        telemetry: Arc<Telemetry>,
        timers: Handle,
        access: Access,
    ) -> Self {
        let access = Arc::new(access);
        let peers = Arc::new(PeerState::default());
        let locks = Arc::new(Locks::new(
            &settings,
            storage,
            descriptors_max,
            Arc::clone(&access),
            Arc::<PeerState>::clone(&peers),
            Arc::clone(&telemetry),
            timers.clone(),
        ));
        let watchers = Arc::new(Watchers::default());
        let newest = Newest::new(Arc::clone(&locks), Arc::clone(&peers), &settings, timers.clone());
        let history_uses = (Arc::clone(&locks), Arc::clone(&peers), Arc::clone(&telemetry));
        let history = Arc::new(DirectoryHistory::new(history_uses, &settings, node.clone()));
        let boards = Boards::new(
            Arc::clone(&locks),
            Arc::clone(&telemetry),
            Arc::clone(&watchers),
            &settings,
            node.clone(),
            Arc::clone(&peers),
        );
        Self {
            budgets: Budgets::new(&settings),
            deadlocks: Arc::new(Deadlocks::new(Arc::clone(&locks), Arc::clone(&access))),
            newest: Arc::new(newest),
            recounts: Arc::new(Recounts::new(Arc::clone(&locks), settings.storage_timeout, timers.clone())),
            settings_store: Arc::new(SettingsStore::new(Arc::clone(&locks))),
            boards: Arc::new(boards),
            history,
            watchers,
            health_check: Arc::new(HealthCheck::new(Arc::clone(&locks))),
            settings,
            node,
            access,
            tls: OnceLock::new(),
            locks,
            peers,
            telemetry,
            hand_overs: AtomicU64::new(0),
            reserve_from: limits::reserve_from(descriptors_max),
            timers,
            next_ticket: AtomicU64::new(1),
        }
    }

    /// Awaits `wait` on the main thread on behalf of a session, which cannot await anything itself.
    /// When it completes, the session gets [`Notice::Ready`] with the ticket that this returns.
    pub(crate) fn await_for(&self, session: SessionId, wait: impl Future<Output = ()> + Send + 'static) -> Ticket {
        let ticket = Ticket(self.next_ticket.fetch_add(1, Ordering::Relaxed));
        let locks = Arc::clone(&self.locks);
        spawn::task_on(&self.timers, async move {
            wait.await;
            if let Some(waker) = locks.mailboxes.post(session, Notice::Ready(ticket)) {
                waker.wake();
            }
        });
        ticket
    }

    /// Returns how often sessions have been handed from one process of the daemon to the next.
    #[must_use]
    pub(crate) fn hand_overs(&self) -> u64 {
        self.hand_overs.load(Ordering::Relaxed)
    }

    /// The count includes the hand-over by which this process got its sessions.
    pub(crate) fn set_hand_overs(&self, hand_overs: u64) {
        self.hand_overs.store(hand_overs, Ordering::Relaxed);
    }

    /// Returns whether a descriptor that was just opened belongs to the reserve for lock files. The
    /// kernel gives out the lowest number that is free (open(2)), so all below it are in use.
    #[must_use]
    pub(crate) fn in_reserve(&self, descriptor: BorrowedFd<'_>) -> bool {
        u64::try_from(descriptor.as_raw_fd()).is_ok_and(|number| number >= self.reserve_from)
    }
}

#[cfg(test)]
impl Shared {
    /// For a local directory.
    pub(crate) fn of_directory(directory: &std::path::Path, timers: &Handle) -> Arc<Self> {
        Self::of_lock_directory(crate::daemon::storage::LockDirectory::new(directory.into()), timers)
    }

    pub(crate) fn of_lock_directory(lock_dir: crate::daemon::storage::LockDirectory, timers: &Handle) -> Arc<Self> {
        let settings = Settings::for_directory(Some(lock_dir.directory().into()));
        let storage = Storage::new(lock_dir, "local", None, &settings);
        let telemetry = Arc::new(Telemetry::new(&settings));
        let access = Access::without_rules();
        Arc::new(Self::new(settings, storage, String::new(), 1000, telemetry, timers.clone(), access))
    }
}
