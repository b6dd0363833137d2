//! [`DaemonList`]: the other daemons of the directory, for people. Their boards say how they are,
//! and the files that they keep locked find those that have no board.

use std::io;

use serde::Serialize;

use super::board_file::FoundBoard;
use super::content::Board;
use crate::daemon::membership::live_daemons::LiveDaemon;

/// How a daemon is (docs/reference/http.md).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum DaemonHealth {
    #[default]
    Running,
    Draining,
    Restarting,
    Silent,
    Dead,
    /// Only a daemon itself knows that its storage fails.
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

impl ListedDaemon {
    fn of_board(found: &FoundBoard<Board>) -> Self {
        let board = &*found.board;
        let state = match found.runs {
            false => DaemonHealth::Dead,
            true if board.handed_over => DaemonHealth::Restarting,
            true if board.is_overdue(found.age_ms) => DaemonHealth::Silent,
            true if board.draining => DaemonHealth::Draining,
            true => DaemonHealth::Running,
        };
        let locks = || board.locks.iter().filter(|_| found.runs);
        let waiters = locks().map(|lock| lock.waiters_total.unwrap_or(lock.waiters.len()));
        let unlisted = if found.runs { board.unlisted } else { 0 };
        let is_gone = matches!(state, DaemonHealth::Silent | DaemonHealth::Dead);
        Self {
            node: board.node.clone(),
            pid: Some(board.pid),
            version: board.version.clone(),
            server: board.server.clone(),
            state,
            seen_ms: is_gone.then(|| found.age_ms.saturating_sub(found.lived_ms)),
            locks: locks().filter(|lock| !lock.holders.is_empty()).count().saturating_add(unlisted),
            waiters: waiters.fold(0, usize::saturating_add),
            ..Self::default()
        }
    }
}

impl DaemonList {
    /// `boards` has those of running daemons first, and lacks `unread` ones. `live` may have this
    /// daemon, which is `own`.
    pub(super) fn of(
        boards: &[FoundBoard<Board>],
        unread: usize,
        live: io::Result<Vec<LiveDaemon>>,
        own: (&str, u32),
    ) -> Self {
        let is_read = |live: &LiveDaemon| !live.node.is_empty();
        let unread = unread + live.iter().flatten().filter(|live| !is_read(live)).count();
        let incomplete = match &live {
            Err(error) => Some(format!("daemons without locks cannot be found: {error}")),
            Ok(_) => (unread > 0).then(|| format!("the daemon cannot read {unread} of the files of other daemons")),
        };
        let (running, dead): (Vec<_>, Vec<_>) = boards.iter().partition(|found| found.runs);
        let mut daemons: Vec<_> = running.into_iter().map(ListedDaemon::of_board).collect();
        let idle = live.unwrap_or_default().into_iter().filter(is_read).map(|live| ListedDaemon {
            node: live.node,
            pid: live.pid,
            version: live.version,
            ..ListedDaemon::default()
        });
        // A daemon that has lost its lease and made a new board is not dead.
        for daemon in idle.chain(dead.into_iter().map(ListedDaemon::of_board)) {
            let is_it = |node: &str, pid| daemon.node == node && daemon.pid.is_some() && daemon.pid == pid;
            if !is_it(own.0, Some(own.1)) && !daemons.iter().any(|known| is_it(&known.node, known.pid)) {
                daemons.push(daemon);
            }
        }
        daemons.sort_by(|one, other| (&one.node, one.pid).cmp(&(&other.node, other.pid)));
        Self { daemons, incomplete }
    }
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
    fn health_by_the_boards() {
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
        let list = DaemonList::of(&boards, 0, Err(io::Error::other("it hangs")), ("db1", 9));
        let states: Vec<_> = list.daemons.iter().map(|daemon| daemon.state).collect();
        assert_eq!(states, [Running, Silent, Running, Draining, Restarting, Dead]);
        let shown = |index: usize| serde_json::to_value(&list.daemons[index]).unwrap();
        assert_eq!(shown(2), json!({"node": "db1", "pid": 3, "state": "running", "locks": 1, "waiters": 3}));
        assert_eq!((&shown(5)["seen_ms"], &shown(5)["locks"]), (&json!(7), &json!(0)));
        assert!(list.incomplete.unwrap().ends_with("it hangs"));
    }
}
