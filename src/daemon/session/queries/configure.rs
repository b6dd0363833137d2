//! The ops `settings` and `configure`, which read and change the settings of names.

use crate::access::{Allowed, Demand, Right};
use crate::base::time_slice::TimeSlice;
use crate::daemon::pools::{Author, Outcome, Permitted, reservable_member};
use crate::daemon::session::caller::Caller;
use crate::daemon::session::refused::Refused;
use crate::daemon::shared::Shared;
use crate::limits::LIST_BYTES_ENOUGH;
use distrilock_protocol::limits::FRAME_BYTES_MAX;
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{Change, Configure, Configured, ErrorWord, NameSettings, SettingsPage, SettingsQuery};

/// The result of one turn's search through the settings.
#[derive(Debug)]
pub(in crate::daemon::session) enum Search {
    Found(SettingsPage),
    /// The turn found nothing that the caller may see. The search continues with this query.
    Unfinished(SettingsQuery),
}

/// Answers the op `settings` with the next page of the per-name settings (pools, hosts and pauses)
/// that the caller may see.
///
/// A page ends when it is large enough, or when checking the access rules has used up the time
/// slice, since other sessions share the thread. A name whose settings do not fit into one message
/// gets pages of its own, one for each piece.
pub(in crate::daemon::session) fn settings(
    caller: Caller<'_>,
    shared: &Shared,
    mut query: SettingsQuery,
) -> Result<Search, Refused> {
    let listing = shared.settings_store.listing();
    let allowed = caller.sight(shared);
    let table = &listing.table;
    if let Some(fault) = table.fault() {
        return Err(Refused::new(ErrorWord::Storage, fault));
    }

    let mut page = SettingsPage { revision: table.revision, ..SettingsPage::default() };
    let mut bytes = 0;
    let mut slice = TimeSlice::begin();
    let candidates: Box<dyn Iterator<Item = &NameSettings>> = match &query.name {
        Some(name) => Box::new(table.get(name).into_iter()),
        None => Box::new(table.after(query.after.as_deref())),
    };
    let mut candidates = candidates.filter(|settings| !query.paused || !settings.pauses.is_empty()).peekable();
    let mut interrupted_after = None;
    while let Some(settings) = candidates.next() {
        if may_see(allowed.as_ref(), settings) {
            if let Some(parts) = listing.parts(&settings.name) {
                if !page.names.is_empty() {
                    // The pieces of this name start on the next page.
                    page.more = true;
                    break;
                }
                page.more = candidates.peek().is_some();
                let Some(part) = query.part else { return Err(too_large(&settings.name)) };
                page.parts = Some(parts);
                if let Some(piece) = listing.piece(settings, part) {
                    page.names.push(piece);
                }
                break;
            }
            bytes += serde_json::to_vec(settings).map_or(0, |text| text.len());
            // One name alone fits into a message, but not always after others.
            if bytes > LIST_BYTES_ENOUGH && !page.names.is_empty() {
                page.more = true;
                break;
            }
            page.names.push(settings.clone());
        }
        if allowed.is_some() && slice.is_over() && candidates.peek().is_some() {
            page.more = true;
            interrupted_after = Some(settings.name.clone());
            break;
        }
    }
    drop(candidates);

    for settings in &mut page.names {
        settings.failures.clear();
    }
    // An empty page would not tell the client after which name to continue.
    if interrupted_after.is_some() && page.names.is_empty() {
        query.after = interrupted_after;
        return Ok(Search::Unfinished(query));
    }
    // A count of all names reveals none of them. A flag on the page that skips one would: a client
    // could narrow that name down with `after`.
    let ends_whole_listing = !page.more && query.name.is_none() && !query.paused;
    if ends_whole_listing && caller.require(shared, Right::Look, None).is_err() {
        page.defined_total = Some(table.after(None).filter(|settings| settings.is_defined()).count());
    }
    Ok(Search::Found(page))
}

/// Settings take the same right as seeing the lock itself.
fn may_see(allowed: Option<&Allowed>, settings: &NameSettings) -> bool {
    let Some(allowed) = allowed else { return true };
    // A pattern does not parse as a lock name, so it takes the right to see all names.
    let lock = LockName::parse(settings.name.as_bytes()).ok();
    allowed.allows(Demand { right: Right::Look, lock: lock.as_ref(), want: None })
}

