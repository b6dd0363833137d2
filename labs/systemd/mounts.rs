//! The lock directory on a mount of its own, set up with the files of systemd/examples/nfs.

use std::fs;

use distrilock_testing::{V1, eventually};

use crate::guest::{self, SERVICE, SOCKETS, TCP, again, installed, sh, state};
use crate::report::Report;

const MOUNT: &str = "srv-locks.mount";
const EXAMPLES: &str = "/usr/share/doc/distrilock/examples/nfs";

/// mount(8) leaves NFS to this program. There is no file server here: it fails as one does whose
/// name is not known, and later mounts something else.
const HELPER: &str = r#"#!/bin/sh
[ -e /run/server ] || { echo "mount.nfs4: Failed to resolve server" >&2; exit 32; }
exec mount -i -t tmpfs -o mode=0777 tmpfs "$2"
"#;

/// The mount fails at once for a while. Connections wait, systemd does not give up on the sockets,
/// and when the server is there, the next connection gets a lock.
pub(crate) fn that_fail_at_once(report: &Report) {
    installed();
    fs::write("/sbin/mount.nfs4", HELPER).expect("the container's own file system");
    sh("chmod 755 /sbin/mount.nfs4");
    sh(&format!("install -m 0644 {EXAMPLES}/{MOUNT} /etc/systemd/system/"));
    sh(&format!("install -D -m 0644 {EXAMPLES}/on-nfs.conf /etc/systemd/system/{SERVICE}.d/on-nfs.conf"));
    // The daemon could write to the directory below the mount, and its locks would exclude nobody.
    sh("install -d -o distrilock /srv/locks && systemctl daemon-reload");
    let waiting = V1::connect(TCP);
    let restarts = || guest::property(SERVICE, "NRestarts").parse::<u32>().expect("systemd says a number");
    eventually("the daemon has tried some times", || {
        restarts() >= 2 || SOCKETS.iter().any(|socket| state(socket) == "failed")
    });
    let states: Vec<String> = SOCKETS.iter().map(|socket| state(socket)).collect();
    report.check("the sockets live on", states.iter().all(|state| state == "active"), states.join(" "));
    let said = sh(&format!("journalctl -b -u {SERVICE} -o cat"));
    report.check("the daemon says what is missing", said.contains("systemctl start srv-locks.mount"), said);
    fs::write("/run/server", "").expect("the container's own file system");
    let mut session = again();
    report.check("the next connection gets a lock", session.gets("first"), state(SERVICE));
    report.check(
        "on the mount",
        fs::exists("/srv/locks/first.lck").is_ok_and(|is| is),
        guest::property(MOUNT, "Where"),
    );
    drop((waiting, session));
    sh(&format!("systemctl stop {MOUNT}"));
    report.check("a stop of the mount stops the daemon first", state(SERVICE) == "inactive", state(SERVICE));
    report.check("the next connection brings both back", again().gets("second"), state(MOUNT));
}
