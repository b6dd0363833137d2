//! [`QueuePage`]: what a daemon says in the file of the queues. It is a format: daemons of other
//! releases read it, and skip members that they do not know. Times are on the clock of the file
//! system, or in a local directory on the host's, outside of any time namespace.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use super::page_table::CONTENT_BYTES_MAX;
use distrilock_engine::Ranks;

/// What the members of a page take that are no lists.
const FIXED_BYTES_MAX: usize = 240;

/// What the lists that are rarely there take in addition to their entries.
const MORE_LISTS_BYTES: usize = r#","numbered":[],"vacated":[],"news":[4294967295,4294967295]"#.len();

/// What a daemon says.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct QueuePage {
    /// A random number of its process. Wake-ups have to know it.
    pub(super) id: u64,
    /// Counts the writings: while it changes, the daemon does not hang.
    pub(super) beat: u64,
    /// How long it may take until the daemon writes again, once it is next and others wait.
    pub(super) rest_ms: u64,
    /// Where it takes wake-ups.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) wake: Option<SocketAddr>,
    pub(super) heads: Vec<WrittenHead>,
    /// If the page has no room for all heads: how much of its overflow file has them. `heads` is
    /// then only for daemons of release 0.3.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) overflow: Option<LogEnd>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) newer: Vec<WrittenSupersede>,
    /// Requests that replace older ones by a sequence number, each with its number.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) numbered: Vec<(WrittenSupersede, u64)>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) vacated: Vec<WrittenVacated>,
    /// If the page has no room for all entries of those three lists: how much of its news log has
    /// them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) news: Option<LogEnd>,
}

/// The key of a name, the rank of its first waiter, and how far the first one that does not share
/// is behind that.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct WrittenHead(pub(super) u64, pub(super) i64, pub(super) Option<u64>);

/// The length of a log, and the checksum of those bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LogEnd(pub(super) u32, pub(super) u32);

/// A request that replaces older ones: its key, when it came, whether it replaces holders, whose
/// it is, and when it came by the clock of its own host.
pub(super) type WrittenSupersede = (u64, i64, bool, String, u64);

/// The place of a replaced waiter: its key, when the newer request came, and the place.
pub(super) type WrittenVacated = (u64, i64, i64);

/// An entry of one of the lists about replacing.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(untagged)]
pub(super) enum News {
    Newer(WrittenSupersede),
    Numbered(WrittenSupersede, u64),
    Vacated(WrittenVacated),
}

impl WrittenHead {
    /// The file system's clock is `ahead_ms` ahead of this host's.
    pub(super) fn new(key: u64, ranks: Ranks, ahead_ms: i64) -> Self {
        Self(key, ranks.first.saturating_add(ahead_ms), ranks.unshared.map(|rank| rank.abs_diff(ranks.first)))
    }

    /// The ranks on this host's clock.
    pub(super) fn ranks(self, ahead_ms: i64) -> Ranks {
        let first = self.1.saturating_sub(ahead_ms);
        Ranks { first, unshared: self.2.map(|behind| first.saturating_add_unsigned(behind)) }
    }
}

impl QueuePage {
    /// Fills the page with the first of each, as many as there is room for. Each may have half.
    pub(super) fn fill(&mut self, news: impl Iterator<Item = News>, heads: impl Iterator<Item = WrittenHead>) {
        let half = (CONTENT_BYTES_MAX - FIXED_BYTES_MAX) / 2;
        let mut room = half - MORE_LISTS_BYTES;
        (self.newer, self.numbered, self.vacated) = Default::default();
        fitting(news, &mut room).into_iter().for_each(|news| self.push(news));
        room += if self.has_news() { half } else { half + MORE_LISTS_BYTES };
        self.heads = fitting(heads, &mut room);
    }

    pub(super) fn push(&mut self, news: News) {
        match news {
            News::Newer(newer) => self.newer.push(newer),
            News::Numbered(newer, sequence) => self.numbered.push((newer, sequence)),
            News::Vacated(vacated) => self.vacated.push(vacated),
        }
    }

    pub(super) fn news_len(&self) -> usize {
        self.newer.len() + self.numbered.len() + self.vacated.len()
    }

    /// Whether it says anything about replacing.
    pub(super) fn has_news(&self) -> bool {
        self.news_len() > 0
    }

    pub(super) fn is_empty(&self) -> bool {
        self.heads.is_empty() && !self.has_news()
    }
}

pub(super) fn json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("it is plain text and numbers")
}

fn fitting<T: Serialize>(items: impl Iterator<Item = T>, room: &mut usize) -> Vec<T> {
    items.take_while(|item| room.checked_sub(json(item).len() + 1).map(|left| *room = left).is_some()).collect()
}

#[cfg(test)]
mod tests {
    use std::iter::{empty, repeat};

    use super::*;

    /// Later releases have to read this text, and may add to it.
    #[test]
    fn the_text_between_daemons() {
        let text = r#"{"id":7,"beat":2,"rest_ms":300,"wake":"127.0.0.1:9","heads":[[5,1100,30]],"overflow":[48,9],"newer":[[6,1000,true,"ci",40]],"numbered":[[[8,1000,false,"ci",40],42]],"vacated":[[6,1000,900]],"news":[99,3]}"#;
        let page: QueuePage = serde_json::from_str(&text.replacen('{', r#"{"later":[],"#, 1)).unwrap();
        let ranks = Ranks { first: 100, unshared: Some(130) };
        assert_eq!((page.heads[0].ranks(1000), WrittenHead::new(5, ranks, 1000)), (ranks, page.heads[0]));
        assert_eq!(json(&page), text.as_bytes());
    }

    /// A full page fits, and shows release 0.3 as many names as it shows itself.
    #[test]
    fn a_full_page() {
        let wake = "[ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff%4294967295]:65535".parse().ok();
        let mut page = QueuePage { id: u64::MAX, beat: u64::MAX, rest_ms: u64::MAX, wake, ..QueuePage::default() };
        page.overflow = Some(LogEnd(u32::MAX, u32::MAX));
        assert!(json(&page).len() + r#","newer":[]"#.len() <= FIXED_BYTES_MAX);
        let head = WrittenHead(u64::MAX, 2_000_000_000_000, None);
        page.fill(repeat(News::Newer((u64::MAX, i64::MIN, false, "\"".repeat(96), 0))), repeat(head));
        assert!(json(&QueuePage { news: page.overflow, ..page.clone() }).len() <= CONTENT_BYTES_MAX && page.has_news());
        page.fill(empty(), repeat(head));
        assert!(json(&page).len() <= CONTENT_BYTES_MAX && page.heads.len() >= 90);
    }
}
