//! `cert retire` and `token revoke`: shut a client out, and leave files that every daemon accepts.

use std::path::Path;

use super::error::CertError;
use super::files::{self, CLIENTS, shown};
use super::inventory::{self, Inventory, Issued, Standing};
use super::next_steps;
use super::revocation;
use super::rules_file::RulesFile;
use crate::cli::text::output::escaped;

/// Revokes the certificates and the token of a host. Returns what was done, and what to do next.
pub(super) fn retire(directory: &Path, name: &str) -> Result<String, CertError> {
    let _lock = files::lock_clients(directory)?;
    let mut rules = RulesFile::read(directory)?;
    let inventory = Inventory::read(directory)?;
    let own: Vec<&Issued> = inventory.clients.iter().filter(|client| belongs_to_host(client, name)).collect();
    // This changes only the text in memory. Nothing is written until all checks have passed.
    // Unlike a certificate's name, a token's must match in case. So retiring `WEB1` revokes the
    // certificate of `web1` and reports success, but leaves the token `web1` valid.
    let has_token = rules.revoke_token(name)?;
    if own.is_empty() && !has_token {
        return Err(CertError::NoHost {
            name: name.to_owned(),
            authority: directory.to_owned(),
            rules: rules.path,
            directory: files::typed(directory),
        });
    }
    // Only its own authority can revoke a certificate.
    if let Some(foreign) =
        own.iter().find(|client| matches!(client.standing, Standing::OfOtherAuthority | Standing::Unknown))
    {
        return Err(CertError::Foreign(directory.join(format!("{}.pem", foreign.name))));
    }

    let mut report = String::new();
    for client in &own {
        revocation::revoke(directory, &client.name)?;
        files::remove(&directory.join(CLIENTS).join(&client.name))?;
        let list = shown(&directory.join("crl.pem"));
        report += &format!("Revoked the certificates of {} in {list}.\n", escaped(&client.name));
    }
    report += &rules.write()?;
    remove_directory_with_token(directory, name)?;
    report += &next_steps::for_reload(directory);
    // A token needs no such remark: once the rules are reloaded, it proves nothing in any session.
    if !own.is_empty() {
        report += "Sessions that are connected with its certificate continue until they end, or you kick them.\n";
    }
    Ok(report)
}

/// Revokes a token in the rules of `directory`, and removes the files that were made for its host.
/// If `access` names a file of rules, only that file is changed. No lock is taken then, so this
/// change or a simultaneous one to that file can be lost.
pub(super) fn revoke_token(directory: &Path, access: Option<&Path>, name: &str) -> Result<String, CertError> {
    let Some(path) = access else {
        let _lock = files::lock_clients(directory)?;
        let mut report = revoke_in(RulesFile::read(directory)?, name)?;
        remove_directory_with_token(directory, name)?;
        let inventory = Inventory::read(directory)?;
        if inventory.clients.iter().any(|client| belongs_to_host(client, name) && client.standing != Standing::Revoked)
        {
            report += &format!("{} also has a certificate, which stays valid.\n", escaped(name));
        }
        return Ok(report + &next_steps::for_reload(directory));
    };
    // `for_reload` looks for a service that uses a directory. Given a file it finds none, and
    // returns its general advice: send SIGHUP, or reload the unit.
    Ok(revoke_in(RulesFile::at(path.to_owned())?, name)? + &next_steps::for_reload(path))
}

fn revoke_in(mut rules: RulesFile, name: &str) -> Result<String, CertError> {
    if !rules.revoke_token(name)? {
        return Err(CertError::NoToken { name: name.to_owned(), rules: rules.path });
    }
    rules.write()
}

/// Whether the rules of `directory` can be read, and have a token of this name.
pub(super) fn has_token(directory: &Path, name: &str) -> bool {
    RulesFile::read(directory).and_then(|rules| rules.tokens()).is_ok_and(|tokens| tokens.contains_key(name))
}

/// Whether a certificate is that of `name`. Host names are compared without regard to case, since
/// daemons show them in lower case. A name with `@` is a mail address, and must match exactly.
fn belongs_to_host(client: &Issued, name: &str) -> bool {
    client.name == name || (!name.contains('@') && client.name.eq_ignore_ascii_case(name))
}

/// Removes the directory that `token --daemon` has made for a host, so that no renewal copies
/// anything to it.
fn remove_directory_with_token(directory: &Path, name: &str) -> Result<(), CertError> {
    // A token's name may be any text, so it becomes a path only if the listing has it.
    if inventory::hosts_with_token(directory)?.iter().any(|host| host == name) {
        files::remove(&directory.join(CLIENTS).join(name))?;
    }
    Ok(())
}
