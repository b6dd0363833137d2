//! Read-only questions about the engine's names.

use std::collections::BTreeSet;
use std::ops::Bound;

use distrilock_protocol::ids::SessionId;
use distrilock_protocol::name::LockName;
use distrilock_protocol::want::Mode;

use crate::admission::Admission;
use crate::claim::{Claim, Totals, View};
use crate::deadlock::{Holder, Queue};
use crate::engine::Engine;
use crate::record::Record;

/// What is known of names, for those who look: the file system is not asked.
impl<F> Engine<F> {
    /// The totals over the first names after `after`, at most `most` of them, and the name after
    /// which to continue if there may be more.
    #[must_use]
    pub fn count(&self, after: Option<&LockName>, most: usize) -> (Totals, Option<LockName>) {
        let (mut totals, mut counted) = (Totals::default(), 0);
        for (name, Record { holders, waiters, .. }) in self.after(after) {
            let oldest_ms = waiters.oldest().map(|first| first.since_ms);
            let held_since_ms = holders.iter().find(|holder| !holder.reserved).map(|first| first.since_ms);
            totals = totals.with(Totals { held: holders.len(), waiting: waiters.len(), oldest_ms, held_since_ms });
            counted += 1;
            if counted == most {
                return (totals, Some(name.clone()));
            }
        }
        (totals, None)
    }

    /// Whether sessions of this daemon wait for the name.
    #[must_use]
    pub fn is_wanted(&self, name: &LockName) -> bool {
        self.records.get(name).is_some_and(|record| record.waiters.has(|class| class.waits))
    }

    /// Whether all requests for the name wait, and the first one has been next for long.
    #[must_use]
    pub fn is_calm(&self, name: &LockName) -> bool {
        let all_wait = |record: &Record<F>| !record.waiters.has(|class| !class.waits);
        self.records.get(name).is_some_and(|record| all_wait(record) && record.is_calm(self.config.pace, self.now_ms))
    }

    /// Whether a session holds the name exclusively.
    #[must_use]
    pub fn holds_exclusively(&self, name: &LockName) -> bool {
        let holder = self.records.get(name).and_then(|record| record.holders.front());
        holder.is_some_and(|holder| holder.mode() == Mode::Exclusive)
    }

    /// Whether sessions of this daemon hold the name.
    #[must_use]
    pub fn holds(&self, name: &LockName) -> bool {
        self.records.get(name).is_some_and(|record| !record.holders.is_empty())
    }

    /// The sessions of this daemon that hold the name.
    #[must_use]
    pub fn holders(&self, name: &LockName) -> Vec<SessionId> {
        self.records.get(name).map_or_else(Vec::new, |record| record.holders.iter().map(|it| it.session).collect())
    }

    /// The sessions of this daemon that have asked for the name, and have no answer yet.
    #[must_use]
    pub fn askers(&self, name: &LockName) -> Vec<SessionId> {
        self.records.get(name).map_or_else(Vec::new, |record| record.waiters.iter().map(|it| it.session).collect())
    }

    /// Names after `after`, in order, that are held or waited for.
    pub fn names(&self, after: Option<&LockName>) -> impl Iterator<Item = &LockName> {
        self.after(after).filter(|(_, record)| !record.holders.is_empty() || !record.waiters.is_empty()).map(first)
    }

    /// All names after `after` of which anything is known, in order, with their admissions.
    pub fn admissions(&self, after: Option<&LockName>) -> impl Iterator<Item = (&LockName, Admission)> {
        self.after(after).map(|(name, record)| (name, record.admission))
    }

    /// Names after `after`, in order, that are held.
    pub fn held(&self, after: Option<&LockName>) -> impl Iterator<Item = &LockName> {
        self.after(after).filter(|(_, record)| !record.holders.is_empty()).map(first)
    }

