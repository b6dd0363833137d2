//! Requests of version 1 and their replies (docs/reference/protocol.md, chapters 3 to 5).

use std::time::{Duration, Instant};

use super::agreement::Agreement;
use super::listing::PartialListing;
use super::newest::Precedence;
use super::question::Question;
use super::{ReplyTo, RequestKind, Session};
use crate::access::{Demand, Origin, Right};
use crate::account::disagreement;
use crate::base::clock::millis;
use crate::base::time_slice::TimeSlice;
use distrilock_engine::limits::{QUERIES_MAX, QUEUE_MAX};
use distrilock_engine::{Answer, Input, Mode, Run, Want, Withdrawal};
use distrilock_protocol::name::LockName;
use distrilock_protocol::pool::Labels;
use distrilock_protocol::v1::{
    Cancelled, Done, ErrorWord, Grant, HelloReply, Id, Introduction, ModeWord, OfJob, Op, OpKind, Pong, Refusal, Reply,
    Request, Stamped, Token, VERSION, Wait, Welcome, is_about_job, is_held_around,
};

impl Session {
    pub(super) fn request_v1(&mut self, request: Request, out: &mut Vec<u8>) {
        if self.answer_at_once(&request, out) {
            return;
        }
        let Request { id, op } = request;
        // A token says whose limits count, and comes before them.
        let presents_token = matches!(op, Op::Hello { token: Some(_), .. });
        if !presents_token && let Some(limit) = self.refusal_of_session() {
            return self.turn_away(id.as_ref(), &limit, out);
        }
        // A conditional acquire is counted when it is unwrapped.
        if op.kind() == OpKind::Limited && !matches!(op, Op::IfAgreed(_)) && self.asks_too_often() {
            let message =
                "these are more requests a second than the access rules allow (requests_per_second); slow down";
            return self.refuse(id.as_ref(), ErrorWord::Limit, message, out);
        }
        if let Some(used) = id.as_ref().filter(|id| self.requests.with_id(id).is_some()) {
            let message = "a request with this id is still unanswered; give each request its own id";
            return self.refuse(Some(used), ErrorWord::BadRequest, message, out);
        }
        match op {
            Op::Hello { introduction, token } => self.hello(id.as_ref(), introduction, token.as_ref(), out),
            Op::HostNames(names) => {
                self.mailbox.set_host_names(Some(names));
                self.codec.send_v1(&Reply::yes(id.as_ref(), Done {}), out);
            }
            Op::Acquire { lock, want, wait, replacing, sequence, labels } => {
                self.acquire(
                    id,
                    &lock,
                    (want, labels),
                    wait,
                    Precedence { replacing, sequence, resources: Vec::new() },
                    out,
                );
            }
            Op::AcquireAll { wants, wait, replacing, sequence, resources, labels } => {
                self.acquire_all(id, wants, &labels, wait, Precedence { replacing, sequence, resources }, out);
            }
            Op::IfAgreed(acquire) => self.acquire_if_agreed(Request { id, op: *acquire }, out),
            Op::Sequence { lock, reset } => self.sequence(id, lock, reset, out),
            Op::ReleaseAll(locks) => self.release_all(id, locks, out),
            // The engine may grant it at any moment to a request for several locks: even then the
            // session does not hold it yet.
            Op::Release(lock) | Op::Verify(lock) | Op::Stamp { lock, .. } | Op::StampOfJob { lock, .. }
                if self.only_gathers(&lock) =>
            {
                self.reply_v1(id.as_ref(), &lock, Answer::NotHeld { by_another: false }, out);
            }
            Op::Stamp { lock, run } => self.stamp(id, &lock, run, out),
            Op::StampOfJob { lock, names, run } => self.stamp(id, &lock, Some(super::stamps::of_job(&names, run)), out),
            Op::PeekStamp { lock, names } => self.peek_stamp(id, lock, names, out),
            Op::Release(lock) => self.ask(&lock, RequestKind::Release, ReplyTo::V1(id), out, Input::Release),
            Op::Verify(lock) => self.ask(&lock, RequestKind::Verify, ReplyTo::V1(id), out, Input::Verify),
            Op::Peek { lock, .. } if !self.sees(&lock) => {
                let demand = Demand { right: Right::Look, lock: Some(&lock), want: None };
                let denial = self.denial(demand).unwrap_or_default();
                self.refuse(id.as_ref(), ErrorWord::Denied, &denial, out);
            }
            Op::Peek { lock, all } => {
                let kind = if all { RequestKind::PeekAll } else { RequestKind::Peek };
                self.ask(&lock, kind, ReplyTo::V1(id), out, Input::Peek);
            }
            Op::Cancel(request) => self.cancel(id.as_ref(), &request, out),
            Op::List { after, all, runs } => self.list(id, after, all, runs, out),
            Op::ListOne(lock) => self.look_everywhere(Question::List { id, page: PartialListing::of(lock) }, out),
            Op::History(query) => self.history(id, *query, out),
            Op::Watch { all } => self.watch(id.as_ref(), all, out),
            Op::Kick(kick) => self.kick(id.as_ref(), *kick, out),
            Op::Drain { end } => self.drain(id.as_ref(), end, out),
            Op::Timing(timing) => self.timing(id.as_ref(), &timing, out),
            Op::Stopping => self.stopping(id.as_ref(), out),
            Op::Stopped(key) => self.stopped(id.as_ref(), &key, out),
            Op::Restrict => self.restrict(id.as_ref(), out),
            Op::Job(job) => self.job(id.as_ref(), *job, out),
            Op::Alias { lock, of } => self.alias(id.as_ref(), lock, of, out),
            Op::Settings(query) => self.answer_now(Question::Settings { id, query: *query }, out),
            Op::Configure(configure) => self.configure(id, *configure, out),
            Op::CheckHost(lock) => self.check_host(id.as_ref(), &lock, out),
            Op::Health => self.health(id, out),
            Op::Ping => {
                let valid_ms = self.shared.locks.storage.valid_ms();
                self.codec.send_v1(&Reply::yes(id.as_ref(), Pong { valid_ms }), out);
            }
            Op::Bye => {
                self.stop_awaiting(|question, _| !question.delays_bye());
                self.bye(id, out);
            }
        }
    }

