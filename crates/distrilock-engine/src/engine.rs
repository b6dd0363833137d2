//! [`Engine`]: takes inputs, changes the facts that they are about, and settles the name.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use distrilock_protocol::ids::SessionId;
use distrilock_protocol::name::LockName;
use distrilock_protocol::pool::{Labels, Share};
use distrilock_protocol::want::{Mode, Want, nested_priority};

use crate::admission::{Admission, Pass};
use crate::check;
use crate::claim::{Claim, Totals, View};
use crate::contention::{ContendedNames, Pace};
use crate::context::Context;
use crate::deadlock::{Holder, Queue};
use crate::fault::Fault;
use crate::limits::{LINGER_TICKS, POOL_QUEUE_MAX, QUEUE_MAX, RETIRED_PER_TICK_MAX};
use crate::message::{
    Answer, Asker, Effect, FileOp, HoldEnd, Input, Outcome, RemoteWaiter, Timer, WaitEnd, Withdrawal,
};
use crate::pool::member_states::MemberStates;
use crate::pool::{Pool, Pools};
use crate::record::{File, Question, Record, Release};
use crate::state::{Contention, Leftover};
use crate::waiter::{Demand, Waiter};

/// What an engine is told once.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Config {
    /// How long a released file is kept open for the next acquire, in milliseconds; 0: not at all.
    pub linger_ms: u64,
    /// How many released files are kept at most.
    pub linger_files_max: usize,
    /// If as many are kept: whether one more takes the place of the oldest, or goes at once. Where
    /// opening a file again is cheap, going through the queue would cost more than it saves.
    pub linger_evicts: bool,
    /// How often a name is tried that another process holds.
    pub pace: Pace,
    /// Whether the engine tells how long each lock was held and waited for ([`Effect::Past`]).
    pub tells_past: bool,
    /// Whether it tells who is first in each queue ([`Effect::QueueHead`]).
    pub tells_heads: bool,
}

/// One shard of the lock engine. `F` is an open lock file.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Engine<F> {
    pub(crate) config: Config,
    /// Boxed: on average, half of the places in a tree's nodes are empty.
    pub(crate) records: BTreeMap<LockName, Box<Record<F>>>,
    pub(crate) lists: Lists,
    /// `None` until the settings are known: requests for pools wait for them.
    pub(crate) pools: Option<Arc<Pools>>,
    /// What the clock is known to show; copied into claims for those who look, and subtracted for
    /// [`Effect::Past`] alone.
    now_ms: u64,
    /// When those who have lost their locks in a silence will have stopped.
    stopped_ms: u64,
    /// The daemon stops.
    pub(crate) closing: bool,
}

/// What names stand in, besides the records.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Lists {
    /// Names whose file was idle at some time since they joined the queue, oldest first. A name
    /// leaves it when it retires, or when its turn comes and it is not idle.
    lingering: VecDeque<LockName>,
    linger_armed: bool,
    contended: ContendedNames,
    /// For pools that nobody here uses at the moment: whose turn it is among their members.
    pub(crate) idle_pools: BTreeMap<LockName, MemberStates>,
}

/// What is left to do for a name that has come to rest.
#[must_use]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rest {
    Done,
    /// The record says nothing any more.
    Drop,
    /// Too many files linger.
    Shed,
}

impl<F> Engine<F> {
    /// An engine without any name.
    #[must_use]
    pub fn new(config: Config) -> Self {
        Self {
            config,
            records: BTreeMap::new(),
            lists: Lists::default(),
            pools: None,
            now_ms: 0,
            stopped_ms: 0,
            closing: false,
        }
    }

