//! Finds the job's shell under GitLab's Kubernetes executor. That shell leads no process group: it
//! runs in the background of the container's first shell, which outlives a cancel. The runner finds
//! it by its command line, `bash /scripts-PROJECT-JOB/step_script`, and so does this module.

use std::path::Path;

use super::environment::variable;
use crate::cli::process::process_list::ProcessHandle;

/// The files that hold the lines of `script:` and of `after_script:`.
const STAGES: [&str; 2] = ["step_script", "after_script"];

pub(super) enum PodShell {
    /// There is no sign of this executor.
    NotFound,
    Running(ProcessHandle),
    Ended,
}

impl PodShell {
    pub(super) fn find(this: ProcessHandle) -> Self {
        // Subshells have the same command line, and may end while the job goes on.
        let outermost = this.ancestors().filter(|ancestor| runs_a_stage(*ancestor)).last();
        match (outermost, script_path_end()) {
            (Some(shell), _) => Self::Running(shell),
            (None, Some(path_end)) => Self::among_all_processes(&path_end),
            (None, None) => Self::NotFound,
        }
    }

    /// Searches all processes, since no ancestor is the job's shell. That happens after a cancel,
    /// which ends only the shell's children: a script further down goes on as an orphan. The
    /// process that started the shell waits for that script's output, and its command line still
    /// contains the path. So if the path appears, but not as a shell's script, the shell has ended.
    fn among_all_processes(path_end: &str) -> Self {
        let mut found = Self::NotFound;
        for process in ProcessHandle::all() {
            if !process.arguments().iter().any(|argument| argument.contains(path_end)) {
                continue;
            }
            let is_subshell = process.ancestors().next().is_some_and(runs_a_stage);
            if runs_a_stage(process) && !is_subshell {
                return Self::Running(process);
            }
            found = Self::Ended;
        }
        found
    }
}

/// How the path of this job's script ends, if this is a pod. This is the script of `script:` even
/// during `after_script:`, whose shell is therefore found only as an ancestor.
fn script_path_end() -> Option<String> {
    variable("KUBERNETES_SERVICE_HOST")?;
    Some(format!("/scripts-{}-{}/step_script", variable("CI_PROJECT_ID")?, variable("CI_JOB_ID")?))
}

fn runs_a_stage(process: ProcessHandle) -> bool {
    match process.arguments().as_slice() {
        [_shell, script] => STAGES.iter().any(|stage| Path::new(script).ends_with(stage)),
        _ => false,
    }
}
