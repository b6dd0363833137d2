//! What the keeper does when the daemon has died: it tells the holders, and keeps their locks until
//! they have stopped (docs/internals/decisions/0034). `distrilock-keeper` has the process itself.
//!
//! The daemon's side is here as well: it starts and watches the keeper, and prepares the lock
//! directory for the case that both are killed.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::Duration;

use distrilock_engine::time::{Millis, Moment};
use nix::errno::Errno;
use nix::libc::POLLRDHUP;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::prctl::set_name;
use nix::sys::signal::{SigSet, Signal};
use nix::sys::socket::{Shutdown, UnixAddr, getsockname, getsockopt, shutdown, sockopt};
use nix::unistd::alarm;

use crate::base::clock::{self, until_next_second};
use crate::base::omit::is_omitted;
use crate::base::spawn;
use crate::daemon::locks::Locks;
use crate::daemon::shared::Shared;
use crate::daemon::storage::keeper_file::Crashed;
use crate::daemon::storage::keeper_tag::Kept;
use crate::daemon::storage::kept_file::{InRoster, KeptFile, KeptLock};
use crate::daemon::storage::{daemon_dir, leave_as_keeper, roster};
use crate::daemon::telemetry::problem::{Problem, RecordedProblems};
use crate::settings::Settings;
use crate::systemd::ids;
use distrilock_keeper::Inherited;

/// The keeper's name in the process table. It is not the daemon's, so that killall(1), pkill(1) and
/// pidof(8) do not find both.
const NAME: &std::ffi::CStr = c"lock-keeper";

/// The field of /proc/self/stat that follows the name of the command (proc_pid_stat(5)).
const STAT_FIELD_AFTER_NAME: usize = 3;

/// The field with the address at which the arguments start. The next one has their end.
const STAT_FIELD_ARGUMENTS_START: usize = 48;

/// If a call to a file server hangs, an alarm kills the keeper this many seconds after its time.
const ALARM_LATER_S: u32 = 2;

/// How often the keeper checks whether an administrator has ended a delay, in milliseconds.
const KICK_POLL_MS: u64 = 250;

const PAUSE_AFTER_ERROR: Duration = Duration::from_millis(100);

/// The keeper, as the daemon knows it. When this is dropped, the keeper ends unless it has
/// something to do.
pub(super) struct Keeper {
    /// `None` if it was never started, or has ended.
    process: Option<distrilock_keeper::Keeper>,
    /// Why the system has refused to start it.
    refusal: Option<Errno>,
}

impl Keeper {
    /// Starts the [keeper](distrilock_keeper), unless lock delays are off. This process must have
    /// one thread. If the system refuses, the daemon runs without a keeper, and
    /// [`watch`](Self::watch) reports that.
    pub(super) fn start(settings: &Settings, descriptors_max: u64) -> Self {
        if settings.lock_delay_ms() == 0 || is_omitted("keeper") {
            return Self { process: None, refusal: None };
        }
        match distrilock_keeper::Keeper::start(descriptors_max, rename_process, keep_locks) {
            Ok(process) => Self { process: Some(process), refusal: None },
            Err(errno) => Self { process: None, refusal: Some(errno) },
        }
    }

    /// Logs and records a problem if the keeper could not be started, or as soon as it is killed.
    /// This never returns, because the daemon goes on serving without a keeper.
    pub(super) async fn watch(&mut self, problems: &RecordedProblems) -> ! {
        if let Some(why) = self.await_failure().await {
            tracing::error!(
                MESSAGE_ID = ids::NO_KEEPER,
                "if this daemon dies, daemons of earlier releases grant its locks while their holders still work, \
                 since {why}; {}",
                Problem::NoKeeper.remedy()
            );
            problems.set(Problem::NoKeeper, Some(why));
        }
        std::future::pending().await
    }

    /// Waits until the daemon lacks the keeper that it should have, and returns why, for the log.
    /// Returns `None` at once if there is no keeper to wait for.
    ///
    /// It polls once a second. A handler for SIGCHLD would interrupt the calls of other threads
    /// each time a child process ends that was started to delete a file.
    async fn await_failure(&mut self) -> Option<String> {
        if let Some(errno) = self.refusal {
            return Some(format!("it cannot start a keeper: {}", io::Error::from(errno)));
        }
        loop {
            let process = self.process.take()?;
            self.process = process.if_alive();
            if self.process.is_none() {
                return Some("its keeper was killed".to_owned());
            }
            tokio::time::sleep(until_next_second()).await;
        }
    }

