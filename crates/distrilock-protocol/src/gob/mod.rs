//! The part of Go's encoding/gob that version 0.1 needs (docs/reference/protocol.md, 8.1).
//!
//! A stream is a sequence of messages, each prefixed by its length, and each a type definition or a
//! value. A sender chooses its own type ids and may send fields that we do not know, so definitions
//! are read generically; they show how to skip the values of unknown fields. Replies have one fixed
//! form.
//!
//! A value is a type id and a struct. Each field of a struct is preceded by a *delta*: its number
//! minus that of the previous field, which starts at -1. Fields whose value is zero are left out,
//! and a delta of 0 ends the struct. Version 0.1 has these two structs:
//!
//! | field | `LockRequest` | `LockResponse` |
//! |---|---|---|
//! | 0 | `VersionMajor` | the `LockRequest` that it answers |
//! | 1 | `VersionMinor` | `Result` |
//! | 2 | `Command` | `Reason` |
//! | 3 | `LockName` | `IsLocked` |
//!
//! This is the reply to a successful acquire of `lock1`:
//!
//! ```text
//! 12                 18 bytes follow
//! ff 82              type 65: one byte follows, which is twice the id
//! 01                 field 0, the request:
//!   02 01              field 1, VersionMinor, is 1 (field 0 is zero, and left out)
//!   01 02              field 2, Command, is 2
//!   01 05 "lock1"      field 3, LockName, has 5 bytes
//!   00                 end of the request
//! 01 02              field 1, Result, is 2
//! 00                 end of the reply
//! ```
//!
//! The bytes are not trusted. An announced length is only ever compared with the number of bytes
//! received, every step of a loop consumes a byte, and nesting has a fixed limit. So time and
//! memory depend on the number of bytes received, not on their content.

mod error;
mod primitive;
mod stream;
mod type_table;
mod types;
mod value;

use std::mem;

use super::v0::{Outcome, OwnedReply, Reply, Request};
pub use error::{DEFINITIONS_MAX, DEPTH_MAX, FIELDS_MAX, GobError, SUSPENDED_BYTES_MAX};
use primitive::{Reader, append_uint, integer_width};
pub use stream::{Decoded, Decoder};

/// The definitions of the reply's two types, which precede the first reply of a stream. Type 65 is
/// `LockResponse`, type 66 is the `LockRequest` in its first field.
pub const REPLY_DEFINITIONS: [u8; 164] = *b"\x4e\xff\x81\x03\x01\x01\x0cLockResponse\x01\xff\x82\x00\
    \x01\x04\x01\x0bLockRequest\x01\xff\x84\x00\x01\x06Result\x01\x06\x00\x01\x06Reason\x01\x0c\x00\
    \x01\x08IsLocked\x01\x02\x00\x00\x00\
    \x54\xff\x83\x03\x01\x01\x0bLockRequest\x01\xff\x84\x00\x01\x04\x01\x0cVersionMajor\x01\x06\x00\
    \x01\x0cVersionMinor\x01\x06\x00\x01\x07Command\x01\x06\x00\x01\x08LockName\x01\x0c\x00\x00\x00";

/// The definition of the request's type, which precedes a client's first request: 65.
pub const REQUEST_DEFINITION: [u8; 85] = *b"\x54\xff\x81\x03\x01\x01\x0bLockRequest\x01\xff\x82\x00\
    \x01\x04\x01\x0cVersionMajor\x01\x06\x00\x01\x0cVersionMinor\x01\x06\x00\x01\x07Command\x01\x06\
    \x00\x01\x08LockName\x01\x0c\x00\x00\x00";

/// Where the first message of some bytes is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Frame {
    /// Bytes of the length prefix.
    pub header: usize,
    /// Bytes of the message after it.
    pub body: usize,
}

/// Finds the first message of `input`; `None` means that more bytes are needed.
///
/// # Errors
///
/// [`GobError`] if no further bytes could make it a message of at most `body_bytes_max`.
pub fn split(input: &[u8], body_bytes_max: usize) -> Result<Option<Frame>, GobError> {
    let Some(&first) = input.first() else {
        return Ok(None);
    };
    let width = integer_width(first).ok_or(GobError::Length(first))?;
    let mut reader = Reader::new(input);
    // The first byte is valid, so this fails only if the rest of the length has not come yet.
    let Ok(length) = reader.uint() else {
        return Ok(None);
    };
    let header = width + 1;
    match usize::try_from(length) {
        Ok(0) => Err(GobError::Empty),
        Ok(body) if body <= body_bytes_max => {
            let is_complete = input.len() - header >= body;
            if is_complete { Ok(Some(Frame { header, body })) } else { Ok(None) }
        }
        _ => Err(GobError::TooLong { length, maximum: body_bytes_max }),
    }
}

