//! How long a certificate is valid.

use std::fmt;
use std::time::{Duration, SystemTime};

use rustls::pki_types::CertificateDer;
use x509_cert::der::Decode;
use x509_cert::time::{self, Time};

use crate::base::pem::{Element, Elements};

/// Returns the `tbsCertificate` or `tbsCertList`, which has the fields (RFC 5280, 4.1 and 5.1).
pub(super) fn signed_part(der: &[u8]) -> Option<Element<'_>> {
    Elements(der).next()?.elements().next()
}

/// How long a certificate is valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    begins: Time,
    ends: Time,
}

impl Validity {
    /// Reads it from a certificate. Returns `None` if that is none.
    #[must_use]
    pub fn of(certificate: &CertificateDer<'_>) -> Option<Self> {
        let fields = signed_part(certificate)?;
        let validity = fields.elements().find_map(|field| time::Validity::from_der(field.whole).ok())?;
        Some(Self { begins: validity.not_before, ends: validity.not_after })
    }

    /// How much longer the certificate is valid; `None` if it has run out.
    #[must_use]
    pub fn left(&self) -> Option<Duration> {
        self.ends.to_system_time().duration_since(SystemTime::now()).ok()
    }

    /// Whether the certificate is not valid yet, by the clock of this host.
    #[must_use]
    pub fn is_to_come(&self) -> bool {
        self.begins.to_system_time() > SystemTime::now()
    }
}

/// The end, in UTC.
impl fmt::Display for Validity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.ends.fmt(f)
    }
}
