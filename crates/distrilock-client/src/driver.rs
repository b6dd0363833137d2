//! The task that drives a connection: bytes between the socket and the session, and the session's
//! clock.

use std::future::poll_fn;
use std::mem;
use std::sync::Arc;
use std::task::{Context, Poll};

use crate::alarm::Alarm;
use crate::boottime::BootTime;
use crate::error::DisconnectedError;
use crate::link::LinkState;
use crate::shared::Shared;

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
/// releases its lost locks does not keep it waiting beyond the stop time.
async fn close_after_stop_time(shared: &Arc<Shared>, alarm: &mut Alarm) {
    let over = BootTime::now() + shared.with(|session, _| session.stop_within());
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

async fn run(shared: &Arc<Shared>, alarm: &mut Alarm) -> Result<(), DisconnectedError> {
    let mut lines = Vec::new();
    loop {
        let next = shared.with(|session, now| {
            session.tick(now);
            mem::swap(&mut lines, &mut session.outbox);
            session.ended().is_none().then(|| session.next_tick())
        });
        let Some(next) = next else { return Ok(()) };
        let next = next.into_iter().chain(shared.ring_timers()).min();
        shared.with_link(|link| link.push(&mut lines)).unwrap_or(Err(DisconnectedError::Dropped))?;
        tokio::select! {
            () = shared.wake.notified() => {}
            rung = alarm.wait_until(next) => rung?,
            turn = poll_fn(|context| poll_turn(shared, context)) => {
                if turn? == LinkState::Closed {
                    return Err(DisconnectedError::Closed);
                }
            }
        }
    }
}

/// Moves bytes in both directions. The session gets its messages when the link is unlocked again,
/// since one of them may end the connection.
fn poll_turn(shared: &Arc<Shared>, context: &mut Context<'_>) -> Poll<Result<LinkState, DisconnectedError>> {
    let mut messages = Vec::new();
    let turn = shared.with_link(|link| link.poll_turn(context, &mut |message| messages.push(message.to_vec())));
    for message in messages {
        shared.with(|session, now| session.receive(now, &message));
    }
    turn.unwrap_or(Poll::Ready(Ok(LinkState::Closed)))
}
