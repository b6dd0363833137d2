//! Records the holds that ended with their daemon. A daemon that is killed logs nothing, but its
//! board stays. The next daemon of the host adds the holds on it to the history
//! (docs/internals/decisions/0042).
//!
//! A board has only the holds that have lasted `BOARD_AFTER_MS`, of each lock only some
//! (`is_holder_listed`), and a daemon with `--no-board` has none. The next daemon logs them when it
//! starts. On a local file system, one that already runs does so when a reading of the boards finds
//! a new dead one (`notice_deaths` in `threads`).
//!
//! The dead daemon's keeper notes the time of the death. If it was killed too, that time is not
//! known: the hold then ends when the board was last written, and its text adds `at this time or
//! later`.

use super::Boards;
use super::board_file::{OrphanedBoard, claim_orphaned_boards};
use super::content::Board;
use crate::daemon::history::recorder::recorded_event::{Orphan, RecordedEvent};
use crate::daemon::telemetry::description::Description;
use crate::explain::{Claimant, LockView, PoolShare};
use distrilock_engine::time::Moment;
use distrilock_engine::{Claim, Extent, Mode, Taken};
use distrilock_protocol::name::LockName;
use distrilock_protocol::pool::{Labels, Member, Share};

/// Adds the holds of this host's dead daemons to the history, unless another daemon has done that.
pub(super) fn report(boards: &Boards) {
    let lock_dir = &boards.locks.storage.lock_dir;
    // In a local directory, every board is of this host, even if it has a container's host name.
    let is_of_this_host = |board: &Board| lock_dir.network().is_none() || board.node == boards.node;
    for orphaned in claim_orphaned_boards(lock_dir, is_of_this_host) {
        for lock in &orphaned.board.locks {
            // Reservations are left out, since their holds had not begun.
            for hold in lock.working().filter_map(|holder| hold_of(&orphaned, holder, lock)) {
                boards.telemetry.history.record_orphan(hold);
            }
        }
    }
}

/// Returns `None` if the board's texts are invalid.
fn hold_of(orphaned: &OrphanedBoard<Board>, holder: &Claimant, lock: &LockView) -> Option<RecordedEvent> {
    // `ago_ms` is how long ago the hold ended.
    let (ago_ms, ended) = match orphaned.died_ago_ms {
        Some(ago_ms) => (ago_ms, "its daemon died"),
        None => (orphaned.age_ms, "its daemon died, at this time or later"),
    };
    // `holder.since_ms` is an age. This turns it back into the moment of the grant on the dead
    // daemon's clock, which is part of the hold's id in the history.
    let since_ms = orphaned.board.now_ms.saturating_sub(holder.since_ms);
    let mut claim = Claim::new(holder.session.parse().ok()?, holder.lock_mode().into(), Moment(since_ms));
    claim.slots = holder.taken.clone().into();
    if let Some(PoolShare { take, members, .. }) = holder.share.as_deref() {
        let mut share = Share::wanted(*take, Labels::new());
        share.members = members.iter().map(|name| Member::new(name.clone(), Labels::new())).collect();
        claim.extent = Extent::new(Mode::POOL, *take);
        claim.slots = Taken::Pool(share.into());
    }
    Some(RecordedEvent {
        is_alias: lock.alias_of.is_some(),
        orphan: Some(Orphan { node: Some(orphaned.board.node.clone()), ago_ms }),
        introduction: Some(holder.introduction.clone().into()),
        identity: holder.identity.clone(),
        // Its age at the board's last write, plus the time from that write to the death.
        held_ms: Some(holder.since_ms.saturating_add(orphaned.age_ms.saturating_sub(ago_ms))),
        waited_ms: None,
        ended: Some(ended.to_owned()),
        ..RecordedEvent::ongoing(LockName::parse(lock.lock.as_bytes()).ok()?, claim, true, Description::default())
    })
}
