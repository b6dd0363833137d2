//! Programs that were written for the client libraries of each release. They compile, and work with
//! today's daemon. `libraries/run` runs those in Go and TypeScript.

use std::error::Error;
use std::path::Path;
use std::process::Command;

use distrilock_testing::{Daemon, lacks_program, not_run};

use crate::recorded::releases;

#[path = "39eaa90/program.rs"]
#[expect(deprecated, reason = "it uses the names of its time")]
mod of_39eaa90;
#[path = "45db90f/program.rs"]
mod of_45db90f;
#[path = "6445cd9/program.rs"]
mod of_6445cd9;
#[path = "733e07b/program.rs"]
mod of_733e07b;
#[path = "ba8b48c/program.rs"]
mod of_ba8b48c;
#[path = "c4ab0a0/program.rs"]
mod of_c4ab0a0;
#[path = "c904673/program.rs"]
mod of_c904673;
#[path = "e94881a/program.rs"]
mod of_e94881a;
#[path = "ff3406f/program.rs"]
mod of_ff3406f;

type Program = fn(&str) -> Result<(), Box<dyn Error>>;

const PROGRAMS: [(&str, Program); 9] = [
    ("39eaa90", of_39eaa90::run),
    ("45db90f", of_45db90f::run),
    ("6445cd9", of_6445cd9::run),
    ("733e07b", of_733e07b::run),
    ("ba8b48c", of_ba8b48c::run),
    ("c4ab0a0", of_c4ab0a0::run),
    ("c904673", of_c904673::run),
    ("e94881a", of_e94881a::run),
    ("ff3406f", of_ff3406f::run),
];

#[test]
fn rust_programs_of_each_release() {
    let names: Vec<String> =
        releases().iter().map(|path| path.file_name().expect("a name").to_string_lossy().into_owned()).collect();
    assert_eq!(names, PROGRAMS.map(|(name, _)| name), "each release has its program here");
    for (name, program) in PROGRAMS {
        let daemon = Daemon::start();
        program(&daemon.tcp()).unwrap_or_else(|error| panic!("{name}: {error}"));
    }
}

#[test]
fn python_programs_of_each_release() {
    if let Some(why) = lacks_program("python3") {
        return not_run(&why);
    }
    let client = Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/python");
    for release in releases() {
        let daemon = Daemon::start();
        let tcp = daemon.tcp();
        let (host, port) = tcp.rsplit_once(':').expect("HOST:PORT");
        let mut command = Command::new("python3");
        // Those of the first release know no library, and take these words.
        command.arg(release.join("program.py")).args([host, port, "nightly", "true"]);
        command.env("DISTRILOCK_SERVER", format!("tcp://{tcp}")).env("PYTHONPATH", &client);
        command
            .env("XDG_CONFIG_HOME", "/nonexistent")
            .env("PYTHONDONTWRITEBYTECODE", "1")
            .env_remove("DISTRILOCK_TOKEN");
        let output = command.output().unwrap_or_else(|error| panic!("python3: {error}: this test needs it"));
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{}: {said}", release.display());
    }
}
