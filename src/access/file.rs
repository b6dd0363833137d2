//! Parses the TOML file of access rules into [`Rules`], and describes its mistakes by line.
//!
//! ```toml
//! [tokens]
//! ci = ["sha256:..."]
//!
//! [groups]
//! ops = ["unix:root", "cert:*.ops.example.com"]
//!
//! [[rule]]
//! who = ["group:ops", "token:ci"]
//! names = ["ci-*"]
//! may = ["lock"]
//!
//! [[limit]]
//! who = ["token:ci"]
//! sessions = 100
//! ```
//!
//! Each entry of a `who`, and each member of a group that is such an entry, is a *subject* and gets
//! a number, as does each pattern of names. The parser notes which rules mention each, so that a
//! request is checked without a walk through all rules. The members of an unused group are never
//! parsed. For the file above:
//!
//! | number | subject | members | rules | limit |
//! |---|---|---|---|---|
//! | 0 | `unix:root` | | | |
//! | 1 | `cert:*.ops.example.com` | | | |
//! | 2 | `group:ops` | 0, 1 | 0 | |
//! | 3 | `token:ci` | | 0 | 0 |
//!
//! The only pattern, `ci-*`, is number 0, and rule 0 mentions it.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::sync::Mutex;
use std::time::Duration;

use serde::Deserialize;
use toml::Spanned;

use super::globs::Globs;
use super::lint;
use super::pattern::{Glob, Who};
use super::quota::{Limits, ReservationLimits};
use super::rule_set::RuleSet;
use super::rules::{Right, Rule, Rules, RulesId};
use super::subjects::{SubjectTable, Subjects};
use super::tables::{FileLimit, FileRule, is_every_name};
use super::token::TokenHash;
use super::toml_errors::{copy_and_paste_hint, without_value};
use crate::base::human_values;
use crate::limits::ACCESS_RULES_MAX;
use distrilock_protocol::limits::PRIORITY_MAX;

/// Why a file of rules cannot be used. It avoids quoting values, since somebody may have written a
/// secret token in place of its hash or name.
#[derive(Debug, thiserror::Error)]
#[error("line {line}: {what}")]
pub struct RulesError {
    /// Where, from 1.
    line: usize,
    what: String,
}

pub(super) const FEWER_RULES: &str = "a rule can be for several identities and names, and a name can have wildcards";

/// A group of this name has, besides its listed members, everybody who connects through a private
/// Unix socket. A daemon without rules trusts those users too. It is a group, and not a new kind of
/// `who`, so that daemons up to 0.6 can still read the file.
pub(crate) const PRIVATE_SOCKET_GROUP: &str = "@private-socket";

const NAMED_IN_REFUSAL_MAX: usize = 3;

/// How many missing tokens are reported: a generated file may name thousands.
const MISSING_TOKENS_MAX: usize = 10;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    contact: Option<String>,
    #[serde(default)]
    tokens: BTreeMap<String, Vec<Spanned<String>>>,
    #[serde(default)]
    groups: BTreeMap<String, Vec<Spanned<String>>>,
    #[serde(default, rename = "rule")]
    rules: Vec<Spanned<FileRule>>,
    #[serde(default, rename = "limit")]
    limits: Vec<Spanned<FileLimit>>,
}

impl File {
    fn parse(text: &str, lines: &LineStarts) -> Result<Self, RulesError> {
        let wrong = |span: Range<usize>, what: String| RulesError { line: lines.line_of(span.start), what };
        // A syntax error must not quote its line, which may have a token.
        let document = toml::Deserializer::parse(text).map_err(|error| {
            let span = error.span().unwrap_or_default();
            let hint = text.lines().nth(lines.line_of(span.start) - 1).and_then(copy_and_paste_hint);
            wrong(span, hint.unwrap_or(error.message()).to_owned())
        })?;
        let file = Self::deserialize(document)
            .map_err(|error| wrong(error.span().unwrap_or_default(), without_value(error)))?;
        if let Some(first_excess_rule) = file.rules.get(ACCESS_RULES_MAX) {
            let what =
                format!("there are {} rules, and the daemon takes {ACCESS_RULES_MAX}: {FEWER_RULES}", file.rules.len());
            return Err(wrong(first_excess_rule.span(), what));
        }
        Ok(file)
    }
}

