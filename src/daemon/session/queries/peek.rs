//! The replies to `peek` and `check_host`: what is known of one name.

use serde::Serialize;

use crate::access::Right;
use crate::base::name_pattern;
use crate::daemon::session::caller::Caller;
use crate::daemon::session::refused::Refused;
use crate::daemon::shared::Shared;
use crate::daemon::views::conditions::Conditions;
use crate::daemon::views::listing::{hide_unseen, known_of};
use crate::explain::LockView;
use distrilock_engine::{Mode, View};
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{CauseWord, Obstacle, Peeked, WithDelay};

/// Whose sessions a `peek`, a `watch` or a listing shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    ThisDaemon,
    AllDaemons,
}

impl Scope {
    pub(crate) fn of_flag(all: bool) -> Self {
        if all { Self::AllDaemons } else { Self::ThisDaemon }
    }
}

/// Combines `view`, which the engine has just checked against the lock file, with the boards and
/// the settings of the name.
pub(in crate::daemon::session) fn reply(
    caller: Caller<'_>,
    shared: &Shared,
    name: &LockName,
    view: &View,
    scope: Scope,
) -> WithDelay<Peeked> {
    // Waiting commands peek now and then for hours, which must not keep the daemon reading boards.
    let elsewhere = shared.boards.last_read();
    let mut remote = elsewhere.lock(name);
    if remote.is_some() && scope == Scope::ThisDaemon && elsewhere.is_outdated() {
        remote = None;
    }
    if let Some(remote) = &mut remote {
        remote.contender = false;
        remote.delay = elsewhere.delay(name);
        // The file says whether anybody else holds the lock; a board may be a second old.
        let is_shared_here = view.holders.first().is_some_and(|holder| holder.mode() != Mode::Exclusive);
        if !view.contender && !is_shared_here {
            remote.holders = Vec::new();
            remote.holders_total = None;
            remote.pool = None;
            remote.delay = None;
        }
    }
    let mut lock = known_of(&shared.locks, name, Some(view), remote, elsewhere.queue(name));
    conditions_for(caller, shared, name).explain(&mut lock, name);
    lock.settings.former_member_of = former_pools(shared, name);
    hide_unseen(&mut lock, |lock| caller.sees(shared, lock));

    let waiters_elsewhere = match scope {
        Scope::AllDaemons => lock.waiter_count() - view.waiters_total,
        Scope::ThisDaemon => 0,
    };
    // The reply only counts the waiters. Keep the caller's own entry, for its place in the queue.
    let waiters_ahead = view.waiters.iter().position(|waiter| waiter.session == caller.id);
    lock.waiters = match waiters_ahead {
        Some(index) => vec![lock.waiters.swap_remove(index)],
        None => Vec::new(),
    };
    lock.alias_of = None;
    if scope == Scope::ThisDaemon {
        lock.holders.truncate(view.holders.len());
        let has_unlisted_holders = view.holders_total > view.holders.len();
        lock.holders_total = if has_unlisted_holders { Some(view.holders_total) } else { None };
        lock.waiters_on_other_hosts = 0;
        lock.last_known = Vec::new();
    }

    lock.into_reply().map(|listed| {
        let own_wait = match scope {
            Scope::AllDaemons => listed.waiters.first(),
            Scope::ThisDaemon => None,
        };
        Peeked {
            lock: listed.lock,
            locked: view.contender || view.holders_total > 0,
            holders: listed.holders,
            holders_total: listed.holders_total,
            waiters: view.waiters_total,
            place: waiters_ahead.map(|ahead| ahead + 1),
            waiters_elsewhere,
            waiters_on_other_hosts: listed.waiters_on_other_hosts,
            place_everywhere: own_wait.and_then(|own| own.place),
            place_everywhere_max: own_wait.and_then(|own| own.place_max),
            contender: view.contender,
            last_known: listed.last_known,
        }
    })
}

/// Returns the first few pools through which a job may still have a removed member that is called
/// like this lock.
fn former_pools(shared: &Shared, lock: &LockName) -> Vec<String> {
    /// So many of the longest names still leave room for the rest of a reply.
    const POOLS_MAX: usize = 4;
    let listing = shared.settings_store.listing();
    let decoded = name_pattern::decoded(lock.as_str());
    let pools = listing.former_pools(decoded.as_deref().unwrap_or(lock.as_str()));
    pools.into_iter().take(POOLS_MAX).map(str::to_owned).collect()
}

/// Returns what, apart from holders and waiters, would keep this caller from acquiring a lock. It
/// names the refusal that an acquire would meet first.
fn conditions_for(caller: Caller<'_>, shared: &Shared, lock: &LockName) -> Conditions {
    // A reservation is of no use to somebody who may not take the lock at all.
    let mut asker = None;
    if caller.require(shared, Right::Lock, Some(lock)).is_ok() {
        asker = shared.locks.identity_for(&shared.locks.name_settings.current(), lock, caller.id);
    }
    // A draining daemon refuses an acquire before it checks the host.
    if shared.locks.is_drained_for(caller.id, caller.mailbox.facts.locks() as usize) {
        return Conditions::now(&shared.locks).asked_by(asker);
    }
    let mut conditions = Conditions::without_drain(&shared.locks).asked_by(asker);
    if let Some(wrong_host) = caller.wrong_host(shared, lock) {
        conditions.refusal = Some(Obstacle::new(CauseWord::WrongHost, wrong_host.message));
    }
    conditions
}

/// Answers `check_host`, by which a client learns whether a job is for its host without taking the
/// lock. It refuses if the lock's settings do not allow the caller's host, and records the skipped
/// job in the history. Otherwise it returns those settings. It reveals nothing about a lock that
/// the caller may not see.
pub(in crate::daemon::session) fn check_host(
    caller: Caller<'_>,
    shared: &Shared,
    lock: &LockName,
) -> Result<impl Serialize + use<>, Refused> {
    let mut view = LockView::default();
    if caller.sees(shared, lock) {
        if let Some(refused) = caller.wrong_host(shared, lock) {
            caller.record_skip(shared, lock);
            return Err(refused);
        }
        Conditions::now(&shared.locks).apply(&mut view, lock);
        hide_unseen(&mut view, |pool| caller.sees(shared, pool));
    }
    Ok(view.settings)
}
