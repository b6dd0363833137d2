//! [`RulesFile`]: adds a client to the access rules, or takes its token away. It edits the text, so
//! comments and the rights of everybody else stay as they are. For a new token of `web1`, it
//! adds these entries:
//!
//! ```text
//! [tokens]
//! web1 = ["HASH"]
//!
//! [[rule]]
//! who = ["token:web1"]
//! may = ["lock"]
//! ```

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use nix::unistd::Uid;
use serde::Deserialize;
use toml::Spanned;

use super::error::CertError;
use super::files::{self, GROUP, Readers, shown};
use super::inventory;
use super::lock::Lock;
use crate::access::{self, DEFAULT_FILE, Demand, Identity, PRIVATE_SOCKET_GROUP, RIGHTS, Right, Rules, TokenHash};
use crate::base::links;
use crate::cli::text::output::{escaped, message};
use crate::tls::DEFAULT_FOLDER;
use distrilock_client::names;
use distrilock_client::text::decoded;
use distrilock_protocol::want::Want;

/// The daemon's rules, with the changes that are not written yet.
pub(super) struct RulesFile {
    pub(super) path: PathBuf,
    /// The rules before the changes, or `None` if the file does not exist. A daemon without rules
    /// lets every client with a certificate look and lock.
    old: Option<Rules>,
    text: String,
    /// A line about each change.
    changes: String,
    /// Lines about what the user may not expect, such as a client that may take only some locks.
    remark: String,
    /// The tokens that the changes concern, each with whether it has to be valid afterwards.
    changed_tokens: BTreeMap<String, bool>,
    /// Keeps other commands from changing the file between our reading and our writing.
    lock: Option<Lock>,
}

/// Where the file has each token's list of hashes.
#[derive(Deserialize)]
struct TokenLists {
    #[serde(default)]
    tokens: BTreeMap<String, Spanned<Vec<String>>>,
}

impl RulesFile {
    /// The rules of the daemon whose certificate is in `directory`.
    pub(super) fn path_for(directory: &Path) -> PathBuf {
        let is_default = directory == Path::new(DEFAULT_FOLDER);
        if is_default { PathBuf::from(DEFAULT_FILE) } else { directory.join("access.toml") }
    }

    pub(super) fn read(directory: &Path) -> Result<Self, CertError> {
        Self::read_file(Self::path_for(directory))
    }

    pub(super) fn read_file(path: PathBuf) -> Result<Self, CertError> {
        Self::at(path, None)
    }

    /// Locks and reads the rules in this file, which need not exist.
    pub(super) fn edit(path: PathBuf) -> Result<Self, CertError> {
        let lock = Lock::on_rules(&path)?;
        Self::at(path, Some(lock))
    }

