//! [`StampQueue`]: sends requests about a lock's stamp one at a time. The daemon refuses a second
//! one while the first is unanswered.

use std::panic::AssertUnwindSafe;
use std::sync::{Arc, OnceLock};

use tokio::sync::{Mutex, oneshot};

use crate::cause::{RefusalCause, WithCause};
use crate::driver::shared::Shared;
use crate::error::{DisconnectedError, RequestError};
use crate::session::ReplyWithCause;
use distrilock_protocol::v1::{Op, RequestObject};

/// The answer that is still to come, even if its caller has stopped waiting.
type Unanswered = Option<oneshot::Receiver<ReplyWithCause>>;

/// Most locks are never stamped, so the mutex is made on demand.
#[derive(Debug, Default)]
pub(crate) struct StampQueue(AssertUnwindSafe<OnceLock<Box<Mutex<Unanswered>>>>);

impl StampQueue {
    /// Sends a request once all earlier ones are answered.
    pub(crate) async fn ask(&self, shared: &Arc<Shared>, op: &Op) -> ReplyWithCause {
        let mut unanswered = self.0.get_or_init(Box::default).lock().await;
        if let Some(abandoned) = unanswered.as_mut() {
            let _ = abandoned.await;
        }
        let answer = shared.with(|session, now| session.ask_with_cause(now, &RequestObject::from(op)));
        let reply = unanswered.insert(answer).await;
        *unanswered = None;
        reply.map_err(|_| RequestError::from(DisconnectedError::Dropped))?
    }
}

/// Whether a request is too new for the daemon.
pub(crate) fn is_too_new(failure: &WithCause<RequestError>) -> bool {
    // Another queue of the same client can still cause a refusal with the same word.
    failure.error.may_be_unknown_field() && failure.cause != Some(RefusalCause::SecondStamp)
}
