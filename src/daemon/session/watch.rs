//! `watch`: a session is shown all locks, and from then on what changes. There is a new snapshot of
//! the locks once a second at most (`peers::board`), and the client gets it in pieces, as
//! fast as it reads.

use std::sync::Arc;

use super::Session;
use super::work::{Showing, Work};
use crate::access::Allowed;
use crate::base::time_slice::TimeSlice;
use crate::daemon::views::snapshot::{PageCursor, Snapshot};
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{Done, ErrorWord, Id, Reply};

/// What a session that watches has been shown.
#[derive(Debug)]
pub(super) struct Watching {
    /// Whether it is shown the locks of other daemons as well.
    all: bool,
    /// The last snapshot that its client has all of; `None`: it has none.
    shown: Option<Arc<Snapshot>>,
}

impl Session {
    pub(super) fn watch(&mut self, id: Option<&Id>, all: bool, out: &mut Vec<u8>) {
        if let Err(too_many) = self.shared.watchers.watch(self.id) {
            return self.refuse(id, ErrorWord::Limit, &too_many.to_string(), out);
        }
        self.codec.send_v1(&Reply::yes(id, Done {}), out);
        self.begin_watching(all);
    }

    /// Goes on in the next process of the daemon: its client is shown everything again.
    pub(super) fn watch_again(&mut self, all: bool) {
        // Those who watch cannot be more than may.
        if self.shared.watchers.watch(self.id).is_ok() {
            self.begin_watching(all);
        }
    }

    fn begin_watching(&mut self, all: bool) {
        self.work.retain(|work| !matches!(work, Work::Show(_)));
        self.watching = Some(Watching { all, shown: None });
    }

    /// Whether it watches, and also the locks of other daemons.
    pub(super) fn watches(&self) -> Option<bool> {
        self.watching.as_ref().map(|watching| watching.all)
    }

    pub(super) fn snapshot_is_new(&mut self) {
        if self.watching.is_some() && !self.work.iter().any(|work| matches!(work, Work::Show(_))) {
            self.begin(Work::Show(Showing::default()));
        }
    }

    /// Sends a part of what has changed. Returns what is left, if that was not all.
    pub(super) fn show(&mut self, showing: Showing, slice: &mut TimeSlice, out: &mut Vec<u8>) -> Option<Showing> {
        let allowed = self.sight();
        let watching = self.watching.as_mut()?;
        let Showing { next, after, has_sent } = showing;
        let next = next.unwrap_or_else(|| self.shared.watchers.snapshot());
        let may_see = |name: &LockName| allowed.as_ref().is_none_or(|allowed| allowed.sees(name));
        let cursor = PageCursor {
            shown: watching.shown.as_ref(),
            after: after.as_ref(),
            has_sent,
            all: watching.all,
            picked: allowed.as_ref().map(Allowed::picked),
        };
        let page = next.page(&cursor, may_see, slice);
        if let Some(event) = &page.event {
            self.codec.send_text_v1(event, out);
        }
        if page.last.is_some() {
            let has_sent = has_sent || page.event.is_some();
            return Some(Showing { next: Some(next), after: page.last.clone(), has_sent });
        }
        // Another one may have been taken meanwhile.
        let is_latest = Arc::ptr_eq(&self.shared.watchers.snapshot(), &next);
        watching.shown = Some(next);
        if !is_latest {
            self.snapshot_is_new();
        }
        None
    }
}
