//! How a [`ClientSession`] ends, and when its connection may be closed.
//!
//! These are two moments. Once the daemon sees the connection close, it grants the locks to others.
//! So the connection stays open while the program is still stopping its work:
//!
//! 1. The session *ends* (`end`): the connection has failed, the deadline has passed, `bye` was
//!    answered, or the client was dropped. All grants are lost, and all pending requests fail.
//! 2. The program stops its work, and releases its lost grants. Saying bye counts as that too.
//! 3. The session is *over* (`is_over`), and the connection is closed.
//!
//! A session with a [`LockDelay`] has three more duties, so that the next holder does not wait
//! longer than necessary:
//!
//! | situation | what the client does | see |
//! |---|---|---|
//! | the session is over | sends `bye` before it closes | `final_bye` |
//! | the daemon has closed, and step 2 takes too long | closes anyway | `closes_at` |
//! | the daemon may not have seen step 3 | sends `stopped` on a new connection | `stop_key` |
//!
//! Only the command does the last one, by calling `Client::end_own_delay`.

use tokio::sync::oneshot;

use super::{ClientSession, Effect, GrantSender, LockDelay, Pending, ReplyResult, RequestKind};
use crate::error::{AcquireError, DisconnectedError, LostError, RequestError};
use crate::time::boottime::BootTime;
use distrilock_protocol::v1::{KeyedTimingReply, Op, RequestObject};

impl ClientSession {
    /// Says goodbye. Everything is as good as released once this is sent, so nothing counts as held
    /// any more.
    pub(crate) fn bye(&mut self, now: BootTime) -> oneshot::Receiver<ReplyResult> {
        let (to, answer) = oneshot::channel();
        if let Some(why) = self.unusable() {
            self.reply_to(to, Err(RequestError::Disconnected(why)));
        } else {
            self.held.values().for_each(|held| held.lose(LostError::Disconnected(DisconnectedError::Bye), now));
            self.send(now, &RequestObject::from(&Op::Bye), RequestKind::Bye { to });
        }
        // Set this even if nothing was sent: it makes an ended session over.
        self.has_sent_bye = true;
        answer
    }

    pub(crate) fn end(&mut self, why: &DisconnectedError) {
        if self.ended.is_some() {
            return;
        }
        self.ended = Some(why.clone());
        self.lose_all_grants(why);
        self.stop_times.note_loss(self.now);
        self.fail_pending(why);
        self.names.clear();
        self.outbox.clear();
        // Wake the acquires that wait for a name, and the watches, so that they find the end.
        self.effects.extend([Effect::Freed, Effect::Changed]);
    }

    fn lose_all_grants(&self, why: &DisconnectedError) {
        let session_stop_by = self.stop_by_after_end();
        for held in self.held.values() {
            let stop_by = match held.until() {
                // The storage may give the lock away even sooner than the daemon.
                Some(until) => session_stop_by.min(until + self.stop_within()),
                None => session_stop_by,
            };
            held.lose(LostError::Disconnected(why.clone()), stop_by);
        }
    }

    /// When the work has to have stopped if the connection ends at this moment. After `revoke`,
    /// this chooses between the two estimates of the [`Revocation`](super::Revocation).
    fn stop_by_after_end(&self) -> BootTime {
        let stop_by = self.stop_by_now();
        let Some(revoked) = &self.revoked else { return stop_by };
        if matches!(self.lock_delay, LockDelay::Requested) && self.now < revoked.stop_by_min {
            // The revocation's time cannot be over yet, so the connection has ended for another
            // cause. The lock delay keeps others out, and the later estimate is safe.
            return stop_by.min(revoked.stop_by);
        }
        // The daemon may have closed the connection because the revocation's time is over, or no
        // lock delay protects the work. Only the earlier estimate is safe.
        stop_by.min(revoked.stop_by_min)
    }

