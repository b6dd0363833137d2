//! [`Authorities`]: the certificates in `ca.pem` with their revocation lists, and what they say of
//! another certificate.

use std::collections::HashSet;
use std::path::Path;

use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};

use super::damaged_list;
use super::error::CertError;
use super::files;
use crate::tls::pem::Contents;
use crate::tls::{self, Admission};

pub(super) type List = CertificateRevocationListDer<'static>;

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

#[derive(Default)]
pub(super) struct Authorities {
    pub(super) certificates: Vec<CertificateDer<'static>>,
    /// The lists in `ca.pem`, which daemons obey as well.
    lists_among_authorities: Vec<List>,
    /// The lists in `crl.pem`.
    pub(super) lists: Vec<List>,
    /// The revoked serial numbers of each authority, in the order of `certificates`.
    revoked: Vec<HashSet<Vec<u8>>>,
}

impl Authorities {
    /// Reads both files, which need not exist. Warns of a damaged list.
    pub(super) fn read(directory: &Path) -> Result<Self, CertError> {
        let mut all = Self::default();
        if let Some(found) = contents(&directory.join("ca.pem"), "certificate")? {
            all.certificates = found.certificates;
            all.lists_among_authorities = found.revocation_lists;
        }
        if let Some(found) = contents(&directory.join("crl.pem"), "revocation list")? {
            all.lists = found.revocation_lists;
            damaged_list::warn_if_any(directory);
        }
        let mut revoked = Vec::new();
        for authority in &all.certificates {
            let lists = all.all_lists().filter(|list| !all.is_of_namesake(list, authority));
            let entries = lists.filter_map(|list| tls::revoked_by(authority, list)).flatten();
            revoked.push(entries.map(|(serial, _)| serial).collect());
        }
        all.revoked = revoked;
        Ok(all)
    }

    pub(super) fn all_lists(&self) -> impl Iterator<Item = &List> {
        self.lists_among_authorities.iter().chain(&self.lists)
    }

    /// Whether a list was signed by another authority that has the name of this one, as after a
    /// change of the key.
    pub(super) fn is_of_namesake(&self, list: &List, authority: &CertificateDer<'_>) -> bool {
        let name = tls::subject_of(authority).map(|subject| subject.whole);
        self.certificates.iter().any(|other| {
            tls::subject_of(other).map(|subject| subject.whole) == name
                && tls::public_key_of(other) != tls::public_key_of(authority)
                && tls::has_signature_of(list, other, &tls::provider())
        })
    }

    pub(super) fn standing_of(&self, certificate: &CertificateDer<'_>) -> Standing {
        let Some(serial) = tls::serial_of(certificate) else { return Standing::Unknown };
        // This goes by the signature alone, since a list also revokes an intermediate authority.
        for (authority, revoked) in self.certificates.iter().zip(&self.revoked) {
            if revoked.contains(&serial) && tls::has_signature_of(certificate, authority, &tls::provider()) {
                return Standing::Revoked;
            }
        }
        match self.certificates.iter().position(|authority| tls::was_signed_by(certificate, authority.clone())) {
            None => Standing::Unknown,
            Some(0) => Standing::Ours,
            Some(_) => Standing::OfOtherAuthority,
        }
    }

    /// Whom a daemon would admit if `crl.pem` had these lists, or why it would refuse the files.
    pub(super) fn admission_with(&self, lists: &[List]) -> Result<Admission, String> {
        Admission::load(&self.certificates, [self.lists_among_authorities.as_slice(), lists].concat(), tls::provider())
    }
}

/// Reads a file in PEM form, if it exists. `wanted` names what it should have, for an error.
fn contents(path: &Path, wanted: &'static str) -> Result<Option<Contents>, CertError> {
    if !path.try_exists().map_err(CertError::file("read", path))? {
        return Ok(None);
    }
    let found = Contents::read(&files::read(path)?, wanted);
    found.map(Some).map_err(|error| CertError::Pem { path: path.into(), error })
}
