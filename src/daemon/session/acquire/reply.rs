//! The words of grants and refusals.

use super::machine::{Acquire, Part, Reason};
use crate::account::{Claimant, LockRequest, LockView, disagreement, paused_members};
use crate::base::clock::now_ms;
use crate::base::human_values::time_in_words;
use crate::base::wall_clock::unix_ms;
use crate::daemon::session::Session;
use crate::daemon::session::pending::{PendingAcquire, ReplyTo};
use crate::daemon::views::conditions::Conditions;
use crate::daemon::views::listing::{claimant, delay_here, later, withheld};
use distrilock_engine::limits::{POOL_QUEUE_MAX, QUERIES_MAX, QUEUE_MAX};
use distrilock_engine::{Answer, Mode};
use distrilock_protocol::limits::FRAME_BYTES_MAX;
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{
    CauseWord, ErrorWord, Grant, Grants, LockDelay, ModeWord, Pause, Refusal, Reply, held_around, is_held_around,
};

/// How many paused members a refusal names.
const NAMED_MAX: usize = 3;

impl Session {
    pub(super) fn reply_granted(&mut self, acquire: &PendingAcquire, out: &mut Vec<u8>) {
        let (part, valid_ms) = (acquire.machine.current(), self.shared.locks.storage.valid_ms());
        match self.reply_to(acquire) {
            ReplyTo::V0(form, command) => {
                let Part { mode, already, slots, fence, .. } = part.clone();
                self.reply_v0(form, command, &part.lock, Answer::Granted { mode, already, slots, fence }, out);
            }
            ReplyTo::V1(id) if acquire.machine.is_batch => {
                self.codec.send_v1(&Reply::yes(id.as_ref(), grants(&acquire.machine, valid_ms)), out);
            }
            ReplyTo::V1(id) if part.mode == Mode::Exclusive && !part.already && valid_ms.is_none() => {
                self.codec.send_yes(id.as_ref(), &part.lock, part.fence, out);
            }
            ReplyTo::V1(id) => self.codec.send_v1(&Reply::yes(id.as_ref(), Grant { valid_ms, ..grant(part) }), out),
            to => unreachable!("an acquire has a client, not {to:?}"),
        }
    }

    pub(super) fn reply_refused(
        &mut self,
        acquire: &PendingAcquire,
        lock: &LockName,
        reason: Reason,
        out: &mut Vec<u8>,
    ) {
        if matches!(reason, Reason::Engine(Answer::Cancelled)) {
            self.last_cancelled = Some(acquire.number);
        }
        let mut names_lock = acquire.machine.is_batch;
        let (id, (word, message)) = match (self.reply_to(acquire), reason) {
            (ReplyTo::V0(form, command), Reason::Engine(answer)) => {
                return self.reply_v0(form, command, lock, answer, out);
            }
            (ReplyTo::V0(form, command), Reason::Rule(..)) => return self.deny_v0(form, command, lock, out),
            (ReplyTo::V1(id), Reason::Engine(Answer::Deadlock(cycle))) if !names_lock && is_held_around(&cycle) => {
                names_lock = true;
                (id, (ErrorWord::Deadlock, held_around(lock)))
            }
            (ReplyTo::V1(id), Reason::Engine(answer)) => (id, self.refusal(lock, &answer)),
            (ReplyTo::V1(id), Reason::Rule(word, message)) => (id, (word, message)),
            (to, _) => unreachable!("an acquire has a client, not {to:?}"),
        };
        let refusal = if names_lock { refusal_naming(lock, word, message) } else { Refusal::new(word, message) };
        self.send_refusal(id.as_ref(), refusal, out);
    }

    fn reply_to(&self, acquire: &PendingAcquire) -> ReplyTo {
        self.requests.get(acquire.number).expect("an acquire keeps its entry until it has replied").to.clone()
    }

