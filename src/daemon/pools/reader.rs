//! [`Reader`]: keeps this daemon's settings (pools, hosts and pauses) in step with the files in the
//! lock directory. The `SettingsStore` calls [`Reader::round`] periodically, and after each of its
//! own changes.
//!
//! The settings are stored in two identical files, the *copies*. Each change raises their
//! *revision*, and its writer waits until every daemon has confirmed that number. A third file, the
//! *note*, shows that settings were written at some time (see `settings_file`).
//!
//! A daemon that does not know the settings must assume that any lock is paused, so it then
//! [refuses all grants](Reader::refuse_all). What the daemon does depends on what a round finds:
//!
//! - If it finds the revision that it has, it keeps its settings.
//! - If it finds another revision in at least one whole copy, it puts that in force.
//! - On an error, it keeps its settings for [`SETTINGS_FAULT_AFTER_MS`], and then refuses all
//!   grants. `Reader::handle_error` has the exceptions.
//! - If both copies are damaged, it refuses all grants until somebody runs `pool apply` or deletes
//!   both.
//! - If it finds no settings, it drops its pools and hosts. It keeps the pauses that it knows, and
//!   writes those again.
//! - If it finds a note but no settings, and has read none while another daemon has, it refuses all
//!   grants until that daemon has noticed the loss.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use distrilock_engine::time::Moment;

use super::abridged::parse_whole;
use super::edit::{EndedByAuthor, Scope};
use super::ended::EndedPauses;
use super::listing::{Listing, Pieces, pieces};
use super::member_lists::MemberLists;
use super::moves::Moves;
use super::names::{Names, by_name};
use super::refused::Refused;
use super::settings_file::SettingsFiles;
use super::settings_file::{Content, Copies, FileVersion};
use super::settings_table::SettingsTable;
use super::stored::{Notes, is_of_earlier_release};
use super::{edit, namesakes, write};
use crate::base::clock::{self, now_ms};
use crate::base::sync::locked;
use crate::base::wall_clock::unix_ms;
use crate::daemon::locks::Locks;
use crate::daemon::membership;
use crate::daemon::membership::unlisted_daemons::RevisionLock;
use crate::daemon::storage::LockDirectory;
use crate::limits::{SETTINGS_FAULT_AFTER_MS, SETTINGS_NETWORK_POLL_MS, SETTINGS_POLL_MS, SETTINGS_RETRY_MS};
use crate::pool_rules::moved_member::DAEMON;
use crate::systemd::ids;

/// What one round leaves for the next.
#[derive(Debug, Default)]
pub(super) struct Reader {
    /// The inode, size and change time of the file that was read last; `None` if there was none.
    version: Option<FileVersion>,
    /// The same for the second copy, on a local file system only. A poll thus costs a file server
    /// one call, and damage to the second copy shows there only when the files are next read.
    copy_version: Option<FileVersion>,
    /// Whether a poll may skip reading the files if their versions are unchanged. That takes two
    /// readings of the same version, since a write within one tick of the file system's clock may
    /// leave the version as it was. Clearing it makes the next round read again.
    trusts_version: bool,
    /// When the last successful poll began. `None` makes the next failure count at once.
    last_success_ms: Option<u64>,
    /// When the next pause ends by itself.
    next_end_unix_ms: Option<u64>,
    /// The pauses of the settings that are over by this host's clock, which may yet be set back.
    ended: EndedPauses,
    /// The members that are moving between pools, as of the settings that were read last.
    moves: Arc<Moves>,
    /// Where this daemon confirms revisions if it has no keeper file to do that in.
    revision_lock: Option<RevisionLock>,
    /// The large names of the settings in force, cut up for listings.
    pieces: Arc<Pieces>,
    /// The table before the present one. The next table takes over its lists of members, since
    /// copying and freeing thousands of them would be most of the cost of a pause.
    spare: Option<Arc<SettingsTable>>,
    /// What is in force, for sessions, which cannot wait for the reader.
    pub(super) listing: Arc<Mutex<Listing>>,
    /// Whether a daemon of 0.4 has dropped settings that it does not know (see `policies`), and
    /// they have yet to be written again.
    lacks_policies: bool,
    /// Exactly one of the two copies is whole.
    pub(super) has_bad_copy: bool,
    /// Pools or lists of hosts have vanished with the files, and none has been set since.
    pub(super) has_lost_pools: bool,
}

