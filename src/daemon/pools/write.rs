//! Writes one change of the settings ([`change`]), and waits until the other daemons confirm that
//! they have read it ([`await_daemons`]). A change has these steps:
//!
//! 1. Lock the files, and read a [`Base`] from them.
//! 2. Put back the *policies*, the settings that a daemon of 0.4 drops when it writes. They are
//!    also kept in the *note*, a file beside the settings (`policies`).
//! 3. Apply the caller's edit to a copy of the [`Contents`].
//! 4. Bring pauses and *moves* in line with the edit. A move is a member that has changed its pool:
//!    it is paused in the new pool until it is found free in the former one (`moves`).
//! 5. Write the result unless nothing differs, then unlock the files, and log the change.

use std::collections::BTreeSet;
use std::io;
use std::time::{Duration, Instant};

use super::abridged::{Abridged, whole_text};
use super::departures::Finding;
use super::edit::{self, EndedByAuthor, Scope};
use super::ended::EndedPauses;
use super::member_lists::ListsByPool;
use super::moved_pauses::{self, OfRemovedPools};
use super::moves::{Arrival, Moves};
use super::names::{Names, by_name};
use super::policies::{self, Policies};
use super::refused::Refused;
use super::settings_file::{Copies, SettingsFiles, SettingsWriter};
use super::settings_table::SettingsTable;
use super::stored::{self, Notes, parse};
use super::unknown::Unknown;
use crate::base::timeout_scale::stretched_ms;
use crate::base::wall_clock::unix_ms;
use crate::daemon::locks::Locks;
use crate::daemon::membership::{self, Daemon};
use crate::daemon::storage::LockDirectory;
use crate::limits::{SETTINGS_BYTES_MAX, SETTINGS_CONFIRMED_WITHIN_MS, SETTINGS_LOGGED_MAX};
use crate::systemd::ids;
use distrilock_engine::time::Moment;
use distrilock_protocol::limits::LIST_SESSIONS_MAX;
use distrilock_protocol::v1::{ErrorWord, NameSettings, Unconfirmed};

const CONFIRMATION_PAUSE_MS: u64 = 20;

/// On a network file system, each check for confirmations makes calls to the server.
const CONFIRMATION_PAUSE_NETWORK_MS: u64 = 400;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Written {
    /// The revision that the files have afterwards.
    pub(super) revision: u64,
    /// How many names have other settings than before.
    pub(super) changed: usize,
    /// Whether a pool now has to know if a member is still in use in another one.
    pub(super) has_moved: bool,
}

/// The settings from which a change starts.
struct Base {
    revision: u64,
    names: Names,
    notes: Notes,
    /// The stored fields that this release does not know. They are written back.
    unknown: Unknown,
    /// The lists of the pools of which `names` has only some members. They are written back too.
    omitted: ListsByPool,
    /// The files are damaged or lack something, so they are written even if nothing changes.
    needs_repair: bool,
    /// An earlier release wrote the files, and may have dropped policies.
    is_of_earlier_release: bool,
}

impl Base {
    /// The settings in the files. If there are no files, it has only the pauses that this daemon
    /// knows (`known`). Returns `None` if the files are damaged beyond use.
    fn stored(copies: &Copies, known: &SettingsTable, scope: &Scope) -> Option<Self> {
        let content = copies.content.as_ref()?;
        // A change of pauses needs only a few members of each pool, so the rest are not parsed.
        // Only a text that this release would write itself is abridged, so it has no unknown fields
        // and is not of an earlier release.
        if let Scope::Pauses(members) = scope
            && let Some(Abridged { names, notes, omitted }) = Abridged::for_pauses(content, known, members)
        {
            return Some(Self {
                revision: content.revision,
                names,
                notes,
                unknown: Unknown::default(),
                omitted,
                needs_repair: copies.bad.is_some(),
                is_of_earlier_release: false,
            });
        }
        let (names, notes) = parse(content)?;
        if content.revision == 0 {
            // There are no settings yet, or the files have vanished. That ends no pause.
            let paused = edit::only_pauses(known.iter());
            let needs_repair = !paused.is_empty();
            return Some(Self { needs_repair, ..Self::from_memory(0, by_name(paused)) });
        }
        let unknown = stored::unknown_in(content, &names, &notes);
        Some(Self {
            revision: content.revision,
            names,
            notes,
            unknown,
            omitted: ListsByPool::new(),
            needs_repair: copies.bad.is_some(),
            is_of_earlier_release: stored::is_of_earlier_release(content),
        })
    }

