//! [`Builder`]: the settings of a connection, and connecting itself. It tries one server after
//! another until one answers the hello, and fits the client's times to those of that daemon.

pub(crate) mod address;
pub(crate) mod first_acquire;
#[doc(hidden)]
pub mod host_names;
mod own_delay;
#[doc(hidden)]
pub mod own_socket;
pub(crate) mod redial;

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
#[cfg(feature = "tls")]
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use nix::sys::socket::{SockaddrStorage, getpeername, getsockname};
use nix::unistd::Uid;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::acquire::job::{HoldsUntil, OwnKey, enclosing_keys};
use crate::acquire::wanted::AcquireRequest;
use crate::client::{Client, ConnectionInfo};
use crate::config::{ConfigError, Sources, token_in};
use crate::driver::drive;
use crate::driver::shared::{Handle, Pipelined, Shared};
use crate::driver::stops::StopNotice;
use crate::error::{AttemptError, ConnectError, DisconnectedError, RequestError, ServerError};
use crate::link::Link;
use crate::names;
use crate::time::alarm::Alarm;
use crate::time::timing::{DaemonTimes, HEARTBEAT_MIN, SILENCE_MIN, StopTime, Timing};
#[cfg(feature = "tls")]
use crate::tls::TlsFiles;
use address::Server;
use distrilock_protocol::limits::{
    FRAME_BYTES_MAX, HELLO_COMMAND_BYTES_MAX, HELLO_HOST_BYTES_MAX, HELLO_USER_BYTES_MAX,
};
use distrilock_protocol::v1::{HelloReply, Introduction, Job, Op, RequestObject, Token, VERSION};
use host_names::to_announce;
use redial::Redial;

/// How long one server has to answer.
const CONNECT_WITHIN: Duration = Duration::from_secs(10);

/// What this process says of itself: its host, its id, its command line and its user, as far as the
/// system knows them, each shortened to what a daemon takes.
///
/// ```
/// let introduction = distrilock_client::introduction_of_this_process();
/// assert_eq!(introduction.pid, Some(std::process::id()));
/// assert!(introduction.command.is_some());
/// ```
#[must_use]
pub fn introduction_of_this_process() -> Introduction {
    let words: Vec<String> = std::env::args_os().map(|word| word.to_string_lossy().into_owned()).collect();
    let host = nix::unistd::gethostname().ok().map(|host| host.to_string_lossy().into_owned());
    let user = names::user_of(Uid::effective().as_raw()).ok().flatten().map(|user| user.name);
    Introduction {
        host: host.map(|host| fitting(&host, HELLO_HOST_BYTES_MAX)),
        pid: Some(std::process::id()),
        command: Some(fitting(&words.join(" "), HELLO_COMMAND_BYTES_MAX)),
        user: user.map(|user| fitting(&user, HELLO_USER_BYTES_MAX)),
        ..Introduction::default()
    }
}

/// How to connect; [`Client::builder`] begins one.
///
/// ```
/// use std::time::Duration;
/// use distrilock_client::Client;
///
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let daemon = distrilock_testing::InProcess::start();
/// # let servers = daemon.servers();
/// let client = Client::builder()
///     .name("backup@db1")
///     .connect_within(Duration::from_secs(3))
///     .stop_within(Duration::from_secs(5))
///     .connect(&servers)
///     .await?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
#[must_use = "nothing is connected before `connect`"]
pub struct Builder {
    introduction: Introduction,
    connect_within: Duration,
    connect_within_in_all: Option<Duration>,
    timing: Timing,
    /// Whether the program has chosen the silence, so that `client.toml` does not.
    has_own_silence: bool,
    token: Option<Token>,
    token_in_clear: bool,
    asks_for_lock_delay: bool,
    /// See [`Builder::without_wait_checks`].
    checks_waits: bool,
    /// Set if the session is that of a run; see [`Builder::enclosing`].
    holds_until: Option<HoldsUntil>,
    /// The acquire that goes out with the hello, and when its wait began.
    pub(crate) first_acquire: Option<(AcquireRequest, Instant)>,
    #[cfg(feature = "tls")]
    tls: TlsFiles,
}

