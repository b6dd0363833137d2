//! A row of the table, and how it is checked.
//!
//! Each row has its own daemon and working directory. Its lines run in bash, with:
//!
//! - `distrilock` and `distrilockd` in `PATH`, and the daemon's Unix socket in `DISTRILOCK_SERVER`;
//! - the daemon's lock directory in `LOCKS`, and its other addresses in `TCP` and `HTTP`;
//! - `./job`, also in `PATH`, which records that it ran;
//! - `holding ARGS`, which starts `distrilock run ARGS CMD` and returns once CMD runs. The lock is
//!   held until the row ends;
//! - `eventually CMD`, which waits until CMD succeeds.

use std::path::Path;
use std::process::{Command, Stdio};
use std::{env, fs};

use distrilock_testing::{DISTRILOCK, Daemon, Ended, Running, write_program};
use tempfile::TempDir;

const FUNCTIONS: &str = r#"
eventually() { until "$@"; do sleep 0.01; done; }
holding() { read -r _ < <(exec distrilock run "$@" sh -c 'echo; exec sleep 600'); }
"#;

/// A command line and its expected outcome. By default it exits with status 0, prints nothing on
/// stderr, and does not run the job.
#[derive(Default)]
pub(super) struct Row {
    setup: Vec<String>,
    line: String,
    is_advice: bool,
    status: i32,
    stderr: Vec<String>,
    stdout: Vec<String>,
    absent: Vec<String>,
    runs_job: bool,
    next: Vec<Self>,
}

/// A line as a user types it.
pub(super) fn typed(line: &str) -> Row {
    Row { line: line.to_owned(), ..Row::default() }
}

/// The command that the previous line recommended: its output from the last occurrence of
/// `beginning` to the next semicolon or the end of the line.
pub(super) fn advice(beginning: &str) -> Row {
    Row { is_advice: true, ..typed(beginning) }
}

impl Row {
    /// Runs these shell lines first, in a shell of their own. They must succeed.
    pub(super) fn given(mut self, lines: &str) -> Self {
        self.setup.push(lines.to_owned());
        self
    }

    pub(super) fn status(mut self, status: i32) -> Self {
        self.status = status;
        self
    }

    /// Expects this text on stderr.
    pub(super) fn says(mut self, text: &str) -> Self {
        self.stderr.push(text.to_owned());
        self
    }

    /// Expects this text on stdout.
    pub(super) fn prints(mut self, text: &str) -> Self {
        self.stdout.push(text.to_owned());
        self
    }

    /// Expects this text on neither stream.
    pub(super) fn never(mut self, text: &str) -> Self {
        self.absent.push(text.to_owned());
        self
    }

    pub(super) fn runs_job(mut self) -> Self {
        self.runs_job = true;
        self
    }

    /// Continues with another line, at the same daemon.
    pub(super) fn then(mut self, next: Self) -> Self {
        self.next.push(next);
        self
    }

    /// How the outcome differs from the expected one.
    fn mismatches(&self, ended: &Ended, job_ran: bool) -> Vec<String> {
        let mut found = Vec::new();
        if ended.code() != self.status {
            found.push(format!("the status is {}, not {}", ended.code(), self.status));
        }
        if job_ran != self.runs_job {
            found.push(if job_ran { "the job ran" } else { "the job did not run" }.to_owned());
        }
        if self.stderr.is_empty() && !ended.err.is_empty() {
            found.push("stderr is not empty".to_owned());
        }
        for (stream, output, expected) in [("stderr", &ended.err, &self.stderr), ("stdout", &ended.out, &self.stdout)] {
            let missing = expected.iter().filter(|text| !output.contains(*text));
            found.extend(missing.map(|text| format!("{stream} lacks {text:?}")));
            let unwanted = self.absent.iter().filter(|text| output.contains(*text));
            found.extend(unwanted.map(|text| format!("{stream} has {text:?}")));
        }
        found
    }
}

/// Checks all rows, and reports every one that fails.
#[track_caller]
pub(super) fn check(rows: impl IntoIterator<Item = Row>) {
    let failures: Vec<String> = rows.into_iter().filter_map(|row| Fixture::new().check(&row, "").err()).collect();
    assert!(failures.is_empty(), "{} rows fail:\n\n{}", failures.len(), failures.join("\n"));
}

