//! The fast path of a request that nobody is in the way of (decision 30): the session's own thread
//! locks or unlocks the file while it has the shard, and there is nothing to post or to carry out.

use super::Locks;
use super::mailbox::Mailbox;
use super::shards::Shard;
use crate::base::clock::now_ms;
use crate::storage::OpenFile;
use distrilock_engine::{Claim, Locked, Mode, Past, SessionId};
use distrilock_protocol::name::LockName;

impl Locks {
    /// Grants a name to a session exclusively, with a `fence` or without, if it can be had at once.
    /// Returns `None` if nothing has happened.
    pub(crate) fn grant_at_once(
        &self,
        name: &LockName,
        fence: bool,
        session: SessionId,
        mailbox: &Mailbox,
    ) -> Option<Locked> {
        if self.consulted_peers().is_some_and(|peers| peers.has_remote_waiter(name)) {
            return None;
        }
        self.decide_at_once(name, session, |engine, now_ms| {
            // A notice may say that the session has lost the lock, and comes first. Notices about a
            // name are posted only while its shard is locked, as it is here.
            let lock = |file: &mut OpenFile| {
                let locked = match (mailbox.is_empty(), fence) {
                    (false, _) => None,
                    (true, false) => file.lock_at_once(now_ms).then_some(Locked { fence: None }),
                    (true, true) => file.lock_with_fence_at_once(now_ms).map(|fence| Locked { fence: Some(fence) }),
                };
                locked.filter(|_| self.storage.files.admit_at_once(name, file))
            };
            engine.grant_at_once(name, session, now_ms, lock)
        })
    }

    /// Releases a name that a session holds exclusively, if nobody waits for it. `looks`: the
    /// client wants to know whether somebody has deleted the file. Returns false if nothing has
    /// happened.
    pub(crate) fn release_at_once(&self, name: &LockName, session: SessionId, looks: bool) -> bool {
        let released = self.decide_at_once(name, session, |engine, now_ms| {
            let unlock = |file: &mut OpenFile| file.unlock_at_once(now_ms, looks);
            engine.release_at_once(name, session, now_ms, unlock).map(|past| (past, ()))
        });
        let is_released = released.is_some();
        if is_released {
            self.freed(name);
        }
        is_released
    }

    /// Lets the engine decide, unless file calls may wait. Counts what has happened, and keeps it
    /// for the history; returns `None` if nothing has.
    fn decide_at_once<T>(
        &self,
        name: &LockName,
        session: SessionId,
        decide: impl FnOnce(&mut Shard, u64) -> Option<(Past, T)>,
    ) -> Option<T> {
        if self.storage.files.network().is_some() {
            return None;
        }
        let shard = self.shards.index_of(name);
        let mut engine = self.shards.lock(shard);
        let now_ms = now_ms();
        let decided = decide(&mut engine, now_ms);
        drop(engine);
        self.shards.changed(shard);
        let (past, result) = decided?;
        self.telemetry.counts.past(&past);
        if let Past::Ended { held_ms, waited_ms, .. } = past {
            let since_ms = now_ms.saturating_sub(held_ms);
            self.record_past(name, past, || Claim {
                waited_ms,
                ..Claim::new(session, Mode::Exclusive.into(), since_ms)
            });
        }
        let who = || self.mailboxes.known(session);
        if let Some(event) = self.telemetry.history.event(name, session, (Mode::Exclusive, past), who) {
            let goes_on = self.telemetry.history.log(vec![event]);
            debug_assert!(!goes_on, "one event is not many");
        }
        Some(result)
    }
}
