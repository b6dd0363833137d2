//! No waiter is overtaken, except as docs/concepts/queue.md allows. The times are those of
//! docs/internals/mechanisms.md, "The order of the queue".

use kernel::thread::{MS, SECOND, now_us};

use super::{Record, cycles, waits};
use crate::cluster::{self, REPLY_US_MAX};
use crate::members::MEMBERS;
use crate::plan::plan;
use crate::request::Mode;
use crate::settings::{self, Key, may_be, reservations};
use crate::trace::count;

/// By how much a step of priority moves a request.
const PRIORITY_US: i64 = 600 * SECOND.cast_signed();

/// For how long the place of a replaced waiter is passed on (docs/concepts/queue.md, "Limits").
const INHERITED_US_MAX: u64 = 3 * SECOND;

/// In a pool with more members, the order rests on equal settings (the same page).
const SMALL_POOL_MAX: u64 = 64;

impl Record {
    /// Requests that come within this time of each other may swap places.
    pub(super) fn swap_us_max(&self, other: &Self) -> u64 {
        if plan().is_nfs && self.node != other.node {
            return 1400 * MS;
        }
        // A busy machine delays each daemon's threads on top of that.
        let busy_us = if plan().preempt_one_in > 0 { 20 * MS } else { 0 };
        // Daemons compare arrivals in whole milliseconds.
        10 * MS + MS + busy_us
    }

    /// The place of a request with its priority that comes at this time.
    fn rank_us(&self, arrival_us: u64) -> i64 {
        arrival_us.min(now_us()).cast_signed() - self.request.priority * PRIORITY_US
    }

    /// The earliest arrival that it may count with. It takes the place of those that it replaces
    /// for any of its names, and they may have taken that of others.
    fn earliest_place_us(&self, all: &[Self]) -> u64 {
        let mut chain: Vec<&Self> = self.id.parts(all).collect();
        let mut done = 0;
        while let Some(record) = chain.get(done).copied() {
            done += 1;
            let since_us = record.asked_us.saturating_sub(INHERITED_US_MAX);
            for other in record.others(all).filter(|other| record.may_replace(other)) {
                if other.may_be_there_since(since_us) && chain.iter().all(|known| known.id != other.id) {
                    chain.extend(other.id.parts(all));
                }
            }
        }
        chain.iter().map(|record| record.asked_us).min().unwrap_or(self.asked_us)
    }

    /// A request for several names queues for each one only once it has those before it.
    fn is_first_name(&self) -> bool {
        self.request.parts.iter().all(|part| part.name >= self.part.name)
    }

    /// Whether it may stand before this waiter in the queue.
    pub(super) fn may_be_ahead_of(&self, waiter: &Self, all: &[Self]) -> bool {
        let arrived_us = if waiter.is_first_name() { waiter.node.caught_up_us(waiter.asked_us) } else { now_us() };
        let latest_rank_us = waiter.rank_us(arrived_us) + self.swap_us_max(waiter).cast_signed();
        self.rank_us(self.earliest_place_us(all)) <= latest_rank_us
            || self.may_join_its_job(all)
            || waiter.may_stand_back(all)
    }

    /// Whether a setting may have taken it out of the queue for a while.
    fn may_stand_back(&self, all: &[Self]) -> bool {
        let since_us = self.asked_us;
        if self.request.parts.len() > 1 || self.is_verified() {
            // It gives back what it has reserved if a name is paused, or a pool has changed.
            let is_open = |part: &Self| !part.may_be_paused(since_us) && !part.may_be_held_back(since_us);
            if !self.id.parts(all).all(is_open) {
                return true;
            }
        }
        // A timed pause may be over at another daemon, and not at its own.
        let clocks_differ = cluster::nodes().into_iter().any(|node| may_be(Key::ClockAhead(node), 1, since_us));
        let may_be_reserved = reservations(self.part.name).into_iter().any(|key| may_be(key, 1, since_us));
        self.may_be_held_back(since_us) || (clocks_differ && (may_be_reserved || self.may_be_paused(since_us)))
    }

