//! What kind of file system is under the lock directory, and whether locks on it can be trusted.
//!
//! `entry` reads the kernel's tables, and `file_systems` judges each type. `setting` looks for what
//! makes some of them safe, `stacked` beneath eCryptfs, and `unit` for mounts that are missing.

mod ceph;
mod entry;
mod error;
mod file_systems;
mod setting;
mod stacked;
mod unit;

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::OFlag;

use crate::base::shortage::unless_short;
pub(crate) use ceph::Ceph;
use entry::{MountEntry, entries, entries_of, entry_of};
pub(crate) use entry::{calls, lease_seconds};
pub(crate) use error::{Doubt, MountError};
pub(crate) use file_systems::FileSystem;
use file_systems::{UNCONFIRMED, UNTESTED, Verdict};
use setting::IsSet;
use unit::missing;

/// Every file in a lock directory on NFSv4 that any of our programs locks, or opens to read and
/// write, is opened with this flag. That is a rule, not a detail (decision 19): with it, the client
/// asks for no delegation. knfsd grants a write delegation with every other such open from Linux
/// 6.6 on. Locks then never leave the host, and a host that is cut off can grant itself what the
/// server has given to another. On CephFS it makes reads bypass the caches.
pub const NO_DELEGATION: OFlag = OFlag::O_DIRECT;

/// Where the kernel shows the lease time of each NFS mount, and counts its calls.
pub(crate) const STATISTICS: &str = "/proc/self/mountstats";

/// The file system under a directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Mount {
    /// On a disk or in the memory of this host.
    Local,
    /// NFS version 4.
    Nfs4(Nfs4),
    /// CephFS.
    Ceph(Ceph),
    /// Any other file system, whose locks may or may not be right.
    Unknown {
        /// Its type, as in /proc/self/mountinfo.
        kind: String,
        /// What is known of it.
        known: &'static FileSystem,
    },
}

/// An NFSv4 mount.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Nfs4 {
    /// The minor version: 0, 1 or 2.
    pub minor: u8,
    /// What is mounted, as in `server:/path`.
    pub source: String,
    /// Where it is mounted.
    pub mount_point: PathBuf,
    /// Its options, as the kernel reports them.
    pub options: Vec<String>,
    /// The server's lease time in seconds, if the kernel reports it.
    pub lease_seconds: Option<u64>,
}

impl Nfs4 {
    /// The network errors that end calls, although the mount is hard: so it is by default for
    /// mounts that are made in a container's network, from Linux 6.15 on (nfs(5),
    /// `fatal_neterrors`).
    #[must_use]
    pub(crate) fn fatal_errors(&self) -> Option<&str> {
        let option = self.options.iter().find_map(|option| option.strip_prefix("fatal_neterrors="));
        option.filter(|errors| *errors != "none")
    }

    /// Whether the kernel silently takes lost locks again. `None` where that
    /// cannot be read, as in some containers.
    #[must_use]
    pub(crate) fn recovers_lost_locks() -> Option<bool> {
        fs::read_to_string("/sys/module/nfs/parameters/recover_lost_locks").ok().map(|text| text.trim() != "N")
    }
}

impl Mount {
    /// The address of the NFS server, if it is one and the kernel reports it.
    #[must_use]
    pub(crate) fn server(&self) -> &str {
        let Self::Nfs4(nfs) = self else { return "" };
        nfs.options.iter().find_map(|option| option.strip_prefix("addr=")).unwrap_or_default()
    }

    /// The flag with which every file on it is opened to read and write.
    #[must_use]
    pub(crate) fn open_flags(&self) -> OFlag {
        match self {
            Self::Nfs4(_) | Self::Ceph(_) => NO_DELEGATION,
            // There are no such delegations, and O_DIRECT may be refused.
            Self::Local | Self::Unknown { .. } => OFlag::empty(),
        }
    }

