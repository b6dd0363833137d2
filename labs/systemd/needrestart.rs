//! Upgrades on two hosts with the service of docs/guides/singleton.md, a job, and needrestart in
//! automatic mode. Each suite is upgraded once while it runs the service, and once while it waits.

use std::thread;

use distrilock_testing::container::Container;
use distrilock_testing::singleton::{HOLD, SERVICE, eventually_on, moves, set_up};
use distrilock_testing::{comes_true, eventually};

use crate::booted::{self, BootedHost};
use crate::report::Report;
use crate::singleton::{STOP_SECONDS, waits};

/// A job as a timer starts it.
const JOB: &str = "job-nightly.service";

/// A service under `elect`. That needrestart restarts it shows that needrestart has acted.
const ELECTED: &str = "job-elected.service";

/// What the maintainer scripts of a service's package do at an upgrade.
struct Scripts {
    preinst: &'static str,
    postinst: &'static str,
}

/// The commands that debhelper writes for a unit, and for a service that also has an init script.
const RESTARTS: [Scripts; 2] = [
    Scripts { preinst: "", postinst: "deb-systemd-invoke restart web.service" },
    Scripts { preinst: "", postinst: "invoke-rc.d web restart" },
];

/// Its commands with `--no-restart-after-upgrade`.
const STOPS: Scripts =
    Scripts { preinst: "deb-systemd-invoke stop web.service", postinst: "deb-systemd-invoke start web.service" };

const INIT_SCRIPT: &str = "#!/bin/sh
### BEGIN INIT INFO
# Provides: web
# Required-Start:
# Required-Stop:
# Default-Start: 2 3 4 5
# Default-Stop: 0 1 6
### END INIT INFO";

pub(crate) fn upgrades(report: &Report) {
    let (hosts, _) = booted::two_hosts("needrestart", report);
    let [a, b] = &hosts;
    prepare(a);
    eventually_on(&a.container);
    prepare(b);
    // If both hosts are of one suite, a second round would show nothing new.
    for (active, standby) in [(a, b), (b, a)].into_iter().take(booted::suite_count()) {
        eventually("the other host waits", || waits(&standby.container));
        thread::scope(|scope| {
            for host in [active, standby] {
                scope.spawn(|| our_package_and_libc(report, host));
            }
        });
        own_package(report, &active.container, &standby.container);
    }
}

fn prepare(host: &BootedHost) {
    let (name, host) = (host.name, &host.container);
    host.must(&format!(
        "set -e
         echo '{INIT_SCRIPT}' >/etc/init.d/web
         chmod +x /etc/init.d/web
         /usr/sbin/update-rc.d web defaults
         systemd-run -q --unit={JOB} --no-block --service-type=oneshot \
             distrilock run nightly-{name} -- sh -c 'touch /run/job; sleep infinity; true'
         systemd-run -q --unit={ELECTED} distrilock elect elected-{name} -- sleep infinity"
    ));
    eventually("the job runs", || host.path("/run/job").exists());
    set_up(host, STOP_SECONDS);
}

fn our_package_and_libc(report: &Report, host: &BootedHost) {
    let (name, host) = (host.name, &host.container);
    for package in ["/lab/next.deb", "/var/local/libc6_*.deb"] {
        let what = format!("{name}, {package}");
        let kept = || [HOLD, JOB].map(|unit| invocation(host, unit));
        let (kept_before, elected_before) = (kept(), invocation(host, ELECTED));
        let was_active = host.is_active(SERVICE);
        let said = install(report, host, &what, package);
        let restarts = said.split_once("Restarting services").map_or("", |(_, rest)| rest);
        let deferred = restarts.split_once("being deferred").map_or("", |(_, rest)| rest);
        report.check(&format!("{what}: needrestart acts"), invocation(host, ELECTED) != elected_before, restarts);
        report.check(&format!("{what}: the job and the lock's unit go on"), kept() == kept_before, "");
        report.check(&format!("{what}: both are named"), deferred.contains(HOLD) && deferred.contains(JOB), "");
        report.check(&format!("{what}: the service stays where it is"), host.is_active(SERVICE) == was_active, "");
    }
}

/// Upgrades the service's own package in each way. In the end, the service runs on `standby`.
fn own_package(report: &Report, active: &Container, standby: &Container) {
    for scripts in &RESTARTS {
        let what = scripts.postinst;
        upgrade_service(report, standby, scripts);
        report.check(&format!("{what}: the standby still waits"), waits(standby), "");
        let before = invocation(active, SERVICE);
        upgrade_service(report, active, scripts);
        let is_restarted = comes_true(|| active.is_active(SERVICE) && invocation(active, SERVICE) != before);
        report.check(&format!("{what}: the active host restarts the service"), is_restarted, "");
    }
    // The stop cancels the start that the standby has queued.
    upgrade_service(report, standby, &STOPS);
    let moved = moves(active, &[standby], || upgrade_service(report, active, &STOPS));
    report.check("an upgrade that stops the service moves it", moved.overlaps.is_empty(), moved.overlaps.join(" "));
}

fn upgrade_service(report: &Report, host: &Container, Scripts { preinst, postinst }: &Scripts) {
    host.must(&format!(
        "set -e
         mkdir -p /run/web/DEBIAN
         cd /run/web/DEBIAN
         printf '%s\\n' 'Package: web' 'Version: 1' 'Architecture: all' 'Maintainer: lab' 'Description: web' >control
         printf '%s\\n' '#!/bin/sh' '{preinst}' >preinst
         printf '%s\\n' '#!/bin/sh' '{postinst}' >postinst
         chmod +x preinst postinst
         dpkg-deb --build /run/web /run/web.deb"
    ));
    install(report, host, postinst, "/run/web.deb");
}

/// Installs a package, even if that version is there already. Returns the output of apt.
fn install(report: &Report, host: &Container, what: &str, package: &str) -> String {
    let line = format!(
        "export PATH=$PATH:/sbin:/bin DEBIAN_FRONTEND=noninteractive NEEDRESTART_MODE=a
         timeout -k 5 180 apt-get install -y -qq --reinstall {package} >/run/apt.log 2>&1"
    );
    // A file, since a command that hangs below apt would keep a pipe open.
    let (status, _) = host.run("sh", &["-c", &line]);
    let said = host.must("cat /run/apt.log");
    let is_done = status == Some(0) && said.contains("Setting up");
    report.check(&format!("{what}: apt ends"), is_done, if is_done { "" } else { &said });
    said
}

/// The identifier of a unit's current run.
fn invocation(host: &Container, unit: &str) -> String {
    host.must(&format!("systemctl show -P InvocationID {unit}"))
}
