//! [`CertError`]: why no certificate or token is made.

use std::io;
use std::path::{Path, PathBuf};

use crate::access::AccessError;
use crate::cli::error::VerbError;
use crate::cli::status;
use crate::tls::pem::PemError;

/// The advice for setups that `--daemon` cannot handle.
const BY_HAND: &str = "leave out --daemon, and write the client's files yourself (docs/reference/client-toml.md)";

#[derive(Debug, thiserror::Error)]
pub(super) enum CertError {
    /// An argument is invalid, usually a name. The text is the whole message.
    #[error("{0}")]
    Name(String),
    #[error(
        "{} is there already: certificates of this authority would be worth nothing with another one; to begin anew, \
         remove it first", .0.display()
    )]
    Exists(PathBuf),
    #[error("cannot {what} {}: {error}", path.display())]
    File { what: &'static str, path: PathBuf, error: io::Error },
    #[error(
        "{} and its key have not signed anything that counts: distrilock cert uses only authorities that it has made; \
         make one in a new folder, as in: distrilock cert ca authority", .0.display()
    )]
    /// The certificate at this path is not as `distrilock cert` makes them.
    Authority(PathBuf),
    #[error("{}", error.of(path))]
    Pem { path: PathBuf, error: PemError },
    #[error(
        "{} has a revocation list that cannot be read, so its clients would be renewed too; restore that list, or \
         delete it and revoke its clients again", .0.display()
    )]
    DamagedList(PathBuf),
    #[error("{} is behind a link whose target is missing; restore the target, or delete the link", .0.display())]
    MissingTarget(PathBuf),
    #[error("the authority's key {0} is not in the form PKCS #8; convert it with: openssl pkey -in {0} -out NEW")]
    KeyForm(String),
    #[error("cannot make the certificate: {0}")]
    Make(#[from] rcgen::Error),
    #[error(
        "the daemon's certificate {} has expired, or is of another authority than ca.pem beside it: renew it \
         (distrilock cert host -h), or {BY_HAND}", .0.display()
    )]
    HostCertificate(PathBuf),
    #[error("distrilock.service has the option {0}, and may not read what --daemon writes: {BY_HAND}")]
    OtherFiles(&'static str),
    #[error(
        "distrilock.service has the option --open, and the first access rules would shut out its clients on other \
         hosts: give them certificates and remove that, or {BY_HAND}"
    )]
    Open,
    #[error(
        "the rule in line {line} of {} is for anyone, which would then include every host that can reach the TLS \
         port: write \"local\", \"cert:*\" in its place, or {BY_HAND}", path.display()
    )]
    Anyone { path: PathBuf, line: usize },
    #[error("cannot add to {}: write its tables with the headings [tokens] and [[rule]], or {BY_HAND}", .0.display())]
    Layout(PathBuf),
    #[error("the authority expired at {end}; renew it first: distrilock cert renew {directory}")]
    AuthorityExpired { directory: String, end: String },
    #[error("{name} names a token, and no certificate; this revokes either: distrilock cert retire {directory} {name}")]
    OnlyToken { directory: String, name: String },
    #[error(
        "{} has no certificate of {name:?}, and {} no such token; to see the names: distrilock cert list {directory}",
        authority.display(), rules.display()
    )]
    NoHost { name: String, authority: PathBuf, rules: PathBuf, directory: String },
    #[error("{directory} has no certificate of {name:?}; to see the names: distrilock cert list {directory}")]
    NoCertificate { name: String, directory: String },
    #[error("{} is of another authority, and only that can revoke it; nothing was changed", .0.display())]
    Foreign(PathBuf),
    #[error("{} does not exist, so no token was revoked; check which rules the daemon reads", .0.display())]
    NoRules(PathBuf),
    #[error("{} has no token {name:?}", rules.display())]
    NoToken { name: String, rules: PathBuf },
    #[error("a daemon would not treat the token {name:?} as intended; check [tokens] in {}", rules.display())]
    TokenNotAsMeant { name: String, rules: PathBuf },
    #[error(
        "the {0}'s certificate is not that of a client, and is replaced rather than revoked (docs/operating/tls.md)"
    )]
    NoClient(String),
    #[error("{} has a damaged certificate", .0.display())]
    Damaged(PathBuf),
    #[error(
        "{why}\nthe certificate that was in this file stays valid, and could never be revoked if the file were \
         replaced; restore it from the client's host, or delete it if no host has that certificate"
    )]
    PreviousUnreadable { why: String },
    #[error(
        "{} is not the key of the first authority in ca.pem beside it, so daemons would refuse all clients of that \
         authority; nothing was changed", .0.display()
    )]
    WrongKey(PathBuf),
    #[error("daemons could not use {} with this revocation ({why}); nothing was changed", list.display())]
    UnusableList { list: PathBuf, why: String },
    #[error(
        "with this revocation, daemons would also refuse {} ({why}); nothing was changed", certificate.display()
    )]
    OtherRefused { certificate: PathBuf, why: String },
    /// `done` has whole lines about the rest of the command, which has succeeded.
    #[error(
        "{done}daemons still admit a certificate in {}: it is of another authority in ca.pem, and only that can \
         revoke it", file.display()
    )]
    StillAdmitted { done: String, file: PathBuf },
    /// `done` is as for [`Self::StillAdmitted`].
    #[error("{done}the daemon still admits a token of this client, which is in {}", rules.display())]
    TokenStillAdmitted { done: String, rules: PathBuf },
    /// `done` is as for [`Self::StillAdmitted`].
    #[error(
        "{done}the daemon would go on admitting this client, since its user (uid {uid}) cannot read {}; make that file \
         readable for it, and then reload the daemon", file.display()
    )]
    Unreadable { done: String, file: PathBuf, uid: u32 },
    /// `done` is as for [`Self::StillAdmitted`].
    #[error(
        "{done}the certificate of {name} stays valid, since its authority is in {directory}; to revoke it: distrilock \
         cert {verb} {directory} {name}"
    )]
    AuthorityBelow { done: String, verb: &'static str, directory: String, name: String },
    #[error(transparent)]
    Rules(#[from] AccessError),
}

impl CertError {
    pub(super) fn file(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |error| Self::File { what, path: path.into(), error }
    }
}

impl VerbError for CertError {
    fn status(&self) -> Option<u8> {
        Some(if matches!(self, Self::Name(_)) { status::USAGE } else { status::SYSTEM })
    }
}
