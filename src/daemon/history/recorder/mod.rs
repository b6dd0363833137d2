//! [`History`]: who held which lock, from when to when (decision 42). The engine reports
//! every grant and end. One that took long enough becomes a [`RecordedEvent`], for three sinks:
//!
//! ```text
//! RecordedEvent -+- --audit, rate limit -+-> the journal
//!                |                       '-> Recent: memory, for HTTP
//!                '-> Backlog -> the writer -> the lock directory
//! ```
//!
//! `--audit` sets how long is enough for the first two. The backlog takes only ends, from
//! [`HISTORY_FROM_MS`] on, whatever `--audit` says.

pub(crate) mod backlog;
mod marks;
mod recent;
pub(crate) mod recorded_event;
pub(crate) mod settings_event;

use std::cell::LazyCell;
use std::collections::VecDeque;
use std::fmt;
use std::sync::{Arc, Mutex};

use crate::base::sync::locked;
use crate::daemon::stop_time::Revocation;
use crate::daemon::telemetry::description::Description;
use crate::daemon::telemetry::throttle::Throttle;
use crate::explain::session_label::label_parts;
use crate::limits::{HISTORY_FROM_MS, HISTORY_PER_MINUTE_MAX, HISTORY_SHORT_PER_MINUTE_MAX};
use crate::settings::Audit;
use crate::systemd::ids;
use crate::systemd::journal::HISTORY_TARGET;
use backlog::Backlog;
use distrilock_engine::time::Millis;
use distrilock_engine::{Claim, HoldEnd, LockEvent, SessionId, WaitEnd};
use distrilock_protocol::name::LockName;
use marks::{Mark, Marks};
use recent::Recent;
use recorded_event::RecordedEvent;

/// Passes events to the sinks. Each kind has its own rate limit, so that none hides another.
#[derive(Debug)]
pub(crate) struct History {
    /// The shortest hold or wait that is logged, or [`LOGGING_OFF`].
    log_from_ms: u64,
    granted: Throttle,
    ended: Throttle,
    gave_up: Throttle,
    sessions: Throttle,
    revocations: Throttle,
    /// Failed and replaced jobs that the lock directory gets although they were short.
    short: Throttle,
    pub(crate) marks: Marks,
    deferred: Mutex<Deferred>,
    pub(crate) recent: Recent,
    pub(crate) backlog: Backlog,
}

/// Events that the main thread logs: one release can end thousands of waits, and others should not
/// wait until all of these are written.
#[derive(Debug, Default)]
struct Deferred {
    events: VecDeque<Admitted>,
    /// Whether the main thread is logging some. Until it is done, new ones wait behind them.
    is_busy: bool,
}

/// An event that has passed the rate limit, and how many were dropped since the previous one.
pub(crate) type Admitted = (Arc<RecordedEvent>, u64);

/// The threshold of `--audit off`, which no hold or wait reaches.
const LOGGING_OFF: u64 = u64::MAX;

/// How many events are logged without yielding.
const BATCH_MAX: usize = 16;

impl History {
    pub(crate) fn new(audit: Audit) -> Self {
        let budget = || Throttle::new(HISTORY_PER_MINUTE_MAX);
        Self {
            log_from_ms: audit.threshold_ms(),
            granted: budget(),
            ended: budget(),
            gave_up: budget(),
            sessions: budget(),
            revocations: budget(),
            short: Throttle::new(HISTORY_SHORT_PER_MINUTE_MAX),
            marks: Marks::default(),
            deferred: Mutex::default(),
            recent: Recent::default(),
            backlog: Backlog::default(),
        }
    }

    /// Records a grant or an end. Returns the event if the caller must [log](Self::log) it, after
    /// unlocking its shard. `describe` is called only if a sink may take the event.
    #[inline]
    pub(crate) fn record(
        &self,
        name: &LockName,
        lock_event: LockEvent,
        claim: impl FnOnce() -> Claim,
        describe: impl FnOnce(SessionId) -> Description,
    ) -> Option<Admitted> {
        if self.marks.may_have(name) {
            return self.record_marked(name, lock_event, claim(), describe);
        }
        // The usual case: the event is too short for the journal and for the lock directory.
        if !reaches(&lock_event, self.log_from_ms.min(HISTORY_FROM_MS)) {
            return None;
        }
        self.distribute(name, lock_event, Mark::default(), claim, describe)
    }