/// The processes and files of one row.
struct Fixture {
    /// Dropping a shell kills what it left in the background.
    shells: Vec<Running>,
    daemon: Daemon,
    directory: TempDir,
}

impl Fixture {
    fn new() -> Self {
        let directory = TempDir::new().expect("a folder");
        write_program(&directory.path().join("job"), "#!/bin/sh\n: >\"$HOME/ran\"\n");
        let socket = format!("unix:{}/socket", directory.path().display());
        let daemon = Daemon::setup().tcp(&socket).tcp("127.0.0.1:0").ws("127.0.0.1:0").start();
        Self { shells: Vec::new(), daemon, directory }
    }

    /// Returns the output of the row's last line, or a description of the failure.
    fn check(&mut self, row: &Row, previous_output: &str) -> Result<String, String> {
        for lines in &row.setup {
            let ended = self.shell(&format!("set -e\n{lines}"));
            if ended.code() != 0 {
                return Err(format!("$ {lines}\n{}=> the set-up for `{}` failed\n", ended.err, row.line));
            }
        }
        let line = if row.is_advice { advised(previous_output, &row.line)? } else { &row.line };
        let marker = self.directory.path().join("ran");
        let _ = fs::remove_file(&marker);
        let ended = self.shell(line);
        let output = format!("{}{}", ended.out, ended.err);
        let transcript = format!("$ {line}\n{output}");
        let mismatches = row.mismatches(&ended, marker.exists());
        if !mismatches.is_empty() {
            return Err(format!("{transcript}=> {}\n", mismatches.join("; ")));
        }
        let last = row.next.iter().try_fold(output, |output, next| self.check(next, &output));
        last.map_err(|failure| transcript + &failure)
    }

    fn shell(&mut self, lines: &str) -> Ended {
        let (home, programs) = (self.directory.path(), Path::new(DISTRILOCK).parent().expect("it is in a folder"));
        let tcp = self
            .daemon
            .addresses("tcp")
            .into_iter()
            .find(|address| address.starts_with("127."))
            .expect("it listens there");
        let mut bash = Command::new("bash");
        bash.arg("-c").arg(format!("{FUNCTIONS}{lines}")).current_dir(home).stdin(Stdio::null()).env_clear();
        bash.env("PATH", format!("{}:{}:{}", programs.display(), home.display(), env::var("PATH").expect("it is set")));
        bash.envs([("HOME", home), ("XDG_RUNTIME_DIR", home), ("LOCKS", self.daemon.directory())]);
        bash.env("DISTRILOCK_SERVER", format!("unix:{}/socket", home.display()));
        bash.env("TCP", tcp).env("HTTP", self.daemon.ws());
        let mut running = Running::start(bash);
        let ended = running.end();
        self.shells.push(running);
        ended
    }
}

fn advised<'a>(output: &'a str, beginning: &str) -> Result<&'a str, String> {
    let start = output.rfind(beginning).ok_or_else(|| format!("=> it does not recommend `{beginning}`\n"))?;
    Ok(output[start..].split([';', '\n']).next().expect("a split has a first part"))
}

/// Each kind of expectation can fail.
#[test]
fn wrong_outcomes_are_reported() {
    let mut fixture = Fixture::new();
    for (row, failure) in [
        (typed("true").status(1), "the status is 0, not 1"),
        (typed("./job"), "the job ran"),
        (typed("true").runs_job(), "the job did not run"),
        (typed("echo a >&2"), "stderr is not empty"),
        (typed("echo a").says("a"), "stderr lacks"),
        (typed("true").prints("a"), "stdout lacks"),
        (typed("echo a").never("a"), "stdout has"),
        (typed("true").given("false; true"), "the set-up"),
        (typed("true").then(advice("exit")), "does not recommend"),
        (typed("echo 'try: exit 3; or not'").then(advice("exit")), "the status is 3"),
    ] {
        let reported = fixture.check(&row, "").unwrap_err();
        assert!(reported.contains(failure), "{reported}");
    }
}
