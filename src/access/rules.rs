//! [`Rules`]: the file of access rules. What no rule allows is not allowed; there are no rules that
//! forbid, so that no two of them contradict each other, and their order does not matter.
//!
//! A check does not walk through all rules, of which there may be thousands. The rules whose `who`
//! matches an identity are collected once into a bitset, [`Picked`]. The rules whose `names` match
//! a lock are found in an index, [`Globs`]. Only rules that are in both sets are examined.
//!
//! | rule | `who` | `names` | `may` |
//! |---|---|---|---|
//! | 0 | `anyone` | absent | `look` |
//! | 1 | `token:ci` | `ci-*` | `lock` |
//! | 2 | `unix:root` | `ci-*` | `kick` |
//!
//! With this file, [`Rules::picked`] gives `token:ci` the rules 0 and 1. The rules of the lock
//! `ci-7` are 0, 1 and 2. To check an acquire, [`Rules::allows`] therefore examines 0 and 1, and
//! finds that 1 allows it.
//!
//! The rules treat a pool as the mode `slots`, and `slots_max` limits how much of it a request may
//! take.

use std::borrow::Cow;
use std::collections::HashMap;
use std::fmt;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};

use serde::Deserialize;

use super::globs::Globs;
use super::identity::Identity;
use super::quota::Limits;
use super::rule_set::{self, Bits, RuleSet};
use super::subjects::Subjects;
use super::token::TokenHash;
use crate::base::sync::locked;
use distrilock_client::text_of_name;
use distrilock_engine::{Extent, Want};
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::Token;

/// What a session may be allowed to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Right {
    /// See who holds locks and who waits.
    Look,
    /// Acquire locks, and see who holds them.
    Lock,
    /// End the sessions of others.
    Kick,
    /// Change what the daemon does for everybody.
    Admin,
    /// Change the settings of names: pools, hosts and pauses.
    Configure,
    /// Reserve a member of a pool for oneself, and end that reservation.
    Reserve,
}

pub(crate) const RIGHTS: [(&str, Right); 6] = [
    ("look", Right::Look),
    ("lock", Right::Lock),
    ("kick", Right::Kick),
    ("admin", Right::Admin),
    ("configure", Right::Configure),
    ("reserve", Right::Reserve),
];

impl fmt::Display for Right {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let word = RIGHTS.iter().find(|(_, right)| right == self).map(|(word, _)| *word);
        f.write_str(word.expect("every right has a word"))
    }
}

/// What somebody wants to do.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Demand<'a> {
    /// The right that it takes.
    pub right: Right,
    /// With which lock; `None`: with all of them, or with none in particular.
    pub lock: Option<&'a LockName>,
    /// How the lock is to be held, if it is to be acquired.
    pub want: Option<Want>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum ModeName {
    Exclusive,
    Shared,
    Slots,
}

/// What one rule allows. Its `who` and its `names` are in the indexes of [`Rules`].
#[derive(Debug)]
pub(super) struct Rule {
    /// Where it begins in the file, from 1.
    pub(super) line: usize,
    /// The first entries of its `who`, if it gives an *administrative* right: any but `look` and
    /// `lock`. A refusal names them.
    pub(super) administrators: Vec<String>,
    pub(super) may: Vec<Right>,
    /// `None`: all modes.
    pub(super) modes: Option<Vec<ModeName>>,
    pub(super) slots_max: Option<u32>,
    /// Never negative, so that a request without a priority fits.
    pub(super) priority_max: Option<i8>,
}

#[derive(Debug)]
pub(crate) struct Rules {
    pub(super) id: RulesId,
    /// Whom a refused client should ask.
    pub(super) contact: Option<String>,
    pub(super) warnings: Vec<String>,
    /// The first few lines that name a token which the file does not have.
    pub(super) missing_tokens: Vec<usize>,
    /// The name and the hash of each token, sorted by name. A name can have several hashes.
    pub(super) tokens: Vec<(Box<str>, TokenHash)>,
    pub(super) rules: Vec<Rule>,
    pub(super) limits: Vec<Limits>,
    pub(super) subjects: Subjects,
    pub(super) for_all_names: RuleSet,
    /// The distinct patterns in the `names` of all rules.
    pub(super) patterns: Globs,
    /// For each of `patterns`, by its number: the rules that mention it.
    pub(super) rules_of_pattern: Vec<RuleSet>,
    /// A cache for [`Self::picked`]. The key is the numbers of an identity's [`Subjects`].
    pub(super) picked: Mutex<HashMap<Box<[u32]>, Weak<Picked>>>,
}

