//! `distrilock pool set` and `pool rm`: [`change_one`] sends a change of one name's settings.
//! Almost any word is a valid member, so the rest of this module warns of words that look wrong.

use std::collections::{BTreeMap, BTreeSet};

use super::advice::{PASSES_TO_NO_POOL, argument, has_member, pools_of, suggestion, warn};
use super::change::{SettingsError, failure, failure_of_pools, report};
use super::members::{Additions, Stage, stem};
use super::table;
use super::target::Target;
use crate::cli::error::CommandError;
use crate::cli::options::invocation::DISTRILOCK;
use crate::cli::options::names::member_named;
use crate::cli::options::names::shown;
use crate::cli::options::pool::ReplyOptions;
use crate::cli::text::output::{escaped, print};
use crate::pool_rules::moved_member::{PauseKind, is_local};
use distrilock_client::{Change, Client, NameSettings, PoolMember, shell};

/// Parses words such as `rig1,rig2 board=rpi4 rig3`. A label belongs to all members of the nearest
/// word before it that is not a label: here, to rig1 and rig2.
pub(super) fn members_of(words: &[String]) -> Result<Vec<PoolMember>, SettingsError> {
    let mut members = Vec::<PoolMember>::new();
    // Where the members begin that the next label belongs to.
    let mut group_start = 0;
    for word in words {
        let Some((key, value)) = word.split_once('=') else {
            if let Some(previous) = members.last() {
                warn_if_like_label(word, previous);
            }
            group_start = members.len();
            members.extend(word.split(',').map(PoolMember::new));
            continue;
        };
        let last = members.last().ok_or_else(|| SettingsError::LabelFirst(word.clone()))?;
        if let Some(lost) = last.labels.get(key).filter(|lost| *lost != value) {
            warn(&format!("a label has one value, so {word} replaces {key}={lost} of {}", last.name));
        }
        for member in &mut members[group_start..] {
            member.labels.insert(key.into(), value.into());
        }
    }
    Ok(members)
}

fn warn_if_like_label(word: &str, previous: &PoolMember) {
    let is_number = |name: &str| name.parse::<u32>().is_ok();
    // As in `rig1 model=Pixel 7`, without quotes.
    if is_number(word) && !previous.labels.is_empty() && !is_number(&previous.name) {
        warn(&format!("{word} is taken as a member; quote a label whose value has a space"));
    }
    // As in `rig1 os:linux`. A label's name may contain a colon, so the word is kept whole.
    if word.contains(':') && !previous.name.contains(':') {
        warn(&format!("{word} is taken as a member; a label without a value is written {word}=true"));
    }
}

