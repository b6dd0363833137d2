//! The syntax of `NAME[,NAME...]`, for `names`. Commas separate its items, but a text (`name:TEXT`)
//! may contain commas. So the texts come last, and each ends only where the next one begins:
//! `a,/b,name:c,d,name:e` is the name `a`, the path `/b`, and the texts `c,d` and `e`.

use super::values::ValueError;
use distrilock_client::TEXT_PREFIX;

/// A list, split where its first text begins.
pub(super) struct NameList<'a> {
    /// The names and paths, still with their commas. `None` if the list begins with a text.
    pub(super) before_texts: Option<&'a [u8]>,
    /// The texts, each without its `name:`.
    pub(super) texts: Vec<&'a str>,
}

impl<'a> NameList<'a> {
    pub(super) fn split(list: &'a [u8]) -> Result<Self, ValueError> {
        let begins_text =
            |at: &usize| (*at == 0 || list[at - 1] == b',') && list[*at..].starts_with(TEXT_PREFIX.as_bytes());
        let Some(at) = (0..list.len()).find(begins_text) else {
            return Ok(Self { before_texts: Some(list), texts: Vec::new() });
        };
        let texts = std::str::from_utf8(&list[at + TEXT_PREFIX.len()..]).map_err(|_| ValueError::NoUnicode)?;
        // A comma stands between the two parts.
        let before_texts = if at == 0 { None } else { Some(&list[..at - 1]) };
        Ok(Self { before_texts, texts: texts.split(&format!(",{TEXT_PREFIX}")).collect() })
    }
}

/// The text with the escapes of systemd-escape(1) undone, as in `web\x2dleader`: names of units may
/// have them, and a lock name cannot contain a backslash. A path can, so `names` does not call this
/// for a list that has one.
pub(super) fn unescaped(text: &[u8]) -> Vec<u8> {
    let mut parts = text.split(|byte| *byte == b'\\');
    let mut plain = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        // Each part follows a backslash, and is an escape if it begins with `x` and two hex digits.
        let digits = part.strip_prefix(b"x").and_then(|rest| std::str::from_utf8(rest.get(..2)?).ok());
        match digits.and_then(|digits| u8::from_str_radix(digits, 16).ok()) {
            Some(byte) => {
                plain.push(byte);
                plain.extend_from_slice(&part[3..]);
            }
            None => {
                plain.push(b'\\');
                plain.extend_from_slice(part);
            }
        }
    }
    plain
}
