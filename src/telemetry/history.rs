//! [`History`]: who held which lock, from when to when, as events of the log (decision 25). The
//! engine tells everything that is past; what took long enough is logged, and `distrilock history`
//! reads it from the journal.

use std::collections::VecDeque;
use std::fmt;
use std::sync::{Arc, Mutex};

use super::backlog::{Backlog, Ending, OrphanedHold};
use super::description::{Cause, Describe, Description, Revocation};
use super::recent::{End, Recent};
use super::throttle::Throttle;
use crate::base::clock::now_ms;
use crate::base::sync::locked;
use crate::limits::HISTORY_PER_MINUTE_MAX;
use crate::settings::Audit;
use crate::systemd::ids;
use crate::systemd::journal::HISTORY_TARGET;
use distrilock_engine::{HoldEnd, Mode, Past, SessionId, WaitEnd};
use distrilock_protocol::name::LockName;

/// Logs the history, each kind of event within a budget of its own, so that none hides another, and
/// remembers the latest of it.
#[derive(Debug)]
pub(crate) struct History {
    /// How long a lock has to be held or waited for, in milliseconds; `u64::MAX`: nothing is told.
    from_ms: u64,
    granted: Throttle,
    ended: Throttle,
    gave_up: Throttle,
    sessions: Throttle,
    revocations: Throttle,
    later: Mutex<Later>,
    pub(crate) recent: Recent,
    /// What is still to be written to the lock directory.
    pub(crate) backlog: Backlog,
}

/// Events that the main thread logs: one release can end thousands of waits, and others should not
/// wait until all of these are written.
#[derive(Debug, Default)]
struct Later {
    events: VecDeque<Event>,
    /// Whether the main thread is logging some. Until it is done, new ones wait behind them.
    is_busy: bool,
}

/// So many events are logged at once.
const AT_ONCE: usize = 16;

impl History {
    pub(super) fn new(audit: Audit) -> Self {
        let budget = || Throttle::new(HISTORY_PER_MINUTE_MAX);
        Self {
            from_ms: audit.threshold_ms(),
            granted: budget(),
            ended: budget(),
            gave_up: budget(),
            sessions: budget(),
            revocations: budget(),
            later: Mutex::default(),
            recent: Recent::default(),
            backlog: Backlog::default(),
        }
    }
}

/// Something that has happened to a lock and a session, and is to be logged.
#[derive(Debug)]
pub(crate) struct Event {
    name: LockName,
    session: SessionId,
    mode: Mode,
    past: Past,
    /// Who the session is.
    who: Option<Arc<dyn Describe>>,
    /// How many events before this one are not logged.
    missed: u64,
}

impl History {
    /// Whether it took long enough to be told. A grant that is told always gets an end, and so does
    /// a loss, however short.
    fn has(&self, past: &Past) -> bool {
        match *past {
            Past::Granted { waited_ms } | Past::GaveUp { waited_ms, .. } => waited_ms >= self.from_ms,
            Past::Ended { end: HoldEnd::Lost(_), .. } => self.from_ms != u64::MAX,
            Past::Ended { held_ms, waited_ms, .. } => held_ms.max(waited_ms) >= self.from_ms,
        }
    }

    /// What is to be logged of something that has happened, if it took long enough and there were
    /// not too many. `who` finds the session.
    pub(crate) fn event(
        &self,
        name: &LockName,
        session: SessionId,
        (mode, past): (Mode, Past),
        who: impl FnOnce() -> Option<Arc<dyn Describe>>,
    ) -> Option<Event> {
        if !self.has(&past) {
            return None;
        }
        let throttle = match past {
            Past::Granted { .. } => &self.granted,
            Past::Ended { .. } => &self.ended,
            Past::GaveUp { .. } => &self.gave_up,
        };
        let Some(missed) = throttle.pass() else {
            if !matches!(past, Past::Granted { .. }) {
                self.recent.miss();
            }
            return None;
        };
        Some(Event { name: name.clone(), session, mode, past, who: who(), missed })
    }