/// A number for each file of rules that was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RulesId(u64);

impl Default for RulesId {
    fn default() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        Self(NEXT.fetch_add(1, Ordering::Relaxed))
    }
}

/// The rules and limits that apply to one identity. Identities with the same subjects share them.
#[derive(Debug)]
pub(crate) struct Picked {
    /// The rules from which it was picked. Its numbers mean nothing in others.
    source: RulesId,
    rules: Bits,
    limits: Option<Limits>,
}

impl Rules {
    /// The name and the hash of a token, if the file lists it. A wrong token takes as long as a
    /// right one.
    #[must_use]
    pub(crate) fn token(&self, token: &Token) -> Option<(Box<str>, TokenHash)> {
        let hash = TokenHash::from_token(token.secret());
        // All are compared, so that the time does not say which one fits.
        let mut found = None;
        for (name, known) in &self.tokens {
            let fits = known.is(&hash);
            if fits && found.is_none() {
                found = Some((name.clone(), known.clone()));
            }
        }
        found
    }

    /// An identity as these rules see it. A token that they no longer list proves nothing, even if
    /// another one has its name.
    #[must_use]
    pub(crate) fn known<'a>(&self, who: &'a Identity) -> Cow<'a, Identity> {
        let Some(name) = &who.token else { return Cow::Borrowed(who) };
        // They are in the order of their names.
        let first = self.tokens.partition_point(|(known, _)| known < name);
        let mut of_name = self.tokens[first..].iter().take_while(|(known, _)| known == name);
        // A session that an older daemon has handed over has no hash, so its name has to do.
        if of_name.any(|(_, hash)| who.token_hash.as_ref().is_none_or(|shown| shown.is(hash))) {
            return Cow::Borrowed(who);
        }
        Cow::Owned(Identity { token: None, token_hash: None, ..who.clone() })
    }

    #[must_use]
    pub(crate) fn has_token(&self, name: &str) -> bool {
        self.tokens.iter().any(|(known, _)| **known == *name)
    }

    #[must_use]
    pub(crate) fn picked(&self, who: &Identity) -> Arc<Picked> {
        let subjects = self.subjects.matching(&self.known(who));
        if let Some(picked) = locked(&self.picked).get(&subjects).and_then(Weak::upgrade) {
            return picked;
        }
        let (rules, limit_index) = self.subjects.rules_and_limit(&subjects, self.rules.len());
        let limits = limit_index.map(|index| self.limits[index as usize]);
        let picked = Arc::new(Picked { source: self.id, rules, limits });
        let mut cache = locked(&self.picked);
        if cache.len() == cache.capacity() {
            // Drop the entries of identities that have gone. Then make room for as many again as
            // remain, so that this scan is not repeated for each new identity.
            cache.retain(|_, entry| entry.strong_count() > 0);
            let count = cache.len();
            cache.reserve(count);
        }
        cache.insert(subjects, Arc::downgrade(&picked));
        picked
    }

    /// The lines of all rules that apply to an identity, whatever they allow.
    #[must_use]
    pub(crate) fn lines_for(&self, who: &Identity) -> Vec<usize> {
        let picked = self.picked(who);
        let mut lines = Vec::new();
        for (number, rule) in (0..).zip(&self.rules) {
            if rule_set::has(&picked.rules, number) {
                lines.push(rule.line);
            }
        }
        lines
    }

    /// Whether `picked` was made from these rules, and not from those before or after a reload.
    #[must_use]
    pub(crate) fn has(&self, picked: &Picked) -> bool {
        self.id == picked.source
    }

    /// The line of the identity's first rule that allows the demand; `None` if it is denied.
    /// `picked` must come from [`Self::picked`] of these rules.
    #[must_use]
    pub(crate) fn allows(&self, picked: &Picked, demand: Demand<'_>) -> Option<usize> {
        let Demand { right, lock, want } = demand;
        self.first_rule(picked, lock, |rule| rule.gives(right) && rule.fits(want)).map(|rule| rule.line)
    }

    /// Whether any rule of an identity gives a right. The rule's `names` are ignored, even if they
    /// match nothing, or keep `admin` from having an effect.
    pub(crate) fn gives_anywhere(&self, picked: &Picked, right: Right) -> bool {
        (0..).zip(&self.rules).any(|(number, rule)| rule_set::has(&picked.rules, number) && rule.gives(right))
    }

    /// Names a few identities that have an administrative right, from the first rule that gives it.
    pub(super) fn administrators_for(&self, right: Right, lock: Option<&LockName>) -> Option<String> {
        // Search as an imaginary identity to which every rule applies.
        let everybody = Picked { source: self.id, rules: rule_set::all_of(self.rules.len()), limits: None };
        let is_wanted = |rule: &Rule| rule.gives(right) && !rule.administrators.is_empty();
        let rule = self.first_rule(&everybody, lock, is_wanted)?;
        Some(rule.administrators.join(", "))
    }

    /// Whether one rule lets an identity acquire a lock in every way; `None`: every lock. It is
    /// false if only several rules together do, so false is no denial: ask [`Self::allows`] then.
    #[must_use]
    pub(crate) fn allows_every_acquire(&self, picked: &Picked, lock: Option<&LockName>) -> bool {
        let in_every_way =
            |rule: &Rule| rule.modes.is_none() && rule.slots_max.is_none() && rule.priority_max.is_none();
        self.first_rule(picked, lock, |rule| rule.gives(Right::Lock) && in_every_way(rule)).is_some()
    }

    /// The identity's first rule that applies to the lock and passes `is_wanted`.
    /// Without a lock, only the rules for all names apply.
    fn first_rule(&self, picked: &Picked, lock: Option<&LockName>, is_wanted: impl Fn(&Rule) -> bool) -> Option<&Rule> {
        assert!(self.has(picked), "the numbers of other rules mean nothing here");
        // Each search returns the number of the first such rule that it finds.
        let search_set =
            |set: &RuleSet| set.among(&picked.rules).find(|number| is_wanted(&self.rules[*number as usize]));
        let search_pattern = |pattern: u32| search_set(&self.rules_of_pattern[pattern as usize]);
        let search_name = |name: &str| {
            // Only patterns that have such a rule are worth comparing with the name.
            let patterns = self.patterns.matching(name, |pattern| search_pattern(pattern).is_some());
            patterns.filter_map(search_pattern).min()
        };
        let mut by_text = None;
        let mut by_name = None;
        if let Some(lock) = lock {
            // Clients encode a text such as `envs/prod` as a lock name, and a rule may give either.
            by_text = text_of_name(lock.as_str()).and_then(|text| search_name(&text));
            by_name = search_name(lock.as_str());
        }
        let number = [search_set(&self.for_all_names), by_name, by_text].into_iter().flatten().min()?;
        Some(&self.rules[number as usize])
    }

    pub(crate) fn warnings(&self, path: &Path) -> Vec<String> {
        self.warnings.iter().map(|warning| format!("access rules {}: {warning}", path.display())).collect()
    }

    #[must_use]
    pub(crate) fn contact(&self) -> Option<&str> {
        self.contact.as_deref()
    }
}

