//! `job`: a session that is within others never waits for them, or behind those who do. This is
//! what can be decided when a request comes; `monitors::deadlocks` does the rest.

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
    Unsaid,
    Outermost,
    Inner,
}

impl Session {
    pub(super) fn job(&mut self, id: Option<&Id>, Job { within, encloses }: Job, out: &mut Vec<u8>) {
        // The search for deadlocks relies on it.
        if within.is_some() && (!self.held.is_empty() || self.requests.any_reserved() || self.requests.acquiring() > 0)
        {
            let message = "this session holds a lock or waits for one; send \"within\" before any acquire";
            return self.refuse(id, ErrorWord::BadRequest, message, out);
        }
        let mut member = self.member().unwrap_or_default();
        member.identity = Fingerprint::of(&self.shared.access.name_on_all_hosts(&self.mailbox.identity()));
        if let Some(keys) = within {
            member.within = keys.iter().map(|key| Fingerprint::of(key.secret())).collect();
        }
        let mut reply = JobReply::default();
        if let Some(encloses) = encloses {
            let key = JobKey::new(rand::random());
            member.key = Some((Fingerprint::of(key.secret()), encloses));
            reply = JobReply { key: Some(key), local: self.shared.settings.no_board };
        }
        self.set_member(Some(member));
        self.codec.send_v1(&Reply::yes(id, reply), out);
    }

    /// Its place in its job, if it has one.
    pub(super) fn member(&self) -> Option<Member> {
        (self.nesting != Nesting::Unsaid).then(|| self.shared.locks.jobs.member(self.id))?.as_deref().cloned()
    }

    /// Records its place in its job; `None`: it has none any more.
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

    /// How the enclosing sessions at this daemon hold a lock.
    fn holds_around(&self, lock: &LockName) -> Vec<(Enclosing, Holder)> {
        if self.nesting != Nesting::Inner {
            return Vec::new();
        }
        let locks = &self.shared.locks;
        let hold = |outer: Enclosing| Some((outer, locks.shards.holder(lock, outer.session)?));
        locks.jobs.enclosing(self.id, &locks.mailboxes).into_iter().filter_map(hold).collect()
    }

    /// Whether an enclosing session at this daemon holds a lock.
    pub(super) fn is_held_around(&self, lock: &LockName) -> bool {
        !self.holds_around(lock).is_empty()
    }

    /// Whether a request would have to wait for enclosing sessions.
    pub(super) fn is_blocked_by_job(&self, lock: &LockName, want: Want, labels: &Labels) -> bool {
        let certain = self.holds_around(lock).into_iter().filter(|(outer, _)| outer.is_certain);
        let holders: Vec<Holder> = certain.map(|(_, holder)| holder).collect();
        if holders.is_empty() || self.held.contains(lock) {
            return false;
        }
        if want.mode() != Mode::POOL || holders[0].mode == Mode::Exclusive {
            return leave_no_room(&holders, want.extent);
        }
        // If it is no pool, the engine says so.
        let Some(pool) = self.shared.locks.shards.pool(lock) else { return false };
        leave_no_room(&holders, want.extent)
            || Selections::new(&pool).leave_no_room(&holders, want.extent.slots(), labels)
    }

    /// The priority with which a request is queued.
    pub(super) fn priority_in_job(&self, lock: &LockName, want: Want) -> i8 {
        let passes = |(outer, holder): &(Enclosing, Holder)| {
            can_join(holder, want.extent)
                && outer.lets_pass(&self.shared.access, &self.mailbox.identity(), lock, want.extent)
        };
        if self.holds_around(lock).iter().any(passes) { nested_priority(want.extent) } else { want.priority }
    }
}
