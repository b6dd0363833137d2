//! Requests that replace older ones, and the places that those leave, on their way to and from
//! other daemons.

use super::backoff::KEEP_UP_MS;
use super::page::{News, QueuePage, WrittenSupersede};
use crate::daemon::locks::Locks;
use crate::daemon::locks::replacements::{Supersede, Vacated};

/// How many such requests fit into their half of a page.
const AT_ONCE: usize = 10;

/// Both as they are written, on a clock that is `ahead_ms` ahead. If there are too many, they take
/// turns at the front, each long enough for daemons of release 0.3, which read only the page.
pub(super) fn written(newer: Vec<Supersede>, vacated: Vec<Vacated>, now_ms: u64, ahead_ms: i64) -> Vec<News> {
    let time = |own_ms| ahead_ms.saturating_add_unsigned(own_ms);
    let newer = newer.into_iter().map(|Supersede { key, since_ms, all, by, sequence }| {
        let written = (key, time(since_ms), all, by, since_ms);
        match sequence {
            Some(sequence) => News::Numbered(written, sequence),
            None => News::Newer(written),
        }
    });
    let vacated = vacated.into_iter().map(|it| News::Vacated((it.key, time(it.heir_ms), time(it.place_ms))));
    let mut news: Vec<News> = newer.chain(vacated).collect();
    let turn = usize::try_from(now_ms / (2 * KEEP_UP_MS)).unwrap_or_default();
    let first = turn.checked_rem(news.len().div_ceil(AT_ONCE)).unwrap_or_default() * AT_ONCE;
    news.rotate_left(first);
    news
}

/// Passes on the places on a page, and replaces the requests here that are older than one on it.
pub(super) fn hear(locks: &Locks, page: &QueuePage, now_ms: u64, ahead_ms: i64) {
    // A place may be older than this host's clock.
    let own_ms = |time_ms: i64| u64::try_from(time_ms.saturating_sub(ahead_ms)).unwrap_or_default();
    for &(key, heir_ms, place_ms) in &page.vacated {
        locks.inherit(Vacated { key, heir_ms: own_ms(heir_ms), place_ms: own_ms(place_ms) });
    }
    let numbered = page.numbered.iter().map(|(newer, sequence)| (newer, Some(*sequence)));
    for (newer, sequence) in page.newer.iter().map(|newer| (newer, None)).chain(numbered) {
        let (key, time_ms, all, by, came_ms): WrittenSupersede = newer.clone();
        let since_ms = own_ms(time_ms);
        // The page may be that of the previous process, whose idea of the clock was slightly
        // different. What claims to be of the future would replace newer requests, too.
        if !locks.replacements.has(key, sequence, came_ms) && since_ms <= now_ms + KEEP_UP_MS {
            locks.replace_older(&Supersede { key, since_ms, all, by, sequence });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::clock::now_ms;
    use crate::daemon::locks::replacements::Consenting;
    use distrilock_engine::{RequestId, SessionId};
    use distrilock_protocol::name::LockName;

    /// A request is replaced by a later one, but neither by itself nor by one of the future.
    #[tokio::test]
    async fn only_by_a_later_one() {
        let directory = tempfile::tempdir().unwrap();
        let locks = Locks::of_directory(directory.path(), &tokio::runtime::Handle::current());
        let lock = LockName::parse(b"deploy").unwrap();
        let at = |since_ms| Supersede::new(&lock, "anyone", None, since_ms, true, "ci");
        locks.replacements.take_over(
            SessionId(1),
            Consenting { lock: lock.clone(), request: RequestId(1), place_ms: None },
            &at(50),
        );
        for (since_ms, replaces) in [(50, false), (40, false), (now_ms() + 3_600_000, false), (60, true)] {
            let mut page = QueuePage::default();
            page.fill(written(vec![at(since_ms)], Vec::new(), now_ms(), 1003).into_iter(), std::iter::empty());
            hear(&locks, &page, now_ms(), 1000);
            assert_eq!(locks.replacements.is_empty(), replaces, "{since_ms}");
        }
    }
}
