//! The README's first screen, run as a user runs it: the first command builds both programs and
//! starts the daemon, whose state directory and ports are the defaults, and the second one takes a
//! lock. Then the lines with which docs/reference/distrilock.md begins.

use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::{Pid, Uid};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// The lines of a page's `sh` blocks, without their comments.
fn commands(page: &str) -> Vec<String> {
    let text = fs::read_to_string(Path::new(ROOT).join(page)).expect("the page is there");
    let blocks = text.split("```sh\n").skip(1).filter_map(|part| part.split("```").next());
    let lines = blocks.flat_map(str::lines).filter_map(|line| line.split("  #").next());
    lines.map(|line| line.trim().to_owned()).collect()
}

/// Gives this thread and its children a loopback network of their own: the default ports are among
/// those that the kernel assigns to outgoing connections (ip_local_port_range), so another program
/// may be using one.
fn own_network() {
    assert!(Uid::effective().is_root(), "the test needs a network namespace of its own: run it as root");
    unshare(CloneFlags::CLONE_NEWNET).expect("root may");
    let up = Command::new("ip").args(["link", "set", "lo", "up"]).status().expect("iproute2 is there");
    assert!(up.success());
}

/// The shell and the daemon that it runs, stopped together.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let group = Pid::from_raw(i32::try_from(self.0.id()).expect("process numbers are small"));
        let _ = killpg(group, Signal::SIGTERM);
        let _ = self.0.wait();
    }
}

/// Runs the first command, and waits until the daemon says that it serves.
fn serve(command: &str, state: &Path) -> Running {
    let mut shell = Command::new("bash");
    // A user's shell lacks what cargo tells its tests, and ring is rebuilt if that changes.
    let is_for_tests = |name: &str| ["CARGO_PKG_", "CARGO_MANIFEST_", "OUT_DIR"].iter().any(|it| name.starts_with(it));
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_for_tests)) {
        shell.env_remove(name);
    }
    let mut child = shell
        .args(["-c", command])
        .current_dir(ROOT)
        .env("XDG_STATE_HOME", state)
        .env("XDG_RUNTIME_DIR", state)
        .env_remove("CARGO_TARGET_DIR")
        .env_remove("STATE_DIRECTORY")
        .env_remove("JOURNAL_STREAM")
        .process_group(0)
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .expect("bash runs");
    let stderr = child.stderr.take().expect("it is a pipe");
    let running = Running(child);
    let mut lines = BufReader::new(stderr).lines();
    let mut said = Vec::new();
    let serving = lines.by_ref().map_while(Result::ok).find(|line| {
        said.push(line.clone());
        line.contains("serving the lock directory")
    });
    let serving = serving.unwrap_or_else(|| panic!("the daemon does not serve:\n{}", said.join("\n")));
    assert!(serving.contains(&*state.join("distrilock").to_string_lossy()), "the directory is not named: {serving}");
    std::thread::spawn(move || lines.for_each(drop));
    running
}

/// Runs a line in a second shell, with the programs that the first one has built on its path.
fn run(line: &str, state: &Path) -> String {
    let path = std::env::var("PATH").expect("there is a path");
    let mut command = Command::new("bash");
    command.args(["-c", line]).current_dir(ROOT).env("PATH", format!("{ROOT}/target/debug:{path}"));
    let output = command.env_remove("DISTRILOCK_SERVER").env("XDG_RUNTIME_DIR", state).output().expect("bash runs");
    assert!(output.status.success(), "{line}\n{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("text")
}

#[test]
fn the_first_lock() {
    let lines = commands("README.md");
    let [start, lock, package, programs, _, tests] = &lines[..] else {
        panic!("the README has other commands: {lines:?}")
    };
    assert_eq!(tests, "tests/run", "the command that runs the tests");
    let ci = fs::read_to_string(Path::new(ROOT).join(".ci/run")).expect("there is a CI");
    assert!(ci.lines().any(|line| line == tests), "CI does not run the README's test command");
    // labs/systemd runs it, as it stands there.
    assert!(
        commands("docs/operating/install.md").contains(package),
        "docs/operating/install.md installs another package"
    );
    // labs/install runs it, as it stands there.
    let install = fs::read_to_string(Path::new(ROOT).join("docs/operating/install.md")).expect("the page is there");
    assert!(install.contains(programs.as_str()), "docs/operating/install.md installs the programs in another way");

    own_network();
    let state = tempfile::tempdir().expect("a directory");
    let _daemon = serve(start, state.path());
    assert_eq!(run(lock, state.path()), "I hold the lock\n");
    let [nested] = &commands("docs/reference/distrilock.md")[..] else {
        panic!("docs/reference/distrilock.md has other commands")
    };
    let said = run(nested, state.path());
    let (refused, list) = said.split_once('\n').expect("it prints lines");
    assert!(refused == "refused: 1" && list.contains("nightly"), "{said}");
}
