//! The client's side of TLS: loads the authorities that it trusts and its own certificate, does the
//! handshake, and explains failures.

mod binary;
#[doc(hidden)]
pub mod certificate;
#[doc(hidden)]
pub mod der;
#[doc(hidden)]
pub mod handshake;
mod offer;
mod own_authority;
#[doc(hidden)]
pub mod pem;
mod pem_blocks;
mod pem_comments;

use std::env;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{AlertDescription, CertificateError, ClientConfig, Error, RootCertStore};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::connect::address::host_and_port_of;

use crate::error::{DisconnectedError, ServerError, shown};
use handshake::{Certificates, Observer};
use offer::Offer;
use own_authority::Verifier;
use pem::PemError;

pub(crate) const CERTIFICATE_REQUIRED: &str = "it serves only clients with a certificate: name yours (`cert` and \
                                               `key`); for a token alone, start the daemon with --tls-client-auth \
                                               optional";
const NOT_TLS: &str = "what listens there does not speak TLS: use tcp:// or ws://, or its port for TLS";

/// The files that say whom a client trusts, and who it is.
#[derive(Clone, Debug, Default)]
pub(crate) struct TlsFiles {
    /// The authorities of servers (the option `ca`). [`Self::roots`] says which are trusted without
    /// it.
    pub(crate) authorities: Option<PathBuf>,
    /// This client's certificate, and its key.
    pub(crate) own: Option<(PathBuf, PathBuf)>,
    /// Called with the certificates after each successful handshake.
    pub(crate) observer: Option<Observer>,
}

impl TlsFiles {
    /// Calls `connect`, and does the handshake with the server at `HOST:PORT`. `protocol` is what
    /// is spoken afterwards (RFC 7301). The module `offer` says why it may connect twice.
    pub(crate) async fn handshake<F: Future<Output = Result<TcpStream, ServerError>>>(
        &self,
        connect: impl Fn() -> F,
        host: &str,
        protocol: &str,
    ) -> Result<Box<TlsStream<TcpStream>>, ServerError> {
        let socket = connect().await?;
        let connector = self.connector(protocol, Offer::WithoutP384)?;
        let name = host_and_port_of(host).map_or(host, |(name, _)| name);
        // The zone of an IPv6 address means something on this host only.
        let name = name.split('%').next().unwrap_or(name).to_owned();
        let name = ServerName::try_from(name).map_err(|error| failed(error.to_string()))?;
        let mut stream = connector.connect(name.clone(), socket).await.map(Box::new);
        if stream.as_ref().is_err_and(offer::may_be_refused)
            && let Ok(socket) = connect().await
        {
            stream = self.connector(protocol, Offer::WithP384)?.connect(name, socket).await.map(Box::new);
        }
        let stream = stream.map_err(|error| match explain(&error) {
            Some(what) => failed(what),
            None => ServerError::Io(error),
        })?;
        self.show_to_observer(stream.get_ref().1.peer_certificates().unwrap_or_default());
        Ok(stream)
    }

    fn show_to_observer(&self, server: &[CertificateDer<'static>]) {
        let Some(Observer(observe)) = &self.observer else { return };
        // The handshake has just read these files without an error. One that has become unreadable
        // since counts as empty, and does not fail the connection.
        let read = |path: Option<&PathBuf>| path.and_then(|path| certificates(path).ok()).unwrap_or_default();
        let own = read(self.own.as_ref().map(|(certificate, _)| certificate));
        let trusted = read(self.authorities.as_ref());
        observe(&Certificates { own: &own, server, trusted: &trusted });
    }

    /// Builds the configuration of rustls for one connection. It reads the files again each time.
    fn connector(&self, protocol: &str, offer: Offer) -> Result<TlsConnector, ServerError> {
        let provider = Arc::new(offer.provider());
        let verifier = self.verifier(&provider)?;
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|error| failed(error.to_string()))?
            // rustls calls every custom verifier dangerous. Ours wraps that of rustls, and makes
            // the one exception that `own_authority` describes.
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let mut config = match &self.own {
            None => builder.with_no_client_auth(),
            Some((certificate, path)) => {
                let chain = certificates(certificate)?;
                let key = from_file(path, pem::key)?;
                // rustls consumes the key, so keep a copy to explain an error.
                let der = key.secret_der().to_vec();
                builder.with_client_auth_cert(chain, key).map_err(|error| {
                    failed(format!("cannot use the key {}: {}", path.display(), certificate::about_key(&der, &error)))
                })?
            }
        };
        config.alpn_protocols = vec![protocol.as_bytes().to_vec()];
        Ok(TlsConnector::from(Arc::new(config)))
    }

    fn verifier(&self, provider: &Arc<CryptoProvider>) -> Result<Verifier, ServerError> {
        let (roots, trusted) = self.roots()?;
        let inner = WebPkiServerVerifier::builder_with_provider(roots.into(), Arc::clone(provider))
            .build()
            .map_err(|error| failed(format!("cannot use the authorities: {error}")))?;
        Ok(Verifier { inner, trusted })
    }

