//! What the program does with locks in a [`ClientSession`]: it acquires, verifies and releases
//! them. The locks of one acquire are a *grant*, which the session knows by a number, its `key`.
//!
//! A session can hold a name only once, so it tracks each name that it uses ([`NameState`]):
//!
//! | after | the name is | another acquire of it |
//! |---|---|---|
//! | `acquire` | `Taken` | fails as `AlreadyHeld` |
//! | `release`, or `abandon` of the acquire | `Leaving` | waits |
//! | the reply to the release, or the refusal of the acquire | forgotten | is sent |

use tokio::sync::{oneshot, watch};

use super::held::Standing;
use super::{ClientSession, GrantSender, LockDelay, NameState, Pending, ReplyResult, RequestKind, StartError};
use crate::acquire::wanted::AcquireRequest;
use crate::driver::plain;
use crate::error::{AcquireError, DisconnectedError, LostError, RequestError};
use crate::time::boottime::BootTime;
use distrilock_protocol::limits::FRAME_BYTES_MAX;
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{Id, Op, RequestObject};

impl ClientSession {
    /// Sends an acquire, and returns its id. Its answer comes through `to`.
    ///
    /// # Errors
    /// If the session has ended or already uses one of the names, or the program could not stop in
    /// time.
    pub(crate) fn acquire(
        &mut self,
        now: BootTime,
        asked: &AcquireRequest,
        to: GrantSender,
    ) -> Result<u64, StartError> {
        if let Some(why) = self.unusable() {
            return Err(StartError::Refused(AcquireError::Disconnected(why)));
        }
        if let Some(slow) = self.timing.too_slow {
            return Err(StartError::Refused(slow.into()));
        }
        let names = asked.names();
        let is_in_use = |name: &&LockName| self.names.get(*name) == Some(&NameState::Taken) && !self.is_unwanted(name);
        if let Some(lock) = names.iter().find(is_in_use) {
            return Err(StartError::Refused(AcquireError::AlreadyHeld { lock: lock.clone() }));
        }
        // Any name that the session still knows is on its way out. The caller waits until a name
        // is freed, and then tries again.
        if names.iter().any(|name| self.names.contains_key(name)) {
            return Err(StartError::Leaving);
        }
        self.names.extend(names.iter().map(|name| (name.clone(), NameState::Taken)));
        // The lock delay has to be in force before anything is granted.
        if let Some(timing) = self.unsent_timing.take() {
            self.send(now, &RequestObject::from(&timing), RequestKind::Timing);
            self.lock_delay = LockDelay::Requested;
        }
        let id = self.expect_reply(now, RequestKind::Acquire { asked: asked.clone(), to });
        asked.append_line(id, &mut self.outbox);
        Ok(id)
    }

    /// Whether a name is still `Taken`, although its acquire has been dropped. That happens if the
    /// grant has come, but waits for one more heartbeat ([`RequestKind::Confirm`]). The reply to
    /// that heartbeat releases the grant, so a new acquire can wait, as for a `Leaving` name.
    fn is_unwanted(&self, name: &LockName) -> bool {
        self.pending.values().any(|pending| match &pending.kind {
            RequestKind::Confirm { key, to, .. } if to.is_closed() => {
                self.held.get(key).is_some_and(|held| held.names.contains(name))
            }
            _ => false,
        })
    }

    /// Abandons an acquire. A grant that is on its way has no receiver any more, and is released.
    pub(crate) fn abandon(&mut self, now: BootTime, id: u64) {
        let Some(Pending { kind: RequestKind::Acquire { asked, .. }, .. }) = self.pending.get(&id) else { return };
        for name in asked.names() {
            self.names.insert(name, NameState::Leaving);
        }
        // A try is answered without waiting in a queue, so there is nothing to cancel.
        if asked.waits() {
            self.send(now, &RequestObject::from(&Op::Cancel(Id::Number(id))), RequestKind::Notice);
        }
    }

    /// Releases what was granted under `key`. Without `to`, nobody waits for the answer.
    pub(crate) fn release(&mut self, now: BootTime, key: u64, mut to: Option<oneshot::Sender<ReplyResult>>) {
        // After `Held::release`, dropping the grant calls this a second time.
        let Some(held) = self.held.get(&key) else { return };
        let standing = held.standing.borrow().clone();
        let names = held.names.clone();
        // No reply of the daemon can undo a loss, so the caller learns of it at once.
        if let Standing::Lost(lost) = standing
            && let Some(to) = to.take()
        {
            self.reply_to(to, Err(RequestError::Lost(lost)));
        }
        // Even a lost grant is released, since the daemon may still keep some of its names.
        // Each `lost` event takes its name out of the grant (`receive`), so none may be left.
        if self.ended.is_none() && !names.is_empty() {
            self.send_release(now, &names, to);
        } else if let Some(to) = to {
            // Only a fallback: such a grant is always lost, so `to` was answered above.
            self.reply_to(to, Ok(Vec::new()));
        }
        // Remove it only now. Otherwise `expect_reply` might find the session idle, and restart its
        // deadline although the daemon has answered nothing.
        self.held.remove(&key);
    }

