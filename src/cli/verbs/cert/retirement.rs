//! `cert retire`, `cert revoke` and `token revoke`: shut a client out, and leave files that every
//! daemon accepts. Each says which of the client's credentials it has left valid.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use super::authorities::{Authorities, Standing};
use super::certificates::read_certificate;
use super::client_certificate::files_of_client;
use super::client_name::ClientName;
use super::daemon_user;
use super::error::CertError;
use super::files::{self, CLIENTS, shown};
use super::inventory;
use super::lock::Lock;
use super::next_steps;
use super::revocation;
use super::rules_file::RulesFile;
use super::service::Service;
use crate::access::DEFAULT_FILE;
use crate::base::links;
use crate::cli::text::output::escaped;
use crate::tls::{self, DEFAULT_FOLDER, Validity};

/// Revokes the certificates and the tokens of a host. Returns what was done, and what to do next.
pub(super) fn retire(directory: &Path, name: ClientName<'_>) -> Result<String, CertError> {
    let _lock = Lock::on_directory(directory)?;
    let mut rules = RulesFile::edit(RulesFile::path_for(directory))?;
    rules.check_is_in_reach(directory)?;
    let clients = name.certificates(directory)?;
    let tokens = name.tokens(&rules)?;
    if clients.is_empty() && tokens.is_empty() {
        check_is_client(name)?;
        check_none_below("", "retire", directory, name)?;
        return Err(CertError::NoHost {
            name: name.typed.to_owned(),
            authority: directory.to_owned(),
            rules: rules.path,
            directory: files::typed(directory),
        });
    }
    // This changes only the text in memory. Nothing is written until all checks have passed.
    rules.revoke_tokens(&tokens)?;
    let mut still_admitted = None;
    if !clients.is_empty() {
        // A link whose target is missing would be replaced by a list without the earlier entries.
        revocation::check_has_lists(&directory.join("crl.pem"))?;
        still_admitted = revocation::revoke(directory, &clients)?;
    }

    let mut report = String::new();
    for client in &clients {
        report +=
            &format!("Revoked the certificates of {} in {}.\n", escaped(client), shown(&directory.join("crl.pem")));
    }
    report += &rules.write()?;
    remove_directories(directory, &[clients.as_slice(), tokens.as_slice()].concat())?;
    let mut owners = owners_of(directory, &clients);
    owners.insert(name.bare.to_owned());
    report += &certificates_left(directory, &owners)?;
    report += &tokens_left(&rules, &owners)?;
    report += &advice_for_other_rules(directory, name);
    report += &next_steps::for_reload(directory);
    let list = directory.join("crl.pem");
    let mut changed = Vec::new();
    if !tokens.is_empty() {
        changed.push(rules.path.as_path());
    }
    if clients.is_empty() {
        check_none_below(&report, "retire", directory, name)?;
    } else {
        changed.push(&list);
        report += "Its sessions then get no further lock, but keep those that they hold.\n";
    }
    let report = outcome_for_service(outcome(report, still_admitted)?, directory, |rules| {
        !valid_tokens_in(rules, name).is_empty()
    })?;
    daemon_user::check_reads(report, &changed)
}

pub(super) fn revoke_certificates(directory: &Path, name: ClientName<'_>) -> Result<String, CertError> {
    let _lock = Lock::on_directory(directory)?;
    let mut clients = if name.typed.starts_with("token:") { Vec::new() } else { name.certificates(directory)? };
    // The exact name of a file means only that file: the client may have a new key in another one.
    if clients.iter().any(|client| client == name.typed) {
        clients.retain(|client| client == name.typed);
    }
    // This user need not be able to read the rules, which serve only for remarks here.
    let rules = RulesFile::read(&files::absolute(directory)?).ok();
    if clients.is_empty() {
        check_none_below("", "revoke", directory, name)?;
        if rules.is_some_and(|rules| name.tokens(&rules).is_ok_and(|tokens| !tokens.is_empty())) {
            return Err(CertError::OnlyToken { directory: files::typed(directory), name: name.typed.to_owned() });
        }
        check_is_client(name)?;
        files_of_client(directory, name.bare)?;
        return Err(CertError::NoCertificate { name: name.typed.to_owned(), directory: files::typed(directory) });
    }
    let still_admitted = revocation::revoke(directory, &clients)?;
    let certificates: Vec<String> = clients.iter().map(|client| shown(&file_of(directory, client))).collect();
    let mut report = format!(
        "added {} to {}; systemctl reload distrilock (or SIGHUP) puts it in force, and connected sessions \
         then get no further lock\n",
        certificates.join(", "),
        shown(&directory.join("crl.pem"))
    );
    let owners = owners_of(directory, &clients);
    report += &certificates_left(directory, &owners)?;
    if let Some(rules) = &rules {
        report += &tokens_left(rules, &owners)?;
    }
    daemon_user::check_reads(outcome(report, still_admitted)?, &[&directory.join("crl.pem")])
}

