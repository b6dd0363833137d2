//! Requests for several locks. They are acquired one after the other in the order of their names,
//! so that two such requests never wait for each other, and granted together or not at all. The
//! locks that a request has gathered are reserved: they keep others out, but nobody holds them yet.
//! They cannot be released or verified, and are released if the rest cannot be acquired.

use std::time::Instant;

use serde::{Deserialize, Serialize};

use super::newest::Precedence;
use super::{Pending, ReplyTo, RequestKind, Session};
use crate::base::clock::now_ms;
use crate::locks::gathering::{Gathering, Gatherings};
use distrilock_engine::{Answer, Asked, Input, Mode, RequestId, SessionId, Taken, Want, Withdrawal};
use distrilock_protocol::limits::FRAME_BYTES_MAX;
use distrilock_protocol::name::LockName;
use distrilock_protocol::pool::Labels;
use distrilock_protocol::v1::{ErrorWord, Grant, Grants, Id, ModeWord, Refusal, Reply, Wait};

/// An acquire of several locks that is not granted yet.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct MultiAcquire {
    pub(super) number: RequestId,
    pub(super) id: Option<Id>,
    /// By [`Part::order`], except that one which is paused comes first.
    parts: Vec<Part>,
    /// How many of them have been granted.
    granted: usize,
    /// The request to the engine for the next one.
    #[serde(skip)]
    pub(super) asked: Option<RequestId>,
    waits: bool,
    #[serde(with = "super::deadline")]
    deadline: Option<Instant>,
    #[serde(skip)]
    shown: Option<Gathering>,
    /// When it came; older daemons do not say.
    #[serde(default)]
    since_ms: Option<u64>,
    /// A pause has made it give its locks back, so it counts as having come then in each queue.
    #[serde(default)]
    has_started_over: bool,
}

#[derive(Debug, Serialize, Deserialize)]
struct Part {
    lock: LockName,
    want: Want,
    /// The labels that members of a pool have to have.
    #[serde(default, skip_serializing_if = "Labels::is_empty")]
    labels: Labels,
    /// Its place in the request.
    place: usize,
    /// Whether the session held it before.
    already: bool,
    slots: Taken,
    fence: Option<u64>,
}

/// A release of several locks.
#[derive(Debug)]
pub(super) struct MultiRelease {
    number: RequestId,
    id: Option<Id>,
    locks: Vec<LockName>,
    left: usize,
}

impl MultiAcquire {
    /// All of its locks, in order.
    pub(super) fn locks(&self) -> impl Iterator<Item = &LockName> {
        self.parts.iter().map(|part| &part.lock)
    }

    fn granted(&self) -> &[Part] {
        &self.parts[..self.granted]
    }

    fn granted_part(&self, lock: &LockName) -> Option<&Part> {
        let find = |waits| self.granted().binary_search_by(|part| part.order().cmp(&(waits, lock))).ok();
        Some(&self.granted()[find(true).or_else(|| find(false))?])
    }

    /// Lets those who look see what it waits for.
    pub(super) fn show(&mut self, session: SessionId, all: &Gatherings) {
        // First, since its end removes what is shown under the same number.
        self.shown = None;
        self.shown = self.waits.then(|| all.add((session, self.number), self.locks().cloned().collect(), self.granted));
    }

    /// Whether the next lock that it is granted is its last.
    pub(super) fn lacks_one(&self) -> bool {
        self.granted + 1 == self.parts.len()
    }

    /// Whether it has this lock.
    pub(super) fn has(&self, lock: &LockName) -> bool {
        self.granted_part(lock).is_some()
    }

    /// Whether it has this lock, and the session did not hold it before.
    pub(super) fn has_gathered(&self, lock: &LockName) -> bool {
        self.granted_part(lock).is_some_and(|part| !part.already)
    }

    /// Its next lock is granted.
    pub(super) fn next_granted(&mut self, already: bool, slots: Taken, fence: Option<u64>) {
        let part = &mut self.parts[self.granted];
        (part.already, part.slots, part.fence) = (already, slots, fence);
        self.granted += 1;
        if let Some(shown) = &self.shown {
            shown.has(self.granted);
        }
    }

