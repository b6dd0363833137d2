//! How the step of `run --ci` learns of a cancel that sends it no signal. Every runner ends the
//! job's shell, so the step finds that shell and watches it.
//!
//! Under a runner that we recognise, the end of that shell ends the step at once with status 143,
//! even if the shell ended before the run began. Except under GitLab and GitHub, that does not
//! apply to a run that was started with `&` or `setsid`. A script whose parent has ended belongs to
//! a cancelled step only if no shell is left that could have started it.
//!
//! A runner's *mark* is a variable that it sets for the processes of a step. The step's shell is
//! found by going up the ancestors for as long as they were started with that mark.

use std::time::Duration;

use nix::sys::signal::Signal;

use super::environment::{ACT_MARK, AZURE_MARK, BUILDKITE_MARK, GITHUB_MARK, GITLAB_MARK, WOODPECKER_MARK, variable};
use super::pod::PodShell;
use crate::cli::process::given_signals::GivenSignals;
use crate::cli::process::process_list::ProcessHandle;

/// su(1) kills GitLab's shell 2 s after a cancel. One more second is for a busy host.
const GITLAB_DELAY: Duration = Duration::from_secs(3);

/// A shell that waits for a command survives the INT of GitHub and Azure Pipelines, and is ended
/// 10 s later at the latest.
const INT_DELAY: Duration = Duration::from_secs(11);

/// A runner whose step consists of the processes that were started with its variable.
struct Runner {
    mark: &'static str,
    /// How many of the runner's own processes have the variable too. They stand above the shell.
    own_processes: usize,
    /// How long the shell may survive a cancel.
    delay: Duration,
}

/// Azure Pipelines signals only the shell. The others signal the shell's process group, which a
/// wrapper such as timeout(1) leaves.
const OTHER_RUNNERS: [Runner; 4] = [
    // The Node.js program of the task starts the shell.
    Runner { mark: AZURE_MARK, own_processes: 1, delay: INT_DELAY },
    // `buildkite-agent bootstrap` starts the shell.
    Runner { mark: BUILDKITE_MARK, own_processes: 1, delay: Duration::ZERO },
    Runner { mark: WOODPECKER_MARK, own_processes: 0, delay: Duration::ZERO },
    Runner { mark: ACT_MARK, own_processes: 0, delay: Duration::ZERO },
];

/// How a cancel shows, apart from a signal to this process.
pub(crate) enum Cancel {
    OnlyBySignal,
    /// One of the job's shells ends, at most `delay` after the cancel.
    ShellEnds {
        shells: Vec<ProcessHandle>,
        delay: Duration,
        /// Whether `exec` in the step's last line would avoid the delay.
        is_exec_faster: bool,
    },
    /// The job's shell ended during an earlier line of its script.
    Already,
}

impl Cancel {
    pub(crate) fn of_this_job() -> Self {
        let Some(this) = ProcessHandle::this() else { return Self::OnlyBySignal };
        Self::of_gitlab(this)
            .or_else(|| Self::of_github(this))
            .or_else(|| OTHER_RUNNERS.iter().find_map(|runner| Self::of_other(runner, this)))
            .unwrap_or(Self::OnlyBySignal)
    }

    /// GitLab's shell leads a process group, and under su a session. The script runs in a subshell
    /// that survives it. That subshell exports the variables, so /proc shows them only below it.
    fn of_gitlab(this: ProcessHandle) -> Option<Self> {
        let mark = variable(GITLAB_MARK)?;
        // Go up to that subshell: the first ancestor that lacks the mark, or else the last one in
        // our session.
        let mut script = this;
        for ancestor in this.ancestors().take_while(|ancestor| ancestor.shares_session_with(this)) {
            script = ancestor;
            if !ancestor.started_with(GITLAB_MARK, &mark) {
                break;
            }
        }
        let mut shells = Vec::from_iter(script.group_leader());
        match PodShell::of(this) {
            PodShell::Running(shell) => shells.push(shell),
            PodShell::Ended => return Some(Self::Already),
            PodShell::NotFound => {}
        }
        if !shells.is_empty() {
            return Some(Self::ShellEnds { shells, delay: GITLAB_DELAY, is_exec_faster: false });
        }
        if script.has_lost_session_leader() {
            return Some(Self::Already);
        }
        None
    }

