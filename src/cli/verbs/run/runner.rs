//! What `run --ci` knows about Jenkins, GitLab Runner and GitHub's runner. labs/recipes/README.md
//! describes how each cancels a job, with the sources.

use std::env;
use std::time::Duration;

use crate::cli::process::process_list::ProcessHandle;
use distrilock_protocol::limits::HELLO_NOTE_BYTES_MAX;

const GITHUB_MARK: &str = "RUNNER_TRACKING_ID";
const GITLAB_MARK: &str = "GITLAB_CI";

/// The variables by which runners find the processes that they end.
pub(super) const MARKS: [&str; 4] = [GITHUB_MARK, "JENKINS_SERVER_COOKIE", "JENKINS_NODE_COOKIE", "HUDSON_COOKIE"];

/// su(1) kills GitLab's shell 2 s after a cancel. One more second is for a busy host.
const GITLAB_DELAY: Duration = Duration::from_secs(3);

/// A shell that waits for a command survives GitHub's INT, and is killed 10 s later at the latest.
const GITHUB_DELAY: Duration = Duration::from_secs(11);

/// How a cancel shows, apart from a signal to this process.
pub(super) enum Cancel {
    OnlyBySignal,
    /// The job's shell ends, at most `delay` after the cancel.
    ShellEnds {
        shell: ProcessHandle,
        delay: Duration,
        is_exec_faster: bool,
    },
    /// The job's shell ended during an earlier line of its script.
    Already,
}

impl Cancel {
    pub(super) fn of_this_job() -> Self {
        Self::of_gitlab().or_else(Self::of_github).unwrap_or(Self::OnlyBySignal)
    }

    /// GitLab's shell leads a process group, and under su a session. The script runs in a subshell
    /// that survives it. That subshell exports the variables, so /proc shows them only below it.
    fn of_gitlab() -> Option<Self> {
        let (mark, this) = (variable(GITLAB_MARK)?, ProcessHandle::this()?);
        let mut script = this;
        for ancestor in this.ancestors().take_while(|ancestor| ancestor.shares_session_with(this)) {
            script = ancestor;
            if !ancestor.started_with(GITLAB_MARK, &mark) {
                break;
            }
        }
        match script.group_leader() {
            Some(shell) => Some(Self::ShellEnds { shell, delay: GITLAB_DELAY, is_exec_faster: false }),
            None => script.has_lost_session_leader().then_some(Self::Already),
        }
    }

    /// GitHub signals only the first process of a step. After `exec`, that is this one.
    fn of_github() -> Option<Self> {
        let mark = variable(GITHUB_MARK)?;
        let ancestors = ProcessHandle::this()?.ancestors();
        let shell = ancestors.take_while(|ancestor| ancestor.started_with(GITHUB_MARK, &mark)).last()?;
        Some(Self::ShellEnds { shell, delay: GITHUB_DELAY, is_exec_faster: true })
    }

    pub(super) fn has_happened(&self) -> bool {
        match self {
            Self::OnlyBySignal => false,
            Self::ShellEnds { shell, .. } => !shell.is_alive(),
            Self::Already => true,
        }
    }

    /// How long after a cancel [`Cancel::has_happened`] may still be false.
    pub(super) fn delay(&self) -> Duration {
        if let Self::ShellEnds { delay, .. } = self { *delay } else { Duration::ZERO }
    }
}

/// The build's address, if it can be a note. A Jenkins that does not know its own address has only
/// the build's tag.
pub(super) fn build_note() -> Option<String> {
    let github = || {
        let [server, repository, run] = ["GITHUB_SERVER_URL", "GITHUB_REPOSITORY", "GITHUB_RUN_ID"].map(variable);
        Some(format!("{}/{}/actions/runs/{}", server?, repository?, run?))
    };
    let notes = [variable("CI_JOB_URL"), github(), variable("BUILD_URL"), variable("BUILD_TAG")];
    notes.into_iter().flatten().find(|note| note.len() <= HELLO_NOTE_BYTES_MAX && !note.contains(char::is_control))
}

fn variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.trim().is_empty())
}
