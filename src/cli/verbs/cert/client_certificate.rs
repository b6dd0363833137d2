//! Makes and renews the certificate of a client, for `cert client` and `cert renew`. The client
//! `web1` has these files in the authority's directory:
//!
//! | file | contents |
//! |---|---|
//! | `web1.pem`, `web1.key` | its certificate and its key |
//! | `web1.replaced` | its earlier certificates, still valid until they expire or are revoked |

use std::fs;
use std::path::{Path, PathBuf};

use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, SanType};
use rustls::pki_types::CertificateDer;

use super::certificates::{new_key, params_of_signed, pem_of, read_certificate, read_certificates, sign};
use super::error::CertError;
use super::files::{check_is_in_reach, directory_of_client, update_public, update_secret};
use super::public_key::PublicKey;
use crate::cli::text::output::escaped;
use crate::tls::{self, Validity};

/// The files in the directory that are not a client's, without `.pem`.
pub(super) const OTHER_FILES: [&str; 4] = ["ca", "cert", "crl", "key"];

/// The files of a client's certificate and its key. Fails for a name that is unfit for a file, or
/// that would collide with the authority's or the daemon's files.
pub(super) fn files_of_client(directory: &Path, name: &str) -> Result<(PathBuf, PathBuf), CertError> {
    let fits = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '.' | '_' | '@');
    let is_taken = OTHER_FILES.contains(&name);
    if is_taken || name.is_empty() || name.starts_with('.') || !name.chars().all(fits) {
        let why = "letters, digits and -._@, and none of ca, cert, crl and key";
        return Err(CertError::Name(format!("{} cannot be a client's name: it takes {why}", escaped(name))));
    }
    Ok((directory.join(format!("{name}.pem")), directory.join(format!("{name}.key"))))
}

/// Makes a new key for a client, and a certificate for it. Returns until when it is valid.
pub(super) fn sign_client(directory: &Path, name: &str) -> Result<Validity, CertError> {
    let (certificate, key_file) = files_of_client(directory, name)?;
    let key = new_key()?;
    let (signed, until) = sign(directory, params_of_client(name)?, &key)?;
    keep_replaced(directory, name)?;
    update_secret(&key_file, key.serialize_pem(), 0o600)?;
    update_public(&certificate, signed)?;
    Ok(until)
}

/// Gives a client a new certificate for the key of its `old` one. Returns until when it is valid,
/// or `None` if the old one is not as [`sign_client`] makes them.
pub(super) fn renew_client(
    directory: &Path,
    name: &str,
    old: &CertificateDer<'_>,
) -> Result<Option<Validity>, CertError> {
    let Ok((certificate, _)) = files_of_client(directory, name) else { return Ok(None) };
    let Some(key) = PublicKey::from_certificate(old) else { return Ok(None) };
    // The new certificate is issued to `name`, the name of its file. If the old one was issued to
    // another name, the client would get another identity in the access rules.
    if !tls::name_of(old).is_some_and(|owner| owner.text.eq_ignore_ascii_case(name)) {
        return Ok(None);
    }
    let (signed, until) = sign(directory, params_of_client(name)?, &key)?;
    keep_replaced(directory, name)?;
    update_public(&certificate, signed)?;
    Ok(Some(until))
}

fn params_of_client(name: &str) -> Result<CertificateParams, CertError> {
    let mut params = params_of_signed(name);
    let text = || name.try_into();
    params.subject_alt_names =
        vec![if name.contains('@') { SanType::Rfc822Name(text()?) } else { SanType::DnsName(text()?) }];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    Ok(params)
}

/// The copy of a client's certificate that `--daemon` has made. It is left if the other files have
/// been moved to their host.
pub(super) fn copy_for_host(directory: &Path, name: &str) -> PathBuf {
    directory_of_client(directory, name).join("client.pem")
}

fn keep_replaced(directory: &Path, name: &str) -> Result<(), CertError> {
    let (certificate, _) = &files_of_client(directory, name)?;
    let copy = copy_for_host(directory, name);
    let source = if certificate.exists() { certificate } else { &copy };
    let Some(previous) = previous_certificate(source)? else { return Ok(()) };
    let mut all = replaced_certificates(certificate)?;
    all.push(previous);
    update_public(&replaced_file(certificate), all.iter().map(|it| pem_of("CERTIFICATE", it)).collect::<String>())
}

/// The certificate that a new one would replace, or `None` for a new client. Fails if it cannot be
/// read: it would stay valid, and nothing could revoke it.
pub(super) fn previous_certificate(certificate: &Path) -> Result<Option<CertificateDer<'static>>, CertError> {
    // Empty files may have been made beforehand, to give the real ones their owner and mode.
    let has_contents = |path: &Path| fs::metadata(path).is_ok_and(|file| file.len() > 0);
    if !certificate.exists() || !(has_contents(certificate) || has_contents(&certificate.with_extension("key"))) {
        return Ok(None);
    }
    let damaged = |why: String| CertError::PreviousUnreadable { why };
    let previous = read_certificate(certificate).map_err(|error| damaged(error.to_string()))?;
    if tls::serial_of(&previous).is_none() {
        return Err(damaged(CertError::Damaged(certificate.to_owned()).to_string()));
    }
    Ok(Some(previous))
}

/// The file with the certificates that a renewal or a repeated `cert client` has replaced. They
/// stay valid, so `revoke` needs them.
pub(super) fn replaced_file(certificate: &Path) -> PathBuf {
    certificate.with_extension("replaced")
}

pub(super) fn replaced_certificates(certificate: &Path) -> Result<Vec<CertificateDer<'static>>, CertError> {
    let path = replaced_file(certificate);
    check_is_in_reach(&path)?;
    if !path.exists() {
        return Ok(Vec::new());
    }
    read_certificates(&path)
}
