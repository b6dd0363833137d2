//! [`Offer`]: the groups that the client offers for the key exchange.
//!
//! rustls sends a key share only for the first group, and X25519 is the fastest. Daemons up to 0.8
//! choose P-384 whenever it is offered, which would cost a second round trip (RFC 8446, section
//! 4.1.4). So P-384 is offered only on a second connection, to a server that has refused the
//! others, such as a proxy that is restricted to that curve.

use std::io;

use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::{self, kx_group};
use rustls::{AlertDescription, Error};

#[derive(Clone, Copy, Debug)]
pub(super) enum Offer {
    WithoutP384,
    WithP384,
}

impl Offer {
    #[expect(
        deprecated,
        reason = "ring has no post-quantum key exchange; the provider that has it needs CMake to build"
    )]
    pub(super) fn provider(self) -> CryptoProvider {
        let kx_groups = match self {
            Self::WithoutP384 => vec![kx_group::X25519, kx_group::SECP256R1],
            // P-384 comes last, so that a daemon that has hung up under load gets no more work.
            Self::WithP384 => vec![kx_group::X25519, kx_group::SECP256R1, kx_group::SECP384R1],
        };
        CryptoProvider { kx_groups, ..ring::default_provider() }
    }
}

/// Whether a handshake may have failed because the server has none of the offered groups. RFC 8446,
/// section 4.1.1, prescribes one of two alerts for that, but a server may also just hang up.
pub(super) fn may_be_refused(error: &io::Error) -> bool {
    match error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
        Some(Error::AlertReceived(alert)) => {
            matches!(alert, AlertDescription::HandshakeFailure | AlertDescription::InsufficientSecurity)
        }
        Some(_) => false,
        None => matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset),
    }
}
