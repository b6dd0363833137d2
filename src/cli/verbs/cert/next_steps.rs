//! Tells the user what to do after credentials have changed: in sentences, each with its commands
//! indented below it.

use std::path::{Path, PathBuf};

use nix::unistd::Uid;

use super::files::typed;
use super::rules_file::RulesFile;
use super::service::{DEFAULTS_FILE, Service};
use crate::doctor;
use crate::settings::{CLIENT_AUTH_VARIABLE, ClientCertificates};
use crate::tls::DEFAULT_FOLDER;

/// Restarting this socket restarts the daemon too, and starts its sockets for TLS.
const RESTART: &str = "systemctl restart distrilock.socket";

/// The service, and the sockets that the package enables. A socket that is left would fail at each
/// boot. Unlike `disable`, a mask also holds against the `Wants=` of other units, and clients can
/// see it.
const OWN_UNITS: &str = "distrilock.service distrilock.socket distrilock-ws.socket distrilock-local.socket";

/// How the daemon has to run to serve all clients.
pub(super) struct DaemonNeeds<'a> {
    pub(super) directory: &'a Path,
    pub(super) port: &'a str,
    pub(super) rules: &'a RulesFile,
    pub(super) client_certificates: ClientCertificates,
}

/// What the packaged service needs for the new client: another option, its TLS ports, or a reload.
///
/// Unlike `for_reload`, this ignores `LoadCredential=`. With that, the reload it advises applies
/// the new access rules, but not an authority that was just made.
pub(super) fn for_service(service: &Service, needs: &DaemonNeeds<'_>) -> String {
    // The two differ only when a token needs certificates to become optional.
    if needs.client_certificates != service.client_certificates() {
        if service.has_option("--tls-client-auth") {
            return step("Change the daemon's --tls-client-auth to optional, and restart it", &[RESTART]);
        }
        // A variable of its own leaves the other options alone, above all the lock directory.
        let relax = format!("printf '\\n{CLIENT_AUTH_VARIABLE}=optional\\n' >>{DEFAULTS_FILE}");
        return step("Let the daemon accept tokens from clients without a certificate", &[&relax, RESTART]);
    }
    if !service.listens_with_tls {
        return step("Open the daemon's TLS ports", &[RESTART]);
    }
    reload_of_service()
}

fn reload_of_service() -> String {
    // A restart could end sessions over TLS. A plain reload fails if the service is not running, as
    // it is not until the first client has connected to its socket.
    step("Let the daemon read its files again", &["systemctl try-reload-or-restart distrilock"])
}

/// How the daemon that uses `directory` learns of changed files. If the packaged service does not
/// use it or cannot be inspected, the advice is general.
pub(super) fn for_reload(directory: &Path) -> String {
    match Service::using(directory) {
        Ok(Some(service)) if service.has_option("LoadCredential") => step(
            "systemd passes the daemon's files only at a start. Check that it passes crl.pem, if there is one, and restart",
            &[RESTART],
        ),
        Ok(Some(_)) => reload_of_service(),
        Ok(None) | Err(_) => step(
            "Let the daemon read its files again. Send it SIGHUP, or if it has a unit",
            &["systemctl reload distrilock"],
        ),
    }
}

/// What is left to do for a client's token if the packaged service reads other rules than those
/// that were edited. Returns nothing otherwise.
pub(super) fn for_other_rules(directory: &Path, client: &str) -> String {
    match Service::read(directory) {
        Ok(Some(service)) if service.other_rules().is_some() => step(
            "distrilock.service reads the rules that its --access names, and a token there stays valid. To revoke it",
            &[&format!("distrilock token revoke {} --access FILE", typed(Path::new(client)))],
        ),
        _ => String::new(),
    }
}

