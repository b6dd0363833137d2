//! Records what jobs ask for and when they work, and checks each grant and refusal against that.
//! It sees only what clients see.

use std::cell::RefCell;
use std::fmt;

use kernel::thread::{MS, NEVER, SECOND, now_us};
use serde_json::Value;

use crate::client::Client;
use crate::cluster::{self, Node, REPLY_US_MAX, is_calm_since};
use crate::faults::calls_may_have_failed_since;
use crate::members::{self, MEMBERS};
use crate::moves::BENCH;
use crate::plan::plan;
use crate::request::{Mode, Part, Request};
use crate::settings::{self, Key, is_on, is_paused, may_be, reservations};
use crate::trace::{self, count, seconds};

/// For how long a waiter survives while its pool cannot serve it.
const MISFIT_GRACE_US: u64 = 30 * SECOND;

/// What else the job of a request is doing.
#[derive(Clone, Copy, Default)]
pub(crate) struct Context {
    pub(crate) is_nested: bool,
    pub(crate) holds_others: bool,
}

/// One name of one request. Times that have not come yet are `NEVER`.
pub(crate) struct Record {
    id: RecordId,
    pub(crate) job: String,
    pub(crate) node: Node,
    pub(crate) part: Part,
    user: &'static str,
    request: Request,
    context: Context,
    is_cancelled: bool,
    asked_us: u64,
    /// By when the daemon had read the request.
    arrived_us: u64,
    pub(crate) work_began_us: u64,
    pub(crate) work_ended_us: u64,
    /// By when the daemon has forgotten the request, if nothing disturbs it.
    pub(crate) gone_us: u64,
    /// Its slots or members.
    units: Vec<Value>,
    fence: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct RecordId(usize);

thread_local!(static RECORDS: RefCell<Vec<Record>> = RefCell::default());

pub(crate) fn records<T>(read: impl FnOnce(&[Record]) -> T) -> T {
    RECORDS.with_borrow(|records| read(records))
}

pub(crate) fn asked(client: &Client, request: &Request, context: Context) -> RecordId {
    let id = RecordId(records(<[_]>::len));
    let record = |part: &Part| Record {
        id,
        job: client.name.clone(),
        node: client.node,
        part: part.clone(),
        user: client.user,
        request: request.clone(),
        context,
        is_cancelled: false,
        asked_us: now_us(),
        arrived_us: NEVER,
        work_began_us: NEVER,
        work_ended_us: NEVER,
        gone_us: NEVER,
        units: Vec::new(),
        fence: None,
    };
    RECORDS.with_borrow_mut(|records| records.extend(request.parts.iter().map(record)));
    id
}

/// The kick of a member, whose reason is its name, ends no job that has only other members.
pub(crate) fn check_kick(client: &Client) {
    let member = &client.revoked_for;
    if MEMBERS.iter().any(|(name, _)| member == name) {
        count("checks of a kick");
        let may_have = |it: &Record| it.part.name == "rigs" && (it.units.is_empty() || it.units.contains(member));
        let is_meant = records(|all| all.iter().any(|record| record.job == client.name && may_have(record)));
        assert!(is_meant, "kick: {} never had {member}", client.name);
    }
}

impl RecordId {
    /// The members that the request got, except spares.
    pub(crate) fn rigs(self) -> Vec<&'static str> {
        records(|all| all[self.0..].iter().take_while(|record| record.id == self).flat_map(Record::rigs).collect())
    }

    fn update(self, change: impl FnMut(&mut Record)) {
        RECORDS.with_borrow_mut(|all| all[self.0..].iter_mut().take_while(|record| record.id == self).for_each(change));
    }

    pub(crate) fn arrived(self) {
        self.update(|record| record.arrived_us = now_us());
    }

    pub(crate) fn cancels(self) {
        self.update(|record| record.is_cancelled = true);
    }

