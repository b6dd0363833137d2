//! `distrilock pool`, `pause` and `resume`: the settings of names in the lock directory.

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

/// Does what the verb after `pool` says.
pub(super) fn main(options: &PoolOptions, servers: &ServerOptions) -> Result<u8, CommandError> {
    let change = |change: Change, policy: Vec<Change>, reply| {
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
            let (name, hosts) = (configured.clone(), (!hosts.is_empty()).then_some(hosts));
            let order = order.map(|order| Change::fixed_order(&name, order == MemberOrder::Fixed));
            let policy = order.into_iter().chain(pause_after.map(|count| Change::pause_after(&name, count))).collect();
            change(Change::Set { name, size: *size, members: members_of(members)?, hosts }, policy, *reply)
        }
        PoolVerb::Rm { hosts: true, reply, configured, .. } => {
            change(Change::hosts(configured, [""; 0]), Vec::new(), *reply)
        }
        PoolVerb::Rm { reply, configured, members, .. } => {
            change(Change::Remove { name: configured.clone(), members: members.clone() }, Vec::new(), *reply)
        }
        PoolVerb::Ls { json, configured } => ask(servers, async |client| {
            let names = chosen(client, configured).await?;
            let lines = || names.iter().map(|settings| json_line(&json!(settings))).collect();
            print(&if *json { lines() } else { table::table(&names) }).map(|()| status::DONE)
        }),
        PoolVerb::Export => {
            ask(servers, async |client| print(&file::write(&chosen(client, &[]).await?)).map(|()| status::DONE))
        }
        PoolVerb::Apply { dry_run, reply, file } => {
            let wanted = read(file).map_err(|error| SettingsError::File { path: file.display().to_string(), error })?;
            ask(servers, async |client| apply(client, &wanted, *dry_run, *reply).await)
        }
    }
}

async fn chosen(client: &Client, patterns: &[NamePattern]) -> Result<Vec<NameSettings>, CommandError> {
    let mut names = match exact_names(patterns).as_deref() {
        Some([first, rest @ ..]) if rest.iter().all(|name| name == first) => {
            client.settings_of(first.as_str()).await.map(Vec::from_iter)
        }
        _ => client.settings().await,
    }
    .map_err(failure(client))?;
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

/// Says where to look for a name that has no size, members or hosts.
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
