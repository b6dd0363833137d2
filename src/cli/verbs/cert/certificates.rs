//! A small certificate authority: it makes, renews and revokes certificates. The files have the
//! names and the modes that daemons expect (docs/operating/tls.md).
//!
//! | file | contents |
//! |---|---|
//! | `ca.pem`, `ca.key` | the authority |
//! | `cert.pem`, `key.pem` | the daemon's certificate and key |
//! | `NAME.pem`, `NAME.key` | a client's certificate and key |
//! | `NAME.replaced` | that client's earlier certificates |
//! | `crl.pem` | the revocation lists |

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
    PKCS_ECDSA_P384_SHA384, PublicKeyData, RevokedCertParams, SanType, SerialNumber, SignatureAlgorithm,
};

use data_encoding::BASE64;
use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;

use super::error::CertError;
use super::files::{Readers, create_public_directory, read, typed, update_public, update_secret, write, write_public};
use crate::base::host::host_name;
use crate::cli::text::output::{escaped, message};
use crate::tls::pem::{self, Contents};
use crate::tls::{self, Validity};
use distrilock_client::shell;

const DAY: Duration = Duration::from_secs(24 * 3600);

/// How long an authority is valid: ten years.
const AUTHORITY_DAYS: u32 = 3652;

/// How long the certificates that it signs are valid: about two years, the most that every client
/// accepts.
const SIGNED_DAYS: u32 = 825;

/// Clocks of hosts differ: certificates are valid from this long ago.
const BACKDATED_BY: Duration = Duration::from_secs(3600);

/// How the name of an authority of ours begins.
const AUTHORITY_PREFIX: &str = "distrilock authority ";

/// The public key in a certificate. A renewal needs no more of the key.
struct PublicKey<'a> {
    point: &'a [u8],
    algorithm: &'static SignatureAlgorithm,
}

impl<'a> PublicKey<'a> {
    /// Returns `None` for other kinds of keys than those that rcgen generates.
    fn of(certificate: &'a CertificateDer<'_>) -> Option<Self> {
        let info = tls::public_key_of(certificate)?;
        // The encoded key ends with the uncompressed point, whose length depends on the curve (SEC
        // 1, 2.3.3). The right curve is the one for which encoding that point gives the same bytes
        // again.
        for (algorithm, point_bytes) in [(&PKCS_ECDSA_P256_SHA256, 65), (&PKCS_ECDSA_P384_SHA384, 97)] {
            let key = Self { point: &info[info.len().saturating_sub(point_bytes)..], algorithm };
            if key.subject_public_key_info() == info {
                return Some(key);
            }
        }
        None
    }
}

impl PublicKeyData for PublicKey<'_> {
    fn der_bytes(&self) -> &[u8] {
        self.point
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        self.algorithm
    }
}

/// Makes `ca.pem` and `ca.key`. It never replaces an authority.
pub(super) fn make_authority(directory: &Path) -> Result<(), CertError> {
    let certificate = directory.join("ca.pem");
    let key_file = directory.join("ca.key");
    if let Some(old) = [&certificate, &key_file].into_iter().find(|path| path.exists()) {
        return Err(CertError::Exists(old.clone()));
    }
    create_public_directory(directory)?;
    let key = KeyPair::generate()?;
    // Clients look up the signing authority by its name, so the last four bytes of the public key
    // make that name unique.
    let number: String = key.public_key_raw().iter().rev().take(4).map(|byte| format!("{byte:02x}")).collect();
    let signed = params_of_authority(&format!("{AUTHORITY_PREFIX}{} {number}", host_name())).self_signed(&key)?;
    write(&key_file, &key.serialize_pem(), Readers::Nobody)?;
    write_public(&certificate, signed.pem())
}

