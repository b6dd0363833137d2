//! How the log and `distrilock history` name a session.

use distrilock_protocol::v1::Introduction;

/// Returns a session's name, followed by its pid, command and note. Without a name, it has
/// `user@host` or the one of the two that it gave, and without those, `fallback`.
pub(crate) fn label_parts(introduction: &Introduction, fallback: &str) -> Vec<String> {
    let Introduction { name, user, host, pid, command, note } = introduction.clone();
    let name = name.unwrap_or_else(|| match (user, host) {
        (Some(user), Some(host)) => format!("{user}@{host}"),
        (user, host) => user.or(host).unwrap_or_else(|| fallback.to_owned()),
    });
    let parts = [Some(name), pid.map(|pid| format!("pid {pid}")), command, note.filter(|note| !note.is_empty())];
    parts.into_iter().flatten().collect()
}
