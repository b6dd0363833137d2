//! The hosts, and the service manager that restarts each one's daemon.

use std::cell::RefCell;
use std::ffi::OsString;
use std::path::PathBuf;

use kernel::host::{self, Host, HostId, MOUNT_POINT};
use kernel::process::{self, Exit, Pid};
use kernel::random::{one_in, pick, within};
use kernel::thread::{self, MS, SECOND, now_us, sleep};
use kernel::{descriptor, socket};

use crate::excuses::{self, End};
use crate::plan::{Fault, plan};
use crate::{clocks, trace};

/// How long an undisturbed daemon may take from a decision to its reply.
pub(crate) const REPLY_US_MAX: u64 = 200 * MS;

/// How many descriptors a hand-over leaves with the service manager.
const STORED_DESCRIPTORS: usize = 2;

/// A host with its daemon, across restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Node(pub(crate) HostId);

#[derive(Default)]
struct Cluster {
    nodes: Vec<Node>,
    processes: Vec<(Node, Pid)>,
    down_until_us: Vec<(Node, u64)>,
}

thread_local!(static CLUSTER: RefCell<Cluster> = RefCell::default());

/// Returns the options for the times of a host's next process.
pub(crate) type TimeOptions = fn(Node) -> String;

pub(crate) fn start(time_options: TimeOptions) {
    for number in 0..plan().daemons {
        let is_remote = plan().is_nfs;
        let uptime_us = 1000 * SECOND + if is_remote { within(0..1_000_000 * SECOND) } else { 0 };
        // The first three hosts can hand over. Others have no store, or one that is too small.
        let descriptor_store_max = match number {
            0..3 => STORED_DESCRIPTORS,
            3 => 0,
            _ => 1,
        };
        let name = format!("host{number}");
        let node = Node(host::add(Host { name, is_remote, uptime_us, descriptor_store_max, ..Host::default() }));
        clocks::set_at_start(node);
        CLUSTER.with_borrow_mut(|cluster| cluster.nodes.push(node));
        let listener = socket::create();
        socket::listen(listener, &node.socket()).expect("the path is new");
        thread::spawn(thread::pid(), "service manager", move || node.supervise(listener, time_options));
    }
}

pub(crate) fn nodes() -> Vec<Node> {
    CLUSTER.with_borrow(|cluster| cluster.nodes.clone())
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

    pub(crate) fn can_hand_over(self) -> bool {
        self.0.get().descriptor_store_max >= STORED_DESCRIPTORS
    }

    /// The daemon's latest process.
    pub(crate) fn daemon(self) -> Pid {
        let latest = CLUSTER.with_borrow(|cluster| cluster.processes.iter().rfind(|(node, _)| *node == self).copied());
        latest.expect("the daemons start first").1
    }

    /// Whether its daemon has, or has had, this process number.
    pub(crate) fn has_had_process(self, number: u64) -> bool {
        let is_it = |(node, pid): &(Self, Pid)| *node == self && u64::from(pid.0) == number;
        CLUSTER.with_borrow(|cluster| cluster.processes.iter().any(is_it))
    }

    /// When the first process after this one was ready.
    pub(crate) fn ready_after(self, process: Pid) -> Option<u64> {
        let ready = self.0.get().ready.borrow();
        ready.iter().find(|(pid, _)| pid.0 > process.0).map(|(_, ready_us)| *ready_us)
    }

    pub(crate) fn start_no_daemon_before(self, until_us: u64) {
        CLUSTER.with_borrow_mut(|cluster| cluster.down_until_us.push((self, until_us)));
    }

    fn down_until_us(self) -> u64 {
        let all = CLUSTER.with_borrow(|cluster| cluster.down_until_us.clone());
        all.into_iter().filter(|(node, _)| *node == self).map(|(_, until_us)| until_us).max().unwrap_or(0)
    }

    fn supervise(self, listener: descriptor::Fd, time_options: TimeOptions) {
        let threads = within(1..3);
        let linger = pick(&["", "", "--linger=0"]);
        loop {
            // The times may change with a restart, too.
            let times = time_options(self);
            let command = format!("distrilockd -d {MOUNT_POINT} --threads={threads} {times} {linger}");
            let pid =
                process::spawn(self.0, sim_daemon::main, command.split_whitespace().map(OsString::from).collect());
            pid.descriptors().insert(0, descriptor::object(listener).expect("it stays open"));
            CLUSTER.with_borrow_mut(|cluster| cluster.processes.push((self, pid)));
            trace::event(self.name(), "starts", &command);
            let started_us = now_us();
            let exit = pid.wait();
            trace::event(self.name(), "ends", &format!("{exit:?}"));
            self.check_exit(pid, exit, started_us);
            sleep(within(MS..if exit == Exit::Status(0) { 200 * MS } else { 2 * SECOND }));
            sleep(self.down_until_us().saturating_sub(now_us()));
        }
    }

    /// A daemon ends only by a signal, or if it cannot start for lack of storage.
    fn check_exit(self, pid: Pid, exit: Exit, started_us: u64) {
        if excuses::episodes().iter().any(|episode| episode.ends_process(pid)) {
            return;
        }
        let was_ready = self.0.get().ready.borrow().iter().any(|(ready, _)| *ready == pid);
        let could_not_start = !was_ready && self.may_lack_storage_since(started_us);
        assert!(could_not_start, "the daemon of {} ended for no reason: {exit:?}", self.name());
        excuses::record(self, Fault::Stop, End::AfterRestartOf(pid));
    }
}

/// No daemon has a longer `--dead-after` or `--lock-delay`.
pub(crate) fn delay_option_us_max() -> u64 {
    (2 * (plan().delay_us_max() + SECOND)).max(45 * SECOND)
}

/// `--dead-after` and `--lock-delay`. A lock delay is never shorter than a job needs, since that is
/// the administrator's own risk (docs/concepts/safety.md, "What is not covered").
pub(crate) fn any_time_options(_: Node) -> String {
    let needed_s = plan().delay_us_max().div_ceil(SECOND);
    let dead_after_s = pick(&[12, 45, needed_s + 1, needed_s + 1]);
    if one_in(4) {
        return format!("--dead-after={dead_after_s} --lock-delay={}", needed_s * pick(&[1, 2]));
    }
    format!("--dead-after={dead_after_s}")
}
