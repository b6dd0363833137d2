//! Names without the system's library: from /etc/passwd, /etc/group and /etc/hosts, and from
//! getent(1) for what these files do not have. DNS is the last resort for hosts.

use std::fs;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use nix::net::if_::if_nametoindex;

use super::dns;
use super::entries::{Group, User};

pub(super) fn user(name: &str) -> io::Result<Option<User>> {
    find("passwd", name, |fields| parse_user(fields).filter(|user| user.name == name))
}

pub(super) fn user_of(uid: u32) -> io::Result<Option<User>> {
    find("passwd", &uid.to_string(), |fields| parse_user(fields).filter(|user| user.uid == uid))
}

pub(super) fn home_of(uid: u32) -> io::Result<Option<PathBuf>> {
    find("passwd", &uid.to_string(), |fields| {
        let user = parse_user(fields)?;
        if user.uid == uid { fields.get(5).map(PathBuf::from) } else { None }
    })
}

pub(super) fn group(name: &str) -> io::Result<Option<Group>> {
    find("group", name, |fields| if fields.first() == Some(&name) { parse_group(fields) } else { None })
}

pub(super) fn group_of(gid: u32) -> io::Result<Option<Group>> {
    find("group", &gid.to_string(), |fields| parse_group(fields).filter(|group| group.gid == gid))
}

/// `name:x:uid:gid:...`, passwd(5)
fn parse_user(fields: &[&str]) -> Option<User> {
    let [name, _, uid, gid, ..] = fields else { return None };
    Some(User { name: (*name).to_owned(), uid: uid.parse().ok()?, gid: gid.parse().ok()? })
}

/// `name:x:gid:member,member`, group(5)
fn parse_group(fields: &[&str]) -> Option<Group> {
    let [_, _, gid, members] = fields else { return None };
    let members = members.split(',').filter(|member| !member.is_empty()).map(str::to_owned);
    Some(Group { gid: gid.parse().ok()?, members: members.collect() })
}

/// The first line of the database that `parse` accepts, or what getent(1) says for this key.
fn find<T>(database: &str, key: &str, parse: impl Fn(&[&str]) -> Option<T>) -> io::Result<Option<T>> {
    let in_text = |text: &[u8]| {
        let text = String::from_utf8_lossy(text);
        text.lines().find_map(|line| parse(&line.split(':').collect::<Vec<_>>()))
    };
    let file = fs::read(format!("/etc/{database}")).or_else(nothing_if_absent)?;
    match in_text(&file) {
        None => Ok(in_text(&getent(database, key)?)),
        found => Ok(found),
    }
}

/// A system need not have every file and program, nor let everybody run them.
fn nothing_if_absent(error: io::Error) -> io::Result<Vec<u8>> {
    match error.kind() {
        ErrorKind::NotFound | ErrorKind::PermissionDenied => Ok(Vec::new()),
        _ => Err(error),
    }
}

pub(super) fn addresses(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Some((address, interface)) = host.split_once('%') {
        return in_zone(address, interface, port);
    }
    // Unlike in `find`, any failure counts as an empty file, even one that is not UTF-8. A host
    // that the other sources do not know either is still an error.
    let file = fs::read_to_string("/etc/hosts").unwrap_or_default();
    let mut found = in_hosts(&file, host);
    if found.is_empty() {
        let said = getent("ahosts", host)?;
        // One line for each address and kind of socket: "192.0.2.1 STREAM name".
        let said = String::from_utf8_lossy(&said);
        let lines = said.lines().filter(|line| line.split_whitespace().nth(1) == Some("STREAM"));
        found = lines.filter_map(|line| line.split_whitespace().next()?.parse().ok()).collect();
    }
    // `localhost` is the loopback address even on a system that does not say so (RFC 6761).
    if found.is_empty() && host.eq_ignore_ascii_case("localhost") {
        found.push(Ipv4Addr::LOCALHOST.into());
    }
    if found.is_empty() {
        // getent(1) comes first, since only it knows the system's order of sources.
        found = dns::addresses(host).map_err(|cause| {
            let remedy = "write its number, or add it to /etc/hosts";
            io::Error::new(ErrorKind::NotFound, format!("cannot find the address of {host:?}; {remedy} ({cause})"))
        })?;
    }
    Ok(found.into_iter().map(|address| SocketAddr::new(address, port)).collect())
}

