//! Finds out whether other processes use a busy lock file, and so need the pauses between this
//! daemon's turns (decision 3).
//!
//! A process has to open the file before it can lock it, and inotify(7) reports that. It does not
//! report a process that had the file open when the watch began, so the first pauses are kept for
//! such a process. In doubt, the file counts as used by others. Nothing here can affect who holds
//! a lock.

use std::collections::HashSet;
use std::ffi::OsStr;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::{Arc, Mutex};

use rustix::fs::inotify::{self, CreateFlags, Reader, WatchFlags};
use rustix::io::Errno;

use crate::base::sync::locked;
use crate::limits::PAUSES_BEFORE_PRIVATE;

/// The events of a watched file have no name, so each takes 16 bytes.
const EVENTS_BYTES: usize = 64 * 16;

/// The watch descriptor of the event which says that events were lost (IN_Q_OVERFLOW).
const OVERFLOW: i32 = -1;

/// The inotify instance that all watches share, since a user may have only 128 by default. It is
/// created for the first watch.
#[derive(Clone, Debug, Default)]
pub(super) struct OpenWatcher(Arc<Mutex<Option<Instance>>>);

#[derive(Debug)]
struct Instance {
    events: OwnedFd,
    /// The watch descriptors of the files that nobody has opened.
    unopened: HashSet<i32>,
}

/// The watch of one open lock file. It ends when it is dropped.
#[derive(Debug)]
pub(super) struct OpenWatch {
    watcher: OpenWatcher,
    descriptor: i32,
    pauses_left: u8,
}

impl OpenWatcher {
    /// Fails if the kernel has no room for an instance or a watch.
    pub(super) fn watch(&self, path: &[u8]) -> Result<OpenWatch, Errno> {
        let mut guard = locked(&self.0);
        let instance = match &mut *guard {
            Some(instance) => instance,
            none => {
                let events = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
                none.insert(Instance { events, unopened: HashSet::new() })
            }
        };
        // One event is enough, so a program that keeps opening the file costs nothing after it.
        let flags = WatchFlags::OPEN | WatchFlags::ONESHOT | WatchFlags::DONT_FOLLOW;
        let descriptor = inotify::add_watch(&instance.events, Path::new(OsStr::from_bytes(path)), flags)?;
        instance.unopened.insert(descriptor);
        Ok(OpenWatch { watcher: self.clone(), descriptor, pauses_left: PAUSES_BEFORE_PRIVATE })
    }
}

impl Instance {
    fn read_events(&mut self) {
        let mut room = [MaybeUninit::uninit(); EVENTS_BYTES];
        let mut reader = Reader::new(&self.events, &mut room);
        loop {
            match reader.next() {
                Ok(event) if event.wd() == OVERFLOW => self.unopened.clear(),
                Ok(event) => {
                    self.unopened.remove(&event.wd());
                }
                Err(Errno::WOULDBLOCK) => return,
                Err(_) => {
                    self.unopened.clear();
                    return;
                }
            }
        }
    }
}

impl OpenWatch {
    /// Returns whether only this daemon uses the file. Call it each time that a turn is due to end:
    /// the first calls return false, and count as pauses.
    pub(super) fn check_is_private(&mut self) -> bool {
        let mut guard = locked(&self.watcher.0);
        let Some(instance) = &mut *guard else { return false };
        instance.read_events();
        if self.pauses_left > 0 {
            self.pauses_left -= 1;
            return false;
        }
        instance.unopened.contains(&self.descriptor)
    }

    /// From now on, the file counts as used by others.
    pub(super) fn end(&self) {
        let mut guard = locked(&self.watcher.0);
        if let Some(instance) = &mut *guard
            && instance.unopened.remove(&self.descriptor)
        {
            // This fails only if an event has ended the watch already.
            let _ = inotify::remove_watch(&instance.events, self.descriptor);
        }
    }
}

impl Drop for OpenWatch {
    fn drop(&mut self) {
        self.end();
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use crate::daemon::storage::{LockDirectory, OpenFile};
    use crate::limits::PAUSES_BEFORE_PRIVATE;
    use distrilock_engine::{FileOp, Mode, Outcome};
    use distrilock_protocol::name::LockName;

    const TRY: FileOp = FileOp::Try(Mode::Exclusive);

    fn name(text: &str) -> LockName {
        LockName::parse(text.as_bytes()).expect("a valid name")
    }

    fn open_and_lock(lock_dir: &LockDirectory, text: &str) -> OpenFile {
        let (file, outcome) = lock_dir.perform(&name(text), TRY, None);
        assert_eq!(outcome, Outcome::Locked);
        file.expect("a locked file is open")
    }

    fn pause_until_private(lock_dir: &LockDirectory, file: &mut OpenFile) {
        for _ in 0..PAUSES_BEFORE_PRIVATE {
            assert!(!lock_dir.check_is_private(file), "a process may have opened it before the watch");
        }
        assert!(lock_dir.check_is_private(file));
    }

    /// One of two busy files is opened. Its opener may wait for long, so the answer stays.
    #[test]
    fn a_file_is_private_until_it_is_opened() {
        let directory = tempfile::tempdir().unwrap();
        let lock_dir = LockDirectory::new(directory.path().into());
        let mut opened = open_and_lock(&lock_dir, "opened");
        let mut other = open_and_lock(&lock_dir, "other");
        pause_until_private(&lock_dir, &mut opened);
        pause_until_private(&lock_dir, &mut other);
        File::open(lock_dir.path("opened")).unwrap();
        for _ in 0..100 {
            assert!(lock_dir.check_is_private(&mut other));
            assert!(!lock_dir.check_is_private(&mut opened));
        }
    }

    /// A process that had the file open before the watch began takes the lock in a pause.
    #[test]
    fn a_file_is_not_private_after_a_refused_try() {
        let directory = tempfile::tempdir().unwrap();
        let lock_dir = LockDirectory::new(directory.path().into());
        let (theirs, _) = lock_dir.perform(&name("n"), FileOp::Unlock, Some(open_and_lock(&lock_dir, "n")));
        let mut ours = open_and_lock(&lock_dir, "n");
        pause_until_private(&lock_dir, &mut ours);
        let (ours, _) = lock_dir.perform(&name("n"), FileOp::Unlock, Some(ours));
        let (_theirs, outcome) = lock_dir.perform(&name("n"), TRY, theirs);
        assert_eq!(outcome, Outcome::Locked);
        let (ours, outcome) = lock_dir.perform(&name("n"), TRY, ours);
        assert_eq!(outcome, Outcome::Refused);
        assert!(!lock_dir.check_is_private(&mut ours.unwrap()));
    }

    /// The kernel does not report what other hosts open.
    #[test]
    fn no_file_on_a_network_is_private() {
        let directory = tempfile::tempdir().unwrap();
        let mut file = open_and_lock(&LockDirectory::new(directory.path().into()), "n");
        let lock_dir = LockDirectory::with_lease(directory.path().into());
        for _ in 0..100 {
            assert!(!lock_dir.check_is_private(&mut file));
        }
    }
}
