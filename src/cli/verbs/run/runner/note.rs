//! The default note of `run --ci`: the address of the build.
//!
//! It is the first of these that is set and valid, and has at most 256 bytes:
//!
//! - `$CI_JOB_URL`;
//! - `$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/actions/runs/$GITHUB_RUN_ID`, or
//!   `act: $GITHUB_WORKFLOW/$GITHUB_JOB` in place of the address that act makes up;
//! - `$BUILD_URL`, then `$BUILD_TAG`;
//! - `$BUILDKITE_BUILD_URL#$BUILDKITE_JOB_ID`;
//! - `$SYSTEM_COLLECTIONURI$SYSTEM_TEAMPROJECTID/_build/results?buildId=$BUILD_BUILDID`;
//! - `$CI_PIPELINE_URL`.

use super::environment::{ACT_MARK, BUILDKITE_MARK, variable};
use distrilock_protocol::limits::HELLO_NOTE_BYTES_MAX;

/// The build's address, if it can be a note. A Jenkins that does not know its own address has only
/// the build's tag. Buildbot sets no variables, so its recipe in docs/guides/recipes.md sets
/// `BUILD_URL`.
pub(crate) fn build_note() -> Option<String> {
    let notes = [
        variable("CI_JOB_URL"),
        of_github(),
        variable("BUILD_URL"),
        variable("BUILD_TAG"),
        of_buildkite(),
        of_azure(),
        // Woodpecker. GitLab has this variable too, but its job's address comes first.
        variable("CI_PIPELINE_URL"),
    ];
    notes.into_iter().flatten().find(|note| note.len() <= HELLO_NOTE_BYTES_MAX && !note.contains(char::is_control))
}

fn of_github() -> Option<String> {
    let server = variable("GITHUB_SERVER_URL")?;
    let run = variable("GITHUB_RUN_ID")?;
    // act has no server, and makes up these two values. A runner that is built on act and has a
    // server sets its own.
    if variable(ACT_MARK).is_some() && server == "https://github.com" && run == "1" {
        return Some(format!("act: {}/{}", variable("GITHUB_WORKFLOW")?, variable("GITHUB_JOB")?));
    }
    Some(format!("{server}/{}/actions/runs/{run}", variable("GITHUB_REPOSITORY")?))
}

fn of_buildkite() -> Option<String> {
    let build = variable("BUILDKITE_BUILD_URL")?;
    match variable(BUILDKITE_MARK) {
        Some(job) => Some(format!("{build}#{job}")),
        None => Some(build),
    }
}

/// The project's id stands in for its name, which would need escaping.
fn of_azure() -> Option<String> {
    let collection = variable("SYSTEM_COLLECTIONURI")?;
    let project = variable("SYSTEM_TEAMPROJECTID")?;
    let build = variable("BUILD_BUILDID")?;
    Some(format!("{}/{project}/_build/results?buildId={build}", collection.trim_end_matches('/')))
}
