//! The format of a keeper file, and how to read that of another daemon without mistaking a daemon
//! that starts or ends for one that was killed.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use serde::{Deserialize, Serialize};

use crate::base::host::{boot_id, host_name};
use crate::daemon::storage::daemon_dir::{DaemonDir, SharedFile, modified_at};
use crate::daemon::storage::ranges::ALL;
use distrilock_engine::time::{Millis, Moment, UnixTime};

/// How many names the record of a keeper has. Releases up to 0.5 cannot read a longer one.
pub(in crate::daemon::storage) const RECORD_NAMES_MAX: usize = 1024;

/// Room for the longest name, with its quotes and a separator.
pub(super) const NAME_BYTES: u64 = 256;

/// The longest record: there is room for [`RECORD_NAMES_MAX`] of the longest names.
const BYTES_MAX: u64 = (RECORD_NAMES_MAX as u64 + 4) * NAME_BYTES;

/// What a keeper file says, as one line of JSON. The file is overwritten in place, so whatever
/// follows that line and its further locks is left over from an earlier write.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct KeeperRecord {
    /// The duration for which holders may work on, from the daemon's death.
    pub(super) delay_ms: u64,
    pub(crate) host: String,
    pub(crate) pid: Option<u32>,
    /// The daemon's release.
    pub(crate) version: String,
    /// The revision of the settings of names that the daemon honours.
    pub(crate) settings: u64,
    /// The boot ID of that host (random(4)); empty if the kernel does not provide one.
    pub(super) boot: String,
    /// The roster has the names that the daemon has in use.
    pub(in crate::daemon::storage) in_roster: bool,
    /// The first locks that the keeper of a dead daemon keeps.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(in crate::daemon::storage) locks: Vec<String>,
    /// How many more locks the keeper keeps. Their names follow the record, one on each line.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::daemon::storage) further_locks: Option<usize>,
    /// When the file was first found unlocked, so that the delay does not restart with each daemon
    /// that starts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) found: Option<BootMoment>,
}

/// A moment on the clock of [`crate::base::clock`], which means something only during one boot of
/// one host. In JSON, it is an array of its two fields.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(from = "(String, u64)", into = "(String, u64)")]
pub(super) struct BootMoment {
    pub(super) boot: String,
    pub(super) at: Moment,
}

impl From<(String, u64)> for BootMoment {
    fn from((boot, at_ms): (String, u64)) -> Self {
        Self { boot, at: Moment(at_ms) }
    }
}

impl From<BootMoment> for (String, u64) {
    fn from(moment: BootMoment) -> Self {
        (moment.boot, moment.at.0)
    }
}

impl KeeperRecord {
    /// The host name and the boot ID let a daemon that finds the record judge whether it replaces
    /// this one, and whether writes that were not synced may have been lost since.
    pub(in crate::daemon::storage) fn of_this_process(delay: Millis) -> Self {
        let boot = boot_id().unwrap_or_default();
        let pid = Some(std::process::id());
        let version = env!("CARGO_PKG_VERSION").to_owned();
        Self { delay_ms: delay.0, host: host_name(), pid, version, boot, ..Self::default() }
    }

    pub(super) fn delay(&self) -> Millis {
        Millis(self.delay_ms)
    }

    pub(in crate::daemon::storage) fn to_line(&self) -> io::Result<Vec<u8>> {
        let mut line = serde_json::to_vec(self)?;
        line.push(b'\n');
        Ok(line)
    }

    pub(super) fn write(&self, file: &File) -> io::Result<()> {
        file.write_all_at(&self.to_line()?, 0)
    }

    fn parse(bytes: &[u8]) -> Option<Self> {
        let first_line = bytes.split(|byte| *byte == b'\n').next()?;
        serde_json::from_slice(first_line).ok()
    }
}

/// Another daemon's keeper file, as it was read.
pub(crate) struct OtherKeeperFile {
    pub(super) file: SharedFile,
    /// Its daemon or its keeper lives.
    pub(crate) is_locked: bool,
    /// What has been read of it: the record, and perhaps more.
    pub(super) bytes: Vec<u8>,
    /// When it was last written, as wall-clock time of the file system.
    pub(super) written_at: UnixTime,
    /// `None` if the file is empty or damaged.
    pub(crate) content: Option<KeeperRecord>,
}

impl OtherKeeperFile {
    /// A file that this finds unlocked and not empty shows that its daemon and its keeper were both
    /// killed, and that clients may still be working.
    pub(crate) fn read(dir: &DaemonDir, name: &str) -> io::Result<Self> {
        let file = dir.open(name)?;
        // The lock is tested before the read: a daemon that ends in between has emptied the file.
        let mut is_locked = file.is_locked(ALL)?;
        let bytes = file.read_all(0, BYTES_MAX)?;
        if !is_locked && !bytes.is_empty() {
            // A daemon that starts in between has locked the file, and then written it.
            is_locked = file.is_locked(ALL)?;
        }
        let written_at = modified_at(&file.metadata()?);
        let content = KeeperRecord::parse(&bytes);
        Ok(Self { file, is_locked, bytes, written_at, content })
    }
}
