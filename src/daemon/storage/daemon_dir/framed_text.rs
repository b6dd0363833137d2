//! How text of any length is written in place: after a line with what it is, its length and a
//! checksum. So a reader can tell a torn text from a whole one, and what was there before does not
//! matter.

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::base::checksum::fnv1a;

/// What the first line has after its beginning: ten digits of the length, a space, eight digits of
/// the checksum, a line feed.
const FRAME_BYTES: usize = 10 + 1 + 8 + 1;

/// How long a text with this beginning is before its content.
pub(crate) const fn head_bytes(head: &str) -> usize {
    head.len() + FRAME_BYTES
}

/// The text for a content. `head` says what it is, and in which version.
pub(crate) fn text(head: &str, content: &[u8]) -> Vec<u8> {
    let mut text = format!("{head}{:010} {:08x}\n", content.len(), fnv1a(content)).into_bytes();
    text.extend(content);
    text
}

/// The content of a whole text that begins like this.
pub(crate) fn content_of<'a>(head: &str, text: &'a [u8]) -> Option<&'a [u8]> {
    let (frame, content) = text.strip_prefix(head.as_bytes())?.split_at_checked(FRAME_BYTES)?;
    let (length, sum) = std::str::from_utf8(frame).ok()?.strip_suffix('\n')?.split_once(' ')?;
    let content = content.get(..length.parse().ok()?)?;
    (u32::from_str_radix(sum, 16) == Ok(fnv1a(content))).then_some(content)
}

/// The text for a value in JSON.
pub(crate) fn json_text(head: &str, value: &impl Serialize) -> Vec<u8> {
    text(head, &serde_json::to_vec(value).expect("it is plain text and numbers"))
}

/// The value in a whole [`json_text`].
pub(crate) fn json_of<T: DeserializeOwned>(head: &str, text: &[u8]) -> Option<T> {
    serde_json::from_slice(content_of(head, text)?).ok()
}
