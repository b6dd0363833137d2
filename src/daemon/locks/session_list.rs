//! Lists of sessions, for those who look.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use super::connection_facts::ConnectionKind;
use super::mailbox::{Mailbox, Mailboxes};
use crate::base::sync::locked;
use crate::limits::COUNTED_AT_ONCE;
use distrilock_engine::SessionId;

impl Mailboxes {
    /// The first sessions after `after`, at most `count`, in the order in which they connected.
    #[must_use]
    pub(crate) fn page(&self, after: Option<SessionId>, count: usize) -> Vec<(SessionId, Arc<Mailbox>)> {
        let start = after.map_or(Bound::Unbounded, |after| Bound::Excluded(after.0));
        let mut ids: Vec<u64> = Vec::new();
        for shard in &self.shards {
            ids.extend(locked(shard).range((start, Bound::Unbounded)).take(count).map(|(id, _)| *id));
        }
        ids.sort_unstable();
        ids.truncate(count);
        // One that has ended meanwhile is not listed.
        ids.into_iter().filter_map(|id| Some((SessionId(id), self.find(SessionId(id))?))).collect()
    }

    /// What sessions speak, and how they are connected: how many there are of each kind, piece by
    /// piece. Nobody waits meanwhile for a session's mailbox.
    pub(crate) fn kinds(&self) -> impl Iterator<Item = BTreeMap<(&'static str, ConnectionKind), usize>> {
        let (mut shards, mut after) = (self.shards.iter().peekable(), None);
        std::iter::from_fn(move || {
            let shard = shards.peek()?;
            let start = after.map_or(Bound::Unbounded, Bound::Excluded);
            let (mut kinds, mut counted) = (BTreeMap::new(), 0);
            for (id, mailbox) in locked(shard).range((start, Bound::Unbounded)).take(COUNTED_AT_ONCE) {
                let (dialect, transport) = mailbox.facts.kind();
                *kinds.entry((dialect.word(), transport)).or_default() += 1;
                (after, counted) = (Some(*id), counted + 1);
            }
            if counted < COUNTED_AT_ONCE {
                (_, after) = (shards.next(), None);
            }
            Some(kinds)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use distrilock_engine::limits::SHARDS;
    use distrilock_protocol::Dialect;

    /// Sessions come in the order of their numbers, page by page, and each is counted once.
    #[test]
    fn sessions_in_order() {
        let mailboxes = Mailboxes::new(1000);
        let count = COUNTED_AT_ONCE * SHARDS + 7;
        let ids: Vec<SessionId> = (0..count).map(|_| mailboxes.open().unwrap().id).collect();
        mailboxes.close(ids[3]);
        let page =
            |after, count| -> Vec<SessionId> { mailboxes.page(after, count).into_iter().map(|(id, _)| id).collect() };
        assert_eq!(page(None, 5), [ids[0], ids[1], ids[2], ids[4], ids[5]]);
        assert_eq!(page(Some(ids[3]), 1), [ids[4]]);
        assert_eq!(page(Some(ids[count - 3]), 9), ids[count - 2..]);
        let of_ws = mailboxes.page(Some(ids[7]), 2);
        for (_, mailbox) in &of_ws {
            mailbox.facts.connected(ConnectionKind::WebSocket);
            mailbox.facts.speaks(Dialect::JsonV1);
        }
        let mut sum: BTreeMap<(&str, ConnectionKind), usize> = BTreeMap::new();
        mailboxes.kinds().flatten().for_each(|(kind, count)| *sum.entry(kind).or_default() += count);
        assert_eq!(sum, [(("unknown", ConnectionKind::Tcp), count - 3), (("v1", ConnectionKind::WebSocket), 2)].into());
    }
}