    #[cold]
    fn record_marked(
        &self,
        name: &LockName,
        mut lock_event: LockEvent,
        mut claim: Claim,
        describe: impl FnOnce(SessionId) -> Description,
    ) -> Option<Admitted> {
        let is_grant = matches!(lock_event, LockEvent::Granted { .. });
        // After a grant the mark stays, since the end of the hold needs it too.
        let mark = if is_grant { self.marks.get(name, &claim) } else { self.marks.take(name, &claim) };
        // A request can be found to be replaced only after the engine has granted it. Its client
        // never learns of that grant, so the hold is recorded as a wait that ended as "replaced".
        if mark.is_replaced
            && let LockEvent::Ended { held_for, waited, .. } = lock_event
        {
            lock_event = LockEvent::GaveUp { waited: waited + held_for, why: WaitEnd::Cancelled };
            claim.since = claim.since - claim.waited;
            claim.waited = Millis::ZERO;
            claim.fence = None;
        }
        let is_held = !matches!(lock_event, LockEvent::GaveUp { .. });
        let inherited_ms = mark.remove_inherited_wait(&mut claim, is_held);
        // The event has its own copy of the wait, whichever kind it is.
        let (LockEvent::Granted { waited } | LockEvent::Ended { waited, .. } | LockEvent::GaveUp { waited, .. }) =
            &mut lock_event;
        *waited = waited.saturating_sub(Millis(inherited_ms));
        self.distribute(name, lock_event, mark, || claim, describe)
    }

    /// Records the exit status of a holder's job. A failure counts however short the hold is.
    pub(crate) fn reported(&self, name: &LockName, session: SessionId, status: u8) {
        self.backlog.add_status(name, session, status);
        if status != 0 {
            self.marks.failed(name, session);
        }
    }

    /// Adds an end to the backlog if it counts there, and returns the event if the journal takes
    /// it. The event is created only if one of them needs it.
    fn distribute(
        &self,
        name: &LockName,
        lock_event: LockEvent,
        mark: Mark,
        claim: impl FnOnce() -> Claim,
        describe: impl FnOnce(SessionId) -> Description,
    ) -> Option<Admitted> {
        let event = LazyCell::new(|| {
            let claim = claim();
            let who = describe(claim.session);
            Arc::new(RecordedEvent::of_lock_event(name.clone(), claim, lock_event, who, mark.is_replaced))
        });
        let (throttle, is_end) = match lock_event {
            LockEvent::Granted { .. } => (&self.granted, false),
            LockEvent::Ended { .. } => (&self.ended, true),
            LockEvent::GaveUp { .. } => (&self.gave_up, true),
        };
        if is_end && reaches(&lock_event, HISTORY_FROM_MS) {
            self.backlog.add(|| Arc::clone(&event));
        } else if is_end && (mark.has_failed || mark.is_replaced) {
            // A short failure or replacement is recorded too, within a rate limit of its own.
            match self.short.pass() {
                Some(_) => self.backlog.add(|| Arc::clone(&event)),
                None => self.backlog.miss(),
            }
        }
        if !reaches(&lock_event, self.log_from_ms) {
            return None;
        }
        let Some(missed) = throttle.pass() else {
            if is_end {
                self.recent.miss();
            }
            return None;
        };
        Some((Arc::clone(&event), missed))
    }

    /// Records and logs a hold of another process. Like a loss, it counts however short it was.
    pub(crate) fn record_orphan(&self, event: RecordedEvent) {
        let event = Arc::new(event);
        self.backlog.add(|| Arc::clone(&event));
        if self.log_from_ms != LOGGING_OFF {
            let Some(missed) = self.ended.pass() else { return self.recent.miss() };
            self.write((event, missed));
        }
    }

