//! What the guard does from CMD's start to the release of the lock. This module only decides: it
//! has no I/O and no clock. `supervisor` brings the events, and performs the actions. The
//! parent module has a diagram of the guard and the launcher.
//!
//! ```text
//!           CMD ends                                                 processes left
//!  Running ----------> Confirming -----> Recording -----> MinHold ------------------> Kept
//!   | | |                  |                               |   |                     | | |
//!   | | | loss             | loss                          |   |                loss | | |
//!   | | +--------------> Lost <----------------------------|---|---------------------+ | |
//!   | |                    | --term-signal                 |   |                       | |
//!   | | --max-hold         v                    --max-hold |   |            --max-hold | |
//!   | +--------------> Stopping <--------------------------+---|-----------------------+ |
//!   |                      | SIGKILL                           |                         |
//!   | the launcher died:   v                         none left |               none left |
//!   +-----------------> Killed -----> Released <---------------+-------------------------+
//!     SIGKILL              |             ^
//!          we may not kill |             | none left
//!               some of it +-------> Survivors
//! ```
//!
//! A loss leads to Lost only under `--on-lost kill`, the default. Lost skips Stopping if the
//! launcher dies or no time is left. Under `elect`, Kept also leads to Stopping some time after CMD
//! has failed. The tests check these invariants for every order of events:
//!
//! - R1. The lock is not released while the job may work, unless `-o` or `--on-lost` allows that.
//! - R2. After a loss, the job is killed, and every wait until then has a deadline.
//! - R3. The run's end is recorded at most once, under the lock. A living launcher gets one report.
//! - R4. CMD's success is reported only after an [`Action::Confirm`] that asks the daemon. Nothing
//!   is asked if the run has no lock, or if `--on-lost` has let it go on after a loss.

#[cfg(test)]
mod tests;

use nix::sys::signal::Signal;

use super::launcher_link::ArrivedSignal;
use super::report::GuardAfterwards;
use crate::cli::options::RunOptions;
use crate::cli::options::values::OnLost;
use crate::cli::process::children::Ending;
use crate::cli::status;
use distrilock_client::LostError;

/// A state of the diagram above. An [`Ending`] says how the launcher has to end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Phase {
    /// CMD runs.
    Running,
    /// CMD has ended, and the guard checks that the lock has lasted until then.
    Confirming(Ending),
    /// The run's end is being recorded.
    Recording(Ending),
    /// The guard waits for the rest of `--min-hold`.
    MinHold(Ending),
    /// The launcher has ended, and processes that CMD left behind keep the lock, as under flock(1).
    Kept,
    /// The lock is lost, and the guard has not sent `--term-signal` yet.
    Lost(Outcome, Awaited),
    /// The job has been asked to end, and has until `--kill-after` to do so.
    Stopping(Outcome),
    /// All that we may kill is gone.
    Killed(Outcome),
    /// The launcher has ended, and processes of another user keep the lock, as under flock(1).
    Survivors,
    Released,
}

/// The statuses to record and to report once the job is killed. `record` is `None` if the run's end
/// is recorded already, or must not be. `report` is `None` if no launcher waits for one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Outcome {
    record: Option<u8>,
    report: Option<u8>,
}

/// What delays the first signal after a loss. Many programs take a second SIGTERM for "now, without
/// cleaning up", and a revocation leaves time to find out who has had one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Awaited {
    Nothing,
    /// The echoes of signals that have arrived: see `signal_forwarding`.
    Echoes,
    /// Echoes, and the SIGTERM that every process gets if the daemon stops because its host does.
    Shutdown,
}

/// What the supervisor observes just before a step.
#[derive(Clone, Copy, Debug)]
pub(super) struct Facts {
    /// There is a lock, and no action has dealt with its loss.
    pub(super) holds_lock: bool,
    /// A process of the job is left: CMD itself, or anything that it has started.
    pub(super) has_processes: bool,
    /// One of those needs the lock. Without `-o`, each does.
    pub(super) needs_lock: bool,
    /// A signal waits for its echo.
    pub(super) awaits_echo: bool,
    /// The job has had a signal that asks it to end.
    pub(super) is_stopping: bool,
    /// The lock is lost, and others may get it any moment.
    pub(super) is_out_of_time: bool,
}

