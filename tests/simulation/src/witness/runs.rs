//! The scheduled job does no work twice, and skips no run without a reason
//! (docs/reference/scheduled-jobs.md, "The rules of scheduled jobs"). Times are those at the job.
//!
//! Each excuse is a row of the tables on scheduled jobs in docs/concepts/safety.md.

use std::cell::RefCell;
use std::fmt;

use kernel::thread::{MS, NEVER, SECOND, now_us};
use serde_json::{Value, json};

use super::{RecordId, records};
use crate::client::Client;
use crate::clocks::has_directory_clock_stepped;
use crate::cluster::{Node, REPLY_US_MAX};
use crate::excuses::Episode;
use crate::explain::BOARD_LAG_US;
use crate::plan::plan;
use crate::scheduled::{Counts, Schedule};
use crate::trace::{self, count};

/// For how long a daemon answers `look` by one reading of the directory's clock.
const CLOCK_READING_KEPT_US: u64 = 60 * SECOND;

/// What a run is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Serves {
    Key(u64),
    /// The number of an hour or a date.
    Period(i64),
    Length {
        us: u64,
    },
}

/// A step that needs the locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Check,
    Begin,
    End { status: u8 },
}

/// A step that a run has sent.
#[derive(Clone, Copy)]
struct Sent {
    step: Step,
    sent_us: u64,
    /// When it was confirmed for all names. Without that, it may take effect at any time, or never.
    confirmed_us: u64,
}

struct Run {
    record: RecordId,
    node: Node,
    serves: Serves,
    started_us: u64,
    /// The member `run` of its requests.
    description: Value,
    steps: Vec<Sent>,
}

/// A run: its place in the list.
#[derive(Clone, Copy)]
pub(crate) struct RunId(usize);

thread_local!(static RUNS: RefCell<Vec<Run>> = RefCell::default());

fn schedule() -> &'static Schedule {
    plan().schedule.as_ref().expect("there are runs only with a schedule")
}

impl RunId {
    pub(crate) fn start(record: RecordId, serves: Serves, started_us: u64, description: Value) -> Self {
        let node = records(|all| all[record.0].node);
        RUNS.with_borrow_mut(|all| {
            all.push(Run { record, node, serves, started_us, description, steps: Vec::new() });
            Self(all.len() - 1)
        })
    }

    pub(crate) fn sends(self, step: Step) {
        RUNS.with_borrow_mut(|all| all[self.0].steps.push(Sent { step, sent_us: now_us(), confirmed_us: NEVER }));
    }

    /// Its daemon has confirmed its last step for all names.
    pub(crate) fn has_confirmation(self) {
        RUNS.with_borrow_mut(|all| all[self.0].steps.last_mut().expect("it has sent one").confirmed_us = now_us());
    }

    pub(crate) fn work_begins(self) {
        RUNS.with_borrow(|all| {
            let run = &all[self.0];
            trace::event(&run.to_string(), "is due", "");
            count(match run.serves {
                Serves::Key(_) => "runs for a key",
                Serves::Period(_) => "runs for a period",
                Serves::Length { .. } => "runs for a length",
            });
            for earlier in run.others(all).filter(|other| other.has_counted() && run.repeats(other)) {
                let check = run.sent(Step::Check).expect("it has asked whether it is due");
                let is_excused = run.may_miss_key(check) || earlier.may_be_forgotten(all);
                assert!(is_excused, "repeat: {run} works, although {earlier} counts");
                count("excused repeats");
            }
        });
    }

    pub(crate) fn is_skipped_by(self, replies: &[Value]) {
        RUNS.with_borrow(|all| {
            let run = &all[self.0];
            trace::event(&run.to_string(), "is skipped", "");
            let why = replies.iter().find_map(|reply| reply["why"].as_str()).expect("a skip has a reason");
            count(&format!("runs skipped as {why}"));
            let has_reason = run.others(all).any(|other| run.may_be_served_by(other, all) || run.may_yield_to(other));
            assert!(has_reason, "skip: {run} got {}, for no reason", Value::from(replies));
        });
    }
}