    /// Returns the loss of a grant if its only cause is that the daemon shuts down. The daemon then
    /// still keeps the locks, and waits for their release.
    pub(crate) fn kept_at_stop(&self, now: BootTime, key: u64) -> Option<LostError> {
        let held = self.held.get(&key)?;
        // Any of these means that the locks may be gone for a second cause.
        let has_expired = held.until().is_some_and(|until| until <= now);
        if self.ended.is_some() || self.has_sent_bye || held.names.is_empty() || has_expired {
            return None;
        }
        match &*held.standing.borrow() {
            Standing::Lost(lost) if lost.is_stop() => Some(lost.clone()),
            _ => None,
        }
    }

    /// Releases a grant that is [kept at a stop](Self::kept_at_stop). Unlike `release`, it passes
    /// the daemon's answer on, although the grant counts as lost.
    pub(crate) fn release_kept(&mut self, now: BootTime, key: u64, to: oneshot::Sender<ReplyResult>) {
        if let Some(names) = self.held.get(&key).map(|held| held.names.clone()) {
            let id = self.expect_reply(now, RequestKind::Release { names: names.clone(), to: Some(to), is_kept: true });
            self.write_release(id, &names);
            self.held.remove(&key);
        }
    }

    pub(crate) fn revocation(&self) -> Option<LostError> {
        self.revoked.as_ref().map(|revoked| revoked.lost.clone())
    }

    pub(crate) fn revoked_by_shutdown(&self) -> Option<LostError> {
        self.revocation().filter(LostError::is_stop)
    }

    pub(super) fn send_release(&mut self, now: BootTime, names: &[LockName], to: Option<oneshot::Sender<ReplyResult>>) {
        let id = self.expect_reply(now, RequestKind::Release { names: names.to_vec(), to, is_kept: false });
        self.write_release(id, names);
    }

    fn write_release(&mut self, id: u64, names: &[LockName]) {
        self.names.extend(names.iter().map(|name| (name.clone(), NameState::Leaving)));
        // The most frequent release is written without serde.
        if let [lock] = names {
            return plain::append_request(&mut self.outbox, id, "release", lock, "");
        }
        let op = Op::ReleaseAll(names.to_vec());
        let request = RequestObject::from(&op);
        debug_assert!(request.line(0).len() < FRAME_BYTES_MAX, "a release names no more locks than an acquire did");
        request.append_line(id, &mut self.outbox);
    }

    /// Asks whether everything that was granted under `key` is still real, name by name. Each
    /// answer comes through its own receiver.
    pub(crate) fn verify(&mut self, now: BootTime, key: u64) -> Result<Vec<oneshot::Receiver<ReplyResult>>, LostError> {
        let names = match self.held.get(&key) {
            Some(held) if !held.is_lost() => held.names.clone(),
            _ => return Err(self.lost(key)),
        };
        let mut answers = Vec::new();
        for name in names {
            let (to, answer) = oneshot::channel();
            self.send(
                now,
                &RequestObject::from(&Op::Verify(name.clone())),
                RequestKind::Verify { key, lock: name, to },
            );
            answers.push(answer);
        }
        Ok(answers)
    }

    pub(super) fn lost(&self, key: u64) -> LostError {
        let standing = self.held.get(&key).map(|held| held.standing.borrow().clone());
        match (standing, &self.ended) {
            (Some(Standing::Lost(lost)), _) => lost,
            (_, Some(why)) => LostError::Disconnected(why.clone()),
            _ => LostError::Disconnected(DisconnectedError::Dropped),
        }
    }

    /// The key and the names of each grant that has not been released, even if it is lost.
    pub(crate) fn grants(&self) -> Vec<(u64, Vec<LockName>)> {
        self.held.iter().map(|(key, held)| (*key, held.names.clone())).collect()
    }

    /// Subscribes to the standing of the grant `key`; `None` once that is released.
    pub(crate) fn subscribe(&self, key: u64) -> Option<watch::Receiver<Standing>> {
        self.held.get(&key).map(|held| held.standing.subscribe())
    }

    pub(crate) fn stop_by(&self, key: u64) -> Option<BootTime> {
        self.held.get(&key)?.stop_by.get()
    }
}
