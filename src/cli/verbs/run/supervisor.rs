//! The supervisor: what the guard does while CMD runs and after it.
//!
//! ```text
//!           CMD ends            --min-hold is over, or a signal
//!  Running ----------> MinHold --------------------------------> Kept -----------> released
//!   |   |                                                         |    not needed
//!   |   | loss, --max-hold                                        | loss
//!   |   +---------------------> Ending <--------------------------+
//!   |                             | --term-signal, and SIGKILL after --kill-after
//!   | the launcher died           v
//!   +-------------------------> nothing of CMD is left ----------------------------> released
//!     SIGKILL
//! ```
//!
//! `--max-hold` counts as long as anything of CMD is left, in MinHold and Kept as well.
//!
//! The lock is kept in the background (Kept) for processes that CMD has left behind; usually there
//! are none. A loss leads to Ending unless `--on-lost` says otherwise.

use std::fs::File;
use std::io;
use std::time::Duration;

use nix::sys::signal::Signal;
use nix::unistd::{Pid, setpgid, setsid};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::children::{self, ChildEvent, Ending};
use super::guarded_lock::GuardedLock;
use super::job::{Job, Reached};
use super::launcher_link::{ArrivedSignal, LAUNCHER_DIED, LauncherLink};
use super::once;
use super::process_tree::{KillAll, KillAttempt, report_survivors};
use super::report::GuardAfterwards;
use super::signal_forwarding::{EchoTime, Pass, SignalForwarding};
use crate::base::omit::is_omitted;
use crate::cli::error::{CommandError, describe_loss, is_daemon_stop};
use crate::cli::lock::stop_time::{self, SHUTDOWN_WAIT, StopTime};
use crate::cli::options::values::OnLost;
use crate::cli::options::{Once, RunOptions};
use crate::cli::status;
use crate::cli::text::output;
use distrilock_client::{BootTime, DisconnectedError, LostError, Standing};

/// How long the daemon has to confirm the lock after CMD's end before a signal can end the wait.
const CONFIRM_TIME_MIN: Duration = Duration::from_secs(2);

/// How often the launcher gets SIGCONT until it answers. It misses one that arrives just before it
/// stops itself.
const WAKE_INTERVAL: Duration = Duration::from_millis(100);

/// See the module.
pub(super) struct Supervisor<'a> {
    options: &'a RunOptions,
    link: &'a mut LauncherLink,
    job: Job,
    /// `None` if CMD runs without a lock (`--run-anyway`).
    lock: Option<GuardedLock>,
    granted_at: Instant,
    /// When this process began.
    began: BootTime,
    /// When CMD did.
    cmd_began: BootTime,
    /// Whether it was recorded how CMD ended: what becomes of processes that it left behind does
    /// not change that.
    is_end_recorded: bool,
    /// The time from the first signal to SIGKILL.
    kill_after: Duration,
    loss_watch: LossWatch,
    /// The time that is left after a loss that ends everything.
    stop_time: Option<StopTime>,
    /// When CMD is killed, after `--signal-once` has held a signal back.
    kill_at: Option<Instant>,
    /// When the launcher gets its next SIGCONT, after somebody else has continued CMD.
    wake_at: Option<Instant>,
    passing_on: SignalForwarding,
    /// The signals that were meant for CMD.
    meant_for_cmd: Vec<Signal>,
}

/// How the running phase ended.
enum RunningEnded {
    CmdEnded(Ending),
    /// Everything has to end, and `distrilock run` exits with this status.
    EndAll {
        status: u8,
    },
    LauncherDied,
}

/// What a signal that arrived means.
enum JobEvent {
    CmdEnded(Ending),
    /// Nothing that CMD started is left.
    NoChildren,
    LauncherDied,
    /// Somebody sent this signal to us.
    Signal(ArrivedSignal),
    Nothing,
}

/// What a loss of the lock leads to (`--on-lost`).
#[derive(PartialEq, Eq)]
enum AfterLoss {
    EndAll,
    GoOn,
}

/// Whether a loss of the lock still has to be noticed.
#[derive(PartialEq, Eq)]
enum LossWatch {
    On,
    Off,
}

