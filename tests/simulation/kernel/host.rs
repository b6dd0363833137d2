//! Hosts: each has its clocks, and its own way to the shared directory, which can be slow or fail.

use std::cell::{Cell, RefCell};
use std::ffi::OsString;

use crate::descriptor::Object;
use crate::process::Pid;
use crate::thread::{self, MS, SECOND, now_us, sleep};
use crate::{Errno, Result, random};

/// Where every host mounts the shared directory.
pub const MOUNT_POINT: &str = "/locks";
/// How long the file server keeps the locks of a host that it does not hear from.
pub const LEASE_US: u64 = 30 * SECOND;
/// How long a call waits after [`Host::calls_before_pause`], so that a fault can be aimed at it.
pub const PAUSE_US: u64 = 2 * MS;
/// The wall clock when the simulation begins.
pub const START_UNIX_US: u64 = 1_800_000_000 * SECOND;

/// Names a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostId(usize);

/// A machine, or a container if the directory is local.
#[derive(Default)]
pub struct Host {
    /// Its host name.
    pub name: String,
    /// Whether it reaches the directory by NFS.
    pub is_remote: bool,
    /// How long it has run when the simulation begins. Containers of one machine have the same.
    pub uptime_us: u64,
    /// How far its wall clock is ahead of the one that stamps files.
    pub clock_error_us: Cell<i64>,
    /// One file call in this many is slow, or none if it is 0.
    pub slow_one_in: Cell<u64>,
    /// One file call in this many fails, or none if it is 0.
    pub fail_one_in: Cell<u64>,
    /// Whether nothing can be created or enlarged.
    pub is_full: Cell<bool>,
    /// When a file call has failed for one of those two reasons, and the name of its file.
    pub failed_calls: RefCell<Vec<(u64, OsString)>>,
    /// File calls hang until then.
    pub cut_until_us: Cell<u64>,
    /// How often the file server has dropped its locks.
    pub expired_leases: Cell<u64>,
    /// How many locks it has asked for.
    pub lock_calls: Cell<u64>,
    /// If set, this many more file calls pass. The next one clears it, and waits for [`PAUSE_US`].
    pub calls_before_pause: Cell<Option<u64>>,
    /// What its service manager keeps open for the next process (sd_notify(3), FDSTORE=1).
    pub descriptor_store: RefCell<Vec<(String, Object)>>,
    /// How many descriptors fit there. The manager closes others without a word.
    pub descriptor_store_max: usize,
    /// The processes that have told the manager that they are ready, and when.
    pub ready: RefCell<Vec<(Pid, u64)>>,
}

thread_local! {
    static HOSTS: RefCell<Vec<&'static Host>> = RefCell::default();
    static COMMON_CLOCK_ERROR_US: Cell<i64> = const { Cell::new(0) };
}

/// Adds a host.
pub fn add(host: Host) -> HostId {
    HOSTS.with_borrow_mut(|all| {
        all.push(Box::leak(Box::new(host)));
        HostId(all.len() - 1)
    })
}

/// The host of the running thread.
pub fn current() -> &'static Host {
    thread::pid().host().get()
}

/// CLOCK_BOOTTIME and CLOCK_MONOTONIC of the running thread's host.
pub fn uptime_us() -> u64 {
    current().uptime_us + thread::tick()
}

/// Steps the wall clocks of all hosts, and the one that stamps files, to this far from the truth.
pub fn set_common_clock_error(error_us: i64) {
    COMMON_CLOCK_ERROR_US.set(error_us);
}

/// The time with which files are stamped.
pub fn unix_us() -> u64 {
    (START_UNIX_US + thread::tick()).saturating_add_signed(COMMON_CLOCK_ERROR_US.get())
}

/// CLOCK_REALTIME of the running thread's host.
pub fn wall_clock_us() -> u64 {
    unix_us().saturating_add_signed(current().clock_error_us.get())
}

impl HostId {
    /// Its state.
    pub fn get(self) -> &'static Host {
        HOSTS.with_borrow(|all| all[self.0])
    }
}

impl Host {
    /// Makes a call on the shared directory. Other threads run before it takes effect, and before
    /// its result arrives. An injected failure has this errno, and no effect.
    pub(crate) fn call<T>(
        &self,
        file_name: impl FnOnce() -> OsString,
        failure: Option<Errno>,
        effect: impl FnOnce() -> Result<T>,
    ) -> Result<T> {
        self.pause_if_due();
        self.travel();
        let injected = failure.filter(|_| random::one_in(self.fail_one_in.get()));
        let result = injected.map_or_else(effect, Err);
        self.travel();
        if injected.is_some() || matches!(result, Err(Errno::ENOSPC)) {
            self.failed_calls.borrow_mut().push((now_us(), file_name()));
        }
        result
    }

    fn pause_if_due(&self) {
        let Some(calls) = self.calls_before_pause.get() else { return };
        self.calls_before_pause.set(calls.checked_sub(1));
        if calls == 0 {
            sleep(PAUSE_US);
        }
    }

    fn travel(&self) {
        let us_max = match (random::one_in(self.slow_one_in.get()), self.is_remote) {
            (true, _) => 1 << random::within(10..22),
            (false, true) => 500,
            (false, false) => 10,
        };
        sleep(random::within(1..us_max));
        while now_us() < self.cut_until_us.get() {
            sleep(self.cut_until_us.get() - now_us() + random::within(0..1000));
        }
    }

    pub(crate) fn check_room(&self) -> Result<()> {
        if self.is_full.get() { Err(Errno::ENOSPC) } else { Ok(()) }
    }

    /// The id of its kernel's boot (random(4)).
    fn boot_id(&self) -> String {
        format!("00000000-0000-4000-8000-{:012x}", self.uptime_us)
    }

    /// The text of a file in /proc (proc_pid_mountinfo(5), proc_pid_mountstats(5)).
    pub(crate) fn proc_file(&self, path: &str) -> Option<String> {
        let mount = if self.is_remote { "nfs4 server:/ rw,vers=4.2,hard,local_lock=none" } else { "ext4 /dev/sdb rw" };
        match path {
            "/proc/self/mountinfo" => {
                Some(format!("1 0 0:1 / / rw - ext4 /dev/sda rw\n2 1 0:2 / {MOUNT_POINT} rw - {mount}\n"))
            }
            "/proc/self/mountstats" if self.is_remote => Some(format!(
                "device server:/ mounted on {MOUNT_POINT} with fstype nfs4\n lease_time={}\n LOCK: {}\n EXCHANGE_ID: {}\n",
                LEASE_US / SECOND,
                self.lock_calls.get(),
                self.expired_leases.get() + 1,
            )),
            "/proc/sys/kernel/random/boot_id" => Some(self.boot_id()),
            _ => None,
        }
    }
}

/// The users of every host, in the order of their numbers.
pub const USERS: [&str; 3] = ["root", "alice", "bob"];
