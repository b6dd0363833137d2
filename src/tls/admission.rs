//! [`Admission`]: asks the daemon's verifier about a client without a connection, so that
//! `distrilock cert` can check a revocation list before it puts that list in place.

use std::sync::Arc;

use rustls::Error;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, UnixTime};

use super::certificate::Validity;
use super::clients::Clients;
use crate::settings::ClientCertificates;

/// The clients that a daemon admits if it has certain authorities and revocation lists.
pub(crate) struct Admission(Clients);

impl Admission {
    /// # Errors
    /// Why a daemon would refuse to load them.
    pub(crate) fn load(
        authorities: &[CertificateDer<'static>],
        lists: Vec<CertificateRevocationListDer<'static>>,
        provider: CryptoProvider,
    ) -> Result<Self, String> {
        Clients::new(authorities, lists, ClientCertificates::Required, &Arc::new(provider)).map(Self)
    }

    /// Verifies a client's certificate, which any intermediates follow. One that is not valid now
    /// is judged as of its last valid moment, so that its dates hide no other answer.
    ///
    /// # Errors
    /// Why a daemon would refuse the client.
    pub(crate) fn verify(&self, chain: &[CertificateDer<'_>]) -> Result<(), Error> {
        let (certificate, intermediates) = chain.split_first().ok_or(Error::NoCertificatesPresented)?;
        let moment = match Validity::from_certificate(certificate) {
            Some(validity) if validity.is_to_come() || validity.has_expired() => {
                UnixTime::since_unix_epoch(validity.end_since_1970())
            }
            _ => UnixTime::now(),
        };
        self.0.verifier.verify_client_cert(certificate, intermediates, moment).map(drop)
    }
}
