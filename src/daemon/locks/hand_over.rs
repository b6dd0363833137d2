//! What the engine has goes to the next process of the daemon.

use std::sync::Arc;

use super::{Locks, Source};
use crate::base::clock;
use crate::daemon::storage::OpenFile;
use distrilock_engine::{Handed, Input};

impl Locks {
    /// Takes out all that the next process needs. Nobody may be granted anything after that.
    pub(crate) fn hand_over(&self) -> Vec<Handed<OpenFile>> {
        self.shards.each().flat_map(|mut shard| shard.hand_over()).collect()
    }

    /// Continues with a name of the previous process.
    pub(crate) fn take_over(self: &Arc<Self>, lock: Handed<OpenFile>) {
        lock.holders.iter().for_each(|holder| self.member_queues.taken(&lock.name, &holder.slots));
        let shard = self.shards.index_of(&lock.name);
        self.run_effects(shard, Source::Daemon, |engine, effects| {
            engine.input(Input::Now(clock::now_ms()), effects);
            let name = lock.name.clone();
            engine.take_over(lock, |session| self.mailboxes.is_open(session), effects);
            self.feed_admission(engine, &name, effects);
        });
    }
}
