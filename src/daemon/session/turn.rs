//! A session's turn: what has happened goes in, and what the session waits for comes out.

use std::time::Instant;

use super::Session;
use super::work::Needs;
use crate::base::time_slice::TimeSlice;
use crate::limits::{OUTBOX_BYTES_PAUSE, REQUESTS_PER_TURN_MAX};

/// Why a session has a turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wake {
    /// Its client has sent something, or what it has sent before may be handled now.
    Input,
    /// There are notices in its mailbox.
    Notices,
    /// Its deadline is over.
    Deadline,
    /// It has unfinished work.
    Work,
}

/// What becomes of a session after a turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    /// It goes on when it gets what it waits for.
    Waits(WaitsFor),
    /// The next process of the daemon continues it.
    HandsOver,
    /// It is over: [`Session::ended`] says why.
    Ends,
}

/// What a session waits for, beside notices.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WaitsFor {
    /// Its client's next message.
    pub message: bool,
    /// Whether the input may already have a whole message that was not handled, because the turn
    /// was over or the client has to read its replies first.
    pub held_back: bool,
    /// What its unfinished work needs, if some of it can go on.
    pub work: Option<Needs>,
    /// The earliest deadline: of its requests, or its own.
    pub deadline: Option<Instant>,
}

impl WaitsFor {
    /// Only its client's next message, which has not come yet.
    pub(crate) const MESSAGE: Self = Self { message: true, held_back: false, work: None, deadline: None };
}

impl Session {
    /// Gives the session a *turn*, which is one bounded run on the thread that it shares with other
    /// sessions. It deals with what has woken it, and then handles as many whole messages from the
    /// front of `input` as it can. Returns what its connection has to do next.
    pub(crate) fn turn(&mut self, wake: Wake, input: &mut &[u8], slice: &mut TimeSlice, out: &mut Vec<u8>) -> Next {
        match wake {
            Wake::Input if self.mailbox.is_empty() => {}
            // A notice may have come after the mailbox was polled, and still before the input.
            Wake::Input | Wake::Notices => self.read_notices(slice, out),
            Wake::Deadline => self.expire(Instant::now(), slice, out),
            Wake::Work => self.run_work(slice, out),
        }
        if self.postponed.is_some() {
            self.resume_postponed(out);
        }
        // Unfinished work goes before further messages.
        let has_work_left = wake == Wake::Work && self.work_needs().is_some();
        let held_back = if has_work_left { !input.is_empty() } else { self.receive_all(input, slice, out) };
        if self.revoked.is_some() {
            self.renew_promise();
            self.end_if_stopped(out);
        }
        if self.hands_over() {
            Next::HandsOver
        } else if self.end.is_some() {
            Next::Ends
        } else {
            Next::Waits(WaitsFor { held_back, ..self.waits_for() })
        }
    }

    /// Assumes that all input is handled.
    #[must_use]
    pub(crate) fn waits_for(&self) -> WaitsFor {
        if self.is_quiet() {
            return WaitsFor::MESSAGE;
        }
        let mut deadline = self.requests.deadline().map(|deadline| deadline.at);
        if let Some(revoked) = &self.revoked
            && deadline.is_none_or(|of_requests| revoked.until < of_requests)
        {
            deadline = Some(revoked.until);
        }
        if let Some(reads_on_at) = self.postponed.as_ref().and_then(|postponed| postponed.reads_on_at)
            && deadline.is_none_or(|other| reads_on_at < other)
        {
            deadline = Some(reads_on_at);
        }
        WaitsFor { message: self.can_receive(), held_back: false, work: self.work_needs(), deadline }
    }

    /// Handles messages from the front of `input` while the session can take them. Returns true if
    /// it stopped early, to give other sessions a turn or to let the client read its replies.
    fn receive_all(&mut self, input: &mut &[u8], slice: &mut TimeSlice, out: &mut Vec<u8>) -> bool {
        let mut requests = 0;
        while !input.is_empty() && self.can_receive() {
            if requests == REQUESTS_PER_TURN_MAX || out.len() >= OUTBOX_BYTES_PAUSE {
                return true;
            }
            // The first message is handled even if the time is over, so every turn makes progress.
            if requests > 0 && slice.is_over() {
                return true;
            }
            let Some(bytes) = self.receive(input, out) else { break };
            *input = &input[bytes..];
            requests += 1;
        }
        false
    }
}
