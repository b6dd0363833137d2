//! `settings` and `configure`: what the lock directory keeps for a name, and how that is changed.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::change::{Change, check_key};
use super::pool_member::PoolMember;
use super::{ParseError, RequestObject, flag, missing};
use crate::v1::Text;

/// How the message of a refusal begins if a pause is its cause. Clients compare this text
/// ([`is_paused`]), so it must not change.
const PAUSED: &str = "paused by ";

/// The settings of a name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NameSettings {
    /// A lock name; or a pattern with `*` or `?`, which has nothing but pauses.
    pub name: String,
    /// How many slots it has as a pool. A pool has a size or members, never both.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size: Option<u32>,
    /// Its members as a pool, in the order of their names.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub members: Vec<PoolMember>,
    /// The hosts that may hold it; none means all. `@NAME` stands for the `hosts` in the settings
    /// of the lock name NAME.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hosts: Vec<String>,
    /// Whether the first free member is granted, in [natural order](crate::pool::natural_order),
    /// where `rig2` comes before `rig10`. Otherwise members take turns.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub fixed_order: bool,
    /// After how many failed jobs in a row a member is paused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pause_after: Option<u32>,
    /// How many jobs in a row have failed on each member. Daemons store it, and do not send it.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub failures: BTreeMap<String, u32>,
    /// Its own pauses first, and then those of members, in their order. Of several pauses of the
    /// name or of one member, the one that ends last comes first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pauses: Vec<Pause>,
}

impl NameSettings {
    /// A name without settings.
    #[must_use]
    pub fn new(name: impl Into<String>) -> Self {
        Self { name: name.into(), ..Self::default() }
    }

    /// Finds a member. They must be sorted by name, as a daemon sends them.
    #[must_use]
    pub fn member(&self, name: &str) -> Option<&PoolMember> {
        self.members.binary_search_by(|it| it.name.as_str().cmp(name)).ok().map(|index| &self.members[index])
    }

    /// The pause of the whole name that ends last.
    #[must_use]
    pub fn pause(&self) -> Option<&Pause> {
        self.pauses.first().filter(|pause| pause.member.is_none())
    }

    /// The pause of one member that ends last.
    #[must_use]
    pub fn member_pause(&self, member: &str) -> Option<&Pause> {
        self.pauses_of(Some(member)).first()
    }

    /// All pauses of one member or, with `None`, of the whole name. The one that ends last is
    /// first.
    #[must_use]
    pub fn pauses_of(&self, member: Option<&str>) -> &[Pause] {
        // `pauses` is sorted by member, with `None` first, so two binary searches find the range.
        let rest = &self.pauses[self.pauses.partition_point(|pause| pause.member.as_deref() < member)..];
        &rest[..rest.partition_point(|pause| pause.member.as_deref() == member)]
    }

    /// Whether it has a size, members, hosts or a [policy](Self::has_policy).
    #[must_use]
    pub fn is_defined(&self) -> bool {
        self.size.is_some() || !self.members.is_empty() || !self.hosts.is_empty() || self.has_policy()
    }

    /// Whether it has a fixed order, or pauses members whose jobs fail.
    #[must_use]
    pub fn has_policy(&self) -> bool {
        self.fixed_order || self.pause_after.is_some()
    }
}

/// A pause of a name or a member: its holders finish, and nothing new is granted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Pause {
    /// If this pause is shown for a lock because a paused pattern matches it: that pattern.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pattern: Option<String>,
    /// The member that is paused, if the whole name is not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member: Option<String>,
    /// Who paused it.
    pub by: String,
    /// Why.
    pub reason: String,
    /// When, in milliseconds since 1970.
    pub since_unix_ms: u64,
    /// When the pause ends by itself, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until_unix_ms: Option<u64>,
    /// The identities that may pass the pause, which makes it a reservation.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub allow: Vec<String>,
    /// The verified identity that made the reservation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// Whether this reservation has replaced a plain pause of the member with the same reason, as
    /// when somebody repairs a broken one. The member is then granted only if no other will do.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub repair: bool,
}

impl Pause {
    /// A pause of a whole name, without an end.
    #[must_use]
    pub fn new(by: String, reason: String, since_unix_ms: u64) -> Self {
        Self { by, reason, since_unix_ms, ..Self::default() }
    }

    /// Whether the pause keeps this identity out, which it does unless `allow` has it. It always
    /// keeps out `None`, an anonymous client.
    #[must_use]
    pub fn stops(&self, identity: Option<&str>) -> bool {
        self.allow.iter().all(|allowed| Some(allowed.as_str()) != identity)
    }
}