    /// Logs events, or defers them if they are many. Returns whether the caller must have the main
    /// thread call [`log_deferred`](Self::log_deferred).
    #[must_use]
    pub(crate) fn log(&self, events: Vec<Admitted>) -> bool {
        let mut deferred = locked(&self.deferred);
        let was_busy = deferred.is_busy;
        if was_busy || events.len() > BATCH_MAX {
            deferred.events.extend(events);
            deferred.is_busy = true;
            return !was_busy;
        }
        drop(deferred);
        events.into_iter().for_each(|event| self.write(event));
        false
    }

    /// Logs a batch of deferred events. Returns whether to call it again: only a call that finds
    /// none ends the deferral, so that new events cannot overtake this batch.
    pub(crate) fn log_deferred(&self) -> bool {
        let mut deferred = locked(&self.deferred);
        let count = deferred.events.len().min(BATCH_MAX);
        let some: Vec<Admitted> = deferred.events.drain(..count).collect();
        let is_busy = !some.is_empty();
        deferred.is_busy = is_busy;
        drop(deferred);
        some.into_iter().for_each(|event| self.write(event));
        is_busy
    }

    fn write(&self, (event, missed): Admitted) {
        log_gap(missed);
        log_event(&event);
        if event.ended.is_some() {
            self.recent.add(Arc::unwrap_or_clone(event));
        }
    }

    /// Logs the end of a session, for `--audit all`.
    pub(crate) fn session_ended(
        &self,
        session: SessionId,
        description: &Description,
        dialect: &'static str,
        why: &dyn fmt::Display,
    ) {
        let Some(missed) = self.sessions.pass() else { return };
        log_gap(missed);
        let (holder, peer, identity) = session_fields(description);
        tracing::info!(
            target: HISTORY_TARGET,
            MESSAGE_ID = ids::SESSION_ENDED, SESSION = %session, HOLDER = %holder, PEER = peer, IDENTITY = %identity,
            DIALECT = dialect, ENDED = %why, "session {session} ({holder}) ended: {why}"
        );
    }

    /// Logs that a session is revoked, whatever `--audit` says.
    pub(crate) fn revoked(&self, session: SessionId, description: &Description, revocation: &Revocation) {
        let Some(missed) = self.revocations.pass() else { return };
        log_gap(missed);
        let (holder, peer, identity) = session_fields(description);
        let Revocation { by, reason, .. } = revocation;
        let after_ms = revocation.time_left().0;
        tracing::warn!(
            target: HISTORY_TARGET,
            MESSAGE_ID = ids::SESSION_KICKED, SESSION = %session, HOLDER = %holder, PEER = peer, IDENTITY = %identity,
            BY = by, REASON = reason, AFTER_MS = after_ms,
            "{by} ends session {session} ({holder}) in {after_ms} ms: {reason}"
        );
    }

    /// Logs how many events were held back in minutes that are over, if no event follows.
    pub(crate) fn summarise(&self) {
        for throttle in self.kinds() {
            log_gap(throttle.summary().unwrap_or(0));
        }
    }

    /// The rate limits of the journal. `short` is not among them: what it drops becomes a gap in
    /// the lock directory's history.
    fn kinds(&self) -> [&Throttle; 5] {
        [&self.granted, &self.ended, &self.gave_up, &self.sessions, &self.revocations]
    }
}

/// Whether a hold or a wait took at least `from_ms`. The end of a hold also counts if the wait for
/// it did, so that every logged grant has its end. A loss counts however short the hold was, unless
/// `from_ms` is [`LOGGING_OFF`].
#[inline]
fn reaches(lock_event: &LockEvent, from_ms: u64) -> bool {
    match *lock_event {
        LockEvent::Granted { waited } | LockEvent::GaveUp { waited, .. } => waited.0 >= from_ms,
        LockEvent::Ended { end: HoldEnd::Lost(_), .. } => from_ms != LOGGING_OFF,
        LockEvent::Ended { held_for, waited, .. } => held_for.max(waited).0 >= from_ms,
    }
}

