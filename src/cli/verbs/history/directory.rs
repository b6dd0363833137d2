//! Fetches the history in the lock directory from a daemon, page by page, and converts its times to
//! this host's clock.
//!
//! Times in queries and pages are those of the directory's clock (`there_ms`); the user gives and
//! reads those of this host's (`here_us`). If this host is a minute ahead, `--since 03:00` is sent
//! as 02:59, and an event of 03:10 is printed as 03:11. The first page shows the difference.

use std::collections::BTreeSet;
use std::time::Duration;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use tokio::time::timeout;

use super::moment::{FORMS, instant};
use super::row::{Details, Row};
use super::rows::ROWS_MAX;
use super::spool::{Spool, SpooledRow};
use crate::base::name_pattern;
use crate::base::timeout_scale::stretched;
use crate::cli::error::{CommandError, VerbError};
use crate::cli::options::HistoryOptions;
use crate::cli::options::names::{exact_names, is_chosen};
use crate::cli::status;
use crate::explain::session_label::label_parts;
use crate::limits::HISTORY_ANSWER_MS_MAX;
use distrilock_client::{Client, ErrorWord, HistoryEvent, HistoryPage, HistoryQuery, RequestError, Server};
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::is_pattern;

/// A difference between this host's clock and the directory's is ignored up to this many
/// milliseconds.
const SAME_CLOCK_MS: i64 = 1000;

/// How long the command waits for a page. A daemon that cannot read it refuses sooner.
const ANSWER_WITHIN: Duration = Duration::from_millis(HISTORY_ANSWER_MS_MAX + 5000);

#[derive(Debug, thiserror::Error)]
pub(super) enum DirectoryError {
    #[error("{0:?} is no time for the history in the lock directory; {FORMS}")]
    Time(String),
    #[error("the daemon is older than this command, and has no history of all hosts: upgrade distrilockd; server: {0}")]
    TooOld(Server),
    #[error(
        "the daemon is older than this command, and has no history of members and settings: upgrade distrilockd; server: {0}"
    )]
    NoDetails(Server),
}

impl VerbError for DirectoryError {
    fn status(&self) -> Option<u8> {
        Some(match self {
            Self::Time(_) => status::USAGE,
            Self::TooOld(_) | Self::NoDetails(_) => status::PROTOCOL,
        })
    }
}

/// The beginning and the end of a period, as far as they are given, on this host's clock.
#[derive(Clone, Copy)]
pub(super) struct Period {
    pub(super) since: Option<Timestamp>,
    pub(super) until: Option<Timestamp>,
}

impl Period {
    /// Sets a query's period. This host's clock is `ahead_ms` ahead of the directory's.
    fn apply_to(self, query: &mut HistoryQuery, ahead_ms: i64) {
        let there_ms = |at: Timestamp| u64::try_from(at.as_millisecond() - ahead_ms).unwrap_or(0);
        query.since_ms = self.since.map(there_ms);
        query.until_ms = self.until.map(there_ms);
    }
}

#[derive(Debug)]
pub(super) struct Fetched {
    /// The pages, merged. Its `next` is set if fetching stopped early, at [`ROWS_MAX`] rows.
    pub(super) all: HistoryPage,
    /// The events as rows. They are stored here, and not in `all`.
    pub(super) rows: Vec<SpooledRow>,
    /// The exact names that were asked for, and have no event.
    pub(super) unseen: BTreeSet<String>,
    /// How far this host's clock is ahead of the directory's.
    ahead_ms: i64,
}

impl Fetched {
    pub(super) fn here_us(&self, at_ms: u64) -> i64 {
        self.ahead_ms.saturating_add_unsigned(at_ms).saturating_mul(1000)
    }
}

pub(super) fn period(options: &HistoryOptions) -> Result<Period, DirectoryError> {
    let now = Timestamp::now().to_zoned_datetime(TimeZone::system());
    let read = |text: &String| instant(text, &now).ok_or_else(|| DirectoryError::Time(text.clone()));
    let since = options.since.as_ref().map(read).transpose()?;
    let until = options.until.as_ref().map(read).transpose()?;
    Ok(Period { since, until })
}

