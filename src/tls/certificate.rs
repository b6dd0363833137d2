//! How long a certificate is valid.

use std::fmt;
use std::time::{Duration, SystemTime};

use der::asn1::{GeneralizedTime, UtcTime};
use der::{DateTime, Decode};
use rustls::pki_types::CertificateDer;

use super::pem::{Element, Elements, SEQUENCE};

/// How long before its end a certificate needs renewal at most.
const RENEW_BEFORE_MAX: Duration = Duration::from_secs(30 * 24 * 3600);

/// Returns the `tbsCertificate` or `tbsCertList`, which has the fields (RFC 5280, 4.1 and 5.1).
pub(super) fn signed_part(der: &[u8]) -> Option<Element<'_>> {
    Elements(der).next()?.elements().next()
}

/// Reads a time, which has another type from the year 2050 on (RFC 5280, 4.1.2.5).
pub(super) fn time_in(field: Element<'_>) -> Option<DateTime> {
    if let Ok(time) = UtcTime::from_der(field.whole) {
        return Some(time.to_date_time());
    }
    let time = GeneralizedTime::from_der(field.whole).ok()?;
    Some(time.to_date_time())
}

/// How long a certificate is valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    begins: DateTime,
    ends: DateTime,
}

impl Validity {
    /// Reads it from a certificate. Returns `None` if the bytes are not a certificate.
    #[must_use]
    pub fn from_certificate(certificate: &CertificateDer<'_>) -> Option<Self> {
        let fields = signed_part(certificate)?;
        // No other field is a pair of times.
        fields.elements().filter(|field| field.tag == SEQUENCE).find_map(|field| {
            let mut times = field.elements();
            let begins = time_in(times.next()?)?;
            let ends = time_in(times.next()?)?;
            Some(Self { begins, ends })
        })
    }

    /// How much longer the certificate is valid; `None` if it has expired.
    #[must_use]
    pub fn left(&self) -> Option<Duration> {
        self.ends.to_system_time().duration_since(SystemTime::now()).ok()
    }

    /// Whether the certificate has expired, by the clock of this host.
    #[must_use]
    pub fn has_expired(&self) -> bool {
        self.left().is_none()
    }

    /// The last moment at which the certificate is valid.
    #[must_use]
    pub fn end(&self) -> SystemTime {
        self.ends.to_system_time()
    }

    /// The same moment, as the time since 1970.
    #[must_use]
    pub fn end_since_1970(&self) -> Duration {
        self.ends.unix_duration()
    }

    /// This one, or that of the certificate's authority if that ends earlier.
    #[must_use]
    pub fn within(self, authority: Option<Self>) -> Self {
        match authority {
            Some(authority) if authority.end() < self.end() => authority,
            _ => self,
        }
    }

    /// The last third of the certificate's life. Tools that renew certificates do so before that.
    #[must_use]
    pub fn last_third(&self) -> Duration {
        self.ends.unix_duration().saturating_sub(self.begins.unix_duration()) / 3
    }

    /// From when on the certificate needs renewal, as the time since 1970.
    #[must_use]
    pub fn renewal_since_1970(&self) -> Duration {
        self.end_since_1970().saturating_sub(self.last_third().min(RENEW_BEFORE_MAX))
    }

    /// Whether the certificate expires soon, or has expired.
    #[must_use]
    pub fn needs_renewal(&self) -> bool {
        SystemTime::UNIX_EPOCH + self.renewal_since_1970() < SystemTime::now()
    }

    /// How long it is until the certificate becomes valid; `None` if it has.
    #[must_use]
    pub fn begins_in(&self) -> Option<Duration> {
        self.begins.to_system_time().duration_since(SystemTime::now()).ok()
    }

    /// Whether the certificate is not valid yet, by the clock of this host.
    #[must_use]
    pub fn is_to_come(&self) -> bool {
        self.begins_in().is_some_and(|time| !time.is_zero())
    }
}

/// The end, in UTC.
impl fmt::Display for Validity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.ends.fmt(f)
    }
}
