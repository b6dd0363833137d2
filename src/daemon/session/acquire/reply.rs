//! The words of grants and refusals.

use super::machine::{Acquire, Part, Reason};
use crate::base::clock;
use crate::base::human_values::time_in_words;
use crate::base::wall_clock::unix_ms;
use crate::daemon::session::Session;
use crate::daemon::session::pending::{PendingAcquire, ReplyTo};
use crate::daemon::session::refused::Refused;
use crate::daemon::views::conditions::Conditions;
use crate::daemon::views::listing::{claimant, delay_here, later, withheld};
use crate::explain::{Claimant, LockRequest, LockView, disagreement, paused_members};
use crate::pool_rules::moved_member::extent_of;
use distrilock_engine::limits::{POOL_QUEUE_MAX, QUERIES_MAX, QUEUE_MAX};
use distrilock_engine::{Answer, DeadlockKind, Mode};
use distrilock_protocol::limits::FRAME_BYTES_MAX;
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{
    CONNECT_AGAIN, CauseWord, ErrorWord, Grant, Grants, LockDelay, ModeWord, Pause, Reply, held_around,
};

/// How many paused members a refusal names.
const NAMED_MAX: usize = 3;

impl Session {
    /// The most common grant, which has only a name and perhaps a fence, uses the codec's short
    /// form. On a file server, `valid_ms` tells the client for how long it can be sure of its
    /// locks.
    pub(super) fn reply_granted(&mut self, acquire: &PendingAcquire, out: &mut Vec<u8>) {
        let part = acquire.machine.current();
        let valid_ms = self.shared.locks.storage.valid_for().map(|valid_for| valid_for.0);
        let has_only_name_and_fence = part.mode == Mode::Exclusive && !part.already && valid_ms.is_none();
        match self.reply_to(acquire) {
            ReplyTo::V0(form, command) => {
                let Part { mode, already, slots, fence, .. } = part.clone();
                self.reply_v0(form, command, &part.lock, Answer::Granted { mode, already, slots, fence }, out);
            }
            ReplyTo::V1(id) if acquire.machine.is_batch => {
                self.codec.send_v1(&Reply::yes(id.as_ref(), grants(&acquire.machine, valid_ms)), out);
            }
            ReplyTo::V1(id) if has_only_name_and_fence => self.codec.send_yes(id.as_ref(), &part.lock, part.fence, out),
            ReplyTo::V1(id) => self.codec.send_v1(&Reply::yes(id.as_ref(), Grant { valid_ms, ..grant(part) }), out),
            to => unreachable!("an acquire has a client, not {to:?}"),
        }
    }

    /// Sends the refusal of an acquire. The reply names `lock` if the request had a list of locks,
    /// or if the client's own job holds it.
    pub(super) fn reply_refused(
        &mut self,
        acquire: &PendingAcquire,
        lock: &LockName,
        reason: Reason,
        out: &mut Vec<u8>,
    ) {
        if matches!(reason, Reason::Engine(Answer::Cancelled)) {
            self.last_cancelled = Some(Box::new(acquire.number));
        }
        let id = match self.reply_to(acquire) {
            ReplyTo::V1(id) => id,
            ReplyTo::V0(form, command) => {
                return match reason {
                    Reason::Engine(answer) => self.reply_v0(form, command, lock, answer, out),
                    Reason::Rule(..) => self.deny_v0(form, command, lock, out),
                };
            }
            to => unreachable!("an acquire has a client, not {to:?}"),
        };
        let mut names_lock = acquire.machine.is_batch;
        let mut refused = match reason {
            Reason::Engine(Answer::Deadlock(_, kind @ DeadlockKind::HeldAround)) if !acquire.machine.is_batch => {
                names_lock = true;
                Refused::deadlock(held_around(lock), kind)
            }
            Reason::Engine(answer) => self.with_move(&acquire.machine, lock, self.word_refusal(lock, &answer)),
            Reason::Rule(refused) => *refused,
        };
        if refused.word == ErrorWord::Storage {
            refused.flags.may_be_paused.get_or_insert(false);
        }
        if names_lock {
            refused = refused.naming(lock);
        }
        self.send_refused(id.as_ref(), refused, out);
    }

    /// Rewords a `busy` or a `timeout` for a whole pool that waits for a moved member. Clients have
    /// to see a pause, or they would take it that another run is doing their work.
    fn with_move(&self, acquire: &Acquire, lock: &LockName, refused: Refused) -> Refused {
        if !matches!(refused.word, ErrorWord::Busy | ErrorWord::Timeout) || refused.flags.paused == Some(true) {
            return refused;
        }
        let part = acquire.parts.iter().find(|part| part.lock == *lock);
        match part.and_then(|part| self.move_in_the_way(part)) {
            Some(pause) => Refused::paused(refused.word, describe_pause(&pause) + &extent_of(&pause)),
            None => refused,
        }
    }

    fn reply_to(&self, acquire: &PendingAcquire) -> ReplyTo {
        self.requests.get(acquire.number).expect("an acquire keeps its entry until it has replied").to.clone()
    }