    /// Ends the keeper. Call it only when nothing is left to keep: otherwise locks become free
    /// while their holders may still work.
    pub(super) fn dismiss(&mut self) {
        if let Some(process) = self.process.take() {
            process.dismiss();
        }
    }
}

impl Drop for Keeper {
    /// A descriptor that still has a tag may be a holder's, whose locks have to outlast this
    /// process until it has stopped.
    fn drop(&mut self) {
        let has_something_to_keep = distrilock_keeper::tags().next().is_some();
        if !has_something_to_keep {
            self.dismiss();
        }
    }
}

/// Starts the thread that maintains the roster, unless lock delays are off. After each round, that
/// thread also brings the keeper file up to date with the roster.
///
/// The *roster* is a shared file in which each daemon shows that it lives, and how long its holders
/// may work on after its death. The *keeper file* is this daemon's own file with that time.
pub(super) fn start_roster_thread(locks: &Arc<Locks>, settings: &Settings) -> io::Result<()> {
    if settings.lock_delay_ms() == 0 {
        return Ok(());
    }
    let locks = Arc::clone(locks);
    let work = move || {
        let lock_dir = &locks.storage.lock_dir;
        roster::maintain(lock_dir, || {
            if let Some(keeper_file) = locks.keeper_file.get() {
                keeper_file.sync_with_roster(lock_dir);
            }
        });
    };
    spawn::thread("roster", work)?;
    Ok(())
}

/// Prepares the lock directory for daemons that are killed together with their keepers. Call it
/// before the first grant.
///
/// This daemon joins the roster and creates its keeper file, so that others would wait for its
/// holders. In turn, it withholds names for any such dead daemon whose names the roster lacks.
/// Returns what dead daemons have left behind, for the caller to clean up.
pub(super) fn prepare_directory(shared: &Shared) -> Option<Crashed> {
    let lock_dir = &shared.locks.storage.lock_dir;
    let delay_max = Millis(shared.settings.inherited_delay_ms_max());
    // Joining comes first: the search relies on the roster only if this daemon is in it.
    roster::join(lock_dir, Millis(shared.settings.default_delay_ms()), delay_max);
    let crashed = Crashed::find(lock_dir);
    if let Some(crashed) = &crashed {
        let delay = crashed.unlisted_delay.min(delay_max);
        if delay > Millis::ZERO {
            crashed.withhold(lock_dir, delay);
            tracing::warn!(
                MESSAGE_ID = ids::LOCKS_WITHHELD,
                DELAY_MS = delay.0,
                "a daemon of this directory was killed together with its keeper, or its host lost power: names that \
                 it may have held are not granted for {} ms, until its holders have stopped",
                delay.0
            );
        }
    }
    shared.locks.create_keeper_file(Millis(shared.settings.default_delay_ms()));
    crashed
}

fn rename_process() {
    // The keeper works under any name, so failures are ignored.
    let _ = set_name(NAME);
    let _ = overwrite_arguments();
}

/// Keeps a `pkill -f` for the daemon from also killing the keeper. Returns `None` if /proc does not
/// allow that.
fn overwrite_arguments() -> Option<()> {
    let stat = fs::read_to_string("/proc/self/stat").ok()?;
    // The name of the command is in parentheses, and may itself contain spaces and parentheses.
    let (_, after_name) = stat.rsplit_once(')')?;
    let mut fields = after_name.split_whitespace().skip(STAT_FIELD_ARGUMENTS_START - STAT_FIELD_AFTER_NAME);
    let start: u64 = fields.next()?.parse().ok()?;
    let end: u64 = fields.next()?.parse().ok()?;

    // The last byte is left alone, so that the arguments still end in a NUL byte.
    let length = usize::try_from(end.checked_sub(start + 1)?).ok()?;
    let mut arguments = NAME.to_bytes().to_vec();
    arguments.resize(length, 0);
    let memory = File::options().write(true).open("/proc/self/mem").ok()?;
    memory.write_all_at(&arguments, start).ok()
}

