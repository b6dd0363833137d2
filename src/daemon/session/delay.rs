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

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use tungstenite::protocol::frame::coding::CloseCode;

use super::agreement::Agreement;
use super::work::Work;
use super::{End, ReplyTo, RequestKind, Session};
use crate::base::clock::{millis, now_ms};
use crate::base::omit::is_omitted;
use crate::base::time_slice::TimeSlice;
use crate::daemon::locks::{Promise, Source};
use crate::daemon::stop_time::{Cause, ClientTiming, Revocation};
use crate::limits::CRASH_DELAY_MS_MAX;
use distrilock_engine::{Input, Withdrawal};
use distrilock_protocol::Dialect;
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{Done, ErrorWord, Event, Id, KeyedTimingReply, Reply, Timing, Token};

/// What clients are told when the daemon stops.
const STOPS: &str = "the daemon stops";

/// A session whose time is running out.
#[derive(Clone, Debug)]
pub(super) struct Revoked {
    pub(super) why: Arc<Revocation>,
    pub(super) until: Instant,
    /// The session is over, and has its locks all the same.
    pub(super) is_keeping: bool,
    /// The client has sent `stopping` while none of its releases was under way.
    is_stopping: bool,
    /// The session's lock delay before it was revoked, in milliseconds.
    usual_delay_ms: u64,
    /// Until when its client relies on its locks, if that is beyond its stop time.
    promised_until_ms: Option<u64>,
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
    /// The client says for how long its work may go on, and asks for a lock delay.
    pub(super) fn timing(&mut self, id: Option<&Id>, timing: &Timing, out: &mut Vec<u8>) {
        let mut timing = timing.clone();
        timing.address.take_if(|address| self.shared.settings.transparent_proxy && !address.starts_with("unix:"));
        let direct = self.mailbox.facts.declare(&timing, self.shared.settings.lock_delay_ms());
        self.shared.locks.needs_delay(self.mailbox.facts.delay_ms());
        let stop_key = self.shared.locks.mailboxes.stop_keys.key_of(self.id);
        let storage = &self.shared.locks.storage;
        let fits = timing.fits(millis(self.shared.settings.dead_after), storage.stop_ms().zip(storage.valid_ms_min()));
        self.agreement = self.agreement.after_timing(fits);
        let mut reply = KeyedTimingReply::new(direct, stop_key);
        reply.agreed = self.agreement == Agreement::Agreed;
        self.codec.send_v1(&Reply::yes(id, reply), out);
    }

    /// Continues with the times that the client has declared to the previous process. It fitted
    /// them to that process's `--dead-after`, so a shorter one here must not cut them short.
    pub(super) fn inherit_timing(&mut self, mut timing: ClientTiming) {
        let settings = &self.shared.settings;
        let mut promised_ms = timing.delay_max_ms;
        if promised_ms == 0 {
            // Releases up to 0.5 do not say what they have promised.
            promised_ms = timing.delay_ms(timing.stop_ms.into()).min(CRASH_DELAY_MS_MAX);
        }
        timing.delay_max_ms = promised_ms.max(settings.lock_delay_ms()).min(settings.inherited_delay_ms_max());
        self.mailbox.facts.set_timing(timing);
        self.shared.locks.needs_delay(self.mailbox.facts.delay_ms());
    }

    /// Ends an earlier session of this client, whose work has stopped. That session may still look
    /// connected: a proxy can lose one side of a connection and keep the other.
    pub(super) fn stopped(&mut self, id: Option<&Id>, key: &Token, out: &mut Vec<u8>) {
        let mailboxes = &self.shared.locks.mailboxes;
        let Some(session) = mailboxes.stop_keys.session_of(key).filter(|session| mailboxes.is_open(*session)) else {
            return self.refuse(id, ErrorWord::NoSession, "no session of this daemon has this stop key", out);
        };
        let reason = "its connection broke, and its work has stopped";
        let revocation = Revocation::new(Cause::NamedTime, "the holder".into(), reason.into(), 0);
        self.shared.locks.revoke(vec![session], revocation.overruling());
        self.codec.send_v1(&Reply::yes(id, Done {}), out);
    }