pub(super) async fn fetch(client: &Client, options: &HistoryOptions, period: Period) -> Result<Fetched, CommandError> {
    let mut query = HistoryQuery::default();
    query.summary = options.summary || options.by_member;
    query.by_member = options.by_member;
    fetch_pages(client, options, period, query).await
}

pub(super) async fn fetch_changes(
    client: &Client,
    options: &HistoryOptions,
    period: Period,
) -> Result<Fetched, CommandError> {
    let mut query = HistoryQuery::default();
    query.settings = true;
    fetch_pages(client, options, period, query).await
}

async fn fetch_pages(
    client: &Client,
    options: &HistoryOptions,
    period: Period,
    mut query: HistoryQuery,
) -> Result<Fetched, CommandError> {
    let names = BTreeSet::from_iter(exact_names(&options.names).unwrap_or_default());
    // A daemon can select one name. Several names and patterns are selected here.
    if names.len() == 1 {
        query.lock = names.first().cloned();
    }
    let (mut page, ahead_ms) = first_page(client, &mut query, period).await?;
    let mut all = HistoryPage::default();
    all.now_ms = page.now_ms;
    all.since_ms = page.since_ms;
    all.until_ms = page.until_ms;
    all.incomplete = std::mem::take(&mut page.incomplete);
    // All pages of a summary have to be about the same period.
    if query.summary && query.until_ms.is_none() {
        query.until_ms = Some(page.until_ms);
    }
    let unseen = names.iter().map(ToString::to_string).collect();
    let mut fetched = Fetched { all, rows: Vec::new(), unseen, ahead_ms };
    let mut spool = Spool::default();
    loop {
        for event in page.events.into_iter().filter(|event| is_chosen(&options.names, &event.lock)) {
            fetched.unseen.remove(&event.lock);
            let row = row_of(event, &fetched);
            fetched.rows.push(spool.keep(&row));
        }
        let all = &mut fetched.all;
        all.summaries.extend(page.summaries.into_iter().filter(|summary| is_chosen(&options.names, &summary.lock)));
        all.changes.extend(page.changes.into_iter().filter(|change| is_change_chosen(&change.lock, options, &names)));
        add_new_reasons(&mut all.incomplete, page.incomplete);
        if page.next.is_none() || fetched.rows.len() + all.changes.len() >= ROWS_MAX {
            all.next = page.next;
            return Ok(fetched);
        }
        query.after = page.next;
        page = ask(client, &query).await?;
    }
}

/// Adds a page's reasons why the history is incomplete to those that are `known`. Each page repeats
/// them, and one has an age that changes ("the history starts 90 s ago").
fn add_new_reasons(known: &mut Vec<String>, of_page: Vec<String>) {
    const LATE_START: &str = "the history starts ";
    for why in of_page {
        let is_repeated = why.starts_with(LATE_START) && known.iter().any(|reason| reason.starts_with(LATE_START));
        if !is_repeated && !known.contains(&why) {
            known.push(why);
        }
    }
}

/// Sets the period of `query`, and asks for its first page. Returns that, and how far this host's
/// clock is ahead of the directory's. If this moves the period, it asks a second time.
async fn first_page(
    client: &Client,
    query: &mut HistoryQuery,
    period: Period,
) -> Result<(HistoryPage, i64), CommandError> {
    period.apply_to(query, 0);
    let sent_ms = Timestamp::now().as_millisecond();
    let mut page = ask(client, query).await?;
    let received_ms = Timestamp::now().as_millisecond();
    let there_ms = i64::try_from(page.now_ms).unwrap_or(0);
    // The daemon read its clock at some time between our two readings.
    let is_same_clock = (sent_ms - SAME_CLOCK_MS..=received_ms + SAME_CLOCK_MS).contains(&there_ms);
    let ahead_ms = if is_same_clock { 0 } else { received_ms - there_ms };

    let asked = [query.since_ms, query.until_ms];
    period.apply_to(query, ahead_ms);
    if [query.since_ms, query.until_ms] != asked {
        page = ask(client, query).await?;
    }
    Ok((page, ahead_ms))
}

