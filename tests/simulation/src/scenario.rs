//! The course of one seed: set up, jobs beside faults, recovery, and the final checks.

use std::cell::Cell;

use kernel::host::{self, Host};
use kernel::thread::{self, NEVER, SECOND, now_us, sleep};
use kernel::{process, random};

use crate::plan::{Action, plan};
use crate::{account, cluster, faults, job, moves, operator, policy, trace, witness};

/// Within this time, some request must end while others are left: a deadlock across daemons lasts
/// 20 s at most, and a lock delay or a job's work less.
const PROGRESS_US_MAX: u64 = 60 * SECOND;

thread_local! {
    static DURATION_US: Cell<u64> = const { Cell::new(0) };
}

pub(crate) fn run(seed: u64, duration_s: u64) {
    random::seed(seed);
    DURATION_US.set(duration_s * SECOND);
    process::spawn(host::add(Host { name: "clients".into(), ..Host::default() }), play, Vec::new());
    thread::run();
}

fn play() -> u8 {
    trace::event("the seed", "chooses", &format!("{:?}", plan()));
    thread::preempt_one_in(plan().preempt_one_in);
    cluster::start();
    sleep(SECOND);
    operator::reset();
    operator::add_spares();

    let clients = Actors::start(plan().clients, job::run_one);
    let others = [
        Actors::start(1, account::observe),
        Actors::start(if plan().actions.is_empty() { 0 } else { 2 }, operator::act),
        Actors::start(if plan().faults.is_empty() { 0 } else { 2 }, faults::inject),
    ];
    let deadline_us = now_us() + DURATION_US.get() + 5 * PROGRESS_US_MAX;
    while !(others.iter().all(Actors::have_ended) && cluster::is_calm_since(now_us())) {
        assert!(now_us() < deadline_us, "liveness: the operator or the observer gets no answer");
        sleep(SECOND);
    }

    operator::reset();
    await_jobs(&clients);
    account::check_nothing_is_left();
    moves::await_settled();
    if plan().names.contains(&"rigs") && plan().actions.contains(&Action::Policy) {
        policy::check();
    }
    if plan().names.contains(&"seats") && plan().actions.contains(&Action::Resize) {
        policy::check_shrinking();
    }
    moves::check_idle();
    account::check_obstacles();
    0
}

fn await_jobs(clients: &Actors) {
    let open =
        || witness::records(|all| all.iter().filter(|it| it.gone_us == NEVER).map(ToString::to_string).collect());
    let (mut left, mut changed_us): (Vec<String>, _) = (open(), now_us());
    while !(left.is_empty() && clients.have_ended()) {
        if now_us() >= changed_us + PROGRESS_US_MAX {
            account::trace_locks();
            panic!("liveness: these never end: {}", left.join(", "));
        }
        sleep(SECOND);
        if left != open() {
            (left, changed_us) = (open(), now_us());
        }
    }
}

/// Threads that each repeat a step for the duration of the run.
struct Actors(std::sync::Arc<()>);

impl Actors {
    fn start(count: u64, step: fn()) -> Self {
        let (actors, until_us) = (Self(std::sync::Arc::default()), now_us() + DURATION_US.get());
        for _ in 0..count {
            let running = actors.0.clone();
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
        std::sync::Arc::strong_count(&self.0) == 1
    }
}
