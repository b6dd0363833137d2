//! [`Mark`]: a number for the whole lock directory, `.distrilock/fence`, above which the fences of
//! names without one start. A fence that would exceed the mark is granted only once a higher mark
//! is on the disk. Whatever happens to a lock file, the mark is therefore never below a fence that
//! was granted, and deleting a lock file takes no further care.
//!
//! The mark is in its file twice, and the lower copy is the one that is replaced, so that a torn
//! text spoils only what did not count.
//!
//! A mark that vanished, or is lower than it was, must not make fences start over. So fences are
//! refused (docs/internals/mechanisms.md, docs/internals/decisions/0038) when
//!
//! - the file is missing or empty, although a witness says that it had a number: a note in
//!   `.distrilock/`, or a lock file that has a fence;
//! - it is another file than the one this process has used, or has a lower number;
//! - a lock file has a higher number.
//!
//! The threads of a process that need a higher mark at the same time share one write:
//!
//! ```text
//!   collecting ──▶ running ──▶ done       while one runs, the next one collects
//! ```

use std::ffi::CStr;
use std::fs;
use std::io::{self, ErrorKind};
use std::ops::RangeInclusive;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, OnceLock, PoisonError};

use nix::errno::Errno;
use nix::sys::stat::{fstat, lstat};
use rustix::fs::CWD;

use super::text::{Content, TEXT_BYTES, content, content_of, text};
use crate::base::clock::now_ms;
use crate::base::sync::locked;
use crate::daemon::storage::daemon_dir::{
    DaemonDir, FENCE_MARK, FENCE_NOTE, SharedFile, if_exists, poll, refresh, sync_directory,
};
use crate::daemon::storage::file_id::FileId;
use crate::daemon::storage::ranges::ALL;
use crate::limits::{FENCE_WAIT_MS_MAX, MARK_WAIT_MS_MAX, MARK_WAIT_MS_MIN};
use distrilock_engine::Mode;
use distrilock_engine::fault::{Cause, Fault, Operation};
use distrilock_engine::fence::Reservation;

/// Where the second copy of the mark is: in another sector of the disk.
const SECOND_COPY: u64 = 4096;

/// The pause between two tries of a lock under which a fence is written.
pub(super) const PAUSE_MS: RangeInclusive<u64> = 1..=1;

/// What the note says that fences were granted.
const NOTE: &str = "Fences were granted in this lock directory. Without the file \"fence\" beside this one, the daemons refuse \
                    to grant any: they could start over, below the fences that are remembered elsewhere.\n";

/// The mark of a lock directory.
#[derive(Debug)]
pub(in crate::daemon::storage) struct Mark {
    dir: DaemonDir,
    /// How the names of lock files end.
    suffix: &'static str,
    /// A lower bound of the mark, which only increases.
    known: AtomicU64,
    raises: Mutex<Raises>,
    /// A raise is done.
    raised: Condvar,
    used: Mutex<Option<Used>>,
    /// Until this time, another process that has the mark locked is known to be paused.
    paused_until_ms: AtomicU64,
    /// Why the latest raise has failed, if it has.
    last_fault: Mutex<Option<Fault>>,
}

/// The raises of this process, one after the other.
#[derive(Debug, Default)]
struct Raises {
    /// The one that has not begun.
    collecting: Arc<Raise>,
    /// What it is made for: as many as threads take fences.
    needs: Vec<Need>,
    is_running: bool,
}

/// A name needs this many fences after its last one.
#[derive(Clone, Copy, Debug)]
struct Need {
    last: Option<u64>,
    count: u64,
}

/// What the mark was, once it has been raised as far as is needed.
type Raise = OnceLock<Result<u64, Fault>>;

/// The file of the mark as this process has used it.
#[derive(Debug)]
struct Used {
    id: FileId,
    /// Stays open, so that its inode is not used for another file; but not on a network file
    /// system, which forgets open files, and whose server does not keep what another host deletes.
    file: Option<Arc<SharedFile>>,
}

/// Why there is no mark: about its own file, or about a lock file.
struct MarkFailure {
    cause: Cause,
    lock_file: Option<PathBuf>,
}

impl From<Cause> for MarkFailure {
    fn from(cause: Cause) -> Self {
        Self { cause, lock_file: None }
    }
}

