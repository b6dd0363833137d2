//! The keeper: a second process that shares the daemon's table of descriptors (clone(2),
//! CLONE_FILES), so that none of them is closed when the daemon dies
//! (docs/internals/decisions/0034).
//!
//! The daemon [`tag`]s the descriptors that matter, in memory that both processes share: that takes
//! no system call. The keeper sleeps until the daemon is gone, and then gets the tagged
//! descriptors. This crate does not know what a tag means, and has all unsafe code of the daemon.

mod peek;

use std::fs;
use std::io;
use std::num::NonZeroUsize;
use std::os::fd::{FromRawFd, OwnedFd, RawFd};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};

use nix::errno::Errno;
use nix::libc;
use nix::sched::{CloneFlags, clone};
use nix::sys::mman::{MapFlags, ProtFlags, mmap_anonymous, mprotect};
use nix::sys::prctl;
use nix::sys::signal::{SigSet, SigmaskHow, Signal, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{Pid, getpid, getppid, setpgid};

pub use peek::{PeekMode, set_peek_mode};

/// The most descriptors that can have a tag. Only pages with tags take memory.
const DESCRIPTORS_MAX: usize = 1 << 24;

/// The keeper's stack. It neither recurses nor keeps large values there.
const STACK_BYTES: usize = 512 << 10;

/// The inaccessible memory below the stack: whole pages, on every CPU architecture.
const GUARD_BYTES: usize = 256 << 10;

/// The tag of a descriptor that has none.
const NO_TAG: u32 = 0;

/// The memory that both processes share.
#[derive(Clone, Copy)]
struct Table {
    /// No descriptor from this one on has ever had a tag.
    used: &'static AtomicUsize,
    /// The tags, by the numbers of the descriptors.
    tags: &'static [AtomicU32],
}

/// Set when the keeper is started.
static TABLE: OnceLock<Table> = OnceLock::new();

/// Marks a descriptor for the keeper. If this process dies, the keeper gets the tagged descriptors
/// with their tags, and closes all others. Tagging writes shared memory, and takes no system call.
///
/// The tag 0 removes a tag. Do that before the descriptor is closed: its number will be reused.
/// This does nothing without a keeper, or for a descriptor beyond the limit with which the keeper
/// was started.
#[inline]
pub fn tag(descriptor: RawFd, tag: u32) {
    let Some(table) = TABLE.get() else {
        return;
    };
    let Ok(number) = usize::try_from(descriptor) else {
        return;
    };
    let Some(entry) = table.tags.get(number) else {
        return;
    };
    // The plain load spares most calls a write to memory that all threads use.
    if number >= table.used.load(Ordering::Relaxed) {
        table.used.fetch_max(number + 1, Ordering::Relaxed);
    }
    // The keeper reads only after the daemon's end, which orders everything.
    entry.store(tag, Ordering::Relaxed);
}

/// Returns the descriptors that are [tagged](tag) to stay open if the daemon dies, in ascending
/// order, each with its tag. When it ends, the daemon leaves the keeper running only if there are
/// any. The keeper learns from them what it has inherited.
pub fn tags() -> impl Iterator<Item = (RawFd, u32)> {
    let entries = match TABLE.get() {
        Some(table) => &table.tags[..table.used.load(Ordering::Relaxed)],
        None => &[],
    };
    let all = (0..).zip(entries).map(|(number, tag)| (number, tag.load(Ordering::Relaxed)));
    all.filter(|(_, tag)| *tag != NO_TAG)
}

/// The keeper, as the daemon knows it. If this is dropped, the keeper lives on.
#[derive(Debug)]
pub struct Keeper(Pid);

/// The descriptors of a daemon that has died.
#[derive(Debug)]
pub struct Inherited {
    /// Those with a tag, in ascending order.
    pub tagged: Vec<(OwnedFd, u32)>,
    /// All others but standard error. They are closed when this is dropped.
    pub untagged: Untagged,
}

/// The descriptors of a dead daemon that have no tag.
#[derive(Debug)]
pub struct Untagged {
    /// The numbers that must stay open, in ascending order: the tagged ones, and standard error.
    spared: Vec<RawFd>,
    /// The limit of descriptors with which the keeper was started.
    descriptors_max: RawFd,
}

impl Keeper {
    /// Starts the keeper: a process that shares this one's table of descriptors, so that files stay
    /// open and locked if this one dies. It has a process group of its own and blocks all signals.
    /// It calls `prepare` at once, and `keep` when this process has ended. Descriptors below
    /// `descriptors_max` can have tags from now on.
    ///
    /// The process must have one thread: as after fork(2), the keeper has a copy of every mutex,
    /// and of whatever another thread has half written.
    ///
    /// # Errors
    /// EDEADLK if the process has other threads, and EEXIST if there is a keeper already. Others if
    /// /proc does not show the threads, or the system refuses the memory or the process.
    pub fn start(descriptors_max: u64, prepare: fn(), keep: fn(Inherited)) -> Result<Self, Errno> {
        let thread_count = numbered_entries("/proc/self/task")?.len();
        if thread_count != 1 {
            return Err(Errno::EDEADLK);
        }
        let tag_count = usize::try_from(descriptors_max).unwrap_or(usize::MAX).min(DESCRIPTORS_MAX);
        let table = Table::map(tag_count)?;
        if TABLE.set(table).is_err() {
            return Err(Errno::EEXIST);
        }

        let daemon = getpid();
        let keeper_main = move || {
            run_keeper(daemon, tag_count, prepare, keep);
            0
        };
        let stack = map_stack()?;
        // The keeper inherits the mask, so there is no moment at which a signal could end it.
        let daemon_mask = SigSet::all().thread_swap_mask(SigmaskHow::SIG_SETMASK)?;
        // SAFETY: Without CLONE_VM the keeper runs on a copy of the memory and the stack, which no
        // other thread is changing: there is none, as checked above. The keeper touches no
        // descriptor of the daemon while that lives.
        let cloned = unsafe { clone(Box::new(keeper_main), stack, CloneFlags::CLONE_FILES, Some(libc::SIGCHLD)) };
        // The daemon gets its own mask back even if there is no keeper.
        daemon_mask.thread_set_mask()?;
        cloned.map(Self)
    }

    /// Returns the process ID of the keeper.
    #[must_use]
    pub fn pid(&self) -> i32 {
        self.0.as_raw()
    }

    /// Returns the keeper if it still lives. The daemon polls this to notice that it has lost that
    /// protection. A keeper that has ended is reaped, and must then be given up: another process
    /// may get its number.
    #[must_use]
    pub fn if_alive(self) -> Option<Self> {
        match waitpid(self.0, Some(WaitPidFlag::WNOHANG)) {
            Ok(WaitStatus::StillAlive) => Some(self),
            _ => None,
        }
    }

    /// Kills the keeper, and waits for its end. The daemon does this when no holder is left to
    /// protect, so that its files are closed as soon as it exits.
    pub fn dismiss(self) {
        // It is a child that nobody has waited for, so its number is still its own.
        if kill(self.0, Signal::SIGKILL).is_ok() {
            while waitpid(self.0, None) == Err(Errno::EINTR) {}
        }
    }
}

/// Runs the keeper. It calls `prepare`, sleeps until the daemon has ended, and then passes the
/// daemon's descriptors to `keep`.
fn run_keeper(daemon: Pid, tag_count: usize, prepare: fn(), keep: fn(Inherited)) {
    // A signal to the daemon's process group must not reach the keeper. If this fails, the keeper
    // still protects against all other deaths.
    let _ = setpgid(Pid::from_raw(0), Pid::from_raw(0));
    prepare();
    // After an error the daemon may still live, so its descriptors must not be touched.
    if await_end_of(daemon).is_ok() {
        let descriptors_max = RawFd::try_from(tag_count).unwrap_or(RawFd::MAX);
        keep(inherit(descriptors_max));
    }
}

impl Table {
    /// Maps a table with room for `tag_count` tags, which a child process will share. Through it
    /// the daemon marks, without a system call, which descriptors that child has to keep open after
    /// a crash. The counter `used` comes first, and the tags follow it.
    fn map(tag_count: usize) -> Result<Self, Errno> {
        let bytes = size_of::<AtomicUsize>() + tag_count * size_of::<AtomicU32>();
        let bytes = NonZeroUsize::new(bytes).ok_or(Errno::EINVAL)?;
        let access = ProtFlags::PROT_READ | ProtFlags::PROT_WRITE;
        let flags = MapFlags::MAP_SHARED | MapFlags::MAP_NORESERVE;
        // SAFETY: A new mapping at an address of the kernel's choice replaces nothing.
        let start = unsafe { mmap_anonymous(None, bytes, access, flags) }?.cast::<AtomicUsize>();
        // SAFETY: The mapping is aligned to a page, large enough, filled with zeros, never
        // unmapped, and used only through these atomics.
        let used = unsafe { start.as_ref() };
        // SAFETY: The same holds for the tags. They fill the rest of the mapping, and the end of an
        // `AtomicUsize` is aligned for an `AtomicU32`.
        let tags = unsafe { std::slice::from_raw_parts(start.add(1).cast::<AtomicU32>().as_ptr(), tag_count) };
        Ok(Self { used, tags })
    }
}

/// Maps a stack for the keeper, since clone(2) needs one from its caller. Inaccessible memory lies
/// below it, so that an overflow ends the keeper instead of overwriting other memory.
fn map_stack() -> Result<&'static mut [u8], Errno> {
    let bytes = NonZeroUsize::new(GUARD_BYTES + STACK_BYTES).ok_or(Errno::EINVAL)?;
    let flags = MapFlags::MAP_PRIVATE | MapFlags::MAP_STACK;
    // SAFETY: A new mapping at an address of the kernel's choice replaces nothing.
    let guard = unsafe { mmap_anonymous(None, bytes, ProtFlags::PROT_NONE, flags) }?;
    // SAFETY: The mapping is longer than `GUARD_BYTES`.
    let stack = unsafe { guard.byte_add(GUARD_BYTES) };
    // SAFETY: This range is the rest of the new mapping, which nothing else uses.
    unsafe { mprotect(stack, STACK_BYTES, ProtFlags::PROT_READ | ProtFlags::PROT_WRITE) }?;
    // SAFETY: The range is accessible, filled with zeros, never unmapped, and has no other
    // reference.
    Ok(unsafe { std::slice::from_raw_parts_mut(stack.cast().as_ptr(), STACK_BYTES) })
}

