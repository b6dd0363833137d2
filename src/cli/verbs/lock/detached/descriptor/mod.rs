//! `lock --fd`: a lock that lasts as long as any process has a descriptor open, as under flock(1).
//!
//! ```text
//! exec 9</dev/null
//! distrilock lock --fd 9 db    # returns; a holder process in the background keeps the lock
//! ./work                       # inherits descriptor 9, and so counts as work under the lock
//! exec 9<&-                    # the last copy is closed: the holder releases the lock
//! ```
//!
//! [`DescriptorWork`] runs in the holder, [`unlock`] in a later `lock --unlock --fd`, and `verify`
//! in a later `verify --fd`.
//!
//! The holder puts a [`Marker`] on the script's open `file`, opens that file a second time, and
//! closes its own copy of the descriptor. The kernel then says when the work has ended, and which
//! processes have the descriptor (`sharers`). After a loss, their descendants are stopped with them
//! (`stopping`). Nothing is inferred from process groups or arguments.
//!
//! A "line" is one call of `lock --fd` in a script. Several lines may use the same descriptor, and
//! each has its own holder and marker. The "command" is the line's own process, our parent.
//! `holders` talks to the holders of other lines.
//!
//! The holder calls the methods of [`DescriptorWork`] in this order:
//!
//! | when | method |
//! |---|---|
//! | at its start | `find` |
//! | while it waits for the lock | `until_held_by_another_line` |
//! | at the grant | `begin` |
//! | while it holds the lock | `until_ended`, and `has_ended` at a query of another line |
//! | after a loss | `signal` or `notify`, and `has_ended` |

mod error;
mod file;
mod holders;
mod marker;
mod search;
mod sharers;
mod stopping;
pub(super) mod verify;

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::time::Duration;

use nix::sys::signal::Signal;
use nix::unistd::Pid;
use tokio::time::{Instant, sleep, timeout};

use super::holder_socket::HolderAddress;
use crate::base::duty_cycle::DutyCycle;
use crate::cli::error::CommandError;
use crate::cli::options::names::Names;
use crate::cli::options::usage_error::UsageError;
use crate::cli::options::{AcquireOptions, LockOptions, ServerOptions};
use crate::cli::process::descriptor_passing;
use crate::cli::process::process_list::ProcessHandle;
use crate::cli::text::stderr;
use distrilock_client::Client;
use error::{DescriptorError, Unfit};
use marker::Marker;
use search::{Found, Search};
use sharers::Sharers;
use stopping::Stopping;

/// How often the marker is polled. To block until it is gone, we would have to ask for a write
/// lock. That needs a file that is open for writing, which a directory cannot be.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

const OTHER_LINE_INTERVAL: Duration = Duration::from_millis(200);

/// When the daemon first hears who has the descriptor. Many scripts end sooner, without a search.
const FIRST_REPORT_AFTER: Duration = Duration::from_millis(200);

/// The pause between two reports. Their searches get a five-hundredth of the time.
const REPORT_DUTY_CYCLE: DutyCycle =
    DutyCycle { factor: 500, shortest: Duration::from_secs(1), longest: Duration::from_secs(30) };

/// How long a report may keep us from checking the marker.
const REPORT_TIME_MAX: Duration = Duration::from_secs(1);

/// A descriptor for which a lock is asked for, or held.
pub(super) struct DescriptorWork {
    /// The descriptor's number in the script: the 9 of `--fd 9`.
    number: RawFd,
    marker: Marker,
    /// Our copy of the descriptor. It is closed at the grant, or the marker would never go away.
    copy: Option<File>,
    /// The same file, opened again, through which we check whether the marker is still there.
    reopened: File,
    /// The outermost ancestor of the command that has the descriptor, or else the command itself.
    /// `who` shows this one.
    pid: Pid,
    sharers: Sharers,
    stopping: Stopping,
    has_stderr: bool,
    /// When the daemon is next told who has the descriptor.
    report_at: Instant,
    refresh: Option<Refresh>,
}

/// A search among all processes, which brings the known sharers up to date.
struct Refresh {
    search: Search,
    began: Instant,
    /// Whether no known sharer had our stderr at its start. A search that began earlier may miss a
    /// process that has inherited it since.
    is_for_stderr: bool,
}

