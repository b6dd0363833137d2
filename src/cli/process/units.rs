//! Units of the service manager, as systemctl(1) shows, starts, stops and kills them.

use std::collections::BTreeMap;
use std::io;
use std::process::{Command, Stdio};

/// The properties that name what systemd stops along with a unit.
const STOPPED_WITH: &str = "BoundBy,RequiredBy,ConsistsOf";

/// A limit on the search, in case the manager is broken. No real lock has this many units. At the
/// limit, the search returns what it has found, without an error.
const UNITS_MAX: usize = 1000;

/// The units that are bound to this one, require it or are a part of it, directly or not. systemd
/// stops them when it stops this one.
///
/// # Errors
/// If the manager cannot be asked.
pub(crate) fn stopped_with(unit: &str) -> io::Result<Vec<String>> {
    let mut found: Vec<String> = Vec::new();
    let mut asked = vec![unit.to_owned()];
    // A breadth-first search: each round asks about the units that the previous one has found.
    while !asked.is_empty() && found.len() < UNITS_MAX {
        let text = output(Command::new("systemctl").args(["show", "--property", STOPPED_WITH, "--"]).args(&asked))?;
        let names =
            text.lines().filter_map(|line| line.split_once('=')).flat_map(|(_, names)| names.split_whitespace());
        asked.clear();
        for name in names.map(unquoted).filter(|name| name != unit) {
            if !found.contains(&name) {
                found.push(name.clone());
                asked.push(name);
            }
        }
    }
    Ok(found)
}

/// A unit's name as a list of `systemctl show` has it. One with an escape, as in `a\x2db.service`,
/// is in double quotes and has its backslashes doubled (`shell_maybe_quote` in systemd's
/// src/basic/escape.c). A name has no spaces or quotes of its own (systemd.unit(5)).
fn unquoted(word: &str) -> String {
    match word.strip_prefix('"').and_then(|word| word.strip_suffix('"')) {
        Some(name) => name.replace(r"\\", r"\"),
        None => word.to_owned(),
    }
}

/// Queues the start of the services that `unit` wants, and that wait for it and are bound to it, if
/// their start is not queued. Call this while `unit` is activating, when none of them can run.
///
/// A start also repeats the one-shot units that `unit` wants, so nothing is started without need.
///
/// # Errors
/// If the manager cannot be asked, or refuses a start. The other services are still tried.
pub(crate) fn restore_cancelled_starts(unit: &str) -> io::Result<()> {
    let lists = properties(unit, &["Wants", "BoundBy", "Before"])?;
    let bound = listed(&lists, "BoundBy");
    let later = listed(&lists, "Before");
    let mut result = Ok(());
    for service in listed(&lists, "Wants") {
        if bound.contains(&service) && later.contains(&service) {
            result = result.and(restore_start(&service));
        }
    }
    result
}

fn restore_start(service: &str) -> io::Result<()> {
    let facts = properties(service, &["Job", "BindsTo", "Conflicts", "ConflictedBy"])?;
    if facts.get("Job").is_some_and(|job| !job.is_empty()) {
        return Ok(());
    }
    // Somebody keeps the service off on purpose, by stopping another of its locks or by starting a
    // unit that excludes it.
    let rivals = [listed(&facts, "Conflicts"), listed(&facts, "ConflictedBy")].concat();
    let lacks_a_lock = states(&listed(&facts, "BindsTo"))?.iter().any(|unit| !unit.is_running);
    if lacks_a_lock || states(&rivals)?.iter().any(|unit| unit.is_running) {
        return Ok(());
    }
    output(Command::new("systemctl").args(["start", "--no-block", "--job-mode=fail", "--", service])).map(drop)
}

/// The units that one of these properties names.
fn listed(properties: &BTreeMap<String, String>, name: &str) -> Vec<String> {
    properties.get(name).into_iter().flat_map(|names| names.split_whitespace()).map(unquoted).collect()
}

/// Stops units, and waits until they have stopped. Units that are already stopped are left alone: a
/// job of systemd may be about to start them again, and stopping them would cancel it.
///
/// # Errors
/// If the manager cannot be asked, or could not stop them.
pub(crate) fn stop(units: &[String]) -> io::Result<()> {
    let running: Vec<String> = states(units)?.into_iter().filter(|unit| unit.is_running).map(|unit| unit.id).collect();
    if running.is_empty() {
        return Ok(());
    }
    output(Command::new("systemctl").args(["stop", "--"]).args(running)).map(drop)
}

/// Sends SIGKILL to every process of the units, whatever their settings say. That there is none is
/// no error.
///
/// # Errors
/// If that fails, and a process may be left.
pub(crate) fn kill(units: &[String]) -> io::Result<()> {
    let Err(error) = output(Command::new("systemctl").args(["kill", "--signal=KILL", "--"]).args(units)) else {
        return Ok(());
    };
    // It also fails for a unit that is not loaded any more, or that cannot have processes.
    let is_any_left = states(units)?.iter().any(|unit| unit.is_running || unit.has_processes);
    if is_any_left { Err(error) } else { Ok(()) }
}

struct UnitState {
    id: String,
    is_running: bool,
    /// systemd removes the control group of a stopped unit once it is empty.
    has_processes: bool,
}

/// The state of each unit. Fails if the answer leaves one out, which must not count as stopped.
fn states(units: &[String]) -> io::Result<Vec<UnitState>> {
    // Without a name, systemctl would show the manager itself.
    if units.is_empty() {
        return Ok(Vec::new());
    }
    let show = ["show", "--property=Id,ActiveState,ControlGroup", "--"];
    let text = output(Command::new("systemctl").args(show).args(units))?;
    let state = |unit: &str| {
        let value = |name: &str| unit.lines().find_map(|line| line.strip_prefix(name));
        Some(UnitState {
            id: value("Id=")?.to_owned(),
            is_running: !matches!(value("ActiveState="), Some("inactive" | "failed")),
            has_processes: value("ControlGroup=").is_some_and(|group| !group.is_empty()),
        })
    };
    let states: Vec<UnitState> = text.split("\n\n").filter_map(state).collect();
    if states.len() < units.len() {
        return Err(io::Error::other(format!("systemctl shows {} of {} units", states.len(), units.len())));
    }
    Ok(states)
}

/// Properties of a unit, by name. A unit that does not exist has the defaults.
///
/// # Errors
/// If the manager cannot be asked.
pub(crate) fn properties(unit: &str, names: &[&str]) -> io::Result<BTreeMap<String, String>> {
    let text = output(Command::new("systemctl").args(["show", "--property", &names.join(","), "--", unit]))?;
    let pairs = text.lines().filter_map(|line| line.split_once('='));
    Ok(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
}

/// Runs systemctl, and returns its output. There is no time limit, so every caller may block.
fn output(command: &mut Command) -> io::Result<String> {
    let output = command.env("LC_ALL", "C").stdin(Stdio::null()).output()?;
    if !output.status.success() {
        let said = String::from_utf8_lossy(&output.stderr);
        return Err(io::Error::other(format!("systemctl: {}", said.trim())));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
