//! [`Subjects`]: finds the entries of the access rules that match an identity.
//!
//! A *subject* is one distinct entry of a `who`, such as `unix:joe`, `cert:*.example.com` or
//! `group:admins`. Subjects are numbered in the order in which the file first mentions them.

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
    groups: HashMap<u32, Vec<u32>>,
    tokens: HashMap<Box<str>, Vec<u32>>,
    /// For each certificate pattern, by its number in `patterns`, the number of its subject.
    certificates: Vec<u32>,
    patterns: Globs,
    /// `patterns` in lower case, for host names, which are case-insensitive (RFC 4343).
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
pub(super) struct Mentions {
    /// Whom it means. A group of the file has its members instead.
    pub(super) who: Option<Who>,
    pub(super) members: Vec<u32>,
    /// In order; a rule can mention it twice.
    pub(super) rules: Vec<u32>,
    pub(super) limit: Option<u32>,
}

impl Subjects {
    /// Builds the indexes for a file of `rules` rules.
    pub(super) fn new(mentions: Vec<Mentions>, rules: usize) -> Self {
        let mut all = Self::default();
        let mut patterns: Vec<Glob> = Vec::new();
        all.subjects.resize_with(mentions.len(), Subject::default);
        for (number, Mentions { who, members, rules: mut of_rules, limit }) in (0..).zip(mentions) {
            of_rules.dedup();
            let subject = &mut all.subjects[number as usize];
            subject.rules = RuleSet::new(&of_rules, rules);
            subject.limit = limit;
            members.iter().for_each(|member| all.subjects[*member as usize].member_of.push(number));
            match who {
                None => {}
                Some(Who::Anyone) => all.anyone.push(number),
                Some(Who::Local) => all.local.push(number),
                Some(Who::PrivateSocket) => all.private_socket.push(number),
                Some(Who::User(uid)) => all.users.entry(uid).or_default().push(number),
                Some(Who::Group { gid, members }) => {
                    all.groups.entry(gid).or_default().push(number);
                    members.iter().for_each(|uid| all.users.entry(*uid).or_default().push(number));
                }
                Some(Who::Certificate(glob)) => {
                    all.certificates.push(number);
                    patterns.push(glob);
                }
                Some(Who::Token(name)) => all.tokens.entry(name).or_default().push(number),
            }
        }
        all.patterns_of_hosts = patterns.iter().map(|glob| Glob::new(&glob.text().to_ascii_lowercase())).collect();
        all.patterns = patterns.into_iter().collect();
        all
    }

    /// The numbers of the subjects that match an identity, in ascending order.
    pub(super) fn of(&self, who: &Identity) -> Box<[u32]> {
        let mut all = self.anyone.clone();
        let none = Vec::new();
        match &who.origin {
            Origin::Unix(peer) => {
                all.extend(&self.local);
                if peer.through_private_socket {
                    all.extend(&self.private_socket);
                }
                all.extend(self.users.get(&peer.uid).unwrap_or(&none));
                all.extend(self.groups.get(&peer.gid).unwrap_or(&none));
            }
            Origin::Loopback => all.extend(&self.local),
            Origin::Proxy | Origin::Network => {}
        }
        all.extend(who.token.as_ref().and_then(|token| self.tokens.get(token)).unwrap_or(&none));
        if let Some(name) = &who.certificate {
            let patterns = if who.is_host { &self.patterns_of_hosts } else { &self.patterns };
            all.extend(patterns.matching(name, |_| true).map(|pattern| self.certificates[pattern as usize]));
        }
        // Add the groups of those. Groups have no groups as members, so one pass is enough.
        for at in 0..all.len() {
            all.extend(&self.subjects[all[at] as usize].member_of);
        }
        all.sort_unstable();
        all.dedup();
        all.into()
    }

    /// All rules that mention any of these subjects, in a file of `rules` rules, and the index of
    /// the first limit that does.
    pub(super) fn mentions(&self, subjects: &[u32], rules: usize) -> (Bits, Option<u32>) {
        let mut all = none_of(rules);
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
pub(super) struct Mentioned<'a> {
    numbers: BTreeMap<&'a str, u32>,
    pub(super) mentions: Vec<Mentions>,
}

impl<'a> Mentioned<'a> {
    /// The number of a subject, if it was mentioned before.
    pub(super) fn known(&self, text: &str) -> Option<u32> {
        self.numbers.get(text).copied()
    }

    /// Adds a subject that is mentioned for the first time, and returns its number.
    pub(super) fn add(&mut self, text: &'a str, who: Option<Who>, members: Vec<u32>) -> u32 {
        let number = u32::try_from(self.mentions.len()).expect("the file has fewer bytes");
        self.numbers.insert(text, number);
        self.mentions.push(Mentions { who, members, ..Mentions::default() });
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
            let mentions = Mentions { who: Some(Who::parse(who).unwrap()), ..Mentions::default() };
            !Subjects::new(vec![mentions], 0).of(&Identity::parse(text).unwrap()).is_empty()
        };
        assert!(matches("cert:*.Example.com", "cert:DB1.example.COM") && matches("cert:Alice", "cert:Alice"));
        assert!(!matches("cert:alice", "cert:Alice") && !matches("cert:*.Example.com", "cert:example.com"));
    }
}