impl Default for Builder {
    fn default() -> Self {
        Self {
            introduction: Introduction::default(),
            connect_within: CONNECT_WITHIN,
            connect_within_in_all: None,
            timing: Timing::default(),
            has_own_silence: false,
            token: None,
            token_in_clear: false,
            asks_for_lock_delay: true,
            checks_waits: true,
            holds_until: None,
            first_acquire: None,
            #[cfg(feature = "tls")]
            tls: TlsFiles::default(),
        }
    }
}

impl Client {
    /// Connects to the first of the servers that answers, with the default settings. It has to run
    /// in a tokio runtime with I/O and time enabled.
    ///
    /// # Errors
    /// Each server that was tried, and why it does not serve this client.
    ///
    /// See [`Client`] for an example.
    pub async fn connect(servers: &[Server]) -> Result<Self, ConnectError> {
        Self::builder().connect(servers).await
    }

    /// Connects with other settings: with an introduction, or other times.
    ///
    /// ```
    /// use distrilock_client::Client;
    ///
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let daemon = distrilock_testing::InProcess::start();
    /// # let servers = daemon.servers();
    /// let client = Client::builder().name("backup@db1").note("nightly").connect(&servers).await?;
    /// # Ok(()) }
    /// ```
    pub fn builder() -> Builder {
        Builder::default()
    }
}

impl Builder {
    /// Everything that others see of the session.
    ///
    /// ```
    /// use distrilock_client::{Client, Introduction};
    ///
    /// let introduction = Introduction { note: Some("nightly".into()), ..Introduction::default() };
    /// let builder = Client::builder().introduction(introduction);
    /// ```
    pub fn introduction(mut self, introduction: Introduction) -> Self {
        self.introduction = introduction;
        self
    }

