//! Revocation lists: whose they are, until when they count as new, and what is on them.

use std::time::SystemTime;

use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use x509_cert::crl::{CertificateList, RevokedCert};
use x509_cert::der::Decode;
use x509_cert::time::Time;

use super::certificate::signed_part;
use super::name::{common_name, subject_of};
use crate::base::pem::Element;

const INTEGER: u8 = 0x02;

/// What a revocation list says about itself (RFC 5280, section 5.1).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct CrlInfo {
    /// The subject of the authority, in DER.
    pub(super) issuer: Vec<u8>,
    /// The authority, for people.
    pub(super) name: String,
    pub(super) made: Time,
    /// When the next one is due.
    pub(super) ends: Option<Time>,
}

impl CrlInfo {
    pub(super) fn of(list: &CertificateRevocationListDer<'_>) -> Option<Self> {
        let fields = signed_part(list)?;
        // The version may be absent.
        let mut fields = fields.elements().filter(|field| field.tag != INTEGER).skip(1);
        let issuer = fields.next()?;
        let made = Time::from_der(fields.next()?.whole).ok()?;
        let ends = fields.next().and_then(|field| Time::from_der(field.whole).ok());
        Some(Self { issuer: issuer.whole.to_vec(), name: shown(issuer), made, ends })
    }
}

/// An authority as its lists name it, and for people.
pub(super) fn authority_of(certificate: &CertificateDer<'_>) -> Option<(Vec<u8>, String)> {
    let subject = subject_of(certificate)?;
    Some((subject.whole.to_vec(), shown(subject)))
}

fn shown(subject: Element<'_>) -> String {
    common_name(subject).map_or_else(|| "without a common name".into(), |name| name.escape_debug().to_string())
}

/// The serial number of a certificate, by which its authority revokes it.
#[must_use]
pub(crate) fn serial_of(certificate: &CertificateDer<'_>) -> Option<Vec<u8>> {
    let fields = signed_part(certificate)?;
    fields.elements().find(|field| field.tag == INTEGER).map(|serial| serial.content.to_vec())
}

/// The serial numbers on a revocation list, and since when each is revoked. Returns `None` if the
/// list is of another authority than the one with this certificate.
#[must_use]
pub(crate) fn revoked_by(
    authority: &CertificateDer<'_>,
    list: &CertificateRevocationListDer<'_>,
) -> Option<Vec<(Vec<u8>, SystemTime)>> {
    let (subject, _) = authority_of(authority)?;
    CrlInfo::of(list).filter(|head| head.issuer == subject)?;
    let revoked = CertificateList::from_der(list).ok()?.tbs_cert_list.revoked_certificates.unwrap_or_default();
    let entry = |one: &RevokedCert| (one.serial_number.as_bytes().to_vec(), one.revocation_date.to_system_time());
    Some(revoked.iter().map(entry).collect())
}
