//! The manual's sections on installing packages, from a clone and from a release, unchanged.

use std::fs;

use crate::guest::{self, SERVICE, SOCKETS, attempt, sh, state};
use crate::report::Report;

/// Stands for the clone of the project: a container has no compiler and no network, so the command
/// that builds the package only copies the built one to where the real command puts it. The other
/// commands are real.
const CLONE: &str = r#"mkdir -p /srv/distrilock/packaging && cd /srv/distrilock && cat > packaging/deb <<'SCRIPT'
#!/bin/sh
set -e
mkdir -p target/debian
deb=$PWD/target/debian/distrilock_$(dpkg-deb -f /lab/distrilock.deb Version)_$(dpkg --print-architecture).deb
cp /lab/distrilock.deb "$deb"
echo "$deb"
SCRIPT
printf '#!/bin/sh\nexec "$@"\n' > /usr/local/bin/sudo
chmod +x packaging/deb /usr/local/bin/sudo"#;

/// Runs a script where no systemd does, as in most containers: it sees no other process, an empty
/// /run, and a loopback of its own. What it leaves in the background ends with it.
const WITHOUT_SYSTEMD: &str = "unshare --mount --pid --fork --mount-proc --net env -i HOME=~root PATH=$PATH \
    sh -c 'mount -t tmpfs tmpfs /run && ip link set lo up && exec bash lines'";

/// The section of docs/operating/install.md with this heading.
fn section(heading: &str) -> String {
    let text = fs::read_to_string("/lab/install.md").expect("the host has copied it");
    let after = text.split(&format!("\n## {heading}\n")).nth(1).expect("the manual has the chapter");
    after.split("\n## ").next().expect("a split has a first part").to_owned()
}

/// Somebody has the files of a release, and no systemd: the commands lead to a lock in Python.
pub(crate) fn download_section(report: &Report) {
    let section = section("The files of a release");
    let commands: Vec<&str> = section.lines().filter_map(|line| line.strip_prefix("    ")).collect();
    let [install, serve, lock] = commands[..] else { panic!("the section has other commands: {commands:?}") };
    sh("mkdir /srv/files && cp /lab/distrilock.deb /srv/files/distrilock_0_any.deb");
    sh("cp /lab/python3-distrilock.deb /srv/files/python3-distrilock_0_all.deb");
    fs::write("/srv/files/lines", format!("set -ex\n{install}\n{serve}\n{lock}\n")).expect("our own folder");
    let (done, said) = attempt(&format!("cd /srv/files && {WITHOUT_SYSTEMD}"));
    report.check("three commands, and Python holds a lock", done && said.contains("report: held>"), said);
}

/// The lines of the section's `sh` blocks, run in order by one shell.
pub(crate) fn install_section(report: &Report) {
    let section = section("The Debian package");
    let blocks: Vec<&str> = section.split("```sh\n").skip(1).filter_map(|part| part.split("```").next()).collect();
    let script = blocks.concat();
    let told = ["packaging/deb", "apt", "distrilock.socket", "distrilock run"].iter().all(|word| script.contains(word));
    report.check("the section builds, installs, starts, and takes a lock", told, script.trim().lines().count());
    sh(CLONE);
    fs::write("/srv/distrilock/lines", format!("set -ex\n{script}")).expect("our own folder");
    let (done, said) = attempt("cd /srv/distrilock && bash lines");
    report.check("its lines do what they say", done, said);
    let active = SOCKETS.iter().all(|socket| state(socket) == "active") && state(SERVICE) == "active";
    report.check("in the end the daemon serves", active, guest::property(SERVICE, "StatusText"));
}
