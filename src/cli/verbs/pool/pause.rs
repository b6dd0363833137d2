//! `distrilock pause`: stops the daemons from granting a name, a pattern or a member. With
//! `--allow`, the pause is a *reservation*, which some identities may pass.
//!
//! [`main`] chooses the targets, sends the pauses, and prints the outcome. The rest of this module
//! warns if the pause does not have the effect that the user probably expects.
//!
//! One word can mean both a lock and a pool's member. [`targets`] decides what `pause rig2` means:
//!
//! | pools with a member rig2 | a plain pause applies to | a reservation applies to |
//! |---|---|---|
//! | none | the lock rig2 | the lock rig2 |
//! | one | the member and the lock | the member |
//! | several | the lock, with a warning | nothing: it is refused as ambiguous |
//!
//! A target can have several pauses, one for each reason. Throughout, `all` is the settings of all
//! names from before the change.

use std::path::Path;

use tokio::time::Instant;

use super::advice::{pools_of, suggestion, warn};
use super::change::{SettingsError, failure, failure_of_pools, is_unknown_change, report};
use super::in_use::{self, Watched};
use super::target::{Target, bare_name};
use super::unknown_name;
use crate::base::name_pattern;
use crate::base::wildcard::matches;
use crate::cli::error::CommandError;
use crate::cli::options::names::member_named;
use crate::cli::options::paths::split_pattern;
use crate::cli::options::pool::PauseOptions;
use crate::cli::status;
use crate::cli::text::output::{escaped, message};
use crate::cli::text::pause;
use distrilock_client::{Change, Client, Configured, NameSettings, Pause, TEXT_PREFIX, names, shell};
use distrilock_protocol::v1::is_pattern;

/// What a daemon does with a target's earlier pauses that have other reasons.
#[derive(Clone, Copy, PartialEq, Eq)]
enum EarlierPauses {
    Stay,
    /// A daemon of 0.4 keeps only one pause.
    Replaced,
}

pub(in crate::cli::verbs) async fn main(client: &Client, options: &PauseOptions) -> Result<u8, CommandError> {
    if options.wait.is_some() && options.what.configured.keys.iter().any(|key| is_pattern(key)) {
        return Err(SettingsError::WaitsForPattern.into());
    }
    let all = client.settings().await.map_err(failure(client))?;
    let targets = targets(options, &all)?;
    let is_reservation = !options.allow.is_empty();
    let (done, earlier_pauses) = if is_reservation {
        (send_reservations(client, &targets, options).await?, EarlierPauses::Stay)
    } else {
        send_pauses(client, &targets, options, &all).await?
    };

    // Other pauses may keep out the people whom a reservation allows. A plain pause allows nobody.
    // The change has been made, so a failure to read them costs only the warnings.
    let paused = if is_reservation { client.pauses().await.unwrap_or_default() } else { Vec::new() };
    // There is always a first target, and it stands for all in the checks that concern the name.
    let in_force = PausesInForce::new(targets[0].name, &paused);
    let until = options.until.map_or_else(|| "it is resumed".to_owned(), pause::moment);
    let lacks_right = lacks_right_to_lock(client, targets[0], options).await;
    let mut lines = Vec::new();
    for &target in &targets {
        if lacks_right {
            lines.push(format!("{target} has a reservation until {until}, but you lack the right \"lock\" to use it"));
        } else {
            lines.push(describe(target, options, &until, &in_force.kept_out(target, &options.reason)));
        }
        for old in target.pauses(&all) {
            lines.push(describe_earlier(old, &options.reason, earlier_pauses));
        }
    }
    let bare_name = bare_name(&options.what, &all).filter(|name| !name.starts_with(TEXT_PREFIX));
    let watched =
        Watched { targets: &targets, bare_name, reason: &options.reason, paused_at: Instant::now(), all: &all };
    if is_reservation || options.wait.is_some() {
        match in_use::find(client, &watched).await {
            Ok(uses) => lines.extend(uses.into_iter().map(|used| used.line)),
            Err(error) => lines.push(format!("cannot tell whether it is still in use: {error}")),
        }
    }
    let text = lines.iter().map(|line| escaped(line) + "\n").collect();
    let status = report(&done, options.what.reply, text)?;

    warn_of_name(&options.what.configured.typed, &all);
    warn_of_members(targets[0], &options.reason, &all);
    unknown_name::warn_if_unused(client, targets[0], options, &all).await;
    warn_of_ambiguous_member(options, &all);
    if is_reservation {
        options.allow.iter().for_each(|who| warn_of_identity(who));
        warn_of_other_pauses(&targets, &options.reason, &in_force);
    }
    match options.wait {
        // A daemon that has not confirmed the pause could start another job after the wait.
        Some(time_max) if status == status::DONE => in_use::wait(client, &watched, time_max).await,
        _ => Ok(status),
    }
}

