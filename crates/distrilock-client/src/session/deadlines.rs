//! The heartbeats and the two deadlines of a [`ClientSession`]. The driver calls `tick` when
//! `next_tick` says so, and every use of the session begins with `check`.
//!
//! **The session's deadline** (docs/internals/decisions/0013). The daemon gives a silent client up,
//! and grants its locks to others, so the client has to give them up first. It counts from when the
//! last answered request was *sent*, since the daemon cannot have received it earlier. With a
//! `silence_max` of 20 s and a `stop_within` of 10 s:
//!
//! | second | what happens | deadline |
//! |---|---|---|
//! | 0 | an idle session sends an acquire, which is granted | 20 |
//! | 5 | `tick` sends a heartbeat | 20 |
//! | 6 | its reply comes | 25 |
//! | 10 | `tick` sends the next one, which is never answered | 25 |
//! | 25 | `check` ends the session; the work has to have stopped by 35 | |
//!
//! **A grant's storage deadline** exists only if the lock directory is on a file server, which
//! keeps locks for a lease. The daemon says for how long they are certain, and the reply to each
//! heartbeat extends that. If the time passes, that grant is lost, but the session goes on.

use std::time::Duration;

use super::{ClientSession, RequestKind};
use crate::error::{DisconnectedError, LostError};
use crate::time::boottime::BootTime;
use distrilock_protocol::v1::{Op, RequestObject};

impl ClientSession {
    /// Whether anything is at stake, so that the session needs heartbeats and has a deadline.
    pub(super) fn is_busy(&self) -> bool {
        !self.pending.is_empty() || !self.held.is_empty() || self.is_watched()
    }

    /// When the session ends if no further reply comes.
    fn deadline(&self) -> BootTime {
        self.confirmed_at + self.timing.silence_max
    }

    /// Until when what was granted under `key` is certain to be held, if nothing more is heard.
    pub(crate) fn valid_until(&self, key: u64) -> Option<BootTime> {
        let held = self.held.get(&key).filter(|held| !held.is_lost())?;
        Some(held.until().map_or(self.deadline(), |until| until.min(self.deadline())))
    }

    /// When the work has to have stopped if a lock is lost at this moment. A process that was
    /// paused finds its deadline long past, and the time counts from there.
    pub(super) fn stop_by_now(&self) -> BootTime {
        self.now.min(self.deadline()) + self.stop_within()
    }

    /// Applies both kinds of deadline. Everything that reads or changes the session calls this
    /// first. So nothing counts as held after its deadline, even if the task that drives the
    /// connection has not run.
    pub(crate) fn check(&mut self, now: BootTime) {
        self.now = now;
        if self.ended.is_none() && self.is_busy() && now >= self.deadline() {
            self.end(&DisconnectedError::Silent { silence: self.timing.silence_max });
        }
        if self.next_expiry.is_some_and(|due| now >= due) {
            self.expire_grants(now);
        }
    }

    /// Marks the grants as lost whose storage deadline has passed, and finds the next such
    /// deadline. Call it after every change of one.
    pub(super) fn expire_grants(&mut self, now: BootTime) {
        self.next_expiry = None;
        for held in self.held.values() {
            match held.until() {
                Some(until) if now >= until => {
                    held.lose(LostError::Unproven, until + self.timing.stop_within());
                    self.stop_times.note_loss(now);
                }
                Some(until) if !held.is_lost() => {
                    let earliest = self.next_expiry.map_or(until, |due| due.min(until));
                    self.next_expiry = Some(earliest);
                }
                _ => {}
            }
        }
    }

    pub(crate) fn next_tick(&self) -> Option<BootTime> {
        if !self.is_busy() || self.ended.is_some() {
            return None;
        }
        let mut next = self.deadline();
        if let Some(expiry) = self.next_expiry {
            next = next.min(expiry);
        }
        if !self.is_pinging {
            next = next.min(self.next_ping);
        }
        Some(next)
    }

    /// Sends the heartbeat that is due. An idle session needs none: it has nothing to lose.
    pub(crate) fn tick(&mut self, now: BootTime) {
        if self.ended.is_none() && self.is_busy() && !self.is_pinging && now >= self.next_ping {
            self.ping(now, RequestKind::Ping);
            self.is_pinging = true;
            self.next_ping = now + self.timing.heartbeat;
        }
    }

    /// Sends a heartbeat unless one is under way. Returns the number of replies so far, which grows
    /// if the daemon is alive.
    pub(crate) fn probe(&mut self, now: BootTime) -> u64 {
        if !self.is_pinging {
            self.next_ping = now;
            self.tick(now);
        }
        self.replies
    }

    /// Moves the next heartbeat forward if necessary, so that its reply can extend the storage
    /// deadlines before they pass.
    pub(super) fn schedule_ping(&mut self, now: BootTime) {
        self.next_ping = self.next_ping.min(now + self.timing.heartbeat_within(self.certain_for(now)));
    }

    /// The time until the earliest storage deadline; unlimited if no grant has one.
    fn certain_for(&self, now: BootTime) -> Duration {
        self.next_expiry.map_or(Duration::MAX, |until| until.saturating_since(now))
    }

    pub(super) fn ping(&mut self, now: BootTime, kind: RequestKind) {
        self.send(now, &RequestObject::from(&Op::Ping), kind);
    }
}