    /// Takes one input and appends its effects, to be carried out in their order.
    pub fn input(&mut self, input: Input<F>, effects: &mut Vec<Effect<F>>) {
        match input {
            Input::Acquire { asked, want, wait } => {
                self.acquire(
                    &mut self.about(&asked.name, effects),
                    asked.asker(),
                    want,
                    wait,
                    Labels::new(),
                    Pass::default(),
                );
            }
            Input::AcquireWith { asked, want, wait, labels, pass } => {
                let pass = pass.map(|pass| *pass).unwrap_or_default();
                self.acquire(&mut self.about(&asked.name, effects), asked.asker(), want, wait, labels, pass);
            }
            Input::Pass(name, session, pass) => self.pass(&mut self.about(&name, effects), session, pass),
            Input::HeldElsewhere(name, places) => self.held_elsewhere(&name, &places),
            Input::MemberHint(name, queue) => self.member_hint(&mut self.about(&name, effects), queue),
            Input::RemoteMembers(name, waiters) => self.remote_members(&mut self.about(&name, effects), &waiters),
            Input::Pools(pools) => self.set_pools(&pools, effects),
            Input::Release(asked) => self.release(&mut self.about(&asked.name, effects), asked.asker(), false),
            Input::ReleaseAndLook(asked) => self.release(&mut self.about(&asked.name, effects), asked.asker(), true),
            Input::Verify(asked) => {
                self.question(&mut self.about(&asked.name, effects), asked.asker(), Question::Verify);
            }
            Input::Stamp { asked, run } => {
                self.question(&mut self.about(&asked.name, effects), asked.asker(), Question::Stamp(run));
            }
            Input::Peek(asked) => self.peek(&mut self.about(&asked.name, effects), asked.asker()),
            Input::Withdraw { asked, why } => {
                self.withdraw(&mut self.about(&asked.name, effects), asked.asker(), why);
            }
            Input::Confirm { name, session } => self.confirm(&mut self.about(&name, effects), session),
            Input::Advance { asked, since_ms } => {
                self.advance(&mut self.about(&asked.name, effects), asked.asker(), since_ms);
            }
            Input::Promote(asked) => self.promote(&mut self.about(&asked.name, effects), asked.asker()),
            Input::Leave { name, session } => self.leave(&mut self.about(&name, effects), session),
            Input::Done { name, file, outcome, leaves_file } => {
                self.done(&mut self.about(&name, effects), file, &outcome, leaves_file);
            }
            Input::Stalled { name, fault } => self.stalled(&mut self.about(&name, effects), &fault),
            Input::Probe(name) => self.probe(&mut self.about(&name, effects)),
            Input::Suspect(valid_ms) => self.doubt(Some(valid_ms), effects),
            Input::Trust => self.doubt(None, effects),
            Input::Silence { reason, stop_ms } => self.silence(reason, stop_ms, effects),
            Input::Elapsed(timer) => self.elapsed(&timer, effects),
            Input::Hint(name) => self.hint(&mut self.about(&name, effects)),
            Input::RemoteWaiter(name, remote_waiter) => {
                self.remote_waiter(&mut self.about(&name, effects), remote_waiter)
            }
            Input::Admission(name, admission) => self.admission(&mut self.about(&name, effects), admission),
            Input::HintAll => {
                for name in self.lists.contended.rarely_tried() {
                    self.hint(&mut self.about(&name, effects));
                }
            }
            Input::ExpectHint(name) => self.expect_hint(&mut self.about(&name, effects)),
            Input::Now(now_ms) => self.now_ms = now_ms,
            Input::Shed => self.retire_oldest(effects),
            Input::Drain => self.drain(effects),
        }
    }

    /// What a decision about a name is given.
    pub(crate) fn about<'a>(&self, name: &'a LockName, effects: &'a mut Vec<Effect<F>>) -> Context<'a, F> {
        Context { name, now_ms: self.now_ms, tells_past: self.config.tells_past, effects }
    }

    fn record(&mut self, name: &LockName) -> &mut Record<F> {
        self.records.entry(name.clone()).or_default()
    }
}

/// Requests of sessions, and completions.
impl<F> Engine<F> {
    fn acquire(&mut self, cx: &mut Context<'_, F>, asker: Asker, want: Want, waits: bool, labels: Labels, pass: Pass) {
        if self.closing {
            return cx.answer(asker, Answer::Closing);
        }
        let record = self.records.entry(cx.name.clone()).or_default();
        let wanted = (want.mode() == Mode::POOL).then(|| Arc::new(Share::wanted(want.extent.slots(), labels)));
        let holder = record.held_by(asker.session);
        let shares = holder.and_then(|holder| holder.slots.share()).zip(wanted.as_ref());
        let is_same_kind = shares.is_none_or(|(held, wanted)| held.labels == wanted.labels);
        let queue_max = if wanted.is_some() { POOL_QUEUE_MAX } else { QUEUE_MAX };
        match holder.map(|holder| holder.extent) {
            Some(held) if held == want.extent && is_same_kind => {
                record.ask(cx, asker, Question::Already { fence: want.fence });
            }
            Some(held) if held.mode().disagrees_with(want.mode()) => {
                cx.answer(asker, Answer::Disagrees { held: held.mode(), asked: want.mode() });
            }
            Some(_) => cx.answer(asker, Answer::Mismatch),
            None if record.waiters.len() >= queue_max => cx.answer(asker, Answer::QueueFull),
            None => {
                let waiter = Waiter {
                    session: asker.session,
                    request: asker.request,
                    since_ms: cx.now_ms,
                    extent: want.extent,
                    fence: want.fence,
                    priority: want.priority,
                    reserves: want.reserves,
                    waits,
                    wanted: wanted.map(|share| Demand::new(share, pass.identity)),
                    by_member: false,
                    is_parked: false,
                    passes: pass.whole,
                    overtakes: pass.overtakes,
                    is_deferred_try: false,
                };
                if let Some(pools) =
                    self.pools.as_ref().filter(|_| waiter.wanted.is_some() && record.waiters.pool.is_none())
                {
                    record.set_pool(cx, pools.get(cx.name), self.lists.idle_pools.remove(cx.name));
                }
                record.admit(cx, waiter);
            }
        }
        let rest = self.lists.settle(&self.config, cx, record, None);
        self.follow(cx, rest);
    }

