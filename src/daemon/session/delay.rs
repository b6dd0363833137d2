//! Lock delays (docs/internals/decisions/0034): a session keeps its locks for as long as its
//! client's work may go on, whether somebody has revoked it, the daemon stops, or its connection is
//! gone.
//!
//! ```text
//!           revoke: the client is told        its time is over
//! serving ------------------------------> revoked -----------------> leaves
//!    |                                       | disconnected             ^
//!    |   disconnected, and may still work    v                          |
//!    +---------------------------------> keeping ------------------------+
//!                                            its time is over, a direct client closes,
//!                                            or the client sends `stopped`
//! ```

use super::refused::Refused;
use std::sync::Arc;
use std::time::Instant;

use distrilock_engine::time::{Millis, Moment};
use tungstenite::protocol::frame::coding::CloseCode;

use super::agreement::Agreement;
use super::work::Work;
use super::{End, ReplyTo, RequestKind, Session};
use crate::base::clock::{self, millis};
use crate::base::omit::is_omitted;
use crate::base::time_slice::TimeSlice;
use crate::daemon::locks::{Promise, Source};
use crate::daemon::stop_time::{Cause, ClientTiming, Revocation};
use crate::limits::CRASH_DELAY_MS_MAX;
use distrilock_engine::{Input, Withdrawal};
use distrilock_protocol::Dialect;
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{Done, ErrorWord, Event, Flags, Id, KeyedTimingReply, Reply, Timing, WithFlags};

const STOPS: &str = distrilock_protocol::v1::DAEMON_STOPS;

/// A session that loses its locks at a deadline.
#[derive(Clone, Debug)]
pub(super) struct Revoked {
    pub(super) why: Arc<Revocation>,
    pub(super) until: Instant,
    /// Whether the session is over, and only remains to keep its locks.
    pub(super) is_keeping: bool,
    /// The client has sent `stopping` while none of its releases was under way.
    pub(super) is_stopping: bool,
    /// The session's lock delay before it was revoked.
    usual_delay: Millis,
    /// The moment until which the client relies on its locks, if that is beyond its stop time.
    promised_until: Option<Moment>,
    /// Lasts as long as other daemons have to wait longer than usual if this one is killed.
    _promise: Option<Promise>,
}

/// How the connection of a session has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Disconnect {
    /// The other end has closed it.
    Closed,
    /// It has failed, which says nothing of the client.
    Broken,
    /// The daemon ends it.
    ByDaemon,
}

impl Session {
    /// Handles `timing`: the client declares for how long its work may go on without contact. The
    /// reply has the key with which it can later send `stopped`.
    pub(super) fn timing(&mut self, id: Option<&Id>, timing: &Timing, out: &mut Vec<u8>) {
        let settings = &self.shared.settings;
        let mut timing = timing.clone();
        // A transparent proxy preserves addresses, so a matching one does not prove that a TCP
        // connection is direct.
        let is_network_address = timing.address.as_ref().is_some_and(|address| !address.starts_with("unix:"));
        if settings.transparent_proxy && is_network_address {
            timing.address = None;
        }
        let is_direct = self.mailbox.facts.declare(&timing, Millis(settings.lock_delay_ms()));
        self.shared.locks.raise_lock_delay(self.mailbox.facts.delay());
        let stop_key = self.shared.locks.mailboxes.stop_keys.key_of(self.id);
        let storage = &self.shared.locks.storage;
        let storage_times = storage.stop_time().zip(storage.valid_for_min());
        let storage_times_ms = storage_times.map(|(stop_time, valid_for_min)| (stop_time.0, valid_for_min.0));
        if timing.fits(millis(settings.dead_after), storage_times_ms) {
            self.agreement = self.agreement.after_fitting_timing();
        } else {
            self.agreement = self.agreement.after_unfitting_timing();
        }
        let mut reply = KeyedTimingReply::new(is_direct, stop_key);
        reply.agreed = self.agreement == Agreement::Agreed;
        self.codec.send_v1(&Reply::yes(id, reply), out);
    }

