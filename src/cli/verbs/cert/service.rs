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

/// The variable from which the packaged `ExecStart=` takes the daemon's options.
const OPTIONS_VARIABLE: &str = "DISTRILOCKD_OPTIONS";

/// With one of these, the daemon may not read the files that we write. Their values are not
/// checked, so one that names the default file is refused too.
const OPTIONS_FOR_OTHER_FILES: [&str; 3] = ["--access", "--tls-cert", "--tls-client-ca"];

pub(super) struct Service {
    /// The words of its unit and its TLS socket, of their drop-ins, and of [`DEFAULTS_FILE`],
    /// without the command lines and options that are overridden.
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
        Ok(Some(Self {
            words: words_in_force(&units, &defaults),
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

/// The files are not parsed, only split into words: an option's value is the word after it.
///
/// The service has one command line, the last (systemd.service(5)). The last assignment of a
/// variable counts, and `EnvironmentFile=` overrides `Environment=` (systemd.exec(5)).
fn words_in_force(units: &str, defaults: &str) -> Vec<String> {
    let mut lines: Vec<&str> = units.lines().chain(defaults.lines()).collect();
    lines.retain(|line| !line.trim_start().starts_with(['#', ';']));
    let joined = lines.join("\n").replace("\\\n", " ");
    let settings: Vec<Vec<&str>> = joined.lines().map(words_of).collect();

    let command = settings.iter().rfind(|setting| is_command(setting));
    let options = settings.iter().rfind(|setting| sets_options(setting));
    let may_use_options = command.is_none_or(|command| may_use_options(command));
    // After an empty `EnvironmentFile=`, the defaults file may override nothing.
    let may_skip_defaults = settings.iter().any(|setting| *setting == ["EnvironmentFile"]);

    let mut words = Vec::new();
    for setting in &settings {
        let is_in_force = if is_command(setting) {
            Some(setting) == command
        } else if sets_options(setting) {
            may_use_options && (Some(setting) == options || may_skip_defaults)
        } else {
            true
        };
        // One line can set both variables, and a later one may override only the options.
        if is_in_force || setting.contains(&CLIENT_AUTH_VARIABLE) {
            words.extend(setting.iter().copied().map(str::to_owned));
        }
    }
    words
}

fn words_of(line: &str) -> Vec<&str> {
    line.split([' ', '\t', '=', '"', '\'']).filter(|word| !word.is_empty()).collect()
}

fn is_command(setting: &[&str]) -> bool {
    matches!(setting, ["ExecStart", ..])
}

fn sets_options(setting: &[&str]) -> bool {
    matches!(setting, [OPTIONS_VARIABLE, ..] | ["Environment", OPTIONS_VARIABLE, ..])
}

/// A wrapper around the daemon may read the variable itself.
fn may_use_options(command: &[&str]) -> bool {
    let has_wrapper = command.get(1) != Some(&"/usr/sbin/distrilockd");
    has_wrapper || command.iter().any(|word| word.contains(OPTIONS_VARIABLE))
}

/// Whether the value of a `LoadCredential=` overrides a certificate in the default directory.
fn is_credential_from_elsewhere(value: &str) -> bool {
    match value.split_once(':') {
        Some(("tls-cert" | "tls-client-ca", file)) => !Path::new(file).starts_with(DEFAULT_FOLDER),
        _ => false,
    }
}

pub(super) fn systemctl(arguments: &[&str]) -> Option<String> {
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

    /// A drop-in and the defaults file change the packaged unit in the usual ways.
    #[test]
    fn rules_of_an_overridden_setting_do_not_count() {
        let in_variable = "DISTRILOCKD_OPTIONS=\"--access /a\"";
        let in_environment = "Environment=\"DISTRILOCKD_OPTIONS=--access /b\"";
        let in_command = "ExecStart=\nExecStart=/usr/sbin/distrilockd \\\n  --access=/c";
        let plain_command = "ExecStart=\nExecStart=/usr/sbin/distrilockd";
        let cases = [
            ("", in_variable, Some("/a")),
            ("", "DISTRILOCKD_OPTIONS=\"--log debug\n  --access /a\"", Some("/a")),
            ("", &format!("{in_variable}\n#DISTRILOCKD_OPTIONS="), Some("/a")),
            ("", &format!("{in_variable}\nDISTRILOCKD_OPTIONS="), None),
            (in_environment, "", Some("/b")),
            (in_environment, "DISTRILOCKD_OPTIONS=--open", None),
            (&format!("EnvironmentFile=\n{in_environment}"), "DISTRILOCKD_OPTIONS=--open", Some("/b")),
            (in_command, in_variable, Some("/c")),
            (&format!("{in_command}\n{plain_command}"), "", None),
            (plain_command, in_variable, None),
            ("ExecStart=\nExecStart=/usr/local/bin/wrapper", in_variable, Some("/a")),
        ];
        for (drop_in, defaults, rules) in cases {
            let units = format!("{}{drop_in}", include_str!("../../../../systemd/distrilock.service"));
            let service = Service { words: words_in_force(&units, defaults), listens_with_tls: true };
            assert_eq!(service.other_rules(), rules.map(Path::new), "{drop_in:?} and {defaults:?}");
        }
    }
}
