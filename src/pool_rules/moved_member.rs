//! What the daemon and the command agree on about members that move between pools (decision 52):
//! when a name means one device, and the pause that keeps a moved member from a second job.
//!
//! Each host may have its own device with a number such as `0`, `gpu1` or `/dev/nvidia0`. Such a
//! member counts as moved only if both pools list a common host.

use distrilock_protocol::v1::Pause;

/// The author of the pauses and changes that a daemon makes by itself. The author that is recorded
/// for a session includes its host.
pub(crate) const DAEMON: &str = "distrilockd";

/// How the reason of a move's pause begins; the name of the former pool follows. It is stored, and
/// daemons know the pause by it, so it can never change.
const REASON: &str = "moved while a job may still have it from ";

/// The names of devices that each host numbers for itself, in lower case and without the number.
/// The empty one matches a bare number.
const LOCAL_DEVICES: [&str; 9] = ["", "gpu", "cuda", "nvidia", "card", "cpu", "slot", "ttyusb", "ttyacm"];

/// The pause that a member has in its new pool until it is known to be free in the former one.
pub(crate) fn pause(member: &str, former_pool: &str, now_unix_ms: u64) -> Pause {
    let mut pause = Pause::new(DAEMON.to_owned(), format!("{REASON}{former_pool}"), now_unix_ms);
    pause.member = Some(member.to_owned());
    pause
}

/// The pool that such a pause waits for; `None` for every other pause.
pub(crate) fn former_pool(pause: &Pause) -> Option<&str> {
    if pause.by != DAEMON || pause.member.is_none() {
        return None;
    }
    pause.reason.strip_prefix(REASON)
}

/// Whether each host may have its own device of this name, such as `0` or `gpu1`. A path with
/// `/by-id/` names one particular device, and so is not local.
pub(crate) fn is_local(member: &str) -> bool {
    let kind = member.trim_end_matches(|c: char| c.is_ascii_digit()).trim_end_matches(['-', '_', ':']);
    let is_of_host = ["/dev/", "localhost:", "127.0.0.1:"].iter().any(|start| member.starts_with(start));
    (is_of_host && !member.contains("/by-id/")) || LOCAL_DEVICES.iter().any(|known| known.eq_ignore_ascii_case(kind))
}

/// Whether a member's name probably means one device while two pools with these hosts list it.
pub(crate) fn is_one_device(member: &str, hosts: &[String], other_hosts: &[String]) -> bool {
    // A pool without a list admits every host, so only the name can tell.
    if hosts.is_empty() || other_hosts.is_empty() {
        return !is_local(member);
    }
    hosts.iter().any(|host| other_hosts.iter().any(|it| it.eq_ignore_ascii_case(host)))
}

/// Whether a member that a pool gains is the one that a pool with `former_hosts` has lost. A job
/// keeps its device when that moves, whatever the hosts of the new pool are.
pub(crate) fn is_move(member: &str, former_hosts: &[String], hosts: &[String]) -> bool {
    !is_local(member) || is_one_device(member, former_hosts, hosts)
}
