//! Applies the daemon's messages to a [`ClientSession`]. The driver calls `receive` for each one.
//!
//! | the message has | it is | handled by |
//! |---|---|---|
//! | `event` | news that nobody asked for, such as a lost lock | `event` |
//! | `id` and `ok` | the reply to a pending request | `reply` |
//! | only `"ok":false` | the reason why the daemon closes the connection | `end` |
//! | anything else | not of the protocol | `garbage` |

use std::cell::Cell;
use std::collections::BTreeMap;
use std::slice;
use std::time::Duration;

use tokio::sync::{oneshot, watch};

use super::held::{HeldGrant, Standing};
use super::watched::Watched;
use super::{ClientSession, Effect, GrantSender, LockDelay, Pending, ReplyResult, RequestKind, Revocation};
use crate::acquire::grant;
use crate::acquire::wanted::AcquireRequest;
use crate::cause::{RefusalCause, WithCause};
use crate::driver::plain;
use crate::error::{AcquireError, DisconnectedError, Excerpt, LostError, Refused, RequestError, shown};
use crate::time::boottime::BootTime;
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{
    BY_DAEMON, ChangesWithDelays, ErrorWord, Event, Flags, Head, HelloReply, Id, Op, Refusal, RequestObject, is_paused,
};

/// What a reply says: yes, with these bytes, or no.
type ReplyBody<'a> = Result<&'a [u8], Refused>;

impl ClientSession {
    pub(crate) fn receive(&mut self, now: BootTime, text: &[u8]) {
        if self.ended.is_some() {
            return;
        }
        if let Err(error) = self.parse_and_handle(now, text) {
            self.garbage(&format!("{error}: {}", self.excerpt(text)));
        }
    }

    fn parse_and_handle(&mut self, now: BootTime, text: &[u8]) -> Result<(), serde_json::Error> {
        // The most frequent reply is recognized without serde.
        let head = match plain::read_reply(text) {
            Some((id, _)) => Head { event: None, id: Some(Id::Number(id)), ok: Some(true), valid_ms: None },
            None => serde_json::from_slice(text)?,
        };
        match (head.event, head.id, head.ok) {
            (Some(_), None, None) => self.event(now, serde_json::from_slice(text)?, text),
            (None, Some(id), Some(ok)) => {
                let body = if ok { Ok(text) } else { Err(with_flags(self.read_refusal(text)?, &flags_of(text))) };
                let pending = if let Id::Number(id) = id { self.pending.remove(&id) } else { None };
                match pending {
                    Some(pending) => self.reply(now, pending, body, head.valid_ms),
                    None => self.garbage(&format!("a reply to no request: {}", self.excerpt(text))),
                }
            }
            // A refusal without an id says why the daemon closes the connection.
            (None, None, Some(false)) => {
                let Refused { word, message, .. } = self.read_refusal(text)?;
                self.end(&DisconnectedError::Told { word, message });
            }
            _ => self.garbage(&format!("neither reply nor event: {}", self.excerpt(text))),
        }
        Ok(())
    }

    fn read_refusal(&self, text: &[u8]) -> Result<Refused, serde_json::Error> {
        let mut refusal: Refusal<'_> = serde_json::from_slice(text)?;
        refusal.message = self.mask.apply(&refusal.message).into();
        Ok(refusal.into())
    }

    fn excerpt(&self, text: &[u8]) -> String {
        Excerpt(&self.mask.apply_to_bytes(text)).to_string()
    }

    /// A sentence of the daemon, made fit for an error.
    fn quoted(&self, text: &str) -> String {
        shown(&self.mask.apply(text))
    }

    /// After one message that is not understood, none of the others can be relied on.
    fn garbage(&mut self, what: &str) {
        self.end(&DisconnectedError::Garbage { what: self.mask.apply(what) });
    }