const HOLD_MAX: Duration = Duration::from_secs(366 * 24 * 3600);

/// Where the lines of a text begin.
struct LineStarts(Vec<usize>);

impl LineStarts {
    fn new(text: &str) -> Self {
        let ends = text.bytes().enumerate().filter(|(_, byte)| *byte == b'\n');
        Self(std::iter::once(0).chain(ends.map(|(at, _)| at + 1)).collect())
    }

    /// The line of a byte offset, counted from 1.
    fn line_of(&self, offset: usize) -> usize {
        self.0.partition_point(|begin| *begin <= offset)
    }
}

struct Reader<'a> {
    lines: LineStarts,
    tokens: &'a BTreeMap<String, Vec<Spanned<String>>>,
    groups: &'a BTreeMap<String, Vec<Spanned<String>>>,
    subjects: SubjectTable<'a>,
    patterns: PatternTable<'a>,
    for_all_names: Vec<u32>,
    /// The lines that name a token which the file does not have.
    missing_tokens: Vec<usize>,
}

impl<'a> Reader<'a> {
    fn error_at(&self, span: Range<usize>, what: String) -> RulesError {
        RulesError { line: self.lines.line_of(span.start), what }
    }

    /// The number of a subject other than a group of the file. Names of users and groups are looked
    /// up once, however often the file has them.
    fn single_subject(&mut self, text: &'a Spanned<String>) -> Result<u32, RulesError> {
        // An unknown token is only a warning, and matches nobody. If the file were refused, the old
        // rules would stay in force, and with them a token that was just deleted.
        if let Some(name) = text.get_ref().strip_prefix("token:")
            && !self.tokens.contains_key(name)
            && self.missing_tokens.len() < MISSING_TOKENS_MAX
        {
            self.missing_tokens.push(self.lines.line_of(text.span().start));
        }
        // A `group:` gets here only as a member of another group, which is not allowed. Do not look
        // it up, so that `Who::parse` refuses it.
        if !text.get_ref().starts_with("group:")
            && let Some(known) = self.subjects.known(text.get_ref())
        {
            return Ok(known);
        }
        let who = Who::parse(text.get_ref()).map_err(|error| self.error_at(text.span(), error.to_string()))?;
        Ok(self.subjects.add(text.get_ref(), Some(who), Vec::new()))
    }

    fn subject(&mut self, text: &'a Spanned<String>) -> Result<u32, RulesError> {
        let Some(group) = text.get_ref().strip_prefix("group:") else { return self.single_subject(text) };
        if let Some(known) = self.subjects.known(text.get_ref()) {
            return Ok(known);
        }
        let groups = self.groups;
        let members = groups.get(group);
        let members = members.ok_or_else(|| self.error_at(text.span(), format!("[groups] has no group {group:?}")))?;
        let members = members.iter().map(|member| self.single_subject(member)).collect::<Result<_, _>>()?;
        let who = if group == PRIVATE_SOCKET_GROUP { Some(Who::PrivateSocket) } else { None };
        Ok(self.subjects.add(text.get_ref(), who, members))
    }

    /// Notes the number of a `[[rule]]` under each entry of its `who` and its `names`.
    fn index_rule(&mut self, number: u32, rule: &'a FileRule) -> Result<(), RulesError> {
        for text in &rule.who {
            let subject = self.subject(text)?;
            self.subjects.parsed[subject as usize].rules.push(number);
        }
        for name in rule.names.iter().flatten() {
            if self.patterns.mention(name.get_ref(), number).is_none() {
                let what = "a name is a lock name or a text without control characters, with * and ? as wildcards; write \
                            a path as its lock name, as in __run__lock__*";
                return Err(self.error_at(name.span(), what.into()));
            }
        }
        if rule.names.as_ref().is_none_or(|names| names.iter().any(|name| is_every_name(name.get_ref()))) {
            self.for_all_names.push(number);
        }
        Ok(())
    }

