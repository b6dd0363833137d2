//! The end of a session. A client that says goodbye gets an answer once every wait is cancelled and
//! every lock released. A session that is over for another reason leaves.

use std::collections::BTreeSet;

use tungstenite::protocol::frame::coding::CloseCode;

use super::work::Work;
use super::{End, RequestKind, Session};
use crate::base::time_slice::TimeSlice;
use distrilock_engine::Withdrawal;
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{Done, Id, Reply};

/// A goodbye that has not been answered yet. Whatever the engine grants meanwhile is released as
/// soon as it is.
#[derive(Debug)]
pub(super) struct Bye {
    id: Option<Id>,
}

impl Session {
    pub(super) fn bye(&mut self, id: Option<Id>, out: &mut Vec<u8>) {
        self.begin_bye(id);
        self.go_on(&mut TimeSlice::begin(), out);
    }

    pub(super) fn begin_bye(&mut self, id: Option<Id>) {
        self.bye = Some(Box::new(Bye { id }));
        self.begin(Work::Withdraw { after: None, why: Withdrawal::Cancelled });
        // Nothing waits any more then.
        self.begin(Work::Release { after: None });
    }

    /// Sends the last reply once everything is released.
    pub(super) fn say_bye(&mut self, out: &mut Vec<u8>) {
        if self.bye.is_some()
            && self.end.is_none()
            && self.requests.is_empty()
            && !self.work.iter().any(Work::precedes_bye)
            && let Some(bye) = self.bye.take()
        {
            self.codec.send_v1(&Reply::yes(bye.id.as_ref(), Done {}), out);
            self.finish(End::Goodbye, CloseCode::Normal, "bye", out);
        }
    }

    /// Releases everything, unanswered, as much as the time allows. Returns whether that was all.
    /// The session is not used for anything else after that.
    pub(crate) fn leave(&mut self, slice: &mut TimeSlice) -> bool {
        if !matches!(self.work.front(), Some(Work::Leave(_))) {
            self.bye = None;
            self.end_all_consents();
            self.set_member(None);
            self.work = [Work::Leave(self.take_all_names().into_iter())].into();
        }
        self.go_on(slice, &mut Vec::new());
        if !self.work.is_empty() {
            return false;
        }
        self.discharge();
        self.mailbox.facts.holds(0);
        if self.watching.take().is_some() {
            self.shared.watchers.unwatch(self.id);
        }
        self.shared.locks.mailboxes.close(self.id);
        true
    }

    /// Forgets all requests and holds, and returns their names, each once: first those that the
    /// session waits for, so that nothing more is granted to it, and then those that it has.
    pub(super) fn take_all_names(&mut self) -> Vec<LockName> {
        let requests = std::mem::take(&mut self.requests);
        let mut has = BTreeSet::from_iter(std::mem::take(&mut self.held).into_names());
        for acquire in requests.acquires() {
            self.unwatch_sequence(acquire);
            has.extend(acquire.machine.reserved().map(|part| part.lock.clone()));
        }
        has.extend(requests.iter().filter(|it| it.kind != RequestKind::Wait).map(|it| it.name.clone()));
        let waits: BTreeSet<_> = requests.iter().map(|it| &it.name).filter(|name| !has.contains(*name)).collect();
        waits.into_iter().cloned().chain(has).collect()
    }
}
