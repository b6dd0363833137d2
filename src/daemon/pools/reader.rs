//! [`Reader`]: polls the files of the settings, puts changes in force at this daemon, and confirms
//! their revision to the other daemons.
//!
//! The settings are stored in two copies. If both are damaged, any lock may be paused, so all are
//! refused until somebody runs `pool apply` or deletes both. Deleting both removes the pools and
//! hosts, and is logged. With either remedy, running daemons keep the pauses that they know.
//!
//! A daemon that finds the settings gone at its start logs that. If another one runs that has read
//! them, the new one refuses all locks until that one has noticed the loss.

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
use super::settings_file::SettingsFiles;
use super::settings_file::{Content, Copies, FileVersion};
use super::settings_table::SettingsTable;
use super::stored::{Notes, is_of_earlier_release};
use super::{edit, write};
use crate::base::clock::{self, now_ms};
use crate::base::sync::locked;
use crate::base::wall_clock::unix_ms;
use crate::daemon::locks::Locks;
use crate::daemon::membership;
use crate::daemon::membership::unlisted_daemons::RevisionLock;
use crate::limits::{SETTINGS_FAULT_AFTER_MS, SETTINGS_NETWORK_POLL_MS, SETTINGS_POLL_MS, SETTINGS_RETRY_MS};
use crate::pool_rules::moved_member::DAEMON;
use crate::systemd::ids;

/// What is known of the files.
#[derive(Debug, Default)]
pub(super) struct Reader {
    /// The version that was read last, if there were files.
    version: Option<FileVersion>,
    /// The version of the second copy, where that is cheap to know.
    copy_version: Option<FileVersion>,
    /// Whether an unchanged version proves unchanged content. That takes a second reading, since a
    /// write within the same tick of the file system's clock may leave the version as it was.
    is_settled: bool,
    /// When the last successful poll began. `None` makes the next failure count at once.
    known_ms: Option<u64>,
    /// When the next pause ends by itself.
    next_end_unix_ms: Option<u64>,
    /// The pauses of the settings that are over by this host's clock, which may yet be set back.
    ended: EndedPauses,
    /// The moves in the settings that were read last.
    moves: Arc<Moves>,
    /// Stands in for a keeper file that cannot be created.
    revision_lock: Option<RevisionLock>,
    /// The large names of those settings, cut up for listings.
    pieces: Arc<Pieces>,
    /// The table before the present one. The next table takes over its lists of members, since
    /// copying and freeing thousands of them would be most of the cost of a pause.
    spare: Option<Arc<SettingsTable>>,
    /// What is in force, for sessions, which cannot wait for the reader.
    pub(super) listing: Arc<Mutex<Listing>>,
    /// A daemon of 0.4 has dropped policies from the files.
    lacks_policies: bool,
    /// Exactly one of the two copies is whole.
    pub(super) has_bad_copy: bool,
    /// Pools or lists of hosts have vanished with the files, and none has been set since.
    pub(super) has_lost_pools: bool,
}

impl Reader {
    /// Polls for changes, puts them in force, and confirms them. Returns the pause until the next
    /// round.
    pub(super) fn round(&mut self, locks: &Arc<Locks>) -> Duration {
        let lock_dir = &locks.storage.lock_dir;
        let begun_ms = now_ms();
        // In this order, a change either is read by the poll or waits for this daemon.
        let polled = self.register(locks).and_then(|()| self.poll(locks));
        match &polled {
            Ok(()) => self.known_ms = Some(begun_ms),
            // The lock directory itself is inaccessible, so calls on lock files fail too, and say
            // why. They may work again before the next round, so the known settings stay.
            Err(_) if self.known_ms.is_some() && !lock_dir.is_searchable() => {}
            // A brief failure refuses nobody.
            Err(_) if self.known_ms.is_some_and(|known_ms| begun_ms - known_ms < SETTINGS_FAULT_AFTER_MS) => {}
            Err(error) => {
                let path = SettingsFiles::new(&lock_dir.dir).path(0);
                let fault = format!("cannot read {}, so any lock may be paused: {error}", path.display());
                self.fail(locks, format!("{fault}; run distrilock doctor on the daemon's host"));
                self.is_settled = false;
            }
        }
        let table = locks.name_settings.current();
        self.apply_clock(locks, &table);
        let is_on_network = lock_dir.network().is_some();
        if polled.is_ok() && is_on_network {
            locks.settings_checked(Moment(begun_ms));
        }
        if let Some(keeper_file) = locks.keeper_file.get() {
            keeper_file.confirm_settings(table.revision);
        }
        if let Some(revision_lock) = &self.revision_lock {
            revision_lock.confirm(table.revision);
        }
        let every_ms = if is_on_network {
            SETTINGS_NETWORK_POLL_MS
        } else if polled.is_err() {
            SETTINGS_RETRY_MS
        } else {
            SETTINGS_POLL_MS
        };
        // The next round comes sooner if a pause ends before it.
        let to_end_ms = self.next_end_unix_ms.map_or(u64::MAX, |end_ms| end_ms.saturating_sub(unix_ms()));
        Duration::from_millis((begun_ms + every_ms).saturating_sub(now_ms()).min(to_end_ms))
    }

