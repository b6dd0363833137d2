//! How changes apply to the settings, which results are refused, and what the journal says of them.

use std::collections::{BTreeMap, BTreeSet};

use super::stored;
use crate::limits::{MEMBER_PAUSES_BYTES_MAX, PATTERNS_MAX, SETTINGS_NAMES_MAX};
use distrilock_protocol::limits::{MEMBERS_MAX, NAME_SETTINGS_BYTES_MAX};
use distrilock_protocol::v1::{Change, ErrorWord, NameSettings, Pause, PoolMember, is_pattern};

/// All settings, by their names.
pub(super) type Names = BTreeMap<String, NameSettings>;

/// Why nothing was changed: the word, and the sentence.
pub(crate) type Refused = (ErrorWord, String);

/// Applies changes that `by` makes at this time to the settings of a revision.
pub(super) fn apply(
    names: &mut Names,
    revision: u64,
    changes: Vec<Change>,
    by: &str,
    now_unix_ms: u64,
) -> Result<(), Refused> {
    let mut touched = BTreeSet::new();
    for change in changes {
        if let Change::IfRevision { revision: expected, .. } = change {
            if expected != revision {
                return Err((ErrorWord::Busy, "somebody else has changed the settings meanwhile; try again".into()));
            }
            continue;
        }
        let Some(name) = change.name().map(str::to_owned) else {
            names.retain(|_, settings| !settings.pauses.is_empty());
            names.values_mut().for_each(undefine);
            continue;
        };
        let settings = names.entry(name.clone()).or_insert_with(|| NameSettings::new(&name));
        apply_one(settings, change, by, now_unix_ms)?;
        touched.insert(name);
    }
    names.retain(|_, settings| settings.is_defined() || !settings.pauses.is_empty());
    touched.iter().filter_map(|name| names.get(name)).try_for_each(check_size)?;
    check_all(names)?;
    check_groups(names, &touched)
}

/// Refuses groups in a circle through one of these names. `--hosts @self,new` looks like a way to
/// add a host, but would drop all others and end their jobs.
fn check_groups(names: &Names, touched: &BTreeSet<String>) -> Result<(), Refused> {
    let groups =
        |name: &str| names.get(name).into_iter().flat_map(|it| &it.hosts).filter_map(|it| it.strip_prefix('@'));
    // Whether the search has left a name again.
    let mut is_left = BTreeMap::new();
    let mut stack: Vec<_> = touched.iter().map(|name| (name.as_str(), false)).collect();
    while let Some((name, leaves)) = stack.pop() {
        match is_left.get(name) {
            _ if leaves => _ = is_left.insert(name, true),
            Some(true) => {}
            Some(false) => {
                let message = format!("the hosts of {name} would include @{name}; a new list replaces the old one");
                return Err(mismatch(format!("{message}, so name all hosts")));
            }
            None => {
                is_left.insert(name, false);
                stack.push((name, true));
                stack.extend(groups(name).map(|group| (group, false)));
            }
        }
    }
    Ok(())
}

fn apply_one(settings: &mut NameSettings, change: Change, by: &str, now_unix_ms: u64) -> Result<(), Refused> {
    match change {
        Change::Set { name, size, members, hosts } => {
            settings.size = size.or(settings.size);
            members.into_iter().for_each(|member| set_member(&mut settings.members, member));
            if let Some(hosts) = hosts {
                settings.hosts = hosts.into_iter().map(normalized).collect();
            }
            if settings.size.is_some() && !settings.members.is_empty() {
                return Err(mismatch(format!("{name} cannot have both a size and members; remove the pool first")));
            }
        }
        Change::Remove { members, .. } if members.is_empty() => undefine(settings),
        Change::Remove { members, .. } => {
            for member in members {
                settings.members.remove(place_of(settings, &member)?);
            }
        }
        Change::Pause { member, reason, until_unix_ms, .. } => {
            member.as_ref().map(|member| place_of(settings, member)).transpose()?;
            if until_unix_ms.is_some_and(|until_ms| until_ms <= now_unix_ms) {
                return Err(mismatch("the end of the pause is in the past, by the daemon's clock".into()));
            }
            let mut pause = Pause::new(by.to_owned(), reason, now_unix_ms);
            (pause.member, pause.until_unix_ms) = (member, until_unix_ms);
            settings.pauses.retain(|other| !is_same(other, &pause));
            settings.pauses.push(pause);
            stored::sort(&mut settings.pauses);
            check_pauses(settings)?;
        }
        Change::Lift { member, reason, .. } => {
            settings.pauses.retain(|pause| pause.member != member || pause.reason != reason);
        }
        Change::Resume { member, .. } => settings.pauses.retain(|pause| pause.member != member),
        _ => unreachable!("a change with a name is one of these"),
    }
    Ok(())
}

