//! Decides what kind of file system is under the lock directory, and whether locks on it can be
//! trusted.
//!
//! `entry` reads the kernel's tables, and `file_systems` judges each type. `setting` checks the
//! settings that make some types safe, `stacked` checks what lies beneath eCryptfs, and `unit`
//! finds mounts that are missing.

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
use entry::{MountEntry, entries, entry_of, reread_entries};
pub(crate) use entry::{calls, lease_seconds};
pub(crate) use error::{Doubt, MountError};
pub(crate) use file_systems::FileSystem;
use file_systems::{Support, UNCONFIRMED, UNTESTED};
use setting::IsSet;
use unit::check_missing_mounts;

/// Every file in a lock directory on NFSv4 that any of our programs locks, or opens to read and
/// write, is opened with this flag. That is a rule, not a detail (decision 19): with it, the client
/// asks for no delegation. knfsd grants a write delegation with every other such open from Linux
/// 6.6 on. Locks then never leave the host, and a host that is cut off can grant itself what the
/// server has given to another. On CephFS it makes reads bypass the caches.
pub const NO_DELEGATION: OFlag = OFlag::O_DIRECT;

/// The file in which the kernel shows the lease time of each NFS mount, and counts its calls.
pub(crate) const STATISTICS: &str = "/proc/self/mountstats";

const MOUNT_TABLE: &str = "/proc/self/mountinfo";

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
        /// Its row in the table of file systems.
        known: &'static FileSystem,
    },
}

pub(super) struct Recognized {
    pub(super) mount: Mount,
    /// Why a directory that looks local may not be.
    pub(super) doubt: Option<Doubt>,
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
    /// Returns the network errors that make calls fail although the mount is hard, if there are
    /// any. From Linux 6.15 on, mounts that are made in a container's network have some by default
    /// (nfs(5), `fatal_neterrors`). Locks may then be lost while the network is down, so the daemon
    /// and the doctor warn of it.
    #[must_use]
    pub(crate) fn fatal_errors(&self) -> Option<&str> {
        let errors = self.options.iter().find_map(|option| option.strip_prefix("fatal_neterrors="))?;
        if errors == "none" { None } else { Some(errors) }
    }

    /// Returns whether the kernel's NFS client silently takes lost locks again. Another host may
    /// have held such a lock in between without the daemon noticing, so the daemon and the doctor
    /// warn of that setting.
    #[must_use]
    pub(crate) fn lost_lock_recovery() -> LostLockRecovery {
        match fs::read_to_string("/sys/module/nfs/parameters/recover_lost_locks") {
            Ok(setting) if setting.trim() == "N" => LostLockRecovery::Off,
            Ok(_) => LostLockRecovery::On,
            Err(_) => LostLockRecovery::Unknown,
        }
    }
}

/// The NFS client's setting `recover_lost_locks`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LostLockRecovery {
    /// The kernel takes a lost lock again, although another host may have had it meanwhile.
    On,
    /// A lost lock stays lost, and calls through its descriptor fail.
    Off,
    /// The setting cannot be read, as in some containers.
    Unknown,
}

impl Mount {
    /// Returns the address of the NFS server. It is empty on other file systems, and if the kernel
    /// does not report it.
    #[must_use]
    pub(crate) fn server(&self) -> &str {
        let Self::Nfs4(nfs) = self else { return "" };
        nfs.options.iter().find_map(|option| option.strip_prefix("addr=")).unwrap_or_default()
    }

    /// Returns the flag to add whenever a file on this mount is opened to read and write.
    #[must_use]
    pub(crate) fn open_flags(&self) -> OFlag {
        match self {
            Self::Nfs4(_) | Self::Ceph(_) => NO_DELEGATION,
            // These have no delegations to decline, and may refuse O_DIRECT.
            Self::Local | Self::Unknown { .. } => OFlag::empty(),
        }
    }

    /// Returns whether the mount can become unusable without a change of the mount table. That is
    /// true of ceph-fuse, which may end or lose its session.
    #[must_use]
    pub(crate) fn may_die(&self) -> bool {
        matches!(self, Self::Ceph(ceph) if !ceph.by_kernel)
    }

