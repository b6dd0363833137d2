//! [`Job`]: starts CMD, sends it signals, and moves the terminal between CMD and the user's job.
//!
//! CMD runs in its own process group, which the user's shell does not know. The shell knows only
//! the [`UserJob`]. So the guard does for CMD what a shell does for a job, and makes the user's job
//! stop and continue with CMD, so that Ctrl-Z, `fg` and `bg` work as they would without distrilock.
//!
//! | at a terminal | method | effect |
//! |---|---|---|
//! | CMD starts | [`Job::open_gate`] | CMD's group gets the terminal |
//! | Ctrl-Z stops CMD | [`Job::stopped`] | the user's job gets the terminal back, and stops |
//! | `fg` continues the user's job | [`Job::resume`] | CMD gets the terminal, and continues |
//! | somebody continues CMD directly | [`Job::continue_user_job`] | the user's job continues |
//! | CMD reads in a pipeline | [`Job::stopped`] | CMD's group gets the terminal |
//! | the user's job gets back what CMD lacks | [`Job::offer_terminal`] | the same |
//! | CMD ends | [`Job::ended`] | the user's job gets the terminal back, and any Ctrl-C |
//!
//! `Job` also remembers which processes have been asked to end ([`Reached`]), since many programs
//! abort their clean-up at a second signal. If the lock is lost just after a Ctrl-C, for example,
//! [`Job::terminate`] signals only the processes outside CMD's group, which the key did not reach.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IsTerminal};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::process::Stdio;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;
use tokio::net::unix::pipe::Receiver;

use super::exec_shim;
use super::plan::RunPlan;
use super::process_tree;
use super::terminal::{self, Placement, Terminal};
use super::witness::{Interrupt, KeyWitness, Sweep};
use crate::cli::lock::environment::LockEnvironment;
use crate::cli::process::children::{self, Ending};
use crate::cli::process::exec::make_inheritable;
use crate::cli::process::given_signals::GivenSignals;
use crate::cli::process::inner::{InnerProcess, ShimArguments};
use crate::cli::process::signals::catch_child_ends;
use crate::cli::process::snapshot::{Snapshot, descendants};
use crate::cli::process::stopping::Stop;

/// How long the search for the job's processes may put off the signal for CMD's group. The next job
/// may start some seconds after a loss, however long the search takes.
const LIST_TIME_MAX: Duration = Duration::from_secs(2);

/// The job that the user's shell knows: the launcher, and the process group that it is in.
#[derive(Clone, Copy, Debug)]
pub(super) struct UserJob {
    pub(super) launcher: Pid,
    pub(super) group: Pid,
}

/// Which of CMD's processes have had a signal. Each variant includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reached {
    Nobody,
    /// CMD's process group.
    Group,
    /// All descendants, even those that have left that group.
    All,
}

/// How far a signal that asks CMD to end has come, and when it was last sent.
#[derive(Clone, Copy)]
struct EndRequest {
    reached: Reached,
    at: Instant,
}

/// What we have stopped because CMD stopped, and have to continue if CMD continues without it.
#[derive(Clone, Copy, Debug)]
enum StoppedAlong {
    Launcher,
    UserGroup,
}

/// What becomes of a CMD that has stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AfterStop {
    /// It lacks the terminal, and so does the user's job.
    AwaitsTerminal,
    /// It has got the terminal that it lacked, or waits for the user to continue it.
    NeedsNothing,
}

/// Whether the user has pressed Ctrl-C. The key reaches only the group that has the terminal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CtrlC {
    NotPressed,
    ReachedCmdAlone,
    ReachedUserJob,
}

