//! What the files of docs/several-daemons/nfs-heads.md have to get right without an administrator.

use std::thread;
use std::time::{Duration, Instant};

use serde_json::json;

use crate::hosts::{Node, Server, sh};
use crate::report::Report;
use crate::{cluster, heads};

/// Enough for the servers' checks, a restart and a grace period on a busy machine.
const RECOVERY_MAX: Duration = Duration::from_secs(150);

/// Checks that a daemon grants a new name with a fence, which has to reach the cluster.
pub(crate) fn grants_again(node: &Node, report: &Report) {
    let start = Instant::now();
    let reply = loop {
        let reply = node.session().request(json!({"op": "acquire", "lock": "again", "fence": true}));
        if reply["ok"] == true || start.elapsed() > RECOVERY_MAX {
            break reply;
        }
        thread::sleep(Duration::from_millis(500));
    };
    report.check("locks are granted again", reply["ok"] == true, format!("after {:.0?}: {reply}", start.elapsed()));
}

/// The servers lose sight of each other, and the second one ends the first one's session. When they
/// meet again, keepalived keeps the first one.
pub(crate) fn reunion(server: &Server, report: &Report) {
    server.tell(heads::HIGHER);
    let [host] = server.hosts("reunion", ["ra"]);
    let node = host.daemon(report, &[]);
    node.session().acquire("before");
    server.tell(heads::PART_AND_MEET);
    grants_again(&node, report);
}

/// nfs-ganesha hangs on a machine that is well otherwise.
pub(crate) fn hung(server: &Server, report: &Report) {
    let [host] = server.hosts("hung", ["ha"]);
    let node = host.daemon(report, &[]);
    node.session().acquire("before");
    let start = Instant::now();
    server.tell(heads::HANGS);
    report.figure("the other server serves after", format!("{:.1?}", start.elapsed()));
    grants_again(&node, report);
}

/// An OSD is silent for longer than Ceph takes to notice a dead one.
pub(crate) fn silent_osd(server: &Server, report: &Report) {
    let before = server.tell(heads::PROCESS);
    server.tell(cluster::STALL_OSD);
    let after = server.tell(heads::PROCESS);
    report.check("the same nfs-ganesha serves", !before.is_empty() && before == after, format!("{before} {after}"));
}

/// The emulated machine's own address is not in the network of its hosts.
pub(crate) fn stranger(_: &Server, report: &Report) {
    let mount = format!("mount -t nfs -o vers=4.1,retry=0 {}:/locks /run/stranger", heads::ADDRESS);
    let said = sh(&format!("mkdir /run/stranger; {mount} 2>&1 || true"));
    let is_refused = said.contains("No such file") || said.contains("access denied");
    report.check("a host of another network cannot mount the export", is_refused, said);
}