/// A file that is locked until this is dropped, even if it stays open.
struct LockedFile(Arc<SharedFile>);

impl Drop for LockedFile {
    fn drop(&mut self) {
        // If that fails, the lock ends with the descriptor.
        let _ = self.0.unlock_range(ALL);
    }
}

impl Mark {
    pub(in crate::daemon::storage) fn new(dir: DaemonDir, suffix: &'static str) -> Self {
        Self {
            dir,
            suffix,
            known: AtomicU64::new(0),
            raises: Mutex::default(),
            raised: Condvar::new(),
            used: Mutex::default(),
            paused_until_ms: AtomicU64::new(0),
            last_fault: Mutex::default(),
        }
    }

    /// Returns `count` fences that follow the last one of a name, which is in its lock file, once
    /// the mark is not below them.
    ///
    /// # Errors
    /// If the mark cannot be raised or trusted, or the last fence is above it.
    pub(in crate::daemon::storage) fn reserve(
        &self,
        last: Option<u64>,
        count: u64,
        lock_file: &CStr,
    ) -> Result<Reservation, Fault> {
        let known = self.known.load(Ordering::SeqCst);
        let mark = match last {
            Some(last) if last < known && count <= known - last => known,
            last => self.raised_for(Need { last, count })?,
        };
        Reservation::after(last, mark, count).map_err(|cause| match cause {
            Cause::FenceAboveMark => Fault { cause, path: lock_file.to_string_lossy().into() },
            cause => self.fault(cause.into()),
        })
    }

    /// Whether the directory is on a local file system.
    pub(super) fn is_local(&self) -> bool {
        !self.dir.is_remote
    }

    /// Whether there is a mark that has a number.
    pub(in crate::daemon::storage) fn exists(&self) -> bool {
        lstat(&self.path()).is_ok_and(|stat| stat.st_size > 0)
    }

    /// Why the latest raise has failed, if somebody has to repair the mark.
    pub(in crate::daemon::storage) fn damage(&self) -> Option<Fault> {
        let lasts = |fault: &Fault| !matches!(fault.cause, Cause::System { .. } | Cause::MarkBusy);
        locked(&self.last_fault).clone().filter(lasts)
    }

    fn path(&self) -> PathBuf {
        self.dir.path.join(FENCE_MARK)
    }

    fn fault(&self, refusal: MarkFailure) -> Fault {
        let MarkFailure { cause, lock_file } = refusal;
        Fault { cause, path: lock_file.unwrap_or_else(|| self.path()).to_string_lossy().into() }
    }

    /// Takes part in a raise that has not begun: the mark that it finds is not below any fence that
    /// the name had. Returns that mark, once there is one that is high enough for the need.
    fn raised_for(&self, need: Need) -> Result<u64, Fault> {
        let mut raises = locked(&self.raises);
        raises.needs.push(need);
        let raise = Arc::clone(&raises.collecting);
        loop {
            if let Some(done) = raise.get() {
                return done.clone();
            }
            if raises.is_running {
                raises = self.raised.wait(raises).unwrap_or_else(PoisonError::into_inner);
                continue;
            }
            raises.is_running = true;
            raises.collecting = Arc::default();
            let needs = std::mem::take(&mut raises.needs);
            drop(raises);
            let done = self.raise(&needs).map_err(|refusal| self.fault(refusal));
            *locked(&self.last_fault) = done.clone().err();
            raises = locked(&self.raises);
            raises.is_running = false;
            raise.set(done).expect("a raise is made once");
            self.raised.notify_all();
        }
    }

