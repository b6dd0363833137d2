//! The list of scenarios, the machines on which each runs, and which of them the arguments select.

use crate::hosts::Server;
use crate::machine::{Machine, Suite, Version, on};
use crate::report::Report;
use crate::{
    board, campaign, command, contention, delay, delegations, limited, loss, mounts, name_settings, nocto, order,
    partition, pools, readme, reclaim, records, relock, secure, shipped, stranded, thousand, three_hosts, twins,
    unlink, weights, witness,
};

/// The word for every kernel, and for the oldest and the newest as each other's server.
pub(crate) const MATRIX: &str = "matrix";

/// What a scenario shows, and how.
pub(crate) struct Scenario {
    pub(crate) name: &'static str,
    /// Whether others may run at the same time: scenarios that mainly wait may, those that count or
    /// disturb the server may not.
    pub(crate) together: bool,
    machines: &'static [Machine],
    pub(crate) run: fn(&Server, &Report),
}

const V40: Machine = on(Suite::Bookworm, Version::V40);
const V42: Machine = on(Suite::Bookworm, Version::V42);
const NEW_V41: Machine = on(Suite::Trixie, Version::V41);
const NEW_V42: Machine = on(Suite::Trixie, Version::V42);

/// 4.1 has the same sessions and locks as 4.2. On it, and on the newer kernel, only scenarios about
/// what exclusion rests on run.
const BOTH: &[Machine] = &[V40, V42, NEW_V42];
const ALL_VERSIONS: &[Machine] = &[V40, V42, NEW_V41];
const BOTH_WITH_SESSIONS: &[Machine] = &[V42, NEW_V42];
const OLD: &[Machine] = &[V40, V42];
const WITH_SESSIONS: &[Machine] = &[V42];
/// Delegations are granted only by the newer kernel.
const NEW: &[Machine] = &[NEW_V41, NEW_V42];

pub(crate) const SCENARIOS: &[Scenario] = &[
    Scenario { name: "witness", together: false, machines: OLD, run: witness::catches_overlaps },
    Scenario { name: "contention", together: false, machines: BOTH, run: contention::many_sessions },
    Scenario { name: "cost", together: false, machines: ALL_VERSIONS, run: contention::cost },
    Scenario { name: "fences", together: false, machines: &[V42], run: contention::fences },
    Scenario { name: "waiting", together: false, machines: OLD, run: contention::waiting },
    Scenario { name: "order", together: false, machines: &[NEW_V41], run: order::of_all_hosts },
    Scenario { name: "work", together: false, machines: &[V40, NEW_V41], run: work },
    Scenario { name: "crash", together: false, machines: &[V40, NEW_V42], run: crash },
    Scenario { name: "pools", together: false, machines: &[V42], run: pools },
    Scenario { name: "settings", together: false, machines: ALL_VERSIONS, run: settings },
    Scenario { name: "expired", together: false, machines: ALL_VERSIONS, run: name_settings::beyond_the_lease },
    Scenario { name: "stranded", together: false, machines: &[V42], run: stranded::lock_stays_closed },
    Scenario { name: "nocto", together: false, machines: &[V42], run: nocto::a_job_succeeds_once },
    Scenario { name: "records", together: false, machines: &[V42], run: records },
    Scenario { name: "relock", together: false, machines: OLD, run: relock::tight },
    Scenario { name: "command", together: false, machines: BOTH_WITH_SESSIONS, run: command::short_lease },
    Scenario { name: "unlink", together: true, machines: WITH_SESSIONS, run: unlink::in_flight },
    Scenario { name: "partition", together: true, machines: ALL_VERSIONS, run: partition::longer_than_the_lease },
    Scenario { name: "delegations", together: true, machines: NEW, run: delegations::none },
    Scenario { name: "gone", together: true, machines: OLD, run: loss::gone },
    Scenario { name: "hung", together: true, machines: OLD, run: loss::hung_server },
    Scenario { name: "board", together: true, machines: ALL_VERSIONS, run: board::who_holds },
    Scenario { name: "weights", together: true, machines: &[V42], run: weights::on_two_hosts },
    Scenario { name: "crowd", together: true, machines: BOTH_WITH_SESSIONS, run: loss::crowd },
    Scenario { name: "mounts", together: true, machines: OLD, run: mounts::refused },
    Scenario { name: "readme", together: true, machines: &[V42], run: readme::several_hosts },
    Scenario { name: "owners", together: true, machines: OLD, run: mounts::owners },
    Scenario { name: "twins", together: true, machines: WITH_SESSIONS, run: twins::reported },
    Scenario { name: "blink", together: true, machines: OLD, run: partition::shorter_than_the_lease },
    Scenario { name: "collector", together: false, machines: WITH_SESSIONS, run: contention::collector },
    Scenario { name: "limited", together: false, machines: WITH_SESSIONS, run: limited::few_files },
    Scenario { name: "thousand", together: false, machines: WITH_SESSIONS, run: thousand::waiters },
    Scenario { name: "tls", together: false, machines: &[V42, NEW_V42], run: secure::sessions },
    Scenario { name: "systemd", together: false, machines: &[V42], run: shipped::three_hosts },
    Scenario { name: "reclaim", together: false, machines: NEW, run: reclaim::beside_delegations },
    Scenario { name: campaign::NAME, together: false, machines: WITH_SESSIONS, run: campaign::play },
    Scenario { name: "restart", together: false, machines: OLD, run: reclaim::without_delegations },
    Scenario { name: "shortened", together: false, machines: OLD, run: reclaim::shortened_lease },
    // It leaves the server as the page sets it up.
    Scenario { name: three_hosts::NAME, together: false, machines: &[NEW_V42], run: three_hosts::follow },
];