    fn hello(&mut self, id: Option<&Id>, introduction: Box<Introduction>, token: Option<&Token>, out: &mut Vec<u8>) {
        if let Some(Err(denial)) = token.map(|token| self.present(token)) {
            return self.refuse(id, ErrorWord::Denied, &denial, out);
        }
        if let Some(limit) = self.refusal_of_session() {
            return self.turn_away(id, &limit, out);
        }
        self.mailbox.introduce(introduction);
        self.agreement = self.agreement.after_hello();
        let identity = self.mailbox.identity();
        let is_neighbour = matches!(identity.origin, Origin::Unix(_));
        let welcome = Welcome {
            version: VERSION,
            session: self.id.to_string(),
            node: self.shared.node.to_string(),
            directory: self.shared.locks.storage.kind().to_owned(),
            dead_after_ms: millis(self.shared.settings.dead_after),
            stop_ms: self.shared.locks.storage.stop_ms(),
            valid_ms_min: self.shared.locks.storage.valid_ms_min(),
            identity: Some(identity).filter(|it| it.is_known()).map(|it| it.to_string()),
            path: self.shared.locks.storage.files.directory().to_str().filter(|_| is_neighbour).map(str::to_owned),
            log: self.shared.telemetry.log_place.get().filter(|_| is_neighbour).cloned(),
            directory_id: self.shared.locks.storage.shared_id.get().cloned(),
        };
        let mut reply = HelloReply::new(welcome, self.shared.settings.lock_delay_ms(), self.shared.access.has_tokens());
        reply.settings = self.shared.locks.name_settings.any();
        reply.sessions_limited = self.rights.share.as_ref().is_some_and(|share| share.limits_sessions());
        self.codec.send_v1(&Reply::yes(id, reply), out);
    }

    fn acquire_if_agreed(&mut self, acquire: Request, out: &mut Vec<u8>) {
        if self.agreement == Agreement::Agreed {
            return self.request_v1(acquire, out);
        }
        let message = "no timing is agreed; follow the reply to hello, and ask again without \"if_agreed\"";
        // It is a step of the handshake, so the metrics do not count it as a client's mistake.
        self.codec.send_v1(&Reply::no(acquire.id.as_ref(), Refusal::new(ErrorWord::BadRequest, message)), out);
    }