    /// Returns all authorities to trust, and separately those from a file that the user named.
    /// The option `ca` (`self.authorities`) names a file that replaces the system's authorities.
    /// Without it, the variable `SSL_CERT_FILE` may name one.
    fn roots(&self) -> Result<(RootCertStore, Vec<CertificateDer<'static>>), ServerError> {
        let mut roots = RootCertStore::empty();
        // rustls-native-certs also reads `SSL_CERT_FILE`, in place of the system's store, but skips
        // what it cannot parse. We read the file too, so that a damaged block is an error. A path
        // that is not a regular file is left to that library.
        let by_variable = || env::var_os("SSL_CERT_FILE").map(PathBuf::from).filter(|path| path.is_file());
        let named = self.authorities.clone().or_else(by_variable);
        let trusted = named.as_ref().map_or(Ok(Vec::new()), |path| certificates(path))?;
        match &self.authorities {
            Some(path) => {
                for authority in &trusted {
                    let unusable = |error| failed(format!("{} has no usable authority: {error}", path.display()));
                    roots.add(authority.clone()).map_err(unusable)?;
                }
            }
            None => {
                // A system's store may have certificates that cannot be used, and `SSL_CERT_FILE`
                // may name such a store. Skip those.
                roots.add_parsable_certificates(trusted.iter().cloned());
                roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
            }
        }
        if roots.is_empty() {
            let what = "this host knows no authorities: install ca-certificates, or name the server's own (`ca`)";
            return Err(failed(what.into()));
        }
        Ok((roots, trusted))
    }
}

fn failed(what: String) -> ServerError {
    ServerError::Tls { what }
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, ServerError> {
    from_file(path, pem::certificates)
}

fn from_file<T>(path: &Path, read: fn(&[u8]) -> Result<T, PemError>) -> Result<T, ServerError> {
    let file = fs::read(path).map_err(|error| failed(format!("cannot read {}: {error}", path.display())))?;
    read(&file).map_err(|error| failed(error.of(path)))
}

/// Converts the error of a read, and explains it if it is one of TLS. In TLS 1.3, the server's
/// refusal of the client's certificate arrives here, after the handshake.
pub(crate) fn disconnected(error: io::Error) -> DisconnectedError {
    match explain(&error) {
        Some(message) => DisconnectedError::Broken { kind: io::ErrorKind::InvalidData, message },
        None => error.into(),
    }
}

/// Whether TLS has failed for a reason that no new certificate or key would remove. Any other
/// failure may pass, since each connection reads the files again.
pub(crate) fn is_wrong_setting(failure: &ServerError) -> bool {
    let what = match failure {
        ServerError::Tls { what } => Some(what.clone()),
        // The handshake of WebSocket reports an alert in this way.
        ServerError::Io(error) => explain(error),
        _ => None,
    };
    matches!(what.as_deref(), Some(CERTIFICATE_REQUIRED | NOT_TLS))
}

/// Explains a TLS error and what to do about it; `None` for any other I/O error. In the texts, "it"
/// is the server. Despite its name, the alert `DecryptError` is about a certificate: rustls sends
/// it for a bad or unsupported signature.
fn explain(error: &io::Error) -> Option<String> {
    let error = error.get_ref()?.downcast_ref::<Error>()?;
    Some(match error {
        Error::InvalidCertificate(CertificateError::UnknownIssuer) => {
            "its certificate is of an authority that this client does not know: name that authority (`ca`)".into()
        }
        Error::InvalidCertificate(CertificateError::Expired | CertificateError::ExpiredContext { .. }) => {
            "its certificate has run out: renew it, or check the clock of this host".into()
        }
        Error::InvalidCertificate(
            why @ (CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. }),
        ) => format!("its certificate is for other names: {}", shown(&why.to_string())),
        Error::InvalidCertificate(why) => match certificate::about(why) {
            Some(what) => format!("its certificate {what}"),
            None => format!("its certificate cannot be trusted: {}", shown(&why.to_string())),
        },
        Error::AlertReceived(AlertDescription::CertificateRequired) => CERTIFICATE_REQUIRED.into(),
        Error::AlertReceived(
            alert @ (AlertDescription::UnknownCA
            | AlertDescription::BadCertificate
            | AlertDescription::CertificateExpired
            | AlertDescription::CertificateRevoked
            | AlertDescription::CertificateUnknown
            | AlertDescription::UnsupportedCertificate
            | AlertDescription::DecryptError
            | AlertDescription::AccessDenied),
        ) => format!("it does not accept this client's certificate ({alert:?}): {}", remedy(*alert)),
        Error::InvalidMessage(_) => NOT_TLS.into(),
        error => format!("TLS: {}", shown(&error.to_string())),
    })
}

fn remedy(alert: AlertDescription) -> &'static str {
    match alert {
        AlertDescription::UnknownCA => "name one of an authority that the daemon knows (its --tls-client-ca)",
        AlertDescription::CertificateExpired => "renew it, or check the clocks of both hosts",
        AlertDescription::CertificateRevoked => {
            "it has been revoked; if this client still needs access, ask the daemon's administrator for a new certificate"
        }
        AlertDescription::UnsupportedCertificate => {
            "it is not for clients (extendedKeyUsage=clientAuth); distrilock cert client DIR NAME makes one that is"
        }
        _ => "the daemon's log says why",
    }
}
