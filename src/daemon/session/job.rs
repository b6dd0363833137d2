//! The op `job`: a session that runs within other sessions never waits for them, or behind requests
//! that do. This file has what can be decided when a request arrives; `monitors::deadlocks` does
//! the rest.

use super::Session;
use crate::daemon::locks::jobs::{Enclosing, Fingerprint, Member};
use distrilock_engine::deadlock::{Holder, Selections, can_join, leave_no_room};
use distrilock_protocol::name::LockName;
use distrilock_protocol::pool::Labels;
use distrilock_protocol::v1::{ErrorWord, Id, Job, JobKey, JobReply, Reply};
use distrilock_protocol::want::{Mode, Want, nested_priority};

/// What a session has said of its job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Nesting {
    /// It has not sent `job`.
    Unsaid,
    /// It runs within no other session.
    Outermost,
    /// It runs within other sessions.
    Inner,
}

/// How an enclosing session holds a lock.
struct OuterHold {
    outer: Enclosing,
    holder: Holder,
}

impl Session {
    /// Handles `job`, by which nested clients, such as one `distrilock run` inside another, declare
    /// their relation. `within` has the keys of the sessions that this one runs within. With
    /// `encloses`, the reply has a new key by which inner sessions can name this one. Only
    /// fingerprints of the keys are kept.
    pub(super) fn job(&mut self, id: Option<&Id>, Job { within, encloses }: Job, out: &mut Vec<u8>) {
        // The search for deadlocks relies on `within` coming before any hold or wait.
        let uses_locks = !self.held.is_empty() || self.requests.any_reserved() || self.requests.acquiring() > 0;
        if within.is_some() && uses_locks {
            let message = "this session holds a lock or waits for one; send \"within\" before any acquire";
            return self.refuse(id, ErrorWord::BadRequest, message, out);
        }
        let mut member = self.member().unwrap_or_default();
        member.identity = Fingerprint::from_text(&self.shared.access.name_on_all_hosts(&self.mailbox.identity()));
        if let Some(keys) = within {
            member.set_within(&keys);
        }
        let mut reply = JobReply::default();
        if let Some(encloses) = encloses {
            let key = JobKey::new(rand::random());
            member.key = Some((Fingerprint::from_text(key.secret()), encloses));
            reply = JobReply { key: Some(key), local: self.shared.settings.no_board };
        }
        self.set_member(Some(member));
        self.codec.send_v1(&Reply::yes(id, reply), out);
    }

    /// Returns what the session has said with `job`.
    pub(super) fn member(&self) -> Option<Member> {
        if self.nesting == Nesting::Unsaid {
            return None;
        }
        self.shared.locks.jobs.member(self.id).as_deref().cloned()
    }

    /// Updates the daemon's table of nested sessions. `nesting` keeps a summary, so that the
    /// acquires of sessions that run within no other need not lock that table.
    pub(super) fn set_member(&mut self, member: Option<Member>) {
        if member.is_none() && self.nesting == Nesting::Unsaid {
            return;
        }
        self.nesting = match &member {
            None => Nesting::Unsaid,
            Some(member) if member.within.is_empty() => Nesting::Outermost,
            Some(_) => Nesting::Inner,
        };
        self.shared.locks.jobs.set(self.id, member);
    }

    /// Returns the holds that enclosing sessions at this daemon have on a lock.
    fn holds_around(&self, lock: &LockName) -> Vec<OuterHold> {
        let mut holds = Vec::new();
        if self.nesting != Nesting::Inner {
            return holds;
        }
        let locks = &self.shared.locks;
        for outer in locks.jobs.enclosing(self.id, &locks.mailboxes) {
            if let Some(holder) = locks.shards.holder(lock, outer.session) {
                holds.push(OuterHold { outer, holder });
            }
        }
        holds
    }

    /// If an enclosing session holds a lock, the job has it already. A pause then does not stop
    /// this session, and `replace` does not apply.
    pub(super) fn is_held_around(&self, lock: &LockName) -> bool {
        !self.holds_around(lock).is_empty()
    }

    /// Lets the enclosing sessions that hold a lock know that this one's scheduled run under it was
    /// skipped. Their own success may then mean that nobody has done the work.
    pub(super) fn note_skip_for_outer_runs(&self, lock: &LockName) {
        for hold in self.holds_around(lock) {
            self.shared.locks.mailboxes.note_skip_within(hold.outer.session, lock);
        }
    }

    /// Whether a request cannot be granted beside the holds of enclosing sessions, so that waiting
    /// would be a deadlock. Only sessions that are certain to wait for this one count.
    pub(super) fn is_blocked_by_job(&self, lock: &LockName, want: Want, labels: &Labels) -> bool {
        let certain = self.holds_around(lock).into_iter().filter(|hold| hold.outer.is_certain);
        let holders: Vec<Holder> = certain.map(|hold| hold.holder).collect();
        if holders.is_empty() || self.held.contains(lock) {
            return false;
        }
        if want.mode() != Mode::POOL || holders[0].mode == Mode::Exclusive {
            return leave_no_room(&holders, want.extent);
        }
        // If the name is not a pool, the engine refuses the request with a better reason.
        let Some(pool) = self.shared.locks.shards.pool(lock) else { return false };
        leave_no_room(&holders, want.extent)
            || Selections::new(&pool).leave_no_room(&holders, want.extent.slots(), labels)
    }

    /// A request that can join the hold of an enclosing session may overtake other waiters. Those
    /// may be waiting for that session, which in turn waits for this one, so queueing behind them
    /// could deadlock.
    pub(super) fn priority_in_job(&self, lock: &LockName, want: Want) -> i8 {
        for OuterHold { outer, holder } in &self.holds_around(lock) {
            if can_join(holder, want.extent)
                && outer.lets_pass(&self.shared.access, &self.mailbox.identity(), lock, want.extent)
            {
                return nested_priority(want.extent);
            }
        }
        want.priority
    }
}
