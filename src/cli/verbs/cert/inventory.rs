//! [`Inventory`]: the certificates in an authority's directory, and which of them are revoked.

use std::fs;
use std::io;
use std::path::Path;

use rustls::pki_types::CertificateDer;

use super::authorities::{Authorities, Standing};
use super::certificates::read_certificate;
use super::client_certificate::OTHER_FILES;
use super::error::CertError;
use super::files::{self, CLIENTS, TOKEN_FILE};
use crate::cli::text::output::{escaped, message};
use crate::tls::{self, Validity, pem};

pub(super) struct Issued {
    /// The name of its file, without `.pem`.
    pub(super) name: String,
    pub(super) certificate: CertificateDer<'static>,
    pub(super) standing: Standing,
    /// The certificate's validity, or its authority's if that ends earlier.
    pub(super) validity: Validity,
}

pub(super) struct Inventory {
    pub(super) authorities: Authorities,
    pub(super) daemon: Option<Issued>,
    /// In the order of their file names, including `.pem`.
    pub(super) clients: Vec<Issued>,
}

impl Inventory {
    /// Reads the directory. One that does not exist has nothing. A damaged certificate of a client
    /// is left out with a warning, so that the other clients can still be listed and renewed.
    pub(super) fn read(directory: &Path) -> Result<Self, CertError> {
        let names = names_in(directory)?;
        let mut inventory = Self { authorities: Authorities::read(directory)?, daemon: None, clients: Vec::new() };
        if names.iter().any(|name| name == "cert.pem") {
            let certificate = read_certificate(&directory.join("cert.pem"))?;
            inventory.daemon = inventory.judge("cert", certificate);
        }
        for name in names.iter().filter_map(|name| name.strip_suffix(".pem")) {
            if OTHER_FILES.contains(&name) {
                continue;
            }
            let path = directory.join(format!("{name}.pem"));
            let file = files::read(&path)?;
            match pem::certificates(&file) {
                Ok(chain) => match chain.into_iter().next().and_then(|first| inventory.judge(name, first)) {
                    Some(client) => inventory.clients.push(client),
                    None => warn_of_omission(&CertError::Damaged(path)),
                },
                Err(error) if is_damaged_certificate(&path, &file) => warn_of_omission(&CertError::Pem { path, error }),
                // Other files may end in .pem too, such as keys and requests.
                Err(_) => {}
            }
        }
        Ok(inventory)
    }

    /// Returns `None` if the certificate is damaged.
    fn judge(&self, name: &str, certificate: CertificateDer<'static>) -> Option<Issued> {
        let own = Validity::from_certificate(&certificate)?;
        let chain = std::slice::from_ref(&certificate);
        let validity = own.within(tls::validity_of_authority(chain, &self.authorities.certificates));
        let standing = self.authorities.standing_of(&certificate);
        Some(Issued { name: name.to_owned(), certificate, standing, validity })
    }
}

/// Whether a file that yields no certificate was meant to have one.
fn is_damaged_certificate(path: &Path, file: &[u8]) -> bool {
    if file.is_empty() {
        // Both files may have been made beforehand, to give the real ones their owner and mode.
        return fs::metadata(path.with_extension("key")).is_ok_and(|key| key.len() > 0);
    }
    // A file whose certificate is commented out has the marker too, but can be read.
    String::from_utf8_lossy(file).contains("-----BEGIN CERTIFICATE-----")
        && pem::Contents::read(file, "certificate").is_err()
}

fn warn_of_omission(error: &CertError) {
    message(&format!("warning: a certificate is left out: {}", escaped(&error.to_string())));
}

/// The hosts for which `--daemon` has made a directory with a token.
pub(super) fn hosts_with_token(directory: &Path) -> Result<Vec<String>, CertError> {
    let mut hosts = names_in(&directory.join(CLIENTS))?;
    hosts.retain(|host| files::directory_of_client(directory, host).join(TOKEN_FILE).exists());
    Ok(hosts)
}

pub(super) fn has_host_with_token(directory: &Path) -> bool {
    hosts_with_token(directory).is_ok_and(|hosts| !hosts.is_empty())
}

/// The names in a directory, sorted. Those that are not UTF-8 are not ours.
pub(super) fn names_in(directory: &Path) -> Result<Vec<String>, CertError> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(CertError::file("list", directory))?,
    };
    let mut names = Vec::new();
    for entry in entries {
        names.extend(entry.map_err(CertError::file("list", directory))?.file_name().into_string().ok());
    }
    names.sort();
    Ok(names)
}