impl DescriptorWork {
    /// Marks the descriptor, and names the lock after its file if it has no name. Returns `None` if
    /// the descriptor has the lock already. Fails if the descriptor cannot carry a marker, or if
    /// the script could not be stopped after a loss.
    pub(super) fn find(
        number: RawFd,
        copy: OwnedFd,
        options: &mut LockOptions,
        servers: &ServerOptions,
    ) -> Result<Option<Self>, CommandError> {
        let copy = File::from(copy);
        let is_null = file::is_called_null(&copy);
        let unfit = |why| match why {
            Unfit::NotShown => DescriptorError::NotShown(number),
            // /dev/null is what the usual refusal recommends.
            why if is_null && !matches!(why, Unfit::NoPath) => DescriptorError::NullUnfit { number, why },
            why => DescriptorError::Unfit { number, why },
        };
        let reopened = file::open_again(&copy).map_err(unfit)?;
        if options.acquire.names.0.is_empty() {
            let path = file::path_of(&copy).map_err(unfit)?;
            options.acquire.names = Names::of_path(&path).map_err(UsageError::from)?;
            options.acquire.check()?;
        }
        if holders::holds_already(number, &copy, Marker::all_on(copy.as_raw_fd()), options, servers)? {
            return Ok(None);
        }

        let command = ProcessHandle::this().and_then(ProcessHandle::parent).ok_or(unfit(Unfit::NotShown))?;
        let marker = Marker::place(&copy).map_err(unfit)?;
        let sharers = Sharers::above(command, marker);
        let pid = sharers.known().iter().find_map(|process| process.pid()).unwrap_or_else(Pid::this);
        let work = Self {
            number,
            marker,
            copy: Some(copy),
            reopened,
            pid,
            sharers,
            stopping: Stopping::new(marker),
            has_stderr: true,
            report_at: Instant::now(),
            refresh: None,
        };
        // `--on-lost` accepts only `warn` or a signal here, so with it nothing has to be killed.
        if options.on_lost.is_none()
            && let Some(who) = work.unstoppable(command)
        {
            return Err(DescriptorError::Unstoppable { who, locks: options.acquire.typed() }.into());
        }
        Ok(Some(work))
    }

