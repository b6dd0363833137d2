//! Daemons of earlier releases, which write no history. They do write a board once they have held a
//! lock for a second, which is when the history begins to miss something.

use std::io;

use serde::Deserialize;

use super::record::{Gap, GapCause};
use crate::daemon::boards::board_file::{BoardContent, FoundBoard, ReadBoards};
use crate::daemon::storage::Files;

/// What a board says of its daemon.
#[derive(Debug, Deserialize)]
pub(super) struct Release {
    node: String,
    /// Absent up to release 0.3.
    #[serde(default)]
    history: bool,
}

impl BoardContent for Release {
    fn read(json: &[u8]) -> Option<Self> {
        serde_json::from_slice(json).ok()
    }

    fn is_empty(&self) -> bool {
        false
    }
}

/// A gap for each such daemon, from `from_ms` until it ended.
pub(super) fn gaps(files: &Files, read: &mut ReadBoards<Release>, from_ms: u64, now_ms: u64) -> io::Result<Vec<Gap>> {
    let gap = |found: FoundBoard<Release>| {
        let until_ms = if found.runs { now_ms } else { now_ms.saturating_sub(found.age_ms - found.lived_ms) };
        Gap { from_ms, until_ms, cause: GapCause::EarlierRelease, node: found.board.node.clone() }
    };
    let boards = files.boards(None, now_ms.cast_signed(), read)?;
    Ok(boards.into_iter().filter(|found| !found.board.history).map(gap).filter(|gap| gap.until_ms >= from_ms).collect())
}
