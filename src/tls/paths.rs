//! [`TlsPaths`]: where the daemon's certificate and key are, and the authorities of its clients.

use std::env;
use std::path::{Path, PathBuf};

use libsystemd::credentials::CredentialsLoader;

use super::error::TlsError;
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
    /// The authorities from which certificates of clients have to come, and whether every client
    /// needs one.
    pub clients: Option<(PathBuf, ClientCertificates)>,
    /// The certificates that these authorities have revoked.
    pub revoked: Option<PathBuf>,
    /// The file beside the certificate that has the authorities if `--tls-client-ca` names none. It
    /// need not exist yet. `None` if the certificate was named on the command line.
    beside: Option<PathBuf>,
}

impl TlsPaths {
    /// Those of the command line; or systemd's credentials (systemd.exec(5), LoadCredential=); or
    /// those in [`DEFAULT_FOLDER`].
    ///
    /// # Errors
    /// If clients are to have certificates, and nothing says from whom.
    pub(crate) fn of(settings: &Settings) -> Result<Self, TlsError> {
        // libsystemd ignores a path that is not UTF-8, and with it the authorities of clients.
        let directory =
            CredentialsLoader::path_from_env().or_else(|| env::var_os("CREDENTIALS_DIRECTORY").map(PathBuf::from));
        let credential = directory.map(|directory| directory.join("tls-cert")).filter(|path| is_there(path));
        let (certificate, key, beside) = match (&settings.tls_cert, &settings.tls_key, credential) {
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
        let authorities = settings.tls_client_ca.clone().or_else(|| beside.clone().filter(|path| is_there(path)));
        let clients = match (authorities, settings.tls_client_auth) {
            (Some(authorities), demand) => Some((authorities, demand.unwrap_or(ClientCertificates::Required))),
            (None, Some(_)) => return Err(TlsError::NoAuthorities),
            (None, None) => None,
        };
        let mut paths = Self { certificate, key, clients, revoked: None, beside };
        paths.find_added_files();
        Ok(paths)
    }

    /// Picks up authorities and revocation lists that were added since. Known ones stay in force
    /// even if the file is gone: otherwise clients would need no certificate any more, or could use
    /// one that was revoked.
    pub(super) fn find_added_files(&mut self) {
        if self.clients.is_none() {
            let added = self.beside.clone().filter(|path| is_there(path));
            self.clients = added.map(|path| (path, ClientCertificates::Required));
        }
        if self.revoked.is_none()
            && let Some((authorities, _)) = &self.clients
        {
            let name = if authorities.ends_with("tls-client-ca") { "tls-client-crl" } else { "crl.pem" };
            self.revoked = Some(authorities.with_file_name(name)).filter(|path| is_there(path));
        }
    }

    /// Whether there is a certificate.
    #[must_use]
    pub(crate) fn has_certificate(&self) -> bool {
        is_there(&self.certificate)
    }
}

/// If the check fails, the file counts as there: reading it reports the error.
fn is_there(path: &Path) -> bool {
    path.try_exists().unwrap_or(true)
}
