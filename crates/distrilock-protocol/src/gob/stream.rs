//! [`Decoder`] reads the messages of a client's gob stream, one by one, and turns them into
//! requests. It remembers the stream's type definitions, and leaves values to `value.rs`.
//!
//! | the message | the decoder | [`Decoded`] |
//! |---|---|---|
//! | defines a type | adds it to `types` | `Definition` |
//! | defines a type whose id is taken | ignores it | `Unanswered` |
//! | is a request | returns it | `Request` |
//! | is any other value | ignores it | `Unanswered` |
//! | is the start of a value | keeps it in `suspended` | `Definition` |
//!
//! The last row is rare. A field of Go's type `interface` can hold any type. If that type has not
//! been sent before, its definition comes in the middle of the value, and ends the message:
//!
//! ```text
//! message 1   A  definition     the decoder adds the type, and keeps A in `suspended`
//! message 2   B                 the decoder reads the value again from its start, as A B
//! ```

use std::mem;

use serde::{Deserialize, Serialize};

use super::error::{GobError, SUSPENDED_BYTES_MAX};
use super::primitive::{CutError, Reader};
use super::type_table::TypeTable;
use super::types::Type;
use super::value::{Stop, read_request};
use crate::v0::Request;

/// What a message is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decoded {
    /// A type definition, or the start of a value that ends in one. There is no request yet.
    Definition,
    /// A request.
    Request(Request),
    /// A value or a definition that Go's decoder refuses, so that it gets no reply (see
    /// [`v0`](crate::v0)). The stream continues with the next message.
    Unanswered,
}

/// What has to be remembered of one stream, as far as it has been read. It is serialized for the
/// hand-over to the daemon's next process.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Decoder {
    pub(super) types: TypeTable,
    /// The start of a value that continues in the next message, or empty.
    pub(super) suspended: Vec<u8>,
}

impl Decoder {
    /// Reads one message, without its length prefix: a definition, a value, or the rest of a value.
    ///
    /// # Errors
    ///
    /// [`GobError`] if a definition is corrupt or exceeds a limit: nothing sent after it could be
    /// understood. Corrupt *values* are [`Decoded::Unanswered`], since they harm only themselves.
    pub fn message(&mut self, body: &[u8]) -> Result<Decoded, GobError> {
        if !self.suspended.is_empty() {
            let mut joined = mem::take(&mut self.suspended);
            let replayed = joined.len();
            joined.extend_from_slice(body);
            return self.value_message(&joined, replayed);
        }
        let mut reader = Reader::new(body);
        // A value starts with the id of its type, and a definition with the negated id.
        let id = reader.int().map_err(|CutError| GobError::TypeId)?;
        if id >= 0 {
            return self.value_message(body, 0);
        }
        let definition = Type::read(&mut reader)?;
        if !reader.is_empty() {
            return Err(GobError::Definition);
        }
        Ok(if self.types.define(id, definition)? { Decoded::Definition } else { Decoded::Unanswered })
    }

    /// Reads a value. One that was suspended is read again from its start: the first `replayed`
    /// bytes of `body` are then from earlier messages.
    fn value_message(&mut self, body: &[u8], replayed: usize) -> Result<Decoded, GobError> {
        match read_request(&mut self.types, body, replayed) {
            Ok(request) => Ok(Decoded::Request(request)),
            Err(Stop::Refused) => Ok(Decoded::Unanswered),
            Err(Stop::Suspended { at }) if at <= SUSPENDED_BYTES_MAX => {
                self.suspended.extend_from_slice(&body[..at]);
                Ok(Decoded::Definition)
            }
            Err(Stop::Suspended { at }) => Err(GobError::TooLong { length: at as u64, maximum: SUSPENDED_BYTES_MAX }),
            Err(Stop::Malformed(reason)) => Err(reason),
        }
    }
}
