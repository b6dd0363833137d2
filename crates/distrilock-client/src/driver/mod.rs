//! The task that drives a connection: bytes between the socket and the session, and the session's
//! clock.

pub(crate) mod plain;
pub(crate) mod shared;
pub(crate) mod stops;

use std::future::poll_fn;
use std::mem;
use std::ops::ControlFlow;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use crate::error::DisconnectedError;
use crate::link::LinkState;
use crate::time::alarm::Alarm;
use crate::time::boottime::BootTime;
use shared::Shared;

/// Ends the session when the task ends, even if its runtime drops it.
struct End<'a>(&'a Arc<Shared>);

impl Drop for End<'_> {
    fn drop(&mut self) {
        self.0.with(|session, _| session.end(&DisconnectedError::Dropped));
    }
}

/// Drives the connection until its session has ended. [`Shared`] closes the connection once the
/// program has stopped.
pub(crate) async fn drive(shared: Arc<Shared>, mut alarm: Alarm) {
    let _end = End(&shared);
    if let Err(why) = run(&shared, &mut alarm).await {
        shared.with(|session, _| session.end(&why));
    }
    close_after_stop_time(&shared, &mut alarm).await;
}

/// Closes the connection of an ended session once the program's time to stop is over.
///
/// If the daemon has died, its keeper (the process that outlives it to protect holders) holds the
/// locks until the client closes its end. That normally happens when the program releases its lost
/// locks. This sets a limit for a program that never does.
async fn close_after_stop_time(shared: &Arc<Shared>, alarm: &mut Alarm) {
    let over = shared.with(|session, _| session.closes_at(BootTime::now()));
    while shared.with(|session, _| session.is_waited_for()) {
        tokio::select! {
            () = shared.wake.notified() => {}
            fired = alarm.wait_until(Some(over)) => {
                if fired.is_ok() {
                    shared.close(None);
                }
                return;
            }
        }
    }
}

/// Exchanges bytes until the session ends, and sleeps in between until the socket is ready, the
/// session has changed, or the alarm fires.
///
/// It polls by hand to keep its futures from one request to the next, since registering a waker
/// takes locks. The inner future ends only when the alarm has to be set again.
async fn run(shared: &Arc<Shared>, alarm: &mut Alarm) -> Result<(), DisconnectedError> {
    let mut buffers = Buffers::default();
    let mut woken = pin!(shared.wake.notified());
    let mut alarm_at = None;
    loop {
        let mut fired = pin!(alarm.wait_until(alarm_at));
        let new_alarm = poll_fn(|context| {
            // This comes first, so that no later change of the session is missed.
            while woken.as_mut().poll(context).is_ready() {
                woken.set(shared.wake.notified());
            }
            let next = match exchange(shared, &mut buffers, context)? {
                ControlFlow::Continue(next) => next,
                ended => return Poll::Ready(Ok(ended)),
            };
            // Set the alarm again only if it has to ring earlier. Each request postpones the next
            // tick, and an alarm that rings too early does no harm.
            if next.is_some_and(|next| alarm_at.is_none_or(|at| next < at)) {
                return Poll::Ready(Ok(ControlFlow::Continue(next)));
            }
            ready!(fired.as_mut().poll(context))?;
            // The alarm has rung. Start over without one; the next exchange says when to wake.
            Poll::Ready(Ok::<_, DisconnectedError>(ControlFlow::Continue(None)))
        });
        let ControlFlow::Continue(next) = new_alarm.await? else { return Ok(()) };
        alarm_at = next;
    }
}

/// Memory that [`exchange`] reuses.
#[derive(Default)]
struct Buffers {
    requests: Vec<u8>,
    messages: Vec<Vec<u8>>,
}

/// Moves bytes in both directions until the link would block, and returns the time of the next tick
/// or timer. Breaks if the session has ended.
fn exchange(
    shared: &Arc<Shared>,
    Buffers { requests, messages }: &mut Buffers,
    context: &mut Context<'_>,
) -> Result<ControlFlow<(), Option<BootTime>>, DisconnectedError> {
    loop {
        let times = shared.with(|session, now| {
            session.tick(now);
            mem::swap(requests, &mut session.outbox);
            if session.ended().is_some() { None } else { Some((now, session.next_tick())) }
        });
        let Some((now, next_tick)) = times else { return Ok(ControlFlow::Break(())) };
        let next_timer = shared.fire_timers(now);
        let polled = shared.with_link(|link| {
            link.push(requests)?;
            link.poll_io(context, &mut |message| messages.push(message.to_vec()))
        });
        // A message may end the connection, so the link has to be unlocked by now.
        for message in messages.drain(..) {
            shared.with(|session, now| session.receive(now, &message));
        }
        match polled.ok_or(DisconnectedError::Dropped)?? {
            Poll::Ready(LinkState::Open) => {}
            Poll::Ready(LinkState::Closed) => return Err(DisconnectedError::Closed),
            Poll::Pending => return Ok(ControlFlow::Continue(next_tick.into_iter().chain(next_timer).min())),
        }
    }
}