    /// `answer` must be a refusal.
    pub(in crate::daemon::session) fn word_refusal(&self, name: &LockName, answer: &Answer) -> Refused {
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
            Answer::QueueFull => {
                let queue_max = if self.shared.locks.shards.pool(name).is_some() { POOL_QUEUE_MAX } else { QUEUE_MAX };
                let message = format!(
                    "{queue_max} requests wait for the lock {name}, or {QUERIES_MAX} questions about it, which is the \
                     limit for one lock; try again later"
                );
                Refused::new(ErrorWord::Limit, message)
            }
            Answer::Mismatch => {
                let message = "this session holds the lock in another mode, or other slots of it; release it first";
                let is_of_pool = false;
                Refused::mismatch(message, is_of_pool)
            }
            Answer::Misfit(why) => self.refusal_of_misfit(name, why.to_string()),
            Answer::Disagrees { held, asked } => {
                let is_of_pool = *held == Mode::POOL || *asked == Mode::POOL;
                Refused::mismatch(disagreement(*held, *asked), is_of_pool)
            }
            Answer::Deadlock(cycle, kind) => Refused::deadlock(cycle.to_string(), *kind),
            Answer::Cancelled => Refused::new(ErrorWord::Cancelled, "the wait was cancelled"),
            Answer::Closing => self.refusal_of_closing(name),
            Answer::NotHeld { .. } => {
                Refused::new(ErrorWord::NotHeld, format!("this session does not hold the lock {name}"))
            }
            Answer::Lost(reason) => Refused::new(ErrorWord::Lost, format!("the lock {name} is lost: {reason}")),
            Answer::Storage(fault) => Refused::new(ErrorWord::Storage, format!("{fault}: {}", fault.remedy())),
        }
    }

    /// Finds out why a request was ended as `closing`, which the engine does not say: the host is
    /// no longer allowed, the session is revoked, or the daemon drains or stops. The client needs
    /// the difference, since connecting again does not help a host that is not allowed.
    fn refusal_of_closing(&self, name: &LockName) -> Refused {
        if let Some(refused) = self.caller().wrong_host(&self.shared, name) {
            return refused;
        }
        if let Some(message) = self.refusal_of_anything_new() {
            return Refused::new(ErrorWord::Closing, message);
        }
        if self.shared.locks.is_ending() {
            return Refused::new(ErrorWord::Closing, format!("the daemon stops{CONNECT_AGAIN}"));
        }
        // The cause may be gone by now: the host is allowed again, or draining is called off.
        Refused::new(ErrorWord::Closing, format!("the daemon has ended the wait{CONNECT_AGAIN}"))
    }

    /// The refusal of a request that its pool could never grant.
    pub(super) fn refusal_of_misfit(&self, lock: &LockName, why: String) -> Refused {
        let is_of_pool = true;
        Refused::mismatch(self.with_pool_of_member(lock, why), is_of_pool)
    }

    /// Improves the message `why` for a client that has mistaken a pool's member for a pool: it
    /// names the pool to ask for, if the session may see one. Otherwise it returns `why`.
    fn with_pool_of_member(&self, lock: &LockName, why: String) -> String {
        let table = self.shared.locks.name_settings.current();
        let is_pool = table.get(lock.as_str()).is_some_and(|own| own.size.is_some() || !own.members.is_empty());
        for pool in table.pools_of_member(lock.as_str()).iter() {
            if !is_pool
                && let Ok(pool) = LockName::parse(pool.as_bytes())
                && self.sees(&pool)
            {
                return format!("{lock} is not a pool, but a member of the pool {pool}; ask for that pool");
            }
        }
        why
    }

    /// Names the most telling obstacle, so that a user sees what is in the way without a second
    /// request. If the settings cannot be read, the refusal is `storage` instead, so that the
    /// client does not take a failure for a held lock.
    fn refusal_of_busy(&self, name: &LockName, answer: &Answer) -> Refused {
        let locks = &self.shared.locks;
        let settings = &locks.name_settings;
        let asker = if settings.any() { locks.identity_for(&settings.current(), name, self.id) } else { None };
        let mut lock = self.in_the_way(name, answer);
        let conditions = Conditions::without_drain(locks).asked_by(asker);
        conditions.apply(&mut lock, name);

        // Settings that are merely stale do not explain a holder or a timeout.
        let is_busy_without_holder = matches!(answer, Answer::BusyHere(None));
        let is_closed = is_busy_without_holder || (settings.any() && settings.current().fault().is_some());
        let blames_storage = lock.refusal.as_ref().is_some_and(|refusal| refusal.cause == CauseWord::Storage);
        if !blames_storage || !is_closed {
            lock.refusal = None;
        }

        let word = if matches!(answer, Answer::TimedOut) { ErrorWord::Timeout } else { ErrorWord::Busy };
        let own_settings = conditions.own(name);
        let obstacle = lock.obstacle_for(&LockRequest::new(Mode::Exclusive), None);
        let pause = self.pause_in_the_way(name);
        let has_obstacle = obstacle.is_some();
        if let Some(obstacle) = obstacle
            && obstacle.cause == CauseWord::Storage
        {
            return Refused::may_be_paused(obstacle.why);
        }
        if let Some(pause) = pause {
            return Refused::paused(word, describe_pause(&pause));
        }

        let message = if word == ErrorWord::Timeout {
            "the lock did not become free in time".to_owned()
        } else if let Some(holder) = lock.first_holder() {
            describe_holder(holder)
        } else if has_obstacle {
            "held through another daemon or by another process".to_owned()
        } else if own_settings.is_some_and(|own| !own.members.is_empty()) {
            "no member is free for this request".to_owned()
        } else {
            "others wait for the lock".to_owned()
        };
        let mut refused = Refused::new(word, message);
        if let Some(delay) = &lock.delay {
            refused.message += &describe_delay(delay);
            refused.flags.delay_cause = Some(delay.cause.clone());
        }
        let pauses = match own_settings {
            Some(own) => &own.pauses[..],
            None => &[],
        };
        let of_members = || pauses.iter().filter(|pause| pause.member.is_some() && lock.is_stopped_by(pause));
        if of_members().next().is_some() {
            refused.message += &paused_members(of_members(), NAMED_MAX);
            refused.flags.member_paused = Some(true);
        }
        refused
    }

    /// Clients may try thousands of times a second, so the view has at most one holder and no
    /// waiters.
    fn in_the_way(&self, name: &LockName, answer: &Answer) -> LockView {
        let locks = &self.shared.locks;
        let mut lock = LockView::default();
        match answer {
            Answer::BusyHere(Some(holder)) => {
                lock.holders.push(claimant(locks, name, holder, clock::now().since(holder.since).0));
                lock.delay = delay_here(locks, std::slice::from_ref(holder));
            }
            Answer::BusyElsewhere => {
                let elsewhere = self.shared.boards.elsewhere();
                if let Some(holder) = elsewhere.holder(name) {
                    lock.holders.push(holder);
                }
                lock.contender = true;
                lock.delay = later(elsewhere.delay(name), withheld(locks, name));
            }
            _ => lock.delay = withheld(locks, name),
        }
        lock
    }
}