    /// Logs events, or keeps them for the main thread if they are many. Returns whether it has to
    /// [go on](Self::go_on) with them now.
    #[must_use]
    pub(crate) fn log(&self, events: Vec<Event>) -> bool {
        let mut later = locked(&self.later);
        let is_busy = later.is_busy;
        if is_busy || events.len() > AT_ONCE {
            later.events.extend(events);
            later.is_busy = true;
            return !is_busy;
        }
        drop(later);
        events.into_iter().for_each(|event| self.write(event));
        false
    }

    /// Logs some of the events that were kept. Returns whether there are more.
    pub(crate) fn go_on(&self) -> bool {
        let mut later = locked(&self.later);
        let count = later.events.len().min(AT_ONCE);
        let some: Vec<Event> = later.events.drain(..count).collect();
        let is_busy = !some.is_empty();
        later.is_busy = is_busy;
        drop(later);
        some.into_iter().for_each(|event| self.write(event));
        is_busy
    }

    fn write(&self, Event { name, session, mode, past, who, missed }: Event) {
        gap(missed);
        let description = who.map(|who| who.describe()).unwrap_or_default();
        let peer = description.peer.as_deref().unwrap_or_default();
        let (holder, mode, identity) = (&SessionLabel(&description), &ModeText(mode), &Verified(&description));
        let (held_ms, waited_ms, ended) = match past {
            Past::Granted { waited_ms } => {
                tracing::info!(
                    target: HISTORY_TARGET,
                    MESSAGE_ID = ids::LOCK_GRANTED, LOCK = %name, SESSION = %session, HOLDER = %holder, PEER = peer,
                    IDENTITY = %identity, MODE = %mode, WAITED_MS = waited_ms,
                    "session {session} ({holder}) was granted the lock {name} after {waited_ms} ms"
                );
                return;
            }
            Past::Ended { held_ms, waited_ms, end } => {
                let ended = &EndText(end, description.revocation.as_deref());
                tracing::info!(
                    target: HISTORY_TARGET,
                    MESSAGE_ID = ids::LOCK_ENDED, LOCK = %name, SESSION = %session, HOLDER = %holder, PEER = peer,
                    IDENTITY = %identity, MODE = %mode, HELD_MS = held_ms, WAITED_MS = waited_ms, ENDED = %ended,
                    "session {session} ({holder}) held the lock {name} for {held_ms} ms: {ended}"
                );
                (Some(held_ms), waited_ms, ended.to_string())
            }
            Past::GaveUp { waited_ms, why } => {
                let ended = wait_end_text(why);
                tracing::info!(
                    target: HISTORY_TARGET,
                    MESSAGE_ID = ids::WAIT_ENDED, LOCK = %name, SESSION = %session, HOLDER = %holder, PEER = peer,
                    IDENTITY = %identity, MODE = %mode, WAITED_MS = waited_ms, ENDED = ended,
                    "session {session} ({holder}) waited {waited_ms} ms for the lock {name}, in vain: {ended}"
                );
                (None, waited_ms, ended.to_owned())
            }
        };
        let mode = mode.to_string();
        let introduction = description.introduction.map(|introduction| *introduction).unwrap_or_default();
        let identity = description.identity.filter(|identity| identity.is_known()).map(|identity| identity.to_string());
        let end = End { session, introduction, identity, mode, at_ms: now_ms(), ago_ms: 0, held_ms, waited_ms, ended };
        self.recent.add(&name, end);
    }

