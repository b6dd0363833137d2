//! [`SettingsTable`]: the settings of all names at one moment, and what they say about a lock.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use crate::base::label_index::LabelIndex;
use crate::base::name_pattern;
use distrilock_engine::{Admission, Pass};
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{NameSettings, Pause, is_pattern};

/// The settings of all names, without the pauses that have ended.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SettingsTable {
    /// How many changes the settings have had.
    pub revision: u64,
    names: BTreeMap<String, NameSettings>,
    /// Those of the names that are patterns.
    patterns: Vec<String>,
    /// The pools that list a member, by the name of the member.
    pools_by_member: BTreeMap<String, Vec<String>>,
    /// For each pool with members.
    labels: BTreeMap<String, LabelIndex>,
    /// For each name or pattern with reservations, all identities that they allow.
    allowed: BTreeMap<String, BTreeSet<String>>,
    fault: Option<String>,
}

impl SettingsTable {
    /// These settings at a time in milliseconds since 1970.
    #[must_use]
    pub(crate) fn new(revision: u64, names: impl IntoIterator<Item = NameSettings>, now_unix_ms: u64) -> Self {
        let current = |mut settings: NameSettings| {
            settings.pauses.retain(|pause| pause.until_unix_ms.is_none_or(|until_ms| until_ms > now_unix_ms));
            (settings.is_defined() || !settings.pauses.is_empty()).then(|| (settings.name.clone(), settings))
        };
        let names: BTreeMap<_, _> = names.into_iter().filter_map(current).collect();
        let patterns = names.keys().filter(|name| is_pattern(name)).cloned().collect();
        let mut pools_by_member = BTreeMap::<String, Vec<String>>::new();
        for pool in names.values() {
            for member in &pool.members {
                pools_by_member.entry(member.name.clone()).or_default().push(pool.name.clone());
            }
        }
        let allowed = |it: &NameSettings| BTreeSet::from_iter(it.pauses.iter().flat_map(|pause| &pause.allow).cloned());
        let allowed = names.values().map(|it| (it.name.clone(), allowed(it))).filter(|it| !it.1.is_empty()).collect();
        let pools = names.values().filter(|it| !it.members.is_empty());
        let labels = pools.map(|it| (it.name.clone(), LabelIndex::new(&it.members))).collect();
        Self { revision, names, patterns, pools_by_member, labels, allowed, fault: None }
    }

    /// Marks the table as the last known one: the settings cannot be read for this reason.
    #[must_use]
    pub(crate) fn with_fault(self, fault: Option<String>) -> Self {
        Self { fault, ..self }
    }

    /// Why the settings are unknown, with the remedy. Any name may then be paused.
    #[must_use]
    pub(crate) fn fault(&self) -> Option<&str> {
        self.fault.as_deref()
    }

    /// The settings of a name, or of a pattern as it is written.
    #[must_use]
    pub(crate) fn get(&self, name: &str) -> Option<&NameSettings> {
        self.names.get(name)
    }

