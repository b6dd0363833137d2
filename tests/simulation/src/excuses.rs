//! What each kind of fault may do, at which daemon and for how long. No check is suspended for
//! anything else. The limits are those of the users' manual: docs/concepts/safety.md, "When a
//! daemon is in trouble". If a limit has to change, change it there first.

use std::cell::RefCell;
use std::ffi::OsString;

use kernel::host::LEASE_US;
use kernel::process::Pid;
use kernel::thread::{NEVER, SECOND, now_us};

use crate::cluster::{self, Node, REPLY_US_MAX};
use crate::plan::{Fault, plan};

/// How long a daemon needs to recover once its local directory works again.
const LOCAL_RECOVERY_US: u64 = 5 * SECOND;
/// The same on NFS, where it first waits until the holders of lost locks have stopped.
const NFS_RECOVERY_US: u64 = 10 * SECOND;

/// For how long a daemon's waiters may still be passed over after its trouble has ended
/// (docs/internals/mechanisms.md, "The order of the queue").
const QUEUE_RECOVERY_US: u64 = 5 * SECOND;

/// How long a test for delegations takes.
const DELEGATION_TEST_US: u64 = 2 * SECOND;

/// One fault at one daemon.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Episode {
    pub(crate) node: Node,
    pub(crate) fault: Fault,
    pub(crate) began_us: u64,
    end: End,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum End {
    At(u64),
    /// When a process after this one is ready.
    AfterRestartOf(Pid),
}

thread_local!(static EPISODES: RefCell<Vec<Episode>> = RefCell::default());

pub(crate) fn record(node: Node, fault: Fault, end: End) {
    EPISODES.with_borrow_mut(|all| all.push(Episode { node, fault, began_us: now_us(), end }));
}

pub(crate) fn episodes() -> Vec<Episode> {
    EPISODES.with_borrow(Vec::clone)
}

impl Episode {
    /// When the fault itself is over.
    pub(crate) fn ended_us(&self) -> u64 {
        match self.end {
            End::At(end_us) => end_us,
            End::AfterRestartOf(process) => self.node.ready_after(process).unwrap_or(NEVER),
        }
    }

    /// When the daemon works as usual again.
    pub(crate) fn recovered_us(&self) -> u64 {
        let recovery_us = match self.fault {
            Fault::Kill | Fault::KillWithKeeper | Fault::Stop | Fault::HandOver => SECOND,
            Fault::Stall if !plan().is_nfs => SECOND,
            _ if plan().is_nfs => NFS_RECOVERY_US,
            _ => LOCAL_RECOVERY_US,
        };
        self.ended_us().saturating_add(recovery_us)
    }

    /// Whether the process ends, with or without a hand-over.
    pub(crate) fn is_restart(&self) -> bool {
        matches!(self.end, End::AfterRestartOf(_))
    }

    pub(crate) fn ends_process(&self, process: Pid) -> bool {
        matches!(self.end, End::AfterRestartOf(ended) if ended == process)
    }

    /// Whether the daemon may be stuck in the middle of whatever it was doing.
    pub(crate) fn is_hang(&self) -> bool {
        matches!(self.fault, Fault::Stall | Fault::SlowCalls | Fault::Outage)
    }

    pub(crate) fn fails_calls(&self) -> bool {
        matches!(self.fault, Fault::FailingCalls | Fault::FullDisk)
    }

    /// Whether the daemon's host is cut off from its file server for longer than the lease.
    pub(crate) fn loses_lease(&self) -> bool {
        plan().is_nfs && self.fault == Fault::Outage && self.ended_us() > self.began_us + LEASE_US
    }

    /// Whether the daemon may not even answer a `ping`. It makes its calls on a local directory in
    /// the threads that serve the sessions.
    fn is_silence(&self) -> bool {
        self.is_restart() || self.fault == Fault::Stall || (self.is_hang() && !plan().is_nfs)
    }

    /// Whether it may have had an effect while the other fault lasted.
    fn meets(&self, other: &Self) -> bool {
        self.began_us <= other.ended_us() && self.recovered_us() >= other.began_us
    }