impl Reader {
    /// Polls for changes, puts them in force, and confirms them. Returns how long to wait for the
    /// next round.
    pub(super) fn round(&mut self, locks: &Arc<Locks>) -> Duration {
        let begun_ms = now_ms();
        // Register first. A change by another daemon then either is read by the poll, or waits for
        // this daemon's confirmation.
        let polled = self.register(locks).and_then(|()| self.poll(locks));
        match &polled {
            Ok(()) => self.last_success_ms = Some(begun_ms),
            Err(error) => self.handle_error(locks, error, begun_ms),
        }
        let table = locks.name_settings.current();
        self.apply_clock(locks, &table);
        let is_on_network = locks.storage.lock_dir.network().is_some();
        // On a file server, the settings become stale unless polls keep succeeding.
        if polled.is_ok() && is_on_network {
            locks.settings_checked(Moment(begun_ms));
        }
        // This is the revision in force, so it may be confirmed after a failed poll too.
        self.confirm(locks, table.revision);

        let every_ms = if is_on_network {
            SETTINGS_NETWORK_POLL_MS
        } else if polled.is_err() {
            SETTINGS_RETRY_MS
        } else {
            SETTINGS_POLL_MS
        };
        let to_pause_end_ms = self.next_end_unix_ms.map_or(u64::MAX, |end_ms| end_ms.saturating_sub(unix_ms()));
        let to_next_poll_ms = (begun_ms + every_ms).saturating_sub(now_ms());
        Duration::from_millis(to_next_poll_ms.min(to_pause_end_ms))
    }

    /// Refuses all grants after a round that has failed, unless the known settings may stay. They
    /// never may before the first successful round, or after [`Self::register`] has failed.
    fn handle_error(&mut self, locks: &Arc<Locks>, error: &io::Error, begun_ms: u64) {
        let lock_dir = &locks.storage.lock_dir;
        if let Some(last_success_ms) = self.last_success_ms {
            // If the lock directory itself is inaccessible, calls on lock files fail too, and say
            // why. They may work again before the next round.
            if !lock_dir.is_searchable() {
                return;
            }
            // A brief failure refuses nobody.
            if begun_ms - last_success_ms < SETTINGS_FAULT_AFTER_MS {
                return;
            }
        }
        let path = SettingsFiles::new(&lock_dir.dir).path(0);
        let fault = format!("cannot read {}, so any lock may be paused: {error}", path.display());
        self.refuse_all(locks, format!("{fault}; run distrilock doctor on the daemon's host"));
        self.trusts_version = false;
    }

    fn confirm(&self, locks: &Locks, revision: u64) {
        if let Some(keeper_file) = locks.keeper_file.get() {
            keeper_file.confirm_settings(revision);
        }
        if let Some(revision_lock) = &self.revision_lock {
            revision_lock.confirm(revision);
        }
    }

    /// Ends the pauses whose time is over. If the clock has gone back, it also restores those that
    /// were ended too early.
    fn apply_clock(&mut self, locks: &Arc<Locks>, table: &SettingsTable) {
        let now_ms = unix_ms();
        let has_pause_ended = self.next_end_unix_ms.is_some_and(|end_ms| end_ms <= now_ms);
        let has_clock_gone_back = self.ended.is_any_in_force(now_ms);
        if !has_pause_ended && !has_clock_gone_back {
            return;
        }
        let mut names = by_name(table.iter().cloned());
        if has_clock_gone_back {
            tracing::warn!("this host's clock has gone back, so pauses that had ended are in force again");
            self.ended.restore(&mut names, now_ms);
            self.pieces = pieces(&mut names, &table.lists);
        }
        self.ended.collect(&mut names, now_ms);
        let current = SettingsTable::with_lists(table.revision, names.into_values(), table.lists.clone(), now_ms);
        self.publish(locks, current.with_fault(table.fault().map(str::to_owned)));
    }

    /// Puts settings in force that have just been read.
    fn accept(&mut self, locks: &Arc<Locks>, revision: u64, mut names: Names, notes: Notes, lists: MemberLists) {
        let now_ms = unix_ms();
        self.moves = Arc::new(Moves::new(&names, notes.departures, revision));
        self.ended = notes.ended;
        // The writer's clock may have been wrong, so this host's clock decides which pauses are
        // over. The pieces are cut in between, since they include pauses that have ended.
        self.ended.restore(&mut names, now_ms);
        namesakes::add_pauses(&mut names, &lists, &self.moves.departures);
        self.pieces = pieces(&mut names, &lists);
        self.ended.collect(&mut names, now_ms);
        self.publish(locks, SettingsTable::with_lists(revision, names.into_values(), lists, now_ms));
    }

    pub(super) fn force_next_read(&mut self) {
        self.trusts_version = false;
    }

