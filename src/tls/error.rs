//! [`TlsError`]: why the daemon's certificate, its key or its authorities cannot be used.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use super::certificate::Validity;
use super::pem::PemError;

/// Why TLS connections cannot be served. Most messages say what to do.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error(
        "TLS needs a certificate, and {} is not there: make one with distrilock cert ca DIR and \
         distrilock cert host DIR HOST (docs/operating/tls.md), or name yours with --tls-cert and --tls-key", path.display()
    )]
    NoCertificate { path: PathBuf },
    #[error("--tls-client-auth needs the authorities of the clients' certificates: name them with --tls-client-ca")]
    NoAuthorities,
    #[error("cannot read {}: {error}; the daemon's user has to be able to read it", path.display())]
    Read { path: PathBuf, error: io::Error },
    #[error(
        "{} is gone: restore it, or revoke its clients again; a restart without it would admit them", path.display()
    )]
    ListsGone { path: PathBuf },
    #[error(
        "every user of this host can read the key {}: remove that permission (chmod o=), and replace the key, since \
         somebody may have read it", path.display()
    )]
    OpenKey { path: PathBuf },
    #[error("{}", error.of(path))]
    Pem { path: PathBuf, error: PemError },
    #[error("{} is damaged: it says not until when it is valid; copy the certificate anew", path.display())]
    NoValidity { path: PathBuf },
    #[error("the certificate {} and the key {} do not serve together: {why}", certificate.display(), key.display())]
    Unfit { certificate: PathBuf, key: PathBuf, why: String },
    #[error("{} has no authority that can be used: {why}", path.display())]
    Authorities { path: PathBuf, why: String },
    #[error("the revocation lists in {} cannot be used: {why}", path.display())]
    Lists { path: PathBuf, why: String },
    #[error(
        "{} has an authority among the revocation lists, where it does not count: put it into the file of \
         --tls-client-ca", path.display()
    )]
    AuthorityAmongLists { path: PathBuf },
    #[error("the certificate {} ran out at {validity}: replace it", path.display())]
    RunOut { path: PathBuf, validity: Validity },
    #[error(
        "the certificate {} is not valid yet by the clock of this host; the daemon takes it as soon as it is",
        path.display()
    )]
    NotValidYet { path: PathBuf, begins_in: Duration },
    #[error("the certificate {} is not for servers, since it lacks serverAuth or has CA:TRUE: replace it", path.display())]
    NotForServers { path: PathBuf },
    #[error("the intermediate certificate in {} has expired or is not valid yet: replace it", path.display())]
    InvalidIntermediate { path: PathBuf },
}

impl TlsError {
    /// After how long the same files can be used, if time alone cures the error.
    pub(crate) fn cured_in(&self) -> Option<Duration> {
        match self {
            Self::NotValidYet { begins_in, .. } => Some(*begins_in),
            _ => None,
        }
    }
}
