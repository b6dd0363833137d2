//! What happens when a network file system fails: calls do not return, and locks are in doubt or
//! lost although nobody has released them.

use distrilock_protocol::name::LockName;

use crate::context::Context;
use crate::engine::Engine;
use crate::fault::Fault;
use crate::file::File;
use crate::message::{Effect, FileOp, Timer};
use crate::time::Millis;

impl<F> Engine<F> {
    /// Refuses the requests that depend on the name's file operation, because it has not returned
    /// in time. A call on a network file system can block for minutes, and clients should get an
    /// error instead of waiting that long. The operation stays in flight, so no second one begins
    /// (I4).
    pub(crate) fn refuse_stalled(&mut self, cx: &mut Context<'_, F>, fault: &Fault) {
        let Some(record) = self.records.get_mut(cx.name) else { return };
        record.refuse_stalled(cx, fault);
        self.settle(cx);
    }

    /// Begins a probe of a held lock although no session has asked, since a file server can drop a
    /// lock without notice. It does nothing if nobody holds the name or an operation is in flight.
    pub(crate) fn probe(&mut self, cx: &mut Context<'_, F>) {
        let Some(record) = self.records.get(cx.name) else { return };
        if let File::Locked(_, mode) = record.file
            && !record.holders.is_empty()
        {
            self.settle_with_fallback(cx, Some(FileOp::Probe(mode)));
        }
    }

    /// Warns every holder of the shard that the file server is silent, so that its lock is certain
    /// for only the duration `valid_for`. A client can then stop its job before the server drops
    /// the lock. `None` says that the doubt is over. A lock in doubt is still held.
    pub(crate) fn notify_doubt(&self, valid_for: Option<Millis>, effects: &mut Vec<Effect<F>>) {
        for (name, record) in &self.records {
            let mut cx = self.about(name, effects);
            for holder in record.holders.iter() {
                cx.notify_doubt(holder.session, valid_for);
            }
        }
    }

    /// Declares every lock of the shard lost, because the storage has been silent for too long.
    ///
    /// The former holders may go on working for the duration `stop_time`. Their files therefore
    /// stay locked, and nobody else is granted those names, until [`Timer::Stopped`] expires.
    pub(crate) fn lose_all_locks(&mut self, reason: &'static str, stop_time: Millis, effects: &mut Vec<Effect<F>>) {
        let names: Vec<LockName> = self.held(None).cloned().collect();
        if !names.is_empty() {
            // This cannot cut an earlier stop short: a daemon's stop time only ever grows.
            self.stopped_at = self.now + stop_time;
            effects.push(Effect::Arm(Timer::Stopped, stop_time));
        }
        for name in names {
            let cx = &mut self.about(&name, effects);
            self.record_or_new(&name).lose_in_silence(cx, reason);
            self.settle(cx);
        }
    }

    /// Returns whether sessions that lost their locks to a silent storage may still be working. A
    /// stopping daemon does not exit until this is false: its exit would unlock their files, and
    /// another host could start a job beside theirs.
    #[must_use]
    pub fn waits_for_stop(&self) -> bool {
        self.records.values().any(|record| record.stopping.is_some())
    }

    /// Handles [`Timer::Stopped`]: frees the names whose holders lost their locks to a silent
    /// storage, once those holders have had their time to stop.
    pub(crate) fn free_stopped_locks(&mut self, effects: &mut Vec<Effect<F>>) {
        // The timer is early, or the storage has been silent again since it was armed. Some holder
        // may still be working, so wait for the rest of the time.
        if self.now < self.stopped_at {
            let remaining = self.stopped_at.since(self.now);
            effects.push(Effect::Arm(Timer::Stopped, remaining));
            return;
        }
        let stopping = self.records.iter().filter(|(_, record)| record.stopping.is_some());
        let names: Vec<LockName> = stopping.map(|(name, _)| name.clone()).collect();
        for name in names {
            self.record_or_new(&name).stopping = None;
            self.settle(&mut self.about(&name, effects));
        }
    }
}
