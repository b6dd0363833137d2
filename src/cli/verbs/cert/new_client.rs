//! `cert client --daemon` and `token --daemon`, run on the daemon's host: they make all that a new
//! client host needs (docs/one-daemon.md). That is a directory to copy there, an entry in the
//! access rules, and the first time also an authority and the daemon's certificate.
//!
//! The checks come before the first file is written. Only a missing or wrong `ca.key` shows later,
//! when a certificate is signed, and the rules may have been written by then. The daemon is never
//! restarted or relaxed from here: the user does that, with the commands that are printed.

use std::path::Path;

use nix::unistd::Uid;
use rustls::pki_types::ServerName;

use super::certificates;
use super::client_certificate;
use super::error::CertError;
use super::files::{self, CLIENTS, TOKEN_FILE, shown};
use super::inventory;
use super::lock::Lock;
use super::next_steps::{self, DaemonNeeds};
use super::rules_file::RulesFile;
use super::service::Service;
use crate::base::host::own_names;
use crate::settings::ClientCertificates;
use distrilock_client::Server;

#[derive(Clone, Copy)]
pub(super) enum Credential<'a> {
    Certificate,
    Token(&'a str),
}

impl Credential<'_> {
    /// The name of the secret file in the client's directory.
    fn file(self) -> &'static str {
        match self {
            Self::Certificate => "client.key",
            Self::Token(_) => TOKEN_FILE,
        }
    }
}

struct Address {
    server: Server,
    host: String,
    port: String,
}

impl Address {
    fn parse(text: &str) -> Option<Self> {
        let server: Server = format!("tls://{}", text.strip_prefix("tls://").unwrap_or(text)).parse().ok()?;
        let Server::Tls(host_and_port) = server.clone() else { return None };
        let (host, port) = host_and_port.rsplit_once(':')?;
        let host = host.trim_matches(['[', ']']);
        ServerName::try_from(host).ok()?;
        Some(Self { server, host: host.to_owned(), port: port.to_owned() })
    }
}

/// Sets up the client on the host `name`. Returns what was made, and what to do next.
pub(super) fn set_up(
    directory: &Path,
    name: &str,
    daemon: &str,
    credential: Credential<'_>,
) -> Result<String, CertError> {
    let address = Address::parse(daemon).ok_or_else(|| {
        CertError::Name(format!(
            "{daemon:?} is no host: --daemon takes the name by which clients reach this host, as HOST or HOST:PORT"
        ))
    })?;
    if ServerName::try_from(name).is_err() {
        return Err(CertError::Name(format!("{name:?} is no host: with --daemon, NAME is the client's host name")));
    }
    let directory = &files::absolute(directory)?;
    let (certificate, _) = client_certificate::files_of_client(directory, name)?;
    files::create_public_directory(directory)?;
    files::create_private_directory(&directory.join(CLIENTS))?;
    let _lock = Lock::on_directory(directory)?;

    let service = Service::using(directory)?;
    let mut rules = RulesFile::edit(RulesFile::path_for(directory))?;
    // Without `ca.key`, the authority is yet to be made, or it cannot sign here. A token needs no
    // signature if the daemon has its certificate.
    if directory.join("ca.key").exists() {
        certificates::check_authority(directory, &certificates::read_certificate(&directory.join("ca.pem"))?)?;
    }
    let daemon_has_certificate = directory.join("cert.pem").exists();
    if daemon_has_certificate {
        certificates::check_host(directory, &address.host)?;
    }
    let so_far = certificates_so_far(directory, service.as_ref());
    // This changes the rules only in memory.
    let client_certificates = match credential {
        Credential::Certificate => {
            client_certificate::previous_certificate(&certificate)?;
            admit_certificate(&mut rules, name, &certificate)?;
            so_far
        }
        Credential::Token(token) => {
            rules.check_is_in_reach(directory)?;
            check_tokens_are_safe(&rules, service.as_ref(), so_far)?;
            rules.add_token(name, token)?;
            // A client with a token has no certificate.
            ClientCertificates::Optional
        }
    };

    // All checks have passed. Write the files, and then say what is left to do.
    let mut report = String::new();
    if !daemon_has_certificate {
        if matches!(credential, Credential::Token(_)) {
            report += "TLS keeps the token secret on the network, so the daemon needs a certificate.\n";
        }
        report += &make_daemon_certificate(directory, &address.host)?;
    }
    report += &rules.write()?;
    let client_directory = files::directory_of_client(directory, name);
    report += &write_client_files(directory, &client_directory, name, &address.server, credential)?;

    let needs = DaemonNeeds { directory, port: &address.port, rules: &rules, client_certificates };
    report += &match &service {
        Some(service) => next_steps::for_service(service, &needs),
        None => next_steps::for_daemon_by_hand(&needs),
    };
    if own_names().iter().chain([&address.host]).any(|own| own.eq_ignore_ascii_case(name)) {
        // If the daemon's own host used this client.toml, root could no longer administer the
        // daemon, and other users could not connect.
        report += &format!("{name} is the daemon's own host. Copy nothing: its programs need no credentials.\n");
    } else {
        report += &next_steps::for_client(&client_directory, name, credential.file());
    }
    Ok(report)
}

