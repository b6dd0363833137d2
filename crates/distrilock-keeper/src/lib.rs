//! The keeper: a second process that shares the daemon's table of descriptors (clone(2),
//! CLONE_FILES), so that none of them is closed when the daemon dies
//! (docs/internals/decisions/0034).
//!
//! The daemon [`tag`]s the descriptors that matter, in memory that both processes share: that takes
//! no system call. The keeper sleeps until the daemon is gone, and then gets the tagged
//! descriptors. This crate does not know what a tag means, and has all unsafe code of the daemon.

mod peek;

use std::fs;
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

pub use peek::set_peeks_advance;

/// The most descriptors that can have a tag. Only pages with tags take memory.
const DESCRIPTORS_MAX: usize = 1 << 24;

/// The keeper's stack. It neither recurses nor keeps large values there.
const STACK_BYTES: usize = 512 << 10;

/// The inaccessible memory below the stack: whole pages, on every processor.
const GUARD_BYTES: usize = 256 << 10;

/// The memory that both processes share.
#[derive(Clone, Copy)]
struct Table {
    /// No descriptor from this one on has ever had a tag.
    used: &'static AtomicUsize,
    /// By the numbers of the descriptors; 0 is no tag.
    tags: &'static [AtomicU32],
}

static TABLE: OnceLock<Table> = OnceLock::new();

/// Gives a descriptor a tag, or takes it away (0). Take it away before the descriptor is closed.
/// Without a keeper this does nothing.
#[inline]
pub fn tag(descriptor: RawFd, tag: u32) {
    let (Some(table), Ok(number)) = (TABLE.get(), usize::try_from(descriptor)) else { return };
    let Some(entry) = table.tags.get(number) else { return };
    if number >= table.used.load(Ordering::Relaxed) {
        table.used.fetch_max(number + 1, Ordering::Relaxed);
    }
    // The keeper reads only after the daemon's end, which orders everything.
    entry.store(tag, Ordering::Relaxed);
}

/// The descriptors that have a tag, in ascending order, and their tags.
pub fn tags() -> impl Iterator<Item = (RawFd, u32)> {
    let entries = TABLE.get().map_or(&[][..], |table| &table.tags[..table.used.load(Ordering::Relaxed)]);
    (0..).zip(entries).map(|(number, tag)| (number, tag.load(Ordering::Relaxed))).filter(|(_, tag)| *tag != 0)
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
    /// The numbers that are not among them, in ascending order.
    spared: Vec<RawFd>,
    descriptors_max: RawFd,
}

impl Keeper {
    /// Starts the keeper, in a process group of its own and with all signals blocked. It calls
    /// `prepare` at once, and `keep` when this process has ended.
    ///
    /// The process must have one thread: as after fork(2), the keeper has a copy of every mutex,
    /// and of whatever another thread has half written.
    ///
    /// # Errors
    /// EDEADLK if the process has other threads, and EEXIST if there is a keeper already. Others if
    /// /proc does not show the threads, or the system refuses the memory or the process.
    pub fn start(descriptors_max: u64, prepare: fn(), keep: fn(Inherited)) -> Result<Self, Errno> {
        if numbered_entries("/proc/self/task")?.len() != 1 {
            return Err(Errno::EDEADLK);
        }
        let count = usize::try_from(descriptors_max).unwrap_or(usize::MAX).min(DESCRIPTORS_MAX);
        TABLE.set(Table::map(count)?).map_err(|_| Errno::EEXIST)?;
        let daemon = getpid();
        let life = move || {
            let _ = setpgid(Pid::from_raw(0), Pid::from_raw(0));
            prepare();
            if await_end_of(daemon).is_ok() {
                keep(inherit(RawFd::try_from(count).unwrap_or(RawFd::MAX)));
            }
            0
        };
        let stack = map_stack()?;
        let before = SigSet::all().thread_swap_mask(SigmaskHow::SIG_SETMASK)?;
        // SAFETY: Without CLONE_VM the keeper runs on a copy of the memory and the stack, which
        // no other thread is changing. It touches no descriptor of the daemon while that lives.
        let keeper = unsafe { clone(Box::new(life), stack, CloneFlags::CLONE_FILES, Some(libc::SIGCHLD)) };
        before.thread_set_mask()?;
        keeper.map(Self)
    }

    /// Its process.
    #[must_use]
    pub fn pid(&self) -> i32 {
        self.0.as_raw()
    }

    /// Returns the keeper if it still lives.
    #[must_use]
    pub fn if_alive(self) -> Option<Self> {
        (waitpid(self.0, Some(WaitPidFlag::WNOHANG)) == Ok(WaitStatus::StillAlive)).then_some(self)
    }

