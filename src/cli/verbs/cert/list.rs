//! `cert list`: prints who is admitted according to the files. A running daemon applies changes to
//! those files only at its next reload.

use std::fs;
use std::path::Path;

use super::authorities::Standing;
use super::error::CertError;
use super::inventory::{Inventory, Issued};
use super::revocation;
use super::rules_file::RulesFile;
use crate::cli::text::output::{escaped, message};
use crate::cli::text::table;
use crate::tls::{self, Validity};

pub(super) fn table(directory: &Path) -> Result<String, CertError> {
    let rules = RulesFile::read(directory)?;
    if !rules.exists() {
        // An empty table would hide a mistyped directory. The default directory may be missing if
        // its rules exist, since those lie outside it.
        fs::metadata(directory).map_err(CertError::file("read", directory))?;
    }
    let inventory = Inventory::read(directory)?;
    if let Err(error) = revocation::check_has_lists(&directory.join("crl.pem")) {
        message(&format!("warning: revoked clients may be listed as valid: {}", escaped(&error.to_string())));
    }
    if let Err(error) = rules.check_is_in_reach(directory) {
        message(&format!("warning: tokens and rights are unknown: {}", escaped(&error.to_string())));
    }
    let row = |who: &str, state: &str, until: &str, may: &str| [who, state, until, may].map(escaped);
    let mut rows = vec![row("WHO", "STATE", "UNTIL", "MAY")];
    for validity in inventory.authorities.certificates.iter().filter_map(Validity::from_certificate) {
        rows.push(row("authority", state_by_date(validity), &validity.to_string(), "-"));
    }
    if let Some(Issued { validity, .. }) = inventory.daemon {
        rows.push(row("daemon", state_by_date(validity), &validity.to_string(), "-"));
    }
    let rights = |who: &str| -> Result<String, CertError> {
        let rights = rules.rights(who)?;
        Ok(if rights.is_empty() { "nothing".to_owned() } else { rights.join(",") })
    };
    for client in &inventory.clients {
        // A certificate without a usable name gives no `cert:` identity to list.
        let Some(owner) = tls::name_of(&client.certificate) else { continue };
        let who = format!("cert:{}", owner.text);
        let until = client.validity.to_string();
        rows.push(match client.standing {
            Standing::Revoked => row(&who, "revoked", "-", "nothing"),
            Standing::Unknown => row(&who, "unknown authority", &until, "-"),
            Standing::Ours | Standing::OfOtherAuthority => {
                row(&who, state_by_date(client.validity), &until, &rights(&who)?)
            }
        });
    }
    for (name, hashes) in rules.tokens()? {
        let who = format!("token:{name}");
        // Revoking a token empties its list of hashes, and keeps its name.
        if hashes == 0 {
            rows.push(row(&who, "revoked", "-", "nothing"));
        } else {
            rows.push(row(&who, "valid", "no end", &rights(&who)?));
        }
    }
    Ok(table::columns(&rows, None))
}

fn state_by_date(validity: Validity) -> &'static str {
    match validity.left() {
        _ if validity.is_to_come() => "not valid yet",
        None => "expired",
        Some(_) if validity.needs_renewal() => "expires soon",
        Some(_) => "valid",
    }
}
