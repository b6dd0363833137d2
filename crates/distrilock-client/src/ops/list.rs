//! The calls of [`Client`] that list locks, or look one up. All use the op `list`.
//!
//! - **Pages.** A daemon lists its locks in pages, in the order of their names; a request says
//!   after which name to go on. To begin at a given name, a request therefore names its
//!   [predecessor](LockName::predecessor).
//! - **Gaps.** A daemon knows the locks of other daemons only from what they publish in the lock
//!   directory. A page says if that could not be read (`incomplete`), or has only some of their
//!   locks (`unlisted`). Most calls then fail with [`RequestError::IncompleteList`], which has the
//!   locks that are known.
//! - **Older daemons** get a simpler request. `list_requests` has the order.

use super::list_requests::{ListRequest, Locks, cannot_read_runs, fail_if_gap, gap_in};
use crate::client::Client;
use crate::error::RequestError;
use distrilock_protocol::limits::{LIST_PATTERN_BYTES_MAX, LIST_PATTERNS_MAX};
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{LastRun, Listed, Listing, ModeWord, WithDelay};

impl Client {
    /// Lists all locks that are held or waited for at this daemon, in the order of their names.
    ///
    /// # Errors
    /// If the daemon refuses, the connection has ended, or the list takes more than 64 MiB.
    ///
    /// ```
    /// use distrilock_client::{Client, ModeWord};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let daemon = distrilock_testing::InProcess::start();
    /// # let servers = daemon.servers();
    /// let client = Client::connect(&servers).await?;
    /// let held = client.lock("nightly").shared().acquire().await?;
    /// let listed = client.list().await?;
    /// assert_eq!(listed[0].lock, "nightly");
    /// assert_eq!(listed[0].mode, Some(ModeWord::Shared));
    /// # Ok(()) }
    /// ```
    pub async fn list(&self) -> Result<Vec<Listed>, RequestError> {
        self.list_or_simpler(ListRequest::ThisDaemon).await.map(without_delays)
    }

    /// Lists the locks of all daemons of the lock directory, in the order of their names: those of
    /// this daemon, and those that others show, whose sessions have a
    /// [`node`](distrilock_protocol::v1::SessionInfo::node). A daemon that is too old for that
    /// lists its own.
    ///
    /// # Errors
    /// If the daemon refuses, the connection has ended, or the list takes more than 64 MiB. If a
    /// part of it may be missing, the error is [`RequestError::IncompleteList`], and has the rest.
    ///
    /// ```
    /// use distrilock_client::Client;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let daemon = distrilock_testing::InProcess::start();
    /// # let servers = daemon.servers();
    /// let client = Client::connect(&servers).await?;
    /// let held = client.lock("nightly").acquire().await?;
    /// assert_eq!(client.list_everywhere().await?[0].lock, "nightly");
    /// # Ok(()) }
    /// ```
    pub async fn list_everywhere(&self) -> Result<Vec<Listed>, RequestError> {
        self.list_everywhere_with_delays().await.map(without_delays)
    }

    /// Lists like [`list_everywhere`](Self::list_everywhere), with the last [`run`](Listed::run)
    /// that is remembered under each name, and how the latest one went
    /// ([`attempt`](Listed::attempt)). A name that has one is listed even if nobody holds the lock.
    /// A daemon that is too old to keep runs lists none.
    ///
    /// # Errors
    /// As for [`list_everywhere`](Self::list_everywhere).
    ///
    /// See [`last_run`](Self::last_run) for an example.
    pub async fn list_with_runs(&self) -> Result<Vec<Listed>, RequestError> {
        self.list_with_delays(true).await.map(without_delays)
    }

    /// The last run that is remembered under a name. This takes no lock, so another run may begin
    /// at any moment: to decide whether one is due, ask [`Held::last_run`](crate::Held::last_run).
    ///
    /// # Errors
    /// If the daemon refuses, is too old for that (`bad_request`), or the connection has ended.
    ///
    /// ```
    /// use std::time::Duration;
    /// use distrilock_client::Client;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let daemon = distrilock_testing::InProcess::start();
    /// # let servers = daemon.servers();
    /// let client = Client::connect(&servers).await?;
    /// assert!(client.last_run("nightly").await?.is_none());
    /// let held = client.lock("nightly").acquire().await?;
    /// held.record_run(Duration::ZERO, Some(Duration::from_secs(86_400))).await?;
    /// held.release().await?;
    /// let run = client.last_run("nightly").await?.expect("it was recorded");
    /// assert_eq!(run.period_ms, Some(86_400_000));
    /// let listed = client.list_with_runs().await?;
    /// assert_eq!(listed[0].run.map(|run| run.period_ms), Some(run.period_ms));
    /// # Ok(()) }
    /// ```
    pub async fn last_run(&self, name: &str) -> Result<Option<LastRun>, RequestError> {
        Ok(self.look_with_runs(name).await?.and_then(|lock| lock.run))
    }

