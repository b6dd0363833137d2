//! [`Crashed`]: decides from the keeper files whether daemons were killed together with their
//! keepers, and how long their holders may still work. A daemon asks that when it starts.

use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use rustix::io::Errno;

use super::record::{BootMoment, KeeperRecord, OtherKeeperFile};
use crate::base::clock::now_ms;
use crate::daemon::storage::daemon_dir::{self, KEEPER_PREFIX, KEPT_PREFIX, is_no_file, is_one_of};
use crate::daemon::storage::lock_directory::Files;
use crate::daemon::storage::roster::orphaned_name_lists;
use crate::daemon::storage::withheld::WithheldNames;
use crate::limits::{CRASH_DELAY_MS_MAX, CRASH_DELAY_UNKNOWN_MS};

/// What the daemons that were killed together with their keepers have left behind.
#[derive(Debug)]
pub(crate) struct Crashed {
    /// The files to delete once their holders have stopped.
    paths: Vec<PathBuf>,
    /// The duration for which their holders may still work.
    delay_ms: u64,
    /// The duration for which those holders may still work whose names the roster may lack.
    pub unlisted_ms: u64,
    /// A daemon with such holders may have run on this host, so this daemon may be its replacement.
    is_of_this_host: bool,
}

/// What is known of one such daemon. The fields mean the same as in [`Crashed`].
#[derive(Clone, Copy, Debug)]
struct Crash {
    delay_ms: u64,
    unlisted_ms: u64,
    is_of_this_host: bool,
}

/// Whether the roster can be trusted to have every daemon that has joined it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RosterState {
    Complete,
    /// This daemon is not in it or cannot read it, or it has lost records.
    Unreliable,
}

impl Crashed {
    /// Looks for daemons that were killed together with their keepers, and returns `None` if there
    /// are none. A keeper file that cannot be read may be that of such a daemon, and counts as one.
    #[must_use]
    pub(crate) fn find(files: &Files) -> Option<Self> {
        let own = KeeperRecord::of_this_process(0);
        let mut roster = RosterState::Unreliable;
        let mut orphaned_lists = Vec::new();
        // After an error the roster counts as unreliable, which only withholds more names.
        if files.roster.shows_own_names()
            && let Ok(lists) = orphaned_name_lists(files)
        {
            if lists.is_empty() {
                roster = RosterState::Complete;
            }
            orphaned_lists = lists;
        }

        let mut crashed = Self { paths: Vec::new(), delay_ms: 0, unlisted_ms: 0, is_of_this_host: false };
        let names = match files.dir.names(&[KEEPER_PREFIX, KEPT_PREFIX]) {
            Ok(names) => names,
            Err(error) => {
                crashed.add_unreadable(&error);
                Vec::new()
            }
        };
        for name in names {
            match OtherKeeperFile::read(&files.dir, &name) {
                // Its daemon or keeper lives, or it is being created or removed.
                Ok(found) if found.is_locked || found.bytes.is_empty() => {}
                Ok(found) => {
                    crashed.add(Crash::of(files, found, &own, roster));
                    crashed.paths.push(files.dir.path.join(name));
                }
                Err(error) => crashed.add_unreadable(&error),
            }
        }

        if crashed.paths.is_empty() {
            if crashed.delay_ms == 0 {
                return None;
            }
        } else {
            for list in orphaned_lists {
                crashed.paths.push(files.dir.path.join(list));
            }
        }
        Some(crashed)
    }

    /// Adds a dead daemon. The longest delay counts, up to a limit: anyone who can write the
    /// directory can forge a keeper file.
    fn add(&mut self, crash: Crash) {
        self.delay_ms = self.delay_ms.max(crash.delay_ms.min(CRASH_DELAY_MS_MAX));
        self.unlisted_ms = self.unlisted_ms.max(crash.unlisted_ms.min(CRASH_DELAY_MS_MAX));
        if crash.is_of_this_host && crash.unlisted_ms > 0 {
            self.is_of_this_host = true;
        }
    }

