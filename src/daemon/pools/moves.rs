//! [`Moves`]: keeps a member that moves to another pool from having two jobs (decision 52).
//!
//! Each pool locks its members in a file of its own, so the new pool cannot see the old job. The
//! member therefore arrives with a pause, which ends when a daemon has found it free in its former
//! pool. While the settings are edited, these pauses are kept apart here.
//!
//! For example, the member `a` is removed from the pool `old`. That makes a [`Departure`], which a
//! daemon checks until it has a [`Finding`] that no job holds `a` through `old`:
//!
//! - If the pool `new` gains `a` now, or while the departure lasts, an [`Arrival`] pauses `a` in
//!   `new` at that change. If `a` is found in use, the pause stays. If it is found free, the
//!   departure and the arrival are removed.
//! - If `new` has listed `a` all along, the change notes `new` in [`Departure::also_in`], and `new`
//!   goes on granting. If `a` is found in use, an arrival pauses it in `new`. If it is found free,
//!   the departure is removed.
//!
//! A name such as `gpu1` may be another device on each host. Its pause begins for all hosts, and
//! lets the others pass once the job's daemon has recorded the job's host ([`Departure::held_on`]).
//! If a pool has listed such a name all along, and may be another host's, `namesakes` pauses it.
//!
//! For each change, `write` takes the moves out of the settings ([`Moves::take_from`]), updates
//! them, and puts them back ([`Moves::put_into`]).

use std::collections::{BTreeMap, BTreeSet};

use super::departures::{Departure, Finding};
use super::edit::EndedByAuthor;
use super::names::{Names, is_listed, sort_pauses};
use super::namesakes;
use crate::base::omit::is_omitted;
use crate::daemon::locks::Locks;
use crate::pool_rules::host_list::may_have_common_host;
use crate::pool_rules::moved_member::{self, PauseKind, hosts_other_than, is_move, may_be_move, may_be_one_device};
use distrilock_protocol::v1::{NameSettings, Pause};

/// A member that is paused in `pool`, because a job may still hold it through `former_pool`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Arrival {
    pub(super) former_pool: String,
    pub(super) member: String,
    pub(super) pool: String,
}

/// The pools that have gained a member in one change, by the member's name.
pub(super) type Gains<'a> = BTreeMap<&'a str, Vec<&'a NameSettings>>;

/// The members that have left their pools, and those that are paused in other pools for that.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Moves {
    pub(super) departures: Vec<Departure>,
    /// Each with the time at which its pause began, in milliseconds since 1970.
    pub(super) arrivals: BTreeMap<Arrival, u64>,
}

impl Moves {
    pub(super) fn new(names: &Names, departures: Vec<Departure>, revision: u64) -> Self {
        let mut arrivals = BTreeMap::new();
        for settings in names.values() {
            for pause in &settings.pauses {
                if let Some(arrival) = Arrival::from_pause(&settings.name, pause) {
                    arrivals.insert(arrival, pause.since_unix_ms);
                }
            }
        }
        let mut moves = Self { departures, arrivals };
        moves.recover_departures(revision);
        moves
    }

    /// Like [`Self::new`], but also takes the pauses of moves out of the settings.
    pub(super) fn take_from(names: &mut Names, departures: Vec<Departure>, revision: u64) -> Self {
        let moves = Self::new(names, departures, revision);
        for settings in names.values_mut() {
            settings.pauses.retain(|pause| moved_member::former_pool(pause).is_none());
        }
        moves
    }

    /// Puts the pauses of moves into the settings, one for each arrival.
    pub(super) fn put_into(&self, names: &mut Names) {
        let mut paused = BTreeSet::new();
        let of_one_host = self.arrivals_of_one_host(names);
        // A request has only one identity, so all pauses of a pool keep out the same hosts.
        let mut busy_hosts = BTreeMap::<&str, BTreeSet<&str>>::new();
        for (arrival, host) in &of_one_host {
            busy_hosts.entry(&arrival.pool).or_default().insert(host);
        }
        for (arrival, since_ms) in &self.arrivals {
            if let Some(settings) = names.get_mut(&arrival.pool) {
                let mut pause = arrival.pause(*since_ms);
                if of_one_host.contains_key(arrival) {
                    pause.allow.extend(busy_hosts.get(arrival.pool.as_str()).and_then(hosts_other_than));
                }
                settings.pauses.push(pause);
                paused.insert(&arrival.pool);
            }
        }
        for settings in names.values_mut().filter(|settings| paused.contains(&settings.name)) {
            sort_pauses(&mut settings.pauses);
        }
    }

    /// The arrivals that concern only the host of the job that has the member, each with that host.
    fn arrivals_of_one_host(&self, names: &Names) -> BTreeMap<&Arrival, &str> {
        let mut located = BTreeMap::new();
        for departure in &self.departures {
            for (member, host) in &departure.held_on {
                located.insert((&departure.pool, member), (departure, host.as_str()));
            }
        }
        let mut found = BTreeMap::new();
        for arrival in self.arrivals.keys() {
            if let Some(&(departure, host)) = located.get(&(&arrival.former_pool, &arrival.member))
                && let Some(pool) = names.get(&arrival.pool)
                && !is_move(&arrival.member, &departure.hosts, &pool.hosts)
            {
                found.insert(arrival, host);
            }
        }
        found
    }

