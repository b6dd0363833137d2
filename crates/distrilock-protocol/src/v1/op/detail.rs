//! The member `details` of a lock that is shown: what each session has or wants of a pool, why each
//! waiter waits, and which processes keep the lock after a holder's command has ended.

use serde::{Deserialize, Serialize};

use super::background::BackgroundProcess;
use crate::pool::{Labels, Share};
use crate::v1::CauseWord;

/// What else is known of a holder or a waiter of a lock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Detail {
    /// The session, as among the holders or waiters.
    pub session: String,
    /// The host of its daemon, if that is another one than the one that was asked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// The process of its daemon, in the same case.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_pid: Option<u32>,
    /// How many slots or members of a pool it has or wants.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub take: Option<u32>,
    /// The labels that it asked for.
    #[serde(default, rename = "where", skip_serializing_if = "Labels::is_empty")]
    pub labels: Labels,
    /// The names of its members.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub members: Vec<String>,
    /// Its slots, as in [`Share::ranges`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ranges: Vec<(u32, u32)>,
    /// Why it waits, for people.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
    /// Why it waits, for programs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<CauseWord>,
    /// The processes that keep the lock, if the holder's command has ended.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub background: Vec<BackgroundProcess>,
}

impl Detail {
    /// An estimate of its length as JSON.
    #[must_use]
    pub fn bytes(&self) -> usize {
        // Rough lengths of the fixed part of a detail, of a range, and of a process without its
        // name. Each text adds 3 bytes, for its quotes and a separator.
        const ROW: usize = 70;
        const RANGE: usize = 16;
        const PROCESS: usize = 60;
        let labels = self.labels.iter().flat_map(|(key, value)| [key, value]);
        let texts = labels.chain(&self.members).chain(&self.node).chain(&self.why);
        let cause = self.cause.as_ref().map_or(0, |cause| cause.len());
        let background: usize = self.background.iter().map(|process| PROCESS + process.name.len()).sum();
        ROW + cause + background + RANGE * self.ranges.len() + texts.map(|text| text.len() + 3).sum::<usize>()
    }

    /// The part of a pool that a session of this daemon has or wants.
    #[must_use]
    pub fn of_share(session: String, share: &Share) -> Self {
        Self {
            session,
            take: Some(share.take),
            labels: share.labels.clone(),
            members: share.members.iter().map(|member| member.name.clone()).collect(),
            ranges: share.ranges.clone(),
            ..Self::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::pool::Member;

    /// A detail has a share's slots, or the names of its members without their labels.
    #[test]
    fn a_detail_shows_a_share() {
        let shown = |share: &Share| serde_json::to_value(Detail::of_share("7".to_owned(), share)).unwrap();
        let mut slots = Share::wanted(3, Labels::new());
        slots.ranges = vec![(0, 1), (4, 2)];
        assert_eq!(shown(&slots), json!({"session": "7", "take": 3, "ranges": [[0, 1], [4, 2]]}));

        let labels = Labels::from([("board".to_owned(), "rpi4".to_owned())]);
        let mut members = Share::wanted(1, labels.clone());
        members.members.push(Member::new("rig2".to_owned(), labels));
        let expected = json!({"session": "7", "take": 1, "where": {"board": "rpi4"}, "members": ["rig2"]});
        assert_eq!(shown(&members), expected);
    }
}