    /// GitHub signals only the first process of a step. After `exec`, that is this one.
    fn of_github(this: ProcessHandle) -> Option<Self> {
        let ancestors = marked_ancestors(this, GITHUB_MARK)?;
        let outermost = ancestors.last().copied().unwrap_or(this);
        if is_left_behind(outermost) && !is_in_background() && !has_living_shell(outermost, GITHUB_MARK, 0) {
            return Some(Self::Already);
        }
        // Without a marked ancestor, this is the step's first process, and gets the signal itself.
        let shell = *ancestors.last()?;
        Some(Self::ShellEnds { shells: vec![shell], delay: INT_DELAY, is_exec_faster: true })
    }

    /// A run that was started with `&` or setsid(1) may be meant to outlive its step, so the end of
    /// the shell does not cancel it.
    fn of_other(runner: &Runner, this: ProcessHandle) -> Option<Self> {
        let ancestors = marked_ancestors(this, runner.mark)?;
        if is_in_background() {
            return None;
        }
        let outermost = ancestors.last().copied().unwrap_or(this);
        // The chain of ancestors is broken. That is a cancel only if the step's shell is gone too.
        if is_left_behind(outermost) {
            if has_living_shell(outermost, runner.mark, runner.own_processes) {
                return Some(Self::OnlyBySignal);
            }
            return Some(Self::Already);
        }
        // Counted from the top, the runner's own processes come first, and then the shell.
        let shell = *ancestors.iter().rev().nth(runner.own_processes)?;
        // The run was started with setsid(1).
        if !shell.shares_session_with(this) {
            return None;
        }
        Some(Self::ShellEnds { shells: vec![shell], delay: runner.delay, is_exec_faster: !runner.delay.is_zero() })
    }

    pub(crate) fn has_happened(&self) -> bool {
        match self {
            Self::OnlyBySignal => false,
            Self::ShellEnds { shells, .. } => shells.iter().any(|shell| !shell.is_alive()),
            Self::Already => true,
        }
    }

    /// How long after a cancel [`Cancel::has_happened`] may still be false.
    pub(crate) fn delay(&self) -> Duration {
        if let Self::ShellEnds { delay, .. } = self { *delay } else { Duration::ZERO }
    }
}

/// The ancestors that were started with our value of this variable, the parent first. `None` if the
/// variable is not set.
fn marked_ancestors(process: ProcessHandle, mark: &str) -> Option<Vec<ProcessHandle>> {
    let value = variable(mark)?;
    Some(process.ancestors().take_while(|ancestor| ancestor.started_with(mark, &value)).collect())
}

/// Whether this process has lost its parent, and has not left the step on purpose.
fn is_left_behind(process: ProcessHandle) -> bool {
    // A server that has forked twice to leave the step is an orphan on purpose.
    process.was_adopted() && !process.has_lost_session_leader()
}

/// Whether the shell of the step that has started this orphan still runs. It has the runner's
/// variable, stands below the runner's own processes, and still has its parent. The shell of a
/// later step does not count, since it is younger than the orphan.
fn has_living_shell(orphan: ProcessHandle, mark: &str, own_processes: usize) -> bool {
    let Some(value) = variable(mark) else { return false };
    // Without the list, nothing shows that the step has been cancelled.
    let Ok(all) = ProcessHandle::try_all() else { return true };
    for process in all {
        if !process.is_older_than(orphan) || !process.shares_session_with(orphan) {
            continue;
        }
        if !process.started_with(mark, &value) {
            continue;
        }
        let ancestors = marked_ancestors(process, mark).unwrap_or_default();
        let outermost = ancestors.last().copied().unwrap_or(process);
        if ancestors.len() == own_processes && !outermost.was_adopted() {
            return true;
        }
    }
    false
}

/// A shell script starts its background commands with SIGINT ignored (POSIX, "Signals and Error
/// Handling" of the shell).
fn is_in_background() -> bool {
    GivenSignals::of_this_process().is_ignored(Signal::SIGINT)
}