/// How `--min-hold` ended.
#[derive(PartialEq, Eq)]
enum MinHold {
    Over,
    /// Processes that CMD left behind have held the lock for as long as `--max-hold` allows.
    TooLongForProcesses,
}

impl<'a> Supervisor<'a> {
    pub(super) fn new(
        options: &'a RunOptions,
        link: &'a mut LauncherLink,
        job: Job,
        lock: Option<GuardedLock>,
        (began, granted_at): (BootTime, Instant),
    ) -> Self {
        let kill_after = stop_time::kill_after(options.kill_after, lock.as_ref().map(|lock| lock.stop_within()));
        Self {
            options,
            link,
            job,
            lock,
            granted_at,
            began,
            cmd_began: BootTime::now(),
            is_end_recorded: false,
            kill_after,
            loss_watch: LossWatch::On,
            stop_time: None,
            kill_at: None,
            wake_at: None,
            passing_on: SignalForwarding::default(),
            meant_for_cmd: Vec::new(),
        }
    }

    /// Attends to CMD and what it started until nothing needs the lock any more, releases the lock,
    /// and reports.
    pub(super) async fn run(mut self) -> io::Result<()> {
        let ended = self.attend().await;
        if ended.is_err() {
            // What cannot be guarded must not go on, and the lock is still held meanwhile.
            let _ = kill_all().await;
        }
        self.release().await;
        ended
    }

    async fn attend(&mut self) -> io::Result<()> {
        match self.while_running().await? {
            RunningEnded::LauncherDied => {
                kill_all().await?;
                self.record_end(Ending::Signal(Signal::SIGKILL)).await;
                Ok(())
            }
            RunningEnded::EndAll { status } => self.end_all_and_report(status).await,
            RunningEnded::CmdEnded(how) => self.after_cmd(how).await,
        }
    }

    async fn end_all_and_report(&mut self, status: u8) -> io::Result<()> {
        self.end_all().await?;
        self.job.ended(None);
        // Somebody may have ended the session, and given it time for that; if the lock is lost, the
        // daemon refuses it. With --lost-exit-code 0 this would look like a success.
        if status != status::DONE {
            self.record_end(Ending::Status(status)).await;
        }
        self.release().await;
        self.link.report(Ending::Status(status), GuardAfterwards::Ends)
    }

    async fn while_running(&mut self) -> io::Result<RunningEnded> {
        loop {
            let event = tokio::select! {
                biased;
                received = self.link.next_signal() => self.interpret(received?)?,
                lost = self.loss() => {
                    if self.on_loss(&lost) == AfterLoss::EndAll {
                        return self.before_end_all(&lost).await;
                    }
                    JobEvent::Nothing
                }
                () = self.since_grant(self.options.max_hold) => return Ok(self.held_too_long()),
                () = until(self.passing_on.next_due()) => self.pass_on_due(),
                () = until(self.wake_at) => {
                    self.link.wake_launcher();
                    self.wake_at = Some(Instant::now() + WAKE_INTERVAL);
                    JobEvent::Nothing
                }
                () = until(self.kill_at) => {
                    output::message("the command has not ended within --kill-after; killing it");
                    self.kill_at = None;
                    self.job.kill();
                    JobEvent::Nothing
                }
            };
            match event {
                JobEvent::CmdEnded(how) => {
                    if self.job.continue_user_job() || self.wake_at.is_some() {
                        self.link.wake_launcher();
                    }
                    return Ok(RunningEnded::CmdEnded(how));
                }
                JobEvent::LauncherDied => return Ok(RunningEnded::LauncherDied),
                JobEvent::Signal(arrived) => self.receive(arrived),
                JobEvent::NoChildren | JobEvent::Nothing => {}
            }
        }
    }

