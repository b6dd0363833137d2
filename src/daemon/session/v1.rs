//! Requests of version 1 and their replies (docs/reference/protocol.md, sections 3 to 5).

use std::sync::Arc;

use serde::Serialize;

use super::Session;
use super::acquire::machine::Input as AcquireInput;
use super::agreement::Agreement;
use super::once::reports_end;
use super::pending::{Pending, ReleaseAll, ReplyTo, RequestKind};
use super::queries::admin;
use super::queries::listing::{ListQuery, PartialListing};
use super::queries::peek::{self, Scope};
use super::queries::query::Query;
use super::queries::{stamps, welcome};
use super::refused::Refused;
use crate::access::{Demand, Right};
use crate::base::time_slice::TimeSlice;
use crate::daemon::locks::Drain;
use crate::daemon::locks::mailbox::SequenceVerdict;
use crate::daemon::scheduled::runs::RunsOf;
use crate::daemon::sequence::SequenceOp;
use distrilock_engine::{Answer, Input, Mode, RequestId, Run};
use distrilock_protocol::limits::LOCKS_PER_REQUEST_MAX;
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{
    BackgroundProcess, Cancelled, Done, ErrorWord, Grant, Grants, Id, Introduction, Op, OpKind, Pong, Refusal, Reply,
    Request, Stamped, Token,
};

impl Session {
    /// Runs the checks that apply to every op. An id must not be in use, since replies and `cancel`
    /// identify a request by it.
    pub(super) fn request_v1(&mut self, request: Request, out: &mut Vec<u8>) {
        if self.try_fast_answer(&request, out) {
            return;
        }
        let Request { id, op } = request;
        // A token decides whose limits apply, so `hello` checks them after it has read the token.
        let presents_token = matches!(op, Op::Hello { token: Some(_), .. });
        if !presents_token && let Err(limit) = self.refresh_rights() {
            return self.turn_away(id.as_ref(), &limit, out);
        }
        // A conditional acquire is counted when it is unwrapped and comes here again.
        let is_rate_limited = op.kind() == OpKind::Limited && !matches!(op, Op::IfAgreed(_)) && !reports_end(&op);
        if is_rate_limited && self.asks_too_often() {
            let message =
                "these are more requests a second than the access rules allow (requests_per_second); slow down";
            return self.refuse(id.as_ref(), ErrorWord::Limit, message, out);
        }
        if let Some(id) = &id
            && self.requests.with_id(id).is_some()
        {
            let message = "a request with this id is still unanswered; give each request its own id";
            return self.refuse(Some(id), ErrorWord::BadRequest, message, out);
        }
        self.dispatch(id, op, out);
    }

