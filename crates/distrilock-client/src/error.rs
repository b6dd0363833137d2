//! The errors of a client. Messages name the cause and, if there is one, the remedy.

use std::fmt;
use std::io;
use std::time::Duration;

use crate::cause::{RefusalCause, WithCause};
use crate::connect::address::Server;
use crate::older_daemon;
use crate::time::timing::TooSlow;
use distrilock_protocol::name::{LockName, NameError};
use distrilock_protocol::v1::{BY_ACCESS_RULES, BY_DAEMON, ErrorWord, Listed, Refusal, VERSION, WithDelay, is_paused};

/// Why no daemon could be reached.
///
/// ```
/// use distrilock_client::{Client, ConnectError};
///
/// # #[tokio::main(flavor = "current_thread")] async fn main() {
/// let nobody = "unix:/nonexistent/distrilock.sock".parse().expect("a server");
/// let error = Client::connect(&[nobody]).await.unwrap_err();
/// assert!(matches!(&error, ConnectError::Unreachable(attempts) if attempts.len() == 1));
/// assert!(error.to_string().contains("systemctl start distrilock.socket"));
/// # }
/// ```
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConnectError {
    /// None of the servers that were tried serves this client.
    #[error("{}", attempts(.0))]
    Unreachable(Vec<AttemptError>),
    /// There was no server to try.
    #[error("no server was named; name one, as in tcp://HOST:PORT")]
    NoServer,
    /// The hello is longer than a request may be.
    #[error("what the hello says is too long: {bytes} bytes")]
    TooLong {
        /// Its length.
        bytes: usize,
    },
    /// The system refused something that the client needs.
    #[error("cannot start the client: {0}")]
    System(#[from] io::Error),
}

fn attempts(attempts: &[AttemptError]) -> String {
    let lines: Vec<String> = attempts.iter().map(ToString::to_string).collect();
    lines.join("\n")
}

/// A server that was tried, and why it does not serve this client.
///
/// ```
/// use distrilock_client::{Client, ConnectError, ServerError};
///
/// # #[tokio::main(flavor = "current_thread")] async fn main() {
/// let nobody = "unix:/nonexistent/distrilock.sock".parse().expect("a server");
/// let Err(ConnectError::Unreachable(attempts)) = Client::connect(&[nobody]).await else { panic!("nobody is there") };
/// assert_eq!(attempts[0].server.to_string(), "unix:/nonexistent/distrilock.sock");
/// assert!(matches!(attempts[0].failure, ServerError::Io(_)));
/// # }
/// ```
#[derive(Debug, thiserror::Error)]
#[error("{server}: {failure}{}", remedy(server, failure))]
pub struct AttemptError {
    /// The server.
    pub server: Server,
    /// Why it does not serve this client.
    pub failure: ServerError,
}

/// Why a server does not serve this client; see [`AttemptError`] for an example.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ServerError {
    /// The system could not connect.
    #[error("{0}")]
    Io(io::Error),
    /// There was no answer in time.
    #[error("no answer within {} ms", .after.as_millis())]
    TimedOut {
        /// How long the client waited.
        after: Duration,
    },
    /// This program cannot speak WebSocket.
    #[error("this program is built without WebSocket (the feature `websocket` of distrilock-client)")]
    NoWebSocket,
    /// This program cannot speak TLS.
    #[error("this program is built without TLS (the feature `tls` of distrilock-client)")]
    NoTls,
    /// There is no TLS connection: for a certificate, on either side, or since the server speaks
    /// none.
    #[error("no TLS connection: {what}")]
    Tls {
        /// What is wrong, and what to do.
        what: String,
    },
    /// The token would cross a network where others can read it.
    #[error("a token must not cross a network in the clear; use TLS, as in tls://HOST")]
    TokenInClear,
    /// What listens there is not a distrilock daemon, or does not speak this protocol.
    #[error("what listens there does not speak the protocol of distrilock: {what}")]
    Stranger {
        /// What it sent.
        what: String,
    },
    /// The daemon, or a proxy in front of it, refuses to open a WebSocket connection. The daemon
    /// does so if it is called by a name that it does not know, or has no room for a session.
    #[error("it refuses the WebSocket connection: {what}")]
    NotAdmitted {
        /// The HTTP status, and the server's explanation if there is one.
        what: String,
    },
    /// The server speaks another version of the protocol.
    #[error("it speaks version {version} of the protocol, and this program version {VERSION}; upgrade the older one")]
    Version {
        /// The version in its reply to hello.
        version: u64,
    },
    /// The daemon refuses.
    #[error("the daemon refuses: {message} ({word})")]
    Refused {
        /// The word for programs (docs/reference/protocol.md, section 5).
        word: ErrorWord,
        /// The sentence for people.
        message: String,
    },
    /// The connection ended before the daemon's first reply.
    #[error("{0}")]
    Ended(DisconnectedError),
    /// The daemon gives a silent client up before this client can be certain to have stopped its
    /// work.
    #[error(
        "the daemon gives up a silent client after {} ms, and this one needs {} ms to stop its work (`stop_within`); that \
         leaves no time to notice; raise --dead-after of the daemon, or lower the stop time",
        .dead_after.as_millis(), .stop_within.as_millis()
    )]
    NoTime {
        /// The daemon's limit.
        dead_after: Duration,
        /// How long this client takes to stop.
        stop_within: Duration,
    },
}