    /// A reservation becomes a hold. Who may enter does not change, so nothing is settled.
    fn confirm(&mut self, cx: &mut Context<'_, F>, session: SessionId) {
        let Some(record) = self.records.get_mut(cx.name) else { return };
        let Some(mut holder) = record.holders.remove(session, |holder| holder.reserved) else { return };
        holder.waited_ms += cx.now_ms.saturating_sub(holder.since_ms);
        (holder.since_ms, holder.reserved) = (cx.now_ms, false);
        cx.was_granted(&holder);
        // Holders stay in the order of their times.
        record.holders.push_back(holder);
        self.check(cx.name);
    }

    fn release(&mut self, cx: &mut Context<'_, F>, asker: Asker, looks: bool) {
        let Some(record) = self.records.get_mut(cx.name) else {
            return cx.answer(asker, Answer::NotHeld { by_another: false });
        };
        record.answer_before_release(cx, asker.session);
        if !record.remove_holder(cx, asker.session, HoldEnd::Released) {
            let by_another = !record.holders.is_empty();
            return cx.answer(asker, Answer::NotHeld { by_another });
        }
        if record.holders.is_empty() || !record.freed.is_empty() {
            let looks = looks && record.holders.is_empty();
            record.releases.push(Release { asker, looks });
        } else {
            cx.answer(asker, Answer::Released { file_gone: false });
        }
        let rest = self.lists.settle(&self.config, cx, record, None);
        self.follow(cx, rest);
    }

    /// A question of a holder about its lock.
    fn question(&mut self, cx: &mut Context<'_, F>, asker: Asker, question: Question) {
        let Some(record) = self.records.get_mut(cx.name) else {
            return cx.answer(asker, Answer::NotHeld { by_another: false });
        };
        record.ask(cx, asker, question);
        self.settle(cx);
    }

    fn peek(&mut self, cx: &mut Context<'_, F>, asker: Asker) {
        self.records.entry(cx.name.clone()).or_default().ask(cx, asker, Question::Peek);
        self.settle(cx);
    }

    fn withdraw(&mut self, cx: &mut Context<'_, F>, asker: Asker, why: Withdrawal) {
        let Some(record) = self.records.get_mut(cx.name) else { return };
        let Some(waiter) = record.waiters.remove(asker) else { return };
        cx.gave_up(&waiter, WaitEnd::from(&why));
        cx.answer(asker, why.into());
        self.settle(cx);
    }

    /// To the record, the request leaves and comes again, so what was tried for it counts no more.
    fn advance(&mut self, cx: &mut Context<'_, F>, asker: Asker, since_ms: u64) {
        let Some(record) = self.records.get_mut(cx.name) else { return };
        let Some(waiter) = record.waiters.remove_if_later(asker, since_ms) else { return };
        record.admit(cx, Waiter { since_ms, ..waiter });
        self.settle(cx);
    }

    /// It leaves the queue and comes again, like any request with a priority.
    fn promote(&mut self, cx: &mut Context<'_, F>, asker: Asker) {
        let Some(record) = self.records.get_mut(cx.name) else { return };
        let Some(waiter) = record.waiters.remove(asker) else { return };
        record.admit(cx, Waiter { priority: nested_priority(waiter.extent), ..waiter });
        self.settle(cx);
    }

