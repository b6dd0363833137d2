//! The names by which a list of hosts knows this host (docs/reference/protocol.md, `host_names`).
//! No name server is asked, so they are the same while the network fails.

use distrilock_protocol::limits::{HOST_NAME_BYTES_MAX, HOST_NAMES_MAX};

/// This host's name, followed by its names with other domains in /etc/hosts, all in lower case. A
/// file that cannot be read adds none.
#[must_use]
pub fn of_this_host() -> Vec<String> {
    let Ok(name) = nix::unistd::gethostname() else { return Vec::new() };
    let hosts = std::fs::read("/etc/hosts").unwrap_or_default();
    names_in(&name.to_string_lossy(), &String::from_utf8_lossy(&hosts))
}

/// A host name in lower case, without the dot with which DNS ends a whole name.
#[must_use]
pub fn normalized(name: &str) -> String {
    name.trim_end_matches('.').to_lowercase()
}

/// The names for the request `host_names`, or `None` if it is needless. `said` is the `host` of the
/// hello. If that is this host's only name, the daemon has it already. If it is another host's
/// name, the program is taken at its word.
pub(crate) fn to_announce(said: Option<&str>) -> Option<Vec<String>> {
    let names = of_this_host();
    let own = names.first()?;
    let Some(said) = said else { return Some(names) };
    let is_this_host = normalized(said) == *own;
    if is_this_host && names.len() > 1 { Some(names) } else { None }
}

/// `host`, followed by its other names in the text of a hosts(5) file. For `db1` and the line
/// `127.0.1.1 db1.example.com db1 localhost`, they are `db1` and `db1.example.com`.
///
/// A name counts only if it has a domain, and shares a line and its first label with `host`. The
/// line alone is not enough, since it may also have names that every host has. Names beyond the
/// limits of the request `host_names` are left out, since the daemon would refuse all of it.
fn names_in(host: &str, hosts: &str) -> Vec<String> {
    let host = normalized(host);
    let prefix = format!("{}.", host.split('.').next().unwrap_or_default());
    let mut names = vec![host.clone()];
    // The filter only saves parsing lines that cannot match. The first word of a line is an
    // address.
    for line in hosts.to_lowercase().lines().filter(|line| line.contains(&prefix)) {
        let entry = line.split('#').next().unwrap_or_default();
        let listed: Vec<String> = entry.split_ascii_whitespace().skip(1).map(normalized).collect();
        for name in listed.iter().filter(|name| name.starts_with(&prefix) && listed.contains(&host)) {
            if name.len() <= HOST_NAME_BYTES_MAX && !names.contains(name) {
                names.push(name.clone());
            }
        }
    }
    names.truncate(HOST_NAMES_MAX);
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every library finds the same names in the same file.
    #[test]
    fn names_are_those_of_the_conformance_suite() {
        let cases = include_str!("../../../../clients/conformance/host-names.json");
        for case in serde_json::from_str::<Vec<serde_json::Value>>(cases).unwrap() {
            let names = names_in(case["host"].as_str().unwrap(), case["file"].as_str().unwrap());
            assert_eq!(serde_json::json!(names), case["names"], "{case}");
        }
    }

    /// A hello without a host is completed, and one that names another host is left alone.
    #[test]
    fn only_this_host_is_announced() {
        assert_eq!(to_announce(None), Some(of_this_host()));
        assert_eq!(to_announce(Some("another.invalid")), None);
    }
}
