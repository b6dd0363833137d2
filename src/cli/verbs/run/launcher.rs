//! The launcher is the process that the user has started. To the user's shell it stands for CMD: it
//! takes CMD's signals, stops and continues with CMD, and ends as CMD ended. It starts the guard,
//! which holds the lock and runs CMD, and then waits in [`Launcher::wait_for_report`].
//!
//! - If somebody sends the launcher a signal, it writes the signal into a pipe to the guard.
//! - If the guard sends SIGTSTP, because CMD has stopped, the launcher stops itself, so that the
//!   shell shows a stopped job. After `fg`, it passes SIGCONT on
//!   ([`Launcher::stop_until_continued`]).
//! - If the guard sends [`CATCH_UP`], to ask whether a signal is on its way, the launcher writes
//!   that into the same pipe, behind all earlier signals.
//! - If the guard sends a copy of its connection, the launcher keeps it, so that the lock outlasts
//!   a killed guard.
//! - If the guard sends its [`Report`], the launcher ends with that status or signal ([`end_as`]).
//! - If the guard dies without a report, the launcher kills the job, waits until all of it has
//!   ended, and only then closes the connection ([`Launcher::clean_up_after_guard`]).
//!
//! If the launcher dies, the guard notices and kills the job. If both are killed, CMD dies with
//! them (`exec_shim`), and what it has started can keep the lock (`connection_copy`). SIGSTOP for
//! the launcher itself does not stop CMD.
//!
//! There are three kinds of launcher:
//!
//! - [`main`] is that of a plain `run`.
//! - [`elect`] starts a new guard whenever the last one has reported, until a signal ends it. A HUP
//!   is meant for CMD there, unless it shows that the terminal is gone.
//! - [`detached`] is that of `run --ci`. The CI runner knows only another process, the *step*
//!   (`ci`). The step's end cancels the job, so the launcher passes [`CATCH_UP`] to the step first,
//!   and answers the guard only once the step has answered or ended.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixDatagram;
use std::os::unix::process::CommandExt;
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::prctl::{set_child_subreaper, set_name};
use nix::sys::resource::{Resource, setrlimit};
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, getppid, getsid, pipe2};

use super::connection_copy;
use super::report::{GuardAfterwards, Report};
use super::signal_forwarding::{CATCH_UP, EchoTime};
use super::step_link::StepLink;
use super::terminal::Terminal;
use crate::cli::error::{CommandError, VerbError};
use crate::cli::process::children::{self, ChildEvent, Ending};
use crate::cli::process::exec::{check_descriptors, make_inheritable};
use crate::cli::process::given_signals::GivenSignals;
use crate::cli::process::inner::{GuardArguments, InnerProcess, StepArguments};
use crate::cli::process::process_list::{self, GUARD_NAME, ProcessHandle};
use crate::cli::process::signals::{ReceivedSignal, SignalReader, raise_unblocked};
use crate::cli::process::snapshot::descendants;
use crate::cli::process::stopping::{KillAll, SURVIVOR_INTERVAL};
use crate::cli::status;
use crate::cli::text::output;
use distrilock_client::job;

/// The descriptors that the guard needs while it starts CMD and scans /proc, with some to
/// spare. It inherits those that this process has.
const RUN_DESCRIPTORS: usize = 20;

/// How long `elect` pauses after CMD has ended, before it queues again.
const ELECT_PAUSE_MIN: Duration = Duration::from_secs(1);

/// The pause doubles up to this. A round that lasts this long resets it.
const ELECT_PAUSE_MAX: Duration = Duration::from_secs(60);

/// Without /proc, the processes that CMD starts could not be found.
#[derive(Debug, thiserror::Error)]
#[error(
    "/proc does not show this process, so what the command starts could not be ended; mount it (mount -t proc proc \
     /proc), or run with -F"
)]
struct NoProcError;

impl VerbError for NoProcError {
    fn status(&self) -> Option<u8> {
        Some(status::SYSTEM)
    }
}

pub(super) fn main(arguments: &[OsString]) -> Result<ExitCode, CommandError> {
    let (_, report) = run_guard(arguments, None, None)?;
    Ok(end_as(report.ending))
}