impl Picked {
    /// The limits of the identity: the first that the file has for it.
    #[must_use]
    pub(crate) fn limits(&self) -> Option<Limits> {
        self.limits
    }
}

impl Rule {
    fn gives(&self, right: Right) -> bool {
        if self.may.contains(&right) {
            return true;
        }
        // Some rights include others.
        match right {
            Right::Look => self.may.iter().any(|may| matches!(may, Right::Lock | Right::Configure | Right::Reserve)),
            Right::Reserve => self.may.contains(&Right::Configure),
            Right::Lock | Right::Kick | Right::Admin | Right::Configure => false,
        }
    }

    /// Whether an acquire stays within the rule's `modes`, `slots_max` and `priority_max`. Any
    /// other request (`None`) does. `slots_max` does not limit an exclusive acquire, although that
    /// takes all slots; only `modes` forbids one.
    fn fits(&self, want: Option<Want>) -> bool {
        let Some(want) = want else { return true };
        let (mode, take) = match want.extent {
            Extent::Exclusive => (ModeName::Exclusive, None),
            Extent::Shared => (ModeName::Shared, None),
            Extent::Slots { take, .. } => (ModeName::Slots, Some(take.into())),
            Extent::Pool(take) => (ModeName::Slots, Some(take.count())),
        };
        let take_fits = take.is_none_or(|take| self.slots_max.is_none_or(|slots_max| take <= slots_max));
        let priority_fits = self.priority_max.is_none_or(|priority_max| want.priority <= priority_max);
        take_fits && priority_fits && self.modes.as_ref().is_none_or(|modes| modes.contains(&mode))
    }
}

