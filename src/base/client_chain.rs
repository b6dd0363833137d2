//! [`ClientChain`]: the certificates with which a connected client was admitted, and whether they
//! have been revoked since. `daemon::certificates` decides that, and `access` acts on it.

use std::sync::atomic::{AtomicBool, Ordering};

use data_encoding::BASE64;
use rustls::pki_types::CertificateDer;
use serde::{Deserialize, Serialize};

/// It is serialized for a hand-over, since the client does not show its certificates again.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ClientChain {
    /// The client's certificate and the intermediates that it has sent, each as DER in Base64.
    encoded: Vec<String>,
    /// A moment at which the chain was valid. It is always judged as of then, because the end of a
    /// certificate does not end its sessions.
    pub(crate) admitted_unix_ms: u64,
    is_revoked: AtomicBool,
}

impl ClientChain {
    pub(crate) fn new(certificates: &[CertificateDer<'_>], admitted_unix_ms: u64) -> Self {
        let encoded = certificates.iter().map(|certificate| BASE64.encode(certificate)).collect();
        Self { encoded, admitted_unix_ms, is_revoked: AtomicBool::new(false) }
    }

    pub(crate) fn encoded(&self) -> &[String] {
        &self.encoded
    }

    /// Returns `None` if a hand-over has brought something that is not Base64.
    pub(crate) fn certificates(&self) -> Option<Vec<CertificateDer<'static>>> {
        self.encoded.iter().map(|text| BASE64.decode(text.as_bytes()).ok().map(CertificateDer::from)).collect()
    }

    pub(crate) fn is_revoked(&self) -> bool {
        self.is_revoked.load(Ordering::SeqCst)
    }

    pub(crate) fn set_revoked(&self, is_revoked: bool) {
        self.is_revoked.store(is_revoked, Ordering::SeqCst);
    }
}

impl PartialEq for ClientChain {
    fn eq(&self, other: &Self) -> bool {
        self.encoded == other.encoded
    }
}

impl Eq for ClientChain {}
