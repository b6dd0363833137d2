//! What `run --ci` knows about CI runners: how a cancel shows (`cancel`, `pod`), how they find
//! leftover processes, and where they name the build (`note`). labs/recipes/README.md describes
//! each runner, with the sources.
//!
//! - The variables `GITLAB_CI`, `RUNNER_TRACKING_ID`, `VSTS_PROCESS_LOOKUP_ID`, `BUILDKITE_JOB_ID`,
//!   `CI_STEP_URL` and `ACT` identify GitLab, GitHub, Azure Pipelines, Buildkite, Woodpecker and
//!   act.
//! - `KUBERNETES_SERVICE_HOST`, `CI_PROJECT_ID` and `CI_JOB_ID` lead to the job's shell in a pod of
//!   GitLab.
//! - `RUNNER_TRACKING_ID`, `VSTS_PROCESS_LOOKUP_ID`, `JENKINS_SERVER_COOKIE`, `JENKINS_NODE_COOKIE`
//!   and `HUDSON_COOKIE` are removed from CMD's environment.

pub(super) mod cancel;
mod environment;
pub(super) mod note;
mod pod;

use environment::{AZURE_MARK, GITHUB_MARK};

/// The variables by which runners find leftover processes to end. `run --ci` removes them from the
/// environment of its detached processes.
pub(super) const MARKS: [&str; 5] =
    [GITHUB_MARK, AZURE_MARK, "JENKINS_SERVER_COOKIE", "JENKINS_NODE_COOKIE", "HUDSON_COOKIE"];