/// A session that held locks when the daemon died.
struct OrphanedHolder {
    socket: OwnedFd,
    /// The moment by which its work has stopped at the latest.
    until: Moment,
    /// No proxy is in between, so its work has stopped if it closes the connection.
    is_direct: bool,
}

/// The dead daemon's place in the roster.
struct RosterPlace {
    table: OwnedFd,
    index: u16,
}

/// The tagged descriptors of the dead daemon, by what they are.
#[derive(Default)]
struct Descriptors {
    holders: Vec<OrphanedHolder>,
    lock_files: Vec<KeptLock>,
    keeper_file: Option<OwnedFd>,
    /// Its board and its segment of the history.
    boards: Vec<OwnedFd>,
    roster: Option<RosterPlace>,
}

/// The keeper's whole work, once the daemon has died. It tells the holders that their locks are
/// lost, keeps the lock files locked until the holders have stopped, and then cleans up.
///
/// The keeper shares the daemon's descriptors, so its lock files are still locked. The daemon has
/// tagged each descriptor with what it is.
fn keep_locks(Inherited { tagged, untagged }: Inherited) {
    let died_at = clock::now();
    let Descriptors { holders, mut lock_files, keeper_file, boards, roster } = sort_and_notify(tagged, died_at);
    let delay = holders.iter().map(|holder| holder.until.since(died_at)).max().unwrap_or(Millis::ZERO);
    // The alarm is set before files are closed or written, which may wait for a file server.
    set_alarm_after(delay);
    drop(untagged);
    for board in boards {
        daemon_dir::note_death(board);
    }

    let in_roster = if roster.is_some() { InRoster::Yes } else { InRoster::No };
    let mut kept_file = keeper_file.map(|file| KeptFile::new(file, died_at + delay, in_roster));
    if let Some(kept_file) = &mut kept_file {
        kept_file.announce(&lock_files);
    }
    if !holders.is_empty() && stderr_has_room() {
        // The daemon's log has died with it. Nobody could be told if this fails.
        let _ = writeln!(
            io::stderr(),
            "lock-keeper: the daemon is gone; keeping {} locks until {} holders have stopped, for {} ms at most",
            lock_files.len(),
            holders.len(),
            delay.0
        );
    }

    await_stop(holders, || {
        if let Some(kept_file) = &mut kept_file {
            kept_file.announce(&lock_files);
            kept_file.release_kicked(&mut lock_files);
        }
    });

    // Only now may other daemons stop waiting. The keeper leaves the roster before it frees the
    // locks, so that whoever gets one finds no dead daemon with a delay.
    if let Some(place) = roster {
        leave_as_keeper(place.table, place.index);
    }
    drop(lock_files);
    if let Some(kept_file) = kept_file {
        kept_file.remove();
    }
}

/// Also tells each holder that its locks are lost, so that it begins to stop.
fn sort_and_notify(tagged: Vec<(OwnedFd, u32)>, died_at: Moment) -> Descriptors {
    let mut sorted = Descriptors::default();
    for (descriptor, tag) in tagged {
        match Kept::of_tag(tag) {
            Some(Kept::Holder { delay_ms, is_direct }) => {
                // The client takes the end of the stream for the loss of its locks. If this fails,
                // the client gives up at its own deadline, which its delay includes.
                let _ = shutdown(descriptor.as_raw_fd(), Shutdown::Write);
                let until = died_at + Millis(delay_ms.into());
                sorted.holders.push(OrphanedHolder { socket: descriptor, until, is_direct });
            }
            Some(Kept::LockFile) => sorted.lock_files.push(KeptLock::new(descriptor)),
            Some(Kept::KeeperFile) => sorted.keeper_file = Some(descriptor),
            Some(Kept::Board) => sorted.boards.push(descriptor),
            // Its BSD lock keeps systemd-tmpfiles out, so it stays open until the keeper ends.
            Some(Kept::Directory) => std::mem::forget(descriptor),
            Some(Kept::Roster { index }) => sorted.roster = Some(RosterPlace { table: descriptor, index }),
            None => {}
        }
    }
    sorted
}

