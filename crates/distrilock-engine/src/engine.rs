//! [`Engine`]: takes inputs, changes the facts that they are about, and settles the name.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use distrilock_protocol::name::LockName;

use crate::check;
use crate::contention::{ContendedNames, Pace};
use crate::context::Context;
use crate::limits::{LINGER_TICKS, RETIRED_PER_TICK_MAX};
use crate::message::{Answer, Effect, FileOp, Timer};
use crate::pool::Pools;
use crate::pool::member_states::MemberStates;
use crate::record::Record;
use crate::state::{Contention, Leftover};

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
    pub(crate) now_ms: u64,
    /// When those who have lost their locks in a silence will have stopped.
    pub(crate) stopped_ms: u64,
    /// The daemon stops.
    pub(crate) closing: bool,
}

/// What names stand in, besides the records.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Lists {
    /// Names whose file was idle at some time since they joined the queue, oldest first. A name
    /// leaves it when it retires, or when its turn comes and it is not idle.
    pub(crate) lingering: VecDeque<LockName>,
    pub(crate) linger_armed: bool,
    pub(crate) contended: ContendedNames,
    /// For pools that nobody here uses at the moment: whose turn it is among their members.
    pub(crate) idle_pools: BTreeMap<LockName, MemberStates>,
}

/// What is left to do for a name that has come to rest.
#[must_use]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rest {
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

    /// What a decision about a name is given.
    pub(crate) fn about<'a>(&self, name: &'a LockName, effects: &'a mut Vec<Effect<F>>) -> Context<'a, F> {
        Context { name, now_ms: self.now_ms, tells_past: self.config.tells_past, effects }
    }

    pub(crate) fn record(&mut self, name: &LockName) -> &mut Record<F> {
        self.records.entry(name.clone()).or_default()
    }
}

impl<F> Engine<F> {
    /// Idle files grow a tick older; those that are past the linger retire, but not all at once: a
    /// name waits for the end of its deletion.
    pub(crate) fn linger(&mut self, effects: &mut Vec<Effect<F>>) {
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
    pub(crate) fn retire_oldest(&mut self, effects: &mut Vec<Effect<F>>) {
        while let Some(name) = self.lists.lingering.pop_front() {
            if self.records.contains_key(&name) && self.retire(&mut self.about(&name, effects)) {
                return;
            }
        }
    }

    /// A name has left the linger queue. Retires its file, unless it is in use again; returns
    /// whether it does.
    pub(crate) fn retire(&mut self, cx: &mut Context<'_, F>) -> bool {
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
    pub(crate) fn drain(&mut self, effects: &mut Vec<Effect<F>>) {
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
    pub(crate) fn settle_or(&mut self, cx: &mut Context<'_, F>, otherwise: Option<FileOp>) {
        let Some(record) = self.records.get_mut(cx.name) else { return };
        let rest = self.lists.settle(&self.config, cx, record, otherwise);
        self.follow(cx, rest);
    }

    /// Does what is left to do for a name that has come to rest.
    pub(crate) fn follow(&mut self, cx: &mut Context<'_, F>, rest: Rest) {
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
    pub(crate) fn settle<F>(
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
    pub(crate) fn rest<F>(&mut self, config: &Config, cx: &mut Context<'_, F>, record: &mut Record<F>) -> Rest {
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

    pub(crate) fn arm_linger<F>(&mut self, config: &Config, effects: &mut Vec<Effect<F>>) {
        if !self.linger_armed && !self.lingering.is_empty() && config.linger_ms > 0 {
            self.linger_armed = true;
            effects.push(Effect::Arm(Timer::Linger, config.linger_ms.div_ceil(LINGER_TICKS.into())));
        }
    }
}