/// CMD. It leads its own process group.
pub(super) struct Job {
    pid: Pid,
    user_job: UserJob,
    terminal: Option<Terminal>,
    /// Whether CMD has the terminal, or had it when it stopped.
    placement: Placement,
    stopped_along: Option<StoppedAlong>,
    /// Whether [`Job::ended`] has been called. Until CMD is reaped, no other process has its
    /// number. After [`Job::terminate`], the supervisor may reap CMD while this is still false.
    reaped: bool,
    /// CMD starts when this is closed.
    gate: Option<OwnedFd>,
    /// What the exec shim reports until it has become CMD.
    shim_progress: Receiver,
    /// Shows a Ctrl-C that goes straight to CMD's group.
    witness: Option<KeyWitness>,
    ctrl_c: CtrlC,
    /// Shows, under `--ci`, whether somebody sends SIGTERM to every process.
    sweep: Sweep,
    /// The signals that have asked CMD to end.
    asked_to_end: BTreeMap<Signal, EndRequest>,
    /// The processes that [`Job::terminate`] has found, so that SIGKILL needs no new search.
    known: Stop,
    /// The sessions in which CMD and its steps worked at the first [`Job::cancel`], if that is
    /// known. A step can have one of its own, as under su(1).
    cancelled_sessions: Option<BTreeSet<Pid>>,
}

impl Job {
    /// Starts the exec shim in its own process group, and waits until it is about to become CMD. It
    /// does that at [`Job::open_gate`].
    pub(super) async fn prepare(
        user_job: UserJob,
        plan: &RunPlan<'_>,
        given_signals: GivenSignals,
        environment: &LockEnvironment,
    ) -> io::Result<Self> {
        let (ready, ready_end) = io::pipe()?;
        let (gate_end, gate) = io::pipe()?;
        let ready = Receiver::from_owned_fd(ready.into())?;
        make_inheritable(&ready_end)?;
        make_inheritable(&gate_end)?;
        let shim = ShimArguments {
            given_signals,
            ready: ready_end.as_raw_fd(),
            gate: gate_end.as_raw_fd(),
            guard: Pid::this(),
        };
        let mut command = InnerProcess::ExecShim { shim, words: &plan.words }.command();
        environment.apply(command.process_group(0));
        if plan.options.no_stdin {
            command.stdin(Stdio::null());
        }
        let pid = Pid::from_raw(i32::try_from(command.spawn()?.id()).expect("process numbers are below 2^22"));
        drop((ready_end, gate_end));
        // If SIGCHLD is ignored, CMD must be started with that, and yet this process has to notice
        // its end.
        if given_signals.is_ignored(Signal::SIGCHLD) {
            catch_child_ends()?;
        }
        ready.readable().await?;
        Ok(Self {
            pid,
            user_job,
            terminal: Terminal::open(),
            placement: Placement::Background,
            stopped_along: None,
            reaped: false,
            gate: Some(gate.into()),
            shim_progress: ready,
            witness: None,
            ctrl_c: CtrlC::NotPressed,
            sweep: Sweep::Unwatched,
            asked_to_end: BTreeMap::new(),
            known: Stop::default(),
            cancelled_sessions: None,
        })
    }

    /// Begins to watch for a [`Sweep`]. Call this just before CMD starts, when the guard has closed
    /// the descriptors that are CMD's: the witness must not inherit them.
    pub(super) fn watch_for_sweep(&mut self) {
        self.sweep = Sweep::watch();
    }

    /// Whether CMD has got SIGTERM from somebody who signals every process.
    pub(super) fn is_swept(&self) -> bool {
        self.sweep.is_seen()
    }

    /// Lets CMD start. It gets the terminal at once if, as far as one can tell, nothing else uses
    /// it. In a pipeline, where other commands may want to read from the terminal, CMD gets it when
    /// it asks for it ([`Job::stopped`]).
    pub(super) fn open_gate(&mut self) {
        if self.terminal_of(self.user_job.group).is_some() && io::stdin().is_terminal() && io::stdout().is_terminal() {
            self.placement = Placement::Foreground;
            self.give_terminal();
        }
        self.gate = None;
    }

    /// Whether the exec shim has reported that it cannot become CMD. Call this once, after its end.
    /// A shim that was killed, or that failed before it was ready, counts as a CMD that started.
    pub(super) fn has_failed_to_start(&self) -> bool {
        // The shim writes one byte when it is ready, and a second one if it fails.
        let mut progress = [0; 2];
        self.shim_progress.try_read(&mut progress).is_ok() && progress.contains(&exec_shim::FAILED)
    }

    /// Whether [`Job::was_asked_to_end`] has ever recorded a signal: one that the supervisor passed
    /// on, or that a witness showed. The signal of [`Job::terminate`] is not recorded.
    pub(super) fn has_been_asked_to_end(&self) -> bool {
        !self.asked_to_end.is_empty()
    }

