//! `distrilock doctor --unit`: whether a service that is bound to a lock starts where the lock is
//! held, and stops in time where it is lost.
//!
//! Three units take part: the service, the lock's unit `distrilock-hold@NAME.service`, and the
//! timer that starts the latter. Each `check_*` function makes one finding about them.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::io;
use std::os::unix::ffi::OsStringExt;
use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::{CommandFactory, Parser};

use jiff::{Span, SpanRelativeTo};

use crate::base::timeout_scale::stretched;
use crate::cli::lock::stop_time;
use crate::cli::options::{CommandLine, Verb, with_pool_as_name};
use crate::cli::process::units::properties;
use crate::doctor::Finding;

const HOLD_PREFIX: &str = "distrilock-hold@";

/// How long to wait for a lock's unit that is about to start: its timer needs a second.
const START_TIME_MAX: Duration = Duration::from_secs(3);

const ASK_INTERVAL: Duration = Duration::from_millis(100);

type Properties = BTreeMap<String, String>;

struct LockUnit {
    /// The properties of `distrilock-hold@NAME.service`.
    hold: Properties,
    timer: Properties,
    kill_after: KillAfter,
}

/// What the process of a lock's unit shows of the time after which it kills services.
#[derive(Clone, Copy, PartialEq, Eq)]
enum KillAfter {
    /// The process does not take the lock from a daemon that allows less.
    Given(Duration),
    /// The daemon's times may shorten it (see [`stop_time::declare`]).
    Default,
    /// There is no process of `hold` whose command line could be read.
    Unseen,
}

/// Examines a service and the unit of its lock.
///
/// # Errors
/// If systemd cannot be asked.
pub(super) fn examine(service: &str) -> io::Result<Vec<Finding>> {
    let service = if service.contains('.') { service.to_owned() } else { format!("{service}.service") };
    let names = ["LoadState", "BindsTo", "After", "WantedBy", "TimeoutStopUSec", "KillMode"];
    let unit = properties(&service, &names)?;
    let words = |name: &str| list(&unit, name);
    let bound: Vec<&str> = words("BindsTo").into_iter().filter(|name| name.starts_with(HOLD_PREFIX)).collect();
    let mut findings = vec![check_binding(&service, &unit, &bound)];
    for lock in bound {
        let timer = lock.replace(".service", ".timer");
        let lock_unit = query_lock_unit(lock, &timer)?;
        findings.extend([
            check_order(&service, lock, &words("After")),
            check_start(&service, lock, &words("WantedBy")),
            check_boot(&timer, &lock_unit.timer),
            check_lock_state(lock, &lock_unit),
            check_stop_time(&service, lock, &unit, lock_unit.kill_after),
            check_kill_mode(&service, value(&unit, "KillMode")),
        ]);
    }
    Ok(findings)
}

/// Asks about a lock's unit and its timer. Right after `systemctl enable --now` of the timer, the
/// unit has no process yet whose command line could be read, so this waits for one.
fn query_lock_unit(lock: &str, timer: &str) -> io::Result<LockUnit> {
    let begun = Instant::now();
    // Whether the timer was ever seen counting down. It stays set after the timer has fired.
    let mut is_due = false;
    loop {
        // Ask for the timer first: if it has just fired, the second answer shows the started unit.
        let timer_state = properties(timer, &["UnitFileState", "SubState"])?;
        let hold = properties(lock, &["ActiveState", "StatusText", "MainPID"])?;
        is_due |= value(&timer_state, "SubState") == "waiting";
        let kill_after = kill_after(value(&hold, "MainPID"));
        let starts = is_due || value(&hold, "ActiveState") == "activating";
        if kill_after != KillAfter::Unseen || !starts || begun.elapsed() >= stretched(START_TIME_MAX) {
            return Ok(LockUnit { hold, timer: timer_state, kill_after });
        }
        sleep(ASK_INTERVAL);
    }
}

fn value<'a>(properties: &'a Properties, name: &str) -> &'a str {
    properties.get(name).map_or("", String::as_str)
}

fn list<'a>(properties: &'a Properties, name: &str) -> Vec<&'a str> {
    value(properties, name).split_whitespace().collect()
}

fn check_binding(service: &str, unit: &Properties, bound: &[&str]) -> Finding {
    const WHY: &str = "a service that is not bound to a lock runs on every host";
    if value(unit, "LoadState") != "loaded" {
        let found = format!("{service} is {}", value(unit, "LoadState"));
        return Finding::wrong("service", WHY, found, "check the name, and run systemctl daemon-reload");
    }
    match bound {
        [] => {
            let remedy = "add the unit of its lock to [Unit], as in BindsTo=distrilock-hold@nightly.service; \
                          docs/guides/singleton.md shows the whole";
            Finding::wrong("service", WHY, format!("{service} is bound to no lock"), remedy)
        }
        bound => Finding::ok("service", WHY, format!("{service} is bound to {}", bound.join(", "))),
    }
}

fn check_order(service: &str, lock: &str, after: &[&str]) -> Finding {
    const WHY: &str =
        "without an order, the service starts before the lock is held, and the lock is released before it has stopped";
    if after.contains(&lock) {
        return Finding::ok("order", WHY, format!("it runs only while {lock} is active"));
    }
    Finding::wrong("order", WHY, format!("{service} is not ordered"), format!("add After={lock} to [Unit]"))
}