    /// Assumes a crash on this host, because a keeper file or their directory cannot be read.
    ///
    /// Two kinds of `error` do not count. What is gone, or is no regular file, is no keeper file.
    /// And if it belongs to another user's daemon, this one could never tell whether that lives.
    fn add_unreadable(&mut self, error: &io::Error) {
        let is_forbidden = is_one_of(error, &[Errno::ACCESS, Errno::PERM, Errno::ROFS]);
        if is_no_file(error) || is_forbidden {
            return;
        }
        tracing::warn!("cannot tell whether holders of a killed daemon still work, so assuming it: {error}");
        self.add(Crash {
            delay_ms: CRASH_DELAY_UNKNOWN_MS,
            unlisted_ms: CRASH_DELAY_UNKNOWN_MS,
            is_of_this_host: true,
        });
    }

    /// Makes this daemon grant nothing that the dead ones may have held, for the duration
    /// `delay_ms`. Call it before the first grant.
    ///
    /// The replacement of a dead daemon withholds every name, since others may have deleted its
    /// lock files by now. Other hosts may find its keeper file weeks later, so they withhold only
    /// the names whose lock files exist, unless those cannot be listed.
    pub(crate) fn withhold(&self, files: &Files, delay_ms: u64) {
        let listed = files.lock_names().and_then(Iterator::collect);
        let all = self.is_of_this_host || listed.is_err();
        let names = WithheldNames { with_files: listed.unwrap_or_default(), all };
        files.withheld.begin(names, now_ms() + delay_ms);
    }

    /// Waits until the holders have stopped, and deletes the files of their daemons. No lock file
    /// may be collected before: a daemon that starts learns from them which names to withhold.
    pub(crate) fn outwait(self) {
        std::thread::sleep(Duration::from_millis(self.delay_ms));
        for path in &self.paths {
            daemon_dir::remove(path);
        }
    }
}

impl Crash {
    /// Works out from an unlocked keeper file how long the holders of its daemon may still work.
    /// `own` is the record of this process, with its host and boot ID.
    fn of(files: &Files, found: OtherKeeperFile, own: &KeeperRecord, roster: RosterState) -> Self {
        let mut record = match found.content {
            Some(record) => record,
            // The file is damaged, or was written on a full disk.
            None => KeeperRecord::of_this_process(CRASH_DELAY_UNKNOWN_MS),
        };
        let is_local = files.network().is_none();
        let is_of_this_host = is_local || record.host == own.host;

        let died_by_ms = date_death(&mut record, &found.file, &own.boot);
        let dead_for_ms = now_ms().saturating_sub(died_by_ms);
        let delay_ms = record.delay_ms.saturating_sub(dead_for_ms);

        let is_in_roster = record.in_roster && roster == RosterState::Complete;
        let may_have_lost_power = is_local && record.boot != own.boot;
        let unlisted_ms = if !is_in_roster {
            delay_ms
        } else if may_have_lost_power && !record.unused {
            // A local roster is not synced, so a loss of power may have cut it short. That would
            // have been before this host's clock started, so the delay counts from the moment 0.
            record.delay_ms.saturating_sub(now_ms())
        } else {
            0
        };
        Self { delay_ms, unlisted_ms, is_of_this_host }
    }
}

/// Returns a moment by which the daemon of an unlocked keeper file had died: when the file was
/// first found so during this boot. If that is now, it is noted in the file for later daemons.
///
/// A different boot ID in the record does not date the death: a container gets a new one while the
/// host's clock goes on.
fn date_death(record: &mut KeeperRecord, file: &File, own_boot: &str) -> u64 {
    if let Some(found) = &record.found
        && found.boot == own_boot
        && !own_boot.is_empty()
    {
        return found.at_ms;
    }
    record.found = Some(BootMoment { boot: own_boot.to_owned(), at_ms: now_ms() });
    // If this fails, the next daemon that starts waits longer.
    let _ = record.write(file);
    now_ms()
}
