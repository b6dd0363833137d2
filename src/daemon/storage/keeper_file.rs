//! The keeper file: each daemon has one in `.distrilock/`, locked while the daemon or its keeper
//! lives and deleted at a clean end (docs/internals/decisions/0034). It says how long the daemon's
//! holders may work on after its death, and which settings of names the daemon honours.
//!
//! - A keeper that has outlived its daemon renames it and adds the locks that it keeps
//!   (`kept_file`).
//! - A daemon that starts and finds one unlocked knows that both were killed. Unless the roster
//!   has the dead daemon's names, it withholds all that may have been in use.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use super::daemon_dir::{self, KEEPER_PREFIX, KEPT_PREFIX, OwnedFile, SharedFile, is_no_file, is_one_of, modified_ms};
use super::lock_directory::Files;
use super::ranges::ALL;
use super::withheld::WithheldNames;
use crate::base::clock::now_ms;
use crate::base::host::host_name;
use crate::base::kept::Kept;
use crate::base::sync::locked;
use crate::limits::{CRASH_DELAY_MS_MAX, CRASH_DELAY_UNKNOWN_MS, KEPT_NAMES_MAX};
use distrilock_protocol::name::LockName;

/// How many names the record of a keeper has. Releases up to 0.5 cannot read a longer one.
pub(super) const RECORD_NAMES_MAX: usize = 1024;

/// Room for the longest name, with its quotes and a separator.
const NAME_BYTES: u64 = 256;

/// The longest record: there is room for [`RECORD_NAMES_MAX`] of the longest names.
const BYTES_MAX: u64 = (RECORD_NAMES_MAX as u64 + 4) * NAME_BYTES;

/// A write that has failed is tried again no earlier than this, in milliseconds.
const RETRY_MS: u64 = 10_000;

/// What a keeper file says, as one line of JSON. Whatever follows that line and its
/// further locks is left over.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct KeeperRecord {
    /// How long holders may work on, from the daemon's death.
    delay_ms: u64,
    pub(crate) host: String,
    pub(crate) pid: Option<u32>,
    /// The daemon's release.
    pub(crate) version: String,
    /// The revision of the settings of names that the daemon honours.
    pub(crate) settings: u64,
    /// Which boot of that host, if the kernel tells (random(4)).
    boot: String,
    /// The roster has the names that the daemon has in use.
    pub(super) in_roster: bool,
    /// The daemon has granted nothing yet.
    unused: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) locks: Vec<String>,
    /// How many more locks the keeper keeps. Their names follow the record, one on each line.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) further_locks: Option<usize>,
    /// In which boot and when the file was first found unlocked, so that the delay does not begin
    /// anew with each daemon that starts.
    #[serde(skip_serializing_if = "Option::is_none")]
    found: Option<(String, u64)>,
}

impl KeeperRecord {
    pub(super) fn of_this_host(delay_ms: u64) -> Self {
        let boot = libsystemd::id128::get_boot().map(|id| id.dashed_hex()).unwrap_or_default();
        let (pid, version) = (Some(std::process::id()), env!("CARGO_PKG_VERSION").to_owned());
        Self { delay_ms, host: host_name(), pid, version, boot, ..Self::default() }
    }

    pub(super) fn to_line(&self) -> io::Result<Vec<u8>> {
        let mut line = serde_json::to_vec(self)?;
        line.push(b'\n');
        Ok(line)
    }

    fn write(&self, file: &File) -> io::Result<()> {
        file.write_all_at(&self.to_line()?, 0)
    }
}

/// This daemon's own keeper file.
#[derive(Debug, Default)]
pub(crate) struct KeeperFile {
    /// `None` until it is created, and once it is removed.
    file: Mutex<Option<OwnedFile>>,
    is_removed: AtomicBool,
    delay_ms: AtomicU64,
    /// Until when a holder has been promised its locks, or 0.
    promised_until_ms: AtomicU64,
    /// See [`KeeperRecord::settings`].
    settings: AtomicU64,
    /// See [`KeeperRecord::in_roster`].
    in_roster: AtomicBool,
    /// See [`KeeperRecord::unused`].
    unused: AtomicBool,
    /// When to write it again after a failure, or 0.
    retry_at_ms: AtomicU64,
}

