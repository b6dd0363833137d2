//! What `run --ci` knows about CI runners: how a cancel shows (`cancel`, `pod`), how they find
//! leftover processes, and where they name the build (`note`). labs/recipes/README.md describes
//! each runner, with the sources.

pub(super) mod cancel;
mod environment;
pub(super) mod note;
mod pod;

use environment::{AZURE_MARK, GITHUB_MARK};

/// The variables by which runners find the processes that they end.
pub(super) const MARKS: [&str; 5] =
    [GITHUB_MARK, AZURE_MARK, "JENKINS_SERVER_COOKIE", "JENKINS_NODE_COOKIE", "HUDSON_COOKIE"];
