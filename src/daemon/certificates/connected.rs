//! [`Connected`]: the certificates of the clients that are connected. TLS verifies a certificate
//! only in the handshake, so a reload verifies these again, and marks those that are revoked.
//!
//! All connections with the same certificates share one [`ClientChain`], so that a reload checks
//! the signatures once for each host, and not for each session.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use rustls::pki_types::UnixTime;
use rustls::server::danger::ClientCertVerifier;
use rustls::{CertificateError, Error};

use crate::base::client_chain::ClientChain;
use crate::base::sync::locked;

/// The key is [`ClientChain::encoded`].
#[derive(Debug, Default)]
pub(super) struct Connected(Mutex<HashMap<Vec<String>, Weak<ClientChain>>>);

impl Connected {
    /// Returns the equal chain of another connection, or else adds this one and returns it.
    pub(super) fn share(&self, chain: &Arc<ClientChain>) -> Arc<ClientChain> {
        let mut table = locked(&self.0);
        if let Some(known) = table.get(chain.encoded()).and_then(Weak::upgrade) {
            return known;
        }
        if table.len() == table.capacity() {
            // Drop the chains of clients that have gone. Then make room for as many again as
            // remain, so that this scan is not repeated for each new chain.
            table.retain(|_, known| known.strong_count() > 0);
            let count = table.len();
            table.reserve(count);
        }
        table.insert(chain.encoded().to_vec(), Arc::downgrade(chain));
        Arc::clone(chain)
    }

    pub(super) fn all(&self) -> Vec<Arc<ClientChain>> {
        locked(&self.0).values().filter_map(Weak::upgrade).collect()
    }
}

/// What a daemon's authorities and their lists say of a chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Admitted,
    /// It is on a revocation list.
    Listed,
    /// Its authority has been removed, which is how a self-signed certificate is revoked.
    Untrusted,
    /// The check says nothing about the client.
    Unknown,
}

impl Verdict {
    pub(super) fn new(chain: &ClientChain, verifier: &dyn ClientCertVerifier) -> Self {
        // The verifier of a daemon that asks for no certificates panics if it is given one.
        if !verifier.offer_client_auth() {
            return Self::Unknown;
        }
        let certificates = chain.certificates().unwrap_or_default();
        let Some((certificate, intermediates)) = certificates.split_first() else { return Self::Unknown };
        let moment = UnixTime::since_unix_epoch(Duration::from_millis(chain.admitted_unix_ms));
        match verifier.verify_client_cert(certificate, intermediates, moment) {
            Ok(_) => Self::Admitted,
            Err(Error::InvalidCertificate(CertificateError::Revoked)) => Self::Listed,
            Err(Error::InvalidCertificate(error)) if !is_about_dates(&error) => Self::Untrusted,
            Err(_) => Self::Unknown,
        }
    }

    /// A revocation is not final: the administrator may restore a file that was changed by mistake.
    pub(super) fn apply_to(self, chain: &ClientChain) {
        match self {
            Self::Admitted => chain.set_revoked(false),
            Self::Listed | Self::Untrusted => chain.set_revoked(true),
            Self::Unknown => {}
        }
    }
}

fn is_about_dates(error: &CertificateError) -> bool {
    matches!(
        error,
        CertificateError::Expired
            | CertificateError::ExpiredContext { .. }
            | CertificateError::NotValidYet
            | CertificateError::NotValidYetContext { .. }
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The table follows the clients that are connected, and not all that ever were.
    #[test]
    fn chains_of_clients_that_have_gone_are_dropped() {
        let connected = Connected::default();
        for number in 0..1000_u32 {
            let certificate = number.to_be_bytes().to_vec().into();
            connected.share(&Arc::new(ClientChain::new(&[certificate], 0)));
        }
        assert!(locked(&connected.0).len() < 100);
    }
}
