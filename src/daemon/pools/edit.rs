//! Applies a client's changes to the settings, refuses results that are invalid or too large, and
//! describes the differences for the journal. It does no I/O.
//!
//! In a list of hosts, `@NAME` is a *group*: it stands for the hosts of that other name.

use std::collections::{BTreeMap, BTreeSet};

use super::author::{Author, Permitted, check_own, count_reservations, reservable_member};
use super::draft::Draft;
use super::names::{Names, bytes};
use super::refused::{Refused, mismatch, over_limit};
use crate::limits::{PATTERNS_MAX, SETTINGS_LOGGED_MAX, SETTINGS_NAMES_MAX};
use distrilock_protocol::limits::{MEMBERS_MAX, NAME_SETTINGS_BYTES_MAX};
use distrilock_protocol::v1::{Change, ErrorWord, NameSettings, Pause, is_pattern};

/// How much of the settings a change can touch.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Scope {
    /// Only pauses: of whole names, and of these members. `write` need not parse the other members.
    Pauses(BTreeSet<String>),
    /// Any part.
    Any,
    /// It begins by removing everything but the pauses, and so may replace damaged files.
    Clear,
}

impl Scope {
    pub(super) fn from_changes(changes: &[Permitted]) -> Self {
        if changes.first().is_some_and(|first| first.change == Change::clear()) {
            return Self::Clear;
        }
        let mut members = BTreeSet::new();
        for Permitted { change, .. } in changes {
            match change {
                Change::Pause { member, .. }
                | Change::Reserve { member, .. }
                | Change::Resume { member, .. }
                | Change::Lift { member, .. } => members.extend(member.clone()),
                Change::IfRevision { .. } => {}
                _ => return Self::Any,
            }
        }
        Self::Pauses(members)
    }
}

/// Records which pauses a client's changes end or replace. Some pauses are not in the settings
/// while those are edited: the ones whose time is over (`ended`), those that keep a moved member
/// from a second job (`moves`), and those that will follow a member from its former pool
/// (`moved_pauses`). This record says afterwards whether the changes would have ended them.
#[derive(Debug, Default)]
pub(super) struct EndedByAuthor {
    /// By name and member.
    pauses: BTreeMap<(String, Option<String>), Vec<Ending>>,
    /// The names that it removes as a whole, even if it defines them again.
    undefined: BTreeSet<String>,
}

/// What one change does to the pauses of a name or a member.
#[derive(Debug)]
struct Ending {
    /// `None` ends those with any reason.
    reason: Option<String>,
    /// Whether the change is a `Lift`, the only one that can end a pause of `moves`.
    is_lift: bool,
    /// The author, if it may end only its own reservations.
    only_of: Option<String>,
}

impl EndedByAuthor {
    fn record(&mut self, name: &str, change: &Change, only_of: Option<&str>) {
        let (member, reason) = match change {
            Change::Resume { member, .. } => (member, None),
            Change::Lift { member, reason, .. }
            | Change::Pause { member, reason, .. }
            | Change::Reserve { member, reason, .. } => (member, Some(reason.clone())),
            Change::Remove { members, .. } if members.is_empty() => {
                self.undefined.insert(name.to_owned());
                return;
            }
            // No other change ends a pause. Even a removed member keeps its own.
            _ => return,
        };
        let ending =
            Ending { reason, is_lift: matches!(change, Change::Lift { .. }), only_of: only_of.map(str::to_owned) };
        self.pauses.entry((name.to_owned(), member.clone())).or_default().push(ending);
    }

    /// Whether it removes this name as a whole, and not only some members or its hosts.
    pub(super) fn undefines(&self, name: &str) -> bool {
        self.undefined.contains(name)
    }

    /// Whether it would have ended or replaced this pause of a name.
    pub(super) fn ends(&self, name: &str, pause: &Pause) -> bool {
        !self.endings_of(name, pause).is_empty()
    }

    /// Whether it would have ended this pause by its reason.
    pub(super) fn lifts(&self, name: &str, pause: &Pause) -> bool {
        self.endings_of(name, pause).iter().any(|ending| ending.is_lift)
    }

    fn endings_of(&self, name: &str, pause: &Pause) -> Vec<&Ending> {
        let Some(endings) = self.pauses.get(&(name.to_owned(), pause.member.clone())) else { return Vec::new() };
        let applies = |ending: &&Ending| {
            let may_end = ending.only_of.is_none() || ending.only_of == pause.owner;
            may_end && ending.reason.as_ref().is_none_or(|reason| *reason == pause.reason)
        };
        endings.iter().filter(applies).collect()
    }
}

