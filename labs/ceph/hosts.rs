//! CephFS as the scenarios see it: hosts that mount it, what it says of the locks, and what can be
//! done to the cluster.

use std::fs::{self, File};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use distrilock::internals::Timing;
use distrilock_testing::eventually;
use nix::fcntl::{FcntlArg, fcntl};
use nix::libc::{F_UNLCK, F_WRLCK, flock};

use crate::cluster::{self, Cluster};
use crate::heads;
pub(crate) use crate::host::{Host, Node, answered, sh};
use crate::remote_shell;

/// The address at which an emulated machine reaches the cluster.
pub(crate) const CLUSTER: &str = "10.9.0.1";

/// How long the cluster keeps the locks of a silent host, at least.
pub(crate) const LEASE_SECONDS: u64 = 30;

/// The times that daemons derive from it.
pub(crate) fn timing() -> Timing {
    Timing::new(Duration::from_secs(LEASE_SECONDS), None, None, Duration::from_secs(45))
}

/// The word for the way that needs no emulated machine.
pub(crate) const FUSE: &str = "ceph-fuse";

/// How hosts mount the file system.
pub(crate) enum Way {
    /// With ceph-fuse from this tree, beside the cluster.
    Fuse(PathBuf),
    /// With the kernel's client, on an emulated machine.
    Kernel,
    /// By NFS from one of two servers in front of the cluster, on an emulated machine.
    Heads,
}

/// The cluster, and a host that looks at the files.
pub(crate) struct Server {
    pub(crate) way: Way,
    /// How many grants hosts fight for, if that was said.
    pub(crate) grants: Option<u64>,
    /// The cluster, if it is on this machine.
    cluster: Option<Cluster>,
    observer: Host,
    hosts: AtomicU32,
}

impl Server {
    pub(crate) fn start(way: Way, grants: Option<u64>) -> Self {
        let cluster = match &way {
            Way::Fuse(tree) => Some(Cluster::start(tree)),
            Way::Kernel | Way::Heads => None,
        };
        let observer = Host::start("observer", 1);
        mount(&way, &observer, "/");
        Self { way, grants, cluster, observer, hosts: AtomicU32::new(2) }
    }

    /// A subdirectory of the CephFS, with a host for each name that mounts it at /mnt.
    pub(crate) fn hosts<const N: usize>(&self, folder: &str, names: [impl AsRef<str>; N]) -> [Host; N] {
        fs::create_dir(self.folder(folder)).expect("a fresh folder");
        names.map(|name| {
            let host = Host::start(name.as_ref(), self.hosts.fetch_add(1, Ordering::Relaxed));
            mount(&self.way, &host, &format!("/{folder}"));
            host
        })
    }

    /// A host that has mounted nothing.
    pub(crate) fn host(&self, name: &str) -> Host {
        let host = Host::start(name, self.hosts.fetch_add(1, Ordering::Relaxed));
        route(&host);
        host
    }

    /// Mounts a subdirectory on a host that could not use it any more.
    pub(crate) fn mount_again(&self, host: &Host, folder: &str) {
        if let Way::Fuse(tree) = &self.way {
            host.run(&format!("umount -l /mnt {}/mnt/ceph", tree.display()));
        }
        mount(&self.way, host, &format!("/{folder}"));
    }

    /// Delays what a host sends, so that it can be cut off during a certain call.
    pub(crate) fn slow(&self, host: &Host) {
        // Only the emulated machine is sure to have netem. A low rate spares the first calls.
        let discipline = match self.way {
            Way::Fuse(_) => "tbf rate 24kbit burst 1600 limit 100000",
            Way::Kernel | Way::Heads => "netem delay 300ms",
        };
        sh(&format!("tc -n {} qdisc replace dev eth0 root {discipline}", host.network()));
    }

    /// Does something to the cluster: one of the lines that [`Cluster::obey`] knows.
    #[track_caller]
    pub(crate) fn tell(&self, line: &str) -> String {
        let answer = match &self.cluster {
            Some(cluster) => cluster.obey(line),
            None => remote_shell::ask(CLUSTER, line),
        };
        answer.unwrap_or_else(|| panic!("the cluster cannot {line}"))
    }

    /// A subdirectory, as the observer sees it.
    pub(crate) fn folder(&self, name: &str) -> PathBuf {
        self.observer.path(&format!("/mnt/{name}"))
    }

    /// The lock files in a subdirectory.
    pub(crate) fn lock_files(&self, folder: &str) -> Vec<String> {
        distrilock_testing::files(&self.folder(folder))
    }

    /// Whether somebody holds the name of a lock file, according to the metadata server.
    pub(crate) fn has_lock(&self, folder: &str, lock: &str) -> bool {
        let Ok(file) = File::open(self.folder(folder).join(format!("{lock}.lck"))) else { return false };
        let kind = |kind: i32| i16::try_from(kind).expect("lock types are small");
        let mut asked = flock { l_type: kind(F_WRLCK), l_whence: 0, l_start: 0, l_len: 1, l_pid: 0 };
        fcntl(file.as_fd(), FcntlArg::F_OFD_GETLK(&mut asked)).expect("the server answers");
        asked.l_type != kind(F_UNLCK)
    }

    /// What serves fails: the metadata server, or the NFS server.
    pub(crate) fn down(&self) {
        self.tell(if matches!(self.way, Way::Heads) { heads::DIES } else { cluster::FAIL_OVER });
    }

    /// The other one takes over.
    pub(crate) fn up(&self) {
        self.tell(if matches!(self.way, Way::Heads) { heads::AWAIT } else { cluster::AWAIT });
    }
}

/// The way to the cluster.
fn route(host: &Host) {
    let [_, router] = host.addresses();
    host.output(&format!("ip route replace default via {router}"));
}

/// Mounts a subdirectory of the CephFS at /mnt.
fn mount(way: &Way, host: &Host, folder: &str) {
    route(host);
    let line = match way {
        Way::Fuse(tree) => return mount_with_fuse(tree, host, folder),
        Way::Kernel => {
            format!("mount -t ceph :/locks{folder} /mnt -o name=locks,recover_session=clean,noshare")
        }
        Way::Heads => format!("mount -t nfs -o vers=4.1,hard {}:/locks{folder} /mnt", heads::ADDRESS),
    };
    eventually(&line, || host.run(&line).status.success());
}

fn mount_with_fuse(tree: &Path, host: &Host, folder: &str) {
    let tree = tree.display().to_string();
    let mut client = host.command("chroot");
    client.args([&tree, "ceph-fuse", "-f", "--client_mountpoint", folder, "/mnt/ceph"]);
    // It ends with the lab, which is the first process of its namespace.
    drop(client.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("chroot is there"));
    let place = format!("{tree}/mnt/ceph");
    eventually("the CephFS is mounted", || host.run(&format!("mountpoint -q {place}")).status.success());
    let bound = host.run(&format!("mount --bind {place} /mnt"));
    assert!(bound.status.success(), "{}", String::from_utf8_lossy(&bound.stderr));
}