/// Has SIGALRM kill the keeper shortly after `delay`, so that a call which hangs cannot keep the
/// locks forever.
fn set_alarm_after(delay: Millis) {
    // A holder's delay is a day at most, so it always fits.
    let delay_s = u32::try_from(delay.0.div_ceil(1000)).unwrap_or(0);
    alarm::set(delay_s + ALARM_LATER_S);
    // The keeper starts with all signals blocked. Without the alarm, locks are only kept longer.
    let _ = SigSet::from(Signal::SIGALRM).thread_unblock();
}

/// Whether a line can be written to standard error without waiting for a reader, which would keep
/// the locks until the alarm. O_NONBLOCK would also affect the other processes that write there.
fn stderr_has_room() -> bool {
    poll(&mut [PollFd::new(io::stderr().as_fd(), PollFlags::POLLOUT)], PollTimeout::ZERO) == Ok(1)
}

/// Waits until every holder has closed a direct connection, or its time is over. Calls `idle`
/// whenever nothing has happened for [`KICK_POLL_MS`], so that the caller can free the locks whose
/// delay an administrator has ended.
fn await_stop(mut holders: Vec<OrphanedHolder>, mut idle: impl FnMut()) {
    // The keeper does not know whose lock is which, so it waits for the last holder.
    while let Some(last_until) = holders.iter().map(|holder| holder.until).max() {
        let time_left = last_until.since(clock::now());
        if time_left == Millis::ZERO {
            return;
        }
        let mut direct_ends =
            poll_direct_connections(&holders, time_left.min(Millis(KICK_POLL_MS)), &mut idle).into_iter();
        holders.retain_mut(|holder| {
            if !holder.is_direct {
                return true;
            }
            let has_ended = direct_ends.next() == Some(true);
            if !has_ended {
                return true;
            }
            // The connection has nothing more to say. Unless the holder closed it, its work may go
            // on, and the keeper waits for its whole time.
            holder.is_direct = false;
            !was_closed_by_peer(&holder.socket)
        });
    }
}

/// Returns for each direct holder, in order, whether its connection has ended. Calls `idle` if none
/// ends within `timeout`.
fn poll_direct_connections(holders: &[OrphanedHolder], timeout: Millis, idle: &mut impl FnMut()) -> Vec<bool> {
    // nix has no name for POLLRDHUP. It reports FIN even behind bytes that nobody reads (poll(2)).
    let peer_has_closed = PollFlags::from_bits_retain(POLLRDHUP);
    let direct = holders.iter().filter(|holder| holder.is_direct);
    let mut sockets: Vec<PollFd<'_>> =
        direct.map(|holder| PollFd::new(holder.socket.as_fd(), peer_has_closed)).collect();
    match poll(&mut sockets, PollTimeout::try_from(timeout.0).unwrap_or(PollTimeout::MAX)) {
        Ok(0) => idle(),
        Ok(_) => {}
        Err(_) => std::thread::sleep(PAUSE_AFTER_ERROR),
    }
    // `None` means events that nix does not know, such as POLLRDHUP.
    sockets.iter().map(|socket| socket.any().unwrap_or(true)).collect()
}

/// Whether a connection that has ended was closed by its peer, which proves that the holder has
/// stopped. A TCP connection that ended with an error proves nothing: anybody on the way can reset
/// it.
fn was_closed_by_peer(socket: &OwnedFd) -> bool {
    let is_unix = getsockname::<UnixAddr>(socket.as_raw_fd()).is_ok();
    is_unix || getsockopt(socket, sockopt::SocketError) == Ok(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The time of one holder is over. Any of the locks may be the other's, so all stay held.
    #[test]
    fn the_keeper_waits_for_its_last_holder() {
        let holder =
            |until| OrphanedHolder { socket: File::open("/dev/null").unwrap().into(), until, is_direct: false };
        let last_until = clock::now() + Millis(300);
        await_stop(vec![holder(clock::now()), holder(last_until)], || {});
        assert!(clock::now() >= last_until);
    }

    /// The alarm frees the locks, so it must not come while a holder may still work. The delay is
    /// so long that it never rings in this process.
    #[test]
    fn the_alarm_comes_only_after_the_delay() {
        let delay = Millis(86_400_000);
        let until = clock::now() + delay;
        set_alarm_after(delay);
        let left_s = alarm::cancel().unwrap();
        assert!(clock::now() + Millis(u64::from(left_s) * 1000) >= until, "{left_s} s were left");
    }
}