fn remedy(server: &Server, failure: &ServerError) -> &'static str {
    use io::ErrorKind::{ConnectionRefused, NotFound, PermissionDenied};
    let error = match failure {
        ServerError::Io(error) => error.kind(),
        ServerError::TimedOut { .. } => return "; look at that daemon (systemctl status distrilock) and at the network",
        ServerError::Stranger { .. } => {
            return "; check the address: distrilockd has port 40800 for tcp://, 40801 for ws://, 40802 for tls:// and 40803 for \
                    wss://";
        }
        _ => return "",
    };
    match (error, matches!(server, Server::Unix(_))) {
        // A second daemon would grant the locks that the right one has granted.
        (ConnectionRefused | NotFound, _) if server.is_turned_off() => {
            "; this host's own daemon is turned off (masked), so name the right server in /etc/distrilock/client.toml"
        }
        (ConnectionRefused | NotFound, true) => "; start the daemon: systemctl start distrilock.socket",
        (ConnectionRefused, false) => {
            "; nothing listens there: start the daemon on that host (systemctl start distrilock.socket, or distrilockd), or \
             check the address"
        }
        (PermissionDenied, _) => "; use TCP, as in tcp://127.0.0.1:40800, or join the socket's group",
        _ => "",
    }
}

/// Why a connection ended. A new one is a new session, and holds nothing.
///
/// ```
/// use distrilock_client::{Client, DisconnectedError, RequestError};
///
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let daemon = distrilock_testing::InProcess::start();
/// # let servers = daemon.servers();
/// let client = Client::connect(&servers).await?;
/// client.bye().await?;
/// assert!(matches!(client.ping().await, Err(RequestError::Disconnected(DisconnectedError::Bye))));
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DisconnectedError {
    /// The daemon closed the connection.
    #[error("the daemon closed the connection")]
    Closed,
    /// The daemon closed the connection and said why.
    #[error("the daemon closed the connection: {message} ({word})")]
    Told {
        /// The word for programs.
        word: ErrorWord,
        /// The sentence for people.
        message: String,
    },
    /// The system ended the connection.
    #[error("the connection broke: {message}")]
    Broken {
        /// The kind of error.
        kind: io::ErrorKind,
        /// The system's message.
        message: String,
    },
    /// No heartbeat was answered in time: the daemon is dead, stopped, or unreachable.
    #[error("the daemon answered nothing for {} ms", .silence.as_millis())]
    Silent {
        /// How long it was silent.
        silence: Duration,
    },
    /// The daemon sent something that is not part of the protocol.
    #[error("what the daemon sent is not of the protocol: {what}")]
    Garbage {
        /// What is wrong with it.
        what: String,
    },
    /// This client said [`bye`](crate::Client::bye).
    #[error("this client said bye")]
    Bye,
    /// The last [`Client`](crate::Client) and [`Held`](crate::Held) of the connection were dropped,
    /// or the runtime that drove it has ended.
    #[error("the connection is not driven any more")]
    Dropped,
}

