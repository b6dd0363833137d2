//! Names whose waiting sessions wait for another process. They are tried again at a bounded rate;
//! rarely, once nothing has moved for a while or a wake-up is expected; and at once when one
//! arrives. A wake-up is never believed: it only causes a try.

use std::collections::BTreeSet;

use distrilock_protocol::name::LockName;

use crate::context::Context;
use crate::limits::{
    BLOCK_MEMBERS, CALM_MS, FALLBACK_MS, NETWORK_CALM_MS, NETWORK_RECHECK_MS, NETWORK_RETRY_MS_MAX,
    NETWORK_RETRY_MS_MIN, NETWORK_RETRY_US_PER_NAME, RECHECK_MS, RETRY_MS_MAX, RETRY_MS_MIN, RETRY_US_PER_NAME,
};
use crate::message::Timer;

/// The time between two tries for a name that another process holds: bounded for each name, and for
/// all of a shard together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Pace {
    /// The shortest, in milliseconds.
    pub min_ms: u64,
    /// What each such name of the shard adds, in microseconds.
    pub us_per_name: u64,
    /// The longest, in milliseconds.
    pub max_ms: u64,
    /// After how many milliseconds without a change a name is calm, and tried rarely.
    pub calm_ms: u64,
    /// The shortest time for calm names, in milliseconds.
    pub calm_min_ms: u64,
    /// What each calm name of the shard adds, in microseconds.
    pub calm_us_per_name: u64,
    /// How many members of a large pool one poll checks: few where wake-ups always come.
    pub members: usize,
}

impl Pace {
    /// On a local file system, where a try takes microseconds.
    pub const LOCAL: Self = Self {
        min_ms: RETRY_MS_MIN,
        us_per_name: RETRY_US_PER_NAME,
        max_ms: RETRY_MS_MAX,
        calm_ms: CALM_MS,
        calm_min_ms: RECHECK_MS,
        calm_us_per_name: 2 * RETRY_US_PER_NAME,
        members: BLOCK_MEMBERS / 4,
    };

    /// On a network file system, where a try is a request to the server.
    pub const NETWORK: Self = Self {
        min_ms: NETWORK_RETRY_MS_MIN,
        us_per_name: NETWORK_RETRY_US_PER_NAME,
        max_ms: NETWORK_RETRY_MS_MAX,
        calm_ms: NETWORK_CALM_MS,
        calm_min_ms: NETWORK_RECHECK_MS,
        calm_us_per_name: NETWORK_RETRY_US_PER_NAME,
        members: BLOCK_MEMBERS,
    };

    /// When to try this many names again.
    fn after_ms(self, names: usize) -> u64 {
        (self.us_per_name * names as u64).div_ceil(1000).clamp(self.min_ms, self.max_ms)
    }

    /// The same for calm names.
    fn calm(self) -> Self {
        Self { min_ms: self.calm_min_ms, us_per_name: self.calm_us_per_name, ..self }
    }
}

/// The contended names of a shard. Each is in one of the three lists.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct ContendedNames {
    /// Names that are not calm.
    polled: BTreeSet<LockName>,
    retry_armed: bool,
    /// How many names the last sweep was for.
    swept: usize,
    calm: BTreeSet<LockName>,
    recheck_armed: bool,
    /// How many calm names were added since the timer was armed: most of them come again.
    calmed: usize,
    /// Names whose holders are going to send a wake-up.
    expecting: BTreeSet<LockName>,
    fallback_armed: bool,
}

impl ContendedNames {
    /// A name is contended, as the last try has shown: another process holds it, or is `disturbed`
    /// by one that deletes its file.
    pub(crate) fn add<F>(&mut self, cx: &mut Context<'_, F>, disturbed: bool, pace: Pace) {
        let was_listed = self.expecting.remove(cx.name);
        // A process that deletes a file sends no wake-up.
        if disturbed {
            self.calm.remove(cx.name);
        }
        if self.calm.contains(cx.name) || !self.polled.insert(cx.name.clone()) {
            return;
        }
        if !self.retry_armed {
            self.retry_armed = true;
            // The first name of a sweep that is refused again arms the timer for all that were
            // swept with it.
            let names = self.polled.len().max(std::mem::take(&mut self.swept));
            cx.arm(Timer::Retry, pace.after_ms(names));
        }
        if !disturbed && !was_listed {
            cx.contended();
        }
    }

    /// A name has been contended for long.
    pub(crate) fn add_calm<F>(&mut self, cx: &mut Context<'_, F>, pace: Pace) {
        let was_listed = self.expecting.remove(cx.name);
        if self.polled.contains(cx.name) || !self.calm.insert(cx.name.clone()) {
            return;
        }
        self.calmed += 1;
        if !self.recheck_armed {
            self.recheck_armed = true;
            cx.arm(Timer::Recheck, pace.calm().after_ms(std::mem::take(&mut self.calmed)));
        }
        if !was_listed {
            cx.contended();
        }
    }

    /// A name's holder is going to send a wake-up.
    pub(crate) fn add_expecting<F>(&mut self, cx: &mut Context<'_, F>) {
        if self.expecting.contains(cx.name) {
            return;
        }
        let was_listed = self.polled.remove(cx.name) || self.calm.remove(cx.name);
        self.expecting.insert(cx.name.clone());
        if !std::mem::replace(&mut self.fallback_armed, true) {
            // All shards try at the same moment: waking a thread costs more than a try.
            cx.arm(Timer::Fallback, FALLBACK_MS - cx.now_ms % FALLBACK_MS);
        }
        if !was_listed {
            cx.contended();
        }
    }

    /// A name is not contended.
    pub(crate) fn remove(&mut self, name: &LockName) {
        for list in [&mut self.polled, &mut self.calm, &mut self.expecting] {
            if !list.is_empty() {
                list.remove(name);
            }
        }
    }

    /// The retry timer has run out: returns the names to try.
    pub(crate) fn retry(&mut self) -> BTreeSet<LockName> {
        self.retry_armed = false;
        let names = std::mem::take(&mut self.polled);
        self.swept = names.len();
        names
    }

    /// The recheck timer has run out: returns the names to try.
    pub(crate) fn recheck(&mut self) -> BTreeSet<LockName> {
        self.recheck_armed = false;
        std::mem::take(&mut self.calm)
    }

    /// The fallback timer has run out: returns the names to try.
    pub(crate) fn fallback(&mut self) -> BTreeSet<LockName> {
        self.fallback_armed = false;
        std::mem::take(&mut self.expecting)
    }

    /// Returns the names that are tried rarely.
    pub(crate) fn rarely_tried(&self) -> Vec<LockName> {
        self.calm.iter().chain(&self.expecting).cloned().collect()
    }

    /// Whether a timer is going to try the name.
    pub(crate) fn will_try(&self, name: &LockName) -> bool {
        (self.retry_armed && self.polled.contains(name))
            || (self.recheck_armed && self.calm.contains(name))
            || (self.fallback_armed && self.expecting.contains(name))
    }

    /// Every name, of any list.
    pub(crate) fn names(&self) -> impl Iterator<Item = &LockName> {
        self.polled.iter().chain(&self.calm).chain(&self.expecting)
    }
}
