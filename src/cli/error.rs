//! Why the command ends before its work is done, and the exit status for each reason.

use std::borrow::Cow;
use std::io;
use std::time::Duration;

use super::options::invocation::DISTRILOCK;
use super::options::names::{as_argument, shown, with_paths};
use super::options::usage_error::UsageError;
use super::options::{AcquireOptions, Reentry, STOP_MARGIN};
use super::status;
use distrilock_client::shell;
use distrilock_client::{
    AcquireError, AttemptError, CauseWord, Client, ConfigError, ConnectError, DisconnectedError, ErrorWord, LockName,
    LostError, Obstacle, RefusalCause, RequestError, Server, ServerError,
};
use distrilock_protocol::v1::{CONNECT_AGAIN, DAEMON_STOPS};

/// How the library's errors refer to the stop time. The command adds a remedy with its own option.
const STOP_TIME_METHOD: &str = " (`stop_within`)";

#[derive(Debug, thiserror::Error)]
pub(super) enum CommandError {
    #[error("{0}; see distrilock --help")]
    Usage(#[from] UsageError),
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error("{}{}", describe_connect(.error), connect_remedy(.error))]
    Connect { error: ConnectError },
    #[error("{}; server: {server}{}", describe_acquire(.error), acquire_remedy(.error, *.cause))]
    Acquire { server: Server, error: AcquireError, cause: Option<RefusalCause> },
    /// The daemon has said busy because of a pause or a lock delay, so nobody is known to work
    /// under the lock. `refusal` is the daemon's own answer, which `lock --json` reports.
    #[error("{} cannot be acquired now: {}; see: {}", shown(.lock.as_str()), .obstacle.why, who(Some(.lock)))]
    Closed { lock: LockName, obstacle: Obstacle, refusal: Box<Self> },
    #[error(transparent)]
    OwnLock(OwnLockError),
    #[error("the daemon did not answer within {} ms, so {so}; look at that daemon (systemctl status distrilock); server: {server}", .after.as_millis())]
    NoAnswer { server: Server, after: Duration, so: &'static str },
    #[error(
        "the daemon is older than this command, and keeps no records that outlive a lock: upgrade distrilockd; \
         server: {server}"
    )]
    NoRecord { server: Server },
    /// Stdout is a closed pipe, as after `| head`. That is not a failure.
    #[error("nobody reads the output any more")]
    ReaderGone,
    #[error("{}; server: {server}", with_shown_names(.error))]
    Request { server: Server, error: RequestError },
    #[error("{}; stop the work that it guards; server: {server}", describe_loss(.lost))]
    Lost { server: Server, lost: LostError },
    #[error(
        "cannot have {count} more files open: {error}; raise the limit, for example with ulimit -n 1024 or LimitNOFILE="
    )]
    Descriptors { count: usize, error: io::Error },
    #[error("cannot {what}: {error}")]
    System { what: &'static str, error: io::Error },
    #[error("cannot {what} {path}: {error}")]
    File { what: &'static str, path: String, error: io::Error },
    #[error("{0}")]
    Verb(Box<dyn VerbError>),
}

/// This command wants a lock whose holder waits for it.
#[derive(Debug, thiserror::Error)]
pub(super) enum OwnLockError {
    #[error(
        "the distrilock run around this command holds {}, and waits for this command to end: take the lock only once{remedy}",
        shown(.lock.as_str())
    )]
    OfRun { lock: LockName, remedy: &'static str },
    #[error(
        "an earlier line of this shell holds {}, perhaps as another user, so the shell would wait for itself: release the \
         lock first, or take it only once",
        shown(.lock.as_str())
    )]
    OfScript { lock: LockName },
}

/// An error that only one verb has. Its type stays in that verb's module.
pub(super) trait VerbError: std::error::Error + Send + Sync {
    /// The exit status. `None` stands for the status of a busy lock, which the user can choose.
    fn status(&self) -> Option<u8>;
}

impl<E: VerbError + 'static> From<E> for CommandError {
    fn from(error: E) -> Self {
        Self::Verb(Box::new(error))
    }
}

