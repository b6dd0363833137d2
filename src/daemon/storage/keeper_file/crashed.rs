//! [`Crashed`]: decides from the keeper files whether daemons were killed together with their
//! keepers, and how long their holders may still work. A daemon asks that when it starts.
//!
//! A host that loses power leaves the same files, whether it boots again or a standby takes over
//! its volume. Nothing tells those two apart, since a standby may have the same host name.

use std::fs::File;
use std::io;
use std::path::PathBuf;

use rustix::io::Errno;

use super::record::{BootMoment, KeeperRecord, OtherKeeperFile};
use crate::base::clock;
use crate::daemon::storage::daemon_dir::{self, KEEPER_PREFIX, KEPT_PREFIX, is_no_file, is_one_of};
use crate::daemon::storage::lock_directory::LockDirectory;
use crate::daemon::storage::roster::orphaned_name_lists;
use crate::daemon::storage::withheld::WithheldNames;
use crate::limits::{CRASH_DELAY_MS_MAX, CRASH_DELAY_UNKNOWN_MS};
use distrilock_engine::time::{Millis, Moment};

/// What the daemons that were killed together with their keepers have left behind.
#[derive(Debug)]
pub(crate) struct Crashed {
    /// The files to delete once their holders have stopped.
    paths: Vec<PathBuf>,
    /// The duration for which their holders may still work.
    delay: Millis,
    /// The duration for which those holders may still work whose names the roster may lack.
    pub unlisted_delay: Millis,
    /// A daemon with such holders may have run on this host, so this daemon may be its replacement.
    is_of_this_host: bool,
}

/// What is known of one such daemon. The fields mean the same as in [`Crashed`].
#[derive(Clone, Copy, Debug)]
struct Crash {
    delay: Millis,
    unlisted_delay: Millis,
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
    /// An unlocked keeper file shows a crash. One that cannot be read may be unlocked, and counts
    /// as a crash too.
    #[must_use]
    pub(crate) fn find(lock_dir: &LockDirectory) -> Option<Self> {
        let own = KeeperRecord::of_this_process(Millis::ZERO);
        let mut roster = RosterState::Unreliable;
        let mut orphaned_lists = Vec::new();
        // After an error the roster counts as unreliable, which only withholds more names.
        if lock_dir.roster.shows_own_names()
            && let Ok(lists) = orphaned_name_lists(lock_dir)
        {
            if lists.is_empty() {
                roster = RosterState::Complete;
            }
            orphaned_lists = lists;
        }

        let mut crashed =
            Self { paths: Vec::new(), delay: Millis::ZERO, unlisted_delay: Millis::ZERO, is_of_this_host: false };
        // A file that was listed before an error still counts: it may ask for a longer wait than
        // the one that we assume for the error.
        let mut names = Vec::new();
        if let Err(error) = lock_dir.dir.collect_names(&[KEEPER_PREFIX, KEPT_PREFIX], &mut names) {
            crashed.add_unreadable(&error);
        }
        for name in names {
            match OtherKeeperFile::read(&lock_dir.dir, &name) {
                // Its daemon or keeper lives, or it is being created or removed.
                Ok(found) if found.is_locked || found.bytes.is_empty() => {}
                Ok(found) => {
                    crashed.add(Crash::new(lock_dir, found, &own, roster));
                    crashed.paths.push(lock_dir.dir.path.join(name));
                }
                Err(error) => crashed.add_unreadable(&error),
            }
        }

        if crashed.paths.is_empty() {
            if crashed.delay == Millis::ZERO {
                return None;
            }
        } else {
            for list in orphaned_lists {
                crashed.paths.push(lock_dir.dir.path.join(list));
            }
        }
        Some(crashed)
    }

    /// The longest wait counts, up to a limit: anyone who can write the directory can forge the
    /// file that states it.
    fn add(&mut self, crash: Crash) {
        self.delay = self.delay.max(crash.delay.min(Millis(CRASH_DELAY_MS_MAX)));
        self.unlisted_delay = self.unlisted_delay.max(crash.unlisted_delay.min(Millis(CRASH_DELAY_MS_MAX)));
        if crash.is_of_this_host && crash.unlisted_delay > Millis::ZERO {
            self.is_of_this_host = true;
        }
    }