impl KeeperFile {
    /// A holder may work on for this long. The file says so soon: a thread of its own writes it,
    /// which is seldom needed and may wait for a file server. If that fails, a later holder tries
    /// again.
    pub(crate) fn raise_to(self: &Arc<Self>, delay_ms: u64) {
        let has_risen = self.delay_ms.fetch_max(delay_ms, Ordering::Relaxed) < delay_ms;
        if has_risen || self.is_retry_due() {
            self.in_thread(Self::write_and_sync).unwrap_or_else(|_| self.write_later());
        }
    }

    /// Tells other daemons that this one honours a revision of the settings. This may wait for a
    /// file server.
    pub(crate) fn confirm_settings(&self, revision: u64) {
        let has_changed = self.settings.swap(revision, Ordering::Relaxed) != revision;
        if has_changed || revision > 0 && self.is_retry_due() {
            self.write();
        }
    }

    /// Records whether the daemon is in the roster, has had names there, and has promised a holder
    /// more time than usual. This may wait for the disk or a file server.
    pub(crate) fn follow_roster(&self, files: &Files) {
        let changes = |flag: &AtomicBool, value| flag.swap(value, Ordering::Relaxed) != value;
        let until_ms = files.promised_until_ms();
        let has_new_promise = self.promised_until_ms.swap(until_ms, Ordering::Relaxed) != until_ms;
        if changes(&self.in_roster, files.is_in_roster()) | changes(&self.unused, files.is_unused()) | has_new_promise {
            self.write_and_sync();
        }
    }

    /// Whether a write that has failed is to be repeated now.
    fn is_retry_due(&self) -> bool {
        let retry = |at_ms| (at_ms > 0 && at_ms <= now_ms()).then_some(0);
        self.retry_at_ms.fetch_update(Ordering::Relaxed, Ordering::Relaxed, retry).is_ok()
    }

    fn write_later(&self) {
        self.retry_at_ms.store(now_ms() + RETRY_MS, Ordering::Relaxed);
    }

    /// Writes the longest delay so far.
    fn write(&self) {
        let Some(OwnedFile { file, path, .. }) = &*locked(&self.file) else { return };
        if let Err(error) = self.record().write(file) {
            tracing::warn!("cannot write {}: {error}", path.display());
            self.write_later();
        }
    }

    /// Brings the file up to date, and saves it. This may wait for the disk or a file server.
    pub(crate) fn write_and_sync(&self) {
        self.write();
        self.sync();
    }

    /// Makes the new file survive a loss of power, which holders on other hosts outlive. A thread
    /// of its own does that, so that a busy disk does not hold up sessions that are handed over.
    pub(crate) fn sync_soon(self: &Arc<Self>) {
        self.in_thread(Self::sync).unwrap_or_else(|_| self.sync());
    }

    fn in_thread(self: &Arc<Self>, work: fn(&Self)) -> io::Result<()> {
        let file = Arc::clone(self);
        std::thread::Builder::new().name("keeper-file".into()).spawn(move || work(&file)).map(drop)
    }

    /// On ext4, XFS and Btrfs, this also saves the name of a new file.
    fn sync(&self) {
        let Some(OwnedFile { file, path, .. }) = &*locked(&self.file) else { return };
        if let Err(error) = file.sync_all() {
            tracing::warn!("cannot sync {}: {error}", path.display());
            self.write_later();
        }
    }

    fn record(&self) -> KeeperRecord {
        let settings = self.settings.load(Ordering::Relaxed);
        let (in_roster, unused) = (self.in_roster.load(Ordering::Relaxed), self.unused.load(Ordering::Relaxed));
        let promised_ms = self.promised_until_ms.load(Ordering::Relaxed).saturating_sub(now_ms());
        let delay_ms = self.delay_ms.load(Ordering::Relaxed).max(promised_ms);
        KeeperRecord { settings, in_roster, unused, ..KeeperRecord::of_this_host(delay_ms) }
    }

