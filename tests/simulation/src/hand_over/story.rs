//! What happens to the holder whose lock is watched. The seeds go through all stories in turn, so
//! that none is left to chance.

use kernel::thread::SECOND;

use crate::client::Timing;

/// Something that happens to the holder or to its daemon.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Event {
    Kick,
    /// A kick that promises more time than the lock delay.
    KickWithTime,
    /// A newer request replaces the holder.
    Replace,
    /// The holder says `stopping`.
    Stopping,
    /// A proxy closes the holder's connection.
    Disconnect,
    Stop,
    Kill,
    KillWithKeeper,
    /// The daemon is killed, and so is each later process while it starts.
    CrashLoop,
    /// The daemon's host loses its file server for longer than the lease.
    LeaseExpires,
}

impl Event {
    /// Whether it matters at which step of a restart it happens. A message just waits.
    pub(super) fn hits_daemon(self) -> bool {
        matches!(self, Self::Stop | Self::Kill | Self::KillWithKeeper | Self::CrashLoop | Self::LeaseExpires)
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Story {
    pub(super) is_nfs: bool,
    /// What the holder declares, if anything.
    pub(super) timing: Option<Timing>,
    /// What happens before the restart.
    pub(super) history: &'static [Event],
    /// What happens during or after it.
    pub(super) fault: Event,
}

/// Its lock delay is far longer than `--stop-time`, which a forgetful process falls back to.
const SLOW: Timing = Timing { silence_us: 5 * SECOND, stop_us: 5 * SECOND };

/// It needs most of the lease to stop. Only the first process is configured for that.
pub(super) const SLOW_TO_STOP: Timing = Timing { silence_us: 20 * SECOND, stop_us: 20 * SECOND };

/// The states in which a holder can go to the next process.
const HOLDERS: [(Option<Timing>, &[Event]); 6] = [
    (Some(SLOW), &[]),
    (Some(SLOW), &[Event::KickWithTime]),
    (Some(SLOW), &[Event::Kick]),
    (Some(SLOW), &[Event::Replace, Event::Stopping]),
    (Some(SLOW), &[Event::Disconnect]),
    (None, &[]),
];

const FAULTS: [Event; 8] = [
    Event::KillWithKeeper,
    Event::Kill,
    Event::CrashLoop,
    Event::Stop,
    Event::Disconnect,
    Event::Kick,
    Event::Replace,
    Event::Stopping,
];

impl Story {
    pub(super) fn of(seed: u64) -> Self {
        let all = Self::all();
        let index = usize::try_from(seed % all.len() as u64).expect("it is less than a length");
        all[index]
    }

    fn all() -> Vec<Self> {
        let mut all = vec![Self { is_nfs: true, timing: Some(SLOW_TO_STOP), history: &[], fault: Event::LeaseExpires }];
        for fault in FAULTS {
            for (timing, history) in HOLDERS {
                for is_nfs in [false, true] {
                    all.push(Self { is_nfs, timing, history, fault });
                }
            }
        }
        all.retain(Self::has_effect);
        all
    }

    /// Whether the fault can change how long the lock stays closed.
    fn has_effect(&self) -> bool {
        let is_connected = !self.history.contains(&Event::Disconnect);
        match self.fault {
            Event::Disconnect => is_connected && self.timing.is_some(),
            Event::Stopping => is_connected && !self.history.is_empty(),
            Event::Replace => self.history.is_empty() && self.timing.is_some(),
            _ => true,
        }
    }

    pub(super) fn has(&self, event: Event) -> bool {
        self.fault == event || self.history.contains(&event)
    }
}
