//! The op `once`, by which the daemon decides whether a run is due, and records it.

use crate::client::Client;
use crate::error::RequestError;
use distrilock_protocol::v1::{OnceReply, OnceRequest, Op, RequestObject};

impl Client {
    /// Whether the daemon knows the op `once`. Not part of the library's interface.
    #[doc(hidden)]
    #[must_use]
    pub fn knows_once(&self) -> bool {
        self.handle.knows_once
    }

    /// Sends one step of a run. Not part of the library's interface.
    #[doc(hidden)]
    pub async fn once_step(&self, request: OnceRequest) -> Result<OnceReply, RequestError> {
        self.ask(&RequestObject::from(&Op::Once(Box::new(request)))).await
    }
}
