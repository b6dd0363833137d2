//! [`Service`]: finds out how the packaged `distrilock.service` is configured, as far as that
//! matters for setting up a new client.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::process::Command;

use super::error::CertError;
use crate::access::DEFAULT_FILE;
use crate::settings::{CLIENT_AUTH_VARIABLE, ClientCertificates};
use crate::tls::DEFAULT_FOLDER;

/// The service's `EnvironmentFile=`.
pub(super) const DEFAULTS_FILE: &str = "/etc/default/distrilock";

/// With one of these, the daemon may not read the files that we write. Their values are not
/// checked, so one that names the default file is refused too.
const OPTIONS_FOR_OTHER_FILES: [&str; 3] = ["--access", "--tls-cert", "--tls-client-ca"];

pub(super) struct Service {
    /// The words of its unit and its TLS socket, of their drop-ins, and of [`DEFAULTS_FILE`].
    words: Vec<String>,
    pub(super) listens_with_tls: bool,
}

impl Service {
    /// Returns the service, if systemd has it and `directory` is where it looks for its
    /// certificate. Fails if the service is configured to read other files than those that we
    /// write.
    pub(super) fn using(directory: &Path) -> Result<Option<Self>, CertError> {
        let Some(service) = Self::read(directory)? else { return Ok(None) };
        if service.words.iter().any(|word| is_credential_from_elsewhere(word)) {
            return Err(CertError::OtherFiles("LoadCredential="));
        }
        match OPTIONS_FOR_OTHER_FILES.into_iter().find(|option| service.has_option(option)) {
            Some(option) => Err(CertError::OtherFiles(option)),
            None => Ok(Some(service)),
        }
    }

    /// Like [`Self::using`], whichever files the service reads.
    pub(super) fn read(directory: &Path) -> Result<Option<Self>, CertError> {
        // The test of sd_booted(3).
        if directory != Path::new(DEFAULT_FOLDER) || !Path::new("/run/systemd/system").exists() {
            return Ok(None);
        }
        let Some(units) = systemctl(&["cat", "distrilock-tls.socket", "distrilock.service"]) else { return Ok(None) };
        let defaults = match fs::read(DEFAULTS_FILE) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            read => read.map_err(CertError::file("read", Path::new(DEFAULTS_FILE)))?,
        };
        let defaults = String::from_utf8_lossy(&defaults);
        // The files are not parsed, only split into words: an option's value is the word after it.
        let lines = units.lines().chain(defaults.lines()).filter(|line| !line.trim_start().starts_with(['#', ';']));
        let words = lines.flat_map(|line| line.split([' ', '\t', '=', '"', '\''])).filter(|word| !word.is_empty());
        Ok(Some(Self {
            words: words.map(str::to_owned).collect(),
            listens_with_tls: systemctl(&["is-active", "distrilock-tls.socket"]).is_some(),
        }))
    }

    /// The file that `--access` names, unless it is the one that these commands edit.
    pub(super) fn other_rules(&self) -> Option<&Path> {
        self.value_of("--access").filter(|file| *file != DEFAULT_FILE).map(Path::new)
    }

    /// The word after the last `name`.
    fn value_of(&self, name: &str) -> Option<&str> {
        self.words.windows(2).rfind(|pair| pair[0] == name).map(|pair| pair[1].as_str())
    }

    pub(super) fn has_option(&self, option: &str) -> bool {
        self.words.iter().any(|word| word == option)
    }

    /// Whether the daemon demands a certificate. The option overrides the variable, and of several
    /// settings the last one counts.
    pub(super) fn client_certificates(&self) -> ClientCertificates {
        match self.value_of("--tls-client-auth").or_else(|| self.value_of(CLIENT_AUTH_VARIABLE)) {
            Some("optional") => ClientCertificates::Optional,
            _ => ClientCertificates::Required,
        }
    }
}

/// Whether the value of a `LoadCredential=` overrides a certificate in the default directory.
fn is_credential_from_elsewhere(value: &str) -> bool {
    match value.split_once(':') {
        Some(("tls-cert" | "tls-client-ca", file)) => !Path::new(file).starts_with(DEFAULT_FOLDER),
        _ => false,
    }
}

fn systemctl(arguments: &[&str]) -> Option<String> {
    let output = Command::new("systemctl").args(arguments).output().ok()?;
    if output.status.success() { Some(String::from_utf8_lossy(&output.stdout).into_owned()) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The shipped drop-in passes the default files, which is as good as none.
    #[test]
    fn only_credentials_from_other_directories_count() {
        assert!(is_credential_from_elsewhere("tls-cert:/etc/ssl/locks.pem"));
        assert!(!is_credential_from_elsewhere("tls-cert:/etc/distrilock/tls/cert.pem"));
    }

    #[test]
    fn only_rules_in_another_file_count() {
        let service =
            |line: &str| Service { words: line.split(' ').map(str::to_owned).collect(), listens_with_tls: true };
        assert!(service("distrilockd --access /etc/locks.toml").other_rules().is_some());
        assert!(service("distrilockd --access /etc/distrilock/access.toml").other_rules().is_none());
        assert!(service("distrilockd").other_rules().is_none());
    }
}