impl CommandError {
    pub(super) fn system<E: Into<io::Error>>(what: &'static str) -> impl FnOnce(E) -> Self {
        move |error| Self::System { what, error: error.into() }
    }

    pub(super) fn own_lock(lock: LockName, options: &AcquireOptions) -> Self {
        let remedy = match options.reentry() {
            Reentry::Possible => {
                "; if the outer run holds it exclusively, a run that needs nothing else can use its lock with: \
                 distrilock run --reenter"
            }
            Reentry::Given => {
                "; a run can reenter it only if one outer run holds it exclusively or in the same way, \
                               and has all the other names too"
            }
            Reentry::Impossible => "",
        };
        Self::OwnLock(OwnLockError::OfRun { lock, remedy })
    }

    pub(super) fn scripts_lock(lock: LockName) -> Self {
        Self::OwnLock(OwnLockError::OfScript { lock })
    }

    pub(super) fn request(client: &Client) -> impl Fn(RequestError) -> Self {
        let server = client.server().clone();
        move |error| Self::Request { server: server.clone(), error }
    }

    /// Wraps the failure of a request about the records of runs, which older daemons do not keep.
    pub(super) fn record(client: &Client) -> impl Fn(RequestError) -> Self {
        let server = client.server().clone();
        move |error| match error {
            RequestError::Refused { word: ErrorWord::UnknownOp | ErrorWord::BadRequest, .. } => {
                Self::NoRecord { server: server.clone() }
            }
            error => Self::Request { server: server.clone(), error },
        }
    }

    /// The exit status. `busy` is the status for a lock that cannot be acquired.
    pub(super) fn status(&self, busy: u8) -> u8 {
        match self {
            _ if self.is_replaced() => status::REPLACED,
            Self::Config(ConfigError::Unreadable { error, .. }) if is_fault_of_system(error) => status::SYSTEM,
            Self::Usage(_) | Self::Config(_) => status::USAGE,
            Self::Connect { error } => status_of_connect(error),
            Self::Acquire { error, .. } => status_of_acquire(error, busy),
            Self::Closed { .. } => busy,
            Self::Request { error, .. } => status_of_request(error),
            Self::NoAnswer { .. } => status::UNREACHABLE,
            Self::OwnLock(_) => status::REFUSED,
            Self::NoRecord { .. } => status::PROTOCOL,
            Self::ReaderGone => status::DONE,
            Self::Lost { .. } => status::LOST,
            Self::Descriptors { .. } | Self::System { .. } | Self::File { .. } => status::SYSTEM,
            Self::Verb(error) => error.status().unwrap_or(busy),
        }
    }

    /// Whether a daemon could not be reached or went away before it granted the lock, so that it
    /// may be there again soon.
    pub(super) fn is_outage(&self) -> bool {
        let is_transient = |failure: &ServerError| match failure {
            ServerError::Io(_) | ServerError::TimedOut { .. } | ServerError::Ended(_) => true,
            ServerError::Refused { word, .. } => *word == ErrorWord::Closing,
            _ => false,
        };
        match self {
            Self::Connect { error: ConnectError::Unreachable(attempts) } => {
                attempts.iter().any(|attempt| is_transient(&attempt.failure))
            }
            Self::NoAnswer { .. } => true,
            Self::Acquire { error, .. } => match error {
                AcquireError::Closing { .. } | AcquireError::Lost(LostError::Disconnected(_)) => true,
                AcquireError::Lost(lost) => lost.is_stop(),
                AcquireError::Disconnected(ended) => !matches!(ended, DisconnectedError::Garbage { .. }),
                _ => false,
            },
            _ => false,
        }
    }

