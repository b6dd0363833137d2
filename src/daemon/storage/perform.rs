//! Carries out a file operation, and decides whether a lock that it has taken may be granted.
//!
//! If a daemon is killed together with its keeper, the kernel frees its locks while its holders may
//! still be working. Such a name is *withheld* until they have had time to stop. To the engine, it
//! looks like a name that another process holds.

use std::io;

use super::daemon_dir::ROSTER;
use super::local::LocalExecutor;
use super::lock_directory::LockDirectory;
use super::lock_file::{OpenFile, Performed};
use super::network::executor::NetworkExecutor;
use super::open_watch::OpenWatch;
use super::pool::Search;
use super::roster;
use distrilock_engine::fault::{Fault, Operation};
use distrilock_engine::pool::places_of;
use distrilock_engine::{FileOp, Outcome};
use distrilock_protocol::name::LockName;

impl LockDirectory {
    /// Carries out one operation on a name's lock file. `file` is that file if it is open already.
    /// Returns the file, if it is open afterwards, and the outcome.
    ///
    /// On a local file system this takes microseconds, unless the operation takes a fence.
    #[must_use]
    pub(crate) fn perform(&self, name: &LockName, op: FileOp, file: Option<OpenFile>) -> (Option<OpenFile>, Outcome) {
        let Performed { file, outcome, .. } = self.perform_with_details(name, op, file, None);
        (file, outcome)
    }

    /// An operation that takes members or slots of a pool needs a `search`, which chooses them.
    #[must_use]
    pub(crate) fn perform_with_details(
        &self,
        name: &LockName,
        op: FileOp,
        file: Option<OpenFile>,
        search: Option<&Search<'_>>,
    ) -> Performed {
        let is_try = op.tries();
        let is_peek = op == FileOp::Peek;
        let is_local = self.network().is_none();

        if (is_try || is_peek) && self.is_known_withheld(name, op, file.as_ref()) {
            let outcome = if is_peek { Outcome::Peeked { locked: true } } else { Outcome::Refused };
            return Performed::plain(file, outcome);
        }

        // If a few tests show that a pool has nothing for us, we save the cost of a full take.
        if is_local
            && let Some(open_file) = &file
            && let Some(search) = search
            && open_file.lacks_members(op, search)
        {
            return Performed::plain(file, Outcome::Refused);
        }

        // While a dead daemon's client may work under the name, its file is closed but not deleted:
        // it shows a daemon that starts later which name to hold back.
        if op == FileOp::Retire && is_local && self.roster.withheld_for(name).is_some() {
            drop(file);
            return Performed::plain(None, Outcome::Unlocked { file_gone: false });
        }

        let is_probe = matches!(op, FileOp::Probe(_) | FileOp::ProbeFence(_));
        if is_probe || is_try {
            // Both can lead to a grant (I3), and after a probe it comes without a call of `admit`.
            // So the roster must learn here how long our holders need to stop if this daemon dies.
            // The write fails only if the file server has dropped the roster. The lock is then lost
            // as well, so the error needs no report of its own.
            let _ = roster::write_delay(self);
        }

        // The roster is read after the file. Linux shows a daemon as dead before it frees that
        // daemon's lock files, so if we find the file free, we also find the death (decision 45).
        let mut performed = self.execute(name, op, file, search);
        match &performed.outcome {
            Outcome::Locked | Outcome::Fenced(_) | Outcome::Taken { .. } if is_try => {
                if let Some(locked_file) = &mut performed.file
                    && let Some(refusal) = self.reason_not_to_grant(name, locked_file)
                {
                    performed = self.undo_try(name, op, performed);
                    performed.outcome = refusal;
                }
            }
            // Another process has the lock, even if the watch has not seen it open the file.
            Outcome::Refused | Outcome::Disagrees(_) => {
                if let Some(file) = &performed.file
                    && let Some(extras) = &file.extras
                    && let Some(watch) = &extras.open_watch
                {
                    watch.end();
                }
            }
            Outcome::Peeked { locked: false } => {
                performed.outcome = match roster::admit(self, name, None) {
                    Ok(is_free) => Outcome::Peeked { locked: !is_free },
                    Err(error) => self.roster_failed(&error),
                };
            }
            _ => {}
        }
        performed
    }

