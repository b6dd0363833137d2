//! What a session wants of a pool, or has of it. A pool is a lock whose size or members come from
//! the settings of its name, and not from the requests.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The labels of a member, or those that a request asks for.
pub type Labels = BTreeMap<String, String>;

/// A member of a pool, as it was when it was granted.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Member {
    /// Its name.
    pub name: String,
    /// Its labels, with their values.
    #[serde(default, skip_serializing_if = "Labels::is_empty")]
    pub labels: Labels,
}

impl Member {
    /// A member with these labels.
    #[must_use]
    pub fn new(name: String, labels: Labels) -> Self {
        Self { name, labels }
    }

    /// Whether it has all of these labels, with the same values.
    #[must_use]
    pub fn matches(&self, wanted: &Labels) -> bool {
        wanted.iter().all(|(key, value)| self.labels.get(key) == Some(value))
    }
}

/// Compares names as people do, with `rig2` before `rig10`.
#[must_use]
pub fn natural_order(one: &str, other: &str) -> Ordering {
    // Names that differ only in leading zeros are ordered by their bytes.
    name_parts(one).cmp(name_parts(other)).then_with(|| one.cmp(other))
}

/// The sort key of a number in a name, or of any other byte. The fields are compared in this order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct NamePart<'a> {
    /// The byte itself. Every number has `0` here, so that it sorts among other bytes as a digit.
    byte: u8,
    /// The length of `text`: a number with fewer digits is smaller.
    length: usize,
    /// The part without leading zeros.
    text: &'a [u8],
}

/// Splits a name into numbers and single bytes: `rig10` into `r`, `i`, `g` and `10`.
fn name_parts(name: &str) -> impl Iterator<Item = NamePart<'_>> {
    name.as_bytes().chunk_by(|a, b| a.is_ascii_digit() && b.is_ascii_digit()).map(|part| {
        let leading_zeros = part.iter().take_while(|byte| **byte == b'0').count();
        let text = &part[leading_zeros..];
        let byte = if part[0].is_ascii_digit() { b'0' } else { part[0] };
        NamePart { byte, length: text.len(), text }
    })
}

/// A request's `where` for people: `board=rpi4 and ram=8`. If it is not valid, its keys and values
/// are shown as they are.
#[must_use]
pub fn labels_text(labels: &Labels) -> String {
    let plain = || labels.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(" and ");
    crate::selector::describe(labels).unwrap_or_else(plain)
}

/// How much of a pool a request takes. It is aligned to two bytes, like the other variants of
/// [`Extent`](crate::want::Extent), so that pools do not make that enum larger for every lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(Rust, packed(2))]
pub struct Take(u32);

impl Take {
    /// This many slots or members.
    #[must_use]
    pub const fn new(count: u32) -> Self {
        Self(count)
    }

    /// How many slots or members.
    #[must_use]
    pub const fn count(self) -> u32 {
        self.0
    }
}

/// A session's part of a pool. Until it is granted, it has neither ranges nor members.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Share {
    /// How many slots or members.
    pub take: u32,
    /// The `where` of the request; see [`Selector`](crate::selector::Selector).
    #[serde(default, rename = "where", skip_serializing_if = "Labels::is_empty")]
    pub labels: Labels,
    /// In a pool with a size: the first slot of each range, counted from 0, and how many it has.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ranges: Vec<(u32, u32)>,
    /// In a pool with members: which ones.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub members: Vec<Member>,
}

impl Share {
    /// What a request wants.
    #[must_use]
    pub fn wanted(take: u32, labels: Labels) -> Self {
        Self { take, labels, ..Self::default() }
    }

    /// The numbers of its slots, in a pool with a size.
    pub fn slots(&self) -> impl Iterator<Item = u32> {
        self.ranges.iter().flat_map(|&(first, count)| first..first.saturating_add(count))
    }
}