fn too_large(name: &str) -> Refused {
    let message = format!(
        "the settings of {name} exceed a message of {FRAME_BYTES_MAX} bytes, which is the limit; upgrade the client, or ask \
         for pieces with \"part\""
    );
    Refused::new(ErrorWord::Limit, message)
}

/// Checks the caller's rights, and starts a change of the settings. A large change arrives in
/// several requests. For all but the last, this only stores the part and returns `None`.
pub(in crate::daemon::session) fn start(
    caller: Caller<'_>,
    shared: &Shared,
    configure: Configure,
) -> Result<Option<impl Future<Output = Outcome> + Send + use<>>, Refused> {
    let changes = permit_all(caller, shared, configure.changes)?;
    let store = &shared.settings_store;
    let all_changes = match store.collect(caller.id, changes, configure.part, configure.more) {
        Ok(Some(all_changes)) => all_changes,
        Ok(None) => return Ok(None),
        Err((word, message)) => return Err(Refused::new(word, message)),
    };
    let author = Author {
        by: describe_author(caller, shared),
        identity: shared.access.verified(&caller.mailbox.identity()),
        reservation_limits: shared.access.reservation_limits(&caller.mailbox.identity()).unwrap_or_default(),
        may_be_the_command: caller.mailbox.introduction().is_some_and(|it| it.pid.is_some() && it.command.is_none()),
    };
    match store.configure(all_changes, author) {
        Ok(outcome) => Ok(Some(outcome)),
        Err((word, message)) => Err(Refused::new(word, message)),
    }
}

/// `outcome` is `None` only if the session is handed over before the write has finished.
pub(in crate::daemon::session) fn reply(outcome: Option<&Outcome>) -> Result<&Configured, Refused> {
    match outcome {
        Some(Ok(configured)) => Ok(configured),
        Some(Err((word, message))) => Err(Refused::new(word.clone(), message)),
        None => {
            let message = "the daemon restarts, and the change may or may not have been made; send it again";
            Err(Refused::new(ErrorWord::Closing, message))
        }
    }
}

/// One change without a right refuses all, so that a request is never carried out in part.
fn permit_all(caller: Caller<'_>, shared: &Shared, changes: Vec<Change>) -> Result<Vec<Permitted>, Refused> {
    match caller.require(shared, Right::Configure, None) {
        Ok(()) => Ok(changes.into_iter().map(|change| Permitted { change, only_own: false }).collect()),
        Err(denied) if changes.is_empty() => Err(denied),
        Err(_) => changes.into_iter().map(|change| permit(caller, shared, change)).collect(),
    }
}

/// Checks one change of a caller that may not configure all names. It needs the right `configure`
/// for the name. For its own reservation of a pool's member, the right `reserve` is enough. In that
/// case `only_own` is set, so that the change is refused later if it touches anything but the
/// caller's own reservation.
fn permit(caller: Caller<'_>, shared: &Shared, change: Change) -> Result<Permitted, Refused> {
    // A pattern and `clear` have no lock name, so they take the right for all names.
    let lock = change.name().and_then(|name| LockName::parse(name.as_bytes()).ok());
    let Err(may_not_configure) = caller.require(shared, Right::Configure, lock.as_ref()) else {
        return Ok(Permitted { change, only_own: false });
    };
    if reservable_member(&change).is_none() {
        return Err(may_not_configure);
    }
    match caller.require(shared, Right::Reserve, lock.as_ref()) {
        Ok(()) => Ok(Permitted { change, only_own: true }),
        Err(may_not_reserve) if matches!(change, Change::Reserve { .. }) => Err(may_not_reserve),
        Err(_) => Err(may_not_configure),
    }
}

/// Describes the author of a change for people on any host: the user that the client claims to be,
/// and its verified identity if that differs.
fn describe_author(caller: Caller<'_>, shared: &Shared) -> String {
    let claimed = caller.mailbox.introduction().unwrap_or_default();
    let identity = caller.mailbox.identity().to_string();
    let host = claimed.host.as_deref().unwrap_or(&shared.node);
    match &claimed.user {
        Some(user) if identity.strip_prefix("unix:") == Some(user) => format!("{user}@{host}"),
        Some(user) => format!("{user}@{host} ({identity})"),
        None => format!("{identity} at {host}"),
    }
}