    /// Describes an outage without the usual remedies, since the command is already trying again.
    pub(super) fn outage(&self) -> String {
        match self {
            Self::Connect { error: ConnectError::Unreachable(attempts) } => {
                let each = attempts.iter().map(|AttemptError { server, failure }| format!("{server}: {failure}"));
                each.collect::<Vec<_>>().join("; ")
            }
            Self::Acquire { server, error, .. } => match error {
                AcquireError::Disconnected(ended) | AcquireError::Lost(LostError::Disconnected(ended)) => {
                    format!("{ended}; server: {server}")
                }
                // `closing` also answers at a drained daemon. Only its message says which it is.
                AcquireError::Closing { message, .. } => {
                    let cause = message.strip_suffix(CONNECT_AGAIN).unwrap_or(message);
                    format!("{cause}; server: {server}")
                }
                AcquireError::Lost(lost) if lost.is_stop() => format!("{DAEMON_STOPS}; server: {server}"),
                _ => self.to_string(),
            },
            other => other.to_string(),
        }
    }

    /// Whether a newer run has replaced this one, which then must not do its work.
    pub(super) fn is_replaced(&self) -> bool {
        match self {
            Self::Acquire { error: AcquireError::Replaced { .. }, .. } => true,
            Self::Acquire { error: AcquireError::Lost(lost), .. }
            | Self::Request { error: RequestError::Lost(lost), .. }
            | Self::Lost { lost, .. } => matches!(lost, LostError::Replaced { .. }),
            _ => false,
        }
    }

    /// Whether the lock is busy because somebody has paused it, or a member that is needed.
    pub(super) fn is_paused(&self) -> bool {
        match self {
            Self::Acquire { error, .. } => error.is_paused(),
            // A lock is closed either by a pause or by a lock delay.
            Self::Closed { obstacle, .. } => obstacle.cause != CauseWord::Delay,
            _ => false,
        }
    }

    /// Whether the lock is paused, or the daemon cannot tell because it cannot read the settings.
    pub(super) fn may_be_paused(&self) -> bool {
        self.is_paused() || matches!(self, Self::Acquire { cause: Some(RefusalCause::MayBePaused), .. })
    }

    /// Whether the lock is busy although nobody works under it. The command always reports that.
    pub(super) fn is_closed(&self) -> bool {
        self.is_paused() || matches!(self, Self::Closed { .. })
    }

    pub(super) fn is_wrong_host(&self) -> bool {
        matches!(self, Self::Acquire { error: AcquireError::WrongHost { .. }, .. })
    }

    /// Whether this host is refused although a listed one differs from it only in its domain.
    pub(super) fn is_other_domain(&self) -> bool {
        matches!(self, Self::Acquire { cause: Some(RefusalCause::OtherDomain), .. })
    }

    /// Whether the lock is merely busy or closed, or a scheduled job is not due. None of these is a
    /// failure.
    pub(super) fn is_busy(&self) -> bool {
        match self {
            Self::Acquire { error, .. } => matches!(error, AcquireError::Busy { .. } | AcquireError::Timeout { .. }),
            Self::Closed { .. } => true,
            Self::Verb(error) => error.status().is_none(),
            _ => false,
        }
    }
}

/// Whether a file could not be read although nothing is wrong with it or its path.
fn is_fault_of_system(error: &io::Error) -> bool {
    use nix::errno::Errno;
    let errno = error.raw_os_error().map(Errno::from_raw);
    matches!(errno, Some(Errno::EIO | Errno::EMFILE | Errno::ENFILE | Errno::ENOMEM | Errno::ESTALE))
}

pub(super) fn status_of_connect(error: &ConnectError) -> u8 {
    match error {
        ConnectError::Unreachable(attempts) => {
            // Any other status says more than "unreachable". Of several such, the one of the last
            // server counts: `max_by_key` returns the last of equal elements.
            let statuses = attempts.iter().map(|attempt| status_of_failure(&attempt.failure));
            statuses.max_by_key(|status| *status != status::UNREACHABLE).unwrap_or(status::UNREACHABLE)
        }
        ConnectError::NoServer | ConnectError::TooLong { .. } => status::USAGE,
        _ => status::SYSTEM,
    }
}

fn status_of_failure(failure: &ServerError) -> u8 {
    match failure {
        ServerError::Stranger { .. } | ServerError::NotAdmitted { .. } | ServerError::Version { .. } => {
            status::PROTOCOL
        }
        ServerError::Refused { word, .. } => status_of_word(word.as_str()),
        ServerError::NoTime { .. } => status::REFUSED,
        _ => status::UNREACHABLE,
    }
}

