//! [`OtherDaemons`]: what the other daemons say on their pages, and which of them are believed.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use super::backoff::{LATE_MS_MAX, REST_MS_MAX};
use super::news_log::NewsReader;
use super::overflow::{self, Change};
use super::page::{LogEnd, QueuePage, WrittenHead};
use super::page_table::PageTable;
use super::queue_file::PageFile;
use crate::limits::QUEUE_OVERFLOW_BYTES_MAX;

/// How many daemons a reading asks whether they have ended.
const PROBES: usize = 4;

/// The pages of other daemons, by their numbers.
#[derive(Debug, Default)]
pub(super) struct OtherDaemons {
    daemons: BTreeMap<usize, OtherDaemon>,
    lines: Lines,
    /// The page that was last asked whether its daemon has ended.
    probed: usize,
}

#[derive(Debug, Default)]
struct OtherDaemon {
    frame: Vec<u8>,
    page: QueuePage,
    heads: HashMap<u64, WrittenHead>,
    /// How much of its overflow file `heads` has, and whether the last attempt to read on failed.
    log: Option<LogEnd>,
    has_failed: bool,
    news: NewsReader,
    /// Whether its daemon has written since the reading before, or has been seen to own the page
    /// since it is next.
    has_lived: bool,
    /// By when it has to write again, since waiters here defer to it and it is next.
    due_ms: Option<u64>,
    /// From when on it may be probed again.
    probe_ms: u64,
    /// It has ended or hangs: what it says does not count, until it writes again.
    is_gone: bool,
}

#[derive(Debug, Default)]
struct Lines {
    /// For each key, the daemons at which sessions wait. Of equal ranks, the lower page is first.
    lines: HashMap<u64, Vec<(usize, WrittenHead)>>,
    /// The keys whose lines have changed since somebody asked.
    changed: HashSet<u64>,
}

impl Lines {
    fn set(&mut self, number: usize, (key, head): Change) {
        let line = self.lines.entry(key).or_insert_with(|| Vec::with_capacity(1));
        line.retain(|(other, _)| *other != number);
        if let Some(head) = head {
            line.insert(line.partition_point(|(other, it)| (it.1, *other) < (head.1, number)), (number, head));
        } else if line.is_empty() {
            self.lines.remove(&key);
        }
        self.changed.insert(key);
    }
}

impl OtherDaemon {
    /// Takes in changes, or all heads that there are.
    fn apply(&mut self, number: usize, lines: &mut Lines, mut changes: Vec<Change>, is_all: bool) {
        if is_all {
            let mut all: HashMap<_, _> = self.heads.keys().map(|key| (*key, None)).collect();
            all.extend(changes);
            changes = all.into_iter().collect();
        }
        for (key, head) in changes {
            let before = match head {
                Some(head) => self.heads.insert(key, head),
                None => self.heads.remove(&key),
            };
            if before != head && !self.is_gone {
                lines.set(number, (key, head));
            }
        }
    }

    fn set_gone(&mut self, number: usize, lines: &mut Lines, is_gone: bool) {
        if std::mem::replace(&mut self.is_gone, is_gone) != is_gone {
            self.heads.values().for_each(|head| lines.set(number, (head.0, (!is_gone).then_some(*head))));
        }
    }

    /// Brings `heads` up to date with the page, and with its overflow file up to `end`.
    fn follow(&mut self, number: usize, lines: &mut Lines, file: &impl PageFile, end: Option<LogEnd>) {
        if let Some(end) = end {
            let rest = self.log.and_then(|start| overflow::read(file, number, Some(start), end));
            let is_all = rest.is_none();
            if let Some(changes) = rest.or_else(|| overflow::read(file, number, None, end)) {
                (self.log, self.has_failed) = (Some(end), false);
                return self.apply(number, lines, changes, is_all);
            }
            // Its daemon may be writing it anew. After that, outdated heads are worse than few.
            if !std::mem::replace(&mut self.has_failed, true) {
                return;
            }
        }
        (self.log, self.has_failed) = (None, end.is_some());
        self.apply(number, lines, self.page.heads.iter().map(|head| (head.0, Some(*head))).collect(), true);
    }
}

impl OtherDaemons {
    /// Takes in what was read. Returns whether anything is new.
    pub(super) fn read(&mut self, table: &PageTable<impl PageFile>) -> bool {
        let (mut is_any_new, mut room) = (false, QUEUE_OVERFLOW_BYTES_MAX);
        let mut is_used = vec![false; table.len()];
        for (number, text) in table.others() {
            is_used[number] = true;
            let other = self.daemons.entry(number).or_default();
            let page = (other.frame != text.frame()).then(|| serde_json::from_slice(text.content()?).ok()).flatten();
            let is_new = page.is_some();
            if let Some(page) = page {
                (other.has_lived, other.due_ms) = (!other.frame.is_empty(), None);
                (other.frame, other.page) = (text.frame().into(), page);
                other.set_gone(number, &mut self.lines, false);
            }
            let mut fits = |end: &LogEnd| room.checked_sub(end.0).map(|left| room = left).is_some();
            let end = other.page.overflow.filter(&mut fits);
            if !other.is_gone && (end != other.log || is_new && end.is_none()) {
                other.follow(number, &mut self.lines, &table.file, end);
            }
            other.news.follow(&table.file, number, other.page.news.filter(|end| !other.is_gone && fits(end)));
            is_any_new |= is_new;
        }
        self.daemons.retain(|number, other| {
            let stays = is_used.get(*number) == Some(&true);
            other.set_gone(*number, &mut self.lines, other.is_gone || !stays);
            stays
        });
        is_any_new
    }

