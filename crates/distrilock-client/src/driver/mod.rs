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

/// The keeper of a daemon that has died waits for this end of the connection. A program that never
/// releases its lost locks does not keep it waiting beyond its time to stop.
async fn close_after_stop_time(shared: &Arc<Shared>, alarm: &mut Alarm) {
    let over = shared.with(|session, _| session.closes_at(BootTime::now()));
    while shared.with(|session, _| session.is_waited_for()) {
        tokio::select! {
            () = shared.wake.notified() => {}
            rung = alarm.wait_until(Some(over)) => {
                if rung.is_ok() {
                    shared.close(None);
                }
                return;
            }
        }
    }
}

/// Keeps its futures from one request to the next, since registering a waker takes locks.
async fn run(shared: &Arc<Shared>, alarm: &mut Alarm) -> Result<(), DisconnectedError> {
    let mut buffers = Buffers::default();
    let mut woken = pin!(shared.wake.notified());
    let mut alarm_at = None;
    loop {
        let mut rung = pin!(alarm.wait_until(alarm_at));
        let new_alarm = poll_fn(|context| {
            // This comes first, so that no later change of the session is missed.
            while woken.as_mut().poll(context).is_ready() {
                woken.set(shared.wake.notified());
            }
            let next = match exchange(shared, &mut buffers, context)? {
                ControlFlow::Continue(next) => next,
                ended => return Poll::Ready(Ok(ended)),
            };
            // Each request moves the next tick on. An alarm that is too early does no harm.
            if next.is_some_and(|next| alarm_at.is_none_or(|at| next < at)) {
                return Poll::Ready(Ok(ControlFlow::Continue(next)));
            }
            ready!(rung.as_mut().poll(context))?;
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
            session.ended().is_none().then(|| (now, session.next_tick()))
        });
        let Some((now, next_tick)) = times else { return Ok(ControlFlow::Break(())) };
        let next_timer = shared.ring_timers(now);
        let turn = shared.with_link(|link| {
            link.push(requests)?;
            link.poll_turn(context, &mut |message| messages.push(message.to_vec()))
        });
        // A message may end the connection, so the link has to be unlocked by now.
        for message in messages.drain(..) {
            shared.with(|session, now| session.receive(now, &message));
        }
        match turn.ok_or(DisconnectedError::Dropped)?? {
            Poll::Ready(LinkState::Open) => {}
            Poll::Ready(LinkState::Closed) => return Err(DisconnectedError::Closed),
            Poll::Pending => return Ok(ControlFlow::Continue(next_tick.into_iter().chain(next_timer).min())),
        }
    }
}
