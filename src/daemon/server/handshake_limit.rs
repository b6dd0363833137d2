//! [`HandshakeLimit`]: how many TLS handshakes are under way at once. Beyond the limit, a newcomer
//! waits until a handshake ends or stalls. Only one that has stalled gives way, the oldest first.
//!
//! Each handshake reports by itself that it has stalled. Its age would not show that: in a burst,
//! most handshakes wait for the daemon, and not for their clients.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use tokio::sync::Notify;

use crate::base::sync::locked;

#[derive(Debug)]
pub(super) struct HandshakeLimit {
    handshakes_max: usize,
    handshakes: Mutex<UnderWay>,
    /// Wakes the newcomers when a handshake has ended or stalled.
    room: Notify,
}

/// The handshakes that have a permit, numbered in the order of their arrival.
#[derive(Debug, Default)]
struct UnderWay {
    last_number: u64,
    moving: BTreeSet<u64>,
    stalled: BTreeMap<u64, Arc<Notify>>,
}

/// Counts a handshake against the limit until it is dropped, or has had to give way.
#[derive(Debug)]
pub(super) struct Permit {
    limit: Arc<HandshakeLimit>,
    number: u64,
    gives_way: Arc<Notify>,
}

impl HandshakeLimit {
    pub(super) fn new(handshakes_max: usize) -> Arc<Self> {
        Arc::new(Self { handshakes_max, handshakes: Mutex::default(), room: Notify::new() })
    }

    /// Waits until there is room for one more handshake.
    ///
    /// # Cancel safety
    /// Nothing is taken or ended before the call returns.
    pub(super) async fn enter(self: &Arc<Self>) -> Permit {
        loop {
            // This is created before the try, so that it notices any change after it.
            let room = self.room.notified();
            if let Some(permit) = self.try_enter() {
                return permit;
            }
            room.await;
        }
    }

    fn try_enter(self: &Arc<Self>) -> Option<Permit> {
        let mut handshakes = locked(&self.handshakes);
        if handshakes.moving.len() + handshakes.stalled.len() >= self.handshakes_max {
            let (_, oldest) = handshakes.stalled.pop_first()?;
            oldest.notify_one();
        }
        handshakes.last_number += 1;
        let number = handshakes.last_number;
        handshakes.moving.insert(number);
        Some(Permit { limit: Arc::clone(self), number, gives_way: Arc::default() })
    }
}

impl Permit {
    /// Lets a newcomer have this permit.
    pub(super) fn mark_stalled(&self) {
        let mut handshakes = locked(&self.limit.handshakes);
        if handshakes.moving.remove(&self.number) {
            handshakes.stalled.insert(self.number, Arc::clone(&self.gives_way));
            self.limit.room.notify_waiters();
        }
    }

    /// Undoes [`Self::mark_stalled`], unless a newcomer has the permit already.
    pub(super) fn mark_moving(&self) {
        let mut handshakes = locked(&self.limit.handshakes);
        if handshakes.stalled.remove(&self.number).is_some() {
            handshakes.moving.insert(self.number);
        }
    }

    /// Completes when a newcomer has got the permit.
    pub(super) async fn lost(&self) {
        self.gives_way.notified().await;
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut handshakes = locked(&self.limit.handshakes);
        handshakes.moving.remove(&self.number);
        handshakes.stalled.remove(&self.number);
        self.limit.room.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use std::pin::{Pin, pin};
    use std::task::{Context, Poll, Waker};

    use super::*;

    fn poll<T>(future: Pin<&mut impl Future<Output = T>>) -> Poll<T> {
        future.poll(&mut Context::from_waker(Waker::noop()))
    }

    fn has_lost(permit: &Permit) -> bool {
        poll(pin!(permit.lost())).is_ready()
    }

    /// All permits are taken by handshakes that move, one of which had stalled for a while.
    #[test]
    fn a_newcomer_waits_until_a_handshake_ends() {
        let limit = HandshakeLimit::new(2);
        let [first, second] = [(); 2].map(|()| limit.try_enter().unwrap());
        first.mark_stalled();
        first.mark_moving();
        let mut newcomer = pin!(limit.enter());
        assert!(poll(newcomer.as_mut()).is_pending());
        assert_eq!([&first, &second].map(has_lost), [false, false]);
        drop(second);
        assert!(poll(newcomer).is_ready());
        assert!(!has_lost(&first));
    }

    /// Two of three handshakes stall while a newcomer waits. The oldest of the three does not.
    #[test]
    fn only_stalled_handshakes_give_way() {
        let limit = HandshakeLimit::new(3);
        let [moves, older, younger] = [(); 3].map(|()| limit.try_enter().unwrap());
        let mut newcomer = pin!(limit.enter());
        assert!(poll(newcomer.as_mut()).is_pending());
        younger.mark_stalled();
        older.mark_stalled();
        let Poll::Ready(_entered) = poll(newcomer) else { panic!("the newcomer still waits") };
        assert_eq!([&moves, &older, &younger].map(has_lost), [false, true, false]);
        // The one that has given way can neither come back nor free a second permit.
        older.mark_moving();
        drop(older);
        younger.mark_moving();
        assert!(limit.try_enter().is_none());
    }
}