    fn dispatch(&mut self, id: Option<Id>, op: Op, out: &mut Vec<u8>) {
        match op {
            Op::Hello { introduction, token } => self.hello(id.as_ref(), introduction, token.as_ref(), out),
            Op::HostNames(names) => {
                self.mailbox.set_host_names(Some(names));
                self.codec.send_v1(&Reply::yes(id.as_ref(), Done {}), out);
            }
            op @ (Op::Acquire { .. } | Op::AcquireAll { .. }) => self.acquire(id, op, out),
            Op::IfAgreed(acquire) => self.acquire_if_agreed(Request { id, op: *acquire }, out),
            Op::Sequence { lock, reset: false } => self.sequence(id, lock, SequenceOp::Read, out),
            Op::Sequence { lock, reset: true } => self.sequence(id, lock, SequenceOp::Reset, out),
            Op::ReleaseAll(locks) => self.release_all(id, &locks, out),
            // The engine would take the session for a holder, but the client has no grant yet.
            Op::Release(lock) | Op::Verify(lock) | Op::Stamp { lock, .. } | Op::StampOfJob { lock, .. }
                if self.may_be_reserved(&lock) =>
            {
                self.reply_v1(id.as_ref(), &lock, Answer::NotHeld { by_another: false }, out);
            }
            Op::Stamp { lock, run } => self.stamp(id, &lock, run, out),
            Op::StampOfJob { lock, names, run } => self.stamp(id, &lock, Some(stamps::run_of_job(&names, run)), out),
            Op::Once(request) => self.once(id, *request, out),
            Op::Report { lock, status } => self.report(id, &lock, status, out),
            Op::Background(processes) => self.background(id.as_ref(), processes, out),
            Op::PeekStamp { lock, names } => self.peek_stamp(id, lock, names, out),
            Op::Release(lock) => self.ask(&lock, RequestKind::Release, ReplyTo::V1(id), out, Input::Release),
            Op::Verify(lock) => self.ask(&lock, RequestKind::Verify, ReplyTo::V1(id), out, Input::Verify),
            Op::Peek { lock, .. } | Op::PeekMembers { lock, .. } if !self.sees(&lock) => {
                let demand = Demand { right: Right::Look, lock: Some(&lock), want: None };
                let denial = self.caller().denial(&self.shared, demand).unwrap_or_default();
                self.refuse(id.as_ref(), ErrorWord::Denied, &denial, out);
            }
            Op::Peek { lock, all } => {
                let kind = if all { RequestKind::PeekAll } else { RequestKind::Peek };
                self.ask(&lock, kind, ReplyTo::V1(id), out, Input::Peek);
            }
            Op::PeekMembers { lock, members } => self.peek_members(id, lock, members, out),
            Op::Cancel(request) => self.cancel(id.as_ref(), &request, out),
            Op::List { after, all, runs } => self.list(id, ListQuery { after, all, runs, of: RunsOf::All }, out),
            Op::ListRunsOf { after, patterns } => self.list(id, ListQuery::with_runs_of(after, patterns), out),
            Op::ListOne(lock) => self.answer_from_boards(Query::List { id, page: PartialListing::for_name(lock) }, out),
            Op::History(query) => self.history(id, *query, out),
            Op::Watch { all } => self.watch(id.as_ref(), Scope::of_flag(all), out),
            Op::Kick(kick) => self.reply(id.as_ref(), admin::kick(self.caller(), &self.shared, *kick), out),
            Op::Drain { end: false } => self.drain(id, Drain::Start, out),
            Op::Drain { end: true } => self.drain(id, Drain::End, out),
            Op::DrainSummary => self.drain_summary(id, out),
            Op::Timing(timing) => self.timing(id.as_ref(), &timing, out),
            Op::Stopping => self.stopping(id.as_ref(), out),
            Op::Stopped(key) => self.reply(id.as_ref(), admin::stopped(&self.shared, &key), out),
            Op::Restrict => self.restrict(id.as_ref(), out),
            Op::Job(job) => self.job(id.as_ref(), *job, out),
            Op::Alias { lock, of } => self.alias(id.as_ref(), lock, of, out),
            Op::Settings(query) => self.answer_now(Query::Settings { id, query: *query }, out),
            Op::Configure(configure) => self.configure(id, *configure, out),
            Op::CheckHost(lock) => self.reply(id.as_ref(), peek::check_host(self.caller(), &self.shared, &lock), out),
            Op::Health => self.health(id, out),
            Op::Ping => {
                let valid_ms = self.shared.locks.storage.valid_for().map(|valid_for| valid_for.0);
                self.codec.send_v1(&Reply::yes(id.as_ref(), Pong { valid_ms }), out);
            }
            Op::Bye => {
                self.stop_awaiting(|query, _| !query.delays_bye());
                self.bye(id, out);
            }
        }
    }

    /// The token is checked first, because it decides whose rights and limits apply.
    fn hello(&mut self, id: Option<&Id>, introduction: Box<Introduction>, token: Option<&Token>, out: &mut Vec<u8>) {
        if let Some(token) = token
            && let Err(denial) = self.present(token)
        {
            return self.refuse(id, ErrorWord::Denied, &denial, out);
        }
        if let Err(limit) = self.refresh_rights() {
            return self.turn_away(id, &limit, out);
        }
        self.mailbox.set_introduction(introduction);
        self.agreement = self.agreement.after_hello();
        let reply = welcome::reply(self.caller(), &self.shared);
        self.codec.send_v1(&Reply::yes(id, reply), out);
    }

    /// The acquire counts only if the client's `timing` fits this daemon, so that no lock is
    /// granted on times that the two have not agreed.
    fn acquire_if_agreed(&mut self, acquire: Request, out: &mut Vec<u8>) {
        if self.agreement == Agreement::Agreed {
            return self.request_v1(acquire, out);
        }
        let message = "no timing is agreed; follow the reply to hello, and ask again without \"if_agreed\"";
        // It is a step of the handshake, so the metrics do not count it as a client's mistake.
        self.codec.send_v1(&Reply::no(acquire.id.as_ref(), Refusal::new(ErrorWord::BadRequest, message)), out);
    }

    fn stamp(&mut self, id: Option<Id>, lock: &LockName, run: Option<Run>, out: &mut Vec<u8>) {
        if !self.refuses_second_stamp(id.as_ref(), lock, out) {
            self.ask(lock, RequestKind::Stamp, ReplyTo::V1(id), out, |asked| Input::Stamp { asked, run });
        }
    }