    /// It has no locks any more, and asks for `first` before the others. Returns those that it had
    /// gathered.
    pub(super) fn start_over(&mut self, first: Option<&LockName>) -> Vec<LockName> {
        let gathered = self.gathered().cloned().collect();
        self.parts.sort_unstable_by(|one, other| one.order().cmp(&other.order()));
        let place = self.parts.iter().position(|part| Some(&part.lock) == first).unwrap_or(0);
        self.parts[..=place].rotate_right(1);
        (self.granted, self.has_started_over) = (0, true);
        gathered
    }

    /// Whether it asks for a lock out of order, only to learn when the lock's pause is over.
    fn awaits_resume(&self) -> bool {
        !self.parts.is_sorted_by_key(Part::order)
    }

    /// The locks that it has, except those that the session held before.
    pub(super) fn gathered(&self) -> impl Iterator<Item = &LockName> {
        self.granted().iter().filter(|part| !part.already).map(|part| &part.lock)
    }

    /// One of its pools, if their members make the grant too long for a message.
    fn overlong_pool(&self) -> Option<&LockName> {
        const ENVELOPE_BYTES: usize = 1024;
        let pool = self.parts.iter().find(|part| part.slots.share().is_some())?;
        let bytes = serde_json::to_vec(&self.grants(None)).map_or(0, |text| text.len());
        (bytes + ENVELOPE_BYTES > FRAME_BYTES_MAX).then_some(&pool.lock)
    }

    fn grants(&self, valid_ms: Option<u64>) -> Grants<'_> {
        let mut parts: Vec<&Part> = self.parts.iter().collect();
        parts.sort_unstable_by_key(|part| part.place);
        Grants { locks: parts.into_iter().map(Part::grant).collect(), valid_ms }
    }
}

impl Part {
    /// Those that are only tried come first, and then all by their names.
    fn order(&self) -> (bool, &LockName) {
        (!self.want.no_wait, &self.lock)
    }

    fn grant(&self) -> Grant<'_> {
        let mode = (self.want.mode() == Mode::Shared).then_some(ModeWord::Shared);
        let already = self.already.then_some(true);
        Grant { mode, already, fence: self.fence, ..Grant::of(&self.lock) }.with_slots(&self.slots)
    }
}

impl Session {
    pub(super) fn acquire_all(
        &mut self,
        id: Option<Id>,
        wants: Vec<(LockName, Want)>,
        labels: &[(LockName, Labels)],
        wait: Wait,
        precedence: Precedence,
        out: &mut Vec<u8>,
    ) {
        if let Some((error, message)) = self.refusal_of_acquire(wants.iter().map(|(lock, _)| lock), wait) {
            return self.refuse(id.as_ref(), error, &message, out);
        }
        let denied = |(lock, want): &(LockName, Want)| Some((lock.clone(), self.denial_of_lock(lock, *want)?));
        if let Some((lock, denial)) = wants.iter().find_map(denied) {
            let refusal = Refusal { lock: Some(lock.as_str().into()), ..Refusal::new(ErrorWord::Denied, denial) };
            return self.send_refusal(id.as_ref(), refusal, out);
        }
        let none = Labels::new();
        let labels_of = |lock: &LockName| labels.iter().find(|(name, _)| name == lock).map_or(&none, |(_, it)| it);
        if self.refuse_own_job(id.as_ref(), wants.iter().map(|(lock, want)| (lock, *want, labels_of(lock))), wait, out)
        {
            return;
        }
        let by_settings = |(lock, want): &(LockName, Want)| {
            let misfit = || Some((ErrorWord::Mismatch, self.pool_mismatch(lock, *want, labels_of(lock))?));
            Some((lock.clone(), self.refusal_by_settings(lock, wait != Wait::No && !want.no_wait).or_else(misfit)?))
        };
        if let Some((lock, (error, message))) = wants.iter().find_map(by_settings) {
            let refusal = Refusal { lock: Some(lock.as_str().into()), ..Refusal::new(error, message) };
            return self.send_refusal(id.as_ref(), refusal, out);
        }
        let checked = precedence.matters().then(|| wants.clone());
        let part = |(place, (lock, want))| {
            let (already, slots, fence) = (false, Taken::default(), None);
            Part { labels: labels_of(&lock).clone(), lock, want, place, already, slots, fence }
        };
        let mut parts: Vec<Part> = wants.into_iter().enumerate().map(part).collect();
        parts.sort_unstable_by(|one, other| one.order().cmp(&other.order()));
        let number = self.number();
        let (waits, deadline, asked) = (wait != Wait::No, super::v1::deadline(wait), None);
        let mut acquire = MultiAcquire {
            number,
            id,
            parts,
            granted: 0,
            asked,
            waits,
            deadline,
            shown: None,
            since_ms: Some(now_ms()),
            has_started_over: false,
        };
        if let Some(paused) = self.paused_part(&acquire) {
            acquire.start_over(Some(&paused));
        }
        acquire.show(self.id, &self.shared.locks.gatherings);
        self.requests.add_acquire(acquire, |lock| self.held.contains(lock));
        match checked {
            Some(wants) => self.ask_checked(number, &wants, precedence, out, |it, out| it.advance(number, out)),
            None => self.advance(number, out),
        }
    }

