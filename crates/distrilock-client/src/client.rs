//! A connection to a daemon, and what can be asked of it.

use std::os::fd::{AsFd, BorrowedFd};
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;
use std::time::Duration;

use serde::de::DeserializeOwned;

use crate::acquire::Acquire;
use crate::acquire::job::OwnKey;
use crate::acquire::wanted::Wanted;
use crate::cause::WithCause;
use crate::connect::address::Server;
use crate::connect::redial::Redial;
use crate::driver::shared::{Handle, Shared};
use crate::error::{DisconnectedError, LostError, RequestError};
use crate::ops::kick::KickOutcome;
use crate::ops::watch::Watch;
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{Done, Drained, Introduction, JobKey, Kicked, Op, Peeked, RequestObject, Text, Welcome};

/// A connection to a daemon: one session. Cheap to clone; the clones share it. It is closed when
/// the last clone is dropped, and every [`Held`](crate::Held), [`Acquire`] and [`Watch`] of it.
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
/// let other = client.clone();
/// tokio::spawn(async move { other.ping().await }).await??;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct Client {
    pub(crate) handle: Arc<Handle>,
    pub(crate) info: Arc<ConnectionInfo>,
}

// Programs may use a client inside `catch_unwind`.
const _: () = {
    const fn is_unwind_safe<T: UnwindSafe + RefUnwindSafe>() {}
    is_unwind_safe::<Client>();
};

/// What is known of a connection once its hello is answered. It never changes.
#[derive(Debug)]
pub(crate) struct ConnectionInfo {
    pub(crate) server: Server,
    pub(crate) welcome: Welcome,
    /// See [`Client::lock_delay`].
    pub(crate) lock_delay: Option<Duration>,
    /// See [`Client::is_token_unused`].
    pub(crate) is_token_unused: bool,
    /// The key of this session's job, if it is a run that encloses other sessions.
    pub(crate) key: Option<OwnKey>,
    pub(crate) redial: Redial,
}

impl Client {
    pub(crate) fn new(handle: Arc<Handle>, info: ConnectionInfo) -> Self {
        Self { handle, info: Arc::new(info) }
    }