/// Sends plain pauses. A daemon of 0.4 keeps only one pause for a target, and would silently
/// replace the others. So this first finds out whether the daemon is that old.
async fn send_pauses(
    client: &Client,
    targets: &[Target<'_>],
    options: &PauseOptions,
    all: &[NameSettings],
) -> Result<(Configured, EarlierPauses), CommandError> {
    let pauses = || targets.iter().map(|it| Change::pause(it.name, it.member, &options.reason, options.until));
    // A daemon of 0.4 does not know `lift`, and refuses the whole request. At a newer one the lift
    // is harmless: it ends the pause with our reason, which the new pause would replace anyway.
    let probe = Change::lift(targets[0].name, targets[0].member, &options.reason);
    match client.configure([probe].into_iter().chain(pauses())).await {
        Err(error) if is_unknown_change(&error) => {}
        done => return Ok((done.map_err(failure(client))?, EarlierPauses::Stay)),
    }
    // The daemon is old. It gets the pauses without the probe, if that does no harm.
    if let Some(harm) = targets.iter().find_map(|it| harm_at_old_daemon(*it, options, all)) {
        return Err(SettingsError::Unsupported(client.server().clone(), harm).into());
    }
    Ok((client.configure(pauses()).await.map_err(failure_of_pools(client))?, EarlierPauses::Replaced))
}

async fn send_reservations(
    client: &Client,
    targets: &[Target<'_>],
    options: &PauseOptions,
) -> Result<Configured, CommandError> {
    let reserve = |it: &Target<'_>| Change::reserve(it.name, it.member, &options.reason, options.until, &options.allow);
    // The targets are valid already, and the rest is the same for all, so one check is enough.
    reserve(&targets[0]).check().map_err(SettingsError::from)?;
    match client.configure(targets.iter().map(reserve)).await {
        Err(error) if is_unknown_change(&error) => {
            Err(SettingsError::Unsupported(client.server().clone(), "knows no reservations").into())
        }
        done => done.map_err(failure(client)),
    }
}

/// Whether the author has made a reservation for themselves, and may not take the lock. The daemon
/// then shows the reservation, but does not let them pass it.
async fn lacks_right_to_lock(client: &Client, target: Target<'_>, options: &PauseOptions) -> bool {
    if is_pattern(target.name) || !options.allow.iter().any(|who| who == Change::ME) {
        return false;
    }
    let Ok(peeked) = client.peek_with_delay(target.name, false).await else { return false };
    let Some(settings) = peeked.settings else { return false };
    // The daemon sets `allowed_as` if a pause of this lock allows the asking session, but only if
    // that has the right "lock". Our reservation allows us, so the right must be what is missing.
    settings.allowed_as.is_none() && settings.pauses.iter().any(|pause| pause.reason == options.reason)
}

fn warn_of_identity(who: &str) {
    let user = who.strip_prefix("unix:").filter(|user| user.parse::<u32>().is_err());
    if is_pattern(who) {
        warn(&format!("--allow has no wildcards, so {who} matches only itself"));
    } else if let Some(user) = user.filter(|user| matches!(names::user(user), Ok(None))) {
        warn(&format!("this host has no user {user}; only a user of that name on another host can pass"));
    }
}

/// Somebody whom the new reservation allows, but another pause stops.
struct KeptOut<'a> {
    who: &'a str,
    /// Whether that is the person who has made the reservation.
    is_author: bool,
    by: &'a Pause,
}

/// The pauses that exist after the change, including the new reservation.
struct PausesInForce<'a> {
    paused: &'a [NameSettings],
    /// Those that apply to the targets' name as a whole: its own, and those of matching patterns.
    of_whole_name: Vec<&'a Pause>,
}

impl<'a> PausesInForce<'a> {
    fn new(name: &str, paused: &'a [NameSettings]) -> Self {
        let covering = paused.iter().filter(|it| name_pattern::matches(&it.name, name));
        Self { paused, of_whole_name: covering.flat_map(|it| it.pauses_of(None)).collect() }
    }

