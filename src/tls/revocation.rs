//! Revocation lists: whose they are, until when they count as new, and what is on them.

use std::time::{Duration, SystemTime};

use der::DateTime;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use webpki::BorrowedCertRevocationList;

use super::certificate::{signed_part, time_in};
use super::name::{common_name, extension, public_key_of, subject_of};
use super::pem::{Element, Elements};

const INTEGER: u8 = 0x02;

/// The tag around a list's extensions, and the identifier of its number (RFC 5280, 5.1 and 5.2.3).
const LIST_EXTENSIONS: u8 = 0xa0;
const LIST_NUMBER: &[u8] = &[0x55, 0x1d, 0x14];

/// The time from `thisUpdate` to `nextUpdate` in each list that `distrilock cert` makes, in any
/// release. Daemons know those lists by it, so it must not change.
pub(crate) const OWN_LIST_LIFETIME: Duration = Duration::from_hours(3652 * 24);

/// What a revocation list says about itself (RFC 5280, section 5.1).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct CrlInfo {
    /// The subject of the authority, in DER.
    pub(super) issuer: Vec<u8>,
    /// The authority, for people.
    pub(super) name: String,
    pub(super) made: DateTime,
    /// When the next one is due.
    pub(super) ends: Option<DateTime>,
}

impl CrlInfo {
    pub(super) fn parse(list: &CertificateRevocationListDer<'_>) -> Option<Self> {
        let fields = signed_part(list)?;
        // Skip the version, an integer that may be absent, and the signature algorithm. The issuer,
        // `thisUpdate` and the optional `nextUpdate` follow.
        let mut fields = fields.elements().filter(|field| field.tag != INTEGER).skip(1);
        let issuer = fields.next()?;
        let made = time_in(fields.next()?)?;
        let ends = fields.next().and_then(time_in);
        Some(Self { issuer: issuer.whole.to_vec(), name: shown(issuer), made, ends })
    }

    pub(super) fn is_made_by_cert_command(&self) -> bool {
        self.ends.is_some_and(|ends| ends.unix_duration() == self.made.unix_duration() + OWN_LIST_LIFETIME)
    }
}

/// A list without a version field has version 1 (RFC 5280, section 5.1.2.1), which webpki refuses.
pub(super) fn has_version_1(list: &CertificateRevocationListDer<'_>) -> bool {
    signed_part(list).and_then(|fields| fields.elements().next()).is_some_and(|first| first.tag != INTEGER)
}

/// Returns an authority's subject in DER, which its revocation lists have as their issuer, and its
/// name for people.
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

/// The number of a revocation list, as the content of a DER integer.
#[must_use]
pub(crate) fn number_of(list: &CertificateRevocationListDer<'_>) -> Option<Vec<u8>> {
    let extensions = signed_part(list)?.elements().find(|field| field.tag == LIST_EXTENSIONS)?;
    Some(extension(extensions, LIST_NUMBER)?.content.to_vec())
}

/// Whether a revocation list or a certificate was signed with the key of `authority`. webpki checks
/// that only as a step in verifying a client.
#[must_use]
pub(crate) fn has_signature_of(signed: &[u8], authority: &CertificateDer<'_>, provider: &CryptoProvider) -> bool {
    let Some(message) = signed_part(signed) else { return false };
    let Some(signature) = final_bits(signed) else { return false };
    let Some(key) = public_key_of(authority).and_then(final_bits) else { return false };
    let algorithms = provider.signature_verification_algorithms.all;
    algorithms.iter().any(|algorithm| algorithm.verify_signature(key, message.whole, signature).is_ok())
}

/// The bit string that ends a sequence, without its first byte, which counts the unused bits.
fn final_bits(sequence: &[u8]) -> Option<&[u8]> {
    Elements(sequence).next()?.elements().last()?.content.get(1..)
}

/// The serial numbers on a revocation list, and since when each is revoked. Returns `None` if the
/// list is damaged, or of another authority than the one with this certificate. Only the issuer's
/// name is compared; [`has_signature_of`] checks the signature.
#[must_use]
pub(crate) fn revoked_by(
    authority: &CertificateDer<'_>,
    list: &CertificateRevocationListDer<'_>,
) -> Option<Vec<(Vec<u8>, SystemTime)>> {
    let (subject, _) = authority_of(authority)?;
    CrlInfo::parse(list).filter(|head| head.issuer == subject)?;
    // The daemon's verifier reads lists with this parser too. Every entry has to be readable: a
    // list that was written again from only some of them would let revoked clients back in.
    let entries = BorrowedCertRevocationList::from_der(list).ok()?;
    let mut revoked = Vec::new();
    for entry in &entries {
        let entry = entry.ok()?;
        let since = SystemTime::UNIX_EPOCH + Duration::from_secs(entry.revocation_date.as_secs());
        revoked.push((entry.serial_number.to_vec(), since));
    }
    Some(revoked)
}
