//! Finds out whether a job still uses what `pause` has just paused or reserved, and waits for its
//! end under `--wait`. A pause ends no job, so somebody who wants to work on a device by hand has
//! to know.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::target::Target;
use crate::base::name_pattern;
use crate::cli::error::CommandError;
use crate::cli::lock::details::use_of_member;
use crate::cli::lock::holders::{ASK_INTERVAL, SHOWN_WITHIN};
use crate::cli::options::names::shown;
use crate::cli::status;
use crate::cli::text::output::{escaped, message};
use crate::cli::text::sessions;
use crate::explain::LockView;
use crate::pool_rules::host_list::{flat_list, have_common_host, may_have_common_host};
use crate::pool_rules::moved_member::{OtherHosts, PauseKind, former_pool};
use distrilock_client::{Client, LockName, NameSettings, Pause, RequestError};
use distrilock_protocol::v1::is_pattern;

pub(super) struct Watched<'a> {
    pub(super) targets: &'a [Target<'a>],
    /// The name on the command line, if it may mean a member that its pool has lost.
    pub(super) bare_name: Option<&'a str>,
    pub(super) reason: &'a str,
    pub(super) paused_at: Instant,
    /// The settings of all names from before the pause.
    pub(super) all: &'a [NameSettings],
}

/// A target that may be in use.
pub(super) struct Use {
    /// Not escaped.
    pub(super) line: String,
    evidence: Evidence,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Evidence {
    LockFile,
    /// What other daemons have shown, which may be a few seconds old.
    Shown,
    /// A job has a device of the same name, and nothing says whether it is the same one. It is
    /// waited for all the same, since status 0 says that the device is free.
    NameOnly,
}

/// Whether a member is the device that a job still has from another pool.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Device {
    Same,
    Other,
    Unknown,
}

/// Finds the targets that may be in use. Patterns are left out.
pub(super) async fn find(client: &Client, watched: &Watched<'_>) -> Result<Vec<Use>, RequestError> {
    let mut uses = Vec::new();
    for of_name in watched.targets.chunk_by(|one, other| one.name == other.name) {
        let former_pools = find_in_lock(client, of_name, watched, &mut uses).await?;
        // No pool grants a removed member, but its last job may still be on it.
        if of_name[0].member.is_none() && watched.bare_name.is_some() {
            // The bare name means that job's device too, so no doubt remains.
            uses.retain(|used| used.evidence != Evidence::NameOnly);
            for pool in &former_pools {
                find_in_lock(client, &[Target::new(pool, watched.bare_name)], watched, &mut uses).await?;
            }
        }
    }
    Ok(uses)
}

/// Adds to `uses` for some targets of one name. Returns the pools that have lost a member which is
/// called like that name.
async fn find_in_lock(
    client: &Client,
    targets: &[Target<'_>],
    watched: &Watched<'_>,
    uses: &mut Vec<Use>,
) -> Result<Vec<String>, RequestError> {
    let Ok(name) = LockName::parse(targets[0].name.as_bytes()) else { return Ok(Vec::new()) };
    // A job that began at another daemon just before the pause takes a moment to be shown.
    let is_shown = watched.paused_at.elapsed() >= SHOWN_WITHIN;
    let mut lock = LockView::from(client.peek_with_delay(name.as_str(), true).await?);
    // A peek has no room for all pauses of a large pool.
    if lock.settings.more
        && let Some(own) = client.settings_of(name.as_str()).await?
    {
        lock.settings.pauses = own.pauses;
    }
    let locked = locked_members(client, &lock, targets).await;
    let hosts = listed_hosts(watched.all, targets[0].name);
    for target in targets {
        if let Some(former) = former_pool_with(Device::Unknown, &lock, &hosts, target.member) {
            let line = format!(
                "{target} is still possibly in use: a job on another host has a device of the same name from {}",
                shown(former)
            );
            uses.push(Use { line, evidence: Evidence::NameOnly });
        }
        let is_locked = match (target.member, &locked) {
            (None, _) => Some(lock.is_locked()),
            (Some(member), Ok(Some(locked))) => Some(locked.contains(member)),
            (Some(_), _) => None,
        };
        let used = match target.member {
            Some(member) => use_of_member(&lock, member),
            None => lock.first_holder().map(sessions::held_by),
        };
        let line = if let Some(used) = used {
            format!("{target} is still {used}")
        } else if let Some(former) = former_pool_with(Device::Same, &lock, &hosts, target.member) {
            format!("{target} is still possibly in use by a job of {}", shown(former))
        } else if is_locked == Some(true) {
            format!("{target} is still in use")
        } else if let Err(error) = &locked {
            format!("{target} is still possibly in use: {error}")
        } else if is_locked.is_none() && lock.is_locked() && !is_shown {
            format!("{target} seems free, but a job that has only just begun may still show up")
        } else {
            continue;
        };
        let evidence = if is_locked == Some(true) { Evidence::LockFile } else { Evidence::Shown };
        uses.push(Use { line, evidence });
    }
    Ok(lock.settings.former_member_of)
}

/// Asks the pool's lock file which of the targets are held. It knows the jobs that their daemons
/// show late or never, as under `--no-board`. Returns `None` if the daemon cannot ask it.
async fn locked_members(
    client: &Client,
    pool: &LockView,
    targets: &[Target<'_>],
) -> Result<Option<BTreeSet<String>>, RequestError> {
    if !pool.is_locked() {
        return Ok(Some(BTreeSet::new()));
    }
    let members: Vec<&str> = targets.iter().filter_map(|target| target.member).collect();
    match client.members_in_use(&pool.lock, &members).await {
        // That is a daemon up to 0.7.
        Err(error) if error.may_be_unknown_field() => Ok(None),
        found => Ok(Some(BTreeSet::from_iter(found?))),
    }
}

/// A pool that has lost a member called `member`, while a job may still have that `device` from it.
/// Without a `member`, any member counts. The daemons pause it in `pool` until they find it free in
/// its former pool, and that pause names the pool.
fn former_pool_with<'a>(device: Device, pool: &'a LockView, hosts: &[String], member: Option<&str>) -> Option<&'a str> {
    let pauses = pool.settings.pauses.iter().filter(|pause| member.is_none() || pause.member.as_deref() == member);
    pauses.filter(|pause| device_of(pause, pool, hosts) == device).find_map(former_pool)
}