    /// Whether it can be of no use any more although nothing has changed in the table of mounts.
    #[must_use]
    pub(crate) fn may_die(&self) -> bool {
        matches!(self, Self::Ceph(ceph) if !ceph.by_kernel)
    }

    /// Recognises what is mounted under a directory, a path without symbolic links.
    ///
    /// # Errors
    /// If locks there cannot be trusted.
    pub(crate) fn under(directory: &Path) -> Result<Self, MountError> {
        Self::with_doubt(directory).map(|(mount, _)| mount)
    }

    /// Recognises what is mounted under a directory, and why it may not be what it seems.
    ///
    /// # Errors
    /// If locks there cannot be trusted.
    pub(crate) fn with_doubt(directory: &Path) -> Result<(Self, Option<Doubt>), MountError> {
        let entries = entries(&fs::read("/proc/self/mountinfo")?);
        let doubt = missing(directory, &entries)?;
        let stats = unless_short(fs::read(STATISTICS))?.unwrap_or_default();
        let entry = mounted(directory, &entries)?;
        let doubt = stacked::beneath(entry, &entries)?.or(doubt);
        let mut mount = judge(entry, &stats)?;
        if let Self::Unknown { known, .. } = &mut mount
            && let Verdict::Unless(setting) = known.verdict
        {
            *known = match setting.seen(entry)? {
                IsSet::Yes => &UNTESTED,
                IsSet::Perhaps => &UNCONFIRMED,
                IsSet::No => return Err(refused(entry, known)),
            };
        }
        // Where other hosts' files are mounted, none are missing.
        let doubt = doubt.filter(|_| mount == Self::Local);
        Ok((mount, doubt))
    }

    /// Looks again whether this is still what is mounted under a directory. Returns what else it is
    /// if it is not. `table` is /proc/self/mountinfo, open: this takes no descriptor.
    ///
    /// # Errors
    /// If that cannot be found out just now: the system has no resources for it, or the directory
    /// does not answer.
    pub(crate) fn changed(&self, directory: &Path, table: &mut fs::File) -> io::Result<Option<String>> {
        let looked = entries_of(table).map_err(MountError::from).and_then(|entries| {
            let now = judge(mounted(directory, &entries)?, &[])?;
            Ok((now, entries))
        });
        let unfit = match looked {
            Ok((now, _)) if now.is_like(self) => return Ok(None),
            // A mount unit explains best what is wrong.
            Ok((now, entries)) => match missing(directory, &entries) {
                Err(unfit @ (MountError::NotMounted { .. } | MountError::NotMountedByFstab { .. })) => unfit,
                _ => return Ok(Some(format!("it was {} and is {} now", self.describe(), now.describe()))),
            },
            // An error says nothing about the mount, unless it is that the directory is gone.
            Err(MountError::Unreadable(error)) if !(is_gone(&error) || self.may_die() && is_dead(&error)) => {
                return Err(error);
            }
            Err(unfit) => unfit,
        };
        Ok(Some(unfit.to_string()))
    }

    /// Whether locks on both mean the same.
    #[must_use]
    pub(crate) fn is_like(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Nfs4(one), Self::Nfs4(two)) => (one.minor, &one.source) == (two.minor, &two.source),
            (Self::Ceph(one), Self::Ceph(two)) => one.is_like(two),
            (Self::Unknown { kind: one, .. }, Self::Unknown { kind: two, .. }) => one == two,
            (one, two) => one == two,
        }
    }

    /// Describes it for people.
    #[must_use]
    pub(crate) fn describe(&self) -> String {
        match self {
            Self::Local => "a local file system".into(),
            Self::Nfs4(nfs) => format!("{} by NFS 4.{}", nfs.source, nfs.minor),
            Self::Ceph(Ceph { source, by_kernel: true, .. }) => format!("the CephFS {source}"),
            Self::Ceph(_) => "a CephFS by ceph-fuse".into(),
            Self::Unknown { kind, .. } => kind.clone(),
        }
    }

    /// The word for it in the protocol and in logs.
    #[must_use]
    pub(crate) fn word(&self) -> &'static str {
        match self {
            Self::Local => "local",
            Self::Nfs4(_) => "nfs4",
            Self::Ceph(_) => "ceph",
            Self::Unknown { .. } => "unknown",
        }
    }
}

