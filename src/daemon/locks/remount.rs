//! The watch over the mounts: when another file system comes to lie under the lock directory, the
//! locks are on the wrong one, and the daemon has to end.

use std::fs::File;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use tokio::sync::oneshot;

use crate::base::shortage::{is_shortage, unless_short};
use crate::daemon::storage::mount::Mount;
use crate::daemon::telemetry::Telemetry;
use crate::limits::MOUNT_UNKNOWN_MS_MAX;

/// After how many milliseconds the daemon looks again at what is mounted, if it could not find out.
const LOOK_AGAIN_MS: u16 = 1000;

/// After how many milliseconds it looks again at a mount that can die without a change of the
/// table.
const LOOK_FOR_LIFE_MS: u16 = 5000;

/// Sends a message when something else is mounted under the lock directory than at start. Without
/// /proc it never does. The table of mounts is opened now and stays open: a later shortage of
/// descriptors can neither hide a mount nor look like one.
pub(crate) fn remounted(
    telemetry: Arc<Telemetry>,
    directory: PathBuf,
    mount: Mount,
) -> std::io::Result<oneshot::Receiver<String>> {
    let (tell, heard) = oneshot::channel();
    let mounts = unless_short(File::open("/proc/self/mountinfo"))?;
    let watch = move || {
        let what = mounts.map(|mounts| await_remount(&telemetry, &directory, &mount, mounts));
        // At the end of the daemon nobody listens.
        what.map(|what| tell.send(what))
    };
    std::thread::Builder::new().name("mount-watch".into()).spawn(watch)?;
    Ok(heard)
}

fn await_remount(telemetry: &Telemetry, directory: &Path, mount: &Mount, mut mounts: File) -> String {
    // Since when the directory has not answered.
    let mut silent_since: Option<Instant> = None;
    loop {
        let look_again = match mount.changed(directory, &mut mounts) {
            Ok(None) => {
                silent_since = None;
                if mount.may_die() { PollTimeout::from(LOOK_FOR_LIFE_MS) } else { PollTimeout::NONE }
            }
            Ok(Some(what)) => return what,
            Err(error) => {
                telemetry.log.mount_unknown(&error);
                silent_since = (!is_shortage(&error)).then(|| silent_since.unwrap_or_else(Instant::now));
                if silent_since.is_some_and(|since| since.elapsed() >= Duration::from_millis(MOUNT_UNKNOWN_MS_MAX)) {
                    return format!("it can no longer be looked at: {error}");
                }
                PollTimeout::from(LOOK_AGAIN_MS)
            }
        };
        // The kernel raises an exceptional condition when the table changes (proc(5)).
        let mut changes = [PollFd::new(mounts.as_fd(), PollFlags::POLLPRI)];
        if poll(&mut changes, look_again).is_err() {
            // Interrupted, or out of memory: the table may have changed.
            std::thread::sleep(Duration::from_millis(LOOK_AGAIN_MS.into()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::Settings;

    /// The lock directory cannot be looked at: the daemon tries again, and gives up in the end.
    #[test]
    fn a_directory_that_does_not_answer() {
        let folder = tempfile::tempdir().unwrap();
        let telemetry = Telemetry::new(&Settings::for_directory(None));
        let circle = folder.path().join("circle");
        std::os::unix::fs::symlink(&circle, &circle).unwrap();
        let begun = Instant::now();
        let what = await_remount(&telemetry, &circle, &Mount::Local, File::open("/proc/self/mountinfo").unwrap());
        assert!(what.contains("no longer"), "{what}");
        assert!(begun.elapsed() >= Duration::from_millis(MOUNT_UNKNOWN_MS_MAX));
    }
}