#[derive(Clone, Debug)]
pub(super) enum Event {
    /// The last actions are done, or the facts may have changed.
    Progress,
    Signal(ArrivedSignal),
    CmdEnded(Ending),
    LauncherDied,
    /// Repeats until an action deals with it.
    Lost(LostError),
    Elapsed(Timer),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Timer {
    MinHold,
    MaxHold,
    /// A signal has waited long enough for its echo.
    Echo,
    /// The launcher has not answered since it was last continued.
    WakeLauncher,
    /// CMD has stopped for lack of the terminal, which may have come back to the user's job.
    Terminal,
    /// `--kill-after`, from a signal that `--signal-once` has held back.
    SignalOnce,
    /// What a failed CMD has left behind under `elect` has had its time.
    Leftovers,
    /// A process that keeps the lock under `-o` may have detached itself by now.
    Detached,
    /// The end of Lost or Stopping.
    Grace,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Say(&'static str),
    /// Pass a signal on to CMD, unless its echo shows that CMD has it.
    Forward(ArrivedSignal),
    /// Pass on the signals whose echo has not come.
    ForwardDue,
    /// Pass a signal on without waiting for an echo.
    ForwardNow(Signal),
    /// Continue the launcher once more. It had stopped along with CMD, which runs again.
    WakeLauncher,
    /// Give CMD the terminal that it waits for, if the user's job has it now.
    OfferTerminal,
    /// Print the loss, and send the signal of `--on-lost`.
    AnnounceLoss(LostError),
    /// Start to count the time until others may get the lock.
    StartStopTime(LostError),
    /// Check whether the lock has lasted until now. If not, the next event is its loss.
    Confirm {
        asks_daemon: bool,
    },
    /// Record the run's status if the job is a scheduled one, and keep it to tell the daemon.
    Record(u8),
    /// Send `--term-signal`, and start `--kill-after`.
    Terminate,
    /// Send SIGKILL.
    Kill,
    /// Kill all processes, and wait until those that we may kill are gone.
    KillAndReap,
    ReturnTerminal,
    /// Leave the user's streams, terminal and session.
    Detach,
    Release,
    Report(Ending, GuardAfterwards),
}

const TOO_LONG: Action = Action::Say("the command has held the lock for as long as --max-hold allows; ending it");
const NOT_ENDED: Action = Action::Say("the command has not ended within --kill-after; killing it");

impl Phase {
    /// The timers that count in this phase, the most urgent first.
    pub(super) fn timers(self, facts: Facts, options: &RunOptions) -> &'static [Timer] {
        match self {
            Self::Running => &[Timer::MaxHold, Timer::Echo, Timer::WakeLauncher, Timer::Terminal, Timer::SignalOnce],
            // `--max-hold` counts only for processes that need the lock. With `-o`, none do.
            Self::MinHold(_) if facts.has_processes && !options.close => &[Timer::MinHold, Timer::MaxHold],
            Self::MinHold(_) => &[Timer::MinHold],
            Self::Kept if options.close => &[Timer::MaxHold, Timer::Detached],
            Self::Kept => &[Timer::MaxHold, Timer::Leftovers],
            Self::Lost(..) => &[Timer::Echo, Timer::Grace],
            Self::Stopping(_) => &[Timer::Grace],
            Self::Confirming(_) | Self::Recording(_) | Self::Killed(_) | Self::Survivors | Self::Released => &[],
        }
    }

    /// Returns the next phase, and the actions to perform in order. If there are any, the next
    /// event is their result.
    pub(super) fn step(self, event: Event, facts: Facts, options: &RunOptions) -> (Self, Vec<Action>) {
        use Event::{CmdEnded, Elapsed, LauncherDied, Progress};
        use Signal::{SIGCONT, SIGKILL, SIGTTIN, SIGTTOU, SIGWINCH};
        let stay = |actions| (self, actions);
        match (self, event) {
            (Self::Running | Self::Confirming(_) | Self::Kept, Event::Lost(lost)) => self.on_loss(lost, options),
            // Somebody has killed the run, so the job dies as if SIGKILL had been sent to it.
            (Self::Running | Self::Lost(..), LauncherDied) => {
                Outcome { record: Some(Ending::Signal(SIGKILL).status()), report: None }.kill()
            }
            (Self::Running, Elapsed(Timer::MaxHold)) => {
                (Self::Stopping(Outcome::from_status(status::TOO_LONG)), vec![TOO_LONG, Action::Terminate])
            }
            (Self::Running, Elapsed(Timer::WakeLauncher)) => stay(vec![Action::WakeLauncher]),
            (Self::Running, Elapsed(Timer::Terminal)) => stay(vec![Action::OfferTerminal]),
            (Self::Running, Elapsed(Timer::SignalOnce)) => stay(vec![NOT_ENDED, Action::Kill]),
            (Self::Running, CmdEnded(end)) => {
                (Self::Confirming(end), vec![Action::Confirm { asks_daemon: end.status() == status::DONE }])
            }

            (Self::Confirming(end), Progress) => (Self::Recording(end), vec![Action::Record(end.status())]),
            (Self::Recording(end), Progress) if facts.holds_lock && options.min_hold.is_some() => {
                (Self::MinHold(end), vec![])
            }
            // These do not ask the run to end, so `--min-hold` goes on.
            (Self::MinHold(_), Progress | Event::Signal(ArrivedSignal { signal: SIGCONT | SIGWINCH, .. })) => {
                stay(vec![])
            }
            (Self::MinHold(_), Elapsed(Timer::MaxHold)) => {
                let outcome = Outcome { record: None, report: Some(status::TOO_LONG) };
                (Self::Stopping(outcome), vec![TOO_LONG, Action::Terminate])
            }
            // Any other event ends `--min-hold`, even a signal. A loss is left to Kept. Without
            // processes that need the lock, it is not reported: CMD has ended under the lock.
            (Self::Recording(end) | Self::MinHold(end), _) => {
                if facts.holds_lock && facts.needs_lock {
                    (Self::Kept, vec![Action::Detach, Action::Report(end, GuardAfterwards::Stays)])
                } else {
                    (Self::Released, vec![Action::Release, Action::Report(end, GuardAfterwards::Ends)])
                }
            }

            // Nothing needs the lock any more, or it is lost and `--on-lost` lets the job go on.
            (Self::Kept, _) if !facts.needs_lock || !facts.holds_lock => (Self::Released, vec![Action::Release]),
            // There is no message, since the guard has left the user's streams.
            (Self::Kept, Elapsed(Timer::MaxHold | Timer::Leftovers)) => {
                (Self::Stopping(Outcome::default()), vec![Action::Terminate])
            }

            // Skip `--term-signal`: the job would clean up while the next holder already works.
            (Self::Lost(outcome, _), _) if facts.is_out_of_time => outcome.kill(),
            (Self::Lost(_, awaited), Progress | CmdEnded(_)) if awaited.is_pending(facts) => stay(vec![]),
            (Self::Lost(outcome, _), Progress | CmdEnded(_) | Elapsed(Timer::Grace)) => {
                (Self::Stopping(outcome), vec![Action::Terminate])
            }

            (Self::Stopping(outcome), LauncherDied) => Outcome { report: None, ..outcome }.kill(),
            // Nothing is left to kill, but `kill` also returns the terminal and records the end.
            (Self::Stopping(outcome), _) if !facts.has_processes => outcome.kill(),
            (Self::Stopping(outcome), Elapsed(Timer::Grace)) => outcome.kill(),
            // After `--max-hold`, the lock is still held, and may be lost. The job is being ended
            // already, so that is not announced, whatever `--on-lost` says, and the exit status
            // stays. But it can bring SIGKILL forward.
            (Self::Stopping(_), Event::Lost(lost)) => stay(vec![Action::StartStopTime(lost)]),

            // Processes that we may not kill are left. Do not release, even after a loss: that
            // would let the next job start sooner than it has to.
            (Self::Killed(outcome), _) if facts.has_processes => {
                (Self::Survivors, outcome.report_after(Action::Detach, GuardAfterwards::Stays))
            }
            (Self::Killed(outcome), _) => {
                (Self::Released, outcome.report_after(Action::Release, GuardAfterwards::Ends))
            }
            (Self::Survivors, _) if !facts.has_processes => (Self::Released, vec![Action::Release]),
            (Self::Survivors, Event::Lost(lost)) => stay(vec![Action::StartStopTime(lost)]),

            // These two concern the guard's own use of the terminal, and are not meant for CMD.
            (_, Event::Signal(ArrivedSignal { signal: SIGTTIN | SIGTTOU, .. })) => stay(vec![]),
            (Self::Running | Self::Lost(..), Event::Signal(arrived)) => stay(vec![Action::Forward(arrived)]),
            (Self::Running | Self::Lost(..), Elapsed(Timer::Echo)) => stay(vec![Action::ForwardDue]),
            // The launcher has ended, so no echo can come.
            (Self::Kept, Event::Signal(arrived)) => stay(vec![Action::ForwardNow(arrived.signal)]),
            // In particular, no signal is passed on in Stopping, where the job has been asked to
            // end and SIGKILL is due, or in Survivors, whose processes we may not signal.
            _ => stay(vec![]),
        }
    }

    fn on_loss(self, lost: LostError, options: &RunOptions) -> (Self, Vec<Action>) {
        if options.on_lost() != OnLost::Kill {
            return (self, vec![Action::AnnounceLoss(lost)]);
        }
        // Signals wait for echoes only while CMD runs. The wait for a shutdown avoids a second
        // SIGTERM, so it applies only if `--term-signal` is that signal.
        let awaited = match lost {
            _ if self != Self::Running => Awaited::Nothing,
            _ if lost.is_stop() && options.term_signal() == Signal::SIGTERM => Awaited::Shutdown,
            LostError::Revoked { .. } | LostError::Replaced { .. } => Awaited::Echoes,
            _ => Awaited::Nothing,
        };
        // In Kept, the run's end has been recorded and reported already.
        let outcome =
            if self == Self::Kept { Outcome::default() } else { Outcome::from_status(options.lost_status(&lost)) };
        (Self::Lost(outcome, awaited), vec![Action::AnnounceLoss(lost.clone()), Action::StartStopTime(lost)])
    }
}

impl Awaited {
    /// Whether `--term-signal` still has to wait. A job without processes has nothing to wait for.
    fn is_pending(self, facts: Facts) -> bool {
        match self {
            Self::Nothing => false,
            Self::Echoes => facts.has_processes && facts.awaits_echo,
            // The shutdown's SIGTERM has come once the job is stopping.
            Self::Shutdown => facts.has_processes && (facts.awaits_echo || !facts.is_stopping),
        }
    }
}

impl Outcome {
    /// Reports this status, and records it unless it is 0. A revoked session can still record one,
    /// and the status of `--lost-exit-code 0` would look like a successful run.
    fn from_status(status: u8) -> Self {
        let record = if status == status::DONE { None } else { Some(status) };
        Self { record, report: Some(status) }
    }

    /// The step to Killed: kills the job, and records its end before the lock is released.
    fn kill(self) -> (Phase, Vec<Action>) {
        let mut actions = vec![Action::KillAndReap];
        if self.report.is_some() {
            actions.push(Action::ReturnTerminal);
        }
        if let Some(status) = self.record {
            actions.push(Action::Record(status));
        }
        (Phase::Killed(self), actions)
    }

    fn report_after(self, first: Action, guard: GuardAfterwards) -> Vec<Action> {
        let mut actions = vec![first];
        if let Some(status) = self.report {
            actions.push(Action::Report(Ending::Status(status), guard));
        }
        actions
    }
}
