//! Adds the idle locks that `ls` shows. A daemon lists only locks that are in use, and a lock that
//! is paused or limited to some hosts often is not.

use crate::cli::lock::lists;
use crate::cli::options::names::{NamePattern, exact_names};
use crate::explain::LockView;
use distrilock_client::{Client, ErrorWord, RequestError};

/// Adds such locks, and sorts the list by name. If the daemon cannot read its settings, this
/// returns why, and leaves the list unsorted. No other failure is reported.
pub(super) async fn add(client: &Client, patterns: &[NamePattern], locks: &mut Vec<LockView>) -> Option<String> {
    // Peek at each exact name that is not listed yet, since only the daemon knows which paused
    // patterns, pools and lock delays apply to it.
    for name in exact_names(patterns).unwrap_or_default() {
        if locks.iter().any(|lock| lock.lock == name.as_str()) {
            continue;
        }
        let Ok(peeked) = client.peek_with_delay(name.as_str(), false).await else { continue };
        let lock = LockView::from(peeked);
        if lock.is_restricted() || lock.delay.is_some() || !lock.settings.member_of.is_empty() {
            locks.push(lock);
        }
    }
    match lists::restricted(client).await {
        Ok(restricted) => locks.extend(restricted),
        Err(RequestError::Refused { word: ErrorWord::Storage, message }) => return Some(message),
        // Earlier releases have no settings, and refuse the request. A broken connection ends up
        // here too.
        Err(_) => {}
    }
    // The sort is stable, so of two entries for one name, the one from the original list stays.
    locks.sort_by(|one, other| one.lock.cmp(&other.lock));
    locks.dedup_by(|later, first| later.lock == first.lock);
    None
}