    /// The departures that this daemon has to check: those on which it depends whether another pool
    /// may grant a member, and those for which it knows the host of a job that is not recorded yet.
    pub(super) fn to_check(&self, locks: &Locks) -> Vec<&Departure> {
        let waiting: BTreeSet<(&String, &String)> =
            self.arrivals.keys().map(|arrival| (&arrival.former_pool, &arrival.member)).collect();
        let is_awaited = |departure: &Departure| {
            let has_arrived = |member| waiting.contains(&(&departure.pool, member));
            // The pauses of namesakes last as long as `held_on`.
            !departure.also_in.is_empty() || !departure.held_on.is_empty() || departure.members.iter().any(has_arrived)
        };
        self.departures.iter().filter(|it| is_awaited(it) || !it.unrecorded_hosts(locks).is_empty()).collect()
    }

    /// Whether both have the same pauses, lifts and hosts, and as many members in `also_in`. If
    /// so, and the settings are otherwise the same, a change from one to the other is not worth a
    /// write. Counting is enough, since `also_in` only shrinks unless a pool loses a member. A
    /// departure that was found free may thus stay stored, and a later change checks it again.
    pub(super) fn has_same_effect(&self, other: &Self) -> bool {
        let unchecked = |moves: &Self| moves.departures.iter().map(|it| it.also_in.len()).sum::<usize>();
        self.arrivals == other.arrivals
            && unchecked(self) == unchecked(other)
            && self.held_on().eq(other.held_on())
            && self.lifted_in().eq(other.lifted_in())
    }

    fn lifted_in(&self) -> impl Iterator<Item = (&String, &BTreeSet<String>)> {
        self.departures.iter().flat_map(|departure| &departure.lifted_in)
    }

    fn held_on(&self) -> impl Iterator<Item = (&String, &String)> {
        self.departures.iter().flat_map(|departure| &departure.held_on)
    }

    /// Ends the pauses of members that were found free, and pauses those in use where other pools
    /// have listed them all along.
    pub(super) fn apply_findings(&mut self, findings: &[Finding], now_unix_ms: u64) {
        let findings: BTreeMap<_, _> = findings.iter().map(|it| ((it.pool.as_str(), it.revision), it)).collect();
        for departure in &mut self.departures {
            // A finding counts only for the departure of its own revision. If a member has returned
            // to the pool and left again since, another job may have got it in between.
            let Some(finding) = findings.get(&(departure.pool.as_str(), departure.revision)) else { continue };
            departure.members.retain(|member| finding.in_use.contains(member));
            departure.held_on.extend(finding.held_on.clone());
            // All of `also_in` become arrivals. `drop_settled` removes those of the free members.
            for (member, pools) in std::mem::take(&mut departure.also_in) {
                for pool in pools {
                    let arrival = Arrival { former_pool: departure.pool.clone(), member: member.clone(), pool };
                    self.arrivals.entry(arrival).or_insert(now_unix_ms);
                }
            }
        }
        self.drop_settled();
    }

    /// Records the members that leave their pools in the change to `revision`, and pauses those
    /// that arrive in others.
    pub(super) fn record_change(&mut self, old: &Names, new: &Names, revision: u64, now_unix_ms: u64) {
        if is_omitted("moved-member") {
            return;
        }
        // A pool that has its member back keeps a second job out by its own file. The member's
        // arrivals in other pools end too: while two pools list it, each grants it (decision 52).
        for departure in &mut self.departures {
            departure.members.retain(|member| !is_listed(new, &departure.pool, member));
            departure.also_in.retain(|member, _| departure.members.contains(member));
        }
        self.add_departures(old, new, revision);
        self.add_arrivals(old, new, now_unix_ms);
        // A member that has left its new pool too needs no pause there.
        self.arrivals.retain(|arrival, _| is_listed(new, &arrival.pool, &arrival.member));
        self.drop_arrivals_of_other_hosts(new);
        self.drop_settled();
    }

    /// Drops each arrival that concerns only a host which its pool does not admit anyway.
    fn drop_arrivals_of_other_hosts(&mut self, names: &Names) {
        let mut needless = Vec::new();
        for (arrival, host) in self.arrivals_of_one_host(names) {
            if names.get(&arrival.pool).is_some_and(|pool| !may_have_common_host(&[host.to_owned()], &pool.hosts)) {
                needless.push(arrival.clone());
            }
        }
        for arrival in &needless {
            self.arrivals.remove(arrival);
        }
    }

