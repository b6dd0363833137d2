//! [`Storage`]: the lock directory, and what is known of the file system under it.

use std::sync::OnceLock;
use std::time::Duration;

use super::storage_threads::StorageThreads;
use crate::base::clock::{millis, now_ms};
use crate::daemon::storage::Files;
use crate::daemon::storage::network::Network;
use crate::daemon::storage::network::lease::Lease;
use crate::daemon::storage::network::timing::Timing;
use crate::settings::{OnSilence, Settings};
use distrilock_engine::FileOp;

/// What is known of a file server that grants leases, in milliseconds, as HTTP shows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
pub(crate) struct Server {
    /// The minor version of NFSv4, if it is that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub minor: Option<u8>,
    /// For how long it has not been heard.
    pub silent_ms: u64,
    /// For how long from now it is certain to keep all locks.
    pub margin_ms: u64,
    /// Its lease time.
    pub lease_ms: u64,
}

/// The lock directory.
#[derive(Debug)]
pub(crate) struct Storage {
    pub(crate) files: Files,
    /// The kind of file system, as the protocol calls it.
    kind: &'static str,
    /// An id that only the daemons of this directory share, if it is known.
    pub(crate) shared_id: OnceLock<String>,
    /// The times at the start, on a file server that grants leases.
    timing: Option<Timing>,
    pub(super) on_silence: OnSilence,
    /// How long a call may take before the requests that wait for it are refused.
    pub(super) timeout: Duration,
    /// Threads for the file calls that may take long.
    pub(super) threads: StorageThreads,
}

impl Storage {
    /// `kind` is the protocol's word for the file system. `timing` is that of a file server which
    /// may give locks away.
    pub(crate) fn new(files: Files, kind: &'static str, timing: Option<Timing>, settings: &Settings) -> Self {
        Self {
            files,
            kind,
            shared_id: OnceLock::new(),
            timing,
            on_silence: settings.on_storage_silence,
            timeout: settings.storage_timeout,
            threads: StorageThreads::default(),
        }
    }

    /// Whether an operation may wait for anything: for a file server, for a fence, or for the disk.
    /// Otherwise it takes microseconds.
    pub(super) fn may_wait(&self, op: FileOp) -> bool {
        self.files.network().is_some() || op.may_wait()
    }

    /// The kind of file system under the lock directory, as the protocol calls it.
    #[must_use]
    pub(crate) fn kind(&self) -> &'static str {
        self.kind
    }

    /// How long a holder may take to stop when its lock is lost, in milliseconds; `None` where
    /// silence loses no locks.
    #[must_use]
    pub(crate) fn stop_ms(&self) -> Option<u64> {
        self.timing.map(|timing| millis(timing.stop))
    }

    /// The least that [`valid_ms`](Self::valid_ms) is while the file server answers; `None` where
    /// that is `None`.
    #[must_use]
    pub(crate) fn valid_ms_min(&self) -> Option<u64> {
        let timing = self.timing().filter(|_| self.on_silence == OnSilence::Fence)?;
        Some(millis(timing.valid_min()))
    }

    /// For how many milliseconds from now all locks are certain to be held, unless a session is
    /// told otherwise; `None`: as long as the daemon lives, or nothing is known.
    #[must_use]
    pub(crate) fn valid_ms(&self) -> Option<u64> {
        let lease = self.lease()?;
        (self.on_silence == OnSilence::Fence).then(|| lease.valid_ms(now_ms()))
    }

    /// What is known of the file server, if the directory is on one that grants leases.
    #[must_use]
    pub(crate) fn server(&self) -> Option<Server> {
        let (lease, timing) = (self.lease()?, self.timing()?);
        let now_ms = now_ms();
        Some(Server {
            minor: self.files.network().and_then(Network::minor),
            silent_ms: lease.silent_ms(now_ms),
            margin_ms: lease.valid_ms(now_ms),
            lease_ms: millis(timing.lease),
        })
    }

    /// How many calls that may wait are under way or in the queue, and for how many milliseconds
    /// the oldest of them has been.
    #[must_use]
    pub(crate) fn pending(&self) -> (usize, u64) {
        self.threads.pending()
    }

    /// The path of a name's lock file, for messages.
    #[must_use]
    pub(crate) fn lock_path(&self, name: &str) -> String {
        self.files.path(name).to_string_lossy().into_owned()
    }

    /// The times in force, on a file server that grants leases.
    pub(crate) fn timing(&self) -> Option<Timing> {
        self.files.network().and_then(Network::timing)
    }

    /// What is known of the server's lease, if the directory is on a server that grants leases.
    pub(crate) fn lease(&self) -> Option<&Lease> {
        self.files.network().and_then(Network::lease)
    }

    /// Waits until no file call is under way, for `within` at most. Returns whether that came
    /// about.
    pub(crate) fn rest(&self, within: Duration) -> bool {
        self.threads.rest(within)
    }
}
