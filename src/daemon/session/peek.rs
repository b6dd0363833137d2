//! The reply to `peek`: the account of one name, checked against its lock file.

use super::Session;
use crate::daemon::views::conditions::Conditions;
use crate::daemon::views::listing::{hide_unseen, known_of};
use distrilock_engine::{Mode, View};
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{CauseWord, Obstacle, Peeked, WithDelay};

impl Session {
    /// The reply for a lock that the engine has just looked at. With `all`, it names the sessions
    /// of other daemons as well.
    pub(super) fn peeked(&self, name: &LockName, view: &View, all: bool) -> WithDelay<Peeked> {
        // Waiting commands ask now and then for hours, which must not keep the daemon reading.
        let elsewhere = self.shared.boards.last_read();
        let mut other = elsewhere.lock(name).filter(|_| all || !elsewhere.is_outdated());
        if let Some(other) = &mut other {
            (other.contender, other.delay) = (false, elsewhere.delay(name));
            // The file says whether anybody else holds the lock; a board may be a second old.
            if !view.contender && view.holders.first().is_none_or(|holder| holder.mode() == Mode::Exclusive) {
                (other.holders, other.holders_total, other.pool, other.delay) = (Vec::new(), None, None, None);
            }
        }
        let mut lock = known_of(&self.shared.locks, name, Some(view), other, elsewhere.queue(name));
        self.conditions_for(name).explain(&mut lock, name);
        hide_unseen(&mut lock, |lock| self.sees(lock));
        let waiters_elsewhere = if all { lock.waiter_count() - view.waiters_total } else { 0 };
        let ahead = view.waiters.iter().position(|waiter| waiter.session == self.id);
        lock.waiters = Vec::from_iter(ahead.map(|ahead| lock.waiters.swap_remove(ahead)));
        lock.alias_of = None;
        if !all {
            lock.holders.truncate(view.holders.len());
            lock.holders_total = (view.holders_total > view.holders.len()).then_some(view.holders_total);
            (lock.waiters_on_other_hosts, lock.last_known) = (0, Vec::new());
        }
        lock.into_reply().map(|listed| {
            let own = listed.waiters.first().filter(|_| all);
            Peeked {
                lock: listed.lock,
                locked: view.contender || view.holders_total > 0,
                holders: listed.holders,
                holders_total: listed.holders_total,
                waiters: view.waiters_total,
                place: ahead.map(|ahead| ahead + 1),
                waiters_elsewhere,
                waiters_on_other_hosts: listed.waiters_on_other_hosts,
                place_everywhere: own.and_then(|own| own.place),
                place_everywhere_max: own.and_then(|own| own.place_max),
                contender: view.contender,
                last_known: listed.last_known,
            }
        })
    }

    /// The conditions that a request of this session for a lock would meet.
    pub(super) fn conditions_for(&self, lock: &LockName) -> Conditions {
        let asker = self.shared.access.verified_name(&self.mailbox.identity());
        let mut conditions = Conditions::now(&self.shared.locks).asked_by(asker);
        if let Some((_, why)) = self.wrong_host(lock).filter(|_| !self.shared.locks.is_draining()) {
            conditions.refusal = Some(Obstacle::new(CauseWord::WrongHost, why));
        }
        conditions
    }
}