    /// What others see as the session's name; see [`Builder`] for an example.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.introduction.name = Some(name.into());
        self
    }

    /// What others see as the session's note; see [`Client::builder`] for an example.
    pub fn note(mut self, note: impl Into<String>) -> Self {
        self.introduction.note = Some(note.into());
        self
    }

    /// What proves to the daemon who this client is. It does not leave this host unencrypted,
    /// unless [`token_in_clear`](Self::token_in_clear) allows that.
    ///
    /// ```
    /// use distrilock_client::{Client, Token};
    ///
    /// let token = Token::parse("6f1ed002ab5595859014ebf0951522d9").expect("visible characters");
    /// let builder = Client::builder().token(token);
    /// assert!(!format!("{builder:?}").contains("6f1ed"));
    /// ```
    pub fn token(mut self, token: Token) -> Self {
        self.token = Some(token);
        self
    }

    /// Presents the token in this file; see [`token`](Self::token).
    ///
    /// # Errors
    /// If the file cannot be read, or has no token.
    ///
    /// ```
    /// use distrilock_client::{Client, ConfigError};
    ///
    /// let error = Client::builder().token_file("/nonexistent/token").unwrap_err();
    /// assert!(matches!(error, ConfigError::Unreadable { .. }));
    /// ```
    pub fn token_file(self, file: impl AsRef<Path>) -> Result<Self, ConfigError> {
        Ok(self.token(token_in(file.as_ref())?))
    }

    /// Adds the token, the certificate and the trusted authorities that the environment or
    /// `client.toml` names, unless this builder already has them. They belong to the servers of
    /// [`Server::defaults`]. It also applies the file's `silence_max`, unless
    /// [`silence_max`](Self::silence_max) is given.
    ///
    /// # Errors
    /// If a file that is named cannot be used.
    ///
    /// ```
    /// use distrilock_client::{Client, ConfigError};
    ///
    /// let builder = Client::builder().name("backup@db1").defaults()?;
    /// # Ok::<(), ConfigError>(())
    /// ```
    pub fn defaults(mut self) -> Result<Self, ConfigError> {
        let sources = Sources::of_this_process();
        let settings = sources.settings()?;
        if self.token.is_none() {
            self.token = sources.token(&settings)?;
        }
        if !self.has_own_silence
            && let Some(silence) = settings.silence_max
        {
            self.timing = self.timing.outlasting(silence);
        }
        #[cfg(feature = "tls")]
        {
            self.tls.authorities = self.tls.authorities.or(settings.ca);
            self.tls.own = self.tls.own.or(settings.own);
        }
        Ok(self)
    }

    /// Sends the token over a network without TLS as well, where others can read it.
    ///
    /// ```
    /// let builder = distrilock_client::Client::builder().token_in_clear();
    /// ```
    pub fn token_in_clear(mut self) -> Self {
        self.token_in_clear = true;
        self
    }

    /// What others see as the session's host. A lock's list of hosts judges the session by this
    /// name; by default, by the names of this host.
    ///
    /// ```
    /// let builder = distrilock_client::Client::builder().host("db1").user("joe");
    /// let builder = builder.pid(std::process::id()).command("backup -v");
    /// ```
    pub fn host(mut self, host: impl Into<String>) -> Self {
        self.introduction.host = Some(host.into());
        self
    }

    /// What others see as the session's process; see [`host`](Self::host) for an example.
    pub fn pid(mut self, pid: u32) -> Self {
        self.introduction.pid = Some(pid);
        self
    }

    /// What others see as the session's command; see [`host`](Self::host) for an example.
    pub fn command(mut self, command: impl Into<String>) -> Self {
        self.introduction.command = Some(command.into());
        self
    }

    /// What others see as the session's user; see [`host`](Self::host) for an example.
    pub fn user(mut self, user: impl Into<String>) -> Self {
        self.introduction.user = Some(user.into());
        self
    }

    /// The authorities, in a file in PEM form, of which the certificate of a server with TLS has to
    /// be. By default they are those that the system knows.
    ///
    /// ```
    /// let builder = distrilock_client::Client::builder().ca("/etc/distrilock/ca.pem");
    /// let builder = builder.certificate("/etc/distrilock/backup.pem", "/etc/distrilock/backup.key");
    /// ```
    #[cfg(feature = "tls")]
    pub fn ca(mut self, file: impl Into<PathBuf>) -> Self {
        self.tls.authorities = Some(file.into());
        self
    }

    /// This client's certificate and its key, in files in PEM form, for servers that want one; see
    /// [`ca`](Self::ca) for an example.
    #[cfg(feature = "tls")]
    pub fn certificate(mut self, certificate: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        self.tls.own = Some((certificate.into(), key.into()));
        self
    }

    /// Calls `observer` after each TLS handshake. Not part of the library's interface: the command
    /// warns of certificates that expire.
    #[cfg(feature = "tls")]
    #[doc(hidden)]
    pub fn observing_handshakes(mut self, observer: crate::tls::handshake::Observer) -> Self {
        self.tls.observer = Some(observer);
        self
    }

    /// How long each server has to answer, from the first packet to the reply to the hello: 10 s by
    /// default. See [`Builder`] for an example.
    pub fn connect_within(mut self, time: Duration) -> Self {
        self.connect_within = time;
        self
    }

    /// How long all servers together have to answer: no limit by default, but that of
    /// [`connect_within`](Self::connect_within) for each. What is left is shared out among the
    /// servers that are left, so that each of them gets its turn.
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// let three = Duration::from_secs(3);
    /// let builder = distrilock_client::Client::builder().connect_within_in_all(three);
    /// ```
    pub fn connect_within_in_all(mut self, time: Duration) -> Self {
        self.connect_within_in_all = Some(time);
        self
    }

    /// How often a heartbeat is sent while a lock is held or waited for: 5 s by default, at most a
    /// quarter of [`silence_max`](Self::silence_max), and at least 10 ms. On a file server with a
    /// short lease, heartbeats are more frequent.
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// let second = Duration::from_secs(1);
    /// let builder = distrilock_client::Client::builder().heartbeat(second).silence_max(4 * second);
    /// ```
    pub fn heartbeat(mut self, period: Duration) -> Self {
        self.timing.heartbeat = period.max(HEARTBEAT_MIN);
        self
    }

    /// The longest silence the client tolerates, counted from when the last answered request was
    /// sent: 20 s by default, at least 100 ms. After that, the locks count as lost and the
    /// connection is closed. It is shortened if necessary, so that this time and
    /// [`stop_within`](Self::stop_within) together end before the daemon gives the client up
    /// (`dead_after_ms`). See [`heartbeat`](Self::heartbeat) for an example.
    ///
    /// TCP backs off while the network is silent, so allow about twice the outage that you expect.
    /// `silence_max` in `client.toml` names the outage itself.
    pub fn silence_max(mut self, time: Duration) -> Self {
        self.timing.silence_max = time.max(SILENCE_MIN);
        self.timing.outlasts = None;
        self.has_own_silence = true;
        self
    }

    /// Outlasts any shorter silence of the network, as with `silence_max` in `client.toml`. Not
    /// part of the library's interface: it is the command's `--silence-max`.
    #[doc(hidden)]
    pub fn outlasting(mut self, silence: Duration) -> Self {
        self.timing = self.timing.outlasting(silence);
        self.has_own_silence = true;
        self
    }

    /// How long this program needs to stop its work once it learns that a lock is lost. The default
    /// is 10 s, or less on a file server with a short lease ([`Client::stop_within`]). If the
    /// daemon gives a silent client up sooner than that, connecting fails with
    /// [`ServerError::NoTime`]. If a file server's lease is too short for it, acquiring fails with
    /// [`AcquireError::TooSlow`](crate::AcquireError::TooSlow). See [`Builder`] for an example.
    pub fn stop_within(mut self, time: Duration) -> Self {
        self.timing.stop = StopTime::Exactly(time);
        self
    }

    /// Like [`stop_within`](Self::stop_within), for a program that can stop faster where it has to:
    /// the longest time between `least` and `most` that fits the daemon. [`Client::stop_within`]
    /// returns it.
    ///
    /// ```
    /// use std::time::Duration;
    /// use distrilock_client::Client;
    ///
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let daemon = distrilock_testing::InProcess::start();
    /// # let servers = daemon.servers();
    /// let (least, most) = (Duration::from_secs(1), Duration::from_secs(7));
    /// let client = Client::builder().stop_within_between(least, most).connect(&servers).await?;
    /// assert_eq!(client.stop_within(), most);
    /// # Ok(()) }
    /// ```
    pub fn stop_within_between(mut self, least: Duration, most: Duration) -> Self {
        self.timing.stop = StopTime::Between(least, most.max(least));
        self
    }

    /// Lets the daemon free this client's locks as soon as its connection ends, even if the
    /// connection has only broken and the work goes on. By default they stay closed until
    /// [`silence_max`](Self::silence_max) and [`stop_within`](Self::stop_within) are over, unless
    /// the daemon can tell that this client is dead or has stopped.
    ///
    /// ```
    /// use distrilock_client::Client;
    ///
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let daemon = distrilock_testing::InProcess::start();
    /// # let servers = daemon.servers();
    /// let client = Client::builder().without_lock_delay().connect(&servers).await?;
    /// println!("other clients get up to {:?}", client.lock_delay());
    /// # Ok(()) }
    /// ```
    pub fn without_lock_delay(mut self) -> Self {
        self.asks_for_lock_delay = false;
        self
    }

    /// Leaves it to the program to end a wait at a frozen daemon, or for the lock of an outer run.
    /// Not part of the library's interface: the command does both by its own options.
    #[doc(hidden)]
    pub fn without_wait_checks(mut self) -> Self {
        self.checks_waits = false;
        self
    }

    /// Asks for the key by which the sessions of this process's command say that this one encloses
    /// them. Not part of the library's interface: only `distrilock run` knows whom it waits for.
    #[doc(hidden)]
    pub fn enclosing(mut self, until: HoldsUntil) -> Self {
        self.holds_until = Some(until);
        self
    }

    /// Connects to the first of the servers that answers; see [`Builder`] for an example.
    ///
    /// # Errors
    /// Each server that was tried, and why it does not serve this client.
    ///
    /// # Cancel safety
    /// Dropping the future closes what it has opened.
    pub async fn connect(self, servers: &[Server]) -> Result<Client, ConnectError> {
        let (client, driver) = self.open(servers).await?;
        tokio::spawn(driver);
        Ok(client)
    }

    fn hello(&self) -> RequestObject<'_> {
        RequestObject { token: self.token.clone(), ..RequestObject::hello(&self.introduction) }
    }

    /// A server's message without the token, which it may repeat. Programs log their errors.
    fn masked(&self, message: String) -> String {
        match &self.token {
            Some(token) => message.replace(token.secret(), "[token]"),
            None => message,
        }
    }

    /// Connects, and leaves driving the connection to the caller.
    pub(crate) async fn open(
        self,
        servers: &[Server],
    ) -> Result<(Client, impl Future<Output = ()> + use<>), ConnectError> {
        let bytes = self.hello().line(1).len();
        if bytes > FRAME_BYTES_MAX {
            return Err(ConnectError::TooLong { bytes });
        }
        let mut attempts = Vec::new();
        let began = Instant::now();
        for (tried, server) in (0_u32..).zip(servers) {
            let alarm = Alarm::new()?;
            // Each server that is still to be tried gets an equal share of the remaining time.
            let left = u32::try_from(servers.len()).unwrap_or(u32::MAX) - tried;
            let share = self.connect_within_in_all.map(|in_all| in_all.saturating_sub(began.elapsed()) / left);
            let within = share.map_or(self.connect_within, |share| share.min(self.connect_within));
            let opened = tokio::time::timeout(within, self.open_one(server, within, alarm)).await;
            match opened.unwrap_or(Err(ServerError::TimedOut { after: within })) {
                Ok(opened) => return Ok(opened),
                Err(failure) => attempts.push(AttemptError { server: server.clone(), failure }),
            }
        }
        Err(if attempts.is_empty() { ConnectError::NoServer } else { ConnectError::Unreachable(attempts) })
    }

    /// Connects to one server, and exchanges the hello. Returns the client, and the future that
    /// drives its connection.
    ///
    /// Three requests may precede the first acquire: `host_names`, `job` and `timing`. They
    /// normally wait for the reply to the hello, which says whether the daemon knows them. With a
    /// [`first_acquire`](Self::first_acquire), they and the acquire follow the hello at once.
    async fn open_one(
        &self,
        server: &Server,
        within: Duration,
        alarm: Alarm,
    ) -> Result<(Client, impl Future<Output = ()> + use<>), ServerError> {
        let link = Link::open(
            server,
            within,
            #[cfg(feature = "tls")]
            &self.tls,
        )
        .await?;
        let connection = link.descriptor().map_err(ServerError::Io)?;
        let is_in_clear = !server.is_encrypted() && !is_on_this_host(&connection);
        if self.token.is_some() && !self.token_in_clear && is_in_clear {
            return Err(ServerError::TokenInClear);
        }
        let shared = Arc::new(Shared::new(self.timing, Some(link), connection));
        let checks_waits = self.checks_waits;
        // What the daemon knows is filled in below, from its reply to the hello.
        let mut handle = Handle {
            shared: Arc::clone(&shared),
            checks_waits,
            knows_jobs: false,
            knows_once: false,
            is_enclosed: false,
            has_settings: false,
            configuring: std::panic::AssertUnwindSafe::default(),
            pipelined: Mutex::default(),
            stop_notice: StopNotice::new(),
        };
        let mut driver = Box::pin(drive(Arc::clone(&shared), alarm));
        let hello = shared.with(|session, now| session.hello(now, &self.hello()));
        let mut key = None;
        let mut is_pipelined = false;
        // A pipelined acquire counts only after `timing`, which asks for a lock delay. So a client
        // that wants no delay cannot pipeline.
        if let Some((asked, began)) = &self.first_acquire
            && self.asks_for_lock_delay
        {
            // A daemon that does not know one of these requests refuses the acquire too.
            self.announce_host(&shared);
            key = self.join_job(&mut handle);
            handle.pipelined = Mutex::new(self.pipeline(server, &shared, asked.after(began.elapsed())));
            is_pipelined = true;
        }
        // The answer is polled first: the driver may end right after delivering it.
        let answer = tokio::select! {
            biased;
            answer = hello => answer,
            () = &mut driver => {
                let why = shared.with(|session, _| session.ended().cloned());
                return Err(ended(why.unwrap_or(DisconnectedError::Dropped)));
            }
        };
        let answer = answer.map_err(|_| ServerError::Ended(DisconnectedError::Dropped))?;
        let text = answer.map_err(|error| match error {
            RequestError::Refused { word, message } => ServerError::Refused { word, message: self.masked(message) },
            RequestError::Disconnected(why) => ended(why),
            other => ServerError::Stranger { what: other.to_string() },
        })?;
        let reply: HelloReply = serde_json::from_slice(&text)
            .map_err(|error| ServerError::Stranger { what: format!("its reply to hello: {error}") })?;
        let daemon = DaemonTimes::from(&reply);
        let HelloReply { welcome, lock_delay_ms, tokens, jobs, host_names, both_ends, once, settings, .. } = reply;
        if welcome.version != VERSION {
            return Err(ServerError::Version { version: welcome.version });
        }
        let dead_after = daemon.dead_after;
        let stop_within = self.timing.stop_within();
        let timing = self.timing.fit(daemon).ok_or(ServerError::NoTime { dead_after, stop_within })?;
        let lock_delay = lock_delay_ms.filter(|ms| *ms > 0).map(Duration::from_millis);
        if lock_delay.is_some() && self.asks_for_lock_delay {
            let request = timing.request(own_address(server, &shared.connection, both_ends));
            shared.with(|session, _| session.ask_for_lock_delay(request));
        }
        if host_names && !is_pipelined {
            self.announce_host(&shared);
        }
        // A daemon without `lock_delay_ms` is too old to say whether it has tokens.
        let is_token_unused = lock_delay_ms.is_some() && !tokens && !is_in_clear;
        handle.has_settings = settings;
        handle.knows_once = once;
        handle.stop_notice.set_daemon(&welcome);
        handle.knows_jobs = jobs;
        if !jobs {
            // This daemon refuses a `job` that went out with the hello.
            key = None;
            handle.is_enclosed = false;
        } else if !is_pipelined {
            key = self.join_job(&mut handle);
        }
        let info = ConnectionInfo {
            server: server.clone(),
            welcome,
            lock_delay,
            is_token_unused,
            key,
            redial: self.redial(server),
        };
        Ok((Client::new(Arc::new(handle), info), driver))
    }

    /// Sends the names of this host. Nothing waits for the reply, which comes before that of any
    /// acquire.
    fn announce_host(&self, shared: &Arc<Shared>) {
        if let Some(names) = to_announce(self.introduction.host.as_deref()) {
            drop(shared.with(|session, now| session.ask(now, &RequestObject::from(&Op::HostNames(names)))));
        }
    }

    /// Sends the program's own times, and an acquire that counts only if the daemon agrees to them.
    fn pipeline(&self, server: &Server, shared: &Arc<Shared>, mut asked: AcquireRequest) -> Option<Pipelined> {
        asked.is_pipelined = true;
        // The reply to the hello has not come yet, so this assumes the newest form of the address.
        let both_ends = true;
        let timing = self.timing.request(own_address(server, &shared.connection, both_ends));
        let (to, answer) = oneshot::channel();
        shared.with(|session, sent| {
            session.ask_for_lock_delay(timing);
            let id = session.acquire(sent, &asked, to).ok()?;
            Some(Pipelined { asked, id, sent, answer })
        })
    }

    fn redial(&self, server: &Server) -> Redial {
        let redial = Redial {
            server: server.clone(),
            token: self.token.clone(),
            token_in_clear: self.token_in_clear,
            #[cfg(feature = "tls")]
            tls: self.tls.clone(),
        };
        redial.with_absolute_paths()
    }

    /// Connects to a client's server again, for a session that holds nothing.
    pub(crate) async fn connect_again(redial: &Redial) -> Result<Client, ConnectError> {
        let builder = Self {
            token: redial.token.clone(),
            token_in_clear: redial.token_in_clear,
            #[cfg(feature = "tls")]
            tls: redial.tls.clone(),
            ..Self::default()
        };
        builder.stop_within(Duration::ZERO).connect(std::slice::from_ref(&redial.server)).await
    }

    /// Sends `job`, which says which runs enclose this session. If the session is a run itself,
    /// that also asks for its own key, which is returned. Sends nothing if neither applies. Nothing
    /// waits for the reply, which comes before that of any acquire.
    fn join_job(&self, handle: &mut Handle) -> Option<OwnKey> {
        let keys = enclosing_keys();
        let within = if keys.is_empty() { None } else { Some(keys) };
        handle.is_enclosed = within.is_some();
        if within.is_none() && self.holds_until.is_none() {
            return None;
        }
        let job = Op::Job(Box::new(Job { within, encloses: self.holds_until.map(HoldsUntil::encloses) }));
        let reply = handle.shared.with(|session, now| session.ask(now, &RequestObject::from(&job)));
        Some(OwnKey::new(self.holds_until?, reply))
    }
}