    /// Many programs take a second SIGTERM for "now, without cleaning up". So after a revocation,
    /// this finds out who has had one, and at a possible shutdown waits a moment for it.
    async fn before_end_all(&mut self, lost: &LostError) -> io::Result<RunningEnded> {
        let ended = RunningEnded::EndAll { status: self.options.lost_status(lost) };
        let left = self.lock.as_ref().zip(self.stop_time).map(|(lock, time)| time.left(lock.held()));
        let Some(left) = left.filter(|_| is_revocation(lost)) else { return Ok(ended) };
        let may_come = is_daemon_stop(lost) && self.term_signal() == Signal::SIGTERM;
        let end = Instant::now() + left.min(SHUTDOWN_WAIT);
        while self.passing_on.next_due().is_some() || (may_come && !self.is_stopping()) {
            let event = tokio::select! {
                biased;
                received = self.link.next_signal() => self.interpret(received?)?,
                () = until(self.passing_on.next_due()) => self.pass_on_due(),
                () = sleep_until(end) => break,
            };
            match event {
                JobEvent::CmdEnded(how) => drop(self.ending_of(how)),
                JobEvent::LauncherDied => return Ok(RunningEnded::LauncherDied),
                JobEvent::Signal(arrived) => self.receive(arrived),
                JobEvent::NoChildren => break,
                JobEvent::Nothing => {}
            }
        }
        Ok(ended)
    }

    /// Somebody has sent a signal that is meant for CMD.
    fn receive(&mut self, ArrivedSignal { signal, source, echo_time }: ArrivedSignal) {
        if signal == Signal::SIGCONT {
            return self.job.resume();
        }
        if !self.meant_for_cmd.contains(&signal) {
            self.meant_for_cmd.push(signal);
        }
        match self.passing_on.received(signal, source, echo_time, Instant::now()) {
            // Whoever presses Ctrl-C a second time means it.
            Some(pass) if echo_time == EchoTime::None => self.pass_on(pass),
            Some(pass) => self.pass_on_once(pass),
            None => {}
        }
    }

    fn pass_on_due(&mut self) -> JobEvent {
        while let Some(pass) = self.passing_on.take_due(Instant::now()) {
            self.pass_on_once(pass);
        }
        JobEvent::Nothing
    }

    /// Passes a signal on, unless it is one too many for `--signal-once`.
    fn pass_on_once(&mut self, pass: Pass) {
        let (Pass::On(signal) | Pass::IfMissed(signal)) = pass;
        let is_repeated = matches!(signal, Signal::SIGINT | Signal::SIGTERM) && self.job.has_been_asked_to_end();
        if self.options.signal_once && is_repeated {
            self.kill_at = self.kill_at.or(self.options.kill_after.map(|time| Instant::now() + time));
        } else {
            self.pass_on(pass);
        }
    }

    fn pass_on(&mut self, pass: Pass) {
        let (signal, reached) = match pass {
            Pass::IfMissed(signal) if !self.job.missed(signal) => (signal, Reached::All),
            Pass::On(signal) | Pass::IfMissed(signal) => (signal, Reached::Group),
        };
        if self.asks_to_end(signal) {
            self.job.was_asked_to_end(signal, reached);
        }
        if reached == Reached::Group {
            self.job.signal(signal);
        }
    }

    fn is_stopping(&self) -> bool {
        self.job.stopping(self.term_signal(), self.kill_after) > Reached::Nobody
    }

    fn asks_to_end(&self, signal: Signal) -> bool {
        [Signal::SIGINT, Signal::SIGTERM, self.term_signal()].contains(&signal)
    }

    fn term_signal(&self) -> Signal {
        self.options.term_signal.unwrap_or(Signal::SIGTERM)
    }

    fn held_too_long(&self) -> RunningEnded {
        output::message("the command has held the lock for as long as --max-hold allows; ending it");
        RunningEnded::EndAll { status: status::TOO_LONG }
    }