    /// Recognises what is mounted under a directory, which is a path without symbolic links.
    ///
    /// # Errors
    /// If locks there cannot be trusted.
    pub(crate) fn under(directory: &Path) -> Result<Self, MountError> {
        Ok(Self::recognize(directory)?.mount)
    }

    /// Like `under`, but also reports why other hosts might share a directory that looks local.
    ///
    /// # Errors
    /// If locks there cannot be trusted, or a shared file system should be mounted and is not.
    pub(super) fn recognize(directory: &Path) -> Result<Recognized, MountError> {
        let entries = entries(&fs::read(MOUNT_TABLE)?);
        let missing_mount_doubt = check_missing_mounts(directory, &entries)?;
        // Without the statistics, only the lease time of NFS is unknown.
        let stats = unless_short(fs::read(STATISTICS))?.unwrap_or_default();
        let entry = entry_under(directory, &entries)?;
        let stacked_doubt = stacked::check_lower_file_system(entry, &entries)?;

        let mut mount = judge(entry, &stats)?;
        // Some types share their locks only with a setting that the mount table does not show.
        if let Self::Unknown { known, .. } = &mut mount
            && let Support::Unless(setting) = known.support
        {
            *known = match setting.is_set(entry)? {
                IsSet::Yes => &UNTESTED,
                IsSet::Perhaps => &UNCONFIRMED,
                IsSet::No => return Err(refusal(entry, known)),
            };
        }
        // Both doubts are about a directory that only looks local.
        let doubt = if mount == Self::Local { stacked_doubt.or(missing_mount_doubt) } else { None };
        Ok(Recognized { mount, doubt })
    }

    /// Checks whether this is still what is mounted under a directory. Returns `None` if it is, and
    /// otherwise a description of the change. `table` is the open /proc/self/mountinfo, so that
    /// noticing a change needs no new descriptor. After a change the daemon has to end, because its
    /// locks are on the wrong file system.
    ///
    /// # Errors
    /// If that cannot be found out at the moment: the system is short of resources, or the
    /// directory does not answer.
    pub(crate) fn changed(&self, directory: &Path, table: &mut fs::File) -> io::Result<Option<String>> {
        let entries = match reread_entries(table) {
            Ok(entries) => entries,
            Err(error) => return self.error_as_change(error.into()).map(Some),
        };
        // The comparison ignores the lease time, so it needs no statistics.
        let current = match entry_under(directory, &entries).and_then(|entry| judge(entry, &[])) {
            Ok(current) => current,
            Err(error) => return self.error_as_change(error).map(Some),
        };
        if current.is_like(self) {
            return Ok(None);
        }
        let change = match check_missing_mounts(directory, &entries) {
            // A mount unit or a line in /etc/fstab explains best what is wrong.
            Err(missing @ (MountError::NotMounted { .. } | MountError::NotMountedByFstab { .. })) => {
                missing.to_string()
            }
            _ => format!("it was {} and is {} now", self.describe(), current.describe()),
        };
        Ok(Some(change))
    }

    /// Decides whether a failure to recognise this mount again shows that it has changed, and
    /// returns the error's text if so. A change ends the daemon, so a passing I/O error must not
    /// count as one: the caller checks again after it.
    ///
    /// # Errors
    /// If it is an I/O error that says nothing about the mount.
    fn error_as_change(&self, error: MountError) -> io::Result<String> {
        let MountError::Unreadable(cause) = error else {
            // Something is there on which the daemon would not have started.
            return Ok(error.to_string());
        };
        let mount_has_died = self.may_die() && means_dead_mount(&cause);
        if means_missing_directory(&cause) || mount_has_died {
            return Ok(MountError::Unreadable(cause).to_string());
        }
        Err(cause)
    }

