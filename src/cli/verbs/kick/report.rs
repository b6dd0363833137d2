//! What a kick prints: whom it has told, whether that ends their work, and when their locks are
//! free at the latest.

use crate::base::clock::millis;
use crate::cli::text::output::{self, escaped};
use crate::explain::LockView;
use distrilock_client::{KickOutcome, SessionInfo};

/// The daemon knows that a command has started the job, but not with which options, or what the job
/// has started.
const ENDED_BY_COMMAND: &str =
    "is ended by distrilock, unless it was started with -F or --on-lost, or works under sudo or behind ssh";

/// The daemon cannot tell a library from `lock --fd` or `hold`, which do end their work.
const ONLY_TOLD: &str = "holds the lock itself, and kick cannot end a program that uses a library";

const OTHERWISE: &str = "if it does not stop, end it yourself, or it works on beside the next holder";

/// `peeked` is the lock as the daemon that has kicked showed it just before.
pub(super) fn describe_holders(peeked: &LockView, kicked: &KickOutcome) -> String {
    let own: Vec<&SessionInfo> = peeked.holders.iter().map(|it| &it.info).filter(|it| it.node.is_none()).collect();
    describe(kicked, &own)
}

/// `known` describes sessions of the daemon that has kicked. It may lack some that were told.
pub(super) fn describe(kicked: &KickOutcome, known: &[&SessionInfo]) -> String {
    let mut lines = Vec::new();
    for session in &kicked.told.sessions {
        let info = known.iter().copied().find(|it| it.session == *session);
        lines.push(format!("told session {session}{}", info.map(name_and_work).unwrap_or_default()));
        let process = info.map(process).unwrap_or_default();
        lines.push(match &kicked.enclosing {
            Some(enclosing) if enclosing.contains(session) => format!("its job{process} {ENDED_BY_COMMAND}"),
            Some(_) => format!("its program{process} {ONLY_TOLD}: {OTHERWISE}"),
            None => format!("the daemon is too old to say whether that ends its program{process}: {OTHERWISE}"),
        });
    }
    if let Some(total) = kicked.told.sessions_total {
        lines.push(format!("told {total} sessions in all"));
    }
    // By default, the daemon waits until a holder that it cannot reach must have stopped by itself.
    // With `--after` it does not, and so that holder's work may overlap with the next holder's.
    let latest = output::duration(millis(kicked.free_within));
    lines.push(format!("what it holds is free as soon as it has stopped, and in {latest} at the latest"));
    if kicked.may_overlap {
        lines.push(
            "unless it releases in time, its work may overlap with that of the next holder; the lock waits for its \
             own deadline only without --after, and no longer than the daemon's lock delay"
                .to_owned(),
        );
    }
    lines.iter().map(|line| format!("{}\n", escaped(line))).collect()
}

/// What follows a session's number, as in `, root@db1 (backup -v, nightly)`.
fn name_and_work(session: &SessionInfo) -> String {
    let said = &session.introduction;
    let name = said.name.as_ref().map(|name| format!(", {name}")).unwrap_or_default();
    let work: Vec<&str> =
        said.command.iter().chain(&said.note).map(String::as_str).filter(|it| !it.is_empty()).collect();
    if work.is_empty() { name } else { format!("{name} ({})", work.join(", ")) }
}

/// Where to find a session's process, as far as its client has said that.
fn process(session: &SessionInfo) -> String {
    match (session.introduction.pid, &session.introduction.host) {
        (Some(pid), Some(host)) => format!(" (pid {pid} on {host})"),
        (Some(pid), None) => format!(" (pid {pid})"),
        (None, Some(host)) => format!(" (on {host})"),
        (None, None) => String::new(),
    }
}
