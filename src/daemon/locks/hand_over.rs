//! Passes the engine's locks from one process of the daemon to the next, across a restart.

use std::sync::Arc;

use super::polls::InputKind;
use super::{Locks, Source};
use crate::base::clock;
use crate::daemon::storage::OpenFile;
use distrilock_engine::{Claim, Handed, Input};
use distrilock_protocol::name::LockName;

impl Locks {
    /// Takes all locks and their open files out of the engine, so that a restart can pass them to
    /// the daemon's next process without unlocking them. Nothing may be granted afterwards.
    pub(crate) fn hand_over(&self) -> Vec<Handed<OpenFile>> {
        self.shards.each().flat_map(|mut shard| shard.hand_over()).collect()
    }

    /// Returns the holds that [`hand_over`](Self::hand_over) has left in the engine, because a call
    /// on their lock's file had not returned.
    pub(crate) fn stranded_holds(&self) -> Vec<(LockName, Claim)> {
        let mut holds = Vec::new();
        for shard in self.shards.each() {
            for name in shard.held(None) {
                let Some(view) = shard.view(name) else { continue };
                holds.extend(view.holders.into_iter().map(|holder| (name.clone(), holder)));
            }
        }
        holds
    }

    /// Puts a lock that the previous process has handed over into the engine. A session without an
    /// open mailbox counts as ended, and loses the lock, so reopen the mailboxes first.
    pub(crate) fn take_over(self: &Arc<Self>, lock: Handed<OpenFile>) {
        // If holders have members of a pool, their release has to wake other daemons.
        for holder in &lock.holders {
            self.member_queues.record_taken(&lock.name, &holder.slots);
        }
        let shard = self.shards.index_of(&lock.name);
        self.run_effects(shard, Source::Daemon, InputKind::Change, |engine, effects| {
            engine.input(Input::Now(clock::now()), effects);
            let name = lock.name.clone();
            engine.take_over(lock, |session| self.mailboxes.is_open(session), effects);
            // This comes second, because the engine ignores the admission of a name that it has no
            // record of.
            self.feed_admission(engine, &name, effects);
            // A request for a whole pool has to be held back before its first try completes.
            let table = self.name_settings.current();
            if table.has_moved_members(&name) {
                for session in engine.askers(&name) {
                    engine.input(Input::Pass(name.clone(), session, self.pass(&table, &name, session)), effects);
                }
            }
        });
    }
}