/// The command that copies renewed files to a host. Copying over the old ones keeps their owners
/// and modes there. It ends with a ping, so that the daemon sees the new certificate in use.
pub(super) fn copy_of_renewed(host: &str, files: &[PathBuf]) -> String {
    let files: Vec<String> = files.iter().map(|file| typed(file)).collect();
    let files = files.join(" ");
    let host = typed(Path::new(host));
    let (login, directory) = if Uid::effective().is_root() {
        (format!("root@{host}"), "/etc/distrilock/")
    } else {
        (host, ".config/distrilock/")
    };
    format!("scp {files} {login}:{directory} && ssh {login} distrilock ping")
}

/// The commands that start a daemon without systemd: a `mkdir` of the directories that it needs,
/// and its command line.
pub(super) fn for_daemon_by_hand(needs: &DaemonNeeds<'_>) -> String {
    // With --tls alone, the daemon would no longer listen where this host's programs look for it,
    // so the default addresses are spelled out.
    let mut line = format!("distrilockd --tls :{} --tcp 127.0.0.1:40800 --ws 127.0.0.1:40801", needs.port);
    let locks = typed(&lock_directory(needs.directory));
    let mut prepare = format!("mkdir -p {locks}");
    let is_default_directory = needs.directory == Path::new(DEFAULT_FOLDER);
    if is_default_directory && Uid::effective().is_root() {
        prepare += " /run/distrilock";
        line += " --tcp unix:/run/distrilock/distrilock.sock";
    } else {
        line += &format!(" --tcp unix:{}", typed(&needs.directory.join("distrilock.sock")));
    }
    // The daemon finds the files in the default directory by itself.
    if !is_default_directory {
        for (option, file) in [("--tls-cert", "cert.pem"), ("--tls-key", "key.pem"), ("--tls-client-ca", "ca.pem")] {
            line += &format!(" {option} {}", typed(&needs.directory.join(file)));
        }
        if needs.rules.exists() {
            line += &format!(" --access {}", typed(&needs.rules.path));
        }
    }
    if needs.client_certificates == ClientCertificates::Optional {
        line += " --tls-client-auth optional";
    }
    line += &format!(" -d {locks}");
    let start = step("Start the daemon in a second shell, and at every boot", &[&prepare, &line]);
    start + "If it already runs with these options, send it SIGHUP instead. If it runs with others, keep its -d.\n"
}

/// The daemon's `-d`. At boot, there is no `$HOME` from which it could derive a default.
fn lock_directory(tls_directory: &Path) -> PathBuf {
    let is_for_whole_host = tls_directory == Path::new(DEFAULT_FOLDER) && Uid::effective().is_root();
    match doctor::default_directory() {
        // A daemon has run here without the option, and its records must not be left behind.
        Some(default) if default.exists() => default,
        _ if is_for_whole_host => PathBuf::from("/var/lib/distrilock"),
        Some(default) => default,
        None => tls_directory.join("locks"),
    }
}

/// The steps that install a client's `directory` on `host`: for the whole host if we are root, and
/// otherwise for the user's own account there. `secret` is the name of the key or token file.
/// `host` needs no quoting, since `new_client::set_up` accepts only a host name or an address.
pub(super) fn for_client(directory: &Path, host: &str, secret: &str) -> String {
    let directory = typed(directory);
    let copy = format!("Copy the files to {host}");
    if !Uid::effective().is_root() {
        return step(&copy, &[&format!("ssh {host} mkdir -p .config && scp -rp {directory} {host}:.config/")]);
    }
    let mut steps = step(&copy, &[&format!("scp -rp {directory} root@{host}:/etc/")]);
    let turn_off = format!("ssh root@{host} systemctl mask --now {OWN_UNITS}");
    let why = "so that no job runs twice if these files are lost";
    steps += &step(&format!("If {host} has the package, turn off its own daemon, {why}"), &[&turn_off]);
    let share = format!("ssh root@{host} chown USER /etc/distrilock/{secret}");
    steps += &step("If jobs there run as USER, not as root", &[&share]);
    steps
}

pub(super) fn step(sentence: &str, commands: &[&str]) -> String {
    format!("{sentence}:\n    {}\n", commands.join("\n    "))
}
