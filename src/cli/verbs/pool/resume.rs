//! `distrilock resume`: ends pauses, and names those that still apply afterwards.
//!
//! A [`Target`] can have several pauses, one for each reason. In the protocol, [`Change::resume`]
//! ends all of them, and [`Change::lift`] the one with a given reason, as `--reason` needs. Only
//! a lift ends the pause that the daemon gives a member which has moved ([`former_pool`]).
//!
//! One word can mean both a lock and a pool's member. If the pool `rig` has a member rig2, then
//! `pause rig2` gives the lock and the member a *joint* pause, and `pause rig rig2` gives the
//! member a *separate* one. So `resume` may act on more than the target that its command line
//! names:
//!
//! | earlier commands | command | besides the named target |
//! |---|---|---|
//! | `pause rig2` | `resume rig2` | the member is resumed |
//! | `pause rig2` | `resume rig rig2` | the lock is resumed |
//! | `pause rig rig2` | `resume rig2` | the member is resumed, since nothing else can be meant |
//! | both, for different reasons | `resume rig2` | the member loses only the joint pause |
//!
//! [`implied`] finds the further target of the first three rows, and [`partly_resumed_members`]
//! that of the last. [`main`] then sends one request, prints what has ended, and reads the pauses
//! again. If one still applies, such as that of a pattern, it says how to end that. If nothing was
//! paused at all, it suggests pauses with similar names.
//!
//! Throughout, `all` or `before` is the settings before the request, and `left` the pauses after.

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
use crate::pool_rules::moved_member::{PauseKind, former_pool};
use distrilock_client::{Change, Client, Configured, NameSettings, Pause};
use distrilock_protocol::v1::is_pattern;

/// The most pauses that are suggested as what the user may have meant, and the most named targets
/// that they are compared with.
const RELATED_MAX: usize = 10;

/// Ends pauses. The status says whether another one still applies.
pub(in crate::cli::verbs) async fn main(client: &Client, options: &ResumeOptions) -> Result<u8, CommandError> {
    let reason = options.reason.as_deref();
    let before = without_namesake_pauses(client.settings().await.map_err(failure(client))?, reason);
    let named = Target::named(&options.what, &before)?;
    let partly_resumed = partly_resumed_members(&options.what, named[0], reason, &before);
    let targets = named_and_implied(&options.what, &named, &partly_resumed, &before);

    let mut text = describe_ended(&targets, reason, &before);
    let lifts = lift_joint_pauses(&partly_resumed, named[0], reason, &before, &mut text);
    let done = send(client, &targets, reason, lifts, &before).await?;
    let status = report(&done, options.what.reply, text)?;

    let left = without_namesake_pauses(client.pauses().await.map_err(failure(client))?, reason);
    let is_paused = report_remaining_pauses(client, &targets, &left).await;
    // A name that had no pause, and has none now, may be mistyped.
    let maybe_mistyped: &[Target<'_>] = if done.changed == 0 && !is_paused { &named } else { &[] };
    warn_of_related_pauses(&options.what.configured.typed, maybe_mistyped, &left);
    for target in &named {
        // A member that has left its pool can still have a pause. Ending that needs no warning.
        if done.changed == 0 || target.pauses(&before).is_empty() {
            warn_of_unknown_member(*target, &before);
        }
    }
    // A remaining pause makes the status "busy". But somebody who resumes a whole pattern does not
    // ask whether some lock is still paused.
    let resumes_whole_pattern = reason.is_none() && is_pattern(named[0].name);
    Ok(if is_paused && !resumes_whole_pattern { status.max(status::BUSY) } else { status })
}

/// The pause of a namesake takes no member out of service, but only keeps one host off it. So it
/// counts only if `--reason` names it.
fn without_namesake_pauses(mut all: Vec<NameSettings>, reason: Option<&str>) -> Vec<NameSettings> {
    for settings in &mut all {
        settings.pauses.retain(|pause| !PauseKind::parse(pause).is_namesake() || reason == Some(pause.reason.as_str()));
    }
    all
}

fn matches_reason(pause: &Pause, reason: Option<&str>) -> bool {
    reason.is_none_or(|reason| reason == pause.reason)
}

fn each_pause(all: &[NameSettings]) -> impl Iterator<Item = (Target<'_>, &Pause)> {
    all.iter().flat_map(|it| it.pauses.iter().map(|pause| (Target::new(&it.name, pause.member.as_deref()), pause)))
}

/// The paused members that are called like `lock`, and lose only the pauses that they got jointly
/// with it. There are none unless the lock has a pause to end.
fn partly_resumed_members<'a>(
    what: &'a PausedOptions,
    lock: Target<'a>,
    reason: Option<&str>,
    all: &'a [NameSettings],
) -> Vec<Target<'a>> {
    let Some(name) = bare_name(what, all) else { return Vec::new() };
    if !lock.pauses(all).iter().any(|pause| matches_reason(pause, reason)) {
        return Vec::new();
    }
    let mut members: Vec<_> = all.iter().map(|pool| Target::new(&pool.name, Some(name))).collect();
    members.retain(|member| !member.pauses(all).is_empty());
    // If several pools have such a paused member, the word is ambiguous, so none is fully resumed.
    if members.len() > 1 {
        return members;
    }
    // A single member is left to `implied`, unless a full resume would end a separate pause.
    let is_separate = |pause: &Pause| matches_reason(pause, reason) && !lock.shares(pause, all);
    members.retain(|member| member.pauses(all).iter().any(is_separate));
    members
}