    /// The stamps of a lock are read and written one by one, so a session may have only one such
    /// request for it at a time. Refuses a further one, and returns whether it did.
    pub(super) fn refuses_second_stamp(&mut self, id: Option<&Id>, lock: &LockName, out: &mut Vec<u8>) -> bool {
        let is_second = self.requests.asks_for_stamp(lock);
        if is_second {
            let message = format!("a request of this session already asks for the stamp of the lock {lock}");
            let mut refused = Refused::new(ErrorWord::BadRequest, message);
            refused.flags.second_stamp = Some(true);
            self.send_refused(id, refused, out);
        }
        is_second
    }

    /// Handles `report`: records the exit status of the job that ran under a held lock, for the
    /// history. A pool with the setting `pause_after` also counts the failures in a row on each
    /// member, and stops granting one that fails too often. If that changes the settings, the reply
    /// waits until the change is in force, so that the client's release cannot pass the member on
    /// first.
    fn report(&mut self, id: Option<Id>, lock: &LockName, status: u8, out: &mut Vec<u8>) {
        if !self.held.contains(lock) {
            return self.reply_v1(id.as_ref(), lock, Answer::NotHeld { by_another: false }, out);
        }
        // Only a hold's first report counts, so that one job cannot pause a member by repetition.
        let is_first = self.held.report(lock);
        if !is_first {
            return self.codec.send_v1(&Reply::yes(id.as_ref(), Done {}), out);
        }
        self.shared.telemetry.history.reported(lock, self.id, status);
        let Some(share) = self.shared.locks.shards.share_of(lock, self.id) else {
            return self.codec.send_v1(&Reply::yes(id.as_ref(), Done {}), out);
        };
        match self.shared.settings_store.report(lock, share, status) {
            None => self.codec.send_v1(&Reply::yes(id.as_ref(), Done {}), out),
            Some(Ok(change)) => self.answer_with(change, |outcome| Query::Configured { id, outcome }),
            Some(Err((word, message))) => self.refuse(id.as_ref(), word, &message, out),
        }
    }

    /// Handles `background`: records which processes keep the session's locks after its command has
    /// ended. This affects only what is shown, here and at other daemons.
    fn background(&mut self, id: Option<&Id>, processes: Vec<BackgroundProcess>, out: &mut Vec<u8>) {
        let has_changed = self.mailbox.set_background(processes);
        if has_changed {
            // A command has the locks of one request. The limit keeps any other client's turn
            // short.
            for lock in self.held.iter().take(LOCKS_PER_REQUEST_MAX) {
                self.shared.locks.shards.renew_views(lock);
            }
        }
        self.codec.send_v1(&Reply::yes(id, Done {}), out);
    }

    /// A grant can come first, so this handles the engine's answer before it replies whether the
    /// acquire was cancelled.
    fn cancel(&mut self, id: Option<&Id>, request: &Id, out: &mut Vec<u8>) {
        let mut cancelled = false;
        if let Some(pending) = self.requests.with_id(request)
            && pending.kind == RequestKind::Wait
        {
            let number = pending.number;
            let is_batch = pending.acquire.as_ref().is_some_and(|acquire| acquire.machine.is_batch);
            self.drive(number, AcquireInput::Cancel, out);
            // The engine's answer is the last notice in the mailbox.
            while self.unread {
                self.read_notices(&mut TimeSlice::endless(), out);
            }
            // The engine may have granted a single lock a moment before, and then the cancel came
            // too late. A batch is always cancelled, even if `last_cancelled` has moved on since.
            cancelled = is_batch || self.last_cancelled.as_deref() == Some(&number);
        }
        self.codec.send_v1(&Reply::yes(id, Cancelled { cancelled }), out);
    }

    /// Releases several locks, and replies once when the engine has answered for all of them. If
    /// the session does not hold one of them, none is released.
    fn release_all(&mut self, id: Option<Id>, locks: &[LockName], out: &mut Vec<u8>) {
        if let Some(lock) = locks.iter().find(|lock| !self.held.contains(lock)) {
            let message = format!("this session does not hold the lock {lock}; none was released");
            return self.send_refused(id.as_ref(), Refused::new(ErrorWord::NotHeld, message).naming(lock), out);
        }
        let to = ReplyTo::ReleaseAll(Arc::new(ReleaseAll { id, locks: locks.to_vec() }));
        // `repeat_n` keeps no clone, so the last answer finds the only reference.
        for (lock, to) in locks.iter().zip(std::iter::repeat_n(to, locks.len())) {
            self.ask(lock, RequestKind::Release, to, out, Input::Release);
        }
    }

