//! [`Additions`] checks the members, labels and hosts that `pool set` or `pool apply` adds.
//!
//! Each pool hands out its members by itself, so a device in two pools can have two jobs at once.
//! That also holds for a device that *moves* from one pool to another while a job has it. The
//! daemon pauses such a member in its new pool until that job ends (`pool_rules::moved_member`),
//! but a daemon up to 0.5 does not. If the pool `b` gains the member `rig1`:
//!
//! | situation | result |
//! |---|---|
//! | a job has rig1 from the pool `a`, which no longer lists it | refused before the change |
//! | such a job shows up only after the change | a warning that says whether `b` waits for it |
//! | `a` still lists rig1 | a warning of two jobs at once |
//! | rig1 is paused in `a`, and not in `b` | a warning that the pause does not apply there |
//!
//! A name such as `0`, `gpu1` or `/dev/nvidia0` may be another device on each host. Moving it while
//! it is in use is not refused, since the daemon keeps only the job's own host off it. Two pools
//! may both list it without a warning unless their lists of hosts have a host in common. Pools
//! whose lists are disjoint may repeat any name ([`is_one_device`]).

use std::collections::{BTreeMap, BTreeSet};

use super::advice::{argument, has_member, warn};
use super::change::SettingsError;
use super::target::Target;
use crate::cli::lock::{lists, pool_environment};
use crate::cli::options::hosts::never_matching;
use crate::cli::options::invocation::DISTRILOCK;
use crate::cli::options::names::shown;
use crate::pool_rules::moved_member::{former_pool, is_local, is_move, is_one_device, may_be_move, on_hosts};
use distrilock_client::{Client, NameSettings, Pause, shell};
use distrilock_protocol::pool::member_hash;

type ByName<'a> = BTreeMap<&'a str, &'a NameSettings>;

pub(super) struct Additions<'a> {
    before: ByName<'a>,
    after: ByName<'a>,
    /// The pools that gain a member, by the member's name.
    added: BTreeMap<&'a str, Vec<&'a NameSettings>>,
}

/// A member that one pool gains while a job has it from a pool that no longer lists it.
struct Move<'a> {
    member: String,
    from: String,
    to: &'a NameSettings,
}

#[derive(Default)]
struct MovesInUse<'a> {
    moves: Vec<Move<'a>>,
    /// Why some may be missing.
    incomplete: Option<String>,
}

/// A device that one pool lists, and another one gains.
struct Namesake<'a> {
    member: &'a str,
    listed_in: &'a NameSettings,
    added_to: &'a NameSettings,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    DryRun,
    Done,
}

impl<'a> Additions<'a> {
    pub(super) fn new(before: &'a [NameSettings], after: &'a [NameSettings]) -> Self {
        let before = by_name(before);
        let after = by_name(after);
        let mut added = BTreeMap::<_, Vec<_>>::new();
        for pool in after.values() {
            for member in pool.members.iter().filter(|it| !is_listed(&before, &pool.name, &it.name)) {
                added.entry(&*member.name).or_default().push(*pool);
            }
        }
        Self { before, after, added }
    }

    /// Refuses to move a member to another pool while a job has it. A list of holders that is
    /// incomplete or missing refuses nothing by itself; [`Self::warn`] reports it.
    pub(super) async fn refuse_moves_in_use(&self, client: &Client) -> Result<(), SettingsError> {
        // A job keeps its device when the member moves, whatever the hosts of the new pool are. But
        // a name such as `gpu1` may be another device on each host, so it gets only a warning.
        let found = self.moves_in_use(client).await.moves.into_iter().find(|it| !is_local(&it.member));
        let Some(Move { member, from, to }) = found else { return Ok(()) };
        let advice = if is_listed(&self.before, &from, &member) {
            format!("; to keep further jobs off it: {DISTRILOCK} pool rm {} {}", argument(&from), shell::word(&member))
        } else {
            String::new()
        };
        Err(SettingsError::InUse { member, from: shown(&from), to: shown(&to.name), advice })
    }