/// Returns the changes that end the pauses which the `members` got jointly with `lock`. Adds an
/// escaped line to `text` for each of their pauses, which says whether it ends or stays.
fn lift_joint_pauses(
    members: &[Target<'_>],
    lock: Target<'_>,
    reason: Option<&str>,
    all: &[NameSettings],
    text: &mut String,
) -> Vec<Change> {
    let mut lifts = Vec::new();
    for member in members {
        for pause in member.pauses(all) {
            let ends = lock.shares(pause, all) && matches_reason(pause, reason);
            if ends {
                lifts.push(Change::lift(member.name, member.member, &pause.reason));
            }
            let verb = if ends { "is no longer" } else { "stays" };
            text.push_str(&escaped(&format!("{member} {verb} {}", describe(pause))));
            text.push('\n');
        }
    }
    lifts
}

/// The targets to resume fully, each once: the named ones, and then those that they imply.
fn named_and_implied<'a>(
    what: &'a PausedOptions,
    named: &[Target<'a>],
    partly_resumed: &[Target<'a>],
    all: &'a [NameSettings],
) -> Vec<Target<'a>> {
    let mut targets = named.to_vec();
    for target in named {
        if let Some(implied) = implied(what, *target, all)
            && !partly_resumed.contains(&implied)
        {
            targets.push(implied);
        }
    }
    let mut seen = BTreeSet::new();
    targets.retain(|target| seen.insert(*target));
    targets
}

/// The target that is resumed along with `named`: for a member its lock, for a pattern its second
/// entry, and for a lock the paused member of that name, if exactly one pool has one.
fn implied<'a>(what: &'a PausedOptions, named: Target<'a>, all: &'a [NameSettings]) -> Option<Target<'a>> {
    if named.member.is_some() {
        return lock_paused_with(named, all);
    }
    if is_pattern(named.name) {
        // For daemons of 0.4, a pattern of paths is stored a second time, under another name. The
        // pause of that entry names the pattern. A current daemon does not list such entries.
        let (entry, _) = each_pause(all).find(|(_, pause)| pause.pattern.as_deref() == Some(named.name))?;
        return Some(entry);
    }
    let member = bare_name(what, all)?;
    let pools: Vec<_> = all.iter().filter(|pool| pool.member_pause(member).is_some()).collect();
    match pools[..] {
        [pool] => Some(Target::new(&pool.name, Some(member))),
        _ => None,
    }
}

