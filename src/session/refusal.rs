//! The words of a `busy` or a `timeout`: the account of the name, with times and session numbers.
//! Clients may try thousands of times a second, so the view has one holder and no waiters.

use super::Session;
use crate::account::{Claimant, LockRequest, LockView, paused_members};
use crate::base::clock::now_ms;
use crate::base::human_values::time_in_words;
use crate::base::wall_clock::unix_ms;
use crate::views::conditions::Conditions;
use crate::views::listing::{claimant, delay_here, later, withheld};
use distrilock_engine::{Answer, Mode};
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{CauseWord, ErrorWord, LockDelay, Pause};

/// How many paused members a refusal names.
const NAMED_MAX: usize = 3;

impl Session {
    /// The refusal for an answer of the engine that says busy or timed out.
    pub(super) fn refusal_of_busy(&self, name: &LockName, answer: &Answer) -> (ErrorWord, String) {
        let (mut lock, conditions) = (self.in_the_way(name, answer), Conditions::now(&self.shared.locks));
        conditions.apply(&mut lock, name);
        // Settings that are merely stale do not explain a holder or a timeout.
        let is_closed = matches!(answer, Answer::BusyHere(None)) || self.settings_fault().is_some();
        lock.refusal.take_if(|refusal| refusal.cause != CauseWord::Storage || !is_closed);
        let word = if matches!(answer, Answer::TimedOut) { ErrorWord::Timeout } else { ErrorWord::Busy };
        let (own, obstacle) = (conditions.own(name), lock.obstacle_for(&LockRequest::new(Mode::Exclusive), None));
        let why = match (obstacle, lock.pause(), lock.first_holder()) {
            (Some(obstacle), ..) if obstacle.cause == CauseWord::Storage => return (ErrorWord::Storage, obstacle.why),
            (_, Some(pause), _) => return (word, describe_pause(pause)),
            _ if word == ErrorWord::Timeout => "the lock did not become free in time".to_owned(),
            (.., Some(holder)) => describe_holder(holder),
            (Some(_), ..) => "held through another daemon or by another process".to_owned(),
            _ if own.is_some_and(|own| !own.members.is_empty()) => "no member is free for this request".to_owned(),
            _ => "others wait for the lock".to_owned(),
        };
        let delay = lock.delay.as_ref().map(describe_delay).unwrap_or_default();
        (word, why + &delay + &paused_members(own.into_iter().flat_map(|own| &own.pauses), NAMED_MAX))
    }

    /// The holder and the delay behind such an answer.
    fn in_the_way(&self, name: &LockName, answer: &Answer) -> LockView {
        let (locks, mut lock) = (&self.shared.locks, LockView::default());
        match answer {
            Answer::BusyHere(Some(holder)) => {
                lock.holders.push(claimant(locks, name, holder, now_ms().saturating_sub(holder.since_ms)));
                lock.delay = delay_here(locks, std::slice::from_ref(holder));
            }
            Answer::BusyElsewhere => {
                let elsewhere = self.shared.boards.elsewhere();
                lock.holders.extend(elsewhere.holder(name));
                (lock.contender, lock.delay) = (true, later(elsewhere.delay(name), withheld(locks, name)));
            }
            _ => lock.delay = withheld(locks, name),
        }
        lock
    }
}

fn describe_holder(holder: &Claimant) -> String {
    let held = if holder.reserved.is_some() { "reserved" } else { "held" };
    let daemon = holder.node.as_ref().map(|node| format!(" of the daemon at {node}")).unwrap_or_default();
    let (session, since_ms) = (&holder.session, holder.since_ms);
    match &holder.name {
        Some(name) => format!("{held} by {name} (session {session}{daemon}) for {since_ms} ms"),
        None => format!("{held} by session {session}{daemon} for {since_ms} ms"),
    }
}

fn describe_delay(delay: &LockDelay) -> String {
    format!("; lock delay, up to {} ms more: {}", delay.left_ms, delay.reason())
}

/// Times are relative, since the client may be in another time zone.
pub(super) fn describe_pause(pause: &Pause) -> String {
    let now_ms = unix_ms();
    let pattern = pause.pattern.as_ref().map(|pattern| format!("{pattern}, ")).unwrap_or_default();
    let left = |until_ms: u64| format!(", for another {}", time_in_words(until_ms.saturating_sub(now_ms)));
    let since = time_in_words(now_ms.saturating_sub(pause.since_unix_ms));
    format!("{pause} ({pattern}{since} ago{})", pause.until_unix_ms.map(left).unwrap_or_default())
}