/// The `address` of the request `timing`: this connection as the daemon sees it if no proxy is
/// between them. By comparing, the daemon learns whether the connection is direct.
///
/// It is `unix:INODE:MTIME` of the socket file, or the client's own `IP:PORT`. With `both_ends`,
/// for a daemon that accepts it, a space and the far end's `IP:PORT` follow.
fn own_address(server: &Server, connection: &OwnedFd, both_ends: bool) -> Option<String> {
    if let Server::Unix(path) = server {
        return std::fs::metadata(path).ok().map(|file| format!("unix:{}:{}", file.ino(), file.mtime()));
    }
    let address = |end: SockaddrStorage| match (end.as_sockaddr_in(), end.as_sockaddr_in6()) {
        (Some(end), _) => Some(SocketAddr::from((end.ip(), end.port()))),
        (None, end) => end.map(|end| SocketAddr::from((end.ip(), end.port()))),
    };
    let own = address(getsockname(connection.as_raw_fd()).ok()?)?;
    if !both_ends {
        return Some(own.to_string());
    }
    Some(format!("{own} {}", address(getpeername(connection.as_raw_fd()).ok()?)?))
}

/// Whether what is sent stays on this host.
fn is_on_this_host(connection: &OwnedFd) -> bool {
    let peer = getpeername::<SockaddrStorage>(connection.as_raw_fd());
    peer.is_ok_and(|peer| match (peer.as_sockaddr_in(), peer.as_sockaddr_in6()) {
        (Some(peer), _) => peer.ip().is_loopback(),
        (_, Some(peer)) => peer.ip().to_canonical().is_loopback(),
        // Without an IP address, it is a Unix socket.
        _ => true,
    })
}

