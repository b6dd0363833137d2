//! Daemons of earlier releases on CephFS: they lock ranges that do not exclude those of today, so
//! nobody may run beside them.

use std::fs;
use std::io;
use std::thread;
use std::time::{Duration, Instant};

use crate::daemon::storage::daemon_dir::{DaemonDir, GATE, SharedFile, if_exists, safe_options};
use crate::daemon::storage::ranges::Range;
use distrilock_engine::Mode;

/// How long a new daemon takes at most to replace the gate of earlier releases.
const REPLACED_WITHIN: Duration = Duration::from_secs(2);

/// What today's daemons never lock on CephFS.
const HIGH: Range = (1 << 31, 0);

const EARLIER_RELEASE: &str = "a distrilockd of an earlier release runs on it, and would grant the same locks; \
                               stop it on every host, and start this one again";

/// Replaces the gate of earlier releases by a directory, so that they cannot use it.
///
/// # Errors
/// If a daemon of such a release uses the directory: its locks exclude nobody here.
pub(in crate::daemon::storage) fn exclude(dir: &DaemonDir) -> io::Result<()> {
    let place = dir.path.join(GATE);
    let begun = Instant::now();
    loop {
        dir.create_subfolder(GATE)?;
        if if_exists(fs::symlink_metadata(&place))?.is_some_and(|found| found.is_dir()) {
            return Ok(());
        }
        let gate = match dir.open(GATE) {
            Err(error) if is_replaced(&error) => continue,
            opened => opened?,
        };
        // Whoever uses it has locked this byte, and whoever opens it now cannot. Another new daemon
        // has it for a moment, and replaces the file as well.
        let is_used = !gate.lock_range(Mode::Exclusive, (0, 1))? || has_high_locks(dir)?;
        if is_used && begun.elapsed() > REPLACED_WITHIN {
            return Err(io::Error::other(EARLIER_RELEASE));
        }
        if is_used {
            drop(gate);
            thread::sleep(REPLACED_WITHIN / 20);
            continue;
        }
        match fs::remove_file(&place) {
            // It stays locked: an earlier release may have opened it just before, to lock it now.
            Ok(()) => std::mem::forget(gate),
            Err(error) if is_replaced(&error) => {}
            Err(error) => return Err(error),
        }
    }
}

/// Whether another new daemon has just deleted the gate, or made the directory in its place.
fn is_replaced(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::IsADirectory)
}

/// Whether a lock file is locked where only daemons of earlier releases lock it: they have the gate
/// open only from time to time.
fn has_high_locks(dir: &DaemonDir) -> io::Result<bool> {
    for entry in fs::read_dir(&dir.lock_directory)? {
        let entry = entry?;
        let path = entry.path();
        if path.extension().is_none_or(|extension| extension != "lck") || !entry.file_type()?.is_file() {
            continue;
        }
        let with_path = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", path.display()));
        let Some(file) = if_exists(safe_options(dir.open_flags).open(&path)).map_err(with_path)? else { continue };
        if SharedFile(file).is_locked(HIGH)? {
            return Ok(true);
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::path::Path;

    use super::*;
    use crate::daemon::storage::mount::Mount;
    use crate::daemon::storage::ofd_lock;

    fn locked(path: &Path, range: Range) -> File {
        let file = File::options().read(true).write(true).create(true).truncate(false).open(path).unwrap();
        assert_eq!(ofd_lock::set(&file, Some(Mode::Shared), range), Ok(true));
        file
    }

    /// Nobody starts beside a daemon that has the old gate open, or a lock file locked in the old
    /// way. When both are gone, several may start at once, and the old gate cannot be opened any
    /// more.
    #[test]
    fn nobody_runs_beside_them() {
        let directory = tempfile::tempdir().unwrap();
        let dir = DaemonDir::new(directory.path(), &Mount::Local);
        dir.create().unwrap();
        let gate = dir.path.join(GATE);
        let opened = locked(&gate, (0, 1));
        let held = locked(&directory.path().join("a.lck"), (1 << 61, 1));
        fs::create_dir(directory.path().join("folder.lck")).unwrap();
        assert!(exclude(&dir).is_err());
        drop(opened);
        assert!(exclude(&dir).is_err());
        drop(held);
        thread::scope(|scope| {
            let starts = [(); 8].map(|()| scope.spawn(|| exclude(&dir)));
            starts.into_iter().for_each(|start| start.join().unwrap().unwrap());
        });
        assert!(File::options().read(true).write(true).open(&gate).is_err());
    }
}