    /// Settings that come from this daemon's memory, and that the files lack.
    fn from_memory(revision: u64, names: Names) -> Self {
        Self {
            revision,
            names,
            notes: Notes::default(),
            unknown: Unknown::default(),
            omitted: ListsByPool::new(),
            needs_repair: true,
            is_of_earlier_release: false,
        }
    }
}

/// The settings in the form in which an edit works on them.
#[derive(Clone)]
struct Contents {
    /// The settings of the names, without the pauses that have ended, and without those of moves.
    names: Names,
    ended: EndedPauses,
    moves: Moves,
    of_removed_pools: OfRemovedPools,
}

impl Contents {
    /// Separates the stored settings of a revision from the pauses that have ended by the
    /// wall-clock time `now_unix_ms`, and from those of moves. A name with nothing left is dropped.
    fn new(mut names: Names, notes: Notes, revision: u64, now_unix_ms: u64) -> Self {
        let mut ended = notes.ended;
        // The clock that ended a pause may have been ahead, so this one decides again about each.
        ended.restore(&mut names, now_unix_ms);
        ended.collect(&mut names, now_unix_ms);
        let moves = Moves::take_from(&mut names, notes.departures, revision);
        names.retain(|_, settings| settings.is_defined() || !settings.pauses.is_empty());
        Self { names, ended, moves, of_removed_pools: notes.of_removed_pools }
    }

    /// Makes the pauses fit the edit that has turned `old` into these settings. Returns warnings
    /// for the log.
    fn adjust_pauses(&mut self, old: &Self, ended_by_author: &EndedByAuthor) -> Vec<String> {
        // Pauses follow a member into its new pool.
        let warnings =
            moved_pauses::carry(&old.names, &mut self.names, &mut self.ended, &old.of_removed_pools, ended_by_author);
        self.of_removed_pools =
            moved_pauses::of_removed_pools(&old.names, &self.names, &old.of_removed_pools, ended_by_author);
        // A pause that somebody has ended must not come back under a clock that is behind.
        self.ended.0.retain(|(name, pause)| !ended_by_author.ends(name, pause));
        warnings
    }

    /// The text to store, with the `unknown` fields of other releases and the `omitted` members. If
    /// it is too long, the ended pauses are left out; if it still is, the change is refused.
    /// A pause that is left out stays ended, even if the clock that ended it was ahead.
    fn text(&self, unknown: &Unknown, omitted: &ListsByPool) -> Result<Vec<u8>, Refused> {
        let incomplete = || (ErrorWord::Storage, "the change would lose members; please report this bug".to_owned());
        let mut names = self.names.clone();
        self.moves.put_into(&mut names);
        let mut notes = Notes {
            ended: self.ended.clone(),
            departures: self.moves.departures.clone(),
            of_removed_pools: self.of_removed_pools.clone(),
        };
        notes.ended.trim();
        let mut text = whole_text(&mut names, &notes, unknown, omitted).ok_or_else(incomplete)?;
        if text.len() > SETTINGS_BYTES_MAX {
            notes.ended = EndedPauses::default();
            text = whole_text(&mut names, &notes, unknown, omitted).ok_or_else(incomplete)?;
        }
        if text.len() > SETTINGS_BYTES_MAX {
            return Err((
                ErrorWord::Limit,
                format!("all settings together can have at most {SETTINGS_BYTES_MAX} bytes"),
            ));
        }
        Ok(text)
    }

