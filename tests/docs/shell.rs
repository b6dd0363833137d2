//! The shell examples of `-h` and of the manual are run, each beside a competitor; see
//! tests/examples/README.md.

use std::path::Path;
use std::process::Command;

use distrilock_testing::{DISTRILOCK, lacks_program, not_run};

#[test]
fn examples_work_alone_and_beside_a_competitor() {
    python("main.py");
}

#[test]
fn wrong_examples_are_reported() {
    python("test_checks.py");
}

fn python(script: &str) {
    if let Some(why) = lacks_program("python3").or_else(|| lacks_program("jq")) {
        return not_run(&why);
    }
    let import = Command::new("python3").args(["-c", "import tomllib"]).output().expect("it is installed");
    if !import.status.success() {
        return not_run("Python is older than 3.11");
    }
    let output = Command::new("python3")
        .args(["-B", script])
        .current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/examples"))
        .env("DISTRILOCK_PROGRAMS", Path::new(DISTRILOCK).parent().expect("it is in a folder"))
        .output()
        .expect("it is installed");
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{report}{}", String::from_utf8_lossy(&output.stderr));
}
