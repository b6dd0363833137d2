//! `tokio::time`, which rounds deadlines up to milliseconds.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use kernel::thread::{MS, NEVER, now_us};

use crate::runtime::Handle;
pub use sim_std::time::Instant;
pub use tokio::time::MissedTickBehavior;

#[derive(Debug)]
pub struct Sleep {
    runtime: Handle,
    deadline: Instant,
    due_us: u64,
    id: u64,
}

pub fn sleep(time: Duration) -> Sleep {
    sleep_until(Instant::now() + time)
}

pub fn sleep_until(deadline: Instant) -> Sleep {
    let runtime = Handle::current();
    let id = runtime.state().next_id();
    let due_us = match deadline.checked_duration_since(Instant::now()) {
        Some(left) => sim_std::time::deadline_us(left).checked_next_multiple_of(MS).unwrap_or(NEVER),
        None => 0,
    };
    Sleep { runtime, deadline, due_us, id }
}

impl Sleep {
    pub fn deadline(&self) -> Instant {
        self.deadline
    }

    pub fn reset(mut self: Pin<&mut Self>, deadline: Instant) {
        let waker = self.unregister();
        *self = sleep_until(deadline);
        self.runtime.state().timers.extend(waker.map(|waker| ((self.due_us, self.id), waker)));
    }

    fn unregister(&self) -> Option<std::task::Waker> {
        self.runtime.state().timers.remove(&(self.due_us, self.id))
    }
}

impl Future for Sleep {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if now_us() >= self.due_us {
            return Poll::Ready(());
        }
        self.runtime.state().timers.insert((self.due_us, self.id), context.waker().clone());
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        self.unregister();
    }
}

#[derive(Debug, PartialEq, Eq)]
pub struct Elapsed;

pub async fn timeout<T>(limit: Duration, future: impl Future<Output = T>) -> Result<T, Elapsed> {
    tokio::select! {
        biased;
        result = future => Ok(result),
        () = sleep(limit) => Err(Elapsed),
    }
}

/// Missed ticks delay the later ones.
pub struct Interval {
    next: Instant,
    period: Duration,
}

pub fn interval(period: Duration) -> Interval {
    Interval { next: Instant::now(), period }
}

impl Interval {
    pub fn set_missed_tick_behavior(&mut self, _: MissedTickBehavior) {}

    pub async fn tick(&mut self) {
        sleep_until(self.next).await;
        self.next = Instant::now() + self.period;
    }
}