    /// The process that starts with this restart tests for delegations. If one of these faults
    /// keeps the test from succeeding, returns by when a later one has: they are a lease apart.
    fn assumes_delegations_until_us(&self, troubles: &[Self]) -> Option<u64> {
        if !plan().is_nfs {
            return None;
        }
        let mut tested_us = self.recovered_us() + DELEGATION_TEST_US;
        let mut is_spoilt = false;
        for other in troubles {
            let spoils_tests = matches!(other.fault, Fault::FailingCalls | Fault::FullDisk | Fault::Outage);
            if spoils_tests && other.began_us <= tested_us && other.ended_us() >= self.began_us {
                is_spoilt = true;
                tested_us = tested_us.max(other.ended_us() + LEASE_US + DELEGATION_TEST_US);
            }
        }
        if is_spoilt { Some(tested_us) } else { None }
    }

    /// Whether the daemon's sessions end. A hand-over ends none, unless there is no descriptor
    /// store, or another fault meets it.
    pub(crate) fn ends_sessions(&self) -> bool {
        if self.fault != Fault::HandOver {
            return self.is_restart();
        }
        let meets_it = |other: &Self| other.node == self.node && other.fault != Fault::HandOver && other.meets(self);
        !self.node.can_hand_over() || episodes().iter().any(meets_it)
    }
}

impl Node {
    /// Its faults that may have had an effect at some time from then until now.
    pub(crate) fn troubles_since(self, since_us: u64) -> Vec<Episode> {
        let mut troubles = episodes();
        troubles.retain(|episode| episode.node == self && episode.recovered_us() >= since_us);
        troubles
    }

    fn has_trouble(self, since_us: u64, is_meant: impl Fn(&Episode) -> bool) -> bool {
        self.troubles_since(since_us).iter().any(is_meant)
    }

    pub(crate) fn is_troubled_since(self, since_us: u64) -> bool {
        self.has_trouble(since_us, |_| true) || self.withholds_all_until_us() >= since_us.max(1)
    }

    /// A daemon that starts while it cannot read the directory has to assume a crash, and grants
    /// nothing for a lock delay (docs/operating/monitoring.md, `crash_delay`).
    pub(crate) fn withholds_all_until_us(self) -> u64 {
        let troubles = self.troubles_since(0);
        let mut until_us = 0;
        for restart in troubles.iter().filter(|episode| episode.is_restart()) {
            if troubles.iter().any(|other| other.fault == Fault::FailingCalls && other.meets(restart)) {
                until_us = until_us.max(restart.recovered_us().saturating_add(cluster::delay_option_us_max()));
            }
            // While it has to assume delegations, it waits for a lease if it loses its own
            // (docs/several-daemons/nfs.md, "Delegations").
            let Some(tested_us) = restart.assumes_delegations_until_us(&troubles) else { continue };
            for outage in troubles.iter().filter(|it| it.loses_lease()) {
                if outage.began_us <= tested_us && outage.ended_us() >= restart.began_us {
                    until_us = until_us.max(outage.recovered_us() + LEASE_US);
                }
            }
        }
        until_us
    }

    pub(crate) fn may_be_silent_since(self, since_us: u64) -> bool {
        self.has_trouble(since_us, Episode::is_silence)
    }

    pub(crate) fn may_hang_since(self, since_us: u64) -> bool {
        self.has_trouble(since_us, Episode::is_hang)
    }

    /// Whether one hang has lasted from then until now.
    pub(crate) fn has_hung_ever_since(self, since_us: u64) -> bool {
        self.has_trouble(since_us, |it| it.is_hang() && it.began_us <= since_us && it.ended_us() > now_us())
    }

    /// Whether its page of the queue may have been out of date at some time between these two. That
    /// takes a hang, or a failed call on one of the queue's files or on their directory.
    pub(crate) fn may_miss_heartbeat_between(self, since_us: u64, until_us: u64) -> bool {
        let has_hung = self.has_trouble(since_us, |it| {
            it.is_hang() && it.began_us <= until_us && it.ended_us().saturating_add(QUEUE_RECOVERY_US) >= since_us
        });
        let spoils_page = |(failed_us, file_name): &(u64, OsString)| {
            let is_for_queue = file_name.as_encoded_bytes().starts_with(b"queue") || file_name == ".distrilock";
            is_for_queue && *failed_us <= until_us && failed_us + QUEUE_RECOVERY_US >= since_us
        };
        has_hung || (self.calls_may_fail_since(since_us) && self.0.get().failed_calls.borrow().iter().any(spoils_page))
    }

