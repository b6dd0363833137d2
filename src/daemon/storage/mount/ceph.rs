//! CephFS, mounted by the kernel or by ceph-fuse, and what the kernel tells of its timing.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Where the kernel's client shows what it knows of each cluster, for root only.
const CLIENTS: &str = "/sys/kernel/debug/ceph";

/// The settings of the metadata servers after which the locks of a silent host go, as `mdsmap`
/// shows them (mdsmap_show in fs/ceph/debugfs.c).
const SETTINGS: [&str; 2] = ["session_timeout ", "session_autoclose "];

/// A mount of CephFS.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Ceph {
    /// What is mounted, as in `10.0.0.1:6789:/locks`.
    pub source: String,
    /// Where it is mounted.
    pub mount_point: PathBuf,
    /// Its options, as the kernel reports them.
    pub options: Vec<String>,
    /// Whether the kernel is the client. Otherwise ceph-fuse is.
    pub by_kernel: bool,
    /// The device that the kernel has given the mount.
    pub device: (u64, u64),
}

impl Ceph {
    /// Whether locks on both mean the same. ceph-fuse calls itself the source of every mount, and
    /// locks end with it.
    #[must_use]
    pub(crate) fn is_like(&self, other: &Self) -> bool {
        let mounted = |mount: &Self| (!mount.by_kernel).then_some(mount.device);
        (self.by_kernel, &self.source, mounted(self)) == (other.by_kernel, &other.source, mounted(other))
    }

    /// For how long the cluster keeps the locks of a silent host, as far as the kernel tells: the
    /// least time of all clusters that it is a client of.
    #[must_use]
    pub(crate) fn lease() -> Option<Duration> {
        let clients = fs::read_dir(CLIENTS).into_iter().flatten().filter_map(Result::ok);
        clients.filter_map(|client| lease_in(&client.path())).min()
    }
}

fn lease_in(client: &Path) -> Option<Duration> {
    let map = fs::read_to_string(client.join("mdsmap")).ok()?;
    let settings = map.lines().filter_map(|line| SETTINGS.iter().find_map(|setting| line.strip_prefix(setting)));
    settings.filter_map(|seconds| seconds.trim().parse().ok()).map(Duration::from_secs).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The shorter one of both times counts.
    #[test]
    fn the_kernel_tells_the_times() {
        let client = tempfile::tempdir().unwrap();
        assert_eq!(lease_in(client.path()), None);
        let map = "epoch 12\nroot 0\nmax_mds 1\nsession_timeout 60\nsession_autoclose 300\n\tmds0\t(1)10.0.0.1:6801\tup:active\n";
        fs::write(client.path().join("mdsmap"), map).unwrap();
        assert_eq!(lease_in(client.path()), Some(Duration::from_secs(60)));
    }
}
