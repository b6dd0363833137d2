//! The host's side: boots one machine for each kernel and version of NFS, and shows the results.

use std::collections::HashSet;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Instant;

use tempfile::TempDir;

use crate::emulated::{connected, images, last_lines, payload, qemu, switch_off, switch_on};
use crate::machine::{Machine, SUITES, Suite, Version, on};
use crate::report::{self, Read};
use crate::scenarios::{MATRIX, chosen};
use crate::{campaign, three_hosts};

/// Machines at the same time; each mostly waits for leases to expire.
const MACHINES_MAX: usize = 2;

/// The machines; the slowest come first.
const MACHINES: &[Machine] = &[
    on(Suite::Bookworm, Version::V42),
    on(Suite::Trixie, Version::V42),
    on(Suite::Bookworm, Version::V40),
    on(Suite::Trixie, Version::V41),
];

fn matrix() -> Vec<Machine> {
    let alike = SUITES.into_iter().flat_map(|suite| [Version::V40, Version::V42].map(|version| on(suite, version)));
    let mixed = |server: Suite, suite: Suite| Machine { suite, server, version: Version::V42 };
    // 4.1 has the same sessions and locks as 4.2.
    let others = [
        on(Suite::Trixie, Version::V41),
        mixed(Suite::Backports, Suite::Bookworm),
        mixed(Suite::Bookworm, Suite::Backports),
    ];
    alike.chain(others).collect()
}

/// The machines' results.
#[derive(Default)]
struct Tally {
    passed: u32,
    failed: u32,
    /// What the matrix shows, as (machine, column, text).
    cells: Vec<(String, String, String)>,
}

/// Runs the scenarios selected by words; returns whether everything holds.
pub(crate) fn run(words: &[String]) -> bool {
    let start = Instant::now();
    let wants = |machine: &&Machine| !chosen(**machine, words).is_empty();
    let all = if words.iter().any(|word| word == MATRIX) { matrix() } else { MACHINES.to_vec() };
    let machines: Vec<Machine> = all.iter().filter(wants).copied().collect();
    let needed = |suite: &Suite| machines.iter().any(|machine| [machine.suite, machine.server].contains(suite));
    let suites: Vec<Suite> = SUITES.into_iter().filter(needed).collect();
    let built = images(&suites.iter().map(Suite::to_string).collect::<Vec<_>>());
    let images: Vec<(Suite, PathBuf)> = suites.into_iter().zip(built).collect();
    let scratch = TempDir::with_prefix_in("nfs-", env!("CARGO_TARGET_TMPDIR")).expect("a place for disks");
    let plays = |name: &str| machines.iter().flat_map(|machine| chosen(*machine, words)).any(|one| one.name == name);
    payload(scratch.path(), |folder| {
        if plays(campaign::NAME) {
            campaign::add_programs(folder);
        }
        if plays(three_hosts::NAME) {
            three_hosts::add_package(folder);
        }
    });
    let tally = Mutex::new(Tally::default());
    let next = AtomicUsize::new(0);
    thread::scope(|scope| {
        for _ in 0..MACHINES_MAX.min(machines.len()) {
            scope.spawn(|| {
                while let Some(machine) = machines.get(next.fetch_add(1, Ordering::Relaxed)) {
                    boot(*machine, words, &images, scratch.path(), &tally);
                }
            });
        }
    });
    let Tally { passed, failed, cells } = tally.into_inner().expect("no machine panics");
    if words.iter().any(|word| word == MATRIX) {
        report::show_table(&machines, &cells);
    }
    report::repeat_failures();
    println!("NFS lab: {passed} checks passed, {failed} failed, {:.0} s", start.elapsed().as_secs_f64());
    passed > 0 && failed == 0
}

/// Boots one machine and waits until it ends; if it has no server, another one with that runs
/// meanwhile.
fn boot(machine: Machine, words: &[String], images: &[(Suite, PathBuf)], scratch: &Path, tally: &Mutex<Tally>) {
    let name = machine.to_string().replace(' ', "-");
    let Machine { suite, server, version } = machine;
    let image = |wanted: Suite| &images.iter().find(|(suite, _)| *suite == wanted).expect("it was built").1;
    // Commas separate the words, so a list within one has plus signs.
    let joined = words.iter().map(|word| word.replace(',', "+")).collect::<Vec<_>>().join(",");
    let settings = format!("lab.suite={suite} lab.server={server} lab.version={version} lab.words={joined}");
    let mut other = None;
    let mut cable = Vec::new();
    if server != suite {
        let [one, two] = ["server", "hosts"].map(|end| scratch.join(format!("{name}-{end}")));
        let console = scratch.join(format!("server-{name}"));
        let mut command = qemu(image(server), scratch, &format!("{settings} lab.part=server"), &console);
        command.args(connected(&one, &two, 1)).args(["-serial", "null", "-action", "reboot=reset"]);
        other = Some(switch_on(command.stdout(Stdio::null()), &console));
        cable = connected(&two, &one, 2);
    }
    let console = scratch.join(format!("console-{name}"));
    let mut missing: HashSet<&str> = chosen(machine, words).iter().map(|scenario| scenario.name).collect();
    let mut command = qemu(image(suite), scratch, &settings, &console);
    command.args(&cable).args(["-chardev", "stdio,id=out,signal=off", "-serial", "chardev:out"]);
    let mut child = switch_on(command.stdout(Stdio::piped()), &console);
    let output = BufReader::new(child.stdout.take().expect("it is a pipe"));
    let mut ended = false;
    for line in output.split(b'\n').map_while(Result::ok) {
        let line = String::from_utf8_lossy(&line).into_owned();
        ended |= line.starts_with("LAB-END");
        show(machine, line.trim_end(), &mut missing, tally);
    }
    let _ = child.wait();
    if let Some(mut server) = other {
        switch_off(&mut server);
    }
    if !ended || !missing.is_empty() {
        tally.lock().expect("no machine panics").failed += 1;
        report::show_failure(format!("{machine} FAILED   the machine ended before {missing:?}"));
        for line in last_lines(&console) {
            println!("{machine} console  {line}");
        }
    }
}

/// Shows a line and counts it.
fn show(machine: Machine, line: &str, missing: &mut HashSet<&str>, tally: &Mutex<Tally>) {
    let mut tally = tally.lock().expect("no machine panics");
    match report::read(&machine, line) {
        Read::Passed => tally.passed += 1,
        Read::Failed => tally.failed += 1,
        Read::Cell { column, text } => tally.cells.push((machine.to_string(), column.to_owned(), text.to_owned())),
        Read::Done { scenario, checks: true } => {
            missing.remove(scenario);
        }
        Read::Foreign if !line.is_empty() => println!("{machine} says     {line}"),
        Read::Done { .. } | Read::Other | Read::Foreign => {}
    }
}
