//! Whether a host is on a list of hosts. `--only-on` and the `hosts` of a lock both ask here.
//!
//! A host's domain comes from its own name or its `/etc/hosts`, never from DNS, so a host may not
//! know it. This is how [`Host::judge`] answers:
//!
//! | entry | the host `db1.example.org` | the host `db1`, which knows no domain |
//! |---|---|---|
//! | `db1` or `db*` | `Listed` | `Listed` |
//! | `db1.example.org` | `Listed` | `UnknownDomain` |
//! | `db1.example.com` | `OtherDomain` | `UnknownDomain` |
//! | `db*.example.org` | `Listed` | `UnknownDomain` |
//! | `db*.example.com` | `Unlisted` | `UnknownDomain` |
//! | `*.example.org` | `Listed` | `Unlisted` |
//! | `db2` | `Unlisted` | `Unlisted` |
//!
//! For `UnknownDomain`, `--only-on` exits with status 64. `--hosts` admits the host if the entry
//! [names it](Host::is_named_by), and the daemon logs a warning. If the entry is only a pattern,
//! the host is refused, and its run warns. The daemon does the same for `OtherDomain` if the host
//! [has only a placeholder](Host::has_placeholder_domain).

use std::collections::BTreeSet;
use std::fmt;

use crate::base::wildcard::matches;
use distrilock_client::host_names::{normalized, of_this_host};
use distrilock_protocol::v1::NameSettings;

/// A host as lists know it: its names in lower case, its own first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Host(Vec<String>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HostMatch<'a> {
    Listed,
    Unlisted,
    /// This entry has the host's short name and a domain, and the host does not know its domain.
    UnknownDomain(&'a str),
    /// This entry has the host's short name, and another domain than the host has.
    OtherDomain(&'a str),
}

/// Part of the refusal if the list has the host's short name in another domain. Commands up to
/// 0.7 find this text in a daemon's refusal, and then warn that the job may run nowhere.
pub(crate) const ONLY_THE_DOMAIN_DIFFERS: &str = "differs only in its domain";

impl Host {
    #[must_use]
    pub(crate) fn local() -> Self {
        Self(of_this_host())
    }

    /// The host with these names, its own first.
    #[must_use]
    pub(crate) fn named(names: &[impl AsRef<str>]) -> Self {
        Self(names.iter().map(|name| normalized(name.as_ref())).collect())
    }

    /// The name that `hostname` prints there.
    #[must_use]
    pub(crate) fn name(&self) -> &str {
        self.0.first().map_or("", String::as_str)
    }

    /// That name up to its first dot.
    #[must_use]
    pub(crate) fn short_name(&self) -> &str {
        self.name().split('.').next().unwrap_or_default()
    }

    fn name_with_domain(&self) -> Option<&str> {
        self.0.iter().map(String::as_str).find(|name| name.contains('.'))
    }

    /// Whether it has no domain other than `localdomain`, which installers write when they are
    /// given none. This is also true if it has no domain at all.
    #[must_use]
    pub(crate) fn has_placeholder_domain(&self) -> bool {
        let mut domains = self.0.iter().filter_map(|name| name.split_once('.'));
        domains.all(|(_, domain)| domain == "localdomain")
    }

    /// Compares the host with entries in lower case, which may have `*` and `?` as wildcards. An
    /// entry matches one of its names, or the part of its own name before the first dot. A host
    /// without any name matches nothing, not even `*`.
    #[must_use]
    pub(crate) fn judge<'a>(&self, entries: impl IntoIterator<Item = &'a str>) -> HostMatch<'a> {
        if self.0.is_empty() {
            return HostMatch::Unlisted;
        }
        let short = self.short_name();
        let has_domain = self.name_with_domain().is_some();
        let mut doubtful = None;
        for entry in entries {
            if matches(entry, short) || self.0.iter().any(|name| matches(entry, name)) {
                return HostMatch::Listed;
            }
            // An entry that names the host says more than a pattern, wherever it stands.
            if self.is_named_by(entry) || (doubtful.is_none() && self.may_match_in_domain(entry)) {
                doubtful = Some(entry);
            }
        }
        match doubtful {
            None => HostMatch::Unlisted,
            Some(entry) if has_domain => HostMatch::OtherDomain(entry),
            Some(entry) => HostMatch::UnknownDomain(entry),
        }
    }

    /// Whether an entry is this host's short name, without a wildcard, and a domain.
    #[must_use]
    pub(crate) fn is_named_by(&self, entry: &str) -> bool {
        entry.split_once('.').is_some_and(|(label, _)| label == self.short_name())
    }

    /// Whether a pattern with a domain may be meant for this host, to judge by its first label.
    fn may_match_in_domain(&self, entry: &str) -> bool {
        let Some((label, _)) = entry.split_once('.') else { return false };
        // `*.example.org` selects by the domain alone. It would admit every host that knows none.
        let is_only_wildcards = label.chars().all(|c| matches!(c, '*' | '?'));
        // Patterns are how a list tells `db*` of one domain from that of another, so a host that
        // knows its real domain is not in doubt.
        !is_only_wildcards && self.has_placeholder_domain() && matches(label, self.short_name())
    }
}

