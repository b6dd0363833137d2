//! The watch over a network file system. It listens to the server, proves held locks in turn, and
//! tells sessions when their locks are in doubt or lost. docs/internals/mechanisms.md explains what
//! it concludes from silence, and why that is soon enough.

use std::path::PathBuf;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::{MissedTickBehavior, interval};

use super::{Locks, Source};
use crate::base::clock::{millis, now_ms};
use crate::base::sync::locked;
use crate::daemon::storage::daemon_dir;
use crate::daemon::storage::network::Network;
use crate::daemon::storage::network::presence::{DaemonInfo, Presence, PresenceLock};
use crate::daemon::storage::network::timing::Timing;
use crate::limits::{PROBES_PER_SECOND_MAX, STORAGE_CHECK_MS};
use crate::settings::OnSilence;
use crate::systemd::ids;
use crate::systemd::notify::Notifier;
use distrilock_engine::Input;
use distrilock_protocol::name::LockName;

/// Why sessions lose their locks when the server is silent.
const SILENT: &str = "the file server does not answer, and may give the lock to another host";

/// Why they lose them after a restart of a server that grants delegations.
const FORGOTTEN: &str = "the file server had forgotten this host, and may give the lock to another one";

/// Why they lose them when no times are safe.
const NO_TIME: &str = "the file server's lease time is too short or unknown, and it may give the lock to another host";

/// How often the lease time is read, and how soon the watch follows a change.
const FOLLOW_EVERY: Duration = Duration::from_secs(1);

/// Listens to the server through the daemon's own file.
struct LeaseWatch {
    locks: Arc<Locks>,
    node: Presence,
    /// Where the daemon's own file is, for the end of the daemon.
    place: Arc<Mutex<PathBuf>>,
    identity: DaemonInfo,
    /// Tells whoever listens that the server has forgotten this host.
    forgotten: SyncSender<()>,
    /// The held lock that was proven last.
    proven: Option<LockName>,
}

/// A watch that does not listen yet. Everything that may fail for lack of resources is done.
pub(crate) struct Prepared {
    watch: LeaseWatch,
    /// Its thread waits for it.
    begin: SyncSender<LeaseWatch>,
}

/// How other daemons of the directory know this one.
pub(crate) struct Announced {
    pub(crate) identity: DaemonInfo,
    /// Where the daemon's own file is.
    pub(crate) place: Arc<Mutex<PathBuf>>,
    /// Says when the server has forgotten this host.
    pub(crate) forgotten: Receiver<()>,
}

/// Makes the daemon known in the lock directory.
pub(crate) fn prepare(locks: Arc<Locks>) -> std::io::Result<(Prepared, Announced)> {
    let directory = locks.storage.files.directory();
    let network = locks.storage.files.network().expect("only a network file system is watched");
    let identity = DaemonInfo::of_this_process(directory, network.server())?;
    let node = Presence::announce(&locks.storage.files.dir, network, &identity)?;
    let place = Arc::new(Mutex::new(node.path().to_owned()));
    let (forgets, forgotten) = sync_channel(1);
    let announced = Announced { identity: identity.clone(), place: Arc::clone(&place), forgotten };
    let (begin, watch) = sync_channel(1);
    let run = move || watch.recv().into_iter().for_each(LeaseWatch::run);
    std::thread::Builder::new().name("storage-watch".into()).spawn(run)?;
    let watch = LeaseWatch { locks, node, place, identity, forgotten: forgets, proven: None };
    Ok((Prepared { watch, begin }, announced))
}

impl Prepared {
    /// Listens for as long as the daemon lives, in a thread of its own. Returns where the daemon's
    /// own file is.
    pub(crate) fn start(self) -> Arc<Mutex<PathBuf>> {
        let Self { watch, begin } = self;
        let place = Arc::clone(&watch.place);
        let network = watch.locks.storage.files.network().expect("only a network file system is watched");
        // A server that has just started delays this by its grace period: time counts from now. If
        // it fails, silence begins.
        if let Err(error) = watch.node.listen(network) {
            tracing::debug!("the lock directory's server: {error}");
        }
        begin.send(watch).expect("the thread waits for it");
        place
    }
}