/// The launcher of `run --ci`. Returns its exit status.
pub(crate) fn detached(step: StepArguments, arguments: &[OsString]) -> u8 {
    let _ = set_name(c"lock-launcher");
    let ended = run_guard(arguments, None, Some(step));
    match ended {
        Ok((_, report)) => report.ending.status(),
        Err(error) => output::report(&error, status::BUSY),
    }
}

pub(super) fn elect(arguments: &[OsString]) -> Result<ExitCode, CommandError> {
    let mut pause = ELECT_PAUSE_MIN;
    let shells = shells();
    loop {
        let began = Instant::now();
        let (mut launcher, Report { ending, guard }) = run_guard(arguments, shells, None)?;
        if launcher.asked_to_end || ends_election(ending, shells) {
            return Ok(end_as(ending));
        }
        let status = ending.status();
        if began.elapsed() >= ELECT_PAUSE_MAX {
            pause = ELECT_PAUSE_MIN;
        }
        let kept = match guard {
            GuardAfterwards::Stays => {
                ", but no host can take over until the processes that it has left behind have ended"
            }
            GuardAfterwards::Ends | GuardAfterwards::GivesUp => "",
        };
        let pause_s = pause.as_secs();
        output::message(&format!("ended with status {status}{kept}; waiting for the lock again in {pause_s} s"));
        if let Some(signal) = launcher.pause_between_rounds(pause).map_err(CommandError::system("wait for signals"))? {
            return Ok(end_as(Ending::Signal(signal)));
        }
        pause = ELECT_PAUSE_MAX.min(2 * pause);
    }
}

/// Whether this end of a round is also that of `elect`. The guard reports a signal only if it was
/// sent to the run or came from a key.
fn ends_election(ending: Ending, shells: Option<[Pid; 2]>) -> bool {
    match ending {
        // These were meant for CMD, even if it has died of them.
        Ending::Status(_) | Ending::Signal(Signal::SIGUSR1 | Signal::SIGUSR2) => false,
        // So was HUP, unless the terminal that we had is gone.
        Ending::Signal(Signal::SIGHUP) => shells.is_some() && Terminal::open().is_none(),
        Ending::Signal(_) => true,
    }
}

/// The shells that send HUP to their jobs when the terminal closes: the one that started this
/// process, and the first one of the terminal. `None` without a terminal.
fn shells() -> Option<[Pid; 2]> {
    let parent = getppid();
    Terminal::open().map(|_| [parent, getsid(None).unwrap_or(parent)])
}

/// Whether a signal asks the whole run to end. Others, such as USR1, are only messages for CMD.
fn asks_to_end(received: ReceivedSignal) -> bool {
    match received.signal {
        Signal::SIGTERM | Signal::SIGINT | Signal::SIGQUIT => true,
        // The kernel's HUP means that the terminal is gone. Anybody else's is meant for CMD.
        Signal::SIGHUP => received.by_kernel,
        _ => false,
    }
}

pub(super) fn check_system() -> Result<(), CommandError> {
    // What descends from CMD is found in /proc, and the next processes are started from there.
    if !process_list::is_usable() {
        return Err(NoProcError.into());
    }
    check_descriptors(RUN_DESCRIPTORS)
}

/// Starts a guard and waits for its report. Returns the launcher's state, and the report.
/// Only `elect` has [`shells`], and only `--ci` has a `step`.
fn run_guard(
    arguments: &[OsString],
    shells: Option<[Pid; 2]>,
    step: Option<StepArguments>,
) -> Result<(Launcher, Report), CommandError> {
    check_system()?;
    let (mut launcher, copy_receiver) = Launcher::start(arguments, shells, step)
        .map_err(CommandError::system("start the process that holds the lock"))?;
    let report = launcher
        .wait_for_report(&copy_receiver)
        .map_err(CommandError::system("attend to the process that holds the lock"))?;
    if report.guard == GuardAfterwards::GivesUp {
        launcher.asked_to_end = true;
    }
    if report.guard != GuardAfterwards::Stays {
        // Wait, so that no process of the run is left when the user's next command starts.
        launcher.wait_for_guard();
    }
    Ok((launcher, report))
}