/// Reads a WebSocket message, which is a stream of its own: definitions, then one value. Anything
/// after that is ignored. `None` means that it gets no reply.
pub fn decode_message(bytes: &[u8], body_bytes_max: usize) -> Option<Request> {
    let mut decoder = Decoder::default();
    let mut rest = bytes;
    loop {
        // A bad length and an incomplete message both mean no reply: no more bytes will come.
        let Frame { header, body } = split(rest, body_bytes_max).ok()??;
        let (message, after) = rest[header..].split_at(body);
        match decoder.message(message).ok()? {
            Decoded::Definition => rest = after,
            Decoded::Request(request) => return Some(request),
            Decoded::Unanswered => return None,
        }
    }
}

/// Appends `reply` as one message of type 65 of [`REPLY_DEFINITIONS`].
pub fn encode_reply(reply: &Reply<'_>, out: &mut Vec<u8>) {
    append_message(out, |out| {
        // Every reply starts alike: type 65 (ff 82), field 0 (01), and in it `VersionMinor` (02),
        // which is 1 (01).
        out.extend_from_slice(b"\xff\x82\x01\x02\x01");
        let mut delta = 1;
        append_uint_field(reply.command.into(), &mut delta, out);
        append_bytes_field(reply.name, &mut delta, out);
        out.push(0);
        delta = 1;
        append_uint_field(reply.outcome as u64, &mut delta, out);
        append_bytes_field(reply.reason.as_bytes(), &mut delta, out);
        append_uint_field(reply.is_locked.into(), &mut delta, out);
        out.push(0);
    });
}

/// Appends `request` as one message of type 65 of [`REQUEST_DEFINITION`].
pub fn encode_request(request: &Request, out: &mut Vec<u8>) {
    append_message(out, |out| {
        // Type 65.
        out.extend_from_slice(b"\xff\x82");
        let mut delta = 1;
        append_uint_field(request.major.into(), &mut delta, out);
        append_uint_field(request.minor.into(), &mut delta, out);
        append_uint_field(request.command.into(), &mut delta, out);
        append_bytes_field(&request.name, &mut delta, out);
        out.push(0);
    });
}

/// Reads a reply without its length prefix. It reads no definitions, so it understands only a
/// daemon that sends exactly [`REPLY_DEFINITIONS`], as ours does.
pub fn decode_reply(body: &[u8]) -> Option<OwnedReply> {
    let mut reader = Reader::new(body);
    let mut reply = OwnedReply {
        command: 0,
        name: Box::default(),
        outcome: Outcome::Failed,
        reason: Box::default(),
        is_locked: false,
    };
    if reader.int().ok()? != 65 {
        return None;
    }
    let mut next = 0;
    // The numbers of the fields are in the table at the top. A reply without a valid `Result` is
    // refused, so the `Failed` above is only a placeholder.
    let mut outcome = None;
    while let Some(index) = reader.field(&mut next).ok()? {
        match index {
            0 => decode_echo(&mut reader, &mut reply)?,
            1 => outcome = Outcome::from_code(reader.byte().ok()?),
            2 => reply.reason = str::from_utf8(reader.bytes().ok()?).ok()?.into(),
            3 => reply.is_locked = reader.uint().ok()? != 0,
            _ => return None,
        }
    }
    reply.outcome = outcome?;
    Some(reply)
}

/// Reads the `LockRequest` inside a reply. Its version (fields 0 and 1) is not needed.
fn decode_echo(reader: &mut Reader<'_>, reply: &mut OwnedReply) -> Option<()> {
    let mut next = 0;
    while let Some(index) = reader.field(&mut next).ok()? {
        match index {
            0 | 1 => drop(reader.byte().ok()?),
            2 => reply.command = reader.byte().ok()?,
            3 => reply.name = reader.bytes().ok()?.into(),
            _ => return None,
        }
    }
    Some(())
}

/// Appends what `body` appends, prefixed by its length.
fn append_message(out: &mut Vec<u8>, body: impl FnOnce(&mut Vec<u8>)) {
    // Most lengths take one byte, so reserve one, and make more room afterwards if need be.
    let start = out.len();
    out.push(0);
    body(out);
    let length = out.len() - start - 1;
    match u8::try_from(length) {
        Ok(length @ 0..0x80) => out[start] = length,
        _ => {
            let mut prefix = Vec::with_capacity(9);
            append_uint(length as u64, &mut prefix);
            out.splice(start..=start, prefix);
        }
    }
}

/// Appends a field after its `delta`, and sets `delta` for the next field. A zero is not sent:
/// `delta` grows by one instead.
fn append_uint_field(number: u64, delta: &mut u8, out: &mut Vec<u8>) {
    if number == 0 {
        *delta += 1;
        return;
    }
    out.push(mem::replace(delta, 1));
    append_uint(number, out);
}

/// Appends a string field, which is its length and then its bytes. An empty one is not sent.
fn append_bytes_field(bytes: &[u8], delta: &mut u8, out: &mut Vec<u8>) {
    append_uint_field(bytes.len() as u64, delta, out);
    out.extend_from_slice(bytes);
}

#[cfg(test)]
mod tests;
