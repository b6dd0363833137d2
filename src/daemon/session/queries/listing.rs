//! Pages of locks with their holders and waiters, as `list` and HTTP show them: those of this
//! daemon, and those that other daemons show.

use std::sync::Arc;

use super::peek::Scope;
use crate::base::time_slice::TimeSlice;
use crate::daemon::boards::cursors::Cursor;
use crate::daemon::scheduled::records::run_files::KnownRun;
use crate::daemon::scheduled::runs::{RunsOf, RunsQuestion};
use crate::daemon::scheduled::runs_read::RunsRead;
use crate::daemon::session::caller::Caller;
use crate::daemon::session::refused::Refused;
use crate::daemon::shared::Shared;
use crate::daemon::views::conditions::Conditions;
use crate::daemon::views::listing::{hide_unseen, known_of};
use crate::daemon::views::remote::RemoteLocks;
use crate::explain::LockView;
use crate::limits::LIST_BYTES_ENOUGH;
use distrilock_protocol::limits::LIST_LOCKS_MAX;
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{ErrorWord, Listed, Listing, RunsListed, WithDelay};

/// What a client asks for with `list`.
#[derive(Debug)]
pub(in crate::daemon::session) struct ListQuery {
    /// The last name of the previous page.
    pub(crate) after: Option<LockName>,
    /// Whether to list the locks of other daemons as well.
    pub(crate) all: bool,
    pub(crate) runs: RunsListed,
    /// Whose runs to read, if any are listed.
    pub(crate) of: RunsOf,
}

impl ListQuery {
    pub(in crate::daemon::session) fn with_runs_of(after: Option<LockName>, patterns: Vec<String>) -> Self {
        Self { after, all: true, runs: RunsListed::Also, of: RunsOf::Matching(patterns.into()) }
    }
}

#[derive(Debug)]
pub(in crate::daemon::session) struct Started {
    pub(crate) page: PartialListing,
    /// Whether the boards of other daemons should be read before the page is built.
    pub(crate) needs_boards: bool,
}

/// Starts a page of `list`. The boards and the records of job runs are read once for all pages of a
/// list, so a request that continues the caller's previous page reuses the last reading while that
/// is fresh.
pub(in crate::daemon::session) fn start(caller: Caller<'_>, shared: &Shared, query: ListQuery) -> Started {
    let ListQuery { after, all, runs, of } = query;
    let boards = &shared.boards;
    let runs_of = if runs == RunsListed::No { None } else { Some(of) };
    let mut reuses_reading = false;
    if all && let Some(after) = &after {
        let cursor = Cursor { session: caller.id, after: after.clone(), runs_of: runs_of.clone() };
        reuses_reading = boards.cursors.take(&cursor) && !boards.last_read().is_outdated();
    }
    let mut page = PartialListing::after(after, Scope::of_flag(all));
    if let Some(of) = runs_of {
        let question = RunsQuestion::about(of);
        if reuses_reading {
            reuses_reading = boards.runs.answer_from_latest(&question);
        }
        page.runs = Some(question);
        page.only_jobs = runs == RunsListed::Only;
    }
    Started { page, needs_boards: all && !reuses_reading }
}

/// Works on the page for one time slice. Returns `None` if it is unfinished.
pub(in crate::daemon::session) fn reply(
    caller: Caller<'_>,
    shared: &Shared,
    page: &mut PartialListing,
) -> Result<Option<Listing>, Refused> {
    if let Some(runs) = page.runs()
        && let Err(error) = runs.answer()
    {
        return Err(Refused::new(ErrorWord::Storage, error.to_string()));
    }
    let allowed = caller.sight(shared);
    let sees = |lock: &LockName| allowed.as_ref().is_none_or(|allowed| allowed.sees(lock));
    let Some(listing) = page.go_on(shared, sees, &mut TimeSlice::begin()) else { return Ok(None) };

    // Remember where the page ends, so that `start` recognizes the request for the next one.
    if listing.more
        && page.all
        && let Some(last) = listing.locks.last()
        && let Ok(after) = LockName::parse(last.lock.as_bytes())
    {
        let runs_of = page.runs().map(|question| question.of.clone());
        shared.boards.cursors.keep(Cursor { session: caller.id, after, runs_of });
    }
    Ok(Some(listing))
}

/// A page of locks under construction. Checking which locks a caller may see can take long, so a
/// page may take several turns.
#[derive(Debug, Default)]
pub(crate) struct PartialListing {
    /// The last name that was looked at.
    after: Option<LockName>,
    /// The one name that it is about, if it is not about all.
    only: Option<LockName>,
    /// Whether it has the locks of other daemons as well.
    all: bool,
    /// The records of job runs, if their names are listed as well.
    runs: Option<RunsQuestion>,
    /// Whether it has nothing but the names of jobs.
    only_jobs: bool,
    /// Whether it has its one name even if nobody uses that.
    has_idle: bool,
    locks: Vec<WithDelay<Listed>>,
    /// The size of `locks` in a reply.
    bytes: usize,
}

