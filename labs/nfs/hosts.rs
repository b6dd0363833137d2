//! The NFS server, in the first network namespace or on a machine of its own, and what its clients
//! have beyond other hosts.

use std::collections::{BTreeMap, HashSet};
use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use distrilock::internals::Timing;
use distrilock_testing::eventually;

pub(crate) use crate::host::{Host, Node, answered, sh};
use crate::machine::{Machine, Version};
use crate::remote_shell;

/// The server's lease and its grace period, in seconds.
pub(crate) const LEASE_SECONDS: u64 = 10;

/// The times that daemons derive from the lease.
pub(crate) fn timing() -> Timing {
    Timing::new(Duration::from_secs(LEASE_SECONDS), None, None, Duration::from_secs(45))
}

/// The addresses of two machines that are connected: the server's, and that of the hosts.
pub(crate) const MACHINES: [&str; 2] = ["10.9.0.1", "10.9.0.2"];

/// The address of the server's machine, if it is another one than this.
static ELSEWHERE: OnceLock<&str> = OnceLock::new();

/// The NFS server.
pub(crate) struct Server {
    pub(crate) machine: Machine,
    pub(crate) version: Version,
    hosts: AtomicU32,
}

impl Server {
    /// The server of another machine. Its files are here as well, on a mount of its own, which
    /// gets no delegations.
    pub(crate) fn elsewhere(machine: Machine) -> Self {
        let [server, here] = MACHINES;
        ELSEWHERE.set(server).expect("there is one server");
        sh(&format!(
            "modprobe virtio_net; modprobe nfsv4; modprobe nfsv3; modprobe veth; modprobe sch_netem
             mkdir -p /export /run/rpc_pipefs /run/lab
             chmod 1777 /run/lab
             mount -t rpc_pipefs rpc_pipefs /run/rpc_pipefs
             ip address add {here}/24 dev eth0
             ip link set eth0 up
             echo 1 > /proc/sys/net/ipv4/ip_forward"
        ));
        let server = Self { machine, version: machine.version, hosts: AtomicU32::new(0) };
        eventually("the server's machine answers", || remote_shell::ask(MACHINES[0], "true").is_some());
        sh(&format!("mount -t nfs -o vers=4.0,hard,noac,lookupcache=none {}:/export /export", MACHINES[0]));
        server
    }

    /// The network of a machine that has only the server.
    pub(crate) fn connect() {
        let [here, hosts] = MACHINES;
        sh(&format!(
            "modprobe virtio_net
             ip address add {here}/24 dev eth0
             ip link set eth0 up
             ip route add 10.0.0.0/16 via {hosts}"
        ));
    }

