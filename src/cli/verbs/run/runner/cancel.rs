//! Detects the cancel of a CI job when no signal reaches `run --ci`. At a cancel every runner ends
//! the shell that runs the job's script. So `ci::step` finds that shell with
//! [`Cancel::of_this_job`], polls [`Cancel::has_happened`], and ends by SIGTERM once it is true.
//! labs/recipes/README.md says what each runner does at a cancel, and is the source of the times.
//!
//! A runner's *mark* is a variable that it sets for the processes of a step. The shell is found
//! near the top of the ancestors that were started with that mark. Under Buildkite, for example:
//!
//! ```text
//! buildkite-agent              no mark
//!   buildkite-agent bootstrap  marked: the runner's own process
//!     sh                       marked: the step's shell, which we watch
//!       deploy.sh              marked
//!         distrilock run --ci
//! ```
//!
//! The cancel may have come before we started. If it has ended `sh` above, deploy.sh goes on as an
//! orphan. But so does a script whose parent has simply exited. So an orphan at the top means a
//! cancel only if the step's shell is not found among all processes either.
//!
//! Except under GitLab and GitHub, the shell is not watched for a run that was started with `&` or
//! setsid(1), since that run may be meant to outlive its step. Under those two, a run that was
//! started with `&` takes even the normal end of the shell for a cancel.

use std::time::Duration;

use nix::sys::signal::Signal;

use super::environment::{ACT_MARK, AZURE_MARK, BUILDKITE_MARK, GITHUB_MARK, GITLAB_MARK, WOODPECKER_MARK, variable};
use super::pod::PodShell;
use crate::cli::process::given_signals::GivenSignals;
use crate::cli::process::process_list::ProcessHandle;

/// su(1) kills GitLab's shell 2 s after a cancel. One more second is for a busy host.
const GITLAB_DELAY: Duration = Duration::from_secs(3);

/// A shell that waits for a command survives the INT of GitHub and Azure Pipelines, and is ended
/// 10 s later at the latest. Like [`GITLAB_DELAY`], this has one second more.
const INT_DELAY: Duration = Duration::from_secs(11);

/// What [`Cancel::of_other`] needs to know about a runner other than GitLab and GitHub.
struct Runner {
    mark: &'static str,
    /// How many of the runner's own processes have the mark too. They stand above the shell.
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
    /// There is no shell to watch.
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
    /// Tries each runner in turn. An `of_*` function returns `None` if its runner's mark is not
    /// set, or if it finds neither a shell to watch nor an orphan. `of_other` also does for a run
    /// that may be meant to outlive its step. `None` differs from `Some(OnlyBySignal)` only if the
    /// mark of a later runner is set too.
    pub(crate) fn of_this_job() -> Self {
        let Some(this) = ProcessHandle::this() else { return Self::OnlyBySignal };
        Self::of_gitlab(this)
            .or_else(|| Self::of_github(this))
            .or_else(|| OTHER_RUNNERS.iter().find_map(|runner| Self::of_other(runner, this)))
            .unwrap_or(Self::OnlyBySignal)
    }

    /// GitLab's shell leads the process group of the script, and under su(1) its session too. In a
    /// Kubernetes pod it leads neither, and [`PodShell`] finds it.
    fn of_gitlab(this: ProcessHandle) -> Option<Self> {
        let script = gitlab_subshell(this)?;
        let mut shells = Vec::from_iter(script.group_leader());
        match PodShell::find(this) {
            PodShell::Running(shell) => shells.push(shell),
            PodShell::Ended => return Some(Self::Already),
            PodShell::NotFound => {}
        }
        if !shells.is_empty() {
            // The script's subshell gets no signal, so taking its place by `exec` would not help.
            return Some(Self::ShellEnds { shells, delay: GITLAB_DELAY, is_exec_faster: false });
        }
        // No shell is left. If one has led the session, a cancel has ended it.
        if script.has_lost_session_leader() {
            return Some(Self::Already);
        }
        None
    }

