//! Converts a [`LockView`] to and from its form on the wire and on boards. That form keeps part of
//! what is known of a session in side lists, since released structs cannot gain fields.

use std::collections::HashMap;

use serde::{Deserialize, Deserializer};

use super::view::{Claimant, LockView, PoolShare, Reserved};
use crate::limits::{LIST_DETAILS_BYTES_MAX, LIST_MEMBERS_BYTES_MAX};
use distrilock_protocol::v1::{CauseWord, Detail, Listed, Obstacle, Peeked, Reservation, SessionInfo, WithDelay};

impl From<WithDelay<Listed>> for LockView {
    fn from(wire: WithDelay<Listed>) -> Self {
        let mut reservations: HashMap<_, _> =
            wire.reserved.into_iter().map(|it| ((it.session, it.node, it.node_pid), it.waits_for)).collect();
        let mut details: HashMap<_, _> =
            wire.details.into_iter().map(|it| ((it.session.clone(), it.node.clone(), it.node_pid), it)).collect();
        let mut claimant = |info: SessionInfo| {
            if reservations.is_empty() && details.is_empty() {
                return info.into();
            }
            let key = (info.session.clone(), info.node.clone(), info.node_pid);
            let Detail { take, labels, members, ranges, why, cause, background, .. } =
                details.remove(&key).unwrap_or_default();
            Claimant {
                info,
                reserved: reservations.remove(&key).map(|waits_for| Reserved { waits_for }),
                share: take.map(|take| PoolShare { take, labels, members, ranges }.into()),
                background,
                // Release 0.4 gives only the sentence.
                obstacle: why.map(|why| Obstacle::new(cause.unwrap_or_else(|| "".into()), why).into()),
            }
        };
        let (listed, mut settings) = (wire.inner, *wire.settings.unwrap_or_default());
        if settings.is_empty() {
            settings.pauses.extend(wire.pause.map(|pause| *pause));
            settings.pool = wire.pool.as_ref().is_some_and(|pool| pool.size.is_some());
        }
        let is_refusal =
            |cause: &CauseWord| matches!(cause, CauseWord::Closing | CauseWord::Storage | CauseWord::WrongHost);
        let mut lock = Self {
            lock: listed.lock,
            mode: listed.mode,
            holders: listed.holders.into_iter().map(&mut claimant).collect(),
            holders_total: listed.holders_total,
            waiters: listed.waiters.into_iter().map(&mut claimant).collect(),
            waiters_total: listed.waiters_total,
            waiters_on_other_hosts: listed.waiters_on_other_hosts,
            contender: listed.contender,
            last_known: listed.last_known.into_iter().map(Claimant::from).collect(),
            delay: wire.delay,
            alias_of: wire.alias_of,
            pool: wire.pool,
            settings,
            run: listed.run,
            attempt: listed.attempt,
            schedule: wire.schedule,
            sequence: None,
            refusal: wire.obstacle.clone().filter(|obstacle| is_refusal(&obstacle.cause)),
            obstacle: wire.obstacle,
        };
        // A reply leaves it out if it is evident, and earlier releases always do.
        if lock.obstacle.is_none() && !lock.settings.pool {
            lock.obstacle = lock.obstacle_for(&lock.usual_request(), None).map(Box::new);
        }
        lock
    }
}

impl From<Listed> for LockView {
    fn from(listed: Listed) -> Self {
        WithDelay::from(listed).into()
    }
}

/// A peek counts the waiters, and lists none.
impl From<WithDelay<Peeked>> for LockView {
    fn from(wire: WithDelay<Peeked>) -> Self {
        Self::from(wire.map(|peeked| Listed {
            mode: peeked.holders.first().map(|holder| holder.mode.clone()),
            contender: peeked.contender || peeked.locked && peeked.holders.is_empty(),
            holders: peeked.holders,
            holders_total: peeked.holders_total,
            waiters_total: Some(peeked.waiters.saturating_add(peeked.waiters_elsewhere)),
            waiters_on_other_hosts: peeked.waiters_on_other_hosts,
            last_known: peeked.last_known,
            ..Listed::free(peeked.lock)
        }))
    }
}

