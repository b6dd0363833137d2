//! Daemons start, take the real steps for one name, and are killed with their keepers at every
//! point, in every interleaving. Work must not overlap, and a name that no dead daemon has listed
//! must not be withheld.
//!
//! Time is modelled by what it guarantees: a delay ends only after the work has stopped, and a
//! newcomer's wait only after nobody believes any more that it is alone.

use super::Step;
use crate::model::explore;

/// What a daemon locks. A member of a pool is a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Claim {
    Exclusive,
    Shared,
    Slot(u8),
}

impl Claim {
    fn excludes(self, other: Self) -> bool {
        match (self, other) {
            (Self::Shared, Self::Shared) => false,
            (Self::Slot(one), Self::Slot(other)) => one == other,
            _ => true,
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Life {
    #[default]
    Absent,
    Joining,
    Serving,
    Killed,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Daemon {
    life: Life,
    has_liveness_lock: bool,
    has_file_lock: bool,
    is_listed: bool,
    believes_alone: bool,
    works: bool,
    step: Option<Step>,
    /// One bit for each peer that is yet to be checked, once the roster has been read.
    peers: Option<u8>,
}

/// A precaution that is left out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Omission {
    Listing,
    NewcomersWait,
    /// The liveness lock may outlast the file's, as an OFD lock would.
    OrderOfDeath,
}

#[derive(Clone, Copy, Debug)]
enum Action {
    Join,
    Serve,
    AloneExpires,
    Lock,
    Step,
    StopWork,
    Unlock,
    Unlist,
    Kill,
    LoseLivenessLock,
    DelayEnds,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct World {
    daemons: [Daemon; 3],
    claims: [Claim; 3],
    omission: Option<Omission>,
}

impl World {
    fn others(&self, at: usize) -> impl Iterator<Item = (usize, &Daemon)> {
        self.daemons.iter().enumerate().filter(move |(other, _)| *other != at)
    }

    fn rivals(&self, at: usize) -> impl Iterator<Item = &Daemon> {
        self.others(at).filter(move |(other, _)| self.claims[at].excludes(self.claims[*other])).map(|(_, it)| it)
    }

    fn actions_of(&self, at: usize) -> impl Iterator<Item = (usize, Action)> {
        let (it, omits) = (self.daemons[at], |omission| self.omission == Some(omission));
        let (serves, is_killed) = (it.life == Life::Serving, it.life == Life::Killed);
        let has_waited = omits(Omission::NewcomersWait) || self.others(at).all(|(_, other)| !other.believes_alone);
        let is_released = serves && it.step.is_none() && !it.works;
        let is_closed = is_killed && (!it.has_liveness_lock || omits(Omission::OrderOfDeath));
        let possible = [
            (Action::Join, it.life == Life::Absent),
            (Action::Serve, it.life == Life::Joining && has_waited),
            (Action::AloneExpires, it.believes_alone),
            (Action::Lock, serves && !it.has_file_lock && self.rivals(at).all(|rival| !rival.has_file_lock)),
            (Action::Step, it.step.is_some()),
            (Action::StopWork, it.works),
            (Action::Unlock, it.has_file_lock && (is_released || is_closed)),
            (Action::Unlist, serves && it.is_listed && (!it.has_file_lock || it.step == Some(Step::List))),
            (Action::Kill, serves || it.life == Life::Joining),
            (Action::LoseLivenessLock, is_killed && it.has_liveness_lock),
            (Action::DelayEnds, is_killed && !it.has_liveness_lock && !it.has_file_lock && !it.works),
        ];
        possible.into_iter().filter_map(move |(action, is_possible)| is_possible.then_some((at, action)))
    }

    fn act(&mut self, at: usize, action: Action) {
        let mut it = self.daemons[at];
        match action {
            Action::Join => (it.life, it.has_liveness_lock) = (Life::Joining, true),
            Action::Serve => it.life = Life::Serving,
            Action::AloneExpires => it.believes_alone = false,
            Action::Lock => (it.has_file_lock, it.step) = (true, Some(Step::FIRST)),
            Action::Step => it = self.stepped(at),
            Action::StopWork => it.works = false,
            Action::Unlock => it.has_file_lock = false,
            Action::Unlist => it.is_listed = false,
            Action::Kill => it = Daemon { life: Life::Killed, step: None, peers: None, believes_alone: false, ..it },
            Action::LoseLivenessLock => it.has_liveness_lock = false,
            Action::DelayEnds => it = Daemon::default(),
        }
        self.daemons[at] = it;
    }

    fn stepped(&self, at: usize) -> Daemon {
        let mut it = self.daemons[at];
        let step = it.step.unwrap();
        let peer = |peers: Option<u8>| self.daemons[peers.unwrap().trailing_zeros() as usize];
        let yes = match step {
            Step::List => {
                it.is_listed = self.omission != Some(Omission::Listing);
                true
            }
            Step::IsAlone => {
                it.believes_alone |= self.others(at).all(|(_, other)| other.life == Life::Absent);
                it.believes_alone
            }
            Step::NextPeer => {
                let read = || self.others(at).map(|(other, daemon)| u8::from(daemon.is_listed) << other).sum();
                it.peers = Some(it.peers.map_or_else(read, |peers| peers & (peers - 1)));
                it.peers != Some(0)
            }
            Step::IsAlive => peer(it.peers).has_liveness_lock,
            Step::IsDelayed => peer(it.peers).is_listed && !peer(it.peers).has_liveness_lock,
            Step::Grant | Step::Withhold => {
                return Daemon { works: step == Step::Grant, step: None, peers: None, ..it };
            }
        };
        let has_cause = self.daemons.iter().any(|daemon| daemon.life == Life::Killed && daemon.is_listed);
        let next = if yes { step.after_yes() } else { step.after_no() };
        assert!(next != Step::Withhold || has_cause, "the name is withheld for nothing");
        Daemon { step: Some(next), ..it }
    }
}

fn states(claims: [Claim; 3], omission: Option<Omission>) -> usize {
    explore(
        World { daemons: Default::default(), claims, omission },
        |world| (0..3).flat_map(|at| world.actions_of(at)).collect(),
        |world, (at, action)| world.act(*at, *action),
        |world| assert!(!(0..3).any(|at| world.daemons[at].works && world.rivals(at).any(|rival| rival.works))),
    )
}

/// Exclusive holders, shared ones and those of slots never work beside a dead daemon's holder.
#[test]
fn work_does_not_overlap_after_a_kill() {
    use Claim::{Exclusive, Shared, Slot};
    for claims in [[Exclusive; 3], [Shared, Shared, Exclusive], [Slot(0), Slot(1), Slot(0)], [Slot(0), Slot(1), Shared]]
    {
        assert!(states(claims, None) > 1000);
    }
}

/// The model finds an overlap if any precaution is left out.
#[test]
fn each_precaution_is_needed() {
    for omission in [Omission::Listing, Omission::NewcomersWait, Omission::OrderOfDeath] {
        assert!(std::panic::catch_unwind(|| states([Claim::Exclusive; 3], Some(omission))).is_err(), "{omission:?}");
    }
}