    fn acquire(
        &mut self,
        id: Option<Id>,
        lock: &LockName,
        (want, labels): (Want, Labels),
        wait: Wait,
        precedence: Precedence,
        out: &mut Vec<u8>,
    ) {
        if let Some((error, message)) = self.refusal_of_acquire([lock], wait) {
            return self.refuse(id.as_ref(), error, &message, out);
        }
        if let Some(denial) = self.denial_of_lock(lock, want) {
            return self.refuse(id.as_ref(), ErrorWord::Denied, &denial, out);
        }
        if self.refuse_own_job(id.as_ref(), [(lock, want, &labels)], wait, out) {
            return;
        }
        if let Some((error, message)) = self.refusal_by_settings(lock, wait != Wait::No) {
            return self.refuse(id.as_ref(), error, &message, out);
        }
        if let Some(why) = precedence.matters().then(|| self.pool_mismatch(lock, want, &labels)).flatten() {
            return self.refuse(id.as_ref(), ErrorWord::Mismatch, &why, out);
        }
        let kind = if wait == Wait::No { RequestKind::Try } else { RequestKind::Wait };
        let asked = self.pend(lock, kind, ReplyTo::V1(id), deadline(wait));
        let request = asked.request;
        let input = Input::acquire(asked, want, kind == RequestKind::Wait, labels);
        if precedence.matters() {
            self.ask_checked(request, &[(lock.clone(), want)], precedence, out, |it, out| it.submit(lock, input, out));
        } else {
            self.submit(lock, input, out);
        }
        if kind == RequestKind::Wait {
            self.requests.share_name(request, |name| self.shared.locks.shards.own_name(name));
        }
    }

    /// Stamps are read and written one by one, so that those of a session must not pile up.
    fn stamp(&mut self, id: Option<Id>, lock: &LockName, run: Option<Run>, out: &mut Vec<u8>) {
        if self.requests.asks_for_stamp(lock) {
            let message = format!("a request of this session already asks for the stamp of the lock {lock}");
            return self.refuse(id.as_ref(), ErrorWord::BadRequest, &message, out);
        }
        self.ask(lock, RequestKind::Stamp, ReplyTo::V1(id), out, |asked| Input::Stamp { asked, run });
    }

    fn cancel(&mut self, id: Option<&Id>, request: &Id, out: &mut Vec<u8>) {
        let waiting = self.requests.with_id(request).filter(|it| it.kind == RequestKind::Wait);
        let asked = waiting.map(|pending| self.asked(pending));
        let number = asked.as_ref().map(|asked| asked.request);
        if let Some(asked) = asked {
            if self.cancel_part(&asked, out) {
                return self.codec.send_v1(&Reply::yes(id, Cancelled { cancelled: true }), out);
            }
            self.withdraw(asked, Withdrawal::Cancelled, out);
            // Its answer is the last one in the mailbox.
            while self.unread {
                self.read_notices(&mut TimeSlice::endless(), out);
            }
        }
        // A request that the engine granted a moment before has been answered as well, but it was
        // not cancelled.
        let cancelled = number.is_some() && self.last_cancelled == number;
        self.codec.send_v1(&Reply::yes(id, Cancelled { cancelled }), out);
    }

