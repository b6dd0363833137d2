//! The client library: connect to a daemon, acquire locks, and know for how long they are held.
//!
//! A [`Client`] is one connection, and one session of the daemon. [`Client::lock`] acquires a lock
//! and returns a [`Held`]. Dropping it releases the lock, and [`Held::lost`] reports if the lock is
//! lost before that. [`blocking`] has the same without `async`. [`Builder::once`] runs a function
//! once for a period among all hosts, and [`Builder::lead`] runs one on one host at a time.
//!
//! ```
//! use distrilock_client::Client;
//!
//! # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let daemon = distrilock_testing::InProcess::start();
//! # let servers = daemon.servers();
//! // Or the servers that the environment or `client.toml` names: `Server::defaults()?`.
//! let client = Client::connect(&servers).await?;
//! let held = client.lock("backup").wait().acquire().await?;
//! // Work that nobody else may do meanwhile.
//! held.release().await?;
//! # Ok(()) }
//! ```
//!
//! Three things are guaranteed:
//!
//! - A lock never counts as held once it may have been granted to somebody else. The client sends
//!   heartbeats. If they are not answered, it gives its locks up by its own clock, before the
//!   daemon gives the client up. The program then has [`stop_within`](Builder::stop_within) to stop
//!   its work. If the connection breaks, only the daemon's [lock delay](Client::lock_delay) keeps
//!   the lock closed for that long. A kick can [allow less time](KickOutcome::may_overlap).
//!   The library stops nothing by itself: if that time ends first, it only logs an error.
//! - Dropping the future of an acquire never leaves a lock behind.
//! - A client never reconnects on its own: a new connection is a new session, and holds nothing.
//!
//! An address `ws://HOST` needs the feature `websocket`, `tls://HOST` needs the feature `tls`, and
//! `wss://HOST` needs both.

mod acquire;
pub mod blocking;
mod cause;
mod client;
mod config;
mod connect;
mod driver;
mod encoding;
mod error;
mod functions;
mod link;
mod log;
#[doc(hidden)]
pub mod names;
mod older_daemon;
mod ops;
#[doc(hidden)]
pub mod readiness;
mod session;
#[doc(hidden)]
pub mod text;
mod time;
#[cfg(feature = "tls")]
mod tls;

pub use acquire::Acquire;
pub use acquire::grant::HeldLock;
pub use acquire::held::Held;
pub use acquire::wanted::Wanted;
pub use client::Client;
pub use config::ConfigError;
pub use connect::address::{ParseServerError, Server};
pub use connect::first_acquire::FirstAcquire;
pub use connect::{Builder, introduction_of_this_process};
pub use distrilock_protocol::name::{LockName, NameError};
pub use distrilock_protocol::pool::{Labels, Member, PoolUse, Share};
pub use distrilock_protocol::v1::{
    Attempt, Changes, Drained, ErrorWord, Introduction, Kicked, LastRun, Listed, ModeWord, Peeked, Replace,
    SessionInfo, Token, Welcome,
};
pub use distrilock_protocol::v1::{BackgroundProcess, CauseWord, Detail, JobSchedule, LockSettings, Obstacle};
pub use distrilock_protocol::v1::{Change, ChangeError, Configured, NameSettings, Pause, PoolMember, Unconfirmed};
pub use distrilock_protocol::v1::{ChangesWithDelays, DelayWord, LockDelay, RecordedSequence, Reservation, WithDelay};
pub use distrilock_protocol::v1::{
    HistoryChange, HistoryEvent, HistoryPage, HistoryQuery, HistorySummary, HistoryUser,
};
pub use distrilock_protocol::v1::{JobFailure, JobGap};
#[doc(hidden)]
pub use encoding::{TEXT_PREFIX, escaped, path_of_name, text_of_name};
pub use encoding::{name_of_text, shown_name};
pub use error::{AcquireError, AttemptError, ConnectError, DisconnectedError, LostError, RequestError, ServerError};
pub use functions::lead::LeadError;
pub use functions::once::OnceError;
pub use functions::scheduled_job::{CalendarUnit, ScheduledJob};
pub use ops::job_runs::{JobRuns, JobState};
pub use ops::kick::KickOutcome;
pub use ops::run_record::RunRecord;
pub use ops::watch::Watch;
pub use session::Standing;
pub use time::boottime::BootTime;

// The command and the daemon use these. They are no interface for other programs.
#[doc(hidden)]
pub use acquire::job;
#[doc(hidden)]
pub use cause::{RefusalCause, WithCause};
#[doc(hidden)]
pub use config::{DamagedFile, host_file};
#[doc(hidden)]
pub use connect::{host_names, own_socket};
#[doc(hidden)]
pub use text::shell;
#[doc(hidden)]
pub use time::silence;
#[cfg(feature = "tls")]
#[doc(hidden)]
pub use tls::{certificate, der, handshake, pem};
