//! [`SettingsTable`]: the settings of all names at one moment, and what they say about a lock.
//!
//! A *pause* stops new grants of a lock, or of one member of a pool. A *reservation* is a pause
//! that lets certain identities pass. Settings belong to a name, or to a pattern, whose pauses
//! apply to every lock that it matches.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use super::member_lists::{ListsByPool, MemberLists};
use crate::base::name_pattern;
use crate::pool_rules::label_index::LabelIndex;
use crate::pool_rules::moved_member::{self, OtherHosts, former_pool};
use distrilock_engine::pool::Members;
use distrilock_engine::{Admission, Pass};
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{NameSettings, Pause, is_pattern};

/// The settings of all names, without the pauses that have ended.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SettingsTable {
    /// Rises with each change of the settings, and is 0 if the directory has none. It is not a
    /// count: `write::change` makes it at least the wall-clock time in milliseconds.
    pub revision: u64,
    names: BTreeMap<String, NameSettings>,
    /// The keys of `names` that are patterns.
    patterns: Vec<String>,
    pub(super) lists: MemberLists,
    /// For each name or pattern with reservations, all identities that they allow.
    allowed: BTreeMap<String, BTreeSet<String>>,
    /// The pools in which a member is paused because a job may have it from another pool.
    with_moved_members: BTreeSet<String>,
    /// Why the settings cannot be read, if this is only the last known table.
    fault: Option<String>,
}

impl SettingsTable {
    /// Pauses that have ended by `now_unix_ms` are left out, and so are names that have nothing
    /// else.
    #[must_use]
    pub(crate) fn new(revision: u64, names: impl IntoIterator<Item = NameSettings>, now_unix_ms: u64) -> Self {
        let names = names.into_iter().map(|settings| (settings.name.clone(), settings)).collect();
        let lists = MemberLists::default().next(&names, &ListsByPool::new());
        Self::with_lists(revision, names.into_values(), lists, now_unix_ms)
    }

    pub(super) fn with_lists(
        revision: u64,
        names: impl IntoIterator<Item = NameSettings>,
        lists: MemberLists,
        now_unix_ms: u64,
    ) -> Self {
        let mut table = Self { revision, lists, ..Self::default() };
        for mut settings in names {
            settings.pauses.retain(|pause| pause.until_unix_ms.is_none_or(|until_ms| until_ms > now_unix_ms));
            if settings.is_defined() || !settings.pauses.is_empty() {
                table.names.insert(settings.name.clone(), settings);
            }
        }
        for (name, settings) in &table.names {
            if is_pattern(name) {
                table.patterns.push(name.clone());
            }
            if settings.pauses.iter().any(|pause| former_pool(pause).is_some()) {
                table.with_moved_members.insert(name.clone());
            }
            let allowed: BTreeSet<String> = settings.pauses.iter().flat_map(|pause| &pause.allow).cloned().collect();
            if !allowed.is_empty() {
                table.allowed.insert(name.clone(), allowed);
            }
        }
        table
    }

    #[must_use]
    pub(crate) fn with_fault(self, fault: Option<String>) -> Self {
        Self { fault, ..self }
    }

    /// Returns why the settings cannot be read, with the remedy, or `None` if they can. While they
    /// cannot, any name may be paused.
    #[must_use]
    pub(crate) fn fault(&self) -> Option<&str> {
        self.fault.as_deref()
    }

    /// Returns the settings of exactly this name, or of a pattern as it is written. It matches no
    /// patterns.
    #[must_use]
    pub(crate) fn get(&self, name: &str) -> Option<&NameSettings> {
        self.names.get(name)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &NameSettings> {
        self.names.values()
    }

    pub(crate) fn after(&self, after: Option<&str>) -> impl Iterator<Item = &NameSettings> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.names.range::<str, _>((start, Bound::Unbounded)).map(|(_, settings)| settings)
    }