    /// The same for one signal.
    pub(super) fn was_asked_by(&self, signal: Signal) -> bool {
        self.asked_to_end.contains_key(&signal)
    }

    /// Which of CMD's processes count as stopping, because a signal has asked them to end.
    /// `term_signal` counts for ever: a program that has had it is stopping or ignores it. Any
    /// other signal counts only for `kill_after`, since shells and editors survive Ctrl-C.
    pub(super) fn stopping(&self, term_signal: Signal, kill_after: Duration) -> Reached {
        let mut reached = Reached::Nobody;
        for (signal, request) in &self.asked_to_end {
            if *signal == term_signal || request.at.elapsed() < kill_after {
                reached = reached.max(request.reached);
            }
        }
        reached
    }

    pub(super) fn was_asked_to_end(&mut self, signal: Signal, reached: Reached) {
        let before = self.asked_to_end.get(&signal).map_or(Reached::Nobody, |request| request.reached);
        self.asked_to_end.insert(signal, EndRequest { reached: before.max(reached), at: Instant::now() });
    }

    /// Handles the end of a child other than CMD. If that was a witness, its end shows which signal
    /// CMD has got from somebody else.
    pub(super) fn other_ended(&mut self, child: Pid, how: Ending) {
        if self.witness.as_ref().is_some_and(|witness| witness.is(child)) {
            self.witness = None;
            self.key_witness_ended(how);
        }
        let is_sweep = self.sweep.child_ended(child, how);
        if is_sweep {
            self.was_asked_to_end(Signal::SIGTERM, Reached::All);
        }
    }

    /// Ends the witnesses, which must not count as processes of CMD.
    fn end_witness(&mut self) {
        let is_sweep = self.sweep.stop_watching();
        if is_sweep {
            self.was_asked_to_end(Signal::SIGTERM, Reached::All);
        }
        if let Some(how) = self.witness.take().and_then(KeyWitness::end) {
            self.key_witness_ended(how);
        }
    }

    fn key_witness_ended(&mut self, how: Ending) {
        let Some(interrupt) = Interrupt::shown_by(how) else { return };
        self.was_asked_to_end(Signal::SIGINT, Reached::Group);
        if interrupt == Interrupt::ForUserJobToo && self.ctrl_c == CtrlC::NotPressed {
            self.ctrl_c = CtrlC::ReachedCmdAlone;
        }
    }

    /// The user has pressed Ctrl-C while the user's job had the terminal.
    pub(super) fn ctrl_c_reached_user_job(&mut self) {
        self.ctrl_c = CtrlC::ReachedUserJob;
    }

    /// Whether the user has pressed Ctrl-C, and the run is a part of a larger job, such as a
    /// script. A command that was typed at a prompt leads its process group.
    pub(super) fn has_interrupted_script(&self) -> bool {
        self.ctrl_c != CtrlC::NotPressed && self.user_job.launcher != self.user_job.group
    }

    pub(super) fn pid(&self) -> Pid {
        self.pid
    }

    pub(super) fn is_reaped(&self) -> bool {
        self.reaped
    }

    /// Whether this child is CMD itself. A process that CMD left behind may have its number later.
    pub(super) fn is(&self, child: Pid) -> bool {
        !self.reaped && self.pid == child
    }

    /// Sends a signal to all processes of CMD's group, as a terminal or `kill %1` does.
    pub(super) fn signal(&self, signal: Signal) {
        // Once CMD is reaped, a stranger's group may get its number. Then only descendants of ours
        // are signalled, one by one.
        if self.reaped {
            process_tree::signal_group(self.pid, signal);
        } else {
            // The group may be empty.
            let _ = killpg(self.pid, signal);
        }
    }

    /// Whether this signal cannot have reached CMD: it would have ended CMD, and yet CMD lives.
    pub(super) fn missed(&self, signal: Signal) -> bool {
        !self.reaped && process_tree::would_end(self.pid, signal)
    }

    pub(super) fn kill(&self) {
        self.kill_known();
        Stop::new(descendants()).signal_all(Signal::SIGKILL);
    }

