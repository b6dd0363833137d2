//! Revokes the certificates of a client, for `cert revoke` and `cert retire`.
//!
//! `crl.pem` has certificate revocation lists (CRLs): serial numbers, signed by an authority. A
//! signed list cannot be extended. So [`revoke`] reads the entries of our authority's lists, adds
//! the client's, and signs one new list in their place. Other lists in the file are kept.

use std::path::Path;
use std::time::SystemTime;

use rcgen::{CertificateRevocationListParams, KeyIdMethod, RevokedCertParams};
use rustls::pki_types::CertificateDer;

use super::certificates::{AUTHORITY_DAYS, Authority, DAY, pem_of, read_certificate};
use super::client_certificate::{files_of_client, replaced_certificates};
use super::error::CertError;
use super::files::{read, update_public};
use super::inventory::contents;
use crate::tls;
use crate::tls::pem::Contents;

/// Adds a client's certificates, including those that renewals have replaced, to `crl.pem`. It
/// refuses a certificate that another authority of `ca.pem` has signed, because daemons would admit
/// that one in spite of our entry.
///
/// `cert retire` calls this under `files::lock_clients`, but `cert revoke` takes no lock. So of two
/// revocations at the same time, one can overwrite the other's entry while both report success.
pub(super) fn revoke(directory: &Path, name: &str) -> Result<(), CertError> {
    let (certificate, _) = files_of_client(directory, name)?;
    let list = directory.join("crl.pem");
    let Authority { certificate: authority_certificate, issuer } = Authority::read(directory)?;
    let current = read_certificate(&certificate)?;
    let serial = tls::serial_of(&current).ok_or_else(|| CertError::Authority(certificate.clone()))?;
    if is_of_other_authority(directory, &current)? {
        return Err(CertError::Foreign(certificate));
    }
    let RevocationFile { mut revoked, other_lists } = RevocationFile::read(&list, &authority_certificate)?;
    let now = SystemTime::now();
    for serial in replaced_certificates(&certificate)?.iter().filter_map(tls::serial_of).chain([serial]) {
        if !revoked.iter().any(|(known, _)| *known == serial) {
            revoked.push((serial, now));
        }
    }
    let params = CertificateRevocationListParams {
        this_update: now.into(),
        next_update: (now + AUTHORITY_DAYS * DAY).into(),
        // A list's number must never fall. The count of entries serves, since none is removed.
        crl_number: (revoked.len() as u64).into(),
        issuing_distribution_point: None,
        revoked_certs: revoked.into_iter().map(revoked_since).collect(),
        key_identifier_method: KeyIdMethod::Sha256,
    };
    update_public(&list, params.signed_by(&issuer)?.pem()? + &other_lists)
}

/// Whether an authority of `ca.pem` has signed the certificate that is not ours, the first.
fn is_of_other_authority(directory: &Path, certificate: &CertificateDer<'_>) -> Result<bool, CertError> {
    let authorities = contents(&directory.join("ca.pem"), "certificate")?.certificates;
    let signer = authorities.into_iter().position(|authority| tls::was_signed_by(certificate, authority));
    Ok(signer.is_some_and(|position| position > 0))
}

/// What `crl.pem` has.
#[derive(Default)]
struct RevocationFile {
    /// The serial numbers that our authority has revoked, each with the time of its revocation.
    revoked: Vec<(Vec<u8>, SystemTime)>,
    /// Lists whose entries cannot be read, and those of other authorities, as PEM. They are written
    /// back unchanged.
    other_lists: String,
}

impl RevocationFile {
    /// Reads the file, which need not exist. `authority` is our authority's certificate.
    fn read(path: &Path, authority: &CertificateDer<'_>) -> Result<Self, CertError> {
        let mut file = Self::default();
        if !path.exists() {
            return Ok(file);
        }
        let bytes = read(path)?;
        let invalid = |error| CertError::Pem { path: path.to_owned(), error };
        let found = Contents::read(&bytes, "revocation list").map_err(invalid)?;
        if found.revocation_lists.is_empty() {
            return Err(invalid(found.without("revocation list", &bytes)));
        }
        for list in &found.revocation_lists {
            match tls::revoked_by(authority, list) {
                Some(entries) => file.revoked.extend(entries),
                None => file.other_lists.push_str(&pem_of("X509 CRL", list)),
            }
        }
        // Of several entries for one serial number, the earliest stays.
        file.revoked.sort();
        file.revoked.dedup_by(|(later_serial, _), (earlier_serial, _)| later_serial == earlier_serial);
        Ok(file)
    }
}

fn revoked_since((serial, since): (Vec<u8>, SystemTime)) -> RevokedCertParams {
    RevokedCertParams {
        serial_number: serial.into(),
        revocation_time: since.into(),
        reason_code: None,
        invalidity_date: None,
    }
}