/// When all jobs have ended: no period or key that was served is due again.
pub(crate) fn check_nothing_is_forgotten() {
    let served: Vec<(String, u64, Value)> = RUNS.with_borrow(|all| {
        let has_key = |run: &&Run| !matches!(run.serves, Serves::Length { .. });
        let kept = all.iter().filter(has_key).filter(|run| run.has_counted() && !run.may_be_forgotten(all));
        kept.map(|run| (run.to_string(), run.started_us, run.description.clone())).collect()
    });
    for (run, started_us, description) in served {
        let mut client = Client::connect("auditor", Node::any());
        for name in &schedule().names {
            count("checks of a served key");
            let age_ms = (now_us() - started_us) / MS;
            let look = json!({"op": "once", "lock": name, "step": "look", "age_ms": age_ms, "run": description});
            let reply = client.call(look).unwrap_or_default();
            assert!(reply["served"] == true, "repeat: {run} counts, but {} got {reply}", client.name);
        }
    }
}

impl fmt::Display for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        records(|all| write!(f, "{} for {:?}", all[self.record.0], self.serves))
    }
}

impl Sent {
    /// By how much the daemon can have dated the run too late, since `age_ms` grows old on its way.
    fn delay_us_max(self) -> u64 {
        self.confirmed_us.min(now_us()) - self.sent_us
    }
}

impl Run {
    fn others<'a>(&'a self, all: &'a [Self]) -> impl Iterator<Item = &'a Self> {
        all.iter().filter(|other| other.record != self.record)
    }

    fn sent(&self, step: Step) -> Option<Sent> {
        self.steps.iter().copied().find(|sent| sent.step == step)
    }

    /// The step from which it counts, if it has sent that. Even a refused one may take effect.
    fn counting_step(&self) -> Option<Sent> {
        self.sent(if schedule().counts == Counts::FromBegin { Step::Begin } else { Step::End { status: 0 } })
    }

    fn has_counted(&self) -> bool {
        self.counting_step().is_some_and(|sent| sent.confirmed_us != NEVER)
    }

    /// For how long after its start it serves other runs, if it is for a length.
    fn covered_us(&self) -> Option<u64> {
        let Serves::Length { us } = self.serves else { return None };
        Some(us - us / 10)
    }

    /// Whether it certainly is for the work that the other run has done.
    fn repeats(&self, other: &Self) -> bool {
        let Some(covered_us) = other.covered_us() else { return self.serves == other.serves };
        let check = self.sent(Step::Check).expect("it has asked whether it is due");
        let dated_us_max = self.started_us + check.delay_us_max() + REPLY_US_MAX;
        dated_us_max < other.started_us + covered_us && !has_directory_clock_stepped()
    }

    /// Whether it is for a period, and its daemon may have failed to read or write the keys in this
    /// step. It then goes by the time of the last run. For a stated key, the step is refused.
    fn may_miss_key(&self, sent: Sent) -> bool {
        let fails_meanwhile = |episode: &Episode| episode.fails_calls() && episode.began_us <= sent.confirmed_us;
        matches!(self.serves, Serves::Period(_)) && self.node.troubles_since(sent.sent_us).iter().any(fails_meanwhile)
    }

    /// Whether the record may not show it, although it has counted.
    fn may_be_forgotten(&self, all: &[Self]) -> bool {
        // A stamp that has moved back with the clock voids the periods, unless they move with it.
        let may_be_void = matches!(self.serves, Serves::Period(_))
            && has_directory_clock_stepped()
            && all.iter().any(Self::may_leave_bare_stamp);
        may_be_void
            || self.counting_step().is_some_and(|sent| self.may_miss_key(sent))
            || all.iter().any(|writer| self.may_be_replaced_by(writer, all))
    }