/// As much of a text as a daemon accepts, without the control characters that it refuses.
fn fitting(text: &str, bytes_max: usize) -> String {
    let mut fitting = text.replace(char::is_control, " ");
    let end = (0..=bytes_max).rev().find(|end| fitting.is_char_boundary(*end)).unwrap_or_default();
    fitting.truncate(end);
    fitting
}

/// Why a connection ended before the first reply. A server that sends garbage is not a daemon.
fn ended(why: DisconnectedError) -> ServerError {
    match why {
        DisconnectedError::Garbage { what } => ServerError::Stranger { what },
        DisconnectedError::Told { word, message } => ServerError::Refused { word, message },
        // A server with TLS may refuse a client's certificate only now.
        DisconnectedError::Broken { kind: io::ErrorKind::InvalidData, message } => ServerError::Tls { what: message },
        why => ServerError::Ended(why),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A command line of any length and content fits into a hello.
    #[test]
    fn what_is_too_long_is_cut() {
        assert_eq!(fitting("a\tb\u{1b}[2J", 64), "a b [2J");
        assert_eq!(fitting("\u{e4}\u{e4}\u{e4}", 5), "\u{e4}\u{e4}");
        assert_eq!(fitting("abc", 3), "abc");
        assert_eq!(fitting("", 3), "");
    }
}