    /// Ends the keeper, so that the descriptors are closed with this process.
    pub fn dismiss(self) {
        // It is a child that nobody has waited for, so its number is still its own.
        if kill(self.0, Signal::SIGKILL).is_ok() {
            while waitpid(self.0, None) == Err(Errno::EINTR) {}
        }
    }
}

impl Table {
    fn map(count: usize) -> Result<Self, Errno> {
        let bytes =
            NonZeroUsize::new(size_of::<AtomicUsize>() + count * size_of::<AtomicU32>()).ok_or(Errno::EINVAL)?;
        let (access, flags) =
            (ProtFlags::PROT_READ | ProtFlags::PROT_WRITE, MapFlags::MAP_SHARED | MapFlags::MAP_NORESERVE);
        // SAFETY: A new mapping at an address of the kernel's choice replaces nothing.
        let start = unsafe { mmap_anonymous(None, bytes, access, flags) }?.cast::<AtomicUsize>();
        // SAFETY: The mapping is aligned to a page, large enough, filled with zeros, never
        // unmapped, and used only through these atomics.
        Ok(unsafe {
            Self { used: start.as_ref(), tags: std::slice::from_raw_parts(start.add(1).cast().as_ptr(), count) }
        })
    }
}

/// Maps a stack whose overflow ends the keeper instead of overwriting other memory.
fn map_stack() -> Result<&'static mut [u8], Errno> {
    let bytes = NonZeroUsize::new(GUARD_BYTES + STACK_BYTES).ok_or(Errno::EINVAL)?;
    // SAFETY: A new mapping at an address of the kernel's choice replaces nothing. The slice is its
    // accessible part, which is filled with zeros, never unmapped, and has no other reference.
    unsafe {
        let guard = mmap_anonymous(None, bytes, ProtFlags::PROT_NONE, MapFlags::MAP_PRIVATE | MapFlags::MAP_STACK)?;
        let stack = guard.byte_add(GUARD_BYTES);
        mprotect(stack, STACK_BYTES, ProtFlags::PROT_READ | ProtFlags::PROT_WRITE)?;
        Ok(std::slice::from_raw_parts_mut(stack.cast().as_ptr(), STACK_BYTES))
    }
}

/// Lists the threads or descriptors in a directory of /proc.
fn numbered_entries(directory: &str) -> Result<Vec<i32>, Errno> {
    let entries: Result<Vec<_>, _> = fs::read_dir(directory).and_then(Iterator::collect);
    let entries = entries.map_err(|error| Errno::try_from(error).unwrap_or(Errno::EIO))?;
    Ok(entries.iter().filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect())
}

/// Waits without opening a descriptor. The signal comes each time a thread ends that was the
/// parent; the parent changes only with the last of them (PR_SET_PDEATHSIG(2const)).
fn await_end_of(daemon: Pid) -> Result<(), Errno> {
    prctl::set_pdeathsig(Signal::SIGUSR1)?;
    while getppid() == daemon {
        SigSet::from(Signal::SIGUSR1).wait()?;
    }
    Ok(())
}

fn inherit(descriptors_max: RawFd) -> Inherited {
    // SAFETY: F_GETFD only asks whether a number is in use.
    let is_open = |number: RawFd| unsafe { libc::fcntl(number, libc::F_GETFD) } >= 0;
    let open: Vec<(RawFd, u32)> = tags().filter(|(number, _)| is_open(*number)).collect();
    let mut spared: Vec<RawFd> = open.iter().map(|(number, _)| *number).chain([libc::STDERR_FILENO]).collect();
    spared.sort_unstable();
    // SAFETY: Each is open and occurs once, and its owner has died with the daemon.
    let tagged = open.into_iter().map(|(number, tag)| (unsafe { OwnedFd::from_raw_fd(number) }, tag)).collect();
    Inherited { tagged, untagged: Untagged { spared, descriptors_max } }
}

impl Drop for Untagged {
    fn drop(&mut self) {
        let mut first = 0;
        for end in self.spared.iter().copied().chain([self.descriptors_max]) {
            // SAFETY: Their owners have died with the daemon, and the copies of those in this
            // process are never used or dropped.
            if first < end && unsafe { libc::syscall(libc::SYS_close_range, first, end - 1, 0) } != 0 {
                return self.close_one_by_one();
            }
            first = end.saturating_add(1);
        }
    }
}

impl Untagged {
    /// Stands in for close_range(2), which Linux has since 5.9.
    fn close_one_by_one(&self) {
        // The limit may be millions. The listing fails if all descriptors up to it are in use.
        let highest = numbered_entries("/proc/self/fd").ok().and_then(|open| open.into_iter().max());
        for number in 0..highest.map_or(self.descriptors_max, |highest| highest + 1) {
            if self.spared.binary_search(&number).is_err() {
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
