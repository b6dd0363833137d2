//! `distrilock pause`.

use std::path::Path;

use super::advice::{pools_of, suggestion, warn};
use super::change::{SettingsError, failure, is_unknown_change, report};
use super::target::{Target, bare_name};
use crate::base::wildcard::matches;
use crate::cli::error::CommandError;
use crate::cli::options::paths::split_pattern;
use crate::cli::options::pool::PauseOptions;
use crate::cli::text::output::escaped;
use crate::cli::text::pause;
use distrilock_client::{Change, Client, NameSettings, Pause, TEXT_PREFIX};
use distrilock_protocol::v1::is_pattern;

/// Pauses a name, a pattern or a member.
pub(in crate::cli::verbs) async fn main(client: &Client, options: &PauseOptions) -> Result<u8, CommandError> {
    let all = client.settings().await.map_err(failure(client))?;
    let (targets, reason) = (targets(options, &all)?, &options.reason);
    let pauses = || targets.iter().map(|it| Change::pause(it.name, it.member, reason, options.until));
    // This changes nothing, but reveals a daemon of 0.4, whose pauses do not stack.
    let probe = Change::lift(targets[0].name, targets[0].member, reason);
    let (done, stacks) = match client.configure([probe].into_iter().chain(pauses())).await {
        Err(error) if is_unknown_change(&error) => {
            if let Some(harm) = targets.iter().find_map(|it| harm_at_old_daemon(*it, options, &all)) {
                return Err(SettingsError::Unsupported(client.server().clone(), harm).into());
            }
            (client.configure(pauses()).await, false)
        }
        done => (done, true),
    };
    let until = options.until.map_or_else(|| "it is resumed".to_owned(), pause::moment);
    let mut lines = Vec::new();
    for target in &targets {
        lines.push(format!("{target} is paused until {until}"));
        lines.extend(target.pauses(&all).iter().map(|old| match stacks && old.reason != *reason {
            true => format!("it also stays {}", pause::describe(old)),
            false => format!("before, it was {}", pause::describe(old)),
        }));
    }
    let said = lines.iter().map(|line| escaped(line) + "\n").collect();
    let status = report(&done.map_err(failure(client))?, options.what.reply, said)?;
    warn_of_name(&options.what.configured.typed, &all);
    warn_of_members(targets[0], reason, &all);
    Ok(status)
}

/// What to pause. The name of a member means the member, and the lock of that name as well.
fn targets<'a>(options: &'a PauseOptions, all: &'a [NameSettings]) -> Result<Vec<Target<'a>>, SettingsError> {
    let mut targets = Target::named(&options.what, all)?;
    // Locks are known by the path without links, and one entry is easier to resume than two.
    if options.what.configured.typed.starts_with('/') {
        targets.truncate(1);
    }
    if let Some(member) = bare_name(&options.what, all) {
        let members: Vec<_> = pools_of(all, member).iter().map(|pool| Target::new(&pool.name, Some(member))).collect();
        if members.len() > 1 {
            let until = options.until.map(|at_ms| format!(" --until '{}'", pause::moment(at_ms))).unwrap_or_default();
            let command = |it: &Target<'_>| it.command(&format!("pause{until}"), Some(&options.reason));
            let commands: String = members.iter().map(|it| escaped(&command(it)) + "\n").collect();
            let commands = format!("{commands}or write {TEXT_PREFIX}{member} for the lock of that name");
            return Err(SettingsError::Ambiguous { member: member.to_owned(), commands });
        }
        targets.splice(..0, members);
    }
    Ok(targets)
}

/// Why a daemon of 0.4 must not make this pause, if it must not.
fn harm_at_old_daemon(target: Target<'_>, options: &PauseOptions, all: &[NameSettings]) -> Option<&'static str> {
    let (pauses, end) = (target.pauses(all), |until_ms: Option<u64>| until_ms.unwrap_or(u64::MAX));
    let is_cut_short = |old: &Pause| old.reason != options.reason && end(old.until_unix_ms) > end(options.until);
    if pauses.len() > 1 || pauses.iter().any(is_cut_short) {
        return Some("would replace a pause that has another reason");
    }
    let is_path = target.name.starts_with('/') && options.what.configured.typed.starts_with(['/', '.']);
    is_path.then_some("knows no patterns of paths")
}

/// Warns of a name or a pattern that probably matches nothing.
fn warn_of_name(typed: &str, all: &[NameSettings]) {
    let folder = split_pattern(typed).0;
    if typed.starts_with(TEXT_PREFIX) {
        return;
    }
    if !is_pattern(typed) {
        if let Some(suggestion) = suggestion(all, typed) {
            warn(&format!("only the lock {typed} is paused{suggestion}"));
        }
    } else if typed.starts_with('~') || typed.contains(['$', '[', '{', ',']) {
        warn(&format!("only * and ? are special in {typed}; all other characters match themselves"));
    } else if typed.starts_with(['/', '.']) && !folder.is_empty() && !Path::new(folder).is_dir() {
        warn(&format!("this host has no folder {folder}; the pause applies on hosts that have one"));
    }
}

/// Warns if a pattern, or a name like `rig.rig2`, seems to mean members, which it does not pause.
fn warn_of_members(Target { name, member, .. }: Target<'_>, reason: &str, all: &[NameSettings]) {
    for pool in all.iter().filter(|pool| member.is_none() && !matches(name, &pool.name)) {
        let after_pool = name.strip_prefix(pool.name.as_str()).and_then(|rest| rest.strip_prefix('.'));
        let Some(pattern) = after_pool.or(is_pattern(name).then_some(name)) else { continue };
        if let Some(member) = pool.members.iter().find(|member| matches(pattern, &member.name)) {
            let command = Target::new(&pool.name, Some(&member.name)).command("pause", Some(reason));
            return warn(&format!("{name} pauses no member of a pool; pause each by itself, as in: {command}"));
        }
    }
}