    /// The client has received `revoke`, so its stop time has begun. If it says so again, its work
    /// has outlasted SIGKILL.
    pub(super) fn stopping(&mut self, id: Option<&Id>, out: &mut Vec<u8>) {
        if let Some(revoked) = &self.revoked {
            let mut revocation = revoked.why.acknowledged();
            if revoked.is_stopping {
                revocation = revocation.extended(self.mailbox.facts.timing());
            }
            self.set_revocation(revocation);
        }
        if let Some(revoked) = &mut self.revoked {
            revoked.is_stopping = revoked.is_stopping || self.requests.iter().all(|it| it.kind != RequestKind::Release);
        }
        self.codec.send_v1(&Reply::yes(id, Done {}), out);
    }

    /// Somebody ends the session. It is told, and keeps what it holds until its time is over. The
    /// protocol of version 0.1 has no message for that: the daemon closes its side of the
    /// connection at once, and the locks stay held as long.
    pub(super) fn revoked(&mut self, revocation: &Revocation, out: &mut Vec<u8>) {
        let timing = self.mailbox.facts.timing().filter(|_| !is_omitted("kick"));
        let fitted = revocation.fitted(timing, self.shared.settings.lock_delay_ms());
        self.revoke_as(fitted, out);
    }

    /// Revokes the session with a time that has already been fitted to it.
    pub(super) fn revoke_as(&mut self, revocation: Revocation, out: &mut Vec<u8>) {
        // Even a kick or a stop that does not bring the end nearer must not be put off for ever.
        if let Some(revoked) = &self.revoked
            && revoked.why.may_be_extended()
        {
            self.set_revocation(revoked.why.made_final());
        }
        if self.end.is_some() && self.keeps_locks_until().is_none() {
            return;
        }
        let Some(revocation) = self.try_revocation(revocation) else { return };
        if self.end.is_some() {
            // Its client is beyond reach.
        } else if self.codec.dialect() == Dialect::JsonV1 {
            let event = Event::Revoke {
                after_ms: revocation.left_ms(),
                reason: Some(revocation.reason.as_str().into()),
                by: Some(revocation.by.as_str().into()),
                replaced: revocation.replaced,
            };
            self.codec.send_v1(&event, out);
            self.has_new_losses();
            self.go_on(&mut TimeSlice::begin(), out);
            self.refuse_waits();
        } else {
            self.end_for(&revocation, out);
            self.keep_locks();
        }
    }

    /// The first revocation stands, unless a kick ends it sooner. Returns the new one if it counts.
    fn try_revocation(&mut self, new: Revocation) -> Option<Arc<Revocation>> {
        if let Some(earlier) = &self.revoked
            && !new.replaces(&earlier.why)
            && !is_omitted("promise")
        {
            return None;
        }
        Some(self.set_revocation(new))
    }

    /// Until when the client relies on its locks, if a revocation tells it more than its stop time.
    /// The usual lock delay covers only the stop time.
    fn promised_until_ms(&self, revocation: &Revocation, usual_delay_ms: u64) -> Option<u64> {
        let can_be_told = self.codec.dialect() == Dialect::JsonV1 && revocation.cause != Cause::Connection;
        let covered_ms = self.stop_ms().min(usual_delay_ms);
        if !can_be_told || self.held.is_empty() || revocation.left_ms() <= covered_ms {
            return None;
        }
        if revocation.cause == Cause::Replacement {
            // The client has named this time itself, and all locks of a dead daemon would wait.
            return Some(revocation.until_ms().min(now_ms() + self.shared.settings.lock_delay_ms()));
        }
        Some(revocation.until_ms())
    }

    /// Tells the keeper what is left of a promised time, since it counts from the daemon's death.
    pub(super) fn renew_promise(&self) {
        let Some(revoked) = &self.revoked else { return };
        let left_ms = revoked.promised_until_ms.map_or(0, |until_ms| until_ms.saturating_sub(now_ms()));
        self.mailbox.facts.set_delay(revoked.usual_delay_ms.max(left_ms));
    }

