//! The guard is the process of a run that holds the lock. The launcher starts it; it acquires the
//! lock, starts CMD, and then leaves the rest to the [`Supervisor`]. Its process is called
//! `lock-guard`. It has its own process group, and is a subreaper (prctl(2)), so that it inherits
//! CMD's orphans and can still end them.
//!
//! [`Guard::run`] takes these steps:
//!
//! 1. [`Guard::acquire`] gets the lock, while [`Guard::handle_signals_during`] watches for Ctrl-C
//!    and Ctrl-Z. [`Guard::record_start`] then records a scheduled job's run.
//! 2. [`Guard::prepare_job`] starts the exec shim, the process that will become CMD. The shim waits
//!    at its *gate*, a pipe that we close.
//! 3. [`Guard::confirm_start`] checks that the user still wants CMD, and that the lock is held.
//! 4. The gate opens, and CMD runs.
//!
//! # Catching up with the launcher
//!
//! The user's signals go to the launcher, which passes them on. Suppose that the user presses
//! Ctrl-C just as the lock is granted. CMD must not start, but the signal is still on its way. So
//! the guard *catches up* ([`LauncherLink::catch_up`]): it sends the launcher a question, which the
//! launcher answers only after it has passed on all earlier signals.
//!
//! ```text
//! user       launcher             guard
//! Ctrl-C --> SIGINT is pending    has the lock
//!            <------------------- the question
//!            SIGINT ------------> gives the lock up; CMD never starts
//!            the answer --------> (would have opened the gate)
//! ```
//!
//! The same question shows whether the user has suspended the run with Ctrl-Z. The guard itself is
//! not stopped then, and must not keep a lock for a run that cannot use it (`suspension`).
//!
//! # Outliving the launcher
//!
//! The guard stays for as long as CMD's background processes run. So it keeps nothing of its
//! caller's: it gives up descriptors and working directory as soon as CMD has them, and the
//! supervisor gives up the terminal and the standard streams. An outer `flock 9` thus ends with the
//! processes that use descriptor 9, and a file system can be unmounted. Without streams, the guard
//! ends processes silently after a loss; the daemon logs it. The guard stays in its caller's
//! cgroup, so a service manager or a container that ends all processes of a job ends it, too.

use std::cell::Cell;
use std::ffi::OsString;
use std::io;
use std::os::fd::RawFd;
use std::time::Duration;

use nix::sys::prctl::{set_child_subreaper, set_name};
use nix::sys::signal::Signal;
use nix::unistd::chdir;
use tokio::time::{Instant, sleep, sleep_until};

use super::connection_copy;
use super::guarded_lock::GuardedLock;
use super::inner_runs::{self, WaitsFor};
use super::job::Job;
use super::launcher_link::{ArrivedSignal, LAUNCHER_DIED, LauncherLink};
use super::no_fork::{empty_stdin, report_not_acquired};
use super::once::record::DueRun;
use super::plan::{Mode, RunPlan};
use super::report::GuardAfterwards;
use super::signal_forwarding::EchoTime;
use super::supervisor::Supervisor;
use super::{once, reenter, skip};
use crate::base::omit::is_omitted;
use crate::cli::error::CommandError;
use crate::cli::lock::acquire::AcquiredLock;
use crate::cli::lock::connect::block_on;
use crate::cli::lock::environment::LockEnvironment;
use crate::cli::lock::plan::LockPlan;
use crate::cli::lock::suspension::{JobState, Suspension};
use crate::cli::lock::waiting::Audience;
use crate::cli::lock::{nesting, stop_time};
use crate::cli::options::invocation::DISTRILOCK;
use crate::cli::options::{CommandLine, Verb};
use crate::cli::process::children::{self, Ending};
use crate::cli::process::exec::{close_inherited, open_descriptors};
use crate::cli::process::given_signals::GivenSignals;
use crate::cli::process::inner::GuardArguments;
use crate::cli::process::process_list::is_parent_stopped;
use crate::cli::process::stopping::kill_all;
use crate::cli::status;
use crate::cli::text::output;
use distrilock_client::job::HoldsUntil;
use distrilock_client::{Client, Standing};

/// How long the launcher may take to answer before /proc is asked whether it is stopped.
const ANSWER_INTERVAL: Duration = Duration::from_millis(20);

/// Runs the guard, and returns its exit status, or `None` for invalid arguments.
pub(crate) fn main(arguments: GuardArguments, line: &[OsString]) -> Option<u8> {
    let line = CommandLine::parse_run_first(&[&[OsString::from("distrilock")], line].concat()).ok()?;
    output::be_quiet(line.quiet);
    DISTRILOCK.set_options(line.servers.typed());
    match run_to_end(arguments, &line) {
        Ok(()) => Some(status::DONE),
        Err(error) => Some(output::report(&error, status::BUSY)),
    }
}

