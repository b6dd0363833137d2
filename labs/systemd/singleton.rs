//! Two booted hosts, one of each suite, with one lock directory and a service that must run on only
//! one of them, set up as docs/guides/singleton.md says. The service moves for every reason, and a
//! witness on the host looks at its control groups.

use distrilock_testing::container::Container;
use distrilock_testing::singleton::{HOLD, SERVICE, eventually_on, moves, set_up};
use distrilock_testing::{V1, eventually};
use serde_json::json;

use crate::booted;
use crate::report::Report;

/// The service is on one host; then it is restarted, is stopped and ends, its daemon is killed, the
/// lock's unit is restarted and its process killed, somebody takes the lock away, the service
/// fails, a daemon is killed together with its keeper, and the host goes down.
pub(crate) fn two_hosts(report: &Report) {
    let (hosts, _) = booted::two_hosts("singleton", report);
    let [a, b] = &hosts;
    let (a, b) = (&a.container, &b.container);
    set_up(a, STOP_SECONDS);
    eventually_on(a);
    set_up(b, STOP_SECONDS);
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
    // Each host has another version of systemd.
    for (from, to) in [(a, b), (b, a)] {
        eventually("the next host waits", || waits(to));
        restarts_in_place(report, from);
        // This cancels the start that is queued there.
        to.must(&format!("systemctl stop {SERVICE}"));
        check("the service is stopped", from, to, &format!("systemctl stop {SERVICE}"));
    }
    for (from, to) in [(a, b), (b, a)] {
        check("the service ends cleanly", from, to, &format!("systemctl kill --kill-whom=main {SERVICE}"));
    }
    for (from, to) in [(a, b), (b, a)] {
        // The lock's unit stays active for as long as this other service needs to stop.
        from.must(&format!("systemd-run -q -p BindsTo={HOLD} -p After={HOLD} -p 'ExecStop=sleep 1' sleep infinity"));
        check("the lock's unit is stopped", from, to, &format!("systemctl stop {HOLD}"));
        await_yield(from);
        let state = from.must(&format!("systemctl show -P ActiveState {HOLD}"));
        report.check("it stays stopped", state.trim() == "inactive", state.trim());
        from.must(&format!("systemctl start --no-block {HOLD}"));
    }
    let process = || a.must(&format!("systemctl show -P MainPID {SERVICE}"));
    let before = process();
    a.must("systemctl restart distrilock.service && distrilock ping");
    report.check("a restart of the daemon does not move it", process() == before, before.trim());
    check(
        "the daemon is killed",
        a,
        b,
        "touch /run/stubborn; systemctl kill --kill-whom=main -s KILL distrilock.service",
    );
    check("the unit is restarted", b, a, &format!("systemctl restart --no-block {HOLD}"));
    check("its process is killed", a, b, &format!("systemctl kill -s KILL {HOLD}"));
    a.must("rm /run/stubborn");
    check_event("the lock is kicked", b, a, &|| kick(b));
    check("the service fails", a, b, "touch /run/broken");
    a.must("rm /run/broken");
    check("daemon and keeper are killed", b, a, "touch /run/stubborn; systemctl kill -s KILL distrilock.service");
    check("the host goes down", a, b, "systemctl poweroff");
}

/// Whether the host waits for the lock. Its unit is "activating" before a restart too.
pub(crate) fn waits(host: &Container) -> bool {
    let shown = host.must(&format!("systemctl show -p SubState -p StatusText {HOLD}"));
    shown.lines().any(|line| line == "SubState=start") && shown.contains("StatusText=waiting for web-leader")
}

/// The host keeps the lock over a restart of the service, by hand or by `Restart=`.
fn restarts_in_place(report: &Report, host: &Container) {
    const DROP_IN: &str = "/etc/systemd/system/web.service.d/restart.conf";
    let invocation = |unit: &str| host.must(&format!("systemctl show -P InvocationID {unit}"));
    host.must(&format!("printf '[Service]\\nRestart=always\\nRestartSec=1\\n' >{DROP_IN} && systemctl daemon-reload"));
    for verb in ["restart", "kill --kill-whom=main"] {
        let (hold, service) = (invocation(HOLD), invocation(SERVICE));
        host.must(&format!("systemctl {verb} {SERVICE}"));
        eventually("the service runs again", || invocation(SERVICE) != service && host.is_active(SERVICE));
        await_yield(host);
        let stays = host.is_active(SERVICE) && invocation(HOLD) == hold;
        report.check(&format!("systemctl {verb}: the service is restarted in place"), stays, "");
    }
    host.must(&format!("rm {DROP_IN} && systemctl daemon-reload"));
}

/// Waits until the units that pass the lock on have done whatever they are going to do.
fn await_yield(host: &Container) {
    eventually("nothing yields", || host.must("systemctl list-jobs --no-legend 'distrilock-yield*'").trim().is_empty());
}

/// Takes the lock away through the host's daemon.
fn kick(host: &Container) {
    let mut administrator = V1::connect(&format!("unix:{}", host.path("/run/distrilock/distrilock.sock").display()));
    let reply = administrator.request(json!({"op": "kick", "lock": "web-leader", "reason": "maintenance"}));
    assert_eq!(reply["ok"], true, "{reply}");
}

/// A short time to stop, for a short test.
pub(crate) const STOP_SECONDS: Option<u32> = Some(1);
