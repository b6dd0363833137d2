//! What the keeper does when the daemon has died: it tells the holders, and keeps their locks until
//! they have stopped (docs/internals/decisions/0034). `distrilock-keeper` has the process itself.

use std::convert::Infallible;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::Duration;

use nix::errno::Errno;
use nix::libc::POLLRDHUP;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::prctl::set_name;
use nix::sys::signal::{SigSet, Signal};
use nix::sys::socket::{Shutdown, UnixAddr, getsockname, getsockopt, shutdown, sockopt};
use nix::unistd::alarm;

use crate::base::clock::{now_ms, until_next_second};
use crate::base::kept::Kept;
use crate::base::omit::is_omitted;
use crate::daemon::locks::Locks;
use crate::daemon::shared::Shared;
use crate::daemon::storage::daemon_dir;
use crate::daemon::storage::keeper_file::Crashed;
use crate::daemon::storage::kept_file::{KeptFile, KeptLock};
use crate::daemon::storage::leave_as_keeper;
use crate::daemon::telemetry::problem::{Problem, RecordedProblems};
use crate::settings::Settings;
use crate::systemd::ids;
use distrilock_keeper::Inherited;

/// The keeper's name in the process table. It is not the daemon's, so that killall(1), pkill(1) and
/// pidof(8) do not find both.
const NAME: &std::ffi::CStr = c"lock-keeper";

/// If a call to a file server hangs, an alarm kills the keeper this many seconds after its time.
const ALARM_LATER_S: u32 = 2;

/// How often the keeper checks whether an administrator has ended a delay, in milliseconds.
const KICK_POLL_MS: u64 = 250;

/// How long the keeper rests if poll(2) fails.
const REST: Duration = Duration::from_millis(100);

/// The keeper, as the daemon knows it. When this is dropped, the keeper ends unless it has
/// something to do.
pub(super) struct Keeper {
    process: Option<distrilock_keeper::Keeper>,
    /// Why the system has refused to start it.
    refusal: Option<Errno>,
}

impl Keeper {
    /// Starts the keeper, unless lock delays are off. The process must have one thread.
    pub(super) fn start(settings: &Settings, descriptors_max: u64) -> Self {
        let start = || distrilock_keeper::Keeper::start(descriptors_max, rename, keep);
        match (settings.lock_delay_ms() > 0 && !is_omitted("keeper")).then(start).transpose() {
            Ok(process) => Self { process, refusal: None },
            Err(errno) => Self { process: None, refusal: Some(errno) },
        }
    }