impl fmt::Display for Pause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PAUSED}{}", self.by)?;
        if !self.allow.is_empty() {
            write!(f, ", reserved for {}", self.allow.join(" and "))?;
        }
        write!(f, ": {}", self.reason)
    }
}

/// Whether the message of a `busy` or a `timeout` says that the lock is paused.
#[must_use]
pub fn is_paused(message: &str) -> bool {
    message.starts_with(PAUSED)
}

/// What `settings` asks for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SettingsQuery {
    /// Only this name or pattern.
    pub name: Option<String>,
    /// From the first name after this one.
    pub after: Option<String>,
    /// Only names with pauses.
    pub paused: bool,
    /// Which piece of a name that is too large for one message, from 0.
    pub part: Option<u64>,
}

/// The body of the reply to `settings`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingsPage {
    /// Rises with each change of the settings. It is not a count: a change raises it at least to
    /// the time in milliseconds since 1970.
    pub revision: u64,
    /// In the order of their names.
    pub names: Vec<NameSettings>,
    /// Whether there are more after these.
    #[serde(default)]
    pub more: bool,
    /// How many pieces the name has, if this is one of them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parts: Option<u64>,
    /// How many names are [defined](NameSettings::is_defined), including those that the session may
    /// not see. Only the last page of a whole listing has it, and only for a session that may not
    /// see all names. Daemons up to 0.8 never send it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub defined_total: Option<usize>,
}

/// What `configure` asks for: changes that take effect together or not at all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Configure {
    /// In the order in which they apply.
    pub changes: Vec<Change>,
    /// How many requests with `more` came before it.
    pub part: u64,
    /// Whether another request has further changes: nothing takes effect yet.
    pub more: bool,
}

/// The body of the reply to `configure`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Configured {
    /// Rises with each change of the settings. It is not a count.
    #[serde(default)]
    pub revision: u64,
    /// How many names have other settings than before.
    #[serde(default)]
    pub changed: usize,
    /// The daemons of the lock directory that are not known to honour the settings.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unconfirmed: Vec<Unconfirmed>,
}

impl Configured {
    /// A reply with these fields.
    #[must_use]
    pub fn new(revision: u64, changed: usize, unconfirmed: Vec<Unconfirmed>) -> Self {
        Self { revision, changed, unconfirmed }
    }
}

/// A daemon that has not confirmed a change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Unconfirmed {
    /// Its host; empty if the daemons could not be listed.
    pub node: String,
    /// Its process, if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pid: Option<u32>,
    /// [`Self::EARLIER_RELEASE`] or [`Self::NO_ANSWER`].
    pub cause: String,
}

impl Unconfirmed {
    /// The daemon knows no settings, and ignores them.
    pub const EARLIER_RELEASE: &str = "earlier_release";

    /// The daemon has not read them in time.
    pub const NO_ANSWER: &str = "no_answer";

    /// A daemon with these fields.
    #[must_use]
    pub fn new(node: String, pid: Option<u32>, cause: &str) -> Self {
        Self { node, pid, cause: cause.to_owned() }
    }
}

impl<'a> RequestObject<'a> {
    pub(super) fn settings_query(&mut self) -> Result<SettingsQuery, ParseError> {
        let owned = |Text(text): Text<'_>| text.into_owned();
        let name = self.lock.take().map(owned);
        let after = self.after.take().map(owned);
        if let Some(name) = &name {
            check_key(name).map_err(|error| ParseError::bad_name(error.to_string()))?;
        }
        Ok(SettingsQuery { name, after, paused: self.paused.take().unwrap_or_default(), part: self.part.take() })
    }

    pub(super) fn of_settings_query(query: &'a SettingsQuery) -> Self {
        let lock = query.name.as_deref().map(Text::from);
        let after = query.after.as_deref().map(Text::from);
        Self { lock, after, paused: flag(query.paused), part: query.part, ..Self::new("settings") }
    }

    pub(super) fn configure(&mut self) -> Result<Configure, ParseError> {
        let changes = self.changes.take().ok_or_else(|| missing("changes"))?;
        changes.iter().try_for_each(Change::check).map_err(|error| ParseError::bad_request(error.to_string()))?;
        Ok(Configure {
            changes,
            part: self.part.take().unwrap_or_default(),
            more: self.more.take().unwrap_or_default(),
        })
    }

    pub(super) fn of_configure(configure: &Configure) -> Self {
        let part = if configure.part > 0 { Some(configure.part) } else { None };
        Self { changes: Some(configure.changes.clone()), part, more: flag(configure.more), ..Self::new("configure") }
    }
}
