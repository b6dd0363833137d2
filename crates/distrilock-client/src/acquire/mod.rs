//! [`Acquire`]: the builder of an acquire, and the future that sends it and waits for the grant.
//!
//! Usually that is one request and one reply. Four cases add to it:
//!
//! | case | what the future does | where |
//! |---|---|---|
//! | the request was sent with the hello ("pipelined") | waits for that reply | `pipelined.rs` |
//! | requests marked `independent` form a cycle | repeats the request | `outwait_cycle` |
//! | the daemon is frozen | ends a limited wait by itself | `give_up` |
//! | a `distrilock run` around this program holds the lock | ends an endless wait | `give_up` |

mod cycle;
pub(crate) mod grant;
pub(crate) mod held;
#[doc(hidden)]
pub mod job;
pub(crate) mod outer_run;
mod pipelined;
mod wait_limit;
pub(crate) mod wanted;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;

use crate::cause::{RefusalCause, WithCause};
use crate::driver::shared::{Handle, Shared};
use crate::error::{AcquireError, DisconnectedError};
use crate::session::{GrantResult, StartError};
use crate::time::boottime::BootTime;
use cycle::Cycle;
use held::Held;
use wanted::{AcquireRequest, Wanted, wait_of};

use distrilock_protocol::limits::KICK_AFTER_MS_MAX;
use distrilock_protocol::v1::{Replace, Replacing, Wait};

type Acquired = Result<Held, WithCause<AcquireError>>;

/// The builder of an acquire. [`Client::lock`](crate::Client::lock) begins one for a name,
/// [`Client::locks`](crate::Client::locks) one for several.
///
/// ```
/// use std::time::Duration;
/// use distrilock_client::Client;
///
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let daemon = distrilock_testing::InProcess::start();
/// # let servers = daemon.servers();
/// let client = Client::connect(&servers).await?;
/// let held = client.lock("config").shared().wait_at_most(Duration::from_secs(60)).acquire().await?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
#[must_use = "nothing is requested before `acquire`"]
pub struct Acquire {
    handle: Arc<Handle>,
    wanted: Vec<Wanted>,
    wait: Wait,
    fence: bool,
    priority: i8,
    replace: Option<Replace>,
    sequence: Option<u64>,
    is_independent: bool,
}

impl Acquire {
    pub(crate) fn new(handle: Arc<Handle>, wanted: Vec<Wanted>) -> Self {
        Self {
            handle,
            wanted,
            wait: Wait::No,
            fence: false,
            priority: 0,
            replace: None,
            sequence: None,
            is_independent: false,
        }
    }

    /// Shares the lock with other shared holders. See [`Acquire`] for an example.
    pub fn shared(mut self) -> Self {
        self.wanted.iter_mut().for_each(|wanted| wanted.shared = true);
        self
    }

    /// Waits without limit until the lock is granted. Without this or
    /// [`wait_at_most`](Self::wait_at_most), the lock is tried once.
    ///
    /// ```
    /// use distrilock_client::Client;
    ///
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let daemon = distrilock_testing::InProcess::start();
    /// # let servers = daemon.servers();
    /// let client = Client::connect(&servers).await?;
    /// let held = client.lock("nightly").wait().acquire().await?;
    /// # Ok(()) }
    /// ```
    pub fn wait(mut self) -> Self {
        self.wait = Wait::NoLimit;
        self
    }

    /// Waits at most this long, then fails with [`AcquireError::Timeout`]. With zero, the lock is
    /// only tried, and the error is [`AcquireError::Busy`]. See [`Acquire`] for an example.
    pub fn wait_at_most(mut self, time: Duration) -> Self {
        self.wait = wait_of(time);
        self
    }

