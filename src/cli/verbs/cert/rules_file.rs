//! [`RulesFile`]: adds a client to the access rules. It only inserts text, so comments and the
//! rights of everybody else stay as they are.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use nix::unistd::Uid;
use serde::Deserialize;
use toml::Spanned;

use super::error::CertError;
use super::files::{self, GROUP, Readers, shown};
use crate::access::{self, DEFAULT_FILE, Identity, Rules, TokenHash};
use crate::cli::text::output::message;
use crate::tls::DEFAULT_FOLDER;
use distrilock_client::names;
use distrilock_client::text::decoded;

/// The daemon's rules, with the changes that are not written yet.
pub(super) struct RulesFile {
    pub(super) path: PathBuf,
    /// The rules before the changes, if there were any.
    old: Option<Rules>,
    text: String,
    /// A line about each change.
    changes: String,
}

/// Where the file has each token's list of hashes.
#[derive(Deserialize)]
struct TokenLists {
    #[serde(default)]
    tokens: BTreeMap<String, Spanned<Vec<String>>>,
}

impl RulesFile {
    /// Reads the rules of the daemon whose certificate is in `directory`.
    pub(super) fn read(directory: &Path) -> Result<Self, CertError> {
        let is_default = directory == Path::new(DEFAULT_FOLDER);
        let path = if is_default { PathBuf::from(DEFAULT_FILE) } else { directory.join("access.toml") };
        let mut file = Self { path, old: None, text: String::new(), changes: String::new() };
        if file.path.try_exists().map_err(CertError::file("read", &file.path))? {
            file.old = Some(access::read(&file.path)?);
            file.text = decoded(files::read(&file.path)?).map_err(CertError::file("read", &file.path))?;
            if !file.text.ends_with('\n') {
                file.text.push('\n');
            }
        }
        Ok(file)
    }

    pub(super) fn exists(&self) -> bool {
        self.path.exists()
    }

    /// Once certificates are optional, `anyone` is everybody who can reach the port.
    pub(super) fn check_closed_to_strangers(&self) -> Result<(), CertError> {
        let Some(rules) = &self.old else { return Ok(()) };
        match rules.lines_for(&Identity::default()).first() {
            Some(&line) => Err(CertError::Anyone { path: self.path.clone(), line }),
            None => Ok(()),
        }
    }

    /// Adds a rule, unless one covers this certificate already, or the daemon needs none.
    pub(super) fn add_certificate(&mut self, name: &str) -> Result<(), CertError> {
        let who = format!("cert:{name}");
        if let Some(rules) = &self.old
            && rules.lines_for(&identity(&who)?) == rules.lines_for(&Identity::default())
        {
            self.add_rule(&who);
            self.checked()?;
        }
        Ok(())
    }

    pub(super) fn warn_if_without_rule(&self, who: &str) -> Result<(), CertError> {
        if self.old.is_some() && self.checked()?.lines_for(&identity(who)?).is_empty() {
            message(&format!(
                "warning: {who} was made before, and {} gives it no rights; to let it take any lock, add:\n{}",
                shown(&self.path),
                rule_for(who)
            ));
        }
        Ok(())
    }

    /// A known name keeps its rules, and its earlier tokens, which its host still uses.
    pub(super) fn add_token(&mut self, name: &str, token: &str) -> Result<(), CertError> {
        let file = shown(&self.path);
        if self.old.is_none() {
            self.text = first_rules().map_err(CertError::file("look up the group for", &self.path))?;
            self.changes += &format!("Made {file}, which admits this host's users and clients with a certificate.\n");
        }
        let who = format!("token:{name}");
        let lists: TokenLists = toml::from_str(&self.text).map_err(|_| CertError::Layout(self.path.clone()))?;
        if let Some(list) = lists.tokens.get(name) {
            self.text.insert_str(list.span().start + "[".len(), &format!("\"{}\", ", TokenHash::of(token)));
            self.changes += &format!(
                "Added a new first hash for {who} to {file}. Its earlier tokens work until you delete the other hashes.\n"
            );
            self.warn_if_without_rule(&who)?;
        } else {
            let line = token_line(name, token) + "\n";
            match end_of_tokens_heading(&self.text) {
                Some(at) => self.text.insert_str(at, &line),
                None => self.text += &format!("\n[tokens]\n{line}"),
            }
            self.add_rule(&who);
        }
        self.checked().map(drop)
    }

    fn add_rule(&mut self, who: &str) {
        self.text += &rule_for(who);
        self.changes += &format!("Added a rule to {}: {who} may take any lock.\n", shown(&self.path));
    }

    /// The rules with the changes. They are invalid if the file has inline tables, which cannot be
    /// extended.
    fn checked(&self) -> Result<Rules, CertError> {
        Rules::parse(&self.text).map_err(|_| CertError::Layout(self.path.clone()))
    }

    /// Writes the changes, if there are any, and describes them.
    pub(super) fn write(&self) -> Result<String, CertError> {
        match &self.old {
            _ if self.changes.is_empty() => {}
            Some(_) => files::rewrite(&self.path, &self.text)?,
            None => files::write(&self.path, &self.text, Readers::Daemon)?,
        }
        Ok(self.changes.clone())
    }
}

/// Who the daemon takes the client for. Its certificate names a host, in any letter case.
fn identity(who: &str) -> Result<Identity, CertError> {
    let mut identity = Identity::parse(who).map_err(CertError::Name)?;
    if let Some(name) = &mut identity.certificate {
        name.make_ascii_lowercase();
        identity.is_host = true;
    }
    Ok(identity)
}

/// Rules that allow what a daemon without rules allows, unless it runs with `--open`.
fn first_rules() -> std::io::Result<String> {
    let mut administrators = "\"unix:root\"".to_owned();
    if !Uid::effective().is_root() {
        administrators += &format!(", \"unix:{}\"", Uid::effective());
    } else if names::group(GROUP)?.is_some() {
        administrators += &format!(", \"unix-group:{GROUP}\"");
    }
    Ok(format!(
        r#"# Who may lock what (docs/operating/access.md). Reload the daemon after a change.

[tokens]

# Administrators, through the Unix socket.
[[rule]]
who = [{administrators}]
may = ["lock", "kick", "admin", "configure"]

# The programs of this host, and clients with a certificate.
[[rule]]
who = ["local", "cert:*"]
may = ["lock"]
"#
    ))
}

/// The offset of the line after `[tokens]`.
fn end_of_tokens_heading(text: &str) -> Option<usize> {
    let mut end = 0;
    for line in text.split_inclusive('\n') {
        end += line.len();
        if line.replace([' ', '\t', '\u{feff}'], "").starts_with("[tokens]") {
            return Some(end);
        }
    }
    None
}

/// A rule that lets somebody take any lock, after an empty line.
pub(super) fn rule_for(who: &str) -> String {
    format!("\n[[rule]]\nwho = [\"{who}\"]\nmay = [\"lock\"]\n")
}

/// A token's line under `[tokens]`.
pub(super) fn token_line(name: &str, token: &str) -> String {
    // In a bare key of TOML, a dot begins a table.
    let is_bare = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'));
    let key = if is_bare { name.to_owned() } else { format!("\"{name}\"") };
    format!("{key} = [\"{}\"]", TokenHash::of(token))
}
