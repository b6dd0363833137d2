//! [`ClientName`]: finds the credentials that a name on the command line stands for.
//!
//! | typed | certificates | tokens |
//! |---|---|---|
//! | `web1` | that in `web1.pem`, and those issued to `web1` | `web1` |
//! | `cert:web1` or `token:web1`, as `cert list` shows them | those issued to `web1` | `web1` |
//!
//! Letter case means nothing in a host's name (RFC 4343). A name with `@` is a mail address, and
//! must match exactly.

use std::collections::BTreeSet;
use std::path::Path;

use super::certificates::read_certificate;
use super::client_certificate::{OTHER_FILES, copy_for_host};
use super::error::CertError;
use super::files::CLIENTS;
use super::inventory::names_in;
use super::rules_file::RulesFile;
use crate::cli::text::output::escaped;
use crate::tls;

#[derive(Clone, Copy)]
pub(super) struct ClientName<'a> {
    pub(super) typed: &'a str,
    /// Without `cert:` or `token:`.
    pub(super) bare: &'a str,
}

impl<'a> ClientName<'a> {
    pub(super) fn parse(typed: &'a str) -> Self {
        let bare = typed.strip_prefix("cert:").or_else(|| typed.strip_prefix("token:")).unwrap_or(typed);
        Self { typed, bare }
    }

    /// Whether this is the name of a file or a token, in any case.
    fn matches(self, name: &str) -> bool {
        is_shown_as(name, self.bare) || (!name.contains('@') && name.eq_ignore_ascii_case(self.bare))
    }

    /// The files with this client's certificates, without `.pem`.
    pub(super) fn certificates(self, directory: &Path) -> Result<Vec<String>, CertError> {
        let names = names_in(directory)?;
        let stems = names.iter().filter_map(|name| name.strip_suffix(".pem").or(name.strip_suffix(".replaced")));
        // Other users than the directory's owner cannot list the hosts.
        let mut hosts = names_in(&directory.join(CLIENTS)).unwrap_or_default();
        hosts.retain(|host| read_certificate(&copy_for_host(directory, host)).is_ok());
        let stems = stems.chain(hosts.iter().map(String::as_str));
        let mut found = Vec::new();
        for stem in stems.filter(|stem| !OTHER_FILES.contains(stem)).collect::<BTreeSet<_>>() {
            let certificate = read_certificate(&directory.join(format!("{stem}.pem"))).ok();
            let is_own = match certificate.as_ref().and_then(tls::name_of) {
                Some(owner) if owner.is_of_host && self.matches(&owner.text) => true,
                Some(owner) if is_shown_as(&owner.text, self.bare) => true,
                Some(_) => self.typed == self.bare && self.matches(stem),
                // A file that cannot be read counts, so that it is reported and not passed over.
                None => self.matches(stem),
            };
            if is_own {
                found.push(stem.to_owned());
            }
        }
        Ok(found)
    }

    /// The one token that has this name, in the same case.
    pub(super) fn token(self, rules: &RulesFile) -> Result<Option<String>, CertError> {
        let tokens = rules.tokens()?;
        // A token's own name may begin with `token:`.
        if tokens.contains_key(self.typed) {
            return Ok(Some(self.typed.to_owned()));
        }
        let wanted = self.typed.strip_prefix("token:").unwrap_or(self.typed);
        Ok(tokens.into_keys().find(|name| is_shown_as(name, wanted)))
    }

    pub(super) fn tokens(self, rules: &RulesFile) -> Result<Vec<String>, CertError> {
        Ok(rules.tokens()?.into_keys().filter(|name| name == self.typed || self.matches(name)).collect())
    }
}

/// `cert list` escapes characters that a terminal would not show.
fn is_shown_as(name: &str, typed: &str) -> bool {
    name == typed || escaped(name) == typed
}