    /// Its wait ends now. Checks who was granted the name meanwhile.
    pub(super) fn check_order(&self, all: &[Self]) {
        // The others continue without a daemon that does not keep its page of the queue up to date.
        if self.is_try() || !self.is_first_name() || self.node.is_troubled_since(self.asked_us) {
            return;
        }
        for other in self.others(all).filter(|other| other.is_granted() && self.has_waited_beyond(other)) {
            // docs/concepts/queue.md: `run -n` can overtake waiters at other daemons, except in
            // a pool. There it can if its daemon does not know the job around it.
            let asks_queue = other.part.mode == Mode::Pool && !other.may_have_unknown_outer(all);
            let is_foreign_try = other.is_try() && other.node != self.node && !asks_queue;
            // A daemon that cannot read the queue lets its waiters compete.
            let is_blind = other.node != self.node && other.node.is_troubled_since(self.asked_us);
            // Daemons learn of a reservation at different times, and then let its owner go first.
            let is_new_owner = other.node != self.node && self.may_see_reservation_change(other.user, self.asked_us);
            if is_foreign_try || is_blind || is_new_owner || self.may_await_hung_daemon(other, all) {
                continue;
            }
            if self.may_have_given_back_before(other) || self.may_be_in_other_buckets(other) {
                continue;
            }
            count(if self.excludes(other) { "checks of the order" } else { "checks of the order within a pool" });
            let may_go_first = other.may_be_ahead_of(self, all) || other.may_have_ended_a_cycle(self, all);
            assert!(may_go_first, "order: {other} overtook {self}");
        }
    }

    /// Whether it is an inner reader that may have taken the place before a writer, and so before
    /// this waiter (docs/reference/scripts.md, "A run in a run").
    fn may_have_ended_a_cycle(&self, waiter: &Self, all: &[Self]) -> bool {
        count("readers that have passed a writer");
        let is_outer_here = all.iter().any(|it| self.outer.as_ref() == Some(&it.job) && it.node == self.node);
        let may_be_passed = |writer: &Self| {
            writer.node == self.node
                && writer.part.mode != Mode::Shared
                && writer.request.priority <= self.request.priority
                && writer.request.wait_ms.is_none()
                && writer.may_be_there_since(self.asked_us)
                && (writer.id == waiter.id || writer.may_be_ahead_of(waiter, all))
        };
        self.part.mode == Mode::Shared
            && self.request.wait_ms.is_none()
            && is_outer_here
            && self.others(all).any(may_be_passed)
            && cycles::may_be_on_cycle(self, all)
    }

    /// Whether the job around it is at another daemon, or had ended when this request was granted.
    fn may_have_unknown_outer(&self, all: &[Self]) -> bool {
        let Some(outer) = &self.outer else { return false };
        let mut of_outer = all.iter().filter(|record| record.job == *outer);
        of_outer.any(|record| record.node != self.node || record.session_ended_us <= self.granted_us)
    }

    /// The earliest time at which its daemon can have taken its name for it. A request for several
    /// names has the first of them long before its grant.
    fn taken_after_us(&self) -> u64 {
        if self.request.parts.len() > 1 { self.asked_us } else { self.decided_after_us }
    }

    /// Whether it wants several names, and its part of a pool may have changed under it before
    /// the other request was granted (docs/concepts/queue.md, "Limits").
    fn may_have_given_back_before(&self, other: &Self) -> bool {
        if self.request.parts.len() == 1 || self.part.mode != Mode::Pool {
            return false;
        }
        let is_changed = |key: Key| settings::may_change_between(key, self.asked_us, other.granted_us);
        if self.part.name == "seats" {
            return is_changed(Key::Size);
        }
        let kinds = self.part.kinds_of_members();
        let mut usable = MEMBERS.into_iter().filter(|(member, _)| kinds.iter().any(|kind| kind.can_use(member)));
        usable.any(|(member, _)| settings::of_member(member).any(is_changed))
    }