/// Returns the entries of a name's list of hosts as one flat list. An entry `@NAME` is a group, and
/// stands for the entries in the list of that name.
pub(crate) fn flat_list<'a>(name: &'a str, settings_of: impl Fn(&str) -> Option<&'a NameSettings>) -> Vec<&'a str> {
    let mut unread_lists = vec![name];
    let mut seen_groups = BTreeSet::new();
    let mut hosts = Vec::new();
    while let Some(list) = unread_lists.pop() {
        let Some(settings) = settings_of(list) else { continue };
        for entry in &settings.hosts {
            let Some(group) = entry.strip_prefix('@') else {
                hosts.push(entry.as_str());
                continue;
            };
            // Groups may contain each other in a circle, so each is expanded only once.
            if seen_groups.insert(group) {
                unread_lists.push(group);
            }
        }
    }
    hosts
}

/// Whether two lists certainly admit a common host: they have the same entry, or one has a plain
/// name that the other admits.
pub(crate) fn have_common_host(list: &[String], other_list: &[String]) -> bool {
    let admits = |entry: &str, name: &str| {
        let is_plain = !name.contains(['@', '*', '?']);
        is_plain && Host::named(&[name]).judge([entry]) == HostMatch::Listed
    };
    let agree = |one: &str, other: &str| one.eq_ignore_ascii_case(other) || admits(one, other) || admits(other, one);
    list.iter().any(|one| other_list.iter().any(|other| agree(one, other)))
}

/// Whether two lists may admit a common host. An empty list admits all, and a group may have any.
pub(crate) fn may_have_common_host(list: &[String], other_list: &[String]) -> bool {
    let is_unbounded = |list: &[String]| list.is_empty() || list.iter().any(|entry| entry.starts_with('@'));
    if is_unbounded(list) || is_unbounded(other_list) {
        return true;
    }
    // Domains rule nothing out, since a host that knows none is admitted by its short name.
    let may_agree = |one: &str, other: &str| {
        let one = short_name_start(one);
        let other = short_name_start(other);
        one.starts_with(&other) || other.starts_with(&one)
    };
    list.iter().any(|one| other_list.iter().any(|other| may_agree(one, other)))
}

/// How the short names that an entry admits begin. A dot at the end stands for the end of the name:
/// this is `db` for `db*`, and `db1.` for both `db1` and `db1.example.org`.
fn short_name_start(entry: &str) -> String {
    let label = entry.split('.').next().unwrap_or_default().to_ascii_lowercase();
    match label.split_once(['*', '?']) {
        Some((start, _)) => start.to_owned(),
        None => label + ".",
    }
}

/// The name with its domain, if the host knows that.
impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name_with_domain().unwrap_or_else(|| self.name()))
    }
}
