//! Checks a grant when the daemon sends it, and the work when the job begins it. No fault excuses
//! an overlap.

use kernel::thread::{NEVER, now_us};
use serde_json::Value;

use super::Record;
use crate::cluster::{self, REPLY_US_MAX};
use crate::excuses;
use crate::members;
use crate::moves::BENCH;
use crate::request::Mode;
use crate::settings::{self, Key, may_be};
use crate::trace::count;

impl Record {
    /// Records a grant, and checks that it is what was asked for.
    pub(super) fn accept(&mut self, grant: &Value) {
        let list = |field: &str| grant[field].as_array().cloned().unwrap_or_default().into_iter();
        let number = |value: &Value| value.as_u64().expect("slots are numbers");
        let ranges = list("ranges").flat_map(|range| number(&range[0])..number(&range[0]) + number(&range[1]));
        let members: Vec<Value> = list("members").collect();
        let kinds = self.part.kinds_of_members();
        assert!(members::are_as_selected(&kinds, &members), "selection: {self} wants {kinds:?}, and got {grant}");
        if kinds.len() > 1 {
            count("grants of several kinds");
        }
        if kinds.iter().any(|kind| !kind.among.is_empty() || !kind.except.is_empty()) {
            count("grants by name");
        }
        self.units = match self.part.mode {
            Mode::Exclusive | Mode::Shared => Vec::new(),
            Mode::Slots(_) if self.part.take == 1 => vec![grant["slot"].clone()],
            Mode::Slots(_) => list("taken").collect(),
            Mode::Pool => ranges.map(Value::from).chain(members.iter().map(|member| member["name"].clone())).collect(),
        };
        self.granted_us = now_us();
        self.decided_after_us = self.node.decided_after_us().max(self.asked_us);
        self.fence = grant["fence"].as_u64();
        let has_units = matches!(self.part.mode, Mode::Slots(_) | Mode::Pool);
        let is_whole = !has_units || self.units.len() as u64 == self.part.take;
        let is_as_asked = is_whole && grant["lock"] == self.part.name && self.fence.is_some() == self.request.fence;
        assert!(is_as_asked, "selection: {self} got {grant}");
    }

    /// Nothing is granted against a setting that is in force at its daemon.
    pub(super) fn check_grant(&self, all: &[Self]) {
        if self.request.parts.iter().filter(|part| part.mode == Mode::Pool).count() > 1 {
            count("grants of several pools");
        }
        if !excuses::is_calm_since(now_us()) && !self.node.is_troubled_since(now_us()) {
            count("grants beside a troubled daemon");
        }
        let name = self.part.name;
        // docs/reference/protocol.md: a pause admits a session that joins the hold of an enclosing
        // one.
        if !self.may_join_its_job(all) {
            self.check_not_passed(Key::Paused(name));
            self.check_not_passed(Key::Paused("*"));
            self.check_reservations(name);
        }
        for member in self.rigs() {
            self.check_not_passed(Key::MemberPaused(member));
            self.check_reservations(member);
            let listed = if name == BENCH { Key::OnBench(member) } else { Key::HasMember(member) };
            assert!(self.may_have_followed(listed, 1), "members: {self} got the removed {member}");
        }
        let is_unlisted = self.node == cluster::nodes()[0] && !self.may_have_followed(Key::Restricted(name), 0);
        assert!(!is_unlisted, "hosts: {self} was granted on a host that is not listed");
    }

    fn may_have_followed(&self, key: Key, value: u64) -> bool {
        settings::possible_at(self.node, key, self.decided_after_us).contains(&value)
    }

    fn check_not_passed(&self, pause: Key) {
        // docs/concepts/safety.md: a timed pause ends by each daemon's own clock.
        let may_seem_over = pause.is_timed() && may_be(Key::ClockAhead(self.node), 1, self.decided_after_us);
        assert!(
            may_seem_over || self.may_have_followed(pause, 0),
            "pause: {self} of {} has passed {pause:?}",
            self.user
        );
    }

