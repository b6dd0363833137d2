//! Turns a lock name back into what people wrote; `names` goes the other way.
//!
//! | lock name | [`shown`], for messages | [`as_argument`], for recommended commands |
//! |---|---|---|
//! | `backup` | `backup` | `backup` |
//! | `__run__job` | `/run/job` | `/run/job` |
//! | that of the text `shop/main` | `shop/main` | `name:shop/main` |

use distrilock_client::{TEXT_PREFIX, name_of_text, shown_name, text_of_name};

/// A lock name for people: the path or the text that it was made from. Not escaped.
pub(crate) fn shown(name: &str) -> String {
    shown_name(name).into_owned()
}

/// A lock name as a command line has it. A text that cannot be typed as it is stays encoded.
pub(crate) fn as_argument(name: &str) -> String {
    // It would be taken for an option.
    if name.starts_with('-') {
        return format!("{TEXT_PREFIX}{name}");
    }
    let Some(text) = text_of_name(name) else { return shown(name) };
    // The name of a long text holds only a part of it, and typing that would give another name.
    let is_whole = name_of_text(&text).is_ok_and(|again| again.as_str() == name);
    // `escape_debug` puts a backslash before quotes, backslashes and unprintable characters.
    // `,name:` would begin the next text of a list (`NameList::split`).
    let is_typable = text.escape_debug().all(|c| c != '\\') && !text.contains(&format!(",{TEXT_PREFIX}"));
    if is_whole && is_typable { format!("{TEXT_PREFIX}{text}") } else { name.to_owned() }
}

/// A sentence for people in which a daemon names locks, with each as it is [`shown`].
pub(crate) fn with_paths(text: &str) -> String {
    let ends_name = |c: char| !(c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-'));
    // Each part is a word and the character that ends it. `shown` leaves ordinary words unchanged.
    text.split_inclusive(ends_name)
        .map(|part| match part.strip_suffix(ends_name) {
            Some(name) => shown(name) + &part[name.len()..],
            None => shown(part),
        })
        .collect()
}

/// The member that somebody may have meant by a lock's name, which encodes a path or a text.
/// `shown` keeps `name:` before a text that could be taken for a path, a name or another text.
pub(crate) fn member_named(name: &str) -> String {
    let shown = shown(name);
    shown.strip_prefix(TEXT_PREFIX).unwrap_or(&shown).to_owned()
}
