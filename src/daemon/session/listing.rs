//! Pages of locks with their holders and waiters, as `list` and HTTP show them: those of this
//! daemon, and those that other daemons show.

use std::sync::Arc;

use crate::account::LockView;
use crate::base::time_slice::TimeSlice;
use crate::daemon::scheduled::runs::RunsQuestion;
use crate::daemon::scheduled::runs_read::RunsRead;
use crate::daemon::shared::Shared;
use crate::daemon::views::conditions::Conditions;
use crate::daemon::views::listing::{hide_unseen, known_of};
use crate::daemon::views::remote::RemoteLocks;
use crate::limits::LIST_BYTES_ENOUGH;
use distrilock_protocol::limits::LIST_LOCKS_MAX;
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{Listed, Listing, WithDelay};

/// A page of locks that is being made. Finding out what somebody may see can take long, and is done
/// in pieces.
#[derive(Debug, Default)]
pub(crate) struct PartialListing {
    /// The last name that was looked at.
    after: Option<LockName>,
    /// The one name that it is about, if it is not about all.
    only: Option<LockName>,
    /// Whether it has the locks of other daemons as well.
    pub(super) all: bool,
    /// The runs whose names it has as well.
    runs: Option<RunsQuestion>,
    /// Whether it has nothing but the names of jobs.
    only_jobs: bool,
    /// Whether it has its one name even if nobody uses that.
    has_idle: bool,
    locks: Vec<WithDelay<Listed>>,
    bytes: usize,
}

impl PartialListing {
    /// The first locks after this name: those of this daemon, or of `all`.
    #[must_use]
    pub(crate) fn after(after: Option<LockName>, all: bool) -> Self {
        Self { after, all, ..Self::default() }
    }

    /// One name, with all that is known of it.
    pub(super) fn of(name: LockName) -> Self {
        let runs = Some(RunsQuestion::about(Some(name.clone())));
        Self { only: Some(name), all: true, runs, ..Self::default() }
    }

    /// One name in full, even if nobody uses it. That may be too long for a message.
    pub(crate) fn even_idle(name: LockName, all: bool) -> Self {
        Self { only: Some(name), all, has_idle: true, ..Self::default() }
    }

    pub(super) fn with_runs(self, runs: RunsQuestion, only_jobs: bool) -> Self {
        Self { runs: Some(runs), only_jobs, ..self }
    }

    pub(super) fn runs(&self) -> Option<&RunsQuestion> {
        self.runs.as_ref()
    }

    /// The next names, in order: one more than a page has, if there are that many.
    fn names(&self, shared: &Shared, elsewhere: &RemoteLocks, runs: Option<&RunsRead>) -> Vec<LockName> {
        if let Some(only) = &self.only {
            return vec![only.clone()];
        }
        let (after, count) = (self.after.as_ref(), LIST_LOCKS_MAX + 1);
        let mut names = Vec::new();
        if !self.only_jobs {
            names = shared.locks.shards.names(after, count);
            names.extend(elsewhere.names(after).take(count).cloned());
        }
        let runs = runs.into_iter().flat_map(|runs| runs.after(after));
        names.extend(
            runs.filter(|(_, run)| !self.only_jobs || run.is_of_job()).take(count).map(|(name, _)| name.clone()),
        );
        // This sort merges the parts, which are in order.
        names.sort();
        names.dedup();
        // Beyond that, there may be others between them.
        names.truncate(count);
        names
    }

    /// Adds locks that `sees` says may be seen. Returns the page, or `None` if the time is over and
    /// there is more to look at.
    #[must_use]
    pub(crate) fn go_on(
        &mut self,
        shared: &Shared,
        sees: impl Fn(&LockName) -> bool,
        slice: &mut TimeSlice,
    ) -> Option<Listing> {
        let elsewhere = if self.all { shared.boards.elsewhere() } else { Arc::default() };
        let runs = self.runs.as_ref().and_then(|runs| runs.answer().ok());
        let runs = runs.as_deref();
        let mut names = self.names(shared, &elsewhere, runs);
        let mut rest = names.iter();
        while self.locks.len() < LIST_LOCKS_MAX && self.bytes < LIST_BYTES_ENOUGH {
            let Some(name) = rest.next() else { break };
            if sees(name)
                && let Some(mut lock) = self.lock(shared, &elsewhere, name, runs)
            {
                hide_unseen(&mut lock, &sees);
                let lock = if self.has_idle { lock.into_wire() } else { lock.into_reply() };
                self.bytes += lock.bytes();
                self.locks.push(lock);
            }
            if slice.is_over() && !rest.as_slice().is_empty() {
                self.after = Some(name.clone());
                return None;
            }
        }
        // Those that may not be seen can be many.
        if self.locks.is_empty() && names.len() > LIST_LOCKS_MAX {
            self.after = names.pop();
            return None;
        }
        // Some of the first names may have been left out.
        let more = rest.next().is_some() || names.len() > LIST_LOCKS_MAX;
        let incomplete = runs.and_then(RunsRead::incomplete).or_else(|| elsewhere.incomplete().filter(|_| self.all));
        Some(Listing { locks: std::mem::take(&mut self.locks), more, unlisted: elsewhere.unlisted, incomplete })
    }

    /// The account of a name. A lock that was released meanwhile is not listed.
    fn lock(
        &self,
        shared: &Shared,
        elsewhere: &RemoteLocks,
        name: &LockName,
        runs: Option<&RunsRead>,
    ) -> Option<LockView> {
        let (view, other) = (shared.locks.shards.view(name), elsewhere.lock(name));
        let (run, attempt) = runs.and_then(|runs| Some(runs.shown(runs.known.get(name)?))).unwrap_or_default();
        if view.is_none() && other.is_none() && run.is_none() && attempt.is_none() && !self.has_idle {
            return None;
        }
        let mut lock = known_of(&shared.locks, name, view.as_ref(), other, elsewhere.queue(name));
        Conditions::now(&shared.locks).explain(&mut lock, name);
        Some(LockView { run, attempt, ..lock })
    }
}
