//! The guard: acquires the lock, has CMD supervised, and reports to the launcher. It is in its own
//! process group and a subreaper, so that no descendant of CMD can leave it.

use std::ffi::OsString;
use std::future::Future;
use std::io;
use std::os::fd::RawFd;
use std::process::Stdio;
use std::rc::Rc;
use std::time::Duration;

use nix::sys::prctl::{set_child_subreaper, set_name};
use nix::sys::signal::Signal;
use nix::unistd::{Pid, chdir};
use tokio::time::{Instant, sleep};

use super::children::{self, Ending};
use super::connection_copy;
use super::guarded_lock::GuardedLock;
use super::job::{Job, JobSpec};
use super::launcher_link::{ArrivedSignal, LAUNCHER_DIED, LauncherLink, Pipes};
use super::no_fork::{empty_stdin, report_not_acquired};
use super::random::jitter;
use super::report::GuardAfterwards;
use super::signal_forwarding::EchoTime;
use super::supervisor::{Supervisor, kill_all};
use super::{once, skip};
use crate::base::omit::is_omitted;
use crate::cli::error::CommandError;
use crate::cli::lock::acquire::{AcquiredLock, Request};
use crate::cli::lock::connect::{block_on, command_line, connect, introduction};
use crate::cli::lock::environment::LockEnvironment;
use crate::cli::lock::suspension::{JobState, Suspension};
use crate::cli::lock::time_limit::TimeLimit;
use crate::cli::lock::waiting::Audience;
use crate::cli::lock::{nesting, stop_time};
use crate::cli::options::invocation::DISTRILOCK;
use crate::cli::options::{CommandLine, RunOptions, ServerOptions, Verb};
use crate::cli::process::exec::{close_inherited, open_descriptors};
use crate::cli::process::given_signals::GivenSignals;
use crate::cli::process::process_list::is_parent_stopped;
use crate::cli::status;
use crate::cli::text::output;
use distrilock_client::job::HoldsUntil;
use distrilock_client::{BootTime, Client, Standing};

/// The first argument that makes a process of our program a guard. Users do not type it.
pub(super) const WORD: &str = "run:guard";

/// How long the launcher may take to answer before /proc is asked whether it is stopped.
const ANSWER_INTERVAL: Duration = Duration::from_millis(20);

/// Runs the guard, and returns its exit status.
pub(super) fn main(arguments: &[OsString]) -> u8 {
    let Some(arguments) = GuardArguments::parse(arguments) else {
        output::message("this command line is internal to distrilock run, and not for people");
        return status::USAGE;
    };
    output::be_quiet(arguments.line.quiet);
    DISTRILOCK.set_options(arguments.line.servers.typed());
    let Pipes { report_writer, signal_reader } = arguments.pipes;
    let ended = open_descriptors().map_err(CommandError::system("guard the command")).and_then(|mut inherited| {
        inherited.retain(|descriptor| ![report_writer, signal_reader, arguments.copy_sender].contains(descriptor));
        block_on(guard(arguments, inherited))
    });
    match ended {
        Ok(()) => status::DONE,
        Err(error) => output::report(&error, status::BUSY),
    }
}

async fn guard(arguments: GuardArguments, inherited: Vec<RawFd>) -> Result<(), CommandError> {
    let mut guard = Guard::new(arguments, inherited).map_err(CommandError::system("guard the command"))?;
    let Err(error) = guard.run().await else { return Ok(()) };
    let _ = guard.link.report(Ending::Status(status::SYSTEM), GuardAfterwards::Ends);
    Err(CommandError::system("guard the command")(error))
}

/// What the launcher passes to the guard.
struct GuardArguments {
    pipes: Pipes,
    copy_sender: RawFd,
    given_signals: GivenSignals,
    launcher: Pid,
    line: CommandLine,
}

impl GuardArguments {
    fn parse(arguments: &[OsString]) -> Option<Self> {
        let [report_writer, signal_reader, copy_sender, given_signals, launcher, rest @ ..] = arguments else {
            return None;
        };
        let program = [OsString::from("distrilock")];
        Some(Self {
            pipes: Pipes {
                report_writer: report_writer.to_str()?.parse().ok()?,
                signal_reader: signal_reader.to_str()?.parse().ok()?,
            },
            copy_sender: copy_sender.to_str()?.parse().ok()?,
            given_signals: GivenSignals::from_text(given_signals.to_str()?)?,
            launcher: Pid::from_raw(launcher.to_str()?.parse().ok()?),
            line: CommandLine::parse_run_first(&[&program, rest].concat()).ok()?,
        })
    }
}

