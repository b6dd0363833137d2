//! Finds the grants that are *overdue*: they are lost, their stop time is over, and the program has
//! not released them. The library cannot stop the work, so the driver logs an error for each.
//!
//! The stop time counts from when the client finds the loss, and a revocation may extend it. That
//! is no earlier than [`Held::stop_by`](crate::Held::stop_by), so a program that stops in time gets
//! no error. Nothing here looks at a grant until one is lost.

use std::collections::BTreeMap;

use super::held::{HeldGrant, Standing};
use crate::error::LostError;
use crate::time::boottime::BootTime;
use distrilock_protocol::name::LockName;

/// The stop times of a session's lost grants.
#[derive(Debug, Default)]
pub(super) struct StopTimes {
    /// By the key of the grant.
    grants: BTreeMap<u64, StopTime>,
    next_scan: Option<BootTime>,
    /// The program has said bye, or is the command, which has its own messages.
    is_off: bool,
}

#[derive(Clone, Copy, Debug)]
enum StopTime {
    EndsAt(BootTime),
    Logged,
}

impl StopTimes {
    /// Call this whenever a grant may have been lost.
    pub(super) fn note_loss(&mut self, now: BootTime) {
        if !self.is_off {
            self.next_scan = Some(now);
        }
    }

    pub(super) fn turn_off(&mut self) {
        self.is_off = true;
        self.next_scan = None;
    }

    pub(super) fn next_scan(&self) -> Option<BootTime> {
        self.next_scan
    }

    /// Returns an error message for each grant that has become overdue. The stop time of those that
    /// were lost since the last scan ends at `stop_by`.
    pub(super) fn scan(&mut self, now: BootTime, stop_by: BootTime, grants: &BTreeMap<u64, HeldGrant>) -> Vec<String> {
        let mut messages = Vec::new();
        self.next_scan = None;
        self.grants.retain(|key, _| grants.contains_key(key));
        for (key, held) in grants {
            let Standing::Lost(lost) = held.standing.borrow().clone() else { continue };
            // No work depends on a grant that the program has not taken.
            if held.standing.receiver_count() == 0 {
                continue;
            }
            let stop_time = self.grants.entry(*key).or_insert(StopTime::EndsAt(stop_by));
            match *stop_time {
                StopTime::EndsAt(end) if now >= end => {
                    *stop_time = StopTime::Logged;
                    messages.push(message(held, &lost));
                }
                StopTime::EndsAt(end) => self.next_scan = Some(self.next_scan.map_or(end, |due| due.min(end))),
                StopTime::Logged => {}
            }
        }
        messages
    }
}

fn message(held: &HeldGrant, lost: &LostError) -> String {
    let mut names: Vec<&str> = held.names.iter().map(LockName::as_str).collect();
    // The event `lost` has taken its name out of the grant.
    if let LostError::Told { lock, .. } = lost
        && !held.names.contains(lock)
    {
        names.insert(0, lock.as_str());
    }
    format!(
        "error: the lock {} is lost and its stop time is over, so this program may be working beside the next \
         holder; watch Held::lost or Held::is_lost, stop the work, and then release the lock ({lost})",
        names.join(",")
    )
}