    fn pass(&mut self, cx: &mut Context<'_, F>, session: SessionId, Pass { whole, identity, .. }: Pass) {
        let Some(record) = self.records.get_mut(cx.name) else { return };
        let differs = |it: &&Waiter| it.passes != whole || it.wanted.as_ref().is_some_and(|it| it.identity != identity);
        let asker = record.waiters.of_session(session).filter(differs).map(Waiter::asker);
        let Some(waiter) = asker.and_then(|asker| record.waiters.remove(asker)) else { return };
        let wanted = waiter.wanted.as_ref().map(|it| Arc::new(Demand { identity, ..Demand::clone(it) }));
        record.admit(cx, Waiter { passes: whole, wanted, ..waiter });
        self.settle(cx);
    }

    pub(crate) fn leave(&mut self, cx: &mut Context<'_, F>, session: SessionId) {
        let Some(record) = self.records.get_mut(cx.name) else { return };
        record.leave(cx, session);
        self.settle(cx);
    }

    fn done(&mut self, cx: &mut Context<'_, F>, file: Option<F>, outcome: &Outcome, leaves_file: bool) {
        let record = self.records.get_mut(cx.name).expect("a name with an operation in flight has a record (I10)");
        record.done(cx, file, outcome, leaves_file);
        let rest = self.lists.settle(&self.config, cx, record, None);
        self.follow(cx, rest);
    }
}

/// What a network file system adds: calls that do not come back, and locks that are in doubt or
/// lost although nobody released them.
impl<F> Engine<F> {
    fn stalled(&mut self, cx: &mut Context<'_, F>, fault: &Fault) {
        let Some(record) = self.records.get_mut(cx.name) else { return };
        record.stalled(cx, fault);
        self.settle(cx);
    }

    fn probe(&mut self, cx: &mut Context<'_, F>) {
        let Some(record) = self.records.get(cx.name) else { return };
        if let File::Locked(_, mode) = record.file
            && !record.holders.is_empty()
        {
            self.settle_or(cx, Some(FileOp::Probe(mode)));
        }
    }

    /// Tells every holder whether its lock is in doubt.
    fn doubt(&self, valid_ms: Option<u64>, effects: &mut Vec<Effect<F>>) {
        for (name, record) in &self.records {
            let mut cx = self.about(name, effects);
            record.holders.iter().for_each(|holder| cx.doubt(holder.session, valid_ms));
        }
    }

    fn silence(&mut self, reason: &'static str, stop_ms: u64, effects: &mut Vec<Effect<F>>) {
        let names: Vec<LockName> = self.held(None).cloned().collect();
        if !names.is_empty() {
            self.stopped_ms = self.now_ms + stop_ms;
            effects.push(Effect::Arm(Timer::Stopped, stop_ms));
        }
        for name in names {
            let cx = &mut self.about(&name, effects);
            self.record(&name).lose_in_silence(cx, reason);
            self.settle(cx);
        }
    }

    /// Whether sessions that have lost their locks in a silence may still be about to stop.
    #[must_use]
    pub fn waits_for_stop(&self) -> bool {
        self.records.values().any(|record| record.stopping.is_some())
    }

    /// Those who have lost their locks in a silence have stopped: the locks are free.
    fn stopped(&mut self, effects: &mut Vec<Effect<F>>) {
        // The storage was silent once more, or the timer is early.
        if self.now_ms < self.stopped_ms {
            return effects.push(Effect::Arm(Timer::Stopped, self.stopped_ms - self.now_ms));
        }
        let stopping = self.records.iter().filter(|(_, record)| record.stopping.is_some());
        let names: Vec<LockName> = stopping.map(|(name, _)| name.clone()).collect();
        for name in names {
            self.record(&name).stopping = None;
            self.settle(&mut self.about(&name, effects));
        }
    }
}