    /// The pool to which `member` moves from the pool `from`, taking its pauses along. `None` if it
    /// stays, or if no other pool gains it as the same device.
    pub(super) fn destination(&self, from: &NameSettings, member: &str) -> Option<&'a NameSettings> {
        if is_listed(&self.after, &from.name, member) {
            return None;
        }
        self.added.get(member)?.iter().copied().find(|to| is_move(member, &from.hosts, &to.hosts))
    }

    /// Warns of two members with the same hash, if one is new. The hash chooses the byte of the
    /// lock file that a member's holder locks, so such members exclude each other.
    fn warn_of_shared_bytes(&self) {
        for pool in self.after.values() {
            let is_new = |member: &str| !is_listed(&self.before, &pool.name, member);
            let mut by_hash = BTreeMap::new();
            for member in pool.members.iter().map(|member| member.name.as_str()) {
                let Some(other) = by_hash.insert(member_hash(member), member) else { continue };
                if is_new(member) || is_new(other) {
                    warn(&format!(
                        "{other} and {member} of {} cannot be in use at the same time, since their names have the same \
                         checksum; rename one of them",
                        shown(&pool.name)
                    ));
                }
            }
        }
    }

    /// Prints all warnings. It asks for the holders again, since one may have come meanwhile.
    pub(super) async fn warn(&self, client: &Client, stage: Stage) {
        let MovesInUse { moves, incomplete } = self.moves_in_use(client).await;
        self.warn_of_shared_bytes();
        // The pauses as they are now show what the daemon has done for moved members. Without an
        // answer, assume that it has done nothing.
        let paused = if self.added.is_empty() { Vec::new() } else { client.pauses().await.unwrap_or_default() };
        let paused = by_name(&paused);
        self.warn_of_moves(moves, &paused, stage);
        self.warn_of_new_pauses(&paused);
        if let Some(why) = incomplete {
            self.warn_of_unknown_holders(&why);
        }
        self.warn_of_pauses_left_behind(&paused, stage);
        self.warn_of_devices_in_two_pools();
        self.warn_of_spelling();
    }

    /// Warns of each move for which the daemon has not paused the member in its new pool. In a dry
    /// run it has done nothing yet, so this says what it would do.
    fn warn_of_moves(&self, moves: Vec<Move<'_>>, paused: &ByName<'_>, stage: Stage) {
        for Move { member, from, to } in moves {
            if pauses_in(paused, to, &member).iter().any(|pause| former_pool(pause) == Some(&from)) {
                continue;
            }
            let former_hosts = self.before.get(from.as_str()).map(|pool| pool.hosts.as_slice()).unwrap_or_default();
            let would_wait = stage == Stage::DryRun && may_be_move(&member, former_hosts, &to.hosts);
            let outcome = if would_wait { "would wait" } else { "does not wait" };
            warn(&format!(
                "{member} is still in use in {}, and {} {outcome} for that job",
                shown(&from),
                shown(&to.name)
            ));
        }
    }

    /// Warns that the list of holders was incomplete. Any new member may then be in use, even one
    /// that no pool loses now: it may have left its old pool by an earlier change.
    fn warn_of_unknown_holders(&self, why: &str) {
        let Some(member) = self.added.keys().next() else { return };
        let others = if self.added.len() > 1 { " or another new member" } else { "" };
        warn(&format!("cannot tell whether {member}{others} is still in use in another pool: {why}"));
    }

    /// Warns of new members, labels and hosts that are valid, but probably written wrongly.
    fn warn_of_spelling(&self) {
        if let Some(member) = self.added.keys().find(|member| looks_like_several(member)) {
            warn(&format!("{member:?} is taken as the name of one member; to add several, name each by itself"));
        }
        for pool in self.after.values() {
            if self.before.get(&*pool.name).is_none_or(|old| old.members != pool.members) {
                warn_of_labels(pool);
            }
        }
        let hosts: BTreeSet<_> = self.after.values().flat_map(|it| self.new_hosts(it)).map(String::as_str).collect();
        for warning in never_matching(hosts) {
            warn(&warning);
        }
    }

    fn warn_of_new_pauses(&self, paused: &ByName<'_>) {
        for (member, pools) in &self.added {
            for to in pools {
                let before = pauses_in(&self.before, to, member);
                for pause in pauses_in(paused, to, member).iter().filter(|pause| !before.contains(pause)) {
                    warn_of_new_pause(to, member, pause);
                }
            }
        }
    }

    /// Warns if a device was paused in one pool, and another pool now grants it without that pause.
    fn warn_of_pauses_left_behind(&self, paused: &ByName<'_>, stage: Stage) {
        for Namesake { member, listed_in: from, added_to: to } in self.namesakes(&self.before) {
            // A dry run has to predict it: a member's own pause moves with it, and a pool's does
            // not.
            let is_carried = |pause: &Pause| match stage {
                Stage::DryRun => pause.member.is_some() && self.destination(from, member).is_some(),
                Stage::Done => pauses_in(paused, to, member).contains(pause),
            };
            let mut pauses = from.pauses_of(Some(member)).iter().chain(from.pauses_of(None));
            // A pause with a former pool is the daemon's own, from an earlier move.
            if let Some(pause) = pauses.find(|pause| former_pool(pause).is_none() && !is_carried(pause)) {
                let old = shown(&from.name);
                let new = shown(&to.name);
                let command = Target::new(&to.name, Some(member)).command("pause", Some(&pause.reason));
                warn(&format!("the pause of {member} in {old} does not apply in {new}; to pause it there: {command}"));
            }
        }
    }

    fn warn_of_devices_in_two_pools(&self) {
        let mut warned = BTreeSet::new();
        for Namesake { member, listed_in, added_to } in self.namesakes(&self.after) {
            let is_first = warned.insert(member);
            if is_first {
                warn(&format!(
                    "{member} is a member of both {} and {}, so two jobs can have it at once; if it is one device, keep it in \
                     one pool, and choose it by a label with --where",
                    shown(&listed_in.name),
                    shown(&added_to.name)
                ));
            }
        }
    }

    fn new_hosts(&self, settings: &'a NameSettings) -> &'a [String] {
        let is_same = self.before.get(&*settings.name).is_some_and(|old| old.hosts == settings.hosts);
        if is_same { &[] } else { &settings.hosts }
    }

    /// The devices that one of these `pools` lists, and another pool gains.
    fn namesakes(&self, pools: &ByName<'a>) -> Vec<Namesake<'a>> {
        let mut namesakes = Vec::new();
        for &pool in pools.values() {
            for member in pool.members.iter().map(|member| member.name.as_str()) {
                let Some(gaining) = self.added.get(member) else { continue };
                let added_to =
                    gaining.iter().find(|to| to.name != pool.name && is_one_device(member, &pool.hosts, &to.hosts));
                if let Some(&added_to) = added_to {
                    namesakes.push(Namesake { member, listed_in: pool, added_to });
                }
            }
        }
        namesakes
    }

    /// Asks the daemons which of the new members a job still has from another pool.
    async fn moves_in_use(&self, client: &Client) -> MovesInUse<'a> {
        if self.added.is_empty() {
            return MovesInUse::default();
        }
        let listed = lists::known(client.list_with_delays(true).await);
        let (locks, mut incomplete) = listed.unwrap_or_else(|error| (Vec::new(), Some(error.to_string())));
        let mut moves = Vec::new();
        for lock in &locks {
            if lock.unnamed_in_use() > 0 && self.before.get(&*lock.lock).is_some_and(|it| !it.members.is_empty()) {
                incomplete = Some(format!("too many members of {} are in use to list them", shown(&lock.lock)));
            }
            // A member has moved if a job has it from a pool that no longer lists it.
            let in_use = lock.pool.iter().flat_map(|pool| &pool.members_in_use);
            let has_moved =
                |member: &&str| self.added.contains_key(member) && !is_listed(&self.after, &lock.lock, member);
            let mut moved: Vec<&str> = in_use.map(String::as_str).filter(has_moved).collect();
            // Unlike the lock file, other daemons show a job for a moment after its end.
            if let Ok(locked) = client.members_in_use(&lock.lock, &moved).await {
                moved.retain(|member| locked.iter().any(|it| it == member));
            }
            for member in moved {
                let gaining = self.added.get(member).into_iter().flatten();
                moves.extend(gaining.map(|to| Move { member: member.to_owned(), from: lock.lock.clone(), to }));
            }
        }
        MovesInUse { moves, incomplete }
    }
}