impl LeaseWatch {
    fn run(mut self) {
        let locks = Arc::clone(&self.locks);
        let network = locks.storage.files.network().expect("only a network file system is watched");
        loop {
            match self.node.listen(network) {
                Ok(PresenceLock::Known) => {}
                Ok(PresenceLock::Forgotten) => self.enter_again(network),
                Err(error) => tracing::debug!("the lock directory's server: {error}"),
            }
            network.follow_ceph_cluster();
            self.prove_held();
        }
    }

    /// The server has forgotten this host: the watch starts again, and every lock is probed at
    /// once.
    fn enter_again(&mut self, network: &Network) {
        tracing::error!(
            MESSAGE_ID = ids::LEASE_LOST,
            "the file server has dropped this host's locks: its lease ran out, or somebody else uses its name"
        );
        network.leave_gate();
        // Holders are told first: what follows may take seconds.
        for name in self.locks.shards.held(None, usize::MAX) {
            self.locks.submit(&name, Input::Probe(name.clone()), Source::Daemon);
        }
        let announce = || Presence::announce(&self.locks.storage.files.dir, network, &self.identity);
        // Released lock files are closed before the watch is left without a file of its own.
        match self.locks.with_room(announce) {
            Ok(node) => {
                node.path().clone_into(&mut locked(&self.place));
                daemon_dir::remove(std::mem::replace(&mut self.node, node).path());
                // The next daemon would take an unlocked file for that of a killed one.
                self.locks.renew_keeper_file();
            }
            Err(error) => {
                tracing::error!(MESSAGE_ID = ids::STORAGE_FAULT, "cannot write into the lock directory: {error}")
            }
        }
        // If nobody listens, or has not heard the last time yet, that is enough.
        let _ = self.forgotten.try_send(());
    }

    /// Proves held locks in turn, evenly spread over the time until the next round. That begins
    /// at once if the times change.
    fn prove_held(&mut self) {
        let every = self.probe_every();
        let count = millis(every) * PROBES_PER_SECOND_MAX / 1000;
        let count = usize::try_from(count).unwrap_or(usize::MAX).max(1);
        let names = self.next_to_prove(count);
        let pause = every / u32::try_from(names.len() + 1).unwrap_or(u32::MAX);
        for name in names {
            if !self.sleep(pause, every) {
                return;
            }
            self.locks.submit(&name, Input::Probe(name.clone()), Source::Daemon);
        }
        self.sleep(pause, every);
    }

    fn probe_every(&self) -> Duration {
        self.locks.storage.timing().expect("only a server that grants leases is watched").probe_every
    }

    /// Returns false as soon as rounds are no longer `every` apart.
    fn sleep(&self, mut left: Duration, every: Duration) -> bool {
        while !left.is_zero() && self.probe_every() == every {
            std::thread::sleep(left.min(FOLLOW_EVERY));
            left = left.saturating_sub(FOLLOW_EVERY);
        }
        left.is_zero()
    }

    /// The next held locks in turn.
    fn next_to_prove(&mut self, count: usize) -> Vec<LockName> {
        let mut names = self.locks.shards.held(self.proven.as_ref(), count);
        if names.len() < count && self.proven.is_some() {
            names.extend(self.locks.shards.held(None, count - names.len()));
            names.dedup();
        }
        self.proven = names.last().cloned();
        names
    }
}

/// How long the server has been silent.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Silence {
    /// It was heard recently.
    None,
    /// Locks are in doubt, and the sessions know.
    Doubt,
    /// The locks count as lost.
    Lost,
}