    fn names_changed_from<'a>(&'a self, old: &'a Self) -> BTreeSet<&'a String> {
        let all = self.names.keys().chain(old.names.keys());
        all.filter(|name| old.names.get(*name) != self.names.get(*name)).collect()
    }

    /// Whether a pool has to know if a member is still in use in another one: the member has
    /// arrived since `old`, or it has left a pool while another one lists it too.
    fn has_moved_from(&self, old: &Self) -> bool {
        let has_new_arrival = self.moves.arrivals.keys().any(|arrival| !old.moves.arrivals.contains_key(arrival));
        has_new_arrival || self.moves.departures.iter().any(|departure| !departure.also_in.is_empty())
    }
}

/// Changes the files of the settings under their lock, and logs the change as made `by` somebody.
/// If nothing changes and the files are in order, nothing is written.
///
/// `edit` makes the change. It gets the names, their revision and the wall-clock time, and returns
/// the pauses that its author has ended. The `findings` say which members that have left their
/// pools are still in use. Only a change of [`Scope::Clear`] can replace lost or damaged files.
/// The time limit for the lock counts from `waiting_since`.
pub(super) fn change(
    locks: &Locks,
    waiting_since: Moment,
    by: &str,
    scope: &Scope,
    findings: &[Finding],
    edit: impl FnOnce(&mut Names, u64, u64) -> Result<EndedByAuthor, Refused>,
) -> Result<Written, Refused> {
    let files = SettingsFiles::new(&locks.storage.lock_dir.dir);
    let failed = |error: io::Error| {
        let path = files.path(0);
        (ErrorWord::Storage, format!("cannot change the settings in {}: {error}", path.display()))
    };
    let clears = *scope == Scope::Clear;
    // This daemon has found that the settings have vanished, and does not know what they were.
    if !clears && locks.name_settings.current().fault() == Some(&files.loss()) {
        return Err((ErrorWord::Storage, files.loss()));
    }

    let writer = files.lock(waiting_since).map_err(failed)?;
    let known = locks.name_settings.current();
    let now_unix_ms = unix_ms();
    let mut base = match Base::stored(&writer.copies, &known, scope) {
        Some(base) => base,
        // The edit replaces everything but the pauses, of which this daemon may still know.
        None if clears => Base::from_memory(known.revision, by_name(known.iter().cloned())),
        None => return Err((ErrorWord::Storage, files.damage())),
    };
    // A revision is at least the wall-clock time. So after somebody has deleted the files, a new
    // revision cannot repeat one that daemons have already confirmed.
    let next_revision = base.revision.max(known.revision).saturating_add(1).max(now_unix_ms);

    // If a daemon of 0.4 wrote the files, put the policies back. They come from the note, or from
    // this daemon's memory if the note is older or unreadable.
    let noted: Policies = files.note().unwrap_or_default();
    let mut with_restored_policies = Vec::new();
    if base.is_of_earlier_release {
        with_restored_policies = latest_policies(&noted, &known).put_back(&mut base.names);
    }
    let needs_repair = base.needs_repair || !with_restored_policies.is_empty();

    let old = Contents::new(base.names, base.notes, base.revision, now_unix_ms);
    let mut new = old.clone();
    let ended_by_author = edit(&mut new.names, base.revision, now_unix_ms)?;
    let warnings = new.adjust_pauses(&old, &ended_by_author);
    new.moves.apply_findings(findings, now_unix_ms);
    new.moves.record_change(&old.names, &new.names, next_revision, now_unix_ms);
    new.moves.lift(&new.names, &ended_by_author);

    let changed = new.names_changed_from(&old);
    let is_unchanged = changed.is_empty() && new.ended == old.ended && new.moves.has_same_effect(&old.moves);
    if is_unchanged && !needs_repair {
        return Ok(Written { revision: base.revision, ..Written::default() });
    }

    base.unknown.forget_undefined(&old.names, &new.names);
    let text = new.text(&base.unknown, &base.omitted)?;
    if let Some(error) = writer.write(next_revision, &text).map_err(failed)? {
        tracing::warn!(MESSAGE_ID = ids::SETTINGS_DAMAGED, "only one copy of the settings was written: {error}");
    }
    note_policies(&writer, &Policies::new(next_revision, new.names.values()), &noted);
    drop(writer);

    policies::log_restored(&with_restored_policies);
    log_changes(&changed, &old.names, &new.names, by);
    log_moves(&old.moves, &new.moves);
    for warning in &warnings {
        tracing::warn!("{warning}");
    }
    for name in &changed {
        locks.telemetry.history.backlog.add_edit(old.names.get(*name), new.names.get(*name), by);
    }
    Ok(Written { revision: next_revision, changed: changed.len(), has_moved: new.has_moved_from(&old) })
}

