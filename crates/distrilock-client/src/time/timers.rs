//! Timers that a connection's driver rings. Unlike those of tokio, they can be awaited outside a
//! runtime, as the blocking client does, and they ring only while the driver runs.

use std::collections::BTreeMap;

use tokio::sync::oneshot;

use super::boottime::BootTime;

/// When a timer rings, and a number that tells it from others of that moment.
pub(crate) type TimerKey = (BootTime, u64);

/// The timers of one connection, in the order in which they are due.
#[derive(Debug, Default)]
pub(crate) struct Timers {
    set: BTreeMap<TimerKey, oneshot::Sender<()>>,
    /// The number in the latest [`TimerKey`].
    last: u64,
    /// When the driver next wakes. It stays when its timer is cancelled, so that a series of short
    /// calls does not wake the driver for each timer.
    next: Option<BootTime>,
}

impl Timers {
    /// Sets a timer. The flag says whether the driver has to be woken for it.
    pub(crate) fn set(&mut self, at: BootTime, to: oneshot::Sender<()>) -> (TimerKey, bool) {
        self.last += 1;
        self.set.insert((at, self.last), to);
        let is_first = self.next.is_none_or(|next| at < next);
        if is_first {
            self.next = Some(at);
        }
        ((at, self.last), is_first)
    }

    pub(crate) fn cancel(&mut self, key: TimerKey) {
        self.set.remove(&key);
    }

    /// Takes the timers that are due, and says when the next one is.
    pub(crate) fn take_due(&mut self, now: BootTime) -> (Vec<oneshot::Sender<()>>, Option<BootTime>) {
        if self.next.is_none_or(|next| now < next) {
            return (Vec::new(), self.next);
        }
        let later = self.set.split_off(&(now, u64::MAX));
        let due = std::mem::replace(&mut self.set, later);
        self.next = self.set.first_key_value().map(|((at, _), _)| *at);
        (due.into_values().collect(), self.next)
    }
}
