//! What `--once-for` with `--join` promises about the runs for one key.

use std::collections::BTreeMap;

use super::{Rule, Verdict};
use crate::combination::Combination;
use crate::faults::Fault;
use crate::witness::{History, Outcome, Record};

pub(super) fn check(history: &History, verdict: &mut Verdict) {
    let mut keys: BTreeMap<(&str, u64), Vec<&Record>> = BTreeMap::new();
    for run in &history.jobs {
        if let Combination::Join(key) = run.plan.combination {
            keys.entry((&run.plan.order.names[0], key)).or_default().push(run);
        }
    }
    for runs in keys.values() {
        for run in runs {
            let Some((ended, Outcome::Ok)) = run.ended else { continue };
            if let Some((begin, _)) = run.work() {
                let is_before = |other: &Record| other.done.is_some_and(|done| done < begin);
                if let Some(first) = runs.iter().find(|other| is_before(other) && has_served(other)) {
                    verdict.fail(begin, Rule::OnceForKey, "the work of a key succeeded twice".into(), &[first, run]);
                }
            } else if !runs.iter().any(|other| may_have_served(other) && other.done.is_some_and(|done| done < ended)) {
                let text = "a run has reported success, although no run for its key had succeeded";
                verdict.fail(ended, Rule::JoinersAwaitSuccess, text.into(), &[run]);
            }
        }
    }
}

fn has_served(run: &Record) -> bool {
    run.outcome() == Some(Outcome::Ok) && !run.is_unrecorded && !is_interrupted(run)
}

/// A command that exits with status 0 after SIGTERM has not served its key, and `run` warns of it.
fn is_interrupted(run: &Record) -> bool {
    run.counts_as_failed && run.fault.is_some_and(|(_, fault)| fault == Fault::TermRun)
}

/// A success may be recorded although its `run` is killed, or gets no reply. Work that was stopped
/// for a loss is no success, whatever its status.
fn may_have_served(run: &Record) -> bool {
    if is_interrupted(run) {
        return false;
    }
    run.told.is_none() || run.fault.is_some_and(|(_, fault)| fault.signals_the_holder())
}
