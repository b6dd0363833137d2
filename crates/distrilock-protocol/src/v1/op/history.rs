//! `history`: who held which lock and who waited for it, through any daemon of the lock directory.
//!
//! Points in time are milliseconds since 1970 on the clock that stamps the directory's files, which
//! is the only one that hosts have in common.

use serde::{Deserialize, Serialize};

use super::hello::Introduction;
use super::{ParseError, RequestObject, flag, name};
use crate::name::LockName;
use crate::v1::{ModeWord, Text};

/// What `history` is asked. The default asks for all that is kept.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct HistoryQuery {
    /// Only this lock.
    pub lock: Option<LockName>,
    /// When the period begins.
    pub since_ms: Option<u64>,
    /// How long ago the period begins, in place of `since_ms`.
    pub age_ms: Option<u64>,
    /// When the period ends.
    pub until_ms: Option<u64>,
    /// The [`next`](HistoryPage::next) of the previous page.
    pub after: Option<String>,
    /// Whether to get a summary of each name in place of the events.
    pub summary: bool,
    /// With `summary`: whether to get one for each member of a pool. Daemons up to 0.4 refuse it.
    pub by_member: bool,
    /// Whether to get pauses and changes of settings in place of the events. Daemons up to 0.4
    /// refuse it.
    pub settings: bool,
}

impl HistoryQuery {
    /// Checks that the members go together.
    ///
    /// `after` must have the form of the `next` for this kind of query:
    ///
    /// | query | `after` |
    /// |---|---|
    /// | events, or settings | `MILLISECONDS-ID` of the last event |
    /// | summary | the name of the last lock |
    /// | summary by member | `POOL.MEMBER`, with the member's name in hexadecimal digits |
    ///
    /// Of the last form, only the dot is checked. The daemon just compares the two parts as text.
    ///
    /// # Errors
    /// A sentence that says what is wrong.
    pub fn check(&self) -> Result<(), &'static str> {
        let is_next = |after: &String| match (self.summary, self.by_member) {
            (true, true) => self.last_member().is_some(),
            (true, false) => LockName::parse(after.as_bytes()).is_ok(),
            (false, _) => self.last_event().is_some(),
        };
        if self.since_ms.is_some() && self.age_ms.is_some() {
            Err("give either \"since_ms\" or \"age_ms\"")
        } else if self.summary && self.settings {
            Err("give either \"summary\" or \"settings\"")
        } else if self.by_member && !self.summary {
            Err("\"by_member\" needs \"summary\"")
        } else if !self.after.iter().all(is_next) {
            Err("\"after\" must be the \"next\" of the previous page")
        } else {
            Ok(())
        }
    }

    /// The pool of the previous page's last summary, and its member's name in hexadecimal digits.
    #[doc(hidden)]
    #[must_use]
    pub fn last_member(&self) -> Option<(&str, &str)> {
        self.after.as_ref()?.rsplit_once('.')
    }

    /// The time and the id of the previous page's last event. The daemon orders events by this
    /// pair.
    #[doc(hidden)]
    #[must_use]
    pub fn last_event(&self) -> Option<(u64, u64)> {
        let (at_ms, id) = self.after.as_ref()?.split_once('-')?;
        at_ms.parse().ok().zip(id.parse().ok())
    }
}

/// The body of the reply to `history`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct HistoryPage {
    /// The time on the directory's clock.
    pub now_ms: u64,
    /// The beginning of the period, or that of the history if it is later.
    pub since_ms: u64,
    /// The end of the period: `now_ms` at the latest.
    pub until_ms: u64,
    /// The holds and waits that overlap the period, the latest request first.
    pub events: Vec<HistoryEvent>,
    /// The summaries, if they were asked for, by name.
    pub summaries: Vec<HistorySummary>,
    /// The pauses and changes that overlap the period, if they were asked for, the latest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub changes: Vec<HistoryChange>,
    /// What to give as [`after`](HistoryQuery::after) for the next page, if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// Why something may be missing in the period: sentences for people.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub incomplete: Vec<String>,
}

/// A hold with the wait before it, or a wait without a grant.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct HistoryEvent {
    /// The lock's name.
    pub lock: String,
    /// The session, as its daemon calls it.
    pub session: String,
    /// The host of that daemon.
    pub node: String,
    /// What the session has said of itself.
    #[serde(flatten)]
    pub introduction: Introduction,
    /// Who it verifiably was, if more than its address is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub identity: Option<String>,
    /// Where it connected from.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub peer: Option<String>,
    /// How it held the lock or wanted it.
    pub mode: ModeWord,
    /// How many slots the lock had, or how large the pool was.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slots: Option<u32>,
    /// Which slots it held.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub taken: Vec<u32>,
    /// How many it held or wanted, if `taken` does not say.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub take: Option<u32>,
    /// Which members of a pool it held.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub members: Vec<String>,
    /// When the request came.
    pub asked_at_ms: u64,
    /// When it was granted, if it was.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub granted_at_ms: Option<u64>,
    /// When the hold or the wait ended, unless it goes on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ended_at_ms: Option<u64>,
    /// How it ended, for people.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ended: Option<String>,
    /// The exit status of the job, if the session has recorded one with `report` or `stamp`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub status: Option<u8>,
    /// Whether a newer request has replaced it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub replaced: bool,
}

