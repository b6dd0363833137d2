//! `distrilock resume`.

use std::collections::BTreeSet;

use super::advice::{has_member, is_typo, warn};
use super::change::{SettingsError, failure, is_unknown_change, report};
use super::target::{Target, bare_name};
use crate::base::name_pattern::matches;
use crate::cli::error::CommandError;
use crate::cli::options::pool::{PausedOptions, ResumeOptions, one_name};
use crate::cli::status;
use crate::cli::text::output::{escaped, message};
use crate::cli::text::pause::describe;
use crate::pool_rules::moved_member::former_pool;
use distrilock_client::{Change, Client, Configured, NameSettings, Pause};
use distrilock_protocol::v1::is_pattern;

/// How many pauses are named that the user may have meant.
const RELATED_MAX: usize = 10;

/// Ends pauses. The status says whether another one still applies.
pub(in crate::cli::verbs) async fn main(client: &Client, options: &ResumeOptions) -> Result<u8, CommandError> {
    let reason = options.reason.as_deref();
    let all = client.settings().await.map_err(failure(client))?;
    let named = Target::named(&options.what, &all)?;
    let namesakes = namesakes(&options.what, named[0], reason, &all);
    let implied = named.iter().filter_map(|it| implied(&options.what, *it, &all));
    let implied = implied.filter(|it| !namesakes.contains(it));
    let mut seen = BTreeSet::new();
    let targets: Vec<_> = named.iter().copied().chain(implied).filter(|it| seen.insert(*it)).collect();
    let mut said = outcome(&targets, reason, &all);
    let mut lifts = Vec::new();
    for member in &namesakes {
        for pause in member.pauses(&all) {
            let ends = named[0].shares(pause, &all) && reason.is_none_or(|reason| reason == pause.reason);
            if ends {
                lifts.push(Change::lift(member.name, member.member, &pause.reason));
            }
            let verb = if ends { "is no longer" } else { "stays" };
            said += &(escaped(&format!("{member} {verb} {}", describe(pause))) + "\n");
        }
    }
    let done = send(client, &targets, reason, lifts, &all).await?;
    let status = report(&done, options.what.reply, said)?;
    let left = client.pauses().await.map_err(failure(client))?;
    let is_paused = say_what_applies(client, &targets, &left).await;
    // From another directory, a relative pattern misses the paths that it has paused.
    let elsewhere = format!("/{}", options.what.configured.typed);
    let is_meant = |other: Target<'_>| {
        (done.changed == 0 && !is_paused && named.iter().take(RELATED_MAX).any(|it| is_related(*it, other)))
            || (elsewhere[1..].contains('/') && other.name.ends_with(&elsewhere))
    };
    for (other, pause) in each_pause(&left).filter(|(other, _)| is_meant(*other)).take(RELATED_MAX) {
        warn(&format!("{other} stays {pause}; to end that: {}", command(other, pause, &left)));
    }
    for target in named.iter().filter(|it| done.changed == 0 || it.pauses(&all).is_empty()) {
        if let Some(member) = target.member.filter(|it| !target.settings(&all).is_some_and(|pool| has_member(pool, it)))
        {
            warn(&format!("{} has no member {member}", Target::new(target.name, None)));
        }
    }
    // Whoever resumes a pattern does not ask whether one lock is free of pauses.
    let is_busy = is_paused && (reason.is_some() || !is_pattern(named[0].name));
    Ok(if is_busy { status.max(status::BUSY) } else { status })
}

fn each_pause(all: &[NameSettings]) -> impl Iterator<Item = (Target<'_>, &Pause)> {
    all.iter().flat_map(|it| it.pauses.iter().map(|pause| (Target::new(&it.name, pause.member.as_deref()), pause)))
}

/// The members that are called like a paused lock, and have a pause that was made separately.
/// Resuming the lock ends only those of their pauses that were made together with its own.
fn namesakes<'a>(
    what: &'a PausedOptions,
    lock: Target<'a>,
    reason: Option<&str>,
    all: &'a [NameSettings],
) -> Vec<Target<'a>> {
    let is_meant = |pause: &Pause| reason.is_none_or(|reason| reason == pause.reason);
    let Some(name) = bare_name(what, all) else { return Vec::new() };
    if !lock.pauses(all).iter().any(is_meant) {
        return Vec::new();
    }
    let mut members: Vec<_> = all.iter().map(|pool| Target::new(&pool.name, Some(name))).collect();
    let paused_count = members.iter().filter(|member| !member.pauses(all).is_empty()).count();
    members.retain(|member| {
        let pauses = member.pauses(all);
        let has_own = pauses.iter().any(|pause| is_meant(pause) && !lock.shares(pause, all));
        // Of several members, none is found by its name.
        has_own || (paused_count > 1 && !pauses.is_empty())
    });
    members
}

