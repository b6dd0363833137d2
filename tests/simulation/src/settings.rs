//! What the operator has set, and so which settings a daemon may have followed at a given time.

use std::cell::RefCell;

use kernel::host::USERS;
use kernel::thread::{NEVER, now_us};

use crate::cluster::Node;
use crate::members::MEMBERS;
use crate::plan::{Action, plan};

/// A setting. Its value is 0 until it is changed; all but the counts are 0 or 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Key {
    /// Of the pool `seats`.
    Size,
    HasMember(&'static str),
    /// Whether the pool `bench` has a member of `rigs`.
    OnBench(&'static str),
    /// Whether a member may be paused because it has moved.
    Moving(&'static str),
    MemberPaused(&'static str),
    /// A name, or `*`.
    Paused(&'static str),
    /// A name or a member of `rigs`, and the one user who passes this pause of it.
    Reserved(&'static str, &'static str),
    /// Whether a job has failed on a member, which the daemon may therefore have paused.
    Failed(&'static str),
    /// Of the pool `rigs`.
    FixedOrder,
    /// Of the pool `rigs`.
    PauseAfter,
    /// Whether a name's hosts lack the first one.
    Restricted(&'static str),
    Drained(Node),
    /// Whether a host's clock is past the end of every timed pause.
    ClockAhead(Node),
}

impl Key {
    /// Whether it is a pause that the operator gives an end.
    pub(crate) fn is_timed(self) -> bool {
        let is_of_name = match self {
            Self::Paused(_) => true,
            Self::Reserved(name, _) => MEMBERS.iter().all(|(member, _)| *member != name),
            Self::MemberPaused(_) => false,
            _ => return false,
        };
        plan().actions.contains(&Action::StepClock) && is_of_name == plan().times_pauses_of_names
    }
}

/// From when the daemons follow a change.
#[derive(Clone, Debug)]
pub(crate) struct Confirmation {
    /// `NEVER` if some daemon may never do so.
    pub(crate) by_all_us: u64,
    /// The daemons that follow it already.
    pub(crate) by_now: Vec<Node>,
}

impl From<u64> for Confirmation {
    fn from(by_all_us: u64) -> Self {
        Self { by_all_us, by_now: Vec::new() }
    }
}

impl Node {
    pub(crate) fn may_be_drained(self) -> bool {
        may_be(Key::Drained(self), 1, now_us())
    }

    pub(crate) fn may_have_all_paused(self) -> bool {
        possible_at(self, Key::Paused("*"), now_us()).contains(&1)
    }
}

struct Change {
    key: Key,
    value: u64,
    sent_us: u64,
    /// A change that was never confirmed may take effect at any time.
    confirmed_us: u64,
    /// The daemons that have confirmed it sooner, and when.
    confirmed_sooner: Vec<(Node, u64)>,
}

impl Change {
    /// From when this daemon follows it, or else all daemons.
    fn confirmed_us(&self, node: Option<Node>) -> u64 {
        let sooner = self.confirmed_sooner.iter().find(|(other, _)| Some(*other) == node);
        sooner.map_or(self.confirmed_us, |(_, confirmed_us)| *confirmed_us)
    }
}

thread_local!(static CHANGES: RefCell<Vec<Change>> = RefCell::default());

/// Records a change while `send` makes it. Returns whether all daemons have confirmed it.
pub(crate) fn change(keys: &[Key], value: u64, send: impl FnOnce() -> Option<Confirmation>) -> bool {
    let added = CHANGES.with_borrow_mut(|changes| {
        for &key in keys {
            changes.push(Change { key, value, sent_us: now_us(), confirmed_us: NEVER, confirmed_sooner: Vec::new() });
        }
        changes.len() - keys.len()..changes.len()
    });
    let Some(confirmation) = send() else { return false };
    CHANGES.with_borrow_mut(|changes| {
        for change in &mut changes[added] {
            change.confirmed_us = confirmation.by_all_us;
            change.confirmed_sooner = confirmation.by_now.iter().map(|node| (*node, now_us())).collect();
        }
    });
    confirmation.by_all_us != NEVER
}

/// Records a change that takes no time.
pub(crate) fn record(key: Key, value: u64) {
    change(&[key], value, || Some((now_us() + 1).into()));
}

/// All reservations that a name or a member can have.
pub(crate) fn reservations(name: &'static str) -> [Key; 3] {
    USERS.map(|user| Key::Reserved(name, user))
}

/// All settings that decide whether a member may be granted.
pub(crate) fn of_member(member: &'static str) -> impl Iterator<Item = Key> {
    let keys = [Key::HasMember, Key::OnBench, Key::MemberPaused, Key::Failed, Key::Moving];
    keys.map(|key| key(member)).into_iter().chain(reservations(member))
}

/// The values that some daemon may have followed at some time from then until now.
pub(crate) fn possible(key: Key, since_us: u64) -> Vec<u64> {
    possible_for(None, key, since_us)
}

/// The same for one daemon.
pub(crate) fn possible_at(node: Node, key: Key, since_us: u64) -> Vec<u64> {
    possible_for(Some(node), key, since_us)
}

fn possible_for(node: Option<Node>, key: Key, since_us: u64) -> Vec<u64> {
    CHANGES.with_borrow(|changes| {
        let own: Vec<&Change> = changes.iter().filter(|change| change.key == key).collect();
        let in_force = own.iter().filter(|change| change.confirmed_us(node) <= since_us);
        let Some(binding_sent_us) = in_force.map(|change| change.sent_us).max() else {
            return own.iter().map(|change| change.value).chain([0]).collect();
        };
        own.iter().filter(|change| change.confirmed_us(node) > binding_sent_us).map(|change| change.value).collect()
    })
}

/// Whether a change of a setting may have reached some daemon between two times.
pub(crate) fn may_change_between(key: Key, from_us: u64, until_us: u64) -> bool {
    let is_meanwhile = |change: &Change| change.sent_us <= until_us && change.confirmed_us >= from_us;
    CHANGES.with_borrow(|changes| changes.iter().any(|change| change.key == key && is_meanwhile(change)))
}

/// Whether a setting has certainly been on from then until now.
pub(crate) fn is_on(key: Key, since_us: u64) -> bool {
    !may_be(key, 0, since_us)
}

pub(crate) fn may_be(key: Key, value: u64, since_us: u64) -> bool {
    possible(key, since_us).contains(&value)
}

/// Whether a name has certainly been paused from then until now.
pub(crate) fn is_paused(name: &'static str, since_us: u64) -> bool {
    is_on(Key::Paused(name), since_us) || is_on(Key::Paused("*"), since_us)
}
