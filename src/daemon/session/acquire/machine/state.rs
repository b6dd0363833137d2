//! The data of an acquire's state machine: its parts, its stages, its inputs and its effects.

use crate::daemon::locks::mailbox::SequenceVerdict;
use crate::daemon::sequence::{Age, Candidate};
use crate::daemon::session::refused::Refused;
use distrilock_engine::time::Moment;
use distrilock_engine::{Answer, Extent, Mode, Taken, Want};
use distrilock_protocol::name::LockName;
use distrilock_protocol::pool::Labels;
use distrilock_protocol::v1::ErrorWord;

/// An acquire of one lock or of several.
#[derive(Clone, Debug)]
pub(crate) struct Acquire {
    /// At least one. Sorted by [`Part::order`], except that a [`Paused`] one comes early.
    pub(crate) parts: Box<[Part]>,
    /// How many of the parts, from the front, have been granted.
    pub(crate) granted: usize,
    pub(super) stage: Stage,
    /// Whether the client has sent a list (`locks`), even if that has only one name.
    pub(crate) is_batch: bool,
    /// Whether the client is willing to wait. Single parts may still be only tried.
    pub(crate) waits: bool,
    /// The moment at which a batch, or a request with a check, arrived. When it starts over, it
    /// takes this place in each queue.
    pub(crate) since: Option<Moment>,
    /// Whether it has given parts back in order to ask for them again.
    pub(crate) has_restarted: bool,
    /// Whether the client has cancelled it, so that it must not ask the engine again.
    pub(super) is_cancelled: bool,
    pub(crate) check: Option<Box<NewestCheck>>,
}

/// One lock of an acquire.
#[derive(Clone, Debug)]
pub(crate) struct Part {
    pub(crate) lock: LockName,
    pub(crate) want: Want,
    /// The labels that members of a pool must have.
    pub(crate) labels: Labels,
    /// Its position in the request, and so in the reply.
    pub(crate) position: usize,
    /// Whether the session held it before. This and the rest come from the engine's grant.
    pub(crate) already: bool,
    pub(crate) mode: Mode,
    pub(crate) slots: Taken,
    pub(crate) fence: Option<u64>,
    /// For slots of a pool: its largest size since their grant. The engine knows when a pool
    /// shrinks, but the next process of the daemon has only this.
    pub(crate) pool_size: Option<u32>,
    pub(crate) fit: Fit,
}

/// Whether the slots of a granted part fit into their pool beside those of all other holders.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fit {
    /// They do, unless the pool shrinks. A part without slots of a pool has this too.
    Certain,
    /// Another daemon may grant more by a former size while the request waits for its other locks.
    /// The slots in use are therefore counted again before the request is granted.
    Uncertain,
    /// That count was too high, or has failed. The part is stale.
    Refuted,
}

/// Keeps a request from being granted after a newer one. The lock directory gives a
/// [`SequenceVerdict`] when the request arrives, and another when the engine has granted every
/// part.
#[derive(Clone, Debug)]
pub(crate) struct NewestCheck {
    pub(crate) candidate: Candidate,
    /// Whether the first verdict is still to come.
    pub(crate) is_arriving: bool,
    /// Whether the request has yet to replace the older ones.
    pub(crate) is_due_to_replace: bool,
    /// The place in the queues that it has inherited from them, as a moment of arrival.
    pub(crate) place: Option<Moment>,
}

/// Whether a request queues for a busy lock, or is refused at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Waiting {
    No,
    Yes,
}

/// A refusal, and the lock that it is about.
#[derive(Clone, Debug)]
pub(crate) struct Veto {
    pub(crate) lock: LockName,
    pub(crate) reason: Reason,
}

/// The lock for which a request has to wait until a pause ends, and what of it is paused.
#[derive(Debug)]
pub(super) enum Paused {
    /// The request keeps no other lock meanwhile.
    Name(LockName),
    /// The request keeps only its `no_wait` locks. They make later runs of its job skip, which
    /// would otherwise pile up during the pause.
    Member(LockName),
}

impl Paused {
    pub(super) fn lock(&self) -> &LockName {
        let (Self::Name(lock) | Self::Member(lock)) = self;
        lock
    }
}

/// What an acquire is waiting for.
#[derive(Clone, Debug)]
pub(super) enum Stage {
    /// The engine has yet to answer for the current part.
    Asking,
    /// The lock is busy. That answer waits for the first verdict, because a lower sequence number
    /// is refused as such, whoever has the lock.
    Deferring(Box<Answer>),
    /// A reserved part is stale, so the request for the current one has been withdrawn. Once the
    /// engine has answered, it goes back to the stale one.
    Rewinding,
    /// The request will be refused like this, whatever the engine answers.
    Withdrawing(Box<Veto>),
    /// The engine has granted the last part, which does not count before the recount of uncertain
    /// slots and the second verdict, as far as the request needs them.
    Verifying,
    Done,
}

