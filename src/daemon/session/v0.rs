//! Requests of version 0.1 and their replies, word for word like the original's
//! (docs/reference/protocol.md, section 8).

use tungstenite::protocol::frame::coding::CloseCode;

use super::acquire::machine::Acquire;
use super::acquire::machine::Waiting;
use super::budgets::LockLimit;
use super::pending::PendingAcquire;
use super::{End, ReplyTo, RequestKind, Session};
use crate::daemon::storage::DeletionCheck;
use distrilock_engine::fault::{Fault, Operation};
use distrilock_engine::{Answer, Input, Mode};
use distrilock_protocol::Form;
use distrilock_protocol::name::{LockName, NameError};
use distrilock_protocol::pool::Labels;
use distrilock_protocol::v0::{self, Outcome, Reply, Request};
use distrilock_protocol::v1::ErrorWord;

/// Reasons that the original does not have.
const TOO_MANY: &str = "too many requests";
const STOPS: &str = "the daemon stops";
const DENIED: &str = "access denied";

/// The metrics count the requests of both versions under the op names of version 1.
pub(super) fn op_of(command: u8) -> &'static str {
    match command {
        v0::PEEK => "peek",
        v0::ACQUIRE => "acquire",
        v0::RELEASE => "release",
        v0::VERIFY => "verify",
        _ => "",
    }
}

/// The metrics count the refusals of both versions by the error words of version 1.
fn error_of(outcome: Outcome, reason: &str) -> Option<ErrorWord> {
    let word = match (outcome, reason) {
        (Outcome::Success, _) => return None,
        (_, v0::OTHER_SESSION | v0::OTHER_PROCESS) => ErrorWord::Busy,
        (_, v0::NOT_FOUND) => ErrorWord::NotHeld,
        (_, v0::INVALID_NAME) => ErrorWord::BadName,
        (_, v0::UNKNOWN_COMMAND) => ErrorWord::UnknownOp,
        (_, STOPS) => ErrorWord::Closing,
        (_, DENIED) => ErrorWord::Denied,
        (_, TOO_MANY) | (Outcome::Failed, _) => ErrorWord::Limit,
        (Outcome::InternalError, _) => ErrorWord::Storage,
        (Outcome::BadRequest, _) => ErrorWord::BadRequest,
    };
    Some(word)
}

impl Session {
    /// A request of a later major version gets no reply.
    pub(super) fn request_v0(&mut self, request: &Request, form: Form, out: &mut Vec<u8>) {
        if request.major > 0 {
            return;
        }
        let command = request.command;
        let is_known = (v0::PEEK..=v0::VERIFY).contains(&command);
        let name = match LockName::parse(&request.name) {
            Err(NameError::Empty | NameError::Byte { .. }) => {
                return self.answer_v0(form, command, &request.name, Outcome::BadRequest, v0::INVALID_NAME, out);
            }
            _ if !is_known => {
                return self.answer_v0(form, command, &request.name, Outcome::BadRequest, v0::UNKNOWN_COMMAND, out);
            }
            Err(NameError::TooLong { .. }) => return self.refuse_long_name(form, command, &request.name, out),
            Ok(name) => name,
        };
        if let Err(limit) = self.refresh_rights() {
            self.answer_v0(form, command, &request.name, Outcome::Failed, &limit, out);
            return self.finish(End::Refused, CloseCode::Policy, &limit, out);
        }
        let is_rate_limited = matches!(command, v0::ACQUIRE | v0::PEEK);
        if is_rate_limited && self.asks_too_often() {
            return self.answer_v0(form, command, &request.name, Outcome::Failed, "too many requests a second", out);
        }
        if command == v0::PEEK && !self.sees(&name) {
            return self.answer_v0(form, command, &request.name, Outcome::Failed, DENIED, out);
        }

        let to = ReplyTo::V0(form, command);
        match command {
            // The session already waits for this name with a request of version 1 (I8).
            v0::ACQUIRE if self.requests.acquire_of(&name).is_some() => {
                self.answer_v0(form, command, &request.name, Outcome::Failed, v0::OTHER_SESSION, out);
            }
            // Such a request may have reserved the name, which the client does not hold yet.
            v0::RELEASE | v0::VERIFY if self.may_be_reserved(&name) => {
                self.answer_v0(form, command, &request.name, Outcome::Failed, v0::NOT_FOUND, out);
            }
            v0::ACQUIRE => match self.try_fast_acquire(&name, Mode::Exclusive.into()) {
                Some(_) => self.answer_v0(form, command, &request.name, Outcome::Success, "", out),
                None => self.acquire_v0(&name, form, command, out),
            },
            // The original deletes the file, and reports if somebody has already done so.
            v0::RELEASE => {
                if self.try_fast_release(&name, DeletionCheck::Always) {
                    self.answer_v0(form, command, &request.name, Outcome::Success, "", out);
                } else {
                    self.ask(&name, RequestKind::Release, to, out, Input::ReleaseAndCheckFile);
                }
            }
            v0::VERIFY => self.ask(&name, RequestKind::Verify, to, out, Input::Verify),
            _ => self.ask(&name, RequestKind::Peek, to, out, Input::Peek),
        }
    }