    pub(crate) fn start(machine: Machine) -> Self {
        sh("modprobe nfsd; modprobe nfsv4; modprobe nfsv3; modprobe veth; modprobe sch_netem
            mkdir -p /export /run/rpc_pipefs /var/lib/nfs/nfsdcld /var/lib/nfs/v4recovery /run/lab
            chmod 1777 /export /run/lab
            mount -t nfsd nfsd /proc/fs/nfsd
            mount -t rpc_pipefs rpc_pipefs /run/rpc_pipefs
            echo '/export *(rw,sync,no_root_squash,no_subtree_check,insecure)' > /etc/exports
            rpcbind
            nfsdcld
            exportfs -ra
            rpc.mountd");
        let server = Self { machine, version: machine.version, hosts: AtomicU32::new(0) };
        server.up();
        server
    }

    pub(crate) fn up(&self) {
        self.up_with(LEASE_SECONDS);
    }

    pub(crate) fn up_with(&self, lease_seconds: u64) {
        on_server(&format!("rpc.nfsd -L {lease_seconds} -G {LEASE_SECONDS} 8"));
    }

    /// Restarts the server with another lease time for a while.
    pub(crate) fn with_lease(&self, seconds: u64, play: impl FnOnce()) {
        let restart = |seconds| {
            self.down();
            self.up_with(seconds);
        };
        restart(seconds);
        // The next scenario needs the usual lease, also if this one fails.
        let played = catch_unwind(AssertUnwindSafe(play));
        restart(LEASE_SECONDS);
        played.unwrap_or_else(|panic| resume_unwind(panic));
    }

    pub(crate) fn down(&self) {
        on_server("rpc.nfsd 0");
    }

    /// From now on the server grants no delegations, as docs/several-daemons/nfs.md wants it.
    pub(crate) fn refuses_delegations(&self) {
        on_server("echo 0 > /proc/sys/fs/leases-enable");
    }

    /// A subdirectory of the export, with a host for each name that mounts it at /mnt.
    pub(crate) fn hosts<const N: usize>(&self, folder: &str, names: [impl AsRef<str>; N]) -> [Host; N] {
        self.folder(folder, "");
        names.map(|name| {
            let host = self.host(name.as_ref());
            host.mount(folder, self.version, "hard").expect("a healthy mount");
            host
        })
    }

    /// A subdirectory of the export; if it has options, it is exported separately.
    pub(crate) fn folder(&self, name: &str, options: &str) {
        let path = PathBuf::from(format!("/export/{name}"));
        fs::create_dir(&path).expect("a fresh folder");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o1777)).expect("our own folder");
        if !options.is_empty() {
            // The server looks for a separate export only where something is mounted.
            sh(&format!("mount --bind {0} {0}", path.display()));
            sh(&format!("exportfs -o rw,sync,no_subtree_check,insecure,{options} '*:/export/{name}'"));
        }
    }

    /// A host with its own network and name.
    pub(crate) fn host(&self, name: &str) -> Host {
        let host = Host::start(name, self.hosts.fetch_add(1, Ordering::Relaxed) + 1);
        if ELSEWHERE.get().is_some() {
            let [_, router] = host.addresses();
            host.output(&format!("ip route add default via {router}"));
        }
        host
    }

    /// The server's locks on a file of the export, as (mode, start, end).
    pub(crate) fn locks(&self, inode: u64) -> Vec<(String, u64, Option<u64>)> {
        let table = match ELSEWHERE.get() {
            None => fs::read_to_string("/proc/locks").expect("proc is mounted"),
            Some(_) => on_server("read /proc/locks"),
        };
        // "1: POSIX ADVISORY WRITE 1234 fe:00:5678 0 EOF". The clients' own records have other
        // devices, and OFDLCK.
        let suffix = format!(":{inode}");
        let lines = table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
        let ours = lines.filter(|words| words.len() == 8 && words[1] == "POSIX" && words[5].ends_with(&suffix));
        ours.map(|words| (words[3].to_owned(), words[6].parse().unwrap_or(0), words[7].parse().ok())).collect()
    }

    /// The files of a subdirectory of the export that a host has open according to the server, as
    /// paths in that subdirectory.
    pub(crate) fn opened(&self, folder: &str) -> Vec<String> {
        states(folder, "type: open,")
    }

    /// The files of a subdirectory of the export for which the server has granted a delegation.
    pub(crate) fn delegated(&self, folder: &str) -> Vec<String> {
        states(folder, "type: deleg,")
    }

    /// The same for delegations to write, under which hosts keep locks to themselves.
    pub(crate) fn delegated_to_write(&self, folder: &str) -> Vec<String> {
        states(folder, "type: deleg, access: w")
    }

    /// Whether the server has an exclusive lock that begins at 0, on the file of a lock.
    pub(crate) fn has_lock(&self, folder: &str, lock: &str) -> bool {
        self.has_lock_on(Path::new(&format!("/export/{folder}/{lock}.lck")))
    }

    pub(crate) fn has_lock_on(&self, file: &Path) -> bool {
        let Ok(file) = fs::metadata(file) else { return false };
        self.locks(file.ino()).iter().any(|(mode, start, _)| mode == "WRITE" && *start == 0)
    }
}

