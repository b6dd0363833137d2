//! How a [`Daemon`] serves and how it ends: by a hand-over, by a stop, or by leaving its holders to
//! the keeper, as a crash does.

use std::sync::Arc;
use std::time::Duration;

use distrilock_engine::time::Millis;
use tokio::signal::unix::Signal;
use tokio::time::timeout;

use super::keeper::Keeper;
use super::reload::reload_on;
use super::signals::{Signals, StopCause, StopSignal};
use super::start::Daemon;
use super::start_error::StartError;
use super::{STORAGE_WAIT, hand_over};
use crate::base::omit::is_omitted;
use crate::base::spawn;
use crate::base::sync::locked;
use crate::daemon::history::Closing;
use crate::daemon::locks::lease_watch;
use crate::daemon::storage::daemon_dir;
use crate::daemon::storage::mount::has_died;
use crate::daemon::storage::roster;
use crate::limits::FAREWELL_MS_MAX;
use crate::systemd::ids;
use crate::systemd::store::{self, StoreWriter};

/// How the process leaves the lock directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Exit {
    /// The holders have had their time to stop, or belong to the next process. The keeper and this
    /// daemon's entry in the roster are no longer needed.
    Clean,
    /// Holders may still be working, so their locks must outlast this process. The keeper and the
    /// roster protect them, as after a crash.
    LeavingHolders,
    /// The sessions belong to the next process, but some of their locks could not be handed over.
    /// The keeper and the roster protect those.
    LeavingStrandedLocks,
}

impl Daemon {
    /// Tells systemd that the daemon is ready, serves until a signal arrives, and then stops or
    /// hands over.
    ///
    /// # Errors
    /// If the file system under the lock directory is replaced or dies.
    pub(super) async fn serve(
        mut self,
        mut signals: Signals,
        hang_up: Signal,
        mut keeper: Keeper,
    ) -> Result<(), StartError> {
        let path = self.shared.locks.storage.lock_dir.directory().display().to_string();
        tracing::info!(
            MESSAGE_ID = ids::DAEMON_READY,
            DIRECTORY = path,
            "serving the lock directory {path} ({})",
            self.shared.locks.storage.kind()
        );
        self.notifier.ready();
        let reloads = spawn::task(reload_on(hang_up, Arc::clone(&self.shared), Arc::clone(&self.notifier)));
        let cause = tokio::select! {
            cause = signals.stop_cause(&mut self.remounted) => cause,
            never = keeper.watch(&self.shared.telemetry.problems) => match never {},
        };
        reloads.abort();
        let signal = match cause {
            StopCause::Signal(signal) => signal,
            // Locks on the previous file system do not exclude anyone on the new one, so the daemon
            // must not go on.
            StopCause::Remounted { what } => return Err(self.remount_error(what)),
        };
        self.notifier.stopping();
        match self.hand_over_or_stop(signal, &mut signals).await {
            Exit::Clean => {
                self.end_protection(&mut keeper);
                self.remove_own_files();
            }
            Exit::LeavingStrandedLocks => self.remove_own_files(),
            Exit::LeavingHolders => {}
        }
        Ok(())
    }

    /// A dead file system is told from a replaced one, because the operator has to mount it again.
    fn remount_error(&self, what: String) -> StartError {
        let path = self.directory.path.clone();
        if self.directory.mount.may_die() && has_died(&path) {
            StartError::Dead { path }
        } else {
            StartError::Remounted { path, what }
        }
    }

    async fn hand_over_or_stop(&mut self, signal: StopSignal, signals: &mut Signals) -> Exit {
        let mut writer = None;
        if signal == StopSignal::Restart {
            // Holders are still served during this wait, which the hand-over would otherwise make.
            self.shared.locks.lock_delay_saved(Millis(u64::MAX)).await;
            writer = self.take_store_writer().await;
            // Holders that lost their locks while the file server was silent get their time to
            // stop: the server may have kept those locks, and frees them when this process ends.
            lease_watch::let_holders_stop(&self.shared.locks, &self.notifier).await;
        }
        match writer {
            Some(writer) if self.can_hand_over() => self.hand_over(writer).await,
            _ => tokio::select! {
                exit = self.stop(signal) => exit,
                () = signals.terminate_or_interrupt() => {
                    tracing::warn!("ending at once on a second signal");
                    Exit::LeavingHolders
                }
            },
        }
    }

    /// Logs the reason if a restart may not keep the sessions. The file server, if there is one,
    /// must answer, because nothing reports a lost lock between the two processes.
    fn can_hand_over(&self) -> bool {
        let locks = &self.shared.locks;
        hand_over::next_program_can_take_over(locks) && lease_watch::may_hand_over(locks)
    }

    /// This ends the protection of holders, so it may only follow [`Exit::Clean`].
    fn end_protection(&self, keeper: &mut Keeper) {
        keeper.dismiss();
        roster::leave(&self.shared.locks.storage.lock_dir);
        if let Some(keeper_file) = self.shared.locks.keeper_file.get() {
            keeper_file.remove();
        }
    }

