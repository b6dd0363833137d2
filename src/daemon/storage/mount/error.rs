//! Why a directory must not be used for locks, or may be unfit for them.

use std::io;
use std::path::PathBuf;

/// Why a directory must not be used for locks. Each message says what to do.
#[derive(Debug, thiserror::Error)]
pub enum MountError {
    #[error("cannot find out what is mounted: {0}; {remedy}", remedy = remedy(.0))]
    Unreadable(#[from] io::Error),
    #[error(
        "{} is on no mount listed in /proc/self/mountinfo; specify the directory by the path at which it is mounted",
        .0.display()
    )]
    Nowhere(PathBuf),
    #[error(
        "{source_} is mounted at {} as NFS version {version}, whose locks outlive their holders; mount it with vers=4.2",
        mount_point.display()
    )]
    OldNfs { source_: String, mount_point: PathBuf, version: String },
    #[error("{} is {kind}, in which the kernel shows itself and nobody can create a lock file; choose a directory on a disk", mount_point.display())]
    NoFiles { mount_point: PathBuf, kind: String },
    #[error("{source_} is mounted at {} with {option}: {why}; mount it {remedy}", mount_point.display())]
    Option_ { source_: String, mount_point: PathBuf, option: String, why: &'static str, remedy: &'static str },
    #[error("{source_} is mounted at {} as {kind}: {why}; {remedy}", mount_point.display())]
    Refused { source_: String, mount_point: PathBuf, kind: String, why: &'static str, remedy: &'static str },
    #[error(
        "{} has a mount unit, {unit}, but nothing is mounted there: locks in the empty directory would exclude nobody; \
         run: systemctl start {unit}, and give the service Wants={unit} and After={unit}", mount_point.display()
    )]
    NotMounted { mount_point: PathBuf, unit: String },
    #[error(
        "{} is in /etc/fstab, but nothing is mounted there: locks in the empty directory would exclude nobody; mount \
         it before the daemon starts", mount_point.display()
    )]
    NotMountedByFstab { mount_point: PathBuf },
}

/// Why a directory that looks local may not be. The daemon serves it with a warning.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Doubt {
    /// What could not be found out.
    pub found: String,
    /// What to do about it.
    pub remedy: String,
}

fn remedy(error: &io::Error) -> &'static str {
    // nfs-ganesha 4 does not know the request by which newer kernels ask for a delegation of a
    // directory. They do not understand its answer, and report EREMOTEIO.
    if error.raw_os_error() == Some(nix::libc::EREMOTEIO) {
        "if the server is an nfs-ganesha, set nfsv4.directory_delegations=N on this host (docs/several-daemons/nfs-heads.md)"
    } else {
        "/proc has to be mounted"
    }
}