    /// Checks that the next daemon would find the file, and repeats a write that has failed. This
    /// may wait for a file server.
    pub(crate) fn check(&self) -> io::Result<()> {
        let Some(OwnedFile { file, path, .. }) = &*locked(&self.file) else { return Ok(()) };
        if self.retry_at_ms.swap(0, Ordering::Relaxed) > 0 {
            self.record().write(file).and_then(|()| file.sync_all()).inspect_err(|_| self.write_later())?;
        }
        fs::symlink_metadata(path).map(drop)
    }

    /// No holder is left, or the next process has them all.
    pub(crate) fn remove(&self) {
        self.is_removed.store(true, Ordering::SeqCst);
        let own = locked(&self.file).take();
        own.into_iter().for_each(give_up);
    }
}

/// Removes a file of this daemon, which its keeper must not get. It is emptied while it is locked,
/// so that nobody takes it for that of a killed daemon.
fn give_up(owned: OwnedFile) {
    owned.keep_as(None);
    let _ = owned.file.set_len(0);
    owned.remove();
}

/// Locks that stay closed since their daemon has died.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KeptLocks {
    /// Which, as far as they are known.
    pub locks: Vec<LockName>,
    /// For how many more milliseconds at most.
    pub left_ms: u64,
}

/// The keeper files of daemons that were killed together with their keepers.
#[derive(Debug)]
pub(crate) struct Crashed {
    paths: Vec<PathBuf>,
    /// How long their holders may still work, in milliseconds.
    delay_ms: u64,
    /// How long holders may still work whose names the roster may lack.
    pub unlisted_ms: u64,
    /// One of them may have run on this host, so this daemon may be its replacement.
    is_of_this_host: bool,
}

impl Crashed {
    fn add(&mut self, delay_ms: u64, unlisted_ms: u64, is_of_this_host: bool) {
        self.delay_ms = self.delay_ms.max(delay_ms.min(CRASH_DELAY_MS_MAX));
        self.unlisted_ms = self.unlisted_ms.max(unlisted_ms.min(CRASH_DELAY_MS_MAX));
        self.is_of_this_host |= is_of_this_host && unlisted_ms > 0;
    }

    /// A keeper file, or their directory, cannot be read. What is gone or is no file is none; nor
    /// is that of another user's daemon, which this one could never tell from a living one.
    fn cannot_tell(&mut self, error: &io::Error) {
        if !is_no_file(error) && !is_one_of(error, &[Errno::ACCESS, Errno::PERM, Errno::ROFS]) {
            tracing::warn!("cannot tell whether holders of a killed daemon still work, so assuming it: {error}");
            self.add(CRASH_DELAY_UNKNOWN_MS, CRASH_DELAY_UNKNOWN_MS, true);
        }
    }

    /// Waits until the holders have stopped, and removes the files. No lock file may be collected
    /// before: a daemon that starts learns from them which names to withhold.
    pub(crate) fn outwait(self) {
        std::thread::sleep(Duration::from_millis(self.delay_ms));
        self.paths.iter().for_each(|path| daemon_dir::remove(path));
    }
}

/// Another daemon's keeper file.
pub(crate) struct OtherKeeperFile {
    file: SharedFile,
    /// Its daemon or its keeper lives.
    pub(crate) is_locked: bool,
    /// What has been read of it: the record, and perhaps more.
    bytes: Vec<u8>,
    written_ms: i64,
    pub(crate) content: Option<KeeperRecord>,
}

impl Files {
    /// This daemon's keeper file, before it is created.
    pub(crate) fn keeper_file(&self, delay_ms: u64) -> KeeperFile {
        KeeperFile {
            delay_ms: delay_ms.into(),
            in_roster: self.is_in_roster().into(),
            unused: self.is_unused().into(),
            ..KeeperFile::default()
        }
    }

    /// Creates this daemon's keeper file, in place of any that it has.
    ///
    /// # Errors
    /// If it cannot be created, locked or written.
    pub(crate) fn create_keeper_file(&self, own: &KeeperFile) -> io::Result<()> {
        let fresh = self.locked_keeper_file(own.delay_ms.load(Ordering::Relaxed))?;
        let mut file = locked(&own.file);
        // Another thread may have been faster, with a file of a later lease.
        let is_wanted = !own.is_removed.load(Ordering::SeqCst) && file.iter().all(|old| old.epoch <= fresh.epoch);
        let spare = if is_wanted { file.replace(fresh) } else { Some(fresh) };
        drop(file);
        spare.into_iter().for_each(give_up);
        Ok(())
    }

