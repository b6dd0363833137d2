//! Sessions end since somebody takes away what they hold, and the daemon stops granting.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Waker;

use super::mailbox::{Notice, Verdict, deliver};
use super::replacements::{Consenting, Supersede, Vacated};
use super::{Locks, Source};
use crate::base::time_slice::TimeSlice;
use crate::daemon::stop_time::Revocation;
use crate::daemon::storage::Promise;
use distrilock_engine::fault::Fault;
use distrilock_engine::limits::SHARDS;
use distrilock_engine::{Asked, Input, Mode, RequestId, SessionId};
use distrilock_protocol::limits::LIST_SESSIONS_MAX;
use distrilock_protocol::name::LockName;

impl Locks {
    /// Revokes the sessions that are still open. The first [`LIST_SESSIONS_MAX`], which the reply
    /// to a kick lists, have their notice when this returns. The main thread posts the others, and
    /// logs and wakes all of them, in pieces: thousands can share a lock.
    pub(crate) fn revoke(self: &Arc<Self>, sessions: Vec<SessionId>, revocation: Revocation) {
        let revocation = Arc::new(revocation);
        let (locks, why) = (Arc::clone(self), Arc::clone(&revocation));
        let mut posting = sessions.into_iter().filter_map(move |session| {
            let mailbox = locks.mailboxes.find(session)?;
            let waker = deliver(&mailbox, Notice::Revoked(Arc::clone(&why)));
            Some((session, mailbox, waker))
        });
        let listed: Vec<_> = posting.by_ref().take(LIST_SESSIONS_MAX).collect();
        let mut posted = listed.into_iter().chain(posting);
        self.on_main_thread(move |locks| {
            let mut slice = TimeSlice::begin();
            for (session, mailbox, waker) in posted.by_ref() {
                locks.telemetry.history.revoked(session, &mailbox.description(), &revocation);
                waker.into_iter().for_each(Waker::wake);
                if slice.is_over() {
                    return true;
                }
            }
            false
        });
    }

    /// A session's request for these locks replaces the older ones at this daemon, and soon those
    /// at the others. `waiting` is what it asks of the engine, unless it has been granted. Returns
    /// the place that it inherits.
    pub(crate) fn replace_by<'a>(
        self: &Arc<Self>,
        (session, request): (SessionId, RequestId),
        waiting: Option<Asked>,
        locks: impl Iterator<Item = (&'a LockName, &'a Supersede)> + Clone,
    ) -> Option<u64> {
        let (notices, place_ms) = self.replacements.replace_by(session, request, waiting.is_some(), locks);
        // Before the older ones leave, so that nobody gets in between.
        if let Some((asked, since_ms)) = waiting.zip(place_ms) {
            self.telemetry.history.marks.inherits(&asked.name, session);
            self.submit(&asked.name.clone(), Input::Advance { asked, since_ms }, Source::Daemon);
        }
        self.post_all(notices);
        self.peers.replacements_changed();
        place_ms
    }

    /// A request that came to the previous process can still be replaced, from other daemons too.
    pub(crate) fn keep_replaceable(&self, session: SessionId, consent: Consenting, newer: &Supersede) {
        self.replacements.take_over(session, consent, newer);
        self.peers.replacements_changed();
    }

    /// A request at another daemon replaces those here that are older. A repetition does nothing,
    /// and `by` may be any text.
    pub(crate) fn replace_older(&self, newer: &Supersede) {
        self.post_all(self.replacements.replace_older(newer));
    }

    /// A request at another daemon has left its place to one that may be here.
    pub(crate) fn inherit(&self, vacated: Vacated) {
        self.post_all(self.replacements.inherit(vacated));
    }

    /// Gives a session the verdict on one of its requests.
    pub(crate) fn tell_verdict(&self, session: SessionId, request: RequestId, verdict: Verdict) {
        self.post_all(vec![(session, Notice::Checked(request, verdict.into()))]);
    }

    /// Logs a failure in the lock directory that the engine knows nothing of.
    pub(crate) fn log_fault(&self, name: &LockName, fault: &Fault) {
        self.telemetry.log.fault(name, fault);
    }

    /// How a name is held, here or, as far as its file shows, elsewhere.
    pub(crate) fn mode_in_use(&self, name: &LockName) -> Option<Mode> {
        let here = self.shards.view(name).and_then(|view| Some(view.holders.first()?.mode()));
        here.or_else(|| self.storage.files.mode_in_use(name))
    }

    fn post_all(&self, notices: Vec<(SessionId, Notice)>) {
        let posted = notices.into_iter().filter_map(|(session, notice)| self.mailboxes.post(session, notice));
        posted.for_each(Waker::wake);
    }

    /// A session may work on for this long if the daemon dies.
    pub(crate) fn needs_delay(&self, delay_ms: u64) {
        self.storage.files.raise_roster_delay(delay_ms);
        self.keeper_file.get().inspect(|file| file.raise_to(delay_ms));
    }

    /// A session is about to be told that it keeps its locks until this moment. Other daemons wait
    /// that long if this one is killed with its keeper, unless the result has been dropped.
    pub(crate) fn promise_until(&self, until_ms: u64) -> Option<Promise> {
        self.storage.files.promise_until(until_ms)
    }

    /// Sessions lose what the access rules do not allow them any more.
    pub(crate) fn revoke_by_rules(&self) {
        self.mailboxes.post_to_all(|| Notice::RulesChanged(None));
    }

    /// Whether the daemon grants nothing new, since somebody wants to stop it without harm.
    #[must_use]
    pub(crate) fn is_draining(&self) -> bool {
        self.draining.load(Ordering::SeqCst)
    }

    /// Stops granting and refuses the requests that wait, or grants again. The main thread informs
    /// the sessions, in pieces.
    pub(crate) fn set_draining(self: &Arc<Self>, draining: bool) {
        if self.draining.swap(draining, Ordering::SeqCst) != draining && draining {
            let mut shards = 0..SHARDS;
            self.on_main_thread(move |locks| {
                let shard = shards.next().filter(|_| locks.is_draining());
                if let Some(shard) = shard {
                    locks.mailboxes.post_to_shard(shard, || Notice::Draining);
                }
                shard.is_some()
            });
        }
    }
}
