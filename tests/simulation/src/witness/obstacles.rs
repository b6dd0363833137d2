//! What may keep a request from being granted: a setting, other requests that leave no room, or a
//! daemon in trouble that has the name.

use kernel::host::{LEASE_US, MOUNT_POINT};
use kernel::path::At;
use kernel::thread::{NEVER, SECOND, now_us};

use super::refusals::NEWS_US_MAX;
use super::waits::POOL_TRY_US_MAX;
use super::{Record, records};
use crate::cluster::{Node, REPLY_US_MAX};
use crate::excuses::{self, Episode};
use crate::members::{self, MEMBERS};
use crate::moves::BENCH;
use crate::plan::{Fault, plan};
use crate::request::Mode;
use crate::settings::{self, Key, may_be};

/// Within this time the other daemons notice that one has died.
const NOTICE_US_MAX: u64 = 5 * SECOND;

/// The byte of a lock file that a daemon locks while it takes slots or members
/// (src/daemon/storage/ranges.rs).
const TURN_BYTE: u64 = 1 << 62;

/// For how long a daemon keeps the file of a released lock, and then needs to delete it.
fn linger_us() -> u64 {
    if plan().is_nfs { 62 * SECOND } else { 4 * SECOND }
}

/// Until when the names of a daemon stay closed whose sessions have ended with its process.
fn delay_ends_us(restart: &Episode) -> u64 {
    let delay_us = plan().delay_us_max();
    let mut ended_us = restart.began_us;
    if !matches!(restart.fault, Fault::Kill | Fault::KillWithKeeper) {
        // The process ends only when its holders have stopped, or when it has given them up.
        ended_us = restart.ended_us();
    }
    let mut until_us = ended_us.saturating_add(NOTICE_US_MAX + delay_us);
    // Daemons count the delay down only while they work.
    for other in excuses::episodes() {
        let is_meanwhile = other.began_us <= until_us && other.recovered_us() >= restart.began_us;
        if is_meanwhile && plan().lasting_fault.is_none() {
            until_us = until_us.max(other.recovered_us().saturating_add(NOTICE_US_MAX + delay_us));
        }
    }
    until_us
}

/// When the last lock delay ends that has begun so far.
pub(crate) fn delays_end_us() -> u64 {
    records(|all| {
        let mut restarts = excuses::episodes();
        restarts.retain(Episode::ends_sessions);
        let after_restarts_us = restarts.iter().map(delay_ends_us);
        let after_sessions_us = all.iter().map(Record::forgotten_us).filter(|gone_us| *gone_us != NEVER);
        after_restarts_us.chain(after_sessions_us).max().unwrap_or(0)
    })
}

/// When the last lock delay for a lost lease ends. Only the daemons that have seen the loss wait
/// for it (docs/concepts/safety.md, "The lock delay").
pub(crate) fn lease_delays_end_us() -> u64 {
    let mut outages = excuses::episodes();
    outages.retain(Episode::loses_lease);
    outages.iter().map(delay_ends_us).max().unwrap_or(0)
}

impl Record {
    /// Whether something may have stood in its way at some time from then until now.
    pub(super) fn may_be_blocked(&self, all: &[Self], since_us: u64) -> bool {
        let rivals: Vec<&Self> = self.others(all).filter(|other| self.may_yield_to(other, all, since_us)).collect();
        !self.has_room_beside(&rivals, since_us)
            || self.may_be_paused(since_us)
            || self.may_await_moved_member(since_us)
            || self.may_be_reserved(self.part.name, since_us)
            // A reservation stops its owner too while a daemon puts it in force (protocol.md).
            || self.may_see_reservation_change(self.user, since_us)
            || self.may_have_lost_its_pass(&rivals, since_us)
            || self.node.is_troubled_since(since_us)
            || self.needs_common_file() && self.node.another_may_hang_since(since_us)
            || self.others(all).any(|other| other.may_be_kept_since(all, since_us))
            || self.awaits_turn_of_hung_daemon(since_us)
            || self.may_meet_queued_request(all, since_us)
            || self.may_meet_misled_waiter(all, since_us)
            // docs/concepts/queue.md, "Limits": a waiter keeps its place during a lock delay.
            || rivals.iter().any(|other| other.is_waiting() && other.node.withholds_all_until_us() >= since_us.max(1))
    }

    /// Whether it wants slots or members, and another daemon hangs in the middle of taking some
    /// (docs/concepts/safety.md, "When a daemon is in trouble").
    fn awaits_turn_of_hung_daemon(&self, since_us: u64) -> bool {
        let file = format!("{MOUNT_POINT}/{}.lck", self.part.name);
        let taker = At::root(&file).host_that_locks(TURN_BYTE).map(Node);
        let is_other_and_hangs = |node: Node| node != self.node && node.may_hang_since(since_us);
        matches!(self.part.mode, Mode::Slots(_) | Mode::Pool) && taker.is_some_and(is_other_and_hangs)
    }

