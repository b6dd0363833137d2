//! [`Subjects`]: finds the entries of the access rules that match an identity.
//!
//! A *subject* is one distinct entry of a `who` or member of a group, such as `unix:joe`,
//! `cert:*.example.com` or `group:admins`. Subjects are numbered as the parser meets them in the
//! rules and then in the limits, the members of a group before the group.
//!
//! ```toml
//! [groups]
//! ops = ["unix:root"]
//!
//! [[rule]]
//! who = ["group:ops", "token:ci"]
//! ```
//!
//! Here `unix:root` is subject 0, `group:ops` is 1 and `token:ci` is 2. For root on a Unix socket,
//! [`Subjects::matching`] finds subject 0 by its uid, and adds 1 because 0 is a member of it.
//! [`Subjects::rules_and_limit`] then finds the rule, because it mentions subject 1.
//!
//! The parser collects the subjects in a [`SubjectTable`], from which [`Subjects::new`] builds the
//! indexes.

use std::collections::{BTreeMap, HashMap};

use super::globs::Globs;
use super::identity::{Identity, Origin};
use super::pattern::{Glob, Who};
use super::rule_set::{Bits, RuleSet, none_of};

/// All subjects by their number, and indexes to find them. Each `Vec<u32>` lists the numbers of the
/// subjects that match every session, a local one, a uid, and so on.
#[derive(Debug, Default)]
pub(super) struct Subjects {
    subjects: Vec<Subject>,
    anyone: Vec<u32>,
    local: Vec<u32>,
    private_socket: Vec<u32>,
    /// By uid. A Unix group is listed here for each of its members.
    users: HashMap<u32, Vec<u32>>,
    /// Unix groups, by the gid of the connecting process.
    unix_groups: HashMap<u32, Vec<u32>>,
    tokens: HashMap<Box<str>, Vec<u32>>,
    /// For each certificate pattern, by its number in `patterns`, the number of its subject.
    certificates: Vec<u32>,
    patterns: Globs,
    /// `patterns` in lower case, for host names, which are case-insensitive (RFC 4343). An
    /// `Identity` has its host name in lower case already.
    patterns_of_hosts: Globs,
}

/// What a subject is mentioned in.
#[derive(Debug, Default)]
struct Subject {
    rules: RuleSet,
    /// The index of the first `[[limit]]` that names it.
    limit: Option<u32>,
    /// The groups of the file that have it as a member.
    member_of: Vec<u32>,
}

/// What the file says of a subject, while it is read.
#[derive(Debug, Default)]
pub(super) struct ParsedSubject {
    /// Whom it matches directly; `None` for a group of the file, except `PRIVATE_SOCKET_GROUP`.
    pub(super) who: Option<Who>,
    /// For a group of the file: the numbers of its members.
    pub(super) members: Vec<u32>,
    /// The numbers of the rules that mention it, in order. One that does so twice is listed twice.
    pub(super) rules: Vec<u32>,
    pub(super) limit: Option<u32>,
}

impl Subjects {
    pub(super) fn new(parsed: Vec<ParsedSubject>, rule_count: usize) -> Self {
        let mut index = Self::default();
        let mut patterns: Vec<Glob> = Vec::new();
        index.subjects.resize_with(parsed.len(), Subject::default);
        for (number, ParsedSubject { who, members, mut rules, limit }) in (0..).zip(parsed) {
            rules.dedup();
            let subject = &mut index.subjects[number as usize];
            subject.rules = RuleSet::new(&rules, rule_count);
            subject.limit = limit;
            for member in members {
                index.subjects[member as usize].member_of.push(number);
            }
            match who {
                // A group of the file is found through its members.
                None => {}
                Some(Who::Anyone) => index.anyone.push(number),
                Some(Who::Local) => index.local.push(number),
                Some(Who::PrivateSocket) => index.private_socket.push(number),
                Some(Who::User(uid)) => index.users.entry(uid).or_default().push(number),
                Some(Who::Group { gid, members: uids }) => {
                    index.unix_groups.entry(gid).or_default().push(number);
                    for uid in uids {
                        index.users.entry(uid).or_default().push(number);
                    }
                }
                Some(Who::Certificate(glob)) => {
                    index.certificates.push(number);
                    patterns.push(glob);
                }
                Some(Who::Token(name)) => index.tokens.entry(name).or_default().push(number),
            }
        }
        index.patterns_of_hosts = patterns.iter().map(|glob| Glob::new(&glob.text().to_ascii_lowercase())).collect();
        index.patterns = patterns.into_iter().collect();
        index
    }

