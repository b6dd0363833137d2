//! The inputs about a storage that fails.

use distrilock_protocol::name::LockName;

use crate::context::Context;
use crate::engine::Engine;
use crate::fault::Fault;
use crate::message::{Effect, FileOp, Timer};
use crate::record::File;

/// What a network file system adds: calls that do not come back, and locks that are in doubt or
/// lost although nobody released them.
impl<F> Engine<F> {
    pub(crate) fn stalled(&mut self, cx: &mut Context<'_, F>, fault: &Fault) {
        let Some(record) = self.records.get_mut(cx.name) else { return };
        record.stalled(cx, fault);
        self.settle(cx);
    }

    pub(crate) fn probe(&mut self, cx: &mut Context<'_, F>) {
        let Some(record) = self.records.get(cx.name) else { return };
        if let File::Locked(_, mode) = record.file
            && !record.holders.is_empty()
        {
            self.settle_or(cx, Some(FileOp::Probe(mode)));
        }
    }

    /// Tells every holder whether its lock is in doubt.
    pub(crate) fn doubt(&self, valid_ms: Option<u64>, effects: &mut Vec<Effect<F>>) {
        for (name, record) in &self.records {
            let mut cx = self.about(name, effects);
            record.holders.iter().for_each(|holder| cx.doubt(holder.session, valid_ms));
        }
    }

    pub(crate) fn silence(&mut self, reason: &'static str, stop_ms: u64, effects: &mut Vec<Effect<F>>) {
        let names: Vec<LockName> = self.held(None).cloned().collect();
        if !names.is_empty() {
            self.stopped_ms = self.now_ms + stop_ms;
            effects.push(Effect::Arm(Timer::Stopped, stop_ms));
        }
        for name in names {
            let cx = &mut self.about(&name, effects);
            self.record(&name).lose_in_silence(cx, reason);
            self.settle(cx);
        }
    }

    /// Whether sessions that have lost their locks in a silence may still be about to stop.
    #[must_use]
    pub fn waits_for_stop(&self) -> bool {
        self.records.values().any(|record| record.stopping.is_some())
    }

    /// Those who have lost their locks in a silence have stopped: the locks are free.
    pub(crate) fn stopped(&mut self, effects: &mut Vec<Effect<F>>) {
        // The storage was silent once more, or the timer is early.
        if self.now_ms < self.stopped_ms {
            return effects.push(Effect::Arm(Timer::Stopped, self.stopped_ms - self.now_ms));
        }
        let stopping = self.records.iter().filter(|(_, record)| record.stopping.is_some());
        let names: Vec<LockName> = stopping.map(|(name, _)| name.clone()).collect();
        for name in names {
            self.record(&name).stopping = None;
            self.settle(&mut self.about(&name, effects));
        }
    }
}
