//! Turns the errors of rustls about a certificate or a key into messages that say what to do.

use rustls::{CertificateError, Error, InconsistentKeys};

/// webpki's error for an authority's certificate that is used as a server's or a client's. rustls
/// does not export its type, so it is recognised by its name.
const OF_AUTHORITY: &str = "CaUsedAsEndEntity";

const NEW_KEY: &str = "openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out KEY makes another one";

/// Names the kind of key in `der`, if it is one that the crypto library ring does not support.
/// `der` is a key or a certificate. It is only searched for the identifiers of those kinds, not
/// parsed.
#[must_use]
pub fn unsupported_key(der: &[u8]) -> Option<&'static str> {
    // The object identifiers in DER, each with its tag and length. Brainpool's lacks its last byte,
    // which names the curve, so that it matches all of them.
    const KINDS: [(&[u8], &str); 5] = [
        (&[6, 5, 0x2b, 0x81, 4, 0, 0x23], "on the curve P-521"),
        (&[6, 5, 0x2b, 0x81, 4, 0, 0x0a], "on the curve secp256k1"),
        (&[6, 9, 0x2b, 0x24, 3, 3, 2, 8, 1, 1], "on a Brainpool curve"),
        (&[6, 3, 0x2b, 0x65, 0x71], "of the kind Ed448"),
        (&[6, 7, 0x2a, 0x86, 0x48, 0xce, 0x38, 4, 1], "of the kind DSA"),
    ];
    let has = |id: &[u8]| der.windows(id.len()).any(|window| window == id);
    KINDS.into_iter().find(|(id, _)| has(id)).map(|(_, name)| name)
}

/// Whether webpki refused a certificate because it is that of an authority (CA:TRUE). webpki checks
/// the dates first, so such a certificate has not expired.
#[must_use]
pub fn is_of_authority(error: &Error) -> bool {
    let Error::InvalidCertificate(CertificateError::Other(why)) = error else { return false };
    format!("{why:?}").contains(OF_AUTHORITY)
}

/// Why a key cannot be used, as the end of "cannot use the key PATH: ...".
#[must_use]
pub fn about_key(key: &[u8], error: &Error) -> String {
    match (unsupported_key(key), error) {
        (Some(kind), _) => format!("it is {kind}, which is not supported here; {NEW_KEY}"),
        (None, Error::InconsistentKeys(InconsistentKeys::KeyMismatch)) => "it is of another certificate".into(),
        (None, Error::InvalidCertificate(why)) => {
            format!("its certificate {}", about(why).unwrap_or_else(|| why.to_string()))
        }
        (None, _) => format!("{error}; RSA keys need 2048 bits or more, and others a common curve; {NEW_KEY}"),
    }
}

/// Explains the errors of a certificate for which rustls has only an internal name. The text goes
/// on after "the certificate".
#[must_use]
pub fn about(error: &CertificateError) -> Option<String> {
    const NEW: &str = "distrilock cert host DIR HOST or distrilock cert client DIR NAME makes one that is right \
                       (docs/operating/tls.md)";
    // rustls wraps some errors of webpki in `Other`, where only their debug text identifies them.
    let other = if let CertificateError::Other(why) = error { format!("{why:?}") } else { String::new() };
    let what = match error {
        _ if other.contains(OF_AUTHORITY) => {
            "is that of an authority (CA:TRUE), which may only sign others, unless the other side trusts this very \
             certificate"
        }
        _ if other.contains("UnsupportedCertVersion") => {
            "is of version 1, which has no names of hosts; openssl x509 -req makes version 3 with -extfile or \
             -copy_extensions copyall"
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "is for other purposes: its extendedKeyUsage needs serverAuth for a daemon, and clientAuth for a client"
        }
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            "is signed in a way that is not supported here, such as with SHA-1 or a key on the curve P-521"
        }
        _ => return None,
    };
    Some(format!("{what}; {NEW}"))
}