    /// Adopts the times that the client declared to the previous process. The client fitted them to
    /// that process's `--dead-after`, so a shorter one here must not cut them short: that would
    /// free its locks while its work goes on.
    pub(super) fn inherit_timing(&mut self, mut timing: ClientTiming) {
        let settings = &self.shared.settings;
        let mut promised = timing.delay_max;
        if promised == Millis::ZERO {
            // Releases up to 0.5 do not say what they have promised.
            promised = timing.delay(timing.stop_time()).min(Millis(CRASH_DELAY_MS_MAX));
        }
        timing.delay_max =
            promised.max(Millis(settings.lock_delay_ms())).min(Millis(settings.inherited_delay_ms_max()));
        self.mailbox.facts.set_timing(timing);
        self.shared.locks.raise_lock_delay(self.mailbox.facts.delay());
    }

    /// Handles `stopping`: the client confirms that it has received `revoke`, so the time that it
    /// needs to stop its work counts from now. If it says so again, its work has outlasted SIGKILL.
    /// It then gets more time if the revocation allows that, so that its locks do not pass on while
    /// the work still runs.
    pub(super) fn stopping(&mut self, id: Option<&Id>, out: &mut Vec<u8>) {
        if let Some(revoked) = &self.revoked {
            let mut revocation = revoked.why.acknowledged();
            if revoked.is_stopping {
                revocation = revocation.extended(self.mailbox.facts.timing());
            }
            self.set_revocation(revocation);
        }
        // A release that is under way was sent before this `stopping`, so it must
        // not be answered as cut short (see `is_cut_short`).
        if let Some(revoked) = &mut self.revoked
            && !revoked.is_stopping
        {
            let is_releasing = self.requests.iter().any(|pending| pending.kind == RequestKind::Release);
            revoked.is_stopping = !is_releasing;
        }
        self.codec.send_v1(&Reply::yes(id, Done {}), out);
    }

    /// Tells the client to stop its work. The revocation's time is first extended to what the
    /// client has declared that it needs.
    pub(super) fn revoke(&mut self, revocation: &Revocation, out: &mut Vec<u8>) {
        let timing = self.timing_unless_omitted("kick");
        let fitted = revocation.fitted(timing, Millis(self.shared.settings.lock_delay_ms()));
        self.revoke_as(fitted, out);
    }

    /// A test can omit the safeguard `step`, and then the client is treated as if it had declared
    /// no times.
    fn timing_unless_omitted(&self, step: &'static str) -> Option<ClientTiming> {
        let timing = self.mailbox.facts.timing()?;
        if is_omitted(step) { None } else { Some(timing) }
    }

    /// Like `revoke`, for a revocation that is already fitted to the client. The session's waits
    /// are refused, but it keeps its locks until its time is over. Nothing is told if an earlier
    /// revocation stands.
    pub(super) fn revoke_as(&mut self, revocation: Revocation, out: &mut Vec<u8>) {
        // Even a kick or a stop that does not bring the end nearer must not be put off for ever.
        if let Some(revoked) = &self.revoked
            && revoked.why.may_be_extended()
        {
            self.set_revocation(revoked.why.made_final());
        }
        if !self.is_open_or_keeping() {
            return;
        }
        let Some(revocation) = self.try_revocation(revocation) else { return };
        if self.end.is_some() {
            // The session only keeps its locks, and its client is beyond reach.
            return;
        }
        if self.codec.dialect() != Dialect::JsonV1 {
            // Version 0.1 has no message for this. The daemon closes its side of the connection at
            // once, and the locks stay held just as long.
            self.end_for(&revocation, out);
            return self.keep_locks();
        }
        let event = Event::Revoke {
            after_ms: revocation.time_left().0,
            reason: Some(revocation.reason.as_str().into()),
            by: Some(revocation.by.as_str().into()),
            replaced: revocation.replaced,
        };
        let mut flags = Flags::default();
        flags.stop = Some(revocation.cause == Cause::Stop);
        self.codec.send_v1(&WithFlags::new(event, flags), out);
        self.queue_losses_if_revoked();
        self.run_work(&mut TimeSlice::begin(), out);
        self.refuse_waits();
    }

