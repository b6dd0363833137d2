//! Requests of version 1 and their replies (docs/reference/protocol.md, chapters 3 to 5).

use std::sync::Arc;

use super::acquire::reply::refusal_naming;
use super::agreement::Agreement;
use super::listing::PartialListing;
use super::question::Question;
use super::{AcquireInput, Pending, ReplyTo, RequestKind, Session};
use crate::access::{Demand, Origin, Right};
use crate::account::LockView;
use crate::base::clock::millis;
use crate::base::time_slice::TimeSlice;
use crate::daemon::locks::mailbox::Verdict;
use crate::daemon::views::conditions::Conditions;
use crate::daemon::views::listing::hide_unseen;
use distrilock_engine::{Answer, Input, Mode, RequestId, Run};
use distrilock_protocol::limits::LOCKS_PER_REQUEST_MAX;
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{
    Cancelled, Done, ErrorWord, Grant, Grants, HelloReply, Id, Introduction, OfJob, Op, OpKind, Pong, Refusal, Reply,
    Request, Stamped, Token, VERSION, Welcome, is_about_job,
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
            op @ (Op::Acquire { .. } | Op::AcquireAll { .. }) => self.acquire(id, op, out),
            Op::IfAgreed(acquire) => self.acquire_if_agreed(Request { id, op: *acquire }, out),
            Op::Sequence { lock, reset } => self.sequence(id, lock, reset, out),
            Op::ReleaseAll(locks) => self.release_all(id, &locks, out),
            Op::Release(lock) | Op::Verify(lock) | Op::Stamp { lock, .. } | Op::StampOfJob { lock, .. }
                if self.may_be_reserved(&lock) =>
            {
                self.reply_v1(id.as_ref(), &lock, Answer::NotHeld { by_another: false }, out);
            }
            Op::Stamp { lock, run } => self.stamp(id, &lock, run, out),
            Op::StampOfJob { lock, names, run } => self.stamp(id, &lock, Some(super::stamps::of_job(&names, run)), out),
            Op::Report { lock, status } => self.report(id, &lock, status, out),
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
        let number = waiting.map(|pending| pending.number);
        let is_batch = waiting.and_then(|it| it.acquire.as_ref()).is_some_and(|it| it.machine.is_batch);
        if let Some(number) = number {
            self.drive(number, AcquireInput::Cancel, out);
            // Its answer is the last one in the mailbox.
            while self.unread {
                self.read_notices(&mut TimeSlice::endless(), out);
            }
        }
        // A request that the engine granted a moment before has been answered as well, but it was
        // not cancelled. A batch always is, whatever the notices have cancelled after it.
        let cancelled = is_batch || number.is_some() && self.last_cancelled == number;
        self.codec.send_v1(&Reply::yes(id, Cancelled { cancelled }), out);
    }

    /// Releases several locks, all of which the session has to hold.
    fn release_all(&mut self, id: Option<Id>, locks: &[LockName], out: &mut Vec<u8>) {
        if let Some(lock) = locks.iter().find(|lock| !self.held.contains(lock)) {
            let message = format!("this session does not hold the lock {lock}; none was released");
            return self.send_refusal(id.as_ref(), refusal_naming(lock, ErrorWord::NotHeld, message), out);
        }
        let to = ReplyTo::ReleaseAll(Arc::new((id, locks.to_vec())));
        // `repeat_n` keeps no clone, so the last answer finds the only reference.
        for (lock, to) in locks.iter().zip(std::iter::repeat_n(to, locks.len())) {
            self.ask(lock, RequestKind::Release, to, out, Input::Release);
        }
    }

    pub(super) fn reply_to_release_all(&mut self, id: Option<&Id>, locks: &[LockName], out: &mut Vec<u8>) {
        if self.is_cut_short() {
            return self.released_as_lost(id, out);
        }
        let locks = locks.iter().map(Grant::of).collect();
        self.codec.send_v1(&Reply::yes(id, Grants { locks, valid_ms: None }), out);
    }

    /// Reads or resets the sequence number of a lock.
    fn sequence(&mut self, id: Option<Id>, lock: LockName, reset: bool, out: &mut Vec<u8>) {
        let denial = match reset {
            true => self.denial_of_lock(&lock, Mode::Exclusive.into()),
            false => self.denial(Demand { right: Right::Look, lock: Some(&lock), want: None }),
        };
        if let Some(denial) = denial {
            return self.refuse(id.as_ref(), ErrorWord::Denied, &denial, out);
        }
        let request = self.pend(&lock, RequestKind::Sequence, ReplyTo::V1(id)).request;
        self.charge();
        self.shared.newest.look((self.id, request), lock, reset);
    }

    pub(super) fn reply_to_sequence(&mut self, request: RequestId, verdict: Verdict, out: &mut Vec<u8>) {
        let Some(Pending { to: ReplyTo::V1(id), .. }) = self.requests.remove(request) else { return };
        match verdict {
            Verdict::Recorded(recorded) => self.codec.send_v1(&Reply::yes(id.as_ref(), recorded), out),
            Verdict::Refused(_, error, message) => self.refuse(id.as_ref(), error, &message, out),
            verdict => unreachable!("{verdict:?} is about an acquire"),
        }
    }

    /// Answers `check_host`. Of a lock that the session may not see, it reveals nothing.
    fn check_host(&mut self, id: Option<&Id>, lock: &LockName, out: &mut Vec<u8>) {
        let mut view = LockView::default();
        if self.sees(lock) {
            if let Some((error, message)) = self.wrong_host(lock) {
                self.record_skip(lock);
                return self.refuse(id, error, &message, out);
            }
            Conditions::now(&self.shared.locks).apply(&mut view, lock);
            hide_unseen(&mut view, |pool| self.sees(pool));
        }
        self.codec.send_v1(&Reply::yes(id, view.settings), out);
    }

    /// Records that two names are one lock to this session, so that lists show it once.
    fn alias(&mut self, id: Option<&Id>, lock: LockName, of: LockName, out: &mut Vec<u8>) {
        // Lists are made again only when a lock changes. The history leaves aliases out, which must
        // not be a way to hide the use of any lock.
        if self.held.contains(&lock) || lock == of || !lock.as_str().starts_with("__") {
            let message = "send \"alias\" with the names of two different paths, and before the acquire";
            return self.refuse(id, ErrorWord::BadRequest, message, out);
        }
        let mut aliases = self.mailbox.aliases();
        aliases.insert(lock, of);
        if aliases.len() > LOCKS_PER_REQUEST_MAX {
            let message = format!("a session can have {LOCKS_PER_REQUEST_MAX} aliases at most");
            return self.refuse(id, ErrorWord::Limit, &message, out);
        }
        self.mailbox.set_aliases(aliases);
        self.codec.send_v1(&Reply::yes(id, Done {}), out);
    }

    /// Replies to a request other than an acquire.
    pub(super) fn reply_v1(&mut self, id: Option<&Id>, name: &LockName, answer: Answer, out: &mut Vec<u8>) {
        match answer {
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
            answer => {
                let (error, message) = self.refusal(name, &answer);
                self.refuse(id, error, &message, out);
            }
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