    /// This does not share the checks of version 1, because it has its own words for refusals, and
    /// checks the limits last.
    fn acquire_v0(&mut self, name: &LockName, form: Form, command: u8, out: &mut Vec<u8>) {
        let name_bytes = name.as_str().as_bytes();
        if self.is_granted_nothing_new() {
            return self.answer_v0(form, command, name_bytes, Outcome::Failed, "the daemon grants nothing new", out);
        }
        if self.denial_of_lock(name, Mode::Exclusive.into()).is_some() {
            return self.deny_v0(form, command, name, out);
        }
        if let Some(refused) = self.refusal_by_settings(name, Waiting::No) {
            let outcome = if refused.word == ErrorWord::Storage { Outcome::InternalError } else { Outcome::Failed };
            let reply = Reply { command, name: name_bytes, outcome, reason: &refused.message, is_locked: false };
            // The outcome does not set a pause or a wrong host apart from a limit.
            return self.send_v0(form, &reply, Some(refused.word), out);
        }
        let new_locks = if self.held.contains(name) { 0 } else { 1 };
        if let Some(reason) = self.refusal_by_quota(new_locks, Waiting::No) {
            return self.answer_v0(form, command, name_bytes, Outcome::Failed, &reason, out);
        }
        if let Some(limit) = self.exceeded_lock_limit(new_locks) {
            let reason = match limit {
                LockLimit::Session => {
                    format!("this session has {} locks, as many as it may", self.shared.settings.locks_per_session)
                }
                LockLimit::Daemon => "all sessions together have as many locks as they may".into(),
            };
            return self.answer_v0(form, command, name_bytes, Outcome::Failed, &reason, out);
        }
        let machine = Acquire::single(name.clone(), Mode::Exclusive.into(), Labels::new(), Waiting::No);
        let acquire = PendingAcquire::new(self.new_request_id(), machine, None, &self.held);
        self.start_acquire(ReplyTo::V0(form, command), acquire, out);
    }

    /// Version 0.1 has no outcome for a denial, so the reply is an ordinary failure.
    pub(super) fn deny_v0(&mut self, form: Form, command: u8, name: &LockName, out: &mut Vec<u8>) {
        self.answer_v0(form, command, name.as_str().as_bytes(), Outcome::Failed, DENIED, out);
    }

    /// The original fails when it opens the file. Its release and verify open no file, and so only
    /// find no lock.
    fn refuse_long_name(&mut self, form: Form, command: u8, name: &[u8], out: &mut Vec<u8>) {
        if matches!(command, v0::RELEASE | v0::VERIFY) {
            return self.answer_v0(form, command, name, Outcome::Failed, v0::NOT_FOUND, out);
        }
        let path = self.shared.locks.storage.lock_path(&String::from_utf8_lossy(name));
        let fault = Fault::system(Operation::Open, path, nix::libc::ENAMETOOLONG);
        self.answer_v0(form, command, name, Outcome::InternalError, &fault.to_string(), out);
    }

    /// Version 0.1 has few reasons, so several answers share one.
    pub(super) fn reply_v0(&mut self, form: Form, command: u8, name: &LockName, answer: Answer, out: &mut Vec<u8>) {
        let (outcome, reason) = match answer {
            Answer::Granted { already: true, .. } => (Outcome::Success, v0::NO_OP.into()),
            Answer::Granted { .. }
            | Answer::Released { file_gone: false }
            | Answer::Real
            | Answer::RealWith { .. }
            // Version 0.1 cannot ask for a stamp.
            | Answer::Stamped(_) => (Outcome::Success, "".into()),
            Answer::Released { file_gone: true } => (Outcome::InternalError, self.file_gone_message(name)),
            Answer::QueueFull if matches!(command, v0::PEEK | v0::VERIFY) => {
                (Outcome::InternalError, TOO_MANY.into())
            }
            // Whether others hold a lock is not for everyone to know.
            Answer::NotHeld { by_another: true } if !self.sees(name) => (Outcome::Failed, v0::NOT_FOUND.into()),
            Answer::BusyHere(_)
            | Answer::QueueFull
            | Answer::NotHeld { by_another: true }
            | Answer::Mismatch
            | Answer::Misfit(_)
            | Answer::Disagrees { .. } => (Outcome::Failed, v0::OTHER_SESSION.into()),
            Answer::BusyElsewhere => (Outcome::Failed, v0::OTHER_PROCESS.into()),
            Answer::NotHeld { by_another: false } | Answer::Lost(_) => (Outcome::Failed, v0::NOT_FOUND.into()),
            Answer::Peeked(view) => {
                let is_locked = view.contender || view.holders_total > 0;
                let name = name.as_str().as_bytes();
                let reply = Reply { command, name, outcome: Outcome::Success, reason: "", is_locked };
                return self.codec.reply_v0(form, &reply, out);
            }
            // The original omits the path where fcntl fails, which has only a descriptor.
            Answer::Storage(fault) if fault.operation() == Operation::Lock => {
                (Outcome::InternalError, fault.reason().into())
            }
            Answer::Storage(fault) => (Outcome::InternalError, fault.to_string().into()),
            // The session ends with this; version 0.1 has no waits that could be cancelled.
            Answer::Closing | Answer::Cancelled | Answer::TimedOut | Answer::Deadlock(..) => {
                (Outcome::Failed, STOPS.into())
            }
        };
        self.answer_v0(form, command, name.as_str().as_bytes(), outcome, &reason, out);
    }

    /// The original's error text for a release whose lock file somebody has already deleted.
    fn file_gone_message(&self, name: &LockName) -> std::borrow::Cow<'static, str> {
        let path = self.shared.locks.storage.lock_path(name.as_str());
        Fault::system(Operation::Remove, path, nix::libc::ENOENT).to_string().into()
    }

    fn answer_v0(&mut self, form: Form, command: u8, name: &[u8], outcome: Outcome, reason: &str, out: &mut Vec<u8>) {
        self.send_v0(form, &Reply { command, name, outcome, reason, is_locked: false }, error_of(outcome, reason), out);
    }

    fn send_v0(&mut self, form: Form, reply: &Reply<'_>, error: Option<ErrorWord>, out: &mut Vec<u8>) {
        if let Some(error) = error {
            self.shared.telemetry.counts.refused(&error);
        }
        self.codec.reply_v0(form, reply, out);
    }
}
