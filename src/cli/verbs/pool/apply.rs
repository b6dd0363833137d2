//! `distrilock pool apply`: replaces the settings by those of a file, and says what changes.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use super::advice::{PASSES_TO_NO_POOL, has_member, warn};
use super::change::{failure, failure_of_pools, is_unknown_change, report};
use super::file::{self, FileError};
use super::members::{Additions, Stage};
use super::renamed::warn_of_uncounted_jobs;
use super::table;
use super::target::Target;
use crate::cli::error::CommandError;
use crate::cli::options::invocation::DISTRILOCK;
use crate::cli::options::names::shown;
use crate::cli::options::pool::ReplyOptions;
use crate::cli::status;
use crate::cli::text::output::{escaped, print};
use crate::limits::SETTINGS_BYTES_MAX;
use distrilock_client::text::decoded;
use distrilock_client::{Change, Client, Configured, ErrorWord, NameSettings, PoolMember, RequestError};
use distrilock_protocol::pool::natural_order;

/// How often the settings are compared again because somebody else has changed them. The number is
/// a free choice; after that, the command fails with the daemon's refusal.
const RETRIES_MAX: usize = 50;

pub(super) fn read(path: &Path) -> Result<Vec<NameSettings>, FileError> {
    // Comments and spaces come on top of what a daemon keeps.
    const BYTES_MAX: usize = 4 * SETTINGS_BYTES_MAX;
    let input: Box<dyn Read> = if path == Path::new("-") { Box::new(io::stdin()) } else { Box::new(File::open(path)?) };
    let mut bytes = Vec::new();
    if input.take(BYTES_MAX as u64 + 1).read_to_end(&mut bytes)? > BYTES_MAX {
        return Err(io::Error::other(format!("it has more than {BYTES_MAX} bytes")).into());
    }
    file::read(&decoded(bytes)?)
}

/// Applies settings. The change depends on the revision that was compared, so that what is printed
/// is what has changed. A dry run succeeds even if it warns that the change would be refused.
pub(super) async fn apply(
    client: &Client,
    wanted: &[NameSettings],
    dry_run: bool,
    reply: ReplyOptions,
) -> Result<u8, CommandError> {
    let mut retries = 0;
    loop {
        let (revision, present) = match client.settings_with_revision().await {
            // The stored settings cannot be read, and applying a file is the remedy for that.
            // There is nothing to compare with, so the checks of `Additions` are left out.
            Err(RequestError::Refused { word: ErrorWord::Storage, .. }) if !dry_run => {
                let text =
                    format!("the settings are written anew; check which pauses are left: {DISTRILOCK} pool ls\n");
                return report(&replace_all(client, wanted, None).await.map_err(failure(client))?, reply, text);
            }
            read => read.map_err(failure(client))?,
        };
        let additions = Additions::new(&present, wanted);
        let text = differences(&present, wanted, &additions);
        if dry_run {
            print(&text)?;
            match additions.refuse_moves_in_use(client).await {
                Ok(()) => additions.warn(client, Stage::DryRun).await,
                Err(refusal) => warn(&format!("this would be refused now: {refusal}")),
            }
            warn_of_uncounted_jobs(client, &present, wanted).await;
            return Ok(status::DONE);
        }
        additions.refuse_moves_in_use(client).await?;
        let done = match replace_all(client, wanted, Some(revision)).await {
            Err(RequestError::Refused { word: ErrorWord::Busy, .. }) if retries < RETRIES_MAX => {
                retries += 1;
                continue;
            }
            // An older daemon cannot make a change depend on the revision.
            Err(error) if is_unknown_change(&error) => replace_all(client, wanted, None).await,
            done => done,
        };
        let status = report(&done.map_err(failure_of_pools(client))?, reply, text)?;
        additions.warn(client, Stage::Done).await;
        warn_of_uncounted_jobs(client, &present, wanted).await;
        return Ok(status);
    }
}

/// Clears the settings and sets the `wanted` ones, in one request. With a `revision`, the daemon
/// refuses that as busy if the settings have changed since then.
async fn replace_all(
    client: &Client,
    wanted: &[NameSettings],
    revision: Option<u64>,
) -> Result<Configured, RequestError> {
    let first = [Change::clear()].into_iter().chain(revision.map(Change::if_revision));
    client.configure(first.chain(wanted.iter().flat_map(file::changes))).await
}