    fn set_revocation(&mut self, revocation: Revocation) -> Arc<Revocation> {
        let why = Arc::new(revocation);
        let is_keeping = self.revoked.as_ref().is_some_and(|old| old.is_keeping);
        let is_stopping = self.revoked.as_ref().is_some_and(|old| old.is_stopping);
        let usual_delay_ms = self.revoked.as_ref().map_or(self.mailbox.facts.delay_ms(), |old| old.usual_delay_ms);
        // The other daemons and the keeper have to know of a promise before the client does.
        let promised_until_ms = self.promised_until_ms(&why, usual_delay_ms);
        let promise = promised_until_ms.and_then(|until_ms| self.shared.locks.promise_until(until_ms));
        self.mailbox.revoke(Arc::clone(&why));
        let revoked = Revoked {
            why: Arc::clone(&why),
            until: why.deadline(),
            is_keeping,
            is_stopping,
            usual_delay_ms,
            promised_until_ms,
            _promise: promise,
        };
        self.revoked = Some(revoked.into());
        self.renew_promise();
        why
    }

    /// The daemon stops. The engine has refused the waiting requests; a holder gets its stop time,
    /// or keeps the time that it has been given.
    pub(super) fn stop(&mut self, out: &mut Vec<u8>) {
        if self.held.is_empty() || self.shared.settings.lock_delay_ms() == 0 || is_omitted("stop") {
            self.revoked = None;
            return self.finish(End::Stop, CloseCode::Away, STOPS, out);
        }
        self.revoked(&Revocation::of_daemon(Cause::Stop, STOPS, self.stop_ms()), out);
    }

    /// How long its client has to stop when the daemon ends it.
    fn stop_ms(&self) -> u64 {
        match self.mailbox.facts.timing() {
            Some(timing) => u64::from(timing.stop_ms).min(timing.delay_max_ms),
            None => self.shared.settings.default_delay_ms(),
        }
    }

    /// Ends a session that cannot be handed over, since calls on the files of the `hung` names do
    /// not come back. Returns whether it keeps other locks until its work has stopped. It then
    /// gives up those names and all that it asks for, and can be handed over after all.
    pub(crate) fn end_keeping(&mut self, reason: &str, hung: &BTreeSet<LockName>, out: &mut Vec<u8>) -> bool {
        let delay_max_ms = self.shared.settings.lock_delay_ms();
        let may_work = self.is_left() && self.bye.is_none() && delay_max_ms > 0;
        self.finish(End::Stop, CloseCode::Away, reason, out);
        let kept: Vec<LockName> = self.held.iter().filter(|name| !hung.contains(*name)).cloned().collect();
        if !may_work || kept.is_empty() {
            return false;
        }
        self.end_all_consents();
        self.set_member(None);
        let names = self.take_all_names();
        self.held = kept.into();
        for name in names.iter().filter(|name| !self.held.contains(name)) {
            let input = Input::Leave { name: name.clone(), session: self.id };
            self.shared.locks.submit(name, input, Source::Session(self.id, &self.mailbox));
        }
        let revocation = Revocation::of_daemon(Cause::Stop, reason, self.stop_ms());
        self.try_revocation(revocation.fitted(self.mailbox.facts.timing(), delay_max_ms));
        self.keep_locks();
        true
    }

    /// Whether the daemon's stop has cut the session's work short. Earlier libraries take a
    /// confirmed release for success. The release of a client that knows `stopping`, and has not
    /// sent it, has only crossed the `revoke`.
    pub(super) fn is_cut_short(&self) -> bool {
        let is_told = |revoked: &Revoked| revoked.is_stopping || self.mailbox.facts.timing().is_none();
        self.revoked.as_ref().is_some_and(|revoked| revoked.why.cause == Cause::Stop && is_told(revoked))
    }

    /// Answers a release of a session whose work was cut short. The locks are free all the same.
    pub(super) fn released_as_lost(&mut self, id: Option<&Id>, out: &mut Vec<u8>) {
        self.refuse(id, ErrorWord::Lost, STOPS, out);
    }

