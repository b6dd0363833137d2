//! Tells the daemon which processes keep a lock: those that the command of `distrilock run` has
//! left behind, or those that share the descriptor of `distrilock lock`.

use serde::de::IgnoredAny;

use crate::client::Client;
use crate::error::RequestError;
use distrilock_protocol::v1::{BackgroundProcess, Op, RequestObject};

impl Client {
    /// Says which processes keep this session's locks. Earlier daemons refuse with `unknown_op`.
    #[doc(hidden)]
    pub async fn show_background(&self, processes: Vec<BackgroundProcess>) -> Result<(), RequestError> {
        self.ask::<IgnoredAny>(&RequestObject::from(&Op::Background(processes))).await.map(drop)
    }
}