    /// Logs a hold of another process. Like a loss, it is logged however short it was.
    pub(crate) fn orphaned(&self, name: &LockName, hold: OrphanedHold) {
        self.backlog.add(|| Ending::Orphaned(name.clone(), Box::new(hold.clone())));
        if self.from_ms == u64::MAX {
            return;
        }
        let Some(missed) = self.ended.pass() else { return self.recent.miss() };
        gap(missed);
        let OrphanedHold { claim, introduction, identity, held_ms, waited_ms, ago_ms, ended, .. } = hold;
        let (session, mode) = (claim.session, claim.mode());
        let (said, peer) = (Some(introduction.clone().into()), Some(session.to_string().into()));
        let description = Description { introduction: said, peer, ..Description::default() };
        let (holder, mode) = (&SessionLabel(&description), ModeText(mode).to_string());
        tracing::info!(
            target: HISTORY_TARGET,
            MESSAGE_ID = ids::LOCK_ENDED, LOCK = %name, SESSION = %session, HOLDER = %holder,
            IDENTITY = identity.as_deref(), MODE = mode, HELD_MS = held_ms, WAITED_MS = waited_ms, ENDED = ended,
            ENDED_AGO_MS = ago_ms,
            "session {session} ({holder}) of an earlier process held the lock {name} for {held_ms} ms, until \
             {ago_ms} ms ago: {ended}"
        );
        let (held_ms, waited_ms, ended) = (Some(held_ms), waited_ms.unwrap_or(0), ended.to_owned());
        let end = End { session, introduction, identity, mode, at_ms: now_ms(), ago_ms, held_ms, waited_ms, ended };
        self.recent.add(name, end);
    }

    /// A session has ended, which is told only with `--audit all`.
    pub(crate) fn session_ended(
        &self,
        session: SessionId,
        description: &Description,
        dialect: &'static str,
        why: &dyn fmt::Display,
    ) {
        let Some(missed) = self.sessions.pass() else { return };
        gap(missed);
        let peer = description.peer.as_deref().unwrap_or_default();
        let (holder, identity) = (&SessionLabel(description), &Verified(description));
        tracing::info!(
            target: HISTORY_TARGET,
            MESSAGE_ID = ids::SESSION_ENDED, SESSION = %session, HOLDER = %holder, PEER = peer, IDENTITY = %identity,
            DIALECT = dialect, ENDED = %why, "session {session} ({holder}) ended: {why}"
        );
    }

    /// Somebody ends a session.
    pub(crate) fn revoked(&self, session: SessionId, description: &Description, revocation: &Revocation) {
        let Some(missed) = self.revocations.pass() else { return };
        gap(missed);
        let peer = description.peer.as_deref().unwrap_or_default();
        let (holder, identity, Revocation { by, reason, .. }) =
            (&SessionLabel(description), &Verified(description), revocation);
        let after_ms = revocation.left_ms();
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
            gap(throttle.summary().unwrap_or(0));
        }
    }

    fn kinds(&self) -> [&Throttle; 5] {
        [&self.granted, &self.ended, &self.gave_up, &self.sessions, &self.revocations]
    }
}

/// How a hold or a wait has ended, in the words of the log.
pub(crate) fn how_it_ended(past: Past, who: &Description) -> String {
    match past {
        Past::Granted { .. } => "granted".to_owned(),
        Past::Ended { end, .. } => EndText(end, who.revocation.as_deref()).to_string(),
        Past::GaveUp { why, .. } => wait_end_text(why).to_owned(),
    }
}

fn wait_end_text(why: WaitEnd) -> &'static str {
    match why {
        WaitEnd::TimedOut => "timed out",
        WaitEnd::Cancelled => "cancelled",
        WaitEnd::Deadlock => "deadlock",
        WaitEnd::SessionEnded => "session ended",
        WaitEnd::Closing => "the daemon grants nothing new",
    }
}

/// So many events are missing here.
fn gap(missed: u64) {
    if missed > 0 {
        tracing::info!(
            target: HISTORY_TARGET, MESSAGE_ID = ids::HISTORY_GAP, MISSED = missed,
            "{missed} events of the history were not logged, since there were too many"
        );
    }
}

/// A session's name and what else it says of itself; where it connected from if it says nothing.
struct SessionLabel<'a>(&'a Description);

