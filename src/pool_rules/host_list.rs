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
//! | `db2` | `Unlisted` | `Unlisted` |
//!
//! For `UnknownDomain`, `--only-on` exits with status 64, while `--hosts` admits the host and the
//! daemon logs a warning. The daemon does the same for `OtherDomain` if the host [has only a
//! placeholder](Host::has_placeholder_domain).

use std::fmt;

use crate::base::wildcard::matches;
use distrilock_client::host_names::{normalized, of_this_host};

/// A host as lists know it: its names in lower case, its own first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Host(Vec<String>);

/// What a list says about a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HostMatch<'a> {
    /// An entry matches the host.
    Listed,
    /// No entry matches the host.
    Unlisted,
    /// This entry has the host's short name and a domain, and the host does not know its domain.
    UnknownDomain(&'a str),
    /// This entry has the host's short name, and another domain than the host has.
    OtherDomain(&'a str),
}

/// Part of the refusal if the list has the host's short name in another domain. The command finds
/// this text in a daemon's refusal, and then warns that the job may run nowhere.
pub(crate) const ONLY_THE_DOMAIN_DIFFERS: &str = "differs only in its domain";

impl Host {
    /// The host of this process.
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

    fn short_name(&self) -> &str {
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
        let mut found = HostMatch::Unlisted;
        for entry in entries {
            if matches(entry, short) || self.0.iter().any(|name| matches(entry, name)) {
                return HostMatch::Listed;
            }
            // This takes the entry's first label literally. So for a host that knows no domain,
            // `db*.example.org` and `*.example.org` give `Unlisted`, not `UnknownDomain`. Then
            // `--only-on` reports no error, and `--hosts` refuses the host.
            if entry.split_once('.').is_some_and(|(first, _)| first == short) {
                found = if has_domain { HostMatch::OtherDomain(entry) } else { HostMatch::UnknownDomain(entry) };
            }
        }
        found
    }
}

/// The name with its domain, if the host knows that.
impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name_with_domain().unwrap_or_else(|| self.name()))
    }
}