/// The lock that has a member's name, if it is paused, and got each pause together with the member.
fn lock_paused_with<'a>(member: Target<'_>, all: &'a [NameSettings]) -> Option<Target<'a>> {
    let lock_name = one_name(member.member?).ok()?;
    let settings = Target::new(&lock_name, None).settings(all)?;
    let lock = Target::new(&settings.name, None);
    let pauses = lock.pauses(all);
    // Unlike `Target::shares`, this compares only the start, and not the reason. One `pause`
    // command gives its pauses the same start and reason, so the two tests differ only if another
    // pause has begun in the same millisecond.
    let is_joint = |pause: &Pause| member.pauses(all).iter().any(|own| own.since_unix_ms == pause.since_unix_ms);
    if !pauses.is_empty() && pauses.iter().all(is_joint) { Some(lock) } else { None }
}

/// Ends the pauses of the `targets`, or only those with this `reason`, and makes the changes in
/// `lifts`.
///
/// A daemon of 0.4 refuses a request that has a lift. If a plain resume would end the same pauses,
/// it gets that instead. Otherwise this fails, and no pause ends.
async fn send(
    client: &Client,
    targets: &[Target<'_>],
    reason: Option<&str>,
    lifts: Vec<Change>,
    all: &[NameSettings],
) -> Result<Configured, CommandError> {
    let mut targets = targets.to_vec();
    // The right `reserve` covers a member, but not the lock of the same name. So that lock is in
    // the request only if it is paused.
    if targets.iter().any(|target| target.member.is_some()) {
        targets.retain(|target| target.member.is_some() || !target.pauses(all).is_empty());
    }
    if let Some(reason) = reason {
        let lifts_of_targets = targets.iter().map(|target| Change::lift(target.name, target.member, reason));
        match client.configure(lifts_of_targets.chain(lifts.clone())).await {
            Err(error) if is_unknown_change(&error) => {}
            done => return done.map_err(failure(client)),
        }
        // The daemon knows no lifts. Ending all pauses has the same effect, unless one has another
        // reason.
        if targets.iter().flat_map(|target| target.pauses(all)).any(|pause| pause.reason != reason) {
            return Err(SettingsError::Unsupported(client.server().clone(), "would end the other pauses too").into());
        }
    }
    let resumes = targets.iter().map(|target| Change::resume(target.name, target.member));
    match client.configure(resumes.chain(lifts)).await {
        Err(error) if is_unknown_change(&error) => {
            Err(SettingsError::Unsupported(client.server().clone(), "would end the other pauses too").into())
        }
        done => done.map_err(failure(client)),
    }
}

/// A line for each pause that has ended. Escaped.
fn describe_ended(targets: &[Target<'_>], reason: Option<&str>, all: &[NameSettings]) -> String {
    // The daemon pauses a member that has moved between pools while a job may still have it
    // (`former_pool`). That pause ends only if `--reason` names it.
    let ends = |pause: &Pause| match reason {
        Some(reason) => reason == pause.reason,
        None => former_pool(pause).is_none(),
    };
    let mut lines = Vec::new();
    for target in targets {
        let pauses = target.pauses(all);
        let verb = if pauses.iter().all(ends) { "is resumed; it was" } else { "is no longer" };
        for pause in pauses {
            if ends(pause) {
                lines.push(format!("{target} {verb} {}", describe(pause)));
            }
        }
    }
    if lines.is_empty() {
        let which = if reason.is_some() { "with that reason" } else { "of its own" };
        lines.push(format!("{} had no pause {which}", targets[0]));
    }
    lines.iter().map(|line| escaped(line) + "\n").collect()
}

/// Returns whether any pause still applies to one of the targets.
async fn report_remaining_pauses(client: &Client, targets: &[Target<'_>], left: &[NameSettings]) -> bool {
    if report_listed_pauses(targets, left) {
        return true;
    }
    // Access rules may hide patterns from the list, but a peek shows their effect. If the peek
    // fails, as it does for a target that is a pattern, the list has to do.
    let lock = Target::new(targets[0].name, None);
    let Ok(peeked) = client.peek_with_delay(lock.name, false).await else { return false };
    let Some(pause) = peeked.pause else { return false };
    message(&escaped(&format!("{lock} is still {}", describe(&pause))));
    true
}

fn report_listed_pauses(targets: &[Target<'_>], left: &[NameSettings]) -> bool {
    let target_set = BTreeSet::from_iter(targets.iter().copied());
    // `resume rig a,b,c` has three targets, but only one name to compare with each pause's.
    let mut one_per_name = targets.to_vec();
    one_per_name.dedup_by_key(|target| target.name);
    let mut is_paused = false;
    for (owner, pause) in each_pause(left) {
        // A member's pause applies only to it. That of a name or a pattern covers members too.
        let affected = match owner.member {
            Some(_) => target_set.get(&owner),
            None => one_per_name.iter().find(|target| owner.name == target.name || matches(owner.name, target.name)),
        };
        if let Some(affected) = affected {
            report_pause(owner, pause.clone(), affected.name, left);
            is_paused = true;
        }
    }
    is_paused
}

/// Says that a pause of `owner` still applies to the name `affected`, and how to end it.
fn report_pause(owner: Target<'_>, mut pause: Pause, affected: &str, left: &[NameSettings]) {
    // If the pause is a pattern's, have its description name that pattern.
    pause.pattern = if owner.name == affected { None } else { Some(owner.name.to_owned()) };
    let who = Target::new(affected, owner.member);
    let command = resume_command(owner, &pause, left);
    let advice = match former_pool(&pause) {
        // The member has moved here, and is paused while a job may have it from its former pool.
        Some(_) => "that ends with the job; if that has another device of this name",
        None => "to end that",
    };
    message(&escaped(&format!("{who} is still {}; {advice}: {command}", describe(&pause))));
}

fn warn_of_related_pauses(typed: &str, maybe_mistyped: &[Target<'_>], left: &[NameSettings]) {
    let path_ending = format!("/{typed}");
    let may_be_meant = |paused: Target<'_>| {
        // `pause 'out/*'` in /a has paused `/a/out/*`, which `resume 'out/*'` in /b does not end.
        let is_in_other_directory = typed.contains('/') && paused.name.ends_with(&path_ending);
        is_in_other_directory || maybe_mistyped.iter().take(RELATED_MAX).any(|named| is_related(*named, paused))
    };
    for (other, pause) in each_pause(left).filter(|(other, _)| may_be_meant(*other)).take(RELATED_MAX) {
        warn(&format!("{other} stays {pause}; to end that: {}", resume_command(other, pause, left)));
    }
}

fn warn_of_unknown_member(target: Target<'_>, all: &[NameSettings]) {
    let Some(member) = target.member else { return };
    let is_listed = target.settings(all).is_some_and(|pool| has_member(pool, member));
    if !is_listed {
        warn(&format!("{} has no member {member}", Target::new(target.name, None)));
    }
}

/// The command line that ends one pause and no other.
fn resume_command(owner: Target<'_>, pause: &Pause, all: &[NameSettings]) -> String {
    let needs_reason = owner.pauses(all).len() > 1 || former_pool(pause).is_some();
    owner.command("resume", if needs_reason { Some(&pause.reason) } else { None })
}

/// Whether `named`, which had no pause, may be a typo or a shortened form of `paused`.
fn is_related(named: Target<'_>, paused: Target<'_>) -> bool {
    let is_near = |one: &str, other: &str| one == other || is_typo(one, other);
    if let Some(member) = named.member {
        return is_near(member, paused.member.unwrap_or(paused.name));
    }
    // As in `resume db`, when `db.main` is paused.
    let is_prefix = paused.name.strip_prefix(named.name).is_some_and(|rest| rest.starts_with(['.', '-', '_', '?']));
    let is_meant = |name: &str| is_near(named.name, name) || matches(named.name, name);
    is_prefix || is_meant(paused.name) || paused.member.is_some_and(is_meant)
}