    /// Why we could not kill the script after a loss of the lock, or `None` if we could.
    fn unstoppable(&self, command: ProcessHandle) -> Option<&'static str> {
        for process in self.sharers.known() {
            match process.pid() {
                // The kernel drops SIGKILL for it from inside its namespace (pid_namespaces(7)).
                Some(pid) if pid.as_raw() == 1 => return Some("process 1 has the descriptor"),
                Some(_) => {}
                None => return Some("a process outside this container has the descriptor"),
            }
        }
        // A process that we may not inspect is never found among the sharers, and so never killed.
        // Test that on the command's parent. Whether it has the descriptor does not matter.
        if command.parent().is_some_and(|parent| self.marker.is_open_in(parent).is_ok()) {
            return None;
        }
        Some("the process that has started this command is another user's, or is hidden")
    }

    pub(super) fn pid(&self) -> Pid {
        self.pid
    }

    pub(super) fn address(&self, options: &LockOptions, servers: &ServerOptions) -> HolderAddress {
        HolderAddress::new(&options.acquire, servers, &self.marker.name())
    }

    /// Waits until another line has got the same lock for this descriptor. Our own request is then
    /// needless, and might never be granted: that hold lasts while our command has the descriptor.
    /// If the other line has the lock in the other mode, this has it released, and goes on waiting.
    pub(super) async fn until_held_by_another_line(
        &self,
        options: &LockOptions,
        servers: &ServerOptions,
    ) -> Result<(), CommandError> {
        let copy = self.copy.as_ref().expect("the copy is open until the grant");
        loop {
            sleep(OTHER_LINE_INTERVAL).await;
            let mut others = Marker::all_on(copy.as_raw_fd());
            others.retain(|marker| *marker != self.marker);
            if holders::holds_already(self.number, copy, others, options, servers)? {
                return Ok(());
            }
        }
    }

    /// Called at the grant. Closes our own copies of the descriptor, which would keep the marker
    /// for ever. Our stderr may be one of them.
    pub(super) fn begin(&mut self) {
        self.copy = None;
        if Marker::all_on(io::stderr().as_raw_fd()).contains(&self.marker) {
            self.close_stderr();
        }
        self.report_at = Instant::now() + FIRST_REPORT_AFTER;
    }

    /// Waits until the work has ended, and meanwhile keeps the daemon's list of its processes
    /// fresh.
    pub(super) async fn until_ended(&mut self, client: &Client) {
        while !self.has_ended() {
            self.finish_refresh(client).await;
            self.start_refresh();
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Whether nobody has the descriptor any more, and all that were told to stop have ended.
    pub(super) fn has_ended(&mut self) -> bool {
        // This comes first, so that it follows the work while some of it has the descriptor.
        self.stopping.have_ended() && self.marker.is_gone(&self.reopened)
    }

    pub(super) fn includes(&self, process: ProcessHandle) -> bool {
        self.sharers.are_above(process)
    }

    /// Signals the processes that have the descriptor, and their descendants. One that closes the
    /// descriptor or loses its parent afterwards is still waited for, and gets later signals.
    pub(super) fn signal(&mut self, signal: Signal) {
        // A search takes time. SIGCONT is only for those that have had another signal, and without
        // the marker there is nobody to find.
        if signal == Signal::SIGCONT || self.marker.is_gone(&self.reopened) {
            self.stopping.signal_noted(signal);
        } else {
            self.stopping.signal(signal, &self.sharers);
        }
    }

    /// Sends the signal of `--on-lost` to the processes that have the descriptor. That signal need
    /// not end them, so they are not added to `stopping`.
    pub(super) fn notify(&mut self, signal: Signal) {
        self.sharers.signal(signal);
    }

    /// Starts a search if a report is due, or if none of the known processes has our stderr: a new
    /// one may.
    fn start_refresh(&mut self) {
        if self.refresh.is_some() {
            return;
        }
        let began = Instant::now();
        let is_for_stderr = self.has_stderr && !self.sharers.one_has_our_stderr();
        if is_for_stderr || began >= self.report_at {
            let search = Search::start(&self.sharers, ProcessHandle::all);
            self.refresh = Some(Refresh { search, began, is_for_stderr });
        }
    }

    async fn finish_refresh(&mut self, client: &Client) {
        let Some(Refresh { ref search, began, is_for_stderr }) = self.refresh else { return };
        let Some(Found { processes, took }) = search.take_result() else { return };
        self.refresh = None;
        self.sharers.update(processes);
        // We keep our stderr for the message of a loss, but cron, ssh, CI runners and `$( ... )`
        // wait until all its writers have closed it.
        if is_for_stderr && !self.sharers.one_has_our_stderr() {
            self.close_stderr();
        }
        if began >= self.report_at {
            self.report_at = Instant::now() + REPORT_DUTY_CYCLE.after(took);
            self.report(client).await;
        }
    }

    fn close_stderr(&mut self) {
        stderr::close();
        self.has_stderr = false;
    }

    /// Tells the daemon who has the descriptor. It repeats even an unchanged list, which a daemon
    /// forgets when it restarts.
    async fn report(&self, client: &Client) {
        // Errors are ignored: a daemon of release 0.5 or earlier refuses this request, and if the
        // session has ended, the hold notices that by itself.
        let _ = timeout(REPORT_TIME_MAX, client.show_background(self.sharers.shown())).await;
    }
}

impl Drop for DescriptorWork {
    /// A line that has not got the lock leaves no marker behind.
    fn drop(&mut self) {
        if let Some(copy) = &self.copy {
            let _ = self.marker.remove(copy);
        }
    }
}

pub(super) fn check_open(number: RawFd) -> Result<(), DescriptorError> {
    if fs::symlink_metadata(format!("/proc/self/fd/{number}")).is_ok() {
        return Ok(());
    }
    if fs::metadata("/proc/self/fd").is_err() {
        return Err(DescriptorError::NotShown(number));
    }
    Err(DescriptorError::NotOpen(number))
}

/// Releases the descriptor's lock of these names, or all its locks if there are no names. As with
/// flock(1), a descriptor without a lock is no error.
pub(super) fn unlock(number: RawFd, acquire: &AcquireOptions, servers: &ServerOptions) -> Result<(), CommandError> {
    check_open(number)?;
    let copy = File::from(descriptor_passing::copy_of(number).map_err(CommandError::system("copy the descriptor"))?);
    let markers = Marker::all_on(number);
    if acquire.names.0.is_empty() {
        holders::release_all(number, &copy, &markers)
    } else {
        holders::release_named(number, &copy, &markers, acquire, servers)
    }
}
