//! What the user has to do for a new client: sentences, each with its commands indented below it.

use std::path::Path;

use nix::unistd::Uid;

use super::rules_file::RulesFile;
use super::service::{DEFAULTS_FILE, Service};
use crate::cli::text::output::escaped;
use crate::settings::{CLIENT_AUTH_VARIABLE, ClientCertificates};
use crate::tls::DEFAULT_FOLDER;
use distrilock_client::shell;

/// How the daemon has to run to serve all clients.
pub(super) struct DaemonNeeds<'a> {
    pub(super) directory: &'a Path,
    pub(super) port: &'a str,
    pub(super) rules: &'a RulesFile,
    pub(super) client_certificates: ClientCertificates,
}

pub(super) fn for_service(service: &Service, needs: &DaemonNeeds<'_>) -> String {
    const RESTART: &str = "systemctl restart distrilock.socket";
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
    // A restart could end sessions over TLS. A plain reload fails if no client has started it yet.
    step("Let the daemon read its files again", &["systemctl try-reload-or-restart distrilock"])
}

pub(super) fn for_daemon_by_hand(needs: &DaemonNeeds<'_>) -> String {
    // With --tls alone, the daemon would no longer listen where this host's programs look for it.
    let mut line = format!("distrilockd --tls :{} --tcp 127.0.0.1:40800 --ws 127.0.0.1:40801", needs.port);
    let mut commands = Vec::new();
    let is_default_folder = needs.directory == Path::new(DEFAULT_FOLDER);
    if is_default_folder && Uid::effective().is_root() {
        commands.push("mkdir -p /run/distrilock");
        line += " --tcp unix:/run/distrilock/distrilock.sock";
    } else {
        line += &format!(" --tcp unix:{}", typed(&needs.directory.join("distrilock.sock")));
    }
    if !is_default_folder {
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
    commands.push(&line);
    let start = step("Start the daemon in a second shell, and at every boot", &commands);
    start + "If it already runs with these options, send it SIGHUP instead. If it runs with others, keep its -d.\n"
}

/// Root sets up the whole host, and another user their own account there.
pub(super) fn for_client(folder: &Path, host: &str, secret: &str) -> String {
    let folder = typed(folder);
    let copy = format!("Copy the files to {host}");
    if !Uid::effective().is_root() {
        return step(&copy, &[&format!("ssh {host} mkdir -p .config && scp -rp {folder} {host}:.config/")]);
    }
    let mut steps = step(&copy, &[&format!("scp -rp {folder} root@{host}:/etc/")]);
    let share = format!("ssh root@{host} chown USER /etc/distrilock/{secret}");
    steps += &step("If jobs there run as USER, not as root", &[&share]);
    steps
}

fn step(sentence: &str, commands: &[&str]) -> String {
    format!("{sentence}:\n    {}\n", commands.join("\n    "))
}

fn typed(path: &Path) -> String {
    escaped(&shell::word(&path.to_string_lossy()))
}