    /// Returns whether locks on both mounts mean the same, so that going from one to the other is
    /// no change.
    #[must_use]
    pub(crate) fn is_like(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Local, Self::Local) => true,
            (Self::Nfs4(one), Self::Nfs4(two)) => one.minor == two.minor && one.source == two.source,
            (Self::Ceph(one), Self::Ceph(two)) => one.is_like(two),
            (Self::Unknown { kind: one, .. }, Self::Unknown { kind: two, .. }) => one == two,
            _ => false,
        }
    }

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

    /// Returns the word for this kind of file system in the protocol and in logs.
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

/// Returns whether the path leads through a mount that no longer answers. This only chooses an
/// error message.
#[must_use]
pub(crate) fn has_died(path: &Path) -> bool {
    let table = fs::read(MOUNT_TABLE).unwrap_or_default();
    for entry in entries(&table) {
        if path.starts_with(&entry.mount_point) && fs::metadata(&entry.mount_point).is_err() {
            return true;
        }
    }
    false
}

fn means_missing_directory(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
}

/// FUSE returns ENOTCONN once the program behind it is gone, and ceph-fuse returns ESHUTDOWN once
/// the cluster has ended its session.
fn means_dead_mount(error: &io::Error) -> bool {
    matches!(error.raw_os_error().map(Errno::from_raw), Some(Errno::ENOTCONN | Errno::ESHUTDOWN))
}

/// This calls stat(2) on the directory, and may therefore wait for a file server.
fn entry_under<'a>(directory: &Path, entries: &'a [MountEntry]) -> Result<&'a MountEntry, MountError> {
    let device = fs::metadata(directory)?.dev();
    entry_of(directory, device, entries).ok_or_else(|| MountError::Nowhere(directory.to_owned()))
}

/// Classifies a mount by the kernel's tables alone. `stats` is the content of
/// /proc/self/mountstats.
///
/// # Errors
/// If those tables show that locks on it cannot be trusted.
fn judge(entry: &MountEntry, stats: &[u8]) -> Result<Mount, MountError> {
    let known = FileSystem::identify(&entry.kind, &entry.source, &entry.options);
    let mount_point = entry.mount_point.clone();
    match known.support {
        Support::Local => Ok(Mount::Local),
        // `parse_nfs4` refuses the old versions, with a message that names the version.
        Support::Nfs4 | Support::OldNfs => parse_nfs4(entry, stats).map(Mount::Nfs4),
        Support::Ceph => Ok(Mount::Ceph(Ceph {
            source: entry.source.clone(),
            mount_point,
            options: entry.options.clone(),
            by_kernel: entry.kind == "ceph",
            device: entry.device,
        })),
        Support::Unproven | Support::Unless(_) => Ok(Mount::Unknown { kind: entry.kind.clone(), known }),
        Support::NoFiles => Err(MountError::NoFiles { mount_point, kind: entry.kind.clone() }),
        Support::Refused => Err(refusal(entry, known)),
        Support::RefusedOption => Err(MountError::Option_ {
            source_: entry.source.clone(),
            mount_point,
            option: known.matching_option(&entry.options).unwrap_or_default().to_owned(),
            why: known.why,
            remedy: known.remedy,
        }),
    }
}

/// Refuses older versions of NFS, whose locks outlive a dead host.
///
/// # Errors
/// If it is not version 4. A mount that shows no version counts as version 3.
fn parse_nfs4(entry: &MountEntry, stats: &[u8]) -> Result<Nfs4, MountError> {
    let source = entry.source.clone();
    let mount_point = entry.mount_point.clone();
    let version = entry.option("vers=").or_else(|| entry.option("nfsvers=")).unwrap_or("3");
    let Some(after_major) = version.strip_prefix('4') else {
        return Err(MountError::OldNfs { source_: source, mount_point, version: version.into() });
    };
    // A plain "4" is 4.0.
    let minor = after_major.trim_start_matches('.').parse().unwrap_or(0);
    let lease_seconds = lease_seconds(stats, &mount_point);
    Ok(Nfs4 { minor, source, mount_point, options: entry.options.clone(), lease_seconds })
}

fn refusal(entry: &MountEntry, known: &FileSystem) -> MountError {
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
