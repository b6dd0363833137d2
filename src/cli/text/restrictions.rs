//! The pauses and hosts of a lock, as people read them. Nothing here is escaped.

use super::pause;
use crate::account::{LockView, paused_members};
use distrilock_client::CauseWord;

/// Each restriction, as the end of a sentence that begins with the lock's name.
pub(crate) fn each(lock: &LockView) -> Vec<String> {
    let pauses = lock.settings.pauses.iter().map(|paused| match &paused.member {
        Some(member) => format!("has its member {member} {}", pause::describe(paused)),
        None => format!("is {}", pause::describe(paused)),
    });
    let refusal = lock.refusal.iter().map(|refusal| match refusal.cause {
        CauseWord::WrongHost => format!("is not granted to this host: {}", refusal.why),
        _ => format!("is not granted now: {}", refusal.why),
    });
    pauses.chain(hosts(lock).map(|hosts| format!("is only for the hosts {hosts}"))).chain(refusal).collect()
}

/// The paused members, the hosts and the daemon's refusal, each after a semicolon.
pub(crate) fn briefly(lock: &LockView) -> String {
    let hosts = hosts(lock).map(|hosts| format!("; only for the hosts {hosts}")).unwrap_or_default();
    let refusal = lock.refusal.as_ref().map(|refusal| format!("; {}", refusal.why)).unwrap_or_default();
    paused_members(lock.settings.pauses.iter(), 3) + &hosts + &refusal
}

/// Its list of hosts, if it has one.
pub(crate) fn hosts(lock: &LockView) -> Option<String> {
    (!lock.settings.hosts.is_empty()).then(|| lock.settings.hosts.join(","))
}