    pub(crate) fn work_begins(self, grant: &Value, decided_after_us: u64) {
        count("grants");
        let mut parts = grant["locks"].as_array().map_or(std::slice::from_ref(grant), Vec::as_slice).iter();
        self.update(|record| record.accept(parts.next().expect("a grant has each name")));
        records(|all| {
            if all[self.0].request.parts.iter().filter(|part| part.mode == Mode::Pool).count() > 1 {
                count("grants of several pools");
            }
            for record in all[self.0..].iter().take_while(|record| record.id == self) {
                let is_earlier = |other: &&Record| other.work_began_us != NEVER && other.id != self;
                let earlier: Vec<_> =
                    all.iter().filter(is_earlier).filter(|it| it.part.name == record.part.name).collect();
                let decided_after_us = decided_after_us.max(record.asked_us);
                record.check_settings(&earlier, decided_after_us);
                record.check_moved_members(all);
                for other in earlier {
                    record.check_overlap(other);
                    record.check_newness(other);
                    record.check_order(other);
                }
            }
        });
    }

    pub(crate) fn work_ends(self, lost_us: Option<u64>) {
        self.update(|record| {
            trace::event(&record.job, if lost_us.is_some() { "has stopped" } else { "has finished" }, record.part.name);
            record.work_ended_us = now_us();
        });
    }

    /// The job is done with the request. Unless that is settled with the daemon, a lock delay may
    /// follow.
    pub(crate) fn ended(self, is_settled: bool) {
        self.update(|record| record.gone_us = now_us() + if is_settled { 0 } else { plan().delay_us_max() });
    }

    /// Without a fault, each refusal needs a reason.
    pub(crate) fn refused(self, refusal: &Value) {
        let error = refusal["error"].as_str().expect("a refusal has an error");
        count(&format!("refused as {error}"));
        records(|all| {
            let mut own = all[self.0..].iter().take_while(|record| record.id == self);
            let record = &all[self.0];
            let is_excused = error != "bad_request" && !is_calm_since(record.asked_us);
            assert!(
                is_excused || own.any(|own| own.may_be_refused(error, all)),
                "{record} got {refusal}, for no reason"
            );
        });
    }
}

impl fmt::Display for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({} {:?}, asked at {})", self.job, self.part.name, self.part.mode, seconds(self.asked_us))
    }
}

impl Record {
    /// Checks that a grant is what was asked for.
    fn accept(&mut self, grant: &Value) {
        trace::event(&self.job, "works", self.part.name);
        let list = |field: &str| grant[field].as_array().cloned().unwrap_or_default().into_iter();
        let number = |value: &Value| value.as_u64().expect("slots are numbers");
        let ranges = list("ranges").flat_map(|range| number(&range[0])..number(&range[0]) + number(&range[1]));
        let members: Vec<Value> = list("members").collect();
        let any_member = [members::Kind { take: 1, ..members::Kind::default() }];
        let kinds = if self.part.name == BENCH { &any_member[..] } else { &self.part.kinds };
        assert!(members::are_as_selected(kinds, &members), "selection: {self} wants {kinds:?}, and got {grant}");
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
        (self.work_began_us, self.fence) = (now_us(), grant["fence"].as_u64());
        let is_whole =
            matches!(self.part.mode, Mode::Exclusive | Mode::Shared) || self.units.len() as u64 == self.part.take;
        assert!(
            is_whole && grant["lock"] == self.part.name && self.fence.is_some() == self.request.fence,
            "{self} got {grant}"
        );
    }

