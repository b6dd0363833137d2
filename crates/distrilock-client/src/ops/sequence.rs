//! The recorded sequence number of a lock.

use crate::client::Client;
use crate::error::RequestError;
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{Op, RecordedSequence, RequestObject};

impl Client {
    /// Returns the highest [sequence number](crate::Acquire::sequence) with which a lock has been
    /// granted. See there for an example.
    ///
    /// # Errors
    /// [`RequestError::Refused`] with the word `unknown_op` if the daemon is too old for that, and
    /// with `storage` if the record is damaged.
    pub async fn sequence(&self, name: &str) -> Result<RecordedSequence, RequestError> {
        let lock = LockName::parse(name.as_bytes())?;
        self.ask(&RequestObject::from(&Op::Sequence { lock, reset: false })).await
    }

    /// Forgets that number, so that any number is granted next, and returns what it was. See
    /// [`Acquire::sequence`](crate::Acquire::sequence) for an example.
    ///
    /// # Errors
    /// [`RequestError::Refused`] with the word `denied` if this session may not take the lock
    /// exclusively, and with `unknown_op` if the daemon is too old for that.
    pub async fn reset_sequence(&self, name: &str) -> Result<RecordedSequence, RequestError> {
        let lock = LockName::parse(name.as_bytes())?;
        self.ask(&RequestObject::from(&Op::Sequence { lock, reset: true })).await
    }
}