    /// Whether its daemon's clock may have ended its own reservation, which still holds a rival
    /// back at another daemon (docs/concepts/queue.md, "Limits").
    fn may_have_lost_its_pass(&self, rivals: &[&Self], since_us: u64) -> bool {
        let own = Key::Reserved(self.part.name, self.user);
        let may_have_ended_early =
            own.is_timed() && may_be(own, 1, since_us) && may_be(Key::ClockAhead(self.node), 1, since_us);
        may_have_ended_early && rivals.iter().any(|other| other.node != self.node && other.user != self.user)
    }

    /// Whether it is a try for a pool, and an earlier request at its daemon has just begun to queue
    /// behind a waiter at another one (docs/reference/protocol.md, "Pools").
    fn may_meet_queued_request(&self, all: &[Self], since_us: u64) -> bool {
        if !self.is_try() || self.part.mode != Mode::Pool {
            return false;
        }
        let is_new_here = |other: &Self| {
            other.node == self.node && other.is_waiting() && other.asked_us + POOL_TRY_US_MAX >= since_us
        };
        let waits_elsewhere = |other: &Self| {
            other.node != self.node && other.granted_us == NEVER && other.may_be_shown_since(since_us, NEWS_US_MAX)
        };
        let is_behind_one =
            |here: &Self| self.others(all).any(|other| waits_elsewhere(other) && other.may_be_ahead_of(here, all));
        self.others(all).any(|other| is_new_here(other) && is_behind_one(other))
    }

    /// Whether it is a try, and a waiter at its daemon has queued behind one that had just left
    /// another daemon (docs/concepts/queue.md, "Limits").
    fn may_meet_misled_waiter(&self, all: &[Self], since_us: u64) -> bool {
        if !self.is_try() || self.part.mode == Mode::Pool {
            return false;
        }
        let waited_here = |here: &Self| {
            here.node == self.node
                && !here.is_try()
                && here.answered_us >= since_us
                && here.may_be_there_since(since_us)
        };
        let was_in_its_way = |here: &Self, other: &Self| {
            let both_share = here.part.mode == Mode::Shared && other.part.mode == Mode::Shared;
            let is_news = other.answered_us.saturating_add(NEWS_US_MAX) >= since_us;
            other.node != self.node && !other.is_try() && !both_share && is_news && other.may_be_ahead_of(here, all)
        };
        self.others(all).any(|here| waited_here(here) && self.others(all).any(|other| was_in_its_way(here, other)))
    }

    /// Whether it needs a file that all daemons lock in turn.
    pub(super) fn needs_common_file(&self) -> bool {
        self.request.fence || self.request.sequence.is_some() || self.request.replace.is_some()
    }

    /// Whether another request may have held the name since then, or have been ahead in its queue.
    fn may_yield_to(&self, other: &Self, all: &[Self], since_us: u64) -> bool {
        // Other daemons learn late that a waiter has left. A try asks only its own, except in
        // a pool.
        let sees_old_queue = other.node != self.node && (!self.is_try() || self.part.mode == Mode::Pool);
        let lag_us = if sees_old_queue { NEWS_US_MAX } else { REPLY_US_MAX };
        if !other.may_be_shown_since(since_us, lag_us) || other.is_passed_over_since(all, since_us) {
            return false;
        }
        let only_waits = other.is_waiting() && other.request.parts.len() == 1;
        !only_waits || self.is_try() || other.may_be_ahead_of(self, all)
    }

    /// Whether it could be granted even if all of these had what they want.
    fn has_room_beside(&self, rivals: &[&Self], since_us: u64) -> bool {
        if rivals.iter().any(|other| self.excludes(other) || other.part.mode != self.part.mode) {
            return false;
        }
        let wanted = self.part.take + rivals.iter().map(|other| other.part.take).sum::<u64>();
        match self.part.mode {
            Mode::Exclusive | Mode::Shared => true,
            Mode::Slots(size) => wanted <= size,
            Mode::Pool if self.part.name == "seats" => {
                settings::possible(Key::Size, since_us).into_iter().all(|size| wanted <= size)
            }
            Mode::Pool => {
                let is_free = |member: &str| {
                    self.is_in_service(member, since_us) && !rivals.iter().any(|other| other.may_have(member))
                };
                members::can_serve(&self.part.kinds_of_members(), is_free)
            }
        }
    }

    /// Whether it has this member, or could use it.
    pub(super) fn may_have(&self, member: &str) -> bool {
        // Until its grant, a request for several names can change what it has reserved.
        let has_it = self.units.iter().any(|unit| unit == member);
        let was_waiting = self.granted_us.saturating_add(NEWS_US_MAX + super::waits::idle_us_max()) >= now_us();
        has_it || (was_waiting && self.part.kinds_of_members().iter().any(|kind| kind.can_use(member)))
    }