fn log_event(event: &RecordedEvent) {
    let RecordedEvent { name, introduction, held_ms, waited_ms, ended, orphan, .. } = event;
    let session = event.claim.session.to_string();
    let mut peer = event.peer.as_deref();
    let mut identity = event.identity.as_deref();
    // What names a holder that has not introduced itself.
    let fallback = if orphan.is_some() { session.as_str() } else { peer.unwrap_or("unknown") };
    if orphan.is_some() {
        // The event was made from a board or from a failed hand-over, and has no address.
        peer = None;
    } else {
        peer = Some(peer.unwrap_or(""));
        identity = Some(identity.unwrap_or("anyone"));
    }
    let holder = label_parts(&introduction.clone().unwrap_or_default(), fallback).join(", ");
    let ms = waited_ms.unwrap_or(0);
    let ago_ms = orphan.as_ref().map(|orphan| orphan.ago_ms);
    let final_held_ms = if ended.is_some() { *held_ms } else { None };
    let (id, what) = match (ended, held_ms, ago_ms) {
        (None, ..) => (ids::LOCK_GRANTED, format!("was granted the lock {name} after {ms} ms")),
        (Some(how), None, _) => (ids::WAIT_ENDED, format!("waited {ms} ms for the lock {name}, in vain: {how}")),
        (Some(how), Some(ms), None) => (ids::LOCK_ENDED, format!("held the lock {name} for {ms} ms: {how}")),
        (Some(how), Some(ms), Some(ago_ms)) => (
            ids::LOCK_ENDED,
            format!("of an earlier process held the lock {name} for {ms} ms, until {ago_ms} ms ago: {how}"),
        ),
    };
    tracing::info!(
        target: HISTORY_TARGET,
        MESSAGE_ID = id, LOCK = %name, SESSION = session, HOLDER = holder, PEER = peer, IDENTITY = identity,
        MODE = event.mode_text(), HELD_MS = final_held_ms, WAITED_MS = waited_ms, ENDED = ended,
        ENDED_AGO_MS = ago_ms, "session {session} ({holder}) {what}"
    );
}

fn log_gap(missed: u64) {
    if missed > 0 {
        tracing::info!(
            target: HISTORY_TARGET, MESSAGE_ID = ids::HISTORY_GAP, MISSED = missed,
            "{missed} events of the history were not logged, since there were too many"
        );
    }
}