    fn event(&mut self, now: BootTime, event: Event<'_>, text: &[u8]) {
        match event {
            Event::Locks(changes) => self.changed(changes),
            Event::Revoke { after_ms, reason, by, replaced } => {
                let after = Duration::from_millis(after_ms);
                let by = shown(by.as_deref().unwrap_or("somebody"));
                let revoked = if replaced {
                    LostError::Replaced { by, after }
                } else {
                    LostError::Revoked {
                        by: revoker(by, &flags_of(text)),
                        reason: self.quoted(reason.as_deref().unwrap_or("no reason given")),
                        after,
                    }
                };
                self.revoke(now, revoked, after);
            }
            // After `revoke`, the daemon also sends `lost`, for clients that know only that.
            // It keeps the lock until it is released, so the session must not forget the name.
            Event::Lost { .. } if self.revoked.is_some() => {}
            event => self.event_of_lock(now, &event),
        }
    }

    /// Handles the event `revoke`: all locks count as lost, and the program has `after` to stop.
    fn revoke(&mut self, now: BootTime, lost: LostError, after: Duration) {
        let stop_by = self.stop_by_now().min(now + after);
        self.held.values().for_each(|held| held.lose(lost.clone(), stop_by));
        self.stop_times.note_loss(now);
        let previous = self.revoked.take();
        // Answer the first `revoke`. Without `stopping`, the daemon has to assume that the event
        // has not arrived, and keeps the locks closed for longer.
        if previous.is_none() && matches!(self.lock_delay, LockDelay::Requested) && !self.has_sent_bye {
            self.send(now, &RequestObject::from(&Op::Stopping), RequestKind::Notice);
        }
        // The daemon counts `after` from when it sent the event, which was later than
        // `confirmed_at`. A repeated `revoke` can only make this estimate earlier.
        let estimate_so_far = previous.map_or(stop_by, |previous| previous.stop_by_min);
        let stop_by_min = estimate_so_far.min(self.confirmed_at + after);
        self.revoked = Some(Revocation { lost, stop_by, stop_by_min, promised_until: now + after });
    }

    fn changed(&mut self, changes: ChangesWithDelays) {
        if !self.is_watched() {
            // The program has dropped its watch, but the daemon sends changes until the connection
            // ends. Discard them.
            self.watched = Watched::default();
            return;
        }
        let has_room = self.watched.add(changes);
        if !has_room {
            self.garbage("more locks than a daemon can have");
        } else if self.watched.is_complete() {
            self.effects.push(Effect::Changed);
        }
    }

    /// Applies an event about one lock to the grant that has it: `lost`, `suspect` (the daemon
    /// cannot reach the storage) or `held` (it can again). Other events are ignored.
    fn event_of_lock(&mut self, now: BootTime, event: &Event<'_>) {
        let (Event::Lost { lock, .. } | Event::Suspect { lock, .. } | Event::Held { lock }) = event else { return };
        let Ok(lock) = LockName::parse(lock.as_bytes()) else { return };
        let stop_by = self.stop_by_now();
        for held in self.held.values_mut().filter(|held| held.names.contains(&lock)) {
            match event {
                Event::Lost { reason, .. } => {
                    let reason = reason.as_deref().unwrap_or("the daemon gives no reason");
                    let reason = shown(&self.mask.apply(reason));
                    held.names.retain(|name| *name != lock);
                    self.names.remove(&lock);
                    // If its acquire was abandoned, another one may be waiting for the name.
                    self.effects.push(Effect::Freed);
                    held.lose(LostError::Told { lock: lock.clone(), reason }, stop_by);
                    self.stop_times.note_loss(now);
                }
                Event::Suspect { valid_ms, .. } => {
                    // This counts from now, although the event may have been delayed. It cannot
                    // extend the grant's `proven_until`, since the earlier of the two applies.
                    held.suspects.insert(lock.clone(), now + self.timing.valid(*valid_ms));
                    held.update_standing();
                }
                Event::Held { .. } => {
                    held.suspects.remove(&lock);
                    held.update_standing();
                }
                Event::Revoke { .. } | Event::Locks(_) | Event::Unknown => {}
            }
        }
        self.expire_grants(now);
    }

