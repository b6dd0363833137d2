//! The manual's sections on installing packages, from a clone and from a release, and on
//! uninstalling them, unchanged.

use std::fs;
use std::path::Path;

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

/// What an administrator adds to an installation.
const ADDITIONS: &str = r"set -e
distrilock pool set rig rig1
distrilock cert ca /etc/distrilock/tls
mkdir -p /etc/systemd/system/distrilock.service.d
printf '[Service]\nNice=1\n' >/etc/systemd/system/distrilock.service.d/nice.conf
systemctl mask --now distrilock-ws.socket";

const KEPT_BY_PURGE: [&str; 3] = [
    "/etc/distrilock/tls/ca.key",
    "/etc/systemd/system/distrilock.service.d/nice.conf",
    "/etc/systemd/system/distrilock-ws.socket",
];

const DELETED_BY_PURGE: [&str; 2] = [guest::DIRECTORY, "/etc/default/distrilock"];

/// The section of docs/operating/install.md with this heading.
fn section(heading: &str) -> String {
    let text = fs::read_to_string("/lab/install.md").expect("the host has copied it");
    let after = text.split(&format!("\n## {heading}\n")).nth(1).expect("the manual has the chapter");
    after.split("\n## ").next().expect("a split has a first part").to_owned()
}

fn blocks(section: &str) -> Vec<&str> {
    section.split("```sh\n").skip(1).filter_map(|part| part.split("```").next()).collect()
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

/// The lines of the section's `sh` blocks, run in order by one shell. Then the package is
/// uninstalled.
pub(crate) fn install_section(report: &Report) {
    let section = section("The Debian package");
    let script = blocks(&section).concat();
    let told = ["packaging/deb", "apt", "distrilock.socket", "distrilock run"].iter().all(|word| script.contains(word));
    report.check("the section builds, installs, starts, and takes a lock", told, script.trim().lines().count());
    sh(CLONE);
    fs::write("/srv/distrilock/lines", format!("set -ex\n{script}")).expect("our own folder");
    let (done, said) = attempt("cd /srv/distrilock && bash lines");
    report.check("its lines do what they say", done, said);
    let active = SOCKETS.iter().all(|socket| state(socket) == "active") && state(SERVICE) == "active";
    report.check("in the end the daemon serves", active, guest::property(SERVICE, "StatusText"));
    uninstall_section(report);
}

/// A removal and a purge keep what the section's table says, and its last block deletes the rest.
fn uninstall_section(report: &Report) {
    let section = section("Uninstalling");
    let blocks = blocks(&section);
    // labs/install plays the block for the tarball.
    let [purge, _tarball, rest] = blocks[..] else { panic!("the section has other blocks: {blocks:?}") };
    let follow = |what: &str, block: &str| {
        let (done, said) = attempt(&format!("set -ex\n{block}"));
        report.check(what, done, said);
    };
    let exists = |path: &str| Path::new(path).symlink_metadata().is_ok();
    let has_user = || attempt("getent passwd distrilock || getent group distrilock").0;
    sh(ADDITIONS);

    sh("apt-get remove -y -qq distrilock");
    for path in KEPT_BY_PURGE.into_iter().chain(DELETED_BY_PURGE) {
        report.check("a removal keeps it", exists(path), path);
    }
    guest::installed();
    let pools = sh("distrilock pool ls");
    report.check("a new installation knows the pool", pools.contains("rig1"), pools);

    follow("the package is purged", purge);
    for path in KEPT_BY_PURGE {
        report.check("a purge keeps it", exists(path), path);
    }
    for path in DELETED_BY_PURGE {
        report.check("a purge deletes it", !exists(path), path);
    }
    report.check("a purge keeps the user", has_user(), "");

    follow("the rest is deleted", rest);
    let left = sh("find /etc /usr /var/lib -path /var/lib/systemd -prune -o -name '*distrilock*' -print");
    report.check("no file is left", left.is_empty(), &left);
    report.check("the user and the group are gone", !has_user(), "");
}