/// Timers, and names that other processes hold.
impl<F> Engine<F> {
    fn elapsed(&mut self, timer: &Timer, effects: &mut Vec<Effect<F>>) {
        match timer {
            Timer::Retry => {
                let names = self.lists.contended.retry();
                self.sweep(names, effects);
            }
            Timer::Recheck => {
                let names = self.lists.contended.recheck();
                self.sweep(names, effects);
            }
            Timer::Fallback => {
                let names = self.lists.contended.fallback();
                self.sweep(names, effects);
            }
            Timer::Linger => self.linger(effects),
            Timer::Stopped => self.stopped(effects),
            Timer::RemoteWaiter(name) => {
                let cx = &mut self.about(name, effects);
                let Some(record) = self.records.get_mut(name) else { return };
                record.place.iter_mut().for_each(|place| place.elapsed(cx));
                record.waiters.pool.iter_mut().for_each(|pool| pool.expire_remote(cx));
                self.settle(cx);
            }
            Timer::Pool(name) | Timer::Misfit(name) => self.pool_timer(&mut self.about(name, effects), timer),
            &Timer::DeferredTry(ref name, session, request) => {
                self.end_try(&mut self.about(name, effects), Asker { session, request })
            }
            Timer::Quantum(name) => {
                let Some(record) = self.records.get_mut(name) else { return };
                record.turn.elapsed();
                self.settle(&mut self.about(name, effects));
            }
            Timer::Fence(name) => {
                let Some(record) = self.records.get_mut(name) else { return };
                record.fence_is_busy = false;
                self.settle(&mut self.about(name, effects));
            }
            Timer::Delete(name) => {
                let Some(record) = self.records.get_mut(name) else { return };
                record.leftover.due();
                self.settle(&mut self.about(name, effects));
            }
        }
    }

    /// Another try for these contended names.
    fn sweep(&mut self, names: BTreeSet<LockName>, effects: &mut Vec<Effect<F>>) {
        for name in names {
            if let Some(record) = self.records.get_mut(&name) {
                record.contention.due();
                record.poll_members(self.config.pace);
            }
            self.settle(&mut self.about(&name, effects));
        }
    }

    /// Word came that the name is free: if somebody waits for that, a try finds out.
    fn hint(&mut self, cx: &mut Context<'_, F>) {
        let Some(record) = self.records.get_mut(cx.name) else { return };
        // Even during a try, which may have come before the release.
        record.place.iter_mut().for_each(|place| place.expects_hint = false);
        if record.contention == Contention::Refused {
            record.contention.due();
            // The wake-up of a member's own queue says where to look in a large pool.
            if !record.pool().is_some_and(Pool::is_large) {
                record.poll_members(self.config.pace);
            }
            self.settle(cx);
        }
    }

    fn expect_hint(&mut self, cx: &mut Context<'_, F>) {
        let Some(place) = self.records.get_mut(cx.name).and_then(|record| record.place.as_mut()) else { return };
        place.expects_hint = true;
        self.settle(cx);
    }

    /// Word came of who waits at other daemons.
    fn remote_waiter(&mut self, cx: &mut Context<'_, F>, remote_waiter: Option<RemoteWaiter>) {
        let Some(record) = self.records.get_mut(cx.name) else { return };
        let Some(head) = record.waiters.front() else { return };
        record.place.get_or_insert_default().learn(cx, head, remote_waiter);
        self.settle(cx);
    }

    /// The settings of a name may have changed.
    fn admission(&mut self, cx: &mut Context<'_, F>, admission: Admission) {
        let Some(record) = self.records.get_mut(cx.name) else { return };
        if std::mem::replace(&mut record.admission, admission) != admission {
            self.settle(cx);
        }
    }

    /// Idle files grow a tick older; those that are past the linger retire, but not all at once: a
    /// name waits for the end of its deletion.
    fn linger(&mut self, effects: &mut Vec<Effect<F>>) {
        self.lists.linger_armed = false;
        let mut retired = 0;
        for _ in 0..self.lists.lingering.len() {
            let name = self.lists.lingering.pop_front().expect("as many as were counted");
            let Some(record) = self.records.get_mut(&name) else { continue };
            let stays = record.linger.tick() || retired == RETIRED_PER_TICK_MAX;
            if stays && record.idles() {
                self.lists.lingering.push_back(name);
                continue;
            }
            retired += usize::from(self.retire(&mut self.about(&name, effects)));
        }
        self.lists.arm_linger(&self.config, effects);
    }

    /// Retires the file that has been idle longest.
    fn retire_oldest(&mut self, effects: &mut Vec<Effect<F>>) {
        while let Some(name) = self.lists.lingering.pop_front() {
            if self.records.contains_key(&name) && self.retire(&mut self.about(&name, effects)) {
                return;
            }
        }
    }

    /// A name has left the linger queue. Retires its file, unless it is in use again; returns
    /// whether it does.
    fn retire(&mut self, cx: &mut Context<'_, F>) -> bool {
        let record = self.records.get_mut(cx.name).expect("a name in the linger queue has a record");
        record.linger.unlist();
        let idles = record.idles();
        if idles {
            record.begin(cx, FileOp::Retire);
        }
        let rest = self.lists.rest(&self.config, cx, record);
        self.follow(cx, rest);
        idles
    }