    /// Handles the reply to a request. `valid_ms`, which comes only from a daemon on a file server,
    /// says for how long the storage is certain to keep the session's locks.
    fn reply(&mut self, now: BootTime, pending: Pending, body: ReplyBody<'_>, valid_ms: Option<u64>) {
        let Pending { sent, kind } = pending;
        // The daemon cannot have heard from this client before the request was sent, so the
        // deadline counts from then, and not from now.
        self.confirmed_at = self.confirmed_at.max(sent);
        self.replies += 1;
        let valid_until = valid_ms.map(|valid_ms| sent + self.timing.valid(valid_ms));
        match kind {
            RequestKind::Ping => {
                self.is_pinging = false;
                self.extend_validity(now, valid_until);
            }
            RequestKind::Notice => {}
            RequestKind::Hello { to } => {
                if let Ok(text) = &body
                    && let Ok(hello) = serde_json::from_slice::<HelloReply>(text)
                {
                    self.welcomed(sent, &hello);
                }
                self.reply_to(to, result_of(body));
            }
            // `timing` was pipelined, and the hello has since shown that there is no lock delay.
            RequestKind::Timing if matches!(self.lock_delay, LockDelay::Off) => {}
            RequestKind::Timing => self.timing_reply = body.ok().and_then(|text| serde_json::from_slice(text).ok()),
            RequestKind::Acquire { asked, to } => match body {
                Ok(text) => self.granted(now, sent, &asked, valid_until, to, text),
                Err(refused) => {
                    self.free(&asked.names());
                    let error = WithCause { cause: refused.cause, error: AcquireError::refused(refused) };
                    self.effects.push(Effect::NotGranted { to, error });
                }
            },
            // The body is not read: the daemon refuses a ping only when it ends the session too.
            RequestKind::Confirm { key, locks, to } => {
                self.extend_validity(now, valid_until);
                self.effects.push(Effect::Granted { to, key, locks });
            }
            RequestKind::Verify { key, lock, to } => self.verified(key, lock, body, to),
            RequestKind::Release { names, to, is_kept } => {
                let is_confirmed =
                    is_kept && body.as_ref().is_err_and(|refused| refused.cause == Some(RefusalCause::Released));
                let reply = self.released(now, &names, body);
                if let Some(to) = to {
                    self.reply_to(to, if is_confirmed { Ok(Vec::new()) } else { reply });
                }
            }
            // The body is not read: the daemon answers `bye` only once all locks are free.
            RequestKind::Bye { to } => {
                self.reply_to(to, Ok(Vec::new()));
                self.end(&DisconnectedError::Bye);
            }
            RequestKind::Watch { to } => {
                if body.is_ok() {
                    // The daemon starts over. What came before this was for an earlier watch.
                    self.watched = Watched::default();
                }
                self.reply_to(to, result_of(body));
            }
            RequestKind::Ask { to } => self.reply_to(to, result_of(body)),
            RequestKind::AskWithCause { to } => {
                let cause = body.as_ref().err().and_then(|refused| refused.cause);
                let reply = result_of(body).map_err(|error| WithCause { error, cause });
                self.effects.push(Effect::RepliedWithCause { to, reply });
            }
        }
    }

    /// Fits the client's times to the daemon's. If they cannot fit, they stay as they are;
    /// `Builder::open_one` finds the same, and fails.
    fn welcomed(&mut self, sent: BootTime, hello: &HelloReply) {
        self.timing = self.timing.fit(hello.into()).unwrap_or(self.timing);
        self.next_ping = self.next_ping.min(sent + self.timing.heartbeat);
        // A pipelined acquire has asked for a lock delay before this reply could rule it out.
        if hello.lock_delay_ms.unwrap_or_default() == 0 {
            self.lock_delay = LockDelay::Off;
        }
    }