    /// Whether a late write of `writer` can have taken this run out of the record.
    fn may_be_replaced_by(&self, writer: &Self, all: &[Self]) -> bool {
        let Some(late) = writer.late_step() else { return false };
        match self.serves {
            // A stamp that moves back behind that of any later run voids the earlier periods too.
            Serves::Period(_) => writer.others(all).any(|other| other.may_have_written_since(late.sent_us)),
            Serves::Key(_) | Serves::Length { .. } => self.may_have_written_since(late.sent_us),
        }
    }

    fn may_have_written_since(&self, since_us: u64) -> bool {
        self.steps.iter().any(|sent| sent.confirmed_us >= since_us)
    }

    /// Whether one of its steps may have written the stamp, and not the keys.
    fn may_leave_bare_stamp(&self) -> bool {
        self.steps.iter().any(|sent| sent.confirmed_us == NEVER || self.may_miss_key(*sent))
    }

    /// The first step in which its daemon may have lost its lease, and that it may finish later.
    fn late_step(&self) -> Option<Sent> {
        let mut unconfirmed = self.steps.iter().copied().filter(|sent| sent.confirmed_us == NEVER);
        unconfirmed.find(|sent| self.node.troubles_since(sent.sent_us).iter().any(Episode::loses_lease))
    }

    fn may_be_served_by(&self, other: &Self, all: &[Self]) -> bool {
        let Some(counting) = other.counting_step() else { return false };
        if let Some(covered_us) = other.covered_us() {
            let dated_us_max = other.started_us + counting.delay_us_max() + REPLY_US_MAX;
            return self.started_us < dated_us_max + covered_us || self.may_misread_clock();
        }
        match (self.serves, other.serves) {
            // The stamp of the next period lies in this one.
            (Serves::Period(own), Serves::Period(its)) if own < its => self.may_go_by_stamp(own, counting, all),
            (own, its) => own == its,
        }
    }

    /// Whether its daemon may have found a stamp without its key: that was not written, not yet, or
    /// could not be read. `own` is this run's period, and a later one has counted by `counting`.
    fn may_go_by_stamp(&self, own: i64, counting: Sent, all: &[Self]) -> bool {
        // A stamp never moves back, so even the run of an earlier period can leave a late one.
        let may_stamp_late_enough = |run: &Self| {
            matches!(run.serves, Serves::Period(its) if its >= own) || run.may_have_written_since(counting.sent_us)
        };
        all.iter().any(|run| run.may_leave_bare_stamp() && may_stamp_late_enough(run))
            || self.others(all).any(|other| other.may_have_written_since(self.started_us))
    }

    /// Whether it may leave the job to the other run, which was under way or ended while it waited.
    fn may_yield_to(&self, other: &Self) -> bool {
        // Only stated keys are told apart here.
        if matches!(self.serves, Serves::Key(_)) && self.serves != other.serves {
            return false;
        }
        let may_have_ended_meanwhile = |sent: Sent| sent.confirmed_us >= self.started_us || self.may_misread_clock();
        if other.sent(Step::End { status: 0 }).is_some_and(may_have_ended_meanwhile) {
            return true;
        }
        if schedule().counts == Counts::OnSuccessWithJoin {
            return false;
        }
        let mut ends = other.steps.iter().copied().filter(|sent| matches!(sent.step, Step::End { .. }));
        ends.any(may_have_ended_meanwhile) || self.may_see_running(other)
    }

    fn may_see_running(&self, other: &Self) -> bool {
        // A daemon in trouble knows the holders of the others only from before that.
        let known_us = self.node.settings_read_us(self.started_us.saturating_sub(BOARD_LAG_US));
        let may_be_shown = records(|all| {
            other.record.parts(all).any(|part| part.may_be_shown_since(self.started_us, self.started_us - known_us))
        });
        other.sent(Step::Begin).is_some() && may_be_shown
    }

    /// Whether its daemon may be wrong about how long ago other runs began or ended.
    fn may_misread_clock(&self) -> bool {
        has_directory_clock_stepped() || self.node.may_hang_since(self.started_us.saturating_sub(CLOCK_READING_KEPT_US))
    }
}
