//! Pools: locks whose size or members come from the settings of their names (decision 41).
//!
//! A pool is held like a lock with slots, under a number of slots that no request can name
//! ([`Mode::POOL`](crate::Mode::POOL)). Each slot and each member has one place in the lock file,
//! which depends on its number or its name and on nothing else. Whatever settings a daemon has, it
//! grants only places that it has locked, so that each has one holder (I1). The settings only say
//! which places it tries.
//!
//! This module has what the settings say, and the [`Plan`] of one take. The other files have the
//! state:
//!
//! | file | job |
//! |---|---|
//! | `inputs` | the engine's inputs about pools |
//! | `settings` | checks requests against the settings, also when those change |
//! | `queue` | which take comes next, and who is granted what it has taken |
//! | `state` | what a name keeps for that, with the next three |
//! | `member_queue` | who is first here for each member |
//! | `member_order` | who is first at other daemons |
//! | `member_states` | which members may be free, and which has rested longest |

mod inputs;
mod matching;
mod member_order;
mod member_queue;
pub(crate) mod member_states;
mod members;
mod places;
mod plan;
mod queue;
mod settings;
pub(crate) mod state;

use std::collections::BTreeMap;
use std::sync::Arc;

use distrilock_protocol::limits::MEMBERS_PER_REQUEST_MAX;
use distrilock_protocol::name::LockName;
use distrilock_protocol::pool::{Member, Share, labels_text};
use distrilock_protocol::selector::Selector;

pub use matching::assign;
pub(crate) use members::{MemberSet, Selection};
pub use members::{Members, Placed, Service};
use places::count;
pub use places::{MEMBERS, PLACES, SLOTS, place_of, places_of};
pub use plan::Plan;
pub(crate) use plan::{Candidate, Supply};

/// The pools that the settings have.
pub type Pools = BTreeMap<LockName, Arc<Pool>>;

/// What the settings say of a pool.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Pool {
    /// It has this many slots, all alike.
    Size(u32),
    /// It has these members.
    Members(Arc<Members>),
}

impl Pool {
    /// A pool of these members. They are granted in this order: always if `is_fixed`, and otherwise
    /// until each has had a turn.
    pub fn of_members(members: impl IntoIterator<Item = (Member, Service)>, is_fixed: bool) -> Self {
        Self::Members(Members::new(members.into_iter().collect(), is_fixed).into())
    }

    /// Its size, or the number of its members.
    #[must_use]
    pub fn size(&self) -> u32 {
        match self {
            Self::Size(size) => *size,
            Self::Members(members) => count(members.len()),
        }
    }

    /// Its members, unless it has a size.
    #[must_use]
    pub fn members(&self) -> Option<&Arc<Members>> {
        match self {
            Self::Size(_) => None,
            Self::Members(members) => Some(members),
        }
    }

    pub(crate) fn is_large(&self) -> bool {
        self.members().is_some_and(|members| members.is_large())
    }

    /// Whether a request could be granted to this identity if nobody held anything.
    #[must_use]
    pub fn serves(&self, wanted: &Share, identity: Option<&str>) -> bool {
        match self {
            Self::Size(size) => wanted.labels.is_empty() && wanted.take <= *size,
            Self::Members(members) => members.fit(wanted, &|service| service.admits(identity)),
        }
    }

    /// Why a request could not be granted even if nothing were held or paused, if that is so.
    #[must_use]
    pub fn misfit(pool: Option<&Self>, name: &LockName, wanted: &Share) -> Option<String> {
        let Share { take, labels, .. } = wanted;
        match pool {
            None => Some(format!(
                "{name} is not a pool; check the name, or give it a size or members, as in: distrilock pool set --size 1 {name}"
            )),
            Some(Self::Size(size)) if labels.is_empty() => {
                (take > size).then(|| format!("the pool {name} has a size of {size}, and {take} are wanted"))
            }
            Some(Self::Size(_)) => {
                Some(format!("the pool {name} has a size and no members, so none has {}", labels_text(labels)))
            }
            Some(Self::Members(members)) => (!members.fit(wanted, &|_| true)).then(|| shortage(members, name, wanted)),
        }
    }

    /// For each kind that a request wants: how many, and the places of all such members, paused or
    /// not. A pool with a size has none.
    #[must_use]
    pub fn places_for(&self, wanted: &Share) -> Vec<(u32, Vec<u32>)> {
        self.members().map_or_else(Vec::new, |members| members.places(&members.select(wanted, &|_| true), usize::MAX))
    }

    /// How much others can hold, whichever part that is, while a request can still be granted.
    /// `None` if it depends on the part.
    #[must_use]
    pub fn room_beside(&self, wanted: &Share) -> Option<u32> {
        let is_plain = wanted.labels.is_empty() && self.members().is_none_or(|members| !members.has_paused());
        self.size().checked_sub(wanted.take).filter(|_| is_plain)
    }
}

/// Says what a pool lacks for a request that does not fit.
fn shortage(members: &Members, name: &LockName, wanted: &Share) -> String {
    let selectors = Selector::parse(wanted.take, &wanted.labels).unwrap_or_default();
    for (kind, (take, places)) in selectors.iter().zip(members.places(&members.select(wanted, &|_| true), usize::MAX)) {
        let with = if kind.is_any() { String::new() } else { format!(" with {kind}") };
        match count(places.len()) {
            found if found >= take => {}
            0 => return format!("no member of the pool {name} has {kind}{}", members.hint(kind)),
            1 => return format!("the pool {name} has 1 member{with}, and {take} are wanted"),
            found => return format!("the pool {name} has {found} members{with}, and {take} are wanted"),
        }
    }
    match wanted.take {
        take if take > MEMBERS_PER_REQUEST_MAX => {
            format!("one request can take at most {MEMBERS_PER_REQUEST_MAX} members of {name}, and {take} are wanted")
        }
        take => format!("the pool {name} has no {take} different members for {}", labels_text(&wanted.labels)),
    }
}
