//! Hosts on an emulated machine, whose kernel mounts the file system: the machine, its connection
//! to the cluster outside, and what runs inside.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;
use std::thread;

use crate::cluster::{Cluster, READ};
use crate::emulated::succeed;
use crate::heads::Heads;
use crate::host::sh;
use crate::hosts::{CLUSTER, Way};
use crate::programs::PROGRAMS;
use crate::{emulated, remote_shell};

/// The variable with the number of grants that hosts fight for.
pub(crate) const GRANTS: &str = "DISTRILOCK_CEPH_GRANTS";

/// The machine's address.
const MACHINE: &str = "10.9.0.2";

/// The words for the two ways.
pub(crate) const KERNEL: &str = "kernel";
pub(crate) const HEADS: &str = "heads";

/// The pages whose commands are used, unchanged.
pub(crate) const CEPHFS: &str = include_str!("../../docs/several-daemons/cephfs.md");
const NFS_HEADS: &str = include_str!("../../docs/several-daemons/nfs-heads.md");

/// A block of commands on a page, counted from 0.
pub(crate) fn commands(page: &'static str, number: usize) -> &'static str {
    let mut blocks = page.split("```sh\n").skip(1).filter_map(|block| block.split("```").next());
    blocks.nth(number).expect("the page has them")
}

/// Adds mount.ceph(8) to the machine's files, since its image has no part of Ceph.
pub(crate) fn add_mount(tree: &Path, folder: &Path) {
    let script = "mkdir \"$2/ceph\" && cp \"$1/sbin/mount.ceph\" \"$2/ceph/\" &&
                  chroot \"$1\" ldd /sbin/mount.ceph | grep -o '/[^ ]*' |
                  while read -r file; do cp -L \"$1$file\" \"$2/ceph/\"; done";
    succeed(Command::new("sh").args(["-c", script, "sh"]).args([tree, folder]));
}

/// Starts the cluster, with NFS servers if these are asked for, and plays the scenarios on a
/// machine with this image. What the machine says goes to the standard output.
pub(crate) fn boot(tree: &Path, way: &str, image: &Path, scratch: &Path, words: &[String]) -> bool {
    let cluster = Cluster::start(tree);
    sh(&format!(
        "ip link add br0 type bridge
         ip address add {CLUSTER}/24 dev br0
         ip link set br0 up
         ip tuntap add tap0 mode tap
         ip link set tap0 master br0 up
         ip route add 10.0.0.0/16 via {MACHINE}
         echo 1 > /proc/sys/net/ipv4/ip_forward"
    ));
    cluster.run("mkdir /mnt/cephfs && ceph-fuse /mnt/cephfs");
    cluster.run(commands(CEPHFS, 0));
    if way == HEADS {
        cluster.run(commands(NFS_HEADS, 0));
    }
    cluster.run("umount /mnt/cephfs");
    let heads = (way == HEADS).then(|| Heads::start(tree));
    thread::spawn(move || {
        remote_shell::serve(move |line| {
            heads.as_ref().and_then(|heads| heads.obey(line)).or_else(|| cluster.obey(line))
        })
    });
    let grants = std::env::var(GRANTS).unwrap_or_default();
    let settings = format!("lab.way={way} lab.grants={grants} lab.words={}", words.join(","));
    let console = scratch.join("console");
    let mut qemu = emulated::qemu(image, scratch, &settings, &console);
    qemu.args(["-netdev", "tap,id=n,ifname=tap0,script=no,downscript=no"])
        .args(["-device", "virtio-net-pci,netdev=n,romfile="])
        .args(["-chardev", "stdio,id=out,signal=off", "-serial", "chardev:out"]);
    emulated::switch_on(&mut qemu, &console).wait().is_ok_and(|status| status.success())
}

/// Inside the machine: connects it, and says how its hosts mount the file system, how many grants
/// they fight for, and the words.
pub(crate) fn inside() -> (Way, Option<u64>, Vec<String>) {
    emulated::announce_boot();
    sh(&format!(
        "echo options nfsv4 directory_delegations=N > /etc/modprobe.d/nfs-directories.conf
         for module in virtio_net veth sch_netem ceph nfsv4; do modprobe $module; done
         mkdir -p /run/lab /run/rpc_pipefs
         mount -t rpc_pipefs rpc_pipefs /run/rpc_pipefs
         ip address add {MACHINE}/24 dev eth0
         ip link set eth0 up
         ip route add default via {CLUSTER}
         echo 1 > /proc/sys/net/ipv4/ip_forward"
    ));
    symlink("/lab", PROGRAMS).expect("nothing is there");
    sh("mkdir /etc/ceph
        echo '#!/bin/sh' > /sbin/mount.ceph
        echo 'exec /lab/ceph/ld-linux-x86-64.so.2 --library-path /lab/ceph /lab/ceph/mount.ceph \"$@\"' >> /sbin/mount.ceph
        chmod 755 /sbin/mount.ceph");
    for file in ["/etc/ceph/ceph.conf", "/etc/ceph/ceph.client.locks.keyring"] {
        let text = remote_shell::ask(CLUSTER, &format!("{READ}{file}")).expect("the cluster answers");
        fs::write(file, text).expect("the disk has room");
    }
    let line = fs::read_to_string("/proc/cmdline").expect("proc is mounted");
    let setting = |name: &str| line.split_whitespace().find_map(|word| word.strip_prefix(name)).unwrap_or_default();
    let way = if setting("lab.way=") == HEADS { Way::Heads } else { Way::Kernel };
    let grants = setting("lab.grants=").parse().ok();
    (way, grants, setting("lab.words=").split(',').filter(|word| !word.is_empty()).map(str::to_owned).collect())
}