    /// Returns whether only this daemon uses a lock file, so that its turn with the lock need not
    /// end. Call it each time that a turn is due to end. The first call begins to watch the file.
    pub(crate) fn check_is_private(&self, file: &mut OpenFile) -> bool {
        // The kernel does not report what other hosts open.
        if self.network().is_some() {
            return false;
        }
        let extras = file.extras.get_or_insert_default();
        if extras.open_watch.is_none() {
            match self.open_watcher.watch(file.path.as_bytes()) {
                Ok(watch) => extras.open_watch = Some(watch),
                Err(errno) => tracing::trace!("a busy lock file is not watched: {errno}"),
            }
        }
        extras.open_watch.as_mut().is_some_and(OpenWatch::check_is_private)
    }

    /// A lock that this takes must not be granted yet: the caller still has to check whether
    /// clients of a dead daemon may work under the name.
    fn execute(&self, name: &LockName, op: FileOp, file: Option<OpenFile>, search: Option<&Search<'_>>) -> Performed {
        let performed = match self.network() {
            Some(network) => NetworkExecutor::new(self, network, name, file).perform(op, search),
            None => LocalExecutor::new(self, name, file).perform(op, search),
        };
        // The keeper must know of a lock before the engine grants it.
        if let Some(file) = &performed.file {
            file.publish_lock();
        }
        performed
    }

    /// If this is true, a try or a peek can be answered without touching the lock file.
    fn is_known_withheld(&self, name: &LockName, op: FileOp, file: Option<&OpenFile>) -> bool {
        // These names were withheld when this daemon started, for a dead daemon that the roster
        // does not show. That applies only while we do not have the name's file open.
        if file.is_none() && self.withheld.time_left(name).is_some() {
            return true;
        }
        // A refused try has to leave the file unlocked, unless it joins holders of slots. So a
        // locked file needs the full operation, after which the roster is asked anyway.
        let is_locked = file.is_some_and(OpenFile::is_locked);
        let refusal_must_unlock = is_locked && !op.joins();
        if refusal_must_unlock {
            return false;
        }
        roster::is_delayed(self, name)
    }

    /// Returns the outcome that the engine gets instead, if a file that a try has just locked must
    /// not be granted.
    fn reason_not_to_grant(&self, name: &LockName, file: &mut OpenFile) -> Option<Outcome> {
        // This lists the name as in use by us, and looks for a dead daemon that had it in use.
        match roster::admit(self, name, Some(file)) {
            Ok(true) => {}
            Ok(false) => return Some(Outcome::Refused),
            Err(error) => return Some(self.roster_failed(&error)),
        }
        // The calls on the roster take time. If the file server's lease has expired meanwhile,
        // another host may have the lock, so this check comes last.
        if let Some(network) = self.network()
            && !network.is_unbroken_since(file.epoch)
        {
            return Some(Outcome::Disturbed);
        }
        None
    }

    /// Unlocks what `tried` has locked and must not be granted, since nobody else would release it.
    /// The caller replaces the outcome in the result.
    fn undo_try(&self, name: &LockName, op: FileOp, mut tried: Performed) -> Performed {
        // If the take has joined other holders, their slots are locked through the same file and
        // must stay locked (I2). Only the new slots are given back.
        if op.joins()
            && let Some((total, _)) = op.slots()
            && let Outcome::Taken { slots, .. } = &tried.outcome
        {
            for span in places_of(slots).iter() {
                let give = FileOp::Give { of: total, first: span.start, count: span.end - span.start };
                // The outcome is ignored: slots that stay locked are granted to nobody.
                let given = self.execute(name, give, tried.file, None);
                tried.file = given.file;
            }
            return tried;
        }

        let mut unlocked = self.execute(name, FileOp::Unlock, tried.file, None);
        unlocked.gone_while_held = tried.gone_while_held;
        unlocked
    }

    /// Without the roster, an operation cannot tell whether a dead daemon's client still works
    /// under the name, so it fails.
    fn roster_failed(&self, error: &io::Error) -> Outcome {
        let path = self.dir.path.join(ROSTER);
        Outcome::Failed(Fault::io(Operation::Read, path.to_string_lossy(), error))
    }
}