    /// All settings, in the order of their names.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &NameSettings> {
        self.names.values()
    }

    /// Those after a name.
    pub(crate) fn after(&self, after: Option<&str>) -> impl Iterator<Item = &NameSettings> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.names.range::<str, _>((start, Bound::Unbounded)).map(|(_, settings)| settings)
    }

    /// Whether it says nothing about any name.
    #[must_use]
    pub(crate) fn is_empty(&self) -> bool {
        self.names.is_empty() && self.fault.is_none()
    }

    /// The pause of a lock: of its own and those of patterns, the one that ends last.
    #[must_use]
    pub(crate) fn pause(&self, lock: &LockName) -> Option<Pause> {
        self.pauses_of(lock).into_iter().next()
    }

    /// All pauses of a whole lock, its own and those of patterns. The one that ends last is first.
    #[must_use]
    pub(crate) fn pauses_of(&self, lock: &LockName) -> Vec<Pause> {
        let with_pattern = |(name, pause): (&str, &Pause)| {
            let mut pause = pause.clone();
            pause.pattern = is_pattern(name).then(|| name.to_owned());
            pause
        };
        let mut pauses: Vec<Pause> = self.pauses(lock).map(with_pattern).collect();
        pauses.sort_by_key(|pause| (Reverse(pause.until_unix_ms.unwrap_or(u64::MAX)), pause.pattern.is_some()));
        pauses
    }

    pub(crate) fn labels_of(&self, pool: &LockName) -> Option<&LabelIndex> {
        self.labels.get(pool.as_str())
    }

    /// The names of the pools that have a member of this name, in order.
    #[must_use]
    pub(crate) fn pools_of_member(&self, member: &str) -> &[String] {
        self.pools_by_member.get(member).map(Vec::as_slice).unwrap_or_default()
    }

    /// The pauses of a whole lock, each with the name or the pattern that has it.
    fn pauses<'a>(&'a self, lock: &'a LockName) -> impl Iterator<Item = (&'a str, &'a Pause)> {
        let matcher = (!self.patterns.is_empty()).then(|| name_pattern::matcher(lock.as_str()));
        let fits = move |pattern: &&str| matcher.as_ref().is_some_and(|fits| fits(pattern));
        let names = self.patterns.iter().map(String::as_str).filter(fits).chain([lock.as_str()]);
        let settings = names.filter_map(move |name| self.get(name));
        settings.flat_map(|it| it.pauses_of(None).iter().map(move |pause| (it.name.as_str(), pause)))
    }

    /// When the next pause ends by itself, in milliseconds since 1970.
    #[must_use]
    pub(crate) fn next_end_unix_ms(&self) -> Option<u64> {
        self.iter().flat_map(|settings| &settings.pauses).filter_map(|pause| pause.until_unix_ms).min()
    }

    pub(super) fn admission(&self, lock: &LockName) -> Admission {
        let has_plain_pause = self.pauses(lock).map(|(_, pause)| pause.allow.is_empty()).max();
        if self.fault.is_some() || has_plain_pause == Some(true) {
            Admission::Closed
        } else if has_plain_pause.is_some() {
            Admission::Reserved
        } else if self.names.contains_key(lock.as_str()) {
            Admission::Checked
        } else {
            Admission::Open
        }
    }

    /// Of the pauses of a whole lock that stop this identity, the one that ends last.
    #[must_use]
    pub(crate) fn pause_for(&self, lock: &LockName, identity: Option<&str>) -> Option<Pause> {
        self.pauses_of(lock).into_iter().find(|pause| pause.stops(identity))
    }

    pub(crate) fn has_reservations(&self) -> bool {
        !self.allowed.is_empty()
    }

    /// Whether a pause of a lock, or of one of its members, lets anybody pass.
    pub(crate) fn is_reserved(&self, lock: &LockName) -> bool {
        self.allowed.contains_key(lock.as_str()) || self.pauses(lock).any(|(_, pause)| !pause.allow.is_empty())
    }

    pub(crate) fn pass(&self, lock: &LockName, identity: &str) -> Pass {
        let whole = self.pauses(lock).map(|(_, pause)| !pause.stops(Some(identity))).min() == Some(true);
        let is_named = self.allowed.get(lock.as_str()).is_some_and(|allowed| allowed.contains(identity));
        Pass { whole, identity: is_named.then(|| identity.into()), overtakes: false }
    }

    /// Whether only some hosts may hold a lock.
    #[must_use]
    pub(crate) fn has_hosts(&self, lock: &LockName) -> bool {
        self.get(lock.as_str()).is_some_and(|settings| !settings.hosts.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn table(names: serde_json::Value, now_ms: u64) -> SettingsTable {
        SettingsTable::new(1, serde_json::from_value::<Vec<NameSettings>>(names).unwrap(), now_ms)
    }

    fn lock(name: &str) -> LockName {
        LockName::parse(name.as_bytes()).unwrap()
    }

    /// A lock is paused by its name or a pattern until the last of these ends, and not by a member.
    #[test]
    fn pauses() {
        let pause =
            |reason, until_ms| json!({"by": "joe", "reason": reason, "since_unix_ms": 1, "until_unix_ms": until_ms});
        let names = json!([
            {"name": "deploy.*", "pauses": [pause("freeze", 200)]},
            {"name": "deploy.db", "pauses": [pause("migration", 100)]},
            {"name": "/srv/*", "pauses": [pause("disk", 300)]},
            {"name": "rig", "pauses": [{"member": "rig1", "by": "joe", "reason": "broken", "since_unix_ms": 1}]},
        ]);
        let early = table(names.clone(), 50);
        let found = early.pause(&lock("deploy.db")).unwrap();
        assert_eq!((found.pattern.as_deref(), &*found.reason), (Some("deploy.*"), "freeze"));
        assert_eq!(early.next_end_unix_ms(), Some(100));
        assert_eq!(early.admission(&distrilock_client::name_of_text("/srv/www").unwrap()), Admission::Closed);
        assert_eq!(["deploy", "rig"].map(|name| early.admission(&lock(name))), [Admission::Open, Admission::Checked]);
        assert_eq!(table(names, 200).admission(&lock("deploy.db")), Admission::Open);
    }
}