    /// Makes sure that writers of the settings can find this daemon and wait for it: by its keeper
    /// file if that can be created, and otherwise by a [`RevisionLock`].
    fn register(&mut self, locks: &Arc<Locks>) -> io::Result<()> {
        let lock_dir = &locks.storage.lock_dir;
        // Without `.distrilock/`, the lock directory may be unmounted.
        if locks.lacks_keeper_file() && SettingsFiles::new(&lock_dir.dir).has_directory() {
            locks.renew_keeper_file();
        }
        if !locks.lacks_keeper_file() {
            self.revision_lock = None;
        } else if self.revision_lock.is_none() {
            match lock_revisions(lock_dir) {
                Ok(lock) => self.revision_lock = lock,
                Err(error) => {
                    // Without a keeper file or this lock, changes may have completed without
                    // waiting for this daemon. So this failure gets no grace period.
                    self.last_success_ms = None;
                    return Err(error);
                }
            }
        }
        Ok(())
    }

    /// Reads the files unless they are known to be unchanged, and puts what they say in force.
    fn poll(&mut self, locks: &Arc<Locks>) -> io::Result<()> {
        let files = SettingsFiles::new(&locks.storage.lock_dir.dir);
        let version = files.version()?;
        let copy_version = if version.is_some() { files.local_copy_version() } else { None };
        let is_same_version = version == self.version && copy_version == self.copy_version;
        if is_same_version && self.trusts_version {
            return Ok(());
        }
        let copies = match version {
            Some(_) => files.read()?,
            // Missing files read as empty settings of revision 0.
            None => Copies { content: Some(Content::default()), bad: None },
        };
        self.version = version;
        self.copy_version = copy_version;
        // Missing files need no second reading: any write creates one, and so changes the version.
        self.trusts_version = is_same_version || version.is_none();
        let known = locks.name_settings.current();
        match &copies.content {
            Some(content) if content.revision == 0 => self.handle_no_settings(locks, &known),
            Some(content) if content.revision == known.revision && known.fault().is_none() => {
                // Nothing has changed. Still search again for holders on hosts that are no longer
                // listed: a request may have been checked before the last change, and granted after
                // the search that followed it.
                locks.enforce_hosts();
            }
            Some(content) => self.load(locks, content, &known),
            None => self.refuse_all(locks, files.damage()),
        }
        if self.lacks_policies {
            self.write_policies(locks);
        }
        // A bad copy counts only at the second reading of a version. At the first, a writer may
        // have written one copy and not yet the other.
        self.has_bad_copy = is_same_version && copies.bad.is_some() && copies.content.is_some();
        if self.has_bad_copy
            && let Some(bad) = copies.bad
        {
            tracing::warn!(
                MESSAGE_ID = ids::SETTINGS_DAMAGED,
                "{} is damaged or missing; the other copy of the settings is used, and the next change writes both anew",
                files.path(bad).display()
            );
        }
        Ok(())
    }

    fn handle_no_settings(&mut self, locks: &Arc<Locks>, known: &SettingsTable) {
        let files = SettingsFiles::new(&locks.storage.lock_dir.dir);
        let has_read_none = known.revision == 0;
        // Deleting both copies is the advised remedy for damage, so that loss is expected.
        let was_damaged = || known.fault() == Some(&files.damage());
        if has_read_none && !was_damaged() && files.have_vanished() && others_may_know_settings(locks) {
            // Another daemon may know pauses that this one does not, and will write them again.
            self.trusts_version = false;
            self.refuse_all(locks, files.loss());
            return;
        }
        let are_files_gone = self.version.is_none();
        let was_noted = are_files_gone && files.clear_note();
        self.keep_only_pauses(locks, was_noted);
    }

    fn load(&mut self, locks: &Arc<Locks>, content: &Content, known: &Arc<SettingsTable>) {
        let files = SettingsFiles::new(&locks.storage.lock_dir.dir);
        let spare = self.spare.take().and_then(Arc::into_inner);
        let Some((mut names, notes, unchanged)) = parse_whole(content, known, spare) else {
            self.refuse_all(locks, files.damage());
            return;
        };
        if content.revision < known.revision {
            tracing::warn!(
                MESSAGE_ID = ids::SETTINGS_DAMAGED,
                "the settings were replaced by older ones; check the pauses: distrilock pool ls"
            );
        }
        self.lacks_policies = false;
        if is_of_earlier_release(content) {
            let policies = write::latest_policies(&files.note().unwrap_or_default(), known);
            let restored = policies.put_back(&mut names);
            self.lacks_policies = !restored.is_empty();
        }
        let lists = known.lists.next(&names, &unchanged);
        // The present table has the same members, so the next change can take them from it.
        if !unchanged.is_empty() && lists == known.lists {
            self.spare = Some(Arc::clone(known));
        }
        self.accept(locks, content.revision, names, notes, lists);
    }

