//! A small certificate authority for `distrilock cert`: it makes and renews its own certificate and
//! the daemon's. The files have the names and modes that daemons expect (docs/operating/tls.md).
//!
//! | files | made by | renewed by |
//! |---|---|---|
//! | `ca.pem`, `ca.key`: the authority | [`make_authority`] | [`renew_authority`] |
//! | `cert.pem`, `key.pem`: the daemon | [`sign_host`] | [`renew_host`] |
//!
//! Making a certificate generates a new key. A renewal keeps the name and the key, and changes the
//! dates. The modules `client_certificate` and `revocation` use this authority for clients.

use std::path::Path;
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData, SerialNumber,
};

use data_encoding::BASE64;
use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::ParsedCertificate;

use super::error::CertError;
use super::files::{Readers, read, typed, update_public, write, write_public};
use super::public_key::PublicKey;
use crate::base::host::host_name;
use crate::cli::text::output::{escaped, message};
use crate::tls::{self, Validity, pem};
use distrilock_client::shell;

const DAY: Duration = Duration::from_secs(24 * 3600);

const AUTHORITY_DAYS: u32 = 3652;

/// For how many days from now the certificates that it signs are valid. 825 days is the most that
/// Apple's systems accept of a server. They allow one hour more, which `BACKDATED_BY` uses up
/// (`SecPolicyCheckOtherTrustValidityPeriodMaximums` in Apple's Security framework).
const SIGNED_DAYS: u32 = 825;

/// Clocks of hosts differ: certificates are valid from this long ago.
const BACKDATED_BY: Duration = Duration::from_secs(3600);

const AUTHORITY_PREFIX: &str = "distrilock authority ";

/// The longest common name (RFC 5280, appendix A.1, `ub-common-name`).
const COMMON_NAME_CHARS_MAX: usize = 64;

pub(super) struct Authority {
    /// The first certificate in `ca.pem`.
    pub(super) certificate: CertificateDer<'static>,
    /// Signs in that certificate's name, with the key in `ca.key`.
    pub(super) issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    /// Reads both files. It does not check that they belong together.
    pub(super) fn read(directory: &Path) -> Result<Self, CertError> {
        let certificate_file = directory.join("ca.pem");
        let key_file = directory.join("ca.key");
        let certificate = read_certificate(&certificate_file)?;
        let key = pem::key(&read(&key_file)?).map_err(|error| CertError::Pem { path: key_file.clone(), error })?;
        // With ring, rcgen reads keys only as PKCS #8.
        if !matches!(key, PrivateKeyDer::Pkcs8(_)) {
            return Err(CertError::KeyForm(typed(&key_file)));
        }
        let name = tls::name_of(&certificate).ok_or(CertError::Authority(certificate_file))?.text;
        // rcgen signs with parameters instead of a certificate, so they are rebuilt from its name.
        let issuer = Issuer::new(valid_for(AUTHORITY_DAYS, &name), KeyPair::try_from(&key)?);
        Ok(Self { certificate, issuer })
    }
}

/// Generates a key on P-256. rcgen would choose P-384, for which ring has no fast code, and both
/// ends of each connection sign once and verify twice.
pub(super) fn new_key() -> Result<KeyPair, CertError> {
    Ok(KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?)
}

/// Makes `ca.pem` and `ca.key` in an existing directory. It never replaces an authority.
pub(super) fn make_authority(directory: &Path) -> Result<(), CertError> {
    let certificate = directory.join("ca.pem");
    let key_file = directory.join("ca.key");
    if let Some(old) = [&certificate, &key_file].into_iter().find(|path| path.exists()) {
        return Err(CertError::Exists(old.clone()));
    }
    let key = new_key()?;
    // Clients look up the signing authority by its name, so the last four bytes of the public key
    // make that name unique.
    let number: String = key.public_key_raw().iter().rev().take(4).map(|byte| format!("{byte:02x}")).collect();
    let room = COMMON_NAME_CHARS_MAX - AUTHORITY_PREFIX.len() - " ".len() - number.len();
    let host: String = host_name().chars().take(room).collect();
    let signed = params_of_authority(&format!("{AUTHORITY_PREFIX}{host} {number}")).self_signed(&key)?;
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
    let Authority { certificate: old, issuer } = Authority::read(directory)?;
    let name = tls::name_of(&old).ok_or_else(not_ours)?.text;
    let key_matches = tls::public_key_of(&old) == Some(&issuer.key().subject_public_key_info()[..]);
    if !name.starts_with(AUTHORITY_PREFIX) || !key_matches {
        return Err(not_ours());
    }
    let signed = params_of_authority(&name).self_signed(issuer.key())?;
    // Replace only the old certificate: the file may have other authorities as well, and comments.
    let text = String::from_utf8_lossy(&read(&path)?).replace("\r\n", "\n");
    let old_block = pem_of("CERTIFICATE", &old);
    let (before, after) = text.split_once(old_block.trim_end()).ok_or_else(not_ours)?;
    update_public(&path, format!("{before}{}{after}", signed.pem().trim_end()))?;
    Validity::from_certificate(signed.der()).ok_or_else(not_ours)
}