    /// Puts a revocation in force and returns it, or returns `None` if an earlier one stands. The
    /// client may rely on the time that it was told first, so only a kick or its own word can
    /// shorten that.
    fn try_revocation(&mut self, new: Revocation) -> Option<Arc<Revocation>> {
        if let Some(earlier) = &self.revoked
            && !new.replaces(&earlier.why)
            && !is_omitted("promise")
        {
            return None;
        }
        Some(self.set_revocation(new))
    }

    /// Returns the moment until which the client will rely on its locks, if a revocation tells it
    /// more than its stop time. The keeper and the other daemons then have to learn of that moment
    /// (a *promise*), because the usual lock delay after a crash of the daemon covers only the stop
    /// time.
    fn promised_until(&self, revocation: &Revocation, usual_delay: Millis) -> Option<Moment> {
        let can_be_told = self.codec.dialect() == Dialect::JsonV1 && revocation.cause != Cause::Connection;
        let covered = self.stop_time().min(usual_delay);
        if !can_be_told || self.held.is_empty() || revocation.time_left() <= covered {
            return None;
        }
        if revocation.cause == Cause::Replacement {
            // The client has named this time itself, and all locks of a dead daemon would wait.
            return Some(revocation.until().min(clock::now() + Millis(self.shared.settings.lock_delay_ms())));
        }
        Some(revocation.until())
    }

    /// Updates for how long a revoked session's locks stay held if the daemon dies. The keeper
    /// counts that delay from the death. So it is what is left of the time that the client was
    /// promised, and at least the usual delay.
    pub(super) fn renew_promise(&self) {
        let Some(revoked) = &self.revoked else { return };
        let time_left = match revoked.promised_until {
            Some(until) => until.since(clock::now()),
            None => Millis::ZERO,
        };
        self.mailbox.facts.set_delay(revoked.usual_delay.max(time_left));
    }

    /// Puts a revocation in force in place of any earlier one, and makes sure that its time holds
    /// even if the daemon dies. The caller tells the client afterwards.
    fn set_revocation(&mut self, revocation: Revocation) -> Arc<Revocation> {
        let why = Arc::new(revocation);
        let mut is_keeping = false;
        let mut is_stopping = false;
        let mut usual_delay = self.mailbox.facts.delay();
        if let Some(earlier) = &self.revoked {
            is_keeping = earlier.is_keeping;
            is_stopping = earlier.is_stopping;
            // The current delay may include the earlier promise.
            usual_delay = earlier.usual_delay;
        }
        // The other daemons and the keeper have to know of a promise before the client does.
        let promised_until = self.promised_until(&why, usual_delay);
        let promise = promised_until.and_then(|until| self.shared.locks.promise_until(until));
        self.mailbox.set_revocation(Arc::clone(&why));
        let revoked = Revoked {
            why: Arc::clone(&why),
            until: why.deadline(),
            is_keeping,
            is_stopping,
            usual_delay,
            promised_until,
            _promise: promise,
        };
        // This drops the earlier promise, and only after the new one has been made.
        self.revoked = Some(revoked.into());
        self.renew_promise();
        why
    }

    /// Handles the daemon's stop, for which the engine has already refused the waiting requests. A
    /// holder gets its stop time, or keeps the time that it has been given. The session ends at
    /// once if it holds nothing, or if lock delays are turned off.
    pub(super) fn stop(&mut self, out: &mut Vec<u8>) {
        if self.held.is_empty() || self.shared.settings.lock_delay_ms() == 0 || is_omitted("stop") {
            self.revoked = None;
            return self.finish(End::Stop, CloseCode::Away, STOPS, out);
        }
        self.revoke(&Revocation::of_daemon(Cause::Stop, STOPS, self.stop_time()), out);
    }

    fn stop_time(&self) -> Millis {
        match self.mailbox.facts.timing() {
            Some(timing) => timing.stop_time().min(timing.delay_max),
            None => Millis(self.shared.settings.default_delay_ms()),
        }
    }

