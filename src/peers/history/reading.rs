//! [`Reading`]: the history as it was read, and the pages that are made of it. A page costs what it
//! has and what it passes over, so all pages together cost as much as the reading.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use super::record::{Gap, GapCause};
use super::segment::Entry;
use super::summary::summary;
use distrilock_protocol::limits::HELLO_HOST_BYTES_MAX;
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{HistoryPage, HistoryQuery};

/// How many hosts a sentence names.
const NODES_MAX: usize = 5;

pub(super) struct Reading {
    /// It has all that ended at this time or later.
    pub(super) since_ms: u64,
    /// When somebody last asked for that much, on this host's clock.
    pub(super) needed_ms: u64,
    /// When the first process started that it knows of.
    pub(super) begins_ms: u64,
    /// Up to when segments were deleted; 0: none was.
    pub(super) pruned_ms: u64,
    pub(super) entries: Vec<Arc<Entry>>,
    pub(super) gaps: Vec<Gap>,
    /// `entries` sorted by name, once a summary needs that.
    by_name: OnceCell<Vec<Arc<Entry>>>,
}

/// When the period of a question begins, if it says.
pub(super) fn since_ms(query: &HistoryQuery, now_ms: u64) -> Option<u64> {
    query.since_ms.or(query.age_ms.map(|age_ms| now_ms.saturating_sub(age_ms)))
}

impl Reading {
    pub(super) fn new(since_ms: u64, begins_ms: u64) -> Self {
        Self {
            since_ms,
            needed_ms: 0,
            begins_ms,
            pruned_ms: 0,
            entries: Vec::new(),
            gaps: Vec::new(),
            by_name: OnceCell::new(),
        }
    }

    /// A page with the locks that somebody `sees`. It ends once it has `bytes` bytes.
    pub(super) fn page(
        &self,
        query: &HistoryQuery,
        sees: &dyn Fn(&LockName) -> bool,
        bytes: usize,
        now_ms: u64,
    ) -> HistoryPage {
        let (asked_ms, kept_ms) = (since_ms(query, now_ms), self.begins_ms.max(self.pruned_ms));
        let mut page = HistoryPage::default();
        (page.now_ms, page.until_ms) = (now_ms, query.until_ms.unwrap_or(now_ms).min(now_ms));
        page.since_ms = asked_ms.unwrap_or(0).max(kept_ms).min(page.until_ms);
        let is_wanted = |lock: &LockName| query.lock.as_ref().is_none_or(|wanted| wanted == lock) && sees(lock);
        // Another daemon's estimate of the clock may be a little ahead.
        let asked = asked_ms.unwrap_or(0)..=query.until_ms.unwrap_or(u64::MAX);
        if query.summary {
            self.add_summaries(query, &is_wanted, bytes, &mut page);
        } else {
            self.add_events(query, &asked, &is_wanted, bytes, &mut page);
        }
        if asked_ms.map_or(self.pruned_ms > 0, |asked_ms| asked_ms < kept_ms) {
            let why = if self.pruned_ms > 0 {
                "older parts were deleted to make room (--history-bytes)"
            } else {
                "it was begun then"
            };
            page.incomplete.push(format!("the history goes back only {}: {why}", span(now_ms.saturating_sub(kept_ms))));
        }
        page.incomplete.extend(self.sentences(&asked));
        page
    }

    fn add_events(
        &self,
        query: &HistoryQuery,
        period: &RangeInclusive<u64>,
        is_wanted: &dyn Fn(&LockName) -> bool,
        mut bytes: usize,
        page: &mut HistoryPage,
    ) {
        let before = query.last_event().unwrap_or((u64::MAX, u64::MAX));
        let earlier = &self.entries[..self.entries.partition_point(|entry| entry.order() < before)];
        let mut last = before;
        for entry in earlier.iter().rev().filter(|entry| overlaps(entry, period) && is_wanted(&entry.lock)) {
            if entry.line.len() > bytes && !page.events.is_empty() {
                page.next = Some(format!("{}-{}", last.0, last.1));
                return;
            }
            (last, bytes) = (entry.order(), bytes.saturating_sub(entry.line.len()));
            page.events.push(entry.event());
        }
    }

    fn add_summaries(
        &self,
        query: &HistoryQuery,
        is_wanted: &dyn Fn(&LockName) -> bool,
        mut bytes: usize,
        page: &mut HistoryPage,
    ) {
        let by_name = self.by_name.get_or_init(|| {
            let mut entries = self.entries.clone();
            entries.sort_by(|one, other| one.lock.cmp(&other.lock));
            entries
        });
        let (after, period) = (query.after.as_deref().unwrap_or_default(), page.since_ms..=page.until_ms);
        let later = &by_name[by_name.partition_point(|entry| entry.lock.as_str() <= after)..];
        for entries in later.chunk_by(|one, other| one.lock == other.lock).filter(|entries| is_wanted(&entries[0].lock))
        {
            let events = entries.iter().filter(|entry| overlaps(entry, &period)).map(|entry| entry.event());
            let Some(summary) = summary(events, &period, page.now_ms) else { continue };
            let summary_bytes = serde_json::to_vec(&summary).expect("it is plain text and numbers").len() + 1;
            if summary_bytes > bytes && !page.summaries.is_empty() {
                page.next = page.summaries.last().map(|last| last.lock.clone());
                return;
            }
            bytes = bytes.saturating_sub(summary_bytes);
            page.summaries.push(summary);
        }
    }

    /// What may be missing in a period: a sentence for each cause.
    fn sentences(&self, period: &RangeInclusive<u64>) -> Vec<String> {
        let mut nodes: BTreeMap<GapCause, BTreeSet<&str>> = BTreeMap::new();
        for gap in self.gaps.iter().filter(|gap| gap.from_ms <= *period.end() && gap.until_ms >= *period.start()) {
            nodes.entry(gap.cause).or_default().insert(&gap.node);
        }
        nodes.into_iter().map(|(cause, nodes)| sentence(cause, &nodes)).collect()
    }
}

fn overlaps(entry: &Entry, period: &RangeInclusive<u64>) -> bool {
    entry.asked_at_ms <= *period.end() && entry.ended_at_ms >= *period.start() && !period.is_empty()
}

fn sentence(cause: GapCause, nodes: &BTreeSet<&str>) -> String {
    let printable =
        |node: &&str| node.chars().filter(|c| !c.is_control()).take(HELLO_HOST_BYTES_MAX).collect::<String>();
    let mut named: Vec<String> = nodes.iter().take(NODES_MAX).map(printable).collect();
    named.extend((nodes.len() > NODES_MAX).then(|| format!("{} more", nodes.len() - NODES_MAX)));
    let nodes = named.join(", ");
    match cause {
        GapCause::Missed => format!("a daemon at {nodes} had more holds and waits than it could record"),
        GapCause::Off => format!("a daemon at {nodes} has its history turned off (--history-bytes)"),
        GapCause::EarlierRelease => format!("a daemon at {nodes} is of an earlier release, which records no history"),
        GapCause::Damaged => "a file in .distrilock/history is damaged, or was written by a later release".to_owned(),
        GapCause::Unread => "a file in .distrilock/history cannot be read, or is too large".to_owned(),
        GapCause::Unwritten => format!("the daemon at {nodes} cannot write its history just now; see its log"),
    }
}

/// A duration in its largest unit that leaves at least two of them.
fn span(ms: u64) -> String {
    match ms / 1000 {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ ..7200 => format!("{} min", seconds / 60),
        seconds @ ..172_800 => format!("{} h", seconds / 3600),
        seconds => format!("{} d", seconds / 86_400),
    }
}
