//! Every message that recommends a command or an option is tested by following it; see
//! tests/advice/README.md.

use std::path::Path;
use std::process::Command;

use distrilock_testing::{DISTRILOCK, lacks_program, not_run};

/// Nothing has failed, but the machine cannot play all scenarios.
const INCOMPLETE: i32 = 77;

#[test]
fn the_advice_of_the_programs_works() {
    python(&["main.py", "programs"]);
}

#[test]
fn the_advice_of_the_python_library_works() {
    python(&["main.py", "python"]);
}

#[test]
fn wrong_or_untested_advice_is_reported() {
    python(&["-m", "unittest", "test_checks"]);
}

fn python(arguments: &[&str]) {
    if let Some(why) = lacks_program("python3") {
        return not_run(&why);
    }
    let output = Command::new("python3")
        .arg("-B")
        .args(arguments)
        .current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/advice"))
        .env("DISTRILOCK_PROGRAMS", Path::new(DISTRILOCK).parent().expect("it is in a folder"))
        .output()
        .expect("it is installed");
    let report = String::from_utf8_lossy(&output.stdout);
    if output.status.code() == Some(INCOMPLETE) {
        return not_run(&report.replace('\n', "; "));
    }
    assert!(output.status.success(), "{report}{}", String::from_utf8_lossy(&output.stderr));
}