/// Whether sessions may be handed over: not while the file server is silent. Between two processes
/// nothing would tell sessions that their locks are lost, and the next process might have to wait
/// for the server.
pub(crate) fn may_hand_over(locks: &Locks) -> bool {
    locks.storage.files.network().inspect(|network| network.look_for_restart());
    let lease = locks.storage.lease();
    let silence = lease.map(|lease| Duration::from_millis(lease.silent_ms(now_ms())));
    let is_silent = silence.zip(locks.storage.timing()).is_some_and(|(silence, timing)| timing.is_silence(silence))
        || locks.storage.files.network().is_some_and(Network::is_in_doubt);
    if is_silent {
        tracing::warn!(
            MESSAGE_ID = ids::STORAGE_SILENT,
            "the file server does not answer: sessions end with this process, since they must learn of lost locks in time"
        );
    }
    !is_silent
}

/// Waits until those who have lost their locks in a silence have stopped, which takes
/// [`Timing::stopped_after`] at most. The server may have kept the locks, and the kernel gives them
/// up when this process ends.
pub(crate) async fn let_holders_stop(locks: &Locks, notifier: &Notifier) {
    while locks.shards.each().any(|shard| shard.waits_for_stop()) {
        notifier.still_stopping();
        tokio::time::sleep(Duration::from_millis(STORAGE_CHECK_MS)).await;
    }
}

/// Checks several times a second whether the server is silent and whether a call does not come
/// back.
pub(crate) async fn check_silence(locks: Arc<Locks>) {
    let mut follow_ms = 0;
    let mut silence = Silence::None;
    let mut ticks = interval(Duration::from_millis(STORAGE_CHECK_MS));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        if now_ms() >= follow_ms {
            locks.storage.files.network().inspect(|network| network.follow_nfs_server());
            follow_ms = now_ms() + millis(FOLLOW_EVERY);
        }
        if let Some(timing) = locks.storage.timing() {
            silence = announce(&locks, silence, timing);
        }
        locks.refuse_stalled();
    }
}

/// Tells the sessions what silence means for their locks. Nothing is said during its first half.
fn announce(locks: &Arc<Locks>, before: Silence, timing: Timing) -> Silence {
    let network = locks.storage.files.network().expect("whoever has a timing has a network file system");
    let lease = network.lease().expect("whoever has a timing has a lease");
    network.look_for_restart();
    let is_in_doubt = network.is_in_doubt();
    let valid_ms = lease.valid_ms(now_ms());
    let doubt_ms = millis(timing.silence) / 2;
    let now = match (valid_ms, locks.storage.on_silence) {
        (0, OnSilence::Fence) => Silence::Lost,
        (valid_ms, _) if valid_ms <= doubt_ms => Silence::Doubt,
        _ => Silence::None,
    };
    match (before, now) {
        (Silence::None, Silence::Doubt) => {
            tracing::warn!(
                MESSAGE_ID = ids::STORAGE_SILENT,
                "the file server does not answer; locks are surely held for {valid_ms} ms more"
            );
            locks.submit_to_all(|| Input::Suspect(valid_ms));
        }
        (Silence::Doubt | Silence::None, Silence::Lost) => {
            // A doubt is logged when it begins.
            if !is_in_doubt {
                tracing::error!(
                    MESSAGE_ID = ids::STORAGE_SILENT,
                    "the file server does not answer: all locks count as lost"
                );
            }
            let reason = match (lease.is_relied_on(), is_in_doubt) {
                (false, _) => NO_TIME,
                (true, true) => FORGOTTEN,
                (true, false) => SILENT,
            };
            let stop_ms = millis(timing.stopped_after());
            locks.submit_to_all(|| Input::Silence { reason, stop_ms });
        }
        (Silence::Doubt | Silence::Lost, Silence::None) => {
            tracing::info!(MESSAGE_ID = ids::STORAGE_HEARD, "the file server answers again");
            locks.submit_to_all(|| Input::Trust);
        }
        _ => {}
    }
    now
}
