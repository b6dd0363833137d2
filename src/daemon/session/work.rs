//! [`Work`]: what a session has begun and could not finish in one turn, so that others have theirs
//! in between. One queue has all of it, and [`Session::go_on`] takes one small step after another.

use std::sync::Arc;

use super::Session;
use super::question::Question;
use crate::base::time_slice::TimeSlice;
use crate::daemon::locks::Source;
use crate::daemon::locks::mailbox::Ticket;
use crate::daemon::views::snapshot::Snapshot;
use crate::limits::OUTBOX_BYTES_PAUSE;
use distrilock_engine::{Input, RequestId, Withdrawal};
use distrilock_protocol::name::LockName;

/// A piece of unfinished work, and how far it has come.
#[derive(Debug)]
pub(super) enum Work {
    /// Withdraws the requests that wait, from the first one after this.
    Withdraw { after: Option<(RequestId, RequestId)>, why: Withdrawal },
    /// Releases what the session holds, from the first lock after this one, for a goodbye.
    Release { after: Option<LockName> },
    /// Gives up these names, since the session is over.
    Leave(std::vec::IntoIter<LockName>),
    /// Tells the client that locks are lost, from the first one after this.
    TellLosses { after: Option<LockName> },
    /// Answers a question, once the `awaited` ticket is ready.
    Answer { question: Box<Question>, awaited: Option<Ticket> },
    /// Shows a client that watches what has changed.
    Show(Showing),
}

/// How much of the next snapshot the client has.
#[derive(Debug, Default)]
pub(super) struct Showing {
    /// `None`: nothing of it yet, and it will be the latest one.
    pub(super) next: Option<Arc<Snapshot>>,
    /// Up to which name.
    pub(super) after: Option<LockName>,
    /// Whether that was worth a message.
    pub(super) has_sent: bool,
}

/// What unfinished work needs to go on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Needs {
    /// The session's next turn.
    TimeSlice,
    /// A client that reads, too: it may write as much as a list has.
    Reader,
}

impl Work {
    /// `None`: a notice.
    fn needs(&self) -> Option<Needs> {
        match self {
            Self::Withdraw { .. } | Self::Release { .. } | Self::Leave(_) => Some(Needs::TimeSlice),
            Self::Answer { awaited: Some(_), .. } => None,
            Self::Answer { awaited: None, .. } | Self::TellLosses { .. } | Self::Show(_) => Some(Needs::Reader),
        }
    }

    /// Whether a goodbye is answered only after it.
    pub(super) fn precedes_bye(&self) -> bool {
        !matches!(self, Self::TellLosses { .. } | Self::Show(_))
    }
}

impl Session {
    /// The session begins something. One that is over begins nothing.
    pub(super) fn begin(&mut self, work: Work) {
        if self.end.is_none() {
            self.work.push_back(work);
        }
    }

    /// What can go on next, and its place in the queue. Losses come first, if the client `reads`.
    /// Others wait for locks and places in queues, but not for what else it is told.
    pub(super) fn next_work(&self, reads: bool) -> Option<(Needs, usize)> {
        let place = |is_it: &dyn Fn(&Work) -> bool| self.work.iter().position(is_it);
        let first = |needs| Some((needs, place(&|work| work.needs() == Some(needs))?));
        let losses = place(&|work| reads && matches!(work, Work::TellLosses { .. }));
        losses.map(|place| (Needs::Reader, place)).or_else(|| first(Needs::TimeSlice)).or_else(|| first(Needs::Reader))
    }

    /// What its unfinished work needs, if some of it can go on.
    pub(super) fn work_needs(&self) -> Option<Needs> {
        self.next_work(false).map(|(needs, _)| needs)
    }

    /// Goes on with unfinished work until none can go on, or the time is over.
    pub(super) fn go_on(&mut self, slice: &mut TimeSlice, out: &mut Vec<u8>) {
        loop {
            // Replies as long as lists must not add up to more than is kept for a client.
            let reads = out.len() < OUTBOX_BYTES_PAUSE;
            let Some((needs, place)) = self.next_work(reads) else { break };
            if needs == Needs::Reader && !reads {
                break;
            }
            self.step(place, slice, out);
            if slice.is_over() {
                break;
            }
        }
        self.say_bye(out);
    }

    /// Takes one step. Its piece of work says so before anything else happens, since notices may
    /// come of it that change the queue.
    pub(super) fn step(&mut self, place: usize, slice: &mut TimeSlice, out: &mut Vec<u8>) {
        match &mut self.work[place] {
            Work::Withdraw { after, why } => {
                if let Some(pending) = self.requests.next_wait(*after) {
                    *after = Some((pending.number, pending.engine_request()));
                    let why = why.clone();
                    let asked = pending.asked(self.id);
                    return self.withdraw(asked, why, out);
                }
            }
            Work::Release { after } => {
                if let Some(lock) = self.held.next(after.as_ref()).cloned() {
                    *after = Some(lock.clone());
                    return self.release_silently(&lock, out);
                }
            }
            Work::Leave(names) => {
                if let Some(name) = names.next() {
                    let input = Input::Leave { name: name.clone(), session: self.id };
                    return self.shared.locks.submit(&name, input, Source::Session(self.id, &self.mailbox));
                }
            }
            Work::TellLosses { after } => {
                if let Some(lock) = self.held.next(after.as_ref()).cloned() {
                    *after = Some(lock.clone());
                    return self.tell_loss(&lock, out);
                }
            }
            Work::Answer { .. } | Work::Show(_) => {}
        }
        // Either it is done, or no notices come of its step.
        let rest = match self.work.remove(place) {
            Some(Work::Answer { question, .. }) => {
                self.answer(*question, out).map(|rest| Work::Answer { question: rest.into(), awaited: None })
            }
            Some(Work::Show(showing)) => self.show(showing, slice, out).map(Work::Show),
            _ => None,
        };
        if let Some(rest) = rest {
            self.work.insert(place, rest);
        }
        if self.work.is_empty() {
            self.work.shrink_to_fit();
        }
    }
}
