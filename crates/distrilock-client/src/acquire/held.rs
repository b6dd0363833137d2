//! [`Held`]: a program's handle on granted locks. It reports their loss, and releases them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::{oneshot, watch};

use super::grant::{GrantGuard, HeldLock};
use crate::cause::WithCause;
use crate::driver::shared::Handle;
use crate::error::{AcquireError, DisconnectedError, LostError, RequestError};
use crate::ops::run_record::{RunRecord, run};
use crate::ops::stamp_queue::{StampQueue, is_too_new};
use crate::session::{ReplyResult, ReplyWithCause, Standing};
use crate::time::boottime::BootTime;
use distrilock_protocol::name::LockName;
use distrilock_protocol::pool::Member;
use distrilock_protocol::v1::{ErrorWord, Op, RequestObject, Stamped};
use distrilock_protocol::want::Run;

/// One or more locks that were acquired together. Dropping it releases them in the background.
///
/// Whether they are still held does not depend on the daemon's word alone:
/// [`is_lost`](Self::is_lost) and [`valid_until`](Self::valid_until) use this host's own clock.
/// Work that stops when they say so has stopped before anybody else can get the lock, even if the
/// daemon or the network dies silently. The connection has to be driven meanwhile: a runtime whose
/// threads are all blocked sends no heartbeats.
///
/// ```
/// use distrilock_client::Client;
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let daemon = distrilock_testing::InProcess::start();
/// # let servers = daemon.servers();
/// # async fn work() {}
/// let client = Client::connect(&servers).await?;
/// let held = client.lock("nightly").wait().acquire().await?;
/// tokio::select! {
///     () = work() => println!("done"),
///     lost = held.lost() => println!("stopped: {lost}"),
/// }
/// held.release().await?;
/// # Ok(()) }
/// ```
#[derive(Debug)]
#[must_use = "dropping it releases the locks at once"]
pub struct Held {
    standing: watch::Receiver<Standing>,
    /// Dropped before the handle, the last one of which closes the connection.
    grant: GrantGuard,
    handle: Arc<Handle>,
    /// The names that are [resources](crate::Wanted::resource). No runs are recorded under them.
    resources: Vec<LockName>,
    /// Whether the program has learnt of a loss, and so may have stopped its work early.
    has_shown_loss: AtomicBool,
    stamps: StampQueue,
}

/// How a release relates to a shutdown of the daemon, which decides the result of
/// [`Held::release`].
///
/// A daemon that shuts down sends `revoke`, so its locks count as lost. But it keeps them until
/// they are released. A program that never noticed has therefore done all of its work under the
/// lock, and its release succeeds. One that noticed may have cut its work short, and its release
/// fails.
enum DaemonStop {
    /// No shutdown matters: the locks are held, or lost for another reason.
    Irrelevant,
    /// The locks have this loss only because of a shutdown, and the program has not noticed.
    Unseen(LostError),
    /// The program has noticed a shutdown of this daemon, on any lock of any connection.
    Seen,
}

impl Held {
    /// Fails if the grant is lost already, for example because it has crossed a `revoke`. Dropping
    /// the guard then releases it.
    pub(crate) fn new(grant: GrantGuard, handle: Arc<Handle>, resources: Vec<LockName>) -> Result<Self, AcquireError> {
        let standing = handle.shared.with(|session, _| session.subscribe(grant.key));
        // The session keeps a grant until its guard is dropped, so this error is only a precaution.
        let dropped = AcquireError::Disconnected(DisconnectedError::Dropped);
        let standing = standing.ok_or(dropped)?;
        if let Standing::Lost(lost) = &*standing.borrow() {
            return Err(AcquireError::Lost(lost.clone()));
        }
        Ok(Self {
            standing,
            grant,
            handle,
            resources,
            has_shown_loss: AtomicBool::new(false),
            stamps: StampQueue::default(),
        })
    }

    /// What is held, in the order requested. See [`HeldLock`] for an example.
    #[must_use]
    pub fn locks(&self) -> &[HeldLock] {
        &self.grant.locks
    }

