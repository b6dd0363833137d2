//! What may be acquired: the checks before a request starts, and the [`Rules`] that apply while it
//! runs. The engine keeps waiters out of a paused name (decision 40); this refuses early, and says
//! why.

use super::machine::{Acquire, Part, Reason, Rules};
use super::reply::{describe_pause, is_overlong, overlong_pool, refusal_naming};
use crate::base::omit::is_omitted;
use crate::daemon::session::Session;
use distrilock_engine::pool::Pool;
use distrilock_engine::{Answer, Extent, Mode, Want};
use distrilock_protocol::limits::FRAME_BYTES_MAX;
use distrilock_protocol::name::LockName;
use distrilock_protocol::pool::Share;
use distrilock_protocol::v1::{ErrorWord, Pause, Refusal, held_around};

/// Returns why a part cannot be acquired, if it cannot.
type PartCheck<'a> = &'a dyn Fn(&Part) -> Option<(ErrorWord, String)>;

impl Session {
    /// The admission checks of version 1. Each runs on all parts before the next one, and the first
    /// refusal counts.
    pub(super) fn admit<'a>(&self, acquire: &'a Acquire) -> Result<(), Refusal<'a>> {
        if let Some((word, message)) = self.refusal_by_limits(acquire.locks(), acquire.waits) {
            return Err(Refusal::new(word, message));
        }
        let access = |part: &Part| Some((ErrorWord::Denied, self.denial_of_lock(&part.lock, part.want)?));
        let own_job = |part: &Part| {
            let is_blocked = acquire.waits_for(part) && self.is_blocked_by_job(&part.lock, part.want, &part.labels);
            is_blocked.then(|| (ErrorWord::Deadlock, held_around(&part.lock)))
        };
        let settings = |part: &Part| {
            self.refusal_by_settings(&part.lock, acquire.waits_for(part)).or_else(|| self.pool_mismatch(part))
        };
        let checks: [PartCheck<'_>; 3] = [&access, &own_job, &settings];
        match checks.iter().find_map(|check| acquire.parts.iter().find_map(|part| Some((part, check(part)?)))) {
            None => Ok(()),
            Some((part, (word, message))) if acquire.is_batch || word == ErrorWord::Deadlock => {
                Err(refusal_naming(&part.lock, word, message))
            }
            Some((_, (word, message))) => Err(Refusal::new(word, message)),
        }
    }

    /// Why the settings refuse a new request, if they do. One that `waits` queues for a paused
    /// lock. What the session holds is not new, and a pause does not stop what its job holds.
    pub(in crate::daemon::session) fn refusal_by_settings(
        &self,
        lock: &LockName,
        waits: bool,
    ) -> Option<(ErrorWord, String)> {
        let settings = &self.shared.locks.name_settings;
        if !settings.any() || self.held.contains(lock) {
            return None;
        }
        if let Some(refusal) = self.wrong_host(lock) {
            self.record_skip(lock);
            return Some(refusal);
        }
        let table = settings.current();
        let refusal = match table.fault() {
            Some(fault) => Some((ErrorWord::Storage, fault.to_owned())),
            None if waits => None,
            None => self.pause_in_the_way(lock).map(|pause| (ErrorWord::Busy, describe_pause(&pause))),
        };
        refusal.filter(|_| !self.is_held_around(lock))
    }

    /// The pause of a whole lock that the session may not pass.
    pub(super) fn pause_in_the_way(&self, lock: &LockName) -> Option<Pause> {
        let locks = &self.shared.locks;
        let table = locks.name_settings.any().then(|| locks.name_settings.current())?;
        table.pause_for(lock, locks.identity_for(&table, self.id).as_deref())
    }

    /// Whether a part has to wait for a member that is paused, or reserved for others.
    pub(super) fn needs_paused_member(&self, Part { lock, want, labels, .. }: &Part) -> bool {
        let locks = &self.shared.locks;
        want.mode() == Mode::POOL
            && locks.shards.pool(lock).is_some_and(|pool| {
                let identity = locks.identity_for(&locks.name_settings.current(), self.id);
                !pool.serves(&Share::wanted(want.extent.slots(), labels.clone()), identity.as_deref())
            })
    }

    /// Why the session's host may not hold a lock, if it may not.
    pub(in crate::daemon::session) fn wrong_host(&self, lock: &LockName) -> Option<(ErrorWord, String)> {
        let locks = &self.shared.locks;
        let message =
            locks.name_settings.any().then(|| locks.wrong_host(&locks.name_settings.current(), lock, self.id))??;
        Some((ErrorWord::WRONG_HOST.into(), message))
    }

    /// Leaves a trace in the history: the client usually says nothing of a job that is not for its
    /// host.
    pub(in crate::daemon::session) fn record_skip(&self, lock: &LockName) {
        self.shared.telemetry.history.backlog.add_skip(lock, self.id, self.mailbox.description());
    }

    /// Why a pool could never grant a part, if that is so. That is most likely a typo; the engine
    /// would let the request wait for the settings to change.
    fn pool_mismatch(&self, Part { lock, want, labels, .. }: &Part) -> Option<(ErrorWord, String)> {
        if want.mode() != Mode::POOL || self.held.contains(lock) {
            return None;
        }
        let why = self.shared.locks.shards.misfit(lock, &Share::wanted(want.extent.slots(), labels.clone()))?;
        Some((ErrorWord::Mismatch, self.with_pool_of_member(lock, why)))
    }
}