    /// Applies a heartbeat's answer, which says until when the storage keeps what is held. It never
    /// shortens a grant's time: an earlier answer stays true.
    fn extend_validity(&mut self, now: BootTime, valid_until: Option<BootTime>) {
        for held in self.held.values_mut() {
            held.proven_until = held.proven_until.max(valid_until);
        }
        self.expire_grants(now);
        self.schedule_ping(now);
    }

    fn released(&mut self, now: BootTime, names: &[LockName], body: ReplyBody<'_>) -> ReplyResult {
        if body.is_err() && names.len() > 1 {
            // If one of them was lost meanwhile, the daemon has released none. So after any
            // refusal, release them one by one. Each reply then frees its name, whatever it says.
            // The caller gets the refusal at once, while those releases are still under way.
            names.iter().for_each(|name| self.send_release(now, slice::from_ref(name), None));
        } else {
            self.free(names);
        }
        body.map(<[u8]>::to_vec).map_err(|refused| refused_release(names, refused))
    }

    /// Lets the program request these names again.
    fn free(&mut self, names: &[LockName]) {
        for name in names {
            self.names.remove(name);
        }
        self.effects.push(Effect::Freed);
    }

    /// Handles the reply that grants an acquire. From here on the locks count as held, even before
    /// the program has them.
    fn granted(
        &mut self,
        now: BootTime,
        sent: BootTime,
        asked: &AcquireRequest,
        valid_until: Option<BootTime>,
        to: GrantSender,
        text: &[u8],
    ) {
        let locks = match grant::read(text, asked) {
            // The grant has crossed the `bye`, on which the daemon releases it.
            Ok(_) if self.has_sent_bye => {
                let error = AcquireError::Disconnected(DisconnectedError::Bye).into();
                return self.effects.push(Effect::NotGranted { to, error });
            }
            Ok(locks) => locks,
            Err(what) => {
                let error = AcquireError::Disconnected(DisconnectedError::Garbage { what: self.mask.apply(&what) });
                self.effects.push(Effect::NotGranted { to, error: error.into() });
                return self.garbage(&what);
            }
        };
        self.last_id += 1;
        let key = self.last_id;
        let needs_confirmation = must_confirm(asked, sent, now, valid_until);
        // The storage's deadline of an unconfirmed grant is unknown until the heartbeat's reply.
        let proven_until = if needs_confirmation { None } else { valid_until };
        let names = asked.names();
        // A grant can cross a `revoke`. It is then lost from the start, like the session's other
        // locks.
        let revoked = self.revoked.as_ref();
        let standing = watch::Sender::new(revoked.map_or(Standing::Held, |it| Standing::Lost(it.lost.clone())));
        let stop_by = Cell::new(revoked.map(|revoked| revoked.stop_by));
        self.held.insert(key, HeldGrant { names, proven_until, suspects: BTreeMap::new(), standing, stop_by });
        self.next_expiry = self.next_expiry.into_iter().chain(proven_until).min();
        if needs_confirmation {
            self.ping(now, RequestKind::Confirm { key, locks, to });
        } else {
            self.effects.push(Effect::Granted { to, key, locks });
        }
        self.schedule_ping(now);
        // After a slow reply to a try, the storage's deadline may have passed already.
        self.check(now);
    }

    fn verified(&mut self, key: u64, lock: LockName, body: ReplyBody<'_>, to: oneshot::Sender<ReplyResult>) {
        let Err(refused) = body else { return self.reply_to(to, Ok(Vec::new())) };
        let held = match self.held.get(&key) {
            Some(held) if is_gone(&refused) => held,
            _ => return self.reply_to(to, Err(refused.into())),
        };
        // The daemon denies the lock, so the holder has to learn of the loss, not only the caller.
        held.lose(told(lock, refused.message), self.stop_by_now());
        self.stop_times.note_loss(self.now);
        let lost = self.lost(key);
        self.reply_to(to, Err(lost.into()));
    }
}