/// Applies the changes of an author, whose verified name is `owner`, to the settings of a revision.
/// After a refusal, `names` is empty or has invalid settings, so the caller must discard it.
pub(super) fn apply(
    names: &mut Names,
    revision: u64,
    changes: Vec<Permitted>,
    author: &Author,
    owner: Option<&str>,
    now_unix_ms: u64,
) -> Result<EndedByAuthor, Refused> {
    // The limit on reservations applies only to changes made by the right `reserve` alone.
    let is_limited = author.reservation_limits.count.is_some() && changes.iter().any(|change| change.only_own);
    let reserved_before = if is_limited { Some(count_reservations(names, owner)) } else { None };
    let mut touched = BTreeSet::new();
    let mut ended = EndedByAuthor::default();
    let mut drafts: BTreeMap<_, _> =
        std::mem::take(names).into_iter().map(|(name, it)| (name, Draft::new(it))).collect();
    for Permitted { change, only_own } in changes {
        if let Change::IfRevision { revision: expected, .. } = change {
            if expected != revision {
                return Err((ErrorWord::Busy, "somebody else has changed the settings meanwhile; try again".into()));
            }
            continue;
        }
        let Some(name) = change.name().map(str::to_owned) else {
            // The only other change without a name is `Clear`, which leaves nothing but the pauses.
            drafts.values_mut().for_each(Draft::undefine);
            ended.undefined.extend(drafts.keys().cloned());
            continue;
        };
        let draft = drafts.entry(name.clone()).or_insert_with(|| Draft::new(NameSettings::new(&name)));
        if only_own {
            check_own(&change, owner, draft.pauses_of(reservable_member(&change)), draft.pauses_of(None))?;
            author.check_duration(&change, now_unix_ms)?;
        }
        ended.record(&name, &change, if only_own { owner } else { None });
        draft.apply(change, &author.by, owner, now_unix_ms)?;
        touched.insert(name);
    }
    for (name, draft) in drafts {
        if let Some(settings) = draft.finish() {
            names.insert(name, settings);
        }
    }
    for settings in touched.iter().filter_map(|name| names.get(name)) {
        check_size(settings)?;
    }
    if let Some(reserved_before) = reserved_before {
        author.check_count(reserved_before, count_reservations(names, owner))?;
    }
    check_all(names)?;
    check_groups(names, &touched)?;
    Ok(ended)
}

enum Step<'a> {
    Enter(&'a str),
    Leave(&'a str),
}

enum Visit {
    /// The search is among the name's groups, so to meet it again closes a circle.
    OnPath,
    Done,
}

/// Refuses a circle of groups that can be reached from one of these names. For the name `db`,
/// `--hosts @db,new` looks like a way to add a host, but would drop all others and end their jobs.
fn check_groups(names: &Names, touched: &BTreeSet<String>) -> Result<(), Refused> {
    let mut visits = BTreeMap::new();
    let mut stack: Vec<Step<'_>> = touched.iter().map(|name| Step::Enter(name)).collect();
    while let Some(step) = stack.pop() {
        let name = match step {
            Step::Enter(name) => name,
            Step::Leave(name) => {
                visits.insert(name, Visit::Done);
                continue;
            }
        };
        match visits.get(name) {
            Some(Visit::Done) => {}
            Some(Visit::OnPath) => {
                let message = format!("the hosts of {name} would include @{name}; a new list replaces the old one");
                return Err(mismatch(format!("{message}, so name all hosts")));
            }
            None => {
                visits.insert(name, Visit::OnPath);
                stack.push(Step::Leave(name));
                if let Some(settings) = names.get(name) {
                    let groups = settings.hosts.iter().filter_map(|host| host.strip_prefix('@'));
                    stack.extend(groups.map(Step::Enter));
                }
            }
        }
    }
    Ok(())
}

pub(super) fn only_pauses<'a>(names: impl Iterator<Item = &'a NameSettings>) -> Vec<NameSettings> {
    let pauses = |settings: &NameSettings| {
        let mut bare = NameSettings::new(&settings.name);
        bare.pauses.clone_from(&settings.pauses);
        bare
    };
    names.filter(|settings| !settings.pauses.is_empty()).map(pauses).collect()
}

