//! Requests that must not be granted after a newer one: those with `sequence` or `replace`. The
//! lock directory is asked about each when it arrives, and again when the engine has granted all of
//! its locks (`peers::newest`).
//!
//! ```text
//! Arriving --MayWait--> Waiting --the engine's last grant--> Granted --MayHold--> the reply
//! ```
//!
//! While it is `Granted`, the engine's answer is held back: the request counts as unanswered, and
//! the session does not hold the lock. A refusal at any stage gives back what the engine granted.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Pending, ReplyTo, RequestKind, Session};
use crate::access::{Demand, Right};
use crate::base::clock::now_ms;
use crate::base::time_slice::TimeSlice;
use crate::locks::mailbox::Verdict;
use crate::locks::replacements::one_line;
use crate::peers::newest::{Age, Candidate};
use distrilock_engine::{Answer, Input, Mode, RequestId, Want, Withdrawal};
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{ErrorWord, Id, Replace, Replacing, Reply};

/// What an acquire says about older and newer ones.
#[derive(Debug)]
pub(super) struct Precedence {
    pub(super) replacing: Option<Replacing>,
    pub(super) sequence: Option<u64>,
    /// The locks to which neither applies.
    pub(super) resources: Vec<LockName>,
}

impl Precedence {
    /// Whether it says anything.
    pub(super) fn matters(&self) -> bool {
        self.replacing.is_some() || self.sequence.is_some()
    }
}