    /// Reports it if there is no keeper, or none any more.
    pub(super) async fn watch(&mut self, problems: &RecordedProblems) -> Infallible {
        let why = match self.refusal {
            Some(errno) => Some(format!("it cannot start a keeper: {}", io::Error::from(errno))),
            None => self.ended().await.map(|()| "its keeper was killed".to_owned()),
        };
        if let Some(why) = why {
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

    /// Waits for the end of the keeper; `None` if there is none to wait for. A handler for SIGCHLD
    /// would interrupt the calls of other threads each time a deletion's process ends.
    async fn ended(&mut self) -> Option<()> {
        loop {
            self.process = self.process.take()?.if_alive();
            if self.process.is_none() {
                return Some(());
            }
            tokio::time::sleep(until_next_second()).await;
        }
    }

    /// Ends the keeper: nothing is left to keep.
    pub(super) fn dismiss(&mut self) {
        self.process.take().into_iter().for_each(distrilock_keeper::Keeper::dismiss);
    }
}

impl Drop for Keeper {
    fn drop(&mut self) {
        if distrilock_keeper::tags().next().is_none() {
            self.dismiss();
        }
    }
}

/// Starts the thread that maintains the roster, unless lock delays are off.
pub(super) fn start_roster_thread(locks: &Arc<Locks>, settings: &Settings) -> io::Result<()> {
    if settings.lock_delay_ms() == 0 {
        return Ok(());
    }
    let locks = Arc::clone(locks);
    let work = move || {
        let files = &locks.storage.files;
        files.maintain_roster(|| _ = locks.keeper_file.get().inspect(|file| file.follow_roster(files)));
    };
    std::thread::Builder::new().name("roster".into()).spawn(work).map(drop)
}

/// Lets other daemons wait for this one's holders if it is killed together with its keeper, and
/// waits for those of such a daemon whose names are unknown.
pub(super) fn prepare_directory(shared: &Shared) -> Option<Crashed> {
    let files = &shared.locks.storage.files;
    let delay_max_ms = shared.settings.inherited_delay_ms_max();
    files.join_roster(shared.settings.default_delay_ms(), delay_max_ms);
    let crashed = files.crashed();
    if let Some(crashed) = crashed.as_ref().filter(|crashed| crashed.unlisted_ms.min(delay_max_ms) > 0) {
        let delay_ms = crashed.unlisted_ms.min(delay_max_ms);
        files.withhold(crashed, delay_ms);
        tracing::warn!(
            MESSAGE_ID = ids::LOCKS_WITHHELD,
            DELAY_MS = delay_ms,
            "a daemon of this directory was killed together with its keeper: names that it may have held are not \
             granted for {delay_ms} ms, until its holders have stopped"
        );
    }
    shared.locks.create_keeper_file(shared.settings.default_delay_ms());
    crashed
}

/// Gives the keeper its name, also in place of the daemon's arguments (proc_pid_stat(5), fields 48
/// and 49), as far as /proc allows.
fn rename() {
    let _ = set_name(NAME);
    let overwrite = || {
        let stat = fs::read_to_string("/proc/self/stat").ok()?;
        let mut bounds = stat.rsplit_once(')')?.1.split_whitespace().skip(48 - 3).map(str::parse::<u64>);
        let (start, end) = (bounds.next()?.ok()?, bounds.next()?.ok()?);
        let mut arguments = NAME.to_bytes().to_vec();
        arguments.resize(usize::try_from(end.checked_sub(start + 1)?).ok()?, 0);
        File::options().write(true).open("/proc/self/mem").ok()?.write_all_at(&arguments, start).ok()
    };
    overwrite();
}

/// A session that held locks when the daemon died.
struct OrphanedHolder {
    socket: OwnedFd,
    /// When its work has stopped at the latest.
    until_ms: u64,
    /// Its work has stopped if it closes the connection.
    is_direct: bool,
}

/// The daemon has died.
fn keep(Inherited { tagged, untagged }: Inherited) {
    let died_ms = now_ms();
    let (mut holders, mut lock_files, mut own_file, mut boards) = (Vec::new(), Vec::new(), None, Vec::new());
    let mut roster = None;
    for (descriptor, tag) in tagged {
        match Kept::of_tag(tag) {
            Some(Kept::Holder { delay_ms, is_direct }) => {
                // The client takes the end of the stream for the loss of its locks.
                let _ = shutdown(descriptor.as_raw_fd(), Shutdown::Write);
                holders.push(OrphanedHolder { socket: descriptor, until_ms: died_ms + u64::from(delay_ms), is_direct });
            }
            Some(Kept::LockFile) => lock_files.push(KeptLock::new(descriptor)),
            Some(Kept::KeeperFile) => own_file = Some(descriptor),
            Some(Kept::Board) => boards.push(descriptor),
            // It stays open until the keeper ends.
            Some(Kept::Directory) => std::mem::forget(descriptor),
            Some(Kept::Roster { index }) => roster = Some((descriptor, index)),
            None => {}
        }
    }
    let delay_ms = holders.iter().map(|holder| holder.until_ms - died_ms).max().unwrap_or(0);
    alarm::set(u32::try_from(delay_ms.div_ceil(1000)).unwrap_or(0) + ALARM_LATER_S);
    let _ = SigSet::from(Signal::SIGALRM).thread_unblock();
    drop(untagged);
    boards.into_iter().for_each(daemon_dir::note_death);
    let mut own_file = own_file.map(|file| KeptFile::new(file, died_ms + delay_ms, roster.is_some()));
    if let Some(file) = &mut own_file {
        file.announce(&lock_files);
    }
    if !holders.is_empty() && stderr_has_room() {
        // Its log has died with the daemon.
        let _ = writeln!(
            io::stderr(),
            "lock-keeper: the daemon is gone; keeping {} locks until {} holders have stopped, for {delay_ms} ms at most",
            lock_files.len(),
            holders.len()
        );
    }
    await_stop(holders, || {
        if let Some(file) = &mut own_file {
            file.announce(&lock_files);
            file.release_kicked(&mut lock_files);
        }
    });
    roster.into_iter().for_each(|(table, index)| leave_as_keeper(table, index));
    drop(lock_files);
    own_file.into_iter().for_each(KeptFile::remove);
}

/// Whether a line can be written without waiting for a reader, which would keep the locks closed
/// until the alarm. O_NONBLOCK would also affect the other processes that write there.
fn stderr_has_room() -> bool {
    poll(&mut [PollFd::new(io::stderr().as_fd(), PollFlags::POLLOUT)], PollTimeout::ZERO) == Ok(1)
}

/// Waits until each holder has closed its direct connection, or its time is over. Calls `idle`
/// whenever nothing has happened for [`KICK_POLL_MS`].
fn await_stop(mut holders: Vec<OrphanedHolder>, mut idle: impl FnMut()) {
    // nix has no name for it. It reports FIN even behind bytes that nobody reads (poll(2)).
    let closed = PollFlags::from_bits_retain(POLLRDHUP);
    while let Some(last_ms) = holders.iter().map(|holder| holder.until_ms).max() {
        let Some(left_ms @ 1..) = last_ms.checked_sub(now_ms()) else { return };
        let direct = holders.iter().filter(|holder| holder.is_direct);
        let mut sockets: Vec<PollFd<'_>> = direct.map(|holder| PollFd::new(holder.socket.as_fd(), closed)).collect();
        match poll(&mut sockets, PollTimeout::try_from(left_ms.min(KICK_POLL_MS)).unwrap_or(PollTimeout::MAX)) {
            Ok(0) => idle(),
            Ok(_) => {}
            Err(_) => std::thread::sleep(REST),
        }
        // `None` means events that nix does not know, such as POLLRDHUP.
        let ended: Vec<bool> = sockets.iter().map(|socket| socket.any().unwrap_or(true)).collect();
        let mut ended = ended.into_iter();
        holders.retain_mut(|holder| {
            let has_ended = holder.is_direct && ended.next() == Some(true);
            holder.is_direct &= !has_ended;
            !(has_ended && was_closed(&holder.socket))
        });
    }
}

/// Whether the peer has closed a connection that is over. Anybody on the way can reset one of TCP.
fn was_closed(socket: &OwnedFd) -> bool {
    let is_unix = getsockname::<UnixAddr>(socket.as_raw_fd()).is_ok();
    is_unix || getsockopt(socket, sockopt::SocketError) == Ok(0)
}
