//! The ops `kick`, `stopped` and `drain`, which end other sessions or stop new grants.

use crate::access::Right;
use crate::base::clock;
use crate::daemon::locks::Drain;
use crate::daemon::session::caller::Caller;
use crate::daemon::session::refused::Refused;
use crate::daemon::shared::Shared;
use crate::daemon::stop_time::{Cause, Revocation};
use crate::daemon::storage::keeper_file::withheld_for;
use crate::daemon::storage::roster;
use distrilock_engine::time::{Millis, Moment};
use distrilock_engine::{Mode, SessionId};
use distrilock_protocol::limits::{KICK_AFTER_MS, LIST_SESSIONS_MAX};
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{DelayWord, Done, ErrorWord, Kick, KickReply, Kicked, Token, Whom};

/// Handles `kick`, with which an operator takes locks away. It revokes a session, the holders of a
/// lock, or the holders of a pool's member. They keep their locks until their time to stop is over,
/// so that their work does not overlap with the next holder's.
///
/// A kick of a lock with `after_ms` 0 ends the lock's crash delay instead, if it has one.
pub(in crate::daemon::session) fn kick(caller: Caller<'_>, shared: &Shared, kick: Kick) -> Result<KickReply, Refused> {
    let Kick { whom, reason, after_ms } = kick;
    let lock = match &whom {
        Whom::Session(_) => None,
        Whom::Holders(lock) | Whom::Member(lock, _) => Some(lock),
    };
    caller.require(shared, Right::Kick, lock)?;

    let has_ended_delay = match &whom {
        Whom::Holders(lock) if after_ms == Some(0) => end_crash_delay(caller, shared, lock, &reason),
        _ => false,
    };
    // Such a kick is not meant for sessions that share the lock with the dead daemon's holders.
    let mut sessions = Vec::new();
    if !has_ended_delay {
        sessions = sessions_to_kick(shared, &whom);
        if sessions.is_empty() {
            return Err(nobody_to_kick(shared, &whom));
        }
    }

    let cause = if after_ms.is_some() { Cause::NamedTime } else { Cause::Order };
    let stop_time = Millis(after_ms.unwrap_or(KICK_AFTER_MS).into());
    let revocation = Revocation::new(cause, describe_kicker(caller), reason, stop_time);
    // The reply needs the sessions' timings, and a revoked session may leave at once.
    let reply = kick_reply(shared, &sessions, &revocation);
    shared.locks.revoke(sessions, revocation.overruling());
    Ok(reply)
}

fn sessions_to_kick(shared: &Shared, whom: &Whom) -> Vec<SessionId> {
    match whom {
        Whom::Session(session) if shared.locks.mailboxes.is_open(*session) => vec![*session],
        Whom::Session(_) => Vec::new(),
        Whom::Holders(lock) => shared.locks.shards.holders(lock),
        Whom::Member(pool, member) => shared.locks.shards.holders_of_member(pool, member),
    }
}

/// Returns false, and does nothing, if the lock has no crash delay or a session of this daemon
/// holds it exclusively. The kick is then aimed at the holders instead.
fn end_crash_delay(caller: Caller<'_>, shared: &Shared, lock: &LockName, reason: &str) -> bool {
    let lock_dir = &shared.locks.storage.lock_dir;
    let delay_on_boards = shared.boards.elsewhere().delay(lock);
    let is_delayed_here = withheld_for(lock_dir, lock).is_some();
    let is_delayed_elsewhere = delay_on_boards.is_some_and(|delay| delay.cause == DelayWord::Crash);
    if !is_delayed_here && !is_delayed_elsewhere {
        return false;
    }
    if let Some(view) = shared.locks.shards.view(lock)
        && view.holders.iter().any(|holder| holder.mode() == Mode::Exclusive)
    {
        return false;
    }
    tracing::warn!("{:?} ends the lock delay of {lock} after a crash: {reason:?}", describe_kicker(caller));
    roster::end_crash_delay(lock_dir, lock);
    true
}

