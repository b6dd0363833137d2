//! Reads and examines certificates, for both programs. [`Loaded`] has the daemon's files, and the
//! configuration with which it accepts TLS connections: `paths` finds the files, `own` reads the
//! daemon's certificate, `clients` builds the verifier of clients, and `port_config` chooses the
//! key exchange. The doctor and `distrilock cert` use the free functions.
//!
//! What only a running daemon needs is in `daemon::certificates`.

mod admission;
mod certificate;
mod clients;
mod error;
mod expiry;
mod file;
mod name;
mod own;
mod paths;
pub(crate) mod pem;
mod port_config;
mod provider;
mod revocation;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::{RootCertStore, ServerConfig};

use crate::settings::{ClientCertificates, Settings};
pub(crate) use admission::Admission;
pub(crate) use certificate::Validity;
use clients::Clients;
pub(crate) use clients::{AuthorityInUse, Occasion};
pub(crate) use error::TlsError;
use expiry::directory_of_authority;
pub(crate) use expiry::{Expiry, RenewalNotice, Role, is_announced, is_forgotten};
use name::names_as_issuer;
pub(crate) use name::{hosts_of, key_identifier_of, name_of, public_key_of, subject_of};
pub(crate) use own::OwnCertificate;
use own::{certificates, validity_of};
use paths::ClientAuthorities;
pub(crate) use paths::{DEFAULT_FOLDER, TlsPaths};
pub(crate) use port_config::PortConfig;
pub(crate) use provider::provider;
pub(crate) use revocation::{OWN_LIST_LIFETIME, has_signature_of, number_of, revoked_by, serial_of};

/// Everything that was read from the files. A reload replaces it as a whole.
#[derive(Clone, Debug)]
pub(crate) struct Loaded {
    pub(crate) paths: TlsPaths,
    /// For connections that speak lines. `websockets` differs only in its ALPN protocol.
    pub(crate) streams: Arc<PortConfig>,
    pub(crate) websockets: Arc<PortConfig>,
    pub(crate) own: Arc<OwnCertificate>,
    /// The validity of its authority, if the daemon has the authority's certificate.
    pub(crate) own_authority: Option<Validity>,
    /// The ends of all authorities that the daemon knows.
    pub(crate) authorities: Vec<Expiry>,
    /// Where `distrilock cert` keeps the authority, if it does.
    pub(crate) directory: Option<PathBuf>,
    pub(crate) clients: Clients,
}

/// How long the daemon's certificate is valid, and its authority's if that is at hand.
pub(crate) struct Examined {
    pub(crate) validity: Validity,
    pub(crate) authority: Option<Validity>,
    /// Why the clients' authorities or revocation lists were not checked, although the key was.
    pub(crate) unread: Option<TlsError>,
    /// Whether this user may not read the key, so that only the dates were checked.
    pub(crate) is_key_unread: bool,
}

/// Examines the certificate that the settings mean, for people. Returns `None` if there is none,
/// and none is named. The key is left out if this user may not read it.
///
/// # Errors
/// Why a daemon cannot use it.
pub(crate) fn examine(settings: &Settings) -> Option<Result<Examined, TlsError>> {
    let examined = TlsPaths::from_settings(settings).and_then(|paths| examine_loaded(&paths, Loaded::read(&paths)));
    match examined {
        Err(TlsError::NoCertificate { .. }) if settings.tls_cert.is_none() => None,
        examined => Some(examined),
    }
}

fn examine_loaded(paths: &TlsPaths, loaded: Result<Loaded, TlsError>) -> Result<Examined, TlsError> {
    match loaded {
        Ok(loaded) => Ok(Examined {
            validity: loaded.own.validity,
            authority: loaded.own_authority,
            unread: None,
            is_key_unread: false,
        }),
        // The daemon's user may be able to read what this one cannot. The certificate alone has the
        // dates.
        Err(TlsError::Read { path, error }) if error.kind() == io::ErrorKind::PermissionDenied => {
            let chain = certificates(&paths.certificate)?;
            let authority = validity_of_authority(&chain, &authorities_beside(paths));
            // That is usual for the key, but the other files are no secret.
            let is_key_unread = path == paths.key;
            let unread = if is_key_unread { None } else { Some(TlsError::Read { path, error }) };
            Ok(Examined { validity: validity_of(&chain, &paths.certificate)?, authority, unread, is_key_unread })
        }
        Err(error) => Err(error),
    }
}