    /// Pauses each member that a pool gains, if it may be the same device as that of a departure.
    fn add_arrivals(&mut self, old: &Names, new: &Names, now_unix_ms: u64) {
        let gains = gains(old, new);
        for departure in &self.departures {
            for member in &departure.members {
                let gaining = gains.get(member.as_str()).into_iter().flatten();
                for pool in gaining.filter(|pool| may_be_move(member, &departure.hosts, &pool.hosts)) {
                    let former_pool = departure.pool.clone();
                    let arrival = Arrival { former_pool, member: member.clone(), pool: pool.name.clone() };
                    self.arrivals.insert(arrival, now_unix_ms);
                }
            }
        }
    }

    /// Ends the pauses that an administrator has lifted by their exact reason. A plain `resume`
    /// means the pause of a broken device, and must not let a second job in.
    pub(super) fn lift(&mut self, names: &Names, ended: &EndedByAuthor) {
        namesakes::record_lifts(&mut self.departures, names, ended);
        self.arrivals.retain(|arrival, since_ms| !ended.lifts(&arrival.pool, &arrival.pause(*since_ms)));
    }

    fn add_departures(&mut self, old: &Names, new: &Names, revision: u64) {
        let mut departures = Vec::new();
        // For each member that has left any pool, its indexes in `departures`.
        let mut left = BTreeMap::<&str, Vec<usize>>::new();
        for pool in old.values() {
            let mut members = BTreeSet::new();
            for member in pool.members.iter().filter(|member| !is_listed(new, &pool.name, &member.name)) {
                members.insert(member.name.clone());
                left.entry(&member.name).or_default().push(departures.len());
            }
            if !members.is_empty() {
                let hosts = pool.hosts.clone();
                departures.push(Departure {
                    pool: pool.name.clone(),
                    revision,
                    hosts,
                    members,
                    also_in: BTreeMap::new(),
                    held_on: BTreeMap::new(),
                    lifted_in: BTreeMap::new(),
                });
            }
        }
        if departures.is_empty() {
            return;
        }
        // Fill in `also_in`: somebody may have added the member to its new pool first.
        for pool in new.values() {
            for member in &pool.members {
                for index in left.get(member.name.as_str()).into_iter().flatten() {
                    let departure = &mut departures[*index];
                    let was_listed = is_listed(old, &pool.name, &member.name);
                    if was_listed && may_be_one_device(&member.name, &departure.hosts, &pool.hosts) {
                        departure.also_in.entry(member.name.clone()).or_default().push(pool.name.clone());
                    }
                }
            }
        }
        self.departures.append(&mut departures);
    }

    /// Adds a departure at `revision` for each arrival that has none. Daemons of earlier releases
    /// keep the pauses when they write, but drop the departures.
    ///
    /// The true revision is unknown, and a later one only asks for a later confirmation. The former
    /// pool's hosts are unknown too, so it counts as having admitted all.
    fn recover_departures(&mut self, revision: u64) {
        let departed = departed(&self.departures);
        let mut lost = BTreeMap::<String, BTreeSet<String>>::new();
        for Arrival { former_pool, member, .. } in self.arrivals.keys() {
            if !departed.contains(&(former_pool, member)) {
                lost.entry(former_pool.clone()).or_default().insert(member.clone());
            }
        }
        for (pool, members) in lost {
            match self.departures.iter_mut().find(|it| it.pool == pool && it.revision == revision) {
                Some(departure) => departure.members.extend(members),
                None => {
                    self.departures.push(Departure {
                        pool,
                        revision,
                        hosts: Vec::new(),
                        members,
                        also_in: BTreeMap::new(),
                        held_on: BTreeMap::new(),
                        lifted_in: BTreeMap::new(),
                    });
                }
            }
        }
    }

    fn drop_settled(&mut self) {
        self.departures.retain(|departure| !departure.members.is_empty());
        for departure in &mut self.departures {
            departure.held_on.retain(|member, _| departure.members.contains(member));
            departure.lifted_in.retain(|member, _| departure.members.contains(member));
        }
        let departed = departed(&self.departures);
        self.arrivals.retain(|arrival, _| departed.contains(&(&arrival.former_pool, &arrival.member)));
    }
}

impl Arrival {
    fn from_pause(pool: &str, pause: &Pause) -> Option<Self> {
        let PauseKind::Moved { from } = PauseKind::parse(pause) else { return None };
        Some(Self { former_pool: from.to_owned(), member: pause.member.clone()?, pool: pool.to_owned() })
    }

    fn pause(&self, since_unix_ms: u64) -> Pause {
        moved_member::pause(&self.member, &self.former_pool, since_unix_ms)
    }
}

pub(super) fn gains<'a>(old: &Names, new: &'a Names) -> Gains<'a> {
    let mut gains = Gains::new();
    for pool in new.values() {
        let before = old.get(&pool.name);
        for member in &pool.members {
            if before.and_then(|before| before.member(&member.name)).is_none() {
                gains.entry(&member.name).or_default().push(pool);
            }
        }
    }
    gains
}

fn departed(departures: &[Departure]) -> BTreeSet<(&String, &String)> {
    departures.iter().flat_map(|it| it.members.iter().map(move |member| (&it.pool, member))).collect()
}