    /// Ends the pauses whose time is over, and takes up again those whose time is not.
    fn apply_clock(&mut self, locks: &Arc<Locks>, table: &SettingsTable) {
        let now_ms = unix_ms();
        let has_ended = self.next_end_unix_ms.is_some_and(|end_ms| end_ms <= now_ms);
        let was_wrong = self.ended.is_any_in_force(now_ms);
        if !has_ended && !was_wrong {
            return;
        }
        let mut names = by_name(table.iter().cloned());
        if was_wrong {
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
        self.moves = Arc::new(Moves::of(&names, notes.departures, revision));
        self.ended = notes.ended;
        // The daemon that has taken them for ended may have had a wrong clock.
        self.ended.restore(&mut names, now_ms);
        self.pieces = pieces(&mut names, &lists);
        self.ended.collect(&mut names, now_ms);
        self.publish(locks, SettingsTable::with_lists(revision, names.into_values(), lists, now_ms));
    }

    /// Makes the next round read the files, because this daemon may have changed them.
    pub(super) fn unsettle(&mut self) {
        self.is_settled = false;
    }

    /// Makes changes wait for this daemon: by its keeper file if possible, and otherwise by a lock.
    fn register(&mut self, locks: &Arc<Locks>) -> io::Result<()> {
        let lock_dir = &locks.storage.lock_dir;
        // Without `.distrilock/`, the lock directory may be unmounted.
        if locks.lacks_keeper_file() && SettingsFiles::new(&lock_dir.dir).has_directory() {
            locks.renew_keeper_file();
        }
        if !locks.lacks_keeper_file() {
            self.revision_lock = None;
        } else if self.revision_lock.is_none() {
            match membership::lock_revisions(lock_dir) {
                Ok(lock) => self.revision_lock = lock,
                Err(error) => {
                    // Without a keeper file or this lock, changes may have completed without
                    // waiting for this daemon. So this failure gets no grace period.
                    self.known_ms = None;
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
        let is_same = version == self.version && copy_version == self.copy_version;
        if is_same && self.is_settled {
            return Ok(());
        }
        let copies = match version {
            Some(_) => files.read()?,
            // Missing files read as empty settings of revision 0.
            None => Copies { content: Some(Content::default()), bad: None },
        };
        self.version = version;
        self.copy_version = copy_version;
        self.is_settled = is_same || version.is_none();
        let known = locks.name_settings.current();
        match &copies.content {
            Some(content) if content.revision == 0 => {
                // There are no settings. That is expected after damaged copies were deleted, or
                // both were deleted while no daemon ran. But if this daemon has never read any and
                // another one has, that one knows pauses and is about to write them again. Refuse
                // all locks until then.
                let is_unexplained_loss = known.revision == 0
                    && known.fault() != Some(&files.damage())
                    && files.have_vanished()
                    && others_may_know_settings(locks);
                if is_unexplained_loss {
                    self.is_settled = false;
                    self.fail(locks, files.loss());
                } else {
                    let was_noted = version.is_none() && files.clear_note();
                    self.without_files(locks, was_noted);
                }
            }
            Some(content) if content.revision == known.revision && known.fault().is_none() => {
                // Nothing has changed. Still search again for holders on hosts that are no longer
                // listed: a request may have been checked before the last change, and granted after
                // the search that followed it.
                locks.enforce_hosts();
            }
            Some(content) => self.load(locks, content, &known),
            None => self.fail(locks, files.damage()),
        }
        if self.lacks_policies {
            self.write_policies(locks);
        }
        // A bad copy counts only at the second reading of a version. At the first, a writer may
        // have written one copy and not yet the other.
        self.has_bad_copy = is_same && copies.bad.is_some() && copies.content.is_some();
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

    /// Parses a whole copy, and puts it in force in place of the `known` table.
    fn load(&mut self, locks: &Arc<Locks>, content: &Content, known: &Arc<SettingsTable>) {
        let files = SettingsFiles::new(&locks.storage.lock_dir.dir);
        let spare = self.spare.take().and_then(Arc::into_inner);
        let Some((mut names, notes, unchanged)) = parse_whole(content, known, spare) else {
            self.fail(locks, files.damage());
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

    /// Handles a directory without settings. If it had some, the pauses that this daemon knows stay
    /// in force, and it writes them again for the daemons that start later. `was_noted` says that
    /// the note beside the files showed that there were settings.
    fn without_files(&mut self, locks: &Arc<Locks>, was_noted: bool) {
        let files = SettingsFiles::new(&locks.storage.lock_dir.dir);
        let known = locks.name_settings.current();
        self.lacks_policies = false;
        let kept = SettingsTable::new(0, edit::only_pauses(known.iter()), unix_ms());
        self.has_lost_pools |= known.fault().is_none() && known.iter().any(|it| it.is_defined());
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
            self.is_settled = false;
            // Without `.distrilock/`, the lock directory may be unmounted or about to be removed.
            if files.has_directory()
                && let Err((_, why)) =
                    write::change(locks, clock::now(), DAEMON, &Scope::Any, &[], |_, _, _| Ok(EndedByAuthor::default()))
            {
                tracing::debug!("the pauses are not written yet: {why}");
            }
        }
    }

    /// Stores the policies again that a daemon of 0.4 has dropped. They are in force here already.
    fn write_policies(&mut self, locks: &Arc<Locks>) {
        self.is_settled = false;
        match write::change(locks, clock::now(), DAEMON, &Scope::Any, &[], |_, _, _| Ok(EndedByAuthor::default())) {
            Ok(_) => self.lacks_policies = false,
            Err((_, why)) => tracing::debug!("the policies are not written again yet: {why}"),
        }
    }

    /// Gives a table to `locks`, and to the sessions that list the settings.
    fn publish(&mut self, locks: &Arc<Locks>, table: SettingsTable) {
        self.has_lost_pools &= !table.iter().any(|it| it.is_defined());
        self.next_end_unix_ms = table.next_end_unix_ms();
        locks.set_name_settings(table, |table| {
            let listing = Listing { table, pieces: Arc::clone(&self.pieces), moves: Arc::clone(&self.moves) };
            // A large one takes too long to drop under the lock.
            let _old = std::mem::replace(&mut *locked(&self.listing), listing);
        });
    }

    /// Refuses all new grants with this `fault`, because any name may be paused.
    fn fail(&mut self, locks: &Arc<Locks>, fault: String) {
        self.lacks_policies = false;
        let known = locks.name_settings.current();
        if known.fault() != Some(&fault) {
            tracing::error!(MESSAGE_ID = ids::SETTINGS_DAMAGED, "nothing new is granted: {fault}");
            self.publish(locks, SettingsTable::clone(&known).with_fault(Some(fault)));
        }
    }
}

/// Whether a running daemon has read some settings. True as well if the daemons cannot be listed.
fn others_may_know_settings(locks: &Locks) -> bool {
    match membership::live_daemons(&locks.storage.lock_dir) {
        Ok(daemons) => daemons.iter().any(|daemon| daemon.settings_revision > 0),
        Err(_) => true,
    }
}