/// Each client may have declared its own time to stop, so the reply says how long the slowest of
/// the sessions keeps its locks, and whether any of them may still be working when they pass on.
fn kick_reply(shared: &Shared, sessions: &[SessionId], revocation: &Revocation) -> KickReply {
    let mut stop_time = revocation.stop_time();
    let mut latest_end = Moment::BOOT;
    let mut may_overlap = false;
    // Only the times matter here, so the copy that is fitted to each session has no texts.
    let times = Revocation::new(revocation.cause, String::new(), String::new(), stop_time);
    for session in sessions {
        let Some(timing) = shared.locks.mailboxes.timing(*session) else { continue };
        let fitted = times.fitted(Some(timing), Millis(shared.settings.lock_delay_ms()));
        stop_time = stop_time.max(fitted.stop_time());
        latest_end = latest_end.max(fitted.end());
        if fitted.end() < timing.stopped_at(timing.stop_time()) {
            may_overlap = true;
        }
    }

    let longest = latest_end.since(clock::now());
    let after_ms_max = if longest > stop_time { Some(longest.0) } else { None };
    let sessions_total = if sessions.len() > LIST_SESSIONS_MAX { Some(sessions.len()) } else { None };
    let listed = sessions.iter().take(LIST_SESSIONS_MAX);
    let has_key = |session: &&SessionId| shared.locks.jobs.member(**session).is_some_and(|it| it.key.is_some());
    let enclosing = listed.clone().filter(has_key).map(SessionId::to_string).collect();
    let kicked = Kicked { sessions: listed.map(SessionId::to_string).collect(), sessions_total, after_ms: stop_time.0 };
    let mut reply = KickReply::new(kicked, after_ms_max, may_overlap);
    reply.enclosing = Some(enclosing);
    reply
}

/// A daemon can revoke only its own sessions, so if another daemon has the holder, the message
/// sends the operator there.
fn nobody_to_kick(shared: &Shared, whom: &Whom) -> Refused {
    match whom {
        Whom::Session(session) => {
            let message = format!("this daemon has no session {session}");
            Refused::new(ErrorWord::NoSession, message)
        }
        Whom::Holders(lock) => {
            let holder = shared.boards.elsewhere().holder(lock);
            let message = match holder.and_then(|holder| holder.info.node) {
                Some(node) => format!("the lock {lock} is held through the daemon at {node}: kick its holder there"),
                None => format!("nobody holds the lock {lock} through this daemon"),
            };
            Refused::new(ErrorWord::NotHeld, message)
        }
        Whom::Member(pool, member) => {
            let remote = shared.boards.elsewhere().lock(pool);
            let message = if let Some(remote) = &remote
                && let Some(holder) = remote.holder_of(member)
                && let Some(node) = &holder.node
            {
                format!("the member {member} of {pool} is held through the daemon at {node}: kick its holder there")
            } else {
                format!("nobody holds the member {member} of {pool} through this daemon")
            };
            Refused::new(ErrorWord::NotHeld, message)
        }
    }
}

/// The kicked sessions and the log get this text, so that users know whom to ask.
fn describe_kicker(caller: Caller<'_>) -> String {
    let description = caller.mailbox.description();
    let identity = caller.mailbox.identity();
    let peer = description.peer.as_deref().unwrap_or("unknown");
    match description.name() {
        Some(name) => format!("{identity} ({name}, {peer})"),
        None => format!("{identity} ({peer})"),
    }
}

/// Ends an earlier session of the same client at once, because the client reports that its work has
/// stopped. The stop key proves that the session is the client's own (decision 34).
///
/// That session may still look connected: a proxy can lose one side of a connection and keep the
/// other.
pub(in crate::daemon::session) fn stopped(shared: &Shared, key: &Token) -> Result<Done, Refused> {
    let mailboxes = &shared.locks.mailboxes;
    let session = match mailboxes.stop_keys.session_of(key) {
        Some(session) if mailboxes.is_open(session) => session,
        _ => return Err(Refused::new(ErrorWord::NoSession, "no session of this daemon has this stop key")),
    };
    let reason = "its connection broke, and its work has stopped";
    let revocation = Revocation::new(Cause::NamedTime, "the holder".into(), reason.into(), Millis::ZERO);
    shared.locks.revoke(vec![session], revocation.overruling());
    Ok(Done {})
}

/// A drain affects every client of the daemon, so only an administrator may start or end it.
pub(in crate::daemon::session) fn drain(caller: Caller<'_>, shared: &Shared, drain: Drain) -> Result<(), Refused> {
    caller.require(shared, Right::Admin, None)?;
    shared.locks.set_draining(drain);
    Ok(())
}

/// Handles `drain` with `summary`. Its count includes locks that the caller may not see, so it
/// needs the same right as a drain.
pub(in crate::daemon::session) fn is_draining(caller: Caller<'_>, shared: &Shared) -> Result<bool, Refused> {
    caller.require(shared, Right::Admin, None)?;
    Ok(shared.locks.is_draining())
}