    /// Whether the pool is large, and the two daemons may have differed about its members when the
    /// other request was granted (docs/concepts/queue.md, "Limits").
    fn may_be_in_other_buckets(&self, other: &Self) -> bool {
        let is_large = self.part.name == "rigs" && plan().spares + MEMBERS.len() as u64 > SMALL_POOL_MAX;
        if !is_large || other.node == self.node || self.excludes(other) {
            return false;
        }
        let since_us = other.decided_after_us.saturating_sub(self.swap_us_max(other));
        let clocks_differ = [self.node, other.node].into_iter().any(|node| may_be(Key::ClockAhead(node), 1, since_us));
        let may_differ = |key: Key| {
            let may_end_early = clocks_differ && key.is_timed() && may_be(key, 1, since_us);
            may_end_early || settings::may_change_between(key, since_us, other.granted_us)
        };
        MEMBERS.into_iter().any(|(member, _)| settings::of_member(member).any(may_differ))
    }

    /// Whether its daemon may still have waited for one that hangs or cannot write its page, when
    /// that of the other request had passed it over already (docs/concepts/queue.md, "Limits").
    fn may_await_hung_daemon(&self, other: &Self, all: &[Self]) -> bool {
        // Only a fault that had an effect when the other request went first explains that.
        let since_us = self.asked_us.max(other.taken_after_us().saturating_sub(waits::passed_over_us_max()));
        let is_ahead_and_hangs = |third: &Self| {
            let may_be_silent = third.node.may_miss_heartbeat_between(since_us, other.granted_us);
            let is_ahead = third.asked_us < self.asked_us || third.request.priority > self.request.priority;
            may_be_silent && is_ahead && third.may_be_shown_since(self.asked_us, 0)
        };
        // Its daemon begins to wait when both have come, and nobody is ahead of the hung one.
        let may_be_awaited = |third: &Self| {
            let may_be_ahead = |it: &&Self| {
                it.asked_us < third.asked_us + third.swap_us_max(it) || it.request.priority > third.request.priority
            };
            let mut ahead: Vec<&Self> = third.others(all).filter(may_be_ahead).collect();
            ahead.sort_by_key(|it| it.asked_us);
            let mut since_us = self.asked_us.max(third.asked_us);
            for it in ahead {
                // One that comes after the hung daemon was passed over does not renew the wait.
                let has_come_in_time = it.asked_us < since_us + waits::passed_over_us_max();
                if has_come_in_time && it.answered_us < other.taken_after_us() {
                    since_us = since_us.max(it.answered_us);
                }
            }
            (third.asked_us..since_us + waits::passed_over_us_max()).contains(&other.taken_after_us())
        };
        other.node != self.node && self.others(all).any(|third| is_ahead_and_hangs(third) && may_be_awaited(third))
    }

    /// Whether another request was granted what this one wants, while it was known to wait.
    fn has_waited_beyond(&self, other: &Self) -> bool {
        let decided_after_us = other.taken_after_us();
        if decided_after_us < self.asked_us + self.swap_us_max(other) {
            return false;
        }
        if self.excludes(other) {
            // A refusal may have been on its way.
            return self.is_granted() || other.granted_us + REPLY_US_MAX < now_us();
        }
        // If there was room for both, this one may just have been slower.
        let has_gone_on_waiting = self.request.parts.len() == 1 && other.granted_us + waits::idle_us_max() < now_us();
        let kinds = self.part.kinds_of_members();
        let known_us = decided_after_us.saturating_sub(self.swap_us_max(other));
        let is_of_use = |unit: &serde_json::Value| match unit.as_str() {
            // docs/concepts/queue.md, "Limits": a member that has just come into service goes to
            // a waiter whose daemon knows of that.
            Some(member) => kinds.iter().any(|kind| kind.can_use(member)) && self.is_in_service(member, known_us),
            None => true,
        };
        has_gone_on_waiting && self.part.mode == other.part.mode && other.units.iter().any(is_of_use)
    }
}
