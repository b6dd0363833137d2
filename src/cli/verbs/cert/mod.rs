//! `distrilock cert` and `distrilock token`: credentials for daemons and clients.
//!
//! - `new_client` is `--daemon` of both verbs: all that another host needs.
//! - `list`, `renewal` and `retirement` maintain existing credentials. `inventory` is what they
//!   find in the authority's directory, `authorities` judges it, and `client_name` picks from it.
//! - `next_steps` is what it tells the user to do, and `service` what it knows of the daemon.
//!   `daemon_user` checks that the daemon can read a revocation.
//! - `rules_file` adds clients to the access rules.
//! - `certificates` is the authority with the daemon's certificate, and `client_certificate` makes
//!   those of clients. Both renew one from its `public_key`.
//! - `revocation` checks and writes `crl.pem`, `revocation_list` signs it, and `damaged_list` finds
//!   a list in it that cannot be read.
//! - `lock` makes commands take turns, `files` writes secrets, and `error` says what failed.

mod authorities;
mod certificates;
mod client_certificate;
mod client_name;
mod daemon_user;
mod damaged_list;
mod error;
mod files;
mod inventory;
mod list;
mod lock;
mod new_client;
mod next_steps;
mod public_key;
mod renewal;
mod retirement;
mod revocation;
mod revocation_list;
mod rules_file;
mod service;

use std::io::{self, IsTerminal};
use std::path::Path;

use data_encoding::HEXLOWER;

use crate::access::DEFAULT_FILE;
use crate::cli::error::CommandError;
use crate::cli::options::{CertOptions, CertVerb, TokenOptions, TokenVerb};
use crate::cli::status;
use crate::cli::text::output::{message, print};
use crate::tls::DEFAULT_FOLDER;
use client_name::ClientName;
use distrilock_protocol::name::LockName;
use error::CertError;
use files::shown;
use lock::Lock;
use new_client::Credential;

/// A token has this many random bytes: nobody guesses 256 bits.
const TOKEN_BYTES: usize = 32;

pub(super) fn main(options: &CertOptions) -> Result<u8, CommandError> {
    files::keep_private();
    match &options.verb {
        CertVerb::Ca { directory } => {
            files::create_public_directory(directory)?;
            let _lock = Lock::on_directory(directory)?;
            certificates::make_authority(directory)?;
            message(&format!(
                "made the authority {}; whoever has {} can sign as well",
                shown(&directory.join("ca.pem")),
                shown(&directory.join("ca.key"))
            ));
        }
        CertVerb::Host { directory, names } => {
            let _lock = Lock::on_directory(directory)?;
            let until = certificates::sign_host(directory, names)?;
            message(&format!(
                "made {}, valid until {until}; if the daemon serves TLS already: systemctl reload distrilock (or \
                 SIGHUP), otherwise: systemctl restart distrilock.socket",
                shown(&directory.join("cert.pem"))
            ));
        }
        CertVerb::Client { directory, name, daemon: Some(daemon) } => {
            print(&new_client::set_up(directory, name, daemon, Credential::Certificate)?)?;
        }
        CertVerb::Client { directory, name, daemon: None } => {
            let (certificate, key) = client_certificate::files_of_client(directory, name)?;
            let _lock = Lock::on_directory(directory)?;
            let until = client_certificate::sign_client(directory, name)?;
            message(&format!(
                "made {} and {}, valid until {until}; the client's host needs both, and {}",
                shown(&certificate),
                shown(&key),
                shown(&directory.join("ca.pem"))
            ));
        }
        CertVerb::Revoke { directory, name } => {
            retirement::revoke_certificates(directory, ClientName::parse(name))?.lines().for_each(message);
        }
        // These find the access rules and the service by comparing the directory with
        // `DEFAULT_FOLDER`, so it has to be absolute. `new_client::set_up` sees to that itself.
        CertVerb::List { directory } => print(&list::table(&files::absolute(directory)?)?)?,
        CertVerb::Renew { directory } => print(&renewal::renew(&files::absolute(directory)?)?)?,
        CertVerb::Retire { directory, name } => {
            print(&retirement::retire(&files::absolute(directory)?, ClientName::parse(name))?)?;
        }
    }
    Ok(status::DONE)
}

pub(super) fn main_of_token(options: &TokenOptions) -> Result<u8, CommandError> {
    if let Some(TokenVerb::Revoke { name, tls_dir, access }) = &options.verb {
        files::keep_private();
        let directory = files::absolute(tls_dir.as_deref().unwrap_or(Path::new(DEFAULT_FOLDER)))?;
        let name = ClientName::parse(name);
        let report = match access {
            Some(rules) => retirement::revoke_token_in_file(rules, name)?,
            None => retirement::revoke_token(&directory, name)?,
        };
        print(&report)?;
        return Ok(status::DONE);
    }
    let name = options.name.as_deref().expect("clap requires a name without a verb");
    let name = LockName::parse(name.as_bytes()).map_err(|error| CertError::Name(error.to_string()))?;
    // Without a second word, `token revoke` makes a token that is called `revoke`.
    if name.as_str() == "revoke" {
        message("warning: this makes a new token, and revokes none; for that, use: distrilock token revoke NAME");
    }
    if matches!(name.as_str(), "list" | "ls" | "show") && options.daemon.is_none() {
        message("warning: this makes a new token, and lists none; for that, use: distrilock cert list DIR");
    }
    let token = HEXLOWER.encode(&rand::random::<[u8; TOKEN_BYTES]>());
    if let Some(daemon) = &options.daemon {
        files::keep_private();
        let directory = options.tls_dir.as_deref().unwrap_or(Path::new(DEFAULT_FOLDER));
        print(&new_client::set_up(directory, name.as_str(), daemon, Credential::Token(&token))?)?;
    } else {
        print_token(name.as_str(), &token)?;
    }
    Ok(status::DONE)
}

/// Prints the token on stdout, and what the rules need on stderr: they go to different places.
fn print_token(name: &str, token: &str) -> Result<(), CommandError> {
    let mut rule_in_words = String::new();
    if io::stderr().is_terminal() {
        let rule = rules_file::rule_for(&format!("token:{name}"));
        message(&format!("a token may do nothing without a rule; this one lets it take any lock:\n{rule}"));
    } else {
        // A script may look for the hash in the second line, the last one, or the only one with
        // "=". So the rule is given in words, within the first line.
        rule_in_words = format!(" It needs a [[rule]] with who [\"token:{name}\"] and may [\"lock\"].");
    }
    message(&format!(
        "the token follows; only its owner should see it.{rule_in_words} For the daemon, add this under [tokens] in \
         {DEFAULT_FILE}, and reload it:"
    ));
    message(&rules_file::token_line(name, token));
    print(&format!("{token}\n"))
}