    /// The names, in the order requested.
    ///
    /// ```
    /// use distrilock_client::Client;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let scripted = distrilock_testing::scripted(r#"{"id":2,"ok":true,"locks":[{"lock":"b"},{"lock":"a"}]}"#);
    /// # let servers = scripted.servers();
    /// let client = Client::connect(&servers).await?;
    /// let held = client.locks(["b", "a"]).acquire().await?;
    /// assert!(held.names().map(|name| name.as_str()).eq(["b", "a"]));
    /// # Ok(()) }
    /// ```
    pub fn names(&self) -> impl Iterator<Item = &LockName> {
        self.locks().iter().map(|lock| &lock.name)
    }

    /// Shows only this many locks from now on, the first that were asked for. The others are still
    /// held, and lost and released with these; [`last_run`](Self::last_run),
    /// [`record_run`](Self::record_run), `record` and `report` leave them alone. This is for a lock
    /// that others still know by another name.
    ///
    /// ```
    /// use distrilock_client::Client;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let daemon = distrilock_testing::InProcess::start();
    /// # let servers = daemon.servers();
    /// let client = Client::connect(&servers).await?;
    /// let mut held = client.locks(["ledger", "old-ledger"]).acquire().await?;
    /// held.show_first(1);
    /// assert_eq!(held.locks().len(), 1);
    /// assert!(client.peek("old-ledger").await?.locked);
    /// # Ok(()) }
    /// ```
    pub fn show_first(&mut self, count: usize) {
        self.grant.locks.truncate(count);
    }

    /// The first slot of the first lock, if slots were asked for; see
    /// [`Acquire::slots`](crate::Acquire::slots).
    ///
    /// ```
    /// use distrilock_client::Client;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let scripted = distrilock_testing::scripted(r#"{"id":2,"ok":true,"lock":"gpu","slot":0}"#);
    /// # let servers = scripted.servers();
    /// let client = Client::connect(&servers).await?;
    /// let held = client.lock("gpu").slots(4).acquire().await?;
    /// assert_eq!(held.slot(), Some(0));
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn slot(&self) -> Option<u16> {
        self.slots().first().copied()
    }

    /// All slots of the first lock; see [`Acquire::slots`](crate::Acquire::slots) for an example.
    #[must_use]
    pub fn slots(&self) -> &[u16] {
        self.locks().first().map_or(&[], |lock| &lock.slots)
    }

    /// The members of the first pool, with their labels; see
    /// [`Acquire::pool`](crate::Acquire::pool) for an example.
    #[must_use]
    pub fn members(&self) -> &[Member] {
        self.locks().iter().find_map(|lock| lock.share.as_ref()).map_or(&[], |share| &share.members)
    }

    /// The fence of the first lock, if one was asked for; see
    /// [`Acquire::fence`](crate::Acquire::fence) for an example.
    #[must_use]
    pub fn fence(&self) -> Option<u64> {
        self.locks().first().and_then(|lock| lock.fence)
    }

    /// Whether any of the locks is lost, by the daemon's word or by this host's clock. A lost lock
    /// stays lost.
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
    /// assert!(!held.is_lost());
    /// client.bye().await?;
    /// assert!(held.is_lost());
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn is_lost(&self) -> bool {
        matches!(self.standing(), Standing::Lost(_))
    }

    /// The present standing of the locks. See [`Standing`] for an example.
    #[must_use]
    pub fn standing(&self) -> Standing {
        // `with` checks the deadlines, so a lock never shows as held beyond its time.
        self.handle.shared.with(|_, _| ());
        let standing = self.standing.borrow().clone();
        self.note_loss();
        standing
    }

    /// If the locks are lost, remembers that the program now knows it; see [`DaemonStop`] for why.
    /// Call this after every read that can show the program a loss.
    fn note_loss(&self) {
        if let Standing::Lost(lost) = &*self.standing.borrow() {
            self.has_shown_loss.store(true, Ordering::Relaxed);
            if lost.is_stop() {
                self.handle.stop_notice.record();
            }
        }
    }

