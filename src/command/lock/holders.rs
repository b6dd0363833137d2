//! Who holds a lock. A lock may have two names (see `names`), and other daemons show what they hold
//! only after a moment.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::command::options::names::Names;
use distrilock_client::{Client, LockName, Peeked, RequestError, SessionInfo};

/// Within this time, every daemon shows a lock that has been held for a second.
pub(crate) const SHOWN_WITHIN: Duration = Duration::from_secs(4);

/// How often a daemon is asked until then.
pub(crate) const ASK_INTERVAL: Duration = Duration::from_millis(500);

/// Asks who holds a lock, under each name that it has.
pub(crate) async fn peek(client: &Client, names: &Names, name: &LockName) -> Result<Peeked, RequestError> {
    let now = client.peek_everywhere(name.as_str()).await?;
    match names.former(name) {
        Some(former) => Ok(as_one(now, client.peek_everywhere(former.as_str()).await?)),
        None => Ok(now),
    }
}

/// A lock that some know by a former name. Most sessions that have it have it under both.
fn as_one(now: Peeked, former: Peeked) -> Peeked {
    Peeked {
        locked: now.locked || former.locked,
        holders_total: now.holders_total.max(former.holders_total),
        // A session waits for one name after the other.
        waiters: now.waiters + former.waiters,
        waiters_elsewhere: now.waiters_elsewhere + former.waiters_elsewhere,
        waiters_on_other_hosts: now.waiters_on_other_hosts.saturating_add(former.waiters_on_other_hosts),
        place: now.place.or(former.place),
        // Each name has a queue of its own.
        place_everywhere: None,
        place_everywhere_max: None,
        contender: now.contender || former.contender,
        holders: each_once(now.holders, former.holders),
        last_known: each_once(now.last_known, former.last_known),
        lock: now.lock,
    }
}

/// Which session it is, of all daemons of the directory: each numbers its own, from 1. Those of the
/// daemon that was asked come first.
pub(crate) fn identity(session: &SessionInfo) -> (Option<String>, Option<u32>, String) {
    (session.node.clone(), session.node_pid, session.session.clone())
}

/// All of these sessions, each of them once.
pub(crate) fn each_once(mut sessions: Vec<SessionInfo>, more: Vec<SessionInfo>) -> Vec<SessionInfo> {
    let known: BTreeSet<_> = sessions.iter().map(identity).collect();
    sessions.extend(more.into_iter().filter(|session| !known.contains(&identity(session))));
    sessions
}

/// Asks who holds a lock, and waits for the other daemons to show it, if one of them does.
pub(crate) async fn peek_until_known(client: &Client, names: &Names, name: &LockName) -> Result<Peeked, RequestError> {
    until_known(Instant::now(), async || peek(client, names, name).await).await
}

/// Asks again until the holders are known, or until every daemon must have shown what it held when
/// this `began`.
pub(crate) async fn until_known(
    began: Instant,
    ask: impl AsyncFn() -> Result<Peeked, RequestError>,
) -> Result<Peeked, RequestError> {
    loop {
        let peeked = ask().await?;
        if !is_unknown(&peeked) || began.elapsed() >= SHOWN_WITHIN {
            return Ok(peeked);
        }
        sleep(ASK_INTERVAL).await;
    }
}

/// Whether somebody holds the lock, and nobody says who.
pub(crate) fn is_unknown(peeked: &Peeked) -> bool {
    peeked.locked && peeked.holders.is_empty()
}