/// Copies the `policies` to the note, unless it has them already (`noted`). A daemon of 0.4 drops
/// them from the settings when it writes those, but leaves the note alone.
fn note_policies(writer: &SettingsWriter<'_>, policies: &Policies, noted: &Policies) {
    if policies.names != noted.names
        && let Err(error) = writer.write_note(policies)
    {
        tracing::debug!("only running daemons can put back what a daemon of 0.4 drops: {error}");
    }
}

/// The policies as they were before a daemon of 0.4 wrote the settings, and dropped them.
///
/// There are two sources, and the newer one counts. The note (`noted`) lacks the changes of a
/// daemon of 0.5, which copies no policies to it. This daemon's own settings (`known`) lack the
/// changes that it has not read.
pub(super) fn latest_policies(noted: &Policies, known: &SettingsTable) -> Policies {
    let own = Policies::new(known.revision, known.iter());
    let is_newer = own.revision > noted.revision;
    // If this daemon knows no policies, it may have read the settings after they were dropped.
    if is_newer && !own.names.is_empty() { own } else { noted.clone() }
}

fn log_moves(old: &Moves, new: &Moves) {
    let begun = new.arrivals.keys().filter(|arrival| !old.arrivals.contains_key(arrival));
    for Arrival { former_pool, member, pool } in begun.take(SETTINGS_LOGGED_MAX) {
        tracing::info!(
            LOCK = pool.as_str(),
            "{pool} does not grant {member:?} while a job may have it from {former_pool}"
        );
    }
    let ended = old.arrivals.keys().filter(|arrival| !new.arrivals.contains_key(arrival));
    for Arrival { former_pool, member, pool } in ended.take(SETTINGS_LOGGED_MAX) {
        tracing::info!(LOCK = pool.as_str(), "{member:?} of {pool} no longer waits for a job of {former_pool}");
    }
}

fn log_changes(changed: &BTreeSet<&String>, old: &Names, new: &Names, by: &str) {
    let no_settings = NameSettings::default();
    let by = by.escape_debug().to_string();
    for name in changed.iter().take(SETTINGS_LOGGED_MAX) {
        let before = old.get(*name).unwrap_or(&no_settings);
        let after = new.get(*name).unwrap_or(&no_settings);
        let what = edit::describe(before, after);
        if what.is_empty() {
            // Only the counts of failures differ.
            continue;
        }
        let name = name.as_str();
        tracing::info!(MESSAGE_ID = ids::SETTINGS_CHANGED, LOCK = name, BY = by, "{by} changed {name}: {what}");
    }
    let more = changed.len().saturating_sub(SETTINGS_LOGGED_MAX);
    if more > 0 {
        tracing::info!(MESSAGE_ID = ids::SETTINGS_CHANGED, BY = by, "{by} changed the settings of {more} more names");
    }
}

