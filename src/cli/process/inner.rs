//! [`InnerProcess`]: the processes that the command starts from its own program, and their command
//! lines. Users do not type these. Processes of other releases find them in /proc, so the words and
//! their order must not change.
//!
//! The helpers of `doctor` and `gc` are not here, since the daemon starts them too
//! (`doctor::run_as_helper`).

use std::ffi::{OsStr, OsString};
use std::os::fd::RawFd;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::str::FromStr;
use std::time::Duration;

use nix::sys::signal::Signal;
use nix::unistd::Pid;

use super::given_signals::GivenSignals;

/// The program that this process runs, even if its file was moved or replaced.
const OWN_PROGRAM: &str = "/proc/self/exe";

const DETACH: &str = "run:detach";
const RELAY: &str = "run:relay";
const LAUNCHER: &str = "run:launcher";
const GUARD: &str = "run:guard";
const EXEC_SHIM: &str = "run:start";
const RUN_WITNESS: &str = "run:witness";
const STOP_MONITOR: &str = "wait:monitor";
pub(crate) const HOLDER_SUBCOMMAND: &str = "lock:holder";
const CLEANUP_HOLDER: &str = "lock:heir";
const LOCK_WITNESS: &str = "lock:witness";

/// An inner process, with its arguments. A `line` is the user's command line from the verb on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InnerProcess<'a> {
    /// The process between the step of `run --ci` and its relay (`verbs::run::ci`).
    Detach { step: StepArguments, line: &'a [OsString] },
    /// Copies the output of `run --ci`.
    Relay { step: StepArguments, line: &'a [OsString] },
    /// The launcher of `run --ci`. That of any other run is the user's own process.
    Launcher { step: StepArguments, line: &'a [OsString] },
    /// Holds the lock of a run (`verbs::run::guard`).
    Guard { guard: GuardArguments, line: &'a [OsString] },
    /// Becomes CMD, which has these `words` (`verbs::run::exec_shim`).
    ExecShim { shim: ShimArguments, words: &'a [OsString] },
    /// Dies of a signal that goes past the guard (`verbs::run::witness`).
    RunWitness { guard: Pid, signal: Signal },
    /// Takes its stopped parent out of the queue (`lock::stop_monitor`).
    StopMonitor { parent: Pid },
    /// Holds the lock of `lock --fd` or `--until-exit` (`verbs::lock::detached`).
    Holder { line: &'a [OsString] },
    /// Keeps a lock during a script's clean-up (`verbs::lock::cleanup_holder`).
    CleanupHolder { json: &'a str },
    /// Ends at a signal to a script's process group (`verbs::lock::stuck_wait`).
    LockWitness { parent: Pid },
}

/// Why a command line is not that of an [`InnerProcess`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ParseError {
    /// Its first word names none, so the line is a user's.
    NotInner,
    InvalidArguments,
}

impl<'a> InnerProcess<'a> {
    /// The command that starts this process, under the name `distrilock`.
    pub(crate) fn command(self) -> Command {
        let mut command = Command::new(OWN_PROGRAM);
        command.arg0("distrilock").args(self.to_arguments());
        command
    }

    fn to_arguments(self) -> Vec<OsString> {
        let (first, own, rest): (&str, Vec<String>, &[OsString]) = match self {
            Self::Detach { step, line } => (DETACH, step.to_words(), line),
            Self::Relay { step, line } => (RELAY, step.to_words(), line),
            Self::Launcher { step, line } => (LAUNCHER, step.to_words(), line),
            Self::Guard { guard, line } => (GUARD, guard.to_words(), line),
            Self::ExecShim { shim, words } => (EXEC_SHIM, shim.to_words(), words),
            Self::RunWitness { guard, signal } => (RUN_WITNESS, vec![guard.to_string(), signal.to_string()], &[]),
            Self::StopMonitor { parent } => (STOP_MONITOR, vec![parent.to_string()], &[]),
            Self::Holder { line } => (HOLDER_SUBCOMMAND, Vec::new(), line),
            Self::CleanupHolder { json } => (CLEANUP_HOLDER, vec![json.to_owned()], &[]),
            Self::LockWitness { parent } => (LOCK_WITNESS, vec![parent.to_string()], &[]),
        };
        let mut arguments = vec![OsString::from(first)];
        arguments.extend(own.into_iter().map(OsString::from));
        arguments.extend_from_slice(rest);
        arguments
    }

    /// Parses the arguments that follow the program's name.
    pub(crate) fn parse(arguments: &'a [OsString]) -> Result<Self, ParseError> {
        let [first, rest @ ..] = arguments else { return Err(ParseError::NotInner) };
        let parsed = match first.to_str().unwrap_or_default() {
            DETACH => StepArguments::parse(rest).map(|(step, line)| Self::Detach { step, line }),
            RELAY => StepArguments::parse(rest).map(|(step, line)| Self::Relay { step, line }),
            LAUNCHER => StepArguments::parse(rest).map(|(step, line)| Self::Launcher { step, line }),
            GUARD => GuardArguments::parse(rest).map(|(guard, line)| Self::Guard { guard, line }),
            EXEC_SHIM => ShimArguments::parse(rest).map(|(shim, words)| Self::ExecShim { shim, words }),
            RUN_WITNESS => Self::parse_run_witness(rest),
            STOP_MONITOR => rest.first().and_then(|word| pid(word)).map(|parent| Self::StopMonitor { parent }),
            HOLDER_SUBCOMMAND => Some(Self::Holder { line: rest }),
            CLEANUP_HOLDER => rest.first().and_then(|json| json.to_str()).map(|json| Self::CleanupHolder { json }),
            LOCK_WITNESS => rest.first().and_then(|word| pid(word)).map(|parent| Self::LockWitness { parent }),
            _ => return Err(ParseError::NotInner),
        };
        parsed.ok_or(ParseError::InvalidArguments)
    }

    fn parse_run_witness(words: &[OsString]) -> Option<Self> {
        let [guard, signal] = words else { return None };
        Some(Self::RunWitness { guard: pid(guard)?, signal: value(signal)? })
    }
}

/// What the relay does with output that goes to a terminal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TerminalUse {
    /// The run writes to the terminal itself.
    Direct,
    /// The run writes to a terminal of the relay, which copies the output.
    Relayed,
}

/// What the step of `run --ci` passes to the detached processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StepArguments {
    pub(crate) to_step: RawFd,
    pub(crate) from_step: RawFd,
    /// What CMD gets when the job is cancelled.
    pub(crate) signal: Signal,
    /// How long the step may take to learn of a cancel, in whole seconds. The guard delays CMD's
    /// start by that.
    pub(crate) cancel_delay: Duration,
    pub(crate) terminal_use: TerminalUse,
}

impl StepArguments {
    fn to_words(self) -> Vec<String> {
        let terminal_use = match self.terminal_use {
            TerminalUse::Direct => "direct",
            TerminalUse::Relayed => "relayed",
        };
        vec![
            self.to_step.to_string(),
            self.from_step.to_string(),
            self.signal.to_string(),
            self.cancel_delay.as_secs().to_string(),
            terminal_use.to_owned(),
        ]
    }

    fn parse(words: &[OsString]) -> Option<(Self, &[OsString])> {
        let [to_step, from_step, signal, delay_s, terminal_use, rest @ ..] = words else { return None };
        let parsed = Self {
            to_step: value(to_step)?,
            from_step: value(from_step)?,
            signal: value(signal)?,
            cancel_delay: Duration::from_secs(value(delay_s)?),
            terminal_use: match terminal_use.to_str()? {
                "direct" => TerminalUse::Direct,
                "relayed" => TerminalUse::Relayed,
                _ => return None,
            },
        };
        Some((parsed, rest))
    }
}

/// What the launcher passes to the guard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct GuardArguments {
    /// The pipe for the report, the pipe for signals, and the socket for a copy of the connection.
    pub(crate) descriptors: [RawFd; 3],
    pub(crate) given_signals: GivenSignals,
    pub(crate) launcher: Pid,
    /// How long to put off CMD's start after the grant, in whole seconds.
    pub(crate) start_delay: Duration,
}

impl GuardArguments {
    fn to_words(self) -> Vec<String> {
        let [reports, signals, copy_sender] = self.descriptors;
        vec![
            reports.to_string(),
            signals.to_string(),
            copy_sender.to_string(),
            self.given_signals.to_text(),
            self.launcher.to_string(),
            self.start_delay.as_secs().to_string(),
        ]
    }

    fn parse(words: &[OsString]) -> Option<(Self, &[OsString])> {
        let [reports, signals, copy_sender, given_signals, launcher, start_delay_s, rest @ ..] = words else {
            return None;
        };
        let parsed = Self {
            descriptors: [value(reports)?, value(signals)?, value(copy_sender)?],
            given_signals: GivenSignals::from_text(given_signals.to_str()?)?,
            launcher: pid(launcher)?,
            start_delay: Duration::from_secs(value(start_delay_s)?),
        };
        Some((parsed, rest))
    }
}

/// What the guard passes to the exec shim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ShimArguments {
    pub(crate) given_signals: GivenSignals,
    /// The pipe to which the shim writes its progress.
    pub(crate) ready: RawFd,
    /// The shim becomes CMD when the other end of this pipe is closed.
    pub(crate) gate: RawFd,
    pub(crate) guard: Pid,
}

impl ShimArguments {
    fn to_words(self) -> Vec<String> {
        vec![self.given_signals.to_text(), self.ready.to_string(), self.gate.to_string(), self.guard.to_string()]
    }

    fn parse(words: &[OsString]) -> Option<(Self, &[OsString])> {
        let [given_signals, ready, gate, guard, rest @ ..] = words else { return None };
        let parsed = Self {
            given_signals: GivenSignals::from_text(given_signals.to_str()?)?,
            ready: value(ready)?,
            gate: value(gate)?,
            guard: pid(guard)?,
        };
        Some((parsed, rest))
    }
}

fn value<T: FromStr>(word: &OsStr) -> Option<T> {
    word.to_str()?.parse().ok()
}

fn pid(word: &OsStr) -> Option<Pid> {
    value(word).map(Pid::from_raw)
}

#[cfg(test)]
mod tests {
    use std::os::unix::ffi::OsStringExt;

    use super::*;

    fn split(line: &str) -> Vec<OsString> {
        line.split_whitespace().map(OsString::from).collect()
    }

    /// The texts are those that 0.8.0 writes.
    #[test]
    fn each_process_survives_its_command_line() {
        let line = &split("run x true")[..];
        let parent = Pid::from_raw(77);
        let delay = Duration::from_secs(9);
        let given_signals = GivenSignals::from_text("1,1a").unwrap();
        let step = StepArguments {
            to_step: 3,
            from_step: 4,
            signal: Signal::SIGTERM,
            cancel_delay: delay,
            terminal_use: TerminalUse::Direct,
        };
        let relayed = StepArguments { terminal_use: TerminalUse::Relayed, ..step };
        let guard = GuardArguments { descriptors: [3, 4, 5], given_signals, launcher: parent, start_delay: delay };
        let shim = ShimArguments { given_signals, ready: 3, gate: 4, guard: parent };
        for (process, text) in [
            (InnerProcess::Detach { step, line }, "run:detach 3 4 SIGTERM 9 direct run x true"),
            (InnerProcess::Relay { step: relayed, line }, "run:relay 3 4 SIGTERM 9 relayed run x true"),
            (InnerProcess::Launcher { step, line }, "run:launcher 3 4 SIGTERM 9 direct run x true"),
            (InnerProcess::Guard { guard, line }, "run:guard 3 4 5 1,1a 77 9 run x true"),
            (InnerProcess::ExecShim { shim, words: &split("sleep 1") }, "run:start 1,1a 3 4 77 sleep 1"),
            (InnerProcess::RunWitness { guard: parent, signal: Signal::SIGINT }, "run:witness 77 SIGINT"),
            (InnerProcess::StopMonitor { parent }, "wait:monitor 77"),
            (InnerProcess::Holder { line: &split("lock --fd 9 x") }, "lock:holder lock --fd 9 x"),
            (InnerProcess::CleanupHolder { json: r#"{"ready":3}"# }, r#"lock:heir {"ready":3}"#),
            (InnerProcess::LockWitness { parent }, "lock:witness 77"),
        ] {
            let arguments = split(text);
            assert_eq!(process.to_arguments(), arguments);
            assert_eq!(InnerProcess::parse(&arguments), Ok(process));
        }
    }

    #[test]
    fn the_words_of_the_user_pass_unchanged() {
        let line = [OsString::new(), "a b".into(), "run:guard".into(), OsString::from_vec(vec![0xff])];
        let process = InnerProcess::Holder { line: &line };
        assert_eq!(InnerProcess::parse(&process.to_arguments()), Ok(process));
    }

    #[test]
    fn other_lines_are_refused() {
        for text in ["", "run x true", "run:other 77", "lock lock:holder"] {
            assert_eq!(InnerProcess::parse(&split(text)), Err(ParseError::NotInner), "{text}");
        }
        for text in ["run:guard 3 4 5", "run:relay 3 4 SIGTERM 9 other", "run:witness 77 SIGNONE", "wait:monitor x"] {
            assert_eq!(InnerProcess::parse(&split(text)), Err(ParseError::InvalidArguments), "{text}");
        }
    }
}
