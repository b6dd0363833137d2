//! What may be acquired: the checks before a request starts, and the [`Rules`] that apply while it
//! runs. The engine keeps waiters out of a paused name (decision 40); this refuses early, and says
//! why.

use super::machine::{Acquire, Part, Reason, Rules, Veto, Waiting};
use super::reply::{describe_pause, is_overlong, overlong_pool};
use crate::base::omit::is_omitted;
use crate::daemon::session::Session;
use crate::daemon::session::refused::Refused;
use distrilock_engine::pool::Pool;
use distrilock_engine::{Answer, DeadlockKind, Extent, Mode, Want};
use distrilock_protocol::limits::FRAME_BYTES_MAX;
use distrilock_protocol::name::LockName;
use distrilock_protocol::pool::Share;
use distrilock_protocol::v1::{ErrorWord, Pause, held_around};

/// The refusal of a batch names the lock, since the client could not tell otherwise which one
/// failed. So does that of a deadlock with the client's own job.
fn refusal_of_part(acquire: &Acquire, part: &Part, refused: Refused) -> Refused {
    if acquire.is_batch || refused.word == ErrorWord::Deadlock { refused.naming(&part.lock) } else { refused }
}

impl Session {
    /// Each check runs on all parts before the next one, and the first refusal counts.
    pub(super) fn admit(&self, acquire: &Acquire) -> Result<(), Refused> {
        let waiting = if acquire.waits { Waiting::Yes } else { Waiting::No };
        if let Some(refused) = self.refusal_by_limits(acquire.locks(), waiting) {
            return Err(refused);
        }
        for part in &acquire.parts {
            if let Some(denial) = self.denial_of_lock(&part.lock, part.want) {
                return Err(refusal_of_part(acquire, part, Refused::new(ErrorWord::Denied, denial)));
            }
        }
        for part in &acquire.parts {
            let waits = acquire.waiting_for(part) == Waiting::Yes;
            if waits && self.is_blocked_by_job(&part.lock, part.want, &part.labels) {
                let refused = Refused::deadlock(held_around(&part.lock), DeadlockKind::HeldAround);
                return Err(refusal_of_part(acquire, part, refused));
            }
        }
        for part in &acquire.parts {
            if let Some(refused) = self.refusal_by_settings(&part.lock, acquire.waiting_for(part)) {
                return Err(refusal_of_part(acquire, part, refused));
            }
            if let Some(refused) = self.pool_mismatch(part) {
                return Err(refusal_of_part(acquire, part, refused));
            }
        }
        Ok(())
    }

    /// A waiting request queues for a paused lock, and is not refused. Nothing stops a request for
    /// a lock that the session already holds.
    pub(in crate::daemon::session) fn refusal_by_settings(&self, lock: &LockName, waiting: Waiting) -> Option<Refused> {
        let settings = &self.shared.locks.name_settings;
        if !settings.any() || self.held.contains(lock) {
            return None;
        }
        if let Some(refused) = self.caller().wrong_host(&self.shared, lock) {
            self.caller().record_skip(&self.shared, lock);
            return Some(refused);
        }
        let table = settings.current();
        let refused = match table.fault() {
            Some(fault) => Refused::may_be_paused(fault),
            None if waiting == Waiting::Yes => return None,
            None => {
                let pause = self.pause_in_the_way(lock)?;
                Refused::paused(ErrorWord::Busy, describe_pause(&pause))
            }
        };
        // A job that already holds the lock may go on.
        if self.is_held_around(lock) {
            return None;
        }
        Some(refused)
    }

    /// Returns the pause of a whole lock that applies to this session; a pause can exempt certain
    /// identities.
    pub(super) fn pause_in_the_way(&self, lock: &LockName) -> Option<Pause> {
        let locks = &self.shared.locks;
        if !locks.name_settings.any() {
            return None;
        }
        let table = locks.name_settings.current();
        let identity = locks.identity_for(&table, lock, self.id);
        table.pause_for(lock, identity.as_deref())
    }

    /// Returns the pause of a moved member that stops a request for its whole pool.
    pub(super) fn move_in_the_way(&self, part: &Part) -> Option<Pause> {
        let locks = &self.shared.locks;
        if part.want.mode() != Mode::Exclusive || !locks.name_settings.any() {
            return None;
        }
        let table = locks.name_settings.current();
        if !table.has_moved_members(&part.lock) {
            return None;
        }
        let identity = locks.identity_for(&table, &part.lock, self.id);
        table.pause_of_move(&part.lock, identity.as_deref()).cloned()
    }

    /// Whether a part has to wait for a pool's member that is paused, or reserved for others.
    pub(super) fn needs_paused_member(&self, part: &Part) -> bool {
        let Part { lock, want, labels, .. } = part;
        if want.mode() != Mode::POOL {
            return self.move_in_the_way(part).is_some();
        }
        let locks = &self.shared.locks;
        let Some(pool) = locks.shards.pool(lock) else { return false };
        let identity = locks.identity_for(&locks.name_settings.current(), lock, self.id);
        let wanted = Share::wanted(want.extent.slots(), labels.clone());
        !pool.serves(&wanted, identity.as_deref())
    }