fn check_start(service: &str, lock: &str, wanted_by: &[&str]) -> Finding {
    const WHY: &str = "when this host gets the lock, the service has to start by itself";
    if !wanted_by.contains(&lock) {
        let remedy = format!("add Wants={service} to [Unit] in a drop-in of {lock}, and run systemctl daemon-reload");
        return Finding::warning("start", WHY, format!("{lock} does not start {service}"), remedy);
    }
    if let Some(target) = wanted_by.iter().find(|name| name.ends_with(".target")) {
        let found = format!("{target} wants {service} as well, and is reached only on the host that has the lock");
        return Finding::warning("start", WHY, found, format!("run systemctl disable {service}, and check again"));
    }
    Finding::ok("start", WHY, "by the lock")
}

fn check_boot(timer: &str, timer_state: &Properties) -> Finding {
    const WHY: &str = "a host that does not wait for the lock cannot take over";
    if value(timer_state, "UnitFileState") == "enabled" {
        return Finding::ok("boot", WHY, "this host waits for the lock after it has booted");
    }
    let remedy = format!("run systemctl enable --now {timer}");
    Finding::warning("boot", WHY, "this host does not wait for the lock after it has booted", remedy)
}

fn check_lock_state(lock: &str, unit: &LockUnit) -> Finding {
    const WHY: &str = "the lock is waited for or held only while its unit runs";
    let state = value(&unit.hold, "ActiveState");
    let text = value(&unit.hold, "StatusText");
    let is_about_to_start = value(&unit.timer, "SubState") == "waiting";
    let found = if text.is_empty() { format!("{lock} is {state}") } else { format!("{lock} is {state}: {text}") };
    match state {
        "active" | "activating" => Finding::ok("lock", WHY, found),
        _ if is_about_to_start => Finding::ok("lock", WHY, format!("{lock} starts in a moment")),
        _ => Finding::warning("lock", WHY, found, format!("run systemctl start --no-block {lock}")),
    }
}

/// Reads the command line of the process that holds the lock or waits for it. Without one, systemd
/// reports the pid 0.
fn kill_after(pid: &str) -> KillAfter {
    let Ok(line) = fs::read(format!("/proc/{pid}/cmdline")) else { return KillAfter::Unseen };
    let words = line.split(|byte| *byte == 0).filter(|word| !word.is_empty());
    let words = words.map(|word| OsString::from_vec(word.to_owned()));
    let parsed = CommandLine::try_parse_from(with_pool_as_name(words.collect(), CommandLine::command));
    match parsed.map(|line| line.verb) {
        Ok(Verb::Hold(options)) => options.kill_after.map_or(KillAfter::Default, KillAfter::Given),
        _ => KillAfter::Unseen,
    }
}

fn check_stop_time(service: &str, lock: &str, unit: &Properties, seen: KillAfter) -> Finding {
    const WHY: &str = "when the lock is lost, whatever of the service has not ended by itself is killed";
    let kill_after = match seen {
        KillAfter::Given(time) => time,
        KillAfter::Default | KillAfter::Unseen => stop_time::kill_after(None, None),
    };
    let timeout = value(unit, "TimeoutStopUSec");
    let time = format!("{} s", kill_after.as_secs_f64());
    let name = lock.trim_start_matches(HOLD_PREFIX).trim_end_matches(".service");
    if time_span(timeout).is_some_and(|timeout| timeout <= kill_after) {
        let doubt = match seen {
            KillAfter::Given(_) => return Finding::ok("time to stop", WHY, format!("{timeout}, of {time}")),
            KillAfter::Default => "unless the daemon's times or a file server's lease allow less",
            KillAfter::Unseen => "unless the options of the lock's unit or the daemon's times allow less",
        };
        let remedy = format!(
            "to be certain, put --kill-after {} into DISTRILOCK_HOLD_OPTIONS= of /etc/default/distrilock-hold-{name}, \
             and check again when {lock} has started with that; it then refuses a daemon that allows less",
            kill_after.as_secs_f64()
        );
        return Finding::unknown("time to stop", WHY, format!("{timeout}, of {time}, {doubt}"), remedy);
    }
    let remedy = format!(
        "set TimeoutStopSec={}s in [Service] if that is enough; otherwise raise --kill-after on all hosts, in \
         DISTRILOCK_HOLD_OPTIONS= of /etc/default/distrilock-hold-{name}",
        kill_after.as_secs_f64()
    );
    Finding::warning("time to stop", WHY, format!("{service} may take {timeout}, but has {time}"), remedy)
}

fn check_kill_mode(service: &str, kill_mode: &str) -> Finding {
    const WHY: &str = "processes that outlive the service would run beside those of the next host";
    if ["control-group", "mixed"].contains(&kill_mode) {
        return Finding::ok("processes", WHY, "all of them end with the service");
    }
    let found = format!("KillMode={kill_mode}: what {service} leaves behind is killed when the lock moves");
    Finding::warning("processes", WHY, found, "remove KillMode= from [Service]")
}

/// A time as systemctl(1) shows it: `1min 30s`. `None` means months, or without end.
fn time_span(text: &str) -> Option<Duration> {
    let span: Span = text.parse().ok()?;
    span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The times that systemctl shows for common settings, and for none.
    #[test]
    fn times_are_read_as_systemctl_shows_them() {
        for (text, ms) in
            [("5s", 5000), ("1min 30s", 90_000), ("2h 500ms", 7_200_500), ("1.500000s", 1500), ("1w 1d", 691_200_000)]
        {
            assert_eq!(time_span(text), Some(Duration::from_millis(ms)), "{text}");
        }
        assert_eq!(time_span("infinity"), None);
    }
}