/// What is resumed with a name on the command line. `pause rig2` pauses a member and the
/// lock of its name, and either way to resume the member ends both.
fn implied<'a>(what: &'a PausedOptions, named: Target<'a>, all: &'a [NameSettings]) -> Option<Target<'a>> {
    if let Some(member) = named.member {
        let lock = Target::new(&Target::new(&one_name(member).ok()?, None).settings(all)?.name, None);
        let is_joint = |pause: &Pause| named.pauses(all).iter().any(|it| it.since_unix_ms == pause.since_unix_ms);
        return (!lock.pauses(all).is_empty() && lock.pauses(all).iter().all(is_joint)).then_some(lock);
    }
    if is_pattern(named.name) {
        // A daemon of 0.4 shows the twin that a pattern of paths has for it.
        return each_pause(all).find(|(_, pause)| pause.pattern.as_deref() == Some(named.name)).map(|(twin, _)| twin);
    }
    let member = bare_name(what, all)?;
    let mut pools = all.iter().filter(|pool| pool.member_pause(member).is_some());
    pools.next().filter(|_| pools.next().is_none()).map(|pool| Target::new(&pool.name, Some(member)))
}

async fn send(
    client: &Client,
    targets: &[Target<'_>],
    reason: Option<&str>,
    lifts: Vec<Change>,
    all: &[NameSettings],
) -> Result<Configured, CommandError> {
    // The right `reserve` does not cover the lock that is called like a member.
    let has_members = targets.iter().any(|it| it.member.is_some());
    let targets: Vec<_> =
        targets.iter().filter(|it| !has_members || it.member.is_some() || !it.pauses(all).is_empty()).collect();
    if let Some(reason) = reason {
        let own = targets.iter().map(|it| Change::lift(it.name, it.member, reason));
        match client.configure(own.chain(lifts.clone())).await {
            Err(error) if is_unknown_change(&error) => {}
            done => return done.map_err(failure(client)),
        }
        if targets.iter().flat_map(|it| it.pauses(all)).any(|pause| pause.reason != reason) {
            return Err(SettingsError::Unsupported(client.server().clone(), "would end the other pauses too").into());
        }
    }
    let resumes = targets.iter().map(|it| Change::resume(it.name, it.member));
    match client.configure(resumes.chain(lifts)).await {
        Err(error) if is_unknown_change(&error) => {
            Err(SettingsError::Unsupported(client.server().clone(), "would end the other pauses too").into())
        }
        done => done.map_err(failure(client)),
    }
}

/// A line for each pause that has ended. Escaped.
fn outcome(targets: &[Target<'_>], reason: Option<&str>, all: &[NameSettings]) -> String {
    // The pause of a move ends only by its reason.
    let ends = |pause: &Pause| match reason {
        Some(reason) => reason == pause.reason,
        None => former_pool(pause).is_none(),
    };
    let mut lines = Vec::new();
    for target in targets {
        let pauses = target.pauses(all);
        let verb = if pauses.iter().all(ends) { "is resumed; it was" } else { "is no longer" };
        lines.extend(pauses.iter().filter(|it| ends(it)).map(|old| format!("{target} {verb} {}", describe(old))));
    }
    if lines.is_empty() {
        lines.push(format!("{} had no pause {}", targets[0], reason.map_or("of its own", |_| "with that reason")));
    }
    lines.iter().map(|line| escaped(line) + "\n").collect()
}

/// Names each pause that still applies to one of the targets. Returns whether there is any.
async fn say_what_applies(client: &Client, targets: &[Target<'_>], left: &[NameSettings]) -> bool {
    let mut is_paused = false;
    let (all, mut names) = (BTreeSet::from_iter(targets.iter().copied()), targets.to_vec());
    names.dedup_by_key(|it| it.name);
    for (owner, pause) in each_pause(left) {
        let target = match owner.member {
            Some(_) => all.get(&owner),
            None => names.iter().find(|it| owner.name == it.name || matches(owner.name, it.name)),
        };
        let Some(target) = target else { continue };
        let mut pause = pause.clone();
        pause.pattern = (owner.name != target.name).then(|| owner.name.to_owned());
        let (who, command) = (Target::new(target.name, owner.member), command(owner, &pause, left));
        let advice = match former_pool(&pause) {
            Some(_) => "that ends with the job; if that has another device of this name",
            None => "to end that",
        };
        message(&escaped(&format!("{who} is still {}; {advice}: {command}", describe(&pause))));
        is_paused = true;
    }
    // Access rules may hide patterns from the list.
    let lock = Target::new(targets[0].name, None);
    if !is_paused && let Some(pause) = client.peek_with_delay(lock.name, false).await.ok().and_then(|it| it.pause) {
        message(&escaped(&format!("{lock} is still {}", describe(&pause))));
        return true;
    }
    is_paused
}

/// The command line that ends one pause and no other.
fn command(owner: Target<'_>, pause: &Pause, all: &[NameSettings]) -> String {
    let needs_reason = owner.pauses(all).len() > 1 || former_pool(pause).is_some();
    owner.command("resume", if needs_reason { Some(&pause.reason) } else { None })
}

/// Whether somebody who has named a target without pauses may have meant one that is paused.
fn is_related(named: Target<'_>, paused: Target<'_>) -> bool {
    let is_near = |one: &str, other: &str| one == other || is_typo(one, other);
    if let Some(member) = named.member {
        return is_near(member, paused.member.unwrap_or(paused.name));
    }
    let is_prefix = paused.name.strip_prefix(named.name).is_some_and(|rest| rest.starts_with(['.', '-', '_', '?']));
    let is_meant = |name: &str| is_near(named.name, name) || matches(named.name, name);
    is_prefix || is_meant(paused.name) || paused.member.is_some_and(is_meant)
}
