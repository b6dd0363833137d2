//! The command, `distrilock`, as a child process, and the process table: the descendants of the
//! command carry a mark in their environment, wherever they have gone.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::os::fd::OwnedFd;
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;

use crate::programs::to_start;
use crate::{REAL_TIME, STRETCH, TIMEOUT, default_for_children, eventually, stretch_time_limits};

/// The binary that is tested.
pub const DISTRILOCK: &str = concat!(env!("PROGRAMS"), "/distrilock");

const MARK: &str = "DISTRILOCK_TEST_MARK";

/// The processes that carry one mark.
pub struct Tree {
    mark: String,
}

impl Tree {
    fn new() -> Self {
        static NUMBER: AtomicU32 = AtomicU32::new(0);
        Self { mark: format!("{}-{}", std::process::id(), NUMBER.fetch_add(1, Ordering::Relaxed)) }
    }

    /// The living ones, with their command lines.
    pub fn processes(&self) -> Vec<(Pid, String)> {
        let entries = fs::read_dir("/proc").expect("there is a /proc");
        let numbers = entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse::<i32>().ok());
        let mut processes = Vec::new();
        for pid in numbers {
            if let Some(line) = self.command_line(pid) {
                processes.push((Pid::from_raw(pid), line));
            }
        }
        processes
    }

    /// The command line of a living process that carries the mark.
    fn command_line(&self, pid: i32) -> Option<String> {
        // A process can exit or exec between the two reads. Its command line is then empty, and
        // says nothing about what it is, so both reads are repeated.
        while self.carries(pid) {
            let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            if !line.is_empty() {
                return Some(String::from_utf8_lossy(&line).replace('\0', " ").trim_end().to_owned());
            }
        }
        None
    }

    /// A zombie no longer has an environment.
    fn carries(&self, pid: i32) -> bool {
        let Ok(file) = File::open(format!("/proc/{pid}/environ")) else { return false };
        let marked = format!("{MARK}={}\0", self.mark);
        // Each command of each test looks at all processes. `read_until` is fast even in an
        // unoptimized build, where a loop over the bytes is not.
        let mut environment = BufReader::new(file);
        let mut variable = Vec::new();
        while environment.read_until(0, &mut variable).is_ok_and(|length| length > 0) {
            if variable == marked.as_bytes() {
                return true;
            }
            variable.clear();
        }
        false
    }

    /// The process whose command line begins like this. (Later words of our own processes' command
    /// lines are those of CMD.)
    pub fn find(&self, beginning: &str) -> Option<Pid> {
        self.processes().into_iter().find(|(_, line)| line.starts_with(beginning)).map(|(pid, _)| pid)
    }

    /// Waits for such a process.
    #[track_caller]
    pub fn waits_for(&self, beginning: &str) -> Pid {
        let mut found = None;
        eventually(&format!("{beginning} runs"), || {
            found = self.find(beginning);
            found.is_some()
        });
        found.expect("it was found")
    }

    /// The process that holds the lock.
    #[track_caller]
    pub fn guard(&self) -> Pid {
        self.waits_for("lock-guard run:guard ")
    }

    /// No process with the mark is left now.
    #[track_caller]
    pub fn assert_gone(&self) {
        let left = self.processes();
        assert!(left.is_empty(), "processes are left: {left:?}");
    }

    /// No process is left other than our own.
    #[track_caller]
    pub fn assert_commands_gone(&self) {
        let left: Vec<_> = self
            .processes()
            .into_iter()
            .filter(|(_, line)| !line.contains("distrilock") && !line.starts_with("lock-guard "))
            .collect();
        assert!(left.is_empty(), "commands are left: {left:?}");
    }

    #[track_caller]
    pub fn goes(&self) {
        eventually("all processes end", || self.processes().is_empty());
    }
}

impl Drop for Tree {
    fn drop(&mut self) {
        // A failing test leaves nothing behind. All of these descend from the test.
        for (pid, _) in self.processes() {
            let _ = kill(pid, Signal::SIGKILL);
        }
    }
}