    /// Asks for the next lock of a request, or grants all of them.
    fn advance(&mut self, number: RequestId, out: &mut Vec<u8>) {
        let Some(acquire) = self.requests.acquire(number) else { return };
        if let Some(Part { lock, want, labels, .. }) = acquire.parts.get(acquire.granted) {
            let want = Want { reserves: acquire.waits && acquire.granted + 1 < acquire.parts.len(), ..*want };
            let (lock, labels, waits) = (lock.clone(), labels.clone(), acquire.waits && !want.no_wait);
            let deadline = acquire.deadline.filter(|_| waits);
            let place_ms = acquire.since_ms.filter(|_| acquire.has_started_over);
            let asked = self.pend(
                &lock,
                if waits { RequestKind::Wait } else { RequestKind::Try },
                ReplyTo::Part(number),
                deadline,
            );
            let advance = place_ms.map(|since_ms| Input::Advance { asked: asked.clone(), since_ms });
            self.submit(&lock, Input::acquire(asked, want, waits, labels), out);
            advance.into_iter().for_each(|input| self.submit(&lock, input, out));
            return;
        }
        // The rules may have changed since the first ones were granted.
        let denied = |part: &Part| Some((part.lock.clone(), self.denial_of_lock(&part.lock, part.want)?));
        if let Some((lock, denial)) = acquire.parts.iter().find_map(denied) {
            return self.refuse_all(number, &lock, ErrorWord::Denied, denial, out);
        }
        let elsewhere = acquire.gathered().find_map(|lock| Some((lock.clone(), self.wrong_host(lock)?)));
        if let Some((lock, (error, message))) = elsewhere {
            return self.refuse_all(number, &lock, error, message, out);
        }
        if let Some(pool) = acquire.overlong_pool().cloned() {
            let message = "the members of these pools do not fit into one reply; take fewer, or one pool at a time";
            return self.refuse_all(number, &pool, ErrorWord::Limit, message.into(), out);
        }
        let Some(acquire) = self.take_acquire(number) else { return };
        self.held.extend(acquire.gathered().cloned());
        for name in acquire.gathered().filter(|_| acquire.waits) {
            self.submit(name, Input::Confirm { name: name.clone(), session: self.id }, out);
        }
        let valid_ms = self.shared.locks.storage.valid_ms();
        self.codec.send_v1(&Reply::yes(acquire.id.as_ref(), acquire.grants(valid_ms)), out);
    }

    fn take_acquire(&mut self, number: RequestId) -> Option<MultiAcquire> {
        self.requests.take_acquire(number, |lock| self.held.contains(lock))
    }

