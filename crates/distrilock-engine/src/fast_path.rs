//! A fast path for what happens most often: a session acquires a name whose file is open and which
//! nobody wants, and releases it again. Neither queues an effect. The caller makes the file calls
//! at once, and unless they succeed, nothing has changed.
//!
//! Creating or deleting a file can wait for the disk. For a new name, the engine therefore only
//! marks the operation as in flight (I4), and the caller carries it out without the shard's mutex.
//!
//! Everything else takes the slow path through [`Engine::input`]. The model checks that both ways
//! end in the same state, wherever both can be taken.

use std::collections::btree_map::Entry;

use distrilock_protocol::ids::SessionId;
use distrilock_protocol::name::LockName;
use distrilock_protocol::want::Mode;

use crate::admission::Admission;
use crate::claim::Claim;
use crate::engine::Engine;
use crate::message::{FileOp, HoldEnd, Past};
use crate::record::{File, Record};
use crate::state::Leftover;

const TRY: FileOp = FileOp::Try(Mode::Exclusive);

/// A file was locked exclusively on the fast path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Locked {
    /// The fence that was taken under the lock, if the session wants one.
    pub fence: Option<u64>,
}

impl<F> Engine<F> {
    /// Grants a name to a session exclusively, if its file is open, nobody wants it, and `lock`
    /// succeeds: it has locked the file, and has then seen that the name means this file (I3).
    /// Returns `None` if the session has to take the slow path.
    pub fn grant_at_once(
        &mut self,
        name: &LockName,
        session: SessionId,
        now_ms: u64,
        lock: impl FnOnce(&mut F) -> Option<Locked>,
    ) -> Option<(Past, Locked)> {
        let record = self
            .records
            .get_mut(name)
            .filter(|record| record.admission == Admission::Open && record.idles() && !self.closing)?;
        let locked = record.file.set(Some(Mode::Exclusive), lock)?;
        let past = record.grant_at_once(session, locked.fence, now_ms);
        self.check(name);
        Some((past, locked))
    }

    /// Releases a name that a session holds exclusively, if nobody else wants it, its file is to
    /// stay open, and `unlock` succeeds. Returns `None` if the session has to take the slow path.
    pub fn release_at_once(
        &mut self,
        name: &LockName,
        session: SessionId,
        now_ms: u64,
        unlock: impl FnOnce(&mut F) -> bool,
    ) -> Option<Past> {
        let stays_open = |record: &Record<F>| self.config.linger_ms > 0 && record.linger.is_listed();
        let record =
            self.records.get_mut(name).filter(|record| stays_open(record) && record.is_only_held_by(session))?;
        record.file.set(None, |file| unlock(file).then_some(()))?;
        let holder = record.holders.pop_front().expect("the session holds it");
        record.turn.unlocked();
        record.used_at_once();
        self.check(name);
        Some(Past::ended(&holder, now_ms, HoldEnd::Released))
    }

    /// Begins an exclusive try for a name that has no record. The caller has to carry it out, and
    /// to complete it with [`Engine::grant_new`] or [`Input::Done`](crate::Input::Done).
    pub fn begin_new(&mut self, name: &LockName) -> Option<FileOp> {
        let (false, Entry::Vacant(entry)) = (self.closing, self.records.entry(name.clone())) else { return None };
        entry.insert(Box::default()).file.begin(TRY, Vec::new());
        Some(TRY)
    }

    /// Grants a name whose `file` the try of [`Engine::begin_new`] has locked (I3), and takes the
    /// file. Returns `None`, and leaves the try in flight, if anything has come in between.
    pub fn grant_new(
        &mut self,
        name: &LockName,
        session: SessionId,
        now_ms: u64,
        file: &mut Option<F>,
    ) -> Option<Past> {
        let record = self.records.get_mut(name).expect("a name with an operation in flight has a record (I10)");
        assert!(matches!(record.file, File::InFlight { op: TRY, .. }), "{name} is not being tried (I4)");
        if record.admission != Admission::Open || !record.is_unused() || self.closing {
            return None;
        }
        (record.file, record.leftover) = (File::locked(file.take(), Mode::Exclusive), Leftover::Nothing);
        let past = record.grant_at_once(session, None, now_ms);
        self.check(name);
        Some(past)
    }

    /// Ends a session's exclusive hold of a name that nobody else wants. Returns the hold, and the
    /// operation that unlocks its file. The caller has to carry that out before it answers (I9),
    /// and to complete it with [`Input::Done`](crate::Input::Done).
    pub fn begin_release(
        &mut self,
        name: &LockName,
        session: SessionId,
        now_ms: u64,
    ) -> Option<(Past, Claim, FileOp, Option<F>)> {
        let record = self.records.get_mut(name).filter(|record| record.is_only_held_by(session))?;
        let holder = record.holders.pop_front().expect("the session holds it");
        let op = if self.lists.lingers(&self.config, record) { FileOp::Unlock } else { FileOp::Retire };
        Some((Past::ended(&holder, now_ms, HoldEnd::Released), holder, op, record.file.begin(op, Vec::new())))
    }
}

impl<F> Record<F> {
    fn grant_at_once(&mut self, session: SessionId, fence: Option<u64>, now_ms: u64) -> Past {
        let holder = Claim { fence, ..Claim::new(session, Mode::Exclusive.into(), now_ms) };
        let past = Past::granted(&holder);
        self.holders.push_back(holder);
        self.used_at_once();
        past
    }

    /// The session holds the name exclusively, and nobody else wants it.
    fn is_only_held_by(&self, session: SessionId) -> bool {
        matches!(self.file, File::Locked(_, Mode::Exclusive))
            && self.holders.front().is_some_and(|holder| holder.session == session)
            && self.waiters.is_empty()
            && self.queries.is_empty()
    }

    /// The file was used, and nobody was in the way.
    fn used_at_once(&mut self) {
        self.linger.used();
        self.contention.undisturbed();
    }
}

impl<F> File<F> {
    /// Locks an open file in this mode, or unlocks it, if `set` succeeds.
    fn set<T>(&mut self, mode: Option<Mode>, set: impl FnOnce(&mut F) -> Option<T>) -> Option<T> {
        let result = match self {
            Self::Idle(file) | Self::Locked(file, _) => set(file),
            Self::Closed | Self::InFlight { .. } => None,
        };
        if result.is_some() {
            *self = match (std::mem::replace(self, Self::Closed), mode) {
                (Self::Idle(file) | Self::Locked(file, _), Some(mode)) => Self::Locked(file, mode),
                (Self::Idle(file) | Self::Locked(file, _), None) => Self::Idle(file),
                (other, _) => other,
            };
        }
        result
    }
}