/// Why a lock is no longer held, although nobody released it. Stop the work that it guards.
///
/// ```
/// use distrilock_client::{Client, DisconnectedError, LostError};
///
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let daemon = distrilock_testing::InProcess::start();
/// # let servers = daemon.servers();
/// let client = Client::connect(&servers).await?;
/// let held = client.lock("nightly").acquire().await?;
/// client.bye().await?;
/// assert_eq!(held.lost().await, LostError::Disconnected(DisconnectedError::Bye));
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum LostError {
    /// The daemon says so.
    #[error("the lock {lock} is lost: {reason}")]
    Told {
        /// The lock.
        lock: LockName,
        /// The daemon's explanation.
        reason: String,
    },
    /// Somebody takes away all locks of the session, or the daemon shuts down. They stay held until
    /// the program has released them, or its time is over.
    #[error("{by} {} the lock away: {reason}", take_or_takes(.by))]
    Revoked {
        /// Who.
        by: String,
        /// Why.
        reason: String,
        /// How long the program had to stop its work when it was told.
        after: Duration,
    },
    /// A newer acquire [replaces](crate::Acquire::replace) one of this client. All locks of the
    /// session stay held until the program has released them, or its time is over.
    #[error("replaced by a newer request of {by}")]
    Replaced {
        /// Who has sent it.
        by: String,
        /// How long the program had to stop its work when it was told.
        after: Duration,
    },
    /// The connection has ended, and with it all locks of the session.
    #[error("all locks of the connection are lost: {0}")]
    Disconnected(DisconnectedError),
    /// The daemon could not prove in time that the storage still keeps the lock.
    #[error("the storage did not confirm the lock in time")]
    Unproven,
}

impl LostError {
    /// Whether the cause is an orderly shutdown of the daemon. The session makes `by` agree with
    /// the event's flag `stop`.
    #[doc(hidden)]
    #[must_use]
    pub fn is_stop(&self) -> bool {
        matches!(self, Self::Revoked { by, .. } if by == BY_DAEMON)
    }
}

