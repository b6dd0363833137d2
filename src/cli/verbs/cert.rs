//! `distrilock cert`: an authority for those who have none, and what it signs. The files are where
//! daemons look for them, and as they want them (docs/operating/tls.md).

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use nix::sys::stat::{Mode, umask};
use nix::unistd::Uid;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams, SanType,
};

use data_encoding::BASE64;
use rustls::pki_types::{CertificateDer, ServerName};

use crate::base::host::host_name;
use crate::base::pem::{self, Contents, PemError};
use crate::cli::error::{CommandError, VerbError};
use crate::cli::options::{CertOptions, CertVerb};
use crate::cli::status;
use crate::cli::text::output::{escaped, message};
use crate::tls;
use distrilock_client::names;

const DAY: Duration = Duration::from_secs(24 * 3600);

/// How long an authority is valid: ten years.
const AUTHORITY_DAYS: u32 = 3652;

/// How long what it signs is valid: about two years, as long as any client accepts.
const SIGNED_DAYS: u32 = 825;

/// Clocks of hosts differ: certificates are valid from this long ago.
const BEFORE: Duration = Duration::from_secs(3600);

/// The group that the daemon's key belongs to.
const GROUP: &str = "distrilock";

/// Who may read a key besides its owner.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Readers {
    Nobody,
    /// The daemon, which does not run as root.
    Daemon,
}

/// Why no certificate is made.
#[derive(Debug, thiserror::Error)]
enum CertError {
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
    Authority(PathBuf),
    #[error("{}", error.of(path))]
    Pem { path: PathBuf, error: PemError },
    #[error("cannot make the certificate: {0}")]
    Make(#[from] rcgen::Error),
}

impl VerbError for CertError {
    fn status(&self) -> Option<u8> {
        Some(if matches!(self, Self::Name(_)) { status::USAGE } else { status::SYSTEM })
    }
}

pub(super) fn main(options: &CertOptions) -> Result<u8, CommandError> {
    // Nobody else can read a key at any moment.
    umask(Mode::from_bits_truncate(0o077));
    match &options.verb {
        CertVerb::Ca { directory } => make_authority(directory)?,
        CertVerb::Host { directory, names } => sign_host(directory, names)?,
        CertVerb::Client { directory, name } => sign_client(directory, name)?,
        CertVerb::Revoke { directory, name } => revoke(directory, name)?,
    }
    Ok(status::DONE)
}

fn make_authority(directory: &Path) -> Result<(), CertError> {
    let (certificate, key_file) = (directory.join("ca.pem"), directory.join("ca.key"));
    if let Some(old) = [&certificate, &key_file].into_iter().find(|path| path.exists()) {
        return Err(CertError::Exists(old.clone()));
    }
    if !directory.exists() {
        // The directories above it may have to be made as well, and the daemon reads other files
        // there.
        let before = umask(Mode::from_bits_truncate(0o022));
        let created = fs::create_dir_all(directory);
        umask(before);
        created.map_err(|error| CertError::File { what: "create", path: directory.into(), error })?;
    }
    let key = KeyPair::generate()?;
    // Each authority has a name of its own: clients look for the one that has signed by its name.
    let number: String = key.public_key_raw().iter().rev().take(4).map(|byte| format!("{byte:02x}")).collect();
    let mut params = valid_for(AUTHORITY_DAYS, &format!("distrilock authority {} {number}", host_name()));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let signed = params.self_signed(&key)?;
    write(&key_file, &key.serialize_pem(), Readers::Nobody)?;
    write_public(&certificate, &signed.pem())?;
    message(&format!("made the authority {}; whoever has {} can sign as well", shown(&certificate), shown(&key_file)));
    Ok(())
}

fn sign_host(directory: &Path, names: &[String]) -> Result<(), CertError> {
    check_host_names(names)?;
    let mut params = valid_for(SIGNED_DAYS, &names[0]);
    params.subject_alt_names = CertificateParams::new(names)
        .map_err(|_| CertError::Name(format!("{} are no names of a host", escaped(&names.join(", ")))))?
        .subject_alt_names;
    // Programs on that host may show it as well.
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    let (certificate, key) = (directory.join("cert.pem"), directory.join("key.pem"));
    let hosts = || read_certificate(&certificate).map(|found| tls::hosts_of(&found)).unwrap_or_default();
    let mut dropped = hosts();
    let until = sign(directory, params, &certificate, &key, Readers::Daemon)?;
    let kept = hosts();
    dropped.retain(|host| !kept.contains(host));
    if !dropped.is_empty() {
        let dropped = escaped(&dropped.join(" "));
        message(&format!(
            "the previous certificate was also for {dropped}; if this host still needs them, list all names"
        ));
    }
    message(&format!(
        "made {}, valid until {until}; if the daemon serves TLS already: systemctl reload distrilock, otherwise: \
         systemctl restart distrilock.socket",
        shown(&certificate)
    ));
    Ok(())
}

/// Warns of names by which no client can connect. A certificate that has no other must not replace
/// a good one.
fn check_host_names(names: &[String]) -> Result<(), CertError> {
    let is_useless = |name: &&String| ServerName::try_from(name.strip_prefix("*.").unwrap_or(name)).is_err();
    let useless: Vec<_> = names.iter().filter(is_useless).collect();
    let Some(first) = useless.first() else { return Ok(()) };
    let why = format!(
        "{first:?} is no host name or IP address; give each as its own argument, without scheme and port, as in: db1 192.0.2.7"
    );
    if useless.len() == names.len() {
        return Err(CertError::Name(why));
    }
    message(&why);
    Ok(())
}

/// The file with the certificates that renewals have replaced. They stay valid, so `revoke` needs
/// them.
fn replaced_file(certificate: &Path) -> PathBuf {
    certificate.with_extension("replaced")
}

fn replaced_certificates(certificate: &Path) -> Result<Vec<CertificateDer<'static>>, CertError> {
    let path = replaced_file(certificate);
    if !path.exists() {
        return Ok(Vec::new());
    }
    pem::certificates(&read(&path)?).map_err(|error| CertError::Pem { path, error })
}