/// Whether one pause replaces the other.
fn is_same(one: &Pause, other: &Pause) -> bool {
    one.member == other.member && one.reason == other.reason
}

/// The pauses of these names, without their other settings.
pub(super) fn only_pauses<'a>(names: impl Iterator<Item = &'a NameSettings>) -> Vec<NameSettings> {
    let mut paused: Vec<_> = names.filter(|settings| !settings.pauses.is_empty()).cloned().collect();
    paused.iter_mut().for_each(undefine);
    paused
}

/// Pauses stay, even those of members: a broken one is still paused when a file brings it back.
fn undefine(settings: &mut NameSettings) {
    (settings.size, settings.members, settings.hosts) = (None, Vec::new(), Vec::new());
}

fn set_member(members: &mut Vec<PoolMember>, new: PoolMember) {
    let place = members.binary_search_by(|member| member.name.cmp(&new.name)).unwrap_or_else(|place| {
        members.insert(place, PoolMember::new(&new.name));
        place
    });
    members[place].labels.extend(new.labels);
    members[place].labels.retain(|_, value| !value.is_empty());
}

/// Host names have no case, and a dot at the end is how DNS writes a whole one.
fn normalized(host: String) -> String {
    if host.starts_with('@') { host } else { host.trim_end_matches('.').to_lowercase() }
}

fn place_of(settings: &NameSettings, member: &str) -> Result<usize, Refused> {
    let place = settings.members.binary_search_by(|it| it.name.as_str().cmp(member));
    place.map_err(|_| mismatch(format!("{} has no member {member}", settings.name)))
}

fn mismatch(message: String) -> Refused {
    (ErrorWord::Mismatch, message)
}

fn bytes(value: &impl serde::Serialize) -> usize {
    serde_json::to_vec(value).expect("text and numbers are valid JSON").len()
}

/// The first pause of the whole name does not count, so that a name can always be paused.
fn check_pauses(settings: &NameSettings) -> Result<(), Refused> {
    if bytes(&&settings.pauses[usize::from(settings.pause().is_some())..]) <= MEMBER_PAUSES_BYTES_MAX {
        return Ok(());
    }
    let beyond = format!("more than {MEMBER_PAUSES_BYTES_MAX} bytes of pauses");
    Err((ErrorWord::Limit, format!("{} would have {beyond}, which is the limit; resume some", settings.name)))
}

fn check_size(settings: &NameSettings) -> Result<(), Refused> {
    let beyond = if settings.members.len() > MEMBERS_MAX {
        format!("more than {MEMBERS_MAX} members")
    } else if bytes(&(&settings.members, &settings.hosts)) > NAME_SETTINGS_BYTES_MAX {
        format!("more than {NAME_SETTINGS_BYTES_MAX} bytes of members, labels and hosts")
    } else {
        return Ok(());
    };
    Err((ErrorWord::Limit, format!("{} would have {beyond}, which is the limit", settings.name)))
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
    for member in new.members.iter().filter(|member| !old.members.contains(member)) {
        let verb = if place_of(old, &member.name).is_ok() { "relabelled" } else { "added" };
        parts.push(format!("{verb} {}", member.name));
    }
    let removed = old.members.iter().filter(|member| place_of(new, &member.name).is_err());
    parts.extend(removed.map(|member| format!("removed {}", member.name)));
    let whom = |pause: &Pause| pause.member.as_ref().map(|member| format!(" {member}")).unwrap_or_default();
    let begun = new.pauses.iter().filter(|pause| !old.pauses.contains(pause));
    parts.extend(begun.map(|pause| format!("paused{}: {:?}", whom(pause), pause.reason)));
    let ended = old.pauses.iter().filter(|pause| !new.pauses.iter().any(|other| is_same(other, pause)));
    parts.extend(ended.map(|pause| match new.pauses_of(pause.member.as_deref()) {
        [] => format!("resumed{}", whom(pause)),
        _ => format!("lifted the pause {:?}{}", pause.reason, whom(pause).replace(' ', " of ")),
    }));
    parts.dedup();
    parts.join("; ")
}
