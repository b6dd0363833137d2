//! Decides whether a name may be granted once its file is locked. The lock may have been free only
//! because its daemon was killed, while that daemon's holder still works.
//!
//! [`distrilock_engine::steps::crash`] has the order of the checks, and why it is safe. This file
//! makes the calls.

use std::io;

use super::access::{note_if_table_lost, with_table};
use super::alone::is_alone;
use super::dead::{is_delayed, note_death};
use super::join::ensure_joined;
use super::publish::list_name;
use super::table::Key;
use crate::base::omit::is_omitted;
use crate::daemon::storage::lock_directory::LockDirectory;
use crate::daemon::storage::lock_file::OpenFile;
use crate::daemon::storage::ranges::ALL;
use distrilock_engine::steps::crash::Step;
use distrilock_engine::time::Moment;
use distrilock_protocol::name::LockName;

/// [`admit`] for the fast path, which has just locked a local file exclusively. After false, the
/// file is unlocked again, and the request takes the slow path.
#[inline]
pub(crate) fn try_fast_admit(lock_dir: &LockDirectory, name: &LockName, file: &mut OpenFile) -> bool {
    debug_assert!(file.is_locked(), "I2: a name is granted through a locked file");
    // An error counts as a refusal. The slow path repeats the checks, and reports their error.
    let is_admitted = admit(lock_dir, name, Some(file)).unwrap_or(false);
    if !is_admitted {
        file.listing = None;
        // If the unlock fails, `locked` stays set, and the slow path starts from that.
        file.lock(None, ALL, Moment::BOOT);
    }
    is_admitted
}

/// Returns whether a name whose lock file has been found free may be granted.
///
/// `file` is the lock file that the caller has just locked, and its name gets listed for this
/// daemon. A caller that only asks whether the name is free passes `None`, and lists nothing. An
/// error means that the roster could not be read, and the name must not be granted.
#[inline]
pub(in crate::daemon::storage) fn admit(
    lock_dir: &LockDirectory,
    name: &LockName,
    mut file: Option<&mut OpenFile>,
) -> io::Result<bool> {
    if !lock_dir.roster.is_used() {
        return Ok(true);
    }
    // If the file server has dropped the table, the steps are repeated once, after joining again.
    let mut is_retry = false;
    loop {
        match run_crash_checks(lock_dir, name, file.as_deref_mut()) {
            Err(error) if !is_retry && note_if_table_lost(lock_dir, &error) => is_retry = true,
            result => return result,
        }
    }
}

/// Returns true if no client of a dead daemon can still be working under `name`.
#[inline]
fn run_crash_checks(lock_dir: &LockDirectory, name: &LockName, mut file: Option<&mut OpenFile>) -> io::Result<bool> {
    ensure_joined(lock_dir)?;
    let mut step = Step::FIRST;
    // The indexes of the peers that are still to be checked; `None` until the table has been read.
    let mut unchecked_peers = None;
    // The index of the peer that `Step::NextPeer` has chosen last.
    let mut peer = 0;
    loop {
        let answer = match step {
            // The name is listed before it is granted, so that others find it if this daemon dies.
            Step::List => {
                if let Some(file) = file.take() {
                    list_name(lock_dir, name, file)?;
                }
                true
            }
            // Without other daemons there is no death to look for. `is_omitted` lets tests turn the
            // checks off, to show that jobs overlap without them.
            Step::IsAlone => is_alone(lock_dir)? || is_omitted("held-names"),
            Step::NextPeer => {
                if unchecked_peers.is_none() {
                    unchecked_peers = Some(peers_that_may_use(lock_dir, name)?);
                }
                match unchecked_peers.as_mut().and_then(Vec::pop) {
                    Some(next) => {
                        peer = next;
                        true
                    }
                    None => false,
                }
            }
            Step::IsAlive => with_table(lock_dir, |open| open.table.is_alive(peer))?,
            // The peer is dead. If it has listed the name, its clients need time to stop.
            Step::IsDelayed => {
                // This grant may find the death before the background thread does.
                with_table(lock_dir, |open| note_death(lock_dir, &open.table, peer))?;
                is_delayed(lock_dir, name)
            }
            Step::Grant => return Ok(true),
            Step::Withhold => return Ok(false),
        };
        step = if answer { step.after_yes() } else { step.after_no() };
    }
}

/// The table has only a bit for a whole class of names, so this can return too many daemons.
#[inline]
fn peers_that_may_use(lock_dir: &LockDirectory, name: &LockName) -> io::Result<Vec<usize>> {
    with_table(lock_dir, |open| open.table.other_users(Key::from_name(name), open.index))
}
