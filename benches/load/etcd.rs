//! The calls of etcd that a lock takes, as its own clients make them: gRPC over one HTTP/2
//! connection for each client.
//!
//! A client has a lease, and puts a key with it under the lock's name. Whose key is the oldest
//! holds the lock. Like the other dialects, a call is built once; later ones differ only in the
//! numbers of their streams. Replies contain numbers of the server, so they are searched for what
//! matters in them.

use std::io::{Read, Write};
use std::net::TcpStream;

use anyhow::{Context, Result, ensure};

use crate::pair::{Answer, Name, Verb};

/// A session of etcd's Go client has this lease if nothing else is asked for.
const LEASE_S: u64 = 60;

/// The stream of the first call, which grants the lease. Clients use odd numbers (RFC 9113, section
/// 5.1.1).
const FIRST_STREAM: u32 = 1;

/// The kinds of frames that matter here (RFC 9113, section 6).
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;

const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
const NO_ERROR: [u8; 4] = [0; 4];
const FRAME_HEAD_BYTES: usize = 9;

/// A call, which can be made again and again.
pub(crate) struct Call {
    request: Vec<u8>,
    /// Where in the request the second frame begins.
    data_at: usize,
    stream: u32,
    /// What a successful reply contains.
    expected: Vec<u8>,
}

impl Call {
    /// One half of a pair for the client at this port. With `wait`, etcd's lock service queues
    /// the client; otherwise this is the transaction with which its Go client begins, which costs
    /// less.
    pub(crate) fn new(verb: Verb, name: &Name, wait: bool, port: u16) -> Self {
        let lease = u64::from(port);
        let queue = [name, &b"/"[..]].concat();
        let key = [&queue[..], format!("{lease:x}").as_bytes()].concat();
        let release = FIRST_STREAM + 4;
        match verb {
            Verb::Acquire if wait => {
                Self::on(release - 2, "/v3lockpb.Lock/Lock", &[bytes(1, name), number(2, lease)].concat(), key)
            }
            // If the key was never created: create it, and get the oldest of the queue.
            Verb::Acquire => {
                let is_new = [number(2, 1), bytes(3, &key), number(5, 0)].concat();
                let put = [bytes(1, &key), number(3, lease)].concat();
                let queue_end = [name, &b"0"[..]].concat();
                let oldest = [bytes(1, &queue), bytes(2, &queue_end), number(3, 1), number(5, 1), number(6, 2)];
                let then = [bytes(2, &bytes(2, &put)), bytes(2, &bytes(1, &oldest.concat()))].concat();
                Self::on(release - 2, "/etcdserverpb.KV/Txn", &[bytes(1, &is_new), then].concat(), key)
            }
            // The next acquire would fail if the key were still there.
            Verb::Release => Self::on(release, "/etcdserverpb.KV/DeleteRange", &bytes(1, &key), Vec::new()),
        }
    }

    fn on(stream: u32, path: &str, message: &[u8], expected: Vec<u8>) -> Self {
        // HPACK (RFC 7541) with its static table only: POST, http, then literal fields.
        let mut fields = vec![0x83, 0x86];
        for (name, value) in
            [(&b"\x04"[..], path), (b"\x01", "localhost"), (b"\x0f\x10", "application/grpc"), (b"\0\x02te", "trailers")]
        {
            fields.extend_from_slice(name);
            fields.push(u8::try_from(value.len()).unwrap_or_default());
            fields.extend_from_slice(value.as_bytes());
        }
        let mut request = frame(HEADERS, END_HEADERS, stream, &fields);
        let data_at = request.len();
        let length = u32::try_from(message.len()).unwrap_or_default().to_be_bytes();
        request.extend(frame(DATA, END_STREAM, stream, &[&[0], &length[..], message].concat()));
        Self { request, data_at, stream, expected }
    }

    pub(crate) fn request(&self) -> &[u8] {
        &self.request
    }

    /// Moves on to the stream of the next pair.
    pub(crate) fn renew(&mut self) {
        self.stream += 4;
        for head in [0, self.data_at] {
            self.request[head + 5..head + FRAME_HEAD_BYTES].copy_from_slice(&self.stream.to_be_bytes());
        }
    }

    /// What the frames received so far mean. Those of the connection itself ask for nothing that a
    /// client has to do in a short run.
    pub(crate) fn judge(&self, mut received: &[u8]) -> Answer {
        let (mut message, mut has_ended) = (None, false);
        while let Some((head, rest)) = received.split_first_chunk::<FRAME_HEAD_BYTES>() {
            let [l1, l2, l3, kind, flags, stream @ ..] = *head;
            let Some((payload, rest)) = rest.split_at_checked(u32::from_be_bytes([0, l1, l2, l3]) as usize) else {
                break;
            };
            let is_own = u32::from_be_bytes(stream) == self.stream;
            match kind {
                // A server may reset a stream that it has answered in full (RFC 9113, section 8.1).
                RST_STREAM if payload == NO_ERROR && (has_ended || !is_own) => {}
                RST_STREAM | GOAWAY => return Answer::Wrong,
                DATA | HEADERS if is_own => {
                    has_ended |= flags & END_STREAM != 0;
                    message = message.or((kind == DATA).then_some(payload));
                }
                _ => {}
            }
            received = rest;
        }
        match message {
            _ if !has_ended || !received.is_empty() => Answer::Partial,
            Some(message) if contains(message, &self.expected) => Answer::Success,
            // A call that fails has no message.
            _ => Answer::Wrong,
        }
    }
}

/// Opens a client's connection, and gets its lease. A client may choose the lease's number: it is
/// the client's port.
pub(crate) fn open(stream: &mut TcpStream) -> Result<()> {
    let lease = stream.local_addr()?.port();
    let request = [number(1, LEASE_S), number(2, lease.into())].concat();
    let grant = Call::on(FIRST_STREAM, "/etcdserverpb.Lease/LeaseGrant", &request, Vec::new());
    // The window is as large as can be, so that it never has to be opened again.
    let window = (u32::MAX / 2 - 65_535).to_be_bytes();
    let hello = [frame(SETTINGS, 0, 0, &[]), frame(WINDOW_UPDATE, 0, 0, &window)].concat();
    stream.write_all(&[b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", &hello[..], grant.request()].concat())?;
    let mut received = Vec::new();
    let mut buffer = [0; 1024];
    while grant.judge(&received) == Answer::Partial {
        let count = stream.read(&mut buffer).context("etcd grants no lease")?;
        ensure!(count > 0, "etcd closed the connection");
        received.extend_from_slice(&buffer[..count]);
    }
    ensure!(grant.judge(&received) == Answer::Success, "etcd refused a lease: {}", received.escape_ascii());
    Ok(())
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let [_, length @ ..] = u32::try_from(payload.len()).unwrap_or_default().to_be_bytes();
    [&length[..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// A field of a protocol buffer that is a number.
fn number(field: u8, mut value: u64) -> Vec<u8> {
    let mut encoded = vec![field << 3];
    while value > 127 {
        encoded.push(0x80 | value.to_le_bytes()[0]);
        value >>= 7;
    }
    encoded.push(value.to_le_bytes()[0]);
    encoded
}

/// A field that has a length: bytes, or another message. All of them are shorter than 128 bytes.
fn bytes(field: u8, value: &[u8]) -> Vec<u8> {
    debug_assert!(value.len() < 128);
    [&[field << 3 | 2, u8::try_from(value.len()).unwrap_or_default()], value].concat()
}

fn contains(message: &[u8], expected: &[u8]) -> bool {
    expected.is_empty() || message.windows(expected.len()).any(|window| window == expected)
}
