//! The doctor: examines a lock directory as a daemon would use it, and reports what is right,
//! doubtful or wrong, why it matters, and how to fix it. `distrilock doctor` and `distrilockd
//! --check` call it. The collector, which cleans a directory, is here as well.

mod cleaning;
mod collector;
mod finding;
mod glob;
mod locks;
mod old_records;
mod settings;
mod storage;
mod tmpfiles;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};

use nix::sys::resource::{Resource, getrlimit};

use crate::access::{Access, DEFAULT_FILE};
use crate::daemon::storage::directory::{Directory, DirectoryError, default_path};
use crate::daemon::storage::run_as_unlink_helper;
use crate::limits::DESCRIPTORS_LOW;
use crate::settings::{Address, Settings};
use crate::tls;

pub(crate) use collector::{CollectError, collect, raise_fences};
pub(crate) use finding::{Finding, report};
pub(crate) use old_records::{OldRecords, remove_records};

/// This directory exists if systemd is the service manager (sd_booted(3)).
const SYSTEMD_RUNS: &str = "/run/systemd/system";

/// If a daemon, a doctor or a collector started this process as a helper for one lock or one
/// deletion, does that and returns the exit status. Programs that use lock files call this before
/// anything else.
#[must_use]
pub(crate) fn run_as_helper() -> Option<ExitCode> {
    run_as_unlink_helper().or_else(locks::run_as_helper)
}

/// Examines the lock directory that the settings mean. `peer` is the address of another host's
/// daemon on the same directory.
#[must_use]
pub(crate) fn examine(settings: &Settings, peer: Option<&str>) -> Vec<Finding> {
    let mut findings = vec![descriptors(), access(settings)];
    if let Some(certificate) = certificate(settings) {
        findings.extend([certificate, kernel_tls()]);
    }
    match Directory::find(settings) {
        Ok(directory) => {
            storage::examine(&directory, &mut findings);
            findings.extend(cleaning::examine(&directory.path));
            findings.extend(settings::examine(&directory));
            locks::examine(&directory, peer, &mut findings);
        }
        // Only `--check` gets this: the default directory is missing, and a daemon could create it.
        Err(error @ DirectoryError::NotYet(_)) => {
            findings.push(Finding::ok("directory", "lock files need a place", error.to_string()));
        }
        Err(error) => {
            let remedy = "do what the message says, then run this again";
            findings.push(Finding::wrong("directory", "a daemon cannot start here", error.to_string(), remedy));
        }
    }
    findings
}

/// Finds the lock directory of a daemon on this host that was started without one, and makes sure
/// that the daemon at this address, HOST:PORT, uses it. `None` if it does not, or if that cannot be
/// found out.
#[must_use]
pub(crate) fn default_directory_of(daemon: &str) -> Option<PathBuf> {
    let path = default_path().filter(|path| path.is_dir())?;
    let directory = Directory::find(&Settings::for_directory(Some(path))).ok()?;
    match locks::is_used_by(&directory, daemon) {
        Ok(true) => Some(directory.path),
        Ok(false) | Err(_) => None,
    }
}

/// The lock directory of a daemon that this user starts without naming one.
#[must_use]
pub(crate) fn default_directory() -> Option<PathBuf> {
    default_path()
}

/// What a daemon on this lock directory would give its clients as `directory_id`.
#[must_use]
pub(crate) fn id_of(path: &Path) -> Option<String> {
    let directory = Directory::find(&Settings::for_directory(Some(path.to_owned()))).ok()?;
    directory.lock_dir().ok()?.shared_id().ok()
}