impl PartialListing {
    /// Starts an empty page, which `go_on` fills.
    #[must_use]
    pub(crate) fn after(after: Option<LockName>, scope: Scope) -> Self {
        Self { after, all: scope == Scope::AllDaemons, ..Self::default() }
    }

    /// Starts a listing for a client that asks about one name. It will show the holders and waiters
    /// at all daemons, and the last run of the name's job.
    pub(in crate::daemon::session) fn for_name(name: LockName) -> Self {
        let runs = Some(RunsQuestion::about(RunsOf::Name(name.clone())));
        Self { only: Some(name), all: true, runs, ..Self::default() }
    }

    /// Starts a listing of one name for the HTTP API, which shows the name even if nobody holds or
    /// wants it. The entry is not shortened, so it may be too long for a message of the protocol.
    pub(crate) fn even_idle(name: LockName, scope: Scope) -> Self {
        Self { only: Some(name), all: scope == Scope::AllDaemons, has_idle: true, ..Self::default() }
    }

    pub(super) fn runs(&self) -> Option<&RunsQuestion> {
        self.runs.as_ref()
    }

    /// Returns the next names in order, up to one more than fits on a page, so that the caller can
    /// tell whether another page follows.
    fn names(&self, shared: &Shared, elsewhere: &RemoteLocks, runs: Option<&RunsRead>) -> Vec<LockName> {
        if let Some(only) = &self.only {
            return vec![only.clone()];
        }
        let after = self.after.as_ref();
        let count = LIST_LOCKS_MAX + 1;
        let mut names = Vec::new();
        if !self.only_jobs {
            names = shared.locks.shards.names(after, count);
            names.extend(elsewhere.names(after).take(count).cloned());
        }
        if let Some(runs) = runs {
            let listed = runs.after(after).filter(|(_, known)| self.lists(known));
            names.extend(listed.take(count).map(|(name, _)| name.clone()));
        }
        // Each source is in order already, so this sort only merges them.
        names.sort();
        names.dedup();
        // Each source was cut off at `count`, so the merged list may have gaps beyond that.
        names.truncate(count);
        names
    }

    /// Whether this record is a reason to list its name. One that cannot be read may be a job's.
    fn lists(&self, known: &KnownRun) -> bool {
        if self.only_jobs {
            known.is_of_job() || !known.damaged.is_empty()
        } else {
            known.has_run() || self.only.is_some()
        }
    }

    /// Fills this page of a listing with the locks that `sees` lets the client see, until the page
    /// is full or the time slice is over. Returns the finished page, or `None` if the caller has to
    /// let other sessions run and then call it again. `incomplete` warns the client that some files
    /// of other daemons or of job runs were not read.
    #[must_use]
    pub(crate) fn go_on(
        &mut self,
        shared: &Shared,
        sees: impl Fn(&LockName) -> bool,
        slice: &mut TimeSlice,
    ) -> Option<Listing> {
        let elsewhere = if self.all { shared.boards.elsewhere() } else { Arc::default() };
        // `reply` refuses before it gets here if the runs could not be read.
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

        // If none of these names could be listed, search on: an empty page would not tell the
        // client after which name to continue.
        let has_further_names = names.len() > LIST_LOCKS_MAX;
        if self.locks.is_empty() && has_further_names {
            self.after = names.pop();
            return None;
        }
        // If some names were left out, `rest` can be used up although there are further ones.
        let more = rest.next().is_some() || has_further_names;
        let mut incomplete = runs.and_then(RunsRead::incomplete);
        if incomplete.is_none() {
            let of_boards = elsewhere.incomplete();
            if self.all {
                incomplete = of_boards;
            }
        }
        Some(Listing { locks: std::mem::take(&mut self.locks), more, unlisted: elsewhere.unlisted, incomplete })
    }

    /// Returns `None` if there is nothing to list, as when the lock was released after the names
    /// were collected.
    fn lock(
        &self,
        shared: &Shared,
        elsewhere: &RemoteLocks,
        name: &LockName,
        runs: Option<&RunsRead>,
    ) -> Option<LockView> {
        let view = shared.locks.shards.view(name);
        let remote = elsewhere.lock(name);
        let known = runs.and_then(|runs| runs.known.get(name));
        let (run, attempt) = if let Some(runs) = runs
            && let Some(known) = known
        {
            runs.shown(known)
        } else {
            (None, None)
        };
        let is_in_use = view.is_some() || remote.is_some();
        let has_record = known.is_some_and(|known| self.lists(known));
        if !is_in_use && !has_record && !self.has_idle {
            return None;
        }
        let mut lock = known_of(&shared.locks, name, view.as_ref(), remote, elsewhere.queue(name));
        Conditions::now(&shared.locks).explain(&mut lock, name);
        let schedule = runs.zip(known).and_then(|(runs, known)| runs.schedule(known)).map(Box::new);
        Some(LockView { run, attempt, schedule, ..lock })
    }
}
