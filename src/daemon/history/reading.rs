//! [`Reading`]: the history as it was indexed, and the pages that are made of it.
//!
//! A page has events, changes of settings, summaries of names, or summaries of members. It ends
//! when its bytes are used up, with a cursor in `next` at which the following page continues. A
//! page costs only what it has and what it skips, so all pages together cost as much as one pass.

use std::cell::{OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeInclusive};
use std::rc::Rc;

use data_encoding::HEXLOWER;
use serde::Serialize;

use super::changes::{Changes, ended_ms};
use super::index::{Index, IndexEntry};
use super::loader::{BATCH_BYTES_MAX, Loader};
use super::record::{Gap, GapCause, Record, member_bytes};
use super::summary::Subject;
use crate::base::name_pattern;
use crate::limits::HISTORY_EVENT_BYTES_MAX;
use distrilock_protocol::limits::HELLO_HOST_BYTES_MAX;
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{HistoryChange, HistoryEvent, HistoryPage, HistoryQuery, HistorySummary};

/// How many hosts a sentence names.
const NODES_MAX: usize = 5;

/// The result of reading all segments once. Its times are on the directory's clock, unless noted.
pub(super) struct Reading {
    /// It has all that ended at this time or later.
    pub(super) since_ms: u64,
    /// When somebody last asked for that much, on this host's clock.
    pub(super) needed_ms: u64,
    /// When the first process started that it knows of.
    pub(super) begins_ms: u64,
    /// Up to when segments were deleted; 0: none was.
    pub(super) pruned_ms: u64,
    pub(super) index: Rc<Index>,
    pub(super) loader: Loader,
    pub(super) gaps: Vec<Gap>,
    pub(super) changes: Changes,
    /// The summaries of the pool whose members were last asked for, which may fill many pages.
    members: RefCell<Option<MemberSummaries>>,
    /// The positions in the index, sorted by name, once a summary needs that.
    by_name: OnceCell<Vec<usize>>,
}

struct MemberSummaries {
    pool: LockName,
    period: RangeInclusive<u64>,
    all: Vec<HistorySummary>,
}

/// When the period of a question begins, if it says.
pub(super) fn since_ms(query: &HistoryQuery, now_ms: u64) -> Option<u64> {
    query.since_ms.or(query.age_ms.map(|age_ms| now_ms.saturating_sub(age_ms)))
}

impl Reading {
    pub(super) fn new(since_ms: u64, begins_ms: u64, loader: Loader) -> Self {
        Self {
            since_ms,
            needed_ms: 0,
            begins_ms,
            pruned_ms: 0,
            index: Rc::default(),
            loader,
            gaps: Vec::new(),
            changes: Changes::default(),
            members: RefCell::default(),
            by_name: OnceCell::new(),
        }
    }

    /// Returns a page of about `bytes` bytes, with the locks that the asker `sees`. That function
    /// is called with `None` to ask for the right to see all locks.
    pub(super) fn page(
        &self,
        query: &HistoryQuery,
        sees: &dyn Fn(Option<&LockName>) -> bool,
        bytes: usize,
        now_ms: u64,
    ) -> HistoryPage {
        let asked_ms = since_ms(query, now_ms);
        // The moment from which the history is still there.
        let kept_ms = self.begins_ms.max(self.pruned_ms);
        let mut page = HistoryPage::default();
        page.now_ms = now_ms;
        page.until_ms = query.until_ms.unwrap_or(now_ms).min(now_ms);
        page.since_ms = asked_ms.unwrap_or(0).max(kept_ms).min(page.until_ms);
        let is_wanted = |lock: &LockName| query.lock.as_ref().is_none_or(|wanted| wanted == lock) && sees(Some(lock));
        // Unlike the page's period, this one is not cut off at `now_ms`: another daemon's estimate
        // of the clock may be a little ahead, and its latest events should still show.
        let asked = asked_ms.unwrap_or(0)..=query.until_ms.unwrap_or(u64::MAX);
        if query.settings {
            let is_shown = |change: &HistoryChange| match &query.lock {
                Some(lock) => name_pattern::matches(&change.lock, lock.as_str()) && sees(Some(lock)),
                // A pattern is no lock name, so its pauses need the right to see all locks.
                None => sees(LockName::parse(change.lock.as_bytes()).ok().as_ref()),
            };
            self.add_changes(query, &asked, &is_shown, bytes, &mut page);
        } else if query.by_member {
            self.add_members(query, &is_wanted, bytes, &mut page);
        } else if query.summary {
            self.add_summaries(query, &is_wanted, bytes, &mut page);
        } else {
            self.add_events(query, &asked, &is_wanted, bytes, &mut page);
        }
        let begins_too_late = match asked_ms {
            Some(asked_ms) => asked_ms < kept_ms,
            None => self.pruned_ms > 0,
        };
        if begins_too_late {
            let why = if self.pruned_ms > 0 { ": older parts were deleted to make room (--history-bytes)" } else { "" };
            page.incomplete.push(format!("the history starts {} ago{why}", span(now_ms.saturating_sub(kept_ms))));
        }
        page.incomplete.extend(self.sentences(&asked));
        page
    }