/// Whether the access rules can be used, and whether a network is served without any. `--check`
/// passes the daemon's own settings, but `distrilock doctor` only has the defaults.
fn access(settings: &Settings) -> Finding {
    const CHECK: &str = "access";
    const WHY: &str = "whoever may lock can keep others waiting";
    let admits_strangers = strangers_can_connect(settings);
    // Tools such as Ansible check a new file in a temporary directory before they install it. Only
    // the user knows whether a daemon will read a named file where it lies.
    let may_be_staged = settings.access.as_deref().is_some_and(|path| path != Path::new(DEFAULT_FILE));
    match Access::open(settings) {
        Err(error) => {
            Finding::wrong(CHECK, WHY, error.to_string(), "correct the file; a daemon does not start with it")
        }
        Ok(access) if may_be_staged && access.warnings_of_content().is_empty() => match access.warning_of_place() {
            Some(found) => Finding::note(CHECK, WHY, found, "move the file before a daemon uses it".to_owned()),
            None => Finding::ok(CHECK, WHY, "by access rules"),
        },
        Ok(access) if !access.warnings().is_empty() => {
            Finding::warning(CHECK, WHY, access.warnings().join("; "), "correct the file, and reload the daemon")
        }
        Ok(access) if access.has_rules() => Finding::ok(CHECK, WHY, "by access rules"),
        // In the remaining cases there are no access rules.
        Ok(_) if settings.open => {
            Finding::warning(CHECK, WHY, "open to everyone who can connect", "write access rules")
        }
        Ok(_) if admits_strangers => {
            let remedy = format!("write access rules ({DEFAULT_FILE}), or say --open");
            Finding::wrong(CHECK, WHY, "a daemon does not serve a network without access rules", remedy)
        }
        // These settings listen on this host only, but systemd may pass the service other sockets.
        Ok(_) => match sockets_of_service() {
            Some(sockets) if shows_network(&sockets) => {
                let remedy = format!("write access rules ({DEFAULT_FILE}); without them, the service needs --open");
                Finding::warning(CHECK, WHY, "systemd's sockets for the service are open to the network", remedy)
            }
            None if Path::new(SYSTEMD_RUNS).exists() => {
                let found = "everyone on this host; systemctl does not say where the service's sockets listen";
                Finding::unknown(CHECK, WHY, found, "run this as root")
            }
            _ => Finding::ok(CHECK, WHY, "everyone on this host, unless the daemon is given --access or --open"),
        },
    }
}

fn strangers_can_connect(settings: &Settings) -> bool {
    let faces_network = |address: &Address| matches!(address, Address::Tcp(ip) if reaches_network(ip));
    if settings.tcp.iter().chain(&settings.ws).any(faces_network) {
        return true;
    }
    if !settings.tls.iter().chain(&settings.wss).any(faces_network) {
        return false;
    }
    // TLS keeps strangers out only if every client needs a certificate. If its files cannot be
    // loaded, that is not known, and so it is not assumed.
    !tls::Loaded::from_settings(settings).is_ok_and(|loaded| loaded.knows_every_client())
}

fn reaches_network(address: &SocketAddr) -> bool {
    !address.ip().to_canonical().is_loopback()
}

/// Where the sockets listen that systemd passes to the service, as systemctl(1) shows it. Drop-ins
/// can have changed it.
fn sockets_of_service() -> Option<String> {
    let mut command = Command::new("systemctl");
    command.args(["show", "--property=Listen", "--value", "distrilock.socket", "distrilock-ws.socket"]);
    let shown = command.stdin(Stdio::null()).stderr(Stdio::null()).output().ok()?;
    if !shown.status.success() {
        return None;
    }
    Some(String::from_utf8_lossy(&shown.stdout).into_owned())
}

fn shows_network(sockets: &str) -> bool {
    sockets.split_whitespace().filter_map(|word| word.parse().ok()).any(|address| reaches_network(&address))
}