fn result_of(body: ReplyBody<'_>) -> ReplyResult {
    body.map(<[u8]>::to_vec).map_err(RequestError::from)
}

/// Whether the program gets a grant only after one more heartbeat ([`RequestKind::Confirm`]).
///
/// On a file server, `valid_until` says how long the locks are certain, counted from when the
/// request was `sent`. After a long wait, that time may be over already. The heartbeat brings a
/// fresh one. A try has not waited in a queue, so it gets none: if its time is over all the same,
/// the grant counts as lost.
fn must_confirm(asked: &AcquireRequest, sent: BootTime, now: BootTime, valid_until: Option<BootTime>) -> bool {
    let Some(until) = valid_until else { return false };
    if !asked.waits() {
        return false;
    }
    if !asked.is_pipelined {
        return true;
    }
    // A pipelined acquire is meant to take one round trip. It needs a second one only once a
    // quarter of its time is used up.
    now.saturating_since(sent) >= until.saturating_since(sent) / 4
}

fn flags_of(text: &[u8]) -> Flags {
    serde_json::from_slice(text).unwrap_or_default()
}

/// Applies the flags of a refusal. [`AcquireError::is_paused`] has only the message to go by, since
/// that error cannot get more fields. So if a daemon's words for a pause ever differ from the flag,
/// this makes them agree.
fn with_flags(mut refused: Refused, flags: &Flags) -> Refused {
    let message = &refused.message;
    refused.cause = RefusalCause::of(&refused.word, message, flags);
    if matches!(refused.word, ErrorWord::Busy | ErrorWord::Timeout) {
        match flags.paused {
            Some(true) if !is_paused(message) => refused.message = format!("paused by somebody: {message}"),
            Some(false) if is_paused(message) => refused.message = format!("busy: {message}"),
            _ => {}
        }
    }
    refused
}

/// Returns the `by` of [`LostError::Revoked`], which is [`BY_DAEMON`] exactly if the daemon stops.
fn revoker(by: String, flags: &Flags) -> String {
    match flags.stop {
        Some(true) => BY_DAEMON.to_owned(),
        Some(false) if by == BY_DAEMON => "somebody".to_owned(),
        _ => by,
    }
}

/// Turns the message of a refusal into a loss. It drops a leading "the lock NAME is lost: ", since
/// [`LostError`] prints those words itself.
fn told(lock: LockName, message: String) -> LostError {
    let reason = message.strip_prefix(&format!("the lock {lock} is lost: ")).map(str::to_owned);
    LostError::Told { lock, reason: reason.unwrap_or(message) }
}

fn is_gone(refused: &Refused) -> bool {
    matches!(refused.word, ErrorWord::Lost | ErrorWord::NotHeld)
}

/// What a refused release means: if the lock was not held any more, it was lost before.
fn refused_release(names: &[LockName], refused: Refused) -> RequestError {
    match refused.lock.as_ref().or_else(|| names.first()) {
        Some(lock) if is_gone(&refused) => told(lock.clone(), refused.message).into(),
        _ => refused.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_deadlock_with_the_flag_is_about_the_job() {
        let names_job = |word, text: &str| {
            let refused = Refused { word, message: "a cycle".to_owned(), lock: None, cause: None };
            let refused = with_flags(refused, &flags_of(text.as_bytes()));
            assert_eq!(refused.message, "a cycle");
            refused.cause == Some(RefusalCause::CycleThroughJob)
        };
        assert!(names_job(ErrorWord::Deadlock, r#"{"job":true}"#));
        assert!(!names_job(ErrorWord::Deadlock, "{}"));
        assert!(!names_job(ErrorWord::Lost, r#"{"job":true}"#));
    }
}