fn by_name(all: &[NameSettings]) -> ByName<'_> {
    all.iter().map(|settings| (settings.name.as_str(), settings)).collect()
}

fn pauses_in<'a>(settings: &ByName<'a>, pool: &NameSettings, member: &str) -> &'a [Pause] {
    match settings.get(pool.name.as_str()) {
        Some(&found) => found.pauses_of(Some(member)),
        None => &[],
    }
}

fn warn_of_new_pause(pool: &NameSettings, member: &str, pause: &Pause) {
    let to = shown(&pool.name);
    match former_pool(pause) {
        Some(from) => {
            let on_hosts = on_hosts(pause);
            warn(&format!("{to} grants {member}{on_hosts} only once no job can have it from {}", shown(from)));
        }
        None => {
            let command = Target::new(&pool.name, Some(member)).command("resume", Some(&pause.reason));
            warn(&format!("{member} has moved to {to} with its pause, and stays {pause}; to end that: {command}"));
        }
    }
}

fn is_listed(pools: &ByName<'_>, pool: &str, member: &str) -> bool {
    pools.get(pool).is_some_and(|pool| has_member(pool, member))
}

pub(super) fn stem(name: &str) -> &str {
    name.split(|c: char| c.is_ascii_digit()).next().unwrap_or(name)
}

/// Whether a name looks like a list, or like a pattern that no shell has expanded.
fn looks_like_several(member: &str) -> bool {
    let is_series = member.contains(' ') && member.split_whitespace().all(|word| stem(word) == stem(member));
    is_series || member.contains(['*', '?', '{', ';', '$']) || member.ends_with(']')
}

/// Warns of labels that become the same variable. A job's environment has their keys in capitals,
/// and with `_` for punctuation.
fn warn_of_labels(pool: &NameSettings) {
    let mut variables = BTreeMap::new();
    for key in pool.members.iter().flat_map(|member| member.labels.keys()).collect::<BTreeSet<_>>() {
        let upper = pool_environment::word(key);
        if let Some(other) = variables.insert(upper.clone(), key) {
            warn(&format!(
                "the labels {other} and {key} of {} differ for --where, but both become DISTRILOCK_MEMBER_{upper}; rename one",
                shown(&pool.name)
            ));
        }
    }
}
