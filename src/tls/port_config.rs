//! [`PortConfig`]: lets the client's order of preference choose the group of the key exchange.
//!
//! A server of rustls picks P-384 whenever both ends have it, whatever their order
//! (`choose_suite_and_kx_group` in its `server/hs.rs`). ring has no fast code for that curve, and
//! a client that has sent a key share for X25519 would need a second round trip (RFC 8446, section
//! 4.1.4). Among the other groups, rustls follows the client. So only a client that prefers P-384
//! gets a configuration that has it.

use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::server::Acceptor;
use rustls::{NamedGroup, ServerConfig};

use super::error::TlsError;
use super::provider::provider;

/// The configurations with which a port accepts TLS connections. They differ only in their groups.
#[derive(Debug)]
pub(crate) struct PortConfig {
    without_p384: Arc<ServerConfig>,
    with_p384: Arc<ServerConfig>,
}

impl PortConfig {
    pub(super) fn new(build: impl Fn(CryptoProvider) -> Result<ServerConfig, TlsError>) -> Result<Self, TlsError> {
        let mut without_p384 = provider();
        without_p384.kx_groups.retain(|group| group.name() != NamedGroup::secp384r1);
        Ok(Self { without_p384: build(without_p384)?.into(), with_p384: build(provider())?.into() })
    }

    /// Returns a copy that refuses a client which asks for another protocol (ALPN, RFC 7301).
    pub(super) fn speaking(&self, protocol: &str) -> Self {
        let copy = |config: &ServerConfig| {
            let mut config = config.clone();
            config.alpn_protocols = vec![protocol.as_bytes().to_vec()];
            Arc::new(config)
        };
        Self { without_p384: copy(&self.without_p384), with_p384: copy(&self.with_p384) }
    }

    /// Chooses the configuration for the client that has sent this first record. Unless the record
    /// has a whole hello, that is the one which admits every client.
    pub(crate) fn for_client(&self, first_record: &[u8]) -> Arc<ServerConfig> {
        match self.preferred_group(first_record) {
            None | Some(NamedGroup::secp384r1) => Arc::clone(&self.with_p384),
            Some(_) => Arc::clone(&self.without_p384),
        }
    }

    /// The first of the client's groups that the daemon has.
    fn preferred_group(&self, mut record: &[u8]) -> Option<NamedGroup> {
        let mut acceptor = Acceptor::default();
        while !record.is_empty() && acceptor.read_tls(&mut record).ok()? > 0 {}
        let accepted = acceptor.accept().ok()??;
        let ours = &self.with_p384.crypto_provider().kx_groups;
        let theirs = accepted.client_hello().named_groups()?;
        theirs.iter().copied().find(|name| ours.iter().any(|group| group.name() == *name))
    }
}