/// Why a request other than an acquire failed.
///
/// ```
/// use distrilock_client::{Client, RequestError};
///
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let daemon = distrilock_testing::InProcess::start();
/// # let servers = daemon.servers();
/// let client = Client::connect(&servers).await?;
/// let error = client.verify("nightly").await.unwrap_err();
/// assert!(matches!(error, RequestError::Refused { word, .. } if word == "not_held"));
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RequestError {
    /// The name is not a lock name.
    #[error(transparent)]
    BadName(#[from] NameError),
    /// The daemon refuses.
    #[error("{message} ({word})")]
    Refused {
        /// The word for programs (docs/reference/protocol.md, section 5). A newer daemon may have
        /// more of them.
        word: ErrorWord,
        /// The sentence for people.
        message: String,
    },
    /// The lock is lost.
    #[error(transparent)]
    Lost(#[from] LostError),
    /// The request is longer than a request may be.
    #[error("the request has {bytes} bytes, more than a daemon takes")]
    TooLong {
        /// Its length.
        bytes: usize,
    },
    /// A part of the list may be missing: the lock directory is slow or fails, or other daemons
    /// have more locks than they show.
    #[error("the list is incomplete: {why}")]
    #[non_exhaustive]
    IncompleteList {
        /// What is known.
        locks: Vec<WithDelay<Listed>>,
        /// The reason, for people.
        why: String,
    },
    /// The daemon's list of locks, or of the settings of names, does not end.
    #[error("the server's list of locks does not end: gave up after {locks}; is it a distrilock daemon?")]
    EndlessList {
        /// How many it has listed.
        locks: usize,
    },
    /// The connection has ended.
    #[error("{0}; connect again")]
    Disconnected(#[from] DisconnectedError),
}

impl RequestError {
    /// Whether an older daemon may have refused a field that it does not know. It answers
    /// `bad_request`, as it does to a mistake, so ask this only about a request that has a field
    /// which is newer than its op. An op that it does not know is `unknown_op`. Not part of the
    /// library's interface.
    #[doc(hidden)]
    #[must_use]
    pub fn may_be_unknown_field(&self) -> bool {
        matches!(self, Self::Refused { word: ErrorWord::BadRequest, .. })
    }
}

impl From<WithCause<Self>> for RequestError {
    fn from(failure: WithCause<Self>) -> Self {
        failure.error
    }
}

impl From<Refused> for RequestError {
    fn from(Refused { word, message, .. }: Refused) -> Self {
        Self::Refused { word, message }
    }
}

/// Why a lock was not acquired. If the daemon refused, `message` is its sentence for people, and
/// `lock` is the one of several names that it is about.
///
/// ```
/// use distrilock_client::{AcquireError, Client};
///
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let daemon = distrilock_testing::InProcess::start();
/// # let servers = daemon.servers();
/// let (one, other) = (Client::connect(&servers).await?, Client::connect(&servers).await?);
/// let held = one.lock("nightly").acquire().await?;
/// match other.lock("nightly").acquire().await {
///     Err(AcquireError::Busy { message, .. }) => println!("{message}"),
///     other => panic!("{other:?}"),
/// }
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the fields are described above")]
pub enum AcquireError {
    /// Somebody else holds it, or others wait for it.
    #[error("{message}")]
    Busy { message: String, lock: Option<LockName> },
    /// It did not become free in time.
    #[error("{message}")]
    Timeout { message: String, lock: Option<LockName> },
    /// The wait was cancelled.
    #[error("{message}")]
    Cancelled { message: String, lock: Option<LockName> },
    /// The mode or the number of slots is not that of the other holders, or the pool could never
    /// grant the request.
    #[error("{message}")]
    Mismatch { message: String, lock: Option<LockName> },
    /// Waiting would close a cycle of sessions that wait for each other, or the `distrilock run`
    /// around this program holds the lock.
    #[error("{message}")]
    Deadlock { message: String, lock: Option<LockName> },
    /// The request exceeds a limit of the daemon.
    #[error("{message}")]
    Limit { message: String, lock: Option<LockName> },
    /// The request is not valid for this daemon: the daemon is older, or the request is a mistake.
    #[error("{message}")]
    BadRequest { message: String, lock: Option<LockName> },
    /// The lock directory failed.
    #[error("{message}")]
    Storage { message: String, lock: Option<LockName> },
    /// The daemon does not allow it.
    #[error("{message}")]
    Denied { message: String, lock: Option<LockName> },
    /// The daemon is stopping or draining, or somebody has ended this session.
    #[error("{message}")]
    Closing { message: String, lock: Option<LockName> },
    /// A newer acquire has [replaced](crate::Acquire::replace) this one, or has had a higher
    /// [sequence number](crate::Acquire::sequence); the message says whose.
    #[error("{message}")]
    Replaced { message: String, lock: Option<LockName> },
    /// The settings of the lock do not list this host.
    #[error("{message}")]
    WrongHost { message: String, lock: Option<LockName> },
    /// The daemon does not know this `option` of the acquire: `priority`, `replace`, `sequence`,
    /// `resource`, `no_wait`, `pool`, `among`, `except` or `plus`.
    #[error("the daemon is too old for the option `{option}`: upgrade distrilockd, or leave the option out")]
    TooOld { option: &'static str },
    /// Refused with a word that this version does not expect.
    #[error("{message} ({word})")]
    Unexpected { word: ErrorWord, message: String, lock: Option<LockName> },
    /// The name is not a lock name.
    #[error(transparent)]
    BadName(#[from] NameError),
    /// This client holds the lock already, or is acquiring it. A session holds a lock at most once.
    /// For tasks of one program to exclude each other through the daemon, give each its own client.
    #[error("this client holds the lock {lock} already, or is acquiring it; connect another client for another holder")]
    AlreadyHeld { lock: LockName },
    /// This program needs longer to stop its work than the file server's lease allows: the lock
    /// could be given away before the work has stopped.
    #[error(
        "this program needs {} ms to stop its work (`stop_within`), and the file server's lease allows {} ms at most; \
         lower the stop time, or raise the lease time of the server (nfsd: lease-time= in /etc/nfs.conf)",
        .stop_within.as_millis(), .stop_within_max.as_millis()
    )]
    TooSlow {
        /// This program's time to stop.
        stop_within: Duration,
        /// The longest that fits the lease.
        stop_within_max: Duration,
    },
    /// It was granted, but lost before the caller got it.
    #[error(transparent)]
    Lost(LostError),
    /// The connection has ended.
    #[error("{0}; connect again")]
    Disconnected(DisconnectedError),
}

impl AcquireError {
    pub(crate) fn refused(Refused { word, message, lock, .. }: Refused) -> Self {
        // The other options of `TooOld` depend on the request (`AcquireRequest::explain`).
        if word == ErrorWord::BadRequest
            && let Some(option) = older_daemon::unknown_field(&message)
        {
            return Self::TooOld { option };
        }
        match word {
            ErrorWord::Busy => Self::Busy { message, lock },
            ErrorWord::Timeout => Self::Timeout { message, lock },
            ErrorWord::Cancelled => Self::Cancelled { message, lock },
            ErrorWord::Mismatch => Self::Mismatch { message, lock },
            ErrorWord::Deadlock => Self::Deadlock { message, lock },
            ErrorWord::Limit => Self::Limit { message, lock },
            ErrorWord::BadRequest | ErrorWord::BadName | ErrorWord::UnknownOp => Self::BadRequest { message, lock },
            ErrorWord::Storage => Self::Storage { message, lock },
            ErrorWord::Denied => Self::Denied { message, lock },
            ErrorWord::Closing => Self::Closing { message, lock },
            ErrorWord::Other(word) if &*word == ErrorWord::REPLACED => Self::Replaced { message, lock },
            ErrorWord::Other(word) if &*word == ErrorWord::WRONG_HOST => Self::WrongHost { message, lock },
            word @ (ErrorWord::NotHeld | ErrorWord::NoSession | ErrorWord::Lost | ErrorWord::Other(_)) => {
                Self::Unexpected { word, message, lock }
            }
        }
    }

    /// Whether the lock is busy, or the wait has timed out, because somebody has paused the lock.
    /// See [`Client::configure`](crate::Client::configure) for an example.
    #[must_use]
    pub fn is_paused(&self) -> bool {
        matches!(self, Self::Busy { message, .. } | Self::Timeout { message, .. } if is_paused(message))
    }

    /// The one of several names that the error is about, if the daemon says.
    ///
    /// ```
    /// use distrilock_client::AcquireError;
    ///
    /// let error = AcquireError::Busy { message: "held by somebody".into(), lock: None };
    /// assert!(error.lock().is_none());
    /// ```
    #[must_use]
    pub fn lock(&self) -> Option<&LockName> {
        match self {
            Self::Busy { lock, .. }
            | Self::Timeout { lock, .. }
            | Self::Cancelled { lock, .. }
            | Self::Mismatch { lock, .. }
            | Self::Deadlock { lock, .. }
            | Self::Limit { lock, .. }
            | Self::BadRequest { lock, .. }
            | Self::Storage { lock, .. }
            | Self::Denied { lock, .. }
            | Self::Closing { lock, .. }
            | Self::Replaced { lock, .. }
            | Self::WrongHost { lock, .. }
            | Self::Unexpected { lock, .. } => lock.as_ref(),
            Self::AlreadyHeld { lock } | Self::Lost(LostError::Told { lock, .. }) => Some(lock),
            Self::BadName(_) | Self::TooOld { .. } | Self::TooSlow { .. } | Self::Lost(_) | Self::Disconnected(_) => {
                None
            }
        }
    }
}

impl From<TooSlow> for AcquireError {
    fn from(TooSlow { stop_within, stop_within_max }: TooSlow) -> Self {
        Self::TooSlow { stop_within, stop_within_max }
    }
}

/// A daemon's refusal, whose texts have passed through [`shown`].
#[derive(Clone, Debug)]
pub(crate) struct Refused {
    pub(crate) word: ErrorWord,
    pub(crate) message: String,
    pub(crate) lock: Option<LockName>,
    pub(crate) cause: Option<RefusalCause>,
}

impl From<Refusal<'_>> for Refused {
    fn from(refusal: Refusal<'_>) -> Self {
        let word = match refusal.error {
            ErrorWord::Other(word) => ErrorWord::Other(shown(&word).into()),
            known => known,
        };
        let message = match &*refusal.message {
            "" => format!("the daemon refuses: {word}"),
            message => shown(message),
        };
        let lock = refusal.lock.and_then(|lock| LockName::parse(lock.as_bytes()).ok());
        Self { word, message, lock, cause: None }
    }
}

/// The verb for the `by` of a revocation. Only the access rules are a plural.
fn take_or_takes(by: &str) -> &'static str {
    if by.starts_with(BY_ACCESS_RULES) { "take" } else { "takes" }
}

/// A peer's text, made fit to be shown: shortened, and without control characters.
pub(crate) fn shown(text: &str) -> String {
    const CHARS_MAX: usize = 1000;
    text.chars().take(CHARS_MAX).map(|c| if c.is_control() { char::REPLACEMENT_CHARACTER } else { c }).collect()
}

impl From<io::Error> for DisconnectedError {
    fn from(error: io::Error) -> Self {
        Self::Broken { kind: error.kind(), message: error.to_string() }
    }
}

/// A peer's bytes, for a message about them.
pub(crate) struct Excerpt<'a>(pub(crate) &'a [u8]);

impl fmt::Display for Excerpt<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const BYTES_MAX: usize = 60;
        let part = &self.0[..self.0.len().min(BYTES_MAX)];
        write!(f, "\"{}\"", part.escape_ascii())?;
        if part.len() < self.0.len() { write!(f, " and {} bytes more", self.0.len() - part.len()) } else { Ok(()) }
    }
}
