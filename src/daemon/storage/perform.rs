//! Carries out a file operation, and withholds a name under which a dead daemon's holder may still
//! work. The engine takes such a name for one that another process holds.

use std::io;

use super::daemon_dir::ROSTER;
use super::local::LocalExecutor;
use super::lock_directory::Files;
use super::lock_file::{OpenFile, Performed};
use super::network::executor::NetworkExecutor;
use super::pool::Search;
use distrilock_engine::fault::{Fault, Operation};
use distrilock_engine::pool::places_of;
use distrilock_engine::{FileOp, Outcome};
use distrilock_protocol::name::LockName;

impl Files {
    /// Carries out one operation: microseconds on a local file system, unless it takes a fence.
    #[must_use]
    pub(crate) fn perform(&self, name: &LockName, op: FileOp, file: Option<OpenFile>) -> (Option<OpenFile>, Outcome) {
        let Performed { file, outcome, .. } = self.perform_and_look(name, op, file, None);
        (file, outcome)
    }

    /// Carries out one operation, and reports a file that was deleted although it was locked. A
    /// take of a pool has a `search`.
    #[must_use]
    pub(crate) fn perform_and_look(
        &self,
        name: &LockName,
        op: FileOp,
        file: Option<OpenFile>,
        search: Option<&Search<'_>>,
    ) -> Performed {
        let is_peek = op == FileOp::Peek;
        if (op.tries() || is_peek) && self.is_known_withheld(name, op, file.as_ref()) {
            let outcome = if is_peek { Outcome::Peeked { locked: true } } else { Outcome::Refused };
            return Performed { file, outcome, gone_while_held: false, leaves_file: false };
        }
        if let (None, Some(open), Some(search)) = (self.network(), &file, search)
            && open.lacks_members(op, search)
        {
            return Performed { file, outcome: Outcome::Refused, gone_while_held: false, leaves_file: false };
        }
        if op == FileOp::Retire && self.network().is_none() && self.roster.withheld_ms(name).is_some() {
            // The file is only closed: it shows a daemon that starts which name is delayed.
            let outcome = Outcome::Unlocked { file_gone: false };
            return Performed { file: None, outcome, gone_while_held: false, leaves_file: false };
        }
        if matches!(op, FileOp::Probe(_) | FileOp::ProbeFence(_)) || op.tries() {
            // A holder may enter without another admission. If this fails, the lock is lost too.
            let _ = self.write_roster_delay();
        }
        let mut performed = self.execute(name, op, file, search);
        match &performed.outcome {
            Outcome::Locked | Outcome::Fenced(_) | Outcome::Taken { .. } if op.tries() => {
                if let Some(refusal) = performed.file.as_mut().and_then(|file| self.refusal(name, file)) {
                    return Performed { outcome: refusal, ..self.undo(name, op, performed) };
                }
            }
            Outcome::Peeked { locked: false } => {
                performed.outcome = match self.admit(name, None) {
                    Ok(is_free) => Outcome::Peeked { locked: !is_free },
                    Err(error) => self.roster_failed(&error),
                };
            }
            _ => {}
        }
        performed
    }

    fn execute(&self, name: &LockName, op: FileOp, file: Option<OpenFile>, search: Option<&Search<'_>>) -> Performed {
        let performed = match self.network() {
            Some(network) => NetworkExecutor::new(self, network, name, file).perform(op, search),
            None => LocalExecutor::new(self, name, file).perform(op, search),
        };
        performed.file.iter().for_each(OpenFile::publish_lock);
        performed
    }

    /// Whether a try can be refused without touching its file.
    fn is_known_withheld(&self, name: &LockName, op: FileOp, file: Option<&OpenFile>) -> bool {
        let must_unlock = file.is_some_and(OpenFile::is_locked) && !op.joins();
        file.is_none() && self.withheld.left_ms(name).is_some() || !must_unlock && self.is_delayed(name)
    }

    /// Why a file that has just been locked cannot be granted, if it cannot.
    fn refusal(&self, name: &LockName, file: &mut OpenFile) -> Option<Outcome> {
        match self.admit(name, Some(file)) {
            // The lease may have run out during those calls.
            Ok(true) => self.network().filter(|it| !it.is_unbroken_since(file.epoch)).map(|_| Outcome::Disturbed),
            Ok(false) => Some(Outcome::Refused),
            Err(error) => Some(self.roster_failed(&error)),
        }
    }

    /// Gives back what a try has locked.
    fn undo(&self, name: &LockName, op: FileOp, mut tried: Performed) -> Performed {
        let (true, Some((of, _)), Outcome::Taken { slots, .. }) = (op.joins(), op.slots(), &tried.outcome) else {
            return Performed {
                gone_while_held: tried.gone_while_held,
                ..self.execute(name, FileOp::Unlock, tried.file, None)
            };
        };
        for span in places_of(slots).iter() {
            let give = FileOp::Give { of, first: span.start, count: span.end - span.start };
            tried.file = self.execute(name, give, tried.file, None).file;
        }
        tried
    }

    fn roster_failed(&self, error: &io::Error) -> Outcome {
        let path = self.dir.path.join(ROSTER);
        Outcome::Failed(Fault::io(Operation::Read, path.to_string_lossy(), error))
    }
}
