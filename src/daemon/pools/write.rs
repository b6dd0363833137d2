//! One change of the settings: it is written, and then the other daemons confirm it.

use std::collections::BTreeSet;
use std::io;
use std::time::{Duration, Instant};

use super::departures::Finding;
use super::edit::{self, EndedByAuthor};
use super::ended::EndedPauses;
use super::moved_pauses;
use super::moves::{Arrival, Moves};
use super::names::{Names, by_name};
use super::policies::{self, Policies};
use super::refused::Refused;
use super::settings_file::SettingsFiles;
use super::settings_table::SettingsTable;
use super::stored::{self, Notes, parse};
use super::unknown::Unknown;
use crate::base::patience::stretched_ms;
use crate::base::wall_clock::unix_ms;
use crate::daemon::locks::Locks;
use crate::daemon::membership::live_daemons::LiveDaemon;
use crate::daemon::storage::Files;
use crate::limits::{SETTINGS_BYTES_MAX, SETTINGS_CONFIRMED_WITHIN_MS, SETTINGS_LOGGED_MAX};
use crate::systemd::ids;
use distrilock_protocol::limits::LIST_SESSIONS_MAX;
use distrilock_protocol::v1::{ErrorWord, NameSettings, Unconfirmed};

/// What a change has done.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Written {
    pub(super) revision: u64,
    /// How many names have other settings than before.
    pub(super) changed: usize,
    /// Whether a pool now has to know if a member is still in use in another one.
    pub(super) has_moved: bool,
}

/// What the files say, sorted out for an edit.
#[derive(Clone)]
struct Contents {
    /// Without the pauses that have ended, and those of moves.
    names: Names,
    ended: EndedPauses,
    moves: Moves,
}

impl Contents {
    fn new(mut names: Names, notes: Notes, revision: u64, now_unix_ms: u64) -> Self {
        let mut ended = notes.ended;
        ended.restore(&mut names, now_unix_ms);
        ended.collect(&mut names, now_unix_ms);
        let moves = Moves::take_from(&mut names, notes.departures, revision);
        names.retain(|_, settings| settings.is_defined() || !settings.pauses.is_empty());
        Self { names, ended, moves }
    }

    fn text(&self, unknown: &Unknown) -> Result<Vec<u8>, Refused> {
        let mut names = self.names.clone();
        self.moves.put_into(&mut names);
        let mut notes = Notes { ended: self.ended.clone(), departures: self.moves.departures.clone() };
        notes.ended.trim();
        let mut text = stored::text(&names, &notes, unknown);
        if text.len() > SETTINGS_BYTES_MAX {
            notes.ended = EndedPauses::default();
            text = stored::text(&names, &notes, unknown);
        }
        if text.len() > SETTINGS_BYTES_MAX {
            return Err((
                ErrorWord::Limit,
                format!("all settings together can have at most {SETTINGS_BYTES_MAX} bytes"),
            ));
        }
        Ok(text)
    }
}

/// Changes the files by `edit`, which gets their revision and the time, and by the `findings` about
/// members that have left their pools. Only a change that `clears` the files can replace lost ones.
pub(super) fn change(
    locks: &Locks,
    by: &str,
    clears: bool,
    findings: &[Finding],
    edit: impl FnOnce(&mut Names, u64, u64) -> Result<EndedByAuthor, Refused>,
) -> Result<Written, Refused> {
    let files = SettingsFiles::new(&locks.storage.files.dir);
    let failed = |error: io::Error| {
        let path = files.path(0);
        (ErrorWord::Storage, format!("cannot change the settings in {}: {error}", path.display()))
    };
    if !clears && locks.name_settings.current().fault() == Some(&files.loss()) {
        return Err((ErrorWord::Storage, files.loss()));
    }
    let (writer, known, now_ms) = (files.lock().map_err(failed)?, locks.name_settings.current(), unix_ms());
    let stored = writer.copies.content.as_ref().and_then(|content| Some((content.revision, parse(content)?)));
    let mut is_whole = stored.is_some() && writer.copies.bad.is_none();
    let mut unknown = Unknown::default();
    let mut is_of_earlier_release = false;
    if let (Some(content), Some((1.., (names, notes)))) = (&writer.copies.content, &stored) {
        unknown = stored::unknown_in(content, names, notes);
        is_of_earlier_release = stored::is_of_earlier_release(content);
    }
    let (revision, (mut names, notes)) = match stored {
        // There are no settings yet, or the files have vanished. That ends no pause.
        Some((0, _)) => {
            let paused = edit::only_pauses(known.iter());
            is_whole = paused.is_empty();
            (0, (by_name(paused), Notes::default()))
        }
        Some(stored) => stored,
        // This replaces everything but the pauses, of which this daemon may still know.
        None if clears => (known.revision, (by_name(known.iter().cloned()), Notes::default())),
        None => return Err((ErrorWord::Storage, files.damage())),
    };
    // With the time in it, a revision that daemons have confirmed does not come again after
    // somebody has deleted the files.
    let next_revision = revision.max(known.revision).saturating_add(1).max(now_ms);

    let noted: Policies = files.note().unwrap_or_default();
    let mut mended = Vec::new();
    if is_of_earlier_release {
        mended = latest_policies(&noted, &known).put_back(&mut names);
        is_whole &= mended.is_empty();
    }

    let old = Contents::new(names, notes, revision, now_ms);
    let mut new = old.clone();
    let by_author = edit(&mut new.names, revision, now_ms)?;
    let warnings = moved_pauses::carry(&old.names, &mut new.names, &mut new.ended, &by_author);
    // What somebody has ended must not come back with another clock.
    new.ended.0.retain(|(name, pause)| !by_author.ends(name, pause));
    new.moves.apply_findings(findings, now_ms);
    new.moves.follow(&old.names, &new.names, next_revision, now_ms);
    new.moves.lift(&by_author);

    let all = new.names.keys().chain(old.names.keys());
    let changed: BTreeSet<&String> = all.filter(|name| old.names.get(*name) != new.names.get(*name)).collect();
    if changed.is_empty() && is_whole && new.ended == old.ended && new.moves.has_same_effect(&old.moves) {
        return Ok(Written { revision, ..Written::default() });
    }
    unknown.follow(&old.names, &new.names);
    if let Some(error) = writer.write(next_revision, &new.text(&unknown)?).map_err(failed)? {
        tracing::warn!(MESSAGE_ID = ids::SETTINGS_DAMAGED, "only one copy of the settings was written: {error}");
    }
    let policies = Policies::of(next_revision, new.names.values());
    if policies.names != noted.names
        && let Err(error) = writer.write_note(&policies)
    {
        tracing::debug!("only running daemons can put back what a daemon of 0.4 drops: {error}");
    }
    drop(writer);
    policies::log_mended(&mended);
    log(&changed, &old.names, &new.names, by);
    log_moves(&old.moves, &new.moves);
    warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
    for name in &changed {
        locks.telemetry.history.backlog.add_edit(old.names.get(*name), new.names.get(*name), by);
    }
    let has_arrived = new.moves.arrivals.keys().any(|arrival| !old.moves.arrivals.contains_key(arrival));
    let has_moved = has_arrived || new.moves.departures.iter().any(|departure| !departure.also_in.is_empty());
    Ok(Written { revision: next_revision, changed: changed.len(), has_moved })
}

