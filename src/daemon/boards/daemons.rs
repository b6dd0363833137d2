//! [`DaemonList`]: the other daemons of the directory, for people. Their boards show their state,
//! and `membership` adds those that have no board.
//!
//! A daemon is `silent` if it has locks or waiters and is a minute late in renewing its board. One
//! with `--no-board` never shows as `silent` or `draining`.

use std::io;

use serde::Serialize;

use super::board_file::FoundBoard;
use super::content::Board;
use crate::daemon::membership::{Daemon, Liveness, Release};

/// The state of a daemon (docs/reference/protocol.md).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum DaemonHealth {
    #[default]
    Running,
    Draining,
    Restarting,
    Silent,
    Dead,
    /// Only a daemon itself knows that its storage fails. `server::http::api` sets this for it.
    Failing,
}

/// A daemon, as HTTP shows it.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct ListedDaemon {
    pub(crate) node: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) pid: Option<u32>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) here: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) version: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) server: Option<String>,
    pub(crate) state: DaemonHealth,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) error: Option<String>,
    /// For a silent or dead daemon, the duration since its last sign of life.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) seen_ms: Option<u64>,
    pub(crate) locks: usize,
    pub(crate) waiters: usize,
}

/// The daemons of one reading.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct DaemonList {
    pub(crate) daemons: Vec<ListedDaemon>,
    /// Why some may be missing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) incomplete: Option<String>,
}

impl DaemonHealth {
    fn of_board(found: &FoundBoard<Board>) -> Self {
        let board = &found.board;
        if Liveness::of_board(found) == Liveness::Dead {
            Self::Dead
        } else if board.handed_over {
            Self::Restarting
        } else if board.is_overdue(found.age_ms) {
            Self::Silent
        } else if board.draining {
            Self::Draining
        } else {
            Self::Running
        }
    }
}

impl ListedDaemon {
    fn of_board(found: &FoundBoard<Board>) -> Self {
        let board = &*found.board;
        let state = DaemonHealth::of_board(found);
        let mut listed = Self {
            node: board.node.clone(),
            pid: Some(board.pid),
            version: board.version.clone(),
            server: board.server.clone(),
            state,
            ..Self::default()
        };
        if matches!(state, DaemonHealth::Silent | DaemonHealth::Dead) {
            listed.seen_ms = Some(found.age_ms.saturating_sub(found.lived_ms));
        }
        if state != DaemonHealth::Dead {
            // Locks that the board leaves out count as held, and their waiters are not counted. The
            // sums saturate, since their numbers come from a file.
            let held = board.locks.iter().filter(|lock| !lock.holders.is_empty()).count();
            listed.locks = held.saturating_add(board.unlisted);
            for lock in &board.locks {
                let waiters = lock.waiters_total.unwrap_or(lock.waiters.len());
                listed.waiters = listed.waiters.saturating_add(waiters);
            }
        }
        listed
    }

    /// Describes a daemon that `membership` has found, as one that runs and has no locks. Returns
    /// `None` if not even its host is known.
    fn of_member(daemon: Daemon) -> Option<Self> {
        let node = daemon.host?;
        let version = match daemon.release {
            Release::UpTo0_3 => None,
            Release::Known(version) => Some(version),
            // To clients, a missing version would mean a release up to 0.3.
            Release::Unknown => Some(String::new()),
        };
        Some(Self { node, pid: daemon.pid, version, ..Self::default() })
    }

    fn is_process(&self, node: &str, pid: Option<u32>) -> bool {
        self.node == node && self.pid.is_some() && self.pid == pid
    }
}

