//! A reader within a job passes a writer if that ends a cycle of waits.

use distrilock_testing::queue::{enqueue, granted};
use distrilock_testing::{Daemon, V1, eventually, unix_ms};
use serde_json::{Value, json};

use crate::jobs::{ask, deadlock, inner, outer, with_pools, without_priorities};

/// A report reads `data`, for which a writer waits, and a build holds `cache`. Returns the outer
/// session and the key of the report and of the build, and the writer.
fn report_build_and_writer(address: &str) -> ([(V1, Value); 2], V1) {
    let report = outer(address, json!({"lock": "data", "mode": "shared"}));
    let build = outer(address, json!({"lock": "cache"}));
    let writer = enqueue(V1::connect(address), "data", json!({}));
    ([report, build], writer)
}

/// Only the writer's place keeps the build from reading `data`. So the build goes first, and no job
/// is refused, whichever request closes the cycle.
#[test]
fn an_inner_reader_goes_first_if_that_ends_a_cycle() {
    for is_reader_last in [false, true] {
        let daemon = Daemon::start();
        let ([(report, report_key), (build, build_key)], mut writer) = report_build_and_writer(&daemon.tcp());
        let mut reader = inner(&daemon.tcp(), &[&build_key]);
        let mut of_report = inner(&daemon.tcp(), &[&report_key]);
        if is_reader_last {
            of_report = enqueue(of_report, "cache", json!({}));
            reader = ask(reader, json!({"lock": "data", "mode": "shared"}));
        } else {
            reader = enqueue(reader, "data", json!({"mode": "shared"}));
            of_report = ask(of_report, json!({"lock": "cache"}));
        }
        granted(&mut reader);
        drop((reader, build));
        granted(&mut of_report);
        writer.ping();
        drop((of_report, report));
        granted(&mut writer);
    }
}

/// The reader passes only the writer that is stuck. It still waits for a pause, and for an earlier
/// writer that will give up.
#[test]
fn an_inner_reader_passes_no_more_than_it_must() {
    let [daemon, _] = with_pools(&["rigs"]);
    let address = daemon.tcp();
    let (_report, report_key) = outer(&address, json!({"lock": "data", "mode": "shared"}));
    let (_build, build_key) = outer(&address, json!({"lock": "cache"}));
    let mut limited = V1::connect(&address);
    limited.send(&json!({"op": "acquire", "lock": "data", "wait_ms": 3_600_000}));
    limited.ping();
    let mut looking = V1::connect(&address);
    let mut waiters = || looking.request(json!({"op": "list"}))["locks"][1]["waiters"].clone();
    eventually("there is room for a place after it", || waiters()[0]["since_ms"].as_u64() > Some(2));
    let _writer = enqueue(V1::connect(&address), "data", json!({}));
    let mut reader = enqueue(inner(&address, &[&build_key]), "data", json!({"mode": "shared"}));
    let mut of_report = enqueue(inner(&address, &[&report_key]), "cache", json!({}));
    eventually("the reader is second", || waiters()[1]["mode"] == "shared");

    let mut admin = V1::connect(&address);
    admin.configure(&json!([{"do": "pause", "name": "data", "reason": "freeze"}]));
    drop(limited);
    eventually("the reader is first", || waiters()[0]["mode"] == "shared");
    reader.ping();
    of_report.ping();
    admin.configure(&json!([{"do": "resume", "name": "data"}]));
    granted(&mut reader);
}

/// The reader gets a place from before its request, but the history shows when it really asked.
#[test]
fn an_inner_reader_that_has_passed_a_writer_keeps_its_own_wait() {
    let daemon = Daemon::start();
    let ([(_report, report_key), (_build, build_key)], _writer) = report_build_and_writer(&daemon.tcp());
    let mut looking = V1::connect(&daemon.tcp());
    eventually("the writer has waited a second", || {
        looking.request(json!({"op": "list"}))["locks"][1]["waiters"][0]["since_ms"].as_u64() > Some(1000)
    });
    let mut reader = V1::connect(&daemon.tcp());
    assert_eq!(reader.request(json!({"op": "hello", "user": "reader"}))["ok"], true);
    assert_eq!(reader.request(json!({"op": "job", "within": [build_key]}))["ok"], true);
    let before_ms = unix_ms();
    let mut reader = enqueue(reader, "data", json!({"mode": "shared"}));
    let _of_report = ask(inner(&daemon.tcp(), &[&report_key]), json!({"lock": "cache"}));
    granted(&mut reader);
    // A failure gets even a short hold recorded.
    assert_eq!(reader.request(json!({"op": "report", "lock": "data", "status": 1}))["ok"], true);
    reader.release("data");

    let history = looking.request(json!({"op": "history", "lock": "data"}));
    let events = history["events"].as_array().expect("the reply has events");
    let event = events.iter().find(|event| event["user"] == "reader").expect("the hold is recorded");
    assert!(event["asked_at_ms"].as_u64() > Some(before_ms - 500), "{event}");
}

/// A reader does not pass a higher priority, and a writer passes nobody. A job is refused then.
#[test]
fn a_cycle_that_no_inner_reader_can_end() {
    for (priority, mode) in [(-1, "shared"), (0, "exclusive")] {
        let daemon = Daemon::start();
        let ([(_report, report_key), (_build, build_key)], _writer) = report_build_and_writer(&daemon.tcp());
        let request = json!({"mode": mode, "priority": priority});
        let mut of_build = enqueue(inner(&daemon.tcp(), &[&build_key]), "data", request);
        deadlock(&mut ask(inner(&daemon.tcp(), &[&report_key]), json!({"lock": "cache"})));
        of_build.ping();
    }
}

/// A reader cannot get ahead of a writer by making up a cycle with a key that has leaked.
#[test]
fn a_cycle_that_rests_on_a_leaked_key_lets_no_reader_go_first() {
    let (daemon, _rules) = without_priorities();
    let ([(_report, report_key), (_build, build_key)], _writer) = report_build_and_writer(&daemon.tcp());
    let mut reader = enqueue(inner(&daemon.tcp(), &[&build_key]), "data", json!({"mode": "shared"}));
    let mut stranger = V1::connect(&daemon.tcp());
    assert_eq!(stranger.request(json!({"op": "hello", "token": "secret"}))["ok"], true);
    assert_eq!(stranger.request(json!({"op": "job", "within": [report_key]}))["ok"], true);
    deadlock(&mut ask(stranger, json!({"lock": "cache"})));
    reader.ping();
}