/// The lock that CMD runs under.
enum Taken<T> {
    /// This process holds it.
    Own(T),
    /// An outer run holds it (`--reenter`), and these variables describe it.
    Outer(LockEnvironment),
}

/// Why CMD is not started.
enum NotStarted {
    /// The user ended the wait by this signal.
    Signal(Signal),
    LauncherDied,
    Error(CommandError),
}

/// See the module.
struct Guard {
    /// Whether this is `elect`.
    elects: bool,
    options: RunOptions,
    words: Vec<OsString>,
    servers: ServerOptions,
    given_signals: GivenSignals,
    /// The descriptors that are CMD's, and that this process closes when CMD has them.
    inherited: Vec<RawFd>,
    /// Where the launcher takes a copy of the connection.
    copy_sender: RawFd,
    link: LauncherLink,
    /// What the last SIGTSTP or SIGCONT before CMD's start has made of the user's job.
    user_job: JobState,
    suspension: Rc<Suspension>,
    /// Whether the answer to [`LauncherLink::catch_up`] is still to come.
    is_launcher_asked: bool,
    /// CMD inherits a copy of the connection.
    shares_connection: bool,
    /// When this process began.
    began: BootTime,
}

impl Guard {
    fn new(arguments: GuardArguments, inherited: Vec<RawFd>) -> io::Result<Self> {
        // For killall(1), which looks for this name; pkill -f looks for the first argument.
        let _ = set_name(c"lock-guard");
        set_child_subreaper(true)?;
        let link = LauncherLink::open(arguments.launcher, arguments.pipes)?;
        let elects = matches!(arguments.line.verb, Verb::Elect(_));
        let options = match arguments.line.verb {
            Verb::Run(options) => options,
            Verb::Elect(mut options) => {
                // A key at the terminal then ends all of us, and not CMD alone.
                empty_stdin()?;
                options.acquire.retry = Some(Duration::MAX);
                options
            }
            _ => return Err(io::ErrorKind::InvalidInput.into()),
        };
        let words = options.words().map_err(|_| io::ErrorKind::InvalidInput)?;
        Ok(Self {
            elects,
            options: *options,
            words,
            servers: arguments.line.servers,
            given_signals: arguments.given_signals,
            inherited,
            copy_sender: arguments.copy_sender,
            link,
            user_job: JobState::Running,
            suspension: Rc::new(Suspension::new()),
            is_launcher_asked: false,
            shares_connection: false,
            began: BootTime::now(),
        })
    }

    /// Acquires the lock, runs CMD, and reports.
    async fn run(&mut self) -> io::Result<()> {
        let (lock, environment) = match self.acquire().await {
            Ok(Taken::Own(lock)) => {
                connection_copy::send(self.copy_sender, &lock.acquired().client);
                let environment = lock.environment();
                (Some(lock), environment)
            }
            // The outer run's guard ends CMD, and this process, if that lock is lost.
            Ok(Taken::Outer(environment)) => (None, environment),
            Err(NotStarted::LauncherDied) => return Ok(()),
            Err(NotStarted::Signal(signal)) => {
                return self.link.report(Ending::Signal(signal), GuardAfterwards::Ends);
            }
            Err(NotStarted::Error(error)) => {
                let status = report_not_acquired(&self.options, &error);
                if !self.options.run_anyway || error.is_replaced() || error.may_be_paused() || error.is_wrong_host() {
                    return self.link.report(Ending::Status(status), GuardAfterwards::Ends);
                }
                output::message("running the command without the lock, as --run-anyway says");
                (None, LockEnvironment::without_lock())
            }
        };
        close_inherited(&[self.copy_sender]);
        let granted_at = Instant::now();
        let mut job = match self.prepare_job(environment, lock.as_ref()).await {
            Ok(job) => job,
            Err(error) => {
                if let Some(lock) = lock {
                    lock.release().await;
                }
                return Err(error);
            }
        };
        // CMD has them now, and decides how long files stay open and directories are in use.
        close_inherited(&std::mem::take(&mut self.inherited));
        let _ = chdir("/");
        if let Err(not_started) = self.confirm_start(lock.as_ref()).await {
            // The gate opens when the job is dropped.
            job.kill();
            kill_all().await?;
            if let Some(lock) = lock {
                lock.release().await;
            }
            let ending = match not_started {
                NotStarted::LauncherDied => return Ok(()),
                NotStarted::Signal(signal) => Ending::Signal(signal),
                NotStarted::Error(error) => Ending::Status(match (report_not_acquired(&self.options, &error), error) {
                    (_, CommandError::Lost { lost, .. }) => self.options.lost_status(&lost),
                    (status, _) => status,
                }),
            };
            return self.link.report(ending, GuardAfterwards::Ends);
        }
        job.open_gate();
        Supervisor::new(&self.options, &mut self.link, job, lock, (self.began, granted_at)).run().await
    }