    fn rule(&self, rule: &Spanned<FileRule>) -> Result<Rule, RulesError> {
        let FileRule { who, may, modes, slots_max, priority_max, .. } = rule.get_ref();
        let priority_max = match priority_max {
            Some(number) => match i8::try_from(*number.get_ref()) {
                Ok(priority @ 0..=PRIORITY_MAX) => Some(priority),
                _ => return Err(self.error_at(number.span(), format!("priority_max can be 0 to {PRIORITY_MAX}"))),
            },
            None => None,
        };
        let line = self.lines.line_of(rule.span().start);
        // If the rule gives an administrative right, refusals name a few of the identities that
        // have it.
        let mut administrators = Vec::new();
        if may.iter().any(|right| !matches!(right, Right::Look | Right::Lock)) {
            // Never show an unknown token: its "name" may be the secret, written there by mistake.
            let can_be_shown =
                |text: &&String| text.strip_prefix("token:").is_none_or(|name| self.tokens.contains_key(name));
            administrators
                .extend(who.iter().map(Spanned::get_ref).filter(can_be_shown).take(NAMED_IN_REFUSAL_MAX).cloned());
        }
        Ok(Rule { line, administrators, may: may.clone(), modes: modes.clone(), slots_max: *slots_max, priority_max })
    }

    /// Converts a `[[limit]]`, and notes it as the limit of its subjects that have none yet.
    fn limit(&mut self, number: u32, limit: &'a FileLimit) -> Result<Limits, RulesError> {
        let &FileLimit {
            ref who,
            sessions,
            locks,
            waits,
            requests_per_second,
            ref hold_max,
            reservations,
            ref reserve_max,
        } = limit;
        let hold_max = self.duration("hold_max", hold_max.as_ref())?;
        let reserve_max = self.duration("reserve_max", reserve_max.as_ref())?;
        let reservations = ReservationLimits { count: reservations, time: reserve_max };
        for text in who {
            let subject = self.subject(text)?;
            self.subjects.parsed[subject as usize].limit.get_or_insert(number);
        }
        Ok(Limits { sessions, locks, waits, requests_per_second, hold_max, reservations })
    }

    fn duration(&self, key: &str, text: Option<&Spanned<String>>) -> Result<Option<Duration>, RulesError> {
        let Some(text) = text else { return Ok(None) };
        match human_values::time(text.get_ref(), HOLD_MAX) {
            Ok(time) => Ok(Some(time)),
            Err(error) => Err(self.error_at(text.span(), format!("{key}: {error}"))),
        }
    }

    /// The name and the hash of each token, in the order of the names.
    fn tokens(&self) -> Result<Vec<(Box<str>, TokenHash)>, RulesError> {
        let mut tokens = Vec::new();
        for (name, hashes) in self.tokens {
            for hash in hashes {
                let parsed = TokenHash::parse(hash.get_ref());
                let parsed = parsed.ok_or_else(|| self.error_at(hash.span(), TokenHash::FORM.into()))?;
                tokens.push((name.as_str().into(), parsed));
            }
        }
        Ok(tokens)
    }

    fn warnings(&self, file: &File) -> Vec<String> {
        let mut warnings = Vec::new();
        for (offset, what) in lint::warnings(&file.rules, &file.limits) {
            warnings.push(format!("line {}: {what}", self.lines.line_of(offset)));
        }
        for line in &self.missing_tokens {
            warnings.push(format!("line {line}: [tokens] has no token of this name, so the entry grants nothing"));
        }
        warnings
    }
}