    /// Returns a refusal if a pool could never grant a part. The engine would let the request wait
    /// for the settings to change, but the cause is most likely a typo.
    fn pool_mismatch(&self, Part { lock, want, labels, .. }: &Part) -> Option<Refused> {
        if want.mode() != Mode::POOL || self.held.contains(lock) {
            return None;
        }
        let why = self.shared.locks.shards.misfit(lock, &Share::wanted(want.extent.slots(), labels.clone()))?;
        Some(self.refusal_of_misfit(lock, why))
    }
}

impl Rules for Session {
    fn is_paused(&self, lock: &LockName) -> bool {
        self.pause_in_the_way(lock).is_some()
    }

    /// Whether only pauses of members keep a pool from serving a part. That can last for days, so
    /// the acquire must not keep its other locks meanwhile.
    fn awaits_paused_member(&self, part: &Part) -> bool {
        self.needs_paused_member(part) && !self.held.contains(&part.lock) && self.pool_mismatch(part).is_none()
    }

    /// A pause lets holders finish, so it must not stop their inner runs.
    fn is_held_by_job(&self, lock: &LockName) -> bool {
        self.held.contains(lock) || self.is_held_around(lock)
    }

    fn is_stale(&self, part: &Part) -> bool {
        // A whole pool may have gained a member on which a job still works.
        let Some(share) = part.slots.share() else { return self.move_in_the_way(part).is_some() };
        let locks = &self.shared.locks;
        if part.has_pool_slots() {
            // This daemon does not know what others hold. After any shrinking, only taking the
            // slots again shows whether they still fit.
            let is_as_large = match (part.pool_size, self.pool_size(&part.lock)) {
                (Some(before), Some(now)) => now >= before,
                _ => false,
            };
            let has_shrunk = !is_as_large || locks.shards.has_shrunk_under(&part.lock, self.id);
            return has_shrunk && !is_omitted("reserved-slots");
        }
        let pool = locks.shards.pool(&part.lock);
        let identity = locks.identity_for(&locks.name_settings.current(), &part.lock, self.id);
        let members = pool.as_ref().and_then(|pool| pool.members());
        let has_changed = match members {
            Some(members) => !share.members.iter().all(|member| members.offers(member, identity.as_deref())),
            None => !share.members.is_empty(),
        };
        has_changed && !is_omitted("reserved-member")
    }

    fn pool_size(&self, lock: &LockName) -> Option<u32> {
        match *self.shared.locks.shards.pool(lock)? {
            Pool::Size(size) => Some(size),
            Pool::Members(_) => None,
        }
    }

    fn may_sizes_differ(&self) -> bool {
        self.shared.locks.name_settings.may_sizes_differ() && !is_omitted("reserved-slots")
    }

    fn closing(&self) -> Option<Answer> {
        if self.bye.is_some() {
            Some(Answer::Cancelled)
        } else if self.is_granted_nothing_new() {
            Some(Answer::Closing)
        } else {
            None
        }
    }

    /// A drain, the access rules or the allowed hosts may have changed during the wait, or the
    /// grant may not fit into a reply.
    fn veto_part(&self, part: &Part) -> Option<Reason> {
        // A drain spares the wait of a running job. If that job has ended since, the operator may
        // have been told that nothing is held, and be about to stop the daemon.
        if self.is_stopped_by_drain() {
            return Some(Reason::Engine(Answer::Closing));
        }
        let granted = Want { extent: Extent::new(part.mode, part.slots.count()), ..Want::PLAIN };
        if let Some(denial) = self.denial_of_lock(&part.lock, granted) {
            return Some(Reason::rule(ErrorWord::Denied, denial));
        }
        if let Some(refused) = self.caller().wrong_host(&self.shared, &part.lock) {
            return Some(Reason::Rule(refused.into()));
        }
        if is_overlong(part) {
            let message = format!(
                "these members and their labels do not fit into a reply of {FRAME_BYTES_MAX} bytes; take fewer"
            );
            return Some(Reason::rule(ErrorWord::Limit, message));
        }
        None
    }

    /// All parts are checked again, since the rules and settings may have changed after the first
    /// ones were granted.
    fn veto_batch(&self, batch: &Acquire) -> Option<Veto> {
        // A batch that waits has already started over if a part was paused.
        if !batch.waits {
            for part in batch.reserved() {
                if self.is_paused(&part.lock) && !self.is_held_by_job(&part.lock) {
                    return Some(Veto { lock: part.lock.clone(), reason: Reason::Engine(Answer::BusyHere(None)) });
                }
            }
        }
        for part in &batch.parts {
            if let Some(denial) = self.denial_of_lock(&part.lock, part.want) {
                return Some(Veto { lock: part.lock.clone(), reason: Reason::rule(ErrorWord::Denied, denial) });
            }
        }
        for part in batch.reserved() {
            if let Some(refused) = self.caller().wrong_host(&self.shared, &part.lock) {
                return Some(Veto { lock: part.lock.clone(), reason: Reason::Rule(refused.into()) });
            }
        }
        let pool = overlong_pool(batch)?;
        let message = "the members of these pools do not fit into one reply; take fewer, or one pool at a time";
        Some(Veto { lock: pool.lock.clone(), reason: Reason::rule(ErrorWord::Limit, message.into()) })
    }
}