/// Why a request is refused.
#[derive(Clone, Debug)]
pub(crate) enum Reason {
    /// The engine's answer, or one that the session gives in its place.
    Engine(Answer),
    /// A rule that the engine does not know.
    Rule(Box<Refused>),
}

impl Reason {
    pub(crate) fn rule(word: ErrorWord, message: String) -> Self {
        Self::Rule(Refused::new(word, message).into())
    }
}

/// What happens to an acquire.
#[derive(Debug)]
pub(crate) enum Input {
    /// It has been admitted.
    Start,
    /// It has had all answers that the engine could give at once. `may_deadlock` says that a search
    /// for deadlocks is under way, which may yet refuse it.
    Queued { may_deadlock: bool },
    /// The engine answers for the current part.
    Answer(Answer),
    /// The lock directory answers.
    Verdict(SequenceVerdict),
    /// The recount is over. It names the first pool in which the reserved slots may not fit.
    Recounted { overfull: Option<LockName> },
    /// A newer request for this lock replaces it, with this message.
    Replaced(LockName, String),
    /// It takes the place of a request that arrived at this time.
    Inherited(Moment),
    /// The current part may have been paused, or a reserved one may be stale.
    SettingsChanged,
    /// A lock of the session is lost or released. If the acquire has it, this is the refusal.
    Gone(LockName, Answer),
    /// The client cancels it.
    Cancel,
}

/// What an acquire wants done, in this order.
#[derive(Debug)]
pub(crate) enum Effect {
    /// Ask the engine for the current part.
    Ask(Want),
    /// Move that request to the place of one that arrived at this time.
    Advance(Moment),
    /// Withdraw that request. Its answer is still an input.
    Withdraw,
    /// Withdraw that request, and release the lock if it is granted all the same.
    Abandon,
    /// Release a reserved lock.
    Release(LockName),
    /// Publish the order of the parts, for listings and pauses.
    Publish,
    /// Ask for the first verdict.
    CheckArrival,
    /// Ask for a verdict whenever a higher sequence number is recorded.
    WatchSequence,
    /// Ask for the second verdict.
    CheckGrant,
    /// Count the slots in use in the pools of the [uncertain parts](Acquire::uncertain_parts).
    Recount,
    /// Replace the older requests, and record the inherited place in the [`NewestCheck`].
    ReplaceOlder,
    /// Reply that the session holds all parts.
    Grant,
    /// Reply with a refusal because of this lock.
    Refuse(LockName, Reason),
}

/// What the session, the access rules and the settings allow at this moment.
pub(crate) trait Rules {
    /// Whether the whole lock is paused for this session.
    fn is_paused(&self, lock: &LockName) -> bool;
    /// Whether a part cannot be granted until a pause or reservation of a pool's member ends.
    fn awaits_paused_member(&self, part: &Part) -> bool;
    /// Whether the session or an enclosing one holds a lock, so that a pause does not apply.
    fn is_held_by_job(&self, lock: &LockName) -> bool;
    /// Whether the pool of a granted part has shrunk since, or one of its members was paused,
    /// removed or given other labels.
    fn is_stale(&self, part: &Part) -> bool;
    /// The size of a pool, unless it has members or is gone.
    fn pool_size(&self, lock: &LockName) -> Option<u32>;
    /// Whether another daemon may still grant slots of a pool by a larger size than this one knows.
    fn may_sizes_differ(&self) -> bool;
    /// The refusal for unfinished batches, if the session or the daemon is closing.
    fn closing(&self) -> Option<Answer>;
    /// Why the session may not keep a part that was just granted.
    fn veto_part(&self, part: &Part) -> Option<Reason>;
    /// Why the session may not keep a complete batch.
    fn veto_batch(&self, batch: &Acquire) -> Option<Veto>;
}

impl Part {
    pub(crate) fn new(position: usize, lock: LockName, want: Want, labels: Labels) -> Self {
        Self {
            lock,
            want,
            labels,
            position,
            already: false,
            mode: want.mode(),
            slots: Taken::default(),
            fence: None,
            pool_size: None,
            fit: Fit::Certain,
        }
    }

    /// Whether this part has been granted interchangeable slots of a pool, rather than named
    /// members.
    pub(crate) fn has_pool_slots(&self) -> bool {
        self.slots.share().is_some_and(|share| !share.ranges.is_empty())
    }

    /// A restart of the daemon does not preserve the mode, fence and labels of a request for one
    /// lock. Without this, asking again could request a plain exclusive lock instead.
    pub(super) fn want_as_granted(&mut self) {
        self.want.extent = Extent::new(self.mode, self.slots.count());
        self.want.fence = self.fence.is_some();
        if let Some(share) = self.slots.share() {
            self.labels = share.labels.clone();
        }
    }

    pub(super) fn waits_for_paused_member(&self, rules: &impl Rules) -> bool {
        !self.want.no_wait && rules.awaits_paused_member(self)
    }