    /// Waits until the standing of the locks is no longer `from`, and returns it: held, suspect, or
    /// lost.
    ///
    /// # Cancel safety
    /// Nothing is missed when the future is dropped.
    ///
    /// ```
    /// use distrilock_client::{Client, Standing};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let scripted = distrilock_testing::scripted(concat!(
    /// #     r#"{"id":2,"ok":true,"lock":"a"}"#, "\n", r#"{"event":"suspect","lock":"a","valid_ms":20000}"#));
    /// # let servers = scripted.servers();
    /// let client = Client::connect(&servers).await?;
    /// let held = client.lock("a").acquire().await?;
    /// match held.changed(&Standing::Held).await {
    ///     Standing::Suspect(until) => println!("lost at {until:?}, unless the storage comes back"),
    ///     standing => panic!("{standing:?}"),
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn changed(&self, from: &Standing) -> Standing {
        let mut standing = self.standing.clone();
        let now = standing.wait_for(|now| now != from).await.map(|now| now.clone());
        self.note_loss();
        // The wait fails only if the sender is gone, and the session keeps that while `self` lives.
        now.unwrap_or_else(|_| self.standing())
    }

    /// Waits until any of the locks is lost, and returns the reason. Stop the work that they guard.
    /// If [`is_lost`](Self::is_lost) would say so, it is ready at its first poll.
    ///
    /// # Cancel safety
    /// Nothing is missed when the future is dropped.
    ///
    /// See [`Held`] for an example.
    pub async fn lost(&self) -> LostError {
        // Right after a suspension, the connection's task has not checked the deadlines yet. A
        // caller that polls this before its work must not start that work then.
        if let Standing::Lost(lost) = self.standing() {
            return lost;
        }
        let mut standing = self.standing.clone();
        let lost = standing.wait_for(|standing| matches!(standing, Standing::Lost(_))).await.map(|now| now.clone());
        self.note_loss();
        match lost {
            Ok(Standing::Lost(lost)) => lost,
            _ => unreachable!("the session keeps what is held, and its sender, until the grant is dropped"),
        }
    }

    /// Whether the daemon doubts that the storage still keeps the locks.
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
    /// assert!(!held.is_suspected());
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn is_suspected(&self) -> bool {
        matches!(self.standing(), Standing::Suspect(_))
    }

    /// Until when the locks are certain to be held if nothing more is heard. Each answered
    /// heartbeat makes it later. None if they are lost.
    ///
    /// ```
    /// use distrilock_client::{BootTime, Client};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let daemon = distrilock_testing::InProcess::start();
    /// # let servers = daemon.servers();
    /// let client = Client::connect(&servers).await?;
    /// let held = client.lock("nightly").acquire().await?;
    /// assert!(held.valid_until().is_some_and(|until| until > BootTime::now()));
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn valid_until(&self) -> Option<BootTime> {
        let until = self.handle.shared.with(|session, _| session.valid_until(self.grant.key));
        self.note_loss();
        until
    }

    /// For how long the locks are certain to be held if nothing more is heard. Zero if they are
    /// lost.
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
    /// let held = client.lock("nightly").acquire().await?;
    /// assert!(held.valid_for() > Duration::from_secs(10));
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn valid_for(&self) -> Duration {
        self.valid_until().map_or(Duration::ZERO, |until| until.saturating_since(BootTime::now()))
    }

    /// Once the locks are lost: when the work has to have stopped, because others may get them.
    /// `None` while they are held. That is usually [`stop_within`](crate::Client::stop_within)
    /// after the loss. It may be past if this process was paused, and a kick may allow less. Later
    /// news can only make it earlier.
    ///
    /// ```
    /// use distrilock_client::{BootTime, Client};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let daemon = distrilock_testing::InProcess::start();
    /// # let servers = daemon.servers();
    /// let client = Client::connect(&servers).await?;
    /// let held = client.lock("nightly").acquire().await?;
    /// assert_eq!(held.stop_by(), None);
    /// client.bye().await?;
    /// assert!(held.stop_by().is_some_and(|time| time <= BootTime::now()));
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn stop_by(&self) -> Option<BootTime> {
        let time = self.handle.shared.with(|session, _| session.stop_by(self.grant.key));
        self.note_loss();
        time
    }

    /// Asks the daemon, which asks the storage, whether all the locks are still real.
    ///
    /// # Errors
    /// [`RequestError::Lost`] if they are not; other errors if the daemon cannot say.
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
    /// held.verify().await?;
    /// # Ok(()) }
    /// ```
    pub async fn verify(&self) -> Result<(), RequestError> {
        let answers = self.handle.shared.with(|session, now| session.verify(now, self.grant.key));
        self.note_loss();
        for answer in answers? {
            let answer = answer.await;
            self.note_loss();
            answer.map_err(|_| DisconnectedError::Dropped)??;
        }
        // They may have been lost after an answer that said yes.
        match self.standing() {
            Standing::Lost(lost) => Err(lost.into()),
            Standing::Held | Standing::Suspect(_) => Ok(()),
        }
    }