fn check_size(NameSettings { name, members, hosts, .. }: &NameSettings) -> Result<(), Refused> {
    if members.len() > MEMBERS_MAX {
        return Err(over_limit(name, MEMBERS_MAX, "members"));
    }
    if bytes(hosts) > NAME_SETTINGS_BYTES_MAX {
        return Err(over_limit(name, NAME_SETTINGS_BYTES_MAX, "bytes of hosts"));
    }
    match members.iter().find(|member| bytes(member) > NAME_SETTINGS_BYTES_MAX) {
        Some(large) => {
            Err(over_limit(&format!("{} of {name}", large.name), NAME_SETTINGS_BYTES_MAX, "bytes of labels"))
        }
        None => Ok(()),
    }
}

fn check_all(names: &Names) -> Result<(), Refused> {
    if names.len() > SETTINGS_NAMES_MAX {
        return Err((ErrorWord::Limit, format!("at most {SETTINGS_NAMES_MAX} names can have settings")));
    }
    if names.keys().filter(|name| is_pattern(name)).count() > PATTERNS_MAX {
        return Err((ErrorWord::Limit, format!("at most {PATTERNS_MAX} patterns can be paused; resume some")));
    }
    // With a misspelt group, a job would run nowhere, and nobody would be told.
    for NameSettings { name, hosts, .. } in names.values() {
        let is_missing = |group: &&str| names.get(*group).is_none_or(|group| group.hosts.is_empty());
        if let Some(group) = hosts.iter().filter_map(|host| host.strip_prefix('@')).find(is_missing) {
            return Err(mismatch(format!("{name} lists @{group}, but {group} would have no hosts; give it some")));
        }
    }
    Ok(())
}

/// What differs between the old and the new settings of a name. Texts of users are quoted.
pub(super) fn describe(old: &NameSettings, new: &NameSettings) -> String {
    let mut parts = Vec::new();
    if old.size != new.size {
        parts.push(new.size.map_or_else(|| "no size".to_owned(), |size| format!("size {size}")));
    }
    if old.hosts != new.hosts {
        parts.push(if new.hosts.is_empty() {
            "all hosts".to_owned()
        } else {
            format!("hosts {}", new.hosts.join(","))
        });
    }
    if old.fixed_order != new.fixed_order {
        parts.push(if new.fixed_order { "fixed order" } else { "members in turn" }.to_owned());
    }
    if old.pause_after != new.pause_after {
        parts.push(
            new.pause_after.map_or_else(|| "no pause after failures".into(), |it| format!("pause after {it} failures")),
        );
    }
    for member in &new.members {
        match old.member(&member.name) {
            None => parts.push(format!("added {}", member.name)),
            Some(before) if before != member => parts.push(format!("relabelled {}", member.name)),
            Some(_) => {}
        }
    }
    let removed = old.members.iter().filter(|member| new.member(&member.name).is_none());
    parts.extend(removed.map(|member| format!("removed {}", member.name)));
    describe_pauses(old, new, &mut parts);
    // Several pauses of one member that end together each add the same "resumed".
    parts.dedup();
    if parts.len() > SETTINGS_LOGGED_MAX {
        let more = parts.len() - SETTINGS_LOGGED_MAX;
        parts.truncate(SETTINGS_LOGGED_MAX);
        parts.push(format!("and {more} more"));
    }
    parts.join("; ")
}

fn describe_pauses(old: &NameSettings, new: &NameSettings, parts: &mut Vec<String>) {
    let whom = |pause: &Pause| pause.member.as_ref().map(|member| format!(" {member}")).unwrap_or_default();
    for pause in &new.pauses {
        if old.pauses_of(pause.member.as_deref()).contains(pause) {
            continue;
        }
        if pause.allow.is_empty() {
            parts.push(format!("paused{}: {:?}", whom(pause), pause.reason));
        } else {
            parts.push(format!("reserved{} for {}: {:?}", whom(pause), pause.allow.join(" and "), pause.reason));
        }
    }
    for pause in &old.pauses {
        let remaining = new.pauses_of(pause.member.as_deref());
        if remaining.is_empty() {
            parts.push(format!("resumed{}", whom(pause)));
        } else if remaining.iter().all(|other| other.reason != pause.reason) {
            let of_member = pause.member.as_ref().map(|member| format!(" of {member}")).unwrap_or_default();
            parts.push(format!("lifted the pause {:?}{of_member}", pause.reason));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_order_of_members_is_described_only_if_it_changes() {
        let in_turn = NameSettings::default();
        let mut fixed = in_turn.clone();
        fixed.fixed_order = true;
        assert_eq!(describe(&in_turn, &fixed), "fixed order");
        assert_eq!(describe(&fixed, &in_turn), "members in turn");
        assert_eq!(describe(&fixed, &fixed), "");
    }
}