    /// Whether files were left behind that this daemon still has to delete.
    #[must_use]
    pub fn owes_deletions(&self) -> bool {
        self.records.values().any(|record| record.leftover != Leftover::Nothing)
    }

    /// Nothing is granted any more, and no file is kept.
    fn drain(&mut self, effects: &mut Vec<Effect<F>>) {
        self.closing = true;
        self.config.linger_ms = 0;
        for name in std::mem::take(&mut self.lists.lingering) {
            if let Some(record) = self.records.get_mut(&name) {
                record.linger.unlist();
            }
        }
        let names: Vec<LockName> = self.records.keys().cloned().collect();
        for name in names {
            let cx = &mut self.about(&name, effects);
            let record = self.record(&name);
            record.refuse(cx, usize::MAX, |_, _| true, &Answer::Closing);
            record.leftover.due();
            self.settle(cx);
        }
    }
}

/// Rest.
impl<F> Engine<F> {
    /// Brings one name to rest: answers what can be answered and begins the next file operation, if
    /// there is one. Every input ends here, and nothing else begins an operation on a name that
    /// somebody wants.
    pub(crate) fn settle(&mut self, cx: &mut Context<'_, F>) {
        self.settle_or(cx, None);
    }

    /// The same, and begins the given operation if there is no other.
    fn settle_or(&mut self, cx: &mut Context<'_, F>, otherwise: Option<FileOp>) {
        let Some(record) = self.records.get_mut(cx.name) else { return };
        let rest = self.lists.settle(&self.config, cx, record, otherwise);
        self.follow(cx, rest);
    }

    /// Does what is left to do for a name that has come to rest.
    fn follow(&mut self, cx: &mut Context<'_, F>, rest: Rest) {
        match rest {
            Rest::Done => {}
            Rest::Drop => drop(self.records.remove(cx.name)),
            Rest::Shed => self.retire_oldest(cx.effects),
        }
        self.check(cx.name);
    }

    /// Checks the invariants of one name, in debug builds.
    pub(crate) fn check(&self, name: &LockName) {
        if cfg!(debug_assertions)
            && let Some(record) = self.records.get(name)
        {
            check::record(name, record, self.lists.contended.will_try(name), self.now_ms);
        }
    }

    /// Checks the invariants of every name.
    ///
    /// # Panics
    /// If one does not hold; the message has its number.
    pub fn check_all(&self) {
        for (name, record) in &self.records {
            check::record(name, record, self.lists.contended.will_try(name), self.now_ms);
        }
        for name in self.lists.contended.names() {
            let contended = self.records.get(name).is_some_and(|record| record.contention.is_contended());
            assert!(contended, "I7: {name} in a contended list");
        }
    }
}

impl Lists {
    /// Whether this record's file stays open when it is released.
    pub(crate) fn lingers<F>(&self, config: &Config, record: &Record<F>) -> bool {
        config.linger_ms > 0
            && (config.linger_evicts || record.linger.is_listed() || self.lingering.len() < config.linger_files_max)
    }

    /// Settles a name that has this record: the record is looked up only once for each input.
    fn settle<F>(
        &mut self,
        config: &Config,
        cx: &mut Context<'_, F>,
        record: &mut Record<F>,
        otherwise: Option<FileOp>,
    ) -> Rest {
        if let Some(op) = record.next(cx, self.lingers(config, record)).or(otherwise) {
            record.begin(cx, op);
        }
        self.rest(config, cx, record)
    }

    /// Keeps the lists of contended and of idle names, and their timers.
    fn rest<F>(&mut self, config: &Config, cx: &mut Context<'_, F>, record: &mut Record<F>) -> Rest {
        if config.tells_heads {
            record.tell_head(cx);
            record.tell_pool_heads(cx, false);
        }
        if record.waiters.is_empty() {
            record.turn.nobody_waits();
            record.place = None;
            let idle = record.waiters.pool.take_if(|pool| pool.held().is_empty() && !record.file.is_in_flight());
            if let Some(queue) = idle.and_then(|pool| pool.members) {
                self.idle_pools.insert(cx.name.clone(), queue.states);
            }
            record.contention.due();
        }
        let is_refused = record.contention == Contention::Refused;
        if is_refused && record.place.as_ref().is_some_and(|place| place.expects_hint) {
            self.contended.add_expecting(cx);
        } else if is_refused && record.is_calm(config.pace, cx.now_ms) {
            self.contended.add_calm(cx, config.pace);
        } else if record.contention.is_contended() {
            self.contended.add(cx, record.contention.is_disturbed(), config.pace);
        } else {
            self.contended.remove(cx.name);
        }
        if record.is_abandoned()
            && let Some(after_ms) = record.leftover.wait(config.linger_ms > 0)
        {
            cx.arm(Timer::Delete(cx.name.clone()), after_ms);
        }
        if record.idles() && !record.linger.is_listed() {
            record.linger.list();
            self.lingering.push_back(cx.name.clone());
            self.arm_linger(config, cx.effects);
            if self.lingering.len() > config.linger_files_max { Rest::Shed } else { Rest::Done }
        } else if record.is_void() {
            Rest::Drop
        } else {
            Rest::Done
        }
    }