    /// Returns who cannot use the reservation of `target` that has this reason.
    fn kept_out(&self, target: Target<'_>, reason: &str) -> Vec<KeptOut<'a>> {
        let pauses = target.pauses(self.paused);
        let Some(reservation) = pauses.iter().find(|pause| pause.reason == reason) else { return Vec::new() };
        let mut kept_out = Vec::new();
        for who in &reservation.allow {
            let mut others = pauses.iter().chain(self.of_whole_name.iter().copied());
            if let Some(by) = others.find(|pause| pause.stops(Some(who))) {
                kept_out.push(KeptOut { who, is_author: reservation.owner.as_ref() == Some(who), by });
            }
        }
        kept_out
    }
}

fn describe(target: Target<'_>, options: &PauseOptions, until: &str, kept_out: &[KeptOut<'_>]) -> String {
    if options.allow.is_empty() {
        return format!("{target} is paused until {until}");
    }
    if !kept_out.is_empty() {
        let names: Vec<_> = kept_out.iter().map(|it| if it.is_author { "you" } else { it.who }).collect();
        return format!(
            "{target} has a reservation until {until}, but another pause keeps {} out",
            names.join(" and ")
        );
    }
    let allowed: Vec<_> = options.allow.iter().map(|who| if who == Change::ME { "you" } else { who }).collect();
    format!("{target} is reserved for {} until {until}", allowed.join(" and "))
}

fn describe_earlier(old: &Pause, new_reason: &str, earlier_pauses: EarlierPauses) -> String {
    if earlier_pauses == EarlierPauses::Stay && old.reason != new_reason {
        format!("it also stays {}", pause::describe(old))
    } else {
        format!("before, it was {}", pause::describe(old))
    }
}

fn warn_of_ambiguous_member(options: &PauseOptions, all: &[NameSettings]) {
    let Some(member) = bare_name(&options.what, all) else { return };
    if pools_of(all, member).len() > 1 {
        let commands = commands_for_members(member, options, all);
        let text = escaped(&format!("only the lock {member} is paused, since several pools have such a member"));
        message(&format!("warning: {text}; to pause one of those:\n{}", commands.trim_end()));
    }
}