    /// Returns the key by which parts are sorted: those that are only tried come first, and then
    /// the names decide. Since all requests wait in the same order, no two wait for each other.
    pub(super) fn order(&self) -> (bool, &LockName) {
        (!self.want.no_wait, &self.lock)
    }
}

impl Acquire {
    pub(crate) fn single(lock: LockName, want: Want, labels: Labels, waiting: Waiting) -> Self {
        Self { is_batch: false, ..Self::batch([Part::new(0, lock, want, labels)].into(), waiting, None) }
    }

    /// The `parts` must be for different locks.
    pub(crate) fn batch(parts: Box<[Part]>, waiting: Waiting, since: Option<Moment>) -> Self {
        Self {
            parts,
            granted: 0,
            stage: Stage::Asking,
            is_batch: true,
            waits: waiting == Waiting::Yes,
            since,
            has_restarted: false,
            is_cancelled: false,
            check: None,
        }
    }

    pub(crate) fn locks(&self) -> impl Iterator<Item = &LockName> + Clone {
        self.parts.iter().map(|part| &part.lock)
    }

    /// Returns the part that the engine's next answer is about, or the last one if all are granted.
    pub(crate) fn current(&self) -> &Part {
        &self.parts[self.granted.min(self.parts.len() - 1)]
    }

    pub(crate) fn waiting_for(&self, part: &Part) -> Waiting {
        if self.waits && !part.want.no_wait { Waiting::Yes } else { Waiting::No }
    }

    /// Such a request can keep some locks from others for a long time while it waits for the rest,
    /// so it has to react to changes of the settings.
    pub(crate) fn is_waiting_batch(&self) -> bool {
        self.is_batch && self.waits
    }

    /// Returns the granted parts, except those that the session held before the request. These are
    /// the locks that a refusal has to release.
    pub(crate) fn reserved(&self) -> impl Iterator<Item = &Part> {
        self.parts[..self.granted].iter().filter(|part| !part.already)
    }

    pub(crate) fn uncertain_parts(&self) -> impl Iterator<Item = &Part> {
        self.reserved().filter(|part| part.fit == Fit::Uncertain)
    }

    pub(crate) fn is_verifying(&self, lock: &LockName) -> bool {
        matches!(self.stage, Stage::Verifying) && self.current().lock == *lock
    }

    /// Whether the request waits only for the engine's answer, with no withdrawal or check on the
    /// disk under way. Only in that state can a restart pass it to the daemon's next process.
    pub(crate) fn is_at_rest(&self) -> bool {
        matches!(self.stage, Stage::Asking) && !self.is_arriving()
    }

    pub(crate) fn is_done(&self) -> bool {
        matches!(self.stage, Stage::Done)
    }

    /// Whether the request still needs its first verdict. It no longer does once it awaits the
    /// second, or is certain to be refused.
    pub(super) fn is_arriving(&self) -> bool {
        let is_undecided = matches!(self.stage, Stage::Asking | Stage::Rewinding | Stage::Deferring(_));
        is_undecided && self.check.as_ref().is_some_and(|check| check.is_arriving)
    }

    /// A request with a sequence number may turn out to be outdated, so it neither replaces others
    /// nor is refused as busy before that number has been checked.
    pub(super) fn has_sequence(&self) -> bool {
        self.check.as_ref().is_some_and(|check| matches!(check.candidate.age, Age::Number(_)))
    }

    pub(super) fn first_paused(&self, rules: &impl Rules) -> Option<Paused> {
        self.locks().find(|lock| rules.is_paused(lock) && !rules.is_held_by_job(lock)).cloned().map(Paused::Name)
    }

    /// Returns the first part of a waiting batch that is paused, as a whole or in the members that
    /// it needs. The batch then waits for that one alone, so that it blocks no other lock during
    /// the pause. Any other request keeps no lock for long, and gets `None`.
    pub(super) fn paused_part(&self, rules: &impl Rules) -> Option<Paused> {
        if !self.is_waiting_batch() {
            return None;
        }
        if let Some(paused) = self.first_paused(rules) {
            return Some(paused);
        }
        let part = self.parts.iter().find(|part| part.waits_for_paused_member(rules))?;
        Some(Paused::Member(part.lock.clone()))
    }

    /// Whether the current lock was moved ahead of others because it was paused. The request must
    /// not keep it while it waits for those, or two requests could wait for each other.
    pub(super) fn is_out_of_order(&self) -> bool {
        self.parts[self.granted..].iter().any(|later| later.order() < self.current().order())
    }

    /// The first `count` parts must be granted.
    pub(super) fn first_stale(&self, count: usize, rules: &impl Rules) -> Option<usize> {
        let is_stale = |part: &Part| part.fit == Fit::Refuted || rules.is_stale(part);
        self.parts[..count].iter().position(|part| !part.already && is_stale(part))
    }
}
