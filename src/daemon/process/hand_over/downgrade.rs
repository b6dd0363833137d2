//! Whether a restart is a downgrade that must be a stop. A daemon up to 0.3 cannot read a hand-over
//! with pools, and would free all its locks at once, while their holders work.
//!
//! The next program is searched for a mark. It cannot be asked for its version: once the file has
//! been replaced, the unit's `ExecPaths=` no longer covers it (mount_namespaces(7), note 6).

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::{env, fs, io};

use crate::daemon::locks::Locks;
use crate::daemon::storage::FileId;
use crate::systemd::ids;

/// Every program that can take over pools contains this text. It is a format, and never changes.
const MARK: &[u8] = b"[distrilockd takes over pools]";

const OWN_PROGRAM: &str = "/proc/self/exe";

/// Whether the next process can take over, as far as this one can tell. It cannot tell if the next
/// program has another path.
pub(in crate::daemon::process) fn is_understood(locks: &Locks) -> bool {
    if !locks.has_pools() {
        return true;
    }
    let Some(path) = next_program().filter(|path| is_older(path).unwrap_or(false)) else { return true };
    tracing::warn!(
        MESSAGE_ID = ids::HAND_OVER_FAILED,
        "the sessions end as in a stop: the lock directory has pools, and {} is now of a release without them",
        path.display()
    );
    false
}

/// The path by which this process was started, which may lead through a link.
fn next_program() -> Option<PathBuf> {
    env::args_os().next().map(PathBuf::from).filter(|path| path.is_absolute()).or_else(|| {
        // The kernel adds this to the path of a file that was replaced (proc_pid_exe(5)).
        let own = fs::read_link(OWN_PROGRAM).ok()?;
        Some(OsStr::from_bytes(own.as_os_str().as_bytes().strip_suffix(b" (deleted)")?).into())
    })
}

fn is_older(program: &Path) -> io::Result<bool> {
    let id = |path: &Path| nix::sys::stat::stat(path).map(|stat| FileId::from(&stat));
    // Without `black_box`, the compiler may keep the mark in pieces only.
    let mark = std::hint::black_box(MARK);
    Ok(id(program)? != id(Path::new(OWN_PROGRAM))? && !fs::read(program)?.windows(mark.len()).any(|it| it == mark))
}