impl fmt::Display for SessionLabel<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Description { introduction, peer, .. } = self.0;
        let peer = peer.as_deref().unwrap_or("unknown");
        let Some(said) = introduction else { return f.write_str(peer) };
        match (&said.name, &said.user, &said.host) {
            (Some(name), ..) => f.write_str(name)?,
            (None, Some(user), Some(host)) => write!(f, "{user}@{host}")?,
            (None, Some(one), None) | (None, None, Some(one)) => f.write_str(one)?,
            (None, None, None) => f.write_str(peer)?,
        }
        let pid = said.pid.map(|pid| format!("pid {pid}"));
        for detail in [pid.as_ref(), said.command.as_ref(), said.note.as_ref().filter(|note| !note.is_empty())]
            .into_iter()
            .flatten()
        {
            write!(f, ", {detail}")?;
        }
        Ok(())
    }
}

/// Who a session verifiably is.
struct Verified<'a>(&'a Description);

impl fmt::Display for Verified<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0.identity {
            Some(identity) => identity.fmt(f),
            None => f.write_str("anyone"),
        }
    }
}

struct ModeText(Mode);

impl fmt::Display for ModeText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Mode::Exclusive => f.write_str("exclusive"),
            Mode::Shared => f.write_str("shared"),
            Mode::POOL => f.write_str("pool"),
            Mode::Slots(of) => write!(f, "slots of {of}"),
        }
    }
}

/// How a hold ended, and who has ended the session, if somebody has.
struct EndText<'a>(HoldEnd, Option<&'a Revocation>);

impl fmt::Display for EndText<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.0, self.1) {
            (HoldEnd::Lost(reason), _) => write!(f, "lost: {reason}"),
            (_, Some(revocation)) if revocation.cause != Cause::Connection => revocation.fmt(f),
            (HoldEnd::SessionEnded, Some(revocation)) if revocation.stop_ms() > 0 => {
                f.write_str("its connection broke; freed after a lock delay")
            }
            (HoldEnd::Released, _) => f.write_str("released"),
            (HoldEnd::SessionEnded, _) => f.write_str("session ended"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What took a second is told: a grant after a wait, with its end however short, a long hold,
    /// and a wait without a grant. What is short is not, except a loss.
    #[test]
    fn what_is_told() {
        let ended = |held_ms, waited_ms, end| Past::Ended { held_ms, waited_ms, end };
        let released = |held_ms, waited_ms| ended(held_ms, waited_ms, HoldEnd::Released);
        let gave_up = |waited_ms| Past::GaveUp { waited_ms, why: WaitEnd::TimedOut };
        let long = [Past::Granted { waited_ms: 1000 }, released(1000, 0), released(0, 1000), gave_up(1000)];
        let short = [Past::Granted { waited_ms: 999 }, released(999, 999), gave_up(999)];
        let lost = ended(0, 0, HoldEnd::Lost("silent"));
        let told = |audit: Audit| {
            let history = History::new(audit);
            let has = |some: &[Past]| some.iter().filter(|past| history.has(past)).count();
            (has(&long), has(&short), history.has(&lost))
        };
        assert_eq!(told(Audit::Off), (0, 0, false));
        assert_eq!(told(Audit::Locks), (4, 0, true));
        assert_eq!(told(Audit::All), (4, 3, true));
    }

    /// Many events are left to the main thread, and what follows waits behind them, until all are
    /// logged.
    #[test]
    fn many_events_are_kept() {
        let history = History::new(Audit::All);
        let (name, past) = (LockName::parse(b"n").unwrap(), Past::Granted { waited_ms: 1000 });
        let events = |count: usize| -> Vec<Event> {
            (0..count).filter_map(|_| history.event(&name, SessionId(1), (Mode::Shared, past), || None)).collect()
        };
        assert!(!history.log(events(AT_ONCE)));
        assert!(history.log(events(AT_ONCE + 1)));
        assert!(!history.log(events(1)));
        assert_eq!(locked(&history.later).events.len(), AT_ONCE + 2);
        while history.go_on() {}
        assert!(!history.log(events(1)));
        assert!(locked(&history.later).events.is_empty());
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