    fn fail_pending(&mut self, why: &DisconnectedError) {
        let revoked = self.revoked.as_ref().map(|revoked| revoked.lost.clone());
        for (_, Pending { kind, .. }) in std::mem::take(&mut self.pending) {
            match kind {
                RequestKind::Ping | RequestKind::Notice | RequestKind::Timing => {}
                RequestKind::Acquire { to, .. } => self.not_granted(to, why),
                RequestKind::Confirm { key, to, .. } => {
                    // The program never received this grant, so it will not release it.
                    self.held.remove(&key);
                    self.not_granted(to, why);
                }
                RequestKind::Bye { to } if *why == DisconnectedError::Closed && self.held.is_empty() => {
                    // What bye asks for has happened, and no work depends on its confirmation.
                    self.effects.push(Effect::Replied { to, reply: Ok(Vec::new()) });
                }
                // Without the daemon's reply, others may have had the lock before the release, so
                // it fails. A `revoke` that has come meanwhile is reported as the cause.
                RequestKind::Release { to: Some(to), .. } => {
                    let error = revoked.clone().map_or(RequestError::Disconnected(why.clone()), RequestError::Lost);
                    self.reply_to(to, Err(error));
                }
                RequestKind::Hello { to }
                | RequestKind::Verify { to, .. }
                | RequestKind::Bye { to }
                | RequestKind::Watch { to }
                | RequestKind::Ask { to } => {
                    self.effects.push(Effect::Replied { to, reply: Err(RequestError::Disconnected(why.clone())) });
                }
                RequestKind::AskWithCause { to } => {
                    let reply = Err(RequestError::Disconnected(why.clone()).into());
                    self.effects.push(Effect::RepliedWithCause { to, reply });
                }
                RequestKind::Release { to: None, .. } => {}
            }
        }
    }

    fn not_granted(&mut self, to: GrantSender, why: &DisconnectedError) {
        self.effects.push(Effect::NotGranted { to, error: AcquireError::Disconnected(why.clone()).into() });
    }

    /// Whether the session has ended and the program relies on nothing that was granted to it.
    pub(crate) fn is_over(&self) -> bool {
        self.ended.is_some() && (self.held.is_empty() || self.has_sent_bye)
    }

    /// What to send before the connection is closed, once the session is over. Without it, a daemon
    /// behind a proxy cannot tell this end from a broken connection, and delays the locks.
    pub(crate) fn final_bye(&self) -> Option<Vec<u8>> {
        let is_owed = matches!(self.lock_delay, LockDelay::Requested) && self.ended != Some(DisconnectedError::Bye);
        if is_owed { Some(RequestObject::from(&Op::Bye).line(self.last_id + 1)) } else { None }
    }

    /// Whether the daemon has closed its side, and keeps the locks until the client closes its own,
    /// which the client has not done yet. Only a session with a lock delay is waited for. Only in
    /// this case does the driver apply `closes_at`; otherwise the connection stays open until the
    /// session is over.
    pub(crate) fn is_waited_for(&self) -> bool {
        matches!(self.lock_delay, LockDelay::Requested)
            && self.ended == Some(DisconnectedError::Closed)
            && !self.is_over()
    }

    /// When to close a connection that has ended just `now`, if the program does not release its
    /// locks: after its stop time. Closing frees the locks, so this also waits out the time that a
    /// revocation has promised. Without this limit, the keeper of a dead daemon would hold the
    /// locks for as long as such a program lives.
    pub(crate) fn closes_at(&self, now: BootTime) -> BootTime {
        let stopped_by = now + self.stop_within();
        match &self.revoked {
            Some(revoked) => stopped_by.max(revoked.promised_until),
            None => stopped_by,
        }
    }

    /// Stops looking for lost grants that outlast their stop time.
    pub(crate) fn ignore_overdue(&mut self) {
        self.stop_times.turn_off();
    }

    /// When to call `take_overdue`.
    pub(crate) fn next_overdue(&self) -> Option<BootTime> {
        self.stop_times.next_scan()
    }

    /// Returns an error message for each lost grant whose stop time has ended since the last call.
    pub(crate) fn take_overdue(&mut self, now: BootTime) -> Vec<String> {
        // With bye, the program has said that its work is over.
        if self.has_sent_bye {
            self.ignore_overdue();
        }
        if self.next_overdue().is_none_or(|due| now < due) {
            return Vec::new();
        }
        let stop_by = self.closes_at(now);
        self.stop_times.scan(now, stop_by, &self.held)
    }

    /// The secret with which a new connection can end this session's lock delay. `None` unless the
    /// session has ended, the program has released everything, and the daemon may not know that.
    pub(crate) fn stop_key(&self) -> Option<KeyedTimingReply> {
        let keyed = self.timing_reply.as_ref()?;
        // The key frees all locks of the session, so no work may still depend on one.
        if !self.held.is_empty() {
            return None;
        }
        // A revoking daemon may be shutting down, and socket activation would start it again.
        if self.revoked.is_some() {
            return None;
        }
        let may_be_delayed = match self.ended.as_ref()? {
            // A broken connection cannot tell the daemon anything.
            DisconnectedError::Broken { .. } => true,
            // Without a proxy, closing the old connection tells the daemon.
            DisconnectedError::Closed | DisconnectedError::Silent { .. } => !keyed.reply.direct,
            // `Bye` leaves no delay. After `Told`, `Garbage` or `Dropped`, a delay that `final_bye`
            // does not end is left to expire, which only makes the next holder wait.
            _ => false,
        };
        if may_be_delayed { Some(keyed.clone()) } else { None }
    }
}
