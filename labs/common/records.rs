//! Old records are deleted over the network, by `distrilock gc` and by a daemon that needs room.

use std::fs::File;
use std::path::Path;
use std::time::{Duration, SystemTime};

use distrilock_testing::files;
use serde_json::json;

use crate::hosts::{Server, answered};
use crate::report::Report;

/// From this many records on, daemons delete old ones.
const CROWDED: usize = 11_000;

/// One host deletes records that another has used. `folder` is the lock directory as a third sees
/// it.
pub(crate) fn old_ones_go(server: &Server, report: &Report, folder: &Path) {
    let hosts = server.hosts("records", ["rca", "rcb"]);
    let nodes = hosts.each_ref().map(|host| host.daemon(report, &[]));
    let run = |on: usize, job: &str| {
        let line = format!("--server {} run {job} echo ran", nodes[on].address);
        let (status, said) = hosts[on].distrilock(&Vec::from_iter(line.split(' ')));
        assert_eq!(status, Some(0), "{job}: {said}");
        said.lines().any(|line| line == "ran")
    };
    let records = folder.join(".distrilock");

    for job in ["done", "held"] {
        run(0, &format!("--once-per 1ms --wait 30 --sequence 5 {job}"));
    }
    let mut holder = nodes[0].session();
    holder.acquire("held");
    let (status, said) = hosts[1].distrilock(&["gc", "/mnt", "--records", "*", "--idle", "0"]);
    let left = ["stamps", "ends", "sequences"].map(|kind| files(&records.join(kind))).concat();
    let is_right = status == Some(0) && left == ["held.run", "held.end", "held.seq"];
    report.check("gc deletes a whole record, and none that is held", is_right, format!("{} {left:?}", said.trim()));
    let runs = [0, 1].map(|on| run(on, "--once-per 1h --sequence 1 done"));
    report.check("the name is used again, and its job runs once", runs == [true, false], format!("{runs:?}"));

    // Blank stamps are the cheapest to make.
    let stamps = records.join("stamps");
    let long_ago = SystemTime::now() - Duration::from_secs(40 * 86_400);
    for number in 0..CROWDED {
        let file = File::create(stamps.join(format!("old-{number}.run"))).expect("there is room");
        file.set_modified(long_ago).expect("it is our file");
    }
    let runs = [0, 1].map(|on| run(on, "--once-per 1h new"));
    report.check("a new job runs once in a crowded directory", runs == [true, false], format!("{runs:?}"));
    let (old, recent): (Vec<_>, Vec<_>) = files(&stamps).into_iter().partition(|file| file.starts_with("old-"));
    let is_right = old.len() < CROWDED && recent == ["done.run", "held.run", "new.run"];
    report.check("only old records make room for it", is_right, format!("{} and {recent:?} stay", old.len()));
    let reply = answered(&mut holder, &json!({"op": "verify", "lock": "held"}));
    report.check("the holder keeps its lock", reply["ok"] == true, reply);
}
