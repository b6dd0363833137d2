//! Each wait ends when it should: by its time limit, or soon after nothing is in its way any more.

use kernel::thread::{MS, SECOND, now_us, sleep};

use super::{Record, records};
use crate::cluster::REPLY_US_MAX;
use crate::plan::plan;
use crate::request::Mode;
use crate::trace::count;
use crate::{excuses, explain};

/// How long it may take to grant a free lock. A new daemon on NFS waits for 250 ms first.
pub(super) const FIRST_TRY_US_MAX: u64 = 500 * MS;

/// For how long a try for a pool may queue behind a waiter at another daemon (protocol.md).
pub(super) const POOL_TRY_US_MAX: u64 = 1500 * MS;

/// For how long a try waits for a daemon that has halted in the middle of a step (safety.md).
const DISTURBED_US_MAX: u64 = 6 * SECOND;

/// For how long a daemon waits for another one that hangs, before it passes that one over
/// (docs/internals/mechanisms.md, "The order of the queue").
pub(super) fn passed_over_us_max() -> u64 {
    if plan().is_nfs { 6 * SECOND } else { SECOND }
}

/// For how long a lock may stay idle although somebody waits for it
/// (docs/internals/mechanisms.md, "The order of the queue").
pub(super) fn idle_us_max() -> u64 {
    let usual_us = passed_over_us_max();
    // The others wait about as long for each daemon that hangs, before they pass it over.
    let troubled = excuses::troubled_count_since(now_us().saturating_sub(2 * usual_us));
    usual_us + troubled * usual_us
}

/// Looks at all waiting requests once a second, for ever.
pub(crate) fn watch() {
    loop {
        sleep(SECOND);
        records(|all| waiting(all).for_each(|record| record.check_time_limit(all)));
        let idle = records(|all| waiting(all).find(|record| record.is_idle(all)).map(ToString::to_string));
        if let Some(idle) = idle {
            explain::trace_locks();
            panic!("liveness: {idle} waits, although nothing is in its way");
        }
    }
}

/// The first record of each request that waits.
fn waiting(all: &[Record]) -> impl Iterator<Item = &Record> {
    all.iter().enumerate().filter(|(at, record)| *at == record.id.0 && record.is_waiting()).map(|(_, record)| record)
}

impl Record {
    /// It is still waiting.
    pub(super) fn check_time_limit(&self, all: &[Self]) {
        let Some(wait_ms) = self.request.wait_ms else { return };
        let pools = self.request.parts.iter().filter(|part| part.mode == Mode::Pool).count() as u64;
        let mut limit_us = if wait_ms == 0 { FIRST_TRY_US_MAX + pools * POOL_TRY_US_MAX } else { wait_ms * MS };
        if wait_ms == 0 && self.id.parts(all).any(|record| record.may_meet_halted_daemon(all)) {
            limit_us += DISTURBED_US_MAX;
        }
        // A call that is under way is awaited, until `--storage-timeout`.
        let since_us = self.asked_us;
        let awaits_call = wait_ms == 0 || self.needs_common_file() || self.request.parts.len() > 1;
        let is_held_up = self.node.may_be_silent_since(since_us)
            || (awaits_call && self.node.may_lack_storage_since(since_us))
            || (awaits_call && self.node.another_may_hang_since(since_us));
        if !is_held_up {
            count("checks of a time limit");
            assert!(now_us() <= self.asked_us + limit_us + REPLY_US_MAX, "limit: {self} waits beyond its {wait_ms} ms");
        }
    }

    /// Whether it has waited for too long with nothing in its way.
    fn is_idle(&self, all: &[Self]) -> bool {
        let since_us = now_us().saturating_sub(idle_us_max());
        if self.asked_us > since_us {
            return false;
        }
        count("checks of a long wait");
        !self.id.parts(all).any(|record| record.may_be_blocked(all, since_us))
    }
}