/// The distinct patterns in the `names` of all rules. `numbers` gives the index of a pattern in the
/// other two lists: `globs` has it parsed, and `rules` has the rules that mention it.
#[derive(Default)]
struct PatternTable<'a> {
    numbers: HashMap<&'a str, usize>,
    globs: Vec<Glob>,
    rules: Vec<Vec<u32>>,
}

impl<'a> PatternTable<'a> {
    /// Notes that a rule mentions a name. Returns `None` if the name is not valid.
    fn mention(&mut self, name: &'a str, rule: u32) -> Option<()> {
        let number = match self.numbers.get(name) {
            Some(number) => *number,
            None => {
                self.globs.push(Glob::of_lock_names(name)?);
                self.rules.push(Vec::new());
                self.numbers.insert(name, self.rules.len() - 1);
                self.rules.len() - 1
            }
        };
        self.rules[number].push(rule);
        Some(())
    }
}

impl Rules {
    /// Reads a file of rules.
    ///
    /// # Errors
    /// What is wrong, and in which line.
    pub(crate) fn parse(text: &str) -> Result<Self, RulesError> {
        let lines = LineStarts::new(text);
        let file = File::parse(text, &lines)?;
        let mut reader = Reader {
            lines,
            tokens: &file.tokens,
            groups: &file.groups,
            subjects: SubjectTable::default(),
            patterns: PatternTable::default(),
            for_all_names: Vec::new(),
            missing_tokens: Vec::new(),
        };
        let tokens = reader.tokens()?;
        let mut rules = Vec::new();
        for (number, rule) in (0..).zip(&file.rules) {
            reader.index_rule(number, rule.get_ref())?;
            rules.push(reader.rule(rule)?);
        }
        let mut limits = Vec::new();
        for (number, limit) in (0..).zip(&file.limits) {
            limits.push(reader.limit(number, limit.get_ref())?);
        }
        reader.missing_tokens.sort_unstable();
        reader.missing_tokens.dedup();
        let warnings = reader.warnings(&file);

        let Reader { subjects, patterns, for_all_names, missing_tokens, .. } = reader;
        let rule_count = rules.len();
        // The lists are in ascending order, and have a rule twice if it repeats a name.
        let rule_set = |mut numbers: Vec<u32>| {
            numbers.dedup();
            RuleSet::new(&numbers, rule_count)
        };
        Ok(Self {
            warnings,
            missing_tokens,
            contact: file.contact.clone(),
            tokens,
            subjects: Subjects::new(subjects.parsed, rule_count),
            for_all_names: rule_set(for_all_names),
            patterns: Globs::from_iter(patterns.globs),
            rules_of_pattern: patterns.rules.into_iter().map(rule_set).collect(),
            rules,
            limits,
            id: RulesId::default(),
            picked: Mutex::default(),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::fmt::Write;

    use proptest::prelude::*;
    use proptest::sample::{select, subsequence};

    use super::super::identity::{Identity, Origin, UnixPeer};
    use super::super::rules::{Demand, ModeName, RIGHTS, Right};
    use super::*;
    use crate::base::wildcard;
    use distrilock_engine::{Extent, Want};
    use distrilock_protocol::name::LockName;

    const WHO: [&str; 10] = [
        "anyone",
        "local",
        "unix:7",
        "unix-group:54321",
        "token:t",
        "cert:ab",
        "cert:a*",
        "cert:*b?",
        "group:one",
        "group:two",
    ];
    const ONE: [&str; 3] = ["unix:8", "cert:*b", "cert:a*"];
    const TWO: [&str; 2] = ["token:t", "cert:b*a*"];

    /// Everybody who differs for these rules.
    fn identities() -> Vec<Identity> {
        let unix = |uid, gid| Origin::Unix(UnixPeer { uid, gid, through_private_socket: false });
        let origins = [Origin::Network, Origin::Proxy, Origin::Loopback, unix(7, 1), unix(8, 54321)];
        let certificates = [None, Some("ab"), Some("ba"), Some("abb"), Some("bbaa"), Some("c")];
        let tokens = [None, Some("t"), Some("unknown")];
        let all = origins.iter().flat_map(|origin| certificates.map(|name| (origin.clone(), name)));
        let all = all.flat_map(|(origin, name)| tokens.map(|token| (origin.clone(), name, token)));
        let identity = |(origin, name, token): (Origin, Option<&str>, Option<&str>)| Identity {
            origin,
            certificate: name.map(Into::into),
            token: token.map(Into::into),
            ..Identity::default()
        };
        all.map(identity).collect()
    }

    /// Whether somebody counts as what the file calls `text`: the plain way.
    fn is(who: &Identity, text: &str) -> bool {
        let peer = match &who.origin {
            Origin::Unix(peer) => Some(peer),
            _ => None,
        };
        match text.split_once(':') {
            None => text == "anyone" || peer.is_some() || who.origin == Origin::Loopback,
            Some(("unix", uid)) => peer.is_some_and(|peer| peer.uid.to_string() == uid),
            Some(("unix-group", gid)) => peer.is_some_and(|peer| peer.gid.to_string() == gid),
            Some(("token", name)) => who.token.as_deref() == Some(name),
            Some(("cert", glob)) => who.certificate.as_ref().is_some_and(|name| wildcard::matches(glob, name)),
            Some((_, group)) => (if group == "one" { &ONE[..] } else { &TWO }).iter().any(|member| is(who, member)),
        }
    }

    /// The line of the first rule that allows something: each is looked at.
    fn line(text: &str, file: &File, who: &Identity, demand: Demand<'_>) -> Option<usize> {
        let Demand { right, lock, want } = demand;
        let allows = |rule: &&Spanned<FileRule>| {
            let rule = rule.get_ref();
            let name = rule.names.as_ref().is_none_or(|names| {
                names.iter().any(|name| {
                    let is_all = ["*", "**", "***", "****"].contains(&name.get_ref().as_str());
                    is_all || lock.is_some_and(|lock| wildcard::matches(name.get_ref(), lock.as_str()))
                })
            });
            let may = rule.may.contains(&right) || right == Right::Look && rule.may.contains(&Right::Lock);
            let way = want.is_none_or(|want| {
                let (mode, take) = match want.extent {
                    Extent::Exclusive => (ModeName::Exclusive, 0),
                    Extent::Shared => (ModeName::Shared, 0),
                    Extent::Slots { take, .. } => (ModeName::Slots, take),
                    Extent::Pool(_) => unreachable!("no case has a pool"),
                };
                rule.modes.as_ref().is_none_or(|modes| modes.contains(&mode))
                    && rule.slots_max.unwrap_or(9) >= take.into()
            });
            name && may && way && rule.who.iter().any(|text| is(who, text.get_ref()))
        };
        let place = file.rules.iter().find(allows)?.span().start;
        Some(text[..place].matches('\n').count() + 1)
    }

    fn rule() -> impl Strategy<Value = String> {
        let quoted = |words: Vec<&str>| words.iter().map(|word| format!("{word:?}")).collect::<Vec<_>>().join(", ");
        let names = prop::option::of(prop::collection::vec("[ab*?]{1,4}", 0..4));
        let may = subsequence(&["look", "lock", "kick", "admin"][..], 0..=4);
        let modes = prop::option::of(subsequence(&["exclusive", "shared", "slots"][..], 0..=3));
        let slots_max = prop::option::of(1..4);
        (subsequence(&WHO[..], 0..4), names, may, modes, slots_max).prop_map(
            move |(who, names, may, modes, slots_max)| {
                let mut rule = format!("[[rule]]\nwho = [{}]\nmay = [{}]\n", quoted(who), quoted(may));
                let names = names.map(|names| quoted(names.iter().map(String::as_str).collect()));
                for (member, words) in [("names", names), ("modes", modes.map(quoted))] {
                    let _ = words.map(|words| writeln!(rule, "{member} = [{words}]"));
                }
                let _ = slots_max.map(|slots_max| writeln!(rule, "slots_max = {slots_max}"));
                rule
            },
        )
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(50))]

        /// Whoever asks for whatever gets the same answer as if each rule were looked at, and the
        /// same line.
        #[test]
        fn decides_as_the_plain_way(
            rules in prop::collection::vec(rule(), 0..80),
            names in prop::collection::vec("[ab]{1,5}", 3),
            extent in select(vec![
                None, Some(Extent::Exclusive), Some(Extent::Shared), Some(Extent::Slots { of: 5, take: 2 }),
            ]),
        ) {
            let mut text = format!("[tokens]\nt = [\"{}\"]\n[groups]\none = {ONE:?}\ntwo = {TWO:?}\n", TokenHash::from_token("t"));
            text.extend(rules);
            let (rules, file) = (Rules::parse(&text).unwrap(), toml::from_str::<File>(&text).unwrap());
            let want = extent.map(|extent| Want { extent, ..Want::PLAIN });
            let names: Vec<LockName> = names.iter().map(|name| LockName::parse(name.as_bytes()).unwrap()).collect();
            for who in identities() {
                let (picked, known) = (rules.picked(&who), rules.known(&who));
                for lock in names.iter().map(Some).chain([None]) {
                    for (_, right) in RIGHTS {
                        let demand = Demand { right, lock, want };
                        prop_assert_eq!(
                            rules.allows(&picked, demand), line(&text, &file, &known, demand), "{:?}: {:?}", who, demand
                        );
                    }
                }
            }
        }
    }

    /// A rule names a text as people write it, or as daemons of earlier releases need it.
    #[test]
    fn rules_match_texts() {
        let long = format!("envs/{}", "x".repeat(300));
        for (pattern, text, is_allowed) in [
            ("envs/prod", "envs/prod", true),
            ("envs/prod", "envs/prod2", false),
            ("envs/*", "envs/a, b", true),
            ("name:envs/*", &long, true),
            (&long, &long, true),
            (&long, &format!("{long}y"), false),
            ("envs/*", "envs__prod", false),
            ("ci-*", "ci-feature/x", true),
            ("ci-*", "feature/ci-x", false),
            ("M?ller/*", "M\u{fc}ller/x", true),
            ("_t-envs__*", "envs/prod", true),
        ] {
            let rules = format!("[[rule]]\nwho = [\"anyone\"]\nnames = [\"{pattern}\"]\nmay = [\"lock\"]\n");
            let (rules, lock) = (Rules::parse(&rules).unwrap(), distrilock_client::name_of_text(text).unwrap());
            let demand = Demand { right: Right::Lock, lock: Some(&lock), want: None };
            let line = rules.allows(&rules.picked(&Identity::default()), demand);
            assert_eq!(line.is_some(), is_allowed, "{pattern} {text}");
        }
    }

    /// As many rules as there may be, all different, are read; one more is refused with its line.
    #[test]
    fn the_most_rules() {
        let rule =
            |n: usize| format!("[[rule]]\nwho = [\"cert:host{n}\"]\nnames = [\"team{n}-*\"]\nmay = [\"lock\"]\n");
        let mut text: String = (0..ACCESS_RULES_MAX).map(rule).collect();
        let rules = Rules::parse(&text).unwrap();
        let last = ACCESS_RULES_MAX - 1;
        let who = Identity { certificate: Some(format!("host{last}").into()), ..Identity::default() };
        let lock = LockName::parse(format!("team{last}-a").as_bytes()).unwrap();
        let demand = Demand { right: Right::Look, lock: Some(&lock), want: None };
        assert_eq!(rules.allows(&rules.picked(&who), demand), Some(4 * last + 1));
        text += &rule(0);
        let error = Rules::parse(&text).unwrap_err().to_string();
        assert!(error.starts_with(&format!("line {}: there are 32769 rules", 4 * ACCESS_RULES_MAX + 1)), "{error}");
    }
}