impl<'de> Deserialize<'de> for LockView {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        WithDelay::<Listed>::deserialize(deserializer).map(Self::from)
    }
}

impl LockView {
    /// The whole lock in its form on the wire.
    pub(crate) fn into_wire(self) -> WithDelay<Listed> {
        let reserved = self.holders.iter().filter_map(Claimant::reservation_on_wire).collect();
        let details = self.holders.iter().chain(&self.waiters).filter_map(Claimant::detail_on_wire).collect();
        let pause = self.pause().cloned();
        let infos = |sessions: Vec<Claimant>| sessions.into_iter().map(|session| session.info).collect();
        let listed = Listed {
            lock: self.lock,
            mode: self.mode,
            holders: infos(self.holders),
            holders_total: self.holders_total,
            waiters: infos(self.waiters),
            waiters_total: self.waiters_total,
            waiters_on_other_hosts: self.waiters_on_other_hosts,
            contender: self.contender,
            last_known: infos(self.last_known),
            run: self.run,
            attempt: self.attempt,
        };
        let mut wire =
            WithDelay::new(listed, self.delay).with_reserved(reserved).with_alias_of(self.alias_of).with_pause(pause);
        (wire.pool, wire.details, wire.obstacle) = (self.pool, details, self.obstacle);
        wire.schedule = self.schedule;
        wire.settings = (!self.settings.is_empty()).then(|| self.settings.into());
        wire
    }

    /// The lock in its form on the wire, without what would make a reply too long.
    pub(crate) fn into_reply(self) -> WithDelay<Listed> {
        fn keep_within<T>(items: &mut Vec<T>, mut room: usize, bytes: impl Fn(&T) -> usize) {
            items.retain(|item| room.checked_sub(bytes(item)).map(|left| room = left).is_some());
        }
        let mut wire = self.into_wire();
        // Most locks are simply held, which their other fields say.
        wire.obstacle
            .take_if(|it| wire.settings.is_none() && matches!(it.cause, CauseWord::Held | CauseWord::Elsewhere));
        // Holders with long lists of members leave room for the reasons of the first waiters.
        let holders = wire.details.iter().take_while(|detail| detail.why.is_none()).count();
        let reasons = wire.details.split_off(holders);
        let room = reasons.iter().map(Detail::bytes).sum::<usize>().min(LIST_DETAILS_BYTES_MAX / 2);
        keep_within(&mut wire.details, LIST_DETAILS_BYTES_MAX - room, Detail::bytes);
        wire.details.extend(reasons);
        keep_within(&mut wire.details, LIST_DETAILS_BYTES_MAX, Detail::bytes);
        if let Some(pool) = &mut wire.pool {
            keep_within(&mut pool.members_in_use, LIST_MEMBERS_BYTES_MAX, |name| name.len() + 3);
        }
        wire
    }
}

impl Claimant {
    fn reservation_on_wire(&self) -> Option<Reservation> {
        let Reserved { waits_for } = self.reserved.clone()?;
        let mut reservation = Reservation::new(self.session.clone(), waits_for);
        (reservation.node, reservation.node_pid) = (self.node.clone(), self.node_pid);
        Some(reservation)
    }

    fn detail_on_wire(&self) -> Option<Detail> {
        if self.share.is_none() && self.obstacle.is_none() && self.background.is_empty() {
            return None;
        }
        let mut detail = Detail::about(self);
        detail.background.clone_from(&self.background);
        if let Some(PoolShare { take, labels, members, ranges }) = self.share.as_deref().cloned() {
            (detail.take, detail.labels, detail.members, detail.ranges) = (Some(take), labels, members, ranges);
        }
        if let Some(Obstacle { cause, why, .. }) = self.obstacle.as_deref().cloned() {
            (detail.cause, detail.why) = (Some(cause).filter(|cause| !cause.is_empty()), Some(why));
        }
        Some(detail)
    }
}