/// The policies as they were before a daemon of 0.4 wrote. The note lacks the changes of a daemon
/// of 0.5, and this daemon's own settings lack those that it has not read.
pub(super) fn latest_policies(noted: &Policies, known: &SettingsTable) -> Policies {
    let own = Policies::of(known.revision, known.iter());
    // Without any, it may have read what 0.4 has left.
    if own.revision > noted.revision && !own.names.is_empty() { own } else { noted.clone() }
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

fn log(changed: &BTreeSet<&String>, old: &Names, new: &Names, by: &str) {
    let none = NameSettings::default();
    for name in changed.iter().take(SETTINGS_LOGGED_MAX) {
        let what = edit::describe(old.get(*name).unwrap_or(&none), new.get(*name).unwrap_or(&none));
        // Only the counts of failures differ.
        if what.is_empty() {
            continue;
        }
        let (name, by) = (name.as_str(), by.escape_debug().to_string());
        tracing::info!(MESSAGE_ID = ids::SETTINGS_CHANGED, LOCK = name, BY = by, "{by} changed {name}: {what}");
    }
    if let Some(more @ 1..) = changed.len().checked_sub(SETTINGS_LOGGED_MAX) {
        let by = by.escape_debug().to_string();
        tracing::info!(MESSAGE_ID = ids::SETTINGS_CHANGED, BY = by, "{by} changed the settings of {more} more names");
    }
}

/// Waits until the daemons that run honour a revision. Returns those that are not known to.
pub(super) fn await_daemons(files: &Files, revision: u64) -> Vec<Unconfirmed> {
    let begun = Instant::now();
    let pause_ms = if files.network().is_some() { 400 } else { 20 };
    let unknown = || Unconfirmed::new(String::new(), None, Unconfirmed::NO_ANSWER);
    // First, since such a daemon may create its keeper file at any time.
    let unlisted =
        (!files.await_unlisted_daemons(revision, stretched_ms(SETTINGS_CONFIRMED_WITHIN_MS), pause_ms)).then(unknown);
    let is_late = || begun.elapsed() > Duration::from_millis(stretched_ms(SETTINGS_CONFIRMED_WITHIN_MS));
    let daemons = loop {
        match files.live_daemons() {
            Ok(daemons) => break daemons,
            Err(_) if is_late() => return vec![unknown()],
            // A daemon that starts, or was killed just then, has files that cannot be read yet.
            Err(_) => std::thread::sleep(Duration::from_millis(pause_ms)),
        }
    };
    let (earlier, mut behind): (Vec<_>, Vec<_>) = daemons.into_iter().partition(|daemon| daemon.version.is_none());
    loop {
        behind.retain(|daemon| daemon.settings_revision < revision);
        if behind.is_empty() || is_late() {
            break;
        }
        std::thread::sleep(Duration::from_millis(pause_ms));
        behind = behind.into_iter().filter_map(|daemon| files.daemon_again(daemon)).collect();
    }
    let named = |daemons: Vec<LiveDaemon>, cause| {
        daemons.into_iter().take(LIST_SESSIONS_MAX).map(move |it| Unconfirmed::new(it.node, it.pid, cause))
    };
    named(earlier, Unconfirmed::EARLIER_RELEASE).chain(named(behind, Unconfirmed::NO_ANSWER)).chain(unlisted).collect()
}
