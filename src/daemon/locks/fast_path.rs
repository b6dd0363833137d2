//! The fast path of a request that nobody is in the way of (decision 30): the session's own thread
//! locks or unlocks the file while it has the shard, and there is nothing to post or to carry out.
//! It creates and deletes files without the shard, since that can wait for the disk.

use std::sync::Arc;

use super::mailbox::Mailbox;
use super::shards::{Shard, ShardIndex};
use super::storage_threads::Task;
use super::{Locks, Source};
use crate::base::clock::now_ms;
use crate::daemon::storage::OpenFile;
use distrilock_engine::{Admission, Claim, Input, Locked, Mode, Outcome, Past, SessionId};
use distrilock_protocol::name::LockName;

impl Locks {
    /// Grants a name to a session exclusively, with a `fence` or without, if it can be had at once.
    /// Returns `None` if nothing has happened.
    pub(crate) fn grant_at_once(
        self: &Arc<Self>,
        name: &LockName,
        fence: bool,
        session: SessionId,
        mailbox: &Mailbox,
    ) -> Option<Locked> {
        let shard = self.fast_shard(name).filter(|_| !self.has_remote_waiter(name))?;
        let granted = self.decide_at_once(shard, name, session, |engine, now_ms| {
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
        });
        if granted.is_some() || fence { granted } else { self.grant_new(shard, name, session, mailbox) }
    }

    /// Creates and locks the file of a name that the engine does not know, and grants the name.
    /// A failure is left to the slow path, which tries again and reports it.
    #[inline(never)]
    fn grant_new(
        self: &Arc<Self>,
        shard: ShardIndex,
        name: &LockName,
        session: SessionId,
        mailbox: &Mailbox,
    ) -> Option<Locked> {
        let is_open = || self.name_settings.admission(name) == Admission::Open;
        let op = is_open().then(|| self.shards.lock(shard).begin_new(name))??;
        let (mut file, outcome) = self.storage.files.perform(name, op, None);
        let granted = self.decide_at_once(shard, name, session, |engine, now_ms| {
            if outcome != Outcome::Locked || !is_open() || self.has_remote_waiter(name) || !mailbox.is_empty() {
                return None;
            }
            Some((engine.grant_new(name, session, now_ms, &mut file)?, Locked { fence: None }))
        });
        if granted.is_none() {
            let done = Input::Done { name: name.clone(), file, outcome, leaves_file: false };
            self.submit_to_shard(shard, done, Source::Daemon);
        }
        granted
    }

    /// Releases a name that a session holds exclusively, if nobody waits for it. `looks`: the
    /// client wants to know whether somebody has deleted the file. Returns false if nothing has
    /// happened.
    pub(crate) fn release_at_once(self: &Arc<Self>, name: &LockName, session: SessionId, looks: bool) -> bool {
        let Some(shard) = self.fast_shard(name) else { return false };
        let released = self.decide_at_once(shard, name, session, |engine, now_ms| {
            let unlock = |file: &mut OpenFile| file.unlock_at_once(now_ms, looks);
            engine.release_at_once(name, session, now_ms, unlock).map(|past| (past, ()))
        });
        let is_released = released.is_some();
        if is_released {
            self.freed(name);
        }
        is_released || !looks && self.release_new(shard, name, session)
    }

    /// Releases a name whose file is not among those that linger, and may have to be deleted.
    #[inline(never)]
    fn release_new(self: &Arc<Self>, shard: ShardIndex, name: &LockName, session: SessionId) -> bool {
        let begun = self.shards.lock(shard).begin_release(name, session, now_ms());
        let Some((past, holder, op, file)) = begun else { return false };
        self.record_and_log(name, past, || holder);
        let done = self.complete(Task { shard, name: name.clone(), op, file });
        self.submit_to_shard(shard, done, Source::Daemon);
        true
    }

    /// The shard of a name, unless file calls may wait for a server.
    fn fast_shard(&self, name: &LockName) -> Option<ShardIndex> {
        self.storage.files.network().is_none().then(|| self.shards.index_of(name))
    }

    fn has_remote_waiter(&self, name: &LockName) -> bool {
        self.consulted_peers().is_some_and(|peers| peers.has_remote_waiter(name))
    }

    /// Lets the engine decide. Counts what has happened, and keeps it for the history; returns
    /// `None` if nothing has.
    fn decide_at_once<T>(
        &self,
        shard: ShardIndex,
        name: &LockName,
        session: SessionId,
        decide: impl FnOnce(&mut Shard, u64) -> Option<(Past, T)>,
    ) -> Option<T> {
        let mut engine = self.shards.lock(shard);
        let now_ms = now_ms();
        let decided = decide(&mut engine, now_ms);
        drop(engine);
        self.shards.changed(shard);
        let (past, result) = decided?;
        self.record_and_log(name, past, || {
            let claim = Claim::new(session, Mode::Exclusive.into(), now_ms);
            let Past::Ended { held_ms, waited_ms, .. } = past else { return claim };
            Claim { since_ms: now_ms.saturating_sub(held_ms), waited_ms, ..claim }
        });
        Some(result)
    }

    /// Counts, records and logs a grant or a release. The shard must not be locked.
    #[inline]
    fn record_and_log(&self, name: &LockName, past: Past, claim: impl FnOnce() -> Claim) {
        if let Some(event) = self.record_past(name, past, claim) {
            let goes_on = self.telemetry.history.log(vec![event]);
            debug_assert!(!goes_on, "one event is not many");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two daemons take turns with names that are new to both. A refusal leaves no operation in
    /// flight, and files beyond those that may linger are deleted on release.
    #[test]
    fn new_names_exclude_other_daemons() {
        let directory = tempfile::tempdir().unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let [one, other] = [(); 2].map(|()| Locks::of_directory(directory.path(), runtime.handle()));
        let (session, mailbox) = (SessionId(1), Mailbox::default());
        let mut deleted = 0;
        for number in 0..500 {
            let name = LockName::parse(format!("n{number}").as_bytes()).unwrap();
            let grants = |locks: &Arc<Locks>| locks.grant_at_once(&name, false, session, &mailbox).is_some();
            assert!(grants(&one) && !grants(&one) && !grants(&other));
            runtime.block_on(other.effects_done());
            assert!(!other.shards.is_in_flight(&name) && !other.release_at_once(&name, session, false));
            assert!(!one.release_at_once(&name, SessionId(2), false) && one.release_at_once(&name, session, false));
            deleted += usize::from(!one.storage.files.path(name.as_str()).exists());
            other.shed();
            runtime.block_on(other.effects_done());
            assert!(grants(&other) && other.release_at_once(&name, session, false));
            other.shed();
        }
        assert!((1..500).contains(&deleted), "{deleted}");
    }
}