    /// Drops the pools and hosts, since the directory has none. The pauses that this daemon knows
    /// stay in force, and it writes them again for the daemons that start later. `was_noted` says
    /// that the note showed that there were settings.
    fn keep_only_pauses(&mut self, locks: &Arc<Locks>, was_noted: bool) {
        let files = SettingsFiles::new(&locks.storage.lock_dir.dir);
        let known = locks.name_settings.current();
        self.lacks_policies = false;
        let kept = SettingsTable::new(0, edit::only_pauses(known.iter()), unix_ms());
        // A loss that follows a fault is only logged. It is expected if the fault was damage, for
        // which deleting both copies is the advised remedy.
        if known.fault().is_none() && known.iter().any(|it| it.is_defined()) {
            self.has_lost_pools = true;
        }
        let has_pauses = !kept.is_empty();
        if known.revision > 0 || was_noted {
            tracing::error!(
                MESSAGE_ID = ids::SETTINGS_DAMAGED,
                "the settings have vanished from {}, and {}; to restore pools and hosts: distrilock pool apply FILE",
                files.path(0).display(),
                if has_pauses { "only the pauses stay" } else { "this daemon knows of no pause" }
            );
        }
        if *known != kept {
            self.pieces = pieces(&mut by_name(kept.iter().cloned()), &kept.lists);
            self.moves = Arc::default();
            self.publish(locks, kept);
        }
        if has_pauses {
            // The next round then reads what is written here, or tries again.
            self.trusts_version = false;
            // Without `.distrilock/`, the lock directory may be unmounted or about to be removed.
            if files.has_directory()
                && let Err((_, why)) = rewrite_files(locks)
            {
                tracing::debug!("the pauses are not written yet: {why}");
            }
        }
    }

    /// Stores the policies again that a daemon of 0.4 has dropped. They are in force here already.
    fn write_policies(&mut self, locks: &Arc<Locks>) {
        self.trusts_version = false;
        match rewrite_files(locks) {
            Ok(()) => self.lacks_policies = false,
            Err((_, why)) => tracing::debug!("the policies are not written again yet: {why}"),
        }
    }

    fn publish(&mut self, locks: &Arc<Locks>, table: SettingsTable) {
        if table.iter().any(|it| it.is_defined()) {
            self.has_lost_pools = false;
        }
        self.next_end_unix_ms = table.next_end_unix_ms();
        locks.set_name_settings(table, |table| {
            let listing = Listing { table, pieces: Arc::clone(&self.pieces), moves: Arc::clone(&self.moves) };
            // A large one takes too long to drop under the lock.
            let _old = std::mem::replace(&mut *locked(&self.listing), listing);
        });
    }

    /// Refuses all new grants with this `fault`, because any name may be paused.
    fn refuse_all(&mut self, locks: &Arc<Locks>, fault: String) {
        self.lacks_policies = false;
        let known = locks.name_settings.current();
        if known.fault() != Some(&fault) {
            tracing::error!(MESSAGE_ID = ids::SETTINGS_DAMAGED, "nothing new is granted: {fault}");
            self.publish(locks, SettingsTable::clone(&known).with_fault(Some(fault)));
        }
    }
}

/// Takes a [`RevisionLock`], where the file system needs one. If it cannot be had, no change would
/// wait for this daemon. That is an error once the directory has settings.
fn lock_revisions(lock_dir: &LockDirectory) -> io::Result<Option<RevisionLock>> {
    let lock = membership::lock_revisions(lock_dir)?;
    if lock.is_none() && lock_dir.network().is_none() && SettingsFiles::new(&lock_dir.dir).version()?.is_some() {
        return Err(io::Error::other(
            "this daemon can neither write nor lock that directory, so changes of the settings would not wait for it",
        ));
    }
    Ok(lock)
}

/// Makes a change that edits nothing. Like every change, it puts back the pauses and policies that
/// this daemon knows and the files have lost.
fn rewrite_files(locks: &Locks) -> Result<(), Refused> {
    write::change(locks, clock::now(), DAEMON, &Scope::Any, &[], |_, _, _| Ok(EndedByAuthor::default()))?;
    Ok(())
}

/// Whether a running daemon has read some settings. True as well if the daemons cannot be listed.
fn others_may_know_settings(locks: &Locks) -> bool {
    match membership::live_daemons(&locks.storage.lock_dir) {
        Ok(daemons) => daemons.iter().any(|daemon| daemon.settings_revision > 0),
        Err(_) => true,
    }
}
