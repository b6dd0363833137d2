//! Which option of an acquire an older daemon does not know. Only the message of its refusal shows
//! that, and these texts are those of releases that no longer change. Each function returns the
//! name of the builder's method, for `AcquireError::TooOld`.
//!
//! Other requests need no text: see `RequestError::may_be_unknown_field` and `ops::list_requests`.

/// Which of the options that a refusal may not name an acquire uses.
#[derive(Clone, Copy)]
pub(crate) struct NewerOptions {
    pub(crate) pool: bool,
    pub(crate) no_wait: bool,
    pub(crate) resource: bool,
    pub(crate) sequence: bool,
}

/// The option that a `bad_request` names. All releases refuse an unknown field in these words.
pub(crate) fn unknown_field(message: &str) -> Option<&'static str> {
    ["priority", "replace", "sequence"].into_iter().find(|field| message.contains(&format!("unknown field `{field}`")))
}

/// The option behind any other `bad_request`, for an acquire that has `used` these.
pub(crate) fn unknown_option(message: &str, used: NewerOptions) -> Option<&'static str> {
    // This is serde's message for an entry of `locks` with an unknown field. It does not name the
    // field, so the option is inferred from what the request uses.
    let has_bad_entry = message.contains("untagged enum Entry");
    let names_pool = message.contains("unknown field `where`") || message.contains(r#""mode" is "pool""#);
    if (has_bad_entry || names_pool) && used.pool {
        return Some("pool");
    }
    if has_bad_entry && used.no_wait {
        return Some("no_wait");
    }
    if has_bad_entry && used.resource {
        // `resource` and `sequence` came in one release, so this daemon knows neither.
        return Some(if used.sequence { "sequence" } else { "resource" });
    }
    None
}

/// The option behind a `mismatch`. A daemon of 0.4 takes the special keys of `where` for labels,
/// finds no such member, and quotes the keys.
pub(crate) fn unknown_selector(message: &str) -> Option<&'static str> {
    let keys = [("1/@take=", "plus"), (" @member=", "among"), (" @except=", "except")];
    keys.into_iter().find(|(key, _)| message.contains(key)).map(|(_, option)| option)
}
