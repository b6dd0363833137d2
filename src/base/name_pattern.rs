//! What a pattern of lock names matches, in pauses and in every verb: the name itself, or the text
//! or the path that the name stands for.

use super::wildcard;
use distrilock_client::{path_of_name, text_of_name};

/// Whether a pattern matches a lock name.
#[must_use]
pub(crate) fn matches(pattern: &str, name: &str) -> bool {
    matcher(name)(pattern)
}

/// Returns a function that tests patterns against a lock name, which is decoded only once.
pub(crate) fn matcher(name: &str) -> impl Fn(&str) -> bool {
    // A name that was made from a text or a path begins with an underscore.
    let is_encoded = name.starts_with('_');
    let decoded = if is_encoded { text_of_name(name).or_else(|| path_of_name(name)) } else { None };
    move |pattern| {
        wildcard::matches(pattern, name) || decoded.as_ref().is_some_and(|text| wildcard::matches(pattern, text))
    }
}
