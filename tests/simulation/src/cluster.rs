//! The hosts, the service manager that restarts each one's daemon, and when each was disturbed.

use std::cell::RefCell;
use std::ffi::OsString;
use std::ops::Range;
use std::path::PathBuf;

use kernel::host::{self, Host, HostId, MOUNT_POINT};
use kernel::process::{self, Exit, Pid};
use kernel::random::{one_in, pick, within};
use kernel::thread::{self, MS, SECOND, now_us, sleep};
use kernel::{descriptor, socket};

use crate::plan::{DEAD_AFTER_US, LONG_DEAD_AFTER_US, plan};
use crate::trace;

/// How long an undisturbed daemon may take from a decision to its reply.
pub(crate) const REPLY_US_MAX: u64 = 200 * MS;

/// A host with its daemon, across restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Node(pub(crate) HostId);

#[derive(Default)]
struct Cluster {
    nodes: Vec<Node>,
    processes: Vec<(Node, Pid)>,
    disturbances: Vec<(Node, Range<u64>)>,
}

thread_local!(static CLUSTER: RefCell<Cluster> = RefCell::default());

pub(crate) fn start() {
    for number in 0..plan().daemons {
        let is_remote = plan().is_nfs;
        let uptime_us = 1000 * SECOND + if is_remote { within(0..1_000_000 * SECOND) } else { 0 };
        // The first three hosts can hand over. Others have no store, or one that is too small.
        let descriptor_store_max = match number {
            0..3 => 2,
            3 => 0,
            _ => 1,
        };
        let name = format!("host{number}");
        let node = Node(host::add(Host { name, is_remote, uptime_us, descriptor_store_max, ..Host::default() }));
        CLUSTER.with_borrow_mut(|cluster| cluster.nodes.push(node));
        let listener = socket::create();
        socket::listen(listener, &node.socket()).expect("the path is new");
        thread::spawn(thread::pid(), "service manager", move || node.supervise(listener));
    }
}

pub(crate) fn nodes() -> Vec<Node> {
    CLUSTER.with_borrow(|cluster| cluster.nodes.clone())
}

/// Whether no fault has had an effect on any daemon from then until now.
pub(crate) fn is_calm_since(since_us: u64) -> bool {
    CLUSTER.with_borrow(|cluster| cluster.disturbances.iter().all(|(_, time)| time.end < since_us))
}

impl Node {
    pub(crate) fn any() -> Self {
        pick(&nodes())
    }

    pub(crate) fn name(self) -> &'static str {
        &self.0.get().name
    }

    pub(crate) fn socket(self) -> PathBuf {
        format!("/{}.sock", self.name()).into()
    }

    /// The daemon's latest process.
    pub(crate) fn daemon(self) -> Pid {
        let latest = CLUSTER.with_borrow(|cluster| cluster.processes.iter().rfind(|(node, _)| *node == self).copied());
        latest.expect("the daemons start first").1
    }

    /// Records that the daemon may be slow, refuse requests or lose locks for this long.
    pub(crate) fn disturb(self, us: u64) {
        CLUSTER.with_borrow_mut(|cluster| cluster.disturbances.push((self, now_us()..now_us() + us)));
    }

    /// The earliest time at which the daemon can have decided a reply that arrives now.
    pub(crate) fn decided_after_us(self) -> u64 {
        CLUSTER.with_borrow(|cluster| {
            let own = cluster.disturbances.iter().rev().filter(|(node, _)| *node == self);
            own.fold(now_us().saturating_sub(REPLY_US_MAX), |earliest_us, (_, time)| match time.end >= earliest_us {
                true => earliest_us.min(time.start - REPLY_US_MAX),
                false => earliest_us,
            })
        })
    }

    fn supervise(self, listener: descriptor::Fd) {
        let (threads, linger) = (within(1..3), pick(&["", "", "--linger=0"]));
        loop {
            // The option may change with a restart, too.
            let dead_after_us = if plan().has_slow_jobs && one_in(2) { LONG_DEAD_AFTER_US } else { DEAD_AFTER_US };
            let dead_after = dead_after_us / SECOND;
            let command =
                format!("distrilockd -d {MOUNT_POINT} --dead-after={dead_after} --threads={threads} {linger}");
            let pid =
                process::spawn(self.0, sim_daemon::main, command.split_whitespace().map(OsString::from).collect());
            pid.descriptors().insert(0, descriptor::object(listener).expect("it stays open"));
            CLUSTER.with_borrow_mut(|cluster| cluster.processes.push((self, pid)));
            trace::event(self.name(), "starts", &command);
            let exit = pid.wait();
            trace::event(self.name(), "ends", &format!("{exit:?}"));
            assert!(!is_calm_since(now_us()), "the daemon of {} ended for no reason: {exit:?}", self.name());
            sleep(within(MS..if exit == Exit::Status(0) { 200 * MS } else { 2 * SECOND }));
        }
    }
}
