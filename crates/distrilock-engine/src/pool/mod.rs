//! Pools: locks whose size or members come from the settings of their names (decision 41).
//!
//! A pool is held like a lock with slots, under a number of slots that no request can name
//! ([`Mode::POOL`](crate::Mode::POOL)). Each slot and each member has one place in the lock file,
//! which depends on its number or its name and on nothing else. Whatever settings a daemon has, it
//! grants only places that it has locked, so that each has one holder (I1). The settings only say
//! which places it tries.
//!
//! This module has no state; `Plan` is what one take may grant.

mod plan;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use distrilock_protocol::name::LockName;
use distrilock_protocol::pool::{Labels, Member, Share, Taken, labels_text};

use crate::spans::Spans;
pub use plan::Plan;
pub(crate) use plan::Planner;

/// The places of the slots of a pool with a size. Those of other locks lie before them, as does the
/// byte of the fence.
const SLOTS: Range<u32> = 1 << 23..1 << 28;

/// The places of members.
const MEMBERS: Range<u32> = SLOTS.end..SLOTS.end + (1 << 29);

/// All places of a pool.
pub const PLACES: Range<u32> = SLOTS.start..MEMBERS.end;

/// The pools that the settings have.
pub type Pools = BTreeMap<LockName, Arc<Pool>>;

/// What the settings say of a pool.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Pool {
    /// It has this many slots, all alike.
    Size(u32),
    /// It has these members, which are granted in this order.
    Members(Vec<Arc<Placed>>),
}

/// A member with its place.
#[derive(Debug, PartialEq, Eq, Hash)]
pub struct Placed {
    member: Member,
    place: u32,
    is_paused: bool,
}

impl Pool {
    /// A pool of these members, each with whether it is paused.
    pub fn of_members(members: impl IntoIterator<Item = (Member, bool)>) -> Self {
        let placed = |(member, is_paused): (Member, bool)| Placed { place: place_of(&member.name), member, is_paused };
        Self::Members(members.into_iter().map(placed).map(Arc::new).collect())
    }

    /// Its size, or the number of its members.
    #[must_use]
    pub fn size(&self) -> u32 {
        match self {
            Self::Size(size) => *size,
            Self::Members(members) => count(members.len()),
        }
    }

    pub(crate) fn has_members(&self) -> bool {
        matches!(self, Self::Members(_))
    }

    fn matching<'a>(&'a self, labels: &Labels) -> impl Iterator<Item = &'a Arc<Placed>> {
        let members = match self {
            Self::Size(_) => &[][..],
            Self::Members(members) => members,
        };
        members.iter().filter(|placed| placed.member.matches(labels))
    }

    /// Whether a request needs a member that is paused.
    pub(crate) fn is_paused_for(&self, wanted: &Share) -> bool {
        let in_service = self.matching(&wanted.labels).filter(|it| !it.is_paused);
        self.has_members() && count(in_service.take(wanted.take as usize).count()) < wanted.take
    }

    /// Why a request could not be granted even if nobody held anything, if that is so.
    pub(crate) fn misfit(pool: Option<&Self>, name: &LockName, wanted: &Share) -> Option<String> {
        let Share { take, labels, .. } = wanted;
        let Some(pool) = pool else {
            return Some(format!(
                "{name} is not a pool; check the name, or give it a size or members, as in: distrilock pool set --size 1 {name}"
            ));
        };
        let which = labels_text(labels);
        if let Self::Size(size) = pool {
            return match labels.is_empty() {
                true => (take > size).then(|| format!("the pool {name} has a size of {size}, and {take} are wanted")),
                false => Some(format!("the pool {name} has a size and no members, so none has {which}")),
            };
        }
        match count(pool.matching(labels).count()) {
            0 if !labels.is_empty() => Some(format!("no member of the pool {name} has {which}{}", pool.hint(labels))),
            found if found < *take => {
                let members = if found == 1 { "member" } else { "members" };
                let with = if labels.is_empty() { String::new() } else { format!(" with {which}") };
                Some(format!("the pool {name} has {found} {members}{with}, and {take} are wanted"))
            }
            _ => None,
        }
    }

    /// Which values the members do have for the first label that none of them matches.
    fn hint(&self, wanted: &Labels) -> String {
        const VALUES_MAX: usize = 8;
        for (key, value) in wanted {
            let any = Labels::new();
            let mut values: Vec<&str> =
                self.matching(&any).filter_map(|it| it.member.labels.get(key)).map(|it| &**it).collect();
            values.sort_unstable();
            values.dedup();
            if values.is_empty() {
                return format!("; none has the label {key}");
            }
            if !values.contains(&&**value) {
                let more = if values.len() > VALUES_MAX { ", ..." } else { "" };
                values.truncate(VALUES_MAX);
                return format!("; {key} can be {}{more}", values.join(", "));
            }
        }
        String::new()
    }

    /// How much others can hold, whichever part that is, while a request can still be granted.
    /// `None` if it depends on the part.
    pub(crate) fn room_beside(&self, wanted: &Share) -> Option<u32> {
        let is_plain = wanted.labels.is_empty() && self.matching(&wanted.labels).all(|placed| !placed.is_paused);
        self.size().checked_sub(wanted.take).filter(|_| is_plain)
    }

    /// Whether a request can be granted while these places are held.
    pub(crate) fn fits_beside(&self, wanted: &Share, held: &Spans) -> bool {
        let free = match self {
            Self::Size(size) => size.saturating_sub(held.count_within(&PLACES)),
            Self::Members(_) => count(self.matching(&wanted.labels).filter(|it| !held.contains(it.place)).count()),
        };
        wanted.take <= free
    }
}

/// The places that have to be locked for what a session has.
#[must_use]
pub fn places_of(taken: &Taken) -> Spans {
    let one = |place: u32| place..place + 1;
    let Some(share) = taken.share() else { return taken.iter().map(|slot| one((*slot).into())).collect() };
    let slots = share.ranges.iter().map(|(first, count)| SLOTS.start + first..SLOTS.start + first + count);
    slots.chain(share.members.iter().map(|member| one(place_of(&member.name)))).collect()
}

/// The place of a member: FNV-1a of its name, folded to 29 bits. All daemons have to agree on it,
/// so it can never change. Two names with the same place exclude each other, which is safe.
fn place_of(name: &str) -> u32 {
    let step = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    let hash = name.bytes().fold(0xcbf2_9ce4_8422_2325, step);
    let folded = (hash ^ hash >> 29 ^ hash >> 58) % u64::from(MEMBERS.end - MEMBERS.start);
    MEMBERS.start + u32::try_from(folded).expect("it has 29 bits")
}

fn count(length: usize) -> u32 {
    u32::try_from(length).unwrap_or(u32::MAX)
}