impl DaemonList {
    /// Lists each other daemon once, sorted by host and process.
    ///
    /// `boards` are those of the other daemons, except for `unread_boards` that could not be read.
    /// `live` has the daemons that `membership` has found. It may include this daemon, whose host
    /// and process are `own`.
    pub(super) fn new(
        boards: &[FoundBoard<Board>],
        unread_boards: usize,
        live: io::Result<Vec<Daemon>>,
        own: (&str, u32),
    ) -> Self {
        let (own_node, own_pid) = own;
        let incomplete = why_incomplete(unread_boards, &live);

        // The board of a running daemon says most, so it always counts.
        let mut daemons = Vec::new();
        let mut by_dead_boards = Vec::new();
        for found in boards {
            if Liveness::of_board(found).may_be_alive() {
                daemons.push(ListedDaemon::of_board(found));
            } else {
                by_dead_boards.push(ListedDaemon::of_board(found));
            }
        }

        // The others count only for daemons that are not listed yet. Dead boards come last: a
        // daemon that has lost its lease, and with it the lock on its board, is not dead.
        let members = live.unwrap_or_default().into_iter().filter_map(ListedDaemon::of_member);
        for daemon in members.chain(by_dead_boards) {
            let is_own = daemon.is_process(own_node, Some(own_pid));
            let is_listed = daemons.iter().any(|listed| daemon.is_process(&listed.node, listed.pid));
            if !is_own && !is_listed {
                daemons.push(daemon);
            }
        }
        daemons.sort_by(|one, other| (&one.node, one.pid).cmp(&(&other.node, other.pid)));
        Self { daemons, incomplete }
    }
}

fn why_incomplete(unread_boards: usize, live: &io::Result<Vec<Daemon>>) -> Option<String> {
    let daemons = match live {
        Ok(daemons) => daemons,
        Err(error) => return Some(format!("daemons without locks cannot be found: {error}")),
    };
    let unidentified = daemons.iter().filter(|daemon| daemon.host.is_none()).count();
    let unread = unread_boards + unidentified;
    if unread == 0 {
        return None;
    }
    Some(format!("the daemon cannot read {unread} of the files of other daemons"))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::{Value, json};

    use super::DaemonHealth::{Dead, Draining, Restarting, Running, Silent};
    use super::*;
    use crate::daemon::boards::board_file::BoardContent;
    use crate::limits::BOARD_LATE_MS;

    fn found(pid: u32, mut board: Value, runs: bool, age_ms: u64) -> FoundBoard<Board> {
        (board["node"], board["pid"], board["now_ms"]) = ("db1".into(), pid.into(), 0.into());
        board["locks"] = json!([{"lock": "a", "holders": [{"session": "s-1", "since_ms": 0}], "waiters_total": 3}]);
        FoundBoard { board: Arc::new(Board::read(board.to_string().as_bytes()).unwrap()), runs, age_ms, lived_ms: 0 }
    }

    /// Boards of this release and of 0.3, which promise no renewal, say how their daemons are. The
    /// board that a daemon has replaced is no daemon.
    #[test]
    fn boards_show_the_health_of_their_daemons() {
        let (current, late_ms) = (json!({"version": "0.4.0", "renew_ms": 10_000}), 10_001 + BOARD_LATE_MS);
        let boards = [
            found(1, current.clone(), true, late_ms - 1),
            found(2, current.clone(), true, late_ms),
            found(3, json!({}), true, u64::MAX),
            found(4, json!({"draining": true}), true, 0),
            found(5, json!({"handed_over": true}), true, 0),
            found(6, current.clone(), false, 7),
            found(1, current.clone(), false, 7),
            found(9, current, false, 7),
        ];
        let list = DaemonList::new(&boards, 0, Err(io::Error::other("it hangs")), ("db1", 9));
        let states: Vec<_> = list.daemons.iter().map(|daemon| daemon.state).collect();
        assert_eq!(states, [Running, Silent, Running, Draining, Restarting, Dead]);
        let shown = |index: usize| serde_json::to_value(&list.daemons[index]).unwrap();
        assert_eq!(shown(2), json!({"node": "db1", "pid": 3, "state": "running", "locks": 1, "waiters": 3}));
        assert_eq!((&shown(5)["seen_ms"], &shown(5)["locks"]), (&json!(7), &json!(0)));
        assert!(list.incomplete.unwrap().ends_with("it hangs"));
    }
}
