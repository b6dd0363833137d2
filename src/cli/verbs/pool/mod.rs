//! `distrilock pool`, `pause` and `resume`: the settings of names in the lock directory.
//!
//! - `set`, `apply`, `pause` and `resume` are the verbs that change them, and `change` reports the
//!   outcome. `table` is `pool ls`.
//! - `file` and the `file_*` modules write and read the settings as TOML.
//! - `target` is what `pause` and `resume` act on, and `in_use` finds out whether a job has it.
//! - `members`, `renamed`, `unknown_name` and `advice` warn of probable mistakes.

mod advice;
mod apply;
mod change;
mod file;
mod file_members;
mod file_pieces;
mod file_size;
mod file_values;
mod in_use;
mod members;
pub(super) mod pause;
mod renamed;
pub(super) mod resume;
mod set;
mod table;
mod target;
mod unknown_name;

use serde_json::json;

use crate::base::name_pattern;
use crate::cli::error::CommandError;
use crate::cli::lock::connect::ask;
use crate::cli::options::ServerOptions;
use crate::cli::options::invocation::DISTRILOCK;
use crate::cli::options::names::{NamePattern, exact_names, is_chosen, member_named, shown};
use crate::cli::options::pool::{MemberOrder, PoolOptions, PoolVerb};
use crate::cli::status;
use crate::cli::text::output::{json_line, print};
use advice::{argument, pools_of, suggestion, warn};
use apply::{apply, read};
use change::{SettingsError, failure};
use distrilock_client::{Change, Client, NameSettings};
use set::{change_one, members_of};

pub(super) fn main(options: &PoolOptions, servers: &ServerOptions) -> Result<u8, CommandError> {
    let check_and_send = |change: Change, policy: Vec<Change>, reply| {
        change.check().map_err(SettingsError::from)?;
        ask(servers, async |client| change_one(client, change, policy, reply).await)
    };
    match &options.verb {
        PoolVerb::Set { size, hosts: lists, order, pause_after, reply, configured, members } => {
            let hosts: Vec<String> =
                lists.iter().flat_map(|list| file_values::words(list)).map(str::to_owned).collect();
            if hosts.is_empty() && !lists.is_empty() {
                return Err(SettingsError::NoHosts(argument(configured)).into());
            }
            let hosts = if hosts.is_empty() { None } else { Some(hosts) };
            let name = configured.clone();
            let mut policy = Vec::new();
            if let Some(order) = order {
                policy.push(Change::fixed_order(&name, *order == MemberOrder::Fixed));
            }
            if let Some(count) = pause_after {
                policy.push(Change::pause_after(&name, *count));
            }
            check_and_send(Change::Set { name, size: *size, members: members_of(members)?, hosts }, policy, *reply)
        }
        PoolVerb::Rm { hosts: true, reply, configured, .. } => {
            let no_hosts: [&str; 0] = [];
            check_and_send(Change::hosts(configured, no_hosts), Vec::new(), *reply)
        }
        PoolVerb::Rm { reply, configured, members, .. } => {
            check_and_send(Change::Remove { name: configured.clone(), members: members.clone() }, Vec::new(), *reply)
        }
        PoolVerb::Ls { json, configured } => ask(servers, async |client| {
            let names = chosen_settings(client, configured).await?;
            let text = if *json {
                names.iter().map(|settings| json_line(&json!(settings))).collect()
            } else {
                table::table(&names)
            };
            print(&text)?;
            Ok(status::DONE)
        }),
        PoolVerb::Export => ask(servers, async |client| export(client).await),
        PoolVerb::Apply { dry_run, reply, file } => {
            let wanted = read(file).map_err(|error| SettingsError::File { path: file.display().to_string(), error })?;
            ask(servers, async |client| apply(client, &wanted, *dry_run, *reply).await)
        }
    }
}

/// Prints the settings. Applying a file removes what it lacks, so an export must not pass for
/// complete if the access rules hide a name.
async fn export(client: &Client) -> Result<u8, CommandError> {
    let (names, hidden_count) = client.settings_with_hidden_count().await.map_err(failure(client))?;
    if hidden_count > 0 {
        print(&file::write_partial(&names))?;
        return Err(SettingsError::Hidden(hidden_count).into());
    }
    print(&file::write(&names))?;
    Ok(status::DONE)
}

/// The settings of the names that match. Warns of an exact name that has none.
async fn chosen_settings(client: &Client, patterns: &[NamePattern]) -> Result<Vec<NameSettings>, CommandError> {
    let answer = match exact_names(patterns).as_deref() {
        // For a single name, the daemon need not send everything. `exact_names` can list a name
        // twice: once encoded as a text, and once as it is.
        Some([first, rest @ ..]) if rest.iter().all(|name| name == first) => {
            client.settings_of(first.as_str()).await.map(Vec::from_iter)
        }
        _ => client.settings().await,
    };
    let mut names = answer.map_err(failure(client))?;
    names.retain(|settings| is_chosen(patterns, &settings.name));
    let mut missing = exact_names(patterns).unwrap_or_default();
    missing.dedup();
    missing.retain(|name| names.iter().all(|it| it.name != name.as_str() || !it.is_defined()));
    if !missing.is_empty() {
        let all = client.settings().await.map_err(failure(client))?;
        missing.iter().for_each(|name| warn_of_missing(name.as_str(), &all));
    }
    Ok(names)
}

/// Says where to look for a name that has no settings other than pauses.
fn warn_of_missing(name: &str, all: &[NameSettings]) {
    let see = |what: &str, other: &str| {
        warn(&format!("{} is {what} {}; see: {DISTRILOCK} pool ls {}", shown(name), shown(other), argument(other)));
    };
    pools_of(all, &member_named(name)).iter().for_each(|pool| see("a member of the pool", &pool.name));
    for pattern in all.iter().filter(|it| it.name != name && name_pattern::matches(&it.name, name)) {
        see("paused by the pattern", &pattern.name);
    }
    if let Some(suggestion) = suggestion(all, name) {
        warn(&format!("{} has no size, members or hosts{suggestion}", shown(name)));
    }
}
