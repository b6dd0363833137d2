//! The system calls by which a daemon takes a part of a pool. For slots, their number depends on
//! how many ranges other daemons hold. For members, it is one for each member that is tried.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::ops::Range;

use super::lock_file::OpenFile;
use super::ranges::{GUARDS, SLOTS, places};
use distrilock_engine::pool::{Plan, places_of};
use distrilock_engine::steps::call::CallResult;
use distrilock_engine::{FileOp, Mode, Spans, Taken};

/// How many guards are tried. With a thousand daemons in a pool, one in 260 is taken.
const GUARD_TRIES_MAX: usize = 8;

/// A request with more members to choose from tests them during its turn. Daemons that search at
/// the same time spin on the kernel's lock of the file, which costs more than taking turns.
const EARLY_TESTS_MAX: usize = 32;

/// The plan of a take, and places that it has found held by other processes.
#[derive(Debug)]
pub(crate) struct Search<'a> {
    plan: &'a Plan,
    /// In the order in which they were found, and as a set.
    busy: RefCell<(Vec<u32>, BTreeSet<u32>)>,
    /// Whether a batch may lock its members without testing them first.
    may_skip_tests: Cell<bool>,
}

impl<'a> Search<'a> {
    pub(crate) fn new(plan: &'a Plan) -> Self {
        Self { plan, busy: RefCell::default(), may_skip_tests: Cell::new(false) }
    }

    pub(crate) fn into_busy(self) -> Vec<u32> {
        self.busy.into_inner().0
    }

    fn is_busy(&self, place: u32) -> bool {
        self.busy.borrow().1.contains(&place)
    }

    fn found_busy(&self, place: u32) {
        let (list, set) = &mut *self.busy.borrow_mut();
        list.extend(set.insert(place).then_some(place));
    }
}

impl OpenFile {
    /// Locks one of the guards that no other process has.
    pub(super) fn lock_guard(&self) -> CallResult {
        let any = || self.set(Some(Mode::Exclusive), (GUARDS.0 + rand::random_range(0..GUARDS.1), 1));
        let mut answers = std::iter::repeat_with(any).take(GUARD_TRIES_MAX);
        answers.find(|answer| *answer != CallResult::No).unwrap_or(CallResult::No)
    }

    /// Whether a few tests show that a take from a large local pool would leave all its requests
    /// waiting. Finding that out needs no turn, which costs more than the tests and keeps other
    /// daemons out. A member that is freed meanwhile causes a wake-up, as it would during a turn.
    pub(super) fn lacks_members(&self, op: FileOp, search: &Search<'_>) -> bool {
        if !matches!(op, FileOp::TakeFromPool { joins: true, is_long: true, .. }) {
            return false;
        }
        search.may_skip_tests.set(true);
        // After a failure, and if the file was deleted, the take has more to report.
        search.plan.first_offers() <= EARLY_TESTS_MAX
            && search.plan.only_waits(&mut |place| self.is_free(place, search).unwrap_or(true))
            && self.check() == CallResult::Yes
    }

    /// Locks what the plan chooses, or nothing. This process has the turn, so others can only give
    /// places back meanwhile.
    pub(super) fn lock_share(&self, search: &Search<'_>) -> CallResult {
        let has_no_slots = || self.held_elsewhere(search.plan.counted()).is_ok_and(|slots| slots.is_empty());
        if search.may_skip_tests.get() && search.plan.is_batch() && has_no_slots() {
            return self.lock_batch(search);
        }
        let taken = match self.choose(search) {
            Ok(Some(taken)) => taken,
            Ok(None) => return CallResult::No,
            Err(answer) => return answer,
        };
        let spans = places_of(&taken);
        for (n, span) in spans.iter().enumerate() {
            let answer = self.set(Some(Mode::Exclusive), places(&span));
            if answer != CallResult::Yes {
                for span in spans.iter().take(n) {
                    self.set(None, places(&span));
                }
                return answer;
            }
        }
        CallResult::Slots(taken)
    }

    /// A batch keeps every member that is free, so the lock can be its test. A failure ends the
    /// batch, and is reported if nothing was locked before it.
    fn lock_batch(&self, search: &Search<'_>) -> CallResult {
        let mut failure = None;
        let mut lock = |place: u32| {
            let is_worth_a_try = failure.is_none() && !search.is_busy(place);
            match is_worth_a_try.then(|| self.set(Some(Mode::Exclusive), places(&(place..place + 1)))) {
                Some(CallResult::Yes) => return true,
                Some(CallResult::No) => search.found_busy(place),
                Some(answer) => failure = Some(answer),
                None => {}
            }
            false
        };
        let taken = search.plan.choose(&Spans::default(), &mut lock);
        taken.map(CallResult::Slots).or(failure).unwrap_or(CallResult::No)
    }

    /// Whether other processes leave a member's place. A search tests a busy one only once.
    fn is_free(&self, place: u32, search: &Search<'_>) -> Result<bool, CallResult> {
        let is_busy = search.is_busy(place) || self.ask(Mode::Exclusive, places(&(place..place + 1)))?.is_some();
        if is_busy {
            search.found_busy(place);
        }
        Ok(!is_busy)
    }

    fn choose(&self, search: &Search<'_>) -> Result<Option<Taken>, CallResult> {
        let (plan, mut failure) = (search.plan, None);
        let mut is_free = |place: u32| {
            failure.is_none() && self.is_free(place, search).map_err(|answer| failure = Some(answer)) == Ok(true)
        };
        // Slots elsewhere can only take choices away, so a search that finds nothing need not ask.
        let mut taken = plan.choose(&Spans::default(), &mut is_free);
        let elsewhere = if taken.is_some() { self.held_elsewhere(plan.counted())? } else { Spans::default() };
        if let Some(span) = elsewhere.iter().next() {
            search.found_busy(span.start);
            taken = plan.choose(&elsewhere, &mut is_free);
        }
        failure.map_or(Ok(taken), Err)
    }

    /// Which of these places other processes have. The kernel returns one lock that is in the
    /// way; both sides of it are then asked for.
    pub(super) fn held_elsewhere(&self, within: Range<u32>) -> Result<Spans, CallResult> {
        let (mut held, mut unknown) = (Vec::new(), vec![within]);
        while let Some(span) = unknown.pop() {
            let Some(found) = self.ask(Mode::Exclusive, places(&span))? else { continue };
            let end = if found.l_len > 0 { found.l_start.saturating_add(found.l_len) } else { i64::MAX };
            let place = |byte: i64| {
                let place = byte.saturating_sub(SLOTS).clamp(span.start.into(), span.end.into());
                u32::try_from(place).expect("it lies in the span")
            };
            // A lock that is in the way, but seems to lie elsewhere, was not reported right.
            let found = Some(place(found.l_start)..place(end)).filter(|it| !it.is_empty()).unwrap_or(span.clone());
            unknown.extend([span.start..found.start, found.end..span.end].into_iter().filter(|it| !it.is_empty()));
            held.push(found);
        }
        Ok(held.into_iter().collect())
    }
}