#[cfg(test)]
mod tests {
    use super::super::identity::{Origin, UnixPeer};
    use super::*;
    use distrilock_engine::Mode;

    const FILE: &str = r#"
contact = "ops@example.com"

[tokens]
ci = ["sha256:2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b", "sha256:0000000000000000000000000000000000000000000000000000000000000000"]

[groups]
ops = ["unix:0", "cert:*.ops.example.com"]

[[rule]]
who = ["group:ops"]
may = ["lock", "kick", "admin"]

[[rule]]
who = ["token:ci"]
names = ["ci-*", "gpu"]
may = ["lock"]
modes = ["shared", "slots"]
slots_max = 2

[[rule]]
who = ["anyone"]
names = ["public-?"]
may = ["look"]

[[limit]]
who = ["anyone"]
locks = 5
"#;

    fn lock(name: &str) -> LockName {
        LockName::parse(name.as_bytes()).unwrap()
    }

    /// Whether somebody may do something with a lock, and by the rule in which line.
    fn line(rules: &Rules, who: &Identity, right: Right, name: &str, want: Option<Want>) -> Option<usize> {
        rules.allows(&rules.picked(who), Demand { right, lock: Some(&lock(name)), want })
    }

    /// Each rule gives what it says, and nothing else is allowed.
    #[test]
    fn only_what_a_rule_gives_is_allowed() {
        let rules = Rules::parse(FILE).unwrap();
        let stranger = Identity::default();
        let ci = Identity { token: Some("ci".into()), ..Identity::default() };
        let root = UnixPeer { uid: 0, gid: 0, through_private_socket: false };
        let root = Identity { origin: Origin::Unix(root), ..Identity::default() };
        let wants = |mode: Mode| Some(Want::from(mode));
        let slots = |take| Some(Want { extent: Extent::Slots { of: 4, take }, ..Want::PLAIN });
        assert_eq!(line(&rules, &root, Right::Lock, "x", wants(Mode::Exclusive)), Some(10));
        let frees = |who| rules.allows_every_acquire(&rules.picked(who), None);
        assert!(frees(&root) && !frees(&ci) && !frees(&stranger));
        assert_eq!(line(&rules, &root, Right::Look, "x", None), Some(10), "who may lock may look");
        assert_eq!(line(&rules, &ci, Right::Lock, "ci-7", wants(Mode::Shared)), Some(14));
        assert_eq!(line(&rules, &ci, Right::Lock, "gpu", slots(2)), Some(14));
        for (name, want) in [("ci-7", wants(Mode::Exclusive)), ("gpu", slots(3)), ("db", wants(Mode::Shared))] {
            assert_eq!(line(&rules, &ci, Right::Lock, name, want), None, "{name}");
        }
        assert_eq!(line(&rules, &stranger, Right::Look, "public-1", None), Some(21));
        assert_eq!(line(&rules, &stranger, Right::Look, "public-10", None), None);
        assert_eq!(line(&rules, &stranger, Right::Lock, "public-1", wants(Mode::Shared)), None);
        let admin = Demand { right: Right::Admin, lock: None, want: None };
        let administers = |who| rules.allows(&rules.picked(who), admin).is_some();
        assert!(administers(&root) && !administers(&ci));
        assert_eq!(rules.picked(&stranger).limits().unwrap().locks, Some(5));
    }