    /// The connection itself, for a program that passes it on: the daemon keeps the locks as long
    /// as any process has it open. Reading from it or writing to it breaks the client, and dropping
    /// the client ends it for all of them. If the client will be gone before the last of those
    /// processes, nobody says bye at the end, so connect
    /// [`without_lock_delay`](crate::Builder::without_lock_delay).
    ///
    /// ```
    /// use std::os::fd::AsRawFd;
    /// use distrilock_client::Client;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let daemon = distrilock_testing::InProcess::start();
    /// # let servers = daemon.servers();
    /// let client = Client::connect(&servers).await?;
    /// assert!(client.connection().as_raw_fd() > 2);
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn connection(&self) -> BorrowedFd<'_> {
        self.shared().connection.as_fd()
    }

    /// Whether every request has been answered, including abandoned ones, and every lock that was
    /// granted to an abandoned request has been released. Wait for this before you pass the
    /// [`connection`](Self::connection) on: the next answer then belongs to whoever asks next.
    ///
    /// ```
    /// use distrilock_client::Client;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let daemon = distrilock_testing::InProcess::start();
    /// # let servers = daemon.servers();
    /// let client = Client::connect(&servers).await?;
    /// drop(client.lock("nightly").acquire().await?);
    /// assert!(!client.is_settled(), "the release has not even been sent");
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.shared().with(|session, _| session.is_settled())
    }

    /// For the command: whether it is harmless to put a fence into `DISTRILOCK_TOKEN`, which an
    /// older client would present as its credential. It is harmless if the daemon accepts no
    /// tokens, and the connection does not cross a network in the clear: such a client would refuse
    /// to send a token there, and fail.
    #[doc(hidden)]
    #[must_use]
    pub fn is_token_unused(&self) -> bool {
        self.info.is_token_unused
    }

    /// The value of `DISTRILOCK_JOB` for the command of a run that holds locks through this client.
    /// `None` if the daemon has given no key, or the client was not built with
    /// `Builder::enclosing`. Not part of the library's interface.
    #[doc(hidden)]
    #[must_use]
    pub fn job_variable(&self) -> Option<String> {
        self.info.key.as_ref()?.variable()
    }

    /// The key in [`Self::job_variable`]. Not part of the library's interface.
    #[doc(hidden)]
    #[must_use]
    pub fn job_key(&self) -> Option<JobKey> {
        JobKey::parse(self.job_variable()?.split(':').next()?)
    }

    /// Whether the daemon can tell which runs around this process are in a request's way. Not part
    /// of the library's interface.
    #[doc(hidden)]
    #[must_use]
    pub fn knows_outer_runs(&self) -> bool {
        self.handle.knows_jobs && !crate::acquire::outer_run::lacks_key()
    }

    /// The silence that `--silence-max` or `client.toml` names, whether or not the daemon allows
    /// it. Not part of the library's interface.
    #[doc(hidden)]
    #[must_use]
    pub fn silence_to_outlast(&self) -> Option<Duration> {
        self.shared().with(|session, _| session.outlasts())
    }

    fn shared(&self) -> &Arc<Shared> {
        &self.handle.shared
    }

    /// The server that answered.
    ///
    /// ```
    /// use distrilock_client::Client;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let daemon = distrilock_testing::InProcess::start();
    /// # let servers = daemon.servers();
    /// let client = Client::connect(&servers).await?;
    /// assert_eq!(client.server(), &servers[0]);
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn server(&self) -> &Server {
        &self.info.server
    }

    /// What the daemon said of itself and of this session.
    ///
    /// ```
    /// use distrilock_client::Client;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let daemon = distrilock_testing::InProcess::start();
    /// # let servers = daemon.servers();
    /// let client = Client::connect(&servers).await?;
    /// assert_eq!(client.welcome().version, 1);
    /// assert_eq!(client.welcome().directory, "local");
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn welcome(&self) -> &Welcome {
        &self.info.welcome
    }

    /// How long this program may take to stop its work once a lock is lost: what the program asked
    /// for, or what was fitted to the daemon. See
    /// [`Builder::stop_within_between`](crate::Builder::stop_within_between) for an example.
    #[must_use]
    pub fn stop_within(&self) -> Duration {
        self.shared().with(|session, _| session.stop_within())
    }

    /// The longest time for which the daemon keeps a lock closed while its last holder may still
    /// work. `None` if it has no lock delay, or is too old for that. See
    /// [`Builder::without_lock_delay`](crate::Builder::without_lock_delay) for an example.
    #[must_use]
    pub fn lock_delay(&self) -> Option<Duration> {
        self.info.lock_delay
    }

    /// Why the connection has ended; None if it has not.
    ///
    /// ```
    /// use distrilock_client::Client;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let daemon = distrilock_testing::InProcess::start();
    /// # let servers = daemon.servers();
    /// let client = Client::connect(&servers).await?;
    /// assert_eq!(client.ended(), None);
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn ended(&self) -> Option<DisconnectedError> {
        self.shared().with(|session, _| session.ended().cloned())
    }

    /// Why the daemon has revoked this session, if it has. The daemon says that before it refuses
    /// the session's waiting requests.
    #[doc(hidden)]
    #[must_use]
    pub fn revocation(&self) -> Option<LostError> {
        self.shared().with(|session, _| session.revocation())
    }

    /// Begins to acquire a lock; see [`Acquire`].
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
    /// # Ok(()) }
    /// ```
    pub fn lock(&self, name: impl Into<String>) -> Acquire {
        Acquire::new(Arc::clone(&self.handle), vec![Wanted::new(name)])
    }

    /// Begins to acquire several locks, all or none. They are acquired in the order of their names,
    /// so that clients that want the same locks never deadlock.
    ///
    /// ```
    /// use distrilock_client::Client;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let scripted = distrilock_testing::scripted(r#"{"id":2,"ok":true,"locks":[{"lock":"a"},{"lock":"b"}]}"#);
    /// # let servers = scripted.servers();
    /// let client = Client::connect(&servers).await?;
    /// let held = client.locks(["a", "b"]).wait().acquire().await?;
    /// assert_eq!(held.names().count(), 2);
    /// # Ok(()) }
    /// ```
    pub fn locks<I>(&self, locks: I) -> Acquire
    where
        I: IntoIterator,
        I::Item: Into<Wanted>,
    {
        Acquire::new(Arc::clone(&self.handle), locks.into_iter().map(Into::into).collect())
    }

    /// Tells the daemon that this session takes `lock` only as a second name of `of`, as the
    /// command does for a path through a link. This only affects lists and the history. The reply
    /// is dropped: a daemon that does not know the op lists both names.
    #[doc(hidden)]
    pub fn alias(&self, lock: &LockName, of: &LockName) {
        let alias = Op::Alias { lock: lock.clone(), of: of.clone() };
        drop(self.shared().with(|session, now| session.ask(now, &RequestObject::from(&alias))));
    }

    /// Sends a request, and parses its reply. A reply that does not parse ends the session.
    pub(crate) async fn ask<T: DeserializeOwned>(&self, request: &RequestObject<'_>) -> Result<T, RequestError> {
        Ok(self.ask_with_cause(request).await?)
    }

    pub(crate) async fn ask_with_cause<T: DeserializeOwned>(
        &self,
        request: &RequestObject<'_>,
    ) -> Result<T, WithCause<RequestError>> {
        let reply = self.shared().with(|session, now| session.ask_with_cause(now, request));
        let text = reply.await.map_err(|_| RequestError::from(DisconnectedError::Dropped))??;
        serde_json::from_slice(&text).map_err(|error| self.garbage(error.to_string()).into())
    }

    /// Ends the connection: after one message that makes no sense, none can be relied on.
    pub(crate) fn garbage(&self, what: String) -> RequestError {
        self.shared().with(move |session, _| {
            let why = DisconnectedError::Garbage { what: session.mask.apply(&what) };
            session.end(&why);
            why.into()
        })
    }

    /// Asks whether a lock is held, through any daemon. Only holders at this daemon are listed;
    /// [`peek_everywhere`](Self::peek_everywhere) adds the others.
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
    /// let client = Client::builder().name("backup@db1").connect(&servers).await?;
    /// assert!(!client.peek("nightly").await?.locked);
    /// let held = client.lock("nightly").acquire().await?;
    /// let peeked = client.peek("nightly").await?;
    /// assert!(peeked.locked && !peeked.contender);
    /// let holder = &peeked.holders[0];
    /// assert_eq!(holder.session, client.welcome().session);
    /// assert_eq!(holder.introduction.name.as_deref(), Some("backup@db1"));
    /// assert_eq!(holder.mode, "exclusive");
    /// # Ok(()) }
    /// ```
    pub async fn peek(&self, name: &str) -> Result<Peeked, RequestError> {
        let lock = LockName::parse(name.as_bytes())?;
        self.ask(&RequestObject::from(&Op::Peek { lock, all: false })).await
    }

    /// Asks who holds a lock, and looks at what the other daemons of the lock directory show:
    /// holders there have a [`node`](distrilock_protocol::v1::SessionInfo::node). This can take as
    /// long as the daemon reads that, 1.5 s at most. A daemon that is too old for that is asked
    /// like [`peek`](Self::peek).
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
    /// let held = client.lock("nightly").acquire().await?;
    /// let peeked = client.peek_everywhere("nightly").await?;
    /// assert_eq!(peeked.holders[0].node, None, "it is held through the daemon that was asked");
    /// # Ok(()) }
    /// ```
    pub async fn peek_everywhere(&self, name: &str) -> Result<Peeked, RequestError> {
        Ok(self.peek_with_delay(name, true).await?.inner)
    }

    /// Asks whether this session holds a lock and the lock is still real. With a
    /// [`Held`](crate::Held), use [`Held::verify`](crate::Held::verify).
    ///
    /// # Errors
    /// [`RequestError::Refused`] with the word `not_held` or `lost` if it does not; see
    /// [`RequestError`] for an example.
    pub async fn verify(&self, name: &str) -> Result<(), RequestError> {
        let lock = LockName::parse(name.as_bytes())?;
        let Done {} = self.ask(&RequestObject::from(&Op::Verify(lock))).await?;
        Ok(())
    }

    /// Watches all locks of the daemon: those that have been held or waited for longer than a
    /// second, and how that changes, once a second at most. A connection watches once: a second
    /// call restarts it. See [`Watch`] for an example.
    ///
    /// # Errors
    /// If the daemon refuses, for example because it is too old or too many watch, or the
    /// connection has ended.
    pub async fn watch(&self) -> Result<Watch, RequestError> {
        self.start_watch(&Op::Watch { all: false }).await
    }

    /// Watches the locks of all daemons of the lock directory; see [`Watch`] for an example.
    ///
    /// # Errors
    /// As for [`watch`](Self::watch).
    pub async fn watch_everywhere(&self) -> Result<Watch, RequestError> {
        self.start_watch(&Op::Watch { all: true }).await
    }

    async fn start_watch(&self, op: &Op) -> Result<Watch, RequestError> {
        let (share, reply) = self.shared().with(|session, now| session.start_watch(now, op));
        reply.await.map_err(|_| DisconnectedError::Dropped)??;
        Ok(Watch::new(Arc::clone(&self.handle), share))
    }

    /// Ends another session of the daemon, after telling it: its locks are free when it has
    /// stopped, or after this time.
    ///
    /// # Errors
    /// [`RequestError::Refused`] with the word `denied` if this session may not do that, and with
    /// `no_session` if there is none.
    ///
    /// ```
    /// use std::time::Duration;
    /// use distrilock_client::{Client, LostError};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let daemon = distrilock_testing::InProcess::start();
    /// # let servers = daemon.servers();
    /// let (holder, admin) = (Client::connect(&servers).await?, Client::connect(&servers).await?);
    /// let held = holder.lock("nightly").acquire().await?;
    /// let ten = Duration::from_secs(10);
    /// let kicked = admin.kick(&holder.welcome().session, "hangs since noon", ten).await?;
    /// assert_eq!(kicked.sessions, [holder.welcome().session.as_str()]);
    /// assert!(matches!(held.lost().await, LostError::Revoked { reason, .. } if reason == "hangs since noon"));
    /// # Ok(()) }
    /// ```
    pub async fn kick(&self, session: &str, reason: &str, after: Duration) -> Result<Kicked, RequestError> {
        Ok(self.kick_with(session, reason, Some(after)).await?.told)
    }

    /// Like [`kick`](Self::kick), and says whether work may overlap. Without a time, the locks stay
    /// closed until the holder has stopped or its own deadline and stop time are over. A daemon
    /// that is too old for that waits 10 s.
    ///
    /// # Errors
    /// As for [`kick`](Self::kick).
    ///
    /// ```
    /// use distrilock_client::Client;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let daemon = distrilock_testing::InProcess::start();
    /// # let servers = daemon.servers();
    /// let (holder, admin) = (Client::connect(&servers).await?, Client::connect(&servers).await?);
    /// let held = holder.lock("nightly").acquire().await?;
    /// let outcome = admin.kick_with(&holder.welcome().session, "hangs since noon", None).await?;
    /// assert!(!outcome.may_overlap && outcome.free_within >= holder.stop_within());
    /// # Ok(()) }
    /// ```
    pub async fn kick_with(
        &self,
        session: &str,
        reason: &str,
        after: Option<Duration>,
    ) -> Result<KickOutcome, RequestError> {
        let session = Some(Text::from(session));
        self.ask(&RequestObject { session, ..kick_request(reason, after) }).await.map(KickOutcome::new)
    }

    /// Ends the sessions that hold a lock through this daemon; see [`kick`](Self::kick) for an
    /// example.
    ///
    /// # Errors
    /// As for [`kick`](Self::kick); `not_held` if nobody holds the lock through this daemon.
    pub async fn kick_holders(&self, name: &str, reason: &str, after: Duration) -> Result<Kicked, RequestError> {
        Ok(self.kick_holders_with(name, reason, Some(after)).await?.told)
    }

    /// Ends the sessions that hold a lock through this daemon; see [`kick_with`](Self::kick_with)
    /// for the time, and for an example.
    ///
    /// # Errors
    /// As for [`kick_holders`](Self::kick_holders).
    pub async fn kick_holders_with(
        &self,
        name: &str,
        reason: &str,
        after: Option<Duration>,
    ) -> Result<KickOutcome, RequestError> {
        let lock = LockName::parse(name.as_bytes())?;
        let request = RequestObject { lock: Some(lock.as_str().into()), ..kick_request(reason, after) };
        self.ask(&request).await.map(KickOutcome::new)
    }

    /// Ends the session that has a member of a pool through this daemon; see
    /// [`kick_with`](Self::kick_with) for the time, and for an example.
    ///
    /// # Errors
    /// As for [`kick_holders`](Self::kick_holders); `bad_request` at a daemon up to 0.4.
    pub async fn kick_member(
        &self,
        pool: &str,
        member: &str,
        reason: &str,
        after: Option<Duration>,
    ) -> Result<KickOutcome, RequestError> {
        let pool = LockName::parse(pool.as_bytes())?;
        let lock = Some(pool.as_str().into());
        let member = Some(member.into());
        self.ask(&RequestObject { lock, member, ..kick_request(reason, after) }).await.map(KickOutcome::new)
    }

    /// Makes the daemon grant nothing new, so that it can be stopped without harm once nothing is
    /// held any more; or, with `end`, grant again. Returns how many locks are held.
    ///
    /// # Errors
    /// [`RequestError::Refused`] with the word `denied` if this session may not do that.
    ///
    /// ```
    /// use distrilock_client::{AcquireError, Client};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let daemon = distrilock_testing::InProcess::start();
    /// # let servers = daemon.servers();
    /// let client = Client::connect(&servers).await?;
    /// assert_eq!(client.drain(false).await?.locks, 0);
    /// assert!(matches!(client.lock("nightly").acquire().await, Err(AcquireError::Closing { .. })));
    /// client.drain(true).await?;
    /// client.lock("nightly").acquire().await?;
    /// # Ok(()) }
    /// ```
    pub async fn drain(&self, end: bool) -> Result<Drained, RequestError> {
        self.ask(&RequestObject::from(&Op::Drain { end })).await
    }

    /// Returns what [`drain`](Self::drain) does, but changes nothing.
    ///
    /// # Errors
    /// A daemon up to release 0.7 refuses this as a bad request.
    #[doc(hidden)]
    pub async fn drain_summary(&self) -> Result<Drained, RequestError> {
        self.ask(&RequestObject::from(&Op::DrainSummary)).await
    }

    /// Gives up, for good, every right but to keep, verify and release what this session holds, and
    /// to record and report runs under those locks. Do that before programs that you do not trust
    /// inherit the [`connection`](Self::connection).
    ///
    /// # Errors
    /// [`RequestError::Refused`] with the word `unknown_op` if the daemon is too old for that.
    ///
    /// ```
    /// use distrilock_client::{AcquireError, Client};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let daemon = distrilock_testing::InProcess::start();
    /// # let servers = daemon.servers();
    /// let client = Client::connect(&servers).await?;
    /// let held = client.lock("nightly").acquire().await?;
    /// client.restrict().await?;
    /// assert!(matches!(client.lock("weekly").acquire().await, Err(AcquireError::Denied { .. })));
    /// held.release().await?;
    /// # Ok(()) }
    /// ```
    pub async fn restrict(&self) -> Result<(), RequestError> {
        self.ask::<serde::de::IgnoredAny>(&RequestObject::from(&Op::Restrict)).await.map(drop)
    }

    /// For the command: says that the work has been killed, and has not ended yet. A replaced
    /// holder then keeps its locks for longer (docs/reference/protocol.md, "stopping"). Not part of
    /// the library's interface.
    ///
    /// # Errors
    /// If the session has ended, or the daemon is too old to know the request.
    #[doc(hidden)]
    pub async fn still_stopping(&self) -> Result<(), RequestError> {
        self.ask::<serde::de::IgnoredAny>(&RequestObject::from(&Op::Stopping)).await.map(drop)
    }

    /// For the command: asks whether the session still has all its locks. Unlike
    /// [`Held::verify`](crate::Held::verify), it asks even after a revocation. Not part of the
    /// library's interface.
    ///
    /// # Errors
    /// If the daemon does not confirm one of them.
    #[doc(hidden)]
    pub async fn verify_all(&self) -> Result<(), RequestError> {
        let answers: Vec<_> = self.shared().with(|session, now| {
            let names = session.grants().into_iter().flat_map(|(_, names)| names);
            names.map(|name| session.ask(now, &RequestObject::from(&Op::Verify(name)))).collect()
        });
        for answer in answers {
            answer.await.map_err(|_| DisconnectedError::Dropped)??;
        }
        Ok(())
    }

    /// Asks whether the daemon answers.
    ///
    /// # Errors
    /// If it does not.
    ///
    /// ```
    /// use distrilock_client::Client;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let daemon = distrilock_testing::InProcess::start();
    /// # let servers = daemon.servers();
    /// Client::connect(&servers).await?.ping().await?;
    /// # Ok(()) }
    /// ```
    pub async fn ping(&self) -> Result<(), RequestError> {
        let Done {} = self.ask(&RequestObject::from(&Op::Ping)).await?;
        Ok(())
    }

    /// Introduces the session again: replaces what others see of it in [`peek`](Self::peek) and
    /// [`list`](Self::list).
    ///
    /// # Errors
    /// If the daemon refuses it: see the limits in docs/reference/protocol.md, section 7.
    ///
    /// ```
    /// use distrilock_client::{Client, Introduction};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let daemon = distrilock_testing::InProcess::start();
    /// # let servers = daemon.servers();
    /// let client = Client::connect(&servers).await?;
    /// let introduction = Introduction { note: Some("second half".into()), ..Default::default() };
    /// client.hello(&introduction).await?;
    /// # Ok(()) }
    /// ```
    pub async fn hello(&self, introduction: &Introduction) -> Result<Welcome, RequestError> {
        self.ask(&RequestObject::hello(introduction)).await
    }

    /// Releases everything, waits until that is done, and closes the connection. Every
    /// [`Held`](crate::Held) of it counts as lost as soon as this is called; see
    /// [`LostError`](crate::LostError) for an example.
    ///
    /// # Errors
    /// If the connection ends before the daemon has confirmed it. The daemon releases everything
    /// even then, at the latest after its lock delay.
    pub async fn bye(&self) -> Result<(), RequestError> {
        let reply = self.shared().with(|session, now| session.bye(now));
        reply.await.map_err(|_| DisconnectedError::Dropped)??;
        Ok(())
    }
}

fn kick_request(reason: &str, after: Option<Duration>) -> RequestObject<'_> {
    let after_ms = after.map(|after| u64::try_from(after.as_millis()).unwrap_or(u64::MAX));
    RequestObject { reason: Some(Text::from(reason)), after_ms, ..RequestObject::new("kick") }
}