    /// Whether a loss of power would leave no holder behind. That matters only locally.
    fn is_unused(&self) -> bool {
        self.network().is_none() && !self.roster.has_granted.load(Ordering::SeqCst)
    }

    /// Locks the file while it is empty: an empty one makes nobody wait.
    fn locked_keeper_file(&self, delay_ms: u64) -> io::Result<OwnedFile> {
        let owned = OwnedFile::create(&self.dir, None, KEEPER_PREFIX, self.epoch())?;
        let record = KeeperRecord {
            in_roster: self.is_in_roster(),
            unused: self.is_unused(),
            ..KeeperRecord::of_this_host(delay_ms)
        };
        // A full disk still has room for a length, and what makes no sense counts as a delay.
        if let Err(error) = record.write(&owned.file).or_else(|_| owned.file.set_len(1)) {
            give_up(owned);
            return Err(error);
        }
        owned.keep_as(Some(Kept::KeeperFile));
        Ok(owned)
    }

    /// Looks for daemons that were killed together with their keepers. What cannot be read may be
    /// of such a one.
    #[must_use]
    pub(crate) fn crashed(&self) -> Option<Crashed> {
        let own = KeeperRecord::of_this_host(0);
        let orphans = self.is_in_roster().then(|| self.orphaned_name_lists().ok()).flatten();
        let has_roster = orphans.as_ref().is_some_and(Vec::is_empty);
        let mut crashed = Crashed { paths: Vec::new(), delay_ms: 0, unlisted_ms: 0, is_of_this_host: false };
        let names = self.dir.names(&[KEEPER_PREFIX, KEPT_PREFIX]).unwrap_or_else(|error| {
            crashed.cannot_tell(&error);
            Vec::new()
        });
        for name in names {
            match self.read_keeper_file(&name) {
                Ok(found) if found.is_locked || found.bytes.is_empty() => {}
                Ok(OtherKeeperFile { file, content, .. }) => {
                    let mut content = content.unwrap_or_else(|| KeeperRecord::of_this_host(CRASH_DELAY_UNKNOWN_MS));
                    let is_of_this_host = self.network().is_none() || content.host == own.host;
                    // The daemon has died before this moment. Another boot ID does not date its
                    // death: a container gets a new one while the host's clock goes on.
                    let died_ms = match &content.found {
                        Some((boot, found_ms)) if *boot == own.boot && !boot.is_empty() => *found_ms,
                        _ => {
                            content.found = Some((own.boot.clone(), now_ms()));
                            // If that fails, the next one waits longer.
                            let _ = content.write(&file);
                            now_ms()
                        }
                    };
                    let left_ms = content.delay_ms.saturating_sub(now_ms().saturating_sub(died_ms));
                    let unlisted_ms = match (content.in_roster && has_roster, self.network()) {
                        (false, _) => left_ms,
                        // A local roster is not synced, so a loss of power may have cut it short.
                        // That would have been before this host's clock started.
                        (true, None) if content.boot != own.boot && !content.unused => {
                            content.delay_ms.saturating_sub(now_ms())
                        }
                        (true, _) => 0,
                    };
                    crashed.add(left_ms, unlisted_ms, is_of_this_host);
                    crashed.paths.push(self.dir.path.join(name));
                }
                Err(error) => crashed.cannot_tell(&error),
            }
        }
        if !crashed.paths.is_empty() {
            crashed.paths.extend(orphans.into_iter().flatten().map(|name| self.dir.path.join(name)));
        }
        (crashed.delay_ms > 0 || !crashed.paths.is_empty()).then_some(crashed)
    }

    /// Grants nothing that such a daemon may have held, for so long. Call it before the first
    /// grant.
    ///
    /// Its replacement withholds every name, since others may have deleted its lock files by now.
    /// Other hosts may find its file weeks later, and withhold only names whose lock files exist.
    pub(crate) fn withhold(&self, crashed: &Crashed, delay_ms: u64) {
        let names = self.lock_names().and_then(Iterator::collect);
        let all = crashed.is_of_this_host || names.is_err();
        self.withheld.begin(WithheldNames { with_files: names.unwrap_or_default(), all }, now_ms() + delay_ms);
    }

