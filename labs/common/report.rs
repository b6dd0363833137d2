//! The results of a scenario, as lines that leave the machine: tab-separated, one for each check or
//! figure; and how they are read outside.

use std::any::Any;
use std::fmt::Display;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::Instant;

/// What has failed, to be shown again at the end: logs of many thousand lines get cut.
static FAILURES: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// Runs one scenario and returns its failures.
pub(crate) fn perform(name: &'static str, scenario: impl FnOnce(&Report)) -> u32 {
    let report = Report::new(name);
    report.play(scenario);
    report.end()
}

/// What a panic says.
pub(crate) fn reason(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().cloned();
    text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned())).unwrap_or_default()
}

/// The results of one scenario.
pub(crate) struct Report {
    scenario: &'static str,
    start: Instant,
    counts: Mutex<Counts>,
}

#[derive(Default)]
struct Counts {
    checks: u32,
    failures: u32,
    logs: Vec<PathBuf>,
}

impl Report {
    pub(crate) fn new(scenario: &'static str) -> Self {
        Self { scenario, start: Instant::now(), counts: Mutex::default() }
    }

    /// Runs the scenario. A panic is a failure.
    pub(crate) fn play(&self, scenario: impl FnOnce(&Self)) {
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| scenario(self))) {
            self.check("goes through", false, reason(panic.as_ref()));
        }
    }

    /// Records a condition that must hold, and whether it does.
    pub(crate) fn check(&self, what: &str, holds: bool, detail: impl Display) {
        let mut counts = self.counts.lock().expect("no report panics");
        counts.checks += 1;
        counts.failures += u32::from(!holds);
        self.line(if holds { "ok" } else { "FAILED" }, what, &detail);
    }

    /// Waits for a condition, and records whether it has come true. If not, the scenario ends.
    pub(crate) fn eventually(&self, what: &str, condition: impl FnMut() -> bool) {
        let has_come_true = distrilock_testing::comes_true(condition);
        self.check(what, has_come_true, "");
        assert!(has_come_true, "never came true: {what}");
    }

    /// Records a measurement, which can be neither right nor wrong.
    pub(crate) fn figure(&self, what: &str, detail: impl Display) {
        self.line("figure", what, &detail);
    }

    /// Records what the table of all kernels says in this column.
    pub(crate) fn cell(&self, column: &str, text: impl Display) {
        self.line("cell", column, &text);
    }

    fn line(&self, kind: &str, what: &str, detail: &dyn Display) {
        let detail = detail.to_string().replace(['\n', '\t'], " / ");
        println!("{kind}\t{}\t{what}\t{detail}\t{:.1}", self.scenario, self.start.elapsed().as_secs_f64());
    }

    /// Adds a daemon's log, which is shown if the scenario fails.
    pub(crate) fn show_if_failed(&self, log: PathBuf) {
        self.counts.lock().expect("no report panics").logs.push(log);
    }

    /// The failures, preceded by the daemons' logs if there are any.
    pub(crate) fn end(&self) -> u32 {
        let counts = self.counts.lock().expect("no report panics");
        if counts.failures > 0 {
            for log in &counts.logs {
                let text = std::fs::read(log).unwrap_or_default();
                for line in String::from_utf8_lossy(&text).lines() {
                    println!("log\t{}\t{}\t{line}\t", self.scenario, log.display());
                }
            }
        }
        self.line("done", &counts.checks.to_string(), &format!("{} failed", counts.failures));
        counts.failures
    }
}

/// The meaning of a line that has been shown.
pub(crate) enum Read<'a> {
    Passed,
    Failed,
    /// The end of a scenario. A scenario that checks nothing counts as missing.
    Done {
        scenario: &'a str,
        checks: bool,
    },
    Cell {
        column: &'a str,
        text: &'a str,
    },
    /// A figure, or a daemon's log.
    Other,
    /// Not a line of a report.
    Foreign,
}

/// Reads a line and shows it as one of this machine, unless it does not belong to a report.
pub(crate) fn read<'a>(machine: &dyn Display, line: &'a str) -> Read<'a> {
    let parts: Vec<&str> = line.split('\t').collect();
    let [kind, scenario, what, detail, seconds] = parts[..] else { return Read::Foreign };
    if kind == "done" {
        println!("{machine} done     {scenario}: {what} checks, {detail}, {seconds} s");
        return Read::Done { scenario, checks: what != "0" };
    }
    let shown = format!("{machine} {kind:<8} {scenario}: {what}: {detail}");
    if kind == "FAILED" {
        show_failure(shown);
        return Read::Failed;
    }
    println!("{shown}");
    match kind {
        "ok" => Read::Passed,
        "cell" => Read::Cell { column: what, text: detail },
        _ => Read::Other,
    }
}

/// Shows a table of cells, each given as (machine, column, text).
pub(crate) fn show_table(machines: &[impl Display], cells: &[(String, String, String)]) {
    let mut columns: Vec<&str> = Vec::new();
    for (_, column, _) in cells {
        if !columns.contains(&column.as_str()) {
            columns.push(column);
        }
    }
    println!("\n| hosts | {} |\n|{}", columns.join(" | "), "---|".repeat(columns.len() + 1));
    for machine in machines.iter().map(ToString::to_string) {
        let text = |column: &&str| {
            let its = cells.iter().filter(|(one, other, _)| *one == machine && other == column);
            let mut texts: Vec<&str> = its.map(|(_, _, text)| text.as_str()).collect();
            texts.dedup();
            if texts.is_empty() { "no result".to_owned() } else { texts.join("; ") }
        };
        println!("| {machine} | {} |", columns.iter().map(text).collect::<Vec<_>>().join(" | "));
    }
    println!();
}

/// Shows a line about a failure, now and at the end.
pub(crate) fn show_failure(line: String) {
    println!("{line}");
    FAILURES.lock().expect("no report panics").push(line);
}

/// Shows all failures once more.
pub(crate) fn repeat_failures() {
    FAILURES.lock().expect("no report panics").iter().for_each(|line| println!("{line}"));
}
