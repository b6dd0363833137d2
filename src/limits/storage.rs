//! Limits on calls in the lock directory, which can hang if it is on a file server.
//!
//! A *fence* is the number that a grant carries, and that only increases for its name. The *mark*
//! is one file for all names, which keeps fences increasing when lock files are deleted.

/// Entries of `.distrilock/`, and of the history's directory, that a listing examines: anyone who
/// can write a directory can fill it.
pub(crate) const FOLDER_ENTRIES_MAX: usize = 16_384;

/// Threads that make file calls which may take long: all on a network file system, and those that
/// take a fence on a local one. When the server or the disk hangs, each requested name takes one,
/// and the others wait in a queue, which has one entry for each name at most. More threads would
/// only hang as well. Fences that wait for the mark share one raise, however many threads ask.
pub(crate) const STORAGE_THREADS_MAX: usize = 32;

/// How many of these threads delete released files at once. A deletion on a network file system
/// takes a dozen calls and a process, and thousands can become due at the same time.
pub(crate) const RETIRING_THREADS_MAX: usize = STORAGE_THREADS_MAX / 2;

/// How long a deletion on NFS may take before its process is killed, in milliseconds. One that
/// outlasted the lease could remove a file that another host has locked since. This is measured to
/// be safe with leases of 10 s and more. A third of the tolerated silence applies if that is less.
pub(crate) const UNLINK_MS_MAX: u64 = 3000;

/// How often to check whether a call that may take long takes too long, in milliseconds: the
/// precision of `--storage-timeout`.
pub(crate) const STORAGE_CHECK_MS: u64 = 250;

/// How long a daemon waits for the lock on the directory of a Unix socket, in milliseconds. Other
/// daemons hold that lock for far less than a millisecond, to bind or remove a socket. After this
/// time, some other program must have it, and the daemon goes on without it. Another daemon
/// could then mistake its new socket for an abandoned one (`daemon::process::bind`).
pub(crate) const SOCKET_FOLDER_WAIT_MS_MAX: u64 = 1000;

/// How long the lock directory may fail to say on which file system it is, in milliseconds, before
/// the daemon ends: a file server that restarts may refuse it for a while. A lack of resources does
/// not count.
pub(crate) const MOUNT_UNKNOWN_MS_MAX: u64 = if cfg!(test) { 100 } else { 60_000 };

/// How many held locks are probed in the background per second, to check that the file server still
/// has them: with 10 s between rounds, 1000 locks in each.
pub(crate) const PROBES_PER_SECOND_MAX: u64 = 100;

/// A lock that was held for this long on a local file system, in milliseconds, has its file checked
/// when it is released: if the file was deleted meanwhile, that is logged.
pub(crate) const CHECK_FILE_AFTER_MS: u64 = 1000;

/// How long taking a fence may wait for other processes that take one, in milliseconds, before a
/// request that does not wait is refused. Each of them needs a write or two to the disk, and a busy
/// disk may take hundreds of milliseconds for one. A request for slots keeps its turn meanwhile:
/// the engine's `DISTURBED_MS_MAX` is longer than this.
pub(crate) const FENCE_WAIT_MS_MAX: u64 = 2000;

/// How long raising the mark on a local file system may wait for another process that raises it, in
/// milliseconds. It concerns the fences of all names, and few fences in a hundred need it, so it is
/// shorter than [`FENCE_WAIT_MS_MAX`]: threads that wait cannot serve others. On a file server, a
/// raise takes several calls, so that longer limit applies.
pub(crate) const MARK_WAIT_MS_MAX: u64 = 500;

/// How long a raise waits for the mark, in milliseconds, if another wait has timed out in the last
/// [`MARK_WAIT_MS_MAX`]. The process that has the mark may be paused. Waiting requests keep trying,
/// and must not keep the threads from others for as long as that lasts.
pub(crate) const MARK_WAIT_MS_MIN: u64 = 10;

/// How many turns with a busy lock end in a pause, although no other process is seen to open its
/// file. They take a second, and serve a process that was waiting before the watch began.
pub(crate) const PAUSES_BEFORE_PRIVATE: u8 = 10;
