//! Decides whether two pools mean the same device by a member's name, and makes the pause that
//! protects a device which moves from one pool to another (docs/internals/decisions/0052).
//!
//! Each pool locks its members in its own file, so the new pool cannot see a job that still has the
//! device from the former pool. The daemon therefore adds a [`pause`] to the member, and ends it
//! once the member is free there. `distrilock pool` uses the same rules to warn and to refuse.
//!
//! A name such as `phone-7` is taken to be one device everywhere. A *local* name such as `gpu1` may
//! be a different device on each host ([`is_local`]). So the pools' lists of hosts matter too:
//!
//! | the lists of hosts | name | [`is_one_device`] | [`is_move`] | [`may_be_move`] |
//! |---|---|---|---|---|
//! | have a host in common | any | yes | yes | yes |
//! | have no host in common | `phone-7` | no | yes | yes |
//! | have no host in common | `gpu1` | no | no | no |
//! | one pool or both have none | `phone-7` | yes | yes | yes |
//! | one pool or both have none | `gpu1` | no | no | yes |
//!
//! Ask [`is_one_device`] if both pools list the name at the same time, and [`is_move`] if one pool
//! loses it and the other gains it. They differ only in the second row: pools on separate hosts may
//! each have a `phone-7`, but one that vanishes here and appears there has probably been moved.
//!
//! In the last row, and if groups or patterns leave a common host open, `gpu1` is the job's device
//! only on the job's own host. Once that host is known, the pause lets all others pass
//! ([`hosts_other_than`]). A pool that has listed `gpu1` all along may just as well be that of
//! another host, so it gets a [`namesake_pause`], which never stops any host but the job's.

use std::collections::BTreeSet;

use super::host_list::{Host, have_common_host, may_have_common_host};
use distrilock_protocol::v1::Pause;

/// The author of the pauses and changes that a daemon makes by itself. It differs from the author
/// that is recorded for a session, since that includes the session's host.
pub(crate) const DAEMON: &str = "distrilockd";

/// How the reason of a [`pause`] begins; the name of the former pool follows. This text is stored,
/// and [`PauseKind::parse`] recognizes the pause by it, so it must never change.
const REASON: &str = "moved while a job may still have it from ";

/// The same for a [`namesake_pause`].
const NAMESAKE_REASON: &str = "a job still has a device of this name from ";

/// How the result of [`hosts_other_than`] begins. It is stored too. No verified identity begins
/// like this, so a daemon up to 0.7 lets nobody pass.
const OTHER_HOSTS: &str = "hosts other than ";

/// The longest result of [`hosts_other_than`], which each pause of its pool repeats. The protocol
/// has the same limit for the `allow` of a reservation.
const OTHER_HOSTS_BYTES_MAX: usize = 512;

/// The names of devices that each host numbers for itself, in lower case and without the number.
/// The empty one matches a bare number.
const LOCAL_DEVICES: [&str; 9] = ["", "gpu", "cuda", "nvidia", "card", "cpu", "slot", "ttyusb", "ttyacm"];