    /// The numbers of the subjects that match an identity, in ascending order.
    pub(super) fn matching(&self, who: &Identity) -> Box<[u32]> {
        let mut all = self.anyone.clone();
        let none = Vec::new();
        match &who.origin {
            Origin::Unix(peer) => {
                all.extend(&self.local);
                if peer.through_private_socket {
                    all.extend(&self.private_socket);
                }
                all.extend(self.users.get(&peer.uid).unwrap_or(&none));
                all.extend(self.unix_groups.get(&peer.gid).unwrap_or(&none));
            }
            Origin::Loopback => all.extend(&self.local),
            Origin::Proxy | Origin::Network => {}
        }
        all.extend(who.token.as_ref().and_then(|token| self.tokens.get(token)).unwrap_or(&none));
        if let Some(name) = &who.certificate {
            let patterns = if who.is_host { &self.patterns_of_hosts } else { &self.patterns };
            all.extend(patterns.matching(name, |_| true).map(|pattern| self.certificates[pattern as usize]));
        }
        // Add the file's groups that have one of these subjects as a member. Groups cannot be
        // nested, so one pass is enough.
        for at in 0..all.len() {
            all.extend(&self.subjects[all[at] as usize].member_of);
        }
        all.sort_unstable();
        all.dedup();
        all.into()
    }

    /// All rules that mention any of these subjects, in a file of `rule_count` rules, and the index
    /// of the first limit that does.
    pub(super) fn rules_and_limit(&self, subjects: &[u32], rule_count: usize) -> (Bits, Option<u32>) {
        let mut all = none_of(rule_count);
        let mut first_limit = None;
        for number in subjects {
            let subject = &self.subjects[*number as usize];
            subject.rules.add_to(&mut all);
            if let Some(limit) = subject.limit
                && first_limit.is_none_or(|first| limit < first)
            {
                first_limit = Some(limit);
            }
        }
        (all, first_limit)
    }
}

/// Numbers the subjects while the file is read. The same text always gets the same number.
#[derive(Debug, Default)]
pub(super) struct SubjectTable<'a> {
    numbers: BTreeMap<&'a str, u32>,
    /// The subjects, by their numbers.
    pub(super) parsed: Vec<ParsedSubject>,
}

impl<'a> SubjectTable<'a> {
    pub(super) fn known(&self, text: &str) -> Option<u32> {
        self.numbers.get(text).copied()
    }

    /// Adds a subject that is mentioned for the first time, and returns its number.
    pub(super) fn add(&mut self, text: &'a str, who: Option<Who>, members: Vec<u32>) -> u32 {
        let number = u32::try_from(self.parsed.len()).expect("the file has fewer bytes");
        self.numbers.insert(text, number);
        self.parsed.push(ParsedSubject { who, members, ..ParsedSubject::default() });
        number
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Letter case means nothing in the name of a host, and something in that of a person.
    #[test]
    fn certificates_of_hosts_and_people() {
        let matches = |who, text| {
            let subject = ParsedSubject { who: Some(Who::parse(who).unwrap()), ..ParsedSubject::default() };
            !Subjects::new(vec![subject], 0).matching(&Identity::parse(text).unwrap()).is_empty()
        };
        assert!(matches("cert:*.Example.com", "cert:DB1.example.COM") && matches("cert:Alice", "cert:Alice"));
        assert!(!matches("cert:alice", "cert:Alice") && !matches("cert:*.Example.com", "cert:example.com"));
    }
}