    /// Ends a session that cannot go to the daemon's next process at a restart, for example because
    /// a call on one of its lock files does not return. Its client may still be working, so its
    /// locks must not become free yet.
    ///
    /// Returns true if it keeps its locks until its work has stopped. In that case it has given up
    /// all its requests, and can be handed over after all.
    pub(crate) fn end_keeping(&mut self, reason: &str, out: &mut Vec<u8>) -> bool {
        let delay_max = Millis(self.shared.settings.lock_delay_ms());
        // Ask before `finish` ends the session. After a goodbye, the work is known to be over.
        let may_work = self.is_open_or_keeping() && self.bye.is_none() && delay_max > Millis::ZERO;
        self.finish(End::Stop, CloseCode::Away, reason, out);
        let kept: Vec<LockName> = self.held.iter().cloned().collect();
        if !may_work || kept.is_empty() {
            return false;
        }
        self.remove_all_preemptible();
        self.set_member(None);
        let names = self.take_all_names();
        self.held = kept.into();
        for name in names.iter().filter(|name| !self.held.contains(name)) {
            let input = Input::Leave { name: name.clone(), session: self.id };
            self.shared.locks.submit(name, input, Source::Session(self.id, &self.mailbox));
        }
        let revocation = Revocation::of_daemon(Cause::Stop, reason, self.stop_time());
        self.try_revocation(revocation.fitted(self.mailbox.facts.timing(), delay_max));
        self.keep_locks();
        true
    }

    /// Whether the daemon's stop has cut the session's work short, so that a release is answered as
    /// `lost`. Earlier libraries would take a confirmed release to mean that the work succeeded.
    pub(super) fn is_cut_short(&self) -> bool {
        let Some(revoked) = &self.revoked else { return false };
        if revoked.why.cause != Cause::Stop {
            return false;
        }
        // A client that has sent `timing` knows `stopping`. If it has not sent that, its release
        // has merely crossed the `revoke`, and its work ended by itself.
        revoked.is_stopping || self.mailbox.facts.timing().is_none()
    }

    /// The locks have been released all the same.
    pub(super) fn released_as_lost(&mut self, id: Option<&Id>, out: &mut Vec<u8>) {
        let mut refused = Refused::new(ErrorWord::Lost, STOPS);
        refused.flags.released = Some(true);
        self.send_refused(id, refused, out);
    }

    /// A stopping daemon need not wait for the rest of the stop time once the client has released
    /// everything.
    pub(super) fn end_if_stopped(&mut self, out: &mut Vec<u8>) {
        if !self.held.is_empty() || self.bye.is_some() || !self.shared.locks.mailboxes.is_stopping() {
            return;
        }
        let owes_reply = self.requests.iter().any(|pending| matches!(pending.to, ReplyTo::ReleaseAll(_)));
        if !owes_reply {
            self.finish(End::Stop, CloseCode::Away, STOPS, out);
        }
    }

    pub(super) fn end_if_revoked(&mut self, now: Instant, out: &mut Vec<u8>) {
        if let Some(revoked) = &self.revoked
            && revoked.until <= now
        {
            let revocation = Arc::clone(&revoked.why);
            self.end_for(&revocation, out);
        }
    }

    /// The close code lets the client tell a daemon that stops from a revocation aimed at this
    /// session.
    fn end_for(&mut self, revocation: &Revocation, out: &mut Vec<u8>) {
        match revocation.cause {
            Cause::Stop => self.finish(End::Stop, CloseCode::Away, STOPS, out),
            _ => self.finish(End::Revoked, CloseCode::Policy, &revocation.to_string(), out),
        }
    }