fn params_of_authority(name: &str) -> CertificateParams {
    let mut params = valid_for(AUTHORITY_DAYS, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

/// Gives the authority a new certificate with the same name and key, so that either of the two
/// vouches for all that it has signed and will sign. Returns until when it is valid.
pub(super) fn renew_authority(directory: &Path) -> Result<Validity, CertError> {
    let path = directory.join("ca.pem");
    let not_ours = || CertError::Authority(path.clone());
    let (old, issuer) = authority(directory)?;
    let name = tls::name_of(&old).ok_or_else(not_ours)?.text;
    let has_key = tls::public_key_of(&old) == Some(&issuer.key().subject_public_key_info()[..]);
    if !name.starts_with(AUTHORITY_PREFIX) || !has_key {
        return Err(not_ours());
    }
    let signed = params_of_authority(&name).self_signed(issuer.key())?;
    // The file may have other authorities as well, and comments.
    let text = String::from_utf8_lossy(&read(&path)?).replace("\r\n", "\n");
    let old_block = pem_of("CERTIFICATE", &old);
    let (before, after) = text.split_once(old_block.trim_end()).ok_or_else(not_ours)?;
    update_public(&path, format!("{before}{}{after}", signed.pem().trim_end()))?;
    Validity::of(signed.der()).ok_or_else(not_ours)
}

/// Makes the daemon's certificate. Returns until when it is valid.
pub(super) fn sign_host(directory: &Path, names: &[String]) -> Result<Validity, CertError> {
    let params = params_of_host(names)?;
    let certificate = directory.join("cert.pem");
    let key_file = directory.join("key.pem");
    let old_hosts = hosts_in(&certificate);
    let key = KeyPair::generate()?;
    let (signed, until) = sign(directory, params, &key)?;
    write(&key_file, &key.serialize_pem(), Readers::Daemon)?;
    write_public(&certificate, signed)?;
    let new_hosts = hosts_in(&certificate);
    let dropped: Vec<String> = old_hosts.into_iter().filter(|host| !new_hosts.contains(host)).collect();
    if !dropped.is_empty() {
        let dropped = escaped(&dropped.join(" "));
        message(&format!(
            "the previous certificate was also for {dropped}; if this host still needs them, list all names"
        ));
    }
    Ok(until)
}

/// The hosts that the certificate in this file is for; none if it cannot be read.
fn hosts_in(certificate: &Path) -> Vec<String> {
    read_certificate(certificate).map(|found| tls::hosts_of(&found)).unwrap_or_default()
}

/// Gives the daemon a new certificate for the key and the names of its `old` one. Returns until
/// when it is valid, or `None` if this command has not made the old one.
pub(super) fn renew_host(directory: &Path, old: &CertificateDer<'_>) -> Result<Option<Validity>, CertError> {
    let Some(key) = PublicKey::of(old) else { return Ok(None) };
    let names = tls::hosts_of(old);
    if names.is_empty() {
        return Ok(None);
    }
    let (signed, until) = sign(directory, params_of_host(&names)?, &key)?;
    update_public(&directory.join("cert.pem"), signed)?;
    Ok(Some(until))
}

fn params_of_host(names: &[String]) -> Result<CertificateParams, CertError> {
    check_host_names(names)?;
    let mut params = valid_for(SIGNED_DAYS, &names[0]);
    params.subject_alt_names = CertificateParams::new(names)
        .map_err(|_| CertError::Name(format!("{} are no names of a host", escaped(&names.join(", ")))))?
        .subject_alt_names;
    // Programs on the daemon's host may also present it as a client certificate.
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    Ok(params)
}

/// Checks that a client that trusts the authority accepts the daemon's certificate for `host`.
pub(super) fn check_host(directory: &Path, host: &str) -> Result<(), CertError> {
    let path = directory.join("cert.pem");
    let certificate = read_certificate(&path)?;
    let authority = directory.join("ca.pem");
    if !authority.exists() || !tls::is_signed_by(&certificate, read_certificate(&authority)?) {
        return Err(CertError::HostCertificate(path));
    }
    if let Ok(parsed) = ParsedCertificate::try_from(&certificate)
        && let Ok(name) = ServerName::try_from(host)
        && verify_server_name(&parsed, &name).is_ok()
    {
        return Ok(());
    }
    let hosts: Vec<String> = tls::hosts_of(&certificate).iter().map(|known| shell::word(known).into_owned()).collect();
    let hosts = hosts.join(" ");
    Err(CertError::Name(format!(
        "the daemon's certificate is for {hosts}, not for {host}; correct --daemon, or add the name: \
         distrilock cert host {} {hosts} {host}",
        shell::word(&directory.to_string_lossy())
    )))
}

/// Warns of names by which no client can connect. Fails if all names are such, since that
/// certificate would replace a good one.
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
pub(super) fn files_of_client(directory: &Path, name: &str) -> Result<(PathBuf, PathBuf), CertError> {
    let fits = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '.' | '_' | '@');
    let is_taken = ["ca", "cert", "crl", "key"].contains(&name);
    if is_taken || name.is_empty() || name.starts_with('.') || !name.chars().all(fits) {
        let why = "letters, digits and -._@, and none of ca, cert, crl and key";
        return Err(CertError::Name(format!("{} cannot be a client's name: it takes {why}", escaped(name))));
    }
    Ok((directory.join(format!("{name}.pem")), directory.join(format!("{name}.key"))))
}

/// Makes a client's certificate. Returns until when it is valid.
pub(super) fn sign_client(directory: &Path, name: &str) -> Result<Validity, CertError> {
    let (certificate, key_file) = files_of_client(directory, name)?;
    let key = KeyPair::generate()?;
    let (signed, until) = sign(directory, params_of_client(name)?, &key)?;
    keep_replaced(&certificate)?;
    update_secret(&key_file, key.serialize_pem(), 0o600)?;
    update_public(&certificate, signed)?;
    Ok(until)
}

/// Gives a client a new certificate for the key of its `old` one. Returns until when it is valid,
/// or `None` if this command has not made the old one.
pub(super) fn renew_client(
    directory: &Path,
    name: &str,
    old: &CertificateDer<'_>,
) -> Result<Option<Validity>, CertError> {
    let Ok((certificate, _)) = files_of_client(directory, name) else { return Ok(None) };
    let Some(key) = PublicKey::of(old) else { return Ok(None) };
    // The new certificate is issued to `name`, the name of its file. If the old one was issued to
    // another name, the client would get another identity in the access rules.
    if !tls::name_of(old).is_some_and(|owner| owner.text.eq_ignore_ascii_case(name)) {
        return Ok(None);
    }
    let (signed, until) = sign(directory, params_of_client(name)?, &key)?;
    keep_replaced(&certificate)?;
    update_public(&certificate, signed)?;
    Ok(Some(until))
}

fn params_of_client(name: &str) -> Result<CertificateParams, CertError> {
    let mut params = valid_for(SIGNED_DAYS, name);
    let text = || name.try_into();
    params.subject_alt_names =
        vec![if name.contains('@') { SanType::Rfc822Name(text()?) } else { SanType::DnsName(text()?) }];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    Ok(params)
}

/// Adds a certificate that is about to be replaced to its [`replaced_file`].
fn keep_replaced(certificate: &Path) -> Result<(), CertError> {
    let Ok(previous) = read_certificate(certificate) else { return Ok(()) };
    let all = replaced_certificates(certificate)?.into_iter().chain([previous]);
    update_public(&replaced_file(certificate), all.map(|it| pem_of("CERTIFICATE", &it)).collect::<String>())
}

/// Adds a client's certificates, including those that renewals have replaced, to `crl.pem`.
pub(super) fn revoke(directory: &Path, name: &str) -> Result<(), CertError> {
    let (certificate, _) = files_of_client(directory, name)?;
    let list = directory.join("crl.pem");
    let (own, issuer) = authority(directory)?;
    let serial = tls::serial_of(&read_certificate(&certificate)?);
    let serial = serial.ok_or_else(|| CertError::Authority(certificate.clone()))?;
    let RevocationFile { mut revoked, other_lists } = RevocationFile::read(&list, &own)?;
    let now = SystemTime::now();
    for serial in replaced_certificates(&certificate)?.iter().filter_map(tls::serial_of).chain([serial]) {
        if !revoked.iter().any(|(known, _)| *known == serial) {
            revoked.push((serial, now));
        }
    }
    let params = CertificateRevocationListParams {
        this_update: now.into(),
        next_update: (now + AUTHORITY_DAYS * DAY).into(),
        // A list's number must never fall. The count of entries serves, since none is removed.
        crl_number: (revoked.len() as u64).into(),
        issuing_distribution_point: None,
        revoked_certs: revoked.into_iter().map(revoked_since).collect(),
        key_identifier_method: KeyIdMethod::Sha256,
    };
    update_public(&list, params.signed_by(&issuer)?.pem()? + &other_lists)
}

/// What `crl.pem` has.
#[derive(Default)]
struct RevocationFile {
    /// The serial numbers that our authority has revoked, each with the time of its revocation.
    revoked: Vec<(Vec<u8>, SystemTime)>,
    /// Damaged lists and those of other authorities, as PEM. They are written back unchanged.
    other_lists: String,
}

impl RevocationFile {
    /// Reads the file, which need not exist. `authority` is our authority's certificate.
    fn read(path: &Path, authority: &CertificateDer<'_>) -> Result<Self, CertError> {
        let mut file = Self::default();
        if !path.exists() {
            return Ok(file);
        }
        let bytes = read(path)?;
        let invalid = |error| CertError::Pem { path: path.to_owned(), error };
        let found = Contents::read(&bytes, "revocation list").map_err(invalid)?;
        if found.revocation_lists.is_empty() {
            return Err(invalid(found.without("revocation list", &bytes)));
        }
        for list in &found.revocation_lists {
            match tls::revoked_by(authority, list) {
                Some(entries) => file.revoked.extend(entries),
                None => file.other_lists.push_str(&pem_of("X509 CRL", list)),
            }
        }
        // Of several entries for one serial number, the earliest stays.
        file.revoked.sort();
        file.revoked.dedup_by(|(later_serial, _), (earlier_serial, _)| later_serial == earlier_serial);
        Ok(file)
    }
}

fn pem_of(label: &str, der: &[u8]) -> String {
    let text = BASE64.encode(der);
    let lines: Vec<&str> = text.as_bytes().chunks(64).filter_map(|line| str::from_utf8(line).ok()).collect();
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", lines.join("\n"))
}

fn revoked_since((serial, since): (Vec<u8>, SystemTime)) -> RevokedCertParams {
    RevokedCertParams {
        serial_number: serial.into(),
        revocation_time: since.into(),
        reason_code: None,
        invalidity_date: None,
    }
}

/// The parameters that all certificates have: a name, a serial number and dates.
fn valid_for(days: u32, name: &str) -> CertificateParams {
    let now = SystemTime::now();
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    // rcgen would derive the serial number from the key, which a renewal keeps. The first byte
    // makes the number positive, and its length fixed.
    let mut serial: [u8; 16] = rand::random();
    serial[0] = (serial[0] & 0x3f) | 0x40;
    params.serial_number = Some(SerialNumber::from_slice(&serial));
    params.not_before = (now - BACKDATED_BY).into();
    params.not_after = (now + days * DAY).into();
    params.use_authority_key_identifier_extension = true;
    params
}

/// Signs a certificate for a key. Returns it as PEM, and until when it is valid: never for longer
/// than the authority, without which most TLS libraries refuse it.
fn sign(
    directory: &Path,
    mut params: CertificateParams,
    key: &impl PublicKeyData,
) -> Result<(String, Validity), CertError> {
    let not_ours = || CertError::Authority(directory.join("ca.pem"));
    let (own, issuer) = authority(directory)?;
    let end = check_authority(directory, &own)?;
    let is_shortened = end.end() < SystemTime::from(params.not_after);
    if is_shortened {
        params.not_after = end.end().into();
    }
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    let signed = params.signed_by(key, &issuer)?;
    if !tls::is_signed_by(signed.der(), own) {
        return Err(not_ours());
    }
    if is_shortened {
        let directory = typed(directory);
        message(&format!(
            "warning: the authority expires at {end}, and so does this certificate; to renew both: distrilock cert renew \
             {directory}"
        ));
    }
    Ok((signed.pem(), Validity::of(signed.der()).ok_or_else(not_ours)?))
}

/// Returns until when the authority with this certificate is valid, or fails if it has expired.
pub(super) fn check_authority(directory: &Path, own: &CertificateDer<'_>) -> Result<Validity, CertError> {
    let validity = Validity::of(own).ok_or_else(|| CertError::Authority(directory.join("ca.pem")))?;
    match validity.left() {
        Some(_) => Ok(validity),
        None => Err(CertError::AuthorityExpired { directory: typed(directory), end: validity.to_string() }),
    }
}

/// The authority in a directory: its own certificate, and what signs others.
fn authority(directory: &Path) -> Result<(CertificateDer<'static>, Issuer<'static, KeyPair>), CertError> {
    let certificate = directory.join("ca.pem");
    let key_file = directory.join("ca.key");
    let own = read_certificate(&certificate)?;
    let key = pem::key(&read(&key_file)?).map_err(|error| CertError::Pem { path: key_file, error })?;
    let name = tls::name_of(&own).ok_or(CertError::Authority(certificate))?.text;
    // rcgen signs with parameters instead of a certificate, so they are rebuilt from its name.
    Ok((own, Issuer::new(valid_for(AUTHORITY_DAYS, &name), KeyPair::try_from(&key)?)))
}

pub(super) fn read_certificate(path: &Path) -> Result<CertificateDer<'static>, CertError> {
    let found = pem::certificates(&read(path)?).map_err(|error| CertError::Pem { path: path.into(), error })?;
    Ok(found.into_iter().next().expect("there is no empty list"))
}