/// Revokes a token in the rules of `directory`, and removes the files that were made for its host.
pub(super) fn revoke_token(directory: &Path, name: ClientName<'_>) -> Result<String, CertError> {
    let _lock = Lock::on_directory(directory)?;
    let rules = RulesFile::path_for(directory);
    let (token, mut report) = revoke_in(rules.clone(), name)?;
    if inventory::hosts_with_token(directory)?.contains(&token) {
        files::remove(&directory.join(CLIENTS).join(&token))?;
    }
    report += &certificates_left(directory, &BTreeSet::from([token.clone()]))?;
    report += &advice_for_other_rules(directory, name);
    report += &next_steps::for_reload(directory);
    let report = outcome_for_service(report, directory, |rules| valid_tokens_in(rules, name).contains(&token))?;
    daemon_user::check_reads(report, &[&rules])
}

pub(super) fn revoke_token_in_file(rules: &Path, name: ClientName<'_>) -> Result<String, CertError> {
    let (_, report) = revoke_in(rules.to_owned(), name)?;
    // `for_reload` looks for a service that uses a directory. Given a file it finds none, and
    // returns its general advice: send SIGHUP, or reload the unit.
    daemon_user::check_reads(report + &next_steps::for_reload(rules), &[rules])
}

/// Returns the token's name in the rules, and what was done.
fn revoke_in(rules: PathBuf, name: ClientName<'_>) -> Result<(String, String), CertError> {
    if links::is_dangling(&rules) {
        return Err(CertError::MissingTarget(rules));
    }
    let mut rules = RulesFile::edit(rules)?;
    if !rules.exists() {
        return Err(CertError::NoRules(rules.path));
    }
    let token = name.token(&rules)?.unwrap_or_else(|| name.typed.to_owned());
    rules.revoke_tokens(std::slice::from_ref(&token))?;
    let report = rules.write()? + &tokens_left(&rules, &BTreeSet::from([token.clone()]))?;
    Ok((token, report))
}

/// Fails for the two rows of `cert list` that are not clients.
fn check_is_client(name: ClientName<'_>) -> Result<(), CertError> {
    if matches!(name.typed, "authority" | "daemon") { Err(CertError::NoClient(name.typed.to_owned())) } else { Ok(()) }
}

/// A revocation has failed if a certificate that it was meant for is still admitted.
fn outcome(report: String, still_admitted: Option<PathBuf>) -> Result<String, CertError> {
    match still_admitted {
        Some(file) => Err(CertError::StillAdmitted { done: report, file }),
        None => Ok(report),
    }
}

/// Fails if `directory` has no authority, and its subdirectory `tls` has a certificate of the
/// client that is not revoked. `/etc/distrilock` is such a directory, and has the access rules too.
fn check_none_below(done: &str, verb: &'static str, directory: &Path, name: ClientName<'_>) -> Result<(), CertError> {
    let below = directory.join("tls");
    // A host that is a client itself has a copy of `ca.pem` in `/etc/distrilock`, but not the key.
    if directory.join("ca.key").exists() || !below.join("ca.pem").exists() {
        return Ok(());
    }
    let authorities = Authorities::read(&below)?;
    for client in name.certificates(&below)? {
        let certificate = read_certificate(&file_of(&below, &client));
        if !certificate.is_ok_and(|certificate| authorities.standing_of(&certificate) == Standing::Revoked) {
            let name = files::typed(Path::new(name.typed));
            return Err(CertError::AuthorityBelow {
                done: done.to_owned(),
                verb,
                directory: files::typed(&below),
                name,
            });
        }
    }
    Ok(())
}

/// A revocation has also failed if the packaged service reads other rules, and `has_token` says
/// that they still have a token that it was meant for.
fn outcome_for_service(
    report: String,
    directory: &Path,
    has_token: impl Fn(&Path) -> bool,
) -> Result<String, CertError> {
    if let Ok(Some(service)) = Service::read(directory)
        && let Some(rules) = service.other_rules()
        // The service has another working directory than this command.
        && rules.is_absolute()
        && has_token(rules)
    {
        return Err(CertError::TokenStillAdmitted { done: report, rules: rules.to_owned() });
    }
    Ok(report)
}