/// What a pause is for. Only its author and its reason store that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PauseKind<'a> {
    /// Any other pause, such as a user's.
    Plain,
    /// A [`pause`] of a member that has come `from` another pool.
    Moved { from: &'a str },
    /// A [`namesake_pause`]: a job has a member of this name `from` another pool. That may be
    /// another device.
    Namesake { from: &'a str },
}

impl<'a> PauseKind<'a> {
    pub(crate) fn parse(pause: &'a Pause) -> Self {
        if pause.by != DAEMON || pause.member.is_none() {
            Self::Plain
        } else if let Some(from) = pause.reason.strip_prefix(REASON) {
            Self::Moved { from }
        } else if let Some(from) = pause.reason.strip_prefix(NAMESAKE_REASON) {
            Self::Namesake { from }
        } else {
            Self::Plain
        }
    }

    pub(crate) fn is_namesake(self) -> bool {
        matches!(self, Self::Namesake { .. })
    }
}

/// Whom an identity in the `allow` of a pause lets pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Allowed<'a> {
    /// The sessions with this verified name.
    Verified(&'a str),
    Hosts(OtherHosts<'a>),
}

impl<'a> Allowed<'a> {
    pub(crate) fn parse(identity: &'a str) -> Self {
        match identity.strip_prefix(OTHER_HOSTS) {
            Some(excepted) => Self::Hosts(OtherHosts { identity, excepted }),
            None => Self::Verified(identity),
        }
    }
}

/// All hosts but those on which a job may still have a member. [`hosts_other_than`] writes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OtherHosts<'a> {
    /// The stored text, which the engine compares like a verified name.
    pub(crate) identity: &'a str,
    /// The hosts of the jobs, with commas between them.
    excepted: &'a str,
}

impl<'a> OtherHosts<'a> {
    /// Those among some allowed identities.
    pub(crate) fn among(allowed: impl IntoIterator<Item = &'a String>) -> impl Iterator<Item = Self> {
        allowed.into_iter().filter_map(|identity| match Allowed::parse(identity) {
            Allowed::Hosts(hosts) => Some(hosts),
            Allowed::Verified(_) => None,
        })
    }

    pub(crate) fn excepted_hosts(self) -> impl Iterator<Item = &'a str> {
        self.excepted.split(',')
    }

    /// A host without a [listed name](listed_name) is not included, since it may be a job's.
    pub(crate) fn includes(self, host: &Host) -> bool {
        listed_name(host).is_some_and(|name| !self.excepted_hosts().any(|excepted| excepted == name))
    }
}

/// The pause that a member has in its new pool until it is known to be free in the former one.
pub(crate) fn pause(member: &str, former_pool: &str, now_unix_ms: u64) -> Pause {
    let mut pause = Pause::new(DAEMON.to_owned(), format!("{REASON}{former_pool}"), now_unix_ms);
    pause.member = Some(member.to_owned());
    pause
}

/// The pause of a local name in a pool that listed it already when another pool lost it. The caller
/// adds who passes it.
pub(crate) fn namesake_pause(member: &str, former_pool: &str, since_unix_ms: u64) -> Pause {
    let mut pause = pause(member, former_pool, since_unix_ms);
    pause.reason = format!("{NAMESAKE_REASON}{former_pool}");
    pause
}

/// Returns the former pool of a [`pause`] or a [`namesake_pause`], and `None` for every other one.
pub(crate) fn former_pool(pause: &Pause) -> Option<&str> {
    match PauseKind::parse(pause) {
        PauseKind::Plain => None,
        PauseKind::Moved { from } | PauseKind::Namesake { from } => Some(from),
    }
}

/// Among the pauses of a pool, the first of a moved member that stops this identity. It also stops
/// an exclusive request for the whole pool, which an ordinary pause of a member does not.
pub(crate) fn pause_for<'a>(pauses: &'a [Pause], identity: Option<&str>) -> Option<&'a Pause> {
    pauses.iter().find(|pause| former_pool(pause).is_some() && pause.stops(identity))
}

/// Says why the pause of a member stops a request for the whole pool. It follows the pause's text.
pub(crate) fn extent_of(pause: &Pause) -> String {
    format!("; that is for its member {}, which the whole pool includes", pause.member.as_deref().unwrap_or_default())
}

/// The name under which a pause lists a host, or `None` if its client has given no usable one.
pub(crate) fn listed_name(host: &Host) -> Option<&str> {
    let name = host.short_name();
    if name.is_empty() || name.contains(',') { None } else { Some(name) }
}

/// The identity that all hosts but these have, for the `allow` of a [`pause`]. It takes their
/// [listed names](listed_name), and returns `None` if they are too many.
pub(crate) fn hosts_other_than(hosts: &BTreeSet<&str>) -> Option<String> {
    let identity = format!("{OTHER_HOSTS}{}", Vec::from_iter(hosts.iter().copied()).join(","));
    if identity.len() <= OTHER_HOSTS_BYTES_MAX { Some(identity) } else { None }
}