    /// Assumes that a daemon of this host has crashed and its clients still work, because a file
    /// that would show that, or its directory, cannot be read.
    ///
    /// Two kinds of `error` do not count. What is gone, or is no regular file, is no daemon's file.
    /// And if it belongs to another user's daemon, this one could never tell whether that lives.
    fn add_unreadable(&mut self, error: &io::Error) {
        let is_forbidden = is_one_of(error, &[Errno::ACCESS, Errno::PERM, Errno::ROFS]);
        if is_no_file(error) || is_forbidden {
            return;
        }
        tracing::warn!("cannot tell whether holders of a killed daemon still work, so assuming it: {error}");
        self.add(Crash {
            delay: Millis(CRASH_DELAY_UNKNOWN_MS),
            unlisted_delay: Millis(CRASH_DELAY_UNKNOWN_MS),
            is_of_this_host: true,
        });
    }

    /// Makes this daemon grant nothing that the dead daemons may have held, for the `delay` in
    /// which their clients may still work. Call it before the first grant.
    ///
    /// The replacement of a dead daemon holds back every name, since others may have deleted its
    /// lock files by now. Other hosts may find the crash weeks later, so they hold back only the
    /// names whose lock files exist, unless those cannot be listed.
    pub(crate) fn withhold(&self, lock_dir: &LockDirectory, delay: Millis) {
        let listed = lock_dir.lock_names().and_then(Iterator::collect);
        let all = self.is_of_this_host || listed.is_err();
        let names = WithheldNames { with_files: listed.unwrap_or_default(), all };
        lock_dir.withheld.begin(names, clock::now() + delay);
    }

    /// Sleeps until the dead daemons' clients have stopped, and then deletes the files that show
    /// the crashes. No unused lock file may be deleted before: a daemon that starts learns from
    /// them which names to hold back.
    pub(crate) fn outwait(self) {
        std::thread::sleep(clock::duration(self.delay));
        for path in &self.paths {
            daemon_dir::remove(path);
        }
    }
}

impl Crash {
    /// `own` is the record of this process, with its host and boot ID.
    fn new(lock_dir: &LockDirectory, found: OtherKeeperFile, own: &KeeperRecord, roster: RosterState) -> Self {
        let mut record = match found.content {
            Some(record) => record,
            // The file is damaged, or was written on a full disk.
            None => KeeperRecord::of_this_process(Millis(CRASH_DELAY_UNKNOWN_MS)),
        };
        let is_local = lock_dir.network().is_none();
        let is_of_this_host = is_local || record.host == own.host;

        // A local roster is not synced, so only the kernel that has cached it knows all its names.
        // The note of the death keeps this, in case the volume returns to that kernel.
        let is_of_this_boot = !own.boot.is_empty() && record.boot == own.boot;
        if is_local && !is_of_this_boot {
            record.in_roster = false;
        }

        let died_by = date_death(&mut record, &found.file, &own.boot);
        let dead_for = clock::now().since(died_by);
        let delay = record.delay().saturating_sub(dead_for);

        let is_in_roster = record.in_roster && roster == RosterState::Complete;
        let unlisted_delay = if is_in_roster { Millis::ZERO } else { delay };
        Self { delay, unlisted_delay, is_of_this_host }
    }
}

