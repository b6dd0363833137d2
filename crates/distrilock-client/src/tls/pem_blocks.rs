//! Finds the blocks in the text of a PEM file (RFC 7468), and decodes them, for `pem`.
//!
//! ```text
//! subject=CN = db1               other text, which is ignored
//! -----BEGIN CERTIFICATE-----    a marker, with the label CERTIFICATE
//! MIIBszCCAVmgAwIBAgIU...        the body: DER in base64
//! -----END CERTIFICATE-----      a marker with the same label
//! ```
//!
//! Markers need not begin a line, since `cat` may put an END and a BEGIN on one. A damaged block is
//! reported as a [`Flaw`]. If its BEGIN marker is damaged, it is noticed only by its base64 (see
//! [`BASE64_OF_DER`]), so a very short key or revocation list then passes as other text.

use rustls::pki_types::pem::{PemObject, SectionKind};

use super::der::Elements;

const BEGIN: &[u8] = b"-----BEGIN ";
const END: &[u8] = b"-----END ";
const DASHES: &[u8] = b"-----";

/// The base64 of every certificate begins with these letters, which encode the start of a DER
/// sequence of more than 127 bytes. So does that of most keys and revocation lists.
const BASE64_OF_DER: &[u8] = b"MI";

/// A line of base64 is at least this long; a word of a text is shorter.
const LINE_BYTES_MIN: usize = 24;

/// One block between BEGIN and END.
pub(super) struct Block<'a> {
    /// In upper case, without spaces around it.
    pub(super) label: String,
    body: &'a [u8],
    /// The offset of the body in the text.
    pub(super) at: usize,
}

impl Block<'_> {
    /// Whether it is a key with a passphrase in OpenSSL's older form. That has the usual label, and
    /// the header "Proc-Type: 4,ENCRYPTED" in its body (RFC 1421, section 4.6.1.1).
    pub(super) fn is_encrypted(&self) -> bool {
        find(self.body, b"ENCRYPTED").is_some()
    }
}

/// What is wrong in a text, and at which byte.
pub(super) struct Flaw {
    pub(super) at: usize,
    pub(super) why: String,
}

/// Returns the next block from `at` on, and moves `at` behind it.
pub(super) fn next_block<'a>(text: &'a [u8], at: &mut usize) -> Result<Option<Block<'a>>, Flaw> {
    let Some(begin) = find(&text[*at..], BEGIN).map(|found| *at + found) else {
        check_between_blocks(text, *at, text.len())?;
        return Ok(None);
    };
    check_between_blocks(text, *at, begin)?;
    let unterminated = |why: &str| Flaw { at: begin, why: format!("what begins here {why}; copy the file anew") };
    let (label, body_at) =
        read_label(text, begin + BEGIN.len()).ok_or_else(|| unterminated("has no ----- at the end of its line"))?;
    // Base64 has no dashes, so the next five must be those of the END marker.
    let body_bytes = find(&text[body_at..], DASHES).ok_or_else(|| unterminated("has no -----END"))?;
    let end = body_at + body_bytes;
    let body = &text[body_at..end];
    if !text[end..].starts_with(END) {
        return Err(unterminated("has no -----END"));
    }
    match read_label(text, end + END.len()) {
        Some((end_label, after)) if end_label == label => *at = after,
        _ => return Err(unterminated("has no -----END of its own")),
    }
    Ok(Some(Block { label, body, at: body_at }))
}

/// Reads the label of a marker from `at` on. Returns it in upper case, with the offset after the
/// closing dashes; `None` if these are not on the same line.
fn read_label(text: &[u8], at: usize) -> Option<(String, usize)> {
    let bytes = find(&text[at..], DASHES)?;
    let label = str::from_utf8(&text[at..at + bytes]).ok().filter(|label| !label.contains(['\r', '\n']))?;
    Some((label.trim().to_ascii_uppercase(), at + bytes + DASHES.len()))
}

/// Refuses base64 between blocks: it belongs to a block whose markers are damaged. Any other text
/// there is ignored.
fn check_between_blocks(text: &[u8], from: usize, to: usize) -> Result<(), Flaw> {
    let mut at = from;
    for line in text[from..to].split(|byte| matches!(byte, b'\r' | b'\n')) {
        let bare = line.trim_ascii();
        if bare.len() >= LINE_BYTES_MIN && bare.starts_with(BASE64_OF_DER) && bare.iter().all(|byte| is_base64(*byte)) {
            let why =
                "this line belongs to nothing, since no line before it is -----BEGIN ...----- with five dashes each";
            return Err(Flaw { at, why: why.to_owned() });
        }
        at += line.len() + 1;
    }
    Ok(())
}

/// Decodes a block, and checks that its DER is exactly one element. Lost lines of base64 can still
/// decode, but then the length is wrong.
pub(super) fn decoded_element(block: &Block<'_>, kind: SectionKind) -> Result<Vec<u8>, Flaw> {
    let der = decoded(block, kind)?;
    if Elements(&der).next().is_none_or(|element| element.whole.len() != der.len()) {
        return Err(Flaw {
            at: block.at,
            why: "what begins here is damaged: its length is wrong; copy the file anew".to_owned(),
        });
    }
    Ok(der)
}

/// Decodes the base64 of a block, without the line ends and spaces in it.
pub(super) fn decoded(block: &Block<'_>, kind: SectionKind) -> Result<Vec<u8>, Flaw> {
    let mut body = Vec::with_capacity(block.body.len());
    let mut rest = block.body;
    while let [byte, after @ ..] = rest {
        rest = after;
        match byte {
            // Text from a variable or from YAML may have a backslash and `n` or `r` for a line end.
            b'\\' if matches!(after, [b'n' | b'r', ..]) => rest = &after[1..],
            _ if is_base64(*byte) => body.push(*byte),
            _ if byte.is_ascii_whitespace() => {}
            _ => {
                let at = block.at + block.body.len() - after.len() - 1;
                let shown = char::from(*byte).escape_debug();
                return Err(Flaw { at, why: format!("\"{shown}\" is no character of base64; copy the file anew") });
            }
        }
    }
    // rustls decodes keys in constant time, but only from PEM. So wrap the cleaned base64 in
    // markers again.
    let label: &[u8] = match kind {
        SectionKind::Certificate => b"CERTIFICATE",
        SectionKind::Crl => b"X509 CRL",
        _ => b"PRIVATE KEY",
    };
    let clean = [BEGIN, label, DASHES, b"\n", &body, b"\n", END, label, DASHES, b"\n"].concat();
    match <(SectionKind, Vec<u8>)>::from_pem_slice(&clean) {
        Ok((_, der)) if !der.is_empty() => Ok(der),
        _ => {
            Err(Flaw { at: block.at, why: "what begins here is incomplete or damaged; copy the file anew".to_owned() })
        }
    }
}

fn is_base64(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'/' | b'=')
}

fn find(text: &[u8], what: &[u8]) -> Option<usize> {
    text.windows(what.len()).position(|window| window == what)
}

/// The number of the line that has the byte at this offset, from 1. LF, CRLF and CR each end one.
pub(super) fn line_of(text: &[u8], at: usize) -> usize {
    let before = &text[..at];
    let line_feeds = before.iter().filter(|byte| **byte == b'\n').count();
    let lone_returns = before.windows(2).filter(|pair| pair[0] == b'\r' && pair[1] != b'\n').count();
    1 + line_feeds + lone_returns
}
