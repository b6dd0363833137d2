//! [`TlsPaths`]: where the daemon's certificate and key are, and the authorities of its clients.
//! The first source that has a certificate is used:
//!
//! | source | certificate | key | authorities of clients |
//! |---|---|---|---|
//! | the command line | `--tls-cert` | `--tls-key` | none |
//! | systemd's credentials | `tls-cert` | `tls-key` | `tls-client-ca`, if it exists |
//! | [`DEFAULT_FOLDER`] | `cert.pem` | `key.pem` | `ca.pem`, if it exists |
//!
//! `--tls-client-ca` overrides the last column. Revocation lists are looked for next to the
//! authorities: in `tls-client-crl` next to `tls-client-ca`, and otherwise in `crl.pem`.

use std::env;
use std::path::{Path, PathBuf};

use libsystemd::credentials::CredentialsLoader;

use super::error::TlsError;
use crate::base::links;
use crate::settings::{ClientCertificates, Settings};

/// Where they are if neither the command line nor systemd says so.
pub(crate) const DEFAULT_FOLDER: &str = "/etc/distrilock/tls";

/// Files in PEM form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TlsPaths {
    /// The certificate, and those between it and the authority that clients know.
    pub certificate: PathBuf,
    /// Its key.
    pub key: PathBuf,
    /// How clients are checked; `None` if they are not asked for certificates.
    pub clients: Option<ClientAuthorities>,
    /// The certificates that these authorities have revoked.
    pub revoked: Option<PathBuf>,
    /// The file beside the certificate that has the authorities if `--tls-client-ca` names none. It
    /// need not exist yet. `None` if the certificate was named on the command line.
    default_authorities: Option<PathBuf>,
}

/// The authorities from which the certificates of clients have to come.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClientAuthorities {
    pub file: PathBuf,
    /// Whether every client needs a certificate.
    pub demand: ClientCertificates,
}

impl TlsPaths {
    /// Those of the command line; or systemd's credentials (systemd.exec(5), LoadCredential=); or
    /// those in [`DEFAULT_FOLDER`].
    ///
    /// # Errors
    /// If clients are to have certificates, and nothing says from whom.
    pub(crate) fn from_settings(settings: &Settings) -> Result<Self, TlsError> {
        // libsystemd ignores a path that is not UTF-8, so the variable is read directly as well.
        // Otherwise the authorities in such a directory would be missed.
        let directory =
            CredentialsLoader::path_from_env().or_else(|| env::var_os("CREDENTIALS_DIRECTORY").map(PathBuf::from));
        let credential = directory.map(|directory| directory.join("tls-cert")).filter(|path| is_there(path));
        // The command line accepts `--tls-cert` and `--tls-key` only together.
        let (certificate, key, default_authorities) = match (&settings.tls_cert, &settings.tls_key, credential) {
            (Some(certificate), Some(key), _) => (certificate.clone(), key.clone(), None),
            (_, _, Some(certificate)) => {
                let key = certificate.with_file_name("tls-key");
                let authorities = certificate.with_file_name("tls-client-ca");
                (certificate, key, Some(authorities))
            }
            _ => {
                let default = Path::new(DEFAULT_FOLDER);
                (default.join("cert.pem"), default.join("key.pem"), Some(default.join("ca.pem")))
            }
        };
        let authorities =
            settings.tls_client_ca.clone().or_else(|| default_authorities.clone().filter(|path| is_meant(path)));
        let clients = match (authorities, settings.tls_client_auth) {
            (Some(file), demand) => {
                Some(ClientAuthorities { file, demand: demand.unwrap_or(ClientCertificates::Required) })
            }
            (None, Some(_)) => return Err(TlsError::NoAuthorities),
            (None, None) => None,
        };
        let mut paths = Self { certificate, key, clients, revoked: None, default_authorities };
        paths.find_added_files();
        Ok(paths)
    }

    /// Picks up files of authorities and revocation lists that were added since the last call. A
    /// known path is kept even if its file is gone, so that a reload fails and the old contents
    /// stay in force. Otherwise clients would need no certificate any more, or could use one that
    /// was revoked.
    pub(crate) fn find_added_files(&mut self) {
        if self.clients.is_none() {
            let added = self.default_authorities.clone().filter(|path| is_meant(path));
            // `Required` is the default, and `of` has refused `--tls-client-auth` without
            // authorities.
            self.clients = added.map(|file| ClientAuthorities { file, demand: ClientCertificates::Required });
        }
        if self.revoked.is_none()
            && let Some(ClientAuthorities { file: authorities, .. }) = &self.clients
        {
            let name = if authorities.ends_with("tls-client-ca") { "tls-client-crl" } else { "crl.pem" };
            let lists = authorities.with_file_name(name);
            // A link may be made before the first revocation, but not into a missing directory.
            if is_there(&lists) || links::leads_to_missing_directory(&lists) {
                self.revoked = Some(lists);
            }
        }
    }

    /// These paths without the file of revocation lists, if that is known but gone.
    pub(super) fn without_deleted_lists(&self) -> Option<Self> {
        if is_there(self.revoked.as_ref()?) { None } else { Some(Self { revoked: None, ..self.clone() }) }
    }

    #[must_use]
    pub(crate) fn has_certificate(&self) -> bool {
        is_there(&self.certificate)
    }
}

/// If the check fails, the file counts as there: reading it reports the error.
fn is_there(path: &Path) -> bool {
    path.try_exists().unwrap_or(true)
}

/// A link to the authorities counts even without its target, or clients would need no certificate.
fn is_meant(authorities: &Path) -> bool {
    authorities.is_symlink() || is_there(authorities)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_to_missing_files_admit_no_more_clients() {
        let directory = tempfile::tempdir().unwrap();
        let file = |name: &str| directory.path().join(name);
        let mut paths = TlsPaths {
            certificate: file("cert.pem"),
            key: file("key.pem"),
            clients: None,
            revoked: None,
            default_authorities: Some(file("ca.pem")),
        };
        paths.find_added_files();
        assert_eq!(paths.clients, None);
        std::os::unix::fs::symlink("missing", file("ca.pem")).unwrap();
        paths.find_added_files();
        let required = ClientAuthorities { file: file("ca.pem"), demand: ClientCertificates::Required };
        assert_eq!(paths.clients, Some(required));

        std::os::unix::fs::symlink("away/crl.pem", file("crl.pem")).unwrap();
        let mut early = paths.clone();
        paths.find_added_files();
        assert_eq!(paths.revoked, Some(file("crl.pem")));
        std::fs::create_dir(file("away")).unwrap();
        early.find_added_files();
        assert_eq!(early.revoked, None);
    }
}
