//! What the verbs that change settings have in common: the request, its errors, and the daemons
//! that have not confirmed it.

use serde_json::json;

use super::file::FileError;
use super::file_size::TooLarge;
use crate::cli::error::{CommandError, VerbError};
use crate::cli::options::invocation::DISTRILOCK;
use crate::cli::options::pool::ReplyOptions;
use crate::cli::status;
use crate::cli::text::output::{escaped, json_line, message, print};
use distrilock_client::{ChangeError, Client, Configured, ErrorWord, RequestError, Server, Unconfirmed};

#[derive(Debug, thiserror::Error)]
pub(super) enum SettingsError {
    #[error(transparent)]
    Change(#[from] ChangeError),
    #[error(
        "the label {0:?} comes before any member; write the member first, as in: rig1 board=rpi4; a size or hosts are set with --size or --hosts"
    )]
    LabelFirst(String),
    #[error("the list of hosts is empty; to let all hosts hold the name, use: {DISTRILOCK} pool rm --hosts {0}")]
    NoHosts(String),
    #[error("--wait needs a name or members, not a pattern; nothing was paused")]
    WaitsForPattern,
    #[error("{path}: {error}; nothing was changed")]
    File { path: String, error: FileError },
    #[error(
        "the daemon is older than this command, and knows no pools, hosts or pauses: upgrade distrilockd; server: {0}"
    )]
    TooOld(Server),
    #[error("the daemon is older than this command, and {1}; nothing was changed: upgrade distrilockd; server: {0}")]
    Unsupported(Server, &'static str),
    #[error("{member} is a member of several pools, and nothing was paused; choose one of:\n{commands}")]
    Ambiguous { member: String, commands: String },
    #[error(
        "{member} is still in use in {from}, so {to} would hand it out twice; nothing was changed: try again when its job \
         has ended{advice}"
    )]
    InUse { member: String, from: String, to: String, advice: String },
    #[error(
        "the export is partial, because the access rules hide {0} of the names that have settings; a whole one needs the \
         right \"look\" for all names"
    )]
    Hidden(usize),
}

impl VerbError for SettingsError {
    fn status(&self) -> Option<u8> {
        Some(match self {
            Self::Change(_) | Self::LabelFirst(_) | Self::NoHosts(_) | Self::WaitsForPattern => status::USAGE,
            // A daemon would refuse these as `limit`.
            Self::File { error: FileError::TooLarge(TooLarge::Names | TooLarge::Bytes), .. } => status::DENIED,
            Self::File { .. } | Self::Ambiguous { .. } | Self::InUse { .. } => status::REFUSED,
            Self::Hidden(_) => status::DENIED,
            Self::TooOld(_) | Self::Unsupported(..) => status::PROTOCOL,
        })
    }
}

pub(super) fn failure(client: &Client) -> impl Fn(RequestError) -> CommandError {
    |error| match error {
        RequestError::Refused { word: ErrorWord::UnknownOp, .. } => {
            SettingsError::TooOld(client.server().clone()).into()
        }
        error => CommandError::request(client)(error),
    }
}

/// Whether a daemon has refused valid changes because it does not know one of them.
pub(super) fn is_unknown_change(error: &RequestError) -> bool {
    error.may_be_unknown_field()
}

/// Wraps the failure of valid changes of pools, which a daemon of 0.4 may not know, for `map_err`.
pub(super) fn failure_of_pools(client: &Client) -> impl Fn(RequestError) -> CommandError {
    |error| {
        // Such a daemon has no error word for these cases, so only its text shows what it lacks.
        let mentions = |part: &str| is_unknown_change(&error) && error.to_string().contains(part);
        // "'s name" matches both "is not a member's name" and "is not a label's name".
        let lacks = if mentions("'s name") {
            "knows only plain names of members and labels"
        } else if mentions("policy") {
            "knows no order of members, nor pauses after failures"
        } else {
            return failure(client)(error);
        };
        SettingsError::Unsupported(client.server().clone(), lacks).into()
    }
}

/// Prints the outcome of a change: as JSON, or else `escaped_text`. Then names the daemons that
/// have not confirmed it, which also decide the exit status that is returned.
pub(super) fn report(done: &Configured, reply: ReplyOptions, escaped_text: String) -> Result<u8, CommandError> {
    let text = if reply.json {
        json_line(&json!({"changed": done.changed, "unconfirmed": done.unconfirmed}))
    } else {
        escaped_text
    };
    print(&text)?;
    for daemon in &done.unconfirmed {
        message(&escaped(&describe(daemon)));
    }
    if done.unconfirmed.is_empty() {
        Ok(status::DONE)
    } else if done.unconfirmed.iter().any(|daemon| daemon.cause == Unconfirmed::EARLIER_RELEASE) {
        Ok(status::PROTOCOL)
    } else {
        Ok(status::UNREACHABLE)
    }
}

fn describe(Unconfirmed { node, pid, cause, .. }: &Unconfirmed) -> String {
    let pid = pid.map(|pid| format!(" (pid {pid})")).unwrap_or_default();
    match cause.as_str() {
        Unconfirmed::EARLIER_RELEASE => format!(
            "the daemon at {node}{pid} is of an earlier release, which ignores settings and grants paused locks, or has \
             lost its files, as in a restore; upgrade it, or stop and start it"
        ),
        _ if node.is_empty() => "not all daemons could be asked, so some may not honour the change yet".to_owned(),
        _ => format!(
            "the daemon at {node}{pid} has not answered: it honours the change once it can read the lock directory"
        ),
    }
}