/// The lab's usual lease leaves a job no three seconds to stop.
fn work(server: &Server, report: &Report) {
    server.with_lease(60, || delay::jobs_take_turns(server, report));
}

/// The lab's usual lease is too short for ten jobs on an emulated processor.
fn pools(server: &Server, report: &Report) {
    server.with_lease(60, || pools::follow(server, report));
}

/// A change waits 6 seconds for a host that is cut off. On a slow machine, that host's usual lease
/// would end first, and a daemon without a lease counts as dead and is not named.
fn settings(server: &Server, report: &Report) {
    server.with_lease(60, || name_settings::on_two_hosts(server, report));
}

/// The lab's usual lease is too short for a command on a slow machine.
fn records(server: &Server, report: &Report) {
    server.with_lease(60, || records::old_ones_go(server, report, "/export/records".as_ref()));
}

fn crash(server: &Server, report: &Report) {
    // Five jobs stop at once while a daemon starts. On an emulated machine with half a core, they
    // need more than the usual time.
    let kill_after_seconds = 15;
    server.with_lease(60, || {
        delay::killed_with_keeper(server, report, kill_after_seconds);
        delay::killed_under_a_rival(server, report);
    });
}

/// What every kernel has to show with every version.
const BASICS: [&str; 8] = ["contention", "relock", "unlink", "partition", "delegations", "blink", "reclaim", "restart"];

/// These take some minutes, and are only played if they are asked for.
const BY_NAME: [&str; 4] = [campaign::NAME, "limited", "thousand", three_hosts::NAME];

/// The scenarios of a machine that words select. Without words for suites, for versions or for
/// scenarios, all of these are selected.
pub(crate) fn chosen(machine: Machine, words: &[String]) -> Vec<&'static Scenario> {
    let suites: Vec<Suite> = words.iter().filter_map(|word| word.parse().ok()).collect();
    let versions: Vec<Version> = words.iter().filter_map(|word| word.parse().ok()).collect();
    let is_matrix = words.iter().any(|word| word == MATRIX);
    let is_name =
        |word: &&String| *word != MATRIX && word.parse::<Suite>().is_err() && word.parse::<Version>().is_err();
    let names: Vec<&String> = words.iter().filter(is_name).collect();
    if !(suites.is_empty() || suites.contains(&machine.suite)) {
        return Vec::new();
    }
    if !(versions.is_empty() || versions.contains(&machine.version)) {
        return Vec::new();
    }
    let matches = |name: &str| match &names[..] {
        [] => !BY_NAME.contains(&name),
        words => words.iter().any(|word| name.contains(word.as_str())),
    };
    let applies = |scenario: &&Scenario| {
        if is_matrix {
            // On 4.0, hosts delete no files.
            let can = match scenario.name {
                "unlink" => machine.version != Version::V40,
                "reclaim" => delegations::grants(&machine),
                _ => true,
            };
            can && BASICS.contains(&scenario.name)
        } else {
            scenario.machines.contains(&machine)
        }
    };
    SCENARIOS.iter().filter(applies).filter(|scenario| matches(scenario.name)).collect()
}
