//! The course of one seed: set up, jobs beside faults, recovery, and the final checks.

use std::cell::Cell;
use std::sync::Arc;

use kernel::host::{self, Host};
use kernel::thread::{self, SECOND, now_us, sleep};
use kernel::{process, random};

use crate::plan::{self, Action, Feature, Plan, plan, uses};
use crate::{
    cluster, delays, excuses, explain, faults, job, link, moves, operator, persistent_fault, policy, replace, trace,
    witness,
};

/// A deadlock across daemons is refused within this time (docs/reference/protocol.md, "Cycles").
const DEADLOCK_US_MAX: u64 = 20 * SECOND;

/// Within this time after the last fault has begun, the operator has all of its answers.
const RECOVERY_US_MAX: u64 = 1800 * SECOND;

/// One seed in this many has a scheduled job.
const SCHEDULED_ONE_IN: u64 = 4;

thread_local! {
    static DURATION_US: Cell<u64> = const { Cell::new(0) };
}

pub(crate) fn run(seed: u64, duration_s: u64) {
    random::seed(seed);
    DURATION_US.set(duration_s * SECOND);
    if seed.is_multiple_of(SCHEDULED_ONE_IN) {
        plan::adjust(Plan::add_schedule);
    }
    process::spawn(host::add(Host { name: "clients".into(), ..Host::default() }), play, Vec::new());
    thread::run();
}

fn play() -> u8 {
    trace::event("the seed", "chooses", &format!("{:?}", plan()));
    thread::preempt_one_in(plan().preempt_one_in);
    cluster::start(cluster::any_time_options);
    sleep(SECOND);
    operator::reset();
    operator::add_spares();
    thread::spawn(thread::pid(), "witness", witness::waits::watch);

    let duration_us = DURATION_US.get();
    let mut clients = vec![Actors::start(plan().clients, duration_us, job::run_one)];
    let mut others = vec![Actors::start(1, duration_us, explain::observe)];
    if !plan().actions.is_empty() {
        others.push(Actors::start(2, duration_us, operator::act));
    }
    if !plan().faults.is_empty() {
        others.push(Actors::start(2, duration_us, faults::inject));
    }
    if let Some(fault) = plan().lasting_fault {
        clients.push(Actors::start(3, persistent_fault::duration_us(), job::run_one));
        persistent_fault::play(fault);
    }
    let deadline_us = now_us() + duration_us + RECOVERY_US_MAX;
    while !(others.iter().all(Actors::have_ended) && excuses::is_calm_since(now_us())) {
        assert!(now_us() < deadline_us, "liveness: a daemon does not start, or the operator gets no answer");
        sleep(SECOND);
    }

    operator::reset();
    await_jobs(&clients);
    check_at_rest();
    0
}

/// The checks that need a cluster without jobs and faults.
fn check_at_rest() {
    explain::check_nothing_is_left();
    witness::history::check();
    witness::runs::check_nothing_is_forgotten();
    // That a name could be taken at one daemon says nothing about this delay at the others.
    sleep(witness::lease_delays_end_us().saturating_sub(now_us()));
    moves::await_settled();
    if plan().names.contains(&"rigs") && plan().actions.contains(&Action::Policy) {
        policy::check();
    }
    if plan().names.contains(&"rigs") && plan().actions.contains(&Action::PauseMember) {
        policy::check_paused_member();
    }
    if plan().names.contains(&"seats") && plan().actions.contains(&Action::Resize) {
        policy::check_shrinking();
    }
    moves::check_idle();
    if plan().is_nfs && uses(Feature::Replace, 3) {
        replace::check_on_nfs();
    }
    if random::one_in(8) {
        delays::check();
    }
    explain::check_obstacles();
}

/// No fault and no pause is left. Unless a lock delay runs, some request must end within the time
/// that it takes to do a job's work, or to find a deadlock.
fn await_jobs(clients: &[Actors]) {
    let open = || witness::records(|all| all.iter().filter(|it| it.is_open()).map(ToString::to_string).collect());
    let mut left: Vec<String> = open();
    let mut changed_us = now_us();
    while link::is_any_open() || !clients.iter().all(Actors::have_ended) {
        let free_us = changed_us.max(witness::delays_end_us());
        if now_us() >= free_us + DEADLOCK_US_MAX + 2 * plan().work_us_max + 15 * SECOND {
            explain::trace_locks();
            panic!("liveness: these never end: {}", left.join(", "));
        }
        sleep(SECOND);
        if left != open() || job::is_any_stopping() {
            left = open();
            changed_us = now_us();
        }
    }
}

/// Threads that each repeat a step for some time.
struct Actors(Arc<()>);

impl Actors {
    fn start(count: u64, duration_us: u64, step: fn()) -> Self {
        let actors = Self(Arc::default());
        let until_us = now_us() + duration_us;
        for _ in 0..count {
            let running = Arc::clone(&actors.0);
            thread::spawn(thread::pid(), "actor", move || {
                while now_us() < until_us {
                    step();
                }
                drop(running);
            });
        }
        actors
    }

    fn have_ended(&self) -> bool {
        Arc::strong_count(&self.0) == 1
    }
}