/// Lists the numbers of the threads or descriptors in a directory of /proc. They show whether the
/// process has a single thread, and so may be cloned, and how far descriptors have to be closed.
fn numbered_entries(directory: &str) -> Result<Vec<i32>, Errno> {
    let mut numbers = Vec::new();
    for entry in fs::read_dir(directory).map_err(errno_of)? {
        let name = entry.map_err(errno_of)?.file_name();
        if let Some(name) = name.to_str()
            && let Ok(number) = name.parse()
        {
            numbers.push(number);
        }
    }
    Ok(numbers)
}

/// The errno of an error, or EIO if it has none.
fn errno_of(error: io::Error) -> Errno {
    Errno::try_from(error).unwrap_or(Errno::EIO)
}

/// Sleeps until the daemon, which is this process's parent, has ended. Only then may this process,
/// the keeper, touch the descriptors that the two share. It waits by a signal and opens no
/// descriptor, since the table of descriptors is still the daemon's.
fn await_end_of(daemon: Pid) -> Result<(), Errno> {
    prctl::set_pdeathsig(Signal::SIGUSR1)?;
    // The signal comes each time a thread ends that was the parent, but the parent changes only
    // with the last of them (PR_SET_PDEATHSIG(2const)). The first test also finds a daemon that
    // ended before the signal was asked for.
    while getppid() == daemon {
        SigSet::from(Signal::SIGUSR1).wait()?;
    }
    Ok(())
}

