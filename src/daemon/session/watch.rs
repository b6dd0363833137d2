//! The op `watch`: a client is shown all locks, and from then on what changes. The daemon takes a
//! new snapshot of the locks at most once a second, and the client gets it in pieces, as fast as it
//! reads.

use std::sync::Arc;

use super::Session;
use super::queries::peek::Scope;
use super::work::{Showing, Work};
use crate::access::{Allowed, Right};
use crate::base::time_slice::TimeSlice;
use crate::daemon::views::snapshot::{Credential, PageCursor, RevokedCredential, Snapshot};
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{Done, ErrorWord, Id, Reply};

/// What a session that watches has been shown.
#[derive(Debug)]
pub(super) struct Watching {
    scope: Scope,
    /// The last snapshot that the client has received completely, if any.
    shown: Option<Arc<Snapshot>>,
    /// Whether the client has been told that its token is revoked.
    revoked_before: Option<Credential>,
}

impl Session {
    pub(super) fn watch(&mut self, id: Option<&Id>, scope: Scope, out: &mut Vec<u8>) {
        if let Err(too_many) = self.shared.watchers.watch(self.id) {
            return self.refuse(id, ErrorWord::Limit, &too_many.to_string(), out);
        }
        self.codec.send_v1(&Reply::yes(id, Done {}), out);
        self.begin_watching(scope);
    }

    /// Resumes a client's `watch` after a restart has handed its session to this process. The
    /// snapshot that the client last received is not handed over, so it is shown all locks again.
    pub(super) fn watch_again(&mut self, scope: Scope) {
        // The previous process has enforced the limit on watchers, so this is not expected to fail.
        if self.shared.watchers.watch(self.id).is_ok() {
            self.begin_watching(scope);
        }
    }

    /// Forgets what the client has been shown, so that it gets the next snapshot in full.
    fn begin_watching(&mut self, scope: Scope) {
        self.work.retain(|work| !matches!(work, Work::Show(_)));
        self.watching = Some(Watching { scope, shown: None, revoked_before: None });
    }

    pub(super) fn watches(&self) -> Option<Scope> {
        self.watching.as_ref().map(|watching| watching.scope)
    }

    /// If a snapshot is being sent already, that work looks for a newer one when it ends, so a slow
    /// client skips snapshots instead of piling them up.
    pub(super) fn on_new_snapshot(&mut self) {
        if self.watching.is_some() && !self.work.iter().any(|work| matches!(work, Work::Show(_))) {
            self.begin(Work::Show(Showing::default()));
        }
    }

    /// A client cannot tell hidden locks from none, so it has to be told of this.
    fn revocation_that_hides_locks(&self) -> Option<Credential> {
        let identity = self.mailbox.identity();
        if identity.has_revoked_certificate() {
            return Some(Credential::Certificate);
        }
        let is_revoked = identity.token.is_some() && self.shared.access.verified(&identity).token.is_none();
        if is_revoked && self.caller().require(&self.shared, Right::Look, None).is_err() {
            Some(Credential::Token)
        } else {
            None
        }
    }

    /// Sends the next piece of the difference between two snapshots. Pieces keep a large difference
    /// from blocking other sessions or filling the output buffer. Returns where the next call
    /// continues, or `None` if it has finished.
    pub(super) fn show(&mut self, showing: Showing, slice: &mut TimeSlice, out: &mut Vec<u8>) -> Option<Showing> {
        let allowed = self.caller().sight(&self.shared);
        let revoked = self.revocation_that_hides_locks();
        let watching = self.watching.as_mut()?;
        let Showing { next, after, has_sent } = showing;
        let next = next.unwrap_or_else(|| self.shared.watchers.snapshot());
        let may_see = |name: &LockName| allowed.as_ref().is_none_or(|allowed| allowed.sees(name));
        let cursor = PageCursor {
            shown: watching.shown.as_ref(),
            after: after.as_ref(),
            has_sent,
            all: watching.scope == Scope::AllDaemons,
            picked: allowed.as_ref().map(Allowed::picked),
            revoked: RevokedCredential { before: watching.revoked_before, now: revoked },
        };
        let page = next.page(&cursor, may_see, slice);
        if let Some(event) = &page.event {
            self.codec.send_text_v1(event, out);
        }
        if page.last.is_some() {
            let has_sent = has_sent || page.event.is_some();
            return Some(Showing { next: Some(next), after: page.last.clone(), has_sent });
        }
        // The notice of a snapshot that was taken meanwhile has been ignored.
        let is_latest = Arc::ptr_eq(&self.shared.watchers.snapshot(), &next);
        watching.shown = Some(next);
        watching.revoked_before = revoked;
        if !is_latest {
            self.on_new_snapshot();
        }
        None
    }
}