/// Returns the journal's `HOLDER`, `PEER` and `IDENTITY` of a session.
fn session_fields(who: &Description) -> (String, &str, String) {
    let peer = who.peer.as_deref();
    let holder = label_parts(&who.introduction.clone().unwrap_or_default(), peer.unwrap_or("unknown")).join(", ");
    (holder, peer.unwrap_or_default(), who.known_identity().unwrap_or_else(|| "anyone".to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::HISTORY_BACKLOG_MAX;
    use distrilock_engine::Want;
    use distrilock_engine::time::Moment;

    fn name() -> LockName {
        LockName::parse(b"n").unwrap()
    }

    fn record(history: &History, lock_event: LockEvent) -> Option<Admitted> {
        history.record(
            &name(),
            lock_event,
            || Claim::new(SessionId(1), Want::PLAIN, Moment::BOOT),
            |_| Description::default(),
        )
    }

    /// A grant, a short hold and a long one: `--audit` selects for the journal and the memory, and
    /// the lock directory gets the long hold in any case.
    #[test]
    fn each_sink_gets_its_events() {
        let released =
            |held_ms| LockEvent::Ended { held_for: Millis(held_ms), waited: Millis(0), end: HoldEnd::Released };
        for (audit, logged, remembered) in [(Audit::Off, 0, 0), (Audit::Locks, 2, 1), (Audit::All, 3, 2)] {
            let history = History::new(audit);
            let lock_events = [LockEvent::Granted { waited: Millis(1000) }, released(1), released(1000)];
            let events = Vec::from_iter(lock_events.into_iter().filter_map(|lock_event| record(&history, lock_event)));
            assert_eq!(events.len(), logged);
            assert!(!history.log(events));
            assert_eq!((history.recent.ends(&name()).len(), history.backlog.take().list.len()), (remembered, 1));
        }
    }

    /// Short jobs that fail are recorded up to a limit, and each mark serves one hold.
    #[test]
    fn short_failures_are_limited() {
        let (history, lock_event) = (
            History::new(Audit::Off),
            LockEvent::Ended { held_for: Millis(1), waited: Millis(0), end: HoldEnd::Released },
        );
        for _ in 0..=HISTORY_SHORT_PER_MINUTE_MAX {
            history.marks.failed(&name(), SessionId(1));
            assert!(record(&history, lock_event).is_none() && !history.marks.may_have(&name()));
        }
        let endings = history.backlog.take();
        assert_eq!((endings.list.len(), endings.missed), (HISTORY_SHORT_PER_MINUTE_MAX as usize, 1));
    }

    /// In a flood, an event that no sink has room for is counted, but not created.
    #[test]
    fn dropped_events_are_not_created() {
        let (history, lock_event) =
            (History::new(Audit::Off), LockEvent::GaveUp { waited: Millis(1000), why: WaitEnd::TimedOut });
        assert!((0..HISTORY_BACKLOG_MAX).all(|_| record(&history, lock_event).is_none()));
        assert!(history.record(&name(), lock_event, || unreachable!(), |_| unreachable!()).is_none());
        assert_eq!(history.backlog.take().missed, 1);
    }

    /// What took a second is told: a grant after a wait, with its end however short, a long hold,
    /// and a wait without a grant. What is short is not, except a loss.
    #[test]
    fn only_long_events_and_losses_are_logged() {
        let ended =
            |held_ms, waited_ms, end| LockEvent::Ended { held_for: Millis(held_ms), waited: Millis(waited_ms), end };
        let released = |held_ms, waited_ms| ended(held_ms, waited_ms, HoldEnd::Released);
        let gave_up = |waited_ms| LockEvent::GaveUp { waited: Millis(waited_ms), why: WaitEnd::TimedOut };
        let long = [LockEvent::Granted { waited: Millis(1000) }, released(1000, 0), released(0, 1000), gave_up(1000)];
        let short = [LockEvent::Granted { waited: Millis(999) }, released(999, 999), gave_up(999)];
        let lost = ended(0, 0, HoldEnd::Lost("silent"));
        let told = |audit: Audit| {
            let history = History::new(audit);
            let has =
                |some: &[LockEvent]| some.iter().filter(|lock_event| record(&history, **lock_event).is_some()).count();
            (has(&long), has(&short), record(&history, lost).is_some())
        };
        assert_eq!(told(Audit::Off), (0, 0, false));
        assert_eq!(told(Audit::Locks), (4, 0, true));
        assert_eq!(told(Audit::All), (4, 3, true));
    }

    /// Many events are left to the main thread, and what follows waits behind them, until all are
    /// logged.
    #[test]
    fn many_events_are_deferred_to_the_main_thread() {
        let history = History::new(Audit::All);
        let lock_event = LockEvent::Granted { waited: Millis(1000) };
        let events =
            |count: usize| -> Vec<Admitted> { (0..count).filter_map(|_| record(&history, lock_event)).collect() };
        assert!(!history.log(events(BATCH_MAX)));
        assert!(history.log(events(BATCH_MAX + 1)));
        assert!(!history.log(events(1)));
        assert_eq!(locked(&history.deferred).events.len(), BATCH_MAX + 2);
        while history.log_deferred() {}
        assert!(!history.log(events(1)));
        assert!(locked(&history.deferred).events.is_empty());
    }

    /// Clients cause as many events of each kind as they can, at the end of one minute and at the
    /// beginning of the next. journald takes 10,000 lines in 30 s (RateLimitBurst= of
    /// journald.conf(5)), and a tenth of them stays free for everything else.
    #[test]
    fn a_flood_leaves_room_in_the_journal() {
        let kinds = History::new(Audit::All).kinds().len();
        assert!(2 * kinds * HISTORY_PER_MINUTE_MAX as usize <= 9000);
    }
}
