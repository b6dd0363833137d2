//! One change of the settings: it is written, and then the other daemons confirm it.

use std::collections::BTreeSet;
use std::io;
use std::time::{Duration, Instant};

use super::edit::{self, Names};
use super::refused::Refused;
use super::stored::{self, parse};
use crate::base::wall_clock::unix_ms;
use crate::limits::{SETTINGS_BYTES_MAX, SETTINGS_CONFIRMED_WITHIN_MS, SETTINGS_LOGGED_MAX};
use crate::locks::Locks;
use crate::locks::settings_table::SettingsTable;
use crate::storage::Files;
use crate::storage::live_daemons::LiveDaemon;
use crate::systemd::ids;
use distrilock_protocol::limits::LIST_SESSIONS_MAX;
use distrilock_protocol::v1::{ErrorWord, NameSettings, Unconfirmed};

/// The author of the changes that a daemon makes by itself.
pub(super) const DAEMON: &str = "distrilockd";

/// Changes the files by `edit`, which gets their revision and the time. Only a change that `clears`
/// them can replace lost ones. Returns the new revision, and how many names have changed.
pub(super) fn change(
    locks: &Locks,
    by: &str,
    clears: bool,
    edit: impl FnOnce(&mut Names, u64, u64) -> Result<(), Refused>,
) -> Result<(u64, usize), Refused> {
    let files = locks.storage.files.settings();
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
    let (revision, names) = match stored {
        // There are no settings yet, or the files have vanished. That ends no pause.
        Some((0, _)) => {
            let paused = edit::only_pauses(known.iter());
            is_whole = paused.is_empty();
            (0, paused)
        }
        Some(stored) => stored,
        // This replaces everything but the pauses, of which this daemon may still know.
        None if clears => (known.revision, known.iter().cloned().collect()),
        None => return Err((ErrorWord::Storage, files.damage())),
    };
    let old = SettingsTable::new(revision, names, now_ms);
    let mut new: Names = old.iter().map(|settings| (settings.name.clone(), settings.clone())).collect();
    edit(&mut new, revision, now_ms)?;
    let all = new.keys().chain(old.iter().map(|settings| &settings.name));
    let changed: BTreeSet<&String> = all.filter(|name| old.get(name) != new.get(*name)).collect();
    if changed.is_empty() && is_whole {
        return Ok((revision, 0));
    }
    let text = stored::text(&Vec::from_iter(new.values()));
    if text.len() > SETTINGS_BYTES_MAX {
        return Err((ErrorWord::Limit, format!("all settings together can have at most {SETTINGS_BYTES_MAX} bytes")));
    }
    // With the time in it, a revision that daemons have confirmed does not come again after
    // somebody has deleted the files.
    let revision = revision.max(known.revision).saturating_add(1).max(now_ms);
    if let Some(error) = writer.write(revision, &text).map_err(failed)? {
        tracing::warn!(MESSAGE_ID = ids::SETTINGS_DAMAGED, "only one copy of the settings was written: {error}");
    }
    log(&changed, &old, &new, by);
    changed.iter().for_each(|name| locks.telemetry.history.backlog.add_edit(old.get(name), new.get(*name), by));
    Ok((revision, changed.len()))
}

fn log(changed: &BTreeSet<&String>, old: &SettingsTable, new: &Names, by: &str) {
    let none = NameSettings::default();
    for name in changed.iter().take(SETTINGS_LOGGED_MAX) {
        let what = edit::describe(old.get(name).unwrap_or(&none), new.get(*name).unwrap_or(&none));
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
    let unlisted = (!files.await_unlisted_daemons(revision, SETTINGS_CONFIRMED_WITHIN_MS, pause_ms)).then(unknown);
    let Ok(daemons) = files.live_daemons() else { return vec![unknown()] };
    let (earlier, mut behind): (Vec<_>, Vec<_>) = daemons.into_iter().partition(|daemon| daemon.version.is_none());
    loop {
        behind.retain(|daemon| daemon.settings_revision < revision);
        if behind.is_empty() || begun.elapsed() > Duration::from_millis(SETTINGS_CONFIRMED_WITHIN_MS) {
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