    /// Fills a page with holds and waits, the latest request first.
    fn add_events(
        &self,
        query: &HistoryQuery,
        period: &RangeInclusive<u64>,
        is_wanted: &dyn Fn(&LockName) -> bool,
        mut bytes: usize,
        page: &mut HistoryPage,
    ) {
        // The cursor: the time and id of the previous page's last event. This page has older ones.
        let before = query.last_event().unwrap_or((u64::MAX, u64::MAX));
        let entries = &self.index.entries;
        let earlier = self.distinct(entries.partition_point(|entry| entry.order() < before));
        let mut wanted = earlier
            .rev()
            .map(|position| &entries[position])
            .filter(|entry| overlaps(entry, period) && is_wanted(&entry.lock));
        let mut last = before;
        while let Some(entry) = wanted.next() {
            let needed = entry.location.bytes as usize;
            if needed > bytes && !page.events.is_empty() {
                page.next = Some(cursor_text(last));
                return;
            }
            let upcoming = wanted.clone().map(|entry| entry.location);
            let Some(mut event) = self.loader.event(entry.id, entry.location, upcoming, bytes) else { continue };
            if needed > HISTORY_EVENT_BYTES_MAX {
                fit_to_reply(entry.id, &mut event);
            }
            last = entry.order();
            bytes = bytes.saturating_sub(needed);
            page.events.push(event);
        }
    }

    /// Returns the positions in the index before `end`, without those of repeated records.
    fn distinct(&self, end: usize) -> impl DoubleEndedIterator<Item = usize> + Clone {
        let entries = &self.index.entries;
        (0..end).filter(move |position| *position == 0 || !entries[*position].repeats(&entries[*position - 1]))
    }

    /// Fills a page with pauses and changes of settings, the latest first.
    fn add_changes(
        &self,
        query: &HistoryQuery,
        period: &RangeInclusive<u64>,
        is_shown: &dyn Fn(&HistoryChange) -> bool,
        mut bytes: usize,
        page: &mut HistoryPage,
    ) {
        let all = &self.changes.all;
        let mut last = query.last_event().unwrap_or((u64::MAX, u64::MAX));
        let earlier = &all[..all.partition_point(|(id, change)| (change.at_ms, *id) < last)];
        for (id, change) in earlier.iter().rev() {
            let overlaps_period = change.at_ms.max(*period.start()) <= ended_ms(change).min(*period.end());
            if !overlaps_period || !is_shown(change) {
                continue;
            }
            if !push_within(&mut page.changes, change.clone(), &mut bytes) {
                page.next = Some(cursor_text(last));
                return;
            }
            last = (change.at_ms, *id);
        }
    }

    /// Returns the positions in the index, sorted by name and then by the time of the request.
    fn by_name(&self) -> &[usize] {
        self.by_name.get_or_init(|| {
            let entries = &self.index.entries;
            let mut positions = Vec::with_capacity(entries.len());
            positions.extend(self.distinct(entries.len()));
            positions.sort_unstable_by_key(|position| (&entries[*position].lock, *position));
            positions
        })
    }

    /// Returns each name from `first` on, with the range that its events have in [`Self::by_name`].
    fn names_from(&self, first: &str) -> impl Iterator<Item = (&LockName, Range<usize>)> {
        let name_at = move |position: usize| &*self.index.entries[position].lock;
        let mut end = self.by_name().partition_point(|position| name_at(*position).as_str() < first);
        self.by_name()[end..].chunk_by(move |one, other| name_at(*one) == name_at(*other)).map(move |positions| {
            let start = end;
            end += positions.len();
            (name_at(positions[0]), start..end)
        })
    }

    /// Loads the events in a range of [`Self::by_name`] for which `is_needed` holds. The loader
    /// reads ahead beyond that range, into the following names for which `is_wanted` holds.
    fn events_in(
        &self,
        part: Range<usize>,
        is_needed: impl Fn(&IndexEntry) -> bool,
        is_wanted: &dyn Fn(&LockName) -> bool,
    ) -> impl Iterator<Item = HistoryEvent> {
        part.filter_map(move |start| {
            let mut entries = self.by_name()[start..].iter().map(|position| &self.index.entries[*position]);
            let entry = entries.next().filter(|entry| is_needed(entry))?;
            let upcoming = entries.filter(|entry| is_needed(entry) && is_wanted(&entry.lock));
            self.loader.event(entry.id, entry.location, upcoming.map(|entry| entry.location), BATCH_BYTES_MAX)
        })
    }

    /// Fills a page with a summary of each name, in the order of the names.
    fn add_summaries(
        &self,
        query: &HistoryQuery,
        is_wanted: &dyn Fn(&LockName) -> bool,
        mut bytes: usize,
        page: &mut HistoryPage,
    ) {
        let after = query.after.as_deref().unwrap_or_default();
        let period = &(page.since_ms..=page.until_ms);
        for (lock, part) in self.names_from(after) {
            if lock.as_str() == after || !is_wanted(lock) {
                continue;
            }
            let subject = Subject { lock: lock.as_str(), changes: &self.changes, period, now_ms: page.now_ms };
            let events = self.events_in(part, |entry| overlaps(entry, period), is_wanted);
            let Some(summary) = subject.summary(events) else { continue };
            if !push_within(&mut page.summaries, summary, &mut bytes) {
                page.next = page.summaries.last().map(|last| last.lock.clone());
                return;
            }
        }
    }