    /// The engine has answered for one lock of a request.
    pub(super) fn part(&mut self, number: RequestId, name: &LockName, answer: Answer, out: &mut Vec<u8>) {
        if self.requests.acquire(number).is_none() {
            // The request was refused meanwhile, since it lost another lock.
            if let Answer::Granted { already: false, .. } = answer {
                self.ask(name, RequestKind::Release, ReplyTo::Nobody, out, Input::Release);
            }
            return;
        }
        let Answer::Granted { already, slots, fence, .. } = answer else {
            return self.fall_apart(number, name, &answer, out);
        };
        self.requests.part_granted(number, already, slots, fence);
        if self.bye.is_some() {
            return self.fall_apart(number, name, &Answer::Cancelled, out);
        }
        if self.is_granted_nothing_new() {
            return self.fall_apart(number, name, &Answer::Closing, out);
        }
        self.advance(number, out);
    }

    /// Refuses a request that cannot have all of its locks, since the engine has refused one.
    fn fall_apart(&mut self, number: RequestId, name: &LockName, answer: &Answer, out: &mut Vec<u8>) {
        // A client may go ahead without a lock that is busy, but not without one that is paused.
        let is_busy = matches!(answer, Answer::BusyHere(_) | Answer::BusyElsewhere | Answer::TimedOut);
        let paused = self.requests.acquire(number).filter(|_| is_busy).and_then(|acquire| self.paused_part(acquire));
        let name = paused.as_ref().unwrap_or(name);
        let (error, message) = self.refusal(name, answer);
        self.refuse_all(number, name, error, message, out);
    }

    /// Refuses a request because of one of its locks, and releases those that it has.
    pub(super) fn refuse_all(
        &mut self,
        number: RequestId,
        name: &LockName,
        error: ErrorWord,
        message: String,
        out: &mut Vec<u8>,
    ) {
        let Some(acquire) = self.take_acquire(number) else { return };
        acquire.locks().for_each(|lock| self.end_consent(lock, number));
        for lock in acquire.gathered() {
            self.ask(lock, RequestKind::Release, ReplyTo::Nobody, out, Input::Release);
        }
        let refusal = Refusal { lock: Some(name.as_str().into()), ..Refusal::new(error, message) };
        self.send_refusal(acquire.id.as_ref(), refusal, out);
        // At once: to the engine, a new request for that lock would be one of its holder.
        self.pass_on(number, out);
    }

    /// Refuses the request that has been granted a lock which is lost now, or released.
    pub(super) fn part_gone(&mut self, name: &LockName, why: &Answer, out: &mut Vec<u8>) {
        if let Some(number) = self.requests.granted_to(name) {
            self.break_off(number, name, why, out);
        }
    }

    /// Refuses a request although the engine may be about to answer for its next lock.
    fn break_off(&mut self, number: RequestId, name: &LockName, why: &Answer, out: &mut Vec<u8>) {
        let asks = self.requests.acquire(number).and_then(|acquire| self.requests.get(acquire.asked?));
        let asked = asks.map(|pending| self.asked(pending));
        self.fall_apart(number, name, why, out);
        if let Some(asked) = asked {
            self.withdraw(asked, Withdrawal::Cancelled, out);
        }
    }

    /// Cancels a request for several locks, whatever the engine is about to answer for the next
    /// one. Returns whether this request to the engine was a part of one.
    pub(super) fn cancel_part(&mut self, asked: &Asked, out: &mut Vec<u8>) -> bool {
        let Some(&Pending { to: ReplyTo::Part(number), .. }) = self.requests.get(asked.request) else { return false };
        self.break_off(number, &asked.name, &Answer::Cancelled, out);
        true
    }

    /// Whether the session does not hold the lock, but a request for several locks wants it, and
    /// may have it already. The session cannot release it meanwhile.
    pub(super) fn only_gathers(&self, lock: &LockName) -> bool {
        (self.requests.is_part(lock) || self.is_held_back(lock)) && !self.held.contains(lock)
    }

    /// Whether others may wait for this session.
    pub(super) fn holds_any(&self) -> bool {
        !self.held.is_empty() || self.requests.gathers_any()
    }