    /// What [`list_with_runs`](Self::list_with_runs) says about one name: its last
    /// [`run`](Listed::run), and how the latest [`attempt`](Listed::attempt) went. `None` if nobody
    /// holds the lock or waits for it, and no run is remembered. Unlike [`look`](Self::look), it
    /// does not fail if holders at other daemons may be missing.
    ///
    /// # Errors
    /// As for [`last_run`](Self::last_run).
    ///
    /// See [`RunRecord`](crate::RunRecord) for an example.
    pub async fn look_with_runs(&self, name: &str) -> Result<Option<Listed>, RequestError> {
        Ok(self.look_at_job(name).await?.map(|lock| lock.inner))
    }

    /// For the command: the same with the job's schedule. Not part of the library's interface.
    ///
    /// # Errors
    /// As for [`last_run`](Self::last_run).
    #[doc(hidden)]
    pub async fn look_at_job(&self, name: &str) -> Result<Option<WithDelay<Listed>>, RequestError> {
        let name = LockName::parse(name.as_bytes())?;
        Ok(self.list_one(&name).await?.locks.into_iter().next())
    }

    /// What [`list_everywhere`](Self::list_everywhere) says about one lock: unlike
    /// [`peek_everywhere`](Self::peek_everywhere), also who waits for it. `None` if no daemon knows
    /// of anybody who holds it or waits for it.
    ///
    /// # Errors
    /// If the daemon refuses, the connection has ended, or other daemons may know more
    /// ([`RequestError::IncompleteList`]).
    ///
    /// ```
    /// use distrilock_client::Client;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let daemon = distrilock_testing::InProcess::start();
    /// # let servers = daemon.servers();
    /// let client = Client::connect(&servers).await?;
    /// assert!(client.look("nightly").await?.is_none());
    /// let held = client.lock("nightly").acquire().await?;
    /// assert_eq!(client.look("nightly").await?.map(|lock| lock.holders.len()), Some(1));
    /// # Ok(()) }
    /// ```
    pub async fn look(&self, name: &str) -> Result<Option<Listed>, RequestError> {
        Ok(self.look_with_details(name).await?.map(|lock| lock.inner))
    }

    /// Like [`look`](Self::look), with the lock's further details, such as the use of a pool and
    /// why each waiter waits.
    ///
    /// # Errors
    /// As for [`look`](Self::look), which has an example.
    pub async fn look_with_details(&self, name: &str) -> Result<Option<WithDelay<Listed>>, RequestError> {
        let name = LockName::parse(name.as_bytes())?;
        let mut page = self.list_page(name.predecessor(), true).await?;
        page.locks.retain(|lock| lock.lock == name.as_str());
        let why = self.gap_for_name(&name, &page).await;
        Ok(fail_if_gap(page.locks, why)?.pop())
    }

    /// The first locks whose names begin like this, at most a page of them, for completing a name.
    /// With `everywhere`, those of all daemons of the lock directory. It does not report whether
    /// any may be missing.
    ///
    /// # Errors
    /// If the daemon refuses, or the connection has ended.
    ///
    /// ```
    /// use distrilock_client::Client;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let daemon = distrilock_testing::InProcess::start();
    /// # let servers = daemon.servers();
    /// let client = Client::connect(&servers).await?;
    /// let held = client.locks(["nightly", "weekly"]).acquire().await?;
    /// assert_eq!(client.list_beginning_with("ni", false).await?.len(), 1);
    /// # Ok(()) }
    /// ```
    pub async fn list_beginning_with(&self, begun: &str, everywhere: bool) -> Result<Vec<Listed>, RequestError> {
        let after = if begun.is_empty() { None } else { LockName::parse(begun.as_bytes())?.predecessor() };
        let mut locks = without_delays(self.list_page(after, everywhere).await?.locks);
        locks.retain(|lock| lock.lock.starts_with(begun));
        Ok(locks)
    }

