//! Where the slots and members of a pool lie in its lock file.

use std::ops::Range;

use distrilock_protocol::pool::Taken;

use crate::spans::Spans;

/// The places of the slots of a pool with a size. Those of other locks lie before them, as does the
/// byte of the fence.
pub const SLOTS: Range<u32> = 1 << 23..1 << 28;

/// The places of members.
pub const MEMBERS: Range<u32> = SLOTS.end..SLOTS.end + (1 << 29);

/// All places of a pool.
pub const PLACES: Range<u32> = SLOTS.start..MEMBERS.end;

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
#[must_use]
pub fn place_of(name: &str) -> u32 {
    let step = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    let hash = name.bytes().fold(0xcbf2_9ce4_8422_2325, step);
    let folded = (hash ^ hash >> 29 ^ hash >> 58) % u64::from(MEMBERS.end - MEMBERS.start);
    MEMBERS.start + u32::try_from(folded).expect("it has 29 bits")
}

pub(crate) fn count(length: usize) -> u32 {
    u32::try_from(length).unwrap_or(u32::MAX)
}
