//! Refuses a wait without limit for a lock that a `distrilock run` around this program holds: that
//! run waits for the program to end. The daemon normally refuses such a wait itself. This is the
//! fallback for a daemon or a run that is too old for the op `job`.
//!
//! The environment names the run's locks and session. But processes that the run does not wait for
//! inherit it too, and the same name may be another lock at another daemon. So the daemon has to
//! confirm that this session holds the lock, and that its process is an ancestor of this one.
//!
//! | variable | example | meaning |
//! |---|---|---|
//! | `DISTRILOCK_HELD` | `1` | the innermost run holds its locks |
//! | `DISTRILOCK_LOCK` | `a,b` | their names |
//! | `DISTRILOCK_SESSION` | `s1` | that run's session |
//! | `DISTRILOCK_OUTER` | `c,d/s2/GUARD e/s3/GUARD` | the names and sessions of runs further out |
//!
//! `GUARD` is not used here. src/cli/lock/environment.rs writes these variables.

use std::env;
use std::sync::Arc;
use std::time::Duration;

use super::job::{self, is_above, leave_no_room};
use super::wanted::{AcquireRequest, Wanted};
use crate::driver::shared::Shared;
use crate::error::{AcquireError, RequestError};
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{Op, Peeked, RequestObject, SessionInfo};

/// A free lock is usually granted within this time, so the check begins only afterwards.
const GRANTED_WITHIN: Duration = Duration::from_millis(50);

const ASK_INTERVAL: Duration = Duration::from_millis(500);

/// After this many peeks (8 s) the check ends, and the wait goes on. That is twice the time after
/// which a peek shows a lock of another daemon (`SHOWN_WITHIN` in src/cli/lock/holders.rs).
const ASKS_MAX: usize = 16;

/// Whether, according to the environment, a run around this program holds one of these names.
pub(crate) fn holds_any<'a>(mut names: impl Iterator<Item = &'a str>) -> bool {
    names.any(|name| !sessions_holding(name, own_variable).is_empty())
}

/// Whether a run around this program has no key (see [`job`]), so that no daemon knows that it
/// encloses others.
pub(crate) fn lacks_key() -> bool {
    let innermost = usize::from(own_variable("DISTRILOCK_HELD") == "1");
    let runs = innermost + own_variable("DISTRILOCK_OUTER").split_whitespace().count();
    runs > 0 && job::runs_with_key() < runs
}

fn own_variable(name: &str) -> String {
    env::var(name).unwrap_or_default()
}

/// Ends when it is certain that a run around this program is in the way, and otherwise never.
pub(crate) async fn in_the_way(shared: &Arc<Shared>, asked: &AcquireRequest) -> AcquireError {
    shared.sleep(GRANTED_WITHIN).await;
    for (name, wanted) in asked.locks() {
        let sessions = sessions_holding(name.as_str(), own_variable);
        if !sessions.is_empty() && stays_in_the_way(shared, name, wanted, &sessions).await {
            let message = format!(
                "the distrilock run around this program holds the lock {name}, and waits for this program to end; \
                 acquire it only once, here or there"
            );
            return AcquireError::Deadlock { message, lock: Some(name.clone()) };
        }
    }
    std::future::pending().await
}

/// The sessions of the runs that hold a name, according to the environment.
fn sessions_holding(name: &str, variable: impl Fn(&str) -> String) -> Vec<String> {
    let has_name = |names: &str| names.split(',').any(|held| held == name);
    let mut sessions = Vec::new();
    if variable("DISTRILOCK_HELD") == "1" && has_name(&variable("DISTRILOCK_LOCK")) {
        sessions.push(variable("DISTRILOCK_SESSION"));
    }
    // Each run further out is NAMES/SESSION/GUARD.
    for run in variable("DISTRILOCK_OUTER").split(' ') {
        let mut parts = run.split('/');
        if let Some(names) = parts.next()
            && let Some(session) = parts.next()
            && has_name(names)
        {
            sessions.push(session.to_owned());
        }
    }
    sessions
}

/// Whether two peeks in a row show that `sessions`, the runs around this program, leave no room for
/// what is wanted. One peek is not enough: a run may be about to release its lock (`run --close`).
async fn stays_in_the_way(shared: &Arc<Shared>, name: &LockName, wanted: &Wanted, sessions: &[String]) -> bool {
    let is_run =
        |holder: &SessionInfo| sessions.contains(&holder.session) && holder.introduction.pid.is_some_and(is_above);
    let mut was_in_the_way = false;
    for _ in 0..ASKS_MAX {
        // A failed peek proves nothing, and counts like one that shows no holder.
        let mut holders = holders_of(shared, name).await.unwrap_or_default();
        holders.retain(is_run);
        let is_in_the_way = leave_no_room(&holders, wanted);
        if is_in_the_way && was_in_the_way {
            return true;
        }
        was_in_the_way = is_in_the_way;
        shared.sleep(ASK_INTERVAL).await;
    }
    false
}

/// The holders at all daemons, or at this one if it is too old to know the others.
async fn holders_of(shared: &Arc<Shared>, name: &LockName) -> Option<Vec<SessionInfo>> {
    let ask = |op: Op| shared.with(|session, now| session.ask(now, &RequestObject::from(&op)));
    let mut reply = ask(Op::Peek { lock: name.clone(), all: true }).await.ok()?;
    if reply.as_ref().is_err_and(RequestError::may_be_unknown_field) {
        reply = ask(Op::Peek { lock: name.clone(), all: false }).await.ok()?;
    }
    let peeked: Peeked = serde_json::from_slice(&reply.ok()?).ok()?;
    Some(peeked.holders)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs further out count as well, and the innermost one only while it holds its locks.
    #[test]
    fn the_runs_of_an_environment() {
        let sessions = |name, held: &str| {
            sessions_holding(name, |variable| match variable {
                "DISTRILOCK_HELD" => held.into(),
                "DISTRILOCK_LOCK" => "a,b".into(),
                "DISTRILOCK_SESSION" => "s1".into(),
                _ => "b,c/s2/@guard d/s3/ nonsense".into(),
            })
        };
        assert_eq!(sessions("b", "1"), ["s1", "s2"]);
        assert_eq!(sessions("b", "0"), ["s2"]);
        assert_eq!(sessions("d", "1"), ["s3"]);
        assert!(sessions("nonsense", "1").is_empty());
    }
}
