//! Answers `/api/v1/history/events` and `/api/v1/history/summary`. It turns the query string into
//! the protocol's `history` request, and returns that reply as JSON.

use hyper::StatusCode;

use super::query::Query;
use super::response::{Refusal, Response, json};
use super::site::{Route, Site};
use crate::access::Identity;
use crate::daemon::history::HistoryQuestion;
use crate::daemon::server::write_batch::ended;
use crate::limits::HISTORY_HTTP_PAGE_BYTES;
use distrilock_protocol::v1::HistoryQuery;

/// A page of events, of pauses and changes, or of summaries.
pub(super) async fn page(site: &Site, who: &Identity, given: &Query<'_>, route: Route) -> Result<Response, Refusal> {
    let bad = |why: String| (StatusCode::BAD_REQUEST, why);
    let time = |parameter: &str| {
        let time = given.get(parameter).map(str::parse).transpose();
        time.map_err(|_| bad(format!("{parameter}: it must be a number of milliseconds")))
    };
    let mut query = HistoryQuery::default();
    query.lock = given.lock_name("lock")?;
    query.since_ms = time("since_ms")?;
    query.age_ms = time("age_ms")?;
    query.until_ms = time("until_ms")?;
    query.after = given.get("after").map(str::to_owned);
    query.summary = route == Route::Summary;
    query.settings = given.get("settings").is_some();
    query.by_member = given.get("by_member").is_some();
    query.check().map_err(|why| bad(why.to_owned()))?;
    let access = &site.shared.access;
    if let Some(lock) = &query.lock {
        site.may_look(who, Some(lock))?;
    }
    let question = HistoryQuestion { query, allowed: access.allowed(who, None), bytes: HISTORY_HTTP_PAGE_BYTES };
    let page = site.shared.history.ask(question).await;
    let page = page.map_err(|error| (StatusCode::SERVICE_UNAVAILABLE, error.to_string()))?;
    // Many answers may arrive at once, and encoding them must not hold up sessions. The permit
    // limits how many go on, and each first lets its thread read all requests that have arrived.
    let _turn = site.pages.acquire().await.expect("it is never closed");
    ended().await;
    Ok(json(StatusCode::OK, &page))
}
