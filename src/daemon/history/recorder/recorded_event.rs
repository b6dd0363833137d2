//! [`RecordedEvent`]: a hold or a wait, as every sink of the history receives it.

use std::sync::Arc;

use crate::base::clock::now_ms;
use crate::daemon::stop_time::{Cause, Revocation};
use crate::daemon::telemetry::description::Description;
use distrilock_engine::time::Millis;
use distrilock_engine::{Claim, HoldEnd, LockEvent, Mode, WaitEnd};
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::Introduction;

/// A hold with the wait before it, or a wait without a grant. The protocol's `HistoryEvent` is
/// its form on disk and on the wire, with times on the lock directory's clock.
#[derive(Clone, Debug)]
pub(crate) struct RecordedEvent {
    pub(crate) name: LockName,
    /// Whether `name` is the second name of a path through a link, which is held under both.
    pub(crate) is_alias: bool,
    /// Its times are on the clock of the process that had the session.
    pub(crate) claim: Claim,
    pub(crate) introduction: Option<Arc<Introduction>>,
    /// Who the session verifiably is, if more than its address is known.
    pub(crate) identity: Option<String>,
    pub(crate) peer: Option<Arc<str>>,
    /// When the event was created, on this process's clock.
    pub(crate) at_ms: u64,
    /// `None` if it is unknown.
    pub(crate) waited_ms: Option<u64>,
    /// `None` without a grant, and 0 until the hold ends.
    pub(crate) held_ms: Option<u64>,
    /// How it ended, for people; `None` while it lasts.
    pub(crate) ended: Option<String>,
    /// Whether a newer request has ended it.
    pub(crate) is_replaced: bool,
    /// Set if the process that had the hold could not record its end, because it died or its
    /// hand-over failed.
    pub(crate) orphan: Option<Orphan>,
}

/// Where and when a hold of another process ended.
#[derive(Clone, Debug)]
pub(crate) struct Orphan {
    /// That process's host, if it may be another one. `None` stands for this host.
    pub(crate) node: Option<String>,
    /// How long before the event's `at_ms`, which may be before this host started.
    pub(crate) ago_ms: u64,
}

impl RecordedEvent {
    pub(crate) fn ongoing(name: LockName, claim: Claim, is_held: bool, who: Description) -> Self {
        Self {
            is_alias: who.alias_of(&name).is_some(),
            identity: who.known_identity(),
            introduction: who.introduction,
            peer: who.peer,
            at_ms: now_ms(),
            waited_ms: Some(claim.waited.0),
            held_ms: if is_held { Some(0) } else { None },
            ended: None,
            is_replaced: false,
            orphan: None,
            name,
            claim,
        }
    }

    pub(super) fn of_lock_event(
        name: LockName,
        claim: Claim,
        lock_event: LockEvent,
        who: Description,
        is_replaced: bool,
    ) -> Self {
        let (waited_ms, held_ms, ended) = match lock_event {
            LockEvent::Granted { waited: Millis(waited_ms) } => (waited_ms, Some(0), None),
            LockEvent::Ended { held_for: Millis(held_ms), waited: Millis(waited_ms), end } => {
                (waited_ms, Some(held_ms), Some(hold_end_text(end, who.revocation.as_deref())))
            }
            LockEvent::GaveUp { waited: Millis(waited_ms), .. } if is_replaced => {
                (waited_ms, None, Some("replaced".to_owned()))
            }
            LockEvent::GaveUp { waited: Millis(waited_ms), why } => {
                (waited_ms, None, Some(wait_end_text(why, who.revocation.as_deref())))
            }
        };
        let is_replaced = is_replaced || who.revocation.as_ref().is_some_and(|it| it.cause == Cause::Replacement);
        Self { waited_ms: Some(waited_ms), held_ms, ended, is_replaced, ..Self::ongoing(name, claim, false, who) }
    }

    /// Returns the mode as the log spells it.
    pub(crate) fn mode_text(&self) -> String {
        match self.claim.mode() {
            Mode::Exclusive => "exclusive".to_owned(),
            Mode::Shared => "shared".to_owned(),
            Mode::POOL => "pool".to_owned(),
            Mode::Slots(of) => format!("slots of {of}"),
        }
    }
}

/// Says how a hold has ended. A revocation replaces the engine's reason, except for a loss. One
/// that a broken connection has caused shows only if it has delayed the release.
fn hold_end_text(end: HoldEnd, revocation: Option<&Revocation>) -> String {
    match (end, revocation) {
        (HoldEnd::Lost(reason), _) => format!("lost: {reason}"),
        (_, Some(revocation)) if revocation.cause != Cause::Connection => revocation.to_string(),
        (HoldEnd::SessionEnded, Some(revocation)) if revocation.stop_time() > Millis::ZERO => {
            "its connection broke; freed after a lock delay".to_owned()
        }
        (HoldEnd::Released, _) => "released".to_owned(),
        (HoldEnd::SessionEnded, _) => "session ended".to_owned(),
    }
}

/// Says how a wait has ended. The engine calls it `Closing` whether the daemon is drained or the
/// session is revoked, so the revocation decides.
fn wait_end_text(why: WaitEnd, revocation: Option<&Revocation>) -> String {
    let text = match (why, revocation) {
        (WaitEnd::Closing | WaitEnd::SessionEnded, Some(revocation)) if revocation.cause != Cause::Stop => {
            if revocation.cause != Cause::Connection {
                return revocation.to_string();
            }
            "session ended"
        }
        (WaitEnd::TimedOut, _) => "timed out",
        (WaitEnd::Cancelled, _) => "cancelled",
        (WaitEnd::Deadlock, _) => "deadlock",
        (WaitEnd::SessionEnded, _) => "session ended",
        (WaitEnd::Closing, _) => "the daemon grants nothing new",
    };
    text.to_owned()
}
