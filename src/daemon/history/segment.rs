//! [`Segment`]: what a reader keeps of one file. Events stay the lines that they were, which take a
//! third of the memory, beside what they are found and ordered by.

use std::collections::HashMap;
use std::sync::Arc;

use super::record::{Closing, Extension, Gap, Record, member_bytes};
use super::recorder::settings_event::Membership;
use crate::limits::{HISTORY_EVENT_BYTES_MAX, HISTORY_LINE_BYTES_MAX};
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{HistoryChange, HistoryEvent};

/// A hold or a wait.
#[derive(Debug)]
pub(super) struct Entry {
    pub(super) lock: LockName,
    pub(super) id: u64,
    pub(super) asked_at_ms: u64,
    /// `u64::MAX` while it goes on.
    pub(super) ended_at_ms: u64,
    pub(super) line: Box<[u8]>,
}

impl Entry {
    fn new(id: u64, event: &HistoryEvent, line: &[u8]) -> Option<Self> {
        let (asked_at_ms, ended_at_ms) = (event.asked_at_ms, event.ended_at_ms.unwrap_or(u64::MAX));
        let granted_at_ms = event.granted_at_ms.unwrap_or(asked_at_ms);
        let lock = LockName::parse(event.lock.as_bytes()).ok()?;
        [asked_at_ms, granted_at_ms, ended_at_ms].is_sorted().then(|| Self {
            lock,
            id,
            asked_at_ms,
            ended_at_ms,
            line: line.into(),
        })
    }

    pub(super) fn of(id: u64, event: &HistoryEvent) -> Option<Self> {
        Self::new(id, event, Record::End(id, event.clone()).line().trim_ascii_end())
    }

    pub(super) fn event(&self) -> HistoryEvent {
        match Record::parse(&self.line) {
            Some(Record::End(_, event)) => event,
            _ => unreachable!("an entry is made of such a line"),
        }
    }

    /// Returns the event with as many members as fit a reply.
    pub(super) fn event_for_reply(&self) -> HistoryEvent {
        let (mut event, mut bytes) = (self.event(), self.line.len());
        while bytes > HISTORY_EVENT_BYTES_MAX
            && let Some(member) = event.members.pop()
        {
            bytes -= member_bytes(&member);
        }
        event
    }

    /// Pages are in this order, from its end.
    pub(super) fn order(&self) -> (u64, u64) {
        (self.asked_at_ms, self.id)
    }
}

#[derive(Debug, Default)]
pub(super) struct Segment {
    /// Its daemon's host, unless the first line is damaged.
    pub(super) node: String,
    pub(super) is_off: bool,
    pub(super) ended: Vec<Arc<Entry>>,
    /// What has no end in this segment.
    pub(super) open: HashMap<u64, HistoryEvent>,
    pub(super) late: Vec<(u64, HistoryEvent)>,
    pub(super) changes: Vec<(u64, HistoryChange)>,
    pub(super) memberships: Vec<Membership>,
    /// The members of holds whose records are still to come.
    members: HashMap<u64, Vec<String>>,
    pub(super) gaps: Vec<Gap>,
    pub(super) unlisted_ms: Option<u64>,
    pub(super) pruned_ms: u64,
    pub(super) closing: Option<Closing>,
    /// Whether a whole line could not be read.
    pub(super) is_damaged: bool,
    /// Whether the last line has no end. It may be being written.
    pub(super) is_torn: bool,
}

impl Segment {
    /// Reads what anybody may have written.
    pub(super) fn parse(content: &[u8]) -> Self {
        let mut segment = Self::default();
        for line in content.split_inclusive(|byte| *byte == b'\n') {
            match line.strip_suffix(b"\n") {
                Some(line) => segment.is_damaged |= segment.add(line).is_none(),
                None => segment.is_torn = true,
            }
        }
        segment.open.shrink_to_fit();
        segment
    }

    fn add(&mut self, line: &[u8]) -> Option<()> {
        let mut record = (line.len() <= HISTORY_LINE_BYTES_MAX).then(|| Record::parse(line))??;
        let mut is_extended = false;
        if let Record::Open(id, event) | Record::End(id, event) | Record::Late(id, event) = &mut record
            && let Some(members) = self.members.remove(id)
        {
            event.members.extend(members);
            is_extended = true;
        }
        match record {
            Record::Head { extension: Some(extension), .. } => match extension {
                Extension::Change(id, change) => self.changes.push((id, change)),
                Extension::Membership(membership) => self.memberships.push(membership),
                Extension::Members(id, members) => self.members.entry(id).or_default().extend(members),
            },
            Record::Head { node, is_off, .. } => (self.node, self.is_off) = (node, is_off),
            Record::Open(id, event) => drop(self.open.insert(id, event)),
            Record::Over(id) => drop(self.open.remove(&id)),
            Record::End(id, event) => {
                let entry = if is_extended { Entry::of(id, &event) } else { Entry::new(id, &event, line) };
                self.ended.push(Arc::new(entry?));
                self.open.remove(&id);
            }
            Record::Late(id, event) => self.late.push((id, event)),
            Record::Gap(gap) => self.gaps.push(gap),
            Record::Unlisted(from_ms) => self.unlisted_ms = from_ms,
            Record::Pruned(until_ms) => self.pruned_ms = self.pruned_ms.max(until_ms),
            Record::Closed(closing) => self.closing = Some(closing),
        }
        Some(())
    }
}