/// The launcher's state for one run of the guard.
struct Launcher {
    guard: Pid,
    /// What descended from this process before the guard did, as after `sidecar & exec distrilock
    /// run ...`. It is not CMD's.
    earlier_descendants: Vec<ProcessHandle>,
    /// How the guard has ended, once it is reaped: its number may be another process's then.
    guard_ending: Option<Ending>,
    signals: SignalReader,
    /// The pipe through which the guard gets our signals, each as a byte. kill(2) would not do: the
    /// kernel merges a signal with an equal one that is pending, and the guard has to see both.
    signals_to_guard: File,
    /// The pipe for the guard's [`Report`]. Its end without a report shows that the guard has died.
    reports: File,
    /// The shells whose HUP may mean that the terminal is gone.
    shells: Option<[Pid; 2]>,
    asked_to_end: bool,
    step: CiStep,
}

enum CiStep {
    Absent,
    Running(StepLink),
    Cancelled,
}

impl Launcher {
    /// Starts the guard. Also returns the socket through which a copy of its connection comes.
    fn start(
        arguments: &[OsString],
        shells: Option<[Pid; 2]>,
        step: Option<StepArguments>,
    ) -> io::Result<(Self, UnixDatagram)> {
        let start_delay = step.map_or(Duration::ZERO, |step| step.cancel_delay);
        let step = match step {
            Some(arguments) => CiStep::Running(StepLink::open(arguments)?),
            None => CiStep::Absent,
        };
        // If the guard is killed, its children become ours, and we end them.
        set_child_subreaper(true)?;
        let earlier_descendants = if children::none_left_after_reaping()? { Vec::new() } else { descendants() };
        let signals = SignalReader::block(&[Signal::SIGCHLD, CATCH_UP])?;
        let (reports, report_writer) = pipe2(OFlag::O_CLOEXEC)?;
        let (signal_reader, signals_to_guard) = pipe2(OFlag::O_CLOEXEC | OFlag::O_NONBLOCK)?;
        let (copy_receiver, copy_sender) = UnixDatagram::pair()?;
        let guard = start_guard(arguments, &[report_writer, signal_reader, copy_sender.into()], start_delay)?;
        let launcher = Self {
            guard,
            earlier_descendants,
            guard_ending: None,
            signals,
            signals_to_guard: signals_to_guard.into(),
            reports: reports.into(),
            shells,
            asked_to_end: false,
            step,
        };
        Ok((launcher, copy_receiver))
    }

    fn wait_for_report(&mut self, copy_receiver: &UnixDatagram) -> io::Result<Report> {
        let mut connection = None;
        loop {
            // `readable` takes a fixed number of descriptors. Without a step, the signals fill its
            // place, and `read_step` does nothing.
            let step = if let CiStep::Running(step) = &self.step { step.as_fd() } else { self.signals.as_fd() };
            let watched = [self.signals.as_fd(), self.reports.as_fd(), copy_receiver.as_fd(), step];
            let [has_signal, has_report, has_copy, has_answer] = readable(watched, PollTimeout::NONE)?;
            // Take the copy first: the guard may have died just after sending it.
            if has_copy {
                connection = connection_copy::receive(copy_receiver);
            }
            if has_report {
                let mut report = [0; Report::BYTES];
                if self.reports.read_exact(&mut report).is_ok() {
                    return Ok(Report::from_bytes(report));
                }
                // The guard has died. Our copy of its connection keeps the lock until the job is
                // gone, so the session ends only afterwards.
                let report = self.clean_up_after_guard()?;
                if let Some(connection) = connection {
                    connection.end();
                }
                return Ok(report);
            }
            while has_signal && let Some(received) = self.next_signal()? {
                self.handle_signal(received)?;
            }
            if has_answer {
                self.read_step();
            }
        }
    }

    /// Passes on the step's answer to the guard's question, or the cancel if the step has ended.
    fn read_step(&mut self) {
        let CiStep::Running(step) = &self.step else { return };
        if step.read_answer() {
            return self.pass_on(CATCH_UP, EchoTime::None);
        }
        // If we have already passed on a signal that ends the run, CMD must not get a second one.
        if !self.asked_to_end {
            // The step has ended, which cancels the job. The guard should wait for an echo: a
            // service manager that stops the runner signals every process, CMD included.
            self.pass_on(step.signal, EchoTime::Long);
        }
        self.step = CiStep::Cancelled;
    }