/// Makes the daemon's key, and its certificate for these host names. Warns of names that only the
/// previous certificate had. Returns until when it is valid.
pub(super) fn sign_host(directory: &Path, names: &[String]) -> Result<Validity, CertError> {
    let params = params_of_host(names)?;
    let certificate = directory.join("cert.pem");
    let key_file = directory.join("key.pem");
    let old_hosts = hosts_in(&certificate);
    let key = new_key()?;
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

fn hosts_in(certificate: &Path) -> Vec<String> {
    read_certificate(certificate).map(|found| tls::hosts_of(&found)).unwrap_or_default()
}

/// Gives the daemon a new certificate for the key and the names of its `old` one. Returns until
/// when it is valid, or `None` if the old one is not as [`sign_host`] makes them.
pub(super) fn renew_host(directory: &Path, old: &CertificateDer<'_>) -> Result<Option<Validity>, CertError> {
    let Some(key) = PublicKey::from_certificate(old) else { return Ok(None) };
    let names = tls::hosts_of(old);
    if names.is_empty() {
        return Ok(None);
    }
    let (signed, until) = sign(directory, params_of_host(&names)?, &key)?;
    update_public(&directory.join("cert.pem"), signed)?;
    Ok(Some(until))
}

/// `names` must not be empty. The first one also becomes the common name.
fn params_of_host(names: &[String]) -> Result<CertificateParams, CertError> {
    check_host_names(names)?;
    let mut params = params_of_signed(&names[0]);
    params.subject_alt_names = CertificateParams::new(names)
        .map_err(|_| CertError::Name(format!("{} are no names of a host", escaped(&names.join(", ")))))?
        .subject_alt_names;
    // Programs on the daemon's host may also present it as a client certificate. `sign` and
    // `check_host` need that usage too, since `tls::is_signed_by` verifies it as a client's.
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

/// Encodes a certificate or a revocation list as a block of PEM (RFC 7468).
pub(super) fn pem_of(label: &str, der: &[u8]) -> String {
    let text = BASE64.encode(der);
    let lines: Vec<&str> = text.as_bytes().chunks(64).filter_map(|line| str::from_utf8(line).ok()).collect();
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", lines.join("\n"))
}

/// The parameters of a daemon's or a client's certificate. Its common name may be cut short, since
/// the alternative names identify its owner.
pub(super) fn params_of_signed(name: &str) -> CertificateParams {
    let common_name: String = name.chars().take(COMMON_NAME_CHARS_MAX).collect();
    valid_for(SIGNED_DAYS, &common_name)
}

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
pub(super) fn sign(
    directory: &Path,
    mut params: CertificateParams,
    key: &impl PublicKeyData,
) -> Result<(String, Validity), CertError> {
    let not_ours = || CertError::Authority(directory.join("ca.pem"));
    let authority = Authority::read(directory)?;
    let end = check_authority(directory, &authority.certificate)?;
    let is_shortened = end.end() < SystemTime::from(params.not_after);
    if is_shortened {
        params.not_after = end.end().into();
    }
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    let signed = params.signed_by(key, &authority.issuer)?;
    // This fails if `ca.key` is not the key of `ca.pem`, for example.
    if !tls::is_signed_by(signed.der(), authority.certificate) {
        return Err(not_ours());
    }
    if is_shortened {
        let directory = typed(directory);
        message(&format!(
            "warning: the authority expires at {end}, and so does this certificate; to renew both: distrilock cert renew \
             {directory}"
        ));
    }
    Ok((signed.pem(), Validity::from_certificate(signed.der()).ok_or_else(not_ours)?))
}

/// Returns until when the authority with this certificate is valid, or fails if it has expired.
pub(super) fn check_authority(directory: &Path, certificate: &CertificateDer<'_>) -> Result<Validity, CertError> {
    let validity =
        Validity::from_certificate(certificate).ok_or_else(|| CertError::Authority(directory.join("ca.pem")))?;
    match validity.left() {
        Some(_) => Ok(validity),
        None => Err(CertError::AuthorityExpired { directory: typed(directory), end: validity.to_string() }),
    }
}

/// The first certificate in a file.
pub(super) fn read_certificate(path: &Path) -> Result<CertificateDer<'static>, CertError> {
    Ok(read_certificates(path)?.into_iter().next().expect("there is no empty list"))
}

/// Fails if the file has no certificate.
pub(super) fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, CertError> {
    pem::certificates(&read(path)?).map_err(|error| CertError::Pem { path: path.into(), error })
}
