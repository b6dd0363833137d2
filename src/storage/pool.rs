//! The system calls by which a daemon takes a part of a pool. For slots, their number depends on
//! how many ranges other daemons hold. For members, it is one for each member that is tried.

use std::cell::RefCell;
use std::ops::Range;

use super::lock_file::OpenFile;
use super::ranges::{GUARDS, SLOTS, places};
use distrilock_engine::pool::{Plan, places_of};
use distrilock_engine::steps::call::CallResult;
use distrilock_engine::{Mode, Spans, Taken};

/// How many guards are tried. With a thousand daemons in a pool, one in 260 is taken.
const GUARD_TRIES_MAX: usize = 8;

/// The plan of a take, and places that it has found held by other processes.
#[derive(Debug)]
pub(crate) struct Search<'a> {
    plan: &'a Plan,
    busy: RefCell<Vec<u32>>,
}

impl<'a> Search<'a> {
    pub(crate) fn new(plan: &'a Plan) -> Self {
        Self { plan, busy: RefCell::default() }
    }

    pub(crate) fn into_busy(self) -> Vec<u32> {
        self.busy.into_inner()
    }
}

impl OpenFile {
    /// Locks one of the guards that no other process has.
    pub(super) fn lock_guard(&self) -> CallResult {
        let any = || self.set(Some(Mode::Exclusive), (GUARDS.0 + rand::random_range(0..GUARDS.1), 1));
        let mut answers = std::iter::repeat_with(any).take(GUARD_TRIES_MAX);
        answers.find(|answer| *answer != CallResult::No).unwrap_or(CallResult::No)
    }

    /// Locks what the plan chooses, or nothing. This process has the turn, so others can only give
    /// places back meanwhile.
    pub(super) fn lock_share(&self, search: &Search<'_>) -> CallResult {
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

    fn choose(&self, Search { plan, busy }: &Search<'_>) -> Result<Option<Taken>, CallResult> {
        let mut failure = None;
        let mut is_free = |place: u32| {
            match failure.is_none().then(|| self.ask(Mode::Exclusive, places(&(place..place + 1)))) {
                Some(Ok(None)) => return true,
                Some(Ok(Some(_))) => busy.borrow_mut().push(place),
                Some(Err(answer)) => failure = Some(answer),
                None => {}
            }
            false
        };
        // Slots elsewhere can only take choices away, so a search that finds nothing need not ask.
        let mut taken = plan.choose(&Spans::default(), &mut is_free);
        let elsewhere = if taken.is_some() { self.held_elsewhere(plan.counted())? } else { Spans::default() };
        if let Some(span) = elsewhere.iter().next() {
            busy.borrow_mut().push(span.start);
            taken = plan.choose(&elsewhere, &mut is_free);
        }
        failure.map_or(Ok(taken), Err)
    }

    /// Which of these places other processes have. The kernel returns one lock that is in the
    /// way; both sides of it are then asked for.
    fn held_elsewhere(&self, within: Range<u32>) -> Result<Spans, CallResult> {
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