    fn rigs(&self) -> impl Iterator<Item = &'static str> {
        MEMBERS.into_iter().map(|(name, _)| name).filter(|name| self.units.iter().any(|unit| unit == name))
    }

    /// The reservations of a name or a member that this request must not pass.
    fn reservations_of_others(&self, name: &'static str) -> impl Iterator<Item = Key> {
        reservations(name).into_iter().filter(move |key| *key != Key::Reserved(name, self.user))
    }

    fn excludes(&self, other: &Self) -> bool {
        self.part.mode == Mode::Exclusive || other.part.mode == Mode::Exclusive
    }

    fn check_overlap(&self, other: &Self) {
        if other.work_ended_us == NEVER {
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
        let works = |other: &&Self| other.work_began_us != NEVER && other.work_ended_us == NEVER;
        for other in all.iter().filter(works).filter(|other| other.part.name != self.part.name) {
            for member in self.rigs() {
                assert!(!other.rigs().any(|it| it == member), "moved: {self} works on {member} while {other} does");
            }
        }
    }

    fn check_pauses(&self, decided_after_us: u64) {
        let name = self.part.name;
        // A nested job may join the hold of the one around it.
        assert!(self.context.is_nested || !is_paused(name, decided_after_us), "pause: {self} was granted during one");
        for reserved in self.rigs().chain((!self.context.is_nested).then_some(name)) {
            for key in self.reservations_of_others(reserved) {
                assert!(!is_on(key, decided_after_us), "pause: {self} of {} has passed {key:?}", self.user);
            }
            if is_on(Key::Reserved(reserved, self.user), decided_after_us) {
                count("grants to the owner of a reservation");
            }
        }
        for member in self.rigs() {
            assert!(!is_on(Key::MemberPaused(member), decided_after_us), "pause: {self} got the paused {member}");
        }
    }

    fn check_settings(&self, earlier: &[&Self], decided_after_us: u64) {
        let name = self.part.name;
        // Pauses end by each host's own clock.
        if !may_be(Key::ClockAhead(self.node), 1, decided_after_us) {
            self.check_pauses(decided_after_us);
        }
        let is_unlisted = self.node == cluster::nodes()[0] && is_on(Key::Restricted(name), decided_after_us);
        assert!(!is_unlisted, "hosts: {self} was granted on a host that is not listed");
        for member in self.rigs() {
            let listed = if name == BENCH { Key::OnBench(member) } else { Key::HasMember(member) };
            assert!(may_be(listed, 1, decided_after_us), "members: {self} got the removed {member}");
        }
        let size = match self.part.mode {
            Mode::Slots(size) => Some(size),
            Mode::Pool if name == "seats" => {
                let mut sizes = settings::possible(Key::Size, decided_after_us);
                // A daemon that never saw a larger size does not know that the pool has shrunk, and
                // lets a request for several names keep what it has reserved (decision 41).
                if self.request.parts.len() > 1 {
                    sizes.extend(settings::skipped(Key::Size, self.asked_us));
                }
                sizes.into_iter().max()
            }
            _ => None,
        };
        let working = earlier.iter().filter(|other| other.work_ended_us == NEVER);
        let in_use = self.part.take + working.map(|other| other.part.take).sum::<u64>();
        assert!(size.is_none_or(|size| in_use <= size), "size: with {self}, {in_use} of {size:?} are in use");
    }

    /// Fences, sequence numbers and `replace`, against an earlier grant.
    fn check_newness(&self, other: &Self) {
        // Grants that can be held together may be answered in any order.
        let is_later = self.excludes(other) || other.work_began_us < self.asked_us;
        if let Some((own, earlier)) = self.fence.zip(other.fence) {
            assert!(own > earlier || own < earlier && !is_later, "fence: {self} has {own}, after {earlier} of {other}");
        }
        if !is_later || self.part.is_resource || other.part.is_resource {
            return;
        }
        match (self.request.sequence, other.request.sequence) {
            (Some(own), Some(earlier)) => {
                assert!(own >= earlier, "sequence: {self} has {own}, after {earlier} of {other}")
            }
            (None, None) if self.user == other.user && self.request.replace.and(other.request.replace).is_some() => {
                let is_older = self.arrived_us.saturating_add(REPLY_US_MAX) < other.asked_us;
                // Without a number, a record that cannot be kept refuses nobody (decision 37).
                let is_unrecorded = calls_may_have_failed_since(&[self.node, other.node], self.asked_us);
                assert!(!is_older || is_unrecorded, "replace: {self} was granted after the newer {other}");
            }
            _ => {}
        }
    }

    /// Whether an earlier grant has overtaken this request, beyond docs/concepts/queue.md.
    fn check_order(&self, other: &Self) {
        let known_after_us = if self.node != other.node && plan().is_nfs { 2 * SECOND } else { 100 * MS };
        let waited_in_line = self.request.parts.len() == 1 && self.arrived_us != NEVER;
        // Daemons learn of a reservation at different times, and then let its owner go first.
        let may_jump = other.context.is_nested
            || self.node != other.node && self.may_see_reservation_change(other.user)
            || other.request.replace.is_some()
            || other.request.tries()
            || other.request.priority > self.request.priority;
        if !waited_in_line || may_jump || other.work_began_us < self.asked_us || !self.excludes(other) {
            return;
        }
        let is_held_back =
            self.may_be_reserved(self.part.name) || self.part.mode == Mode::Pool && self.may_lack_units();
        if !is_held_back && is_calm_since(self.asked_us) {
            count("checks of the order");
            assert!(other.asked_us < self.arrived_us + known_after_us, "order: {other} overtook {self}");
        }
    }

    /// Whether a user's reservation of the name may have begun or ended during this request.
    fn may_see_reservation_change(&self, user: &'static str) -> bool {
        [0, 1].into_iter().all(|value| may_be(Key::Reserved(self.part.name, user), value, self.asked_us))
    }

    fn may_be_reserved(&self, name: &'static str) -> bool {
        self.reservations_of_others(name).any(|key| may_be(key, 1, self.asked_us))
    }

    /// Whether its pool may have been too small for it, even without pauses.
    fn may_not_fit(&self) -> bool {
        match self.part.name {
            "seats" => may_be(Key::Size, self.part.take - 1, self.asked_us),
            "rigs" => MEMBERS.into_iter().any(|(name, _)| may_be(Key::HasMember(name), 0, self.asked_us)),
            BENCH => MEMBERS.into_iter().all(|(name, _)| may_be(Key::OnBench(name), 0, self.asked_us)),
            _ => false,
        }
    }

    fn may_lack_units(&self) -> bool {
        let may_be_on = |key| may_be(key, 1, self.asked_us);
        let is_out = |name| {
            [Key::MemberPaused(name), Key::Failed(name), Key::Moving(name)].into_iter().any(may_be_on)
                || self.may_be_reserved(name)
        };
        let can_use = |name| self.part.kinds.is_empty() || self.part.kinds.iter().any(|kind| kind.can_use(name));
        self.may_not_fit()
            || matches!(self.part.name, "rigs" | BENCH)
                && MEMBERS.into_iter().any(|(name, _)| can_use(name) && is_out(name))
    }

    fn may_hold_while_waiting(&self) -> bool {
        self.context.is_nested || self.context.holds_others || self.request.parts.len() > 1
    }

    fn may_be_refused(&self, error: &str, all: &[Self]) -> bool {
        let (name, request) = (self.part.name, &self.request);
        let may_be_on = |key| may_be(key, 1, self.asked_us);
        let mut others = all.iter().filter(|other| other.part.name == name && other.id != self.id);
        // Other daemons learn within seconds that a waiter has left.
        let mut rivals = others.clone().filter(|other| other.gone_us.saturating_add(2 * SECOND) >= self.asked_us);
        let is_blocked = rivals.clone().count() > 0 || [name, "*"].map(Key::Paused).into_iter().any(may_be_on);
        let is_blocked = is_blocked || self.may_be_reserved(name) || self.may_lack_units();
        match error {
            // A reservation stops its owner too while a daemon puts it in force (decision 50).
            "busy" => request.tries() && (is_blocked || self.may_see_reservation_change(self.user)),
            "timeout" => request.wait_ms.is_some_and(|ms| {
                let due_us = self.asked_us + ms * MS;
                (due_us - MS..due_us + REPLY_US_MAX).contains(&now_us()) && (is_blocked || ms * MS < SECOND)
            }),
            "cancelled" => self.is_cancelled,
            "closing" => may_be_on(Key::Drained(self.node)),
            "wrong_host" => self.node == cluster::nodes()[0] && may_be_on(Key::Restricted(name)),
            "deadlock" => {
                // A job that holds nothing is waited for by those whom it has overtaken.
                let is_overtaken =
                    |other: &Self| other.request.priority < request.priority && other.work_began_us > self.asked_us;
                self.may_hold_while_waiting()
                    || rivals.any(|other| is_overtaken(other) && other.may_hold_while_waiting())
            }
            "replaced" => {
                request.replace.is_some() && rivals.any(|other| other.request.replace.is_some())
                    || request.sequence.is_some() && others.any(|other| other.request.sequence > request.sequence)
            }
            "mismatch" => {
                // A request for several names comes to each one at a time of its own.
                let is_in_grace = request.parts.len() == 1
                    && request.wait_ms != Some(0)
                    && (SECOND..MISFIT_GRACE_US).contains(&(now_us() - self.asked_us));
                let cannot_serve = Part::plain(name).mode != Mode::Pool || self.may_not_fit() && !is_in_grace;
                let is_pool = self.part.mode == Mode::Pool;
                let disagrees = rivals.any(|other| !self.excludes(other) && other.part.mode != self.part.mode);
                is_pool && cannot_serve || disagrees && (!is_pool || request.tries())
            }
            _ => false,
        }
    }
}