    fn at(path: PathBuf, lock: Option<Lock>) -> Result<Self, CertError> {
        let mut file = Self {
            path,
            old: None,
            text: String::new(),
            changes: String::new(),
            remark: String::new(),
            changed_tokens: BTreeMap::new(),
            lock,
        };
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

    /// Fails if the rules of `directory` are behind a link whose target is missing, unless that
    /// link may have been made for the first token.
    pub(super) fn check_is_in_reach(&self, directory: &Path) -> Result<(), CertError> {
        // A host's token shows that there have been rules, even if an empty mount point is left.
        if links::is_dangling(&self.path) && inventory::has_host_with_token(directory) {
            return Err(CertError::MissingTarget(self.path.clone()));
        }
        files::check_is_in_reach(&self.path)
    }

    /// Refuses rules that give rights to `anyone`. Once certificates are optional, that is
    /// everybody who can reach the port.
    pub(super) fn check_closed_to_strangers(&self) -> Result<(), CertError> {
        let Some(rules) = &self.old else { return Ok(()) };
        // The default identity has proved nothing, so only rules for `anyone` apply to it.
        match rules.lines_for(&Identity::default()).first() {
            Some(&line) => Err(CertError::Anyone { path: self.path.clone(), line }),
            None => Ok(()),
        }
    }

    /// Adds a rule that lets this certificate lock, unless the administrator has provided for it.
    /// A daemon without rules needs none.
    ///
    /// | the rules that apply to it | a rule is added |
    /// |---|---|
    /// | none, or only those for `anyone` | yes |
    /// | also some for `cert:*` | only if they do not let it lock |
    /// | one that is not for all certificates | no |
    pub(super) fn add_certificate(&mut self, name: &str) -> Result<(), CertError> {
        let Some(rules) = &self.old else { return Ok(()) };
        let who = format!("cert:{name}");
        let own = identity(&who)?;
        let lines = rules.lines_for(&own);
        // Compare the rules that apply to this client with those for two others: a certificate with
        // an empty name, which only `cert:*` and `anyone` match, and a stranger, whom only `anyone`
        // matches.
        let any_certificate = Identity { certificate: Some("".into()), ..Identity::default() };
        let is_singled_out = lines != rules.lines_for(&any_certificate);
        let has_more_than_stranger = lines != rules.lines_for(&Identity::default());
        let may_lock = rules.gives_anywhere(&rules.picked(&own), Right::Lock);
        if !has_more_than_stranger || (!may_lock && !is_singled_out) {
            self.add_rule(&who);
        }
        self.check_may_lock(&who)
    }

    /// Warns if a client may take no lock, and sets `remark` if it may take only some.
    pub(super) fn check_may_lock(&mut self, who: &str) -> Result<(), CertError> {
        if self.old.is_none() {
            return Ok(());
        }
        let rules = self.parse_changed()?;
        let picked = rules.picked(&identity(who)?);
        let file = shown(&self.path);
        // A demand without a name is allowed only by a rule for all names.
        let any_lock = Demand { right: Right::Lock, lock: None, want: Some(Want::PLAIN) };
        if !rules.gives_anywhere(&picked, Right::Lock) {
            let rule = rule_for(who);
            message(&format!(
                "warning: {who} may take no lock, since {file} gives it no rights for that; to let it take any lock, \
                 add:\n{rule}"
            ));
        } else if rules.allows(&picked, any_lock).is_none() {
            self.remark = format!("The rules in {file} let {who} take only some locks, or only in some modes.\n");
        }
        Ok(())
    }

    /// The names under `[tokens]`, each with its number of hashes. A revoked token has none.
    pub(super) fn tokens(&self) -> Result<BTreeMap<String, usize>, CertError> {
        Ok(self.token_lists()?.into_iter().map(|(name, list)| (name, list.get_ref().len())).collect())
    }

    fn token_lists(&self) -> Result<BTreeMap<String, Spanned<Vec<String>>>, CertError> {
        let lists: TokenLists = toml::from_str(&self.text).map_err(|_| CertError::Layout(self.path.clone()))?;
        Ok(lists.tokens)
    }

    /// The rights that a client has for at least one name.
    pub(super) fn rights(&self, who: &str) -> Result<Vec<&'static str>, CertError> {
        let Some(rules) = &self.old else { return Ok(vec!["look", "lock"]) };
        let picked = rules.picked(&identity(who)?);
        Ok(RIGHTS.iter().filter(|(_, right)| rules.gives_anywhere(&picked, *right)).map(|(word, _)| *word).collect())
    }

    /// Empties the lists of hashes of these tokens. The names stay, since daemons up to 0.6 refuse
    /// a file whose rules name a missing token.
    pub(super) fn revoke_tokens(&mut self, names: &[String]) -> Result<(), CertError> {
        let mut hashes = Vec::new();
        for name in names {
            let missing = || CertError::NoToken { name: name.clone(), rules: self.path.clone() };
            let list = self.token_lists()?.remove(name).ok_or_else(missing)?;
            self.text.replace_range(list.span(), "[]");
            self.parse_changed()?;
            self.changes += &format!("Revoked token:{} in {}.\n", escaped(name), shown(&self.path));
            self.changed_tokens.insert(name.clone(), false);
            hashes.extend(list.into_inner());
        }
        for (other, list) in self.token_lists()? {
            if list.get_ref().iter().any(|hash| hashes.iter().any(|revoked| revoked.eq_ignore_ascii_case(hash))) {
                self.remark += &format!("The same secret is listed as token:{}, and stays valid.\n", escaped(&other));
            }
        }
        Ok(())
    }

    /// Adds a token's hash, and a rule for it if the name has none. A known name keeps its rules,
    /// and also its earlier tokens, which its host may still be using.
    pub(super) fn add_token(&mut self, name: &str, token: &str) -> Result<(), CertError> {
        let file = shown(&self.path);
        if self.old.is_none() {
            self.text = first_rules().map_err(CertError::file("look up the group for", &self.path))?;
            self.changes += &format!("Made {file}, which admits this host's users and clients with a certificate.\n");
        }
        let who = format!("token:{name}");
        if let Some(list) = self.token_lists()?.get(name) {
            self.add_hash(&who, list, token);
        } else {
            self.add_token_name(&who, name, token)?;
        }
        self.parse_changed()?;
        self.changed_tokens.insert(name.to_owned(), true);
        self.check_may_lock(&who)
    }