    /// The pages that count, and say anything.
    pub(super) fn pages(&self) -> impl Iterator<Item = &QueuePage> {
        self.daemons.values().filter(|other| !other.is_gone && !other.page.is_empty()).map(|other| &other.page)
    }

    /// What those daemons say about replacing, on their pages and in their logs.
    pub(super) fn news(&self) -> impl Iterator<Item = &QueuePage> {
        let daemons = self.daemons.values().filter(|other| !other.is_gone);
        daemons.flat_map(|other| [&other.news.page, &other.page]).filter(|page| page.has_news())
    }

    pub(super) fn page(&self, number: usize) -> Option<&QueuePage> {
        self.daemons.get(&number).map(|other| &other.page)
    }

    /// The daemons at which sessions wait for a name, the next one first.
    pub(super) fn line(&self, key: u64) -> &[(usize, WrittenHead)] {
        self.lines.lines.get(&key).map_or(&[], Vec::as_slice)
    }

    /// The keys whose lines have changed since the last call, or `all`.
    pub(super) fn take_changed(&mut self, all: bool) -> HashSet<u64> {
        let mut changed = std::mem::take(&mut self.lines.changed);
        if all {
            changed.extend(self.lines.lines.keys());
        }
        changed
    }

    /// Whether an overflow file has to be read again.
    pub(super) fn is_incomplete(&self) -> bool {
        self.daemons.values().any(|other| other.has_failed && !other.is_gone)
    }

    /// Asks of a few daemons, in turn, whether they have ended; of each, once in `interval_ms`.
    pub(super) fn probe(&mut self, now_ms: u64, interval_ms: u64, is_owned: impl Fn(usize) -> bool) {
        let is_due = |other: &OtherDaemon| !other.is_gone && !other.page.is_empty() && other.probe_ms <= now_ms;
        let mut numbers: Vec<_> = self.daemons.iter().filter(|(_, it)| is_due(it)).map(|(n, _)| *n).collect();
        let asked = numbers.partition_point(|number| *number <= self.probed);
        numbers.rotate_left(asked);
        for number in numbers.into_iter().take(PROBES) {
            self.probed = number;
            self.daemons.entry(number).and_modify(|other| {
                other.probe_ms = now_ms + interval_ms;
                other.set_gone(number, &mut self.lines, !is_owned(number));
            });
        }
    }

    /// Expects the pages that are `next` to be written, as of a reading that began at `read_ms`.
    /// Returns whether one of their daemons has turned out to be gone.
    pub(super) fn judge(&mut self, next: &BTreeSet<usize>, read_ms: u64, is_owned: impl Fn(usize) -> bool) -> bool {
        let mut is_any_gone = false;
        for (number, other) in &mut self.daemons {
            if !next.contains(number) {
                (other.due_ms, other.has_lived) = (None, false);
                continue;
            }
            other.has_lived = other.has_lived || is_owned(*number);
            let due_ms = *other.due_ms.get_or_insert(read_ms + other.page.rest_ms.min(2 * REST_MS_MAX) + LATE_MS_MAX);
            other.set_gone(*number, &mut self.lines, !other.has_lived || read_ms >= due_ms);
            is_any_gone |= other.is_gone;
        }
        is_any_gone
    }

    /// When the first of those that are next counts as hanging.
    pub(super) fn due_ms(&self) -> Option<u64> {
        self.daemons.values().filter_map(|other| other.due_ms).min()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::page::json;
    use super::*;
    use crate::daemon::queue::queue_file::QueueFile;
    use crate::daemon::storage::LockDirectory;

    /// Writes each page in turn, and reads it at its time, while its daemon is next for the key 7.
    /// Returns whether it counts after each reading.
    fn counts(readings: &[(QueuePage, u64)]) -> Vec<bool> {
        let directory = tempfile::tempdir().unwrap();
        let files = LockDirectory::new(directory.path().into());
        let (mut table, mut others) = (PageTable::new(QueueFile::open(&files).unwrap(), 0), OtherDaemons::default());
        let counts = |(page, read_ms): &(QueuePage, u64)| {
            table.write(0, &json(page)).and_then(|()| table.read()).unwrap();
            others.read(&table);
            others.judge(&[0].into(), *read_ms, |_| true);
            !others.line(7).is_empty()
        };
        readings.iter().map(counts).collect()
    }

    /// A daemon that is next counts while it writes, no longer when it is late, and again later.
    #[test]
    fn a_daemon_hangs() {
        let page =
            |beat| QueuePage { beat, rest_ms: 300, heads: vec![WrittenHead(7, 5, None)], ..QueuePage::default() };
        let readings = [(1, 0), (1, 649), (2, 5000), (2, 5649), (2, 5650), (2, 9000), (3, 9001)];
        let counted = counts(&readings.map(|(beat, read_ms)| (page(beat), read_ms)));
        assert_eq!(counted, [true, true, true, true, false, false, true]);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        /// A page that is forged once counts for seconds at most, whatever its numbers. One whose
        /// overflow file cannot be read counts for the names that it has itself.
        #[test]
        fn forged_pages_run_out(rank: i64, behind: Option<u64>, rest_ms: u64, length: Option<u32>, shift in 0..32_u32) {
            let (heads, overflow) = (vec![WrittenHead(7, rank, behind)], length.map(|it| LogEnd(it >> shift, 0)));
            let page = QueuePage { rest_ms, heads, overflow, ..QueuePage::default() };
            prop_assert_eq!(&counts(&[0, 1, 11_000].map(|read_ms| (page.clone(), read_ms)))[1..], [true, false]);
        }
    }
}