/// Whether to show a change of the settings of `changed`, which is a name or a pattern. A change of
/// `db-*` is shown for `history db-1`, which it affects. If the user gave no name, or a pattern,
/// `exact_names` is empty. The changes of all patterns are shown then, since any may be relevant.
fn is_change_chosen(changed: &str, options: &HistoryOptions, exact_names: &BTreeSet<LockName>) -> bool {
    if is_chosen(&options.names, changed) {
        return true;
    }
    if !is_pattern(changed) {
        return false;
    }
    exact_names.is_empty() || exact_names.iter().any(|name| name_pattern::matches(changed, name.as_str()))
}

async fn ask(client: &Client, query: &HistoryQuery) -> Result<HistoryPage, CommandError> {
    let server = || client.server().clone();
    let limit = stretched(ANSWER_WITHIN);
    match timeout(limit, client.history(query)).await {
        Ok(Err(RequestError::Refused { word: ErrorWord::UnknownOp, .. })) => {
            Err(DirectoryError::TooOld(server()).into())
        }
        // A daemon that has a history, but predates these two fields, refuses them as unknown.
        Ok(Err(error)) if error.may_be_unknown_field() && (query.settings || query.by_member) => {
            Err(DirectoryError::NoDetails(server()).into())
        }
        Ok(page) => page.map_err(CommandError::request(client)),
        Err(_) => Err(CommandError::NoAnswer { server: server(), after: limit, so: "its history is missing" }),
    }
}

/// A hold or wait that has not ended is measured up to the present.
fn row_of(recorded: HistoryEvent, fetched: &Fetched) -> Row {
    let HistoryEvent { asked_at_ms, granted_at_ms, ended_at_ms, .. } = recorded;
    let until_ms = ended_at_ms.unwrap_or(fetched.all.now_ms);
    let mut holder = label_parts(&recorded.introduction, recorded.peer.as_ref().unwrap_or(&recorded.session));
    holder.retain(|part| !part.is_empty());
    let mode = match recorded.slots {
        Some(total) if recorded.mode == "slots" => format!("slots of {total}"),
        _ => recorded.mode.to_string(),
    };
    Row {
        is_hold: granted_at_ms.is_some(),
        from_us: granted_at_ms.map(|at_ms| fetched.here_us(at_ms)),
        to_us: ended_at_ms.map(|at_ms| fetched.here_us(at_ms)),
        at_us: fetched.here_us(until_ms),
        is_late: false,
        lock: recorded.lock.clone(),
        session: recorded.session.clone(),
        holder: holder.join(", "),
        peer: recorded.peer.clone(),
        mode: Some(mode),
        unit: String::new(),
        host: Some(recorded.node.clone()),
        held_ms: granted_at_ms.map(|granted_at_ms| until_ms.saturating_sub(granted_at_ms)),
        waited_ms: Some(granted_at_ms.unwrap_or(until_ms).saturating_sub(asked_at_ms)),
        ended: recorded.ended.clone(),
        recorded: Some(Details {
            identity: recorded.identity,
            slots: recorded.slots,
            taken: recorded.taken,
            take: recorded.take,
            members: recorded.members,
            status: recorded.status,
            replaced: recorded.replaced,
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The second page repeats the first one's reasons, with another age, and adds one about a host
    /// whose name differs only in a digit.
    #[test]
    fn only_repeated_reasons_are_dropped() {
        let start = |age: &str| format!("the history starts {age} ago");
        let gap = |host: &str| format!("a daemon at {host} had more holds and waits than it could record");
        let mut known = vec![start("119 s"), gap("db1")];
        add_new_reasons(&mut known, vec![start("2 min"), gap("db1"), gap("db2")]);
        assert_eq!(known, [start("119 s"), gap("db1"), gap("db2")]);
    }
}
