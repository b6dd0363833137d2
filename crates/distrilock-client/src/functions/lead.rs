//! A leader: work that runs whenever the program has a lock.

use std::time::Duration;

use super::warn;
use crate::acquire::held::Held;
use crate::connect::Builder;
use crate::connect::address::Server;
use crate::connect::first_acquire::FirstAcquire;
use crate::error::{AcquireError, ConnectError, ServerError};
use crate::session::Standing;
use distrilock_protocol::v1::ErrorWord;

/// The pause before a leader connects again starts at this, and doubles.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(8);

/// Why [`Builder::lead`] has given up: a mistake that no further attempt would fix.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LeadError {
    /// No server would ever serve this client.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// The locks would never be granted.
    #[error(transparent)]
    Acquire(#[from] AcquireError),
}

impl Builder {
    /// Connects, waits for the locks without limit, and awaits `work`. A loss drops the work's
    /// future; this then connects and waits again, as `distrilock elect` does. If the work ends
    /// while the locks are held, this releases them and returns its result. A release that the
    /// daemon does not confirm counts as a loss, since others may have had the locks during the
    /// work: the result is dropped, and the work runs again.
    ///
    /// Dropping a future does not stop a task or a thread that it has started. An unreachable
    /// daemon is tried for ever, and a line on standard error says why. So is one with which TLS
    /// fails because of a certificate or a key, since those may be renewed meanwhile.
    ///
    /// # Errors
    /// A mistake that no further attempt would fix, such as a wrong name or a denied token. Until
    /// the first connection, that includes a port without TLS, and a daemon that demands a
    /// certificate from a client that names none.
    ///
    /// # Cancel safety
    /// Dropping the future drops that of the work, and then releases the locks.
    ///
    /// ```
    /// use distrilock_client::{Client, FirstAcquire};
    ///
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let daemon = distrilock_testing::InProcess::start();
    /// # let servers = daemon.servers();
    /// # async fn serve(_: Option<u64>) {}
    /// let locks = FirstAcquire::new(["scheduler"]).fence();
    /// Client::builder().lead(&servers, locks, async |held| serve(held.fence()).await).await?;
    /// # Ok(()) }
    /// ```
    pub async fn lead<T>(
        self,
        servers: &[Server],
        locks: FirstAcquire,
        mut work: impl AsyncFnMut(&Held) -> T,
    ) -> Result<T, LeadError> {
        let mut election = Election::default();
        loop {
            let pause = match self.clone().connect(servers).await {
                Err(error) => election.pause_after_failure(error.into())?,
                Ok(client) => match locks.clone().wait().acquire(&client, Duration::ZERO).await {
                    Err(error) => election.pause_after_failure(error.into())?,
                    Ok(held) => {
                        let result = tokio::select! {
                            biased;
                            _ = held.lost() => None,
                            result = work(&held) => Some(result),
                        };
                        match election.end_term(held, result).await {
                            TermEnd::Finished(result) => return Ok(result),
                            TermEnd::Lost { pause } => pause,
                        }
                    }
                },
            };
            tokio::time::sleep(pause).await;
        }
    }
}

/// Decides whether to wait for the locks again, and when.
#[derive(Default)]
pub(crate) struct Election {
    /// The previous pause, which the next one doubles. Zero before the first.
    last_pause: Duration,
    /// The reason that was last printed, so that it is not repeated.
    last_warning: String,
    /// Whether a daemon has ever served this leader, which shows that its settings are right.
    has_connected: bool,
}

/// How a leader's hold has ended.
pub(crate) enum TermEnd<T> {
    /// The work has ended by itself.
    Finished(T),
    /// The locks are lost. Wait for them again after this pause.
    Lost { pause: Duration },
}

impl Election {
    /// Returns the pause before the next attempt, or the error if there is to be none.
    pub(crate) fn pause_after_failure(&mut self, error: LeadError) -> Result<Duration, LeadError> {
        if matches!(error, LeadError::Acquire(_)) {
            self.has_connected = true;
        }
        if self.is_permanent(&error) {
            return Err(error);
        }
        Ok(self.pause_after(error.to_string()))
    }

