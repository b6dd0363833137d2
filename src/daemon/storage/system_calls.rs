//! The system calls that older kernels and some sandboxes lack, and that have no substitute.

use std::fs::File;

use rustix::fs::{AtFlags, CWD, StatxFlags, statx};

use super::ofd_lock;
use super::ranges::ALL;
use distrilock_engine::Mode;

/// Names one that this kernel lacks. The calls go to /proc, so that no file server delays them.
pub(super) fn missing() -> Option<&'static str> {
    let asked = File::open("/proc").map(|file| ofd_lock::in_the_way(file, Mode::Shared, ALL));
    if matches!(asked, Ok(Err(nix::errno::Errno::EINVAL))) {
        return Some("open file description locks (F_OFD_SETLK)");
    }
    // rustix also reports ENOSYS if a seccomp filter refuses the call.
    let found = statx(CWD, "/proc", AtFlags::empty(), StatxFlags::TYPE);
    matches!(found, Err(rustix::io::Errno::NOSYS)).then_some("statx(2)")
}
