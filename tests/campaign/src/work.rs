//! This program as a job under `distrilock run`, and as a program with the Rust library. Those in
//! `programs` do the same in their languages. Each reports in lines of the form `WORD TIME REST`:
//!
//! | word | when | rest |
//! |---|---|---|
//! | `ask` | before it connects | |
//! | `got` | under `run`, before the work | the names that it holds |
//! | `begin` | the work begins | its fences, and its slot; `-` for none |
//! | `work` | after each step, so the last one is the end of the work, even in a killed process | |
//! | `told` | it has learned of a loss | |
//! | `done` | a command is about to exit with status 0 | |
//! | `again` | a leader begins another term | |
//! | `ok`, `refused`, `failed` | the library has returned | the error |

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{env, io};

use anyhow::Result;
use distrilock_client::blocking::Client;
use distrilock_client::{AcquireError, Builder, FirstAcquire, Replace};
use signal_hook::consts::SIGTERM;

use crate::clock::{MS, Micros, now, sleep};
use crate::order::Order;

pub(crate) const AS_JOB: &str = "as-job";
pub(crate) const AS_PROGRAM: &str = "as-program";

pub(crate) const STEP: Micros = 50 * MS;

/// The least time for which a leader works in a term.
const TERM_MIN: Micros = 200 * MS;

/// Returns whether the work has succeeded.
pub(crate) fn as_job(order: &str) -> Result<bool> {
    let is_told = Arc::new(AtomicBool::new(false));
    signal_hook::flag::register(SIGTERM, Arc::clone(&is_told))?;
    let [fences, slot] = ["DISTRILOCK_FENCE", "DISTRILOCK_SLOT"].map(|name| env::var(name).unwrap_or("-".into()));
    // The members of a pool are named like slots.
    let slot = env::var("DISTRILOCK_MEMBER").unwrap_or(slot);
    let order: Order = serde_json::from_str(order)?;
    // `lock --fd` sets no variables.
    if let Ok(names) = env::var("DISTRILOCK_LOCK") {
        say("got", &names);
    }
    // The only slot of a lease is an exclusive lock.
    work(&order, &fences, if order.slots > 0 { &slot } else { "-" }, || is_told.load(Ordering::Relaxed));
    if !order.fails {
        say("done", "");
    }
    Ok(!order.fails)
}

pub(crate) fn as_program() -> Result<()> {
    for line in io::stdin().lines() {
        let order = serde_json::from_str(&line?)?;
        say("ask", "");
        match carry_out(&order) {
            Ok(()) => say("ok", ""),
            Err(error) => say(if is_refusal(&error) { "refused" } else { "failed" }, &error.to_string()),
        }
    }
    Ok(())
}

fn is_refusal(error: &anyhow::Error) -> bool {
    use AcquireError::{Busy, Closing, Replaced, Storage, Timeout};
    matches!(
        error.downcast_ref(),
        Some(Busy { .. } | Timeout { .. } | Replaced { .. } | Closing { .. } | Storage { .. })
    )
}

fn carry_out(order: &Order) -> Result<()> {
    let builder = Client::builder().note(&order.note).stop_within(Duration::from_millis(order.stop_ms));
    if order.leads {
        return lead(builder, order);
    }
    let client = builder.connect_blocking(&[order.server.parse()?])?;
    let mut acquire = client.locks(order.names.clone()).priority(order.priority);
    acquire = acquire.wait_at_most(Duration::from_millis(order.wait_ms));
    if order.shared {
        acquire = acquire.shared();
    }
    if order.slots > 0 {
        acquire = acquire.slots(order.slots);
    }
    if order.fence {
        acquire = acquire.fence();
    }
    if !order.replace.is_empty() {
        acquire = acquire.replace(if order.replace == "all" { Replace::All } else { Replace::Waiting });
    }
    let held = acquire.acquire()?;
    let fences: Vec<String> = held.locks().iter().map(|lock| or_dash(lock.fence)).collect();
    work(order, &fences.join(","), &or_dash(held.slot()), || held.is_lost());
    Ok(held.release()?)
}

fn lead(builder: Builder, order: &Order) -> Result<()> {
    let mut locks = FirstAcquire::new(order.names.clone()).priority(order.priority);
    if order.fence {
        locks = locks.fence();
    }
    let mut has_led = false;
    builder.lead_blocking(&[order.server.parse()?], locks, |held| {
        if has_led {
            say("again", "");
        }
        has_led = true;
        work(order, &or_dash(held.fence()), "-", || held.is_lost());
    })?;
    Ok(())
}

fn or_dash(number: Option<impl ToString>) -> String {
    number.map_or("-".into(), |number| number.to_string())
}

fn work(order: &Order, fences: &str, slot: &str, is_lost: impl Fn() -> bool) {
    say("begin", &format!("{fences} {slot}"));
    let mut end = now() + order.work_ms * MS;
    let mut is_told = false;
    let stays_until = if order.leads { now() + TERM_MIN } else { 0 };
    while now() < end && (is_told || now() < stays_until || !order.until.exists()) {
        sleep(STEP);
        say("work", "");
        if !is_told && is_lost() {
            say("told", "");
            (is_told, end) = (true, now() + order.needs_ms * MS);
        }
    }
}

fn say(word: &str, rest: &str) {
    println!("{word} {} {}", now(), rest.replace('\n', " "));
}