    /// The next signal that has arrived, if there is one.
    ///
    /// `elect` has to end when its terminal closes. But the kernel sends that HUP only to the
    /// shell, which passes it to its jobs. So a HUP from one of the [`shells`] is marked as the
    /// kernel's if the terminal is gone.
    fn next_signal(&self) -> Result<Option<ReceivedSignal>, Errno> {
        let Some(mut received) = self.signals.next()? else { return Ok(None) };
        let from_shell = self.shells.is_some_and(|shells| shells.contains(&received.sender));
        if received.signal == Signal::SIGHUP && from_shell && Terminal::open().is_none() {
            received.by_kernel = true;
        }
        Ok(Some(received))
    }

    fn handle_signal(&mut self, received: ReceivedSignal) -> Result<(), Errno> {
        match received.signal {
            // As process 1 of a container, we also inherit unrelated orphans.
            Signal::SIGCHLD => self.reap()?,
            // CMD has stopped.
            Signal::SIGTSTP if received.sender == self.guard => self.stop_until_continued()?,
            // The guard asks whether we have passed on all signals so far. We can answer at once:
            // pending signals are read in the order of their numbers, and those that end a job have
            // lower numbers than this one. Under `--ci`, `read_step` answers after the step has.
            CATCH_UP => match &self.step {
                CiStep::Running(step) => step.ask(),
                CiStep::Absent | CiStep::Cancelled => self.pass_on(CATCH_UP, EchoTime::None),
            },
            // The cancel has been passed on already, and CMD must not get a second signal.
            _ if matches!(self.step, CiStep::Cancelled) && asks_to_end(received) => {}
            // The guard has signalled our process group, which includes us.
            _ if received.sender == self.guard => {}
            _ => self.pass_on_received(received),
        }
        Ok(())
    }

    fn pass_on_received(&mut self, received: ReceivedSignal) {
        self.asked_to_end |= asks_to_end(received);
        self.pass_on(received.signal, EchoTime::from_signal(received));
    }