    /// Kills what can be reached without a search of /proc, which takes seconds on a busy host.
    pub(super) fn kill_known(&self) {
        // Once CMD is reaped, its number may be that of another group. `reaped` may not show that
        // yet, so ask the kernel too.
        if !self.reaped && children::is_living_child(self.pid) {
            let _ = killpg(self.pid, Signal::SIGKILL);
        }
        self.known.signal_all(Signal::SIGKILL);
    }

    /// Asks everything that CMD started to end, including stopped processes. Those that are
    /// stopping are spared: many programs take a second signal for "now, without cleaning up".
    pub(super) fn terminate(&mut self, signal: Signal, kill_after: Duration) {
        self.end_witness();
        self.ask_to_end(signal, kill_after);
    }

    /// Passes on the cancel of `--ci`, which reaches all that [`Job::terminate`] does. No SIGKILL
    /// follows, so CMD's group gets this signal even if it has had another.
    pub(super) fn cancel(&mut self, signal: Signal, kill_after: Duration) {
        let was_stopping = self.stopping(signal, kill_after) > Reached::Nobody;
        // An earlier signal may have ended the parent of a step, which is then no longer below CMD.
        if !was_stopping {
            self.cancelled_sessions = process_tree::sessions_from(self.pid);
        }
        self.ask_to_end(signal, kill_after);
        if was_stopping {
            self.signal(signal);
        }
        self.was_asked_to_end(signal, Reached::All);
    }

    /// Whether all that is left after a cancel has detached itself, as a service does. Anything
    /// else may be a step, or a clean-up whose shell has been killed.
    pub(super) fn has_only_detached_processes(&self) -> bool {
        self.cancelled_sessions.as_ref().is_some_and(process_tree::are_children_outside)
    }

    fn ask_to_end(&mut self, signal: Signal, kill_after: Duration) {
        if signal == Signal::SIGKILL {
            return self.kill();
        }
        let reached = self.stopping(signal, kill_after);
        let mut is_group_due = reached == Reached::Nobody;
        // List before the first signal: the commands that a trap starts must not get it too.
        let (snapshot, mut processes) = Snapshot::take_with_alarm(LIST_TIME_MAX, || {
            if is_group_due {
                is_group_due = false;
                self.signal(signal);
            }
        });
        // A sweep may still follow a cancel, and our signal must not look like one.
        if let Sweep::Watched(witness) = &self.sweep {
            processes.retain(|process| !process.pid().is_some_and(|pid| witness.is(pid)));
        }
        self.known = Stop::new(processes);
        if is_group_due {
            self.signal(signal);
        }
        let group = self.pid;
        // An inner `distrilock run` is signalled like any process in the first case: its guard gets
        // the signal both directly and from its launcher, and so does not repeat it
        // (`signal_forwarding`). In the second, it may have passed the earlier signal on.
        match reached {
            Reached::Nobody => self.known.signal(signal, |process| process_tree::outside_once(process, group)),
            Reached::Group => self.known.signal(signal, process_tree::unreached(&snapshot, group)),
            Reached::All => {}
        }
        // A stopped process handles no signal until it is continued.
        self.signal(Signal::SIGCONT);
        self.known.signal(Signal::SIGCONT, |process| process_tree::outside(process, group));
    }

    /// CMD has stopped. If it wants the terminal and the user's job has it, CMD gets it and
    /// continues; otherwise the user's job stops, too.
    pub(super) fn stopped(&mut self, signal: Signal) -> AfterStop {
        let wants_terminal = self.terminal.is_some() && terminal::is_wanted_by(self.pid, signal);
        if wants_terminal && self.offer_terminal() {
            return AfterStop::NeedsNothing;
        }
        if self.terminal_of(self.pid).is_some() {
            // After Ctrl-Z, the shell's `fg` or `bg` continues the user's whole group. But whoever
            // has sent CMD SIGSTOP may continue CMD alone, and we must then continue that group.
            let stopped_along =
                if signal == Signal::SIGSTOP { StoppedAlong::UserGroup } else { StoppedAlong::Launcher };
            self.stopped_along = Some(stopped_along);
            self.placement = Placement::Foreground;
            // Ctrl-Z reached CMD's group alone. Without us, it would have reached the group of the
            // user's job.
            self.give_back_terminal();
            let _ = killpg(self.user_job.group, Signal::SIGTSTP);
            return AfterStop::NeedsNothing;
        }
        // CMD's group does not have the terminal, so the user's group has missed no Ctrl-Z. Only
        // the launcher stops, so that its parent sees the stop.
        self.stopped_along = Some(StoppedAlong::Launcher);
        self.placement = Placement::Background;
        let _ = kill(self.user_job.launcher, Signal::SIGTSTP);
        if wants_terminal { AfterStop::AwaitsTerminal } else { AfterStop::NeedsNothing }
    }

