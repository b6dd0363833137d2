//! Postpones an acquire until the disk has the session's lock delay, without holding up the thread.
//!
//! The session reads nothing meanwhile, so that its requests keep their order. If the disk takes
//! long, it reads on: it answers pings, because its client would give up otherwise, and keeps the
//! other messages in order behind the acquire. The wait has no limit of its own: a refusal would
//! cost a job its run, and the client can give up.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::Session;
use super::agreement::Agreement;
use crate::base::time_slice::TimeSlice;
use crate::daemon::locks::mailbox::Ticket;
use distrilock_protocol::v1::{Op, Request};
use distrilock_protocol::{Incoming, v0};

/// After this time, pings overtake a postponed acquire. Clients bear a much longer silence.
const PINGS_OVERTAKE_AFTER: Duration = Duration::from_secs(2);

/// A session that has this many postponed messages stops reading, which bounds their memory.
const MESSAGES_MAX: usize = 16;

/// An acquire that waits for the disk, and the messages behind it.
#[derive(Debug)]
pub(super) struct Postponed {
    messages: VecDeque<Incoming>,
    /// The wait for the disk, while one is under way.
    awaited: Option<Ticket>,
    /// When the session reads on. It is `None` once it does.
    pub(super) reads_on_at: Option<Instant>,
}

impl Postponed {
    /// Nothing is read behind a request of version 0.1 until that is answered.
    pub(super) fn takes_more(&self) -> bool {
        let is_behind_v0 = matches!(self.messages.back(), Some(Incoming::V0(..)));
        self.reads_on_at.is_none() && self.messages.len() < MESSAGES_MAX && !is_behind_v0
    }

    pub(super) fn on_ready(&mut self, ticket: Ticket) {
        if self.awaited == Some(ticket) {
            self.awaited = None;
        }
    }
}

fn is_acquire(incoming: &Incoming) -> bool {
    match incoming {
        Incoming::V0(request, _) => request.command == v0::ACQUIRE,
        Incoming::V1(Ok(request)) => matches!(request.op, Op::Acquire { .. } | Op::AcquireAll { .. } | Op::IfAgreed(_)),
        _ => false,
    }
}

fn may_overtake(incoming: &Incoming) -> bool {
    matches!(incoming, Incoming::Nothing | Incoming::Closed | Incoming::V1(Ok(Request { op: Op::Ping, .. })))
}

impl Session {
    /// Every message passes this, so neither the fast path nor the engine can grant too early.
    #[inline]
    pub(super) fn must_postpone(&self, incoming: &Incoming) -> bool {
        if self.postponed.is_some() { !may_overtake(incoming) } else { self.needs_disk(incoming) }
    }

    #[inline]
    fn needs_disk(&self, incoming: &Incoming) -> bool {
        is_acquire(incoming) && !self.shared.locks.is_lock_delay_saved(|| self.mailbox.facts.delay())
    }

    #[cold]
    pub(super) fn postpone(&mut self, incoming: Incoming) {
        if let Some(postponed) = &mut self.postponed {
            // The client has given up, as if its goodbye had come together with the acquire.
            if matches!(postponed.messages.back(), Some(Incoming::V1(Ok(Request { op: Op::IfAgreed(_), .. }))))
                && matches!(incoming, Incoming::V1(Ok(Request { op: Op::Bye, .. })))
            {
                self.agreement = Agreement::Refused;
            }
            postponed.messages.push_back(incoming);
            return;
        }
        self.postponed = Some(Box::new(Postponed {
            messages: VecDeque::from([incoming]),
            awaited: Some(self.await_disk()),
            reads_on_at: Some(Instant::now() + PINGS_OVERTAKE_AFTER),
        }));
    }

    fn await_disk(&self) -> Ticket {
        self.shared.await_for(self.id, self.shared.locks.lock_delay_saved(self.mailbox.facts.delay()))
    }

    /// Handles the postponed messages in their order, as far as they can be handled now.
    #[cold]
    pub(super) fn resume_postponed(&mut self, out: &mut Vec<u8>) {
        let Some(mut postponed) = self.postponed.take() else { return };
        while let Some(incoming) = postponed.messages.pop_front() {
            if self.hands_over {
                // The next process cannot take these messages, so they are all handled here. The
                // daemon has waited for the disk before, so this blocks only after a new rise.
                self.shared.locks.save_lock_delay();
                self.read_notices(&mut TimeSlice::endless(), out);
            }
            if self.end.is_some() || self.bye.is_some() {
                return;
            }
            let needs_disk = self.needs_disk(&incoming);
            if !self.hands_over && (needs_disk || !self.can_receive()) {
                if needs_disk && postponed.awaited.is_none() {
                    postponed.awaited = Some(self.await_disk());
                }
                postponed.messages.push_front(incoming);
                postponed.reads_on_at = postponed.reads_on_at.filter(|at| *at > Instant::now());
                self.postponed = Some(postponed);
                return;
            }
            self.handle_message(incoming, out);
            // A `timing` may have raised the delay again, so a later acquire needs a new wait.
            postponed.awaited = None;
        }
    }
}
