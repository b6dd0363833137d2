//! [`Work`]: what a session has started and could not finish in one turn, because other sessions
//! need their turns too. One queue has all of it, and [`Session::run_work`] takes one small step
//! after another.

use std::sync::Arc;

use super::Session;
use super::pending::WaitCursor;
use super::queries::query::Query;
use crate::base::time_slice::TimeSlice;
use crate::daemon::locks::Source;
use crate::daemon::locks::mailbox::Ticket;
use crate::daemon::views::snapshot::Snapshot;
use crate::limits::OUTBOX_BYTES_PAUSE;
use distrilock_engine::{Input, Withdrawal};
use distrilock_protocol::name::LockName;

/// A piece of unfinished work, and how far it has come.
#[derive(Debug)]
pub(super) enum Work {
    /// Withdraws the requests that wait, from the first one after this.
    Withdraw { after: Option<WaitCursor>, why: Withdrawal },
    /// Releases what the session holds, from the first lock after this one, for a goodbye.
    Release { after: Option<LockName> },
    /// Gives up these names, since the session is over.
    Leave(std::vec::IntoIter<LockName>),
    /// Tells the client that locks are lost, from the first one after this.
    TellLosses { after: Option<LockName> },
    /// Answers a query, once the `awaited` ticket is ready.
    Answer { query: Box<Query>, awaited: Option<Ticket> },
    /// Shows a client that watches what has changed.
    Show(Showing),
}

/// How much of the next snapshot the client has.
#[derive(Debug, Default)]
pub(super) struct Showing {
    /// The snapshot that is being sent. If this is `None`, the first step takes the latest one.
    pub(super) next: Option<Arc<Snapshot>>,
    /// The last name that has been dealt with.
    pub(super) after: Option<LockName>,
    /// Whether a message about this snapshot has been sent.
    pub(super) has_sent: bool,
}

/// What unfinished work needs to go on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Needs {
    /// The session's next turn.
    TimeSlice,
    /// A turn, and a client that reads its replies: the work may write as much as a whole list.
    Reader,
}

/// Whether more may be written for the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outbox {
    HasRoom,
    /// The client has to read first.
    Full,
}

/// The piece of work that goes next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct NextWork {
    pub(super) needs: Needs,
    /// Its position in the queue.
    pub(super) index: usize,
}

impl Work {
    /// Returns what this work needs for its next step, so that the session can choose what to
    /// continue. Work that frees locks or waits needs only time, and goes on even if the client
    /// does not read. Work that writes to the client also needs room in the output buffer. `None`
    /// means that it still waits for another thread's result.
    fn needs(&self) -> Option<Needs> {
        match self {
            Self::Withdraw { .. } | Self::Release { .. } | Self::Leave(_) => Some(Needs::TimeSlice),
            Self::Answer { awaited: Some(_), .. } => None,
            Self::Answer { awaited: None, .. } | Self::TellLosses { .. } | Self::Show(_) => Some(Needs::Reader),
        }
    }

    /// Whether this work must be finished before the session answers `bye`. That reply tells the
    /// client that its locks are free and its requests answered. Events about lost or watched locks
    /// no longer matter to a client that leaves.
    pub(super) fn precedes_bye(&self) -> bool {
        !matches!(self, Self::TellLosses { .. } | Self::Show(_))
    }
}

impl Session {
    /// Queues work that may be too long to do at once, such as releasing many locks. `run_work`
    /// does it in small steps, so that the other sessions of the thread are not held up. A session
    /// that has ended takes no new work.
    pub(super) fn begin(&mut self, work: Work) {
        if self.end.is_none() {
            self.work.push_back(work);
        }
    }

    /// Queues the work of refusing all the session's waiting requests as `closing`, because it will
    /// get no new locks: it is ending, or the daemon has stopped granting. Its client would
    /// otherwise wait in vain.
    pub(super) fn refuse_waits(&mut self) {
        self.begin(Work::Withdraw { after: None, why: Withdrawal::Closing });
    }

    /// Chooses which of the session's unfinished work `run_work` continues next, or returns `None`
    /// if none can go on. `outbox` says whether the output buffer has room.
    ///
    /// Telling the client of lost locks comes first, if there is room for it, because the client
    /// may still be working under them. Next comes work that frees locks and places in queues,
    /// since other sessions wait for that. Replies come last.
    pub(super) fn next_work(&self, outbox: Outbox) -> Option<NextWork> {
        if outbox == Outbox::HasRoom
            && let Some(index) = self.work.iter().position(|work| matches!(work, Work::TellLosses { .. }))
        {
            return Some(NextWork { needs: Needs::Reader, index });
        }
        for needs in [Needs::TimeSlice, Needs::Reader] {
            if let Some(index) = self.work.iter().position(|work| work.needs() == Some(needs)) {
                return Some(NextWork { needs, index });
            }
        }
        None
    }

    /// Returns what the connection has to wait for before it continues the session's unfinished
    /// work: only its next turn on the thread, or also a client that reads its replies. `None`
    /// means that there is no work, or that all of it waits for the disk.
    pub(super) fn work_needs(&self) -> Option<Needs> {
        self.next_work(Outbox::Full).map(|next| next.needs)
    }

    /// Continues the session's long tasks, such as releasing many locks, in small steps. It stops
    /// when none can go on, or when the time slice is over, because other sessions share the
    /// thread. It then answers a `bye` that has only been waiting for that work.
    pub(super) fn run_work(&mut self, slice: &mut TimeSlice, out: &mut Vec<u8>) {
        loop {
            // Replies as long as lists must not add up to more than is kept for a client.
            let outbox = if out.len() < OUTBOX_BYTES_PAUSE { Outbox::HasRoom } else { Outbox::Full };
            let Some(next) = self.next_work(outbox) else { break };
            if next.needs == Needs::Reader && outbox == Outbox::Full {
                break;
            }
            self.step(next.index, slice, out);
            if slice.is_over() {
                break;
            }
        }
        self.finish_bye_if_done(out);
    }

    /// Takes one step of the work at `index`, such as releasing one lock, and removes that work
    /// from the queue if it is done. Steps are small so that the caller can yield to other sessions
    /// between any two.
    ///
    /// A step that goes to the engine records its progress first, and returns right afterwards: the
    /// resulting notices may change the queue, so that `index` means something else.
    pub(super) fn step(&mut self, index: usize, slice: &mut TimeSlice, out: &mut Vec<u8>) {
        match &mut self.work[index] {
            Work::Withdraw { after, why } => {
                if let Some(pending) = self.requests.next_wait(*after) {
                    *after = Some(pending.cursor());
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

        // The work is either done, or of a kind that handles no notices, so `index` stays valid.
        match self.work.remove(index) {
            Some(Work::Answer { query, .. }) => {
                if let Some(rest) = self.answer(*query, out) {
                    self.work.insert(index, Work::Answer { query: rest.into(), awaited: None });
                }
            }
            Some(Work::Show(showing)) => {
                if let Some(rest) = self.show(showing, slice, out) {
                    self.work.insert(index, Work::Show(rest));
                }
            }
            _ => {}
        }
        if self.work.is_empty() {
            self.work.shrink_to_fit();
        }
    }
}