    /// Who has held which name since before a time, for names after `after`, and the name after
    /// which to go on. Ends once it has looked at `count` names and holders.
    #[must_use]
    pub fn held_before(
        &self,
        after: Option<&LockName>,
        count: usize,
        before_ms: u64,
    ) -> (Vec<(LockName, SessionId, u64)>, Option<LockName>) {
        let (mut held, mut seen) = (Vec::new(), 0);
        for (name, record) in self.after(after) {
            seen += 1 + record.holders.len();
            // They came one after the other.
            let early = record.holders.iter().take_while(|holder| holder.since_ms < before_ms);
            held.extend(
                early.filter(|holder| !holder.reserved).map(|holder| (name.clone(), holder.session, holder.since_ms)),
            );
            if seen >= count {
                return (held, Some(name.clone()));
            }
        }
        (held, None)
    }

    /// The holders and waiters of the names after `after`, until about `count` were looked at, and
    /// the name after which to go on. The flag says that it is a holder. Reservations are left out,
    /// and of one name, all beyond `of_name_max` holders or waiters.
    #[must_use]
    pub fn claims(
        &self,
        after: Option<&LockName>,
        count: usize,
        of_name_max: usize,
    ) -> (Vec<(LockName, Claim, bool)>, Option<LockName>) {
        let mut claims = Vec::new();
        for (seen, (name, record)) in self.after(after).enumerate() {
            let holders = record.holders.iter().take(of_name_max).filter(|holder| !holder.reserved);
            claims.extend(holders.map(|holder| (name.clone(), holder.clone(), true)));
            claims.extend(record.waiters.iter().take(of_name_max).map(|waiter| (name.clone(), waiter.claim(), false)));
            if seen + claims.len() >= count {
                return (claims, Some(name.clone()));
            }
        }
        (claims, None)
    }

    pub(crate) fn after(&self, after: Option<&LockName>) -> impl Iterator<Item = (&LockName, &Record<F>)> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.records.range::<LockName, _>((start, Bound::Unbounded)).map(|(name, record)| (name, &**record))
    }

    /// The queues of names after `after` that requests wait for, in order, and the name after which
    /// to go on. Ends once it has looked at `count` names, holders and waiters: a queue is not
    /// divided.
    #[must_use]
    pub fn queues(&self, after: Option<&LockName>, count: usize) -> (Vec<Queue>, Option<LockName>) {
        let (mut queues, mut seen) = (Vec::new(), 0);
        for (name, record) in self.after(after) {
            seen += 1;
            // Their number is known: a long queue is copied in one go.
            let mut waiters = Vec::with_capacity(record.waiters.len());
            waiters.extend(record.waiters.iter().filter_map(|waiter| waiter.waiting(record.pool())));
            if !waiters.is_empty() {
                let holders: Vec<Holder> = record.holders.iter().map(Holder::of).collect();
                seen += holders.len() + waiters.len();
                queues.push(Queue { name: name.clone(), holders, waiters });
            }
            if seen >= count {
                return (queues, Some(name.clone()));
            }
        }
        (queues, None)
    }

    /// How a session holds a name, if it does.
    #[must_use]
    pub fn holder(&self, name: &LockName, session: SessionId) -> Option<Holder> {
        self.records.get(name)?.held_by(session).map(Holder::of)
    }

    /// What these sessions hold of the names after `after`, and the name after which to go on. Ends
    /// once it has looked at `count` names and holders.
    #[must_use]
    pub fn holds_of(
        &self,
        sessions: &BTreeSet<SessionId>,
        after: Option<&LockName>,
        count: usize,
    ) -> (Vec<(LockName, Holder)>, Option<LockName>) {
        let (mut holds, mut seen) = (Vec::new(), 0);
        for (name, record) in self.after(after) {
            seen += 1 + record.holders.len();
            let theirs = record.holders.iter().filter(|holder| sessions.contains(&holder.session));
            holds.extend(theirs.map(|holder| (name.clone(), Holder::of(holder))));
            if seen >= count {
                return (holds, Some(name.clone()));
            }
        }
        (holds, None)
    }

    /// The name as the engine has it, if anything is known of it.
    #[must_use]
    pub fn own_name(&self, name: &LockName) -> Option<&LockName> {
        self.records.get_key_value(name).map(|(name, _)| name)
    }

    /// What is known of a name.
    #[must_use]
    pub fn view(&self, name: &LockName) -> Option<View> {
        self.records.get(name).map(|record| record.view(record.contention.is_contended()))
    }
}

fn first<'a, F>((name, _): (&'a LockName, &'a Record<F>)) -> &'a LockName {
    name
}
