//! Plays faults and jobs side by side, each in a lane of its own. The seed fixes every choice; the
//! machine decides how the lanes interleave.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::{fs, iter, thread};

use anyhow::{Result, ensure};
use fastrand::Rng;

use crate::clock::{MS, SECOND, now, sleep};
use crate::combination;
use crate::faults::{self, Fault};
use crate::forms;
use crate::lab::{DAEMONS, Lab, USAGES, Usage};
use crate::order::Client;
use crate::pools;
use crate::witness::Outage;

/// The set of names on which jobs mostly compete. Each lane of faults has another one.
pub(crate) const BUSY_SET: u64 = 0;

/// The note for a time in which waits are not judged.
pub(crate) const TOO_SLOW: &str = "the machine is too slow to judge waits";

/// What a stream of random numbers is for.
#[derive(Clone, Copy)]
enum Stream {
    Round,
    Fault,
    Jobs,
    Probes,
    Settings,
}

fn stream(lab: &Lab, purpose: Stream, number: u64) -> Rng {
    let mixed =
        [purpose as u64, number].into_iter().fold(lab.options.seed, |seed, part| Rng::with_seed(seed).u64(..) ^ part);
    Rng::with_seed(mixed).fork()
}

pub(crate) fn play(lab: &'static Lab) -> Result<()> {
    let faults: Vec<Fault> = faults::chosen(lab).filter(|fault| fault.why_not(lab).is_none()).collect();
    ensure!(!faults.is_empty(), "none of the chosen faults can be played");
    thread::spawn(|| watch_the_machine(lab));
    thread::spawn(|| time_starts(lab));
    lab.daemons[0].claim(&lab.witness)?.start()?;
    pools::define(lab)?;
    lab.daemons[1..].iter().try_for_each(|daemon| daemon.claim(&lab.witness)?.start())?;
    let end = now() + lab.options.duration;
    let goes_on = || now() < end && !lab.is_over.load(Ordering::Relaxed);
    let (played, has_failed) = (AtomicU64::new(0), AtomicBool::new(false));
    let repeat = |step: &mut dyn FnMut() -> Result<()>| {
        if let Err(error) = iter::repeat_with(goes_on).take_while(|goes_on| *goes_on).try_for_each(|_| step()) {
            lab.witness.complain(&format!("{error:#}"));
            lab.is_over.store(true, Ordering::Relaxed);
            has_failed.store(true, Ordering::Relaxed);
        }
    };
    let next_fault = |set| {
        let number = played.fetch_add(1, Ordering::Relaxed);
        faults::play(lab, dealt(lab, &faults, number), set, stream(lab, Stream::Fault, number))
    };
    thread::scope(|scope| {
        let mut random = stream(lab, Stream::Settings, 0);
        scope.spawn(move || repeat(&mut || pools::change(lab, &mut random)));
        for lane in 1..=lab.options.lanes {
            scope.spawn(move || repeat(&mut || next_fault(lane)));
            let mut random = stream(lab, Stream::Jobs, lane);
            scope.spawn(move || repeat(&mut || job(lab, &mut random)));
        }
    });
    if has_failed.into_inner() {
        return Ok(());
    }
    probe(lab)?;
    lab.daemons.iter().try_for_each(|daemon| daemon.claim(&lab.witness).map(drop))
}

/// Faults are dealt like cards, so that each occurs once before any occurs twice.
fn dealt(lab: &Lab, faults: &[Fault], number: u64) -> Fault {
    let mut deck = faults.to_vec();
    let size = deck.len() as u64;
    stream(lab, Stream::Round, number / size).shuffle(&mut deck);
    deck[usize::try_from(number % size).expect("it is an index")]
}

/// A job that no fault is aimed at.
fn job(lab: &'static Lab, random: &mut Rng) -> Result<()> {
    sleep(random.u64(100..700) * MS);
    let set = if random.u8(..4) > 0 { BUSY_SET } else { random.u64(1..=lab.options.lanes) };
    let (usage, daemon) = (USAGES[random.usize(..USAGES.len())], random.usize(..lab.daemons.len()));
    let mut plan = lab.plan(random, usage, set, daemon);
    match random.u8(..8) {
        0 if usage != Usage::Newest => plan.order.wait_ms = 0,
        0..5 => plan.order.wait_ms = 2000,
        _ => {}
    }
    if lab.kinds.contains(&Client::Run) && random.u8(..3) == 0 {
        plan = combination::plan(lab, random, set);
    }
    if let Some(form) = forms::choose(lab, random, 6, |_| true) {
        plan = lab.plan(random, Usage::Form(form), set, daemon);
    }
    if lab.daemons[plan.daemon].is_up() { lab.finish(lab.start(plan)?) } else { Ok(()) }
}

/// In the end every name gets a waiter, who shows whether it is still closed.
fn probe(lab: &'static Lab) -> Result<()> {
    let random = &mut stream(lab, Stream::Probes, 0);
    for set in 0..=lab.options.lanes {
        let own = (0..DAEMONS).map(|daemon| (Usage::Own, daemon));
        let others = [Usage::Pair, Usage::ReadWrite, Usage::Slots, Usage::Newest].map(|usage| (usage, 0));
        let start = |(usage, daemon)| {
            let mut plan = lab.plan(random, usage, set, daemon);
            (plan.order.shared, plan.order.work_ms) = (false, 0);
            if usage == Usage::Pair {
                plan.order.names = ["left", "right"].map(|name| format!("{}.{name}", plan.group())).into();
            }
            // A program for each would only cost time.
            plan.client = lab.kinds[0];
            lab.start(plan)
        };
        let probes = own.chain(others).map(start).collect::<Result<Vec<_>>>()?;
        probes.into_iter().try_for_each(|probe| lab.finish(probe))?;
    }
    Ok(())
}

/// A machine that is overloaded or stands still explains the waits of jobs as well.
fn watch_the_machine(lab: &Lab) {
    let processors = thread::available_parallelism().map_or(1, |count| count.get() as u64);
    // The fourth field is RUNNABLE/ALL: proc_loadavg(5).
    let runnable = || fs::read_to_string("/proc/loadavg").ok()?.split([' ', '/']).nth(3)?.parse::<u64>().ok();
    loop {
        lab.witness.load(runnable().unwrap_or(0) / processors);
        let from = now();
        sleep(SECOND / 4);
        let until = now();
        if until - from > SECOND {
            lab.witness.outage(Outage { from, until, daemon: None, is_general: true });
            lab.witness.note(TOO_SLOW);
        }
    }
}

/// A virtual machine does not see the load of its host, except that its programs start slowly.
fn time_starts(lab: &Lab) {
    const REST: u64 = 3 * SECOND;
    while !lab.is_over.load(Ordering::Relaxed) {
        let from = now();
        let _ = lab.distrilock(None).arg("--version").output();
        if now() - from > 2 * SECOND {
            lab.witness.outage(Outage { from, until: now() + REST, daemon: None, is_general: true });
            lab.witness.note(TOO_SLOW);
        }
        sleep(REST);
    }
}
