//! [`Reading`]: the history as it was indexed, and the pages that are made of it. A page costs what
//! it has and what it passes over, so all pages together cost as much as the reading.

use std::cell::{OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeInclusive};
use std::rc::Rc;

use data_encoding::HEXLOWER;
use serde::Serialize;

use super::changes::{Changes, ended_ms};
use super::entry::{Entry, Index};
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
    /// The places in the index, sorted by name, once a summary needs that.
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

    /// A page with the locks that somebody `sees`, where `None` stands for all. It ends once it has
    /// `bytes` bytes.
    pub(super) fn page(
        &self,
        query: &HistoryQuery,
        sees: &dyn Fn(Option<&LockName>) -> bool,
        bytes: usize,
        now_ms: u64,
    ) -> HistoryPage {
        let (asked_ms, kept_ms) = (since_ms(query, now_ms), self.begins_ms.max(self.pruned_ms));
        let mut page = HistoryPage::default();
        (page.now_ms, page.until_ms) = (now_ms, query.until_ms.unwrap_or(now_ms).min(now_ms));
        page.since_ms = asked_ms.unwrap_or(0).max(kept_ms).min(page.until_ms);
        let is_wanted = |lock: &LockName| query.lock.as_ref().is_none_or(|wanted| wanted == lock) && sees(Some(lock));
        // Another daemon's estimate of the clock may be a little ahead.
        let asked = asked_ms.unwrap_or(0)..=query.until_ms.unwrap_or(u64::MAX);
        if query.settings {
            let is_shown = |change: &HistoryChange| match &query.lock {
                Some(lock) => name_pattern::matches(&change.lock, lock.as_str()) && sees(Some(lock)),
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
        if asked_ms.map_or(self.pruned_ms > 0, |asked_ms| asked_ms < kept_ms) {
            let why = if self.pruned_ms > 0 { ": older parts were deleted to make room (--history-bytes)" } else { "" };
            page.incomplete.push(format!("the history starts {} ago{why}", span(now_ms.saturating_sub(kept_ms))));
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
        let entries = &self.index.entries;
        let earlier = self.distinct(entries.partition_point(|entry| entry.order() < before));
        let mut wanted = earlier
            .rev()
            .map(|place| &entries[place])
            .filter(|entry| overlaps(entry, period) && is_wanted(&entry.lock));
        let mut last = before;
        while let Some(entry) = wanted.next() {
            let needed = entry.location.bytes as usize;
            if needed > bytes && !page.events.is_empty() {
                page.next = Some(format!("{}-{}", last.0, last.1));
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

    /// Returns the places in the index before `end`, without those of repeated records.
    fn distinct(&self, end: usize) -> impl DoubleEndedIterator<Item = usize> + Clone {
        let entries = &self.index.entries;
        (0..end).filter(move |place| *place == 0 || !entries[*place].repeats(&entries[*place - 1]))
    }

    fn add_changes(
        &self,
        query: &HistoryQuery,
        period: &RangeInclusive<u64>,
        is_shown: &dyn Fn(&HistoryChange) -> bool,
        mut bytes: usize,
        page: &mut HistoryPage,
    ) {
        let (all, mut last) = (&self.changes.all, query.last_event().unwrap_or((u64::MAX, u64::MAX)));
        let earlier = &all[..all.partition_point(|(id, change)| (change.at_ms, *id) < last)];
        let overlaps = |it: &HistoryChange| it.at_ms.max(*period.start()) <= ended_ms(it).min(*period.end());
        for (id, change) in earlier.iter().rev().filter(|(_, change)| overlaps(change) && is_shown(change)) {
            if !push_within(&mut page.changes, change.clone(), &mut bytes) {
                page.next = Some(format!("{}-{}", last.0, last.1));
                return;
            }
            last = (change.at_ms, *id);
        }
    }

    fn by_name(&self) -> &[usize] {
        self.by_name.get_or_init(|| {
            let entries = &self.index.entries;
            let mut places = Vec::with_capacity(entries.len());
            places.extend(self.distinct(entries.len()));
            places.sort_unstable_by_key(|place| (&entries[*place].lock, *place));
            places
        })
    }

    /// Returns each name from this one on, with its part of [`Self::by_name`].
    fn names_from(&self, first: &str) -> impl Iterator<Item = (&LockName, Range<usize>)> {
        let name_at = move |place: usize| &*self.index.entries[place].lock;
        let mut end = self.by_name().partition_point(|place| name_at(*place).as_str() < first);
        self.by_name()[end..].chunk_by(move |one, other| name_at(*one) == name_at(*other)).map(move |places| {
            let start = end;
            end += places.len();
            (name_at(places[0]), start..end)
        })
    }

    /// Returns the needed events in a part of [`Self::by_name`]. It reads ahead into the next
    /// names that are wanted.
    fn events_in(
        &self,
        part: Range<usize>,
        is_needed: impl Fn(&Entry) -> bool,
        is_wanted: &dyn Fn(&LockName) -> bool,
    ) -> impl Iterator<Item = HistoryEvent> {
        part.filter_map(move |start| {
            let mut entries = self.by_name()[start..].iter().map(|place| &self.index.entries[*place]);
            let entry = entries.next().filter(|entry| is_needed(entry))?;
            let upcoming = entries.filter(|entry| is_needed(entry) && is_wanted(&entry.lock));
            self.loader.event(entry.id, entry.location, upcoming.map(|entry| entry.location), BATCH_BYTES_MAX)
        })
    }

    fn add_summaries(
        &self,
        query: &HistoryQuery,
        is_wanted: &dyn Fn(&LockName) -> bool,
        mut bytes: usize,
        page: &mut HistoryPage,
    ) {
        let (after, period) = (query.after.as_deref().unwrap_or_default(), &(page.since_ms..=page.until_ms));
        for (lock, part) in self.names_from(after).filter(|(lock, _)| lock.as_str() != after && is_wanted(lock)) {
            let subject = Subject { lock: lock.as_str(), changes: &self.changes, period, now_ms: page.now_ms };
            let Some(summary) = subject.summary(self.events_in(part, |entry| overlaps(entry, period), is_wanted))
            else {
                continue;
            };
            if !push_within(&mut page.summaries, summary, &mut bytes) {
                page.next = page.summaries.last().map(|last| last.lock.clone());
                return;
            }
        }
    }

    fn add_members(
        &self,
        query: &HistoryQuery,
        is_wanted: &dyn Fn(&LockName) -> bool,
        mut bytes: usize,
        page: &mut HistoryPage,
    ) {
        // A cursor has to be safe in a URL.
        let digits = |it: &HistorySummary| HEXLOWER.encode(it.member.as_deref().unwrap_or_default().as_bytes());
        let (after, period) = (query.last_member().unwrap_or_default(), &(page.since_ms..=page.until_ms));
        let pools = self.changes.settings.iter().filter(|it| !it.members.is_empty() && it.name.as_str() >= after.0);
        let idle = pools.filter_map(|pool| Some((LockName::parse(pool.name.as_bytes()).ok()?, 0..0)));
        let mut names = BTreeMap::from_iter(idle);
        names.extend(self.names_from(after.0).map(|(lock, part)| (lock.clone(), part)));
        let mut known = self.members.borrow_mut();
        for (pool, part) in names.iter().filter(|(pool, _)| is_wanted(pool)) {
            known.take_if(|known| known.pool != *pool || known.period != *period);
            let MemberSummaries { all, .. } = known.get_or_insert_with(|| {
                let subject = Subject { lock: pool.as_str(), changes: &self.changes, period, now_ms: page.now_ms };
                let is_needed = |entry: &Entry| entry.has_members && overlaps(entry, period);
                let all = subject.by_member(self.events_in(part.clone(), is_needed, is_wanted));
                MemberSummaries { pool: pool.clone(), period: period.clone(), all }
            });
            for summary in &all[all.partition_point(|it| (pool.as_str(), digits(it).as_str()) <= after)..] {
                if !push_within(&mut page.summaries, summary.clone(), &mut bytes) {
                    page.next = page.summaries.last().map(|last| format!("{}.{}", last.lock, digits(last)));
                    return;
                }
            }
        }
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

/// Adds an item to a page, if it is the first or fits the `bytes` that are left.
fn push_within<T: Serialize>(items: &mut Vec<T>, item: T, bytes: &mut usize) -> bool {
    let needed = serde_json::to_vec(&item).expect("it is plain text and numbers").len() + 1;
    let fits = needed <= *bytes || items.is_empty();
    *bytes = bytes.saturating_sub(needed);
    items.extend(fits.then_some(item));
    fits
}

/// Leaves an event as many members as fit a reply.
fn fit_to_reply(id: u64, event: &mut HistoryEvent) {
    let mut bytes = Record::End(id, event.clone()).line().trim_ascii_end().len();
    while bytes > HISTORY_EVENT_BYTES_MAX
        && let Some(member) = event.members.pop()
    {
        bytes -= member_bytes(&member);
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