    /// Ends a holder that has released everything, if the daemon only waits for that.
    pub(super) fn end_if_stopped(&mut self, out: &mut Vec<u8>) {
        let owes_reply = || self.requests.iter().any(|pending| matches!(pending.to, ReplyTo::ReleaseAll(_)));
        if self.held.is_empty() && self.bye.is_none() && self.shared.locks.mailboxes.is_stopping() && !owes_reply() {
            self.finish(End::Stop, CloseCode::Away, STOPS, out);
        }
    }

    /// Ends the session if its time is over.
    pub(super) fn end_if_revoked(&mut self, now: Instant, out: &mut Vec<u8>) {
        if let Some(revoked) = self.revoked.as_ref().filter(|revoked| revoked.until <= now) {
            self.end_for(&Arc::clone(&revoked.why), out);
        }
    }

    fn end_for(&mut self, revocation: &Revocation, out: &mut Vec<u8>) {
        match revocation.cause {
            Cause::Stop => self.finish(End::Stop, CloseCode::Away, STOPS, out),
            _ => self.finish(End::Revoked, CloseCode::Policy, &revocation.to_string(), out),
        }
    }

    /// The connection is over. A client that has asked for a lock delay gets it, unless its work is
    /// known to have stopped: it has said goodbye, or has closed a direct connection.
    pub(crate) fn disconnected(&mut self, how: Disconnect) {
        let step = if self.end == Some(End::Stop) { "stop" } else { "connection" };
        let Some(timing) = self.mailbox.facts.timing().filter(|_| !is_omitted(step)) else { return };
        if self.held.is_empty() || self.bye.is_some() || (how == Disconnect::Closed && timing.is_direct) {
            return;
        }
        if how == Disconnect::Broken {
            // From now on, reads find the end of the stream whatever the client does.
            self.mailbox.facts.is_no_longer_direct();
        }
        let left_ms = timing.stopped_at_ms(timing.stop_ms.into()).saturating_sub(now_ms()).min(timing.delay_max_ms);
        let mut revocation = Revocation::of_daemon(Cause::Connection, "its connection broke", left_ms);
        revocation.proxy =
            self.mailbox.description().peer.as_deref().filter(|_| timing.is_proxied).and_then(without_port);
        if let Some(revocation) = self.try_revocation(revocation).filter(|_| left_ms > 0) {
            self.shared.telemetry.history.revoked(self.id, &self.mailbox.description(), &revocation);
        }
        self.keep_locks();
    }

    /// The session is over, if it was not yet. It waits for nothing any more, and keeps what it
    /// holds until its time is over.
    pub(super) fn keep_locks(&mut self) {
        let Some(revoked) = &mut self.revoked else { return };
        revoked.is_keeping = true;
        self.end.get_or_insert(End::Disconnected);
        self.work = [Work::Withdraw { after: None, why: Withdrawal::Closing }].into();
    }

    /// Until when a session that is over keeps its locks.
    #[must_use]
    pub(crate) fn keeps_locks_until(&self) -> Option<Instant> {
        let revoked = self.revoked.as_ref().filter(|revoked| revoked.is_keeping && !self.held.is_empty())?;
        (revoked.until > Instant::now()).then_some(revoked.until)
    }

    /// Whether a session that keeps its locks may leave, now that its connection has ended so. Of a
    /// client that did not ask for a lock delay, any end says that it has noticed.
    #[must_use]
    pub(crate) fn has_stopped(&self, how: Disconnect) -> bool {
        self.mailbox.facts.timing().is_none_or(|timing| timing.is_direct && how == Disconnect::Closed)
    }

    /// If the session was revoked, its client has to be told of all its locks that they are lost,
    /// before anything else: even of those that it was granted since, as their requests were under
    /// way.
    pub(super) fn has_new_losses(&mut self) {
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

/// A peer's address without its source port, which would not help anybody find a proxy.
fn without_port(peer: &str) -> Option<String> {
    let (host, _) = peer.rsplit_once(':')?;
    Some(if host == "unix" { peer } else { host }.to_owned())
}