/// Why a client got no TLS connection.
#[must_use]
pub(crate) fn explained(error: &rustls::Error) -> String {
    let about = if let rustls::Error::InvalidCertificate(why) = error { pem::about(why) } else { None };
    about.map_or_else(|| error.to_string(), |what| format!("the client's certificate {what}"))
}

/// Whether `authority` has signed `certificate`, and that is now valid for a client. Revocation
/// lists are not consulted.
#[must_use]
pub(crate) fn is_signed_by(certificate: &CertificateDer<'_>, authority: CertificateDer<'_>) -> bool {
    is_signed_at(certificate, authority, UnixTime::now())
}

/// Like [`is_signed_by`], but as of the certificate's last valid moment, so it may have expired.
#[must_use]
pub(crate) fn was_signed_by(certificate: &CertificateDer<'_>, authority: CertificateDer<'_>) -> bool {
    let Some(validity) = Validity::from_certificate(certificate) else { return false };
    is_signed_at(certificate, authority, UnixTime::since_unix_epoch(validity.end_since_1970()))
}

fn is_signed_at(certificate: &CertificateDer<'_>, authority: CertificateDer<'_>, moment: UnixTime) -> bool {
    let mut authorities = RootCertStore::empty();
    let verifier = authorities.add(authority.into_owned()).ok().and_then(|()| {
        WebPkiClientVerifier::builder_with_provider(authorities.into(), Arc::new(provider())).build().ok()
    });
    verifier.is_some_and(|verifier| verifier.verify_client_cert(certificate, &[], moment).is_ok())
}

