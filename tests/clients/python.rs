//! The tests of the Python client (clients/python/tests), against this daemon and this command.
//! `labs/run clients` adds the conformance suite, which takes three times as long as the rest.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::thread;

use distrilock_testing::{lacks_program, not_run};
use tempfile::NamedTempFile;

/// How many modules run at a time. They mostly wait.
const TOGETHER: usize = 4;

/// A module that takes this long hangs. Python then prints the stacks of its threads, and ends.
const HANGS_AFTER: &str = "15m";

#[test]
fn the_client_passes_its_suite() {
    if let Some(why) = lacks_program("python3") {
        return not_run(&why);
    }
    let client = Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/python");
    let files = fs::read_dir(client.join("tests")).unwrap().map(|entry| entry.unwrap().file_name());
    let modules = files.filter_map(|name| Some(name.to_str()?.strip_suffix(".py")?.to_owned()));
    let mut modules: Vec<_> = modules.filter(|it| it.starts_with("test_") && it != "test_conformance").collect();
    modules.sort();
    assert!(!modules.is_empty());

    let modules = Mutex::new(modules.into_iter());
    let next_module = || modules.lock().unwrap().next();
    let failures = Mutex::new(String::new());
    thread::scope(|scope| {
        for _ in 0..TOGETHER {
            scope.spawn(|| {
                while let Some(module) = next_module() {
                    if let Err(said) = run(&client, &module) {
                        failures.lock().unwrap().push_str(&format!("{module} failed, or was not run:\n{said}\n"));
                    }
                }
            });
        }
    });
    let failures = failures.into_inner().unwrap();
    assert!(failures.is_empty(), "{failures}");
}

/// Runs one module. Unless all of its tests have run and passed, returns what it has printed.
fn run(client: &Path, module: &str) -> Result<(), String> {
    // Not a pipe, which a daemon that is left behind would keep open.
    let log = NamedTempFile::new().expect("a file");
    let status = Command::new("timeout")
        .args(["--foreground", "--signal=ABRT", HANGS_AFTER])
        .args(["python3", "-X", "faulthandler", "-W", "error::ResourceWarning", "-m", "unittest", module])
        .env("PYTHONPATH", client.join("tests"))
        .current_dir(client)
        .env("DISTRILOCKD", env!("CARGO_BIN_EXE_distrilockd"))
        .env("DISTRILOCK", env!("CARGO_BIN_EXE_distrilock"))
        .stderr(File::options().append(true).open(log.path()).expect("it is ours"))
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .status()
        .expect("coreutils has timeout");
    let said = String::from_utf8_lossy(&fs::read(log.path()).expect("it is ours")).into_owned();
    let has_run_all = said.lines().last() == Some("OK") && !said.contains("Ran 0 tests");
    if status.success() && has_run_all { Ok(()) } else { Err(said) }
}
