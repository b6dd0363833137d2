//! Which `list` request a daemon gets. An older daemon refuses a field that it does not know, and
//! is then asked for less. `list` describes pages and gaps.
//!
//! ```text
//!  Jobs ----+
//!           +--> WithRuns --> AllDaemons --> ThisDaemon
//!  RunsOf --+
//! ```

use crate::client::Client;
use crate::error::RequestError;
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{ErrorWord, Listed, Listing, Op, RequestObject, RunsListed, Text, WithDelay};

/// How large a list may become: hundreds of thousands of locks. A server that invents names without
/// end must not fill this program's memory.
const LIST_BYTES_MAX: usize = 64 * 1024 * 1024;

pub(super) type Locks = Vec<WithDelay<Listed>>;

/// The requests for a whole list, the newest first.
#[derive(Clone, Copy)]
pub(super) enum ListRequest<'a> {
    /// The scheduled jobs, with their runs.
    Jobs,
    /// The locks of all daemons, with the runs of the names that match these patterns.
    RunsOf(&'a [&'a str]),
    /// The locks of all daemons, with all runs.
    WithRuns,
    AllDaemons,
    ThisDaemon,
}

impl<'a> ListRequest<'a> {
    /// What to ask a daemon that does not know this request.
    fn simpler(self) -> Option<Self> {
        match self {
            Self::Jobs | Self::RunsOf(_) => Some(Self::WithRuns),
            Self::WithRuns => Some(Self::AllDaemons),
            Self::AllDaemons => Some(Self::ThisDaemon),
            Self::ThisDaemon => None,
        }
    }

    fn first_page(self) -> RequestObject<'a> {
        let all = RequestObject { all: Some(true), ..RequestObject::new("list") };
        match self {
            Self::Jobs => RequestObject { jobs: Some(true), ..all },
            Self::RunsOf(patterns) => {
                RequestObject { runs_of: Some(patterns.iter().map(|pattern| Text::from(*pattern)).collect()), ..all }
            }
            Self::WithRuns => RequestObject { runs: Some(true), ..all },
            Self::AllDaemons => all,
            Self::ThisDaemon => RequestObject::new("list"),
        }
    }

    /// Why a page may lack something that this request asks for.
    fn gap_in(self, page: &Listing) -> Option<String> {
        match self {
            // Locks that other daemons do not show hide no job.
            Self::Jobs => page.incomplete.clone(),
            _ => gap_in(page),
        }
    }
}

impl Client {
    /// Lists with this request, or with the next simpler one that the daemon knows.
    pub(super) async fn list_or_simpler(&self, mut request: ListRequest<'_>) -> Result<Locks, RequestError> {
        loop {
            let error = match self.list_pages(request).await {
                Ok(locks) => return Ok(locks),
                Err(error) => error,
            };
            request = match (request, error) {
                (_, error) if error.may_be_unknown_field() => request.simpler().ok_or(error)?,
                (ListRequest::RunsOf(_), error) if cannot_read_runs(&error) => ListRequest::WithRuns,
                (ListRequest::WithRuns, RequestError::Refused { word: ErrorWord::Storage, message }) => {
                    return self.list_without_runs(message).await;
                }
                // That includes `storage` for the jobs, after which the command asks again.
                (_, error) => return Err(error),
            };
        }
    }

    /// If the runs cannot be read, the locks alone are an incomplete list.
    async fn list_without_runs(&self, why: String) -> Result<Locks, RequestError> {
        match self.list_pages(ListRequest::AllDaemons).await {
            Ok(locks) | Err(RequestError::IncompleteList { locks, .. }) => {
                Err(RequestError::IncompleteList { locks, why })
            }
            failed => failed,
        }
    }

    /// The first page after a name. A daemon that is too old to know others lists its own locks.
    pub(super) async fn list_page(&self, after: Option<LockName>, all: bool) -> Result<Listing, RequestError> {
        let page = |all| Op::List { after: after.clone(), all, runs: RunsListed::No };
        match self.ask(&RequestObject::from(&page(all))).await {
            Err(error) if all && error.may_be_unknown_field() => self.ask(&RequestObject::from(&page(false))).await,
            listing => listing,
        }
    }

    /// A page with only this name and its runs, or an empty one. Daemons up to 0.3 cannot be asked
    /// for one name, so they are asked for the page that begins with it.
    pub(super) async fn list_one(&self, name: &LockName) -> Result<Listing, RequestError> {
        let mut page: Listing = match self.ask(&RequestObject::from(&Op::ListOne(name.clone()))).await {
            Err(error) if error.may_be_unknown_field() => {
                let list = Op::List { after: name.predecessor(), all: true, runs: RunsListed::Also };
                self.ask(&RequestObject::from(&list)).await?
            }
            page => page?,
        };
        page.locks.retain(|lock| lock.lock == name.as_str());
        Ok(page)
    }

    async fn list_pages(&self, list: ListRequest<'_>) -> Result<Locks, RequestError> {
        let mut locks: Locks = Vec::new();
        let mut bytes = 0;
        let mut why = None;
        loop {
            let after = locks.last().map(|last| last.lock.as_str());
            let request = RequestObject { after: after.map(Text::from), ..list.first_page() };
            let page: Listing = self.ask(&request).await?;
            if !makes_progress(&page, after) {
                return Err(self.garbage("a page of the list of locks that does not continue the page before".into()));
            }
            bytes += page.locks.iter().map(|lock| lock.bytes()).sum::<usize>();
            why = why.or_else(|| list.gap_in(&page));
            locks.extend(page.locks);
            if !page.more {
                return fail_if_gap(locks, why);
            }
            if bytes > LIST_BYTES_MAX {
                return Err(RequestError::EndlessList { locks: locks.len() });
            }
        }
    }
}

pub(super) fn cannot_read_runs(error: &RequestError) -> bool {
    matches!(error, RequestError::Refused { word: ErrorWord::Storage, .. })
}

pub(super) fn gap_in(page: &Listing) -> Option<String> {
    if page.incomplete.is_some() {
        return page.incomplete.clone();
    }
    if page.unlisted > 0 {
        return Some(format!("other daemons have {} more locks than they show; ask those daemons", page.unlisted));
    }
    None
}

pub(super) fn fail_if_gap(locks: Locks, gap: Option<String>) -> Result<Locks, RequestError> {
    match gap {
        None => Ok(locks),
        Some(why) => Err(RequestError::IncompleteList { locks, why }),
    }
}

/// Whether a page's names ascend from `after`, and it has any if more are to follow. Otherwise,
/// asking for further pages might never end.
fn makes_progress(page: &Listing, after: Option<&str>) -> bool {
    if page.more && page.locks.is_empty() {
        return false;
    }
    let names = after.into_iter().chain(page.locks.iter().map(|lock| lock.lock.as_str()));
    names.is_sorted_by(|before, name| before < name)
}
