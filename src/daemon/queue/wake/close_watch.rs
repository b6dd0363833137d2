//! Notices when a program that is not a daemon releases a lock. Such programs send no wake-ups, but
//! they close their lock files, or the kernel does when they end. inotify(7) reports that, and the
//! daemon then tries the lock. A release without a close is found by polling.
//!
//! The kernel reports a close before it drops the lock of an open file description (`__fput`), and
//! after it has dropped a process's lock. The try therefore comes 1 ms later. Closes are accepted
//! at the same rate as messages from other daemons, about 10,000 a second, so that a program that
//! keeps opening and closing files does not cause a busy loop.

use std::io;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use rustix::fs::inotify::Reader;
use rustix::io::Errno;
use tokio::io::unix::AsyncFd;
use tokio::time::{sleep, timeout};

use super::WakeUpService;
use crate::daemon::locks::Source;
use crate::daemon::storage::LockDirectory;
use crate::limits::CLOSE_WATCH_MS;
use distrilock_client::readiness::watched;
use distrilock_engine::Input;

/// The kernel reports a close before it drops the lock of the open file description, so that an
/// immediate try could be refused. Files closed meanwhile are handled together with the first,
/// without a pause of their own. If such a try comes too early, polling finds the release.
const AFTER_A_CLOSE: Duration = Duration::from_millis(1);

/// Room for a dozen events with the longest names: a header of 16 bytes and a name of up to 256
/// (NAME_MAX and NUL).
const EVENTS_BYTES: usize = 12 * (16 + 256);

impl WakeUpService {
    /// Watches the lock directory while names are waited for, until the daemon ends.
    pub(super) async fn watch_closes(self: Arc<Self>) {
        let closes = &self.state.closes;
        loop {
            closes.wanted().await;
            let mut opened = self.open();
            // The watch ends after a whole period in which no name was contended.
            while closes.take_wanted() {
                let period = Duration::from_millis(CLOSE_WATCH_MS);
                match &opened {
                    Ok(events) => {
                        tracing::trace!("closed lock files are watched");
                        // `forward_closes` returns only if it fails, so the timeout is normal.
                        if let Ok(Err(error)) = timeout(period, self.forward_closes(events)).await {
                            tracing::debug!("closed lock files are no longer watched: {error}");
                        }
                    }
                    Err(error) => {
                        tracing::debug!("closed lock files are not watched: {error}");
                        sleep(period).await;
                        // There may have been no descriptor, or no room for another watch.
                        opened = self.open();
                    }
                }
            }
        }
    }

    fn open(&self) -> io::Result<AsyncFd<OwnedFd>> {
        watched(self.locks.storage.lock_dir.watch_closes()?)
    }

    /// Tells the engine to try each name whose file is closed. Events that overflow the kernel's
    /// queue are lost; polling finds those releases.
    async fn forward_closes(&self, events: &AsyncFd<OwnedFd>) -> io::Result<()> {
        let mut room = [MaybeUninit::uninit(); EVENTS_BYTES];
        let mut reader = Reader::new(events.get_ref(), &mut room);
        // How many more events may be handled before the rate limit is asked again.
        let mut allowance = 0;
        loop {
            let mut ready = events.readable().await?;
            sleep(AFTER_A_CLOSE).await;
            loop {
                let closed = match reader.next() {
                    Ok(event) => event.file_name().and_then(|name| LockDirectory::name_of(name.to_bytes())),
                    Err(Errno::WOULDBLOCK) => {
                        ready.clear_ready();
                        break;
                    }
                    Err(error) => return Err(error.into()),
                };
                // Every event counts against the rate limit, even if it is not about a lock file:
                // anyone who can read the directory itself can open and close it.
                if allowance == 0 {
                    allowance = self.rate.admit().await;
                }
                allowance -= 1;
                if let Some(name) = closed {
                    tracing::trace!(LOCK = %name, "the file of {name} was closed");
                    self.locks.submit(&name, Input::Hint(name.clone()), Source::Daemon);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{File, create_dir};
    use std::time::Instant;

    use super::*;
    use crate::daemon::locks::Locks;
    use crate::limits::{MESSAGES_PER_PERIOD_MAX, MESSAGES_PERIOD_MS};

    /// A program opens the directory and a subdirectory again and again: those events are
    /// handled no faster than events of locks.
    #[test]
    fn a_flood_is_slowed_down() {
        const ROUNDS: usize = 2000;
        let directory = tempfile::tempdir().unwrap();
        let other = directory.path().join("other");
        create_dir(&other).unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let service = WakeUpService::new(Locks::of_directory(directory.path(), runtime.handle()), Arc::default());
        runtime.block_on(async {
            let events = service.open().unwrap();
            for _ in 0..ROUNDS {
                // The kernel makes one event of several that are the same.
                File::open(directory.path()).and_then(|_| File::open(&other)).unwrap();
            }
            let begun = Instant::now();
            let _ = timeout(Duration::from_millis(2 * MESSAGES_PERIOD_MS), service.forward_closes(&events)).await;
            let periods = begun.elapsed().as_millis() / u128::from(MESSAGES_PERIOD_MS) + 2;
            let mut room = [MaybeUninit::uninit(); EVENTS_BYTES];
            let mut reader = Reader::new(events.get_ref(), &mut room);
            let left = std::iter::from_fn(|| reader.next().is_ok().then_some(())).count();
            let (taken, buffered) = (2 * ROUNDS - left, EVENTS_BYTES / 16);
            let most = periods * u128::from(MESSAGES_PER_PERIOD_MAX) + buffered as u128;
            assert!(taken as u128 <= most, "{taken} in {periods} periods");
        });
    }
}