    /// Removes the files by which other daemons know this one. They would take one that stays for
    /// the sign of a crash.
    fn remove_own_files(&self) {
        self.shared.boards.leave();
        if let Some(path) = &self.own_file {
            daemon_dir::remove(&locked(path));
        }
    }

    /// Returns `None` unless the service manager is known to keep the store. Locks in a store that
    /// nobody keeps would be free as soon as this process ends.
    async fn take_store_writer(&mut self) -> Option<StoreWriter> {
        let store = self.store.take()?;
        match store.into_writer().await {
            Ok(writer) => Some(writer),
            Err(why) => {
                tracing::warn!(MESSAGE_ID = ids::HAND_OVER_FAILED, "the sessions end as in a stop: {why}");
                None
            }
        }
    }

    /// Hands all sessions to the next process. If that fails, they end with this process, and the
    /// keeper keeps their locks until the holders have stopped.
    async fn hand_over(&self, store: StoreWriter) -> Exit {
        self.stop_accepting();
        self.end_background_tasks();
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
                if count.stranded > 0 {
                    tracing::warn!(
                        "{} holders have locks whose storage does not answer; the process lock-keeper keeps those \
                         until the holders have had their time to stop",
                        count.stranded
                    );
                }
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
        // The manager has to read this process's messages while it lives: afterwards, the manager
        // may not know who sent them.
        if let Err(error) = self.notifier.barrier() {
            tracing::warn!("the service manager does not answer: {error}");
        }
        match handed {
            Ok(count) if count.stranded > 0 && !is_omitted("stranded") => Exit::LeavingStrandedLocks,
            Ok(_) => Exit::Clean,
            Err(_) => Exit::LeavingHolders,
        }
    }

    /// Stops the daemon in order: it ends every session once its client has had time to stop
    /// working, and waits until the lock files are deleted. It returns early if a holder has been
    /// promised more time than a stop may take; the keeper then keeps those locks.
    async fn stop(&mut self, signal: StopSignal) -> Exit {
        let signal = signal.name();
        tracing::info!(MESSAGE_ID = ids::DAEMON_STOPPING, "stopping on {signal}");
        // Draining comes first, so that the locks of ending sessions are not granted here again.
        self.shared.locks.drain();
        self.stop_accepting();
        // The Unix sockets are removed here and not at the end: by then, the socket of a new daemon
        // may have the same path and inode number.
        self.socket_files.clear();
        if self.end_sessions().await == Exit::LeavingHolders {
            return Exit::LeavingHolders;
        }
        // The file server may have kept locks that were reported lost, and frees them when this
        // process ends. Their holders get their time to stop first.
        lease_watch::let_holders_stop(&self.shared.locks, &self.notifier).await;
        self.end_background_tasks();
        // The stop goes on after a timeout: the kernel frees the remaining locks at the exit.
        let _ = timeout(STORAGE_WAIT, self.shared.locks.effects_done()).await;
        self.shared.health_check.record_fences().await;
        self.shared.history.close(Closing::Stop).await;
        // Daemons that stop at the same time can hold up each other's deletions. So a timeout is
        // worth a warning only if a file call is still under way.
        let deleted = timeout(STORAGE_WAIT, self.shared.locks.await_deletions()).await;
        if deleted.is_err() && !self.shared.locks.storage.wait_until_idle(Duration::ZERO) {
            tracing::warn!(
                "the lock directory's storage did not answer in time; the kernel frees the locks now, and lock files may stay"
            );
        }
        // The session threads are writing the farewells; clients that read get them at once.
        tokio::time::sleep(Duration::from_millis(50)).await;
        Exit::Clean
    }

    /// Tells the holders to stop their work, ends the other sessions, and waits until all have
    /// left, so that the exit frees no lock under a running job. The wait is limited to about the
    /// longest lock delay. Returns [`Exit::LeavingHolders`] if a holder has time left after that,
    /// which only an operator's kick or a previous process can have given it.
    async fn end_sessions(&self) -> Exit {
        let mailboxes = &self.shared.locks.mailboxes;
        mailboxes.stop_all();
        // A session releases its locks before it says farewell, which may take a while. Twice the
        // longest farewell is enough for all sessions.
        let wait_max = Millis(self.shared.settings.lock_delay_ms()) + Millis(FAREWELL_MS_MAX).times(2);
        // The wait is cut into seconds, so that systemd keeps hearing that the stop is going on.
        for second in 0..wait_max.0.div_ceil(1000) {
            if timeout(Duration::from_secs(1), mailboxes.emptied()).await.is_ok() {
                return Exit::Clean;
            }
            if second == 0 {
                tracing::info!(
                    "waiting for {} holders to stop; a second signal ends the daemon at once",
                    mailboxes.count()
                );
            }
            self.notifier.still_stopping();
        }
        if let Some(time_left) = mailboxes.longest_delay_left() {
            let seconds = time_left.0.div_ceil(1000);
            tracing::warn!("a holder has been promised {seconds} s more; the process lock-keeper waits for it");
            return Exit::LeavingHolders;
        }
        tracing::warn!("{} sessions did not end in time; the kernel frees their locks now", mailboxes.count());
        Exit::Clean
    }
}