    /// How long ago the last run began that was recorded under any of the names; `None` if there
    /// was none. See [`record_run`](Self::record_run). It may be that of another job which shares a
    /// name; [`Builder::once`](crate::Builder::once) keeps jobs apart. If the runs have been
    /// forgotten, it returns the time since 1970.
    ///
    /// # Errors
    /// If the daemon refuses: the lock is lost, the lock directory fails, or the daemon is older
    /// and knows no stamps (`unknown_op`). If the connection has ended.
    pub async fn last_run(&self) -> Result<Option<Duration>, RequestError> {
        let ages = self.stamp(None).await?;
        Ok(ages.into_iter().flatten().min())
    }

    /// Records under each of the names that a run began this long ago, for whoever holds the lock
    /// next, at any daemon of the lock directory. The record stays after the lock is released. With
    /// [`Duration::MAX`], earlier runs are forgotten. `period` is the time between runs, from which
    /// `distrilock ls` shows when the next one is due.
    ///
    /// # Errors
    /// Those of [`last_run`](Self::last_run).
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
    /// let held = client.lock("nightly").acquire().await?;
    /// if held.last_run().await?.is_none_or(|age| age > Duration::from_secs(80_000)) {
    ///     held.record_run(Duration::ZERO, Some(Duration::from_secs(86_400))).await?;
    ///     println!("it is time");
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn record_run(&self, began_ago: Duration, period: Option<Duration>) -> Result<(), RequestError> {
        let mut run = run(began_ago, period);
        if began_ago == Duration::MAX {
            // The protocol's value for "forget earlier runs".
            run.age_ms = u32::MAX;
        }
        Ok(self.stamp(Some(run)).await.map(drop)?)
    }

    /// Records under each of the names that a run has begun, or how it ended, so that others see
    /// whether the job does its work. A daemon that is older keeps only when it began.
    ///
    /// # Errors
    /// Those of [`last_run`](Self::last_run).
    ///
    /// See [`RunRecord`] for an example.
    pub async fn record(&self, record: RunRecord) -> Result<(), RequestError> {
        match self.stamp(Some(record.run())).await {
            // A daemon up to 0.3 knows no state of a run. Send it only the start, and nothing for a
            // run that does not count.
            Err(error) if is_too_new(&error) => match record.plain() {
                Some(plain) => Ok(self.stamp(Some(plain)).await.map(drop)?),
                None => Ok(()),
            },
            recorded => Ok(recorded.map(drop)?),
        }
    }

