//! [`Builder`]: the settings with which a program connects to a daemon. This file only collects
//! them; `open` tries the servers and exchanges the hello.

pub(crate) mod address;
pub(crate) mod first_acquire;
#[doc(hidden)]
pub mod host_names;
mod open;
mod own_delay;
#[doc(hidden)]
pub mod own_socket;
pub(crate) mod redial;

use std::path::Path;
#[cfg(feature = "tls")]
use std::path::PathBuf;
use std::time::Duration;

use nix::unistd::Uid;
use tokio::time::Instant;

use crate::acquire::job::HoldsUntil;
use crate::acquire::wanted::AcquireRequest;
use crate::client::Client;
use crate::config::{ConfigError, Sources, token_in};
use crate::error::ConnectError;
use crate::names;
use crate::time::timing::{HEARTBEAT_MIN, SILENCE_MIN, StopTime, Timing};
#[cfg(feature = "tls")]
use crate::tls::TlsFiles;
use address::Server;
use distrilock_protocol::limits::{HELLO_COMMAND_BYTES_MAX, HELLO_HOST_BYTES_MAX, HELLO_USER_BYTES_MAX};
use distrilock_protocol::v1::{Introduction, JobKey, Token};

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
    /// See [`Builder::within`].
    within: Vec<JobKey>,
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
            within: Vec::new(),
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
    /// sent: 20 s by default, at least 100 ms. After that, the locks count as lost and the session
    /// ends. The connection is closed once the program has released them. This time is shortened if
    /// necessary, so that it and [`stop_within`](Self::stop_within) together end before the daemon
    /// gives the client up (`dead_after_ms`). See [`heartbeat`](Self::heartbeat) for an example.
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
    /// [`ServerError::NoTime`](crate::ServerError::NoTime). If a file server's lease is too short
    /// for it, acquiring fails with [`AcquireError::TooSlow`](crate::AcquireError::TooSlow). See
    /// [`Builder`] for an example.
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

    /// Turns off two checks by which an acquire gives up its wait: that the daemon is frozen, and
    /// that a `distrilock run` around this program holds the lock. Not part of the library's
    /// interface: the command does both by its own options.
    ///
    /// The flag also marks the client as the command's in three other places of `acquire/mod.rs`:
    /// `replace` is sent even inside a run that holds the lock, the refusal of a limited wait for
    /// such a lock stays a deadlock, and runs are recorded under resources too. Nor does
    /// the library log a lost lock that outlasts its stop time: the command has its own messages.
    #[doc(hidden)]
    pub fn without_wait_checks(mut self) -> Self {
        self.checks_waits = false;
        self
    }

    /// Marks the session as that of a `distrilock run`, so that it asks the daemon for a key. The
    /// run passes the key to its command, whose own sessions present it to say that they are inside
    /// this run. Not part of the library's interface.
    #[doc(hidden)]
    pub fn enclosing(mut self, until: HoldsUntil) -> Self {
        self.holds_until = Some(until);
        self
    }

    /// Has the session present these keys, besides those of the runs around this process. They are
    /// those of sessions that hold a lock for a script. Not part of the library's interface.
    #[doc(hidden)]
    pub fn within(mut self, keys: Vec<JobKey>) -> Self {
        self.within = keys;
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
}

/// As much of a text as a daemon accepts, without the control characters that it refuses.
fn fitting(text: &str, bytes_max: usize) -> String {
    let mut fitting = text.replace(char::is_control, " ");
    let end = (0..=bytes_max).rev().find(|end| fitting.is_char_boundary(*end)).unwrap_or_default();
    fitting.truncate(end);
    fitting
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
