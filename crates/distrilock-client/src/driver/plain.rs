//! The most frequent messages without serde: the acquire and release of one exclusive lock, and
//! their replies. A lock name needs no escapes in JSON.

use std::io::Write;

use distrilock_protocol::name::LockName;

/// Appends a request about one lock. `more` is empty, or further fields with a leading comma.
pub(crate) fn append_request(out: &mut Vec<u8>, id: u64, op: &str, lock: &LockName, more: &str) {
    write!(out, r#"{{"id":{id}"#).expect("a vector takes all bytes");
    for part in [r#","op":""#, op, r#"","lock":""#, lock.as_str(), "\"", more, "}\n"] {
        out.extend_from_slice(part.as_bytes());
    }
}

/// Returns the id and the lock of a reply that is exactly `{"id":ID,"ok":true,"lock":"NAME"}`.
pub(crate) fn read_reply(text: &[u8]) -> Option<(u64, &[u8])> {
    let rest = text.strip_prefix(br#"{"id":"#)?.strip_suffix(br#""}"#)?;
    let (digits, rest) = rest.split_at(rest.iter().position(|byte| !byte.is_ascii_digit())?);
    let lock = rest.strip_prefix(br#","ok":true,"lock":""#)?;
    let id = digits.iter().try_fold(0_u64, |id, digit| id.checked_mul(10)?.checked_add((digit - b'0').into()))?;
    let is_literal = |byte: &u8| byte.is_ascii_graphic() && !matches!(byte, b'"' | b'\\');
    // Leading zeros and escapes are left to serde.
    if *digits.first()? == b'0' || !lock.iter().all(is_literal) {
        return None;
    }
    Some((id, lock))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Of the lines that differ from a reply in one byte, each is declined or read as serde would.
    #[test]
    fn replies_are_read_as_serde_reads_them() {
        let reply = br#"{"id":18446744073709551615,"ok":true,"lock":"a.b"}"#;
        assert_eq!(read_reply(reply), Some((u64::MAX, &b"a.b"[..])));
        for (at, byte) in (0..reply.len()).flat_map(|at| (0..=u8::MAX).map(move |byte| (at, [byte]))) {
            for (inserted, removed) in [(&byte[..], 0), (&byte[..], 1), (&[][..], 1)] {
                let line = [&reply[..at], inserted, &reply[at + removed..]].concat();
                if let Some((id, lock)) = read_reply(&line) {
                    let expected = json!({"id": id, "ok": true, "lock": str::from_utf8(lock).unwrap()});
                    assert_eq!(serde_json::from_slice::<Value>(&line).unwrap(), expected);
                }
            }
        }
    }
}