impl HistoryEvent {
    /// The [`ended`](Self::ended) of a request from a host that the lock's settings do not list.
    pub const SKIPPED: &str = "skipped: not one of its hosts";

    /// Whether the request was refused for its host.
    #[must_use]
    pub fn is_skipped(&self) -> bool {
        self.ended.as_deref() == Some(Self::SKIPPED)
    }
}

/// A pause from its beginning to its end, or a change of a name's other settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct HistoryChange {
    /// The lock's name, or the pattern that was paused.
    pub lock: String,
    /// [`Self::PAUSED`] or [`Self::CHANGED`]. Later releases may add words.
    pub what: String,
    /// When it was made.
    pub at_ms: u64,
    /// Who made it.
    pub by: String,
    /// The reason for the pause, or what has changed, for people.
    pub text: String,
    /// The member that was paused, if the whole name was not.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub member: Option<String>,
    /// The identities that could pass the pause, which makes it a reservation.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub allow: Vec<String>,
    /// When the pause was to end by itself.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub until_ms: Option<u64>,
    /// When the pause ended, unless it goes on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ended_at_ms: Option<u64>,
    /// How the pause ended, for people.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ended: Option<String>,
    /// Who ended the pause, if that is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ended_by: Option<String>,
    /// The pool's new size or number of members, if that has changed; 0: it was removed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slots: Option<u32>,
    /// The pool's size before such a change; 0: it is new.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slots_before: Option<u32>,
}

impl HistoryChange {
    /// The [`what`](Self::what) of a pause or a reservation.
    pub const PAUSED: &str = "paused";

    /// The [`what`](Self::what) of a change of a size, members, hosts or a policy.
    pub const CHANGED: &str = "changed";

    /// Whether it is a pause or a reservation.
    #[must_use]
    pub fn is_pause(&self) -> bool {
        self.what == Self::PAUSED
    }
}

/// How a name, or a member of a pool, was used in a period.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct HistorySummary {
    /// The lock's name.
    pub lock: String,
    /// The member, in a summary by member.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub member: Option<String>,
    /// How many slots it had at the end of the period, or how large the pool was.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slots: Option<u32>,
    /// The part of the available time in which it was held, from 0 to 1. Each moment counts by the
    /// slots or members that existed then, without those that a pause kept idle.
    pub busy: f64,
    /// The part of all time in which a pause kept it idle, from 0 to 1.
    #[serde(default, skip_serializing_if = "is_default")]
    pub paused: f64,
    /// The sum of all holds within the period.
    pub held_ms: u64,
    /// How many holds overlap the period.
    pub runs: u64,
    /// How many of them are known to have had an exit status other than 0.
    pub failed: u64,
    /// How many holds and waits a newer request has replaced.
    #[serde(default, skip_serializing_if = "is_default")]
    pub replaced: u64,
    /// How many waits ended without a grant.
    pub gave_up: u64,
    /// The median of the waits before the holds, if there were holds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wait_median_ms: Option<u64>,
    /// The longest wait, with or without a grant.
    pub wait_max_ms: u64,
    /// The few users that have used it most, in descending order. For this order, each hold counts
    /// by its time multiplied by the slots or members that it had.
    pub users: Vec<HistoryUser>,
}

/// Somebody who has held a lock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct HistoryUser {
    /// The user that the sessions have named; otherwise their name, identity or address.
    pub user: String,
    /// How many of the holds were theirs.
    pub runs: u64,
    /// The sum of these holds within the period.
    pub held_ms: u64,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl<'a> RequestObject<'a> {
    pub(super) fn history(&mut self) -> Result<HistoryQuery, ParseError> {
        let query = HistoryQuery {
            lock: self.lock.take().map(|Text(lock)| name(&lock)).transpose()?,
            since_ms: self.since_ms.take(),
            age_ms: self.age_ms.take(),
            until_ms: self.until_ms.take(),
            after: self.after.take().map(|Text(after)| after.into_owned()),
            summary: self.summary.take().unwrap_or_default(),
            by_member: self.by_member.take().unwrap_or_default(),
            settings: self.settings.take().unwrap_or_default(),
        };
        query.check().map_err(|why| ParseError::bad_request(why.to_owned()))?;
        Ok(query)
    }

    pub(super) fn of_history(query: &'a HistoryQuery) -> Self {
        Self {
            lock: query.lock.as_ref().map(|lock| lock.as_str().into()),
            since_ms: query.since_ms,
            age_ms: query.age_ms,
            until_ms: query.until_ms,
            after: query.after.as_deref().map(Text::from),
            summary: flag(query.summary),
            by_member: flag(query.by_member),
            settings: flag(query.settings),
            ..Self::new("history")
        }
    }
}
