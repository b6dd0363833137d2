//! A `deadlock` needs a cycle of waits through the refused request. No fault excuses one: the
//! daemons may miss a cycle, but never invent one (docs/reference/protocol.md, "Cycles").

use std::ptr;

use kernel::thread::NEVER;

use super::Record;
use crate::request::Mode;
use crate::trace::count;

/// A step along the waits.
#[derive(Clone, Copy)]
struct Step<'a> {
    waiter: &'a Record,
    /// Whether the way here has led through a holder. Waiters alone have an order, and no cycle.
    has_passed_holder: bool,
}

/// Whether a request may have waited for this name while that was waiting, through others, for it.
pub(super) fn may_be_on_cycle(refused: &Record, all: &[Record]) -> bool {
    count("checks of a cycle");
    let mut steps = vec![Step { waiter: refused, has_passed_holder: false }];
    let mut done = 0;
    while let Some(step) = steps.get(done).copied() {
        done += 1;
        for next in steps_from(step, refused, all) {
            if ptr::eq(next.waiter, refused) && next.has_passed_holder {
                return true;
            }
            let is_same =
                |it: &Step<'_>| ptr::eq(it.waiter, next.waiter) && it.has_passed_holder == next.has_passed_holder;
            if !steps.iter().any(is_same) {
                steps.push(next);
            }
        }
    }
    false
}

/// Whether the other request may still have been there when the refused one was read. A daemon may
/// read that before the end of another of its sessions that came a moment earlier
/// (docs/reference/protocol.md, "Cycles").
fn may_have_met(refused: &Record, other: &Record) -> bool {
    let unread_us = if other.node == refused.node { refused.swap_us_max(other) } else { 0 };
    other.may_be_shown_since(refused.asked_us, unread_us)
}

/// The waits that this one may have had to outlast since the refused request came.
fn steps_from<'a>(step: Step<'a>, refused: &Record, all: &'a [Record]) -> Vec<Step<'a>> {
    let since_us = refused.asked_us;
    let waiter = step.waiter;
    let has_waited = |record: &Record| record.asked_us != NEVER && record.answered_us >= since_us && !record.is_try();
    let mut steps = Vec::new();
    for rival in waiter.others(all).filter(|rival| may_have_met(refused, rival)) {
        if rival.part.mode == Mode::Shared && waiter.part.mode == Mode::Shared {
            continue;
        }
        if has_waited(rival) && rival.may_be_ahead_of(waiter, all) {
            steps.push(Step { waiter: rival, ..step });
        }
        for record in all.iter().filter(|record| has_waited(record)) {
            // A request has its names reserved in their order.
            let is_later_name = record.id == rival.id && record.part.name > rival.part.name;
            let is_of_its_job = record.job == rival.job || record.outer.as_ref() == Some(&rival.job);
            let is_during_its_hold =
                rival.is_granted() && is_of_its_job && record.id != rival.id && record.answered_us >= rival.granted_us;
            if is_later_name || is_during_its_hold {
                steps.push(Step { waiter: record, has_passed_holder: true });
            }
        }
    }
    steps
}
