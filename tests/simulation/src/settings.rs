//! What the operator has set, and so which settings a daemon may have followed at a given time.

use std::cell::RefCell;

use kernel::host::USERS;
use kernel::thread::{NEVER, now_us};

use crate::cluster::Node;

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
    /// Whether a host's clock is past the end of every pause.
    ClockAhead(Node),
}

struct Change {
    key: Key,
    value: u64,
    sent_us: u64,
    /// A change that was never confirmed may take effect at any time.
    confirmed_us: u64,
}

thread_local!(static CHANGES: RefCell<Vec<Change>> = RefCell::default());

/// Records a change while `send` makes it, which returns from when all daemons follow it.
pub(crate) fn change(keys: &[Key], value: u64, send: impl FnOnce() -> Option<u64>) -> bool {
    let added = CHANGES.with_borrow_mut(|changes| {
        changes.extend(keys.iter().map(|&key| Change { key, value, sent_us: now_us(), confirmed_us: NEVER }));
        changes.len() - keys.len()..changes.len()
    });
    let Some(confirmed_us) = send() else { return false };
    CHANGES.with_borrow_mut(|changes| changes[added].iter_mut().for_each(|change| change.confirmed_us = confirmed_us));
    true
}

/// Records a change that takes no time.
pub(crate) fn record(key: Key, value: u64) {
    change(&[key], value, || Some(now_us() + 1));
}

/// All reservations that a name or a member can have.
pub(crate) fn reservations(name: &'static str) -> [Key; 3] {
    USERS.map(|user| Key::Reserved(name, user))
}

/// The values that a daemon may have followed at some time from then until now.
pub(crate) fn possible(key: Key, since_us: u64) -> Vec<u64> {
    CHANGES.with_borrow(|changes| {
        let own = || changes.iter().filter(|change| change.key == key);
        let binding_sent_us = own().filter(|change| change.confirmed_us <= since_us).map(|change| change.sent_us).max();
        let possible = own().filter(|change| binding_sent_us.is_none_or(|sent_us| change.confirmed_us > sent_us));
        possible.map(|change| change.value).chain(binding_sent_us.is_none().then_some(0)).collect()
    })
}

/// The values since then that were replaced before all daemons had confirmed them, so that a daemon
/// may never have seen them.
pub(crate) fn skipped(key: Key, since_us: u64) -> Vec<u64> {
    CHANGES.with_borrow(|changes| {
        let own: Vec<&Change> = changes.iter().filter(|change| change.key == key).collect();
        let mut values = Vec::new();
        for (index, change) in own.iter().enumerate() {
            let overlaps = |other: &Change| other.sent_us < change.confirmed_us && other.confirmed_us > change.sent_us;
            let is_raced =
                |(at, other): (usize, &&Change)| at != index && overlaps(other) && other.confirmed_us > since_us;
            if own.iter().enumerate().any(is_raced) {
                values.push(change.value);
            }
        }
        values
    })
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