    /// Acquires one slot of a lock that has this many. All holders have to name the same number.
    ///
    /// ```
    /// use distrilock_client::Client;
    ///
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let scripted = distrilock_testing::scripted(r#"{"id":2,"ok":true,"lock":"gpu","slot":2,"taken":[2,3]}"#);
    /// # let servers = scripted.servers();
    /// let client = Client::connect(&servers).await?;
    /// let held = client.lock("gpu").slots(4).take(2).acquire().await?;
    /// assert_eq!(held.slots(), [2, 3]);
    /// # Ok(()) }
    /// ```
    pub fn slots(mut self, slots: u16) -> Self {
        self.wanted.iter_mut().for_each(|wanted| wanted.slots = Some(slots));
        self
    }

    /// Acquires this many of the slots. See [`slots`](Self::slots) for an example.
    pub fn take(mut self, take: u16) -> Self {
        self.wanted.iter_mut().for_each(|wanted| wanted.take = Some(take));
        self
    }

    /// Acquires this many slots or members of a pool, all at once. The settings of the name say how
    /// many it has. A name that is not a pool, or a request that it could never grant, fails with
    /// [`AcquireError::Mismatch`]; at a daemon up to 0.3, it fails with [`AcquireError::TooOld`].
    ///
    /// ```
    /// use distrilock_client::Client;
    ///
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let scripted = distrilock_testing::scripted(concat!(
    /// #     r#"{"id":2,"ok":true,"lock":"rig","mode":"pool","take":1,"members":"#,
    /// #     r#"[{"name":"rig2","labels":{"board":"rpi4","tty":"/dev/ttyUSB1"}}]}"#));
    /// # let servers = scripted.servers();
    /// let client = Client::connect(&servers).await?;
    /// let held = client.lock("rig").pool(1).matching("board", "rpi4").wait().acquire().await?;
    /// assert_eq!(held.members()[0].labels["tty"], "/dev/ttyUSB1");
    /// # Ok(()) }
    /// ```
    pub fn pool(mut self, take: u32) -> Self {
        self.wanted.iter_mut().for_each(|wanted| wanted.pool = Some(take));
        self
    }

    /// Acquires only members that have this label with this value; call it once for each label. See
    /// [`pool`](Self::pool) for an example.
    pub fn matching(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        let key = key.into();
        let value = value.into();
        self.wanted = self.wanted.into_iter().map(|wanted| wanted.matching(&key, &value)).collect();
        self
    }

    /// Acquires only members with one of these names; further calls add names. At a daemon of 0.4,
    /// this, [`except`](Self::except) and [`plus`](Self::plus) fail with [`AcquireError::TooOld`].
    ///
    /// ```
    /// use distrilock_client::Client;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let scripted = distrilock_testing::scripted(
    /// # r#"{"id":2,"ok":true,"lock":"rig","mode":"pool","members":[{"name":"b"},{"name":"d"}]}"#);
    /// # let servers = scripted.servers();
    /// let client = Client::connect(&servers).await?;
    /// let request = client.lock("rig").pool(1).among(["a", "b"]).plus(1).except(["c"]);
    /// let held = request.acquire().await?;
    /// assert_eq!(held.members()[0].name, "b");
    /// # Ok(()) }
    /// ```
    pub fn among(mut self, names: impl IntoIterator<Item = impl Into<String>>) -> Self {
        let names: Vec<String> = names.into_iter().map(Into::into).collect();
        self.wanted = self.wanted.into_iter().map(|wanted| wanted.among(&names)).collect();
        self
    }

    /// Acquires no member with one of these names. See [`among`](Self::among) for an example.
    pub fn except(mut self, names: impl IntoIterator<Item = impl Into<String>>) -> Self {
        let names: Vec<String> = names.into_iter().map(Into::into).collect();
        self.wanted = self.wanted.into_iter().map(|wanted| wanted.except(&names)).collect();
        self
    }

    /// Acquires this many further members of the pool, to which the following conditions apply: a
    /// board and a probe, say. The grant lists the members in that order. An acquire can have 8
    /// such kinds for each pool, including the first. See [`among`](Self::among) for an example.
    pub fn plus(mut self, take: u32) -> Self {
        self.wanted = self.wanted.into_iter().map(|wanted| wanted.plus(take)).collect();
        self
    }

    /// Asks for a fence with the grant: a per-name number that only increases (a fencing token).
    /// The guarded resource can refuse lower ones.
    ///
    /// ```
    /// use distrilock_client::Client;
    ///
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let scripted = distrilock_testing::scripted(r#"{"id":2,"ok":true,"lock":"ledger","fence":91}"#);
    /// # let servers = scripted.servers();
    /// let client = Client::connect(&servers).await?;
    /// let held = client.lock("ledger").fence().acquire().await?;
    /// assert_eq!(held.fence(), Some(91));
    /// # Ok(()) }
    /// ```
    pub fn fence(mut self) -> Self {
        self.fence = true;
        self
    }

    /// Sets the priority of the wait, from -100 to 100; the default is 0. Each step counts as ten
    /// minutes of waiting, so a higher one is served first. It never takes a lock from a holder.
    /// See [`replace`](Self::replace) for an example.
    pub fn priority(mut self, priority: i8) -> Self {
        self.priority = priority;
        self
    }

    /// Replaces older acquires of the lock, and lets newer ones replace this one. Only acquires of
    /// the same identity that called this method replace each other. The acquire has to wait. It
    /// replaces nobody if a `distrilock run` around this program holds one of the names, provided
    /// that the daemon has been told of that run.
    ///
    /// A replaced wait fails with [`AcquireError::Replaced`]. A replaced holder loses all locks of
    /// its client with [`LostError::Replaced`](crate::LostError::Replaced), and has
    /// [`stop_within`](crate::Builder::stop_within) to stop its work.
    ///
    /// ```
    /// use distrilock_client::{Client, Replace};
    ///
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let daemon = distrilock_testing::InProcess::start();
    /// # let servers = daemon.servers();
    /// let client = Client::connect(&servers).await?;
    /// let held = client.lock("deploy").priority(10).replace(Replace::Waiting).wait().acquire().await?;
    /// # Ok(()) }
    /// ```
    pub fn replace(mut self, whom: Replace) -> Self {
        self.replace = Some(whom);
        self
    }

    /// Says how new the work is, for example by its build number, up to 2^53-1. Once the lock has
    /// been granted with a higher number, through any daemon, the acquire fails with
    /// [`AcquireError::Replaced`]. With [`replace`](Self::replace), the number decides which
    /// acquire is older.
    ///
    /// ```
    /// use distrilock_client::{AcquireError, Client};
    ///
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let daemon = distrilock_testing::InProcess::start();
    /// # let servers = daemon.servers();
    /// let client = Client::connect(&servers).await?;
    /// client.lock("deploy").sequence(42).acquire().await?.release().await?;
    /// let late = client.lock("deploy").sequence(41).acquire().await;
    /// assert!(matches!(late, Err(AcquireError::Replaced { .. })));
    /// assert_eq!(client.sequence("deploy").await?.sequence, Some(42));
    /// client.reset_sequence("deploy").await?;
    /// client.lock("deploy").sequence(1).acquire().await?;
    /// # Ok(()) }
    /// ```
    pub fn sequence(mut self, number: u64) -> Self {
        self.sequence = Some(number);
        self
    }

    /// Says that the client's other locks belong to other tasks, which go on while this one waits.
    /// The daemon takes a client for one thread of work, so it sees cycles among such tasks. This
    /// acquire then fails with [`AcquireError::Deadlock`] only if the cycle lasts 10 s, or includes
    /// a `distrilock run` around this program. It has no effect together with
    /// [`replace`](Self::replace).
    ///
    /// ```
    /// use distrilock_client::Client;
    ///
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let daemon = distrilock_testing::InProcess::start();
    /// # let servers = daemon.servers();
    /// let client = Client::connect(&servers).await?;
    /// let task = tokio::spawn(client.lock("order-1234").independent().wait().acquire());
    /// task.await??.release().await?;
    /// # Ok(()) }
    /// ```
    pub fn independent(mut self) -> Self {
        self.is_independent = true;
        self
    }

    /// Acquires the locks, all or none.
    ///
    /// # Errors
    /// Why the locks were not acquired. After [`AcquireError::Disconnected`], connect again: the
    /// client never does so on its own, since a new connection holds nothing.
    ///
    /// If the daemon is frozen, a limited wait fails with [`AcquireError::Timeout`] within two
    /// seconds of its limit. That does not end the connection or its other locks. A try waits for
    /// the daemon's answer as long as the connection lasts. A wait without limit for a lock that a
    /// `distrilock run` around this program holds fails with [`AcquireError::Deadlock`], and a
    /// limited one with [`AcquireError::Timeout`]. The latter comes before the limit only if the
    /// daemon knows of that run.
    ///
    /// # Cancel safety
    /// Dropping the future ends the wait, and releases a grant that is on its way: no lock is left
    /// behind. Until the daemon has confirmed that, another acquire of the same name on this client
    /// waits for it.
    ///
    /// ```
    /// use std::time::Duration;
    /// use distrilock_client::Client;
    ///
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let daemon = distrilock_testing::InProcess::start();
    /// # let servers = daemon.servers();
    /// let (one, other) = (Client::connect(&servers).await?, Client::connect(&servers).await?);
    /// let held = one.lock("nightly").acquire().await?;
    /// tokio::select! {
    ///     held = other.lock("nightly").wait().acquire() => println!("held: {held:?}"),
    ///     () = tokio::time::sleep(Duration::from_millis(10)) => println!("something else came first"),
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn acquire(self) -> Result<Held, AcquireError> {
        self.acquire_with_cause().await.map_err(|failure| failure.error)
    }

    /// Like [`acquire`](Self::acquire), for the command, which decides by the cause of a refusal.
    #[doc(hidden)]
    pub async fn acquire_with_cause(self) -> Result<Held, WithCause<AcquireError>> {
        let replacing = self.replacing();
        let asked = AcquireRequest::new(&self.wanted, self.wait, self.fence)?
            .queued(self.priority, replacing)?
            .numbered(self.sequence)?;
        tokio::select! {
            biased;
            answer = self.obtain(&asked) => answer.map_err(|WithCause { error, cause }| {
                WithCause { error: self.timeout_if_held_around(asked.explain(error), cause), cause }
            }),
            error = self.give_up(&asked), if self.handle.checks_waits => Err(error.into()),
        }
    }

    /// Ends only if the client has to give the wait up without an answer of the daemon.
    async fn give_up(&self, asked: &AcquireRequest) -> AcquireError {
        let shared = &self.handle.shared;
        match self.wait {
            Wait::No => std::future::pending().await,
            Wait::Millis(millis) => wait_limit::exceeded(shared, Duration::from_millis(millis)).await,
            // The daemon knows all runs around this program, and refuses such a wait itself.
            Wait::NoLimit if self.handle.knows_jobs && !outer_run::lacks_key() => std::future::pending().await,
            Wait::NoLimit => outer_run::in_the_way(shared, asked).await,
        }
    }

    /// Whom the request replaces, and how long it needs to stop if it is replaced itself. That time
    /// is cut to the longest that a daemon accepts.
    fn replacing(&self) -> Option<Replacing> {
        let whom = self.replace?;
        if self.would_replace_own_job() {
            return None;
        }
        let stop_ms = self.handle.shared.with(|session, _| session.stop_within()).as_millis();
        Some(Replacing { whom, stop_ms: u32::try_from(stop_ms).unwrap_or(u32::MAX).min(KICK_AFTER_MS_MAX) })
    }

    /// Whether a run around this program holds one of the names. Replacing that run would end this
    /// program too. The daemon can prevent that only if the run is one of its own sessions.
    ///
    /// The environment alone does not show that the run waits for this program, so this also needs
    /// `Handle::is_enclosed`. It therefore finds nothing if the daemon or the runs lack the op
    /// `job`. Without `checks_waits`, the caller is the command, which makes this check itself.
    fn would_replace_own_job(&self) -> bool {
        let names = self.wanted.iter().map(|wanted| wanted.name.as_str());
        self.handle.checks_waits && self.handle.is_enclosed && outer_run::holds_any(names)
    }

    /// If a run around this program holds the lock, a daemon that knows of that run refuses the
    /// wait as a deadlock. At an older daemon, a limited wait would time out. This turns the first
    /// error into the second, so that the program sees the same at both. The command, which has no
    /// `checks_waits`, gets the refusal as it is.
    fn timeout_if_held_around(&self, error: AcquireError, cause: Option<RefusalCause>) -> AcquireError {
        let is_limited = self.handle.checks_waits && matches!(self.wait, Wait::Millis(_));
        match error {
            AcquireError::Deadlock { message, lock } if is_limited && cause == Some(RefusalCause::HeldAround) => {
                AcquireError::Timeout { message, lock }
            }
            error => error,
        }
    }

    /// Sends the request, unless it has gone out with the hello, and returns the answer.
    async fn obtain(&self, asked: &AcquireRequest) -> Acquired {
        let began = BootTime::now();
        let answer = match self.handle.take_pipelined() {
            None => self.request(asked).await,
            Some(pipelined) => match Box::pin(self.adopt(asked, pipelined)).await {
                Some(answer) => answer,
                None => self.request_again(asked, began).await,
            },
        };
        // Only a request that the program has marked as `independent` is repeated. One with
        // `replace` is not, since it might then replace a newer one.
        if !self.is_independent || self.replace.is_some() {
            return answer;
        }
        self.outwait_cycle(asked, began, answer).await
    }

    /// Repeats the request while its `answer` is a refusal for a [`Cycle`] that may end by itself.
    /// Returns the last answer.
    async fn outwait_cycle(&self, asked: &AcquireRequest, began: BootTime, mut answer: Acquired) -> Acquired {
        let shared = &self.handle.shared;
        let mut cycle = None;
        // A cycle through a run around this program never ends by itself.
        while let Err(WithCause { error: AcquireError::Deadlock { message, lock }, cause }) = &answer
            && !matches!(cause, Some(RefusalCause::HeldAround | RefusalCause::CycleThroughJob))
        {
            let cycle = cycle.get_or_insert_with(|| Cycle::new(shared));
            if Box::pin(cycle.has_lasted(&self.handle)).await {
                break;
            }
            let left = self.limit().map(|limit| limit.saturating_sub(BootTime::now().saturating_since(began)));
            if left == Some(Duration::ZERO) {
                let message = format!("the lock was not granted in time: {message}");
                return Err(AcquireError::Timeout { message, lock: lock.clone() }.into());
            }
            cycle.pause(shared, left).await;
            answer = self.request_again(asked, began).await;
        }
        answer
    }

    fn limit(&self) -> Option<Duration> {
        if let Wait::Millis(millis) = self.wait { Some(Duration::from_millis(millis)) } else { None }
    }

    async fn await_grant(&self, asked: &AcquireRequest, answer: oneshot::Receiver<GrantResult>) -> Acquired {
        let grant = answer.await.unwrap_or(Err(AcquireError::Disconnected(DisconnectedError::Dropped).into()))?;
        // `Held` reads and writes no stamp (the record of the last run) under these names; see
        // `Wanted::resource`. The command, which is the only one without `checks_waits`, needs
        // stamps under all its names: `distrilock hold` notes in them whether a holder has ended
        // properly (src/cli/verbs/hold/succession.rs).
        let resources = if self.handle.checks_waits { asked.resources() } else { Vec::new() };
        Ok(Held::new(grant, Arc::clone(&self.handle), resources)?)
    }

    /// Sends the request with what is left of a wait that `began` then.
    async fn request_again(&self, asked: &AcquireRequest, began: BootTime) -> Acquired {
        let remaining = asked.after(BootTime::now().saturating_since(began));
        self.request(&remaining).await
    }

    /// Sends the request once. If one of its names is still being released, it waits for that.
    /// Even a try does, and that time is not deducted from the wait that the daemon is asked for.
    async fn request(&self, asked: &AcquireRequest) -> Acquired {
        let shared = &self.handle.shared;
        loop {
            let freed = shared.freed.notified();
            let mut freed = std::pin::pin!(freed);
            // Subscribe before trying, so that the end of that release is not missed.
            freed.as_mut().enable();
            let (to, answer) = oneshot::channel();
            match shared.with(|session, now| session.acquire(now, asked, to)) {
                Ok(id) => {
                    let _waiting = Waiting { shared: Arc::clone(shared), id };
                    return self.await_grant(asked, answer).await;
                }
                Err(StartError::Refused(error)) => return Err(error.into()),
                Err(StartError::Leaving) => freed.await,
            }
        }
    }
}

/// An acquire that waits for its reply. Dropping it abandons the acquire; after the reply, that
/// does nothing.
struct Waiting {
    shared: Arc<Shared>,
    id: u64,
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.shared.with(|session, now| session.abandon(now, self.id));
    }
}