    /// What [`list_with_delays`](Self::list_with_delays) says about these names at all daemons, in
    /// the order of the names. The daemon does not read the runs of any other job for it.
    ///
    /// # Errors
    /// As for [`list_with_runs`](Self::list_with_runs).
    ///
    /// ```
    /// use distrilock_client::Client;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let daemon = distrilock_testing::InProcess::start();
    /// # let servers = daemon.servers();
    /// let client = Client::connect(&servers).await?;
    /// let held = client.locks(["nightly", "weekly"]).acquire().await?;
    /// assert_eq!(client.list_named(&["daily", "weekly"]).await?.len(), 1);
    /// # Ok(()) }
    /// ```
    pub async fn list_named(&self, names: &[&str]) -> Result<Vec<WithDelay<Listed>>, RequestError> {
        let mut names = names.iter().map(|name| LockName::parse(name.as_bytes())).collect::<Result<Vec<_>, _>>()?;
        names.sort_unstable();
        names.dedup();
        let mut locks = Vec::new();
        let mut why = None;
        for name in &names {
            let page = match self.list_one(name).await {
                // The daemon is too old, or cannot read the runs. Fall back to the whole list,
                // which copes with both.
                Err(error) if error.may_be_unknown_field() || cannot_read_runs(&error) => {
                    return self.pick_from_whole_list(&names).await;
                }
                page => page?,
            };
            why = why.or(self.gap_for_name(name, &page).await);
            locks.extend(page.locks);
        }
        fail_if_gap(locks, why)
    }

    async fn pick_from_whole_list(&self, names: &[LockName]) -> Result<Locks, RequestError> {
        let (mut locks, why) = match self.list_with_delays(true).await {
            Err(RequestError::IncompleteList { locks, why }) => (locks, Some(why)),
            listed => (listed?, None),
        };
        locks.retain(|lock| names.iter().any(|name| name.as_str() == lock.lock));
        fail_if_gap(locks, why)
    }

    /// Why holders of `name` may be missing from a page about it, or `None` if none can be.
    async fn gap_for_name(&self, name: &LockName, page: &Listing) -> Option<String> {
        let why = gap_in(page)?;
        if page.incomplete.is_some() {
            return Some(why);
        }
        // The only gap is that other daemons have more locks than they show. That hides no holder
        // of this lock if its exclusive holder is on the page, or if a peek finds it free.
        if page.locks.iter().flat_map(|lock| &lock.holders).any(|holder| holder.mode == ModeWord::Exclusive) {
            return None;
        }
        let is_free = self.peek(name.as_str()).await.is_ok_and(|peeked| !peeked.locked);
        if is_free { None } else { Some(why) }
    }

    /// For the command: lists like [`list_with_delays`](Self::list_with_delays), but may leave out
    /// the runs of names that match none of the patterns. Not part of the library's interface.
    ///
    /// # Errors
    /// As for [`list_everywhere`](Self::list_everywhere).
    #[doc(hidden)]
    pub async fn list_with_runs_of(&self, patterns: &[&str]) -> Result<Vec<WithDelay<Listed>>, RequestError> {
        // Patterns beyond the protocol's limits cannot be sent, so they get the whole list.
        let fit = patterns.len() <= LIST_PATTERNS_MAX && patterns.iter().all(|it| it.len() <= LIST_PATTERN_BYTES_MAX);
        let request = if fit { ListRequest::RunsOf(patterns) } else { ListRequest::WithRuns };
        self.list_or_simpler(request).await
    }

    /// For the command: lists the scheduled jobs with their runs. An older daemon lists all its
    /// locks as well. Not part of the library's interface.
    ///
    /// # Errors
    /// As for [`list_everywhere`](Self::list_everywhere). Locks that other daemons do not show hide
    /// no job, and so are no error.
    #[doc(hidden)]
    pub async fn list_jobs(&self) -> Result<Vec<WithDelay<Listed>>, RequestError> {
        self.list_or_simpler(ListRequest::Jobs).await
    }
}

fn without_delays(locks: Vec<WithDelay<Listed>>) -> Vec<Listed> {
    locks.into_iter().map(|lock| lock.inner).collect()
}