    fn add_hash(&mut self, who: &str, list: &Spanned<Vec<String>>, token: &str) {
        self.text.insert_str(list.span().start + "[".len(), &format!("\"{}\", ", TokenHash::from_token(token)));
        self.changes += &format!("Added a new first hash for {who} to {}.", shown(&self.path));
        if !list.get_ref().is_empty() {
            self.changes += " Its earlier tokens work until you delete the other hashes.";
        }
        self.changes.push('\n');
    }

    /// Adds a new name under `[tokens]`, and a rule for it if it has no other rules than a stranger
    /// has. Some may be left from a deleted token of this name.
    fn add_token_name(&mut self, who: &str, name: &str, token: &str) -> Result<(), CertError> {
        let line = token_line(name, token) + "\n";
        match end_of_tokens_heading(&self.text) {
            Some(at) => self.text.insert_str(at, &line),
            None => self.text += &format!("\n[tokens]\n{line}"),
        }
        let rules = self.parse_changed()?;
        if rules.lines_for(&identity(who)?) == rules.lines_for(&Identity::default()) {
            self.add_rule(who);
        } else {
            self.changes += &format!("Added {who} to {}, which has rules for it already.\n", shown(&self.path));
        }
        Ok(())
    }

    fn add_rule(&mut self, who: &str) {
        self.text += &rule_for(who);
        self.changes += &format!("Added a rule to {}: {who} may take any lock.\n", shown(&self.path));
    }

    /// The rules with the changes. They are invalid if the file has inline tables, which cannot be
    /// extended.
    fn parse_changed(&self) -> Result<Rules, CertError> {
        Rules::parse(&self.text).map_err(|_| CertError::Layout(self.path.clone()))
    }

    pub(super) fn write(&self) -> Result<String, CertError> {
        assert!(self.lock.is_some(), "rules are changed only under their lock");
        if !self.changes.is_empty() {
            self.check_tokens(&self.parse_changed()?)?;
            match &self.old {
                Some(_) => files::rewrite(&self.path, &self.text)?,
                None => files::write(&links::target_of(&self.path), &self.text, Readers::Daemon)?,
            }
            // A daemon also looks at the file's owner, mode and size.
            self.check_tokens(&access::read(&self.path)?)?;
        }
        Ok(format!("{}{}", self.changes, self.remark))
    }

    /// Checks that a daemon with these rules knows the tokens that were added, does not know those
    /// that were revoked, and treats all others as before.
    fn check_tokens(&self, rules: &Rules) -> Result<(), CertError> {
        let mut expected = self.changed_tokens.clone();
        if let Some(old) = &self.old {
            for name in self.tokens()?.into_keys() {
                let was_valid = old.has_token(&name);
                expected.entry(name).or_insert(was_valid);
            }
        }
        match expected.into_iter().find(|(name, is_valid)| rules.has_token(name) != *is_valid) {
            Some((name, _)) => Err(CertError::TokenNotAsMeant { name, rules: self.path.clone() }),
            None => Ok(()),
        }
    }
}

/// The identity of this client. A certificate is assumed to name a host, in any letter case. If it
/// has another kind of name, such as a mail address, the daemon keeps the case, and so may apply
/// other rules.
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

[groups]
# This group also has everybody whom a Unix socket admits that is closed to other users.
"{PRIVATE_SOCKET_GROUP}" = [{administrators}]

# Administrators, through the Unix socket.
[[rule]]
who = ["group:{PRIVATE_SOCKET_GROUP}"]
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

pub(super) fn rule_for(who: &str) -> String {
    format!("\n[[rule]]\nwho = [\"{who}\"]\nmay = [\"lock\"]\n")
}

/// A token's line under `[tokens]`. Nothing in `name` needs escaping, since `main_of_token` has
/// checked that it is a valid lock name.
pub(super) fn token_line(name: &str, token: &str) -> String {
    // In a bare key of TOML, a dot begins a table.
    let is_bare = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'));
    let key = if is_bare { name.to_owned() } else { format!("\"{name}\"") };
    format!("{key} = [\"{}\"]", TokenHash::from_token(token))
}