/// The status for an error word (docs/reference/protocol.md, section 5). The refusals of an acquire
/// have [`status_of_acquire`] instead.
fn status_of_word(word: &str) -> u8 {
    match word {
        "limit" | "denied" => status::DENIED,
        "storage" => status::SYSTEM,
        "closing" => status::UNREACHABLE,
        "bad_request" | "unknown_op" => status::PROTOCOL,
        "lost" => status::LOST,
        _ => status::REFUSED,
    }
}

fn status_of_acquire(error: &AcquireError, busy: u8) -> u8 {
    match error {
        AcquireError::Busy { .. } | AcquireError::Timeout { .. } => busy,
        AcquireError::Limit { .. } | AcquireError::Denied { .. } => status::DENIED,
        AcquireError::TooOld { .. } | AcquireError::BadRequest { .. } => status::PROTOCOL,
        AcquireError::Storage { .. } => status::SYSTEM,
        AcquireError::Closing { .. } => status::UNREACHABLE,
        AcquireError::Disconnected(ended) => status_of_disconnect(ended),
        AcquireError::Lost(_) => status::LOST,
        AcquireError::BadName(_) => status::USAGE,
        _ => status::REFUSED,
    }
}

fn status_of_request(error: &RequestError) -> u8 {
    match error {
        RequestError::Refused { word, .. } => status_of_word(word.as_str()),
        RequestError::Disconnected(ended) => status_of_disconnect(ended),
        RequestError::Lost(_) => status::LOST,
        RequestError::IncompleteList { .. } => status::SYSTEM,
        RequestError::EndlessList { .. } => status::PROTOCOL,
        // The name is not a lock name, or the request is too long.
        _ => status::USAGE,
    }
}

fn status_of_disconnect(ended: &DisconnectedError) -> u8 {
    match ended {
        DisconnectedError::Garbage { .. } => status::PROTOCOL,
        DisconnectedError::Told { word, .. } => status_of_word(word.as_str()),
        _ => status::UNREACHABLE,
    }
}

pub(super) fn describe_connect(error: &ConnectError) -> String {
    let ConnectError::Unreachable(attempts) = error else { return error.to_string() };
    let lines: Vec<_> = attempts.iter().map(describe_attempt).collect();
    lines.join("\n")
}

/// Says why one server could not be used. Two kinds of failure name methods of the library's
/// builder, which are replaced by the command's options or removed. The other texts may quote a
/// daemon or a user, and stay as they are.
fn describe_attempt(attempt: &AttemptError) -> String {
    let line = format!("cannot connect to {attempt}");
    match attempt.failure {
        // The library's API has only a text for the cause.
        ServerError::Tls { .. } => {
            line.replace("(`ca`)", "(--ca FILE)").replace("(`cert` and `key`)", "(--cert FILE --key FILE)")
        }
        ServerError::NoTime { .. } => line.replace(STOP_TIME_METHOD, ""),
        _ => line,
    }
}

fn describe_acquire(error: &AcquireError) -> String {
    match error {
        AcquireError::TooSlow { .. } => error.to_string().replace(STOP_TIME_METHOD, ""),
        _ => with_shown_names(error),
    }
}

fn connect_remedy(error: &ConnectError) -> &'static str {
    match error {
        ConnectError::Unreachable(attempts)
            if attempts.iter().any(|one| matches!(one.failure, ServerError::NoTime { .. })) =>
        {
            "\nstopping takes up to --kill-after plus two seconds: lower --kill-after"
        }
        _ => "",
    }
}

