//! Several booted hosts, of both suites. The scenarios that use them run outside.

use std::env;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::thread;

use distrilock_testing::container::Container;

use crate::machine::{Groups, nspawn};
use crate::report::Report;

/// Where the hosts have a directory that they share with the scenario.
pub(crate) const WITNESS: &str = "/srv/witness";

/// A host, and its control groups, which are removed after it.
pub(crate) struct BootedHost {
    pub(crate) container: Container,
    pub(crate) name: &'static str,
    /// Where its journal is kept.
    journal: PathBuf,
    _groups: Groups,
}

impl Drop for BootedHost {
    fn drop(&mut self) {
        let units = ["--unit=distrilock*", "--unit=web.service", "--unit=job-*"];
        let (_, text) =
            self.container.run("journalctl", &[&["--no-pager", "-o", "short-monotonic"], &units[..]].concat());
        let _ = fs::write(&self.journal, text);
    }
}

/// Boots two hosts with the package and one lock directory. Also returns the other directory that
/// they share, at [`WITNESS`].
pub(crate) fn two_hosts(scenario: &str, report: &Report) -> ([BootedHost; 2], PathBuf) {
    let hosts = plain_hosts(["web1", "web2"], scenario, report);
    thread::scope(|scope| {
        for host in &hosts {
            scope.spawn(|| prepare(host));
        }
    });
    let (scratch, _) = scratch_and_trees();
    (hosts, scratch.join(scenario).join("witness"))
}

/// Boots hosts without distrilock, of each suite in turn.
pub(crate) fn plain_hosts<const N: usize>(
    names: [&'static str; N],
    scenario: &str,
    report: &Report,
) -> [BootedHost; N] {
    let (scratch, trees) = scratch_and_trees();
    let folder = scratch.join(scenario);
    for shared in ["locks", "witness"].map(|name| folder.join(name)) {
        fs::create_dir_all(&shared).expect("a fresh folder");
        fs::set_permissions(&shared, fs::Permissions::from_mode(0o1777)).expect("our own folder");
    }
    let mut trees = trees.iter().cycle();
    let mut hosts = names.map(|name| boot(name, trees.next().expect("there is one"), &scratch, &folder, report));
    for host in &mut hosts {
        host.container.wait_until_up();
        host.container.must(&format!("hostname {}", host.name));
    }
    hosts
}

/// How many suites this run uses.
pub(crate) fn suite_count() -> usize {
    let (_, trees) = scratch_and_trees();
    trees.len()
}

fn scratch_and_trees() -> (PathBuf, Vec<PathBuf>) {
    let mut arguments = env::args_os().skip(3).map(PathBuf::from);
    let scratch = arguments.next().expect("the host's side says where everything is");
    (scratch, arguments.collect())
}

fn boot(name: &'static str, tree: &Path, scratch: &Path, folder: &Path, report: &Report) -> BootedHost {
    let unique = format!("distrilock-{}-{name}", std::process::id());
    let groups = Groups::new(&unique);
    let mut command = nspawn(&groups, &[], tree, &unique, scratch);
    command.arg(format!("--bind={}:/srv/locks", folder.join("locks").display()));
    command.arg(format!("--bind={}:{WITNESS}", folder.join("witness").display()));
    let process = command.stdout(Stdio::null()).stderr(Stdio::inherit()).spawn().expect("sh is there");
    let journal = folder.join(name);
    report.show_if_failed(journal.clone());
    BootedHost { container: Container::new(process), name, journal, _groups: groups }
}

/// Installs the package, with the shared lock directory. The daemon's user has the same number on
/// both, as on hosts that share a directory.
fn prepare(host: &BootedHost) {
    host.container.must(
        "export DEBIAN_FRONTEND=noninteractive
         useradd --system --uid 600 --home-dir /var/lib/distrilock distrilock
         apt-get install -y -qq /lab/distrilock.deb
         echo 'DISTRILOCKD_OPTIONS=\"-d /srv/locks\"' >/etc/default/distrilock
         mkdir -p /etc/systemd/system/distrilock.service.d
         printf '[Service]\\nReadWritePaths=/srv/locks\\n' >/etc/systemd/system/distrilock.service.d/locks.conf
         systemctl daemon-reload",
    );
}