    /// Fills a page with a summary of each member, in the order of pools and then of members.
    fn add_members(
        &self,
        query: &HistoryQuery,
        is_wanted: &dyn Fn(&LockName) -> bool,
        mut bytes: usize,
        page: &mut HistoryPage,
    ) {
        // The pool and the hexadecimal name of the member with which the previous page ended.
        let after = query.last_member().unwrap_or_default();
        let period = &(page.since_ms..=page.until_ms);
        let mut cache = self.members.borrow_mut();
        for (pool, part) in self.pools_from(after.0) {
            if !is_wanted(&pool) {
                continue;
            }
            if cache.as_ref().is_some_and(|cached| cached.pool != pool || cached.period != *period) {
                *cache = None;
            }
            let MemberSummaries { all, .. } = cache.get_or_insert_with(|| {
                let subject = Subject { lock: pool.as_str(), changes: &self.changes, period, now_ms: page.now_ms };
                let is_needed = |entry: &IndexEntry| entry.has_members && overlaps(entry, period);
                let all = subject.by_member(self.events_in(part, is_needed, is_wanted));
                MemberSummaries { pool: pool.clone(), period: period.clone(), all }
            });
            let start = all.partition_point(|summary| (pool.as_str(), member_in_hex(summary).as_str()) <= after);
            for summary in &all[start..] {
                if !push_within(&mut page.summaries, summary.clone(), &mut bytes) {
                    page.next = page.summaries.last().map(|last| format!("{}.{}", last.lock, member_in_hex(last)));
                    return;
                }
            }
        }
    }

    /// Like [`Self::names_from`], but also with the pools that have members and no events.
    fn pools_from(&self, first: &str) -> BTreeMap<LockName, Range<usize>> {
        let mut names = BTreeMap::new();
        for pool in self.changes.settings.iter() {
            if !pool.members.is_empty()
                && pool.name.as_str() >= first
                && let Ok(name) = LockName::parse(pool.name.as_bytes())
            {
                names.insert(name, 0..0);
            }
        }
        for (name, part) in self.names_from(first) {
            names.insert(name.clone(), part);
        }
        names
    }

    /// What may be missing in a period: a sentence for each cause.
    fn sentences(&self, period: &RangeInclusive<u64>) -> Vec<String> {
        let mut nodes: BTreeMap<GapCause, BTreeSet<&str>> = BTreeMap::new();
        for gap in self.gaps.iter().filter(|gap| gap.from_ms <= *period.end() && gap.until_ms >= *period.start()) {
            nodes.entry(gap.cause).or_default().insert(&gap.node);
        }
        if self.loader.take_missed() {
            nodes.entry(GapCause::Unread).or_default();
        }
        nodes.into_iter().map(|(cause, nodes)| sentence(cause, &nodes)).collect()
    }
}

/// Returns the cursor of a page that ends with the event or change of this time and id.
fn cursor_text((at_ms, id): (u64, u64)) -> String {
    format!("{at_ms}-{id}")
}

/// Returns the name of a summary's member for a cursor, which has to be safe in a URL.
fn member_in_hex(summary: &HistorySummary) -> String {
    HEXLOWER.encode(summary.member.as_deref().unwrap_or_default().as_bytes())
}

/// Adds an item to a page, if it is the first or fits the `bytes` that are left.
fn push_within<T: Serialize>(items: &mut Vec<T>, item: T, bytes: &mut usize) -> bool {
    let needed = serde_json::to_vec(&item).expect("it is plain text and numbers").len() + 1;
    let fits = needed <= *bytes || items.is_empty();
    *bytes = bytes.saturating_sub(needed);
    if fits {
        items.push(item);
    }
    fits
}

/// Drops an event's last members until it fits a reply.
fn fit_to_reply(id: u64, event: &mut HistoryEvent) {
    let mut bytes = Record::End(id, event.clone()).line().trim_ascii_end().len();
    while bytes > HISTORY_EVENT_BYTES_MAX
        && let Some(member) = event.members.pop()
    {
        bytes -= member_bytes(&member);
    }
}

fn overlaps(entry: &IndexEntry, period: &RangeInclusive<u64>) -> bool {
    entry.asked_at_ms <= *period.end() && entry.ended_at_ms >= *period.start() && !period.is_empty()
}

fn sentence(cause: GapCause, nodes: &BTreeSet<&str>) -> String {
    let printable =
        |node: &&str| node.chars().filter(|c| !c.is_control()).take(HELLO_HOST_BYTES_MAX).collect::<String>();
    let mut named: Vec<String> = nodes.iter().take(NODES_MAX).map(printable).collect();
    if nodes.len() > NODES_MAX {
        named.push(format!("{} more", nodes.len() - NODES_MAX));
    }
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
