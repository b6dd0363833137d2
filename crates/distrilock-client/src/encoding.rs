//! Any text, and paths, as lock names: an encoding into the characters that every daemon accepts.
//! docs/internals/client-formats.md specifies it for all clients.
//!
//! | what | its lock name |
//! |---|---|
//! | the valid name `backup` | `backup` |
//! | the text `envs/prod` | `_t-envs__prod` |
//! | the text `a b` | `_t-a_20b` |
//! | a text that is too long | `_t-`, its escaped beginning, `_-`, 32 digits of its SHA-256 |
//! | the path `/tmp/backup.lock` | `__tmp__backup.lock` |

use std::borrow::Cow;

use distrilock_protocol::name::{LockName, NAME_BYTES_MAX, NameError};
use sha2::{Digest, Sha256};

/// What people write before a text, where it could be taken for something else.
pub const TEXT_PREFIX: &str = "name:";

/// How the name of a text begins.
const TEXT_MARK: &str = "_t-";

/// What stands before the digest of a long text. No escape looks like it.
const DIGEST_MARK: &str = "_-";

/// How many hexadecimal digits of the digest a name has, and how many of them people see.
const DIGEST_DIGITS: usize = 32;
const DIGEST_DIGITS_SHOWN: usize = 8;

/// The longest escaped character: four bytes of UTF-8.
const ESCAPE_BYTES_MAX: usize = 12;

/// The lock name of any text, such as the name of a branch: the lock of `distrilock run name:TEXT`.
///
/// A valid lock name is itself, unless it spells the name of another text or of a path. Different
/// texts have different names.
///
/// ```
/// use distrilock_client::{name_of_text, shown_name};
///
/// let name = name_of_text("envs/prod")?;
/// assert_eq!(name.as_str(), "_t-envs__prod");
/// assert_eq!(shown_name(name.as_str()), "envs/prod");
/// assert_eq!(name_of_text("backup")?.as_str(), "backup");
/// # Ok::<(), distrilock_client::NameError>(())
/// ```
///
/// # Errors
/// If the text is empty.
pub fn name_of_text(text: &str) -> Result<LockName, NameError> {
    match LockName::parse(text.as_bytes()) {
        Ok(name) if !is_reserved(text) => return Ok(name),
        Err(NameError::Empty) => return Err(NameError::Empty),
        _ => {}
    }
    let whole = format!("{TEXT_MARK}{}", escaped(text.as_bytes()));
    if whole.len() <= NAME_BYTES_MAX {
        return LockName::parse(whole.as_bytes());
    }
    // The text is too long: keep as many whole characters as fit, and add a digest of all of it.
    let mut name = TEXT_MARK.to_owned();
    for character in text.chars() {
        let escape = escaped(character.encode_utf8(&mut [0; 4]).as_bytes());
        if name.len() + escape.len() + DIGEST_MARK.len() + DIGEST_DIGITS > NAME_BYTES_MAX {
            break;
        }
        name.push_str(&escape);
    }
    name.push_str(DIGEST_MARK);
    let digest: String = Sha256::digest(text).iter().map(|byte| format!("{byte:02x}")).collect();
    name.push_str(&digest[..DIGEST_DIGITS]);
    LockName::parse(name.as_bytes())
}

/// A lock name as people wrote it: the text of [`name_of_text`], a path, or the name itself. Of a
/// very long text, only the beginning is known. The result may contain any character, so escape it
/// for a terminal or a page.
///
/// ```
/// assert_eq!(distrilock_client::shown_name("__tmp__backup.lock"), "/tmp/backup.lock");
/// ```
#[must_use]
pub fn shown_name(name: &str) -> Cow<'_, str> {
    let Some(text) = text_of_name(name) else { return path_of_name(name).map_or(name.into(), Cow::Owned) };
    // Without the prefix, such a text would be read back as a path, another text or a plain name.
    let is_ambiguous =
        text.starts_with('/') || text.starts_with(TEXT_PREFIX) || LockName::parse(text.as_bytes()).is_ok();
    if is_ambiguous { format!("{TEXT_PREFIX}{text}").into() } else { text.into() }
}

/// The text of which this is the encoded name. A long one ends in an ellipsis and a part of its
/// digest.
#[must_use]
pub fn text_of_name(name: &str) -> Option<String> {
    let body = name.strip_prefix(TEXT_MARK)?;
    if let Some(text) = unescaped(body) {
        // A text has only one name, so any other spelling stands for no text.
        let is_its_name = name_of_text(&text).is_ok_and(|again| again.as_str() == name);
        return if is_its_name { Some(text) } else { None };
    }
    // Otherwise it can only be the name of a long text: a beginning, the mark and a digest.
    let (beginning, digest) = body.rsplit_once(DIGEST_MARK)?;
    // A text is cut only where its next character does not fit, so its name is nearly full.
    let is_cut = name.len() + ESCAPE_BYTES_MAX > NAME_BYTES_MAX && is_hexadecimal(digest, DIGEST_DIGITS);
    if !is_cut {
        return None;
    }
    let beginning = unescaped(beginning)?;
    Some(format!("{beginning}\u{2026}{}", &digest[..DIGEST_DIGITS_SHOWN]))
}