    /// Raises the mark as far as is needed. Returns what it was.
    fn raise(&self, needs: &[Need]) -> Result<u64, MarkFailure> {
        let path = self.path();
        let mut used = locked(&self.used);
        let LockedFile(file) = &self.lock(used.as_ref())?;
        let id = FileId::from(&fstat(&file.0).map_err(system(Operation::Stat))?);
        match lstat(&path) {
            Ok(stat) if FileId::from(&stat) == id => {}
            Ok(_) => return Err(Cause::MarkReplaced.into()),
            Err(Errno::ENOENT) => return Err(Cause::MarkMissing.into()),
            Err(errno) => return Err(system(Operation::Stat)(errno).into()),
        }
        if used.as_ref().is_some_and(|used| used.id != id) {
            return Err(Cause::MarkReplaced.into());
        }
        let read = |place| read_copy(file, place).map_err(failed(Operation::Read));
        let copies = [read(0)?, read(SECOND_COPY)?];
        let is_new = file.metadata().map_err(failed(Operation::Stat))?.len() == 0;
        let mark = match copies.iter().filter_map(|copy| *copy).max() {
            Some(mark) => mark,
            None if is_new => self.start()?,
            None => return Err(Cause::ForeignMark.into()),
        };
        let known = self.known.load(Ordering::SeqCst);
        if mark < known {
            return Err(if is_new { Cause::MarkMissing } else { Cause::MarkReplaced }.into());
        }
        if is_new {
            // A daemon that finds something in the file relies on it surviving a loss of power.
            self.keep(file).map_err(failed(Operation::Write))?;
        }
        let reservations = needs.iter().filter_map(|need| Reservation::after(need.last, mark, need.count).ok());
        let needed = reservations.map(|reservation| reservation.mark).max().unwrap_or(mark);
        if needed > mark {
            let place = if copies[0] < copies[1] { 0 } else { SECOND_COPY };
            file.write_all_at(text(needed).as_bytes(), place).map_err(failed(Operation::Write))?;
        }
        // Even if another process wrote the number: it may have died before that was on the disk.
        if needed > known {
            file.sync_all().map_err(failed(Operation::Write))?;
        }
        // The note is there only if the mark has a number.
        if used.is_none() && needed > 0 {
            self.write_note()?;
            *used = Some(Used { id, file: self.is_local().then(|| Arc::clone(file)) });
        }
        self.known.fetch_max(needed, Ordering::SeqCst);
        Ok(mark)
    }

    /// The file of the mark, locked. Creates it if there never was one.
    fn lock(&self, used: Option<&Used>) -> Result<LockedFile, MarkFailure> {
        let file = match used {
            Some(Used { file: Some(file), .. }) => Arc::clone(file),
            _ => Arc::new(self.open(used)?),
        };
        let wait_ms = match self.dir.is_remote {
            _ if now_ms() < self.paused_until_ms.load(Ordering::SeqCst) => MARK_WAIT_MS_MIN,
            // A raise takes several calls to the server.
            true => FENCE_WAIT_MS_MAX,
            false => MARK_WAIT_MS_MAX,
        };
        let locked = poll(wait_ms, &PAUSE_MS, || file.lock_range(Mode::Exclusive, ALL));
        let paused_until_ms = if matches!(locked, Ok(false)) { now_ms() + MARK_WAIT_MS_MAX } else { 0 };
        self.paused_until_ms.store(paused_until_ms, Ordering::SeqCst);
        if locked.map_err(failed(Operation::Lock))? { Ok(LockedFile(file)) } else { Err(Cause::MarkBusy.into()) }
    }

    fn open(&self, used: Option<&Used>) -> Result<SharedFile, MarkFailure> {
        if let Some(file) = if_exists(self.dir.open(FENCE_MARK)).map_err(failed(Operation::Open))? {
            return Ok(file);
        }
        if used.is_some() {
            return Err(Cause::MarkMissing.into());
        }
        self.create()
    }

    /// Creates the file of a mark that was not found, unless fences were granted.
    fn create(&self) -> Result<SharedFile, MarkFailure> {
        if let Err(failure) = self.start() {
            // Another daemon may have created it and granted the first fence meanwhile.
            return if_exists(self.dir.open(FENCE_MARK)).map_err(failed(Operation::Open))?.ok_or(failure);
        }
        Ok(self.dir.create_file(FENCE_MARK).map_err(failed(Operation::Create))?.0)
    }