    pub(crate) fn may_restart_since(self, since_us: u64) -> bool {
        self.has_trouble(since_us, Episode::is_restart)
    }

    pub(crate) fn calls_may_fail_since(self, since_us: u64) -> bool {
        self.has_trouble(since_us, Episode::fails_calls)
    }

    /// Whether it may refuse a request as `storage`.
    pub(crate) fn may_lack_storage_since(self, since_us: u64) -> bool {
        self.may_hang_since(since_us) || self.calls_may_fail_since(since_us)
    }

    /// Whether it may lose locks, and go on serving their holders. Only a file server takes locks
    /// away, and a full disk is no reason for that.
    pub(crate) fn may_lose_locks_since(self, since_us: u64) -> bool {
        plan().is_nfs && self.has_trouble(since_us, |episode| episode.is_hang() || episode.fault == Fault::FailingCalls)
    }

    pub(crate) fn may_end_sessions_since(self, since_us: u64) -> bool {
        self.has_trouble(since_us, Episode::ends_sessions)
    }

    /// Whether it may close a connection. While its calls fail, so does watching a new socket.
    pub(crate) fn may_disconnect_since(self, since_us: u64) -> bool {
        self.may_end_sessions_since(since_us) || self.has_trouble(since_us, |it| it.fault == Fault::FailingCalls)
    }

    /// For how long it may have answered nothing since then.
    pub(crate) fn silent_us_since(self, since_us: u64) -> u64 {
        let mut silent_us = 0;
        for episode in self.troubles_since(since_us).iter().filter(|episode| episode.is_silence()) {
            // A slow call can outlast its fault.
            let end_us = if episode.fault == Fault::SlowCalls { episode.recovered_us() } else { episode.ended_us() };
            silent_us += end_us.min(now_us()).saturating_sub(episode.began_us.max(since_us));
        }
        silent_us
    }

    /// When it has caught up with something that reached it at this time.
    pub(crate) fn caught_up_us(self, at_us: u64) -> u64 {
        let mut caught_up_us = at_us;
        for episode in self.troubles_since(at_us) {
            if episode.began_us <= caught_up_us.saturating_add(REPLY_US_MAX) {
                caught_up_us = caught_up_us.max(episode.recovered_us());
            }
        }
        caught_up_us
    }

    /// The earliest time at which it can have decided a reply that it sends now.
    pub(crate) fn decided_after_us(self) -> u64 {
        let mut earliest_us = now_us().saturating_sub(REPLY_US_MAX);
        for episode in self.troubles_since(0).iter().rev() {
            if (episode.is_hang() || episode.is_restart()) && episode.recovered_us() >= earliest_us {
                earliest_us = earliest_us.min(episode.began_us.saturating_sub(REPLY_US_MAX));
            }
        }
        earliest_us
    }

    /// How old the settings may be that it has at this time. It grants nothing by settings that it
    /// cannot read again, but it refuses by them.
    pub(crate) fn settings_read_us(self, at_us: u64) -> u64 {
        let mut read_us = at_us;
        for episode in self.troubles_since(0).iter().rev() {
            if episode.recovered_us() >= read_us {
                read_us = read_us.min(episode.began_us);
            }
        }
        read_us
    }

    /// Whether another daemon may be stuck while it has a file of the directory locked that all of
    /// them need: for fences, sequence numbers or the settings.
    pub(crate) fn another_may_hang_since(self, since_us: u64) -> bool {
        cluster::nodes().into_iter().any(|other| other != self && other.may_hang_since(since_us))
    }
}

/// How many daemons may have been in trouble at some time from then until now.
pub(crate) fn troubled_count_since(since_us: u64) -> u64 {
    cluster::nodes().into_iter().filter(|node| node.is_troubled_since(since_us)).count() as u64
}

/// Whether all daemons have worked as usual from then until now.
pub(crate) fn is_calm_since(since_us: u64) -> bool {
    troubled_count_since(since_us) == 0
}