    /// Releases several locks, all of which the session has to hold.
    pub(super) fn release_all(&mut self, id: Option<Id>, locks: Vec<LockName>, out: &mut Vec<u8>) {
        if let Some(lock) = locks.iter().find(|lock| !self.held.contains(lock)) {
            let message = format!("this session does not hold the lock {lock}; none was released");
            let refusal = Refusal { lock: Some(lock.as_str().into()), ..Refusal::new(ErrorWord::NotHeld, message) };
            return self.send_refusal(id.as_ref(), refusal, out);
        }
        let number = self.number();
        self.releases.push(MultiRelease { number, id, locks: locks.clone(), left: locks.len() });
        for lock in locks {
            self.ask(&lock, RequestKind::Release, ReplyTo::Released(number), out, Input::Release);
        }
    }

    /// The engine has released one of several locks, or it was lost before.
    pub(super) fn released(&mut self, number: RequestId, out: &mut Vec<u8>) {
        let Ok(place) = self.releases.binary_search_by_key(&number, |release| release.number) else { return };
        self.releases[place].left -= 1;
        if self.releases[place].left == 0 {
            let release = self.releases.remove(place);
            if self.is_cut_short() {
                return self.released_as_lost(release.id.as_ref(), out);
            }
            let locks = release.locks.iter().map(Grant::of).collect();
            self.codec.send_v1(&Reply::yes(release.id.as_ref(), Grants { locks, valid_ms: None }), out);
        }
    }
}

/// Pauses. A request must not be granted a lock that it reserved before the pause, nor keep other
/// locks from everybody for as long as a pause lasts. So it waits for the paused lock alone, and
/// starts over when it gets that.
impl Session {
    fn paused_part(&self, acquire: &MultiAcquire) -> Option<LockName> {
        let is_paused =
            |lock: &&LockName| self.pause_of(lock).is_some() && !self.held.contains(lock) && !self.is_held_around(lock);
        acquire.locks().filter(|_| acquire.waits).find(is_paused).cloned()
    }

    /// Takes the grant of one lock of a request, if the request has to start over because of a
    /// pause, or of a change to a member that it has reserved. Returns false if nothing has
    /// happened.
    pub(super) fn gather_again(
        &mut self,
        lock: &LockName,
        asked: RequestId,
        answer: &Answer,
        out: &mut Vec<u8>,
    ) -> bool {
        let Answer::Granted { already, .. } = answer else { return false };
        let Some(&Pending { to: ReplyTo::Part(number), .. }) = self.requests.get(asked) else { return false };
        let goes_on = self.bye.is_none() && !self.is_granted_nothing_new() && !self.is_outdated(asked);
        let Some(acquire) = self.requests.acquire(number).filter(|_| goes_on) else { return false };
        let paused = self.paused_part(acquire);
        let is_stale = |part: &Part| !part.already && self.has_withdrawn_member(&part.lock, &part.slots);
        let is_stale = acquire.waits && acquire.granted().iter().any(is_stale);
        if paused.is_none() && !is_stale && !(acquire.granted == 0 && acquire.awaits_resume()) {
            return false;
        }
        // While the request has a question open, a release does not end its consent to be replaced.
        self.start_over(number, paused.as_ref(), out);
        if !already {
            self.ask(lock, RequestKind::Release, ReplyTo::Nobody, out, Input::Release);
        }
        self.requests.remove(asked);
        self.advance(number, out);
        true
    }

    /// The lock that a request waits for has been paused: the request gives the others back.
    pub(super) fn wait_alone(&mut self, number: RequestId, out: &mut Vec<u8>) {
        let awaited = self.unanswered(number).filter(|it| it.kind == RequestKind::Wait).map(|it| it.name.clone());
        if let Some(lock) = awaited.filter(|lock| self.pause_of(lock).is_some() && !self.is_held_back(lock)) {
            self.start_over(number, Some(&lock), out);
        }
    }

    fn start_over(&mut self, number: RequestId, first: Option<&LockName>, out: &mut Vec<u8>) {
        let (session, all) = (self.id, &self.shared.locks.gatherings);
        for lock in self.requests.start_over(number, first, |acquire| acquire.show(session, all)) {
            self.ask(&lock, RequestKind::Release, ReplyTo::Nobody, out, Input::Release);
        }
    }
}