    /// What a mark without a number starts from, unless there is a witness that fences were
    /// granted.
    fn start(&self) -> Result<u64, MarkFailure> {
        for directory in [&self.dir.lock_directory, &self.dir.path] {
            if_exists(refresh(CWD, directory)).map_err(failed(Operation::Stat))?;
        }
        match lstat(&self.dir.path.join(FENCE_NOTE)) {
            Err(Errno::ENOENT) => {}
            Ok(_) => return Err(Cause::MarkMissing.into()),
            Err(errno) => return Err(system(Operation::Stat)(errno).into()),
        }
        for entry in fs::read_dir(&self.dir.lock_directory).map_err(failed(Operation::Read))? {
            let entry = entry.map_err(failed(Operation::Read))?;
            if !entry.file_name().as_bytes().ends_with(self.suffix.as_bytes()) {
                continue;
            }
            let Some(metadata) = if_exists(entry.metadata()).map_err(failed(Operation::Stat))? else { continue };
            if metadata.is_file() {
                match content_of(&entry.path(), metadata.len(), self.dir.open_flags) {
                    Ok(Content::Fence(_)) => {
                        return Err(MarkFailure { cause: Cause::FenceAboveMark, lock_file: Some(entry.path()) });
                    }
                    // It was deleted meanwhile, or no daemon of this user could lock it.
                    Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied) => {}
                    content => drop(content.map_err(failed(Operation::Read))?),
                }
            }
        }
        Ok(0)
    }

    /// Makes sure that the file of the mark is still there after a loss of power.
    fn keep(&self, file: &SharedFile) -> io::Result<()> {
        file.sync_all()?;
        sync_directory(&self.dir.path).and_then(|()| sync_directory(&self.dir.lock_directory))
    }

    /// Writes down, for later processes, that fences were granted.
    fn write_note(&self) -> Result<(), Cause> {
        let written = || {
            let file = match self.dir.folder()?.create_new(FENCE_NOTE, self.dir.file_mode()?) {
                Err(error) if error.kind() == ErrorKind::AlreadyExists => return Ok(()),
                file => file?,
            };
            file.write_all_at(NOTE.as_bytes(), 0)?;
            file.sync_all()?;
            sync_directory(&self.dir.path)
        };
        written().map_err(failed(Operation::Create))
    }
}

fn failed(operation: Operation) -> impl Fn(io::Error) -> Cause {
    move |error| Cause::io(operation, &error)
}

fn system(operation: Operation) -> impl Fn(Errno) -> Cause {
    move |errno| Cause::System { operation, errno: errno as i32 }
}

