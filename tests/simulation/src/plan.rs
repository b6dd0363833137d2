//! What a seed chooses once. Each seed uses only some names, options and faults, so that the
//! chosen ones meet often (Groce et al., "Swarm Testing", 2012).

use std::sync::OnceLock;

use kernel::host::USERS;
use kernel::random::{one_in, pick, within};
use kernel::thread::{MS, SECOND};

/// Two plain locks, one with slots, a pool with a size, and a pool with members.
pub(crate) const NAMES: [&str; 5] = ["a", "t", "slots", "seats", "rigs"];

/// The daemons' `--dead-after`.
pub(crate) const DEAD_AFTER_US: u64 = 12 * SECOND;
/// The `--dead-after` of a daemon that admits jobs with a long stop time.
pub(crate) const LONG_DEAD_AFTER_US: u64 = 30 * SECOND;
/// The time that a kick names, if it names one. Every job can stop within it.
pub(crate) const KICK_AFTER_US: u64 = 35 * SECOND;

/// Defines an enum, and the list of its values.
macro_rules! choices {
    ($(#[$doc:meta])* $name:ident: $($value:ident),*) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum $name { $($value),* }

        impl $name {
            const ALL: &[Self] = &[$(Self::$value),*];
        }
    };
}

choices! {
    /// What jobs may do beyond taking one lock.
    Feature: Shared, WrongMode, Several, Try, TimeLimit, Fence, Priority, Replace, Sequence, Pipeline, Cancel, Die,
    Proxy, BrokenLink, SecondLock, Nest, Stamp, ByName, Kinds, Report
}

choices! {
    /// What the operator may do.
    Action: Resize, SwapMember, PauseMember, Pause, Hosts, Kick, Drain, Read, Policy, Reserve, ReserveMember, KickMember,
    MoveMember, StepClock
}

choices! {
    /// What may happen to a daemon.
    Fault: Stall, Kill, KillWithKeeper, Stop, HandOver, SlowCalls, FailingCalls, FullDisk, Outage
}

#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) is_nfs: bool,
    pub(crate) daemons: u64,
    pub(crate) clients: u64,
    pub(crate) work_us_max: u64,
    pub(crate) preempt_one_in: u64,
    pub(crate) names: Vec<&'static str>,
    /// Further members of `rigs`. Beyond 64 members, a pool queues by blocks of them.
    pub(crate) spares: u64,
    /// Some daemons have a longer `--dead-after`, and their jobs a stop time beyond the others'.
    pub(crate) has_slow_jobs: bool,
    /// Kicks name a time, and jobs use it.
    pub(crate) has_timed_kicks: bool,
    features: Vec<Feature>,
    pub(crate) actions: Vec<Action>,
    pub(crate) faults: Vec<Fault>,
}

pub(crate) fn plan() -> &'static Plan {
    static PLAN: OnceLock<Plan> = OnceLock::new();
    PLAN.get_or_init(Plan::choose)
}

/// Whether to use a feature this time: once in `count` times, if the seed has it.
pub(crate) fn uses(feature: Feature, count: u64) -> bool {
    plan().features.contains(&feature) && one_in(count)
}

fn some<T: Copy>(all: &[T], count: u64) -> Vec<T> {
    all.iter().copied().filter(|_| one_in(count)).collect()
}

impl Plan {
    /// Who runs a job. Users differ only where reservations can tell them apart.
    pub(crate) fn any_user(&self) -> &'static str {
        let reserves = self.actions.iter().any(|action| matches!(action, Action::Reserve | Action::ReserveMember));
        if reserves { pick(&USERS) } else { "root" }
    }

    /// The longest time for which a lock stays closed while its holder may be stopping.
    pub(crate) fn delay_us_max(&self) -> u64 {
        if self.has_timed_kicks {
            KICK_AFTER_US
        } else if self.has_slow_jobs {
            LONG_DEAD_AFTER_US
        } else {
            DEAD_AFTER_US
        }
    }

    fn choose() -> Self {
        let (first, mut faults) = (pick(&NAMES), some(Fault::ALL, pick(&[0, 2, 4, 4])));
        // docs/concepts/safety.md makes no promise if both are killed while the roster fails.
        if faults.contains(&Fault::KillWithKeeper) {
            faults.retain(|fault| !matches!(fault, Fault::FailingCalls | Fault::FullDisk));
        }
        let names: Vec<_> = NAMES.into_iter().filter(|name| *name == first || one_in(3)).collect();
        let is_nfs = one_in(3);
        let actions = some(Action::ALL, 3);
        let has_timed_kicks = actions.contains(&Action::Kick) && one_in(3);
        // docs/concepts/safety.md: the time of a kick is void if the daemon loses its file server.
        if has_timed_kicks && is_nfs {
            faults.retain(|fault| matches!(fault, Fault::Kill | Fault::KillWithKeeper | Fault::Stop | Fault::HandOver));
        }
        Self {
            is_nfs,
            // The lease has no room for a long stop time.
            has_slow_jobs: !is_nfs && one_in(5),
            has_timed_kicks,
            daemons: pick(&[3, 3, 3, 4, 5]),
            clients: within(3..10),
            work_us_max: pick(&[50 * MS, SECOND, 3 * SECOND, 8 * SECOND]),
            preempt_one_in: pick(&[0, 20, 200]),
            // With 61, each swap takes the pool across that limit.
            spares: if names.contains(&"rigs") && one_in(4) { pick(&[61, 130]) } else { 0 },
            names,
            features: some(Feature::ALL, pick(&[1, 2, 2, 4])),
            actions,
            faults,
        }
    }
}