/// Returns a moment by which the daemon that left this unlocked `file` had died: when the file was
/// first found so during this boot. The wait for its clients counts from then. If that moment is
/// now, it is noted in the file, so that later daemons do not start the wait over.
///
/// A different boot ID in the record does not date the death: a standby may have been up for
/// months, and a container can get a new ID while the host's clock goes on.
fn date_death(record: &mut KeeperRecord, file: &File, own_boot: &str) -> Moment {
    if let Some(found) = &record.found
        && found.boot == own_boot
        && !own_boot.is_empty()
    {
        return found.at;
    }
    record.found = Some(BootMoment { boot: own_boot.to_owned(), at: clock::now() });
    // If this fails, the next daemon that starts waits longer.
    let _ = record.write(file);
    if record.boot != own_boot {
        // The dead daemon's kernel has to learn that the volume was elsewhere, even if this host
        // loses power too.
        let _ = file.sync_data();
    }
    clock::now()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::daemon::storage::daemon_dir::DaemonDir;
    use crate::daemon::storage::mount::Mount;
    use crate::daemon::storage::network::Network;
    use crate::limits::FOLDER_ENTRIES_MAX;

    /// `.distrilock/` has one entry more than a daemon examines. That may be the file of a killed
    /// daemon, so one that starts assumes a crash.
    #[test]
    fn a_listing_that_is_cut_short_counts_as_a_crash() {
        let directory = tempfile::tempdir().unwrap();
        let lock_dir = LockDirectory::new(directory.path().into());
        lock_dir.dir.create().unwrap();
        // Links are made much faster than files.
        let original = directory.path().join("original");
        File::create(&original).unwrap();
        for number in 0..FOLDER_ENTRIES_MAX {
            std::fs::hard_link(&original, lock_dir.dir.path.join(number.to_string())).unwrap();
        }
        assert!(Crashed::find(&lock_dir).is_none());

        std::fs::hard_link(&original, lock_dir.dir.path.join("one-more")).unwrap();
        let crashed = Crashed::find(&lock_dir).unwrap();
        assert_eq!(crashed.unlisted_delay, Millis(CRASH_DELAY_UNKNOWN_MS));
    }

    /// The volume goes to a standby, and returns during the wait to the first host, which has not
    /// booted again. Its cache of the roster is gone all the same.
    #[test]
    fn a_roster_that_was_under_another_kernel_is_never_trusted_again() {
        let directory = tempfile::tempdir().unwrap();
        let lock_dir = LockDirectory::new(directory.path().into());
        lock_dir.dir.create().unwrap();
        let record_of = |boot: &str| KeeperRecord {
            boot: boot.to_owned(),
            delay_ms: CRASH_DELAY_MS_MAX,
            in_roster: true,
            ..KeeperRecord::default()
        };
        let name = format!("{KEEPER_PREFIX}dead");
        let withholds_all_under = |boot: &str| {
            let found = OtherKeeperFile::read(&lock_dir.dir, &name).unwrap();
            Crash::new(&lock_dir, found, &record_of(boot), RosterState::Complete).unlisted_delay > Millis::ZERO
        };
        std::fs::write(lock_dir.dir.path.join(&name), record_of("first").to_line().unwrap()).unwrap();
        assert_eq!(["first", "standby", "first", "first"].map(withholds_all_under), [false, true, true, true]);

        // Two kernels that hide their boot IDs need not be the same.
        std::fs::write(lock_dir.dir.path.join(&name), record_of("").to_line().unwrap()).unwrap();
        assert!(withholds_all_under(""));
    }

    /// On a file server, only a daemon of the dead one's host may be its replacement, which holds
    /// back every name.
    #[test]
    fn a_crash_on_a_file_server_is_of_the_host_that_its_record_names() {
        let directory = tempfile::tempdir().unwrap();
        let network = Network::new(&Mount::Local, 0o700, None, None);
        let lock_dir = LockDirectory::on(DaemonDir::new(directory.path(), &Mount::Local), Some(network));
        lock_dir.dir.create().unwrap();
        let record_of = |host: &str| KeeperRecord { host: host.to_owned(), ..KeeperRecord::default() };
        for (host, is_of_this_host) in [("here", true), ("there", false)] {
            let name = format!("{KEEPER_PREFIX}{host}");
            std::fs::write(lock_dir.dir.path.join(&name), record_of(host).to_line().unwrap()).unwrap();
            let found = OtherKeeperFile::read(&lock_dir.dir, &name).unwrap();
            let crash = Crash::new(&lock_dir, found, &record_of("here"), RosterState::Complete);
            assert_eq!(crash.is_of_this_host, is_of_this_host, "{host}");
        }
    }
}