/// A copy of the mark; none if the file ends before it, or its text is torn. A copy that cannot be
/// read is an error: it may be the higher one.
fn read_copy(file: &SharedFile, place: u64) -> io::Result<Option<u64>> {
    let mut bytes = [0; TEXT_BYTES];
    let is_whole = file.fill(&mut bytes, place)?;
    Ok(match content(&bytes) {
        Content::Fence(mark) if is_whole => Some(mark),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::time::Duration;

    use super::*;
    use crate::daemon::storage::mount::Mount;
    use crate::daemon::storage::ofd_lock;

    const LOCK_FILE: &CStr = c"a.lck";

    impl Mark {
        fn next(&self, last: Option<u64>, lock_file: &CStr) -> Result<u64, Fault> {
            self.reserve(last, 1, lock_file).map(|reservation| reservation.first)
        }
    }

    struct Directory(tempfile::TempDir);

    impl Directory {
        fn new() -> Self {
            Self(tempfile::tempdir().unwrap())
        }

        /// As a process sees the mark that has just started.
        fn mark(&self) -> Mark {
            self.mark_on(false)
        }

        fn mark_on(&self, is_remote: bool) -> Mark {
            let mut dir = DaemonDir::new(self.0.path(), &Mount::Local);
            dir.is_remote = is_remote;
            Mark::new(dir, ".lck")
        }

        fn path(&self) -> PathBuf {
            self.mark().path()
        }

        fn note(&self) -> PathBuf {
            self.path().with_file_name(FENCE_NOTE)
        }

        /// Sets the mark in its file.
        fn set(&self, number: u64) {
            fs::create_dir_all(self.path().parent().unwrap()).unwrap();
            fs::write(self.path(), text(number)).unwrap();
        }
    }

    /// A copy that is not there is none; one that cannot be read may be the higher one.
    #[test]
    fn a_copy_that_cannot_be_read() {
        let directory = Directory::new();
        directory.set(7);
        let file = SharedFile(File::open(directory.path()).unwrap());
        assert_eq!(read_copy(&file, 0).unwrap(), Some(7));
        assert_eq!(read_copy(&file, SECOND_COPY).unwrap(), None);
        let unreadable = SharedFile(File::open(directory.0.path()).unwrap());
        assert_eq!(read_copy(&unreadable, 0).unwrap_err().raw_os_error(), Some(Errno::EISDIR as i32));
    }

    #[track_caller]
    fn refused(mark: &Mark, last: Option<u64>) -> Cause {
        let fault = mark.next(last, LOCK_FILE).unwrap_err();
        let file = if fault.cause == Cause::FenceAboveMark { "a.lck" } else { ".distrilock/fence" };
        assert!(fault.path.ends_with(file), "{fault}");
        fault.cause
    }

    /// Fences increase although lock files come and go, each daemon opens the mark again, and one
    /// of its copies is torn.
    #[test]
    fn the_mark_stays_above() {
        let directory = Directory::new();
        let mut highest = 0;
        for round in 0..200_u64 {
            let mark = directory.mark();
            let mut last = None;
            for _ in 0..round % 7 {
                let fence = mark.next(last, LOCK_FILE).unwrap();
                assert!(fence > highest, "{fence} after {highest}");
                (highest, last) = (fence, Some(fence));
            }
            if round == 100 {
                let file = File::options().write(true).open(directory.path()).unwrap();
                let copy = |place: &u64| read_copy(&SharedFile(File::open(directory.path()).unwrap()), *place).unwrap();
                let lower = [0, SECOND_COPY].into_iter().min_by_key(copy);
                file.write_all_at(b"torn", lower.unwrap()).unwrap();
            }
        }
        fs::write(directory.path(), "not ours").unwrap();
        assert_eq!(refused(&directory.mark(), None), Cause::ForeignMark);
    }

    /// Another daemon grants the first fence after this one has found no mark.
    #[test]
    fn a_mark_that_has_just_been_created_is_not_missing() {
        let directory = Directory::new();
        assert_eq!(directory.mark().next(None, LOCK_FILE), Ok(1));
        let file = directory.mark().create().map_err(|failure| failure.cause).unwrap();
        assert_eq!(read_copy(&file, SECOND_COPY).unwrap(), Some(1));
    }

    /// At the highest numbers fences are refused, and nothing is written.
    #[test]
    fn the_end_of_the_numbers() {
        let directory = Directory::new();
        for number in [u64::MAX, u64::MAX - 1, u64::MAX - 63] {
            directory.set(number);
            for last in [None, Some(number), Some(number - 1), Some(7)] {
                assert_eq!(refused(&directory.mark(), last), Cause::MarkAtEnd, "{number} {last:?}");
            }
            assert_eq!(fs::read(directory.path()).unwrap(), text(number).as_bytes());
        }
        directory.set(u64::MAX - 64);
        assert_eq!(directory.mark().next(None, LOCK_FILE), Ok(u64::MAX - 63));
    }

    /// A lock file with a higher number than the mark is not believed, and does not raise it.
    #[test]
    fn a_fence_above_the_mark() {
        let directory = Directory::new();
        let mark = directory.mark();
        assert_eq!(mark.next(None, LOCK_FILE), Ok(1));
        for last in [2, 1 << 53, u64::MAX] {
            assert_eq!(refused(&mark, Some(last)), Cause::FenceAboveMark);
        }
        assert_eq!(mark.next(None, LOCK_FILE), Ok(2));
        assert_eq!(mark.next(Some(2), LOCK_FILE), Ok(3));
    }

    /// The mark is deleted, emptied, replaced or set back while a daemon runs: no fence is granted
    /// that needs it, and no new mark is made.
    #[test]
    fn damage_while_a_daemon_runs() {
        type Damage = fn(&Directory);
        let damages: [(Damage, Cause); 4] = [
            (|directory| fs::remove_file(directory.path()).unwrap(), Cause::MarkMissing),
            (|directory| fs::write(directory.path(), "").unwrap(), Cause::MarkMissing),
            (|directory| directory.set(3), Cause::MarkReplaced),
            (
                |directory| {
                    let other = directory.path().with_extension("new");
                    fs::write(&other, text(1 << 40)).unwrap();
                    fs::rename(other, directory.path()).unwrap();
                },
                Cause::MarkReplaced,
            ),
        ];
        for (damage, cause) in damages {
            let directory = Directory::new();
            let mark = directory.mark();
            for fence in 1..10 {
                assert_eq!(mark.next(None, LOCK_FILE), Ok(fence));
            }
            damage(&directory);
            assert_eq!(refused(&mark, None), cause);
            assert_eq!(refused(&mark, None), cause, "still");
            // A network file system is asked for the file each time.
            let mark = directory.mark_on(true);
            if cause == Cause::MarkMissing {
                assert_eq!(refused(&mark, None), cause, "a witness is left");
            }
        }
    }

    /// `.distrilock/` is deleted with all that is in it, and created again.
    #[test]
    fn the_folder_is_deleted_while_a_daemon_runs() {
        for is_remote in [false, true] {
            let directory = Directory::new();
            let mark = directory.mark_on(is_remote);
            assert_eq!(mark.next(None, LOCK_FILE), Ok(1));
            fs::remove_dir_all(directory.path().parent().unwrap()).unwrap();
            assert_eq!(refused(&mark, None), Cause::MarkMissing);
            assert_eq!(refused(&mark, Some(1)), Cause::MarkMissing);
            assert!(!directory.path().exists());
        }
    }

    /// The mark is missing at start: the note, or a lock file with a fence, shows that there was
    /// one. Without any of them fences start at 1.
    #[test]
    fn witnesses() {
        let directory = Directory::new();
        assert_eq!(directory.mark().next(None, LOCK_FILE), Ok(1));
        fs::remove_file(directory.path()).unwrap();
        assert_eq!(refused(&directory.mark(), None), Cause::MarkMissing);
        assert!(!directory.mark().exists(), "no new mark is made");
        fs::remove_file(directory.note()).unwrap();
        let lock_file = directory.0.path().join("a.lck");
        fs::write(&lock_file, text(1)).unwrap();
        assert_eq!(refused(&directory.mark(), None), Cause::FenceAboveMark);
        // These have never had a fence, or are no lock files.
        fs::write(&lock_file, &text(1)[..30]).unwrap();
        fs::write(directory.0.path().join("b.lck"), "foreign").unwrap();
        fs::write(directory.0.path().join("fence"), text(9)).unwrap();
        assert_eq!(directory.mark().next(None, LOCK_FILE), Ok(1));
    }

    /// A directory in which an earlier version has granted fences gets its note.
    #[test]
    fn an_earlier_version_left_no_note() {
        let directory = Directory::new();
        directory.set(41);
        assert_eq!(directory.mark().next(None, LOCK_FILE), Ok(42));
        assert!(directory.note().exists());
        fs::remove_file(directory.path()).unwrap();
        assert_eq!(refused(&directory.mark(), None), Cause::MarkMissing);
    }

    /// Threads that need a higher mark while it cannot be locked wait together, not one after the
    /// other, and share a raise.
    #[test]
    fn a_raise_is_shared() {
        const THREADS: u64 = 40;
        let directory = Directory::new();
        let mark = directory.mark();
        assert_eq!(mark.next(None, LOCK_FILE), Ok(1));
        let together = |last| {
            std::thread::scope(|scope| {
                let threads: Vec<_> = (0..THREADS).map(|_| scope.spawn(|| mark.next(last, LOCK_FILE))).collect();
                threads.into_iter().map(|thread| thread.join().unwrap()).collect::<Vec<_>>()
            })
        };
        let file = File::options().write(true).open(directory.path()).unwrap();
        assert_eq!(ofd_lock::set(&file, Some(Mode::Exclusive), ALL), Ok(true));
        let begun = std::time::Instant::now();
        let fences = together(None);
        assert!(fences.iter().all(|fence| fence.as_ref().is_err_and(|fault| fault.cause == Cause::MarkBusy)));
        assert!(begun.elapsed() > Duration::from_millis(MARK_WAIT_MS_MAX / 2), "they did not wait");
        let alone = THREADS * MARK_WAIT_MS_MAX;
        assert!(begun.elapsed() < Duration::from_millis(alone), "each waited by itself: {:?}", begun.elapsed());
        drop(file);
        let fences = together(None);
        let highest = fences.iter().map(|fence| *fence.as_ref().unwrap()).max().unwrap();
        assert!((2..=1 + THREADS).contains(&highest), "{fences:?}");
        assert_eq!(mark.next(None, LOCK_FILE), Ok(highest + 1), "the mark was as high as that");
    }
}