/// The command with these arguments, for this server; `distrilock` alone if the server is empty.
pub fn command(server: &str, arguments: &[&str]) -> Command {
    let mut command = Command::new(to_start(DISTRILOCK));
    command.args(arguments).stdin(Stdio::null());
    for name in ["LOCK", "SLOT", "FENCE", "SESSION", "HELD", "GUARD", "FD", "OUTER", "JOB"] {
        command.env_remove(format!("DISTRILOCK_{name}"));
    }
    for name in ["SERVER", "TOKEN", "TOKEN_FILE", "CA", "CERT", "KEY"] {
        command.env_remove(format!("DISTRILOCK_{name}"));
    }
    // The files of whoever runs the tests do not matter.
    command.env("XDG_CONFIG_HOME", "/nonexistent");
    // Nor does a daemon that they have started: here is none.
    command.env("XDG_RUNTIME_DIR", env!("SCRATCH"));
    hide_our_ci_job(&mut command);
    stretch_time_limits(&mut command);
    if !server.is_empty() {
        command.env("DISTRILOCK_SERVER", server);
    }
    command
}

/// The command prints more in a CI job, which these tests may be. A test can set the variable.
fn hide_our_ci_job(command: &mut Command) {
    if command.get_envs().all(|(name, _)| name != "CI") {
        command.env_remove("CI");
    }
}

/// Does not stretch the command's time limits, for a test that waits for one of them.
pub fn in_real_time(mut command: Command) -> Command {
    command.env(STRETCH, REAL_TIME);
    command
}

/// A running command, with its streams in files.
pub struct Running {
    child: Child,
    folder: TempDir,
    pub tree: Tree,
}

/// How a command ended.
#[derive(Debug)]
pub struct Ended {
    pub status: ExitStatus,
    pub out: String,
    pub err: String,
}

impl Ended {
    /// The exit status as a shell shows it, even after a signal.
    pub fn code(&self) -> i32 {
        number_of(self.status)
    }
}

/// The exit status as a shell shows it.
pub fn number_of(status: ExitStatus) -> i32 {
    status.code().unwrap_or_else(|| 128 + status.signal().expect("it has exited or was killed"))
}

impl Running {
    #[track_caller]
    pub fn start(mut command: Command) -> Self {
        default_for_children();
        hide_our_ci_job(&mut command);
        stretch_time_limits(&mut command);
        let (folder, tree) = (TempDir::new().expect("a folder"), Tree::new());
        let file = |name: &str| File::create(folder.path().join(name)).expect("a file");
        let child = command.env(MARK, &tree.mark).stdout(file("out")).stderr(file("err")).spawn().expect("it runs");
        Self { child, folder, tree }
    }

    /// Starts a program on a terminal.
    #[track_caller]
    pub fn on_terminal(mut command: Command, [input, output, errors]: [OwnedFd; 3]) -> Self {
        default_for_children();
        hide_our_ci_job(&mut command);
        stretch_time_limits(&mut command);
        let (folder, tree) = (TempDir::new().expect("a folder"), Tree::new());
        command.env(MARK, &tree.mark).stdin(input).stdout(output).stderr(errors);
        let child = command.spawn().expect("it runs");
        Self { child, folder, tree }
    }

    pub fn pid(&self) -> Pid {
        Pid::from_raw(self.child.id().cast_signed())
    }

    pub fn signal(&self, signal: Signal) {
        kill(self.pid(), signal).expect("it is our child");
    }

    /// Its output so far.
    pub fn out(&self) -> String {
        self.read("out")
    }

    pub fn err(&self) -> String {
        self.read("err")
    }

    fn read(&self, name: &str) -> String {
        String::from_utf8_lossy(&fs::read(self.folder.path().join(name)).expect("it is there")).into_owned()
    }

    #[track_caller]
    pub fn says(&self, part: &str) {
        eventually(&format!("stdout has {part:?}; it has {:?}, stderr {:?}", self.out(), self.err()), || {
            self.out().contains(part)
        });
    }

    /// Waits for the end. The rest of the process tree can be examined afterwards.
    #[track_caller]
    pub fn end(&mut self) -> Ended {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            if let Some(status) = self.child.try_wait().expect("it is our child") {
                return Ended { status, out: self.out(), err: self.err() };
            }
            assert!(Instant::now() < deadline, "it does not end: {:?}\n{}", self.tree.processes(), self.err());
            thread::sleep(Duration::from_millis(2));
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // What a command has said often explains why the test has failed.
        if thread::panicking() {
            let said = fs::read(self.folder.path().join("err")).unwrap_or_default();
            eprintln!("a command has the processes {:?}, and has said:", self.tree.processes());
            eprintln!("{}", String::from_utf8_lossy(&said));
        }
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Runs the command to its end; nothing of it may be left then.
#[track_caller]
pub fn ended(command: Command) -> Ended {
    let mut running = Running::start(command);
    let ended = running.end();
    running.tree.goes();
    ended
}