    /// For how many more milliseconds this daemon withholds a name, if it does.
    #[must_use]
    pub(crate) fn withheld_ms(&self, name: &LockName) -> Option<u64> {
        self.withheld.left_ms(name).max(self.roster.withheld_ms(name))
    }

    /// What the keepers of dead daemons keep, and what this daemon withholds. It is for show, and
    /// may wait for a file server.
    #[must_use]
    pub(crate) fn kept_locks(&self) -> Vec<KeptLocks> {
        let mut kept: Vec<_> =
            self.roster.withheld().into_iter().map(|(locks, left_ms)| KeptLocks { locks, left_ms }).collect();
        if let Some((WithheldNames { with_files: names, .. }, left_ms)) = self.withheld.now() {
            let names = names.iter().filter(|name| self.withheld.left_ms(name).is_some());
            kept.push(KeptLocks { locks: names.cloned().collect(), left_ms });
        }
        kept.extend(self.keepers().map(|(_, kept)| kept));
        kept
    }

    /// The files of the keepers that keep a name.
    pub(super) fn keepers_of(&self, name: &LockName) -> impl Iterator<Item = String> {
        self.keepers().filter(|(_, kept)| kept.locks.contains(name)).map(|(file, _)| file)
    }

    /// The files of the keepers that have outlived their daemons, and what each keeps.
    fn keepers(&self) -> impl Iterator<Item = (String, KeptLocks)> {
        self.dir.names(&[KEPT_PREFIX]).unwrap_or_default().into_iter().filter_map(|name| {
            let Ok(OtherKeeperFile { is_locked: true, written_ms, content: Some(content), file, mut bytes, .. }) =
                self.read_keeper_file(&name)
            else {
                return None;
            };
            let age_ms = self.time_ms().map_or(0, |now_ms| u64::try_from(now_ms - written_ms).unwrap_or(0));
            // Anyone who can write the directory can forge the number.
            let further = content.further_locks.unwrap_or(0).min(KEPT_NAMES_MAX);
            if further > 0 {
                bytes.extend(file.read_all(0, further as u64 * NAME_BYTES).unwrap_or_default());
            }
            let first_names = content.locks.iter().map(String::as_bytes);
            let further_names = bytes.split(|byte| *byte == b'\n').skip(1).take(further);
            let locks = first_names.chain(further_names).filter_map(|lock| LockName::parse(lock).ok()).collect();
            Some((name, KeptLocks { locks, left_ms: content.delay_ms.saturating_sub(age_ms) }))
        })
    }

    pub(crate) fn read_keeper_file(&self, name: &str) -> io::Result<OtherKeeperFile> {
        let file = self.dir.open(name)?;
        // Asked before it is read: a daemon that ends in between has emptied it.
        let is_locked = file.is_locked(ALL)?;
        let bytes = file.read_all(0, BYTES_MAX)?;
        // And after: a daemon that starts in between has locked it, and then written it.
        let is_locked = is_locked || !bytes.is_empty() && file.is_locked(ALL)?;
        let written_ms = modified_ms(&file.metadata()?);
        let content = bytes.split(|byte| *byte == b'\n').next().and_then(|line| serde_json::from_slice(line).ok());
        Ok(OtherKeeperFile { file, is_locked, bytes, written_ms, content })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A confirmation could not be written. It is written later, although nothing has changed.
    #[test]
    fn a_confirmation_that_failed_is_written_again() {
        let directory = tempfile::tempdir().unwrap();
        let files = Files::new(directory.path().into());
        let own = files.keeper_file(0);
        files.create_keeper_file(&own).unwrap();
        let confirmed = || files.daemons_with_keeper_files().unwrap()[0].settings_revision;
        own.settings.store(7, Ordering::Relaxed);
        own.write_later();
        own.confirm_settings(7);
        assert_eq!(confirmed(), 0);
        own.retry_at_ms.store(now_ms(), Ordering::Relaxed);
        own.confirm_settings(7);
        assert_eq!(confirmed(), 7);
    }
}
