//! Takes a waiting `lock` or `run -F` out of the queue when the user presses Ctrl-Z, so that it is
//! not granted a lock that it cannot use. Such a verb is a single process; for `run` with its
//! guard, see `suspension`.
//!
//! - On SIGTSTP (Ctrl-Z), [`StopSignals`] holds the signal back, closes the connection, and only
//!   then lets the signal stop the process. After SIGCONT, the process queues again.
//! - SIGSTOP cannot be held back. After 50 ms of waiting, the process has a child (`stop_monitor`),
//!   which takes it out of the queue, at the latest when its turn comes. The process later queues
//!   again. If its turn had come, its `--sequence` may have been recorded although no work ran.
//!   `hold` has such a child too, but no `StopSignals`.
//!
//! Neither applies to a request that cannot be made again (`may_be_repeated`): one with any
//! `--replace` other than `waiting` with `--sequence`. The process then keeps a lock that it is
//! granted, like a frozen holder.

use std::io;

use nix::sys::signal::{SigSet, Signal};
use tokio::io::unix::AsyncFd;

use crate::cli::error::CommandError;
use crate::cli::process::given_signals::discard_pending;
use crate::cli::process::signals::{SignalReader, raise_unblocked, receive};
use distrilock_client::readiness::watched;

/// SIGTSTP and SIGCONT, held back for as long as this lives.
pub(crate) struct StopSignals {
    signals: AsyncFd<SignalReader>,
    mask_before: SigSet,
}

impl StopSignals {
    /// Call this before a thread is started, which would take the signals otherwise. A signal that
    /// is blocked already is not read, so a blocked SIGTSTP still stops nothing.
    pub(crate) fn block() -> io::Result<Self> {
        let mask_before = SigSet::thread_get_mask()?;
        let signals = [Signal::SIGTSTP, Signal::SIGCONT].into_iter().filter(|signal| !mask_before.contains(*signal));
        Ok(Self { signals: watched(SignalReader::block_only(&signals.collect())?)?, mask_before })
    }

    /// Waits for a lock. The wait is dropped before this process stops, which closes its
    /// connection, and is begun again afterwards.
    pub(crate) async fn around<T>(self, wait: impl AsyncFn() -> Result<T, CommandError>) -> Result<T, CommandError> {
        loop {
            let mut continued = false;
            let ended = tokio::select! {
                biased;
                stopped = self.until_stopped(&mut continued) => stopped.map(|()| None),
                ended = wait() => Ok(Some(ended)),
            };
            match ended.map_err(CommandError::system("read signals"))? {
                // SIGTSTP came, and the wait is dropped. Stop now; the call returns after SIGCONT.
                None => {
                    raise_unblocked(Signal::SIGTSTP).map_err(CommandError::system("stop"))?;
                    // That SIGCONT would make the next wait seem to have been stopped.
                    discard_pending(Signal::SIGCONT).map_err(CommandError::system("read signals"))?;
                }
                // SIGSTOP may have made us miss our heartbeats, so queue again.
                Some(Err(error)) if continued && error.is_outage() => {}
                Some(ended) => return ended,
            }
        }
    }

    /// Waits for SIGTSTP. Sets `continued` if SIGCONT, the only other signal that is read, comes
    /// first.
    async fn until_stopped(&self, continued: &mut bool) -> io::Result<()> {
        while receive(&self.signals).await?.signal != Signal::SIGTSTP {
            *continued = true;
        }
        Ok(())
    }
}

impl Drop for StopSignals {
    fn drop(&mut self) {
        // It fails only for a mask that is not valid (sigprocmask(2)).
        let _ = self.mask_before.thread_set_mask();
    }
}