    /// Turns a signal into what it means. Children other than CMD are reaped here.
    fn interpret(&mut self, received: ArrivedSignal) -> io::Result<JobEvent> {
        if received.is_caught_up() {
            self.wake_at = None;
        }
        match received.signal {
            Signal::SIGCHLD => loop {
                match children::next_event()? {
                    ChildEvent::Ended(pid, how) if self.job.is(pid) => return Ok(JobEvent::CmdEnded(how)),
                    ChildEvent::Stopped(pid, by) if self.job.is(pid) => {
                        self.wake_at = None;
                        self.job.stopped(by);
                    }
                    ChildEvent::Continued(pid) if self.job.is(pid) => {
                        self.wake_at = self.job.continue_user_job().then(|| Instant::now() + WAKE_INTERVAL);
                    }
                    ChildEvent::Ended(pid, how) => self.job.other_ended(pid, how),
                    ChildEvent::Stopped(..) | ChildEvent::Continued(_) => {}
                    ChildEvent::Nothing => return Ok(JobEvent::Nothing),
                    ChildEvent::NoChildren => return Ok(JobEvent::NoChildren),
                }
            },
            LAUNCHER_DIED if self.link.launcher_died() => Ok(JobEvent::LauncherDied),
            LAUNCHER_DIED | Signal::SIGTTIN | Signal::SIGTTOU => Ok(JobEvent::Nothing),
            _ => Ok(JobEvent::Signal(received)),
        }
    }

    /// Waits for a loss of the lock; forever if there is no lock, or if its loss is known.
    async fn loss(&self) -> LostError {
        match &self.lock {
            Some(lock) if self.loss_watch == LossWatch::On => lock.held().lost().await,
            _ => std::future::pending().await,
        }
    }

    /// A loss of the lock that nobody has noticed yet, by the clock as it is now.
    fn loss_so_far(&self) -> Option<LostError> {
        let lock = self.lock.as_ref().filter(|_| self.loss_watch == LossWatch::On)?;
        match lock.held().standing() {
            Standing::Lost(lost) => Some(lost),
            Standing::Held | Standing::Suspect(_) => None,
        }
    }

    /// Reports that the lock is lost, and does what `--on-lost` says short of ending everything.
    fn on_loss(&mut self, lost: &LostError) -> AfterLoss {
        self.loss_watch = LossWatch::Off;
        let on_lost = self.options.on_lost.unwrap_or(OnLost::Kill);
        let then = match on_lost {
            OnLost::Kill => "ending the command and everything it started",
            OnLost::Signal(_) => "sending the command a signal; it keeps running",
            OnLost::Warn => "the command keeps running",
        };
        let server = self.lock.as_ref().map(|lock| lock.server().to_string()).unwrap_or_default();
        output::message(&output::escaped(&format!("{server}: {}; {then}", describe_loss(lost))));
        match on_lost {
            OnLost::Kill => {
                self.stop_time = self.lock.as_ref().map(|lock| lock.stop_time(lost));
                AfterLoss::EndAll
            }
            // Even if CMD is stopping: nothing else tells it of the loss, and no SIGKILL follows.
            OnLost::Signal(signal) => {
                self.pass_on(Pass::On(signal));
                AfterLoss::GoOn
            }
            OnLost::Warn => AfterLoss::GoOn,
        }
    }

    /// Waits until this much time has passed since the grant; forever if no time is given.
    async fn since_grant(&self, time: Option<Duration>) {
        match time {
            Some(time) => sleep_until(self.granted_at + time).await,
            None => std::future::pending().await,
        }
    }

    /// CMD has ended. Processes that it left behind keep the lock, as under flock(1), unless `-o`
    /// says otherwise.
    async fn after_cmd(&mut self, how: Ending) -> io::Result<()> {
        let ending = self.ending_of(how);
        if self.lock.is_none() {
            return self.link.report(ending, GuardAfterwards::Ends);
        }
        // After the host has slept, CMD's end may be the first that we hear of.
        let lost = match self.loss_so_far() {
            None if how.status() == status::DONE => self.unconfirmed().await?,
            lost => lost,
        };
        if let Some(lost) = lost
            && self.on_loss(&lost) == AfterLoss::EndAll
        {
            return self.end_all_and_report(self.options.lost_status(&lost)).await;
        }
        self.record_end(how).await;
        if self.hold_at_least().await? == MinHold::TooLongForProcesses {
            return self.end_all_and_report(status::TOO_LONG).await;
        }
        let processes_left = !self.options.close && !children::reap()?;
        // A loss that CMD was to survive leaves nothing to keep.
        if self.loss_watch == LossWatch::On && processes_left {
            // First of all, since the launcher's end is what the user waits for.
            self.detach_from_user()?;
            self.link.report(ending, GuardAfterwards::Stays)?;
            self.keep().await?;
            self.release().await;
            return Ok(());
        }
        self.release().await;
        self.link.report(ending, GuardAfterwards::Ends)
    }