/// Parses a link-local IPv6 address with its interface, such as `fe80::1%eth0`.
fn in_zone(address: &str, interface: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    let invalid = |_| io::Error::new(ErrorKind::InvalidInput, format!("{address}%{interface} is no address"));
    let address: Ipv6Addr = address.parse().map_err(invalid)?;
    let index = if_nametoindex(interface)?;
    Ok(vec![SocketAddrV6::new(address, port, 0, index).into()])
}

/// The addresses of a host in the text of a hosts(5) file.
fn in_hosts(text: &str, host: &str) -> Vec<IpAddr> {
    let mut addresses = Vec::new();
    for line in text.lines() {
        let without_comment = line.split('#').next().unwrap_or_default();
        let mut words = without_comment.split_whitespace();
        let Some(Ok(address)) = words.next().map(str::parse::<IpAddr>) else { continue };
        if words.any(|name| name.eq_ignore_ascii_case(host)) {
            addresses.push(address);
        }
    }
    addresses
}

/// What getent(1) prints; nothing if there is no such program. Its exit status is ignored, so a
/// lookup that fails looks like an unknown key.
fn getent(database: &str, key: &str) -> io::Result<Vec<u8>> {
    // glibc's getent would take such a key for an option, but Alpine's takes `--` for a key.
    let end_of_options = if key.starts_with('-') { Some("--") } else { None };
    // Standard input is a pipe, since a unit can forbid opening /dev/null (DevicePolicy=strict).
    let output = Command::new("getent").arg(database).args(end_of_options).arg(key).stdin(Stdio::piped()).output();
    output.map(|output| output.stdout).or_else(nothing_if_absent)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The files and the system's library agree on those that every system has.
    #[test]
    fn as_the_system_says() {
        let root = user("root").unwrap().expect("every system has root");
        assert_eq!((root.uid, root.name.as_str()), (0, "root"));
        assert_eq!(Some(&root), super::super::user("root").unwrap().as_ref());
        assert_eq!(Some(root), super::super::user_of(0).unwrap());
        assert_eq!(group_of(0).unwrap(), super::super::group_of(0).unwrap());
        assert_eq!(group("daemon").unwrap(), super::super::group("daemon").unwrap());
        let none = (user("no:such").unwrap(), user_of(u32::MAX - 7).unwrap(), group("-x").unwrap());
        assert_eq!(none, (None, None, None));
        let local = addresses("LocalHost", 7).expect("every system has it");
        assert!(local.iter().all(|address| address.ip().is_loopback() && address.port() == 7), "{local:?}");
        let zone = addresses("fe80::1%lo", 7).expect("lo is there").remove(0);
        assert!(zone.to_string().starts_with("[fe80::1%"), "{zone}");
        let error = addresses("no-such-host.invalid", 7).expect_err("RFC 6761 says so").to_string();
        assert!(error.contains("/etc/hosts"), "{error}");
    }

    /// Comments, several names and several addresses in a file of hosts.
    #[test]
    fn a_host_has_the_addresses_of_all_its_lines() {
        let text = "127.0.0.1 localhost # db1\n192.0.2.1\tdb1.example.com db1\n2001:db8::1 DB1\njunk db1\n";
        let expected: [IpAddr; 2] = ["192.0.2.1".parse().unwrap(), "2001:db8::1".parse().unwrap()];
        assert_eq!(in_hosts(text, "db1"), expected);
        assert!(in_hosts(text, "db").is_empty());
    }

    /// An account's home is the one that the system's library finds.
    #[test]
    fn the_home_of_an_account() {
        let root = nix::unistd::User::from_uid(0.into()).unwrap().unwrap();
        assert_eq!(home_of(0).unwrap(), Some(root.dir));
    }
}
