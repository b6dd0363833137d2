//! The daemon's own problems, for commands such as `distrilock status` and `distrilock doctor`.

use crate::client::Client;
use crate::error::RequestError;
use distrilock_protocol::v1::{HealthReport, Op, RequestObject};

impl Client {
    /// Asks the daemon what is wrong with it. Daemons up to 0.4 refuse with `unknown_op`.
    #[doc(hidden)]
    pub async fn health(&self) -> Result<HealthReport, RequestError> {
        self.ask(&RequestObject::from(&Op::Health)).await
    }
}