    fn is_permanent(&self, error: &LeadError) -> bool {
        match error {
            LeadError::Connect(ConnectError::Unreachable(attempts)) => {
                attempts.iter().all(|attempt| self.is_refused_for_good(&attempt.failure))
            }
            LeadError::Connect(ConnectError::NoServer | ConnectError::TooLong { .. }) => true,
            LeadError::Connect(ConnectError::System(_)) => false,
            LeadError::Acquire(error) => matches!(
                error,
                AcquireError::BadName(_)
                    | AcquireError::BadRequest { .. }
                    | AcquireError::TooOld { .. }
                    | AcquireError::Denied { .. }
                    | AcquireError::Deadlock { .. }
                    | AcquireError::Mismatch { .. }
                    | AcquireError::TooSlow { .. }
            ),
        }
    }

    fn is_refused_for_good(&self, failure: &ServerError) -> bool {
        match failure {
            ServerError::NoWebSocket
            | ServerError::NoTls
            | ServerError::TokenInClear
            | ServerError::NoTime { .. }
            | ServerError::Refused { word: ErrorWord::Denied | ErrorWord::BadRequest, .. } => true,
            // It is the server that has changed, and its administrator may undo that.
            _ if self.has_connected => false,
            #[cfg(feature = "tls")]
            _ if crate::tls::is_wrong_setting(failure) => true,
            _ => false,
        }
    }

    /// Releases the locks once the work has ended, and decides whether to lead again. `result` is
    /// that of the work, or `None` if a loss dropped the work or kept it from starting.
    pub(crate) async fn end_term<T>(&mut self, held: Held, result: Option<T>) -> TermEnd<T> {
        let standing = held.standing();
        let released = held.release().await;
        // Work that returns after a loss has not chosen to end.
        let why = match (standing, released, result) {
            (Standing::Lost(lost), ..) => lost.to_string(),
            (_, Err(error), _) => error.to_string(),
            (_, Ok(()), Some(result)) => return TermEnd::Finished(result),
            (_, Ok(()), None) => unreachable!("a lost lock stays lost"),
        };
        // The locks were granted, so any earlier outage is over: start with the shortest pause.
        *self = Self { has_connected: true, ..Self::default() };
        TermEnd::Lost { pause: self.pause_after(why) }
    }

    fn pause_after(&mut self, why: String) -> Duration {
        // An outage takes one line, however long it lasts.
        if why != self.last_warning {
            warn(&format!("a leader waits for its lock again: {why}"));
            self.last_warning = why;
        }
        self.last_pause = (2 * self.last_pause).clamp(PAUSE_MIN, PAUSE_MAX);
        self.last_pause
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::AttemptError;

    fn failed_at_each(failures: impl IntoIterator<Item = ServerError>) -> LeadError {
        let attempt = |failure| AttemptError { server: Server::Tcp("db1:1".to_owned()), failure };
        ConnectError::Unreachable(failures.into_iter().map(attempt).collect()).into()
    }

    fn denied() -> ServerError {
        ServerError::Refused { word: ErrorWord::Denied, message: "unknown token".to_owned() }
    }

    fn down() -> ServerError {
        ServerError::TimedOut { after: Duration::from_secs(2) }
    }

    #[test]
    fn a_leader_gives_up_only_if_every_server_refuses_it() {
        let mut election = Election::default();
        assert!(election.pause_after_failure(failed_at_each([denied(), down()])).is_ok());
        assert!(election.pause_after_failure(failed_at_each([denied(), denied()])).is_err());
        assert!(election.pause_after_failure(ConnectError::NoServer.into()).is_err());
    }

    #[test]
    fn the_pauses_of_an_outage_grow_to_a_limit() {
        let mut election = Election::default();
        let pauses = [(); 5].map(|()| election.pause_after_failure(failed_at_each([down()])).unwrap().as_secs());
        assert_eq!(pauses, [1, 2, 4, 8, 8]);
    }

    /// A daemon has answered the leader's request, and comes back with a demand for certificates.
    #[cfg(feature = "tls")]
    #[test]
    fn a_leader_outlasts_a_change_of_its_server() {
        let demand = || failed_at_each([ServerError::Tls { what: crate::tls::CERTIFICATE_REQUIRED.to_owned() }]);
        let mut election = Election::default();
        assert!(election.pause_after_failure(demand()).is_err());
        election.pause_after_failure(AcquireError::Closing { message: String::new(), lock: None }.into()).unwrap();
        assert!(election.pause_after_failure(demand()).is_ok());
    }
}
