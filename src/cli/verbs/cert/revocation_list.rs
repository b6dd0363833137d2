//! Makes the revocation lists (CRLs) of `crl.pem`: serial numbers, signed by an authority.
//!
//! A signed list cannot be extended. So [`lists_with`] reads the entries of our authority's lists,
//! adds the new ones, and signs one list in their place. Other lists in the file are kept.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::SystemTime;

use der::asn1::{AnyRef, BitStringRef};
use der::{Encode, Tag};
use rcgen::{CertificateRevocationListParams, KeyIdMethod, RevokedCertParams, SigningKey};

use super::authorities::{Authorities, List};
use super::certificates::Authority;
use super::error::CertError;
use crate::tls;
use crate::tls::pem::Elements;

/// The place of the issuer among a list's signed fields, after the version and the algorithm (RFC
/// 5280, section 5.1).
const ISSUER_INDEX: usize = 2;

/// Returns the lists that `crl.pem` has once `ours` has revoked these serial numbers as well.
pub(super) fn lists_with(
    directory: &Path,
    authorities: &Authorities,
    ours: &Authority,
    serials: Vec<Vec<u8>>,
) -> Result<Vec<List>, CertError> {
    let own_entries = |list: &List| {
        if authorities.is_of_namesake(list, &ours.certificate) {
            None
        } else {
            tls::revoked_by(&ours.certificate, list)
        }
    };
    let now = SystemTime::now();
    let mut entries = Vec::new();
    let mut lists = Vec::new();
    for list in &authorities.lists {
        match own_entries(list) {
            Some(known) => entries.extend(known),
            None => lists.push(list.clone()),
        }
    }
    entries.extend(serials.into_iter().map(|serial| (serial, now)));
    // Of several entries for one serial number, the earliest stays.
    let mut revoked = BTreeMap::new();
    for (serial, since) in entries {
        let earliest = revoked.entry(serial).or_insert(since);
        *earliest = since.min(*earliest);
    }
    let numbers = authorities.all_lists().filter(|list| own_entries(list).is_some()).filter_map(tls::number_of);
    let last_number = numbers.max_by_key(|number| (number.len(), number.clone())).unwrap_or_default();
    let key_identifier = tls::key_identifier_of(&ours.certificate);
    let params = CertificateRevocationListParams {
        this_update: now.into(),
        next_update: (now + tls::OWN_LIST_LIFETIME).into(),
        // Each list of an authority has a higher number than the last (RFC 5280, section 5.2.3).
        crl_number: plus_one(&last_number).into(),
        issuing_distribution_point: None,
        revoked_certs: revoked.into_iter().map(revoked_since).collect(),
        key_identifier_method: key_identifier.map_or(KeyIdMethod::Sha256, KeyIdMethod::PreSpecified),
    };
    let draft = params.signed_by(&ours.issuer)?;
    let list = with_exact_issuer(draft.der(), ours).ok_or_else(|| CertError::Authority(directory.join("ca.pem")))?;
    if !tls::has_signature_of(&list, &ours.certificate, &tls::provider()) {
        return Err(CertError::WrongKey(directory.join("ca.key")));
    }
    lists.insert(0, list.into());
    Ok(lists)
}

/// Signs a list again, with the authority's subject as its issuer. Daemons ignore a list unless the
/// two are equal byte for byte, and rcgen cannot write every name: not `DC=com, DC=example`, for
/// instance.
fn with_exact_issuer(list: &[u8], authority: &Authority) -> Option<Vec<u8>> {
    let sequence = |parts: &[&[u8]]| AnyRef::new(Tag::Sequence, &parts.concat()).ok()?.to_der().ok();
    let mut parts = Elements(list).next()?.elements();
    let mut fields: Vec<&[u8]> = parts.next()?.elements().map(|field| field.whole).collect();
    let algorithm = parts.next()?.whole;
    *fields.get_mut(ISSUER_INDEX)? = tls::subject_of(&authority.certificate)?.whole;
    let signed = sequence(&fields)?;
    let signature = authority.issuer.key().sign(&signed).ok()?;
    let signature = BitStringRef::from_bytes(&signature).ok()?.to_der().ok()?;
    sequence(&[signed.as_slice(), algorithm, signature.as_slice()])
}

/// Increments a big-endian number, which may have 20 bytes.
fn plus_one(number: &[u8]) -> Vec<u8> {
    let mut sum = number.to_vec();
    for byte in sum.iter_mut().rev() {
        *byte = byte.wrapping_add(1);
        if *byte != 0 {
            return sum;
        }
    }
    sum.insert(0, 1);
    sum
}

fn revoked_since((serial, since): (Vec<u8>, SystemTime)) -> RevokedCertParams {
    RevokedCertParams {
        serial_number: serial.into(),
        revocation_time: since.into(),
        reason_code: None,
        invalidity_date: None,
    }
}