/// A session's requests that are checked, by the numbers of their acquires.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Checks {
    checks: BTreeMap<RequestId, Check>,
    /// Answers of the engine that wait for a verdict, with their requests to the engine.
    #[serde(skip)]
    held_back: BTreeMap<RequestId, (LockName, RequestId, Answer)>,
    /// Refusals of requests that the engine has yet to answer, by the numbers of those.
    #[serde(skip)]
    refusals: BTreeMap<RequestId, (LockName, ErrorWord, String)>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Check {
    candidate: Candidate,
    stage: Stage,
    /// Whether it has yet to replace the older ones.
    is_due_to_replace: bool,
    /// The place that it has inherited.
    place_ms: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Stage {
    Arriving,
    Waiting,
    Granted,
}

impl Checks {
    /// Whether no verdict is awaited.
    pub(super) fn is_at_rest(&self) -> bool {
        self.held_back.is_empty() && self.checks.values().all(|check| check.stage == Stage::Waiting)
    }

    /// The place that a request has inherited.
    pub(super) fn place_ms(&self, request: RequestId) -> Option<u64> {
        self.checks.get(&request)?.place_ms
    }
}

/// Arriving.
impl Session {
    /// Lets `ask` submit a request for these locks, and has it checked. Unless it is refused at
    /// once, it replaces older ones if it says so.
    pub(super) fn ask_checked(
        &mut self,
        request: RequestId,
        wants: &[(LockName, Want)],
        Precedence { replacing, sequence, resources }: Precedence,
        out: &mut Vec<u8>,
        ask: impl FnOnce(&mut Self, &mut Vec<u8>),
    ) {
        let mut own: Vec<LockName> =
            wants.iter().map(|(lock, _)| lock).filter(|it| !resources.contains(it)).cloned().collect();
        own.sort_unstable();
        let (since_ms, by) = (now_ms(), one_line(&self.describe_to_replaced()));
        // A request that cannot start during a pause must not end the work that is under way.
        let is_paused = wants.iter().any(|(lock, _)| self.pause_of(lock).is_some());
        let replacing = replacing.map(|it| if is_paused { Replacing { whom: Replace::Waiting, ..it } } else { it });
        let consented = replacing.map(|it| self.consent_to(request, own.clone(), it, (sequence, since_ms), &by));
        let (replaced, keys): (Vec<LockName>, Vec<u64>) = consented.into_iter().flatten().unzip();
        let is_due_to_replace = !replaced.is_empty();
        let (own, age) = match sequence {
            Some(sequence) => (own, Age::Number(sequence)),
            None => (replaced, Age::Arrival { since_ms, keys, ignored: Vec::new() }),
        };
        if own.is_empty() {
            return ask(self, out);
        }
        let modes = wants.iter().map(|(lock, want)| (lock.clone(), want.mode()));
        let modes: Vec<_> = modes.filter(|(_, mode)| is_due_to_replace && *mode != Mode::Exclusive).collect();
        let may_be_refused = sequence.is_some() || !modes.is_empty();
        let candidate = Candidate { own, age, by, modes };
        let check = Check { candidate: candidate.clone(), stage: Stage::Arriving, is_due_to_replace, place_ms: None };
        self.checks_mut().checks.insert(request, check);
        ask(self, out);
        let may_be_refused = may_be_refused || self.shared.deadlocks.is_looking();
        // A refusal is the last notice in the mailbox, and ends the check.
        self.read_notices(&mut TimeSlice::endless(), out);
        if !may_be_refused {
            self.replace_older(request);
        }
        if self.check(request).is_some_and(|check| check.stage == Stage::Arriving) {
            self.check_arrival(request, candidate);
        }
    }

    fn check_arrival(&mut self, request: RequestId, candidate: Candidate) {
        let replaces = self.check(request).is_some_and(|check| check.is_due_to_replace);
        let tried = self.unanswered(request).filter(|_| replaces).map(|pending| pending.name.clone());
        let shared = Arc::clone(&self.shared);
        let is_undecided = move || {
            tried.as_ref().is_some_and(|lock| shared.locks.shards.is_in_flight(lock) || shared.deadlocks.is_looking())
        };
        self.shared.newest.check_arrival((self.id, request), candidate, is_undecided);
    }

    /// A request replaces the older ones, unless it has, or has been refused.
    fn replace_older(&mut self, request: RequestId) {
        let Some(check) = self.check(request).filter(|check| check.is_due_to_replace) else { return };
        check.is_due_to_replace = false;
        let locks = check.candidate.own.clone();
        let place_ms = self.replace_by(request, &locks);
        self.check(request).into_iter().for_each(|check| check.place_ms = place_ms);
    }

    /// A request inherits a place at another daemon.
    pub(super) fn inherit(&mut self, request: RequestId, place_ms: u64, out: &mut Vec<u8>) {
        self.check(request).into_iter().for_each(|check| check.place_ms = Some(place_ms));
        self.take_inherited_place(request, out);
    }

    /// A request has its place in the queue of each lock that it waits for.
    pub(super) fn take_inherited_place(&mut self, request: RequestId, out: &mut Vec<u8>) {
        if let Some(since_ms) = self.check(request).and_then(|check| check.place_ms)
            && let Some(asked) = self.unanswered(request).map(|pending| self.asked(pending))
        {
            self.submit(&asked.name.clone(), Input::Advance { asked, since_ms }, out);
        }
    }

    /// The op `sequence`.
    pub(super) fn sequence(&mut self, id: Option<Id>, lock: LockName, reset: bool, out: &mut Vec<u8>) {
        let denial = match reset {
            true => self.denial_of_lock(&lock, Mode::Exclusive.into()),
            false => self.denial(Demand { right: Right::Look, lock: Some(&lock), want: None }),
        };
        if let Some(denial) = denial {
            return self.refuse(id.as_ref(), ErrorWord::Denied, &denial, out);
        }
        let request = self.pend(&lock, RequestKind::Sequence, ReplyTo::V1(id), None).request;
        self.charge();
        self.shared.newest.look((self.id, request), lock, reset);
    }

    fn checks_mut(&mut self) -> &mut Checks {
        &mut self.replaceable.get_or_insert_default().checks
    }

    fn check(&mut self, request: RequestId) -> Option<&mut Check> {
        self.replaceable.as_mut()?.checks.checks.get_mut(&request)
    }
}

/// Answers of the engine, and verdicts.
impl Session {
    /// Returns an answer of the engine, unless it has to wait for a verdict.
    pub(super) fn hold_back(
        &mut self,
        name: &LockName,
        asked: RequestId,
        answer: Answer,
        out: &mut Vec<u8>,
    ) -> Option<Answer> {
        let Some(pending) = self.replaceable.as_ref().and_then(|_| self.requests.get(asked)) else {
            return Some(answer);
        };
        let (request, is_last) = match pending.to {
            ReplyTo::Part(number) => (number, self.requests.acquire(number).is_some_and(|acquire| acquire.lacks_one())),
            _ => (asked, true),
        };
        if pending.kind == RequestKind::Release {
            // It was sent before the grant was read, and the engine has carried it out.
            self.void_held_back(name, Answer::Cancelled, out);
        }
        let is_refused = self.checks_mut().refusals.contains_key(&asked);
        let Some(check) = self.check(request).filter(|_| !is_refused) else { return Some(answer) };
        match answer {
            Answer::Granted { .. } if is_last => {
                check.stage = Stage::Granted;
                let candidate = check.candidate.clone();
                self.shared.newest.check_grant((self.id, request), candidate);
            }
            // A lower number is refused as such, whoever has the lock.
            Answer::BusyHere(_) | Answer::BusyElsewhere | Answer::TimedOut
                if check.stage == Stage::Arriving && matches!(check.candidate.age, Age::Number(_)) => {}
            _ => return Some(answer),
        }
        self.checks_mut().held_back.insert(request, (name.clone(), asked, answer));
        None
    }

    /// The acquire whose grant of this lock is held back.
    fn held_back_grant(&self, lock: &LockName) -> Option<RequestId> {
        let mut held_back = self.replaceable.iter().flat_map(|it| &it.checks.held_back);
        let (request, _) =
            held_back.find(|(_, (name, _, answer))| name == lock && matches!(answer, Answer::Granted { .. }))?;
        Some(*request)
    }

    /// Whether a request to the engine is going to be refused, whatever the engine answers.
    pub(super) fn is_outdated(&self, asked: RequestId) -> bool {
        self.replaceable.as_ref().is_some_and(|it| it.checks.refusals.contains_key(&asked))
    }

    /// Whether the engine has granted a lock, and the client does not know.
    pub(super) fn is_held_back(&self, lock: &LockName) -> bool {
        self.held_back_grant(lock).is_some()
    }

    /// A lock is lost or released. If its grant is held back, this becomes the answer instead.
    pub(super) fn void_held_back(&mut self, lock: &LockName, instead: Answer, out: &mut Vec<u8>) {
        let Some(request) = self.held_back_grant(lock) else { return };
        if let Some((name, asked, _)) = self.checks_mut().held_back.remove(&request) {
            self.answered(&name, asked, instead, out);
        }
    }

    /// Lets the answer pass that was held back for an acquire. Returns whether there was one.
    pub(super) fn pass_on(&mut self, request: RequestId, out: &mut Vec<u8>) -> bool {
        let held_back = self.replaceable.as_mut().and_then(|it| it.checks.held_back.remove(&request));
        held_back.map(|(name, asked, answer)| self.answered(&name, asked, answer, out)).is_some()
    }

    /// The lock directory has answered.
    pub(super) fn checked(&mut self, request: RequestId, verdict: Verdict, out: &mut Vec<u8>) {
        if self.requests.get(request).is_some_and(|pending| pending.kind == RequestKind::Sequence) {
            return self.reply_to_sequence(request, verdict, out);
        }
        let Some(check) = self.check(request) else { return };
        match (verdict, check.stage) {
            (Verdict::MayWait(future), Stage::Arriving) => {
                check.stage = Stage::Waiting;
                if let Age::Arrival { ignored, .. } = &mut check.candidate.age {
                    *ignored = future;
                }
                let candidate = check.candidate.clone();
                self.shared.newest.watch((self.id, request), &candidate);
                self.pass_on(request, out);
                self.replace_older(request);
            }
            (Verdict::MayHold, Stage::Granted) => {
                let locks = check.candidate.own.clone();
                self.replace_older(request);
                self.leave_queue(request, &locks);
                self.end_check(request);
                self.pass_on(request, out);
            }
            (Verdict::Refused(lock, error, message), _) => self.refuse_unanswered(request, lock, error, message, out),
            (Verdict::Disagrees(lock, answer), Stage::Arriving) => {
                let (error, message) = self.refusal(&lock, &answer);
                self.refuse_unanswered(request, lock, error, message, out);
            }
            // The verdict on the grant is still to come.
            _ => {}
        }
    }

    fn reply_to_sequence(&mut self, request: RequestId, verdict: Verdict, out: &mut Vec<u8>) {
        let Some(Pending { to: ReplyTo::V1(id), .. }) = self.requests.remove(request) else { return };
        match verdict {
            Verdict::Recorded(recorded) => self.codec.send_v1(&Reply::yes(id.as_ref(), recorded), out),
            Verdict::Refused(_, error, message) => self.refuse(id.as_ref(), error, &message, out),
            verdict => unreachable!("{verdict:?} is about an acquire"),
        }
    }

    /// Refuses an acquire because of one of its locks, whatever the engine is about to answer.
    pub(super) fn refuse_unanswered(
        &mut self,
        request: RequestId,
        lock: LockName,
        error: ErrorWord,
        message: String,
        out: &mut Vec<u8>,
    ) {
        let Some(asked) = self.unanswered(request).map(|pending| self.asked(pending)) else { return };
        self.end_check(request);
        self.checks_mut().refusals.entry(asked.request).or_insert((lock, error, message));
        if !self.pass_on(request, out) {
            self.withdraw(asked, Withdrawal::Cancelled, out);
        }
    }

    /// Sends such a refusal, even if the engine granted the request before it was withdrawn.
    /// Returns whether there is one.
    pub(super) fn refuse_if_outdated(&mut self, pending: &Pending, answer: &Answer, out: &mut Vec<u8>) -> bool {
        let refusal = self.replaceable.as_mut().and_then(|it| it.checks.refusals.remove(&pending.request));
        let Some((lock, error, message)) = refusal else { return false };
        if matches!(answer, Answer::Granted { already: false, .. }) {
            self.ask(&pending.name, RequestKind::Release, ReplyTo::Nobody, out, Input::Release);
        }
        match &pending.to {
            ReplyTo::V1(id) => self.refuse(id.as_ref(), error, &message, out),
            ReplyTo::Part(number) => self.refuse_all(*number, &lock, error, message, out),
            ReplyTo::V0(..) | ReplyTo::Nobody | ReplyTo::Released(_) => {}
        }
        true
    }

    /// An acquire is decided.
    pub(super) fn end_check(&mut self, request: RequestId) {
        if let Some(check) = self.replaceable.as_mut().and_then(|it| it.checks.checks.remove(&request)) {
            self.shared.newest.unwatch((self.id, request), &check.candidate);
        }
    }

    /// Starts or ends the watch on the numbers of all these requests.
    pub(super) fn watch_numbers(&self, checks: &Checks, watches: bool) {
        for (request, check) in &checks.checks {
            match watches {
                true => self.shared.newest.watch((self.id, *request), &check.candidate),
                false => self.shared.newest.unwatch((self.id, *request), &check.candidate),
            }
        }
    }
}