/// What to do about a refusal, where the message does not say it.
fn acquire_remedy(error: &AcquireError, cause: Option<RefusalCause>) -> Cow<'static, str> {
    let remedy = match error {
        AcquireError::TooSlow { stop_within_max, .. } => return too_slow_remedy(*stop_within_max).into(),
        _ if error.is_paused() => "",
        AcquireError::WrongHost { .. } => return format!("; {DISTRILOCK} pool ls shows them").into(),
        AcquireError::Busy { lock, .. } => {
            return format!(
                "; wait for it, with -w 10m in place of -n (for try, use lock), or see who holds it: {}",
                who(lock.as_ref())
            )
            .into();
        }
        AcquireError::Timeout { lock, .. } => return format!("; see who holds it: {}", who(lock.as_ref())).into(),
        // The advice below would mislead for a pool.
        AcquireError::Mismatch { .. } if cause == Some(RefusalCause::Pool) => "",
        AcquireError::Mismatch { .. } => "; use the same number of slots as the others",
        AcquireError::Deadlock { .. } => {
            "; in each of these jobs, take all names with one distrilock run, or in the same order"
        }
        AcquireError::Limit { .. } => "; chapter 7 of docs/reference/protocol.md lists the daemon's limits",
        AcquireError::BadRequest { .. } => "; is the daemon older than this command?",
        AcquireError::Storage { .. } => "; see the daemon's log",
        AcquireError::Closing { .. } | AcquireError::Disconnected(_) => "; with --retry 10m, the command tries again",
        _ => "",
    };
    remedy.into()
}

fn who(lock: Option<&LockName>) -> String {
    match lock {
        Some(lock) => format!("{DISTRILOCK} who {}", shell::word(&as_argument(lock.as_str()))),
        None => format!("{DISTRILOCK} ls"),
    }
}

/// What a daemon says, with the names of locks as people write them. Not escaped.
fn with_shown_names(error: &impl std::fmt::Display) -> String {
    with_paths(&error.to_string())
}

/// What is lost, and why, with the lock's name as people write it. Not escaped.
pub(super) fn describe_loss(lost: &LostError) -> String {
    match lost {
        LostError::Told { lock, reason } => format!("the lock {} is lost: {reason}", shown(lock.as_str())),
        LostError::Disconnected(DisconnectedError::Silent { .. }) => {
            format!("{lost} (to outlast a longer silence, use --silence-max TIME)")
        }
        lost => lost.to_string(),
    }
}

/// Names the longest `--kill-after` that fits into the stop time that the daemon allows.
fn too_slow_remedy(stop_within_max: Duration) -> String {
    const WHY: &str = "\nstopping takes up to --kill-after plus two seconds";
    match stop_within_max.checked_sub(STOP_MARGIN) {
        Some(kill_after) => {
            format!("{WHY}: here, --kill-after {}ms fits, and so does the default", kill_after.as_millis())
        }
        None => format!("{WHY}: here, no --kill-after fits"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failed_acquire(error: AcquireError) -> CommandError {
        CommandError::Acquire { server: Server::Tcp("db1:40800".into()), error, cause: None }
    }

    fn revoked(by: &str, reason: &str) -> LostError {
        LostError::Revoked { by: by.into(), reason: reason.into(), after: Duration::ZERO }
    }

    /// A drained daemon, a kick and a broken connection are outages too, but the daemon runs on.
    #[test]
    fn an_outage_is_called_a_stop_only_if_it_is_one() {
        let closing = |message: &str| AcquireError::Closing { message: message.into(), lock: None };
        for (error, cause) in [
            (closing("the daemon stops; connect again"), "the daemon stops"),
            (AcquireError::Lost(revoked("the daemon", "the daemon stops")), "the daemon stops"),
            (closing("this daemon grants nothing new"), "this daemon grants nothing new"),
            (closing("joe ended the session: it hangs"), "joe ended the session: it hangs"),
            (
                AcquireError::Lost(LostError::Disconnected(DisconnectedError::Closed)),
                "the daemon closed the connection",
            ),
        ] {
            let error = failed_acquire(error);
            assert!(error.is_outage(), "{error}");
            assert_eq!(error.outage(), format!("{cause}; server: tcp://db1:40800"));
        }
    }

    /// The reason of a revocation is free text, so it decides nothing.
    #[test]
    fn a_stop_is_recognised_whatever_its_reason_says() {
        assert!(revoked("the daemon", "it shuts down").is_stop());
        assert!(!revoked("joe", "the daemon stops").is_stop());
        assert!(!LostError::Replaced { by: "the daemon".into(), after: Duration::ZERO }.is_stop());
    }
}