    /// Returns whether the settings are known to say nothing about any name.
    #[must_use]
    pub(crate) fn is_empty(&self) -> bool {
        self.names.is_empty() && self.fault.is_none()
    }

    /// Returns the pause of a whole lock that ends last, among its own and those of matching
    /// patterns.
    #[must_use]
    pub(crate) fn pause(&self, lock: &LockName) -> Option<Pause> {
        self.pauses_of(lock).into_iter().next()
    }

    /// Returns all pauses of a whole lock: its own, and those of matching patterns, each marked
    /// with its pattern. The one that ends last is first.
    #[must_use]
    pub(crate) fn pauses_of(&self, lock: &LockName) -> Vec<Pause> {
        let mut pauses = Vec::new();
        for (name, pause) in self.pauses(lock) {
            let mut pause = pause.clone();
            pause.pattern = if is_pattern(name) { Some(name.to_owned()) } else { None };
            pauses.push(pause);
        }
        // A pause without an end counts as ending last. Among equal ends, the lock's own pauses
        // come first.
        pauses.sort_by_key(|pause| (Reverse(pause.until_unix_ms.unwrap_or(u64::MAX)), pause.pattern.is_some()));
        pauses
    }

    pub(crate) fn labels_of(&self, pool: &LockName) -> Option<&LabelIndex> {
        Some(&self.lists.by_pool.get(pool.as_str())?.labels)
    }

    pub(crate) fn unpaused_members(&self, pool: &str) -> Option<&Members> {
        Some(&self.lists.by_pool.get(pool)?.unpaused)
    }

    /// Consumes the table, and returns the settings of each pool whose member list is the same here
    /// as in `lists`.
    pub(super) fn into_pools_with(mut self, lists: &ListsByPool) -> BTreeMap<String, NameSettings> {
        self.names.retain(|name, _| lists.contains_key(name) && lists.get(name) == self.lists.by_pool.get(name));
        self.names
    }

    /// Returns the names of the pools that have a member of this name, in order.
    #[must_use]
    pub(crate) fn pools_of_member(&self, member: &str) -> &[String] {
        self.lists.pools_by_member.get(member).map(Vec::as_slice).unwrap_or_default()
    }