    /// Pauses between two rounds of `elect`. Returns early with a signal that ends `elect`. No
    /// signal is passed on: the last guard has ended, or only keeps the lock for what CMD has left
    /// behind.
    fn pause_between_rounds(&mut self, time: Duration) -> io::Result<Option<Signal>> {
        let end = Instant::now() + time;
        loop {
            while let Some(received) = self.next_signal()? {
                match received.signal {
                    Signal::SIGCHLD => self.reap()?,
                    Signal::SIGTSTP => raise_unblocked(Signal::SIGTSTP)?,
                    signal if asks_to_end(received) => return Ok(Some(signal)),
                    _ => {}
                }
            }
            let left = end.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Ok(None);
            }
            readable([self.signals.as_fd()], PollTimeout::try_from(left).unwrap_or(PollTimeout::MAX))?;
        }
    }

    /// Reaps all children that have ended. If the guard is among them, this only notes how it
    /// ended: [`Self::wait_for_report`] acts on the end of the `reports` pipe.
    fn reap(&mut self) -> Result<(), Errno> {
        loop {
            match children::next_event()? {
                ChildEvent::Ended(pid, ending) if pid == self.guard => self.guard_ending = Some(ending),
                ChildEvent::Ended(..) | ChildEvent::Stopped(..) | ChildEvent::Continued(_) => {}
                ChildEvent::Nothing | ChildEvent::NoChildren => return Ok(()),
            }
        }
    }

    /// Waits until the guard has ended. Returns `None` if nobody knows how.
    fn wait_for_guard(&mut self) -> Option<Ending> {
        if self.guard_ending.is_none() {
            self.guard_ending = children::wait_for(self.guard);
        }
        self.guard_ending
    }

    /// Stops until somebody continues us, and handles the signals that came meanwhile.
    fn stop_until_continued(&mut self) -> Result<(), Errno> {
        raise_unblocked(Signal::SIGTSTP)?;
        let mut continued = false;
        while let Some(received) = self.next_signal()? {
            continued |= received.signal == Signal::SIGCONT;
            // We have just been stopped for CMD, and must not stop again.
            if received.signal != Signal::SIGTSTP || received.sender != self.guard {
                self.handle_signal(received)?;
            }
        }
        // No SIGCONT has come, so we never stopped: the kernel does not stop a process whose shell
        // is gone (an orphaned process group, setpgid(2)). Then only we can continue CMD. The pause
        // prevents a busy loop if CMD stops again at once.
        if !continued {
            thread::sleep(Duration::from_secs(1));
            self.pass_on(Signal::SIGCONT, EchoTime::None);
        }
        Ok(())
    }

    fn pass_on(&self, signal: Signal, time: EchoTime) {
        // Errors are ignored: if the guard has ended, `reports` shows it, and nobody sends enough
        // signals to fill the pipe.
        let _ = (&self.signals_to_guard).write(&[time.to_byte(signal)]);
        // The guard itself may have been stopped.
        if signal == Signal::SIGCONT && self.guard_ending.is_none() {
            let _ = kill(self.guard, signal);
        }
    }

    /// Kills the job after the guard has ended without a report, and returns a report in its place.
    /// The guard's children have become ours, so this kills all our descendants that are new.
    /// That includes new orphans of `earlier_descendants`, which cannot be told from CMD's.
    fn clean_up_after_guard(&mut self) -> io::Result<Report> {
        let status = match self.wait_for_guard() {
            // It could not begin, and has said why.
            Some(Ending::Status(failure)) if failure != status::DONE => failure,
            _ => {
                output::message(
                    "the process that held the lock was killed; ending the command and everything it started, since nothing \
                     guards them any more",
                );
                status::LOST
            }
        };
        let mut kill_all = KillAll::without(std::mem::take(&mut self.earlier_descendants));
        while let Some(pause) = kill_all.attempt()? {
            thread::sleep(pause);
        }
        // Our copy of the connection is all that keeps the lock for another user's processes.
        while kill_all.has_survivors()? {
            thread::sleep(SURVIVOR_INTERVAL);
        }
        Ok(Report { ending: Ending::Status(status), guard: GuardAfterwards::Ends })
    }
}

/// Starts the guard in its own process group, so that signals sent to ours do not reach it, SIGKILL
/// above all. The guard inherits its ends of the two pipes and of the socket.
fn start_guard(arguments: &[OsString], ends: &[OwnedFd; 3], start_delay: Duration) -> io::Result<Pid> {
    ends.iter().try_for_each(make_inheritable)?;
    let guard = GuardArguments {
        descriptors: ends.each_ref().map(AsRawFd::as_raw_fd),
        given_signals: GivenSignals::of_this_process(),
        launcher: Pid::this(),
        start_delay,
    };
    let child = InnerProcess::Guard { guard, line: arguments }
        .command()
        .arg0(GUARD_NAME)
        .envs(job::as_stand_in().map(|runs| (job::VARIABLE, runs)))
        .process_group(0)
        .spawn()?;
    Ok(Pid::from_raw(i32::try_from(child.id()).expect("process numbers are below 2^22")))
}

/// Waits until one of these can be read, and returns which can.
pub(super) fn readable<const N: usize>(watched: [BorrowedFd<'_>; N], timeout: PollTimeout) -> Result<[bool; N], Errno> {
    let mut polled = watched.map(|descriptor| PollFd::new(descriptor, PollFlags::POLLIN));
    match poll(&mut polled, timeout) {
        Ok(_) | Err(Errno::EINTR) => Ok(polled.map(|one| one.any().unwrap_or(false))),
        Err(errno) => Err(errno),
    }
}

/// Ends this process as CMD ended, so that a shell sees what it would have seen of CMD. An ignored
/// signal becomes a status.
pub(super) fn end_as(ending: Ending) -> ExitCode {
    if let Ending::Signal(signal) = ending {
        // CMD has dumped its core if it should; a core of ours would say nothing.
        let _ = setrlimit(Resource::RLIMIT_CORE, 0, 0);
        let _ = raise_unblocked(signal);
    }
    ExitCode::from(ending.status())
}