/// Judges the pause that a member has for a job of another pool. `hosts` are those of `pool`.
fn device_of(pause: &Pause, pool: &LockView, hosts: &[String]) -> Device {
    if !PauseKind::parse(pause).is_namesake() {
        return Device::Same;
    }
    // A name such as `gpu1` is the job's device only on the job's host.
    let excepted = OtherHosts::among(&pause.allow).flat_map(OtherHosts::excepted_hosts);
    let hosts_of_jobs: Vec<String> = excepted.map(str::to_owned).collect();
    if !may_have_common_host(&hosts_of_jobs, hosts) {
        Device::Other
    } else if have_common_host(&hosts_of_jobs, hosts) || pool.is_stopped_by(pause) {
        Device::Same
    } else {
        Device::Unknown
    }
}

fn listed_hosts(all: &[NameSettings], name: &str) -> Vec<String> {
    let hosts = flat_list(name, |name| all.iter().find(|it| it.name == name));
    hosts.into_iter().map(str::to_owned).collect()
}

/// Polls until no target is in use, and returns the exit status. It gives up after `time_max`. If
/// no use is certain by then, it first lets the other daemons show what they hold.
pub(super) async fn wait(client: &Client, watched: &Watched<'_>, time_max: Duration) -> Result<u8, CommandError> {
    loop {
        let waited = watched.paused_at.elapsed();
        let uses = find(client, watched).await.map_err(CommandError::request(client))?;
        let certain = uses.iter().find(|used| used.evidence == Evidence::LockFile);
        let used = certain.or(uses.first());
        let is_time_over = waited >= time_max && (certain.is_some() || waited >= SHOWN_WITHIN);
        if used.is_none() || is_time_over {
            return conclude(client, watched, used).await;
        }
        sleep(ASK_INTERVAL).await;
    }
}

/// Reports the end of the wait. A target that is free stays free only while its pause lasts.
async fn conclude(client: &Client, watched: &Watched<'_>, used: Option<&Use>) -> Result<u8, CommandError> {
    let all = client.settings().await.map_err(CommandError::request(client))?;
    let unpaused = watched.targets.iter().find(|target| !is_still_paused(**target, watched.reason, &all));
    let text = match (unpaused, used) {
        (None, None) => return Ok(status::DONE),
        (None, Some(used)) => format!("{}; the pause stays in force", used.line),
        (Some(target), _) => format!("your pause of {target} has expired or was resumed, so it keeps no new job out"),
    };
    message(&escaped(&text));
    Ok(status::BUSY)
}

fn is_still_paused(target: Target<'_>, reason: &str, all: &[NameSettings]) -> bool {
    let has_own_pause = |target: Target<'_>| target.pauses(all).iter().any(|pause| pause.reason == reason);
    // A member that has moved to another pool has taken its pause along. Another pause there proves
    // nothing: it may be that of a namesake.
    if let Some(member) = target.member
        && target.settings(all).is_none_or(|pool| pool.member(member).is_none())
    {
        return all.iter().any(|pool| has_own_pause(Target::new(&pool.name, target.member)));
    }
    // A pause with another reason keeps new jobs out too, unless it is a reservation. So does one
    // of the whole pool, or of a pattern.
    let is_closed = |target: Target<'_>| target.pauses(all).iter().any(|pause| pause.allow.is_empty());
    let covers =
        |name: &str| name == target.name || (!is_pattern(target.name) && name_pattern::matches(name, target.name));
    let mut covering = all.iter().filter(|settings| covers(&settings.name));
    has_own_pause(target) || is_closed(target) || covering.any(|settings| is_closed(Target::new(&settings.name, None)))
}
