//! Two booted hosts, one of each suite, with one lock directory and a service that must run on only
//! one of them, set up as docs/singleton.md says. The service moves for every reason, and a witness
//! on the host looks at its control groups.

use std::env;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::thread;

use serde_json::json;

use crate::machine::{Groups, nspawn};
use crate::report::Report;
use crate::support::container::Container;
use crate::support::singleton::{HOLD, SERVICE, eventually_on, moves, set_up};
use crate::support::{V1, eventually};

/// A host, and its control groups, which are removed after it.
struct BootedHost {
    container: Container,
    name: &'static str,
    /// Where its journal is kept.
    journal: PathBuf,
    _groups: Groups,
}

impl Drop for BootedHost {
    fn drop(&mut self) {
        let units = ["--unit=distrilock*", "--unit=web.service"];
        let (_, text) =
            self.container.run("journalctl", &[&["--no-pager", "-o", "short-monotonic"], &units[..]].concat());
        let _ = fs::write(&self.journal, text);
    }
}

/// The service is on one host; then its daemon is killed, the lock's unit is restarted and its
/// process killed, somebody takes the lock away, the service fails, and the host goes down.
pub(crate) fn two_hosts(report: &Report) {
    let arguments: Vec<PathBuf> = env::args_os().skip(3).map(PathBuf::from).collect();
    let [scratch, trees @ ..] = &arguments[..] else { panic!("the host's side says where everything is") };
    let shared = scratch.join("shared");
    fs::create_dir(&shared).expect("a fresh folder");
    fs::set_permissions(&shared, fs::Permissions::from_mode(0o1777)).expect("our own folder");
    let trees = [&trees[0], trees.last().expect("there is one")];
    let mut hosts = [("web1", trees[0]), ("web2", trees[1])].map(|(name, tree)| boot(name, tree, scratch, report));
    thread::scope(|scope| {
        for host in &mut hosts {
            scope.spawn(|| prepare(host));
        }
    });
    let [a, b] = &hosts;
    let (a, b) = (&a.container, &b.container);
    set_up(a, STOP_SECONDS);
    eventually_on(a);
    set_up(b, STOP_SECONDS);
    // A unit is also "activating" in the pause before its restart.
    let waits = |host: &Container| {
        let shown = host.must(&format!("systemctl show -p SubState -p StatusText {HOLD}"));
        shown.lines().any(|line| line == "SubState=start") && shown.contains("StatusText=waiting for web-leader")
    };
    let mut said = String::new();
    eventually("the other one waits, and says for whom", || {
        said = b.must(&format!("systemctl show -P StatusText {HOLD}"));
        waits(b) && said.contains("held by root@web1")
    });
    report.check("one host runs the service, the other one waits", !b.is_active(SERVICE), said.trim());

    let check_event = |what: &str, from: &Container, to: &Container, event: &dyn Fn()| {
        eventually("the next host waits", || waits(to));
        let moved = moves(from, &[to], event);
        report.check(&format!("{what}: never on both"), moved.overlaps.is_empty(), moved.overlaps.join(" "));
        report.figure(what, format!("back after {:.1?}, of which nowhere {:.1?}", moved.time, moved.gap));
    };
    let check = |what: &str, from: &Container, to: &Container, event: &str| {
        check_event(what, from, to, &|| drop(from.must(event)));
    };
    let process = || a.must(&format!("systemctl show -P MainPID {SERVICE}"));
    let before = process();
    a.must("systemctl restart distrilock.service && distrilock ping");
    report.check("a restart of the daemon does not move it", process() == before, before.trim());
    check("the daemon is killed", a, b, "touch /run/stubborn; systemctl kill -s KILL distrilock.service");
    check("the unit is restarted", b, a, &format!("systemctl restart --no-block {HOLD}"));
    check("its process is killed", a, b, &format!("systemctl kill -s KILL {HOLD}"));
    a.must("rm /run/stubborn");
    check_event("the lock is kicked", b, a, &|| kick(b));
    check("the service fails", a, b, "touch /run/broken");
    a.must("rm /run/broken");
    check("the host goes down", b, a, "systemctl poweroff");
}

/// Takes the lock away through the host's daemon.
fn kick(host: &Container) {
    let mut administrator = V1::connect(&format!("unix:{}", host.path("/run/distrilock/distrilock.sock").display()));
    let reply = administrator.request(json!({"op": "kick", "lock": "web-leader", "reason": "maintenance"}));
    assert_eq!(reply["ok"], true, "{reply}");
}

/// A short time to stop, for a short test.
const STOP_SECONDS: Option<u32> = Some(1);

fn boot(name: &'static str, tree: &Path, scratch: &Path, report: &Report) -> BootedHost {
    let unique = format!("distrilock-{}-{name}", std::process::id());
    let groups = Groups::new(&unique);
    let mut command = nspawn(&groups, &[], tree, &unique, scratch);
    command.arg(format!("--bind={}:/srv/locks", scratch.join("shared").display()));
    let process = command.stdout(Stdio::null()).stderr(Stdio::inherit()).spawn().expect("sh is there");
    let journal = scratch.join(name);
    report.show_if_failed(journal.clone());
    BootedHost { container: Container::new(process), name, journal, _groups: groups }
}

/// Installs the package, with the shared lock directory. The daemon's user has the same number on
/// both, as on hosts that share a directory.
fn prepare(host: &mut BootedHost) {
    host.container.wait_until_up();
    host.container.must(&format!("hostname {}", host.name));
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