/// The files of a client's certificate and its key.
fn files_of_client(directory: &Path, name: &str) -> Result<(PathBuf, PathBuf), CertError> {
    let fits = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '.' | '_' | '@');
    let is_taken = ["ca", "cert", "crl", "key"].contains(&name);
    if is_taken || name.is_empty() || name.starts_with('.') || !name.chars().all(fits) {
        let why = "letters, digits and -._@, and none of ca, cert, crl and key";
        return Err(CertError::Name(format!("{} cannot be a client's name: it takes {why}", escaped(name))));
    }
    Ok((directory.join(format!("{name}.pem")), directory.join(format!("{name}.key"))))
}

fn sign_client(directory: &Path, name: &str) -> Result<(), CertError> {
    let (certificate, key) = files_of_client(directory, name)?;
    let mut params = valid_for(SIGNED_DAYS, name);
    let text = || name.try_into();
    params.subject_alt_names =
        vec![if name.contains('@') { SanType::Rfc822Name(text()?) } else { SanType::DnsName(text()?) }];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    if let Ok(previous) = read_certificate(&certificate) {
        let all = replaced_certificates(&certificate)?.into_iter().chain([previous]);
        write_public(&replaced_file(&certificate), &all.map(|it| pem_of("CERTIFICATE", &it)).collect::<String>())?;
    }
    let until = sign(directory, params, &certificate, &key, Readers::Nobody)?;
    message(&format!(
        "made {} and {}, valid until {until}; the client's host needs both, and {}",
        shown(&certificate),
        shown(&key),
        shown(&directory.join("ca.pem"))
    ));
    Ok(())
}

/// Adds a client's certificates, also those from before a renewal, to
/// the list of those that daemons refuse.
fn revoke(directory: &Path, name: &str) -> Result<(), CertError> {
    let (certificate, _) = files_of_client(directory, name)?;
    let list = directory.join("crl.pem");
    let (own, issuer) = authority(directory)?;
    let serial = tls::serial_of(&read_certificate(&certificate)?);
    let serial = serial.ok_or_else(|| CertError::Authority(certificate.clone()))?;
    let (mut revoked, mut others) = (Vec::new(), String::new());
    if list.exists() {
        let file = read(&list)?;
        let pem = |error| CertError::Pem { path: list.clone(), error };
        let found = Contents::read(&file, "revocation list").map_err(pem)?;
        if found.revocation_lists.is_empty() {
            return Err(pem(found.without("revocation list", &file)));
        }
        for one in &found.revocation_lists {
            match tls::revoked_by(&own, one) {
                Some(more) => revoked.extend(more),
                // That of another authority stays as it is.
                None => others.push_str(&pem_of("X509 CRL", one)),
            }
        }
        revoked.sort();
        revoked.dedup_by(|later, earlier| later.0 == earlier.0);
    }
    let now = SystemTime::now();
    for serial in replaced_certificates(&certificate)?.iter().filter_map(tls::serial_of).chain([serial]) {
        if !revoked.iter().any(|(known, _)| *known == serial) {
            revoked.push((serial, now));
        }
    }
    let params = CertificateRevocationListParams {
        this_update: now.into(),
        next_update: (now + AUTHORITY_DAYS * DAY).into(),
        // It only grows.
        crl_number: (revoked.len() as u64).into(),
        issuing_distribution_point: None,
        revoked_certs: revoked.into_iter().map(revoked_since).collect(),
        key_identifier_method: KeyIdMethod::Sha256,
    };
    write_public(&list, &(params.signed_by(&issuer)?.pem()? + &others))?;
    message(&format!(
        "added {} to {}; systemctl reload distrilock puts it in force, and sessions that are connected continue",
        shown(&certificate),
        shown(&list)
    ));
    Ok(())
}

