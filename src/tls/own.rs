//! [`OwnCertificate`]: the daemon's certificate with its key, and whether clients would refuse it.
//!
//! The daemon knows neither which authorities its clients trust nor by which name they call it. So
//! it judges only what every client checks.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use rustls::pki_types::{CertificateDer, PrivateKeyDer, TrustAnchor, UnixTime};
use webpki::{EndEntityCert, KeyUsage};

use super::certificate::Validity;
use super::error::TlsError;
use super::file::{contents, text_of};
use super::name::{is_self_issued, names_as_issuer};
use super::paths::TlsPaths;
use super::pem;
use super::provider::provider;

/// What the daemon shows its clients.
#[derive(Debug)]
pub(crate) struct OwnCertificate {
    /// The certificate, and then any intermediates.
    pub(crate) chain: Vec<CertificateDer<'static>>,
    pub(super) key: PrivateKeyDer<'static>,
    pub(crate) validity: Validity,
}

impl OwnCertificate {
    pub(crate) fn read(paths: &TlsPaths) -> Result<Self, TlsError> {
        if !paths.has_certificate() {
            return Err(TlsError::NoCertificate { path: paths.certificate.clone() });
        }
        let chain = certificates(&paths.certificate)?;
        let key = key(&paths.key)?;
        let validity = validity_of(&chain, &paths.certificate)?;
        Ok(Self { chain, key, validity })
    }

    /// Checks that this certificate, which was read from `path`, may replace the one in use.
    pub(crate) fn check_as_successor_of(&self, old: &Self, path: &Path) -> Result<(), TlsError> {
        match self.check(path) {
            Err(error @ TlsError::RunOut { .. }) => Err(error),
            // Nothing is lost if clients refuse the old one as well.
            Err(_) if old.check(path).is_err() => Ok(()),
            checked => checked,
        }
    }

    /// Returns why every client refuses this certificate now, if they do.
    fn check(&self, path: &Path) -> Result<(), TlsError> {
        let path = path.to_owned();
        if self.validity.has_expired() {
            return Err(TlsError::RunOut { path, validity: self.validity });
        }
        if let Some(begins_in) = self.validity.begins_in() {
            return Err(TlsError::NotValidYet { path, begins_in });
        }
        // Both are checked before any authority is looked for (RFC 5280, 4.2.1.9 and 4.2.1.12). A
        // client may trust a self-signed certificate as it is.
        match verify(&self.chain, &[]) {
            Err(webpki::Error::RequiredEkuNotFoundContext(_)) => return Err(TlsError::NotForServers { path }),
            Err(webpki::Error::CaUsedAsEndEntity) if !is_self_issued(&self.chain[0]) => {
                return Err(TlsError::NotForServers { path });
            }
            _ => {}
        }
        // Only the certificate's own issuer is judged. Clients may not need the rest of the chain.
        let is_intermediate = |it: &&CertificateDer<'_>| names_as_issuer(&self.chain[0], it) && !is_self_issued(it);
        let issuers: Vec<Validity> =
            self.chain[1..].iter().filter(is_intermediate).filter_map(Validity::from_certificate).collect();
        let is_invalid = |issuer: &Validity| issuer.has_expired() || issuer.is_to_come();
        if !issuers.is_empty() && issuers.iter().all(is_invalid) {
            return Err(TlsError::InvalidIntermediate { path });
        }
        Ok(())
    }
}

/// Whether `authority` has signed a server's chain, which is valid now.
pub(super) fn leads_to(chain: &[CertificateDer<'_>], authority: &CertificateDer<'_>) -> bool {
    let Ok(anchor) = webpki::anchor_from_trusted_cert(authority) else { return false };
    verify(chain, &[anchor]).is_ok()
}

fn verify(chain: &[CertificateDer<'_>], anchors: &[TrustAnchor<'_>]) -> Result<(), webpki::Error> {
    let (first, intermediates) = chain.split_first().ok_or(webpki::Error::BadDer)?;
    let algorithms = provider().signature_verification_algorithms.all;
    let certificate = EndEntityCert::try_from(first)?;
    certificate.verify_for_usage(
        algorithms,
        anchors,
        intermediates,
        UnixTime::now(),
        KeyUsage::server_auth(),
        None,
        None,
    )?;
    Ok(())
}

pub(super) fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    Ok(contents(path, "certificate", |contents| !contents.certificates.is_empty())?.certificates)
}

/// Until when the first one is valid, which is the daemon's.
pub(super) fn validity_of(chain: &[CertificateDer<'_>], path: &Path) -> Result<Validity, TlsError> {
    chain.first().and_then(Validity::from_certificate).ok_or_else(|| TlsError::NoValidity { path: path.to_owned() })
}

/// The key in a file that not everybody can read. Its group may read it: that is how the packaged
/// daemon gets access (docs/operating/tls.md).
fn key(path: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    const OTHERS_READ: u32 = 0o004;
    let file = fs::metadata(path).map_err(|error| TlsError::Read { path: path.to_owned(), error })?;
    if file.permissions().mode() & OTHERS_READ != 0 {
        return Err(TlsError::OpenKey { path: path.to_owned() });
    }
    pem::key(&text_of(path)?).map_err(|error| TlsError::Pem { path: path.to_owned(), error })
}