/// The path of which this is the name. Names that only look like one have none: the name of a path
/// has no empty component, and no slash at its end. The latter also leaves out the root, so `__` is
/// shown as it is.
#[must_use]
pub fn path_of_name(name: &str) -> Option<String> {
    unescaped(name).filter(|path| path.starts_with('/') && !path.contains("//") && !path.ends_with('/'))
}

/// Each `/` becomes `__`; each byte that cannot be in a lock name, and `_` itself, becomes `_` and
/// two hexadecimal digits.
#[must_use]
pub fn escaped(bytes: &[u8]) -> String {
    let mut name = String::new();
    for byte in bytes {
        match byte {
            b'/' => name.push_str("__"),
            b'A'..=b'Z' | b'a'..=b'z' | b'0'..=b'9' | b'.' | b'-' => name.push(char::from(*byte)),
            other => name.push_str(&format!("_{other:02x}")),
        }
    }
    name
}

/// The text that [`escaped`] turns into exactly this.
fn unescaped(name: &str) -> Option<String> {
    String::from_utf8(unescaped_bytes(name)?).ok().filter(|text| escaped(text.as_bytes()) == name)
}

fn unescaped_bytes(name: &str) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut rest = name;
    while let Some((plain, escape)) = rest.split_once('_') {
        bytes.extend(plain.bytes());
        if let Some(after) = escape.strip_prefix('_') {
            bytes.push(b'/');
            rest = after;
        } else {
            let (digits, after) = escape.split_at_checked(2)?;
            if !is_hexadecimal(digits, 2) {
                return None;
            }
            bytes.push(u8::from_str_radix(digits, 16).ok()?);
            rest = after;
        }
    }
    bytes.extend(rest.bytes());
    Some(bytes)
}

/// Whether a valid lock name looks like an encoded one. A text that spells such a name is encoded
/// too, so that it does not get the lock of another text or of a path. The forms are:
///
/// - `_t-...`: the name of a text;
/// - `__tmp__a`: the name of a path, which is `__` for the root;
/// - `_sha256-` and 64 digits: the name that the Python client gives to a very long path.
fn is_reserved(name: &str) -> bool {
    let is_path = |parts: &str| {
        // An escape never ends in `_`, so the leftmost `__` is always a slash.
        parts.is_empty() || parts.split("__").all(|part| !part.is_empty() && unescaped_bytes(part).is_some())
    };
    name.starts_with(TEXT_MARK)
        || name.strip_prefix("__").is_some_and(is_path)
        || name.strip_prefix("_sha256-").is_some_and(|digest| is_hexadecimal(digest, 64))
}

fn is_hexadecimal(text: &str, digits: usize) -> bool {
    text.len() == digits && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::Value;

    use super::*;

    /// The vectors that all clients share.
    #[test]
    fn names_are_as_specified() {
        let vectors: Value = serde_json::from_str(include_str!("../../../clients/conformance/names.json")).unwrap();
        let [texts, others] = ["texts", "other_names"].map(|list| vectors[list].as_array().unwrap());
        for vector in texts {
            assert_eq!(name_of_text(vector["text"].as_str().unwrap()).unwrap().as_str(), vector["name"]);
        }
        for vector in texts.iter().chain(others) {
            assert_eq!(*shown_name(vector["name"].as_str().unwrap()), vector["shown"]);
        }
        assert_eq!(name_of_text(""), Err(NameError::Empty));
    }

    proptest! {
        /// A text can be read back from its name, so no other text has that name. Nor has a path,
        /// and spelling a name gives another lock.
        #[test]
        fn texts_never_collide(text in "(_t-|__)?[_/a2f -]{1,8}|\\PC{1,15}") {
            let name = name_of_text(&text).unwrap();
            prop_assert_eq!(text_of_name(name.as_str()).unwrap_or_else(|| name.to_string()), text.clone());
            prop_assert_eq!(path_of_name(name.as_str()), None);
            prop_assert!(name.as_str() == text || name_of_text(name.as_str()).unwrap() != name);
        }

        /// Whatever a server sends as a name can be shown.
        #[test]
        fn any_name_is_shown(name in "(_t-|__)?(_|-|f|\\PC){0,260}") {
            prop_assert_eq!(shown_name(&name).is_empty(), name.is_empty());
        }
    }
}