    async fn prepare_job(&self, environment: LockEnvironment, lock: Option<&GuardedLock>) -> io::Result<Job> {
        // getent(1) may still look for a server that was given up. It must not count as CMD's.
        if !children::reap()? {
            kill_all().await?;
        }
        // CMD may unmount /proc.
        children::pid_max();
        let lock = lock.filter(|_| self.shares_connection && !is_omitted("copy"));
        let _inherited = lock.and_then(|lock| connection_copy::for_job(&lock.acquired().client));
        let stdin = self.options.no_stdin.then(Stdio::null);
        let spec = JobSpec { words: &self.words, given_signals: self.given_signals, environment, stdin };
        Job::prepare(self.link.user_job(), spec).await
    }

    /// Connects and acquires, unless a signal ends the wait.
    async fn acquire(&mut self) -> Result<Taken<GuardedLock>, NotStarted> {
        let options = self.options.clone();
        let (servers, began) = (self.servers.clone(), self.began);
        let audience = Audience::Job(self.link.user_job().group);
        let shown_command = (!options.no_argv).then(|| command_line(&self.words));
        let suspension = Rc::clone(&self.suspension);
        let work = async move {
            jitter(options.jitter).await;
            let introduction = introduction(options.acquire.note.as_deref(), shown_command.as_deref());
            let until = if options.close { HoldsUntil::CommandHasEnded } else { HoldsUntil::AllHaveEnded };
            let builder = stop_time::tell(Client::builder().enclosing(until), options.kill_after);
            if options.reenter && nesting::may_reenter(&options.acquire) {
                let limit = TimeLimit::new(&options.acquire, &servers);
                let client = connect(builder.clone(), &introduction, &servers, &limit).await?;
                let outer = nesting::reenter(&client, &options.acquire).await;
                if let Some(environment) = outer.map_err(CommandError::request(&client))? {
                    return Ok(Taken::Outer(environment));
                }
            }
            let request = Request {
                options: &options.acquire,
                servers: &servers,
                introduction: &introduction,
                audience,
                suspension: Some(&suspension),
            };
            let lock = match options.once() {
                Some(once) => once::obtain(request, builder, &options, once, began).await,
                None if options.skip_if_busy => skip::obtain(request, builder, &options).await,
                None => request.obtain(builder).await,
            };
            lock.map(Taken::Own)
        };
        match self.attend_signals_during(work).await?.map_err(NotStarted::Error)? {
            Taken::Own(lock) => {
                self.shares_connection = self.restrict(&lock).await?;
                Ok(Taken::Own(GuardedLock::new(lock)))
            }
            Taken::Outer(environment) => Ok(Taken::Outer(environment)),
        }
    }

    /// Takes the session's rights away, since CMD may become another user. Returns whether CMD gets
    /// a copy of the connection. With -o, only CMD itself needs the lock, and it dies with this
    /// process.
    async fn restrict(&mut self, AcquiredLock { client, held }: &AcquiredLock) -> Result<bool, NotStarted> {
        if self.options.close || client.lock_delay().is_none() {
            return Ok(false);
        }
        let is_restricted = self.attend_signals_during(client.restrict()).await?.is_ok();
        if client.ended().is_some() {
            let lost = held.lost().await;
            return Err(NotStarted::Error(CommandError::Lost { server: client.server().clone(), lost }));
        }
        Ok(is_restricted)
    }

