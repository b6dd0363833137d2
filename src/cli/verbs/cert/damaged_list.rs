//! Warns of a revocation list whose entries cannot be read. Such a list is never rewritten or
//! dropped, since that would let its clients back in. Daemons refuse the file that contains it.

use std::path::Path;

use rustls::pki_types::CertificateRevocationListDer;
use webpki::BorrowedCertRevocationList;

use super::files::{self, shown};
use crate::cli::text::output::message;
use crate::tls::pem::Contents;

/// Warns if `crl.pem` has such a list. The callers report a file that cannot be read at all.
pub(super) fn warn_if_any(directory: &Path) {
    let path = directory.join("crl.pem");
    let Ok(file) = files::read(&path) else { return };
    let Ok(contents) = Contents::read(&file, "revocation list") else { return };
    if contents.revocation_lists.iter().all(is_readable) {
        return;
    }
    message(&format!(
        "warning: {} has a revocation list that cannot be read, so daemons refuse that file, and no new revocation \
         takes effect; restore that list, or delete it and revoke its clients again. Until then, this command treats \
         those clients as valid",
        shown(&path)
    ));
}

/// Daemons read lists with the same parser.
fn is_readable(list: &CertificateRevocationListDer<'_>) -> bool {
    let Ok(entries) = BorrowedCertRevocationList::from_der(list) else { return false };
    (&entries).into_iter().all(|entry| entry.is_ok())
}