impl Rules for Session {
    fn is_paused(&self, lock: &LockName) -> bool {
        self.pause_in_the_way(lock).is_some()
    }

    fn is_held_by_job(&self, lock: &LockName) -> bool {
        self.held.contains(lock) || self.is_held_around(lock)
    }

    fn is_stale(&self, part: &Part) -> bool {
        let Some(share) = part.slots.share() else { return false };
        let locks = &self.shared.locks;
        if part.has_pool_slots() {
            // Nobody knows here what other daemons hold. Only another take shows what still fits.
            let is_as_large = match (part.pool_size, self.pool_size(&part.lock)) {
                (Some(before), Some(now)) => now >= before,
                _ => false,
            };
            let has_shrunk = !is_as_large || locks.shards.has_shrunk_under(&part.lock, self.id);
            return has_shrunk && !is_omitted("reserved-slots");
        }
        let (pool, identity) =
            (locks.shards.pool(&part.lock), locks.identity_for(&locks.name_settings.current(), self.id));
        let members = pool.as_ref().and_then(|pool| pool.members());
        let is_unchanged = |member| members.is_some_and(|members| members.offers(member, identity.as_deref()));
        !share.members.iter().all(is_unchanged) && !is_omitted("reserved-member")
    }

    fn pool_size(&self, lock: &LockName) -> Option<u32> {
        match *self.shared.locks.shards.pool(lock)? {
            Pool::Size(size) => Some(size),
            Pool::Members(_) => None,
        }
    }

    fn closing(&self) -> Option<Answer> {
        if self.bye.is_some() {
            Some(Answer::Cancelled)
        } else {
            self.is_granted_nothing_new().then_some(Answer::Closing)
        }
    }

    fn veto_part(&self, part: &Part) -> Option<Reason> {
        let granted = Want { extent: Extent::new(part.mode, part.slots.count()), ..Want::PLAIN };
        let denial = self.denial_of_lock(&part.lock, granted).map(|denial| (ErrorWord::Denied, denial));
        let too_long = || {
            is_overlong(part).then(|| {
                (
                    ErrorWord::Limit,
                    format!(
                        "these members and their labels do not fit into a reply of {FRAME_BYTES_MAX} bytes; take fewer"
                    ),
                )
            })
        };
        denial
            .or_else(|| self.wrong_host(&part.lock))
            .or_else(too_long)
            .map(|(word, message)| Reason::Rule(word, message))
    }

    fn veto_batch(&self, batch: &Acquire) -> Option<(LockName, Reason)> {
        const TOO_LONG: &str =
            "the members of these pools do not fit into one reply; take fewer, or one pool at a time";
        // The rules may have changed since the first parts were granted. A batch that waits has
        // started over if one was paused.
        let is_paused =
            |part: &&Part| self.is_stale(part) || self.is_paused(&part.lock) && !self.is_held_by_job(&part.lock);
        if let Some(part) = batch.reserved().filter(|_| !batch.waits).find(is_paused) {
            return Some((part.lock.clone(), Reason::Engine(Answer::BusyHere(None))));
        }
        let denial = |part: &Part| Some((ErrorWord::Denied, self.denial_of_lock(&part.lock, part.want)?));
        let (part, (word, message)) = (batch.parts.iter().find_map(|part| Some((part, denial(part)?))))
            .or_else(|| batch.reserved().find_map(|part| Some((part, self.wrong_host(&part.lock)?))))
            .or_else(|| Some((overlong_pool(batch)?, (ErrorWord::Limit, TOO_LONG.into()))))?;
        Some((part.lock.clone(), Reason::Rule(word, message)))
    }
}