fn pem_of(label: &str, der: &[u8]) -> String {
    let text = BASE64.encode(der);
    let lines: Vec<&str> = text.as_bytes().chunks(64).filter_map(|line| str::from_utf8(line).ok()).collect();
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", lines.join("\n"))
}

fn revoked_since((serial, since): (Vec<u8>, SystemTime)) -> RevokedCertParams {
    let (serial_number, revocation_time) = (serial.into(), since.into());
    RevokedCertParams { serial_number, revocation_time, reason_code: None, invalidity_date: None }
}

/// What all certificates have: a name, and an end.
fn valid_for(days: u32, name: &str) -> CertificateParams {
    let now = SystemTime::now();
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = (now - BEFORE).into();
    params.not_after = (now + days * DAY).into();
    params.use_authority_key_identifier_extension = true;
    params
}

/// Signs a certificate for a new key, and replaces both files. Returns until when it is valid.
fn sign(
    directory: &Path,
    mut params: CertificateParams,
    certificate: &Path,
    key_file: &Path,
    readers: Readers,
) -> Result<String, CertError> {
    let (own, issuer) = authority(directory)?;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    let key = KeyPair::generate()?;
    let signed = params.signed_by(&key, &issuer)?;
    let validity = tls::Validity::of(signed.der()).filter(|_| tls::is_signed_by(signed.der(), own));
    let validity = validity.ok_or_else(|| CertError::Authority(directory.join("ca.pem")))?;
    write(key_file, &key.serialize_pem(), readers)?;
    write_public(certificate, &signed.pem())?;
    Ok(validity.to_string())
}

/// The authority in a directory: its own certificate, and what signs others.
fn authority(directory: &Path) -> Result<(CertificateDer<'static>, Issuer<'static, KeyPair>), CertError> {
    let (certificate, key_file) = (directory.join("ca.pem"), directory.join("ca.key"));
    let own = read_certificate(&certificate)?;
    let key = pem::key(&read(&key_file)?).map_err(|error| CertError::Pem { path: key_file, error })?;
    let name = tls::name_of(&own).ok_or(CertError::Authority(certificate))?.text;
    Ok((own, Issuer::new(valid_for(AUTHORITY_DAYS, &name), KeyPair::try_from(&key)?)))
}

fn read_certificate(path: &Path) -> Result<CertificateDer<'static>, CertError> {
    let found = pem::certificates(&read(path)?).map_err(|error| CertError::Pem { path: path.into(), error })?;
    Ok(found.into_iter().next().expect("there is no empty list"))
}

fn read(path: &Path) -> Result<Vec<u8>, CertError> {
    fs::read(path).map_err(|error| CertError::File { what: "read", path: path.into(), error })
}

/// Writes a file that its owner can read, and at most the daemon besides.
fn write(path: &Path, text: &str, readers: Readers) -> Result<(), CertError> {
    replace(path, text, |new| {
        if readers == Readers::Daemon
            && Uid::effective().is_root()
            && let Some(group) = names::group(GROUP)?
        {
            chown(new, None, Some(group.gid))?;
            fs::set_permissions(new, Permissions::from_mode(0o640))?;
        }
        Ok(())
    })
}

fn write_public(path: &Path, text: &str) -> Result<(), CertError> {
    replace(path, text, |new| fs::set_permissions(new, Permissions::from_mode(0o644)))
}

/// Replaces a file at once: a daemon that reads it finds the old one or the new one.
fn replace(path: &Path, text: &str, prepare: impl FnOnce(&Path) -> io::Result<()>) -> Result<(), CertError> {
    let mut new = path.as_os_str().to_owned();
    new.push(".new");
    let new = Path::new(&new);
    let written = fs::write(new, text).and_then(|()| prepare(new)).and_then(|()| fs::rename(new, path));
    written.map_err(|error| CertError::File { what: "write", path: path.into(), error })
}

fn shown(path: &Path) -> String {
    escaped(&path.display().to_string())
}