/// How long the authority of a server's chain is valid, if it is among `authorities`. Of several
/// certificates of that authority, the latest counts.
pub(crate) fn validity_of_authority(
    chain: &[CertificateDer<'_>],
    authorities: &[CertificateDer<'_>],
) -> Option<Validity> {
    let last = chain.last()?;
    let mut issuers: Vec<_> = authorities.iter().filter(|authority| names_as_issuer(last, authority)).collect();
    // Different authorities may share a name. Only then is it worth checking signatures.
    if issuers.len() > 1
        && let Some(&signer) = issuers.iter().find(|authority| own::leads_to(chain, authority))
    {
        issuers.retain(|authority| public_key_of(authority) == public_key_of(signer));
    }
    issuers.into_iter().filter_map(Validity::from_certificate).max_by_key(Validity::end)
}

/// The authority that `distrilock cert` keeps beside the daemon's files. A daemon that asks for no
/// certificates does not need it, so an unusable file counts as none.
fn authorities_beside(paths: &TlsPaths) -> Vec<CertificateDer<'static>> {
    let Some(directory) = directory_of_authority(paths) else { return Vec::new() };
    certificates(&directory.join("ca.pem")).unwrap_or_default()
}

impl Loaded {
    /// Reads the files that the settings mean. An expired certificate is accepted.
    ///
    /// # Errors
    /// If a file is not there or cannot be used.
    pub(crate) fn from_settings(settings: &Settings) -> Result<Self, TlsError> {
        Self::read(&TlsPaths::from_settings(settings)?)
    }

    /// Whether a client without a certificate is refused.
    #[must_use]
    pub(crate) fn knows_every_client(&self) -> bool {
        matches!(self.paths.clients, Some(ClientAuthorities { demand: ClientCertificates::Required, .. }))
    }

    fn read(paths: &TlsPaths) -> Result<Self, TlsError> {
        Self::with(paths, OwnCertificate::read(paths)?.into())
    }

    /// Like [`Self::with`], for a reload. Revocation lists may be gone only if all authorities that
    /// they served are gone too, as after a leak of their key.
    pub(crate) fn successor(&self, paths: &TlsPaths, own: Arc<OwnCertificate>) -> Result<Self, TlsError> {
        if let (Some(lists), Some(without_lists)) = (&paths.revoked, paths.without_deleted_lists()) {
            let new = Self::with(&without_lists, Arc::clone(&own))?;
            let old_keys: Vec<_> = self.clients.authorities.iter().map(public_key_of).collect();
            if !new.clients.authorities.iter().any(|authority| old_keys.contains(&public_key_of(authority))) {
                return Ok(new);
            }
            return Err(TlsError::ListsGone { path: lists.clone() });
        }
        Self::with(paths, own)
    }

    /// Reads the files that concern clients, and combines them with the daemon's certificate.
    pub(crate) fn with(paths: &TlsPaths, own: Arc<OwnCertificate>) -> Result<Self, TlsError> {
        let clients = Clients::read(paths, &Arc::new(provider()))?;
        // The certificates of authorities that are at hand, so that their ends can be announced.
        let known = if paths.clients.is_some() { clients.authorities.clone() } else { authorities_beside(paths) };
        let own_authority = validity_of_authority(&own.chain, &known);
        let authorities = Expiry::of_authorities(own.chain[1..].iter().chain(&known));
        let directory = directory_of_authority(paths);
        let config = PortConfig::new(|provider| server_config(paths, &own, provider.into(), &clients))?;
        Ok(Self {
            paths: paths.clone(),
            streams: config.speaking("distrilock").into(),
            websockets: config.speaking("http/1.1").into(),
            own,
            own_authority,
            authorities,
            directory,
            clients,
        })
    }
}

/// The configuration that all TLS ports share. `paths` serves only to name the files in an error.
fn server_config(
    paths: &TlsPaths,
    own: &OwnCertificate,
    provider: Arc<CryptoProvider>,
    clients: &Clients,
) -> Result<ServerConfig, TlsError> {
    let unfit = |error| {
        let certificate = paths.certificate.clone();
        let key = paths.key.clone();
        TlsError::Unfit { certificate, key, why: pem::about_key(own.key.secret_der(), &error) }
    };
    let builder = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().map_err(unfit)?;
    let builder = builder.with_client_cert_verifier(Arc::clone(&clients.verifier));
    let mut config = builder.with_single_cert(own.chain.clone(), own.key.clone_key()).map_err(unfit)?;
    // Our order of cipher suites decides, for the reason that `provider` gives.
    config.ignore_client_order = true;
    // No resumption: a returning client is verified again, against the present authorities. Without
    // tickets, each record after the handshake is the session's, so kernel TLS can take over.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    config.enable_secret_extraction = true;
    Ok(config)
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use rcgen::{CertificateParams, KeyPair};

    use super::*;

    /// Root can read any file, so the test supplies the error.
    #[test]
    fn only_the_key_is_expected_to_be_unreadable() {
        let directory = tempfile::tempdir().unwrap();
        let file = |name: &str| directory.path().join(name).display().to_string();
        let certificate = file("cert.pem");
        let key = file("key.pem");
        let signed = CertificateParams::default().self_signed(&KeyPair::generate().unwrap()).unwrap();
        std::fs::write(&certificate, signed.pem()).unwrap();
        let settings =
            Settings::parse_from(["distrilockd", "--tls-cert", certificate.as_str(), "--tls-key", key.as_str()]);
        let paths = TlsPaths::from_settings(&settings).unwrap();
        let examined = |name: &str| {
            let denied =
                TlsError::Read { path: PathBuf::from(file(name)), error: io::ErrorKind::PermissionDenied.into() };
            examine_loaded(&paths, Err(denied)).unwrap()
        };
        assert!(examined("key.pem").unread.is_none());
        assert!(examined("key.pem").is_key_unread);
        assert!(examined("crl.pem").unread.is_some_and(|error| error.to_string().contains("crl.pem")));
    }
}