    /// Whether a member has certainly been in its pool, and open to it, from then until now.
    pub(super) fn is_in_service(&self, member: &str, since_us: u64) -> bool {
        let Some((member, _)) = MEMBERS.into_iter().find(|(name, _)| *name == member) else {
            // The operator leaves the spares alone.
            return self.part.name == "rigs";
        };
        let listed = if self.part.name == BENCH { Key::OnBench(member) } else { Key::HasMember(member) };
        let pauses = [Key::MemberPaused(member), Key::Failed(member), Key::Moving(member)];
        let own_reservation = Key::Reserved(member, self.user);
        settings::is_on(listed, since_us)
            && !pauses.into_iter().any(|key| may_be(key, 1, since_us))
            && !self.may_be_reserved(member, since_us)
            && settings::possible(own_reservation, since_us).windows(2).all(|pair| pair[0] == pair[1])
    }

    /// Whether its pool may have been too small for it, even without pauses.
    pub(super) fn may_not_fit(&self, since_us: u64) -> bool {
        if self.part.name == "seats" {
            return settings::possible(Key::Size, since_us).into_iter().any(|size| size < self.part.take);
        }
        let is_listed = |member: &str| match MEMBERS.into_iter().find(|(name, _)| *name == member) {
            Some((member, _)) if self.part.name == BENCH => settings::is_on(Key::OnBench(member), since_us),
            Some((member, _)) => settings::is_on(Key::HasMember(member), since_us),
            None => self.part.name == "rigs",
        };
        !members::can_serve(&self.part.kinds_of_members(), is_listed)
    }

    /// Whether a setting may have kept it waiting, so that it did not keep later requests out.
    pub(super) fn may_be_held_back(&self, since_us: u64) -> bool {
        self.may_be_reserved(self.part.name, since_us)
            || self.may_await_moved_member(since_us)
            || !self.has_room_beside(&[], since_us)
    }

    /// Whether it wants all of `rigs`, to which a member may have returned that `bench` still had
    /// in use. Nobody asks for all of `bench`.
    fn may_await_moved_member(&self, since_us: u64) -> bool {
        // A return that no daemon has confirmed may take effect after the move seemed over.
        let may_move = |member| may_be(Key::Moving(member), 1, since_us) || may_be(Key::OnBench(member), 1, since_us);
        self.part.name == "rigs" && self.part.mode == Mode::Exclusive && MEMBERS.iter().any(|it| may_move(it.0))
    }

    /// Whether its daemon, through a fault, may have kept its name closed at some time since then.
    pub(super) fn may_be_kept_since(&self, all: &[Self], since_us: u64) -> bool {
        let keeps = |episode: &Episode| {
            let is_delayed = episode.ends_sessions()
                && self.may_be_there_since(episode.began_us.saturating_sub(NEWS_US_MAX))
                && self.asked_us <= episode.ended_us()
                && delay_ends_us(episode) >= since_us;
            let is_stuck = episode.recovered_us() >= since_us
                && self.may_be_there_since(episode.began_us.saturating_sub(linger_us()))
                && !self.is_known_to_be_free(episode, all, since_us);
            // The locks of a host that is cut off are free after the lease, "and sometimes one lock
            // delay later" (docs/concepts/safety.md), even if the host is back by then.
            let is_delayed_after_lease = episode.loses_lease()
                && self.may_be_there_since(episode.began_us.saturating_sub(NEWS_US_MAX))
                && self.asked_us <= episode.began_us
                && episode.began_us + LEASE_US + NOTICE_US_MAX + plan().delay_us_max() >= since_us;
            is_delayed || is_stuck || is_delayed_after_lease
        };
        self.asked_us != NEVER && self.node.troubles_since(0).iter().any(keeps)
    }

    /// Whether it only waits at a daemon that the others must pass over.
    fn is_passed_over_since(&self, all: &[Self], since_us: u64) -> bool {
        self.node.troubles_since(since_us).iter().any(|episode| self.is_known_to_be_free(episode, all, since_us))
    }

    /// Whether its daemon has been unable to act from then until now, and certainly has not had the
    /// name locked in that time.
    fn is_known_to_be_free(&self, episode: &Episode, all: &[Self], since_us: u64) -> bool {
        if episode.began_us > since_us || episode.ended_us() <= now_us() || plan().lasting_fault.is_none() {
            return false;
        }
        let delay_us = plan().delay_us_max() + NOTICE_US_MAX;
        match episode.fault {
            Fault::KillWithKeeper => episode.began_us + delay_us < since_us,
            Fault::Outage if plan().is_nfs && episode.began_us + LEASE_US + delay_us < since_us => true,
            // Somebody else has had the whole name meanwhile.
            Fault::Stall | Fault::Outage => self.others(all).any(|other| {
                let has_worked = other.work_began_us <= since_us && other.work_ended_us >= episode.began_us;
                other.node != self.node && other.part.mode == Mode::Exclusive && has_worked
            }),
            _ => false,
        }
    }
}