/// Takes ownership of the dead daemon's descriptors, and separates those that it has tagged to stay
/// open from the rest. The tagged ones include the lock files, which must stay locked until their
/// holders have stopped. Call it only once, in the keeper, after the daemon has ended.
fn inherit(descriptors_max: RawFd) -> Inherited {
    let mut tagged = Vec::new();
    let mut spared = vec![libc::STDERR_FILENO];
    for (number, tag) in tags() {
        if !is_open(number) {
            continue;
        }
        // SAFETY: The descriptor is open, `tags` yields it only once, and its owner has died with
        // the daemon.
        let descriptor = unsafe { OwnedFd::from_raw_fd(number) };
        tagged.push((descriptor, tag));
        spared.push(number);
    }
    spared.sort_unstable();
    Inherited { tagged, untagged: Untagged { spared, descriptors_max } }
}

/// Returns whether a descriptor with this number is open. A tag is only a number in shared memory,
/// so this is checked before the number becomes an `OwnedFd`.
fn is_open(number: RawFd) -> bool {
    // SAFETY: F_GETFD only asks whether a number is in use.
    let flags = unsafe { libc::fcntl(number, libc::F_GETFD) };
    flags >= 0
}

impl Drop for Untagged {
    /// Closes the dead daemon's descriptors, except the spared ones that this process still needs
    /// to protect its holders. The kernel has not closed them, because this process shares them.
    /// One call closes each range between two spared ones.
    fn drop(&mut self) {
        let mut first = 0;
        for end in self.spared.iter().copied().chain([self.descriptors_max]) {
            if first < end {
                // SAFETY: Their owners have died with the daemon, and the copies of those in this
                // process are never used or dropped.
                let result = unsafe { libc::syscall(libc::SYS_close_range, first, end - 1, 0) };
                if result != 0 {
                    self.close_one_by_one();
                    return;
                }
            }
            first = end.saturating_add(1);
        }
    }
}

impl Untagged {
    /// Closes all descriptors but the spared ones without close_range(2), which Linux has only
    /// since 5.9.
    fn close_one_by_one(&self) {
        // The limit may be millions, so this stops at the highest open descriptor. The listing
        // needs a descriptor itself, and fails if all up to the limit are in use.
        let open = numbered_entries("/proc/self/fd").unwrap_or_default();
        let end = match open.iter().max() {
            Some(highest) => highest + 1,
            None => self.descriptors_max,
        };
        for number in 0..end {
            let is_spared = self.spared.binary_search(&number).is_ok();
            if !is_spared {
                // SAFETY: Its owner has died with the daemon, and only `drop` calls this.
                unsafe { libc::close(number) };
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Errno, Keeper};

    #[test]
    fn a_process_with_several_threads_gets_no_keeper() {
        let started = std::thread::spawn(|| Keeper::start(64, || {}, drop).map(Keeper::dismiss));
        assert_eq!(started.join().unwrap(), Err(Errno::EDEADLK));
    }
}