    fn check_reservations(&self, reserved: &'static str) {
        for key in self.reservations_of_others(reserved) {
            self.check_not_passed(key);
        }
        if !self.may_have_followed(Key::Reserved(reserved, self.user), 0) {
            count("grants to the owner of a reservation");
        }
    }

    /// The job has just begun its work.
    pub(super) fn check_work(&self, all: &[Self]) {
        let earlier: Vec<&Self> = self.others(all).filter(|other| other.work_began_us != NEVER).collect();
        for other in &earlier {
            self.check_overlap(other);
            self.check_newness(other);
        }
        self.check_size(&earlier);
        self.check_moved_members(all);
    }

    fn check_overlap(&self, other: &Self) {
        if other.is_working() {
            let shares_unit = self.units.iter().any(|unit| other.units.contains(unit));
            let may_overlap = !self.excludes(other) && self.part.mode == other.part.mode && !shares_unit;
            assert!(may_overlap, "overlap: {self} works while {other} does");
        }
    }

    /// No member works in two jobs, whichever pools they have it from.
    fn check_moved_members(&self, all: &[Self]) {
        if self.part.name == BENCH {
            count("grants of a moved member");
        }
        for other in all.iter().filter(|other| other.is_working() && other.part.name != self.part.name) {
            for member in self.rigs() {
                assert!(!other.rigs().any(|it| it == member), "moved: {self} works on {member} while {other} does");
            }
        }
    }

    fn check_size(&self, earlier: &[&Self]) {
        let size = match self.part.mode {
            Mode::Slots(size) => size,
            Mode::Pool if self.part.name == "seats" => {
                let sizes = settings::possible(Key::Size, self.decided_after_us);
                sizes.into_iter().max().expect("a setting always has a value")
            }
            _ => return,
        };
        let working = earlier.iter().filter(|other| other.is_working());
        let in_use = self.part.take + working.map(|other| other.part.take).sum::<u64>();
        assert!(in_use <= size, "size: with {self}, {in_use} of {size} are in use");
    }

    /// Fences, sequence numbers and `replace`, against a job that began its work earlier.
    fn check_newness(&self, other: &Self) {
        // Grants that can be held together may be answered in any order.
        let is_later = self.excludes(other) || other.granted_us < self.asked_us;
        if let (Some(own), Some(earlier)) = (self.fence, other.fence) {
            assert!(own != earlier, "fence: {self} and {other} both have {own}");
            assert!(own > earlier || !is_later, "fence: {self} has {own}, after {earlier} of {other}");
        }
        if !is_later || self.part.is_resource || other.part.is_resource {
            return;
        }
        match (self.request.sequence, other.request.sequence) {
            (Some(own), Some(earlier)) => {
                assert!(own >= earlier, "sequence: {self} has {own}, after {earlier} of {other}");
            }
            (None, None) if self.may_replace(other) => self.check_not_older(other),
            _ => {}
        }
    }

    fn check_not_older(&self, other: &Self) {
        // A request's age counts from when its daemon has read it.
        let read_us = if self.node.may_be_silent_since(self.asked_us) {
            self.node.caught_up_us(self.asked_us)
        } else {
            self.asked_us
        };
        let is_older = read_us.saturating_add(REPLY_US_MAX) < other.asked_us;
        // docs/concepts/queue.md, "Limits": while a daemon cannot write to the lock directory.
        let is_unrecorded = [self.node, other.node].iter().any(|node| node.calls_may_fail_since(self.asked_us));
        count("checks of a replacement");
        assert!(!is_older || is_unrecorded, "replace: {self} was granted after the newer {other}");
    }

    /// Whether the newer of two requests for a name replaces the older.
    pub(super) fn may_replace(&self, other: &Self) -> bool {
        let takes_part = |record: &Self| record.request.replace.is_some() && !record.part.is_resource;
        let are_alike = self.request.sequence.is_some() == other.request.sequence.is_some();
        takes_part(self) && takes_part(other) && self.user == other.user && are_alike
    }
}
