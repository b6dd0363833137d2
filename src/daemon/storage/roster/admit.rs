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
use crate::daemon::storage::lock_directory::Files;
use crate::daemon::storage::lock_file::OpenFile;
use crate::daemon::storage::ranges::ALL;
use distrilock_engine::steps::crash::Step;
use distrilock_engine::time::Moment;
use distrilock_protocol::name::LockName;

/// [`admit`] for the fast path, which has just locked a local file exclusively. If the name may not
/// be granted, this unlocks the file and returns false. The request then takes the slow path.
#[inline]
pub(crate) fn admit_at_once(files: &Files, name: &LockName, file: &mut OpenFile) -> bool {
    // An error counts as a refusal. The slow path repeats the checks, and reports their error.
    let is_admitted = admit(files, name, Some(file)).unwrap_or(false);
    if !is_admitted {
        file.listing = None;
        file.lock(None, ALL, Moment::BOOT);
    }
    is_admitted
}

/// Lists a name whose `file` has just been locked, and returns whether it may be granted. It may
/// not if a holder of a dead daemon may still work under it. A peek has no file, and lists nothing.
#[inline]
pub(in crate::daemon::storage) fn admit(
    files: &Files,
    name: &LockName,
    mut file: Option<&mut OpenFile>,
) -> io::Result<bool> {
    if !files.roster.is_used() {
        return Ok(true);
    }
    // If the file server has dropped the table, the steps are repeated once, after joining again.
    let mut is_retry = false;
    loop {
        match run_crash_checks(files, name, file.as_deref_mut()) {
            Err(error) if !is_retry && note_if_table_lost(files, &error) => is_retry = true,
            result => return result,
        }
    }
}

/// Answers each [`Step`] in the order that the engine prescribes, until it says whether the name
/// may be granted.
#[inline]
fn run_crash_checks(files: &Files, name: &LockName, mut file: Option<&mut OpenFile>) -> io::Result<bool> {
    ensure_joined(files)?;
    let mut step = Step::FIRST;
    // The indexes of the peers that are still to be checked; `None` until the table has been read.
    let mut unchecked_peers = None;
    // The index of the peer that `Step::NextPeer` has chosen last.
    let mut peer = 0;
    loop {
        let answer = match step {
            Step::List => {
                if let Some(file) = file.take() {
                    list_name(files, name, file)?;
                }
                true
            }
            Step::IsAlone => is_alone(files)? || is_omitted("held-names"),
            Step::NextPeer => {
                if unchecked_peers.is_none() {
                    unchecked_peers = Some(peers_that_may_use(files, name)?);
                }
                match unchecked_peers.as_mut().and_then(Vec::pop) {
                    Some(next) => {
                        peer = next;
                        true
                    }
                    None => false,
                }
            }
            Step::IsAlive => with_table(files, |open| open.table.is_alive(peer))?,
            Step::IsDelayed => {
                // This grant may be the first to find the death, before the roster's thread.
                with_table(files, |open| note_death(files, &open.table, peer))?;
                is_delayed(files, name)
            }
            Step::Grant => return Ok(true),
            Step::Withhold => return Ok(false),
        };
        step = step.next(answer);
    }
}

/// Reads the indexes of the other daemons, dead or alive, that may have listed a name.
#[inline]
fn peers_that_may_use(files: &Files, name: &LockName) -> io::Result<Vec<usize>> {
    with_table(files, |open| open.table.other_users(Key::of(name), open.index))
}