/// Makes a valid change of one name, and prints the settings that the name has then. `policy` has
/// the further changes for `--order` and `--pause-after`.
pub(super) async fn change_one(
    client: &Client,
    change: Change,
    policy: Vec<Change>,
    reply: ReplyOptions,
) -> Result<u8, CommandError> {
    let name = change.name().unwrap_or_default().to_owned();
    let before = client.settings().await.map_err(failure(client))?;
    let old = before.iter().find(|it| it.name == name).cloned().unwrap_or_else(|| NameSettings::new(&name));
    // Predict the settings, to check what the change adds. `pool rm` adds nothing, although with
    // `--hosts` it is a `Change::Set` too, which has an empty list of hosts.
    let mut after = before.clone();
    if let Change::Set { members, hosts, .. } = &change {
        warn_of_members(&old, members, hosts.as_deref().unwrap_or_default());
        after.retain(|it| it.name != name);
        after.push(merged(old.clone(), members, hosts.as_deref()));
    }
    let additions = Additions::new(&before, &after);
    additions.refuse_moves_in_use(client).await?;
    // Only `pool set` has a policy, and it has just put its pool last in `after`.
    let lacks_members = !policy.is_empty() && after.last().is_some_and(|pool| pool.members.is_empty());
    let done = client.configure([change.clone()].into_iter().chain(policy)).await.map_err(failure_of_pools(client))?;
    // The text for people needs another request, and is printed below.
    let status = report(&done, reply, String::new())?;
    if !reply.json {
        let now = client.settings_of(&name).await.map_err(failure(client))?.unwrap_or_else(|| NameSettings::new(&name));
        let summary = if now.is_defined() { table::summary(&now) } else { "no size, members or hosts".to_owned() };
        let mut lines = vec![format!("{}: {summary}", shown(&name))];
        if old.is_defined() && matches!(&change, Change::Remove { members, .. } if members.is_empty()) {
            lines.extend(pauses_left_behind(&old, &now));
        }
        if matches!(&change, Change::Remove { .. }) && old.members.iter().any(|member| is_local(&member.name)) {
            // The change has been made, so a failure to read the pauses costs only these lines.
            lines.extend(pools_held_up(&old, &client.pauses().await.unwrap_or_default()));
        }
        print(&lines.iter().map(|line| escaped(line) + "\n").collect::<String>())?;
    }
    if lacks_members {
        let advice = suggestion(&before, &name).unwrap_or_default();
        warn(&format!("{} has no members, so --order and --pause-after have no effect yet{advice}", shown(&name)));
    } else if !old.is_defined() {
        warn_of_name(&name, &change, done.changed > 0, &before);
    }
    additions.warn(client, Stage::Done).await;
    Ok(status)
}

/// A line for each pause that stays under the name of a removed pool. Whoever renames the pool
/// would expect them to follow. A member that had left it before does take its pauses along.
fn pauses_left_behind(old: &NameSettings, now: &NameSettings) -> Vec<String> {
    let mut lines = Vec::new();
    for pause in now.pauses.iter().filter(|pause| pause.member.as_ref().is_none_or(|member| has_member(old, member))) {
        let target = Target::new(&now.name, pause.member.as_deref());
        lines.push(format!("{target} stays {pause}; {PASSES_TO_NO_POOL}"));
    }
    lines
}

/// A line for each busy member such as `gpu1` that the pool `old` has just lost, with the other
/// pools that keep its job's host off their member of that name.
fn pools_held_up(old: &NameSettings, paused: &[NameSettings]) -> Vec<String> {
    let mut by_member = BTreeMap::<&str, Vec<String>>::new();
    let wanted = PauseKind::Namesake { from: &old.name };
    for pool in paused {
        for pause in pool.pauses.iter().filter(|pause| PauseKind::parse(pause) == wanted) {
            if let Some(member) = pause.member.as_deref().filter(|member| has_member(old, member)) {
                by_member.entry(member).or_default().push(shown(&pool.name));
            }
        }
    }
    let mut lines = Vec::new();
    for (member, pools) in by_member {
        let pools = pools.join(", ");
        lines.push(format!("a job still has {member}; until it ends, its host gets no {member} from {pools}"));
    }
    lines
}

/// The members and hosts that a name will have after `pool set`. Members and labels add to the old
/// ones, and an empty value removes a label. Hosts replace the old ones.
fn merged(mut settings: NameSettings, members: &[PoolMember], hosts: Option<&[String]>) -> NameSettings {
    let mut all = BTreeMap::new();
    for member in settings.members.iter().chain(members) {
        let labels = &mut all.entry(&member.name).or_insert_with(|| PoolMember::new(&member.name)).labels;
        labels.extend(member.labels.clone());
        labels.retain(|_, value| !value.is_empty());
    }
    settings.members = all.into_values().collect();
    if let Some(hosts) = hosts {
        settings.hosts = hosts.to_vec();
    }
    settings
}