    fn arm_linger<F>(&mut self, config: &Config, effects: &mut Vec<Effect<F>>) {
        if !self.linger_armed && !self.lingering.is_empty() && config.linger_ms > 0 {
            self.linger_armed = true;
            effects.push(Effect::Arm(Timer::Linger, config.linger_ms.div_ceil(LINGER_TICKS.into())));
        }
    }
}

/// What is known of names, for those who look: the file system is not asked.
impl<F> Engine<F> {
    /// The totals over the first names after `after`, at most `most` of them, and the name after
    /// which to continue if there may be more.
    #[must_use]
    pub fn count(&self, after: Option<&LockName>, most: usize) -> (Totals, Option<LockName>) {
        let (mut totals, mut counted) = (Totals::default(), 0);
        for (name, Record { holders, waiters, .. }) in self.after(after) {
            let oldest_ms = waiters.oldest().map(|first| first.since_ms);
            let held_since_ms = holders.iter().find(|holder| !holder.reserved).map(|first| first.since_ms);
            totals = totals.with(Totals { held: holders.len(), waiting: waiters.len(), oldest_ms, held_since_ms });
            counted += 1;
            if counted == most {
                return (totals, Some(name.clone()));
            }
        }
        (totals, None)
    }

    /// Whether sessions of this daemon wait for the name.
    #[must_use]
    pub fn is_wanted(&self, name: &LockName) -> bool {
        self.records.get(name).is_some_and(|record| record.waiters.has(|class| class.waits))
    }

    /// Whether all requests for the name wait, and the first one has been next for long.
    #[must_use]
    pub fn is_calm(&self, name: &LockName) -> bool {
        let all_wait = |record: &Record<F>| !record.waiters.has(|class| !class.waits);
        self.records.get(name).is_some_and(|record| all_wait(record) && record.is_calm(self.config.pace, self.now_ms))
    }

    /// Whether a session holds the name exclusively.
    #[must_use]
    pub fn holds_exclusively(&self, name: &LockName) -> bool {
        let holder = self.records.get(name).and_then(|record| record.holders.front());
        holder.is_some_and(|holder| holder.mode() == Mode::Exclusive)
    }

    /// Whether sessions of this daemon hold the name.
    #[must_use]
    pub fn holds(&self, name: &LockName) -> bool {
        self.records.get(name).is_some_and(|record| !record.holders.is_empty())
    }

    /// The sessions of this daemon that hold the name.
    #[must_use]
    pub fn holders(&self, name: &LockName) -> Vec<SessionId> {
        self.records.get(name).map_or_else(Vec::new, |record| record.holders.iter().map(|it| it.session).collect())
    }

    /// The sessions of this daemon that have asked for the name, and have no answer yet.
    #[must_use]
    pub fn askers(&self, name: &LockName) -> Vec<SessionId> {
        self.records.get(name).map_or_else(Vec::new, |record| record.waiters.iter().map(|it| it.session).collect())
    }

    /// Names after `after`, in order, that are held or waited for.
    pub fn names(&self, after: Option<&LockName>) -> impl Iterator<Item = &LockName> {
        self.after(after).filter(|(_, record)| !record.holders.is_empty() || !record.waiters.is_empty()).map(first)
    }

    /// All names after `after` of which anything is known, in order, with their admissions.
    pub fn admissions(&self, after: Option<&LockName>) -> impl Iterator<Item = (&LockName, Admission)> {
        self.after(after).map(|(name, record)| (name, record.admission))
    }

    /// Names after `after`, in order, that are held.
    pub fn held(&self, after: Option<&LockName>) -> impl Iterator<Item = &LockName> {
        self.after(after).filter(|(_, record)| !record.holders.is_empty()).map(first)
    }

