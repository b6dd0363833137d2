//! When the certificates that a daemon depends on expire, and the notice that asks for their
//! renewal (docs/internals/decisions/0056).

use std::collections::BTreeMap;
use std::path::{self, Path, PathBuf};
use std::time::{Duration, SystemTime};

use rustls::pki_types::CertificateDer;

use super::certificate::Validity;
use super::name::public_key_of;
use super::paths::{DEFAULT_FOLDER, TlsPaths};
use super::revocation::authority_of;
use crate::base::host::host_name;
use crate::limits::CERTIFICATES_MAX;
use distrilock_client::shell;

/// How long a certificate stays announced after its end. One that nobody has renewed by then is
/// taken to be out of use.
const WARN_AFTER: Duration = Duration::from_secs(30 * 24 * 3600);

/// How many certificates a notice names, so that it fits into the details of a problem.
const NAMED_MAX: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Daemon,
    Authority,
    Client,
}

impl Role {
    /// Its name in the metrics.
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Daemon => "daemon",
            Self::Authority => "authority",
            Self::Client => "client",
        }
    }
}

/// The end of one certificate.
#[derive(Clone, Debug)]
pub(crate) struct Expiry {
    pub(crate) role: Role,
    pub(crate) name: String,
    pub(crate) validity: Validity,
}

impl Expiry {
    /// The ends of these authorities, the earliest first. An authority may be listed both before
    /// and after its renewal, with the same key, so its latest certificate counts. Different
    /// authorities may share a name, which has only one metric, so the earliest of them counts.
    pub(super) fn of_authorities<'a>(certificates: impl IntoIterator<Item = &'a CertificateDer<'static>>) -> Vec<Self> {
        let mut by_authority: BTreeMap<_, Validity> = BTreeMap::new();
        for certificate in certificates {
            if let Some((subject, name)) = authority_of(certificate)
                && let Some(validity) = Validity::from_certificate(certificate)
                && !is_forgotten(validity)
            {
                let latest = by_authority.entry((name, subject, public_key_of(certificate))).or_insert(validity);
                if latest.end() < validity.end() {
                    *latest = validity;
                }
            }
        }
        let mut by_name: BTreeMap<String, Validity> = BTreeMap::new();
        for ((name, _, _), validity) in by_authority {
            let earliest = by_name.entry(name).or_insert(validity);
            if validity.end() < earliest.end() {
                *earliest = validity;
            }
        }
        let mut all: Vec<Self> =
            by_name.into_iter().map(|(name, validity)| Self { role: Role::Authority, name, validity }).collect();
        all.sort_by_key(|expiry| expiry.validity.end());
        all.truncate(CERTIFICATES_MAX);
        all
    }

    fn in_words(&self) -> String {
        let tense = if self.validity.has_expired() { "expired" } else { "expires" };
        let Self { name, validity, .. } = self;
        match self.role {
            Role::Daemon => format!("the daemon's {tense} at {validity}"),
            Role::Authority => format!("the authority's ({name}) {tense} at {validity}"),
            Role::Client => format!("that of {name} {tense} at {validity}"),
        }
    }
}

/// Whether the [`RenewalNotice`] lists a certificate: it expires soon, or has done so lately.
pub(crate) fn is_announced(validity: Validity) -> bool {
    validity.needs_renewal() && !is_forgotten(validity)
}

pub(crate) fn is_forgotten(validity: Validity) -> bool {
    validity.end() + WARN_AFTER < SystemTime::now()
}

/// Which certificates need renewal, and how to renew them.
#[derive(Clone, Debug)]
pub(crate) struct RenewalNotice {
    pub(crate) details: String,
    pub(crate) remedy: String,
}

impl RenewalNotice {
    /// The notice of these certificates, if there are any. `directory` is that of
    /// [`directory_of_authority`].
    pub(crate) fn new(mut announced: Vec<Expiry>, directory: Option<&Path>) -> Option<Self> {
        if announced.is_empty() {
            return None;
        }
        announced.sort_by_key(|expiry| expiry.validity.end());
        let mut parts: Vec<String> = announced.iter().take(NAMED_MAX).map(Expiry::in_words).collect();
        if announced.len() > NAMED_MAX {
            parts.push(format!("and {} more", announced.len() - NAMED_MAX));
        }
        let remedy = match directory {
            Some(directory) => {
                let directory = directory.to_string_lossy();
                let directory = shell::word(&directory);
                let host = host_name();
                format!(
                    "on {host}, run distrilock cert renew {directory}; for a host that has left, run distrilock cert \
                     retire {directory} NAME"
                )
            }
            None => "get new ones from their authority, install them, and reload the daemon".to_owned(),
        };
        Some(Self { details: parts.join(", "), remedy })
    }
}

/// Returns the directory of the daemon's TLS files, if `distrilock cert renew` can renew them
/// there: it needs the authority's key, `ca.key`.
pub(super) fn directory_of_authority(paths: &TlsPaths) -> Option<PathBuf> {
    let file = paths.clients.as_ref().map_or(&paths.certificate, |authorities| &authorities.file);
    // systemd's credentials are copies, which systemd/examples/credentials.conf takes from the
    // default directory.
    let is_credential = file.ends_with("tls-client-ca") || file.ends_with("tls-cert");
    let directory = if is_credential { DEFAULT_FOLDER.into() } else { path::absolute(file).ok()?.parent()?.to_owned() };
    if directory.join("ca.key").exists() { Some(directory) } else { None }
}