struct OldAndNew<V> {
    old: Option<V>,
    new: Option<V>,
}

fn paired<K: Ord, V>(
    old: impl IntoIterator<Item = (K, V)>,
    new: impl IntoIterator<Item = (K, V)>,
) -> BTreeMap<K, OldAndNew<V>> {
    let mut pairs = BTreeMap::new();
    for (key, value) in old {
        pairs.insert(key, OldAndNew { old: Some(value), new: None });
    }
    for (key, value) in new {
        let pair = pairs.entry(key).or_insert(OldAndNew { old: None, new: None });
        pair.new = Some(value);
    }
    pairs
}

fn defined_names(all: &[NameSettings]) -> impl Iterator<Item = (&String, &NameSettings)> {
    all.iter().filter(|settings| settings.is_defined()).map(|settings| (&settings.name, settings))
}

fn members_by_name(settings: Option<&NameSettings>) -> impl Iterator<Item = (&String, &PoolMember)> {
    settings.into_iter().flat_map(|settings| &settings.members).map(|member| (&member.name, member))
}

fn differences(present: &[NameSettings], wanted: &[NameSettings], additions: &Additions<'_>) -> String {
    let mut lines = Vec::new();
    for (name, OldAndNew { old, new }) in paired(defined_names(present), defined_names(wanted)) {
        let name = shown(name);
        let members_differ = old.map(|old| &old.members) != new.map(|new| &new.members);
        lines.push(match (old.map(table::summary), new.map(table::summary)) {
            (None, Some(new)) => format!("add {name}: {new}"),
            (Some(old), None) => format!("remove {name}: {old}"),
            (Some(old), Some(new)) if old != new => format!("change {name}: {new} (was {old})"),
            (Some(_), Some(new)) if members_differ => format!("change {name}: {new}"),
            _ => continue,
        });
        let mut members = Vec::from_iter(paired(members_by_name(old), members_by_name(new)));
        members.sort_by(|(one, _), (other, _)| natural_order(one, other));
        for (_, member) in members {
            lines.extend(member_line(member.old, member.new));
        }
    }
    if lines.is_empty() {
        lines.push("nothing to change".to_owned());
    }
    lines.extend(remaining_pauses(present, wanted, additions));
    lines.iter().map(|line| escaped(line) + "\n").collect()
}

/// A line for each pause. A file has no pauses, so all stay, but a member's may move with it.
fn remaining_pauses(present: &[NameSettings], wanted: &[NameSettings], additions: &Additions<'_>) -> Vec<String> {
    let mut lines = Vec::new();
    for settings in present.iter().filter(|settings| !settings.pauses.is_empty()) {
        let is_removed = settings.is_defined() && defined_names(wanted).all(|(name, _)| *name != settings.name);
        for pause in &settings.pauses {
            let member = pause.member.as_deref();
            let mut destination = None;
            // A pool that was removed earlier has only its pauses left. They do not move.
            if settings.is_defined() {
                destination = member.and_then(|member| additions.destination(settings, member));
            }
            let mut line = format!("{} stays {pause}", Target::new(&destination.unwrap_or(settings).name, member));
            if is_removed && destination.is_none() && member.is_none_or(|member| has_member(settings, member)) {
                line = format!("{line}; {PASSES_TO_NO_POOL}");
            }
            lines.push(line);
        }
    }
    lines
}

fn member_line(old: Option<&PoolMember>, new: Option<&PoolMember>) -> Option<String> {
    let (verb, member, labels) = match (old, new) {
        (None, Some(new)) => ("add", new, table::labels(new)),
        (Some(old), None) => ("remove", old, table::labels(old)),
        (Some(old), Some(new)) if old != new => ("change", new, label_changes(old, new)),
        _ => return None,
    };
    Some(format!("  {verb} member {}{}{labels}", member.name, if labels.is_empty() { "" } else { ": " }))
}

fn label_changes(old: &PoolMember, new: &PoolMember) -> String {
    let mut changes = Vec::new();
    for (key, values) in paired(&old.labels, &new.labels) {
        match (values.old, values.new) {
            (None, Some(new)) => changes.push(format!("{key}={new} (new)")),
            (Some(old), None) => changes.push(format!("no {key} (was {old})")),
            (Some(old), Some(new)) if old != new => changes.push(format!("{key}={new} (was {old})")),
            _ => {}
        }
    }
    changes.join(", ")
}