fn grant(part: &Part) -> Grant<'_> {
    let mode = if part.mode == Mode::Shared { Some(ModeWord::Shared) } else { None };
    let already = if part.already { Some(true) } else { None };
    Grant { mode, already, fence: part.fence, ..Grant::of(&part.lock) }.with_slots(&part.slots)
}

fn grants(batch: &Acquire, valid_ms: Option<u64>) -> Grants<'_> {
    let mut parts: Vec<&Part> = batch.parts.iter().collect();
    parts.sort_unstable_by_key(|part| part.position);
    Grants { locks: parts.into_iter().map(grant).collect(), valid_ms }
}

/// Returns the first pool of a batch whose reply would exceed the size of a message, for the
/// refusal to name.
pub(super) fn overlong_pool(batch: &Acquire) -> Option<&Part> {
    let pool = batch.parts.iter().find(|part| part.slots.share().is_some())?;
    if fits(&grants(batch, None)) { None } else { Some(pool) }
}

/// Whether a grant lists too many members for one message. The request is then refused, since the
/// client could not learn what it holds.
pub(super) fn is_overlong(part: &Part) -> bool {
    part.slots.share().is_some_and(|share| !share.members.is_empty() && !fits(&grant(part)))
}

fn fits(body: &impl serde::Serialize) -> bool {
    const ENVELOPE_BYTES: usize = 1024;
    serde_json::to_vec(body).map_or(0, |text| text.len()) + ENVELOPE_BYTES <= FRAME_BYTES_MAX
}

fn describe_holder(holder: &Claimant) -> String {
    let held = if holder.reserved.is_some() { "reserved" } else { "held" };
    let daemon = holder.node.as_ref().map(|node| format!(" of the daemon at {node}")).unwrap_or_default();
    let session = &holder.session;
    let held_for_ms = holder.since_ms;
    match &holder.name {
        Some(name) => format!("{held} by {name} (session {session}{daemon}) for {held_for_ms} ms"),
        None => format!("{held} by session {session}{daemon} for {held_for_ms} ms"),
    }
}

fn describe_delay(delay: &LockDelay) -> String {
    format!("; lock delay, up to {} ms more: {}", delay.left_ms, delay.reason())
}

/// The times are relative, since the client may be in another time zone.
pub(super) fn describe_pause(pause: &Pause) -> String {
    let now_unix_ms = unix_ms();
    let pattern = match &pause.pattern {
        Some(pattern) => format!("{pattern}, "),
        None => String::new(),
    };
    let since = time_in_words(now_unix_ms.saturating_sub(pause.since_unix_ms));
    let left = match pause.until_unix_ms {
        Some(until_unix_ms) => format!(", for another {}", time_in_words(until_unix_ms.saturating_sub(now_unix_ms))),
        None => String::new(),
    };
    format!("{pause} ({pattern}{since} ago{left})")
}
