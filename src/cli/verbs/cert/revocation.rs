//! Revokes the certificates of clients, for `cert revoke` and `cert retire`.
//!
//! The new `crl.pem` goes through the daemon's verifier before it is written. It has to refuse
//! these clients as revoked, and admit all others in the directory that it admitted before.

use std::path::{Path, PathBuf};
use std::slice;

use rustls::pki_types::CertificateDer;
use rustls::{CertificateError, Error};

use super::authorities::{Authorities, Standing};
use super::certificates::{Authority, pem_of, read_certificate};
use super::client_certificate::{copy_for_host, replaced_certificates, replaced_file};
use super::error::CertError;
use super::files::{self, update_public};
use super::inventory::names_in;
use super::revocation_list::lists_with;
use crate::tls::pem::Contents;
use crate::tls::{self, Admission, Validity};

struct Target {
    file: PathBuf,
    certificate: CertificateDer<'static>,
    /// Whether our authority has signed it. An entry in our list has no effect on any other.
    is_ours: bool,
}

/// Adds the certificates of these clients, including those that have been replaced, to `crl.pem`.
/// `clients` has the names of their files, without `.pem`. The caller holds the directory's lock.
///
/// Returns a file with a replaced certificate that daemons still admit, if there is one.
pub(super) fn revoke(directory: &Path, clients: &[String]) -> Result<Option<PathBuf>, CertError> {
    let authorities = &Authorities::read(directory)?;
    let path = directory.join("crl.pem");
    let ours = Authority::read(directory)?;
    let mut targets = Vec::new();
    for client in clients {
        targets.extend(targets_in(directory, client, authorities, &ours)?);
    }
    files::check_is_in_reach(&path)?;
    // A link may have been made for the first list.
    if path.exists() {
        check_has_lists(&path)?;
    }
    let mut serials = Vec::new();
    for target in targets.iter().filter(|target| target.is_ours) {
        serials.push(tls::serial_of(&target.certificate).ok_or_else(|| CertError::Damaged(target.file.clone()))?);
    }
    let lists = lists_with(directory, authorities, &ours, serials)?;

    let unusable = |why| CertError::UnusableList { list: path.clone(), why };
    let after = authorities.admission_with(&lists).map_err(unusable)?;
    let mut still_admitted = None;
    for target in &targets {
        let has_expired =
            Validity::from_certificate(&target.certificate).is_some_and(|validity| validity.has_expired());
        match after.verify(slice::from_ref(&target.certificate)) {
            Err(Error::InvalidCertificate(CertificateError::Revoked)) => {}
            Ok(()) if target.is_ours => return Err(unusable("they would still admit the client".to_owned())),
            Ok(()) if has_expired => {}
            Ok(()) => still_admitted = Some(target.file.clone()),
            // The fault is the list's, so it would shut out every client of our authority.
            Err(error) if authorities.standing_of(&target.certificate) == Standing::Ours => {
                return Err(unusable(error.to_string()));
            }
            Err(_) => {}
        }
    }
    check_others(directory, authorities, &after, &targets)?;
    update_public(&path, lists.iter().map(|list| pem_of("X509 CRL", list)).collect::<String>())?;
    Ok(still_admitted)
}

/// The certificate of this client, and those that it has replaced. Fails if the former is beyond
/// our authority.
fn targets_in(
    directory: &Path,
    client: &str,
    authorities: &Authorities,
    ours: &Authority,
) -> Result<Vec<Target>, CertError> {
    let file = &directory.join(format!("{client}.pem"));
    // The signature decides, since the certificate may be an intermediate's and not a client's.
    let target = |file: PathBuf, certificate: CertificateDer<'static>| {
        let is_ours = tls::has_signature_of(&certificate, &ours.certificate, &tls::provider());
        Target { file, certificate, is_ours }
    };
    let mut targets = Vec::new();
    for certificate in replaced_certificates(file)? {
        targets.push(target(replaced_file(file), certificate));
    }
    let copy = copy_for_host(directory, client);
    if !file.exists()
        && let Ok(certificate) = read_certificate(&copy)
    {
        targets.push(target(copy, certificate));
    }
    if file.exists() || file.is_symlink() || targets.is_empty() {
        let present = target(file.to_owned(), read_certificate(file)?);
        if !present.is_ours && authorities.standing_of(&present.certificate) != Standing::Revoked {
            return Err(CertError::Foreign(present.file));
        }
        targets.push(present);
    }
    Ok(targets)
}

/// Fails if `crl.pem` exists without a list. It may have lost some, so who is revoked is unknown.
pub(super) fn check_has_lists(path: &Path) -> Result<(), CertError> {
    if !path.exists() && !path.is_symlink() {
        return Ok(());
    }
    let bytes = files::read(path)?;
    let invalid = |error| CertError::Pem { path: path.to_owned(), error };
    let found = Contents::read(&bytes, "revocation list").map_err(invalid)?;
    if found.revocation_lists.is_empty() { Err(invalid(found.without("revocation list", &bytes))) } else { Ok(()) }
}

/// Fails if the new lists shut out a certificate in the directory that is not among the targets.
fn check_others(
    directory: &Path,
    authorities: &Authorities,
    after: &Admission,
    targets: &[Target],
) -> Result<(), CertError> {
    // Daemons cannot load the present lists, so the new ones take nothing away.
    let Ok(before) = authorities.admission_with(&authorities.lists) else { return Ok(()) };
    for name in names_in(directory)?.iter().filter(|name| name.ends_with(".pem")) {
        let file = directory.join(name);
        // Other files end in .pem too, and none of them may hold up a revocation.
        let Ok(certificate) = read_certificate(&file) else { continue };
        let chain = slice::from_ref(&certificate);
        if let Err(error) = after.verify(chain)
            && before.verify(chain).is_ok()
            && !targets.iter().any(|target| target.certificate == certificate)
        {
            return Err(CertError::OtherRefused { certificate: file, why: error.to_string() });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::verbs::cert::certificates::make_authority;
    use crate::cli::verbs::cert::client_certificate::sign_client;

    #[test]
    fn every_replaced_certificate_is_revoked() {
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path();
        make_authority(directory).unwrap();
        let mut issued = Vec::new();
        for _ in 0..3 {
            sign_client(directory, "web1").unwrap();
            issued.push(read_certificate(&directory.join("web1.pem")).unwrap());
        }
        assert_eq!(revoke(directory, &["web1".to_owned()]).unwrap(), None);
        let authorities = Authorities::read(directory).unwrap();
        for (index, certificate) in issued.iter().enumerate() {
            assert!(authorities.standing_of(certificate) == Standing::Revoked, "{index}");
        }
    }
}
