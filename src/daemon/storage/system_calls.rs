//! The system calls that older kernels and some sandboxes lack, and that have no substitute.

use std::fs::File;

use rustix::fs::{AtFlags, CWD, StatxFlags, statx};

use super::ofd_lock;
use super::ranges::ALL;
use distrilock_engine::Mode;

/// Returns the name of a required system call that this kernel or sandbox lacks, if there is one,
/// so that the daemon refuses to start instead of failing requests later. The test calls go to
/// /proc, so that no file server can delay them.
pub(super) fn missing() -> Option<&'static str> {
    // fcntl(2) answers a command that it does not know with EINVAL. If /proc cannot be opened, this
    // test shows nothing, and is skipped.
    if let Ok(proc) = File::open("/proc")
        && matches!(ofd_lock::in_the_way(proc, Mode::Shared, ALL), Err(nix::errno::Errno::EINVAL))
    {
        return Some("open file description locks (F_OFD_SETLK)");
    }
    // rustix also reports ENOSYS if a seccomp filter refuses the call.
    let found = statx(CWD, "/proc", AtFlags::empty(), StatxFlags::TYPE);
    if matches!(found, Err(rustix::io::Errno::NOSYS)) {
        return Some("statx(2)");
    }
    None
}