    /// CMD is stopped for lack of the terminal. If the user's job has that, CMD gets it and
    /// continues, and this returns true. What has stopped along with CMD is left to
    /// [`Job::continue_user_job`].
    pub(super) fn offer_terminal(&mut self) -> bool {
        if self.terminal_of(self.user_job.group).is_none() {
            return false;
        }
        terminal::wait_until_stopped(self.pid);
        self.placement = Placement::Foreground;
        self.give_terminal();
        self.signal(Signal::SIGCONT);
        true
    }

    /// CMD runs again or has ended. Continues what has stopped along with it, and returns whether
    /// there was anything.
    pub(super) fn continue_user_job(&mut self) -> bool {
        let _ = match self.stopped_along.take() {
            Some(StoppedAlong::Launcher) => kill(self.user_job.launcher, Signal::SIGCONT),
            Some(StoppedAlong::UserGroup) => killpg(self.user_job.group, Signal::SIGCONT),
            None => return false,
        };
        true
    }

    /// Somebody else has continued the user's job.
    pub(super) fn user_job_continued(&mut self) {
        self.stopped_along = None;
    }

    /// Continues CMD after the user's job. It gets the terminal if it had it before and the user's
    /// job has it now.
    pub(super) fn resume(&mut self) {
        if self.placement == Placement::Foreground {
            self.give_terminal();
        }
        self.signal(Signal::SIGCONT);
    }

    /// Gives CMD the terminal if the user's job has it. Ctrl-C then bypasses the guard, so a
    /// [`KeyWitness`] joins CMD's group first, unless CMD has ended or has been asked to.
    fn give_terminal(&mut self) {
        if self.witness.is_none() && !self.reaped && !self.has_been_asked_to_end() {
            self.witness = KeyWitness::start(self.pid);
        }
        if let Some(terminal) = self.terminal_of(self.user_job.group) {
            terminal.give_to(self.pid);
        }
    }

    fn terminal_of(&self, group: Pid) -> Option<&Terminal> {
        self.terminal.as_ref().filter(|terminal| terminal.belongs_to(group))
    }

    fn give_back_terminal(&self) {
        if let Some(terminal) = self.terminal_of(self.pid) {
            terminal.give_to(self.user_job.group);
        }
    }

    /// CMD has ended, so the terminal is the user's again. If a key ended CMD, the signal also goes
    /// to the group in which CMD would have been without us, for example to the shell script that
    /// the key is meant to end. So does a Ctrl-C that CMD has caught. That waits until now, since
    /// the user's shell takes the terminal back when the script ends.
    ///
    /// Returns whether a key ended CMD. The sender is not known, so any SIGINT or SIGQUIT that ends
    /// CMD in the foreground counts as one.
    pub(super) fn ended(&mut self, by: Option<Signal>) -> bool {
        self.reaped = true;
        self.end_witness();
        self.give_back_terminal();
        let by_key = self.placement == Placement::Foreground && matches!(by, Some(Signal::SIGINT | Signal::SIGQUIT));
        if by_key {
            let _ = killpg(self.user_job.group, by);
        }
        if self.ctrl_c == CtrlC::ReachedCmdAlone {
            self.ctrl_c = CtrlC::ReachedUserJob;
            if !by_key {
                let _ = killpg(self.user_job.group, Signal::SIGINT);
            }
        }
        by_key
    }

    /// Closes the terminal, so that it can end while processes of CMD keep running.
    pub(super) fn forget_terminal(&mut self) {
        self.terminal = None;
    }
}