    /// Why CMD's success cannot be reported: the daemon does not confirm that the lock was held
    /// until CMD ended.
    async fn unconfirmed(&self) -> io::Result<Option<LostError>> {
        let Some(lock) = self.lock.as_ref().filter(|_| self.loss_watch == LossWatch::On && !is_omitted("confirm"))
        else {
            return Ok(None);
        };
        let mut confirmed = std::pin::pin!(lock.confirm());
        // Until then signals stay unread: the one that ended CMD may still be on its way to us.
        if let Ok(confirmed) = timeout(CONFIRM_TIME_MIN, &mut confirmed).await {
            return Ok(confirmed.err());
        }
        loop {
            let signal = tokio::select! {
                biased;
                confirmed = &mut confirmed => return Ok(confirmed.err()),
                received = self.link.next_signal() => received?.signal,
            };
            let gives_up = matches!(signal, Signal::SIGINT | Signal::SIGTERM | Signal::SIGHUP | Signal::SIGQUIT);
            if gives_up || self.link.launcher_died() {
                return Ok(Some(LostError::Disconnected(DisconnectedError::Silent { silence: CONFIRM_TIME_MIN })));
            }
        }
    }

    /// How the launcher has to end after CMD ended like this: by the same signal if it came from
    /// the keyboard or through us.
    fn ending_of(&mut self, how: Ending) -> Ending {
        let by = if let Ending::Signal(signal) = how { Some(signal) } else { None };
        let by_key = self.job.ended(by);
        match how {
            Ending::Signal(signal) if !by_key && !self.meant_for_cmd.contains(&signal) => Ending::Status(how.status()),
            how => how,
        }
    }

    /// Keeps the lock for `--min-hold`, unless a signal ends that, or the lock is lost.
    async fn hold_at_least(&mut self) -> io::Result<MinHold> {
        let is_lost = self.loss_watch == LossWatch::Off;
        let Some(min_hold) = self.options.min_hold.filter(|_| !is_lost) else { return Ok(MinHold::Over) };
        let mut processes_left = !self.options.close && !children::reap()?;
        loop {
            let received = tokio::select! {
                biased;
                received = self.link.next_signal() => received?,
                _ = self.loss() => return Ok(MinHold::Over),
                () = self.since_grant(Some(min_hold)) => return Ok(MinHold::Over),
                () = self.since_grant(self.options.max_hold), if processes_left => {
                    self.held_too_long();
                    return Ok(MinHold::TooLongForProcesses);
                }
            };
            match received.signal {
                Signal::SIGCHLD => processes_left = !children::reap()? && !self.options.close,
                Signal::SIGCONT | Signal::SIGWINCH => {}
                LAUNCHER_DIED if !self.link.launcher_died() => {}
                _ => return Ok(MinHold::Over),
            }
        }
    }

    /// Records how CMD ended, if `--once-per` or `--once-per-success` wants to know.
    async fn record_end(&mut self, how: Ending) {
        if std::mem::replace(&mut self.is_end_recorded, true) {
            return;
        }
        let (Some(lock), Some(once)) = (&self.lock, self.options.once()) else { return };
        let began = (self.began, self.cmd_began);
        let recorded = tokio::select! {
            recorded = once::record_end(lock.acquired(), &self.options.acquire.names, once, began, how.status()) => recorded,
            // What CMD has left behind has to end in time, even if the daemon does not answer.
            lost = self.loss() => Err(CommandError::Lost { server: lock.server().clone(), lost }),
        };
        if let Err(error) = recorded
            && how.status() == status::DONE
            && matches!(once, Once::PerSuccess(_))
        {
            output::message(&output::escaped(&format!(
                "{error}; it is not recorded that the command succeeded, so it will run again"
            )));
        }
    }