/// Whether the daemon's certificate can be used, and for how long. `None` if there is none.
fn certificate(settings: &Settings) -> Option<Finding> {
    const CHECK: &str = "certificate";
    const WHY: &str = "clients refuse a daemon whose certificate has run out";
    const REPLACE: &str = "replace it, then run systemctl reload distrilock, or send SIGHUP (docs/operating/tls.md)";
    let tls::Examined { validity, authority, unread, is_key_unread } = match tls::examine(settings)? {
        Ok(examined) => examined,
        Err(error) => {
            let remedy = "a daemon does not serve TLS with it (docs/operating/tls.md)";
            return Some(Finding::wrong(CHECK, WHY, error.to_string(), remedy));
        }
    };
    if validity.has_expired() {
        return Some(Finding::wrong(CHECK, WHY, format!("ran out at {validity}"), REPLACE));
    }
    if validity.needs_renewal() {
        return Some(Finding::warning(CHECK, WHY, format!("runs out at {validity}"), REPLACE));
    }
    // A certificate is useless once its authority has expired.
    let end = validity.within(authority);
    if end.needs_renewal() {
        let remedy = "renew the authority, as docs/operating/tls.md describes";
        return Some(Finding::warning(CHECK, WHY, format!("its authority ends at {end}"), remedy));
    }
    if let Some(error) = unread {
        let found = format!("valid until {end}, but the check is incomplete: {error}");
        let remedy = "if you are the daemon's user, fix the file's permissions; otherwise run this again as that user";
        return Some(Finding::unknown(CHECK, WHY, found, remedy));
    }
    if is_key_unread {
        let found = format!("valid until {end}; its key was not checked, since this user may not read it");
        return Some(Finding::ok(CHECK, WHY, found));
    }
    Some(Finding::ok(CHECK, WHY, format!("valid until {end}")))
}

/// Whether sessions over TLS survive a restart. A list of protocols that cannot be read counts as
/// one without TLS.
fn kernel_tls() -> Finding {
    const CHECK: &str = "kernel TLS";
    const WHY: &str = "without it, sessions over TLS end when the daemon is restarted";
    let protocols = std::fs::read_to_string("/proc/sys/net/ipv4/tcp_available_ulp").unwrap_or_default();
    if protocols.split_whitespace().any(|protocol| protocol == "tls") {
        Finding::ok(CHECK, WHY, "there")
    } else {
        Finding::warning(CHECK, WHY, "not there", "modprobe tls, then restart the daemon")
    }
}

/// Checks the hard limit, since a daemon raises its soft limit by itself. This is the limit of the
/// present process, and that of a service can differ.
fn descriptors() -> Finding {
    const WHY: &str = "a session with one lock takes two descriptors";
    match getrlimit(Resource::RLIMIT_NOFILE) {
        Ok((_, hard)) if hard < DESCRIPTORS_LOW => {
            let remedy = "raise LimitNOFILE= of the service, or ulimit -Hn";
            Finding::warning("descriptors", WHY, format!("at most {hard}"), remedy)
        }
        Ok((_, hard)) => Finding::ok("descriptors", WHY, format!("at most {hard}")),
        Err(errno) => Finding::warning("descriptors", WHY, errno.desc(), "see getrlimit(2)"),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    /// The sockets of the package are not open to the network; those of its example are.
    #[test]
    fn sockets_of_systemd() {
        let package = "127.0.0.1:40800 (Stream)\n[::1]:40800 (Stream)\n\n127.0.0.1:40801 (Stream)\n";
        assert!(!shows_network(package) && !shows_network("/run/distrilock/distrilock.sock (Stream)\n"));
        assert!(shows_network(&format!("{package}[::]:40800 (Stream)\n")));
    }

    /// A directory that does not exist is wrong, and nothing else is tried on it.
    #[test]
    fn a_missing_directory_is_wrong() {
        let settings = Settings::parse_from(["distrilockd", "-d", "/nowhere/at/all"]);
        let findings = examine(&settings, None);
        let last = findings.last().unwrap();
        assert_eq!((last.check, last.level), ("directory", finding::Level::Wrong));
        assert!(last.found.contains("install -d"), "{}", last.found);
    }
}
