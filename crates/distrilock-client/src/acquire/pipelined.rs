//! Lets a client's first [`Acquire`] take over the request that went out with the hello.
//!
//! [`Builder::connect_and_acquire`](crate::Builder::connect_and_acquire) sends an acquire while it
//! connects, to save a round trip. Usually the program then only has to wait for that answer. In
//! three cases, the client gives that request up, and sends an ordinary one:
//!
//! 1. The program asks for something else.
//! 2. The daemon is too old for pipelining, or has not agreed to this client's times.
//! 3. The daemon would let a limited wait last too long.
//!
//! For an example of the third, a program wants to wait 10 s, and the daemon takes 4 s to start.
//! The daemon counts from when it reads the request, so it would answer at second 14. The client
//! therefore times the remaining 6 s itself. At second 10 it cancels the request, and sends one
//! that waits a millisecond. The answer to that, a grant or a timeout, is the result.

use std::sync::Arc;
use std::time::Duration;

use super::wanted::AcquireRequest;
use super::{Acquire, Acquired, Waiting};
use crate::cause::WithCause;
use crate::driver::shared::Pipelined;
use crate::error::AcquireError;
use crate::time::boottime::BootTime;

/// By how much a pipelined wait may outlast its limit.
const OVERRUN_MAX: Duration = Duration::from_millis(300);

impl Acquire {
    /// Waits for the answer to the `pipelined` request, as the answer to `asked`. Returns `None` in
    /// the three cases above, in which the caller has to send `asked` itself.
    pub(super) async fn adopt(&self, asked: &AcquireRequest, pipelined: Pipelined) -> Option<Acquired> {
        let shared = &self.handle.shared;
        // When this function returns, this abandons the request unless it has been answered.
        let _waiting = Waiting { shared: Arc::clone(shared), id: pipelined.id };
        // Case 1: the program asks for something else.
        if !pipelined.asked.is_like(asked) {
            return None;
        }
        let own_limit = self.own_limit(pipelined.sent);
        tokio::select! {
            biased;
            answer = self.await_grant(asked, pipelined.answer) => match answer {
                // Case 2: this is how the daemon declines a pipelined request. A real mistake has
                // the same word; the ordinary request is then refused too, and reports it.
                Err(WithCause { error: AcquireError::BadRequest { .. }, .. }) => None,
                answer => Some(answer),
            },
            // Case 3: the time is over, and `AcquireRequest::after` leaves the next request a
            // millisecond. Without `own_limit`, this branch is disabled.
            () = shared.sleep(own_limit.unwrap_or_default()), if own_limit.is_some() => None,
        }
    }

    /// How long from now the client waits for the answer to a request that was `sent` then. `None`
    /// if the wait has no limit, or the daemon will end it in time.
    fn own_limit(&self, sent: BootTime) -> Option<Duration> {
        // The caller has subtracted the time spent on connecting (`FirstAcquire::acquire`).
        let limit = self.limit()?;
        // The daemon has answered the hello by now, so this is about how late it read the request.
        let was_slow = BootTime::now().saturating_since(sent) > OVERRUN_MAX;
        // Even if connecting has used the limit up, leave the daemon a moment to answer.
        if was_slow { Some(limit.max(OVERRUN_MAX)) } else { None }
    }
}