    /// Makes sure, at the last moment, that the user still wants CMD and that the lock is held.
    /// Signals that do not prevent the start are left for the supervisor.
    async fn confirm_start(&self, lock: Option<&GuardedLock>) -> Result<(), NotStarted> {
        let lost = async {
            let Some(lock) = lock else { return std::future::pending().await };
            CommandError::Lost { server: lock.server().clone(), lost: lock.held().lost().await }
        };
        let mut lost = std::pin::pin!(lost);
        let mut for_later = Vec::new();
        self.link.catch_up();
        loop {
            let received = tokio::select! {
                biased;
                error = &mut lost => return Err(NotStarted::Error(error)),
                received = self.link.next_signal() => received.map_err(cannot_read_signals)?,
            };
            if received.is_caught_up() {
                self.link.put_back(for_later);
                // By the clock as it is now: this process may have been frozen.
                let is_lost = lock.is_some_and(|lock| matches!(lock.held().standing(), Standing::Lost(_)));
                return if is_lost { Err(NotStarted::Error(lost.await)) } else { Ok(()) };
            }
            self.prevents_start(received)?;
            if matches!(received.signal, Signal::SIGCHLD | Signal::SIGTSTP | Signal::SIGCONT) {
                for_later.push(received);
            }
        }
    }

    /// Does this work before CMD runs, and attends to signals meanwhile.
    async fn attend_signals_during<T>(&mut self, work: impl Future<Output = T>) -> Result<T, NotStarted> {
        let mut work = std::pin::pin!(work);
        loop {
            if let Some(done) = self.attend_signal_or(work.as_mut()).await? {
                return Ok(done);
            }
        }
    }

    /// Attends to one signal and returns `None`, or returns the result of the work.
    async fn attend_signal_or<T>(&mut self, work: impl Future<Output = T>) -> Result<Option<T>, NotStarted> {
        let received = tokio::select! {
            biased;
            received = self.link.next_signal() => received.map_err(cannot_read_signals)?,
            () = self.suspension.becomes(JobState::Asked), if !self.is_launcher_asked => {
                self.is_launcher_asked = true;
                self.link.catch_up();
                return Ok(None);
            }
            // Nothing tells us of SIGSTOP.
            () = sleep(ANSWER_INTERVAL), if self.is_launcher_asked && self.suspension.state() == JobState::Asked => {
                if is_parent_stopped() {
                    self.suspension.set(JobState::Suspended);
                }
                return Ok(None);
            }
            done = work => return Ok(Some(done)),
        };
        self.prevents_start(received)?;
        match received.signal {
            _ if received.is_caught_up() => {
                self.is_launcher_asked = false;
                self.suspension.set(self.user_job);
            }
            Signal::SIGTSTP => {
                self.user_job = JobState::Suspended;
                self.suspension.set(JobState::Suspended);
                self.link.stop_launcher();
            }
            Signal::SIGCONT => {
                self.user_job = JobState::Running;
                self.suspension.continued();
            }
            _ => {}
        }
        Ok(None)
    }

    /// Returns an error if this signal means that CMD must not start.
    fn prevents_start(&self, received: ArrivedSignal) -> Result<(), NotStarted> {
        // Of signals that may have an echo, only the kernel's have none: the terminal is gone.
        let by_kernel = received.echo_time == EchoTime::None;
        match received.signal {
            LAUNCHER_DIED if self.link.launcher_died() => Err(NotStarted::LauncherDied),
            // They are for CMD, on the host that leads.
            Signal::SIGHUP | Signal::SIGUSR1 | Signal::SIGUSR2 if self.elects && !by_kernel => Ok(()),
            Signal::SIGINT | Signal::SIGTERM | Signal::SIGHUP | Signal::SIGQUIT | Signal::SIGUSR1 | Signal::SIGUSR2 => {
                Err(NotStarted::Signal(received.signal))
            }
            _ => Ok(()),
        }
    }
}

fn cannot_read_signals(error: io::Error) -> NotStarted {
    NotStarted::Error(CommandError::System { what: "read signals", error })
}
