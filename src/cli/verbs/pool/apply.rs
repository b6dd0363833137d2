//! `distrilock pool apply`: replaces the settings by those of a file, and says what changes.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use super::advice::warn;
use super::change::{failure, failure_of_pools, is_unknown_change, report};
use super::file::{self, FileError};
use super::members::{Additions, Stage};
use super::table;
use crate::cli::error::CommandError;
use crate::cli::options::invocation::DISTRILOCK;
use crate::cli::options::names::shown;
use crate::cli::options::pool::ReplyOptions;
use crate::cli::status;
use crate::cli::text::output::{escaped, print};
use crate::limits::SETTINGS_BYTES_MAX;
use distrilock_client::text::decoded;
use distrilock_client::{Change, Client, ErrorWord, NameSettings, PoolMember, RequestError};
use distrilock_protocol::pool::natural_order;

/// How often the settings are compared again because somebody else has changed them.
const RETRIES_MAX: usize = 50;

/// Reads the settings in a file, or in the input for `-`.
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
/// is what has changed.
pub(super) async fn apply(
    client: &Client,
    wanted: &[NameSettings],
    dry_run: bool,
    reply: ReplyOptions,
) -> Result<u8, CommandError> {
    let send = async |revision: Option<u64>| {
        let first = [Change::clear()].into_iter().chain(revision.map(Change::if_revision));
        client.configure(first.chain(wanted.iter().flat_map(file::changes))).await
    };
    let mut retries = 0..RETRIES_MAX;
    loop {
        let (revision, present) = match client.settings_with_revision().await {
            // Applying a file is the remedy for that.
            Err(RequestError::Refused { word: ErrorWord::Storage, .. }) if !dry_run => {
                let said =
                    format!("the settings are written anew; check which pauses are left: {DISTRILOCK} pool ls\n");
                return report(&send(None).await.map_err(failure(client))?, reply, said);
            }
            read => read.map_err(failure(client))?,
        };
        let additions = Additions::new(&present, wanted);
        let said = differences(&present, wanted, &additions);
        if dry_run {
            print(&said)?;
            match additions.refuse_moves_in_use(client).await {
                Ok(()) => additions.warn(client, Stage::DryRun).await,
                Err(refusal) => warn(&format!("this would be refused now: {refusal}")),
            }
            return Ok(status::DONE);
        }
        additions.refuse_moves_in_use(client).await?;
        let done = match send(Some(revision)).await {
            Err(RequestError::Refused { word: ErrorWord::Busy, .. }) if retries.next().is_some() => continue,
            Err(error) if is_unknown_change(&error) => send(None).await,
            done => done,
        };
        let status = report(&done.map_err(failure_of_pools(client))?, reply, said)?;
        additions.warn(client, Stage::Done).await;
        return Ok(status);
    }
}

/// Pairs the old and the new values that have the same key.
fn paired<K: Ord, V>(sides: [impl IntoIterator<Item = (K, V)>; 2]) -> BTreeMap<K, [Option<V>; 2]> {
    let mut both: BTreeMap<K, [Option<V>; 2]> = BTreeMap::new();
    for (side, entries) in sides.into_iter().enumerate() {
        entries.into_iter().for_each(|(key, value)| both.entry(key).or_default()[side] = Some(value));
    }
    both
}

/// A line for each name and each member that differs, and for each pause.
fn differences(present: &[NameSettings], wanted: &[NameSettings], additions: &Additions<'_>) -> String {
    let defined = [present, wanted].map(|names| names.iter().filter(|it| it.is_defined()).map(|it| (&it.name, it)));
    let mut lines = Vec::new();
    for (name, sides) in paired(defined) {
        let name = shown(name);
        lines.push(match sides.map(|side| side.map(table::summary)) {
            [None, Some(new)] => format!("add {name}: {new}"),
            [Some(old), None] => format!("remove {name}: {old}"),
            [Some(old), Some(new)] if old != new => format!("change {name}: {new} (was {old})"),
            [_, Some(new)] if sides[0].map(|it| &it.members) != sides[1].map(|it| &it.members) => {
                format!("change {name}: {new}")
            }
            _ => continue,
        });
        let members = sides.map(|side| side.into_iter().flat_map(|it| &it.members).map(|it| (&it.name, it)));
        let mut members = Vec::from_iter(paired(members));
        members.sort_by(|one, other| natural_order(one.0, other.0));
        lines.extend(members.into_iter().filter_map(|(_, sides)| member_line(sides)));
    }
    if lines.is_empty() {
        lines.push("nothing to change".to_owned());
    }
    for settings in present {
        for pause in &settings.pauses {
            lines.push(match &pause.member {
                // The pauses of a pool that has been removed stay with it.
                Some(member) if !settings.is_defined() => {
                    format!("{member} of {} stays {pause}", shown(&settings.name))
                }
                Some(member) => {
                    let pool = additions.destination(settings, member).unwrap_or(settings);
                    format!("{member} of {} stays {pause}", shown(&pool.name))
                }
                None => format!("{} stays {pause}", shown(&settings.name)),
            });
        }
    }
    lines.iter().map(|line| escaped(line) + "\n").collect()
}

fn member_line(sides: [Option<&PoolMember>; 2]) -> Option<String> {
    let label = |(key, values): (&String, [Option<&String>; 2])| match values {
        [None, Some(new)] => Some(format!("{key}={new} (new)")),
        [Some(old), None] => Some(format!("no {key} (was {old})")),
        [Some(old), Some(new)] if old != new => Some(format!("{key}={new} (was {old})")),
        _ => None,
    };
    let (verb, member, labels) = match sides {
        [None, Some(new)] => ("add", new, table::labels(new)),
        [Some(old), None] => ("remove", old, table::labels(old)),
        [Some(old), Some(new)] if old != new => {
            let labels: Vec<_> = paired([&old.labels, &new.labels]).into_iter().filter_map(label).collect();
            ("change", new, labels.join(", "))
        }
        _ => return None,
    };
    Some(format!("  {verb} member {}{}{labels}", member.name, if labels.is_empty() { "" } else { ": " }))
}