/// Runs a line of shell on the server's machine.
#[track_caller]
fn on_server(line: &str) -> String {
    let Some(machine) = ELSEWHERE.get() else { return sh(line) };
    remote_shell::ask(machine, line).unwrap_or_else(|| panic!("on the server: {line}"))
}

/// The files of a subdirectory that have a state of this kind in the server's lists. It has one
/// list for each client, with lines such as
/// `- 0x...: { type: deleg, access: w, superblock: "fe:00:2885", filename: ".distrilock/gate" }`.
/// The path is shortened, so the inode says which file it is.
fn states(folder: &str, kind: &str) -> Vec<String> {
    // A client may go away meanwhile.
    let text = on_server("cat /proc/fs/nfsd/clients/*/states 2>/dev/null || true");
    let lines = text.lines().filter(|line| line.contains(kind));
    let inodes: HashSet<u64> = lines
        .filter_map(|line| line.split_once("superblock: \"")?.1.split('"').next()?.rsplit(':').next()?.parse().ok())
        .collect();
    let root = PathBuf::from(format!("/export/{folder}"));
    let entries = |folder: &Path| fs::read_dir(folder).into_iter().flatten().filter_map(Result::ok).collect::<Vec<_>>();
    let files = entries(&root).into_iter().chain(entries(&root.join(".distrilock")));
    let found = files.filter(|file| file.metadata().is_ok_and(|metadata| inodes.contains(&metadata.ino())));
    let mut names: Vec<String> = found
        .map(|file| file.path().strip_prefix(&root).expect("it lies in the folder").display().to_string())
        .collect();
    names.sort();
    names
}

/// What only an NFS client has.
impl Host {
    /// Mounts a subdirectory of the export at /mnt.
    pub(crate) fn mount(&self, folder: &str, version: Version, options: &str) -> Result<(), String> {
        let options = format!("vers={version},{options}");
        self.mount_with(&format!("/export/{folder}"), &options)
    }

    pub(crate) fn mount_with(&self, path: &str, options: &str) -> Result<(), String> {
        let server = self.server();
        let output = self.run(&format!("mount -t nfs -o sec=sys,{options} {server}:{path} /mnt"));
        if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into_owned()) }
    }

    /// The address at which it reaches the server.
    pub(crate) fn server(&self) -> String {
        let [_, near] = self.addresses();
        ELSEWHERE.get().map_or(near, |server| (*server).to_owned())
    }

    /// From now on every packet to the server is delayed; packets from it are not.
    pub(crate) fn slow(&self, delay_ms: u32) {
        sh(&format!("tc -n h{} qdisc replace dev eth0 root netem delay {delay_ms}ms", self.number()));
    }

    /// The mount's remote procedure calls so far, by name.
    pub(crate) fn calls(&self) -> BTreeMap<String, u64> {
        let path = format!("/proc/{}/mountstats", self.process_id());
        let text = fs::read_to_string(path).expect("the host is there");
        let mount = text.split("device ").find(|part| part.contains(" mounted on /mnt ")).expect("it is mounted");
        let operations = mount.split("per-op statistics").nth(1).expect("it is an NFS mount");
        let pairs = operations.lines().filter_map(|line| line.trim().split_once(": "));
        let counts = pairs.filter_map(|(name, rest)| Some((name.to_owned(), rest.split(' ').next()?.parse().ok()?)));
        counts.collect()
    }

    /// A collector on this host.
    pub(crate) fn collector(&self) -> Command {
        let mut command = self.command("/lab/distrilock");
        command.args(["gc", "/mnt", "--idle", "0"]);
        command
    }
}

/// The names of the lock files in a subdirectory of the export.
pub(crate) fn lock_files(folder: &str) -> Vec<String> {
    distrilock_testing::files(Path::new(&format!("/export/{folder}")))
}

/// Waits until a subdirectory of the export has no lock file.
#[track_caller]
pub(crate) fn eventually_clean(folder: &str) {
    eventually(&format!("{folder} is clean: {:?}", lock_files(folder)), || lock_files(folder).is_empty());
}
