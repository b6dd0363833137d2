//! Converts a [`HistoryEvent`] to the form in which the lock directory stores it.

use sha2::{Digest, Sha256};

use crate::locks::settings_table::SettingsTable;
use crate::telemetry::history_event::HistoryEvent;
use distrilock_engine::{Claim, Extent};
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1;

/// Returns the id of a hold or a wait. It is made of what a hand-over keeps and a board
/// shows, so that a later process arrives at the same number.
pub(super) fn id_of(node: &str, name: &LockName, claim: &Claim, is_held: bool) -> u64 {
    let Claim { session, since_ms, .. } = claim;
    let digest = Sha256::digest(format!("{node} {name} {session} {since_ms} {is_held}"));
    // JSON tools keep 53 bits.
    digest[..6].iter().fold(0, |id, byte| id << 8 | u64::from(*byte))
}

/// Adds what readers on other hosts need to an event: its host, a common clock, its pool's size.
pub(super) struct Encoder<'a> {
    pub(super) node: &'a str,
    /// How far the clock that stamps files is ahead of this process's.
    pub(super) ahead_ms: i64,
    /// Has the sizes of the pools.
    pub(super) settings: &'a SettingsTable,
}

impl Encoder<'_> {
    /// A time of this process on the clock that stamps files.
    pub(super) fn at(&self, here_ms: u64) -> u64 {
        here_ms.saturating_add_signed(self.ahead_ms)
    }

    pub(super) fn encode(&self, event: &HistoryEvent) -> v1::HistoryEvent {
        let HistoryEvent { name, claim, held_ms, waited_ms, orphan, .. } = event;
        let took_ms = held_ms.or(*waited_ms).unwrap_or(0);
        let since_ms = match orphan {
            Some(orphan) => self.at(event.at_ms).saturating_sub(orphan.ago_ms).saturating_sub(took_ms),
            None => self.at(claim.since_ms),
        };
        let mut stored = v1::HistoryEvent::default();
        (stored.lock, stored.session) = (name.to_string(), claim.session.to_string());
        stored.node = orphan.as_ref().and_then(|orphan| orphan.node.as_deref()).unwrap_or(self.node).to_owned();
        (stored.introduction, stored.identity) = (event.introduction.clone(), event.identity.clone());
        (stored.peer, stored.ended) = (event.peer.as_deref().map(str::to_owned), event.ended.clone());
        stored.asked_at_ms = since_ms.saturating_sub(claim.waited_ms);
        stored.granted_at_ms = held_ms.map(|_| since_ms);
        stored.ended_at_ms = event.ended.as_ref().map(|_| since_ms.saturating_add(took_ms));
        extent_of(claim, &mut stored);
        if let Some(pool) = self.settings.get(name.as_str()).filter(|_| stored.mode == "pool") {
            stored.slots = pool.size.or(u32::try_from(pool.members.len()).ok()).filter(|size| *size > 0);
        }
        stored
    }
}

/// Adds how much of the lock a claim has or wants.
fn extent_of(claim: &Claim, event: &mut v1::HistoryEvent) {
    event.mode = claim.mode().into();
    match claim.extent {
        Extent::Exclusive | Extent::Shared => {}
        Extent::Slots { of, take } => {
            event.slots = Some(of.into());
            event.taken = claim.slots.iter().map(|slot| u32::from(*slot)).collect();
            event.take = event.taken.is_empty().then_some(take.into());
        }
        Extent::Pool(take) => {
            event.take = Some(take.count());
            // A line of the history has 32 KiB at most.
            if let Some(share) = claim.slots.share().filter(|share| share.take <= 256) {
                event.members = share.members.iter().map(|member| member.name.clone()).collect();
                event.taken = share.slots().collect();
            }
        }
    }
}
