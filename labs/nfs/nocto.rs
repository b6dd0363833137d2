//! Two hosts mount the lock directory with `nocto`, so their kernels remember for long that a file
//! does not exist.

use distrilock_testing::eventually;
use serde_json::json;

use crate::hosts::{Server, answered};
use crate::report::Report;

/// A job fails on one host and succeeds on the other. The first host's retry does nothing.
pub(crate) fn a_job_succeeds_once(server: &Server, report: &Report) {
    // The usual lease is too short for a command on a slow machine.
    server.with_lease(60, || play(server, report));
}

fn play(server: &Server, report: &Report) {
    server.folder("nocto", "");
    let hosts = ["nca", "ncb"].map(|name| server.host(name));
    let nodes = hosts.each_ref().map(|host| {
        host.mount("nocto", server.version, "hard,nocto,actimeo=600").expect("a healthy mount");
        host.daemon(report, &[])
    });
    // Without any settings, the search for them would refresh the caches.
    let pause = json!({"op": "configure", "changes": [{"do": "pause", "name": "other", "reason": "freeze"}]});
    let reply = answered(&mut nodes[0].session(), &pause);
    report.check("another name is paused", reply["ok"] == true, reply);
    eventually("both hosts have the pause", || {
        nodes[1].session().request(json!({"op": "settings"})).to_string().contains("freeze")
    });
    // The first job misses the directory of the stamps, and the second only its own stamp.
    for job in ["first", "second"] {
        let run = |on: usize, script: &str| {
            let address = &nodes[on].address;
            hosts[on].distrilock(&[
                "--server",
                address,
                "run",
                "--once-per-success",
                "1h",
                job,
                "--",
                "sh",
                "-c",
                script,
            ])
        };
        let runs = [run(1, "exit 7"), run(0, "echo worked"), run(1, "exit 8")];
        let is_right = matches!(&runs, [(Some(7), _), (Some(0), said), (Some(0), _)] if said.contains("worked"));
        report.check(&format!("the {job} job does not run after its success"), is_right, format!("{runs:?}"));
    }
    nodes.into_iter().for_each(|node| node.stop());
}
