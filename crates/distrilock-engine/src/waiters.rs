//! [`Waiters`]: the requests for one name that have not been granted yet, by their ranks.

use std::hash::{Hash, Hasher};
use std::ops::Range;

use distrilock_protocol::ids::SessionId;

use crate::message::Asker;
use crate::pool::state::PoolState;
use crate::wait_list::WaitList;
use crate::waiter::{Class, Waiter};

/// The requests for a name: first come first, unless they have priorities.
#[derive(Clone, Debug, Default)]
pub(crate) struct Waiters {
    line: WaitList<Waiter>,
    /// Those with these tickets have been *tried*: they were there when the try in flight, or the
    /// last one, began. A refusal is about their time only then.
    tried: Range<u64>,
    /// Those before this ticket were there at the last look at how others have the name, if there
    /// was one since the last try.
    looked_before: u64,
    /// It indexes the waiters, and so hears of each that comes or goes. Most names are not pools.
    pub(crate) pool: Option<Box<PoolState>>,
}

impl Waiters {
    pub(crate) fn len(&self) -> usize {
        self.line.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.line.is_empty()
    }

    pub(crate) fn front(&self) -> Option<&Waiter> {
        self.line.front()
    }

    /// The one that came first.
    pub(crate) fn oldest(&self) -> Option<&Waiter> {
        self.line.oldest().map(|(_, waiter)| waiter)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Waiter> {
        self.line.iter()
    }

    pub(crate) fn add(&mut self, waiter: Waiter) {
        if let Some(members) = self.pool.as_mut().and_then(|pool| pool.members.as_mut()) {
            members.insert(self.line.next_ticket(), &waiter);
        }
        self.line.push_back(waiter);
    }

    pub(crate) fn pop_front(&mut self) -> Option<Waiter> {
        self.line.pop_front().map(|it| unindexed(&mut self.pool, it))
    }

    /// The tickets of all requests, in their order.
    pub(crate) fn tickets(&self) -> Vec<u64> {
        self.line.placed().map(|(ticket, _)| ticket).collect()
    }

    pub(crate) fn at(&self, ticket: u64) -> Option<&Waiter> {
        self.line.at(ticket)
    }

    /// Replaces the request that has this ticket with one of the same session, class and rank.
    pub(crate) fn update(&mut self, ticket: u64, waiter: Waiter) {
        if let Some(members) = self.pool.as_mut().and_then(|pool| pool.members.as_mut()) {
            members.insert(ticket, &waiter);
        }
        if let Some(old) = self.line.of_mut(waiter.session) {
            *old = waiter;
        }
    }

    /// The request of a session.
    pub(crate) fn of_session(&self, session: SessionId) -> Option<&Waiter> {
        self.line.of(session)
    }

    /// One request, if it is there.
    pub(crate) fn of(&self, asker: Asker) -> Option<&Waiter> {
        self.line.of(asker.session).filter(|waiter| waiter.request == asker.request)
    }

    /// Takes one request out, if it is there.
    pub(crate) fn remove(&mut self, asker: Asker) -> Option<Waiter> {
        self.line
            .remove(asker.session, |waiter| waiter.request == asker.request)
            .map(|it| unindexed(&mut self.pool, it))
    }

    /// Takes a request out if it waits, and came after this time.
    pub(crate) fn remove_if_later(&mut self, asker: Asker, since_ms: u64) -> Option<Waiter> {
        let is_it = |waiter: &Waiter| waiter.request == asker.request && waiter.waits && waiter.since_ms > since_ms;
        self.line.remove(asker.session, is_it).map(|it| unindexed(&mut self.pool, it))
    }

    /// A session has ended: takes out its requests.
    pub(crate) fn leave(&mut self, session: SessionId, each: impl FnMut(Waiter)) {
        std::iter::from_fn(|| self.line.remove(session, |_| true))
            .map(|it| unindexed(&mut self.pool, it))
            .for_each(each);
    }

    pub(crate) fn into_vec(mut self) -> Vec<Waiter> {
        self.line.take()
    }

    /// A look begins at how others have the name.
    pub(crate) fn look(&mut self) {
        self.looked_before = self.line.next_ticket();
    }

    /// What the last look has shown may not be true any more.
    pub(crate) fn look_again(&mut self) {
        self.looked_before = 0;
    }

    /// Whether a request of these classes came after the last look.
    pub(crate) fn has_since_look(&self, classes: impl Fn(Class) -> bool) -> bool {
        self.line.last_ticket_of(classes).is_some_and(|last| last >= self.looked_before)
    }

    /// Takes the requests of these classes out that were there at the last look.
    pub(crate) fn extract_looked(&mut self, classes: impl Fn(Class) -> bool, mut each: impl FnMut(Waiter)) {
        let looked_before = self.looked_before;
        self.line.extract(
            usize::MAX,
            classes,
            |ticket, _| ticket < looked_before,
            |it| each(unindexed(&mut self.pool, it)),
        );
    }

    /// A try begins that is for all of them.
    pub(crate) fn all_are_tried(&mut self) {
        self.tried = 0..self.line.next_ticket();
    }

    /// A try begins that is for the first one alone.
    pub(crate) fn first_is_tried(&mut self) {
        self.tried = self.line.placed().next().map_or(0..0, |(ticket, _)| ticket..ticket + 1);
    }

    pub(crate) fn is_first_tried(&self) -> bool {
        self.line.placed().next().is_some_and(|(ticket, _)| self.tried.contains(&ticket))
    }

    /// Whether all of them have been tried.
    pub(crate) fn are_all_tried(&self) -> bool {
        let ends = [self.line.oldest().map(|(ticket, _)| ticket), self.line.last_ticket()];
        ends.iter().flatten().all(|ticket| self.tried.contains(ticket))
    }

    /// Whether there are some of these classes.
    pub(crate) fn has(&self, classes: impl Fn(Class) -> bool) -> bool {
        self.line.has(classes)
    }

    /// Whether a request that does not wait has not been tried.
    pub(crate) fn has_new_try(&self) -> bool {
        self.line.last_ticket_of(|class| !class.waits).is_some_and(|last| !self.tried.contains(&last))
    }

    /// Takes the first of these classes out that `which` picks by its value and by whether it has
    /// been tried, at most `count`, and passes them on in their order.
    pub(crate) fn extract(
        &mut self,
        count: usize,
        classes: impl Fn(Class) -> bool,
        which: impl Fn(&Waiter, bool) -> bool,
        mut each: impl FnMut(Waiter),
    ) {
        let (tried, each) = (&self.tried, |waiter| each(unindexed(&mut self.pool, waiter)));
        self.line.extract(count, classes, |ticket, waiter| which(waiter, tried.contains(&ticket)), each);
    }

    /// Checks the indexes.
    pub(crate) fn check(&self) {
        self.line.check();
    }

    /// For each of them, whether it has been tried, and whether it was there at the last look.
    fn seen(&self) -> impl Iterator<Item = [bool; 2]> {
        self.line.placed().map(|(ticket, _)| [self.tried.contains(&ticket), ticket < self.looked_before])
    }
}

fn unindexed(pool: &mut Option<Box<PoolState>>, waiter: Waiter) -> Waiter {
    if let Some(members) = pool.as_mut().and_then(|pool| pool.members.as_mut()) {
        members.remove(waiter.session);
    }
    waiter
}

impl FromIterator<Waiter> for Waiters {
    fn from_iter<I: IntoIterator<Item = Waiter>>(waiters: I) -> Self {
        Self { line: waiters.into_iter().collect(), tried: 0..0, looked_before: 0, pool: None }
    }
}

impl PartialEq for Waiters {
    fn eq(&self, other: &Self) -> bool {
        self.seen().eq(other.seen()) && self.line == other.line && self.pool == other.pool
    }
}

impl Eq for Waiters {}

impl Hash for Waiters {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.seen().for_each(|seen| seen.hash(state));
        self.line.hash(state);
        self.pool.hash(state);
    }
}