fn run_to_end(arguments: GuardArguments, line: &CommandLine) -> Result<(), CommandError> {
    // All descriptors that do not lead to the launcher are the user's, and so CMD's.
    let mut inherited = open_descriptors().map_err(CommandError::system("guard the command"))?;
    inherited.retain(|descriptor| !arguments.descriptors.contains(descriptor));
    block_on(async { guard(arguments, line, &inherited).await.map_err(CommandError::system("guard the command")) })
}

async fn guard(arguments: GuardArguments, line: &CommandLine, inherited: &[RawFd]) -> io::Result<()> {
    let GuardArguments { descriptors: [reports, signals, copy_sender], given_signals, launcher, start_delay } =
        arguments;
    // Under this name, `killall distrilock` misses the guard, which then ends the job. `pkill -f`
    // matches argv[0], which the launcher has set to the same name.
    let _ = set_name(c"lock-guard");
    set_child_subreaper(true)?;
    let link = LauncherLink::open(launcher, reports, signals)?;
    let (Verb::Run(options) | Verb::Elect(options)) = &line.verb else {
        return Err(io::ErrorKind::InvalidInput.into());
    };
    let mode = if matches!(line.verb, Verb::Elect(_)) { Mode::Elect } else { Mode::Run };
    if mode == Mode::Elect {
        // With its input from /dev/null, CMD does not get the terminal at its start. Ctrl-C then
        // reaches the launcher and ends `elect`, instead of ending only this round's CMD.
        empty_stdin()?;
    }
    let plan = RunPlan::new(options, &line.servers, mode).map_err(|_| io::ErrorKind::InvalidInput)?;
    let start_delay = Cell::new(start_delay);
    let mut guard =
        Guard { plan, given_signals, inherited, copy_sender, start_delay, link, suspension: Suspension::new() };
    let ended = guard.run().await;
    if ended.is_err() {
        // The launcher would take an end without a report for a failure of the guard, and clean up
        // in its place. If it has had a report already, this one is dropped.
        let _ = guard.link.report(Ending::Status(status::SYSTEM), GuardAfterwards::Ends);
    }
    ended
}

enum NotStarted {
    /// The user ended the wait by this signal.
    Signal(Signal),
    LauncherDied,
    Error(Box<CommandError>),
}

/// What [`Guard::acquire`] has got.
enum Obtained {
    /// An outer run holds the lock (`--reenter`). That run's guard ends CMD, and this process,
    /// after a loss.
    Outer(LockEnvironment),
    Own(Box<OwnLock>),
}

struct OwnLock {
    lock: AcquiredLock,
    job_inherits_connection: bool,
    due_run: Option<DueRun>,
}

/// The guard up to the start of CMD. The [`Supervisor`] takes over from there.
struct Guard<'a> {
    plan: RunPlan<'a>,
    given_signals: GivenSignals,
    /// The descriptors that are CMD's, and that this process closes when CMD has them.
    inherited: &'a [RawFd],
    /// Where the launcher takes a copy of the connection.
    copy_sender: RawFd,
    /// How long CMD's start has to be put off after the grant. It is zero except under `--ci`,
    /// where a cancel may take this long to reach us. [`Self::confirm_start`] waits for it. But a
    /// scheduled job has to wait before it records its start, in [`Self::rule_out_cancel`], which
    /// then sets this to zero.
    start_delay: Cell<Duration>,
    link: LauncherLink,
    /// Tells the request for the lock whether the user's job is suspended, as by Ctrl-Z.
    /// [`Self::handle_signals_during`] keeps it up to date.
    suspension: Suspension,
}

