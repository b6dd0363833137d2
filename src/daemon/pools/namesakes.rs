//! Keeps a job's host off a device such as `gpu1` in the pools that listed that name already when
//! the job's pool lost it (decision 52).
//!
//! Such a pool may have got the device ahead of its removal, or it may belong to another host with
//! a `gpu1` of its own. So the pause begins only once the job's host is known, and stops no other.
//! It is never stored, since daemons up to 0.7 would let nobody pass it: each daemon derives it
//! from [`Departure::held_on`] when it reads the settings.

use std::collections::{BTreeMap, BTreeSet};

use super::departures::Departure;
use super::edit::EndedByAuthor;
use super::member_lists::MemberLists;
use super::names::{Names, bytes, insert_pause, is_listed};
use crate::base::name_pattern;
use crate::pool_rules::host_list::may_have_common_host;
use crate::pool_rules::moved_member::{self, Allowed, former_pool, hosts_other_than, is_local, namesake_pause};
use distrilock_protocol::v1::{NameSettings, is_pattern};

/// The most that the `allow` of one pause may take up, so that it fits into every message.
const ALLOW_BYTES_MAX: usize = 1024;

/// The members of one pool whose namesakes are still in use after leaving other pools.
#[derive(Default)]
struct Namesakes<'a> {
    /// For each member, the first departure that has it.
    members: BTreeMap<&'a str, &'a Departure>,
    /// The hosts of the jobs.
    hosts: BTreeSet<&'a str>,
}

/// Adds the pauses to settings that have just been read.
pub(super) fn add_pauses(names: &mut Names, lists: &MemberLists, departures: &[Departure]) {
    let by_pool = find(names, lists, departures);
    if by_pool.is_empty() {
        return;
    }
    let patterns: Vec<NameSettings> = names.values().filter(|it| is_pattern(&it.name)).cloned().collect();
    for (name, namesakes) in by_pool {
        if let Some(pool) = names.get_mut(name) {
            add_to_pool(pool, &namesakes, &patterns);
        }
    }
}

fn find<'a>(names: &Names, lists: &'a MemberLists, departures: &'a [Departure]) -> BTreeMap<&'a str, Namesakes<'a>> {
    let mut by_pool = BTreeMap::<_, Namesakes<'_>>::new();
    for departure in departures {
        for (member, host) in &departure.held_on {
            for name in lists.pools_by_member.get(member).into_iter().flatten() {
                let Some(pool) = names.get(name) else { continue };
                let is_lifted = departure.lifted_in.get(member).is_some_and(|pools| pools.contains(name));
                let has_arrived =
                    pool.pauses_of(Some(member)).iter().any(|pause| former_pool(pause) == Some(&departure.pool));
                if is_lifted || has_arrived || !may_have_common_host(std::slice::from_ref(host), &pool.hosts) {
                    continue;
                }
                let namesakes = by_pool.entry(name.as_str()).or_default();
                namesakes.members.entry(member).or_insert(departure);
                namesakes.hosts.insert(host);
            }
        }
    }
    by_pool
}

/// Adds no pause if it cannot list all who pass it, since it would then stop unrelated hosts.
fn add_to_pool(pool: &mut NameSettings, namesakes: &Namesakes<'_>, patterns: &[NameSettings]) {
    // A request has only one identity. So all pauses of the pool keep out the same hosts, and the
    // new ones allow whoever needs a verified name for a reservation (see `Locks::identity_for`).
    let mut hosts = namesakes.hosts.clone();
    let mut verified = BTreeSet::new();
    let matching = patterns.iter().filter(|pattern| name_pattern::matches(&pattern.name, &pool.name));
    for pause in matching.flat_map(|pattern| &pattern.pauses).chain(&pool.pauses) {
        for identity in &pause.allow {
            match Allowed::parse(identity) {
                Allowed::Hosts(other_hosts) => hosts.extend(other_hosts.excepted_hosts()),
                Allowed::Verified(name) => {
                    verified.insert(name.to_owned());
                }
            }
        }
    }
    let Some(other_hosts) = hosts_other_than(&hosts) else { return };
    let mut allow = vec![other_hosts.clone()];
    allow.extend(verified);
    if bytes(&allow) > ALLOW_BYTES_MAX {
        return;
    }

    for identity in pool.pauses.iter_mut().flat_map(|pause| &mut pause.allow) {
        if matches!(Allowed::parse(identity), Allowed::Hosts(_)) {
            identity.clone_from(&other_hosts);
        }
    }
    for (member, departure) in &namesakes.members {
        // A revision is about the wall-clock time of its change.
        let mut pause = namesake_pause(member, &departure.pool, departure.revision);
        pause.allow.clone_from(&allow);
        insert_pause(&mut pool.pauses, pause);
    }
}

/// Records the pools in which a change lifts the pause of a local name by its reason. That includes
/// the pause of a move, whose place one for a namesake must not take.
pub(super) fn record_lifts(departures: &mut [Departure], names: &Names, ended: &EndedByAuthor) {
    for departure in departures {
        for member in departure.members.iter().filter(|member| is_local(member)) {
            let pauses = [moved_member::pause(member, &departure.pool, 0), namesake_pause(member, &departure.pool, 0)];
            for pool in names.keys().filter(|pool| is_listed(names, pool, member)) {
                if pauses.iter().any(|pause| ended.lifts(pool, pause)) {
                    departure.lifted_in.entry(member.clone()).or_default().insert(pool.clone());
                }
            }
        }
    }
}