    pub(super) fn reply_v1(&mut self, id: Option<&Id>, name: &LockName, answer: Answer, out: &mut Vec<u8>) {
        match answer {
            Answer::Granted { mode, already, slots, fence } => {
                let valid_ms = self.shared.locks.storage.valid_ms();
                let is_plain = mode == Mode::Exclusive && !already && valid_ms.is_none();
                if is_plain {
                    return self.codec.send_yes(id, name, fence, out);
                }
                let mode = (mode == Mode::Shared).then_some(ModeWord::Shared);
                let already = already.then_some(true);
                let grant = Grant { mode, already, fence, valid_ms, ..Grant::of(name) }.with_slots(&slots);
                self.codec.send_v1(&Reply::yes(id, grant), out);
            }
            Answer::Released { .. } if self.is_cut_short() => self.released_as_lost(id, out),
            Answer::Released { .. } | Answer::Real => self.codec.send_yes(id, name, None, out),
            Answer::RealWith { slots, fence } => {
                let grant = Grant { fence, ..Grant::of(name) }.with_slots(&slots);
                self.codec.send_v1(&Reply::yes(id, grant), out);
            }
            Answer::Stamped(age_ms) => {
                self.codec.send_v1(&Reply::yes(id, Stamped { lock: name.as_str().into(), age_ms }), out);
            }
            Answer::Peeked(view) => {
                let peeked = self.peeked(name, &view, false);
                self.codec.send_v1(&Reply::yes(id, peeked), out);
            }
            Answer::Deadlock(message) if is_held_around(&message) => self.refuse_as_held_around(id, name, out),
            answer => {
                let (error, message) = self.refusal(name, &answer);
                self.refuse(id, error, &message, out);
            }
        }
    }

    /// The error word and the message of a refusal.
    pub(super) fn refusal(&self, name: &LockName, answer: &Answer) -> (ErrorWord, String) {
        match answer {
            Answer::Granted { .. }
            | Answer::Released { .. }
            | Answer::Real
            | Answer::RealWith { .. }
            | Answer::Stamped(_)
            | Answer::Peeked(_) => {
                unreachable!("{answer:?} is no refusal")
            }
            Answer::BusyHere(_) | Answer::BusyElsewhere | Answer::TimedOut => self.refusal_of_busy(name, answer),
            Answer::QueueFull => (
                ErrorWord::Limit,
                format!(
                    "{QUEUE_MAX} requests wait for the lock {name}, or {QUERIES_MAX} questions about it, which is the \
                     limit for one lock; try again later"
                ),
            ),
            Answer::Mismatch => (
                ErrorWord::Mismatch,
                "this session holds the lock in another mode, or other slots of it; release it first".into(),
            ),
            Answer::Misfit(why) => (ErrorWord::Mismatch, self.with_pool_of_member(name, why.to_string())),
            Answer::Disagrees { held, asked } => (ErrorWord::Mismatch, disagreement(*held, *asked)),
            Answer::Deadlock(cycle) => (ErrorWord::Deadlock, cycle.to_string()),
            Answer::Cancelled => (ErrorWord::Cancelled, "the wait was cancelled".into()),
            Answer::Closing => self.wrong_host(name).unwrap_or_else(|| {
                let message = self.refusal_of_anything_new();
                (ErrorWord::Closing, message.unwrap_or_else(|| "the daemon stops; connect again".into()))
            }),
            Answer::NotHeld { .. } => (ErrorWord::NotHeld, format!("this session does not hold the lock {name}")),
            Answer::Lost(reason) => (ErrorWord::Lost, format!("the lock {name} is lost: {reason}")),
            Answer::Storage(fault) => (ErrorWord::Storage, format!("{fault}: {}", fault.remedy())),
        }
    }

    pub(super) fn refuse(&mut self, id: Option<&Id>, error: ErrorWord, message: &str, out: &mut Vec<u8>) {
        self.send_refusal(id, Refusal::new(error, message), out);
    }

    /// Sends a refusal.
    pub(super) fn send_refusal(&mut self, id: Option<&Id>, refusal: Refusal<'_>, out: &mut Vec<u8>) {
        self.shared.telemetry.counts.refused(&refusal.error);
        self.agreement = self.agreement.after_refusal();
        if refusal.error == ErrorWord::Deadlock && is_about_job(&refusal.message) {
            return self.codec.send_v1(&Reply { id, ok: false, body: OfJob::from(refusal) }, out);
        }
        self.codec.send_v1(&Reply::no(id, refusal), out);
    }
}

/// When a request stops waiting.
pub(super) fn deadline(wait: Wait) -> Option<Instant> {
    match wait {
        Wait::No | Wait::NoLimit => None,
        // A time beyond the clock's range is as good as no limit.
        Wait::Millis(millis) => Instant::now().checked_add(Duration::from_millis(millis)),
    }
}