fn warn_of_other_pauses(targets: &[Target<'_>], reason: &str, in_force: &PausesInForce<'_>) {
    for target in targets {
        if let Some(KeptOut { who, by, .. }) = in_force.kept_out(*target, reason).first() {
            let command = target.command("resume", Some(reason));
            return warn(&format!(
                "{who} cannot use {target} while it is also {by}; a job has to pass every pause; to undo yours: {command}"
            ));
        }
    }
}

/// What to pause: at least one target. The module's table has the cases.
fn targets<'a>(options: &'a PauseOptions, all: &'a [NameSettings]) -> Result<Vec<Target<'a>>, SettingsError> {
    let mut targets = Target::named(&options.what, all)?;
    // An absolute pattern with a symbolic link in it has two keys, and the first is the resolved
    // one. Locks are known by that, and one entry is easier to resume than two, so keep only it.
    if options.what.configured.typed.starts_with('/') {
        let resolved = targets[0].name;
        targets.retain(|it| it.name == resolved);
    }
    let Some(name) = bare_name(&options.what, all) else { return Ok(targets) };
    let is_reservation = !options.allow.is_empty();
    match pools_of(all, name)[..] {
        [] => {}
        // Reserve only the member: the right `reserve` does not cover the lock of that name.
        [pool] if is_reservation => return Ok(vec![Target::new(&pool.name, Some(name))]),
        [pool] => {
            let member = Target::new(&pool.name, Some(name));
            if !would_replace_own_pause(member, targets[0], options, all) {
                targets.insert(0, member);
            }
        }
        _ if is_reservation => {
            let commands = commands_for_members(name, options, all);
            let commands = format!("{commands}or write {TEXT_PREFIX}{name} for the lock of that name");
            return Err(SettingsError::Ambiguous { member: name.to_owned(), commands });
        }
        // Several pools have such a member: see `warn_of_ambiguous_member`.
        _ => {}
    }
    Ok(targets)
}

/// Whether the member was paused separately for the same reason, and for at least as long. That
/// pause must stay: a new one would replace it, and `resume` would end the new one with the lock's.
fn would_replace_own_pause(member: Target<'_>, lock: Target<'_>, options: &PauseOptions, all: &[NameSettings]) -> bool {
    member.pauses(all).iter().any(|pause| {
        let lasts = pause.until_unix_ms.unwrap_or(u64::MAX) >= options.until.unwrap_or(u64::MAX);
        pause.reason == options.reason && pause.allow.is_empty() && lasts && !lock.shares(pause, all)
    })
}

/// A line for each pool that has this member, with the command that pauses it there. Escaped.
fn commands_for_members(member: &str, options: &PauseOptions, all: &[NameSettings]) -> String {
    let until = options.until.map(|at_ms| format!(" --until '{}'", pause::moment(at_ms))).unwrap_or_default();
    let allow: String = options.allow.iter().flat_map(|who| [" --allow ".into(), shell::word(who)]).collect();
    let mut commands = String::new();
    for pool in pools_of(all, member) {
        let target = Target::new(&pool.name, Some(member));
        commands += &escaped(&target.command(&format!("pause{until}{allow}"), Some(&options.reason)));
        commands.push('\n');
    }
    commands
}

/// What would go wrong if a daemon of 0.4 got this pause, as the end of an error message. Such a
/// daemon replaces the target's pauses, of which newer daemons may have made several. That is
/// accepted only for a single one that has the same reason, or ends no later than the new one.
fn harm_at_old_daemon(target: Target<'_>, options: &PauseOptions, all: &[NameSettings]) -> Option<&'static str> {
    let pauses = target.pauses(all);
    let new_end_ms = options.until.unwrap_or(u64::MAX);
    let is_cut_short = |old: &Pause| old.reason != options.reason && old.until_unix_ms.unwrap_or(u64::MAX) > new_end_ms;
    if pauses.len() > 1 || pauses.iter().any(is_cut_short) {
        return Some("would replace a pause that has another reason");
    }
    // Of the stored names, only a pattern of paths begins with a slash. One that was typed like
    // `envs/*` is not refused; it is also sent as it is written (`patterns_of`).
    if target.name.starts_with('/') && options.what.configured.typed.starts_with(['/', '.']) {
        return Some("knows no patterns of paths");
    }
    None
}

fn warn_of_name(typed: &str, all: &[NameSettings]) {
    let (directory, _) = split_pattern(typed);
    if typed.starts_with(TEXT_PREFIX) {
        return;
    }
    if !is_pattern(typed) {
        if let Some(suggestion) = suggestion(all, typed) {
            warn(&format!("only the lock {typed} is paused{suggestion}"));
        }
    } else if typed.starts_with('~') || typed.contains(['$', '[', '{', ',']) {
        warn(&format!("only * and ? are special in {typed}; all other characters match themselves"));
    } else if typed.starts_with(['/', '.']) && !directory.is_empty() && !Path::new(directory).is_dir() {
        warn(&format!("this host has no folder {directory}; the pause applies on hosts that have one"));
    }
}

/// Warns if the user seems to mean a member, but has paused only locks.
fn warn_of_members(Target { name, member, .. }: Target<'_>, reason: &str, all: &[NameSettings]) {
    if member.is_some() {
        return;
    }
    let text = member_named(name);
    // As in `pause 'name:Pixel 7'`: the lock's name encodes a text, and a member has that text.
    if text != name
        && let Some(pool) = pools_of(all, &text).first()
    {
        let command = Target::new(&pool.name, Some(&text)).command("pause", Some(reason));
        return warn(&format!("only the lock {text} is paused; to pause the member: {command}"));
    }
    if let Some(meant) = member_matching(name, all) {
        let command = meant.command("pause", Some(reason));
        warn(&format!("{name} pauses no member of a pool; pause each by itself, as in: {command}"));
    }
}

/// The first member that `name` seems to address: as in `rig.rig2`, `rig.rig*` or `rig?`.
fn member_matching<'a>(name: &str, all: &'a [NameSettings]) -> Option<Target<'a>> {
    // A pool whose own name matches is paused with all its members.
    for pool in all.iter().filter(|pool| !matches(name, &pool.name)) {
        let after_pool = name.strip_prefix(pool.name.as_str()).and_then(|rest| rest.strip_prefix('.'));
        let pattern = match after_pool {
            Some(rest) => rest,
            None if is_pattern(name) => name,
            None => continue,
        };
        if let Some(member) = pool.members.iter().find(|member| matches(pattern, &member.name)) {
            return Some(Target::new(&pool.name, Some(&member.name)));
        }
    }
    None
}
