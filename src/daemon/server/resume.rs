//! [`Resumed`]: the connections of the previous process, before this one serves them.

use std::sync::Arc;

use super::connection::Connection;
use super::hand_over::{Frozen, Parts};
use super::threads::{AssignedThread, SessionThreads};

/// Connections whose threads already watch their sockets, as far as that was possible.
pub(crate) struct Resumed(Vec<(AssignedThread, Parts)>);

impl Resumed {
    /// Has the threads watch the sockets. That takes one free descriptor, so it has to come before
    /// sessions and locks can use the last.
    pub(crate) fn watch(threads: &SessionThreads, connections: Vec<Frozen>) -> Self {
        let mut all = Vec::with_capacity(connections.len());
        for frozen in connections {
            let thread = threads.assign();
            let _context = threads.runtime(&thread).enter();
            all.push((thread, Parts::watch(frozen)));
        }
        Self(all)
    }

    /// Serves the connections. The engine must have their locks by now.
    pub(crate) fn serve(self, threads: &Arc<SessionThreads>) {
        for (thread, parts) in self.0 {
            threads.spawn_on(thread, async move { Some(Connection::resume(parts)) });
        }
    }
}