fn is_gone(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
}

/// Whether the path leads through a mount that cannot be looked at itself.
#[must_use]
pub(crate) fn has_died(path: &Path) -> bool {
    let table = fs::read("/proc/self/mountinfo").unwrap_or_default();
    let is_dead =
        |entry: &MountEntry| path.starts_with(&entry.mount_point) && fs::metadata(&entry.mount_point).is_err();
    entries(&table).iter().any(is_dead)
}

/// Whether an error means that a mount is of no use any more: FUSE says so when the program behind
/// it is gone, and ceph-fuse when the cluster has ended its session.
fn is_dead(error: &io::Error) -> bool {
    matches!(error.raw_os_error().map(Errno::from_raw), Some(Errno::ENOTCONN | Errno::ESHUTDOWN))
}

/// The mount that a directory is on.
fn mounted<'a>(directory: &Path, entries: &'a [MountEntry]) -> Result<&'a MountEntry, MountError> {
    let device = fs::metadata(directory)?.dev();
    entry_of(directory, device, entries).ok_or_else(|| MountError::Nowhere(directory.to_owned()))
}

/// Whether locks on a mount can be trusted, as far as the kernel's tables tell. `stats` is the
/// content of /proc/self/mountstats.
fn judge(entry: &MountEntry, stats: &[u8]) -> Result<Mount, MountError> {
    let (known, option) = FileSystem::of(&entry.kind, &entry.source, &entry.options);
    let mount_point = entry.mount_point.clone();
    match known.verdict {
        Verdict::Local => Ok(Mount::Local),
        Verdict::Nfs4 | Verdict::OldNfs => nfs4(entry, stats).map(Mount::Nfs4),
        Verdict::Ceph => Ok(Mount::Ceph(Ceph {
            source: entry.source.clone(),
            mount_point,
            options: entry.options.clone(),
            by_kernel: entry.kind == "ceph",
            device: entry.device,
        })),
        Verdict::Unproven | Verdict::Unless(_) => Ok(Mount::Unknown { kind: entry.kind.clone(), known }),
        Verdict::NoFiles => Err(MountError::NoFiles { mount_point, kind: entry.kind.clone() }),
        Verdict::Refused => Err(refused(entry, known)),
        Verdict::RefusedOption => Err(MountError::Option_ {
            source_: entry.source.clone(),
            mount_point,
            option: option.unwrap_or_default().to_owned(),
            why: known.why,
            remedy: known.remedy,
        }),
    }
}

fn nfs4(entry: &MountEntry, stats: &[u8]) -> Result<Nfs4, MountError> {
    let (source, mount_point) = (entry.source.clone(), entry.mount_point.clone());
    let version = entry.option("vers=").or_else(|| entry.option("nfsvers=")).unwrap_or("3");
    let Some(rest) = version.strip_prefix('4') else {
        return Err(MountError::OldNfs { source_: source, mount_point, version: version.into() });
    };
    let minor = rest.trim_start_matches('.').parse().unwrap_or(0);
    let lease_seconds = lease_seconds(stats, &mount_point);
    Ok(Nfs4 { minor, source, mount_point, options: entry.options.clone(), lease_seconds })
}