/// Waits until the daemons that run honour a revision, for [`SETTINGS_CONFIRMED_WITHIN_MS`] at
/// most. Returns those that are not known to: first the daemons of releases that ignore the
/// settings, which are not waited for, and then those that have not confirmed in time. Each of the
/// two groups is cut to [`LIST_SESSIONS_MAX`] entries. An `unidentified_daemon` comes last if
/// there may be daemons that could not be listed.
pub(super) fn await_daemons(lock_dir: &LockDirectory, revision: u64) -> Vec<Unconfirmed> {
    let started = Instant::now();
    let pause_ms = if lock_dir.network().is_some() { CONFIRMATION_PAUSE_NETWORK_MS } else { CONFIRMATION_PAUSE_MS };
    // Daemons are listed by their keeper files. Wait first for those that have none: such a daemon
    // may create its file at any time, and a list that was made before would lack it.
    let wait_ms = stretched_ms(SETTINGS_CONFIRMED_WITHIN_MS);
    let have_unlisted_confirmed = membership::await_unlisted_daemons(lock_dir, revision, wait_ms, pause_ms);

    let Some(daemons) = list_daemons(lock_dir, started, pause_ms) else {
        return vec![unidentified_daemon()];
    };
    let (honouring, of_earlier_releases): (Vec<Daemon>, Vec<Daemon>) =
        daemons.into_iter().partition(|daemon| daemon.release.honours_settings());
    let behind = await_confirmations(lock_dir, honouring, revision, started, pause_ms);

    let mut unconfirmed = Vec::new();
    for daemon in of_earlier_releases.iter().take(LIST_SESSIONS_MAX) {
        unconfirmed.push(Unconfirmed::new(daemon.shown_host().to_owned(), daemon.pid, Unconfirmed::EARLIER_RELEASE));
    }
    for daemon in behind.iter().take(LIST_SESSIONS_MAX) {
        unconfirmed.push(Unconfirmed::new(daemon.shown_host().to_owned(), daemon.pid, Unconfirmed::NO_ANSWER));
    }
    if !have_unlisted_confirmed {
        unconfirmed.push(unidentified_daemon());
    }
    unconfirmed
}

/// Returns `None` if listing still fails when the wait is over.
fn list_daemons(lock_dir: &LockDirectory, started: Instant, pause_ms: u64) -> Option<Vec<Daemon>> {
    loop {
        match membership::live_daemons(lock_dir) {
            Ok(daemons) => return Some(daemons),
            Err(_) if is_wait_over(started) => return None,
            // A daemon that starts, or was killed just then, has files that cannot be read yet.
            Err(_) => std::thread::sleep(Duration::from_millis(pause_ms)),
        }
    }
}

/// Polls `daemons` until all have confirmed a revision, or the wait is over. Returns the rest.
fn await_confirmations(
    lock_dir: &LockDirectory,
    mut daemons: Vec<Daemon>,
    revision: u64,
    started: Instant,
    pause_ms: u64,
) -> Vec<Daemon> {
    loop {
        // A daemon that has died grants nothing, so it need not confirm.
        daemons.retain(|daemon| daemon.liveness.may_be_alive() && daemon.settings_revision < revision);
        if daemons.is_empty() || is_wait_over(started) {
            return daemons;
        }
        std::thread::sleep(Duration::from_millis(pause_ms));
        daemons = daemons.into_iter().map(|daemon| membership::refresh(&lock_dir.dir, daemon)).collect();
    }
}

fn is_wait_over(started: Instant) -> bool {
    started.elapsed() > Duration::from_millis(stretched_ms(SETTINGS_CONFIRMED_WITHIN_MS))
}

/// Stands in a reply for daemons that may not have confirmed, and of which nothing else is known.
fn unidentified_daemon() -> Unconfirmed {
    Unconfirmed::new(String::new(), None, Unconfirmed::NO_ANSWER)
}
