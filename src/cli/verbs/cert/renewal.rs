//! `cert renew`: new dates for the authority and for all that it has signed and not revoked.
//!
//! Names and keys stay, so any mix of old and new files works until the old ones expire. The steps
//! can be taken in any order, and repeated after an interruption (docs/internals/decisions/0056).

use std::path::{Path, PathBuf};

use super::authorities::Standing;
use super::certificates::{self, read_certificate};
use super::client_certificate;
use super::damaged_list;
use super::error::CertError;
use super::files::{self, shown};
use super::inventory::{self, Inventory, Issued};
use super::lock::Lock;
use super::next_steps;
use super::revocation;
use crate::base::host::own_names;
use crate::cli::text::output::{escaped, message};
use crate::tls;

struct Renewal<'a> {
    directory: &'a Path,
    /// The names of the daemon's host, whose programs need no credentials.
    own_names: Vec<String>,
    report: String,
    /// A command for each host that `--daemon` has set up.
    copies: Vec<String>,
    /// A sentence for each other client.
    by_hand: String,
}

/// Returns what was done, and what to do next.
pub(super) fn renew(directory: &Path) -> Result<String, CertError> {
    let _lock = Lock::on_directory(directory)?;
    // The clients on such a list would get new certificates, which no list revokes.
    if let Some(path) = damaged_list::find(directory) {
        return Err(CertError::DamagedList(path));
    }
    revocation::check_has_lists(&directory.join("crl.pem"))?;
    let inventory = Inventory::read(directory)?;
    let until = certificates::renew_authority(directory)?;
    let mut renewal = Renewal {
        directory,
        own_names: own_names(),
        report: format!("Renewed the authority, valid until {until}.\n"),
        copies: Vec::new(),
        by_hand: String::new(),
    };
    if let Some(daemon) = &inventory.daemon {
        renewal.renew_daemon(daemon)?;
    }
    for client in inventory.clients.iter().filter(|client| client.standing != Standing::Revoked) {
        renewal.renew_client(client)?;
    }
    // A host with a token has no certificate of its own, but needs the authority's new one.
    for host in inventory::hosts_with_token(directory)? {
        let authority = renewal.update("ca.pem", &host, "ca.pem")?;
        renewal.add_copy(&host, &[authority]);
    }

    let mut report = renewal.report + &next_steps::for_reload(directory);
    if !renewal.copies.is_empty() {
        let copies: Vec<&str> = renewal.copies.iter().map(String::as_str).collect();
        report += &next_steps::step("Copy the new files to each host", &copies);
    }
    Ok(report + &renewal.by_hand)
}

impl Renewal<'_> {
    fn renew_daemon(&mut self, old: &Issued) -> Result<(), CertError> {
        self.own_names.extend(tls::hosts_of(&old.certificate));
        if old.standing == Standing::Ours
            && let Some(until) = certificates::renew_host(self.directory, &old.certificate)?
        {
            self.report += &format!("Renewed the daemon's certificate, valid until {until}.\n");
        } else {
            self.warn_of_foreign(old);
        }
        Ok(())
    }

    fn renew_client(&mut self, old: &Issued) -> Result<(), CertError> {
        let name = &old.name;
        if old.standing == Standing::Ours
            && let Some(until) = client_certificate::renew_client(self.directory, name, &old.certificate)?
        {
            self.report += &format!("Renewed the certificate of {}, valid until {until}.\n", escaped(name));
        } else {
            self.warn_of_foreign(old);
            return Ok(());
        }
        let client_directory = files::directory_of_client(self.directory, name);
        // `client_directory` is of use only if it belongs to this key. It is missing if `--daemon`
        // was never used for the client, and outdated if a later `cert client` made a new key.
        let has_same_key = read_certificate(&client_directory.join("client.pem"))
            .is_ok_and(|found| tls::public_key_of(&found) == tls::public_key_of(&old.certificate));
        if !has_same_key {
            let certificate = shown(&self.directory.join(format!("{name}.pem")));
            let authority = shown(&self.directory.join("ca.pem"));
            self.by_hand += &format!("Give {} its new {certificate} and {authority}. Its key stays.\n", escaped(name));
            return Ok(());
        }
        let mut new =
            vec![self.update("ca.pem", name, "ca.pem")?, self.update(&format!("{name}.pem"), name, "client.pem")?];
        // The host may have missed an earlier change of its key.
        let key = client_directory.join("client.key");
        if key.exists() {
            new.push(key);
        }
        self.add_copy(name, &new);
        Ok(())
    }

    /// Copies `file` from the authority's directory into the directory for `host`, under the name
    /// `copy`. Returns the copy's path.
    fn update(&self, file: &str, host: &str, copy: &str) -> Result<PathBuf, CertError> {
        let copy = files::directory_of_client(self.directory, host).join(copy);
        files::update_public(&copy, files::read(&self.directory.join(file))?)?;
        Ok(copy)
    }

    fn add_copy(&mut self, host: &str, files: &[PathBuf]) {
        if !self.own_names.iter().any(|own| own.eq_ignore_ascii_case(host)) {
            self.copies.push(next_steps::copy_of_renewed(host, files));
        }
    }

    fn warn_of_foreign(&self, old: &Issued) {
        let path = shown(&self.directory.join(format!("{}.pem", old.name)));
        message(&format!("warning: {path} was made in another way, and is not renewed; it ends at {}", old.validity));
    }
}