/// Says where a pause applies, such as ` on db1,db2`. It is empty if no host passes the pause.
pub(crate) fn on_hosts(pause: &Pause) -> String {
    match OtherHosts::among(&pause.allow).next() {
        Some(hosts) => format!(" on {}", hosts.excepted),
        None => String::new(),
    }
}

/// Whether each host may have its own device of this name, such as `0`, `GPU-1`, `/dev/nvidia0` or
/// `localhost:5555`.
pub(crate) fn is_local(member: &str) -> bool {
    if ["/dev/", "localhost:", "127.0.0.1:"].iter().any(|start| member.starts_with(start)) {
        // A path such as /dev/disk/by-id/SERIAL names one particular device, wherever it is.
        return !member.contains("/by-id/");
    }
    let without_number = member.trim_end_matches(|c: char| c.is_ascii_digit()).trim_end_matches(['-', '_', ':']);
    LOCAL_DEVICES.iter().any(|device| device.eq_ignore_ascii_case(without_number))
}

/// Whether two pools that both list `member`, and that have these hosts, probably mean one device.
pub(crate) fn is_one_device(member: &str, hosts: &[String], other_hosts: &[String]) -> bool {
    // A pool without a list admits every host, so only the name can tell.
    if hosts.is_empty() || other_hosts.is_empty() {
        return !is_local(member);
    }
    have_common_host(hosts, other_hosts)
}

/// Whether the `member` that a pool with `hosts` gains is the device that a pool with
/// `former_hosts` has lost. The hosts matter only for a local name.
pub(crate) fn is_move(member: &str, former_hosts: &[String], hosts: &[String]) -> bool {
    !is_local(member) || is_one_device(member, former_hosts, hosts)
}

/// Like [`is_move`], but also true if the new pool may grant a local name on the very host on which
/// a job still has it.
pub(crate) fn may_be_move(member: &str, former_hosts: &[String], hosts: &[String]) -> bool {
    !is_local(member) || may_have_common_host(former_hosts, hosts)
}

/// Like [`is_one_device`], but also true for a local name if both pools have lists, and these may
/// admit a common host. Pools without lists that repeat a local name are usually one for each host.
pub(crate) fn may_be_one_device(member: &str, hosts: &[String], other_hosts: &[String]) -> bool {
    if is_local(member) && !hosts.is_empty() && !other_hosts.is_empty() {
        return may_have_common_host(hosts, other_hosts);
    }
    is_one_device(member, hosts, other_hosts)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Daemons of other releases store and read these texts.
    #[test]
    fn the_kind_of_a_pause_is_read_from_its_stored_text() {
        let moved = pause("gpu1", "lab", 0);
        assert_eq!(moved.reason, "moved while a job may still have it from lab");
        assert_eq!(PauseKind::parse(&moved), PauseKind::Moved { from: "lab" });
        assert_eq!(PauseKind::parse(&namesake_pause("gpu1", "lab", 0)), PauseKind::Namesake { from: "lab" });

        let mut of_a_user = moved.clone();
        of_a_user.by = "joe".to_owned();
        assert_eq!(PauseKind::parse(&of_a_user), PauseKind::Plain);
        let mut of_a_whole_pool = moved;
        of_a_whole_pool.member = None;
        assert_eq!(PauseKind::parse(&of_a_whole_pool), PauseKind::Plain);
    }

    #[test]
    fn other_hosts_leave_out_those_of_the_jobs() {
        let identity = hosts_other_than(&BTreeSet::from(["db1", "db2"])).unwrap();
        assert_eq!(identity, "hosts other than db1,db2");
        let Allowed::Hosts(hosts) = Allowed::parse(&identity) else { panic!("{identity} names hosts") };
        for (name, is_included) in [("db1", false), ("db2", false), ("db", true), ("db3", true), ("", false)] {
            assert_eq!(hosts.includes(&Host::named(&[name])), is_included, "{name}");
        }
        assert_eq!(Allowed::parse("user:joe"), Allowed::Verified("user:joe"));
    }
}