    /// Handles the end of the connection. The client's job may still be running, so freeing its
    /// locks now could let two jobs work at once. A holder that has declared its times with
    /// `timing` therefore keeps its locks until its work must have stopped, unless that is known
    /// already. A connection is *direct* if no proxy or NAT could have closed it in the client's
    /// place.
    pub(crate) fn disconnected(&mut self, how: Disconnect) {
        let step = if self.end == Some(End::Stop) { "stop" } else { "connection" };
        let Some(timing) = self.timing_unless_omitted(step) else { return };
        // A client says goodbye, or closes a direct connection, only after its work has stopped.
        let has_closed_directly = how == Disconnect::Closed && timing.is_direct;
        if self.held.is_empty() || self.bye.is_some() || has_closed_directly {
            return;
        }
        if how == Disconnect::Broken {
            // From here on, reads find the end of the stream whatever the client does, so that must
            // not be taken for the client's close.
            self.mailbox.facts.distrust_route();
        }
        let stopped_at = timing.stopped_at(timing.stop_time());
        let time_left = stopped_at.since(clock::now()).min(timing.delay_max);
        let mut revocation = Revocation::of_daemon(Cause::Connection, "its connection broke", time_left);
        let description = self.mailbox.description();
        revocation.proxy = match &description.peer {
            Some(peer) if timing.is_proxied => without_port(peer),
            _ => None,
        };
        if let Some(revocation) = self.try_revocation(revocation)
            && time_left > Millis::ZERO
        {
            self.shared.telemetry.history.revoked(self.id, &self.mailbox.description(), &revocation);
        }
        self.keep_locks();
    }

    /// Ends a revoked session, which keeps its locks until its time is over. Its only remaining
    /// work is to withdraw its waits, since nobody would use a new grant.
    pub(super) fn keep_locks(&mut self) {
        let Some(revoked) = &mut self.revoked else { return };
        revoked.is_keeping = true;
        if self.end.is_none() {
            self.end = Some(End::Disconnected);
        }
        self.work = [Work::Withdraw { after: None, why: Withdrawal::Closing }].into();
    }

    /// Returns until when a session that is over keeps its locks, or `None` if it keeps none or
    /// that time has passed.
    #[must_use]
    pub(crate) fn keeps_locks_until(&self) -> Option<Instant> {
        let revoked = self.revoked.as_ref()?;
        if !revoked.is_keeping || self.held.is_empty() {
            return None;
        }
        if revoked.until > Instant::now() { Some(revoked.until) } else { None }
    }

    /// Whether this end of the connection shows that the client's work has stopped, so that a
    /// session that keeps its locks may leave early.
    #[must_use]
    pub(crate) fn has_stopped(&self, how: Disconnect) -> bool {
        match self.mailbox.facts.timing() {
            // A proxy can close a connection, and a firewall can break one, while the work goes on.
            Some(timing) => timing.is_direct && how == Disconnect::Closed,
            // If the client did not ask for a lock delay, any end says that it has noticed.
            None => true,
        }
    }

    /// Makes it a revoked session's first work to tell the client that each of its locks is lost.
    /// The walk starts over, so that it includes locks granted to requests that were under way when
    /// the session was revoked.
    pub(super) fn queue_losses_if_revoked(&mut self) {
        if self.revoked.is_some() && self.end.is_none() {
            self.work.retain(|work| !matches!(work, Work::TellLosses { .. }));
            self.work.push_front(Work::TellLosses { after: None });
        }
    }

    /// Tells the client of a session that was revoked that a lock is lost. Clients of release 0.2
    /// do not know `revoke`, and would go on with their work while the locks pass on. All the same,
    /// the locks stay held for as long as the session has time to stop.
    pub(super) fn tell_loss(&mut self, lock: &LockName, out: &mut Vec<u8>) {
        let Some(revoked) = &self.revoked else { return };
        let reason = revoked.why.to_string();
        self.codec.send_v1(&Event::Lost { lock: lock.as_str().into(), reason: Some(reason.into()) }, out);
    }
}

/// Returns a peer's address without its source port, which would not help anybody find a proxy. The
/// address of a Unix socket is returned whole.
fn without_port(peer: &str) -> Option<String> {
    let (host, _) = peer.rsplit_once(':')?;
    Some(if host == "unix" { peer } else { host }.to_owned())
}