/// Whether the daemon demands a certificate of its clients so far. Without a service to inspect, an
/// earlier client with a token shows that it does not.
fn certificates_so_far(directory: &Path, service: Option<&Service>) -> ClientCertificates {
    match service {
        Some(service) => service.client_certificates(),
        None if inventory::has_host_with_token(directory) => ClientCertificates::Optional,
        None => ClientCertificates::Required,
    }
}

/// Lets a new client lock. If the file `certificate` exists, the client is known, and the rules
/// stay as they are. If the administrator has taken its rights away, that only causes a warning.
fn admit_certificate(rules: &mut RulesFile, name: &str, certificate: &Path) -> Result<(), CertError> {
    if certificate.exists() { rules.check_may_lock(&format!("cert:{name}")) } else { rules.add_certificate(name) }
}

/// A token needs access rules, and a daemon that accepts clients without a certificate. Fails if
/// one of these changes would shut out present clients, or give strangers rights.
fn check_tokens_are_safe(
    rules: &RulesFile,
    service: Option<&Service>,
    so_far: ClientCertificates,
) -> Result<(), CertError> {
    // The first rules would shut out the clients that `--open` has admitted so far.
    if !rules.exists() && service.is_some_and(|service| service.has_option("--open")) {
        return Err(CertError::Open);
    }
    if so_far == ClientCertificates::Required {
        rules.check_closed_to_strangers()?;
    }
    Ok(())
}

fn make_daemon_certificate(directory: &Path, host: &str) -> Result<String, CertError> {
    let mut report = String::new();
    if !directory.join("ca.pem").exists() {
        certificates::make_authority(directory)?;
        report += &format!("Made a certificate authority in {}.\n", shown(directory));
    }
    let until = certificates::sign_host(directory, &[host.to_owned()])?;
    Ok(format!("{report}Made the daemon's certificate for {host}, valid until {until}.\n"))
}

/// Fills the directory that the client's host gets. Its modes are those that it needs there; here,
/// the private directory above it protects it.
fn write_client_files(
    directory: &Path,
    client_directory: &Path,
    name: &str,
    server: &Server,
    credential: Credential<'_>,
) -> Result<String, CertError> {
    // The host may have been set up with the other kind of credential before. Remove those files;
    // that credential itself stays valid until it is revoked.
    let of_other_kind: &[&str] = match credential {
        Credential::Certificate => &[TOKEN_FILE],
        Credential::Token(_) => &["client.pem", "client.key"],
    };
    for path in of_other_kind.iter().map(|file| client_directory.join(file)) {
        files::remove(&path)?;
    }
    // Every user has to see client.toml, or their jobs would ask a local daemon instead.
    files::create_public_directory(client_directory)?;
    files::update_public(&client_directory.join("ca.pem"), files::read(&directory.join("ca.pem"))?)?;
    // Root's file has the group root, so it may be readable for its group, and a later chgrp is
    // enough to share it. Another user's group may include everybody.
    let secret_mode = if Uid::effective().is_root() { 0o640 } else { 0o600 };
    let secret = client_directory.join(credential.file());
    let mut settings = format!("server = \"{server}\"\nca = \"ca.pem\"\n");
    let report = match credential {
        Credential::Certificate => {
            let until = client_certificate::sign_client(directory, name)?;
            let (certificate, key) = client_certificate::files_of_client(directory, name)?;
            files::update_public(&client_directory.join("client.pem"), files::read(&certificate)?)?;
            files::update_secret(&secret, files::read(&key)?, secret_mode)?;
            settings += "cert = \"client.pem\"\nkey = \"client.key\"\n";
            format!("Made client.toml and a certificate for {name}, valid until {until}.\n")
        }
        Credential::Token(token) => {
            files::update_secret(&secret, format!("{token}\n"), secret_mode)?;
            settings += &format!("token_file = \"{TOKEN_FILE}\"\n");
            format!("Made client.toml and a token for {name}.\n")
        }
    };
    files::update_public(&client_directory.join("client.toml"), settings)?;
    Ok(report)
}