    /// Who has held which name since before a time, for names after `after`, and the name after
    /// which to go on. Ends once it has looked at `count` names and holders.
    #[must_use]
    pub fn held_before(
        &self,
        after: Option<&LockName>,
        count: usize,
        before_ms: u64,
    ) -> (Vec<(LockName, SessionId, u64)>, Option<LockName>) {
        let (mut held, mut seen) = (Vec::new(), 0);
        for (name, record) in self.after(after) {
            seen += 1 + record.holders.len();
            // They came one after the other.
            let early = record.holders.iter().take_while(|holder| holder.since_ms < before_ms);
            held.extend(
                early.filter(|holder| !holder.reserved).map(|holder| (name.clone(), holder.session, holder.since_ms)),
            );
            if seen >= count {
                return (held, Some(name.clone()));
            }
        }
        (held, None)
    }

    /// The holders and waiters of the names after `after`, until about `count` were looked at, and
    /// the name after which to go on. The flag says that it is a holder. Reservations are left out,
    /// and of one name, all beyond `of_name_max` holders or waiters.
    #[must_use]
    pub fn claims(
        &self,
        after: Option<&LockName>,
        count: usize,
        of_name_max: usize,
    ) -> (Vec<(LockName, Claim, bool)>, Option<LockName>) {
        let mut claims = Vec::new();
        for (seen, (name, record)) in self.after(after).enumerate() {
            let holders = record.holders.iter().take(of_name_max).filter(|holder| !holder.reserved);
            claims.extend(holders.map(|holder| (name.clone(), holder.clone(), true)));
            claims.extend(record.waiters.iter().take(of_name_max).map(|waiter| (name.clone(), waiter.claim(), false)));
            if seen + claims.len() >= count {
                return (claims, Some(name.clone()));
            }
        }
        (claims, None)
    }

    fn after(&self, after: Option<&LockName>) -> impl Iterator<Item = (&LockName, &Record<F>)> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.records.range::<LockName, _>((start, Bound::Unbounded)).map(|(name, record)| (name, &**record))
    }

    /// The queues of names after `after` that requests wait for, in order, and the name after which
    /// to go on. Ends once it has looked at `count` names, holders and waiters: a queue is not
    /// divided.
    #[must_use]
    pub fn queues(&self, after: Option<&LockName>, count: usize) -> (Vec<Queue>, Option<LockName>) {
        let (mut queues, mut seen) = (Vec::new(), 0);
        for (name, record) in self.after(after) {
            seen += 1;
            // Their number is known: a long queue is copied in one go.
            let mut waiters = Vec::with_capacity(record.waiters.len());
            waiters.extend(record.waiters.iter().filter_map(|waiter| waiter.waiting(record.pool())));
            if !waiters.is_empty() {
                let holders: Vec<Holder> = record.holders.iter().map(Holder::of).collect();
                seen += holders.len() + waiters.len();
                queues.push(Queue { name: name.clone(), holders, waiters });
            }
            if seen >= count {
                return (queues, Some(name.clone()));
            }
        }
        (queues, None)
    }

    /// How a session holds a name, if it does.
    #[must_use]
    pub fn holder(&self, name: &LockName, session: SessionId) -> Option<Holder> {
        self.records.get(name)?.held_by(session).map(Holder::of)
    }

    /// What these sessions hold of the names after `after`, and the name after which to go on. Ends
    /// once it has looked at `count` names and holders.
    #[must_use]
    pub fn holds_of(
        &self,
        sessions: &BTreeSet<SessionId>,
        after: Option<&LockName>,
        count: usize,
    ) -> (Vec<(LockName, Holder)>, Option<LockName>) {
        let (mut holds, mut seen) = (Vec::new(), 0);
        for (name, record) in self.after(after) {
            seen += 1 + record.holders.len();
            let theirs = record.holders.iter().filter(|holder| sessions.contains(&holder.session));
            holds.extend(theirs.map(|holder| (name.clone(), Holder::of(holder))));
            if seen >= count {
                return (holds, Some(name.clone()));
            }
        }
        (holds, None)
    }

    /// The name as the engine has it, if anything is known of it.
    #[must_use]
    pub fn own_name(&self, name: &LockName) -> Option<&LockName> {
        self.records.get_key_value(name).map(|(name, _)| name)
    }

    /// What is known of a name.
    #[must_use]
    pub fn view(&self, name: &LockName) -> Option<View> {
        self.records.get(name).map(|record| record.view(record.contention.is_contended()))
    }
}

fn first<'a, F>((name, _): (&'a LockName, &'a Record<F>)) -> &'a LockName {
    name
}