    /// Keeps the lock in the background, when the launcher has its report and the user has gone on.
    async fn keep(&mut self) -> io::Result<()> {
        loop {
            let event = tokio::select! {
                biased;
                received = self.link.next_signal() => self.interpret(received?)?,
                lost = self.loss() => {
                    return if self.on_loss(&lost) == AfterLoss::EndAll { self.end_all().await } else { Ok(()) };
                }
                () = self.since_grant(self.options.max_hold) => return self.end_all().await,
            };
            match event {
                JobEvent::NoChildren => return Ok(()),
                JobEvent::Signal(arrived) => self.pass_on_once(Pass::On(arrived.signal)),
                JobEvent::CmdEnded(_) | JobEvent::LauncherDied | JobEvent::Nothing => {}
            }
        }
    }

    /// Ends everything that CMD started: first by `--term-signal`, after `--kill-after` by SIGKILL.
    async fn end_all(&mut self) -> io::Result<()> {
        // A first signal would start the job's clean-up beside the next holder.
        if self.lock.as_ref().zip(self.stop_time).is_some_and(|(lock, time)| time.left(lock.held()).is_zero()) {
            return kill_all().await;
        }
        let deadline = Instant::now() + self.kill_after;
        // The echo of these cannot be waited for.
        while let Some(pass) = self.passing_on.next_due().and_then(|due| self.passing_on.take_due(due)) {
            self.pass_on_once(pass);
        }
        self.job.terminate(self.term_signal(), self.kill_after);
        while !children::reap()? {
            tokio::select! {
                received = self.link.next_signal() => {
                    if received?.signal == LAUNCHER_DIED && self.link.launcher_died() {
                        break;
                    }
                }
                // Under --max-hold, the lock is still held, and somebody may take it away sooner.
                lost = self.loss() => {
                    self.loss_watch = LossWatch::Off;
                    self.stop_time = self.lock.as_ref().map(|lock| lock.stop_time(&lost));
                }
                () = sleep_until(deadline) => break,
                () = self.stop_time_over() => break,
            };
        }
        kill_all().await
    }

    /// Waits until others may soon have the lock; forever if it is not lost.
    async fn stop_time_over(&self) {
        match self.lock.as_ref().zip(self.stop_time) {
            Some((lock, time)) => time.over(lock.held()).await,
            None => std::future::pending().await,
        }
    }

    /// Closes what the user waits for or wants to use again: the streams, which a shell or a
    /// cron daemon reads until their end, and the terminal. The other descriptors and the working
    /// directory are given up as soon as CMD has them.
    fn detach_from_user(&mut self) -> io::Result<()> {
        self.job.forget_terminal();
        let null = File::options().read(true).write(true).open("/dev/null")?;
        nix::unistd::dup2_stdin(&null)?;
        nix::unistd::dup2_stdout(&null)?;
        nix::unistd::dup2_stderr(&null)?;
        // A leader of a process group cannot leave its session (setsid(2)). The launcher's group
        // exists until it has our report, unless it was killed just now: then it does not matter.
        let _ = setpgid(Pid::from_raw(0), self.link.user_job().group).and_then(|()| setsid());
        Ok(())
    }

    async fn release(&mut self) {
        let Some(lock) = self.lock.take() else { return };
        let is_min_hold_over = self.options.min_hold.is_none_or(|time| self.granted_at.elapsed() >= time);
        // Processes can be left after `-o` or `--on-lost`, or if we may not kill them.
        if is_min_hold_over && children::reap() == Ok(true) {
            lock.release_stopped().await;
        } else {
            lock.release().await;
        }
    }
}

/// Kills all descendants of this process, and waits until only those are left that cannot be
/// killed.
pub(super) async fn kill_all() -> io::Result<()> {
    let mut kill_all = KillAll::default();
    loop {
        match kill_all.attempt()? {
            KillAttempt::Again(pause) => sleep(pause).await,
            KillAttempt::Done { survivors } => {
                report_survivors(&survivors);
                return Ok(());
            }
        }
    }
}

fn is_revocation(lost: &LostError) -> bool {
    matches!(lost, LostError::Revoked { .. } | LostError::Replaced { .. })
}

/// Waits until then; forever if there is no time.
async fn until(time: Option<Instant>) {
    match time {
        Some(time) => sleep_until(time).await,
        None => std::future::pending().await,
    }
}