    /// GitHub signals only the first process of a step. After `exec`, that is this one.
    fn of_github(this: ProcessHandle) -> Option<Self> {
        let marked = MarkedAncestors::find(this, GITHUB_MARK)?;
        // A run that was started with `&` may be an orphan without any cancel.
        if is_left_behind(marked.top) && !is_in_background() && !has_living_shell(marked.top, GITHUB_MARK, 0) {
            return Some(Self::Already);
        }
        // Without a marked ancestor, this is the step's first process, and gets the signal itself.
        let shell = marked.shell(0)?;
        Some(Self::ShellEnds { shells: vec![shell], delay: INT_DELAY, is_exec_faster: true })
    }

    fn of_other(runner: &Runner, this: ProcessHandle) -> Option<Self> {
        let marked = MarkedAncestors::find(this, runner.mark)?;
        // The run was started with `&`.
        if is_in_background() {
            return None;
        }
        if is_left_behind(marked.top) {
            if has_living_shell(marked.top, runner.mark, runner.own_processes) {
                // The step goes on, but its shell is no longer our ancestor.
                return Some(Self::OnlyBySignal);
            }
            return Some(Self::Already);
        }
        let shell = marked.shell(runner.own_processes)?;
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

/// The unbroken line of a process's ancestors that were started with our value of a mark.
struct MarkedAncestors {
    /// The parent comes first.
    ancestors: Vec<ProcessHandle>,
    /// The last of them, or the process itself if there are none.
    top: ProcessHandle,
}

impl MarkedAncestors {
    /// Returns `None` if the mark is not set in our own environment.
    fn find(process: ProcessHandle, mark: &str) -> Option<Self> {
        let value = variable(mark)?;
        Some(Self::with_value(process, mark, &value))
    }

    fn with_value(process: ProcessHandle, mark: &str, value: &str) -> Self {
        let ancestors: Vec<_> = process.ancestors().take_while(|ancestor| ancestor.started_with(mark, value)).collect();
        let top = ancestors.last().copied().unwrap_or(process);
        Self { ancestors, top }
    }

    /// The step's shell: the first process from the top after the runner's `own_processes`.
    fn shell(&self, own_processes: usize) -> Option<ProcessHandle> {
        self.ancestors.iter().rev().nth(own_processes).copied()
    }
}

/// The subshell in which GitLab runs the script, or `None` if this is no job of GitLab.
///
/// That subshell exports the mark itself, and /proc shows only what a process was started with. So
/// it is the first ancestor that lacks the mark, or else the last one in our session.
fn gitlab_subshell(this: ProcessHandle) -> Option<ProcessHandle> {
    let value = variable(GITLAB_MARK)?;
    let mut subshell = this;
    for ancestor in this.ancestors().take_while(|ancestor| ancestor.shares_session_with(this)) {
        subshell = ancestor;
        if !ancestor.started_with(GITLAB_MARK, &value) {
            break;
        }
    }
    Some(subshell)
}

/// Whether this process is an orphan that has not left the step on purpose.
fn is_left_behind(process: ProcessHandle) -> bool {
    // A server detaches by fork, setsid and fork, which leaves it in a session without a leader.
    process.was_adopted() && !process.has_lost_session_leader()
}

/// Searches all processes for the shell of the step that has started this orphan.
fn has_living_shell(orphan: ProcessHandle, mark: &str, own_processes: usize) -> bool {
    let Some(value) = variable(mark) else { return false };
    // Without the list, nothing shows that the step has been cancelled.
    let Ok(all) = ProcessHandle::try_all() else { return true };
    for process in all {
        // The shell of a later step does not count. It is younger than the orphan.
        if !process.is_older_than(orphan) || !process.shares_session_with(orphan) {
            continue;
        }
        if !process.started_with(mark, &value) {
            continue;
        }
        // The shell stands directly below the runner's own processes, and is not itself part of an
        // orphaned script.
        let marked = MarkedAncestors::with_value(process, mark, &value);
        if marked.ancestors.len() == own_processes && !marked.top.was_adopted() {
            return true;
        }
    }
    false
}

/// Whether this run was started with `&`.
///
/// A shell script starts its background commands with SIGINT ignored (POSIX, "Signals and Error
/// Handling" of the shell).
fn is_in_background() -> bool {
    GivenSignals::of_this_process().is_ignored(Signal::SIGINT)
}