fn file_of(directory: &Path, client: &str) -> PathBuf {
    directory.join(format!("{client}.pem"))
}

fn owners_of(directory: &Path, clients: &[String]) -> BTreeSet<String> {
    let certificates = clients.iter().filter_map(|client| read_certificate(&file_of(directory, client)).ok());
    certificates.filter_map(|certificate| tls::name_of(&certificate)).map(|owner| owner.text.into()).collect()
}

fn certificates_left(directory: &Path, owners: &BTreeSet<String>) -> Result<String, CertError> {
    let authorities = Authorities::read(directory)?;
    let mut left = BTreeSet::new();
    for owner in owners {
        let mut clients = ClientName::parse(owner).certificates(directory)?;
        // The daemon's certificate is valid for a client too.
        let daemon = "cert".to_owned();
        if owners_of(directory, std::slice::from_ref(&daemon)).contains(&owner.to_ascii_lowercase()) {
            clients.push(daemon);
        }
        for client in &clients {
            let file = file_of(directory, client);
            let Ok(certificate) = read_certificate(&file) else { continue };
            let has_expired = Validity::from_certificate(&certificate).is_some_and(|validity| validity.has_expired());
            if !has_expired && authorities.standing_of(&certificate) != Standing::Revoked {
                let owner = escaped(owner);
                let file = shown(&file);
                left.insert(format!("{owner} also has a certificate, which stays valid: {file}\n"));
            }
        }
    }
    Ok(left.into_iter().collect())
}

fn tokens_left(rules: &RulesFile, owners: &BTreeSet<String>) -> Result<String, CertError> {
    let mut left = String::new();
    for owner in owners {
        for token in valid_tokens(rules, ClientName::parse(owner))? {
            left += &format!("{} also has token:{}, which stays valid.\n", escaped(owner), escaped(&token));
        }
    }
    Ok(left)
}

fn valid_tokens(rules: &RulesFile, name: ClientName<'_>) -> Result<Vec<String>, CertError> {
    let hashes = rules.tokens()?;
    let mut tokens = name.tokens(rules)?;
    tokens.retain(|token| hashes.get(token).is_some_and(|count| *count > 0));
    Ok(tokens)
}

/// A file that cannot be read has none, since it may be a leftover that no daemon uses.
fn valid_tokens_in(file: &Path, name: ClientName<'_>) -> Vec<String> {
    RulesFile::read_file(file.to_owned()).and_then(|rules| valid_tokens(&rules, name)).unwrap_or_default()
}

/// The default directory can have rules both beside it and in it, and only the daemon's options
/// say which it reads. Returns the file that [`RulesFile::path_for`] does not choose.
fn other_rules(directory: &Path) -> Option<PathBuf> {
    if !files::is_same(Path::new(DEFAULT_FOLDER), directory) {
        return None;
    }
    let chosen = RulesFile::path_for(directory);
    [DEFAULT_FILE.into(), directory.join("access.toml")].into_iter().find(|file| *file != chosen)
}

/// Says how to revoke the tokens that a client may have in other rules than those of `directory`.
fn advice_for_other_rules(directory: &Path, name: ClientName<'_>) -> String {
    let mut advice = String::new();
    if let Some(rules) = other_rules(directory) {
        let file = files::typed(&rules);
        for token in valid_tokens_in(&rules, name) {
            let token = files::typed(Path::new(&token));
            advice += &format!("token:{token} stays valid if the daemon reads {file}. To revoke it there:\n");
            advice += &format!("    distrilock token revoke {token} --access {file}\n");
        }
    }
    advice + &next_steps::for_other_rules(directory, name.bare)
}

/// Removes the directories that `--daemon` has made for these hosts, so that no renewal copies
/// anything to them.
fn remove_directories(directory: &Path, hosts: &[String]) -> Result<(), CertError> {
    let clients = directory.join(CLIENTS);
    // A token's name may be any text, so it becomes a path only if the listing has it.
    for host in inventory::names_in(&clients)?.iter().filter(|host| hosts.contains(host)) {
        files::remove(&clients.join(host))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_valid_tokens_of_the_client_are_found() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("access.toml");
        let left = |name| valid_tokens_in(&file, ClientName::parse(name));
        assert!(left("web1").is_empty());

        let mut rules = RulesFile::edit(file.clone()).unwrap();
        rules.add_token("web1", "secret").unwrap();
        rules.write().unwrap();
        drop(rules);
        assert_eq!(left("web1"), ["web1"]);
        assert!(left("web2").is_empty());

        revoke_in(file.clone(), ClientName::parse("web1")).unwrap();
        assert!(left("web1").is_empty());
    }
}
