//! The task that drives a connection. It sends the session's requests, hands it the daemon's
//! messages, and wakes it when a heartbeat or a deadline is due. Each connection has one.

pub(crate) mod plain;
pub(crate) mod shared;
pub(crate) mod stops;

use std::future::poll_fn;
use std::mem;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use crate::error::DisconnectedError;
use crate::link::LinkState;
use crate::log::warn;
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
    let over = shared.with(|session, now| session.closes_at(now));
    log_overdue_after_end(&shared, &mut alarm).await;
    close_after_stop_time(&shared, &mut alarm, over).await;
}

/// Logs the lost locks whose stop time has ended, and returns when to do that again.
fn log_overdue(shared: &Arc<Shared>) -> Option<BootTime> {
    let (messages, next) = shared.with(|session, now| (session.take_overdue(now), session.next_overdue()));
    for message in messages {
        warn(&message);
    }
    next
}

/// Waits until the program has released each lost lock of an ended session, or its stop time is
/// over, which is logged.
async fn log_overdue_after_end(shared: &Arc<Shared>, alarm: &mut Alarm) {
    loop {
        let next = log_overdue(shared);
        if next.is_none() || shared.with(|session, _| session.is_over()) {
            return;
        }
        tokio::select! {
            () = shared.wake.notified() => {}
            fired = alarm.wait_until(next) => {
                if fired.is_err() {
                    return;
                }
            }
        }
    }
}

/// Closes the connection of an ended session once the program's time to stop is over. It does so
/// only if the session has a lock delay and the daemon has closed its side
/// (`ClientSession::is_waited_for`). Otherwise it returns at once.
///
/// If the daemon has died, its keeper (the process in crates/distrilock-keeper) holds the locks
/// until the client closes its end. That normally happens when the program releases its lost locks.
/// This sets a limit for a program that never does.
async fn close_after_stop_time(shared: &Arc<Shared>, alarm: &mut Alarm, over: BootTime) {
    while shared.with(|session, _| session.is_waited_for()) {
        tokio::select! {
            () = shared.wake.notified() => {}
            fired = alarm.wait_until(Some(over)) => {
                // If the alarm has failed, the time may not be over, so the connection stays open.
                if fired.is_ok() {
                    shared.close(None);
                }
                return;
            }
        }
    }
}

enum Next {
    /// The session has ended.
    Stop,
    /// Sleep until the socket is ready or the session changes, but at most until this time.
    SleepUntil(Option<BootTime>),
}

/// Exchanges bytes until the session ends, and sleeps in between until the socket is ready, the
/// session has changed, or the alarm fires.
///
/// The loop makes one round for each setting of the alarm. Within a round, every wake-up runs the
/// closure again. Unlike a loop around `select!`, this keeps the futures from one request to the
/// next, which matters because registering a waker takes locks.
async fn run(shared: &Arc<Shared>, alarm: &mut Alarm) -> Result<(), DisconnectedError> {
    let mut buffers = Buffers::default();
    let mut woken = pin!(shared.wake.notified());
    let mut alarm_at = None;
    loop {
        let mut fired = pin!(alarm.wait_until(alarm_at));
        let round = poll_fn(|context| -> Poll<Result<Next, DisconnectedError>> {
            // Register for the session's next change before reading it, so that none is missed.
            while woken.as_mut().poll(context).is_ready() {
                woken.set(shared.wake.notified());
            }
            let Next::SleepUntil(due) = exchange(shared, &mut buffers, context)? else {
                return Poll::Ready(Ok(Next::Stop));
            };
            // Set the alarm again only if it has to ring earlier. Each request postpones the next
            // tick, and an alarm that rings too early does no harm.
            if due.is_some_and(|due| alarm_at.is_none_or(|at| due < at)) {
                return Poll::Ready(Ok(Next::SleepUntil(due)));
            }
            ready!(fired.as_mut().poll(context))?;
            // The alarm has rung. Start over without one; the next exchange says when to wake.
            Poll::Ready(Ok(Next::SleepUntil(None)))
        });
        let Next::SleepUntil(due) = round.await? else { return Ok(()) };
        alarm_at = due;
    }
}

/// Memory that [`exchange`] reuses.
#[derive(Default)]
struct Buffers {
    requests: Vec<u8>,
    messages: Vec<Vec<u8>>,
}

/// Moves bytes in both directions until the link would block, or the session has ended. On the way,
/// it sends the heartbeat and fires the timers that are due.
fn exchange(
    shared: &Arc<Shared>,
    Buffers { requests, messages }: &mut Buffers,
    context: &mut Context<'_>,
) -> Result<Next, DisconnectedError> {
    loop {
        let times = shared.with(|session, now| {
            session.tick(now);
            mem::swap(requests, &mut session.outbox);
            if session.ended().is_some() { None } else { Some((now, session.next_tick(), session.next_overdue())) }
        });
        let Some((now, next_tick, next_overdue)) = times else { return Ok(Next::Stop) };
        let next_overdue = match next_overdue {
            Some(due) if now >= due => log_overdue(shared),
            later => later,
        };
        let next_timer = shared.fire_timers(now);
        let polled = shared.with_link(|link| {
            link.push(requests)?;
            link.poll_io(context, &mut |message| messages.push(message.to_vec()))
        });
        // A message may end the connection, so the link has to be unlocked by now. Messages that
        // came before an error of the link are handled before that error.
        for message in messages.drain(..) {
            shared.with(|session, now| session.receive(now, &message));
        }
        // `with_link` returns `None` if the client has closed the connection meanwhile.
        let polled = polled.ok_or(DisconnectedError::Dropped)?;
        match polled? {
            Poll::Ready(LinkState::Open) => {}
            Poll::Ready(LinkState::Closed) => return Err(DisconnectedError::Closed),
            // A link that has delivered messages never returns `Pending` (see `poll_receive`),
            // so no message has changed these times.
            Poll::Pending => {
                return Ok(Next::SleepUntil(next_tick.into_iter().chain(next_timer).chain(next_overdue).min()));
            }
        }
    }
}