/// Warns if a name that had no settings is a member's, or if nothing was there to remove. The
/// latter includes the `Change::Set` of `pool rm --hosts`.
fn warn_of_name(name: &str, change: &Change, has_changed: bool, all: &[NameSettings]) {
    let member = member_named(name);
    let pools = pools_of(all, &member);
    for pool in &pools {
        let start = format!("{member} is a member of the pool {}", shown(&pool.name));
        match change {
            Change::Remove { .. } => {
                warn(&format!(
                    "{start}, and stays in it; to remove it: {DISTRILOCK} pool rm {} {}",
                    argument(&pool.name),
                    shell::word(&member)
                ));
            }
            _ => warn(&format!("{start}, but this applies only to a separate lock of that name")),
        }
    }
    if pools.is_empty() && !has_changed {
        let is_paused = all.iter().any(|settings| settings.name == name && settings.pause().is_some());
        let advice = if is_paused {
            format!("; to end its pause: {DISTRILOCK} resume {}", argument(name))
        } else {
            suggestion(all, name).unwrap_or_default()
        };
        warn(&format!("nothing was removed, because {} has no size, members or hosts{advice}", shown(name)));
    }
}

fn warn_of_members(old: &NameSettings, members: &[PoolMember], hosts: &[String]) {
    let pool = argument(&old.name);
    let known_labels: BTreeSet<_> = old.members.iter().chain(members).flat_map(|it| it.labels.keys()).collect();
    for member in members {
        let name = &member.name;
        // As in `pool set rig rig1 linux`, where other members have a label `linux`.
        if known_labels.contains(name) && !has_member(old, name) {
            warn(&format!(
                "{name} is taken as a member; the label is written {name}=true. To remove the member: {DISTRILOCK} pool rm {pool} {}",
                shell::word(name)
            ));
        }
        let is_bare_in_new_pool = old.members.is_empty() && member.labels.is_empty();
        // As in `pool set licence 8`, without `--size`.
        let is_size = name.parse().is_ok_and(|size| Change::size(&old.name, size).check().is_ok());
        // As in `pool set --hosts db1 backup db2`, where db2 belongs in the list of hosts.
        let is_like_host = |host: &String| !stem(name).is_empty() && stem(host) == stem(name);
        if is_bare_in_new_pool && members.len() == 1 && is_size {
            warn(&format!(
                "{name} is taken as the name of one member; for a size: {}{DISTRILOCK} pool set --size {name} {pool}",
                undo_command(old, &pool, name)
            ));
        } else if is_bare_in_new_pool && !hosts.contains(name) && hosts.iter().any(is_like_host) {
            // This suggestion covers all members, so no further warning follows.
            let names = members.iter().map(|it| it.name.as_str()).collect::<Vec<_>>().join(",");
            let list = shell::word(&format!("{},{names}", hosts.join(","))).into_owned();
            return warn(&format!(
                "{name} is taken as a member; for a host: {}{DISTRILOCK} pool set --hosts {list} {pool}",
                undo_command(old, &pool, &names)
            ));
        }
        warn_of_labels(old, member);
    }
}

/// The start of a suggested command line, which removes `members` from `pool` again. It is empty
/// for a pool with a size, since that refuses members.
fn undo_command(old: &NameSettings, pool: &str, members: &str) -> String {
    if old.size.is_some() {
        return String::new();
    }
    format!("{DISTRILOCK} pool rm {pool} {} && ", shell::word(members))
}

fn warn_of_labels(old: &NameSettings, PoolMember { name, labels, .. }: &PoolMember) {
    for (key, value) in labels {
        // An empty value removes a label, which makes no sense for a new member.
        if value.is_empty() && !has_member(old, name) {
            warn(&format!("{name} gets no label {key}, because the value is empty"));
        } else if key == "hosts" && !value.is_empty() {
            warn(&format!("hosts={value} is only a label of {name}; --hosts limits a pool to some hosts"));
        } else if has_second_label(value) {
            warn(&format!("{key}={value} is one label of {name}; spaces separate labels"));
        }
    }
}

/// Whether a label's value looks like `rpi4,ram=8`: a plain value, a comma, and another label.
fn has_second_label(value: &str) -> bool {
    let mut parts = value.split(',');
    let (Some(first), Some(second)) = (parts.next(), parts.next()) else { return false };
    !first.contains('=') && second.contains('=')
}