fn refused(entry: &MountEntry, known: &FileSystem) -> MountError {
    MountError::Refused {
        source_: entry.source.clone(),
        mount_point: entry.mount_point.clone(),
        kind: entry.kind.clone(),
        why: known.why,
        remedy: known.remedy,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &str = "\
22 1 254:1 / / rw,relatime - ext4 /dev/vda1 rw
30 22 0:40 / /srv/locks rw,relatime - nfs4 files:/locks rw,vers=4.2,rsize=262144,hard,proto=tcp,local_lock=none,addr=10.0.0.1
31 22 0:41 / /srv/a\\040b rw - nfs4 files:/b rw,vers=4.1,soft,local_lock=none
32 22 0:42 / /old rw - nfs files:/c rw,vers=3,hard,local_lock=none
33 22 0:43 / /sealed ro - nfs4 files:/d rw,vers=4.2,hard,local_lock=none
34 22 0:44 / /alone rw - nfs4 files:/e rw,vers=4.0,hard,local_lock=all
35 22 0:45 / /share rw,relatime - virtiofs share rw
36 22 0:46 / /vagrant rw,nodev,relatime - vboxsf vagrant rw,iocharset=utf8,uid=1000,gid=1000";

    const STATS: &str = "\
device /dev/vda1 mounted on / with fstype ext4
device files:/locks mounted on /srv/locks with fstype nfs4 statvers=1.1
\topts:\trw,vers=4.2
\tnfsv4:\tbm0=0xfdffbfff,acl=0x3,sessions,pnfs=not configured,lease_time=90,lease_expired=0";

    fn at(directory: &str, minor: u64) -> Result<Mount, MountError> {
        let device = nix::sys::stat::makedev(if minor == 1 { 254 } else { 0 }, minor);
        judge(entry_of(Path::new(directory), device, &entries(TABLE.as_bytes())).unwrap(), STATS.as_bytes())
    }

    /// Each kind of file system is recognised by the kernel's tables, with what matters about it.
    #[test]
    fn kinds_are_recognised() {
        assert_eq!(at("/var/lib/distrilock", 1).unwrap(), Mount::Local);
        let Mount::Nfs4(nfs) = at("/srv/locks/ci", 40).unwrap() else { panic!("it is NFSv4") };
        assert_eq!((nfs.minor, nfs.lease_seconds, &*nfs.source), (2, Some(90), "files:/locks"));
        assert_eq!(at("/srv/locks/ci", 40).unwrap().server(), "10.0.0.1");
        assert_eq!(nfs.fatal_errors(), None);
        for (option, errors) in [("none", None), ("ENETDOWN:ENETUNREACH", Some("ENETDOWN:ENETUNREACH"))] {
            let options = vec!["hard".to_owned(), format!("fatal_neterrors={option}")];
            assert_eq!(Nfs4 { options, ..nfs.clone() }.fatal_errors(), errors);
        }
        assert!(matches!(at("/share", 45).unwrap(), Mount::Unknown { kind, .. } if kind == "virtiofs"));
    }

    /// A mount on which a lock could be granted twice is refused, and the message says what to do.
    #[test]
    fn unsafe_mounts_are_refused() {
        for (directory, minor, parts) in [
            ("/srv/a b", 41, ["soft", "mount it hard"]),
            ("/old", 42, ["version 3", "vers=4.2"]),
            ("/sealed", 43, ["ro", "read-write"]),
            ("/alone", 44, ["local_lock=all", "local_lock=none"]),
            ("/vagrant", 46, ["as vboxsf: locks stay on each host", "use NFSv4"]),
        ] {
            let message = at(directory, minor).unwrap_err().to_string();
            assert!(parts.iter().all(|part| message.contains(part)), "{directory}: {message}");
        }
    }

    /// A directory that is gone is a change. One that cannot be looked at may be as it was.
    #[test]
    fn errors_that_may_pass_are_no_change() {
        let folder = tempfile::tempdir().unwrap();
        let mut table = fs::File::open("/proc/self/mountinfo").unwrap();
        let (gone, circle) = (folder.path().join("gone"), folder.path().join("circle"));
        std::os::unix::fs::symlink(&circle, &circle).unwrap();
        assert!(matches!(Mount::Local.changed(&gone, &mut table), Ok(Some(_))));
        assert!(Mount::Local.changed(&circle, &mut table).is_err());
    }
}