    pub(super) fn reply_to_release_all(&mut self, release: &ReleaseAll, out: &mut Vec<u8>) {
        let id = release.id.as_ref();
        if self.is_cut_short() {
            return self.released_as_lost(id, out);
        }
        let locks = release.locks.iter().map(Grant::of).collect();
        self.codec.send_v1(&Reply::yes(id, Grants { locks, valid_ms: None }), out);
    }

    /// Handles the op `sequence`, which reads or resets the highest sequence number with which a
    /// lock was granted. Acquires with a lower number are refused as outdated, so a reset takes the
    /// right to acquire the lock exclusively. Another thread does the work, and its result reaches
    /// `reply_to_sequence`.
    fn sequence(&mut self, id: Option<Id>, lock: LockName, op: SequenceOp, out: &mut Vec<u8>) {
        let demand = match op {
            SequenceOp::Reset => Demand { right: Right::Lock, lock: Some(&lock), want: Some(Mode::Exclusive.into()) },
            SequenceOp::Read => Demand { right: Right::Look, lock: Some(&lock), want: None },
        };
        if let Some(denial) = self.caller().denial(&self.shared, demand) {
            return self.refuse(id.as_ref(), ErrorWord::Denied, &denial, out);
        }
        let request = self.add_pending(&lock, RequestKind::Sequence, ReplyTo::V1(id)).request;
        self.charge();
        self.shared.newest.serve_sequence_op((self.id, request), lock, op);
    }

    pub(super) fn reply_to_sequence(&mut self, request: RequestId, verdict: SequenceVerdict, out: &mut Vec<u8>) {
        let Some(Pending { to: ReplyTo::V1(id), .. }) = self.requests.remove(request) else { return };
        match verdict {
            SequenceVerdict::Recorded(recorded) => self.codec.send_v1(&Reply::yes(id.as_ref(), recorded), out),
            SequenceVerdict::Refused(_, error, message) => self.refuse(id.as_ref(), error, &message, out),
            verdict => unreachable!("{verdict:?} is about an acquire"),
        }
    }

    /// Handles `alias`: records that `lock` and `of` are two names for one path that the client
    /// locks, so that listings and the history show it once. Names of paths begin with `__`. This
    /// affects only what is shown, and not who holds either name.
    fn alias(&mut self, id: Option<&Id>, lock: LockName, of: LockName, out: &mut Vec<u8>) {
        // Lists are rebuilt only when a lock changes, so an alias must precede its acquire.
        let is_too_late = self.held.contains(&lock);
        // The history leaves aliases out, which must not be a way to hide the use of any lock.
        let is_path = lock.as_str().starts_with("__");
        if is_too_late || lock == of || !is_path {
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

    /// Replies to a release, verify, stamp or peek. `Real` means that a verified lock is still
    /// held.
    pub(super) fn reply_v1(&mut self, id: Option<&Id>, name: &LockName, answer: Answer, out: &mut Vec<u8>) {
        match answer {
            Answer::Released { .. } if self.is_cut_short() => self.released_as_lost(id, out),
            Answer::Released { .. } | Answer::Real => self.codec.send_yes(id, name, None, out),
            Answer::RealWith { slots, fence } => {
                let grant = Grant { fence, ..Grant::of(name) }.with_slots(&slots);
                self.codec.send_v1(&Reply::yes(id, grant), out);
            }
            Answer::Stamped(age) => {
                let age_ms = age.map(|age| age.0);
                self.codec.send_v1(&Reply::yes(id, Stamped { lock: name.as_str().into(), age_ms }), out);
            }
            Answer::Peeked(view) => {
                let peeked = peek::reply(self.caller(), &self.shared, name, &view, Scope::ThisDaemon);
                self.codec.send_v1(&Reply::yes(id, peeked), out);
            }
            answer => self.send_refused(id, self.word_refusal(name, &answer), out),
        }
    }

    pub(super) fn reply(&mut self, id: Option<&Id>, result: Result<impl Serialize, Refused>, out: &mut Vec<u8>) {
        match result {
            Ok(body) => self.codec.send_v1(&Reply::yes(id, body), out),
            Err(refused) => self.send_refused(id, refused, out),
        }
    }

    pub(super) fn refuse(&mut self, id: Option<&Id>, error: ErrorWord, message: &str, out: &mut Vec<u8>) {
        self.send_refused(id, Refused::new(error, message), out);
    }

    pub(super) fn send_refused(&mut self, id: Option<&Id>, refused: Refused, out: &mut Vec<u8>) {
        self.shared.telemetry.counts.refused(&refused.word);
        self.agreement = self.agreement.after_refusal();
        self.codec.send_v1(&Reply { id, ok: false, body: refused.into_body() }, out);
    }
}
