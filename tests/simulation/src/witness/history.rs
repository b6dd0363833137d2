//! When all jobs have ended, the history has each of their longer holds, and none that they did not
//! have (docs/reference/distrilockd.md, "The history").

use kernel::host::START_UNIX_US;
use kernel::thread::{MS, NEVER, SECOND, sleep};
use serde_json::{Value, json};

use super::{Record, records};
use crate::client::Client;
use crate::clocks;
use crate::cluster::{Node, REPLY_US_MAX};
use crate::excuses::{self, Episode};
use crate::plan::Fault;
use crate::trace::count;

/// Holds of this length are recorded.
const RECORDED_FROM_US: u64 = SECOND;

/// Within this time a daemon writes what has happened.
const WRITTEN_AFTER_US: u64 = 2 * SECOND;

pub(crate) fn check() {
    sleep(WRITTEN_AFTER_US);
    let events = read(Node::any());
    // A daemon that finds the disk full deletes the oldest part, to make room.
    let full_disks = excuses::episodes().into_iter().filter(|episode| episode.fault == Fault::FullDisk);
    let complete_since_us = full_disks.map(|episode| episode.recovered_us()).max().unwrap_or(0);
    let holds: Vec<&Value> = events.iter().filter(|event| !event["granted_at_ms"].is_null()).collect();
    records(|all| {
        for record in all.iter().filter(|record| record.must_be_recorded() && record.asked_us >= complete_since_us) {
            count("checks of the history");
            let shown: Vec<_> = holds.iter().filter(|event| record.is_shown_by(event)).collect();
            assert!(!shown.is_empty(), "history: {record} has no right entry among {:?}", record.entries(&holds));
            assert!(shown.len() == 1 || !record.has_exact_times(), "history: {record} has the entries {shown:?}");
        }
        for event in holds.iter().filter(|event| event["name"].as_str().is_some_and(|name| name.starts_with("job"))) {
            assert!(all.iter().any(|record| record.may_be_meant_by(event)), "history: nobody had the hold {event}");
        }
    });
}

fn read(node: Node) -> Vec<Value> {
    let mut client = Client::connect("auditor", node);
    let mut request = json!({"op": "history", "since_ms": 0});
    let mut events = Vec::new();
    loop {
        let reply = client.call(request.clone()).unwrap_or_default();
        assert!(reply["ok"] == true, "history: {} says {reply}, although no fault is left", node.name());
        events.extend(reply["events"].as_array().into_iter().flatten().cloned());
        if reply["next"].is_null() {
            return events;
        }
        request["after"] = reply["next"].clone();
    }
}

/// A time of the history, on the simulation's clock.
fn time_us(unix_ms: &Value) -> u64 {
    unix_ms.as_u64().map_or(NEVER, |ms| (ms * MS).saturating_sub(START_UNIX_US))
}

impl Record {
    /// Whether it was a long hold, at a daemon that was able to write it down.
    fn must_be_recorded(&self) -> bool {
        // A hand-over can delay the reply to a release until long after the hold has ended.
        if self.released_us == NEVER || self.release_asked_us < self.granted_us + RECORDED_FROM_US + REPLY_US_MAX {
            return false;
        }
        let mut troubles = self.node.troubles_since(self.asked_us);
        troubles.retain(|episode| episode.began_us <= self.released_us + WRITTEN_AFTER_US);
        let is_harmless = |episode: &Episode| episode.fault == Fault::HandOver && !episode.ends_sessions();
        troubles.iter().all(is_harmless) && !clocks::has_directory_clock_stepped()
    }

    /// Whether its daemon has been able to tell the time of the directory's clock.
    fn has_exact_times(&self) -> bool {
        !clocks::has_directory_clock_stepped() && !self.node.is_troubled_since(0)
    }

    fn entries<'a>(&self, holds: &[&'a Value]) -> Vec<&'a Value> {
        holds.iter().copied().filter(|event| self.is_named_by(event)).collect()
    }

    fn is_named_by(&self, event: &Value) -> bool {
        event["name"] == self.job && event["lock"] == self.part.name && event["node"] == self.node.name()
    }

    fn is_shown_by(&self, event: &Value) -> bool {
        let has_its_end = time_us(&event["ended_at_ms"]).abs_diff(self.released_us) <= REPLY_US_MAX;
        let has_its_times = self.may_have_begun_at(time_us(&event["granted_at_ms"])) && has_its_end;
        let members = event["members"].as_array().map_or(&[][..], Vec::as_slice);
        let has_its_members = self.rigs().all(|rig| members.iter().any(|member| member == rig));
        let has_its_status = self.is_its_status(event["status"].as_u64());
        self.is_named_by(event) && has_its_members && has_its_status && (has_its_times || !self.has_exact_times())
    }

    fn may_have_begun_at(&self, shown_us: u64) -> bool {
        // docs/reference/protocol.md, "history": the hold includes the check under the lock. That
        // check is quick unless it has to wait for another daemon that hangs.
        let hangs_meanwhile = |episode: &Episode| {
            episode.is_hang() && episode.began_us <= self.granted_us && episode.recovered_us() >= self.asked_us
        };
        let check_may_wait = self.is_verified() && excuses::episodes().iter().any(hangs_meanwhile);
        // The same row: a try for several names holds each one from when it has taken that.
        let takes_names_in_turn = self.is_try() && self.request.parts.len() > 1;
        let earliest_us = if check_may_wait || takes_names_in_turn { self.asked_us } else { self.granted_us };
        earliest_us.saturating_sub(REPLY_US_MAX) <= shown_us && shown_us <= self.granted_us + REPLY_US_MAX
    }

    fn is_its_status(&self, shown: Option<u64>) -> bool {
        let Some(report) = self.report else { return shown.is_none() };
        let is_restarted = |episode: &Episode| episode.began_us <= self.released_us;
        let may_be_missing = !report.is_confirmed
            || report.sent_us < self.granted_us + MS
            || self.node.troubles_since(report.sent_us).iter().any(is_restarted);
        shown == Some(report.status) || (shown.is_none() && may_be_missing)
    }

    fn may_be_meant_by(&self, event: &Value) -> bool {
        let granted_us = time_us(&event["granted_at_ms"]);
        let is_in_its_time = self.asked_us <= granted_us.saturating_add(REPLY_US_MAX)
            && granted_us <= self.gone_us.saturating_add(REPLY_US_MAX);
        self.is_named_by(event) && (is_in_its_time || !self.has_exact_times())
    }
}