    /// Reads the stamp of each name that is not a resource, or writes `run` to it. Returns the age
    /// from each reply.
    async fn stamp(&self, run: Option<Run>) -> Result<Vec<Option<Duration>>, WithCause<RequestError>> {
        let mut ages = Vec::new();
        for name in self.names().filter(|name| !self.resources.contains(name)) {
            let text = self.ask_about_stamp(&Op::Stamp { lock: name.clone(), run }).await?;
            let stamped: Stamped<'_> = serde_json::from_slice(&text).map_err(|error| {
                let why = DisconnectedError::Garbage { what: error.to_string() };
                self.handle.shared.with(|session, _| session.end(&why));
                RequestError::from(why)
            })?;
            ages.push(stamped.age_ms.map(Duration::from_millis));
        }
        Ok(ages)
    }

    /// Sends a `stamp`, or a step of `once` that needs the lock, after any earlier one.
    pub(crate) async fn ask_about_stamp(&self, op: &Op) -> ReplyWithCause {
        self.stamps.ask(&self.handle.shared, op).await
    }

    /// The loss that may have cut the work short. [`DaemonStop::Unseen`] is none.
    pub(crate) async fn loss_of_work(&self) -> Option<LostError> {
        // Another connection may have heard of the stop first. Ours has it before the next reply.
        if self.handle.stop_notice.is_seen() {
            // If this finds a loss, so does the rest.
            let _ = self.verify().await;
        }
        let has_noticed = self.handle.stop_notice.is_seen() || self.has_shown_loss.load(Ordering::Relaxed);
        let is_unaffected = self.handle.shared.with(|session, now| {
            let is_held = session.valid_until(self.grant.key).is_some();
            is_held || (!has_noticed && session.kept_at_stop(now, self.grant.key).is_some())
        });
        if !is_unaffected && let Standing::Lost(lost) = self.standing() {
            return Some(lost);
        }
        None
    }

    /// Reports the exit status of the work, 0 for success; call it once, before the release. The
    /// history shows a failure, and a pool may pause a member whose jobs fail in a row. That pause
    /// is in force when this returns. At a daemon up to 0.4, it does nothing.
    ///
    /// # Errors
    /// If the locks are lost, the daemon refuses, or the connection has ended.
    ///
    /// # Cancel safety
    /// The first poll of the future sends the report. Dropping the future after that only gives up
    /// the answer.
    ///
    /// ```
    /// use distrilock_client::Client;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let daemon = distrilock_testing::InProcess::start();
    /// # let servers = daemon.servers();
    /// # async fn work() -> u8 { 3 }
    /// let client = Client::connect(&servers).await?;
    /// let held = client.lock("nightly").acquire().await?;
    /// held.report(work().await).await?;
    /// held.release().await?;
    /// # Ok(()) }
    /// ```
    pub async fn report(&self, status: u8) -> Result<(), RequestError> {
        if let Standing::Lost(lost) = self.standing() {
            return Err(lost.into());
        }
        let mut answers = Vec::new();
        // A success matters only to a pool, where it ends a series of failures.
        for lock in self.locks().iter().filter(|lock| status != 0 || lock.share.is_some()) {
            let op = Op::Report { lock: lock.name.clone(), status };
            answers.push(self.handle.shared.with(|session, now| session.ask(now, &RequestObject::from(&op))));
        }
        for answer in answers {
            match answer.await.map_err(|_| DisconnectedError::Dropped)? {
                Ok(_) | Err(RequestError::Refused { word: ErrorWord::UnknownOp, .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Releases the locks, and waits until the daemon has done so.
    ///
    /// # Errors
    /// [`RequestError::Lost`] if they were lost before. Other errors mean that the daemon has not
    /// confirmed the release, so that others may have had the locks during the work. In any case,
    /// they are no longer held. A stop of the daemon is no error if none of its locks has reported
    /// it to the program, since the work then ran to its end.
    ///
    /// # Cancel safety
    /// The first poll of the future sends the release. Dropping the future after that only gives up
    /// the answer.
    ///
    /// See [`Held`] for an example.
    pub async fn release(self) -> Result<(), RequestError> {
        let (to, answer) = oneshot::channel();
        let stop = self.send_release(to);
        let answer = answer.await.map_err(|_| DisconnectedError::Dropped)?;
        match stop {
            DaemonStop::Irrelevant => answer.map(drop),
            DaemonStop::Unseen(lost) => answer.map(drop).map_err(|_| lost.into()),
            DaemonStop::Seen => {
                answer?;
                // The release has succeeded, so it was sent before any `revoke` came on this
                // connection. If one has come since, the shutdown concerns these locks too. If none
                // has, the release stands: the stop that was seen may be that of another process of
                // the daemon (see `driver/stops.rs`).
                match self.handle.shared.with(|session, _| session.revoked_by_shutdown()) {
                    Some(lost) => Err(lost.into()),
                    None => Ok(()),
                }
            }
        }
    }

    /// Sends the release, whose answer goes to `to`. For locks that are lost, that answer is the
    /// loss, except in the case [`DaemonStop::Unseen`]: there it is the daemon's own reply.
    fn send_release(&self, to: oneshot::Sender<ReplyResult>) -> DaemonStop {
        let key = self.grant.key;
        let has_seen_stop = self.handle.stop_notice.is_seen();
        let has_noticed = has_seen_stop || self.has_shown_loss.load(Ordering::Relaxed);
        self.handle.shared.with(|session, now| {
            if !has_noticed && let Some(lost) = session.kept_at_stop(now, key) {
                session.release_kept(now, key, to);
                return DaemonStop::Unseen(lost);
            }
            session.release(now, key, Some(to));
            if has_seen_stop { DaemonStop::Seen } else { DaemonStop::Irrelevant }
        })
    }
}
