//! Merges the two rows that a list may have for one lock. A path with a link in it is held under a
//! present and a former name, which `options::names` explains. Lists show it under the present one.

use std::collections::{HashMap, HashSet};
use std::mem;

use super::holders::identity;
use crate::explain::{Claimant, LockView};

/// The links that every host has (file-hierarchy(7)), as they begin lock names that were made from
/// paths, and where they lead. Commands and daemons up to 0.3 do not say what is an alias.
const USUAL_LINKS: [(&str, &str); 2] = [("__var__run__", "__run__"), ("__var__lock__", "__run__lock__")];

/// The present name of a lock, if this is a former one on every host.
pub(crate) fn usual_present(name: &str) -> Option<String> {
    USUAL_LINKS.iter().find_map(|(link, target)| Some(format!("{target}{}", name.strip_prefix(link)?)))
}

/// Removes from the row of each former name the sessions that the present name's row shows too.
/// Drops the row if it then has nothing of its own to say.
pub(crate) fn leave_out(locks: &mut Vec<LockView>) {
    let pairs = former_and_present(locks);
    let mut repeated = HashSet::new();
    for (former, present) in pairs {
        let Ok([former, present]) = locks.get_disjoint_mut([former, present]) else { continue };
        keep_others(&mut former.holders, &present.holders);
        keep_others(&mut former.last_known, &present.last_known);
        if former.alias_of.is_some() {
            // A session that has the alias and still waits for the lock is only a waiter.
            keep_others(&mut former.holders, &present.waiters);
            move_waiters(former, present);
        }
        let says_more = (former.contender && !present.contender)
            || (former.delay.is_some() && present.delay.is_none())
            || (former.run.is_some() && present.run.is_none());
        if !former.has_sessions() && !says_more {
            repeated.insert(former.lock.clone());
        }
    }
    locks.retain(|lock| !repeated.contains(&lock.lock));
}

/// The indexes of each former name and its present one, if both are in the list.
fn former_and_present(locks: &[LockView]) -> Vec<(usize, usize)> {
    let indexes: HashMap<&str, usize> = locks.iter().enumerate().map(|(at, lock)| (lock.lock.as_str(), at)).collect();
    let mut pairs = Vec::new();
    for (former_index, lock) in locks.iter().enumerate() {
        let Some(present) = lock.alias_of.clone().or_else(|| usual_present(&lock.lock)) else { continue };
        if let Some(present_index) = indexes.get(present.as_str()) {
            pairs.push((former_index, *present_index));
        }
    }
    pairs
}

/// Removes the sessions that are `shown` elsewhere.
fn keep_others(sessions: &mut Vec<Claimant>, shown: &[Claimant]) {
    let shown: HashSet<_> = shown.iter().map(|session| identity(session)).collect();
    sessions.retain(|session| !shown.contains(&identity(session)));
}

/// Shows the waiters for a former name as waiters for the present one.
fn move_waiters(former: &mut LockView, present: &mut LockView) {
    let count = LockView::waiter_count;
    let total = count(former).saturating_add(count(present));
    let are_two_queues = count(former) > 0 && count(present) > 0;
    present.waiters.append(&mut former.waiters);
    if are_two_queues {
        // Places in one of two queues say nothing of the order among both.
        for waiter in &mut present.waiters {
            waiter.place = None;
            waiter.place_max = None;
        }
    }
    former.waiters_total = None;
    // The total is stated only if the list lacks some waiters.
    present.waiters_total = if total > present.waiters.len() { Some(total) } else { None };
    let elsewhere = mem::take(&mut former.waiters_on_other_hosts);
    present.waiters_on_other_hosts = present.waiters_on_other_hosts.saturating_add(elsewhere);
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// A session that holds a lock under a former name, too, is shown once. One that holds it only
    /// under that name is a command of release 0.2, and stays; and so does a name that only looks
    /// like it.
    #[test]
    fn one_lock_has_one_row() {
        let held = |name: &str, session: &str| json!({"lock": name, "holders": [{"session": session, "since_ms": 0}]});
        let locks = json!([
            held("__run__lock__a", "s-1"),
            held("__run__x", "s-2"),
            held("__srv__y", "s-4"),
            held("__var__lock__a", "s-1"),
            held("__var__run__x", "s-3"),
            held("__var__y", "s-4"),
        ]);
        let mut locks: Vec<LockView> = serde_json::from_value(locks).unwrap();
        leave_out(&mut locks);
        let names: Vec<&str> = locks.iter().map(|lock| lock.lock.as_str()).collect();
        assert_eq!(names, ["__run__lock__a", "__run__x", "__srv__y", "__var__run__x", "__var__y"]);
    }

    /// Whoever waits for an alias is shown as waiting for the lock.
    #[test]
    fn waiters_of_an_alias_are_shown_under_the_lock() {
        let session = |name: &str| json!({"session": name, "since_ms": 0});
        let locks = json!([
            {"lock": "__a", "alias_of": "__b", "holders": [session("s-1")], "waiters": [session("s-2")], "waiters_total": 70},
            {"lock": "__b", "holders": [session("s-1")], "waiters": [session("s-3")]},
        ]);
        let mut locks: Vec<LockView> = serde_json::from_value(locks).unwrap();
        leave_out(&mut locks);
        let [lock] = &locks[..] else { panic!("{locks:?}") };
        assert_eq!((lock.lock.as_str(), lock.holders.len(), lock.waiters.len()), ("__b", 1, 2));
        assert_eq!(lock.waiters_total, Some(71));
    }
}