    /// The error word and the message of a refusal.
    pub(in crate::daemon::session) fn refusal(&self, name: &LockName, answer: &Answer) -> (ErrorWord, String) {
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
                    "{} requests wait for the lock {name}, or {QUERIES_MAX} questions about it, which is the \
                     limit for one lock; try again later",
                    if self.shared.locks.shards.pool(name).is_some() { POOL_QUEUE_MAX } else { QUEUE_MAX }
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

    /// Replaces the advice to make a pool of a name if that is a member of one.
    pub(super) fn with_pool_of_member(&self, lock: &LockName, why: String) -> String {
        let table = self.shared.locks.name_settings.current();
        let is_pool = table.get(lock.as_str()).is_some_and(|own| own.size.is_some() || !own.members.is_empty());
        let mut pools = table.pools_of_member(lock.as_str()).iter().flat_map(|pool| LockName::parse(pool.as_bytes()));
        match pools.find(|pool| !is_pool && self.sees(pool)) {
            Some(pool) => format!("{lock} is not a pool, but a member of the pool {pool}; ask for that pool"),
            None => why,
        }
    }

    /// Words a `busy` or a `timeout` from the account of the name. Clients may try thousands of
    /// times a second, so the view has one holder and no waiters.
    fn refusal_of_busy(&self, name: &LockName, answer: &Answer) -> (ErrorWord, String) {
        let locks = &self.shared.locks;
        let asker = locks.name_settings.any().then(|| self.shared.access.verified_name(&self.mailbox.identity()));
        let (mut lock, conditions) = (self.in_the_way(name, answer), Conditions::now(locks).asked_by(asker.flatten()));
        conditions.apply(&mut lock, name);
        let settings = &self.shared.locks.name_settings;
        // Settings that are merely stale do not explain a holder or a timeout.
        let is_closed =
            matches!(answer, Answer::BusyHere(None)) || settings.any() && settings.current().fault().is_some();
        lock.refusal.take_if(|refusal| refusal.cause != CauseWord::Storage || !is_closed);
        let word = if matches!(answer, Answer::TimedOut) { ErrorWord::Timeout } else { ErrorWord::Busy };
        let (own, obstacle) = (conditions.own(name), lock.obstacle_for(&LockRequest::new(Mode::Exclusive), None));
        let why = match (obstacle, self.pause_in_the_way(name).as_ref(), lock.first_holder()) {
            (Some(obstacle), ..) if obstacle.cause == CauseWord::Storage => return (ErrorWord::Storage, obstacle.why),
            (_, Some(pause), _) => return (word, describe_pause(pause)),
            _ if word == ErrorWord::Timeout => "the lock did not become free in time".to_owned(),
            (.., Some(holder)) => describe_holder(holder),
            (Some(_), ..) => "held through another daemon or by another process".to_owned(),
            _ if own.is_some_and(|own| !own.members.is_empty()) => "no member is free for this request".to_owned(),
            _ => "others wait for the lock".to_owned(),
        };
        let delay = lock.delay.as_ref().map(describe_delay).unwrap_or_default();
        let pauses = own.into_iter().flat_map(|own| &own.pauses).filter(|pause| lock.is_stopped_by(pause));
        (word, why + &delay + &paused_members(pauses, NAMED_MAX))
    }

    /// The holder and the delay behind such an answer.
    fn in_the_way(&self, name: &LockName, answer: &Answer) -> LockView {
        let (locks, mut lock) = (&self.shared.locks, LockView::default());
        match answer {
            Answer::BusyHere(Some(holder)) => {
                lock.holders.push(claimant(locks, name, holder, now_ms().saturating_sub(holder.since_ms)));
                lock.delay = delay_here(locks, std::slice::from_ref(holder));
            }
            Answer::BusyElsewhere => {
                let elsewhere = self.shared.boards.elsewhere();
                lock.holders.extend(elsewhere.holder(name));
                (lock.contender, lock.delay) = (true, later(elsewhere.delay(name), withheld(locks, name)));
            }
            _ => lock.delay = withheld(locks, name),
        }
        lock
    }
}

fn grant(part: &Part) -> Grant<'_> {
    let (mode, already) = ((part.mode == Mode::Shared).then_some(ModeWord::Shared), part.already.then_some(true));
    Grant { mode, already, fence: part.fence, ..Grant::of(&part.lock) }.with_slots(&part.slots)
}

fn grants(batch: &Acquire, valid_ms: Option<u64>) -> Grants<'_> {
    let mut parts: Vec<&Part> = batch.parts.iter().collect();
    parts.sort_unstable_by_key(|part| part.position);
    Grants { locks: parts.into_iter().map(grant).collect(), valid_ms }
}

/// One of a batch's pools, if their members make the grant too long for a message.
pub(super) fn overlong_pool(batch: &Acquire) -> Option<&Part> {
    batch.parts.iter().find(|part| part.slots.share().is_some()).filter(|_| !fits(&grants(batch, None)))
}

/// Whether the members of one part make its grant too long for a message.
pub(super) fn is_overlong(part: &Part) -> bool {
    part.slots.share().is_some_and(|share| !share.members.is_empty() && !fits(&grant(part)))
}

fn fits(body: &impl serde::Serialize) -> bool {
    const ENVELOPE_BYTES: usize = 1024;
    serde_json::to_vec(body).map_or(0, |text| text.len()) + ENVELOPE_BYTES <= FRAME_BYTES_MAX
}

/// A refusal that says which lock it is about.
pub(in crate::daemon::session) fn refusal_naming(lock: &LockName, word: ErrorWord, message: String) -> Refusal<'_> {
    Refusal { lock: Some(lock.as_str().into()), ..Refusal::new(word, message) }
}

fn describe_holder(holder: &Claimant) -> String {
    let held = if holder.reserved.is_some() { "reserved" } else { "held" };
    let daemon = holder.node.as_ref().map(|node| format!(" of the daemon at {node}")).unwrap_or_default();
    let (session, since_ms) = (&holder.session, holder.since_ms);
    match &holder.name {
        Some(name) => format!("{held} by {name} (session {session}{daemon}) for {since_ms} ms"),
        None => format!("{held} by session {session}{daemon} for {since_ms} ms"),
    }
}

fn describe_delay(delay: &LockDelay) -> String {
    format!("; lock delay, up to {} ms more: {}", delay.left_ms, delay.reason())
}

/// Times are relative, since the client may be in another time zone.
pub(super) fn describe_pause(pause: &Pause) -> String {
    let now_ms = unix_ms();
    let pattern = pause.pattern.as_ref().map(|pattern| format!("{pattern}, ")).unwrap_or_default();
    let left = |until_ms: u64| format!(", for another {}", time_in_words(until_ms.saturating_sub(now_ms)));
    let since = time_in_words(now_ms.saturating_sub(pause.since_unix_ms));
    format!("{pause} ({pattern}{since} ago{})", pause.until_unix_ms.map(left).unwrap_or_default())
}