/// How much of a pool is in use, by all its holders, listed or not.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PoolUse {
    /// Its size, or the number of its members; `None` if the settings no longer have the pool.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size: Option<u32>,
    /// How many slots or members are held. That is more than the size for a while after the pool
    /// has shrunk.
    #[serde(default)]
    pub in_use: u32,
    /// The names of the members that are held. If it has fewer than `in_use`, others may be held.
    /// The methods below only append; the daemon sorts the names by their bytes and removes
    /// duplicates before it shows them (`total_use` in `src/daemon/views/listing.rs`).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub members_in_use: Vec<String>,
}

impl PoolUse {
    /// The most members in use that one daemon names. It is limited because other requests wait
    /// while the daemon copies the names.
    pub const NAMED_MAX: usize = 1024;

    /// Counts a holder.
    pub fn add_share(&mut self, share: &Share) {
        self.in_use = self.in_use.saturating_add(share.take);
        let room = Self::NAMED_MAX.saturating_sub(self.members_in_use.len());
        self.members_in_use.extend(share.members.iter().take(room).map(|member| member.name.clone()));
    }

    /// Counts the holders at another daemon.
    pub fn add(&mut self, other: &Self) {
        self.in_use = self.in_use.saturating_add(other.in_use);
        self.members_in_use.extend_from_slice(&other.members_in_use);
    }
}

/// Which part of a lock a session has. It dereferences to the slots of a lock that is not a pool.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Taken {
    /// These slots, or none if the lock has no slots.
    Slots(Box<[u16]>),
    /// This part of a pool.
    Pool(Arc<Share>),
}

impl Taken {
    /// The part of a pool, if it is one.
    #[must_use]
    pub fn share(&self) -> Option<&Share> {
        match self {
            Self::Slots(_) => None,
            Self::Pool(share) => Some(share),
        }
    }

    /// How many slots or members.
    #[must_use]
    pub fn count(&self) -> u32 {
        self.share().map_or_else(|| u32::try_from(self.len()).unwrap_or(u32::MAX), |share| share.take)
    }
}

impl Default for Taken {
    fn default() -> Self {
        Self::Slots(Box::default())
    }
}

impl Deref for Taken {
    type Target = [u16];

    fn deref(&self) -> &[u16] {
        match self {
            Self::Slots(slots) => slots,
            Self::Pool(_) => &[],
        }
    }
}

impl<S: Into<Box<[u16]>>> From<S> for Taken {
    fn from(slots: S) -> Self {
        Self::Slots(slots.into())
    }
}

/// Writes slots as a list, and a part of a pool as an object. A release without pools expects a
/// list, so it refuses a hand-over with the holder of a pool, whose locks it would not understand.
impl Serialize for Taken {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Slots(slots) => slots.serialize(serializer),
            Self::Pool(share) => Share::serialize(share, serializer),
        }
    }
}

impl<'de> Deserialize<'de> for Taken {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(untagged)]
        enum Written {
            Slots(Box<[u16]>),
            Pool(Share),
        }
        Ok(match Written::deserialize(deserializer)? {
            Written::Slots(slots) => Self::Slots(slots),
            Written::Pool(share) => Self::Pool(share.into()),
        })
    }
}

/// Returns the number that selects a member's byte in its pool's lock file: FNV-1a of its name,
/// folded to 29 bits, since the engine's `MEMBERS` range has 2^29 bytes. Two members with the same
/// number exclude each other, which is safe. All daemons have to agree on the number, so it can
/// never change.
#[must_use]
pub fn member_hash(name: &str) -> u32 {
    const FNV_OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
    const FNV_PRIME: u64 = 0x0100_0000_01b3;

    let mut hash = FNV_OFFSET_BASIS;
    for byte in name.bytes() {
        hash = (hash ^ u64::from(byte)).wrapping_mul(FNV_PRIME);
    }
    // Combine the three groups of up to 29 bits, so that all 64 bits affect the result.
    let folded = (hash ^ (hash >> 29) ^ (hash >> 58)) % (1 << 29);
    u32::try_from(folded).expect("it has 29 bits")
}
