//! The tests of the Python client (clients/python/tests), against this daemon and this command.
//! `labs/run clients` adds the conformance suite, which takes three times as long as the rest.

use std::fs;
use std::path::Path;
use std::process::Command;

use distrilock_testing::{lacks_program, not_run};

#[test]
fn the_client() {
    if let Some(why) = lacks_program("python3") {
        return not_run(&why);
    }
    let client = Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/python");
    let files = fs::read_dir(client.join("tests")).unwrap().map(|entry| entry.unwrap().file_name());
    let modules = files.filter_map(|name| Some(name.to_str()?.strip_suffix(".py")?.to_owned()));
    let mut modules: Vec<_> = modules.filter(|it| it.starts_with("test_") && it != "test_conformance").collect();
    modules.sort();
    let output = Command::new("python3")
        .args(["-W", "error::ResourceWarning", "-m", "unittest"])
        .args(modules)
        .env("PYTHONPATH", client.join("tests"))
        .current_dir(client)
        .env("DISTRILOCKD", env!("CARGO_BIN_EXE_distrilockd"))
        .env("DISTRILOCK", env!("CARGO_BIN_EXE_distrilock"))
        .output()
        .unwrap_or_else(|error| panic!("python3: {error}: this test needs it"));
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{said}");
    let last = said.lines().last().unwrap_or_default();
    assert!(last == "OK" && !said.contains("Ran 0 tests"), "something was not run:\n{said}");
}
