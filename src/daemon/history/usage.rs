//! [`Usage`]: sweeps over a period, and adds up how many slots existed, were used, and were kept
//! idle by a pause at each moment.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap};
use std::ops::RangeInclusive;

/// Something that lasts for a while. Members have numbers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Span {
    /// A hold of the whole lock. Those who share it overlap.
    Whole,
    Slots(u32),
    Pause,
    MemberPaused(usize),
    /// The member is held, or is not in the pool, so its pause takes nothing away.
    MemberTaken(usize),
}

enum Step {
    Size(u32),
    /// A span begins (1) or ends (-1).
    Edge(Span, i64),
}

#[derive(Default)]
pub(super) struct Usage {
    /// From when the lock had which size.
    sizes: Vec<(u64, u32)>,
    /// With their beginnings and ends.
    spans: Vec<(u64, u64, Span)>,
}

/// The fields of a summary of these names.
pub(super) struct Shares {
    pub(super) busy: f64,
    pub(super) paused: f64,
    /// The last size other than 0.
    pub(super) slots: Option<u32>,
}

/// How many of each span there are at a moment.
#[derive(Default)]
struct Moment {
    size: u32,
    whole: i64,
    slots: i64,
    pauses: i64,
    /// How often each member is paused, and taken.
    members: HashMap<usize, (i64, i64)>,
    /// How many members are paused and not taken.
    blocked: i64,
}

impl Moment {
    fn apply(&mut self, step: &Step) {
        match *step {
            Step::Size(size) => self.size = size,
            Step::Edge(Span::Whole, sign) => self.whole += sign,
            Step::Edge(Span::Slots(count), sign) => self.slots += sign * i64::from(count),
            Step::Edge(Span::Pause, sign) => self.pauses += sign,
            Step::Edge(Span::MemberPaused(member), sign) => self.count_member(member, sign, 0),
            Step::Edge(Span::MemberTaken(member), sign) => self.count_member(member, 0, sign),
        }
    }

    fn count_member(&mut self, member: usize, paused: i64, taken: i64) {
        let blocked = |(paused, taken): (i64, i64)| i64::from(paused > 0 && taken == 0);
        let counts = self.members.entry(member).or_default();
        self.blocked -= blocked(*counts);
        *counts = (counts.0 + paused, counts.1 + taken);
        self.blocked += blocked(*counts);
    }

    /// Returns how many slots are used, paused, and free. A pool that has shrunk can have more in
    /// use than its size.
    fn slots(&self) -> [i64; 3] {
        let size = i64::from(self.size);
        let used = if self.whole > 0 { size.max(1) } else { self.slots };
        let unused = (size - used).max(0);
        let paused = if self.pauses > 0 { unused } else { self.blocked.min(unused) };
        [used, paused, unused - paused]
    }
}

impl Usage {
    /// Sets the size from this time on. Of two at the same time, the later call counts.
    pub(super) fn resize(&mut self, at_ms: u64, size: u32) {
        self.sizes.push((at_ms, size));
    }

    pub(super) fn add(&mut self, span: Span, from_ms: u64, until_ms: u64) {
        if from_ms < until_ms {
            self.spans.push((from_ms, until_ms, span));
        }
    }

    /// Returns all steps in the order of their times, without making a list of them.
    fn steps(mut self) -> impl Iterator<Item = (u64, Step)> {
        self.sizes.sort_by_key(|(at_ms, _)| *at_ms);
        self.spans.sort_unstable();
        let mut sizes = self.sizes.into_iter().peekable();
        let mut spans = self.spans.into_iter().peekable();
        let mut ends = BinaryHeap::<Reverse<(u64, Span)>>::new();
        std::iter::from_fn(move || {
            let next =
                [sizes.peek().map(|size| size.0), spans.peek().map(|span| span.0), ends.peek().map(|end| end.0.0)];
            let at_ms = next.into_iter().flatten().min()?;
            if let Some((_, size)) = sizes.next_if(|(from_ms, _)| *from_ms == at_ms) {
                return Some((at_ms, Step::Size(size)));
            }
            if let Some((_, until_ms, span)) = spans.next_if(|(from_ms, ..)| *from_ms == at_ms) {
                ends.push(Reverse((until_ms, span)));
                return Some((at_ms, Step::Edge(span, 1)));
            }
            let Reverse((_, span)) = ends.pop()?;
            Some((at_ms, Step::Edge(span, -1)))
        })
    }

    pub(super) fn shares(mut self, period: &RangeInclusive<u64>) -> Shares {
        self.resize(*period.end(), 0);
        let (mut moment, mut reached_ms, mut sums, mut slots) = (Moment::default(), *period.start(), [0.0; 3], None);
        for (at_ms, step) in self.steps().take_while(|(at_ms, _)| at_ms <= period.end()) {
            for (sum, count) in sums.iter_mut().zip(moment.slots()) {
                *sum += count as f64 * at_ms.saturating_sub(reached_ms) as f64;
            }
            reached_ms = reached_ms.max(at_ms);
            moment.apply(&step);
            slots = Some(moment.size).filter(|size| *size > 0).or(slots);
        }
        let share = |part: f64, all: f64| (part / all.max(1.0) * 1e6).round() / 1e6;
        let [used, paused, free] = sums;
        Shares { busy: share(used, used + free), paused: share(paused, used + paused + free), slots }
    }
}