impl Guard<'_> {
    async fn run(&mut self) -> io::Result<()> {
        let options = self.plan.options;
        let (lock, environment) = match self.acquire_and_record().await {
            Ok(acquired) => acquired,
            Err(NotStarted::LauncherDied) => return Ok(()),
            Err(NotStarted::Signal(signal)) => return self.link.report(Ending::Signal(signal), GuardAfterwards::Ends),
            Err(NotStarted::Error(error)) => {
                let status = report_not_acquired(options, &error);
                if self.plan.mode == Mode::Elect && nesting::is_final(&error) {
                    return self.link.report(Ending::Status(status), GuardAfterwards::GivesUp);
                }
                // These refusals are somebody's decision, which `--run-anyway` does not override.
                if !options.run_anyway || error.is_replaced() || error.may_be_paused() || error.is_wrong_host() {
                    return self.link.report(Ending::Status(status), GuardAfterwards::Ends);
                }
                output::message("running the command without the lock, as --run-anyway says");
                (None, LockEnvironment::without_lock())
            }
        };
        // If there is a lock, the launcher's copy has been sent. CMD must not inherit this socket.
        close_inherited(&[self.copy_sender]);
        // `--min-hold` and `--max-hold` count from the end of the start delay, which may still be
        // ahead.
        let hold_counts_from = Instant::now() + self.start_delay.get();
        let mut job = match self.prepare_job(&environment, lock.as_ref()).await {
            Ok(job) => job,
            Err(error) => {
                if let Some(lock) = lock {
                    lock.release_unused().await;
                }
                return Err(error);
            }
        };
        // CMD has them now, and decides how long files stay open and directories are in use.
        close_inherited(self.inherited);
        let _ = chdir("/");
        if let Err(not_started) = self.confirm_start(lock.as_ref()).await {
            // The gate opens when the job is dropped, so the shim has to be dead before that.
            job.kill();
            kill_all().await?;
            if let Some(lock) = lock {
                lock.release_unused().await;
            }
            return self.report_not_started(not_started);
        }
        if options.ci {
            job.watch_for_sweep();
        }
        if lock.is_some() {
            // Tell nested runs of this lock, even if their environment has been cleared. Without a
            // lock we do not answer, and they ask the next run further out.
            let waits_for = if options.close { WaitsFor::Command(job.pid()) } else { WaitsFor::AllDescendants };
            inner_runs::answer(&environment, waits_for);
        }
        job.open_gate();
        Supervisor::new(&self.plan, &mut self.link, job, lock, hold_counts_from).run().await
    }

    fn report_not_started(&mut self, not_started: NotStarted) -> io::Result<()> {
        let options = self.plan.options;
        let ending = match not_started {
            NotStarted::LauncherDied => return Ok(()),
            NotStarted::Signal(signal) => Ending::Signal(signal),
            NotStarted::Error(error) => {
                let status = report_not_acquired(options, &error);
                match *error {
                    // The lock was granted and then lost, so `--lost-exit-code` applies.
                    CommandError::Lost { lost, .. } => Ending::Status(options.lost_status(&lost)),
                    _ => Ending::Status(status),
                }
            }
        };
        self.link.report(ending, GuardAfterwards::Ends)
    }

    async fn prepare_job(&self, environment: &LockEnvironment, lock: Option<&GuardedLock>) -> io::Result<Job> {
        // A child at this point is a getent(1) that still resolves the name of a server that we
        // gave up on. End it, or it would count as one of CMD's processes.
        if !children::none_left_after_reaping()? {
            kill_all().await?;
        }
        // This caches the value while it can be read: CMD may unmount /proc.
        children::pid_max();
        // Only a test build can omit the copy, to show that the tests notice.
        let lock_to_share = lock.filter(|lock| lock.job_inherits_connection && !is_omitted("copy"));
        // The shim inherits this copy of the connection. Our descriptor is closed when we return.
        let _connection_for_job = lock_to_share.and_then(|lock| connection_copy::for_job(&lock.acquired.client));
        Job::prepare(self.link.user_job(), &self.plan, self.given_signals, environment).await
    }

    /// Returns no lock if an outer run holds it.
    async fn acquire_and_record(&self) -> Result<(Option<GuardedLock>, LockEnvironment), NotStarted> {
        match self.handle_signals_during(Box::pin(self.acquire())).await? {
            Obtained::Outer(environment) => Ok((None, environment)),
            Obtained::Own(own) => {
                let lock = Box::pin(self.record_start(*own)).await.map_err(|error| NotStarted::Error(error.into()))?;
                let environment = lock.environment();
                Ok((Some(lock), environment))
            }
        }
    }

    /// Connects and acquires.
    async fn acquire(&self) -> Result<Obtained, CommandError> {
        let options = self.plan.options;
        self.plan.jitter().await;
        let until = if options.close { HoldsUntil::CommandHasEnded } else { HoldsUntil::AllHaveEnded };
        let builder = stop_time::declare(Client::builder().enclosing(until), options.kill_after);
        let audience = Audience::Job(self.link.user_job().group);
        let locks = LockPlan { audience, suspension: Some(&self.suspension), ..self.plan.locks(builder) };
        if options.reenter && nesting::may_reenter(&options.acquire) {
            if let Some(environment) = reenter::outer_lock(&locks).await? {
                return Ok(Obtained::Outer(environment));
            }
            if options.ci {
                output::message(
                    "warning: the outer run's lock cannot be reentered, so this run takes its own, which --ci does not \
                     protect from a cancel; remove --reenter",
                );
            }
        }
        let (lock, due_run) = match options.once() {
            Some(once) => {
                let (lock, due_run) = once::obtain(locks, &self.plan, once).await?;
                (lock, Some(due_run))
            }
            None if options.skip_if_busy => (skip::obtain(locks, options).await?, None),
            None => (locks.obtain().await?, None),
        };
        let job_inherits_connection = match self.restrict_for_job(&lock).await {
            Ok(inherits) => inherits,
            Err(error) => {
                lock.release_stopped(async |_| {}).await;
                return Err(error);
            }
        };
        if due_run.is_some() {
            self.rule_out_cancel().await;
        }
        Ok(Obtained::Own(Box::new(OwnLock { lock, job_inherits_connection, due_run })))
    }

    /// Records a scheduled job's start, after all other requests. If one of those found the
    /// connection ended, an earlier record could not be taken back, and the job would count as run.
    ///
    /// No signal interrupts this, because the daemon would still make the write. A signal waits for
    /// [`Self::confirm_start`], after which the record is taken back.
    async fn record_start(&self, own: OwnLock) -> Result<GuardedLock, CommandError> {
        let OwnLock { lock, job_inherits_connection, mut due_run } = own;
        if let Some(due_run) = &mut due_run
            && let Err(error) = due_run.record_start(&lock.client, &self.plan.words[0]).await
        {
            lock.release_stopped(async |_| {}).await;
            return Err(error);
        }
        connection_copy::send(self.copy_sender, &lock.client);
        Ok(GuardedLock::new(lock, job_inherits_connection, due_run))
    }

    /// Under `--ci`, waits until an earlier cancel would have shown, so that a cancelled job is not
    /// recorded as a run. A cancel arrives as a signal, at which [`Self::handle_signals_during`]
    /// drops this future.
    async fn rule_out_cancel(&self) {
        if self.plan.options.ci {
            sleep(self.start_delay.take()).await;
            // The result does not matter. Asking makes the guard catch up with the launcher, which
            // passes on a cancel before it answers.
            self.suspension.is_suspended().await;
        }
    }

    /// Prepares the connection for being inherited by CMD (`connection_copy`): CMD may become
    /// another user, so the session gives up all rights except to keep, verify and release its
    /// locks, and to record and report the run under them. Returns whether CMD gets a copy. It gets
    /// none in these cases:
    ///
    /// - with `-o`, where only CMD itself needs the lock, and dies with this process;
    /// - if the daemon has no lock delay: one that is too old for that does not know `restrict`
    ///   either, and `Client::lock_delay` does not tell it from one with `--lock-delay 0`;
    /// - if the daemon refuses to restrict the session.
    ///
    /// Without a copy, the lock ends if both guard and launcher are killed, even if processes of
    /// CMD go on. This fails if the connection has ended meanwhile.
    async fn restrict_for_job(&self, lock: &AcquiredLock) -> Result<bool, CommandError> {
        if self.plan.options.close || lock.client.lock_delay().is_none() {
            return Ok(false);
        }
        let job_inherits_connection = lock.client.restrict().await.is_ok();
        if lock.client.ended().is_some() { Err(lock.lost().await) } else { Ok(job_inherits_connection) }
    }

    /// Makes sure, at the last moment, that the user still wants CMD and that the lock is held.
    ///
    /// It waits for the rest of the start delay, if there is one, and then asks the launcher to
    /// catch up. The answer lets CMD start. A loss or an ending signal before that is an error.
    async fn confirm_start(&self, lock: Option<&GuardedLock>) -> Result<(), NotStarted> {
        let lost = async {
            let Some(lock) = lock else { return std::future::pending().await };
            lock.acquired.lost().await
        };
        let mut lost = std::pin::pin!(lost);
        let mut for_supervisor = Vec::new();
        let start_at = Instant::now() + self.start_delay.get();
        let mut is_in_start_delay = !self.start_delay.get().is_zero();
        // Without a delay, ask at once. Otherwise the timer below asks when the delay is over.
        if !is_in_start_delay {
            self.link.catch_up();
        }
        loop {
            let received = tokio::select! {
                biased;
                error = &mut lost => return Err(NotStarted::Error(error.into())),
                received = self.link.next_signal() => received.map_err(cannot_read_signals)?,
                () = sleep_until(start_at), if is_in_start_delay => {
                    is_in_start_delay = false;
                    self.link.catch_up();
                    continue;
                }
            };
            // An answer during the delay is to an earlier question, and proves nothing yet.
            if received.is_caught_up() && !is_in_start_delay {
                self.link.put_back(for_supervisor);
                // This process may have been frozen past the session's deadline without `lost`
                // having noticed yet. `standing` reads the clock now.
                let is_lost = lock.is_some_and(|lock| matches!(lock.held().standing(), Standing::Lost(_)));
                return if is_lost { Err(NotStarted::Error(lost.await.into())) } else { Ok(()) };
            }
            self.check_start_allowed(received)?;
            // The shim may have ended, or the user may have pressed Ctrl-Z. The supervisor handles
            // these signals as if they had come after the start.
            if matches!(received.signal, Signal::SIGCHLD | Signal::SIGTSTP | Signal::SIGCONT) {
                for_supervisor.push(received);
            }
        }
    }

    /// Does `work`, the wait for the lock, and drops it if a signal means that CMD must not start.
    ///
    /// Only this function reads signals meanwhile, so it also answers `work`'s question whether the
    /// user has suspended the run. They share the [`Suspension`]: `work` asks by setting it to
    /// [`JobState::Asked`], and this function answers by setting `Running` or `Suspended`.
    ///
    /// | event | what this function does |
    /// |---|---|
    /// | the state becomes `Asked` | asks the launcher to catch up, unless a question is open |
    /// | the launcher answers | sets the state that the last SIGTSTP or SIGCONT implies |
    /// | no answer, and /proc shows the launcher as stopped | sets `Suspended` |
    /// | SIGTSTP | sets `Suspended`, and stops the launcher |
    /// | SIGCONT | turns `Suspended` into `Asked`, since `kill %1` sends SIGTERM and then SIGCONT |
    async fn handle_signals_during<T>(
        &self,
        work: impl Future<Output = Result<T, CommandError>>,
    ) -> Result<T, NotStarted> {
        let mut work = std::pin::pin!(work);
        // What the last SIGTSTP or SIGCONT has made of the user's job.
        let mut state_by_last_signal = JobState::Running;
        // Whether we have asked the launcher to catch up, and have no answer yet.
        let mut awaits_launcher = false;
        loop {
            let received = tokio::select! {
                biased;
                received = self.link.next_signal() => received.map_err(cannot_read_signals)?,
                () = self.suspension.becomes(JobState::Asked), if !awaits_launcher => {
                    awaits_launcher = true;
                    self.link.catch_up();
                    continue;
                }
                // A launcher that got SIGSTOP can neither pass that on nor answer, so poll /proc.
                () = sleep(ANSWER_INTERVAL), if awaits_launcher && self.suspension.state() == JobState::Asked => {
                    if is_parent_stopped() {
                        self.suspension.set(JobState::Suspended);
                    }
                    continue;
                }
                done = &mut work => return done.map_err(|error| NotStarted::Error(error.into())),
            };
            self.check_start_allowed(received)?;
            if received.is_caught_up() {
                awaits_launcher = false;
                self.suspension.set(state_by_last_signal);
            } else if received.signal == Signal::SIGTSTP {
                state_by_last_signal = JobState::Suspended;
                self.suspension.set(state_by_last_signal);
                self.link.stop_launcher();
            } else if received.signal == Signal::SIGCONT {
                state_by_last_signal = JobState::Running;
                self.suspension.continued();
            }
        }
    }

    fn check_start_allowed(&self, received: ArrivedSignal) -> Result<(), NotStarted> {
        // The launcher's pipe does not carry a signal's sender. But HUP, USR1 and USR2 have no echo
        // time only if the kernel has sent them (`EchoTime::from_signal`), as when the terminal is
        // gone.
        let by_kernel = received.echo_time == EchoTime::None;
        match received.signal {
            LAUNCHER_DIED if self.link.launcher_died() => Err(NotStarted::LauncherDied),
            // Under `elect`, these signals are meant for CMD on the host that leads. A host that
            // still waits for the lock ignores them.
            Signal::SIGHUP | Signal::SIGUSR1 | Signal::SIGUSR2 if self.plan.mode == Mode::Elect && !by_kernel => Ok(()),
            Signal::SIGINT | Signal::SIGTERM | Signal::SIGHUP | Signal::SIGQUIT | Signal::SIGUSR1 | Signal::SIGUSR2 => {
                Err(NotStarted::Signal(received.signal))
            }
            // Under `--ci`, a cancel arrives as `--term-signal`, which may be any signal.
            signal if self.plan.options.ci && signal == self.plan.options.term_signal() => {
                Err(NotStarted::Signal(signal))
            }
            _ => Ok(()),
        }
    }
}

fn cannot_read_signals(error: io::Error) -> NotStarted {
    NotStarted::Error(CommandError::System { what: "read signals", error }.into())
}
