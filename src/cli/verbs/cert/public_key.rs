//! [`PublicKey`]: takes the key out of an old certificate, so that `cert renew` can sign a new
//! certificate for the same key. A renewal thus needs no private key but the authority's.

use rcgen::{PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384, PublicKeyData, SignatureAlgorithm};
use rustls::pki_types::CertificateDer;

use crate::tls;

/// A public key on an elliptic curve, in the form in which rcgen certifies it.
pub(super) struct PublicKey<'a> {
    point: &'a [u8],
    algorithm: &'static SignatureAlgorithm,
}

impl<'a> PublicKey<'a> {
    /// Returns `None` unless the curve is P-256, which `cert` uses, or P-384, which it used up to
    /// release 0.8.
    pub(super) fn from_certificate(certificate: &'a CertificateDer<'_>) -> Option<Self> {
        let info = tls::public_key_of(certificate)?;
        // The encoded key ends with the uncompressed point, whose length depends on the curve (SEC
        // 1, 2.3.3). The right curve is the one for which encoding that point gives the same bytes
        // again.
        for (algorithm, point_bytes) in [(&PKCS_ECDSA_P256_SHA256, 65), (&PKCS_ECDSA_P384_SHA384, 97)] {
            let key = Self { point: &info[info.len().saturating_sub(point_bytes)..], algorithm };
            if key.subject_public_key_info() == info {
                return Some(key);
            }
        }
        None
    }
}

impl PublicKeyData for PublicKey<'_> {
    fn der_bytes(&self) -> &[u8] {
        self.point
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        self.algorithm
    }
}