    /// A rule names a token that is not listed, or has the secret in place of a name.
    #[test]
    fn a_missing_token_grants_nothing_and_is_not_echoed() {
        let rules = Rules::parse("[[rule]]\nwho = [\n\"local\", \"token:secret\"]\nmay = [\"kick\"]\n").unwrap();
        let warnings = rules.warnings.join("; ");
        assert!(warnings.starts_with("line 3: [tokens]") && !warnings.contains("secret"), "{warnings}");
        assert!(rules.lines_for(&Identity::parse("token:secret").unwrap()).is_empty());
        assert_eq!(rules.administrators_for(Right::Kick, None).as_deref(), Some("local"));
    }

    /// Two inline rules on one line give the same right for different names.
    #[test]
    fn a_refusal_names_the_administrators_of_its_own_lock() {
        let text = r#"rule = [{who = ["cert:a"], names = ["a"], may = ["kick"]}, {who = ["cert:b"], may = ["kick"]}]"#;
        let rules = Rules::parse(text).unwrap();
        assert_eq!(rules.administrators_for(Right::Kick, Some(&lock("a"))).as_deref(), Some("cert:a"));
        assert_eq!(rules.administrators_for(Right::Kick, Some(&lock("b"))).as_deref(), Some("cert:b"));
    }

    /// A mistake is named with its line and with what would be right.
    #[test]
    fn mistakes_have_a_line() {
        for (text, parts) in [
            ("[[rule]]\nwho = [\"joe\"]\nmay = [\"lock\"]\n", ["line 2", "unix:"]),
            ("[[rule]]\nwho = [\"group:x\"]\nmay = [\"lock\"]\n", ["line 2", "\"x\""]),
            ("[[rule]]\nwho = [\"anyone\"]\nmay = [\"fly\"]\n", ["line 3: `rule.may`", "`look`"]),
            ("[[rule]]\nwho = [\"anyone\"]\nnames = [\"/a/b\"]\nmay = []\n", ["line 3", "wildcards"]),
            ("[[rule]]\nwho = [\"anyone\"]\nmay = []\ncolour = 1\n", ["line 4", "colour"]),
            ("[[rule]]\nwho = []\nmay = []\npriority_max = 101\n", ["line 4", "0 to 100"]),
            ("[[rule]]\nwho = []\nmay = []\npriority_max = -1\n", ["line 4", "0 to 100"]),
            ("[tokens]\na = [\"secret\"]\n", ["line 2", "distrilock token"]),
            ("[tokens]\na = \"secret, expected secret\"\n", ["line 2: `tokens.a`", "expected a list"]),
            ("[[limit]]\nwho = [\"anyone\"]\nlocks = \"5\"\n", ["line 3: `limit.locks`", "expected a whole number"]),
            ("```toml\n[tokens]\n```\n", ["line 1", "Markdown"]),
            ("[tokens]\na\u{a0}= []\n", ["line 2", "a space of another kind"]),
            ("[tokens]\na = [\u{201c}secret\u{201d}]\n", ["line 2", "quotation marks"]),
            ("[tokens]\na = secret\n", ["line 2", "quoted"]),
            ("[tokens]\na = [\"secret]\n", ["line 2", "expected"]),
            ("[[rule]]\nwho = [\"secret\"]\nmay = []\n", ["line 2", "token:NAME"]),
            ("[[rule]]\nwho = [\"unix:no such user\"]\nmay = []\n", ["line 2", "no user"]),
            ("[[limit]]\nwho = [\"anyone\"]\nlocks = -1\n", ["line 3: `limit.locks`", "expected"]),
        ] {
            let error = Rules::parse(text).unwrap_err().to_string();
            assert!(parts.iter().all(|part| error.contains(part)), "{text}: {error}");
            assert!(!error.contains("secret"), "a token is not echoed: {error}");
        }
    }
}
