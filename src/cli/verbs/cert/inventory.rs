//! [`Inventory`]: the certificates in an authority's directory, and which of them are revoked.

use std::fs;
use std::io;
use std::path::Path;

use rustls::pki_types::CertificateDer;

use super::certificates::read_certificate;
use super::damaged_list;
use super::error::CertError;
use super::files::{self, CLIENTS, TOKEN_FILE};
use crate::tls::pem::{self, Contents};
use crate::tls::{self, Validity};

/// The files in the directory that are not a client's certificate.
const OTHER_FILES: [&str; 4] = ["ca", "cert", "crl", "key"];

/// What the authorities in `ca.pem` say of a certificate, whatever its dates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Standing {
    /// The first of them, whose key is `ca.key`, has signed it.
    Ours,
    /// Another one of them has.
    OfOtherAuthority,
    Revoked,
    /// None of them has signed it directly, or it is not valid as a client's certificate.
    Unknown,
}

/// A certificate in the directory.
pub(super) struct Issued {
    /// The name of its file, without `.pem`.
    pub(super) name: String,
    pub(super) certificate: CertificateDer<'static>,
    pub(super) standing: Standing,
    /// The certificate's validity, or its authority's if that ends earlier.
    pub(super) validity: Validity,
}

/// What an authority's directory has.
#[derive(Default)]
pub(super) struct Inventory {
    /// The certificates in `ca.pem`.
    pub(super) authorities: Vec<CertificateDer<'static>>,
    pub(super) daemon: Option<Issued>,
    /// In the order of their file names, including `.pem`.
    pub(super) clients: Vec<Issued>,
}

impl Inventory {
    /// Reads the directory. One that does not exist has nothing.
    pub(super) fn read(directory: &Path) -> Result<Self, CertError> {
        let names = names_in(directory)?;
        let has = |file: &str| names.iter().any(|name| name == file);
        let mut inventory = Self::default();
        let mut lists = Vec::new();
        if has("ca.pem") {
            let found = contents(&directory.join("ca.pem"), "certificate")?;
            inventory.authorities = found.certificates;
            lists = found.revocation_lists;
        }
        if has("crl.pem") {
            lists.extend(contents(&directory.join("crl.pem"), "revocation list")?.revocation_lists);
            damaged_list::warn_if_any(directory);
        }
        // The revoked serial numbers of each authority, in the order of `authorities`.
        let mut revoked = Vec::new();
        for authority in &inventory.authorities {
            let entries = lists.iter().filter_map(|list| tls::revoked_by(authority, list)).flatten();
            revoked.push(entries.map(|(serial, _)| serial).collect());
        }
        if has("cert.pem") {
            let certificate = read_certificate(&directory.join("cert.pem"))?;
            inventory.daemon = inventory.judge("cert", certificate, &revoked);
        }
        for name in names.iter().filter_map(|name| name.strip_suffix(".pem")) {
            if OTHER_FILES.contains(&name) {
                continue;
            }
            // Other files may end in .pem too, such as keys. A client's file that does not parse is
            // thus skipped as well, without a warning.
            let Ok(chain) = pem::certificates(&files::read(&directory.join(format!("{name}.pem")))?) else { continue };
            let client = chain.into_iter().next().and_then(|first| inventory.judge(name, first, &revoked));
            inventory.clients.extend(client);
        }
        Ok(inventory)
    }

    /// Finds out who has signed a certificate, and whether it is revoked. `revoked` has the revoked
    /// serial numbers of each authority. Returns `None` if the certificate is damaged.
    fn judge(&self, name: &str, certificate: CertificateDer<'static>, revoked: &[Vec<Vec<u8>>]) -> Option<Issued> {
        let own = Validity::of(&certificate)?;
        let validity = own.within(tls::validity_of_authority(std::slice::from_ref(&certificate), &self.authorities));
        let serial = tls::serial_of(&certificate)?;
        let signer = self.authorities.iter().position(|authority| tls::was_signed_by(&certificate, authority.clone()));
        let standing = match signer {
            None => Standing::Unknown,
            Some(signer) if revoked[signer].contains(&serial) => Standing::Revoked,
            Some(0) => Standing::Ours,
            Some(_) => Standing::OfOtherAuthority,
        };
        Some(Issued { name: name.to_owned(), certificate, standing, validity })
    }
}

/// The hosts for which `--daemon` has made a directory with a token.
pub(super) fn hosts_with_token(directory: &Path) -> Result<Vec<String>, CertError> {
    let mut hosts = names_in(&directory.join(CLIENTS))?;
    hosts.retain(|host| files::directory_of_client(directory, host).join(TOKEN_FILE).exists());
    Ok(hosts)
}

/// Reads a file in PEM form. `wanted` names what it should have, for an error.
pub(super) fn contents(path: &Path, wanted: &'static str) -> Result<Contents, CertError> {
    Contents::read(&files::read(path)?, wanted).map_err(|error| CertError::Pem { path: path.into(), error })
}

/// The names in a directory, sorted. Those that are not UTF-8 are not ours.
fn names_in(directory: &Path) -> Result<Vec<String>, CertError> {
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