    /// Returns the pauses of a whole lock, as opposed to those of its members, each with the name
    /// or pattern that has it. Those of matching patterns come first.
    fn pauses<'a>(&'a self, lock: &'a LockName) -> impl Iterator<Item = (&'a str, &'a Pause)> {
        // Building a matcher decodes the lock's name, which is needless without patterns.
        let matcher = if self.patterns.is_empty() { None } else { Some(name_pattern::matcher(lock.as_str())) };
        let matches_lock = move |pattern: &&str| matcher.as_ref().is_some_and(|matches| matches(pattern));
        let matching_patterns = self.patterns.iter().map(String::as_str).filter(matches_lock);
        let names = matching_patterns.chain([lock.as_str()]);
        names.filter_map(move |name| self.get(name)).flat_map(|settings| {
            let pauses_of_whole_name = settings.pauses_of(None);
            pauses_of_whole_name.iter().map(move |pause| (settings.name.as_str(), pause))
        })
    }

    #[must_use]
    pub(crate) fn next_end_unix_ms(&self) -> Option<u64> {
        self.iter().flat_map(|settings| &settings.pauses).filter_map(|pause| pause.until_unix_ms).min()
    }

    /// Returns whether this table allows a lock to be granted: to nobody, only to identities that
    /// its reservations allow, after a check of each request against its settings, or freely.
    pub(super) fn admission(&self, lock: &LockName) -> Admission {
        // If the settings cannot be read, any name may be paused.
        if self.fault.is_some() {
            return Admission::Closed;
        }
        let mut has_reservation = false;
        for (_, pause) in self.pauses(lock) {
            // A request has to pass every pause, so one that allows nobody closes the lock.
            if pause.allow.is_empty() {
                return Admission::Closed;
            }
            has_reservation = true;
        }
        if has_reservation {
            Admission::Reserved
        } else if self.names.contains_key(lock.as_str()) {
            Admission::Checked
        } else {
            Admission::Open
        }
    }

    /// Returns the pause that ends last among those of a whole lock that stop this identity. `None`
    /// stands for a session without an identity.
    #[must_use]
    pub(crate) fn pause_for(&self, lock: &LockName, identity: Option<&str>) -> Option<Pause> {
        self.pauses_of(lock).into_iter().find(|pause| pause.stops(identity))
    }

    /// Returns the first pause of a pool's moved members that stops this identity.
    pub(crate) fn pause_of_move(&self, pool: &LockName, identity: Option<&str>) -> Option<&Pause> {
        if !self.has_moved_members(pool) {
            return None;
        }
        moved_member::pause_for(&self.get(pool.as_str())?.pauses, identity)
    }

    pub(crate) fn has_moved_members(&self, pool: &LockName) -> bool {
        self.with_moved_members.contains(pool.as_str())
    }

    pub(crate) fn has_reservations(&self) -> bool {
        !self.allowed.is_empty()
    }

    /// Returns whether any request may get another [`Pass`] than the default.
    pub(crate) fn needs_passes(&self) -> bool {
        self.has_reservations() || !self.with_moved_members.is_empty()
    }

    /// Returns whether a pause of a lock, or of one of its members, lets certain identities pass.
    pub(crate) fn is_reserved(&self, lock: &LockName) -> bool {
        self.allowed.contains_key(lock.as_str()) || self.pauses(lock).any(|(_, pause)| !pause.allow.is_empty())
    }

    /// Returns what the reservations of a lock allow an identity: whether it passes the pauses of
    /// the whole lock, and whether it may be granted reserved members.
    pub(crate) fn pass(&self, lock: &LockName, identity: &str) -> Pass {
        // `Pass::whole` is for a lock that is paused, but whose pauses all let this identity pass.
        let mut is_paused = false;
        let mut is_stopped = false;
        for (_, pause) in self.pauses(lock) {
            is_paused = true;
            if pause.stops(Some(identity)) {
                is_stopped = true;
            }
        }
        // The engine compares the identity with the reservations of members, so it needs it only if
        // a pause of this name lists it.
        let is_listed = self.allowed.get(lock.as_str()).is_some_and(|allowed| allowed.contains(identity));
        let identity = if is_listed { Some(identity.into()) } else { None };
        // The other fields have nothing to do with reservations; `locks` sets them afterwards.
        Pass { whole: is_paused && !is_stopped, identity, ..Pass::default() }
    }

    /// Returns the hosts that pass the pauses of members that have moved to this pool, if any do.
    pub(crate) fn other_hosts(&self, pool: &LockName) -> Option<OtherHosts<'_>> {
        OtherHosts::among(self.allowed.get(pool.as_str())?).next()
    }

    /// Returns whether a verified identity is allowed by the pause of a moved member.
    pub(crate) fn passes_a_move(&self, pool: &LockName, identity: &str) -> bool {
        let Some(settings) = self.get(pool.as_str()) else { return false };
        settings.pauses.iter().any(|pause| former_pool(pause).is_some() && !pause.stops(Some(identity)))
    }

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
    fn a_lock_is_paused_by_its_name_or_a_pattern() {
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

    /// Waiters get new passes only for locks that count as reserved, and would otherwise wait on.
    #[test]
    fn a_pattern_reserves_a_lock_only_if_it_allows_somebody() {
        let pause = |allow: &[&str]| json!({"by": "joe", "reason": "freeze", "since_unix_ms": 1, "allow": allow});
        let names = json!([
            {"name": "deploy.*", "pauses": [pause(&["ann"])]},
            {"name": "backup.*", "pauses": [pause(&[])]},
        ]);
        let table = table(names, 50);
        assert_eq!(["deploy.db", "backup.db"].map(|name| table.is_reserved(&lock(name))), [true, false]);
    }
}
